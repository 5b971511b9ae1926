//! Builds the configurations, states and events that several tests need, and reads the effects of a node.

use crate::{Effect, NodeEvent, OpId, PeerContact, ReconcilerConfig};
use hafen_model::{AgentOutcome, BootId, Digest, ExecStatus, Incarnation, Revision, Spec};
use hafen_state::deploy::target::spec_to_chunks;
use hafen_state::testing::TestCluster;
use hafen_state::{Command, FEATURE_LEVEL, NodeJoinInfo, State, Target};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// What a node of the current version says about itself when it joins.
pub(crate) fn join_info() -> NodeJoinInfo {
    NodeJoinInfo {
        addresses: Vec::new(),
        port: 7443,
        version: "0".into(),
        feature_level: FEATURE_LEVEL,
        recipient: None,
    }
}

/// The configuration of a node on a machine with two processors.
pub(crate) fn node_config(name: &str, incarnation: Incarnation) -> ReconcilerConfig {
    ReconcilerConfig { node: name.into(), incarnation, facts: join_info(), cores: 2 }
}

/// The first run of the daemon on a boot.
pub(crate) fn first_incarnation_of_boot(boot: &str) -> Incarnation {
    Incarnation { boot: BootId::new(boot), counter: 1 }
}

/// The state of a test cluster, with the cluster's spec as the target.
pub(crate) fn state_with_target(cluster: &TestCluster) -> State {
    let mut state = cluster.state.clone();
    state.specs.insert(Digest::default(), Arc::new(cluster.spec.clone()));
    state.target = Some(Target {
        revision: Revision::new("a".repeat(40)),
        spec: Digest::default(),
        accepted_at: state.index,
        accepted_ms: 0,
        by: "ann".into(),
    });
    state
}

/// The commands of a push: they store a spec in chunks, and make it the target.
pub(crate) fn push_commands(spec: &Spec, revision: Revision, parent: Option<Revision>) -> Vec<Command> {
    let (digest, chunks) = spec_to_chunks(spec);
    let chunk_count = chunks.len() as u32;
    let mut commands = Vec::new();
    for (number, bytes) in (0..).zip(chunks) {
        commands.push(Command::SpecChunk { digest, number, total: chunk_count, bytes });
    }
    commands.push(Command::SetTarget { revision, parent, spec: digest, by: "ann".into() });
    commands
}

/// A peer whose heartbeat has just arrived, and that reports nothing about other nodes.
pub(crate) fn fresh_contact(boot: BootId, echoed_seq: Option<u64>) -> PeerContact {
    PeerContact { boot, age: Duration::ZERO, echoed_seq, other_boots: BTreeMap::new(), reports: BTreeMap::new() }
}

/// The event for an agent that has ended with this status and no output.
pub(crate) fn op_finished_event(op: OpId, status: ExecStatus) -> NodeEvent {
    NodeEvent::OpFinished { op, outcome: AgentOutcome { status, output: String::new(), duration: Duration::ZERO } }
}

/// The commands of all proposals among these effects, in order.
pub(crate) fn proposed_commands(effects: &[Effect]) -> Vec<Command> {
    let mut all_commands = Vec::new();
    for effect in effects {
        if let Effect::Propose { commands, .. } = effect {
            all_commands.extend(commands.iter().cloned());
        }
    }
    all_commands
}
