//! `transition`: a preview of one complete plan, in the terms in which Pacemaker reports a transition.
//!
//! The [`TransitionOutcome`] says what runs where once the plan has run without failures. It also lists the actions,
//! and the nodes that were fenced or unfenced. A stop and a start elsewhere are combined into a move. The serialised
//! form serves to compare hafen's plans with Pacemaker's.
//!
//! It computes one [`assign`](crate::assign()), treats it as committed, and computes one order. Then it takes every
//! step that is not blocked and does not wait for a blocked one. A step that waits for a probe or a fencing of the same
//! plan is not blocked.
//!
//! Unlike [`predict`](crate::predict()) it does not plan again from the result, so steps that only the next plan would
//! take are missing.

use crate::index::{IndexVec, ResourceIdx, StepIdx};
use crate::order::graph::{Graph, StepKind};
use crate::order::order_steps_with_context;
use crate::pacemaker::names::{DisplayNames, InstanceOutputNames};
use crate::pacemaker::quirks::Quirks;
use crate::pacemaker::sequence::{SequencedEntry, sequence_entries};
use crate::place::assign::{ProposedAssignment, assign_with_context};
use crate::place::context::PlanContext;
use crate::place::fencing::nodes_to_fence;
use crate::place::nodes::FenceMethod;
use crate::place::order_edges::order_edges;
use hafen_model::{InstanceId, NodeId, OrderAction, Reason, Requires, ResourceId, Role, Scoring, Spec};
use hafen_state::{Claim, ClaimKey, Phase, State};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The node attribute that says when an unfencing device switched the node on.
const UNFENCED_ATTRIBUTE: &str = "#node-unfenced";

/// The result of a plan, and the actions that lead to it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TransitionOutcome {
    /// By primitive and node: the roles in which it is active. The names of anonymous clones' replicas contain no
    /// number.
    pub placement: BTreeMap<String, BTreeMap<NodeId, NodeRoles>>,
    pub actions: Vec<TransitionAction>,
    /// Nodes that this plan powers off or reboots.
    pub fenced: Vec<NodeId>,
    /// Nodes that this plan unfences.
    pub unfenced: Vec<NodeId>,
    /// An order in which the fencings and actions could be done. The entry indexes count first through `fenced`, then
    /// through `actions`.
    #[serde(skip)]
    pub sequence: Vec<SequencedEntry>,
    /// For each entry of `actions`: why its first step is planned.
    #[serde(skip)]
    pub reasons: Vec<Option<Reason>>,
    #[serde(skip)]
    pub assignment: ProposedAssignment,
}

/// The role of the only replica on a node, or the roles of several replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum NodeRoles {
    One(Role),
    Several(Vec<Role>),
}

impl NodeRoles {
    fn new(mut roles: Vec<Role>) -> Self {
        if let [role] = roles.as_slice() {
            return Self::One(*role);
        }
        roles.sort();
        Self::Several(roles)
    }
}

/// What happens to one instance.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransitionAction {
    pub op: TransitionOp,
    pub resource: String,
    pub from: Option<NodeId>,
    pub to: Option<NodeId>,
    /// The role before the action. Set only for promotable clones.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub from_role: Option<Role>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub to_role: Option<Role>,
    /// The action is planned, but cannot happen because a step before it does not happen.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub blocked: bool,
}

impl TransitionAction {
    fn new(op: TransitionOp, name: &str, from: Option<&NodeId>, to: Option<&NodeId>) -> Self {
        Self {
            op,
            resource: name.to_owned(),
            from: from.cloned(),
            to: to.cloned(),
            from_role: None,
            to_role: None,
            blocked: false,
        }
    }
}

/// The kind of a [`TransitionAction`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TransitionOp {
    Start,
    Stop,
    /// Stopped and started elsewhere.
    Move,
    /// Moved by live migration.
    Migrate,
    /// Stopped because it failed, and started again, here or elsewhere.
    Recover,
    /// Stopped and started on one node.
    Restart,
    /// Applies changed parameters without a restart.
    Reload,
    /// Promoted where it runs, or started and promoted if it ran nowhere.
    Promote,
    Demote,
    /// Demoted and promoted on one node.
    Repromote,
}

/// Plans once and follows that plan to its end.
pub fn transition(spec: &Spec, state: &State) -> TransitionOutcome {
    transition_with_quirks(spec, state, Quirks::for_transition_preview(spec, state))
}

