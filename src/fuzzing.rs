//! The entry points of the fuzzers, one function per kind of untrusted input: manifests, CIBs, agent metadata, request
//! bodies, log entries, snapshots.
//!
//! Each function takes arbitrary bytes and returns nothing. A panic, an abort or a long run time is a bug. The programs
//! in `fuzz/` (`make fuzz`) call these functions. The tests here replay the stored corpus with every `make test`.
//!
//! The functions also check that a decoded value is the same after it was encoded and decoded again.
//!
//! TLS and HTTP are not fuzzed, because rustls and hyper parse them.

use crate::api::types::{
    CheckRequest, FenceRequest, OperateRequest, PushRequest, ShimCall, ShutdownRequest, TokenRequest,
};
use crate::api::{operate, report::status};
use crate::manifest::{self, Purpose, SourceFile};
use crate::model::{AgentCatalogue, Digest, LogIndex, NodeId, Revision, Spec};
use crate::net::datagram::HeartbeatCodec;
use crate::net::{JoinRequest, JoinToken};
use crate::state::port::Leadership;
use crate::state::{State, StateDocument, Target, storage::snapshot};
use crate::{agent, log, pacemaker, plan};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio_util::bytes::Bytes;

/// The time for rules that depend on dates: 2026-01-01.
const FIXED_UNIX_TIME: i64 = 1_767_225_600;
/// Specs and states with more objects than this are decoded but not planned. `make bench-plan` measures large plans.
const MAX_PLANNED_OBJECTS: usize = 40;
/// Separates the files in the input of [`manifests`].
const FILE_SEPARATOR: &str = "\n=== next file\n";

/// Loads manifest files. The line `=== next file` separates them in the input.
pub fn manifests(bytes: &[u8]) {
    let files = split_by(bytes, FILE_SEPARATOR.as_bytes());
    let to_source_file =
        |(index, part): (usize, &[u8])| SourceFile { path: format!("{index}.yaml"), bytes: part.to_vec() };
    let files: Vec<SourceFile> = files.into_iter().enumerate().map(to_source_file).collect();
    let catalogue = AgentCatalogue::default();
    let _ = manifest::referenced_agents(&files);
    for purpose in [Purpose::Run, Purpose::Plan] {
        let loaded = manifest::load_for_purpose(purpose, &files, &catalogue);
        assert!(loaded.spec.is_some() || !loaded.diagnostics.is_empty(), "nothing came of it, and nobody is told why");
        if let Some(spec) = loaded.spec {
            plan_if_small(&spec, &State::default());
        }
    }
}

/// Imports a CIB, plans it, and writes it as manifests.
pub fn cib(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let Ok(import) = pacemaker::import(text, Some(FIXED_UNIX_TIME)) else { return };
    plan_if_small(&import.spec, &import.state);
    let files = pacemaker::manifests::to_manifests(&import.spec, &import.sets);
    let files: Vec<SourceFile> =
        files.into_iter().map(|(path, text)| SourceFile { path: path.to_owned(), bytes: text.into_bytes() }).collect();
    let _ = manifest::load_for_purpose(Purpose::Plan, &files, &AgentCatalogue::default());
    let document = StateDocument::from_state(&import.state).to_json();
    if let Err(error) = StateDocument::parse(&document) {
        panic!("a state that was written cannot be read: {error}\n{document}");
    }
}

/// Parses the metadata that an agent prints.
pub fn metadata(bytes: &[u8]) {
    let _ = agent::metadata::parse(&String::from_utf8_lossy(bytes));
}

