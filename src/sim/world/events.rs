//! The events of the simulated world, and which part of the world handles each of them.

use super::Sim;
use super::agents::ServiceId;
use super::devices::FenceDeviceReport;
use super::log::{LEADER_TIMEOUT_MS, Proposer, lost_proposal_reply_error};
use crate::faults::recovery::FaultRecoveryStep;
use crate::pair::DiskStep;
use hafen_model::{AttemptId, CommitStatus, DeviceId, InstanceId, StatusDelivery, WatchdogInfo};
use hafen_reconcile::{NodeEvent, PowerReading, ProposalId};
use hafen_state::Command;
use hafen_state::port::{Applied, ProposeError};

/// Something that happens at a certain simulated time. Hosts are named by their index in `Sim::hosts`.
#[derive(Debug, Clone)]
pub enum SimEvent {
    SendHeartbeats,
    PollDaemons,
    DeliverState {
        host: usize,
        daemon_id: u64,
    },
    WakeDaemon {
        host: usize,
        daemon_id: u64,
    },
    ProposalArrives {
        receiving_host: usize,
        commands: Vec<Command>,
        term: Option<u64>,
        proposer: Option<Proposer>,
    },
    EntriesStored {
        host: usize,
        entry_count: usize,
        term: u64,
        is_synced: bool,
    },
    ProposalAnswered {
        host: usize,
        daemon_id: u64,
        id: ProposalId,
        result: Result<Applied, ProposeError>,
    },
    AgentDone {
        host: usize,
        boot_count: u64,
        action_id: u64,
    },
    OrphanedStartCompletes {
        host: usize,
        boot_count: u64,
        service_id: ServiceId,
    },
    AddressExpires {
        host: usize,
        service_id: ServiceId,
    },
    ProcessDied {
        host: usize,
        daemon_id: u64,
        instance: InstanceId,
    },
    DeliverEvent {
        host: usize,
        daemon_id: u64,
        event: Box<NodeEvent>,
    },
    PowerOff {
        target: usize,
    },
    FenceDone {
        host: usize,
        daemon_id: u64,
        /// None for the attempt with which a node of a pair breaks a tie.
        attempt: Option<AttemptId>,
        target: usize,
        report: FenceDeviceReport,
    },
    PowerOn {
        host: usize,
        daemon_id: u64,
        attempt: AttemptId,
        target: usize,
    },
    DeviceChecked {
        host: usize,
        daemon_id: u64,
        device: DeviceId,
        reading: PowerReading,
    },
    StatusArrivesAtForge {
        host: usize,
        daemon_id: u64,
        status_number: u64,
        status: CommitStatus,
    },
    ForgeAnswered {
        host: usize,
        daemon_id: u64,
        status_number: u64,
        status: CommitStatus,
        delivery: StatusDelivery,
    },
    SharedDiskStep {
        host: usize,
        daemon_id: u64,
        step: DiskStep,
    },
    WatchdogArmed {
        host: usize,
        daemon_id: u64,
        watchdog_info: WatchdogInfo,
    },
    WatchdogFires {
        host: usize,
        boot_count: u64,
        pet_request_id: u64,
    },
    Boot {
        host: usize,
        boot_count: u64,
    },
    NotifyExcludedHost {
        host: usize,
        boot_count: u64,
    },
    DaemonStart {
        host: usize,
        boot_count: u64,
    },
    InjectFault(usize),
    ApplyRecovery(FaultRecoveryStep),
    /// Runs the next step of a guest task, such as a start or a migration.
    GuestTaskStep {
        host: usize,
        task_id: u64,
    },
    PushPendingSpec,
    EndAllFaults,
}

impl SimEvent {
    /// The host that handles this event. If that host is suspended, the event is delayed until it resumes.
    fn handling_host(&self) -> Option<usize> {
        match self {
            Self::DeliverState { host, .. }
            | Self::WakeDaemon { host, .. }
            | Self::ProposalAnswered { host, .. }
            | Self::AgentDone { host, .. }
            | Self::OrphanedStartCompletes { host, .. }
            | Self::AddressExpires { host, .. }
            | Self::ProcessDied { host, .. }
            | Self::DeliverEvent { host, .. }
            | Self::GuestTaskStep { host, .. }
            | Self::FenceDone { host, .. }
            | Self::EntriesStored { host, .. }
            | Self::WatchdogArmed { host, .. }
            | Self::SharedDiskStep { host, .. }
            | Self::ForgeAnswered { host, .. }
            | Self::DeviceChecked { host, .. } => Some(*host),
            Self::ProposalArrives { receiving_host, .. } => Some(*receiving_host),
            Self::SendHeartbeats
            | Self::PollDaemons
            | Self::StatusArrivesAtForge { .. }
            | Self::PowerOff { .. }
            | Self::PowerOn { .. }
            | Self::Boot { .. }
            | Self::NotifyExcludedHost { .. }
            | Self::WatchdogFires { .. }
            | Self::DaemonStart { .. }
            | Self::InjectFault(_)
            | Self::ApplyRecovery(_)
            | Self::PushPendingSpec
            | Self::EndAllFaults => None,
        }
    }
}

/// A node stops waiting for the answer to a proposal when another node leads, and at the latest after this time.
const PROPOSAL_TIMEOUT_MS: u64 = 10_000;

