//! The simulated machines and their daemons: power, boots and clocks. Each daemon contains the real `reconcile::Node`.

use super::agents::{
    OrphanedStartProcesses, RunningAction, RunningService, ServiceId, SimulatedBehavior, instance_service_id,
};
use super::network::PeerHeartbeatRecord;
use super::watchdogs::SimWatchdog;
use super::{START_WALL_MS, Sim, SimEvent};
use crate::check::{Invariant, RateCounter};
use crate::files::SimDisk;
use crate::guests::Hypervisor;
use crate::rng::Rng;
use hafen_heartbeat::contacts::{HeartbeatTable, LeaseGrants};
use hafen_heartbeat::datagram::Heartbeat;
use hafen_model::planted::{Planted, planted};
use hafen_model::*;
use hafen_reconcile::{Effect, Node, NodeEvent, OutageTimes, ReconcilerConfig, RetirementReason};
use hafen_state::{Command, FEATURE_LEVEL, NodeJoinInfo, Phase, State, StoredToken, StoredTokenRole};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The maximum drift of a simulated clock, in parts per million. It equals 0.1 %, the limit that hafen assumes for real
/// clocks.
const MAX_DRIFT_PPM: u64 = 1_000;
/// The maximum number of timer wake-ups of a daemon per second. A higher rate means that the daemon is in a busy loop.
const MAX_WAKES_PER_SECOND: u32 = 60;

/// The time in which the cluster notices that an admin has moved a service by hand, in ms. It allows for one monitor
/// and probes on all nodes.
const MANUAL_MOVE_DETECTION_MS: u64 = 8_000;
/// How outdated the status is on which a simulated operator bases a fencing request, in ms.
const OPERATOR_STATUS_STALENESS_MS: u64 = 30_000;

/// Why a machine cannot be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MachineReplacementError {
    NotProvenOff,
    NoQuorum,
}

