//! Claims: every reason to refuse one, and every way in which its owner changes or ends it.

use super::*;

#[test]
fn a_claim_is_granted_to_an_online_node_that_the_assignment_names() {
    let mut fixture = StateFixture::new();
    fixture.add_assignment("db@n1", Role::Started);
    fixture.claim("db@n1").unwrap();
    let claim = fixture.claim_at("db@n1");
    assert_eq!((claim.phase, claim.role, claim.found_by_probe), (Phase::Starting, Role::Started, false));
    assert_eq!(claim.incarnation, incarnation("n1", 1, 1));
}

#[test]
fn nothing_is_granted_without_the_assignment_it_names() {
    let mut fixture = StateFixture::new();
    assert!(matches!(fixture.claim("db@n1"), Err(Refusal::NotAssigned { .. })));
    fixture.add_assignment("db@n2", Role::Started);
    assert!(matches!(fixture.claim("db@n1"), Err(Refusal::NotAssigned { .. })));
    fixture.add_assignment("db@n1", Role::Started);
    let outdated_claim_command = fixture.claim_command("db@n1");
    fixture.add_assignment("db@n1", Role::Started);
    assert!(
        matches!(fixture.try_apply(outdated_claim_command), Err(Refusal::NotAssigned { .. })),
        "an older assignment counts for nothing"
    );
}

#[test]
fn nothing_is_granted_to_a_stale_incarnation_or_a_node_that_is_not_online() {
    let mut fixture = StateFixture::new();
    fixture.add_assignment("db@n3", Role::Started);
    let claim_of_previous_daemon = fixture.claim_command("db@n3");
    fixture.apply_ok(StateFixture::join_command("n3", 1, 2));
    fixture.probe_all();
    assert!(matches!(fixture.try_apply(claim_of_previous_daemon), Err(Refusal::StaleIncarnation { .. })));
    fixture.suspect("n3");
    assert!(matches!(fixture.claim("db@n3"), Err(Refusal::NotOnline { .. })));
    let unknown_node_claim =
        Command::Claim { key: claim_key("db@n9"), incarnation: incarnation("n9", 1, 1), assignment: LogIndex(1) };
    assert!(matches!(fixture.try_apply(unknown_node_claim), Err(Refusal::UnknownNode { .. })));
}

#[test]
fn an_exclusive_resource_is_granted_once() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n1");
    assert!(matches!(fixture.claim("db@n1"), Err(Refusal::AlreadyClaimed { .. })));
    fixture.add_assignment("db@n2", Role::Started);
    assert!(matches!(fixture.claim("db@n2"), Err(Refusal::LimitReached { .. })));
    fixture.advance("db@n1", Phase::Stopping).unwrap();
    assert!(matches!(fixture.claim("db@n2"), Err(Refusal::LimitReached { .. })), "stopping is not stopped");
    fixture.release("db@n1").unwrap();
    fixture.claim("db@n2").unwrap();
}

#[test]
fn a_clone_is_granted_up_to_its_limits_and_no_number_twice() {
    let mut fixture = StateFixture::new();
    fixture.run("drbd:0@n1");
    fixture.add_assignment("drbd:0@n2", Role::Unpromoted);
    assert!(matches!(fixture.claim("drbd:0@n2"), Err(Refusal::LimitReached { .. })), "one number is one thing");
    fixture.add_assignment("drbd:1@n1", Role::Unpromoted);
    assert!(matches!(fixture.claim("drbd:1@n1"), Err(Refusal::LimitReached { .. })), "one on a node");
    fixture.run("drbd:1@n2");
    fixture.add_assignment("drbd:2@n3", Role::Unpromoted);
    assert!(matches!(fixture.claim("drbd:2@n3"), Err(Refusal::LimitReached { .. })), "two in all");
}

