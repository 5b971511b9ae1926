//! Decides for each claim whether its instance keeps running, stops, or is left alone. Dependencies between resources
//! are not considered yet.

use crate::index::ResourceIdx;
use crate::order::instance_plans::future_placements::LazyFuturePlacements;
use crate::order::instance_plans::migration::{
    awaits_migration_source_probe, cancel_migrations_forbidden_by_orders, may_migrate_live, waits_for_live_migration,
};
use crate::order::instance_plans::{ClaimDisposition, InstancePlan, InstancePlans};
use crate::order::updates::queued_instances;
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::order_edges::OrderEdge;
use crate::place::reasons::reason_for_leaving;
use hafen_model::{MultipleActive, Reason};
use hafen_state::Phase;

pub(super) fn decide_claim_dispositions<'a>(
    ctx: &PlanContext<'a>,
    orderings: &[OrderEdge],
    instance_plans: &mut InstancePlans<'a>,
) {
    let future_placements = LazyFuturePlacements::new(ctx, orderings);
    let mut update_obstacles = queued_instances(ctx, &future_placements);
    for instance_plan in &mut instance_plans.instances {
        instance_plan.update_obstacle = update_obstacles.remove(instance_plan.id);
        let dispositions: Vec<ClaimDisposition> = instance_plan
            .claims
            .iter()
            .map(|(live_claim, _)| disposition_of(ctx, instance_plan, live_claim, &future_placements))
            .collect();
        for ((_, stored_disposition), disposition) in instance_plan.claims.iter_mut().zip(dispositions) {
            *stored_disposition = disposition;
        }
        instance_plan.migrates_live = may_migrate_live(ctx, instance_plan);
    }
    if !ctx.quirks.has(Quirk::MigrationPlannedAsStopStart) {
        cancel_migrations_forbidden_by_orders(ctx, orderings, instance_plans);
    }
}

/// Decides about one claim, without regard to what its instance depends on. The first rule that applies wins.
fn disposition_of<'a>(
    ctx: &PlanContext<'a>,
    instance_plan: &InstancePlan<'a>,
    live_claim: &LiveClaim<'a>,
    future_placements: &LazyFuturePlacements<'_, '_>,
) -> ClaimDisposition {
    let claim = live_claim.claim;
    let node_info = &ctx.nodes[live_claim.node];
    if node_info.is_unclean() {
        return ClaimDisposition::AwaitNodeProvenOff;
    }
    if let Some(reason) = reason_to_leave_alone(ctx, instance_plan, live_claim) {
        return ClaimDisposition::LeaveAlone(reason);
    }
    let ends_with_its_node = node_info.remote_node_access.is_some_and(|access| access.is_container_stopping);
    let Some(resource) = instance_plan.resource else { return ClaimDisposition::Stop(Reason::Removed) };
    let resource_info = &ctx.resources[resource];
    if ctx.blocks_all_active_instances(resource) {
        return ClaimDisposition::LeaveAlone(Reason::MultipleActive);
    }
    // After a failed migration, check first where the instance runs. Stop nothing on either node before that.
    if awaits_migration_source_probe(ctx, instance_plan) && claim.phase.is_migrating() {
        return ClaimDisposition::Stay;
    }
    if claim.failure.is_some() || ctx.must_restart_container(resource, instance_plan.id) || ends_with_its_node {
        return ClaimDisposition::Stop(Reason::Recover { node: node_info.id.clone() });
    }
    if let Some(node) = ctx.node_found_running_unassigned(resource) {
        return ClaimDisposition::LeaveAlone(Reason::Drift { node: ctx.nodes[node].id.clone() });
    }
    if let Some(reason) = &resource_info.stop_reason {
        return ClaimDisposition::Stop(reason.clone());
    }
    if let Some(target) = ctx.migration_destination(resource) {
        // An instance that was assigned elsewhere meanwhile arrives first, and then migrates again.
        let can_arrive = resource_info.can_migrate_live(ctx) && ctx.nodes[target].is_online_and_clean();
        if instance_plan.assigned.is_some_and(|(node, _)| node == target || can_arrive) {
            return ClaimDisposition::Stay;
        }
        return ClaimDisposition::Stop(Reason::BetterNode { from: node_info.id.clone() });
    }
    // A migration needs a claim on both nodes. One of them is gone, so it is unknown how far the migration got.
    if claim.phase.is_migrating() && !ctx.quirks.has(Quirk::MigrationPlannedAsStopStart) {
        return ClaimDisposition::Stop(Reason::Recover { node: node_info.id.clone() });
    }
    let is_multiply_active = ctx.is_multiply_active(resource);
    match resource_info.spec.multiple_active {
        MultipleActive::StopStart | MultipleActive::StopOnly if is_multiply_active && !live_claim.is_ending() => {
            return ClaimDisposition::Stop(Reason::MultipleActive);
        }
        MultipleActive::StopUnexpected if ctx.restarts_expected_instance(resource) && !live_claim.is_ending() => {
            return ClaimDisposition::Stop(Reason::MultipleActive);
        }
        MultipleActive::Block if is_multiply_active => return ClaimDisposition::LeaveAlone(Reason::MultipleActive),
        MultipleActive::StopStart
        | MultipleActive::StopOnly
        | MultipleActive::Block
        | MultipleActive::StopUnexpected => {}
    }
    let is_assigned_here = instance_plan.assigned.is_some_and(|(node, _)| node == live_claim.node);
    if !is_assigned_here {
        if claim.found_by_probe
            && claim.phase == Phase::Running
            && future_placements.get().is_placed_on(instance_plan.id, live_claim.node)
        {
            return ClaimDisposition::AdoptWhereFound;
        }
        if waits_for_live_migration(ctx, instance_plan, resource, live_claim) {
            return ClaimDisposition::Stay;
        }
        return ClaimDisposition::Stop(stop_reason(ctx, instance_plan, resource, live_claim, future_placements));
    }
    if instance_plan.update_obstacle.is_some() && claim.is_running() && ctx.has_current_clone_mode(resource, claim) {
        return ctx.rejoin_reason(resource, live_claim).map_or(ClaimDisposition::Stay, ClaimDisposition::Stop);
    }
    // Wait for a reload that has begun, even if the definition in git changes meanwhile.
    if claim.phase != Phase::Reloading
        && !ctx.has_current_definition(resource, claim)
        && !ctx.can_reload(resource, claim)
    {
        return ClaimDisposition::Stop(Reason::Changed);
    }
    if claim.phase != Phase::Reloading && ctx.state.is_restart_requested(live_claim.key, claim) {
        return ClaimDisposition::Stop(Reason::RestartRequested);
    }
    if claim.phase == Phase::Stopping {
        return ClaimDisposition::Stop(
            instance_plan.assigned.map_or(Reason::Removed, |(_, assigned)| assigned.reason.clone()),
        );
    }
    ctx.file_set_restart_reason(resource, live_claim).map_or(ClaimDisposition::Stay, ClaimDisposition::Stop)
}

