//! Estimates when the steps of a prediction happen, and how long services are down.
//!
//! Input: rounds of steps that count as done, each with its graph. Output: for every step its beginning and its end, in
//! ms after the push, along the longest chain of steps before it; for every existing claim, how long its instance is
//! down.
//!
//! A step takes as long as the cluster has measured ([`State::took`]). Without a measurement the step's timeout counts;
//! then the sum is an upper bound and is marked as one. Probes and notices count as zero, because they take
//! milliseconds.
//!
//! Deliberately absent: delays on the nodes (some ms between the end of an action and the commit that others wait for),
//! and failures.

use crate::order::graph::{Graph, Step, StepKind};
use hafen_model::{ActionKind, InstanceId, NodeId, OpName, ResourceId, Role, Spec};
use hafen_state::{ClaimKey, State};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Where an estimate comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum Basis {
    /// Only from measurements on this cluster.
    #[default]
    Measured,
    /// At least in part from timeouts, the longest time that an action may take.
    TimeOut,
}

/// A duration, or a time from now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Estimate {
    pub ms: u64,
    pub basis: Basis,
}

impl Estimate {
    /// The sum of two durations, one after the other.
    pub fn and(self, next: Self) -> Self {
        Self { ms: self.ms.saturating_add(next.ms), basis: self.basis.max(next.basis) }
    }
}

/// A point in time after the push: the duration of the longest chain of steps until then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct Moment {
    ms: u64,
    /// The part of `ms` that comes from timeouts.
    by_time_out: u64,
}

impl Moment {
    fn and(self, next: Estimate) -> Self {
        let unknown = if next.basis == Basis::TimeOut { next.ms } else { 0 };
        Self { ms: self.ms.saturating_add(next.ms), by_time_out: self.by_time_out.saturating_add(unknown) }
    }

    fn since(self, earlier: Self) -> Estimate {
        let basis = if self.by_time_out > earlier.by_time_out { Basis::TimeOut } else { Basis::Measured };
        Estimate { ms: self.ms.saturating_sub(earlier.ms), basis }
    }
}

/// A time in which an instance does not run, or is not promoted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Outage {
    pub instance: InstanceId,
    /// The node where it ran.
    pub node: NodeId,
    /// The role that is missing. With `Promoted`, the instance may still run unpromoted.
    pub role: Role,
    /// None: it does not come back.
    pub lasts: Option<Estimate>,
}

/// The name of a step in every round.
pub type Mark = (StepKind, ClaimKey);

/// A step with its beginning and its end.
#[derive(Debug, Clone)]
struct Timed {
    kind: StepKind,
    key: ClaimKey,
    begins: Moment,
    ends: Moment,
}

/// The times of all rounds so far.
#[derive(Debug, Default)]
pub struct Timeline {
    /// By step: all steps that some graph put before it.
    before: BTreeMap<Mark, BTreeSet<Mark>>,
    /// Steps that were in the graph of an earlier round.
    seen: BTreeSet<Mark>,
    ends: BTreeMap<Mark, Moment>,
    /// By instance: when its latest step ends.
    settled: BTreeMap<InstanceId, Moment>,
    /// When all rounds so far are over.
    over: Moment,
    steps: Vec<Timed>,
}

impl Timeline {
    /// Adds the steps of one round, each with its duration.
    pub fn round(&mut self, graph: &Graph, steps: &[Step], durations: &[Estimate]) {
        for (before, after) in graph.edges() {
            self.before.entry(mark(after)).or_default().insert(mark(before));
        }
        let first = self.seen.is_empty() && self.steps.is_empty();
        let over = self.over;
        for (step, takes) in steps.iter().zip(durations) {
            let mark = mark(step);
            let before = self.before.get(&mark).into_iter().flatten().filter_map(|earlier| self.ends.get(earlier));
            // Several nodes can be fenced at once, so a fencing does not wait for another one.
            let own = self.settled.get(&step.key.instance).filter(|_| !matches!(step.kind, StepKind::Fence { .. }));
            // A step that is new in this round results from the steps of earlier rounds, so it begins after them.
            let late = (!first && !self.seen.contains(&mark)).then_some(&over);
            let begins = before.chain(own).chain(late).max().copied().unwrap_or_default();
            let ends = begins.and(*takes);
            self.over = self.over.max(ends);
            self.settled.insert(step.key.instance.clone(), ends);
            self.ends.insert(mark, ends);
            self.steps.push(Timed { kind: step.kind.clone(), key: step.key.clone(), begins, ends });
        }
        self.seen.extend(graph.steps().map(self::mark));
    }

