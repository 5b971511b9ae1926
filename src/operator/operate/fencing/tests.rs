//! Tests what `hafen fence` accepts, and the text of each refusal.

use super::*;
use crate::testing::{refusal_text, state_with_target};
use expect_test::expect;
use hafen_model::{LeaseTiming, WatchdogInfo, WatchdogKind};
use hafen_state::testing::TestCluster;
use hafen_state::{StoredNodeManifest, WatchdogReport};
use std::sync::Arc;

fn three_node_cluster() -> TestCluster {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["db"]).add_running(&["db@n1"]);
    cluster
}

fn node_manifest_mut<'a>(cluster: &'a mut TestCluster, node: &str) -> &'a mut StoredNodeManifest {
    Arc::make_mut(cluster.state.nodes.get_mut(node).unwrap().document.as_mut().unwrap())
}

fn prepare_fence(
    cluster: &TestCluster,
    node: &str,
    kind: FenceKind,
    level: Option<u32>,
) -> Result<PreparedFenceRequest, ApiError> {
    let request = FenceRequest { node: node.into(), what: kind, reason: "seen".into(), level, boot: None };
    prepare(&state_with_target(cluster), &request, "anna")
}

#[test]
fn a_test_needs_a_drained_node_that_is_up() {
    let mut cluster = three_node_cluster();
    expect![[r#"
        Unsafe: n1 is still running db
        hint: run `hafen drain n1` first"#]]
    .assert_eq(&refusal_text(prepare_fence(&cluster, "n1", FenceKind::Test, None)));
    expect![[r#"
        Unsafe: n2 is not drained, so a service could start there during the test
        hint: run `hafen drain n2` first"#]]
    .assert_eq(&refusal_text(prepare_fence(&cluster, "n2", FenceKind::Test, None)));
    cluster.drain("n2");
    let prepared_request = prepare_fence(&cluster, "n2", FenceKind::Test, None).expect("is drained");
    expect!["powering off n2 to test fencing level 1 (pdu-n2)"].assert_eq(&prepared_request.summary);
    assert!(matches!(&prepared_request.commands[..], [Command::FenceBoot { test_level: Some(0), .. }]));
    assert_eq!(prepared_request.attempt, Some(cluster.state.last_attempt.0 + 1));
    expect!["NoSuchObject: n2 has no fencing level 2: it has only one fencing level"]
        .assert_eq(&refusal_text(prepare_fence(&cluster, "n2", FenceKind::Test, Some(2))));
    cluster.suspect("n2");
    expect![[r#"
        Unsafe: n2 is Suspect, but a fencing test needs an Online node
        hint: repeat the test when `hafen status` shows n2 online"#]]
    .assert_eq(&refusal_text(prepare_fence(&cluster, "n2", FenceKind::Test, None)));
}

#[test]
fn a_fence_that_could_not_be_attempted_is_refused() {
    let mut cluster = three_node_cluster();
    assert!(prepare_fence(&cluster, "n1", FenceKind::Fence, None).is_ok());
    expect![[r#"
        NoSuchObject: no node `n9`
        hint: did you mean `n1`?"#]]
    .assert_eq(&refusal_text(prepare_fence(&cluster, "n9", FenceKind::Fence, None)));
    let mut cluster_without_fencing = cluster.clone();
    cluster_without_fencing.spec.cluster.fencing.enabled = false;
    expect![[r#"
        Unsafe: fencing is disabled
        hint: set `fencing.enabled: true` in the Cluster document"#]]
    .assert_eq(&refusal_text(prepare_fence(&cluster_without_fencing, "n1", FenceKind::Fence, None)));
    let mut cluster_without_devices = cluster.clone();
    node_manifest_mut(&mut cluster_without_devices, "n1").node.fencing.clear();
    expect![[r#"
        Unsafe: n1 has no fencing devices
        hint: add `fencing:` to its Node document"#]]
    .assert_eq(&refusal_text(prepare_fence(&cluster_without_devices, "n1", FenceKind::Fence, None)));
    let mut cluster_with_open_attempt = cluster.clone();
    cluster_with_open_attempt.add_fence_attempt("n1", 0, "n2");
    expect![[r#"
        Unsafe: n1 is already being fenced (attempt 1)
        hint: wait until the attempt ends; `hafen status` shows its result"#]]
    .assert_eq(&refusal_text(prepare_fence(&cluster_with_open_attempt, "n1", FenceKind::Fence, None)));
    cluster.suspect("n2").suspect("n3");
    expect![[r#"
        Unsafe: no other node is online to fence n1
        hint: bring another node online; `hafen status` lists the nodes"#]]
    .assert_eq(&refusal_text(prepare_fence(&cluster, "n1", FenceKind::Fence, None)));
}

#[test]
fn a_fence_command_names_the_current_boot() {
    let mut cluster = three_node_cluster();
    cluster.state.feature_level = Feature::FenceRequestsNameBoot.level();
    let current_boot = cluster.state.nodes["n1"].incarnation.boot.clone();
    let prepared_request = prepare_fence(&cluster, "n1", FenceKind::Fence, None).expect("is online");
    assert!(
        matches!(&prepared_request.commands[..], [Command::FenceBoot { boot, test_level: None, .. }] if *boot == current_boot)
    );
    cluster.drain("n2");
    let prepared_request = prepare_fence(&cluster, "n2", FenceKind::Test, None).expect("is drained");
    assert!(matches!(&prepared_request.commands[..], [Command::FenceBoot { test_level: Some(0), .. }]));
    // At this feature level some nodes do not know `FenceBoot`, so an override is used instead.
    cluster.state.feature_level = 2;
    let prepared_request = prepare_fence(&cluster, "n1", FenceKind::Fence, None).expect("is online");
    assert!(matches!(&prepared_request.commands[..], [Command::SetOverride { kind: OverrideKind::Fence, .. }]));
}

#[test]
fn a_node_that_is_off_is_not_fenced_again() {
    let mut cluster = three_node_cluster();
    cluster.state.nodes.get_mut("n1").unwrap().membership = Membership::Fenced;
    let prepared_request = prepare_fence(&cluster, "n1", FenceKind::Fence, None).expect("there is nothing to refuse");
    assert!(prepared_request.commands.is_empty() && prepared_request.attempt.is_none(), "its next boot would be hit");
    expect!["nothing to do: n1 is already fenced (boot id boot-n1)"].assert_eq(&prepared_request.summary);
    cluster.state.nodes.get_mut("n1").unwrap().membership = Membership::Left;
    expect![[r#"
        Unsafe: cannot fence n1: it has left the cluster
        hint: power it off manually"#]]
    .assert_eq(&refusal_text(prepare_fence(&cluster, "n1", FenceKind::Fence, None)));
}

#[test]
fn a_watchdog_cannot_be_tested_from_outside() {
    let mut cluster = three_node_cluster();
    cluster.drain("n2");
    let document = node_manifest_mut(&mut cluster, "n2");
    document.devices.values_mut().for_each(|device| device.agent = "watchdog".into());
    expect![[r#"
        Unsafe: fencing level 1 of n2 is its watchdog, which another node cannot trigger
        hint: test the watchdog on n2, then run `hafen fence trust n2 --level 1`"#]]
    .assert_eq(&refusal_text(prepare_fence(&cluster, "n2", FenceKind::Test, None)));
}

#[test]
fn a_node_with_only_a_watchdog_is_fenced_without_an_attempt_if_that_is_armed() {
    let mut cluster = three_node_cluster();
    node_manifest_mut(&mut cluster, "n2").devices.values_mut().for_each(|device| device.agent = "watchdog".into());
    expect![[r#"
        Unsafe: cannot fence n2: n2 has not reported an armed watchdog
        hint: power it off manually, then run `hafen fence confirm n2 --reason TEXT`"#]]
    .assert_eq(&refusal_text(prepare_fence(&cluster, "n2", FenceKind::Fence, None)));

    let timing = LeaseTiming::SHORT;
    let device = WatchdogInfo { identity: "iTCO_wdt".into(), kind: WatchdogKind::Hardware, timeout: timing.timeout };
    cluster.state.nodes.get_mut("n2").unwrap().watchdog = Some(WatchdogReport { device, timing });
    let request = prepare_fence(&cluster, "n2", FenceKind::Fence, None).unwrap();
    assert_eq!((request.commands.len(), request.attempt), (1, None));
}

#[test]
fn trust_is_given_to_one_level_or_all_and_never_without_a_reason() {
    let mut cluster = three_node_cluster();
    let document = node_manifest_mut(&mut cluster, "n2");
    document.node.fencing.push(vec!["pdu-n2".into()]);
    let trusted_levels = |prepared_request: PreparedFenceRequest| -> Vec<u32> {
        let trusted_level = |command: &Command| match command {
            Command::VouchForFencingLevel { level, reason, .. } if reason == "seen" => *level,
            other => panic!("{other:?}"),
        };
        prepared_request.commands.iter().map(trusted_level).collect()
    };
    assert_eq!(trusted_levels(prepare_fence(&cluster, "n2", FenceKind::Trust, None).unwrap()), [0, 1]);
    assert_eq!(trusted_levels(prepare_fence(&cluster, "n2", FenceKind::Trust, Some(2)).unwrap()), [1]);
    expect!["NoSuchObject: n2 has no fencing level 0: it has only 2 fencing levels"]
        .assert_eq(&refusal_text(prepare_fence(&cluster, "n2", FenceKind::Trust, Some(0))));
    let request =
        FenceRequest { node: "n2".into(), what: FenceKind::Trust, reason: " ".into(), level: None, boot: None };
    assert_eq!(prepare(&cluster.state, &request, "anna").unwrap_err().code, ErrorCode::Usage);
}

#[test]
fn a_fence_request_can_be_cancelled() {
    let mut cluster = three_node_cluster();
    expect!["NoSuchObject: there is no request to fence n1"].assert_eq(&refusal_text(prepare_fence(
        &cluster,
        "n1",
        FenceKind::Cancel,
        None,
    )));
    cluster.add_override(OverrideScope::Node("n1".into()), OverrideKind::Fence);
    let prepared_request = prepare_fence(&cluster, "n1", FenceKind::Cancel, None).expect("was asked for");
    assert!(matches!(prepared_request.commands[..], [Command::ClearOverride { .. }]));
}

#[test]
fn a_watchdog_is_disarmed_where_nothing_runs_and_armed_again() {
    let mut cluster = three_node_cluster();
    expect!["NoSuchObject: n2 has no watchdog-only fencing level"].assert_eq(&refusal_text(prepare_fence(
        &cluster,
        "n2",
        FenceKind::Disarm,
        None,
    )));
    for node in cluster.state.nodes.values_mut() {
        let mut document = (**node.document.as_ref().unwrap()).clone();
        document.devices.values_mut().for_each(|device| device.agent = "watchdog".into());
        node.document = Some(Arc::new(document));
    }
    expect![[r#"
        Unsafe: cannot disarm the watchdog of n1 while services are running there
        hint: run `hafen drain n1` first"#]]
    .assert_eq(&refusal_text(prepare_fence(&cluster, "n1", FenceKind::Disarm, None)));
    let prepared_request = prepare_fence(&cluster, "n2", FenceKind::Disarm, None).expect("runs nothing");
    assert!(matches!(prepared_request.commands[..], [Command::SetOverride { kind: OverrideKind::Disarm, .. }]));
    expect!["NoSuchObject: the watchdog of n2 is not disarmed"].assert_eq(&refusal_text(prepare_fence(
        &cluster,
        "n2",
        FenceKind::Arm,
        None,
    )));
    cluster.add_override(OverrideScope::Node("n2".into()), OverrideKind::Disarm);
    let prepared_request = prepare_fence(&cluster, "n2", FenceKind::Arm, None).expect("is disarmed");
    assert!(matches!(prepared_request.commands[..], [Command::ClearOverride { .. }]));
}
