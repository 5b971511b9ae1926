//! Tests the root causes that a status names.

use crate::report::overview::overview;
use crate::report::status::tests::{
    DEFAULT_CONTEXT, StatusContext, healthy_state, link_to_n2, planned_status, status_of,
};
use crate::report::verdicts;
use crate::testing::{claim, give_files, member, report_files, state_with_target};
use crate::types::{InstanceFailure, NodeLoss, Problem, ProblemKind, StatusView};
use expect_test::expect;
use hafen_model::{ActionKind, BootId, ExecStatus, FileSet, FileStatus, LogIndex, Reason, Role, Strength};
use hafen_plan as plan;
use hafen_plan::InstanceVerdict::{Blocked, Keep, Wait};
use hafen_state::testing::{TestCluster, claim_key};
use hafen_state::{Command, FenceOutcome, Membership, OverrideKind, OverrideScope, Phase};

#[test]
fn a_failure_line_has_the_agent_message_and_the_waiting_services() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["fs", "ip", "db"]).colocate("ip", "fs", Strength::Required, 0);
    cluster.add_order("ip", "db");
    for node in ["n1", "n2"] {
        let history = cluster.add_history(&format!("fs@{node}"), 3);
        history.last_failure = format!("start of fs@{node} failed: Couldn't mount device [/dev/sdb1] as /srv");
    }
    let status = planned_status(&cluster, DEFAULT_CONTEXT);
    expect!["start of fs on n1 and n2 failed: Couldn't mount device [/dev/sdb1] as /srv. Affected: db and ip. Next: read `hafen output fs --node n2`, fix the cause, then run `hafen cleanup fs`"].assert_eq(&status.problems[0]);
    expect!["degraded: start of fs on n1 and n2 failed: Couldn't mount device [/dev/sdb1] as /srv. Affected: db and ip. Next: read `hafen output fs --node n2`, fix the cause, then run `hafen cleanup fs`"].assert_eq(&status.summary);
}

#[test]
fn a_failed_replica_degrades_the_cluster_whether_or_not_others_run() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["ntp"]).add_clone("ntp-all", "ntp");
    cluster.add_running(&["ntp:0@n1"]);
    let failed_nodes_after_failure_of = |cluster: &mut TestCluster, key: &str| {
        let history = cluster.add_history(key, 3);
        history.last_failure = format!("start of {key} failed: no such user");
        let problems = planned_status(cluster, DEFAULT_CONTEXT).detected_problems;
        let [
            Problem {
                kind: ProblemKind::InstanceFailed { failure: InstanceFailure::Action { nodes, .. }, .. }, ..
            },
        ] = problems.as_slice()
        else {
            panic!("{problems:?}");
        };
        nodes.clone()
    };
    assert_eq!(failed_nodes_after_failure_of(&mut cluster, "ntp:1@n2"), ["n2"]);
    cluster.state.claims.clear();
    cluster.state.assignment.clear();
    assert_eq!(failed_nodes_after_failure_of(&mut cluster, "ntp:0@n1"), ["n1", "n2"]);
}

#[test]
fn why_explains_a_clone_that_runs_nowhere() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["ntp"]).add_clone("ntp-all", "ntp");
    cluster.set_probe("ntp", "n1", hafen_model::MonitorResult::NotInstalled);
    let graph = plan::order(&cluster.spec, &cluster.state);
    for name in ["ntp", "ntp-all"] {
        let view = verdicts::why_view(&cluster.spec, &cluster.state, &graph, &name.into(), None, &|| true).unwrap();
        assert_eq!(view.instances.len(), 1);
        assert!(!view.as_desired());
    }
}

#[test]
fn a_lost_node_is_not_blamed_for_a_service_that_it_may_not_run() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["db"]).probe_all().suspect("n2");
    cluster.add_location("db", "n1", Strength::Required, 1);
    cluster.add_location("db", "n1", Strength::Forbidden, 1);
    let problems = planned_status(&cluster, DEFAULT_CONTEXT).detected_problems;
    assert_eq!(problems[0].kind.instance(), Some("db"));
    assert_eq!((problems[1].kind.lost_node(), problems[1].waiting.len()), (Some("n2"), 0));
}

