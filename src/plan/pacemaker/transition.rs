//! `transition`: one plan from beginning to end, in the terms of people and of other planners.
//!
//! Input: spec and state. Output: an [`TransitionOutcome`]: what runs where once the plan has run without failures, the actions,
//! the nodes that were fenced and those that were switched on. A stop and a start elsewhere are combined into a move.
//! The serialised form serves to compare planners of Pacemaker clusters.
//!
//! It computes one [`assign`](crate::assign()), treats it as committed, and computes one order. Then it takes
//! every step that is not blocked and does not wait for a blocked one. A step that waits for a probe or a fencing of
//! the same plan is not blocked.
//!
//! Unlike [`predict`](crate::predict()) it does not plan again from the result, so steps that only the next plan
//! would take are missing.

use crate::index::{IndexVec, NodeIdx, ResourceIdx, StepIdx};
use crate::order::graph::{Graph, StepKind};
use crate::order::order_with_context;
use crate::pacemaker::names::{DisplayNames, InstanceDisplay};
use crate::pacemaker::quirks::Quirks;
use crate::pacemaker::sequence::{SequencedEntry, sequence_entries};
use crate::place::assign::{Assignment, assign_with_context};
use crate::place::context::PlanContext;
use crate::place::fencing::nodes_to_fence;
use crate::place::nodes::{FenceMethod, NodeAvailability};
use crate::place::order_edges::{OrderEdge, order_edges};
use hafen_model::{InstanceId, NodeId, OrderAction, Reason, Requires, ResourceId, Role, Scoring, Spec};
use hafen_state::{Claim, ClaimKey, Phase, State};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The node attribute that says when an unfencing device switched the node on.
const UNFENCED_ATTRIBUTE: &str = "#node-unfenced";

/// The result of a plan, and the actions that lead to it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TransitionOutcome {
    /// By primitive and node: the roles in which it is active. The names of anonymous clones' copies contain no number.
    pub placement: BTreeMap<String, BTreeMap<NodeId, NodeRoles>>,
    pub actions: Vec<TransitionAction>,
    /// Nodes that this plan powers off or reboots.
    pub fenced: Vec<NodeId>,
    /// Nodes that this plan switches on.
    pub unfenced: Vec<NodeId>,
    /// A possible order. Entries are numbered through `fenced` and then `actions`.
    #[serde(skip)]
    pub sequence: Vec<SequencedEntry>,
    /// By action: why its first step is planned.
    #[serde(skip)]
    pub reasons: Vec<Option<Reason>>,
    #[serde(skip)]
    pub assignment: Assignment,
}

/// The role of the only copy on a node, or the roles of several copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum NodeRoles {
    One(Role),
    Several(Vec<Role>),
}

/// What happens to one instance.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransitionAction {
    pub op: TransitionOp,
    pub resource: String,
    pub from: Option<NodeId>,
    pub to: Option<NodeId>,
    /// Only for promotable clones.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub from_role: Option<Role>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub to_role: Option<Role>,
    /// The action is planned, but cannot happen because a step before it does not happen.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub blocked: bool,
}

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
    /// Takes over changed parameters while it runs.
    Reload,
    /// Promoted where it runs, or started and promoted if it ran nowhere.
    Promote,
    Demote,
    /// Demoted and promoted on one node.
    Repromote,
}

