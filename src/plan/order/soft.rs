//! Adds edges that must not form a cycle. Two serialised steps may run in either order. Old commits may put stops in
//! contradictory orders, and then no stop may wait forever.
//!
//! Input: the graph so far, and the wishes. Output: an edge for every wish, reversed or left out if it contradicts the
//! rest. The module sorts all steps so that every existing edge is kept, and as many wishes as it can. Edges that
//! follow one sorted order cannot form a cycle, so no search for paths is needed.

use super::Builder;
use crate::order::graph::{At, Bond};
use std::collections::BTreeSet;

/// An edge that is wanted, but not required.
pub(super) struct Wish {
    pub before: At,
    pub after: At,
    pub bond: Bond,
    /// If the edge is not possible, add the opposite one; if false, add none.
    pub turns: bool,
}

impl Builder<'_, '_> {
    pub(super) fn soft_edges(&mut self, wishes: &[Wish]) {
        if wishes.is_empty() {
            return;
        }
        let ranks = self.ranks(wishes);
        for wish in wishes {
            if ranks[wish.before.index()] < ranks[wish.after.index()] {
                self.bind(wish.before, wish.after, wish.bond);
            } else if wish.turns {
                self.bind(wish.after, wish.before, wish.bond);
            }
        }
    }

    /// The position of every vertex in one order of all steps.
    ///
    /// A vertex comes after everything that must precede it and, if possible, after everything that wishes put before
    /// it. Running steps come early. Vertices in a cycle of existing edges come last.
    fn ranks(&self, wishes: &[Wish]) -> Vec<usize> {
        let web = &self.graph.graph;
        let count = web.places().count();
        let mut hard = vec![0_usize; count];
        let mut soft = vec![0_usize; count];
        let mut hard_after: Vec<Vec<At>> = vec![Vec::new(); count];
        let mut soft_after: Vec<Vec<At>> = vec![Vec::new(); count];
        for after in web.places() {
            hard[after.index()] = web.before(after).count();
            web.before(after).for_each(|(before, _)| hard_after[before.index()].push(after));
        }
        for wish in wishes {
            soft[wish.after.index()] += 1;
            soft_after[wish.before.index()].push(wish.after);
        }
        let key = |at: At, soft: usize| (soft > 0, !web[at].running, at);
        let mut ready: BTreeSet<_> =
            web.places().filter(|at| hard[at.index()] == 0).map(|at| key(at, soft[at.index()])).collect();
        let mut ranks = vec![usize::MAX; count];
        let mut next = 0;
        while let Some((_, _, at)) = ready.pop_first() {
            ranks[at.index()] = next;
            next += 1;
            for &after in &soft_after[at.index()] {
                let left = &mut soft[after.index()];
                let waited = ready.remove(&key(after, *left));
                *left -= 1;
                if waited {
                    ready.insert(key(after, *left));
                }
            }
            for &after in &hard_after[at.index()] {
                hard[after.index()] -= 1;
                if hard[after.index()] == 0 {
                    ready.insert(key(after, soft[after.index()]));
                }
            }
        }
        ranks
    }
}
