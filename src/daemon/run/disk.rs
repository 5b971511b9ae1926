//! Warns when the disk with the data directory, or that of a database, is nearly full.
//!
//! On a full disk the Raft log lives on its reserve, and halts at its next snapshot. So operators need a warning.
//! The node checks its disk every 30 seconds, and shows the warning in its own `hafen status`.

use crate::shared::Daemon;
use crate::tasks::{every, sleep_until_next_poll};
use hafen_model::text::output::Message;
use hafen_model::{NodeId, ResourceId};
use hafen_reconcile::NodeEvent;
use hafen_state::State;
use hafen_state::port::Log;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The interval of the check for free disk space. It can be long, because the Raft log grows by at most a few KiB per
/// second.
const FREE_SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The free disk space below which the node warns. The Raft log and two snapshots need at most a few tens of MiB, and a
/// push needs space for its git objects.
const MIN_FREE_BYTES: u64 = 64 << 20;
/// Warn if fewer files than this can be created. Every journal entry and every git object is a file.
const MIN_FREE_INODES: u64 = 1_000;
const DATABASE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Periodically checks the free space in the data directory, and shows a warning in `hafen status` when it is low.
pub(crate) async fn watch_free_space(daemon: Arc<Daemon>, data_dir: std::path::PathBuf) {
    every(FREE_SPACE_CHECK_INTERVAL, || check_free_space(&daemon, &data_dir)).await;
}

async fn check_free_space(daemon: &Daemon, data_dir: &Path) {
    let path = data_dir.to_owned();
    let space = tokio::task::spawn_blocking(move || FreeSpace::measure(&path)).await.ok().flatten();
    let warning = space.and_then(|space| space.warning(&daemon.node_config().name, data_dir));
    daemon.set_status_problem("disk", warning.map(Message::public));
}

/// A database on a full disk passes its health check, and refuses every write.
pub(crate) async fn watch_databases(daemon: Arc<Daemon>) {
    let mut states = daemon.log().watch_state();
    let mut reported = BTreeSet::new();
    while !reported.is_empty()
        || states.wait_for(|state| state.spec().is_some_and(|spec| spec.files.has_replication())).await.is_ok()
    {
        let (state, node) = (daemon.log().state(), daemon.node_config().name.clone());
        let Ok(resources) = tokio::task::spawn_blocking(move || databases_on_full_disks(&state, &node)).await else {
            return;
        };
        if resources != reported {
            let _ = daemon.parts.events.send(NodeEvent::FullDisks(resources.clone()));
            reported = resources;
        }
        sleep_until_next_poll(DATABASE_CHECK_INTERVAL).await;
    }
}

fn databases_on_full_disks(state: &State, node: &NodeId) -> BTreeSet<ResourceId> {
    let mut resources = BTreeSet::new();
    for file_set in state.spec().iter().flat_map(|spec| spec.files.sets.values()) {
        // The directory is missing until the first copy is complete.
        if let Some(database) = &file_set.database
            && file_set.eligible_nodes.contains_key(node)
            && let Some(space) = Path::new(&database.data_dir).ancestors().find_map(FreeSpace::measure)
            && (space.free_bytes < MIN_FREE_BYTES || space.free_inodes.is_some_and(|count| count < MIN_FREE_INODES))
        {
            resources.extend(file_set.service.clone());
        }
    }
    resources
}

/// The free space of a file system.
#[derive(Debug, Clone, Copy)]
struct FreeSpace {
    free_bytes: u64,
    /// The number of free inodes. `None` if the file system does not count inodes.
    free_inodes: Option<u64>,
    is_read_only: bool,
}

impl FreeSpace {
    /// Measures the file system that contains `path`. Returns `None` if `statvfs` fails.
    fn measure(path: &Path) -> Option<Self> {
        use nix::sys::statvfs::{FsFlags, statvfs};
        let stats = statvfs(path).ok()?;
        Some(Self {
            free_bytes: stats.blocks_available().saturating_mul(stats.fragment_size()),
            free_inodes: if stats.files() > 0 { Some(stats.files_available()) } else { None },
            is_read_only: stats.flags().contains(FsFlags::ST_RDONLY),
        })
    }

    fn warning(self, node: &NodeId, path: &Path) -> Option<String> {
        let path = path.display();
        if self.is_read_only {
            return Some(format!(
                "the disk of `{path}` on {node} is read-only: hafen on {node} will stop at its next write"
            ));
        }
        if self.free_bytes < MIN_FREE_BYTES {
            let free_mib = self.free_bytes >> 20;
            return Some(format!(
                "the disk of `{path}` on {node} is nearly full ({free_mib} MiB left): \
                 hafen on {node} will stop when the disk is full"
            ));
        }
        let free_inodes = self.free_inodes.filter(|free_inodes| *free_inodes < MIN_FREE_INODES)?;
        Some(format!(
            "the disk of `{path}` on {node} is nearly out of inodes ({free_inodes} left): \
             hafen on {node} will stop when none are left"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn low_free_space_is_reported_with_the_remaining_amount() {
        let warning_for = |free_bytes, free_inodes, is_read_only| {
            FreeSpace { free_bytes, free_inodes, is_read_only }.warning(&"n1".into(), Path::new("/d"))
        };
        assert_eq!(warning_for(1 << 30, Some(100_000), false), None);
        assert_eq!(warning_for(1 << 30, None, false), None, "btrfs counts no files");
        expect!["the disk of `/d` on n1 is nearly full (5 MiB left): hafen on n1 will stop when the disk is full"]
            .assert_eq(&warning_for(5 << 20, None, false).unwrap());
        expect!["the disk of `/d` on n1 is nearly out of inodes (7 left): hafen on n1 will stop when none are left"]
            .assert_eq(&warning_for(1 << 30, Some(7), false).unwrap());
        expect!["the disk of `/d` on n1 is read-only: hafen on n1 will stop at its next write"]
            .assert_eq(&warning_for(1 << 30, None, true).unwrap());
        assert!(FreeSpace::measure(Path::new("/")).is_some_and(|space| space.free_bytes > 0));
    }
}
