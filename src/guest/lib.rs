//! Guests and volumes: what one node does to start, stop and migrate a virtual machine, to mount the volume of a
//! service, and to maintain the disks of both.
//!
//! The work is triggered by an action under a claim, a request of another node, or a periodic reconciliation. This
//! crate then calls a [`GuestHost`] and sends reports to a [`GuestClusterView`]. The daemon and the simulator each
//! implement both traits.
//!
//! Invariants:
//! - libvirt may carry out a request long after its caller has given up. So every new process starts paused, with a
//!   mark that says so, and is resumed only under a claim that allows it;
//! - during a migration, the process on the source host counts as the guest until the log says `Migrated`. From then
//!   on, the process on the destination host does. The source reports `Migrated` only after `virsh migrate` has exited
//!   with 0 and its process is gone;
//! - a guest runs if its process does. Monitors and forced stops need no libvirt.
//!
//! The caller runs one operation on a guest at a time, apart from monitors and probes without a claim.
//!
//! Files: `host` (the traits), `error`, `lifecycle` (start, stop, probe), `migration`, `disks` (create, grow, destroy),
//! `drbd` (replicated disks), `backup`, `reconcile` (repairs between actions), `volume`, `reservation`.

mod backup;
mod disks;
mod drbd;
mod error;
mod host;
mod lifecycle;
mod migration;
mod previous_names;
mod reconcile;
mod replica_reports;
mod reservation;
mod volume;

pub use backup::{BackupError, BackupHost, BackupProgress, ThawOutcome};
pub use drbd::DrbdFencePeerVerdict;
pub use error::{DiskError, DiskReportError, GuestError, GuestResult, MigrationError, PeerRefusal};
pub use host::{
    DrbdDiskState, DrbdEvent, DrbdPeer, DrbdRequest, DrbdStatus, GuestClusterView, GuestHost, GuestPeerRequest,
    GuestPeerResponse, GuestStartKind, GuestVolume, LibvirtRequest, MigrationProgress, VolumeCreationStage, VolumeInfo,
};
#[doc(hidden)]
pub use previous_names::*;
pub use reservation::{HeldReservation, ReservationError, ReservationHost, ReservationKey, ReservationRequest};
pub use volume::{FileSystemHost, Signature, StopSignal, VolumeError, WriteTestResult, identify_file_system};

use hafen_model::spec::guest::Guest;
use hafen_model::{ActionKind, AgentRequest, DiskId, ExecStatus, NodeId, ResourceId};
use hafen_state::{DiskReport, GuestReport, InsertedImage};
use lifecycle::GuestProbeResult;
use std::sync::Arc;
use std::time::Duration;

/// The interval for polling a condition that will soon hold, such as the end of a migration. It is short, because the
/// guest is paused during some of these waits.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause before a failed request to libvirt or DRBD is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a report without an answer is repeated.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a guest's process may take to exit, or DRBD to notice that the process has closed its disk.
const GUEST_STATE_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The exit codes of OCF 1.1 that actions on guests use.
const OCF_SUCCESS: ExecStatus = ExecStatus::Exited(0);
const OCF_ERR_GENERIC: ExecStatus = ExecStatus::Exited(1);
const OCF_NOT_RUNNING: ExecStatus = ExecStatus::Exited(7);
const OCF_DEGRADED: ExecStatus = ExecStatus::Exited(190);

fn action_result(result: GuestResult) -> (ExecStatus, String) {
    match result {
        Ok(()) => (OCF_SUCCESS, String::new()),
        Err(error) => (OCF_ERR_GENERIC, error.to_string()),
    }
}

/// The context for all operations on one guest, volume or reservation on one node.
pub struct Work<'a> {
    pub host: &'a dyn GuestHost,
    pub cluster: &'a dyn GuestClusterView,
    pub name: &'a ResourceId,
    pub node: &'a NodeId,
}

/// The result of one iteration of the loop in [`Work::retry`].
enum RetryLoopOutcome<T = ()> {
    Done(T),
    /// A later attempt may succeed. If no time is left, this is the error.
    Retry(GuestError),
}

impl<T> RetryLoopOutcome<T> {
    fn retry_on_error(result: GuestResult<T>) -> Self {
        match result {
            Ok(value) => Self::Done(value),
            Err(error) => Self::Retry(error),
        }
    }
}

