//! Keeps the number of packs and refs small. Each push adds one of both, and every later push would read them all.
//!
//! Invariant: no object is deleted, so this is safe beside a push whose ref is not written yet. git never does this by
//! itself in this repository (`gc.auto=0`), so that no push has to wait for it.

use super::error::SourceError;
use super::process::{self, GitCall};
use super::repo::{PACK_WRITE_LOCK, Repo};
use hafen_model::Revision;
use std::sync::PoisonError;
use std::time::Duration;

/// The number of packs at which they are combined. About log2 of the number of pushes remain after that.
const MAX_PACKS: usize = 24;
/// Only the first run on a repository with years of pushes takes longer than a second.
const REPACK_TIMEOUT: Duration = Duration::from_secs(600);

impl Repo {
    /// If there are many packs, combines the small ones, and removes the refs of revisions that `main` protects too.
    /// `needed_revisions` keep their refs, because a push may rewind `main`.
    pub fn collect_garbage(&self, needed_revisions: &[Revision]) -> Result<(), SourceError> {
        if self.pack_count() < MAX_PACKS {
            return Ok(());
        }
        self.remove_redundant_refs(needed_revisions)?;
        let _guard = PACK_WRITE_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        // A geometric repack rewrites an object only when its pack has doubled, and not the whole history each time.
        // Without `--pack-kept-objects`, git could leave out the objects of a pack that a push marks as kept meanwhile.
        let git_call = GitCall {
            name: "repack",
            operation: "packing objects",
            git_dir: self.path(),
            args: &["repack", "--geometric=2", "--pack-kept-objects", "-d", "-n", "--quiet", "--threads=1"],
            env: &[],
            timeout: REPACK_TIMEOUT,
        };
        process::run(&git_call).inspect_err(|_| self.remove_temp_packs())?;
        self.fsync_paths(&["objects/pack"])
    }

    pub(super) fn pack_count(&self) -> usize {
        let entries = std::fs::read_dir(self.path().join("objects/pack")).into_iter().flatten().flatten();
        entries.filter(|entry| entry.path().extension().is_some_and(|extension| extension == "pack")).count()
    }

    fn remove_redundant_refs(&self, needed_revisions: &[Revision]) -> Result<(), SourceError> {
        let Some(main_tip) = self.main_tip()? else { return Ok(()) };
        let git_call = GitCall {
            name: "for-each-ref",
            operation: "listing refs",
            git_dir: self.path(),
            args: &["for-each-ref", "--format=%(objectname)", "--merged", main_tip.as_str(), "refs/hafen/kept"],
            env: &[],
            timeout: REPACK_TIMEOUT,
        };
        for revision in String::from_utf8_lossy(&process::run(&git_call)?).lines().map(Revision::from) {
            if !needed_revisions.contains(&revision) {
                self.remove_gc_protection(&revision)?;
            }
        }
        Ok(())
    }
}
