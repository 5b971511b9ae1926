//! The simulated daemons. Each contains the real `reconcile::Node`, passes events to it, and performs its effects.

use super::agents::instance_service_id;
use super::{Sim, SimEvent};
use crate::check::{Invariant, RateCounter};
use crate::updates::symptoms::Verifier;
use hafen_heartbeat::contacts::HeartbeatTable;
use hafen_model::planted::{Planted, planted};
use hafen_model::{Incarnation, InstanceId};
use hafen_reconcile::{Effect, Node, NodeEvent, ReconcilerConfig, RetirementReason};
use hafen_state::{NodeJoinInfo, Phase};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of timer wake-ups of a daemon per second. A higher rate means that the daemon is in a busy loop.
const MAX_WAKES_PER_SECOND: u32 = 60;

#[derive(Clone)]
pub struct SimDaemon {
    pub id: u64,
    pub node: Node,
    pub incarnation: Incarnation,
    /// Records when the last heartbeat of each peer arrived.
    pub heartbeat_table: HeartbeatTable,
    /// The start of the last watchdog lease that was passed to the node. A lease starts when the acknowledged heartbeat
    /// was sent.
    pub last_lease_start: Option<Duration>,
    /// The index in `Sim::states` of the newest state that this daemon has received.
    pub state_index: usize,
    /// The voters that it was last told between two states. Except in pairs, they change without an entry.
    pub voter_masks: Vec<u64>,
    /// The simulated time for which the daemon's next wake-up is scheduled.
    wake_at_ms: Option<u64>,
    pub started_at_ms: u64,
    pub watched_instances: BTreeSet<InstanceId>,
    pub is_log_paused: bool,
    pub verifier: Verifier,
    wake_up_counter: RateCounter,
}

impl SimDaemon {
    /// Lets the daemon wake up at the next opportunity, whatever time it was waiting for.
    pub fn reset_wake_time(&mut self) {
        self.wake_at_ms = Some(0);
    }
}

impl Sim {
    pub fn daemon(&mut self, host: usize, daemon_id: u64) -> Option<&mut SimDaemon> {
        self.hosts[host].daemon.as_mut().filter(|daemon| daemon.id == daemon_id)
    }

    pub fn kill_daemon(&mut self, host: usize) {
        self.trace_step(|| format!("the daemon of n{} is killed", host + 1));
        self.end_daemon(host);
    }

    pub(super) fn end_daemon(&mut self, host: usize) {
        if let Some(daemon) = self.hosts[host].daemon.take() {
            self.hosts[host].outage_times = daemon.node.outage_times();
            self.hosts[host].state_before_fencing = daemon.node.state_before_fencing().cloned();
        }
        self.checker.forget_daemon(host);
    }

    pub fn start_daemon(&mut self, host: usize, boot_count: u64) {
        if !self.hosts[host].is_up || self.hosts[host].boot_count != boot_count || self.hosts[host].daemon.is_some() {
            return;
        }
        // A daemon first counts its start on the disk.
        let stall_ms = self.hosts[host].disk_stalled_until_ms.saturating_sub(self.now_ms);
        if stall_ms > 0 {
            return self.enqueue(stall_ms, SimEvent::DaemonStart { host, boot_count });
        }
        // First kill the agent actions that the previous daemon left running.
        if !planted(Planted::RestartLeavesOperationsRunning) {
            for (_, action) in std::mem::take(&mut self.hosts[host].running_actions) {
                let took_effect = self.rng.one_in(2);
                self.apply_action_effect(host, &action, took_effect, true);
            }
        }
        self.mark_interrupted_reloads(host);
        self.last_unique_id += 1;
        let daemon_id = self.last_unique_id;
        let boot_id = self.boot_id(host);
        let now_ms = self.now_ms;
        let heartbeat_table = self.new_heartbeat_table(host, self.hosts[host].daemon_start_count + 1);
        let machine = &mut self.hosts[host];
        machine.daemon_start_count += 1;
        machine.address_lifetimes.clear();
        machine.heartbeats_by_peer.clear();
        // Drop the heartbeats that arrived while no daemon was listening.
        machine.heartbeat_inbox.retain(|(at, _)| *at > now_ms);
        let incarnation = Incarnation { boot: boot_id, counter: machine.daemon_start_count };
        let join_info = NodeJoinInfo {
            addresses: Vec::new(),
            port: 7443,
            version: "sim".into(),
            feature_level: machine.feature_level,
            recipient: None,
        };
        let config = ReconcilerConfig {
            node: machine.name.clone(),
            incarnation: incarnation.clone(),
            facts: join_info,
            cores: 2,
        };
        let mut node = Node::new(config, machine.monotonic_clock(now_ms));
        node.inherit_outage(machine.outage_times);
        if let Some(grants) = machine.lease_grants.take() {
            node.inherit_grants(grants);
        }
        if let Some(state) = &machine.state_before_fencing {
            node.inherit_state_before_fencing(Arc::clone(state));
        }
        let state_index = machine.applied_index;
        machine.daemon = Some(SimDaemon {
            verifier: Verifier::default(),
            id: daemon_id,
            node,
            incarnation,
            heartbeat_table,
            last_lease_start: None,
            state_index,
            voter_masks: Vec::new(),
            wake_at_ms: None,
            started_at_ms: now_ms,
            watched_instances: BTreeSet::new(),
            is_log_paused: false,
            wake_up_counter: RateCounter::default(),
        });
        self.trace_step(|| format!("the daemon of n{} starts", host + 1));
        // The daemon starts with the state on its own disk, however old it is.
        let state = Arc::clone(&self.states[state_index]);
        let graph = self.graph(state_index);
        let file_set_ids = self.hosts[host].disk.memory.records.keys().cloned().collect();
        let voters = NodeEvent::Voters(self.applied_voters(state_index));
        self.step_daemon(
            host,
            [NodeEvent::FileSetsFound(file_set_ids), NodeEvent::CommittedWithGraph { state, graph }, voters],
        );
        if self.hosts[host].is_cable_pulled {
            self.set_cable_pulled(host, true);
        }
        self.enqueue(5, SimEvent::DeliverState { host, daemon_id });
    }

