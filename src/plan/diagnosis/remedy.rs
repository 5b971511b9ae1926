//! Finds what an operator can do for an instance that cannot run.
//!
//! Commands are tried on a copy of the state, one after the other: first the cleanups, then the end of each override.
//! An instance gets the command after which it can run. If it needs several, that is the last one, and the next
//! diagnosis names the one before. So a failure or an override that does not matter is never blamed.

use super::verdicts::nodes_banned_only_by_failures;
use crate::explain::obstacles::missing_agents_of;
use crate::explain::wording::obstacle_hint;
use crate::index::{NodeIdx, ResourceIdx};
use crate::place::assign::assign;
use crate::place::context::PlanContext;
use crate::place::evictions::solve_placement;
use crate::place::nodes::UnavailableReason;
use crate::place::order_edges::order_edges;
use crate::place::placer::Placer;
use crate::place::score::{ScoreSource, visit_score_parts};
use crate::{InstanceVerdict, MissingAgent, ObstacleHint};
use hafen_model::{
    InstanceId, Kind, MonitorResult, NodeId, Origin, OverrideId, Reason, ResourceId, Role, Spec, TargetRole,
};
use hafen_state::{Command, OverrideKind, State};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of overrides and standby nodes that are tried as a cause. Each try runs the planner.
const MAX_TRIED_COMMANDS: usize = 32;

/// What lets an instance run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// Clear the failures of this resource, after fixing their cause.
    Cleanup(ResourceId),
    /// Fix what the probes have found on these nodes, and clean up the resource so that they probe again.
    RepairNodes {
        resource: ResourceId,
        nodes: Vec<MissingAgent>,
    },
    /// Stop the instances that hafen may not touch, and then clean up. None: the operator chooses the nodes.
    StopByHand {
        resource: ResourceId,
        node: Option<NodeId>,
    },
    EndOverride(OverrideId),
    /// Bring this node back into the cluster.
    ReturnNode(NodeId),
    /// Change the manifests, at this line if it is known.
    ChangeManifests(Option<Origin>),
    /// Give a resource this setting in the manifests. It may be a resource that the instance needs.
    ChangeSetting {
        resource: ResourceId,
        setting: Setting,
    },
    /// Free or repair a disk of the guest.
    RepairDisk(ObstacleHint),
}

/// A setting without which hafen does not start a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    Started,
    Managed,
    NoMaintenance,
}

impl Remedy {
    /// The command for the log that carries out this remedy. None if it needs work outside the log.
    pub fn command(&self, operator: &str) -> Option<Command> {
        let by = operator.to_owned();
        match self {
            Self::Cleanup(name) | Self::RepairNodes { resource: name, .. } => {
                Some(Command::ClearFailures { resource: Some(name.clone()), node: None, by })
            }
            Self::EndOverride(id) => Some(Command::ClearOverride { id: *id, by }),
            Self::StopByHand { .. }
            | Self::ReturnNode(_)
            | Self::ChangeManifests(_)
            | Self::ChangeSetting { .. }
            | Self::RepairDisk(_) => None,
        }
    }
}

