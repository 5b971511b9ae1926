//! Tests operations whose agent cannot be run, and how a service recovers when its agent is repaired.

use crate::problems::LocalProblem;
use crate::tests::support::{join_info, node_config, push_commands};
use crate::*;
use hafen_model::{ActionKind, AgentOutcome, ExecStatus, LogIndex, MonitorResult, OnFail, OpName, Role};
use hafen_state::testing::{TestCluster, claim_key, incarnation};
use hafen_state::{
    AdmittedNode, AssignedPlacement, AssignmentChange, Entry, FEATURE_LEVEL, FailureKind, Phase, ProbeReport, Refusal,
};

/// One node that runs `db`, with time-outs of 20 s, and the state to which its commands are applied.
pub(crate) struct NodeFixture {
    pub state: State,
    node: Node,
    pub now: Duration,
    /// The agent actions that the node has started and that have not ended.
    pub running_ops: Vec<(OpId, AgentRequest)>,
    last_revision_number: u64,
}

impl NodeFixture {
    pub fn new(change: impl FnOnce(&mut TestCluster)) -> Self {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["db"]);
        change(&mut cluster);
        let mut state = State { feature_level: FEATURE_LEVEL, ..State::default() };
        for name in ["n1", "n2"] {
            state.admitted.insert(name.into(), AdmittedNode { addresses: Vec::new(), port: 7443 });
            let command = Command::Join { node: name.into(), incarnation: incarnation(name), join_info: join_info() };
            apply(&mut state, command).unwrap();
        }
        let now = Duration::from_secs(1_000);
        let config = node_config("n1", incarnation("n1"));
        let mut fixture =
            Self { state, node: Node::new(config, now), now, running_ops: Vec::new(), last_revision_number: 0 };
        let leadership = Leadership { leader: Some("n2".into()), ..Leadership::default() };
        fixture.node.step(now, 0, NodeEvent::Leadership(leadership));
        fixture.commit(Command::LeaderStart { node: "n1".into(), incarnation: incarnation("n1"), term: 1 });
        fixture.push_spec(&cluster);
        fixture
    }

    pub fn push_spec(&mut self, cluster: &TestCluster) {
        let parent_revision = self.state.target.as_ref().map(|target| target.revision.clone());
        self.last_revision_number += 1;
        let revision = hafen_model::Revision::new(format!("{:040}", self.last_revision_number));
        for command in push_commands(&cluster.spec, revision, parent_revision) {
            self.commit(command);
        }
    }

    #[track_caller]
    fn commit(&mut self, command: Command) {
        apply(&mut self.state, command.clone()).unwrap_or_else(|refusal| panic!("{refusal}: {command:?}"));
    }

    /// Reports for both nodes that the resource does not run there, then assigns the instance.
    pub fn add_assignment(&mut self, instance_at_node: &str) {
        let key = claim_key(instance_at_node);
        for node in ["n1", "n2"] {
            let report = ProbeReport {
                resource: "db".into(),
                node: node.into(),
                incarnation: incarnation(node),
                identity: self.state.current_identity_digest(&"db".into()).unwrap(),
                reading: MonitorResult::Stopped,
                began: self.state.index,
                text: String::new(),
            };
            _ = apply(&mut self.state, Command::Probe(report));
        }
        let reason = hafen_model::Reason::Placed;
        let placement = AssignedPlacement {
            node: key.node,
            role: Role::Started,
            reason,
            after: Vec::new(),
            after_promote: Vec::new(),
        };
        let assignment_changes = vec![AssignmentChange { instance: key.instance, to: Some(placement) }];
        self.commit(Command::Assign { leader: incarnation("n1"), changes: assignment_changes });
    }

    pub fn step(&mut self, event: NodeEvent) {
        let effects = self.node.step(self.now, 0, event);
        for effect in effects {
            match effect {
                Effect::Propose { id, commands, .. } => {
                    let index = LogIndex(self.state.index.0 + 1);
                    let (answers, _) = self.state.apply(index, &Entry { at_ms: 0, commands });
                    let state = std::sync::Arc::new(self.state.clone());
                    self.step(NodeEvent::Committed(state));
                    self.step(NodeEvent::ProposalAnswered { id, result: Ok(Applied { index, answers }) });
                }
                Effect::RunAgent { op, request } => self.running_ops.push((op, request)),
                _ => {}
            }
        }
    }

    pub fn sync_state(&mut self) {
        self.step(NodeEvent::Committed(std::sync::Arc::new(self.state.clone())));
    }

    /// Lets this much time pass. Each operation ends at once, with the status that `status` gives.
    pub fn advance(&mut self, duration_to_pass: Duration, status: impl Fn(&AgentRequest) -> ExecStatus) {
        let end_time = self.now + duration_to_pass;
        while self.now < end_time {
            for (op, request) in std::mem::take(&mut self.running_ops) {
                let outcome = AgentOutcome {
                    status: status(&request),
                    output: "words".into(),
                    duration: Duration::from_millis(1),
                };
                self.step(NodeEvent::OpFinished { op, outcome });
            }
            self.now += Duration::from_millis(500);
            self.step(NodeEvent::Tick);
        }
    }

    pub fn claim(&self) -> Option<&hafen_state::Claim> {
        self.state.claims.get(&claim_key("db@n1"))
    }
}

