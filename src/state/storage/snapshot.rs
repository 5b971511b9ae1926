//! Converts states and entries to bytes, for the log and its snapshots.
//!
//! The first byte is the format version. If a program does not know the version, it returns an error and its node
//! halts; it never guesses. `tests` keeps bytes of every version that was ever written.

use super::sections::JsonSections;
use crate::{
    ClaimKey, CloneNotification, Command, CommitStatusOutbox, Durations, Entry, FailureKind, Phase, Rollout, State,
    TicketState,
};
use hafen_model::{AgentRef, AgentTraits, Digest, Epoch, ResourceId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The newest format that this program reads. A new field goes into a section (`sections`) and needs no new format.
///
/// - 1 is the first format.
/// - 2 adds [`Format2Fields`] after the bytes of the state, and new variants at the end of `Command`.
/// - 3 adds named sections after the bytes of format 2 (`sections`), and new variants at the ends of enums.
/// - 4, 5 and 6 add commands. A state needs no new format, because its sections name their feature level.
///
/// Data is written in the lowest format that can hold it. So a cluster with old and new programs keeps working until
/// its feature level is raised.
pub const FORMAT: u8 = 6;

/// The maximum size of one entry. Larger data travels in chunks, because a follower must be able to receive any entry
/// in one message.
pub const MAX_ENTRY_BYTES: usize = 256 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    #[error("format {found} is too new (this version reads up to format {FORMAT}); upgrade hafen")]
    UnknownFormat { found: u8 },
    #[error("section `{name}` needs feature level {level}, which this version does not support; upgrade hafen")]
    NewerSection { name: String, level: u32 },
    #[error("the data is damaged: {0}")]
    Damaged(String),
}

/// The fields that storage format 2 adds to a state. They are appended after the bytes of format 1.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Format2Fields {
    notices: BTreeMap<Epoch, CloneNotification>,
    reloads: BTreeMap<ClaimKey, Digest>,
    agents: BTreeMap<Digest, BTreeMap<AgentRef, AgentTraits>>,
    halted: BTreeSet<ResourceId>,
    tickets: BTreeMap<String, TicketState>,
    durations: Durations,
    rollout: Rollout,
    outbox: CommitStatusOutbox,
}

/// The bytes of a state, in the lowest format that can hold it.
pub fn encode(state: &State) -> Vec<u8> {
    let agents = state.specs.iter().filter(|(_, spec)| !spec.agents.is_empty());
    let format2_fields = Format2Fields {
        notices: state.notices.clone(),
        reloads: state.reloads.clone(),
        agents: agents.map(|(digest, spec)| (*digest, spec.agents.clone())).collect(),
        halted: state.halted.clone(),
        tickets: state.tickets.clone(),
        durations: state.durations.clone(),
        rollout: state.rollout.clone(),
        outbox: state.outbox.clone(),
    };
    let sections = JsonSections::from_state(state);
    let mut format = min_format_for_claims_and_history(state);
    if format2_fields != Format2Fields::default() {
        format = format.max(2);
    }
    if !sections.is_empty() {
        format = format.max(3);
    }
    let mut bytes = encode_with_format(format, state);
    if format >= 2 {
        bytes = append(bytes, &format2_fields);
    }
    if format >= 3 {
        bytes = append(bytes, &sections);
    }
    bytes
}

/// The lowest storage format that can encode all enum variants in the claims and the history of a state.
fn min_format_for_claims_and_history(state: &State) -> u8 {
    let mut format = 1;
    for claim in state.claims.values() {
        if matches!(claim.phase, Phase::Reloading | Phase::Migrated) {
            format = format.max(2);
        }
        if let Some(failure) = &claim.failure {
            format = format.max(failure.action.min_storage_format());
            if failure.kind == FailureKind::NotRun {
                format = format.max(3);
            }
        }
    }
    for history in state.history.values() {
        format = format.max(history.last_action.min_storage_format()).max(history.last_status.min_storage_format());
    }
    format
}

pub fn decode(bytes: &[u8]) -> Result<State, SnapshotError> {
    let (format, body) = split_format_byte(bytes)?;
    let (mut state, remaining_bytes): (State, _) = decode_prefix(body)?;
    if hafen_model::planted::planted(hafen_model::planted::Planted::SnapshotLosesState) {
        state.history.clear();
    }
    if format == 1 {
        check_fully_read(remaining_bytes)?;
        return Ok(state);
    }
    let (format2_fields, remaining_bytes): (Format2Fields, _) = decode_prefix(remaining_bytes)?;
    state.notices = format2_fields.notices;
    state.reloads = format2_fields.reloads;
    state.halted = format2_fields.halted;
    state.tickets = format2_fields.tickets;
    state.durations = format2_fields.durations;
    state.rollout = format2_fields.rollout;
    state.outbox = format2_fields.outbox;
    for (digest, agents) in format2_fields.agents {
        if let Some(spec) = state.specs.get_mut(&digest) {
            Arc::make_mut(spec).agents = agents;
        }
    }
    if format == 2 {
        check_fully_read(remaining_bytes)?;
        return Ok(state);
    }
    let (sections, remaining_bytes): (JsonSections, _) = decode_prefix(remaining_bytes)?;
    sections.restore_into_state(&mut state)?;
    check_fully_read(remaining_bytes)?;
    Ok(state)
}

pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    encode_with_format(entry.commands.iter().map(Command::required_format).max().unwrap_or(1), entry)
}

pub fn decode_entry(bytes: &[u8]) -> Result<Entry, SnapshotError> {
    let (_, body) = split_format_byte(bytes)?;
    let (entry, remaining_bytes) = decode_prefix(body)?;
    check_fully_read(remaining_bytes)?;
    Ok(entry)
}

fn encode_with_format(format: u8, value: &impl Serialize) -> Vec<u8> {
    append(vec![format], value)
}

fn append(mut bytes: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    // Appending to a vector cannot fail, and all stored types can be serialised.
    postcard::to_extend(value, &mut bytes).expect("plain data always serialises");
    bytes
}

fn split_format_byte(bytes: &[u8]) -> Result<(u8, &[u8]), SnapshotError> {
    match bytes.split_first() {
        Some((&format @ 1..=FORMAT, body)) => Ok((format, body)),
        Some((&format, _)) => Err(SnapshotError::UnknownFormat { found: format }),
        None => Err(SnapshotError::Damaged("empty".into())),
    }
}

fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), SnapshotError> {
    postcard::take_from_bytes(bytes).map_err(|error| SnapshotError::Damaged(error.to_string()))
}

fn check_fully_read(remaining_bytes: &[u8]) -> Result<(), SnapshotError> {
    if remaining_bytes.is_empty() { Ok(()) } else { Err(SnapshotError::Damaged("unexpected bytes at the end".into())) }
}
