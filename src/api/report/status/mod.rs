//! Turns the agreed state into the status that people read.
//!
//! Input → output: the state, the leader, the links and the planner's verdicts → a [`StatusView`]. Pure: the time is an
//! argument.
//!
//! Invariants: failures come first. Every reason why the cluster is not healthy is in `problems`, the worst first, and
//! the summary names the first one. This module shows the planner's verdicts as they are, and makes none of its own.

pub(crate) mod causes;
pub(crate) mod held_up;
pub mod rollout;

use crate::operate::agreed_now;
use crate::types::{
    AlarmView, ApiVersion, AttemptOutcome, DeviceFault, DeviceView, FencingView, GroupView, Health, LevelView,
    LinkView, MembershipView, NodeView, OverrideView, ResourceView, SignatureView, StatusKind, StatusView, TargetView,
    TrustView, Verdict, VerdictView,
};
use hafen_model::{Advice, AgentRef, AttemptId, BootId, DeviceId, InstanceId, NodeId, ResourceId, Spec};
use hafen_plan as plan;
use hafen_state::local::{Checked, Uncommitted};
use hafen_state::port::Leadership;
use hafen_state::{
    Alarm, Attempt, Claim, ClaimKey, FenceOutcome, Membership, NodeState, OverrideKind, Phase, SECTIONS_LEVEL, Scope,
    State, Target, TrustKey,
};
use held_up::HeldUp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many fencing attempts are shown. Older ones are in the events.
const ATTEMPTS_SHOWN: usize = 10;
/// How many alarms are shown.
const ALARMS_SHOWN: usize = 10;
/// The period over which fencings of a node are counted, the same as in the state.
const HOUR_MS: u64 = 3_600_000;
/// How long an alarm keeps the cluster degraded if nothing ends it. An operator who looks once a day then sees it.
const ALARM_DEGRADES_MS: u64 = 24 * 3600 * 1000;

/// How long an agent may take, after its start, until it allows a promotion.
const PROMOTION_TAKES_MS: u64 = 60_000;

/// What the answering node knows while the log tells it nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Alone {
    /// Since when the log has told nothing new. None: it tells all that happens.
    pub since_ms: Option<u64>,
    /// What the node knows of its own instances.
    pub own: BTreeMap<ClaimKey, Uncommitted>,
}

/// The data from which a status is made.
#[derive(Debug, Clone, Copy)]
pub struct Input<'a> {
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
    pub checked: &'a BTreeMap<DeviceId, Checked>,
    pub alone: &'a Alone,
    pub wall_ms: u64,
    /// The signature of the target, if this node knows it.
    pub signature: Option<&'a SignatureView>,
}

/// The present status.
pub fn status(input: &Input<'_>) -> StatusView {
    let state = input.state;
    let spec = spec_of(state);
    // The agreed time does not advance while nothing happens, so this node's clock fills the gap.
    let now_ms = state.now_ms.max(input.wall_ms);
    let nodes = nodes(input, spec, now_ms);
    let resources = resources(input, spec, &nodes);
    let fencing: Vec<_> = state.attempts.iter().rev().take(ATTEMPTS_SHOWN).map(|(id, a)| attempt(*id, a)).collect();
    let alarms = alarms(state);
    let causes = causes::find(input, &nodes, &resources, &fencing);
    let (mut problems, disks) =
        (problems(input, &causes, &nodes, &resources, &fencing, now_ms), super::guests::disks(state));
    problems.extend(disks.iter().filter_map(crate::types::DiskView::problem));
    let health = health(input, &problems, &resources, &fencing);
    StatusView {
        api_version: ApiVersion::default(),
        kind: StatusKind::default(),
        cluster: spec.map(|spec| spec.cluster.name.clone()),
        node: input.node.to_string(),
        health,
        summary: summary(health, &problems, &nodes, &resources, state),
        problems,
        causes,
        target: state.target.as_ref().map(|now| TargetView { signature: input.signature.cloned(), ..target(now) }),
        last_good: state.last_good.as_ref().map(target),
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
        guests: super::guests::guests(state),
        disks,
        devices: devices(input, spec),
        groups: groups(spec),
        overrides: overrides(input, now_ms),
        alarms,
        rollout: rollout::view(state),
        webhook: None,
    }
}

fn spec_of(state: &State) -> Option<&Arc<Spec>> {
    state.target.as_ref().and_then(|target| state.specs.get(&target.spec))
}

