//! Lists what keeps a resource off a node, and what would help.
//!
//! The [`PlacementObstacle`]s of a resource, group or clone on a node are the bans in the scores that decide its
//! placement. If there are none, nothing forbids the node, and another node merely has a better score.
//!
//! The obstacles of the members themselves come first. Those of colocated resources are named only if there are no
//! others.
//!
//! Deliberately absent: the choice of a node (see `assign`).

use crate::diagnosis::nodes_banned_only_by_failures;
use crate::explain::origin_of_score_source;
use crate::explain::wording::{describe_obstacle, obstacle_hint};
use crate::index::{NodeIdx, ResourceIdx};
use crate::place::context::PlanContext;
use crate::place::evictions::solve_placement;
use crate::place::order_edges::order_edges;
use crate::place::placer::Placer;
use crate::place::score::{ScoreSource, has_several_eligible_nodes, visit_score_parts};
use hafen_model::compat::FailureText;
use hafen_model::{MonitorResult, NodeId, Origin, ResourceId, Spec};
use hafen_state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// One reason why a node may not run a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementObstacle {
    /// The reason as text for the operator, such as "n1 is offline".
    pub reason: String,
    /// The manifest line that causes the obstacle.
    pub origin: Option<Origin>,
    /// How to remove the obstacle.
    pub hint: ObstacleHint,
    pub cause: ObstacleCause,
}

/// How to remove an obstacle. `Display` gives the text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ObstacleHint {
    /// Change the manifests, at this line if it is known.
    ChangeManifests(Option<Origin>),
    /// Any other advice, such as a command for the running cluster.
    Other(String),
}

impl fmt::Display for ObstacleHint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ChangeManifests(Some(origin)) => write!(f, "edit {origin}, then git push"),
            Self::ChangeManifests(None) => f.write_str("edit the manifests, then git push"),
            Self::Other(advice) => f.write_str(advice),
        }
    }
}

/// Which resource causes an obstacle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObstacleCause {
    /// The resource itself may not run there.
    ResourceItself,
    /// The node is banned for a colocated resource or for another member of the group.
    Colocated,
}

/// Every obstacle that keeps the members of a resource, group or clone off one node.
pub fn obstacles_on_node(spec: &Spec, state: &State, resource: &ResourceId, node: &NodeId) -> Vec<PlacementObstacle> {
    let ctx = PlanContext::new(spec, state);
    let Some(&node_index) = ctx.node_indexes.get(node) else { return Vec::new() };
    let members = ctx.members(resource);
    let obstacles_by_node = obstacles_from_own_bans(&ctx, &members, Some(node_index));
    let mut obstacles = add_capacity_and_colocation_obstacles(&ctx, &members, Some(node_index), obstacles_by_node)
        .remove(&node_index)
        .unwrap_or_default();
    if !obstacles.is_empty() && obstacles.iter().all(|obstacle| obstacle.cause == ObstacleCause::Colocated) {
        let partners = required_partners(&ctx, &members);
        for obstacle in obstacles_from_own_bans(&ctx, &partners, Some(node_index)).into_values().flatten() {
            obstacles.push(PlacementObstacle { cause: ObstacleCause::Colocated, ..obstacle });
        }
    }
    obstacles
}

/// The resources with which `members` must run, directly or through others.
fn required_partners(ctx: &PlanContext<'_>, members: &[ResourceIdx]) -> Vec<ResourceIdx> {
    let placer = Placer::new(ctx, None);
    let mut found = members.to_vec();
    let mut unvisited = members.to_vec();
    while let Some(resource) = unvisited.pop() {
        for &colocation in &placer.colocations_as_dependant[ctx.placement_unit_of[resource]] {
            let colocation = &placer.colocations[colocation];
            if colocation.score.is_infinite() && !found.contains(&colocation.colocated_with_resource) {
                found.push(colocation.colocated_with_resource);
                unvisited.push(colocation.colocated_with_resource);
            }
        }
    }
    found.split_off(members.len())
}

