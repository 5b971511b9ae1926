//! The faults of the simulated world, and the actions of operators.

pub(crate) mod recovery;

use super::commits::Change;
use super::guests::GuestFault;
use super::schedule::operations_of;
use super::world::{Sim, What};
use crate::world::agents::{Mode, Service, Thing, thing_of};
use hafen_model::*;
use hafen_reconcile::Event;
use hafen_state::deploy::target::spec_to_chunks;
use hafen_state::query::definition_of;
use hafen_state::{Command, FEATURE_LEVEL, Membership, OverrideKind, SECTIONS_LEVEL, Scope};
use recovery::Mend;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// A fault, or an action of an operator. Times in ms.
#[derive(Debug, Clone, PartialEq)]
pub enum Fault {
    Guest(GuestFault),
    Commit(Vec<Change>),
    /// A commit undoes the last one.
    Revert,
    /// An operator runs `hafen rollback`.
    Rollback,
    /// No replica follows its primary. `hangs`: its `promoteIf` does not answer.
    Lags {
        ms: u64,
        hangs: bool,
    },
    /// An operator promotes a replica of each database that has no current one online.
    AcceptLoss,
    /// The starts of a resource fail on all hosts. With `stops`, all its actions do.
    BrokenAgent {
        resource: ResourceId,
        stops: bool,
        ms: u64,
    },
    /// A machine loses its power together with its fencing devices.
    DiesWithDevice {
        host: usize,
        ms: u64,
    },
    /// A commit changes the templates.
    Edition(String),
    /// There is no room for files.
    NoRoom {
        host: usize,
        ms: u64,
    },
    /// The daemon dies, or the machine, after so many steps of its work with files.
    DiesWriting {
        host: usize,
        steps: u32,
        power: bool,
    },
    PowerCut {
        host: usize,
        back: u64,
    },
    /// The power is cut on each host whose copy of a resource with `promoteIf` is the primary at that time.
    PrimaryPowerCut {
        back: u64,
    },
    AllPowerCut {
        back: u64,
    },
    DaemonKilled {
        host: usize,
        back: u64,
    },
    DaemonRestart {
        host: usize,
    },
    Paused {
        host: usize,
        ms: u64,
    },
    Stalled {
        host: usize,
        ms: u64,
    },
    Alone {
        host: usize,
        ms: u64,
    },
    /// No message from `host` reaches `other`. If `both` is set, the other direction is cut too.
    Cut {
        host: usize,
        other: usize,
        both: bool,
        ms: u64,
    },
    /// The hosts whose bit is set in `sides` and the other hosts cannot reach each other.
    Split {
        sides: u64,
        ms: u64,
    },
    /// The host sends messages but receives none.
    Deaf {
        host: usize,
        ms: u64,
    },
    Lossy {
        percent: u64,
        ms: u64,
    },
    Slow {
        host: usize,
        by: u64,
        ms: u64,
    },
    LeaderSteps,
    LostReplies {
        count: u32,
    },
    DiskStalls {
        host: usize,
        ms: u64,
    },
    OldDisk {
        host: usize,
        entries: usize,
        back: u64,
    },
    ClockJumps {
        host: usize,
        ms: i64,
    },
    Dies {
        resource: ResourceId,
    },
    Agent {
        host: usize,
        resource: ResourceId,
        kind: ActionKind,
        mode: Mode,
    },
    /// Requests of the log do not reach the host or leave it, but heartbeats do.
    NoTcp {
        host: usize,
        ms: u64,
    },
    /// No agent can be executed on the hosts whose bit is set in `hosts`, for example because their directory is
    /// missing or the disk is full.
    NoAgents {
        hosts: u64,
        ms: u64,
    },
    Device {
        host: usize,
        mode: Mode,
        ms: u64,
    },
    ByHand {
        host: usize,
        resource: ResourceId,
    },
    /// An admin migrates a running service without telling the cluster.
    MovedByHand {
        host: usize,
        resource: ResourceId,
    },
    /// The machine is set back to a snapshot of its memory and disk that is `ms` old.
    SetBack {
        host: usize,
        ms: u64,
    },
    /// An operator continues the cluster on one node alone. The other nodes come back after `back`.
    Recover {
        host: usize,
        back: u64,
    },
    /// A voter becomes a learner for a while.
    Learner {
        host: usize,
        ms: u64,
    },
    PushParams {
        resource: ResourceId,
    },
    PushRemoval {
        back: u64,
    },
    PushRename,
    PushMax,
    PushClone {
        back: u64,
    },
    /// An operator sets an override, and removes it after `ms`.
    Wish {
        scope: Scope,
        kind: OverrideKind,
        ms: u64,
    },
    Move {
        resource: ResourceId,
        host: usize,
    },
    Cleanup,
    FenceAsked {
        host: usize,
    },
    Leaves {
        host: usize,
    },
    Upgrade {
        host: usize,
    },
}

