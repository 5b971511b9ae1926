//! `assign`: where every instance belongs, in which role, which nodes to fence, and why.
//!
//! [`assign`] computes a [`ProposedAssignment`] from the spec and the state. The leader proposes the differences
//! between it and the committed assignment ([`changes`](ProposedAssignment::changes)).
//!
//! The steps, in order: index the input ([`PlanContext`]), choose nodes and roles ([`Placer`]), revoke placements with
//! unmet requirements, convert indexes back to names, decide fencing, and give each instance a verdict.
//!
//! Invariant: an assignment that differs only in its reasons is no change, so an idle cluster writes nothing to the
//! log.

use crate::InstanceVerdict;
use crate::index::{IndexVec, NodeIdx, ResourceIdx};
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::evictions::solve_placement;
use crate::place::fencing::{FenceDecision, decide_fencing, lost_resource_verdict, nodes_to_prove_off};
use crate::place::order_edges::{OrderEdge, order_edges};
use crate::place::placer::{PlacedInstance, Placer};
use crate::place::reasons::reason_for_role;
use crate::place::requirements::{PlacedPredecessors, preconditions};
use hafen_model::{InstanceId, NodeId, Reason, ResourceId, Role, Spec};
use hafen_state::{AssignedPlacement, AssignmentChange, Phase, State};
use std::collections::{BTreeMap, BTreeSet};

/// The result of [`assign`]: the node and role of every instance, and the nodes to fence. It is not committed yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProposedAssignment {
    /// The node and role of each instance. None: the instance runs nowhere, and its entry in `verdicts` says why.
    pub placements: BTreeMap<InstanceId, Option<AssignedPlacement>>,
    /// Fencing attempts to start now.
    pub fence: Vec<FenceDecision>,
    /// Nodes that must be proven off before the plan can go on. The evidence need not come from a fencing
    /// attempt: a reboot or an elapsed watchdog counts too.
    pub awaited: BTreeSet<NodeId>,
    pub verdicts: BTreeMap<InstanceId, InstanceVerdict>,
}

/// Decides where every instance runs. The leader calls this.
pub fn assign(spec: &Spec, state: &State) -> ProposedAssignment {
    assign_with_context(&PlanContext::new(spec, state))
}

/// Like [`assign`], but nothing new comes to these online nodes. After a cold start, a dead node stays online for
/// `joinGrace`.
pub fn assign_avoiding_silent_nodes(spec: &Spec, state: &State, nodes: &BTreeSet<NodeId>) -> ProposedAssignment {
    let mut ctx = PlanContext::new(spec, state);
    ctx.silent_nodes = nodes.iter().filter_map(|node| ctx.node_indexes.get(node).copied()).collect();
    assign_with_context(&ctx)
}

/// Like [`assign`], but takes a [`PlanContext`] that the caller has already built.
pub fn assign_with_context(ctx: &PlanContext<'_>) -> ProposedAssignment {
    let orderings = order_edges(ctx);
    let placer = solve_placement(ctx, &orderings, None);
    let placements = collect_placements(&placer, &orderings);
    let fence_decisions = decide_fencing(ctx, &placements);
    let nodes_to_prove_off = nodes_to_prove_off(ctx, &placements);
    let verdicts = collect_verdicts(&placer, &placements);
    ProposedAssignment { placements, fence: fence_decisions, awaited: nodes_to_prove_off, verdicts }
}

impl ProposedAssignment {
    /// The differences from the committed assignment, for `Command::Assign`.
    pub fn changes(&self, state: &State) -> Vec<AssignmentChange> {
        let mut changes: Vec<AssignmentChange> = self
            .placements
            .iter()
            .filter(|(id, assigned)| {
                !is_same_placement(state.assignment.get(id).map(|committed| &committed.to), assigned.as_ref())
            })
            .map(|(id, assigned)| AssignmentChange { instance: id.clone(), to: assigned.clone() })
            .collect();
        let removed_instances = state.assignment.keys().filter(|id| !self.placements.contains_key(id));
        changes.extend(removed_instances.map(|id| AssignmentChange { instance: id.clone(), to: None }));
        changes
    }

