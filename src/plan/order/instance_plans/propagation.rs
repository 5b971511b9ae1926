//! Stops or demotes the instances that require a resource that is stopping or being demoted.

use crate::index::{InstanceIdx, NodeIdx, ResourceIdx};
use crate::order::instance_plans::migration::allows_migration;
use crate::order::instance_plans::predecessors::PredecessorIndex;
use crate::order::instance_plans::{ClaimDisposition, InstancePlan, InstancePlans};
use crate::pacemaker::quirks::Quirk;
use crate::pacemaker::restarts::{apply_stop_after_stop_orders, restarts_dependants, stop_resources_behind_connection};
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::order_edges::{InstancePairing, OrderEdge, group_requirement_alternatives};
use hafen_model::{InstanceId, OrderAction, Reason, Role};
use std::collections::{BTreeMap, BTreeSet};

/// Stops or demotes the instances that require a resource that is stopping or being demoted. Repeats until nothing
/// changes.
pub(super) fn propagate_stops(ctx: &PlanContext<'_>, orderings: &[OrderEdge], instance_plans: &mut InstancePlans<'_>) {
    let mut requirements_by_first: BTreeMap<ResourceIdx, Vec<Vec<&OrderEdge>>> = BTreeMap::new();
    for alternatives in group_requirement_alternatives(orderings)
        .into_iter()
        .filter(|alternatives| alternatives.iter().all(|ordering| ordering.symmetric))
    {
        for ordering in &alternatives {
            requirements_by_first.entry(ordering.first).or_default().push(alternatives.clone());
        }
    }
    if ctx.quirks.has(Quirk::RestartPropagation) {
        apply_stop_after_stop_orders(ctx, orderings, instance_plans);
    }
    let mut nodes_by_connection: BTreeMap<ResourceIdx, Vec<NodeIdx>> = BTreeMap::new();
    for (node, node_info) in ctx.nodes.iter_enumerated() {
        if let Some(connection) = node_info.remote_node_access.and_then(|access| access.connection) {
            nodes_by_connection.entry(connection).or_default().push(node);
        }
    }
    let required_resources: BTreeSet<ResourceIdx> =
        requirements_by_first.keys().chain(nodes_by_connection.keys()).copied().collect();
    let mut queue: Vec<ResourceIdx> = required_resources.iter().rev().copied().collect();
    // An instance only ever changes from staying to stopping, so each resource is examined a limited number of times.
    while let Some(first) = queue.pop() {
        for alternatives in requirements_by_first.get(&first).into_iter().flatten() {
            if stop_dependants_missing_requirement(ctx, alternatives, instance_plans)
                && required_resources.contains(&alternatives[0].then)
            {
                queue.push(alternatives[0].then);
            }
        }
        for node in nodes_by_connection.get(&first).into_iter().flatten() {
            queue.extend(
                stop_resources_behind_connection(ctx, first, *node, instance_plans)
                    .into_iter()
                    .filter(|resource| required_resources.contains(resource)),
            );
        }
    }
}

