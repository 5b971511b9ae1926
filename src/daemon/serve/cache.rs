//! Caches the results of slow git operations: `git blame` and the verification of signatures.

use hafen_api::types::SignatureView;
use hafen_model::{Digest, Revision};
use hafen_source::CommitInfo;
use std::collections::BTreeMap;

/// The maximum number of cached signatures. It is twice the number of commits that `hafen history` can return. Each
/// entry needs a few hundred bytes.
const MAX_CACHED_SIGNATURES: usize = 1_000;

/// Cached results of `git blame` for one revision, the one that was queried last.
#[derive(Default)]
pub(crate) struct BlameCache {
    pub revision: Option<Revision>,
    /// The commit that last changed each line, by file name and line number. `None` if `git blame` found no commit.
    pub commit_by_line: BTreeMap<(String, u32), Option<CommitInfo>>,
}

/// Cached results of verifying commit signatures. They are valid only for the signature rules of one spec.
#[derive(Debug, Default)]
pub(crate) struct SignatureCache {
    spec_digest: Option<Digest>,
    by_revision: BTreeMap<Revision, SignatureView>,
}

impl SignatureCache {
    /// The digest of the spec whose signature rules were used for the cached results.
    pub fn spec_digest(&self) -> Option<Digest> {
        self.spec_digest
    }

    pub fn get(&self, revision: &Revision) -> Option<SignatureView> {
        self.by_revision.get(revision).cloned()
    }

    pub fn insert_all(&mut self, spec_digest: Digest, verified_signatures: BTreeMap<Revision, SignatureView>) {
        if self.spec_digest != Some(spec_digest)
            || self.by_revision.len() + verified_signatures.len() > MAX_CACHED_SIGNATURES
        {
            self.by_revision.clear();
        }
        self.spec_digest = Some(spec_digest);
        self.by_revision.extend(verified_signatures);
    }
}
