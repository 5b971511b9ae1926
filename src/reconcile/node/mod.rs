//! [`Node`] and its step function, which passes events to the node's components and then lets each of them decide what
//! to do.
//!
//! Each component has private state. It reads the [`Context`] and writes to the [`Output`]. If it needs another
//! component, it gets that one as an argument.

mod events;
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
use crate::ops::{InstanceOperations, StepBlockers};
use crate::output::Output;
use crate::pair::late_replicas::LateReplicas;
use crate::pair::quorum_loss::{QuorumLossScope, is_pair_without_leader};
use crate::pair::{TieBreaker, TieBreakerInputs};
use crate::probes::ProbeTracker;
use crate::probes::reprobes::Reprobes;
use crate::replication::outlived_replicas::OutlivedReplicas;
use crate::replication::positions::PositionCommands;
use crate::replication::sync::SyncCommands;
use crate::retired::Retirement;
use crate::sync_checks::SyncChecks;
use crate::{Effect, NodeEvent, OutageTimes, ReconcilerConfig};
use hafen_heartbeat::contacts::LeaseGrants;
use hafen_model::planted::{Planted, planted};
use hafen_state::State;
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
                self.probes.next_due(cx.now),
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
        self.cx.quorum_loss_scope =
            QuorumLossScope::current(&self.cx, is_pair_without_leader, may_peer_take_over, self.tie_breaker.obstacle());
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