/// Stops or demotes each instance of `then` that has lost its requirement: none of the `first` resources in
/// `alternatives` keeps running. Returns whether anything changed.
fn stop_dependants_missing_requirement(
    ctx: &PlanContext<'_>,
    alternatives: &[&OrderEdge],
    instance_plans: &mut InstancePlans<'_>,
) -> bool {
    let Some(ordering) = alternatives.first() else { return false };
    let is_promotion_requirement = ordering.then_action == OrderAction::Promote;
    let mut claims_without_requirement = Vec::new();
    let mut cancelled_migrations = Vec::new();
    let mut availabilities: Option<Vec<RequiredResourceAvailability<'_>>> = None;
    for &then in &instance_plans.by_resource[ordering.then] {
        let instance_plan = &instance_plans.instances[then];
        if instance_plan.migrates_live
            && !alternatives.iter().any(|ordering| allows_migration(ctx, ordering, instance_plans))
        {
            cancelled_migrations.push(then);
        }
        if is_promotion_requirement && instance_plan.demote_reason.is_some() {
            continue;
        }
        for (claim_index, (live_claim, disposition)) in instance_plan.claims.iter().enumerate() {
            if *disposition != ClaimDisposition::Stay
                || (is_promotion_requirement && live_claim.claim.role != Role::Promoted)
            {
                continue;
            }
            let availabilities = availabilities.get_or_insert_with(|| {
                alternatives
                    .iter()
                    .map(|ordering| RequiredResourceAvailability::new(ctx, ordering, instance_plans))
                    .collect()
            });
            // For an instance that is migrating away, check the requirement on its destination. The required resource
            // on the source node keeps running anyway until the instance has left.
            let mut node = live_claim.node;
            if live_claim.claim.phase.is_migration_source() && !ctx.quirks.has(Quirk::MigrationPlannedAsStopStart) {
                node = ctx.migration_destination(ordering.then).unwrap_or(node);
            }
            if !availabilities
                .iter()
                .any(|availability| availability.lets_dependant_keep_running(ctx, instance_plans, then, node))
                && !is_added_address(ctx, ordering, instance_plans, live_claim)
            {
                claims_without_requirement.push((then, claim_index));
            }
        }
    }
    for then in &cancelled_migrations {
        instance_plans.instances[*then].migrates_live = false;
    }
    for (then, claim_index) in &claims_without_requirement {
        let reason = Reason::Follows { other: ctx.resources[ordering.first].id.clone() };
        let instance_plan = &mut instance_plans.instances[*then];
        if is_promotion_requirement {
            instance_plan.demote_reason.get_or_insert(reason);
        } else {
            instance_plan.claims[*claim_index].1 = ClaimDisposition::Stop(reason);
        }
    }
    !claims_without_requirement.is_empty() || !cancelled_migrations.is_empty()
}

/// Whether `first` is a floating address that comes up beside a service that was started without it. A service with new
/// files still restarts, because they may bind to the address.
fn is_added_address(
    ctx: &PlanContext<'_>,
    ordering: &OrderEdge,
    instance_plans: &InstancePlans<'_>,
    dependant: &LiveClaim<'_>,
) -> bool {
    let name = ctx.resources[ordering.first].id;
    // A prerequisite that has left git may be this address under its previous name.
    let is_other_resource = |id: &InstanceId| id.resource != *name && ctx.spec.resources.contains_key(&id.resource);
    ctx.spec.resources[name].agent.is_floating_address()
        && !ctx.quirks.has(Quirk::RestartPropagation)
        && ordering.then_action == OrderAction::Start
        && dependant.claim.after.iter().all(is_other_resource)
        && !instance_plans.of_resource(ordering.first).any(InstancePlan::is_stopping)
        && !ctx.state.is_outdated(ctx.spec, dependant.key, dependant.claim)
}

/// Tells whether the `first` resource of an order keeps running for the instances of `then`. It is computed once per
/// order and shared by those instances.
struct RequiredResourceAvailability<'l> {
    predecessors: PredecessorIndex<'l>,
    needs_promoted_role: bool,
    /// Some node has not reported yet whether `first` runs there.
    awaits_probes: bool,
    /// The summary over all instances of `first`. None: each instance of `then` depends only on its paired instances,
    /// and needs its own summary.
    summary_of_all_predecessors: Option<PredecessorSummary>,
    /// The nodes on which a replica of `first` stops (for Pacemaker: starts). Filled only if `first` is a clone and
    /// `then` is not.
    nodes_with_replica_changes: BTreeSet<NodeIdx>,
    are_both_clones: bool,
}

