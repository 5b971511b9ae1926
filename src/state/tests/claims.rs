//! Claims: every reason to refuse one, and every way in which its owner changes or ends it.

use super::*;

#[test]
fn a_claim_is_granted_to_an_online_node_that_the_assignment_names() {
    let mut case = StateFixture::new();
    case.add_assignment("db@n1", Role::Started);
    case.claim("db@n1").unwrap();
    let claim = case.claim_at("db@n1");
    assert_eq!((claim.phase, claim.role, claim.found_by_probe), (Phase::Starting, Role::Started, false));
    assert_eq!(claim.incarnation, incarnation("n1", 1, 1));
}

#[test]
fn nothing_is_granted_without_the_assignment_it_names() {
    let mut case = StateFixture::new();
    assert!(matches!(case.claim("db@n1"), Err(Refusal::NotAssigned { .. })));
    case.add_assignment("db@n2", Role::Started);
    assert!(matches!(case.claim("db@n1"), Err(Refusal::NotAssigned { .. })));
    case.add_assignment("db@n1", Role::Started);
    let old = case.claim_command("db@n1");
    case.add_assignment("db@n1", Role::Started);
    assert!(matches!(case.try_apply(old), Err(Refusal::NotAssigned { .. })), "an older assignment counts for nothing");
}

#[test]
fn nothing_is_granted_to_a_stale_incarnation_or_a_node_that_is_not_online() {
    let mut case = StateFixture::new();
    case.add_assignment("db@n3", Role::Started);
    let old = case.claim_command("db@n3");
    case.apply_ok(StateFixture::join_command("n3", 1, 2));
    case.probe_all();
    assert!(matches!(case.try_apply(old), Err(Refusal::StaleIncarnation { .. })));
    case.suspect("n3");
    assert!(matches!(case.claim("db@n3"), Err(Refusal::NotOnline { .. })));
    let unknown_node_claim =
        Command::Claim { key: claim_key("db@n9"), incarnation: incarnation("n9", 1, 1), assignment: LogIndex(1) };
    assert!(matches!(case.try_apply(unknown_node_claim), Err(Refusal::UnknownNode { .. })));
}

#[test]
fn an_exclusive_resource_is_granted_once() {
    let mut case = StateFixture::new();
    case.run("db@n1");
    assert!(matches!(case.claim("db@n1"), Err(Refusal::AlreadyClaimed { .. })));
    case.add_assignment("db@n2", Role::Started);
    assert!(matches!(case.claim("db@n2"), Err(Refusal::LimitReached { .. })));
    case.advance("db@n1", Phase::Stopping).unwrap();
    assert!(matches!(case.claim("db@n2"), Err(Refusal::LimitReached { .. })), "stopping is not stopped");
    case.release("db@n1").unwrap();
    case.claim("db@n2").unwrap();
}

#[test]
fn a_clone_is_granted_up_to_its_limits_and_no_number_twice() {
    let mut case = StateFixture::new();
    case.run("drbd:0@n1");
    case.add_assignment("drbd:0@n2", Role::Unpromoted);
    assert!(matches!(case.claim("drbd:0@n2"), Err(Refusal::LimitReached { .. })), "one number is one thing");
    case.add_assignment("drbd:1@n1", Role::Unpromoted);
    assert!(matches!(case.claim("drbd:1@n1"), Err(Refusal::LimitReached { .. })), "one on a node");
    case.run("drbd:1@n2");
    case.add_assignment("drbd:2@n3", Role::Unpromoted);
    assert!(matches!(case.claim("drbd:2@n3"), Err(Refusal::LimitReached { .. })), "two in all");
}

