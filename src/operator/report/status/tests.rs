//! Tests statuses of constructed states.

use super::*;
use crate::report::overview::overview;
use crate::report::problems::ALARM_DEGRADES_HEALTH_FOR_MS;
use crate::report::verdicts;
use crate::testing::{MEMBER_BOOT, claim, db_on_n1, drain_override, member, state_with_target};
use crate::types::{
    FenceKind, FenceRequest, Health, LevelView, LinkView, ProblemKind, TrustView, Verdict, VerdictView,
};
use expect_test::expect;
use hafen_model::{
    ActionKind, AttemptId, BootId, DeviceId, Digest, InstanceDefinition, InstanceId, LogIndex, NodeId, Reason,
};
use hafen_plan as plan;
use hafen_plan::InstanceVerdict::{Act, Blocked, Keep, Wait};
use hafen_state::node_local::{DeviceCheckResult, UncommittedInstancePhase};
use hafen_state::port::Leadership;
use hafen_state::testing::{TestCluster, claim_key};
use hafen_state::{
    Alarm, ClaimFailure, FailureKind, FenceOutcome, FencingLevelVerificationKey, Membership, Phase,
    PowerOnAfterFenceState,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) const NOW_MS: u64 = 100 * 3600 * 1000;

/// n1 and n2 are online, and db runs on n1.
pub(crate) fn healthy_state() -> State {
    State { now_ms: NOW_MS, ..db_on_n1(Membership::Online) }
}

/// The inputs of a status that do not come from the state.
pub(crate) struct StatusContext {
    pub leader: Option<&'static str>,
    pub voters: &'static [&'static str],
    pub verdicts: Vec<(&'static str, plan::InstanceVerdict)>,
    pub links: Vec<LinkView>,
    pub boots: BTreeMap<NodeId, BootId>,
    pub conditions: Vec<ProblemKind>,
    pub device_checks: BTreeMap<DeviceId, DeviceCheckResult>,
    pub unreplicated_state: UnreplicatedLocalState,
    pub wall_ms: u64,
}

pub(crate) const DEFAULT_CONTEXT: StatusContext = StatusContext {
    leader: Some("n1"),
    voters: &[],
    verdicts: vec![],
    links: vec![],
    conditions: vec![],
    boots: BTreeMap::new(),
    device_checks: BTreeMap::new(),
    unreplicated_state: UnreplicatedLocalState {
        are_both_alone: false,
        refusing_peer: None,
        tie_obstacle: None,
        log_stalled_since_ms: None,
        uncommitted: BTreeMap::new(),
        lags: Vec::new(),
        is_excluded: false,
        heard_by_peers: BTreeSet::new(),
        cuts_between_peers: BTreeSet::new(),
    },
    wall_ms: 0,
};

pub(crate) fn link_to_n2(link: u32, up: bool, last_heard_ms: Option<u64>) -> LinkView {
    LinkView { node: "n2".into(), link, address: "192.0.2.2".into(), up, last_heard_ms, tcp: None }
}

pub(crate) fn status_of(state: &State, context: StatusContext) -> StatusView {
    let to_verdict_view = |(instance, verdict): (&str, plan::InstanceVerdict)| {
        let instance: InstanceId = instance.parse().unwrap();
        (instance.clone(), verdicts::verdict_view(&instance, &verdict))
    };
    let verdicts = context.verdicts.iter().cloned().map(to_verdict_view).collect();
    status_with_verdicts(state, &verdicts, context)
}

/// The status with the verdicts that the planner gives for this state.
pub(crate) fn planned_status(cluster: &TestCluster, context: StatusContext) -> StatusView {
    let state = state_with_target(cluster);
    let verdicts = verdicts::verdict_views(&cluster.spec, &state, &plan::order(&cluster.spec, &state));
    status_with_verdicts(&state, &verdicts, context)
}

fn status_with_verdicts(
    state: &State,
    verdicts: &BTreeMap<InstanceId, VerdictView>,
    context: StatusContext,
) -> StatusView {
    status_view(&StatusInput {
        state,
        leadership: &Leadership {
            leader: context.leader.map(Into::into),
            voters: context.voters.iter().copied().map(Into::into).collect(),
            ..Leadership::default()
        },
        node: &"n1".into(),
        links: &context.links,
        boots: &context.boots,
        verdicts,
        conditions: &context.conditions,
        device_checks: &context.device_checks,
        unreplicated_state: &context.unreplicated_state,
        wall_ms: context.wall_ms,
        signature: None,
    })
}