/// Plans once and follows that plan to its end.
pub fn transition(spec: &Spec, state: &State) -> TransitionOutcome {
    let mut ctx = PlanContext::new(spec, state);
    ctx.quirks = Quirks::for_preview(spec);
    let assignment = assign_with_context(&ctx);
    // Only the assignment changes, and the rest of a state is large.
    let mut committed_state =
        State { assignment: state.assignment.clone(), index: state.index, now_ms: state.now_ms, ..State::default() };
    assignment.commit(&mut committed_state);
    let ctx = ctx.with_assignment(&committed_state.assignment);
    let mut fenced = nodes_to_fence(&ctx, &assignment.placements);
    fenced.extend(ctx.reset_guests().map(|node| ctx.nodes[node].id.clone()));
    fenced.extend(ctx.reset_replicas());
    let graph = order_with_context(&ctx);
    let blocked = graph.blocked_with_followers();
    let mut requirements = IndexVec::filled(Vec::new(), ctx.resources.len());
    // What a group needs does not keep its members from migrating in Pacemaker.
    let ordered_names: BTreeSet<&ResourceId> = spec.orders.values().map(|order| &order.then.resource).collect();
    let is_implied_by_group = |ordering: &OrderEdge| {
        let then = &ctx.resources[ordering.then];
        let is_group_member = then.group.is_some() && !ordering.is_direct && !ordered_names.contains(then.id);
        is_group_member && spec.cluster.scoring == Scoring::Pacemaker
    };
    let gates_start = |ordering: &&OrderEdge| {
        ordering.then_action == OrderAction::Start && ordering.is_requirement() && !is_implied_by_group(ordering)
    };
    for ordering in order_edges(&ctx).iter().filter(gates_start) {
        requirements[ordering.then].push(ordering.first);
    }
    let mut plan = TransitionPlan { ctx: &ctx, requirements, fenced: &fenced, instances: BTreeMap::new() };
    for (key, claim) in &state.claims {
        plan.instances.entry(&key.instance).or_default().claims.push((key, claim));
    }
    // The oldest claim counts as the place that an instance comes from.
    plan.instances.values_mut().for_each(|instance| instance.claims.sort_by_key(|(_, claim)| claim.epoch));
    for (vertex, step) in graph.indexed_steps() {
        let (kind, node, reason) = (&step.kind, &step.key.node, &step.reason);
        let planned_step = PlannedStep { vertex, kind, node, reason, is_blocked: blocked.contains(&vertex) };
        match step.kind {
            // With `outline` the graph has no such steps; `migrates` finds the live migrations.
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

struct TransitionPlan<'w, 'a> {
    ctx: &'w PlanContext<'a>,
    /// By resource: the resources that it needs to start.
    requirements: IndexVec<ResourceIdx, Vec<ResourceIdx>>,
    fenced: &'w BTreeSet<NodeId>,
    instances: BTreeMap<&'w InstanceId, InstanceTransition<'w>>,
}

#[derive(Default)]
struct InstanceTransition<'w> {
    claims: Vec<(&'w ClaimKey, &'w Claim)>,
    steps: Vec<PlannedStep<'w>>,
}

struct PlannedStep<'w> {
    vertex: StepIdx,
    kind: &'w StepKind,
    node: &'w NodeId,
    reason: &'w Reason,
    is_blocked: bool,
}

impl InstanceTransition<'_> {
    /// Whether the step of this kind on this node is blocked; None: there is no such step.
    fn is_step_blocked(&self, kind: &StepKind, node: &NodeId) -> Option<bool> {
        self.steps.iter().find(|step| step.kind == kind && step.node == node).map(|step| step.is_blocked)
    }
    fn performs(&self, kind: &StepKind, node: &NodeId) -> bool {
        self.is_step_blocked(kind, node) == Some(false)
    }
    /// The steps that an action consists of.
    fn steps_of(&self, action: &TransitionAction) -> impl Iterator<Item = &PlannedStep<'_>> {
        let nodes = [action.from.clone(), action.to.clone()];
        self.steps.iter().filter(move |step| !step.is_blocked && nodes.iter().flatten().any(|node| node == step.node))
    }
    /// The planned start, unless it has already begun.
    fn planned_start(&self) -> Option<&PlannedStep<'_>> {
        let has_begun = |node: &NodeId| {
            self.claims.iter().any(|(key, claim)| &key.node == node && claim.phase == Phase::Starting)
                && self.is_step_blocked(&StepKind::Stop, node).is_none()
        };
        self.steps.iter().find(|step| *step.kind == StepKind::Start && !has_begun(step.node))
    }
}