#[test]
fn a_promotion_needs_the_assignment_the_limit_and_its_facts() {
    let mut case = StateFixture::new();
    case.run("drbd:0@n1");
    case.run("drbd:1@n2");
    assert!(matches!(case.advance("drbd:0@n1", Phase::Promoting), Err(Refusal::NotAssigned { .. })));
    let fact = Precondition { instance: instance_id("db"), node: None, phase: RequiredInstanceState::Running };
    case.assign_after("drbd:0@n1", Role::Promoted, Vec::new(), vec![fact]);
    assert!(matches!(case.advance("drbd:0@n1", Phase::Promoting), Err(Refusal::PreconditionNotMet { .. })));
    case.add_assignment("drbd:0@n1", Role::Promoted);
    case.add_assignment("drbd:1@n2", Role::Promoted);
    case.advance("drbd:0@n1", Phase::Promoting).unwrap();
    assert!(matches!(case.advance("drbd:1@n2", Phase::Promoting), Err(Refusal::LimitReached { .. })));
    case.report("drbd:0@n1", ActionKind::Promote, 0).unwrap();
    assert_eq!(case.claim_at("drbd:0@n1").role, Role::Promoted);
    case.advance("drbd:0@n1", Phase::Demoting).unwrap();
    assert!(
        matches!(case.advance("drbd:1@n2", Phase::Promoting), Err(Refusal::LimitReached { .. })),
        "demoting is not demoted"
    );
    case.report("drbd:0@n1", ActionKind::Demote, 0).unwrap();
    case.advance("drbd:1@n2", Phase::Promoting).unwrap();
}

#[test]
fn a_suspect_node_is_not_promoted() {
    let mut case = StateFixture::new();
    case.run("drbd:0@n2");
    case.add_assignment("drbd:0@n2", Role::Promoted);
    case.suspect("n2");
    assert!(matches!(case.advance("drbd:0@n2", Phase::Promoting), Err(Refusal::NotOnline { .. })));
}

#[test]
fn a_claim_waits_until_every_node_has_probed_the_resource() {
    let mut case = StateFixture::new();
    case.reboot("n3", 2);
    case.add_assignment("db@n1", Role::Started);
    assert_eq!(case.claim("db@n1"), Err(Refusal::NotProbed { resource: "db".into(), node: "n3".into() }));
    case.suspect("n3");
    assert!(matches!(case.claim("db@n1"), Err(Refusal::NotProbed { .. })), "silence is no answer");
    let attempt = case.fence("n3", "n1");
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    case.claim("db@n1").unwrap();
}

#[test]
fn a_node_that_left_needs_no_probe_until_it_rejoins() {
    let mut case = StateFixture::new();
    case.apply_ok(Command::Leave { node: "n3".into(), incarnation: incarnation("n3", 1, 1) });
    case.run("db@n1");
    case.stop("db@n1");
    case.apply_ok(StateFixture::join_command("n3", 1, 2));
    assert!(matches!(case.claim("db@n1"), Err(Refusal::NotProbed { .. })));
}

#[test]
fn a_probe_with_other_parameters_does_not_count() {
    let mut case = StateFixture::new();
    case.world.resource_mut("db").params.insert("port".into(), "1".into());
    case.push("2");
    case.add_assignment("db@n1", Role::Started);
    assert!(matches!(case.claim("db@n1"), Err(Refusal::NotProbed { .. })));
    case.probe_all();
    case.claim("db@n1").unwrap();
}

#[test]
fn the_preconditions_of_the_assignment_must_hold() {
    let mut case = StateFixture::new();
    let db_on_n1 = |phase| Precondition { instance: instance_id("db"), node: Some("n1".into()), phase };
    case.assign_after("web@n2", Role::Started, vec![db_on_n1(RequiredInstanceState::Running)], Vec::new());
    assert!(matches!(case.claim("web@n2"), Err(Refusal::PreconditionNotMet { .. })));
    case.add_assignment("db@n1", Role::Started);
    case.claim("db@n1").unwrap();
    assert!(matches!(case.claim("web@n2"), Err(Refusal::PreconditionNotMet { .. })), "starting is not running");
    case.report("db@n1", ActionKind::Start, 0).unwrap();
    case.monitor("db@n1", MonitorResult::Stopped).unwrap();
    assert!(matches!(case.claim("web@n2"), Err(Refusal::PreconditionNotMet { .. })), "failed is not running");
    assert!(!case.state.is_satisfied(&db_on_n1(RequiredInstanceState::Gone)));
    case.stop("db@n1");
    assert!(
        case.state.is_satisfied(&db_on_n1(RequiredInstanceState::Gone))
            && case.state.is_satisfied(&db_on_n1(RequiredInstanceState::NotPromoted))
    );
    case.run("db@n1");
    case.claim("web@n2").unwrap();
}

