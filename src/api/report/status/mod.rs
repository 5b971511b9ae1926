//! Turns the agreed state into the status that people read.
//!
//! Input → output: the state, the leader, the links and the planner's verdicts → a [`StatusView`]. Pure: the time is an
//! argument.
//!
//! Invariants: failures come first. Every reason why the cluster is not healthy is in `problems`, the worst first, and
//! the summary names the first one. This module shows the planner's verdicts as they are, and makes none of its own.

pub(crate) mod blockers;
pub(crate) mod causes;
pub mod rollout;

use crate::operate::agreed_now;
use crate::types::HeldUp;
use crate::types::{
    AlarmView, ApiVersion, AttemptOutcome, DeviceFault, DeviceView, FencingView, GroupView, Health, LevelView,
    LinkView, MembershipView, NodeView, OverrideView, ResourceView, SignatureView, StatusKind, StatusView, TargetView,
    TrustView, Verdict, VerdictView,
};
use hafen_model::compat::{self, Advice};
use hafen_model::{AgentRef, AttemptId, BootId, DeviceId, InstanceId, NodeId, ResourceId, Spec};
use hafen_plan as plan;
use hafen_state::node_local::{DeviceCheckResult, UncommittedPhase};
use hafen_state::port::Leadership;
use hafen_state::{
    Alarm, Claim, ClaimKey, FenceAttempt, FenceOutcome, LevelTrustKey, Membership, NodeState, OverrideKind,
    OverrideScope, Phase, SECTIONS_LEVEL, State, Target,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many fencing attempts are shown. Older ones are in the events.
const MAX_ATTEMPTS_SHOWN: usize = 10;
/// How many alarms are shown.
const MAX_ALARMS_SHOWN: usize = 10;
/// How long an alarm keeps the cluster degraded if nothing ends it. An operator who looks once a day then sees it.
const ALARM_DEGRADES_MS: u64 = 24 * 3600 * 1000;

/// How long an agent may take, after its start, until it allows a promotion.
const PROMOTION_GRACE_MS: u64 = 60_000;

/// What the answering node knows while the log tells it nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalKnowledge {
    /// Since when the log has told nothing new. None: it tells all that happens.
    pub log_silent_since_ms: Option<u64>,
    /// What the node knows of its own instances.
    pub uncommitted: BTreeMap<ClaimKey, UncommittedPhase>,
}

/// The data from which a status is made.
#[derive(Debug, Clone, Copy)]
pub struct StatusInput<'a> {
    pub state: &'a State,
    pub leadership: &'a Leadership,
    /// The node that answers.
    pub node: &'a NodeId,
    pub links: &'a [LinkView],
    /// The boot that each node has now, according to its heartbeats. The log learns of a new one later.
    pub boots: &'a BTreeMap<NodeId, BootId>,
    pub verdicts: &'a BTreeMap<InstanceId, VerdictView>,
    /// Conditions that degrade the cluster and are not in the state.
    pub conditions: &'a [String],
    /// The results of this node's last checks of fencing devices.
    pub device_checks: &'a BTreeMap<DeviceId, DeviceCheckResult>,
    pub local_knowledge: &'a LocalKnowledge,
    pub wall_ms: u64,
    /// The signature of the target, if this node knows it.
    pub signature: Option<&'a SignatureView>,
}

