//! Probes, fencing, failures, overrides and changed definitions.

use super::*;
use crate::voters::pair_nodes_to_fence;
use hafen_state::Feature;

#[test]
fn an_idle_cluster_changes_nothing() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_running(&["a@n1", "b@n2"]);
    assert!(cluster.assign().changes(&cluster.state).is_empty());
    assert_eq!(cluster.steps_text(), "");
    assert_eq!(verdict(&cluster, "a"), InstanceVerdict::Keep);
}

#[test]
fn resources_spread_over_the_nodes_by_name() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b", "c"]);
    assert_eq!(cluster.placement_text(), "a@n1 b@n2 c@n1");
    assert_eq!(cluster.steps_text(), "!Start a@n1, !Start b@n2, !Start c@n1");
}

#[test]
fn a_changed_reason_alone_does_not_change_the_assignment() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).commit();
    cluster.state.assignment.get_mut(&instance_id("a")).unwrap().to.reason = Reason::TargetRole;
    assert!(cluster.assign().changes(&cluster.state).is_empty());
}

#[test]
fn a_start_waits_for_the_probe_of_every_node() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).remove_probe("a", "n2");
    assert_eq!(cluster.steps_text(), "!Probe a@n2, Start a@n1");
    assert_eq!(verdict(&cluster, "a"), InstanceVerdict::Wait(Reason::NotProbed { node: "n2".into() }));
    cluster.state.nodes.get_mut("n2").unwrap().membership = Membership::Left;
    assert_eq!(cluster.steps_text(), "!Start a@n1");
}

#[test]
fn a_probe_from_an_earlier_boot_does_not_count() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]);
    cluster.state.nodes.get_mut("n2").unwrap().incarnation.boot = "another".into();
    assert_eq!(cluster.steps_text(), "!Probe a@n2, Start a@n1");
}

#[test]
fn nodes_are_probed_in_maintenance_too() {
    let mut cluster = two_nodes();
    cluster
        .add_resources(&["a"])
        .remove_probe("a", "n2")
        .add_override(OverrideScope::Cluster, OverrideKind::Maintenance);
    assert_eq!(cluster.steps_text(), "!Probe a@n2");
}

#[test]
fn a_witness_is_neither_probed_nor_used() {
    let mut cluster = two_nodes();
    cluster.add_node("n3", NodeRole::Witness).add_resources(&["a"]).remove_probe("a", "n3");
    assert_eq!(cluster.steps_text(), "!Start a@n1");
}

#[test]
fn a_clone_is_probed_as_instance_zero() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).remove_probe("a", "n1").add_clone("a-clone", "a");
    assert_eq!(cluster.steps_text(), "!Probe a:0@n1, Start a:0@n1, Start a:1@n2");
}

#[test]
fn a_lost_node_is_fenced_before_its_resource_starts_elsewhere() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    assert_eq!(cluster.placement_text(), "a@n2");
    let fence_decisions = cluster.assign().fence;
    assert_eq!(
        (fence_decisions.len(), &fence_decisions[0].node, &fence_decisions[0].executor),
        (1, &"n1".into(), &"n2".into())
    );
    assert_eq!(cluster.steps_text(), "Start a@n2, Fence n1");
    assert_eq!(verdict(&cluster, "a"), InstanceVerdict::Wait(Reason::Fencing { node: "n1".into() }));
    assert_eq!(cluster.run_plan(), "Fence n1, Start a@n2");
}

#[test]
fn a_lost_node_with_nothing_on_it_is_not_fenced_at_once() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n2"]).suspect("n1");
    assert!(cluster.assign().fence.is_empty());
}

#[test]
fn an_unprobed_lost_node_delays_a_start() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["a"]).remove_probe("a", "n3").suspect("n3");
    assert_eq!(cluster.assign().fence.len(), 1);
    assert_eq!(cluster.steps_text(), "Start a@n1, Fence n3");
}

