//! Tests the two monitors of an instance: the regular one, and a deep one that runs less often.

use super::exec_retries::{NodeFixture, agent_succeeds};
use crate::NodeEvent;
use hafen_model::{ActionKind, AgentRequest, DeepMonitor, ExecStatus, MonitorDepths, OpName};
use hafen_state::testing::{TestCluster, claim_key};
use std::cell::RefCell;
use std::time::Duration;

const DEEP_MONITOR: DeepMonitor =
    DeepMonitor { interval: Duration::from_secs(10), timeout: Duration::from_secs(60), depth: 20 };

/// Gives `db` a regular monitor that runs every 2 s, and these check levels.
fn configure_monitors(cluster: &mut TestCluster, depths: MonitorDepths) {
    let monitor = cluster.resource_mut("db").operations.get_mut(&OpName::Monitor).unwrap();
    monitor.interval = Duration::from_secs(2);
    cluster.spec.depths.insert("db".into(), depths);
}

fn fixture_with_running_db(depths: MonitorDepths) -> NodeFixture {
    let mut fixture = NodeFixture::new(|cluster| configure_monitors(cluster, depths));
    fixture.add_assignment("db@n1");
    fixture.sync_state();
    fixture.advance(Duration::from_secs(3), agent_succeeds);
    assert!(fixture.claim().is_some_and(|claim| claim.is_running()));
    fixture
}

/// The monitors that run in this time, each with its depth and its time-out in seconds.
fn record_monitors(fixture: &mut NodeFixture, duration: Duration) -> Vec<(Option<u32>, u64)> {
    let monitor_runs = RefCell::new(Vec::new());
    fixture.advance(duration, |request| {
        if request.kind == ActionKind::Monitor {
            monitor_runs.borrow_mut().push((request.depth, request.timeout.as_secs()));
        }
        agent_succeeds(request)
    });
    monitor_runs.into_inner()
}

#[test]
fn the_deep_monitor_runs_in_its_own_interval_and_the_other_waits_for_it() {
    let mut fixture =
        fixture_with_running_db(MonitorDepths { deep_monitor: Some(DEEP_MONITOR), ..MonitorDepths::default() });
    let monitor_runs = record_monitors(&mut fixture, Duration::from_secs(100));
    let count_runs = |expected| monitor_runs.iter().filter(|monitor| **monitor == expected).count();
    let deep_count = count_runs((Some(20), 60));
    let regular_count = count_runs((None, 20));
    assert!(
        (9..=10).contains(&deep_count) && regular_count >= 30 && regular_count + deep_count == monitor_runs.len(),
        "{monitor_runs:?}"
    );

    while fixture.running_ops.first().is_none_or(|(_, request)| request.depth.is_none()) {
        fixture.advance(Duration::from_millis(500), agent_succeeds);
    }
    // The deep monitor takes 10 s.
    for _ in 0..20 {
        fixture.now += Duration::from_millis(500);
        fixture.step(NodeEvent::Tick);
        assert_eq!(fixture.running_ops.len(), 1);
    }
}

#[test]
fn changed_depth_applies_without_a_restart() {
    let mut fixture = fixture_with_running_db(MonitorDepths::default());
    let epoch = fixture.claim().map(|claim| claim.epoch);
    assert!(record_monitors(&mut fixture, Duration::from_secs(20)).iter().all(|monitor| *monitor == (None, 20)));
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["db"]);
    configure_monitors(
        &mut cluster,
        MonitorDepths { monitor: Some(10), deep_monitor: Some(DEEP_MONITOR), ..MonitorDepths::default() },
    );
    fixture.push_spec(&cluster);
    fixture.sync_state();
    fixture.advance(Duration::from_secs(1), agent_succeeds);
    let monitor_runs = record_monitors(&mut fixture, Duration::from_secs(20));
    assert!(monitor_runs.contains(&(Some(20), 60)) && monitor_runs.contains(&(Some(10), 20)), "{monitor_runs:?}");
    assert_eq!(fixture.claim().map(|claim| claim.epoch), epoch);
}

