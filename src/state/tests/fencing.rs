//! Fencing attempts from their start to their result, and the checks of fencing devices.

use super::*;

#[test]
fn a_confirmed_attempt_ends_the_claims_of_that_boot_only() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n3");
    fixture.run("web@n2");
    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n1");
    assert_eq!(fixture.state.claims.len(), 2, "an attempt is no evidence");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert!(
        !fixture.state.claims.contains_key(&claim_key("db@n3"))
            && fixture.state.claims.contains_key(&claim_key("web@n2"))
    );
    assert_eq!(fixture.membership("n3"), Membership::Fenced);
    assert_eq!(fixture.state.attempts[&attempt].switch_on, PowerOnAfterFenceState::Wanted);
    assert!(fixture.try_apply(StateFixture::join_command("n3", 1, 2)).is_err());
    fixture.apply_ok(StateFixture::join_command("n3", 2, 1));
    assert_eq!(fixture.membership("n3"), Membership::Online);
}

#[test]
fn a_failed_or_unknown_attempt_proves_nothing() {
    for outcome in [FenceOutcome::Failed("no".into()), FenceOutcome::Unknown("lost".into())] {
        let mut fixture = StateFixture::new();
        fixture.run("db@n3");
        fixture.suspect("n3");
        let attempt = fixture.fence("n3", "n1");
        fixture.report_fence_result(attempt, outcome.clone()).unwrap();
        assert_eq!(fixture.state.claims.len(), 1, "{outcome:?}");
        assert_eq!(fixture.membership("n3"), Membership::Suspect);
        assert!(
            matches!(fixture.report_fence_result(attempt, FenceOutcome::Off), Err(Refusal::NoAttempt { .. })),
            "too late"
        );
        fixture.fence("n3", "n2");
    }
}

#[test]
fn fencing_needs_a_suspect_node_another_online_executor_and_the_listed_devices() {
    let mut fixture = StateFixture::new();
    assert!(matches!(fixture.try_apply(fixture.fence_command("n3", "n1")), Err(Refusal::NotAllowed { .. })));
    fixture.suspect("n3");
    let mut fence_without_devices = fixture.fence_command("n3", "n1");
    if let Command::FenceStart { devices, .. } = &mut fence_without_devices {
        devices.clear();
    }
    assert!(matches!(fixture.try_apply(fence_without_devices), Err(Refusal::NotAllowed { .. })));
    assert!(matches!(fixture.try_apply(fixture.fence_command("n3", "n3")), Err(Refusal::NotOnline { .. })));
    fixture.suspect("n2");
    assert!(matches!(fixture.try_apply(fixture.fence_command("n3", "n2")), Err(Refusal::NotOnline { .. })));
    let mut fence_of_other_boot = fixture.fence_command("n3", "n1");
    if let Command::FenceStart { boot, .. } = &mut fence_of_other_boot {
        *boot = incarnation("n3", 9, 1).boot;
    }
    assert!(matches!(fixture.try_apply(fence_of_other_boot), Err(Refusal::StaleIncarnation { .. })));
}

hafen_model::found_by!(planted_fence_hits_next_boot, FenceHitsNextBoot, a_late_request_to_fence_spares_the_next_boot);

#[test]
fn a_late_request_to_fence_spares_the_next_boot() {
    let mut fixture = StateFixture::new();
    let request = Command::FenceBoot {
        node: "n3".into(),
        boot: incarnation("n3", 1, 1).boot,
        test_level: None,
        by: "ann".into(),
        reason: "it hangs".into(),
        expires_ms: None,
    };
    fixture.reboot("n3", 2);
    assert!(matches!(fixture.try_apply(request), Err(Refusal::StaleIncarnation { .. })));
}

