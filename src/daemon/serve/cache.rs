//! Caches what is slow to get from git: the commits behind lines, and checked signatures.

use hafen_api::types::SignatureView;
use hafen_model::{Digest, Revision};
use hafen_source::CommitInfo;
use std::collections::BTreeMap;

/// How many signatures are remembered: twice as many as one answer can name. Each needs some hundred bytes.
const MAX_SIGNATURES: usize = 1_000;

/// The last change of each line, for the revision of the last question. Within one revision these facts never change,
/// so they can be cached.
#[derive(Default)]
pub(crate) struct BlameCache {
    pub revision: Option<Revision>,
    /// By file and line. None if the search found no commit.
    pub lines: BTreeMap<(String, u32), Option<CommitInfo>>,
}

/// The signatures, checked by the rules of one spec.
#[derive(Debug, Default)]
pub(crate) struct SignatureCache {
    spec: Option<Digest>,
    by_revision: BTreeMap<Revision, SignatureView>,
}

impl SignatureCache {
    /// The spec whose rules the signatures were checked by.
    pub fn spec(&self) -> Option<Digest> {
        self.spec
    }

    pub fn get(&self, revision: &Revision) -> Option<SignatureView> {
        self.by_revision.get(revision).cloned()
    }

    pub fn insert_all(&mut self, spec: Digest, verified: BTreeMap<Revision, SignatureView>) {
        if self.spec != Some(spec) || self.by_revision.len() + verified.len() > MAX_SIGNATURES {
            self.by_revision.clear();
        }
        self.spec = Some(spec);
        self.by_revision.extend(verified);
    }
}
