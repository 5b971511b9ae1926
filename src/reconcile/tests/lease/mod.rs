//! A cluster that is fenced by watchdogs, for the tests of leases in this directory.

mod grants;
mod leader;
mod own_watchdog;

use crate::Node;
use crate::tests::support::{
    fresh_contact, join_info, node_config, op_finished_event, proposed_commands, push_commands,
};
use crate::*;
use hafen_model::*;

use hafen_state::testing::{TestCluster, claim_key, incarnation};
use hafen_state::{
    AdmittedNode, AssignedPlacement, AssignmentChange, Entry, FEATURE_LEVEL, Membership, ProbeReport, Refusal,
    WatchdogReport,
};

const START_MS: u64 = 1_000_000;

fn clock_at(at_ms: u64) -> Duration {
    Duration::from_millis(START_MS + at_ms)
}

fn watchdog_info() -> WatchdogInfo {
    WatchdogInfo { identity: "i6300ESB".into(), timeout: Duration::from_secs(3), kind: WatchdogKind::Hardware }
}

/// The state of three voters that are fenced by their watchdogs. n1 leads, n2 runs `a`, and each node has reported its
/// armed watchdog.
struct WatchdogCluster {
    state: State,
}

impl WatchdogCluster {
    fn new() -> Self {
        let mut test_cluster = TestCluster::new(&["n1", "n2", "n3"]);
        test_cluster.add_resources(&["a"]);
        test_cluster.spec.devices.values_mut().for_each(|device| device.agent = "watchdog".into());
        Self::from_cluster(&test_cluster)
    }

    fn from_cluster(test_cluster: &TestCluster) -> Self {
        let mut cluster = Self { state: State::default() };
        for node in test_cluster.spec.nodes.keys().map(NodeId::as_str) {
            cluster.state.admitted.insert(node.into(), AdmittedNode { addresses: Vec::new(), port: 7443 });
            cluster.apply(Command::Join { node: node.into(), incarnation: incarnation(node), join_info: join_info() });
        }
        cluster.start_leader("n1", 1);
        cluster.apply(Command::RaiseLevel { level: FEATURE_LEVEL });
        cluster.apply(Command::Tick { leader: incarnation("n1"), elapsed_ms: 0, wall_ms: 1 });
        for command in push_commands(&test_cluster.spec, Revision::from("1"), None) {
            cluster.apply(command);
        }
        for node in test_cluster.spec.nodes.keys().map(NodeId::as_str) {
            cluster.apply(Command::Probe(ProbeReport {
                resource: "a".into(),
                node: node.into(),
                incarnation: incarnation(node),
                identity: cluster.state.current_identity_digest(&"a".into()).unwrap(),
                reading: MonitorResult::Stopped,
                began: cluster.state.index,
                text: String::new(),
            }));
            let report = Some(WatchdogReport { device: watchdog_info(), timing: test_cluster.spec.cluster.watchdog });
            cluster.apply(Command::Watchdog { node: node.into(), incarnation: incarnation(node), report });
        }
        let placement = AssignedPlacement {
            node: "n2".into(),
            role: Role::Started,
            reason: hafen_model::Reason::Placed,
            after: Vec::new(),
            after_promote: Vec::new(),
        };
        let assignment_changes = vec![AssignmentChange { instance: InstanceId::plain("a"), to: Some(placement) }];
        cluster.apply(Command::Assign { leader: incarnation("n1"), changes: assignment_changes });
        let assignment_index = cluster.state.index;
        cluster.apply(Command::Claim {
            key: claim_key("a@n2"),
            incarnation: incarnation("n2"),
            assignment: assignment_index,
        });
        let epoch = cluster.state.claims[&claim_key("a@n2")].epoch;
        cluster.apply(Command::Report(hafen_state::OperationReport {
            key: claim_key("a@n2"),
            epoch,
            incarnation: incarnation("n2"),
            action: ActionKind::Start,
            status: ExecStatus::Exited(0),
            reading: None,
            began: cluster.state.index,
            duration_ms: 1,
            text: String::new(),
        }));
        cluster
    }

    fn apply(&mut self, command: Command) {
        let index = LogIndex(self.state.index.0 + 1);
        let (answers, _) = self.state.apply(index, &Entry { at_ms: 0, commands: vec![command.clone()] });
        assert_eq!(answers, vec![Ok::<(), Refusal>(())], "{command:?}");
    }

    fn withdraw_watchdog_report(&mut self, node: &str) {
        self.apply(Command::Watchdog { node: node.into(), incarnation: incarnation(node), report: None });
    }

    fn set_maintenance(&mut self, is_on: bool) {
        let set_override = Command::SetOverride {
            scope: hafen_state::OverrideScope::Cluster,
            kind: hafen_state::OverrideKind::Maintenance,
            by: "ann".into(),
            reason: "a switch".into(),
            expires_ms: None,
        };
        let override_id = self.state.last_override;
        self.apply(if is_on { set_override } else { Command::ClearOverride { id: override_id, by: "ann".into() } });
    }

    fn start_leader(&mut self, node: &str, term: u64) {
        self.apply(Command::LeaderStart { node: node.into(), incarnation: incarnation(node), term });
    }

    fn suspect(&mut self, node: &str) {
        let leader = self.state.leader.as_ref().unwrap().incarnation.clone();
        let boot = incarnation(node).boot;
        self.apply(Command::Suspect { leader, node: node.into(), boot, reason: "silent".into() });
    }

