//! Works out how long each service can be down at most, after it fails or after its node is lost.
//!
//! Every resource gets two upper bounds, each as a sum of durations. They assume the worst case: every operation needs
//! its full time-out, every fencing level except the last fails, and everything that the resource needs must be started
//! first.
//!
//! - The node is lost: `suspectAfter` + fencing + the longest chain of starts that ends with the resource.
//! - The resource fails, or another one that it needs: interval and time-out of the monitor + the longest chain of
//!   stops that ends with the failed resource + fencing, if a failed stop causes it + the chain of starts. Of several
//!   monitors the slowest counts, because a failure may be one that only the deep monitor sees.
//!
//! This is an upper limit, not a forecast. `hafen plan` gives forecasts from measured times. The limit holds only if
//! another node can run the resource; `survey` checks that. A resource that no node can run has no bound. Clones that
//! are not promotable have no sum, because the service is not down while another replica runs. A promotable clone has
//! the sum for its promotion.

use crate::connectivity::{
    FailedComponents, FenceEvidenceSource, connectivity_after, fence_evidence_source, working_fence_levels,
};
use crate::healthy::healthy_state;
use crate::unplaced::{UnplacedResource, unplaced_resources};
use hafen_model::spec::stateless::lease_ttl;
use hafen_model::{
    CloneSpec, HealthCheck, NodeId, OnFail, OpName, OrderAction, OrderStrength, ResourceId, Spec, Strength, duration,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// The longest times that a resource can be down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorstCaseOutage {
    pub resource: ResourceId,
    pub after_node_loss: OutageBound,
    pub after_failure: OutageBound,
    /// Whether no node can run the resource, even in a healthy cluster.
    pub is_unplaced: bool,
}

impl WorstCaseOutage {
    /// The longer of the two outages: after a node loss, or after a failure of the resource.
    pub fn longest(&self) -> &OutageBound {
        match (&self.after_node_loss, &self.after_failure) {
            (OutageBound::Unbounded(_), _) => &self.after_node_loss,
            (OutageBound::Bounded(_), OutageBound::Unbounded(_)) => &self.after_failure,
            (OutageBound::Bounded(node_loss), OutageBound::Bounded(failure))
                if node_loss.total() >= failure.total() =>
            {
                &self.after_node_loss
            }
            (OutageBound::Bounded(_), OutageBound::Bounded(_)) => &self.after_failure,
        }
    }
}

/// An upper limit for the length of an outage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutageBound {
    Bounded(DurationSum),
    /// The service stays down until an operator acts. The text gives the reason.
    Unbounded(String),
}

/// A sum of consecutive durations, each with a description such as "start of db".
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DurationSum(pub Vec<(Duration, String)>);

impl DurationSum {
    pub fn total(&self) -> Duration {
        self.0.iter().fold(Duration::ZERO, |sum, (time, _)| sum.saturating_add(*time))
    }
}

impl fmt::Display for DurationSum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let durations: Vec<String> =
            self.0.iter().map(|(time, description)| format!("{} {description}", duration::format(*time))).collect();
        write!(f, "{} = {}", durations.join(" + "), duration::format(self.total()))
    }
}

impl fmt::Display for OutageBound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bounded(sum) => sum.fmt(f),
            Self::Unbounded(reason) => write!(f, "until an operator acts: {reason}"),
        }
    }
}