/// The duration of a fault without an end, ms. Longer than any script.
pub const FOREVER: u64 = 100_000_000;

impl Fault {
    /// The duration of the fault, ms.
    pub fn lasts(&self) -> u64 {
        match self {
            Self::NoRoom { ms, .. }
            | Self::Guest(GuestFault::LibvirtHangs { ms, .. } | GuestFault::Unmounted { ms, .. }) => *ms,
            Self::Lags { ms, .. } | Self::BrokenAgent { ms, .. } | Self::DiesWithDevice { ms, .. } => *ms,
            Self::Commit(_) | Self::Revert | Self::Rollback | Self::AcceptLoss => 0,
            Self::Guest(_) | Self::Edition(_) | Self::DiesWriting { .. } => 0,
            Self::PowerCut { back, .. }
            | Self::PrimaryPowerCut { back }
            | Self::AllPowerCut { back }
            | Self::DaemonKilled { back, .. }
            | Self::OldDisk { back, .. }
            | Self::Recover { back, .. }
            | Self::PushRemoval { back }
            | Self::PushClone { back } => *back,
            Self::Paused { ms, .. }
            | Self::Stalled { ms, .. }
            | Self::Alone { ms, .. }
            | Self::Cut { ms, .. }
            | Self::Split { ms, .. }
            | Self::Deaf { ms, .. }
            | Self::Lossy { ms, .. }
            | Self::Slow { ms, .. }
            | Self::DiskStalls { ms, .. }
            | Self::SetBack { ms, .. }
            | Self::Learner { ms, .. }
            | Self::NoTcp { ms, .. }
            | Self::NoAgents { ms, .. }
            | Self::Device { ms, .. }
            | Self::Wish { ms, .. } => *ms,
            Self::DaemonRestart { .. }
            | Self::LeaderSteps
            | Self::LostReplies { .. }
            | Self::ClockJumps { .. }
            | Self::Dies { .. }
            | Self::Agent { .. }
            | Self::ByHand { .. }
            | Self::MovedByHand { .. }
            | Self::PushParams { .. }
            | Self::PushRename
            | Self::PushMax
            | Self::Move { .. }
            | Self::Cleanup
            | Self::FenceAsked { .. }
            | Self::Leaves { .. }
            | Self::Upgrade { .. } => 0,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let n = |host: &usize| format!("n{}", host + 1);
        let ms = |ms: &u64| if *ms >= FOREVER { String::new() } else { format!(" for {ms} ms") };
        match self {
            Self::PowerCut { host, back } => write!(f, "{} loses its power{}", n(host), ms(back)),
            Self::PrimaryPowerCut { back } => write!(f, "the primary loses its power for {back} ms"),
            Self::AllPowerCut { back } => write!(f, "every node loses its power; they boot after {back} ms"),
            Self::DaemonKilled { host, back } => write!(f, "the daemon of {} is killed for {back} ms", n(host)),
            Self::DaemonRestart { host } => write!(f, "the daemon of {} is restarted", n(host)),
            Self::Paused { host, ms: lasts } => write!(f, "{} stands still{}", n(host), ms(lasts)),
            Self::Stalled { host, ms: lasts } => write!(f, "the daemon of {} stands still{}", n(host), ms(lasts)),
            Self::Alone { host, ms: lasts } => write!(f, "{} loses its network{}", n(host), ms(lasts)),
            Self::Cut { host, other, both: true, ms: lasts } => {
                write!(f, "the link between {} and {} is cut{}", n(host), n(other), ms(lasts))
            }
            Self::Cut { host, other, both: false, ms: lasts } => {
                write!(f, "nothing comes through from {} to {}{}", n(host), n(other), ms(lasts))
            }
            Self::Split { sides, ms: lasts } => {
                write!(f, "the network splits{} (sides {:b})", ms(lasts), sides & 0x1FF)
            }
            Self::Deaf { host, ms: lasts } => write!(f, "{} receives nothing{}", n(host), ms(lasts)),
            Self::Lossy { percent, ms: lasts } => write!(f, "{percent} % of all messages are lost{}", ms(lasts)),
            Self::Slow { host, by, ms: lasts } => write!(f, "the links of {} are {by} ms slower{}", n(host), ms(lasts)),
            Self::LeaderSteps => write!(f, "the leader steps down"),
            Self::LostReplies { count } => write!(f, "the next {count} answers of the log are lost"),
            Self::DiskStalls { host, ms: lasts } => write!(f, "the disk of {} stalls{}", n(host), ms(lasts)),
            Self::OldDisk { host, entries, back } => {
                write!(f, "{} boots after {back} ms from a disk that is {entries} entries older", n(host))
            }
            Self::ClockJumps { host, ms } => write!(f, "the wall clock of {} jumps by {ms} ms", n(host)),
            Self::Dies { resource } => write!(f, "{resource} dies"),
            Self::Agent { host, resource, kind, mode } => {
                write!(f, "the next {kind} of {resource} on {} will {mode}", n(host))
            }
            Self::NoTcp { host, ms: lasts } => write!(f, "the TCP port of {} is closed{}", n(host), ms(lasts)),
            Self::NoAgents { hosts, ms: lasts } => {
                let bare: Vec<_> = (0..9).filter(|host| (hosts >> host) & 1 == 1).map(|host| n(&host)).collect();
                write!(f, "no agent can be run on {}{}", bare.join(", "), ms(lasts))
            }
            Self::Device { host, mode, ms: lasts } => write!(f, "the devices of {} {mode}{}", n(host), ms(lasts)),
            Self::ByHand { host, resource } => write!(f, "somebody starts {resource} on {} by hand", n(host)),
            Self::MovedByHand { host, resource } => write!(f, "somebody moves {resource} to {} by hand", n(host)),
            Self::SetBack { host, ms } => write!(f, "a snapshot of {} is made, and restored after {ms} ms", n(host)),
            Self::Recover { host, back } => {
                write!(f, "{} is made to go on alone; the others are gone{}", n(host), ms(back))
            }
            Self::Learner { host, ms: lasts } => write!(f, "{} does not vote{}", n(host), ms(lasts)),
            Self::PushParams { resource } => write!(f, "git changes a parameter of {resource}"),
            Self::PushRemoval { back } => write!(f, "git removes web, for {back} ms"),
            Self::PushRename => write!(f, "git renames web"),
            Self::PushMax => write!(f, "git allows one more copy of each clone"),
            Self::PushClone { back } => write!(f, "git makes a clone of web, for {back} ms"),
            Self::Wish { scope, kind, ms: lasts } => write!(f, "{}{}", Wished(scope, kind), ms(lasts)),
            Self::Guest(fault) => write!(f, "the guest meets {fault:?}"),
            Self::Commit(changes) => write!(f, "a commit has the changes {changes:?}"),
            Self::Revert => write!(f, "a commit undoes the last one"),
            Self::Rollback => write!(f, "an operator rolls back"),
            Self::Lags { ms: lasts, hangs: false } => write!(f, "the replicas lag{}", ms(lasts)),
            Self::Lags { ms: lasts, hangs: true } => write!(f, "the replicas hang{}", ms(lasts)),
            Self::AcceptLoss => write!(f, "an operator accepts the loss of writes"),
            Self::BrokenAgent { resource, stops, ms: lasts } => {
                write!(f, "every {} of {resource} fails{}", if *stops { "action" } else { "start" }, ms(lasts))
            }
            Self::DiesWithDevice { host, ms: lasts } => {
                write!(f, "{} and its devices lose their power{}", n(host), ms(lasts))
            }
            Self::Edition(text) => write!(f, "the templates say `{text}`"),
            Self::NoRoom { host, ms } => write!(f, "{} has no room for files for {ms} ms", n(host)),
            Self::DiesWriting { host, steps, .. } => write!(f, "{} will die after {steps} steps with files", n(host)),
            Self::Move { resource, host } => write!(f, "{resource} is moved to {}", n(host)),
            Self::Cleanup => write!(f, "failures are cleaned up"),
            Self::FenceAsked { host } => write!(f, "somebody asks for {} to be fenced", n(host)),
            Self::Leaves { host } => write!(f, "{} is asked to leave", n(host)),
            Self::Upgrade { host } => write!(f, "{} gets a newer program", n(host)),
        }
    }
}

/// Shows an override in the wording of the story.
struct Wished<'a>(&'a Scope, &'a OverrideKind);

impl fmt::Display for Wished<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Scope::Cluster => write!(f, "the cluster ")?,
            Scope::Node(node) => write!(f, "{node} ")?,
            Scope::Resource(resource) => write!(f, "{resource} ")?,
        }
        match self.1 {
            OverrideKind::Drain => write!(f, "is drained"),
            OverrideKind::Maintenance => write!(f, "is in maintenance"),
            OverrideKind::Ban { node } => write!(f, "is kept off {node}"),
            OverrideKind::Stop => write!(f, "is to be stopped"),
            OverrideKind::Disarm => write!(f, "lets its watchdog go"),
            OverrideKind::Suspend => write!(f, "follows no other commit"),
            OverrideKind::Move { to } => write!(f, "is moved to {to}"),
            OverrideKind::Shutdown => write!(f, "goes down"),
            OverrideKind::Fence | OverrideKind::TestFence { .. } => write!(f, "is to be fenced"),
        }
    }
}