impl TransitionPlan<'_, '_> {
    fn outcome(&self, graph: &Graph) -> TransitionOutcome {
        let mut roles: BTreeMap<String, BTreeMap<NodeId, Vec<Role>>> = BTreeMap::new();
        let (mut actions, mut reasons) = (Vec::new(), Vec::new());
        let mut entry_of = self.fence_entries(graph);
        let names = DisplayNames::new(self.ctx.spec);
        for (id, instance) in &self.instances {
            let display = names.display_of(id, self.is_unique(id));
            let is_promotable = self.is_promotable(id) && display.has_role;
            let placements = display.placement_name.iter().flat_map(|name| {
                self.final_placements(instance, is_promotable).into_iter().map(move |placement| (name, placement))
            });
            for (name, (node, role)) in placements {
                roles.entry(name.clone()).or_default().entry(node).or_default().push(role);
            }
            let mut instance_actions = Vec::new();
            self.actions(&display.action_name, is_promotable, instance, &mut instance_actions);
            for action in instance_actions {
                let steps: Vec<&PlannedStep<'_>> = instance.steps_of(&action).collect();
                let Some(action) = for_display(action, &display) else { continue };
                let entry = self.fenced.len() + actions.len();
                if !action.blocked {
                    steps.iter().for_each(|step| _ = entry_of.entry(step.vertex).or_insert(entry));
                }
                let first_step =
                    steps.iter().min_by_key(|step| !matches!(step.kind, StepKind::Stop | StepKind::Demote));
                reasons.push(first_step.map(|step| step.reason.clone()));
                actions.push(action);
            }
        }
        let to_node_roles = |(node, mut node_roles): (NodeId, Vec<Role>)| match node_roles.as_slice() {
            [role] => (node, NodeRoles::One(*role)),
            _ => {
                node_roles.sort();
                (node, NodeRoles::Several(node_roles))
            }
        };
        let placement =
            roles.into_iter().map(|(name, nodes)| (name, nodes.into_iter().map(to_node_roles).collect())).collect();
        let unfenced = self.nodes_to_unfence();
        let sequence = sequence_entries(&graph.graph, self.fenced.len() + actions.len(), &entry_of);
        TransitionOutcome {
            placement,
            actions,
            fenced: self.fenced.iter().cloned().collect(),
            unfenced,
            sequence,
            reasons,
            ..TransitionOutcome::default()
        }
    }

    /// The steps that fence a node, with the node's number in `fenced`.
    fn fence_entries(&self, graph: &Graph) -> BTreeMap<StepIdx, usize> {
        let entry_of_fence = |(vertex, kind): (StepIdx, &StepKind)| match kind {
            StepKind::Fence { node } => Some((vertex, self.fenced.iter().position(|fenced| fenced == node)?)),
            _ => None,
        };
        graph.indexed_steps().filter_map(|(vertex, step)| entry_of_fence((vertex, &step.kind))).collect()
    }

    /// Nodes that must be unfenced before a resource that requires unfencing starts on them.
    fn nodes_to_unfence(&self) -> Vec<NodeId> {
        if !self.ctx.resources.iter().any(|resource_info| resource_info.spec.requires == Requires::Unfencing) {
            return Vec::new();
        }
        let is_unfenced = |node: NodeIdx| self.ctx.label(node, UNFENCED_ATTRIBUTE).is_some_and(|value| value != "0");
        let needs_unfencing = |node: &NodeIdx| self.ctx.nodes[*node].is_available() && !is_unfenced(*node);
        self.ctx.nodes.indexes().filter(needs_unfencing).map(|node| self.ctx.nodes[node].id.clone()).collect()
    }

