//! Finds the reasons why resources do not run, and the lines of the manifests that say so.
//!
//! Each resource that the caller asks about gets an [`UnplacedResource`] with its reasons. The work that is the same
//! for all resources is done only once.

use crate::connectivity::{Connectivity, UnfenceableReason};
use crate::unplaced::{AvailabilityShortfall, PlacementBlocker, UnplacedResource};
use hafen_model::{InstanceId, Kind, NodeId, Origin, Reason, ResourceId, Score, Spec};
use hafen_plan::{self as plan, InstanceVerdict, ObstacleCause, ObstacleFinder, ObstacleHint};
use hafen_state::State;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

/// Finds the reasons why resources do not run in one cluster state.
pub(super) struct PlacementBlockerFinder<'a> {
    spec: &'a Spec,
    state: &'a State,
    connectivity: &'a Connectivity,
    obstacles: ObstacleFinder<'a>,
    /// What the planner waits for, by resource.
    wait_reasons: OnceCell<BTreeMap<ResourceId, Reason>>,
}

impl<'a> PlacementBlockerFinder<'a> {
    pub fn new(spec: &'a Spec, state: &'a State, connectivity: &'a Connectivity) -> Self {
        Self { spec, state, connectivity, obstacles: ObstacleFinder::new(spec, state), wait_reasons: OnceCell::new() }
    }

    /// Collects the reasons why `resource` does not run, or is not promoted, in the finder's state.
    pub fn explain_unplaced(&self, resource: &ResourceId, shortfall: AvailabilityShortfall) -> UnplacedResource {
        let blockers = self.blockers_of(resource, shortfall);
        UnplacedResource { resource: resource.clone(), shortfall, cause: self.cause(resource), blockers }
    }

    /// The cause that `hafen status` would show for a resource that is down. None if no instance of it waits.
    pub fn cause(&self, resource: &ResourceId) -> Option<Reason> {
        let reason = self.wait_reasons.get_or_init(|| collect_wait_reasons(self.spec, self.state)).get(resource)?;
        // The simulation hides devices that do not answer from the planner. A real cluster would try them, and fail.
        if let Reason::NotProvenOff { node, .. } = reason
            && let Some(devices_down @ UnfenceableReason::DevicesDown(_)) = self.connectivity.unfenceable.get(node)
        {
            return Some(Reason::FencingFailed { node: node.clone(), why: devices_down.to_string() });
        }
        Some(reason.clone())
    }

    fn blockers_of(&self, resource: &ResourceId, shortfall: AvailabilityShortfall) -> Vec<PlacementBlocker> {
        let Self { spec, state, connectivity, .. } = self;
        let mut blockers: BTreeSet<PlacementBlocker> = BTreeSet::new();
        add_unfenceable_node_blockers(spec, state, connectivity, resource, &mut blockers);
        if !blockers.is_empty() {
            return blockers.into_iter().collect();
        }
        if shortfall == AvailabilityShortfall::NotPromoted {
            add_promotion_blockers(spec, state, resource, &mut blockers);
        } else {
            let lost_nodes: BTreeSet<&NodeId> = connectivity.lost_nodes().collect();
            for (node, obstacles) in self.obstacles.by_node(resource) {
                if !lost_nodes.contains(&node) {
                    blockers.extend(obstacles.into_iter().map(|obstacle| blocker_from_obstacle(spec, &node, obstacle)));
                }
            }
        }
        if blockers.is_empty() {
            let wait_blocker = self.cause(resource).map(|reason| blocker_from_reason(spec, resource, &reason));
            blockers.insert(wait_blocker.unwrap_or_else(|| too_few_nodes_blocker(spec, resource, shortfall)));
        }
        blockers.into_iter().collect()
    }
}

/// What each resource waits for, according to the diagnosis.
fn collect_wait_reasons(spec: &Spec, state: &State) -> BTreeMap<ResourceId, Reason> {
    let graph = plan::order_without_notifications(spec, state);
    let mut reasons = BTreeMap::new();
    for (id, verdict) in &plan::diagnose(spec, state, &graph).verdicts {
        if let InstanceVerdict::Wait(reason) | InstanceVerdict::Blocked(reason) = verdict {
            reasons.entry(id.resource.clone()).or_insert_with(|| reason.clone());
        }
    }
    reasons
}

/// Adds a reason for each lost node that cannot be proven off, because the resource may still run there.
fn add_unfenceable_node_blockers(
    spec: &Spec,
    state: &State,
    connectivity: &Connectivity,
    resource: &ResourceId,
    blockers: &mut BTreeSet<PlacementBlocker>,
) {
    for (key, _) in state.claims_of(resource) {
        let Some(reason) = connectivity.unfenceable.get(&key.node) else { continue };
        let origin = if spec.cluster.fencing.enabled {
            spec.origin(Kind::Node, key.node.as_str())
        } else {
            spec.origin(Kind::Cluster, &spec.cluster.name)
        };
        blockers.insert(PlacementBlocker {
            node: Some(key.node.clone()),
            reason: format!("it may still be running on {}, which cannot be fenced: {reason}", key.node),
            origin: origin.cloned(),
            hint: Some(format!("add another fencing level for {}", key.node)),
        });
    }
}

