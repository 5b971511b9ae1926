//! Tests what happens if the log does not reach every node. Three `Node`s receive each other's heartbeats and share one
//! `State`.

use crate::tests::support::{fresh_contact, node_config};
use expect_test::expect;

use super::*;
use crate::{ContactSnapshot, Effect, Node, NodeEvent, PeerContact, ProposalId};
use hafen_model::{Incarnation, LogIndex};
use hafen_state::port::{Applied, Leadership};
use hafen_state::{AdmittedNode, Entry, FEATURE_LEVEL, Membership, State};
use std::sync::Arc;

const STEP_MS: u64 = 250;
const DAY_MS: i64 = 24 * 3_600_000;
const NODE_NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// The wall clock when a test begins, in ms.
const START_WALL_MS: u64 = 1_790_000_000_000;

fn incarnation(node: usize) -> Incarnation {
    Incarnation { boot: BootId::new(format!("b{node}")), counter: 1 }
}

/// The contact with a node whose heartbeat has just arrived, and that hears all other nodes.
fn contact_with(node: usize) -> PeerContact {
    let mut contact = fresh_contact(incarnation(node).boot, None);
    for other_node in (0..3).filter(|other_node| *other_node != node) {
        contact.reports.insert(NODE_NAMES[other_node].into(), (Some(incarnation(other_node).boot), Duration::ZERO));
    }
    contact
}

/// The condition of a node's TCP connections.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TcpCondition {
    Open,
    /// Nothing gets through in either direction.
    Cut,
    /// The leader reaches the node, but the node applies nothing because its disk hangs.
    DiskStuck,
    /// Everything that the node sends is lost.
    OutboundLost,
}

struct ThreeNodeCluster {
    nodes: Vec<Node>,
    state: State,
    tcp_conditions: [TcpCondition; 3],
    leader: Option<usize>,
    term: u64,
    /// A node that still believes that it leads, and when a majority last answered it.
    deposed_leader: Option<(usize, u64)>,
    now_ms: u64,
    /// How far each wall clock is ahead, in ms.
    clock_offsets_ms: [i64; 3],
    /// The time in ms and the node of each `Suspect` command.
    suspicions: Vec<(u64, String)>,
}

impl ThreeNodeCluster {
    fn new(clock_offsets_ms: [i64; 3]) -> Self {
        let mut state = State::default();
        for name in NODE_NAMES {
            state.admitted.insert(name.into(), AdmittedNode { addresses: Vec::new(), port: 7443 });
        }
        let nodes =
            (0..3).map(|node| Node::new(node_config(NODE_NAMES[node], incarnation(node)), Duration::ZERO)).collect();
        let mut cluster = Self {
            nodes,
            state,
            tcp_conditions: [TcpCondition::Open; 3],
            leader: Some(0),
            term: 1,
            deposed_leader: None,
            now_ms: 0,
            clock_offsets_ms,
            suspicions: Vec::new(),
        };
        cluster.advance_seconds(10);
        assert_eq!(cluster.state.feature_level, FEATURE_LEVEL);
        assert!(NODE_NAMES.iter().all(|name| cluster.membership(name) == Membership::Online));
        cluster
    }

    fn membership(&self, name: &str) -> Membership {
        self.state.nodes[name].membership
    }

    fn now(&self) -> Duration {
        Duration::from_millis(self.now_ms)
    }

    fn wall_ms(&self, node: usize) -> u64 {
        (START_WALL_MS + self.now_ms).saturating_add_signed(self.clock_offsets_ms[node])
    }

    fn elect(&mut self, node: usize) {
        self.leader = Some(node);
        self.term += 1;
    }

