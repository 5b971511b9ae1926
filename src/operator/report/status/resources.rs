//! Builds the resource table of the status. It has one row for each instance on each of its nodes.

use super::StatusInput;
use crate::report::remedies::cleanup_command_hint;
use crate::report::verdicts::ACTION_IN_PROGRESS;
use crate::types::{HeldUp, InstancePhase, NodeView, ResourceView, Verdict, VerdictView};
use hafen_model::compat::FailureText;
use hafen_model::{AgentRef, InstanceId, ResourceId};
use hafen_state::node_local::UncommittedInstancePhase;
use hafen_state::{Claim, ClaimKey, Phase};
use std::collections::BTreeSet;

/// One row for each claim, for each assignment without a claim, and for each instance without a node. The most urgent
/// rows come first.
pub(super) fn resource_views(input: &StatusInput<'_>, nodes: &[NodeView]) -> Vec<ResourceView> {
    let state = input.state;
    let mut rows: Vec<ResourceView> = state.claims.keys().map(|key| placed_instance_row(input, key)).collect();
    for (instance, assignment) in &state.assignment {
        let key = ClaimKey { instance: instance.clone(), node: assignment.to.node.clone() };
        if !state.claims.contains_key(&key) {
            rows.push(placed_instance_row(input, &key));
        }
    }
    for instance in unplaced_instances(input) {
        rows.push(unplaced_instance_row(input, &instance));
    }
    for row in rows.iter_mut().filter(|row| row.phase.is_some()) {
        row.last_known_ms = last_known_ms(input, nodes, row);
    }
    rows.sort_by(|a, b| (urgency(a), &a.instance, &a.node).cmp(&(urgency(b), &b.instance, &b.node)));
    rows
}

/// The sort key of a row. Smaller values come first.
fn urgency(row: &ResourceView) -> u8 {
    match row.verdict.verdict {
        Verdict::Blocked => 0,
        Verdict::Wait | Verdict::Other => 1,
        Verdict::Act => 2,
        Verdict::Keep => 3,
    }
}

/// The instances that have neither a claim nor an assignment. A resource that has no instance at all is listed as one
/// such instance.
fn unplaced_instances(input: &StatusInput<'_>) -> Vec<InstanceId> {
    let state = input.state;
    let placed_instances: BTreeSet<&InstanceId> =
        state.claims.keys().map(|key| &key.instance).chain(state.assignment.keys()).collect();
    let mut instances_without_node: Vec<InstanceId> =
        input.verdicts.keys().filter(|instance| !placed_instances.contains(instance)).cloned().collect();
    if let Some(spec) = input.spec() {
        let resources_with_instances: BTreeSet<&ResourceId> =
            placed_instances.into_iter().chain(input.verdicts.keys()).map(|instance| &instance.resource).collect();
        for name in spec.resources.keys().filter(|name| !resources_with_instances.contains(name)) {
            instances_without_node.push(InstanceId::plain(name.clone()));
        }
    }
    instances_without_node
}

fn unplaced_instance_row(input: &StatusInput<'_>, instance: &InstanceId) -> ResourceView {
    let verdict = input.verdicts.get(instance).cloned();
    ResourceView {
        instance: instance.to_string(),
        agent: agent_of(input, instance, None).map(ToString::to_string),
        node: None,
        role: None,
        phase: None,
        since_ms: None,
        last_known_ms: None,
        verdict: verdict.unwrap_or_else(|| VerdictView::new(Verdict::Act, "start pending")),
        blocked_by: None,
        fail_count: 0,
        last_failure: None,
    }
}

/// The row of an instance on a node where it has a claim, or to which it is assigned.
fn placed_instance_row(input: &StatusInput<'_>, key: &ClaimKey) -> ResourceView {
    let state = input.state;
    let claim = state.claims.get(key);
    let assignment = state.assignment.get(&key.instance).filter(|assignment| assignment.to.node == key.node);
    let failure = claim.and_then(|claim| claim.failure.as_ref());
    let failure_history = state.history.get(key).filter(|history| history.fail_count > 0);
    let last_failure = failure.map(|failure| &failure.text).or(failure_history.map(|history| &history.last_failure));
    let mut row = ResourceView {
        instance: key.instance.to_string(),
        agent: agent_of(input, &key.instance, claim).map(ToString::to_string),
        node: Some(key.node.to_string()),
        role: claim.map(|claim| claim.role).or(assignment.map(|assignment| assignment.to.role)),
        phase: claim.map(|claim| instance_phase_from_log(claim).as_str().to_owned()),
        since_ms: claim.map(|claim| claim.since_ms).or(assignment.map(|assignment| assignment.since_ms)),
        last_known_ms: None,
        verdict: instance_verdict_from_log(input, key, claim),
        blocked_by: claim.and_then(|claim| describe_blocking_failure(key, claim)),
        fail_count: failure_history.map_or(0, |history| history.fail_count),
        last_failure: last_failure.map(|text| FailureText::without_key(text, key)),
    };
    // Without a quorum the local node cannot record its starts and stops in the log. So for instances on the local
    // node, show the locally known phase instead of the phase in the log.
    if claim.is_some()
        && key.node == *input.node
        && let Some(&local_phase) = input.unreplicated_state.uncommitted.get(key)
    {
        row.phase = uncommitted_phase(local_phase).map(|phase| phase.as_str().to_owned());
        row.since_ms = None;
        row.verdict = verdict_for_uncommitted_phase(input, local_phase);
    }
    row
}