    /// Records the reloads whose outcome the previous daemon did not report. The new daemon uses the parameters with
    /// which the service was started, whether or not the reload took effect.
    fn mark_interrupted_reloads(&mut self, host: usize) {
        let state = Arc::clone(self.newest_state());
        let reloading_claims =
            state.claims_on(&self.hosts[host].name).filter(|(_, claim)| claim.phase == Phase::Reloading);
        for (key, claim) in reloading_claims {
            if let Some(definition) = state.definitions.get(&claim.definition) {
                self.checker.record_reload_with_unknown_outcome(host, &instance_service_id(&key.instance, definition));
            }
        }
    }

    /// Passes to a daemon the newest committed cluster state whose log entries its host has received.
    pub fn deliver_state(&mut self, host: usize, daemon_id: u64) {
        let newest_index = (self.states.len() - 1).min(self.log.acked_len[host]);
        let is_reached = self.is_reached_by_leader(host);
        let has_newer_state = self.daemon(host, daemon_id).is_some_and(|daemon| daemon.state_index < newest_index);
        if !has_newer_state || !is_reached || self.hosts[host].exclusion.is_some() {
            return;
        }
        if let Some(daemon) = self.daemon(host, daemon_id) {
            daemon.state_index = newest_index;
        }
        self.hosts[host].applied_index = newest_index;
        let state = Arc::clone(&self.states[newest_index]);
        let graph = self.graph(newest_index);
        let voters = NodeEvent::Voters(self.applied_voters(newest_index));
        self.step_daemon(host, [NodeEvent::CommittedWithGraph { state, graph }, voters]);
    }

    pub fn wake_daemon(&mut self, host: usize, daemon_id: u64) {
        let now_ms = self.now_ms;
        let Some(daemon) = self.daemon(host, daemon_id) else { return };
        if daemon.wake_at_ms.is_none_or(|at| at > now_ms) {
            return;
        }
        daemon.wake_at_ms = None;
        if daemon.wake_up_counter.record(now_ms) > MAX_WAKES_PER_SECOND {
            return self.report_violation(Invariant::QuietWhenIdle, format!("the daemon of n{} spins", host + 1));
        }
        self.step_daemon(host, [NodeEvent::Tick]);
    }

    /// Passes an event to a daemon, unless that daemon has ended.
    pub fn deliver_event(&mut self, host: usize, daemon_id: u64, event: NodeEvent) {
        if self.daemon(host, daemon_id).is_some() {
            self.step_daemon(host, [event]);
        }
    }

