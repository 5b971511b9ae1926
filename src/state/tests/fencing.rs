//! The life of a fencing attempt.

use super::*;

#[test]
fn a_confirmed_attempt_ends_the_claims_of_that_boot_only() {
    let mut case = StateFixture::new();
    case.run("db@n3");
    case.run("web@n2");
    case.suspect("n3");
    let attempt = case.fence("n3", "n1");
    assert_eq!(case.state.claims.len(), 2, "an attempt is no evidence");
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert!(
        !case.state.claims.contains_key(&claim_key("db@n3")) && case.state.claims.contains_key(&claim_key("web@n2"))
    );
    assert_eq!(case.membership("n3"), Membership::Fenced);
    assert_eq!(case.state.attempts[&attempt].switch_on, PowerOnAfterFenceState::Wanted);
    assert!(case.try_apply(StateFixture::join_command("n3", 1, 2)).is_err());
    case.apply_ok(StateFixture::join_command("n3", 2, 1));
    assert_eq!(case.membership("n3"), Membership::Online);
}

#[test]
fn a_failed_or_unknown_attempt_proves_nothing() {
    for outcome in [FenceOutcome::Failed("no".into()), FenceOutcome::Unknown("lost".into())] {
        let mut case = StateFixture::new();
        case.run("db@n3");
        case.suspect("n3");
        let attempt = case.fence("n3", "n1");
        case.report_fence_result(attempt, outcome.clone()).unwrap();
        assert_eq!(case.state.claims.len(), 1, "{outcome:?}");
        assert_eq!(case.membership("n3"), Membership::Suspect);
        assert!(
            matches!(case.report_fence_result(attempt, FenceOutcome::Off), Err(Refusal::NoAttempt { .. })),
            "too late"
        );
        case.fence("n3", "n2");
    }
}

#[test]
fn nobody_is_fenced_without_suspicion_by_itself_or_with_other_devices() {
    let mut case = StateFixture::new();
    assert!(matches!(case.try_apply(case.fence_command("n3", "n1")), Err(Refusal::NotAllowed { .. })));
    case.suspect("n3");
    let mut wrong = case.fence_command("n3", "n1");
    if let Command::FenceStart { devices, .. } = &mut wrong {
        devices.clear();
    }
    assert!(matches!(case.try_apply(wrong), Err(Refusal::NotAllowed { .. })));
    assert!(matches!(case.try_apply(case.fence_command("n3", "n3")), Err(Refusal::NotOnline { .. })));
    case.suspect("n2");
    assert!(matches!(case.try_apply(case.fence_command("n3", "n2")), Err(Refusal::NotOnline { .. })));
    let mut old = case.fence_command("n3", "n1");
    if let Command::FenceStart { boot, .. } = &mut old {
        *boot = incarnation("n3", 9, 1).boot;
    }
    assert!(matches!(case.try_apply(old), Err(Refusal::StaleIncarnation { .. })));
}

#[test]
fn one_attempt_at_a_time_until_its_deadline() {
    let mut case = StateFixture::new();
    case.suspect("n3");
    let first = case.fence("n3", "n1");
    assert_eq!(case.try_apply(case.fence_command("n3", "n2")), Err(Refusal::AttemptOpen { attempt: first }));
    case.tick(20_000);
    assert!(matches!(case.state.attempts[&first].outcome, Some(FenceOutcome::Unknown(_))));
    let second = case.fence("n3", "n2");
    assert!(matches!(case.report_fence_result(first, FenceOutcome::Off), Err(Refusal::NoAttempt { .. })));
    case.report_fence_result(second, FenceOutcome::Off).unwrap();
}

#[test]
fn an_attempt_ends_with_the_daemon_that_made_it() {
    let mut case = StateFixture::new();
    case.suspect("n3");
    let attempt = case.fence("n3", "n2");
    case.apply_ok(StateFixture::join_command("n2", 1, 2));
    assert!(matches!(case.state.attempts[&attempt].outcome, Some(FenceOutcome::Unknown(_))));
    let stale = Command::FenceResult { attempt, executor: incarnation("n2", 1, 1), outcome: FenceOutcome::Off };
    assert!(case.try_apply(stale).is_err());
}