pub(crate) fn transition_with_quirks(spec: &Spec, state: &State, quirks: Quirks) -> TransitionOutcome {
    let mut ctx = PlanContext::new(spec, state);
    ctx.quirks = quirks;
    let assignment = assign_with_context(&ctx);
    // Commit into a state that holds only the assignment. Nothing else changes, and cloning the whole state would be
    // expensive.
    let mut committed_state =
        State { assignment: state.assignment.clone(), index: state.index, now_ms: state.now_ms, ..State::default() };
    assignment.commit(&mut committed_state);
    let ctx = ctx.with_assignment(&committed_state.assignment);
    let mut fenced_nodes = nodes_to_fence(&ctx, &assignment.placements);
    fenced_nodes.extend(ctx.guest_nodes_being_reset().map(|node| ctx.nodes[node].id.clone()));
    fenced_nodes.extend(ctx.bundle_replicas_being_reset());
    let graph = order_steps_with_context(&ctx);
    let blocked_steps = graph.transitively_blocked_steps();
    let requirements = resources_required_for_start(&ctx);
    let mut plan = TransitionPlan { ctx: &ctx, requirements, fenced_nodes: &fenced_nodes, instances: BTreeMap::new() };
    for (key, claim) in &state.claims {
        plan.instances.entry(&key.instance).or_default().claims.push((key, claim));
    }
    // Sort the claims by age: the node of the oldest claim is reported as the node that the instance moves from.
    for instance in plan.instances.values_mut() {
        instance.claims.sort_by_key(|(_, claim)| claim.epoch);
    }
    for (vertex, step) in graph.indexed_steps() {
        let planned_step = PlannedStep {
            vertex,
            kind: &step.kind,
            node: &step.key.node,
            reason: &step.reason,
            is_blocked: blocked_steps.contains(&vertex),
        };
        match step.kind {
            // A preview plans no migration steps. `can_migrate` finds the live migrations among the moves instead.
            StepKind::MigrateTo | StepKind::MigrateFrom => {}
            StepKind::Probe | StepKind::Fence { .. } | StepKind::Notify { .. } => {}
            StepKind::Start | StepKind::Stop | StepKind::Promote | StepKind::Demote | StepKind::Reload => {
                plan.instances.entry(&step.key.instance).or_default().steps.push(planned_step);
            }
        }
    }
    let outcome = plan.outcome(&graph);
    TransitionOutcome { assignment, ..outcome }
}

/// The claims and steps of one plan, by instance.
struct TransitionPlan<'ctx, 'a> {
    ctx: &'ctx PlanContext<'a>,
    /// The resources that each resource needs to start.
    requirements: IndexVec<ResourceIdx, Vec<ResourceIdx>>,
    fenced_nodes: &'ctx BTreeSet<NodeId>,
    instances: BTreeMap<&'ctx InstanceId, InstanceTransition<'ctx>>,
}

#[derive(Default)]
struct InstanceTransition<'ctx> {
    claims: Vec<(&'ctx ClaimKey, &'ctx Claim)>,
    steps: Vec<PlannedStep<'ctx>>,
}

struct PlannedStep<'ctx> {
    vertex: StepIdx,
    kind: &'ctx StepKind,
    node: &'ctx NodeId,
    reason: &'ctx Reason,
    is_blocked: bool,
}

impl InstanceTransition<'_> {
    /// Whether the step of this kind on this node is blocked; None: there is no such step.
    fn is_step_blocked(&self, kind: &StepKind, node: &NodeId) -> Option<bool> {
        self.steps.iter().find(|step| step.kind == kind && step.node == node).map(|step| step.is_blocked)
    }

    /// Whether the step of this kind on this node is planned and not blocked.
    fn performs_step(&self, kind: &StepKind, node: &NodeId) -> bool {
        self.is_step_blocked(kind, node) == Some(false)
    }

    /// The steps that an action consists of.
    fn steps_of(&self, action: &TransitionAction) -> impl Iterator<Item = &PlannedStep<'_>> {
        let nodes = [action.from.clone(), action.to.clone()];
        self.steps.iter().filter(move |step| !step.is_blocked && nodes.iter().flatten().any(|node| node == step.node))
    }

    /// The planned start, unless it has already begun.
    fn planned_start(&self) -> Option<&PlannedStep<'_>> {
        self.steps.iter().find(|step| *step.kind == StepKind::Start && !self.is_starting_on(step.node))
    }

    fn is_starting_on(&self, node: &NodeId) -> bool {
        self.claims.iter().any(|(key, claim)| &key.node == node && claim.phase == Phase::Starting)
            && self.is_step_blocked(&StepKind::Stop, node).is_none()
    }

    fn performs_start(&self) -> bool {
        self.planned_start().is_some_and(|start| !start.is_blocked)
    }

    fn performs_stop(&self) -> bool {
        self.claims.iter().any(|(key, _)| self.performs_step(&StepKind::Stop, &key.node))
    }

    /// Whether an earlier plan already began to stop this claim, as on the source node of a finished migration.
    fn is_stop_from_earlier_plan(&self, claim: &Claim) -> bool {
        claim.phase == Phase::Stopping && self.claims.len() > 1
    }

    fn claim_key_in_phase(&self, phase: Phase) -> Option<&ClaimKey> {
        self.claims.iter().find(|(_, claim)| claim.phase == phase).map(|(key, _)| *key)
    }
}

