//! Turns an operator's request into commands: drain, move, stop, maintenance, cleanup, confirm.
//!
//! Input → output: the state and an [`OperateRequest`] → the commands, the condition to wait for, and a line of text
//! for the operator; or a refusal. `State::apply` decides whether a command is *allowed*. This module and `foresee`
//! only refuse requests that the operator would regret or that would never take effect. `force` overrides these
//! refusals. Pure.

mod alarms;
pub(crate) mod confirm_off;
pub mod fence_check;
pub mod fencing;
pub(crate) mod preflight;
pub(crate) mod replicas;

use super::error::{ApiError, ErrorCode};
use super::types::{OperateRequest, Operation, WaitFor};
use hafen_model::text::suggest;
use hafen_model::{InstanceId, Kind, NodeId, ResourceId, Revision, Spec, TargetRole};
use hafen_plan::{TargetProposal, WaivedChecks, check_target};
use hafen_state::{Command, DiskDecision, Membership, Override, OverrideKind, OverrideScope, State};
use preflight::preflight;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The smallest number of digits that may stand for a revision.
const MIN_REVISION_DIGITS: usize = 4;

/// A leader advances the agreed time at least every 30 s, and that tick must also be committed.
const MAX_TICK_DELAY_MS: u64 = 35_000;

/// An operation, ready to be proposed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedOperation {
    pub commands: Vec<Command>,
    pub wait_for: WaitFor,
    pub summary: String,
    /// Services that will run nowhere because of the operation, and why.
    pub stop_warnings: Vec<String>,
}

impl PreparedOperation {
    fn new(commands: Vec<Command>, wait_for: WaitFor, summary: String) -> Self {
        Self { commands, wait_for, summary, stop_warnings: Vec::new() }
    }
}

/// Turns a request into commands, or refuses it if it can have no effect.
pub fn prepare(state: &State, request: &OperateRequest, by: &str) -> Result<PreparedOperation, ApiError> {
    if let Operation::Promote { resource, node, .. } = &request.operation
        && replicas::is_in_sync(state, resource, node)?
    {
        let operation = Operation::Move { resource: resource.clone(), to: node.clone() };
        return prepare(state, &OperateRequest { operation, ..request.clone() }, by);
    }
    let mut prepared = build_commands(state, request, by)?;
    let prediction = preflight(state, &request.operation, &prepared.commands, request.force)?;
    match &mut prepared.wait_for {
        // For a clone, only one copy moves to the node, so wait only for that copy.
        WaitFor::RunsOn { instances, .. } | WaitFor::PromotedOn { instances, .. }
            if !prediction.instances.is_empty() =>
        {
            *instances = prediction.instances
        }
        WaitFor::Started { instances } => *instances = prediction.instances,
        _ => {}
    }
    prepared.stop_warnings = prediction.stop_warnings;
    Ok(prepared)
}

