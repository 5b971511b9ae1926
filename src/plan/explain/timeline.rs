//! Estimates when the steps of a prediction happen, and how long services are down.
//!
//! A dry run passes in the steps of each round together with their graph. A step begins when the longest chain of steps
//! before it has ended; times are in ms after the push. From these times follows how long each running instance is
//! down.
//!
//! A step takes as long as the cluster has measured ([`State::longest_duration`]). Without a measurement the step's
//! timeout counts; then the sum is an upper bound and is marked as one. Probes and clone notifications count as zero,
//! because they take milliseconds.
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
pub enum EstimateSource {
    /// The estimate comes only from durations measured on this cluster.
    #[default]
    Measured,
    /// The estimate is at least partly based on timeouts, so it is an upper bound.
    TimeOut,
}

/// An estimated duration, and whether the estimate comes from measurements or from timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TimeEstimate {
    pub ms: u64,
    pub basis: EstimateSource,
}

impl TimeEstimate {
    /// The sum of two durations, one after the other.
    pub fn plus(self, next: Self) -> Self {
        Self { ms: self.ms.saturating_add(next.ms), basis: self.basis.max(next.basis) }
    }
}

/// A point in time after the push: the duration of the longest chain of steps until then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct TimelinePoint {
    ms: u64,
    /// The part of `ms` that comes from timeouts.
    timeout_ms: u64,
}

impl TimelinePoint {
    fn plus(self, next: TimeEstimate) -> Self {
        let timeout_part_ms = if next.basis == EstimateSource::TimeOut { next.ms } else { 0 };
        Self { ms: self.ms.saturating_add(next.ms), timeout_ms: self.timeout_ms.saturating_add(timeout_part_ms) }
    }

    fn since(self, earlier: Self) -> TimeEstimate {
        let estimate_source =
            if self.timeout_ms > earlier.timeout_ms { EstimateSource::TimeOut } else { EstimateSource::Measured };
        TimeEstimate { ms: self.ms.saturating_sub(earlier.ms), basis: estimate_source }
    }
}

/// A time in which an instance does not run, or is not promoted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PredictedOutage {
    pub instance: InstanceId,
    /// The node on which the instance ran before the outage.
    pub node: NodeId,
    /// The role that is missing. With `Promoted`, the instance may still run unpromoted.
    pub role: Role,
    /// How long the outage lasts. None: the instance does not come back.
    #[serde(rename = "lasts")]
    pub duration: Option<TimeEstimate>,
    /// How long the instance still runs after the beginning of the plan.
    #[serde(skip)]
    pub begins_after: TimeEstimate,
}

impl PredictedOutage {
    fn new(key: &ClaimKey, role: Role, begins_at: TimelinePoint, duration: Option<TimeEstimate>) -> Self {
        let begins_after = begins_at.since(TimelinePoint::default());
        Self { instance: key.instance.clone(), node: key.node.clone(), role, duration, begins_after }
    }
}

/// Identifies a step across the planning rounds of a dry run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StepId {
    pub kind: StepKind,
    pub key: ClaimKey,
}

/// A step with its beginning and its end.
#[derive(Debug, Clone)]
struct TimedStep {
    kind: StepKind,
    key: ClaimKey,
    begins_at: TimelinePoint,
    ends_at: TimelinePoint,
}

/// The estimated begin and end times of all steps that a dry run has simulated so far.
#[derive(Debug, Default)]
pub struct Timeline {
    /// For each step: the steps that preceded it in the graph of any round.
    predecessors: BTreeMap<StepId, BTreeSet<StepId>>,
    /// Steps that were in the graph of an earlier round.
    seen_steps: BTreeSet<StepId>,
    end_times: BTreeMap<StepId, TimelinePoint>,
    /// By instance: when its latest step ends.
    last_end_by_instance: BTreeMap<InstanceId, TimelinePoint>,
    /// The time at which the last of all steps so far ends.
    last_step_end_time: TimelinePoint,
    steps: Vec<TimedStep>,
}

impl Timeline {
    /// Adds the steps of one round, each with its duration.
    pub fn add_round(&mut self, graph: &Graph, steps: &[Step], durations: &[TimeEstimate]) {
        for (before, after) in graph.edges() {
            self.predecessors.entry(step_id(after)).or_default().insert(step_id(before));
        }
        let is_first_round = self.seen_steps.is_empty() && self.steps.is_empty();
        let previous_end = self.last_step_end_time;
        for (step, duration) in steps.iter().zip(durations) {
            let id = step_id(step);
            let predecessor_ends =
                self.predecessors.get(&id).into_iter().flatten().filter_map(|earlier| self.end_times.get(earlier));
            // Several nodes can be fenced at once, so a fencing does not wait for another one.
            let is_fence = matches!(step.kind, StepKind::Fence { .. });
            let instance_end = if is_fence { None } else { self.last_end_by_instance.get(&step.key.instance) };
            // If a step was not in the graph of an earlier round, the steps of those rounds have caused it. It begins
            // after they have ended.
            let round_start = (!is_first_round && !self.seen_steps.contains(&id)).then_some(&previous_end);
            let begins_at = predecessor_ends.chain(instance_end).chain(round_start).max().copied().unwrap_or_default();
            let ends_at = begins_at.plus(*duration);
            self.last_step_end_time = self.last_step_end_time.max(ends_at);
            self.last_end_by_instance.insert(step.key.instance.clone(), ends_at);
            self.end_times.insert(id, ends_at);
            self.steps.push(TimedStep { kind: step.kind.clone(), key: step.key.clone(), begins_at, ends_at });
        }
        self.seen_steps.extend(graph.steps().map(step_id));
    }

