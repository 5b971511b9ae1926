//! Tests how a node arms, pets and closes its own watchdog, and what it does when its lease runs out.

use super::*;
use crate::problems::LocalProblem;
use expect_test::expect;

#[test]
fn the_lease_covers_the_time_until_the_node_learns_that_its_watchdog_is_armed() {
    let mut cluster = WatchdogCluster::new();
    cluster.withdraw_watchdog_report("n2");
    for sent_at_ms in (0..=1_500).step_by(100) {
        let mut driver = cluster.start_node("n2");
        driver.step(1_500, NodeEvent::LeaseRenewed { sent_at: clock_at(sent_at_ms) });
        let arm_index = driver.effects.iter().position(|effect| matches!(effect, Effect::ArmWatchdog { .. })).unwrap();
        driver.effects.truncate(arm_index);
        assert_eq!(driver.petted_until_ms(), Some(sent_at_ms + 3_500));
    }
}

#[test]
fn a_request_for_fencing_resets_only_the_boot_that_is_suspect() {
    for (suspect_boot, petted_until_ms) in [(incarnation("n2").boot, 0), (hafen_model::BootId::new("previous"), 3_500)]
    {
        let mut cluster = WatchdogCluster::new();
        cluster.suspect("n2");
        cluster.apply(Command::SetOverride {
            scope: hafen_state::OverrideScope::Node("n2".into()),
            kind: hafen_state::OverrideKind::Fence,
            by: "ann".into(),
            reason: "hangs".into(),
            expires_ms: None,
        });
        cluster.state.nodes.get_mut("n2").unwrap().incarnation.boot = suspect_boot;
        assert_eq!(cluster.start_node("n2").with_armed_watchdog().petted_until_ms(), Some(petted_until_ms));
    }
}

#[test]
fn low_lease_stops_all_services_and_the_idle_node_is_not_reset() {
    let mut driver = WatchdogCluster::new().start_node("n2").with_armed_watchdog();
    driver.hear_peers(100, &["n1", "n3"]);
    assert_eq!(driver.petted_until_ms(), Some(3_500), "selfStopAfter is 1.5 s, and stopBudget is 2 s");
    driver.take_effects();
    // All nodes are heard, but no heartbeat is acknowledged.
    driver.hear_peers(1_500, &["n1", "n3"]);
    assert!(driver.last_op(ActionKind::Stop).is_none());
    driver.hear_peers(1_501, &["n1", "n3"]);
    driver.finish_op(1_700, ActionKind::Stop, 0);
    assert_eq!(driver.petted_until_ms(), None, "a successful stop needs a probe to confirm it");
    driver.finish_op(1_800, ActionKind::Probe, 7);
    assert_eq!(driver.petted_until_ms(), Some(1_800 + 3_500));
    driver.hear_peers(60_000, &[]);
    assert_eq!(driver.petted_until_ms(), Some(63_500), "each step of an idle node extends the petting");
    assert!(driver.last_op(ActionKind::Start).is_none());
}