    /// The heartbeat snapshots of the node `observer`. In these tests, every heartbeat arrives at once.
    fn heartbeat_snapshots(&self, observer: usize) -> (ContactSnapshot, ProgressSnapshot) {
        let peer_indexes: Vec<usize> = (0..3).filter(|node| *node != observer).collect();
        let peers = peer_indexes.iter().map(|node| (NODE_NAMES[*node].into(), contact_with(*node))).collect();
        let progress = peer_indexes.iter().map(|node| (NODE_NAMES[*node].into(), self.peer_progress(*node))).collect();
        let majority_ack_age = self
            .deposed_leader
            .filter(|(node, _)| *node == observer)
            .map(|(_, at)| Duration::from_millis(self.now_ms - at));
        (ContactSnapshot { last_sent_seq: 1, peers }, ProgressSnapshot { peers: progress, majority_ack_age })
    }

    /// What the newest heartbeat of a node says about its progress in the log.
    fn peer_progress(&self, node: usize) -> PeerProgress {
        let progress = self.nodes[node].own_log_progress().map(|own_progress| ReportedLogProgress {
            applied_index: own_progress.applied_index,
            leaderless_ms: self.elapsed_ms(own_progress.leaderless_since),
            proposals_stalled_ms: self.elapsed_ms(own_progress.proposals_stalled_since),
            is_leader: own_progress.is_leader,
            wall_ms: self.wall_ms(node),
        });
        PeerProgress { boot: incarnation(node).boot, age: Duration::ZERO, progress }
    }

    fn elapsed_ms(&self, since: Option<Duration>) -> u32 {
        since.map_or(0, |since| (self.now() - since).as_millis() as u32)
    }

    /// How far the cluster's agreed time is ahead of the true time.
    fn agreed_time_offset_ms(&self) -> i64 {
        self.state.now_ms as i64 - (START_WALL_MS + self.now_ms) as i64
    }

    fn leadership(&self, node_index: usize) -> Leadership {
        let leader = if self.deposed_leader.is_some_and(|(node, _)| node == node_index) {
            Some(node_index)
        } else if self.tcp_conditions[node_index] == TcpCondition::Cut {
            None
        } else {
            self.leader
        };
        Leadership {
            leader: leader.map(|leader| NODE_NAMES[leader].into()),
            term: self.term,
            is_self: leader == Some(node_index),
            voters: NODE_NAMES.map(NodeId::new).into(),
            ..Leadership::default()
        }
    }

    fn step(&mut self, node: usize, events: Vec<NodeEvent>) {
        let now = self.now();
        let wall_ms = self.wall_ms(node);
        let effects = self.nodes[node].step_all(now, wall_ms, events);
        for effect in effects {
            let Effect::Propose { id, commands, term } = effect else { continue };
            let does_proposal_arrive =
                matches!(self.tcp_conditions[node], TcpCondition::Open | TcpCondition::DiskStuck)
                    && self.leader.is_some();
            if !does_proposal_arrive || term.is_some_and(|term| term != self.term || self.leader != Some(node)) {
                self.deliver_answer(node, id, Err(ProposeError::NoLeader));
                continue;
            }
            let index = LogIndex(self.state.index.0 + 1);
            for command in &commands {
                if let hafen_state::Command::Suspect { node, .. } = command {
                    self.suspicions.push((self.now_ms, node.to_string()));
                }
            }
            let (answers, _) = self.state.apply(index, &Entry { at_ms: wall_ms, commands });
            self.deliver_answer(node, id, Ok(Applied { index, answers }));
        }
    }

    fn deliver_answer(&mut self, node: usize, id: ProposalId, result: Result<Applied, ProposeError>) {
        let mut events = vec![NodeEvent::ProposalAnswered { id, result }];
        if matches!(self.tcp_conditions[node], TcpCondition::Open | TcpCondition::OutboundLost) {
            events.insert(0, NodeEvent::Committed(Arc::new(self.state.clone())));
        }
        self.step(node, events);
    }

    fn advance_seconds(&mut self, seconds: u64) {
        for _ in 0..seconds * 1_000 / STEP_MS {
            self.now_ms += STEP_MS;
            for node in 0..3 {
                let (contacts, progress) = self.heartbeat_snapshots(node);
                let mut events = vec![
                    NodeEvent::Leadership(self.leadership(node)),
                    NodeEvent::LogProgress(progress),
                    NodeEvent::Contacts(contacts),
                ];
                if matches!(self.tcp_conditions[node], TcpCondition::Open | TcpCondition::OutboundLost) {
                    events.insert(0, NodeEvent::Committed(Arc::new(self.state.clone())));
                }
                self.step(node, events);
            }
        }
    }