/// Decodes a request body. The first byte selects the type of the request.
pub fn bodies(bytes: &[u8]) {
    let Some((request_type, body)) = bytes.split_first() else { return };
    match request_type {
        b'o' => {
            if let Some(request) = parse_json::<OperateRequest>(body) {
                let _ = operate::prepare(&sample_state(), &request, "fuzz");
            }
        }
        b'c' => {
            if let Some(request) = parse_json::<CheckRequest>(body) {
                let file = |file: crate::api::types::FileText| SourceFile { path: file.path, bytes: file.text.into() };
                let files: Vec<SourceFile> = request.files.into_iter().map(file).collect();
                let _ = manifest::load(&files, &AgentCatalogue::default());
            }
        }
        b'p' => drop(parse_json::<PushRequest>(body)),
        b'f' => drop(parse_json::<FenceRequest>(body)),
        b't' => drop(parse_json::<TokenRequest>(body)),
        b's' => drop(parse_json::<ShimCall>(body)),
        b'd' => drop(parse_json::<ShutdownRequest>(body)),
        b'j' => drop(parse_json::<JoinRequest>(body)),
        b'k' => {
            let text = String::from_utf8_lossy(body);
            if let Ok(token) = text.parse::<JoinToken>() {
                let text = token.to_text().expect("what was read can be written");
                assert_eq!(text.parse::<JoinToken>().ok(), Some(token), "a token is read as it was written");
            }
        }
        // Sign the input before decoding it, so that it passes the signature check and reaches the parser. In a real
        // cluster only a member can send such a heartbeat.
        b'h' => drop(HeartbeatCodec::new("fuzz", &[7; 32]).sign_and_decode(body)),
        b'r' => log::decode_requests(body),
        b'y' => {
            if let Ok(document) = StateDocument::parse(&String::from_utf8_lossy(body)) {
                let spec = sample_spec();
                plan_if_small(&spec, &document.to_state(&spec));
            }
        }
        _ => {}
    }
}

/// Applies log entries to a state, one after the other. Each entry follows its length, a 16-bit big-endian number.
pub fn entries(bytes: &[u8]) {
    let mut state = sample_state();
    let mut unread_bytes = bytes;
    while let Some((length_bytes, remaining)) = unread_bytes.split_first_chunk() {
        let length = usize::from(u16::from_be_bytes(*length_bytes)).min(remaining.len());
        let (entry, following_bytes) = remaining.split_at(length);
        unread_bytes = following_bytes;
        let Ok(entry) = snapshot::decode_entry(entry) else { continue };
        assert_eq!(snapshot::decode_entry(&snapshot::encode_entry(&entry)), Ok(entry.clone()), "an entry changes");
        let index = LogIndex(state.index.0.saturating_add(1));
        let (answers, _) = state.apply(index, &entry);
        assert_eq!(answers.len(), entry.commands.len(), "every command has an answer");
    }
    assert_snapshot_round_trips(&state);
    if let Some(spec) = state.spec().cloned() {
        plan_if_small(&spec, &state);
    }
}

/// Decodes a snapshot, both as a bare state and in the log's own format.
pub fn snapshots(bytes: &[u8]) {
    log::decode_snapshot(&Bytes::copy_from_slice(bytes));
    let Ok(state) = snapshot::decode(bytes) else { return };
    assert_snapshot_round_trips(&state);
    let _ = StateDocument::from_state(&state).to_json();
    if let Some(spec) = state.spec().cloned() {
        plan_if_small(&spec, &state);
    }
    let node: NodeId = "n1".into();
    let _ = status::status_view(&status::StatusInput {
        boots: &Default::default(),
        state: &state,
        leadership: &Leadership::default(),
        node: &node,
        links: &[],
        verdicts: &BTreeMap::new(),
        conditions: &[],
        device_checks: &BTreeMap::new(),
        unreplicated_state: &status::UnreplicatedLocalState::default(),
        wall_ms: 0,
        signature: None,
    });
}

fn assert_snapshot_round_trips(state: &State) {
    let bytes = snapshot::encode(state);
    match snapshot::decode(&bytes) {
        Ok(decoded) => assert!(snapshot::encode(&decoded) == bytes, "a state is read as it was written"),
        Err(error) => panic!("a state that was written cannot be read: {error}"),
    }
}

