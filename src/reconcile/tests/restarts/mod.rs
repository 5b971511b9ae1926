//! Tests restarts of daemons, and boots that are alive although they were fenced. Both the leader and the affected
//! node are tested.

mod joins;
mod reboots;

use crate::tests::support::{
    first_incarnation_of_boot, fresh_contact, join_info, node_config, proposed_commands, state_with_target,
};
use crate::*;
use expect_test::expect;
use hafen_model::{BootId, FencingAction, LogIndex};
use hafen_state::{
    Entry, FEATURE_LEVEL, FenceAttempt, FenceOutcome, Membership, OverrideKind, OverrideScope, PowerOnAfterFenceState,
    Refusal,
};

use std::collections::BTreeMap;

const START: Duration = Duration::from_secs(1000);

fn apply(state: &mut State, command: Command) {
    let index = LogIndex(state.index.0 + 1);
    let (answers, _) = state.apply(index, &Entry { at_ms: 0, commands: vec![command] });
    assert_eq!(answers, vec![Ok::<(), Refusal>(())]);
}

/// n1 leads, and n2 and n3 have joined.
fn three_node_state() -> State {
    let mut state = State::default();
    for (node, boot) in [("n1", "a"), ("n2", "b"), ("n3", "c")] {
        let admitted_node = hafen_state::AdmittedNode { addresses: Vec::new(), port: 7443 };
        state.admitted.insert(node.into(), admitted_node);
        apply(
            &mut state,
            Command::Join {
                node: NodeId::new(node),
                incarnation: first_incarnation_of_boot(boot),
                join_info: join_info(),
            },
        );
    }
    apply(
        &mut state,
        Command::LeaderStart { node: NodeId::new("n1"), incarnation: first_incarnation_of_boot("a"), term: 1 },
    );
    apply(&mut state, Command::Tick { leader: first_incarnation_of_boot("a"), elapsed_ms: 0, wall_ms: 1 });
    apply(&mut state, Command::RaiseLevel { level: FEATURE_LEVEL });
    state
}

/// No node has heard n2 for `silent_for`. All nodes hear n3.
fn contacts_with_silent_n2(silent_for: Duration, last_sent_seq: u64, echoed_seq: Option<u64>) -> ContactSnapshot {
    let reports = BTreeMap::from([(NodeId::new("n2"), (Some(BootId::new("b")), silent_for))]);
    let contact = |boot: &str, age, echoed_seq, reports| PeerContact {
        boot: BootId::new(boot),
        age,
        echoed_seq,
        other_boots: BTreeMap::new(),
        reports,
    };
    let peers = BTreeMap::from([
        (NodeId::new("n2"), contact("b", silent_for, echoed_seq, BTreeMap::new())),
        (NodeId::new("n3"), contact("c", Duration::ZERO, None, reports)),
    ]);
    ContactSnapshot { last_sent_seq, peers }
}

fn start_node(name: &str, boot: &str, state: State) -> Node {
    let config = node_config(name, first_incarnation_of_boot(boot));
    let mut node = Node::new(config, START);
    node.step(START, 0, NodeEvent::Committed(Arc::new(state)));
    let leadership = Leadership {
        is_self: name == "n1",
        term: 1,
        leader: Some(NodeId::new("n1")),
        voters: ["n1", "n2", "n3"].map(NodeId::new).into(),
        ..Leadership::default()
    };
    node.step(START, 0, NodeEvent::Leadership(leadership));
    node
}

/// Answers the leader's open proposals, and passes it these heartbeats. Returns the `Suspect` and `Contradiction`
/// commands that it then proposes.
fn suspicion_commands(node: &mut Node, contacts: ContactSnapshot) -> Vec<Command> {
    let open_proposals: Vec<ProposalId> = (1..100).map(ProposalId).collect();
    for id in open_proposals {
        let result = Ok(Applied { index: LogIndex(0), answers: Vec::new() });
        node.step(START, 0, NodeEvent::ProposalAnswered { id, result });
    }
    let effects = node.step(START + Duration::from_millis(300), 0, NodeEvent::Contacts(contacts));
    let is_suspicion = |command: &Command| matches!(command, Command::Suspect { .. } | Command::FencedBootAlive { .. });
    proposed_commands(&effects).into_iter().filter(is_suspicion).collect()
}

