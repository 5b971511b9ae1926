//! Tries every loss of up to a given number of parts: which resources would have no home, and when would the quorum be
//! lost?
//!
//! Input: a spec, the state before, and the number of parts that may be lost ([`Terms`]). Output: a [`Survival`].
//!
//! The steps: list the parts that can be lost → for every combination, find the remaining nodes (`links`) → group
//! losses with the same effect (`equal`) → plan one loss of each group → report the resources that lost their home,
//! with the lines of the manifests that are the reason. A resource is not reported for a loss if a smaller loss inside
//! it already takes the resource's home.
//!
//! Usually `plan::assign` alone is enough to judge a loss: it takes every node that can be proven off as off, and every
//! resource with an assigned node as running. A property test compares this with the full simulation (`play`) for every
//! loss.
//!
//! The caller may run jobs in parallel ([`Runner`]). The result does not depend on it.

use super::equal::{Classes, Effect};
use super::homes::{Homeless, Homes, Lack};
use super::inquiry::Inquiry;
use super::links::{Broken, Reach, reach, working_levels};
use hafen_model::scenario::Fault;
use hafen_model::{DeviceId, FenceWhen, NodeId, NodeRole, Reading, ResourceId, Spec};
use hafen_plan as plan;
use hafen_state::{Membership, State, Suspicion};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::OnceLock;

/// The most combinations. More would take too long.
pub const MOST_LOSSES: u64 = 1_000_000;

/// A part of the cluster that can fail as a whole.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Node(NodeId),
    /// All nodes whose rack label has this value.
    Rack(String),
    /// The network with this number, which is the position in the nodes' lists of addresses.
    Link(usize),
    Device(DeviceId),
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node {node}"),
            Self::Rack(rack) => write!(f, "rack {rack}"),
            Self::Link(link) => write!(f, "link {link}"),
            Self::Device(device) => write!(f, "device {device}"),
        }
    }
}

/// A kind of part that can be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Among {
    Nodes,
    Racks,
    Links,
    Devices,
}

/// The question for a survey.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Terms {
    /// The most parts that are lost at the same time.
    pub losses: usize,
    pub among: BTreeSet<Among>,
    /// The node label that contains the name of the rack.
    pub rack_label: String,
}

impl Terms {
    /// Up to `losses` parts of any kind. The label `rack` names the racks.
    pub fn any(losses: usize) -> Self {
        let among = [Among::Nodes, Among::Racks, Among::Links, Among::Devices].into();
        Self { losses, among, rack_label: "rack".to_owned() }
    }
}

/// There would be more combinations than [`MOST_LOSSES`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there are more than {MOST_LOSSES} losses of {losses} among {parts} things")]
pub struct TooMany {
    pub losses: usize,
    pub parts: usize,
}

/// Runs `job(n)` for each n below the given number, in any order, in parallel or not.
pub type Runner<'r> = &'r dyn Fn(usize, &(dyn Fn(usize) + Sync));

/// A runner that does all jobs on this thread, one after the other.
pub fn one_by_one(jobs: usize, job: &(dyn Fn(usize) + Sync)) {
    (0..jobs).for_each(job);
}

/// The result of a survey.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Survival {
    /// The number of combinations. `tried` says how many of them were planned.
    pub losses: u64,
    pub tried: u64,
    /// The resources that have no home even without a loss.
    pub before: Vec<Homeless>,
    /// The losses after which no majority of the voters remains. Larger losses that contain one of these are left out.
    pub without_quorum: Vec<Vec<Part>>,
    pub found: Vec<Found>,
}

impl Survival {
    /// Whether every loss leaves a quorum, and a home for every resource that ran before.
    pub fn survives(&self) -> bool {
        self.without_quorum.is_empty() && self.found.is_empty()
    }
}

/// A loss after which resources have no home, although they have one after every smaller loss inside it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    pub lost: Vec<Part>,
    /// Other losses with the same effect.
    pub same: Vec<Vec<Part>>,
    pub homeless: Vec<Homeless>,
}