/// The true state of one machine.
#[derive(Clone)]
pub struct SimHost {
    pub name: NodeId,
    pub is_voter: bool,
    /// Whether the machine has booted and has not crashed since.
    pub is_up: bool,
    /// Whether the machine's fencing devices are switched on, so that it can boot.
    pub is_powered: bool,
    /// How often the machine has booted. Events carry this number, so that those of an earlier boot can be ignored.
    pub boot_count: u64,
    boot_id: BootId,
    /// The simulated time at which the machine last booted.
    booted_at_ms: u64,
    previous_boot_id: BootId,
    pub daemon_start_count: u64,
    /// What the previous daemon of this boot has left for the next one.
    pub outage_times: OutageTimes,
    state_before_fencing: Option<Arc<State>>,
    lease_grants: Option<LeaseGrants>,
    /// How much longer than usual each call of this host's fencing devices takes, in ms.
    pub device_latency_ms: u64,
    /// How much longer than usual this host runs after a device has accepted "off", in ms.
    pub power_off_ms: u64,
    /// Until when the fencing devices of this host read its power, but refuse to switch it off.
    pub refuses_off_until_ms: u64,
    /// Until when its fencing devices refuse to switch it on.
    pub refuses_on_until_ms: u64,
    /// Until when the whole machine is suspended, including its services. After that it continues as if nothing had
    /// happened.
    pub machine_paused_until_ms: u64,
    /// Until when only the daemon is suspended.
    pub daemon_stalled_until_ms: u64,
    /// Until when the disk accepts no writes.
    pub disk_stalled_until_ms: u64,
    /// The additional delay of all messages to and from this host, in ms.
    pub extra_delay_ms: u64,
    pub is_cable_pulled: bool,
    /// The offset of this host's wall clock from the true time, in ms.
    pub clock_offset_ms: i64,
    /// The largest value that `clock_offset_ms` ever had. The clock check needs it, because other nodes may have
    /// received this host's time while the offset was that large.
    pub max_clock_offset_ms: i64,
    /// The drift of this host's monotonic clock, in parts per million.
    drift_ppm: i64,
    /// The feature level of the installed version.
    pub feature_level: u32,
    pub daemon: Option<SimDaemon>,
    /// The index in `Sim::states` of the newest state that this host has on disk.
    pub applied_index: usize,
    /// The running services, from the beginning of their start to the end of their stop.
    pub services: BTreeMap<ServiceId, RunningService>,
    pub disk: SimDisk,
    pub hypervisor: Hypervisor,
    /// The agent actions that are running, by their unique id.
    pub running_actions: BTreeMap<u64, RunningAction>,
    /// The leftover processes of interrupted start actions, by service.
    pub orphaned_starts: BTreeMap<ServiceId, OrphanedStartProcesses>,
    /// Until when no agent can be executed on this machine.
    pub agent_exec_fails_until_ms: u64,
    /// Injected faults that apply once: how the next agent action of a kind behaves for a service.
    pub next_action_faults: BTreeMap<(ServiceId, ActionKind), SimulatedBehavior>,
    /// Injected faults that last: how every agent action of a kind behaves for a service.
    pub permanent_action_faults: BTreeMap<(ServiceId, ActionKind), SimulatedBehavior>,
    /// The behaviour of the devices that fence this host.
    pub device_behavior: SimulatedBehavior,
    /// The behaviour of individual fencing devices, which takes precedence over `device_behavior`. Only scripts set it.
    pub behavior_by_device: BTreeMap<DeviceId, SimulatedBehavior>,
    /// The heartbeats on their way to this host, with their arrival times.
    pub heartbeat_inbox: Vec<(u64, Arc<Heartbeat>)>,
    /// The hosts whose heartbeats this host receives, by host index. Only the checkers use this.
    pub heartbeats_by_peer: BTreeMap<usize, PeerHeartbeatRecord>,
    /// The `boot_count` of a boot that a fencing device wrongly reported as off. The cluster cannot prevent the
    /// services of that boot from also running on another host.
    pub falsely_fenced_boot: Option<u64>,
    /// The lifetimes that the daemon has last asked for.
    pub address_lifetimes: BTreeMap<std::net::IpAddr, spec::stateless::AddressLifetime>,
    /// The watchdog of the machine, if it is armed.
    pub watchdog: Option<SimWatchdog>,
    /// The last deadline for pets, by the monotonic clock. It also applies to a watchdog that is armed later.
    pub pet_deadline: Duration,
    /// Whether the machine stays off instead of booting again by itself.
    pub stays_off: bool,
    /// Distinguishes this machine from earlier machines with the same node name. The cluster assigns it when the
    /// machine joins.
    pub machine_number: u64,
    /// Why this host is excluded from the cluster, if it is.
    pub exclusion: Option<RetirementReason>,
}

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
    wake_up_counter: RateCounter,
}

impl SimDaemon {
    /// Lets the daemon wake up at the next opportunity, whatever time it was waiting for.
    pub fn reset_wake_time(&mut self) {
        self.wake_at_ms = Some(0);
    }
}