#[test]
fn daemon_that_announced_its_restart_may_be_silent_for_longer() {
    let short_silence = contacts_with_silent_n2(Duration::from_secs(5), 5, None);
    let mut leader = start_node("n1", "a", three_node_state());
    assert!(matches!(suspicion_commands(&mut leader, short_silence.clone()).as_slice(), [Command::Suspect { .. }]));

    let mut state = three_node_state();
    apply(&mut state, Command::Restarting { node: NodeId::new("n2"), incarnation: first_incarnation_of_boot("b") });
    let mut leader = start_node("n1", "a", state.clone());
    assert_eq!(suspicion_commands(&mut leader, short_silence), []);
    let mut leader = start_node("n1", "a", state);
    let long_silence = contacts_with_silent_n2(Duration::from_secs(11), 5, None);
    assert!(
        matches!(suspicion_commands(&mut leader, long_silence).as_slice(), [Command::Suspect { .. }]),
        "the time for a restart is limited too"
    );
}

/// When, in ms after its start, n1 suspects n2 because n2 hears too few voters. n2 reports that it has heard only an
/// earlier boot of n1, and that it no longer hears n3.
fn suspicion_times_ms(is_n3_heard: bool) -> Vec<u64> {
    let report_of_lost_boot = |boot: &str| (Some(BootId::new(boot)), Duration::from_secs(60));
    let n2_reports = BTreeMap::from([
        (NodeId::new("n1"), report_of_lost_boot("earlier")),
        (NodeId::new("n3"), report_of_lost_boot("c")),
    ]);
    let n2_contact = PeerContact { reports: n2_reports, ..fresh_contact(BootId::new("b"), None) };
    let age = if is_n3_heard { Duration::ZERO } else { Duration::from_secs(60) };
    let n3_contact = PeerContact { boot: BootId::new("c"), age, reports: BTreeMap::new(), ..n2_contact.clone() };
    let contacts = ContactSnapshot {
        last_sent_seq: 5,
        peers: BTreeMap::from([(NodeId::new("n2"), n2_contact), (NodeId::new("n3"), n3_contact)]),
    };
    let mut leader = start_node("n1", "a", three_node_state());
    let mut open_proposals: Vec<ProposalId> = (1..10).map(ProposalId).collect();
    let mut suspects_n2_at = |ms: &u64| {
        let now = START + Duration::from_millis(*ms);
        // The earlier proposals are answered, and change nothing.
        let answer_events = std::mem::take(&mut open_proposals).into_iter().map(|id| {
            let result = Ok(Applied { index: LogIndex(0), answers: Vec::new() });
            NodeEvent::ProposalAnswered { id, result }
        });
        let effects =
            leader.step_all(now, 0, answer_events.chain([NodeEvent::Contacts(contacts.clone())]).collect::<Vec<_>>());
        let ids = effects.iter().filter_map(|effect| match effect {
            Effect::Propose { id, .. } => Some(*id),
            _ => None,
        });
        open_proposals = ids.collect();
        let is_suspicion_of_n2 =
            |command: &Command| matches!(command, Command::Suspect { node, .. } if node.as_str() == "n2");
        proposed_commands(&effects).iter().any(is_suspicion_of_n2)
    };
    (200..7_000).step_by(200).filter(|ms| suspects_n2_at(ms)).collect()
}

#[test]
fn node_that_heard_only_the_previous_boot_of_the_leader_is_not_suspected_at_once() {
    let first_suspicion_ms = suspicion_times_ms(true).first().copied();
    // In the first 3.5 s, n1 has just started, so n2 need not have heard it. After that, n2 must repeat its report for
    // a while.
    assert!(first_suspicion_ms.is_some_and(|ms| ms >= 5_200), "{first_suspicion_ms:?}");
}