fn build_commands(state: &State, request: &OperateRequest, by: &str) -> Result<PreparedOperation, ApiError> {
    let set_override = |scope, kind| Command::SetOverride {
        scope,
        kind,
        by: by.to_owned(),
        reason: request.reason.clone(),
        expires_ms: request.expires_ms,
    };
    let single_command = |command, wait_for, summary| {
        Ok(PreparedOperation { commands: vec![command], wait_for, summary, stop_warnings: Vec::new() })
    };
    let disk_order =
        |disk, disk_order| crate::report::guests::prepare_disk_order(state, disk, disk_order, by, request.dry_run);
    match &request.operation {
        Operation::DestroyDisk { disk } => disk_order(disk, DiskDecision::Destroy),
        Operation::AcceptDisk { disk, node } => disk_order(disk, DiskDecision::Accept(resolve_node(state, node)?)),
        Operation::AdoptDisk { disk } => disk_order(disk, DiskDecision::Adopt),
        Operation::Promote { resource, node, accept_loss } => {
            replicas::promote(state, request, (resource, node), *accept_loss, by)
        }
        Operation::Rejoin { resource, node } => replicas::rejoin(state, resource, node, by, request.dry_run),
        Operation::Drain { node } => {
            let name = resolve_node(state, node)?;
            if !request.force {
                refuse_last_node(state, &name)?;
            }
            single_command(
                set_override(OverrideScope::Node(name), OverrideKind::Drain),
                WaitFor::NodeEmpty { node: node.clone() },
                format!("draining {node}"),
            )
        }
        Operation::Undrain { node } => {
            let scope = OverrideScope::Node(resolve_node(state, node)?);
            clear_overrides(state, by, &format!("{node} is not drained"), |override_| {
                override_.scope == scope && override_.kind == OverrideKind::Drain
            })
        }
        Operation::Move { resource, to } => {
            let (name, node) = (resolve_resource(state, resource)?, resolve_node(state, to)?);
            if state.nodes.get(&node).is_none_or(|member| member.membership != Membership::Online) && !request.force {
                return Err(ApiError::new(ErrorCode::Unsafe, format!("{to} is not online"))
                    .hint("`hafen status` shows which nodes are"));
            }
            let instances = instances_of(state, &name);
            let moves_promoted_role =
                |member: &ResourceId| state.spec().is_some_and(|spec| spec.files.decides_roles(member));
            let wait_for = match primitives(state, &name).iter().all(moves_promoted_role) {
                true => WaitFor::PromotedOn { instances, node: to.clone() },
                false => WaitFor::RunsOn { instances, node: to.clone() },
            };
            single_command(
                set_override(OverrideScope::Resource(name), OverrideKind::Move { to: node }),
                wait_for,
                format!("moving {resource} to {to}"),
            )
        }
        Operation::Ban { resource, node } => {
            let (name, banned) = (resolve_resource(state, resource)?, resolve_node(state, node)?);
            let instances = instances_of(state, &name);
            single_command(
                set_override(OverrideScope::Resource(name), OverrideKind::Ban { node: banned }),
                WaitFor::GoneFrom { instances, node: node.clone() },
                format!("moving {resource} away from {node}"),
            )
        }
        Operation::Unmove { resource } => {
            let scope = OverrideScope::Resource(resolve_resource(state, resource)?);
            clear_overrides(state, by, &format!("{resource} has no move or ban"), |override_| {
                override_.scope == scope
                    && matches!(override_.kind, OverrideKind::Move { .. } | OverrideKind::Ban { .. })
            })
        }
        Operation::Stop { resource } => {
            let name = resolve_resource(state, resource)?;
            let resources = primitives(state, &name).iter().map(ToString::to_string).collect();
            single_command(
                set_override(OverrideScope::Resource(name), OverrideKind::Stop),
                WaitFor::Stopped { resources },
                format!("stopping {resource}; `hafen start {resource}` starts it again"),
            )
        }
        Operation::Start { resource } => start(state, resource, by),
        Operation::Acknowledge { about } => alarms::acknowledge(state, about.as_deref(), &request.reason, by),
        Operation::Maintenance { node, resource } => {
            let scope = scope_of(state, node.as_deref(), resource.as_deref())?;
            let summary = format!("{scope} is in maintenance");
            single_command(set_override(scope, OverrideKind::Maintenance), WaitFor::Nothing, summary)
        }
        Operation::EndMaintenance { node, resource } => {
            let scope = scope_of(state, node.as_deref(), resource.as_deref())?;
            clear_overrides(state, by, &format!("{scope} is not in maintenance"), |override_| {
                override_.scope == scope && override_.kind == OverrideKind::Maintenance
            })
        }
        Operation::Cleanup { resource, node } => cleanup(state, resource.as_deref(), node.as_deref(), by),
        Operation::Suspend => single_command(
            set_override(OverrideScope::Cluster, OverrideKind::Suspend),
            WaitFor::Nothing,
            "changes are suspended: pushes are refused, what runs is looked after as ever".to_owned(),
        ),
        Operation::Resume => clear_overrides(state, by, "changes are not suspended", |override_| {
            matches!(override_.kind, OverrideKind::Suspend)
        }),
        Operation::Confirm { revision } => {
            let target = target_revision(state, revision.as_deref())?;
            let command = Command::Confirm { leader: None, revision: target.clone(), by: by.to_owned() };
            single_command(command, WaitFor::Nothing, format!("{} is confirmed", target.short()))
        }
        Operation::Rollback => {
            let from = target_revision(state, None)?;
            let Some(to) = &state.last_good else {
                return Err(ApiError::new(ErrorCode::NoSuchObject, "there is no earlier target that was good")
                    .hint("`git push --force -o allow-rewind` goes back to any commit"));
            };
            check_rollback(state, request.force)?;
            let (current_revision, next_revision) = (from.short(), to.revision.short());
            let summary = match request.dry_run {
                true => format!("the cluster follows {current_revision}, and would return to {next_revision}"),
                false => format!("the cluster returns from {current_revision} to {next_revision}"),
            };
            let reason = if request.reason.is_empty() { "by hand" } else { &request.reason };
            let command = Command::Rollback { from, by: by.to_owned(), reason: reason.to_owned() };
            single_command(command, WaitFor::Nothing, summary)
        }
        Operation::ConfirmOff { node, boot } => {
            let name = resolve_node(state, node)?;
            let Some(member) = state.nodes.get(&name) else {
                return Err(ApiError::new(ErrorCode::NoSuchObject, format!("{node} never joined: it holds nothing")));
            };
            let current_boot = &member.incarnation.boot;
            if let Some(requested_boot) =
                boot.as_ref().filter(|requested_boot| requested_boot.as_str() != current_boot.as_str())
            {
                let message =
                    format!("{node} has booted since you looked: its boot is {current_boot}, not {requested_boot}");
                return Err(ApiError::new(ErrorCode::Refused, message).hint("look again, then say it of this boot"));
            }
            let command = Command::ConfirmOff {
                node: name,
                boot: current_boot.clone(),
                by: by.to_owned(),
                reason: request.reason.clone(),
            };
            single_command(command, WaitFor::Nothing, format!("{node} is taken to be off, as {by} states"))
        }
    }
}