#[test]
fn a_restarted_daemon_that_has_not_probed_is_reset_when_its_lease_ends() {
    let cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n3");
    driver.node = Node::new(node_config("n3", Incarnation { counter: 2, ..incarnation("n3") }), clock_at(0));
    driver.step(0, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    let mut driver = driver.with_armed_watchdog();
    driver.hear_peers(60_000, &[]);
    assert_eq!(driver.petted_until_ms(), Some(3_500));
}

#[test]
fn watchdog_fires_if_a_service_is_not_stopped_in_time() {
    for (stop_exit_code, probe_exit_code) in [(1, None), (0, Some(0)), (0, Some(1))] {
        let mut driver = WatchdogCluster::new().start_node("n2").with_armed_watchdog();
        driver.hear_peers(1_501, &["n1", "n3"]);
        driver.finish_op(1_700, ActionKind::Stop, stop_exit_code);
        if let Some(exit_code) = probe_exit_code {
            driver.finish_op(1_800, ActionKind::Probe, exit_code);
        }
        driver.hear_peers(3_600, &["n1", "n3"]);
        driver.hear_peers(20_000, &["n1", "n3"]);
        assert_eq!(driver.petted_until_ms(), Some(3_500), "stop {stop_exit_code}, probe {probe_exit_code:?}");
    }
}

#[test]
fn a_lease_runs_from_when_the_heartbeat_was_sent_not_from_when_the_answer_came() {
    let mut driver = WatchdogCluster::new().start_node("n2").with_armed_watchdog();
    driver.step(1_400, NodeEvent::LeaseRenewed { sent_at: clock_at(200) });
    assert_eq!(driver.petted_until_ms(), Some(3_700));
    driver.hear_peers(1_701, &["n1", "n3"]);
    assert!(driver.last_op(ActionKind::Stop).is_some());
}

#[test]
fn stalled_node_gets_no_grace_for_its_lease() {
    let mut driver = WatchdogCluster::new().start_node("n2").with_armed_watchdog();
    driver.take_effects();
    // A node without a watchdog would wait for heartbeats after such a stall. This one must stop its services at once.
    driver.hear_peers(60_000, &["n1", "n3"]);
    assert!(driver.last_op(ActionKind::Stop).is_some());
    assert_eq!(driver.petted_until_ms(), None, "the watchdog may fire");
}

#[test]
fn quorum_loss_fence_stops_petting_immediately() {
    let mut test_cluster = TestCluster::new(&["n1", "n2", "n3"]);
    test_cluster.add_resources(&["a"]);
    test_cluster.spec.devices.values_mut().for_each(|device| device.agent = "watchdog".into());
    test_cluster.resource_mut("a").quorum_loss = QuorumLoss::Fence;
    let mut driver = WatchdogCluster::from_cluster(&test_cluster).start_node("n2").with_armed_watchdog();
    for at_ms in [500, 1_000, 1_400] {
        driver.hear_peers(at_ms, &["n1", "n3"]);
    }
    assert_eq!(driver.petted_until_ms(), Some(3_500));
    driver.step(1_600, NodeEvent::LeaseRenewed { sent_at: clock_at(1_500) });
    driver.hear_peers(2_000, &[]);
    assert_eq!(driver.petted_until_ms(), Some(0));
    driver.hear_peers(2_100, &["n1", "n3"]);
    driver.step(2_200, NodeEvent::LeaseRenewed { sent_at: clock_at(2_150) });
    assert_eq!(driver.petted_until_ms(), Some(0), "a renewed lease does not cancel the reset");
}

#[test]
fn a_claim_of_the_previous_boot_is_no_reason_for_a_reset_without_quorum() {
    let mut test_cluster = TestCluster::new(&["n1", "n2", "n3"]);
    test_cluster.add_resources(&["a"]);
    test_cluster.spec.devices.values_mut().for_each(|device| device.agent = "watchdog".into());
    test_cluster.resource_mut("a").quorum_loss = QuorumLoss::Fence;
    let mut cluster = WatchdogCluster::from_cluster(&test_cluster);
    cluster.state.nodes.get_mut("n2").unwrap().incarnation.boot = BootId::new("previous");
    cluster.state.claims.get_mut(&claim_key("a@n2")).unwrap().incarnation.boot = BootId::new("previous");
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    driver.hear_peers(2_000, &[]);
    driver.step(2_200, NodeEvent::LeaseRenewed { sent_at: clock_at(2_150) });
    assert_eq!(driver.petted_until_ms(), Some(5_650));
}

#[test]
fn a_node_probes_only_once_its_watchdog_is_reported_or_has_failed() {
    let mut cluster = WatchdogCluster::new();
    cluster.state.probes.clear();
    assert!(cluster.start_node("n3").last_op(ActionKind::Probe).is_some());

    cluster.withdraw_watchdog_report("n3");
    for (result, does_probe) in [(Ok(watchdog_info()), false), (Err(WatchdogFailure("no device".into())), true)] {
        let mut driver = cluster.start_node("n3");
        driver.step(0, NodeEvent::LeaseRenewed { sent_at: clock_at(0) });
        driver.step(0, NodeEvent::WatchdogArmed(result));
        assert_eq!(driver.last_op(ActionKind::Probe).is_some(), does_probe);
    }
}

#[test]
fn a_boot_that_was_proven_off_resets_itself() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    cluster.suspect("n2");
    let leader = incarnation("n1");
    let watchdog_elapsed_command = Command::WatchdogElapsed {
        leader,
        node: "n2".into(),
        boot: incarnation("n2").boot,
        suspicion: 1,
        waited_ms: 12_000,
    };
    cluster.apply(watchdog_elapsed_command);
    driver.step(13_000, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    driver.step(13_100, NodeEvent::LeaseRenewed { sent_at: clock_at(13_000) });
    assert_eq!(driver.petted_until_ms(), Some(0));
}

#[test]
fn timeout_that_does_not_fit_the_lease_disarms_and_is_explained() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n2");
    driver.step(0, NodeEvent::LeaseRenewed { sent_at: clock_at(0) });
    driver.step(0, NodeEvent::WatchdogArmed(Ok(WatchdogInfo { timeout: Duration::from_secs(30), ..watchdog_info() })));
    assert_eq!(proposed_reports(&driver.take_effects()), [None], "the report of the previous daemon is withdrawn");
    cluster.withdraw_watchdog_report("n2");
    driver.step(10, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    assert!(has_disarm_effect(&driver.take_effects()));
    let problems = driver.node.problems();
    let LocalProblem::WatchdogNotArmed { reason, .. } = &problems[0] else { panic!("{problems:?}") };
    expect!["its timeout does not fit the lease: (1s500ms selfStopAfter + 2s stopBudget + 2 x 30s watchdog timeout + 1s resetLatency) x (1 + 0.1%) + 1s margin = 1m5s565ms, more than 12s leaseTtl x (1 - 0.1%) = 11s988ms"].assert_eq(reason);
    driver.hear_peers(60_000, &["n1", "n3"]);
    assert!(driver.last_op(ActionKind::Stop).is_none(), "without an armed watchdog, the lease does not stop services");
    driver.step(60_000, NodeEvent::LeaseRenewed { sent_at: clock_at(60_000) });
    assert!(!has_arm_effect(&driver.take_effects()), "arming again would give the same time-out");
    // With a lease that is long enough, the watchdog is armed.
    change_lease_timing(&mut cluster, |timing| timing.lease_ttl = Duration::from_secs(80));
    driver.step(60_010, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    assert!(has_arm_effect(&driver.take_effects()));
}

#[test]
fn watchdog_removed_from_git_is_disarmed() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    let node = cluster.state.nodes.get_mut(&NodeId::new("n2")).unwrap();
    let mut document = hafen_state::StoredNodeManifest::clone(node.document.as_ref().unwrap());
    document.node.fencing.clear();
    node.document = Some(document.into());
    cluster.state.index.0 += 1;
    driver.take_effects();
    driver.step(100, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    let effects = driver.take_effects();
    assert!(!has_disarm_effect(&effects), "the watchdog stays armed until its report is withdrawn");
    assert_eq!(proposed_reports(&effects), [None]);
    cluster.withdraw_watchdog_report("n2");
    driver.step(200, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    assert!(has_disarm_effect(&driver.take_effects()));
    driver.hear_peers(60_000, &["n1", "n3"]);
    assert_eq!(driver.petted_until_ms(), None);
}

fn has_arm_effect(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| matches!(effect, Effect::ArmWatchdog { .. }))
}

fn has_disarm_effect(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| matches!(effect, Effect::DisarmWatchdog))
}

/// The reports about its watchdog that the node proposes. `None` withdraws the report of an armed watchdog.
fn proposed_reports(effects: &[Effect]) -> Vec<Option<WatchdogReport>> {
    let mut reports = Vec::new();
    for command in proposed_commands(effects) {
        if let Command::Watchdog { report, .. } = command {
            reports.push(report);
        }
    }
    reports
}

/// Changes the lease times of the target commit, and returns the new ones.
fn change_lease_timing(cluster: &mut WatchdogCluster, change: impl Fn(&mut LeaseTiming)) -> LeaseTiming {
    let mut timing = cluster.state.lease_timing();
    change(&mut timing);
    let digest = cluster.state.target.as_ref().unwrap().spec;
    let mut spec = Spec::clone(&cluster.state.specs[&digest]);
    spec.cluster.watchdog = timing;
    cluster.state.specs.insert(digest, Arc::new(spec));
    cluster.state.index.0 += 1;
    timing
}

#[test]
fn longer_lease_applies_once_agreed_and_a_shorter_one_at_once() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    let short_timing = cluster.state.lease_timing();
    let long_timing = change_lease_timing(&mut cluster, |timing| {
        timing.self_stop_after += Duration::from_secs(5);
        timing.lease_ttl += Duration::from_secs(20);
    });
    driver.take_effects();
    driver.step(10, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    driver.step(20, NodeEvent::LeaseRenewed { sent_at: clock_at(20) });
    assert_eq!(driver.petted_until_ms(), Some(3_520), "the shorter times apply until the new report is committed");
    let report = Some(WatchdogReport { device: watchdog_info(), timing: long_timing });
    assert_eq!(proposed_reports(&driver.take_effects()), std::slice::from_ref(&report));
    cluster.apply(Command::Watchdog { node: "n2".into(), incarnation: incarnation("n2"), report });
    driver.step(30, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    driver.answer_proposals();
    assert_eq!(driver.petted_until_ms(), Some(8_520));
    driver.take_effects();
    // A commit restores the shorter times. The node uses them at once, although its committed report still has the
    // longer ones.
    change_lease_timing(&mut cluster, |timing| *timing = short_timing);
    driver.step(40, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    assert_eq!(driver.petted_until_ms(), Some(3_520));
    assert_eq!(
        proposed_reports(&driver.take_effects()),
        [Some(WatchdogReport { device: watchdog_info(), timing: short_timing })]
    );
}

#[test]
fn watchdog_is_rearmed_with_a_new_timeout_after_its_report_is_withdrawn() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    change_lease_timing(&mut cluster, |timing| {
        timing.timeout = Duration::from_secs(5);
        timing.lease_ttl += Duration::from_secs(20);
    });
    driver.take_effects();
    driver.step(10, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    let effects = driver.take_effects();
    assert!(!has_arm_effect(&effects) && driver.node.is_watchdog_armed());
    assert_eq!(proposed_reports(&effects), [None]);
    cluster.withdraw_watchdog_report("n2");
    driver.answer_proposals();
    driver.step(20, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    assert!(has_arm_effect(&driver.take_effects()));
}

#[test]
fn isolated_node_keeps_its_services_during_and_after_maintenance() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    cluster.set_maintenance(true);
    driver.step(100, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    assert!(has_disarm_effect(&driver.take_effects()) && !driver.node.is_watchdog_armed());
    (1..40).for_each(|half_seconds| driver.hear_peers(half_seconds * 500, &[]));
    assert!(driver.node.is_isolated() && driver.last_op(ActionKind::Stop).is_none());
    // The maintenance ends for the other nodes. They cannot know whether n2 has learned that.
    cluster.suspect("n2");
    cluster.set_maintenance(false);
    assert!(cluster.state.watchdog_lease_expiry_wait(&"n2".into()).is_err());
    (40..120).for_each(|half_seconds| driver.hear_peers(half_seconds * 500, &[]));
    assert!(driver.last_op(ActionKind::Stop).is_none());
    // The log reaches n2 before the first heartbeat does.
    driver.step(63_010, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    driver.hear_peers(63_100, &["n1", "n3"]);
    assert!(driver.last_op(ActionKind::Stop).is_none() && !has_arm_effect(&driver.take_effects()));
    driver.step(63_200, NodeEvent::LeaseRenewed { sent_at: clock_at(63_150) });
    assert!(has_arm_effect(&driver.take_effects()));
    driver.step(63_300, NodeEvent::WatchdogArmed(Ok(watchdog_info())));
    assert_eq!(proposed_reports(&driver.take_effects()).len(), 1);
}

#[test]
fn a_report_that_may_still_be_on_its_way_keeps_a_watchdog_armed() {
    let mut cluster = WatchdogCluster::new();
    cluster.withdraw_watchdog_report("n2");
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    assert_eq!(proposed_reports(&driver.take_effects()).len(), 1);
    cluster.set_maintenance(true);
    driver.step(100, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    driver.hear_peers(20_000, &["n1", "n3"]);
    assert!(!has_disarm_effect(&driver.take_effects()), "the report could still be committed after the maintenance");
    driver.hear_peers(31_000, &["n1", "n3"]);
    assert!(has_disarm_effect(&driver.take_effects()));
}

#[test]
fn unwanted_inherited_watchdog_is_petted_until_it_is_disarmed() {
    let mut cluster = WatchdogCluster::new();
    let node = cluster.state.nodes.get_mut(&NodeId::new("n2")).unwrap();
    let mut document = hafen_state::StoredNodeManifest::clone(node.document.as_ref().unwrap());
    document.node.fencing.clear();
    node.document = Some(document.into());
    let mut driver = cluster.start_node("n2");
    driver.step(100, NodeEvent::LeaseRenewed { sent_at: clock_at(50) });
    assert_eq!(driver.petted_until_ms(), Some(3_550), "the leader still relies on the watchdog");
    assert!(!has_disarm_effect(&driver.take_effects()));
    cluster.withdraw_watchdog_report("n2");
    driver.step(200, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    assert!(has_disarm_effect(&driver.take_effects()));
    driver.step(300, NodeEvent::WatchdogDisarmFailed(WatchdogFailure("it cannot be stopped".into())));
    assert!(driver.node.problem_messages()[0].contains("it cannot be stopped"));
}

/// A maintenance ends so soon that the node arms its watchdog again before it learns that disarming has failed.
#[test]
fn failed_disarming_is_not_taken_for_the_result_of_the_next_arming() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    cluster.set_maintenance(true);
    driver.step(100, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    assert!(has_disarm_effect(&driver.take_effects()));
    cluster.set_maintenance(false);
    driver.step(110, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    assert!(has_arm_effect(&driver.take_effects()));

    driver.step(120, NodeEvent::WatchdogDisarmFailed(WatchdogFailure("it cannot be stopped".into())));
    let problems = driver.node.problems();
    assert!(matches!(problems[..], [LocalProblem::WatchdogNotDisarmed { .. }]), "{problems:?}");

    driver.step(130, NodeEvent::WatchdogArmed(Ok(watchdog_info())));
    assert!(driver.node.is_watchdog_armed());
    assert!(driver.node.problems().is_empty());
}
