//! Agents of the simulated world. They start, stop and probe services; sometimes they are slow, fail, hang, or report
//! something false.

use super::{Sim, What};
use crate::check::Invariant;
use hafen_model::*;
use hafen_reconcile::{Event, OpId};
use hafen_state::{Claim, ClaimKey, Phase};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The identity of something that can run: the parameter `state` of a Dummy. It does not depend on the name of the
/// resource in git.
pub type Thing = Arc<str>;

/// The longest duration of a slow action, ms. The timeout is 3 s.
const SLOWEST: u64 = 2_900;

/// How an agent or a device behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Works,
    Fails,
    Hangs,
    /// Works, but only shortly before its timeout.
    Slow,
    /// Times out, and takes effect after that.
    Late,
    /// Reports success, but did nothing.
    Lies,
    /// Only one of several devices works.
    Half,
    /// The software that the agent needs is not installed: every action reports that, and does nothing.
    Missing,
}

impl Mode {
    fn works(self) -> bool {
        matches!(self, Self::Works | Self::Slow)
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Works => "work",
            Self::Fails => "fail",
            Self::Hangs => "hang",
            Self::Slow => "be slow",
            Self::Late => "work too late",
            Self::Lies => "lie",
            Self::Half => "do half of it",
            Self::Missing => "say that it is not installed",
        })
    }
}

/// A running service.
#[derive(Debug, Clone)]
pub struct Service {
    pub promoted: bool,
    /// The definition with which it was started or last reloaded.
    pub params: Arc<Definition>,
    /// An agent reported something false about it, so the cluster cannot know its real state.
    pub excused: bool,
    /// When an admin started it by hand. The cluster can know of it only after the daemon of this node has probed,
    /// which it does when it joins.
    pub by_hand: Option<u64>,
    /// An admin moved it here without telling the cluster: since when a monitor on the previous host can show that.
    pub moved: Option<u64>,
}

impl Service {
    fn begun(request: &AgentRequest) -> Self {
        Self { promoted: false, params: Arc::clone(&request.definition), excused: false, by_hand: None, moved: None }
    }

    /// Whether the cluster is not responsible for it, because it was started by hand or an agent reported something
    /// false about it.
    pub fn is_nobodys(&self) -> bool {
        self.excused || self.by_hand.is_some()
    }
}

/// The rest of a start that was interrupted. The service may still come up from it.
#[derive(Debug, Clone)]
pub struct Leftover {
    pub service: Service,
    /// Its processes hang in the kernel and cannot be killed.
    pub stuck: bool,
}

/// A running action of an agent.
#[derive(Debug, Clone)]
pub struct Doing {
    pub life: u64,
    pub op: OpId,
    pub request: AgentRequest,
    pub mode: Mode,
    pub laid: Option<hafen_files::Laid>,
    /// The agent could not be executed, so the action has no effect and no result.
    unrun: bool,
    /// A probe or monitor may report the state at its beginning. If it does, this is that state.
    early: Option<Option<bool>>,
    /// The service that a start creates exists only when the start ends.
    late: bool,
    /// The target of a migration and its boot. If the target reboots, the connection is lost.
    peer: Option<(usize, BootId)>,
}

/// The [`Thing`] that a resource runs.
pub fn thing_of(name: &ResourceId, resource: &Resource) -> Thing {
    resource.params.get("state").map_or_else(|| Arc::from(name.as_str()), |state| Arc::from(state.as_str()))
}

/// The [`Thing`] that an instance runs. Each copy of a globally unique clone has its own, even if several run on one
/// node.
pub fn thing_at(instance: &InstanceId, definition: &Definition) -> Thing {
    let thing = thing_of(&instance.resource, &definition.resource);
    let unique = definition.clone.as_ref().is_some_and(|clone| clone.globally_unique);
    match instance.number.filter(|_| unique) {
        Some(number) => Arc::from(format!("{thing}#{number}")),
        None => thing,
    }
}

impl Doing {
    pub fn thing(&self) -> Thing {
        thing_at(&self.request.instance, &self.request.definition)
    }
}

/// Whether an action only reads the state.
pub fn looks(kind: ActionKind) -> bool {
    matches!(kind, ActionKind::Probe | ActionKind::Monitor)
}