#[test]
fn a_second_fence_attempt_waits_for_the_deadline_of_the_first() {
    let mut fixture = StateFixture::new();
    fixture.suspect("n3");
    let first_attempt = fixture.fence("n3", "n1");
    assert_eq!(
        fixture.try_apply(fixture.fence_command("n3", "n2")),
        Err(Refusal::AttemptOpen { attempt: first_attempt })
    );
    fixture.tick(20_000);
    assert!(matches!(fixture.state.attempts[&first_attempt].outcome, Some(FenceOutcome::Unknown(_))));
    let second_attempt = fixture.fence("n3", "n2");
    assert!(matches!(fixture.report_fence_result(first_attempt, FenceOutcome::Off), Err(Refusal::NoAttempt { .. })));
    fixture.report_fence_result(second_attempt, FenceOutcome::Off).unwrap();
}

#[test]
fn an_attempt_ends_with_the_daemon_that_made_it() {
    let mut fixture = StateFixture::new();
    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n2");
    fixture.apply_ok(StateFixture::join_command("n2", 1, 2));
    assert!(matches!(fixture.state.attempts[&attempt].outcome, Some(FenceOutcome::Unknown(_))));
    let result_of_previous_daemon =
        Command::FenceResult { attempt, executor: incarnation("n2", 1, 1), outcome: FenceOutcome::Off };
    assert!(fixture.try_apply(result_of_previous_daemon).is_err());
}

#[test]
fn a_suspect_executor_may_be_replaced_at_once() {
    let mut fixture = StateFixture::new();
    fixture.suspect("n3");
    let first_attempt = fixture.fence("n3", "n2");
    fixture.suspect("n2");
    let second_attempt = fixture.fence("n3", "n1");
    assert!(first_attempt < second_attempt && fixture.state.attempts[&first_attempt].outcome.is_some());
}

#[test]
fn a_new_boot_stays_joining_until_the_attempt_against_its_node_ends() {
    for way_to_end_attempt in [0, 1, 2] {
        let mut fixture = StateFixture::new();
        fixture.run("db@n3");
        fixture.suspect("n3");
        let attempt = fixture.fence("n3", "n2");
        fixture.reboot("n3", 2);
        assert_eq!(fixture.membership("n3"), Membership::Joining);
        assert!(fixture.state.claims.is_empty(), "the reboot itself is evidence");
        fixture.add_assignment("db@n3", Role::Started);
        assert!(matches!(fixture.claim("db@n3"), Err(Refusal::NotOnline { .. })));
        match way_to_end_attempt {
            0 => fixture.report_fence_result(attempt, FenceOutcome::Failed("no".into())).unwrap(),
            1 => fixture.tick(20_000),
            // The executor is gone and cannot report, so the attempt must end without it.
            _ => fixture.reboot("n2", 2),
        }
        assert_eq!(fixture.membership("n3"), Membership::Online, "{way_to_end_attempt}");
    }
}

#[test]
fn a_late_fence_result_for_the_old_boot_does_not_fence_the_new_one() {
    let mut fixture = StateFixture::new();
    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n1");
    fixture.reboot("n3", 2);
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(fixture.membership("n3"), Membership::Online);
    assert!(!fixture.state.nodes["n3"].fenced_boots.contains(&incarnation("n3", 2, 1).boot));
}

#[test]
fn a_boot_that_joined_during_a_successful_attempt_must_join_again() {
    for (is_suspect, surviving_boot) in [(false, 2), (true, 2), (false, 3), (true, 3)] {
        let mut fixture = StateFixture::new();
        fixture.suspect("n3");
        let attempt = fixture.fence("n3", "n1");
        fixture.reboot("n3", 2);
        if is_suspect {
            fixture.suspect("n3");
        }
        fixture.state.feature_level = FEATURE_LEVEL;
        fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
        assert_eq!(fixture.membership("n3"), Membership::Fenced);
        assert_eq!(fixture.state.nodes["n3"].suspicion, None);
        assert!(fixture.try_apply(StateFixture::latest_join_command("n3", 1, 2)).is_err(), "the old boot stays fenced");
        fixture.apply_ok(StateFixture::latest_join_command("n3", surviving_boot, 1));
        assert_eq!(fixture.membership("n3"), Membership::Online);
    }
}