#[test]
fn epochs_never_repeat_not_even_for_a_resource_that_was_removed_and_added_again() {
    let mut case = StateFixture::new();
    let mut epochs = Vec::new();
    for revision in ["a", "b", "c"] {
        case.run("db@n1");
        epochs.push(case.claim_at("db@n1").epoch);
        case.stop("db@n1");
        let db = case.world.spec.resources.remove("db").unwrap();
        case.push(revision);
        case.world.spec.resources.insert("db".into(), db);
        case.push(&format!("{revision}2"));
        case.probe_all();
    }
    assert!(epochs.windows(2).all(|pair| pair[0] < pair[1]), "{epochs:?}");
}

#[test]
fn only_the_owner_releases_and_only_what_it_is_stopping() {
    let mut case = StateFixture::new();
    case.run("db@n1");
    assert!(matches!(case.release("db@n1"), Err(Refusal::WrongPhase { .. })));
    case.advance("db@n1", Phase::Stopping).unwrap();
    let (db_key, epoch) = (claim_key("db@n1"), case.claim_at("db@n1").epoch);
    let release_command = |epoch, incarnation| Command::Release { key: claim_key("db@n1"), epoch, incarnation };
    let owner = incarnation("n1", 1, 1);
    assert!(matches!(
        case.try_apply(release_command(Epoch(epoch.0 + 1), owner.clone())),
        Err(Refusal::WrongEpoch { .. })
    ));
    assert!(matches!(
        case.try_apply(release_command(epoch, incarnation("n1", 1, 2))),
        Err(Refusal::StaleIncarnation { .. })
    ));
    assert!(matches!(
        case.try_apply(release_command(epoch, incarnation("n2", 1, 1))),
        Err(Refusal::StaleIncarnation { .. })
    ));
    case.apply_ok(release_command(epoch, owner.clone()));
    assert_eq!(case.try_apply(release_command(epoch, owner)), Err(Refusal::NoClaim { key: db_key }));
}

#[test]
fn an_old_epoch_changes_nothing_of_a_new_claim() {
    let mut case = StateFixture::new();
    case.run("db@n1");
    let report = case.report_command("db@n1", ActionKind::Monitor, 7, Some(MonitorResult::Stopped));
    let epoch = case.claim_at("db@n1").epoch;
    case.stop("db@n1");
    case.run("db@n1");
    assert!(matches!(case.try_apply(report), Err(Refusal::WrongEpoch { .. })));
    let advance =
        Command::Advance { key: claim_key("db@n1"), epoch, incarnation: incarnation("n1", 1, 1), to: Phase::Stopping };
    assert!(matches!(case.try_apply(advance), Err(Refusal::WrongEpoch { .. })));
}

#[test]
fn observations_that_began_before_the_last_change_are_dropped() {
    let mut case = StateFixture::new();
    let probe = case.probe_command("db", "n1", MonitorResult::Stopped);
    case.run("db@n1");
    assert_eq!(case.try_apply(probe.clone()), Err(Refusal::StaleObservation), "a claim is newer than the probe");
    let monitor = case.report_command("db@n1", ActionKind::Monitor, 7, Some(MonitorResult::Stopped));
    case.advance("db@n1", Phase::Stopping).unwrap();
    assert_eq!(case.try_apply(monitor), Err(Refusal::StaleObservation));
    case.release("db@n1").unwrap();
    assert_eq!(case.try_apply(probe), Err(Refusal::StaleObservation), "the release is newer than the probe");
    let before = case.probe_command("db", "n3", MonitorResult::Stopped);
    case.apply_ok(StateFixture::join_command("n3", 1, 2));
    assert!(matches!(case.try_apply(before), Err(Refusal::StaleIncarnation { .. })));
}

#[test]
fn a_report_counts_only_in_the_phase_that_asks_for_it() {
    let mut case = StateFixture::new();
    case.run("db@n1");
    for action in [ActionKind::Start, ActionKind::Stop, ActionKind::Promote, ActionKind::Demote, ActionKind::MigrateTo]
    {
        assert!(matches!(case.report("db@n1", action, 0), Err(Refusal::WrongPhase { .. })), "{action}");
    }
    for phase in [Phase::Starting, Phase::Running, Phase::Demoting, Phase::MigratingTo, Phase::MigratingFrom] {
        assert!(matches!(case.advance("db@n1", phase), Err(Refusal::WrongPhase { .. })), "{phase:?}");
    }
}

