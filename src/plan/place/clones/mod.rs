//! Places the replicas of a clone.
//!
//! The [`Placer`] must already have placed everything that the clone is colocated with.
//!
//! As in Pacemaker Explained, "Clones": a replica stays on its node if that node is among the best. If there are fewer
//! replicas than nodes, healthy replicas are kept before others. New replicas go to the best nodes, spread evenly. A
//! replica keeps its number as long as it has a claim, whatever `max` becomes; new replicas get the smallest free
//! numbers. The number of a lost replica is used again last, because its start waits until the node is confirmed off.
//!
//! A replica of a group goes only to a node where every member may run.

mod existing;
mod slots;

use crate::index::{CloneIdx, NodeIdx, NodeScores, PlacementUnitIdx, ResourceIdx};
use crate::pacemaker::bundles::penalize_remote_hosts;
use crate::pacemaker::quirks::Quirk;
use crate::place::capacity::CapacityBans;
use crate::place::clones::existing::ExistingInstance;
use crate::place::clones::slots::CloneSlots;
use crate::place::placer::colocation_scores::ColocationFilter;
use crate::place::placer::{PlacedInstance, Placer};
use crate::place::reasons::{reason_for_leaving, reason_for_node};
use crate::place::score::{ScoreSource, add_scores};
use hafen_model::{ExecStatus, Score};
use hafen_state::OperationHistory;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The scores by which the replicas of a clone are distributed.
struct CloneScores {
    /// The node scores of the clone's members, without the effect of colocations.
    without_colocations: NodeScores,
    /// The node scores of the clone's members, with the effect of colocations.
    with_colocations: NodeScores,
    /// What a replica adds to the score of its current node.
    stickiness: Score,
}

impl Placer<'_, '_> {
    /// The node scores of a clone: the sum of its members' scores. A node that is banned for one member is banned for
    /// the whole clone.
    ///
    /// A group member that is banned from every node is left out of the sum, so that the members before it keep running.
    pub fn clone_base_scores(&self, clone: CloneIdx) -> NodeScores {
        let members = &self.ctx.clones[clone].members;
        let Some((first_member, later_members)) = members.split_first() else {
            return NodeScores::filled(Score::NEVER, self.ctx.nodes.len());
        };
        let mut scores = self.base_scores[*first_member].scores.clone();
        let keeps_earlier_members = !self.ctx.quirks.has(Quirk::BannedMemberStopsClonedGroup);
        for &member in later_members {
            let next_scores = add_scores(&scores, &self.base_scores[member].scores);
            if !keeps_earlier_members || self.has_allowed_node(&next_scores) {
                scores = next_scores;
            }
        }
        scores
    }