#[test]
fn a_promotion_needs_the_assignment_the_limit_and_its_preconditions() {
    let mut fixture = StateFixture::new();
    fixture.run("drbd:0@n1");
    fixture.run("drbd:1@n2");
    assert!(matches!(fixture.advance("drbd:0@n1", Phase::Promoting), Err(Refusal::NotAssigned { .. })));
    let db_is_running = Precondition { instance: instance_id("db"), node: None, phase: RequiredInstanceState::Running };
    fixture.assign_after("drbd:0@n1", Role::Promoted, Vec::new(), vec![db_is_running]);
    assert!(matches!(fixture.advance("drbd:0@n1", Phase::Promoting), Err(Refusal::PreconditionNotMet { .. })));
    fixture.add_assignment("drbd:0@n1", Role::Promoted);
    fixture.add_assignment("drbd:1@n2", Role::Promoted);
    fixture.advance("drbd:0@n1", Phase::Promoting).unwrap();
    assert!(matches!(fixture.advance("drbd:1@n2", Phase::Promoting), Err(Refusal::LimitReached { .. })));
    fixture.report("drbd:0@n1", ActionKind::Promote, 0).unwrap();
    assert_eq!(fixture.claim_at("drbd:0@n1").role, Role::Promoted);
    fixture.advance("drbd:0@n1", Phase::Demoting).unwrap();
    assert!(
        matches!(fixture.advance("drbd:1@n2", Phase::Promoting), Err(Refusal::LimitReached { .. })),
        "demoting is not demoted"
    );
    fixture.report("drbd:0@n1", ActionKind::Demote, 0).unwrap();
    fixture.advance("drbd:1@n2", Phase::Promoting).unwrap();
}

#[test]
fn a_suspect_node_is_not_promoted() {
    let mut fixture = StateFixture::new();
    fixture.run("drbd:0@n2");
    fixture.add_assignment("drbd:0@n2", Role::Promoted);
    fixture.suspect("n2");
    assert!(matches!(fixture.advance("drbd:0@n2", Phase::Promoting), Err(Refusal::NotOnline { .. })));
}

#[test]
fn a_claim_waits_until_every_node_has_probed_the_resource() {
    let mut fixture = StateFixture::new();
    fixture.reboot("n3", 2);
    fixture.add_assignment("db@n1", Role::Started);
    assert_eq!(fixture.claim("db@n1"), Err(Refusal::NotProbed { resource: "db".into(), node: "n3".into() }));
    fixture.suspect("n3");
    assert!(matches!(fixture.claim("db@n1"), Err(Refusal::NotProbed { .. })), "silence is no answer");
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    fixture.claim("db@n1").unwrap();
}

#[test]
fn a_node_that_left_needs_no_probe_until_it_rejoins() {
    let mut fixture = StateFixture::new();
    fixture.apply_ok(Command::Leave { node: "n3".into(), incarnation: incarnation("n3", 1, 1) });
    fixture.run("db@n1");
    fixture.stop("db@n1");
    fixture.apply_ok(StateFixture::join_command("n3", 1, 2));
    assert!(matches!(fixture.claim("db@n1"), Err(Refusal::NotProbed { .. })));
}

#[test]
fn a_probe_with_other_parameters_does_not_count() {
    let mut fixture = StateFixture::new();
    fixture.manifests.resource_mut("db").params.insert("port".into(), "1".into());
    fixture.push("2");
    fixture.add_assignment("db@n1", Role::Started);
    assert!(matches!(fixture.claim("db@n1"), Err(Refusal::NotProbed { .. })));
    fixture.probe_all();
    fixture.claim("db@n1").unwrap();
}

#[test]
fn the_preconditions_of_the_assignment_must_hold() {
    let mut fixture = StateFixture::new();
    let db_on_n1 = |phase| Precondition { instance: instance_id("db"), node: Some("n1".into()), phase };
    fixture.assign_after("web@n2", Role::Started, vec![db_on_n1(RequiredInstanceState::Running)], Vec::new());
    assert!(matches!(fixture.claim("web@n2"), Err(Refusal::PreconditionNotMet { .. })));
    fixture.add_assignment("db@n1", Role::Started);
    fixture.claim("db@n1").unwrap();
    assert!(matches!(fixture.claim("web@n2"), Err(Refusal::PreconditionNotMet { .. })), "starting is not running");
    fixture.report("db@n1", ActionKind::Start, 0).unwrap();
    fixture.monitor("db@n1", MonitorResult::Stopped).unwrap();
    assert!(matches!(fixture.claim("web@n2"), Err(Refusal::PreconditionNotMet { .. })), "failed is not running");
    assert!(!fixture.state.is_satisfied(&db_on_n1(RequiredInstanceState::Gone)));
    fixture.stop("db@n1");
    assert!(
        fixture.state.is_satisfied(&db_on_n1(RequiredInstanceState::Gone))
            && fixture.state.is_satisfied(&db_on_n1(RequiredInstanceState::NotPromoted))
    );
    fixture.run("db@n1");
    fixture.claim("web@n2").unwrap();
}