fn blocker_from_obstacle(spec: &Spec, node: &NodeId, obstacle: plan::PlacementObstacle) -> PlacementBlocker {
    let plan::PlacementObstacle { reason, origin, hint, cause } = obstacle;
    // Keep only hints to change the manifests. The other hints name commands for a running cluster, which a simulation
    // does not have.
    let hint = match (cause, &hint) {
        (ObstacleCause::ResourceItself, ObstacleHint::ChangeManifests(_)) => Some(hint.to_string()),
        (ObstacleCause::ResourceItself, ObstacleHint::Other(_)) | (ObstacleCause::Colocated, _) => None,
    };
    // An obstacle without a manifest line of its own points to the beginning of the Node document.
    let origin = origin.or_else(|| spec.origin(Kind::Node, node.as_str()).cloned());
    PlacementBlocker { node: Some(node.clone()), reason, origin, hint }
}

fn add_promotion_blockers(
    spec: &Spec,
    state: &State,
    resource: &ResourceId,
    blockers: &mut BTreeSet<PlacementBlocker>,
) {
    let Some(explanation) = plan::explain(spec, state, resource) else { return };
    for instance in explanation.promotion.iter().filter(|instance| !instance.promoted) {
        for contribution in instance.contributions.iter().filter(|contribution| contribution.score < Score::ZERO) {
            blockers.insert(PlacementBlocker {
                node: Some(instance.node.clone()),
                reason: format!(
                    "{} is not promoted on {}: {}",
                    instance.instance, instance.node, contribution.description
                ),
                origin: contribution.origin.clone(),
                hint: None,
            });
        }
    }
}

/// Converts the planner's reason for a wait into a blocker, with the manifest line that causes the wait.
fn blocker_from_reason(spec: &Spec, resource: &ResourceId, reason: &Reason) -> PlacementBlocker {
    let origin = match reason {
        Reason::After { instance, .. } => origin_of_order(spec, instance, resource),
        _ => None,
    };
    let origin = origin.or_else(|| spec.origin(Kind::Resource, resource.as_str())).cloned();
    PlacementBlocker { node: None, reason: reason.message_for(resource), origin, hint: None }
}

/// The fallback blocker, for when no constraint bans the surviving nodes but there are too few of them.
fn too_few_nodes_blocker(spec: &Spec, resource: &ResourceId, shortfall: AvailabilityShortfall) -> PlacementBlocker {
    let (reason, origin) = match (shortfall, spec.clone_of(resource)) {
        (AvailabilityShortfall::TooFewInstances(running, needed), Some((clone, _))) => (
            format!("only {running} of the {needed} required instances can be placed"),
            spec.origin(Kind::Clone, clone.as_str()),
        ),
        (
            AvailabilityShortfall::NotRunning
            | AvailabilityShortfall::NotPromoted
            | AvailabilityShortfall::TooFewInstances(_, _),
            _,
        ) => ("no eligible node is left".to_owned(), None),
    };
    let origin = origin.or_else(|| spec.origin(Kind::Resource, resource.as_str())).cloned();
    PlacementBlocker { node: None, reason, origin, hint: None }
}

/// The origin of the Order or Group that starts `first` before `then`.
fn origin_of_order<'a>(spec: &'a Spec, first: &InstanceId, then: &ResourceId) -> Option<&'a Origin> {
    for (name, order) in &spec.orders {
        let mut first_ends = std::iter::once(&order.first).chain(&order.alternatives);
        if is_or_contains_resource(spec, &order.then.resource, then)
            && first_ends.any(|end| is_or_contains_resource(spec, &end.resource, &first.resource))
        {
            // One Order document can become several orders, named NAME, NAME.2, NAME.3 and so on.
            let document = name.rsplit_once('.').map_or(name.as_str(), |(document, _)| document);
            return spec.origin(Kind::Order, name).or_else(|| spec.origin(Kind::Order, document));
        }
    }
    let group = spec.group_of(then)?;
    if spec.group_of(&first.resource) != Some(group) {
        return None;
    }
    spec.origin(Kind::Group, group.as_str())
}

/// Whether `name` is this resource, or a group or clone that contains it.
fn is_or_contains_resource(spec: &Spec, name: &ResourceId, resource: &ResourceId) -> bool {
    name == resource || spec.primitives_of(name).contains(&resource)
}
