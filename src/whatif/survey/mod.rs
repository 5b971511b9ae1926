//! Tries every loss of up to a given number of parts: which resources would have no home, and when would the quorum be
//! lost?
//!
//! Input: a spec, the state before, and the number of parts that may be lost ([`SurveyOptions`]). Output: a [`SurvivalReport`].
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
//! The caller may run jobs in parallel ([`JobRunner`]). The result does not depend on it.

use crate::blockers::BlockerFinder;
use crate::connectivity::{Connectivity, FailedComponents, connectivity_after, working_fence_levels};
use crate::equivalence::{EquivalentNodes, LossEffect};
use crate::unplaced::{RunningResources, Shortfall, UnplacedResource};
use hafen_model::scenario::ScenarioFault;
use hafen_model::{DeviceId, FenceWhen, MonitorResult, NodeId, NodeRole, ResourceId, Spec};
use hafen_plan as plan;
use hafen_state::{Membership, State, Suspicion};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::OnceLock;

/// The most combinations. More would take too long.
pub const MAX_LOSSES: u64 = 1_000_000;

/// A part of the cluster that can fail as a whole.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterComponent {
    Node(NodeId),
    /// All nodes whose rack label has this value.
    Rack(String),
    /// The network with this number, which is the position in the nodes' lists of addresses.
    Link(usize),
    Device(DeviceId),
}

impl fmt::Display for ClusterComponent {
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
pub enum ComponentKind {
    Nodes,
    Racks,
    Links,
    Devices,
}

/// The question for a survey.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SurveyOptions {
    /// The most parts that are lost at the same time.
    pub max_losses: usize,
    pub component_kinds: BTreeSet<ComponentKind>,
    /// The node label that contains the name of the rack.
    pub rack_label: String,
}

impl SurveyOptions {
    /// Up to `losses` parts of any kind. The label `rack` names the racks.
    pub fn all_kinds(max_losses: usize) -> Self {
        let component_kinds =
            [ComponentKind::Nodes, ComponentKind::Racks, ComponentKind::Links, ComponentKind::Devices].into();
        Self { max_losses, component_kinds, rack_label: "rack".to_owned() }
    }
}

/// There would be more combinations than [`MAX_LOSSES`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there are more than {MAX_LOSSES} losses of {losses} among {parts} things")]
pub struct TooManyLosses {
    pub losses: usize,
    pub parts: usize,
}

/// Runs `job(n)` for each n below the given number, in any order, in parallel or not.
pub type JobRunner<'r> = &'r dyn Fn(usize, &(dyn Fn(usize) + Sync));

/// A runner that does all jobs on this thread, one after the other.
pub fn run_sequentially(job_count: usize, job: &(dyn Fn(usize) + Sync)) {
    (0..job_count).for_each(job);
}

/// The result of a survey.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SurvivalReport {
    /// The number of combinations. `tried` says how many of them were planned.
    pub loss_count: u64,
    pub planned_count: u64,
    /// The resources that have no home even without a loss.
    pub already_unplaced: Vec<UnplacedResource>,
    /// The losses after which no majority of the voters remains. Larger losses that contain one of these are left out.
    pub quorum_losses: Vec<Vec<ClusterComponent>>,
    pub harmful_losses: Vec<HarmfulLoss>,
}

impl SurvivalReport {
    /// Whether every loss leaves a quorum, and a home for every resource that ran before.
    pub fn survives(&self) -> bool {
        self.quorum_losses.is_empty() && self.harmful_losses.is_empty()
    }
}

/// A loss after which resources have no home, although they have one after every smaller loss inside it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HarmfulLoss {
    pub lost_components: Vec<ClusterComponent>,
    /// Other losses with the same effect.
    pub equivalent_losses: Vec<Vec<ClusterComponent>>,
    pub unplaced: Vec<UnplacedResource>,
}