impl SimHost {
    pub fn new(name: NodeId, is_voter: bool, feature_level: Option<u32>, rng: &mut Rng) -> Self {
        Self {
            boot_id: BootId::new(format!("{name}-b0")),
            booted_at_ms: 0,
            previous_boot_id: BootId::new(format!("{name}-b0")),
            name,
            is_voter,
            is_up: false,
            is_powered: true,
            boot_count: 0,
            daemon_start_count: 0,
            outage_times: OutageTimes::default(),
            state_before_fencing: None,
            lease_grants: None,
            device_latency_ms: 0,
            power_off_ms: 0,
            refuses_off_until_ms: 0,
            refuses_on_until_ms: 0,
            machine_paused_until_ms: 0,
            daemon_stalled_until_ms: 0,
            disk_stalled_until_ms: 0,
            extra_delay_ms: 0,
            is_cable_pulled: false,
            clock_offset_ms: 0,
            max_clock_offset_ms: 0,
            drift_ppm: rng.range(0, 2 * MAX_DRIFT_PPM) as i64 - MAX_DRIFT_PPM as i64,
            feature_level: feature_level.unwrap_or(FEATURE_LEVEL),
            daemon: None,
            applied_index: 0,
            services: BTreeMap::new(),
            disk: SimDisk::default(),
            hypervisor: Hypervisor::default(),
            running_actions: BTreeMap::new(),
            orphaned_starts: BTreeMap::new(),
            agent_exec_fails_until_ms: 0,
            next_action_faults: BTreeMap::new(),
            permanent_action_faults: BTreeMap::new(),
            device_behavior: SimulatedBehavior::Works,
            behavior_by_device: BTreeMap::new(),
            heartbeat_inbox: Vec::new(),
            heartbeats_by_peer: BTreeMap::new(),
            falsely_fenced_boot: None,
            address_lifetimes: BTreeMap::new(),
            watchdog: None,
            pet_deadline: Duration::ZERO,
            stays_off: false,
            machine_number: 0,
            exclusion: None,
        }
    }

    /// Whether the checkers ignore the services of this boot, because the cluster cannot prevent them from running
    /// twice. This is so if a fencing device wrongly reported the host as off, or if the host is excluded.
    pub fn is_ignored_by_checkers(&self) -> bool {
        self.falsely_fenced_boot == Some(self.boot_count) || self.exclusion.is_some()
    }

    /// Makes the checkers ignore services that an admin moved here by hand shortly before `lost_at_ms`. The cluster
    /// could not have noticed such a move, because only the next monitor on the previous host would show it.
    pub fn ignore_recent_manual_moves(&mut self, lost_at_ms: u64) {
        // The report and the probe that follows it each need a round trip.
        let detection_ms = MANUAL_MOVE_DETECTION_MS + 4 * self.extra_delay_ms;
        for service in self.services.values_mut() {
            service.is_ignored_by_checkers |=
                service.moved_by_hand_at_ms.is_some_and(|at| lost_at_ms < at + detection_ms);
        }
    }

    /// The value of this host's monotonic clock at the simulated time `now_ms`.
    pub fn monotonic_clock(&self, now_ms: u64) -> Duration {
        let micros = i128::from(now_ms) * i128::from(1_000_000 + self.drift_ppm) / 1_000;
        Duration::from_micros(micros as u64)
    }

    /// The earliest simulated time, in ms, at which this host's monotonic clock shows at least `at`.
    pub fn to_simulated_ms(&self, at: Duration) -> u64 {
        let micros = at.as_micros() as i128 * 1_000;
        (micros / i128::from(1_000_000 + self.drift_ppm)) as u64 + 1
    }
}

impl Sim {
    pub fn boot_id(&self, host: usize) -> BootId {
        self.hosts[host].boot_id.clone()
    }

    /// The boot of a host as a simulated operator sees it, in a status that is [`OPERATOR_STATUS_STALENESS_MS`] old.
    pub fn boot_seen_by_operator(&self, host: usize) -> BootId {
        let machine = &self.hosts[host];
        let has_rebooted_since_status =
            machine.boot_count > 1 && machine.booted_at_ms + OPERATOR_STATUS_STALENESS_MS > self.now_ms;
        if has_rebooted_since_status { machine.previous_boot_id.clone() } else { machine.boot_id.clone() }
    }

    /// The time that a host's wall clock shows, in ms.
    pub fn wall_clock_ms(&self, host: usize) -> u64 {
        (START_WALL_MS + self.now_ms).saturating_add_signed(self.hosts[host].clock_offset_ms)
    }

    pub fn daemon(&mut self, host: usize, daemon_id: u64) -> Option<&mut SimDaemon> {
        self.hosts[host].daemon.as_mut().filter(|daemon| daemon.id == daemon_id)
    }

