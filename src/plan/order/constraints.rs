//! Adds the edges and blocks that order constraints require.
//!
//! Each [`OrderEdge`] adds edges between the steps of its two resources. A step is blocked if a resource that it
//! requires neither runs nor is going to. Steps that may run in either order, but not together, get soft edges, which
//! may be reversed to avoid a cycle.
//!
//! The steps of an order's `then` are sorted by the key that pairs them with steps of `first`, so that each step of
//! `first` finds its partners quickly.

use crate::InstanceVerdict;
use crate::index::{InstanceIdx, NodeIdx, ResourceIdx, StepIdx};
use crate::order::graph::{EdgeStrength, StepKind};
use crate::order::instance_plans::predecessors::PredecessorIndex;
use crate::order::instance_plans::{ClaimDisposition, InstancePlans};
use crate::order::soft_edges::SoftEdge;
use crate::order::{InstanceStep, StepGraphBuilder};
use crate::pacemaker::quirks::Quirk;
use crate::pacemaker::restarts::dependant_blocks_stop;
use crate::place::fencing::is_being_fenced;
use crate::place::order_edges::{InstancePairing, OrderEdge, group_requirement_alternatives};
use hafen_model::{OrderAction, OrderStrength, Reason, Role};
use std::collections::BTreeMap;

/// Whether the resources that a step requires already run, or which steps will start them.
#[derive(Clone, Default)]
struct RequirementStatus {
    is_satisfied: bool,
    /// The steps that will satisfy the requirement, if `is_satisfied` is false.
    pending_steps: Vec<StepIdx>,
}

/// The key that pairs the steps of an order's `first` resource with those of its `then` resource. The order applies
/// between steps with equal keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StepPairingKey {
    InstanceNumber(Option<u32>),
    Node(NodeIdx),
    Any,
}

impl StepPairingKey {
    fn new(ordering: &OrderEdge, instance_plans: &InstancePlans<'_>, instance: InstanceIdx, node: NodeIdx) -> Self {
        match ordering.pairing {
            InstancePairing::SameInstance => Self::InstanceNumber(instance_plans.instances[instance].id.number),
            InstancePairing::SameNode => Self::Node(node),
            InstancePairing::All => Self::Any,
        }
    }

    fn of_dependant(ordering: &OrderEdge, instance_plans: &InstancePlans<'_>, then: &InstanceStep) -> Self {
        Self::new(ordering, instance_plans, then.instance, node_with_requirements(instance_plans, then))
    }
}

/// The node on which a step needs the resources that it requires. A migration begins on its source, but needs them on its
/// destination.
fn node_with_requirements(instance_plans: &InstancePlans<'_>, step: &InstanceStep) -> NodeIdx {
    match instance_plans.instances[step.instance].assigned {
        Some((destination, _)) if step.kind == StepKind::MigrateTo => destination,
        Some(_) | None => step.node,
    }
}

