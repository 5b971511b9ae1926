//! The two monitors of an instance: the usual one, and a deep one that runs less often.

use super::exec_retries::{Case, works};
use crate::Event;
use hafen_model::{ActionKind, AgentRequest, DeepMonitor, Depths, ExecStatus, OpName};
use hafen_state::testing::{World, key};
use std::cell::RefCell;
use std::time::Duration;

const DEEP: DeepMonitor =
    DeepMonitor { interval: Duration::from_secs(10), timeout: Duration::from_secs(60), depth: 20 };

/// The usual monitor runs every 2 s.
fn monitored(world: &mut World, depths: Depths) {
    let monitor = world.resource("db").operations.get_mut(&OpName::Monitor).unwrap();
    monitor.interval = Duration::from_secs(2);
    world.spec.depths.insert("db".into(), depths);
}

fn running(depths: Depths) -> Case {
    let mut case = Case::new(|world| monitored(world, depths));
    case.assign("db@n1");
    case.settle();
    case.pass(Duration::from_secs(3), works);
    assert!(case.claim().is_some_and(|claim| claim.is_running()));
    case
}

/// The monitors that run in this time, each with its depth and its time-out in seconds.
fn monitors(case: &mut Case, time: Duration) -> Vec<(Option<u32>, u64)> {
    let seen = RefCell::new(Vec::new());
    case.pass(time, |request| {
        if request.kind == ActionKind::Monitor {
            seen.borrow_mut().push((request.depth, request.timeout.as_secs()));
        }
        works(request)
    });
    seen.into_inner()
}

#[test]
fn the_deep_monitor_runs_in_its_own_interval_and_the_other_waits_for_it() {
    let mut case = running(Depths { deep: Some(DEEP), ..Depths::default() });
    let seen = monitors(&mut case, Duration::from_secs(100));
    let count = |wanted| seen.iter().filter(|monitor| **monitor == wanted).count();
    let (deep, usual) = (count((Some(20), 60)), count((None, 20)));
    assert!((9..=10).contains(&deep) && usual >= 30 && usual + deep == seen.len(), "{seen:?}");

    while case.running.first().is_none_or(|(_, request)| request.depth.is_none()) {
        case.pass(Duration::from_millis(500), works);
    }
    // The deep monitor takes 10 s.
    for _ in 0..20 {
        case.now += Duration::from_millis(500);
        case.step(Event::Tick);
        assert_eq!(case.running.len(), 1);
    }
}

#[test]
fn a_changed_depth_counts_without_a_restart() {
    let mut case = running(Depths::default());
    let epoch = case.claim().map(|claim| claim.epoch);
    assert!(monitors(&mut case, Duration::from_secs(20)).iter().all(|monitor| *monitor == (None, 20)));
    let mut world = World::new(&["n1", "n2"]);
    world.resources(&["db"]);
    monitored(&mut world, Depths { monitor: Some(10), deep: Some(DEEP), ..Depths::default() });
    case.push(&world);
    case.settle();
    case.pass(Duration::from_secs(1), works);
    let seen = monitors(&mut case, Duration::from_secs(20));
    assert!(seen.contains(&(Some(20), 60)) && seen.contains(&(Some(10), 20)), "{seen:?}");
    assert_eq!(case.claim().map(|claim| claim.epoch), epoch);
}

#[test]
fn what_only_the_deep_monitor_sees_is_a_failure_of_the_service() {
    let mut case = running(Depths { deep: Some(DEEP), ..Depths::default() });
    let broken = |request: &AgentRequest| match request.depth {
        Some(20) => ExecStatus::Exited(1),
        _ => works(request),
    };
    case.pass(Duration::from_secs(12), broken);
    assert!(case.state.history[&key("db@n1")].fail_count > 0);
    // It is looked at deeply at once after each restart, so that it leaves the node before its failures are forgotten.
    case.pass(Duration::from_secs(12), broken);
    assert!(case.state.history[&key("db@n1")].fail_count >= 3);
}