#[test]
fn a_restarted_daemon_of_the_victim_stays_joining_and_is_fenced_by_the_result() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n3");
    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n1");
    fixture.apply_ok(StateFixture::join_command("n3", 1, 2));
    assert_eq!(fixture.membership("n3"), Membership::Joining);
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(fixture.membership("n3"), Membership::Fenced);
    assert!(fixture.state.claims.is_empty());
}

#[test]
fn an_operator_may_have_an_online_node_fenced() {
    let mut fixture = StateFixture::new();
    let by = "ann".to_owned();
    let reason = "smoke".to_owned();
    let scope = OverrideScope::Node("n3".into());
    fixture.apply_ok(Command::SetOverride { scope, kind: OverrideKind::Fence, by, reason, expires_ms: None });
    let attempt = fixture.fence("n3", "n1");
    assert_eq!(fixture.membership("n3"), Membership::Suspect);
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert!(fixture.state.overrides.is_empty(), "done");
}

#[test]
fn a_fence_request_ends_with_the_boot_that_it_names() {
    let mut fixture = StateFixture::new();
    let by = "ann".to_owned();
    let reason = "smoke".to_owned();
    let scope = OverrideScope::Node("n3".into());
    fixture.apply_ok(Command::SetOverride { scope, kind: OverrideKind::Fence, by, reason, expires_ms: None });
    fixture.apply_ok(StateFixture::join_command("n3", 1, 2));
    assert_eq!(fixture.state.overrides.len(), 1, "a restarted daemon is no reboot");
    fixture.reboot("n3", 2);
    assert!(fixture.state.overrides.is_empty());
}

#[test]
fn a_device_check_is_recorded_only_when_its_result_changes() {
    let mut fixture = StateFixture::new();
    let device = fixture.state.spec().unwrap().devices.keys().next().unwrap().clone();
    let check_command = |incarnation, error: Option<&str>| Command::DeviceChecked {
        node: "n2".into(),
        incarnation,
        device: device.clone(),
        error: error.map(Into::into),
    };
    let current_incarnation = incarnation("n2", 1, 1);
    assert_eq!(fixture.try_apply(check_command(current_incarnation.clone(), None)), Err(Refusal::NothingToDo));
    assert!(
        fixture.try_apply(check_command(incarnation("n2", 1, 9), Some("no answer"))).is_err(),
        "only its own daemon may say so"
    );
    fixture.apply_ok(check_command(current_incarnation.clone(), Some("no answer")));
    assert_eq!(
        fixture.try_apply(check_command(current_incarnation.clone(), Some("still none"))),
        Err(Refusal::NothingToDo)
    );
    assert_eq!(fixture.state.nodes["n2"].bad_devices[&device].reason, "no answer");
    fixture.apply_ok(check_command(current_incarnation.clone(), None));
    assert!(fixture.state.nodes["n2"].bad_devices.is_empty());
    let unknown_device_check = Command::DeviceChecked {
        node: "n2".into(),
        incarnation: current_incarnation.clone(),
        device: "nothing".into(),
        error: Some("no".into()),
    };
    assert!(
        matches!(fixture.try_apply(unknown_device_check), Err(Refusal::NotAllowed { .. })),
        "the state does not grow by names"
    );
    fixture.apply_ok(check_command(current_incarnation, Some("no answer")));
    fixture.reboot("n2", 2);
    assert!(fixture.state.nodes["n2"].bad_devices.is_empty(), "that boot's word went with it");
}

