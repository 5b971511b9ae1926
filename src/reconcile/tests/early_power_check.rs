//! Tests when the leader reads the power of a silent node, and when an "off" makes that node suspect.

use crate::tests::support::{fresh_contact, node_config, proposed_commands, state_with_target};
use crate::*;
use hafen_model::LogIndex;
use hafen_state::port::Applied;
use hafen_state::testing::{TestCluster, incarnation};
use hafen_state::{Command, Entry, STORAGE_FORMAT_3_FEATURE_LEVEL};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// n1 leads n2 and n3, and has read their power as on.
struct LeaderFixture {
    node: Node,
    state: State,
    now: Duration,
}

impl LeaderFixture {
    fn new() -> Self {
        let now = Duration::from_secs(1000);
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL;
        let node = Node::new(node_config("n1", incarnation("n1")), now);
        let mut fixture = Self { node, state: state_with_target(&cluster), now };
        fixture.step(NodeEvent::Committed(Arc::new(fixture.state.clone())));
        let voters = ["n1", "n2", "n3"].map(NodeId::new).into();
        let leadership =
            Leadership { voters, leader: Some("n1".into()), is_self: true, term: 1, ..Leadership::default() };
        fixture.step(NodeEvent::Leadership(leadership));
        fixture.run_without_faults(Duration::from_secs(20));
        fixture
    }

    fn run_without_faults(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now += HEARTBEAT_INTERVAL;
            for effect in self.hear(0, 0, 0) {
                if let Effect::CheckDevice { name, .. } = effect {
                    self.step(NodeEvent::DeviceChecked { device: name, reading: PowerReading::On });
                }
            }
        }
    }

    /// n2 is silent for `silence_ms`. The last heartbeat of n3 is `report_age_ms` old, and says that n3 had not heard
    /// n2 for `reported_silence_ms` then.
    fn hear(&mut self, silence_ms: u64, report_age_ms: u64, reported_silence_ms: u64) -> Vec<Effect> {
        let last_sent_seq = self.node.context().contacts.last_sent_seq + 1;
        let mut n2 = fresh_contact(incarnation("n2").boot, Some(last_sent_seq - 1));
        n2.age = Duration::from_millis(silence_ms);
        if silence_ms > 0 {
            n2.echoed_seq = None;
        }
        let mut n3 = fresh_contact(incarnation("n3").boot, Some(last_sent_seq - 1));
        n3.age = Duration::from_millis(report_age_ms);
        n3.reports.insert("n2".into(), (Some(n2.boot.clone()), n3.age + Duration::from_millis(reported_silence_ms)));
        let peers = [("n2".into(), n2), ("n3".into(), n3)].into();
        self.step(NodeEvent::Contacts(ContactSnapshot { last_sent_seq, peers }))
    }

    /// Whether the leader begins to read the power of n2 when all nodes have missed it for `silence_ms`.
    fn starts_check_after(&mut self, silence_ms: u64) -> bool {
        has_check(&self.hear(silence_ms, 0, silence_ms))
    }

    fn finish_check(&mut self, reading: PowerReading) -> Vec<Effect> {
        self.step(NodeEvent::DeviceChecked { device: "pdu-n2".into(), reading })
    }

    /// Passes an event to the leader, and commits all that it proposes. Returns the effects of all these steps.
    fn step(&mut self, event: NodeEvent) -> Vec<Effect> {
        let mut all_effects = Vec::new();
        let mut events = vec![event];
        while !events.is_empty() {
            for effect in self.node.step_all(self.now, 0, std::mem::take(&mut events)) {
                if let Effect::Propose { id, commands, .. } = &effect {
                    let index = LogIndex(self.state.index.0 + 1);
                    let (answers, _) = self.state.apply(index, &Entry { at_ms: 0, commands: commands.clone() });
                    events.push(NodeEvent::Committed(Arc::new(self.state.clone())));
                    events.push(NodeEvent::ProposalAnswered { id: *id, result: Ok(Applied { index, answers }) });
                }
                all_effects.push(effect);
            }
        }
        all_effects
    }
}

fn has_check(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| matches!(effect, Effect::CheckDevice { .. }))
}

fn has_suspicion(effects: &[Effect]) -> bool {
    proposed_commands(effects).iter().any(|command| matches!(command, Command::Suspect { .. }))
}

#[test]
fn the_power_is_read_after_one_missing_heartbeat_and_once_more_after_two() {
    let mut fixture = LeaderFixture::new();
    assert!(!fixture.starts_check_after(125));
    assert!(fixture.starts_check_after(126));
    assert!(!has_check(&fixture.finish_check(PowerReading::On)));
    assert!(!fixture.starts_check_after(250));
    assert!(fixture.starts_check_after(251));
    assert!(!has_check(&fixture.finish_check(PowerReading::On)));
    assert!(!fixture.starts_check_after(900));
}

#[test]
fn a_slow_first_check_is_repeated_only_if_it_reads_on() {
    for (reading, is_repeated) in [(PowerReading::On, true), (PowerReading::Off, false)] {
        let mut fixture = LeaderFixture::new();
        assert!(fixture.starts_check_after(126));
        assert!(!fixture.starts_check_after(400));
        let effects = fixture.finish_check(reading);
        assert_eq!(has_check(&effects), is_repeated);
        assert_eq!(has_suspicion(&effects), !is_repeated);
    }
}

#[test]
fn single_missing_heartbeats_cause_one_check_in_ten_minutes() {
    let mut fixture = LeaderFixture::new();
    assert!(fixture.starts_check_after(126));
    fixture.finish_check(PowerReading::On);
    fixture.run_without_faults(Duration::from_secs(599));
    assert!(!fixture.starts_check_after(250));
    assert!(fixture.starts_check_after(251), "two missing heartbeats always cause a check");
    fixture.finish_check(PowerReading::On);
    fixture.run_without_faults(Duration::from_secs(1));
    assert!(fixture.starts_check_after(126));
}

#[test]
fn an_off_reading_counts_only_if_another_voter_has_missed_a_heartbeat_too() {
    for (report_age_ms, reported_silence_ms, is_suspect) in
        [(0, 126, true), (200, 126, true), (0, 125, false), (200, 100, false), (201, 126, false)]
    {
        let mut fixture = LeaderFixture::new();
        assert!(has_check(&fixture.hear(400, report_age_ms, reported_silence_ms)));
        let effects = fixture.finish_check(PowerReading::Off);
        assert_eq!(has_suspicion(&effects), is_suspect, "{report_age_ms} ms, {reported_silence_ms} ms");
    }
}

#[test]
fn an_off_reading_does_not_count_if_the_node_was_heard_meanwhile() {
    let mut fixture = LeaderFixture::new();
    assert!(fixture.starts_check_after(126));
    fixture.run_without_faults(HEARTBEAT_INTERVAL);
    assert!(!fixture.starts_check_after(300));
    assert!(!has_suspicion(&fixture.finish_check(PowerReading::Off)));
}
