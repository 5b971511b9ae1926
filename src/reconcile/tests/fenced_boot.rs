//! Tests a node that is alive although the cluster counts its boot as fenced.

use crate::tests::support::{node_config, op_finished_event, state_with_target};
use crate::*;
use expect_test::expect;
use hafen_model::{ActionKind, ExecStatus};
use hafen_state::Membership;
use hafen_state::testing::{TestCluster, incarnation};
use std::collections::{BTreeMap, BTreeSet};

const START: Duration = Duration::from_secs(1000);

/// The machine n2, on which `db` and `ip` run. `ip` needs `db`.
struct Machine {
    daemon: Node,
    now: Duration,
    running_services: BTreeSet<String>,
    /// The exit codes of stops that have no effect.
    ineffective_stops: BTreeMap<&'static str, i32>,
    stops: Vec<String>,
    has_exited: bool,
}

fn state_before_fencing() -> State {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["db", "ip", "web"]).add_order("db", "ip");
    cluster.probe_all().add_running(&["db@n2", "ip@n2", "web@n3"]).store_definitions();
    state_with_target(&cluster)
}

fn fenced(mut state: State) -> State {
    let node = state.nodes.get_mut("n2").unwrap();
    node.fenced_boots.insert(incarnation("n2").boot);
    node.membership = Membership::Fenced;
    state.claims.retain(|key, _| key.node.as_str() != "n2");
    state.index.0 += 1;
    state
}

fn committed(state: State) -> NodeEvent {
    NodeEvent::Committed(Arc::new(state))
}

impl Machine {
    fn new(ineffective_stops: &[(&'static str, i32)]) -> Self {
        Self {
            daemon: Node::new(node_config("n2", incarnation("n2")), START),
            now: START,
            running_services: ["db".to_owned(), "ip".to_owned()].into(),
            ineffective_stops: ineffective_stops.iter().copied().collect(),
            stops: Vec::new(),
            has_exited: false,
        }
    }

    fn learn_of_fencing(&mut self) {
        self.run(vec![committed(state_before_fencing()), committed(fenced(state_before_fencing()))]);
    }

    /// Runs the daemon for ten seconds. It gets only the ticks that it asks for.
    fn run(&mut self, mut events: Vec<NodeEvent>) {
        let end = self.now + Duration::from_secs(10);
        while self.now < end && !self.has_exited {
            for effect in self.daemon.step_all(self.now, 0, std::mem::take(&mut events)) {
                assert!(!matches!(effect, Effect::Propose { .. }), "the log would refuse {effect:?}");
                self.has_exited |= matches!(effect, Effect::Exit { .. });
                if let Effect::RunAgent { op, request } = effect {
                    let exit_code = self.run_agent(request.kind, request.instance.to_string());
                    events.push(op_finished_event(op, ExecStatus::Exited(exit_code)));
                }
            }
            if events.is_empty() {
                self.now = self.daemon.next_wake().map_or(end, |at| at.min(end));
            } else {
                self.now += Duration::from_millis(10);
            }
        }
    }

    fn run_agent(&mut self, kind: ActionKind, name: String) -> i32 {
        match kind {
            ActionKind::Probe if self.running_services.contains(&name) => 0,
            ActionKind::Probe => 7,
            ActionKind::Stop => {
                self.stops.push(name.clone());
                if let Some(exit_code) = self.ineffective_stops.get(name.as_str()) {
                    return *exit_code;
                }
                self.running_services.remove(&name);
                0
            }
            other => panic!("{other:?} of {name}"),
        }
    }
}

#[test]
fn services_stop_once_and_in_order_and_the_daemon_stays() {
    let mut machine = Machine::new(&[]);
    machine.learn_of_fencing();
    assert_eq!(machine.stops, ["ip", "db"]);
    assert!(!machine.has_exited);
}

#[test]
fn a_stop_without_effect_is_repeated_and_keeps_nothing_else_running() {
    for exit_code in [0, 1] {
        let mut machine = Machine::new(&[("ip", exit_code)]);
        machine.learn_of_fencing();
        assert_eq!(machine.stops, ["ip", "db", "ip", "ip", "ip", "ip"], "every two seconds");
        expect!["the cluster considers n2 fenced, so no service may run there; reboot n2 (still running there, and possibly also elsewhere: ip)"].assert_eq(&machine.daemon.problem_messages()[0]);
        machine.ineffective_stops.clear();
        machine.run(Vec::new());
        assert_eq!(machine.running_services, BTreeSet::new());
        expect!["the cluster considers n2 fenced, so no service may run there; reboot n2"]
            .assert_eq(&machine.daemon.problem_messages()[0]);
    }
}

#[test]
fn a_daemon_that_starts_after_the_fencing_stops_what_its_probes_find() {
    let mut machine = Machine::new(&[]);
    machine.run(vec![committed(fenced(state_before_fencing()))]);
    assert_eq!(machine.stops, ["ip", "db"]);
}

#[test]
fn the_next_daemon_stops_a_service_that_a_commit_has_removed_since() {
    let mut machine = Machine::new(&[("db", 1)]);
    machine.learn_of_fencing();
    let inherited_state = Arc::clone(machine.daemon.state_before_fencing().unwrap());
    machine.daemon = Node::new(node_config("n2", incarnation("n2")), machine.now);
    machine.daemon.inherit_state_before_fencing(inherited_state);
    machine.ineffective_stops.clear();
    let without_services = TestCluster::new(&["n1", "n2", "n3"]);
    machine.run(vec![committed(fenced(state_with_target(&without_services)))]);
    assert_eq!(machine.running_services, BTreeSet::new());
}

#[test]
fn a_daemon_that_is_asked_to_end_first_tries_each_stop() {
    let mut machine = Machine::new(&[("ip", 1)]);
    machine.run(vec![committed(fenced(state_before_fencing())), NodeEvent::Stop]);
    assert_eq!(machine.stops, ["ip", "db"]);
    assert!(machine.has_exited);
}