#[test]
fn without_fencing_a_lost_nodes_resources_stay_blocked() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    cluster.spec.cluster.fencing.enabled = false;
    assert_eq!(cluster.placement_text(), "a@n1");
    assert!(cluster.assign().fence.is_empty());
    assert!(matches!(
        cluster.assign().verdicts[&instance_id("a")],
        InstanceVerdict::Blocked(Reason::NotProvenOff { .. })
    ));
    assert!(matches!(verdict(&cluster, "a"), InstanceVerdict::Blocked(Reason::NotProvenOff { .. })));
    assert_eq!(cluster.steps_text(), "");
}

#[test]
fn a_resource_that_only_one_node_may_run_fences_nobody() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1").add_location("a", "n1", Strength::Required, 0);
    assert!(cluster.assign().fence.is_empty());
    assert_eq!(cluster.placement_text(), "a@n1");
}

#[test]
fn no_second_attempt_while_one_is_open() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1").add_fence_attempt("n1", 0, "n2");
    assert!(cluster.assign().fence.is_empty());
    cluster.state.now_ms += 60_000;
    // The attempt has failed because its deadline has passed. The pause before the next round starts at the deadline.
    assert!(cluster.assign().fence.is_empty());
    cluster.state.now_ms += 10_000;
    assert_eq!(cluster.assign().fence[0].executor, "n3".into());
}

#[test]
fn a_lost_executor_is_replaced_at_once_on_the_same_level() {
    let mut cluster = three_nodes();
    cluster
        .add_resources(&["a"])
        .set_fencing_levels("n1", 2)
        .add_running(&["a@n1"])
        .suspect("n1")
        .add_fence_attempt("n1", 0, "n2");
    assert!(cluster.assign().fence.is_empty());
    cluster.suspect("n2");
    let fence_decisions = cluster.assign().fence;
    assert_eq!((fence_decisions.len(), fence_decisions[0].level, &fence_decisions[0].executor), (1, 0, &"n3".into()));
}

#[test]
fn a_failed_fencing_shows_in_the_verdict() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    let now_ms = cluster.state.now_ms;
    let first_attempt = cluster.add_fence_attempt("n1", 0, "n2");
    first_attempt.outcome = Some(FenceOutcome::Failed("no answer".into()));
    first_attempt.ended_ms = now_ms;
    assert!(matches!(verdict(&cluster, "a"), InstanceVerdict::Blocked(Reason::FencingFailed { .. })));
    assert_eq!(cluster.state.next_expiry_ms(), Some(now_ms + 10_000), "the next round needs the time to advance");
    cluster.state.now_ms += 10_000;
    assert_eq!(cluster.assign().fence.len(), 1);
    assert_eq!(cluster.state.next_expiry_ms(), cluster.state.idle_fencing_time_ms(&"n1".into()));
}

#[test]
fn the_next_level_follows_at_once_and_the_round_after_a_pause() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["a"]).set_fencing_levels("n1", 2).add_running(&["a@n1"]).suspect("n1");
    let now_ms = cluster.state.now_ms;
    let first_attempt = cluster.add_fence_attempt("n1", 0, "n2");
    first_attempt.outcome = Some(FenceOutcome::Failed("no".into()));
    first_attempt.ended_ms = now_ms;
    assert_eq!(cluster.assign().fence[0].level, 1);
    let second_attempt = cluster.add_fence_attempt("n1", 1, "n2");
    second_attempt.outcome = Some(FenceOutcome::Unknown("lost".into()));
    second_attempt.ended_ms = now_ms;
    assert!(cluster.assign().fence.is_empty());
    cluster.state.now_ms += 10_000;
    assert_eq!((cluster.assign().fence[0].level, &cluster.assign().fence[0].executor), (0, &"n3".into()));
}

#[test]
fn a_node_fenced_too_often_stays_off() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    assert_eq!(cluster.assign().fence[0].action, FencingAction::Reboot);
    cluster.state.nodes.get_mut("n1").unwrap().fence_times_ms = vec![999_000; 3];
    assert_eq!(cluster.assign().fence[0].action, FencingAction::Off);
}

