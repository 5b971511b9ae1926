//! Probes, fencing, failures, overrides and changed definitions.

use super::*;

#[test]
fn an_idle_cluster_changes_nothing() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_running(&["a@n1", "b@n2"]);
    assert!(w.assign().changes(&w.state).is_empty());
    assert_eq!(w.steps_text(), "");
    assert_eq!(verdict(&w, "a"), InstanceVerdict::Keep);
}

#[test]
fn resources_spread_over_the_nodes_by_name() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b", "c"]);
    assert_eq!(w.placement_text(), "a@n1 b@n2 c@n1");
    assert_eq!(w.steps_text(), "!Start a@n1, !Start b@n2, !Start c@n1");
}

#[test]
fn a_changed_reason_alone_does_not_change_the_assignment() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).commit();
    w.state.assignment.get_mut(&instance_id("a")).unwrap().to.reason = Reason::TargetRole;
    assert!(w.assign().changes(&w.state).is_empty());
}

#[test]
fn a_start_waits_for_the_probe_of_every_node() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).remove_probe("a", "n2");
    assert_eq!(w.steps_text(), "!Probe a@n2, Start a@n1");
    assert_eq!(verdict(&w, "a"), InstanceVerdict::Wait(Reason::NotProbed { node: "n2".into() }));
    w.state.nodes.get_mut("n2").unwrap().membership = Membership::Left;
    assert_eq!(w.steps_text(), "!Start a@n1");
}

#[test]
fn a_probe_from_an_earlier_boot_does_not_count() {
    let mut w = two_nodes();
    w.add_resources(&["a"]);
    w.state.nodes.get_mut("n2").unwrap().incarnation.boot = "another".into();
    assert_eq!(w.steps_text(), "!Probe a@n2, Start a@n1");
}

#[test]
fn nodes_are_probed_in_maintenance_too() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).remove_probe("a", "n2").add_override(OverrideScope::Cluster, OverrideKind::Maintenance);
    assert_eq!(w.steps_text(), "!Probe a@n2");
}

#[test]
fn a_witness_is_neither_probed_nor_used() {
    let mut w = two_nodes();
    w.add_node("n3", NodeRole::Witness).add_resources(&["a"]).remove_probe("a", "n3");
    assert_eq!(w.steps_text(), "!Start a@n1");
}

#[test]
fn a_clone_is_probed_as_instance_zero() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).remove_probe("a", "n1").add_clone("a-clone", "a");
    assert_eq!(w.steps_text(), "!Probe a:0@n1, Start a:0@n1, Start a:1@n2");
}

#[test]
fn a_lost_node_is_fenced_before_its_resource_starts_elsewhere() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    assert_eq!(w.placement_text(), "a@n2");
    let fence = w.assign().fence;
    assert_eq!((fence.len(), &fence[0].node, &fence[0].executor), (1, &"n1".into(), &"n2".into()));
    assert_eq!(w.steps_text(), "Start a@n2, Fence n1");
    assert_eq!(verdict(&w, "a"), InstanceVerdict::Wait(Reason::Fencing { node: "n1".into() }));
    assert_eq!(w.run_plan(), "Fence n1, Start a@n2");
}

#[test]
fn a_lost_node_with_nothing_on_it_is_left_alone() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n2"]).suspect("n1");
    assert!(w.assign().fence.is_empty());
}

#[test]
fn an_unprobed_lost_node_delays_a_start() {
    let mut w = three_nodes();
    w.add_resources(&["a"]).remove_probe("a", "n3").suspect("n3");
    assert_eq!(w.assign().fence.len(), 1);
    assert_eq!(w.steps_text(), "Start a@n1, Fence n3");
}

#[test]
fn without_fencing_a_lost_nodes_resources_stay_blocked() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    w.spec.cluster.fencing.enabled = false;
    assert_eq!(w.placement_text(), "a@n1");
    assert!(w.assign().fence.is_empty());
    assert!(matches!(w.assign().verdicts[&instance_id("a")], InstanceVerdict::Blocked(Reason::NotProvenOff { .. })));
    assert!(matches!(verdict(&w, "a"), InstanceVerdict::Blocked(Reason::NotProvenOff { .. })));
    assert_eq!(w.steps_text(), "");
}

