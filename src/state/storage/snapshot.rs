//! Converts states and entries to bytes, for the log and its snapshots.
//!
//! The first byte is the format version. If a program does not know the version, it returns an error and its node
//! halts; it never guesses. `tests` keeps bytes of every version that was ever written.

use super::sections::Sections;
use crate::{ClaimKey, Command, Durations, Entry, FailureKind, Notice, Outbox, Phase, Rollout, State, TicketState};
use hafen_model::{AgentRef, AgentTraits, Digest, Epoch, ResourceId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The newest format that this program reads. A new field goes into a section
/// (`sections`) and needs no new format.
///
/// - 1 is the first format.
/// - 2 adds [`Later`] behind the state, and new commands behind the old ones.
/// - 3 adds named sections behind format 2 (`sections`), and new variants at the ends of enums.
/// - 4 adds commands. A state needs no new format, because its sections name their feature level.
///
/// Data is written in the lowest format that can hold it. So a cluster with old and new programs keeps working until
/// its feature level is raised.
pub const FORMAT: u8 = 4;

/// The maximum size of one entry. Larger data travels in chunks, because a follower must be able to receive any entry
/// in one message.
pub const MAX_ENTRY_BYTES: usize = 256 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    #[error("format {found} is newer than this program knows ({FORMAT}); update it")]
    UnknownFormat { found: u8 },
    #[error("section `{name}` needs feature level {level}, which this program does not know; update it")]
    NewerSection { name: String, level: u32 },
    #[error("the bytes are damaged: {0}")]
    Damaged(String),
}

/// What format 2 adds to a state. It is stored behind the bytes of format 1.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Later {
    notices: BTreeMap<Epoch, Notice>,
    reloads: BTreeMap<ClaimKey, Digest>,
    agents: BTreeMap<Digest, BTreeMap<AgentRef, AgentTraits>>,
    halted: BTreeSet<ResourceId>,
    tickets: BTreeMap<String, TicketState>,
    durations: Durations,
    rollout: Rollout,
    outbox: Outbox,
}

pub fn encode(state: &State) -> Vec<u8> {
    let agents = state.specs.iter().filter(|(_, spec)| !spec.agents.is_empty());
    let later = Later {
        notices: state.notices.clone(),
        reloads: state.reloads.clone(),
        agents: agents.map(|(digest, spec)| (*digest, spec.agents.clone())).collect(),
        halted: state.halted.clone(),
        tickets: state.tickets.clone(),
        durations: state.durations.clone(),
        rollout: state.rollout.clone(),
        outbox: state.outbox.clone(),
    };
    let new_phase = state.claims.values().any(|claim| matches!(claim.phase, Phase::Reloading | Phase::Migrated));
    let failures = state.claims.values().filter_map(|claim| claim.failure.as_ref());
    let new_action = state.history.values().any(|record| record.last_action.format() > 1)
        || failures.clone().any(|failure| failure.action.format() > 1);
    let sections = Sections::of_state(state);
    let newest = state.history.values().any(|record| record.last_status.format() > 2)
        || failures.clone().any(|failure| failure.kind == FailureKind::NotRun);
    let format = if !sections.is_empty() || newest {
        3
    } else if later != Later::default() || new_phase || new_action {
        2
    } else {
        return write(1, state);
    };
    let body = append(write(format, state), &later);
    if format == 2 { body } else { append(body, &sections) }
}

pub fn decode(bytes: &[u8]) -> Result<State, SnapshotError> {
    let (format, body) = open(bytes)?;
    let (mut state, rest): (State, _) = read(body)?;
    if hafen_model::planted::planted(hafen_model::planted::Planted::SnapshotForgets) {
        state.history.clear();
    }
    if format == 1 {
        return all_read(rest).map(|()| state);
    }
    let (later, rest): (Later, _) = read(rest)?;
    (state.notices, state.reloads, state.halted) = (later.notices, later.reloads, later.halted);
    (state.tickets, state.durations, state.rollout) = (later.tickets, later.durations, later.rollout);
    state.outbox = later.outbox;
    for (digest, agents) in later.agents {
        if let Some(spec) = state.specs.get_mut(&digest) {
            Arc::make_mut(spec).agents = agents;
        }
    }
    if format == 2 {
        return all_read(rest).map(|()| state);
    }
    let (sections, rest): (Sections, _) = read(rest)?;
    sections.enter_state(&mut state)?;
    all_read(rest).map(|()| state)
}

pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    write(entry.commands.iter().map(Command::format).max().unwrap_or(1), entry)
}

pub fn decode_entry(bytes: &[u8]) -> Result<Entry, SnapshotError> {
    let (_, body) = open(bytes)?;
    let (entry, rest) = read(body)?;
    all_read(rest).map(|()| entry)
}

fn write(format: u8, value: &impl Serialize) -> Vec<u8> {
    append(vec![format], value)
}

fn append(bytes: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    // Appending to a vector cannot fail, and all stored types can be serialised.
    postcard::to_extend(value, bytes).expect("plain data always serialises")
}

fn open(bytes: &[u8]) -> Result<(u8, &[u8]), SnapshotError> {
    match bytes.split_first() {
        Some((&format @ 1..=FORMAT, body)) => Ok((format, body)),
        Some((&found, _)) => Err(SnapshotError::UnknownFormat { found }),
        None => Err(SnapshotError::Damaged("empty".into())),
    }
}

fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), SnapshotError> {
    postcard::take_from_bytes(bytes).map_err(|error| SnapshotError::Damaged(error.to_string()))
}

fn all_read(rest: &[u8]) -> Result<(), SnapshotError> {
    if rest.is_empty() { Ok(()) } else { Err(SnapshotError::Damaged("bytes are left over".into())) }
}