#[test]
fn a_failure_that_must_be_fenced_takes_the_whole_node() {
    let mut cluster = two_nodes();
    cluster
        .add_resources(&["a", "b"])
        .add_running(&["a@n1", "b@n1"])
        .add_failure("a@n1", FailureKind::TimedOut)
        .fence = true;
    assert!(cluster.assign().fence.is_empty(), "that would cost the quorum");
    cluster.add_node("n3", hafen_model::NodeRole::Witness);
    assert_eq!(cluster.steps_text(), "Start a@n2, Start b@n2, Fence n1");
    assert_eq!(cluster.assign().fence.len(), 1);
}

#[test]
fn a_failed_stop_that_cannot_be_fenced_blocks() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).add_failure("a@n1", FailureKind::Failed).blocked = true;
    assert_eq!(cluster.steps_text(), "");
    assert_eq!(cluster.placement_text(), "a@n1");
    assert!(matches!(verdict(&cluster, "a"), InstanceVerdict::Blocked(Reason::FailedBlocked { .. })));
}

#[test]
fn a_dead_resource_is_stopped_and_restarted_in_place() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_running(&["a@n2"]).add_failure("a@n2", FailureKind::Died);
    assert_eq!(cluster.run_plan(), "Start b@n1, Stop a@n2, Start a@n2");
}

#[test]
fn too_many_failures_move_a_resource_until_they_expire() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).add_history("a@n1", 3);
    assert_eq!(cluster.placement_text(), "a@n2");
    assert_eq!(cluster.steps_text(), "Start a@n2, !Stop a@n1");
    cluster.state.now_ms += 600_000;
    assert_eq!(cluster.placement_text(), "a@n1");
}

#[test]
fn threshold_zero_never_bans() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).add_history("a@n1", 99);
    cluster.resource_mut("a").failure.threshold = 0;
    assert_eq!(cluster.steps_text(), "");
}

#[test]
fn a_failed_start_goes_elsewhere_and_comes_back_after_a_pause() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]);
    let retry_ms = cluster.state.now_ms + 5_000;
    for node in ["a@n1", "a@n2"] {
        let history = cluster.add_history(node, 1);
        history.start_failed = true;
        history.retry_ms = retry_ms;
    }
    assert_eq!(cluster.placement_text(), "");
    assert!(matches!(cluster.assign().verdicts[&instance_id("a")], InstanceVerdict::Wait(Reason::Backoff { .. })));
    cluster.state.now_ms = retry_ms;
    assert_eq!(cluster.steps_text(), "!Start a@n1");
    cluster.state.history.remove(&claim_key("a@n2"));
    assert_eq!(cluster.placement_text(), "a@n2", "nothing failed there, so it comes before another try");
}

#[test]
fn on_fail_move_stop_and_standby() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_running(&["a@n1", "b@n1"]).add_history("a@n1", 1).moved = true;
    assert_eq!(cluster.placement_text(), "a@n2 b@n1");
    cluster.add_history("a@n1", 1).stopped = true;
    assert_eq!(cluster.placement_text(), "b@n1");
    cluster.add_history("a@n1", 1).standby = true;
    assert_eq!(cluster.placement_text(), "a@n2 b@n2");
}

#[test]
fn a_node_without_the_program_is_banned() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).set_probe("a", "n1", MonitorResult::NotInstalled);
    assert_eq!(cluster.steps_text(), "!Start a@n2");
}

#[test]
fn a_drained_node_is_emptied() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).drain("n1");
    assert_eq!(cluster.steps_text(), "Start a@n2, !Stop a@n1");
    let graph = cluster.graph();
    assert_eq!(graph.ready(&"n1".into()).next().unwrap().reason, Reason::Draining { node: "n1".into() });
    assert_eq!(cluster.run_plan(), "Stop a@n1, Start a@n2");
}

#[test]
fn an_expired_override_has_no_effect() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]);
    cluster.add_override(OverrideScope::Node("n1".into()), OverrideKind::Drain).expires_ms = Some(1_000_000);
    assert_eq!(cluster.steps_text(), "");
}

#[test]
fn a_move_is_beaten_by_a_ban() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]);
    cluster.add_override(OverrideScope::Resource("a".into()), OverrideKind::Move { to: "n3".into() });
    assert_eq!(cluster.placement_text(), "a@n3");
    cluster.add_location("a", "n3", Strength::Forbidden, 0);
    assert_eq!(cluster.placement_text(), "a@n1");
}

