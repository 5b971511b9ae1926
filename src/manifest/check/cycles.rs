//! Checks that the Order constraints form no cycle.
//!
//! Each cycle gives one finding, which lists the actions that wait for each other.
//!
//! The check builds a directed graph. A vertex is the beginning or the end of an action of a resource, group or clone.
//! A group begins before its first member and ends after its last. A clone does the same around its cloned resource. An
//! Order adds an edge from the end of the first action to the beginning of the second. A symmetric Order also adds the
//! reverse edge for the opposite actions: "start A, then B" implies "stop B, then A". petgraph's Kosaraju algorithm is
//! used because it is iterative: the manifests decide how deep the graph is, and recursion could overflow the stack.

use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::constraints;
use crate::resolve::topology::ResourceTopology;
use hafen_model::{Order, OrderAction, OrderStrength};
use petgraph::algo::kosaraju_scc;
use petgraph::graph::{DiGraph, NodeIndex};
use petgraph::visit::EdgeRef;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub fn check(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    if tree.orders().next().is_none() {
        return;
    }
    let has_cycles = report_cycles(tree, topology, &[OrderStrength::Required], Code::OrderCycle, report);
    if !has_cycles {
        report_cycles(
            tree,
            topology,
            &[OrderStrength::Required, OrderStrength::Advisory],
            Code::AdvisoryOrderCycle,
            report,
        );
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ActionBeginOrEnd {
    Begin,
    End,
}
/// The beginning or the end of an action of a resource, group or clone.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct OrderVertex<'a> {
    name: &'a str,
    action: OrderAction,
    boundary: ActionBeginOrEnd,
}

impl<'a> OrderVertex<'a> {
    fn begin(name: &'a str, action: OrderAction) -> Self {
        Self { name, action, boundary: ActionBeginOrEnd::Begin }
    }

    fn end(name: &'a str, action: OrderAction) -> Self {
        Self { name, action, boundary: ActionBeginOrEnd::End }
    }
}

/// Why an edge is in the ordering graph.
#[derive(Clone, Copy)]
enum OrderEdgeOrigin<'a> {
    /// The edge follows from the structure of a group or clone, or from the rule that an action begins before it ends.
    ImpliedByStructure,
    /// An Order, in the written direction.
    Declared(&'a ManifestDoc),
    /// The reverse edge that a symmetric Order implies: "start A, then start B" implies "stop B, then stop A".
    SymmetricReverse(&'a ManifestDoc),
}

impl<'a> OrderEdgeOrigin<'a> {
    fn doc(self) -> Option<&'a ManifestDoc> {
        match self {
            Self::ImpliedByStructure => None,
            Self::Declared(doc) | Self::SymmetricReverse(doc) => Some(doc),
        }
    }
}

#[derive(Default)]
struct OrderGraphBuilder<'a> {
    graph: DiGraph<OrderVertex<'a>, OrderEdgeOrigin<'a>>,
    vertices: BTreeMap<OrderVertex<'a>, NodeIndex>,
}

const ALL_ORDER_ACTIONS: [OrderAction; 4] =
    [OrderAction::Start, OrderAction::Promote, OrderAction::Demote, OrderAction::Stop];

impl<'a> OrderGraphBuilder<'a> {
    fn vertex_index(&mut self, vertex: OrderVertex<'a>) -> NodeIndex {
        if let Some(existing) = self.vertices.get(&vertex) {
            return *existing;
        }
        let index = self.graph.add_node(vertex);
        self.vertices.insert(vertex, index);
        if vertex.boundary == ActionBeginOrEnd::End {
            // An action begins before it ends.
            let begin = self.vertex_index(OrderVertex::begin(vertex.name, vertex.action));
            self.graph.add_edge(begin, index, OrderEdgeOrigin::ImpliedByStructure);
        }
        index
    }

    fn add_edge(&mut self, from_vertex: OrderVertex<'a>, to_vertex: OrderVertex<'a>, origin: OrderEdgeOrigin<'a>) {
        let from_vertex = self.vertex_index(from_vertex);
        let to_vertex = self.vertex_index(to_vertex);
        self.graph.add_edge(from_vertex, to_vertex, origin);
    }

