//! Tests a node without a quorum: how it restarts and stops its services, and what it does when the quorum is back.

use crate::tests::support::{fresh_contact, node_config, op_finished_event, state_with_target};
use crate::*;
use hafen_model::{ActionKind, ExecStatus, LogIndex, OpName, QuorumLoss, Role};
use hafen_state::port::ProposeError;
use hafen_state::testing::{self, TestCluster, claim_key};
use hafen_state::{Membership, Phase};

const START: Duration = Duration::from_secs(1000);
const MONITOR_INTERVAL: Duration = Duration::from_secs(60);

/// n1, one of three voters, runs `log`. It hears no other node until [`IsolationFixture::regain_quorum`].
struct IsolationFixture {
    node: Node,
    state: State,
    now: Duration,
    hears_peers: bool,
    /// Operations that agents were asked for and that have not ended.
    running_ops: Vec<(OpId, ActionKind)>,
    /// The proposals that have not been answered yet.
    open_proposals: Vec<ProposalId>,
    /// All commands that the node has proposed.
    proposed_commands: Vec<Command>,
}

impl IsolationFixture {
    fn new() -> Self {
        Self::with_cluster(|cluster| {
            cluster.add_running(&["log@n1"]);
        })
    }

    /// Creates the fixture after `setup` has added the claims and other details of the test to the cluster.
    fn with_cluster(setup: impl FnOnce(&mut TestCluster)) -> Self {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        let log_resource = cluster.add_resources(&["log"]).resource_mut("log");
        log_resource.quorum_loss = QuorumLoss::Freeze;
        log_resource.operations.entry(OpName::Monitor).and_modify(|monitor| monitor.interval = MONITOR_INTERVAL);
        setup(cluster.probe_all());
        let state = state_with_target(&cluster);
        let config = node_config("n1", testing::incarnation("n1"));
        let node = Node::new(config, START);
        let mut fixture = Self {
            node,
            state: state.clone(),
            now: START,
            hears_peers: false,
            running_ops: Vec::new(),
            open_proposals: Vec::new(),
            proposed_commands: Vec::new(),
        };
        let voters = ["n1", "n2", "n3"].map(NodeId::new).into();
        fixture.step(NodeEvent::Leadership(Leadership { voters, ..Leadership::default() }));
        fixture.step(NodeEvent::Committed(Arc::new(state)));
        fixture
    }

    /// Like [`IsolationFixture::with_cluster`], but `log` can migrate live.
    fn with_guest(setup: impl FnOnce(&mut TestCluster)) -> Self {
        Self::with_cluster(|cluster| {
            cluster.state.feature_level = hafen_state::FEATURE_LEVEL;
            cluster.resource_mut("log").migratable = true;
            setup(cluster);
        })
    }

    fn elect_leader(&mut self) {
        let voters = ["n1", "n2", "n3"].map(NodeId::new).into();
        self.step(NodeEvent::Leadership(Leadership { voters, leader: Some("n2".into()), ..Leadership::default() }));
    }

    fn step(&mut self, event: NodeEvent) {
        for effect in self.node.step(self.now, 0, event) {
            match effect {
                Effect::RunAgent { op, request } => self.running_ops.push((op, request.kind)),
                Effect::Propose { id, commands, .. } => {
                    self.open_proposals.push(id);
                    self.proposed_commands.extend(commands);
                }
                _ => {}
            }
        }
    }

