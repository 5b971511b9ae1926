//! The rules by which Pacemaker spreads stops and restarts to other resources, where they differ from hafen's.
//!
//! `order` applies them with [`Quirk::RestartPropagation`](super::quirks::Quirk::RestartPropagation), and to the
//! connections of remote nodes.

use crate::index::{NodeIdx, ResourceIdx};
use crate::order::instance_plans::{ClaimDisposition, InstancePlan, InstancePlans};
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::order_edges::{InstancePairing, OrderEdge};
use hafen_model::{OrderAction, OrderStrength, Reason};
use std::collections::BTreeSet;

/// Pacemaker reads a required order of two stops like this: whenever the first resource stops, so does the second.
pub fn apply_stop_after_stop_orders(
    ctx: &PlanContext<'_>,
    orderings: &[OrderEdge],
    instance_plans: &mut InstancePlans<'_>,
) {
    for ordering in orderings {
        let orders_two_stops = ordering.first_action == OrderAction::Stop && ordering.then_action == OrderAction::Stop;
        if ordering.strength != OrderStrength::Required || !orders_two_stops {
            continue;
        }
        let first_goes_down =
            instance_plans.of_resource(ordering.first).flat_map(|first| &first.claims).any(|(_, disposition)| {
                matches!(disposition, ClaimDisposition::Stop(_) | ClaimDisposition::AwaitNodeProvenOff)
            });
        if !first_goes_down {
            continue;
        }
        for &then in &instance_plans.by_resource[ordering.then] {
            for (_, disposition) in &mut instance_plans.instances[then].claims {
                if *disposition == ClaimDisposition::Stay {
                    *disposition =
                        ClaimDisposition::Stop(Reason::Follows { other: ctx.resources[ordering.first].id.clone() });
                }
            }
        }
    }
}

/// Stops everything on a remote node before its connection stops. Returns the resources that changed.
pub fn stop_resources_behind_connection(
    ctx: &PlanContext<'_>,
    connection: ResourceIdx,
    node: NodeIdx,
    instance_plans: &mut InstancePlans<'_>,
) -> BTreeSet<ResourceIdx> {
    let mut changed_resources = BTreeSet::new();
    // A Pacemaker guest node moves with its container. If the container migrates live, the resources inside keep
    // running, even if the connection restarts.
    if ctx.resources[connection].container.is_some_and(|container| instance_plans.migrates_live(container)) {
        return changed_resources;
    }
    // If the connection failed and is being restored, the resources on the remote node go on running.
    let can_reconnect = ctx.resources[connection].container.is_none();
    if can_reconnect && ctx.resources[connection].claims.iter().any(|live_claim| live_claim.claim.failure.is_some()) {
        return changed_resources;
    }
    if !instance_plans.of_resource(connection).any(InstancePlan::is_stopping) {
        return changed_resources;
    }
    let reason = Reason::Follows { other: ctx.resources[connection].id.clone() };
    for instance_plan in &mut instance_plans.instances {
        for (live_claim, disposition) in &mut instance_plan.claims {
            if live_claim.node == node && *disposition == ClaimDisposition::Stay {
                *disposition = ClaimDisposition::Stop(reason.clone());
                changed_resources.extend(instance_plan.resource);
            }
        }
    }
    changed_resources
}

/// Whether Pacemaker restarts the dependants of an instance. Unlike in hafen, a first start is enough for that.
pub fn restarts_dependants(instance_plan: &InstancePlan<'_>, needs_promoted_role: bool) -> bool {
    if needs_promoted_role {
        instance_plan.is_stopping() && instance_plan.should_be_in_promoted_role()
    } else {
        instance_plan.start_node().is_some()
    }
}

/// Whether Pacemaker keeps a required resource running because its dependant cannot be stopped. `live_claim` is the
/// dependant's claim, and `reason` says why it cannot be stopped.
///
/// Within a group, Pacemaker always does. Otherwise it lets the required resource stop in two cases: the dependant is
/// unmanaged and has not failed, or the order names a group or a clone.
pub fn dependant_blocks_stop(ordering: &OrderEdge, live_claim: &LiveClaim<'_>, reason: &Reason) -> bool {
    let is_only_unmanaged = *reason == Reason::Unmanaged && live_claim.claim.failure.is_none();
    ordering.pairing == InstancePairing::SameInstance || (ordering.names_primitives_directly && !is_only_unmanaged)
}
