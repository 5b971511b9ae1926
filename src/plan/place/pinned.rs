//! Decides which instances stay where they are, whatever the scores say.
//!
//! These are instances that may not be touched, instances whose claim nothing can end, and instances that wait for the
//! next try of a failed live migration. This module also finds the home node of a resource that has moved, was moved by
//! hand, or failed to move.
//!
//! Input: the claims of a plain resource, or one claim of a clone. Output: the copy that is kept, and why; None: the
//! scores decide.

use crate::index::{NodeIdx, NodeScores, ResourceIdx, UnitIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext, ResourceInfo};
use crate::place::nodes::{FenceMethod, UnavailableReason};
use crate::place::placer::{PlacedInstance, Placer};
use crate::place::score::{ScoreSource, has_other_eligible_node, sticky_node, visit_score_parts};
use hafen_model::{ActionKind, ExecStatus, FenceWhen, MultipleActive, Reason, Role, Score};
use hafen_state::{OverrideKind, Phase, SECTIONS_LEVEL};

impl ResourceInfo<'_> {
    /// Whether the resource can migrate live, and the log knows how to handle a failed migration (`state::migration`).
    pub fn can_migrate_live(&self, ctx: &PlanContext<'_>) -> bool {
        let is_supported = ctx.state.feature_level >= SECTIONS_LEVEL && !ctx.quirks.has(Quirk::MigrationAsMove);
        is_supported && self.spec.migratable && self.clone.is_none()
    }
}

impl PlanContext<'_> {
    /// Whether to ignore a ban that comes only from a failed live migration. It is ignored if the resource runs on no
    /// other node, because a failed migration is no reason to leave a resource stopped.
    pub fn is_ban_waived(&self, resource: ResourceIdx, node: NodeIdx, source: &ScoreSource<'_>) -> bool {
        let resource_info = &self.resources[resource];
        let had_failed_migration = || {
            resource_info.history.iter().any(|(record_node, record)| *record_node == node && record.is_migration_ban())
        };
        matches!(source, ScoreSource::StartFailed { .. } | ScoreSource::FailureThreshold(_))
            && resource_info.can_migrate_live(self)
            && !resource_info.claims.iter().any(|live_claim| live_claim.node != node && self.may_still_run(live_claim))
            && had_failed_migration()
    }

    /// Whether the instance runs on a clean node, or a check after a failed migration is about to tell.
    fn may_still_run(&self, live_claim: &LiveClaim<'_>) -> bool {
        let awaits_check = || self.state.needs_source_probe(live_claim.key);
        !self.nodes[live_claim.node].is_unclean() && (live_claim.claim.is_running() || awaits_check())
    }

    /// The home node of a plain resource, if it is not the one that its claims or its assignment suggest.
    ///
    /// Of several claims, the one that runs counts while the others end. A node where the resource failed to start or
    /// to arrive never was its home: then home is the node where it was stopped for that move.
    fn effective_current_node(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        let resource_info = &self.resources[resource];
        if self.state.feature_level < SECTIONS_LEVEL
            || self.quirks.has(Quirk::StickyOnlyWhileActive)
            || resource_info.clone.is_some()
            || !resource_info.is_managed
        {
            return None;
        }
        let is_start_or_arrival = |action| matches!(action, ActionKind::Start | ActionKind::MigrateFrom);
        match resource_info.claims.as_slice() {
            [only_claim]
                if only_claim.claim.failure.as_ref().is_some_and(|failure| is_start_or_arrival(failure.action)) =>
            {
                // A node where its last start failed too is not its home.
                let ran_cleanly = |node: NodeIdx| {
                    let mut records = resource_info.history.iter().filter(|(record_node, _)| *record_node == node);
                    records.any(|(_, record)| record.fail_count == 0 && record.last_status == ExecStatus::Exited(0))
                };
                let previous_nodes = self.nodes.indexes().filter(|node| *node != only_claim.node && ran_cleanly(*node));
                previous_nodes
                    .filter_map(|node| Some((self.stopped_at(resource, node)?, node)))
                    .max()
                    .map(|(_, node)| node)
            }
            claims @ [_, _, ..] if resource_info.can_migrate_live(self) => {
                if let Some(source) = claims.iter().find(|live_claim| self.state.needs_source_probe(live_claim.key)) {
                    return Some(source.node);
                }
                let mut healthy_claims = claims.iter().filter(|live_claim| !live_claim.is_ending());
                healthy_claims
                    .next()
                    .filter(|live_claim| live_claim.claim.is_running() && healthy_claims.next().is_none())
                    .map(|live_claim| live_claim.node)
            }
            [] | [_] | [_, _, ..] => None,
        }
    }
}