#[test]
fn an_instance_found_running_gets_a_claim_and_blocks_grants_beyond_the_limit() {
    let mut case = StateFixture::new();
    case.run("db@n1");
    let probe = case.probe_command("db", "n2", MonitorResult::Running);
    case.apply_ok(probe);
    assert!(case.claim_at("db@n2").found_by_probe && case.claim_at("db@n2").phase == Phase::Running);
    assert!(case.state.exceeded_limit(&"db".into()).is_some());
    case.add_assignment("db@n3", Role::Started);
    assert!(matches!(case.claim("db@n3"), Err(Refusal::OverLimit { .. })));
    case.apply_ok(case.probe_command("drbd", "n1", MonitorResult::RunningPromoted));
    assert_eq!(case.claim_at("drbd:0@n1").role, Role::Promoted);
    case.apply_ok(case.probe_command("drbd", "n2", MonitorResult::Failed));
    let failed = case.claim_at("drbd:1@n2");
    assert!(failed.failure.is_some() && failed.role == Role::Unpromoted);
}

#[test]
fn a_failed_stop_of_a_found_instance_blocks_and_never_fences() {
    let mut case = StateFixture::new();
    case.apply_ok(case.probe_command("db", "n2", MonitorResult::Running));
    case.advance("db@n2", Phase::Stopping).unwrap();
    case.report("db@n2", ActionKind::Stop, 1).unwrap();
    let failure = case.claim_at("db@n2").failure.clone().unwrap();
    assert!(failure.blocked && !failure.fence);
    assert!(case.state.fence_request_reason(&"n2".into()).is_none());
}

#[test]
fn a_failed_stop_keeps_the_claim_and_a_cleanup_lets_it_be_tried_again() {
    let mut case = StateFixture::new();
    case.world.resource_mut("db").operations.get_mut(&OpName::Stop).unwrap().on_fail = OnFail::Fence;
    case.push("2");
    case.run("db@n2");
    case.advance("db@n2", Phase::Stopping).unwrap();
    case.report("db@n2", ActionKind::Stop, 1).unwrap();
    assert!(case.claim_at("db@n2").failure.as_ref().unwrap().fence);
    assert!(case.state.fence_request_reason(&"n2".into()).is_some());
    case.apply_ok(Command::ClearFailures { resource: None, node: None, by: "ann".into() });
    let failure = case.claim_at("db@n2").failure.clone().unwrap();
    assert!(!failure.blocked && !failure.fence, "where fencing is impossible this is the only way on");
}

#[test]
fn a_renamed_resource_waits_for_the_old_name() {
    let mut case = StateFixture::new();
    case.run("db@n1");
    let db = case.world.spec.resources.remove("db").unwrap();
    case.world.spec.resources.insert("sql".into(), db);
    case.push("2");
    for node in ["n1", "n2", "n3"] {
        case.apply_ok(case.probe_command("sql", node, MonitorResult::Stopped));
    }
    case.add_assignment("sql@n2", Role::Started);
    assert!(matches!(case.claim("sql@n2"), Err(Refusal::NotAllowed { .. })));
    case.stop("db@n1");
    case.claim("sql@n2").unwrap();
}

#[test]
fn a_claim_pins_the_definition_it_was_granted_under() {
    let mut case = StateFixture::new();
    case.run("db@n1");
    let pinned = case.claim_at("db@n1").definition;
    case.world.spec.resources.remove("db");
    case.push("2");
    assert!(case.state.definitions.contains_key(&pinned));
    assert!(case.state.limits(&"db".into()).is_some_and(|limits| limits.total == 1));
    case.stop("db@n1");
    assert!(!case.state.definitions.contains_key(&pinned), "nothing refers to it any more");
}

#[test]
fn limits_are_the_strictest_of_git_and_of_what_runs() {
    let mut case = StateFixture::new();
    case.run("drbd:0@n1");
    case.run("drbd:1@n2");
    case.world.add_clone("ms", "drbd").max = Some(1);
    case.push("2");
    assert!(case.state.exceeded_limit(&"drbd".into()).is_some());
    case.world.add_clone("ms", "drbd").max = Some(3);
    case.push("3");
    case.add_assignment("drbd:2@n3", Role::Unpromoted);
    assert!(matches!(case.claim("drbd:2@n3"), Err(Refusal::LimitReached { .. })), "the two were granted as two");
}