#[test]
fn node_needed_for_quorum_is_not_suspected_for_missing_voters() {
    assert_eq!(suspicion_times_ms(false), [] as [u64; 0]);
}

#[test]
fn only_an_echo_of_a_later_heartbeat_contradicts_fencing() {
    let mut state = three_node_state();
    let node = NodeId::new("n2");
    let boot = BootId::new("b");
    let leader = first_incarnation_of_boot("a");
    apply(&mut state, Command::Suspect { leader, node: node.clone(), boot: boot.clone(), reason: String::new() });
    apply(&mut state, Command::ConfirmOff { node, boot, by: "me".into(), reason: "seen".into() });
    assert_eq!(state.nodes[&NodeId::new("n2")].membership, Membership::Fenced);
    let mut leader = start_node("n1", "a", state);
    // Heartbeat 5 was sent before the boot was confirmed as off, so an echo of it does not show that the boot is still
    // alive.
    assert_eq!(suspicion_commands(&mut leader, contacts_with_silent_n2(Duration::ZERO, 5, Some(4))), []);
    assert_eq!(suspicion_commands(&mut leader, contacts_with_silent_n2(Duration::ZERO, 7, Some(5))), []);
    let commands = suspicion_commands(&mut leader, contacts_with_silent_n2(Duration::ZERO, 8, Some(6)));
    assert!(matches!(commands.as_slice(), [Command::FencedBootAlive { .. }]), "{commands:?}");
}

#[test]
fn fenced_boot_proposes_nothing() {
    let mut state = three_node_state();
    let node = state.nodes.get_mut(&NodeId::new("n2")).unwrap();
    node.fenced_boots.insert(BootId::new("b"));
    node.membership = Membership::Fenced;
    let mut fenced_node = start_node("n2", "b", state.clone());
    assert_eq!(
        proposed_commands(&fenced_node.step(
            START,
            0,
            NodeEvent::Contacts(contacts_with_silent_n2(Duration::ZERO, 1, None))
        )),
        []
    );
    let mut fenced_leader = start_node("n1", "a", {
        state.nodes.get_mut(&NodeId::new("n1")).unwrap().fenced_boots.insert(BootId::new("a"));
        state
    });
    assert_eq!(suspicion_commands(&mut fenced_leader, contacts_with_silent_n2(Duration::from_secs(9), 1, None)), []);
}

/// A fencing attempt that n3 carries out against the leader n1.
fn attempt_against_n1(outcome: Option<FenceOutcome>, switch_on: PowerOnAfterFenceState) -> FenceAttempt {
    FenceAttempt {
        node: NodeId::new("n1"),
        boot: BootId::new("a"),
        level: 0,
        devices: Vec::new(),
        executor: first_incarnation_of_boot("c"),
        executor_node: NodeId::new("n3"),
        action: FencingAction::Reboot,
        started_ms: 0,
        deadline_ms: 60_000,
        reason: "test".into(),
        outcome,
        ended_ms: 0,
        switch_on,
    }
}

#[test]
fn an_executor_whose_answer_was_lost_with_the_fenced_leader_still_switches_the_node_on() {
    let id = AttemptId(1);
    let mut state = three_node_state();
    state.attempts.insert(id, attempt_against_n1(None, PowerOnAfterFenceState::NotWanted));
    let mut node = start_node("n3", "c", state.clone());
    let effects = node.step(START, 0, NodeEvent::FenceFinished { attempt: id, outcome: FenceOutcome::Off });
    let result_proposal_id = effects.iter().find_map(|effect| match effect {
        Effect::Propose { id, commands, .. }
            if commands.iter().any(|command| matches!(command, Command::FenceResult { .. })) =>
        {
            Some(*id)
        }
        _ => None,
    });
    let proposal_id = result_proposal_id.expect("the result is proposed");
    // The result was committed, but its answer never arrives, because the fenced node was the leader.
    state.index = LogIndex(state.index.0 + 1);
    state.attempts.insert(id, attempt_against_n1(Some(FenceOutcome::Off), PowerOnAfterFenceState::Wanted));
    let mut effects = node.step(START, 0, NodeEvent::Committed(Arc::new(state)));
    let lost_answer = Err(ProposeError::Unknown("no answer".into()));
    effects.extend(node.step(START, 0, NodeEvent::ProposalAnswered { id: proposal_id, result: lost_answer }));
    let is_switching_requested =
        effects.iter().any(|effect| matches!(effect, Effect::SwitchOn { attempt, .. } if *attempt == id));
    assert!(is_switching_requested, "{effects:?}");
}

