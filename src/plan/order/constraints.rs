//! Adds the edges and blocks that order constraints require.
//!
//! Input: the steps, and the [`OrderEdge`]s. Output: edges between the steps of ordered resources; blocks if a required
//! resource neither runs nor is going to; soft edges if two steps may run in either order, but not together.
//!
//! The steps of an order's `then` are sorted by the key that pairs them with steps of `first`, so that each step of
//! `first` finds its partners quickly.

use crate::Verdict;
use crate::index::{InstanceIdx, NodeIdx, ResourceIdx, StepIdx};
use crate::order::graph::{EdgeStrength, StepKind};
use crate::order::intents::predecessors::PredecessorIndex;
use crate::order::intents::{ClaimDisposition, InstanceIntents};
use crate::order::soft_edges::SoftEdge;
use crate::order::{InstanceStep, StepGraphBuilder};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::LiveClaim;
use crate::place::order_edges::{InstancePairing, OrderEdge, requirement_sets};
use hafen_model::{OrderAction, OrderStrength, Reason, Role};
use std::collections::BTreeMap;

/// Whether what a step needs is there already.
#[derive(Clone, Default)]
struct RequirementStatus {
    is_satisfied: bool,
    /// If it is not satisfied: the steps that will satisfy it.
    pending_steps: Vec<StepIdx>,
}

/// An order applies between steps with equal keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PairingKey {
    InstanceNumber(Option<u32>),
    Node(NodeIdx),
    Any,
}

impl PairingKey {
    fn new(ordering: &OrderEdge, intents: &InstanceIntents<'_>, instance: InstanceIdx, node: NodeIdx) -> Self {
        match ordering.pairing {
            InstancePairing::SameInstance => Self::InstanceNumber(intents.instances[instance].id.number),
            InstancePairing::SameNode => Self::Node(node),
            InstancePairing::All => Self::Any,
        }
    }
}

impl StepGraphBuilder<'_, '_> {
    /// Adds the edges of one order, and those in the opposite direction if it is symmetric.
    pub(super) fn add_order_edges(&mut self, ordering: &OrderEdge) {
        if self.steps_by_resource[ordering.first].is_empty() {
            return;
        }
        let first_kind = step_kind_of(ordering.first_action);
        let then_kind = step_kind_of(ordering.then_action);
        let first_reverse_kind = step_kind_of(ordering.first_action.opposite());
        let then_reverse_kind = step_kind_of(ordering.then_action.opposite());
        let propagates_restart = ordering.is_requirement() && ordering.symmetric;
        let edge_strength =
            if ordering.strength == OrderStrength::Required { EdgeStrength::Required } else { EdgeStrength::OrderOnly };
        // If there are several copies or alternatives, one that comes up is enough.
        let has_alternatives = ordering.alternative_set.is_some()
            || (ordering.pairing == InstancePairing::All && self.ctx.resources[ordering.first].clone.is_some());
        let start_strength =
            if ordering.is_requirement() && has_alternatives { EdgeStrength::OrderOnly } else { edge_strength };
        let intents = self.intents;
        if propagates_restart {
            self.block_stops_of_required(ordering);
        }
        let mut then_steps = self.steps_of(ordering.then);
        then_steps.sort_by_key(|then| PairingKey::new(ordering, intents, then.instance, then.node));
        for first in self.steps_of(ordering.first) {
            let key = PairingKey::new(ordering, intents, first.instance, first.node);
            let start =
                then_steps.partition_point(|then| PairingKey::new(ordering, intents, then.instance, then.node) < key);
            for then in then_steps[start..]
                .iter()
                .take_while(|then| PairingKey::new(ordering, intents, then.instance, then.node) == key)
            {
                if first.kind.provides(&first_kind) && then.kind.waits_like(&then_kind) {
                    self.add_edge(first.vertex, then.vertex, start_strength);
                }
                // A promoted copy may stop without a demote step of its own.
                let first_goes_down = first.kind.takes_down(&first_reverse_kind)
                    || (first_reverse_kind == StepKind::Demote && first.kind == StepKind::Stop);
                if ordering.symmetric
                    && first_goes_down
                    && (then.kind == then_reverse_kind || self.migrates_away_from(ordering, &first, then))
                {
                    // Add this edge even if the stop of `first` is committed already: that commit may have come late,
                    // or together with a claim for a dependant. A step that its node has begun goes on in any case.
                    self.graph.graph.add_edge(then.vertex, first.vertex, edge_strength);
                }
                // `then` stops because `first` restarts, so it must be down before `first` comes up.
                if propagates_restart && first.kind.provides(&first_kind) && then.kind == then_reverse_kind {
                    self.add_required_edge(then.vertex, first.vertex);
                }
            }
        }
    }

