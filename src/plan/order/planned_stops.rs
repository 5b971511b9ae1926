//! Keeps a healthy service running until every node has probed it, if it is only to move or to restart.
//!
//! Its next start needs these probes, and a lost node may never deliver them. The services that would stop for its sake
//! wait too. Nothing waits that a recovery, a shutdown or the start of another service depends on.

use crate::index::{NodeIdx, ResourceIdx};
use crate::order::graph::StepKind;
use crate::order::{InstanceStep, StepGraphBuilder};
use crate::place::nodes::NodeAvailability;
use hafen_model::Reason;
use hafen_state::OverrideKind;
use std::collections::BTreeSet;

impl StepGraphBuilder<'_, '_> {
    pub(super) fn delay_planned_stops_until_probed(&mut self) {
        let mut delayed_stops = Vec::new();
        for step in self.instance_steps.iter().filter(|step| step.kind == StepKind::Stop) {
            if let Some(resource) = self.instance_plans.instances[step.instance].resource
                && let Some(node) = self.node_with_awaited_probe(resource)
            {
                delayed_stops.push((step.vertex, resource, node));
            }
        }
        if delayed_stops.is_empty() {
            return;
        }
        let mut visited_steps = BTreeSet::new();
        for step in self.instance_steps.iter().filter(|step| self.is_urgent(step)) {
            self.visit_with_predecessors(step.vertex, &mut visited_steps);
        }
        for (stop, resource, node) in delayed_stops {
            // One probe is enough for each step, because the next plan waits for the next one.
            for step in self.visit_with_predecessors(stop, &mut visited_steps) {
                if matches!(self.graph.step_graph[step].step.kind, StepKind::Stop | StepKind::Demote) {
                    self.wait_for_probe(resource, node, step);
                }
            }
        }
    }

    /// A node that has not probed the resource. A probe that waits itself does not count, since it may wait for a stop.
    fn node_with_awaited_probe(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        let ctx = self.ctx;
        for &node in &ctx.resources[resource].unprobed_nodes {
            if ctx.nodes[node].availability != NodeAvailability::Online {
                return Some(node);
            }
        }
        let graph = &self.graph.step_graph;
        for &(node, probe) in &self.probes_by_resource[resource] {
            if graph[probe].blocker.is_none() && graph.predecessors(probe).next().is_none() {
                return Some(node);
            }
        }
        None
    }

    fn is_urgent(&self, step: &InstanceStep) -> bool {
        let instance_plan = &self.instance_plans.instances[step.instance];
        let Some(resource) = instance_plan.resource else { return true };
        if matches!(step.kind, StepKind::Stop | StepKind::Demote) {
            return instance_plan.assigned.is_none() || !self.may_keep_running(step);
        }
        step.kind == StepKind::Start
            && instance_plan.claims.is_empty()
            && self.ctx.resources[resource].unprobed_nodes.is_empty()
    }

    /// Whether it does no harm to delay this stop or demotion.
    fn may_keep_running(&self, instance_step: &InstanceStep) -> bool {
        let ctx = self.ctx;
        let step = &self.graph.step_graph[instance_step.vertex].step;
        let Some(claim) = ctx.state.claims.get(&step.key) else { return false };
        let evacuation = ctx.nodes[instance_step.node].evacuating_override_kind();
        if !ctx.state.is_instance_running_and_idle(&step.key.instance)
            || !claim.after.iter().all(|instance| ctx.state.is_instance_running_and_idle(instance))
            || evacuation.is_some_and(|kind| *kind != OverrideKind::Drain)
        {
            return false;
        }
        if let Reason::Follows { other } = &step.reason {
            let Some(&other) = ctx.resource_indexes.get(other) else { return false };
            return self.instance_plans.of_resource(other).any(|plan| plan.is_stopping() || plan.is_demoted());
        }
        step.reason.is_update()
            || matches!(step.reason, Reason::BetterNode { .. } | Reason::Draining { .. } | Reason::Override { .. })
    }
}
