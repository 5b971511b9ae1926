//! Places the copies of a clone.
//!
//! Input: a [`Placer`] in which everything that the clone is colocated with is placed. Output: its copies with their
//! nodes.
//!
//! As in Pacemaker Explained, "Clones": a copy stays on its node if that node is among the best. If there are fewer
//! copies than nodes, healthy copies are kept before others. New copies go to the best nodes, spread evenly. A copy
//! keeps its number as long as it has a claim, whatever `max` becomes; new copies get the smallest free numbers.
//!
//! A copy of a group goes only to a node where every member may run.

use crate::index::{CloneIdx, IndexVec, NodeIdx, NodeScores, ResourceIdx, UnitIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::capacity::CapacityBans;
use crate::place::context::{LiveClaim, PlacementUnit, PlanContext};
use crate::place::placer::{ColocationFilter, PlacedInstance, Placer, add_scores};
use crate::place::reasons::{reason_for_leaving, reason_for_node};
use crate::place::score::ScoreSource;
use hafen_model::{Reason, Score};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// How much a container prefers a cluster node to a remote node, from which its connection cannot be made.
const REMOTE_HOST_PENALTY: i64 = 10_000;

/// A copy that already has a node.
struct ExistingInstance {
    number: u32,
    node: NodeIdx,
    is_healthy: bool,
    pinned_placement: Option<PlacedInstance>,
}

/// The scores by which the copies of a clone are distributed.
struct CloneScores {
    /// The scores of the members, without colocations.
    own: NodeScores,
    /// The same with colocations.
    combined: NodeScores,
    /// What a copy adds to the score of its current node.
    stickiness: Score,
}

impl Placer<'_, '_> {
    /// The sum of the members' scores: a node where one member may not run is excluded for all.
    ///
    /// If a member would exclude every node, a running cluster ignores that member here, so that the members before it
    /// go on running. Pacemaker stops them.
    pub fn clone_base_scores(&self, clone: CloneIdx) -> NodeScores {
        let members = &self.ctx.clones[clone].members;
        let Some((first_member, later_members)) = members.split_first() else {
            return NodeScores::filled(Score::NEVER, self.ctx.nodes.len());
        };
        let mut scores = self.base_scores[*first_member].scores.clone();
        let keeps_earlier_members = self.ctx.state.is_from_live_cluster();
        for &member in later_members {
            let next_scores = add_scores(&scores, &self.base_scores[member].scores);
            if !keeps_earlier_members || self.has_allowed_node(&next_scores) {
                scores = next_scores;
            }
        }
        scores
    }

    /// Chooses the nodes for the copies of a clone. Returns the copies in order of number.
    pub fn place_clone(&mut self, unit: UnitIdx, clone: CloneIdx) -> Vec<PlacedInstance> {
        let clone_info = &self.ctx.clones[clone];
        let Some(&first_member) = clone_info.members.first() else { return Vec::new() };
        let stop_reason = self.ctx.resources[first_member].stop_reason.clone();
        let existing = self.existing_instances(clone);
        let mut instances: Vec<PlacedInstance> =
            existing.iter().filter_map(|existing| existing.pinned_placement.clone()).collect();
        let unpinned: Vec<&ExistingInstance> =
            existing.iter().filter(|existing| existing.pinned_placement.is_none()).collect();
        if let Some(reason) = stop_reason {
            instances.extend(
                unpinned.iter().map(|existing| PlacedInstance::unplaced(Some(existing.number), reason.clone())),
            );
            return instances;
        }
        if !self.ctx.resources[first_member].is_managed {
            return instances;
        }
        let mut own_scores = self.clone_base_scores(clone);
        if !self.has_allowed_node(&own_scores)
            && let Some(retry_scores) = self.base_scores[first_member].retry_scores.clone()
        {
            own_scores = retry_scores;
        }
        // Mandatory constraints decide which nodes may have a copy. Preferences only sort these nodes.
        let trace = self.trace.take();
        let mandatory_scores = self.add_primary_scores(unit, own_scores.clone(), ColocationFilter::Mandatory);
        self.trace = trace;
        if self.ctx.quirks.has(Quirk::PerInstanceScores) {
            self.add_promotion_scores(clone, &mut own_scores);
        }
        let scores = CloneScores {
            combined: self.combined_scores(unit, own_scores.clone()),
            own: own_scores,
            stickiness: self.clone_stickiness(clone),
        };
        let mut slots = CloneSlots::new(self, clone, &mandatory_scores, &instances);
        if self.ctx.uses_capacity {
            slots.retain_nodes(|node| self.has_capacity_for(first_member, node));
        }
        let saved_scores = self.final_scores[unit].clone();
        let instances = self.distribute_instances(clone, scores, slots, unpinned, instances);
        self.final_scores[unit] = saved_scores;
        if self.ctx.uses_capacity {
            let mut free_node_scores = mandatory_scores;
            for node in instances.iter().filter_map(|instance| instance.node) {
                free_node_scores[node] = Score::NEVER;
            }
            let placed_count = instances.iter().filter(|instance| instance.node.is_some()).count();
            self.record_capacity_shortage(unit, &free_node_scores, placed_count < self.ctx.clones[clone].max_instances);
        }
        instances
    }

    /// The stickiness of one copy. A resource inside a container sticks to the container, so it does not count.
    fn clone_stickiness(&self, clone: CloneIdx) -> Score {
        let clone_info = &self.ctx.clones[clone];
        let members = clone_info.members.iter().filter(|member| Some(**member) != clone_info.inner_resource);
        Score::new(members.map(|member| i64::from(self.ctx.resources[*member].spec.stickiness)).sum())
    }

    /// The scores for one more copy, without its stickiness.
    fn scores_for_next_instance(&mut self, clone: CloneIdx, scores: &CloneScores, slots: &CloneSlots) -> NodeScores {
        let unit = self.ctx.unit_of_resource[self.ctx.clones[clone].members[0]];
        if self.ctx.quirks.has(Quirk::PerInstanceScores) && !self.avoids_single_instance(unit) {
            return self.rescore_free_nodes(unit, slots.ban_taken_nodes(&scores.own));
        }
        scores.combined.clone()
    }

    /// Applies the colocations again for one more copy, because for Pacemaker a colocation that would leave no free node
    /// does not count.
    pub fn rescore_free_nodes(&mut self, unit: UnitIdx, free_node_scores: NodeScores) -> NodeScores {
        let trace = self.trace.take();
        let mut scores = self.combined_scores(unit, free_node_scores);
        self.trace = trace;
        for score in &mut scores {
            if !self.ctx.score_allows_placement(*score) {
                *score = Score::NEVER;
            }
        }
        scores
    }

    /// An interleaved clone that must stay apart from another clone avoids the same node with all its copies.
    pub fn avoids_single_instance(&self, unit: UnitIdx) -> bool {
        let units = &self.ctx.units;
        let mut colocations = self.primary_edges[unit].iter().map(|edge| &self.colocations[*edge]);
        matches!(units[unit], PlacementUnit::Clone(clone) if self.ctx.clones[clone].spec.interleave)
            && colocations.any(|colocation| {
                colocation.score.is_never()
                    && colocation.dependant_role.is_none()
                    && matches!(units[colocation.primary], PlacementUnit::Clone(_))
            })
    }

    /// Takes the promotion scores of these nodes out again. For Pacemaker, a node that runs a copy attracts no other.
    pub fn remove_attraction(&self, clone: CloneIdx, nodes: impl Iterator<Item = NodeIdx>, scores: &mut NodeScores) {
        let mut attraction = self.ctx.zero_scores();
        self.add_promotion_scores(clone, &mut attraction);
        for node in nodes {
            if !attraction[node].is_infinite() {
                scores[node] += -attraction[node];
            }
        }
    }

    /// Adds to the pinned copies in `instances` those that stay, those that move, and new ones.
    fn distribute_instances(
        &mut self,
        clone: CloneIdx,
        mut scores: CloneScores,
        mut slots: CloneSlots,
        mut existing: Vec<&ExistingInstance>,
        mut instances: Vec<PlacedInstance>,
    ) -> Vec<PlacedInstance> {
        let ctx = self.ctx;
        let clone_info = &ctx.clones[clone];
        let unit = ctx.unit_of_resource[clone_info.members[0]];
        if clone_info.max_instances < slots.eligible_node_count() && !ctx.quirks.has(Quirk::PerInstanceScores) {
            self.add_promotion_scores(clone, &mut scores.combined);
        }
        for node in instances.iter().filter_map(|pinned| pinned.node) {
            for &member in &clone_info.members {
                self.account_instance(member, node);
            }
        }
        if self.is_traced(unit) {
            let mut deltas = ctx.zero_scores();
            for instance in &existing {
                deltas[instance.node] = scores.stickiness;
            }
            self.trace_deltas(unit, &deltas, &ScoreSource::Stickiness);
        }

        existing.sort_by_key(|instance| {
            (Reverse(instance.is_healthy), Reverse(scores.combined[instance.node]), instance.number)
        });
        let mut displaced = Vec::new();
        for &instance in &existing {
            if self.should_stay(clone, instance, &scores, &slots) {
                instances.push(self.place_instance(clone, instance.number, instance.node, &mut slots));
            } else {
                displaced.push(instance);
            }
        }
        self.place_remaining_instances(clone, &scores, &mut slots, &displaced, &mut instances);
        self.reserve_connections(clone, &instances);

        instances.sort_by_key(|instance| {
            let rank = existing.iter().position(|ranked| Some(ranked.number) == instance.number);
            (rank.unwrap_or(existing.len()), instance.number)
        });
        self.clone_node_order[unit] = instances.iter().filter_map(|instance| instance.node).collect();
        instances.sort_by_key(|instance| instance.number);
        instances
    }

    /// Whether a copy keeps its node, given the copies that were placed before it.
    fn should_stay(
        &self,
        clone: CloneIdx,
        instance: &ExistingInstance,
        scores: &CloneScores,
        slots: &CloneSlots,
    ) -> bool {
        let clone_info = &self.ctx.clones[clone];
        // A failed copy goes to the best node like a new one. Copies of an anonymous clone are interchangeable, so there
        // a failed copy may stay.
        if !instance.is_healthy && clone_info.spec.globally_unique {
            return false;
        }
        if self.ctx.uses_capacity && !self.has_capacity_for(clone_info.members[0], instance.node) {
            return false;
        }
        if !slots.can_take(instance.node) || slots.has_fair_share(instance.node) {
            return false;
        }
        let current_score = scores.combined[instance.node] + scores.stickiness;
        let better_node_count = slots.free_nodes().filter(|node| scores.combined[*node] > current_score).count();
        // For Pacemaker, each copy moves to any better node. Where every node has a copy, that would only renumber them.
        if self.ctx.quirks.has(Quirk::PerInstanceScores) && self.has_spare_nodes(clone) {
            return better_node_count == 0;
        }
        // A better score alone moves a copy only if the better nodes can take all copies that are still to be placed.
        better_node_count < slots.remaining()
    }

    /// Finds nodes for the copies that do not stay, and then for new copies, which get the smallest free numbers.
    fn place_remaining_instances(
        &mut self,
        clone: CloneIdx,
        scores: &CloneScores,
        slots: &mut CloneSlots,
        displaced: &[&ExistingInstance],
        instances: &mut Vec<PlacedInstance>,
    ) {
        let ctx = self.ctx;
        let previous_nodes: BTreeMap<u32, NodeIdx> =
            displaced.iter().map(|instance| (instance.number, instance.node)).collect();
        let mut numbers: Vec<u32> = displaced.iter().map(|instance| instance.number).collect();
        let mut used_numbers: BTreeSet<u32> = instances.iter().filter_map(|instance| instance.number).collect();
        used_numbers.extend(&numbers);
        numbers.extend((0..=u32::MAX).filter(|number| !used_numbers.contains(number)).take(slots.remaining()));
        for number in numbers {
            let current_node = previous_nodes.get(&number).copied();
            let mut instance_scores = self.scores_for_next_instance(clone, scores, slots);
            if let Some(current_node) = current_node {
                instance_scores[current_node] += scores.stickiness;
                if ctx.quirks.has(Quirk::PerInstanceScores) && self.has_spare_nodes(clone) {
                    let other_nodes = previous_nodes.values().copied().filter(|node| *node != current_node);
                    self.remove_attraction(clone, other_nodes, &mut instance_scores);
                }
            }
            if ctx.clones[clone].connection.is_some() {
                penalize_remote_hosts(ctx, &mut instance_scores);
            }
            if slots.remaining() > 0
                && let Some(node) = self.choose_node_for_instance(clone, &instance_scores, current_node, slots)
            {
                instances.push(self.place_instance(clone, number, node, slots));
            } else if let Some(current_node) = current_node {
                let reason = reason_for_leaving(ctx, ctx.clones[clone].members[0], current_node);
                instances.push(PlacedInstance::unplaced(Some(number), reason));
            }
        }
    }

    /// Adds the promotion scores, so that they attract the copies if there are fewer of these than nodes.
    pub fn add_promotion_scores(&self, clone: CloneIdx, scores: &mut NodeScores) {
        let clone_info = &self.ctx.clones[clone];
        if clone_info.bundle.is_none() && clone_info.spec.promotable.is_some() {
            for (node, score) in scores.iter_enumerated_mut() {
                *score += self.promotion_attribute(clone, node, None).unwrap_or(Score::ZERO).max(Score::ZERO);
            }
        }
    }

    /// The node for one more copy. If capacity counts, the node must have room for it.
    fn choose_node_for_instance(
        &self,
        clone: CloneIdx,
        scores: &NodeScores,
        current_node: Option<NodeIdx>,
        slots: &CloneSlots,
    ) -> Option<NodeIdx> {
        if !self.ctx.uses_capacity {
            return slots.choose_node(self, scores, current_node);
        }
        let unit = self.ctx.unit_of_resource[self.ctx.clones[clone].members[0]];
        let scores = slots.ban_taken_nodes(scores);
        let CapacityBans { deltas, emptiest_node } = self.capacity_bans(unit, &scores);
        let scores = add_scores(&scores, &deltas);
        let best_node = slots.choose_node(self, &scores, current_node)?;
        if deltas[best_node].is_never() {
            return None;
        }
        match emptiest_node {
            Some(emptiest_node) if scores[emptiest_node] == scores[best_node] => Some(emptiest_node),
            Some(_) | None => Some(best_node),
        }
    }

    /// Reserves a node for the connection of a replica even if its container has no node. Nothing starts there, but the
    /// node counts as that much fuller, as in Pacemaker.
    fn reserve_connections(&mut self, clone: CloneIdx, instances: &[PlacedInstance]) {
        let Some(connection) = self.ctx.clones[clone].connection else { return };
        for number in 0..self.ctx.clones[clone].max_instances as u32 {
            if instances.iter().any(|instance| instance.number == Some(number) && instance.node.is_some()) {
                continue;
            }
            if let Some(node) = self.connection_node_for(connection, number) {
                self.account_instance(connection, node);
            }
        }
    }

    /// Gives a node one copy, with as many members as the node may run.
    fn place_instance(
        &mut self,
        clone: CloneIdx,
        number: u32,
        node: NodeIdx,
        slots: &mut CloneSlots,
    ) -> PlacedInstance {
        slots.take(node);
        let ctx = self.ctx;
        let clone_info = &ctx.clones[clone];
        let members = &clone_info.members;
        // The node was chosen because the first member may run there.
        let mut running_members = 1 + members[1..].iter().take_while(|member| self.may_run_on(**member, node)).count();
        let connection_node = match clone_info.connection {
            Some(connection) if ctx.nodes[node].remote_access.is_some() => self.connection_node_for(connection, number),
            Some(_) | None => None,
        };
        for (position, &member) in members[..running_members].iter().enumerate() {
            if Some(member) == clone_info.inner_resource {
                continue;
            }
            if position > 0 && ctx.uses_capacity && !self.has_capacity_for(member, node) {
                running_members = position;
                break;
            }
            // For Pacemaker, an unmanaged member adds no load to a node where it does not run.
            let member_info = &ctx.resources[member];
            if ctx.quirks.has(Quirk::PartialGroups) && !member_info.is_managed && member_info.claim_on(node).is_none() {
                continue;
            }
            let host = if Some(member) == clone_info.connection { connection_node.unwrap_or(node) } else { node };
            self.account_instance(member, host);
        }
        let claims = &ctx.resources[members[0]].claims;
        let live_claim = claims.iter().find(|live_claim| live_claim.key.instance.number == Some(number));
        let reason = reason_for_node(ctx, members[0], live_claim, node);
        PlacedInstance { running_members, connection_node, ..PlacedInstance::on_node(Some(number), node, reason) }
    }

    /// Whether a member's own scores allow this node. A failed start that is due for a retry does not ban it.
    fn may_run_on(&self, member: ResourceIdx, node: NodeIdx) -> bool {
        let base_scores = &self.base_scores[member];
        let retry_score = base_scores.retry_scores.as_ref().map_or(Score::NEVER, |scores| scores[node]);
        self.ctx.resources[member].stop_reason.is_none()
            && self.ctx.score_allows_placement(base_scores.scores[node].max(retry_score))
    }

    /// The cluster node that connects to a container on a remote node: the one that is connected already, else one with
    /// few instances.
    fn connection_node_for(&self, connection: ResourceIdx, number: u32) -> Option<NodeIdx> {
        let ctx = self.ctx;
        for live_claim in ctx.claims_of(connection, Some(number)) {
            if ctx.nodes[live_claim.node].can_host_connection() {
                return Some(live_claim.node);
            }
        }
        let scores = ctx.zero_scores();
        let candidates = ctx.nodes.indexes().filter(|node| ctx.nodes[*node].can_host_connection());
        candidates.min_by(|a, b| self.compare_nodes(*a, *b, &scores, None))
    }

    /// Copies with a claim, or with an assignment but no claim yet. One entry per number.
    fn existing_instances(&self, clone: CloneIdx) -> Vec<ExistingInstance> {
        let ctx = self.ctx;
        let clone_info = &ctx.clones[clone];
        let mut existing: BTreeMap<u32, ExistingInstance> = BTreeMap::new();
        for &member in &clone_info.members {
            for live_claim in &ctx.resources[member].claims {
                let number = live_claim.key.instance.number.unwrap_or(0);
                // The connection into a container on a remote node does not show where the copy is.
                let is_remote_connection = Some(member) == clone_info.connection && spans_nodes(ctx, clone, live_claim);
                if is_remote_connection || !clone_info.allows_number(number) {
                    continue;
                }
                let instance = ExistingInstance {
                    number,
                    node: live_claim.node,
                    is_healthy: ctx.nodes[live_claim.node].is_available() && !live_claim.is_ending(),
                    pinned_placement: self.pinned_instance(clone, member, number, live_claim),
                };
                match existing.get_mut(&number) {
                    Some(known) => known.merge(ctx, instance),
                    None => {
                        existing.insert(number, instance);
                    }
                }
            }
        }
        self.add_assigned_instances(clone, &mut existing);
        existing.into_values().collect()
    }

    /// The placement of a copy that must stay because of this claim of one of its members.
    fn pinned_instance(
        &self,
        clone: CloneIdx,
        member: ResourceIdx,
        number: u32,
        live_claim: &LiveClaim<'_>,
    ) -> Option<PlacedInstance> {
        let is_left_alone = !self.ctx.resources[member].is_managed || self.ctx.nodes[live_claim.node].in_maintenance;
        let pinned = match self.pin_for_claim(member, live_claim) {
            Some(pinned) => pinned,
            None if is_left_alone => PlacedInstance::pinned_to_claim(live_claim, Reason::Unmanaged),
            None => return None,
        };
        let running_members = self.pinned_running_members(clone, number, live_claim.node);
        Some(PlacedInstance { number: Some(number), running_members, ..pinned })
    }

    /// How many members of a pinned copy run: those with a claim, and those that may still start.
    fn pinned_running_members(&self, clone: CloneIdx, number: u32, node: NodeIdx) -> usize {
        let ctx = self.ctx;
        let members = &ctx.clones[clone].members;
        for (position, &member) in members.iter().enumerate() {
            let has_claim = ctx.claims_of(member, Some(number)).iter().any(|live_claim| live_claim.node == node);
            let may_start = ctx.resources[member].is_managed
                && ctx.resources[member].stop_reason.is_none()
                && ctx.score_allows_placement(self.base_scores[member].scores[node]);
            if !has_claim && !may_start {
                return position;
            }
        }
        members.len()
    }

    /// Adds the copies without a claim that were stopped on their assigned node, as for a restart.
    fn add_assigned_instances(&self, clone: CloneIdx, existing: &mut BTreeMap<u32, ExistingInstance>) {
        let ctx = self.ctx;
        let clone_info = &ctx.clones[clone];
        let Some(&first_member) = clone_info.members.first() else { return };
        let range_start = ctx.instance_id(first_member, None);
        for (id, assignment) in
            ctx.assignment.range(range_start..).take_while(|(id, _)| &id.resource == ctx.resources[first_member].id)
        {
            let (Some(number), Some(&node)) = (id.number, ctx.node_indexes.get(&assignment.to.node)) else { continue };
            // A copy that never ran there may as well start elsewhere.
            let has_run = ctx.stopped_at(first_member, node).is_some();
            if has_run && ctx.nodes[node].is_available() && clone_info.allows_number(number) {
                existing.entry(number).or_insert(ExistingInstance {
                    number,
                    node,
                    is_healthy: false,
                    pinned_placement: None,
                });
            }
        }
    }
}

/// How many copies each node can still take.
struct CloneSlots {
    free_by_node: IndexVec<NodeIdx, usize>,
    taken_by_node: IndexVec<NodeIdx, usize>,
    total_taken: usize,
    /// How many nodes may have a copy.
    eligible_count: usize,
    max_instances: usize,
}

impl CloneSlots {
    /// Gives slots to the nodes that `scores` allow, and takes those of the pinned copies.
    fn new(placer: &Placer<'_, '_>, clone: CloneIdx, scores: &NodeScores, pinned_instances: &[PlacedInstance]) -> Self {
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
    fn retain_nodes(&mut self, is_allowed: impl Fn(NodeIdx) -> bool) {
        for node in self.free_by_node.indexes() {
            if self.free_by_node[node] > 0 && !is_allowed(node) {
                self.free_by_node[node] = 0;
                self.eligible_count -= 1;
            }
        }
    }

    fn eligible_node_count(&self) -> usize {
        self.eligible_count
    }

    /// How many more copies can be placed.
    fn remaining(&self) -> usize {
        self.max_instances.saturating_sub(self.total_taken).min(self.free_by_node.iter().sum())
    }

    fn can_take(&self, node: NodeIdx) -> bool {
        self.total_taken < self.max_instances && self.free_by_node[node] > 0
    }

    /// Whether a node has as many copies as an even distribution would give it.
    fn has_fair_share(&self, node: NodeIdx) -> bool {
        self.taken_by_node[node] >= (self.max_instances / self.eligible_count.max(1)).max(1)
    }

    fn free_nodes(&self) -> impl Iterator<Item = NodeIdx> {
        self.free_by_node.indexes().filter(|node| self.free_by_node[*node] > 0)
    }

    /// The scores, with a ban on each node that has no free slot.
    fn ban_taken_nodes(&self, scores: &NodeScores) -> NodeScores {
        scores
            .iter()
            .zip(&self.free_by_node)
            .map(|(score, free)| if *free > 0 { *score } else { Score::NEVER })
            .collect()
    }

    fn take(&mut self, node: NodeIdx) {
        self.free_by_node[node] = self.free_by_node[node].saturating_sub(1);
        self.taken_by_node[node] += 1;
        self.total_taken += 1;
    }

    /// The node for one more copy.
    fn choose_node(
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

/// Makes a container prefer cluster nodes, because no connection into it can be made from a remote node.
fn penalize_remote_hosts(ctx: &PlanContext<'_>, scores: &mut NodeScores) {
    for (node, node_info) in ctx.nodes.iter_enumerated() {
        if node_info.remote_access.is_some() {
            scores[node] += Score::new(-REMOTE_HOST_PENALTY);
        }
    }
}

impl ExistingInstance {
    /// Adds what another claim of the same copy shows. A pinned claim decides the node, else one on an available node.
    fn merge(&mut self, ctx: &PlanContext<'_>, other: Self) {
        let is_newly_pinned = other.pinned_placement.is_some() && self.pinned_placement.is_none();
        if is_newly_pinned || (!ctx.nodes[self.node].is_available() && ctx.nodes[other.node].is_available()) {
            self.node = other.node;
        }
        if is_newly_pinned {
            self.pinned_placement = other.pinned_placement;
        }
        self.is_healthy &= other.is_healthy;
    }
}

/// Whether the copy that a claim belongs to also has a claim on another node.
fn spans_nodes(ctx: &PlanContext<'_>, clone: CloneIdx, live_claim: &LiveClaim<'_>) -> bool {
    let number = live_claim.key.instance.number;
    let mut claims = ctx.clones[clone].members.iter().flat_map(|member| ctx.claims_of(*member, number));
    claims.any(|other| other.node != live_claim.node)
}