#[test]
fn epochs_never_repeat_not_even_for_a_resource_that_was_removed_and_added_again() {
    let mut fixture = StateFixture::new();
    let mut epochs = Vec::new();
    for revision in ["a", "b", "c"] {
        fixture.run("db@n1");
        epochs.push(fixture.claim_at("db@n1").epoch);
        fixture.stop("db@n1");
        let db_resource = fixture.manifests.spec.resources.remove("db").unwrap();
        fixture.push(revision);
        fixture.manifests.spec.resources.insert("db".into(), db_resource);
        fixture.push(&format!("{revision}2"));
        fixture.probe_all();
    }
    assert!(epochs.windows(2).all(|pair| pair[0] < pair[1]), "{epochs:?}");
}

#[test]
fn only_the_holder_releases_a_claim_and_only_while_stopping() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n1");
    assert!(matches!(fixture.release("db@n1"), Err(Refusal::WrongPhase { .. })));
    fixture.advance("db@n1", Phase::Stopping).unwrap();
    let db_key = claim_key("db@n1");
    let epoch = fixture.claim_at("db@n1").epoch;
    let release_command = |epoch, incarnation| Command::Release { key: claim_key("db@n1"), epoch, incarnation };
    let claim_holder = incarnation("n1", 1, 1);
    assert!(matches!(
        fixture.try_apply(release_command(Epoch(epoch.0 + 1), claim_holder.clone())),
        Err(Refusal::WrongEpoch { .. })
    ));
    assert!(matches!(
        fixture.try_apply(release_command(epoch, incarnation("n1", 1, 2))),
        Err(Refusal::StaleIncarnation { .. })
    ));
    assert!(matches!(
        fixture.try_apply(release_command(epoch, incarnation("n2", 1, 1))),
        Err(Refusal::StaleIncarnation { .. })
    ));
    fixture.apply_ok(release_command(epoch, claim_holder.clone()));
    assert_eq!(fixture.try_apply(release_command(epoch, claim_holder)), Err(Refusal::NoClaim { key: db_key }));
}

#[test]
fn an_old_epoch_changes_nothing_of_a_new_claim() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n1");
    let report = fixture.report_command("db@n1", ActionKind::Monitor, 7, Some(MonitorResult::Stopped));
    let epoch = fixture.claim_at("db@n1").epoch;
    fixture.stop("db@n1");
    fixture.run("db@n1");
    assert!(matches!(fixture.try_apply(report), Err(Refusal::WrongEpoch { .. })));
    let advance_command =
        Command::Advance { key: claim_key("db@n1"), epoch, incarnation: incarnation("n1", 1, 1), to: Phase::Stopping };
    assert!(matches!(fixture.try_apply(advance_command), Err(Refusal::WrongEpoch { .. })));
}

hafen_model::found_by!(
    planted_claim_command_ignores_epoch,
    ClaimCommandIgnoresEpoch,
    an_old_epoch_changes_nothing_of_a_new_claim
);

#[test]
fn observations_that_began_before_the_last_change_are_dropped() {
    let mut fixture = StateFixture::new();
    let probe_report = fixture.probe_command("db", "n1", MonitorResult::Stopped);
    fixture.run("db@n1");
    assert_eq!(
        fixture.try_apply(probe_report.clone()),
        Err(Refusal::StaleObservation),
        "a claim is newer than the probe"
    );
    let monitor_report = fixture.report_command("db@n1", ActionKind::Monitor, 7, Some(MonitorResult::Stopped));
    fixture.advance("db@n1", Phase::Stopping).unwrap();
    assert_eq!(fixture.try_apply(monitor_report), Err(Refusal::StaleObservation));
    fixture.release("db@n1").unwrap();
    assert_eq!(fixture.try_apply(probe_report), Err(Refusal::StaleObservation), "the release is newer than the probe");
    let probe_of_previous_daemon = fixture.probe_command("db", "n3", MonitorResult::Stopped);
    fixture.apply_ok(StateFixture::join_command("n3", 1, 2));
    assert!(matches!(fixture.try_apply(probe_of_previous_daemon), Err(Refusal::StaleIncarnation { .. })));
}

#[test]
fn a_report_counts_only_in_the_phase_that_asks_for_it() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n1");
    for action in [ActionKind::Start, ActionKind::Stop, ActionKind::Promote, ActionKind::Demote, ActionKind::MigrateTo]
    {
        assert!(matches!(fixture.report("db@n1", action, 0), Err(Refusal::WrongPhase { .. })), "{action}");
    }
    for phase in [Phase::Starting, Phase::Running, Phase::Demoting, Phase::MigratingTo, Phase::MigratingFrom] {
        assert!(matches!(fixture.advance("db@n1", phase), Err(Refusal::WrongPhase { .. })), "{phase:?}");
    }
}

