//! The two claims of a live migration that is given up.

use super::*;

/// `db` leaves n1 and arrives on n2.
fn migrating_cluster() -> StateFixture {
    let mut case = StateFixture::new();
    case.run("db@n1");
    let mut destination_claim = case.claim_at("db@n1").clone();
    destination_claim.incarnation = incarnation("n2", 1, 1);
    destination_claim.epoch = Epoch(destination_claim.epoch.0 + 1);
    destination_claim.phase = Phase::MigratingFrom;
    case.state.claims.insert(claim_key("db@n2"), destination_claim);
    case.state.claims.get_mut(&claim_key("db@n1")).unwrap().phase = Phase::MigratingTo;
    case
}

fn probed_nodes(case: &StateFixture) -> Vec<&str> {
    case.state.probes.keys().filter(|probe| probe.resource.as_str() == "db").map(|probe| probe.node.as_str()).collect()
}

#[test]
fn the_target_claim_is_given_up_only_after_the_source_is_released() {
    let mut case = migrating_cluster();
    let refused = Err(Refusal::WrongPhase { key: claim_key("db@n2") });
    assert_eq!(case.advance("db@n2", Phase::Stopping), refused);
    case.advance("db@n1", Phase::Stopping).unwrap();
    assert_eq!(case.advance("db@n2", Phase::Stopping), refused, "what its agent set off may go on");
    case.release("db@n1").unwrap();
    case.advance("db@n2", Phase::Stopping).unwrap();
}

#[test]
fn the_target_claim_is_given_up_when_all_was_sent_or_the_source_is_proven_off() {
    let mut case = migrating_cluster();
    case.state.claims.get_mut(&claim_key("db@n1")).unwrap().phase = Phase::Migrated;
    case.advance("db@n2", Phase::Stopping).unwrap();
    let mut case = migrating_cluster();
    case.reboot("n1", 2);
    case.advance("db@n2", Phase::Stopping).unwrap();
}

#[test]
fn only_source_and_target_probe_again_as_long_as_both_are_known() {
    let mut case = migrating_cluster();
    case.advance("db@n1", Phase::Stopping).unwrap();
    case.release("db@n1").unwrap();
    case.advance("db@n2", Phase::Stopping).unwrap();
    assert!(probed_nodes(&case).contains(&"n3"));
    // The target's claim ended with the old boot of n2. After that nobody knows which node the instance may have
    // reached.
    let mut case = migrating_cluster();
    case.reboot("n2", 2);
    assert_eq!(probed_nodes(&case), ["n3"]);
    case.advance("db@n1", Phase::Stopping).unwrap();
    assert_eq!(probed_nodes(&case), Vec::<&str>::new());
}

/// Like `moving`, but with the newest feature level, and because an operator moves `db` to n2.
fn operator_move_cluster() -> StateFixture {
    let mut case = StateFixture::new();
    case.world.resource_mut("db").migratable = true;
    case.push("2");
    case.probe_all();
    case.run("db@n1");
    case.run("web@n2");
    case.state.feature_level = FEATURE_LEVEL;
    let mut destination_claim = case.claim_at("db@n1").clone();
    destination_claim.incarnation = incarnation("n2", 1, 1);
    destination_claim.epoch = Epoch(destination_claim.epoch.0 + 100);
    destination_claim.phase = Phase::MigratingFrom;
    case.state.claims.insert(claim_key("db@n2"), destination_claim);
    case.state.claims.get_mut(&claim_key("db@n1")).unwrap().phase = Phase::MigratingTo;
    let (by, reason) = ("ann".into(), String::new());
    let (scope, kind) = (OverrideScope::Resource("db".into()), OverrideKind::Move { to: "n2".into() });
    case.apply_ok(Command::SetOverride { scope, kind, by, reason, expires_ms: Some(u64::MAX) });
    case
}

fn probe_source(case: &mut StateFixture, reading: MonitorResult) {
    let command = case.report_command("db@n1", ActionKind::Probe, 0, Some(reading));
    case.apply_ok(command);
}

#[test]
fn a_failed_migration_resumes_on_the_source_once_a_probe_finds_it_running() {
    let mut case = operator_move_cluster();
    case.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
    assert!(case.state.needs_migration_source_probe(&claim_key("db@n1")));
    assert!(case.state.overrides.is_empty(), "the wish ends with its failure");
    assert_eq!(case.advance("db@n2", Phase::Stopping), Err(Refusal::WrongPhase { key: claim_key("db@n2") }));
    probe_source(&mut case, MonitorResult::Running);
    let source = case.claim_at("db@n1");
    assert_eq!((source.phase, &source.failure), (Phase::Running, &None));
    assert!(case.claim_at("db@n2").migration_never_arrived());
    assert_eq!(case.state.history[&claim_key("db@n1")].fail_count, 0, "it is the move that failed");
    case.release("db@n2").unwrap();
}

