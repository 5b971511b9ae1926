//! Tests of this crate. `properties` tests the invariants with random commands, and `golden` tests the stored formats.
//! The other modules test one topic each.

mod alarms;
mod attributes;
mod claims;
mod events;
mod failures;
mod fencing;
mod golden;
mod guests;
mod leases;
mod members;
mod migration;
mod notices;
mod outbox;
mod properties;
mod reload;
mod replicas;
mod restarts;
mod rollout;
mod target;
mod updates;
mod watchdog;

use super::deploy::target::spec_to_chunks;
use super::*;
use crate::testing::{TestCluster, claim_key, instance_id};
use expect_test::{Expect, expect};
use hafen_model::*;

/// Three nodes that have joined and were probed, a leader, and a commit with `db`, `web` and the promotable clone `ms`
/// of `drbd` (two replicas, of which one may be promoted).
pub struct StateFixture {
    pub state: State,
    /// Holds the spec that the next `push` makes the target. Its own state is not used.
    pub manifests: TestCluster,
}

pub fn incarnation(node: &str, boot: u64, counter: u64) -> Incarnation {
    Incarnation { boot: BootId::new(format!("{node}-b{boot}")), counter }
}

pub fn join_info() -> NodeJoinInfo {
    NodeJoinInfo { addresses: Vec::new(), port: 7443, version: "1".into(), feature_level: 1, recipient: None }
}

/// Checks that a command was refused with `NotAllowed`, and compares the reason with a snapshot.
#[track_caller]
pub fn assert_not_allowed(result: Result<(), Refusal>, expected_reason: Expect) {
    let Err(Refusal::NotAllowed { reason }) = &result else { panic!("{result:?}") };
    expected_reason.assert_eq(reason);
}

impl StateFixture {
    pub fn new() -> Self {
        let mut manifests = TestCluster::new(&["n1", "n2", "n3"]);
        manifests.add_resources(&["db", "drbd", "web"]);
        let clone = manifests.add_clone("ms", "drbd");
        clone.max = Some(2);
        clone.promotable = Some(Promotable { max: 1, per_node: 1 });
        let mut fixture = Self { state: State { feature_level: 1, ..State::default() }, manifests };
        for node in ["n1", "n2", "n3"] {
            let admitted_node = AdmittedNode { addresses: Vec::new(), port: 7443 };
            fixture.state.admitted.insert(node.into(), admitted_node);
            fixture.apply_ok(Self::join_command(node, 1, 1));
        }
        fixture.apply_ok(Command::LeaderStart { node: "n1".into(), incarnation: incarnation("n1", 1, 1), term: 1 });
        fixture.apply_ok(Command::Tick { leader: incarnation("n1", 1, 1), elapsed_ms: 0, wall_ms: 1_000_000 });
        fixture.push("1");
        fixture.probe_all();
        fixture
    }

    /// Applies one command as an entry of its own. Checks that a refused command changes nothing but the index.
    pub fn try_apply(&mut self, command: Command) -> Result<(), Refusal> {
        let state_before = self.state.clone();
        let index = LogIndex(self.state.index.0 + 1);
        let (results, _) = self.state.apply(index, &Entry { at_ms: index.0 * 10, commands: vec![command] });
        let result = results.into_iter().next().unwrap();
        if result.is_err() {
            assert_eq!(State { index, ..state_before }, self.state, "refused, and yet it changed something");
        }
        result
    }

    /// Applies one command, and returns the events that it caused.
    pub fn apply_for_events(&mut self, command: Command) -> Vec<Event> {
        let index = LogIndex(self.state.index.0 + 1);
        self.state.apply(index, &Entry { at_ms: index.0 * 10, commands: vec![command] }).1
    }

    #[track_caller]
    pub fn apply_ok(&mut self, command: Command) {
        self.try_apply(command.clone()).unwrap_or_else(|refusal| panic!("{refusal}: {command:?}"));
    }

    pub fn join_command(node: &str, boot: u64, counter: u64) -> Command {
        Command::Join { node: node.into(), incarnation: incarnation(node, boot, counter), join_info: join_info() }
    }

    /// Reboots a node: the leader reports the end of the old boot, and the node joins with the boot number `boot`.
    #[track_caller]
    pub fn reboot(&mut self, node: &str, boot: u64) {
        let old_boot = self.state.nodes[node].incarnation.boot.clone();
        self.apply_ok(Command::Rebooted { leader: self.leader(), node: node.into(), boot: old_boot });
        self.apply_ok(Self::join_command(node, boot, 1));
    }

    /// A `Join` of a program that supports the newest feature level.
    pub fn latest_join_command(node: &str, boot: u64, counter: u64) -> Command {
        let join_info = NodeJoinInfo { feature_level: FEATURE_LEVEL, ..join_info() };
        Command::Join { node: node.into(), incarnation: incarnation(node, boot, counter), join_info }
    }

    pub fn leader(&self) -> Incarnation {
        self.state.leader.as_ref().unwrap().incarnation.clone()
    }

    pub fn push(&mut self, revision: &str) {
        let (digest, chunks) = spec_to_chunks(&self.manifests.spec);
        let total = chunks.len() as u32;
        for (number, bytes) in chunks.into_iter().enumerate() {
            self.apply_ok(Command::SpecChunk { digest, number: number as u32, total, bytes });
        }
        let parent = self.state.target.as_ref().map(|target| target.revision.clone());
        self.apply_ok(Command::SetTarget {
            revision: Revision::from(revision),
            parent,
            spec: digest,
            by: "ann".into(),
        });
    }