/// Tries every loss of up to the given number of parts.
pub fn survey(
    spec: &Spec,
    state: &State,
    options: &SurveyOptions,
    runner: JobRunner<'_>,
) -> Result<SurvivalReport, TooManyLosses> {
    let survey = LossSurvey::new_shortfalls(spec, state, options)?;
    let mut report = SurvivalReport {
        already_unplaced: crate::unplaced::unplaced_resources(
            spec,
            state,
            &connectivity_after(spec, &survey.already_failed),
        ),
        ..SurvivalReport::default()
    };
    let mut cases: Vec<LossCase> = Vec::new();
    let mut case_by_effect: BTreeMap<LossEffect, usize> = BTreeMap::new();
    // The result for each loss: None if no majority remains, otherwise the position of its trial.
    let mut case_by_loss: BTreeMap<Vec<usize>, Option<usize>> = BTreeMap::new();
    for size in 1..=options.max_losses.min(survey.components.len()) {
        let first_new_case = cases.len();
        let mut losses_of_size: Vec<Vec<usize>> = Vec::new();
        for loss in combinations(survey.components.len(), size) {
            report.loss_count += 1;
            if smaller_losses(&loss).any(|smaller| case_by_loss.get(&smaller) == Some(&None)) {
                case_by_loss.insert(loss, None);
                continue;
            }
            let connectivity = connectivity_after(spec, &survey.failed_components_of(&loss));
            if !connectivity.has_quorum {
                report.quorum_losses.push(survey.components_of(&loss));
                case_by_loss.insert(loss, None);
                continue;
            }
            let effect = survey.equivalent_nodes.effect_of(&connectivity);
            let case = *case_by_effect.entry(effect).or_insert_with(|| {
                cases.push(LossCase {
                    failed_components: survey.failed_components_of(&loss),
                    connectivity,
                    shortfalls: OnceLock::new(),
                });
                cases.len() - 1
            });
            case_by_loss.insert(loss.clone(), Some(case));
            losses_of_size.push(loss);
        }
        let new_cases = &cases[first_new_case..];
        runner(new_cases.len(), &|index| {
            let _ = new_cases[index].shortfalls.set(survey.shortfalls_after(&new_cases[index]));
        });
        report.harmful_losses.extend(survey.report_losses(&losses_of_size, &cases, &case_by_loss, runner));
    }
    report.planned_count = cases.len() as u64;
    Ok(report)
}

/// A trial, and the resources to report for it.
type CaseShortfalls<'r> = (usize, Vec<(&'r ResourceId, Shortfall)>);

/// One loss, which stands for all losses with the same effect.
struct LossCase {
    failed_components: FailedComponents,
    connectivity: Connectivity,
    /// The resources without a home after this loss. Set when the loss has been planned.
    shortfalls: OnceLock<BTreeMap<ResourceId, Shortfall>>,
}

struct LossSurvey<'a> {
    spec: &'a Spec,
    state: &'a State,
    /// The state without the probe results that `assign` does not need: it only uses those that say "not installed".
    slim_state: State,
    initially_running: RunningResources,
    components: Vec<ClusterComponent>,
    racks: BTreeMap<String, BTreeSet<NodeId>>,
    already_failed: FailedComponents,
    equivalent_nodes: EquivalentNodes,
    /// The resources that another node could take over. A node is fenced only if it runs one of these.
    movable_resources: BTreeSet<ResourceId>,
}