/// The present status.
pub fn status_view(input: &StatusInput<'_>) -> StatusView {
    let state = input.state;
    let spec = target_spec(state);
    // The agreed time does not advance while nothing happens, so this node's clock fills the gap.
    let now_ms = state.now_ms.max(input.wall_ms);
    let nodes = node_views(input, spec, now_ms);
    let resources = resource_views(input, spec, &nodes);
    let fencing: Vec<_> =
        state.attempts.iter().rev().take(MAX_ATTEMPTS_SHOWN).map(|(id, attempt)| attempt_view(*id, attempt)).collect();
    let alarms = alarm_views(state);
    let causes = causes::find_causes(input, &nodes, &resources, &fencing);
    let (mut problems, disks) =
        (problem_lines(input, &causes, &nodes, &resources, &fencing, now_ms), super::guests::disk_views(state));
    problems.extend(disks.iter().filter_map(crate::types::DiskView::problem));
    let health = overall_health(input, &problems, &resources, &fencing);
    StatusView {
        api_version: ApiVersion::default(),
        kind: StatusKind::default(),
        cluster: spec.map(|spec| spec.cluster.name.clone()),
        node: input.node.to_string(),
        health,
        summary: summary_line(health, &problems, &nodes, &resources, state),
        problems,
        causes,
        target: state
            .target
            .as_ref()
            .map(|target| TargetView { signature: input.signature.cloned(), ..target_view(target) }),
        last_good: state.last_good.as_ref().map(target_view),
        generation: state.generation,
        leader: input.leadership.leader.as_ref().map(ToString::to_string),
        term: input.leadership.term,
        voters: input.leadership.voters.iter().map(ToString::to_string).collect(),
        index: state.index.0,
        now_ms,
        nodes,
        resources,
        fencing,
        pending_files: state
            .unsettled_files()
            .iter()
            .filter(|files| files.is_behind())
            .map(ToString::to_string)
            .collect(),
        guests: super::guests::guest_views(state),
        disks,
        devices: device_views(input, spec),
        groups: group_views(spec),
        overrides: override_views(input, now_ms),
        alarms,
        rollout: rollout::rollout_view(state),
        webhook: None,
    }
}

fn target_spec(state: &State) -> Option<&Arc<Spec>> {
    state.target.as_ref().and_then(|target| state.specs.get(&target.spec))
}

fn target_view(target: &Target) -> TargetView {
    let revision = target.revision.to_string();
    TargetView { revision, accepted_ms: target.accepted_ms, by: target.by.clone(), signature: None }
}

fn node_views(input: &StatusInput<'_>, spec: Option<&Arc<Spec>>, now_ms: u64) -> Vec<NodeView> {
    let listed_nodes = spec.into_iter().flat_map(|spec| spec.nodes.keys());
    let names: BTreeSet<&NodeId> = input.state.nodes.keys().chain(listed_nodes).collect();
    let view_of = |name: &NodeId| {
        let view = node_view(input, spec, name);
        NodeView { last_known_ms: last_known_ms(input, &view, now_ms), ..view }
    };
    names.into_iter().map(view_of).collect()
}

/// When this node last heard another one that it does not hear now. If it never did, the log's last word counts.
fn last_known_ms(input: &StatusInput<'_>, node: &NodeView, now_ms: u64) -> Option<u64> {
    let may_run = match node.membership {
        MembershipView::Joining | MembershipView::Online | MembershipView::Suspect => true,
        MembershipView::Absent | MembershipView::Fenced | MembershipView::Left => false,
    };
    if has_rebooted(input, &node.name) {
        return node.since_ms;
    }
    if !may_run || node.is_heard(input.node.as_str()) {
        return None;
    }
    let silent_for = node.links.iter().filter_map(|link| link.last_heard_ms).min();
    silent_for.map(|ms| now_ms.saturating_sub(ms)).or(node.since_ms)
}

/// Whether the log still counts a former boot of a node as online. The node's claims are then out of date.
fn has_rebooted(input: &StatusInput<'_>, name: &str) -> bool {
    let online = input.state.nodes.get(name).filter(|member| member.membership == Membership::Online);
    online.zip(input.boots.get(name)).is_some_and(|(member, boot)| member.incarnation.boot != *boot)
}

