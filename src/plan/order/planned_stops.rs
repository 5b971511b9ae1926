//! Keeps a healthy service running until every node has probed it, if it is only to move, restart or change its name.
//!
//! Its next start needs these probes, and a lost node may never deliver them. The services that would stop for its sake,
//! or must run with it, wait too. Nothing waits that a recovery, a shutdown or the start of another service depends on.

use crate::index::{NodeIdx, PlacementUnitIdx, ResourceIdx, StepIdx};
use crate::order::graph::{StepKind, visit_steps};
use crate::order::switchovers::is_switchover_requested;
use crate::order::{InstanceStep, StepGraphBuilder};
use hafen_model::Reason;
use hafen_state::OverrideKind;
use std::collections::{BTreeMap, BTreeSet};

/// The steps that can be reached from each step.
#[derive(Default)]
struct StepLinks(BTreeMap<StepIdx, Vec<StepIdx>>);

impl StepLinks {
    fn add(&mut self, from: StepIdx, to: StepIdx) {
        self.0.entry(from).or_default().push(to);
    }

    fn visit(&self, step: StepIdx, visited_steps: &mut BTreeSet<StepIdx>) -> Vec<StepIdx> {
        visit_steps(step, visited_steps, |step| self.0.get(&step).into_iter().flatten().copied())
    }
}

impl StepGraphBuilder<'_, '_> {
    /// Returns the steps that wait.
    pub(super) fn delay_planned_stops_until_probed(&mut self) -> BTreeSet<StepIdx> {
        let mut delayed_stops = Vec::new();
        for step in self.instance_steps.iter().filter(|step| step.kind == StepKind::Stop) {
            if let Some(resource) = self.resource_started_after(step)
                && let Some(node) = self.node_with_awaited_probe(resource)
            {
                delayed_stops.push((step.vertex, resource, node));
            }
        }
        if delayed_stops.is_empty() {
            return BTreeSet::new();
        }
        let mut needed_steps = StepLinks::default();
        for (earlier_step, later_step) in self.graph.step_graph.edges() {
            needed_steps.add(later_step, earlier_step);
        }
        self.link_colocated_steps(&mut needed_steps);
        let mut visited_steps = BTreeSet::new();
        for step in self.urgent_steps() {
            needed_steps.visit(step, &mut visited_steps);
        }
        // A later stop waits anyway. Its other dependants must not stop for its sake meanwhile.
        for (earlier_step, later_step) in self.graph.step_graph.edges() {
            if self.takes_service_away(earlier_step) && self.takes_service_away(later_step) {
                needed_steps.add(earlier_step, later_step);
            }
        }
        let mut delayed_steps = BTreeSet::new();
        for (stop, resource, node) in delayed_stops {
            // One probe is enough for each step, because the next plan waits for the next one.
            for step in needed_steps.visit(stop, &mut visited_steps) {
                if self.takes_service_away(step) {
                    self.wait_for_probe(resource, node, step);
                    delayed_steps.insert(step);
                }
            }
        }
        delayed_steps
    }

    fn takes_service_away(&self, step: StepIdx) -> bool {
        self.graph.step_graph[step].step.kind.takes_service_away()
    }

    /// The resource as which the instance of this step runs next. None: it stays stopped.
    fn resource_started_after(&self, step: &InstanceStep) -> Option<ResourceIdx> {
        let ctx = self.ctx;
        let instance_plan = &self.instance_plans.instances[step.instance];
        match instance_plan.resource {
            Some(resource) => instance_plan.assigned.is_some().then_some(resource),
            None => {
                let resource =
                    *ctx.resource_indexes.get(ctx.state.renamed_to(ctx.spec, &instance_plan.id.resource)?)?;
                // The new name has no assignment until the leader has planned.
                ctx.resources[resource].stop_reason.is_none().then_some(resource)
            }
        }
    }

    /// A node that has not probed the resource. A probe that waits itself does not count, since it may wait for a stop.
    fn node_with_awaited_probe(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        if let Some(node) = self.ctx.lost_node_without_probe(resource) {
            return Some(node);
        }
        let mut probes = self.probes_by_resource[resource].iter();
        probes.find(|(_, probe)| self.graph.has_no_blocker_or_predecessor(*probe)).map(|(node, _)| *node)
    }

