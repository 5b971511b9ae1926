//! Decides which instances are immovable: they stay on their node, whatever the scores say.
//!
//! An instance is immovable if it is unmanaged or blocked, if nothing can end its claim, or if it waits for the retry
//! of a failed live migration. This module also finds the node to which a resource's stickiness applies after a move or
//! a failed move.
//!
//! The functions here examine the claims of an uncloned resource, or one claim of a clone. They return the placement
//! that must be kept, with its reason, or None if the scores decide.

use crate::index::{NodeIdx, NodeScores, PlacementUnitIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext, ResourceInfo};
use crate::place::nodes::FenceMethod;
use crate::place::placer::{PlacedInstance, Placer};
use crate::place::score::{ScoreSource, add_scores, has_other_eligible_node, sticky_node, visit_score_parts};
use hafen_model::{ActionKind, ExecStatus, FenceWhen, MultipleActive, Reason, Score};
use hafen_state::{Feature, OverrideKind, Phase};

impl ResourceInfo<'_> {
    /// Whether the resource can migrate live, and the cluster's feature level supports recovery from a failed
    /// migration.
    pub fn can_migrate_live(&self, ctx: &PlanContext<'_>) -> bool {
        let is_supported =
            ctx.state.has(Feature::MigrationRecovery) && !ctx.quirks.has(Quirk::MigrationPlannedAsStopStart);
        is_supported && self.spec.migratable && self.clone.is_none()
    }
}

impl PlanContext<'_> {
    /// Whether to ignore a ban that comes only from a failed live migration. It is ignored if the resource runs on no
    /// other node, because a failed migration is no reason to leave a resource stopped.
    pub fn is_migration_ban_ignored(&self, resource: ResourceIdx, node: NodeIdx, source: &ScoreSource<'_>) -> bool {
        let resource_info = &self.resources[resource];

        matches!(source, ScoreSource::StartFailed { .. } | ScoreSource::FailureThreshold(_))
            && resource_info.can_migrate_live(self)
            && !resource_info.claims.iter().any(|live_claim| live_claim.node != node && self.may_still_run(live_claim))
            && resource_info
                .history
                .iter()
                .any(|(record_node, record)| *record_node == node && record.is_migration_ban())
    }

    /// Whether the instance runs on a clean node, or a probe after a failed migration is about to show if it does.
    fn may_still_run(&self, live_claim: &LiveClaim<'_>) -> bool {
        !self.nodes[live_claim.node].is_unclean()
            && (live_claim.claim.is_running() || self.state.needs_migration_source_probe(live_claim.key))
    }

    /// The node that an uncloned resource should stick to after a failed move or during the cleanup of a migration.
    /// None: its claims and its assignment decide as usual.
    fn sticky_node_after_move(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        let resource_info = &self.resources[resource];
        if !self.state.has(Feature::MigrationRecovery)
            || self.quirks.has(Quirk::StickyOnlyWhileActive)
            || resource_info.clone.is_some()
            || !resource_info.is_managed
        {
            return None;
        }
        match resource_info.claims.as_slice() {
            [only_claim] => self.node_before_failed_move(resource, only_claim),
            claims @ [_, _, ..] if resource_info.can_migrate_live(self) => self.node_running_after_migration(claims),
            [] | [_, _, ..] => None,
        }
    }

    /// The node on which the resource last ran without a failure, if `live_claim` is a failed start or a failed
    /// incoming migration.
    fn node_before_failed_move(&self, resource: ResourceIdx, live_claim: &LiveClaim<'_>) -> Option<NodeIdx> {
        let failure = live_claim.claim.failure.as_ref()?;
        if !matches!(failure.action, ActionKind::Start | ActionKind::MigrateFrom) {
            return None;
        }
        let mut last_stop = None;
        for &(node, record) in &self.resources[resource].history {
            let ran_cleanly = record.fail_count == 0 && record.last_status == ExecStatus::Exited(0);
            if node != live_claim.node
                && ran_cleanly
                && let Some(log_index_of_stop) = self.log_index_of_stop(resource, node)
            {
                last_stop = last_stop.max(Some((log_index_of_stop, node)));
            }
        }
        last_stop.map(|(_, node)| node)
    }

    /// The node on which the resource runs after a live migration, while its other claims are still ending.
    fn node_running_after_migration(&self, claims: &[LiveClaim<'_>]) -> Option<NodeIdx> {
        if let Some(source) = claims.iter().find(|live_claim| self.state.needs_migration_source_probe(live_claim.key)) {
            return Some(source.node);
        }
        let mut healthy_claims = claims.iter().filter(|live_claim| !live_claim.is_ending());
        let healthy_claim = healthy_claims.next()?;
        (healthy_claim.claim.is_running() && healthy_claims.next().is_none()).then_some(healthy_claim.node)
    }
}