/// A rollback passes the checks of a push. `force` waives what the options of a push can waive.
fn check_rollback(state: &State, force: bool) -> Result<(), ApiError> {
    let Some(spec) = state.last_good_spec() else { return Ok(()) };
    let allowed = if force { WaivedChecks::ALL } else { WaivedChecks::default() };
    let Err(refusal) =
        check_target(TargetProposal { spec, waived: allowed, proposer: None, now_ms: state.now_ms }, state)
    else {
        return Ok(());
    };
    let message = format!("the rollback is refused: {refusal}");
    if refusal.can_be_waived() {
        return Err(ApiError::new(ErrorCode::Unsafe, message).hint("if that is meant: `hafen rollback --force`"));
    }
    Err(ApiError::new(ErrorCode::Refused, message))
}

/// Estimates the present agreed time. `agreed_ms` is the last agreed time that this node knows, which may be one tick
/// old. The wall clock fills this gap if its value is plausible.
pub fn agreed_now(agreed_ms: u64, wall_ms: u64) -> u64 {
    let is_plausible = (agreed_ms..=agreed_ms.saturating_add(MAX_TICK_DELAY_MS)).contains(&wall_ms);
    // 0 means that no leader has set the agreed time yet.
    if is_plausible || agreed_ms == 0 { wall_ms } else { agreed_ms }
}

/// The agreed time when `since` has passed after `agreed_ms`. It stays 0 until a leader sets the time.
pub fn advance_agreed_time(agreed_ms: u64, elapsed: Duration) -> u64 {
    if agreed_ms == 0 { 0 } else { agreed_ms.saturating_add(elapsed.as_millis() as u64) }
}