fn node_view(input: &StatusInput<'_>, spec: Option<&Arc<Spec>>, name: &NodeId) -> NodeView {
    let member = input.state.nodes.get(name);
    let document = spec.and_then(|spec| spec.nodes.get(name));
    let mut notes = Vec::new();
    if let Some(suspicion) = member.and_then(|member| member.suspicion.as_ref()) {
        notes.push(suspicion.reason.clone());
    }
    if member.is_some_and(|member| member.restarting) {
        notes.push("its daemon restarts".into());
    }
    for override_ in input.state.overrides.values().filter(|entry| entry.scope == OverrideScope::Node(name.clone())) {
        notes.push(override_node_note(&override_.kind));
    }
    match (member, document) {
        (Some(member), None) if spec.is_some() && member.document.is_some() => {
            notes.push("leaving: no longer in the manifests".into());
        }
        (Some(_), None) if spec.is_some() => notes.push("unlisted: add a Node document to use it".into()),
        (None, Some(_)) => notes.push("never joined: `hafen token` here, `hafen join` there".into()),
        (Some(_), _) | (None, None) => {}
    }
    let left_behind = is_left_behind(input, name);
    if left_behind {
        notes.push("left behind by `hafen recover`, not heard since".into());
    }
    if let Some(fence_count) = member.and_then(|member| quarantine_fence_count(input.state, spec, member)) {
        notes.push(format!(
            "quarantined: fenced {fence_count} times within an hour, it stays off until you switch it on"
        ));
    }
    NodeView {
        name: name.to_string(),
        fencing: member.map(|member| fencing_level_views(input.state, name, member)).unwrap_or_default(),
        role: document.map(|node| node.role),
        membership: member.map_or(MembershipView::Absent, |member| membership_view(member.membership)),
        since_ms: member.map(|member| member.since_ms),
        leader: input.leadership.leader.as_ref() == Some(name),
        boot: member.map(|member| member.incarnation.boot.to_string()),
        version: member.map(|member| member.version.clone()),
        recipient: member.and_then(|member| member.recipient.clone()),
        links: input.links.iter().filter(|link| link.node == name.as_str()).cloned().collect(),
        last_known_ms: None,
        left_behind,
        notes,
    }
}

/// Whether the cluster went on without a node that may still run. The log counts it as online until the leader has
/// missed it for long enough.
fn is_left_behind(input: &StatusInput<'_>, name: &NodeId) -> bool {
    let state = input.state;
    let may_run = state.nodes.get(name).is_some_and(|member| match member.membership {
        Membership::Joining | Membership::Online | Membership::Suspect => true,
        Membership::Fenced | Membership::Left => false,
    });
    state.generation > 0 && may_run && name != input.node && !state.admitted.contains_key(name)
}

/// How often a node was fenced within an hour, if it stays off for that reason.
fn quarantine_fence_count(state: &State, spec: Option<&Arc<Spec>>, member: &NodeState) -> Option<usize> {
    let recent_fences = member.recent_fences(state.now_ms);
    (member.membership == Membership::Fenced && spec?.cluster.fencing.quarantines_after(recent_fences))
        .then_some(recent_fences)
}

/// The fencing levels of a node, and why each is trusted to work.
fn fencing_level_views(state: &State, name: &NodeId, member: &NodeState) -> Vec<LevelView> {
    let Some(document) = &member.document else { return Vec::new() };
    let level_view = |(level, devices): (usize, &Vec<DeviceId>)| {
        let level = level as u32;
        let key = State::level_digest(member, level).map(|digest| LevelTrustKey { node: name.clone(), level, digest });
        LevelView {
            level: level + 1,
            devices: devices.iter().map(ToString::to_string).collect(),
            trust: key.and_then(|key| state.trust.get(&key)).map(|trust| TrustView {
                by: trust.by.clone(),
                reason: trust.reason.clone(),
                at_ms: trust.at_ms,
            }),
        }
    };
    document.node.fencing.iter().enumerate().map(level_view).collect()
}

fn membership_view(membership: Membership) -> MembershipView {
    match membership {
        Membership::Joining => MembershipView::Joining,
        Membership::Online => MembershipView::Online,
        Membership::Suspect => MembershipView::Suspect,
        Membership::Fenced => MembershipView::Fenced,
        Membership::Left => MembershipView::Left,
    }
}