#[test]
fn a_resource_that_only_one_node_may_run_fences_nobody() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1").add_location("a", "n1", Strength::Required, 0);
    assert!(w.assign().fence.is_empty());
    assert_eq!(w.placement_text(), "a@n1");
}

#[test]
fn no_second_attempt_while_one_is_open() {
    let mut w = three_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1").add_fence_attempt("n1", 0, "n2");
    assert!(w.assign().fence.is_empty());
    w.state.now_ms += 60_000;
    // The attempt has failed because its deadline has passed. The pause before the next round starts at the deadline.
    assert!(w.assign().fence.is_empty());
    w.state.now_ms += 10_000;
    assert_eq!(w.assign().fence[0].executor, "n3".into());
}

#[test]
fn a_lost_executor_is_replaced_at_once_on_the_same_level() {
    let mut w = three_nodes();
    w.add_resources(&["a"])
        .set_fencing_levels("n1", 2)
        .add_running(&["a@n1"])
        .suspect("n1")
        .add_fence_attempt("n1", 0, "n2");
    assert!(w.assign().fence.is_empty());
    w.suspect("n2");
    let fence = w.assign().fence;
    assert_eq!((fence.len(), fence[0].level, &fence[0].executor), (1, 0, &"n3".into()));
}

#[test]
fn a_failed_fencing_shows_in_the_verdict() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    let now_ms = w.state.now_ms;
    let first = w.add_fence_attempt("n1", 0, "n2");
    (first.outcome, first.ended_ms) = (Some(FenceOutcome::Failed("no answer".into())), now_ms);
    assert!(matches!(verdict(&w, "a"), InstanceVerdict::Blocked(Reason::FencingFailed { .. })));
    assert_eq!(w.state.next_expiry_ms(), Some(now_ms + 10_000), "the next round needs the time to advance");
    w.state.now_ms += 10_000;
    assert_eq!(w.assign().fence.len(), 1);
    assert_eq!(w.state.next_expiry_ms(), None);
}

#[test]
fn the_next_level_follows_at_once_and_the_round_after_a_pause() {
    let mut w = three_nodes();
    w.add_resources(&["a"]).set_fencing_levels("n1", 2).add_running(&["a@n1"]).suspect("n1");
    let now_ms = w.state.now_ms;
    let first = w.add_fence_attempt("n1", 0, "n2");
    (first.outcome, first.ended_ms) = (Some(FenceOutcome::Failed("no".into())), now_ms);
    assert_eq!(w.assign().fence[0].level, 1);
    let second = w.add_fence_attempt("n1", 1, "n2");
    (second.outcome, second.ended_ms) = (Some(FenceOutcome::Unknown("lost".into())), now_ms);
    assert!(w.assign().fence.is_empty());
    w.state.now_ms += 10_000;
    assert_eq!((w.assign().fence[0].level, &w.assign().fence[0].executor), (0, &"n3".into()));
}

#[test]
fn a_node_fenced_too_often_stays_off() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    assert_eq!(w.assign().fence[0].action, FencingAction::Reboot);
    w.state.nodes.get_mut("n1").unwrap().fence_times_ms = vec![999_000; 3];
    assert_eq!(w.assign().fence[0].action, FencingAction::Off);
}

#[test]
fn a_failure_that_must_be_fenced_takes_the_whole_node() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_running(&["a@n1", "b@n1"]).add_failure("a@n1", FailureKind::TimedOut).fence = true;
    assert_eq!(w.steps_text(), "Start a@n2, Start b@n2, Fence n1");
    assert_eq!(w.assign().fence.len(), 1);
}

#[test]
fn a_failed_stop_that_cannot_be_fenced_blocks() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).add_failure("a@n1", FailureKind::Failed).blocked = true;
    assert_eq!(w.steps_text(), "");
    assert_eq!(w.placement_text(), "a@n1");
    assert!(matches!(verdict(&w, "a"), InstanceVerdict::Blocked(Reason::FailedBlocked { .. })));
}

