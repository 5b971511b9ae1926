//! Builds the placement table (`MapView`), which has a row for each resource in start order, and a column for each
//! node. A cell holds a `Mark`, the status of the resource on that node. This module does no I/O.

use super::outages::mark_unusable_resources;
use crate::report::problems::causes::is_lost;
use crate::report::text::{join_first_names, resource_of};
use crate::types::{
    CapacityView, HeldUp, MapNode, MapRow, MapView, Mark, Marks, ResourceView, StatusView, UnmanagedReason, Verdict,
};
use hafen_model::{AgentRef, Kind, NodeId, Resource, ResourceId, Role, Spec};
use hafen_state::{Claim, Membership, Phase, State};
use petgraph::graph::DiGraph;
use petgraph::visit::DfsPostOrder;
use std::collections::BTreeMap;

/// Agent parameters whose value describes a resource to people, such as its IP address. They are never secret.
const AGENT_PARAMS_SHOWN_AS_LABEL: [&str; 3] = ["ip", "directory", "drbd_resource"];

/// The current status of each resource on each node, keyed by resource name. Resources that are on no node are left
/// out.
pub fn resource_statuses_by_node(state: &State) -> BTreeMap<String, Marks> {
    let mut resource_statuses = BTreeMap::new();
    // Each loop overwrites the statuses that the loop before it has set. So a claim wins over a past failure, which
    // wins over an assignment.
    for (instance, assignment) in &state.assignment {
        set_resource_status(&mut resource_statuses, &instance.resource, &assignment.to.node, Mark::Waits);
    }
    for (key, _) in state.history.iter().filter(|(_, history)| history.fail_count > 0) {
        set_resource_status(&mut resource_statuses, &key.instance.resource, &key.node, Mark::Failed);
    }
    for (key, claim) in &state.claims {
        set_resource_status(
            &mut resource_statuses,
            &key.instance.resource,
            &key.node,
            display_status_of_claim(state, &key.node, claim),
        );
    }
    resource_statuses
}

fn set_resource_status(
    resource_statuses: &mut BTreeMap<String, Marks>,
    resource: &ResourceId,
    node: &NodeId,
    mark: Mark,
) {
    resource_statuses.entry(resource.to_string()).or_default().insert(node.to_string(), mark);
}

fn display_status_of_claim(state: &State, node: &NodeId, claim: &Claim) -> Mark {
    if state.nodes.get(node).is_none_or(|member| member.membership == Membership::Suspect) {
        Mark::Gone
    } else if claim.failure.is_some() {
        Mark::Failed
    } else if !claim.is_serving() {
        Mark::Changes
    } else if claim.role == Role::Promoted {
        Mark::Promoted
    } else {
        Mark::Runs
    }
}

/// The table of resources and nodes that shows what runs where now. Empty before the first push.
pub fn placement_table_view(state: &State, status: &StatusView) -> MapView {
    let Some(spec) = state.spec() else { return MapView::default() };
    let mut nodes = Vec::new();
    for name in spec.resource_nodes() {
        let capacities = node_capacities(spec, state, name);
        nodes.push(MapNode {
            name: name.to_string(),
            lost: status.nodes.iter().any(|node| node.name == name.as_str() && is_lost(node)),
            rack: spec.nodes[name].labels.get("rack").cloned(),
            capacity: most_utilized_capacity(&capacities),
            capacities,
            drained: state.drain_override(name).is_some(),
            maintenance: state.is_node_in_maintenance(name),
        });
    }
    let mut map = MapView { nodes, rows: resource_rows_in_start_order(spec) }.with(resource_statuses_by_node(state));
    add_maintenance_and_failure_times(spec, state, &mut map);

    // The status lists the most urgent instance of a resource first.
    let mut most_urgent_instances: BTreeMap<&str, &ResourceView> = BTreeMap::new();
    for instance in &status.resources {
        most_urgent_instances.entry(instance.resource()).or_insert(instance);
    }
    for row in &mut map.rows {
        let Some(instance) = most_urgent_instances.get(row.name.as_str()) else { continue };
        if instance.verdict.held_up == HeldUp::NoQuorum {
            // Without a quorum, what the log says about other nodes may be outdated too.
            row.marks.values_mut().filter(|mark| mark.serves()).for_each(|mark| *mark = Mark::Gone);
            row.marks.insert(status.node.clone(), Mark::Gone);
        }
        if status.leader.is_none() && instance.is_settled() && instance.last_known_ms.is_some() {
            let other_marks = row.marks.iter_mut().filter(|(node, mark)| **node != status.node && mark.serves());
            other_marks.for_each(|(_, mark)| *mark = Mark::Gone);
            row.note = Some("is in an unknown state".to_owned());
            continue;
        }
        row.stopped = instance.is_settled() && !row.marks.values().any(|mark| mark.serves());
        row.note = resource_status_note(state, instance, &row.marks, &status.node);
        if instance.instance != row.name && row.marks.values().any(|mark| mark.serves()) {
            row.note = row.note.take().map(|note| format!("has a replica that {note}"));
        }
    }
    mark_unusable_resources(&mut map, state, status);
    map
}