/// Tries every loss of up to the given number of parts.
pub fn survey(spec: &Spec, state: &State, terms: &Terms, run: Runner<'_>) -> Result<Survival, TooMany> {
    let survey = Survey::new(spec, state, terms)?;
    let mut told = Survival {
        before: super::homes::without_home(spec, state, &reach(spec, &survey.already)),
        ..Survival::default()
    };
    let mut tried: Vec<Trial> = Vec::new();
    let mut by_effect: BTreeMap<Effect, usize> = BTreeMap::new();
    // The result for each loss: None if no majority remains, otherwise the position of its trial.
    let mut known: BTreeMap<Vec<usize>, Option<usize>> = BTreeMap::new();
    for size in 1..=terms.losses.min(survey.parts.len()) {
        let from = tried.len();
        let mut level: Vec<Vec<usize>> = Vec::new();
        for loss in combinations(survey.parts.len(), size) {
            told.losses += 1;
            if within(&loss).any(|smaller| known.get(&smaller) == Some(&None)) {
                known.insert(loss, None);
                continue;
            }
            let reach = reach(spec, &survey.broken(&loss));
            if !reach.quorum {
                told.without_quorum.push(survey.names(&loss));
                known.insert(loss, None);
                continue;
            }
            let effect = survey.classes.effect(&reach);
            let trial = *by_effect.entry(effect).or_insert_with(|| {
                tried.push(Trial { broken: survey.broken(&loss), reach, lacking: OnceLock::new() });
                tried.len() - 1
            });
            known.insert(loss.clone(), Some(trial));
            level.push(loss);
        }
        let fresh = &tried[from..];
        run(fresh.len(), &|at| {
            let _ = fresh[at].lacking.set(survey.lacking(&fresh[at]));
        });
        told.found.extend(survey.tell(&level, &tried, &known, run));
    }
    told.tried = tried.len() as u64;
    Ok(told)
}

/// A trial, and the resources to report for it.
type Verdicts<'r> = (usize, Vec<(&'r ResourceId, Lack)>);

/// One loss, which stands for all losses with the same effect.
struct Trial {
    broken: Broken,
    reach: Reach,
    /// The resources without a home after this loss. Set when the loss has been planned.
    lacking: OnceLock<BTreeMap<ResourceId, Lack>>,
}

struct Survey<'a> {
    spec: &'a Spec,
    state: &'a State,
    /// The state without the probe results that `assign` does not need: it only uses those that say "not installed".
    light: State,
    before: Homes,
    parts: Vec<Part>,
    racks: BTreeMap<String, BTreeSet<NodeId>>,
    already: Broken,
    classes: Classes,
    /// The resources that another node could take over. A node is fenced only if it runs one of these.
    movable: BTreeSet<ResourceId>,
}

impl<'a> Survey<'a> {
    fn new(spec: &'a Spec, state: &'a State, terms: &Terms) -> Result<Self, TooMany> {
        let members = || spec.nodes.iter().filter(|(_, node)| node.role != NodeRole::Remote);
        let there = |name: &NodeId| state.nodes.get(name).is_some_and(|node| node.membership == Membership::Online);
        let gone = members().map(|(name, _)| name).filter(|name| !there(name)).cloned().collect();
        let racks = racks(spec, terms);
        let parts = parts(spec, terms, &racks);
        let count = (1..=terms.losses.min(parts.len())).try_fold(0_u64, |sum, size| {
            sum.checked_add(choose(parts.len() as u64, size as u64)?).filter(|sum| *sum <= MOST_LOSSES)
        });
        if count.is_none() {
            return Err(TooMany { losses: terms.losses, parts: parts.len() });
        }
        let mut light = state.clone();
        light.probes.retain(|_, probe| probe.reading == Reading::NotInstalled);
        Ok(Self {
            spec,
            state,
            light,
            before: Homes::now(state),
            parts,
            racks,
            already: Broken { nodes: gone, ..Broken::default() },
            classes: Classes::of(spec, state),
            movable: plan::with_other_home(spec, state),
        })
    }

    fn names(&self, loss: &[usize]) -> Vec<Part> {
        loss.iter().map(|part| self.parts[*part].clone()).collect()
    }

    fn broken(&self, loss: &[usize]) -> Broken {
        let mut broken = self.already.clone();
        for part in loss {
            match &self.parts[*part] {
                Part::Node(node) => _ = broken.nodes.insert(node.clone()),
                Part::Rack(rack) => broken.nodes.extend(self.racks.get(rack).into_iter().flatten().cloned()),
                Part::Link(link) => _ = broken.links.insert(*link),
                Part::Device(device) => _ = broken.devices.insert(device.clone()),
            }
        }
        broken
    }

