//! Sorts the entries of a plan so that they could be done one after the other. An entry is a fencing or an action, such
//! as a move.
//!
//! The order is derived from the graph of steps, given which steps belong to which entry. Each entry is returned as a
//! [`SequencedEntry`].
//!
//! A move is a stop and a start, with steps of other entries between them. So entries can wait for each other: of two
//! services that move together, the second stops first and starts last. Such entries are sorted by their last steps.

use crate::index::{Idx, StepIdx};
use crate::order::graph::StepGraph;
use petgraph::Direction;
use petgraph::algo::kosaraju_scc;
use petgraph::graph::{DiGraph, NodeIndex};
use std::collections::{BTreeMap, BTreeSet};

/// One entry of a plan (a fencing or an action), and the entries that must come directly before it. Entries are
/// identified by index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SequencedEntry {
    pub entry: usize,
    pub after: BTreeSet<usize>,
}

/// Sorts the entries `0..entry_count` of a plan into an order in which they could be done. If a step that belongs to no
/// entry lies between two entries, those entries are still ordered.
pub fn sequence_entries(
    graph: &StepGraph,
    entry_count: usize,
    entry_by_step: &BTreeMap<StepIdx, usize>,
) -> Vec<SequencedEntry> {
    let step_count = graph.vertices().count();
    let edges: Vec<(StepIdx, StepIdx)> = graph.edges().collect();
    // A step that belongs to no entry becomes a temporary entry, with an index from `entry_count` up.
    let entry_of_step = |vertex: StepIdx| entry_by_step.get(&vertex).copied().unwrap_or(entry_count + vertex.index());
    let step_ranks = vertex_ranks(step_count, edges.iter().map(|(before, after)| (before.index(), after.index())));
    let mut last_step_ranks = vec![0; entry_count + step_count];
    for vertex in graph.vertices() {
        let last_rank = &mut last_step_ranks[entry_of_step(vertex)];
        *last_rank = step_ranks[vertex.index()].chain_length.max(*last_rank);
    }
    let mut edges: Vec<(usize, usize)> =
        edges.into_iter().map(|(before, after)| (entry_of_step(before), entry_of_step(after))).collect();
    edges.retain(|(before, after)| before != after);
    let ranks = vertex_ranks(entry_count + step_count, edges.iter().copied());
    let sort_key = |entry: usize| (ranks[entry], last_step_ranks[entry], entry);

    let mut predecessors: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
    edges.sort_by_key(|(_, after)| sort_key(*after));
    for (earlier, later) in edges.into_iter().filter(|(earlier, later)| sort_key(*earlier) < sort_key(*later)) {
        let direct_entries = if earlier < entry_count {
            BTreeSet::from([earlier])
        } else {
            predecessors.get(&earlier).cloned().unwrap_or_default()
        };
        predecessors.entry(later).or_default().extend(direct_entries);
    }
    let mut sorted_entries: Vec<usize> = (0..entry_count).collect();
    sorted_entries.sort_by_key(|entry| sort_key(*entry));
    sorted_entries
        .into_iter()
        .map(|entry| SequencedEntry { entry, after: predecessors.remove(&entry).unwrap_or_default() })
        .collect()
}

/// The position of a vertex in a topological order. Vertices in the same cycle have the same rank.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct VertexRank {
    /// The length of the longest chain of predecessors.
    chain_length: usize,
    /// The lowest vertex index in this vertex's strongly connected component. It breaks ties.
    lowest_vertex: usize,
}

fn vertex_ranks(vertex_count: usize, edges: impl Iterator<Item = (usize, usize)>) -> Vec<VertexRank> {
    let mut graph: DiGraph<(), ()> = DiGraph::new();
    for _ in 0..vertex_count {
        graph.add_node(());
    }
    for (before, after) in edges {
        graph.add_edge(NodeIndex::new(before), NodeIndex::new(after), ());
    }
    let mut ranks: Vec<Option<VertexRank>> = vec![None; vertex_count];
    // petgraph returns the components in reverse topological order.
    for component in kosaraju_scc(&graph).into_iter().rev() {
        let predecessors = component.iter().flat_map(|vertex| graph.neighbors_directed(*vertex, Direction::Incoming));
        let chain_length = predecessors
            .filter_map(|vertex| ranks[vertex.index()])
            .map(|rank| rank.chain_length + 1)
            .max()
            .unwrap_or(0);
        let lowest_vertex = component.iter().map(|vertex| vertex.index()).min().unwrap_or(0);
        for vertex in component {
            ranks[vertex.index()] = Some(VertexRank { chain_length, lowest_vertex });
        }
    }
    ranks.into_iter().map(Option::unwrap_or_default).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;
    use crate::transition;

    /// The plan's entries in order, as text such as `z, a after z`.
    fn sequence_text(cluster: &TestCluster) -> String {
        let outcome = transition(&cluster.spec, &cluster.state);
        let entry_name = |entry: usize| match entry.checked_sub(outcome.fenced.len()) {
            Some(action) => outcome.actions[action].resource.clone(),
            None => outcome.fenced[entry].to_string(),
        };
        let describe_entry = |sequenced: &SequencedEntry| {
            let after: Vec<String> = sequenced.after.iter().map(|entry| entry_name(*entry)).collect();
            let after = if after.is_empty() { String::new() } else { format!(" after {}", after.join(" and ")) };
            entry_name(sequenced.entry) + &after
        };
        outcome.sequence.iter().map(describe_entry).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn required_resources_start_first() {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["a", "m", "z"]).add_order("z", "m");
        cluster.add_order("m", "a");
        assert_eq!(sequence_text(&cluster), "z, m after z, a after m");
    }

    #[test]
    fn resources_that_move_together_are_sorted_by_their_starts() {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["app", "mount", "zpool"]).add_running(&["app@n1", "mount@n1", "zpool@n1"]);
        cluster.add_group("g", &["zpool", "mount", "app"]).drain("n1");
        assert_eq!(sequence_text(&cluster), "zpool, mount after zpool, app after mount");
    }

    #[test]
    fn a_lost_node_is_fenced_first() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["a", "z"]).add_running(&["a@n1", "z@n1"]).add_order("z", "a");
        cluster.suspect("n1");
        assert_eq!(sequence_text(&cluster), "n1, z after n1, a after n1 and z");
    }
}
