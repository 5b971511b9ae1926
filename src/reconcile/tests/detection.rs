//! Tests a node while a commit changes the times of failure detection.

use crate::log_progress::PeerProgress;
use crate::tests::support::{fresh_contact, node_config, state_with_target};
use crate::*;
use hafen_heartbeat::datagram::ReportedLogProgress;
use hafen_model::FailureDetection;
use hafen_state::testing::{self, TestCluster};

const SLOW: FailureDetection =
    FailureDetection { heartbeat: Duration::from_secs(2), suspect_after: Duration::from_secs(8) };
const STEP: Duration = Duration::from_millis(100);

/// n1, one of three voters.
struct DetectionFixture {
    node: Node,
    cluster: TestCluster,
    now: Duration,
}

impl DetectionFixture {
    fn new(detection: FailureDetection) -> Self {
        let now = Duration::from_secs(1000);
        let node = Node::new(node_config("n1", testing::incarnation("n1")), now);
        let mut fixture = Self { node, cluster: TestCluster::new(&["n1", "n2", "n3"]), now };
        let voters = ["n1", "n2", "n3"].map(NodeId::new).into();
        let leadership = Leadership { voters, leader: Some("n2".into()), ..Leadership::default() };
        fixture.node.step(now, 0, NodeEvent::Leadership(leadership));
        fixture.commit(detection);
        fixture.advance(Duration::from_secs(20), Duration::ZERO);
        fixture
    }

    fn commit(&mut self, detection: FailureDetection) {
        self.cluster.spec.cluster.detection = detection;
        self.cluster.state.index.0 += 1;
        self.node.step(self.now, 0, NodeEvent::Committed(Arc::new(state_with_target(&self.cluster))));
    }

    fn hear_that_n3_has_applied(&mut self, applied_index: u64) {
        let progress = Some(ReportedLogProgress { applied_index, ..ReportedLogProgress::default() });
        let peer = PeerProgress { boot: testing::incarnation("n3").boot, age: Duration::ZERO, progress };
        let snapshot = ProgressSnapshot { peers: [("n3".into(), peer)].into(), majority_ack_age: None };
        self.node.step(self.now, 0, NodeEvent::LogProgress(snapshot));
    }

    /// Lets time pass, in which the last heartbeat of each peer is always `age` old.
    fn advance(&mut self, duration: Duration, age: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now += STEP;
            let last_sent_seq = self.node.context().contacts.last_sent_seq + 1;
            let mut peers = BTreeMap::new();
            for peer in ["n2", "n3"] {
                let contact = fresh_contact(testing::incarnation(peer).boot, Some(last_sent_seq));
                peers.insert(peer.into(), PeerContact { age, ..contact });
            }
            self.node.step(self.now, 0, NodeEvent::Contacts(ContactSnapshot { last_sent_seq, peers }));
        }
    }
}

#[test]
fn a_shorter_timeout_applies_only_after_the_previous_one() {
    let mut fixture = DetectionFixture::new(SLOW);
    fixture.commit(FailureDetection::DEFAULT);
    fixture.commit(FailureDetection::FAST);
    assert_eq!(fixture.node.heartbeat_timing().heartbeat, FailureDetection::FAST.heartbeat);
    fixture.advance(SLOW.suspect_after - STEP, SLOW.heartbeat);
    assert!(!fixture.node.is_isolated());
    fixture.advance(Duration::from_secs(1), SLOW.heartbeat);
    assert!(fixture.node.is_isolated());
}

#[test]
fn heartbeats_slow_down_only_after_the_peers_had_time_to_apply_the_commit() {
    let mut fixture = DetectionFixture::new(FailureDetection::FAST);
    fixture.commit(SLOW);
    fixture.advance(SLOW.suspect_after - STEP, Duration::ZERO);
    assert_eq!(fixture.node.heartbeat_timing().heartbeat, FailureDetection::FAST.heartbeat);
    fixture.advance(STEP, Duration::ZERO);
    assert_eq!(fixture.node.heartbeat_timing(), SLOW);
}

#[test]
fn the_pause_that_counts_as_a_stall_follows_the_detection_times() {
    for (detection, pause_ms, is_stall) in [
        (FailureDetection::FAST, 500, false),
        (FailureDetection::FAST, 600, true),
        (FailureDetection::DEFAULT, 900, false),
        (FailureDetection::DEFAULT, 950, true),
        (SLOW, 950, true),
    ] {
        let mut fixture = DetectionFixture::new(detection);
        fixture.node.step(fixture.now + Duration::from_millis(pause_ms), 0, NodeEvent::Tick);
        assert_eq!(
            fixture.node.context().heartbeat_seq_after_stall.is_some(),
            is_stall,
            "{detection:?}, {pause_ms} ms"
        );
    }
}

#[test]
fn both_settings_apply_for_as_long_as_an_online_peer_lacks_the_commit() {
    let both = FailureDetection { heartbeat: FailureDetection::FAST.heartbeat, suspect_after: SLOW.suspect_after };
    for (previous, next) in [(SLOW, FailureDetection::FAST), (FailureDetection::FAST, SLOW)] {
        let mut fixture = DetectionFixture::new(previous);
        fixture.commit(next);
        let index = fixture.node.context().state.index.0;
        fixture.hear_that_n3_has_applied(index - 1);
        fixture.advance(SLOW.suspect_after * 3, Duration::ZERO);
        assert_eq!(fixture.node.heartbeat_timing(), both);
        fixture.hear_that_n3_has_applied(index);
        assert_eq!(fixture.node.heartbeat_timing(), next);
    }
}

#[test]
fn an_unsent_heartbeat_is_later_than_all_that_fit_between_two_polls() {
    for (heartbeat_ms, offset) in [(20, 46), (100, 10), (500, 3)] {
        let detection =
            FailureDetection { heartbeat: Duration::from_millis(heartbeat_ms), ..FailureDetection::DEFAULT };
        let fixture = DetectionFixture::new(detection);
        let context = fixture.node.context();
        assert_eq!(context.unsent_heartbeat_seq() - context.contacts.last_sent_seq, offset, "{heartbeat_ms} ms");
    }
}