    /// The resources without a home after a loss.
    fn lacking(&self, trial: &Trial) -> BTreeMap<ResourceId, Lack> {
        let lost = trial.reach.lost().filter(|node| !self.already.nodes.contains(*node)).count();
        if lost == 0 {
            return BTreeMap::new();
        }
        if trial.reach.unproven.is_empty() {
            let state = self.after(&self.light, &trial.reach);
            let homes = Homes::planned(&plan::assign(self.spec, &state), &state, &BTreeSet::new());
            let lacking = homes.lacking(self.spec, &self.before);
            if lacking.is_empty() {
                return lacking;
            }
        }
        // A resource with an assigned node may still wait for one without a node, or for more copies of a clone. Only
        // the order of the steps shows that.
        let (spec, mut state) = (self.spec_after(trial), self.after(self.state, &trial.reach));
        let assignment = plan::assign(&spec, &state);
        assignment.commit(&mut state);
        let stuck = plan::order_untold(&spec, &state).stuck();
        let homes = Homes::planned(&assignment, &state, &stuck);
        homes.lacking(self.spec, &self.before)
    }

    /// The state after fencing: a lost node is off if it can be proven off and something waits for that.
    fn after(&self, state: &State, reach: &Reach) -> State {
        let mut after = state.clone();
        let always = self.spec.cluster.fencing.when == FenceWhen::Always;
        let needed: BTreeSet<&NodeId> = state
            .claims
            .keys()
            .filter(|key| always || self.movable.contains(&key.instance.resource))
            .map(|key| &key.node)
            .collect();
        for name in reach.lost() {
            let Some(node) = after.nodes.get_mut(name) else { continue };
            if matches!(node.membership, Membership::Left | Membership::Fenced) {
                continue;
            }
            if reach.unproven.contains_key(name) || !needed.contains(name) {
                node.membership = Membership::Suspect;
                let boot = node.incarnation.boot.clone();
                node.suspicion = Some(Suspicion { number: 1, boot, since_ms: 0, reason: "silent".into() });
            } else {
                node.membership = Membership::Fenced;
                node.suspicion = None;
                after.claims.retain(|key, _| &key.node != name);
            }
        }
        after
    }

    /// The manifests without the fencing levels that no longer work.
    fn spec_after(&self, trial: &Trial) -> Spec {
        let mut spec = self.spec.clone();
        for (name, node) in &mut spec.nodes {
            node.fencing = working_levels(self.spec, name, &trial.broken.devices);
        }
        spec.cluster.fencing.assume_off = None;
        spec
    }

    /// Reports the losses of one size after which more resources have no home than after any smaller loss inside them.
    fn tell(
        &self,
        level: &[Vec<usize>],
        tried: &[Trial],
        known: &BTreeMap<Vec<usize>, Option<usize>>,
        run: Runner<'_>,
    ) -> Vec<Found> {
        let nothing = BTreeMap::new();
        let lacking = |loss: &Vec<usize>| {
            let trial = known.get(loss).copied().flatten();
            trial.and_then(|trial| tried[trial].lacking.get()).unwrap_or(&nothing)
        };
        // Losses with the same effect become one entry of the report.
        let mut groups: BTreeMap<Verdicts<'_>, Vec<&Vec<usize>>> = BTreeMap::new();
        for loss in level {
            let smaller: Vec<_> = within(loss).map(|smaller| lacking(&smaller).clone()).collect();
            let new: Vec<(&ResourceId, Lack)> = lacking(loss)
                .iter()
                .filter(|(resource, _)| !smaller.iter().any(|smaller| smaller.contains_key(*resource)))
                .map(|(resource, lack)| (resource, *lack))
                .collect();
            if let (false, Some(Some(trial))) = (new.is_empty(), known.get(loss)) {
                groups.entry((*trial, new)).or_default().push(loss);
            }
        }
        let mut groups: Vec<_> = groups.into_iter().collect();
        groups.sort_by(|(_, a), (_, b)| a.cmp(b));
        // The reasons for one trial have most of their work in common.
        let told: Vec<OnceLock<Vec<Homeless>>> = groups.iter().map(|_| OnceLock::new()).collect();
        run(groups.len(), &|at| {
            let (trial, new) = &groups[at].0;
            let _ = told[at].set(self.explain(&tried[*trial], new));
        });
        let mut told = told.into_iter().filter_map(OnceLock::into_inner);
        groups
            .into_iter()
            .map(|(_, losses)| {
                let mut losses = losses.into_iter().map(|loss| self.names(loss));
                Found {
                    lost: losses.next().unwrap_or_default(),
                    same: losses.collect(),
                    homeless: told.next().unwrap_or_default(),
                }
            })
            .collect()
    }

