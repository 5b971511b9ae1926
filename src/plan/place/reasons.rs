//! Gives one [`Reason`] why an instance is assigned to a node, leaves a node, or runs nowhere.
//!
//! The [`Placer`] asks for these reasons while it places resources. Only the strongest reason is given, as free text if
//! no variant fits.
//!
//! Deliberately absent: the list of all contributions to a score (see `explain`).

use crate::explain::describe_score_source;
use crate::index::{IndexVec, NodeIdx, PlacementUnitIdx, ResourceIdx};
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::nodes::UnavailableReason;
use crate::place::placer::Placer;
use crate::place::score::{ScoreSource, visit_score_parts};
use hafen_model::compat::ColocationPartnerState;
use hafen_model::{Reason, Role};
use hafen_state::{Override, OverrideKind};

impl Placer<'_, '_> {
    /// Why an instance is assigned to this node.
    pub fn placement_reason(&self, resource: ResourceIdx, node: NodeIdx) -> Reason {
        let resource_info = &self.ctx.resources[resource];
        for override_entry in &resource_info.overrides {
            if matches!(&override_entry.kind, OverrideKind::Move { to } if to == self.ctx.nodes[node].id) {
                return override_reason(override_entry);
            }
        }
        reason_for_node(self.ctx, resource, resource_info.claims.first(), node)
    }

    /// Why no node may run a resource, with the reason for each node.
    pub fn unplaced_reason(&self, unit: PlacementUnitIdx, resource: ResourceIdx) -> Reason {
        if let Some((node, until_ms)) = self.base_scores[resource].next_start_retry {
            return Reason::Backoff { node: self.ctx.nodes[node].id.clone(), until_ms };
        }
        for edge in self.colocations_as_dependant[unit]
            .iter()
            .map(|edge| self.colocations[*edge])
            .filter(|edge| edge.score.is_infinite())
        {
            if !self.nodes_satisfying_colocation(&edge).contains(&true) {
                let partner_id = self.ctx.resources[edge.colocated_with_resource].id;
                return Reason::colocation_partner_missing(partner_id, ColocationPartnerState::RunsNowhere);
            }
        }
        let mut node_reasons: Vec<String> = Vec::new();
        let mut has_reason = IndexVec::filled(false, self.ctx.nodes.len());
        visit_score_parts(self.ctx, resource, &mut |node, delta, source| {
            if delta.is_never() && !has_reason[node] {
                has_reason[node] = true;
                let node = self.ctx.nodes[node].id;
                node_reasons.push(format!("{node} {}", describe_score_source(&source, node)));
            }
        });
        for (node, has_reason) in has_reason.iter_enumerated() {
            if !has_reason {
                let obstacle = self.describe_capacity_or_colocation_ban(unit, resource, node);
                node_reasons.push(format!("{} {obstacle}", self.ctx.nodes[node].id));
            }
        }
        Reason::NoNode { why: node_reasons.join(", ") }
    }

    /// Why a resource may not run on a node that its own scores allow. The text follows the name of the node.
    fn describe_capacity_or_colocation_ban(
        &self,
        unit: PlacementUnitIdx,
        resource: ResourceIdx,
        node: NodeIdx,
    ) -> String {
        if self.capacity_shortages.get(&unit).is_some_and(|full_nodes| full_nodes.contains(&node)) {
            for (kind, amount) in self.ctx.utilization(resource) {
                let free_amount = self.free_capacity_of_kind(node, kind).max(0);
                if amount > free_amount {
                    return format!("has too little capacity ({kind}: {amount} needed, {free_amount} free)");
                }
            }
            return "has too little capacity".to_owned();
        }
        for &colocation in &self.colocations_as_dependant[unit] {
            let colocation = &self.colocations[colocation];
            if colocation.dependant_role == Some(Role::Promoted) {
                continue;
            }
            let partner = self.ctx.resources[colocation.colocated_with_resource].id;
            let runs_partner = self.nodes_satisfying_colocation(colocation)[node];
            if colocation.score.is_infinite() && !runs_partner {
                return format!("does not run {partner}, which it must run with");
            }
            if colocation.score.is_never() && runs_partner {
                return format!("runs {partner}, which it must not run with");
            }
        }
        "is excluded by a colocation".to_owned()
    }
}

/// The reason for assigning an instance to `node`. `live_claim` is the instance's current claim, if it has one.
pub fn reason_for_node(
    ctx: &PlanContext<'_>,
    resource: ResourceIdx,
    live_claim: Option<&LiveClaim<'_>>,
    node: NodeIdx,
) -> Reason {
    match live_claim {
        None => Reason::Placed,
        Some(live_claim) if live_claim.node != node => reason_for_leaving(ctx, resource, live_claim.node),
        Some(live_claim) if live_claim.claim.failure.is_some() => Reason::Recover { node: ctx.nodes[node].id.clone() },
        Some(_) => Reason::InPlace,
    }
}

/// The [`Reason`] for an override, with the operator who set it and the operator's comment.
pub fn override_reason(override_entry: &Override) -> Reason {
    Reason::Override { by: override_entry.by.clone(), reason: override_entry.reason.clone() }
}

/// Why an instance leaves a node: the strongest reason against that node.
pub fn reason_for_leaving(ctx: &PlanContext<'_>, resource: ResourceIdx, current_node: NodeIdx) -> Reason {
    let node_info = &ctx.nodes[current_node];
    if node_info.is_unclean() {
        return Reason::NodeLost { node: node_info.id.clone() };
    }
    let mut reason = Reason::BetterNode { from: node_info.id.clone() };
    let mut has_reason = false;
    visit_score_parts(ctx, resource, &mut |node, delta, source| {
        if node != current_node || !delta.is_never() || has_reason {
            return;
        }
        has_reason = true;
        reason = match source {
            ScoreSource::Unavailable(UnavailableReason::Drained(_) | UnavailableReason::NoNodeDocument) => {
                Reason::Draining { node: node_info.id.clone() }
            }
            ScoreSource::Override(override_entry) => override_reason(override_entry),
            ScoreSource::FailureThreshold(fail_count) => {
                Reason::Threshold { node: node_info.id.clone(), failures: fail_count }
            }
            ScoreSource::MovedAfterFailure | ScoreSource::StartFailed { .. } => {
                Reason::Threshold { node: node_info.id.clone(), failures: 1 }
            }
            ScoreSource::Unavailable(_)
            | ScoreSource::NotOptedIn
            | ScoreSource::Location(_)
            | ScoreSource::Stickiness
            | ScoreSource::NotInstalled(_)
            | ScoreSource::FilesInvalid(_)
            | ScoreSource::RejoinAwaitsPrimary
            | ScoreSource::Diverged
            | ScoreSource::DiskBusy(_)
            | ScoreSource::DiskReplicaUnusable(..)
            | ScoreSource::PromotionScoreFromSyncStatus
            | ScoreSource::Capacity
            | ScoreSource::ColocatedWith(_)
            | ScoreSource::Dependant(_)
            | ScoreSource::PromotionScore(_)
            | ScoreSource::PromotionBanned(_) => Reason::BetterNode { from: node_info.id.clone() },
        };
    });
    reason
}
