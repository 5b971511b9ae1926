//! Nodes: joining, leaving, suspicion, evidence.

use super::*;

#[test]
fn a_restarted_daemon_takes_its_claims_over_and_must_probe_again() {
    let mut case = StateFixture::new();
    case.run("db@n1");
    let before = case.claim_at("db@n1").clone();
    case.apply_ok(StateFixture::join_command("n1", 1, 2));
    let after = case.claim_at("db@n1");
    assert_eq!((after.epoch, after.phase), (before.epoch, before.phase));
    assert_eq!(after.incarnation, incarnation("n1", 1, 2));
    assert_eq!(after.changed_at, case.state.index, "what the old daemon saw is stale");
    assert!(!case.state.is_probed(&"web".into(), &"n1".into()));
    let old = Command::Release { key: claim_key("db@n1"), epoch: before.epoch, incarnation: before.incarnation };
    assert!(matches!(case.try_apply(old), Err(Refusal::StaleIncarnation { .. })));
}

#[test]
fn a_new_boot_ends_the_claims_of_the_old_one_which_cannot_rejoin() {
    let mut case = StateFixture::new();
    case.run("db@n2");
    case.reboot("n2", 2);
    assert!(case.state.claims.is_empty());
    assert!(matches!(case.try_apply(StateFixture::join_command("n2", 1, 5)), Err(Refusal::FencedBoot { .. })));
    assert_eq!(case.membership("n2"), Membership::Online);
}

#[test]
fn a_new_boot_is_not_let_in_before_the_leader_says_that_the_old_one_is_over() {
    let mut case = StateFixture::new();
    case.run("db@n2");
    let old = incarnation("n2", 1, 1).boot;
    let old_boot_refusal = Err(Refusal::PreviousBootNotEnded { node: "n2".into(), boot: old.clone() });
    assert_eq!(
        case.try_apply(StateFixture::join_command("n2", 2, 1)),
        old_boot_refusal,
        "heard or not, nobody has said so"
    );
    case.suspect("n2");
    assert_eq!(case.try_apply(StateFixture::join_command("n2", 2, 1)), old_boot_refusal, "silence is no proof either");
    assert!(case.state.claims.contains_key(&claim_key("db@n2")));
    let rebooted_command = |leader, boot: &BootId| Command::Rebooted { leader, node: "n2".into(), boot: boot.clone() };
    assert_eq!(case.try_apply(rebooted_command(incarnation("n9", 1, 1), &old)), Err(Refusal::NotLeader));
    assert!(
        case.try_apply(rebooted_command(case.leader(), &incarnation("n2", 2, 1).boot)).is_err(),
        "the boot that counts is meant"
    );
    case.apply_ok(rebooted_command(case.leader(), &old));
    assert!(case.state.claims.is_empty());
    case.apply_ok(StateFixture::join_command("n2", 2, 1));
    assert_eq!(case.membership("n2"), Membership::Online);
    assert!(matches!(case.try_apply(StateFixture::join_command("n2", 1, 5)), Err(Refusal::FencedBoot { .. })));
}

#[test]
fn a_node_that_left_joins_with_a_new_boot_without_the_leader_confirming_it() {
    let mut case = StateFixture::new();
    case.apply_ok(Command::Leave { node: "n3".into(), incarnation: incarnation("n3", 1, 1) });
    case.apply_ok(StateFixture::join_command("n3", 2, 1));
    assert_eq!(case.membership("n3"), Membership::Online);
}

#[test]
fn an_older_daemon_start_does_not_join_and_the_same_one_may_twice() {
    let mut case = StateFixture::new();
    case.apply_ok(StateFixture::join_command("n1", 1, 3));
    let joined = case.state.nodes["n1"].joined_at;
    case.apply_ok(StateFixture::join_command("n1", 1, 3));
    assert_eq!(case.state.nodes["n1"].joined_at, joined, "an answer was lost, nothing more");
    assert!(matches!(case.try_apply(StateFixture::join_command("n1", 1, 2)), Err(Refusal::StaleIncarnation { .. })));
}