#[test]
fn all_nodes_probe_again_if_the_instance_is_gone_from_its_source() {
    let mut case = operator_move_cluster();
    case.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
    probe_source(&mut case, MonitorResult::Stopped);
    assert!(!case.state.needs_migration_source_probe(&claim_key("db@n1")));
    assert_eq!(case.claim_at("db@n1").phase, Phase::MigratingTo);
    assert_eq!(probed_nodes(&case), Vec::<&str>::new());
}

#[test]
fn after_a_lost_target_the_source_runs_on_and_all_nodes_probe_again() {
    let mut case = operator_move_cluster();
    let boot = case.state.nodes["n2"].incarnation.boot.clone();
    case.apply_ok(Command::Rebooted { leader: case.leader(), node: "n2".into(), boot });
    case.apply_ok(StateFixture::latest_join_command("n2", 2, 1));
    assert!(case.state.needs_migration_source_probe(&claim_key("db@n1")));
    probe_source(&mut case, MonitorResult::Running);
    assert_eq!(case.claim_at("db@n1").phase, Phase::Running);
    assert_eq!(probed_nodes(&case), Vec::<&str>::new());
}

#[test]
fn a_failed_migration_cleanup_fences_only_if_the_service_runs_nowhere_and_the_node_is_idle() {
    let is_fenced_or_blocked = |runs_elsewhere: bool, runs_other_service: bool| {
        let mut case = operator_move_cluster();
        case.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
        probe_source(&mut case, MonitorResult::Running);
        if !runs_elsewhere {
            case.stop("db@n1");
        }
        if !runs_other_service {
            case.stop("web@n2");
        }
        case.report("db@n2", ActionKind::Stop, 1).unwrap();
        let failure = case.claim_at("db@n2").failure.clone().unwrap();
        failure.fence || failure.blocked
    };
    assert_eq!(
        [is_fenced_or_blocked(true, false), is_fenced_or_blocked(false, true), is_fenced_or_blocked(false, false)],
        [false, false, true]
    );
}

#[test]
fn an_instance_that_may_have_been_moved_by_hand_is_probed_everywhere() {
    let mut case = operator_move_cluster();
    case.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
    probe_source(&mut case, MonitorResult::Running);
    case.release("db@n2").unwrap();
    assert!(probed_nodes(&case).contains(&"n3"));
    let stale_probe = case.probe_command("db", "n3", MonitorResult::Stopped);
    case.monitor("db@n1", MonitorResult::Stopped).unwrap();
    assert_eq!(probed_nodes(&case), Vec::<&str>::new());
    assert_eq!(case.try_apply(stale_probe), Err(Refusal::StaleObservation), "it was read before");
    let fresh_probe = case.probe_command("db", "n3", MonitorResult::Stopped);
    case.apply_ok(fresh_probe);
}

#[test]
fn an_inconclusive_monitor_also_makes_all_nodes_probe_again() {
    for reading in [MonitorResult::Unknown, MonitorResult::Failed] {
        let mut case = operator_move_cluster();
        case.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
        probe_source(&mut case, MonitorResult::Running);
        case.release("db@n2").unwrap();
        case.monitor("db@n1", reading).unwrap();
        assert_eq!(probed_nodes(&case), Vec::<&str>::new(), "{reading:?}");
    }
}

#[test]
fn below_feature_level_3_a_failed_migration_stops_both_ends() {
    let mut case = operator_move_cluster();
    case.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL - 1;
    case.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
    assert!(!case.state.needs_migration_source_probe(&claim_key("db@n1")));
    assert_eq!(case.state.overrides.len(), 1);
    probe_source(&mut case, MonitorResult::Running);
    assert_eq!(case.claim_at("db@n1").phase, Phase::MigratingTo);
}

#[test]
fn a_migration_that_never_began_resumes_without_a_probe() {
    let mut case = operator_move_cluster();
    let Command::Report(report) = case.report_command("db@n1", ActionKind::MigrateTo, 0, None) else { unreachable!() };
    case.apply_ok(Command::Report(OperationReport { status: ExecStatus::NotRun, ..report }));
    assert_eq!((case.claim_at("db@n1").phase, &case.claim_at("db@n1").failure), (Phase::Running, &None));
    assert!(case.claim_at("db@n2").migration_never_arrived());
}
