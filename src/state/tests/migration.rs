//! The two claims of a live migration that is given up.

use super::*;

/// `db` leaves n1 and arrives on n2.
fn moving() -> Case {
    let mut case = Case::new();
    case.run("db@n1");
    let mut arriving = case.held("db@n1").clone();
    arriving.incarnation = incarnation("n2", 1, 1);
    arriving.epoch = Epoch(arriving.epoch.0 + 1);
    arriving.phase = Phase::MigratingFrom;
    case.state.claims.insert(key("db@n2"), arriving);
    case.state.claims.get_mut(&key("db@n1")).unwrap().phase = Phase::MigratingTo;
    case
}

fn nodes_that_said(case: &Case) -> Vec<&str> {
    case.state.probes.keys().filter(|probe| probe.resource.as_str() == "db").map(|probe| probe.node.as_str()).collect()
}

#[test]
fn where_it_arrives_is_given_up_only_when_it_is_seen_stopped_where_it_leaves() {
    let mut case = moving();
    let refused = Err(Refusal::WrongPhase { key: key("db@n2") });
    assert_eq!(case.advance("db@n2", Phase::Stopping), refused);
    case.advance("db@n1", Phase::Stopping).unwrap();
    assert_eq!(case.advance("db@n2", Phase::Stopping), refused, "what its agent set off may go on");
    case.release("db@n1").unwrap();
    case.advance("db@n2", Phase::Stopping).unwrap();
}

#[test]
fn where_it_arrives_is_given_up_when_all_was_sent_or_the_source_is_proven_off() {
    let mut case = moving();
    case.state.claims.get_mut(&key("db@n1")).unwrap().phase = Phase::Migrated;
    case.advance("db@n2", Phase::Stopping).unwrap();
    let mut case = moving();
    case.reboot("n1", 2);
    case.advance("db@n2", Phase::Stopping).unwrap();
}

#[test]
fn only_the_two_ends_have_to_say_anew_as_long_as_both_are_known() {
    let mut case = moving();
    case.advance("db@n1", Phase::Stopping).unwrap();
    case.release("db@n1").unwrap();
    case.advance("db@n2", Phase::Stopping).unwrap();
    assert!(nodes_that_said(&case).contains(&"n3"));
    // The target's claim ended with the old boot of n2. After that nobody knows which node the instance may have
    // reached.
    let mut case = moving();
    case.reboot("n2", 2);
    assert_eq!(nodes_that_said(&case), ["n3"]);
    case.advance("db@n1", Phase::Stopping).unwrap();
    assert_eq!(nodes_that_said(&case), Vec::<&str>::new());
}

/// Like `moving`, but with the newest feature level, and because an operator moves `db` to n2.
fn wished() -> Case {
    let mut case = Case::new();
    case.world.resource("db").migratable = true;
    case.push("2");
    case.probe_all();
    case.run("db@n1");
    case.run("web@n2");
    case.state.feature_level = FEATURE_LEVEL;
    let mut arriving = case.held("db@n1").clone();
    arriving.incarnation = incarnation("n2", 1, 1);
    arriving.epoch = Epoch(arriving.epoch.0 + 100);
    arriving.phase = Phase::MigratingFrom;
    case.state.claims.insert(key("db@n2"), arriving);
    case.state.claims.get_mut(&key("db@n1")).unwrap().phase = Phase::MigratingTo;
    let (by, reason) = ("ann".into(), String::new());
    let (scope, kind) = (Scope::Resource("db".into()), OverrideKind::Move { to: "n2".into() });
    case.ok(Command::SetOverride { scope, kind, by, reason, expires_ms: Some(u64::MAX) });
    case
}

fn looked_at(case: &mut Case, reading: Reading) {
    let command = case.report_command("db@n1", ActionKind::Probe, 0, Some(reading));
    case.ok(command);
}

#[test]
fn a_failed_migration_leads_back_to_its_source_once_that_says_that_it_runs() {
    let mut case = wished();
    case.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
    assert!(case.state.is_to_be_looked_at(&key("db@n1")));
    assert!(case.state.overrides.is_empty(), "the wish ends with its failure");
    assert_eq!(case.advance("db@n2", Phase::Stopping), Err(Refusal::WrongPhase { key: key("db@n2") }));
    looked_at(&mut case, Reading::Running);
    let source = case.held("db@n1");
    assert_eq!((source.phase, &source.failure), (Phase::Running, &None));
    assert!(case.held("db@n2").never_arrived());
    assert_eq!(case.state.history[&key("db@n1")].fail_count, 0, "it is the move that failed");
    case.release("db@n2").unwrap();
}

