//! [`Node`] and its step function, which passes events to the node's components and then lets each of them decide what
//! to do.
//!
//! Each component has private state. It reads the [`Context`] and writes to the [`Output`]. If it needs another
//! component, it gets that one as an argument.

mod queries;

use crate::address_lifetimes::AddressLifetimes;
use crate::context::Context;
use crate::fencing::device_checks::DeviceChecks;
use crate::fencing::early_power_check::SilentNodes;
use crate::fencing::executor::FenceExecutor;
use crate::fencing::fenced_boot::FencedBoot;
use crate::fencing::lease::{Lease, LocalServices};
use crate::file_sets::FileSetScheduler;
use crate::guests::GuestScheduler;
use crate::isolation::{self, QuorumChange, QuorumLossHandler};
use crate::leader::LeaderDuties;
use crate::leader::takeover::LeadTakeover;
use crate::lease_grants::LeaseGranter;
use crate::lifecycle::Lifecycle;
use crate::local_stops::LocalStops;
use crate::log_progress::LogProgressTracker;
use crate::observations::ObservationReporter;
use crate::ops::{InstanceOperations, OpResultToForward, StepBlockers};
use crate::output::Output;
use crate::pair::late_replicas::LateReplicas;
use crate::pair::quorum_loss::{QuorumLossScope, is_pair_without_leader};
use crate::pair::{TieBreaker, TieBreakerInputs};
use crate::probes::ProbeTracker;
use crate::probes::reprobes::Reprobes;
use crate::proposals::ProposalTag;
use crate::replication::outlived_replicas::OutlivedReplicas;
use crate::replication::positions::PositionCommands;
use crate::replication::sync::SyncCommands;
use crate::retired::Retirement;
use crate::sync_checks::SyncChecks;
use crate::{ContactSnapshot, Effect, NodeEvent, OpId, OutageTimes, ProposalId, ReconcilerConfig};
use hafen_heartbeat::contacts::LeaseGrants;
use hafen_model::AgentOutcome;
use hafen_model::planted::{Planted, planted};
use hafen_plan::{self as plan, Graph};
use hafen_state::port::{Applied, ProposeError};
use hafen_state::{Refusal, State};
use std::sync::Arc;
use std::time::Duration;

/// The shortest time until the next wake-up. Without it, a node would spin if something is due that it cannot do yet.
const MIN_SLEEP: Duration = Duration::from_millis(10);

/// The decision logic of one node, as a state machine without IO. The crate documentation says how it works.
#[derive(Clone)]
pub struct Node {
    cx: Context,
    out: Output,
    lifecycle: Lifecycle,
    log_progress: LogProgressTracker,
    leader: LeaderDuties,
    lead_takeover: LeadTakeover,
    lease_granter: LeaseGranter,

    // These components run the services on this node.
    ops: InstanceOperations,
    probes: ProbeTracker,
    reprobes: Reprobes,
    file_sets: FileSetScheduler,
    sync_checks: SyncChecks,
    sync_commands: SyncCommands,
    position_commands: PositionCommands,
    late_replicas: LateReplicas,
    outlived_replicas: OutlivedReplicas,
    guests: GuestScheduler,
    observations: ObservationReporter,

    // These components fence other nodes.
    fence_executor: FenceExecutor,
    device_checks: DeviceChecks,
    silent_nodes: SilentNodes,
    tie_breaker: TieBreaker,

    // These components stop this node's services when it loses the quorum, is fenced, or is retired.
    lease: Lease,
    address_lifetimes: AddressLifetimes,
    isolation: QuorumLossHandler,
    fenced_boot: FencedBoot,
    retirement: Retirement,
    local_stops: LocalStops,
}

/// What became of a command that this node proposed.
#[derive(Clone, Copy)]
enum CommandOutcome<'a> {
    /// The command is in the log, which has accepted or refused it.
    Answered(&'a Result<(), Refusal>),
    /// The proposal has failed, or it is unknown whether it was committed.
    Failed,
}