    /// Chooses the nodes for the replicas of a clone. Returns the replicas in order of number.
    pub fn place_clone(&mut self, unit: PlacementUnitIdx, clone: CloneIdx) -> Vec<PlacedInstance> {
        let clone_info = &self.ctx.clones[clone];
        let Some(&first_member) = clone_info.members.first() else { return Vec::new() };
        let stop_reason = self.ctx.resources[first_member].stop_reason.clone();
        let existing_instances = self.existing_instances(clone);
        let mut instances: Vec<PlacedInstance> =
            existing_instances.iter().filter_map(|instance| instance.immovable_placement.clone()).collect();
        let movable_instances: Vec<&ExistingInstance> =
            existing_instances.iter().filter(|instance| instance.immovable_placement.is_none()).collect();
        if let Some(reason) = stop_reason {
            instances.extend(
                movable_instances
                    .iter()
                    .map(|instance| PlacedInstance::unplaced(Some(instance.number), reason.clone())),
            );
            return instances;
        }
        if !self.ctx.resources[first_member].is_managed {
            return instances;
        }
        let mut own_scores = self.clone_base_scores(clone);
        if (!self.has_allowed_node(&own_scores) || self.has_failed_everywhere(clone, &own_scores))
            && let Some(scores_allowing_start_retry) =
                self.base_scores[first_member].scores_allowing_start_retry.clone()
        {
            own_scores = scores_allowing_start_retry;
        }
        // Mandatory constraints decide which nodes may have a replica. Preferences only decide which of those nodes are
        // chosen first.
        let score_breakdown = self.score_breakdown.take();
        let mandatory_scores = self.add_colocation_scores(unit, own_scores.clone(), ColocationFilter::Mandatory);
        self.score_breakdown = score_breakdown;
        if self.ctx.quirks.has(Quirk::ReplicasScoredSeparately) {
            self.add_promotion_scores(clone, &mut own_scores);
        }
        let scores = CloneScores {
            with_colocations: self.combined_scores(unit, own_scores.clone()),
            without_colocations: own_scores,
            stickiness: self.clone_stickiness(clone),
        };
        let mut slots = CloneSlots::new(self, clone, &mandatory_scores, &instances);
        if self.ctx.uses_capacity {
            slots.retain_nodes(|node| self.has_capacity_for(first_member, node));
        }
        let clone_final_scores = self.final_scores[unit].clone();
        let instances = self.distribute_instances(clone, scores, slots, movable_instances, instances);
        self.final_scores[unit] = clone_final_scores;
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

    /// Whether the clone lacks replicas, and has recently failed on the nodes that are left too. The cause was then not
    /// in the banned nodes, so they are retried even after the first replica has recovered. So they are if
    /// no other node has the data.
    fn has_failed_everywhere(&self, clone: CloneIdx, scores: &NodeScores) -> bool {
        let clone_info = &self.ctx.clones[clone];
        let [member] = clone_info.members[..] else { return false };
        let history = &self.ctx.resources[member].history;
        let has_failed = |record: &OperationHistory| record.fail_count > 0 || record.last_status == ExecStatus::NotRun;
        let has_failed_on = |node| history.iter().any(|(other, record)| *other == node && has_failed(record));
        let (ctx, name) = (self.ctx, self.ctx.resources[member].id);
        let lacks_writes = |node: NodeIdx| {
            ctx.spec.files.tracks_replicas(name) && ctx.state.may_lack_writes(ctx.spec, name, ctx.nodes[node].id)
        };
        self.allowed_nodes(scores).all(|node| has_failed_on(node) || lacks_writes(node))
            && self.allowed_nodes(scores).count() < clone_info.max_instances
            && !self.ctx.quirks.has(Quirk::FailureThresholdIsFinal)
    }

    /// The stickiness of one replica: the sum over its members. The resource inside a bundle's container is left out,
    /// because it sticks to the container and not to the node.
    fn clone_stickiness(&self, clone: CloneIdx) -> Score {
        let clone_info = &self.ctx.clones[clone];
        let members = clone_info.members.iter().filter(|member| Some(**member) != clone_info.resource_inside_container);
        Score::new(members.map(|member| i64::from(self.ctx.resources[*member].spec.stickiness)).sum())
    }

    /// The node scores for the next replica to be placed, without its stickiness.
    fn scores_for_next_instance(&mut self, clone: CloneIdx, scores: &CloneScores, slots: &CloneSlots) -> NodeScores {
        let unit = self.ctx.placement_unit_of[self.ctx.clones[clone].members[0]];
        if self.ctx.quirks.has(Quirk::ReplicasScoredSeparately) && !self.is_interleaved_and_anti_colocated(unit) {
            return self.rescore_free_nodes(unit, slots.ban_nodes_without_free_slot(&scores.without_colocations));
        }
        scores.with_colocations.clone()
    }

    /// Places all replicas for which the scores decide: those that stay, those that move, and new ones. `instances`
    /// holds the replicas that cannot leave their nodes, and the result includes them.
    fn distribute_instances(
        &mut self,
        clone: CloneIdx,
        mut scores: CloneScores,
        mut slots: CloneSlots,
        mut movable_instances: Vec<&ExistingInstance>,
        mut instances: Vec<PlacedInstance>,
    ) -> Vec<PlacedInstance> {
        let ctx = self.ctx;
        let clone_info = &ctx.clones[clone];
        let unit = ctx.placement_unit_of[clone_info.members[0]];
        let lost_count = self.lost_replica_numbers(clone).len();
        if clone_info.max_instances < slots.eligible_node_count() + lost_count
            && !ctx.quirks.has(Quirk::ReplicasScoredSeparately)
        {
            self.add_promotion_scores(clone, &mut scores.with_colocations);
        }
        for node in instances.iter().filter_map(|instance| instance.node) {
            for &member in &clone_info.members {
                self.add_to_node_load(member, node);
            }
        }
        if self.is_explained(unit) {
            let mut deltas = ctx.zero_scores();
            for instance in &movable_instances {
                deltas[instance.node] = scores.stickiness;
            }
            self.record_score_deltas(unit, &deltas, &ScoreSource::Stickiness);
        }

        movable_instances.sort_by_key(|instance| {
            (Reverse(instance.is_healthy), Reverse(scores.with_colocations[instance.node]), instance.number)
        });
        let mut displaced_instances = Vec::new();
        for &instance in &movable_instances {
            if self.should_stay(clone, instance, &scores, &slots) {
                instances.push(self.place_instance(clone, instance.number, instance.node, &mut slots));
            } else {
                displaced_instances.push(instance);
            }
        }
        self.place_remaining_instances(clone, &scores, &mut slots, &displaced_instances, &mut instances);
        self.count_load_of_unplaced_connections(clone, &instances);

        instances.sort_by_key(|instance| {
            let placement_position = movable_instances.iter().position(|ranked| Some(ranked.number) == instance.number);
            (placement_position.unwrap_or(movable_instances.len()), instance.number)
        });
        self.replica_nodes_in_placement_order[unit] = instances.iter().filter_map(|instance| instance.node).collect();
        instances.sort_by_key(|instance| instance.number);
        instances
    }

    /// Whether a replica keeps its node, given the replicas that were placed before it.
    fn should_stay(
        &self,
        clone: CloneIdx,
        instance: &ExistingInstance,
        scores: &CloneScores,
        slots: &CloneSlots,
    ) -> bool {
        let clone_info = &self.ctx.clones[clone];
        // A failed replica of a globally unique clone goes to the best node, like a new one. Replicas of an anonymous
        // clone are interchangeable, so a failed one may stay.
        if !instance.is_healthy && clone_info.spec.globally_unique {
            return false;
        }
        if self.ctx.uses_capacity && !self.has_capacity_for(clone_info.members[0], instance.node) {
            return false;
        }
        if !slots.can_take(instance.node) || slots.has_even_share_of_replicas(instance.node) {
            return false;
        }
        let current_score = scores.with_colocations[instance.node] + scores.stickiness;
        let better_node_count =
            slots.free_nodes().filter(|node| scores.with_colocations[*node] > current_score).count();
        // Pacemaker moves a replica whenever a better node is free. If every node has a replica, such moves would only
        // renumber the replicas, so this rule applies only with spare nodes.
        if self.ctx.quirks.has(Quirk::ReplicasScoredSeparately) && self.has_more_nodes_than_replicas(clone) {
            return better_node_count == 0;
        }
        // The replica leaves its node only if there are at least as many free nodes with a better score as replicas
        // that still need a node. Otherwise another replica would just take its place.
        better_node_count < slots.placeable_replica_count()
    }

    /// The numbers of the interchangeable replicas that have a claim on a node that must be proven off, or that cannot
    /// run their agent.
    fn lost_replica_numbers(&self, clone: CloneIdx) -> BTreeSet<u32> {
        let ctx = self.ctx;
        let clone_info = &ctx.clones[clone];
        if clone_info.spec.globally_unique || ctx.quirks.has(Quirk::AssumesPendingActionsSucceed) {
            return BTreeSet::new();
        }
        let claims = clone_info.members.iter().flat_map(|member| &ctx.resources[*member].claims);
        let lost_claims = claims.filter(|live_claim| {
            ctx.nodes[live_claim.node].is_unclean() || ctx.state.was_agent_not_run(live_claim.key)
        });
        lost_claims.filter_map(|live_claim| live_claim.key.instance.number).collect()
    }

    /// The numbers of the replicas that still need a node, in the order in which they choose one.
    fn remaining_replica_numbers(
        &self,
        clone: CloneIdx,
        slots: &CloneSlots,
        displaced_instances: &[&ExistingInstance],
        instances: &[PlacedInstance],
    ) -> Vec<u32> {
        let lost_numbers = self.lost_replica_numbers(clone);
        let displaced_numbers = Vec::from_iter(displaced_instances.iter().map(|instance| instance.number));
        let mut used_numbers: BTreeSet<u32> = instances.iter().filter_map(|instance| instance.number).collect();
        used_numbers.extend(&displaced_numbers);
        let new_count = self.ctx.clones[clone].max_instances.saturating_sub(used_numbers.len());
        let free_numbers = (0..=u32::MAX).filter(|number| !used_numbers.contains(number));

        let mut numbers = Vec::new();
        numbers.extend(displaced_numbers.iter().filter(|number| !lost_numbers.contains(number)));
        numbers.extend(free_numbers.take(new_count.min(slots.placeable_replica_count())));
        numbers.extend(displaced_numbers.iter().filter(|number| lost_numbers.contains(number)));
        numbers
    }

    /// Finds nodes for the replicas that do not stay, and for new replicas.
    fn place_remaining_instances(
        &mut self,
        clone: CloneIdx,
        scores: &CloneScores,
        slots: &mut CloneSlots,
        displaced_instances: &[&ExistingInstance],
        instances: &mut Vec<PlacedInstance>,
    ) {
        let ctx = self.ctx;
        let previous_nodes: BTreeMap<u32, NodeIdx> =
            displaced_instances.iter().map(|instance| (instance.number, instance.node)).collect();
        for number in self.remaining_replica_numbers(clone, slots, displaced_instances, instances) {
            let current_node = previous_nodes.get(&number).copied();
            let mut instance_scores = self.scores_for_next_instance(clone, scores, slots);
            if let Some(current_node) = current_node {
                instance_scores[current_node] += scores.stickiness;
                if ctx.quirks.has(Quirk::ReplicasScoredSeparately) && self.has_more_nodes_than_replicas(clone) {
                    let other_nodes = previous_nodes.values().copied().filter(|node| *node != current_node);
                    self.subtract_promotion_scores(clone, other_nodes, &mut instance_scores);
                }
            }
            if ctx.clones[clone].connection.is_some() {
                penalize_remote_hosts(ctx, &mut instance_scores);
            }
            if slots.placeable_replica_count() > 0
                && let Some(node) = self.choose_node_for_instance(clone, &instance_scores, current_node, slots)
            {
                instances.push(self.place_instance(clone, number, node, slots));
            } else if let Some(current_node) = current_node {
                let reason = reason_for_leaving(ctx, ctx.clones[clone].members[0], current_node);
                instances.push(PlacedInstance::unplaced(Some(number), reason));
            }
        }
    }

    /// Adds each node's promotion score to `scores`. If a clone has fewer replicas than nodes, the replicas then prefer
    /// nodes where they can be promoted.
    pub fn add_promotion_scores(&self, clone: CloneIdx, scores: &mut NodeScores) {
        let clone_info = &self.ctx.clones[clone];
        if clone_info.bundle.is_none() && clone_info.spec.promotable.is_some() {
            for (node, score) in scores.iter_enumerated_mut() {
                *score += self.promotion_attribute(clone, node, None).unwrap_or(Score::ZERO).max(Score::ZERO);
            }
        }
    }

    /// The node for one more replica. If resources use capacity, the node must have room for it.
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
        let unit = self.ctx.placement_unit_of[self.ctx.clones[clone].members[0]];
        let scores = slots.ban_nodes_without_free_slot(scores);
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

    /// Places one replica on `node`. For a cloned group, the replica ends before the first member that may not run
    /// there.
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
        // The first member needs no check, because only nodes where it may run are chosen.
        let mut running_member_count =
            1 + members[1..].iter().take_while(|member| self.may_run_on(**member, node)).count();
        let connection_node = match clone_info.connection {
            Some(connection) if ctx.nodes[node].remote_node_access.is_some() => {
                self.connection_node_for(connection, number)
            }
            Some(_) | None => None,
        };
        for (position, &member) in members[..running_member_count].iter().enumerate() {
            if Some(member) == clone_info.resource_inside_container {
                continue;
            }
            if position > 0 && ctx.uses_capacity && !self.has_capacity_for(member, node) {
                running_member_count = position;
                break;
            }
            // For Pacemaker, an unmanaged member adds no load to a node where it does not run.
            let member_info = &ctx.resources[member];
            if ctx.quirks.has(Quirk::GroupsMayStartPartially)
                && !member_info.is_managed
                && member_info.claim_on(node).is_none()
            {
                continue;
            }
            let host = if Some(member) == clone_info.connection { connection_node.unwrap_or(node) } else { node };
            self.add_to_node_load(member, host);
        }
        let claims = &ctx.resources[members[0]].claims;
        let live_claim = claims.iter().find(|live_claim| live_claim.key.instance.number == Some(number));
        let reason = reason_for_node(ctx, members[0], live_claim, node);
        PlacedInstance { running_member_count, connection_node, ..PlacedInstance::on_node(Some(number), node, reason) }
    }

    /// Whether a group member may run on `node`, without regard to colocations. A failed start that is due for a retry
    /// does not ban the node.
    fn may_run_on(&self, member: ResourceIdx, node: NodeIdx) -> bool {
        let base_scores = &self.base_scores[member];
        let retry_score = base_scores.scores_allowing_start_retry.as_ref().map_or(Score::NEVER, |scores| scores[node]);
        self.ctx.resources[member].stop_reason.is_none()
            && self.ctx.score_allows_placement(base_scores.scores[node].max(retry_score))
    }
}