impl Placer<'_, '_> {
    /// The placement of an uncloned resource that must stay as it is, for example because it is unmanaged or blocked.
    /// None: the scores decide.
    pub fn immovable_placement(&self, resource: ResourceIdx) -> Option<PlacedInstance> {
        let resource_info = &self.ctx.resources[resource];

        let non_migrating_claims =
            resource_info.claims.iter().filter(|live_claim| !self.is_migrating_away(resource, live_claim));
        if let Some(instance) = non_migrating_claims
            .clone()
            .find_map(|live_claim| self.keep_in_place_if_claim_cannot_end(resource, live_claim))
        {
            return Some(instance);
        }
        let current_node = non_migrating_claims.map(|live_claim| live_claim.node).next();

        let is_in_maintenance = current_node.is_some_and(|node| self.ctx.nodes[node].is_in_maintenance)
            || self.ctx.is_frozen_by_maintenance(resource);
        if !resource_info.is_managed || is_in_maintenance {
            return Some(PlacedInstance::immovable(
                current_node.or_else(|| self.ctx.assigned_node(resource)),
                Reason::Unmanaged,
            ));
        }
        if let Some(node) = self.ctx.node_found_running_unassigned(resource) {
            // Keep the current assignment. A resource that should be stopped has no assignment, and does not get one
            // here.
            return Some(PlacedInstance::immovable(
                self.ctx.assigned_node(resource),
                Reason::Drift { node: self.ctx.nodes[node].id.clone() },
            ));
        }
        if self.ctx.is_multiply_active(resource) && resource_info.spec.multiple_active == MultipleActive::Block {
            return Some(PlacedInstance::immovable(
                self.ctx.assigned_node(resource).or(current_node),
                Reason::MultipleActive,
            ));
        }
        None
    }

    /// Whether the resource has left this claim's node, or is leaving it, by live migration.
    fn is_migrating_away(&self, resource: ResourceIdx, live_claim: &LiveClaim<'_>) -> bool {
        let resource_info = &self.ctx.resources[resource];
        let is_leaving = live_claim.claim.phase == Phase::Stopping || live_claim.claim.phase.is_migration_source();
        if resource_info.clone.is_some() || !is_leaving {
            return false;
        }
        resource_info.claims.iter().any(|other| {
            let is_healthy = other.claim.failure.is_none() && !self.ctx.nodes[other.node].is_unclean();
            let has_arrived = matches!(other.claim.phase, Phase::Running | Phase::MigratingFrom);
            other.key != live_claim.key && is_healthy && has_arrived
        })
    }

    /// Corrects the stickiness in `own_scores` after a failed move or a migration, when the resource should stick to
    /// another node than its claims suggest. Returns the scores, and the node that counts as the resource's current
    /// one.
    pub fn move_stickiness_to_current_node(
        &mut self,
        unit: PlacementUnitIdx,
        resource: ResourceIdx,
        own_scores: NodeScores,
    ) -> (NodeScores, Option<NodeIdx>) {
        let ctx = self.ctx;
        let default_sticky_node = sticky_node(ctx, resource);
        let Some(current_node) =
            ctx.sticky_node_after_move(resource).filter(|current_node| default_sticky_node != Some(*current_node))
        else {
            return (own_scores, default_sticky_node.or_else(|| ctx.current_node(resource)));
        };
        let stickiness = ctx.resources[resource].stickiness();
        let mut deltas = NodeScores::filled(Score::ZERO, own_scores.len());
        deltas[current_node] = stickiness;
        if let Some(default_sticky_node) = default_sticky_node {
            deltas[default_sticky_node] = -stickiness;
        }
        self.record_score_deltas(unit, &deltas, &ScoreSource::Stickiness);
        (add_scores(&own_scores, &deltas), Some(current_node))
    }

