//! A node without a quorum: restarts in place, stops, and what happens when the quorum is back.

use super::restarts::facts;
use crate::*;
use hafen_model::{ActionKind, BootId, Digest, ExecStatus, LogIndex, OpName, QuorumLoss, Revision, Role};
use hafen_state::port::ProposeError;
use hafen_state::testing::{self, World, key};
use hafen_state::{Membership, Phase, Target};

const BEGAN: Duration = Duration::from_secs(1000);
const MONITORED: Duration = Duration::from_secs(60);

/// n1, one of three voters, runs `log`. It hears no other node until [`Lone::meets_the_others`].
struct Lone {
    node: Node,
    state: State,
    now: Duration,
    heard: bool,
    /// Operations that agents were asked for and that have not ended.
    asked: Vec<(OpId, ActionKind)>,
    /// Proposals without an answer.
    proposed: Vec<ProposalId>,
    /// All commands that the node has proposed.
    said: Vec<Command>,
}

impl Lone {
    fn new() -> Self {
        Self::of(|w| {
            w.runs(&["log@n1"]);
        })
    }

    /// `claimed` says what the node runs.
    fn of(claimed: impl FnOnce(&mut World)) -> Self {
        let mut w = World::new(&["n1", "n2", "n3"]);
        let log = w.resources(&["log"]).resource("log");
        log.quorum_loss = QuorumLoss::Freeze;
        log.operations.entry(OpName::Monitor).and_modify(|monitor| monitor.interval = MONITORED);
        claimed(w.probe_all());
        let mut state = w.state.clone();
        state.specs.insert(Digest::default(), Arc::new(w.spec.clone()));
        let revision = Revision::new("a".repeat(40));
        let (spec, by) = (Digest::default(), "ann".into());
        state.target = Some(Target { revision, spec, accepted_at: state.index, accepted_ms: 0, by });
        let config = Config { node: "n1".into(), incarnation: testing::incarnation("n1"), facts: facts(), cores: 2 };
        let node = Node::new(config, BEGAN);
        let (asked, proposed, said) = (Vec::new(), Vec::new(), Vec::new());
        let mut lone = Self { node, state: state.clone(), now: BEGAN, heard: false, asked, proposed, said };
        let voters = ["n1", "n2", "n3"].map(NodeId::new).into();
        lone.step(Event::Leadership(Leadership { voters, ..Leadership::default() }));
        lone.step(Event::Committed(Arc::new(state)));
        lone
    }

    /// Like [`Lone::of`], but `log` can migrate live.
    fn with_guest(claimed: impl FnOnce(&mut World)) -> Self {
        Self::of(|w| {
            w.state.feature_level = hafen_state::FEATURE_LEVEL;
            w.resource("log").migratable = true;
            claimed(w);
        })
    }

    fn finds_a_leader(&mut self) {
        let voters = ["n1", "n2", "n3"].map(NodeId::new).into();
        self.step(Event::Leadership(Leadership { voters, leader: Some("n2".into()), ..Leadership::default() }));
    }

    fn step(&mut self, event: Event) {
        for effect in self.node.step(self.now, 0, event) {
            match effect {
                Effect::Run { op, request } => self.asked.push((op, request.kind)),
                Effect::Propose { id, commands, .. } => {
                    self.proposed.push(id);
                    self.said.extend(commands);
                }
                _ => {}
            }
        }
    }

    /// Lets time pass. Other nodes are heard or not, as set before.
    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            self.now += Duration::from_millis(100);
            let sent = self.node.contacts.sent + 1;
            let contact = |node: &str| {
                let boot = BootId::new(format!("boot-{node}"));
                let (age, others) = (Duration::ZERO, Default::default());
                (NodeId::new(node), Contact { boot, age, echoed: Some(sent), others, heard: Default::default() })
            };
            let peers = ["n2", "n3"].into_iter().filter(|_| self.heard).map(contact).collect();
            self.step(Event::Contacts(Contacts { sent, peers }));
        }
    }

    fn loses_the_others(&mut self) {
        self.heard = false;
        self.pass(5_000);
        assert!(self.node.is_isolated());
    }

    fn meets_the_others(&mut self) {
        self.heard = true;
        self.pass(500);
        assert!(!self.node.is_isolated());
    }

    /// Ends the only operation that is under way. It must be of this kind.
    fn ends(&mut self, kind: ActionKind, code: i32) {
        self.ends_as(kind, ExecStatus::Exited(code));
    }

    fn ends_as(&mut self, kind: ActionKind, status: ExecStatus) {
        let [(op, asked)] = self.asked[..] else { panic!("{kind:?} of {:?}", self.asked) };
        assert_eq!(asked, kind);
        self.asked.clear();
        let output = String::new();
        self.step(Event::Finished { op, outcome: hafen_model::Outcome { status, output, duration: Duration::ZERO } });
    }

    /// The service dies, and the monitor finds out.
    fn dies(&mut self) {
        self.step(Event::Died { instance: key("log@n1").instance });
        self.pass(5_000);
        self.ends(ActionKind::Monitor, 7);
    }

    /// From here on, `log` must be stopped without a quorum.
    fn learns_that_it_must_stop(&mut self) {
        self.state.index = LogIndex(self.state.index.0 + 1);
        for definition in self.state.definitions.values_mut() {
            Arc::make_mut(definition).resource.quorum_loss = QuorumLoss::Stop;
        }
        self.step(Event::Committed(Arc::new(self.state.clone())));
    }

    fn kinds(&self) -> Vec<ActionKind> {
        self.asked.iter().map(|(_, kind)| *kind).collect()
    }
}