impl TransitionPlan<'_, '_> {
    fn outcome(&self, graph: &Graph) -> TransitionOutcome {
        let mut roles: BTreeMap<String, BTreeMap<NodeId, Vec<Role>>> = BTreeMap::new();
        let mut actions = Vec::new();
        let mut reasons = Vec::new();
        let mut entry_by_step = self.entry_indexes_of_fencings(graph);
        let display_names = DisplayNames::new(self.ctx.spec);
        for (id, instance) in &self.instances {
            let output_names = display_names.instance_display(id, self.is_globally_unique(id));
            let is_promotable = self.is_promotable(id) && output_names.has_role;
            if let Some(name) = &output_names.name_in_placements {
                for (node, role) in self.final_placements(instance, is_promotable) {
                    roles.entry(name.clone()).or_default().entry(node).or_default().push(role);
                }
            }
            for action in self.actions(&output_names.name_in_actions, is_promotable, instance) {
                let steps: Vec<&PlannedStep<'_>> = instance.steps_of(&action).collect();
                let Some(action) = action_for_display(action, &output_names) else { continue };
                let entry_index = self.fenced_nodes.len() + actions.len();
                if !action.blocked {
                    for step in &steps {
                        entry_by_step.entry(step.vertex).or_insert(entry_index);
                    }
                }
                let first_step =
                    steps.iter().min_by_key(|step| !matches!(step.kind, StepKind::Stop | StepKind::Demote));
                reasons.push(first_step.map(|step| step.reason.clone()));
                actions.push(action);
            }
        }
        let mut placement = BTreeMap::new();
        for (name, nodes) in roles {
            placement.insert(name, nodes.into_iter().map(|(node, roles)| (node, NodeRoles::new(roles))).collect());
        }
        let unfenced = self.nodes_to_unfence();
        let sequence = sequence_entries(&graph.step_graph, self.fenced_nodes.len() + actions.len(), &entry_by_step);
        TransitionOutcome {
            placement,
            actions,
            fenced: self.fenced_nodes.iter().cloned().collect(),
            unfenced,
            sequence,
            reasons,
            ..TransitionOutcome::default()
        }
    }

    /// Maps each fencing step to the index of its node in `fenced`.
    fn entry_indexes_of_fencings(&self, graph: &Graph) -> BTreeMap<StepIdx, usize> {
        let mut entries = BTreeMap::new();
        for (vertex, step) in graph.indexed_steps() {
            if let StepKind::Fence { node } = &step.kind
                && let Some(entry) = self.fenced_nodes.iter().position(|fenced| fenced == node)
            {
                entries.insert(vertex, entry);
            }
        }
        entries
    }

    /// Nodes that must be unfenced before a resource that requires unfencing starts on them.
    fn nodes_to_unfence(&self) -> Vec<NodeId> {
        if !self.ctx.resources.iter().any(|resource_info| resource_info.spec.requires == Requires::Unfencing) {
            return Vec::new();
        }
        let mut nodes = Vec::new();
        for (node, node_info) in self.ctx.nodes.iter_enumerated() {
            let is_unfenced = self.ctx.label(node, UNFENCED_ATTRIBUTE).is_some_and(|value| value != "0");
            if node_info.is_available() && !is_unfenced {
                nodes.push(node_info.id.clone());
            }
        }
        nodes
    }

    fn is_globally_unique(&self, id: &InstanceId) -> bool {
        let resource = self.ctx.resource_indexes.get(&id.resource);
        let clone = resource.and_then(|resource| self.ctx.resources[*resource].clone);
        clone.is_some_and(|clone| self.ctx.clones[clone].spec.globally_unique)
    }