#[test]
fn an_instance_found_running_gets_a_claim_and_blocks_grants_beyond_the_limit() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n1");
    let probe = fixture.probe_command("db", "n2", MonitorResult::Running);
    fixture.apply_ok(probe);
    assert!(fixture.claim_at("db@n2").found_by_probe && fixture.claim_at("db@n2").phase == Phase::Running);
    assert!(fixture.state.exceeded_limit(&"db".into()).is_some());
    fixture.add_assignment("db@n3", Role::Started);
    assert!(matches!(fixture.claim("db@n3"), Err(Refusal::OverLimit { .. })));
    fixture.apply_ok(fixture.probe_command("drbd", "n1", MonitorResult::RunningPromoted));
    assert_eq!(fixture.claim_at("drbd:0@n1").role, Role::Promoted);
    fixture.apply_ok(fixture.probe_command("drbd", "n2", MonitorResult::Failed));
    let failed_claim = fixture.claim_at("drbd:1@n2");
    assert!(failed_claim.failure.is_some() && failed_claim.role == Role::Unpromoted);
}

#[test]
fn a_renamed_resource_waits_for_the_old_name() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n1");
    let db_resource = fixture.manifests.spec.resources.remove("db").unwrap();
    fixture.manifests.spec.resources.insert("sql".into(), db_resource);
    fixture.push("2");
    for node in ["n1", "n2", "n3"] {
        fixture.apply_ok(fixture.probe_command("sql", node, MonitorResult::Stopped));
    }
    fixture.add_assignment("sql@n2", Role::Started);
    assert!(matches!(fixture.claim("sql@n2"), Err(Refusal::NotAllowed { .. })));
    fixture.stop("db@n1");
    fixture.claim("sql@n2").unwrap();
}

#[test]
fn a_claim_keeps_the_definition_it_was_granted_under() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n1");
    let claimed_definition = fixture.claim_at("db@n1").definition;
    fixture.manifests.spec.resources.remove("db");
    fixture.push("2");
    assert!(fixture.state.definitions.contains_key(&claimed_definition));
    assert!(fixture.state.limits(&"db".into()).is_some_and(|limits| limits.total == 1));
    fixture.stop("db@n1");
    assert!(!fixture.state.definitions.contains_key(&claimed_definition), "nothing refers to it any more");
}

#[test]
fn limits_are_the_strictest_of_git_and_of_what_runs() {
    let mut fixture = StateFixture::new();
    fixture.run("drbd:0@n1");
    fixture.run("drbd:1@n2");
    fixture.manifests.add_clone("ms", "drbd").max = Some(1);
    fixture.push("2");
    assert!(fixture.state.exceeded_limit(&"drbd".into()).is_some());
    fixture.manifests.add_clone("ms", "drbd").max = Some(3);
    fixture.push("3");
    fixture.add_assignment("drbd:2@n3", Role::Unpromoted);
    assert!(matches!(fixture.claim("drbd:2@n3"), Err(Refusal::LimitReached { .. })), "the two were granted as two");
}

#[test]
fn a_rename_is_detected_by_the_unique_parameters_of_the_agent() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = 2;
    let agent = fixture.manifests.resource_mut("db").agent.clone();
    let unique_params = [("state".to_owned(), ["state".to_owned()].into())].into();
    fixture.manifests.spec.agents.insert(agent, AgentTraits { unique: unique_params, reload: None });
    fixture.push("2");
    fixture.run("db@n1");
    // Rename the resource and add a parameter. The unique parameter `state` stays the same.
    let mut renamed_resource = fixture.manifests.spec.resources.remove("db").unwrap();
    renamed_resource.params.insert("size".into(), "9".into());
    fixture.manifests.spec.resources.insert("dbx".into(), renamed_resource);
    fixture.push("3");
    for node in ["n1", "n2", "n3"] {
        fixture.apply_ok(fixture.probe_command("dbx", node, MonitorResult::Stopped));
    }
    fixture.add_assignment("dbx@n2", Role::Started);
    assert!(matches!(fixture.claim("dbx@n2"), Err(Refusal::NotAllowed { .. })));
    fixture.stop("db@n1");
    fixture.claim("dbx@n2").unwrap();
}

