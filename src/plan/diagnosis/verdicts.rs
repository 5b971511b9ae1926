//! Gives every resource a verdict, also where the placement and the steps alone would not show that it is down.

use super::retries::{mark_waits_for_retried_fencing, mark_waits_for_retried_starts, retried_start};
use crate::index::{NodeIdx, ResourceIdx};
use crate::place::assign::{ProposedAssignment, assign_with_context};
use crate::place::context::{CloneInfo, PlanContext};
use crate::place::evictions::solve_placement;
use crate::place::order_edges::order_edges;
use crate::place::placer::Placer;
use crate::place::score::{ScoreSource, visit_score_parts};
use crate::{Graph, InstanceVerdict, StepKind};
use hafen_model::compat::ColocationPartnerState;
use hafen_model::{InstanceId, NodeId, Reason, ResourceId, Role, Spec, TargetRole};
use hafen_state::State;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

type Verdicts = BTreeMap<InstanceId, InstanceVerdict>;

pub(super) fn all_verdicts(spec: &Spec, state: &State, graph: &Graph) -> Verdicts {
    let ctx = PlanContext::new(spec, state);
    let assignment = assign_with_context(&ctx);
    let mut verdicts = assignment.verdicts.clone();
    merge_graph_verdicts(graph, &mut verdicts);
    add_resources_without_instances(&ctx, &assignment, &mut verdicts);
    mark_refused_starts(state, graph, &assignment, &mut verdicts);
    correct_retries_on_banned_nodes(&ctx, &mut verdicts);
    mark_retried_starts(&ctx, &assignment, &mut verdicts);
    correct_waits_for_prerequisites(&ctx, &assignment, &mut verdicts);
    mark_waits_for_retried_starts(&mut verdicts);
    mark_waits_for_retried_fencing(state, &mut verdicts);
    verdicts
}

/// Adds what the steps know: whether the actions of a placed instance must wait. The verdict of the graph wins if it is
/// `Blocked`, or if the placement has no reason to wait.
fn merge_graph_verdicts(graph: &Graph, verdicts: &mut Verdicts) {
    for (instance, verdict) in graph.verdicts() {
        let is_unspecific = matches!(verdicts.get(instance), None | Some(InstanceVerdict::Keep | InstanceVerdict::Act));
        if is_unspecific || matches!(verdict, InstanceVerdict::Blocked(_)) {
            verdicts.insert(instance.clone(), verdict.clone());
        }
    }
}

/// Adds a verdict for each clone member that runs nowhere. The placement lists only the replicas that have a node, and
/// ends a replica of a group before the first member that cannot run.
fn add_resources_without_instances(ctx: &PlanContext<'_>, assignment: &ProposedAssignment, verdicts: &mut Verdicts) {
    let mut explained_resources: BTreeSet<&ResourceId> = BTreeSet::new();
    for (instance, verdict) in verdicts.iter() {
        let is_placed = assignment.placements.get(instance).is_some_and(Option::is_some);
        if is_placed || names_a_cause(instance, verdict) {
            explained_resources.insert(&instance.resource);
        }
    }
    let placer = LazyCell::new(|| solve_placement(ctx, &order_edges(ctx), None));
    let mut new_verdicts = BTreeMap::new();
    for clone_info in &ctx.clones {
        let mut unexplained_members = clone_info.members.clone();
        unexplained_members.retain(|member| !explained_resources.contains(ctx.resources[*member].id));
        for &member in &unexplained_members {
            let verdict = match verdict_if_not_wanted(ctx, clone_info, member) {
                Some(verdict) => verdict,
                None => unplaced_member_verdict(&placer, member, &unexplained_members),
            };
            new_verdicts.insert(InstanceId::plain(ctx.resources[member].id.clone()), verdict);
        }
    }
    verdicts.retain(|instance, _| !new_verdicts.contains_key(&InstanceId::plain(instance.resource.clone())));
    verdicts.extend(new_verdicts);
}

/// Whether the verdict on an instance without a node says why. A replica of a group has one reason for all its members,
/// so the member that cannot run is said to wait for itself.
fn names_a_cause(instance: &InstanceId, verdict: &InstanceVerdict) -> bool {
    match verdict {
        InstanceVerdict::Keep => false,
        InstanceVerdict::Act => true,
        InstanceVerdict::Wait(reason) | InstanceVerdict::Blocked(reason) => {
            reason.prerequisite().is_none_or(|prerequisite| prerequisite.resource != instance.resource)
        }
    }
}