impl Node {
    pub fn new(config: ReconcilerConfig, now: Duration) -> Self {
        // Unless the previous daemon has left its times, a tie may have lasted since the boot.
        let log_current_until = if config.incarnation.counter > 1 { Duration::ZERO } else { now };

        Self {
            cx: Context::new(config, now),
            out: Output::default(),
            lifecycle: Lifecycle::default(),
            log_progress: LogProgressTracker::default(),
            leader: LeaderDuties::default(),
            lead_takeover: LeadTakeover::default(),
            lease_granter: LeaseGranter::default(),
            ops: InstanceOperations::default(),
            probes: ProbeTracker::default(),
            reprobes: Reprobes::default(),
            file_sets: FileSetScheduler::default(),
            sync_checks: SyncChecks::default(),
            sync_commands: SyncCommands::default(),
            position_commands: PositionCommands::default(),
            late_replicas: LateReplicas::new(log_current_until),
            outlived_replicas: OutlivedReplicas::default(),
            guests: GuestScheduler::default(),
            observations: ObservationReporter::default(),
            fence_executor: FenceExecutor::default(),
            device_checks: DeviceChecks::default(),
            silent_nodes: SilentNodes::default(),
            tie_breaker: TieBreaker::default(),
            lease: Lease::default(),
            address_lifetimes: AddressLifetimes::default(),
            isolation: QuorumLossHandler::default(),
            fenced_boot: FencedBoot::default(),
            retirement: Retirement::default(),
            local_stops: LocalStops::default(),
        }
    }

    /// Takes over the last [`Node::outage_times`] of the previous daemon of this boot. Call it before the first step.
    pub fn inherit_outage(&mut self, times: OutageTimes) {
        self.cx.inherited_outage = times;
        if let Some(since) = times.leader_lost_at.into_iter().chain(times.last_peer_contact_at).min() {
            self.late_replicas = LateReplicas::new(since);
        }
    }

    /// Takes over the last [`Effect::GrantLeases`] of the previous daemon of this boot. Call it before the first step.
    pub fn inherit_grants(&mut self, grants: LeaseGrants) {
        self.lease_granter.inherit(grants);
    }

    /// Takes over the [`Node::state_before_fencing`] of an earlier daemon of this boot. Call it before the first step.
    pub fn inherit_state_before_fencing(&mut self, state: Arc<State>) {
        self.fenced_boot.inherit_state_before_fencing(state);
    }

    /// Handles an event and returns what the daemon must do. `now` is monotonic time. `wall_ms` is the wall clock, used
    /// for messages and to advance the cluster's agreed time.
    pub fn step(&mut self, now: Duration, wall_ms: u64, event: NodeEvent) -> Vec<Effect> {
        self.step_all(now, wall_ms, [event])
    }

    /// Like [`Node::step`], but for several events that arrived together. The decisions are made once, after the last
    /// event.
    pub fn step_all(
        &mut self,
        now: Duration,
        wall_ms: u64,
        events: impl IntoIterator<Item = NodeEvent>,
    ) -> Vec<Effect> {
        self.cx.advance_time(now, wall_ms);
        self.out.proposals.advance_time(self.cx.now);
        self.ops.expire_delays(self.cx.now);
        for event in events {
            self.handle_event(event);
            self.out.proposals.expire_delays();
        }
        self.cx.finish_detection_change(self.log_progress.snapshot());
        // This runs in every step, because the heartbeats report the progress of every step.
        if let Some(sent_at) = self.lease_granter.run(&self.cx, &mut self.out) {
            self.lease.renew(sent_at, self.cx.now);
        }
        if !self.lifecycle.has_exited() {
            self.decide();
        }
        self.out.take_effects()
    }