    /// The nodes that the instances of a resource are placed on.
    pub(crate) fn nodes_of<'a>(&'a self, resource: &'a ResourceId) -> impl Iterator<Item = &'a NodeId> {
        let placements = self.placements.range(InstanceId::plain(resource.clone())..);
        let own_placements = placements.take_while(move |(instance, _)| instance.resource == *resource);
        own_placements.filter_map(|(_, placement)| Some(&placement.as_ref()?.node))
    }

    /// Changes `state` as if this assignment were committed. Returns false if nothing differs.
    pub fn commit(&self, state: &mut State) -> bool {
        let changes = self.changes(state);
        let has_changed = !changes.is_empty();
        state.suppose().assign(changes);
        has_changed
    }
}

/// Whether two placements differ at most in their reasons.
fn is_same_placement(a: Option<&AssignedPlacement>, b: Option<&AssignedPlacement>) -> bool {
    match (a, b) {
        (None, None) => true,
        (Some(a), Some(b)) => {
            a.node == b.node && a.role == b.role && a.after == b.after && a.after_promote == b.after_promote
        }
        (Some(_), None) | (None, Some(_)) => false,
    }
}

fn collect_placements(
    placer: &Placer<'_, '_>,
    orderings: &[OrderEdge],
) -> BTreeMap<InstanceId, Option<AssignedPlacement>> {
    let ctx = placer.ctx;
    let mut requirements: IndexVec<ResourceIdx, Vec<(&OrderEdge, PlacedPredecessors)>> =
        ctx.resources.iter().map(|_| Vec::new()).collect();
    for ordering in orderings.iter().filter(|ordering| ordering.is_requirement()) {
        requirements[ordering.then].push((ordering, PlacedPredecessors::new(placer, ordering)));
    }
    let mut placements = BTreeMap::new();
    for (unit, instances) in placer.placements.iter_enumerated() {
        let members = ctx.members_of_unit(unit);
        for instance in instances.iter().flatten() {
            for (position, &member) in members.iter().enumerate() {
                let id = ctx.instance_id(member, instance.number);
                let Some(node) = node_of_member(ctx, instance, member, position) else {
                    placements.insert(id, None);
                    continue;
                };
                let (before_start, before_promote) = preconditions(placer, &requirements[member], instance);
                let role = role_of(ctx, member, instance);
                let placement = AssignedPlacement {
                    node: ctx.nodes[node].id.clone(),
                    role,
                    reason: reason_for_role(ctx, member, node, role, &instance.reason),
                    after: before_start,
                    after_promote: before_promote,
                };
                placements.insert(id, Some(placement));
            }
        }
    }
    placements
}

/// The node on which one member of a placed resource or group runs. `position` is the index of the member in its group.
/// None: the member does not run.
fn node_of_member(
    ctx: &PlanContext<'_>,
    instance: &PlacedInstance,
    member: ResourceIdx,
    position: usize,
) -> Option<NodeIdx> {
    if position >= instance.running_member_count {
        return None;
    }
    let node = instance.node?;
    let is_remote_connection_resource =
        ctx.resources[member].clone.is_some_and(|clone| ctx.clones[clone].connection == Some(member));
    Some(if is_remote_connection_resource { instance.connection_node.unwrap_or(node) } else { node })
}

fn role_of(ctx: &PlanContext<'_>, resource: ResourceIdx, instance: &PlacedInstance) -> Role {
    if !ctx.is_promotable(resource) {
        Role::Started
    } else if instance.is_promoted {
        Role::Promoted
    } else {
        Role::Unpromoted
    }
}