/// Finds the placement obstacles of many resources, and indexes the spec and the state only once.
pub struct ObstacleFinder<'a>(PlanContext<'a>);

impl<'a> ObstacleFinder<'a> {
    pub fn new(spec: &'a Spec, state: &'a State) -> Self {
        Self(PlanContext::new(spec, state))
    }

    /// The obstacles on all nodes at once, without the nodes that have none. Capacity and colocated resources are
    /// examined only if some node has no other obstacle.
    pub fn by_node(&self, resource: &ResourceId) -> BTreeMap<NodeId, Vec<PlacementObstacle>> {
        let ctx = &self.0;
        let members = ctx.members(resource);
        let mut obstacles = obstacles_from_own_bans(ctx, &members, None);
        if obstacles.len() < ctx.nodes.len() {
            obstacles = add_capacity_and_colocation_obstacles(ctx, &members, None, obstacles);
        }
        obstacles.into_iter().map(|(node, obstacles)| (ctx.nodes[node].id.clone(), obstacles)).collect()
    }
}

/// The bans in the scores of `members` themselves, by node. With `only_node`, other nodes are skipped.
fn obstacles_from_own_bans(
    ctx: &PlanContext<'_>,
    members: &[ResourceIdx],
    only_node: Option<NodeIdx>,
) -> BTreeMap<NodeIdx, Vec<PlacementObstacle>> {
    let mut obstacles_by_node: BTreeMap<NodeIdx, Vec<PlacementObstacle>> = BTreeMap::new();
    for &member in members {
        visit_score_parts(ctx, member, &mut |node, delta, source| {
            if only_node.is_none_or(|only_node| only_node == node) && delta.is_never() {
                obstacles_by_node.entry(node).or_default().push(to_obstacle(
                    ctx,
                    member,
                    node,
                    &source,
                    ObstacleCause::ResourceItself,
                ));
            }
        });
    }
    obstacles_by_node
}

/// Adds an obstacle for each node that is too full. For nodes that still have no obstacle, adds those that come from
/// colocated resources.
fn add_capacity_and_colocation_obstacles(
    ctx: &PlanContext<'_>,
    members: &[ResourceIdx],
    only_node: Option<NodeIdx>,
    mut obstacles_by_node: BTreeMap<NodeIdx, Vec<PlacementObstacle>>,
) -> BTreeMap<NodeIdx, Vec<PlacementObstacle>> {
    let mut colocated_obstacles: BTreeMap<NodeIdx, Vec<PlacementObstacle>> = BTreeMap::new();
    let orderings = order_edges(ctx);
    for &member in members {
        let placer = solve_placement(ctx, &orderings, Some(ctx.placement_unit_of[member]));
        for (node, delta, source) in
            placer.score_breakdown.iter().flat_map(|score_breakdown| &score_breakdown.node_score_parts)
        {
            if only_node.is_none_or(|only_node| only_node == *node) && delta.is_never() {
                let (obstacles, cause) = match source {
                    ScoreSource::Capacity => (&mut obstacles_by_node, ObstacleCause::ResourceItself),
                    _ => (&mut colocated_obstacles, ObstacleCause::Colocated),
                };
                obstacles.entry(*node).or_default().push(to_obstacle(ctx, member, *node, source, cause));
            }
        }
    }
    for (node, obstacles) in colocated_obstacles {
        obstacles_by_node.entry(node).or_insert(obstacles);
    }
    obstacles_by_node
}

/// Whether the manifests alone let more than one node run the resource. If not, no other node can take over.
pub fn can_fail_over(spec: &Spec, state: &State, resource: &ResourceId) -> bool {
    let ctx = PlanContext::new(spec, state);
    ctx.resource_indexes.get(resource).is_some_and(|resource| has_several_eligible_nodes(&ctx, *resource))
}

