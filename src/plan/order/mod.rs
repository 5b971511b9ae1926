//! `order`: which actions are missing, and which comes before which.
//!
//! Input: spec and committed state. Output: a [`Graph`]. The stages: what happens to each claim (`intents`) → steps
//! → edges: within one instance, limits, probes and fencing, order constraints, ordered clones, serialised pairs,
//! notices → verdicts.
//!
//! Invariants: the same input gives the same graph; there is no step on a node that is not Online; a start comes after
//! every mandatory predecessor that is going to start, and is blocked if one neither runs nor is going to.
//!
//! Deliberately absent: decisions where anything runs. Only the committed assignment counts, so that every node
//! computes the same graph.

mod constraints;
pub mod graph;
pub mod intents;
mod notices;
mod orphans;
mod remote;
mod soft_edges;
mod waits;

use crate::Verdict;
use crate::index::{IndexVec, InstanceIdx, InstanceStepIdx, NodeIdx, ResourceIdx, StepIdx};
use crate::order::graph::{EdgeStrength, Graph, Step, StepKind, StepVertex};
use crate::order::intents::{ClaimDisposition, InstanceIntent, InstanceIntents, decide_intents};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::fencing::unclean_node_verdict;
use crate::place::nodes::NodeAvailability;
use crate::place::order_edges::order_edges;
use crate::place::score::{ScoreSource, visit_score_parts};
use hafen_model::{ActionKind, AgentRef, InstanceId, MultipleActive, OrderStrength, Reason, Role, Spec};
use hafen_state::{Claim, ClaimKey, FailureKind, Phase, SECTIONS_LEVEL, State};
use std::collections::BTreeMap;

/// Computes the actions that lead from what runs to the committed assignment. Every node runs this.
pub fn order(spec: &Spec, state: &State) -> Graph {
    build_graph(&PlanContext::new(spec, state), Notices::Plan)
}

/// Like [`order`], but without notices to other copies of a clone. For predictions, and for a node that acts alone.
pub fn order_without_notices(spec: &Spec, state: &State) -> Graph {
    build_graph(&PlanContext::new(spec, state), Notices::Omit)
}

/// Like [`order_without_notices`], for an input that is indexed already.
pub fn order_with_context(ctx: &PlanContext<'_>) -> Graph {
    build_graph(ctx, Notices::Omit)
}

/// Whether the copies of clones with `notify` are notified of operations.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Notices {
    Plan,
    Omit,
}

fn build_graph(ctx: &PlanContext<'_>, notices: Notices) -> Graph {
    let orderings = order_edges(ctx);
    let intents = decide_intents(ctx, &orderings);
    let mut builder = StepGraphBuilder {
        ctx,
        intents: &intents,
        graph: Graph::default(),
        instance_steps: IndexVec::default(),
        steps_by_resource: IndexVec::filled(Vec::new(), ctx.resources.len()),
        steps_by_instance: IndexVec::filled(Vec::new(), intents.instances.len()),
        probes_by_resource: IndexVec::filled(Vec::new(), ctx.resources.len()),
    };
    builder.add_steps();
    builder.add_instance_edges();
    builder.add_limit_edges();
    builder.add_probe_and_fence_edges();
    builder.add_rename_edges();
    for ordering in orderings.iter().filter(|ordering| ordering.strength != OrderStrength::Serialize) {
        builder.add_order_edges(ordering);
    }
    builder.add_remote_edges();
    builder.block_unmet_requirements(&orderings);
    builder.add_ordered_clone_edges();
    let mut soft_edges = builder.orphan_stop_edges();
    for ordering in orderings.iter().filter(|ordering| ordering.strength == OrderStrength::Serialize) {
        builder.collect_serialize_edges(ordering, &mut soft_edges);
    }
    builder.add_soft_edges(&soft_edges);
    if notices == Notices::Plan {
        builder.add_notice_edges();
    }
    builder.graph.graph.dedup_edges();
    builder.set_verdicts();
    builder.graph
}

/// An action of an instance, and its vertex in the graph.
#[derive(Clone)]
struct InstanceStep {
    kind: StepKind,
    instance: InstanceIdx,
    node: NodeIdx,
    vertex: StepIdx,
}

