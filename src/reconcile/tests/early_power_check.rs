//! Tests when the leader reads the power of a silent node, and when an "off" makes that node suspect.

use crate::tests::support::{fresh_contact, node_config, proposed_commands, state_with_target};
use crate::*;
use hafen_model::LogIndex;
use hafen_state::port::Applied;
use hafen_state::testing::{TestCluster, incarnation};
use hafen_state::{Command, Entry, Feature};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// n1 leads n2 and n3, and has read their power as on.
struct LeaderFixture {
    node: Node,
    state: State,
    now: Duration,
    /// How long a device takes for a periodic check.
    check_duration: Duration,
}

impl LeaderFixture {
    fn new() -> Self {
        Self::with_check_duration(Duration::ZERO)
    }

    fn with_check_duration(check_duration: Duration) -> Self {
        let mut fixture = Self { check_duration, ..Self::just_started() };
        fixture.apply_log_and_lead();
        fixture.run_without_faults(Duration::from_secs(20));
        fixture
    }

    fn just_started() -> Self {
        let now = Duration::from_secs(1000);
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.state.feature_level = Feature::DistrustedDevices.level();
        let node = Node::new(node_config("n1", incarnation("n1")), now);
        Self { node, state: state_with_target(&cluster), now, check_duration: Duration::ZERO }
    }

    fn apply_log_and_lead(&mut self) -> Vec<Effect> {
        self.step(NodeEvent::Committed(Arc::new(self.state.clone())));
        self.lead(&["n1", "n2", "n3"])
    }

    fn lead(&mut self, voters: &[&str]) -> Vec<Effect> {
        let voters = voters.iter().copied().map(NodeId::new).collect();
        let leader = Some("n1".into());
        self.step(NodeEvent::Leadership(Leadership { voters, leader, is_self: true, term: 1, ..Leadership::default() }))
    }

    fn run_without_faults(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now += HEARTBEAT_INTERVAL;
            for effect in self.hear(0, 0, 0) {
                if let Effect::CheckDevice { name, .. } = effect {
                    self.now += self.check_duration;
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
fn a_device_is_asked_only_if_it_is_fast_enough() {
    for (silence_ms, check_duration_ms, is_asked) in
        [(150, 100, true), (150, 101, false), (300, 800, true), (300, 801, false)]
    {
        let mut fixture = LeaderFixture::with_check_duration(Duration::from_millis(check_duration_ms));
        assert_eq!(fixture.starts_check_after(silence_ms), is_asked, "{silence_ms} ms, {check_duration_ms} ms");
    }
}

#[test]
fn one_of_two_voters_does_not_read_the_power_of_the_other() {
    for (voters, is_asked) in [(&["n1", "n2"][..], false), (&["n1"][..], true)] {
        let mut fixture = LeaderFixture::new();
        fixture.lead(voters);
        assert_eq!(fixture.starts_check_after(300), is_asked, "{voters:?}");
    }
}

#[test]
fn an_early_check_does_not_put_off_the_periodic_one() {
    let mut fixture = LeaderFixture::new();
    fixture.run_without_faults(Duration::from_secs(300));
    assert!(fixture.starts_check_after(126));
    fixture.finish_check(PowerReading::On);
    let finished_check_count = fixture.node.finished_device_check_count();
    fixture.run_without_faults(Duration::from_secs(300));
    assert_eq!(fixture.node.finished_device_check_count(), finished_check_count + 2, "one for each device");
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

#[test]
fn after_a_cold_start_the_power_of_a_missing_node_is_read_at_once() {
    let mut fixture = LeaderFixture::just_started();
    for _ in 0..100 {
        fixture.now += HEARTBEAT_INTERVAL;
        fixture.node.step(fixture.now, 0, NodeEvent::Tick);
    }
    assert!(has_check(&fixture.apply_log_and_lead()));
    assert!(!has_check(&fixture.finish_check(PowerReading::On)), "a node that boots is not asked about again");
}
