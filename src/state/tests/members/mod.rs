//! Nodes: joining, leaving, suspicion, evidence.

mod observations;

use super::*;

#[test]
fn a_restarted_daemon_takes_its_claims_over_and_must_probe_again() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n1");
    let claim_before = fixture.claim_at("db@n1").clone();
    fixture.apply_ok(StateFixture::join_command("n1", 1, 2));
    let claim_after = fixture.claim_at("db@n1");
    assert_eq!((claim_after.epoch, claim_after.phase), (claim_before.epoch, claim_before.phase));
    assert_eq!(claim_after.incarnation, incarnation("n1", 1, 2));
    assert_eq!(claim_after.changed_at, fixture.state.index, "what the old daemon saw is stale");
    assert!(!fixture.state.is_probed(&"web".into(), &"n1".into()));
    let release_by_previous_daemon =
        Command::Release { key: claim_key("db@n1"), epoch: claim_before.epoch, incarnation: claim_before.incarnation };
    assert!(matches!(fixture.try_apply(release_by_previous_daemon), Err(Refusal::StaleIncarnation { .. })));
}

#[test]
fn a_new_boot_ends_the_claims_of_the_old_one_which_cannot_rejoin() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n2");
    fixture.reboot("n2", 2);
    assert!(fixture.state.claims.is_empty());
    assert!(matches!(fixture.try_apply(StateFixture::join_command("n2", 1, 5)), Err(Refusal::FencedBoot { .. })));
    assert_eq!(fixture.membership("n2"), Membership::Online);
}

#[test]
fn a_new_boot_is_not_let_in_before_the_leader_says_that_the_old_one_is_over() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n2");
    let old_boot = incarnation("n2", 1, 1).boot;
    let old_boot_refusal = Err(Refusal::PreviousBootNotEnded { node: "n2".into(), boot: old_boot.clone() });
    assert_eq!(
        fixture.try_apply(StateFixture::join_command("n2", 2, 1)),
        old_boot_refusal,
        "heard or not, nobody has said so"
    );
    fixture.suspect("n2");
    assert_eq!(
        fixture.try_apply(StateFixture::join_command("n2", 2, 1)),
        old_boot_refusal,
        "silence is no proof either"
    );
    assert!(fixture.state.claims.contains_key(&claim_key("db@n2")));
    let rebooted_command = |leader, boot: &BootId| Command::Rebooted { leader, node: "n2".into(), boot: boot.clone() };
    assert_eq!(fixture.try_apply(rebooted_command(incarnation("n9", 1, 1), &old_boot)), Err(Refusal::NotLeader));
    assert!(
        fixture.try_apply(rebooted_command(fixture.leader(), &incarnation("n2", 2, 1).boot)).is_err(),
        "the boot that counts is meant"
    );
    fixture.apply_ok(rebooted_command(fixture.leader(), &old_boot));
    assert!(fixture.state.claims.is_empty());
    fixture.apply_ok(StateFixture::join_command("n2", 2, 1));
    assert_eq!(fixture.membership("n2"), Membership::Online);
    assert!(matches!(fixture.try_apply(StateFixture::join_command("n2", 1, 5)), Err(Refusal::FencedBoot { .. })));
}

#[test]
fn a_node_that_left_joins_with_a_new_boot_without_the_leader_confirming_it() {
    let mut fixture = StateFixture::new();
    fixture.apply_ok(Command::Leave { node: "n3".into(), incarnation: incarnation("n3", 1, 1) });
    fixture.apply_ok(StateFixture::join_command("n3", 2, 1));
    assert_eq!(fixture.membership("n3"), Membership::Online);
}

#[test]
fn an_older_daemon_start_does_not_join_and_the_same_one_may_twice() {
    let mut fixture = StateFixture::new();
    fixture.apply_ok(StateFixture::join_command("n1", 1, 3));
    let first_joined_at = fixture.state.nodes["n1"].joined_at;
    fixture.apply_ok(StateFixture::join_command("n1", 1, 3));
    assert_eq!(fixture.state.nodes["n1"].joined_at, first_joined_at, "an answer was lost, nothing more");
    assert!(matches!(fixture.try_apply(StateFixture::join_command("n1", 1, 2)), Err(Refusal::StaleIncarnation { .. })));
}

