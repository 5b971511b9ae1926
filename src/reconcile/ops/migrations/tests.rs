//! Tests failed migrations with three `Node`s that share one `State`: which agent actions the nodes run, and which
//! claims remain.

use crate::tests::support::{fresh_contact, node_config, op_finished_event, state_with_target};
use crate::{ContactSnapshot, Effect, Node, NodeEvent};
use hafen_model::spec::guest::SizeMib;
use hafen_model::{ActionKind, ExecStatus, LogIndex, NodeId, OverrideId};
use hafen_state::port::{Applied, Leadership};
use hafen_state::testing::{TestCluster, claim_key, incarnation};
use hafen_state::{Entry, FEATURE_LEVEL, OverrideKind, OverrideScope, Phase, State};
use std::sync::Arc;
use std::time::Duration;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// `vm` runs on n1, `other` runs on n2, and n1 leads. The function `F` returns the agent's exit code for each request.
struct MigrationFixture<F> {
    state: State,
    nodes: Vec<Node>,
    now: Duration,
    exit_code_for_request: F,
    /// The requests to agents in order, such as `stop vm@n1`. Monitors are left out, and so are probes of resources
    /// without a claim there.
    agent_requests: Vec<String>,
}

impl<F: FnMut(&str) -> i32> MigrationFixture<F> {
    fn new(exit_code_for_request: F) -> Self {
        let mut cluster = TestCluster::new(&NODES);
        cluster.add_resources(&["vm", "other"]).resource_mut("vm").migratable = true;
        cluster.add_running(&["vm@n1", "other@n2"]);
        let mut state = state_with_target(&cluster);
        state.feature_level = FEATURE_LEVEL;
        for node in state.nodes.values_mut() {
            node.feature_level = FEATURE_LEVEL;
        }
        state.last_override = OverrideId(7);
        for (name, resource) in &cluster.spec.resources {
            let digest = resource.identity_digest();
            state.current_definitions.insert(name.clone(), digest);
            let definition = hafen_model::InstanceDefinition { resource: resource.clone(), clone: None };
            state.definitions.insert(digest, Arc::new(definition));
        }
        let now = Duration::from_secs(1000);
        let nodes = NODES.iter().map(|name| Node::new(node_config(name, incarnation(name)), now)).collect();
        let mut fixture = Self { state, nodes, now, exit_code_for_request, agent_requests: Vec::new() };
        for node_index in 0..NODES.len() {
            let leadership = Leadership {
                is_self: node_index == 0,
                term: 1,
                leader: Some("n1".into()),
                voters: NODES.map(NodeId::new).into(),
                ..Leadership::default()
            };
            fixture.step(node_index, NodeEvent::Leadership(leadership));
        }
        fixture.advance_rounds(20);
        fixture.agent_requests.clear();
        fixture
    }

    /// Passes one event to a node, and then everything that follows from it at once.
    fn step(&mut self, node_index: usize, event: NodeEvent) {
        let mut pending_events = vec![(node_index, event)];
        while let Some((node_index, event)) = pending_events.pop() {
            let wall_ms = self.now.as_millis() as u64;
            for effect in self.nodes[node_index].step(self.now, wall_ms, event) {
                match effect {
                    Effect::Propose { id, commands, .. } => {
                        let index = LogIndex(self.state.index.0 + 1);
                        let (answers, _) = self.state.apply(index, &Entry { at_ms: wall_ms, commands });
                        pending_events.push((
                            node_index,
                            NodeEvent::ProposalAnswered { id, result: Ok(Applied { index, answers }) },
                        ));
                        let state = Arc::new(self.state.clone());
                        pending_events
                            .extend((0..NODES.len()).map(|node| (node, NodeEvent::Committed(Arc::clone(&state)))));
                    }
                    Effect::RunAgent { op, request } => {
                        let request_line = format!("{} {}@{}", request.kind, request.instance, NODES[node_index]);
                        let is_claimed = request.epoch.is_some();
                        let exit_code = if is_claimed { (self.exit_code_for_request)(&request_line) } else { 7 };
                        if is_claimed && request.kind != ActionKind::Monitor {
                            self.agent_requests.push(request_line);
                        }
                        pending_events.insert(0, (node_index, op_finished_event(op, ExecStatus::Exited(exit_code))));
                    }
                    _ => {}
                }
            }
        }
    }