    /// When this node needs the next [`NodeEvent::Tick`], if nothing else happens.
    pub fn next_wake(&self) -> Option<Duration> {
        let cx = &self.cx;
        let mut due_times =
            vec![self.out.proposals.next_due(), self.lease.next_due(cx), self.leader.next_lease_expiry(cx)];
        due_times.push(self.local_stops.next_due(cx.now));
        if cx.leadership.is_self && !self.lifecycle.is_restarting() {
            due_times.push(self.leader.next_commit_status_due(cx));
        }
        if !self.retirement.is_retired() {
            due_times.push(self.tie_breaker.next_due());
        }
        // `decide` runs these components only on a node that has joined and is not restarting, fenced or retired. On
        // any other node their timers would stay overdue and wake the daemon again and again.
        if !self.lifecycle.is_restarting() && cx.has_joined() && !cx.is_boot_fenced() && !self.retirement.is_retired() {
            due_times.extend([
                self.ops.next_due(&self.isolation, &self.out.proposals),
                self.reprobes.next_due(),
                self.probes.next_due(),
                self.device_checks.next_due(cx.now),
                self.file_sets.next_due(cx.now),
                self.guests.next_due(),
                self.sync_commands.next_due(cx.now),
                self.position_commands.next_due(cx.now),
                self.observations.next_due(cx.now),
            ]);
        }
        let earliest_due_at = due_times.into_iter().flatten().min()?;
        Some(earliest_due_at.max(cx.now + MIN_SLEEP))
    }

    /// Lets each component decide what to do, based on the newest committed state. The order of the calls matters.
    fn decide(&mut self) {
        if self.retirement.is_retired() {
            if self.stop_services_without_log() {
                self.retirement.exit(&mut self.out);
            }
            self.lifecycle.exit_for_restart(&self.cx, &self.ops, &mut self.out);
            return;
        }
        self.track_log_progress();
        self.leader.track_leases(&self.cx);
        self.update_quorum();
        let local_services = LocalServices { ops: &self.ops, isolation: &self.isolation, probes: &self.probes };
        self.lease.reconcile_watchdog(&self.cx, &local_services, &self.log_progress, &mut self.out);
        self.address_lifetimes.run(&self.cx, self.lease.renewed_at(), &mut self.out);
        self.run_tie_breaker();
        self.outdate_late_replicas();
        self.outlived_replicas.run(&self.cx, &mut self.out);

        if self.cx.is_boot_fenced() {
            self.fenced_boot.log_fencing_once(&mut self.out);
            self.stop_services_without_log();
            if self.cx.is_leaving() && self.local_stops.is_idle() && self.ops.is_idle() {
                self.lifecycle.exit_unclean(&mut self.out);
            }
        } else if !self.cx.has_joined() {
            self.lifecycle.join(&self.cx, &mut self.out);
            if self.cx.is_restarted_without_quorum() && !self.lifecycle.is_restarting() {
                self.ops.run_monitors(&self.cx, &self.isolation, &mut self.out);
                self.handle_quorum_loss();
                self.exit_if_leave_timed_out();
            }
            if planted(Planted::ActsBeforeJoin) {
                self.run_ready_steps();
                self.ops.run_monitors(&self.cx, &self.isolation, &mut self.out);
            }
        } else if self.lifecycle.is_restarting() {
            // A daemon that is about to restart begins no new operations, but still reports those that have ended.
            self.ops.propose_reports(&mut self.out);
        } else {
            self.lifecycle.leave_if_requested(&self.cx, &self.ops, &mut self.out);
            self.exit_if_leave_timed_out();
            self.lead_takeover.run(&self.cx, &self.log_progress, &mut self.out);
            self.run_fencing();
            self.run_services();
        }

        if !self.lifecycle.is_restarting() {
            self.leader.run(&self.cx, &self.log_progress, &self.silent_nodes, &mut self.out);
        }
        self.lifecycle.exit_for_restart(&self.cx, &self.ops, &mut self.out);
        self.out.flush_proposals(&self.cx, self.ops.is_changing_services() || self.probes.is_probing());
    }

    /// Returns whether all services are stopped.
    fn stop_services_without_log(&mut self) -> bool {
        let state = self.fenced_boot.state_before_fencing().unwrap_or(&self.cx.state);
        self.local_stops.run(&self.cx, state, &mut self.ops, &mut self.out)
    }

    /// Updates which nodes keep up with the log. This runs before all other decisions, because a node that has fallen
    /// too far behind must act as if it had no quorum.
    fn track_log_progress(&mut self) {
        self.log_progress.update(&self.cx, &mut self.out);
        if self.log_progress.is_too_far_behind() {
            // This node is so far behind the log that the others treat it as lost. Dropping their heartbeats makes it
            // act as a node without a quorum.
            self.cx.contacts.peers.clear();
        }
    }