    fn is_promotable(&self, id: &InstanceId) -> bool {
        self.ctx.resource_indexes.get(&id.resource).is_some_and(|resource| self.ctx.is_promotable(*resource))
    }

    fn is_managed(&self, id: &InstanceId) -> bool {
        self.ctx.resource_indexes.get(&id.resource).is_none_or(|resource| self.ctx.resources[*resource].is_managed)
    }

    /// The nodes where an instance is active at the end of the plan, and its role on each.
    fn final_placements(&self, instance: &InstanceTransition<'_>, is_promotable: bool) -> Vec<(NodeId, Role)> {
        let mut placements = Vec::new();
        let initial_role = if is_promotable { Role::Unpromoted } else { Role::Started };
        let migration_source = self.ongoing_migration(instance).map(|(from, _)| from);
        for (key, claim) in &instance.claims {
            if !self.claim_ends(instance, key) && migration_source != Some(&key.node) {
                placements.push((
                    key.node.clone(),
                    self.role_after_transition(instance, &key.node, current_role_of(claim), initial_role),
                ));
            }
        }
        if let Some(start) = instance.planned_start().filter(|start| !start.is_blocked) {
            let role = if self.is_promotion_left_to_next_plan(instance, start.node) {
                initial_role
            } else {
                self.role_after_transition(instance, start.node, initial_role, initial_role)
            };
            placements.push((start.node.clone(), role));
        }
        placements
    }

    /// Whether a promoted replica restarts only because a resource that it requires does. Pacemaker then promotes it
    /// again only in the next plan.
    fn is_promotion_left_to_next_plan(&self, instance: &InstanceTransition<'_>, node: &NodeId) -> bool {
        let ctx = self.ctx;
        if ctx.spec.cluster.scoring != Scoring::Pacemaker || self.fenced_nodes.contains(node) {
            return false;
        }
        let Some((key, claim)) = instance.claims.iter().find(|(key, _)| &key.node == node) else { return false };
        let Some(&resource) = ctx.resource_indexes.get(&key.instance.resource) else { return false };
        let is_bundled = ctx.resources[resource].clone.is_some_and(|clone| ctx.clones[clone].bundle.is_some());
        current_role_of(claim) == Role::Promoted
            && claim.failure.is_none()
            && !is_bundled
            && ctx.has_current_definition(resource, claim)
    }

    /// The role of an instance on a node at the end of the plan. A demotion leads to `initial_role`.
    fn role_after_transition(
        &self,
        instance: &InstanceTransition<'_>,
        node: &NodeId,
        current_role: Role,
        initial_role: Role,
    ) -> Role {
        if instance.performs_step(&StepKind::Promote, node) {
            Role::Promoted
        } else if instance.performs_step(&StepKind::Demote, node) {
            initial_role
        } else {
            current_role
        }
    }

    /// Whether a claim ends in this plan, by a stop or with its node.
    fn claim_ends(&self, instance: &InstanceTransition<'_>, key: &ClaimKey) -> bool {
        let node_info = self.ctx.node_indexes.get(&key.node).map(|node| &self.ctx.nodes[*node]);
        let ends_by_timeout =
            node_info.is_some_and(|node_info| node_info.is_unclean() && node_info.fence_method == FenceMethod::Timeout);
        self.fenced_nodes.contains(&key.node) || ends_by_timeout || instance.performs_step(&StepKind::Stop, &key.node)
    }

