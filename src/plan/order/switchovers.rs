//! Delays the demotion or stop of a healthy primary until its replicas were checked again (`state::switchovers`).
//!
//! The steps that lead up to it wait too. So clients notice nothing of a switchover that is cancelled, and `promoteIf`
//! can use the address of the service. If the next primary must restart, it does so after the demotion.

use crate::InstanceVerdict;
use crate::index::{NodeIdx, ResourceIdx, StepIdx};
use crate::order::StepGraphBuilder;
use crate::order::graph::{EdgeStrength, StepKind, visit_steps};
use crate::order::soft_edges::SoftEdge;
use crate::place::context::PlanContext;
use crate::place::order_edges::OrderEdge;
use hafen_model::planted::{Planted, planted};
use hafen_model::{InstanceId, Reason, Role};
use hafen_state::{Claim, ClaimKey, OverrideKind, SwitchoverPlan};
use std::collections::BTreeSet;

impl StepGraphBuilder<'_, '_> {
    /// A replica that must restart before its promotion stops only after the demotion of the primary. It would miss
    /// writes otherwise, and no replica could be promoted.
    pub(super) fn collect_replica_restart_edges(&self, soft_edges: &mut Vec<SoftEdge>) {
        let ctx = self.ctx;
        for name in ctx.state.primaries.keys().filter(|name| ctx.spec.files.tracks_replicas(name)) {
            let Some((primary, _)) = ctx.state.serving_primary(name) else { continue };
            let Some(&demotion) = self.graph.vertex_by_step.get(&(StepKind::Demote, primary.clone())) else { continue };
            let Some(&resource) = ctx.resource_indexes.get(name) else { continue };
            for promotion in self.steps_of(resource).iter().filter(|step| step.kind == StepKind::Promote) {
                if let Some(stop) = self.find_step(promotion.instance, &StepKind::Stop, promotion.node)
                    && ctx.state.claim_on(name, ctx.nodes[promotion.node].id).is_some_and(Claim::is_running)
                {
                    soft_edges.push(SoftEdge::new(demotion, stop, EdgeStrength::Required));
                }
            }
        }
    }

    /// Whether a primary that stops must be demoted first, so that its successor can be compared with it.
    pub(super) fn must_report_position(&self, key: &ClaimKey, claim: &Claim) -> bool {
        let name = &key.instance.resource;
        if self.ctx.spec.files.position_command(name).is_none()
            || claim.role != Role::Promoted
            || claim.failure.is_some()
        {
            return false;
        }
        // systemd restarts no unit while its host shuts down.
        let is_shutting_down = self
            .ctx
            .node_indexes
            .get(&key.node)
            .is_some_and(|node| self.ctx.nodes[*node].evacuating_override_kind() == Some(&OverrideKind::Shutdown));
        if is_shutting_down
            && !self
                .ctx
                .spec
                .files
                .of_resource(name)
                .is_some_and(|file_set| file_set.on_change.applies_without_restart())
        {
            return false;
        }
        self.ctx.assignment.iter().any(|(instance, assignment)| {
            instance.resource == *name && assignment.to.role == Role::Promoted && assignment.to.node != key.node
        })
    }

