//! Tests how the leader counts the leases of other nodes.

use super::*;
use expect_test::expect;

#[test]
fn leader_counts_a_lease_from_its_last_ack_and_acks_no_suspect() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n1");
    driver.hear_peers(0, &["n2", "n3"]);
    driver.answer_proposals();
    assert_eq!(driver.confirm_leadership(5_000, &["n2", "n3"]), ["n2", "n3"]);
    // The leader is confirmed again, but no newer heartbeat of n2 has arrived. So the lease of n2 still counts from the
    // first confirmation.
    driver.hear_peers(6_000, &["n3"]);
    let repeated_heartbeats = [(NodeId::new("n2"), (incarnation("n2"), 5_000))].into();
    driver.step(
        6_500,
        NodeEvent::LeadershipConfirmed { term: 1, started_at: clock_at(6_400), heartbeats: repeated_heartbeats },
    );
    cluster.suspect("n2");
    driver.step(7_000, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    assert_eq!(driver.confirm_leadership(7_100, &["n2", "n3"]), ["n3"], "the lease of a suspect node is not renewed");
    driver.hear_peers(16_999, &["n3"]);
    driver.answer_proposals();
    assert_eq!(driver.watchdog_waits_ms(), Vec::<u64>::new());
    driver.hear_peers(17_000, &["n3"]);
    driver.answer_proposals();
    driver.hear_peers(17_000, &["n3"]);
    assert_eq!(driver.watchdog_waits_ms().first(), Some(&12_000));
}

#[test]
fn a_new_leader_counts_every_lease_from_its_own_start() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n1");
    driver.confirm_leadership(5_000, &["n2", "n3"]);
    // Another node led in the meantime, and may have acknowledged any heartbeat.
    driver.now_ms = 8_000;
    driver.set_leader("n3", 2);
    cluster.start_leader("n3", 2);
    cluster.suspect("n2");
    cluster.start_leader("n1", 3);
    driver.now_ms = 9_000;
    driver.set_leader("n1", 3);
    driver.step(9_000, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    driver.take_effects();
    assert_eq!(
        driver.confirm_leadership(9_500, &["n2"]),
        Vec::<String>::new(),
        "a confirmation from an older term is ignored"
    );
    driver.hear_peers(20_999, &["n3"]);
    driver.answer_proposals();
    assert_eq!(driver.watchdog_waits_ms(), Vec::<u64>::new());
    driver.hear_peers(21_000, &["n3"]);
    driver.answer_proposals();
    driver.hear_peers(21_000, &["n3"]);
    assert_eq!(driver.watchdog_waits_ms().first(), Some(&12_000));
}

#[test]
fn a_lease_that_the_shared_disk_renews_counts_from_when_the_leader_is_the_only_voter() {
    let mut pair = TestCluster::new(&["n1", "n2"]);
    pair.add_resources(&["a"]);
    pair.spec.devices.values_mut().for_each(|device| device.agent = "watchdog".into());
    pair.spec.cluster.pair = Some(Pair { disk: Some("/dev/shared".into()), ..Pair::default() });
    let mut cluster = WatchdogCluster::from_cluster(&pair);
    let mut driver = cluster.start_node("n1");
    cluster.suspect("n2");
    driver.step(1_000, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    driver.now_ms = 8_000;
    driver.voters = vec!["n1".into()];
    driver.set_leader("n1", 1);
    for (at_ms, expected_wait_ms) in [(19_999, None), (20_000, Some(&12_000))] {
        driver.hear_peers(at_ms, &[]);
        driver.answer_proposals();
        driver.hear_peers(at_ms, &[]);
        assert_eq!(driver.watchdog_waits_ms().first(), expected_wait_ms, "at {at_ms} ms");
    }
}

hafen_model::found_by!(
    planted_pair_lease_counts_before_sole_voter,
    PairLeaseCountsBeforeSoleVoter,
    a_lease_that_the_shared_disk_renews_counts_from_when_the_leader_is_the_only_voter
);

#[test]
fn node_without_dependents_is_not_proven_off() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n1");
    cluster.suspect("n3");
    driver.step(1_000, NodeEvent::Committed(Arc::new(cluster.state.clone())));
    driver.hear_peers(60_000, &["n2"]);
    driver.answer_proposals();
    driver.hear_peers(60_100, &["n2"]);
    assert_eq!(driver.watchdog_waits_ms(), Vec::<u64>::new(), "no service waits for the node to be proven off");
    assert_eq!(cluster.state.nodes["n3"].membership, Membership::Suspect);
}

/// The planner's verdict about the service `a`.
fn service_verdict(cluster: &WatchdogCluster) -> hafen_plan::InstanceVerdict {
    let spec = cluster.state.spec().unwrap();
    hafen_plan::assign(spec, &cluster.state).verdicts[&InstanceId::plain("a")].clone()
}

#[test]
fn services_of_a_node_whose_lease_proves_nothing_are_shown_as_blocked() {
    use hafen_model::Reason;
    let mut cluster = WatchdogCluster::new();
    cluster.suspect("n2");
    assert_eq!(service_verdict(&cluster), hafen_plan::InstanceVerdict::Wait(Reason::NodeLost { node: "n2".into() }));
    cluster.withdraw_watchdog_report("n2");
    let hafen_plan::InstanceVerdict::Blocked(Reason::NotProvenOff { node, why }) = service_verdict(&cluster) else {
        panic!("{:?}", service_verdict(&cluster))
    };
    assert_eq!(node.as_str(), "n2");
    expect!["n2 has not reported an armed watchdog"].assert_eq(&why);
}

/// Whether the leader clears the suspicion of n2, which it hears, although fencing of n2 is requested.
fn is_suspicion_cleared(has_armed_watchdog: bool) -> bool {
    let mut cluster = WatchdogCluster::new();
    if !has_armed_watchdog {
        cluster.withdraw_watchdog_report("n2");
    }
    cluster.suspect("n2");
    cluster.apply(Command::SetOverride {
        scope: hafen_state::OverrideScope::Node("n2".into()),
        kind: hafen_state::OverrideKind::Fence,
        by: "ann".into(),
        reason: "hangs".into(),
        expires_ms: None,
    });
    let mut driver = cluster.start_node("n1");
    for half_seconds in 1..10 {
        driver.answer_proposals();
        driver.hear_peers(half_seconds * 500, &["n2", "n3"]);
    }
    proposed_commands(&driver.take_effects()).iter().any(|command| matches!(command, Command::ClearSuspicion { .. }))
}

#[test]
fn impossible_fence_request_does_not_keep_a_heard_node_suspect() {
    assert!(is_suspicion_cleared(false), "a suspect node gets no lease, so it could never arm its watchdog");
    assert!(!is_suspicion_cleared(true), "the armed watchdog will fence the node");
}