/// One row for each claim, and one for each instance without a claim on its assigned node, or without any node.
fn resource_views(input: &StatusInput<'_>, spec: Option<&Arc<Spec>>, nodes: &[NodeView]) -> Vec<ResourceView> {
    let state = input.state;
    let mut rows: Vec<ResourceView> = Vec::new();
    for (key, claim) in &state.claims {
        rows.push(resource_view(input, spec, &key.instance, Some(&key.node), Some(claim)));
    }
    for (instance, assignment) in &state.assignment {
        let key = ClaimKey { instance: instance.clone(), node: assignment.to.node.clone() };
        if !state.claims.contains_key(&key) {
            rows.push(resource_view(input, spec, instance, Some(&key.node), None));
        }
    }
    let placed_instances: BTreeSet<InstanceId> =
        state.claims.keys().map(|key| key.instance.clone()).chain(state.assignment.keys().cloned()).collect();
    let placed_resources: BTreeSet<&ResourceId> = placed_instances.iter().map(|instance| &instance.resource).collect();
    let unplaced_instances = input.verdicts.keys().filter(|instance| !placed_instances.contains(instance)).cloned();
    let without_verdict = spec
        .into_iter()
        .flat_map(|spec| spec.resources.keys())
        .filter(|name| {
            !placed_resources.contains(name) && !input.verdicts.keys().any(|instance| &instance.resource == *name)
        })
        .map(|name| InstanceId::plain(name.clone()));
    for instance in unplaced_instances.chain(without_verdict).collect::<Vec<_>>() {
        rows.push(resource_view(input, spec, &instance, None, None));
    }
    for row in rows.iter_mut().filter(|row| row.phase.is_some()) {
        let node = nodes.iter().find(|node| Some(&node.name) == row.node.as_ref());
        let node_last_known_ms = node.and_then(|node| node.last_known_ms);
        // A node that is heard may have stopped its services too, and the log does not tell.
        let is_on_other_node = row.node.as_deref() != Some(input.node.as_str());
        let log_silent_since_ms =
            input.local_knowledge.log_silent_since_ms.filter(|_| is_on_other_node && input.leadership.leader.is_none());
        // The log may have told of a later phase.
        row.last_known_ms = node_last_known_ms
            .into_iter()
            .chain(log_silent_since_ms)
            .min()
            .map(|at_ms| at_ms.max(row.since_ms.unwrap_or(0)));
    }
    rows.sort_by(|a, b| {
        urgency(a).cmp(&urgency(b)).then_with(|| a.instance.cmp(&b.instance)).then(a.node.cmp(&b.node))
    });
    rows
}

/// The sort key of a row. Smaller values come first.
fn urgency(row: &ResourceView) -> u8 {
    match row.verdict.verdict {
        Verdict::Blocked => 0,
        Verdict::Wait => 1,
        Verdict::Act => 2,
        Verdict::Keep => 3,
    }
}

fn resource_view(
    input: &StatusInput<'_>,
    spec: Option<&Arc<Spec>>,
    instance: &InstanceId,
    node: Option<&NodeId>,
    claim: Option<&Claim>,
) -> ResourceView {
    let state = input.state;
    let assignment = state.assignment.get(instance).filter(|entry| Some(&entry.to.node) == node);
    let history = node.and_then(|node| state.history.get(&ClaimKey { instance: instance.clone(), node: node.clone() }));
    let pinned_agent =
        claim.and_then(|claim| state.definitions.get(&claim.definition)).map(|definition| &definition.resource.agent);
    let agent: Option<&AgentRef> = pinned_agent
        .or_else(|| spec.and_then(|spec| spec.resources.get(&instance.resource)).map(|resource| &resource.agent));
    let failure = claim.and_then(|claim| claim.failure.as_ref());
    let recorded_failure = history.filter(|record| record.fail_count > 0).map(|record| record.last_failure.clone());
    let key = node.filter(|node| *node == input.node && claim.is_some());
    let key = key.map(|node| ClaimKey { instance: instance.clone(), node: node.clone() });
    // The answering node knows better than the log what it has done alone.
    let uncommitted = key.and_then(|key| input.local_knowledge.uncommitted.get(&key)).copied();
    let committed_phase = claim.map(|claim| match (claim.phase, failure) {
        (Phase::Running, Some(_)) => "Failed",
        (phase, _) => phase_name(phase),
    });
    let phase = uncommitted.map_or(committed_phase, uncommitted_phase);
    let planned_verdict = match node.filter(|node| has_rebooted(input, node.as_str())) {
        Some(node) => VerdictView::new(Verdict::Act, format!("{node} has booted anew")),
        None => instance_verdict(input, instance, claim, assignment.is_some()),
    };
    ResourceView {
        instance: instance.to_string(),
        agent: agent.map(ToString::to_string),
        node: node.map(ToString::to_string),
        role: claim.map(|claim| claim.role).or(assignment.map(|entry| entry.to.role)),
        phase: phase.map(str::to_owned),
        since_ms: claim
            .map(|claim| claim.since_ms)
            .or(assignment.map(|entry| entry.since_ms))
            .filter(|_| uncommitted.is_none()),
        last_known_ms: None,
        verdict: uncommitted
            .map_or(planned_verdict, |uncommitted| uncommitted_verdict(uncommitted, input.leadership.leader.is_some())),
        blocked_by: failure
            .filter(|failure| failure.blocked)
            .map(|blocking| format!("{} failed: {}", blocking.action, blocking.text)),
        fail_count: history.map_or(0, |record| record.fail_count),
        last_failure: failure.map(|failure| failure.text.clone()).or(recorded_failure),
    }
}