#[test]
fn a_node_that_left_joins_with_its_next_daemon_only() {
    let mut case = StateFixture::new();
    case.run("db@n3");
    let leave = Command::Leave { node: "n3".into(), incarnation: incarnation("n3", 1, 1) };
    assert!(matches!(case.try_apply(leave.clone()), Err(Refusal::NotAllowed { .. })), "it still holds a claim");
    case.stop("db@n3");
    case.apply_ok(leave);
    assert_eq!(case.membership("n3"), Membership::Left);
    assert!(
        matches!(case.try_apply(StateFixture::join_command("n3", 1, 1)), Err(Refusal::StaleIncarnation { .. })),
        "an old message"
    );
    case.apply_ok(StateFixture::join_command("n3", 1, 2));
    assert_eq!(case.membership("n3"), Membership::Online);
}

#[test]
fn neither_an_unadmitted_nor_a_dropped_node_can_join() {
    let mut case = StateFixture::new();
    assert!(matches!(case.try_apply(StateFixture::join_command("n9", 1, 1)), Err(Refusal::NotAllowed { .. })));
    case.suspect("n3");
    let boot = incarnation("n3", 1, 1).boot;
    let (by, reason) = ("ann".to_owned(), "I pulled the plug".to_owned());
    case.apply_ok(Command::ConfirmOff { node: "n3".into(), boot, by, reason });
    assert!(
        matches!(case.try_apply(Command::RemoveNode { node: "n3".into() }), Err(Refusal::NotAllowed { .. })),
        "it is listed"
    );
    case.world.spec.nodes.remove("n3");
    case.push("2");
    case.apply_ok(Command::RemoveNode { node: "n3".into() });
    assert!(
        case.try_apply(StateFixture::join_command("n3", 1, 2)).is_err(),
        "the burnt boot must not come back as a stranger"
    );
}

#[test]
fn a_node_is_dropped_only_when_nothing_is_left_of_it() {
    let mut case = StateFixture::new();
    case.run("db@n3");
    case.world.spec.nodes.remove("n3");
    case.push("2");
    let drop = Command::RemoveNode { node: "n3".into() };
    assert!(case.try_apply(drop.clone()).is_err(), "it holds a claim");
    case.stop("db@n3");
    assert!(case.try_apply(drop.clone()).is_err(), "it is online");
    assert!(case.state.nodes["n3"].document.is_some(), "its document and devices stay");
    case.apply_ok(Command::Leave { node: "n3".into(), incarnation: incarnation("n3", 1, 1) });
    case.apply_ok(drop);
    assert!(!case.state.nodes.contains_key("n3"));
}

#[test]
fn only_the_newest_leader_suspects_and_only_the_current_boot() {
    let mut case = StateFixture::new();
    let new_leader = incarnation("n2", 1, 1);
    let boot = incarnation("n3", 1, 1).boot;
    let suspect = |leader: &Incarnation, boot: &BootId| Command::Suspect {
        leader: leader.clone(),
        node: "n3".into(),
        boot: boot.clone(),
        reason: String::new(),
    };
    assert_eq!(case.try_apply(suspect(&new_leader, &boot)), Err(Refusal::NotLeader));
    case.apply_ok(Command::LeaderStart { node: "n2".into(), incarnation: new_leader.clone(), term: 2 });
    assert_eq!(case.try_apply(suspect(&incarnation("n1", 1, 1), &boot)), Err(Refusal::NotLeader));
    let older = Command::LeaderStart { node: "n1".into(), incarnation: incarnation("n1", 1, 1), term: 1 };
    assert_eq!(case.try_apply(older), Err(Refusal::NotLeader));
    let other = incarnation("n3", 2, 1).boot;
    assert!(matches!(case.try_apply(suspect(&new_leader, &other)), Err(Refusal::StaleIncarnation { .. })));
    case.apply_ok(suspect(&new_leader, &boot));
    assert_eq!(case.try_apply(suspect(&new_leader, &boot)), Err(Refusal::NothingToDo));
}

#[test]
fn a_suspicion_is_cleared_by_its_number_and_not_once_fencing_began() {
    let mut case = StateFixture::new();
    let boot = incarnation("n3", 1, 1).boot;
    let clear = |case: &StateFixture, number| Command::ClearSuspicion {
        leader: case.leader(),
        node: "n3".into(),
        boot: boot.clone(),
        number,
    };
    case.suspect("n3");
    case.apply_ok(clear(&case, 1));
    assert_eq!(case.membership("n3"), Membership::Online);
    case.suspect("n3");
    assert_eq!(case.try_apply(clear(&case, 1)), Err(Refusal::NothingToDo), "that was another suspicion");
    case.fence("n3", "n1");
    assert!(matches!(case.try_apply(clear(&case, 2)), Err(Refusal::AttemptOpen { .. })));
}