    fn lag_messages(&self, observer: usize) -> Vec<String> {
        let describe = |lag: &LogLag| {
            format!("{} (port {} from {} to {})", lag.status_message(self.now()), lag.port, lag.from_node, lag.to_node)
        };
        self.nodes[observer].nodes_lagging_behind_log().iter().map(describe).collect()
    }
}

#[test]
fn a_node_that_is_heard_but_cut_from_the_log_is_lost_until_it_follows_again() {
    let mut cluster = ThreeNodeCluster::new([0; 3]);
    cluster.advance_seconds(60);
    cluster.tcp_conditions[1] = TcpCondition::Cut;
    cluster.advance_seconds(8);
    assert_eq!(cluster.membership("n2"), Membership::Online);
    for observer in [0, 2] {
        expect!["n2 sends heartbeats, but has not kept up with the cluster log for 7 s (port 7443 from n1 to n2)"]
            .assert_eq(&cluster.lag_messages(observer).join("\n"));
    }
    assert!(!cluster.nodes[1].is_isolated());
    cluster.advance_seconds(8);
    assert_eq!(cluster.membership("n2"), Membership::Suspect);
    assert!(cluster.nodes[1].is_isolated(), "the node itself notices that it counts as lost");
    assert!(!cluster.nodes[0].is_isolated() && !cluster.nodes[2].is_isolated());
    cluster.advance_seconds(60);
    assert_eq!(cluster.suspicions.len(), 1, "{:?}", cluster.suspicions);
    cluster.tcp_conditions[1] = TcpCondition::Open;
    cluster.advance_seconds(2);
    assert_eq!(cluster.membership("n2"), Membership::Online);
    assert!(!cluster.nodes[1].is_isolated());
    assert_eq!(cluster.lag_messages(0), [] as [String; 0]);
}

#[test]
fn idle_log_and_short_outages_make_nobody_suspect() {
    let mut cluster = ThreeNodeCluster::new([0; 3]);
    cluster.advance_seconds(600);
    for _ in 0..5 {
        cluster.tcp_conditions[1] = TcpCondition::Cut;
        cluster.advance_seconds(12);
        cluster.tcp_conditions[1] = TcpCondition::Open;
        cluster.advance_seconds(2);
    }
    assert_eq!(cluster.suspicions, []);
}

#[test]
fn cut_off_leader_steps_down_and_suspects_nobody() {
    let mut cluster = ThreeNodeCluster::new([0; 3]);
    cluster.tcp_conditions[0] = TcpCondition::Cut;
    cluster.leader = None;
    cluster.deposed_leader = Some((0, cluster.now_ms));
    cluster.advance_seconds(1);
    cluster.elect(1);
    cluster.advance_seconds(20);
    assert!(cluster.nodes[0].is_isolated());
    let names: Vec<&str> = cluster.suspicions.iter().map(|(_, name)| name.as_str()).collect();
    assert_eq!(names, ["n1"]);
    assert!(!cluster.nodes[1].is_isolated() && !cluster.nodes[2].is_isolated());
}

#[test]
fn nobody_is_suspected_while_no_majority_follows_a_leader() {
    let mut cluster = ThreeNodeCluster::new([0; 3]);
    cluster.state.index = LogIndex(cluster.state.index.0 + 1);
    // n3 misses the last entry, and then all TCP connections fail.
    cluster.tcp_conditions[2] = TcpCondition::DiskStuck;
    cluster.advance_seconds(1);
    cluster.tcp_conditions = [TcpCondition::Cut; 3];
    cluster.leader = None;
    cluster.deposed_leader = Some((0, cluster.now_ms));
    cluster.advance_seconds(120);
    assert!(cluster.nodes.iter().all(|node| !node.is_isolated() && node.is_leaderless()));
    cluster.tcp_conditions = [TcpCondition::Open; 3];
    cluster.deposed_leader = None;
    cluster.elect(2);
    cluster.advance_seconds(60);
    assert_eq!(cluster.suspicions, []);
}