    fn update_quorum(&mut self) {
        self.isolation.track_maintenance(&self.cx);
        let is_pair_without_leader = is_pair_without_leader(&self.cx, self.log_progress.leader_lost_at());
        let may_peer_take_over =
            self.lease.age_if_expiring(&self.cx).is_some() || self.tie_breaker.has_peer_won(&self.cx);
        self.cx.quorum_loss_scope = QuorumLossScope::current(&self.cx, is_pair_without_leader, may_peer_take_over);
        if let Some(change) = isolation::detect_quorum_change(&self.cx, &self.lease, is_pair_without_leader) {
            self.out.log(change.to_string());
            match change {
                QuorumChange::Lost { .. } | QuorumChange::LeaseExpiring { .. } | QuorumChange::NoLeader => {
                    self.cx.quorum_lost_at = Some(self.cx.now)
                }
                QuorumChange::Regained => {
                    self.cx.quorum_lost_at = None;
                    self.isolation.on_quorum_regained(&self.ops);
                }
            }
        }
        self.isolation.propose_uncommitted_stops(&self.cx, &mut self.out);
    }

    /// This also runs before the daemon has joined, because a restarted daemon cannot join without its peer.
    fn run_tie_breaker(&mut self) {
        let inputs = TieBreakerInputs {
            leaderless_since: self.log_progress.leader_lost_at(),
            device_checks: &self.device_checks,
            observations: &self.observations,
            is_exiting: self.cx.is_leaving() || self.lifecycle.is_restarting(),
        };
        self.tie_breaker.run(&self.cx, &inputs, &mut self.out);
    }

    fn outdate_late_replicas(&mut self) {
        let cx = &self.cx;
        let has_applied_term = cx.state.leader.as_ref().is_some_and(|leader| leader.term == cx.leadership.term);
        let is_log_current = has_applied_term
            && !self.tie_breaker.is_log_paused()
            && cx.has_joined()
            && !cx.is_isolated()
            && self.log_progress.leader_lost_at().is_none()
            && self.log_progress.is_up_to_date(cx);
        self.late_replicas.run(
            cx,
            &self.sync_checks,
            self.tie_breaker.attempt_began_at(),
            is_log_current,
            &mut self.out,
        );
    }

    fn exit_if_leave_timed_out(&mut self) {
        let local_services = LocalServices { ops: &self.ops, isolation: &self.isolation, probes: &self.probes };
        self.lifecycle.exit_if_leave_timed_out(&self.cx, &local_services, &mut self.out);
    }

    fn run_fencing(&mut self) {
        self.fence_executor.run(&self.cx, &mut self.out);
        // An operator must be able to find out why the tie-breaker does not get on.
        let is_check_wanted = self.tie_breaker.obstacle().is_some() && self.device_checks.is_check_requested();
        if self.tie_breaker.is_using_devices() && !is_check_wanted {
            return;
        }
        self.silent_nodes.check_power_of_silent_nodes(&self.cx, &mut self.device_checks, &mut self.out);
        self.device_checks.run(&self.cx, &mut self.out);
    }

    fn run_services(&mut self) {
        self.observations.set_failing_syncs(self.sync_commands.failing_resources(&self.cx));
        self.observations.run(&self.cx, &mut self.out);
        self.observations.compare_single_failures(&self.cx, &mut self.ops);
        self.file_sets.update(&self.cx);
        // Services move here once they are probed, and could not be recovered if this node were lost.
        if !self.lease.is_watchdog_report_expected(&self.cx) {
            self.probes.run(&self.cx, &self.ops, &self.file_sets, &mut self.out);
        }
        self.run_ready_steps();
        self.file_sets.run(&self.cx, &self.ops, &mut self.out);
        self.ops.run_post_maintenance_monitors(&self.cx, &mut self.out);
        self.sync_checks.run(&self.cx, &mut self.ops, &mut self.out);
        self.sync_commands.run(&self.cx, &mut self.out);
        self.position_commands.run(&self.cx, &mut self.out);
        self.guests.run(&self.cx, &mut self.out);
        self.ops.run_monitors(&self.cx, &self.isolation, &mut self.out);
        self.reprobes.run(&self.cx, &mut self.ops, &mut self.out);
        self.handle_quorum_loss();
    }

