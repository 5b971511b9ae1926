//! Finds which resources run, which are unplaced, and which lines of the manifests are the reason.
//!
//! [`RunningResources`] lists what runs in a state, or will run once an assignment is carried out. A comparison with
//! what ran before gives an [`UnplacedResource`] for each resource that is unplaced now.
//!
//! A resource that is not cloned is *placed* if it runs. A clone is placed if at least one replica runs, or as many as
//! its `enough` says. If a replica was promoted before, one must also be promoted now. Other missing replicas do not
//! count, because the service still works.

use crate::blockers::PlacementBlockerFinder;
use crate::connectivity::Connectivity;
use hafen_model::{InstanceId, NodeId, Origin, Reason, ResourceId, Role, Spec, TargetRole};
use hafen_plan::{self as plan, InstanceVerdict, ProposedAssignment};
use hafen_state::{Phase, State};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of reasons in one line of text.
const MAX_BLOCKERS_SHOWN: usize = 3;

/// The nodes on which resources run, with the role there. Each replica has one entry; the entries are in order of node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RunningResources(pub BTreeMap<ResourceId, Vec<(NodeId, Role)>>);

/// A resource that does not provide its service: it does not run, has too few replicas, or is not promoted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnplacedResource {
    pub resource: ResourceId,
    pub shortfall: AvailabilityShortfall,
    /// The cause that `hafen status` would show. None if no instance of the resource waits.
    pub cause: Option<Reason>,
    /// The reasons why it cannot run on the remaining nodes, and other reasons why it does not run.
    pub blockers: Vec<PlacementBlocker>,
}

impl UnplacedResource {
    /// The first few blockers as text, each with its manifest line: `: REASON (LINE); REASON (LINE)`. Empty if there
    /// are none.
    pub(super) fn blockers_text(&self) -> String {
        let mut blockers = Vec::new();
        for blocker in self.blockers.iter().take(MAX_BLOCKERS_SHOWN) {
            blockers.push(match &blocker.origin {
                Some(origin) => format!("{} ({origin})", blocker.reason),
                None => blocker.reason.clone(),
            });
        }
        if blockers.is_empty() { String::new() } else { format!(": {}", blockers.join("; ")) }
    }
}

/// In which way a resource fails to provide its service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AvailabilityShortfall {
    /// The resource runs on no node.
    NotRunning,
    /// Too few replicas run. Holds the number of running replicas, then the number that is needed.
    TooFewInstances(usize, usize),
    /// The resource runs, but no replica is promoted.
    NotPromoted,
}

/// One reason why a resource does not run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlacementBlocker {
    /// The node that the reason concerns. None: the reason is not about a single node.
    pub node: Option<NodeId>,
    /// The reason as text for the operator, such as "n1 has no room for db".
    pub reason: String,
    /// The manifest line that causes the blocker.
    pub origin: Option<Origin>,
    pub hint: Option<String>,
}

impl RunningResources {
    /// The resources that run now, on nodes that are online.
    pub fn from_state(state: &State) -> Self {
        let mut running_resources = Self::default();

        for (key, claim) in &state.claims {
            if state.is_online(&key.node)
                && !matches!(claim.phase, Phase::Starting | Phase::Stopping)
                && claim.failure.is_none()
            {
                running_resources.add(&key.instance, &key.node, claim.role);
            }
        }
        running_resources.sorted()
    }

    /// The resources that will run after the assignment is carried out, on nodes that are online in this state. The
    /// instances in `blocked_instances` are left out.
    pub fn from_assignment(
        assignment: &ProposedAssignment,
        state: &State,
        blocked_instances: &BTreeSet<InstanceId>,
    ) -> Self {
        let mut running_resources = Self::default();
        let placements = assignment.placements.iter().filter_map(|(id, assigned)| Some((id, assigned.as_ref()?)));
        for (id, assigned) in
            placements.filter(|(id, assigned)| state.is_online(&assigned.node) && !blocked_instances.contains(*id))
        {
            match assignment.verdicts.get(id) {
                Some(InstanceVerdict::Blocked(_)) => {}
                Some(InstanceVerdict::Keep | InstanceVerdict::Act | InstanceVerdict::Wait(_)) | None => {
                    running_resources.add(id, &assigned.node, assigned.role)
                }
            }
        }
        running_resources.sorted()
    }