    /// Runs one step of the daemon of a host, and performs its effects.
    pub fn step_daemon(&mut self, host: usize, events: impl IntoIterator<Item = NodeEvent>) {
        let now_ms = self.now_ms;
        let wall_ms = self.wall_clock_ms(host);
        let machine = &mut self.hosts[host];
        let monotonic_now = machine.monotonic_clock(now_ms);
        let Some(daemon) = &mut machine.daemon else { return };
        let daemon_id = daemon.id;
        let effects = daemon.node.step_all(monotonic_now, wall_ms, events);
        let wake_at = daemon.node.next_wake();
        let wake_at_ms = wake_at.map(|at| machine.to_simulated_ms(at).max(now_ms + 1));
        let daemon = machine.daemon.as_mut().expect("the daemon has just made a step");
        if let Some(at_ms) = wake_at_ms
            && daemon.wake_at_ms.is_none_or(|scheduled_at_ms| at_ms < scheduled_at_ms)
        {
            daemon.wake_at_ms = Some(at_ms);
            self.enqueue(at_ms - now_ms, SimEvent::WakeDaemon { host, daemon_id });
        }
        for effect in effects {
            // Drop the remaining effects if one of them has ended the daemon.
            if self.daemon(host, daemon_id).is_some() {
                self.perform_effect(host, daemon_id, effect);
            }
        }
    }

    fn perform_effect(&mut self, host: usize, daemon_id: u64, effect: Effect) {
        let host_number = host + 1;
        match effect {
            Effect::Propose { id, commands, term } => {
                self.trace_detail(|| format!("n{host_number} proposes {}: {commands:?}", id.0));
                self.checker.record_proposal(host, id, &commands);
                self.record_rollback_decision(host, &commands);
                self.record_confirmation_decision(&commands);
                self.propose(host, daemon_id, id, commands, term);
            }
            Effect::RunAgent { op, request } => self.run_agent(host, daemon_id, op, request),
            Effect::RunFileJob(job) => self.run_file_job(host, daemon_id, &job),
            Effect::ReconcileGuest { .. } => self.reconcile_guest(host),
            Effect::RunSync { resource, replicas, precedes_switchover, .. } => {
                self.run_sync_command(host, daemon_id, resource, &replicas, precedes_switchover);
            }
            Effect::ReadPosition { resource, .. } => self.read_position(host, daemon_id, resource),
            Effect::CheckSync { resource, .. } => self.run_sync_check(host, daemon_id, resource),
            Effect::WatchProcesses { instance, .. } => {
                if let Some(daemon) = self.daemon(host, daemon_id) {
                    daemon.watched_instances.insert(instance);
                }
            }
            Effect::UnwatchProcesses { instance } => {
                if let Some(daemon) = self.daemon(host, daemon_id) {
                    daemon.watched_instances.remove(&instance);
                }
            }
            Effect::Fence { attempt, target, timeout, devices } => {
                self.run_fence_attempt(host, daemon_id, Some(attempt), &target, &devices, timeout);
            }
            Effect::CheckDevice { name, target, .. } => self.check_device(host, daemon_id, name, &target),
            Effect::SendCommitStatus { number, status, .. } => self.send_commit_status(host, daemon_id, number, status),
            Effect::SwitchOn { attempt, target, .. } => {
                let target = self.host_index(&target);
                self.enqueue(100, SimEvent::PowerOn { host, daemon_id, attempt, target });
            }
            Effect::AcknowledgeHeartbeats { acks } => {
                if let Some(daemon) = self.daemon(host, daemon_id) {
                    daemon.heartbeat_table.acknowledge(acks);
                }
            }
            Effect::GrantLeases(grants) => {
                self.hosts[host].lease_grants = Some(grants.clone());
                if let Some(daemon) = self.daemon(host, daemon_id) {
                    daemon.heartbeat_table.set_grants(grants);
                }
            }
            Effect::ArmWatchdog { timeout, .. } => self.arm_watchdog(host, daemon_id, timeout),
            Effect::PetWatchdog { until } => self.pet_watchdog(host, until),
            Effect::SetAddressLifetimes(lifetimes) => self.set_address_lifetimes(host, lifetimes),
            // The simulated log holds its elections at random times, which include the earliest one.
            Effect::StandForElection => {}
            Effect::ReplaceLeader => self.replace_leader(host),
            Effect::DisarmWatchdog => self.hosts[host].watchdog = None,
            Effect::Pair(effect) => self.perform_pair_effect(host, daemon_id, effect),
            Effect::Log { key, text } => self.trace_detail(|| format!("n{host_number} notes {key:?}: {text}")),
            Effect::Exit { clean } => {
                self.trace_notable(|| format!("the daemon of n{host_number} ends (clean: {clean})"));
                self.check_daemon_exit(host, clean);
                self.end_daemon(host);
                // Do not restart the daemon of a host that `hafen recover` has excluded. A real daemon keeps running in
                // this case, but only to tell the operator how to join again.
                if self.hosts[host].exclusion == Some(RetirementReason::LeftBehind) {
                    return;
                }
                let delay_ms = self.rng.range(500, 3_000);
                let boot_count = self.hosts[host].boot_count;
                self.enqueue(delay_ms, SimEvent::DaemonStart { host, boot_count });
            }
        }
    }
}