    fn handle_quorum_loss(&mut self) {
        self.isolation.restart_failed_services(&self.cx, &self.lease, &mut self.ops, &mut self.out);
        self.isolation.stop_services(&self.cx, &self.lease, &mut self.ops, &mut self.out);
    }

    fn run_ready_steps(&mut self) {
        let blockers = StepBlockers {
            isolation: &self.isolation,
            file_sets: &self.file_sets,
            log_progress: &self.log_progress,
            late_replicas: &self.late_replicas,
        };
        self.ops.run_ready_steps(&self.cx, &blockers, &mut self.out);
    }

    fn handle_event(&mut self, event: NodeEvent) {
        let now = self.cx.now;
        match event {
            NodeEvent::Committed(state) => {
                let graph = match state.spec() {
                    Some(spec) if state.index >= self.cx.state.index => plan::order(spec, &state),
                    Some(_) | None => Graph::default(),
                };
                self.on_committed(state, Arc::new(graph));
            }
            NodeEvent::CommittedWithGraph { state, graph } => self.on_committed(state, graph),
            NodeEvent::ProposalAnswered { id, result } => self.on_proposal_answered(id, result),
            NodeEvent::OpFinished { op, outcome } => self.on_op_finished(op, outcome),
            NodeEvent::FenceFinished { attempt, outcome } => self.fence_executor.on_fence_finished(attempt, outcome),
            NodeEvent::SwitchedOn { attempt, error } => self.fence_executor.on_switched_on(attempt, error, now),
            NodeEvent::DeviceChecked { device, reading } => {
                if let Some(node) = self.device_checks.silent_node_being_checked(&device) {
                    self.silent_nodes.on_check_finished(node, &device, &reading);
                }
                self.device_checks.on_check_finished(&self.cx, &device, reading);
            }
            NodeEvent::CheckDevicesNow { node } => self.device_checks.request_checks(node.as_ref()),
            NodeEvent::ProcessDied { instance } => self.ops.monitor_now(&instance, now),
            NodeEvent::Contacts(contacts) => self.on_contacts(contacts),
            NodeEvent::LogProgress(snapshot) => self.log_progress.update_snapshot(snapshot, now),
            NodeEvent::Voters(voters) => self.cx.applied_voters = Some(voters),
            NodeEvent::Leases(leases) => self.cx.leases = leases,
            NodeEvent::LeaseRenewed { sent_at } => self.lease.renew(sent_at, now),
            NodeEvent::LeadershipConfirmed { .. } if self.cx.lease_voters().is_some() => {}
            NodeEvent::LeadershipConfirmed { term, started_at, heartbeats } => {
                let leadership = &self.cx.leadership;
                // A new leader may not have applied an expiry that its predecessor has committed.
                let knows_expiries = self.cx.has_started_leading() || !self.cx.state.has_stateless_services();
                if leadership.is_self && leadership.term == term && !self.cx.is_boot_fenced() && knows_expiries {
                    self.lease.renew(started_at, now);
                    self.leader.acknowledge_heartbeats(&self.cx, started_at, heartbeats, &mut self.out);
                }
            }
            NodeEvent::WatchdogArmed(result) => self.lease.on_watchdog_armed(result, now, &mut self.out),
            NodeEvent::WatchdogDisarmFailed(failure) => self.lease.on_disarm_failed(failure, &mut self.out),
            NodeEvent::Leadership(leadership) => {
                self.log_progress.on_leadership(&leadership);
                self.cx.set_leadership(leadership);
            }
            NodeEvent::CommitStatusSent { number, status, delivery, retry_after } => {
                self.leader.commit_status_sender().on_send_finished(number, status, delivery, retry_after, now);
            }
            NodeEvent::Retired(reason) => self.retirement.begin(reason),
            NodeEvent::DiskReverted { node, boot, reason } => self.leader.on_peer_disk_restored(node, boot, reason),
            NodeEvent::FileSetsFound(file_set_ids) => self.file_sets.add_file_sets(&file_set_ids),
            NodeEvent::FileJobFinished(result) => self.file_sets.on_job_finished(result, now),
            NodeEvent::SyncChecked { resource, in_sync } => self.sync_checks.on_check_finished(&resource, in_sync, now),
            NodeEvent::SyncFinished { resource, lags } => self.sync_commands.on_finished(&resource, lags, now),
            NodeEvent::PositionRead { resource, position } => {
                self.position_commands.on_finished(&resource, position, now)
            }
            NodeEvent::FullDisks(resources) => self.observations.set_full_disks(resources),
            NodeEvent::ToolCallRefused { resource, reason } => {
                self.observations.on_tool_call_refused(resource, &reason, self.cx.now)
            }
            NodeEvent::GuestReconciled { guest, requeue_after } => {
                self.guests.on_reconciled(&guest, requeue_after, now)
            }
            NodeEvent::Recovering { generation } => self.cx.recovery_generation = generation,
            NodeEvent::Pair(event) => {
                self.tie_breaker.on_event(&self.cx, event);
                if let Some(renewed_at) = self.tie_breaker.lease_renewed_at() {
                    self.lease.renew(renewed_at, now);
                }
            }
            NodeEvent::LostLinks(links) => self.observations.set_lost_links(links, now),
            NodeEvent::Symptoms(symptoms) => self.observations.set_symptoms(symptoms),
            NodeEvent::FailingChecks(resources) => self.observations.set_failing_checks(resources),
            NodeEvent::Tick => {}
            NodeEvent::Restart => self.lifecycle.request_restart(now),
            NodeEvent::StopDaemon if self.retirement.is_retired() => self.lifecycle.request_restart(now),
            NodeEvent::StopDaemon => {
                self.cx.does_host_stay_up |= !self.cx.is_leaving();
                self.cx.leaving_since.get_or_insert(now);
            }
            NodeEvent::Stop => {
                self.cx.does_host_stay_up = false;
                self.cx.leaving_since.get_or_insert(now);
            }
        }
    }

