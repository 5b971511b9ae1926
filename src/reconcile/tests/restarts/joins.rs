//! Tests how a daemon joins and leaves.

use super::*;

#[test]
fn restarting_daemon_announces_it_and_exits_without_an_answer() {
    let mut node = start_node("n2", "b", three_node_state());
    let commands = proposed_commands(&node.step(START, 0, NodeEvent::Restart));
    assert!(commands.iter().any(|command| matches!(command, Command::Restarting { .. })), "{commands:?}");
    let later_effects = node.step(START + Duration::from_secs(2), 0, NodeEvent::Tick);
    assert!(later_effects.iter().any(|effect| matches!(effect, Effect::Exit { clean: false })), "{later_effects:?}");
}

fn clears_override(effects: &[Effect]) -> bool {
    proposed_commands(effects).iter().any(|command| matches!(command, Command::ClearOverride { .. }))
}

/// The `Shutdown` override of the previous daemon was committed after the next daemon had joined. If the override
/// stayed, no service would ever run on this node.
#[test]
fn daemon_clears_a_late_shutdown_override_of_its_predecessor() {
    let mut state = three_node_state();
    apply(
        &mut state,
        Command::SetOverride {
            scope: OverrideScope::Node("n2".into()),
            kind: OverrideKind::Shutdown,
            by: "n2".into(),
            reason: "the node goes down".into(),
            expires_ms: None,
        },
    );
    let config = node_config("n2", first_incarnation_of_boot("b"));
    let state = Arc::new(state);
    let mut node = Node::new(config.clone(), START);
    assert!(clears_override(&node.step(START, 0, NodeEvent::Committed(Arc::clone(&state)))));
    let mut leaving_node = Node::new(config.clone(), START);
    leaving_node.step(START, 0, NodeEvent::Stop);
    assert!(
        !clears_override(&leaving_node.step(START, 0, NodeEvent::Committed(state))),
        "a daemon that is leaving keeps the override"
    );
}

fn exits(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| matches!(effect, Effect::Exit { .. }))
}

/// n2, after it has proposed its join and has then received this request to exit.
fn joining_node_after(exit_request: NodeEvent) -> Node {
    let mut earlier_state = three_node_state();
    earlier_state.nodes.remove("n2");
    let mut node = Node::new(node_config("n2", first_incarnation_of_boot("b")), START);
    node.step(START, 0, NodeEvent::Committed(Arc::new(earlier_state)));
    assert!(!exits(&node.step(START, 0, exit_request)));
    assert!(exits(&node.clone().step(START + Duration::from_secs(3), 0, NodeEvent::Tick)), "the wait has a limit");
    node
}

#[test]
fn a_daemon_that_is_restarted_while_its_join_is_under_way_announces_it() {
    let mut node = joining_node_after(NodeEvent::Restart);
    let effects = node.step(START + Duration::from_secs(2), 0, NodeEvent::Committed(Arc::new(three_node_state())));
    assert!(!exits(&effects));
    assert!(proposed_commands(&effects).iter().any(|command| matches!(command, Command::Restarting { .. })));
}

#[test]
fn a_daemon_that_is_stopped_while_its_join_is_under_way_leaves_through_the_log() {
    let mut node = joining_node_after(NodeEvent::Stop);
    let commands = proposed_commands(&node.step(START, 0, NodeEvent::Committed(Arc::new(three_node_state()))));
    assert!(
        commands.iter().any(|command| matches!(command, Command::SetOverride { kind: OverrideKind::Shutdown, .. }))
    );
}

#[test]
fn a_restarted_daemon_that_is_stopped_at_once_still_joins_in_order_to_leave() {
    let mut incarnation = first_incarnation_of_boot("b");
    incarnation.counter += 1;
    let mut node = Node::new(node_config("n2", incarnation), START);
    let effects = node.step_all(START, 0, [NodeEvent::Committed(Arc::new(three_node_state())), NodeEvent::StopDaemon]);
    assert!(!exits(&effects));
    assert!(proposed_commands(&effects).iter().any(|command| matches!(command, Command::Join { .. })));
    assert!(exits(&node.step(START + Duration::from_secs(31), 0, NodeEvent::Tick)), "the wait has a limit");
}

#[test]
fn a_shutdown_of_the_host_outranks_a_stop_of_the_daemon() {
    for events in [[NodeEvent::StopDaemon, NodeEvent::Stop], [NodeEvent::Stop, NodeEvent::StopDaemon]] {
        let mut node = start_node("n2", "b", three_node_state());
        node.step_all(START, 0, events);
        assert!(!node.context().does_host_stay_up);
    }
}

#[test]
fn join_blocked_by_an_old_boot_is_reported_after_a_while() {
    let mut node = start_node("n2", "b2", three_node_state());
    let refusal = Refusal::PreviousBootNotEnded { node: "n2".into(), boot: BootId::new("b") };
    let refusal_event = |id| NodeEvent::ProposalAnswered {
        id: ProposalId(id),
        result: Ok(Applied { index: LogIndex(0), answers: vec![Err(refusal.clone())] }),
    };
    node.step(START, 0, refusal_event(1));
    assert!(node.problem_messages().is_empty(), "a short refusal is normal after a fast reboot");
    node.step(START + Duration::from_secs(11), 0, NodeEvent::Tick);
    expect!["this machine cannot join: another machine with the identity of n2 is running (boot b); power off one of them, or join this one as a new node"].assert_eq(&node.problem_messages()[0]);
}
