//! Tests statuses of constructed states.

use super::*;
use crate::report::overview::overview;
use crate::report::problems::ALARM_DEGRADES_HEALTH_FOR_MS;
use crate::report::verdicts;
use crate::types::{Health, LevelView, NodeLoss, ProblemKind, TrustView, Verdict};
use hafen_model::{
    ActionKind, AttemptId, BootId, Digest, Epoch, ExecStatus, FencingAction, Incarnation, InstanceDefinition, LogIndex,
    Reason, Revision, Role, Strength,
};
use hafen_plan as plan;
use hafen_plan::InstanceVerdict::{Act, Blocked, Keep, Wait};
use hafen_state::testing::TestCluster;
use hafen_state::{
    Alarm, Claim, ClaimFailure, FailureKind, FenceAttempt, FenceOutcome, FencingLevelVerificationKey, NodeState,
    Override, OverrideKind, OverrideScope, Phase, PowerOnAfterFenceState,
};
use std::sync::Arc;

const NOW_MS: u64 = 100 * 3600 * 1000;

fn member(membership: Membership) -> NodeState {
    NodeState {
        membership,
        joined_at: LogIndex(1),
        port: 7443,
        version: "0.1.0".into(),
        feature_level: 1,
        listed: true,
        ..NodeState::new(&Incarnation { boot: BootId::new("boot-1"), counter: 1 })
    }
}

fn claim(phase: Phase) -> Claim {
    Claim {
        incarnation: Incarnation::default(),
        epoch: Epoch(1),
        definition: Digest::default(),
        phase,
        role: Role::Started,
        granted_at: LogIndex(1),
        changed_at: LogIndex(1),
        since_ms: 0,
        after: Vec::new(),
        found_by_probe: false,
        failure: None,
    }
}

fn key(instance: &str, node: &str) -> ClaimKey {
    ClaimKey { instance: instance.parse().unwrap(), node: node.into() }
}

/// n1 and n2 are online, and db runs on n1.
fn state() -> State {
    let target = Target {
        revision: Revision::new("a".repeat(40)),
        spec: Digest::default(),
        accepted_at: LogIndex(1),
        accepted_ms: 0,
        by: "anna".into(),
    };
    let online = |name: &str| (NodeId::new(name), member(Membership::Online));
    State {
        target: Some(target),
        now_ms: NOW_MS,
        nodes: BTreeMap::from([online("n1"), online("n2")]),
        claims: BTreeMap::from([(key("db", "n1"), claim(Phase::Running))]),
        ..State::default()
    }
}