impl Work<'_> {
    /// Whether an action must wait for other operations on its guest. Monitors, and probes without a claim, need not.
    pub fn needs_lock(request: &AgentRequest) -> bool {
        request.epoch.is_some() && request.kind != ActionKind::Monitor
    }

    /// Runs an action, and returns its status and output as an OCF agent would.
    pub fn run_action(&self, request: &AgentRequest) -> (ExecStatus, String) {
        if let Some(disk) = request.definition.resource.volume_disk() {
            return self.run_volume_action(request, &disk);
        }
        if let Some(storage) = request.definition.resource.reserved_storage() {
            return self.run_reservation_action(request, &storage);
        }
        let guest = self.requested_guest(request);
        let result = match request.kind {
            ActionKind::Monitor | ActionKind::Probe => return self.run_probe(&guest, request),
            ActionKind::Start => self.start(&guest, request.timeout),
            ActionKind::Stop => self.stop(&guest, request.timeout),
            ActionKind::MigrateTo => self.migrate_to(&guest, request.timeout),
            ActionKind::MigrateFrom => self.resume(&guest, request.timeout),
            ActionKind::Promote | ActionKind::Demote | ActionKind::Notify | ActionKind::Reload => {
                Err(GuestError::UnsupportedAction(request.kind))
            }
        };
        action_result(result)
    }

    /// The guest that an action is about.
    fn requested_guest(&self, request: &AgentRequest) -> Arc<Guest> {
        let uuid = request.definition.resource.params.get("uuid").cloned().unwrap_or_default();
        match self.cluster.state().effective_guest_settings(self.name) {
            Some(guest) if guest.uuid == uuid => Arc::clone(guest),
            // A node that was fenced may have to stop a guest that the cluster state no longer has. The UUID from the
            // request is enough for that.
            Some(_) | None => Arc::new(Guest { uuid, ..Guest::default() }),
        }
    }

    fn run_probe(&self, guest: &Guest, request: &AgentRequest) -> (ExecStatus, String) {
        match self.probe(guest, request) {
            Ok(GuestProbeResult::Running) => (OCF_SUCCESS, String::new()),
            Ok(GuestProbeResult::Stopped) => (OCF_NOT_RUNNING, GuestError::ProcessGone.to_string()),
            Ok(GuestProbeResult::LeftoverPausedProcess) => {
                (OCF_ERR_GENERIC, "a paused QEMU process is left over from a failed start or migration".to_owned())
            }
            Ok(GuestProbeResult::DiskStillDrbdPrimary(disk)) => {
                (OCF_ERR_GENERIC, format!("the guest is stopped, but disk {disk} is still DRBD primary"))
            }
            Err(error) => (ExecStatus::NotRun, error.to_string()),
        }
    }

    /// Repeats `attempt` until it is done, returns an error, or `timeout` has passed.
    fn retry<T>(
        &self,
        timeout: Duration,
        interval: Duration,
        mut attempt: impl FnMut() -> GuestResult<RetryLoopOutcome<T>>,
    ) -> GuestResult<T> {
        let deadline = self.host.now() + timeout;
        loop {
            match attempt()? {
                RetryLoopOutcome::Done(value) => return Ok(value),
                RetryLoopOutcome::Retry(error) if self.host.now() >= deadline => return Err(error),
                RetryLoopOutcome::Retry(_) => self.host.sleep(interval)?,
            }
        }
    }

    fn report_disk(&self, disk: &DiskId, report: DiskReport) -> GuestResult {
        self.propose_until_answered(|| self.cluster.report_disk(disk, report.clone()))
    }

    fn report_guest(&self, report: GuestReport) -> GuestResult {
        self.propose_until_answered(|| self.cluster.report_guest(self.name, report.clone()))
    }

    /// An election must not fail a start or a backup. A node without a quorum gives up, because a stop may be waiting.
    fn propose_until_answered(&self, propose: impl Fn() -> Result<(), DiskReportError>) -> GuestResult {
        self.retry(REPORT_TIMEOUT, RETRY_INTERVAL, || match propose() {
            Ok(()) => Ok(RetryLoopOutcome::Done(())),
            Err(error @ DiskReportError::NoAnswer) if !self.cluster.is_isolated() => {
                Ok(RetryLoopOutcome::Retry(error.into()))
            }
            Err(error) => Err(error.into()),
        })
    }

    /// Puts the CD-ROMs of the target into the drives of the running guest. The caller has fetched them.
    pub fn change_media(&self) -> GuestResult {
        let state = self.cluster.state();
        let (Some(cdroms), Some(guest)) =
            (state.cdroms_to_insert(self.name, self.node), state.effective_guest_settings(self.name))
        else {
            return Ok(());
        };
        self.host.libvirt(guest, LibvirtRequest::ChangeMedia(cdroms))?;
        self.report_guest(GuestReport::MediaChanged(cdroms.iter().map(InsertedImage::from).collect()))
    }

    /// Looks up a disk in the current cluster state.
    fn volume(&self, id: &DiskId) -> GuestResult<GuestVolume> {
        match self.cluster.state().disks.get(id) {
            Some(disk_record) => Ok(GuestVolume { id: id.clone(), record: disk_record.clone() }),
            None => Err(DiskError::Unknown(id.clone()).into()),
        }
    }
}