    fn add(&mut self, instance: &InstanceId, node: &NodeId, role: Role) {
        self.0.entry(instance.resource.clone()).or_default().push((node.clone(), role));
    }

    fn sorted(mut self) -> Self {
        for nodes in self.0.values_mut() {
            nodes.sort();
        }
        self
    }

    pub fn nodes_of(&self, resource: &ResourceId) -> &[(NodeId, Role)] {
        self.0.get(resource).map(Vec::as_slice).unwrap_or_default()
    }

    pub(super) fn is_promoted(&self, resource: &ResourceId) -> bool {
        self.nodes_of(resource).iter().any(|(_, role)| *role == Role::Promoted)
    }

    /// The resources that were placed before and are unplaced now, in order of name.
    pub fn shortfalls_since(&self, spec: &Spec, previous: &Self) -> BTreeMap<ResourceId, AvailabilityShortfall> {
        let clones = spec.clones_by_resource();
        let mut shortfalls = BTreeMap::new();
        for (resource, previous_nodes) in previous.0.iter().filter(|(_, nodes)| !nodes.is_empty()) {
            // The manifests may be newer than the state.
            if spec.resources.get(resource).is_none_or(|resource| resource.target_role == TargetRole::Stopped) {
                continue;
            }
            let running_count = self.nodes_of(resource).len();
            let min_running = clones.get(resource).and_then(|clone| clone.min_running).unwrap_or(1);
            let needed_count = previous_nodes.len().min(min_running as usize);
            let shortfall = if running_count == 0 {
                AvailabilityShortfall::NotRunning
            } else if running_count < needed_count {
                AvailabilityShortfall::TooFewInstances(running_count, needed_count)
            } else if previous.is_promoted(resource) && !self.is_promoted(resource) {
                AvailabilityShortfall::NotPromoted
            } else {
                continue;
            };
            shortfalls.insert(resource.clone(), shortfall);
        }
        shortfalls
    }
}

/// The resources that should run but neither run nor will start, and those that run but will be promoted nowhere.
pub(super) fn unplaced_resources(spec: &Spec, state: &State, connectivity: &Connectivity) -> Vec<UnplacedResource> {
    let assignment = plan::assign(spec, state);
    let running_resources = RunningResources::from_state(state);
    let blocked_verdicts =
        assignment.verdicts.iter().filter(|(_, verdict)| matches!(verdict, InstanceVerdict::Blocked(_)));
    let unplaced_ids = blocked_verdicts.map(|(id, _)| id).chain(plan::unplaced_instances(&assignment).into_keys());
    let names: BTreeSet<&ResourceId> = unplaced_ids
        .map(|id| &id.resource)
        .filter(|resource| running_resources.nodes_of(resource).is_empty())
        .collect();
    let unpromoted = plan::unpromoted_resources(spec, state, &assignment);
    let unpromoted = unpromoted.iter().map(|entry| (&entry.resource, AvailabilityShortfall::NotPromoted));
    let shortfalls = names.into_iter().map(|resource| (resource, AvailabilityShortfall::NotRunning)).chain(unpromoted);
    let finder = PlacementBlockerFinder::new(spec, state, connectivity);
    shortfalls.map(|(resource, shortfall)| finder.explain_unplaced(resource, shortfall)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_state::testing::TestCluster;

    #[test]
    fn a_service_that_the_manifests_remove_or_stop_is_not_missed() {
        let mut cluster = TestCluster::new(&["n1"]);
        cluster.add_resources(&["db", "mail", "web"]).add_running(&["db@n1", "mail@n1", "web@n1"]);
        let previous = RunningResources::from_state(&cluster.state);
        cluster.spec.resources.remove("mail");
        cluster.resource_mut("web").target_role = TargetRole::Stopped;
        let shortfalls = RunningResources::from_state(&State::default()).shortfalls_since(&cluster.spec, &previous);
        assert_eq!(Vec::from_iter(shortfalls.keys().map(ResourceId::as_str)), ["db"]);
    }
}
