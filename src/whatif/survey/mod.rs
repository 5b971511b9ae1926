//! Tries every loss of up to a given number of components (nodes, racks, links, fencing devices): which resources would
//! be unplaced, and when would the quorum be lost?
//!
//! [`SurveyOptions`] selects the losses to try, and a [`SurvivalReport`] holds the result. The survey has four steps:
//!
//! 1. List the parts that can be lost.
//! 2. For every combination, find the remaining nodes (`connectivity`).
//! 3. Group losses with the same effect (`equivalence`), and plan one loss of each group.
//! 4. Report the unplaced resources, with the lines of the manifests that are the reason. A resource is not reported
//!    for a loss if it is already unplaced after a smaller loss inside it.
//!
//! Usually `plan::assign` alone is enough to judge a loss: it takes every node that can be proven off as off, and every
//! resource with an assigned node as running. A property test compares this with the full simulation for every loss.
//!
//! The caller may run jobs in parallel ([`JobRunner`]). The result does not depend on it.

use crate::blockers::PlacementBlockerFinder;
use crate::connectivity::{Connectivity, FailedComponents, cluster_nodes, connectivity_after, working_fence_levels};
use crate::equivalence::{EquivalentNodes, LossEffect};
use crate::unplaced::{AvailabilityShortfall, RunningResources, UnplacedResource, unplaced_resources};
use hafen_model::scenario::ScenarioFault;
use hafen_model::{DeviceId, FenceWhen, NodeId, ResourceId, Spec};
use hafen_plan as plan;
use hafen_state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::OnceLock;

/// The maximum number of combinations of lost components in one survey. More would take too long.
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

/// A kind of cluster component that can be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ComponentKind {
    Nodes,
    Racks,
    Links,
    Devices,
}

/// Which losses a survey tries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SurveyOptions {
    /// The maximum number of components that are lost at the same time.
    pub max_losses: usize,
    pub component_kinds: BTreeSet<ComponentKind>,
    /// The node label that contains the name of the rack.
    pub rack_label: String,
}

impl SurveyOptions {
    /// Options for losing up to `max_losses` components of any kind. The node label `rack` names the racks.
    pub fn all_kinds(max_losses: usize) -> Self {
        let component_kinds =
            [ComponentKind::Nodes, ComponentKind::Racks, ComponentKind::Links, ComponentKind::Devices].into();
        Self { max_losses, component_kinds, rack_label: "rack".to_owned() }
    }
}

/// There would be more combinations than [`MAX_LOSSES`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("too many cases to simulate: losing {losses} of {parts} components gives more than {MAX_LOSSES} combinations")]
pub struct TooManyLossCombinations {
    pub losses: usize,
    pub parts: usize,
}

/// A function that takes a job count and a job, and calls `job(n)` for each n below the count. The calls may happen in
/// any order, or in parallel.
pub type JobRunner<'r> = &'r dyn Fn(usize, &(dyn Fn(usize) + Sync));

/// A runner that does all jobs on this thread, one after the other.
pub fn run_sequentially(job_count: usize, job: &(dyn Fn(usize) + Sync)) {
    (0..job_count).for_each(job);
}

/// The result of a survey.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SurvivalReport {
    /// How many combinations of lost components were examined. Equivalent ones share a plan, so `simulated_loss_count`
    /// is usually lower.
    pub loss_count: u64,
    pub simulated_loss_count: u64,
    /// The resources that are unplaced even without a loss.
    pub already_unplaced: Vec<UnplacedResource>,
    /// The losses after which no majority of the voters remains. Larger losses that contain one of these are left out.
    pub quorum_losses: Vec<Vec<ClusterComponent>>,
    pub harmful_losses: Vec<HarmfulLoss>,
}

impl SurvivalReport {
    /// Whether every loss leaves a quorum, and a node for every resource that ran before.
    pub fn survives(&self) -> bool {
        self.quorum_losses.is_empty() && self.harmful_losses.is_empty()
    }
}

