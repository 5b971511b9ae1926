//! Leases: what a node does when its lease runs out, and how a leader counts the leases of other nodes.

use crate::Node;
use crate::problems::LocalProblem;
use crate::*;
use expect_test::expect;
use hafen_model::*;
use hafen_state::deploy::target::spec_to_chunks;
use hafen_state::testing::{TestCluster, claim_key};
use hafen_state::{
    AdmittedNode, AssignedPlacement, AssignmentChange, Entry, FEATURE_LEVEL, Membership, ProbeReport, Refusal,
    WatchdogReport,
};

const START_MS: u64 = 1_000_000;

fn clock_at(at_ms: u64) -> Duration {
    Duration::from_millis(START_MS + at_ms)
}

fn incarnation(node: &str) -> Incarnation {
    Incarnation { boot: BootId::new(format!("boot-{node}")), counter: 1 }
}

fn watchdog_info() -> WatchdogInfo {
    WatchdogInfo { identity: "i6300ESB".into(), timeout: Duration::from_secs(3), kind: WatchdogKind::Hardware }
}

fn join_info() -> NodeJoinInfo {
    NodeJoinInfo {
        addresses: Vec::new(),
        port: 7470,
        version: "0".into(),
        feature_level: FEATURE_LEVEL,
        recipient: None,
    }
}

/// The state of three voters that are fenced by their watchdogs. n1 leads, n2 runs `a`, and each node has reported its
/// armed watchdog.
struct WatchdogCluster(State);

impl WatchdogCluster {
    fn new() -> Self {
        let mut test_cluster = TestCluster::new(&["n1", "n2", "n3"]);
        test_cluster.add_resources(&["a"]);
        test_cluster.spec.devices.values_mut().for_each(|device| device.agent = "watchdog".into());
        Self::from_cluster(&test_cluster)
    }

