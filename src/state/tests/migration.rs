//! The two claims of a live migration that is given up.

use super::*;

/// A cluster in which `db` is being migrated from n1 to n2.
fn migrating_cluster() -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.run("db@n1");
    let mut destination_claim = fixture.claim_at("db@n1").clone();
    destination_claim.incarnation = incarnation("n2", 1, 1);
    destination_claim.epoch = Epoch(destination_claim.epoch.0 + 1);
    destination_claim.phase = Phase::MigratingFrom;
    fixture.state.claims.insert(claim_key("db@n2"), destination_claim);
    fixture.state.claims.get_mut(&claim_key("db@n1")).unwrap().phase = Phase::MigratingTo;
    fixture
}

fn probed_nodes(fixture: &StateFixture) -> Vec<&str> {
    fixture
        .state
        .probes
        .keys()
        .filter(|probe| probe.resource.as_str() == "db")
        .map(|probe| probe.node.as_str())
        .collect()
}

#[test]
fn the_target_claim_is_given_up_only_after_the_source_is_released() {
    let mut fixture = migrating_cluster();
    let wrong_phase_refusal = Err(Refusal::WrongPhase { key: claim_key("db@n2") });
    assert_eq!(fixture.advance("db@n2", Phase::Stopping), wrong_phase_refusal);
    fixture.advance("db@n1", Phase::Stopping).unwrap();
    assert_eq!(fixture.advance("db@n2", Phase::Stopping), wrong_phase_refusal, "what its agent set off may go on");
    fixture.release("db@n1").unwrap();
    fixture.advance("db@n2", Phase::Stopping).unwrap();
}

#[test]
fn the_target_claim_is_given_up_when_all_was_sent_or_the_source_is_proven_off() {
    let mut fixture = migrating_cluster();
    fixture.state.claims.get_mut(&claim_key("db@n1")).unwrap().phase = Phase::Migrated;
    fixture.advance("db@n2", Phase::Stopping).unwrap();
    let mut fixture = migrating_cluster();
    fixture.reboot("n1", 2);
    fixture.advance("db@n2", Phase::Stopping).unwrap();
}

#[test]
fn only_source_and_target_probe_again_as_long_as_both_are_known() {
    let mut fixture = migrating_cluster();
    fixture.advance("db@n1", Phase::Stopping).unwrap();
    fixture.release("db@n1").unwrap();
    fixture.advance("db@n2", Phase::Stopping).unwrap();
    assert!(probed_nodes(&fixture).contains(&"n3"));
    // The destination's claim ended with the old boot of n2. After that nobody knows which node the instance may have
    // reached.
    let mut fixture = migrating_cluster();
    fixture.reboot("n2", 2);
    assert_eq!(probed_nodes(&fixture), ["n3"]);
    fixture.advance("db@n1", Phase::Stopping).unwrap();
    assert_eq!(probed_nodes(&fixture), Vec::<&str>::new());
}

/// Like `migrating_cluster`, but at the newest feature level. An operator's `Move` override has caused the migration.
fn operator_move_cluster() -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.manifests.resource_mut("db").migratable = true;
    fixture.push("2");
    fixture.probe_all();
    fixture.run("db@n1");
    fixture.run("web@n2");
    fixture.state.feature_level = FEATURE_LEVEL;
    let mut destination_claim = fixture.claim_at("db@n1").clone();
    destination_claim.incarnation = incarnation("n2", 1, 1);
    destination_claim.epoch = Epoch(destination_claim.epoch.0 + 100);
    destination_claim.phase = Phase::MigratingFrom;
    fixture.state.claims.insert(claim_key("db@n2"), destination_claim);
    fixture.state.claims.get_mut(&claim_key("db@n1")).unwrap().phase = Phase::MigratingTo;
    let by = "ann".into();
    let reason = String::new();
    let scope = OverrideScope::Resource("db".into());
    let kind = OverrideKind::Move { to: "n2".into() };
    fixture.apply_ok(Command::SetOverride { scope, kind, by, reason, expires_ms: Some(u64::MAX) });
    fixture
}

fn probe_source(fixture: &mut StateFixture, reading: MonitorResult) {
    let command = fixture.report_command("db@n1", ActionKind::Probe, 0, Some(reading));
    fixture.apply_ok(command);
}

#[test]
fn a_failed_migration_resumes_on_the_source_once_a_probe_finds_it_running() {
    let mut fixture = operator_move_cluster();
    fixture.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
    assert!(fixture.state.needs_migration_source_probe(&claim_key("db@n1")));
    assert!(fixture.state.overrides.is_empty(), "the wish ends with its failure");
    assert_eq!(fixture.advance("db@n2", Phase::Stopping), Err(Refusal::WrongPhase { key: claim_key("db@n2") }));
    probe_source(&mut fixture, MonitorResult::Running);
    let source_claim = fixture.claim_at("db@n1");
    assert_eq!((source_claim.phase, &source_claim.failure), (Phase::Running, &None));
    assert!(fixture.claim_at("db@n2").migration_never_arrived());
    assert_eq!(fixture.state.history[&claim_key("db@n1")].fail_count, 0, "it is the move that failed");
    fixture.release("db@n2").unwrap();
}

#[test]
fn a_successful_retry_ends_the_ban_from_feature_level_4_on() {
    for (feature_level, stays_banned) in [(3, true), (4, false)] {
        let mut fixture = StateFixture::new();
        fixture.state.feature_level = feature_level;
        fixture.add_assignment("db@n1", Role::Unpromoted);
        fixture.claim("db@n1").unwrap();
        fixture.report("db@n1", ActionKind::Start, 1).unwrap();
        fixture.stop("db@n1");
        fixture.tick(10_000);
        fixture.run("db@n1");
        let history = &fixture.state.history[&claim_key("db@n1")];
        assert_eq!((history.start_failed, history.fail_count), (stays_banned, 1));
    }
}