    /// Lets `ms` milliseconds pass. Heartbeats of the other nodes arrive if `hears_peers` is set.
    fn advance_ms(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            self.now += Duration::from_millis(100);
            let last_sent_seq = self.node.context().contacts.last_sent_seq + 1;
            let mut peers = BTreeMap::new();
            if self.hears_peers {
                for peer in ["n2", "n3"] {
                    peers.insert(peer.into(), fresh_contact(testing::incarnation(peer).boot, Some(last_sent_seq)));
                }
            }
            self.step(NodeEvent::Contacts(ContactSnapshot { last_sent_seq, peers }));
        }
    }

    fn lose_quorum(&mut self) {
        self.hears_peers = false;
        self.advance_ms(5_000);
        assert!(self.node.is_isolated());
    }

    fn regain_quorum(&mut self) {
        self.hears_peers = true;
        self.advance_ms(500);
        assert!(!self.node.is_isolated());
    }

    /// Ends the only operation that is under way. It must be of this kind.
    fn finish_op(&mut self, kind: ActionKind, exit_code: i32) {
        self.finish_op_with_status(kind, ExecStatus::Exited(exit_code));
    }

    fn finish_op_with_status(&mut self, kind: ActionKind, status: ExecStatus) {
        let [(op, running_kind)] = self.running_ops[..] else { panic!("{kind:?} of {:?}", self.running_ops) };
        assert_eq!(running_kind, kind);
        self.running_ops.clear();
        self.step(op_finished_event(op, status));
    }

    /// The service dies, and the monitor finds out.
    fn kill_service(&mut self) {
        self.step(NodeEvent::ProcessDied { instance: claim_key("log@n1").instance });
        self.advance_ms(5_000);
        self.finish_op(ActionKind::Monitor, 7);
    }

    /// Commits a new state in which the resource `log` has `quorumLoss: Stop`.
    fn commit_quorum_loss_stop(&mut self) {
        self.state.index = LogIndex(self.state.index.0 + 1);
        for definition in self.state.definitions.values_mut() {
            Arc::make_mut(definition).resource.quorum_loss = QuorumLoss::Stop;
        }
        self.step(NodeEvent::Committed(Arc::new(self.state.clone())));
    }

    /// Tells the node that the results of its open proposals are unknown.
    fn lose_answers(&mut self) {
        for id in std::mem::take(&mut self.open_proposals) {
            let result = Err(ProposeError::Unknown("the answer was lost".into()));
            self.step(NodeEvent::ProposalAnswered { id, result });
        }
    }

    fn running_kinds(&self) -> Vec<ActionKind> {
        self.running_ops.iter().map(|(_, kind)| *kind).collect()
    }
}

#[test]
fn frozen_service_is_restarted_in_place_without_quorum() {
    let mut fixture = IsolationFixture::new();
    fixture.lose_quorum();
    fixture.kill_service();
    fixture.finish_op(ActionKind::Stop, 0);
    fixture.finish_op(ActionKind::Probe, 7);
    fixture.finish_op(ActionKind::Start, 0);
}

fn uncommitted_phase(fixture: &IsolationFixture) -> Option<UncommittedInstancePhase> {
    fixture.node.uncommitted().get(&claim_key("log@n1")).copied()
}

#[test]
fn node_reports_uncommitted_stops() {
    let mut fixture = IsolationFixture::new();
    fixture.commit_quorum_loss_stop();
    assert_eq!(uncommitted_phase(&fixture), None);
    fixture.lose_quorum();
    assert!(fixture.node.state_stale_since().is_some());
    fixture.finish_op(ActionKind::Monitor, 0);
    assert_eq!(uncommitted_phase(&fixture), Some(UncommittedInstancePhase::Stopping));
    fixture.finish_op(ActionKind::Stop, 0);
    assert_eq!(
        uncommitted_phase(&fixture),
        Some(UncommittedInstancePhase::Stopping),
        "no probe has confirmed the stop yet"
    );
    fixture.finish_op(ActionKind::Probe, 7);
    assert_eq!(uncommitted_phase(&fixture), Some(UncommittedInstancePhase::Stopped));
}

#[test]
fn failed_stop_cancels_the_restart_in_place() {
    let mut fixture = IsolationFixture::new();
    fixture.lose_quorum();
    fixture.kill_service();
    fixture.finish_op(ActionKind::Stop, 1);
    fixture.regain_quorum();
    fixture.commit_quorum_loss_stop();
    fixture.lose_quorum();
    fixture.finish_op(ActionKind::Stop, 0);
    fixture.finish_op(ActionKind::Probe, 7);
    fixture.advance_ms(1_000);
    assert_eq!(fixture.running_kinds(), []);
}

#[test]
fn stop_that_fails_after_the_quorum_is_back_is_tried_again_at_the_next_loss() {
    let mut fixture = IsolationFixture::new();
    fixture.commit_quorum_loss_stop();
    fixture.lose_quorum();
    fixture.finish_op(ActionKind::Monitor, 0);
    fixture.regain_quorum();
    fixture.finish_op(ActionKind::Stop, 1);
    fixture.lose_quorum();
    assert_eq!(fixture.running_kinds(), [ActionKind::Stop]);
}