fn add_maintenance_and_failure_times(spec: &Spec, state: &State, map: &mut MapView) {
    let mut failure_times: BTreeMap<&str, BTreeMap<String, u64>> = BTreeMap::new();
    for (key, history) in state.history.iter().filter(|(_, history)| history.fail_count > 0) {
        let times = failure_times.entry(key.instance.resource.as_str()).or_default();
        let latest_ms = times.entry(key.node.to_string()).or_default();
        *latest_ms = history.last_failure_ms.max(*latest_ms);
    }
    // On a node that is not in maintenance, a resource can only be unmanaged for a reason of its own.
    let managed_node = map.nodes.iter().find(|node| !node.maintenance).map(|node| NodeId::new(node.name.as_str()));
    for row in &mut map.rows {
        row.failed_ms = failure_times.remove(row.name.as_str()).unwrap_or_default();
        let name = ResourceId::new(row.name.as_str());
        if spec.resources.get(&name).is_some_and(|resource| !resource.managed) {
            row.unmanaged = Some(UnmanagedReason::Manifest);
        } else if managed_node.as_ref().is_some_and(|node| state.is_unmanaged_on(&name, node)) {
            row.unmanaged = Some(UnmanagedReason::Maintenance);
        }
    }
}

/// A short note for the row of a resource that is not in its desired state, such as "has failed". None if the resource
/// runs as desired.
fn resource_status_note(state: &State, instance: &ResourceView, marks: &Marks, local_node: &str) -> Option<String> {
    let resource = ResourceId::new(instance.resource());
    let is_managed = state.spec().and_then(|spec| spec.resources.get(&resource)).is_some_and(|found| found.managed);
    let is_in_maintenance =
        is_managed && marks.keys().any(|node| state.is_unmanaged_on(&resource, &node.as_str().into()));
    let note = match (instance.verdict.verdict, &instance.verdict.held_up) {
        (Verdict::Keep, _) if marks.values().any(|mark| mark.serves()) => return None,
        (_, HeldUp::NoQuorum) => format!("is stopped on {local_node}, and its state elsewhere is unknown"),
        // Only the stop of an operator has a step that ends it.
        (Verdict::Keep, _) => match &instance.verdict.next {
            Some(start_command) => format!("is stopped until an operator runs \"{}\"", start_command.trim_matches('`')),
            None => "is stopped".to_owned(),
        },
        (Verdict::Act, _) => activity_note(instance, marks).to_owned(),
        (_, HeldUp::Node { name, .. }) if marks.get(name) == Some(&Mark::Gone) => {
            format!("stays blocked until {name} is confirmed off")
        }
        (_, HeldUp::Dependency(name) | HeldUp::Node { name, .. }) => format!("is waiting for {}", resource_of(name)),
        (_, HeldUp::NoNode) => "has no eligible node".to_owned(),
        (_, HeldUp::Failure(_)) => failure_note(marks),
        (Verdict::Blocked, HeldUp::Unrelated) if is_in_maintenance => {
            "is down, and stays down until the maintenance ends".to_owned()
        }
        (Verdict::Blocked, HeldUp::Unrelated) => "is blocked".to_owned(),
        (_, HeldUp::Unrelated) => "is waiting".to_owned(),
    };
    Some(note)
}