    /// Pairs of steps, of which the first had to be done before the second.
    pub fn step_dependency_pairs(&self) -> impl Iterator<Item = (&StepId, &StepId)> {
        self.predecessors
            .iter()
            .flat_map(|(after, predecessors)| predecessors.iter().map(move |before| (before, after)))
    }

    /// The outages of instances that have a claim in `initial_state`.
    pub fn outages(&self, initial_state: &State) -> Vec<PredictedOutage> {
        let mut steps: BTreeMap<&ResourceId, Vec<&TimedStep>> = BTreeMap::new();
        let mut fenced_nodes: BTreeSet<&NodeId> = BTreeSet::new();
        for step in &self.steps {
            steps.entry(&step.key.instance.resource).or_default().push(step);
            if let StepKind::Fence { node } = &step.kind {
                fenced_nodes.insert(node);
            }
        }
        let mut outages = Vec::new();
        for (key, claim) in &initial_state.claims {
            let resource_steps = steps.get(&key.instance.resource).map(Vec::as_slice).unwrap_or_default();
            let is_already_down = fenced_nodes.contains(&key.node) || claim.failure.is_some();
            let down_at = if is_already_down {
                Some(TimelinePoint::default())
            } else {
                begin_time_of(resource_steps, &StepKind::Stop, key)
            };
            if claim.role == Role::Promoted {
                let Some(demoted_at) = begin_time_of(resource_steps, &StepKind::Demote, key).or(down_at) else {
                    continue;
                };
                let promotions = resource_steps.iter().copied().filter(|step| step.kind == StepKind::Promote);
                let duration = time_until_next_step_ends(demoted_at, promotions);
                outages.push(PredictedOutage::new(key, claim.role, demoted_at, duration));
                continue;
            }
            let Some(down_at) = down_at else { continue };
            let starts = resource_steps
                .iter()
                .copied()
                .filter(|step| step.kind == StepKind::Start && step.key.instance == key.instance);
            let duration = time_until_next_step_ends(down_at, starts);
            let mut claims = initial_state.claims_of(&key.instance.resource);
            let runs_elsewhere = claims.any(|(other, _)| other != key && other.instance == key.instance);
            // If the instance also runs on another node, stopping it on this one is no outage.
            if duration.is_some() || !runs_elsewhere {
                outages.push(PredictedOutage::new(key, claim.role, down_at, duration));
            }
        }
        outages
    }
}

/// When the first step of this kind for a claim begins.
fn begin_time_of(steps: &[&TimedStep], kind: &StepKind, key: &ClaimKey) -> Option<TimelinePoint> {
    Some(steps.iter().find(|step| step.kind == *kind && step.key == *key)?.begins_at)
}

/// The time from `start` until the end of the first step in `steps` that begins at or after `start`.
fn time_until_next_step_ends<'s>(
    start: TimelinePoint,
    mut steps: impl Iterator<Item = &'s TimedStep>,
) -> Option<TimeEstimate> {
    Some(steps.find(|step| step.begins_at.ms >= start.ms)?.ends_at.since(start))
}

fn step_id(step: &Step) -> StepId {
    StepId { kind: step.kind.clone(), key: step.key.clone() }
}

/// How long a step takes.
pub fn step_duration(spec: &Spec, state: &State, step: &Step) -> TimeEstimate {
    let action = match &step.kind {
        StepKind::Probe | StepKind::Notify { .. } => return TimeEstimate::default(),
        StepKind::Fence { node } => {
            if (state.has_only_watchdog_fencing(node) || state.is_fencing_expected_to_fail(node))
                && let Ok(wait) = state.watchdog_lease_expiry_wait(node)
            {
                return measured_duration_or_timeout(None, wait);
            }
            let measured_duration = state.longest_fence_duration(node);
            return measured_duration_or_timeout(measured_duration, spec.cluster.fencing.timeout);
        }
        StepKind::Start => ActionKind::Start,
        StepKind::Stop => ActionKind::Stop,
        StepKind::Promote => ActionKind::Promote,
        StepKind::Demote => ActionKind::Demote,
        StepKind::Reload => ActionKind::Reload,
        StepKind::MigrateTo => ActionKind::MigrateTo,
        StepKind::MigrateFrom => ActionKind::MigrateFrom,
    };
    let name = &step.key.instance.resource;
    let claimed_definition = state.claims.get(&step.key).and_then(|claim| state.definitions.get(&claim.definition));
    let resource = claimed_definition.map(|definition| &definition.resource).or_else(|| spec.resources.get(name));
    let operation = OpName::for_action(action, Role::Started);
    let operations = resource.map(|resource| &resource.operations);
    let operation_spec =
        operations.and_then(|operations| operations.get(&operation).or_else(|| operations.get(&OpName::Start)));
    measured_duration_or_timeout(
        state.longest_duration(name, action),
        operation_spec.map_or(Duration::ZERO, |operation| operation.timeout),
    )
}

fn measured_duration_or_timeout(measured_duration: Option<Duration>, timeout: Duration) -> TimeEstimate {
    let estimate_source = if measured_duration.is_some() { EstimateSource::Measured } else { EstimateSource::TimeOut };
    TimeEstimate {
        ms: u64::try_from(measured_duration.unwrap_or(timeout).as_millis()).unwrap_or(u64::MAX),
        basis: estimate_source,
    }
}
