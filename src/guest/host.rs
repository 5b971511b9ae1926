//! What a [`Work`](crate::Work) needs from its host and from the cluster. Every call has a time limit.

use crate::{BackupHost, DiskReportError, FileSystemHost, GuestResult, PeerRefusal, ReservationHost};
use hafen_model::spec::guest::{DiskImage, Guest, SizeMib};
use hafen_model::{DiskId, LogIndex, NodeId, ResourceId};
use hafen_state::{DiskRecord, DiskReport, GuestReport, State};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The operations on one guest that need the host's libvirt, processes or storage. The daemon and the simulator
/// implement it.
pub trait GuestHost {
    /// The current time of the host's monotonic clock.
    fn now(&self) -> Duration;
    fn sleep(&self, duration: Duration) -> GuestResult;

    /// Whether the guest has a process here.
    fn has_process(&self, guest: &Guest) -> GuestResult<bool>;
    /// Sends SIGKILL to the guest's process, and does not wait for its exit.
    fn kill(&self, guest: &Guest) -> GuestResult;
    /// After a guest has ended, libvirt gives its files back to root, even if the next host has just taken them. This
    /// waits for that, but only briefly.
    fn wait_for_libvirt_to_release(&self, _guest: &Guest) {}
    /// Whether the guest has the never-resumed marker. The marker says that its process, if there is one, was started
    /// paused and has never run. A reboot of the host clears the marker.
    fn has_never_resumed_marker(&self) -> GuestResult<bool>;
    fn set_never_resumed_marker(&self, marked: bool) -> GuestResult;
    /// Checks that libvirt answers and that bridges and devices exist, and provides the CD-ROMs. For an incoming
    /// migration, it also checks that enough memory is free.
    fn prepare_host(&self, guest: &Guest, start_kind: GuestStartKind) -> GuestResult;
    fn libvirt(&self, guest: &Guest, request: LibvirtRequest<'_>) -> GuestResult;
    fn is_paused(&self, guest: &Guest) -> GuestResult<bool>;
    /// The path of a disk file on which a process of any host has a lock.
    fn locked_disk(&self, _guest: &Guest) -> Option<String> {
        None
    }
    /// None if this host makes no backups.
    fn backups(&self) -> Option<&dyn BackupHost> {
        None
    }
    fn file_systems(&self) -> Option<&dyn FileSystemHost> {
        None
    }
    fn reservations(&self) -> Option<&dyn ReservationHost> {
        None
    }

    /// Starts `virsh migrate`, which outlives this daemon.
    fn begin_migration(&self, guest: &Guest, to: &NodeId, migration_id: LogIndex) -> GuestResult;
    /// The id and progress of the last migration from this host, until [`Self::forget_migration`] is called.
    fn last_migration(&self) -> GuestResult<Option<(LogIndex, MigrationProgress)>>;
    fn forget_migration(&self) -> GuestResult;

    /// The size and creation stage of a disk's volume. Returns None only if the storage is readable and the volume does
    /// not exist.
    fn find_volume(&self, volume: &GuestVolume) -> GuestResult<Option<VolumeInfo>>;
    /// Creates a volume at [`VolumeCreationStage::Allocated`].
    fn create_volume(&self, volume: &GuestVolume, size: SizeMib) -> GuestResult;
    /// Stores a marker with the volume that says that this cluster owns it, and how far its creation has got.
    fn set_volume_creation_stage(&self, volume: &GuestVolume, stage: VolumeCreationStage) -> GuestResult;
    /// Grows a volume to `size`, unless it is that large already.
    fn extend_volume(&self, volume: &GuestVolume, size: SizeMib) -> GuestResult;
    fn remove_volume(&self, volume: &GuestVolume) -> GuestResult;
    /// Describes who uses a volume: a process that has it open, or a resource in `resource_paths` whose path leads to
    /// it. None if it is unused.
    fn describe_volume_user(&self, volume: &GuestVolume, resource_paths: &[(ResourceId, String)]) -> Option<String>;
    /// Fetches and checks an image, and returns the size of the disk in it.
    fn fetch_image(&self, image: &DiskImage) -> GuestResult<SizeMib>;
    /// Writes a fetched image, and calls `progress` with the percentage at intervals.
    fn write_image(&self, volume: &GuestVolume, image: &DiskImage, progress: &dyn Fn(u8)) -> GuestResult;
    /// Writes `token` to a small file next to a disk file. Another node that reads the same token has proved that the
    /// directory is on shared storage.
    fn write_shared_dir_test_file(&self, volume: &GuestVolume, token: LogIndex) -> GuestResult;
    fn read_shared_dir_test_file(&self, volume: &GuestVolume) -> GuestResult<Option<LogIndex>>;

    /// The DRBD status of a disk. None if its DRBD resource is not up on this host.
    fn drbd_status(&self, volume: &GuestVolume) -> GuestResult<Option<DrbdStatus>>;
    fn drbd(&self, volume: &GuestVolume, request: DrbdRequest) -> GuestResult;
    /// Whether a volume that this cluster did not create has been a replica of DRBD.
    fn has_drbd_metadata(&self, _volume: &GuestVolume) -> GuestResult<bool> {
        Ok(true)
    }
    /// Gives a DRBD resource that is up the current addresses, options and [`GuestClusterView::drbd_secret`]. New
    /// addresses end its connection.
    fn update_drbd_config(&self, _volume: &GuestVolume) -> GuestResult {
        Ok(())
    }
    /// False while DRBD may still be connected to a node that has left the pair.
    fn has_current_drbd_addresses(&self, _volume: &GuestVolume) -> GuestResult<bool> {
        Ok(true)
    }
    /// DRBD itself notes an event on the host's own disk, so it outlasts a reboot and needs no daemon.
    fn has_drbd_event(&self, _volume: &GuestVolume, _event: DrbdEvent) -> GuestResult<bool> {
        Ok(false)
    }
    fn forget_drbd_event(&self, _volume: &GuestVolume, _event: DrbdEvent) -> GuestResult {
        Ok(())
    }
    /// The id of this host in a DRBD resource that is up. None for DRBD 8.
    fn drbd_node_id(&self, _volume: &GuestVolume) -> GuestResult<Option<u8>> {
        Ok(None)
    }
    /// How far a running resync has got, in percent.
    fn resync_percent(&self, _volume: &GuestVolume) -> Option<u8> {
        None
    }
}

/// The cluster, as one node sees it.
pub trait GuestClusterView {
    fn state(&self) -> Arc<State>;
    fn is_isolated(&self) -> bool;
    /// Proposes a report to the log, and returns when this node has applied it.
    fn report_disk(&self, disk: &DiskId, report: DiskReport) -> Result<(), DiskReportError>;
    /// Like [`Self::report_disk`], for a report about a running guest.
    fn report_guest(&self, _guest: &ResourceId, _report: GuestReport) -> Result<(), DiskReportError> {
        Err(DiskReportError::NoAnswer)
    }
    /// The secret with which the two copies of a disk admit each other. None until all nodes are able to use one.
    fn drbd_secret(&self, _disk: &DiskId) -> Option<String> {
        None
    }
    /// Sends a request to another node. An error means that no response arrived.
    fn ask_peer(&self, node: &NodeId, guest: &ResourceId, request: GuestPeerRequest) -> GuestResult<GuestPeerResponse>;
}

/// How a guest comes to run on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuestStartKind {
    Boot,
    IncomingMigration,
}