/// The group of a resource, or the resource itself if it has none. Only whole groups can be moved.
fn whole(spec: &Spec, resource: &ResourceId) -> ResourceId {
    let group = spec.groups.iter().find(|(_, group)| group.members.contains(resource));
    group.map_or_else(|| resource.clone(), |(name, _)| name.clone())
}

impl Sim {
    /// Carries out a planned fault.
    pub fn fault(&mut self, number: usize) {
        let fault = self.faults[number].fault.clone();
        self.told(|| format!("-- {fault}"));
        match fault {
            Fault::PowerCut { host, back } => self.cut_power(host, back),
            Fault::PrimaryPowerCut { back } => {
                for host in self.writers() {
                    self.cut_power(host, back);
                }
            }
            Fault::Commit(changes) => self.commit_changes(&changes),
            Fault::Revert => self.revert(),
            Fault::Rollback => self.roll_back(),
            Fault::Lags { ms, hangs } => self.lag_replicas(ms, hangs),
            Fault::AcceptLoss => self.accept_losses(),
            Fault::BrokenAgent { resource, stops, ms } => self.break_agent_everywhere(&resource, stops, ms),
            Fault::DiesWithDevice { host, ms } => {
                self.hosts[host].device = Mode::Fails;
                self.at(ms, What::Mend(Mend::Device(host)));
                self.cut_power(host, ms);
            }
            Fault::AllPowerCut { back } => {
                for host in 0..self.hosts.len() {
                    let late = self.rng.range(0, 2_000);
                    self.cut_power(host, back + late);
                }
            }
            Fault::DaemonKilled { host, back } => {
                if self.hosts[host].daemon.is_some() {
                    self.kill_daemon(host);
                    let boot = self.hosts[host].boot;
                    self.at(back, What::DaemonStart { host, boot });
                }
            }
            Fault::DaemonRestart { host } => self.tell_daemon(host, Event::Restart),
            Fault::Paused { host, ms } => self.hosts[host].paused_until = self.now + ms,
            Fault::Stalled { host, ms } => self.hosts[host].stalled_until = self.now + ms,
            Fault::Alone { host, ms } => self.sever(ms, |a, b| a == host || b == host),
            Fault::Cut { host, other, both, ms } => {
                self.sever(ms, |a, b| (a, b) == (host, other) || (both && (b, a) == (host, other)));
            }
            Fault::Split { sides, ms } => self.sever(ms, |a, b| (sides >> a) & 1 != (sides >> b) & 1),
            Fault::Deaf { host, ms } => self.sever(ms, |_, b| b == host),
            Fault::Lossy { percent, ms } => {
                let pairs = self.pairs();
                self.lossy = pairs.map(|pair| (pair, percent)).collect();
                self.at(ms, What::Mend(Mend::Lossy));
            }
            Fault::Slow { host, by, ms } => {
                self.hosts[host].slow = by;
                self.at(ms, What::Mend(Mend::Slow(host)));
            }
            Fault::LeaderSteps => self.drop_leader(),
            Fault::LostReplies { count } => self.forgetful = count,
            Fault::DiskStalls { host, ms } => self.hosts[host].disk_until = self.now + ms,
            Fault::OldDisk { host, entries, back } => {
                self.cut_power(host, back);
                self.swap_disk(host, entries);
            }
            Fault::ClockJumps { host, ms } => {
                let machine = &mut self.hosts[host];
                machine.wall_off += ms;
                machine.wall_ahead = machine.wall_ahead.max(machine.wall_off);
            }
            Fault::Dies { resource } => {
                if let Some(thing) = self.thing(&resource) {
                    let runs = |host: &usize| self.hosts[*host].services.contains_key(&thing);
                    let running: Vec<usize> = (0..self.hosts.len()).filter(runs).collect();
                    if !running.is_empty() {
                        let host = *self.rng.pick(&running);
                        self.service_dies(host, &thing);
                    }
                }
            }
            Fault::Agent { host, resource, kind, mode } => {
                if let Some(thing) = self.thing(&resource) {
                    self.break_agent(host, thing, kind, mode);
                }
            }
            Fault::NoTcp { host, ms } => {
                let pairs: Vec<_> = self.pairs().filter(|(a, b)| *a == host || *b == host).collect();
                self.tcp_cut.extend(pairs.iter().copied());
                self.at(ms, What::Mend(Mend::Tcp(pairs)));
            }
            Fault::NoAgents { hosts, ms } => {
                for (_, host) in self.hosts.iter_mut().enumerate().filter(|(place, _)| (hosts >> place) & 1 == 1) {
                    host.bare_until = host.bare_until.max(self.now + ms);
                }
            }
            Fault::Device { host, mode, ms } => {
                self.hosts[host].device = mode;
                self.at(ms, What::Mend(Mend::Device(host)));
            }
            Fault::ByHand { host, resource } => self.start_by_hand(host, &resource),
            Fault::MovedByHand { host, resource } => self.move_by_hand(&resource, host),
            Fault::SetBack { host, ms } => self.copy_machine(host, ms),
            Fault::Recover { host, back } => self.recover(host, back),
            Fault::Learner { host, ms } => {
                if self.hosts[host].votes && self.set_vote(host, false) {
                    self.at(ms, What::Mend(Mend::Vote(host)));
                }
            }
            Fault::PushParams { resource } => {
                let stamp = self.now.to_string();
                if let Some(resource) = self.spec.resources.get_mut(&resource) {
                    resource.params.insert("size".into(), stamp);
                }
                self.push();
            }
            Fault::PushRemoval { back } => {
                if let Some(old) = self.take_web() {
                    self.at(back, What::Mend(Mend::Add("web".into(), Box::new(old))));
                    self.push();
                }
            }
            Fault::PushRename => {
                if let Some(old) = self.take_web() {
                    self.spec.resources.insert("site".into(), old);
                    self.push();
                }
            }
            // Skip this below that feature level: older programs apply the limit under which the copies were granted.
            Fault::PushMax if self.newest().feature_level < SECTIONS_LEVEL => {}
            Fault::PushMax => {
                self.spec.clones.values_mut().filter_map(|clone| clone.max.as_mut()).for_each(|max| *max += 1);
                self.push();
            }
            Fault::PushClone { back } => {
                if self.spec.resources.contains_key("web") && !self.spec.clones.contains_key("webs") {
                    let mut clone = self
                        .spec
                        .clones
                        .get("ms")
                        .cloned()
                        .unwrap_or_else(|| super::build::Builder::new(&[]).cloned("c", "web").clone());
                    (clone.resource, clone.promotable, clone.notify) = ("web".into(), None, false);
                    self.spec.clones.insert("webs".into(), clone);
                    self.push();
                    self.at(back, What::Mend(Mend::Unclone));
                }
            }
            Fault::Wish { scope, kind, ms } => {
                let scope = match scope {
                    Scope::Resource(name) => Scope::Resource(whole(&self.spec, &name)),
                    Scope::Cluster | Scope::Node(_) => scope,
                };
                if self.override_now(scope.clone(), kind.clone()) {
                    self.at(ms, What::Mend(Mend::Lift(scope, kind)));
                }
            }
            Fault::Guest(fault) => self.hit_guest(fault),
            Fault::Edition(text) => {
                super::files::edit(&mut self.spec, &text);
                self.push();
            }
            Fault::NoRoom { host, ms } => self.hosts[host].disk.full_until = self.now + ms,
            Fault::DiesWriting { host, steps, power } => {
                let disk = &mut self.hosts[host].disk;
                (disk.memory.steps_left, disk.cuts_power) = (Some(steps), power);
            }
            Fault::Move { resource, host } => {
                let (name, to) = (whole(&self.spec, &resource), self.hosts[host].name.clone());
                _ = self.override_now(Scope::Resource(name), OverrideKind::Move { to });
            }
            Fault::Cleanup => self.cleanup(),
            Fault::FenceAsked { host } => {
                let node = self.hosts[host].name.clone();
                if self.newest().feature_level < SECTIONS_LEVEL {
                    _ = self.override_now(Scope::Node(node), OverrideKind::Fence);
                } else {
                    let (boot, by, reason) = (self.boot_seen(host), "ann".into(), "a test".into());
                    let order = Command::FenceBoot { node, boot, test: None, by, reason, expires_ms: None };
                    _ = self.operator(vec![order]);
                }
            }
            Fault::Leaves { host } => self.tell_daemon(host, Event::Stop),
            Fault::Upgrade { host } => {
                self.hosts[host].level = FEATURE_LEVEL;
                self.tell_daemon(host, Event::Restart);
            }
        }
    }