#[test]
fn untested_levels_do_not_count_where_tests_are_required() {
    let mut fixture = StateFixture::new();
    fixture.manifests.spec.cluster.fencing.require_tested = true;
    fixture.push("2");
    fixture.run("db@n3");
    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(fixture.state.claims.len(), 1);
    let digest = State::fencing_level_digest(&fixture.state.nodes["n3"], 0).unwrap();
    let vouch_command = |digest| Command::VouchForFencingLevel {
        node: "n3".into(),
        level: 0,
        digest,
        by: "ann".into(),
        reason: "seen".into(),
    };
    assert!(fixture.try_apply(vouch_command(Digest::of(b"other"))).is_err());
    fixture.apply_ok(vouch_command(digest));
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert!(fixture.state.claims.is_empty());
}

#[test]
fn only_the_executor_or_the_leader_switches_a_node_on_again() {
    let mut fixture = StateFixture::new();
    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n2");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    let switched_on_command = |executor| Command::SwitchedOn { attempt, executor, error: None };
    assert!(fixture.try_apply(switched_on_command(incarnation("n9", 1, 1))).is_err());
    fixture.apply_ok(StateFixture::join_command("n2", 1, 2));
    fixture.apply_ok(switched_on_command(incarnation("n2", 1, 2)));
    assert_eq!(fixture.state.attempts[&attempt].switch_on, PowerOnAfterFenceState::Done);
    assert!(fixture.try_apply(switched_on_command(incarnation("n1", 1, 1))).is_err(), "done is done");
}

#[test]
fn a_node_that_is_fenced_too_often_stays_off() {
    let mut fixture = StateFixture::new();
    let max_fences = fixture.manifests.spec.cluster.fencing.max_fences as u64;
    for boot in 1..=max_fences + 1 {
        fixture.suspect("n3");
        let attempt = fixture.fence("n3", "n1");
        fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
        let switch_on = fixture.state.attempts[&attempt].switch_on.clone();
        assert_eq!(switch_on == PowerOnAfterFenceState::Wanted, boot <= max_fences, "{boot}");
        fixture.apply_ok(StateFixture::join_command("n3", boot + 1, 1));
    }
    assert!(!fixture.state.alarms.is_empty());
}

#[test]
fn a_failed_fence_test_is_not_repeated() {
    for outcome in [FenceOutcome::Failed("no answer".into()), FenceOutcome::Unknown("lost".into())] {
        let mut fixture = StateFixture::new();
        let by = "ann".to_owned();
        let reason = String::new();
        let kind = OverrideKind::TestFence { level: 0 };
        fixture.apply_ok(Command::SetOverride {
            scope: OverrideScope::Node("n3".into()),
            kind,
            by,
            reason,
            expires_ms: None,
        });
        assert!(fixture.state.fence_request_reason(&"n3".into()).is_some(), "it may be fenced while it is heard");
        let attempt = fixture.fence("n3", "n1");
        fixture.report_fence_result(attempt, outcome).unwrap();
        assert!(fixture.state.overrides.is_empty() && fixture.state.fence_request_reason(&"n3".into()).is_none());
        let suspicion = fixture.state.nodes["n3"].suspicion.clone().unwrap();
        let node = "n3".into();
        let boot = fixture.state.nodes["n3"].incarnation.boot.clone();
        fixture.apply_ok(Command::ClearSuspicion { leader: fixture.leader(), node, boot, number: suspicion.number });
        assert_eq!(fixture.membership("n3"), Membership::Online);
    }
}

#[test]
fn a_fence_request_outlives_a_failed_attempt() {
    let mut fixture = StateFixture::new();
    let by = "ann".to_owned();
    let reason = String::new();
    let kind = OverrideKind::Fence;
    fixture.apply_ok(Command::SetOverride {
        scope: OverrideScope::Node("n3".into()),
        kind,
        by,
        reason,
        expires_ms: None,
    });
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Failed("no answer".into())).unwrap();
    assert!(fixture.state.fence_request_reason(&"n3".into()).is_some());
}