pub(super) fn find_remedies(
    spec: &Spec,
    state: &State,
    verdicts: &BTreeMap<InstanceId, InstanceVerdict>,
) -> BTreeMap<InstanceId, Remedy> {
    let mut remedies = BTreeMap::new();
    let mut stuck_instances = BTreeSet::new();
    for (instance, verdict) in verdicts {
        let (InstanceVerdict::Wait(reason) | InstanceVerdict::Blocked(reason)) = verdict else { continue };
        if let Reason::FailedBlocked { .. } | Reason::Backoff { .. } = reason {
            let resource = failed_resource(state, verdicts, instance);
            if !is_being_fenced_for(state, resource) {
                remedies.insert(instance.clone(), Remedy::Cleanup(resource.clone()));
            }
        } else if let Some(remedy) = remedy_from_reason(spec, state, instance, reason) {
            remedies.insert(instance.clone(), remedy);
        } else if needs_a_node(state, instance, reason) {
            stuck_instances.insert(instance);
        }
    }
    if stuck_instances.is_empty() {
        return remedies;
    }

    let mut trial_state = state.clone();
    // The monitors that follow a maintenance need no operator.
    if !state.awaited_monitors.is_empty() {
        trial_state.suppose().pass_checks();
        for instance in instances_that_can_run(spec, &trial_state, &stuck_instances) {
            stuck_instances.remove(instance);
        }
    }
    let mut failed_instances = stuck_instances.clone();
    failed_instances.retain(|instance| has_failure_or_missing_agent(state, &instance.resource));
    if !failed_instances.is_empty() {
        for instance in &failed_instances {
            apply_remedy(&mut trial_state, &Remedy::Cleanup(instance.resource.clone()));
        }
        let ctx = PlanContext::new(spec, state);
        for instance in instances_that_can_run(spec, &trial_state, &failed_instances) {
            stuck_instances.remove(instance);
            remedies.insert(instance.clone(), cleanup_remedy(&ctx, &instance.resource));
        }
    }
    for remedy in remedies_for_any_resource(state).into_iter().take(MAX_TRIED_COMMANDS) {
        if stuck_instances.is_empty() {
            return remedies;
        }
        apply_remedy(&mut trial_state, &remedy);
        for instance in instances_that_can_run(spec, &trial_state, &stuck_instances) {
            stuck_instances.remove(instance);
            remedies.insert(instance.clone(), remedy.clone());
        }
    }

    let ctx = PlanContext::new(spec, &trial_state);
    let placer = LazyCell::new(|| solve_placement(&ctx, &order_edges(&ctx), None));
    for instance in stuck_instances {
        if let Some(&resource) = ctx.resource_indexes.get(&instance.resource)
            && let Some(remedy) = remedy_outside_the_log(&placer, resource)
        {
            remedies.insert(instance.clone(), remedy);
        }
    }
    remedies
}

/// The remedy that follows from a reason without any trial. None if there is no such remedy.
fn remedy_from_reason(spec: &Spec, state: &State, instance: &InstanceId, reason: &Reason) -> Option<Remedy> {
    if let Some(prerequisite) = reason.prerequisite() {
        let is_stopped = spec.resources.get(&prerequisite.resource)?.target_role == TargetRole::Stopped;
        return is_stopped
            .then_some(Remedy::ChangeSetting { resource: prerequisite.resource, setting: Setting::Started });
    }
    let resource = instance.resource.clone();
    // An instance that only waits for one of these has the same reason, but nothing to stop.
    let is_active = state.claims_of(&resource).next().is_some();
    match reason {
        Reason::MultipleActive if is_active => Some(Remedy::StopByHand { resource, node: None }),
        Reason::Drift { node } if is_active => Some(Remedy::StopByHand { resource, node: Some(node.clone()) }),
        Reason::NotInThisVersion { .. } => Some(Remedy::ChangeManifests(resource_origin(spec, &resource))),
        _ => None,
    }
}

/// Whether the fencing that a failure of this resource asks for has begun. A cleanup does not cancel it.
fn is_being_fenced_for(state: &State, resource: &ResourceId) -> bool {
    state.claims_of(resource).any(|(key, claim)| {
        claim.failure.as_ref().is_some_and(|failure| failure.fence)
            && state.attempts.values().any(|attempt| attempt.is_open_against(&key.node))
    })
}

fn resource_origin(spec: &Spec, resource: &ResourceId) -> Option<Origin> {
    spec.origin(Kind::Resource, resource.as_str()).cloned()
}

