//! Replicated data in the simulated world: a primary takes numbered writes, and replicas follow it or lag.
//!
//! The checkers compare what a replica truly has with what was written. They read no record of the log.

use super::agents::{Thing, thing_at, thing_of};
use super::{BEAT, Sim, What};
use crate::check::Invariant;
use hafen_model::{ActionKind, AgentRequest, ResourceId, Role};
use hafen_reconcile::Event;
use hafen_state::{Command, Membership, STRICT_LEVEL};
use std::collections::BTreeMap;

/// The window of lost writes of docs/safety.md with the times of a schedule, ms: an interval of 3 s, two answers of
/// `promoteIf`, and two monitors of the primary of 3 s each.
const WINDOW: u64 = 15_000;
/// The same for a replica whose node is suspect. The log takes it out of sync at once.
const WINDOW_WHILE_SUSPECT: u64 = 2 * BEAT;

/// The data of all replicated things.
#[derive(Debug, Clone, Default)]
pub struct Databases(BTreeMap<Thing, Database>);

#[derive(Debug, Clone, Default)]
struct Database {
    /// The number of the last write.
    written: u64,
    /// The host that took it.
    writer: Option<usize>,
    replicas: BTreeMap<usize, Replica>,
}

#[derive(Debug, Clone, Default)]
struct Replica {
    /// The number of its last write.
    has: u64,
    lags_until: u64,
    /// While it lags, its `promoteIf` hangs instead of saying no.
    hangs: bool,
    /// For how long it has missed writes while the cluster could notice that, and while its node was suspect, ms.
    missed_ms: u64,
    missed_suspect_ms: u64,
    /// It has missed more writes than the window allows.
    is_stale: bool,
    /// It has writes that an operator has not given up.
    is_protected: bool,
}

impl Database {
    fn replica(&mut self, host: usize) -> &mut Replica {
        self.replicas.entry(host).or_default()
    }
}

impl Replica {
    fn catch_up(&mut self, written: u64) {
        *self = Self { has: written, is_protected: self.is_protected, ..Self::default() };
    }
}

impl Sim {
    /// Lets every primary take one write, and the replicas that reach it follow.
    pub fn write_data(&mut self) {
        let things: Vec<Thing> = self.databases.0.keys().cloned().collect();
        for thing in things {
            if let Some(primary) = self.primary_of(&thing) {
                self.take_write(&thing, primary);
            }
        }
    }

    /// The host whose replica takes writes. Clients reach it only once the log has its promotion.
    fn primary_of(&self, thing: &Thing) -> Option<usize> {
        let state = self.newest();
        for (key, claim) in state.claims.iter().filter(|(_, claim)| claim.role == Role::Promoted) {
            let host = self.host_of(&key.node);
            let machine = &self.hosts[host];
            let is_it =
                state.definitions.get(&claim.definition).is_some_and(|it| thing_at(&key.instance, it) == *thing);
            let runs = machine.services.get(thing).is_some_and(|service| service.promoted && !service.is_nobodys());
            if is_it && runs && claim.is_running() && machine.paused_until <= self.now && machine.outcast.is_none() {
                return Some(host);
            }
        }
        None
    }

    fn take_write(&mut self, thing: &Thing, primary: usize) {
        let is_new_primary = self.database(thing).writer.replace(primary) != Some(primary);
        self.database(thing).written += 1;
        let (written, is_watched) = (self.database(thing).written, self.is_watched(primary));
        for host in 0..self.hosts.len() {
            if host == primary || self.follows(thing, host, primary) {
                self.database(thing).replica(host).catch_up(written);
                continue;
            }
            let member = self.newest().nodes.get(&self.hosts[host].name);
            let is_suspect = member.is_some_and(|node| node.membership != Membership::Online);
            let can_report = self.is_watched(host);
            let replica = self.database(thing).replica(host);
            replica.missed_ms = if is_watched && can_report { replica.missed_ms + BEAT } else { 0 };
            replica.missed_suspect_ms = if is_watched && is_suspect { replica.missed_suspect_ms + BEAT } else { 0 };
            replica.is_stale |= replica.missed_ms > WINDOW || replica.missed_suspect_ms > WINDOW_WHILE_SUSPECT;
            // A replica must have caught up with this very primary.
            replica.is_stale |= is_new_primary && written > 1;
        }
    }

    fn database(&mut self, thing: &Thing) -> &mut Database {
        self.databases.0.entry(thing.clone()).or_default()
    }

    fn follows(&self, thing: &Thing, host: usize, primary: usize) -> bool {
        let replica = self.databases.0.get(thing).and_then(|database| database.replicas.get(&host));
        self.hosts[host].services.contains_key(thing)
            && self.hosts[host].paused_until <= self.now
            && self.linked(primary, host)
            && replica.is_none_or(|replica| replica.lags_until <= self.now)
    }

    /// Whether the cluster can learn from this host without delay. The window of lost writes grows by any other time.
    fn is_watched(&self, host: usize) -> bool {
        let Some(leader) = self.log.leader.filter(|leader| self.has_majority(*leader)) else { return false };
        let machine = &self.hosts[host];
        let member = self.newest().nodes.get(&machine.name).filter(|node| node.membership == Membership::Online);
        let daemon = machine.daemon.as_ref().filter(|daemon| !daemon.node.is_isolated());
        let is_quick = self.hosts.iter().all(|any| any.slow == 0 && any.disk_until <= self.now);
        member.zip(daemon).is_some_and(|(node, daemon)| node.incarnation == daemon.incarnation)
            && self.newest().feature_level >= STRICT_LEVEL
            && self.awake(host)
            && self.awake(leader)
            && self.linked(host, leader)
            && self.linked(leader, host)
            && is_quick
            && self.lossy.is_empty()
            && self.forgetful == 0
    }