impl Sim {
    fn postpone(&mut self, delay_ms: u64, mut sim_event: SimEvent) {
        if let SimEvent::ProposalArrives { proposer, .. } = &mut sim_event
            && delay_ms > PROPOSAL_TIMEOUT_MS
            && let Some(Proposer { host, daemon_id, id }) = proposer.take()
        {
            let result = Err(lost_proposal_reply_error());
            self.enqueue(LEADER_TIMEOUT_MS, SimEvent::ProposalAnswered { host, daemon_id, id, result });
        }
        self.enqueue(delay_ms, sim_event);
    }

    pub(super) fn handle_event(&mut self, sim_event: SimEvent) {
        if let Some(host) = sim_event.handling_host() {
            let machine = &self.hosts[host];
            // If only the daemon of a host is suspended, its kernel continues: agents end, and the disk works.
            let suspended_until_ms = match &sim_event {
                SimEvent::AgentDone { .. }
                | SimEvent::OrphanedStartCompletes { .. }
                | SimEvent::AddressExpires { .. }
                | SimEvent::EntriesStored { .. } => machine.machine_paused_until_ms,
                _ => machine.machine_paused_until_ms.max(machine.daemon_stalled_until_ms),
            };
            if suspended_until_ms > self.now_ms {
                return self.postpone(suspended_until_ms - self.now_ms, sim_event);
            }
        }
        match sim_event {
            SimEvent::SendHeartbeats => {
                self.send_heartbeats();
                self.tick_guests();
                self.write_to_databases();
                self.report_missing_promotion_scores();
            }
            SimEvent::GuestTaskStep { task_id, .. } => self.step_guest_task(task_id),
            SimEvent::PollDaemons => self.poll_daemons(),
            SimEvent::DeliverState { host, daemon_id } => self.deliver_state(host, daemon_id),
            SimEvent::WakeDaemon { host, daemon_id } => self.wake_daemon(host, daemon_id),
            SimEvent::ProposalArrives { receiving_host, commands, term, proposer } => {
                self.receive_proposal(receiving_host, commands, term, proposer)
            }
            SimEvent::EntriesStored { host, entry_count, term, is_synced } => {
                self.acknowledge_entries(host, entry_count, term, is_synced)
            }
            SimEvent::ProposalAnswered { host, daemon_id, id, result } => {
                if !self.deliver_result_to_guest_task(id, &result) && self.daemon(host, daemon_id).is_some() {
                    self.checker.record_proposal_result(host, id, &result);
                    self.step_daemon(host, [NodeEvent::ProposalAnswered { id, result }]);
                }
            }
            SimEvent::AgentDone { host, boot_count, action_id } => self.finish_action(host, boot_count, action_id),
            SimEvent::OrphanedStartCompletes { host, boot_count, service_id } => {
                self.complete_orphaned_start(host, boot_count, &service_id)
            }
            SimEvent::AddressExpires { host, service_id } => self.expire_address(host, &service_id),
            SimEvent::ProcessDied { host, daemon_id, instance } => {
                self.deliver_event(host, daemon_id, NodeEvent::ProcessDied { instance });
            }
            SimEvent::DeliverEvent { host, daemon_id, event } => {
                self.deliver_event(host, daemon_id, *event);
            }
            SimEvent::PowerOff { target } => self.power_off(target),
            SimEvent::FenceDone { host, daemon_id, attempt, target, report } => {
                self.finish_fence_attempt(host, daemon_id, attempt, target, report);
            }
            SimEvent::PowerOn { host, daemon_id, attempt, target }
                if self.now_ms < self.hosts[target].refuses_on_until_ms =>
            {
                let error = Some("the device refuses".to_owned());
                self.deliver_event(host, daemon_id, NodeEvent::SwitchedOn { attempt, error });
            }
            SimEvent::PowerOn { host, daemon_id, attempt, target } => {
                self.power_on(target);
                self.deliver_event(host, daemon_id, NodeEvent::SwitchedOn { attempt, error: None });
            }
            SimEvent::DeviceChecked { host, daemon_id, device, reading } => {
                self.deliver_event(host, daemon_id, NodeEvent::DeviceChecked { device, reading });
            }
            SimEvent::StatusArrivesAtForge { host, daemon_id, status_number, status } => {
                self.receive_commit_status(host, daemon_id, status_number, status)
            }
            SimEvent::ForgeAnswered { host, daemon_id, status_number, status, delivery } => {
                self.deliver_event(
                    host,
                    daemon_id,
                    NodeEvent::CommitStatusSent { number: status_number, status, delivery, retry_after: None },
                );
            }
            SimEvent::SharedDiskStep { host, daemon_id, step } => self.run_disk_step(host, daemon_id, step),
            SimEvent::WatchdogArmed { host, daemon_id, watchdog_info } => {
                self.deliver_event(host, daemon_id, NodeEvent::WatchdogArmed(Ok(watchdog_info)));
            }
            SimEvent::WatchdogFires { host, boot_count, pet_request_id } => {
                self.fire_watchdog(host, boot_count, pet_request_id)
            }
            SimEvent::Boot { host, boot_count } => self.boot_machine(host, boot_count),
            SimEvent::NotifyExcludedHost { host, boot_count } => self.notify_excluded_host(host, boot_count),
            SimEvent::DaemonStart { host, boot_count } => self.start_daemon(host, boot_count),
            SimEvent::InjectFault(fault_index) => self.apply_fault(fault_index),
            SimEvent::ApplyRecovery(recovery) => self.apply_recovery(recovery),
            SimEvent::PushPendingSpec => self.push(),
            SimEvent::EndAllFaults => self.end_all_faults(),
        }
    }
}
