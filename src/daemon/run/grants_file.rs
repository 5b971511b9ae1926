//! Passes the [`LeaseGrants`] of this daemon on to the next one of this boot, which can then grant leases before it has
//! reached a leader.
//!
//! Invariant: the next daemon never gets older grants than those on which this daemon's heartbeats have been based. So
//! the file is written in the event loop, which is rare and needs no disk, and is removed when it is read.

use hafen_fs::FileMode;
use hafen_model::Incarnation;
use hafen_net::contacts::LeaseGrants;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::{fs, io};

#[derive(Serialize, Deserialize)]
struct StoredGrants {
    incarnation: Incarnation,
    grants: LeaseGrants,
}

#[derive(Clone)]
pub(crate) struct GrantsFile {
    path: PathBuf,
    incarnation: Incarnation,
}

impl GrantsFile {
    pub fn new(run_dir: &Path, incarnation: &Incarnation) -> Self {
        Self { path: run_dir.join("grants.json"), incarnation: incarnation.clone() }
    }

    /// The last grants of the previous daemon. If the file cannot be removed, that daemon could not update it either.
    pub fn take_previous(&self) -> Option<LeaseGrants> {
        let bytes = fs::read(&self.path).ok()?;
        fs::remove_file(&self.path).ok()?;
        let StoredGrants { incarnation: writer, grants } = serde_json::from_slice(&bytes).ok()?;
        let is_previous = writer.boot == self.incarnation.boot && writer.counter + 1 == self.incarnation.counter;
        is_previous.then_some(grants)
    }

    pub fn write(&self, grants: &LeaseGrants) {
        if let Err(error) = self.replace(grants) {
            tracing::warn!(%error, "failed to record whose leases this node renews");
            let _ = fs::remove_file(&self.path);
        }
    }

    fn replace(&self, grants: &LeaseGrants) -> io::Result<()> {
        let stored = StoredGrants { incarnation: self.incarnation.clone(), grants: grants.clone() };
        hafen_fs::replace_unsynced(&self.path, &serde_json::to_vec(&stored)?, FileMode::PRIVATE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_next_daemon_of_the_boot_gets_the_grants() {
        let dir = tempfile::tempdir().unwrap();
        let file = |boot: &str, counter| GrantsFile::new(dir.path(), &Incarnation { boot: boot.into(), counter });
        let grants = LeaseGrants { boots: [("n2".into(), "b".into())].into(), ..LeaseGrants::default() };
        for (boot, counter, expected) in [("a", 2, Some(grants.clone())), ("a", 3, None), ("other", 2, None)] {
            file("a", 1).write(&grants);
            assert_eq!(file(boot, counter).take_previous(), expected);
            assert_eq!(file(boot, counter).take_previous(), None);
        }
    }
}