#[test]
fn what_may_run_on_is_stopped_seen_and_started() {
    let mut lone = Lone::new();
    lone.loses_the_others();
    lone.dies();
    lone.ends(ActionKind::Stop, 0);
    lone.ends(ActionKind::Probe, 7);
    lone.ends(ActionKind::Start, 0);
}

#[test]
fn the_node_knows_what_it_has_stopped_before_the_log_does() {
    let mut lone = Lone::new();
    let known = |lone: &Lone| lone.node.uncommitted().get(&key("log@n1")).copied();
    lone.learns_that_it_must_stop();
    assert_eq!(known(&lone), None);
    lone.loses_the_others();
    assert!(lone.node.untold_since().is_some());
    lone.ends(ActionKind::Monitor, 0);
    assert_eq!(known(&lone), Some(Uncommitted::Stopping));
    lone.ends(ActionKind::Stop, 0);
    assert_eq!(known(&lone), Some(Uncommitted::Stopping), "nothing has looked yet");
    lone.ends(ActionKind::Probe, 7);
    assert_eq!(known(&lone), Some(Uncommitted::Stopped));
}

#[test]
fn a_stop_that_failed_leaves_no_mark_that_a_later_one_would_start_it_by() {
    let mut lone = Lone::new();
    lone.loses_the_others();
    lone.dies();
    lone.ends(ActionKind::Stop, 1);
    lone.meets_the_others();
    lone.learns_that_it_must_stop();
    lone.loses_the_others();
    lone.ends(ActionKind::Stop, 0);
    lone.ends(ActionKind::Probe, 7);
    lone.pass(1_000);
    assert_eq!(lone.kinds(), []);
}

#[test]
fn a_restart_that_the_quorum_cut_short_is_not_gone_on_with_when_it_is_lost_again() {
    let mut lone = Lone::new();
    lone.loses_the_others();
    lone.dies();
    lone.meets_the_others();
    lone.loses_the_others();
    lone.ends(ActionKind::Stop, 0);
    lone.ends(ActionKind::Probe, 7);
    lone.pass(1_000);
    assert_eq!(lone.kinds(), [], "the log is asked first");
}

#[test]
fn what_must_be_stopped_by_the_time_it_is_stopped_stays_so() {
    let mut lone = Lone::new();
    lone.loses_the_others();
    lone.dies();
    lone.ends(ActionKind::Stop, 0);
    lone.learns_that_it_must_stop();
    lone.ends(ActionKind::Probe, 7);
    lone.pass(1_000);
    assert_eq!(lone.kinds(), []);
}

/// The report of the reload may be committed or lost. The node has stopped the service since then, so it must commit
/// that stop first.
#[test]
fn what_was_stopped_without_a_quorum_is_not_reloaded_because_an_answer_was_lost() {
    let mut lone = Lone::of(|w| {
        w.resource("log").quorum_loss = QuorumLoss::Stop;
        w.assigned("log@n1", Role::Started).claim("log@n1", Phase::Reloading, Role::Started);
        let digest = w.state.claims[&key("log@n1")].definition;
        w.state.reloads.insert(key("log@n1"), digest);
    });
    lone.meets_the_others();
    lone.ends(ActionKind::Reload, 0);
    lone.loses_the_others();
    lone.ends(ActionKind::Stop, 0);
    lone.ends(ActionKind::Probe, 7);
    lone.meets_the_others();
    for id in std::mem::take(&mut lone.proposed) {
        lone.step(Event::Answered { id, result: Err(ProposeError::Unknown("the answer was lost".into())) });
    }
    lone.pass(3_000);
    assert_eq!(lone.kinds(), [], "it is settled first");
    assert!(!lone.proposed.is_empty());
}