impl<'a> LossSurvey<'a> {
    fn new_shortfalls(spec: &'a Spec, state: &'a State, options: &SurveyOptions) -> Result<Self, TooManyLosses> {
        let members = || spec.nodes.iter().filter(|(_, node)| node.role != NodeRole::Remote);
        let is_online = |name: &NodeId| state.nodes.get(name).is_some_and(|node| node.membership == Membership::Online);
        let offline_nodes = members().map(|(name, _)| name).filter(|name| !is_online(name)).cloned().collect();
        let racks = nodes_by_rack(spec, options);
        let components = losable_components(spec, options, &racks);
        let loss_count = (1..=options.max_losses.min(components.len())).try_fold(0_u64, |sum, size| {
            sum.checked_add(binomial(components.len() as u64, size as u64)?).filter(|sum| *sum <= MAX_LOSSES)
        });
        if loss_count.is_none() {
            return Err(TooManyLosses { losses: options.max_losses, parts: components.len() });
        }
        let mut slim_state = state.clone();
        slim_state.probes.retain(|_, probe| probe.reading == MonitorResult::NotInstalled);
        Ok(Self {
            spec,
            state,
            slim_state,
            initially_running: RunningResources::from_state(state),
            components,
            racks,
            already_failed: FailedComponents { nodes: offline_nodes, ..FailedComponents::default() },
            equivalent_nodes: EquivalentNodes::new(spec, state),
            movable_resources: plan::resources_with_failover(spec, state),
        })
    }

    fn components_of(&self, loss: &[usize]) -> Vec<ClusterComponent> {
        loss.iter().map(|component| self.components[*component].clone()).collect()
    }

    fn failed_components_of(&self, loss: &[usize]) -> FailedComponents {
        let mut failed = self.already_failed.clone();
        for component in loss {
            match &self.components[*component] {
                ClusterComponent::Node(node) => _ = failed.nodes.insert(node.clone()),
                ClusterComponent::Rack(rack) => {
                    failed.nodes.extend(self.racks.get(rack).into_iter().flatten().cloned())
                }
                ClusterComponent::Link(link) => _ = failed.links.insert(*link),
                ClusterComponent::Device(device) => _ = failed.devices.insert(device.clone()),
            }
        }
        failed
    }

    /// The resources without a home after a loss.
    fn shortfalls_after(&self, case: &LossCase) -> BTreeMap<ResourceId, Shortfall> {
        let lost_count =
            case.connectivity.lost_nodes().filter(|node| !self.already_failed.nodes.contains(*node)).count();
        if lost_count == 0 {
            return BTreeMap::new();
        }
        if case.connectivity.unfenceable.is_empty() {
            let state = self.state_after_fencing(&self.slim_state, &case.connectivity);
            let running = RunningResources::from_assignment(&plan::assign(self.spec, &state), &state, &BTreeSet::new());
            let shortfalls = running.shortfalls_since(self.spec, &self.initially_running);
            if shortfalls.is_empty() {
                return shortfalls;
            }
        }
        // A resource with an assigned node may still wait for one without a node, or for more copies of a clone. Only
        // the order of the steps shows that.
        let (spec, mut state) = (self.spec_after_loss(case), self.state_after_fencing(self.state, &case.connectivity));
        let assignment = plan::assign(&spec, &state);
        assignment.commit(&mut state);
        let stuck = plan::order_without_notices(&spec, &state).stuck();
        let running = RunningResources::from_assignment(&assignment, &state, &stuck);
        running.shortfalls_since(self.spec, &self.initially_running)
    }

    /// The state after fencing: a lost node is off if it can be proven off and something waits for that.
    fn state_after_fencing(&self, state: &State, connectivity: &Connectivity) -> State {
        let mut next_state = state.clone();
        let fences_always = self.spec.cluster.fencing.when == FenceWhen::Always;
        let nodes_to_fence: BTreeSet<&NodeId> = state
            .claims
            .keys()
            .filter(|key| fences_always || self.movable_resources.contains(&key.instance.resource))
            .map(|key| &key.node)
            .collect();
        for name in connectivity.lost_nodes() {
            let Some(node) = next_state.nodes.get_mut(name) else { continue };
            if matches!(node.membership, Membership::Left | Membership::Fenced) {
                continue;
            }
            if connectivity.unfenceable.contains_key(name) || !nodes_to_fence.contains(name) {
                node.membership = Membership::Suspect;
                let boot = node.incarnation.boot.clone();
                node.suspicion = Some(Suspicion { number: 1, boot, since_ms: 0, reason: "silent".into() });
            } else {
                node.membership = Membership::Fenced;
                node.suspicion = None;
                next_state.claims.retain(|key, _| &key.node != name);
            }
        }
        next_state
    }