    fn on_committed(&mut self, state: Arc<State>, graph: Arc<Graph>) {
        if state.index < self.cx.state.index {
            return;
        }
        self.fenced_boot.detect_fencing(&self.cx, &state, &mut self.local_stops);
        self.cx.set_state(state);
        self.cx.graph = graph;
        if self.cx.has_joined() {
            self.cx.inherited_outage = OutageTimes::default();
        }
        self.cx.joins.record_joins(&self.cx.state, self.cx.now);
        self.ops.on_committed(&self.cx, &mut self.out);
        for (id, applied) in self.out.proposals.take_applied_results(self.cx.state.index) {
            self.on_proposal_applied(id, applied);
        }
    }

    /// Stores a new snapshot of the heartbeats. The next heartbeat that this node sends serves as a challenge: a boot
    /// that echoes it was alive after all joins and fencings in the applied state. The snapshot may be slightly older
    /// than that state, but the difference is far shorter than a reboot.
    fn on_contacts(&mut self, contacts: ContactSnapshot) {
        let next_seq = contacts.last_sent_seq + 1;
        self.leader.assign_heartbeat_nonces(&self.cx.state, next_seq);
        self.cx.joins.assign_heartbeat_nonces(next_seq);
        self.cx.contacts = contacts;
        self.tie_breaker.on_contacts(&self.cx);
    }

    /// Passes the result of an agent to the component that started the agent.
    fn on_op_finished(&mut self, op: OpId, outcome: AgentOutcome) {
        let now = self.cx.now;
        if self.probes.on_op_finished(op, &outcome, now, &mut self.out)
            || self.reprobes.on_op_finished(op, &outcome, now)
            || self.local_stops.on_op_finished(op, &outcome, now, &mut self.out)
        {
            return;
        }
        match self.ops.on_op_finished(&self.cx, &self.file_sets, op, outcome, &mut self.out) {
            None => {}
            Some(OpResultToForward::BlockedInstanceProbed { key, outcome }) => {
                self.reprobes.on_blocked_instance_probed(&key, &outcome, now);
            }
            Some(OpResultToForward::StopWithoutQuorum(stop)) => {
                self.isolation.on_stop_finished(&self.cx, &stop);
            }
            Some(OpResultToForward::StartWithoutQuorum(start)) => {
                self.isolation.on_start_finished(&self.cx, &start, &mut self.ops, &mut self.out);
            }
        }
    }

