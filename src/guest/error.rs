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
    #[error(transparent)]
    Volume(#[from] crate::VolumeError),
    #[error(transparent)]
    Reservation(#[from] crate::ReservationError),
    #[error("this host does not support volumes or reservations")]
    UnsupportedByHost,
    #[error("disk {disk}: {cause}")]
    PrepareDiskFailed { disk: DiskId, cause: Box<GuestError> },
    #[error("{node} cannot take over: {cause}")]
    PrepareDestinationFailed { node: NodeId, cause: Box<GuestError> },
    #[error("cannot check whether {node} shares the disk directory: {cause}")]
    SharedStorageCheckFailed { node: NodeId, cause: Box<GuestError> },
    #[error("failed to turn off DRBD dual-primary mode: {0}")]
    DisableDualPrimaryFailed(Box<GuestError>),
    #[error("this agent does not support the action `{0}`")]
    UnsupportedAction(ActionKind),
    #[error("{path} is still locked by another host; NFS 3 keeps the locks of a lost host until it is back")]
    DiskLocked { path: String },
    #[error("the QEMU process is not running")]
    ProcessGone,
    #[error("the QEMU process was killed, but has not exited")]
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
    #[error("disk `{0}` does not exist")]
    Unknown(DiskId),
    /// The disk is recorded in the Raft log at this location, but its manifest names another one.
    #[error("the disk is stored {0}, but the manifest specifies another location")]
    LocationDiffersFromManifest(DiskLocation),
    #[error("the disk is no longer {0}, and hafen will not create an empty one; check that the storage is mounted")]
    Missing(DiskLocation),
    #[error(
        "a disk already exists {location}, but this cluster did not create it; to use it, \
         run `hafen disk adopt {disk}`"
    )]
    NotCreatedByCluster { disk: DiskId, location: DiskLocation },
    #[error("the disk was adopted during the image download; the next start will use the adopted disk")]
    AdoptedDuringImageDownload,
    #[error("the disk does not exist; set `size` or `image` to create it")]
    NoSizeOrImage,
    #[error("{node} cannot see a test file created {location}; check that the directory is on shared storage")]
    DirNotSharedWithNode { node: NodeId, location: DiskLocation },
    #[error("the test file for disk {disk} is not visible {location}; check that the directory is mounted and shared")]
    SharedDirTestFileMissing { disk: DiskId, location: DiskLocation },
    #[error("the disk will grow to {0} when both copies are in sync")]
    ResizeNeedsSyncedReplicas(SizeMib),
    /// Holds the host's description of what uses the disk.
    #[error("{0}")]
    InUse(String),
    #[error("{0} has no copy of the disk")]
    NoReplicaOnNode(NodeId),
    #[error("the disk's DRBD resource is not up")]
    DrbdResourceNotUp,
    /// A new DRBD disk needs both nodes, and the peer is not ready. `peer_error` is the last error that the peer has
    /// reported, or empty.
    #[error("cannot create the replicated disk until {peer} is ready. {peer_error}")]
    PeerNotReady { peer: NodeId, peer_error: String },
    #[error("DRBD cannot reach {peer} at {address}; open that TCP port on both nodes")]
    PeerUnreachable { peer: NodeId, address: std::net::SocketAddr },
    #[error(
        "each copy has writes that the other lacks; `hafen disk accept {0} --on NODE` keeps those of one node, and \
         loses the others"
    )]
    SplitBrain(DiskId),
    #[error("the disk's device is still open: {0}")]
    DeviceOpen(String),
    #[error("DRBD is not connected to {peer}, whose copy of the disk may be newer")]
    PeerMayHaveNewerData { peer: NodeId },
    #[error("the local copy of the disk is incomplete (DRBD is Inconsistent or Diskless)")]
    ReplicaIncomplete,
    #[error("the local copy of the disk is missing; it will be rebuilt when {peer} has a usable copy")]
    ReplicaMissing { peer: NodeId },
    #[error("the disk has not been created yet")]
    CreationNotBegun,
    #[error(
        "the volume {0} has no metadata of DRBD, and adding that would overwrite its end; rename it, and copy its data"
    )]
    NoDrbdMetadata(DiskLocation),
}

/// Why a live migration failed, or why its destination host is not ready.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MigrationError {
    #[error("the live migration was canceled")]
    Cancelled,
    #[error("the QEMU process is still running on the source node")]
    SourceStillRuns,
    #[error("the destination node, or the guest's instance on it, was lost")]
    DestinationLost,
    #[error("the live migration timed out")]
    TimedOut,
    #[error("the result of the live migration is unknown")]
    OutcomeUnknown,
    #[error("the previous live migration is still running")]
    PreviousMigrationStillRuns,
    #[error("the destination node has not caught up with the cluster log")]
    DestinationBehindRaftLog,
    #[error("the guest is in maintenance on the destination node")]
    DestinationInMaintenance,
    #[error("the destination node has no definition of the guest")]
    UnknownGuest,
    #[error("disk {0} was not found")]
    DiskMissing(DiskId),
    #[error("the copies of disk {0} are not in sync")]
    DiskNotInSync(DiskId),
}

/// Why a report about a disk was not confirmed as committed to the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskReportError {
    #[error("{0}")]
    Refused(Refusal),
    #[error("the cluster does not respond")]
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