#[test]
fn failures_follow_on_fail() {
    for (on_fail, check) in [
        (
            OnFail::Block,
            (|case: &StateFixture| case.claim_at("db@n1").failure.as_ref().unwrap().blocked)
                as fn(&StateFixture) -> bool,
        ),
        (OnFail::Fence, |case| case.claim_at("db@n1").failure.as_ref().unwrap().fence),
        (OnFail::Ignore, |case| case.claim_at("db@n1").failure.is_none()),
        (OnFail::Move, |case| case.state.history[&claim_key("db@n1")].moved),
        (OnFail::Stop, |case| case.state.history[&claim_key("db@n1")].stopped),
        (OnFail::Demote, |case| case.state.history[&claim_key("db@n1")].demoted),
        (OnFail::Standby, |case| case.state.history[&claim_key("db@n1")].standby),
        (OnFail::Restart, |case| case.claim_at("db@n1").failure.is_some()),
    ] {
        let mut case = StateFixture::new();
        case.world.resource_mut("db").operations.get_mut(&OpName::Monitor).unwrap().on_fail = on_fail;
        case.push("2");
        case.run("db@n1");
        case.monitor("db@n1", MonitorResult::Failed).unwrap();
        assert!(check(&case), "{on_fail:?}");
        assert_eq!(case.state.history[&claim_key("db@n1")].fail_count, 1, "{on_fail:?}");
    }
}

#[test]
fn an_ignored_promotion_counts_as_done_and_an_ignored_demotion_is_not_believed() {
    let mut case = StateFixture::new();
    let ignored =
        OperationSettings { interval: Default::default(), timeout: Default::default(), on_fail: OnFail::Ignore };
    for op in [OpName::Promote, OpName::Demote] {
        case.world.resource_mut("drbd").operations.insert(op, ignored.clone());
    }
    case.push("2");
    case.run("drbd:0@n1");
    case.add_assignment("drbd:0@n1", Role::Promoted);
    case.advance("drbd:0@n1", Phase::Promoting).unwrap();
    case.report("drbd:0@n1", ActionKind::Promote, 1).unwrap();
    assert_eq!((case.claim_at("drbd:0@n1").phase, case.claim_at("drbd:0@n1").role), (Phase::Running, Role::Promoted));
    // The ignored promotion counts as success, so it is not repeated forever. The next monitor sees an instance that is
    // not promoted, and that is a failure of its own.
    case.monitor("drbd:0@n1", MonitorResult::Running).unwrap();
    assert!(case.claim_at("drbd:0@n1").failure.is_some());

    case.stop("drbd:0@n1");
    case.add_assignment("drbd:0@n1", Role::Unpromoted);
    case.probe_all();
    case.run("drbd:0@n1");
    case.add_assignment("drbd:0@n1", Role::Promoted);
    case.advance("drbd:0@n1", Phase::Promoting).unwrap();
    case.report("drbd:0@n1", ActionKind::Promote, 0).unwrap();
    case.advance("drbd:0@n1", Phase::Demoting).unwrap();
    case.report("drbd:0@n1", ActionKind::Demote, 1).unwrap();
    assert!(case.claim_at("drbd:0@n1").failure.is_some() && case.claim_at("drbd:0@n1").may_be_promoted());
}

#[test]
fn a_resource_that_ran_twice_under_stop_only_stays_stopped_until_a_cleanup() {
    let mut case = StateFixture::new();
    case.state.feature_level = 2;
    case.world.resource_mut("db").multiple_active = MultipleActive::StopOnly;
    case.push("2");
    case.run("db@n1");
    case.apply_ok(case.probe_command("db", "n2", MonitorResult::Running));
    assert!(case.state.halted.contains("db"));
    case.stop("db@n1");
    case.stop("db@n2");
    let cleanup_command = |node: Option<&str>| Command::ClearFailures {
        resource: Some("db".into()),
        node: node.map(NodeId::from),
        by: "ann".into(),
    };
    case.apply_ok(cleanup_command(Some("n1")));
    assert!(case.state.halted.contains("db"), "it ran elsewhere too");
    case.apply_ok(cleanup_command(None));
    assert!(case.state.halted.is_empty());
}

