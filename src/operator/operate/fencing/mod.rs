//! Turns a request of `hafen fence` into commands, or refuses it.
//!
//! A [`FenceRequest`] becomes the commands to propose to the Raft log, and a line of text for the operator. `plan` and
//! `State::apply` decide whether a fencing attempt is made, and whether its result is evidence. This module only
//! refuses requests that would have no effect or would do harm, such as losing the quorum. This module does no I/O.

use super::confirm_off::ensure_boot_is_current;
use super::resolve_node;
use crate::error::{ApiError, ErrorCode};
use crate::format::single_line;
use crate::types::{FenceKind, FenceRequest};
use hafen_model::{DeviceId, NodeId};
use hafen_state::{Command, Feature, Membership, NodeState, OverrideKind, OverrideScope, State};

/// A validated fencing request, as commands that can be proposed to the Raft log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedFenceRequest {
    pub commands: Vec<Command>,
    /// The id of the fencing attempt that the commands will start. None if they start no attempt.
    pub attempt: Option<u64>,
    pub summary: String,
}

/// Turns a request into commands, or refuses it if it can have no effect.
pub fn prepare(state: &State, request: &FenceRequest, operator: &str) -> Result<PreparedFenceRequest, ApiError> {
    let request = &FenceRequest { reason: single_line(&request.reason), ..request.clone() };
    let name = resolve_node(state, &request.node)?;
    let Some(node) = state.nodes.get(&name) else {
        return Err(ApiError::new(
            ErrorCode::NoSuchObject,
            format!("cannot fence {name}: it never joined the cluster"),
        ));
    };
    ensure_boot_is_current(&name, &node.incarnation.boot, request.boot.as_deref())
        .map_err(|error| error.hint("check `hafen status`, then try again if the node still needs fencing"))?;
    let levels = node.document.as_ref().map_or(&[][..], |document| &document.node.fencing);
    match request.what {
        FenceKind::Trust => {
            let level_index = requested_fencing_level(request, &name, levels)?;
            prepare_marking_fencing_tested(state, request, &name, level_index, operator)
        }
        FenceKind::Fence => {
            if let Some(summary) = message_if_already_off(node, &name)? {
                return Ok(PreparedFenceRequest { commands: Vec::new(), attempt: None, summary });
            }
            requested_fencing_level(request, &name, levels)?;
            refuse_impossible_fencing(state, &name)?;
            if state.has_only_watchdog_fencing(&name) {
                return prepare_watchdog_reset(state, &name, node, &request.reason, operator);
            }
            let summary = format!("fencing {name} (boot id {})", node.incarnation.boot);
            Ok(prepare_power_off(state, &name, node, None, &request.reason, operator, summary))
        }
        FenceKind::Test => {
            let level = requested_fencing_level(request, &name, levels)?.unwrap_or(0);
            refuse_impossible_fencing(state, &name)?;
            ensure_ready_for_fence_test(state, &name, node)?;
            refuse_watchdog_test(node, &name, level)?;
            let devices: Vec<&str> = levels[level as usize].iter().map(DeviceId::as_str).collect();
            let summary = format!("powering off {name} to test fencing level {} ({})", level + 1, devices.join(", "));
            Ok(prepare_power_off(state, &name, node, Some(level), &request.reason, operator, summary))
        }
        FenceKind::Cancel => prepare_cancel_fencing(state, &name, operator),
        FenceKind::Disarm => prepare_disarm_watchdog(state, &name, &request.reason, operator),
        FenceKind::Arm => prepare_arm_watchdog(state, &name, operator),
    }
}

/// Whether a test of this fencing level (from 1) is accepted once the node is drained.
pub fn is_testable_after_drain(state: &State, name: &NodeId, level: u32) -> bool {
    let Some(node) = state.nodes.get(name).filter(|node| node.membership == Membership::Online) else { return false };
    refuse_impossible_fencing(state, name).is_ok() && refuse_watchdog_test(node, name, level.saturating_sub(1)).is_ok()
}

