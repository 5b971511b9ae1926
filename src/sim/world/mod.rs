//! The simulated world: one queue of future events, ordered by time, and the true state.
//!
//! `log`, `links`, `machines`, `agents` and `devices` are its parts; `faults` disturbs it; `check` compares the true
//! state with what is allowed. Nodes see only what their own daemon would see.

pub(crate) mod agents;
pub(crate) mod devices;
pub(crate) mod excluded_hosts;
pub(crate) mod forge;
pub(crate) mod links;
pub(crate) mod log;
pub(crate) mod machines;
pub(crate) mod replication;
pub(crate) mod watchdogs;

use super::check::{Checks, Invariant, Violation};
use super::faults::Fault;
use super::rng::Rng;
use super::schedule::{Planned, Schedule};
use crate::faults::recovery::Mend;
use agents::{Mode, Thing};
use devices::Answer;
use forge::Forge;
use hafen_model::*;
use hafen_plan::{self as plan, Graph};
use hafen_reconcile::{Event, ProposalId};
use hafen_state::port::{Applied, ProposeError};
use hafen_state::{Admitted, Command, State};
use log::{Log, Proposer};
use machines::Host;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The wall time at the beginning, ms.
pub const WALL: u64 = 1_000_000_000;
/// The interval of heartbeats, ms. Long enough for a fast simulation, and short enough that no daemon mistakes the gap
/// for a stall of its own.
pub const BEAT: u64 = 400;
/// The time in which the cluster must reach its final state after the last fault, ms. Fencing may be in quarantine, and
/// failures must expire.
const PATIENCE: u64 = 150_000;
/// The additional time if a machine is lost for good, ms. A node that nobody has heard since the start becomes suspect
/// only after this grace period for joins.
const GRACE: u64 = 120_000;
/// How long the cluster must stay in its final state, ms.
const REST: u64 = 1_500;
/// In this percentage of the seeds, the final state is watched for [`LONG_REST`]. In this time, the log may get at most
/// [`IDLE_ENTRIES`].
const LONG_RESTS: u64 = 4;
const LONG_REST: u64 = 12_000;
/// The log entries that an idle cluster may write: ticks, and late repetitions of a leader.
const IDLE_ENTRIES: usize = 8;

#[derive(Debug, Clone)]
pub enum What {
    Beat,
    Look,
    Deliver {
        host: usize,
        life: u64,
    },
    Wake {
        host: usize,
        life: u64,
    },
    Arrive {
        to: usize,
        commands: Vec<Command>,
        term: Option<u64>,
        proposer: Option<Proposer>,
    },
    Stored {
        host: usize,
        upto: usize,
        term: u64,
        synced: bool,
    },
    Answer {
        host: usize,
        life: u64,
        id: ProposalId,
        result: Result<Applied, ProposeError>,
    },
    AgentDone {
        host: usize,
        boot: u64,
        serial: u64,
    },
    ComesUp {
        host: usize,
        boot: u64,
        thing: Thing,
    },
    Died {
        host: usize,
        life: u64,
        instance: InstanceId,
    },
    Tell {
        host: usize,
        life: u64,
        event: Box<Event>,
    },
    PowerOff {
        target: usize,
    },
    FenceDone {
        host: usize,
        life: u64,
        attempt: AttemptId,
        target: usize,
        answer: Answer,
    },
    PowerOn {
        host: usize,
        life: u64,
        attempt: AttemptId,
        target: usize,
    },
    Checked {
        host: usize,
        life: u64,
        device: DeviceId,
        error: Option<String>,
    },
    Report {
        host: usize,
        life: u64,
        number: u64,
        status: CommitStatus,
    },
    Reported {
        host: usize,
        life: u64,
        number: u64,
        status: CommitStatus,
        delivery: Delivery,
    },
    Armed {
        host: usize,
        life: u64,
        facts: WatchdogFacts,
    },
    Fires {
        host: usize,
        boot: u64,
        word: u64,
    },
    Boot {
        host: usize,
        boot: u64,
    },
    Outcast {
        host: usize,
        boot: u64,
    },
    DaemonStart {
        host: usize,
        boot: u64,
    },
    Fault(usize),
    Mend(Mend),
    /// The next step of work on a guest.
    Guest {
        host: usize,
        task: u64,
    },
    Push,
    Heal,
}

