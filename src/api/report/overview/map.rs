//! The map of a cluster: resources in their order of start, and how each stands on each node. Pure.

use crate::report::sentences::resource_of;
use crate::report::status::causes::is_lost;
use crate::report::status::held_up::HeldUp;
use crate::types::{CapacityView, MapNode, MapRow, MapView, Mark, Marks, ResourceView, StatusView, Verdict};
use hafen_model::{AgentRef, NodeId, Resource, ResourceId, Role, Spec};
use hafen_state::{Membership, Phase, State};
use petgraph::graph::DiGraph;
use petgraph::visit::DfsPostOrder;
use std::collections::BTreeMap;

/// Parameters that say what a resource is, and that are never secret.
const TELLING: [&str; 3] = ["ip", "directory", "drbd_resource"];

/// The marks of all resources that have some.
pub fn marks(state: &State) -> BTreeMap<String, Marks> {
    let mut all: BTreeMap<String, Marks> = BTreeMap::new();
    let mut put = |name: &ResourceId, node: &NodeId, mark| {
        all.entry(name.to_string()).or_default().insert(node.to_string(), mark)
    };
    for (instance, assignment) in &state.assignment {
        put(&instance.resource, &assignment.to.node, Mark::Waits);
    }
    for (key, _) in state.history.iter().filter(|(_, record)| record.fail_count > 0) {
        put(&key.instance.resource, &key.node, Mark::Failed);
    }
    for (key, claim) in &state.claims {
        let mark = match () {
            () if state.nodes.get(&key.node).is_none_or(|node| node.membership == Membership::Suspect) => Mark::Gone,
            () if claim.failure.is_some() => Mark::Failed,
            () if !matches!(claim.phase, Phase::Running | Phase::Reloading | Phase::MigratingTo) => Mark::Changes,
            () if claim.role == Role::Promoted => Mark::Promoted,
            () => Mark::Runs,
        };
        put(&key.instance.resource, &key.node, mark);
    }
    all
}

pub fn map(state: &State, status: &StatusView) -> MapView {
    let Some(spec) = state.spec() else { return MapView::default() };
    let node = |name: &NodeId| MapNode {
        name: name.to_string(),
        lost: status.nodes.iter().any(|node| node.name == name.as_str() && is_lost(node)),
        rack: spec.nodes[name].labels.get("rack").cloned(),
        capacity: scarcest(spec, state, name),
    };
    let mut map = MapView { nodes: spec.resource_nodes().map(node).collect(), rows: rows(spec) }.with(marks(state));
    // The most urgent row of a resource comes first.
    let told: BTreeMap<&str, &ResourceView> =
        status.resources.iter().rev().map(|row| (resource_of(&row.instance), row)).collect();
    for row in &mut map.rows {
        if told.get(row.name.as_str()).is_some_and(|told| told.verdict.held_up == HeldUp::NoQuorum) {
            row.marks.insert(status.node.clone(), Mark::Gone);
        }
        row.note = told.get(row.name.as_str()).and_then(|told| note(told, &row.marks));
    }
    map
}

impl MapView {
    /// The same rows with other marks. A resource that is not in git gets a row at the end.
    pub fn with(mut self, mut marks: BTreeMap<String, Marks>) -> Self {
        for row in &mut self.rows {
            (row.marks, row.note, row.wrong) = (marks.remove(&row.name).unwrap_or_default(), None, false);
        }
        self.rows.extend(marks.into_iter().map(|(name, marks)| MapRow {
            moves_with: name.clone(),
            name,
            marks,
            what: "not in git".into(),
            homes: Some(Vec::new()),
            ..MapRow::default()
        }));
        self
    }
}

