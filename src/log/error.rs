//! The errors of the log, and what the operator must do about each.

use super::types::RaftNode;
use crate::validate::ImplausibleRequest;
use hafen_model::NodeId;
use std::path::{Path, PathBuf};

/// The Linux error numbers `ENOSPC` and `EDQUOT`.
const DISK_FULL_ERRNOS: [i32; 2] = [28, 122];
/// The Linux error numbers `EROFS`, `EACCES` and `EPERM`.
const READ_ONLY_ERRNOS: [i32; 3] = [30, 13, 1];

/// Why the log cannot be opened, or why it stopped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    #[error("the disk with `{path}` is full, so this node cannot write the cluster log; free space and restart hafen")]
    DiskFull { path: PathBuf },
    #[error(
        "`{path}` is not writable (read-only file system or no permission), so this node cannot write the cluster log"
    )]
    ReadOnly { path: PathBuf },
    #[error(
        "`{path}` is damaged ({what}): this log must not be used again; move the data directory away and \
         join this node under a new name"
    )]
    Corrupt { path: PathBuf, what: String },
    /// This node's disk lacks data that the node had acknowledged. Another voter reported that, at this node's start or
    /// later.
    #[error(
        "the log in `{path}` has lost entries ({what}): the disk was restored from a backup, was emptied or lost \
         writes; this node must not vote with this log; \
         move the data directory away and join this node under a new name"
    )]
    Reverted { path: PathBuf, what: String },
    /// `hafen recover` has continued the cluster without this node, or another machine has replaced this node.
    #[error(
        "the cluster continues without this node (generation {generation}), so this node no longer votes, starts \
         services or fences; stop hafen here, move the directory of `{path}` away, run `hafen token` on a cluster \
         node, and run `hafen join` here with that token"
    )]
    LeftBehind { path: PathBuf, generation: u64 },
    /// A fencing device or an operator has wrongly reported a node of a pair as off.
    #[error(
        "this node and {peer} have both continued alone, so each may have changes that the other lacks, and both \
         stop their services; choose the node whose data you keep, stop hafen on both, and run \
         `hafen recover --alone` on the chosen one"
    )]
    BothAlone { peer: NodeId },
    #[error("`{path}` belongs to {found}, not to {wanted}; use another data directory")]
    IdentityMismatch { path: PathBuf, found: String, wanted: String },
    #[error("`{path}` is in use by another daemon")]
    Locked { path: PathBuf },
    #[error("entry {index} of the log cannot be read by this version ({why}): upgrade hafen; no data is lost")]
    UndecodableEntry { index: u64, why: String },
    #[error("the snapshot of the log cannot be read by this version ({why}): upgrade hafen; no data is lost")]
    UndecodableSnapshot { why: String },
    #[error("failed to use `{path}`: {text}")]
    Io { path: PathBuf, text: String },
    #[error("invalid log settings: {0}")]
    Config(String),
    /// `shutdown` closed the log as intended.
    #[error("the log is closed")]
    Closed,
    #[error("the log is paused while this node fences its peer")]
    Paused,
    #[error("raft stopped: {0}")]
    Stopped(String),
}

impl LogError {
    pub(super) fn from_io(path: &Path, error: &std::io::Error) -> Self {
        let path = path.to_path_buf();
        match error.raw_os_error() {
            Some(code) if DISK_FULL_ERRNOS.contains(&code) => Self::DiskFull { path },
            Some(code) if READ_ONLY_ERRNOS.contains(&code) => Self::ReadOnly { path },
            Some(_) | None => match error.kind() {
                std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => Self::DiskFull { path },
                std::io::ErrorKind::ReadOnlyFilesystem => Self::ReadOnly { path },
                _ => Self::Io { path, text: error.to_string() },
            },
        }
    }