fn apply(state: &mut State, command: Command) -> Result<(), Refusal> {
    let index = LogIndex(state.index.0 + 1);
    state.apply(index, &Entry { at_ms: 0, commands: vec![command] }).0.remove(0)
}

pub(crate) fn agent_succeeds(request: &AgentRequest) -> ExecStatus {
    ExecStatus::Exited(if request.kind == ActionKind::Probe { 7 } else { 0 })
}

fn agent_cannot_run(_: &AgentRequest) -> ExecStatus {
    ExecStatus::NotRun
}

fn fixture_with_running_db() -> NodeFixture {
    let mut fixture = NodeFixture::new(|cluster| {
        let db_resource = cluster.resource_mut("db");
        db_resource.operations.get_mut(&OpName::Stop).unwrap().on_fail = OnFail::Fence;
        let monitor = db_resource.operations.get_mut(&OpName::Monitor).unwrap();
        monitor.interval = Duration::from_secs(2);
    });
    fixture.add_assignment("db@n1");
    fixture.sync_state();
    fixture.advance(Duration::from_secs(3), agent_succeeds);
    assert!(fixture.claim().is_some_and(|claim| claim.phase == Phase::Running && claim.failure.is_none()));
    fixture
}

#[test]
fn monitor_that_cannot_be_run_is_never_a_failure() {
    let mut fixture = fixture_with_running_db();
    let index = fixture.state.index;
    fixture.advance(Duration::from_secs(300), agent_cannot_run);
    assert!(fixture.claim().is_some_and(|claim| claim.phase == Phase::Running && claim.failure.is_none()));
    assert_eq!(fixture.state.index, index, "no log entry is written");
    assert!(has_agent_problem(&fixture.node), "the status shows the problem");
    fixture.advance(Duration::from_secs(3), agent_succeeds);
    assert!(!has_agent_problem(&fixture.node));
}

fn has_agent_problem(node: &Node) -> bool {
    node.problems().iter().any(|problem| matches!(problem, LocalProblem::AgentNotRun { .. }))
}

#[test]
fn start_that_cannot_be_run_is_retried_for_five_seconds_and_needs_no_stop() {
    let mut fixture = NodeFixture::new(|_| {});
    fixture.add_assignment("db@n1");
    fixture.sync_state();
    fixture.advance(Duration::from_secs(4), agent_cannot_run);
    assert!(fixture.claim().is_some_and(|claim| claim.phase == Phase::Starting), "the fault may be brief");
    let stop_count = std::cell::Cell::new(0);
    fixture.advance(Duration::from_secs(3), |request| {
        stop_count.set(stop_count.get() + u32::from(request.kind == ActionKind::Stop));
        ExecStatus::NotRun
    });
    assert!(fixture.claim().is_none() && stop_count.get() == 0);
    assert!(fixture.state.history[&claim_key("db@n1")].start_failed, "another node is tried");
}

#[test]
fn stop_that_cannot_be_run_does_not_fence_a_healthy_node() {
    let mut fixture = fixture_with_running_db();
    let assignment_changes = vec![AssignmentChange { instance: claim_key("db@n1").instance, to: None }];
    fixture.commit(Command::Assign { leader: incarnation("n1"), changes: assignment_changes });
    fixture.sync_state();
    fixture.advance(Duration::from_secs(60), agent_cannot_run);
    let failure = fixture.claim().and_then(|claim| claim.failure.clone()).unwrap();
    assert_eq!((failure.kind, failure.fence, failure.blocked), (FailureKind::NotRun, false, false));
    assert_eq!(fixture.state.fence_request_reason(&"n1".into()), None);
    fixture.advance(Duration::from_secs(4), agent_succeeds);
    assert!(fixture.claim().is_none(), "the stop was retried until its agent could be run");
}

/// The monitor reports a failure, and no other action can be run.
fn monitor_fails(request: &AgentRequest) -> ExecStatus {
    match request.kind {
        ActionKind::Monitor => ExecStatus::Exited(1),
        _ => ExecStatus::NotRun,
    }
}

