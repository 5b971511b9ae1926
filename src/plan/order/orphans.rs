//! Orders the stops of orphans: resources that still have claims but were removed from git. A renamed resource waits
//! for the stop under its old name.

use crate::index::ResourceIdx;
use crate::order::StepGraphBuilder;
use crate::order::graph::EdgeStrength;
use crate::order::soft_edges::SoftEdge;
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext};
use hafen_model::{AgentRef, Reason};
use std::collections::BTreeMap;

impl StepGraphBuilder<'_, '_> {
    /// After a rename, makes the resource under the new name wait until it has stopped under the old name.
    pub(super) fn add_renamed_resource_edges(&mut self) {
        let ctx = self.ctx;
        let claims = claims_under_old_names(ctx);
        if claims.is_empty() {
            return;
        }
        let mut resources_by_agent: BTreeMap<&AgentRef, Vec<ResourceIdx>> = BTreeMap::new();
        for (resource, resource_info) in ctx.resources.iter_enumerated() {
            resources_by_agent.entry(&resource_info.spec.agent).or_default().push(resource);
        }
        for live_claim in claims {
            let Some(claimed_definition) = ctx.state.definitions.get(&live_claim.claim.definition) else { continue };
            for &resource in resources_by_agent.get(&claimed_definition.resource.agent).into_iter().flatten() {
                if ctx.spec.is_same_service(&claimed_definition.resource, ctx.resources[resource].spec) {
                    let reason = Reason::SameAs { old: live_claim.key.instance.resource.clone() };
                    self.wait_for_end_of_claim(resource, live_claim.key, &reason);
                }
            }
        }
    }

    /// Edges that stop removed resources in the reverse of their start order. The resources may have started under
    /// different commits with contradictory orders, so the caller drops an edge that would close a cycle.
    pub(super) fn orphan_stop_edges(&self) -> Vec<SoftEdge> {
        let mut soft_edges = Vec::new();
        if self.ctx.orphan_claims.is_empty() {
            return soft_edges;
        }
        let state = self.ctx.state;
        for (then, claim) in &state.claims {
            let Some(earlier_step) = self.stop_step_of(then) else { continue };
            for instance in &claim.after {
                let both_in_spec =
                    [&then.instance, instance].iter().all(|id| self.ctx.resource_indexes.contains_key(&id.resource));
                if both_in_spec {
                    continue;
                }
                for (first, _) in state.claims_of(&instance.resource) {
                    if &first.instance == instance
                        && let Some(later_step) = self.stop_step_of(first)
                    {
                        soft_edges.push(SoftEdge::new(earlier_step, later_step, EdgeStrength::Required));
                    }
                }
            }
        }
        soft_edges
    }
}

/// The claims whose names git has removed, or now uses for other services.
fn claims_under_old_names<'c, 'a>(ctx: &'c PlanContext<'a>) -> Vec<&'c LiveClaim<'a>> {
    let mut claims: Vec<&LiveClaim<'a>> = ctx.orphan_claims.iter().collect();
    if ctx.quirks.has(Quirk::IgnoresDefinitionUsedAtStart) {
        return claims;
    }
    for (resource, resource_info) in ctx.resources.iter_enumerated() {
        for live_claim in &resource_info.claims {
            if !ctx.has_current_definition(resource, live_claim.claim)
                && ctx.state.is_name_reused(ctx.spec, resource_info.id, live_claim.claim)
            {
                claims.push(live_claim);
            }
        }
    }
    claims
}