    pub(super) fn from_redb(path: &Path, error: redb::Error) -> Self {
        match error {
            redb::Error::Io(io) => Self::from_io(path, &io),
            redb::Error::Corrupted(reason) => Self::Corrupt { path: path.to_path_buf(), what: reason },
            redb::Error::DatabaseAlreadyOpen => Self::Locked { path: path.to_path_buf() },
            other => Self::Io { path: path.to_path_buf(), text: other.to_string() },
        }
    }

    pub(super) fn corrupt(path: &Path, reason: impl Into<String>) -> Self {
        Self::Corrupt { path: path.to_path_buf(), what: reason.into() }
    }
}

/// Why a change of the membership failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("this node is not the leader (leader: {})", leader.as_ref().map_or("none", NodeId::as_str))]
    NotLeader { leader: Option<NodeId> },
    #[error("`{name}` has the same raft id as member `{other}`; choose another node name")]
    RaftIdCollision { name: NodeId, other: NodeId },
    #[error("`{name}` is not a member; add it as a learner first")]
    UnknownMember { name: NodeId },
    #[error("this node is named `{own}`, not `{name}`")]
    NotOwnName { name: NodeId, own: NodeId },
    #[error("`{name}` is not in sync with the cluster log yet")]
    NotCaughtUp { name: NodeId },
    #[error("at least one voter must remain")]
    NoVoters,
    #[error("the log is already initialised")]
    AlreadyInitialised,
    #[error("another membership change is in progress")]
    InProgress,
    /// The change may or may not be committed.
    #[error("the result of the membership change is unknown: {0}")]
    Unknown(String),
}

impl MembershipError {
    pub(super) fn collision(node: &RaftNode, other: &RaftNode) -> Self {
        Self::RaftIdCollision { name: node.name.clone(), other: other.name.clone() }
    }
}

/// Why this node did not answer an RPC of another node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftRequestError {
    #[error("the request is for a different cluster or generation, or has an unknown format")]
    ForeignCluster,
    #[error("the request cannot be read: {0}")]
    Malformed(String),
    #[error("the request is larger than {limit} bytes")]
    TooLarge { limit: usize },
    #[error("the log of this node has stopped: {0}")]
    Stopped(String),
    /// `hafen recover` has continued the cluster without this node. The sender of the request is excluded too, because
    /// it has the same outdated generation (number of recoveries) as this node.
    #[error("the cluster goes on in generation {generation}, without this node")]
    LeftBehind { generation: u64 },
    #[error("this node has just started and is still checking its log against the other voters")]
    StartupCheckPending,
    #[error("this machine has replaced the one that the request is for, and is not in sync yet")]
    NotCaughtUpAfterJoin,
    #[error("this node has continued alone too")]
    BothAlone,
    #[error("invalid request: {0}")]
    Implausible(#[from] ImplausibleRequest),
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use std::io;

    #[test]
    fn full_and_read_only_disks_are_distinguished_from_other_errors() {
        let error_for = |code| LogError::from_io(Path::new("/log"), &io::Error::from_raw_os_error(code));
        let path = PathBuf::from("/log");
        assert_eq!(error_for(28), LogError::DiskFull { path: path.clone() });
        assert_eq!(error_for(122), LogError::DiskFull { path: path.clone() });
        assert_eq!(error_for(30), LogError::ReadOnly { path: path.clone() });
        assert!(matches!(error_for(5), LogError::Io { .. }));
    }

    #[test]
    fn errors_about_lost_data_tell_the_operator_what_to_do() {
        let corrupt_error = LogError::corrupt(Path::new("/log"), "a detail");
        expect!["`/log` is damaged (a detail): this log must not be used again; move the data directory away and join this node under a new name"].assert_eq(&corrupt_error.to_string());
        let reverted_error = LogError::Reverted { path: "/log".into(), what: "a detail".into() };
        expect!["the log in `/log` has lost entries (a detail): the disk was restored from a backup, was emptied or lost writes; this node must not vote with this log; move the data directory away and join this node under a new name"].assert_eq(&reverted_error.to_string());
    }
}