    fn is_unique(&self, id: &InstanceId) -> bool {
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
                    self.role_after(instance, &key.node, current_role_of(claim), initial_role),
                ));
            }
        }
        if let Some(start) = instance.planned_start().filter(|start| !start.is_blocked) {
            let role = match self.promoted_by_next_plan(instance, start.node) {
                true => initial_role,
                false => self.role_after(instance, start.node, initial_role, initial_role),
            };
            placements.push((start.node.clone(), role));
        }
        placements
    }

    /// Whether a promoted copy restarts only because of something it needs. Pacemaker leaves its promotion to the next
    /// plan.
    fn promoted_by_next_plan(&self, instance: &InstanceTransition<'_>, node: &NodeId) -> bool {
        let is_unchanged = |resource: ResourceIdx, claim: &Claim| {
            let is_bundled =
                self.ctx.resources[resource].clone.is_some_and(|clone| self.ctx.clones[clone].bundle.is_some());
            !is_bundled && self.ctx.has_current_definition(resource, claim)
        };
        let is_healthy_primary = |(key, claim): &(&ClaimKey, &Claim)| {
            let has_same_definition = self
                .ctx
                .resource_indexes
                .get(&key.instance.resource)
                .is_some_and(|resource| is_unchanged(*resource, claim));
            &key.node == node
                && current_role_of(claim) == Role::Promoted
                && claim.failure.is_none()
                && has_same_definition
        };
        let uses_pacemaker_scoring = self.ctx.spec.cluster.scoring == Scoring::Pacemaker;
        uses_pacemaker_scoring && !self.fenced.contains(node) && instance.claims.iter().any(is_healthy_primary)
    }

    fn role_after(
        &self,
        instance: &InstanceTransition<'_>,
        node: &NodeId,
        current_role: Role,
        initial_role: Role,
    ) -> Role {
        if instance.performs(&StepKind::Promote, node) {
            Role::Promoted
        } else if instance.performs(&StepKind::Demote, node) {
            initial_role
        } else {
            current_role
        }
    }

    fn claim_ends(&self, instance: &InstanceTransition<'_>, key: &ClaimKey) -> bool {
        let ends_by_timeout = || {
            let node_info = self.ctx.node_indexes.get(&key.node).map(|node| &self.ctx.nodes[*node]);
            node_info.is_some_and(|node_info| node_info.is_unclean() && node_info.fence_method == FenceMethod::Timeout)
        };
        self.fenced.contains(&key.node) || ends_by_timeout() || instance.performs(&StepKind::Stop, &key.node)
    }

    /// A live migration that an earlier plan began and whose target is still right: from which node, to which node.
    fn ongoing_migration<'i>(&self, instance: &'i InstanceTransition<'_>) -> Option<(&'i NodeId, &'i NodeId)> {
        let key_in_phase =
            |phase: Phase| instance.claims.iter().find(|(_, claim)| claim.phase == phase).map(|(key, _)| *key);
        let (from, to) = key_in_phase(Phase::MigratingTo).zip(key_in_phase(Phase::MigratingFrom))?;
        (!self.claim_ends(instance, from) && !self.claim_ends(instance, to)).then_some((&from.node, &to.node))
    }

    /// Whether a move can be a live migration. It cannot if a resource that the instance needs restarts or moves
    /// without a live migration.
    fn can_migrate(&self, instance: &InstanceTransition<'_>, visited: &mut Vec<ResourceIdx>) -> bool {
        let ([(key, claim)], Some(start)) = (instance.claims.as_slice(), instance.planned_start()) else {
            return false;
        };
        let Some(&resource) = self.ctx.resource_indexes.get(&key.instance.resource) else { return false };
        let resource_info = &self.ctx.resources[resource];
        let is_clean = |node: &NodeId| {
            self.ctx.node_indexes.get(node).is_some_and(|node| {
                let node_info = &self.ctx.nodes[*node];
                node_info.availability == NodeAvailability::Online && !node_info.is_unclean()
            })
        };
        let is_migratable = resource_info.spec.migratable
            && resource_info.is_managed
            && resource_info.clone.is_none()
            && claim.phase == Phase::Running
            && claim.failure.is_none()
            && self.ctx.has_current_definition(resource, claim)
            && !start.is_blocked
            && instance.performs(&StepKind::Stop, &key.node)
            && &key.node != start.node
            && is_clean(&key.node)
            && is_clean(start.node);
        if !is_migratable || visited.contains(&resource) {
            return is_migratable;
        }
        visited.push(resource);
        self.requirements[resource].iter().all(|first| self.allows_migration(*first, visited))
    }

    fn allows_migration(&self, first: ResourceIdx, visited: &mut Vec<ResourceIdx>) -> bool {
        let id = self.ctx.resources[first].id;
        let range_start = InstanceId { resource: id.clone(), number: None };
        let entries =
            self.instances.range::<InstanceId, _>(&range_start..).take_while(|(other, _)| &other.resource == id);
        let instances: Vec<&InstanceTransition<'_>> = entries.map(|(_, instance)| instance).collect();
        let stops = |instance: &&InstanceTransition<'_>| {
            instance.claims.iter().any(|(key, _)| instance.performs(&StepKind::Stop, &key.node))
        };
        let starts =
            |instance: &&InstanceTransition<'_>| instance.planned_start().is_some_and(|start| !start.is_blocked);
        match self.ctx.resources[first].clone {
            Some(_) => !(instances.iter().any(stops) && instances.iter().any(starts)),
            None => instances
                .iter()
                .all(|instance| !stops(instance) || !starts(instance) || self.can_migrate(instance, visited)),
        }
    }

    fn actions(
        &self,
        name: &str,
        is_promotable: bool,
        instance: &InstanceTransition<'_>,
        actions: &mut Vec<TransitionAction>,
    ) {
        let shown_role = |shown_role: Role| is_promotable.then_some(shown_role);
        let initial_role = if is_promotable { Role::Unpromoted } else { Role::Started };
        let new_action = |op, from: Option<&NodeId>, to: Option<&NodeId>| TransitionAction {
            op,
            resource: name.to_owned(),
            from: from.cloned(),
            to: to.cloned(),
            from_role: None,
            to_role: None,
            blocked: false,
        };
        let ending_claims: Vec<&(&ClaimKey, &Claim)> =
            instance.claims.iter().filter(|(key, _)| self.claim_ends(instance, key)).collect();
        let start = instance.planned_start();
        // If a finished migration still has to stop its source, that stop belongs to the earlier plan.
        let is_earlier_stop = |claim: &Claim| claim.phase == Phase::Stopping && instance.claims.len() > 1;
        if let Some(start) = start.filter(|start| !start.is_blocked) {
            // If the instance is active more than once, it comes from the node with the oldest claim.
            let claim_on_target = ending_claims.iter().find(|(key, _)| &key.node == start.node);
            let source_claim = claim_on_target
                .filter(|_| ending_claims.iter().filter(|(_, claim)| !is_earlier_stop(claim)).count() < 2)
                .or(ending_claims.first());
            let final_role = self.role_after(instance, start.node, initial_role, initial_role);
            let op = match source_claim {
                Some(_) if self.can_migrate(instance, &mut Vec::new()) => TransitionOp::Migrate,
                None if final_role == Role::Promoted => TransitionOp::Promote,
                None => TransitionOp::Start,
                Some(_) if ending_claims.iter().any(|(_, claim)| claim.failure.is_some()) => TransitionOp::Recover,
                Some((key, _)) if &key.node == start.node => TransitionOp::Restart,
                Some(_) => TransitionOp::Move,
            };
            let mut action = new_action(op, source_claim.map(|(key, _)| &key.node), Some(start.node));
            if op == TransitionOp::Start && instance.is_step_blocked(&StepKind::Promote, start.node) == Some(true) {
                // The start happens, but the promotion after it is blocked.
                (action.op, action.blocked) = (TransitionOp::Promote, true);
            }
            action.from_role = source_claim.and_then(|(_, claim)| shown_role(current_role_of(claim)));
            action.to_role = shown_role(final_role);
            actions.push(action);
        } else {
            // An unmanaged instance goes down with its node, but that is not a stop action.
            let is_shown =
                |key: &ClaimKey| self.is_managed(&key.instance) || instance.performs(&StepKind::Stop, &key.node);
            for (key, claim) in ending_claims.iter().filter(|(key, claim)| !is_earlier_stop(claim) && is_shown(key)) {
                let mut action = new_action(TransitionOp::Stop, Some(&key.node), None);
                action.from_role = shown_role(current_role_of(claim));
                actions.push(action);
            }
            if let Some(start) = start {
                let mut action = new_action(TransitionOp::Start, None, Some(start.node));
                action.to_role = shown_role(self.role_after(instance, start.node, initial_role, initial_role));
                action.blocked = true;
                actions.push(action);
            }
        }
        if let Some((from, to)) = self.ongoing_migration(instance) {
            actions.push(new_action(TransitionOp::Migrate, Some(from), Some(to)));
        }
        for (key, claim) in instance.claims.iter().filter(|(key, _)| !self.claim_ends(instance, key)) {
            if instance.is_step_blocked(&StepKind::Stop, &key.node) == Some(true) {
                actions
                    .push(TransitionAction { blocked: true, ..new_action(TransitionOp::Stop, Some(&key.node), None) });
            }
            if let Some(op) = in_place_op(instance, key, claim) {
                let mut action = new_action(op, Some(&key.node), Some(&key.node));
                let current_role = current_role_of(claim);
                action.from_role = shown_role(current_role);
                action.to_role = shown_role(self.role_after(instance, &key.node, current_role, initial_role));
                actions.push(action);
            }
        }
    }
}

/// Rewrites an action for output; None: the action is left out.
fn for_display(mut action: TransitionAction, display: &InstanceDisplay) -> Option<TransitionAction> {
    if let Some(inner_node) = &display.inner_node {
        (action.from, action.to) = (action.from.map(|_| inner_node.clone()), action.to.map(|_| inner_node.clone()));
    }
    if !display.has_role {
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

/// What is done to an instance that goes on running.
fn in_place_op(instance: &InstanceTransition<'_>, key: &ClaimKey, claim: &Claim) -> Option<TransitionOp> {
    let performs = |kind: &StepKind| instance.performs(kind, &key.node);
    // A step that is already under way is not part of this plan.
    let promotes = performs(&StepKind::Promote) && claim.phase != Phase::Promoting;
    let demotes = performs(&StepKind::Demote) && claim.role == Role::Promoted;
    match (demotes, promotes) {
        (true, true) => Some(TransitionOp::Repromote),
        (true, false) => Some(TransitionOp::Demote),
        (false, true) => Some(TransitionOp::Promote),
        (false, false) => performs(&StepKind::Reload).then_some(TransitionOp::Reload),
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