#[test]
fn a_rename_is_detected_by_the_unique_parameters_of_the_agent() {
    let mut case = StateFixture::new();
    case.state.feature_level = 2;
    let agent = case.world.resource_mut("db").agent.clone();
    let unique = [("state".to_owned(), ["state".to_owned()].into())].into();
    case.world.spec.agents.insert(agent, AgentTraits { unique, reload: None });
    case.push("2");
    case.run("db@n1");
    // The same state file under another resource name, with one more parameter.
    let mut renamed = case.world.spec.resources.remove("db").unwrap();
    renamed.params.insert("size".into(), "9".into());
    case.world.spec.resources.insert("dbx".into(), renamed);
    case.push("3");
    for node in ["n1", "n2", "n3"] {
        case.apply_ok(case.probe_command("dbx", node, MonitorResult::Stopped));
    }
    case.add_assignment("dbx@n2", Role::Started);
    assert!(matches!(case.claim("dbx@n2"), Err(Refusal::NotAllowed { .. })));
    case.stop("db@n1");
    case.claim("dbx@n2").unwrap();
}

/// The agent has no metadata. Then two resources with a common parameter may be the same service, and two without one
/// are different.
#[test]
fn without_agent_metadata_a_rename_waits_if_a_parameter_is_shared() {
    for (params, must_wait) in [(["state=/run/db", "size=9"], true), (["state=/run/other", "size=9"], false)] {
        let mut case = StateFixture::new();
        let set_params = |resource: &mut Resource, params: [&str; 2]| {
            let pairs = params.iter().filter_map(|pair| pair.split_once('='));
            resource.params = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        };
        set_params(case.world.resource_mut("db"), ["state=/run/db", "size=1"]);
        case.push("2");
        for node in ["n1", "n2", "n3"] {
            case.apply_ok(case.probe_command("db", node, MonitorResult::Stopped));
        }
        case.run("db@n1");
        let mut renamed = case.world.spec.resources.remove("db").unwrap();
        set_params(&mut renamed, params);
        case.world.spec.resources.insert("dbx".into(), renamed);
        case.push("3");
        for node in ["n1", "n2", "n3"] {
            case.apply_ok(case.probe_command("dbx", node, MonitorResult::Stopped));
        }
        case.add_assignment("dbx@n2", Role::Started);
        let claimed = case.claim("dbx@n2");
        assert_eq!(matches!(claimed, Err(Refusal::NotAllowed { .. })), must_wait, "{params:?}: {claimed:?}");
    }
}

/// The resource `web` runs inside a container of the bundle `box`.
fn add_bundle(case: &mut StateFixture) {
    let bundle = Bundle {
        runtime: Runtime::Podman,
        image: "web".into(),
        replicas: 2,
        per_host: 1,
        promoted: None,
        run_options: String::new(),
        command: None,
        network: BundleNetwork { port: Some(3121), ..BundleNetwork::default() },
        storage: Vec::new(),
        resource: Some("web".into()),
        interleave: false,
        scores: ScoresOf::Inside,
        rank: 0,
    };
    let spec = &mut case.world.spec;
    let expanded = bundle.expand(&"box".into(), &spec.resources["db"].clone());
    spec.resources.extend(expanded.parts);
    spec.groups.extend([expanded.group]);
    spec.clones.insert("box".into(), expanded.clone);
    spec.bundles.insert("box".into(), bundle);
}

#[test]
fn nothing_that_belongs_to_a_bundle_is_granted() {
    let mut case = StateFixture::new();
    add_bundle(&mut case);
    case.push("2");
    for (resource, instance) in [("box-podman", "box-podman:0@n1"), ("web", "web:0@n1")] {
        for node in ["n1", "n2", "n3"] {
            let _ = case.try_apply(case.probe_command(resource, node, MonitorResult::Stopped));
        }
        case.add_assignment(instance, Role::Started);
        assert!(matches!(case.claim(instance), Err(Refusal::NotAllowed { .. })), "{instance}");
    }
}

#[test]
fn a_resource_inside_another_one_gets_no_claim() {
    let mut case = StateFixture::new();
    case.world.spec.resources.get_mut("web").unwrap().inside = Some("db".into());
    case.push("2");
    case.probe_all();
    case.add_assignment("web@n1", Role::Started);
    assert!(matches!(case.claim("web@n1"), Err(Refusal::NotAllowed { .. })));
}

#[test]
fn nothing_is_granted_to_a_remote_node_and_it_never_joins() {
    let mut case = StateFixture::new();
    let node = case.world.spec.nodes.get_mut("n3").unwrap();
    (node.role, node.connection) = (NodeRole::Remote, Some("web".into()));
    case.push("2");
    case.probe_all();
    case.add_assignment("db@n3", Role::Started);
    assert!(matches!(case.claim("db@n3"), Err(Refusal::NotAllowed { .. })));
    assert!(matches!(case.try_apply(StateFixture::join_command("n3", 1, 2)), Err(Refusal::NotAllowed { .. })));
}

