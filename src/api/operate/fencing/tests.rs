//! Tests what `hafen fence` accepts, and the text of each refusal.

use super::*;
use hafen_model::{Digest, Revision};
use hafen_state::Target;
use hafen_state::testing::TestCluster;
use std::sync::Arc;

fn three_node_world() -> TestCluster {
    let mut world = TestCluster::new(&["n1", "n2", "n3"]);
    for node in ["n1", "n2", "n3"] {
        world.sync_node_manifest(node);
    }
    world.add_resources(&["db"]).add_running(&["db@n1"]);
    world
}

fn prepare_fence(
    world: &TestCluster,
    node: &str,
    kind: FenceKind,
    level: Option<u32>,
) -> Result<PreparedFenceRequest, ApiError> {
    let mut state = world.state.clone();
    state.specs.insert(Digest::default(), Arc::new(world.spec.clone()));
    let (revision, by) = (Revision::new("a".repeat(40)), "anna".to_owned());
    state.target = Some(Target { revision, spec: Digest::default(), accepted_at: state.index, accepted_ms: 0, by });
    prepare(&state, &FenceRequest { node: node.into(), what: kind, reason: "seen".into(), level, boot: None }, "anna")
}

/// The message and the hints of a refusal.
fn refusal_text(result: Result<PreparedFenceRequest, ApiError>) -> String {
    let error = result.expect_err("accepted");
    format!("{} | {}", error.message, error.hints.join(" | "))
}

#[test]
fn a_test_needs_a_drained_node_that_is_up() {
    let mut world = three_node_world();
    let text = refusal_text(prepare_fence(&world, "n1", FenceKind::Test, None));
    assert_eq!(text, "n1 still runs db | drain it first: hafen drain n1");
    let text = refusal_text(prepare_fence(&world, "n2", FenceKind::Test, None));
    assert!(text.starts_with("n2 is not drained"), "{text}");
    world.drain("n2");
    let prepared = prepare_fence(&world, "n2", FenceKind::Test, None).expect("is drained");
    assert_eq!(prepared.summary, "n2 is powered off to test level 1 of its fencing (pdu-n2)");
    let kind = OverrideKind::TestFence { level: 0 };
    assert!(matches!(&prepared.commands[..], [Command::SetOverride { kind: actual, .. }] if *actual == kind));
    assert_eq!(prepared.attempt, Some(world.state.last_attempt.0 + 1));
    let text = refusal_text(prepare_fence(&world, "n2", FenceKind::Test, Some(2)));
    assert!(text.contains("n2 has one fencing level, not a level 2"), "{text}");
    world.suspect("n2");
    let text = refusal_text(prepare_fence(&world, "n2", FenceKind::Test, None));
    assert!(text.contains("n2 is Suspect, not Online"), "{text}");
}

#[test]
fn a_fence_that_could_not_be_attempted_is_refused() {
    let mut world = three_node_world();
    assert!(prepare_fence(&world, "n1", FenceKind::Fence, None).is_ok());
    assert!(refusal_text(prepare_fence(&world, "n9", FenceKind::Fence, None)).contains("no node `n9`"));
    let mut disabled = world.clone();
    disabled.spec.cluster.fencing.enabled = false;
    assert!(refusal_text(prepare_fence(&disabled, "n1", FenceKind::Fence, None)).starts_with("fencing is disabled"));
    let mut without_devices = world.clone();
    without_devices
        .state
        .nodes
        .get_mut("n1")
        .unwrap()
        .document
        .as_mut()
        .map(Arc::make_mut)
        .unwrap()
        .node
        .fencing
        .clear();
    assert!(
        refusal_text(prepare_fence(&without_devices, "n1", FenceKind::Fence, None))
            .starts_with("n1 has no fencing devices")
    );
    let mut under_way = world.clone();
    under_way.add_fence_attempt("n1", 0, "n2");
    assert!(refusal_text(prepare_fence(&under_way, "n1", FenceKind::Fence, None)).contains("against n1 is going on"));
    world.suspect("n2").suspect("n3");
    assert!(refusal_text(prepare_fence(&world, "n1", FenceKind::Fence, None)).starts_with("no other node is online"));
}

#[test]
fn a_fence_command_names_the_current_boot() {
    let mut world = three_node_world();
    world.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL;
    let current_boot = world.state.nodes["n1"].incarnation.boot.clone();
    let prepared = prepare_fence(&world, "n1", FenceKind::Fence, None).expect("is online");
    assert!(
        matches!(&prepared.commands[..], [Command::FenceBoot { boot, test_level: None, .. }] if *boot == current_boot)
    );
    world.drain("n2");
    let prepared = prepare_fence(&world, "n2", FenceKind::Test, None).expect("is drained");
    assert!(matches!(&prepared.commands[..], [Command::FenceBoot { test_level: Some(0), .. }]));
    // Members with an older version do not know the command.
    world.state.feature_level = 2;
    let prepared = prepare_fence(&world, "n1", FenceKind::Fence, None).expect("is online");
    assert!(matches!(&prepared.commands[..], [Command::SetOverride { kind: OverrideKind::Fence, .. }]));
}