impl Sim {
    pub fn run_agent(&mut self, host: usize, life: u64, op: OpId, request: AgentRequest) {
        let quiet = looks(request.kind) || request.kind == ActionKind::Notify;
        let line = || format!("n{} begins to {} {}", host + 1, request.kind, request.instance);
        if quiet {
            self.detail(line)
        } else {
            self.say(line)
        }
        self.check_run(host, &request);
        if request.definition.resource.agent.is_guest() {
            return self.run_guest(host, op, request);
        }
        let thing = thing_at(&request.instance, &request.definition);
        let what = (thing.clone(), request.kind);
        let mode = self.hosts[host].broken.remove(&what).or(self.hosts[host].always.get(&what).copied());
        let mut mode = mode.unwrap_or(Mode::Works);
        let laid =
            if self.hosts[host].bare_until > self.now { Err(()) } else { self.lay_files(host, &request, &mut mode) };
        if self.daemon(host, life).is_none() {
            return;
        }
        let (unrun, laid) = (laid.is_err(), laid.unwrap_or_default());
        let ends = matches!(request.kind, ActionKind::Stop | ActionKind::Demote | ActionKind::Probe);
        if (unrun || !mode.works()) && ends {
            self.checks.troubled.insert((host, thing.clone()));
        }
        self.serial += 1;
        let serial = self.serial;
        let late = serial.is_multiple_of(2);
        let services = &mut self.hosts[host].services;
        match request.kind {
            _ if unrun => {}
            ActionKind::Start if mode != Mode::Lies && mode != Mode::Missing => {
                if !late && mode != Mode::Late {
                    services.entry(thing.clone()).or_insert_with(|| Service::begun(&request));
                }
                self.stats.starts += 1;
            }
            ActionKind::Promote if mode != Mode::Lies => {
                services.entry(thing.clone()).and_modify(|service| service.promoted = true);
            }
            // The agent will report success although nothing runs, so services that depend on it cannot know better.
            ActionKind::Start | ActionKind::Promote => self.checks.died(host, &thing),
            _ => {}
        }
        let seen = |services: &BTreeMap<Thing, Service>| services.get(&thing).map(|service| service.promoted);
        let early = (looks(request.kind) && self.rng.one_in(2)).then(|| seen(&self.hosts[host].services));
        let delay = match mode {
            Mode::Hangs | Mode::Late => request.timeout.as_millis() as u64,
            Mode::Slow => self.rng.range(500, SLOWEST),
            _ if unrun => 1,
            Mode::Works | Mode::Fails | Mode::Lies | Mode::Half | Mode::Missing if looks(request.kind) => {
                self.rng.range(2, 20)
            }
            Mode::Works | Mode::Fails | Mode::Lies | Mode::Half | Mode::Missing => self.rng.range(10, 250),
        };
        let boot = self.hosts[host].boot;
        let known = self.hosts[host].daemon.as_ref().map(|daemon| &self.states[daemon.seen]);
        let peer = request.peer.as_ref().filter(|_| request.kind == ActionKind::MigrateTo);
        let peer = peer.and_then(|peer| Some((self.host_of(peer), known?.nodes.get(peer)?.incarnation.boot.clone())));
        self.hosts[host].ops.insert(serial, Doing { life, op, request, mode, laid, unrun, early, late, peer });
        self.at(delay, What::AgentDone { host, boot, serial });
    }

    /// Applies the effect of an action that has ended. `half`: whether a failed or interrupted action took effect
    /// anyway.
    pub fn take_effect(&mut self, host: usize, doing: &Doing, half: bool, killed: bool) {
        let thing = doing.thing();
        if doing.unrun {
            return;
        }
        if doing.request.kind == ActionKind::Start && doing.mode == Mode::Late {
            return self.leave_behind(host, doing);
        }
        let lies = doing.mode == Mode::Lies;
        let done = (doing.mode.works() && !killed) || (half && !lies && doing.mode != Mode::Missing);
        // The daemon that requested the action may be gone. The next daemon then does not know the result, and uses the
        // parameters of the start.
        let unheard = self.hosts[host].daemon.as_ref().is_none_or(|daemon| daemon.life != doing.life);
        if doing.request.kind == ActionKind::Reload && (!doing.mode.works() || killed || unheard) {
            self.checks.half_reloaded(host, &thing);
        }
        let services = &mut self.hosts[host].services;
        match doing.request.kind {
            ActionKind::Start if !done => _ = services.remove(&thing),
            ActionKind::Start if doing.late && !lies && doing.mode != Mode::Missing => {
                services.entry(thing).or_insert_with(|| Service::begun(&doing.request));
            }
            ActionKind::Stop if done => {
                services.remove(&thing);
                let node = self.hosts[host].name.clone();
                let key = ClaimKey { instance: doing.request.instance.clone(), node };
                // If this stop is not committed, the other nodes cannot know of it.
                if self.newest().claims.get(&key).is_some_and(|claim| claim.phase == Phase::Stopping) {
                    self.checks.stopped(host, &thing);
                }
            }
            ActionKind::Demote if done => _ = services.entry(thing).and_modify(|service| service.promoted = false),
            ActionKind::Promote if !done => _ = services.entry(thing).and_modify(|service| service.promoted = false),
            ActionKind::Reload if done => {
                let params = Arc::clone(&doing.request.definition);
                services.entry(thing).and_modify(|service| service.params = params);
            }
            ActionKind::MigrateTo if done => self.moves(host, doing),
            ActionKind::Start
            | ActionKind::Stop
            | ActionKind::Demote
            | ActionKind::Promote
            | ActionKind::Reload
            | ActionKind::Probe
            | ActionKind::Monitor
            | ActionKind::Notify
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom => {}
        }
    }

