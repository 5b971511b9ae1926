//! Sorts the entries of a plan so that they could be done one after the other.
//!
//! Input: the graph of steps, and which steps belong to which entry. Output: a [`Turn`] for each entry.
//!
//! A move is a stop and a start, with steps of other entries between them. So entries can wait for each other: of two
//! services that move together, the second stops first and starts last. Such entries are sorted by their last steps.

use crate::order::graph::{At, Web};
use petgraph::Direction;
use petgraph::algo::kosaraju_scc;
use petgraph::graph::{DiGraph, NodeIndex};
use std::collections::{BTreeMap, BTreeSet};

/// One entry of a plan, and the entries directly before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Turn {
    pub entry: usize,
    pub after: BTreeSet<usize>,
}

/// The turns of the entries from 0 to `entries`, in order. Steps without an entry only connect others.
pub fn sequence(web: &Web, entries: usize, entry_of: &BTreeMap<At, usize>) -> Vec<Turn> {
    let steps = web.places().count();
    let edges: Vec<(At, At)> =
        web.places().flat_map(|after| web.before(after).map(move |(before, _)| (before, after))).collect();
    // Every step without an entry gets a number of its own.
    let number = |at: At| entry_of.get(&at).copied().unwrap_or(entries + at.index());
    let step_ranks = ranks(steps, edges.iter().map(|(before, after)| (before.index(), after.index())));
    let mut last = vec![0; entries + steps];
    for at in web.places() {
        let last = &mut last[number(at)];
        *last = step_ranks[at.index()].chain.max(*last);
    }
    let mut edges: Vec<(usize, usize)> =
        edges.into_iter().map(|(before, after)| (number(before), number(after))).collect();
    edges.retain(|(before, after)| before != after);
    let ranks = ranks(entries + steps, edges.iter().copied());
    let place = |entry: usize| (ranks[entry], last[entry], entry);

    let mut before: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
    edges.sort_by_key(|(_, after)| place(*after));
    for (earlier, later) in edges.into_iter().filter(|(earlier, later)| place(*earlier) < place(*later)) {
        let found = match earlier < entries {
            true => BTreeSet::from([earlier]),
            false => before.get(&earlier).cloned().unwrap_or_default(),
        };
        before.entry(later).or_default().extend(found);
    }
    let mut order: Vec<usize> = (0..entries).collect();
    order.sort_by_key(|entry| place(*entry));
    order.into_iter().map(|entry| Turn { entry, after: before.remove(&entry).unwrap_or_default() }).collect()
}

/// The place of a vertex among all others. Vertices that wait for each other have the same rank.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The length of the longest chain before it.
    chain: usize,
    /// The smallest of the vertices that wait for each other.
    first: usize,
}

fn ranks(count: usize, edges: impl Iterator<Item = (usize, usize)>) -> Vec<Rank> {
    let mut graph: DiGraph<(), ()> = DiGraph::new();
    (0..count).for_each(|_| _ = graph.add_node(()));
    edges.for_each(|(before, after)| _ = graph.add_edge(NodeIndex::new(before), NodeIndex::new(after), ()));
    let mut ranks: Vec<Option<Rank>> = vec![None; count];
    // petgraph returns the last ones first.
    for circle in kosaraju_scc(&graph).into_iter().rev() {
        let before = circle.iter().flat_map(|at| graph.neighbors_directed(*at, Direction::Incoming));
        let chain = before.filter_map(|at| ranks[at.index()]).map(|rank| rank.chain + 1).max().unwrap_or(0);
        let first = circle.iter().map(|at| at.index()).min().unwrap_or(0);
        circle.iter().for_each(|at| ranks[at.index()] = Some(Rank { chain, first }));
    }
    ranks.into_iter().map(Option::unwrap_or_default).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use crate::transition;

    /// The entries in their order: `z, a after z`.
    fn told(w: &World) -> String {
        let outcome = transition(&w.spec, &w.state);
        let name = |entry: usize| match entry.checked_sub(outcome.fenced.len()) {
            Some(action) => outcome.actions[action].resource.clone(),
            None => outcome.fenced[entry].to_string(),
        };
        let told = |turn: &Turn| {
            let after: Vec<String> = turn.after.iter().map(|entry| name(*entry)).collect();
            let after = if after.is_empty() { String::new() } else { format!(" after {}", after.join(" and ")) };
            name(turn.entry) + &after
        };
        outcome.turns.iter().map(told).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn what_others_need_starts_first() {
        let mut w = World::new(&["n1", "n2"]);
        w.resources(&["a", "m", "z"]).order("z", "m");
        w.order("m", "a");
        assert_eq!(told(&w), "z, m after z, a after m");
    }

    #[test]
    fn what_moves_together_is_sorted_by_when_it_is_up_again() {
        let mut w = World::new(&["n1", "n2"]);
        w.resources(&["app", "mount", "zpool"]).runs(&["app@n1", "mount@n1", "zpool@n1"]);
        w.group("g", &["zpool", "mount", "app"]).drain("n1");
        assert_eq!(told(&w), "zpool, mount after zpool, app after mount");
    }

    #[test]
    fn a_lost_node_is_fenced_first() {
        let mut w = World::new(&["n1", "n2", "n3"]);
        w.resources(&["a", "z"]).runs(&["a@n1", "z@n1"]).order("z", "a");
        w.suspect("n1");
        assert_eq!(told(&w), "n1, z after n1, a after n1 and z");
    }
}