/// Converts the end times of commands from the wall clock to agreed time. An override then lasts as long as requested,
/// even if this node's clock is wrong. If the clocks are right, both times are equal.
pub fn convert_to_agreed_time(commands: Vec<Command>, agreed_ms: u64, wall_ms: u64) -> Vec<Command> {
    let to_agreed_ms = |at_ms: u64| agreed_now(agreed_ms, wall_ms).saturating_add(at_ms.saturating_sub(wall_ms));
    let convert = |mut command: Command| {
        if let Command::SetOverride { expires_ms, .. } | Command::FenceBoot { expires_ms, .. } = &mut command {
            *expires_ms = expires_ms.map(to_agreed_ms);
        }
        command
    };
    commands.into_iter().map(convert).collect()
}

/// The revision of the target. If the request names a revision, it must be the target.
fn target_revision(state: &State, requested: Option<&str>) -> Result<Revision, ApiError> {
    let not_found = |message: String| ApiError::new(ErrorCode::NoSuchObject, message);
    let Some(target) = &state.target else { return Err(not_found("no manifests were pushed yet".into())) };
    match requested {
        Some(requested)
            if requested.len() < MIN_REVISION_DIGITS || !target.revision.as_str().starts_with(requested) =>
        {
            Err(not_found(format!("the target is {}, not `{requested}`", target.revision.short()))
                .hint(format!("at least {MIN_REVISION_DIGITS} digits of it; `hafen status` shows it")))
        }
        Some(_) | None => Ok(target.revision.clone()),
    }
}

fn cleanup(state: &State, resource: Option<&str>, node: Option<&str>, by: &str) -> Result<PreparedOperation, ApiError> {
    let node = node.map(|node| resolve_node(state, node)).transpose()?;
    let has_files = |name: &str| state.file_reports.keys().any(|file_set| file_set.name() == name);
    let resource = resource
        .map(|name| if has_files(name) { Ok(name.into()) } else { resolve_resource(state, name) })
        .transpose()?;
    let summary = match (&resource, &node) {
        (Some(resource), Some(node)) => format!("failures of {resource} on {node} are forgotten"),
        (Some(resource), None) => format!("failures of {resource} are forgotten"),
        (None, Some(node)) => format!("failures on {node} are forgotten"),
        (None, None) => "all failures are forgotten".to_owned(),
    };
    let is_file_set = resource.as_ref().is_some_and(|name| has_files(name.as_str()));
    let summary = if is_file_set { summary + ", and its files are brought up to date" } else { summary };
    let resources: Vec<Option<ResourceId>> = match &resource {
        None => vec![None],
        Some(name) => primitives(state, name).into_iter().map(Some).collect(),
    };
    let clear_failures = |resource| Command::ClearFailures { resource, node: node.clone(), by: by.to_owned() };
    let commands = resources.into_iter().map(clear_failures).collect();
    Ok(PreparedOperation { commands, wait_for: WaitFor::Nothing, summary, stop_warnings: Vec::new() })
}

/// Ends every override that matches.
fn clear_overrides(
    state: &State,
    by: &str,
    not_found_message: &str,
    predicate: impl Fn(&Override) -> bool,
) -> Result<PreparedOperation, ApiError> {
    let matching: Vec<_> = state.overrides.iter().filter(|(_, override_)| predicate(override_)).collect();
    let summary = match matching.first() {
        None => return Err(ApiError::new(ErrorCode::NoSuchObject, not_found_message)),
        Some((_, first)) => {
            format!("{} of {} has ended", crate::report::status::override_label(&first.kind), first.scope)
        }
    };
    let commands = matching.iter().map(|(id, _)| Command::ClearOverride { id: **id, by: by.to_owned() }).collect();
    Ok(PreparedOperation { commands, wait_for: WaitFor::Nothing, summary, stop_warnings: Vec::new() })
}