/// Resources that the manifests alone let run on more than one node. This is faster than calling [`can_fail_over`] for
/// each resource.
pub fn resources_that_can_fail_over(spec: &Spec, state: &State) -> BTreeSet<ResourceId> {
    let ctx = PlanContext::new(spec, state);
    let movable_resources = ctx.resources.indexes().filter(|resource| has_several_eligible_nodes(&ctx, *resource));
    movable_resources.map(|resource| ctx.resources[resource].id.clone()).collect()
}

/// A node that could take over a resource, except that the resource's agent or its software is not installed there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingAgent {
    pub resource: ResourceId,
    pub node: NodeId,
    /// The message of the probe or start that reported "not installed". It may be empty.
    pub reason: String,
}

/// Finds the nodes that cannot take over a running resource only because a probe or a start has found that its agent is
/// not installed there.
pub fn missing_agents(spec: &Spec, state: &State) -> Vec<MissingAgent> {
    let refused_starts = starts_refused_as_not_installed(state);
    if refused_starts.is_empty() && !state.probes.values().any(|probe| probe.reading == MonitorResult::NotInstalled) {
        return Vec::new();
    }
    let ctx = PlanContext::new(spec, state);
    let mut nodes_missing_agent = Vec::new();
    for (resource, resource_info) in ctx.resources.iter_enumerated() {
        if resource_info.is_managed && !resource_info.claims.is_empty() {
            nodes_missing_agent.extend(missing_agents_of(&ctx, resource));
        }
    }
    for refused_start in refused_starts {
        let (Some(&resource), Some(node)) =
            (ctx.resource_indexes.get(&refused_start.resource), ctx.node_indexes.get(&refused_start.node))
        else {
            continue;
        };
        let resource_info = &ctx.resources[resource];
        // A clone reports such a node as a failed replica.
        let runs_elsewhere = resource_info.clone.is_none()
            && resource_info.claims.iter().any(|live_claim| live_claim.node != *node && live_claim.claim.is_running());
        if resource_info.is_managed && runs_elsewhere && nodes_banned_only_by_failures(&ctx, resource).contains(node) {
            nodes_missing_agent.push(refused_start);
        }
    }
    nodes_missing_agent
}

fn starts_refused_as_not_installed(state: &State) -> Vec<MissingAgent> {
    let mut refused_starts = Vec::new();
    for (key, history) in state.history.iter().filter(|(_, history)| history.start_failed) {
        if let Some(failure) = FailureText::parse(&history.last_failure, key)
            && let Some(cause) = failure.not_installed_cause()
        {
            let resource = key.instance.resource.clone();
            refused_starts.push(MissingAgent { resource, node: key.node.clone(), reason: cause.to_owned() });
        }
    }
    refused_starts
}

/// The nodes that may not run a resource only because its agent is not installed there.
pub(crate) fn missing_agents_of(ctx: &PlanContext<'_>, resource: ResourceIdx) -> Vec<MissingAgent> {
    let resource_info = &ctx.resources[resource];
    if resource_info.missing_agent_probes.is_empty() {
        return Vec::new();
    }
    let banned_node_indexes = banned_nodes(ctx, resource);
    let mut nodes_missing_agent = Vec::new();
    for (node, probe) in &resource_info.missing_agent_probes {
        if !banned_node_indexes.contains(node) {
            nodes_missing_agent.push(MissingAgent {
                resource: resource_info.id.clone(),
                node: ctx.nodes[*node].id.clone(),
                reason: probe.text.clone(),
            });
        }
    }
    nodes_missing_agent
}