impl What {
    /// The host that must be awake for this event. Otherwise the event is delayed until it is.
    fn host(&self) -> Option<usize> {
        match self {
            Self::Deliver { host, .. }
            | Self::Wake { host, .. }
            | Self::Answer { host, .. }
            | Self::AgentDone { host, .. }
            | Self::ComesUp { host, .. }
            | Self::Died { host, .. }
            | Self::Tell { host, .. }
            | Self::Guest { host, .. }
            | Self::FenceDone { host, .. }
            | Self::Stored { host, .. }
            | Self::Armed { host, .. }
            | Self::Reported { host, .. }
            | Self::Checked { host, .. } => Some(*host),
            Self::Arrive { to, .. } => Some(*to),
            Self::Beat
            | Self::Look
            | Self::Report { .. }
            | Self::PowerOff { .. }
            | Self::PowerOn { .. }
            | Self::Boot { .. }
            | Self::Outcast { .. }
            | Self::Fires { .. }
            | Self::DaemonStart { .. }
            | Self::Fault(_)
            | Self::Mend(_)
            | Self::Push
            | Self::Heal => None,
        }
    }
}

/// Numbers about a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats {
    pub faults: u64,
    pub entries: u64,
    pub simulated_ms: u64,
    pub fences: u64,
    pub starts: u64,
    /// Operations on clones with `notify` that ran after their copies had been notified. `reloads` counts reloads in
    /// place.
    pub announced: u64,
    pub reloads: u64,
    pub contradictions: u64,
    /// Services that moved to another host without a stop.
    pub migrations: u64,
}

/// One simulated cluster.
#[derive(Clone)]
pub struct Sim {
    pub rng: Rng,
    pub now: u64,
    pub(super) serial: u64,
    queue: BTreeMap<(u64, u64), What>,
    pub hosts: Vec<Host>,
    pub(super) voter_names: Vec<NodeId>,
    /// When the set of voters last changed.
    pub(super) voters_since: u64,
    /// Directions (from, to) in which no message passes, with the number of faults that block each.
    pub cut: BTreeMap<(usize, usize), usize>,
    /// Directions in which heartbeats pass but requests do not.
    pub tcp_cut: BTreeSet<(usize, usize)>,
    /// Directions in which messages get lost, with the percentage.
    pub lossy: BTreeMap<(usize, usize), u64>,
    /// At least one node is fenced by its watchdog.
    pub(super) watched: bool,
    /// The number of proposals whose answers will still get lost.
    pub forgetful: u32,
    pub log: Log,
    pub forge: Forge,
    pub guests: super::guests::World,
    pub databases: replication::Databases,
    /// Set once a commit of `commits` was made.
    pub manifests: Option<super::commits::Manifests>,
    /// The spec of the next push. `pushed` is the digest of the last one.
    pub spec: Spec,
    pub(super) pushed: Option<Digest>,
    pub states: Vec<Arc<State>>,
    pub(super) graphs: Vec<Option<Arc<Graph>>>,
    pub(super) faults: Vec<Planned>,
    pub checks: Checks,
    pub stats: Stats,
    wrong: Option<Violation>,
    story: Option<Vec<Line>>,
    /// From this time on, all faults and their repairs are over.
    pub(super) calm_at: u64,
    pub(super) healed: bool,
    /// When an operator last did something after the end of the faults.
    pub(super) touched: u64,
    long_rest: bool,
}