fn asks_for_fencing(fixture: &NodeFixture) -> bool {
    fixture.claim().and_then(|claim| claim.failure.as_ref()).unwrap().fence
}

#[test]
fn failed_service_whose_stop_cannot_be_run_requests_fencing() {
    let mut fixture = fixture_with_running_db();
    fixture.advance(Duration::from_secs(15), monitor_fails);
    assert!(!asks_for_fencing(&fixture), "the stop is retried for its time-out of 20 s");
    fixture.advance(Duration::from_secs(12), monitor_fails);
    assert!(asks_for_fencing(&fixture));
    assert_eq!(fixture.state.fence_request_reason(&"n1".into()), None, "n2 alone would have no quorum");
}

/// The start times out, and all other actions find that its processes are still there.
fn start_times_out(request: &AgentRequest) -> ExecStatus {
    match request.kind {
        ActionKind::Start => ExecStatus::TimedOut,
        _ => ExecStatus::Lingering,
    }
}

#[test]
fn claim_is_kept_while_processes_of_a_timed_out_start_linger() {
    let mut fixture = NodeFixture::new(|cluster| {
        cluster.resource_mut("db").operations.get_mut(&OpName::Stop).unwrap().on_fail = OnFail::Block
    });
    fixture.add_assignment("db@n1");
    fixture.sync_state();
    fixture.advance(Duration::from_secs(10), start_times_out);
    assert!(fixture.claim().is_some_and(|claim| claim.failure.as_ref().is_some_and(|failure| failure.blocked)));
    // The node probes again by itself, and releases the claim when no process is left.
    fixture.advance(Duration::from_secs(10), agent_succeeds);
    assert!(fixture.claim().is_none_or(|claim| claim.failure.is_none()));
}

fn agent_missing(request: &AgentRequest) -> ExecStatus {
    match request.kind {
        ActionKind::Probe => ExecStatus::NotInstalled,
        _ => ExecStatus::NotRun,
    }
}

fn probe_reading_of_n1(fixture: &NodeFixture) -> Option<MonitorResult> {
    fixture.state.probes.values().find(|probe| probe.incarnation == incarnation("n1")).map(|probe| probe.reading)
}

#[test]
fn missing_agent_is_probed_again_automatically() {
    let mut fixture = NodeFixture::new(|_| {});
    fixture.sync_state();
    fixture.advance(Duration::from_secs(2), agent_missing);
    assert_eq!(probe_reading_of_n1(&fixture), Some(MonitorResult::NotInstalled));
    fixture.advance(Duration::from_secs(30), agent_missing);
    assert_eq!(probe_reading_of_n1(&fixture), Some(MonitorResult::NotInstalled));
    fixture.advance(Duration::from_secs(61), agent_succeeds);
    assert_eq!(probe_reading_of_n1(&fixture), Some(MonitorResult::Stopped));
}

#[test]
fn probe_that_cannot_be_run_holds_nothing_up_and_is_made_up_for() {
    let mut fixture = NodeFixture::new(|_| {});
    fixture.sync_state();
    fixture.advance(Duration::from_secs(2), agent_succeeds);
    fixture.commit(Command::ClearFailures { resource: None, node: None, by: "ann".into() });
    fixture.sync_state();
    fixture.advance(Duration::from_secs(3), agent_cannot_run);
    assert!(fixture.state.awaits_probe(&"db".into(), &"n1".into()), "the fault may be brief");
    fixture.advance(Duration::from_secs(4), agent_cannot_run);
    assert!(!fixture.state.awaits_probe(&"db".into(), &"n1".into()));
    fixture.advance(Duration::from_secs(2), agent_succeeds);
    assert_eq!(probe_reading_of_n1(&fixture), Some(MonitorResult::Stopped));
}

#[test]
fn the_stored_failure_holds_the_cause_at_the_end_of_a_long_line() {
    const CAUSE: &str = "Permission denied";
    let mut fixture = NodeFixture::new(|_| {});
    fixture.add_assignment("db@n1");
    fixture.sync_state();
    let (op, request) = fixture.running_ops.pop().expect("the start has begun");
    assert_eq!(request.kind, ActionKind::Start);
    let output = format!("cannot open {}: {CAUSE}\ngiving up", "/directory".repeat(40));
    let outcome = AgentOutcome { status: ExecStatus::Exited(1), output, duration: Duration::ZERO };
    fixture.step(NodeEvent::OpFinished { op, outcome });
    let stored_failure = &fixture.state.history[&claim_key("db@n1")].last_failure;
    assert!(stored_failure.ends_with(CAUSE), "{stored_failure}");
}