/// The phase of an instance of which the log knows less than its node. None: it does not run.
fn uncommitted_phase(uncommitted: UncommittedPhase) -> Option<&'static str> {
    match uncommitted {
        UncommittedPhase::Stopped => None,
        UncommittedPhase::Stopping => Some(phase_name(Phase::Stopping)),
        UncommittedPhase::Starting => Some(phase_name(Phase::Starting)),
        UncommittedPhase::StopFailed | UncommittedPhase::Failed => Some("Failed"),
    }
}

fn uncommitted_verdict(uncommitted: UncommittedPhase, has_leader: bool) -> VerdictView {
    let (verdict, reason) = match uncommitted {
        UncommittedPhase::Stopped if has_leader => (Verdict::Act, "was stopped here without a quorum"),
        UncommittedPhase::Stopped => (Verdict::Wait, "stopped here, because there is no quorum"),
        UncommittedPhase::Stopping => (Verdict::Act, "is stopped without a quorum"),
        UncommittedPhase::Starting => (Verdict::Act, "is restarted in place, without a quorum"),
        UncommittedPhase::StopFailed => (Verdict::Blocked, "its stop failed, and there is no quorum"),
        UncommittedPhase::Failed => (Verdict::Wait, "failed, and there is no quorum"),
    };
    let held_up = match uncommitted {
        UncommittedPhase::Stopped if !has_leader => HeldUp::NoQuorum,
        UncommittedPhase::StopFailed | UncommittedPhase::Failed => HeldUp::Failure(reason.to_owned()),
        UncommittedPhase::Stopped | UncommittedPhase::Stopping | UncommittedPhase::Starting => HeldUp::Unrelated,
    };
    VerdictView { held_up, ..VerdictView::new(verdict, reason) }
}

/// The planner's verdict. A blocked failure takes precedence. Without a verdict, the claim decides.
fn instance_verdict(
    input: &StatusInput<'_>,
    instance: &InstanceId,
    claim: Option<&Claim>,
    is_assigned: bool,
) -> VerdictView {
    let new_verdict = |verdict, reason: &str| VerdictView::new(verdict, reason);
    if let Some(failure) = claim.and_then(|claim| claim.failure.as_ref()).filter(|failure| failure.blocked) {
        let (description, next_step) =
            (format!("{} failed: {}", failure.action, failure.text), blockers::cleanup_hint(instance));
        let verdict = VerdictView::new(Verdict::Blocked, format!("{description}; {next_step}"));
        return VerdictView { next: Some(next_step), held_up: HeldUp::Failure(description), ..verdict };
    }
    if let Some(verdict) = input.verdicts.get(instance) {
        return verdict.clone();
    }
    match claim {
        None if is_assigned => new_verdict(Verdict::Act, "to be started"),
        None => new_verdict(Verdict::Wait, "not placed"),
        Some(claim) if claim.phase == Phase::Running && claim.failure.is_none() => {
            new_verdict(Verdict::Keep, "running")
        }
        Some(_) => new_verdict(Verdict::Act, "on its way"),
    }
}

fn phase_name(phase: Phase) -> &'static str {
    match phase {
        Phase::Starting => "Starting",
        Phase::Running => "Running",
        Phase::Promoting => "Promoting",
        Phase::Demoting => "Demoting",
        Phase::Stopping => "Stopping",
        Phase::MigratingTo => "MigratingTo",
        Phase::MigratingFrom => "MigratingFrom",
        Phase::Reloading => "Reloading",
        Phase::Migrated => "Migrated",
    }
}