    pub fn boot_machine(&mut self, host: usize, previous_boot_count: u64) {
        let machine = &mut self.hosts[host];
        if machine.is_up || !machine.is_powered || machine.boot_count != previous_boot_count || machine.stays_off {
            return;
        }
        machine.is_up = true;
        machine.boot_count = previous_boot_count + 1;
        machine.daemon_start_count = 0;
        machine.outage_times = OutageTimes::default();
        machine.state_before_fencing = None;
        machine.lease_grants = None;
        let boot_id = BootId::new(format!("{}-b{}", machine.name, machine.boot_count))
            .with_machine_number(machine.machine_number);
        machine.previous_boot_id = std::mem::replace(&mut machine.boot_id, boot_id);
        machine.booted_at_ms = self.now_ms;
        machine.machine_paused_until_ms = 0;
        machine.daemon_stalled_until_ms = 0;
        self.trace_notable(|| format!("n{} boots ({})", host + 1, previous_boot_count + 1));
        let delay_ms = self.rng.range(50, 500);
        self.enqueue(delay_ms, SimEvent::DaemonStart { host, boot_count: previous_boot_count + 1 });
    }

    /// The machine stops immediately, without a shutdown.
    pub fn crash(&mut self, host: usize) {
        if self.hosts[host].is_up {
            self.trace_notable(|| format!("n{} goes dark", host + 1));
        }
        let machine = &mut self.hosts[host];
        machine.is_up = false;
        machine.daemon = None;
        let lost_services = std::mem::take(&mut machine.services);
        machine.disk.memory.lose_power();
        machine.running_actions.clear();
        machine.orphaned_starts.clear();
        machine.heartbeats_by_peer.clear();
        machine.watchdog = None;
        machine.machine_paused_until_ms = 0;
        machine.daemon_stalled_until_ms = 0;
        self.crash_hypervisor(host);
        self.drop_unsynced_log_entries(host);
        self.checker.forget_daemon(host);
        self.checker.record_host_crash(host);
        for service_id in lost_services.keys() {
            self.checker.record_service_death(host, service_id);
        }
    }

    /// A machine with an empty disk joins under the name of this host, which must be off.
    pub fn replace_machine(&mut self, host: usize) -> Result<(), MachineReplacementError> {
        let node = self.hosts[host].name.clone();
        if self.hosts[host].is_up || !self.newest_state().is_node_name_vacant(&node) {
            return Err(MachineReplacementError::NotProvenOff);
        }
        let admission_index = self.newest_state().index.0;
        let join_token = StoredToken {
            secret_hash: Digest::default(),
            role: StoredTokenRole::Node,
            expires_ms: u64::MAX,
            by: "ann".to_owned(),
            used_by: None,
        };
        let commands = vec![
            Command::FreeNodeName { node: node.clone() },
            Command::PutToken { id: admission_index, token: join_token },
            Command::Admit { token: admission_index, node, addresses: Vec::new(), port: 7443 },
        ];
        if !self.submit_as_operator(commands) {
            return Err(MachineReplacementError::NoQuorum);
        }
        self.restore_old_disk(host, usize::MAX);
        self.hosts[host].machine_number = admission_index;
        self.hosts[host].disk = SimDisk::default();
        Ok(())
    }

    /// The machine stops immediately, and does not boot again by itself.
    pub fn power_off_permanently(&mut self, host: usize) {
        self.hosts[host].stays_off = true;
        if self.hosts[host].is_up {
            self.crash(host);
        }
    }

    pub fn power_off(&mut self, host: usize) {
        self.hosts[host].is_powered = false;
        self.crash(host);
    }

    pub fn power_on(&mut self, host: usize) {
        self.hosts[host].is_powered = true;
        let delay_ms = self.rng.range(1_500, 4_000);
        let boot_count = self.hosts[host].boot_count;
        self.enqueue(delay_ms, SimEvent::Boot { host, boot_count });
    }

    pub fn kill_daemon(&mut self, host: usize) {
        self.trace_step(|| format!("the daemon of n{} is killed", host + 1));
        self.end_daemon(host);
    }

    fn end_daemon(&mut self, host: usize) {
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