#[test]
fn confirming_off_needs_a_suspect_node_a_name_and_a_reason() {
    let mut case = StateFixture::new();
    case.run("db@n3");
    let confirm = |boot: u64, by: &str, reason: &str| Command::ConfirmOff {
        node: "n3".into(),
        boot: incarnation("n3", boot, 1).boot,
        by: by.into(),
        reason: reason.into(),
    };
    assert!(matches!(case.try_apply(confirm(1, "ann", "off")), Err(Refusal::NotAllowed { .. })), "it is heard");
    case.suspect("n3");
    assert!(matches!(case.try_apply(confirm(2, "ann", "off")), Err(Refusal::StaleIncarnation { .. })));
    assert!(matches!(case.try_apply(confirm(1, "ann", " ")), Err(Refusal::NotAllowed { .. })));
    case.apply_ok(confirm(1, "ann", "the plug is out"));
    assert!(case.state.claims.is_empty());
    assert_eq!(case.membership("n3"), Membership::Fenced);
    assert!(matches!(case.try_apply(StateFixture::join_command("n3", 1, 2)), Err(Refusal::FencedBoot { .. })));
}

#[test]
fn overrides_are_unique_per_kind_expire_by_ticks_and_need_a_known_scope() {
    let mut case = StateFixture::new();
    let set_override = |scope: OverrideScope, kind: OverrideKind, expires_ms| Command::SetOverride {
        scope,
        kind,
        by: "ann".into(),
        reason: "a test".into(),
        expires_ms,
    };
    let drain = |until| set_override(OverrideScope::Node("n1".into()), OverrideKind::Drain, until);
    assert!(matches!(
        case.try_apply(set_override(OverrideScope::Node("n9".into()), OverrideKind::Drain, None)),
        Err(Refusal::UnknownNode { .. })
    ));
    assert!(matches!(
        case.try_apply(set_override(OverrideScope::Resource("nothing".into()), OverrideKind::Stop, None)),
        Err(Refusal::UnknownResource { .. })
    ));
    let move_to_unknown_node =
        set_override(OverrideScope::Resource("db".into()), OverrideKind::Move { to: "n9".into() }, None);
    assert!(matches!(case.try_apply(move_to_unknown_node), Err(Refusal::UnknownNode { .. })));
    case.apply_ok(drain(None));
    case.apply_ok(drain(Some(case.state.now_ms + 50_000)));
    assert_eq!(case.state.overrides.len(), 1);
    case.tick(49_999);
    assert!(case.state.drain_override(&"n1".into()).is_some());
    case.tick(1);
    assert!(case.state.drain_override(&"n1".into()).is_none());
    assert_eq!(
        case.try_apply(Command::ClearOverride { id: OverrideId(1), by: "ann".into() }),
        Err(Refusal::NothingToDo)
    );
}

#[test]
fn a_shutdown_ends_with_the_next_join_and_claims_outlive_every_override() {
    let mut case = StateFixture::new();
    case.run("db@n1");
    let (by, reason) = ("n1".to_owned(), "down".to_owned());
    let scope = OverrideScope::Node("n1".into());
    case.apply_ok(Command::SetOverride { scope, kind: OverrideKind::Shutdown, by, reason, expires_ms: None });
    assert_eq!(case.state.claims.len(), 1);
    case.apply_ok(StateFixture::join_command("n1", 1, 2));
    assert!(case.state.overrides.is_empty());
}