/// A graph under construction, with indexes of its steps.
struct StepGraphBuilder<'w, 'a> {
    ctx: &'w PlanContext<'a>,
    intents: &'w InstanceIntents<'a>,
    graph: Graph,
    instance_steps: IndexVec<InstanceStepIdx, InstanceStep>,
    steps_by_resource: IndexVec<ResourceIdx, Vec<InstanceStepIdx>>,
    steps_by_instance: IndexVec<InstanceIdx, Vec<InstanceStepIdx>>,
    /// The probes of each resource, in order of node.
    probes_by_resource: IndexVec<ResourceIdx, Vec<(NodeIdx, StepIdx)>>,
}

impl StepGraphBuilder<'_, '_> {
    /// Adds the probes that are missing, and the steps of every instance.
    fn add_steps(&mut self) {
        let ctx = self.ctx;
        for resource in ctx.resources.indexes() {
            for &node in ctx.resources[resource]
                .unprobed_nodes
                .iter()
                .filter(|node| ctx.nodes[**node].availability == NodeAvailability::Online)
            {
                let key =
                    ClaimKey { instance: ctx.representative_instance(resource), node: ctx.nodes[node].id.clone() };
                let reason = Reason::NotProbed { node: key.node.clone() };
                let probe = self.ensure_vertex(StepKind::Probe, key, reason, false);
                self.probes_by_resource[resource].push((node, probe));
            }
        }
        for instance in self.intents.instances.indexes() {
            self.add_claim_steps(instance);
            self.add_start_steps(instance);
        }
    }

    fn add_claim_steps(&mut self, instance: InstanceIdx) {
        let intents = self.intents;
        for (live_claim, disposition) in &intents.instances[instance].claims {
            match disposition {
                ClaimDisposition::Stay
                    if !self.ctx.quirks.has(Quirk::MigrationAsMove) && live_claim.claim.phase.is_migrating() =>
                {
                    self.continue_migration(instance, live_claim)
                }
                ClaimDisposition::Stay => self.add_steps_to_stay(instance, live_claim),
                ClaimDisposition::Stop(reason)
                    if !self.ctx.quirks.has(Quirk::MigrationAsMove) && intents.instances[instance].migrates_live =>
                {
                    self.add_migration_steps(instance, live_claim, reason);
                }
                ClaimDisposition::Stop(reason) => self.add_stop_steps(instance, live_claim, reason),
                ClaimDisposition::LeaveAlone(_) | ClaimDisposition::Adopt | ClaimDisposition::AwaitEvidence => {}
            }
        }
    }

    /// Adds the steps of an instance that stays: what it has begun, a reload, or a change of its role.
    fn add_steps_to_stay(&mut self, instance: InstanceIdx, live_claim: &LiveClaim<'_>) {
        let intent = &self.intents.instances[instance];
        let is_promoted = live_claim.claim.role == Role::Promoted;
        let phase = live_claim.claim.phase;
        let reason = intent.assigned.map_or(Reason::InPlace, |(_, assigned)| assigned.reason.clone());
        // The definition changed, but the agent can take the change over with a reload. Plan nothing else until that is
        // done.
        let is_definition_changed =
            intent.resource.is_some_and(|resource| !self.ctx.has_current_definition(resource, live_claim.claim));
        // Changed files wait for a change of the role, which may be a failover.
        let must_reload_files = is_promoted == intent.wants_promoted()
            && intent.resource.is_some_and(|resource| self.ctx.must_reload_files(resource, live_claim));
        if phase == Phase::Reloading || (phase == Phase::Running && (is_definition_changed || must_reload_files)) {
            let has_file_set = intent.resource.is_some_and(|resource| self.ctx.resources[resource].file_set.is_some());
            let reason = if has_file_set && !is_definition_changed { Reason::FilesChanged } else { Reason::Changed };
            return self.add_step(StepKind::Reload, instance, live_claim.node, reason, phase == Phase::Reloading);
        }
        let demote_reason = intent.demote_reason.clone().unwrap_or_else(|| reason.clone());
        if phase == Phase::Starting {
            self.add_step(StepKind::Start, instance, live_claim.node, reason.clone(), true);
        }
        if phase == Phase::Demoting {
            self.add_step(StepKind::Demote, instance, live_claim.node, demote_reason.clone(), true);
        }
        if intent.wants_promoted() {
            if !is_promoted || phase == Phase::Demoting {
                self.add_step(StepKind::Promote, instance, live_claim.node, reason, phase == Phase::Promoting);
            }
        } else if phase == Phase::Promoting || (is_promoted && phase == Phase::Running) {
            self.add_step(StepKind::Demote, instance, live_claim.node, demote_reason, false);
        }
        // The instance is demoted because something that it needs goes away. Promote it again once that is back.
        let must_repromote = intent.demote_reason.is_some()
            && intent.assigned.is_some_and(|(_, assigned)| assigned.role == Role::Promoted);
        if must_repromote {
            self.add_step(StepKind::Promote, instance, live_claim.node, Reason::Placed, false);
        }
    }