#[test]
fn all_nodes_probe_again_if_the_instance_is_gone_from_its_source() {
    let mut fixture = operator_move_cluster();
    fixture.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
    probe_source(&mut fixture, MonitorResult::Stopped);
    assert!(!fixture.state.needs_migration_source_probe(&claim_key("db@n1")));
    assert_eq!(fixture.claim_at("db@n1").phase, Phase::MigratingTo);
    assert_eq!(probed_nodes(&fixture), Vec::<&str>::new());
}

#[test]
fn after_a_lost_target_the_source_runs_on_and_all_nodes_probe_again() {
    let mut fixture = operator_move_cluster();
    let boot = fixture.state.nodes["n2"].incarnation.boot.clone();
    fixture.apply_ok(Command::Rebooted { leader: fixture.leader(), node: "n2".into(), boot });
    fixture.apply_ok(StateFixture::latest_join_command("n2", 2, 1));
    assert!(fixture.state.needs_migration_source_probe(&claim_key("db@n1")));
    probe_source(&mut fixture, MonitorResult::Running);
    assert_eq!(fixture.claim_at("db@n1").phase, Phase::Running);
    assert_eq!(probed_nodes(&fixture), Vec::<&str>::new());
}

#[test]
fn a_failed_migration_cleanup_fences_only_if_the_service_runs_nowhere_and_the_node_is_idle() {
    let is_fenced_or_blocked = |runs_elsewhere: bool, runs_other_service: bool| {
        let mut fixture = operator_move_cluster();
        fixture.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
        probe_source(&mut fixture, MonitorResult::Running);
        if !runs_elsewhere {
            fixture.stop("db@n1");
        }
        if !runs_other_service {
            fixture.stop("web@n2");
        }
        fixture.report("db@n2", ActionKind::Stop, 1).unwrap();
        let failure = fixture.claim_at("db@n2").failure.clone().unwrap();
        failure.fence || failure.blocked
    };
    assert_eq!(
        [is_fenced_or_blocked(true, false), is_fenced_or_blocked(false, true), is_fenced_or_blocked(false, false)],
        [false, false, true]
    );
}

#[test]
fn an_instance_that_may_have_been_moved_by_hand_is_probed_everywhere() {
    let mut fixture = operator_move_cluster();
    fixture.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
    probe_source(&mut fixture, MonitorResult::Running);
    fixture.release("db@n2").unwrap();
    assert!(probed_nodes(&fixture).contains(&"n3"));
    let stale_probe = fixture.probe_command("db", "n3", MonitorResult::Stopped);
    fixture.monitor("db@n1", MonitorResult::Stopped).unwrap();
    assert_eq!(probed_nodes(&fixture), Vec::<&str>::new());
    assert_eq!(fixture.try_apply(stale_probe), Err(Refusal::StaleObservation), "it was read before");
    let fresh_probe = fixture.probe_command("db", "n3", MonitorResult::Stopped);
    fixture.apply_ok(fresh_probe);
}

#[test]
fn the_source_of_the_first_move_after_a_takeover_is_stopped_without_a_probe() {
    let mut fixture = operator_move_cluster();
    let source = claim_key("db@n1");
    fixture.state.claims.get_mut(&source).unwrap().found_by_probe = true;
    fixture.state.claims.get_mut(&claim_key("db@n2")).unwrap().granted_at = fixture.state.index;
    fixture.report("db@n1", ActionKind::MigrateTo, 0).unwrap();
    fixture.report("db@n2", ActionKind::MigrateFrom, 0).unwrap();
    assert_eq!(fixture.claim_at("db@n1").phase, Phase::Stopping);
    assert!(!fixture.state.may_have_been_moved_by_hand(&source, fixture.claim_at("db@n1")));
}

#[test]
fn an_inconclusive_monitor_also_makes_all_nodes_probe_again() {
    for reading in [MonitorResult::Unknown, MonitorResult::Failed] {
        let mut fixture = operator_move_cluster();
        fixture.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
        probe_source(&mut fixture, MonitorResult::Running);
        fixture.release("db@n2").unwrap();
        fixture.monitor("db@n1", reading).unwrap();
        assert_eq!(probed_nodes(&fixture), Vec::<&str>::new(), "{reading:?}");
    }
}

#[test]
fn below_feature_level_3_a_failed_migration_stops_both_ends() {
    let mut fixture = operator_move_cluster();
    fixture.state.feature_level = Feature::MigrationRecovery.level() - 1;
    fixture.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
    assert!(!fixture.state.needs_migration_source_probe(&claim_key("db@n1")));
    assert_eq!(fixture.state.overrides.len(), 1);
    probe_source(&mut fixture, MonitorResult::Running);
    assert_eq!(fixture.claim_at("db@n1").phase, Phase::MigratingTo);
}

#[test]
fn a_migration_that_never_began_resumes_without_a_probe() {
    let mut fixture = operator_move_cluster();
    let Command::Report(report) = fixture.report_command("db@n1", ActionKind::MigrateTo, 0, None) else {
        unreachable!()
    };
    fixture.apply_ok(Command::Report(OperationReport { status: ExecStatus::NotRun, ..report }));
    assert_eq!((fixture.claim_at("db@n1").phase, &fixture.claim_at("db@n1").failure), (Phase::Running, &None));
    assert!(fixture.claim_at("db@n2").migration_never_arrived());
}