/// The importance of a line of the story.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Weight {
    /// Only useful for finding an error in the code.
    Detail,
    /// Intermediate steps: agents, elections and grants.
    Aside,
    /// Events that an operator would report.
    Told,
}

/// A line of the story.
#[derive(Debug, Clone)]
pub struct Line {
    pub at: u64,
    pub text: String,
    pub weight: Weight,
}

impl Sim {
    /// Creates a cluster, switches it on, and pushes its first commit. No fault happens yet. All schedules of the same
    /// cluster use the same random numbers here.
    pub fn new(schedule: &Schedule) -> Self {
        let mut rng = Rng::new(schedule.cluster ^ 0x5EED);
        let mut first = State { feature_level: 1, ..State::default() };
        for name in schedule.spec.nodes.keys() {
            // Nodes are admitted with tokens, which are not simulated.
            first.admitted.insert(name.clone(), Admitted { addresses: Vec::new(), port: 7443 });
        }
        let hosts: Vec<Host> = schedule
            .spec
            .nodes
            .iter()
            .map(|(name, node)| {
                Host::new(name.clone(), node.role.votes(), schedule.levels.get(name).copied(), &mut rng)
            })
            .collect();
        let mut sim = Self {
            rng,
            now: 0,
            serial: 0,
            queue: BTreeMap::new(),
            log: Log::of(hosts.len()),
            voter_names: hosts.iter().filter(|host| host.votes).map(|host| host.name.clone()).collect(),
            voters_since: 0,
            hosts,
            cut: BTreeMap::new(),
            tcp_cut: BTreeSet::new(),
            lossy: BTreeMap::new(),
            forgetful: 0,
            watched: schedule.spec.devices.values().any(FencingDevice::is_watchdog),
            forge: Forge::default(),
            guests: Default::default(),
            databases: Default::default(),
            manifests: None,
            spec: schedule.spec.clone(),
            pushed: None,
            states: vec![Arc::new(first)],
            graphs: vec![None],
            faults: Vec::new(),
            checks: Checks::default(),
            stats: Stats::default(),
            wrong: None,
            story: None,
            calm_at: 0,
            healed: false,
            touched: 0,
            long_rest: false,
        };
        for host in 0..sim.hosts.len() {
            let at = sim.rng.range(0, 500);
            sim.at(at, What::Boot { host, boot: 0 });
        }
        sim.at(0, What::Beat);
        sim.at(1_200, What::Push);
        sim
    }

    /// Starts to carry out the faults of a schedule.
    pub fn follow(&mut self, schedule: &Schedule) {
        self.rng = Rng::new(schedule.seed ^ 0xFA17);
        self.faults = schedule.faults.clone();
        self.stats.faults = schedule.faults.len() as u64;
        self.long_rest = self.rng.percent(LONG_RESTS);
        let now = self.now;
        for (number, planned) in schedule.faults.iter().enumerate() {
            self.at(planned.at.saturating_sub(now), What::Fault(number));
        }
        let last = schedule.faults.iter().map(|planned| planned.at + planned.fault.lasts()).max().unwrap_or(0);
        self.calm_at = last.max(now) + 1_000;
        self.at(self.calm_at - now, What::Heal);
    }