/// The index (from 0) of the fencing level that the request names by its number (from 1). Fails if the node has no
/// fencing devices, or no such level.
fn requested_fencing_level(
    request: &FenceRequest,
    name: &NodeId,
    levels: &[Vec<DeviceId>],
) -> Result<Option<u32>, ApiError> {
    if levels.is_empty() {
        let error = ApiError::new(ErrorCode::Unsafe, format!("{name} has no fencing devices"));
        return Err(error.hint("add `fencing:` to its Node document"));
    }
    match request.level {
        None => Ok(None),
        Some(level) if level >= 1 && level as usize <= levels.len() => Ok(Some(level - 1)),
        Some(level) => {
            let level_count_text = match levels.len() {
                1 => "one fencing level".to_owned(),
                count => format!("{count} fencing levels"),
            };
            Err(ApiError::new(
                ErrorCode::NoSuchObject,
                format!("{name} has no fencing level {level}: it has only {level_count_text}"),
            ))
        }
    }
}

/// If the node is already off, returns the text to show instead of powering it off. Fails if the node has left the
/// cluster.
fn message_if_already_off(node: &NodeState, name: &NodeId) -> Result<Option<String>, ApiError> {
    match node.membership {
        Membership::Joining | Membership::Online | Membership::Suspect => Ok(None),
        Membership::Fenced => {
            Ok(Some(format!("nothing to do: {name} is already fenced (boot id {})", node.incarnation.boot)))
        }
        Membership::Left => {
            let error = ApiError::new(ErrorCode::Unsafe, format!("cannot fence {name}: it has left the cluster"));
            Err(error.hint("power it off manually"))
        }
    }
}

/// Builds the command to fence the node's current boot. If the node reboots before the command is committed, the new
/// boot is not affected. A cluster without `Feature::FenceRequestsNameBoot` does not know this
/// command, and gets an override for the node instead.
fn prepare_power_off(
    state: &State,
    name: &NodeId,
    node: &NodeState,
    test_level: Option<u32>,
    reason: &str,
    operator: &str,
    summary: String,
) -> PreparedFenceRequest {
    if !state.has(Feature::FenceRequestsNameBoot) {
        let kind = test_level.map_or(OverrideKind::Fence, |level| OverrideKind::TestFence { level });
        return prepare_node_override(state, name, kind, reason, operator, summary);
    }
    let command = Command::FenceBoot {
        node: name.clone(),
        boot: node.incarnation.boot.clone(),
        test_level,
        by: operator.to_owned(),
        reason: reason.to_owned(),
        expires_ms: None,
    };
    PreparedFenceRequest { commands: vec![command], attempt: Some(state.last_attempt.0 + 1), summary }
}

/// Builds the command to fence a node that has only a watchdog. The node resets itself, so there is no attempt.
fn prepare_watchdog_reset(
    state: &State,
    name: &NodeId,
    node: &NodeState,
    reason: &str,
    operator: &str,
) -> Result<PreparedFenceRequest, ApiError> {
    if let Err(error) = state.watchdog_lease_expiry_wait(name) {
        let hint = format!("power it off manually, then run `hafen fence confirm {name} --reason TEXT`");
        return Err(ApiError::new(ErrorCode::Unsafe, format!("cannot fence {name}: {error}")).hint(hint));
    }
    let summary = format!("letting the watchdog of {name} reset it (boot id {})", node.incarnation.boot);
    let request = prepare_power_off(state, name, node, None, reason, operator, summary);
    Ok(PreparedFenceRequest { attempt: None, ..request })
}

fn prepare_node_override(
    state: &State,
    name: &NodeId,
    kind: OverrideKind,
    reason: &str,
    operator: &str,
    summary: String,
) -> PreparedFenceRequest {
    let scope = OverrideScope::Node(name.clone());
    let command =
        Command::SetOverride { scope, kind, by: operator.to_owned(), reason: reason.to_owned(), expires_ms: None };
    PreparedFenceRequest { commands: vec![command], attempt: Some(state.last_attempt.0 + 1), summary }
}