#[test]
fn restart_interrupted_by_quorum_is_not_resumed_after_the_next_loss() {
    let mut fixture = IsolationFixture::new();
    fixture.lose_quorum();
    fixture.kill_service();
    fixture.regain_quorum();
    fixture.lose_quorum();
    fixture.finish_op(ActionKind::Stop, 0);
    fixture.finish_op(ActionKind::Probe, 7);
    fixture.advance_ms(1_000);
    assert_eq!(fixture.running_kinds(), [], "no start follows until the log allows it");
}

#[test]
fn restart_is_cancelled_if_the_policy_changes_to_stop_meanwhile() {
    let mut fixture = IsolationFixture::new();
    fixture.lose_quorum();
    fixture.kill_service();
    fixture.finish_op(ActionKind::Stop, 0);
    fixture.commit_quorum_loss_stop();
    fixture.finish_op(ActionKind::Probe, 7);
    fixture.advance_ms(1_000);
    assert_eq!(fixture.running_kinds(), []);
}

/// The node does not know whether its report of a reload was committed. It has stopped the service since then, so it
/// must commit that stop before it runs anything else.
#[test]
fn lost_answer_does_not_reload_a_service_stopped_without_quorum() {
    let mut fixture = IsolationFixture::with_cluster(|cluster| {
        cluster.resource_mut("log").quorum_loss = QuorumLoss::Stop;
        cluster.add_assignment("log@n1", Role::Started).add_claim("log@n1", Phase::Reloading, Role::Started);
        let digest = cluster.state.claims[&claim_key("log@n1")].definition;
        cluster.state.reloads.insert(claim_key("log@n1"), digest);
    });
    fixture.regain_quorum();
    fixture.finish_op(ActionKind::Reload, 0);
    fixture.lose_quorum();
    fixture.finish_op(ActionKind::Stop, 0);
    fixture.finish_op(ActionKind::Probe, 7);
    fixture.regain_quorum();
    fixture.lose_answers();
    fixture.advance_ms(3_000);
    assert_eq!(fixture.running_kinds(), [], "nothing runs until the stop is committed");
    assert!(!fixture.open_proposals.is_empty());
}

/// The report of the first start may still reach the log. The service would then count as running, and its dependants
/// would start, in the middle of a second start.
#[test]
fn start_is_not_repeated_after_a_failed_stop_without_quorum() {
    let mut fixture = IsolationFixture::with_cluster(|cluster| {
        cluster.resource_mut("log").quorum_loss = QuorumLoss::Stop;
        cluster.add_assignment("log@n1", Role::Started).add_claim("log@n1", Phase::Starting, Role::Started);
    });
    fixture.elect_leader();
    fixture.regain_quorum();
    fixture.finish_op(ActionKind::Start, 0);
    fixture.lose_quorum();
    fixture.finish_op(ActionKind::Stop, 1);
    fixture.regain_quorum();
    fixture.lose_answers();
    fixture.advance_ms(3_000);
    assert_eq!(fixture.running_kinds(), [], "nothing runs until the stop is committed");

    fixture.state.index = LogIndex(fixture.state.index.0 + 1);
    fixture.state.claims.get_mut(&claim_key("log@n1")).unwrap().phase = Phase::Stopping;
    fixture.step(NodeEvent::Committed(Arc::new(fixture.state.clone())));
    fixture.lose_answers();
    fixture.advance_ms(1_000);
    assert_eq!(fixture.running_kinds(), [ActionKind::Stop]);
}

/// A stop that began without a quorum is still running when the quorum returns. A service that depends on the stopping
/// one must not start in the meantime.
#[test]
fn dependent_does_not_start_while_an_isolated_stop_still_runs() {
    let mut web_claim = None;
    let mut fixture = IsolationFixture::with_cluster(|cluster| {
        cluster.add_running(&["log@n1"]).resource_mut("log").quorum_loss = QuorumLoss::Stop;
        cluster.add_resources(&["web"]).add_order("log", "web");
        let digest = cluster.state.claims[&claim_key("log@n1")].definition;
        Arc::make_mut(cluster.state.definitions.get_mut(&digest).expect("it is claimed")).resource.quorum_loss =
            QuorumLoss::Stop;
        cluster.probe_all().add_assignment("web@n1", Role::Started).add_claim("web@n1", Phase::Starting, Role::Started);
        web_claim = cluster.state.claims.remove(&claim_key("web@n1"));
    });
    fixture.lose_quorum();
    fixture.finish_op(ActionKind::Monitor, 0);
    assert_eq!(fixture.running_kinds(), [ActionKind::Stop]);
    fixture.regain_quorum();
    fixture.state.index = LogIndex(fixture.state.index.0 + 1);
    fixture.state.claims.insert(claim_key("web@n1"), web_claim.expect("it was claimed"));
    fixture.step(NodeEvent::Committed(Arc::new(fixture.state.clone())));
    fixture.advance_ms(1_000);
    assert_eq!(fixture.running_kinds(), [ActionKind::Stop]);
}