#[test]
fn a_dead_resource_is_stopped_and_restarted_in_place() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_running(&["a@n2"]).add_failure("a@n2", FailureKind::Died);
    assert_eq!(w.run_plan(), "Start b@n1, Stop a@n2, Start a@n2");
}

#[test]
fn too_many_failures_move_a_resource_until_they_expire() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).add_history("a@n1", 3);
    assert_eq!(w.placement_text(), "a@n2");
    assert_eq!(w.steps_text(), "Start a@n2, !Stop a@n1");
    w.state.now_ms += 600_000;
    assert_eq!(w.placement_text(), "a@n1");
}

#[test]
fn threshold_zero_never_bans() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).add_history("a@n1", 99);
    w.resource_mut("a").failure.threshold = 0;
    assert_eq!(w.steps_text(), "");
}

#[test]
fn a_failed_start_goes_elsewhere_and_comes_back_after_a_pause() {
    let mut w = two_nodes();
    w.add_resources(&["a"]);
    let later = w.state.now_ms + 5_000;
    for node in ["a@n1", "a@n2"] {
        let record = w.add_history(node, 1);
        (record.start_failed, record.retry_ms) = (true, later);
    }
    assert_eq!(w.placement_text(), "");
    assert!(matches!(w.assign().verdicts[&instance_id("a")], InstanceVerdict::Wait(Reason::Backoff { .. })));
    w.state.now_ms = later;
    assert_eq!(w.steps_text(), "!Start a@n1");
    w.state.history.remove(&claim_key("a@n2"));
    assert_eq!(w.placement_text(), "a@n2", "nothing failed there, so it comes before another try");
}

#[test]
fn on_fail_move_stop_and_standby() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_running(&["a@n1", "b@n1"]).add_history("a@n1", 1).moved = true;
    assert_eq!(w.placement_text(), "a@n2 b@n1");
    w.add_history("a@n1", 1).stopped = true;
    assert_eq!(w.placement_text(), "b@n1");
    w.add_history("a@n1", 1).standby = true;
    assert_eq!(w.placement_text(), "a@n2 b@n2");
}

#[test]
fn a_node_without_the_program_is_banned() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).set_probe("a", "n1", MonitorResult::NotInstalled);
    assert_eq!(w.steps_text(), "!Start a@n2");
}

#[test]
fn a_drained_node_is_emptied() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).drain("n1");
    assert_eq!(w.steps_text(), "Start a@n2, !Stop a@n1");
    let graph = w.graph();
    assert_eq!(graph.ready(&"n1".into()).next().unwrap().reason, Reason::Draining { node: "n1".into() });
    assert_eq!(w.run_plan(), "Stop a@n1, Start a@n2");
}

#[test]
fn an_expired_override_has_no_effect() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]);
    w.add_override(OverrideScope::Node("n1".into()), OverrideKind::Drain).expires_ms = Some(1_000_000);
    assert_eq!(w.steps_text(), "");
}

#[test]
fn a_move_is_beaten_by_a_ban() {
    let mut w = three_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]);
    w.add_override(OverrideScope::Resource("a".into()), OverrideKind::Move { to: "n3".into() });
    assert_eq!(w.placement_text(), "a@n3");
    w.add_location("a", "n3", Strength::Forbidden, 0);
    assert_eq!(w.placement_text(), "a@n1");
}

#[test]
fn a_ban_by_an_operator_moves_the_resource() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]);
    w.add_override(OverrideScope::Resource("a".into()), OverrideKind::Ban { node: "n1".into() });
    assert_eq!(w.placement_text(), "a@n2");
}

#[test]
fn stopped_by_target_role_and_by_override() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_running(&["a@n1", "b@n1"]).resource_mut("a").target_role = TargetRole::Stopped;
    w.add_override(OverrideScope::Resource("b".into()), OverrideKind::Stop);
    assert_eq!(w.steps_text(), "!Stop a@n1, !Stop b@n1");
    assert_eq!(w.run_plan(), "Stop a@n1, Stop b@n1");
}