#[test]
fn a_long_gap_between_ticks_expires_nothing_and_the_time_never_goes_back() {
    let mut case = StateFixture::new();
    let scope = OverrideScope::Node("n1".into());
    let expires_ms = Some(case.state.now_ms + 1);
    let (by, reason) = ("ann".to_owned(), "a test".to_owned());
    case.apply_ok(Command::SetOverride { scope, kind: OverrideKind::Drain, by, reason, expires_ms });
    let before = case.state.now_ms;
    case.tick(3_600_000);
    assert_eq!(case.state.overrides.len(), 1);
    assert_eq!(case.state.alarms.len(), 1);
    assert!(case.state.now_ms > before);
    case.apply_ok(Command::LeaderStart { node: "n2".into(), incarnation: incarnation("n2", 1, 1), term: 2 });
    let now = case.state.now_ms;
    case.apply_ok(Command::Tick { leader: incarnation("n2", 1, 1), elapsed_ms: 0, wall_ms: 5 });
    assert_eq!(case.state.now_ms, now, "a wall clock that is behind");
    let old = Command::Tick { leader: incarnation("n1", 1, 1), elapsed_ms: 5, wall_ms: 0 };
    assert_eq!(case.try_apply(old), Err(Refusal::NotLeader));
}

#[test]
fn a_token_admits_one_node_and_the_same_one_again() {
    let mut case = StateFixture::new();
    let token = StoredToken {
        secret_hash: Digest::of(b"s"),
        role: StoredTokenRole::Node,
        expires_ms: u64::MAX,
        by: "ann".into(),
        used_by: None,
    };
    case.apply_ok(Command::PutToken { id: 1, token });
    let admit = |node: &str, token| Command::Admit { token, node: node.into(), addresses: Vec::new(), port: 1 };
    assert!(case.try_apply(admit("n1", 1)).is_err(), "there is one of that name");
    case.apply_ok(admit("n4", 1));
    case.apply_ok(admit("n4", 1));
    assert!(case.try_apply(admit("n5", 1)).is_err());
    assert!(case.try_apply(admit("n6", 2)).is_err());
    case.apply_ok(StateFixture::join_command("n4", 1, 1));
}

fn put_token(case: &mut StateFixture, id: u64) {
    let (secret_hash, by) = (Digest::of(b"s"), "ann".into());
    let token = StoredToken { secret_hash, role: StoredTokenRole::Node, expires_ms: u64::MAX, by, used_by: None };
    case.apply_ok(Command::PutToken { id, token });
}

/// The `Join` of the machine with this number.
fn join_as_machine(node: &str, boot: u64, machine: u64) -> Command {
    let incarnation = incarnation(node, boot, 1);
    let incarnation = Incarnation { boot: incarnation.boot.with_machine_number(machine), ..incarnation };
    let newest_join_info = NodeJoinInfo { feature_level: FEATURE_LEVEL, ..join_info() };
    Command::Join { node: node.into(), incarnation, join_info: newest_join_info }
}

#[test]
fn a_machine_takes_the_place_of_a_dead_one_which_never_comes_back() {
    let mut case = StateFixture::new();
    put_token(&mut case, 1);
    case.run("db@n3");
    let vacate = Command::FreeNodeName { node: "n3".into() };
    let admit = Command::Admit { token: 1, node: "n3".into(), addresses: Vec::new(), port: 1 };
    assert!(matches!(case.try_apply(vacate.clone()), Err(Refusal::NotAllowed { .. })), "it is online");
    case.suspect("n3");
    assert!(matches!(case.try_apply(vacate.clone()), Err(Refusal::NotAllowed { .. })), "silence is no proof");
    let (boot, by, reason) = (incarnation("n3", 1, 1).boot, "ann".to_owned(), "it burnt down".to_owned());
    case.apply_ok(Command::ConfirmOff { node: "n3".into(), boot, by, reason });
    case.apply_ok(vacate.clone());
    assert_eq!(case.try_apply(vacate), Err(Refusal::NothingToDo), "once");
    assert!(case.try_apply(StateFixture::join_command("n3", 2, 1)).is_err(), "nobody is n3 now");
    case.apply_ok(admit);
    case.apply_ok(join_as_machine("n3", 7, 5));
    assert_eq!(case.membership("n3"), Membership::Online);
    // Even if the new machine is off, the old one does not count.
    case.suspect("n3");
    let boot = case.state.nodes["n3"].incarnation.boot.clone();
    case.apply_ok(Command::Rebooted { leader: case.leader(), node: "n3".into(), boot });
    for boot in [1, 2] {
        assert!(
            matches!(case.try_apply(StateFixture::join_command("n3", boot, 9)), Err(Refusal::FencedBoot { .. })),
            "{boot}"
        );
    }
    case.apply_ok(join_as_machine("n3", 8, 5));
}