#[test]
fn a_service_on_a_silent_node_counts_as_down_before_the_node_is_suspect() {
    let mut state = healthy_state();
    state.nodes.insert("n2".into(), member(Membership::Online));
    state.claims.insert(claim_key("web@n2"), claim(Phase::Running));
    let status = status_of(&state, StatusContext { links: vec![link_to_n2(0, false, Some(900))], ..DEFAULT_CONTEXT });
    assert_eq!(status.detected_problems[0].waiting, ["web"]);
}

#[test]
fn a_failed_fencing_stays_the_cause_while_it_is_retried_but_not_while_the_next_level_is_tried() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["db"]).add_running(&["db@n2"]).set_fencing_levels("n2", 2).suspect("n2");
    let mut needs_confirmation_during_level = |level: u32| {
        cluster.add_fence_attempt("n2", level, "n1");
        let problems = planned_status(&cluster, DEFAULT_CONTEXT).detected_problems;
        for attempt in cluster.state.attempts.values_mut() {
            attempt.outcome = Some(FenceOutcome::Failed("no route".into()));
        }
        problems[0].kind.needs_fence_confirmation()
    };
    assert_eq!([0, 1, 0, 1].map(&mut needs_confirmation_during_level), [false, false, true, true]);
}

/// `State::apply` stores a failure as text. The detection of problems must be able to parse that text.
#[test]
fn the_stored_text_of_a_failure_is_understood() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["db"]).add_claim("db@n1", Phase::Starting, Role::Started);
    let claim = &cluster.state.claims[&claim_key("db@n1")];
    let report = hafen_state::OperationReport {
        key: claim_key("db@n1"),
        epoch: claim.epoch,
        incarnation: claim.incarnation.clone(),
        action: ActionKind::Start,
        status: ExecStatus::Exited(1),
        reading: None,
        began: cluster.state.index,
        duration_ms: 5,
        text: "no such device".into(),
    };
    let entry = hafen_state::Entry { at_ms: 0, commands: vec![hafen_state::Command::Report(report)] };
    let (results, _) = cluster.state.apply(LogIndex(cluster.state.index.0 + 1), &entry);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    let text = &cluster.state.history[&claim_key("db@n1")].last_failure;
    let failure = hafen_model::compat::FailureText::parse(text, &claim_key("db@n1")).unwrap();
    assert_eq!(failure.action, ActionKind::Start);
    expect!["failed: no such device"].assert_eq(failure.outcome);
}