#[test]
fn node_with_a_stuck_disk_is_suspected_only_after_a_long_time() {
    let mut cluster = ThreeNodeCluster::new([0; 3]);
    cluster.tcp_conditions[2] = TcpCondition::DiskStuck;
    cluster.advance_seconds(60);
    assert_eq!(cluster.suspicions, []);
    cluster.advance_seconds(60);
    assert_eq!(cluster.membership("n3"), Membership::Suspect);
}

/// A firewall lets the leader's requests in, but blocks the node's own. If a service died on this node, the node could
/// not report it.
#[test]
fn node_whose_proposals_reach_no_leader_is_lost() {
    let mut cluster = ThreeNodeCluster::new([0; 3]);
    cluster.tcp_conditions[1] = TcpCondition::OutboundLost;
    for second in 0..20 {
        let no_leader_answer =
            NodeEvent::ProposalAnswered { id: ProposalId(1_000), result: Err(ProposeError::NoLeader) };
        cluster.step(1, vec![no_leader_answer]);
        cluster.advance_seconds(1);
        if second == 9 {
            expect!["n2 sends heartbeats, but has not reached the leader for 10 s (port 7443 from n2 to n1)"]
                .assert_eq(&cluster.lag_messages(0).join("\n"));
        }
    }
    assert_eq!(cluster.membership("n2"), Membership::Suspect);
}

#[test]
fn one_wrong_clock_does_not_move_the_agreed_time() {
    let mut cluster = ThreeNodeCluster::new([0, 30 * DAY_MS, 0]);
    assert!(cluster.agreed_time_offset_ms().abs() < 60_000, "{}", cluster.agreed_time_offset_ms());
    cluster.elect(1);
    cluster.advance_seconds(90);
    assert_eq!(cluster.state.leader.as_ref().map(|leader| leader.node.as_str()), Some("n2"));
    assert!(cluster.agreed_time_offset_ms().abs() < 60_000, "{}", cluster.agreed_time_offset_ms());
    // The agreed time follows the majority of the clocks, even if they are far ahead of it. That happens if the cluster
    // was off for a long time, or if the clocks were corrected.
    cluster.clock_offsets_ms = [40 * DAY_MS, 30 * DAY_MS, 0];
    cluster.elect(0);
    cluster.advance_seconds(1);
    assert!((cluster.agreed_time_offset_ms() - 30 * DAY_MS).abs() < 60_000, "{}", cluster.agreed_time_offset_ms());
}

/// The clocks of the other nodes are read once. After that they advance with this node's monotonic clock.
#[test]
fn a_jump_of_the_own_clock_moves_no_reading_of_the_others() {
    let mut cluster = ThreeNodeCluster::new([0; 3]);
    cluster.now_ms += STEP_MS;
    let now = cluster.now();
    let wall_ms = cluster.wall_ms(0);
    for jumped_wall_ms in [wall_ms + DAY_MS as u64, wall_ms - DAY_MS as u64] {
        _ = cluster.nodes[0].step_all(now, jumped_wall_ms, Vec::new());
        let node = &cluster.nodes[0];
        assert_eq!(node.log_progress().majority_wall_ms(node.context()), Some(wall_ms));
    }
}

#[test]
fn every_node_reports_the_skewed_clock() {
    let mut cluster = ThreeNodeCluster::new([0, 2_000, -30 * DAY_MS]);
    cluster.advance_seconds(1);
    for node in &cluster.nodes {
        expect![[
            r#"the clock of n3 is 30 days behind the other nodes; check the time synchronization with `timedatectl`"#
        ]]
        .assert_eq(&node.clock_skew_messages().join("\n"));
    }
    cluster.clock_offsets_ms = [0, 59_000, 0];
    cluster.advance_seconds(1);
    assert_eq!(cluster.nodes[0].clock_skew_messages(), [] as [String; 0]);
}