#[test]
fn a_node_that_left_joins_with_its_next_daemon_only() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n3");
    let leave_command = Command::Leave { node: "n3".into(), incarnation: incarnation("n3", 1, 1) };
    assert!(
        matches!(fixture.try_apply(leave_command.clone()), Err(Refusal::NotAllowed { .. })),
        "it still holds a claim"
    );
    fixture.stop("db@n3");
    fixture.apply_ok(leave_command);
    assert_eq!(fixture.membership("n3"), Membership::Left);
    assert!(
        matches!(fixture.try_apply(StateFixture::join_command("n3", 1, 1)), Err(Refusal::StaleIncarnation { .. })),
        "an old message"
    );
    fixture.apply_ok(StateFixture::join_command("n3", 1, 2));
    assert_eq!(fixture.membership("n3"), Membership::Online);
}

#[test]
fn neither_an_unadmitted_nor_a_dropped_node_can_join() {
    let mut fixture = StateFixture::new();
    assert!(matches!(fixture.try_apply(StateFixture::join_command("n9", 1, 1)), Err(Refusal::NotAllowed { .. })));
    fixture.suspect("n3");
    let boot = incarnation("n3", 1, 1).boot;
    let by = "ann".to_owned();
    let reason = "I pulled the plug".to_owned();
    fixture.apply_ok(Command::ConfirmOff { node: "n3".into(), boot, by, reason });
    assert!(
        matches!(fixture.try_apply(Command::RemoveNode { node: "n3".into() }), Err(Refusal::NotAllowed { .. })),
        "it is listed"
    );
    fixture.manifests.spec.nodes.remove("n3");
    fixture.push("2");
    fixture.apply_ok(Command::RemoveNode { node: "n3".into() });
    assert!(
        fixture.try_apply(StateFixture::join_command("n3", 1, 2)).is_err(),
        "the burnt boot must not come back as a stranger"
    );
}

#[test]
fn a_node_is_dropped_only_when_nothing_is_left_of_it() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n3");
    fixture.manifests.spec.nodes.remove("n3");
    fixture.push("2");
    let remove_command = Command::RemoveNode { node: "n3".into() };
    assert!(fixture.try_apply(remove_command.clone()).is_err(), "it holds a claim");
    fixture.stop("db@n3");
    assert!(fixture.try_apply(remove_command.clone()).is_err(), "it is online");
    assert!(fixture.state.nodes["n3"].document.is_some(), "its document and devices stay");
    fixture.apply_ok(Command::Leave { node: "n3".into(), incarnation: incarnation("n3", 1, 1) });
    fixture.apply_ok(remove_command);
    assert!(!fixture.state.nodes.contains_key("n3"));
}

#[test]
fn only_the_newest_leader_suspects_and_only_the_current_boot() {
    let mut fixture = StateFixture::new();
    let new_leader = incarnation("n2", 1, 1);
    let boot = incarnation("n3", 1, 1).boot;
    let suspect_command = |leader: &Incarnation, boot: &BootId| Command::Suspect {
        leader: leader.clone(),
        node: "n3".into(),
        boot: boot.clone(),
        reason: String::new(),
    };
    assert_eq!(fixture.try_apply(suspect_command(&new_leader, &boot)), Err(Refusal::NotLeader));
    fixture.apply_ok(Command::LeaderStart { node: "n2".into(), incarnation: new_leader.clone(), term: 2 });
    assert_eq!(fixture.try_apply(suspect_command(&incarnation("n1", 1, 1), &boot)), Err(Refusal::NotLeader));
    let previous_leader_start =
        Command::LeaderStart { node: "n1".into(), incarnation: incarnation("n1", 1, 1), term: 1 };
    assert_eq!(fixture.try_apply(previous_leader_start), Err(Refusal::NotLeader));
    let other_boot = incarnation("n3", 2, 1).boot;
    assert!(matches!(
        fixture.try_apply(suspect_command(&new_leader, &other_boot)),
        Err(Refusal::StaleIncarnation { .. })
    ));
    fixture.apply_ok(suspect_command(&new_leader, &boot));
    assert_eq!(fixture.try_apply(suspect_command(&new_leader, &boot)), Err(Refusal::NothingToDo));
}

