//! The messages between the daemon and a worker, each a line of JSON. Both are the same program, so these may change.
//!
//! | the daemon sends | the worker answers |
//! |---|---|
//! | [`Request`] | the names of the agents that the manifests use |
//! | [`LoadInput`] | nothing, when it has loaded the manifests |
//! | [`PlanInput`] | what the [`Task`] asks for |

use super::queue::WorkerLimits;
use crate::deploy::refusal::PlannedRefusal;
use base64::prelude::{BASE64_STANDARD, Engine};
use hafen_api::types::PlanView;
use hafen_manifest::{FirstVersionGuests, SourceFile, SourceTree};
use hafen_model::git::files::SkippedFile;
use hafen_model::{AgentCatalogue, Diagnostic, NodeId, Revision, Spec};
use hafen_source::receive::PushOptions;
use hafen_state::{decode_spec, encode_spec};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::io;

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub task: Task,
    pub limits: WorkerLimits,
    pub files: Vec<EncodedFile>,
    pub skipped: Vec<SkippedFile>,
}

impl Request {
    pub fn new(task: Task, limits: WorkerLimits, tree: SourceTree) -> Self {
        Self { task, limits, files: EncodedFile::from_files(&tree.files), skipped: tree.skipped }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum Task {
    /// Is answered with a [`CheckResult`].
    Check { options: PushOptions, proposer: NodeId },
    /// Is answered with a `DiffView`, or with [`UnreadableTarget`].
    Diff,
}

#[derive(Serialize, Deserialize)]
pub(super) struct LoadInput {
    pub catalogue: AgentCatalogue,
    pub first_version_guests: FirstVersionGuests,
}

#[derive(Serialize, Deserialize)]
pub(super) struct PlanInput {
    /// A snapshot of the state that the requester may read.
    pub state: Base64,
    pub target: TargetFiles,
    pub now_ms: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) enum TargetFiles {
    NoTarget,
    Read { revision: Revision, files: Vec<EncodedFile> },
    Unreadable(UnreadableTarget),
}

/// Why the daemon cannot read the manifests of the target.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{0}")]
pub(super) struct UnreadableTarget(pub String);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct CheckResult {
    pub diagnostics: Vec<Diagnostic>,
    /// None if the manifests have errors. The same holds for the plan.
    pub spec: Option<EncodedSpec>,
    pub plan: Option<PlanView>,
    pub refusal: Option<PlannedRefusal>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct EncodedFile {
    path: String,
    bytes: Base64,
}

impl EncodedFile {
    pub fn from_files(files: &[SourceFile]) -> Vec<Self> {
        files.iter().map(|file| Self { path: file.path.clone(), bytes: Base64(file.bytes.clone()) }).collect()
    }

    pub fn into_files(files: Vec<Self>) -> Vec<SourceFile> {
        files.into_iter().map(|file| SourceFile { path: file.path, bytes: file.bytes.0 }).collect()
    }
}

/// A spec as the log stores it. Its own `Serialize` leaves out all newer fields.
#[derive(Serialize, Deserialize)]
pub(crate) struct EncodedSpec(Base64);

impl EncodedSpec {
    pub fn new(spec: &Spec) -> Self {
        Self(Base64(encode_spec(spec)))
    }

    pub fn decode(&self) -> io::Result<Spec> {
        decode_spec(&self.0.0).map_err(io::Error::other)
    }
}

pub(super) struct Base64(pub Vec<u8>);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(deserializer)?).map(Self).map_err(D::Error::custom)
    }
}

pub(super) fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

pub(super) fn decode<T: DeserializeOwned>(line: &[u8]) -> io::Result<T> {
    if !line.ends_with(b"\n") {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(serde_json::from_slice(line)?)
}