    /// The agent of a start timed out, but the processes that it began continue.
    fn leave_behind(&mut self, host: usize, doing: &Doing) {
        let (thing, stuck) = (doing.thing(), self.rng.one_in(2));
        self.say(|| format!("what should start {thing} on n{} goes on without its agent", host + 1));
        self.hosts[host].leftovers.insert(thing.clone(), Leftover { service: Service::begun(&doing.request), stuck });
        let (delay, boot) = (self.rng.range(500, 6_000), self.hosts[host].boot);
        self.at(delay, What::ComesUp { host, boot, thing });
    }

    /// An interrupted start completes, unless its processes were killed before.
    pub fn comes_up(&mut self, host: usize, boot: u64, thing: &Thing) {
        if self.hosts[host].boot != boot || !self.hosts[host].up {
            return;
        }
        let Some(leftover) = self.hosts[host].leftovers.remove(thing) else { return };
        self.say(|| format!("{thing} is up on n{} after all", host + 1));
        let state = self.newest();
        let is_it = |(key, claim): (&ClaimKey, &Claim)| {
            let definition = state.definitions.get(&claim.definition);
            definition.is_some_and(|definition| thing_at(&key.instance, definition) == *thing)
        };
        let claimed = state.claims_on(&self.hosts[host].name).any(is_it);
        if !claimed && !self.hosts[host].is_excused() {
            self.violated(Invariant::Evidence, format!("{thing} comes up on n{}, whose claim has ended", host + 1));
        }
        self.hosts[host].services.entry(thing.clone()).or_insert(leftover.service);
    }

    /// Kills the remaining processes of an interrupted start, before the service counts as stopped. False: they cannot
    /// be killed.
    fn ends_leftover(&mut self, host: usize, thing: &Thing) -> bool {
        match self.hosts[host].leftovers.get(thing).map(|leftover| leftover.stuck) {
            Some(true) => false,
            Some(false) => {
                self.hosts[host].leftovers.remove(thing);
                true
            }
            None => true,
        }
    }

    /// The target of a migration, if the host can reach it.
    fn peer_of(&self, host: usize, doing: &Doing) -> Option<usize> {
        let (peer, boot) = doing.peer.clone()?;
        let linked = self.linked(host, peer) && self.linked(peer, host);
        (self.hosts[peer].up && self.boot_id(peer) == boot && linked).then_some(peer)
    }

    /// Moves the running service to the target host, with its state.
    fn moves(&mut self, host: usize, doing: &Doing) {
        let (thing, peer) = (doing.thing(), self.peer_of(host, doing));
        let Some(peer) = peer else { return };
        let Some(service) = self.hosts[host].services.remove(&thing) else { return };
        let there = self.hosts[peer].services.get(&thing);
        // If a device reported this host as off although it runs, the host still completes its actions. That is the
        // fault of the device.
        let over = self.hosts[host].is_excused();
        if !over && there.is_some_and(|there| !there.is_nobodys()) && !service.is_nobodys() {
            self.violated(
                Invariant::Limits,
                format!("{thing} moves from n{} to n{}, where it runs", host + 1, peer + 1),
            );
        }
        self.stats.migrations += 1;
        self.say(|| format!("{thing} goes on on n{}", peer + 1));
        self.checks.moved(host, peer, &thing);
        self.hosts[peer].services.insert(thing, service);
    }