#[test]
fn a_suspicion_is_cleared_by_its_number_and_not_once_fencing_began() {
    let mut fixture = StateFixture::new();
    let boot = incarnation("n3", 1, 1).boot;
    let clear_command = |fixture: &StateFixture, number| Command::ClearSuspicion {
        leader: fixture.leader(),
        node: "n3".into(),
        boot: boot.clone(),
        number,
    };
    fixture.suspect("n3");
    fixture.apply_ok(clear_command(&fixture, 1));
    assert_eq!(fixture.membership("n3"), Membership::Online);
    fixture.suspect("n3");
    assert_eq!(fixture.try_apply(clear_command(&fixture, 1)), Err(Refusal::NothingToDo), "that was another suspicion");
    fixture.fence("n3", "n1");
    assert!(matches!(fixture.try_apply(clear_command(&fixture, 2)), Err(Refusal::AttemptOpen { .. })));
}

#[test]
fn confirming_off_needs_a_suspect_node_a_name_and_a_reason() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n3");
    let confirm_off_command = |boot: u64, by: &str, reason: &str| Command::ConfirmOff {
        node: "n3".into(),
        boot: incarnation("n3", boot, 1).boot,
        by: by.into(),
        reason: reason.into(),
    };
    assert!(
        matches!(fixture.try_apply(confirm_off_command(1, "ann", "off")), Err(Refusal::NotAllowed { .. })),
        "it is heard"
    );
    fixture.suspect("n3");
    assert!(matches!(fixture.try_apply(confirm_off_command(2, "ann", "off")), Err(Refusal::StaleIncarnation { .. })));
    assert!(matches!(fixture.try_apply(confirm_off_command(1, "ann", " ")), Err(Refusal::NotAllowed { .. })));
    fixture.apply_ok(confirm_off_command(1, "ann", "the plug is out"));
    assert!(fixture.state.claims.is_empty());
    assert_eq!(fixture.membership("n3"), Membership::Fenced);
    assert!(matches!(fixture.try_apply(StateFixture::join_command("n3", 1, 2)), Err(Refusal::FencedBoot { .. })));
}

#[test]
fn overrides_are_unique_per_kind_expire_by_ticks_and_need_a_known_scope() {
    let mut fixture = StateFixture::new();
    let override_command = |scope: OverrideScope, kind: OverrideKind, expires_ms| Command::SetOverride {
        scope,
        kind,
        by: "ann".into(),
        reason: "a test".into(),
        expires_ms,
    };
    let drain_command =
        |expires_ms| override_command(OverrideScope::Node("n1".into()), OverrideKind::Drain, expires_ms);
    assert!(matches!(
        fixture.try_apply(override_command(OverrideScope::Node("n9".into()), OverrideKind::Drain, None)),
        Err(Refusal::UnknownNode { .. })
    ));
    assert!(matches!(
        fixture.try_apply(override_command(OverrideScope::Resource("nothing".into()), OverrideKind::Stop, None)),
        Err(Refusal::UnknownResource { .. })
    ));
    let move_to_unknown_node =
        override_command(OverrideScope::Resource("db".into()), OverrideKind::Move { to: "n9".into() }, None);
    assert!(matches!(fixture.try_apply(move_to_unknown_node), Err(Refusal::UnknownNode { .. })));
    fixture.apply_ok(drain_command(None));
    fixture.apply_ok(drain_command(Some(fixture.state.now_ms + 50_000)));
    assert_eq!(fixture.state.overrides.len(), 1);
    fixture.tick(49_999);
    assert!(fixture.state.drain_override(&"n1".into()).is_some());
    fixture.tick(1);
    assert!(fixture.state.drain_override(&"n1".into()).is_none());
    assert_eq!(
        fixture.try_apply(Command::ClearOverride { id: OverrideId(1), by: "ann".into() }),
        Err(Refusal::NothingToDo)
    );
}