/// The response to a [`GuestPeerRequest`].
pub type GuestPeerResponse = Result<(), PeerRefusal>;

/// What one node asks another about a guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuestPeerRequest {
    /// Asks the destination host to prepare for an incoming migration. Holds the index of the log entry that began the
    /// migration.
    #[serde(rename = "Prepare")]
    PrepareMigration(LogIndex),
    /// Asks the node to confirm that it reads `token` from the file next to the disk's file. That proves that both
    /// nodes share the directory.
    #[serde(rename = "Shares")]
    CheckSharedDir { disk: DiskId, token: LogIndex },
}

#[derive(Debug, Clone, Copy)]
pub enum LibvirtRequest<'a> {
    /// Starts the guest's QEMU process in the paused state.
    Create,
    Resume,
    /// Asks the guest's agent to shut it down, or else presses its ACPI power button.
    Shutdown,
    AbortMove,
    /// Removes the guest's persistent domain, from which libvirt could start the guest by itself. If there is none,
    /// this succeeds even while libvirt is down.
    Undefine,
    Resize(&'a GuestVolume, SizeMib),
    /// Puts these CD-ROMs into the first drives, and empties the others.
    ChangeMedia(&'a [DiskImage]),
}

#[derive(Debug, Clone)]
pub enum MigrationProgress {
    Running,
    /// The result of `virsh migrate`. An unknown result is an error.
    Ended(GuestResult),
}

/// A disk of a guest, with the record that the cluster state has about it.
#[derive(Debug, Clone)]
pub struct GuestVolume {
    pub id: DiskId,
    pub record: DiskRecord,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeInfo {
    /// How far hafen has got with creating the volume. None if the volume has no marker of this cluster.
    pub stage: Option<VolumeCreationStage>,
    pub size: SizeMib,
}

/// How far the creation of a volume has progressed. This is stored with the volume, not in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeCreationStage {
    Allocated,
    /// DRBD's metadata has been written to the volume.
    Formatted,
    Ready,
}

/// The status of a replicated disk, as DRBD on one node reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrbdStatus {
    pub is_primary: bool,
    pub disk_state: DrbdDiskState,
    /// The status of the other node. None if the nodes are not connected.
    pub peer: Option<DrbdPeer>,
    /// DRBD is in the state `StandAlone`: it does not try to connect to its peer.
    pub is_standalone: bool,
    /// Writes are blocked until the `fence-peer` handler answers.
    pub is_suspended: bool,
    pub allows_two_primaries: bool,
}

/// The other node of a replicated disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrbdPeer {
    pub is_primary: bool,
    pub disk_state: DrbdDiskState,
}

impl DrbdStatus {
    pub fn is_peer_up_to_date(&self) -> bool {
        self.peer.is_some_and(|peer| peer.disk_state == DrbdDiskState::UpToDate)
    }

    pub fn is_in_sync(&self) -> bool {
        self.disk_state == DrbdDiskState::UpToDate && self.is_peer_up_to_date()
    }
}

/// What DRBD's status no longer shows afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrbdEvent {
    /// The local disk has failed, and was detached.
    DiskError,
    /// A connection was refused, because each copy has writes that the other lacks.
    SplitBrain,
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
    /// Writes new metadata, which marks the disk replica as having no data.
    Format,
    Up,
    Down,
    /// Gives a resource that is up its local disk back.
    Attach,
    /// Connects to the peer. If `discard` is set and both nodes have changed the disk (split brain), this node's
    /// changes are discarded.
    Connect {
        discard: bool,
    },
    Disconnect,
    Promote {
        force: bool,
    },
    Demote,
    /// Sets `allow-two-primaries`, which a live migration needs.
    AllowTwoPrimaries(bool),
    ResumeWrites,
    /// Kills the processes that wait for a blocked write, and detaches the local disk, so that further writes fail.
    FailBlockedWrites,
    /// Grows the DRBD device to the size of its volumes. Fails if the device is then still smaller than this size.
    Resize(SizeMib),
}
