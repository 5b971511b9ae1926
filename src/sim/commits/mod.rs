//! Clusters whose manifests keep changing: commits that rename, regroup, remove and revert, alone and combined, during
//! maintenances and with the automatic rollback. `pg` is a replicated database, and `shop` a group.

#[cfg(test)]
mod tests;

use super::build::Builder;
use super::check::Invariant;
use super::faults::Fault;
use super::rng::Rng;
use super::schedule::{CLUSTERS, FIRST, Planned, Schedule, fault, operations_of};
use super::world::Sim;
use crate::world::agents::thing_of;
use hafen_files::{facts, survey};
use hafen_model::*;
use hafen_plan::{Allowed, Proposal, check_target};
use hafen_state::{Command, OverrideKind, Scope};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The number of different clusters of this kind.
const KINDS: u64 = 12;
/// By this time, ms, the database has a primary and a replica that is in sync.
const IN_SYNC: u64 = FIRST + 2_500;
/// The services of the cluster, by the parameter that they keep under every name.
const DATABASE: &str = "/run/pg";
const MEMBERS: [&str; 2] = ["/run/app", "/run/vip"];
const LONER: &str = "/run/cron";
const LONER_CONF: &str = "/etc/cron.conf";

/// One change in a commit. Each one toggles, so that any number of them can follow each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    RenameDatabase,
    RenameClone,
    RenameGroup,
    RenameMember,
    RenameLoner,
    /// The last member leaves the group, or joins it again.
    Regroup,
    RemoveLoner,
    RemoveDatabase,
    /// The database loses its `promoteIf` and `rejoin`, or gets them back.
    DropPromoteIf,
    Parameters,
    /// More services than a commit may stop come or go.
    AddServices,
}

impl Change {
    const ALL: [Self; 11] = [
        Self::RenameDatabase,
        Self::RenameClone,
        Self::RenameGroup,
        Self::RenameMember,
        Self::RenameLoner,
        Self::Regroup,
        Self::RemoveLoner,
        Self::RemoveDatabase,
        Self::DropPromoteIf,
        Self::Parameters,
        Self::AddServices,
    ];
}

/// The manifests: what every commit keeps, and which changes are in effect.
#[derive(Debug, Clone)]
pub struct Manifests {
    base: Spec,
    changes: Vec<Change>,
    /// The changes that were in effect before the last commit.
    previous: Vec<Change>,
}

impl Manifests {
    fn new(spec: &Spec) -> Self {
        let mut base = spec.clone();
        (base.resources, base.groups, base.clones, base.locations, base.files) = Default::default();
        Self { base, changes: Vec::new(), previous: Vec::new() }
    }

    fn has(&self, change: Change) -> bool {
        self.changes.iter().filter(|made| **made == change).count() % 2 == 1
    }

    fn name(&self, change: Change, names: [&'static str; 2]) -> &'static str {
        names[usize::from(self.has(change))]
    }

    fn spec(&self) -> Spec {
        let mut b = Builder { spec: self.base.clone() };
        let app = self.name(Change::RenameMember, ["app", "store"]);
        add(&mut b, app, MEMBERS[0]).params.insert("size".into(), self.name(Change::Parameters, ["1", "2"]).into());
        add(&mut b, "vip", MEMBERS[1]);
        let members = if self.has(Change::Regroup) { vec![app] } else { vec![app, "vip"] };
        b.group(self.name(Change::RenameGroup, ["shop", "market"]), &members);
        if !self.has(Change::RemoveLoner) {
            add(&mut b, self.name(Change::RenameLoner, ["cron", "jobs"]), LONER);
        }
        for name in ["extra1", "extra2", "extra3"].into_iter().filter(|_| self.has(Change::AddServices)) {
            add(&mut b, name, &format!("/run/{name}"));
        }
        if !self.has(Change::RemoveDatabase) {
            self.add_database(&mut b);
        }
        b.spec.files = Arc::new(self.files(&b.spec));
        b.spec
    }

    /// The `promoteIf` and `rejoin` of the database, and a Files document with the configuration of the lone service.
    fn files(&self, spec: &Spec) -> FileSets {
        let mut all = facts(spec, &BTreeMap::new());
        for (name, resource) in &spec.resources {
            let homes = all.services[name].homes.iter().map(|node| (node.clone(), Vec::new())).collect();
            let thing = thing_of(name, resource);
            if *thing == *DATABASE && !self.has(Change::DropPromoteIf) {
                let (promote_if, rejoin) = (Some(vec!["in-sync".into()]), Some(vec!["rejoin".into()]));
                all.sets
                    .insert(name.into(), FileSet { promotable: true, promote_if, rejoin, homes, ..FileSet::default() });
            } else if *thing == *LONER {
                all.templates.insert("conf".into(), format!("pid=/run/{name}.pid\n"));
                let files =
                    [(LONER_CONF.into(), FileSource { template: "conf".into(), ..FileSource::default() })].into();
                let (parts, service) = (vec![FilePart { files, ..FilePart::default() }], Some(name.clone()));
                let set = FileSet { parts, service, homes, on_change: OnChange::Ignore, ..FileSet::default() };
                all.sets.insert(SetId::Files(format!("{name}-conf")), set);
            }
        }
        assert!(survey(&mut all).values().all(Result::is_ok), "the template is right");
        if all.is_empty() { FileSets::default() } else { all }
    }

    fn add_database(&self, b: &mut Builder) {
        let (name, pair) =
            (self.name(Change::RenameDatabase, ["pg", "orders"]), self.name(Change::RenameClone, ["pgs", "pair"]));
        add(b, name, DATABASE).agent = AgentRef::Ocf { provider: "test".into(), name: "Db".into() };
        let clone = b.cloned(pair, name);
        (clone.max, clone.promotable) = (Some(2), Some(Promotable { max: 1, per_node: 1 }));
        let on =
            |nodes: &[&str]| Location::new(pair, NodeSelector::Names(nodes.iter().map(|it| (*it).into()).collect()));
        let role =
            Location { role: Some(Role::Promoted), strength: Strength::Preferred, weight: 10, ..on(&["n1", "n2"]) };
        let first = Location { weight: 5, nodes: on(&["n1"]).nodes, ..role.clone() };
        b.spec.locations = [("nodes".into(), on(&["n1", "n2"])), ("role".into(), role), ("first".into(), first)].into();
    }
}

fn add<'b>(b: &'b mut Builder, name: &str, thing: &str) -> &'b mut Resource {
    let resource = b.resource(name);
    resource.params.insert("state".into(), thing.into());
    operations_of(resource);
    resource
}

