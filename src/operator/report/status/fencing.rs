//! Builds the parts of the status that show fencing attempts, fencing devices and fencing levels.

use super::StatusInput;
use crate::types::{AttemptOutcome, DeviceFault, DeviceView, FencingView, LevelView, TrustView};
use hafen_model::{AttemptId, DeviceId, NodeId};
use hafen_state::event::describe_suspicion;
use hafen_state::{FenceAttempt, FenceOutcome, FencingLevelVerificationKey, NodeState, State};
use std::collections::BTreeSet;

/// How many fencing attempts are shown. `hafen events` lists older ones.
const MAX_FENCE_ATTEMPTS_SHOWN: usize = 10;

/// The latest fencing attempts, the newest first.
pub(super) fn fence_attempt_views(state: &State) -> Vec<FencingView> {
    state
        .attempts
        .iter()
        .rev()
        .take(MAX_FENCE_ATTEMPTS_SHOWN)
        .map(|(id, attempt)| fence_attempt_view(state, *id, attempt))
        .collect()
}

fn fence_attempt_view(state: &State, id: AttemptId, attempt: &FenceAttempt) -> FencingView {
    let (outcome, error) = match &attempt.outcome {
        None => (AttemptOutcome::Open, None),
        Some(FenceOutcome::Off) => (AttemptOutcome::Off, None),
        Some(FenceOutcome::Failed(message)) => (AttemptOutcome::Failed, Some(message.clone())),
        Some(FenceOutcome::Unknown(message)) => (AttemptOutcome::Unknown, Some(message.clone())),
    };
    FencingView {
        attempt: id.0,
        node: attempt.node.to_string(),
        action: attempt.action,
        level: attempt.level + 1,
        devices: attempt.devices.iter().map(ToString::to_string).collect(),
        executor: attempt.executor_node.to_string(),
        reason: describe_fencing_reason(&attempt.reason),
        started_ms: attempt.started_ms,
        // The end time of a fencing attempt comes from the clock in the Raft log, which may lag. Never show an end that
        // is before the start.
        ended_ms: attempt.outcome.as_ref().map(|_| attempt.ended_ms.max(attempt.started_ms)),
        outcome,
        error,
        boot_ended: state.nodes.get(&attempt.node).is_some_and(|member| member.has_boot_ended(&attempt.boot)),
    }
}

/// The stored reason of an attempt may begin with that of a suspicion, followed by a semicolon.
fn describe_fencing_reason(reason: &str) -> String {
    match reason.split_once("; ") {
        Some((suspicion, rest)) => format!("{}; {rest}", describe_suspicion(suspicion)),
        None => describe_suspicion(reason),
    }
}

/// The devices that the fencing of any node uses.
pub(super) fn device_views(input: &StatusInput<'_>) -> Vec<DeviceView> {
    let Some(spec) = input.spec() else { return Vec::new() };
    let used_devices: BTreeSet<&DeviceId> =
        spec.nodes.values().flat_map(|node| node.fencing.iter().flatten()).collect();
    let mut views = Vec::new();
    for name in used_devices {
        let Some(device) = spec.devices.get(name) else { continue };
        views.push(DeviceView {
            name: name.to_string(),
            agent: device.agent.clone(),
            checked_ms: input.device_checks.get(name).map(|check| check.at_ms),
            failing: device_faults(input.state, name),
        });
    }
    views
}

/// The nodes that could not use a device at their last check.
fn device_faults(state: &State, device: &DeviceId) -> Vec<DeviceFault> {
    let mut faults = Vec::new();
    for (node, member) in &state.nodes {
        if let Some(fault) = member.bad_devices.get(device) {
            faults.push(DeviceFault { node: node.to_string(), since_ms: fault.since_ms, why: fault.reason.clone() });
        }
    }
    faults
}

/// The fencing levels of a node, each with the test or the operator's statement that shows that it works.
pub(super) fn fencing_level_views(state: &State, name: &NodeId, member: &NodeState) -> Vec<LevelView> {
    let Some(document) = &member.document else { return Vec::new() };
    let mut views = Vec::new();
    for (level_index, devices) in (0..).zip(&document.node.fencing) {
        views.push(LevelView {
            level: level_index + 1,
            devices: devices.iter().map(ToString::to_string).collect(),
            trust: fencing_level_verification_view(state, name, member, level_index),
        });
    }
    views
}

fn fencing_level_verification_view(
    state: &State,
    name: &NodeId,
    member: &NodeState,
    level_index: u32,
) -> Option<TrustView> {
    let digest = State::fencing_level_digest(member, level_index)?;
    let verification = state.verified_fencing_levels.get(&FencingLevelVerificationKey {
        node: name.clone(),
        level: level_index,
        digest,
    })?;
    Some(TrustView { by: verification.by.clone(), reason: verification.reason.clone(), at_ms: verification.at_ms })
}