/// The view of one fencing attempt.
pub fn attempt_view(id: AttemptId, attempt: &FenceAttempt) -> FencingView {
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
        reason: attempt.reason.clone(),
        started_ms: attempt.started_ms,
        // The end is recorded in agreed time, which may lag, so it could seem to be before the start.
        ended_ms: attempt.outcome.as_ref().map(|_| attempt.ended_ms.max(attempt.started_ms)),
        outcome,
        error,
    }
}

/// Overrides end by agreed time. Their end is converted to the clock of this status.
fn override_views(input: &StatusInput<'_>, now_ms: u64) -> Vec<OverrideView> {
    let state = input.state;
    let clock_offset_ms = now_ms.saturating_sub(agreed_now(state.now_ms, input.wall_ms));
    let override_view = |(id, override_): (&hafen_model::OverrideId, &hafen_state::Override)| OverrideView {
        id: id.0,
        what: override_label(&override_.kind),
        scope: override_.scope.to_string(),
        by: override_.by.clone(),
        reason: override_.reason.clone(),
        since_ms: override_.since_ms,
        expires_ms: override_.expires_ms.map(|expires_ms| expires_ms.saturating_add(clock_offset_ms)),
    };
    state.overrides.iter().map(override_view).collect()
}

/// A short name of an override, such as `drain` or `move to n2`.
pub fn override_label(kind: &OverrideKind) -> String {
    match kind {
        OverrideKind::Drain => "drain".into(),
        OverrideKind::Move { to } => format!("move to {to}"),
        OverrideKind::Ban { node } => format!("ban from {node}"),
        OverrideKind::Maintenance => "maintenance".into(),
        OverrideKind::Disarm => "watchdog disarmed".into(),
        OverrideKind::Stop => "stop".into(),
        OverrideKind::Shutdown => "shutdown".into(),
        OverrideKind::Fence => "fence".into(),
        OverrideKind::TestFence { level } => format!("test of fencing level {}", level + 1),
        OverrideKind::Suspend => "suspend".into(),
    }
}

fn override_node_note(kind: &OverrideKind) -> String {
    match kind {
        OverrideKind::Drain => "drained".into(),
        OverrideKind::Shutdown => "going down".into(),
        OverrideKind::Fence => "to be fenced".into(),
        OverrideKind::TestFence { level } => format!("fencing level {} is being tested", level + 1),
        OverrideKind::Maintenance => "in maintenance".into(),
        OverrideKind::Move { .. }
        | OverrideKind::Ban { .. }
        | OverrideKind::Disarm
        | OverrideKind::Stop
        | OverrideKind::Suspend => override_label(kind),
    }
}

fn alarm_views(state: &State) -> Vec<AlarmView> {
    let alarm_view = |alarm: &Alarm| AlarmView {
        index: alarm.at.0,
        at_ms: alarm.at_ms,
        text: alarm.text.clone(),
        over: state.alarm_end_reason(alarm),
    };
    state.alarms.iter().rev().take(MAX_ALARMS_SHOWN).map(alarm_view).collect()
}

fn group_views(spec: Option<&Arc<Spec>>) -> Vec<GroupView> {
    let Some(spec) = spec else { return Vec::new() };
    let names: BTreeSet<&ResourceId> = spec.groups.keys().chain(spec.clones.keys()).collect();
    let members_of = |name| spec.primitives_of(name).into_iter().map(ToString::to_string).collect();
    names.into_iter().map(|name| GroupView { name: name.to_string(), members: members_of(name) }).collect()
}

fn alarm_line(state: &State, alarm: &Alarm) -> String {
    // An alarm with a known cause ends by itself.
    let needs_ack = alarm.cause.is_none() && state.feature_level >= SECTIONS_LEVEL;
    format!("alarm: {}{}", alarm.text, if needs_ack { ". Next: `hafen ack --all`, once you have seen it" } else { "" })
}