    fn add_stop_steps(&mut self, instance: InstanceIdx, live_claim: &LiveClaim<'_>, reason: &Reason) {
        let claim = live_claim.claim;

        match claim.phase {
            Phase::Stopping => {
                let retry_reason = self.pending_cleanup_failure(live_claim);
                self.add_step(StepKind::Stop, instance, live_claim.node, reason.clone(), retry_reason.is_none());
                if let Some(reason) = retry_reason
                    && let Some(vertex) = self.stop_step_of(live_claim.key)
                {
                    self.block_step(vertex, Verdict::Blocked(reason));
                }
            }
            Phase::Running | Phase::Promoting | Phase::Demoting | Phase::Reloading
                if self.must_demote_before_stop(claim) =>
            {
                self.add_step(
                    StepKind::Demote,
                    instance,
                    live_claim.node,
                    reason.clone(),
                    claim.phase == Phase::Demoting,
                );
                self.add_step(StepKind::Stop, instance, live_claim.node, reason.clone(), false);
            }
            Phase::Starting
            | Phase::Running
            | Phase::Promoting
            | Phase::Demoting
            | Phase::MigratingTo
            | Phase::Migrated
            | Phase::Reloading => self.add_step(StepKind::Stop, instance, live_claim.node, reason.clone(), false),
            // The instance may still arrive here. Stop it on the source node first, which ends the transfer.
            Phase::MigratingFrom => {
                self.add_step(StepKind::Stop, instance, live_claim.node, reason.clone(), false);
                for (source, disposition) in
                    self.intents.instances[instance].claims.iter().filter(|(other, _)| other.node != live_claim.node)
                {
                    self.wait_for_source(instance, StepKind::Stop, live_claim.node, source.node, Some(disposition));
                }
            }
        }
    }

    fn must_demote_before_stop(&self, claim: &Claim) -> bool {
        // The stop ends a failed claim anyway, so demote first only if the instance still runs.
        let still_runs = claim
            .failure
            .as_ref()
            .is_none_or(|failure| failure.action == ActionKind::Monitor && failure.kind != FailureKind::Died);
        // The demotion of a systemd unit would be a restart, just before its stop.
        let claimed_definition = self.ctx.state.definitions.get(&claim.definition);
        let is_systemd_unit =
            claimed_definition.is_some_and(|definition| matches!(definition.resource.agent, AgentRef::Systemd { .. }));
        claim.may_be_promoted()
            && still_runs
            && (!is_systemd_unit || self.ctx.quirks.has(Quirk::IgnoresStartDefinition))
    }

    /// The failure to report while a failed cleanup after a migration waits for its next try.
    fn pending_cleanup_failure(&self, live_claim: &LiveClaim<'_>) -> Option<Reason> {
        let state = self.ctx.state;
        let record = state.history.get(live_claim.key).filter(|record| record.last_action == ActionKind::Stop)?;
        let awaits_retry = live_claim.claim.is_migration_cleanup()
            && record.retry_ms > state.now_ms
            && !self.ctx.quirks.has(Quirk::MigrationAsMove);
        if !awaits_retry || state.feature_level < SECTIONS_LEVEL {
            return None;
        }
        let failure = live_claim.claim.failure.as_ref()?;
        Some(Reason::FailedBlocked { what: failure.text.clone() })
    }