#[test]
fn a_resource_that_only_a_drained_node_may_run_suggests_undrain() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["ip", "db"]).add_group("g", &["ip", "db"]).add_location("g", "n1", Strength::Required, 0);
    cluster.drain("n1");
    let first_problem = |cluster: &TestCluster| planned_status(cluster, DEFAULT_CONTEXT).problems[0].clone();
    expect![[r#"ip is blocked: no eligible node: n1 is drained by root, reason "a test"; Location g-n1-0 excludes n2. Affected: db. Next: `hafen undrain n1`"#]].assert_eq(&first_problem(&cluster));
    // With this Location, ending the drain would not help any more.
    cluster.add_location("g", "n1", Strength::Forbidden, 0);
    expect![[r#"ip is blocked: no eligible node: n1 is drained by root, reason "a test"; Location g-n1-0 excludes n2. Affected: db. Next: edit the manifests, then git push"#]].assert_eq(&first_problem(&cluster));
}

#[test]
fn a_dead_node_is_one_line_whatever_it_ran() {
    let mut state = healthy_state();
    state.nodes.insert("n2".into(), member(Membership::Suspect));
    state.claims.insert(claim_key("web@n2"), claim(Phase::Running));
    let status_with = |leader, verdict| {
        let waits_for_web = Reason::After { instance: "web".parse().unwrap(), role: None };
        let verdicts = vec![("db", Keep), ("web", verdict), ("app", Wait(waits_for_web))];
        let links = vec![link_to_n2(0, false, Some(9000)), link_to_n2(1, false, Some(9000))];
        status_of(&state, StatusContext { leader, verdicts, links, ..DEFAULT_CONTEXT })
    };
    let status = status_with(Some("n1"), Wait(Reason::Fencing { node: "n2".into() }));
    expect!["n2 does not respond. Affected: app and web. Next: check the power and the network of n2"]
        .assert_eq(&status.problems.join("\n"));
    let not_proven_off = Reason::NotProvenOff { node: "n2".into(), why: "it has no fencing device".into() };
    let status = status_with(Some("n1"), Blocked(not_proven_off));
    expect!["n2 does not respond and is not confirmed off: it has no fencing device. Affected: app and web. Next: make sure that n2 is powered off, then run `hafen fence confirm n2 --reason 'unplugged it'`"].assert_eq(&status.problems.join("\n"));
    let status = status_with(None, Keep);
    expect!["no quorum: n2 does not respond, so failover is not possible. Next: check the power and the network of n2, and run `systemctl start hafen` there"].assert_eq(&status.summary);
}

#[test]
fn without_a_quorum_a_voter_that_was_shut_down_is_named() {
    let mut state = healthy_state();
    state.nodes.insert("n2".into(), member(Membership::Left));
    let links = vec![link_to_n2(0, false, Some(9000))];
    let status = status_of(&state, StatusContext { leader: None, links, ..DEFAULT_CONTEXT });
    expect![
        "no quorum: too few voters are left since hafen has stopped on n2. Next: run `systemctl start hafen` there"
    ]
    .assert_eq(&status.summary);
}

#[test]
fn a_suspect_that_is_heard_is_not_called_silent() {
    let mut state = healthy_state();
    let mut suspect_node = member(Membership::Suspect);
    let boot = BootId::new("b");
    let reason = "its port is closed".to_owned();
    suspect_node.suspicion = Some(hafen_state::Suspicion { number: 1, boot, since_ms: 0, reason });
    state.nodes.insert("n2".into(), suspect_node);
    let first_problem = |up| {
        status_of(&state, StatusContext { links: vec![link_to_n2(0, up, Some(9))], ..DEFAULT_CONTEXT }).problems[0]
            .clone()
    };
    expect!["n2 is suspected to have failed: its port is closed. Next: see `hafen events`"]
        .assert_eq(&first_problem(true));
    expect!["n2 does not respond. Next: check the power and the network of n2"].assert_eq(&first_problem(false));
}

#[test]
fn a_database_without_a_primary_is_in_the_headline_of_a_lost_node() {
    let mut state = healthy_state();
    state.nodes.insert("n2".into(), member(Membership::Suspect));
    let mut status = status_of(&state, DEFAULT_CONTEXT);
    let problem = ProblemKind::NoCurrentReplica {
        resource: "db".into(),
        newest_data_on: None,
        candidate: Some("n1".into()),
        silent_nodes: Vec::new(),
    };
    status.detected_problems.push(problem.into());
    expect!["n2 is lost, and db has no primary"].assert_eq(&overview(&state, &status, &|_| None).verdict);
}

#[test]
fn a_dead_node_that_was_removed_from_the_manifests_must_be_confirmed_off() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.spec.nodes.remove("n3");
    let node = cluster.state.nodes.get_mut("n3").unwrap();
    node.membership = Membership::Suspect;
    node.listed = false;
    let status = planned_status(&cluster, DEFAULT_CONTEXT);
    expect!["n3 does not respond and stays a member until it is proven off. Next: make sure that n3 is powered off, then run `hafen fence confirm n3 --reason 'unplugged it'`"].assert_eq(&status.problems.join("\n"));
}

#[test]
fn the_overview_offers_to_confirm_only_a_node_that_nothing_proves_off() {
    let mut state = healthy_state();
    state.nodes.insert("n2".into(), member(Membership::Suspect));
    state.claims.insert(claim_key("web@n2"), claim(Phase::Running));
    let status_with =
        |verdict| status_of(&state, StatusContext { verdicts: vec![("web", verdict)], ..DEFAULT_CONTEXT });
    let suggested_commands = |status: &StatusView| -> Vec<String> {
        overview(&state, status, &|_| Some(Vec::new())).steps.into_iter().map(|step| step.command).collect()
    };

    let fencing_status = status_with(Wait(Reason::Fencing { node: "n2".into() }));
    let expected_problem = ProblemKind::NodeLost { node: "n2".into(), loss: NodeLoss::NotHeard };
    assert_eq!(fencing_status.detected_problems[0].kind, expected_problem);
    assert_eq!(fencing_status.detected_problems[0].waiting, ["web"]);
    assert_eq!(suggested_commands(&fencing_status), [] as [&str; 0]);

    let unproven_status = status_with(Blocked(Reason::NotProvenOff { node: "n2".into(), why: "no device".into() }));
    assert!(unproven_status.detected_problems[0].kind.needs_fence_confirmation());
    expect!["hafen fence confirm n2 --reason 'unplugged it'"]
        .assert_eq(&suggested_commands(&unproven_status).join("\n"));
}

#[test]
fn a_confirmation_does_not_promise_a_start_that_has_failed_before() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["db"]).probe_all().add_running(&["db@n2"]).suspect("n2");
    cluster.add_fence_attempt("n2", 0, "n1").outcome = Some(FenceOutcome::Failed("no route".into()));
    cluster.add_history("db@n1", 1).start_failed = true;
    let status = planned_status(&cluster, DEFAULT_CONTEXT);
    let boot = cluster.state.nodes["n2"].incarnation.boot.clone();
    let confirmation = Command::ConfirmOff { node: "n2".into(), boot, by: "ann".into(), reason: "unplugged".into() };
    let steps = overview(&state_with_target(&cluster), &status, &|_| Some(vec![confirmation.clone()])).steps;
    expect!["Use this only if you are sure that the node is powered off. db can then only try n1, where its last start failed; `hafen why db` shows the cause"].assert_eq(&steps[0].result);
}