#[test]
fn a_suspect_executor_may_be_replaced_at_once() {
    let mut case = StateFixture::new();
    case.suspect("n3");
    let first = case.fence("n3", "n2");
    case.suspect("n2");
    let second = case.fence("n3", "n1");
    assert!(first < second && case.state.attempts[&first].outcome.is_some());
}

#[test]
fn a_new_boot_stays_joining_until_the_attempt_against_its_node_ends() {
    for end_variant in [0, 1, 2] {
        let mut case = StateFixture::new();
        case.run("db@n3");
        case.suspect("n3");
        let attempt = case.fence("n3", "n2");
        case.reboot("n3", 2);
        assert_eq!(case.membership("n3"), Membership::Joining);
        assert!(case.state.claims.is_empty(), "the reboot itself is evidence");
        case.add_assignment("db@n3", Role::Started);
        assert!(matches!(case.claim("db@n3"), Err(Refusal::NotOnline { .. })));
        match end_variant {
            0 => case.report_fence_result(attempt, FenceOutcome::Failed("no".into())).unwrap(),
            1 => case.tick(20_000),
            // The executor is gone and cannot report, so the attempt must end without it.
            _ => case.reboot("n2", 2),
        }
        assert_eq!(case.membership("n3"), Membership::Online, "{end_variant}");
    }
}

#[test]
fn a_late_fence_result_for_the_old_boot_does_not_fence_the_new_one() {
    let mut case = StateFixture::new();
    case.suspect("n3");
    let attempt = case.fence("n3", "n1");
    case.reboot("n3", 2);
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(case.membership("n3"), Membership::Online);
    assert!(!case.state.nodes["n3"].fenced_boots.contains(&incarnation("n3", 2, 1).boot));
}

#[test]
fn a_restarted_daemon_of_the_victim_stays_joining_and_is_fenced_by_the_result() {
    let mut case = StateFixture::new();
    case.run("db@n3");
    case.suspect("n3");
    let attempt = case.fence("n3", "n1");
    case.apply_ok(StateFixture::join_command("n3", 1, 2));
    assert_eq!(case.membership("n3"), Membership::Joining);
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(case.membership("n3"), Membership::Fenced);
    assert!(case.state.claims.is_empty());
}

#[test]
fn an_operator_may_have_an_online_node_fenced() {
    let mut case = StateFixture::new();
    let (by, reason) = ("ann".to_owned(), "smoke".to_owned());
    let scope = OverrideScope::Node("n3".into());
    case.apply_ok(Command::SetOverride { scope, kind: OverrideKind::Fence, by, reason, expires_ms: None });
    let attempt = case.fence("n3", "n1");
    assert_eq!(case.membership("n3"), Membership::Suspect);
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert!(case.state.overrides.is_empty(), "done");
}

#[test]
fn a_fence_request_ends_with_the_boot_that_it_names() {
    let mut case = StateFixture::new();
    let (by, reason) = ("ann".to_owned(), "smoke".to_owned());
    let scope = OverrideScope::Node("n3".into());
    case.apply_ok(Command::SetOverride { scope, kind: OverrideKind::Fence, by, reason, expires_ms: None });
    case.apply_ok(StateFixture::join_command("n3", 1, 2));
    assert_eq!(case.state.overrides.len(), 1, "a restarted daemon is no reboot");
    case.reboot("n3", 2);
    assert!(case.state.overrides.is_empty());
}