    /// Runs a `promoteIf`: a replica catches up if it follows the primary.
    pub fn ask_copy(&mut self, host: usize, life: u64, resource: ResourceId) {
        let Some(thing) = self.thing_of_target(&resource) else { return };
        let follows = self.primary_of(&thing).is_some_and(|primary| self.follows(&thing, host, primary));
        if follows {
            // The primary has taken a write before anybody can have followed it.
            self.write_data();
        }
        let now = self.now;
        let replica = self.database(&thing).replica(host);
        let delay = if replica.hangs && replica.lags_until > now { 3_000 } else { self.rng.range(10, 1_200) };
        let event = Box::new(Event::CopyAnswered { resource, answer: Some(follows) });
        self.at(delay, What::Tell { host, life, event });
    }

    fn thing_of_target(&self, resource: &ResourceId) -> Option<Thing> {
        self.newest().current_definition(resource).map(|(_, definition)| thing_of(resource, &definition.resource))
    }

    /// Makes the replicas of all things lag, wherever they run.
    pub fn lag_replicas(&mut self, ms: u64, hangs: bool) {
        let (hosts, until) = (self.hosts.len(), self.now + ms);
        for database in self.databases.0.values_mut() {
            for host in (0..hosts).filter(|host| database.writer != Some(*host)).collect::<Vec<_>>() {
                let replica = database.replica(host);
                (replica.lags_until, replica.hangs) = (until, hangs);
            }
        }
    }

    /// The hosts that took the last write of each thing.
    pub fn writers(&self) -> Vec<usize> {
        self.databases.0.values().filter_map(|database| database.writer).collect()
    }

    /// Checks that only a current replica is promoted, and that `rejoin` drops no writes behind an operator's back.
    pub fn check_data(&mut self, host: usize, request: &AgentRequest) {
        let Some(daemon) = &self.hosts[host].daemon else { return };
        let granted = self.newest().claim_on(&request.instance.resource, &self.hosts[host].name);
        let granted = granted.and_then(|claim| self.states.get(claim.changed_at.0 as usize));
        let is_promised = [&self.states[daemon.seen], granted.unwrap_or(self.newest())]
            .iter()
            .all(|state| state.spec().is_some_and(|spec| spec.files.has_promote_if(&request.instance.resource)));
        let thing = thing_at(&request.instance, &request.definition);
        if !is_promised || self.hosts.iter().any(|any| any.lied_off.is_some()) || self.hosts[host].is_excused() {
            // From now on its data is what counts.
            if let Some(database) = self.databases.0.get_mut(&thing).filter(|_| request.kind == ActionKind::Promote) {
                database.replica(host).is_stale = false;
            }
            return;
        }
        let written = self.database(&thing).written;
        let Replica { has, is_stale, is_protected, .. } = self.database(&thing).replica(host).clone();
        let rejoins = request.files.as_ref().is_some_and(|files| files.rejoin.is_some());
        if request.kind == ActionKind::Promote && is_stale {
            let what = format!("{} is promoted on n{} with {has} of {written} writes", request.instance, host + 1);
            self.violated(Invariant::Data, what);
        }
        if rejoins && is_protected {
            let what = format!("{} rejoins on n{}, and nobody has given up its writes", request.instance, host + 1);
            self.violated(Invariant::Data, what);
        }
    }

    /// Follows an operator's decision that the log has accepted.
    pub fn note_data_decision(&mut self, command: &Command) {
        let (Command::AcceptLoss { resource, node, .. } | Command::AllowRejoin { resource, node, .. }) = command else {
            return;
        };
        let (Some(thing), host) = (self.thing_of_target(resource), self.host_of(node)) else { return };
        let database = self.database(&thing);
        database.replica(host).is_protected = false;
        if matches!(command, Command::AcceptLoss { .. }) {
            if let Some(writer) = database.writer.filter(|writer| *writer != host) {
                database.replica(writer).is_protected = true;
            }
            database.replica(host).is_stale = false;
        }
    }

    /// An operator accepts the loss for each resource that no online node could be promoted for.
    pub fn accept_losses(&mut self) {
        let state = self.newest().clone();
        let Some(spec) = state.spec().filter(|_| state.feature_level >= STRICT_LEVEL) else { return };
        for resource in state.primaries.keys().filter(|resource| spec.files.has_promote_if(resource)) {
            let eligible = spec.files.of(resource).into_iter().flat_map(|set| set.homes.keys());
            let online: Vec<_> = eligible.filter(|node| state.is_online(node)).collect();
            if let Some(node) =
                online.first().filter(|_| online.iter().all(|it| state.behind(spec, resource, it).is_some()))
            {
                let (resource, node, by) = (resource.clone(), (*node).clone(), "ann".into());
                _ = self.operator(vec![Command::AcceptLoss { resource, node, by, reason: String::new() }]);
            }
        }
    }

    /// An operator gives up the writes of all replicas that have diverged.
    pub fn allow_rejoins(&mut self) {
        let mut commands = Vec::new();
        for (resource, primary) in &self.newest().primaries {
            for node in &primary.diverged {
                commands.push(Command::AllowRejoin {
                    resource: resource.clone(),
                    node: node.clone(),
                    by: "ann".into(),
                });
            }
        }
        if !commands.is_empty() {
            _ = self.operator(commands);
        }
    }
}