    fn on_proposal_answered(&mut self, id: ProposalId, result: Result<Applied, ProposeError>) {
        self.log_progress.on_proposal_answered(&result, self.cx.now);
        match result {
            // The proposal is committed, but this node has not applied its entry yet, so it still counts as pending.
            // Otherwise the outdated state would make this node repeat the operation that it has just reported.
            Ok(applied) if applied.index > self.cx.state.index => {
                self.out.proposals.defer_result_until_applied(id, applied)
            }
            Ok(applied) => self.on_proposal_applied(id, applied),
            Err(error) => self.on_proposal_failed(id, &error),
        }
    }

    fn on_proposal_applied(&mut self, id: ProposalId, applied: Applied) {
        let Some(tags) = self.out.proposals.finish(id) else { return };
        for (tag, answer) in tags.iter().zip(applied.answers) {
            self.notify_proposer(tag, CommandOutcome::Answered(&answer));
            match answer {
                Ok(()) => self.out.proposals.record_accepted(tag),
                // A refused command is not simply repeated. A later step decides from the newer state whether it is
                // still needed.
                Err(refusal) => {
                    self.out.emit(Effect::Log { key: tag.claim_key().cloned(), text: format!("refused: {refusal}") });
                    self.out.proposals.record_refused(tag, refusal);
                }
            }
        }
    }

    /// Tells the component that proposed a command what became of it.
    fn notify_proposer(&mut self, tag: &ProposalTag, outcome: CommandOutcome<'_>) {
        use CommandOutcome::{Answered, Failed};
        match (tag, outcome) {
            (ProposalTag::Op(key), Answered(_)) => self.ops.on_report_answered(key),
            (ProposalTag::Op(key), Failed) => self.ops.on_report_failed(key),
            (ProposalTag::Probe(resource), Answered(_)) => self.probes.on_report_answered(resource),
            (ProposalTag::Probe(resource), Failed) => self.probes.on_report_failed(resource),
            (ProposalTag::FenceAttempt(attempt), Answered(_)) => self.fence_executor.on_report_answered(*attempt),
            (ProposalTag::FenceAttempt(attempt), Failed) => self.fence_executor.on_report_failed(*attempt),
            (ProposalTag::Join, Answered(answer)) => self.lifecycle.on_join_answered(answer, self.cx.now),
            (ProposalTag::Restart, Answered(_)) => self.lifecycle.on_restart_answered(),
            (ProposalTag::Leave, Answered(Ok(()))) => self.lifecycle.exit_after_leave(&self.cx, &mut self.out),
            (ProposalTag::Leader, Failed) => self.leader.invalidate_plan(),
            // In all other cases, a later step sees from the state whether the command is still needed.
            (
                ProposalTag::Join
                | ProposalTag::Restart
                | ProposalTag::Leave
                | ProposalTag::Leader
                | ProposalTag::Shutdown
                | ProposalTag::DeviceCheck(_)
                | ProposalTag::Watchdog
                | ProposalTag::Lease
                | ProposalTag::DiskWin
                | ProposalTag::FencingLatency
                | ProposalTag::Observations
                | ProposalTag::FileReport(_)
                | ProposalTag::InSync(_)
                | ProposalTag::Position(_)
                | ProposalTag::Announce(..)
                | ProposalTag::Withdraw(..),
                _,
            ) => {}
        }
    }

    /// Handles a proposal that failed or whose outcome is unknown. Its commands may be proposed again, because it is
    /// safe to apply any command twice.
    fn on_proposal_failed(&mut self, id: ProposalId, error: &ProposeError) {
        let Some(tags) = self.out.proposals.finish(id) else { return };
        self.out.proposals.record_failed(&tags);
        self.out.log(error.to_string());
        for tag in &tags {
            self.notify_proposer(tag, CommandOutcome::Failed);
        }
    }
}

#[cfg(test)]
impl Node {
    pub(crate) fn context(&self) -> &Context {
        &self.cx
    }

    pub(crate) fn log_progress(&self) -> &LogProgressTracker {
        &self.log_progress
    }

    pub(crate) fn device_checks(&self) -> &DeviceChecks {
        &self.device_checks
    }
}
