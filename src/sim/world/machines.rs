//! The simulated machines and their daemons: power, boots and clocks. Each daemon contains the real `reconcile::Node`.

use super::agents::{Doing, Leftover, Mode, Service, Thing, thing_at};
use super::links::Ear;
use super::watchdogs::Dog;
use super::{Sim, WALL, What};
use crate::check::Invariant;
use crate::files::Disk;
use crate::guests::Hypervisor;
use crate::rng::Rng;
use hafen_heartbeat::contacts::Table;
use hafen_heartbeat::datagram::Beat;
use hafen_model::planted::{Planted, planted};
use hafen_model::*;
use hafen_reconcile::{Config, Effect, Event, Node, Retirement};
use hafen_state::{Command, FEATURE_LEVEL, JoinFacts, Phase, Token, TokenFor};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The largest error in the speed of a clock, in millionths. This is a tenth of a percent, which the design also
/// assumes for real clocks.
const DRIFT: u64 = 1_000;
/// A daemon that wakes up more often than this in one second is in a loop.
const SPINS: u32 = 60;

/// The time in which the cluster notices that an admin has moved a service by hand, ms. It covers a monitor and probes
/// on all nodes.
const UNSEEN: u64 = 8_000;
/// The age of the status that an operator sees when he requests fencing, ms.
const OPERATOR_TAKES: u64 = 30_000;

/// The true state of one machine.
#[derive(Clone)]
pub struct Host {
    pub name: NodeId,
    pub votes: bool,
    pub up: bool,
    pub powered: bool,
    pub boot: u64,
    boot_id: BootId,
    /// When this boot began. `boot_before` is the id of the previous boot.
    booted: u64,
    boot_before: BootId,
    pub counter: u64,
    /// Until when the whole machine is suspended, including its services. After that it continues as if nothing had
    /// happened.
    pub paused_until: u64,
    /// Until when only the daemon is suspended.
    pub stalled_until: u64,
    /// Until when the disk accepts no writes.
    pub disk_until: u64,
    /// The additional delay of its messages, ms.
    pub slow: u64,
    /// The error of its wall clock, ms. `drift` is the error in the speed of its monotonic clock, in millionths.
    pub wall_off: i64,
    /// The largest value that `wall_off` ever had: other nodes may have read the clock at that time.
    pub wall_ahead: i64,
    drift: i64,
    /// The feature level of the installed program.
    pub level: u32,
    pub daemon: Option<Daemon>,
    /// The index of the newest state on its disk.
    pub applied: usize,
    /// The running services, from the beginning of their start to the end of their stop.
    pub services: BTreeMap<Thing, Service>,
    pub disk: Disk,
    pub hypervisor: Hypervisor,
    pub ops: BTreeMap<u64, Doing>,
    /// What remains of interrupted starts.
    pub leftovers: BTreeMap<Thing, Leftover>,
    /// Until when no agent can be executed on this machine.
    pub bare_until: u64,
    /// How the next action of each kind goes wrong.
    pub broken: BTreeMap<(Thing, ActionKind), Mode>,
    /// How every action of a kind goes wrong. For scripts.
    pub always: BTreeMap<(Thing, ActionKind), Mode>,
    /// The behaviour of the devices that fence this host.
    pub device: Mode,
    /// Devices with a behaviour of their own. For scripts.
    pub devices: BTreeMap<DeviceId, Mode>,
    /// The heartbeats on their way to this host, with their arrival times.
    pub inbox: Vec<(u64, Arc<Beat>)>,
    /// The hosts that this host hears. For the checkers.
    pub ears: BTreeMap<usize, Ear>,
    /// A boot that a device wrongly reported as off. The cluster cannot prevent that its services also run on another
    /// host.
    pub lied_off: Option<u64>,
    /// The watchdog of the machine, if it is armed.
    pub watchdog: Option<Dog>,
    /// The machine does not boot again by itself.
    pub stays_off: bool,
    /// The number that the cluster gave to this machine.
    pub machine: u64,
    /// Why this host is excluded from the cluster, if it is.
    pub outcast: Option<Retirement>,
}

#[derive(Clone)]
pub struct Daemon {
    pub life: u64,
    pub node: Node,
    pub incarnation: Incarnation,
    /// The table of the heartbeat thread: when each peer was last heard.
    pub table: Table,
    /// The last lease that the node was told of. Its value is the sending time of the heartbeat that was acknowledged.
    pub lease: Option<Duration>,
    /// The index of the newest state that the node has received.
    pub seen: usize,
    wake: Option<u64>,
    pub started: u64,
    pub watched: BTreeSet<InstanceId>,
    spins: (u64, u32),
}