/// Ends the stops of a resource and of its members.
fn start(state: &State, resource: &str, by: &str) -> Result<PreparedOperation, ApiError> {
    let name = resolve_resource(state, resource)?;
    let members: BTreeSet<ResourceId> = primitives(state, &name).into_iter().collect();
    let stop_overrides: Vec<_> = state
        .overrides
        .iter()
        .filter_map(|(id, override_)| match &override_.scope {
            OverrideScope::Resource(stopped) if override_.kind == OverrideKind::Stop => {
                Some((*id, override_, stopped, primitives(state, stopped)))
            }
            OverrideScope::Resource(_) | OverrideScope::Cluster | OverrideScope::Node(_) => None,
        })
        .collect();
    let covered_stops = stop_overrides
        .iter()
        .filter(|(.., stopped_members)| stopped_members.iter().all(|member| members.contains(member)));
    let commands: Vec<Command> =
        covered_stops.map(|(id, ..)| Command::ClearOverride { id: *id, by: by.to_owned() }).collect();
    if !commands.is_empty() {
        let wait_for = WaitFor::Started { instances: Vec::new() };
        return Ok(PreparedOperation {
            commands,
            wait_for,
            summary: format!("starting {resource}"),
            stop_warnings: Vec::new(),
        });
    }
    let refuse = |message: String| ApiError::new(ErrorCode::Refused, message);
    if let Some((_, override_, stopped, _)) = stop_overrides
        .iter()
        .find(|(.., stopped_members)| stopped_members.iter().any(|member| members.contains(member)))
    {
        return Err(refuse(format!("{} stopped {stopped}, and {resource} with it", override_.by))
            .hint(format!("`hafen start {stopped}`")));
    }
    if let Some((member, location)) = target_spec(state).and_then(|spec| stopped_by_manifest(spec, &members)) {
        return Err(refuse(format!("{member} is stopped by its manifest{location}"))
            .hint("change `targetRole: Stopped` there, commit and push"));
    }
    // The service may be down for another reason. `hafen start` waits for it, and so reports the reason.
    let summary = format!("nothing to do: nobody stopped {resource}");
    Ok(PreparedOperation {
        commands,
        wait_for: WaitFor::Started { instances: Vec::new() },
        summary,
        stop_warnings: Vec::new(),
    })
}

/// A resource with `targetRole: Stopped`, and the place of its manifest as text.
pub(super) fn stopped_by_manifest<'a>(
    spec: &Spec,
    names: impl IntoIterator<Item = &'a ResourceId>,
) -> Option<(&'a ResourceId, String)> {
    let is_stopped = |name: &ResourceId| {
        spec.resources.get(name).is_some_and(|resource| resource.target_role == TargetRole::Stopped)
    };
    let name = names.into_iter().find(|name| is_stopped(name))?;
    let location =
        spec.origin(Kind::Resource, name.as_str()).map_or_else(String::new, |location| format!(" ({location})"));
    Some((name, location))
}

fn scope_of(state: &State, node: Option<&str>, resource: Option<&str>) -> Result<OverrideScope, ApiError> {
    match (node, resource) {
        (None, None) => Ok(OverrideScope::Cluster),
        (Some(node), None) => resolve_node(state, node).map(OverrideScope::Node),
        (None, Some(resource)) => resolve_resource(state, resource).map(OverrideScope::Resource),
        (Some(_), Some(_)) => Err(ApiError::new(ErrorCode::Usage, "name a node or a resource, not both")),
    }
}

/// Refuses to drain the last node that can run services, because the drain would stop them instead of moving them.
fn refuse_last_node(state: &State, node: &NodeId) -> Result<(), ApiError> {
    let is_drained = |name: &NodeId| {
        let scope = OverrideScope::Node(name.clone());
        state.overrides.values().any(|override_| override_.scope == scope && override_.kind == OverrideKind::Drain)
    };
    let can_run_resources = |name: &NodeId, member: &hafen_state::NodeState| match target_spec(state) {
        Some(spec) => spec.nodes.get(name).is_some_and(|document| document.role.runs_resources()),
        None => member.listed,
    };
    let has_claims = state.claims.keys().any(|key| &key.node == node);
    let has_other_node = state.nodes.iter().any(|(name, member)| {
        name != node && member.membership == Membership::Online && can_run_resources(name, member) && !is_drained(name)
    });
    if has_other_node || !has_claims {
        return Ok(());
    }
    Err(ApiError::new(ErrorCode::Unsafe, format!("no other online node could run what runs on {node}"))
        .hint("bring another node up or undrain it first, or add `--force` to stop the services"))
}