fn deep_monitor_fails(request: &AgentRequest) -> ExecStatus {
    match request.depth {
        Some(20) => ExecStatus::Exited(1),
        _ => agent_succeeds(request),
    }
}

#[test]
fn failure_of_the_deep_monitor_fails_the_service() {
    let mut fixture =
        fixture_with_running_db(MonitorDepths { deep_monitor: Some(DEEP_MONITOR), ..MonitorDepths::default() });
    fixture.advance(Duration::from_secs(12), deep_monitor_fails);
    assert!(fixture.state.history[&claim_key("db@n1")].fail_count > 0);
    // The deep monitor runs at once after each restart. So the failures add up, and the service leaves the node before
    // they expire.
    fixture.advance(Duration::from_secs(12), deep_monitor_fails);
    assert!(fixture.state.history[&claim_key("db@n1")].fail_count >= 3);
}

#[test]
fn a_failure_that_the_log_refuses_as_outdated_is_looked_for_again_at_once() {
    for failing_depth in [None, Some(20)] {
        let mut fixture = NodeFixture::new(|cluster| {
            let deep_monitor = Some(DeepMonitor { interval: Duration::from_secs(600), ..DEEP_MONITOR });
            configure_monitors(cluster, MonitorDepths { deep_monitor, ..MonitorDepths::default() });
            cluster.resource_mut("db").operations.get_mut(&OpName::Monitor).unwrap().interval = Duration::from_secs(60);
        });
        fixture.add_assignment("db@n1");
        fixture.sync_state();
        let is_failing = |request: &AgentRequest| request.kind == ActionKind::Monitor && request.depth == failing_depth;
        while !fixture.running_ops.iter().any(|(_, request)| is_failing(request)) {
            fixture.advance(Duration::from_millis(500), agent_succeeds);
        }
        // The claim changes while the monitor runs, as it does when a restarted daemon joins.
        fixture.state.index.0 += 1;
        fixture.state.claims.get_mut(&claim_key("db@n1")).unwrap().changed_at = fixture.state.index;
        fixture.sync_state();
        fixture.advance(Duration::from_secs(2), |request| {
            if is_failing(request) { ExecStatus::Exited(1) } else { agent_succeeds(request) }
        });
        assert!(fixture.state.history[&claim_key("db@n1")].fail_count > 0, "depth {failing_depth:?}");
    }
}

fn fixture_with_health_interval() -> NodeFixture {
    let mut fixture = NodeFixture::new(|cluster| {
        cluster.resource_mut("db").operations.get_mut(&OpName::Monitor).unwrap().interval = Duration::from_secs(10);
        cluster.add_health_check("db").interval = Some(Duration::from_secs(1));
    });
    fixture.add_assignment("db@n1");
    fixture.sync_state();
    fixture.advance(Duration::from_secs(3), agent_succeeds);
    assert!(fixture.claim().is_some_and(|claim| claim.is_running()));
    fixture
}

#[test]
fn a_health_check_with_an_interval_runs_between_the_monitors_and_writes_nothing_to_the_log() {
    let mut fixture = fixture_with_health_interval();
    fixture.advance(Duration::from_secs(15), agent_succeeds);
    let index = fixture.state.index;
    let counts = RefCell::new([0, 0]);
    fixture.advance(Duration::from_secs(60), |request| {
        counts.borrow_mut()[usize::from(request.is_health_check_only)] += 1;
        agent_succeeds(request)
    });
    let [monitors, checks] = counts.into_inner();
    assert!((5..=6).contains(&monitors) && checks >= 45, "{monitors} monitors, {checks} checks");
    assert_eq!(fixture.state.index, index);
}

#[test]
fn a_failed_health_check_does_not_wait_for_the_monitor() {
    let mut fixture = fixture_with_health_interval();
    fixture.advance(Duration::from_secs(2), |request| {
        if request.is_health_check_only { ExecStatus::Exited(1) } else { agent_succeeds(request) }
    });
    assert!(fixture.state.history[&claim_key("db@n1")].fail_count > 0);
}
