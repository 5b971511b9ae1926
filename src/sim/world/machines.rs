//! The simulated machines: power, boots and clocks.

use super::agents::{OrphanedStartProcesses, RunningAction, RunningService, ServiceId, SimulatedBehavior};
use super::daemons::SimDaemon;
use super::network::PeerHeartbeatRecord;
use super::watchdogs::SimWatchdog;
use super::{START_WALL_MS, Sim, SimEvent};
use crate::files::SimDisk;
use crate::guests::Hypervisor;
use crate::rng::Rng;
use hafen_heartbeat::contacts::LeaseGrants;
use hafen_heartbeat::datagram::Heartbeat;
use hafen_model::*;
use hafen_reconcile::{OutageTimes, RetirementReason};
use hafen_state::{Command, FEATURE_LEVEL, State, StoredToken, StoredTokenRole};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum drift of a simulated clock, in parts per million. It equals 0.1 %, the limit that hafen assumes for real
/// clocks.
const MAX_DRIFT_PPM: u64 = 1_000;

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
    pub(super) state_before_fencing: Option<Arc<State>>,
    pub(super) lease_grants: Option<LeaseGrants>,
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
}