    /// Whether a step migrates an instance away from a resource that it runs on top of. That resource must stay until
    /// the instance has arrived elsewhere. If it is a clone, only its copy on the instance's node counts.
    fn migrates_away_from(&self, ordering: &OrderEdge, first: &InstanceStep, then: &InstanceStep) -> bool {
        let claims = &self.intents.instances[then.instance].claims;
        let is_migration = matches!(then.kind, StepKind::MigrateTo | StepKind::MigrateFrom);
        let first_goes_down =
            matches!(first.kind, StepKind::Stop | StepKind::Demote) && !self.ctx.quirks.has(Quirk::MigrationAsMove);
        is_migration
            && first_goes_down
            && ordering.is_stacked()
            && (self.ctx.resources[ordering.first].clone.is_none()
                || claims.iter().any(|(live_claim, _)| live_claim.node == first.node))
    }

    /// Whether an instance that cannot be stopped prevents the stop of what it needs.
    ///
    /// It always does, except for Pacemaker. Outside of groups, Pacemaker lets the needed resource stop if
    /// the instance is unmanaged and has not failed, or if the order names a group or a clone.
    fn blocks_stop(&self, ordering: &OrderEdge, live_claim: &LiveClaim<'_>, reason: &Reason) -> bool {
        let is_only_unmanaged = *reason == Reason::Unmanaged && live_claim.claim.failure.is_none();
        !self.ctx.quirks.has(Quirk::RestartPropagation)
            || ordering.pairing == InstancePairing::SameInstance
            || (ordering.is_direct && !is_only_unmanaged)
    }

    /// Blocks the stop of a resource if an instance that needs it cannot be stopped.
    fn block_stops_of_required(&mut self, ordering: &OrderEdge) {
        let intents = self.intents;
        let mut stuck_reasons: BTreeMap<PairingKey, &Reason> = BTreeMap::new();
        for &then in &intents.by_resource[ordering.then] {
            for (live_claim, disposition) in &intents.instances[then].claims {
                if let ClaimDisposition::LeaveAlone(reason) = disposition
                    && self.blocks_stop(ordering, live_claim, reason)
                {
                    stuck_reasons.entry(PairingKey::new(ordering, intents, then, live_claim.node)).or_insert(reason);
                }
            }
        }
        let reverse_kind = step_kind_of(ordering.first_action.opposite());
        // For Pacemaker, a start in a group would restart the later members that already run, so it is
        // blocked too.
        let blocks_starts =
            self.ctx.quirks.has(Quirk::RestartPropagation) && ordering.pairing == InstancePairing::SameInstance;
        for first in self.steps_of(ordering.first) {
            let is_affected = first.kind.takes_down(&reverse_kind) || (blocks_starts && first.kind == StepKind::Start);
            if is_affected
                && let Some(&reason) =
                    stuck_reasons.get(&PairingKey::new(ordering, intents, first.instance, first.node))
            {
                self.block_step(first.vertex, Verdict::Blocked(reason.clone()));
            }
        }
    }

    /// Blocks starts and promotions whose mandatory predecessor neither runs nor is going to.
    pub(super) fn block_unmet_requirements(&mut self, orderings: &[OrderEdge]) {
        for alternatives in requirement_sets(orderings) {
            self.block_unless_one_is_met(&alternatives);
        }
    }

    fn block_unless_one_is_met(&mut self, alternatives: &[&OrderEdge]) {
        let intents = self.intents;
        let then_kind = step_kind_of(alternatives[0].then_action);
        let mut waiting_steps = self.steps_of(alternatives[0].then);
        waiting_steps.retain(|step| {
            let is_running_start = then_kind == StepKind::Start && self.graph.graph[step.vertex].is_running;
            step.kind.waits_like(&then_kind) && !is_running_start
        });
        if waiting_steps.is_empty() {
            return;
        }
        let predecessors: Vec<PredecessorIndex<'_>> =
            alternatives.iter().map(|ordering| PredecessorIndex::new(ordering, intents)).collect();
        // If all copies count, the status is the same for every step.
        let mut shared_status = RequirementStatus::default();
        for ordering in alternatives.iter().filter(|ordering| ordering.pairing == InstancePairing::All) {
            self.add_to_status(ordering, &intents.by_resource[ordering.first], &mut shared_status);
        }
        if shared_status.is_satisfied {
            return;
        }
        for then in waiting_steps {
            let mut status = shared_status.clone();
            for (ordering, predecessors) in alternatives.iter().zip(&predecessors) {
                if ordering.pairing != InstancePairing::All {
                    self.add_to_status(
                        ordering,
                        predecessors.predecessors_of(intents, then.instance, then.node),
                        &mut status,
                    );
                }
            }
            if status.is_satisfied {
                continue;
            }
            if !status.pending_steps.is_empty() {
                self.graph.any_of.push((then.vertex, status.pending_steps));
                continue;
            }
            let instance = match predecessors[0].predecessors_of(intents, then.instance, then.node).first() {
                Some(&first) => intents.instances[first].id.clone(),
                None => self.ctx.representative_instance(alternatives[0].first),
            };
            let role = alternatives[0].waits_for_promotion().then_some(Role::Promoted);
            self.block_step(then.vertex, Verdict::Wait(Reason::After { instance, role }));
        }
    }

