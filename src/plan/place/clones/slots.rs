//! Counts how many copies of a clone each node can still take.

use crate::index::{CloneIdx, IndexVec, NodeIdx, NodeScores};
use crate::pacemaker::quirks::Quirk;
use crate::place::placer::{PlacedInstance, Placer};
use hafen_model::Score;

/// How many copies each node can still take.
pub(super) struct CloneSlots {
    free_by_node: IndexVec<NodeIdx, usize>,
    taken_by_node: IndexVec<NodeIdx, usize>,
    total_taken: usize,
    /// How many nodes may have a copy.
    eligible_count: usize,
    max_instances: usize,
}

impl CloneSlots {
    /// Gives slots to the nodes that `scores` allow, and takes those of the pinned copies.
    pub fn new(
        placer: &Placer<'_, '_>,
        clone: CloneIdx,
        scores: &NodeScores,
        pinned_instances: &[PlacedInstance],
    ) -> Self {
        let clone_info = &placer.ctx.clones[clone];
        let mut slots = Self {
            free_by_node: IndexVec::filled(0, scores.len()),
            taken_by_node: IndexVec::filled(0, scores.len()),
            total_taken: 0,
            eligible_count: 0,
            max_instances: clone_info.max_instances,
        };
        for node in placer.allowed_nodes(scores) {
            slots.free_by_node[node] = clone_info.max_per_node;
            slots.eligible_count += 1;
        }
        for node in pinned_instances.iter().filter_map(|instance| instance.node) {
            slots.take(node);
        }
        slots
    }

    /// Takes the free slots from the nodes that are not allowed.
    pub fn retain_nodes(&mut self, is_allowed: impl Fn(NodeIdx) -> bool) {
        for node in self.free_by_node.indexes() {
            if self.free_by_node[node] > 0 && !is_allowed(node) {
                self.free_by_node[node] = 0;
                self.eligible_count -= 1;
            }
        }
    }

    pub fn eligible_node_count(&self) -> usize {
        self.eligible_count
    }

    /// How many more copies can be placed.
    pub fn remaining(&self) -> usize {
        self.max_instances.saturating_sub(self.total_taken).min(self.free_by_node.iter().sum())
    }

    pub fn can_take(&self, node: NodeIdx) -> bool {
        self.total_taken < self.max_instances && self.free_by_node[node] > 0
    }

    /// Whether a node has as many copies as an even distribution would give it.
    pub fn has_fair_share(&self, node: NodeIdx) -> bool {
        self.taken_by_node[node] >= (self.max_instances / self.eligible_count.max(1)).max(1)
    }

    pub fn free_nodes(&self) -> impl Iterator<Item = NodeIdx> {
        self.free_by_node.indexes().filter(|node| self.free_by_node[*node] > 0)
    }

    /// The scores, with a ban on each node that has no free slot.
    pub fn ban_taken_nodes(&self, scores: &NodeScores) -> NodeScores {
        scores
            .iter()
            .zip(&self.free_by_node)
            .map(|(score, free)| if *free > 0 { *score } else { Score::NEVER })
            .collect()
    }

    pub fn take(&mut self, node: NodeIdx) {
        self.free_by_node[node] = self.free_by_node[node].saturating_sub(1);
        self.taken_by_node[node] += 1;
        self.total_taken += 1;
    }

    /// The node for one more copy.
    pub fn choose_node(
        &self,
        placer: &Placer<'_, '_>,
        scores: &NodeScores,
        current_node: Option<NodeIdx>,
    ) -> Option<NodeIdx> {
        let respects_bans = placer.ctx.quirks.has(Quirk::PerInstanceScores);
        let candidates = self.free_nodes().filter(|node| !respects_bans || !scores[*node].is_never());
        candidates.min_by(|a, b| placer.compare_nodes(*a, *b, scores, current_node))
    }
}