/// The verdict on a clone member for which the planner does not look for a node at all.
fn verdict_if_not_wanted(
    ctx: &PlanContext<'_>,
    clone_info: &CloneInfo<'_>,
    member: ResourceIdx,
) -> Option<InstanceVerdict> {
    let member_info = &ctx.resources[member];
    if let Some(reason @ Reason::FailedBlocked { .. }) = &member_info.stop_reason {
        return Some(InstanceVerdict::Blocked(reason.clone()));
    }
    let mut required_members = clone_info.members.iter().take(member_info.position_in_group + 1);
    if clone_info.max_instances == 0 || required_members.any(|member| ctx.resources[*member].stop_reason.is_some()) {
        return Some(InstanceVerdict::Keep);
    }
    if member_info.is_managed { None } else { Some(InstanceVerdict::Blocked(Reason::Unmanaged)) }
}

/// The verdict on one of the `unplaced_members` of a clone. The cause is the first of them that is banned from all
/// nodes, or else the first one. The others wait for it.
fn unplaced_member_verdict(
    placer: &Placer<'_, '_>,
    member: ResourceIdx,
    unplaced_members: &[ResourceIdx],
) -> InstanceVerdict {
    let ctx = placer.ctx;
    let banned_member =
        unplaced_members.iter().find(|member| !placer.has_allowed_node(&placer.base_scores[**member].scores));
    let causing_member = *banned_member.unwrap_or(&unplaced_members[0]);
    if causing_member != member {
        let partner = ctx.resources[causing_member].id;
        return InstanceVerdict::Blocked(Reason::colocation_partner_missing(
            partner,
            ColocationPartnerState::RunsNowhere,
        ));
    }
    match placer.unplaced_reason(ctx.placement_unit_of[member], member) {
        reason @ Reason::Backoff { .. } => InstanceVerdict::Wait(reason),
        reason => InstanceVerdict::Blocked(reason),
    }
}

/// Marks the starts that the plan considers ready, although the log would refuse their claims. The log is asked, so
/// that a rule which the planner lacks cannot leave a service "starting" forever.
fn mark_refused_starts(state: &State, graph: &Graph, assignment: &ProposedAssignment, verdicts: &mut Verdicts) {
    for node in state.nodes.keys() {
        for step in graph.ready(node) {
            let placement = assignment.placements.get(&step.key.instance).and_then(Option::as_ref);
            if step.kind == StepKind::Start
                && placement.is_some_and(|placement| placement.node == *node)
                && !state.claims.contains_key(&step.key)
                // A state that was imported, or made up for a simulation, has no definitions to grant a claim with.
                && state.current_definition(&step.key.instance.resource).is_some()
                && let Some(refusal) = state.claim_refusal(&step.key)
            {
                let reason = Reason::ClaimRefused { why: refusal.to_string() };
                verdicts.insert(step.key.instance.clone(), InstanceVerdict::Blocked(reason));
            }
        }
    }
}

/// Corrects the verdict that a start is going to be retried, if something else bans that node too, such as the failure
/// threshold or a drain. The instance then waits for the retry on another node, or is blocked.
fn correct_retries_on_banned_nodes(ctx: &PlanContext<'_>, verdicts: &mut Verdicts) {
    let mut placer = None;
    for (instance, verdict) in verdicts.iter_mut() {
        let InstanceVerdict::Wait(Reason::Backoff { node, .. }) = verdict else { continue };
        let Some(&resource) = ctx.resource_indexes.get(&instance.resource) else { continue };
        let Some(&node) = ctx.node_indexes.get(node) else { continue };
        let mut retry_times_ms = BTreeMap::new();
        let mut banned_nodes = BTreeSet::new();
        visit_score_parts(ctx, resource, &mut |node, delta, source| {
            if let ScoreSource::StartFailed { retry_ms, .. } = source {
                retry_times_ms.insert(node, retry_ms);
            } else if delta.is_never() {
                banned_nodes.insert(node);
            }
        });
        if !retry_times_ms.contains_key(&node) || !banned_nodes.contains(&node) {
            continue;
        }
        retry_times_ms.retain(|node, _| !banned_nodes.contains(node));
        let next_retry = retry_times_ms.into_iter().min_by_key(|(_, retry_ms)| *retry_ms);
        let placer = placer.get_or_insert_with(|| solve_placement(ctx, &order_edges(ctx), None));
        placer.base_scores[resource].next_start_retry = next_retry;
        let reason = placer.unplaced_reason(ctx.placement_unit_of[resource], resource);
        *verdict = if next_retry.is_some() { InstanceVerdict::Wait(reason) } else { InstanceVerdict::Blocked(reason) };
    }
}

/// Corrects two verdicts on instances that need another resource. No waiting starts a resource that the manifests stop.
/// And the partner of a colocation that runs, but has no primary, lacks a promotion and not a node.
fn correct_waits_for_prerequisites(ctx: &PlanContext<'_>, assignment: &ProposedAssignment, verdicts: &mut Verdicts) {
    for verdict in verdicts.values_mut() {
        let (InstanceVerdict::Wait(reason) | InstanceVerdict::Blocked(reason)) = verdict else { continue };
        let Some(prerequisite) = reason.prerequisite() else { continue };
        let Some(&resource) = ctx.resource_indexes.get(&prerequisite.resource) else { continue };
        if ctx.resources[resource].spec.target_role == TargetRole::Stopped {
            *verdict = InstanceVerdict::Blocked(reason.clone());
        } else if matches!(reason, Reason::NoNode { .. }) && is_placed_only_unpromoted(assignment, &prerequisite) {
            *reason = Reason::After { instance: prerequisite, role: Some(Role::Promoted) };
        }
    }
}

