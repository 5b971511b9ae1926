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
use crate::place::context::{LiveClaim, PlacementUnit, PlanContext};
use crate::place::placer::{ColocationFilter, PlacedInstance, Placer, add_scores};
use crate::place::score::ScoreSource;
use hafen_model::{Reason, Score};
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
        let scores = self.base_scores[*first_member].scores.clone();
        let keeps_earlier_members = self.ctx.state.is_from_live_cluster();
        later_members.iter().fold(scores, |scores, member| {
            let next_scores = add_scores(&scores, &self.base_scores[*member].scores);
            if keeps_earlier_members && !self.has_allowed_node(&next_scores) { scores } else { next_scores }
        })
    }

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
            instances.extend(unpinned.iter().map(|existing| unplaced_instance(existing.number, reason.clone())));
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
        // Limits decide which nodes may have a copy. Wishes, also those of others, only order these nodes.
        let trace = self.trace.take();
        let mandatory_scores = self.add_primary_scores(unit, own_scores.clone(), ColocationFilter::Mandatory);
        self.trace = trace;
        if self.ctx.quirks.has(Quirk::PerInstanceScores) {
            self.add_promotion_scores(clone, &mut own_scores);
        }
        let scores = self.combined_scores(unit, own_scores.clone());
        let mut slots = CloneSlots::new(self, clone, &mandatory_scores, &instances);
        if self.ctx.uses_capacity {
            slots.retain_nodes(|node| self.has_capacity_for(first_member, node));
        }
        let saved_scores = self.final_scores[unit].clone();
        let instances = self.distribute_instances(clone, (own_scores, scores), slots, unpinned, instances);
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

    /// The scores for one more copy. For Pacemaker, a colocation that would leave no free node does not count, so they
    /// depend on the nodes that are taken.
    fn scores_for_next_instance(
        &mut self,
        unit: UnitIdx,
        own_scores: &NodeScores,
        scores: &NodeScores,
        slots: &CloneSlots,
    ) -> NodeScores {
        if !self.ctx.quirks.has(Quirk::PerInstanceScores) || self.avoids_single_instance(unit) {
            return scores.clone();
        }
        let free_node_scores = own_scores
            .iter_enumerated()
            .map(|(node, own_scores)| if slots.free_by_node[node] > 0 { *own_scores } else { Score::NEVER });
        let trace = self.trace.take();
        let scores = self.combined_scores(unit, free_node_scores.collect());
        self.trace = trace;
        scores
            .into_iter()
            .map(|score| if self.ctx.score_allows_placement(score) { score } else { Score::NEVER })
            .collect()
    }

    /// An interleaved clone that must stay apart from another clone avoids the same node with all its copies.
    fn avoids_single_instance(&self, unit: UnitIdx) -> bool {
        let units = &self.ctx.units;
        let mut colocations = self.primary_edges[unit].iter().map(|edge| &self.colocations[*edge]);
        matches!(units[unit], PlacementUnit::Clone(clone) if self.ctx.clones[clone].spec.interleave)
            && colocations.any(|colocation| {
                colocation.score.is_never()
                    && colocation.dependant_role.is_none()
                    && matches!(units[colocation.primary], PlacementUnit::Clone(_))
            })
    }

    /// For Pacemaker, the promotion score of a node that runs a copy attracts no other copy.
    fn remove_attraction(&self, clone: CloneIdx, other_nodes: impl Iterator<Item = NodeIdx>, scores: &mut NodeScores) {
        if self.ctx.quirks.has(Quirk::PerInstanceScores) && self.has_spare_nodes(clone) {
            let mut attraction = NodeScores::filled(Score::ZERO, scores.len());
            self.add_promotion_scores(clone, &mut attraction);
            other_nodes
                .filter(|node| !attraction[*node].is_infinite())
                .for_each(|node| scores[node] += -attraction[node]);
        }
    }

    fn distribute_instances(
        &mut self,
        clone: CloneIdx,
        (own_scores, mut scores): (NodeScores, NodeScores),
        mut slots: CloneSlots,
        mut existing: Vec<&ExistingInstance>,
        mut instances: Vec<PlacedInstance>,
    ) -> Vec<PlacedInstance> {
        let clone_info = &self.ctx.clones[clone];
        let members = clone_info.members.clone();
        // A resource inside a container sticks to the container, not to the node.
        let sticky_members = members.iter().filter(|member| Some(**member) != clone_info.inner_resource);
        let stickiness =
            Score::new(sticky_members.map(|member| i64::from(self.ctx.resources[*member].spec.stickiness)).sum());
        if clone_info.max_instances < slots.eligible_node_count() && !self.ctx.quirks.has(Quirk::PerInstanceScores) {
            self.add_promotion_scores(clone, &mut scores);
        }
        for instance in instances.iter().filter(|instance| instance.is_pinned) {
            if let Some(node) = instance.node {
                members.iter().for_each(|member| self.account_instance(*member, node));
            }
        }
        if let (Some(first_member), true) = (members.first(), self.trace.is_some()) {
            let mut stickiness_deltas = NodeScores::filled(Score::ZERO, scores.len());
            existing.iter().for_each(|instance| stickiness_deltas[instance.node] = stickiness);
            self.trace_deltas(self.ctx.unit_of_resource[*first_member], &stickiness_deltas, &ScoreSource::Stickiness);
        }
        existing.sort_by_key(|entry| {
            (std::cmp::Reverse(entry.is_healthy), std::cmp::Reverse(scores[entry.node]), entry.number)
        });
        let ranked_numbers: Vec<u32> = existing.iter().map(|instance| instance.number).collect();
        let mut displaced = Vec::new();
        let fair_share = (clone_info.max_instances / slots.eligible_node_count().max(1)).max(1);
        for instance in existing {
            // A better score alone moves a copy only if the better nodes can take all copies that are still to be
            // placed.
            let current_score = scores[instance.node] + stickiness;
            let better_node_count =
                scores.indexes().filter(|node| slots.free_by_node[*node] > 0 && scores[*node] > current_score).count();
            let is_crowded = slots.taken_by_node[instance.node] >= fair_share;
            let has_capacity = !self.ctx.uses_capacity || self.has_capacity_for(members[0], instance.node);
            // A failed copy goes to the best node like a new one. Copies of an anonymous clone are interchangeable, so
            // there a failed copy may stay.
            let may_stay = instance.is_healthy || !clone_info.spec.globally_unique;
            // For Pacemaker, each copy asks for itself. Where every node has a copy, that would only renumber them.
            let decides_alone = self.ctx.quirks.has(Quirk::PerInstanceScores) && self.has_spare_nodes(clone);
            let has_no_better_node = if decides_alone {
                better_node_count == 0
            } else {
                better_node_count < slots.remaining(clone_info.max_instances)
            };
            let should_stay = may_stay
                && has_capacity
                && slots.has_free_slot(clone_info.max_instances, instance.node)
                && !is_crowded
                && has_no_better_node;
            if should_stay {
                instances.push(self.place_instance(clone, instance.number, instance.node, &mut slots));
            } else {
                displaced.push(instance);
            }
        }
        let mut used_numbers: BTreeSet<u32> = instances.iter().filter_map(|instance| instance.number).collect();
        used_numbers.extend(displaced.iter().map(|instance| instance.number));
        let previous_nodes: BTreeMap<u32, NodeIdx> =
            displaced.iter().map(|instance| (instance.number, instance.node)).collect();
        let mut pending_numbers: Vec<u32> = displaced.iter().map(|instance| instance.number).collect();
        pending_numbers.extend(
            (0..=u32::MAX)
                .filter(|number| !used_numbers.contains(number))
                .take(slots.remaining(clone_info.max_instances)),
        );
        for number in pending_numbers {
            let current_node = previous_nodes.get(&number).copied();
            let mut instance_scores =
                self.scores_for_next_instance(self.ctx.unit_of_resource[members[0]], &own_scores, &scores, &slots);
            if let Some(current_node) = current_node {
                instance_scores[current_node] += stickiness;
                self.remove_attraction(
                    clone,
                    previous_nodes.values().copied().filter(|node| *node != current_node),
                    &mut instance_scores,
                );
            }
            if clone_info.connection.is_some() {
                // No connection can be made from a remote node, so the container prefers a cluster node.
                for (score, _) in instance_scores
                    .iter_mut()
                    .zip(&self.ctx.nodes)
                    .filter(|(_, node_info)| node_info.remote_access.is_some())
                {
                    *score += Score::new(-REMOTE_HOST_PENALTY);
                }
            }
            let chosen_node = (slots.remaining(clone_info.max_instances) > 0)
                .then(|| self.choose_node_for_instance(clone, &instance_scores, current_node, &slots))
                .flatten();
            match chosen_node {
                Some(node) => instances.push(self.place_instance(clone, number, node, &mut slots)),
                None => {
                    if let Some(node) = previous_nodes.get(&number) {
                        instances.push(unplaced_instance(number, self.departure_reason(members[0], *node)));
                    }
                }
            }
        }
        self.reserve_connections(clone, &instances);
        let rank_of = |instance: &PlacedInstance| {
            ranked_numbers.iter().position(|number| Some(*number) == instance.number).unwrap_or(ranked_numbers.len())
        };
        instances.sort_by_key(|instance| (rank_of(instance), instance.number));
        let unit = self.ctx.unit_of_resource[members[0]];
        self.clone_node_order[unit] = instances.iter().filter_map(|instance| instance.node).collect();
        instances.sort_by_key(|instance| instance.number);
        instances
    }

    /// Adds the promotion scores, so that they attract the copies if there are fewer of these than nodes.
    fn add_promotion_scores(&self, clone: CloneIdx, scores: &mut NodeScores) {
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
        own_scores: &NodeScores,
        current_node: Option<NodeIdx>,
        slots: &CloneSlots,
    ) -> Option<NodeIdx> {
        let Some(first_member) = self.ctx.clones[clone].members.first().filter(|_| self.ctx.uses_capacity) else {
            return slots.choose_node(self, own_scores, current_node);
        };
        let score_if_free = |node: NodeIdx| if slots.free_by_node[node] > 0 { own_scores[node] } else { Score::NEVER };
        let own_scores: NodeScores = own_scores.indexes().map(score_if_free).collect();
        let (deltas, emptiest_node) = self.capacity_bans(self.ctx.unit_of_resource[*first_member], &own_scores);
        let own_scores = add_scores(&own_scores, &deltas);
        let chosen_node =
            slots.choose_node(self, &own_scores, current_node).filter(|node| !deltas[*node].is_never())?;
        emptiest_node
            .filter(|emptiest_node| own_scores[*emptiest_node] == own_scores[chosen_node])
            .or(Some(chosen_node))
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
        let members = self.ctx.clones[clone].members.clone();
        let may_run = |member: &&ResourceIdx| {
            let resource_info = &self.ctx.resources[**member];
            let base_scores = &self.base_scores[**member];
            let score = base_scores.scores[node]
                .max(base_scores.retry_scores.as_ref().map_or(Score::NEVER, |retry_scores| retry_scores[node]));
            resource_info.stop_reason.is_none() && self.ctx.score_allows_placement(score)
        };
        // The node was chosen because the first member may run there.
        let mut running_members = 1 + members.iter().skip(1).take_while(may_run).count();
        let connection = self.ctx.clones[clone].connection.filter(|_| self.ctx.nodes[node].remote_access.is_some());
        let connection_node = connection.and_then(|connection| self.connection_node_for(connection, number));
        let clone_info = &self.ctx.clones[clone];
        for (position, member) in members
            .iter()
            .take(running_members)
            .enumerate()
            .filter(|(_, member)| Some(**member) != clone_info.inner_resource)
        {
            if position > 0 && self.ctx.uses_capacity && !self.has_capacity_for(*member, node) {
                running_members = position;
                break;
            }
            let connection_host = connection_node.filter(|_| Some(*member) == clone_info.connection);
            // For Pacemaker, an unmanaged member takes no place where it does not run.
            let resource_info = &self.ctx.resources[*member];
            if resource_info.is_managed
                || !self.ctx.quirks.has(Quirk::PartialGroups)
                || resource_info.claims.iter().any(|live_claim| live_claim.node == node)
            {
                self.account_instance(*member, connection_host.unwrap_or(node));
            }
        }
        let reason = self.instance_reason(members[0], number, node);
        PlacedInstance {
            number: Some(number),
            node: Some(node),
            running_members,
            is_promoted: false,
            reason,
            is_pinned: false,
            connection_node,
        }
    }

    /// The cluster node that connects to a container on a remote node: the one that is connected already, else one with
    /// few instances.
    fn connection_node_for(&self, connection: ResourceIdx, number: u32) -> Option<NodeIdx> {
        let ctx = self.ctx;
        let can_connect = |node: &NodeIdx| ctx.nodes[*node].is_available() && ctx.nodes[*node].remote_access.is_none();
        let current_node = ctx
            .claims_of(connection, Some(number))
            .iter()
            .map(|live_claim| live_claim.node)
            .find(|node| can_connect(node));
        let scores = NodeScores::filled(Score::ZERO, ctx.nodes.len());
        current_node
            .or_else(|| scores.indexes().filter(can_connect).min_by(|a, b| self.compare_nodes(*a, *b, &scores, None)))
    }

    fn instance_reason(&self, first_member: ResourceIdx, number: u32, node: NodeIdx) -> Reason {
        let claims = &self.ctx.resources[first_member].claims;
        match claims.iter().find(|live_claim| live_claim.key.instance.number == Some(number)) {
            None => Reason::Placed,
            Some(live_claim) if live_claim.node == node && live_claim.claim.failure.is_some() => {
                Reason::Recover { node: self.ctx.nodes[node].id.clone() }
            }
            Some(live_claim) if live_claim.node == node => Reason::InPlace,
            Some(live_claim) => self.departure_reason(first_member, live_claim.node),
        }
    }

    /// Copies with a claim, or with an assignment but no claim yet. One entry per number.
    fn existing_instances(&self, clone: CloneIdx) -> Vec<ExistingInstance> {
        let ctx = self.ctx;
        let clone_info = &ctx.clones[clone];
        let mut existing: BTreeMap<u32, ExistingInstance> = BTreeMap::new();
        let is_remote_connection = |member: ResourceIdx, live_claim: &LiveClaim<'_>| {
            let claims =
                clone_info.members.iter().flat_map(|sibling| ctx.claims_of(*sibling, live_claim.key.instance.number));
            Some(member) == clone_info.connection && claims.into_iter().any(|other| other.node != live_claim.node)
        };
        for &member in &clone_info.members {
            for live_claim in
                ctx.resources[member].claims.iter().filter(|live_claim| !is_remote_connection(member, live_claim))
            {
                let number = live_claim.key.instance.number.unwrap_or(0);
                if clone_info.spec.globally_unique && number as usize >= clone_info.max_instances {
                    continue;
                }
                let is_left_alone = !ctx.resources[member].is_managed || ctx.nodes[live_claim.node].in_maintenance;
                let mut pinned_placement = self.pin_for_claim(member, live_claim).or_else(|| {
                    let is_promoted = live_claim.claim.role == hafen_model::Role::Promoted;
                    let reason = Reason::Unmanaged;
                    let running_members = clone_info.members.len();
                    is_left_alone.then_some(PlacedInstance {
                        number: None,
                        node: Some(live_claim.node),
                        running_members,
                        is_promoted,
                        reason,
                        is_pinned: true,
                        connection_node: None,
                    })
                });
                if let Some(instance) = pinned_placement.as_mut() {
                    instance.number = Some(number);
                    instance.running_members = self.pinned_running_members(clone, number, live_claim.node);
                }
                let is_available = ctx.nodes[live_claim.node].is_available();
                let is_healthy = is_available && !live_claim.is_ending();
                existing
                    .entry(number)
                    .and_modify(|entry| {
                        if (pinned_placement.is_some() && entry.pinned_placement.is_none())
                            || (!ctx.nodes[entry.node].is_available() && is_available)
                        {
                            entry.node = live_claim.node;
                        }
                        entry.is_healthy &= is_healthy;
                        entry.pinned_placement = entry.pinned_placement.take().or(pinned_placement.clone());
                    })
                    .or_insert(ExistingInstance { number, node: live_claim.node, is_healthy, pinned_placement });
            }
        }
        self.add_assigned_instances(clone, &mut existing);
        existing.into_values().collect()
    }

    /// How many members of a pinned copy run: those with a claim, and those that may still start.
    fn pinned_running_members(&self, clone: CloneIdx, number: u32, node: NodeIdx) -> usize {
        let members = &self.ctx.clones[clone].members;
        let counts_as_running = |member: &&ResourceIdx| {
            let resource_info = &self.ctx.resources[**member];
            let has_claim = resource_info
                .claims
                .iter()
                .any(|live_claim| live_claim.node == node && live_claim.key.instance.number == Some(number));
            let may_start = resource_info.is_managed
                && resource_info.stop_reason.is_none()
                && self.ctx.score_allows_placement(self.base_scores[**member].scores[node]);
            has_claim || may_start
        };
        members.iter().take_while(counts_as_running).count()
    }

    fn add_assigned_instances(&self, clone: CloneIdx, existing: &mut BTreeMap<u32, ExistingInstance>) {
        let ctx = self.ctx;
        let clone_info = &ctx.clones[clone];
        let Some(&first_member) = clone_info.members.first() else { return };
        let range_start = hafen_model::InstanceId { resource: ctx.resources[first_member].id.clone(), number: None };
        for (id, assignment) in
            ctx.assignment.range(range_start..).take_while(|(id, _)| &id.resource == ctx.resources[first_member].id)
        {
            let (Some(number), Some(&node)) = (id.number, ctx.node_indexes.get(&assignment.to.node)) else { continue };
            // A copy that never ran there may as well start elsewhere.
            let has_run = ctx.stopped_at(first_member, node).is_some();
            if has_run
                && ctx.nodes[node].is_available()
                && !(clone_info.spec.globally_unique && number as usize >= clone_info.max_instances)
            {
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

fn unplaced_instance(number: u32, reason: Reason) -> PlacedInstance {
    PlacedInstance {
        number: Some(number),
        node: None,
        running_members: 0,
        is_promoted: false,
        reason,
        is_pinned: false,
        connection_node: None,
    }
}

/// How many copies each node can still take.
struct CloneSlots {
    free_by_node: IndexVec<NodeIdx, usize>,
    taken_by_node: IndexVec<NodeIdx, usize>,
    total_taken: usize,
    eligible_count: usize,
}

impl CloneSlots {
    fn new(placer: &Placer<'_, '_>, clone: CloneIdx, scores: &NodeScores, pinned_instances: &[PlacedInstance]) -> Self {
        let ctx: &PlanContext<'_> = placer.ctx;
        let per_node = ctx.clones[clone].max_per_node;
        let is_eligible = |node: NodeIdx| ctx.nodes[node].is_available() && ctx.score_allows_placement(scores[node]);
        let mut slots = Self {
            free_by_node: scores.indexes().map(|node| if is_eligible(node) { per_node } else { 0 }).collect(),
            taken_by_node: IndexVec::filled(0, scores.len()),
            total_taken: 0,
            eligible_count: scores.indexes().filter(|node| is_eligible(*node)).count(),
        };
        pinned_instances.iter().filter_map(|instance| instance.node).for_each(|node| slots.take(node));
        slots
    }

    /// Excludes the nodes for which `may` is false.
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
    fn remaining(&self, max_instances: usize) -> usize {
        max_instances.saturating_sub(self.total_taken).min(self.free_by_node.iter().sum())
    }

    fn has_free_slot(&self, max_instances: usize, node: NodeIdx) -> bool {
        self.total_taken < max_instances && self.free_by_node[node] > 0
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
        let is_candidate = |node: &NodeIdx| {
            self.free_by_node[*node] > 0
                && (!placer.ctx.quirks.has(Quirk::PerInstanceScores) || !scores[*node].is_never())
        };
        scores.indexes().filter(is_candidate).min_by(|a, b| placer.compare_nodes(*a, *b, scores, current_node))
    }
}