#[test]
fn a_shutdown_ends_with_the_next_join_and_claims_outlive_every_override() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n1");
    let by = "n1".to_owned();
    let reason = "down".to_owned();
    let scope = OverrideScope::Node("n1".into());
    fixture.apply_ok(Command::SetOverride { scope, kind: OverrideKind::Shutdown, by, reason, expires_ms: None });
    assert_eq!(fixture.state.claims.len(), 1);
    fixture.apply_ok(StateFixture::join_command("n1", 1, 2));
    assert!(fixture.state.overrides.is_empty());
}

#[test]
fn a_long_gap_between_ticks_expires_nothing_and_the_time_never_goes_back() {
    let mut fixture = StateFixture::new();
    let scope = OverrideScope::Node("n1".into());
    let expires_ms = Some(fixture.state.now_ms + 1);
    let by = "ann".to_owned();
    let reason = "a test".to_owned();
    fixture.apply_ok(Command::SetOverride { scope, kind: OverrideKind::Drain, by, reason, expires_ms });
    let before_gap_ms = fixture.state.now_ms;
    fixture.tick(3_600_000);
    assert_eq!(fixture.state.overrides.len(), 1);
    assert_eq!(fixture.state.alarms.len(), 1);
    assert!(fixture.state.now_ms > before_gap_ms);
    fixture.apply_ok(Command::LeaderStart { node: "n2".into(), incarnation: incarnation("n2", 1, 1), term: 2 });
    let now_ms = fixture.state.now_ms;
    fixture.apply_ok(Command::Tick { leader: incarnation("n2", 1, 1), elapsed_ms: 0, wall_ms: 5 });
    assert_eq!(fixture.state.now_ms, now_ms, "a wall clock that is behind");
    let tick_of_previous_leader = Command::Tick { leader: incarnation("n1", 1, 1), elapsed_ms: 5, wall_ms: 0 };
    assert_eq!(fixture.try_apply(tick_of_previous_leader), Err(Refusal::NotLeader));
}

#[test]
fn a_token_admits_one_node_and_the_same_one_again() {
    let mut fixture = StateFixture::new();
    let token = StoredToken {
        secret_hash: Digest::of(b"s"),
        role: StoredTokenRole::Node,
        expires_ms: u64::MAX,
        by: "ann".into(),
        used_by: None,
    };
    fixture.apply_ok(Command::PutToken { id: 1, token });
    let admit_command = |node: &str, token| Command::Admit { token, node: node.into(), addresses: Vec::new(), port: 1 };
    assert!(fixture.try_apply(admit_command("n1", 1)).is_err(), "there is one of that name");
    fixture.apply_ok(admit_command("n4", 1));
    fixture.apply_ok(admit_command("n4", 1));
    assert!(fixture.try_apply(admit_command("n5", 1)).is_err());
    assert!(fixture.try_apply(admit_command("n6", 2)).is_err());
    fixture.apply_ok(StateFixture::join_command("n4", 1, 1));
}

fn put_token(fixture: &mut StateFixture, id: u64) {
    let secret_hash = Digest::of(b"s");
    let by = "ann".into();
    let token = StoredToken { secret_hash, role: StoredTokenRole::Node, expires_ms: u64::MAX, by, used_by: None };
    fixture.apply_ok(Command::PutToken { id, token });
}

