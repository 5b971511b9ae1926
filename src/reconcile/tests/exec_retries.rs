//! Operations that cannot be run, and causes that keep a service down. The tests use a real node and a real state over
//! several steps.

use crate::*;
use hafen_model::{ActionKind, ExecStatus, LogIndex, OnFail, OpName, Outcome, Reading, Role};
use hafen_state::testing::{World, incarnation, key};
use hafen_state::{Admitted, AssignChange, Assigned, Entry, FEATURE_LEVEL, FailureKind, Phase, ProbeReport, Refusal};

/// One node that runs `db`, with time-outs of 20 s, and the state to which its commands are applied.
pub(crate) struct Case {
    pub state: State,
    node: Node,
    pub now: Duration,
    /// Requests to agents that have not ended.
    pub running: Vec<(OpId, AgentRequest)>,
    last: u64,
}

impl Case {
    pub fn new(change: impl FnOnce(&mut World)) -> Self {
        let mut world = World::new(&["n1", "n2"]);
        world.resources(&["db"]);
        change(&mut world);
        let mut state = State { feature_level: FEATURE_LEVEL, ..State::default() };
        let facts = JoinFacts {
            addresses: Vec::new(),
            port: 7443,
            version: "0".into(),
            feature_level: FEATURE_LEVEL,
            recipient: None,
        };
        for name in ["n1", "n2"] {
            state.admitted.insert(name.into(), Admitted { addresses: Vec::new(), port: 7443 });
            let command = Command::Join { node: name.into(), incarnation: incarnation(name), facts: facts.clone() };
            apply(&mut state, command).unwrap();
        }
        let now = Duration::from_secs(1_000);
        let config = Config { node: "n1".into(), incarnation: incarnation("n1"), facts, cores: 2 };
        let mut case = Self { state, node: Node::new(config, now), now, running: Vec::new(), last: 0 };
        let led = Leadership { leader: Some("n2".into()), ..Leadership::default() };
        case.node.step(now, 0, Event::Leadership(led));
        let (node, start) = ("n1".into(), incarnation("n1"));
        case.log(Command::LeaderStart { node, incarnation: start, term: 1 });
        case.push(&world);
        case
    }

    pub fn push(&mut self, world: &World) {
        let (digest, chunks) = hafen_state::deploy::target::spec_to_chunks(&world.spec);
        let total = chunks.len() as u32;
        for (number, bytes) in chunks.into_iter().enumerate() {
            self.log(Command::SpecChunk { digest, number: number as u32, total, bytes });
        }
        let parent = self.state.target.as_ref().map(|target| target.revision.clone());
        self.last += 1;
        let revision = hafen_model::Revision::new(format!("{:040}", self.last));
        self.log(Command::SetTarget { revision, parent, spec: digest, by: "ann".into() });
    }

    #[track_caller]
    fn log(&mut self, command: Command) {
        apply(&mut self.state, command.clone()).unwrap_or_else(|refusal| panic!("{refusal}: {command:?}"));
    }

    /// Reports for both nodes that the resource does not run there, then assigns the instance.
    pub fn assign(&mut self, text: &str) {
        let key = key(text);
        for node in ["n1", "n2"] {
            let report = ProbeReport {
                resource: "db".into(),
                node: node.into(),
                incarnation: incarnation(node),
                identity: self.state.current_identity(&"db".into()).unwrap(),
                reading: Reading::Stopped,
                began: self.state.index,
                text: String::new(),
            };
            _ = apply(&mut self.state, Command::Probe(report));
        }
        let reason = hafen_model::Reason::Placed;
        let to = Assigned { node: key.node, role: Role::Started, reason, after: Vec::new(), after_promote: Vec::new() };
        let changes = vec![AssignChange { instance: key.instance, to: Some(to) }];
        self.log(Command::Assign { leader: incarnation("n1"), changes });
    }

    pub fn step(&mut self, event: Event) {
        let effects = self.node.step(self.now, 0, event);
        for effect in effects {
            match effect {
                Effect::Propose { id, commands, .. } => {
                    let index = LogIndex(self.state.index.0 + 1);
                    let (answers, _) = self.state.apply(index, &Entry { at_ms: 0, commands });
                    let state = std::sync::Arc::new(self.state.clone());
                    self.step(Event::Committed(state));
                    self.step(Event::Answered { id, result: Ok(Applied { index, answers }) });
                }
                Effect::Run { op, request } => self.running.push((op, request)),
                _ => {}
            }
        }
    }

    pub fn settle(&mut self) {
        self.step(Event::Committed(std::sync::Arc::new(self.state.clone())));
    }

    /// Lets this much time pass. Each operation ends at once, with the status that `status` gives.
    pub fn pass(&mut self, time: Duration, status: impl Fn(&AgentRequest) -> ExecStatus) {
        let end = self.now + time;
        while self.now < end {
            for (op, request) in std::mem::take(&mut self.running) {
                let (output, duration) = ("words".to_owned(), Duration::from_millis(1));
                let outcome = Outcome { status: status(&request), output, duration };
                self.step(Event::Finished { op, outcome });
            }
            self.now += Duration::from_millis(500);
            self.step(Event::Tick);
        }
    }

    pub fn claim(&self) -> Option<&hafen_state::Claim> {
        self.state.claims.get(&key("db@n1"))
    }
}

fn apply(state: &mut State, command: Command) -> Result<(), Refusal> {
    let index = LogIndex(state.index.0 + 1);
    state.apply(index, &Entry { at_ms: 0, commands: vec![command] }).0.remove(0)
}