/// Refuses to switch a node off if the remaining voters would have no quorum. The result of the attempt could then not
/// be recorded, and the node would not be switched on again.
pub(super) fn refuse_loss_of_quorum(state: &State, node: &NodeId) -> Result<(), ApiError> {
    let voters = state.voters();
    let remaining = voters.iter().filter(|name| **name != node && state.is_online(name)).count();
    if remaining > voters.len() / 2 || voters.is_empty() {
        return Ok(());
    }
    let message = format!("without {node} only {remaining} of {} voters would be up: no quorum", voters.len());
    Err(ApiError::new(ErrorCode::Unsafe, message).hint("wait until the others are back: `hafen status`"))
}

pub(super) fn target_spec(state: &State) -> Option<&Arc<Spec>> {
    state.specs.get(&state.target.as_ref()?.spec)
}

pub(super) fn resolve_node(state: &State, name: &str) -> Result<NodeId, ApiError> {
    let listed_nodes = target_spec(state).into_iter().flat_map(|spec| spec.nodes.keys());
    let names: BTreeSet<&str> = listed_nodes.chain(state.nodes.keys()).map(NodeId::as_str).collect();
    if names.contains(name) { Ok(NodeId::new(name)) } else { Err(not_found_error("node", name, names)) }
}

pub fn resolve_resource(state: &State, name: &str) -> Result<ResourceId, ApiError> {
    let mut names: BTreeSet<&str> = state.claims.keys().map(|key| key.instance.resource.as_str()).collect();
    if let Some(spec) = target_spec(state) {
        names.extend(spec.resources.keys().chain(spec.groups.keys()).chain(spec.clones.keys()).map(ResourceId::as_str));
    }
    // An override stays when its resource leaves git, and must be ended by its name.
    for override_ in state.overrides.values() {
        if let OverrideScope::Resource(name) = &override_.scope {
            names.insert(name.as_str());
        }
    }
    let first_file = || state.spec()?.files.sets.get(&hafen_model::FileSetId::Files(name.into()))?.files().next();
    match (names.contains(name), first_file()) {
        (true, _) => Ok(ResourceId::new(name)),
        (false, None) => Err(not_found_error("resource", name, names)),
        (false, Some((path, _))) => {
            Err(ApiError::new(ErrorCode::NoSuchObject, format!("`{name}` is a Files document, and no resource"))
                .hint(format!("`hafen why {path}`")))
        }
    }
}

fn not_found_error(kind: &str, name: &str, names: BTreeSet<&str>) -> ApiError {
    let error = ApiError::new(ErrorCode::NoSuchObject, format!("no {kind} `{name}`"));
    match suggest::closest_match(name, names.iter().copied()) {
        Some(nearest) => error.hint(format!("did you mean `{nearest}`?")),
        None => error.hint("`hafen status` lists them"),
    }
}

fn primitives(state: &State, name: &ResourceId) -> Vec<ResourceId> {
    match target_spec(state) {
        Some(spec) => spec.primitives_of(name).into_iter().cloned().collect(),
        None => vec![name.clone()],
    }
}

/// The assigned instances of a resource, group or clone.
fn instances_of(state: &State, name: &ResourceId) -> Vec<String> {
    let primitives = primitives(state, name);
    let is_member = |instance: &&InstanceId| primitives.contains(&instance.resource);
    state.assignment.keys().filter(is_member).map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests;