    /// Records the story from now on.
    pub fn tell(&mut self) {
        self.story = Some(Vec::new());
    }
    pub fn story(&self) -> &[Line] {
        self.story.as_deref().unwrap_or_default()
    }
    pub fn say(&mut self, text: impl FnOnce() -> String) {
        if let Some(story) = &mut self.story {
            story.push(Line { at: self.now, text: text(), weight: Weight::Aside });
        }
    }
    pub fn told(&mut self, text: impl FnOnce() -> String) {
        if let Some(story) = &mut self.story {
            story.push(Line { at: self.now, text: text(), weight: Weight::Told });
        }
    }
    pub fn detail(&mut self, text: impl FnOnce() -> String) {
        if let Some(story) = &mut self.story {
            story.push(Line { at: self.now, text: text(), weight: Weight::Detail });
        }
    }
    pub fn violated(&mut self, invariant: Invariant, what: String) {
        self.told(|| format!("VIOLATED {invariant}: {what}"));
        let at = self.now;
        self.wrong.get_or_insert(Violation { at, invariant, what });
    }
    pub fn at(&mut self, delay: u64, what: What) {
        self.serial += 1;
        self.queue.insert((self.now + delay, self.serial), what);
    }
    /// Whether such a command has been sent and may still be committed.
    pub(super) fn is_under_way(&self, is_meant: impl Fn(&Command) -> bool) -> bool {
        let sent = self.queue.values().filter_map(|what| {
            let What::Arrive { commands, .. } = what else { return None };
            Some(commands)
        });
        let written = self.log.slots[self.log.committed..].iter().map(|slot| &slot.entry.commands);
        sent.chain(written).flatten().any(is_meant)
    }
    pub fn newest(&self) -> &Arc<State> {
        self.states.last().expect("there is always the first")
    }
    pub fn host_of(&self, name: &NodeId) -> usize {
        self.hosts.iter().position(|host| &host.name == name).expect("nodes are hosts")
    }
    pub fn is_calm(&self) -> bool {
        self.healed
    }

    /// The graph of a committed state. It is the same for every node, so it is computed only once.
    pub fn graph(&mut self, place: usize) -> Arc<Graph> {
        if let Some(graph) = &self.graphs[place] {
            return Arc::clone(graph);
        }
        let state = &self.states[place];
        let graph = Arc::new(state.spec().map_or_else(Graph::default, |spec| plan::order(spec, state)));
        self.graphs[place] = Some(Arc::clone(&graph));
        graph
    }

    /// Runs until the end: first the faults, then until the cluster has nothing left to do.
    pub fn run(&mut self) -> Result<Stats, Violation> {
        let mut settled: Option<(u64, usize)> = None;
        while let Some(((at, _), what)) = self.queue.pop_first() {
            self.now = at;
            let beat = matches!(what, What::Beat);
            self.happen(what);
            if let Some(wrong) = self.wrong.take() {
                return Err(wrong);
            }
            if !beat || !self.healed || self.now < self.calm_at + 1_000 {
                continue;
            }
            let rest = if self.long_rest { LONG_REST } else { REST };
            let settled_since = settled.filter(|(since, _)| *since >= self.touched);
            match (self.unsettled(), settled_since) {
                (None, None) => settled = Some((self.now, self.states.len())),
                (None, Some((since, states))) if self.now > since + rest => {
                    self.check_rest(self.states.len() - states, IDLE_ENTRIES);
                    self.check_replicas();
                    self.stats.entries = self.states.len() as u64;
                    self.stats.simulated_ms = self.now;
                    return self.wrong.take().map_or_else(|| Ok(self.stats.clone()), Err);
                }
                (None, Some(_)) => {}
                (Some(left), _) if self.now > self.calm_at + self.patience() => {
                    let within = self.patience() / 1_000;
                    self.violated(Invariant::Fixpoint, format!("no rest {within} s after the last fault: {left}"));
                }
                (Some(_), _) => settled = None,
            }
            if let Some(wrong) = self.wrong.take() {
                return Err(wrong);
            }
        }
        Err(Violation { at: self.now, invariant: Invariant::Fixpoint, what: "the queue ran dry".into() })
    }

    fn patience(&self) -> u64 {
        let lost = self.hosts.iter().any(|host| host.stays_off);
        if lost { PATIENCE + GRACE } else { PATIENCE }
    }

