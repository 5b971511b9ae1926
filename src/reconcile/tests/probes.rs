//! Tests how a node runs and reports the probes after a push that adds many resources.

use crate::tests::support::{first_incarnation_of_boot, join_info, node_config, op_finished_event, push_commands};
use crate::*;
use hafen_model::compat::CLAIM_RELEASED_PROBE_TEXT;
use hafen_model::{ActionKind, BootId, ExecStatus, LogIndex, Revision};

use hafen_state::Entry;
use hafen_state::port::Leadership;
use hafen_state::testing::TestCluster;

const NOW: Duration = Duration::from_secs(1000);

/// n1 and n2 have joined, and a push has just added these resources. Nothing was probed yet.
fn state_after_push(resources: &[String]) -> State {
    let names: Vec<&str> = resources.iter().map(String::as_str).collect();
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&names);
    let commands = push_commands(&cluster.spec, Revision::new("0".repeat(40)), None);
    let mut state = State::default();
    let mut join_commands = Vec::new();
    for (node, boot) in [("n1", "a"), ("n2", "b")] {
        state.admitted.insert(node.into(), hafen_state::AdmittedNode { addresses: Vec::new(), port: 7443 });
        join_commands.push(Command::Join {
            node: node.into(),
            incarnation: first_incarnation_of_boot(boot),
            join_info: join_info(),
        });
    }
    for (index, commands) in [(1, join_commands), (2, commands)] {
        let (answers, _) = state.apply(LogIndex(index), &Entry { at_ms: 0, commands });
        assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    }
    state
}

/// A follower on a machine with two processors, and its first effects after the push.
fn start_follower(state: &State) -> (Node, Vec<Effect>) {
    let mut node = Node::new(node_config("n2", first_incarnation_of_boot("b")), NOW);
    let leadership = Leadership {
        leader: Some("n1".into()),
        term: 1,
        voters: vec!["n1".into(), "n2".into()],
        ..Leadership::default()
    };
    node.step(NOW, 0, NodeEvent::Leadership(leadership));
    let effects = node.step(NOW, 0, NodeEvent::Committed(Arc::new(state.clone())));
    (node, effects)
}

fn started_probes(effects: &[Effect]) -> Vec<(OpId, String)> {
    let probes = effects.iter().filter_map(|effect| match effect {
        Effect::RunAgent { op, request } if request.kind == ActionKind::Probe => {
            Some((*op, request.instance.to_string()))
        }
        _ => None,
    });
    probes.collect()
}

/// The id and the commands of each proposed log entry.
fn proposed_entries(effects: &[Effect]) -> Vec<(ProposalId, Vec<Command>)> {
    let entries = effects.iter().filter_map(|effect| match effect {
        Effect::Propose { id, commands, .. } => Some((*id, commands.clone())),
        _ => None,
    });
    entries.collect()
}

fn probe_found_stopped(op: OpId) -> NodeEvent {
    op_finished_event(op, ExecStatus::Exited(7))
}

#[test]
fn a_large_push_is_probed_a_few_at_a_time_and_in_the_same_order_everywhere() {
    let names: Vec<String> = (10..60).map(|number| format!("r{number}")).collect();
    let (mut node, effects) = start_follower(&state_after_push(&names));
    let first_probes = started_probes(&effects);
    assert_eq!(first_probes.iter().map(|(_, name)| name.as_str()).collect::<Vec<_>>(), ["r10", "r11", "r12", "r13"]);
    let effects = node.step(NOW, 0, probe_found_stopped(first_probes[2].0));
    let next_probes = started_probes(&effects);
    assert_eq!(next_probes.iter().map(|(_, name)| name.as_str()).collect::<Vec<_>>(), ["r14"]);
}

#[test]
fn agent_output_is_not_reported_as_a_release() {
    let (mut node, effects) = start_follower(&state_after_push(&["db".into()]));
    let [(op, _)] = started_probes(&effects)[..] else { panic!("{effects:?}") };
    let output = format!("{CLAIM_RELEASED_PROBE_TEXT}\n");
    let outcome = AgentOutcome { status: ExecStatus::Exited(7), output, duration: Duration::from_millis(10) };
    let entries = proposed_entries(&node.step(NOW, 0, NodeEvent::OpFinished { op, outcome }));
    let [(_, commands)] = entries.as_slice() else { panic!("{entries:?}") };
    let [Command::Probe(report)] = commands.as_slice() else { panic!("{commands:?}") };
    assert_ne!(report.text, CLAIM_RELEASED_PROBE_TEXT);
}

