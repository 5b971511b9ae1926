//! What the work on a guest needs of its host and of the cluster. Every call ends in a limited time.

use hafen_model::spec::guest::{DiskImage, Guest, SizeMib};
use hafen_model::{DiskId, LogIndex, NodeId, ResourceId};
use hafen_state::{DiskRecord, DiskReport, Refusal, State};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The error is a text for people. It does not say that the call had no effect.
pub type GuestResult = Result<(), String>;

/// One host, for one guest.
pub trait GuestHost {
    /// Monotonic time.
    fn now(&self) -> Duration;
    fn sleep(&self, duration: Duration) -> GuestResult;

    /// Whether the guest has a process here.
    fn has_process(&self, guest: &Guest) -> Result<bool, String>;
    /// Sends SIGKILL, and does not wait.
    fn kill(&self, guest: &Guest) -> GuestResult;
    /// The mark that a process of the guest, if there is one, has not gone on yet. It lasts until the host boots.
    fn is_marked_unresumed(&self) -> Result<bool, String>;
    fn set_unresumed_mark(&self, marked: bool) -> GuestResult;
    /// Checks that libvirt answers and that bridges and devices are there, and provides the CD-ROMs. For a guest that
    /// `arrives` from another host, its memory must be free too.
    fn prepare_host(&self, guest: &Guest, is_incoming: bool) -> GuestResult;
    fn libvirt(&self, guest: &Guest, request: LibvirtRequest<'_>) -> GuestResult;
    fn is_paused(&self, guest: &Guest) -> Result<bool, String>;

    /// Begins `virsh migrate`, which goes on without this daemon. `ticket` names the move.
    fn begin_migration(&self, guest: &Guest, to: &NodeId, migration_id: LogIndex) -> GuestResult;
    /// The last move that began here, until it is forgotten.
    fn last_migration(&self) -> Result<Option<(LogIndex, MigrationProgress)>, String>;
    fn forget_migration(&self) -> GuestResult;

    /// None: the place can be read, and the disk is not there.
    fn find_volume(&self, volume: &GuestVolume) -> Result<Option<VolumeInfo>, String>;
    /// Makes a volume at [`VolumeStage::Allocated`].
    fn create_volume(&self, volume: &GuestVolume, size: SizeMib) -> GuestResult;
    /// Marks a volume as this cluster's.
    fn set_stage(&self, volume: &GuestVolume, stage: VolumeStage) -> GuestResult;
    /// Gives a volume at least this size.
    fn extend_volume(&self, volume: &GuestVolume, size: SizeMib) -> GuestResult;
    fn remove_volume(&self, volume: &GuestVolume) -> GuestResult;
    /// What uses a volume: a process, or one of these resources by a path that leads to it.
    fn volume_user(&self, volume: &GuestVolume, resource_paths: &[(ResourceId, String)]) -> Option<String>;
    /// Fetches and checks an image, and returns the size of the disk in it.
    fn fetch_image(&self, image: &DiskImage) -> Result<SizeMib, String>;
    /// Writes a fetched image, and tells the percentage now and then.
    fn write_image(&self, volume: &GuestVolume, image: &DiskImage, progress: &dyn Fn(u8)) -> GuestResult;
    /// Writes a number beside a disk in a folder. A node that reads it shares the folder.
    fn write_share_token(&self, volume: &GuestVolume, token: LogIndex) -> GuestResult;
    fn read_share_token(&self, volume: &GuestVolume) -> Result<Option<LogIndex>, String>;

    /// None: DRBD does not have this pair here.
    fn drbd_status(&self, volume: &GuestVolume) -> Result<Option<DrbdStatus>, String>;
    fn drbd(&self, volume: &GuestVolume, request: DrbdRequest) -> GuestResult;
}

/// The cluster, as one node sees it.
pub trait GuestClusterView {
    fn state(&self) -> Arc<State>;
    fn is_isolated(&self) -> bool;
    /// Returns when this node's state has the report.
    fn report_disk(&self, disk: &DiskId, report: DiskReport) -> Result<(), DiskReportError>;
    /// The outer error: the node could not be asked.
    fn ask_peer(&self, node: &NodeId, guest: &ResourceId, request: GuestPeerRequest) -> Result<GuestResult, String>;
}

/// Why a report is not known to count.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskReportError {
    #[error("{0}")]
    Refused(Refusal),
    #[error("the cluster does not answer")]
    NoAnswer,
}

/// What one node asks another about a guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuestPeerRequest {
    /// Get ready for the move that this entry of the log began.
    Prepare(LogIndex),
    Shares {
        disk: DiskId,
        token: LogIndex,
    },
}

#[derive(Debug, Clone, Copy)]
pub enum LibvirtRequest<'a> {
    /// Starts a process that stands still.
    Create,
    Resume,
    /// Presses the power button.
    Shutdown,
    AbortMove,
    /// Removes a stored definition, from which a host could start the guest by itself. Without one, this needs no
    /// libvirt.
    Undefine,
    Resize(&'a GuestVolume, SizeMib),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MigrationProgress {
    Running,
    /// How `virsh` ended. An unknown end is an error.
    Ended(GuestResult),
}

#[derive(Debug, Clone)]
pub struct GuestVolume {
    pub id: DiskId,
    pub record: DiskRecord,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeInfo {
    /// None: it does not carry this cluster's mark.
    pub stage: Option<VolumeStage>,
    pub size: SizeMib,
}

/// How far a volume has come. The volume itself carries this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeStage {
    Allocated,
    /// It has DRBD's metadata.
    Formatted,
    Ready,
}

/// A pair as DRBD on one node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrbdStatus {
    pub is_primary: bool,
    pub disk_state: DrbdDiskState,
    /// Whether the other node is primary, and its copy. None: they are not connected.
    pub peer: Option<(bool, DrbdDiskState)>,
    /// It does not try to connect.
    pub is_standalone: bool,
    /// Writes wait for the answer of the handler.
    pub is_suspended: bool,
    pub allows_two_primaries: bool,
}

impl DrbdStatus {
    pub fn is_peer_up_to_date(&self) -> bool {
        self.peer.is_some_and(|(_, disk_state)| disk_state == DrbdDiskState::UpToDate)
    }

    pub fn is_in_sync(&self) -> bool {
        self.disk_state == DrbdDiskState::UpToDate && self.is_peer_up_to_date()
    }
}

/// The states of a disk, by DRBD's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrbdDiskState {
    Diskless,
    Inconsistent,
    Outdated,
    Consistent,
    UpToDate,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrbdRequest {
    /// Writes new metadata, by which the copy has no data.
    Format,
    Up,
    Down,
    /// `discard`: if both copies have changed, this one gives way.
    Connect {
        discard: bool,
    },
    Disconnect,
    Promote {
        force: bool,
    },
    Demote,
    AllowTwo(bool),
    ResumeWrites,
    /// Detaches the copy, and fails the writes that wait.
    Abandon,
    /// Fails if the device stays smaller.
    Resize(SizeMib),
}