/// When the network returns, log entries may reach the node a moment before the first heartbeats do.
#[test]
fn service_is_not_stopped_at_once_when_a_node_learns_late_that_maintenance_ended() {
    use hafen_state::{OverrideKind, OverrideScope};
    let mut fixture = IsolationFixture::with_cluster(|cluster| {
        cluster.add_running(&["log@n1"]).add_override(OverrideScope::Cluster, OverrideKind::Maintenance);
    });
    fixture.commit_quorum_loss_stop();
    fixture.lose_quorum();
    fixture.finish_op(ActionKind::Monitor, 0);
    fixture.advance_ms(5_000);
    assert_eq!(fixture.running_kinds(), []);
    fixture.state.overrides.clear();
    fixture.commit_quorum_loss_stop();
    fixture.advance_ms(1_000);
    assert!(!fixture.running_kinds().contains(&ActionKind::Stop));
    fixture.advance_ms(1_000);
    assert!(fixture.running_kinds().contains(&ActionKind::Stop), "no heartbeat has arrived within the grace time");
}

#[test]
fn a_stop_without_a_quorum_that_cannot_be_run_is_tried_again_after_a_pause() {
    let mut fixture = IsolationFixture::new();
    fixture.commit_quorum_loss_stop();
    fixture.lose_quorum();
    // A monitor that could not be run does not delay the stop.
    fixture.finish_op_with_status(ActionKind::Monitor, ExecStatus::NotRun);
    fixture.finish_op_with_status(ActionKind::Stop, ExecStatus::NotRun);
    assert_eq!(fixture.running_kinds(), [], "an immediate retry would be a busy loop");
    fixture.advance_ms(900);
    assert_eq!(fixture.running_kinds(), []);
    fixture.advance_ms(200);
    fixture.finish_op_with_status(ActionKind::Monitor, ExecStatus::NotRun);
    fixture.finish_op(ActionKind::Stop, 0);
}

#[test]
fn migratable_service_is_not_restarted_without_quorum() {
    let mut fixture = IsolationFixture::with_guest(|cluster| {
        cluster.add_running(&["log@n1"]);
    });
    fixture.lose_quorum();
    fixture.kill_service();
    fixture.advance_ms(5_000);
    assert!(!fixture.running_kinds().contains(&ActionKind::Stop), "{:?}", fixture.running_kinds());
}

/// The report of the start is lost, and then no agent can be run. So the service can neither be stopped nor started
/// again.
#[test]
fn start_with_a_lost_report_is_not_reported_as_never_run() {
    let mut fixture = IsolationFixture::with_cluster(|cluster| {
        cluster.resource_mut("log").quorum_loss = QuorumLoss::Stop;
        cluster.add_assignment("log@n1", Role::Started).add_claim("log@n1", Phase::Starting, Role::Started);
    });
    fixture.elect_leader();
    fixture.regain_quorum();
    fixture.finish_op(ActionKind::Start, 0);
    fixture.lose_quorum();
    fixture.finish_op_with_status(ActionKind::Stop, ExecStatus::NotRun);
    fixture.regain_quorum();
    fixture.lose_answers();
    fixture.proposed_commands.clear();
    for _ in 0..300 {
        fixture.advance_ms(100);
        if fixture.running_kinds() == [ActionKind::Start] {
            fixture.finish_op_with_status(ActionKind::Start, ExecStatus::NotRun);
        }
    }
    let is_advance_to_stopping =
        |command: &Command| matches!(command, Command::AdvanceIfCurrent { to: Phase::Stopping, .. });
    assert!(fixture.proposed_commands.iter().any(is_advance_to_stopping), "{:?}", fixture.proposed_commands);
    assert!(
        !fixture.proposed_commands.iter().any(|command| matches!(command, Command::Report(_))),
        "{:?}",
        fixture.proposed_commands
    );
}