pub(crate) fn works(request: &AgentRequest) -> ExecStatus {
    ExecStatus::Exited(if request.kind == ActionKind::Probe { 7 } else { 0 })
}

fn not_run(_: &AgentRequest) -> ExecStatus {
    ExecStatus::NotRun
}

fn running() -> Case {
    let mut case = Case::new(|w| {
        let db = w.resource("db");
        db.operations.get_mut(&OpName::Stop).unwrap().on_fail = OnFail::Fence;
        let monitor = db.operations.get_mut(&OpName::Monitor).unwrap();
        monitor.interval = Duration::from_secs(2);
    });
    case.assign("db@n1");
    case.settle();
    case.pass(Duration::from_secs(3), works);
    assert!(case.claim().is_some_and(|claim| claim.phase == Phase::Running && claim.failure.is_none()));
    case
}

#[test]
fn a_monitor_that_cannot_be_run_is_no_failure_however_long_that_lasts() {
    let mut case = running();
    let index = case.state.index;
    case.pass(Duration::from_secs(300), not_run);
    assert!(case.claim().is_some_and(|claim| claim.phase == Phase::Running && claim.failure.is_none()));
    assert_eq!(case.state.index, index, "and costs no entry");
    assert!(!case.node.unrun_troubles().is_empty(), "but is told");
    case.pass(Duration::from_secs(3), works);
    assert!(case.node.unrun_troubles().is_empty());
}

#[test]
fn a_start_that_never_began_is_tried_for_its_time_and_needs_no_stop() {
    let mut case = Case::new(|_| {});
    case.assign("db@n1");
    case.settle();
    case.pass(Duration::from_secs(10), not_run);
    assert!(case.claim().is_some_and(|claim| claim.phase == Phase::Starting), "its time is not up");
    let stops = std::cell::Cell::new(0);
    case.pass(Duration::from_secs(12), |request| {
        stops.set(stops.get() + u32::from(request.kind == ActionKind::Stop));
        ExecStatus::NotRun
    });
    assert!(case.claim().is_none() && stops.get() == 0);
    assert!(case.state.history[&key("db@n1")].start_failed, "another node is tried");
}

#[test]
fn a_stop_that_cannot_be_run_gets_no_node_fenced_on_which_all_is_well() {
    let mut case = running();
    let changes = vec![AssignChange { instance: key("db@n1").instance, to: None }];
    case.log(Command::Assign { leader: incarnation("n1"), changes });
    case.settle();
    case.pass(Duration::from_secs(60), not_run);
    let failure = case.claim().and_then(|claim| claim.failure.clone()).unwrap();
    assert_eq!((failure.kind, failure.fence, failure.blocked), (FailureKind::NotRun, false, false));
    assert_eq!(case.state.fence_asked(&"n1".into()), None);
    case.pass(Duration::from_secs(4), works);
    assert!(case.claim().is_none(), "it was tried until it could be run");
}

#[test]
fn what_had_failed_is_worth_a_fence_when_its_stop_cannot_be_run() {
    let mut case = running();
    let stops = |request: &AgentRequest| match request.kind {
        ActionKind::Monitor => ExecStatus::Exited(1),
        _ => ExecStatus::NotRun,
    };
    case.pass(Duration::from_secs(15), stops);
    let asks_for_fencing = |case: &Case| case.claim().and_then(|claim| claim.failure.as_ref()).unwrap().fence;
    assert!(!asks_for_fencing(&case), "the stop has 20 s");
    case.pass(Duration::from_secs(12), stops);
    assert!(asks_for_fencing(&case));
    assert_eq!(case.state.fence_asked(&"n1".into()), None, "n2 alone would have no quorum");
}

#[test]
fn nothing_is_released_while_processes_of_a_cut_off_start_live_on() {
    let mut case = Case::new(|w| w.resource("db").operations.get_mut(&OpName::Stop).unwrap().on_fail = OnFail::Block);
    case.assign("db@n1");
    case.settle();
    let lingers = |request: &AgentRequest| match request.kind {
        ActionKind::Start => ExecStatus::TimedOut,
        _ => ExecStatus::Lingering,
    };
    case.pass(Duration::from_secs(10), lingers);
    assert!(case.claim().is_some_and(|claim| claim.failure.as_ref().is_some_and(|failure| failure.blocked)));
    // The node probes again by itself, and releases the claim when no process is left.
    case.pass(Duration::from_secs(10), works);
    assert!(case.claim().is_none_or(|claim| claim.failure.is_none()));
}

#[test]
fn an_agent_that_was_not_installed_is_asked_again_by_itself() {
    let mut case = Case::new(|_| {});
    case.settle();
    let missing = |request: &AgentRequest| match request.kind {
        ActionKind::Probe => ExecStatus::NotInstalled,
        _ => ExecStatus::NotRun,
    };
    case.pass(Duration::from_secs(2), missing);
    let reading = |case: &Case| {
        case.state.probes.values().find(|probe| probe.incarnation == incarnation("n1")).map(|p| p.reading)
    };
    assert_eq!(reading(&case), Some(Reading::NotInstalled));
    case.pass(Duration::from_secs(30), missing);
    assert_eq!(reading(&case), Some(Reading::NotInstalled));
    case.pass(Duration::from_secs(61), works);
    assert_eq!(reading(&case), Some(Reading::Stopped));
}