#[test]
fn a_cluster_with_everything_running_is_healthy() {
    let status = status_of(&healthy_state(), DEFAULT_CONTEXT);
    assert_eq!((status.health, status.problems.len()), (Health::Healthy, 0), "{:?}", status.problems);
    expect!["healthy: 2 nodes online, 1 resource running"].assert_eq(&status.summary);
}

#[test]
fn a_node_that_a_peer_hears_is_not_lost_and_a_cut_between_peers_is_a_problem() {
    let mut state = healthy_state();
    state.nodes.insert("n3".into(), state.nodes["n2"].clone());
    let unreplicated_state = UnreplicatedLocalState { heard_by_peers: ["n2".into()].into(), ..Default::default() };
    let links = vec![link_to_n2(0, false, Some(9_000))];
    let status = status_of(&state, StatusContext { links, unreplicated_state, ..DEFAULT_CONTEXT });
    assert_eq!(status.problems, ["network link 0 to n2 is down"]);
    assert_eq!(status.nodes[1].last_known_ms, None);

    let cuts_between_peers = [("n2".into(), "n3".into())].into();
    let unreplicated_state = UnreplicatedLocalState { cuts_between_peers, ..Default::default() };
    let status = status_of(&state, StatusContext { unreplicated_state, ..DEFAULT_CONTEXT });
    assert_eq!(status.problems, ["the network links between n2 and n3 are down"]);
}

#[test]
fn a_claim_from_a_previous_boot_degrades_the_status() {
    let status_with_boot = |boot: &str| {
        status_of(&healthy_state(), StatusContext { boots: [("n1".into(), boot.into())].into(), ..DEFAULT_CONTEXT })
    };
    assert_eq!(status_with_boot(MEMBER_BOOT).health, Health::Healthy);
    let status = status_with_boot("boot-2");
    expect!["degraded: n1 has rebooted and has not rejoined the cluster yet"].assert_eq(&status.summary);
    assert_eq!(status.resources[0].verdict.verdict, Verdict::Act);
    assert!(status.resources[0].last_known_ms.is_some());
}

#[test]
fn without_a_leader_the_health_is_no_quorum() {
    let mut state = healthy_state();
    state.nodes.insert("n2".into(), member(Membership::Suspect));
    let status = status_of(&state, StatusContext { leader: None, ..DEFAULT_CONTEXT });
    assert_eq!(status.health, Health::NoQuorum);
    expect!["no quorum: there is no leader, so the cluster cannot start or move services"].assert_eq(&status.summary);
}

#[test]
fn without_a_leader_local_phases_are_current_and_remote_ones_are_marked_stale() {
    let mut state = healthy_state();
    for key in ["web@n1", "log@n1", "mail@n2"] {
        state.claims.insert(claim_key(key), claim(Phase::Running));
    }
    let uncommitted = [
        (claim_key("db@n1"), UncommittedInstancePhase::Stopped),
        (claim_key("web@n1"), UncommittedInstancePhase::Stopping),
    ]
    .into();
    let unreplicated_state = || UnreplicatedLocalState {
        log_stalled_since_ms: Some(NOW_MS - 12_000),
        uncommitted: BTreeMap::clone(&uncommitted),
        ..UnreplicatedLocalState::default()
    };
    let status = status_of(
        &state,
        StatusContext {
            leader: None,
            links: vec![link_to_n2(0, true, Some(9))],
            unreplicated_state: unreplicated_state(),
            ..DEFAULT_CONTEXT
        },
    );
    let find_row = |name: &str| status.resources.iter().find(|row| row.instance == name).unwrap();
    let phases =
        ["db", "web", "log", "mail"].map(|name| (find_row(name).phase.as_deref(), find_row(name).last_known_ms));
    let stalled_since_ms = Some(NOW_MS - 12_000);
    assert_eq!(
        phases,
        [(None, None), (Some("Stopping"), None), (Some("Running"), None), (Some("Running"), stalled_since_ms)]
    );
    expect!["stopped on this node because there is no quorum"].assert_eq(&find_row("db").verdict.reason);
    assert_eq!(status.problems, Vec::<String>::new(), "the first line says it");
}