/// The devices that the fencing of any node uses.
fn device_views(input: &StatusInput<'_>, spec: Option<&Arc<Spec>>) -> Vec<DeviceView> {
    let Some(spec) = spec else { return Vec::new() };
    let used_devices: BTreeSet<&DeviceId> =
        spec.nodes.values().flat_map(|node| node.fencing.iter().flatten()).collect();
    let device_view = |name: &DeviceId| {
        let failing = input.state.nodes.iter().filter_map(|(node, member)| {
            let fault = member.bad_devices.get(name)?;
            Some(DeviceFault { node: node.to_string(), since_ms: fault.since_ms, why: fault.reason.clone() })
        });
        Some(DeviceView {
            name: name.to_string(),
            agent: spec.devices.get(name)?.agent.clone(),
            checked_ms: input.device_checks.get(name).map(|check| check.at_ms),
            failing: failing.collect(),
        })
    };
    used_devices.into_iter().filter_map(device_view).collect()
}

/// All problems, the worst first.
fn problem_lines(
    input: &StatusInput<'_>,
    causes: &[crate::types::ProblemView],
    nodes: &[NodeView],
    resources: &[ResourceView],
    fencing: &[FencingView],
    now_ms: u64,
) -> Vec<String> {
    let mut problems: Vec<String> = causes.iter().map(causes::problem_line).collect();
    let rebooted_nodes = nodes.iter().filter(|node| has_rebooted(input, &node.name));
    problems.extend(rebooted_nodes.map(|node| format!("{} has booted anew, and has not joined yet", node.name)));
    problems.extend(unpromoted_problems(input.state));
    problems.extend(takeover_problems(input.state, resources));
    // A lost node has its own line, which covers its fencing, its devices and its links.
    let lost_nodes: BTreeSet<&str> =
        nodes.iter().filter(|node| causes::is_lost(node)).map(|node| node.name.as_str()).collect();
    if let Some(last_attempt) = fencing
        .first()
        .filter(|last_attempt| matches!(last_attempt.outcome, AttemptOutcome::Failed | AttemptOutcome::Unknown))
        .filter(|last_attempt| !lost_nodes.contains(last_attempt.node.as_str()))
    {
        problems.push(format!("the last fencing of {} did not succeed", last_attempt.node));
    }
    let spec = target_spec(input.state);
    let is_needed = |device: &DeviceView| {
        let uses_device = |node: &hafen_model::NodeDefinition| {
            node.fencing.iter().flatten().any(|device_id| device_id.as_str() == device.name)
        };
        let mut nodes = spec.into_iter().flat_map(|spec| &spec.nodes);
        nodes.any(|(name, node)| !lost_nodes.contains(name.as_str()) && uses_device(node))
    };
    for device in device_views(input, spec).iter().filter(|device| !device.failing.is_empty() && is_needed(device)) {
        let nodes: Vec<&str> = device.failing.iter().map(|fault| fault.node.as_str()).collect();
        let reason = device.failing.first().map_or("", |fault| fault.why.as_str());
        problems.push(format!("fencing device {} cannot be used by {}: {reason}", device.name, nodes.join(", ")));
    }
    let is_present =
        |node: &&NodeView| node.membership == MembershipView::Online && !lost_nodes.contains(node.name.as_str());
    for node in nodes.iter().filter(is_present) {
        let down_links: Vec<String> =
            node.links.iter().filter(|link| !link.up).map(|link| link.link.to_string()).collect();
        if !down_links.is_empty() {
            problems.push(format!("link {} to {} is down", down_links.join(", "), node.name));
        }
    }
    let state = input.state;
    let degrades_health = |alarm: &&Alarm| {
        now_ms.saturating_sub(alarm.at_ms) < ALARM_DEGRADES_MS && state.alarm_end_reason(alarm).is_none()
    };
    problems.extend(state.alarms.iter().rev().filter(degrades_health).map(|alarm| alarm_line(state, alarm)));
    problems.extend(rollout::rollout_problem(input.state));
    problems.extend(input.conditions.iter().cloned());
    let mut unique = BTreeSet::new();
    problems.retain(|problem| unique.insert(problem.clone()));
    problems
}

