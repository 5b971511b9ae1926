//! Finds the replicas of a clone that already have a node, and which of them must stay there.

use crate::index::{CloneIdx, NodeIdx, ResourceIdx};
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::placer::{PlacedInstance, Placer};
use hafen_model::Reason;
use std::collections::BTreeMap;

/// A replica that already has a node.
pub(super) struct ExistingInstance {
    pub number: u32,
    pub node: NodeIdx,
    pub is_healthy: bool,
    /// The placement to keep if the replica cannot leave its node, for example because it is unmanaged.
    pub immovable_placement: Option<PlacedInstance>,
}

impl ExistingInstance {
    /// Merges `other`, which comes from another claim of the same replica, into this entry. If the nodes differ, the
    /// node that the replica cannot leave wins. Otherwise an available node wins.
    fn merge(&mut self, ctx: &PlanContext<'_>, other: Self) {
        let becomes_immovable = other.immovable_placement.is_some() && self.immovable_placement.is_none();
        if becomes_immovable || (!ctx.nodes[self.node].is_available() && ctx.nodes[other.node].is_available()) {
            self.node = other.node;
        }
        if becomes_immovable {
            self.immovable_placement = other.immovable_placement;
        }
        self.is_healthy &= other.is_healthy;
    }
}

impl Placer<'_, '_> {
    /// The replicas of a clone that have a claim, or an assignment but no claim yet. There is one entry per replica
    /// number.
    pub(super) fn existing_instances(&self, clone: CloneIdx) -> Vec<ExistingInstance> {
        let ctx = self.ctx;
        let clone_info = &ctx.clones[clone];
        let mut instances_by_number: BTreeMap<u32, ExistingInstance> = BTreeMap::new();
        for &member in &clone_info.members {
            for live_claim in &ctx.resources[member].claims {
                let number = live_claim.key.instance.number.unwrap_or(0);
                // A bundle's container may run on a remote node while its connection resource runs on a cluster node.
                // The claim of that connection does not show where the replica runs.
                let is_remote_connection =
                    Some(member) == clone_info.connection && replica_has_claim_elsewhere(ctx, clone, live_claim);
                if is_remote_connection || !clone_info.allows_replica_number(number) {
                    continue;
                }
                let instance = ExistingInstance {
                    number,
                    node: live_claim.node,
                    is_healthy: ctx.nodes[live_claim.node].is_available() && !live_claim.is_ending(),
                    immovable_placement: self.immovable_instance(clone, member, number, live_claim),
                };
                match instances_by_number.get_mut(&number) {
                    Some(known_instance) => known_instance.merge(ctx, instance),
                    None => {
                        instances_by_number.insert(number, instance);
                    }
                }
            }
        }
        self.add_assigned_instances(clone, &mut instances_by_number);
        instances_by_number.into_values().collect()
    }

    /// The placement of a replica that must stay on the node of `live_claim`, for example because `member` is
    /// unmanaged. None: the replica is free to move.
    fn immovable_instance(
        &self,
        clone: CloneIdx,
        member: ResourceIdx,
        number: u32,
        live_claim: &LiveClaim<'_>,
    ) -> Option<PlacedInstance> {
        let is_left_alone = !self.ctx.resources[member].is_managed || self.ctx.nodes[live_claim.node].is_in_maintenance;
        let placement = match self.keep_in_place_if_claim_cannot_end(member, live_claim) {
            Some(placement) => placement,
            None if is_left_alone => PlacedInstance::immovable_on_claimed_node(live_claim, Reason::Unmanaged),
            None => return None,
        };
        let running_member_count = self.count_members_of_immovable_replica(clone, number, live_claim.node);
        Some(PlacedInstance { number: Some(number), running_member_count, ..placement })
    }

    /// How many group members run in a replica that must stay on `node`. Counts from the first member, and ends at a
    /// member that has no claim and may not start.
    fn count_members_of_immovable_replica(&self, clone: CloneIdx, number: u32, node: NodeIdx) -> usize {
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

    /// Adds the replicas that have no claim because they were stopped on their assigned node, for example during a
    /// restart.
    fn add_assigned_instances(&self, clone: CloneIdx, instances_by_number: &mut BTreeMap<u32, ExistingInstance>) {
        let ctx = self.ctx;
        let clone_info = &ctx.clones[clone];
        let Some(&first_member) = clone_info.members.first() else { return };
        let range_start = ctx.instance_id(first_member, None);
        for (id, assignment) in
            ctx.assignment.range(range_start..).take_while(|(id, _)| &id.resource == ctx.resources[first_member].id)
        {
            let Some(number) = id.number else { continue };
            let Some(&node) = ctx.node_indexes.get(&assignment.to.node) else { continue };
            // A replica that never ran on its assigned node may as well start elsewhere.
            let has_run = ctx.log_index_of_stop(first_member, node).is_some();
            if has_run && ctx.nodes[node].is_available() && clone_info.allows_replica_number(number) {
                instances_by_number.entry(number).or_insert(ExistingInstance {
                    number,
                    node,
                    is_healthy: false,
                    immovable_placement: None,
                });
            }
        }
    }
}

/// Whether the replica that a claim belongs to also has a claim on another node.
fn replica_has_claim_elsewhere(ctx: &PlanContext<'_>, clone: CloneIdx, live_claim: &LiveClaim<'_>) -> bool {
    let number = live_claim.key.instance.number;
    let mut claims = ctx.clones[clone].members.iter().flat_map(|member| ctx.claims_of(*member, number));
    claims.any(|other| other.node != live_claim.node)
}
