//! Tests how the leader tells a reboot from a second machine with the same identity.

use super::*;

/// Passes the heartbeats of n2 and n3 to the leader until it has listened for long enough to decide. Returns the
/// `Rebooted` commands that it proposes.
fn rebooted_commands(leader: &mut Node, n2_contact: PeerContact, n3_contact: PeerContact) -> Vec<Command> {
    let peers = BTreeMap::from([(NodeId::new("n2"), n2_contact), (NodeId::new("n3"), n3_contact)]);
    let open_proposals: Vec<ProposalId> = (1..100).map(ProposalId).collect();
    for id in open_proposals {
        let result = Ok(Applied { index: LogIndex(0), answers: Vec::new() });
        leader.step(START, 0, NodeEvent::ProposalAnswered { id, result });
    }
    let mut effects = Vec::new();
    for (millis, last_sent_seq) in [(300, 5), (600, 8)] {
        let contacts = ContactSnapshot { last_sent_seq, peers: peers.clone() };
        effects = leader.step(START + Duration::from_millis(millis), 0, NodeEvent::Contacts(contacts));
        assert!(
            millis > 500
                || proposed_commands(&effects).iter().all(|command| !matches!(command, Command::Rebooted { .. })),
            "too early"
        );
    }
    proposed_commands(&effects).into_iter().filter(|command| matches!(command, Command::Rebooted { .. })).collect()
}

/// The contact with a new boot of n2. `old_boot_age` is how long ago its old boot was heard.
fn new_boot_contact(old_boot_age: Option<Duration>, echoed_seq: Option<u64>) -> PeerContact {
    PeerContact {
        boot: BootId::new("b2"),
        age: Duration::ZERO,
        echoed_seq,
        other_boots: old_boot_age.map(|age| (BootId::new("b"), age)).into_iter().collect(),
        reports: BTreeMap::new(),
    }
}

/// The contact with n3, which reports that it heard this boot of n2 `age` ago.
fn n3_contact_hearing(heard_boot: &str, age: Duration) -> PeerContact {
    PeerContact {
        boot: BootId::new("c"),
        age: Duration::ZERO,
        echoed_seq: Some(3),
        other_boots: BTreeMap::new(),
        reports: BTreeMap::from([(NodeId::new("n2"), (Some(BootId::new(heard_boot)), age))]),
    }
}

fn n3_contact_hearing_new_boot() -> PeerContact {
    n3_contact_hearing("b2", Duration::ZERO)
}

/// How many `Rebooted` commands a new leader proposes, given its contacts with n2 and n3.
fn count_reboots(n2_contact: PeerContact, n3_contact: PeerContact) -> usize {
    rebooted_commands(&mut start_node("n1", "a", three_node_state()), n2_contact, n3_contact).len()
}

#[test]
fn a_boot_is_over_when_another_one_answers_and_nobody_hears_the_old_one() {
    let long_ago = Duration::from_secs(5);
    assert_eq!(count_reboots(new_boot_contact(Some(long_ago), Some(6)), n3_contact_hearing_new_boot()), 1, "a reboot");
    assert_eq!(
        count_reboots(new_boot_contact(None, Some(6)), n3_contact_hearing_new_boot()),
        1,
        "the leader never heard the old boot"
    );
    assert_eq!(
        count_reboots(new_boot_contact(Some(Duration::from_millis(900)), Some(6)), n3_contact_hearing_new_boot()),
        0,
        "the old boot was heard a moment ago"
    );
    assert_eq!(
        count_reboots(new_boot_contact(Some(long_ago), Some(6)), n3_contact_hearing("b", Duration::from_millis(100))),
        0,
        "another voter still hears the old boot"
    );
    assert_eq!(
        count_reboots(new_boot_contact(Some(long_ago), None), n3_contact_hearing_new_boot()),
        0,
        "heartbeats without an echo may be replayed"
    );
    let explanation = "the echoed heartbeat was sent before the leader saw the join of the old boot";
    assert_eq!(count_reboots(new_boot_contact(None, Some(5)), n3_contact_hearing_new_boot()), 0, "{explanation}");
}

/// When the leader first suspects n2, whose old boot it misses, and whose new boot echoes nothing.
fn time_until_suspicion(n3_contact: &PeerContact) -> Option<Duration> {
    let mut leader = start_node("n1", "a", three_node_state());
    let n2_contact = new_boot_contact(Some(Duration::from_secs(5)), None);
    let peers = BTreeMap::from([(NodeId::new("n2"), n2_contact), (NodeId::new("n3"), n3_contact.clone())]);
    let mut now = START;
    for last_sent_seq in 1..100 {
        let mut events = Vec::new();
        for id in (1..100).map(ProposalId) {
            let result = Ok(Applied { index: LogIndex(0), answers: Vec::new() });
            events.push(NodeEvent::ProposalAnswered { id, result });
        }
        events.push(NodeEvent::Contacts(ContactSnapshot { last_sent_seq, peers: peers.clone() }));
        let commands = proposed_commands(&leader.step_all(now, 0, events));
        if commands.iter().any(|command| matches!(command, Command::Suspect { node, .. } if node.as_str() == "n2")) {
            return Some(now - START);
        }
        now += Duration::from_millis(100);
    }
    None
}

#[test]
fn a_new_boot_that_does_not_prove_the_reboot_delays_the_suspicion_only_for_a_while() {
    let delay = time_until_suspicion(&n3_contact_hearing_new_boot()).expect("n2 is suspected");
    assert!(delay > hafen_model::FailureDetection::DEFAULT.suspect_after, "{delay:?}");
    assert_eq!(time_until_suspicion(&n3_contact_hearing("b", Duration::ZERO)), None, "n3 hears the old boot");
}

#[test]
fn two_live_machines_with_one_identity_are_reported() {
    let mut leader = start_node("n1", "a", three_node_state());
    let contact_with_two_boots = PeerContact {
        boot: BootId::new("b2"),
        age: Duration::ZERO,
        echoed_seq: Some(3),
        other_boots: BTreeMap::from([(BootId::new("b"), Duration::from_millis(50))]),
        reports: BTreeMap::new(),
    };
    leader.step(
        START,
        0,
        NodeEvent::Contacts(ContactSnapshot {
            last_sent_seq: 5,
            peers: BTreeMap::from([(NodeId::new("n2"), contact_with_two_boots)]),
        }),
    );
    expect!["two machines have the identity of n2: both send heartbeats (boots b2 and b)"]
        .assert_eq(&leader.problem_messages().join("\n"));
}
