//! Resources that are not in git any more stop in their own order, and their replacements wait for them.
//!
//! Input: the claims of resources that are not in the spec. Output: edges, and blocks if no step stops the old
//! resource.

use crate::Verdict;
use crate::index::{ResourceIdx, StepIdx};
use crate::order::StepGraphBuilder;
use crate::order::graph::{EdgeStrength, StepKind};
use crate::order::soft_edges::SoftEdge;
use hafen_model::{AgentRef, Reason};
use std::collections::BTreeMap;

impl StepGraphBuilder<'_, '_> {
    /// Makes the new resource wait until the old one has stopped after a rename, which is a removal and an addition.
    /// The probes of the new resource wait too, because they would find the old one.
    pub(super) fn add_rename_edges(&mut self) {
        let ctx = self.ctx;
        if ctx.orphan_claims.is_empty() {
            return;
        }
        let mut by_agent: BTreeMap<&AgentRef, Vec<ResourceIdx>> = BTreeMap::new();
        for (resource, resource_info) in ctx.resources.iter_enumerated() {
            by_agent.entry(&resource_info.spec.agent).or_default().push(resource);
        }
        for live_claim in &ctx.orphan_claims {
            let Some(claimed_definition) = ctx.state.definitions.get(&live_claim.claim.definition) else { continue };

            let mut waiting_steps: Vec<StepIdx> = Vec::new();
            for &resource in by_agent.get(&claimed_definition.resource.agent).into_iter().flatten() {
                if !ctx.spec.is_same_service(&claimed_definition.resource, ctx.resources[resource].spec) {
                    continue;
                }
                let steps = self.steps_by_resource[resource].iter().map(|step| &self.instance_steps[*step]);
                waiting_steps.extend(steps.filter(|step| step.kind == StepKind::Start).map(|step| step.vertex));
                waiting_steps.extend(self.probes_by_resource[resource].iter().map(|(_, probe)| *probe));
            }
            for waiting_step in waiting_steps {
                let old_name = live_claim.key.instance.resource.clone();
                match self.stop_step_of(live_claim.key) {
                    Some(stop) => self.add_required_edge(stop, waiting_step),
                    None => self.block_step(waiting_step, Verdict::Wait(Reason::SameAs { old: old_name })),
                }
            }
        }
    }

    /// Resources that are not in git any more stop in the reverse of the order in which they started. Orders of
    /// different commits may contradict each other, so these edges are soft: no stop may wait forever.
    pub(super) fn orphan_stop_edges(&self) -> Vec<SoftEdge> {
        let mut soft_edges = Vec::new();
        if self.ctx.orphan_claims.is_empty() {
            return soft_edges;
        }
        let state = self.ctx.state;
        for (then, claim) in &state.claims {
            let Some(before) = self.stop_step_of(then) else { continue };
            for instance in &claim.after {
                let both_in_spec =
                    [&then.instance, instance].iter().all(|id| self.ctx.resource_indexes.contains_key(&id.resource));
                if both_in_spec {
                    continue;
                }
                for (first, _) in state.claims_of(&instance.resource) {
                    if &first.instance == instance
                        && let Some(after) = self.stop_step_of(first)
                    {
                        soft_edges.push(SoftEdge {
                            before,
                            after,
                            strength: EdgeStrength::Required,
                            is_reversible: false,
                        });
                    }
                }
            }
        }
        soft_edges
    }
}