#[test]
fn unmanaged_resources_are_left_alone_but_counted() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_running(&["a@n1"]).colocate("b", "a", Strength::Required, 0);
    w.add_failure("a@n1", FailureKind::Died);
    w.resource_mut("a").managed = false;
    assert_eq!(w.steps_text(), "!Start b@n1");
    assert_eq!(verdict(&w, "a"), InstanceVerdict::Blocked(Reason::Unmanaged));
}

#[test]
fn a_node_in_maintenance_keeps_what_it_has_and_gets_nothing() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"])
        .add_running(&["a@n1"])
        .add_override(OverrideScope::Node("n1".into()), OverrideKind::Maintenance);
    w.add_failure("a@n1", FailureKind::Died);
    assert_eq!(w.steps_text(), "!Start b@n2");
}

#[test]
fn a_resource_gone_from_git_is_stopped() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).spec.resources.clear();
    let changes = w.assign().changes(&w.state);
    assert!(changes.len() == 1 && changes[0].to.is_none());
    assert_eq!(w.steps_text(), "!Stop a@n1");
}

#[test]
fn a_renamed_resource_waits_for_the_stop_under_its_old_name() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_running(&["a@n1"]);
    w.resource_mut("b").params = w.spec.resources["a"].params.clone();
    let mut unprobed = two_nodes();
    unprobed.add_resources(&["a", "b"]).add_running(&["a@n1"]);
    unprobed.resource_mut("b").params = unprobed.spec.resources["a"].params.clone();
    unprobed.spec.resources.remove("a");
    assert_eq!(
        unprobed.steps_text(),
        "Probe b@n1, Probe b@n2, Start b@n1, !Stop a@n1",
        "a probe would see the old one"
    );
    w.probe_all().spec.resources.remove("a");
    assert_eq!(w.steps_text(), "Start b@n1, !Stop a@n1");
}

#[test]
fn changed_parameters_restart_the_resource() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).resource_mut("a").params.insert("x".into(), "1".into());
    assert_eq!(w.steps_text(), "!Probe a@n2, Start a@n1, !Stop a@n1");
    assert_eq!(w.run_plan(), "Stop a@n1, Start a@n1");
}

#[test]
fn a_reencrypted_secret_restarts_the_resource_but_a_moved_one_does_not() {
    let encrypted = |line: u32, text: &[u8]| {
        let origin = Origin { file: "a.yaml".into(), line, column: 1 };
        SecretRef::Age(AgeSecret {
            at: origin,
            ciphertext_digest: Digest::of(text),
            recipients: Vec::new(),
            armor: line.to_string(),
        })
    };
    let mut w = two_nodes();
    w.add_resources(&["a"]).resource_mut("a").secrets.insert("passwd".into(), encrypted(7, b"one"));
    w.add_running(&["a@n1"]).set_probe("a", "n2", MonitorResult::Stopped);
    w.resource_mut("a").secrets.insert("passwd".into(), encrypted(9, b"one"));
    assert_eq!(w.steps_text(), "");
    w.resource_mut("a").secrets.insert("passwd".into(), encrypted(9, b"two"));
    assert_eq!(w.run_plan(), "Stop a@n1, Start a@n1");
    w.resource_mut("a").secrets.clear();
    assert_eq!(w.run_plan(), "Stop a@n1, Start a@n1");
}

#[test]
fn a_requested_fencing_also_applies_to_an_online_node() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n2"]).add_override(OverrideScope::Node("n1".into()), OverrideKind::Fence);
    assert_eq!(w.assign().fence[0].node, "n1".into());
    assert_eq!(w.steps_text(), "");
    w.drain("n2");
    assert_eq!(w.placement_text(), "", "nothing is given to a node that is about to go");
}

#[test]
fn a_watchdog_needs_no_attempt() {
    let mut w = two_nodes();
    w.spec.devices.values_mut().for_each(|device| device.agent = "watchdog".into());
    w.sync_node_manifest("n1");
    w.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    assert_eq!(w.placement_text(), "a@n2");
    assert!(w.assign().fence.is_empty());
    assert_eq!(w.steps_text(), "Start a@n2");
    assert_eq!(verdict(&w, "a"), InstanceVerdict::Wait(Reason::NodeLost { node: "n1".into() }));
}

