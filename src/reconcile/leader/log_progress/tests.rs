//! Three real nodes hear each other and share one real state. What happens if the log does not reach all of them?

use super::*;
use crate::{Config, Contact, Contacts, ProposalId};
use hafen_model::{Incarnation, LogIndex};
use hafen_state::port::{Applied, Leadership};
use hafen_state::{Admitted, Entry, FEATURE_LEVEL, JoinFacts, Membership, State};
use std::sync::Arc;

const STEP: u64 = 250;
const DAY: i64 = 24 * 3_600_000;
const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// The wall clock when a test begins, in ms.
const WALL: u64 = 1_790_000_000_000;

fn incarnation(node: usize) -> Incarnation {
    Incarnation { boot: BootId::new(format!("b{node}")), counter: 1 }
}

/// The condition of a node's TCP connections.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tcp {
    Open,
    /// Nothing gets through in either direction.
    Cut,
    /// The leader reaches the node, but the node applies nothing because its disk hangs.
    Stuck,
    /// Everything that the node sends is lost.
    Mute,
}

struct Trio {
    nodes: Vec<Node>,
    state: State,
    tcp: [Tcp; 3],
    leader: Option<usize>,
    term: u64,
    /// A node that still believes that it leads, and when a majority last answered it.
    deposed: Option<(usize, u64)>,
    ms: u64,
    /// How far each wall clock is ahead, in ms.
    clocks: [i64; 3],
    suspected: Vec<(u64, String)>,
}

impl Trio {
    fn new(clocks: [i64; 3]) -> Self {
        let mut state = State::default();
        for name in NAMES {
            state.admitted.insert(name.into(), Admitted { addresses: Vec::new(), port: 7443 });
        }
        let facts = JoinFacts {
            addresses: Vec::new(),
            port: 7443,
            version: "0".into(),
            feature_level: FEATURE_LEVEL,
            recipient: None,
        };
        let config = |node: usize| Config {
            node: NAMES[node].into(),
            incarnation: incarnation(node),
            facts: facts.clone(),
            cores: 2,
        };
        let nodes = (0..3).map(|node| Node::new(config(node), Duration::ZERO)).collect();
        let (tcp, suspected) = ([Tcp::Open; 3], Vec::new());
        let mut trio = Self { nodes, state, tcp, leader: Some(0), term: 1, deposed: None, ms: 0, clocks, suspected };
        trio.pass(10);
        assert_eq!(trio.state.feature_level, FEATURE_LEVEL);
        assert!(NAMES.iter().all(|name| trio.is(name) == Membership::Online));
        trio
    }

    fn is(&self, name: &str) -> Membership {
        self.state.nodes[name].membership
    }

    fn now(&self) -> Duration {
        Duration::from_millis(self.ms)
    }

    fn wall(&self, node: usize) -> u64 {
        (WALL + self.ms).saturating_add_signed(self.clocks[node])
    }

    fn leads(&mut self, node: usize) {
        (self.leader, self.term) = (Some(node), self.term + 1);
    }

    /// All nodes hear each other all the time.
    fn heard(&self, by: usize) -> (Contacts, Paces) {
        let others: Vec<usize> = (0..3).filter(|node| *node != by).collect();
        let about = |node: usize| (NodeId::new(NAMES[node]), (Some(incarnation(node).boot), Duration::ZERO));
        let contact = |node: usize| Contact {
            boot: incarnation(node).boot,
            age: Duration::ZERO,
            echoed: None,
            others: BTreeMap::new(),
            heard: (0..3).filter(|other| *other != node).map(about).collect(),
        };
        let pace = |node: usize| {
            let ms = |since: Option<Duration>| since.map_or(0, |since| (self.now() - since).as_millis() as u32);
            let pace = self.nodes[node].own_pace().map(|own| Pace {
                applied: own.applied,
                unled_ms: ms(own.unled_since),
                unheard_ms: ms(own.unheard_since),
                leads: own.leads,
                wall_ms: self.wall(node),
            });
            PeerPace { boot: incarnation(node).boot, age: Duration::ZERO, pace }
        };
        let peers = others.iter().map(|node| (NAMES[*node].into(), contact(*node))).collect();
        let paces = others.iter().map(|node| (NAMES[*node].into(), pace(*node))).collect();
        let answered = self.deposed.filter(|(node, _)| *node == by).map(|(_, at)| Duration::from_millis(self.ms - at));
        (Contacts { sent: 1, peers }, Paces { peers: paces, answered })
    }