    fn explain(&self, trial: &Trial, lacking: &[(&ResourceId, Lack)]) -> Vec<Homeless> {
        let (spec, mut state) = (self.spec_after(trial), self.after(self.state, &trial.reach));
        plan::assign(&spec, &state).commit(&mut state);
        let inquiry = Inquiry::new(&spec, &state, &trial.reach);
        lacking.iter().map(|(resource, lack)| inquiry.homeless(resource, *lack)).collect()
    }
}

/// The parts that can be lost, in order: nodes, racks, links, devices.
/// Each part that can be lost, with the faults that its loss is.
pub fn single_losses(spec: &Spec) -> Vec<(Part, Vec<Fault>)> {
    let terms = Terms::any(1);
    let racks = racks(spec, &terms);
    let faults = |part: &Part| match part {
        Part::Node(node) => vec![Fault::NodeDown(node.clone())],
        Part::Rack(rack) => racks[rack].iter().cloned().map(Fault::NodeDown).collect(),
        Part::Link(link) => vec![Fault::LinkDown(*link)],
        Part::Device(device) => vec![Fault::DeviceDown(device.clone())],
    };
    parts(spec, &terms, &racks).iter().map(|part| (part.clone(), faults(part))).collect()
}

fn racks(spec: &Spec, terms: &Terms) -> BTreeMap<String, BTreeSet<NodeId>> {
    let mut racks: BTreeMap<String, BTreeSet<NodeId>> = BTreeMap::new();
    for (name, node) in spec.nodes.iter().filter(|(_, node)| node.role != NodeRole::Remote) {
        if let Some(rack) = node.labels.get(&terms.rack_label) {
            racks.entry(rack.clone()).or_default().insert(name.clone());
        }
    }
    racks
}

fn parts(spec: &Spec, terms: &Terms, racks: &BTreeMap<String, BTreeSet<NodeId>>) -> Vec<Part> {
    let mut parts = Vec::new();
    let members = || spec.nodes.iter().filter(|(_, node)| node.role != NodeRole::Remote);
    for kind in &terms.among {
        match kind {
            Among::Nodes => parts.extend(members().map(|(name, _)| Part::Node(name.clone()))),
            Among::Racks => parts.extend(racks.keys().map(|rack| Part::Rack(rack.clone()))),
            Among::Links => {
                let links = members().map(|(_, node)| node.addresses.len()).max().unwrap_or(0);
                parts.extend((0..links).map(Part::Link));
            }
            // A device for watchdogs stands for the watchdogs in all nodes. It cannot fail as a whole.
            Among::Devices => {
                let used: BTreeSet<&DeviceId> = members().flat_map(|(_, node)| node.fencing.iter().flatten()).collect();
                let is_one = |name: &DeviceId| spec.devices.get(name).is_some_and(|device| !device.is_watchdog());
                parts.extend(used.into_iter().filter(|name| is_one(name)).map(|name| Part::Device(name.clone())));
            }
        }
    }
    parts
}

/// All losses that contain one part less.
fn within(loss: &[usize]) -> impl Iterator<Item = Vec<usize>> {
    (0..loss.len()).filter(|_| loss.len() > 1).map(|left_out| {
        let kept = loss.iter().enumerate().filter(|(at, _)| *at != left_out);
        kept.map(|(_, part)| *part).collect()
    })
}

/// All sets of `size` numbers below `bound`, each in ascending order.
fn combinations(bound: usize, size: usize) -> impl Iterator<Item = Vec<usize>> {
    let mut next: Option<Vec<usize>> = (size <= bound).then(|| (0..size).collect());
    std::iter::from_fn(move || {
        let now = next.take()?;
        let place = (0..size).rev().find(|place| now[*place] < bound - size + place);
        next = place.map(|place| {
            let mut then = now.clone();
            then[place] += 1;
            (place + 1..size).for_each(|later| then[later] = then[later - 1] + 1);
            then
        });
        Some(now)
    })
}

/// The number of ways to choose `size` of `of` parts. None: the number is too large for the type.
fn choose(of: u64, size: u64) -> Option<u64> {
    (0..size).try_fold(1_u64, |count, step| Some(count.checked_mul(of - step)? / (step + 1)))
}

#[cfg(test)]
mod tests;