#[test]
fn the_reason_for_trusting_a_level_is_stored_and_truncated() {
    let mut fixture = StateFixture::new();
    let digest = State::fencing_level_digest(&fixture.state.nodes["n3"], 0).unwrap();
    let by = "ann".to_owned();
    let reason = "pulled the plug".repeat(100);
    fixture.apply_ok(Command::VouchForFencingLevel { node: "n3".into(), level: 0, digest, by, reason });
    let key = FencingLevelVerificationKey { node: "n3".into(), level: 0, digest };
    assert_eq!(fixture.state.verified_fencing_levels[&key].reason.len(), 300, "bounded");
}

#[test]
fn a_replacement_neither_inherits_nor_gives_the_proof_that_fencing_works() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    let fence_n3 = |fixture: &mut StateFixture| {
        fixture.suspect("n3");
        let attempt = fixture.fence("n3", "n1");
        fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    };
    fence_n3(&mut fixture);
    fixture.apply_ok(StateFixture::latest_join_command("n3", 2, 1));
    assert_eq!(fixture.state.verified_fencing_levels.len(), 1, "the same machine has returned");

    fence_n3(&mut fixture);
    fixture.apply_ok(Command::FreeNodeName { node: "n3".into() });
    let role = StoredTokenRole::Node;
    let token =
        StoredToken { secret_hash: Digest::default(), role, expires_ms: u64::MAX, by: "ann".into(), used_by: None };
    fixture.apply_ok(Command::PutToken { id: 1, token });
    fixture.apply_ok(Command::Admit { token: 1, node: "n3".into(), addresses: Vec::new(), port: 7443 });
    let mut replacement = incarnation("n3", 3, 1);
    replacement.boot = replacement.boot.with_machine_number(fixture.state.index.0);
    let join_info = NodeJoinInfo { feature_level: FEATURE_LEVEL, ..join_info() };
    fixture.apply_ok(Command::Join { node: "n3".into(), incarnation: replacement, join_info });
    assert!(fixture.state.verified_fencing_levels.is_empty(), "{:?}", fixture.state.verified_fencing_levels);
}

/// A cluster in which fencing level 0 reported n3 as off, but the same boot of n3 sends heartbeats again.
fn cluster_with_fenced_boot_alive() -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    let boot = incarnation("n3", 1, 1).boot;
    fixture.apply_ok(Command::FencedBootAlive { leader: fixture.leader(), node: "n3".into(), boot });
    fixture
}

#[test]
fn a_contradicted_level_gains_no_trust_when_the_node_reboots() {
    let mut fixture = cluster_with_fenced_boot_alive();
    fixture.reboot("n3", 2);
    assert!(fixture.state.verified_fencing_levels.is_empty(), "{:?}", fixture.state.verified_fencing_levels);
}

#[test]
fn a_contradicted_attempt_is_kept_while_its_boot_is_current() {
    let mut fixture = cluster_with_fenced_boot_alive();
    for _ in 0..100 {
        let attempt = fixture.fence("n3", "n2");
        fixture.report_fence_result(attempt, FenceOutcome::Failed("no answer".into())).unwrap();
    }
    let outcomes: Vec<_> = fixture.state.attempts.values().map(|attempt| attempt.outcome.clone()).collect();
    assert_eq!(outcomes.len(), 32);
    assert_eq!(outcomes[0], Some(FenceOutcome::Off));
}

/// The verdict of n2 about the only fencing device of n3.
fn device_verdict_command(fixture: &StateFixture, verdict: FenceDeviceCheckVerdict) -> Command {
    let device = fixture.state.spec().unwrap().nodes["n3"].fencing[0][0].clone();
    Command::ReportDeviceVerdict { node: "n2".into(), incarnation: incarnation("n2", 1, 1), device, verdict }
}