/// The worst-case outage of each resource, in order of name. Clones that are not promotable are left out if they can
/// run, because their other replicas keep the service up.
pub fn worst_case_outages(spec: &Spec) -> Vec<WorstCaseOutage> {
    let chains = DependencyChains::new(spec);
    let fencing_bound = longest_fencing_duration(spec);
    let unplaced =
        unplaced_resources(spec, &healthy_state(spec), &connectivity_after(spec, &FailedComponents::default()));
    let unplaced_by_resource: BTreeMap<&ResourceId, &UnplacedResource> =
        unplaced.iter().map(|entry| (&entry.resource, entry)).collect();
    let lease_bound = OutageBound::Bounded(DurationSum(vec![(lease_ttl(spec.cluster.detection), "the lease".into())]));
    let freed_by_lease = resources_freed_by_lease(spec, &chains);
    let mut outages = Vec::new();
    for resource in spec.resources.keys() {
        let evidence_bound = if freed_by_lease.contains(resource) { &lease_bound } else { &fencing_bound };
        if let Some(entry) = unplaced_by_resource.get(resource) {
            let unbounded_outage = OutageBound::Unbounded(format!("it cannot run{}", entry.blockers_text()));
            outages.push(WorstCaseOutage {
                resource: resource.clone(),
                after_node_loss: unbounded_outage.clone(),
                after_failure: unbounded_outage,
                is_unplaced: true,
            });
        } else if chains.clones.get(resource).is_none_or(|clone| clone.promotable.is_some()) {
            outages.push(WorstCaseOutage {
                resource: resource.clone(),
                after_node_loss: outage_bound_after_node_loss(spec, &chains, evidence_bound, resource),
                after_failure: outage_bound_after_failure(&chains, &fencing_bound, resource),
                is_unplaced: false,
            });
        }
    }
    outages
}

/// The stateless resources that neither follow nor need one that waits for fencing.
fn resources_freed_by_lease<'a>(spec: &'a Spec, chains: &DependencyChains<'a>) -> BTreeSet<&'a ResourceId> {
    let is_stateless =
        |name: &ResourceId| spec.primitives_of(name).iter().all(|member| spec.stateless.contains(*member));
    let mut freed = BTreeSet::from_iter(&spec.stateless);
    for colocation in spec.colocations.values() {
        if colocation.strength == Strength::Required && !is_stateless(&colocation.with.resource) {
            for member in spec.primitives_of(&colocation.resource.resource) {
                freed.remove(member);
            }
        }
    }
    for resource in &chains.topological_order {
        let mut requirements = chains.requirements_by_resource.get(resource).into_iter().flatten();
        if requirements.any(|requirement| !freed.contains(requirement)) {
            freed.remove(resource);
        }
    }
    freed
}

fn outage_bound_after_node_loss(
    spec: &Spec,
    chains: &DependencyChains<'_>,
    fencing_bound: &OutageBound,
    resource: &ResourceId,
) -> OutageBound {
    let fencing_bound = match fencing_bound {
        OutageBound::Bounded(sum) => sum.0.clone(),
        OutageBound::Unbounded(reason) => return OutageBound::Unbounded(reason.clone()),
    };
    let mut sum = DurationSum(vec![(spec.cluster.detection.suspect_after, "suspectAfter".into())]);
    if let Some(pair) = &spec.cluster.pair {
        sum.0.push((
            pair.turn_timing(Duration::ZERO).length.saturating_mul(hafen_state::pair::LAST_TURN),
            "the last turn of the pair".into(),
        ));
    }
    sum.0.extend(fencing_bound);
    sum.0.extend(chains.start_chain_durations(resource, OutageCause::NodeLost));
    OutageBound::Bounded(sum)
}

fn outage_bound_after_failure(
    chains: &DependencyChains<'_>,
    fencing_bound: &OutageBound,
    resource: &ResourceId,
) -> OutageBound {
    let failed_resource = match chains.slowest_failures.get(resource) {
        Some(SlowestFailure::Unmonitored(failed_resource)) => {
            return OutageBound::Unbounded(format!("{failed_resource} has no monitor operation"));
        }
        Some(SlowestFailure::Monitored { failed_resource, .. }) => *failed_resource,
        None => return OutageBound::Bounded(DurationSum::default()),
    };
    let Some(SlowestMonitor { interval, timeout, depth }) = chains.slowest_monitor(failed_resource) else {
        return OutageBound::Bounded(DurationSum::default());
    };
    let mut sum = DurationSum(vec![
        (interval, format!("{depth} interval of {failed_resource}")),
        (timeout, format!("{depth} timeout")),
    ]);
    sum.0.extend(chains.stop_chain_durations(failed_resource));
    let may_fence = chains.stop_chains.get(failed_resource).is_some_and(|stop_chain| stop_chain.may_fence);
    match fencing_bound {
        OutageBound::Bounded(fencing_bound) if may_fence => sum.0.extend(fencing_bound.0.iter().cloned()),
        OutageBound::Unbounded(reason) if may_fence => {
            return OutageBound::Unbounded(format!("a stop may fail, and {reason}"));
        }
        OutageBound::Bounded(_) | OutageBound::Unbounded(_) => {}
    }
    sum.0.extend(chains.start_chain_durations(resource, OutageCause::ResourceFails));
    OutageBound::Bounded(sum)
}