impl StepGraphBuilder<'_, '_> {
    /// Adds the edges of one order, and those in the opposite direction if it is symmetric.
    pub(super) fn add_order_edges(&mut self, ordering: &OrderEdge) {
        if self.steps_by_resource[ordering.first].is_empty() {
            return;
        }
        let first_kind = step_kind_for_order_action(ordering.first_action);
        let then_kind = step_kind_for_order_action(ordering.then_action);
        let first_reverse_kind = step_kind_for_order_action(ordering.first_action.opposite());
        let then_reverse_kind = step_kind_for_order_action(ordering.then_action.opposite());
        let propagates_restart = ordering.is_requirement() && ordering.symmetric;
        let edge_strength =
            if ordering.strength == OrderStrength::Required { EdgeStrength::Required } else { EdgeStrength::OrderOnly };
        // If `first` has several replicas or alternatives, `then` needs only one of them, so no single edge is
        // required.
        let has_alternatives = ordering.alternatives_group_id.is_some()
            || (ordering.pairing == InstancePairing::All && self.ctx.resources[ordering.first].clone.is_some());
        let forward_edge_strength =
            if ordering.is_requirement() && has_alternatives { EdgeStrength::OrderOnly } else { edge_strength };
        let instance_plans = self.instance_plans;
        if propagates_restart {
            self.block_stops_of_required_resource(ordering);
            self.wait_for_lost_dependants(ordering);
        }
        let mut then_steps = self.steps_of(ordering.then);
        then_steps.sort_by_key(|then| StepPairingKey::of_dependant(ordering, instance_plans, then));
        for first in self.steps_of(ordering.first) {
            let pairing_key = StepPairingKey::new(ordering, instance_plans, first.instance, first.node);
            let first_partner_index = then_steps
                .partition_point(|then| StepPairingKey::of_dependant(ordering, instance_plans, then) < pairing_key);
            for then in then_steps[first_partner_index..]
                .iter()
                .take_while(|then| StepPairingKey::of_dependant(ordering, instance_plans, then) == pairing_key)
            {
                if first.kind.satisfies_order_on(&first_kind) && then.kind.is_delayed_by_order_on(&then_kind) {
                    self.add_edge(first.vertex, then.vertex, forward_edge_strength);
                }
                // A stop counts as a demotion too, because a promoted replica may stop without a demote step.
                let first_goes_down = first.kind.counts_as_stop_or_demote(&first_reverse_kind)
                    || (first_reverse_kind == StepKind::Demote && first.kind == StepKind::Stop);
                if ordering.symmetric
                    && first_goes_down
                    && (then.kind == then_reverse_kind
                        || self.migrates_away_from_required_resource(ordering, &first, then))
                {
                    // Add the edge even if the log already records that `first` is stopping. That log entry may have
                    // been committed late, or together with a claim for `then`, so `then` may still need `first`. The
                    // edge does not interrupt a step that its node has begun.
                    self.graph.step_graph.add_edge(then.vertex, first.vertex, edge_strength);
                }
                // `then` stops because `first` restarts, so it must be down before `first` comes up.
                if propagates_restart && first.kind.satisfies_order_on(&first_kind) && then.kind == then_reverse_kind {
                    self.add_required_edge(then.vertex, first.vertex);
                }
            }
        }
        if ordering.symmetric && ordering.pairing == InstancePairing::SameNode {
            self.keep_replicas_on_migration_sources(ordering, edge_strength);
        }
    }

    /// The steps of a migration are paired with the replica on its destination, but the one on its source must wait too.
    fn keep_replicas_on_migration_sources(&mut self, ordering: &OrderEdge, edge_strength: EdgeStrength) {
        let first_reverse_kind = step_kind_for_order_action(ordering.first_action.opposite());
        for then in self.steps_of(ordering.then) {
            if !matches!(then.kind, StepKind::MigrateTo | StepKind::MigrateFrom) {
                continue;
            }
            for first in self.steps_of(ordering.first) {
                if (first.kind == first_reverse_kind || first.kind == StepKind::Stop)
                    && self.migrates_away_from_required_resource(ordering, &first, &then)
                {
                    self.graph.step_graph.add_edge(then.vertex, first.vertex, edge_strength);
                }
            }
        }
    }

    /// Whether step `then` migrates an instance away from a required resource that step `first` stops or demotes. The
    /// required resource must stay until the instance has arrived on its target. If it is a clone, only its replica on
    /// the source node counts.
    fn migrates_away_from_required_resource(
        &self,
        ordering: &OrderEdge,
        first: &InstanceStep,
        then: &InstanceStep,
    ) -> bool {
        let claims = &self.instance_plans.instances[then.instance].claims;
        let is_migration = matches!(then.kind, StepKind::MigrateTo | StepKind::MigrateFrom);
        let first_goes_down = matches!(first.kind, StepKind::Stop | StepKind::Demote)
            && !self.ctx.quirks.has(Quirk::MigrationPlannedAsStopStart);
        is_migration
            && first_goes_down
            && ordering.then_runs_on_top_of_first()
            && (self.ctx.resources[ordering.first].clone.is_none()
                || claims.iter().any(|(live_claim, _)| live_claim.node == first.node))
    }