/// The resources that may run on this node, but neither run nor are assigned there.
pub fn resources_node_could_take_over(spec: &Spec, state: &State, node: &NodeId) -> Vec<ResourceId> {
    let ctx = PlanContext::new(spec, state);
    let Some(&node_index) = ctx.node_indexes.get(node) else { return Vec::new() };
    let assigned_here = state.assignment.iter().filter(|(_, assignment)| &assignment.to.node == node);
    let assigned_here: BTreeSet<&ResourceId> = assigned_here.map(|(instance, _)| &instance.resource).collect();
    let mut resource_ids = Vec::new();
    for (resource, resource_info) in ctx.resources.iter_enumerated() {
        let is_on_this_node = assigned_here.contains(resource_info.id) || resource_info.claim_on(node_index).is_some();
        let should_run = resource_info.is_managed && resource_info.is_runnable && resource_info.stop_reason.is_none();
        if should_run && !is_on_this_node && !banned_nodes(&ctx, resource).contains(&node_index) {
            resource_ids.push(resource_info.id.clone());
        }
    }
    resource_ids
}

/// The nodes that are banned for a resource or for any member of its group. A missing agent does not count as a ban
/// here.
fn banned_nodes(ctx: &PlanContext<'_>, resource: ResourceIdx) -> BTreeSet<NodeIdx> {
    let members = ctx.resources[resource].group.map_or_else(|| vec![resource], |group| ctx.members(group));
    let mut banned_node_indexes = BTreeSet::new();
    for member in members {
        visit_score_parts(ctx, member, &mut |node, delta, source| {
            if delta.is_never() && !matches!(source, ScoreSource::NotInstalled(_)) {
                banned_node_indexes.insert(node);
            }
        });
    }
    banned_node_indexes
}

fn to_obstacle(
    ctx: &PlanContext<'_>,
    member: ResourceIdx,
    node: NodeIdx,
    source: &ScoreSource<'_>,
    cause: ObstacleCause,
) -> PlacementObstacle {
    let resource = ctx.resources[member].id;
    let node = ctx.nodes[node].id;
    let origin = origin_of_score_source(ctx.spec, resource, source);
    PlacementObstacle {
        reason: describe_obstacle(resource, node, source),
        origin: origin.cloned(),
        hint: obstacle_hint(resource, node, source, origin),
        cause,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;
    use hafen_model::Strength;

    #[test]
    fn the_failure_at_the_end_of_a_chain_of_colocations_is_named() {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["app", "data", "lvm"]).add_running(&["app@n2", "data@n2", "lvm@n2"]).probe_all();
        cluster.colocate("app", "data", Strength::Required, 1);
        cluster.colocate("data", "lvm", Strength::Required, 1);
        let history = cluster.add_history("lvm@n1", 1);
        history.start_failed = true;
        history.retry_ms = u64::MAX;
        let obstacles = obstacles_on_node(&cluster.spec, &cluster.state, &"app".into(), &"n1".into());
        let last = obstacles.last().unwrap();
        assert_eq!(last.reason, "an earlier start of lvm on n1 has failed");
        assert!(last.hint.to_string().ends_with("`hafen cleanup lvm`"), "{}", last.hint);
    }

    #[test]
    fn a_node_that_may_take_over_is_named_when_it_lacks_the_agent() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["db", "web"]).add_running(&["db@n1"]).probe_all();
        cluster.add_location("db", "n3", Strength::Forbidden, 1);
        let could_take_over = |cluster: &TestCluster, node: &str| {
            resources_node_could_take_over(&cluster.spec, &cluster.state, &node.into())
        };
        assert_eq!(could_take_over(&cluster, "n1"), ["web".into()]);
        assert_eq!(could_take_over(&cluster, "n2"), ["db".into(), "web".into()]);
        assert_eq!(could_take_over(&cluster, "n3"), ["web".into()]);
        assert_eq!(missing_agents(&cluster.spec, &cluster.state), []);
        for node in ["n2", "n3"] {
            cluster.set_probe("db", node, MonitorResult::NotInstalled).set_probe(
                "web",
                node,
                MonitorResult::NotInstalled,
            );
        }
        let nodes_missing_agent = missing_agents(&cluster.spec, &cluster.state);
        let names: Vec<_> =
            nodes_missing_agent.iter().map(|entry| (entry.resource.as_str(), entry.node.as_str())).collect();
        assert_eq!(names, [("db", "n2")], "n3 may not run it, and web runs nowhere");
    }
}