/// The agent with which the instance was started, or else the one that the target names.
fn agent_of<'a>(input: &'a StatusInput<'_>, instance: &InstanceId, claim: Option<&Claim>) -> Option<&'a AgentRef> {
    if let Some(claim) = claim
        && let Some(definition) = input.state.definitions.get(&claim.definition)
    {
        return Some(&definition.resource.agent);
    }
    Some(&input.spec()?.resources.get(&instance.resource)?.agent)
}

/// Describes the failure of a claim, if an operator must resolve it.
fn describe_blocking_failure(key: &ClaimKey, claim: &Claim) -> Option<String> {
    let failure = claim.failure.as_ref().filter(|failure| failure.blocked)?;
    Some(match FailureText::parse(&failure.text, key) {
        Some(FailureText { action, outcome }) => format!("{action} {outcome}"),
        None => format!("{} failed: {}", failure.action, failure.text),
    })
}

/// The time at which the phase in `row` was last known to be true. None if the phase is current.
fn last_known_ms(input: &StatusInput<'_>, nodes: &[NodeView], row: &ResourceView) -> Option<u64> {
    let node = nodes.iter().find(|node| row.is_active_on(&node.name));
    let mut last_contact_times_ms = Vec::from_iter(node.and_then(|node| node.last_known_ms));
    // Without a leader nothing is committed. So even a node that still sends heartbeats may have stopped its services
    // without an entry in the log.
    if !input.has_leader() && !row.is_active_on(input.node.as_str()) {
        last_contact_times_ms.extend(input.unreplicated_state.log_stalled_since_ms);
    }
    let earliest_ms = last_contact_times_ms.into_iter().min()?;
    // The instance was certainly in this phase when the log recorded the phase, which may be later than the node's last
    // heartbeat.
    Some(earliest_ms.max(row.since_ms.unwrap_or(0)))
}

fn instance_phase_from_log(claim: &Claim) -> InstancePhase {
    if claim.phase == Phase::Running && claim.failure.is_some() {
        InstancePhase::Failed
    } else {
        InstancePhase::Claimed(claim.phase)
    }
}

/// The verdict for an instance (as desired, in progress, waiting or blocked) according to the log. A reboot of its node
/// or a blocking failure takes precedence over the planner's verdict. If the planner has none, it is derived from the
/// phase of the claim.
fn instance_verdict_from_log(input: &StatusInput<'_>, key: &ClaimKey, claim: Option<&Claim>) -> VerdictView {
    if input.has_rebooted(key.node.as_str()) {
        return VerdictView::new(Verdict::Act, format!("{} has rebooted", key.node));
    }
    if let Some(failure) = claim.and_then(|claim| describe_blocking_failure(key, claim)) {
        let next_step = cleanup_command_hint(&key.instance.resource);
        let verdict = VerdictView::new(Verdict::Blocked, format!("{failure}; {next_step}"));
        return VerdictView { next: Some(next_step), held_up: HeldUp::Failure(failure), ..verdict };
    }
    if let Some(verdict) = input.verdicts.get(&key.instance) {
        return verdict.clone();
    }
    match claim.map(instance_phase_from_log) {
        None => VerdictView::new(Verdict::Act, "start pending"),
        Some(InstancePhase::Claimed(Phase::Running)) => VerdictView::new(Verdict::Keep, "running"),
        Some(_) => VerdictView::new(Verdict::Act, ACTION_IN_PROGRESS),
    }
}

/// The phase of an instance that its node changed without a quorum. None if it is stopped.
fn uncommitted_phase(uncommitted: UncommittedInstancePhase) -> Option<InstancePhase> {
    match uncommitted {
        UncommittedInstancePhase::Stopped => None,
        UncommittedInstancePhase::Stopping => Some(InstancePhase::Claimed(Phase::Stopping)),
        UncommittedInstancePhase::Starting => Some(InstancePhase::Claimed(Phase::Starting)),
        UncommittedInstancePhase::StopFailed | UncommittedInstancePhase::Failed => Some(InstancePhase::Failed),
    }
}

fn verdict_for_uncommitted_phase(input: &StatusInput<'_>, uncommitted: UncommittedInstancePhase) -> VerdictView {
    let (verdict, reason) = match uncommitted {
        UncommittedInstancePhase::Stopped if input.has_leader() => {
            (Verdict::Act, "was stopped on this node while there was no quorum")
        }
        UncommittedInstancePhase::Stopped => (Verdict::Wait, "stopped on this node because there is no quorum"),
        UncommittedInstancePhase::Stopping => (Verdict::Act, "stopping while there is no quorum"),
        UncommittedInstancePhase::Starting => (Verdict::Act, "restarting on this node while there is no quorum"),
        UncommittedInstancePhase::StopFailed => (Verdict::Blocked, "stop failed, and there is no quorum"),
        UncommittedInstancePhase::Failed => (Verdict::Wait, "failed, and there is no quorum"),
    };
    let held_up = match uncommitted {
        UncommittedInstancePhase::Stopped if !input.has_leader() => HeldUp::NoQuorum,
        UncommittedInstancePhase::StopFailed | UncommittedInstancePhase::Failed => HeldUp::Failure(reason.to_owned()),
        UncommittedInstancePhase::Stopped | UncommittedInstancePhase::Stopping | UncommittedInstancePhase::Starting => {
            HeldUp::Unrelated
        }
    };
    VerdictView { held_up, ..VerdictView::new(verdict, reason) }
}