#[test]
fn durations_of_the_last_actions_are_stored_and_bounded() {
    let mut case = StateFixture::new();
    case.state.feature_level = 2;
    for _ in 0..9 {
        case.run("db@n1");
        case.stop("db@n1");
    }
    assert_eq!(case.state.durations["db"][&ActionKind::Start], [5; 5]);
    assert_eq!(case.state.durations["db"][&ActionKind::Stop].len(), 5);
    assert_eq!(case.state.longest_duration(&"db".into(), ActionKind::Start), Some(std::time::Duration::from_millis(5)));
    assert_eq!(case.state.longest_duration(&"db".into(), ActionKind::Promote), None);
    // The duration of a failed action is not kept.
    case.add_assignment("db@n1", Role::Started);
    case.claim("db@n1").unwrap();
    let before = case.state.durations.clone();
    case.report("db@n1", ActionKind::Start, 1).unwrap();
    assert_eq!(case.state.durations, before);
    let decoded = crate::storage::snapshot::decode(&crate::storage::snapshot::encode(&case.state)).unwrap();
    assert_eq!(decoded.durations, before);
}

#[test]
fn a_stop_is_refused_if_a_dependent_was_granted_after_it_was_decided() {
    let fact = Precondition { instance: instance_id("db"), node: None, phase: RequiredInstanceState::Running };
    for to in [Phase::Stopping, Phase::Demoting, Phase::Reloading] {
        let mut case = StateFixture::new();
        case.run("db@n1");
        let seen_index = case.state.index;
        case.assign_after("web@n1", Role::Started, vec![fact.clone()], Vec::new());
        case.claim("web@n1").unwrap();
        let (epoch, incarnation) = (case.claim_at("db@n1").epoch, incarnation("n1", 1, 1));
        let advance_command = |seen_index| Command::AdvanceIfCurrent {
            key: claim_key("db@n1"),
            epoch,
            incarnation: incarnation.clone(),
            seen_index,
            to,
        };
        let refused = case.try_apply(advance_command(seen_index)) == Err(Refusal::StaleObservation);
        assert_eq!(refused, to != Phase::Reloading, "{to:?}");
        let current_index = case.state.index;
        assert_ne!(
            case.try_apply(advance_command(current_index)),
            Err(Refusal::StaleObservation),
            "it was decided with that in view"
        );
    }
}

/// The answer to a stop command can be lost. Then the command may be committed late, when the node already reloads the
/// service instead.
#[test]
fn a_stop_that_was_decided_before_the_claim_changed_is_refused() {
    let mut case = StateFixture::new();
    case.state.feature_level = FEATURE_LEVEL;
    let seen_index = case.state.index;
    case.run("db@n1");
    let (epoch, incarnation) = (case.claim_at("db@n1").epoch, incarnation("n1", 1, 1));
    let to = Phase::Stopping;
    let stop = |seen_index| Command::AdvanceIfCurrent {
        key: claim_key("db@n1"),
        epoch,
        incarnation: incarnation.clone(),
        seen_index,
        to,
    };
    assert_eq!(case.try_apply(stop(seen_index)), Err(Refusal::StaleObservation));
    let current_index = case.state.index;
    assert_eq!(case.try_apply(stop(current_index)), Ok(()));
}

#[test]
fn failures_found_during_maintenance_are_cleared_when_it_ends() {
    let mut case = StateFixture::new();
    case.state.feature_level = FEATURE_LEVEL;
    case.run("db@n1");
    case.run("web@n2");
    case.monitor("web@n2", MonitorResult::Stopped).unwrap();
    case.tick(1_000);
    let (scope, kind) = (OverrideScope::Cluster, OverrideKind::Maintenance);
    case.apply_ok(Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms: None });
    case.monitor("db@n1", MonitorResult::Stopped).unwrap();
    assert!(case.claim_at("db@n1").failure.is_some());
    let id = *case.state.overrides.keys().next().unwrap();
    case.apply_ok(Command::ClearOverride { id, by: "ann".into() });
    assert_eq!(case.claim_at("db@n1").failure, None, "the next monitor tells");
    assert!(!case.state.history.contains_key(&claim_key("db@n1")));
    assert!(case.claim_at("web@n2").failure.is_some(), "it failed before");
}