/// The time until the slowest node is proven off.
fn longest_fencing_duration(spec: &Spec) -> OutageBound {
    let no_failed_devices = BTreeSet::new();
    let mut slowest_fencing = DurationSum::default();
    for node in spec.resource_nodes() {
        let sum = match fence_evidence_source(spec, node, &no_failed_devices) {
            FenceEvidenceSource::Impossible(reason) => {
                return OutageBound::Unbounded(format!("{node} cannot be fenced: {reason}"));
            }
            FenceEvidenceSource::Watchdog => {
                DurationSum(vec![(spec.cluster.watchdog.lease_ttl, format!("leaseTtl of {node}"))])
            }
            FenceEvidenceSource::Device => fence_attempt_durations(spec, node),
        };
        if sum.total() > slowest_fencing.total() {
            slowest_fencing = sum;
        }
    }
    OutageBound::Bounded(slowest_fencing)
}

fn fence_attempt_durations(spec: &Spec, node: &NodeId) -> DurationSum {
    let level_count = working_fence_levels(spec, node, &BTreeSet::new()).len();
    let timeout = spec.cluster.fencing.timeout;
    if level_count == 1 {
        return DurationSum(vec![(timeout, format!("fencing of {node}"))]);
    }
    DurationSum((1..=level_count).map(|level| (timeout, format!("fencing of {node}, level {level}"))).collect())
}

/// The timeout of an operation. An operation that is not configured uses the timeout of the start operation.
fn operation_timeout(spec: &Spec, resource: &ResourceId, operation: OpName) -> Duration {
    let Some(document) = spec.resources.get(resource) else { return Duration::ZERO };
    let operation_spec = document.operations.get(&operation).or_else(|| document.operations.get(&OpName::Start));
    let gate_time = match (spec.balancing.gates.get(resource), operation) {
        (Some(gate), OpName::Stop) => gate.drain,
        (Some(gate), OpName::Start) if !document.agent.is_floating_address() => gate.max_entry_time(),
        _ => Duration::ZERO,
    };
    operation_spec.map_or(Duration::ZERO, |operation| operation.timeout).saturating_add(gate_time)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OutageCause {
    NodeLost,
    ResourceFails,
}

/// The dependency graph of the resources, with the longest chains of starts and stops that end with each resource. The
/// chains are computed in one pass in topological order.
struct DependencyChains<'a> {
    spec: &'a Spec,
    /// The resources that must start before each resource.
    requirements_by_resource: BTreeMap<&'a ResourceId, Vec<&'a ResourceId>>,
    dependants_by_resource: BTreeMap<&'a ResourceId, Vec<&'a ResourceId>>,
    /// All resources, each after those that it needs. Resources in a cycle are missing.
    topological_order: Vec<&'a ResourceId>,
    clones: BTreeMap<&'a ResourceId, &'a CloneSpec>,
    start_chains_after_node_loss: OperationChainsByResource<'a>,
    start_chains_after_failure: OperationChainsByResource<'a>,
    stop_chains: OperationChainsByResource<'a>,
    slowest_failures: BTreeMap<&'a ResourceId, SlowestFailure<'a>>,
}

/// For each resource, the longest chain of operations that ends with it.
type OperationChainsByResource<'a> = BTreeMap<&'a ResourceId, OperationChainEnd<'a>>;