fn cluster(kind: u64) -> Spec {
    let names = ["n1", "n2", "n3", "n4", "n5"];
    let mut base = Builder::new(&names[..if kind.is_multiple_of(3) { 5 } else { 3 }]).spec;
    (base.cluster.fencing.timeout, base.cluster.fencing.max_fences) = (Duration::from_secs(5), 10);
    base.cluster.max_removals = 2;
    for device in base.devices.values_mut() {
        device.check = Duration::from_secs(5);
    }
    if kind % 2 == 1 {
        let (deadline, stable) = (Duration::from_secs(2 + kind / 2), Duration::from_secs(1));
        base.cluster.confirmation = Some(Confirmation { deadline, stable, by: ConfirmedBy::Health });
    }
    Manifests::new(&base).spec()
}

pub fn schedule(seed: u64) -> Schedule {
    let mut rng = Rng::new(seed);
    let kind = rng.range(0, KINDS);
    let (spec, levels) = (cluster(kind), BTreeMap::new());
    let (mut at, mut faults) = (IN_SYNC, Vec::new());
    for _ in 0..rng.range(1, 6) {
        at += rng.range(50, 3_000);
        for (after, fault) in episode(&spec, &mut rng) {
            faults.push(Planned { at: at + after, fault });
        }
    }
    Schedule { seed, cluster: 3 * CLUSTERS + kind, early: false, spec, levels, faults }
}

fn commit(rng: &mut Rng) -> Fault {
    Fault::Commit((0..rng.range(1, 4)).map(|_| *rng.pick(&Change::ALL)).collect())
}

/// A few faults that belong together, each with its delay in ms.
fn episode(spec: &Spec, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let (hosts, soon) = (spec.nodes.len(), rng.range(100, 4_000));
    let resource = ResourceId::new(*rng.pick(&["pg", "pgs", "shop", "app", "vip", "cron"]));
    let wish = |scope, kind, rng: &mut Rng| Fault::Wish { scope, kind, ms: rng.range(3_000, 14_000) };
    match rng.range(0, 12) {
        0 | 1 => lose_primary(hosts, rng),
        2 => vec![(0, wish(Scope::Resource(resource), OverrideKind::Maintenance, rng)), (soon, commit(rng))],
        3 => vec![(0, wish(Scope::Resource(resource), OverrideKind::Stop, rng)), (soon, commit(rng))],
        4 => vec![(0, wish(Scope::Cluster, OverrideKind::Maintenance, rng)), (soon, commit(rng))],
        5 => vec![(0, commit(rng)), (soon, if rng.one_in(2) { Fault::Revert } else { Fault::Rollback })],
        6 => {
            let broken = Fault::BrokenAgent { resource: "app".into(), stops: false, ms: rng.range(8_000, 14_000) };
            let other = *rng.pick(&Change::ALL);
            vec![(0, broken), (50, Fault::Commit(vec![Change::Parameters, other]))]
        }
        7 => {
            let ms = rng.range(4_000, 14_000);
            let broken = |name: &str| Fault::BrokenAgent { resource: name.into(), stops: true, ms };
            vec![(0, broken("cron")), (soon, broken(rng.pick::<&str>(&["cron", "app"])))]
        }
        8 => vec![(0, commit(rng))],
        _ => match fault(spec, &BTreeMap::new(), hosts, rng) {
            // These change the manifests of other clusters.
            Fault::PushParams { .. } | Fault::PushMax => vec![(0, commit(rng))],
            other => vec![(0, other)],
        },
    }
}