    pub(super) fn delay_unapproved_switchovers(
        &mut self,
        orderings: &[OrderEdge],
        steps_awaiting_probes: &BTreeSet<StepIdx>,
    ) {
        let ctx = self.ctx;
        if planted(Planted::SwitchoverTrustsOldCheck) {
            return;
        }
        for name in ctx.state.primaries.keys() {
            let Some(primary) = ctx.state.primary_needing_switchover(name) else { continue };
            let Some(&resource) = ctx.resource_indexes.get(name) else { continue };
            let Some(&node) = ctx.node_indexes.get(&primary.node) else { continue };
            let mut primary_steps = self.steps_of(resource);
            primary_steps.retain(|step| step.node == node && step.kind.takes_service_away());
            if primary_steps.is_empty() {
                continue;
            }
            let switchover = ctx.state.switchovers.get(name);
            let is_postponed = switchover.is_some_and(|switchover| switchover.is_postponed);
            if is_failover(ctx, orderings, primary, resource, node) {
                // A postponed request has had its checks. Its record stays, or it would look like a new request.
                if is_postponed {
                    self.graph.switchovers.insert(name.clone(), SwitchoverPlan::AfterProbes);
                }
                if is_postponed || !is_switchover_requested(ctx, primary) {
                    continue;
                }
            }
            let awaits_probes = primary_steps.iter().all(|step| steps_awaiting_probes.contains(&step.vertex));
            let plan = if awaits_probes { SwitchoverPlan::AfterProbes } else { SwitchoverPlan::AfterApproval };
            self.graph.switchovers.insert(name.clone(), plan);
            // The wait for probes may be long, so it must not hold up the other services of a drained node.
            if (awaits_probes && is_postponed) || switchover.is_some_and(|switchover| switchover.is_approved) {
                continue;
            }
            let reason = match ctx.state.awaited_successor(name) {
                Some((node, Some(lag_bytes))) => {
                    Reason::AwaitsReplica { resource: name.clone(), node: node.clone(), lag_bytes }
                }
                Some((_, None)) | None => Reason::AwaitsSyncCheck { resource: name.clone() },
            };
            for step in self.steps_of_switchover(resource, node) {
                self.block_step(step, InstanceVerdict::Wait(reason.clone()));
            }
        }
    }

    /// The steps that disturb healthy services for the sake of this switchover. On a drained node these are all such
    /// steps, because a failed check cancels the whole drain. Its assignment outlives it until the leader plans again.
    fn steps_of_switchover(&self, resource: ResourceIdx, node: NodeIdx) -> BTreeSet<StepIdx> {
        let mut first_steps = self.steps_of(resource);
        let switchover = self.ctx.state.switchovers.get(self.ctx.resources[resource].id);
        if switchover.is_some_and(|switchover| !switchover.failed.is_empty())
            || self.ctx.nodes[node].evacuating_override_kind() == Some(&OverrideKind::Drain)
        {
            first_steps.extend(self.instance_steps.iter().filter(|step| step.node == node).cloned());
        }
        let predecessors_of = |step| self.graph.step_graph.predecessors(step).map(|(predecessor, _)| predecessor);
        let mut steps = BTreeSet::new();
        for step in first_steps {
            visit_steps(step.vertex, &mut steps, predecessors_of);
        }
        steps.retain(|vertex| {
            let step = &self.graph.step_graph[*vertex].step;
            step.kind.takes_service_away() && self.ctx.state.claims.get(&step.key).is_some_and(Claim::is_running)
        });
        steps
    }
}

pub(super) fn is_switchover_requested(ctx: &PlanContext<'_>, primary: &ClaimKey) -> bool {
    ctx.state.overrides.values().any(|override_| ctx.state.is_switchover_request(override_, primary))
}

/// Whether the primary moves because a service next to it, such as its address or its disk, has failed. A `promoteIf` may
/// then fail although the replica has all writes.
fn is_failover(
    ctx: &PlanContext<'_>,
    orderings: &[OrderEdge],
    primary: &ClaimKey,
    resource: ResourceIdx,
    node: NodeIdx,
) -> bool {
    orderings.iter().any(|ordering| {
        (ordering.first == resource
            && is_down_after_failure(ctx, ordering.then, node)
            && is_assigned_elsewhere(ctx, ordering.then, primary))
            || (ordering.then == resource && is_down_after_failure(ctx, ordering.first, node))
    })
}

fn is_assigned_elsewhere(ctx: &PlanContext<'_>, resource: ResourceIdx, primary: &ClaimKey) -> bool {
    let assignment = ctx.assignment.get(&InstanceId::plain(ctx.resources[resource].id.clone()));
    assignment.is_some_and(|assignment| assignment.to.node != primary.node)
}

fn is_down_after_failure(ctx: &PlanContext<'_>, resource: ResourceIdx, node: NodeIdx) -> bool {
    let resource_info = &ctx.resources[resource];
    if let Some(live_claim) = resource_info.claim_on(node) {
        return live_claim.claim.failure.is_some();
    }
    let has_failed_here = resource_info.history.iter().any(|(failed_node, record)| {
        *failed_node == node && record.fail_count > 0 && ctx.is_failure_unexpired(resource, record)
    });
    has_failed_here && resource_info.claims.is_empty()
}