#[test]
fn the_status_and_the_overview_name_a_failed_start_while_another_node_tries() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["db", "web"]).probe_all().add_order("db", "web");
    let history = cluster.add_history("db@n1", 1);
    history.start_failed = true;
    history.retry_ms = u64::MAX;
    history.last_failure = "start of db@n1 failed: no such user".into();
    plan::assign(&cluster.spec, &cluster.state).commit(&mut cluster.state);
    let status = planned_status(&cluster, DEFAULT_CONTEXT);
    let [problem] = status.detected_problems.as_slice() else { panic!("{:?}", status.problems) };
    assert_eq!(problem.kind.failed_action(), Some(ActionKind::Start));
    assert_eq!(problem.waiting, ["web"]);
    assert_eq!(overview(&state_with_target(&cluster), &status, &|_| None).problems, status.problem_details);
}

#[test]
fn a_chain_of_starts_is_no_problem_unless_one_of_them_has_failed_before() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["ip", "db", "web"]).probe_all().add_order("ip", "db");
    cluster.add_order("db", "web");
    plan::assign(&cluster.spec, &cluster.state).commit(&mut cluster.state);
    assert_eq!(planned_status(&cluster, DEFAULT_CONTEXT).detected_problems, []);

    let history = cluster.add_history("db@n1", 1);
    history.start_failed = true;
    history.last_failure =
        "start of db@n1 says it is not installed: unit db is enabled at boot: run `systemctl disable db` on this node"
            .into();
    expect!["start of db on n1 was not possible: unit db is enabled at boot. Affected: web. Next: run `systemctl disable db` on n1, then `hafen cleanup db`"].assert_eq(&planned_status(&cluster, DEFAULT_CONTEXT).problems.join("\n"));
}

#[test]
fn a_service_that_stops_with_a_stopped_one_is_no_problem() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["db", "ip"]).add_running(&["ip@n1"]).colocate("ip", "db", Strength::Required, 0);
    cluster.add_override(OverrideScope::Resource("db".into()), OverrideKind::Stop);
    assert_eq!(planned_status(&cluster, DEFAULT_CONTEXT).detected_problems, []);
}

