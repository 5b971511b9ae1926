//! Restarts of daemons, and boots that are alive although they were proven off.

use crate::*;
use hafen_model::{BootId, FencingAction, Incarnation};

fn incarnation(boot: &str, counter: u64) -> Incarnation {
    Incarnation { boot: BootId::new(boot), counter }
}

fn join_info() -> NodeJoinInfo {
    NodeJoinInfo {
        addresses: Vec::new(),
        port: 7470,
        version: "0".into(),
        feature_level: FEATURE_LEVEL,
        recipient: None,
    }
}

fn apply(state: &mut State, command: Command) -> Result<(), Refusal> {
    let index = LogIndex(state.index.0 + 1);
    let (mut results, _) = state.apply(index, &Entry { at_ms: 0, commands: vec![command] });
    results.remove(0)
}

fn join(state: &mut State, node: &str, boot: &str, counter: u64) -> Result<(), Refusal> {
    state.admitted.entry(node.into()).or_insert(AdmittedNode { addresses: Vec::new(), port: 7443 });
    let command =
        Command::Join { node: NodeId::new(node), incarnation: incarnation(boot, counter), join_info: join_info() };
    apply(state, command)
}

/// n1 leads, and n2 has joined.
fn two_nodes() -> State {
    let mut state = State::default();
    join(&mut state, "n1", "a", 1).unwrap();
    join(&mut state, "n2", "b", 1).unwrap();
    let leader_start = Command::LeaderStart { node: NodeId::new("n1"), incarnation: incarnation("a", 1), term: 1 };
    apply(&mut state, leader_start).unwrap();
    state
}

/// Like `two_nodes`, but an operator has confirmed that the boot `b` of n2 is off.
fn with_n2_confirmed_off() -> State {
    let mut state = two_nodes();
    let node = NodeId::new("n2");
    let boot = BootId::new("b");
    let leader = incarnation("a", 1);
    let suspect_command = Command::Suspect { leader, node: node.clone(), boot: boot.clone(), reason: "silent".into() };
    apply(&mut state, suspect_command).unwrap();
    apply(&mut state, Command::ConfirmOff { node, boot, by: "me".into(), reason: "I saw it".into() }).unwrap();
    state
}

/// Applies the leader's report that n2 has rebooted, which ends its boot `b`.
fn report_reboot(state: &mut State) {
    let command = Command::Rebooted { leader: incarnation("a", 1), node: NodeId::new("n2"), boot: BootId::new("b") };
    apply(state, command).unwrap();
}

fn report_fenced_boot_alive(state: &mut State) -> Result<(), Refusal> {
    let command =
        Command::FencedBootAlive { leader: incarnation("a", 1), node: NodeId::new("n2"), boot: BootId::new("b") };
    apply(state, command)
}

#[test]
fn only_the_running_daemon_announces_a_restart_and_the_next_daemon_ends_it() {
    let mut state = two_nodes();
    let node = NodeId::new("n2");
    let restarting_command =
        |counter| Command::Restarting { node: node.clone(), incarnation: incarnation("b", counter) };
    assert!(apply(&mut state, restarting_command(2)).is_err());
    apply(&mut state, restarting_command(1)).unwrap();
    assert!(state.nodes[&node].restarting);
    assert_eq!(apply(&mut state, restarting_command(1)), Err(Refusal::NothingToDo));
    join(&mut state, "n2", "b", 2).unwrap();
    assert!(!state.nodes[&node].restarting);
    // A command of the previous daemon that arrives late is refused.
    assert!(apply(&mut state, restarting_command(1)).is_err());
    assert!(!state.nodes[&node].restarting);
}

#[test]
fn an_announced_restart_does_not_survive_the_proof_that_the_boot_is_off() {
    let mut state = two_nodes();
    let node = NodeId::new("n2");
    apply(&mut state, Command::Restarting { node: node.clone(), incarnation: incarnation("b", 1) }).unwrap();
    report_reboot(&mut state);
    join(&mut state, "n2", "c", 1).unwrap();
    assert!(!state.nodes[&node].restarting);
}