#[test]
fn a_node_that_is_off_is_not_fenced_again() {
    let mut world = three_node_world();
    world.state.nodes.get_mut("n1").unwrap().membership = Membership::Fenced;
    let prepared = prepare_fence(&world, "n1", FenceKind::Fence, None).expect("there is nothing to refuse");
    assert!(prepared.commands.is_empty() && prepared.attempt.is_none(), "its next boot would be hit");
    assert!(prepared.summary.starts_with("n1 is off already"), "{}", prepared.summary);
    world.state.nodes.get_mut("n1").unwrap().membership = Membership::Left;
    assert!(refusal_text(prepare_fence(&world, "n1", FenceKind::Fence, None)).contains("has left the cluster"));
}

#[test]
fn a_watchdog_cannot_be_tested_from_outside() {
    let mut world = three_node_world();
    world.drain("n2");
    let document = world.state.nodes.get_mut("n2").unwrap().document.as_mut().map(Arc::make_mut).unwrap();
    document.devices.values_mut().for_each(|device| device.agent = "watchdog".into());
    let text = refusal_text(prepare_fence(&world, "n2", FenceKind::Test, None));
    assert!(text.contains("is its watchdog") && text.contains("hafen fence trust n2 --level 1"), "{text}");
}

#[test]
fn trust_is_given_to_one_level_or_all_and_never_without_a_reason() {
    let mut world = three_node_world();
    let document = world.state.nodes.get_mut("n2").unwrap().document.as_mut().map(Arc::make_mut).unwrap();
    document.node.fencing.push(vec!["pdu-n2".into()]);
    let levels = |prepared: PreparedFenceRequest| -> Vec<u32> {
        let level = |command: &Command| match command {
            Command::Trust { level, reason, .. } if reason == "seen" => *level,
            other => panic!("{other:?}"),
        };
        prepared.commands.iter().map(level).collect()
    };
    assert_eq!(levels(prepare_fence(&world, "n2", FenceKind::Trust, None).unwrap()), [0, 1]);
    assert_eq!(levels(prepare_fence(&world, "n2", FenceKind::Trust, Some(2)).unwrap()), [1]);
    assert!(refusal_text(prepare_fence(&world, "n2", FenceKind::Trust, Some(0))).contains("2 fencing levels"));
    let request =
        FenceRequest { node: "n2".into(), what: FenceKind::Trust, reason: " ".into(), level: None, boot: None };
    assert_eq!(prepare(&world.state, &request, "anna").unwrap_err().code, ErrorCode::Usage);
}

#[test]
fn a_fence_request_can_be_cancelled() {
    let mut world = three_node_world();
    assert!(refusal_text(prepare_fence(&world, "n1", FenceKind::Cancel, None)).contains("nobody asked to fence n1"));
    world.add_override(OverrideScope::Node("n1".into()), OverrideKind::Fence);
    let prepared = prepare_fence(&world, "n1", FenceKind::Cancel, None).expect("was asked for");
    assert!(matches!(prepared.commands[..], [Command::ClearOverride { .. }]));
}

#[test]
fn a_watchdog_is_disarmed_where_nothing_runs_and_armed_again() {
    let mut world = three_node_world();
    assert!(
        refusal_text(prepare_fence(&world, "n2", FenceKind::Disarm, None))
            .contains("has no level of fencing that is its watchdog")
    );
    for node in world.state.nodes.values_mut() {
        let mut document = (**node.document.as_ref().unwrap()).clone();
        document.devices.values_mut().for_each(|device| device.agent = "watchdog".into());
        node.document = Some(Arc::new(document));
    }
    assert!(refusal_text(prepare_fence(&world, "n1", FenceKind::Disarm, None)).contains("`hafen drain n1` first"));
    let prepared = prepare_fence(&world, "n2", FenceKind::Disarm, None).expect("runs nothing");
    assert!(matches!(prepared.commands[..], [Command::SetOverride { kind: OverrideKind::Disarm, .. }]));
    assert!(refusal_text(prepare_fence(&world, "n2", FenceKind::Arm, None)).contains("nobody disarmed"));
    world.add_override(OverrideScope::Node("n2".into()), OverrideKind::Disarm);
    let prepared = prepare_fence(&world, "n2", FenceKind::Arm, None).expect("is disarmed");
    assert!(matches!(prepared.commands[..], [Command::ClearOverride { .. }]));
}
