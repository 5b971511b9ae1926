//! Decides whether an instance that moves can migrate live, and whether it must wait until it can.

use crate::InstanceVerdict;
use crate::index::ResourceIdx;
use crate::order::instance_plans::{ClaimDisposition, InstancePlan, InstancePlans};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::fencing::unclean_node_verdict;
use crate::place::order_edges::OrderEdge;
use hafen_model::OrderStrength;
use hafen_state::{Feature, OverrideKind};

/// Whether an instance can migrate live. Order constraints are not checked here.
pub(super) fn may_migrate_live(ctx: &PlanContext<'_>, instance_plan: &InstancePlan<'_>) -> bool {
    let [(live_claim, ClaimDisposition::Stop(_))] = instance_plan.claims.as_slice() else { return false };
    let Some((target, _)) = instance_plan.assigned else { return false };
    let Some(resource) = instance_plan.resource else { return false };
    let resource_info = &ctx.resources[resource];
    if resource_info.stop_reason.is_some() || !ctx.is_migratable(resource, live_claim.claim, live_claim.node, target) {
        return false;
    }
    let source_id = ctx.nodes[live_claim.node].id;
    let target_id = ctx.nodes[target].id;
    // A probe finds an instance on an unexpected node if somebody has moved it by hand. Migrating such an instance back
    // needs the feature level that `can_migrate_live` checks.
    let origin_allows_migration = !live_claim.claim.found_by_probe || resource_info.can_migrate_live(ctx);
    // `State::apply` checks the same conditions before it grants a migration, so it would refuse any other.
    let is_allowed_by_state = ctx.state.has(Feature::LiveMigration)
        && !ctx.state.watchdog_forbids_migration(target_id)
        && !ctx.state.watchdog_forbids_migration(source_id)
        && origin_allows_migration;
    (is_allowed_by_state || ctx.quirks.has(Quirk::MigrationPlannedAsStopStart))
        && ctx.state.disks_allow_migration(resource_info.id, source_id, target_id)
}

/// Replaces a live migration by a stop and a start if order constraints do not allow the migration. That is the case if
/// the resource is ordered after one that starts, stops or migrates too, or if it is part of a `Serialize` order.
pub(super) fn cancel_migrations_forbidden_by_orders(
    ctx: &PlanContext<'_>,
    orderings: &[OrderEdge],
    instance_plans: &mut InstancePlans<'_>,
) {
    if !instance_plans.instances.iter().any(|instance_plan| instance_plan.migrates_live) {
        return;
    }
    for ordering in orderings {
        if ordering.strength == OrderStrength::Serialize {
            cancel_migration(instance_plans, ordering.then);
            cancel_migration(instance_plans, ordering.first);
        } else if instance_plans.migrates_live(ordering.then)
            && (instance_plans.migrates_live(ordering.first) || !allows_migration(ctx, ordering, instance_plans))
        {
            cancel_migration(instance_plans, ordering.then);
        }
    }
}

fn cancel_migration(instance_plans: &mut InstancePlans<'_>, resource: ResourceIdx) {
    for &instance in &instance_plans.by_resource[resource] {
        instance_plans.instances[instance].migrates_live = false;
    }
}

/// Whether the order's `first` resource lets its `then` resource migrate live. An uncloned `first` must neither stop
/// nor start. A cloned `first` must not stop some replicas while it starts others.
pub(super) fn allows_migration(
    ctx: &PlanContext<'_>,
    ordering: &OrderEdge,
    instance_plans: &InstancePlans<'_>,
) -> bool {
    let uses_pacemaker_rules = ctx.quirks.has(Quirk::MigrationPlannedAsStopStart);
    // The migrating instance needs the promoted role on both its source and its target. That is impossible if the role
    // itself moves to another node.
    if !uses_pacemaker_rules
        && ordering.waits_for_promotion()
        && ordering.then_runs_on_top_of_first()
        && promoted_role_moves(instance_plans, ordering.first)
    {
        return false;
    }
    let mut predecessors = instance_plans.of_resource(ordering.first);
    if ctx.resources[ordering.first].clone.is_some() {
        let any_stops = predecessors.clone().any(InstancePlan::is_stopping);
        let any_starts = predecessors.any(|first| first.start_node().is_some());
        return !(any_stops && any_starts);
    }
    if uses_pacemaker_rules {
        return !predecessors.any(|first| first.is_stopping() && first.start_node().is_some());
    }
    !predecessors.any(|first| first.is_stopping() || first.start_node().is_some())
}

/// Whether one replica of a resource loses the promoted role and another one gets it.
fn promoted_role_moves(instance_plans: &InstancePlans<'_>, resource: ResourceIdx) -> bool {
    instance_plans
        .of_resource(resource)
        .any(|instance_plan| instance_plan.should_be_in_promoted_role() && !instance_plan.is_promoted())
        && instance_plans.of_resource(resource).any(|instance_plan| {
            instance_plan.is_promoted() && (instance_plan.is_stopping() || !instance_plan.should_be_in_promoted_role())
        })
}

/// Whether a migration has failed and its source node must still probe if the instance runs there.
pub(super) fn awaits_migration_source_probe(ctx: &PlanContext<'_>, instance_plan: &InstancePlan<'_>) -> bool {
    !ctx.quirks.has(Quirk::MigrationPlannedAsStopStart)
        && instance_plan.claims.iter().any(|(live_claim, _)| {
            !ctx.nodes[live_claim.node].is_unclean() && ctx.state.needs_migration_source_probe(live_claim.key)
        })
}

/// Whether a running instance must wait before it moves, because it could not migrate live yet and would have to be
/// stopped. Either an earlier migration is being cleaned up, or the leader is about to choose another destination.
pub(super) fn waits_for_live_migration(
    ctx: &PlanContext<'_>,
    instance_plan: &InstancePlan<'_>,
    resource: ResourceIdx,
    live_claim: &LiveClaim<'_>,
) -> bool {
    if !ctx.resources[resource].can_migrate_live(ctx) || !live_claim.claim.is_running() {
        return false;
    }
    let destination = instance_plan.assigned.map(|(node, _)| node);
    let is_shutting_down = ctx.nodes[live_claim.node].evacuating_override_kind() == Some(&OverrideKind::Shutdown);
    let mut has_other_claims = false;
    for (other, _) in instance_plan.claims.iter().filter(|(other, _)| other.node != live_claim.node) {
        // A probe may find what a failed migration has left behind, and that is stopped next.
        let is_unexpected = other.claim.found_by_probe
            && !live_claim.claim.found_by_probe
            && destination.is_some_and(|destination| destination != other.node)
            && !ctx.nodes[other.node].is_in_maintenance;
        if !other.is_ending() && !is_unexpected {
            return false;
        }
        // A node that shuts down cannot wait for an operator.
        if is_shutting_down
            && ctx.nodes[other.node].is_unclean()
            && matches!(unclean_node_verdict(ctx, other.node), InstanceVerdict::Blocked(_))
        {
            return false;
        }
        has_other_claims = true;
    }
    has_other_claims || destination.is_some_and(|destination| !ctx.nodes[destination].is_online_and_clean())
}