    /// The source and target node of a live migration that an earlier plan began and that this plan lets finish.
    fn ongoing_migration<'i>(&self, instance: &'i InstanceTransition<'_>) -> Option<(&'i NodeId, &'i NodeId)> {
        let from = instance.claim_key_in_phase(Phase::MigratingTo)?;
        let to = instance.claim_key_in_phase(Phase::MigratingFrom)?;
        (!self.claim_ends(instance, from) && !self.claim_ends(instance, to)).then_some((&from.node, &to.node))
    }

    /// Whether a move can be a live migration. It cannot if a resource that the instance needs restarts or moves
    /// without a live migration.
    fn can_migrate(&self, instance: &InstanceTransition<'_>, visited: &mut Vec<ResourceIdx>) -> bool {
        let [(key, claim)] = instance.claims.as_slice() else { return false };
        let Some(start) = instance.planned_start() else { return false };
        let Some(&resource) = self.ctx.resource_indexes.get(&key.instance.resource) else { return false };
        let Some(&source) = self.ctx.node_indexes.get(&key.node) else { return false };
        let Some(&target) = self.ctx.node_indexes.get(start.node) else { return false };
        let is_migratable = self.ctx.is_migratable(resource, claim, source, target)
            && !start.is_blocked
            && instance.performs_step(&StepKind::Stop, &key.node);
        if !is_migratable || visited.contains(&resource) {
            return is_migratable;
        }
        visited.push(resource);
        self.requirements[resource].iter().all(|first| self.allows_migration(*first, visited))
    }

    /// Whether what happens to the resource `first` lets its dependants migrate live.
    fn allows_migration(&self, first: ResourceIdx, visited: &mut Vec<ResourceIdx>) -> bool {
        let id = self.ctx.resources[first].id;
        let range_start = InstanceId { resource: id.clone(), number: None };
        let entries =
            self.instances.range::<InstanceId, _>(&range_start..).take_while(|(other, _)| &other.resource == id);
        let instances: Vec<&InstanceTransition<'_>> = entries.map(|(_, instance)| instance).collect();
        if self.ctx.resources[first].clone.is_some() {
            let any_stops = instances.iter().any(|instance| instance.performs_stop());
            return !(any_stops && instances.iter().any(|instance| instance.performs_start()));
        }
        instances.iter().all(|instance| {
            !instance.performs_stop() || !instance.performs_start() || self.can_migrate(instance, visited)
        })
    }

    /// The actions of one instance. `name` is the resource name to show in them.
    fn actions(&self, name: &str, is_promotable: bool, instance: &InstanceTransition<'_>) -> Vec<TransitionAction> {
        let initial_role = if is_promotable { Role::Unpromoted } else { Role::Started };
        let (ending_claims, remaining_claims): (Vec<_>, Vec<_>) =
            instance.claims.iter().copied().partition(|(key, _)| self.claim_ends(instance, key));
        let mut actions = Vec::new();
        let start = instance.planned_start();
        if let Some(start) = start
            && !start.is_blocked
        {
            actions.push(self.start_action(name, instance, start.node, &ending_claims, initial_role));
        } else {
            for (key, claim) in ending_claims {
                // An unmanaged instance goes down with its node, but that is not a stop action.
                let is_shown = self.is_managed(&key.instance) || instance.performs_step(&StepKind::Stop, &key.node);
                if is_shown && !instance.is_stop_from_earlier_plan(claim) {
                    let action = TransitionAction::new(TransitionOp::Stop, name, Some(&key.node), None);
                    actions.push(TransitionAction { from_role: Some(current_role_of(claim)), ..action });
                }
            }
            if let Some(start) = start {
                let action = TransitionAction::new(TransitionOp::Start, name, None, Some(start.node));
                let to_role = Some(self.role_after_transition(instance, start.node, initial_role, initial_role));
                actions.push(TransitionAction { to_role, blocked: true, ..action });
            }
        }
        if let Some((from, to)) = self.ongoing_migration(instance) {
            actions.push(TransitionAction::new(TransitionOp::Migrate, name, Some(from), Some(to)));
        }
        for (key, claim) in remaining_claims {
            if instance.is_step_blocked(&StepKind::Stop, &key.node) == Some(true) {
                let action = TransitionAction::new(TransitionOp::Stop, name, Some(&key.node), None);
                actions.push(TransitionAction { blocked: true, ..action });
            }
            if let Some(op) = role_change_or_reload_op(instance, key, claim) {
                let mut action = TransitionAction::new(op, name, Some(&key.node), Some(&key.node));
                action.from_role = Some(current_role_of(claim));
                action.to_role =
                    Some(self.role_after_transition(instance, &key.node, current_role_of(claim), initial_role));
                actions.push(action);
            }
        }
        if !is_promotable {
            for action in &mut actions {
                action.from_role = None;
                action.to_role = None;
            }
        }
        actions
    }

    /// The action that ends with a start on `node`. It includes the stop of one of the ending claims, if there are any.
    fn start_action(
        &self,
        name: &str,
        instance: &InstanceTransition<'_>,
        node: &NodeId,
        ending_claims: &[(&ClaimKey, &Claim)],
        initial_role: Role,
    ) -> TransitionAction {
        // If the instance is active more than once, it comes from the node with the oldest claim.
        let is_multiply_active =
            ending_claims.iter().filter(|(_, claim)| !instance.is_stop_from_earlier_plan(claim)).count() > 1;
        let source_claim = match ending_claims.iter().find(|(key, _)| &key.node == node) {
            Some(claim_on_target) if !is_multiply_active => Some(claim_on_target),
            Some(_) | None => ending_claims.first(),
        };
        let final_role = self.role_after_transition(instance, node, initial_role, initial_role);
        let op = match source_claim {
            Some(_) if self.can_migrate(instance, &mut Vec::new()) => TransitionOp::Migrate,
            None if final_role == Role::Promoted => TransitionOp::Promote,
            None => TransitionOp::Start,
            Some(_) if ending_claims.iter().any(|(_, claim)| claim.failure.is_some()) => TransitionOp::Recover,
            Some((key, _)) if &key.node == node => TransitionOp::Restart,
            Some(_) => TransitionOp::Move,
        };
        let mut action = TransitionAction::new(op, name, source_claim.map(|(key, _)| &key.node), Some(node));
        if op == TransitionOp::Start && instance.is_step_blocked(&StepKind::Promote, node) == Some(true) {
            // The start happens, but the promotion after it is blocked.
            action.op = TransitionOp::Promote;
            action.blocked = true;
        }
        action.from_role = source_claim.map(|(_, claim)| current_role_of(claim));
        action.to_role = Some(final_role);
        action
    }
}