/// A loss of components that leaves resources unplaced, although losing only a subset of these components would not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HarmfulLoss {
    pub lost_components: Vec<ClusterComponent>,
    /// Other losses with the same effect.
    pub equivalent_losses: Vec<Vec<ClusterComponent>>,
    pub unplaced: Vec<UnplacedResource>,
}

/// Tries every combination of up to `options.max_losses` lost components, and reports those that the cluster does not
/// survive.
pub fn survey(
    spec: &Spec,
    state: &State,
    options: &SurveyOptions,
    runner: JobRunner<'_>,
) -> Result<SurvivalReport, TooManyLossCombinations> {
    let survey = LossSurvey::new(spec, state, options)?;
    let mut report = SurvivalReport {
        already_unplaced: unplaced_resources(spec, state, &connectivity_after(spec, &survey.already_failed)),
        ..SurvivalReport::default()
    };
    let mut representatives: Vec<RepresentativeLoss> = Vec::new();
    let mut representative_index_by_effect: BTreeMap<LossEffect, usize> = BTreeMap::new();
    // For each loss, the index of its entry in `representatives`. None if no quorum remains after the loss.
    let mut representative_index_by_loss: BTreeMap<Vec<usize>, Option<usize>> = BTreeMap::new();
    for size in 1..=options.max_losses.min(survey.components.len()) {
        let first_new_representative = representatives.len();
        let mut losses_of_size: Vec<Vec<usize>> = Vec::new();
        for loss in combinations(survey.components.len(), size) {
            report.loss_count += 1;
            if subsets_with_one_component_less(&loss)
                .any(|smaller| representative_index_by_loss.get(&smaller) == Some(&None))
            {
                representative_index_by_loss.insert(loss, None);
                continue;
            }
            let connectivity = connectivity_after(spec, &survey.failed_components_of(&loss));
            if !connectivity.has_quorum {
                report.quorum_losses.push(survey.components_of(&loss));
                representative_index_by_loss.insert(loss, None);
                continue;
            }
            let effect = survey.equivalent_nodes.effect_of(&connectivity);
            let representative = *representative_index_by_effect.entry(effect).or_insert_with(|| {
                representatives.push(RepresentativeLoss {
                    failed_components: survey.failed_components_of(&loss),
                    connectivity,
                    shortfalls: OnceLock::new(),
                });
                representatives.len() - 1
            });
            representative_index_by_loss.insert(loss.clone(), Some(representative));
            losses_of_size.push(loss);
        }
        let new_representatives = &representatives[first_new_representative..];
        runner(new_representatives.len(), &|index| {
            let _ = new_representatives[index].shortfalls.set(survey.shortfalls_after(&new_representatives[index]));
        });
        report.harmful_losses.extend(survey.collect_harmful_losses(
            &losses_of_size,
            &representatives,
            &representative_index_by_loss,
            runner,
        ));
    }
    report.simulated_loss_count = representatives.len() as u64;
    Ok(report)
}

/// The index of a [`RepresentativeLoss`], and the unplaced resources to report for it.
type UnplacedAfterLoss<'r> = (usize, Vec<(&'r ResourceId, AvailabilityShortfall)>);

/// One combination of lost components, which is planned in place of all combinations with the same effect.
struct RepresentativeLoss {
    failed_components: FailedComponents,
    connectivity: Connectivity,
    /// The resources that are unplaced after this loss. Set when the loss has been planned.
    shortfalls: OnceLock<BTreeMap<ResourceId, AvailabilityShortfall>>,
}

impl RepresentativeLoss {
    fn is_unplaced(&self, resource: &ResourceId) -> bool {
        self.shortfalls.get().is_some_and(|shortfalls| shortfalls.contains_key(resource))
    }
}

/// The input and the precomputed data that all losses of one survey share.
struct LossSurvey<'a> {
    spec: &'a Spec,
    state: &'a State,
    /// A smaller copy of `state` that is cheap to clone. It keeps only the probe results "not installed", because
    /// `assign` needs no others.
    state_without_ordinary_probes: State,
    initially_running: RunningResources,
    components: Vec<ClusterComponent>,
    racks: BTreeMap<String, BTreeSet<NodeId>>,
    already_failed: FailedComponents,
    equivalent_nodes: EquivalentNodes,
    /// The resources that another node could take over. A node is fenced only if it runs one of these.
    movable_resources: BTreeSet<ResourceId>,
}