fn target(target: &Target) -> TargetView {
    let revision = target.revision.to_string();
    TargetView { revision, accepted_ms: target.accepted_ms, by: target.by.clone(), signature: None }
}

fn nodes(input: &Input<'_>, spec: Option<&Arc<Spec>>, now_ms: u64) -> Vec<NodeView> {
    let listed = spec.into_iter().flat_map(|spec| spec.nodes.keys());
    let names: BTreeSet<&NodeId> = input.state.nodes.keys().chain(listed).collect();
    let view = |name: &NodeId| {
        let view = node(input, spec, name);
        NodeView { last_known_ms: last_known(input, &view, now_ms), ..view }
    };
    names.into_iter().map(view).collect()
}

/// When this node last heard another one that it does not hear now. If it never did, the log's last word counts.
fn last_known(input: &Input<'_>, node: &NodeView, now_ms: u64) -> Option<u64> {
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
fn has_rebooted(input: &Input<'_>, name: &str) -> bool {
    let online = input.state.nodes.get(name).filter(|member| member.membership == Membership::Online);
    online.zip(input.boots.get(name)).is_some_and(|(member, boot)| member.incarnation.boot != *boot)
}

fn node(input: &Input<'_>, spec: Option<&Arc<Spec>>, name: &NodeId) -> NodeView {
    let member = input.state.nodes.get(name);
    let document = spec.and_then(|spec| spec.nodes.get(name));
    let mut notes = Vec::new();
    if let Some(suspicion) = member.and_then(|member| member.suspicion.as_ref()) {
        notes.push(suspicion.reason.clone());
    }
    if member.is_some_and(|member| member.restarting) {
        notes.push("its daemon restarts".into());
    }
    for found in input.state.overrides.values().filter(|o| o.scope == Scope::Node(name.clone())) {
        notes.push(override_state(&found.kind));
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
    if let Some(times) = member.and_then(|member| quarantined(input.state, spec, member)) {
        notes.push(format!("quarantined: fenced {times} times within an hour, it stays off until you switch it on"));
    }
    NodeView {
        name: name.to_string(),
        fencing: member.map(|member| levels(input.state, name, member)).unwrap_or_default(),
        role: document.map(|node| node.role),
        membership: member.map_or(MembershipView::Absent, |member| membership(member.membership)),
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
fn is_left_behind(input: &Input<'_>, name: &NodeId) -> bool {
    let state = input.state;
    let may_run = state.nodes.get(name).is_some_and(|member| match member.membership {
        Membership::Joining | Membership::Online | Membership::Suspect => true,
        Membership::Fenced | Membership::Left => false,
    });
    state.generation > 0 && may_run && name != input.node && !state.admitted.contains_key(name)
}

/// How often a node was fenced within an hour, if it stays off for that reason.
fn quarantined(state: &State, spec: Option<&Arc<Spec>>, member: &NodeState) -> Option<usize> {
    let most = spec?.cluster.fencing.max_fences as usize;
    let recent = member.fenced_ms.iter().filter(|at| at.saturating_add(HOUR_MS) > state.now_ms).count();
    (member.membership == Membership::Fenced && recent > most).then_some(recent)
}

/// The fencing levels of a node, and why each is trusted to work.
fn levels(state: &State, name: &NodeId, member: &NodeState) -> Vec<LevelView> {
    let Some(document) = &member.document else { return Vec::new() };
    let view = |(level, devices): (usize, &Vec<DeviceId>)| {
        let level = level as u32;
        let key = State::level_digest(member, level).map(|digest| TrustKey { node: name.clone(), level, digest });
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
    document.node.fencing.iter().enumerate().map(view).collect()
}

fn membership(membership: Membership) -> MembershipView {
    match membership {
        Membership::Joining => MembershipView::Joining,
        Membership::Online => MembershipView::Online,
        Membership::Suspect => MembershipView::Suspect,
        Membership::Fenced => MembershipView::Fenced,
        Membership::Left => MembershipView::Left,
    }
}

/// One row for each claim, and one for each instance without a claim on its assigned node, or without any node.
fn resources(input: &Input<'_>, spec: Option<&Arc<Spec>>, nodes: &[NodeView]) -> Vec<ResourceView> {
    let state = input.state;
    let mut rows: Vec<ResourceView> = Vec::new();
    for (key, claim) in &state.claims {
        rows.push(row(input, spec, &key.instance, Some(&key.node), Some(claim)));
    }
    for (instance, assignment) in &state.assignment {
        let key = ClaimKey { instance: instance.clone(), node: assignment.to.node.clone() };
        if !state.claims.contains_key(&key) {
            rows.push(row(input, spec, instance, Some(&key.node), None));
        }
    }
    let known: BTreeSet<InstanceId> =
        state.claims.keys().map(|key| key.instance.clone()).chain(state.assignment.keys().cloned()).collect();
    let shown: BTreeSet<&ResourceId> = known.iter().map(|instance| &instance.resource).collect();
    let nowhere = input.verdicts.keys().filter(|instance| !known.contains(instance)).cloned();
    let silent = spec
        .into_iter()
        .flat_map(|spec| spec.resources.keys())
        .filter(|name| !shown.contains(name) && !input.verdicts.keys().any(|i| &i.resource == *name))
        .map(|name| InstanceId::plain(name.clone()));
    for instance in nowhere.chain(silent).collect::<Vec<_>>() {
        rows.push(row(input, spec, &instance, None, None));
    }
    for row in rows.iter_mut().filter(|row| row.phase.is_some()) {
        let node = nodes.iter().find(|node| Some(&node.name) == row.node.as_ref());
        let heard = node.and_then(|node| node.last_known_ms);
        // A node that is heard may have stopped its services too, and the log does not tell.
        let elsewhere = row.node.as_deref() != Some(input.node.as_str());
        let told = input.alone.since_ms.filter(|_| elsewhere && input.leadership.leader.is_none());
        // The log may have told of a later phase.
        row.last_known_ms = heard.into_iter().chain(told).min().map(|at| at.max(row.since_ms.unwrap_or(0)));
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

fn row(
    input: &Input<'_>,
    spec: Option<&Arc<Spec>>,
    instance: &InstanceId,
    node: Option<&NodeId>,
    claim: Option<&Claim>,
) -> ResourceView {
    let state = input.state;
    let assignment = state.assignment.get(instance).filter(|a| Some(&a.to.node) == node);
    let history = node.and_then(|node| state.history.get(&ClaimKey { instance: instance.clone(), node: node.clone() }));
    let pinned = claim.and_then(|claim| state.definitions.get(&claim.definition)).map(|d| &d.resource.agent);
    let agent: Option<&AgentRef> =
        pinned.or_else(|| spec.and_then(|spec| spec.resources.get(&instance.resource)).map(|r| &r.agent));
    let failure = claim.and_then(|claim| claim.failure.as_ref());
    let failed = history.filter(|record| record.fail_count > 0).map(|record| record.last_failure.clone());
    let key = node.filter(|node| *node == input.node && claim.is_some());
    let key = key.map(|node| ClaimKey { instance: instance.clone(), node: node.clone() });
    // The answering node knows better than the log what it has done alone.
    let own = key.and_then(|key| input.alone.own.get(&key)).copied();
    let logged = claim.map(|claim| match (claim.phase, failure) {
        (Phase::Running, Some(_)) => "Failed",
        (phase, _) => phase_name(phase),
    });
    let phase = own.map_or(logged, phase_alone);
    let planned = match node.filter(|node| has_rebooted(input, node.as_str())) {
        Some(node) => VerdictView::new(Verdict::Act, format!("{node} has booted anew")),
        None => verdict(input, instance, claim, assignment.is_some()),
    };
    ResourceView {
        instance: instance.to_string(),
        agent: agent.map(ToString::to_string),
        node: node.map(ToString::to_string),
        role: claim.map(|claim| claim.role).or(assignment.map(|a| a.to.role)),
        phase: phase.map(str::to_owned),
        since_ms: claim.map(|claim| claim.since_ms).or(assignment.map(|a| a.since_ms)).filter(|_| own.is_none()),
        last_known_ms: None,
        verdict: own.map_or(planned, |own| verdict_alone(own, input.leadership.leader.is_some())),
        blocked_by: failure.filter(|failure| failure.blocked).map(|f| format!("{} failed: {}", f.action, f.text)),
        fail_count: history.map_or(0, |record| record.fail_count),
        last_failure: failure.map(|failure| failure.text.clone()).or(failed),
    }
}

/// The phase of an instance of which the log knows less than its node. None: it does not run.
fn phase_alone(own: Uncommitted) -> Option<&'static str> {
    match own {
        Uncommitted::Stopped => None,
        Uncommitted::Stopping => Some(phase_name(Phase::Stopping)),
        Uncommitted::Starting => Some(phase_name(Phase::Starting)),
        Uncommitted::StopFailed | Uncommitted::Failed => Some("Failed"),
    }
}

fn verdict_alone(own: Uncommitted, led: bool) -> VerdictView {
    let (verdict, reason) = match own {
        Uncommitted::Stopped if led => (Verdict::Act, "was stopped here without a quorum"),
        Uncommitted::Stopped => (Verdict::Wait, "stopped here, because there is no quorum"),
        Uncommitted::Stopping => (Verdict::Act, "is stopped without a quorum"),
        Uncommitted::Starting => (Verdict::Act, "is restarted in place, without a quorum"),
        Uncommitted::StopFailed => (Verdict::Blocked, "its stop failed, and there is no quorum"),
        Uncommitted::Failed => (Verdict::Wait, "failed, and there is no quorum"),
    };
    let held_up = match own {
        Uncommitted::Stopped if !led => HeldUp::NoQuorum,
        Uncommitted::StopFailed | Uncommitted::Failed => HeldUp::Failure(reason.to_owned()),
        Uncommitted::Stopped | Uncommitted::Stopping | Uncommitted::Starting => HeldUp::ByItself,
    };
    VerdictView { held_up, ..VerdictView::new(verdict, reason) }
}

/// The planner's verdict. A blocked failure takes precedence. Without a verdict, the claim decides.
fn verdict(input: &Input<'_>, instance: &InstanceId, claim: Option<&Claim>, assigned: bool) -> VerdictView {
    let own = |verdict, reason: &str| VerdictView::new(verdict, reason);
    if let Some(failure) = claim.and_then(|claim| claim.failure.as_ref()).filter(|failure| failure.blocked) {
        let (what, next) = (format!("{} failed: {}", failure.action, failure.text), held_up::cleanup(instance));
        let told = VerdictView::new(Verdict::Blocked, format!("{what}; {next}"));
        return VerdictView { next: Some(next), held_up: HeldUp::Failure(what), ..told };
    }
    if let Some(verdict) = input.verdicts.get(instance) {
        return verdict.clone();
    }
    match claim {
        None if assigned => own(Verdict::Act, "to be started"),
        None => own(Verdict::Wait, "not placed"),
        Some(claim) if claim.phase == Phase::Running && claim.failure.is_none() => own(Verdict::Keep, "running"),
        Some(_) => own(Verdict::Act, "on its way"),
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
pub fn attempt(id: AttemptId, attempt: &Attempt) -> FencingView {
    let (outcome, error) = match &attempt.outcome {
        None => (AttemptOutcome::Open, None),
        Some(FenceOutcome::Off) => (AttemptOutcome::Off, None),
        Some(FenceOutcome::Failed(why)) => (AttemptOutcome::Failed, Some(why.clone())),
        Some(FenceOutcome::Unknown(why)) => (AttemptOutcome::Unknown, Some(why.clone())),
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
fn overrides(input: &Input<'_>, now_ms: u64) -> Vec<OverrideView> {
    let state = input.state;
    let late = now_ms.saturating_sub(agreed_now(state.now_ms, input.wall_ms));
    let view = |(id, found): (&hafen_model::OverrideId, &hafen_state::Override)| OverrideView {
        id: id.0,
        what: override_words(&found.kind),
        scope: found.scope.to_string(),
        by: found.by.clone(),
        reason: found.reason.clone(),
        since_ms: found.since_ms,
        expires_ms: found.expires_ms.map(|at| at.saturating_add(late)),
    };
    state.overrides.iter().map(view).collect()
}

/// A short name of an override, such as `drain` or `move to n2`.
pub fn override_words(kind: &OverrideKind) -> String {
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

fn override_state(kind: &OverrideKind) -> String {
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
        | OverrideKind::Suspend => override_words(kind),
    }
}

fn alarms(state: &State) -> Vec<AlarmView> {
    let view = |alarm: &Alarm| AlarmView {
        index: alarm.at.0,
        at_ms: alarm.at_ms,
        text: alarm.text.clone(),
        over: state.end_of_alarm(alarm),
    };
    state.alarms.iter().rev().take(ALARMS_SHOWN).map(view).collect()
}

fn groups(spec: Option<&Arc<Spec>>) -> Vec<GroupView> {
    let Some(spec) = spec else { return Vec::new() };
    let names: BTreeSet<&ResourceId> = spec.groups.keys().chain(spec.clones.keys()).collect();
    let members = |name| spec.primitives_of(name).into_iter().map(ToString::to_string).collect();
    names.into_iter().map(|name| GroupView { name: name.to_string(), members: members(name) }).collect()
}

fn alarm_line(state: &State, alarm: &Alarm) -> String {
    // An alarm with a known cause ends by itself.
    let next = alarm.cause.is_none() && state.feature_level >= SECTIONS_LEVEL;
    format!("alarm: {}{}", alarm.text, if next { ". Next: `hafen ack --all`, once you have seen it" } else { "" })
}

/// The devices that the fencing of any node uses.
fn devices(input: &Input<'_>, spec: Option<&Arc<Spec>>) -> Vec<DeviceView> {
    let Some(spec) = spec else { return Vec::new() };
    let used: BTreeSet<&DeviceId> = spec.nodes.values().flat_map(|node| node.fencing.iter().flatten()).collect();
    let view = |name: &DeviceId| {
        let failing = input.state.nodes.iter().filter_map(|(node, member)| {
            let bad = member.bad_devices.get(name)?;
            Some(DeviceFault { node: node.to_string(), since_ms: bad.since_ms, why: bad.why.clone() })
        });
        Some(DeviceView {
            name: name.to_string(),
            agent: spec.devices.get(name)?.agent.clone(),
            checked_ms: input.checked.get(name).map(|checked| checked.at_ms),
            failing: failing.collect(),
        })
    };
    used.into_iter().filter_map(view).collect()
}

/// All problems, the worst first.
fn problems(
    input: &Input<'_>,
    causes: &[crate::types::ProblemView],
    nodes: &[NodeView],
    resources: &[ResourceView],
    fencing: &[FencingView],
    now_ms: u64,
) -> Vec<String> {
    let mut found: Vec<String> = causes.iter().map(causes::line).collect();
    let booted = nodes.iter().filter(|node| has_rebooted(input, &node.name));
    found.extend(booted.map(|node| format!("{} has booted anew, and has not joined yet", node.name)));
    found.extend(unpromoted(input.state));
    found.extend(unable(input.state, resources));
    // A lost node has its own line, which covers its fencing, its devices and its links.
    let lost: BTreeSet<&str> =
        nodes.iter().filter(|node| causes::is_lost(node)).map(|node| node.name.as_str()).collect();
    if let Some(last) = fencing
        .first()
        .filter(|last| matches!(last.outcome, AttemptOutcome::Failed | AttemptOutcome::Unknown))
        .filter(|last| !lost.contains(last.node.as_str()))
    {
        found.push(format!("the last fencing of {} did not succeed", last.node));
    }
    let spec = spec_of(input.state);
    let is_needed = |device: &DeviceView| {
        let uses = |node: &hafen_model::Node| node.fencing.iter().flatten().any(|used| used.as_str() == device.name);
        let mut nodes = spec.into_iter().flat_map(|spec| &spec.nodes);
        nodes.any(|(name, node)| !lost.contains(name.as_str()) && uses(node))
    };
    for device in devices(input, spec).iter().filter(|device| !device.failing.is_empty() && is_needed(device)) {
        let nodes: Vec<&str> = device.failing.iter().map(|fault| fault.node.as_str()).collect();
        let why = device.failing.first().map_or("", |fault| fault.why.as_str());
        found.push(format!("fencing device {} cannot be used by {}: {why}", device.name, nodes.join(", ")));
    }
    let here = |node: &&NodeView| node.membership == MembershipView::Online && !lost.contains(node.name.as_str());
    for node in nodes.iter().filter(here) {
        let down: Vec<String> = node.links.iter().filter(|l| !l.up).map(|l| l.link.to_string()).collect();
        if !down.is_empty() {
            found.push(format!("link {} to {} is down", down.join(", "), node.name));
        }
    }
    let state = input.state;
    let counts =
        |alarm: &&Alarm| now_ms.saturating_sub(alarm.at_ms) < ALARM_DEGRADES_MS && state.end_of_alarm(alarm).is_none();
    found.extend(state.alarms.iter().rev().filter(counts).map(|alarm| alarm_line(state, alarm)));
    found.extend(rollout::problem(input.state));
    found.extend(input.conditions.iter().cloned());
    let mut told = BTreeSet::new();
    found.retain(|problem| told.insert(problem.clone()));
    found
}

/// The services of which copies run, and none is promoted.
fn unpromoted(state: &State) -> Vec<String> {
    let Some(spec) = spec_of(state) else { return Vec::new() };
    let promoted =
        |name: &ResourceId| state.claims_of(name).any(|(_, claim)| claim.role == hafen_model::Role::Promoted);
    let mut clones = spec.clones.iter().filter(|(_, clone)| clone.promotable.is_some());
    // Only then is it worth a plan.
    if clones.all(|(name, _)| spec.primitives_of(name).into_iter().all(promoted)) {
        return Vec::new();
    }
    let found = plan::unpromoted(spec, state, &plan::assign(spec, state));
    let lasting = found.iter().filter(|one| state.now_ms.saturating_sub(one.since_ms) >= PROMOTION_TAKES_MS);
    let line = |one: &plan::Unpromoted| {
        format!("{0} runs, but is promoted nowhere: {1}. Next: `hafen why {0}`", one.resource, one.why)
    };
    lasting.map(line).collect()
}

/// The nodes that could not take over a service that runs elsewhere. What does not run has its own line.
fn unable(state: &State, resources: &[ResourceView]) -> Vec<String> {
    let Some(spec) = spec_of(state) else { return Vec::new() };
    let lacks = |name: &ResourceId| {
        let of = |row: &&ResourceView| row.instance.split(':').next() == Some(name.as_str());
        resources.iter().filter(of).any(|row| row.phase.is_none() && row.verdict.verdict != Verdict::Keep)
    };
    let line = |one: &plan::Unable| {
        let plan::Unable { resource, node, why } = one;
        let Advice { what, command } = Advice::read(why);
        let what = if what.is_empty() { "it lacks what the agent needs" } else { what.trim_end_matches('.') };
        let what = what.replace("this node", node.as_str());
        let next = match command {
            Some(command) => format!("`{command}` on {node}"),
            None => format!("`hafen cleanup {resource}` after mending it"),
        };
        format!("{node} could not take over {resource}: {what}. Next: {next}")
    };
    plan::unable(spec, state).iter().filter(|one| !lacks(&one.resource)).map(line).collect()
}

fn health(input: &Input<'_>, problems: &[String], resources: &[ResourceView], fencing: &[FencingView]) -> Health {
    if input.leadership.leader.is_none() {
        return Health::NoQuorum;
    }
    if !problems.is_empty() {
        return Health::Degraded;
    }
    if input.state.target.is_none() {
        return Health::Unconfigured;
    }
    let busy = resources.iter().any(|row| row.verdict.verdict != Verdict::Keep);
    let open = fencing.iter().any(|attempt| attempt.outcome == AttemptOutcome::Open);
    if busy || open { Health::Converging } else { Health::Healthy }
}

fn summary(
    health: Health,
    problems: &[String],
    nodes: &[NodeView],
    resources: &[ResourceView],
    state: &State,
) -> String {
    let online = nodes.iter().filter(|node| node.membership == MembershipView::Online).count();
    let running = resources.iter().filter(|row| row.phase.as_deref() == Some("Running")).count();
    let count = |n: usize, word: &str| format!("{n} {word}{}", if n == 1 { "" } else { "s" });
    let mut line = match health {
        Health::Healthy => format!("healthy: {} online, {} running", count(online, "node"), count(running, "resource")),
        Health::Converging => {
            let busy = resources.iter().filter(|row| row.verdict.verdict != Verdict::Keep).count();
            format!("converging: {} on the way", count(busy, "resource"))
        }
        Health::Unconfigured => "no manifests yet: push them to this node's repository".to_owned(),
        Health::Degraded => match problems {
            [] => "degraded".to_owned(),
            [only] => format!("degraded: {only}"),
            [first, rest @ ..] => format!("degraded: {first} (and {} more)", rest.len()),
        },
        Health::NoQuorum => {
            let why = causes::no_quorum(nodes);
            format!("no quorum: {}", why.as_deref().unwrap_or("no leader is known, nothing can be decided"))
        }
    };
    if !state.overrides.is_empty() {
        line += &format!(" [{}]", count(state.overrides.len(), "override"));
    }
    line
}

#[cfg(test)]
mod tests;