#[test]
fn a_renamed_service_waits_although_another_service_has_taken_its_old_name() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = Feature::RenameTracking.level();
    fixture.run("db@n1");
    let renamed_resource = fixture.manifests.resource_mut("db").clone();
    fixture.manifests.spec.resources.insert("dbx".into(), renamed_resource);
    fixture.manifests.resource_mut("db").params.insert("state".into(), "/run/other".into());
    fixture.push("2");
    for node in ["n1", "n2", "n3"] {
        fixture.apply_ok(fixture.probe_command("dbx", node, MonitorResult::Stopped));
    }
    fixture.add_assignment("dbx@n2", Role::Started);
    assert!(matches!(fixture.claim("dbx@n2"), Err(Refusal::NotAllowed { .. })));
    fixture.stop("db@n1");
    fixture.claim("dbx@n2").unwrap();
}

hafen_model::found_by!(
    planted_reused_name_hides_claim,
    ReusedNameHidesClaim,
    a_renamed_service_waits_although_another_service_has_taken_its_old_name
);

/// If an agent has no metadata, two of its resources count as the same service exactly if they have an equal parameter.
#[test]
fn without_agent_metadata_a_rename_waits_if_a_parameter_is_shared() {
    for (params, must_wait) in [(["state=/run/db", "size=9"], true), (["state=/run/other", "size=9"], false)] {
        let mut fixture = StateFixture::new();
        let set_params = |resource: &mut Resource, params: [&str; 2]| {
            let name_value_pairs = params.iter().filter_map(|pair| pair.split_once('='));
            resource.params = name_value_pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        };
        set_params(fixture.manifests.resource_mut("db"), ["state=/run/db", "size=1"]);
        fixture.push("2");
        for node in ["n1", "n2", "n3"] {
            fixture.apply_ok(fixture.probe_command("db", node, MonitorResult::Stopped));
        }
        fixture.run("db@n1");
        let mut renamed_resource = fixture.manifests.spec.resources.remove("db").unwrap();
        set_params(&mut renamed_resource, params);
        fixture.manifests.spec.resources.insert("dbx".into(), renamed_resource);
        fixture.push("3");
        for node in ["n1", "n2", "n3"] {
            fixture.apply_ok(fixture.probe_command("dbx", node, MonitorResult::Stopped));
        }
        fixture.add_assignment("dbx@n2", Role::Started);
        let claim_result = fixture.claim("dbx@n2");
        assert_eq!(matches!(claim_result, Err(Refusal::NotAllowed { .. })), must_wait, "{params:?}: {claim_result:?}");
    }
}

/// The resource `web` runs inside a container of the bundle `box`.
fn add_bundle(fixture: &mut StateFixture) {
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
    let spec = &mut fixture.manifests.spec;
    let expanded_bundle = bundle.expand(&"box".into(), &spec.resources["db"].clone());
    spec.resources.extend(expanded_bundle.parts);
    spec.groups.extend([expanded_bundle.group]);
    spec.clones.insert("box".into(), expanded_bundle.clone);
    spec.bundles.insert("box".into(), bundle);
}

#[test]
fn nothing_that_belongs_to_a_bundle_is_granted() {
    let mut fixture = StateFixture::new();
    add_bundle(&mut fixture);
    fixture.push("2");
    for (resource, instance) in [("box-podman", "box-podman:0@n1"), ("web", "web:0@n1")] {
        for node in ["n1", "n2", "n3"] {
            let _ = fixture.try_apply(fixture.probe_command(resource, node, MonitorResult::Stopped));
        }
        fixture.add_assignment(instance, Role::Started);
        assert!(matches!(fixture.claim(instance), Err(Refusal::NotAllowed { .. })), "{instance}");
    }
}

#[test]
fn a_resource_inside_another_one_gets_no_claim() {
    let mut fixture = StateFixture::new();
    fixture.manifests.spec.resources.get_mut("web").unwrap().inside = Some("db".into());
    fixture.push("2");
    fixture.probe_all();
    fixture.add_assignment("web@n1", Role::Started);
    assert!(matches!(fixture.claim("web@n1"), Err(Refusal::NotAllowed { .. })));
}

#[test]
fn nothing_is_granted_to_a_remote_node_and_it_never_joins() {
    let mut fixture = StateFixture::new();
    let node = fixture.manifests.spec.nodes.get_mut("n3").unwrap();
    node.role = NodeRole::Remote;
    node.connection = Some("web".into());
    fixture.push("2");
    fixture.probe_all();
    fixture.add_assignment("db@n3", Role::Started);
    assert!(matches!(fixture.claim("db@n3"), Err(Refusal::NotAllowed { .. })));
    assert!(matches!(fixture.try_apply(StateFixture::join_command("n3", 1, 2)), Err(Refusal::NotAllowed { .. })));
}