#[test]
fn a_spare_node_without_the_agent_is_reported_with_the_next_command() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["db", "web"]).add_running(&["db@n1", "web@n1"]).probe_all();
    for (resource, node) in [("db", "n2"), ("web", "n3")] {
        cluster.set_probe(resource, node, hafen_model::MonitorResult::NotInstalled);
    }
    let mut probe_texts =
        ["agent `pgsql` is not on this node", "unit web is enabled at boot: run `systemctl disable web` on this node"]
            .into_iter();
    for probe in
        cluster.state.probes.values_mut().filter(|probe| probe.reading == hafen_model::MonitorResult::NotInstalled)
    {
        probe.text = probe_texts.next().unwrap().into();
    }
    let state = state_with_target(&cluster);
    let problems = status_of(&state, DEFAULT_CONTEXT).problems;
    expect![[r#"
        db cannot fail over to n2: agent `pgsql` is not on n2. Next: fix the cause on n2, then run `hafen cleanup db`
        web cannot fail over to n3: unit web is enabled at boot. Next: run `systemctl disable web` on n3, then `hafen cleanup web`"#]]
    .assert_eq(&problems.join("\n"));
}

#[test]
fn a_spare_node_that_refused_a_start_is_reported_like_one_without_the_agent() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["web"]).add_running(&["web@n1"]).probe_all();
    let history = cluster.add_history("web@n2", 1);
    history.start_failed = true;
    history.last_failure =
        "start of web@n2 says it is not installed: unit web is enabled at boot: run `systemctl disable web` on this node"
            .into();
    let problems = status_of(&state_with_target(&cluster), DEFAULT_CONTEXT).problems;
    expect!["web cannot fail over to n2: unit web is enabled at boot. Next: run `systemctl disable web` on n2, then `hafen cleanup web`"].assert_eq(&problems.join("\n"));
}

#[test]
fn a_failure_is_reported_only_for_the_nodes_that_had_it() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["web"]).probe_all();
    for (key, outcome) in [
        ("web@n1", "failed: no memory"),
        ("web@n2", "says it is not installed: unit web is enabled at boot: run `systemctl disable web` on this node"),
    ] {
        let history = cluster.add_history(key, 1);
        history.start_failed = true;
        history.last_failure = format!("start of {key} {outcome}");
    }
    let problem =
        crate::report::problems::causes::failed_instance_problem(&state_with_target(&cluster), "web").unwrap();
    let ProblemKind::InstanceFailed { failure: crate::types::InstanceFailure::Action { nodes, .. }, .. } = problem.kind
    else {
        panic!("{problem:?}")
    };
    assert_eq!(nodes, ["n2"]);
}

#[test]
fn a_clone_without_a_promoted_instance_is_a_problem_after_a_minute() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["db"]).add_clone("dbs", "db").promotable =
        Some(hafen_model::Promotable { max: 1, per_node: 1 });
    cluster.add_running(&["db:0@n1", "db:1@n2"]);
    let mut state = State { now_ms: 59_000, ..state_with_target(&cluster) };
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
    let status = status_of(&State { target: None, claims: BTreeMap::new(), ..healthy_state() }, DEFAULT_CONTEXT);
    assert_eq!(status.health, Health::Unconfigured);
    expect!["no manifests yet: push them to a node, by default with `git push NODE:/var/lib/hafen/repo.git main`"]
        .assert_eq(&status.summary);
}