#[test]
fn a_device_that_read_off_of_a_running_node_proves_nothing() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = Feature::DistrustedDevices.level();
    fixture.run("db@n3");
    fixture.apply_ok(device_verdict_command(
        &fixture,
        FenceDeviceCheckVerdict::Distrusted("it reads off, but n3 is running".into()),
    ));
    assert_eq!(fixture.state.nodes["n2"].bad_devices.len(), 1, "`status` says why");
    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(fixture.membership("n3"), Membership::Suspect);
    assert_eq!(fixture.state.claims.len(), 1);
    let outcome = fixture.state.attempts[&attempt].outcome.clone();
    let Some(FenceOutcome::Failed(reason)) = &outcome else { panic!("{outcome:?}") };
    expect!["pdu-n3 reports off, but is unreliable: it reads off, but n3 is running (seen by n2); check that the node is off, then run: hafen fence confirm n3 --reason 'I saw that it is off'"].assert_eq(reason);
    // A device that does not answer stays distrusted. It is trusted again when it reads "on".
    assert_eq!(
        fixture.try_apply(device_verdict_command(&fixture, FenceDeviceCheckVerdict::Unusable("no answer".into()))),
        Err(Refusal::NothingToDo)
    );
    fixture.apply_ok(device_verdict_command(&fixture, FenceDeviceCheckVerdict::Usable));
    assert!(fixture.state.distrusted_devices.is_empty() && fixture.state.nodes["n2"].bad_devices.is_empty());
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(fixture.membership("n3"), Membership::Fenced);
}

#[test]
fn a_device_that_lies_is_not_trusted_again_because_the_node_that_saw_it_is_lost() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = Feature::DistrustedDevices.level();
    fixture.apply_ok(device_verdict_command(
        &fixture,
        FenceDeviceCheckVerdict::Distrusted("it reads off, but n3 is running".into()),
    ));
    fixture.suspect("n2");
    let attempt = fixture.fence("n2", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(fixture.membership("n2"), Membership::Fenced);
    assert_eq!(fixture.state.nodes["n2"].bad_devices.len(), 1, "`status` says why");
    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(fixture.membership("n3"), Membership::Suspect);
    // The device is trusted again once another node, n1, gets a correct reading from it.
    let Command::ReportDeviceVerdict { device, verdict, .. } =
        device_verdict_command(&fixture, FenceDeviceCheckVerdict::Usable)
    else {
        panic!()
    };
    fixture.apply_ok(Command::ReportDeviceVerdict {
        node: "n1".into(),
        incarnation: incarnation("n1", 1, 1),
        device,
        verdict,
    });
    assert!(fixture.state.distrusted_devices.is_empty() && fixture.state.nodes["n2"].bad_devices.is_empty());
}

#[test]
fn a_device_that_failed_and_then_lies_is_distrusted_too() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = Feature::DistrustedDevices.level();
    fixture.apply_ok(device_verdict_command(&fixture, FenceDeviceCheckVerdict::Unusable("no answer".into())));
    assert!(fixture.state.unreliable_fence_devices().is_empty(), "it proves what it reads, once it answers");
    fixture.apply_ok(device_verdict_command(&fixture, FenceDeviceCheckVerdict::Distrusted("it reads off".into())));
    assert_eq!(fixture.state.unreliable_fence_devices().len(), 1);
    let reason = fixture.state.nodes["n2"].bad_devices.values().next().unwrap().reason.clone();
    assert_eq!(reason, "it reads off");
}

#[test]
fn a_device_is_distrusted_if_a_boot_that_it_read_off_is_alive() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = Feature::DistrustedDevices.level();
    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert!(fixture.state.unreliable_fence_devices().is_empty());
    let leader = fixture.state.leader.clone().unwrap().incarnation;
    let boot = fixture.state.nodes["n3"].incarnation.boot.clone();
    fixture.apply_ok(Command::FencedBootAlive { leader, node: "n3".into(), boot });
    assert_eq!(fixture.state.unreliable_fence_devices().len(), 1);
    fixture.state.nodes.get_mut("n3").unwrap().incarnation = incarnation("n3", 2, 1);
    assert_eq!(fixture.state.unreliable_fence_devices().len(), 1, "until it reads on");
    fixture.state.feature_level = 2;
    assert!(fixture.state.unreliable_fence_devices().is_empty(), "members of before count otherwise");
}