impl<'l> RequiredResourceAvailability<'l> {
    fn new(ctx: &PlanContext<'_>, ordering: &'l OrderEdge, instance_plans: &InstancePlans<'_>) -> Self {
        let predecessors = PredecessorIndex::new(ordering, instance_plans);
        let needs_promoted_role = ordering.waits_for_promotion();
        let mut summary_of_all_predecessors = None;
        if ordering.pairing == InstancePairing::All {
            summary_of_all_predecessors = Some(PredecessorSummary::new(
                ctx,
                instance_plans,
                &instance_plans.by_resource[ordering.first],
                needs_promoted_role,
            ));
        }
        let requires_whole_clone =
            summary_of_all_predecessors.is_some() && ctx.resources[ordering.first].clone.is_some();
        let then_is_clone = ctx.resources[ordering.then].clone.is_some();
        let mut nodes_with_replica_changes = BTreeSet::new();
        if requires_whole_clone && !then_is_clone && !needs_promoted_role {
            for first in instance_plans.of_resource(ordering.first) {
                if ctx.quirks.has(Quirk::RestartPropagation) {
                    nodes_with_replica_changes.extend(first.start_node());
                } else if first.is_stopping() {
                    nodes_with_replica_changes.extend(first.claims.iter().map(|(live_claim, _)| live_claim.node));
                }
            }
        }
        let awaits_probes =
            instance_plans.awaits_probes[ordering.first] && !ctx.quirks.has(Quirk::AssumesPendingActionsSucceed);
        let are_both_clones = requires_whole_clone && then_is_clone;
        Self {
            predecessors,
            needs_promoted_role,
            awaits_probes,
            summary_of_all_predecessors,
            nodes_with_replica_changes,
            are_both_clones,
        }
    }

    /// Whether instance `then` may go on running on this node.
    fn lets_dependant_keep_running(
        &self,
        ctx: &PlanContext<'_>,
        instance_plans: &InstancePlans<'_>,
        then: InstanceIdx,
        node: NodeIdx,
    ) -> bool {
        let own_summary;
        let summary = match &self.summary_of_all_predecessors {
            Some(shared) => shared,
            None => {
                own_summary = PredecessorSummary::new(
                    ctx,
                    instance_plans,
                    self.predecessors.predecessors_of(instance_plans, then, node),
                    self.needs_promoted_role,
                );
                &own_summary
            }
        };
        if (self.awaits_probes || summary.any_outcome_unknown) && !summary.any_stops {
            return true;
        }
        if let Some(min_instances) = self.predecessors.ordering.min_instances {
            // Replicas that are assigned but not running yet count too, so the dependants need not stop and wait for
            // them.
            return summary.running_or_assigned_count >= min_instances as usize;
        }
        // Without `interleave`, one replica that restarts restarts all dependants. For Pacemaker, even the first start
        // of a replica restarts them.
        let restarts_all_dependants = self.are_both_clones && summary.any_restarts;
        summary.any_keeps_running && !restarts_all_dependants && !self.nodes_with_replica_changes.contains(&node)
    }
}

/// What some instances of an order's `first` resource are about to do: stop, restart or keep running.
#[derive(Default)]
struct PredecessorSummary {
    any_outcome_unknown: bool,
    any_stops: bool,
    any_restarts: bool,
    any_keeps_running: bool,
    running_or_assigned_count: usize,
}

impl PredecessorSummary {
    fn new(
        ctx: &PlanContext<'_>,
        instance_plans: &InstancePlans<'_>,
        predecessors: &[InstanceIdx],
        needs_promoted_role: bool,
    ) -> Self {
        let mut summary = Self::default();
        for &first in predecessors {
            let instance_plan = &instance_plans.instances[first];
            let keeps_running = instance_plan.keeps_running(ctx, needs_promoted_role)
                || (instance_plan.migrates_live && !needs_promoted_role);
            // For Pacemaker no outcome is unknown: a blocked, failed instance counts as stopped, and so does everything
            // on a lost node.
            summary.any_outcome_unknown |=
                instance_plan.has_unknown_outcome() && !ctx.quirks.has(Quirk::AssumesPendingActionsSucceed);
            summary.any_stops |= instance_plan.is_stopping() || (needs_promoted_role && instance_plan.is_demoted());
            summary.any_restarts |= is_restarting(ctx, instance_plan, needs_promoted_role);
            summary.any_keeps_running |= keeps_running;
            summary.running_or_assigned_count += usize::from(keeps_running || instance_plan.assigned.is_some());
        }
        summary
    }
}

/// Whether an instance restarts, as far as its dependants are concerned.
fn is_restarting(ctx: &PlanContext<'_>, instance_plan: &InstancePlan<'_>, needs_promoted_role: bool) -> bool {
    if ctx.quirks.has(Quirk::RestartPropagation) {
        return restarts_dependants(instance_plan, needs_promoted_role);
    }
    instance_plan.is_stopping() && instance_plan.assigned.is_some()
}