    /// Whether the instance is arriving on this node by live migration.
    fn is_arriving(&self, instance: InstanceIdx, node: NodeIdx) -> bool {
        let mut claims = self.intents.instances[instance].claims.iter();
        claims.any(|(live_claim, _)| live_claim.node == node && live_claim.claim.phase == Phase::MigratingFrom)
    }

    /// Plans a live migration. If the target may not run the instance by now, plans nothing: the leader will choose
    /// another node.
    fn add_migration_steps(&mut self, instance: InstanceIdx, live_claim: &LiveClaim<'_>, reason: &Reason) {
        let intent = &self.intents.instances[instance];
        let (Some(resource), Some((target, assigned))) = (intent.resource, intent.assigned) else { return };
        if !self.is_banned(resource, target) {
            self.add_step(StepKind::MigrateTo, instance, live_claim.node, reason.clone(), false);
            self.add_step(StepKind::MigrateFrom, instance, target, assigned.reason.clone(), false);
        }
    }

    /// Plans the next step for one end of a migration that is under way.
    fn continue_migration(&mut self, instance: InstanceIdx, live_claim: &LiveClaim<'_>) {
        let intent = &self.intents.instances[instance];
        let reason = intent.assigned.map_or(Reason::InPlace, |(_, assigned)| assigned.reason.clone());
        match live_claim.claim.phase {
            Phase::MigratingTo => self.add_step(StepKind::MigrateTo, instance, live_claim.node, reason, true),
            Phase::MigratingFrom => {
                let has_left = intent.claims.iter().any(|(other, _)| other.claim.phase == Phase::Migrated);
                self.add_step(StepKind::MigrateFrom, instance, live_claim.node, reason, has_left);
                let source = intent.claims.iter().map(|(other, _)| other.node).find(|node| *node != live_claim.node);
                if !has_left && let Some(node) = source {
                    self.wait_for_source(instance, StepKind::MigrateFrom, live_claim.node, node, None);
                }
            }
            // The source waits for the target.
            Phase::Migrated => {}
            Phase::Starting
            | Phase::Running
            | Phase::Promoting
            | Phase::Demoting
            | Phase::Stopping
            | Phase::Reloading => {}
        }
    }

    /// Makes a step on the target of a migration wait for the source. If the source is silent, the instance may still
    /// arrive until the source is proven off. If the source cannot stop the instance, an operator must resolve that
    /// first.
    fn wait_for_source(
        &mut self,
        instance: InstanceIdx,
        kind: StepKind,
        node: NodeIdx,
        source: NodeIdx,
        disposition: Option<&ClaimDisposition>,
    ) {
        let Some(vertex) = self.find_step(instance, &kind, node) else { return };
        if self.ctx.nodes[source].availability != NodeAvailability::Online
            || matches!(disposition, Some(ClaimDisposition::AwaitEvidence))
        {
            self.wait_for_fencing(source, vertex);
        } else if let Some(ClaimDisposition::LeaveAlone(reason)) = disposition {
            self.block_step(vertex, Verdict::Blocked(reason.clone()));
        }
    }

    /// Adds the start on the assigned node, and the promotion there, unless the instance already runs.
    fn add_start_steps(&mut self, instance: InstanceIdx) {
        let intent = &self.intents.instances[instance];
        // In a preview, plan a stop and a start; `transition` combines them into a migration.
        if intent.migrates_live && !self.ctx.quirks.has(Quirk::MigrationAsMove) {
            return;
        }
        let (Some(resource), Some((node, assigned))) = (intent.resource, intent.assigned) else { return };
        let resource_info = &self.ctx.resources[resource];
        let claim_on_target = intent.claims.iter().find(|(live_claim, _)| live_claim.node == node);
        let should_start = match claim_on_target.map(|(_, disposition)| disposition) {
            None => true,
            Some(ClaimDisposition::Stop(Reason::MultipleActive)) => {
                resource_info.spec.multiple_active != MultipleActive::StopOnly
            }
            Some(ClaimDisposition::Stop(_)) => true,
            Some(
                ClaimDisposition::Stay
                | ClaimDisposition::LeaveAlone(_)
                | ClaimDisposition::Adopt
                | ClaimDisposition::AwaitEvidence,
            ) => false,
        };
        // Do not start the instance while it stays on another node, or was found there.
        let runs_elsewhere = intent.claims.iter().any(|(live_claim, disposition)| {
            *disposition == ClaimDisposition::Adopt
                || (live_claim.node != node && *disposition == ClaimDisposition::Stay)
        });
        if !should_start
            || runs_elsewhere
            || !resource_info.is_managed
            || resource_info.stop_reason.is_some()
            || self.is_banned(resource, node)
        {
            return;
        }
        self.add_step(StepKind::Start, instance, node, assigned.reason.clone(), false);
        if assigned.role == Role::Promoted {
            self.add_step(StepKind::Promote, instance, node, assigned.reason.clone(), false);
        }
    }