    fn start_node(&self, name: &str) -> NodeDriver {
        let config = node_config(name, incarnation(name));
        let mut driver = NodeDriver {
            node: Node::new(config, clock_at(0)),
            now_ms: 0,
            effects: Vec::new(),
            open_proposals: Vec::new(),
            voters: self.state.nodes.keys().cloned().collect(),
        };
        driver.step(0, NodeEvent::Committed(Arc::new(self.state.clone())));
        driver.set_leader("n1", 1);
        driver
    }
}

/// Passes events to one node, and collects the effects that it returns.
struct NodeDriver {
    node: Node,
    now_ms: u64,
    effects: Vec<Effect>,
    open_proposals: Vec<ProposalId>,
    /// The voters that `set_leader` reports.
    voters: Vec<NodeId>,
}

impl NodeDriver {
    fn step(&mut self, at_ms: u64, event: NodeEvent) {
        self.now_ms = at_ms;
        for effect in self.node.step(clock_at(at_ms), 0, event) {
            if let Effect::Propose { id: proposal_id, .. } = &effect {
                self.open_proposals.push(*proposal_id);
            }
            self.effects.push(effect);
        }
    }

    fn set_leader(&mut self, leader: &str, term: u64) {
        let leadership = Leadership {
            is_self: self.node.name().as_str() == leader,
            term,
            leader: Some(leader.into()),
            voters: self.voters.clone(),
            ..Leadership::default()
        };
        self.step(self.now_ms, NodeEvent::Leadership(leadership));
    }

    /// Gives the node its first lease, so that it arms its watchdog.
    fn with_armed_watchdog(mut self) -> Self {
        self.step(0, NodeEvent::LeaseRenewed { sent_at: clock_at(0) });
        assert!(
            self.take_effects()
                .iter()
                .any(|effect| matches!(effect, Effect::ArmWatchdog { timeout, .. } if timeout.as_secs() == 3))
        );
        self.step(0, NodeEvent::WatchdogArmed(Ok(watchdog_info())));
        self
    }

    /// Tells the node that heartbeats of exactly these peers arrive.
    fn hear_peers(&mut self, at_ms: u64, peer_names: &[&str]) {
        let mut peers = BTreeMap::new();
        for name in peer_names {
            peers.insert(NodeId::new(*name), fresh_contact(incarnation(name).boot, Some(1)));
        }
        self.step(at_ms, NodeEvent::Contacts(ContactSnapshot { last_sent_seq: at_ms, peers }));
    }

    fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// The end time of the last [`Effect::PetWatchdog`], in ms since the test began.
    fn petted_until_ms(&mut self) -> Option<u64> {
        let petting_deadlines_ms = self.effects.iter().filter_map(|effect| match effect {
            Effect::PetWatchdog { until } => Some((until.as_millis() as u64).saturating_sub(START_MS)),
            _ => None,
        });
        petting_deadlines_ms.fold(None, |_, until| Some(until))
    }

    fn last_op(&mut self, kind: ActionKind) -> Option<OpId> {
        self.effects.iter().rev().find_map(|effect| match effect {
            Effect::RunAgent { op, request } if request.kind == kind => Some(*op),
            _ => None,
        })
    }

    fn finish_op(&mut self, at_ms: u64, kind: ActionKind, exit_code: i32) {
        let op = self.last_op(kind).unwrap_or_else(|| panic!("no {kind:?} under way"));
        self.step(at_ms, op_finished_event(op, ExecStatus::Exited(exit_code)));
    }

    /// How long the leader says it has waited, for each `WatchdogElapsed` command that it has proposed.
    fn watchdog_waits_ms(&mut self) -> Vec<u64> {
        let mut waits_ms = Vec::new();
        for command in proposed_commands(&self.take_effects()) {
            if let Command::WatchdogElapsed { waited_ms, .. } = command {
                waits_ms.push(waited_ms);
            }
        }
        waits_ms
    }

    /// Reports that a majority has confirmed the leader in a round that began at `started_ms`. Returns the nodes whose
    /// heartbeats the leader then acknowledges.
    fn confirm_leadership(&mut self, started_ms: u64, heard_nodes: &[&str]) -> Vec<String> {
        let heard_nodes =
            heard_nodes.iter().map(|name| (NodeId::new(*name), (incarnation(name), started_ms))).collect();
        self.step(
            self.now_ms.max(started_ms),
            NodeEvent::LeadershipConfirmed { term: 1, started_at: clock_at(started_ms), heartbeats: heard_nodes },
        );
        let acknowledged_nodes = self.effects.iter().rev().find_map(|effect| match effect {
            Effect::AcknowledgeHeartbeats { acks: acknowledged_nodes } => {
                Some(acknowledged_nodes.keys().map(ToString::to_string).collect())
            }
            _ => None,
        });
        acknowledged_nodes.unwrap_or_default()
    }

    /// Answers all open proposals, so that the node can make the next one.
    fn answer_proposals(&mut self) {
        for proposal_id in std::mem::take(&mut self.open_proposals) {
            self.step(
                self.now_ms,
                NodeEvent::ProposalAnswered {
                    id: proposal_id,
                    result: Ok(Applied { index: LogIndex(0), answers: Vec::new() }),
                },
            );
        }
    }
}