impl Daemon {
    /// Lets the daemon wake up at the next opportunity, whatever time it was waiting for.
    pub fn wakes_anew(&mut self) {
        self.wake = Some(0);
    }
}

impl Host {
    pub fn new(name: NodeId, votes: bool, level: Option<u32>, rng: &mut Rng) -> Self {
        Self {
            boot_id: BootId::new(format!("{name}-b0")),
            booted: 0,
            boot_before: BootId::new(format!("{name}-b0")),
            name,
            votes,
            up: false,
            powered: true,
            boot: 0,
            counter: 0,
            paused_until: 0,
            stalled_until: 0,
            disk_until: 0,
            slow: 0,
            wall_off: 0,
            wall_ahead: 0,
            drift: rng.range(0, 2 * DRIFT) as i64 - DRIFT as i64,
            level: level.unwrap_or(FEATURE_LEVEL),
            daemon: None,
            applied: 0,
            services: BTreeMap::new(),
            disk: Disk::default(),
            hypervisor: Hypervisor::default(),
            ops: BTreeMap::new(),
            leftovers: BTreeMap::new(),
            bare_until: 0,
            broken: BTreeMap::new(),
            always: BTreeMap::new(),
            device: Mode::Works,
            devices: BTreeMap::new(),
            inbox: Vec::new(),
            ears: BTreeMap::new(),
            lied_off: None,
            watchdog: None,
            stays_off: false,
            machine: 0,
            outcast: None,
        }
    }

    /// Whether the cluster cannot prevent that the services of this boot also run on another host: a device wrongly
    /// reported the host as off, or the cluster excluded the host.
    pub fn is_excused(&self) -> bool {
        self.lied_off == Some(self.boot) || self.outcast.is_some()
    }

    /// Excuses services that an admin moved here by hand shortly before the time `lost`. The cluster had no chance to
    /// notice the move: only the next monitor on the previous host would have shown it.
    pub fn excuse_moved(&mut self, lost: u64) {
        for service in self.services.values_mut() {
            service.excused |= service.moved.is_some_and(|at| lost < at + UNSEEN);
        }
    }

    /// The value of its monotonic clock at a true time.
    pub fn monotonic(&self, now: u64) -> Duration {
        let micros = i128::from(now) * i128::from(1_000_000 + self.drift) / 1_000;
        Duration::from_micros(micros as u64)
    }

    /// The first true time, in ms, at which its monotonic clock shows at least `at`.
    pub fn true_time(&self, at: Duration) -> u64 {
        let micros = at.as_micros() as i128 * 1_000;
        (micros / i128::from(1_000_000 + self.drift)) as u64 + 1
    }
}

impl Sim {
    pub fn boot_id(&self, host: usize) -> BootId {
        self.hosts[host].boot_id.clone()
    }

    /// The boot of a host in the status that the operator sees, which is `OPERATOR_TAKES` ms old.
    pub fn boot_seen(&self, host: usize) -> BootId {
        let machine = &self.hosts[host];
        let rebooted_since = machine.booted + OPERATOR_TAKES > self.now;
        if rebooted_since { machine.boot_before.clone() } else { machine.boot_id.clone() }
    }

    /// The wall clock of a host.
    pub fn wall(&self, host: usize) -> u64 {
        (WALL + self.now).saturating_add_signed(self.hosts[host].wall_off)
    }

    pub fn daemon(&mut self, host: usize, life: u64) -> Option<&mut Daemon> {
        self.hosts[host].daemon.as_mut().filter(|daemon| daemon.life == life)
    }

    pub fn boot(&mut self, host: usize, boot: u64) {
        let machine = &mut self.hosts[host];
        if machine.up || !machine.powered || machine.boot != boot || machine.stays_off {
            return;
        }
        (machine.up, machine.boot, machine.counter) = (true, boot + 1, 0);
        let boot_id = BootId::new(format!("{}-b{}", machine.name, machine.boot)).on_machine(machine.machine);
        (machine.boot_before, machine.booted) = (std::mem::replace(&mut machine.boot_id, boot_id), self.now);
        (machine.paused_until, machine.stalled_until) = (0, 0);
        self.told(|| format!("n{} boots ({})", host + 1, boot + 1));
        let delay = self.rng.range(50, 500);
        self.at(delay, What::DaemonStart { host, boot: boot + 1 });
    }