/// Rewrites an action for output; None: the action is left out.
fn action_for_display(mut action: TransitionAction, output_names: &InstanceOutputNames) -> Option<TransitionAction> {
    if let Some(bundle_guest_node) = &output_names.bundle_guest_node {
        for node in [&mut action.from, &mut action.to].into_iter().flatten() {
            node.clone_from(bundle_guest_node);
        }
    }
    if !output_names.has_role {
        // Only the resource inside the container has a role.
        action.op = match action.op {
            TransitionOp::Promote if action.from.is_none() => TransitionOp::Start,
            TransitionOp::Promote | TransitionOp::Demote | TransitionOp::Repromote => return None,
            TransitionOp::Start
            | TransitionOp::Stop
            | TransitionOp::Move
            | TransitionOp::Migrate
            | TransitionOp::Recover
            | TransitionOp::Restart
            | TransitionOp::Reload => action.op,
        };
    }
    Some(action)
}

/// The promotion, demotion or reload of an instance that keeps running on its node, if one is planned.
fn role_change_or_reload_op(instance: &InstanceTransition<'_>, key: &ClaimKey, claim: &Claim) -> Option<TransitionOp> {
    // A step that is already under way is not part of this plan.
    let is_promoting = instance.performs_step(&StepKind::Promote, &key.node) && claim.phase != Phase::Promoting;
    let is_demoting = instance.performs_step(&StepKind::Demote, &key.node) && claim.role == Role::Promoted;
    if is_demoting && is_promoting {
        Some(TransitionOp::Repromote)
    } else if is_demoting {
        Some(TransitionOp::Demote)
    } else if is_promoting {
        Some(TransitionOp::Promote)
    } else {
        instance.performs_step(&StepKind::Reload, &key.node).then_some(TransitionOp::Reload)
    }
}

/// The current role. A promotion that is under way counts as done.
fn current_role_of(claim: &Claim) -> Role {
    match claim.phase {
        Phase::Promoting => Role::Promoted,
        Phase::Starting
        | Phase::Running
        | Phase::Demoting
        | Phase::Stopping
        | Phase::MigratingTo
        | Phase::MigratingFrom
        | Phase::Migrated
        | Phase::Reloading => claim.role,
    }
}

/// For each resource: the required resources whose restart or move would keep it from migrating live.
fn resources_required_for_start(ctx: &PlanContext<'_>) -> IndexVec<ResourceIdx, Vec<ResourceIdx>> {
    let mut requirements: IndexVec<ResourceIdx, Vec<ResourceIdx>> = IndexVec::filled(Vec::new(), ctx.resources.len());
    let ordered_names: BTreeSet<&ResourceId> = ctx.spec.orders.values().map(|order| &order.then.resource).collect();
    for ordering in order_edges(ctx) {
        let then_resource = &ctx.resources[ordering.then];
        // In Pacemaker, a resource that a whole group requires does not keep the group's members from migrating.
        let is_implied_by_group = then_resource.group.is_some()
            && !ordering.names_primitives_directly
            && !ordered_names.contains(then_resource.id);
        let is_ignored = is_implied_by_group && ctx.spec.cluster.scoring == Scoring::Pacemaker;
        if ordering.then_action == OrderAction::Start && ordering.is_requirement() && !is_ignored {
            requirements[ordering.then].push(ordering.first);
        }
    }
    requirements
}