/// A `Join` command from the machine with this number. A machine that replaces another one has a higher number.
fn join_as_machine(node: &str, boot: u64, machine: u64) -> Command {
    let incarnation = incarnation(node, boot, 1);
    let incarnation = Incarnation { boot: incarnation.boot.with_machine_number(machine), ..incarnation };
    let newest_join_info = NodeJoinInfo { feature_level: FEATURE_LEVEL, ..join_info() };
    Command::Join { node: node.into(), incarnation, join_info: newest_join_info }
}

#[test]
fn a_machine_takes_the_place_of_a_dead_one_which_never_comes_back() {
    let mut fixture = StateFixture::new();
    put_token(&mut fixture, 1);
    fixture.run("db@n3");
    let free_name_command = Command::FreeNodeName { node: "n3".into() };
    let admit_command = Command::Admit { token: 1, node: "n3".into(), addresses: Vec::new(), port: 1 };
    assert!(matches!(fixture.try_apply(free_name_command.clone()), Err(Refusal::NotAllowed { .. })), "it is online");
    fixture.suspect("n3");
    assert!(
        matches!(fixture.try_apply(free_name_command.clone()), Err(Refusal::NotAllowed { .. })),
        "silence is no proof"
    );
    let boot = incarnation("n3", 1, 1).boot;
    let by = "ann".to_owned();
    let reason = "it burnt down".to_owned();
    fixture.apply_ok(Command::ConfirmOff { node: "n3".into(), boot, by, reason });
    fixture.apply_ok(free_name_command.clone());
    assert_eq!(fixture.try_apply(free_name_command), Err(Refusal::NothingToDo), "once");
    assert!(fixture.try_apply(StateFixture::join_command("n3", 2, 1)).is_err(), "nobody is n3 now");
    fixture.apply_ok(admit_command);
    fixture.apply_ok(join_as_machine("n3", 7, 5));
    assert_eq!(fixture.membership("n3"), Membership::Online);
    // The replaced machine cannot join again, not even while the new machine is off.
    fixture.suspect("n3");
    let boot = fixture.state.nodes["n3"].incarnation.boot.clone();
    fixture.apply_ok(Command::Rebooted { leader: fixture.leader(), node: "n3".into(), boot });
    for boot in [1, 2] {
        assert!(
            matches!(fixture.try_apply(StateFixture::join_command("n3", boot, 9)), Err(Refusal::FencedBoot { .. })),
            "{boot}"
        );
    }
    fixture.apply_ok(join_as_machine("n3", 8, 5));
}

#[test]
fn an_unfinished_join_is_repeated_with_the_same_token() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = Feature::NodeReplacement.level();
    put_token(&mut fixture, 1);
    let admit_command = |node: &str, last_octet: u8| {
        let addresses = vec![std::net::IpAddr::from([192, 0, 2, last_octet])];
        Command::Admit { token: 1, node: node.into(), addresses, port: 1 }
    };
    fixture.apply_ok(admit_command("n4", 40));
    assert!(
        fixture.try_apply(admit_command("n4", 4)).is_err(),
        "the log may still have the member with the wrong address"
    );
    fixture.apply_ok(Command::FreeNodeName { node: "n4".into() });
    assert!(fixture.try_apply(admit_command("n5", 4)).is_err(), "the token is that of n4");
    fixture.apply_ok(admit_command("n4", 4));
    fixture.apply_ok(join_as_machine("n4", 1, 9));
    assert!(fixture.try_apply(Command::FreeNodeName { node: "n4".into() }).is_err(), "now it is there");
}

#[test]
fn a_node_that_left_rejoins_without_a_reboot_and_a_fenced_one_does_not() {
    let mut fixture = StateFixture::new();
    fixture.apply_ok(Command::Leave { node: "n3".into(), incarnation: incarnation("n3", 1, 1) });
    fixture.apply_ok(join_as_machine("n3", 1, 5));
    assert!(fixture.state.nodes["n3"].fenced_boots.is_empty(), "this boot goes on");
    fixture.suspect("n3");
    let boot = fixture.state.nodes["n3"].incarnation.boot.clone();
    fixture.apply_ok(Command::ConfirmOff { node: "n3".into(), boot, by: "ann".into(), reason: "off".into() });
    assert!(
        matches!(fixture.try_apply(join_as_machine("n3", 1, 6)), Err(Refusal::FencedBoot { .. })),
        "it was not off"
    );
    fixture.apply_ok(join_as_machine("n3", 2, 6));
}

