//! What this node has found out for earlier questions: the commits behind lines, and checked signatures.

use hafen_api::types::SignatureView;
use hafen_model::{Digest, Revision};
use hafen_source::CommitInfo;
use std::collections::BTreeMap;

/// How many signatures are remembered: twice as many as one answer can name. Each needs some hundred bytes.
const MAX_SIGNATURES: usize = 1_000;

/// The last change of each line, for the revision of the last question. Within one revision these facts never change,
/// so they can be cached.
#[derive(Default)]
pub(crate) struct Blamed {
    pub revision: Option<Revision>,
    /// By file and line. None if the search found no commit.
    pub lines: BTreeMap<(String, u32), Option<CommitInfo>>,
}

/// The signatures, checked by the rules of one spec.
#[derive(Debug, Default)]
pub(crate) struct Signatures {
    spec: Option<Digest>,
    known: BTreeMap<Revision, SignatureView>,
}

impl Signatures {
    /// The spec whose rules the signatures were checked by.
    pub fn spec(&self) -> Option<Digest> {
        self.spec
    }

    pub fn of(&self, revision: &Revision) -> Option<SignatureView> {
        self.known.get(revision).cloned()
    }

    pub fn take_in(&mut self, spec: Digest, found: BTreeMap<Revision, SignatureView>) {
        if self.spec != Some(spec) || self.known.len() + found.len() > MAX_SIGNATURES {
            self.known.clear();
        }
        self.spec = Some(spec);
        self.known.extend(found);
    }
}