/// A node without a leader may have an outdated state, in which it still holds a claim that has ended.
#[test]
fn a_node_starts_nothing_as_long_as_it_has_no_leader() {
    let mut fixture = IsolationFixture::with_cluster(|cluster| {
        cluster.add_assignment("log@n1", Role::Started).add_claim("log@n1", Phase::Starting, Role::Started);
    });
    fixture.regain_quorum();
    fixture.advance_ms(2_000);
    assert_eq!(fixture.running_kinds(), []);
    fixture.elect_leader();
    fixture.advance_ms(2_000);
    assert_eq!(fixture.running_kinds(), [ActionKind::Start]);
}

/// After a failed migration, a probe and the log normally decide what follows. Without a quorum nothing can be
/// committed, so the service is stopped.
#[test]
fn migrating_service_is_stopped_without_quorum() {
    let mut fixture = IsolationFixture::with_guest(|cluster| {
        cluster.add_assignment("log@n1", Role::Started).add_claim("log@n1", Phase::MigratingTo, Role::Started);
    });
    fixture.commit_quorum_loss_stop();
    fixture.lose_quorum();
    fixture.finish_op(ActionKind::Probe, 0);
    fixture.advance_ms(1_000);
    assert_eq!(fixture.running_kinds(), [ActionKind::Stop]);
}

/// The service may have been moved by hand before the stop. Then the successful stop proves nothing, and all nodes must
/// look for the service.
#[test]
fn a_stop_that_was_begun_without_a_quorum_releases_nothing_when_it_ends_with_one() {
    let mut fixture = IsolationFixture::with_guest(|cluster| {
        cluster.add_running(&["log@n1"]);
    });
    fixture.commit_quorum_loss_stop();
    fixture.lose_quorum();
    fixture.finish_op(ActionKind::Monitor, 0);
    assert_eq!(fixture.running_kinds(), [ActionKind::Stop]);
    fixture.state.claims.get_mut(&claim_key("log@n1")).expect("it is claimed").phase = Phase::Stopping;
    fixture.commit_quorum_loss_stop();
    fixture.elect_leader();
    fixture.regain_quorum();
    fixture.proposed_commands.clear();
    fixture.finish_op(ActionKind::Stop, 0);
    fixture.finish_op(ActionKind::Probe, 7);
    fixture.advance_ms(1_000);
    assert!(
        !fixture.proposed_commands.iter().any(|command| matches!(command, Command::Release { .. })),
        "{:?}",
        fixture.proposed_commands
    );
    assert_eq!(fixture.running_kinds(), [ActionKind::Probe]);
}

#[test]
fn stalled_node_starts_nothing_until_it_hears_its_peers_again() {
    let mut fixture = IsolationFixture::with_cluster(|cluster| {
        cluster.add_assignment("log@n1", Role::Started).add_claim("log@n1", Phase::Starting, Role::Started);
    });
    fixture.now += Duration::from_secs(5);
    fixture.elect_leader();
    fixture.regain_quorum();
    assert_eq!(fixture.running_kinds(), []);
    fixture.advance_ms(2_000);
    assert_eq!(fixture.running_kinds(), [ActionKind::Start]);
}

#[test]
fn a_start_that_never_began_needs_no_stop_without_a_quorum() {
    let mut fixture = IsolationFixture::with_cluster(|cluster| {
        cluster.add_assignment("log@n1", Role::Started).add_claim("log@n1", Phase::Starting, Role::Started);
    });
    fixture.commit_quorum_loss_stop();
    fixture.elect_leader();
    fixture.regain_quorum();
    fixture.finish_op_with_status(ActionKind::Start, ExecStatus::NotRun);
    fixture.lose_quorum();
    assert_eq!(fixture.running_kinds(), []);
}

/// A daemon that restarts during a fencing attempt against its node stays in the membership `Joining`.
#[test]
fn a_node_that_does_not_count_as_online_yet_stops_what_it_runs_without_a_quorum() {
    let mut fixture = IsolationFixture::with_cluster(|cluster| {
        cluster.add_running(&["log@n1"]).state.nodes.get_mut("n1").expect("it is a node").membership =
            Membership::Joining;
    });
    fixture.commit_quorum_loss_stop();
    fixture.lose_quorum();
    fixture.finish_op(ActionKind::Monitor, 0);
    assert_eq!(fixture.running_kinds(), [ActionKind::Stop]);
}