    /// The machine stops immediately, without a shutdown.
    pub fn crash(&mut self, host: usize) {
        if self.hosts[host].up {
            self.told(|| format!("n{} goes dark", host + 1));
        }
        let machine = &mut self.hosts[host];
        machine.up = false;
        machine.daemon = None;
        let lost = std::mem::take(&mut machine.services);
        machine.disk.memory.lose_power();
        machine.ops.clear();
        machine.leftovers.clear();
        machine.ears.clear();
        machine.watchdog = None;
        (machine.paused_until, machine.stalled_until) = (0, 0);
        self.crash_hypervisor(host);
        self.forget_unsynced(host);
        self.checks.forget(host);
        self.checks.crashed(host);
        lost.keys().for_each(|thing| self.checks.died(host, thing));
    }

    /// A machine with an empty disk joins under the name of this host, which must be off.
    pub fn replace_machine(&mut self, host: usize) -> Result<(), String> {
        let (state, node) = (self.newest(), self.hosts[host].name.clone());
        if self.hosts[host].up || !state.is_vacant(&node) {
            return Err("nothing proves that it is off".to_owned());
        }
        let number = state.index.0;
        let (secret_hash, by) = (Digest::default(), "ann".to_owned());
        let token = Token { secret_hash, role: TokenFor::Node, expires_ms: u64::MAX, by, used_by: None };
        let commands = vec![
            Command::Vacate { node: node.clone() },
            Command::PutToken { id: number, token },
            Command::Admit { token: number, node, addresses: Vec::new(), port: 7443 },
        ];
        if !self.operator(commands) {
            return Err("no leader with a quorum could be asked".to_owned());
        }
        self.swap_disk(host, usize::MAX);
        (self.hosts[host].machine, self.hosts[host].disk) = (number, Disk::default());
        Ok(())
    }

    pub fn power_off(&mut self, host: usize) {
        self.hosts[host].powered = false;
        self.crash(host);
    }

    pub fn power_on(&mut self, host: usize) {
        self.hosts[host].powered = true;
        let (delay, boot) = (self.rng.range(1_500, 4_000), self.hosts[host].boot);
        self.at(delay, What::Boot { host, boot });
    }

    pub fn kill_daemon(&mut self, host: usize) {
        self.say(|| format!("the daemon of n{} is killed", host + 1));
        self.hosts[host].daemon = None;
        self.checks.forget(host);
    }

    pub fn start_daemon(&mut self, host: usize, boot: u64) {
        if !self.hosts[host].up || self.hosts[host].boot != boot || self.hosts[host].daemon.is_some() {
            return;
        }
        // First end the actions of an earlier daemon.
        if !planted(Planted::AdoptsWithoutJournal) {
            for (_, doing) in std::mem::take(&mut self.hosts[host].ops) {
                let half = self.rng.one_in(2);
                self.take_effect(host, &doing, half, true);
            }
        }
        self.forget_reloads(host);
        self.serial += 1;
        let (life, boot, now) = (self.serial, self.boot_id(host), self.now);
        let table = self.new_table(host, self.hosts[host].counter + 1);
        let machine = &mut self.hosts[host];
        machine.counter += 1;
        machine.ears.clear();
        // Drop the heartbeats that arrived while no daemon was listening.
        machine.inbox.retain(|(at, _)| *at > now);
        let incarnation = Incarnation { boot, counter: machine.counter };
        let facts = JoinFacts {
            addresses: Vec::new(),
            port: 7443,
            version: "sim".into(),
            feature_level: machine.level,
            recipient: None,
        };
        let config = Config { node: machine.name.clone(), incarnation: incarnation.clone(), facts, cores: 2 };
        let node = Node::new(config, machine.monotonic(now));
        let (watched, spins, seen) = (BTreeSet::new(), (0, 0), machine.applied);
        machine.daemon = Some(Daemon {
            life,
            node,
            incarnation,
            table,
            lease: None,
            seen,
            wake: None,
            started: now,
            watched,
            spins,
        });
        self.say(|| format!("the daemon of n{} starts", host + 1));
        // The daemon starts with the state on its own disk, however old it is.
        let (state, graph) = (Arc::clone(&self.states[seen]), self.graph(seen));
        let sets = self.hosts[host].disk.memory.records.keys().cloned().collect();
        self.step(host, [Event::SetsFound(sets), Event::CommittedWith { state, graph }]);
        self.at(5, What::Deliver { host, life });
    }

    /// Notes the reloads whose end the previous daemon did not report. The new daemon uses the parameters of the start,
    /// whether the reload took effect or not.
    fn forget_reloads(&mut self, host: usize) {
        let state = Arc::clone(self.newest());
        let claims = state.claims_on(&self.hosts[host].name).filter(|(_, claim)| claim.phase == Phase::Reloading);
        for (key, claim) in claims {
            if let Some(definition) = state.definitions.get(&claim.definition) {
                self.checks.half_reloaded(host, &thing_at(&key.instance, definition));
            }
        }
    }