    pub fn probe_command(&self, resource: &str, node: &str, reading: MonitorResult) -> Command {
        Command::Probe(ProbeReport {
            resource: resource.into(),
            node: node.into(),
            incarnation: self.state.nodes[node].incarnation.clone(),
            identity: self.state.current_identity_digest(&resource.into()).unwrap(),
            reading,
            began: self.state.index,
            text: String::new(),
        })
    }

    pub fn probe_all(&mut self) {
        for resource in ["db", "drbd", "web"] {
            for node in ["n1", "n2", "n3"] {
                let _ = self.try_apply(self.probe_command(resource, node, MonitorResult::Stopped));
            }
        }
    }

    pub fn assign_after(
        &mut self,
        key_text: &str,
        role: Role,
        after: Vec<Precondition>,
        after_promote: Vec<Precondition>,
    ) {
        let key = claim_key(key_text);
        let placement = AssignedPlacement { node: key.node, role, reason: Reason::Placed, after, after_promote };
        let changes = vec![AssignmentChange { instance: key.instance, to: Some(placement) }];
        self.apply_ok(Command::Assign { leader: self.leader(), changes });
    }

    pub fn add_assignment(&mut self, key_text: &str, role: Role) {
        self.assign_after(key_text, role, Vec::new(), Vec::new());
    }

    pub fn claim_command(&self, key_text: &str) -> Command {
        let key = claim_key(key_text);
        let assignment = self.state.assignment.get(&key.instance).map_or(LogIndex(0), |assignment| assignment.index);
        let incarnation = self.state.nodes[&key.node].incarnation.clone();
        Command::Claim { key, incarnation, assignment }
    }

    pub fn claim(&mut self, key_text: &str) -> Result<(), Refusal> {
        let command = self.claim_command(key_text);
        self.try_apply(command)
    }

    pub fn claim_at(&self, key_text: &str) -> &Claim {
        &self.state.claims[&claim_key(key_text)]
    }

    pub fn report_command(
        &self,
        key_text: &str,
        action: ActionKind,
        exit_code: i32,
        reading: Option<MonitorResult>,
    ) -> Command {
        let claim = self.claim_at(key_text);
        Command::Report(OperationReport {
            key: claim_key(key_text),
            epoch: claim.epoch,
            incarnation: claim.incarnation.clone(),
            action,
            status: ExecStatus::Exited(exit_code),
            reading,
            began: self.state.index,
            duration_ms: 5,
            text: String::new(),
        })
    }

    pub fn report(&mut self, key_text: &str, action: ActionKind, exit_code: i32) -> Result<(), Refusal> {
        let command = self.report_command(key_text, action, exit_code, None);
        self.try_apply(command)
    }

    pub fn monitor(&mut self, key_text: &str, reading: MonitorResult) -> Result<(), Refusal> {
        let command = self.report_command(key_text, ActionKind::Monitor, 0, Some(reading));
        self.try_apply(command)
    }

    pub fn advance(&mut self, key_text: &str, phase: Phase) -> Result<(), Refusal> {
        let claim = self.claim_at(key_text);
        let epoch = claim.epoch;
        let incarnation = claim.incarnation.clone();
        self.try_apply(Command::Advance { key: claim_key(key_text), epoch, incarnation, to: phase })
    }

    pub fn release_command(&self, key_text: &str) -> Command {
        let claim = self.claim_at(key_text);
        Command::Release { key: claim_key(key_text), epoch: claim.epoch, incarnation: claim.incarnation.clone() }
    }

    pub fn release(&mut self, key_text: &str) -> Result<(), Refusal> {
        let command = self.release_command(key_text);
        self.try_apply(command)
    }

    /// Assigns, claims and starts an instance.
    #[track_caller]
    pub fn run(&mut self, key_text: &str) {
        let role = if key_text.starts_with("drbd") { Role::Unpromoted } else { Role::Started };
        self.add_assignment(key_text, role);
        self.claim(key_text).unwrap();
        self.report(key_text, ActionKind::Start, 0).unwrap();
    }

    #[track_caller]
    pub fn stop(&mut self, key_text: &str) {
        self.advance(key_text, Phase::Stopping).unwrap();
        self.release(key_text).unwrap();
    }

    pub fn suspect_command(&self, node: &str) -> Command {
        let boot = self.state.nodes[node].incarnation.boot.clone();
        Command::Suspect { leader: self.leader(), node: node.into(), boot, reason: "silent".into() }
    }

    pub fn suspect(&mut self, node: &str) {
        self.apply_ok(self.suspect_command(node));
    }

    pub fn fence_command(&self, node: &str, executor: &str) -> Command {
        Command::FenceStart {
            leader: self.leader(),
            node: node.into(),
            boot: self.state.nodes[node].incarnation.boot.clone(),
            level: 0,
            devices: vec![DeviceId::new(format!("pdu-{node}"))],
            executor: executor.into(),
            executor_incarnation: self.state.nodes[executor].incarnation.clone(),
            action: FencingAction::Reboot,
            timeout_ms: 20_000,
            reason: "silent".into(),
        }
    }

    pub fn fence(&mut self, node: &str, executor: &str) -> AttemptId {
        self.apply_ok(self.fence_command(node, executor));
        self.state.last_attempt
    }

    pub fn report_fence_result(&mut self, attempt: AttemptId, outcome: FenceOutcome) -> Result<(), Refusal> {
        let executor = self.state.attempts[&attempt].executor.clone();
        self.try_apply(Command::FenceResult { attempt, executor, outcome })
    }

    pub fn tick(&mut self, elapsed_ms: u64) {
        self.apply_ok(Command::Tick { leader: self.leader(), elapsed_ms, wall_ms: 0 });
    }

    pub fn membership(&self, node: &str) -> Membership {
        self.state.nodes[node].membership
    }
}
