//! The map of a cluster: resources in their order of start, and how each stands on each node. Pure.

use crate::report::status::causes::is_lost;
use crate::report::text::resource_of;
use crate::types::{CapacityView, HeldUp, MapNode, MapRow, MapView, Mark, Marks, ResourceView, StatusView, Verdict};
use hafen_model::{AgentRef, NodeId, Resource, ResourceId, Role, Spec};
use hafen_state::{Membership, Phase, State};
use petgraph::graph::DiGraph;
use petgraph::visit::DfsPostOrder;
use std::collections::BTreeMap;

/// Parameters that say what a resource is, and that are never secret.
const DESCRIPTIVE_PARAMS: [&str; 3] = ["ip", "directory", "drbd_resource"];

/// The marks of all resources that have some.
pub fn current_marks(state: &State) -> BTreeMap<String, Marks> {
    let mut marks: BTreeMap<String, Marks> = BTreeMap::new();
    let mut set_mark = |name: &ResourceId, node: &NodeId, mark| {
        marks.entry(name.to_string()).or_default().insert(node.to_string(), mark)
    };
    for (instance, assignment) in &state.assignment {
        set_mark(&instance.resource, &assignment.to.node, Mark::Waits);
    }
    for (key, _) in state.history.iter().filter(|(_, record)| record.fail_count > 0) {
        set_mark(&key.instance.resource, &key.node, Mark::Failed);
    }
    for (key, claim) in &state.claims {
        let mark = match () {
            () if state.nodes.get(&key.node).is_none_or(|node| node.membership == Membership::Suspect) => Mark::Gone,
            () if claim.failure.is_some() => Mark::Failed,
            () if !matches!(claim.phase, Phase::Running | Phase::Reloading | Phase::MigratingTo) => Mark::Changes,
            () if claim.role == Role::Promoted => Mark::Promoted,
            () => Mark::Runs,
        };
        set_mark(&key.instance.resource, &key.node, mark);
    }
    marks
}

pub fn map_view(state: &State, status: &StatusView) -> MapView {
    let Some(spec) = state.spec() else { return MapView::default() };
    let map_node = |name: &NodeId| MapNode {
        name: name.to_string(),
        lost: status.nodes.iter().any(|node| node.name == name.as_str() && is_lost(node)),
        rack: spec.nodes[name].labels.get("rack").cloned(),
        capacity: scarcest_capacity(spec, state, name),
    };
    let mut map = MapView { nodes: spec.resource_nodes().map(map_node).collect(), rows: ordered_rows(spec) }
        .with(current_marks(state));
    // The most urgent row of a resource comes first.
    let row_by_resource: BTreeMap<&str, &ResourceView> =
        status.resources.iter().rev().map(|row| (resource_of(&row.instance), row)).collect();
    for row in &mut map.rows {
        if row_by_resource.get(row.name.as_str()).is_some_and(|resource| resource.verdict.held_up == HeldUp::NoQuorum) {
            row.marks.insert(status.node.clone(), Mark::Gone);
        }
        row.note = row_by_resource.get(row.name.as_str()).and_then(|resource| row_note(resource, &row.marks));
    }
    map
}

fn row_note(resource: &ResourceView, marks: &Marks) -> Option<String> {
    Some(match (resource.verdict.verdict, &resource.verdict.held_up) {
        (Verdict::Keep, _) if marks.values().any(|mark| mark.serves()) => return None,
        (Verdict::Keep, _) | (_, HeldUp::NoQuorum) => "is stopped".to_owned(),
        (Verdict::Act, _) => "is on its way".to_owned(),
        (_, HeldUp::Dependency(name) | HeldUp::Node { name, .. }) => format!("waits for {}", resource_of(name)),
        (_, HeldUp::NoNode) => "has no node".to_owned(),
        (_, HeldUp::Failure(_)) => "has failed".to_owned(),
        (_, HeldUp::Unrelated) => "waits".to_owned(),
    })
}

fn scarcest_capacity(spec: &Spec, state: &State, node: &NodeId) -> Option<CapacityView> {
    let capacities = spec.nodes[node].capacity.iter().filter(|(_, total)| **total > 0).map(|(name, total)| {
        let utilizations = state
            .claims_on(node)
            .filter_map(|(key, _)| spec.resources.get(&key.instance.resource)?.utilization.get(name));
        CapacityView {
            name: name.clone(),
            used: utilizations.fold(0, |sum, amount| amount.saturating_add(sum)),
            of: *total,
        }
    });
    capacities.max_by_key(|capacity| i128::from(capacity.used) * 1_000 / i128::from(capacity.of))
}

/// In the order of the documents, except that what starts first stands first, and that a group stays together.
fn ordered_rows(spec: &Spec) -> Vec<MapRow> {
    let mut top_level_of: BTreeMap<&ResourceId, &ResourceId> = spec.resources.keys().map(|name| (name, name)).collect();
    for top_level in spec.groups.keys().chain(spec.clones.keys()) {
        top_level_of.extend(spec.primitives_of(top_level).into_iter().map(|member| (member, top_level)));
    }
    let mut in_document_order: Vec<_> = spec.resources.iter().collect();
    in_document_order.sort_by_key(|(_, resource)| resource.rank);
    let (mut graph, mut graph_indexes) = (DiGraph::<&ResourceId, ()>::new(), BTreeMap::new());
    for (name, _) in in_document_order {
        graph_indexes.entry(top_level_of[name]).or_insert_with(|| graph.add_node(top_level_of[name]));
    }
    let group_pairs = spec.groups.values().flat_map(|group| group.members.iter().zip(group.members.iter().skip(1)));
    let order_pairs = spec.orders.values().filter_map(|order| {
        spec.primitives_of(&order.first.resource).pop().zip(spec.primitives_of(&order.then.resource).first().copied())
    });
    let mut predecessors: BTreeMap<&ResourceId, Vec<String>> = BTreeMap::new();
    for (first, then) in group_pairs.chain(order_pairs) {
        predecessors.entry(then).or_default().push(first.to_string());
        if let [Some(from), Some(to)] = [then, first].map(|name| graph_indexes.get(top_level_of.get(name)?)) {
            graph.add_edge(*from, *to, ());
        }
    }
    let (facts, node_count) = (hafen_files::template_facts(spec, &BTreeMap::new()), spec.resource_nodes().count());
    let (mut rows, mut walk) = (Vec::new(), DfsPostOrder::empty(&graph));
    for start in graph.node_indices() {
        walk.move_to(start);
        while let Some(top_level) = walk.next(&graph).map(|index| graph[index]) {
            rows.extend(spec.primitives_of(top_level).into_iter().map(|name| {
                let eligible_nodes = facts
                    .services
                    .get(name)
                    .map(|service| &service.eligible_nodes)
                    .filter(|eligible_nodes| eligible_nodes.len() < node_count);
                MapRow {
                    name: name.to_string(),
                    moves_with: top_level.to_string(),
                    what: spec.resources.get(name).map(describe_resource).unwrap_or_default(),
                    after: predecessors.remove(name).unwrap_or_default(),
                    homes: eligible_nodes
                        .map(|eligible_nodes| eligible_nodes.iter().map(ToString::to_string).collect()),
                    ..MapRow::default()
                }
            }));
        }
    }
    rows
}

fn describe_resource(resource: &Resource) -> String {
    let (AgentRef::Ocf { name, .. } | AgentRef::Foreign { name, .. } | AgentRef::Systemd { unit: name }) =
        &resource.agent;
    DESCRIPTIVE_PARAMS.iter().find_map(|param| resource.params.get(*param)).unwrap_or(name).clone()
}