/// The stop began without a quorum and still runs. A service that needs the stopped one must not start in the meantime.
#[test]
fn nothing_is_built_on_what_is_still_being_stopped_when_the_quorum_comes_back() {
    let mut web = None;
    let mut lone = Lone::of(|w| {
        w.runs(&["log@n1"]).resource("log").quorum_loss = QuorumLoss::Stop;
        w.resources(&["web"]).order("log", "web");
        let digest = w.state.claims[&key("log@n1")].definition;
        Arc::make_mut(w.state.definitions.get_mut(&digest).expect("it is claimed")).resource.quorum_loss =
            QuorumLoss::Stop;
        w.probe_all().assigned("web@n1", Role::Started).claim("web@n1", Phase::Starting, Role::Started);
        web = w.state.claims.remove(&key("web@n1"));
    });
    lone.loses_the_others();
    lone.ends(ActionKind::Monitor, 0);
    assert_eq!(lone.kinds(), [ActionKind::Stop]);
    lone.meets_the_others();
    lone.state.index = LogIndex(lone.state.index.0 + 1);
    lone.state.claims.insert(key("web@n1"), web.expect("it was claimed"));
    lone.step(Event::Committed(Arc::new(lone.state.clone())));
    lone.pass(1_000);
    assert_eq!(lone.kinds(), [ActionKind::Stop]);
}

/// The log may reach the node a moment before the heartbeats do.
#[test]
fn what_ran_through_a_maintenance_is_not_stopped_by_a_node_that_learns_late_of_its_end() {
    use hafen_state::{OverrideKind, Scope};
    let mut lone = Lone::of(|w| {
        w.runs(&["log@n1"]).over(Scope::Cluster, OverrideKind::Maintenance);
    });
    lone.learns_that_it_must_stop();
    lone.loses_the_others();
    lone.ends(ActionKind::Monitor, 0);
    lone.pass(5_000);
    assert_eq!(lone.kinds(), []);
    lone.state.overrides.clear();
    lone.learns_that_it_must_stop();
    lone.pass(1_000);
    assert!(!lone.kinds().contains(&ActionKind::Stop));
    lone.pass(1_000);
    assert!(lone.kinds().contains(&ActionKind::Stop), "the others are not there after all");
}

#[test]
fn a_stop_without_a_quorum_that_cannot_be_run_is_tried_again_after_a_pause() {
    let mut lone = Lone::new();
    lone.learns_that_it_must_stop();
    lone.loses_the_others();
    // A monitor that could not be run does not delay the stop.
    lone.ends_as(ActionKind::Monitor, ExecStatus::NotRun);
    lone.ends_as(ActionKind::Stop, ExecStatus::NotRun);
    assert_eq!(lone.kinds(), [], "at once would be for ever");
    lone.pass(900);
    assert_eq!(lone.kinds(), []);
    lone.pass(200);
    lone.ends_as(ActionKind::Monitor, ExecStatus::NotRun);
    lone.ends(ActionKind::Stop, 0);
}

#[test]
fn what_may_have_been_moved_by_hand_is_not_restarted_where_nobody_can_look_for_it() {
    let mut lone = Lone::with_guest(|w| {
        w.runs(&["log@n1"]);
    });
    lone.loses_the_others();
    lone.dies();
    lone.pass(5_000);
    assert!(!lone.kinds().contains(&ActionKind::Stop), "{:?}", lone.kinds());
}

/// The report of the start is lost, and then no agent can be run. So the service can neither be stopped nor started
/// again.
#[test]
fn a_start_of_which_nobody_has_heard_is_not_said_to_have_never_begun() {
    let mut lone = Lone::of(|w| {
        w.resource("log").quorum_loss = QuorumLoss::Stop;
        w.assigned("log@n1", Role::Started).claim("log@n1", Phase::Starting, Role::Started);
    });
    lone.finds_a_leader();
    lone.meets_the_others();
    lone.ends(ActionKind::Start, 0);
    lone.loses_the_others();
    lone.ends_as(ActionKind::Stop, ExecStatus::NotRun);
    lone.meets_the_others();
    for id in std::mem::take(&mut lone.proposed) {
        lone.step(Event::Answered { id, result: Err(ProposeError::Unknown("the answer was lost".into())) });
    }
    lone.said.clear();
    for _ in 0..300 {
        lone.pass(100);
        if lone.kinds() == [ActionKind::Start] {
            lone.ends_as(ActionKind::Start, ExecStatus::NotRun);
        }
    }
    let stops = |said: &Command| matches!(said, Command::Advance { to: Phase::Stopping, .. });
    assert!(lone.said.iter().any(stops), "{:?}", lone.said);
    assert!(!lone.said.iter().any(|said| matches!(said, Command::Report(_))), "{:?}", lone.said);
}