fn default_poll_interval() -> Duration {
    idle_poll_interval(hafen_model::FailureDetection::DEFAULT.suspect_after)
}

/// How long after a stall of its own daemon the leader suspects the silent n2. `None` if it does not within 5 s.
fn suspicion_delay_after_stall(stall_duration: Duration) -> Option<Duration> {
    let mut leader = start_node("n1", "a", three_node_state());
    let mut now = START;
    let mut silent_for = Duration::from_secs(5);
    for pause in std::iter::once(stall_duration).chain(std::iter::repeat_n(default_poll_interval(), 10)) {
        now += pause;
        silent_for += pause;
        // The leader's earlier proposals are answered, so it can make further ones.
        for id in (1..100).map(ProposalId) {
            let result = Ok(Applied { index: LogIndex(0), answers: Vec::new() });
            let effects = leader.step(now, 0, NodeEvent::ProposalAnswered { id, result });
            if proposed_commands(&effects).iter().any(|command| matches!(command, Command::Suspect { .. })) {
                return Some(now - START - stall_duration);
            }
        }
        let effects = leader.step(now, 0, NodeEvent::Contacts(contacts_with_silent_n2(silent_for, 5, None)));
        if proposed_commands(&effects).iter().any(|command| matches!(command, Command::Suspect { .. })) {
            return Some(now - START - stall_duration);
        }
    }
    None
}

#[test]
fn stalled_leader_suspects_nobody_until_it_has_listened_again() {
    assert_eq!(
        suspicion_delay_after_stall(default_poll_interval()),
        Some(Duration::ZERO),
        "the normal pause between two snapshots is no stall"
    );
    assert_eq!(
        suspicion_delay_after_stall(default_poll_interval() + Duration::from_millis(300)),
        Some(Duration::ZERO),
        "the delay of a busy machine is no stall"
    );
    for stall_ms in [950, 1500, 5000] {
        let suspicion_delay =
            suspicion_delay_after_stall(Duration::from_millis(stall_ms)).expect("the leader suspects n2 in the end");
        assert!(
            suspicion_delay >= hafen_model::FailureDetection::DEFAULT.suspect_after,
            "{stall_ms} ms: {suspicion_delay:?}"
        );
    }
}

#[test]
fn start_resumed_from_an_earlier_daemon_waits_for_its_prerequisites() {
    use hafen_model::{ActionKind, Role};
    use hafen_state::Phase;
    use hafen_state::testing::{self, TestCluster, claim_key, instance_id};
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["a", "b"]).add_running(&["a@n1"]).add_order("a", "b");
    cluster.add_claim("b@n2", Phase::Starting, Role::Started).after = vec![instance_id("a")];
    cluster.probe_all().add_assignment("a@n1", Role::Started).add_assignment("b@n2", Role::Started);
    let starts_dependent = |phase| {
        let mut state = state_with_target(&cluster);
        state.claims.get_mut(&claim_key("a@n1")).unwrap().phase = phase;
        let config = node_config("n2", testing::incarnation("n2"));
        let mut node = Node::new(config, START);
        node.step(START, 0, NodeEvent::Leadership(Leadership { leader: Some("n1".into()), ..Leadership::default() }));
        let effects = node.step(START, 0, NodeEvent::Committed(Arc::new(state)));
        let is_start_effect =
            |effect: &Effect| matches!(effect, Effect::RunAgent { request, .. } if request.kind == ActionKind::Start);
        effects.iter().any(is_start_effect)
    };
    assert!(starts_dependent(Phase::Running));
    assert!(!starts_dependent(Phase::Stopping), "a node without a quorum has stopped the prerequisite");
}

