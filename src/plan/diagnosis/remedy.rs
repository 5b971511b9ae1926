//! Finds what an operator can do for an instance that cannot run.
//!
//! Commands are tried on a copy of the state, one after the other: first the cleanups, then the end of each override.
//! An instance gets the command after which it can run. If it needs several, that is the last one, and the next
//! diagnosis names the one before. So a failure or an override that does not matter is never blamed.

use crate::InstanceVerdict;
use crate::index::{NodeIdx, ResourceIdx};
use crate::place::assign::assign;
use crate::place::context::PlanContext;
use crate::place::nodes::UnavailableReason;
use crate::place::score::{ScoreSource, visit_score_parts};
use hafen_model::{InstanceId, Kind, LogIndex, MonitorResult, NodeId, Origin, OverrideId, Reason, ResourceId, Spec};
use hafen_state::{Command, Entry, OverrideKind, State};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of overrides and standby nodes that are tried as a cause. Each try runs the planner.
const MAX_TRIED_COMMANDS: usize = 32;

/// What lets an instance run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// Clear the failures of this resource, after fixing their cause.
    Cleanup(ResourceId),
    EndOverride(OverrideId),
    /// Bring this node back into the cluster.
    ReturnNode(NodeId),
    /// Change the manifests, at this line if it is known.
    ChangeManifests(Option<Origin>),
}

impl Remedy {
    /// The command for the log that carries out this remedy. None if it needs work outside the log.
    pub fn command(&self, operator: &str) -> Option<Command> {
        let by = operator.to_owned();
        match self {
            Self::Cleanup(name) => Some(Command::ClearFailures { resource: Some(name.clone()), node: None, by }),
            Self::EndOverride(id) => Some(Command::ClearOverride { id: *id, by }),
            Self::ReturnNode(_) | Self::ChangeManifests(_) => None,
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
            remedies.insert(instance.clone(), Remedy::Cleanup(failed_resource(state, verdicts, instance).clone()));
        } else if needs_a_node(state, instance, reason) {
            stuck_instances.insert(instance);
        }
    }
    if stuck_instances.is_empty() {
        return remedies;
    }

    let mut trial_state = state.clone();
    let mut failed_instances = stuck_instances.clone();
    failed_instances.retain(|instance| has_failure_or_missing_agent(state, &instance.resource));
    if !failed_instances.is_empty() {
        for instance in &failed_instances {
            apply_remedy(&mut trial_state, &Remedy::Cleanup(instance.resource.clone()));
        }
        for instance in instances_that_can_run(spec, &trial_state, &failed_instances) {
            stuck_instances.remove(instance);
            remedies.insert(instance.clone(), Remedy::Cleanup(instance.resource.clone()));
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
    for instance in stuck_instances {
        if let Some(&resource) = ctx.resource_indexes.get(&instance.resource)
            && let Some(remedy) = remedy_outside_the_log(&ctx, resource)
        {
            remedies.insert(instance.clone(), remedy);
        }
    }
    remedies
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
        Reason::Unmanaged => state.claims_of(&instance.resource).next().is_none(),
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
    let entry = Entry { at_ms: state.now_ms, commands: Vec::from_iter(remedy.command("diagnosis")) };
    state.apply(LogIndex(state.index.0 + 1), &entry);
}

/// Those of `instances` whose resource gets a node in this state.
fn instances_that_can_run<'a>(spec: &Spec, state: &State, instances: &BTreeSet<&'a InstanceId>) -> Vec<&'a InstanceId> {
    let assignment = assign(spec, state);
    instances.iter().copied().filter(|instance| assignment.nodes_of(&instance.resource).next().is_some()).collect()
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
fn remedy_outside_the_log(ctx: &PlanContext<'_>, resource: ResourceIdx) -> Option<Remedy> {
    let resource_info = &ctx.resources[resource];
    let mut origin = ctx.spec.origin(Kind::Resource, resource_info.id.as_str());
    let mut strongest_bans: BTreeMap<NodeIdx, NodeBan> = BTreeMap::new();
    visit_score_parts(ctx, resource, &mut |node, delta, source| {
        if !delta.is_never() {
            return;
        }
        if let ScoreSource::Location(name) = source {
            origin = ctx.spec.origin(Kind::Location, name);
        }
        let ban = classify_ban(&source);
        let strongest_ban = strongest_bans.entry(node).or_insert(ban);
        *strongest_ban = ban.max(*strongest_ban);
    });
    if resource_info.is_managed {
        if let Some((node, _)) = strongest_bans.iter().find(|(_, ban)| **ban == NodeBan::Offline) {
            return Some(Remedy::ReturnNode(ctx.nodes[*node].id.clone()));
        }
        if strongest_bans.values().any(|ban| *ban == NodeBan::Other) {
            return None;
        }
    }
    if !resource_info.is_managed || strongest_bans.len() < ctx.nodes.len() {
        origin = ctx.spec.origin(Kind::Resource, resource_info.id.as_str());
    }
    Some(Remedy::ChangeManifests(origin.cloned()))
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