/// Why nothing may be done about a claim: only an operator can resolve its failure, or it is unmanaged.
fn reason_to_leave_alone(
    ctx: &PlanContext<'_>,
    instance_plan: &InstancePlan<'_>,
    live_claim: &LiveClaim<'_>,
) -> Option<Reason> {
    let node_info = &ctx.nodes[live_claim.node];
    if let Some(failure) = &live_claim.claim.failure {
        let is_fixed_by_container = node_info.remote_node_access.is_some_and(|access| access.is_container_stopping)
            || instance_plan.resource.is_some_and(|resource| ctx.is_fixed_by_container_restart(resource, live_claim));
        // If fencing could resolve the failure, the node would be unclean already.
        if failure.blocked || (failure.fence && !is_fixed_by_container) {
            return Some(ctx.blocked_reason(failure, live_claim.node));
        }
    }
    let is_managed = match instance_plan.resource {
        Some(resource) => ctx.resources[resource].is_managed && !ctx.is_frozen_by_maintenance(resource),
        None => !ctx.state.is_unmanaged_in_spec(ctx.spec, &instance_plan.id.resource, node_info.id),
    };
    if is_managed && !node_info.is_in_maintenance { None } else { Some(Reason::Unmanaged) }
}

/// Why an instance stops on a node that it is not assigned to.
fn stop_reason(
    ctx: &PlanContext<'_>,
    instance_plan: &InstancePlan<'_>,
    resource: ResourceIdx,
    live_claim: &LiveClaim<'_>,
    future_placements: &LazyFuturePlacements<'_, '_>,
) -> Reason {
    let reason = reason_for_leaving(ctx, resource, live_claim.node);
    if let Some((_, assigned)) = instance_plan.assigned {
        return if assigned.reason == Reason::Placed { reason } else { assigned.reason.clone() };
    }
    if !matches!(reason, Reason::BetterNode { .. }) {
        return reason;
    }
    if ctx.resources[resource].clone.is_some() {
        return Reason::MultipleActive;
    }
    // The assignment records no reason for an instance without a node.
    future_placements.get().unplaced.get(instance_plan.id).cloned().unwrap_or(reason)
}