/// A replica falls behind in one of several ways. Then the primary is lost, or a commit stops it.
fn lose_primary(hosts: usize, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let long = rng.range(1_000, 22_000);
    let ms = long + rng.range(3_000, 8_000);
    let mut faults = match rng.range(0, 5) {
        0 => vec![(0, Fault::Cut { host: 0, other: 1, both: true, ms })],
        1 => vec![
            (0, Fault::Alone { host: 1, ms: long }),
            (0, Fault::Device { host: 1, mode: crate::world::agents::Mode::Fails, ms: long }),
        ],
        2 => vec![(0, Fault::Commit(vec![Change::DropPromoteIf])), (long, Fault::Commit(vec![Change::DropPromoteIf]))],
        3 => vec![(0, Fault::Move { resource: "pgs".into(), host: 1 })],
        _ => Vec::new(),
    };
    faults.push((rng.range(0, 2_000), Fault::Lags { ms, hangs: rng.one_in(3) }));
    let back = rng.range(3_000, 12_000);
    let end = match rng.range(0, 6) {
        0 => Fault::Commit(vec![Change::RenameDatabase]),
        1 => Fault::DiesWithDevice { host: rng.below(hosts.min(2)), ms: back },
        2 => Fault::Dies { resource: "pg".into() },
        _ => Fault::PrimaryPowerCut { back },
    };
    faults.push((long + rng.range(50, 1_500), end));
    if rng.one_in(2) {
        faults.push((long + rng.range(3_000, 6_000), Fault::AcceptLoss));
    }
    faults
}

impl Sim {
    /// Pushes a commit with these changes.
    pub fn commit_changes(&mut self, changes: &[Change]) {
        let mut next = self.manifests.clone().unwrap_or_else(|| Manifests::new(&self.spec));
        next.previous.clone_from(&next.changes);
        next.changes.extend(changes);
        self.push_manifests(next);
    }

    /// Pushes a commit that undoes the last one.
    pub fn revert(&mut self) {
        let Some(mut next) = self.manifests.clone() else { return };
        std::mem::swap(&mut next.changes, &mut next.previous);
        self.push_manifests(next);
    }

    /// The operator gives up a commit that the cluster refuses.
    fn push_manifests(&mut self, next: Manifests) {
        let spec = next.spec();
        if self.passes_gate(&spec) {
            (self.spec, self.manifests) = (spec, Some(next));
            self.push();
        }
    }

    fn passes_gate(&mut self, spec: &Spec) -> bool {
        let proposal = Proposal { spec, allowed: Allowed { held: false, ..Allowed::ALL }, via: None, now_ms: 0 };
        let answer = check_target(proposal, self.newest());
        if let Err(refusal) = &answer {
            self.told(|| format!("it is refused: {refusal}"));
        }
        answer.is_ok()
    }

    /// An operator runs `hafen rollback`.
    pub fn roll_back(&mut self) {
        let state = Arc::clone(self.newest());
        let (Some(target), Some(good)) = (&state.target, state.last_good_spec()) else { return };
        if self.passes_gate(good) {
            let (from, by, reason) = (target.revision.clone(), "ann".into(), "a test".into());
            _ = self.operator(vec![Command::Rollback { from, by, reason }]);
        }
    }

    /// Gives up commits that were accepted one by one, but that the log refuses together because one of them got lost.
    pub fn drop_refused_commits(&mut self) {
        let state = Arc::clone(self.newest());
        if let Some(spec) = state.spec().filter(|_| self.manifests.is_some() && state.renames(&self.spec).is_err()) {
            self.spec = Spec::clone(spec);
        }
    }

    /// Checks that the lone service is stopped with the configuration that it was started with.
    pub fn check_stop_files(&mut self, host: usize, request: &AgentRequest) {
        let resource = &request.instance.resource;
        if *thing_of(resource, &request.definition.resource) != *LONER {
            return;
        }
        let machine = &mut self.hosts[host];
        let there = machine.disk.memory.read(LONER_CONF);
        let runs = machine.services.get(LONER).is_some_and(|service| !service.is_nobodys());
        match request.kind {
            ActionKind::Start if !runs => _ = machine.disk.read.insert(resource.clone(), there),
            ActionKind::Stop if runs && machine.disk.read.get(resource).is_some_and(|read| *read != there) => {
                self.violated(Invariant::Files, format!("{resource} is stopped on n{} with {there:?}", host + 1));
            }
            _ => {}
        }
    }

    /// The thing that a resource of the first commit runs, whatever it is called by now.
    pub fn first_thing(&self, name: &ResourceId) -> Option<crate::world::agents::Thing> {
        let first = Manifests::new(&self.spec).spec();
        first.resources.get(name).map(|resource| thing_of(name, resource))
    }
}