fn is_placed_only_unpromoted(assignment: &ProposedAssignment, instance: &InstanceId) -> bool {
    let placements = assignment.placements.range(InstanceId::plain(instance.resource.clone())..);
    let own_placements = placements.take_while(|(other, _)| other.resource == instance.resource);
    let mut roles = own_placements.filter_map(|(_, placement)| Some(placement.as_ref()?.role)).peekable();
    roles.peek().is_some() && roles.all(|role| role == Role::Unpromoted)
}

/// The instances on which hafen acts, and those that only wait for such an instance, directly or through others.
pub fn instances_in_progress(verdicts: &BTreeMap<InstanceId, InstanceVerdict>) -> BTreeSet<InstanceId> {
    let mut unvisited = Vec::new();
    let mut dependants: BTreeMap<&InstanceId, Vec<&InstanceId>> = BTreeMap::new();
    for (instance, verdict) in verdicts {
        match verdict {
            InstanceVerdict::Act
            | InstanceVerdict::Wait(Reason::AwaitsSyncCheck { .. } | Reason::AwaitsReplica { .. }) => {
                unvisited.push(instance)
            }
            InstanceVerdict::Wait(Reason::After { instance: dependency, .. }) => {
                dependants.entry(dependency).or_default().push(instance);
            }
            InstanceVerdict::Keep | InstanceVerdict::Wait(_) | InstanceVerdict::Blocked(_) => {}
        }
    }
    let mut instances = BTreeSet::new();
    while let Some(instance) = unvisited.pop() {
        instances.insert(instance.clone());
        unvisited.extend(dependants.remove(instance).unwrap_or_default());
    }
    instances
}

/// Lets an instance keep the verdict of its failed start while the start is retried, on any node. Otherwise the
/// cause would disappear from the status during each try.
fn mark_retried_starts(ctx: &PlanContext<'_>, assignment: &ProposedAssignment, verdicts: &mut Verdicts) {
    let active_instances = instances_in_progress(verdicts);
    for (instance, verdict) in verdicts.iter_mut() {
        if !active_instances.contains(instance) {
            continue;
        }
        let Some(&resource) = ctx.resource_indexes.get(&instance.resource) else { continue };
        let Some(Some(placement)) = assignment.placements.get(instance) else { continue };
        if ctx.claims_of(resource, instance.number).iter().any(|live_claim| live_claim.claim.is_running()) {
            continue;
        }
        if let Some(reason) = retried_start(ctx.state, instance, &placement.node) {
            *verdict = InstanceVerdict::Wait(reason);
        }
    }
}

/// The nodes on which a running clone lacks a replica, only because that replica has failed there.
pub fn failed_replicas(spec: &Spec, state: &State) -> Vec<(ResourceId, NodeId)> {
    if spec.clones.is_empty() || state.history.values().all(|history| history.fail_count == 0) {
        return Vec::new();
    }
    let ctx = PlanContext::new(spec, state);
    let mut failed_replicas = Vec::new();
    for (resource, resource_info) in ctx.resources.iter_enumerated() {
        let Some(clone) = resource_info.clone else { continue };
        let assigned_count = state.assignment.keys().filter(|instance| instance.resource == *resource_info.id).count();
        if assigned_count == 0 || assigned_count >= ctx.clones[clone].max_instances || !resource_info.is_managed {
            continue;
        }
        for node in nodes_banned_only_by_failures(&ctx, resource) {
            if resource_info.claim_on(node).is_none() {
                failed_replicas.push((resource_info.id.clone(), ctx.nodes[node].id.clone()));
            }
        }
    }
    failed_replicas
}

pub(crate) fn nodes_banned_only_by_failures(ctx: &PlanContext<'_>, resource: ResourceIdx) -> Vec<NodeIdx> {
    let mut banned_by_failures = BTreeSet::new();
    let mut banned_otherwise = BTreeSet::new();
    visit_score_parts(ctx, resource, &mut |node, delta, source| {
        let is_failure = matches!(
            source,
            ScoreSource::FailureThreshold(_) | ScoreSource::StartFailed { .. } | ScoreSource::MovedAfterFailure
        );
        if is_failure {
            banned_by_failures.insert(node);
        } else if delta.is_never() {
            banned_otherwise.insert(node);
        }
    });
    banned_by_failures.difference(&banned_otherwise).copied().collect()
}
