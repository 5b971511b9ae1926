//! Counts how many replicas of a clone each node can still take.

use crate::index::{CloneIdx, IndexVec, NodeIdx, NodeScores};
use crate::pacemaker::quirks::Quirk;
use crate::place::placer::{PlacedInstance, Placer};
use hafen_model::Score;

/// How many replicas each node can still take.
pub(super) struct CloneSlots {
    free_slots_by_node: IndexVec<NodeIdx, usize>,
    taken_slots_by_node: IndexVec<NodeIdx, usize>,
    taken_slot_count: usize,
    /// How many nodes may have a replica.
    eligible_node_count: usize,
    max_instances: usize,
}

impl CloneSlots {
    /// Gives `max_per_node` slots to each node that `scores` allow, and marks the slots of `immovable_instances` as
    /// taken.
    pub fn new(
        placer: &Placer<'_, '_>,
        clone: CloneIdx,
        scores: &NodeScores,
        immovable_instances: &[PlacedInstance],
    ) -> Self {
        let clone_info = &placer.ctx.clones[clone];
        let mut slots = Self {
            free_slots_by_node: IndexVec::filled(0, scores.len()),
            taken_slots_by_node: IndexVec::filled(0, scores.len()),
            taken_slot_count: 0,
            eligible_node_count: 0,
            max_instances: clone_info.max_instances,
        };
        for node in placer.allowed_nodes(scores) {
            slots.free_slots_by_node[node] = clone_info.max_per_node;
            slots.eligible_node_count += 1;
        }
        for node in immovable_instances.iter().filter_map(|instance| instance.node) {
            slots.take(node);
        }
        slots
    }

    /// Removes the free slots of the nodes for which `is_allowed` returns false.
    pub fn retain_nodes(&mut self, is_allowed: impl Fn(NodeIdx) -> bool) {
        for node in self.free_slots_by_node.indexes() {
            if self.free_slots_by_node[node] > 0 && !is_allowed(node) {
                self.free_slots_by_node[node] = 0;
                self.eligible_node_count -= 1;
            }
        }
    }

    pub fn eligible_node_count(&self) -> usize {
        self.eligible_node_count
    }

    /// How many more replicas can be placed.
    pub fn placeable_replica_count(&self) -> usize {
        self.max_instances.saturating_sub(self.taken_slot_count).min(self.free_slots_by_node.iter().sum())
    }

    pub fn can_take(&self, node: NodeIdx) -> bool {
        self.taken_slot_count < self.max_instances && self.free_slots_by_node[node] > 0
    }

    /// Whether a node has as many replicas as an even distribution would give it.
    pub fn has_even_share_of_replicas(&self, node: NodeIdx) -> bool {
        self.taken_slots_by_node[node] >= (self.max_instances / self.eligible_node_count.max(1)).max(1)
    }

    pub fn free_nodes(&self) -> impl Iterator<Item = NodeIdx> {
        self.free_slots_by_node.indexes().filter(|node| self.free_slots_by_node[*node] > 0)
    }

    /// The scores, with a ban on each node that has no free slot.
    pub fn ban_nodes_without_free_slot(&self, scores: &NodeScores) -> NodeScores {
        scores
            .iter()
            .zip(&self.free_slots_by_node)
            .map(|(score, free)| if *free > 0 { *score } else { Score::NEVER })
            .collect()
    }

    pub fn take(&mut self, node: NodeIdx) {
        self.free_slots_by_node[node] = self.free_slots_by_node[node].saturating_sub(1);
        self.taken_slots_by_node[node] += 1;
        self.taken_slot_count += 1;
    }

    /// Chooses the best node with a free slot for the next replica.
    pub fn choose_node(
        &self,
        placer: &Placer<'_, '_>,
        scores: &NodeScores,
        current_node: Option<NodeIdx>,
    ) -> Option<NodeIdx> {
        let respects_bans = placer.ctx.quirks.has(Quirk::ReplicasScoredSeparately);
        let candidate_nodes = self.free_nodes().filter(|node| !respects_bans || !scores[*node].is_never());
        candidate_nodes.min_by(|a, b| placer.compare_nodes(*a, *b, scores, current_node))
    }
}