    fn leadership(&self, of: usize) -> Leadership {
        let believes = self.deposed.map(|(node, _)| node).filter(|node| *node == of);
        let leader = believes.or(self.leader.filter(|_| self.tcp[of] != Tcp::Cut));
        Leadership {
            leader: leader.map(|leader| NAMES[leader].into()),
            term: self.term,
            is_self: leader == Some(of),
            voters: NAMES.map(NodeId::new).into(),
            ..Leadership::default()
        }
    }

    fn step(&mut self, node: usize, events: Vec<Event>) {
        let (now, wall) = (self.now(), self.wall(node));
        let effects = self.nodes[node].step_all(now, wall, events);
        for effect in effects {
            let Effect::Propose { id, commands, term } = effect else { continue };
            let arrives = matches!(self.tcp[node], Tcp::Open | Tcp::Stuck) && self.leader.is_some();
            if !arrives || term.is_some_and(|term| term != self.term || self.leader != Some(node)) {
                self.answer(node, id, Err(ProposeError::NoLeader));
                continue;
            }
            let index = LogIndex(self.state.index.0 + 1);
            for command in &commands {
                if let hafen_state::Command::Suspect { node, .. } = command {
                    self.suspected.push((self.ms, node.to_string()));
                }
            }
            let (answers, _) = self.state.apply(index, &Entry { at_ms: wall, commands });
            self.answer(node, id, Ok(Applied { index, answers }));
        }
    }

    fn answer(&mut self, node: usize, id: ProposalId, result: Result<Applied, ProposeError>) {
        let mut events = vec![Event::Answered { id, result }];
        if matches!(self.tcp[node], Tcp::Open | Tcp::Mute) {
            events.insert(0, Event::Committed(Arc::new(self.state.clone())));
        }
        self.step(node, events);
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds * 1_000 / STEP {
            self.ms += STEP;
            for node in 0..3 {
                let (contacts, paces) = self.heard(node);
                let mut events =
                    vec![Event::Leadership(self.leadership(node)), Event::Paces(paces), Event::Contacts(contacts)];
                if matches!(self.tcp[node], Tcp::Open | Tcp::Mute) {
                    events.insert(0, Event::Committed(Arc::new(self.state.clone())));
                }
                self.step(node, events);
            }
        }
    }

    fn told(&self, by: usize) -> Vec<String> {
        self.nodes[by].laggards().iter().map(|lag| lag.words(self.now())).collect()
    }
}

#[test]
fn a_node_that_is_heard_but_cut_from_the_log_is_lost_until_it_follows_again() {
    let mut trio = Trio::new([0; 3]);
    trio.pass(60);
    trio.tcp[1] = Tcp::Cut;
    trio.pass(8);
    assert_eq!(trio.is("n2"), Membership::Online);
    for by in [0, 2] {
        let words = "n2 is heard, but has not followed the log for 7 s: is TCP port 7443 open from n1 to n2?";
        assert_eq!(trio.told(by), [words], "by {by}");
    }
    assert!(!trio.nodes[1].is_isolated());
    trio.pass(8);
    assert_eq!(trio.is("n2"), Membership::Suspect);
    assert!(trio.nodes[1].is_isolated(), "it knows by itself that the others go on without it");
    assert!(!trio.nodes[0].is_isolated() && !trio.nodes[2].is_isolated());
    trio.pass(60);
    assert_eq!(trio.suspected.len(), 1, "{:?}", trio.suspected);
    trio.tcp[1] = Tcp::Open;
    trio.pass(2);
    assert_eq!(trio.is("n2"), Membership::Online);
    assert!(!trio.nodes[1].is_isolated());
    assert_eq!(trio.told(0), [] as [String; 0]);
}

#[test]
fn a_log_at_rest_and_a_short_cut_make_nobody_suspect() {
    let mut trio = Trio::new([0; 3]);
    trio.pass(600);
    for _ in 0..5 {
        trio.tcp[1] = Tcp::Cut;
        trio.pass(12);
        trio.tcp[1] = Tcp::Open;
        trio.pass(2);
    }
    assert_eq!(trio.suspected, []);
}

#[test]
fn a_leader_that_is_cut_off_steps_back_and_has_nobody_fenced() {
    let mut trio = Trio::new([0; 3]);
    (trio.tcp[0], trio.leader, trio.deposed) = (Tcp::Cut, None, Some((0, trio.ms)));
    trio.pass(1);
    trio.leads(1);
    trio.pass(20);
    assert!(trio.nodes[0].is_isolated());
    let names: Vec<&str> = trio.suspected.iter().map(|(_, name)| name.as_str()).collect();
    assert_eq!(names, ["n1"]);
    assert!(!trio.nodes[1].is_isolated() && !trio.nodes[2].is_isolated());
}