/// Refuses to fence a node if fencing is disabled or already in progress, if no other node could do it, or if the
/// quorum would be lost.
fn refuse_impossible_fencing(state: &State, name: &NodeId) -> Result<(), ApiError> {
    if state.spec().is_some_and(|spec| !spec.cluster.fencing.enabled) {
        return Err(ApiError::new(ErrorCode::Unsafe, "fencing is disabled")
            .hint("set `fencing.enabled: true` in the Cluster document"));
    }
    if let Some((attempt, _)) = state.open_fence_attempt(name) {
        return Err(ApiError::new(ErrorCode::Unsafe, format!("{name} is already being fenced (attempt {attempt})"))
            .hint("wait until the attempt ends; `hafen status` shows its result"));
    }
    if !state.nodes.iter().any(|(other, node)| other != name && node.membership == Membership::Online) {
        return Err(ApiError::new(ErrorCode::Unsafe, format!("no other node is online to fence {name}"))
            .hint("bring another node online; `hafen status` lists the nodes"));
    }
    refuse_loss_of_quorum(state, name)
}

/// Refuses to switch a node off if the remaining voters would have no quorum. The result of the attempt could then not
/// be recorded, and the node would not be switched on again.
pub fn refuse_loss_of_quorum(state: &State, node: &NodeId) -> Result<(), ApiError> {
    if let Some(peer) = state.pair_peer(node) {
        if state.can_peer_take_vote(node) {
            return Ok(());
        }
        let message = format!("the cluster would lose quorum: {peer} cannot take over the vote of {node}");
        return Err(ApiError::new(ErrorCode::Unsafe, message)
            .hint(format!("wait until `hafen status` shows {peer} online and not in maintenance")));
    }
    let voters = state.voters();
    let remaining_voters = voters.iter().filter(|name| **name != node && state.is_online(name)).count();
    if remaining_voters > voters.len() / 2 || voters.is_empty() {
        return Ok(());
    }
    let message = format!(
        "the cluster would lose quorum: without {node}, only {remaining_voters} of {} voters would be online",
        voters.len()
    );
    Err(ApiError::new(ErrorCode::Unsafe, message).hint("wait until `hafen status` shows the other voters online"))
}

/// Refuses a fencing test unless the node is online, drained and runs nothing. The test must interrupt no service, and
/// it is complete only when the node comes back.
fn ensure_ready_for_fence_test(state: &State, name: &NodeId, node: &NodeState) -> Result<(), ApiError> {
    if node.membership != Membership::Online {
        let message = format!("{name} is {}, but a fencing test needs an Online node", node.membership.as_str());
        return Err(ApiError::new(ErrorCode::Unsafe, message)
            .hint(format!("repeat the test when `hafen status` shows {name} online")));
    }
    if let Some((key, _)) = state.claims_on(name).next() {
        return Err(ApiError::new(ErrorCode::Unsafe, format!("{name} is still running {}", key.instance))
            .hint(format!("run `hafen drain {name}` first")));
    }
    if state.drain_override(name).is_none() && node.may_run_resources() {
        return Err(ApiError::new(
            ErrorCode::Unsafe,
            format!("{name} is not drained, so a service could start there during the test"),
        )
        .hint(format!("run `hafen drain {name}` first")));
    }
    Ok(())
}

/// Refuses to test a fencing level that contains the node's own watchdog, which no other node can trigger.
fn refuse_watchdog_test(node: &NodeState, name: &NodeId, level_index: u32) -> Result<(), ApiError> {
    let Some(document) = &node.document else { return Ok(()) };
    let Some(device_names) = document.node.fencing.get(level_index as usize) else { return Ok(()) };
    let mut devices = device_names.iter().filter_map(|device| document.devices.get(device));
    if devices.any(|device| device.is_watchdog()) {
        let message =
            format!("fencing level {} of {name} is its watchdog, which another node cannot trigger", level_index + 1);
        return Err(ApiError::new(ErrorCode::Unsafe, message).hint(format!(
            "test the watchdog on {name}, then run `hafen fence trust {name} --level {}`",
            level_index + 1
        )));
    }
    Ok(())
}