/// The last element of a longest chain of operations, with the chain's total duration and the previous resource in it.
#[derive(Clone, Copy, Default)]
struct OperationChainEnd<'a> {
    total_duration: Duration,
    predecessor: Option<&'a ResourceId>,
    /// A failed stop in this chain fences the node.
    may_fence: bool,
}

/// The failure that takes longest to detect and stop, among the failures of a resource and of the resources that it
/// requires.
#[derive(Clone, Copy)]
enum SlowestFailure<'a> {
    Unmonitored(&'a ResourceId),
    Monitored { may_fence: bool, total_duration: Duration, failed_resource: &'a ResourceId },
}

impl<'a> SlowestFailure<'a> {
    fn worse_of(self, other: Self) -> Self {
        match (self, other) {
            (Self::Unmonitored(a), Self::Unmonitored(b)) => Self::Unmonitored(a.min(b)),
            (Self::Unmonitored(_), Self::Monitored { .. }) => self,
            (Self::Monitored { .. }, Self::Unmonitored(_)) => other,
            (
                Self::Monitored { may_fence: a_fences, total_duration: a_total, failed_resource: a },
                Self::Monitored { may_fence: b_fences, total_duration: b_total, failed_resource: b },
            ) => {
                if (a_fences, a_total, Reverse(a)) >= (b_fences, b_total, Reverse(b)) {
                    self
                } else {
                    other
                }
            }
        }
    }
}

/// The monitor that takes longest to notice a failure.
struct SlowestMonitor {
    interval: Duration,
    timeout: Duration,
    depth: MonitorDepth,
}

#[derive(Clone, Copy)]
enum MonitorDepth {
    Regular,
    Deep,
    /// All the monitors that a health check must fail in a row.
    RepeatedHealthChecks,
}

impl fmt::Display for MonitorDepth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Regular => "monitor",
            Self::RepeatedHealthChecks => "summed health check",
            Self::Deep => "deep monitor",
        })
    }
}

/// How many resources at the end of a chain are listed by name. The durations of earlier resources are shown as one
/// sum.
const MAX_CHAIN_RESOURCES_SHOWN: usize = 12;

impl<'a> DependencyChains<'a> {
    fn new(spec: &'a Spec) -> Self {
        let mut chains = Self {
            spec,
            requirements_by_resource: BTreeMap::new(),
            dependants_by_resource: BTreeMap::new(),
            topological_order: Vec::new(),
            clones: spec.clones_by_resource(),
            start_chains_after_node_loss: OperationChainsByResource::new(),
            start_chains_after_failure: OperationChainsByResource::new(),
            stop_chains: BTreeMap::new(),
            slowest_failures: BTreeMap::new(),
        };
        for group in spec.groups.values() {
            for pair in group.members.windows(2) {
                chains.add_dependency(&pair[0], &pair[1]);
            }
        }

        for order in spec.orders.values().filter(|order| order.strength == OrderStrength::Required) {
            for first in std::iter::once(&order.first).chain(&order.alternatives) {
                if is_start_or_promote(first.action)
                    && is_start_or_promote(order.then.action)
                    && let Some(&last_of_first) = spec.primitives_of(&first.resource).last()
                    && let Some(&then) = spec.primitives_of(&order.then.resource).first()
                {
                    chains.add_dependency(last_of_first, then);
                }
            }
        }
        chains.sort_topologically();
        chains.start_chains_after_node_loss = chains.find_start_chains(OutageCause::NodeLost);
        chains.start_chains_after_failure = chains.find_start_chains(OutageCause::ResourceFails);
        chains.stop_chains = chains.find_stop_chains();
        chains.slowest_failures = chains.find_slowest_failures();
        chains
    }

    fn add_dependency(&mut self, first: &'a ResourceId, then: &'a ResourceId) {
        self.requirements_by_resource.entry(then).or_default().push(first);
        self.dependants_by_resource.entry(first).or_default().push(then);
    }