#[test]
fn a_device_check_is_recorded_only_when_its_result_changes() {
    let mut case = StateFixture::new();
    let device = case.state.spec().unwrap().devices.keys().next().unwrap().clone();
    let check_command = |incarnation, error: Option<&str>| Command::DeviceChecked {
        node: "n2".into(),
        incarnation,
        device: device.clone(),
        error: error.map(Into::into),
    };
    let current_incarnation = incarnation("n2", 1, 1);
    assert_eq!(case.try_apply(check_command(current_incarnation.clone(), None)), Err(Refusal::NothingToDo));
    assert!(
        case.try_apply(check_command(incarnation("n2", 1, 9), Some("no answer"))).is_err(),
        "only its own daemon may say so"
    );
    case.apply_ok(check_command(current_incarnation.clone(), Some("no answer")));
    assert_eq!(
        case.try_apply(check_command(current_incarnation.clone(), Some("still none"))),
        Err(Refusal::NothingToDo)
    );
    assert_eq!(case.state.nodes["n2"].bad_devices[&device].reason, "no answer");
    case.apply_ok(check_command(current_incarnation.clone(), None));
    assert!(case.state.nodes["n2"].bad_devices.is_empty());
    let unknown_device_check = Command::DeviceChecked {
        node: "n2".into(),
        incarnation: current_incarnation.clone(),
        device: "nothing".into(),
        error: Some("no".into()),
    };
    assert!(
        matches!(case.try_apply(unknown_device_check), Err(Refusal::NotAllowed { .. })),
        "the state does not grow by names"
    );
    case.apply_ok(check_command(current_incarnation, Some("no answer")));
    case.reboot("n2", 2);
    assert!(case.state.nodes["n2"].bad_devices.is_empty(), "that boot's word went with it");
}

#[test]
fn untested_levels_do_not_count_where_tests_are_required() {
    let mut case = StateFixture::new();
    case.world.spec.cluster.fencing.require_tested = true;
    case.push("2");
    case.run("db@n3");
    case.suspect("n3");
    let attempt = case.fence("n3", "n1");
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(case.state.claims.len(), 1);
    let digest = State::fencing_level_digest(&case.state.nodes["n3"], 0).unwrap();
    let trust = |digest| Command::VouchForFencingLevel {
        node: "n3".into(),
        level: 0,
        digest,
        by: "ann".into(),
        reason: "seen".into(),
    };
    assert!(case.try_apply(trust(Digest::of(b"other"))).is_err());
    case.apply_ok(trust(digest));
    let attempt = case.fence("n3", "n1");
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert!(case.state.claims.is_empty());
}

#[test]
fn only_the_executor_or_the_leader_switches_a_node_on_again() {
    let mut case = StateFixture::new();
    case.suspect("n3");
    let attempt = case.fence("n3", "n2");
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    let switched_on_command = |executor| Command::SwitchedOn { attempt, executor, error: None };
    assert!(case.try_apply(switched_on_command(incarnation("n9", 1, 1))).is_err());
    case.apply_ok(StateFixture::join_command("n2", 1, 2));
    case.apply_ok(switched_on_command(incarnation("n2", 1, 2)));
    assert_eq!(case.state.attempts[&attempt].switch_on, PowerOnAfterFenceState::Done);
    assert!(case.try_apply(switched_on_command(incarnation("n1", 1, 1))).is_err(), "done is done");
}

#[test]
fn a_node_that_is_fenced_too_often_stays_off() {
    let mut case = StateFixture::new();
    let max_fences = case.world.spec.cluster.fencing.max_fences as u64;
    for boot in 1..=max_fences + 1 {
        case.suspect("n3");
        let attempt = case.fence("n3", "n1");
        case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
        let switch_on = case.state.attempts[&attempt].switch_on.clone();
        assert_eq!(switch_on == PowerOnAfterFenceState::Wanted, boot <= max_fences, "{boot}");
        case.apply_ok(StateFixture::join_command("n3", boot + 1, 1));
    }
    assert!(!case.state.alarms.is_empty());
}