#[test]
fn a_ban_by_an_operator_moves_the_resource() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]);
    cluster.add_override(OverrideScope::Resource("a".into()), OverrideKind::Ban { node: "n1".into() });
    assert_eq!(cluster.placement_text(), "a@n2");
}

#[test]
fn stopped_by_target_role_and_by_override() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_running(&["a@n1", "b@n1"]).resource_mut("a").target_role =
        TargetRole::Stopped;
    cluster.add_override(OverrideScope::Resource("b".into()), OverrideKind::Stop);
    assert_eq!(cluster.steps_text(), "!Stop a@n1, !Stop b@n1");
    assert_eq!(cluster.run_plan(), "Stop a@n1, Stop b@n1");
}

#[test]
fn unmanaged_resources_are_left_alone_but_counted() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_running(&["a@n1"]).colocate("b", "a", Strength::Required, 0);
    cluster.add_failure("a@n1", FailureKind::Died);
    cluster.resource_mut("a").managed = false;
    assert_eq!(cluster.steps_text(), "!Start b@n1");
    assert_eq!(verdict(&cluster, "a"), InstanceVerdict::Blocked(Reason::Unmanaged));
}

#[test]
fn a_node_in_maintenance_keeps_what_it_has_and_gets_nothing() {
    let mut cluster = two_nodes();
    cluster
        .add_resources(&["a", "b"])
        .add_running(&["a@n1"])
        .add_override(OverrideScope::Node("n1".into()), OverrideKind::Maintenance);
    cluster.add_failure("a@n1", FailureKind::Died);
    assert_eq!(cluster.steps_text(), "!Start b@n2");
}

#[test]
fn a_resource_gone_from_git_is_stopped() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).spec.resources.clear();
    let changes = cluster.assign().changes(&cluster.state);
    assert!(changes.len() == 1 && changes[0].to.is_none());
    assert_eq!(cluster.steps_text(), "!Stop a@n1");
}

#[test]
fn a_renamed_resource_waits_for_the_stop_under_its_old_name() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_running(&["a@n1"]);
    cluster.resource_mut("b").params = cluster.spec.resources["a"].params.clone();
    let mut unprobed_cluster = two_nodes();
    unprobed_cluster.add_resources(&["a", "b"]).add_running(&["a@n1"]);
    unprobed_cluster.resource_mut("b").params = unprobed_cluster.spec.resources["a"].params.clone();
    unprobed_cluster.spec.resources.remove("a");
    assert_eq!(
        unprobed_cluster.steps_text(),
        "Probe b@n1, !Probe b@n2, Start b@n1, Stop a@n1",
        "the probe on n1 would see the old one, which runs until n2 has answered"
    );
    unprobed_cluster.state.feature_level = Feature::EarlierProbes.level() - 1;
    assert_eq!(unprobed_cluster.steps_text(), "Probe b@n1, Probe b@n2, Start b@n1, !Stop a@n1");
    cluster.probe_all().spec.resources.remove("a");
    assert_eq!(cluster.steps_text(), "Start b@n1, !Stop a@n1");
}

#[test]
fn changed_parameters_restart_the_resource() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).resource_mut("a").params.insert("x".into(), "1".into());
    assert_eq!(cluster.steps_text(), "!Probe a@n2, Start a@n1, Stop a@n1");
    assert_eq!(cluster.run_plan(), "Stop a@n1, Start a@n1");
}

#[test]
fn a_reencrypted_secret_restarts_the_resource_but_a_moved_one_does_not() {
    let age_secret = |line: u32, text: &[u8]| {
        let origin = Origin { file: "a.yaml".into(), line, column: 1 };
        SecretRef::Age(AgeSecret {
            origin,
            ciphertext_digest: Digest::of(text),
            recipients: Vec::new(),
            armor: line.to_string(),
        })
    };
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).resource_mut("a").secrets.insert("passwd".into(), age_secret(7, b"one"));
    cluster.add_running(&["a@n1"]).set_probe("a", "n2", MonitorResult::Stopped);
    cluster.resource_mut("a").secrets.insert("passwd".into(), age_secret(9, b"one"));
    assert_eq!(cluster.steps_text(), "");
    cluster.resource_mut("a").secrets.insert("passwd".into(), age_secret(9, b"two"));
    assert_eq!(cluster.run_plan(), "Stop a@n1, Start a@n1");
    cluster.resource_mut("a").secrets.clear();
    assert_eq!(cluster.run_plan(), "Stop a@n1, Start a@n1");
}

