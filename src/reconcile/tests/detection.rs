//! Tests a node while a commit changes the times of failure detection.

use crate::tests::support::{fresh_contact, node_config, state_with_target};
use crate::*;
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