    fn sort_topologically(&mut self) {
        let mut unsorted_requirement_counts: BTreeMap<&ResourceId, usize> = self
            .spec
            .resources
            .keys()
            .map(|name| (name, self.requirements_by_resource.get(name).map_or(0, Vec::len)))
            .collect();
        let mut ready_resources: Vec<&'a ResourceId> =
            self.spec.resources.keys().filter(|name| !self.requirements_by_resource.contains_key(*name)).collect();
        while let Some(name) = ready_resources.pop() {
            self.topological_order.push(name);
            for dependant in self.dependants_by_resource.get(name).into_iter().flatten() {
                if let Some(remaining) = unsorted_requirement_counts.get_mut(*dependant) {
                    *remaining -= 1;
                    if *remaining == 0 {
                        ready_resources.push(dependant);
                    }
                }
            }
        }
    }

    fn find_start_chains(&self, cause: OutageCause) -> OperationChainsByResource<'a> {
        let mut chains = OperationChainsByResource::new();
        for &name in &self.topological_order {
            let mut chain = extend_longest_chain(&chains, self.requirements_by_resource.get(name));
            chain.total_duration +=
                self.own_start_durations(name, cause).iter().map(|(time, _)| *time).sum::<Duration>();
            chains.insert(name, chain);
        }
        chains
    }

    fn find_stop_chains(&self) -> OperationChainsByResource<'a> {
        let mut chains = OperationChainsByResource::new();
        for &name in self.topological_order.iter().rev() {
            let stop_operation =
                self.spec.resources.get(name).and_then(|document| document.operations.get(&OpName::Stop));
            let mut chain = extend_longest_chain(&chains, self.dependants_by_resource.get(name));
            chain.total_duration += operation_timeout(self.spec, name, OpName::Stop);
            chain.may_fence |= stop_operation.is_some_and(|stop_operation| stop_operation.on_fail == OnFail::Fence);
            chains.insert(name, chain);
        }
        chains
    }

    fn find_slowest_failures(&self) -> BTreeMap<&'a ResourceId, SlowestFailure<'a>> {
        let mut failures: BTreeMap<&'a ResourceId, SlowestFailure<'a>> = BTreeMap::new();
        for name in &self.topological_order {
            let stop_chain = self.stop_chains.get(name).copied().unwrap_or_default();
            let own_failure = match self.slowest_monitor(name) {
                None => SlowestFailure::Unmonitored(name),
                Some(SlowestMonitor { interval, timeout, .. }) => SlowestFailure::Monitored {
                    may_fence: stop_chain.may_fence,
                    total_duration: interval + timeout + stop_chain.total_duration,
                    failed_resource: name,
                },
            };
            let required_failures = self
                .requirements_by_resource
                .get(name)
                .into_iter()
                .flatten()
                .filter_map(|name| failures.get(name).copied());
            let worst_failure = required_failures.fold(own_failure, SlowestFailure::worse_of);
            failures.insert(name, worst_failure);
        }
        failures
    }

    /// The monitor of a resource with the largest interval plus timeout. None: the resource has no monitor.
    fn slowest_monitor(&self, name: &ResourceId) -> Option<SlowestMonitor> {
        let document = self.spec.resources.get(name)?;
        let regular_monitors =
            [OpName::Monitor, OpName::MonitorPromoted].into_iter().filter_map(|op| document.operations.get(&op));
        let regular_monitors = regular_monitors.map(|op| match self.spec.files.health_check(name) {
            Some(HealthCheck { interval: Some(interval), timeout, failures, .. }) => SlowestMonitor {
                interval: interval.saturating_mul(*failures),
                timeout: timeout.saturating_mul(*failures),
                depth: MonitorDepth::RepeatedHealthChecks,
            },
            Some(check) => SlowestMonitor {
                interval: op.interval.saturating_mul(check.failures),
                timeout: op.timeout.saturating_add(check.timeout).saturating_mul(check.failures),
                depth: MonitorDepth::RepeatedHealthChecks,
            },
            None => SlowestMonitor { interval: op.interval, timeout: op.timeout, depth: MonitorDepth::Regular },
        });
        let deep_monitor = self.spec.depths.get(name).and_then(|depths| depths.deep_monitor);
        let deep_monitor = deep_monitor.map(|op| SlowestMonitor {
            interval: op.interval,
            timeout: op.timeout,
            depth: MonitorDepth::Deep,
        });
        regular_monitors
            .chain(deep_monitor)
            .filter(|op| !op.interval.is_zero())
            .max_by_key(|op| op.interval + op.timeout)
    }

    /// The longest chain of starts that ends with this resource.
    fn start_chain_durations(&self, resource: &'a ResourceId, cause: OutageCause) -> Vec<(Duration, String)> {
        let chains = match cause {
            OutageCause::NodeLost => &self.start_chains_after_node_loss,
            OutageCause::ResourceFails => &self.start_chains_after_failure,
        };
        self.chain_durations(chains, resource, "starts", |name| self.own_start_durations(name, cause))
    }

    /// The longest chain of stops that ends with this resource. Resources that need it stop first.
    fn stop_chain_durations(&self, resource: &'a ResourceId) -> Vec<(Duration, String)> {
        self.chain_durations(&self.stop_chains, resource, "stops", |name| {
            vec![(operation_timeout(self.spec, name, OpName::Stop), format!("stop of {name}"))]
        })
    }

    /// The durations in the chain that ends with `last`, each with its description. In a long chain, only the last
    /// [`MAX_CHAIN_RESOURCES_SHOWN`] resources are listed, and the earlier ones are summed up.
    fn chain_durations(
        &self,
        chain_ends: &OperationChainsByResource<'a>,
        last: &'a ResourceId,
        label: &str,
        durations_of: impl Fn(&ResourceId) -> Vec<(Duration, String)>,
    ) -> Vec<(Duration, String)> {
        let mut names = vec![last];
        while let Some(predecessor) = names.last().and_then(|name| chain_ends.get(*name)?.predecessor) {
            if names.len() == MAX_CHAIN_RESOURCES_SHOWN {
                let earlier_total =
                    chain_ends.get(predecessor).map_or(Duration::ZERO, |chain_end| chain_end.total_duration);
                let named_durations = names.iter().rev().flat_map(|name| durations_of(name));
                return std::iter::once((earlier_total, format!("earlier {label}"))).chain(named_durations).collect();
            }
            names.push(predecessor);
        }
        names.iter().rev().flat_map(|name| durations_of(name)).collect()
    }

    fn own_start_durations(&self, name: &ResourceId, cause: OutageCause) -> Vec<(Duration, String)> {
        let clone = self.clones.get(name);
        let mut durations = Vec::new();
        // A clone needs no start after the loss of a node, because its replicas on other nodes keep running.
        if clone.is_none() || cause == OutageCause::ResourceFails {
            durations.push((operation_timeout(self.spec, name, OpName::Start), format!("start of {name}")));
        }
        if clone.is_some_and(|clone| clone.promotable.is_some()) {
            durations.push((operation_timeout(self.spec, name, OpName::Promote), format!("promotion of {name}")));
        }
        durations
    }
}

/// Extends the longest of the chains that end with one of `predecessors`. The caller must still add the duration of the
/// new element.
fn extend_longest_chain<'a>(
    chains: &OperationChainsByResource<'a>,
    predecessors: Option<&Vec<&'a ResourceId>>,
) -> OperationChainEnd<'a> {
    let candidates = predecessors.into_iter().flatten().filter_map(|name| Some((*name, *chains.get(name)?)));
    match candidates.max_by_key(|(_, chain)| chain.total_duration) {
        Some((name, chain)) => OperationChainEnd { predecessor: Some(name), ..chain },
        None => OperationChainEnd::default(),
    }
}

fn is_start_or_promote(action: OrderAction) -> bool {
    matches!(action, OrderAction::Start | OrderAction::Promote)
}

#[cfg(test)]
mod tests;