#[test]
fn a_failed_fence_test_is_not_repeated() {
    for outcome in [FenceOutcome::Failed("no answer".into()), FenceOutcome::Unknown("lost".into())] {
        let mut case = StateFixture::new();
        let (by, reason) = ("ann".to_owned(), String::new());
        let kind = OverrideKind::TestFence { level: 0 };
        case.apply_ok(Command::SetOverride {
            scope: OverrideScope::Node("n3".into()),
            kind,
            by,
            reason,
            expires_ms: None,
        });
        assert!(case.state.fence_request_reason(&"n3".into()).is_some(), "it may be fenced while it is heard");
        let attempt = case.fence("n3", "n1");
        case.report_fence_result(attempt, outcome).unwrap();
        assert!(case.state.overrides.is_empty() && case.state.fence_request_reason(&"n3".into()).is_none());
        let suspicion = case.state.nodes["n3"].suspicion.clone().unwrap();
        let (node, boot) = ("n3".into(), case.state.nodes["n3"].incarnation.boot.clone());
        case.apply_ok(Command::ClearSuspicion { leader: case.leader(), node, boot, number: suspicion.number });
        assert_eq!(case.membership("n3"), Membership::Online);
    }
}

#[test]
fn a_fence_request_outlives_a_failed_attempt() {
    let mut case = StateFixture::new();
    let (by, reason, kind) = ("ann".to_owned(), String::new(), OverrideKind::Fence);
    case.apply_ok(Command::SetOverride { scope: OverrideScope::Node("n3".into()), kind, by, reason, expires_ms: None });
    let attempt = case.fence("n3", "n1");
    case.report_fence_result(attempt, FenceOutcome::Failed("no answer".into())).unwrap();
    assert!(case.state.fence_request_reason(&"n3".into()).is_some());
}

#[test]
fn the_reason_for_trusting_a_level_is_stored_and_truncated() {
    let mut case = StateFixture::new();
    let digest = State::fencing_level_digest(&case.state.nodes["n3"], 0).unwrap();
    let (by, reason) = ("ann".to_owned(), "pulled the plug".repeat(100));
    case.apply_ok(Command::VouchForFencingLevel { node: "n3".into(), level: 0, digest, by, reason });
    let key = FencingLevelVerificationKey { node: "n3".into(), level: 0, digest };
    assert_eq!(case.state.verified_fencing_levels[&key].reason.len(), 300, "bounded");
}

/// Level 0 proved the boot of n3 off, but the boot is heard again.
fn contradicted_cluster() -> StateFixture {
    let mut case = StateFixture::new();
    case.suspect("n3");
    let attempt = case.fence("n3", "n1");
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    let boot = incarnation("n3", 1, 1).boot;
    case.apply_ok(Command::FencedBootAlive { leader: case.leader(), node: "n3".into(), boot });
    case
}

#[test]
fn a_contradicted_level_gains_no_trust_when_the_node_reboots() {
    let mut case = contradicted_cluster();
    case.reboot("n3", 2);
    assert!(case.state.verified_fencing_levels.is_empty(), "{:?}", case.state.verified_fencing_levels);
}

#[test]
fn a_contradicted_attempt_is_kept_while_its_boot_is_current() {
    let mut case = contradicted_cluster();
    for _ in 0..100 {
        let attempt = case.fence("n3", "n2");
        case.report_fence_result(attempt, FenceOutcome::Failed("no answer".into())).unwrap();
    }
    let outcomes: Vec<_> = case.state.attempts.values().map(|attempt| attempt.outcome.clone()).collect();
    assert_eq!(outcomes.len(), 32);
    assert_eq!(outcomes[0], Some(FenceOutcome::Off));
}

/// The verdict of n2 about the only fencing device of n3.
fn device_verdict_command(case: &StateFixture, verdict: FenceDeviceCheckVerdict) -> Command {
    let device = case.state.spec().unwrap().nodes["n3"].fencing[0][0].clone();
    Command::ReportDeviceVerdict { node: "n2".into(), incarnation: incarnation("n2", 1, 1), device, verdict }
}

