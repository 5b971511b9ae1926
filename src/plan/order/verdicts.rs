//! Sums up the steps and claims of each instance in one [`InstanceVerdict`].

use crate::InstanceVerdict;
use crate::index::NodeIdx;
use crate::order::StepGraphBuilder;
use crate::order::instance_plans::{ClaimDisposition, InstancePlan};
use crate::place::fencing::lost_resource_verdict;
use crate::place::nodes::NodeAvailability;
use hafen_model::{InstanceId, Reason};
use std::collections::BTreeMap;

impl StepGraphBuilder<'_, '_> {
    /// Gives each instance a verdict. It comes from the step that is closest to being done or, without steps, from the
    /// instance's claims.
    pub(super) fn set_verdicts(&mut self) {
        let mut verdicts: BTreeMap<InstanceId, InstanceVerdict> = BTreeMap::new();
        for instance_plan in &self.instance_plans.instances {
            let claim_verdict = instance_plan.claims.iter().find_map(|(live_claim, disposition)| match disposition {
                ClaimDisposition::LeaveAlone(reason) => Some(InstanceVerdict::Blocked(reason.clone())),
                ClaimDisposition::AdoptWhereFound => Some(InstanceVerdict::Wait(Reason::Placed)),
                ClaimDisposition::AwaitNodeProvenOff => {
                    Some(lost_resource_verdict(self.ctx, &instance_plan.id.resource, live_claim.node))
                }
                ClaimDisposition::Stay | ClaimDisposition::Stop(_) => None,
            });
            let awaits_start = instance_plan.assigned.is_some() && instance_plan.claims.is_empty();
            let idle_verdict = match instance_plan.assigned {
                Some((node, _)) if awaits_start => self.verdict_without_steps(instance_plan, node),
                Some(_) | None => match instance_plan.update_obstacle.clone() {
                    Some(obstacle) => InstanceVerdict::Wait(Reason::UpdateQueued { obstacle }),
                    None => InstanceVerdict::Keep,
                },
            };
            verdicts.insert(instance_plan.id.clone(), claim_verdict.unwrap_or(idle_verdict));
        }
        let mut step_verdicts: BTreeMap<InstanceId, InstanceVerdict> = BTreeMap::new();
        for step in &self.instance_steps {
            let id = self.instance_plans.instances[step.instance].id.clone();
            let verdict = self.graph.verdict_of(step.vertex);
            let is_better = step_verdicts.get(&id).is_none_or(|current| verdict_rank(&verdict) < verdict_rank(current));
            if is_better {
                step_verdicts.insert(id, verdict);
            }
        }
        for (id, verdict) in step_verdicts {
            let stays_blocked = matches!(verdicts.get(&id), Some(InstanceVerdict::Blocked(_)));
            if !stays_blocked {
                verdicts.insert(id, verdict);
            }
        }
        self.graph.verdicts = verdicts;
    }

    /// The verdict for an instance that is assigned but has neither a claim nor a step. Unless it is unmanaged, its
    /// assignment is outdated and about to change.
    fn verdict_without_steps(&self, instance_plan: &InstancePlan<'_>, node: NodeIdx) -> InstanceVerdict {
        let node_info = &self.ctx.nodes[node];
        let is_managed = instance_plan.resource.is_none_or(|resource| self.ctx.resources[resource].is_managed);
        if !is_managed {
            return InstanceVerdict::Blocked(Reason::Unmanaged);
        }
        match node_info.availability {
            NodeAvailability::Online => InstanceVerdict::Wait(Reason::BetterNode { from: node_info.id.clone() }),
            NodeAvailability::Joining | NodeAvailability::Suspect | NodeAvailability::Absent => {
                InstanceVerdict::Wait(Reason::NodeLost { node: node_info.id.clone() })
            }
        }
    }
}

/// Ranks the verdicts of one instance's steps; the lowest rank becomes the verdict of the instance. A step that can be
/// done now ranks lowest.
fn verdict_rank(verdict: &InstanceVerdict) -> u8 {
    match verdict {
        InstanceVerdict::Act => 0,
        InstanceVerdict::Wait(_) => 1,
        InstanceVerdict::Blocked(_) => 2,
        InstanceVerdict::Keep => 3,
    }
}