    /// A resource's node scores without the bans that come only from a failed live migration (see
    /// `is_migration_ban_ignored`). None: there is no such ban.
    pub fn scores_without_migration_bans(&self, resource: ResourceIdx) -> Option<NodeScores> {
        if !self.ctx.resources[resource].history.iter().any(|(_, record)| record.is_migration_ban()) {
            return None;
        }
        let mut scores = self.link_ban_scores(resource);
        let mut has_waived_ban = false;
        visit_score_parts(self.ctx, resource, &mut |node, delta, source| {
            if self.ctx.is_migration_ban_ignored(resource, node, &source) {
                has_waived_ban = true;
            } else {
                scores[node] += delta;
            }
        });
        has_waived_ban.then_some(scores)
    }

    /// Keeps a resource on its current node until its failed live migration is retried. The placer calls this if no
    /// other node can take the resource now. None: no retry is pending, or the current node is shutting down.
    pub fn keep_in_place_until_migration_retry(&self, resource: ResourceIdx) -> Option<PlacedInstance> {
        let resource_info = &self.ctx.resources[resource];
        let live_claim = resource_info.claims.iter().find(|live_claim| self.ctx.may_still_run(live_claim))?;
        let node_info = &self.ctx.nodes[live_claim.node];
        let is_node_going_down = node_info.evacuating_override_kind().is_some_and(|kind| *kind != OverrideKind::Drain);
        let failed_migration = resource_info
            .history
            .iter()
            .find(|(_, record)| record.is_migration_ban() && record.retry_ms > self.ctx.state.now_ms);
        let (failed_node, record) = failed_migration?;
        if *failed_node == live_claim.node || is_node_going_down || !resource_info.can_migrate_live(self.ctx) {
            return None;
        }
        let reason = Reason::FailedBlocked { what: record.last_failure.clone() };
        Some(PlacedInstance::immovable(Some(live_claim.node), reason))
    }

    /// Keeps an instance on the node of its claim if nothing can end the claim now. This happens after a blocking
    /// failure, and on a lost node that is not going to be fenced.
    pub fn keep_in_place_if_claim_cannot_end(
        &self,
        resource: ResourceIdx,
        live_claim: &LiveClaim<'_>,
    ) -> Option<PlacedInstance> {
        let node_info = &self.ctx.nodes[live_claim.node];
        if node_info.is_unclean() && self.is_always_fenced(live_claim.node) {
            return None;
        }
        let is_fixed_by_container = self.ctx.is_fixed_by_container_restart(resource, live_claim);
        let waits_for_lease = self.ctx.waits_only_for_lease(&live_claim.key.instance.resource, live_claim.node);
        let reason = match (&live_claim.claim.failure, &node_info.fence_method) {
            (Some(failure), _)
                if failure.blocked || (failure.fence && !node_info.is_unclean() && !is_fixed_by_container) =>
            {
                self.ctx.blocked_reason(failure, live_claim.node)
            }
            (_, FenceMethod::Impossible(obstacle)) if node_info.is_unclean() && !waits_for_lease => {
                obstacle.to_reason(node_info.id)
            }
            (_, _) if node_info.is_unclean() && !self.ctx.justifies_fencing(resource) => Reason::Unmanaged,
            // No other node may run the instance. It stays assigned to the lost node until that node returns.
            (_, _) if node_info.is_unclean() && !has_other_eligible_node(self.ctx, resource, live_claim.node) => {
                Reason::NodeLost { node: node_info.id.clone() }
            }
            (_, _) => return None,
        };
        Some(PlacedInstance::immovable_on_claimed_node(live_claim, reason))
    }

    fn is_always_fenced(&self, node: NodeIdx) -> bool {
        let fences_always = self.ctx.spec.cluster.fencing.when == FenceWhen::Always;
        fences_always && self.ctx.nodes[node].fence_method == FenceMethod::Device
    }
}
