//! Adds the edges and blocks that order constraints require.
//!
//! Input: the steps, and the [`OrderEdge`]s. Output: edges between the steps of linked resources; blocks if a required
//! resource neither runs nor is going to; wishes if two steps may run in either order, but not together.
//!
//! The steps of a link's `then` are sorted by the key that pairs them with steps of `first`, so that each step of
//! `first` finds its partners quickly.

use crate::Verdict;
use crate::index::{Idx, InstanceIdx, NodeIdx, ResourceIdx, StepIdx};
use crate::order::graph::{EdgeStrength, StepKind};
use crate::order::intents::{ClaimDisposition, PredecessorIndex};
use crate::order::soft_edges::SoftEdge;
use crate::order::{InstanceStep, StepGraphBuilder};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::LiveClaim;
use crate::place::order_edges::{InstancePairing, OrderEdge, requirement_sets};
use hafen_model::{InstanceId, OrderAction, OrderStrength, Reason, Role};
use std::collections::BTreeMap;

/// Whether what a step needs is there already.
pub(super) struct RequirementStatus {
    is_satisfied: bool,
    /// If they are not `ready`: the steps that will bring them up.
    pending_steps: Vec<StepIdx>,
}

impl StepGraphBuilder<'_, '_> {
    pub(super) fn add_order_edges(&mut self, ordering: &OrderEdge) {
        if self.steps_by_resource[ordering.first].is_empty() {
            return;
        }
        let (first_kind, then_kind) = (step_kind_of(ordering.first_action), step_kind_of(ordering.then_action));
        let (first_reverse_kind, then_reverse_kind) =
            (step_kind_of(ordering.first_action.opposite()), step_kind_of(ordering.then_action.opposite()));
        let propagates_restart = ordering.is_requirement() && ordering.symmetric;
        let edge_strength =
            if ordering.strength == OrderStrength::Required { EdgeStrength::Required } else { EdgeStrength::OrderOnly };
        // If there are several copies or alternatives, one that comes up is enough.
        let has_alternatives = ordering.alternative_set.is_some()
            || (ordering.pairing == InstancePairing::All && self.ctx.resources[ordering.first].clone.is_some());
        let start_strength =
            if ordering.is_requirement() && has_alternatives { EdgeStrength::OrderOnly } else { edge_strength };
        let intents = self.intents;
        let pairing_key = |instance: InstanceIdx, node: NodeIdx| match ordering.pairing {
            InstancePairing::SameInstance => {
                intents.instances[instance].id.number.map_or(0, |number| number as usize + 1)
            }
            InstancePairing::SameNode => node.index(),
            InstancePairing::All => 0,
        };
        if propagates_restart {
            self.block_stops_of_required(ordering, pairing_key);
        }
        let mut then_steps = self.steps_of(ordering.then);
        then_steps.sort_by_key(|then| pairing_key(then.instance, then.node));
        for first in self.steps_of(ordering.first) {
            let key = pairing_key(first.instance, first.node);
            let start = then_steps.partition_point(|then| pairing_key(then.instance, then.node) < key);
            for then in then_steps[start..].iter().take_while(|then| pairing_key(then.instance, then.node) == key) {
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
        let has_claim_on = |node: NodeIdx| {
            self.intents.instances[then.instance].claims.iter().any(|(live_claim, _)| live_claim.node == node)
        };
        let is_migration = matches!(then.kind, StepKind::MigrateTo | StepKind::MigrateFrom);
        let first_goes_down =
            matches!(first.kind, StepKind::Stop | StepKind::Demote) && !self.ctx.quirks.has(Quirk::MigrationAsMove);
        is_migration
            && first_goes_down
            && ordering.is_stacked()
            && (self.ctx.resources[ordering.first].clone.is_none() || has_claim_on(first.node))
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
    pub(super) fn block_stops_of_required(
        &mut self,
        ordering: &OrderEdge,
        pairing_key: impl Fn(InstanceIdx, NodeIdx) -> usize,
    ) {
        let intents = self.intents;
        let mut stuck_reasons: BTreeMap<usize, &Reason> = BTreeMap::new();
        for &then in &intents.by_resource[ordering.then] {
            for (live_claim, disposition) in &intents.instances[then].claims {
                if let ClaimDisposition::LeaveAlone(reason) = disposition
                    && self.blocks_stop(ordering, live_claim, reason)
                {
                    stuck_reasons.entry(pairing_key(then, live_claim.node)).or_insert(reason);
                }
            }
        }
        let reverse_kind = step_kind_of(ordering.first_action.opposite());
        // For Pacemaker, a start in a group would restart the later members that already run, so it is
        // blocked too.
        let would_restart_group = |first: &InstanceStep| {
            self.ctx.quirks.has(Quirk::RestartPropagation)
                && ordering.pairing == InstancePairing::SameInstance
                && first.kind == StepKind::Start
        };
        let blocked_steps = self
            .steps_of(ordering.first)
            .into_iter()
            .filter(|first| first.kind.takes_down(&reverse_kind) || would_restart_group(first));
        for first in blocked_steps.collect::<Vec<_>>() {
            if let Some(reason) = stuck_reasons.get(&pairing_key(first.instance, first.node)) {
                self.block_step(first.vertex, Verdict::Blocked((*reason).clone()));
            }
        }
    }

    /// Blocks starts and promotions whose mandatory predecessor neither runs nor is going to.
    pub(super) fn block_unmet_requirements(&mut self, orderings: &[OrderEdge]) {
        let intents = self.intents;
        for alternatives in requirement_sets(orderings) {
            let (then_kind, then) = (step_kind_of(alternatives[0].then_action), alternatives[0].then);
            let waiting_steps: Vec<InstanceStep> = self
                .steps_of(then)
                .into_iter()
                .filter(|waiting_steps| waiting_steps.kind.waits_like(&then_kind))
                .collect();
            if waiting_steps.is_empty() {
                continue;
            }
            let predecessors: Vec<PredecessorIndex<'_>> =
                alternatives.iter().map(|ordering| PredecessorIndex::new(ordering, intents)).collect();
            // If all copies count, the answer is the same for every step.
            let shared_status = |ordering: &&OrderEdge| {
                (ordering.pairing == InstancePairing::All)
                    .then(|| self.requirement_status(ordering, &intents.by_resource[ordering.first]))
            };
            let shared_statuses: Vec<Option<RequirementStatus>> = alternatives.iter().map(shared_status).collect();
            let mut unmet = Vec::new();
            for then in waiting_steps
                .iter()
                .filter(|then| !(self.graph.graph[then.vertex].is_running && then_kind == StepKind::Start))
            {
                let mut pending_steps = Vec::new();
                let mut is_satisfied = false;
                for ((ordering, predecessors), shared) in alternatives.iter().zip(&predecessors).zip(&shared_statuses) {
                    match shared {
                        Some(status) => {
                            is_satisfied |= status.is_satisfied;
                            pending_steps.extend_from_slice(&status.pending_steps);
                        }
                        None => {
                            let status = self.requirement_status(
                                ordering,
                                predecessors.predecessors_of(intents, then.instance, then.node),
                            );
                            is_satisfied |= status.is_satisfied;
                            pending_steps.extend(status.pending_steps);
                        }
                    }
                }
                if !is_satisfied {
                    let first = predecessors[0].predecessors_of(intents, then.instance, then.node).first().copied();
                    unmet.push((then.vertex, pending_steps, first));
                }
            }
            for (vertex, pending_steps, first) in unmet {
                if !pending_steps.is_empty() {
                    self.graph.any_of.push((vertex, pending_steps));
                    continue;
                }
                let ordering = alternatives[0];
                let number = self.ctx.resources[ordering.first].clone.map(|_| 0);
                let instance = first.map_or_else(
                    || InstanceId { resource: self.ctx.resources[ordering.first].id.clone(), number },
                    |first| intents.instances[first].id.clone(),
                );
                let role = ordering.waits_for_promotion().then_some(Role::Promoted);
                self.block_step(vertex, Verdict::Wait(Reason::After { instance, role }));
            }
        }
    }

    /// Whether enough of these instances run already; if not, the steps that will bring up enough of them.
    pub(super) fn requirement_status(&self, ordering: &OrderEdge, predecessors: &[InstanceIdx]) -> RequirementStatus {
        let min_instances = ordering.min_instances.unwrap_or(1) as usize;
        let stays_up =
            |first: &&InstanceIdx| self.intents.instances[**first].stays_up(self.ctx, ordering.waits_for_promotion());
        let up_count = predecessors.iter().filter(stays_up).count();
        let mut steps: Vec<StepIdx> =
            predecessors.iter().filter_map(|first| self.step_bringing_up(ordering, *first)).collect();
        if up_count >= min_instances || up_count + steps.len() < min_instances {
            steps.clear();
        }
        RequirementStatus { is_satisfied: up_count >= min_instances, pending_steps: steps }
    }

    pub(super) fn step_bringing_up(&self, ordering: &OrderEdge, first: InstanceIdx) -> Option<StepIdx> {
        let (node, _) = self.intents.instances[first].assigned?;
        let kind = step_kind_of(ordering.first_action);
        let mut steps = self.steps_by_instance[first].iter().map(|steps| &self.instance_steps[*steps]);
        steps.find(|step| step.kind.provides(&kind) && step.node == node).map(|step| step.vertex)
    }

    /// `ordered: true`: copies start one after the other and stop in reverse.
    pub(super) fn add_ordered_clone_edges(&mut self) {
        for (resource, resource_info) in self.ctx.resources.iter_enumerated() {
            if !resource_info.clone.is_some_and(|clone| self.ctx.clones[clone].spec.ordered) {
                continue;
            }
            let steps = self.steps_of(resource);
            let vertices_of_kind = |kind: StepKind| {
                let mut matching: Vec<&InstanceStep> = steps.iter().filter(|step| step.kind == kind).collect();
                matching.sort_by_key(|step| (!self.graph.graph[step.vertex].is_running, step.instance));
                matching.iter().map(|step| step.vertex).collect::<Vec<_>>()
            };
            let (starts, mut stops) = (vertices_of_kind(StepKind::Start), vertices_of_kind(StepKind::Stop));
            stops.reverse();
            stops.sort_by_key(|vertex| !self.graph.graph[*vertex].is_running);
            for pair in starts.windows(2).chain(stops.windows(2)) {
                self.add_edge(pair[0], pair[1], EdgeStrength::OrderOnly);
            }
        }
    }

    /// Keeps the steps of two serialised resources from running at the same time. A step that already runs goes first,
    /// else the one that the constraint names first. An existing order is kept.
    pub(super) fn collect_serialize_edges(&self, ordering: &OrderEdge, soft_edges: &mut Vec<SoftEdge>) {
        let vertices_of = |resource: ResourceIdx| {
            self.steps_by_resource[resource].iter().map(|step| self.instance_steps[*step].vertex)
        };
        for a in vertices_of(ordering.first) {
            for b in vertices_of(ordering.then) {
                let is_running = |vertex: StepIdx| self.graph.graph[vertex].is_running;
                let (before, after) = if is_running(b) && !is_running(a) { (b, a) } else { (a, b) };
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