impl Placer<'_, '_> {
    /// Keeps a plain resource where it is if it may not be touched.
    pub fn pinned_placement(&self, resource: ResourceIdx) -> Option<PlacedInstance> {
        let resource_info = &self.ctx.resources[resource];
        let pinned_at = |node, reason| PlacedInstance {
            number: None,
            node,
            running_members: 1,
            is_promoted: false,
            reason,
            is_pinned: true,
            connection_node: None,
        };
        let lasting_claims =
            resource_info.claims.iter().filter(|live_claim| !self.is_migrating_away(resource, live_claim));
        if let Some(instance) = lasting_claims.clone().find_map(|live_claim| self.pin_for_claim(resource, live_claim)) {
            return Some(instance);
        }
        let current_node = lasting_claims.map(|live_claim| live_claim.node).next();
        let assigned_node = || {
            let assignment = self.ctx.assignment.get(&self.ctx.primitive_instance(resource))?;
            self.ctx.node_indexes.get(&assignment.to.node).copied()
        };
        let in_maintenance = current_node.is_some_and(|node| self.ctx.nodes[node].in_maintenance)
            || self.ctx.is_frozen_by_maintenance(resource);
        if !resource_info.is_managed || in_maintenance {
            return Some(pinned_at(current_node.or_else(assigned_node), Reason::Unmanaged));
        }
        if let Some(node) = self.ctx.drifted_node(resource) {
            // A resource that is to be stopped has no assignment and gets none.
            return Some(pinned_at(assigned_node(), Reason::Drift { node: self.ctx.nodes[node].id.clone() }));
        }
        let is_blocked =
            self.ctx.is_multiply_active(resource) && resource_info.spec.multiple_active == MultipleActive::Block;
        is_blocked.then(|| pinned_at(assigned_node().or(current_node), Reason::MultipleActive))
    }