#[test]
fn where_nobody_follows_anybody_nobody_is_to_blame() {
    let mut trio = Trio::new([0; 3]);
    trio.state.index = LogIndex(trio.state.index.0 + 1);
    // n3 misses the last entry, and then all TCP connections fail.
    trio.tcp[2] = Tcp::Stuck;
    trio.pass(1);
    (trio.tcp, trio.leader, trio.deposed) = ([Tcp::Cut; 3], None, Some((0, trio.ms)));
    trio.pass(120);
    assert!(trio.nodes.iter().all(|node| !node.is_isolated() && node.is_unled()));
    for node in &trio.nodes {
        let words = "most voters are heard, but none of them leads: is TCP port 7443 open between them?";
        assert_eq!(node.troubles(), [words]);
    }
    (trio.tcp, trio.deposed) = ([Tcp::Open; 3], None);
    trio.leads(2);
    trio.pass(60);
    assert_eq!(trio.suspected, []);
}

#[test]
fn a_disk_may_hang_for_long_and_not_for_ever() {
    let mut trio = Trio::new([0; 3]);
    trio.tcp[2] = Tcp::Stuck;
    trio.pass(60);
    assert_eq!(trio.suspected, []);
    trio.pass(60);
    assert_eq!(trio.is("n3"), Membership::Suspect);
}

/// A firewall lets the leader in but nothing out. If a service died on this node, the node could not report it.
#[test]
fn a_node_whose_word_reaches_no_leader_is_lost() {
    let mut trio = Trio::new([0; 3]);
    trio.tcp[1] = Tcp::Mute;
    for second in 0..20 {
        let lost = Event::Answered { id: ProposalId(1_000), result: Err(ProposeError::NoLeader) };
        trio.step(1, vec![lost]);
        trio.pass(1);
        if second == 9 {
            let words = "n2 is heard, but has not reached the leader for 10 s: is TCP port 7443 open from n2 to n1?";
            assert_eq!(trio.told(0), [words]);
        }
    }
    assert_eq!(trio.is("n2"), Membership::Suspect);
}

#[test]
fn one_wrong_clock_does_not_move_the_agreed_time() {
    let mut trio = Trio::new([0, 30 * DAY, 0]);
    let ahead = |trio: &Trio| trio.state.now_ms as i64 - (WALL + trio.ms) as i64;
    assert!(ahead(&trio).abs() < 60_000, "{}", ahead(&trio));
    trio.leads(1);
    trio.pass(90);
    assert_eq!(trio.state.leader.as_ref().map(|leader| leader.node.as_str()), Some("n2"));
    assert!(ahead(&trio).abs() < 60_000, "{}", ahead(&trio));
    // The time of most clocks counts. All clocks may be far ahead of the agreed time because the cluster was off for
    // long, or because they were corrected.
    trio.clocks = [40 * DAY, 30 * DAY, 0];
    trio.leads(0);
    trio.pass(1);
    assert!((ahead(&trio) - 30 * DAY).abs() < 60_000, "{}", ahead(&trio));
}

/// The clocks of the other nodes are read once. After that they advance with this node's monotonic clock.
#[test]
fn a_jump_of_the_own_clock_moves_no_reading_of_the_others() {
    let mut trio = Trio::new([0; 3]);
    trio.ms += STEP;
    let (now, wall) = (trio.now(), trio.wall(0));
    for jumped in [wall + DAY as u64, wall - DAY as u64] {
        _ = trio.nodes[0].step_all(now, jumped, Vec::new());
        assert_eq!(trio.nodes[0].wall_of_most(), Some(wall));
    }
}

#[test]
fn whose_clock_is_off_is_said_by_everybody() {
    let mut trio = Trio::new([0, 2_000, -30 * DAY]);
    trio.pass(1);
    for node in &trio.nodes {
        let words = format!("the clock of n3 is 30 days behind those of the others; {TIMEDATECTL}");
        assert_eq!(node.clocks_off(), [words]);
    }
    trio.clocks = [0, 59_000, 0];
    trio.pass(1);
    assert_eq!(trio.nodes[0].clocks_off(), [] as [String; 0]);
}

#[test]
fn more_than_half_have_to_have_reached_it() {
    let most = |each: &[Option<u64>]| reached_by_most(each.iter().copied());
    assert_eq!(most(&[Some(9), Some(5), Some(7)]), Some(7));
    assert_eq!(most(&[Some(9), Some(5), None]), Some(5));
    assert_eq!(most(&[Some(9), None, None]), None);
    assert_eq!(most(&[Some(9), Some(5)]), Some(5));
    assert_eq!(most(&[Some(9), Some(8), Some(7), Some(1)]), Some(7));
    assert_eq!(most(&[Some(3)]), Some(3));
    assert_eq!(most(&[]), None);
}