    /// Whether the node may not run the resource by now. The assignment is then outdated, and the leader will make a
    /// new one.
    fn is_banned(&self, resource: ResourceIdx, node: NodeIdx) -> bool {
        let mut is_banned = !self.ctx.nodes[node].is_available();
        visit_score_parts(self.ctx, resource, &mut |scored_node, delta, source| {
            let is_retry_due =
                matches!(source, ScoreSource::StartFailed { retry_ms } if retry_ms <= self.ctx.state.now_ms);
            is_banned |= scored_node == node
                && delta.is_never()
                && !is_retry_due
                && !self.ctx.is_ban_waived(resource, scored_node, &source);
        });
        is_banned
    }

    /// Orders the steps of each instance among themselves.
    fn add_instance_edges(&mut self) {
        for instance in self.steps_by_instance.indexes() {
            for earlier in self.steps_by_instance[instance].clone() {
                for later in self.steps_by_instance[instance].clone() {
                    let earlier = &self.instance_steps[earlier];
                    let later = &self.instance_steps[later];
                    let is_same_node = earlier.node == later.node;
                    let must_precede = match (&earlier.kind, &later.kind) {
                        (StepKind::Demote, StepKind::Stop) => is_same_node,
                        (StepKind::Start | StepKind::Demote, StepKind::Promote) => is_same_node,
                        // An instance must stop on all nodes before it starts again.
                        (StepKind::Stop, StepKind::Start) => true,
                        (StepKind::MigrateTo, StepKind::MigrateFrom) => true,
                        (StepKind::Stop, StepKind::Stop) => {
                            !is_same_node && self.is_arriving(later.instance, later.node)
                        }
                        (_, _) => false,
                    };
                    if must_precede {
                        self.add_required_edge(earlier.vertex, later.vertex);
                    }
                }
            }
        }
    }

    /// Gives each instance the verdict of its most advanced step, or else that of its claims.
    fn set_verdicts(&mut self) {
        let mut verdicts: BTreeMap<InstanceId, Verdict> = BTreeMap::new();
        for intent in &self.intents.instances {
            let claim_verdict = intent.claims.iter().find_map(|(live_claim, disposition)| match disposition {
                ClaimDisposition::LeaveAlone(reason) => Some(Verdict::Blocked(reason.clone())),
                ClaimDisposition::Adopt => Some(Verdict::Wait(Reason::Placed)),
                ClaimDisposition::AwaitEvidence => Some(unclean_node_verdict(self.ctx, live_claim.node)),
                ClaimDisposition::Stay | ClaimDisposition::Stop(_) => None,
            });
            let awaits_start = intent.assigned.is_some() && intent.claims.is_empty();
            let idle_verdict = match intent.assigned {
                Some((node, _)) if awaits_start => self.verdict_without_steps(intent, node),
                Some(_) | None => Verdict::Keep,
            };
            verdicts.insert(intent.id.clone(), claim_verdict.unwrap_or(idle_verdict));
        }
        let mut step_verdicts: BTreeMap<InstanceId, Verdict> = BTreeMap::new();
        for step in &self.instance_steps {
            let id = self.intents.instances[step.instance].id.clone();
            let verdict = self.graph.verdict_of(step.vertex);
            let is_better = step_verdicts.get(&id).is_none_or(|current| verdict_rank(&verdict) < verdict_rank(current));
            if is_better {
                step_verdicts.insert(id, verdict);
            }
        }
        for (id, verdict) in step_verdicts {
            let stays_blocked = matches!(verdicts.get(&id), Some(Verdict::Blocked(_)));
            if !stays_blocked {
                verdicts.insert(id, verdict);
            }
        }
        self.graph.verdicts = verdicts;
    }