#[test]
fn rows_are_sorted_blocked_then_waiting_then_acting() {
    let mut state = healthy_state();
    for name in ["b-acts", "a-keeps", "c-blocked"] {
        state.claims.insert(claim_key(&format!("{name}@n1")), claim(Phase::Running));
    }
    let verdicts = vec![
        ("db", Keep),
        ("a-keeps", Keep),
        ("b-acts", Act),
        ("c-blocked", Blocked(Reason::Unmanaged)),
        ("d-nowhere", Wait(Reason::NoTicket { ticket: "site".into() })),
    ];
    let status = status_of(&state, StatusContext { verdicts, ..DEFAULT_CONTEXT });
    let instance_order: Vec<&str> = status.resources.iter().map(|row| row.instance.as_str()).collect();
    assert_eq!(instance_order, ["c-blocked", "d-nowhere", "b-acts", "a-keeps", "db"]);
    expect![[r#"
        c-blocked is blocked: unmanaged or in maintenance. Next: `hafen why c-blocked`
        d-nowhere is not running: this site does not hold the ticket site. Next: `hafen why d-nowhere`"#]]
    .assert_eq(&status.problems.join("\n"));
    expect![
        "degraded: c-blocked is blocked: unmanaged or in maintenance. Next: `hafen why c-blocked` (also: 1 other problem)"
    ]
    .assert_eq(&status.summary);
}

/// After `hafen recover`, the log counts an excluded node as online for some time, although its heartbeats are ignored.
#[test]
fn a_node_that_a_recovery_left_behind_is_not_shown_as_heard() {
    let mut state = healthy_state();
    for node in ["n1", "n2"] {
        state.admitted.insert(node.into(), hafen_state::AdmittedNode { addresses: Vec::new(), port: 7443 });
    }
    state.generation = 1;
    assert_eq!(status_of(&state, DEFAULT_CONTEXT).health, Health::Healthy, "n2 has joined since");
    state.admitted.remove(&NodeId::new("n2"));
    let status = status_of(&state, DEFAULT_CONTEXT);
    expect!["degraded: n2 has not responded since the cluster was recovered. Next: watch `hafen status -w`"]
        .assert_eq(&status.summary);
    assert!(!status.nodes[0].left_behind && status.nodes[0].notes.is_empty());
    assert!(status.nodes[1].left_behind);
    expect!["excluded by `hafen recover`; no heartbeat since then"].assert_eq(&status.nodes[1].notes.join(", "));
    assert!(status.nodes[1].last_known_ms.is_some());
}

#[test]
fn a_blocked_claim_takes_precedence_over_the_planner_verdict() {
    let mut state = healthy_state();
    let failure = ClaimFailure {
        action: ActionKind::Stop,
        kind: FailureKind::TimedOut,
        at_ms: 0,
        text: "timed out after 20s".into(),
        blocked: true,
        fence: false,
    };
    state.claims.get_mut(&claim_key("db@n1")).unwrap().failure = Some(failure);
    let status = status_of(&state, StatusContext { verdicts: vec![("db", Keep)], ..DEFAULT_CONTEXT });
    assert_eq!(status.resources[0].verdict.verdict, Verdict::Blocked);
    expect!["stop failed: timed out after 20s"].assert_eq(status.resources[0].blocked_by.as_ref().unwrap());
    expect!["stop failed: timed out after 20s; fix the cause, then run `hafen cleanup db`"]
        .assert_eq(&status.resources[0].verdict.reason);
    assert_eq!(status.health, Health::Degraded);
}

#[test]
fn a_service_is_not_settled_until_it_was_monitored_after_a_maintenance() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["db"]).probe_all().add_running(&["db@n1"]);
    assert!(planned_status(&cluster, DEFAULT_CONTEXT).resources[0].is_settled());
    cluster.state.awaited_monitors.insert("db".into(), [("n1".into(), LogIndex(1))].into());
    assert_eq!(planned_status(&cluster, DEFAULT_CONTEXT).resources[0].verdict.verdict, Verdict::Act);
}

#[test]
fn a_pending_action_is_converging_and_not_degraded() {
    let mut state = healthy_state();
    state.claims.insert(claim_key("db@n1"), claim(Phase::Stopping));
    let status = status_of(&state, StatusContext { verdicts: vec![("db", Act)], ..DEFAULT_CONTEXT });
    assert_eq!(status.health, Health::Converging);
    expect!["converging: actions in progress for 1 resource"].assert_eq(&status.summary);
}