    /// Runs until the given time. For scripts. Returns an error if an invariant is broken.
    pub fn run_until(&mut self, until: u64) -> Result<(), Violation> {
        while let Some(entry) = self.queue.first_entry() {
            if entry.key().0 > until {
                break;
            }
            let ((at, _), what) = entry.remove_entry();
            self.now = at;
            self.happen(what);
            if let Some(wrong) = self.wrong.take() {
                return Err(wrong);
            }
        }
        self.now = self.now.max(until);
        Ok(())
    }

    fn happen(&mut self, what: What) {
        if let Some(host) = what.host() {
            let machine = &self.hosts[host];
            // If only the daemon of a host is suspended, its kernel continues: agents end, and the disk works.
            let asleep = match &what {
                What::AgentDone { .. } | What::ComesUp { .. } | What::Stored { .. } => machine.paused_until,
                _ => machine.paused_until.max(machine.stalled_until),
            };
            if asleep > self.now {
                return self.at(asleep - self.now, what);
            }
        }
        match what {
            What::Beat => {
                self.beat();
                self.tick_guests();
                self.write_data();
            }
            What::Guest { task, .. } => self.step_task(task),
            What::Look => self.look(),
            What::Deliver { host, life } => self.deliver(host, life),
            What::Wake { host, life } => self.wake(host, life),
            What::Arrive { to, commands, term, proposer } => self.arrive(to, commands, term, proposer),
            What::Stored { host, upto, term, synced } => self.stored(host, upto, term, synced),
            What::Answer { host, life, id, result } => {
                if !self.answer_task(id, &result) && self.daemon(host, life).is_some() {
                    self.checks.answered(host, id, &result);
                    self.step(host, [Event::Answered { id, result }]);
                }
            }
            What::AgentDone { host, boot, serial } => self.agent_done(host, boot, serial),
            What::ComesUp { host, boot, thing } => self.comes_up(host, boot, &thing),
            What::Died { host, life, instance } => {
                if self.daemon(host, life).is_some() {
                    self.step(host, [Event::Died { instance }]);
                }
            }
            What::Tell { host, life, event } => {
                if self.daemon(host, life).is_some() {
                    self.step(host, [*event]);
                }
            }
            What::PowerOff { target } => self.power_off(target),
            What::FenceDone { host, life, attempt, target, answer } => {
                self.fence_done(host, life, attempt, target, answer);
            }
            What::PowerOn { host, life, attempt, target } => {
                self.power_on(target);
                if self.daemon(host, life).is_some() {
                    self.step(host, [Event::SwitchedOn { attempt, error: None }]);
                }
            }
            What::Checked { host, life, device, error } => {
                if self.daemon(host, life).is_some() {
                    self.step(host, [Event::Checked { device, error }]);
                }
            }
            What::Report { host, life, number, status } => self.reported(host, life, number, status),
            What::Reported { host, life, number, status, delivery } => {
                if self.daemon(host, life).is_some() {
                    self.step(host, [Event::Reported { number, status, delivery, after: None }]);
                }
            }
            What::Armed { host, life, facts } => {
                if self.daemon(host, life).is_some() {
                    self.step(host, [Event::Armed(Ok(facts))]);
                }
            }
            What::Fires { host, boot, word } => self.fires(host, boot, word),
            What::Boot { host, boot } => self.boot(host, boot),
            What::Outcast { host, boot } => self.outcast(host, boot),
            What::DaemonStart { host, boot } => self.start_daemon(host, boot),
            What::Fault(number) => self.fault(number),
            What::Mend(mend) => self.mend(mend),
            What::Push => self.push(),
            What::Heal => self.heal(),
        }
    }

    /// Makes the next action of this kind for a thing go wrong on a host.
    pub fn break_agent(&mut self, host: usize, thing: Thing, kind: ActionKind, mode: Mode) {
        self.hosts[host].broken.insert((thing, kind), mode);
    }

    /// Adds a fault that happens immediately. For scripts.
    pub fn now_happens(&mut self, fault: Fault) {
        self.faults.push(Planned { at: self.now, fault });
        self.fault(self.faults.len() - 1);
    }
}