    /// Blocks the stop of a resource if an instance that needs it cannot be stopped.
    fn block_stops_of_required_resource(&mut self, ordering: &OrderEdge) {
        let instance_plans = self.instance_plans;
        let uses_pacemaker_rules = self.ctx.quirks.has(Quirk::RestartPropagation);
        let mut unstoppable_reasons: BTreeMap<StepPairingKey, &Reason> = BTreeMap::new();
        for &then in &instance_plans.by_resource[ordering.then] {
            for (live_claim, disposition) in &instance_plans.instances[then].claims {
                if let ClaimDisposition::LeaveAlone(reason) = disposition
                    && (!uses_pacemaker_rules || dependant_blocks_stop(ordering, live_claim, reason))
                {
                    unstoppable_reasons
                        .entry(StepPairingKey::new(ordering, instance_plans, then, live_claim.node))
                        .or_insert(reason);
                }
            }
        }
        let reverse_kind = step_kind_for_order_action(ordering.first_action.opposite());
        // For Pacemaker, starting a group member would restart the later members. If one of those cannot be stopped,
        // the start is blocked too.
        let blocks_starts = uses_pacemaker_rules && ordering.pairing == InstancePairing::SameInstance;
        for first in self.steps_of(ordering.first) {
            let is_affected =
                first.kind.counts_as_stop_or_demote(&reverse_kind) || (blocks_starts && first.kind == StepKind::Start);
            if is_affected
                && let Some(&reason) =
                    unstoppable_reasons.get(&StepPairingKey::new(ordering, instance_plans, first.instance, first.node))
            {
                self.block_step(first.vertex, InstanceVerdict::Blocked(reason.clone()));
            }
        }
    }

    /// Makes the stop of a resource wait while a lost node is being fenced on which an instance may still need it. It
    /// does not wait for a node that cannot be fenced, because its other dependants would be down meanwhile.
    fn wait_for_lost_dependants(&mut self, ordering: &OrderEdge) {
        let ctx = self.ctx;
        if ctx.quirks.has(Quirk::StopsIgnoreLostDependants) || !ctx.justifies_fencing(ordering.then) {
            return;
        }
        let reverse_kind = step_kind_for_order_action(ordering.first_action.opposite());
        for dependant in &ctx.resources[ordering.then].claims {
            if !is_being_fenced(ctx, dependant.node) {
                continue;
            }
            for first in self.steps_of(ordering.first) {
                if (first.kind.counts_as_stop_or_demote(&reverse_kind) || first.kind == StepKind::Stop)
                    && dependant.claim.after.contains(self.instance_plans.instances[first.instance].id)
                    && !self.graph.step_graph[first.vertex].is_running
                {
                    self.wait_for_fencing(dependant.node, first.vertex);
                }
            }
        }
    }

    /// Blocks starts and promotions whose mandatory predecessor neither runs nor is going to.
    pub(super) fn block_unmet_requirements(&mut self, orderings: &[OrderEdge]) {
        for alternatives in group_requirement_alternatives(orderings) {
            self.block_unless_any_order_met(&alternatives);
        }
    }

    fn block_unless_any_order_met(&mut self, alternatives: &[&OrderEdge]) {
        let instance_plans = self.instance_plans;
        let then_kind = step_kind_for_order_action(alternatives[0].then_action);
        let mut waiting_steps = self.steps_of(alternatives[0].then);
        waiting_steps.retain(|step| {
            let is_running_start = then_kind == StepKind::Start && self.graph.step_graph[step.vertex].is_running;
            step.kind.is_delayed_by_order_on(&then_kind) && !is_running_start
        });
        if waiting_steps.is_empty() {
            return;
        }
        let predecessors: Vec<PredecessorIndex<'_>> =
            alternatives.iter().map(|ordering| PredecessorIndex::new(ordering, instance_plans)).collect();
        // An order with `InstancePairing::All` has the same status for every waiting step, so compute it once.
        let mut shared_status = RequirementStatus::default();
        for ordering in alternatives.iter().filter(|ordering| ordering.pairing == InstancePairing::All) {
            self.update_requirement_status(ordering, &instance_plans.by_resource[ordering.first], &mut shared_status);
        }
        if shared_status.is_satisfied {
            return;
        }
        for then in waiting_steps {
            let node = node_with_requirements(instance_plans, &then);
            let mut requirement_status = shared_status.clone();
            for (ordering, predecessors) in alternatives.iter().zip(&predecessors) {
                if ordering.pairing != InstancePairing::All {
                    self.update_requirement_status(
                        ordering,
                        predecessors.predecessors_of(instance_plans, then.instance, node),
                        &mut requirement_status,
                    );
                }
            }
            if requirement_status.is_satisfied {
                continue;
            }
            if !requirement_status.pending_steps.is_empty() {
                self.graph.alternative_predecessors.push((then.vertex, requirement_status.pending_steps));
                continue;
            }
            let instance = match predecessors[0].predecessors_of(instance_plans, then.instance, node).first() {
                Some(&first) => instance_plans.instances[first].id.clone(),
                None => self.ctx.representative_instance(alternatives[0].first),
            };
            let role = alternatives[0].waits_for_promotion().then_some(Role::Promoted);
            self.block_step(then.vertex, InstanceVerdict::Wait(Reason::After { instance, role }));
        }
    }