#[test]
fn a_failed_power_on_is_shown_until_the_node_has_booted() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    let attempt = cluster.add_fence_attempt("n3", 0, "n1");
    attempt.outcome = Some(FenceOutcome::Off);
    attempt.switch_on = PowerOnAfterFenceState::Failed("pdu-n3: the outlet is locked".into());
    let mut node = member(Membership::Fenced);
    node.incarnation.boot = attempt.boot.clone();
    let mut state = healthy_state();
    state.attempts = cluster.state.attempts;
    state.nodes.insert("n3".into(), node);
    expect!["n3 was fenced and could not be powered on again: pdu-n3: the outlet is locked. Next: power on n3 and run `systemctl start hafen` there"].assert_eq(&status_of(&state, DEFAULT_CONTEXT).problems.join("\n"));
    state.nodes.get_mut("n3").unwrap().incarnation.boot = "later".into();
    expect!["n3 was fenced and has not rejoined. Next: power on n3 and run `systemctl start hafen` there"]
        .assert_eq(&status_of(&state, DEFAULT_CONTEXT).problems.join("\n"));
}

#[test]
fn lost_nodes_links_and_conditions_degrade() {
    let mut state = healthy_state();
    state.nodes.insert("n3".into(), member(Membership::Fenced));
    let conditions = vec![ProblemKind::Condition { message: "fencing level 1 of n1 was never tested".to_owned() }];
    let links = vec![link_to_n2(0, true, Some(9)), link_to_n2(1, false, Some(9))];
    let status = status_of(&state, StatusContext { links, conditions, ..DEFAULT_CONTEXT });
    expect![[r#"
        n3 was fenced and has not rejoined. Next: power on n3 and run `systemctl start hafen` there
        network link 1 to n2 is down
        fencing level 1 of n1 was never tested"#]]
    .assert_eq(&status.problems.join("\n"));
}

#[test]
fn resources_on_an_unheard_node_are_marked_stale() {
    let mut state = healthy_state();
    state.claims.insert(claim_key("web@n2"), claim(Phase::Running));
    let last_known_ms_with = |link| {
        let status = status_of(&state, StatusContext { links: vec![link], ..DEFAULT_CONTEXT });
        let last_known_ms_of =
            |name: &str| status.resources.iter().find(|row| row.instance == name).unwrap().last_known_ms;
        assert_eq!((status.nodes[0].last_known_ms, last_known_ms_of("db")), (None, None), "n1 hears itself");
        assert_eq!(status.nodes[1].last_known_ms, last_known_ms_of("web"));
        last_known_ms_of("web")
    };
    assert_eq!(last_known_ms_with(link_to_n2(0, true, Some(40))), None);
    assert_eq!(last_known_ms_with(link_to_n2(0, false, Some(12_000))), Some(NOW_MS - 12_000));
    assert_eq!(
        last_known_ms_with(link_to_n2(0, true, None)),
        Some(0),
        "n1 has just begun to listen: the log's last word counts"
    );
}

#[test]
fn a_left_node_is_no_problem() {
    let mut state = healthy_state();
    state.nodes.insert("n2".into(), member(Membership::Left));
    assert_eq!(status_of(&state, DEFAULT_CONTEXT).health, Health::Healthy);
}

#[test]
fn an_alarm_degrades_for_a_day() {
    let mut state = healthy_state();
    let alarm_at = |at_ms| Alarm::new(LogIndex(1), at_ms, "a burnt boot is heard".into());
    state.alarms = vec![alarm_at(NOW_MS - ALARM_DEGRADES_HEALTH_FOR_MS)];
    assert_eq!(status_of(&state, DEFAULT_CONTEXT).health, Health::Healthy);
    state.alarms.push(alarm_at(NOW_MS - ALARM_DEGRADES_HEALTH_FOR_MS + 1));
    let status = status_of(&state, DEFAULT_CONTEXT);
    assert_eq!((status.health, status.alarms.len()), (Health::Degraded, 2));
    state.alarms[1].acknowledged_by = Some("ann".into());
    let status = status_of(&state, DEFAULT_CONTEXT);
    assert_eq!((status.health, status.alarms.len()), (Health::Healthy, 2));
    expect!["acknowledged by ann"].assert_eq(status.alarms[0].over.as_ref().unwrap());
}

/// n2 is online, and an attempt to fence it has failed.
fn cluster_after_failed_fencing() -> TestCluster {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    let attempt = cluster.add_fence_attempt("n2", 0, "n1");
    attempt.devices = vec!["pdu-n2".into()];
    attempt.outcome = Some(FenceOutcome::Failed("timeout".into()));
    cluster
}

#[test]
fn a_failed_attempt_degrades_until_one_succeeds() {
    let mut cluster = cluster_after_failed_fencing();
    let status = planned_status(&cluster, DEFAULT_CONTEXT);
    assert_eq!((status.health, status.fencing[0].level), (Health::Degraded, 1));
    cluster.add_fence_attempt("n2", 0, "n1");
    let status = planned_status(&cluster, DEFAULT_CONTEXT);
    assert_eq!((status.health, status.fencing[0].ended_ms), (Health::Converging, None), "an open attempt is work");
    cluster.state.attempts.get_mut(&AttemptId(2)).unwrap().outcome = Some(FenceOutcome::Off);
    assert_eq!(planned_status(&cluster, DEFAULT_CONTEXT).health, Health::Healthy);
}

#[test]
fn the_advised_trust_ends_a_failed_attempt_and_an_earlier_trust_does_not() {
    let mut cluster = cluster_after_failed_fencing();
    let digest = State::fencing_level_digest(&cluster.state.nodes["n2"], 0).unwrap();
    let old_verification =
        hafen_state::FencingLevelVerification { by: "ann".into(), reason: "tested".into(), at_ms: 7 };
    let key = FencingLevelVerificationKey { node: "n2".into(), level: 0, digest };
    cluster.state.verified_fencing_levels.insert(key, old_verification);
    expect!["the last attempt to fence n2 did not succeed: timeout. Next: fix the fencing device; then, on another node, run `hafen drain n2 && hafen fence test n2 && hafen undrain n2` (this reboots n2)"].assert_eq(&planned_status(&cluster, DEFAULT_CONTEXT).problems.join("\n"));

    let request =
        FenceRequest { node: "n2".into(), what: FenceKind::Trust, reason: "fixed".into(), level: Some(1), boot: None };
    let commands = crate::operate::fencing::prepare(&state_with_target(&cluster), &request, "ann").unwrap().commands;
    let entry = hafen_state::Entry { at_ms: cluster.state.now_ms, commands };
    cluster.state.apply(LogIndex(cluster.state.index.0 + 1), &entry);
    assert_eq!(planned_status(&cluster, DEFAULT_CONTEXT).health, Health::Healthy);
}

#[test]
fn overrides_are_shown_as_drift_at_the_node_and_in_the_verdict() {
    let mut state = healthy_state();
    state.overrides.insert(hafen_model::OverrideId(3), drain_override("n2", Some(9)));
    let status = status_of(&state, DEFAULT_CONTEXT);
    expect!["drained"].assert_eq(&status.nodes[1].notes.join(", "));
    assert_eq!((status.health, status.overrides[0].expires_ms), (Health::Healthy, Some(9)));
    expect!["healthy: 2 nodes online, 1 resource running (also: manual drain of node n2)"].assert_eq(&status.summary);
}

#[test]
fn override_expiry_is_shown_by_the_clock_of_the_answering_node() {
    let mut state = healthy_state();
    state.now_ms = 1_000_000;
    state.overrides.insert(hafen_model::OverrideId(3), drain_override("n2", Some(1_600_000)));
    let remaining_ms = |wall_ms| {
        let status = status_of(&state, StatusContext { wall_ms, ..DEFAULT_CONTEXT });
        status.overrides[0].expires_ms.unwrap() - status.now_ms
    };
    assert_eq!(remaining_ms(1_020_000), 580_000, "the last tick was 20 s ago");
    assert_eq!(remaining_ms(30 * 24 * 3_600_000), 600_000, "the clocks were corrected since");
    assert_eq!(remaining_ms(7), 600_000, "this node's clock is behind");
}

#[test]
fn the_agent_of_a_claim_is_the_one_that_started_it() {
    let mut state = healthy_state();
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
    state.definitions.insert(Digest::default(), Arc::new(InstanceDefinition { resource, clone: None }));
    state.specs.insert(Digest::default(), Arc::new(spec));
    let status = status_of(&state, DEFAULT_CONTEXT);
    assert_eq!(status.resources[0].agent.as_deref(), Some("ocf:heartbeat:Dummy"));
    assert_eq!(status.cluster.as_deref(), Some("c"));
    expect!["not in the manifests: add a Node document to use it"].assert_eq(&status.nodes[1].notes.join(", "));
}

#[test]
fn an_unusable_device_degrades_and_shows_its_last_check() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    let device_fault = hafen_state::UnusableDevice { since_ms: NOW_MS - 5_000, reason: "no answer".into() };
    cluster.state.nodes.get_mut("n2").unwrap().bad_devices.insert("pdu-n1".into(), device_fault);
    let state = State { now_ms: NOW_MS, ..state_with_target(&cluster) };
    let device_checks =
        BTreeMap::from([(DeviceId::new("pdu-n2"), DeviceCheckResult { at_ms: NOW_MS - 60_000, error: None })]);
    let status = status_of(&state, StatusContext { device_checks, ..DEFAULT_CONTEXT });
    assert_eq!(status.health, Health::Degraded);
    expect!["fencing device pdu-n1 cannot be used from n2: its check has failed. Output: no answer. Next: fix the device, then run `hafen fence check`"].assert_eq(&status.problems.join("\n"));
    let [n1, n2] = status.devices.as_slice() else { panic!("{:?}", status.devices) };
    assert_eq!((n1.failing[0].node.as_str(), n1.checked_ms), ("n2", None));
    assert_eq!((n2.failing.len(), n2.checked_ms), (0, Some(NOW_MS - 60_000)));
}

#[test]
fn fencing_levels_show_their_trust_and_a_quarantined_node_has_a_note() {
    let cluster = TestCluster::new(&["n1", "n2"]);
    let mut state = state_with_target(&cluster);
    let levels_of_n2 = |state: &State| status_of(state, DEFAULT_CONTEXT).nodes[1].fencing.clone();
    let untested_level = LevelView { level: 1, devices: vec!["pdu-n2".into()], trust: None };
    assert_eq!(levels_of_n2(&state), [untested_level]);
    let digest = State::fencing_level_digest(&state.nodes["n2"], 0).unwrap();
    let verification =
        hafen_state::FencingLevelVerification { by: "ann".into(), reason: "unplugged it".into(), at_ms: 7 };
    state
        .verified_fencing_levels
        .insert(FencingLevelVerificationKey { node: "n2".into(), level: 0, digest }, verification);
    let expected_trust = TrustView { by: "ann".into(), reason: "unplugged it".into(), at_ms: 7 };
    assert_eq!(levels_of_n2(&state)[0].trust, Some(expected_trust));

    let max_fences = cluster.spec.cluster.fencing.max_fences as usize;
    let fenced_node = state.nodes.get_mut("n2").unwrap();
    fenced_node.membership = Membership::Fenced;
    fenced_node.fence_times_ms = vec![cluster.state.now_ms; max_fences];
    let notes_of_n2 = |state: &State| status_of(state, DEFAULT_CONTEXT).nodes[1].notes.clone();
    assert_eq!(notes_of_n2(&state), [""; 0]);
    state.nodes.get_mut("n2").unwrap().fence_times_ms.push(cluster.state.now_ms);
    expect!["quarantined: fenced 4 times within an hour; stays off until you power it on"]
        .assert_eq(&notes_of_n2(&state).join(", "));
}

#[test]
fn the_overview_offers_to_acknowledge_a_repeated_alarm_once() {
    let mut state = healthy_state();
    state.alarms = vec![Alarm::new(LogIndex(1), NOW_MS, "db ran twice: on n1 and n2".into()); 2];
    let view = overview(&state, &status_of(&state, DEFAULT_CONTEXT), &|_| Some(Vec::new()));
    assert_eq!(view.problems.len(), 1);
    assert_eq!(view.steps[0].operation, Some(crate::types::Operation::Acknowledge { about: None }));
    expect!["Warning: db ran twice"].assert_eq(&view.verdict);
    assert_eq!(view.verdict_detail.as_deref(), Some("on n1 and n2"));
}