    /// The log passes its newest applied state to the daemon.
    pub fn deliver(&mut self, host: usize, life: u64) {
        let newest = (self.states.len() - 1).min(self.log.stored[host]);
        let reached = self.log.leader.is_some_and(|leader| self.linked(leader, host));
        let fresh = self.daemon(host, life).is_some_and(|daemon| daemon.seen < newest);
        if !fresh || !reached || self.hosts[host].outcast.is_some() {
            return;
        }
        if let Some(daemon) = self.daemon(host, life) {
            daemon.seen = newest;
        }
        self.hosts[host].applied = newest;
        let (state, graph) = (Arc::clone(&self.states[newest]), self.graph(newest));
        self.step(host, [Event::CommittedWith { state, graph }]);
    }

    pub fn wake(&mut self, host: usize, life: u64) {
        let now = self.now;
        let Some(daemon) = self.daemon(host, life).filter(|daemon| daemon.wake.is_some_and(|at| at <= now)) else {
            return;
        };
        daemon.wake = None;
        let second = now / 1_000;
        daemon.spins = (second, if daemon.spins.0 == second { daemon.spins.1 + 1 } else { 1 });
        if daemon.spins.1 > SPINS {
            return self.violated(Invariant::Rest, format!("the daemon of n{} spins", host + 1));
        }
        self.step(host, [Event::Tick]);
    }

    pub fn step(&mut self, host: usize, events: impl IntoIterator<Item = Event>) {
        let (now, wall) = (self.now, self.wall(host));
        let machine = &mut self.hosts[host];
        let clock = machine.monotonic(now);
        let Some(daemon) = &mut machine.daemon else { return };
        let life = daemon.life;
        let effects = daemon.node.step_all(clock, wall, events);
        let wake = daemon.node.next_wake();
        let wake = wake.map(|at| machine.true_time(at).max(now + 1));
        let daemon = machine.daemon.as_mut().expect("it was there a moment ago");
        if let Some(at) = wake
            && daemon.wake.is_none_or(|old| at < old)
        {
            daemon.wake = Some(at);
            self.at(at - now, What::Wake { host, life });
        }
        for effect in effects {
            // Drop the remaining effects if one of them has ended the daemon.
            if self.daemon(host, life).is_some() {
                self.perform(host, life, effect);
            }
        }
    }

    fn perform(&mut self, host: usize, life: u64, effect: Effect) {
        let n = host + 1;
        match effect {
            Effect::Propose { id, commands, term } => {
                self.detail(|| format!("n{n} proposes {}: {commands:?}", id.0));
                self.checks.proposed(host, id, &commands);
                self.propose(host, life, id, commands, term);
            }
            Effect::Run { op, request } => self.run_agent(host, life, op, request),
            Effect::Files(job) => self.run_job(host, life, &job),
            Effect::Keep { .. } => self.keep_guest(host),
            Effect::AskCopy { resource, .. } => self.ask_copy(host, life, resource),
            Effect::Watch { instance, .. } => {
                if let Some(daemon) = self.daemon(host, life) {
                    daemon.watched.insert(instance);
                }
            }
            Effect::Unwatch { instance } => {
                if let Some(daemon) = self.daemon(host, life) {
                    daemon.watched.remove(&instance);
                }
            }
            Effect::Fence { attempt, target, timeout, devices } => {
                self.fence(host, life, attempt, &target, &devices, timeout);
            }
            Effect::Check { name, target, .. } => self.check_device(host, life, name, &target),
            Effect::Report { number, status, .. } => self.report(host, life, number, status),
            Effect::SwitchOn { attempt, target, .. } => {
                let target = self.host_of(&target);
                self.at(100, What::PowerOn { host, life, attempt, target });
            }
            Effect::Acknowledge { acks } => {
                if let Some(daemon) = self.daemon(host, life) {
                    daemon.table.acknowledge(acks);
                }
            }
            Effect::Arm { timeout, .. } => self.arm(host, life, timeout),
            Effect::Pet { until } => self.pet(host, until),
            Effect::Disarm => self.hosts[host].watchdog = None,
            Effect::Note { key, text } => self.detail(|| format!("n{n} notes {key:?}: {text}")),
            Effect::Exit { clean } => {
                self.told(|| format!("the daemon of n{n} ends (clean: {clean})"));
                self.check_exit(host, clean);
                self.hosts[host].daemon = None;
                self.checks.forget(host);
                // This daemon is not started again. In reality it keeps running, and tells the operator how the node
                // can join again.
                if self.hosts[host].outcast == Some(Retirement::LeftBehind) {
                    return;
                }
                let (delay, boot) = (self.rng.range(500, 3_000), self.hosts[host].boot);
                self.at(delay, What::DaemonStart { host, boot });
            }
        }
    }
}