#[test]
fn feature_levels_rise_once_everybody_supports_them() {
    let mut fixture = StateFixture::new();
    assert_eq!(fixture.try_apply(Command::RaiseLevel { level: 1 }), Err(Refusal::NothingToDo));
    assert!(matches!(
        fixture.try_apply(Command::RaiseLevel { level: FEATURE_LEVEL + 1 }),
        Err(Refusal::NotAllowed { .. })
    ));
    let outdated_join_info = NodeJoinInfo { feature_level: 0, ..join_info() };
    let join_command =
        Command::Join { node: "n1".into(), incarnation: incarnation("n1", 1, 2), join_info: outdated_join_info };
    assert!(matches!(fixture.try_apply(join_command), Err(Refusal::NotAllowed { .. })));
}

#[test]
fn recover_ends_only_the_claims_of_the_nodes_stated_to_be_off() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n2");
    fixture.run("drbd:0@n3");
    let recover_command = |generation, nodes_off: &[&str]| Command::Recover {
        node: "n1".into(),
        generation,
        nodes_off: nodes_off.iter().map(|name| NodeId::new(*name)).collect(),
        by: "ann".into(),
        reason: "the other room burnt down".into(),
    };
    assert!(
        matches!(fixture.try_apply(recover_command(1, &["n1"])), Err(Refusal::NotAllowed { .. })),
        "who goes on is not off"
    );
    fixture.apply_ok(recover_command(1, &["n2", "nobody"]));
    assert_eq!(fixture.state.generation, 1);
    assert_eq!(fixture.membership("n2"), Membership::Fenced, "online or not: the statement counts");
    let claimed_keys: Vec<String> = fixture.state.claims.keys().map(ToString::to_string).collect();
    assert_eq!(claimed_keys, ["drbd:0@n3"], "nobody said that n3 is off");
    assert!(fixture.state.alarms.last().is_some_and(|alarm| alarm.text.contains("burnt down")));
    // Nodes of the previous generation cannot join without a new token, not even with a new boot.
    assert!(matches!(fixture.try_apply(StateFixture::join_command("n2", 2, 1)), Err(Refusal::NotAllowed { .. })));
    assert_eq!(fixture.try_apply(recover_command(1, &["n3"])), Err(Refusal::NothingToDo), "once is enough");
    fixture.state.admitted.insert("n2".into(), AdmittedNode { addresses: Vec::new(), port: 7443 });
    assert!(matches!(fixture.try_apply(StateFixture::join_command("n2", 1, 2)), Err(Refusal::FencedBoot { .. })));
    fixture.apply_ok(StateFixture::join_command("n2", 2, 1));
    assert_eq!(fixture.membership("n2"), Membership::Online);
}

#[test]
fn a_jump_of_all_clocks_does_not_end_a_maintenance() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    let expires_ms = Some(fixture.state.now_ms + 30_000);
    let (scope, kind) = (OverrideScope::Cluster, OverrideKind::Maintenance);
    fixture.apply_ok(Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms });
    fixture.apply_ok(Command::LeaderStart { node: "n2".into(), incarnation: incarnation("n2", 1, 1), term: 2 });
    let wall_ms = fixture.state.now_ms + 24 * 3_600_000;
    fixture.apply_ok(Command::Tick { leader: fixture.leader(), elapsed_ms: 0, wall_ms });
    fixture.tick(29_999);
    assert_eq!(fixture.state.overrides.len(), 1);
    fixture.tick(1);
    assert!(fixture.state.overrides.is_empty());
}