fn failure_note(marks: &Marks) -> String {
    let nodes = marks.iter().filter(|(_, mark)| **mark == Mark::Failed).map(|(node, _)| node);
    join_first_names(nodes).map_or_else(|| "has failed".to_owned(), |nodes| format!("has failed on {nodes}"))
}

/// The note for an instance that has an action due or in progress.
fn activity_note(instance: &ResourceView, marks: &Marks) -> &'static str {
    let is_replica = instance.instance != instance.resource();
    let is_active = marks.values().any(|mark| mark.serves() || *mark == Mark::Changes);
    let has_destination = marks.values().any(|mark| *mark == Mark::Waits);
    if !is_replica && is_active && has_destination {
        "is moving"
    } else if instance.phase.is_none() || instance.has_phase(Phase::Starting) {
        "is starting"
    } else if instance.has_phase(Phase::Stopping) {
        "is stopping"
    } else {
        "has an action in progress"
    }
}

/// Of the node's capacities (such as CPU or memory), the one with the highest utilization.
fn most_utilized_capacity(capacities: &[CapacityView]) -> Option<CapacityView> {
    capacities.iter().max_by_key(|capacity| i128::from(capacity.used) * 1_000 / i128::from(capacity.of)).cloned()
}

/// The node's capacities, each with the amount that its resources have reserved.
fn node_capacities(spec: &Spec, state: &State, node: &NodeId) -> Vec<CapacityView> {
    let mut capacities = Vec::new();
    for (name, &total) in spec.nodes[node].capacity.iter().filter(|(_, total)| **total > 0) {
        let mut used_amount: i64 = 0;
        for (key, _) in state.claims_on(node) {
            if let Some(resource) = spec.resources.get(&key.instance.resource)
                && let Some(&amount) = resource.utilization.get(name)
            {
                used_amount = used_amount.saturating_add(amount);
            }
        }
        capacities.push(CapacityView { name: name.clone(), used: used_amount, of: total });
    }
    capacities
}

/// One row of the placement table for each resource, in start order and with empty cells. The members of a group stay
/// together.
fn resource_rows_in_start_order(spec: &Spec) -> Vec<MapRow> {
    let orderings = start_orderings(spec);
    let mut predecessors: BTreeMap<&ResourceId, Vec<String>> = BTreeMap::new();
    for ordering in &orderings {
        predecessors.entry(ordering.then).or_default().push(ordering.first.to_string());
    }
    let template_variables = hafen_files::template_nodes_and_services(spec, &BTreeMap::new());
    let node_count = spec.resource_nodes().count();

    let balancers = balancers_by_resource(spec);
    let mut rows = Vec::new();
    for top_level in top_level_resources_in_start_order(spec, &orderings) {
        let kinds = [Kind::Resource, Kind::Group, Kind::Clone];
        let origin = kinds.into_iter().find_map(|kind| spec.origin(kind, top_level.as_str()));
        let balancer = spec.primitives_of(top_level).into_iter().find_map(|member| balancers.get(member));
        for name in spec.primitives_of(top_level) {
            let mut row = MapRow {
                name: name.to_string(),
                moves_with: top_level.to_string(),
                what: spec.resources.get(name).map(describe_resource).unwrap_or_default(),
                after: predecessors.remove(name).unwrap_or_default(),
                file: origin.map(|origin| origin.file.clone()),
                promotable: spec.clones.get(top_level).is_some_and(|clone| clone.promotable.is_some()),
                balancer: balancer.map(ToString::to_string),
                ..MapRow::default()
            };
            if let Some(service) = template_variables.services.get(name)
                && service.eligible_nodes.len() < node_count
            {
                row.homes = Some(service.eligible_nodes.iter().map(ToString::to_string).collect());
            }
            rows.push(row);
        }
    }
    rows
}