#[test]
fn a_fenced_boot_that_is_heard_again_becomes_suspect() {
    let mut state = with_n2_confirmed_off();
    let node = NodeId::new("n2");
    assert_eq!(state.nodes[&node].membership, Membership::Fenced);
    report_fenced_boot_alive(&mut state).unwrap();
    assert_eq!(state.nodes[&node].membership, Membership::Suspect);
    assert_eq!(state.alarms.len(), 1, "{:?}", state.alarms);
    assert_eq!(report_fenced_boot_alive(&mut state), Err(Refusal::NothingToDo));
    // The boot sends heartbeats, but its suspicion cannot be cleared and it cannot join.
    let suspicion_number = state.nodes[&node].last_suspicion;
    let clear_command = Command::ClearSuspicion {
        leader: incarnation("a", 1),
        node: node.clone(),
        boot: BootId::new("b"),
        number: suspicion_number,
    };
    assert!(matches!(apply(&mut state, clear_command), Err(Refusal::FencedBoot { .. })));
    assert!(matches!(join(&mut state, "n2", "b", 2), Err(Refusal::FencedBoot { .. })));
    assert!(matches!(join(&mut state, "n2", "c", 1), Err(Refusal::PreviousBootNotEnded { .. })), "it lives");
    report_reboot(&mut state);
    join(&mut state, "n2", "c", 1).unwrap();
    assert_eq!(state.nodes[&node].membership, Membership::Online);
    assert_eq!(report_fenced_boot_alive(&mut state), Err(Refusal::NothingToDo));
}

#[test]
fn a_second_contradiction_of_the_same_boot_raises_no_second_alarm() {
    let mut state = with_n2_confirmed_off();
    report_fenced_boot_alive(&mut state).unwrap();
    let confirm_off = Command::ConfirmOff {
        node: NodeId::new("n2"),
        boot: BootId::new("b"),
        by: "me".into(),
        reason: "now really".into(),
    };
    apply(&mut state, confirm_off).unwrap();
    report_fenced_boot_alive(&mut state).unwrap();
    assert_eq!(state.alarms.len(), 1, "{:?}", state.alarms);
}

#[test]
fn a_level_that_wrongly_reported_off_is_no_longer_verified() {
    let mut state = with_n2_confirmed_off();
    let node = NodeId::new("n2");
    let attempt = FenceAttempt {
        node: node.clone(),
        boot: BootId::new("b"),
        level: 0,
        devices: Vec::new(),
        executor: incarnation("a", 1),
        executor_node: NodeId::new("n1"),
        action: FencingAction::Off,
        started_ms: 0,
        deadline_ms: 0,
        reason: String::new(),
        outcome: Some(FenceOutcome::Off),
        ended_ms: 0,
        switch_on: PowerOnAfterFenceState::NotWanted,
    };
    state.attempts.insert(AttemptId(1), attempt);
    let level_key = |level| FencingLevelVerificationKey { node: node.clone(), level, digest: Digest::of(b"pdu") };
    for level in [0, 1] {
        state
            .verified_fencing_levels
            .insert(level_key(level), FencingLevelVerification { by: "me".into(), reason: String::new(), at_ms: 0 });
    }
    report_fenced_boot_alive(&mut state).unwrap();
    assert!(!state.verified_fencing_levels.contains_key(&level_key(0)));
    assert!(state.verified_fencing_levels.contains_key(&level_key(1)), "the other level said nothing wrong");
}

#[test]
fn only_the_leader_reports_a_contradiction() {
    let mut state = with_n2_confirmed_off();
    let command =
        Command::FencedBootAlive { leader: incarnation("z", 1), node: NodeId::new("n2"), boot: BootId::new("b") };
    assert_eq!(apply(&mut state, command), Err(Refusal::NotLeader));
}