    fn advance_rounds(&mut self, round_count: u32) {
        for _ in 0..round_count {
            self.now += Duration::from_millis(200);
            for (node_index, name) in NODES.iter().enumerate() {
                let peers = NODES.iter().filter(|node| *node != name);
                let peers =
                    peers.map(|node| (NodeId::new(*node), fresh_contact(incarnation(node).boot, Some(1)))).collect();
                self.step(node_index, NodeEvent::Contacts(ContactSnapshot { last_sent_seq: 2, peers }));
                self.step(node_index, NodeEvent::Committed(Arc::new(self.state.clone())));
            }
        }
    }

    fn request_move_to_n2(&mut self) {
        let commands = vec![hafen_state::Command::SetOverride {
            scope: OverrideScope::Resource("vm".into()),
            kind: OverrideKind::Move { to: "n2".into() },
            by: "ann".into(),
            reason: String::new(),
            expires_ms: None,
        }];
        self.state.apply(LogIndex(self.state.index.0 + 1), &Entry { at_ms: 0, commands });
        self.advance_rounds(60);
    }

    fn runs_on(&self, node: &str) -> bool {
        let claim = self.state.claims.get(&claim_key(&format!("vm@{node}")));
        claim.is_some_and(|claim| claim.phase == Phase::Running && claim.failure.is_none())
    }
}

#[test]
fn failed_migration_probes_both_ends_and_keeps_the_source_running() {
    let mut fixture = MigrationFixture::new(|request_line| match request_line {
        "migrate_to vm@n1" => 1,
        "probe vm@n2" => 7,
        // The hypervisor (libvirtd) does not answer on n2.
        "stop vm@n2" => 1,
        _ => 0,
    });
    fixture.request_move_to_n2();
    assert_eq!(fixture.agent_requests, ["migrate_to vm@n1", "probe vm@n1", "probe vm@n2"]);
    assert!(fixture.runs_on("n1"));
    assert_eq!(fixture.state.claims_of(&"vm".into()).count(), 1, "the destination has no claim left");
    assert!(fixture.state.overrides.is_empty(), "the override for the move is cleared");
}

#[test]
fn a_target_that_cannot_clean_up_is_not_fenced_and_tried_again_after_a_pause() {
    let mut fixture = MigrationFixture::new(|request_line| match request_line {
        "migrate_to vm@n1" | "stop vm@n2" => 1,
        _ => 0,
    });
    fixture.request_move_to_n2();
    assert!(fixture.runs_on("n1"));
    let stop_count = fixture.agent_requests.iter().filter(|request_line| *request_line == "stop vm@n2").count();
    assert!((1..4).contains(&stop_count), "{:?}", fixture.agent_requests);
    assert!(fixture.state.attempts.is_empty());
    assert!(fixture.state.claims.values().flat_map(|claim| &claim.failure).all(|failure| !failure.fence));
}

#[test]
fn instance_lost_in_a_failed_migration_is_started_again() {
    let mut is_vm_gone = false;
    let mut fixture = MigrationFixture::new(move |request_line| match request_line {
        "migrate_to vm@n1" => {
            is_vm_gone = true;
            1
        }
        "probe vm@n1" if is_vm_gone => 7,
        "start vm@n1" => {
            is_vm_gone = false;
            0
        }
        "probe vm@n2" => 7,
        _ => 0,
    });
    fixture.request_move_to_n2();
    assert!(
        fixture.agent_requests.iter().any(|request_line| request_line.starts_with("start vm@")),
        "{:?}",
        fixture.agent_requests
    );
    assert!(NODES.iter().any(|node| fixture.runs_on(node)), "{:?}", fixture.state.claims);
}

#[test]
fn two_guests_of_any_size_or_five_small_ones_migrate_together() {
    let may_migrate = |sizes: &[u64]| super::may_migrate_together(&Vec::from_iter(sizes.iter().copied().map(SizeMib)));
    assert!(may_migrate(&[65_536, 65_536]));
    assert!(!may_migrate(&[65_536, 32, 32]));
    assert!(may_migrate(&[1024; 4]));
    assert!(!may_migrate(&[1024, 1024, 1024, 1025]));
    assert!(may_migrate(&[32; 5]));
    assert!(!may_migrate(&[32; 6]));
}