#[test]
fn a_failed_service_names_the_drained_node_that_could_run_it() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["db"]).drain("n2").drain("n3").add_location("db", "n2", Strength::Forbidden, 0);
    let history = cluster.add_history("db@n1", 1);
    history.start_failed = true;
    history.retry_ms = u64::MAX;
    history.last_failure = "start of db@n1 failed: no such user".into();
    expect!["start of db on n1 failed: no such user. Next: read `hafen output db --node n1`, fix the cause, then run `hafen cleanup db`. To let db try n3, run `hafen undrain n3`"].assert_eq(&planned_status(&cluster, DEFAULT_CONTEXT).problems[0]);
}

#[test]
fn a_stop_stays_the_cause_during_a_maintenance() {
    for scope in [OverrideScope::Cluster, OverrideScope::Resource("g".into())] {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["fs", "db"]).add_group("g", &["fs", "db"]).probe_all();
        cluster.add_override(OverrideScope::Resource("fs".into()), OverrideKind::Stop);
        cluster.add_override(scope, OverrideKind::Maintenance);
        let status = planned_status(&cluster, DEFAULT_CONTEXT);
        assert_eq!(status.problems, Vec::<String>::new());
        let next_steps: Vec<_> = status.resources.iter().map(|row| row.verdict.next.as_deref()).collect();
        assert_eq!(next_steps, [Some("`hafen start fs`"); 2]);
    }
}

#[test]
fn a_clone_that_runs_nowhere_is_the_cause_for_what_waits_for_a_replica() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["app", "relay"]).add_clone("relays", "relay");
    cluster.add_order("relays", "app");
    cluster.probe_all().add_assignment("app@n1", Role::Started);
    let history = cluster.add_history("relay:0@n1", 1);
    history.start_failed = true;
    history.retry_ms = u64::MAX;
    history.last_failure = "start of relay:0@n1 failed: no such user".into();
    let status = planned_status(&cluster, DEFAULT_CONTEXT);
    assert_eq!(status.problems.len(), 1, "{:?}", status.problems);
    assert_eq!(status.detected_problems[0].waiting, ["app"]);
}

#[test]
fn a_start_that_lacked_its_config_files_has_their_error_as_its_cause() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["wiki"]).store_definitions();
    give_files(&mut cluster, "wiki", FileSet::default());
    report_files(&mut cluster, "wiki", "n1", FileStatus::Unfit("failed to read secret `pw`".into()));
    let history = cluster.add_history("wiki@n1", 1);
    (history.start_failed, history.retry_ms, history.last_status) = (true, u64::MAX, ExecStatus::NotRun);
    history.last_failure = "start of wiki@n1 was not run: the config files could not be prepared".into();
    expect!["wiki is blocked: its config files cannot be used on n1: failed to read secret `pw`. Next: fix the cause, then run `hafen cleanup wiki`"].assert_eq(&planned_status(&cluster, DEFAULT_CONTEXT).problems[0]);
}

#[test]
fn a_warning_degrades_nothing_and_a_problem_is_critical_while_its_service_is_down() {
    use crate::report::status::tests::StatusContext;
    use crate::types::{Health, ProblemSeverity, Warning};

    let warning = ProblemKind::Warning(Warning { subject: "keys".into(), message: "a key is not pinned".into() });
    let status_with =
        |cluster: &TestCluster, conditions| planned_status(cluster, StatusContext { conditions, ..DEFAULT_CONTEXT });
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["db"]).add_running(&["db@n1"]);
    let status = status_with(&cluster, vec![warning]);
    assert_eq!(status.health, Health::Healthy);
    assert!(status.problems.is_empty() && status.needs_operator.is_empty());
    assert_eq!(status.warnings, ["a key is not pinned"]);
    assert_eq!(status.warning_details[0].severity, ProblemSeverity::Warning);

    let is_down = ProblemKind::InstanceBlocked { instance: "db".into(), reason: "why".into(), suggestion: None };
    assert_eq!(status_with(&cluster, vec![is_down.clone()]).problem_details[0].severity, ProblemSeverity::Degraded);
    cluster.state.claims.clear();
    assert_eq!(status_with(&cluster, vec![is_down]).problem_details[0].severity, ProblemSeverity::Critical);
}