fn note(told: &ResourceView, marks: &Marks) -> Option<String> {
    Some(match (told.verdict.verdict, &told.verdict.held_up) {
        (Verdict::Keep, _) if marks.values().any(|mark| mark.serves()) => return None,
        (Verdict::Keep, _) | (_, HeldUp::NoQuorum) => "is stopped".to_owned(),
        (Verdict::Act, _) => "is on its way".to_owned(),
        (_, HeldUp::First(name) | HeldUp::Node { name, .. }) => format!("waits for {}", resource_of(name)),
        (_, HeldUp::NoNode) => "has no node".to_owned(),
        (_, HeldUp::Failure(_)) => "has failed".to_owned(),
        (_, HeldUp::ByItself) => "waits".to_owned(),
    })
}

fn scarcest(spec: &Spec, state: &State, node: &NodeId) -> Option<CapacityView> {
    let all = spec.nodes[node].capacity.iter().filter(|(_, of)| **of > 0).map(|(name, of)| {
        let uses = state
            .claims_on(node)
            .filter_map(|(key, _)| spec.resources.get(&key.instance.resource)?.utilization.get(name));
        CapacityView { name: name.clone(), used: uses.fold(0, |sum, one| one.saturating_add(sum)), of: *of }
    });
    all.max_by_key(|capacity| i128::from(capacity.used) * 1_000 / i128::from(capacity.of))
}

/// In the order of the documents, except that what starts first stands first, and that a group stays together.
fn rows(spec: &Spec) -> Vec<MapRow> {
    let mut wholes: BTreeMap<&ResourceId, &ResourceId> = spec.resources.keys().map(|name| (name, name)).collect();
    for whole in spec.groups.keys().chain(spec.clones.keys()) {
        wholes.extend(spec.primitives_of(whole).into_iter().map(|member| (member, whole)));
    }
    let mut written: Vec<_> = spec.resources.iter().collect();
    written.sort_by_key(|(_, resource)| resource.rank);
    let (mut graph, mut places) = (DiGraph::<&ResourceId, ()>::new(), BTreeMap::new());
    for (name, _) in written {
        places.entry(wholes[name]).or_insert_with(|| graph.add_node(wholes[name]));
    }
    let in_groups = spec.groups.values().flat_map(|group| group.members.iter().zip(group.members.iter().skip(1)));
    let ordered = spec.orders.values().filter_map(|order| {
        spec.primitives_of(&order.first.resource).pop().zip(spec.primitives_of(&order.then.resource).first().copied())
    });
    let mut after: BTreeMap<&ResourceId, Vec<String>> = BTreeMap::new();
    for (first, then) in in_groups.chain(ordered) {
        after.entry(then).or_default().push(first.to_string());
        if let [Some(from), Some(to)] = [then, first].map(|name| places.get(wholes.get(name)?)) {
            graph.add_edge(*from, *to, ());
        }
    }
    let (facts, nodes) = (hafen_files::facts(spec, &BTreeMap::new()), spec.resource_nodes().count());
    let (mut rows, mut walk) = (Vec::new(), DfsPostOrder::empty(&graph));
    for start in graph.node_indices() {
        walk.move_to(start);
        while let Some(whole) = walk.next(&graph).map(|place| graph[place]) {
            rows.extend(spec.primitives_of(whole).into_iter().map(|name| {
                let homes = facts.services.get(name).map(|service| &service.homes).filter(|homes| homes.len() < nodes);
                MapRow {
                    name: name.to_string(),
                    moves_with: whole.to_string(),
                    what: spec.resources.get(name).map(what).unwrap_or_default(),
                    after: after.remove(name).unwrap_or_default(),
                    homes: homes.map(|homes| homes.iter().map(ToString::to_string).collect()),
                    ..MapRow::default()
                }
            }));
        }
    }
    rows
}

fn what(resource: &Resource) -> String {
    let (AgentRef::Ocf { name, .. } | AgentRef::Foreign { name, .. } | AgentRef::Systemd { unit: name }) =
        &resource.agent;
    TELLING.iter().find_map(|param| resource.params.get(*param)).unwrap_or(name).clone()
}
