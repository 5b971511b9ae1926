//! Guests: what one node does to start, stop and move a virtual machine, and to keep its disks.
//!
//! Input → output: an action under a claim, a question of another node, or a round of upkeep → calls of a [`GuestHost`] and
//! reports to the [`GuestClusterView`]. The daemon and the simulator each bring their own pair of those.
//!
//! Invariants:
//! - libvirt may carry out a request long after its caller has given up. So every new process begins standing still,
//!   with a mark that says so, and goes on only under a claim that allows it;
//! - until the log says `Migrated`, the source's process is the guest; from then on the target's is. The source says
//!   so only after `virsh migrate` has ended with 0 and its process is gone;
//! - a guest runs if its process does. Monitors and forced stops need no libvirt.
//!
//! The caller runs one piece of work for a guest at a time, apart from monitors and claimless probes.
//!
//! Files: `host` (what this module needs), `life` (start, stop, probe), `moves`, `disks` (make, grow, destroy), `pairs`
//! (DRBD), `upkeep` (repairs between actions).

mod disks;
mod drbd;
mod host;
mod lifecycle;
mod migration;
mod reconcile;

pub use drbd::FencePeerVerdict;
pub use host::{
    DiskReportError, DrbdDiskState, DrbdRequest, DrbdStatus, GuestClusterView, GuestHost, GuestPeerRequest,
    GuestResult, GuestVolume, LibvirtRequest, MigrationProgress, VolumeInfo, VolumeStage,
};

use hafen_model::spec::guest::Guest;
use hafen_model::{ActionKind, AgentRequest, DiskId, ExecStatus, NodeId, ResourceId};
use hafen_state::DiskReport;
use std::time::Duration;

/// The pause between two looks at something that is about to happen. A guest stands still during some of these.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause before a program is run again.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a process may take to go, or DRBD to notice that it has gone.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// One guest on one node.
pub struct Work<'a> {
    pub host: &'a dyn GuestHost,
    pub cluster: &'a dyn GuestClusterView,
    pub name: &'a ResourceId,
    pub node: &'a NodeId,
}

impl Work<'_> {
    /// Whether an action must wait for other work on its guest.
    pub fn needs_lock(request: &AgentRequest) -> bool {
        request.epoch.is_some() && request.kind != ActionKind::Monitor
    }

    /// Runs an action, and returns its result as an OCF agent would.
    pub fn run_action(&self, request: &AgentRequest) -> (ExecStatus, String) {
        let (kind, has_claim, timeout) = (request.kind, request.epoch.is_some(), request.timeout);
        // A boot that was proven off stops guests that the log has forgotten.
        let uuid = request.definition.resource.params.get("uuid").cloned().unwrap_or_default();
        let guest = self.cluster.state().effective_guest(self.name).filter(|guest| guest.uuid == uuid).cloned();
        let guest = guest.unwrap_or_else(|| Guest { uuid, ..Guest::default() }.into());
        let result = match kind {
            ActionKind::Monitor | ActionKind::Probe => {
                return match self.probe(&guest, kind, has_claim) {
                    Ok(lifecycle::GuestProbeResult::Running) => (ExecStatus::Exited(0), String::new()),
                    Ok(lifecycle::GuestProbeResult::Stopped) => (ExecStatus::Exited(7), "its process is gone".into()),
                    Ok(lifecycle::GuestProbeResult::Leftover(description)) => (ExecStatus::Exited(1), description),
                    Err(error) => (ExecStatus::NotRun, error),
                };
            }
            ActionKind::Start => self.start(&guest, timeout),
            ActionKind::Stop => self.stop(&guest, timeout),
            ActionKind::MigrateTo => self.migrate_to(&guest, timeout),
            ActionKind::MigrateFrom => self.resume(&guest, timeout),
            ActionKind::Promote | ActionKind::Demote | ActionKind::Notify | ActionKind::Reload => {
                Err(format!("a guest has no action `{kind}`"))
            }
        };
        result.map_or_else(|error| (ExecStatus::Exited(1), error), |()| (ExecStatus::Exited(0), String::new()))
    }

    /// Repeats `attempt` until it succeeds. After `limit`, the reason that it gave last is the error. An outer error
    /// ends the wait at once.
    fn retry_until_ok<T>(
        &self,
        (timeout, interval): (Duration, Duration),
        mut attempt: impl FnMut() -> Result<Result<T, String>, String>,
    ) -> Result<T, String> {
        let deadline = self.host.now() + timeout;
        loop {
            match attempt()? {
                Err(_) if self.host.now() < deadline => self.host.sleep(interval)?,
                last_result => return last_result,
            }
        }
    }

    fn report_disk(&self, disk: &DiskId, report: DiskReport) -> GuestResult {
        self.cluster.report_disk(disk, report).map_err(|error| error.to_string())
    }

    /// A disk as the newest state has it.
    fn volume(&self, id: &DiskId) -> Result<GuestVolume, String> {
        let record = self.cluster.state().disks.get(id).cloned();
        Ok(GuestVolume { id: id.clone(), record: record.ok_or_else(|| format!("there is no disk `{id}`"))? })
    }
}

fn ensure(condition: bool, error_message: impl FnOnce() -> String) -> GuestResult {
    if condition { Ok(()) } else { Err(error_message()) }
}