    /// Services that must run together leave their node together. Of two that must stay apart, one arrives only if the
    /// other leaves.
    fn link_colocated_steps(&self, needed_steps: &mut StepLinks) {
        let mut steps_by_unit: BTreeMap<PlacementUnitIdx, Vec<&InstanceStep>> = BTreeMap::new();
        for step in &self.instance_steps {
            if let Some(resource) = self.instance_plans.instances[step.instance].resource {
                steps_by_unit.entry(self.ctx.placement_unit_of[resource]).or_default().push(step);
            }
        }
        for colocation in self.ctx.colocation_edges().iter().filter(|colocation| colocation.is_mandatory()) {
            let Some(own_steps) = steps_by_unit.get(&colocation.dependant) else { continue };
            let Some(partner_steps) = steps_by_unit.get(&colocation.colocated_with) else { continue };
            for own in own_steps {
                for partner in partner_steps.iter().filter(|partner| partner.node == own.node) {
                    let is_linked = match (own.kind.takes_service_away(), partner.kind.takes_service_away()) {
                        (true, true) => true,
                        (true, false) | (false, true) => colocation.score.is_never(),
                        (false, false) => false,
                    };
                    if is_linked {
                        needed_steps.add(own.vertex, partner.vertex);
                        needed_steps.add(partner.vertex, own.vertex);
                    }
                }
            }
        }
    }

    fn urgent_steps(&self) -> Vec<StepIdx> {
        let waiting_steps = self.steps_after_unprobed_starts();
        let mut urgent_steps = Vec::new();
        for step in &self.instance_steps {
            let is_urgent = if step.kind.takes_service_away() {
                !self.may_keep_running(step)
            } else {
                self.instance_plans.instances[step.instance].claims.is_empty() && !waiting_steps.contains(&step.vertex)
            };
            if is_urgent {
                urgent_steps.push(step.vertex);
            }
        }
        urgent_steps
    }

    /// The starts that wait for a probe, and all steps that wait for them.
    fn steps_after_unprobed_starts(&self) -> BTreeSet<StepIdx> {
        let mut later_steps = StepLinks::default();
        for (earlier_step, later_step) in self.graph.step_graph.edges() {
            later_steps.add(earlier_step, later_step);
        }
        let mut steps = BTreeSet::new();
        for step in self.instance_steps.iter().filter(|step| step.kind == StepKind::Start) {
            let resource = self.instance_plans.instances[step.instance].resource;
            if resource.is_some_and(|resource| !self.ctx.resources[resource].unprobed_nodes.is_empty()) {
                later_steps.visit(step.vertex, &mut steps);
            }
        }
        steps
    }

    /// Whether it does no harm to delay this stop, demotion or migration.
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
        // A drain or ban can wait even if it leaves no node for this instance, as for a replica.
        let resource = self.instance_plans.instances[instance_step.instance].resource;
        let is_move_or_ban = matches!(step.reason, Reason::Override { .. })
            && resource.is_some_and(|resource| ctx.resources[resource].stop_reason.is_none());
        if is_move_or_ban || matches!(step.reason, Reason::Draining { .. }) {
            return true;
        }
        if self.resource_started_after(instance_step).is_none() {
            return false;
        }
        if let Reason::Follows { other } = &step.reason {
            let Some(&other) = ctx.resource_indexes.get(other) else { return false };
            return ctx.lost_node_without_probe(other).is_some()
                || self.instance_plans.of_resource(other).any(|plan| plan.is_stopping() || plan.is_demoted());
        }
        // If only the agent's scores ask for another primary, the current one may be unable to serve.
        if step.kind == StepKind::Demote && matches!(step.reason, Reason::BetterNode { .. }) {
            return ctx.spec.files.hafen_chooses_primary(&step.key.instance.resource)
                || is_switchover_requested(ctx, &step.key);
        }
        step.reason.is_update() || matches!(step.reason, Reason::BetterNode { .. } | Reason::Removed)
    }
}