#[test]
fn a_device_that_read_off_of_a_running_node_proves_nothing() {
    let mut case = StateFixture::new();
    case.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL;
    case.run("db@n3");
    case.apply_ok(device_verdict_command(
        &case,
        FenceDeviceCheckVerdict::Distrusted("it reads off, but n3 is running".into()),
    ));
    assert_eq!(case.state.nodes["n2"].bad_devices.len(), 1, "`status` says why");
    case.suspect("n3");
    let attempt = case.fence("n3", "n1");
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(case.membership("n3"), Membership::Suspect);
    assert_eq!(case.state.claims.len(), 1);
    let outcome = case.state.attempts[&attempt].outcome.clone();
    assert!(matches!(&outcome, Some(FenceOutcome::Failed(reason)) if reason.contains("is not trusted")), "{outcome:?}");
    // A device that does not answer stays distrusted. It is trusted again when it reads "on".
    assert_eq!(
        case.try_apply(device_verdict_command(&case, FenceDeviceCheckVerdict::Unusable("no answer".into()))),
        Err(Refusal::NothingToDo)
    );
    case.apply_ok(device_verdict_command(&case, FenceDeviceCheckVerdict::Usable));
    assert!(case.state.distrusted_devices.is_empty() && case.state.nodes["n2"].bad_devices.is_empty());
    let attempt = case.fence("n3", "n1");
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(case.membership("n3"), Membership::Fenced);
}

#[test]
fn a_device_that_lies_is_not_trusted_again_because_the_node_that_saw_it_is_lost() {
    let mut case = StateFixture::new();
    case.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL;
    case.apply_ok(device_verdict_command(
        &case,
        FenceDeviceCheckVerdict::Distrusted("it reads off, but n3 is running".into()),
    ));
    case.suspect("n2");
    let attempt = case.fence("n2", "n1");
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(case.membership("n2"), Membership::Fenced);
    assert_eq!(case.state.nodes["n2"].bad_devices.len(), 1, "`status` says why");
    case.suspect("n3");
    let attempt = case.fence("n3", "n1");
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(case.membership("n3"), Membership::Suspect);
    // Another node reads the device correctly.
    let Command::ReportDeviceVerdict { device, verdict, .. } =
        device_verdict_command(&case, FenceDeviceCheckVerdict::Usable)
    else {
        panic!()
    };
    case.apply_ok(Command::ReportDeviceVerdict {
        node: "n1".into(),
        incarnation: incarnation("n1", 1, 1),
        device,
        verdict,
    });
    assert!(case.state.distrusted_devices.is_empty() && case.state.nodes["n2"].bad_devices.is_empty());
}

#[test]
fn a_device_that_failed_and_then_lies_is_distrusted_too() {
    let mut case = StateFixture::new();
    case.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL;
    case.apply_ok(device_verdict_command(&case, FenceDeviceCheckVerdict::Unusable("no answer".into())));
    assert!(case.state.unreliable_fence_devices().is_empty(), "it proves what it reads, once it answers");
    case.apply_ok(device_verdict_command(&case, FenceDeviceCheckVerdict::Distrusted("it reads off".into())));
    assert_eq!(case.state.unreliable_fence_devices().len(), 1);
    let reason = case.state.nodes["n2"].bad_devices.values().next().unwrap().reason.clone();
    assert_eq!(reason, "it reads off");
}

#[test]
fn a_device_is_distrusted_if_a_boot_that_it_read_off_is_alive() {
    let mut case = StateFixture::new();
    case.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL;
    case.suspect("n3");
    let attempt = case.fence("n3", "n1");
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert!(case.state.unreliable_fence_devices().is_empty());
    let (leader, boot) =
        (case.state.leader.clone().unwrap().incarnation, case.state.nodes["n3"].incarnation.boot.clone());
    case.apply_ok(Command::FencedBootAlive { leader, node: "n3".into(), boot });
    assert_eq!(case.state.unreliable_fence_devices().len(), 1);
    case.state.nodes.get_mut("n3").unwrap().incarnation = incarnation("n3", 2, 1);
    assert_eq!(case.state.unreliable_fence_devices().len(), 1, "until it reads on");
    case.state.feature_level = 2;
    assert!(case.state.unreliable_fence_devices().is_empty(), "members of before count otherwise");
}