#[test]
fn results_during_a_report_in_flight_are_batched_into_the_next() {
    let names: Vec<String> = (10..60).map(|number| format!("r{number}")).collect();
    let mut state = state_after_push(&names);
    let (mut node, effects) = start_follower(&state);
    let first_probes = started_probes(&effects);
    let entries = proposed_entries(&node.step(NOW, 0, probe_found_stopped(first_probes[0].0)));
    let [(id, commands)] = entries.as_slice() else { panic!("the first result is proposed at once: {entries:?}") };
    assert_eq!(commands.len(), 1);
    for (op, _) in &first_probes[1..] {
        assert!(proposed_entries(&node.step(NOW, 0, probe_found_stopped(*op))).is_empty(), "one entry at a time");
    }
    let index = LogIndex(3);
    let (answers, _) = state.apply(index, &Entry { at_ms: 0, commands: commands.clone() });
    let mut effects = node.step(NOW, 0, NodeEvent::Committed(Arc::new(state)));
    effects.extend(node.step(NOW, 0, NodeEvent::ProposalAnswered { id: *id, result: Ok(Applied { index, answers }) }));
    assert!(proposed_entries(&effects).is_empty(), "many more results are about to come");
    let batch_ends_at = NOW + Duration::from_millis(150);
    assert!(node.next_wake().is_some_and(|wake_at| wake_at <= batch_ends_at));
    let entries = proposed_entries(&node.step(batch_ends_at, 0, NodeEvent::Tick));
    let [(_, commands)] = entries.as_slice() else { panic!("{entries:?}") };
    assert_eq!(commands.len(), 3);
}

#[test]
fn lost_report_is_proposed_again_with_newer_results() {
    let names: Vec<String> = (10..60).map(|number| format!("r{number}")).collect();
    let (mut node, effects) = start_follower(&state_after_push(&names));
    let first_probes = started_probes(&effects);
    let entries = proposed_entries(&node.step(NOW, 0, probe_found_stopped(first_probes[0].0)));
    node.step(NOW, 0, probe_found_stopped(first_probes[1].0));
    let lost_answer = Err(ProposeError::Unknown("no answer".into()));
    node.step(NOW, 0, NodeEvent::ProposalAnswered { id: entries[0].0, result: lost_answer });
    // The node may wake up for something else first.
    let entries_per_wake_up = (0..9).map(|_| {
        let wake_at = node.next_wake().expect("it tries again");
        proposed_entries(&node.step(wake_at, 0, NodeEvent::Tick))
    });
    let entries = entries_per_wake_up.into_iter().find(|entries| !entries.is_empty()).expect("it tries again");
    assert_eq!(entries.iter().map(|(_, commands)| commands.len()).collect::<Vec<_>>(), [2]);
}

#[test]
fn a_probe_retry_that_waits_for_other_probes_does_not_wake_the_node() {
    let names = Vec::from_iter((0..40).map(|number| format!("db{number}")));
    let (mut node, effects) = start_follower(&state_after_push(&names));
    node.step(NOW, 0, op_finished_event(started_probes(&effects)[0].0, ExecStatus::TimedOut));
    let later = NOW + Duration::from_secs(1);
    assert!(started_probes(&node.step(later, 0, NodeEvent::Tick)).is_empty());
    assert!(node.next_wake().is_none_or(|at| at > later + Duration::from_secs(1)), "{:?}", node.next_wake());
}

#[test]
fn fenced_boot_is_not_woken_for_a_probe_retry() {
    let mut state = state_after_push(&["db".into()]);
    let (mut node, effects) = start_follower(&state);
    let [(op, _)] = started_probes(&effects)[..] else { panic!("{effects:?}") };
    node.step(NOW, 0, op_finished_event(op, ExecStatus::TimedOut));
    assert!(node.next_wake().is_some_and(|at| at < NOW + Duration::from_secs(60)), "a probe that timed out is retried");
    state.nodes.get_mut("n2").unwrap().fenced_boots.insert(BootId::new("b"));
    state.index.0 += 1;
    node.step(NOW, 0, NodeEvent::Committed(Arc::new(state)));
    let two_minutes_later = NOW + Duration::from_secs(120);
    node.step(two_minutes_later, 0, NodeEvent::Tick);
    assert!(
        node.next_wake().is_none_or(|at| at > two_minutes_later + Duration::from_secs(1)),
        "{:?}",
        node.next_wake()
    );
}