    fn break_agent_everywhere(&mut self, resource: &ResourceId, stops: bool, ms: u64) {
        let Some(thing) = self.first_thing(resource) else { return };
        let all = [ActionKind::Start, ActionKind::Stop, ActionKind::Monitor, ActionKind::Probe];
        for host in &mut self.hosts {
            for kind in if stops { &all[..] } else { &all[..1] } {
                host.always.insert((thing.clone(), *kind), Mode::Fails);
            }
        }
        self.at(ms, What::Mend(Mend::Agent(thing)));
    }

    fn tell_daemon(&mut self, host: usize, event: Event) {
        if self.awake(host) {
            self.step(host, [event]);
        }
    }

    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let count = self.hosts.len();
        (0..count).flat_map(move |a| (0..count).filter(move |b| a != *b).map(move |b| (a, b)))
    }

    fn sever(&mut self, ms: u64, which: impl Fn(usize, usize) -> bool) {
        let pairs: Vec<_> = self.pairs().filter(|(a, b)| which(*a, *b)).collect();
        pairs.iter().for_each(|pair| *self.cut.entry(*pair).or_default() += 1);
        self.at(ms, What::Mend(Mend::Cut(pairs)));
    }

    pub(super) fn cut_power(&mut self, host: usize, back: u64) {
        if self.hosts[host].up {
            self.crash(host);
            let boot = self.hosts[host].boot;
            self.at(back, What::Boot { host, boot });
        }
    }

    /// The [`Thing`] that a resource of the next push runs.
    pub fn thing(&self, name: &ResourceId) -> Option<Thing> {
        self.spec.resources.get(name).map(|resource| thing_of(name, resource))
    }

    fn start_by_hand(&mut self, host: usize, resource: &ResourceId) {
        let Some(thing) = self.thing(resource) else { return };
        let Some(params) = definition_of(&self.spec, resource).map(Arc::new) else { return };
        // The cluster never probes a witness, so it could not find the service there.
        let asked = self.spec.nodes.get(&self.hosts[host].name).is_some_and(|node| node.role != NodeRole::Witness);
        if self.hosts[host].up && asked {
            let begun = Service { promoted: false, params, excused: false, by_hand: Some(self.now), moved: None };
            self.hosts[host].services.entry(thing).or_insert(begun);
        }
    }

    /// An admin migrates a running service without telling the cluster.
    fn move_by_hand(&mut self, resource: &ResourceId, to: usize) {
        let Some(thing) = self.thing(resource) else { return };
        let movable = self.spec.resources.get(resource).is_some_and(|resource| resource.migratable);
        let state = self.newest();
        // The cluster does not probe a node that has no running daemon or must not run resources.
        let looked_at = |host: usize| {
            let name = &self.hosts[host].name;
            let node = state.nodes.get(name).filter(|node| node.membership == Membership::Online);
            let here = node.is_some_and(|node| node.incarnation.boot == self.boot_id(host));
            let role = self.spec.nodes.get(name).is_some_and(|node| node.role.runs_resources());
            here && role && self.awake(host) && self.hosts[host].outcast.is_none()
        };
        let busy = |host: usize| self.hosts[host].ops.values().any(|doing| doing.thing() == thing);
        let there: Vec<usize> =
            (0..self.hosts.len()).filter(|host| self.hosts[*host].services.contains_key(&thing)).collect();
        let [from] = there[..] else { return };
        let able = movable && from != to && looked_at(from) && looked_at(to) && !busy(from) && !busy(to);
        let claimed = state.claims_of(resource).all(|(key, claim)| {
            key.node == self.hosts[from].name && claim.is_running() && key.instance.number.is_none()
        });
        if !able || !claimed || state.feature_level < SECTIONS_LEVEL || !self.linked(from, to) {
            return;
        }
        if let Some(service) = self.hosts[from].services.remove(&thing) {
            let moved = Some(self.now.max(self.hosts[from].bare_until));
            self.hosts[to].services.insert(thing.clone(), Service { moved, ..service });
            self.checks.moved(from, to, &thing);
            self.checks.died(from, &thing);
        }
    }

    fn take_web(&mut self) -> Option<Resource> {
        let old = self.spec.resources.remove("web")?;
        self.spec.orders.remove("db-web");
        self.spec.colocations.remove("web-with-db");
        self.spec.clones.remove("webs");
        Some(old)
    }

    fn override_now(&mut self, scope: Scope, kind: OverrideKind) -> bool {
        let (by, reason) = ("ann".into(), "a test".into());
        self.operator(vec![Command::SetOverride { scope, kind, by, reason, expires_ms: None }])
    }

    /// Removes the chosen overrides. False: no leader received the commands.
    pub(super) fn clear_overrides(&mut self, which: impl Fn(&Scope, &OverrideKind) -> bool) -> bool {
        let chosen = self.newest().overrides.iter().filter(|(_, o)| which(&o.scope, &o.kind)).map(|(id, _)| *id);
        let commands: Vec<_> = chosen.map(|id| Command::ClearOverride { id, by: "ann".into() }).collect();
        commands.is_empty() || self.operator(commands)
    }

    pub(super) fn cleanup(&mut self) {
        self.touched = self.now + 500;
        let mut commands = vec![Command::ClearFailures { resource: None, node: None, by: "ann".into() }];
        commands.extend(self.scores());
        _ = self.operator(commands);
    }

    /// Pushes the current content of git as a new commit. Repeats this until the cluster follows it.
    pub fn push(&mut self) {
        for resource in self.spec.resources.values_mut() {
            operations_of(resource);
        }
        super::files::renew(&mut self.spec);
        self.drop_refused_commits();
        let (digest, chunks) = spec_to_chunks(&self.spec);
        self.pushed = Some(digest);
        let total = chunks.len() as u32;
        let parent = self.newest().target.as_ref().map(|target| target.revision.clone());
        let chunk = |(number, bytes)| Command::SpecChunk { digest, number: number as u32, total, bytes };
        let mut commands: Vec<Command> = chunks.into_iter().enumerate().map(chunk).collect();
        let revision = Revision::new(format!("{:010x}{:030x}", self.serial, 0));
        commands.extend(self.scores());
        let current = self.newest().target.as_ref().is_some_and(|target| target.spec == digest);
        // Do not push if the cluster already follows this content, or has returned from it.
        if current || self.newest().rollout.hold_on(&self.spec).is_some() {
            return;
        }
        commands.push(Command::SetTarget { revision, parent, spec: digest, by: "ann".into() });
        if self.spec.files.is_empty() || self.newest().feature_level >= hafen_state::SECTIONS_LEVEL {
            _ = self.operator(commands);
        }
        // The push may get lost with its leader, or another push may replace it. So check again later, and push again
        // if necessary.
        self.at(1_000, What::Push);
    }

    /// The promotion scores that the agents of promotable resources report for each node.
    pub fn scores(&self) -> Vec<Command> {
        let nodes = self.newest().nodes.keys().enumerate();
        let score = |(place, node): (usize, &NodeId)| Command::SetAttribute {
            node: node.clone(),
            boot: None,
            name: "master-drbd".into(),
            value: Some((10 + place).to_string()),
        };
        nodes.map(score).collect()
    }

    pub fn members(&self, membership: Membership) -> BTreeMap<&NodeId, Option<Membership>> {
        let state = self.newest();
        let of = |host: &'_ crate::world::machines::Host| state.nodes.get(&host.name).map(|node| node.membership);
        let there = self.hosts.iter().filter(|host| !host.stays_off && host.outcast.is_none());
        there.map(|host| (&host.name, of(host))).filter(|(_, is)| *is != Some(membership)).collect()
    }
}