impl<'a> LossSurvey<'a> {
    fn new(spec: &'a Spec, state: &'a State, options: &SurveyOptions) -> Result<Self, TooManyLossCombinations> {
        let offline_nodes =
            cluster_nodes(spec).map(|(name, _)| name).filter(|name| !state.is_online(name)).cloned().collect();
        let racks = nodes_by_rack(spec, options);
        let components = losable_components(spec, options, &racks);
        let loss_count = (1..=options.max_losses.min(components.len())).try_fold(0_u64, |sum, size| {
            sum.checked_add(binomial(components.len() as u64, size as u64)?).filter(|sum| *sum <= MAX_LOSSES)
        });
        if loss_count.is_none() {
            return Err(TooManyLossCombinations { losses: options.max_losses, parts: components.len() });
        }
        let mut state_without_ordinary_probes = state.clone();
        state_without_ordinary_probes.suppose().forget_ordinary_probes();
        Ok(Self {
            spec,
            state,
            state_without_ordinary_probes,
            initially_running: RunningResources::from_state(state),
            components,
            racks,
            already_failed: FailedComponents { nodes: offline_nodes, ..FailedComponents::default() },
            equivalent_nodes: EquivalentNodes::new(spec, state),
            movable_resources: plan::resources_that_can_fail_over(spec, state),
        })
    }

    fn components_of(&self, loss: &[usize]) -> Vec<ClusterComponent> {
        loss.iter().map(|component| self.components[*component].clone()).collect()
    }

    fn failed_components_of(&self, loss: &[usize]) -> FailedComponents {
        let mut failed_components = self.already_failed.clone();
        for component in loss {
            match &self.components[*component] {
                ClusterComponent::Node(node) => {
                    failed_components.nodes.insert(node.clone());
                }
                ClusterComponent::Rack(rack) => {
                    failed_components.nodes.extend(self.racks.get(rack).into_iter().flatten().cloned())
                }
                ClusterComponent::Link(link) => {
                    failed_components.links.insert(*link);
                }
                ClusterComponent::Device(device) => {
                    failed_components.devices.insert(device.clone());
                }
            }
        }
        failed_components
    }

    /// The resources that are unplaced after a loss.
    fn shortfalls_after(&self, representative: &RepresentativeLoss) -> BTreeMap<ResourceId, AvailabilityShortfall> {
        let lost_node_count =
            representative.connectivity.lost_nodes().filter(|node| !self.already_failed.nodes.contains(*node)).count();
        if lost_node_count == 0 {
            return BTreeMap::new();
        }
        if representative.connectivity.unfenceable.is_empty() {
            let state = self.state_after_fencing(&self.state_without_ordinary_probes, &representative.connectivity);
            let running_resources =
                RunningResources::from_assignment(&plan::assign(self.spec, &state), &state, &BTreeSet::new());
            let shortfalls = running_resources.shortfalls_since(self.spec, &self.initially_running);
            if shortfalls.is_empty() {
                return shortfalls;
            }
        }
        // A resource with an assigned node may still be unable to start: it may require an unplaced resource, or more
        // replicas of a clone. Only the step graph shows that.
        let spec = self.spec_after_loss(representative);
        let mut state = self.state_after_fencing(self.state, &representative.connectivity);
        let assignment = plan::assign(&spec, &state);
        assignment.commit(&mut state);
        let instances_with_blocked_start =
            plan::order_without_notifications(&spec, &state).instances_with_blocked_start();
        let running_resources = RunningResources::from_assignment(&assignment, &state, &instances_with_blocked_start);
        running_resources.shortfalls_since(self.spec, &self.initially_running)
    }