    /// Adds one alternative to a status: whether enough of these instances run already, or else the steps that will
    /// bring up enough of them.
    fn add_to_status(&self, ordering: &OrderEdge, predecessors: &[InstanceIdx], status: &mut RequirementStatus) {
        let min_instances = ordering.min_instances.unwrap_or(1) as usize;
        let intents = predecessors.iter().map(|first| &self.intents.instances[*first]);
        let up_count = intents.filter(|intent| intent.stays_up(self.ctx, ordering.waits_for_promotion())).count();
        if up_count >= min_instances {
            status.is_satisfied = true;
            return;
        }
        let steps: Vec<StepIdx> =
            predecessors.iter().filter_map(|first| self.step_bringing_up(ordering, *first)).collect();
        if up_count + steps.len() >= min_instances {
            status.pending_steps.extend(steps);
        }
    }

    /// The step that starts or promotes an instance on its assigned node.
    fn step_bringing_up(&self, ordering: &OrderEdge, first: InstanceIdx) -> Option<StepIdx> {
        let (node, _) = self.intents.instances[first].assigned?;
        let kind = step_kind_of(ordering.first_action);
        let mut steps = self.steps_by_instance[first].iter().map(|step| &self.instance_steps[*step]);
        steps.find(|step| step.kind.provides(&kind) && step.node == node).map(|step| step.vertex)
    }

    /// `ordered: true`: copies start one after the other and stop in reverse.
    pub(super) fn add_ordered_clone_edges(&mut self) {
        for (resource, resource_info) in self.ctx.resources.iter_enumerated() {
            if !resource_info.clone.is_some_and(|clone| self.ctx.clones[clone].spec.ordered) {
                continue;
            }
            let starts = self.vertices_in_instance_order(resource, &StepKind::Start);
            let mut stops = self.vertices_in_instance_order(resource, &StepKind::Stop);
            stops.reverse();
            stops.sort_by_key(|vertex| !self.graph.graph[*vertex].is_running);
            for pair in starts.windows(2).chain(stops.windows(2)) {
                self.add_edge(pair[0], pair[1], EdgeStrength::OrderOnly);
            }
        }
    }

    /// The steps of one kind of a resource: those that have begun, then the others, each by instance.
    fn vertices_in_instance_order(&self, resource: ResourceIdx, kind: &StepKind) -> Vec<StepIdx> {
        let mut steps = self.steps_of(resource);
        steps.retain(|step| step.kind == *kind);
        steps.sort_by_key(|step| (!self.graph.graph[step.vertex].is_running, step.instance));
        steps.iter().map(|step| step.vertex).collect()
    }

    /// Keeps the steps of two serialised resources from running at the same time. A step that already runs goes first,
    /// else the one that the constraint names first. An existing order is kept.
    pub(super) fn collect_serialize_edges(&self, ordering: &OrderEdge, soft_edges: &mut Vec<SoftEdge>) {
        let graph = &self.graph.graph;
        for &first in &self.steps_by_resource[ordering.first] {
            for &then in &self.steps_by_resource[ordering.then] {
                let mut before = self.instance_steps[first].vertex;
                let mut after = self.instance_steps[then].vertex;
                if graph[after].is_running && !graph[before].is_running {
                    std::mem::swap(&mut before, &mut after);
                }
                soft_edges.push(SoftEdge { before, after, strength: EdgeStrength::OrderOnly, is_reversible: true });
            }
        }
    }
}

fn step_kind_of(action: OrderAction) -> StepKind {
    match action {
        OrderAction::Start => StepKind::Start,
        OrderAction::Stop => StepKind::Stop,
        OrderAction::Promote => StepKind::Promote,
        OrderAction::Demote => StepKind::Demote,
    }
}