/// The remedy for a resource that can run after a cleanup. If nothing has failed, the cleanup only repeats the probes,
/// so the remedy names what they have found.
fn cleanup_remedy(ctx: &PlanContext<'_>, name: &ResourceId) -> Remedy {
    if let Some(&resource) = ctx.resource_indexes.get(name)
        && nodes_banned_only_by_failures(ctx, resource).is_empty()
    {
        let nodes = missing_agents_of(ctx, resource);
        if !nodes.is_empty() {
            return Remedy::RepairNodes { resource: name.clone(), nodes };
        }
    }
    Remedy::Cleanup(name.clone())
}

/// The resource whose failure blocks an instance. An instance that must wait for a blocked one has the same verdict as
/// that one, although it has not failed itself.
fn failed_resource<'a>(
    state: &'a State,
    verdicts: &BTreeMap<InstanceId, InstanceVerdict>,
    instance: &'a InstanceId,
) -> &'a ResourceId {
    for (key, claim) in &state.claims {
        if claim.failure.as_ref().is_some_and(|failure| failure.blocked || failure.fence)
            && verdicts.get(&key.instance) == verdicts.get(instance)
            && matches!(verdicts.get(instance), Some(InstanceVerdict::Blocked(_)))
        {
            return &key.instance.resource;
        }
    }
    &instance.resource
}

/// Whether an instance is down because no node may start it, and not because it waits for another instance.
fn needs_a_node(state: &State, instance: &InstanceId, reason: &Reason) -> bool {
    match reason {
        Reason::NoNode { .. } => reason.prerequisite().is_none(),
        Reason::Unmanaged => !state.is_instance_running_and_idle(instance),
        _ => false,
    }
}

fn has_failure_or_missing_agent(state: &State, resource: &ResourceId) -> bool {
    let mut probes = state.probes.iter().filter(|(key, _)| key.resource == *resource);
    let mut histories = state.history.iter().filter(|(key, _)| key.instance.resource == *resource);
    probes.any(|(_, probe)| probe.reading == MonitorResult::NotInstalled)
        || histories.any(|(_, history)| history.fail_count > 0)
}

/// The commands that may free a node: the cleanup of a failure that put it into standby, and the end of an override.
fn remedies_for_any_resource(state: &State) -> Vec<Remedy> {
    let mut remedies = Vec::new();
    for (key, history) in &state.history {
        if history.standby {
            remedies.push(Remedy::Cleanup(key.instance.resource.clone()));
        }
    }
    for (id, override_entry) in &state.overrides {
        match override_entry.kind {
            OverrideKind::Drain | OverrideKind::Move { .. } | OverrideKind::Ban { .. } | OverrideKind::Maintenance => {
                remedies.push(Remedy::EndOverride(*id));
            }
            OverrideKind::Stop
            | OverrideKind::Disarm
            | OverrideKind::Shutdown
            | OverrideKind::Fence
            | OverrideKind::TestFence { .. }
            | OverrideKind::Suspend => {}
        }
    }
    remedies
}

/// Applies the command of a remedy. If it is refused, the state stays as it is, and the remedy is seen not to help.
fn apply_remedy(state: &mut State, remedy: &Remedy) {
    if let Some(command) = remedy.command("diagnosis") {
        state.suppose().try_command(command);
    }
}

/// Those of `instances` that hafen manages in this state, and whose resource gets a node.
fn instances_that_can_run<'a>(spec: &Spec, state: &State, instances: &BTreeSet<&'a InstanceId>) -> Vec<&'a InstanceId> {
    let assignment = assign(spec, state);
    let mut runnable_instances = Vec::new();
    for &instance in instances {
        let is_unmanaged = assignment.verdicts.get(instance) == Some(&InstanceVerdict::Blocked(Reason::Unmanaged));
        if !is_unmanaged && assignment.nodes_of(&instance.resource).next().is_some() {
            runnable_instances.push(instance);
        }
    }
    runnable_instances
}

/// What bans a resource from one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum NodeBan {
    /// The node is not in the cluster at present.
    Offline,
    /// Any other cause, such as the state of the resource's data. `hafen why` explains it.
    Other,
    Manifests,
}