/// The services of which copies run, and none is promoted.
fn unpromoted_problems(state: &State) -> Vec<String> {
    let Some(spec) = target_spec(state) else { return Vec::new() };
    let is_promoted =
        |name: &ResourceId| state.claims_of(name).any(|(_, claim)| claim.role == hafen_model::Role::Promoted);
    let mut clones = spec.clones.iter().filter(|(_, clone)| clone.promotable.is_some());
    // Only then is it worth a plan.
    if clones.all(|(name, _)| spec.primitives_of(name).into_iter().all(is_promoted)) {
        return Vec::new();
    }
    let unpromoted = plan::unpromoted_resources(spec, state, &plan::assign(spec, state));
    let overdue = unpromoted.iter().filter(|entry| state.now_ms.saturating_sub(entry.since_ms) >= PROMOTION_GRACE_MS);
    let problem_line = |entry: &plan::UnpromotedResource| {
        format!("{0} runs, but is promoted nowhere: {1}. Next: `hafen why {0}`", entry.resource, entry.reason)
    };
    overdue.map(problem_line).collect()
}

/// The nodes that could not take over a service that runs elsewhere. What does not run has its own line.
fn takeover_problems(state: &State, resources: &[ResourceView]) -> Vec<String> {
    let Some(spec) = target_spec(state) else { return Vec::new() };
    let is_down = |name: &ResourceId| {
        let is_instance = |row: &&ResourceView| row.instance.split(':').next() == Some(name.as_str());
        resources.iter().filter(is_instance).any(|row| row.phase.is_none() && row.verdict.verdict != Verdict::Keep)
    };
    let problem_line = |entry: &plan::MissingAgent| {
        let plan::MissingAgent { resource, node, reason } = entry;
        let Advice { problem: description, command } = Advice::parse(reason);
        let description =
            if description.is_empty() { "it lacks what the agent needs" } else { description.trim_end_matches('.') };
        let description = compat::with_node_name(description, node);
        let next_step = match command {
            Some(command) => format!("`{command}` on {node}"),
            None => format!("`hafen cleanup {resource}` after mending it"),
        };
        format!("{node} could not take over {resource}: {description}. Next: {next_step}")
    };
    plan::missing_agents(spec, state).iter().filter(|entry| !is_down(&entry.resource)).map(problem_line).collect()
}

fn overall_health(
    input: &StatusInput<'_>,
    problems: &[String],
    resources: &[ResourceView],
    fencing: &[FencingView],
) -> Health {
    if input.leadership.leader.is_none() {
        return Health::NoQuorum;
    }
    if !problems.is_empty() {
        return Health::Degraded;
    }
    if input.state.target.is_none() {
        return Health::Unconfigured;
    }
    let is_busy = resources.iter().any(|row| row.verdict.verdict != Verdict::Keep);
    let has_open_attempt = fencing.iter().any(|attempt| attempt.outcome == AttemptOutcome::Open);
    if is_busy || has_open_attempt { Health::Converging } else { Health::Healthy }
}

fn summary_line(
    health: Health,
    problems: &[String],
    nodes: &[NodeView],
    resources: &[ResourceView],
    state: &State,
) -> String {
    let online = nodes.iter().filter(|node| node.membership == MembershipView::Online).count();
    let running = resources.iter().filter(|row| row.phase.as_deref() == Some("Running")).count();
    let pluralize = |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let mut line = match health {
        Health::Healthy => {
            format!("healthy: {} online, {} running", pluralize(online, "node"), pluralize(running, "resource"))
        }
        Health::Converging => {
            let busy_count = resources.iter().filter(|row| row.verdict.verdict != Verdict::Keep).count();
            format!("converging: {} on the way", pluralize(busy_count, "resource"))
        }
        Health::Unconfigured => "no manifests yet: push them to this node's repository".to_owned(),
        Health::Degraded => match problems {
            [] => "degraded".to_owned(),
            [only] => format!("degraded: {only}"),
            [first, rest @ ..] => format!("degraded: {first} (and {} more)", rest.len()),
        },
        Health::NoQuorum => {
            let reason = causes::no_quorum_reason(nodes);
            format!("no quorum: {}", reason.as_deref().unwrap_or("no leader is known, nothing can be decided"))
        }
    };
    if !state.overrides.is_empty() {
        line += &format!(" [{}]", pluralize(state.overrides.len(), "override"));
    }
    line
}

#[cfg(test)]
mod tests;