    fn add_container_member_edges(&mut self, outer: &'a str, inner: &'a str, action: OrderAction) {
        self.add_edge(
            OrderVertex::begin(outer, action),
            OrderVertex::begin(inner, action),
            OrderEdgeOrigin::ImpliedByStructure,
        );
        self.add_edge(
            OrderVertex::end(inner, action),
            OrderVertex::end(outer, action),
            OrderEdgeOrigin::ImpliedByStructure,
        );
    }

    fn add_groups_and_clones(&mut self, topology: &ResourceTopology<'a>) {
        for (group, members) in topology.groups() {
            for action in ALL_ORDER_ACTIONS {
                for member in members {
                    self.add_container_member_edges(group, member, action);
                }
                for pair in members.windows(2) {
                    let (earlier, later) = match action {
                        OrderAction::Start | OrderAction::Promote => (pair[0], pair[1]),
                        OrderAction::Stop | OrderAction::Demote => (pair[1], pair[0]),
                    };
                    self.add_edge(
                        OrderVertex::end(earlier, action),
                        OrderVertex::begin(later, action),
                        OrderEdgeOrigin::ImpliedByStructure,
                    );
                }
            }
        }
        for (name, clone) in topology.clones() {
            for action in ALL_ORDER_ACTIONS {
                self.add_container_member_edges(name, &clone.resource.0, action);
            }
            for (earlier, later) in
                [(OrderAction::Start, OrderAction::Promote), (OrderAction::Demote, OrderAction::Stop)]
            {
                self.add_edge(
                    OrderVertex::end(name, earlier),
                    OrderVertex::begin(name, later),
                    OrderEdgeOrigin::ImpliedByStructure,
                );
            }
        }
    }
}

/// Reports the cycles of orders with these strengths. Returns whether there are any.
fn report_cycles(
    tree: &DocumentTree,
    topology: &ResourceTopology,
    strengths: &[OrderStrength],
    code: Code,
    report: &mut FindingReport,
) -> bool {
    let mut orders: Vec<(&ManifestDoc, Order)> = Vec::new();
    for (doc, raw) in tree.orders() {
        orders.extend(constraints::expand_order_to_pairs(raw).into_iter().map(|pair| (doc, pair)));
    }
    let mut builder = OrderGraphBuilder::default();
    builder.add_groups_and_clones(topology);
    for (doc, order) in &orders {
        let first_resource = order.first.resource.as_str();
        let then_resource = order.then.resource.as_str();
        let is_self_reference = first_resource == then_resource
            || topology.contains(first_resource, then_resource)
            || topology.contains(then_resource, first_resource);
        // An Order with `anyOf` waits for no particular resource, so it cannot cause a cycle.
        if is_self_reference || !order.alternatives.is_empty() || !strengths.contains(&order.strength) {
            continue;
        }
        let end_of_first = OrderVertex::end(first_resource, order.first.action);
        let begin_of_then = OrderVertex::begin(then_resource, order.then.action);
        builder.add_edge(end_of_first, begin_of_then, OrderEdgeOrigin::Declared(doc));
        if order.symmetric {
            let end_of_opposite_then = OrderVertex::end(then_resource, order.then.action.opposite());
            let begin_of_opposite_first = OrderVertex::begin(first_resource, order.first.action.opposite());
            builder.add_edge(end_of_opposite_then, begin_of_opposite_first, OrderEdgeOrigin::SymmetricReverse(doc));
        }
    }
    let graph = &builder.graph;
    let components = kosaraju_scc(graph);
    let mut component_by_vertex = vec![0; graph.node_count()];
    for (component_index, component) in components.iter().enumerate() {
        for vertex in component {
            component_by_vertex[vertex.index()] = component_index;
        }
    }
    // Report each combination of Order documents only once: with symmetric Orders, a cycle of starts is also a cycle of
    // stops.
    let mut reported_cycles = BTreeSet::new();
    let mut starting_edges: BTreeMap<usize, _> = BTreeMap::new();
    for edge in graph.edge_references().filter(|edge| edge.weight().doc().is_some()) {
        let component = component_by_vertex[edge.source().index()];
        if component == component_by_vertex[edge.target().index()] {
            starting_edges.entry(component).or_insert(edge);
        }
    }
    // Report written edges before the reverse edges of symmetric Orders, because users think of the start order rather
    // than the stop order.
    let mut starting_edges: Vec<_> = starting_edges.into_values().collect();
    starting_edges.sort_by_key(|edge| matches!(edge.weight(), OrderEdgeOrigin::SymmetricReverse(_)));
    for edge in starting_edges {
        let Some(doc) = edge.weight().doc() else { continue };
        let (path, mut docs) = shortest_path(graph, edge.target(), edge.source(), &component_by_vertex);
        docs.insert((doc.file, doc.name.as_str()));
        if reported_cycles.insert(docs.clone()) {
            report_cycle(doc, tree, &path, &docs, code, report);
        }
    }
    !reported_cycles.is_empty()
}