    /// Whether the resource has left this claim's node, or is leaving it, by live migration. Its home is then the node
    /// where it arrives.
    fn is_migrating_away(&self, resource: ResourceIdx, live_claim: &LiveClaim<'_>) -> bool {
        let is_arrival = |other: &LiveClaim<'_>| {
            let is_healthy = other.claim.failure.is_none() && !self.ctx.nodes[other.node].is_unclean();
            let has_arrived = matches!(other.claim.phase, Phase::Running | Phase::MigratingFrom);
            other.key != live_claim.key && is_healthy && has_arrived
        };
        let is_leaving = live_claim.claim.phase == Phase::Stopping || live_claim.claim.phase.is_migration_source();
        let resource_info = &self.ctx.resources[resource];
        resource_info.clone.is_none() && is_leaving && resource_info.claims.iter().any(is_arrival)
    }

    /// A resource's own scores, with its stickiness on its home node, and that node.
    pub fn stick_to_current_node(
        &mut self,
        unit: UnitIdx,
        resource: ResourceIdx,
        own_scores: NodeScores,
    ) -> (NodeScores, Option<NodeIdx>) {
        let ctx = self.ctx;
        let stuck_to_node = sticky_node(ctx, resource);
        let Some(current_node) =
            ctx.effective_current_node(resource).filter(|current_node| stuck_to_node != Some(*current_node))
        else {
            return (own_scores, stuck_to_node.or_else(|| ctx.current_node(resource)));
        };
        let stickiness = Score::new(i64::from(ctx.resources[resource].spec.stickiness));
        let mut deltas = NodeScores::filled(Score::ZERO, own_scores.len());
        deltas[current_node] = stickiness;
        if let Some(stuck_to_node) = stuck_to_node {
            deltas[stuck_to_node] = -stickiness;
        }
        self.trace_deltas(unit, &deltas, &ScoreSource::Stickiness);
        (super::placer::add_scores(&own_scores, &deltas), Some(current_node))
    }

    /// The scores without the bans that `is_ban_waived` ignores; None: there is no such ban.
    pub fn scores_without_waived_bans(&self, resource: ResourceIdx) -> Option<NodeScores> {
        if !self.ctx.resources[resource].history.iter().any(|(_, record)| record.is_migration_ban()) {
            return None;
        }
        let mut scores = NodeScores::filled(Score::ZERO, self.ctx.nodes.len());
        let mut has_waived_ban = false;
        visit_score_parts(self.ctx, resource, &mut |node, delta, source| match self
            .ctx
            .is_ban_waived(resource, node, &source)
        {
            true => has_waived_ban = true,
            false => scores[node] += delta,
        });
        has_waived_ban.then_some(scores)
    }

    /// Keeps a resource running where it is until the next try of a failed live migration, although it should leave.
    /// Called if no other node can take it now. Does not apply if its node goes down.
    pub fn pin_until_migration_retry(&self, resource: ResourceIdx) -> Option<PlacedInstance> {
        let resource_info = &self.ctx.resources[resource];
        let live_claim = resource_info.claims.iter().find(|live_claim| self.ctx.may_still_run(live_claim))?;
        let node_info = &self.ctx.nodes[live_claim.node];
        let is_node_going_down = matches!(&node_info.unavailability, Some(UnavailableReason::Drained(override_entry)) if override_entry.kind != OverrideKind::Drain);
        let failed_migration = resource_info
            .history
            .iter()
            .find(|(_, record)| record.is_migration_ban() && record.retry_ms > self.ctx.state.now_ms);
        let (_, failure_record) = failed_migration.filter(|(node, _)| *node != live_claim.node)?;
        let should_stay = !is_node_going_down && resource_info.can_migrate_live(self.ctx);
        let reason = Reason::FailedBlocked { what: failure_record.last_failure.clone() };
        let instance = PlacedInstance {
            number: None,
            node: Some(live_claim.node),
            running_members: 1,
            is_promoted: false,
            reason,
            is_pinned: true,
            connection_node: None,
        };
        should_stay.then_some(instance)
    }

    /// Keeps a copy in place if nothing can end its claim now.
    pub fn pin_for_claim(&self, resource: ResourceIdx, live_claim: &LiveClaim<'_>) -> Option<PlacedInstance> {
        let node_info = &self.ctx.nodes[live_claim.node];
        if node_info.is_unclean() && self.is_always_fenced(live_claim.node) {
            return None;
        }
        let is_fixed_by_container = self.ctx.is_fixed_by_container_restart(resource, live_claim);
        let reason = match (&live_claim.claim.failure, &node_info.fence_method) {
            (Some(failure), _)
                if failure.blocked || (failure.fence && !node_info.is_unclean() && !is_fixed_by_container) =>
            {
                self.ctx.blocked_reason(failure, live_claim.node)
            }
            (_, FenceMethod::Impossible(obstacle)) if node_info.is_unclean() => obstacle.to_reason(node_info.id),
            // No other node can take over, so the instance comes back with its node.
            (_, _) if node_info.is_unclean() && !has_other_eligible_node(self.ctx, resource, live_claim.node) => {
                Reason::NodeLost { node: node_info.id.clone() }
            }
            (_, _) => return None,
        };
        let is_promoted = live_claim.claim.role == Role::Promoted;
        Some(PlacedInstance {
            number: live_claim.key.instance.number,
            node: Some(live_claim.node),
            running_members: 1,
            is_promoted,
            reason,
            is_pinned: true,
            connection_node: None,
        })
    }

    fn is_always_fenced(&self, node: NodeIdx) -> bool {
        let fences_always = self.ctx.spec.cluster.fencing.when == FenceWhen::Always;
        fences_always && self.ctx.nodes[node].fence_method == FenceMethod::Device
    }
}