#[test]
fn what_does_not_run_at_its_source_is_settled_and_everybody_looks_again() {
    let mut case = wished();
    case.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
    looked_at(&mut case, Reading::Stopped);
    assert!(!case.state.is_to_be_looked_at(&key("db@n1")));
    assert_eq!(case.held("db@n1").phase, Phase::MigratingTo);
    assert_eq!(nodes_that_said(&case), Vec::<&str>::new());
}

#[test]
fn a_target_that_is_lost_costs_the_source_nothing_and_whoever_it_may_have_reached_says_anew() {
    let mut case = wished();
    let boot = case.state.nodes["n2"].incarnation.boot.clone();
    case.ok(Command::Rebooted { leader: case.leader(), node: "n2".into(), boot });
    case.ok(Case::join_newer("n2", 2, 1));
    assert!(case.state.is_to_be_looked_at(&key("db@n1")));
    looked_at(&mut case, Reading::Running);
    assert_eq!(case.held("db@n1").phase, Phase::Running);
    assert_eq!(nodes_that_said(&case), Vec::<&str>::new());
}

#[test]
fn a_node_that_cannot_clean_up_after_a_wish_is_not_fenced_unless_that_is_recovery() {
    let cleaned = |runs_elsewhere: bool, has_company: bool| {
        let mut case = wished();
        case.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
        looked_at(&mut case, Reading::Running);
        if !runs_elsewhere {
            case.stop("db@n1");
        }
        if !has_company {
            case.stop("web@n2");
        }
        case.report("db@n2", ActionKind::Stop, 1).unwrap();
        let failure = case.held("db@n2").failure.clone().unwrap();
        failure.fence || failure.blocked
    };
    assert_eq!([cleaned(true, false), cleaned(false, true), cleaned(false, false)], [false, false, true]);
}

#[test]
fn what_may_have_been_moved_by_hand_is_looked_for_everywhere() {
    let mut case = wished();
    case.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
    looked_at(&mut case, Reading::Running);
    case.release("db@n2").unwrap();
    assert!(nodes_that_said(&case).contains(&"n3"));
    let late = case.probe_command("db", "n3", Reading::Stopped);
    case.monitor("db@n1", Reading::Stopped).unwrap();
    assert_eq!(nodes_that_said(&case), Vec::<&str>::new());
    assert_eq!(case.ask(late), Err(Refusal::StaleObservation), "it was read before");
    let now = case.probe_command("db", "n3", Reading::Stopped);
    case.ok(now);
}

#[test]
fn it_is_looked_for_also_if_its_monitor_cannot_tell_whether_it_is_there() {
    for reading in [Reading::Unknown, Reading::Failed] {
        let mut case = wished();
        case.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
        looked_at(&mut case, Reading::Running);
        case.release("db@n2").unwrap();
        case.monitor("db@n1", reading).unwrap();
        assert_eq!(nodes_that_said(&case), Vec::<&str>::new(), "{reading:?}");
    }
}

#[test]
fn programs_of_the_last_release_settle_both_ends() {
    let mut case = wished();
    case.state.feature_level = SECTIONS_LEVEL - 1;
    case.report("db@n1", ActionKind::MigrateTo, 1).unwrap();
    assert!(!case.state.is_to_be_looked_at(&key("db@n1")));
    assert_eq!(case.state.overrides.len(), 1);
    looked_at(&mut case, Reading::Running);
    assert_eq!(case.held("db@n1").phase, Phase::MigratingTo);
}

#[test]
fn what_was_never_asked_to_leave_runs_on_without_a_look() {
    let mut case = wished();
    let Command::Report(report) = case.report_command("db@n1", ActionKind::MigrateTo, 0, None) else { unreachable!() };
    case.ok(Command::Report(OpReport { status: ExecStatus::NotRun, ..report }));
    assert_eq!((case.held("db@n1").phase, &case.held("db@n1").failure), (Phase::Running, &None));
    assert!(case.held("db@n2").never_arrived());
}