#[test]
fn a_node_removed_from_git_is_emptied() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).spec.nodes.remove("n1");
    assert_eq!(w.run_plan(), "Stop a@n1, Start a@n2");
}

#[test]
fn a_failed_stop_on_the_only_node_waits_for_an_operator() {
    let mut w = TestCluster::new(&["n1"]);
    w.add_resources(&["a"]).add_running(&["a@n1"]).add_failure("a@n1", FailureKind::TimedOut).fence = true;
    assert!(w.assign().fence.is_empty());
    assert_eq!(w.steps_text(), "");
    assert!(matches!(verdict(&w, "a"), InstanceVerdict::Blocked(Reason::FailedBlocked { .. })));
}

#[test]
fn a_witness_fences_where_nobody_else_can() {
    let mut w = two_nodes();
    w.add_node("n3", NodeRole::Witness).add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    assert_eq!(w.assign().fence[0].executor, "n2".into());
    w.state.nodes.get_mut("n2").unwrap().membership = Membership::Left;
    assert_eq!(w.assign().fence[0].executor, "n3".into());
}

#[test]
fn reloadable_parameters_cause_no_restart() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_order("a", "b");
    w.add_running(&["a@n1", "b@n1"]).resource_mut("a").params.insert("size".into(), "1".into());
    let agent = w.resource_mut("a").agent.clone();
    let reload = Some(ReloadSupport { legacy: false, params: ["size".to_owned()].into() });
    w.spec.agents.insert(agent, AgentTraits { unique: Default::default(), reload });
    w.set_probe("a", "n2", MonitorResult::Stopped);
    assert_eq!(w.clone().run_plan(), "Stop b@n1, Stop a@n1, Start a@n1, Start b@n1", "not every program knows how");
    w.state.feature_level = 2;
    assert_eq!(w.steps_text(), "!Reload a@n1");
    let predicted = crate::predict(&w.spec, &w.state);
    assert_eq!((predicted.len(), predicted[0].kind), (1, crate::PredictedKind::Reload));
    let mut other = w.clone();
    other.resource_mut("a").params.insert("state".into(), "/elsewhere".into());
    assert_eq!(other.run_plan(), "Stop b@n1, Stop a@n1, Start a@n1, Start b@n1");
    // A reload that has begun is finished, even if the definition changes again. After a failed reload the resource
    // stops.
    w.add_claim("a@n1", Phase::Reloading, Role::Started);
    w.resource_mut("a").params.insert("state".into(), "/elsewhere".into());
    w.set_probe("a", "n2", MonitorResult::Stopped);
    assert_eq!(w.steps_text(), "!Reload a@n1");
    w.add_failure("a@n1", FailureKind::Failed).action = ActionKind::Reload;
    assert_eq!(w.run_plan(), "Stop b@n1, Stop a@n1, Start a@n1, Start b@n1");
}

#[test]
fn a_test_of_one_level_uses_that_level_alone() {
    let mut w = two_nodes();
    w.spec.nodes.get_mut("n1").unwrap().fencing = vec![vec!["pdu-n1".into()], vec!["pdu-n2".into()]];
    w.sync_node_manifest("n1");
    w.add_resources(&["a"])
        .add_running(&["a@n2"])
        .add_override(OverrideScope::Node("n1".into()), OverrideKind::TestFence { level: 1 });
    let fence = w.assign().fence;
    assert_eq!((fence.len(), fence[0].level, fence[0].devices.clone()), (1, 1, vec!["pdu-n2".into()]));
    // An earlier attempt with this level does not matter for the test.
    let now_ms = w.state.now_ms;
    let before = w.add_fence_attempt("n1", 1, "n2");
    (before.outcome, before.ended_ms) = (Some(FenceOutcome::Failed("no".into())), now_ms);
    assert_eq!(w.assign().fence[0].level, 1);
    w.state.overrides.clear();
    assert!(w.assign().fence.is_empty(), "and when it is over nobody wants it off");
}

#[test]
fn a_halted_resource_is_not_placed() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).state.halted.insert("a".into());
    assert_eq!(w.placement_text(), "b@n1");
}