    /// The manifests without the fencing levels that no longer work.
    fn spec_after_loss(&self, case: &LossCase) -> Spec {
        let mut spec = self.spec.clone();
        for (name, node) in &mut spec.nodes {
            node.fencing = working_fence_levels(self.spec, name, &case.failed_components.devices);
        }
        spec.cluster.fencing.assume_off = None;
        spec
    }

    /// Reports the losses of one size after which more resources have no home than after any smaller loss inside them.
    fn report_losses(
        &self,
        losses_of_size: &[Vec<usize>],
        cases: &[LossCase],
        case_by_loss: &BTreeMap<Vec<usize>, Option<usize>>,
        runner: JobRunner<'_>,
    ) -> Vec<HarmfulLoss> {
        let no_shortfalls = BTreeMap::new();
        let shortfalls_of = |loss: &Vec<usize>| {
            let case = case_by_loss.get(loss).copied().flatten();
            case.and_then(|case| cases[case].shortfalls.get()).unwrap_or(&no_shortfalls)
        };
        // Losses with the same effect become one entry of the report.
        let mut groups: BTreeMap<CaseShortfalls<'_>, Vec<&Vec<usize>>> = BTreeMap::new();
        for loss in losses_of_size {
            let smaller: Vec<_> = smaller_losses(loss).map(|smaller| shortfalls_of(&smaller).clone()).collect();
            let new_shortfalls: Vec<(&ResourceId, Shortfall)> = shortfalls_of(loss)
                .iter()
                .filter(|(resource, _)| !smaller.iter().any(|smaller| smaller.contains_key(*resource)))
                .map(|(resource, shortfall)| (resource, *shortfall))
                .collect();
            if let (false, Some(Some(case))) = (new_shortfalls.is_empty(), case_by_loss.get(loss)) {
                groups.entry((*case, new_shortfalls)).or_default().push(loss);
            }
        }
        let mut groups: Vec<_> = groups.into_iter().collect();
        groups.sort_by(|(_, a), (_, b)| a.cmp(b));
        // The reasons for one trial have most of their work in common.
        let explanations: Vec<OnceLock<Vec<UnplacedResource>>> = groups.iter().map(|_| OnceLock::new()).collect();
        runner(groups.len(), &|index| {
            let (case, new_shortfalls) = &groups[index].0;
            let _ = explanations[index].set(self.explain_unplaced(&cases[*case], new_shortfalls));
        });
        let mut explanations = explanations.into_iter().filter_map(OnceLock::into_inner);
        groups
            .into_iter()
            .map(|(_, losses)| {
                let mut losses = losses.into_iter().map(|loss| self.components_of(loss));
                HarmfulLoss {
                    lost_components: losses.next().unwrap_or_default(),
                    equivalent_losses: losses.collect(),
                    unplaced: explanations.next().unwrap_or_default(),
                }
            })
            .collect()
    }

    fn explain_unplaced(&self, case: &LossCase, shortfalls: &[(&ResourceId, Shortfall)]) -> Vec<UnplacedResource> {
        let (spec, mut state) = (self.spec_after_loss(case), self.state_after_fencing(self.state, &case.connectivity));
        plan::assign(&spec, &state).commit(&mut state);
        let finder = BlockerFinder::new(&spec, &state, &case.connectivity);
        shortfalls.iter().map(|(resource, shortfall)| finder.explain_unplaced(resource, *shortfall)).collect()
    }
}