#[test]
fn a_join_that_did_not_end_is_repeated_with_the_same_token() {
    let mut case = StateFixture::new();
    case.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL;
    put_token(&mut case, 1);
    let admit = |node: &str, last_octet: u8| {
        let addresses = vec![std::net::IpAddr::from([192, 0, 2, last_octet])];
        Command::Admit { token: 1, node: node.into(), addresses, port: 1 }
    };
    case.apply_ok(admit("n4", 40));
    assert!(case.try_apply(admit("n4", 4)).is_err(), "the log may still have the member with the wrong address");
    case.apply_ok(Command::FreeNodeName { node: "n4".into() });
    assert!(case.try_apply(admit("n5", 4)).is_err(), "the token is that of n4");
    case.apply_ok(admit("n4", 4));
    case.apply_ok(join_as_machine("n4", 1, 9));
    assert!(case.try_apply(Command::FreeNodeName { node: "n4".into() }).is_err(), "now it is there");
}

#[test]
fn a_node_that_left_rejoins_without_a_reboot_and_a_fenced_one_does_not() {
    let mut case = StateFixture::new();
    case.apply_ok(Command::Leave { node: "n3".into(), incarnation: incarnation("n3", 1, 1) });
    case.apply_ok(join_as_machine("n3", 1, 5));
    assert!(case.state.nodes["n3"].fenced_boots.is_empty(), "this boot goes on");
    case.suspect("n3");
    let boot = case.state.nodes["n3"].incarnation.boot.clone();
    case.apply_ok(Command::ConfirmOff { node: "n3".into(), boot, by: "ann".into(), reason: "off".into() });
    assert!(matches!(case.try_apply(join_as_machine("n3", 1, 6)), Err(Refusal::FencedBoot { .. })), "it was not off");
    case.apply_ok(join_as_machine("n3", 2, 6));
}

#[test]
fn feature_levels_rise_once_everybody_supports_them() {
    let mut case = StateFixture::new();
    assert_eq!(case.try_apply(Command::RaiseLevel { level: 1 }), Err(Refusal::NothingToDo));
    assert!(matches!(
        case.try_apply(Command::RaiseLevel { level: FEATURE_LEVEL + 1 }),
        Err(Refusal::NotAllowed { .. })
    ));
    let old = NodeJoinInfo { feature_level: 0, ..join_info() };
    let join = Command::Join { node: "n1".into(), incarnation: incarnation("n1", 1, 2), join_info: old };
    assert!(matches!(case.try_apply(join), Err(Refusal::NotAllowed { .. })));
}

#[test]
fn recover_ends_only_the_claims_of_the_nodes_stated_to_be_off() {
    let mut case = StateFixture::new();
    case.run("db@n2");
    case.run("drbd:0@n3");
    let recover = |generation, nodes_off: &[&str]| Command::Recover {
        node: "n1".into(),
        generation,
        nodes_off: nodes_off.iter().map(|name| NodeId::new(*name)).collect(),
        by: "ann".into(),
        reason: "the other room burnt down".into(),
    };
    assert!(matches!(case.try_apply(recover(1, &["n1"])), Err(Refusal::NotAllowed { .. })), "who goes on is not off");
    case.apply_ok(recover(1, &["n2", "nobody"]));
    assert_eq!(case.state.generation, 1);
    assert_eq!(case.membership("n2"), Membership::Fenced, "online or not: the statement counts");
    let claims: Vec<String> = case.state.claims.keys().map(ToString::to_string).collect();
    assert_eq!(claims, ["drbd:0@n3"], "nobody said that n3 is off");
    assert!(case.state.alarms.last().is_some_and(|alarm| alarm.text.contains("burnt down")));
    // Nodes of the previous generation cannot join without a new token, not even with a new boot.
    assert!(matches!(case.try_apply(StateFixture::join_command("n2", 2, 1)), Err(Refusal::NotAllowed { .. })));
    assert_eq!(case.try_apply(recover(1, &["n3"])), Err(Refusal::NothingToDo), "once is enough");
    case.state.admitted.insert("n2".into(), AdmittedNode { addresses: Vec::new(), port: 7443 });
    assert!(matches!(case.try_apply(StateFixture::join_command("n2", 1, 2)), Err(Refusal::FencedBoot { .. })));
    case.apply_ok(StateFixture::join_command("n2", 2, 1));
    assert_eq!(case.membership("n2"), Membership::Online);
}