/// Records an operator's statement that one fencing level works, or that all of them do.
fn prepare_marking_fencing_tested(
    state: &State,
    request: &FenceRequest,
    name: &NodeId,
    level: Option<u32>,
    operator: &str,
) -> Result<PreparedFenceRequest, ApiError> {
    if request.reason.trim().is_empty() {
        return Err(ApiError::new(ErrorCode::Usage, "the reason must not be empty")
            .hint("describe how you verified that the fencing devices work"));
    }
    let Some(node) = state.nodes.get(name) else {
        return Err(ApiError::new(ErrorCode::NoSuchObject, format!("{name} never joined the cluster")));
    };
    let level_count = node.document.as_ref().map_or(0, |document| document.node.fencing.len()) as u32;
    let mut commands = Vec::new();
    for level_index in 0..level_count {
        if level.is_none_or(|level| level == level_index)
            && let Some(digest) = State::fencing_level_digest(node, level_index)
        {
            let reason = request.reason.clone();
            commands.push(Command::VouchForFencingLevel {
                node: name.clone(),
                level: level_index,
                digest,
                by: operator.to_owned(),
                reason,
            });
        }
    }
    let summary = match (level, level_count) {
        (Some(level), _) => format!("{operator} marked fencing level {} of {name} as verified", level + 1),
        (None, 1) => format!("{operator} marked the fencing of {name} as verified"),
        (None, levels) => format!("{operator} marked all {levels} fencing levels of {name} as verified"),
    };
    Ok(PreparedFenceRequest { commands, attempt: None, summary })
}

/// Withdraws a request to fence a node or to test its fencing. A fencing attempt that has already begun continues.
fn prepare_cancel_fencing(state: &State, name: &NodeId, operator: &str) -> Result<PreparedFenceRequest, ApiError> {
    let commands = commands_to_clear_node_overrides(state, name, operator, OverrideKind::is_fence);
    if commands.is_empty() {
        return Err(ApiError::new(ErrorCode::NoSuchObject, format!("there is no request to fence {name}")));
    }
    let summary = match state.open_fence_attempt(name) {
        Some((attempt, _)) => {
            format!("cancelled the request to fence {name}; attempt {attempt} has already started and continues")
        }
        None => format!("cancelled the request to fence {name}"),
    };
    Ok(PreparedFenceRequest { commands, attempt: None, summary })
}

fn commands_to_clear_node_overrides(
    state: &State,
    name: &NodeId,
    operator: &str,
    matches_kind: impl Fn(&OverrideKind) -> bool,
) -> Vec<Command> {
    let scope = OverrideScope::Node(name.clone());
    let matching_overrides =
        state.overrides.iter().filter(|(_, override_)| override_.scope == scope && matches_kind(&override_.kind));
    matching_overrides.map(|(id, _)| Command::ClearOverride { id: *id, by: operator.to_owned() }).collect()
}

/// Disarms the watchdog of a node for maintenance work, so that it cannot reset the node. The node must hold no claims,
/// because without the watchdog its services could not be proven down. Nothing is started on the node until the
/// watchdog is armed again.
fn prepare_disarm_watchdog(
    state: &State,
    name: &NodeId,
    reason: &str,
    operator: &str,
) -> Result<PreparedFenceRequest, ApiError> {
    if state.watchdog_device_of(name).is_none() {
        let message = format!("{name} has no watchdog-only fencing level");
        return Err(ApiError::new(ErrorCode::NoSuchObject, message));
    }
    if state.claims_on(name).next().is_some() {
        let error = ApiError::new(
            ErrorCode::Unsafe,
            format!("cannot disarm the watchdog of {name} while services are running there"),
        );
        return Err(error.hint(format!("run `hafen drain {name}` first")));
    }
    let summary =
        format!("the watchdog of {name} is disarmed; no service starts there until you run `hafen fence arm {name}`");
    let disarm_request = prepare_node_override(state, name, OverrideKind::Disarm, reason, operator, summary);
    Ok(PreparedFenceRequest { attempt: None, ..disarm_request })
}

fn prepare_arm_watchdog(state: &State, name: &NodeId, operator: &str) -> Result<PreparedFenceRequest, ApiError> {
    let commands = commands_to_clear_node_overrides(state, name, operator, |kind| *kind == OverrideKind::Disarm);
    if commands.is_empty() {
        return Err(ApiError::new(ErrorCode::NoSuchObject, format!("the watchdog of {name} is not disarmed")));
    }
    Ok(PreparedFenceRequest { commands, attempt: None, summary: format!("arming the watchdog of {name}") })
}

#[cfg(test)]
mod tests;