#[test]
fn a_requested_fencing_also_applies_to_an_online_node() {
    let mut cluster = two_nodes();
    cluster
        .add_resources(&["a"])
        .add_running(&["a@n2"])
        .add_override(OverrideScope::Node("n1".into()), OverrideKind::Fence);
    assert_eq!(cluster.assign().fence[0].node, "n1".into());
    assert_eq!(cluster.steps_text(), "");
    cluster.drain("n2");
    assert_eq!(cluster.placement_text(), "", "nothing is given to a node that is about to go");
}

#[test]
fn a_watchdog_needs_no_attempt() {
    let mut cluster = two_nodes();
    cluster.spec.devices.values_mut().for_each(|device| device.agent = "watchdog".into());
    cluster.sync_node_manifest("n1");
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    assert_eq!(cluster.placement_text(), "a@n1", "nothing shows that the watchdog is armed");
    cluster.state.origin = hafen_state::StateOrigin::Hypothetical;
    assert_eq!(cluster.placement_text(), "a@n2");
    assert!(cluster.assign().fence.is_empty());
    assert_eq!(cluster.steps_text(), "Start a@n2");
    assert_eq!(verdict(&cluster, "a"), InstanceVerdict::Wait(Reason::NodeLost { node: "n1".into() }));
}

#[test]
fn a_node_removed_from_git_is_emptied() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).spec.nodes.remove("n1");
    assert_eq!(cluster.run_plan(), "Stop a@n1, Start a@n2");
}

#[test]
fn a_failed_stop_on_the_only_node_waits_for_an_operator() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).add_failure("a@n1", FailureKind::TimedOut).fence = true;
    assert!(cluster.assign().fence.is_empty());
    assert_eq!(cluster.steps_text(), "");
    assert!(matches!(verdict(&cluster, "a"), InstanceVerdict::Blocked(Reason::FailedBlocked { .. })));
}

#[test]
fn a_failed_stop_takes_the_vote_of_a_node_of_a_pair_only_if_it_is_fenced() {
    let mut cluster = two_nodes();
    cluster.spec.cluster.pair = Some(Pair::default());
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).add_failure("a@n1", FailureKind::TimedOut).fence = true;
    assert_eq!(pair_nodes_to_fence(&cluster.spec, &cluster.state), ["n1".into()].into());
    cluster.add_location("a", "n1", Strength::Required, 0);
    assert!(pair_nodes_to_fence(&cluster.spec, &cluster.state).is_empty());
}

#[test]
fn a_witness_fences_where_nobody_else_can() {
    let mut cluster = two_nodes();
    cluster.add_node("n3", NodeRole::Witness).add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    assert_eq!(cluster.assign().fence[0].executor, "n2".into());
    cluster.state.nodes.get_mut("n2").unwrap().membership = Membership::Left;
    assert_eq!(cluster.assign().fence[0].executor, "n3".into());
}