    /// A copy of `state` after the lost nodes were fenced. A lost node is fenced only if it can be proven off and a
    /// resource waits for that. Other lost nodes stay suspect.
    fn state_after_fencing(&self, state: &State, connectivity: &Connectivity) -> State {
        let mut next_state = state.clone();
        let fences_always = self.spec.cluster.fencing.when == FenceWhen::Always;
        let nodes_to_fence: BTreeSet<&NodeId> = state
            .claims
            .keys()
            .filter(|key| fences_always || self.movable_resources.contains(&key.instance.resource))
            .map(|key| &key.node)
            .collect();
        let mut hypothesis = next_state.suppose();
        for name in connectivity.lost_nodes() {
            if connectivity.unfenceable.contains_key(name) || !nodes_to_fence.contains(name) {
                hypothesis.lose(name, "silent");
                hypothesis.expire_lease(self.spec, name);
            } else {
                hypothesis.prove_off(name);
            }
        }
        next_state
    }

    /// The manifests without the fencing levels that no longer work.
    fn spec_after_loss(&self, representative: &RepresentativeLoss) -> Spec {
        let mut spec = self.spec.clone();
        for (name, node) in &mut spec.nodes {
            node.fencing = working_fence_levels(self.spec, name, &representative.failed_components.devices);
        }
        spec.cluster.fencing.assume_off = None;
        spec
    }

