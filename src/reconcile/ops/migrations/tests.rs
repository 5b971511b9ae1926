//! A migration that fails, played by real nodes over one state: what they ask of the agents, and which claims are left.

use crate::tests::restarts::facts;
use crate::{Config, Contact, Contacts, Effect, Event, Node, OpId};
use hafen_model::{ActionKind, Digest, ExecStatus, LogIndex, NodeId, OverrideId, Revision};
use hafen_state::port::{Applied, Leadership};
use hafen_state::testing::{World, incarnation, key};
use hafen_state::{Entry, FEATURE_LEVEL, OverrideKind, Phase, Scope, State, Target};
use std::sync::Arc;
use std::time::Duration;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// `vm` runs on n1, `other` runs on n2, and n1 leads. `agent` gives the exit code of each request.
struct Play<F> {
    state: State,
    nodes: Vec<Node>,
    now: Duration,
    agent: F,
    /// The requests to agents in order, such as `stop vm@n1`. Monitors are left out, and so are probes of resources
    /// without a claim there.
    asked: Vec<String>,
}

impl<F: FnMut(&str) -> i32> Play<F> {
    fn new(agent: F) -> Self {
        let mut w = World::new(&NODES);
        w.resources(&["vm", "other"]).resource("vm").migratable = true;
        w.runs(&["vm@n1", "other@n2"]);
        let mut state = w.state.clone();
        state.feature_level = FEATURE_LEVEL;
        for node in state.nodes.values_mut() {
            node.feature_level = FEATURE_LEVEL;
        }
        state.last_override = OverrideId(7);
        state.specs.insert(Digest::default(), Arc::new(w.spec.clone()));
        let (revision, by) = (Revision::new("a".repeat(40)), "ann".to_owned());
        for (name, resource) in &w.spec.resources {
            let digest = State::identity(&hafen_model::Definition { resource: resource.clone(), clone: None });
            state.current.insert(name.clone(), digest);
            let definition = hafen_model::Definition { resource: resource.clone(), clone: None };
            state.definitions.insert(digest, Arc::new(definition));
        }
        state.target = Some(Target { revision, spec: Digest::default(), accepted_at: state.index, accepted_ms: 0, by });
        let now = Duration::from_secs(1000);
        let config =
            |name: &str| Config { node: name.into(), incarnation: incarnation(name), facts: facts(), cores: 2 };
        let nodes = NODES.iter().map(|name| Node::new(config(name), now)).collect();
        let mut play = Self { state, nodes, now, agent, asked: Vec::new() };
        for place in 0..NODES.len() {
            let leadership = Leadership {
                is_self: place == 0,
                term: 1,
                leader: Some("n1".into()),
                voters: NODES.map(NodeId::new).into(),
                ..Leadership::default()
            };
            play.step(place, Event::Leadership(leadership));
        }
        play.pass(20);
        play.asked.clear();
        play
    }

    /// Passes one event to a node, and then everything that follows from it at once.
    fn step(&mut self, place: usize, event: Event) {
        let mut events = vec![(place, event)];
        while let Some((place, event)) = events.pop() {
            let wall_ms = self.now.as_millis() as u64;
            for effect in self.nodes[place].step(self.now, wall_ms, event) {
                match effect {
                    Effect::Propose { id, commands, .. } => {
                        let index = LogIndex(self.state.index.0 + 1);
                        let (answers, _) = self.state.apply(index, &Entry { at_ms: wall_ms, commands });
                        events.push((place, Event::Answered { id, result: Ok(Applied { index, answers }) }));
                        let state = Arc::new(self.state.clone());
                        events.extend((0..NODES.len()).map(|node| (node, Event::Committed(Arc::clone(&state)))));
                    }
                    Effect::Run { op, request } => {
                        let asked = format!("{} {}@{}", request.kind, request.instance, NODES[place]);
                        let own = request.epoch.is_some();
                        let code = if own { (self.agent)(&asked) } else { 7 };
                        if own && request.kind != ActionKind::Monitor {
                            self.asked.push(asked);
                        }
                        events.insert(0, (place, finished(op, code)));
                    }
                    _ => {}
                }
            }
        }
    }