fn collect_verdicts(
    placer: &Placer<'_, '_>,
    placements: &BTreeMap<InstanceId, Option<AssignedPlacement>>,
) -> BTreeMap<InstanceId, InstanceVerdict> {
    let ctx = placer.ctx;
    let mut verdicts = BTreeMap::new();
    for (unit, instances) in placer.placements.iter_enumerated() {
        for member in ctx.members_of_unit(unit) {
            for instance in instances.iter().flatten() {
                let id = ctx.instance_id(member, instance.number);
                let claims = ctx.claims_of(member, instance.number);
                let verdict = match placements.get(&id).and_then(Option::as_ref) {
                    _ if instance.is_immovable => immovable_verdict(instance),
                    // Nothing can stop an instance on a lost node, and its capacity is freed only when that node is
                    // proven off.
                    None => {
                        let lost_node_verdict =
                            claims.iter().find_map(|live_claim| lost_claim_verdict(ctx, live_claim));
                        let verdict = unplaced_verdict(&instance.reason, claims);
                        if verdict == InstanceVerdict::Act || placer.capacity_shortages.contains_key(&unit) {
                            lost_node_verdict.unwrap_or(verdict)
                        } else {
                            verdict
                        }
                    }
                    Some(assigned) => placed_verdict(ctx, assigned, claims),
                };
                verdicts.insert(id, verdict);
            }
        }
    }
    for live_claim in &ctx.orphan_claims {
        let lost_node_verdict = lost_claim_verdict(ctx, live_claim);
        let is_left_alone =
            ctx.state.is_unmanaged_in_spec(ctx.spec, &live_claim.key.instance.resource, &live_claim.key.node);
        let verdict = if is_left_alone { InstanceVerdict::Blocked(Reason::Unmanaged) } else { InstanceVerdict::Act };
        verdicts.insert(live_claim.key.instance.clone(), lost_node_verdict.unwrap_or(verdict));
    }
    verdicts
}

fn immovable_verdict(instance: &PlacedInstance) -> InstanceVerdict {
    match &instance.reason {
        reason @ Reason::NodeLost { .. } => InstanceVerdict::Wait(reason.clone()),
        reason => InstanceVerdict::Blocked(reason.clone()),
    }
}

fn unplaced_verdict(reason: &Reason, claims: &[LiveClaim<'_>]) -> InstanceVerdict {
    match reason {
        Reason::Backoff { .. } | Reason::After { .. } => InstanceVerdict::Wait(reason.clone()),
        Reason::NoNode { .. } | Reason::FailedBlocked { .. } => InstanceVerdict::Blocked(reason.clone()),
        _ if claims.is_empty() => InstanceVerdict::Keep,
        _ => InstanceVerdict::Act,
    }
}

fn placed_verdict(ctx: &PlanContext<'_>, assigned: &AssignedPlacement, claims: &[LiveClaim<'_>]) -> InstanceVerdict {
    if let Some(lost_node_verdict) = claims.iter().find_map(|live_claim| lost_claim_verdict(ctx, live_claim)) {
        return lost_node_verdict;
    }
    let [live_claim] = claims else { return InstanceVerdict::Act };
    let claim = live_claim.claim;
    let has_assigned_role = (claim.role == Role::Promoted) == (assigned.role == Role::Promoted);
    let is_running_without_failure = claim.phase == Phase::Running && claim.failure.is_none();
    let resource = ctx.resource_indexes.get(&live_claim.key.instance.resource);
    let is_up_to_date = resource.is_none_or(|resource| ctx.has_current_definition(*resource, claim));
    if live_claim.key.node == assigned.node && has_assigned_role && is_running_without_failure && is_up_to_date {
        InstanceVerdict::Keep
    } else {
        InstanceVerdict::Act
    }
}

/// The verdict for an instance whose claim is on an unclean node. None: the claim's node is clean.
fn lost_claim_verdict(ctx: &PlanContext<'_>, live_claim: &LiveClaim<'_>) -> Option<InstanceVerdict> {
    if !ctx.nodes[live_claim.node].is_unclean() {
        return None;
    }
    Some(lost_resource_verdict(ctx, &live_claim.key.instance.resource, live_claim.node))
}