/// The remedy for a resource that no command helps. None if no general advice fits.
fn remedy_outside_the_log(placer: &Placer<'_, '_>, resource: ResourceIdx) -> Option<Remedy> {
    let ctx = placer.ctx;
    let resource_info = &ctx.resources[resource];
    if !resource_info.is_managed {
        let setting = if resource_info.spec.managed { Setting::NoMaintenance } else { Setting::Managed };
        let is_set_in_manifests = !resource_info.spec.managed || resource_info.spec.maintenance;
        return is_set_in_manifests.then(|| Remedy::ChangeSetting { resource: resource_info.id.clone(), setting });
    }
    let mut location_origin = None;
    let mut disk_hints = BTreeMap::new();
    let mut strongest_bans: BTreeMap<NodeIdx, NodeBan> = BTreeMap::new();
    visit_score_parts(ctx, resource, &mut |node, delta, source| {
        if !delta.is_never() {
            return;
        }
        if let ScoreSource::Location(name) = source {
            location_origin = ctx.spec.origin(Kind::Location, name).cloned();
        }
        if let ScoreSource::DiskBusy(_) | ScoreSource::DiskReplicaUnusable(..) = source {
            disk_hints.insert(node, obstacle_hint(resource_info.id, ctx.nodes[node].id, &source, None));
        }
        let ban = classify_ban(&source);
        let strongest_ban = strongest_bans.entry(node).or_insert(ban);
        *strongest_ban = ban.max(*strongest_ban);
    });
    if let Some((node, _)) = strongest_bans.iter().find(|(_, ban)| **ban == NodeBan::Offline) {
        return Some(Remedy::ReturnNode(ctx.nodes[*node].id.clone()));
    }
    if let Some((node, _)) = strongest_bans.iter().find(|(_, ban)| **ban == NodeBan::Other) {
        return disk_hints.remove(node).map(Remedy::RepairDisk);
    }
    let has_allowed_node = strongest_bans.len() < ctx.nodes.len();
    let constraint_origin =
        if has_allowed_node { banning_colocation_origin(placer, resource) } else { location_origin };
    Some(Remedy::ChangeManifests(constraint_origin.or_else(|| resource_origin(ctx.spec, resource_info.id))))
}

/// The first mandatory Colocation that bans a resource from a node that its own scores allow. None if the resource
/// lacks capacity instead.
fn banning_colocation_origin(placer: &Placer<'_, '_>, resource: ResourceIdx) -> Option<Origin> {
    let unit = placer.ctx.placement_unit_of[resource];
    if placer.capacity_shortages.contains_key(&unit) {
        return None;
    }
    for &colocation in &placer.colocations_as_dependant[unit] {
        let colocation = &placer.colocations[colocation];
        let Some(name) = colocation.name else { continue };
        if !colocation.is_mandatory() || colocation.dependant_role == Some(Role::Promoted) {
            continue;
        }
        let runs_partner = placer.nodes_satisfying_colocation(colocation);
        let mut allowed_nodes = placer.allowed_nodes(&placer.base_scores[resource].scores);
        if allowed_nodes.any(|node| runs_partner[node] == colocation.score.is_never()) {
            return placer.ctx.spec.origin(Kind::Colocation, name).cloned();
        }
    }
    None
}

fn classify_ban(source: &ScoreSource<'_>) -> NodeBan {
    match source {
        ScoreSource::Unavailable(UnavailableReason::NotOnline(_) | UnavailableReason::ToBeFenced) => NodeBan::Offline,
        ScoreSource::Unavailable(UnavailableReason::Drained(drain)) if drain.kind == OverrideKind::Shutdown => {
            NodeBan::Offline
        }
        ScoreSource::Unavailable(
            UnavailableReason::NoNodeDocument
            | UnavailableReason::Witness
            | UnavailableReason::Remote
            | UnavailableReason::Maintenance,
        )
        | ScoreSource::NotOptedIn
        | ScoreSource::Location(_) => NodeBan::Manifests,
        _ => NodeBan::Other,
    }
}