    pub fn agent_done(&mut self, host: usize, boot: u64, serial: u64) {
        if self.hosts[host].boot != boot || !self.hosts[host].up {
            return;
        }
        let Some(mut doing) = self.hosts[host].ops.remove(&serial) else { return };
        let half = self.rng.one_in(2);
        let (kind, thing) = (doing.request.kind, doing.thing());
        if kind == ActionKind::MigrateTo && doing.mode.works() {
            let there = self.hosts[host].services.contains_key(&thing) && self.peer_of(host, &doing).is_some();
            doing.mode = if there { doing.mode } else { Mode::Fails };
        }
        self.take_effect(host, &doing, half, false);
        let now = self.hosts[host].services.get(&thing).map(|service| service.promoted);
        let truth = doing.early.unwrap_or(now);
        // An agent that reports "not installed" about a running service is wrong too.
        let lies = !doing.unrun && (doing.mode == Mode::Lies || (doing.mode == Mode::Missing && looks(kind)));
        if lies && (looks(kind) || kind == ActionKind::Demote) {
            // The agent reports "demoted" for a promoted service, or "not running" for a running one. From here on, the
            // cluster is not responsible for this service.
            self.hosts[host].services.entry(thing).and_modify(|service| service.excused = true);
        }
        let status = match doing.mode {
            _ if doing.unrun => ExecStatus::NotRun,
            Mode::Hangs | Mode::Late => ExecStatus::TimedOut,
            Mode::Fails => ExecStatus::Exited(1),
            Mode::Missing => ExecStatus::Exited(5),
            Mode::Works | Mode::Slow | Mode::Lies | Mode::Half if looks(kind) => ExecStatus::Exited(match truth {
                _ if lies => 7,
                None => 7,
                Some(false) => 0,
                Some(true) => 8,
            }),
            // Promoting or demoting a service that does not run fails.
            Mode::Works | Mode::Slow if matches!(kind, ActionKind::Promote | ActionKind::Demote) && truth.is_none() => {
                ExecStatus::Exited(7)
            }
            // The service has not arrived, so `migrate_from` fails.
            Mode::Works | Mode::Slow if kind == ActionKind::MigrateFrom && truth.is_none() => ExecStatus::Exited(1),
            Mode::Works | Mode::Slow | Mode::Lies | Mode::Half => ExecStatus::Exited(0),
        };
        let proves = doing.request.epoch.is_some()
            && (kind == ActionKind::Stop && status == ExecStatus::Exited(0)
                || kind == ActionKind::Probe && status == ExecStatus::Exited(7));
        let status = if proves && !self.ends_leftover(host, &doing.thing()) { ExecStatus::Lingering } else { status };
        if status == ExecStatus::Lingering {
            self.checks.troubled.insert((host, doing.thing()));
        }
        // The agent reports success although nothing runs, so services that depend on it cannot know better.
        if kind == ActionKind::MigrateFrom {
            // An instance that arrives has read its files on another host.
            self.hosts[host].disk.read.remove(&doing.request.instance.resource);
        }
        if kind == ActionKind::MigrateFrom && truth.is_none() && status == ExecStatus::Exited(0) {
            self.checks.died(host, &doing.thing());
        }
        let line = || format!("n{} ended {kind} {}: {status:?}", host + 1, doing.request.instance);
        if status == ExecStatus::Exited(0) || looks(kind) {
            self.detail(line)
        } else {
            self.say(line)
        }
        if status == ExecStatus::Exited(0) && self.daemon(host, doing.life).is_some() {
            self.took_files(host, &doing);
        }
        let outcome = Outcome { status, output: String::new(), duration: Duration::from_millis(10) };
        if self.daemon(host, doing.life).is_some() {
            self.step(host, [Event::Finished { op: doing.op, outcome }]);
        }
    }

    /// A service ends by itself.
    pub fn service_dies(&mut self, host: usize, thing: &Thing) {
        self.say(|| format!("{thing} dies on n{}", host + 1));
        self.hosts[host].services.remove(thing);
        self.checks.died(host, thing);
        let Some(daemon) = &self.hosts[host].daemon else { return };
        let life = daemon.life;
        let state = &self.states[daemon.seen];
        let is_it = |instance: &InstanceId| {
            let claim = state.claims_of(&instance.resource).find(|(key, _)| key.node == self.hosts[host].name);
            let definition = claim.and_then(|(_, claim)| state.definitions.get(&claim.definition));
            definition.is_some_and(|definition| &thing_at(instance, definition) == thing)
        };
        let watched: Vec<_> = daemon.watched.iter().filter(|instance| is_it(instance)).cloned().collect();
        for instance in watched {
            let delay = self.rng.range(1, 50);
            self.at(delay, What::Died { host, life, instance });
        }
    }
}