/// The log may already say that the service runs elsewhere, and only a leader can tell this node.
#[test]
fn a_node_starts_nothing_as_long_as_it_has_no_leader() {
    let mut lone = Lone::of(|w| {
        w.assigned("log@n1", Role::Started).claim("log@n1", Phase::Starting, Role::Started);
    });
    lone.meets_the_others();
    lone.pass(2_000);
    assert_eq!(lone.kinds(), []);
    lone.finds_a_leader();
    lone.pass(2_000);
    assert_eq!(lone.kinds(), [ActionKind::Start]);
}

/// The migration failed. With a quorum, a probe and the log would decide what follows, but without one nothing can be
/// committed.
#[test]
fn what_is_half_way_through_a_move_is_stopped_like_the_rest() {
    let mut lone = Lone::with_guest(|w| {
        w.assigned("log@n1", Role::Started).claim("log@n1", Phase::MigratingTo, Role::Started);
    });
    lone.learns_that_it_must_stop();
    lone.loses_the_others();
    lone.ends(ActionKind::Probe, 0);
    lone.pass(1_000);
    assert_eq!(lone.kinds(), [ActionKind::Stop]);
}

/// The service may have been moved by hand before the stop. Then the successful stop proves nothing, and all nodes must
/// look for the service.
#[test]
fn a_stop_that_was_begun_without_a_quorum_releases_nothing_when_it_ends_with_one() {
    let mut lone = Lone::with_guest(|w| {
        w.runs(&["log@n1"]);
    });
    lone.learns_that_it_must_stop();
    lone.loses_the_others();
    lone.ends(ActionKind::Monitor, 0);
    assert_eq!(lone.kinds(), [ActionKind::Stop]);
    lone.state.claims.get_mut(&key("log@n1")).expect("it is claimed").phase = Phase::Stopping;
    lone.learns_that_it_must_stop();
    lone.finds_a_leader();
    lone.meets_the_others();
    lone.said.clear();
    lone.ends(ActionKind::Stop, 0);
    lone.ends(ActionKind::Probe, 7);
    lone.pass(1_000);
    assert!(!lone.said.iter().any(|said| matches!(said, Command::Release { .. })), "{:?}", lone.said);
    assert_eq!(lone.kinds(), [ActionKind::Probe]);
}

#[test]
fn a_node_that_stood_still_starts_nothing_before_it_has_heard_the_others_again() {
    let mut lone = Lone::of(|w| {
        w.assigned("log@n1", Role::Started).claim("log@n1", Phase::Starting, Role::Started);
    });
    lone.now += Duration::from_secs(5);
    lone.finds_a_leader();
    lone.meets_the_others();
    assert_eq!(lone.kinds(), []);
    lone.pass(2_000);
    assert_eq!(lone.kinds(), [ActionKind::Start]);
}

#[test]
fn a_start_that_never_began_needs_no_stop_without_a_quorum() {
    let mut lone = Lone::of(|w| {
        w.assigned("log@n1", Role::Started).claim("log@n1", Phase::Starting, Role::Started);
    });
    lone.learns_that_it_must_stop();
    lone.finds_a_leader();
    lone.meets_the_others();
    lone.ends_as(ActionKind::Start, ExecStatus::NotRun);
    lone.loses_the_others();
    assert_eq!(lone.kinds(), []);
}

/// The daemon was started again while another node fences this one, and that attempt is still open.
#[test]
fn a_node_that_does_not_count_as_online_yet_stops_what_it_runs_without_a_quorum() {
    let mut lone = Lone::of(|w| {
        w.runs(&["log@n1"]).state.nodes.get_mut("n1").expect("it is a node").membership = Membership::Joining;
    });
    lone.learns_that_it_must_stop();
    lone.loses_the_others();
    lone.ends(ActionKind::Monitor, 0);
    assert_eq!(lone.kinds(), [ActionKind::Stop]);
}