/// A backend that several Balancers share belongs to the first one.
fn balancers_by_resource(spec: &Spec) -> BTreeMap<&ResourceId, &ResourceId> {
    let mut balancers = BTreeMap::new();
    for (name, balancer) in &spec.balancing.balancers {
        for resource in balancer.addresses.iter().chain([name]).chain(balancer.backend_resources()) {
            balancers.entry(resource).or_insert(name);
        }
    }
    balancers
}

/// Two resources of which one starts directly before the other.
pub(super) struct StartOrdering<'a> {
    pub first: &'a ResourceId,
    pub then: &'a ResourceId,
}

/// All pairs of resources in which one starts before the other: first the consecutive members of groups, then the pairs
/// from Order documents.
pub(super) fn start_orderings(spec: &Spec) -> Vec<StartOrdering<'_>> {
    let mut orderings = Vec::new();
    for group in spec.groups.values() {
        for (first, then) in group.members.iter().zip(group.members.iter().skip(1)) {
            orderings.push(StartOrdering { first, then });
        }
    }
    for order in spec.orders.values() {
        if let Some(&first) = spec.primitives_of(&order.first.resource).last()
            && let Some(&then) = spec.primitives_of(&order.then.resource).first()
        {
            orderings.push(StartOrdering { first, then });
        }
    }
    orderings
}

/// The top-level objects: clones, and the groups and resources that are not part of a clone or group. They are in
/// manifest order, except that each comes after the objects that must start before it.
fn top_level_resources_in_start_order<'a>(spec: &'a Spec, orderings: &[StartOrdering<'_>]) -> Vec<&'a ResourceId> {
    let mut top_level_by_resource: BTreeMap<&ResourceId, &ResourceId> =
        spec.resources.keys().map(|name| (name, name)).collect();
    for top_level in spec.groups.keys().chain(spec.clones.keys()) {
        for member in spec.primitives_of(top_level) {
            top_level_by_resource.insert(member, top_level);
        }
    }
    let mut resources_in_manifest_order: Vec<_> = spec.resources.iter().collect();
    resources_in_manifest_order.sort_by_key(|(_, resource)| resource.rank);

    // Each edge points to a resource that must start earlier, so a post-order walk yields the resources in start order.
    // The walk tolerates cycles.
    let mut graph = DiGraph::<&ResourceId, ()>::new();
    let mut graph_indexes = BTreeMap::new();
    for (name, _) in resources_in_manifest_order {
        let top_level = top_level_by_resource[name];
        graph_indexes.entry(top_level).or_insert_with(|| graph.add_node(top_level));
    }
    for ordering in orderings {
        if let Some(&later) = top_level_by_resource.get(ordering.then).and_then(|name| graph_indexes.get(name))
            && let Some(&earlier) = top_level_by_resource.get(ordering.first).and_then(|name| graph_indexes.get(name))
        {
            graph.add_edge(later, earlier, ());
        }
    }
    let mut start_order = Vec::new();
    let mut post_order_walk = DfsPostOrder::empty(&graph);
    for start in graph.node_indices() {
        post_order_walk.move_to(start);
        while let Some(index) = post_order_walk.next(&graph) {
            start_order.push(graph[index]);
        }
    }
    start_order
}

/// A short description of a resource: the value of one of `AGENT_PARAMS_SHOWN_AS_LABEL`, or else the name of its agent.
fn describe_resource(resource: &Resource) -> String {
    if let Some(value) = AGENT_PARAMS_SHOWN_AS_LABEL.iter().find_map(|param| resource.params.get(*param)) {
        return value.clone();
    }
    match &resource.agent {
        AgentRef::Ocf { name, .. } | AgentRef::Foreign { name, .. } | AgentRef::Systemd { unit: name } => name.clone(),
    }
}