    fn pass(&mut self, rounds: u32) {
        for _ in 0..rounds {
            self.now += Duration::from_millis(200);
            for (place, name) in NODES.iter().enumerate() {
                let contact = |node: &&str| Contact {
                    boot: incarnation(node).boot,
                    age: Duration::ZERO,
                    echoed: Some(1),
                    others: Default::default(),
                    heard: Default::default(),
                };
                let peers = NODES.iter().filter(|node| *node != name);
                let peers = peers.map(|node| (NodeId::new(*node), contact(node))).collect();
                self.step(place, Event::Contacts(Contacts { sent: 2, peers }));
                self.step(place, Event::Committed(Arc::new(self.state.clone())));
            }
        }
    }

    fn moves_to_n2(&mut self) {
        let (by, reason) = ("ann".into(), String::new());
        let (scope, kind) = (Scope::Resource("vm".into()), OverrideKind::Move { to: "n2".into() });
        let commands = vec![hafen_state::Command::SetOverride { scope, kind, by, reason, expires_ms: None }];
        self.state.apply(LogIndex(self.state.index.0 + 1), &Entry { at_ms: 0, commands });
        self.pass(60);
    }

    fn runs_on(&self, node: &str) -> bool {
        let claim = self.state.claims.get(&key(&format!("vm@{node}")));
        claim.is_some_and(|claim| claim.phase == Phase::Running && claim.failure.is_none())
    }
}

fn finished(op: OpId, code: i32) -> Event {
    let (status, output) = (ExecStatus::Exited(code), String::new());
    Event::Finished { op, outcome: hafen_model::Outcome { status, output, duration: Duration::ZERO } }
}

#[test]
fn after_a_failed_migration_the_source_is_looked_at_and_goes_on_and_nothing_is_stopped_where_nothing_is() {
    let mut play = Play::new(|asked| match asked {
        "migrate_to vm@n1" => 1,
        "probe vm@n2" => 7,
        // The hypervisor (libvirtd) does not answer on n2.
        "stop vm@n2" => 1,
        _ => 0,
    });
    play.moves_to_n2();
    assert_eq!(play.asked, ["migrate_to vm@n1", "probe vm@n1", "probe vm@n2"]);
    assert!(play.runs_on("n1"));
    assert_eq!(play.state.claims_of(&"vm".into()).count(), 1, "the target has nothing left");
    assert!(play.state.overrides.is_empty(), "the wish is over");
}

#[test]
fn a_target_that_cannot_clean_up_is_not_fenced_and_tried_again_after_a_pause() {
    let mut play = Play::new(|asked| match asked {
        "migrate_to vm@n1" | "stop vm@n2" => 1,
        _ => 0,
    });
    play.moves_to_n2();
    assert!(play.runs_on("n1"));
    let stops = play.asked.iter().filter(|asked| *asked == "stop vm@n2").count();
    assert!((1..4).contains(&stops), "{:?}", play.asked);
    assert!(play.state.attempts.is_empty());
    assert!(play.state.claims.values().flat_map(|claim| &claim.failure).all(|failure| !failure.fence));
}

#[test]
fn what_does_not_run_at_its_source_any_more_is_started_anew() {
    let mut gone = false;
    let mut play = Play::new(move |asked| match asked {
        "migrate_to vm@n1" => {
            gone = true;
            1
        }
        "probe vm@n1" if gone => 7,
        "start vm@n1" => {
            gone = false;
            0
        }
        "probe vm@n2" => 7,
        _ => 0,
    });
    play.moves_to_n2();
    assert!(play.asked.iter().any(|asked| asked.starts_with("start vm@")), "{:?}", play.asked);
    assert!(NODES.iter().any(|node| play.runs_on(node)), "{:?}", play.state.claims);
}
