//! Why an operation on a guest failed.
//!
//! The texts end up in the log and in `hafen status`, after the name of the guest or the disk. Only the message is
//! stored there, without the chain of sources, so each message includes its cause.

use hafen_model::spec::guest::{DiskLocation, SizeMib};
use hafen_model::{ActionKind, DiskId, NodeId};
use hafen_state::Refusal;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The result of an operation on a guest. After an error, the operation may still have had an effect.
pub type GuestResult<T = ()> = Result<T, GuestError>;

#[derive(Debug, Clone, thiserror::Error)]
pub enum GuestError {
    /// An error of an implementation of [`GuestHost`](crate::GuestHost) or
    /// [`GuestClusterView`](crate::GuestClusterView). This crate only passes it on.
    #[error(transparent)]
    Host(Arc<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Report(#[from] DiskReportError),
    #[error(transparent)]
    Migration(#[from] MigrationError),
    #[error(transparent)]
    PeerRefused(#[from] PeerRefusal),
    #[error("the disk {disk}: {cause}")]
    PrepareDiskFailed { disk: DiskId, cause: Box<GuestError> },
    #[error("on {node}: {cause}")]
    PrepareDestinationFailed { node: NodeId, cause: Box<GuestError> },
    #[error("{node} could not be asked whether it shares the folder: {cause}")]
    SharedStorageCheckFailed { node: NodeId, cause: Box<GuestError> },
    #[error("two primaries are still allowed: {0}")]
    DisableDualPrimaryFailed(Box<GuestError>),
    #[error("a guest has no action `{0}`")]
    UnsupportedAction(ActionKind),
    #[error("its process is gone")]
    ProcessGone,
    #[error("its process does not end")]
    ProcessDoesNotEnd,
}

impl GuestError {
    /// Wraps an error of the host or of the connection to the cluster.
    pub fn host(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Host(Arc::new(error))
    }
}

/// Why a disk cannot be created, opened, grown or destroyed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    #[error("there is no disk `{0}`")]
    Unknown(DiskId),
    /// The disk is recorded in the Raft log at this location, but its manifest names another one.
    #[error("it lies {0}")]
    LocationDiffersFromManifest(DiskLocation),
    #[error("it is not {0} any more, and no empty one is made: is that mounted?")]
    Missing(DiskLocation),
    #[error("this cluster did not make what lies {location}; `hafen vm disk adopt {disk}` uses it")]
    NotCreatedByCluster { disk: DiskId, location: DiskLocation },
    #[error("it was adopted while its image was fetched; the next start uses it")]
    AdoptedDuringImageDownload,
    #[error("no such disk is kept; give it a `size` or an `image`")]
    NoSizeOrImage,
    #[error("{node} does not see a new file {location}: is it shared?")]
    DirNotSharedWithNode { node: NodeId, location: DiskLocation },
    #[error("the disk {disk} is not {location}: is the folder mounted, and shared?")]
    SharedDirTestFileMissing { disk: DiskId, location: DiskLocation },
    #[error("it grows to {0} when both copies are in sync")]
    ResizeNeedsSyncedReplicas(SizeMib),
    /// Holds the host's description of what uses the disk.
    #[error("{0}")]
    InUse(String),
    #[error("{0} has no copy of it")]
    NoReplicaOnNode(NodeId),
    #[error("DRBD does not have it")]
    DrbdResourceNotUp,
    /// A new DRBD disk needs both nodes, and the peer is not ready. `peer_error` is the last error that the peer has
    /// reported, or empty.
    #[error("a new disk needs {peer} too, which is not ready. {peer_error}")]
    PeerNotReady { peer: NodeId, peer_error: String },
    #[error("the copy on {peer} may be newer, and does not connect")]
    PeerMayHaveNewerData { peer: NodeId },
    #[error("this copy is not whole")]
    ReplicaIncomplete,
    #[error("this copy is missing; it is made anew when {peer} has the data")]
    ReplicaMissing { peer: NodeId },
    #[error("nobody has begun to make it")]
    CreationNotBegun,
}

/// Why a live migration failed, or why its destination host is not ready.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MigrationError {
    #[error("the move was given up")]
    Cancelled,
    #[error("its process is still here")]
    SourceStillRuns,
    #[error("the target or its copy was lost")]
    DestinationLost,
    #[error("it did not end in time")]
    TimedOut,
    #[error("nobody knows how it ended")]
    OutcomeUnknown,
    #[error("the last move has not ended")]
    PreviousMigrationStillRuns,
    #[error("it is behind the log")]
    DestinationBehindRaftLog,
    #[error("it is in maintenance")]
    DestinationInMaintenance,
    #[error("the guest is unknown")]
    UnknownGuest,
    #[error("{0} is not there")]
    DiskMissing(DiskId),
    #[error("the copies of {0} are not in sync")]
    DiskNotInSync(DiskId),
}

/// Why a report about a disk was not confirmed as committed to the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskReportError {
    #[error("{0}")]
    Refused(Refusal),
    #[error("the cluster does not answer")]
    NoAnswer,
}

/// The error with which another node answered a request about a guest. Only its message is sent, so the caller cannot
/// match on its kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(transparent)]
#[error("{0}")]
pub struct PeerRefusal(String);

impl From<GuestError> for PeerRefusal {
    fn from(error: GuestError) -> Self {
        Self(error.to_string())
    }
}