type OrderDocumentIds<'a> = BTreeSet<(usize, &'a str)>;

/// The shortest path between two vertices of the same strongly connected component, and the Orders along it.
fn shortest_path<'a>(
    graph: &DiGraph<OrderVertex<'a>, OrderEdgeOrigin<'a>>,
    from: NodeIndex,
    to: NodeIndex,
    component_by_vertex: &[usize],
) -> (Vec<OrderVertex<'a>>, OrderDocumentIds<'a>) {
    let mut predecessors: BTreeMap<NodeIndex, (NodeIndex, OrderEdgeOrigin)> = BTreeMap::new();
    let mut queue = VecDeque::from([from]);
    while let Some(vertex) = queue.pop_front()
        && vertex != to
    {
        for edge in graph.edges(vertex) {
            let next_vertex = edge.target();
            let is_same_component = component_by_vertex[next_vertex.index()] == component_by_vertex[vertex.index()];
            if is_same_component && next_vertex != from && !predecessors.contains_key(&next_vertex) {
                predecessors.insert(next_vertex, (vertex, *edge.weight()));
                queue.push_back(next_vertex);
            }
        }
    }
    let mut path = vec![graph[to]];
    let mut order_docs = BTreeSet::new();
    let mut current_vertex = to;
    while current_vertex != from
        && let Some((previous_vertex, origin)) = predecessors.get(&current_vertex)
    {
        order_docs.extend(origin.doc().map(|doc| (doc.file, doc.name.as_str())));
        path.push(graph[*previous_vertex]);
        current_vertex = *previous_vertex;
    }
    path.reverse();
    (path, order_docs)
}

fn report_cycle(
    doc: &ManifestDoc,
    tree: &DocumentTree,
    path: &[OrderVertex],
    docs: &OrderDocumentIds,
    code: Code,
    report: &mut FindingReport,
) {
    /// The maximum number of steps of a cycle that a message lists. Longer cycles are shortened in the middle.
    const MAX_LISTED_CYCLE_STEPS: usize = 12;
    let mut steps: Vec<String> = path.iter().map(|vertex| format!("{:?} `{}`", vertex.action, vertex.name)).collect();
    steps.dedup();
    if let [only_step] = steps.as_slice() {
        steps = vec![only_step.clone(), only_step.clone()];
    } else if steps.first() != steps.last() {
        steps.extend(steps.first().cloned());
    }
    if steps.len() > MAX_LISTED_CYCLE_STEPS {
        let omitted_count = steps.len() - MAX_LISTED_CYCLE_STEPS;
        steps.splice(
            MAX_LISTED_CYCLE_STEPS / 2..MAX_LISTED_CYCLE_STEPS / 2 + omitted_count,
            [format!("({omitted_count} more)")],
        );
    }
    let mut order_names: Vec<String> = Vec::new();
    for (file, name) in docs.iter().take(MAX_LISTED_CYCLE_STEPS) {
        let order_doc = tree.find(hafen_model::Kind::Order, name).filter(|other| other.file == *file);
        let location = order_doc
            .map_or_else(String::new, |other| format!(" ({})", report.format_location(*file, other.name_span())));
        order_names.push(format!("`{name}`{location}"));
    }
    let message = format!("ordering cycle: {}", steps.join(" → "));
    let help = match code {
        Code::OrderCycle => format!("remove one of {}, or make it `strength: Advisory`", order_names.join(", ")),
        _ => format!("remove one of {}", order_names.join(", ")),
    };
    report.add(code, doc.file, doc.name_span(), message, Some(help));
}