    /// Why an instance is assigned but has neither a claim nor a step: its assignment is about to change.
    fn verdict_without_steps(&self, intent: &InstanceIntent<'_>, node: NodeIdx) -> Verdict {
        let node_info = &self.ctx.nodes[node];
        let is_managed = intent.resource.is_none_or(|resource| self.ctx.resources[resource].is_managed);
        if !is_managed {
            return Verdict::Blocked(Reason::Unmanaged);
        }
        match node_info.availability {
            NodeAvailability::Online => Verdict::Wait(Reason::BetterNode { from: node_info.id.clone() }),
            NodeAvailability::Joining | NodeAvailability::Suspect | NodeAvailability::Absent => {
                Verdict::Wait(Reason::NodeLost { node: node_info.id.clone() })
            }
        }
    }

    /// Adds a step, unless it exists or its node is not online. `is_running`: the node has already begun it.
    fn add_step(&mut self, kind: StepKind, instance: InstanceIdx, node: NodeIdx, reason: Reason, is_running: bool) {
        if self.find_step(instance, &kind, node).is_some()
            || self.ctx.nodes[node].availability != NodeAvailability::Online
        {
            return;
        }
        let key =
            ClaimKey { instance: self.intents.instances[instance].id.clone(), node: self.ctx.nodes[node].id.clone() };
        let vertex = self.ensure_vertex(kind.clone(), key, reason, is_running);
        let step = self.instance_steps.push(InstanceStep { kind, instance, node, vertex });
        if let Some(resource) = self.intents.instances[instance].resource {
            self.steps_by_resource[resource].push(step);
        }
        self.steps_by_instance[instance].push(step);
    }

    fn find_step(&self, instance: InstanceIdx, kind: &StepKind, node: NodeIdx) -> Option<StepIdx> {
        let mut steps = self.steps_by_instance[instance].iter().map(|step| &self.instance_steps[*step]);
        Some(steps.find(|step| step.kind == *kind && step.node == node)?.vertex)
    }

    /// The vertex of a step. Adds it if it is new.
    fn ensure_vertex(&mut self, kind: StepKind, key: ClaimKey, reason: Reason, is_running: bool) -> StepIdx {
        if let Some(vertex) = self.graph.index.get(&(kind.clone(), key.clone())) {
            return *vertex;
        }
        let step = Step { kind: kind.clone(), key: key.clone(), reason };
        let vertex = self.graph.graph.add_vertex(StepVertex { step, blocker: None, is_running, is_unannounced: false });
        self.graph.index.insert((kind, key), vertex);
        vertex
    }

    fn add_required_edge(&mut self, before: StepIdx, after: StepIdx) {
        self.add_edge(before, after, EdgeStrength::Required);
    }

    fn add_edge(&mut self, before: StepIdx, after: StepIdx, strength: EdgeStrength) {
        // A step that its node has already begun cannot be delayed.
        if !self.graph.graph[after].is_running {
            self.graph.graph.add_edge(before, after, strength);
        }
    }

    /// Records why a step cannot be done. The first obstacle is kept.
    fn block_step(&mut self, step: StepIdx, verdict: Verdict) {
        let vertex = &mut self.graph.graph[step];
        if !vertex.is_running {
            match &vertex.blocker {
                // Any other obstacle is more informative than a limit of this version.
                None | Some(Verdict::Blocked(Reason::NotInThisVersion { .. })) => vertex.blocker = Some(verdict),
                Some(_) => {}
            }
        }
    }

    fn stop_step_of(&self, key: &ClaimKey) -> Option<StepIdx> {
        self.graph.index.get(&(StepKind::Stop, key.clone())).copied()
    }

    fn steps_of(&self, resource: ResourceIdx) -> Vec<InstanceStep> {
        self.steps_by_resource[resource].iter().map(|step_index| self.instance_steps[*step_index].clone()).collect()
    }
}

/// Sorts the verdicts of one instance's steps. A step that can be done now says most about the instance.
fn verdict_rank(verdict: &Verdict) -> u8 {
    match verdict {
        Verdict::Act => 0,
        Verdict::Wait(_) => 1,
        Verdict::Blocked(_) => 2,
        Verdict::Keep => 3,
    }
}