#[test]
fn durations_of_the_last_actions_are_stored_and_bounded() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = 2;
    for _ in 0..9 {
        fixture.run("db@n1");
        fixture.stop("db@n1");
    }
    assert_eq!(fixture.state.durations["db"][&ActionKind::Start], [5; 5]);
    assert_eq!(fixture.state.durations["db"][&ActionKind::Stop].len(), 5);
    assert_eq!(
        fixture.state.longest_duration(&"db".into(), ActionKind::Start),
        Some(std::time::Duration::from_millis(5))
    );
    assert_eq!(fixture.state.longest_duration(&"db".into(), ActionKind::Promote), None);
    // The duration of a failed action is not kept.
    fixture.add_assignment("db@n1", Role::Started);
    fixture.claim("db@n1").unwrap();
    let durations_before = fixture.state.durations.clone();
    fixture.report("db@n1", ActionKind::Start, 1).unwrap();
    assert_eq!(fixture.state.durations, durations_before);
    let decoded_state = crate::storage::snapshot::decode(&crate::storage::snapshot::encode(&fixture.state)).unwrap();
    assert_eq!(decoded_state.durations, durations_before);
}

#[test]
fn a_stop_is_refused_if_a_dependent_was_granted_after_it_was_decided() {
    let db_is_running = Precondition { instance: instance_id("db"), node: None, phase: RequiredInstanceState::Running };
    for next_phase in [Phase::Stopping, Phase::Demoting, Phase::Reloading] {
        let mut fixture = StateFixture::new();
        fixture.run("db@n1");
        let seen_index = fixture.state.index;
        fixture.assign_after("web@n1", Role::Started, vec![db_is_running.clone()], Vec::new());
        fixture.claim("web@n1").unwrap();
        let epoch = fixture.claim_at("db@n1").epoch;
        let incarnation = incarnation("n1", 1, 1);
        let advance_command = |seen_index| Command::AdvanceIfCurrent {
            key: claim_key("db@n1"),
            epoch,
            incarnation: incarnation.clone(),
            seen_index,
            to: next_phase,
        };
        let is_refused = fixture.try_apply(advance_command(seen_index)) == Err(Refusal::StaleObservation);
        assert_eq!(is_refused, next_phase != Phase::Reloading, "{next_phase:?}");
        let current_index = fixture.state.index;
        assert_ne!(
            fixture.try_apply(advance_command(current_index)),
            Err(Refusal::StaleObservation),
            "it was decided with that in view"
        );
    }
}

/// The answer to a stop command can be lost. Then the command may be committed late, when the node already reloads the
/// service instead.
#[test]
fn a_stop_that_was_decided_before_the_claim_changed_is_refused() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    let seen_index = fixture.state.index;
    fixture.run("db@n1");
    let epoch = fixture.claim_at("db@n1").epoch;
    let incarnation = incarnation("n1", 1, 1);
    let next_phase = Phase::Stopping;
    let stop_command = |seen_index| Command::AdvanceIfCurrent {
        key: claim_key("db@n1"),
        epoch,
        incarnation: incarnation.clone(),
        seen_index,
        to: next_phase,
    };
    assert_eq!(fixture.try_apply(stop_command(seen_index)), Err(Refusal::StaleObservation));
    let current_index = fixture.state.index;
    assert_eq!(fixture.try_apply(stop_command(current_index)), Ok(()));
}

#[test]
fn the_probe_of_a_stopped_copy_does_not_claim_the_original() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    let original = fixture.manifests.resource_mut("db");
    original.agent = AgentRef::Ocf { provider: "heartbeat".into(), name: "IPaddr2".into() };
    original.params.insert("ip".into(), "192.0.2.9".into());
    let copy = Resource { target_role: TargetRole::Stopped, ..original.clone() };
    fixture.manifests.spec.resources.insert("copy".into(), copy);
    fixture.push("2");
    fixture.probe_all();
    fixture.run("db@n1");
    for node in ["n1", "n2"] {
        fixture.apply_ok(fixture.probe_command("copy", node, MonitorResult::Running));
    }
    assert_eq!(Vec::from_iter(fixture.state.claims.keys().map(ToString::to_string)), ["copy@n2", "db@n1"]);
}