    /// Pairs of steps, of which the first had to be done before the second.
    pub fn pairs(&self) -> impl Iterator<Item = (&Mark, &Mark)> {
        self.before.iter().flat_map(|(after, all)| all.iter().map(move |before| (before, after)))
    }

    /// The outages of instances that have a claim in `before`.
    pub fn outages(&self, before: &State) -> Vec<Outage> {
        let mut steps: BTreeMap<&ResourceId, Vec<&Timed>> = BTreeMap::new();
        let mut lost: BTreeSet<&NodeId> = BTreeSet::new();
        for step in &self.steps {
            steps.entry(&step.key.instance.resource).or_default().push(step);
            if let StepKind::Fence { node } = &step.kind {
                lost.insert(node);
            }
        }
        let mut outages = Vec::new();
        for (key, claim) in &before.claims {
            let of_resource = steps.get(&key.instance.resource).map(Vec::as_slice).unwrap_or_default();
            let done = |kind: StepKind| of_resource.iter().find(|step| step.kind == kind && &step.key == key);
            let first = |from: Moment, which: &dyn Fn(&Timed) -> bool| {
                of_resource.iter().find(|step| step.begins.ms >= from.ms && which(step))
            };
            let broken = lost.contains(&key.node) || claim.failure.is_some();
            let stops = done(StepKind::Stop).map(|step| step.begins);
            let down = if broken { Some(Moment::default()) } else { stops };
            let outage = |role, lasts| Outage { instance: key.instance.clone(), node: key.node.clone(), role, lasts };
            let demoted =
                done(StepKind::Demote).map(|step| step.begins).or(down).filter(|_| claim.role == Role::Promoted);
            if let Some(from) = demoted {
                let up = first(from, &|step| step.kind == StepKind::Promote);
                outages.push(outage(Role::Promoted, up.map(|up| up.ends.since(from))));
                continue;
            }
            let Some(from) = down else { continue };
            let up = first(from, &|step| step.kind == StepKind::Start && step.key.instance == key.instance);
            let mut copies = before.claims_of(&key.instance.resource);
            let other_copy = copies.any(|(other, _)| other != key && other.instance == key.instance);
            // If the instance also runs on another node, stopping it on this one is no outage.
            if up.is_some() || !other_copy {
                outages.push(outage(claim.role, up.map(|up| up.ends.since(from))));
            }
        }
        outages
    }
}

fn mark(step: &Step) -> Mark {
    (step.kind.clone(), step.key.clone())
}

/// How long a step takes.
pub fn takes(spec: &Spec, state: &State, step: &Step) -> Estimate {
    let (action, operation) = match &step.kind {
        StepKind::Probe | StepKind::Notify { .. } => return Estimate::default(),
        StepKind::Fence { node } => {
            let known = state.took_to_fence(node);
            return estimate(known, spec.cluster.fencing.timeout);
        }
        StepKind::Start => (ActionKind::Start, OpName::Start),
        StepKind::Stop => (ActionKind::Stop, OpName::Stop),
        StepKind::Promote => (ActionKind::Promote, OpName::Promote),
        StepKind::Demote => (ActionKind::Demote, OpName::Demote),
        StepKind::Reload => (ActionKind::Reload, OpName::Reload),
        StepKind::MigrateTo => (ActionKind::MigrateTo, OpName::MigrateTo),
        StepKind::MigrateFrom => (ActionKind::MigrateFrom, OpName::MigrateFrom),
    };
    let name = &step.key.instance.resource;
    let pinned = state.claims.get(&step.key).and_then(|claim| state.definitions.get(&claim.definition));
    let resource = pinned.map(|definition| &definition.resource).or_else(|| spec.resources.get(name));
    let operations = resource.map(|resource| &resource.operations);
    let longest = operations.and_then(|all| all.get(&operation).or_else(|| all.get(&OpName::Start)));
    estimate(state.took(name, action), longest.map_or(Duration::ZERO, |operation| operation.timeout))
}

fn estimate(measured: Option<Duration>, longest: Duration) -> Estimate {
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    match measured {
        Some(time) => Estimate { ms: ms(time), basis: Basis::Measured },
        None => Estimate { ms: ms(longest), basis: Basis::TimeOut },
    }
}