struct StatusContext {
    leader: Option<&'static str>,
    verdicts: Vec<(&'static str, plan::InstanceVerdict)>,
    links: Vec<LinkView>,
    boots: BTreeMap<NodeId, BootId>,
    conditions: Vec<String>,
    device_checks: BTreeMap<DeviceId, DeviceCheckResult>,
    unreplicated_state: UnreplicatedLocalState,
}

const DEFAULT_CONTEXT: StatusContext = StatusContext {
    leader: Some("n1"),
    verdicts: vec![],
    links: vec![],
    conditions: vec![],
    boots: BTreeMap::new(),
    device_checks: BTreeMap::new(),
    unreplicated_state: UnreplicatedLocalState { log_stalled_since_ms: None, uncommitted: BTreeMap::new() },
};

fn status_of(state: &State, context: StatusContext) -> StatusView {
    let verdict = |(instance, verdict): (&str, plan::InstanceVerdict)| {
        let instance: InstanceId = instance.parse().unwrap();
        (instance.clone(), verdicts::verdict_view(&instance, &verdict))
    };
    let verdicts = context.verdicts.iter().cloned().map(verdict).collect();
    status_with_verdicts(state, &verdicts, context)
}

/// The status with the verdicts that the planner gives for this state.
fn planned_status(world: &TestCluster, context: StatusContext) -> StatusView {
    let mut state = State { target: state().target, ..world.state.clone() };
    state.specs.insert(Digest::default(), Arc::new(world.spec.clone()));
    let verdicts = verdicts::verdict_views(&world.spec, &state, &plan::order(&world.spec, &state));
    status_with_verdicts(&state, &verdicts, context)
}

fn status_with_verdicts(
    state: &State,
    verdicts: &BTreeMap<InstanceId, VerdictView>,
    context: StatusContext,
) -> StatusView {
    status_view(&StatusInput {
        state,
        leadership: &Leadership { leader: context.leader.map(Into::into), ..Leadership::default() },
        node: &"n1".into(),
        links: &context.links,
        boots: &context.boots,
        verdicts,
        conditions: &context.conditions,
        device_checks: &context.device_checks,
        unreplicated_state: &context.unreplicated_state,
        wall_ms: 0,
        signature: None,
    })
}

#[test]
fn a_cluster_with_everything_running_is_healthy() {
    let actual = status_of(&state(), DEFAULT_CONTEXT);
    assert_eq!((actual.health, actual.problems.len()), (Health::Healthy, 0), "{:?}", actual.problems);
    assert_eq!(actual.summary, "healthy: 2 nodes online, 1 resource running");
}

#[test]
fn a_claim_from_a_previous_boot_degrades_the_status() {
    let status_with_boot = |boot: &str| {
        status_of(&state(), StatusContext { boots: [("n1".into(), boot.into())].into(), ..DEFAULT_CONTEXT })
    };
    assert_eq!(status_with_boot("boot-1").health, Health::Healthy);
    let actual = status_with_boot("boot-2");
    assert_eq!(actual.summary, "degraded: n1 has booted anew, and has not joined yet");
    assert_eq!(actual.resources[0].verdict.verdict, Verdict::Act);
    assert!(actual.resources[0].last_known_ms.is_some());
}

#[test]
fn without_a_leader_the_health_is_no_quorum() {
    let mut lost = state();
    lost.nodes.insert("n2".into(), member(Membership::Suspect));
    let actual = status_of(&lost, StatusContext { leader: None, ..DEFAULT_CONTEXT });
    assert_eq!(actual.health, Health::NoQuorum);
    assert!(actual.summary.starts_with("no quorum"), "{}", actual.summary);
}

#[test]
fn without_a_leader_local_phases_are_current_and_remote_ones_are_marked_stale() {
    let mut lost = state();
    for (instance, node) in [("web", "n1"), ("log", "n1"), ("mail", "n2")] {
        lost.claims.insert(key(instance, node), claim(Phase::Running));
    }
    let uncommitted =
        [(key("db", "n1"), UncommittedInstancePhase::Stopped), (key("web", "n1"), UncommittedInstancePhase::Stopping)]
            .into();
    let unreplicated_state = || UnreplicatedLocalState {
        log_stalled_since_ms: Some(NOW_MS - 12_000),
        uncommitted: BTreeMap::clone(&uncommitted),
    };
    let heard = LinkView { node: "n2".into(), link: 0, address: "192.0.2.2".into(), up: true, last_heard_ms: Some(9) };
    let actual = status_of(
        &lost,
        StatusContext { leader: None, links: vec![heard], unreplicated_state: unreplicated_state(), ..DEFAULT_CONTEXT },
    );
    let row = |name: &str| actual.resources.iter().find(|row| row.instance == name).unwrap();
    let phases = ["db", "web", "log", "mail"].map(|name| (row(name).phase.as_deref(), row(name).last_known_ms));
    let old = Some(NOW_MS - 12_000);
    assert_eq!(phases, [(None, None), (Some("Stopping"), None), (Some("Running"), None), (Some("Running"), old)]);
    assert_eq!(row("db").verdict.reason, "stopped here, because there is no quorum");
    assert_eq!(actual.problems, Vec::<String>::new(), "the first line says it");
}

#[test]
fn a_spare_node_without_the_agent_is_reported_with_the_next_command() {
    let mut world = hafen_state::testing::TestCluster::new(&["n1", "n2", "n3"]);
    world.add_resources(&["db", "web"]).add_running(&["db@n1", "web@n1"]).probe_all();
    for (resource, node) in [("db", "n2"), ("web", "n3")] {
        world.set_probe(resource, node, hafen_model::MonitorResult::NotInstalled);
    }
    let mut probe_texts =
        ["agent `pgsql` is not on this node", "unit web is enabled at boot: run `systemctl disable web` on this node"]
            .into_iter();
    for probe in
        world.state.probes.values_mut().filter(|probe| probe.reading == hafen_model::MonitorResult::NotInstalled)
    {
        probe.text = probe_texts.next().unwrap().into();
    }
    let mut state = State { target: super::tests::state().target, ..world.state.clone() };
    state.specs.insert(Digest::default(), Arc::new(world.spec.clone()));
    let problems = status_of(&state, DEFAULT_CONTEXT).problems;
    let assert_problem = |line: &str| assert!(problems.iter().any(|problem| problem == line), "{problems:#?}");
    assert_problem("n2 could not take over db: agent `pgsql` is not on n2. Next: `hafen cleanup db` after mending it");
    assert_problem("n3 could not take over web: unit web is enabled at boot. Next: `systemctl disable web` on n3");
}

#[test]
fn a_clone_without_a_promoted_instance_is_a_problem_after_a_minute() {
    let mut world = hafen_state::testing::TestCluster::new(&["n1", "n2"]);
    world.add_resources(&["db"]).add_clone("dbs", "db").promotable =
        Some(hafen_model::Promotable { max: 1, per_node: 1 });
    world.add_running(&["db:0@n1", "db:1@n2"]);
    let mut state = State { target: super::tests::state().target, now_ms: 59_000, ..world.state.clone() };
    state.specs.insert(Digest::default(), Arc::new(world.spec.clone()));
    let has_problem = |state: &State| {
        let problems = status_of(state, DEFAULT_CONTEXT).detected_problems;
        problems.iter().any(|problem| matches!(problem.kind, ProblemKind::NotPromoted { .. }))
    };
    assert!(!has_problem(&state), "its agent may still be looking");
    state.now_ms = 60_000;
    assert!(has_problem(&state));
}

#[test]
fn before_the_first_push_the_summary_asks_for_a_push() {
    let actual = status_of(&State { target: None, claims: BTreeMap::new(), ..state() }, DEFAULT_CONTEXT);
    assert_eq!(actual.health, Health::Unconfigured);
    assert!(actual.summary.contains("push"), "{}", actual.summary);
}

#[test]
fn rows_are_sorted_blocked_then_waiting_then_acting() {
    let mut busy = state();
    for name in ["b-acts", "a-keeps", "c-blocked"] {
        busy.claims.insert(key(name, "n1"), claim(Phase::Running));
    }
    let verdicts = vec![
        ("db", Keep),
        ("a-keeps", Keep),
        ("b-acts", Act),
        ("c-blocked", Blocked(Reason::Unmanaged)),
        ("d-nowhere", Wait(Reason::NoTicket { ticket: "site".into() })),
    ];
    let actual = status_of(&busy, StatusContext { verdicts, ..DEFAULT_CONTEXT });
    let order: Vec<&str> = actual.resources.iter().map(|row| row.instance.as_str()).collect();
    assert_eq!(order, ["c-blocked", "d-nowhere", "b-acts", "a-keeps", "db"]);
    let blocked = "c-blocked is blocked: unmanaged or in maintenance. Next: `hafen why c-blocked`";
    let waits = "d-nowhere does not run: this site does not hold the ticket site. Next: `hafen why d-nowhere`";
    assert_eq!(actual.problems, [blocked, waits]);
    assert_eq!(actual.summary, format!("degraded: {blocked} (and 1 more)"));
}

#[test]
fn a_failure_line_has_the_agent_message_and_the_waiting_services() {
    let mut world = TestCluster::new(&["n1", "n2"]);
    world.add_resources(&["fs", "ip", "db"]).colocate("ip", "fs", Strength::Required, 0);
    world.add_order("ip", "db");
    for node in ["n1", "n2"] {
        let record = world.add_history(&format!("fs@{node}"), 3);
        record.last_failure = format!("start of fs@{node} failed: Couldn't mount device [/dev/sdb1] as /srv");
    }
    let actual = planned_status(&world, DEFAULT_CONTEXT);
    let line = "start of fs on n1 and n2 failed: Couldn't mount device [/dev/sdb1] as /srv; db and ip wait for it. \
                Next: `hafen output fs`";
    assert_eq!(actual.problems[0], line);
    assert!(actual.summary.starts_with(&format!("degraded: {line}")), "{}", actual.summary);
}

/// `State::apply` writes the texts of failures, and `causes` splits them.
#[test]
fn the_stored_text_of_a_failure_is_understood() {
    let mut world = TestCluster::new(&["n1"]);
    world.add_resources(&["db"]).add_claim("db@n1", Phase::Starting, Role::Started);
    let claim = &world.state.claims[&key("db", "n1")];
    let report = hafen_state::OperationReport {
        key: key("db", "n1"),
        epoch: claim.epoch,
        incarnation: claim.incarnation.clone(),
        action: ActionKind::Start,
        status: ExecStatus::Exited(1),
        reading: None,
        began: world.state.index,
        duration_ms: 5,
        text: "no such device".into(),
    };
    let entry = hafen_state::Entry { at_ms: 0, commands: vec![hafen_state::Command::Report(report)] };
    let (answers, _) = world.state.apply(LogIndex(world.state.index.0 + 1), &entry);
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    let text = &world.state.history[&key("db", "n1")].last_failure;
    let failure = hafen_model::compat::FailureText::parse(text, &key("db", "n1")).unwrap();
    assert_eq!((failure.action, failure.outcome), (hafen_model::ActionKind::Start, "failed: no such device"));
}

#[test]
fn a_resource_that_only_a_drained_node_may_run_suggests_undrain() {
    let mut world = TestCluster::new(&["n1", "n2"]);
    world.add_resources(&["ip", "db"]).add_group("g", &["ip", "db"]).add_location("g", "n1", Strength::Required, 0);
    world.drain("n1");
    let problem = |world: &TestCluster| planned_status(world, DEFAULT_CONTEXT).problems[0].clone();
    let line = problem(&world);
    assert!(line.starts_with("ip is blocked: no node may run it: n1 is drained by root"), "{line}");
    assert!(line.ends_with("; db waits for it. Next: `hafen undrain n1`"), "{line}");
    world.add_location("g", "n1", Strength::Forbidden, 0);
    let line = problem(&world);
    assert!(line.ends_with("Next: `hafen why ip`"), "an undrain would not help: {line}");
}

#[test]
fn a_dead_node_is_one_line_whatever_it_ran() {
    let mut lost = state();
    lost.nodes.insert("n2".into(), member(Membership::Suspect));
    lost.claims.insert(key("web", "n2"), claim(Phase::Running));
    let link = |link| LinkView { node: "n2".into(), link, address: "a".into(), up: false, last_heard_ms: Some(9000) };
    let problems = |leader, verdict| {
        let after = Reason::After { instance: "web".parse().unwrap(), role: None };
        let verdicts = vec![("db", Keep), ("web", verdict), ("app", Wait(after))];
        let actual =
            status_of(&lost, StatusContext { leader, verdicts, links: vec![link(0), link(1)], ..DEFAULT_CONTEXT });
        (actual.problems, actual.summary)
    };
    let (fenced, _) = problems(Some("n1"), Wait(Reason::Fencing { node: "n2".into() }));
    assert_eq!(fenced, ["n2 is not heard; app and web wait for it. Next: `hafen events`"]);
    let unproven = Reason::NotProvenOff { node: "n2".into(), why: "it has no fencing device".into() };
    let (stuck, _) = problems(Some("n1"), Blocked(unproven));
    let confirm = "Next: `hafen fence confirm n2 --reason 'unplugged it'`, if it is off";
    let description = "n2 is not heard and is not proven off: it has no fencing device";
    assert_eq!(stuck, [format!("{description}; app and web wait for it. {confirm}")]);
    let (_, summary) = problems(None, Keep);
    assert!(summary.starts_with("no quorum: n2 is not heard, nothing can be decided. Next: "), "{summary}");
}

/// The log counts the node as online for some time, but nobody listens for it any more.
#[test]
fn a_node_that_a_recovery_left_behind_is_not_shown_as_heard() {
    let mut recovered = state();
    for node in ["n1", "n2"] {
        recovered.admitted.insert(node.into(), hafen_state::AdmittedNode { addresses: Vec::new(), port: 7443 });
    }
    recovered.generation = 1;
    assert_eq!(status_of(&recovered, DEFAULT_CONTEXT).health, Health::Healthy, "n2 has joined since");
    recovered.admitted.remove(&NodeId::new("n2"));
    let actual = status_of(&recovered, DEFAULT_CONTEXT);
    assert_eq!(actual.summary, "degraded: n2 was not heard since the recovery. Next: `hafen status -w`");
    let notes = |index: usize| (actual.nodes[index].left_behind, actual.nodes[index].notes.join(", "));
    assert_eq!(notes(0), (false, String::new()));
    assert_eq!(notes(1), (true, "left behind by `hafen recover`, not heard since".into()));
    assert!(actual.nodes[1].last_known_ms.is_some());
}

#[test]
fn a_blocked_claim_takes_precedence_over_the_planner_verdict() {
    let mut failed = state();
    let failure = ClaimFailure {
        action: ActionKind::Stop,
        kind: FailureKind::TimedOut,
        at_ms: 0,
        text: "timed out after 20s".into(),
        blocked: true,
        fence: false,
    };
    failed.claims.get_mut(&key("db", "n1")).unwrap().failure = Some(failure);
    let actual = status_of(&failed, StatusContext { verdicts: vec![("db", Keep)], ..DEFAULT_CONTEXT });
    assert_eq!(actual.resources[0].verdict.verdict, Verdict::Blocked);
    assert_eq!(actual.resources[0].blocked_by.as_deref(), Some("stop failed: timed out after 20s"));
    assert!(actual.resources[0].verdict.reason.contains("hafen cleanup db"), "{:?}", actual.resources[0]);
    assert_eq!(actual.health, Health::Degraded);
}

#[test]
fn a_pending_action_is_converging_and_not_degraded() {
    let mut moving = state();
    moving.claims.insert(key("db", "n1"), claim(Phase::Stopping));
    let actual = status_of(&moving, StatusContext { verdicts: vec![("db", Act)], ..DEFAULT_CONTEXT });
    assert_eq!((actual.health, actual.summary.as_str()), (Health::Converging, "converging: 1 resource on the way"));
}

#[test]
fn lost_nodes_links_and_conditions_degrade() {
    let mut lost = state();
    lost.nodes.insert("n3".into(), member(Membership::Fenced));
    let link = |link, up| LinkView { node: "n2".into(), link, address: "192.0.2.2".into(), up, last_heard_ms: Some(9) };
    let conditions = vec!["fencing level 1 of n1 was never tested".to_owned()];
    let actual =
        status_of(&lost, StatusContext { links: vec![link(0, true), link(1, false)], conditions, ..DEFAULT_CONTEXT });
    assert_eq!(
        actual.problems,
        [
            "n3 was fenced and is not back. Next: `hafen events`",
            "link 1 to n2 is down",
            "fencing level 1 of n1 was never tested"
        ]
    );
}

#[test]
fn resources_on_an_unheard_node_are_marked_stale() {
    let mut lost = state();
    lost.claims.insert(key("web", "n2"), claim(Phase::Running));
    let link = |up, last_heard_ms| LinkView { node: "n2".into(), link: 0, address: "a".into(), up, last_heard_ms };
    let last_known_ms = |link| {
        let actual = status_of(&lost, StatusContext { links: vec![link], ..DEFAULT_CONTEXT });
        let row = |name: &str| actual.resources.iter().find(|row| row.instance == name).unwrap().last_known_ms;
        assert_eq!((actual.nodes[0].last_known_ms, row("db")), (None, None), "n1 hears itself");
        assert_eq!(actual.nodes[1].last_known_ms, row("web"));
        row("web")
    };
    assert_eq!(last_known_ms(link(true, Some(40))), None);
    assert_eq!(last_known_ms(link(false, Some(12_000))), Some(NOW_MS - 12_000));
    assert_eq!(last_known_ms(link(true, None)), Some(0), "n1 has just begun to listen: the log's last word counts");
}

#[test]
fn a_left_node_is_no_problem() {
    let mut left = state();
    left.nodes.insert("n2".into(), member(Membership::Left));
    assert_eq!(status_of(&left, DEFAULT_CONTEXT).health, Health::Healthy);
}

#[test]
fn an_alarm_degrades_for_a_day() {
    let mut alarmed = state();
    let alarm = |at_ms| Alarm::new(LogIndex(1), at_ms, "a burnt boot is heard".into());
    alarmed.alarms = vec![alarm(NOW_MS - ALARM_DEGRADES_HEALTH_FOR_MS)];
    assert_eq!(status_of(&alarmed, DEFAULT_CONTEXT).health, Health::Healthy);
    alarmed.alarms.push(alarm(NOW_MS - ALARM_DEGRADES_HEALTH_FOR_MS + 1));
    let actual = status_of(&alarmed, DEFAULT_CONTEXT);
    assert_eq!((actual.health, actual.alarms.len()), (Health::Degraded, 2));
    alarmed.alarms[1].acknowledged_by = Some("ann".into());
    let actual = status_of(&alarmed, DEFAULT_CONTEXT);
    assert_eq!((actual.health, actual.alarms.len()), (Health::Healthy, 2));
    assert_eq!(actual.alarms[0].over.as_deref(), Some("acknowledged by ann"));
}

#[test]
fn a_failed_attempt_degrades_until_one_succeeds() {
    let mut fenced = state();
    let attempt = |outcome| FenceAttempt {
        node: "n3".into(),
        boot: BootId::new("b"),
        level: 0,
        devices: vec!["ipmi".into()],
        executor: Incarnation::default(),
        executor_node: "n1".into(),
        action: FencingAction::Off,
        started_ms: 1,
        deadline_ms: 2,
        reason: "not heard".into(),
        outcome,
        ended_ms: 2,
        switch_on: PowerOnAfterFenceState::NotWanted,
    };
    fenced.attempts.insert(AttemptId(1), attempt(Some(FenceOutcome::Failed("timeout".into()))));
    let actual = status_of(&fenced, DEFAULT_CONTEXT);
    assert_eq!((actual.health, actual.fencing[0].level), (Health::Degraded, 1));
    fenced.attempts.insert(AttemptId(2), attempt(None));
    let actual = status_of(&fenced, DEFAULT_CONTEXT);
    assert_eq!((actual.health, actual.fencing[0].ended_ms), (Health::Converging, None), "an open attempt is work");
    fenced.attempts.insert(AttemptId(2), attempt(Some(FenceOutcome::Off)));
    assert_eq!(status_of(&fenced, DEFAULT_CONTEXT).health, Health::Healthy);
}

#[test]
fn overrides_are_shown_as_drift_at_the_node_and_in_the_verdict() {
    let mut drained = state();
    let drain = Override {
        scope: OverrideScope::Node("n2".into()),
        kind: OverrideKind::Drain,
        by: "anna".into(),
        reason: "disk".into(),
        since_ms: 5,
        expires_ms: Some(9),
    };
    drained.overrides.insert(hafen_model::OverrideId(3), drain);
    let actual = status_of(&drained, DEFAULT_CONTEXT);
    assert_eq!(actual.nodes[1].notes, ["drained"]);
    assert_eq!((actual.health, actual.overrides[0].expires_ms), (Health::Healthy, Some(9)));
    assert!(actual.summary.ends_with("[1 override]"), "{}", actual.summary);
}

#[test]
fn override_expiry_is_shown_by_the_clock_of_the_answering_node() {
    let mut state = state();
    state.now_ms = 1_000_000;
    let drain = Override {
        scope: OverrideScope::Node("n2".into()),
        kind: OverrideKind::Drain,
        by: "anna".into(),
        reason: String::new(),
        since_ms: 5,
        expires_ms: Some(1_600_000),
    };
    state.overrides.insert(hafen_model::OverrideId(3), drain);
    let remaining_ms = |wall_ms| {
        let (leadership, node) = (Leadership { leader: Some("n1".into()), ..Leadership::default() }, "n1".into());
        let (verdicts, device_checks) = (BTreeMap::new(), BTreeMap::new());
        let actual = status_view(&StatusInput {
            boots: &BTreeMap::new(),
            state: &state,
            leadership: &leadership,
            node: &node,
            links: &[],
            verdicts: &verdicts,
            conditions: &[],
            device_checks: &device_checks,
            unreplicated_state: &UnreplicatedLocalState::default(),
            wall_ms,
            signature: None,
        });
        actual.overrides[0].expires_ms.unwrap() - actual.now_ms
    };
    assert_eq!(remaining_ms(1_020_000), 580_000, "the last tick was 20 s ago");
    assert_eq!(remaining_ms(30 * 24 * 3_600_000), 600_000, "the clocks were corrected since");
    assert_eq!(remaining_ms(7), 600_000, "this node's clock is behind");
}

#[test]
fn a_suspect_that_is_heard_is_not_called_silent() {
    let mut lost = state();
    let mut suspect = member(Membership::Suspect);
    let (boot, reason) = (BootId::new("b"), "its port is closed".to_owned());
    suspect.suspicion = Some(hafen_state::Suspicion { number: 1, boot, since_ms: 0, reason });
    lost.nodes.insert("n2".into(), suspect);
    let link = |up| LinkView { node: "n2".into(), link: 0, address: "192.0.2.2".into(), up, last_heard_ms: Some(9) };
    let first = |up| status_of(&lost, StatusContext { links: vec![link(up)], ..DEFAULT_CONTEXT }).problems[0].clone();
    assert_eq!(first(true), "n2 is suspect: its port is closed. Next: `hafen events`");
    assert_eq!(first(false), "n2 is not heard. Next: `hafen events`");
}

#[test]
fn the_agent_of_a_claim_is_the_one_it_pins() {
    let mut pinned = state();
    let spec = hafen_manifest::load(
        &[hafen_manifest::SourceFile {
            path: "a.yaml".into(),
            bytes: b"apiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata: { name: c }\nspec: {}\n---\n\
                apiVersion: hafen/v1alpha1\nkind: Node\nmetadata: { name: n1 }\nspec: { addresses: [192.0.2.1] }\n---\n\
                apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: { name: db }\nspec: { agent: ocf:heartbeat:Dummy }\n"
                .to_vec(),
        }],
        &hafen_model::AgentCatalogue::default(),
    );
    let spec = spec.spec.unwrap_or_else(|| panic!("{:?}", spec.diagnostics));
    let resource = spec.resources.values().next().unwrap().clone();
    pinned.definitions.insert(Digest::default(), Arc::new(InstanceDefinition { resource, clone: None }));
    pinned.specs.insert(Digest::default(), Arc::new(spec));
    let actual = status_of(&pinned, DEFAULT_CONTEXT);
    assert_eq!(actual.resources[0].agent.as_deref(), Some("ocf:heartbeat:Dummy"));
    assert_eq!(actual.cluster.as_deref(), Some("c"));
    assert!(actual.nodes[1].notes[0].starts_with("unlisted"), "{:?}", actual.nodes[1].notes);
}

#[test]
fn an_unusable_device_degrades_and_shows_its_last_check() {
    let mut world = hafen_state::testing::TestCluster::new(&["n1", "n2"]);
    let bad = hafen_state::UnusableDevice { since_ms: NOW_MS - 5_000, reason: "no answer".into() };
    world.state.nodes.get_mut("n2").unwrap().bad_devices.insert("pdu-n1".into(), bad);
    world.state.specs.insert(Digest::default(), Arc::new(world.spec.clone()));
    let state = State { target: state().target, now_ms: NOW_MS, ..world.state };
    let device_checks =
        BTreeMap::from([(DeviceId::new("pdu-n2"), DeviceCheckResult { at_ms: NOW_MS - 60_000, error: None })]);
    let actual = status_of(&state, StatusContext { device_checks, ..DEFAULT_CONTEXT });
    assert_eq!(actual.health, Health::Degraded);
    assert_eq!(actual.problems, ["fencing device pdu-n1 cannot be used by n2: no answer"]);
    let [n1, n2] = actual.devices.as_slice() else { panic!("{:?}", actual.devices) };
    assert_eq!((n1.failing[0].node.as_str(), n1.checked_ms), ("n2", None));
    assert_eq!((n2.failing.len(), n2.checked_ms), (0, Some(NOW_MS - 60_000)));
}

#[test]
fn fencing_levels_show_their_trust_and_a_quarantined_node_has_a_note() {
    let mut world = hafen_state::testing::TestCluster::new(&["n1", "n2"]);
    world.sync_node_manifest("n2");
    let mut state = world.state.clone();
    let spec = Digest::default();
    state.specs.insert(spec, Arc::new(world.spec.clone()));
    let (revision, by) = (Revision::new("a".repeat(40)), "anna".to_owned());
    state.target = Some(Target { revision, spec, accepted_at: LogIndex(1), accepted_ms: 0, by });
    let level = |state: &State| status_of(state, DEFAULT_CONTEXT).nodes[1].fencing.clone();
    let untested = LevelView { level: 1, devices: vec!["pdu-n2".into()], trust: None };
    assert_eq!(level(&state), [untested]);
    let digest = State::fencing_level_digest(&state.nodes["n2"], 0).unwrap();
    let trust = hafen_state::FencingLevelVerification { by: "ann".into(), reason: "unplugged it".into(), at_ms: 7 };
    state.trust.insert(FencingLevelVerificationKey { node: "n2".into(), level: 0, digest }, trust);
    let expected = TrustView { by: "ann".into(), reason: "unplugged it".into(), at_ms: 7 };
    assert_eq!(level(&state)[0].trust, Some(expected));

    let max_fences = world.spec.cluster.fencing.max_fences as usize;
    let fenced = state.nodes.get_mut("n2").unwrap();
    fenced.membership = Membership::Fenced;
    fenced.fence_times_ms = vec![world.state.now_ms; max_fences];
    let notes = |state: &State| status_of(state, DEFAULT_CONTEXT).nodes[1].notes.join("; ");
    assert!(!notes(&state).contains("quarantined"), "{}", notes(&state));
    state.nodes.get_mut("n2").unwrap().fence_times_ms.push(world.state.now_ms);
    assert!(notes(&state).contains("quarantined: fenced"), "{}", notes(&state));
}

#[test]
fn the_overview_offers_to_confirm_only_a_node_that_nothing_proves_off() {
    let mut lost = state();
    lost.nodes.insert("n2".into(), member(Membership::Suspect));
    lost.claims.insert(key("web", "n2"), claim(Phase::Running));
    let status_with = |verdict| status_of(&lost, StatusContext { verdicts: vec![("web", verdict)], ..DEFAULT_CONTEXT });
    let commands = |status: &StatusView| -> Vec<String> {
        overview(&lost, status, &|_| Some(Vec::new())).steps.into_iter().map(|step| step.command).collect()
    };

    let fencing = status_with(Wait(Reason::Fencing { node: "n2".into() }));
    let not_heard = ProblemKind::NodeLost { node: "n2".into(), loss: NodeLoss::NotHeard };
    assert_eq!(fencing.detected_problems[0].kind, not_heard);
    assert_eq!(fencing.detected_problems[0].waiting, ["web"]);
    assert_eq!(commands(&fencing), [] as [&str; 0]);

    let unproven = status_with(Blocked(Reason::NotProvenOff { node: "n2".into(), why: "no device".into() }));
    assert!(unproven.detected_problems[0].kind.needs_fence_confirmation());
    assert_eq!(commands(&unproven), ["hafen fence confirm n2 --reason 'unplugged it'"]);
}

#[test]
fn the_overview_offers_to_acknowledge_a_repeated_alarm_once() {
    let mut alarmed = state();
    alarmed.alarms = vec![Alarm::new(LogIndex(1), NOW_MS, "db ran twice: on n1 and n2".into()); 2];
    let view = overview(&alarmed, &status_of(&alarmed, DEFAULT_CONTEXT), &|_| Some(Vec::new()));
    assert_eq!(view.problems.len(), 1);
    assert_eq!(view.steps[0].operation, Some(crate::types::Operation::Acknowledge { about: None }));
    expect_test::expect!["Take care: db ran twice"].assert_eq(&view.verdict);
}