/// Plans a spec and a state if both are small enough to plan quickly.
fn plan_if_small(spec: &Spec, state: &State) {
    let instance_count =
        spec.clones.values().map(|clone| clone.max.unwrap_or(0) as usize).fold(0, usize::saturating_add);
    let object_counts = [spec.resources.len(), spec.nodes.len(), instance_count, state.nodes.len(), state.claims.len()];
    if object_counts.into_iter().any(|count| count > MAX_PLANNED_OBJECTS)
        || state.assignment.len() > MAX_PLANNED_OBJECTS
    {
        return;
    }
    let _ = plan::assign(spec, state);
    let _ = plan::order(spec, state);
}

/// Parses JSON; `None` if it does not fit the type.
fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(bytes).ok()
}

fn split_by<'a>(bytes: &'a [u8], separator: &[u8]) -> Vec<&'a [u8]> {
    let mut parts = Vec::new();
    let mut unread_bytes = bytes;
    while let Some(index) = unread_bytes.windows(separator.len()).position(|window| window == separator) {
        parts.push(&unread_bytes[..index]);
        unread_bytes = &unread_bytes[index + separator.len()..];
    }
    parts.push(unread_bytes);
    parts
}

fn sample_state() -> State {
    static SAMPLE: std::sync::OnceLock<State> = std::sync::OnceLock::new();
    let build_state = || {
        let mut state = import_sample_cib().state;
        let spec = Digest::default();
        state.specs.insert(spec, sample_spec());

        state.target = Some(Target {
            revision: Revision::new("0123456789"),
            spec,
            accepted_at: LogIndex(1),
            accepted_ms: 1,
            by: "fuzz".to_owned(),
        });
        state
    };
    SAMPLE.get_or_init(build_state).clone()
}

fn sample_spec() -> Arc<Spec> {
    static SAMPLE: std::sync::OnceLock<Arc<Spec>> = std::sync::OnceLock::new();
    SAMPLE.get_or_init(|| Arc::new(import_sample_cib().spec)).clone()
}

/// Three nodes, a group, a promotable clone, a fencing device, and the instances that run.
fn import_sample_cib() -> pacemaker::CibImport {
    pacemaker::import(include_str!("../fuzz/corpus/cib/small.xml"), Some(FIXED_UNIX_TIME))
        .expect("the corpus holds a CIB")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    /// Time limit for one corpus entry. Entries are small: a debug build on a busy machine needs a fraction of this.
    const MAX_RUN_TIME: Duration = Duration::from_secs(60);

    /// Runs a fuzz target's function on every file of its stored corpus.
    fn replay(target: &str, fuzz_function: fn(&[u8])) {
        let dir = crate::model::testing::repository_path("fuzz/corpus").join(target);
        let mut paths: Vec<_> = std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        assert!(paths.len() > 3, "{}: the corpus is lost", dir.display());
        for path in paths {
            let bytes = std::fs::read(&path).unwrap();
            let started_at = Instant::now();
            if std::panic::catch_unwind(|| fuzz_function(&bytes)).is_err() {
                panic!("{} makes it panic, see above", path.display());
            }
            assert!(started_at.elapsed() < MAX_RUN_TIME, "{} takes {:?}", path.display(), started_at.elapsed());
        }
    }

    #[test]
    fn the_manifest_corpus_causes_no_panic() {
        replay("manifests", manifests);
    }

    #[test]
    fn the_cib_corpus_causes_no_panic() {
        replay("cib", cib);
    }

    #[test]
    fn the_metadata_corpus_causes_no_panic() {
        replay("metadata", metadata);
    }

    #[test]
    fn the_request_body_corpus_causes_no_panic() {
        replay("bodies", bodies);
    }

    #[test]
    fn the_log_entry_corpus_causes_no_panic() {
        replay("entries", entries);
    }

    #[test]
    fn the_snapshot_corpus_causes_no_panic() {
        replay("snapshots", snapshots);
    }

    #[test]
    fn the_sample_state_has_a_spec_claims_and_placements() {
        assert!(sample_state().spec().is_some(), "operations are judged against a spec");
        assert!(
            !sample_state().claims.is_empty() && !plan::assign(&sample_spec(), &sample_state()).placements.is_empty()
        );
    }
}