/// The event that tells n1 that it leads these voters.
fn leadership_event(voters: &[&str]) -> NodeEvent {
    let voters = voters.iter().map(|name| NodeId::new(*name)).collect();
    NodeEvent::Leadership(Leadership {
        is_self: true,
        term: 1,
        leader: Some("n1".into()),
        voters,
        ..Default::default()
    })
}

#[test]
fn new_voter_does_not_cost_the_quorum_before_it_can_be_heard() {
    let mut node = start_node("n1", "a", three_node_state());
    let mut now = START;
    let mut is_isolated_after = |node: &mut Node, voters: &[&str], ms: u64| {
        for _ in 0..ms / 100 {
            now += Duration::from_millis(100);
            node.step_all(now, 0, [leadership_event(voters), NodeEvent::Contacts(ContactSnapshot::default())]);
        }
        node.is_isolated()
    };
    assert!(!is_isolated_after(&mut node, &["n1"], 5_000), "the only voter has a quorum");
    assert!(!is_isolated_after(&mut node, &["n1", "n2"], 3_400), "a new voter gets time to be heard");
    assert!(is_isolated_after(&mut node, &["n1", "n2"], 400), "the new voter was not heard in time");
    assert!(is_isolated_after(&mut node, &["n1", "n2", "n3"], 400), "adding a voter does not restore a lost quorum");
}

#[test]
fn attempt_with_a_removed_device_fails_and_switches_nothing() {
    use hafen_state::testing::{self, TestCluster};
    let run_attempt = |extra_devices: &[&str]| {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.suspect("n2");
        cluster.add_fence_attempt("n2", 0, "n1").devices.extend(extra_devices.iter().map(|name| (*name).into()));
        let config = node_config("n1", testing::incarnation("n1"));
        let effects = Node::new(config, START).step(START, 0, NodeEvent::Committed(Arc::new(cluster.state.clone())));
        let is_failed_result = |command: &Command| {
            let Command::FenceResult { outcome: FenceOutcome::Failed(reason), .. } = command else { return false };
            reason.contains("removed-pdu")
        };
        let is_switching_requested = effects.iter().any(|effect| matches!(effect, Effect::Fence { .. }));
        (is_switching_requested, proposed_commands(&effects).iter().any(is_failed_result))
    };
    assert_eq!(run_attempt(&[]), (true, false));
    assert_eq!(run_attempt(&["removed-pdu"]), (false, true), "the missing device may feed a second power supply");
}

#[test]
fn a_daemon_that_has_just_started_is_no_witness_against_a_node() {
    let suspects_n2 = |listened_for: Duration| {
        let mut leader = start_node("n1", "a", three_node_state());
        let mut effects = Vec::new();
        for poll in 1..=8 {
            let now = START + default_poll_interval() * poll;
            let mut contacts = contacts_with_silent_n2(Duration::from_secs(10), 5, None);
            contacts.peers.get_mut("n3").unwrap().reports.insert("n2".into(), (None, listened_for));
            effects.extend(leader.step(now, 0, NodeEvent::Contacts(contacts)));
            for id in (1..100).map(ProposalId) {
                let result = Ok(Applied { index: LogIndex(0), answers: Vec::new() });
                effects.extend(leader.step(now, 0, NodeEvent::ProposalAnswered { id, result }));
            }
        }
        proposed_commands(&effects).iter().any(|command| matches!(command, Command::Suspect { .. }))
    };
    assert!(!suspects_n2(Duration::from_millis(50)));
    assert!(suspects_n2(Duration::from_secs(4)));
}