    /// Updates `status` for one order constraint. The order is satisfied if enough of `predecessors` already run.
    /// Otherwise this records the steps that will start or promote enough of them.
    fn update_requirement_status(
        &self,
        ordering: &OrderEdge,
        predecessors: &[InstanceIdx],
        status: &mut RequirementStatus,
    ) {
        let min_instances = ordering.min_instances.unwrap_or(1) as usize;
        let instance_plans = predecessors.iter().map(|first| &self.instance_plans.instances[*first]);
        let running_count = instance_plans
            .filter(|instance_plan| instance_plan.keeps_running(self.ctx, ordering.waits_for_promotion()))
            .count();
        if running_count >= min_instances {
            status.is_satisfied = true;
            return;
        }
        let steps: Vec<StepIdx> =
            predecessors.iter().filter_map(|first| self.start_or_promote_step(ordering, *first)).collect();
        if running_count + steps.len() >= min_instances {
            status.pending_steps.extend(steps);
        }
    }

    /// The step that starts or promotes an instance on its assigned node.
    fn start_or_promote_step(&self, ordering: &OrderEdge, first: InstanceIdx) -> Option<StepIdx> {
        let (node, _) = self.instance_plans.instances[first].assigned?;
        let kind = step_kind_for_order_action(ordering.first_action);
        let mut steps = self.steps_by_instance[first].iter().map(|step| &self.instance_steps[*step]);
        steps.find(|step| step.kind.satisfies_order_on(&kind) && step.node == node).map(|step| step.vertex)
    }

    /// Makes the replicas of each clone with `ordered: true` start one after the other, and stop in reverse order.
    pub(super) fn add_ordered_clone_edges(&mut self) {
        for (resource, resource_info) in self.ctx.resources.iter_enumerated() {
            if !resource_info.clone.is_some_and(|clone| self.ctx.clones[clone].spec.ordered) {
                continue;
            }
            let starts = self.steps_sorted_by_instance(resource, &StepKind::Start);
            let mut stops = self.steps_sorted_by_instance(resource, &StepKind::Stop);
            stops.reverse();
            stops.sort_by_key(|vertex| !self.graph.step_graph[*vertex].is_running);
            for pair in starts.windows(2).chain(stops.windows(2)) {
                self.add_edge(pair[0], pair[1], EdgeStrength::OrderOnly);
            }
        }
    }

    /// The steps of this `kind` for a resource. Steps that have begun come first; within each part they are sorted by
    /// instance.
    fn steps_sorted_by_instance(&self, resource: ResourceIdx, kind: &StepKind) -> Vec<StepIdx> {
        let mut steps = self.steps_of(resource);
        steps.retain(|step| step.kind == *kind);
        steps.sort_by_key(|step| (!self.graph.step_graph[step.vertex].is_running, step.instance));
        steps.iter().map(|step| step.vertex).collect()
    }

    /// Collects reversible edges for a `Serialize` order, so that the steps of its two resources do not overlap. A step
    /// that has begun goes first. Otherwise the resource that the constraint names first goes first, unless other edges
    /// say the opposite.
    pub(super) fn collect_serialize_edges(&self, ordering: &OrderEdge, soft_edges: &mut Vec<SoftEdge>) {
        let graph = &self.graph.step_graph;
        for &first in &self.steps_by_resource[ordering.first] {
            for &then in &self.steps_by_resource[ordering.then] {
                let mut earlier_step = self.instance_steps[first].vertex;
                let mut later_step = self.instance_steps[then].vertex;
                if graph[later_step].is_running && !graph[earlier_step].is_running {
                    std::mem::swap(&mut earlier_step, &mut later_step);
                }
                soft_edges.push(SoftEdge {
                    earlier_step,
                    later_step,
                    strength: EdgeStrength::OrderOnly,
                    is_reversible: true,
                });
            }
        }
    }
}

fn step_kind_for_order_action(action: OrderAction) -> StepKind {
    match action {
        OrderAction::Start => StepKind::Start,
        OrderAction::Stop => StepKind::Stop,
        OrderAction::Promote => StepKind::Promote,
        OrderAction::Demote => StepKind::Demote,
    }
}