    /// Reports the harmful losses among `losses_of_size`, which all have the same number of components. A resource is
    /// reported only if it stays placed after every smaller subset of the loss.
    fn collect_harmful_losses(
        &self,
        losses_of_size: &[Vec<usize>],
        representatives: &[RepresentativeLoss],
        representative_index_by_loss: &BTreeMap<Vec<usize>, Option<usize>>,
        runner: JobRunner<'_>,
    ) -> Vec<HarmfulLoss> {
        // Losses with the same effect become one entry of the report.
        let mut losses_by_result: BTreeMap<UnplacedAfterLoss<'_>, Vec<&Vec<usize>>> = BTreeMap::new();
        for loss in losses_of_size {
            let Some(&Some(representative)) = representative_index_by_loss.get(loss) else { continue };
            let subset_representatives: Vec<&RepresentativeLoss> = subsets_with_one_component_less(loss)
                .filter_map(|smaller| Some(&representatives[(*representative_index_by_loss.get(&smaller)?)?]))
                .collect();
            let mut new_shortfalls = Vec::new();
            for (resource, shortfall) in representatives[representative].shortfalls.get().into_iter().flatten() {
                if !subset_representatives.iter().any(|smaller| smaller.is_unplaced(resource)) {
                    new_shortfalls.push((resource, *shortfall));
                }
            }
            if !new_shortfalls.is_empty() {
                losses_by_result.entry((representative, new_shortfalls)).or_default().push(loss);
            }
        }
        let mut losses_by_result: Vec<_> = losses_by_result.into_iter().collect();
        losses_by_result.sort_by(|(_, a), (_, b)| a.cmp(b));
        // Explain all unplaced resources of one report entry in one job, because they share most of the work.
        let explanations: Vec<OnceLock<Vec<UnplacedResource>>> =
            losses_by_result.iter().map(|_| OnceLock::new()).collect();
        runner(losses_by_result.len(), &|index| {
            let (representative, new_shortfalls) = &losses_by_result[index].0;
            let _ = explanations[index].set(self.explain_unplaced(&representatives[*representative], new_shortfalls));
        });
        let mut explanations = explanations.into_iter().filter_map(OnceLock::into_inner);
        losses_by_result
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

    fn explain_unplaced(
        &self,
        representative: &RepresentativeLoss,
        shortfalls: &[(&ResourceId, AvailabilityShortfall)],
    ) -> Vec<UnplacedResource> {
        let spec = self.spec_after_loss(representative);
        let mut state = self.state_after_fencing(self.state, &representative.connectivity);
        plan::assign(&spec, &state).commit(&mut state);
        let finder = PlacementBlockerFinder::new(&spec, &state, &representative.connectivity);
        shortfalls.iter().map(|(resource, shortfall)| finder.explain_unplaced(resource, *shortfall)).collect()
    }
}

/// Each component that can be lost, with the faults that simulate its loss.
pub fn single_component_losses(spec: &Spec) -> Vec<(ClusterComponent, Vec<ScenarioFault>)> {
    let options = SurveyOptions::all_kinds(1);
    let racks = nodes_by_rack(spec, &options);
    let mut losses = Vec::new();
    for component in losable_components(spec, &options, &racks) {
        let faults = match &component {
            ClusterComponent::Node(node) => vec![ScenarioFault::NodeDown(node.clone())],
            ClusterComponent::Rack(rack) => racks[rack].iter().cloned().map(ScenarioFault::NodeDown).collect(),
            ClusterComponent::Link(link) => vec![ScenarioFault::LinkDown(*link)],
            ClusterComponent::Device(device) => vec![ScenarioFault::DeviceDown(device.clone())],
        };
        losses.push((component, faults));
    }
    losses
}

fn nodes_by_rack(spec: &Spec, options: &SurveyOptions) -> BTreeMap<String, BTreeSet<NodeId>> {
    let mut racks: BTreeMap<String, BTreeSet<NodeId>> = BTreeMap::new();
    for (name, node) in cluster_nodes(spec) {
        if let Some(rack) = node.labels.get(&options.rack_label) {
            racks.entry(rack.clone()).or_default().insert(name.clone());
        }
    }
    racks
}

/// The components that can be lost, in order: nodes, racks, links, devices.
fn losable_components(
    spec: &Spec,
    options: &SurveyOptions,
    racks: &BTreeMap<String, BTreeSet<NodeId>>,
) -> Vec<ClusterComponent> {
    let mut components = Vec::new();
    for kind in &options.component_kinds {
        match kind {
            ComponentKind::Nodes => {
                components.extend(cluster_nodes(spec).map(|(name, _)| ClusterComponent::Node(name.clone())))
            }
            ComponentKind::Racks => components.extend(racks.keys().map(|rack| ClusterComponent::Rack(rack.clone()))),
            ComponentKind::Links => {
                let link_count = cluster_nodes(spec).map(|(_, node)| node.addresses.len()).max().unwrap_or(0);
                components.extend((0..link_count).map(ClusterComponent::Link));
            }
            // Skip watchdog devices. One such device represents the separate watchdogs of all nodes, so it cannot fail
            // as a whole.
            ComponentKind::Devices => {
                let used_devices: BTreeSet<&DeviceId> =
                    cluster_nodes(spec).flat_map(|(_, node)| node.fencing.iter().flatten()).collect();
                for name in used_devices {
                    if spec.devices.get(name).is_some_and(|device| !device.is_watchdog()) {
                        components.push(ClusterComponent::Device(name.clone()));
                    }
                }
            }
        }
    }
    components
}

/// All subsets of `loss` with one component less. The empty set is left out.
fn subsets_with_one_component_less(loss: &[usize]) -> impl Iterator<Item = Vec<usize>> {
    let subset_count = if loss.len() > 1 { loss.len() } else { 0 };
    (0..subset_count).map(|left_out| {
        let remaining_components = loss.iter().enumerate().filter(|(index, _)| *index != left_out);
        remaining_components.map(|(_, component)| *component).collect()
    })
}

/// All sets of `size` numbers below `bound`, each in ascending order.
fn combinations(bound: usize, size: usize) -> impl Iterator<Item = Vec<usize>> {
    let mut next_combination: Option<Vec<usize>> = if size <= bound { Some((0..size).collect()) } else { None };
    std::iter::from_fn(move || {
        let combination = next_combination.take()?;
        let position = (0..size).rev().find(|position| combination[*position] < bound - size + position);
        next_combination = position.map(|position| {
            let mut successor = combination.clone();
            successor[position] += 1;
            for later in position + 1..size {
                successor[later] = successor[later - 1] + 1;
            }
            successor
        });
        Some(combination)
    })
}

/// The binomial coefficient: the number of ways to choose `size` of `total` items. None on overflow.
fn binomial(total: u64, size: u64) -> Option<u64> {
    (0..size).try_fold(1_u64, |loss_count, step| Some(loss_count.checked_mul(total - step)? / (step + 1)))
}

#[cfg(test)]
mod tests;