    fn from_cluster(test_cluster: &TestCluster) -> Self {
        let mut cluster = Self(State::default());
        for node in ["n1", "n2", "n3"] {
            cluster.0.admitted.insert(node.into(), AdmittedNode { addresses: Vec::new(), port: 7470 });
            cluster.apply(Command::Join { node: node.into(), incarnation: incarnation(node), facts: join_info() });
        }
        cluster.start_leader("n1", 1);
        cluster.apply(Command::RaiseLevel { level: FEATURE_LEVEL });
        cluster.apply(Command::Tick { leader: incarnation("n1"), elapsed_ms: 0, wall_ms: 1 });
        let (digest, chunks) = spec_to_chunks(&test_cluster.spec);
        let chunk_count = chunks.len() as u32;
        for (number, bytes) in chunks.into_iter().enumerate() {
            cluster.apply(Command::SpecChunk { digest, number: number as u32, total: chunk_count, bytes });
        }
        cluster.apply(Command::SetTarget {
            revision: Revision::from("1"),
            parent: None,
            spec: digest,
            by: "ann".into(),
        });
        for node in ["n1", "n2", "n3"] {
            cluster.apply(Command::Probe(ProbeReport {
                resource: "a".into(),
                node: node.into(),
                incarnation: incarnation(node),
                identity: cluster.0.current_identity_digest(&"a".into()).unwrap(),
                reading: MonitorResult::Stopped,
                began: cluster.0.index,
                text: String::new(),
            }));
            let report = Some(WatchdogReport { facts: watchdog_info(), timing: test_cluster.spec.cluster.watchdog });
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
        let assignment_index = cluster.0.index;
        cluster.apply(Command::Claim {
            key: claim_key("a@n2"),
            incarnation: incarnation("n2"),
            assignment: assignment_index,
        });
        let epoch = cluster.0.claims[&claim_key("a@n2")].epoch;
        cluster.apply(Command::Report(hafen_state::OperationReport {
            key: claim_key("a@n2"),
            epoch,
            incarnation: incarnation("n2"),
            action: ActionKind::Start,
            status: ExecStatus::Exited(0),
            reading: None,
            began: cluster.0.index,
            duration_ms: 1,
            text: String::new(),
        }));
        cluster
    }

    fn apply(&mut self, command: Command) {
        let index = LogIndex(self.0.index.0 + 1);
        let (answers, _) = self.0.apply(index, &Entry { at_ms: 0, commands: vec![command.clone()] });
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
        let override_id = self.0.last_override;
        self.apply(if is_on { set_override } else { Command::ClearOverride { id: override_id, by: "ann".into() } });
    }

    fn start_leader(&mut self, node: &str, term: u64) {
        self.apply(Command::LeaderStart { node: node.into(), incarnation: incarnation(node), term });
    }

    fn suspect(&mut self, node: &str) {
        let leader = self.0.leader.as_ref().unwrap().incarnation.clone();
        let boot = incarnation(node).boot;
        self.apply(Command::Suspect { leader, node: node.into(), boot, reason: "silent".into() });
    }

    fn start_node(&self, name: &str) -> NodeDriver {
        let config =
            ReconcilerConfig { node: name.into(), incarnation: incarnation(name), facts: join_info(), cores: 2 };
        let mut driver = NodeDriver {
            node: Node::new(config, clock_at(0)),
            now_ms: 0,
            effects: Vec::new(),
            open_proposals: Vec::new(),
        };
        driver.step(0, NodeEvent::Committed(Arc::new(self.0.clone())));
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
            voters: ["n1", "n2", "n3"].map(NodeId::new).into(),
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

    fn hear_peers(&mut self, at_ms: u64, peers: &[&str]) {
        let contact = |name: &&str| {
            let (boot, age) = (incarnation(name).boot, Duration::ZERO);
            (
                NodeId::new(*name),
                PeerContact { boot, age, echoed_seq: Some(1), other_boots: BTreeMap::new(), reports: BTreeMap::new() },
            )
        };
        self.step(
            at_ms,
            NodeEvent::Contacts(ContactSnapshot { last_sent_seq: at_ms, peers: peers.iter().map(contact).collect() }),
        );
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
        let outcome = AgentOutcome {
            status: ExecStatus::Exited(exit_code),
            output: String::new(),
            duration: Duration::from_millis(5),
        };
        self.step(at_ms, NodeEvent::OpFinished { op, outcome });
    }

    fn watchdog_waits_ms(&mut self) -> Vec<u64> {
        let commands = self.take_effects().into_iter().filter_map(|effect| match effect {
            Effect::Propose { commands, .. } => Some(commands),
            _ => None,
        });
        let waits_ms = commands.flatten().filter_map(|command| match command {
            Command::WatchdogElapsed { waited_ms, .. } => Some(waited_ms),
            _ => None,
        });
        waits_ms.collect()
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

#[test]
fn low_lease_stops_all_services_and_the_idle_node_is_not_reset() {
    let mut driver = WatchdogCluster::new().start_node("n2").with_armed_watchdog();
    driver.hear_peers(100, &["n1", "n3"]);
    assert_eq!(driver.petted_until_ms(), Some(3_500), "selfStopAfter is 1.5 s, and stopBudget is 2 s");
    driver.take_effects();
    // All nodes are heard, but no heartbeat is acknowledged.
    driver.hear_peers(1_500, &["n1", "n3"]);
    assert!(driver.last_op(ActionKind::Stop).is_none());
    driver.hear_peers(1_501, &["n1", "n3"]);
    driver.finish_op(1_700, ActionKind::Stop, 0);
    assert_eq!(driver.petted_until_ms(), None, "a successful stop needs a probe to confirm it");
    driver.finish_op(1_800, ActionKind::Probe, 7);
    assert_eq!(driver.petted_until_ms(), Some(1_800 + 3_500));
    driver.hear_peers(60_000, &[]);
    assert_eq!(driver.petted_until_ms(), Some(63_500), "each step of an idle node extends the petting");
    assert!(driver.last_op(ActionKind::Start).is_none());
}

#[test]
fn watchdog_fires_if_a_service_is_not_stopped_in_time() {
    for (stop_exit_code, probe_exit_code) in [(1, None), (0, Some(0)), (0, Some(1))] {
        let mut driver = WatchdogCluster::new().start_node("n2").with_armed_watchdog();
        driver.hear_peers(1_501, &["n1", "n3"]);
        driver.finish_op(1_700, ActionKind::Stop, stop_exit_code);
        if let Some(exit_code) = probe_exit_code {
            driver.finish_op(1_800, ActionKind::Probe, exit_code);
        }
        driver.hear_peers(3_600, &["n1", "n3"]);
        driver.hear_peers(20_000, &["n1", "n3"]);
        assert_eq!(driver.petted_until_ms(), Some(3_500), "stop {stop_exit_code}, probe {probe_exit_code:?}");
    }
}

#[test]
fn a_lease_runs_from_when_the_heartbeat_was_sent_not_from_when_the_answer_came() {
    let mut driver = WatchdogCluster::new().start_node("n2").with_armed_watchdog();
    driver.step(1_400, NodeEvent::LeaseRenewed { sent_at: clock_at(200) });
    assert_eq!(driver.petted_until_ms(), Some(3_700));
    driver.hear_peers(1_701, &["n1", "n3"]);
    assert!(driver.last_op(ActionKind::Stop).is_some());
}

#[test]
fn stalled_node_gets_no_grace_for_its_lease() {
    let mut driver = WatchdogCluster::new().start_node("n2").with_armed_watchdog();
    driver.take_effects();
    // A node without a watchdog would wait for heartbeats after such a stall. This one must stop its services at once.
    driver.hear_peers(60_000, &["n1", "n3"]);
    assert!(driver.last_op(ActionKind::Stop).is_some());
    assert_eq!(driver.petted_until_ms(), None, "the watchdog may fire");
}

#[test]
fn quorum_loss_fence_stops_petting_immediately() {
    let mut test_cluster = TestCluster::new(&["n1", "n2", "n3"]);
    test_cluster.add_resources(&["a"]);
    test_cluster.spec.devices.values_mut().for_each(|device| device.agent = "watchdog".into());
    test_cluster.resource_mut("a").quorum_loss = QuorumLoss::Fence;
    let mut driver = WatchdogCluster::from_cluster(&test_cluster).start_node("n2").with_armed_watchdog();
    for at_ms in [500, 1_000, 1_400] {
        driver.hear_peers(at_ms, &["n1", "n3"]);
    }
    assert_eq!(driver.petted_until_ms(), Some(3_500));
    driver.step(1_600, NodeEvent::LeaseRenewed { sent_at: clock_at(1_500) });
    driver.hear_peers(2_000, &[]);
    assert_eq!(driver.petted_until_ms(), Some(0));
    driver.hear_peers(2_100, &["n1", "n3"]);
    driver.step(2_200, NodeEvent::LeaseRenewed { sent_at: clock_at(2_150) });
    assert_eq!(driver.petted_until_ms(), Some(0), "a renewed lease does not cancel the reset");
}

#[test]
fn a_boot_that_was_proven_off_resets_itself() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    cluster.suspect("n2");
    let leader = incarnation("n1");
    let watchdog_elapsed_command = Command::WatchdogElapsed {
        leader,
        node: "n2".into(),
        boot: incarnation("n2").boot,
        suspicion: 1,
        waited_ms: 12_000,
    };
    cluster.apply(watchdog_elapsed_command);
    driver.step(13_000, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    driver.step(13_100, NodeEvent::LeaseRenewed { sent_at: clock_at(13_000) });
    assert_eq!(driver.petted_until_ms(), Some(0));
}

#[test]
fn leader_counts_a_lease_from_its_last_ack_and_acks_no_suspect() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n1");
    driver.hear_peers(0, &["n2", "n3"]);
    driver.answer_proposals();
    assert_eq!(driver.confirm_leadership(5_000, &["n2", "n3"]), ["n2", "n3"]);
    // The leader is confirmed again, but no newer heartbeat of n2 has arrived. So the lease of n2 still counts from the
    // first confirmation.
    driver.hear_peers(6_000, &["n3"]);
    let repeated_heartbeats = [(NodeId::new("n2"), (incarnation("n2"), 5_000))].into();
    driver.step(
        6_500,
        NodeEvent::LeadershipConfirmed { term: 1, started_at: clock_at(6_400), heartbeats: repeated_heartbeats },
    );
    cluster.suspect("n2");
    driver.step(7_000, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    assert_eq!(driver.confirm_leadership(7_100, &["n2", "n3"]), ["n3"], "the lease of a suspect node is not renewed");
    driver.hear_peers(16_999, &["n3"]);
    driver.answer_proposals();
    assert_eq!(driver.watchdog_waits_ms(), Vec::<u64>::new());
    driver.hear_peers(17_000, &["n3"]);
    driver.answer_proposals();
    driver.hear_peers(17_000, &["n3"]);
    assert_eq!(driver.watchdog_waits_ms().first(), Some(&12_000));
}

#[test]
fn a_new_leader_counts_every_lease_from_its_own_start() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n1");
    driver.confirm_leadership(5_000, &["n2", "n3"]);
    // Another node led in the meantime, and may have acknowledged any heartbeat.
    driver.now_ms = 8_000;
    driver.set_leader("n3", 2);
    cluster.start_leader("n3", 2);
    cluster.suspect("n2");
    cluster.start_leader("n1", 3);
    driver.now_ms = 9_000;
    driver.set_leader("n1", 3);
    driver.step(9_000, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    driver.take_effects();
    assert_eq!(
        driver.confirm_leadership(9_500, &["n2"]),
        Vec::<String>::new(),
        "a confirmation from an older term is ignored"
    );
    driver.hear_peers(20_999, &["n3"]);
    driver.answer_proposals();
    assert_eq!(driver.watchdog_waits_ms(), Vec::<u64>::new());
    driver.hear_peers(21_000, &["n3"]);
    driver.answer_proposals();
    driver.hear_peers(21_000, &["n3"]);
    assert_eq!(driver.watchdog_waits_ms().first(), Some(&12_000));
}

#[test]
fn node_without_dependents_is_not_proven_off() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n1");
    cluster.suspect("n3");
    driver.step(1_000, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    driver.hear_peers(60_000, &["n2"]);
    driver.answer_proposals();
    driver.hear_peers(60_100, &["n2"]);
    assert_eq!(driver.watchdog_waits_ms(), Vec::<u64>::new(), "no service waits for the node to be proven off");
    assert_eq!(cluster.0.nodes["n3"].membership, Membership::Suspect);
}

#[test]
fn timeout_that_does_not_fit_the_lease_disarms_and_is_explained() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n2");
    driver.step(0, NodeEvent::LeaseRenewed { sent_at: clock_at(0) });
    driver.step(0, NodeEvent::WatchdogArmed(Ok(WatchdogInfo { timeout: Duration::from_secs(30), ..watchdog_info() })));
    assert_eq!(proposed_reports(&driver.take_effects()), [None], "the report of the previous daemon is withdrawn");
    cluster.withdraw_watchdog_report("n2");
    driver.step(10, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    assert!(has_disarm_effect(&driver.take_effects()));
    let problems = driver.node.problems();
    let LocalProblem::WatchdogNotArmed { reason, .. } = &problems[0] else { panic!("{problems:?}") };
    expect!["its time-out does not fit: (1s500ms selfStopAfter + 2s stopBudget + 2 x 30s watchdog time-out + 1s resetLatency) x (1 + 0.1%) + 1s margin = 1m5s565ms, more than 12s leaseTtl x (1 - 0.1%) = 11s988ms"].assert_eq(reason);
    driver.hear_peers(60_000, &["n1", "n3"]);
    assert!(driver.last_op(ActionKind::Stop).is_none(), "without an armed watchdog, the lease does not stop services");
    driver.step(60_000, NodeEvent::LeaseRenewed { sent_at: clock_at(60_000) });
    assert!(!has_arm_effect(&driver.take_effects()), "arming again would give the same time-out");
    // With a lease that is long enough, the watchdog is armed.
    change_lease_timing(&mut cluster, |timing| timing.lease_ttl = Duration::from_secs(80));
    driver.step(60_010, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    assert!(has_arm_effect(&driver.take_effects()));
}

#[test]
fn watchdog_removed_from_git_is_disarmed() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    let node = cluster.0.nodes.get_mut(&NodeId::new("n2")).unwrap();
    let mut document = hafen_state::StoredNodeManifest::clone(node.document.as_ref().unwrap());
    document.node.fencing.clear();
    node.document = Some(document.into());
    cluster.0.index.0 += 1;
    driver.take_effects();
    driver.step(100, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    let effects = driver.take_effects();
    assert!(!has_disarm_effect(&effects), "the watchdog stays armed until its report is withdrawn");
    assert_eq!(proposed_reports(&effects), [None]);
    cluster.apply(Command::Watchdog { node: "n2".into(), incarnation: incarnation("n2"), report: None });
    driver.step(200, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    assert!(has_disarm_effect(&driver.take_effects()));
    driver.hear_peers(60_000, &["n1", "n3"]);
    assert_eq!(driver.petted_until_ms(), None);
}

fn has_arm_effect(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| matches!(effect, Effect::ArmWatchdog { .. }))
}

fn has_disarm_effect(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| matches!(effect, Effect::DisarmWatchdog))
}

/// The reports about its watchdog that the node proposes. `None` withdraws the report of an armed watchdog.
fn proposed_reports(effects: &[Effect]) -> Vec<Option<WatchdogReport>> {
    let proposed_commands = effects.iter().filter_map(|effect| match effect {
        Effect::Propose { commands, .. } => Some(commands),
        _ => None,
    });
    let reports = proposed_commands.flatten().filter_map(|command| match command {
        Command::Watchdog { report, .. } => Some(report.clone()),
        _ => None,
    });
    reports.collect()
}

/// Changes the lease times of the target commit, and returns the new ones.
fn change_lease_timing(cluster: &mut WatchdogCluster, change: impl Fn(&mut LeaseTiming)) -> LeaseTiming {
    let mut timing = cluster.0.lease_timing();
    change(&mut timing);
    let digest = cluster.0.target.as_ref().unwrap().spec;
    let mut spec = Spec::clone(&cluster.0.specs[&digest]);
    spec.cluster.watchdog = timing;
    cluster.0.specs.insert(digest, Arc::new(spec));
    cluster.0.index.0 += 1;
    timing
}

#[test]
fn longer_lease_applies_once_agreed_and_a_shorter_one_at_once() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    let short_timing = cluster.0.lease_timing();
    let long_timing = change_lease_timing(&mut cluster, |timing| {
        timing.self_stop_after += Duration::from_secs(5);
        timing.lease_ttl += Duration::from_secs(20);
    });
    driver.take_effects();
    driver.step(10, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    driver.step(20, NodeEvent::LeaseRenewed { sent_at: clock_at(20) });
    assert_eq!(driver.petted_until_ms(), Some(3_520), "the shorter times apply until the new report is committed");
    let report = Some(WatchdogReport { facts: watchdog_info(), timing: long_timing });
    assert_eq!(proposed_reports(&driver.take_effects()), std::slice::from_ref(&report));
    cluster.apply(Command::Watchdog { node: "n2".into(), incarnation: incarnation("n2"), report });
    driver.step(30, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    driver.answer_proposals();
    assert_eq!(driver.petted_until_ms(), Some(8_520));
    driver.take_effects();
    // A commit restores the shorter times. The node uses them at once, although its committed report still has the
    // longer ones.
    change_lease_timing(&mut cluster, |timing| *timing = short_timing);
    driver.step(40, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    assert_eq!(driver.petted_until_ms(), Some(3_520));
    assert_eq!(
        proposed_reports(&driver.take_effects()),
        [Some(WatchdogReport { facts: watchdog_info(), timing: short_timing })]
    );
}

#[test]
fn watchdog_is_rearmed_with_a_new_timeout_after_its_report_is_withdrawn() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    let arms_watchdog = |effects: &[Effect]| effects.iter().any(|effect| matches!(effect, Effect::ArmWatchdog { .. }));
    change_lease_timing(&mut cluster, |timing| {
        timing.timeout = Duration::from_secs(5);
        timing.lease_ttl += Duration::from_secs(20);
    });
    driver.take_effects();
    driver.step(10, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    let effects = driver.take_effects();
    assert!(!arms_watchdog(&effects) && driver.node.is_watchdog_armed());
    assert_eq!(proposed_reports(&effects), [None]);
    cluster.apply(Command::Watchdog { node: "n2".into(), incarnation: incarnation("n2"), report: None });
    driver.answer_proposals();
    driver.step(20, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    assert!(arms_watchdog(&driver.take_effects()));
}

#[test]
fn services_of_a_node_whose_lease_proves_nothing_are_shown_as_blocked() {
    use hafen_model::Reason;
    let mut cluster = WatchdogCluster::new();
    let verdict = |cluster: &WatchdogCluster| {
        let spec = cluster.0.spec().unwrap();
        hafen_plan::assign(spec, &cluster.0).verdicts[&InstanceId::plain("a")].clone()
    };
    cluster.suspect("n2");
    assert_eq!(verdict(&cluster), hafen_plan::InstanceVerdict::Wait(Reason::NodeLost { node: "n2".into() }));
    cluster.apply(Command::Watchdog { node: "n2".into(), incarnation: incarnation("n2"), report: None });
    let hafen_plan::InstanceVerdict::Blocked(Reason::NotProvenOff { node, why }) = verdict(&cluster) else {
        panic!("{:?}", verdict(&cluster))
    };
    assert_eq!(node.as_str(), "n2");
    expect!["n2 has not reported an armed watchdog"].assert_eq(&why);
}

#[test]
fn impossible_fence_request_does_not_keep_a_heard_node_suspect() {
    let is_cleared = |report: Option<WatchdogReport>| {
        let mut cluster = WatchdogCluster::new();
        if report.is_none() {
            cluster.apply(Command::Watchdog { node: "n2".into(), incarnation: incarnation("n2"), report });
        }
        cluster.suspect("n2");
        cluster.apply(Command::SetOverride {
            scope: hafen_state::OverrideScope::Node("n2".into()),
            kind: hafen_state::OverrideKind::Fence,
            by: "ann".into(),
            reason: "hangs".into(),
            expires_ms: None,
        });
        let mut driver = cluster.start_node("n1");
        for half_seconds in 1..10 {
            driver.answer_proposals();
            driver.hear_peers(half_seconds * 500, &["n2", "n3"]);
        }
        driver.take_effects().iter().any(|effect| match effect {
            Effect::Propose { commands, .. } => commands.iter().any(|command| matches!(command, Command::Clear { .. })),
            _ => false,
        })
    };
    assert!(is_cleared(None), "a suspect node gets no lease, so it could never arm its watchdog");
    assert!(
        !is_cleared(Some(WatchdogReport { facts: watchdog_info(), timing: LeaseTiming::DEFAULT })),
        "the armed watchdog will fence the node"
    );
}

#[test]
fn isolated_node_keeps_its_services_during_and_after_maintenance() {
    let mut cluster = WatchdogCluster::new();
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    cluster.set_maintenance(true);
    driver.step(100, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    assert!(has_disarm_effect(&driver.take_effects()) && !driver.node.is_watchdog_armed());
    (1..40).for_each(|half_seconds| driver.hear_peers(half_seconds * 500, &[]));
    assert!(driver.node.is_isolated() && driver.last_op(ActionKind::Stop).is_none());
    // The maintenance ends for the other nodes. They cannot know whether n2 has learned that.
    cluster.suspect("n2");
    cluster.set_maintenance(false);
    assert!(cluster.0.watchdog_lease_expiry_wait(&"n2".into()).is_err());
    (40..120).for_each(|half_seconds| driver.hear_peers(half_seconds * 500, &[]));
    assert!(driver.last_op(ActionKind::Stop).is_none());
    // The log reaches n2 before the first heartbeat does.
    driver.step(63_010, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    driver.hear_peers(63_100, &["n1", "n3"]);
    assert!(driver.last_op(ActionKind::Stop).is_none() && !has_arm_effect(&driver.take_effects()));
    driver.step(63_200, NodeEvent::LeaseRenewed { sent_at: clock_at(63_150) });
    assert!(has_arm_effect(&driver.take_effects()));
    driver.step(63_300, NodeEvent::WatchdogArmed(Ok(watchdog_info())));
    assert_eq!(proposed_reports(&driver.take_effects()).len(), 1);
}

#[test]
fn a_report_that_may_still_be_on_its_way_keeps_a_watchdog_armed() {
    let mut cluster = WatchdogCluster::new();
    cluster.withdraw_watchdog_report("n2");
    let mut driver = cluster.start_node("n2").with_armed_watchdog();
    assert_eq!(proposed_reports(&driver.take_effects()).len(), 1);
    cluster.set_maintenance(true);
    driver.step(100, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    driver.hear_peers(20_000, &["n1", "n3"]);
    assert!(!has_disarm_effect(&driver.take_effects()), "the report could still be committed after the maintenance");
    driver.hear_peers(31_000, &["n1", "n3"]);
    assert!(has_disarm_effect(&driver.take_effects()));
}

#[test]
fn unwanted_inherited_watchdog_is_petted_until_it_is_disarmed() {
    let mut cluster = WatchdogCluster::new();
    let node = cluster.0.nodes.get_mut(&NodeId::new("n2")).unwrap();
    let mut document = hafen_state::StoredNodeManifest::clone(node.document.as_ref().unwrap());
    document.node.fencing.clear();
    node.document = Some(document.into());
    let mut driver = cluster.start_node("n2");
    driver.step(100, NodeEvent::LeaseRenewed { sent_at: clock_at(50) });
    assert_eq!(driver.petted_until_ms(), Some(3_550), "the leader still relies on the watchdog");
    assert!(!has_disarm_effect(&driver.take_effects()));
    cluster.withdraw_watchdog_report("n2");
    driver.step(200, NodeEvent::Committed(Arc::new(cluster.0.clone())));
    assert!(has_disarm_effect(&driver.take_effects()));
    driver.step(300, NodeEvent::WatchdogArmed(Err(WatchdogFailure("it cannot be stopped".into()))));
    assert!(driver.node.problem_messages()[0].contains("it cannot be stopped"));
}