#[test]
fn reloadable_parameters_cause_no_restart() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_order("a", "b");
    cluster.add_running(&["a@n1", "b@n1"]).resource_mut("a").params.insert("size".into(), "1".into());
    let agent = cluster.resource_mut("a").agent.clone();
    let reload_support = Some(ReloadSupport { uses_legacy_action: false, params: ["size".to_owned()].into() });
    cluster.spec.agents.insert(agent, AgentTraits { unique: Default::default(), reload: reload_support });
    cluster.set_probe("a", "n2", MonitorResult::Stopped);
    cluster.state.feature_level = 1;
    assert_eq!(
        cluster.clone().run_plan(),
        "Stop b@n1, Stop a@n1, Start a@n1, Start b@n1",
        "not every program knows how"
    );
    cluster.state.feature_level = 2;
    assert_eq!(cluster.steps_text(), "!Reload a@n1");
    let predicted_actions = crate::predict(&cluster.spec, &cluster.state);
    assert_eq!((predicted_actions.len(), predicted_actions[0].kind), (1, crate::PredictedKind::Reload));
    let mut changed_cluster = cluster.clone();
    changed_cluster.resource_mut("a").params.insert("state".into(), "/elsewhere".into());
    assert_eq!(changed_cluster.run_plan(), "Stop b@n1, Stop a@n1, Start a@n1, Start b@n1");
    // A reload that has begun is finished, even if the definition changes again. After a failed reload the resource
    // stops.
    cluster.add_claim("a@n1", Phase::Reloading, Role::Started);
    cluster.resource_mut("a").params.insert("state".into(), "/elsewhere".into());
    cluster.set_probe("a", "n2", MonitorResult::Stopped);
    assert_eq!(cluster.steps_text(), "!Reload a@n1");
    cluster.add_failure("a@n1", FailureKind::Failed).action = ActionKind::Reload;
    assert_eq!(cluster.run_plan(), "Stop b@n1, Stop a@n1, Start a@n1, Start b@n1");
}

#[test]
fn a_test_of_one_level_uses_that_level_alone() {
    let mut cluster = two_nodes();
    cluster.spec.nodes.get_mut("n1").unwrap().fencing = vec![vec!["pdu-n1".into()], vec!["pdu-n2".into()]];
    cluster.sync_node_manifest("n1");
    cluster
        .add_resources(&["a"])
        .add_running(&["a@n2"])
        .add_override(OverrideScope::Node("n1".into()), OverrideKind::TestFence { level: 1 });
    let fence_decisions = cluster.assign().fence;
    assert_eq!(
        (fence_decisions.len(), fence_decisions[0].level, fence_decisions[0].devices.clone()),
        (1, 1, vec!["pdu-n2".into()])
    );
    // An earlier attempt with this level does not matter for the test.
    let now_ms = cluster.state.now_ms;
    let earlier_attempt = cluster.add_fence_attempt("n1", 1, "n2");
    earlier_attempt.outcome = Some(FenceOutcome::Failed("no".into()));
    earlier_attempt.ended_ms = now_ms;
    assert_eq!(cluster.assign().fence[0].level, 1);
    cluster.state.overrides.clear();
    assert!(cluster.assign().fence.is_empty(), "and when it is over nobody wants it off");
}

#[test]
fn a_halted_resource_is_not_placed() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).state.halted.insert("a".into());
    assert_eq!(cluster.placement_text(), "b@n1");
}

#[test]
fn a_service_goes_where_its_failed_address_is_retried_unless_it_runs() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "ip"]);
    cluster.spec.add_colocation("ip", "a", Strength::Required, 1);
    cluster.add_history("ip@n2", 3);
    cluster.state.now_ms += 30_000;
    cluster.add_history("ip@n1", 3);
    assert_eq!(cluster.placement_text(), "a@n2 ip@n2");
    cluster.add_running(&["a@n1"]);
    assert!(cluster.placement_text().starts_with("a@n1"));
}

#[test]
fn nothing_is_demoted_for_a_lost_node_before_the_leader_has_planned_again() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["db"]).add_clone("c", "db").promotable =
        Some(hafen_model::Promotable { max: 1, per_node: 1 });
    cluster.add_promoted("db:0@n1").add_running(&["db:1@n2"]).suspect("n2");
    let is_demotion_blocked = |cluster: &TestCluster| {
        let graph = cluster.graph();
        let demotion = graph.steps().find(|step| step.kind == crate::StepKind::Demote).unwrap();
        graph.blocked(demotion).is_some()
    };
    cluster.add_assignment("db:0@n1", Role::Unpromoted);
    assert!(!is_demotion_blocked(&cluster));
    cluster.add_assignment("db:1@n2", Role::Promoted);
    assert!(is_demotion_blocked(&cluster));
}