/// The parts that can be lost, in order: nodes, racks, links, devices.
/// Each part that can be lost, with the faults that its loss is.
pub fn single_losses(spec: &Spec) -> Vec<(ClusterComponent, Vec<ScenarioFault>)> {
    let options = SurveyOptions::all_kinds(1);
    let racks = nodes_by_rack(spec, &options);
    let faults_of = |component: &ClusterComponent| match component {
        ClusterComponent::Node(node) => vec![ScenarioFault::NodeDown(node.clone())],
        ClusterComponent::Rack(rack) => racks[rack].iter().cloned().map(ScenarioFault::NodeDown).collect(),
        ClusterComponent::Link(link) => vec![ScenarioFault::LinkDown(*link)],
        ClusterComponent::Device(device) => vec![ScenarioFault::DeviceDown(device.clone())],
    };
    losable_components(spec, &options, &racks)
        .iter()
        .map(|component| (component.clone(), faults_of(component)))
        .collect()
}

fn nodes_by_rack(spec: &Spec, options: &SurveyOptions) -> BTreeMap<String, BTreeSet<NodeId>> {
    let mut racks: BTreeMap<String, BTreeSet<NodeId>> = BTreeMap::new();
    for (name, node) in spec.nodes.iter().filter(|(_, node)| node.role != NodeRole::Remote) {
        if let Some(rack) = node.labels.get(&options.rack_label) {
            racks.entry(rack.clone()).or_default().insert(name.clone());
        }
    }
    racks
}

fn losable_components(
    spec: &Spec,
    options: &SurveyOptions,
    racks: &BTreeMap<String, BTreeSet<NodeId>>,
) -> Vec<ClusterComponent> {
    let mut components = Vec::new();
    let members = || spec.nodes.iter().filter(|(_, node)| node.role != NodeRole::Remote);
    for kind in &options.component_kinds {
        match kind {
            ComponentKind::Nodes => components.extend(members().map(|(name, _)| ClusterComponent::Node(name.clone()))),
            ComponentKind::Racks => components.extend(racks.keys().map(|rack| ClusterComponent::Rack(rack.clone()))),
            ComponentKind::Links => {
                let link_count = members().map(|(_, node)| node.addresses.len()).max().unwrap_or(0);
                components.extend((0..link_count).map(ClusterComponent::Link));
            }
            // A device for watchdogs stands for the watchdogs in all nodes. It cannot fail as a whole.
            ComponentKind::Devices => {
                let used: BTreeSet<&DeviceId> = members().flat_map(|(_, node)| node.fencing.iter().flatten()).collect();
                let can_fail_as_whole =
                    |name: &DeviceId| spec.devices.get(name).is_some_and(|device| !device.is_watchdog());
                components.extend(
                    used.into_iter()
                        .filter(|name| can_fail_as_whole(name))
                        .map(|name| ClusterComponent::Device(name.clone())),
                );
            }
        }
    }
    components
}

/// All losses that contain one part less.
fn smaller_losses(loss: &[usize]) -> impl Iterator<Item = Vec<usize>> {
    (0..loss.len()).filter(|_| loss.len() > 1).map(|left_out| {
        let remaining = loss.iter().enumerate().filter(|(index, _)| *index != left_out);
        remaining.map(|(_, component)| *component).collect()
    })
}

/// All sets of `size` numbers below `bound`, each in ascending order.
fn combinations(bound: usize, size: usize) -> impl Iterator<Item = Vec<usize>> {
    let mut next: Option<Vec<usize>> = (size <= bound).then(|| (0..size).collect());
    std::iter::from_fn(move || {
        let current = next.take()?;
        let position = (0..size).rev().find(|position| current[*position] < bound - size + position);
        next = position.map(|position| {
            let mut successor = current.clone();
            successor[position] += 1;
            (position + 1..size).for_each(|later| successor[later] = successor[later - 1] + 1);
            successor
        });
        Some(current)
    })
}

/// The number of ways to choose `size` of `of` parts. None: the number is too large for the type.
fn binomial(total: u64, size: u64) -> Option<u64> {
    (0..size).try_fold(1_u64, |loss_count, step| Some(loss_count.checked_mul(total - step)? / (step + 1)))
}

#[cfg(test)]
mod tests;
