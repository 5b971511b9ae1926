//! Compares the text of a status with `golden/*.txt`. `UPDATE_EXPECT=1` rewrites these files.

use super::*;
use expect_test::{expect, expect_file};
use hafen_api::types::{
    AlarmView, AttemptOutcome, DeviceFault, DeviceView, FencingView, LevelView, LinkView, MembershipView, NodeView,
    OverrideView, ResourceView, TargetView, TrustView, Verdict, VerdictView,
};
use hafen_model::{FencingAction, NodeRole, Role};

const NOW_MS: u64 = 1_777_636_800_000;

/// Compares a text, without its styles, with a golden file.
pub fn expect_golden(name: &str, text: &str) {
    let plain_text = anstream::adapter::strip_str(text).to_string();
    let path = hafen_model::testing::repository_path("src/cli/golden").join(name);
    expect_file![path].assert_eq(&plain_text);
}

fn node(name: &str, membership: MembershipView, up: bool) -> NodeView {
    NodeView {
        name: name.into(),
        role: Some(NodeRole::Voter),
        membership,
        since_ms: Some(NOW_MS - 3_600_000 * 5),
        leader: name == "n1",
        boot: Some("b1".into()),
        version: Some("0.1.0".into()),
        recipient: None,
        links: if name == "n1" { vec![] } else { vec![link(name, 0, up), link(name, 1, true)] },
        last_known_ms: None,
        left_behind: false,
        notes: vec![],
        fencing: fencing_levels(name, up),
    }
}

fn fencing_levels(name: &str, up: bool) -> Vec<LevelView> {
    let trust = |by: &str, reason: &str| {
        Some(TrustView { by: by.into(), reason: reason.into(), at_ms: NOW_MS - 3_600_000 * 72 })
    };
    let level = |level, device: &str, trust| LevelView { level, devices: vec![device.into()], trust };
    match (name, up) {
        ("n1", _) => vec![level(1, "ipmi-n1", trust("a successful fence", ""))],
        (_, true) => vec![level(1, "ipmi", trust("ann", "tested by hand"))],
        (_, false) => vec![level(1, "ipmi", trust("ann", "tested by hand")), level(2, "pdu", None)],
    }
}

fn link(node: &str, link: u32, up: bool) -> LinkView {
    let address = format!("192.0.2.{link}");
    LinkView { node: node.into(), link, address, up, last_heard_ms: Some(if up { 50 } else { 130_000 }), tcp: None }
}

fn resource(instance: &str, node: Option<&str>, phase: Option<&str>, verdict: Verdict, reason: &str) -> ResourceView {
    ResourceView {
        instance: instance.into(),
        agent: Some("ocf:heartbeat:Dummy".into()),
        node: node.map(Into::into),
        role: Some(Role::Started),
        phase: phase.map(Into::into),
        since_ms: Some(NOW_MS - 90_000),
        last_known_ms: None,
        verdict: VerdictView { at: Some("db.yaml:3:1".into()), ..VerdictView::new(verdict, reason) },
        blocked_by: (verdict == Verdict::Blocked).then(|| reason.into()),
        fail_count: 0,
        last_failure: None,
    }
}

pub fn healthy_status() -> StatusView {
    StatusView {
        hosts: Vec::new(),
        balancers: Vec::new(),
        replication: Vec::new(),
        updates: Vec::new(),
        pair: None,
        detected_problems: Vec::new(),
        problem_details: Vec::new(),
        pending_files: Vec::new(),
        warnings: Vec::new(),
        warning_details: Vec::new(),
        jobs: Vec::new(),
        blocked_files: Vec::new(),
        needs_operator: Vec::new(),
        guests: Vec::new(),
        disks: Vec::new(),
        api_version: Default::default(),
        kind: Default::default(),
        cluster: Some("prod".into()),
        node: "n1".into(),
        health: Health::Healthy,
        summary: "healthy: 2 nodes online, 1 resource running".into(),
        problems: vec![],
        target: Some(TargetView {
            revision: "a".repeat(40),
            accepted_ms: NOW_MS - 300_000,
            by: "anna".into(),
            signature: None,
        }),
        last_good: None,
        generation: 0,
        leader: Some("n1".into()),
        term: 3,
        voters: vec!["n1".into(), "n2".into()],
        index: 120,
        now_ms: NOW_MS,
        nodes: vec![node("n1", MembershipView::Online, true), node("n2", MembershipView::Online, true)],
        resources: vec![resource("db", Some("n1"), Some("Running"), Verdict::Keep, "runs where it should")],
        fencing: vec![],
        overrides: vec![],
        devices: vec![],
        groups: vec![],
        alarms: vec![],
        rollout: Default::default(),
        webhook: None,
    }
}

/// A status in which every section has a row.
pub fn degraded_status() -> StatusView {
    let mut status = healthy_status();
    status.health = Health::Degraded;
    status.summary = "degraded: web:1 is blocked: stop failed on n2 (2 other problems) [1 override]".into();
    status.problems = ["web:1 is blocked: stop failed on n2", "n3 was fenced and is not back", "link 0 to n2 is down"]
        .map(String::from)
        .to_vec();
    status.generation = 1;
    status.nodes[1] = node("n2", MembershipView::Online, false);
    let mut fenced_node = node("n3", MembershipView::Fenced, true);
    fenced_node.links = vec![LinkView { last_heard_ms: None, up: false, ..link("n3", 0, false) }];
    fenced_node.notes = vec!["drained".into()];
    status.nodes.push(fenced_node);
    let mut absent_node = node("n4", MembershipView::Absent, true);
    absent_node.since_ms = None;
    absent_node.links = vec![];
    absent_node.notes = vec!["never joined: `hafen token` here, `hafen join` there".into()];
    status.nodes.push(absent_node);
    let mut failed_resource = resource("ip", Some("n1"), Some("Running"), Verdict::Keep, "runs where it should");
    failed_resource.fail_count = 2;
    failed_resource.last_failure = Some("not running".into());
    status.resources = vec![
        resource("web:1", Some("n2"), Some("Stopping"), Verdict::Blocked, "stop failed on n2"),
        resource("backup", None, None, Verdict::Wait, "no eligible node: n3 was fenced"),
        resource("web:0", Some("n1"), Some("Starting"), Verdict::Act, "n3 is lost"),
        resource("db", Some("n1"), Some("Running"), Verdict::Keep, "runs where it should"),
        failed_resource,
    ];
    status.fencing = vec![FencingView {
        boot_ended: true,
        attempt: 7,
        node: "n3".into(),
        action: FencingAction::Reboot,
        level: 1,
        devices: vec!["ipmi-n3".into()],
        executor: "n1".into(),
        reason: "no heartbeat for 1.5 s".into(),
        started_ms: NOW_MS - 70_000,
        ended_ms: Some(NOW_MS - 60_000),
        outcome: AttemptOutcome::Off,
        error: None,
    }];
    status.overrides = vec![OverrideView {
        id: 1,
        what: "drain".into(),
        scope: "node n3".into(),
        by: "anna".into(),
        reason: "new disk".into(),
        since_ms: NOW_MS - 1000,
        expires_ms: Some(NOW_MS + 600_000),
    }];
    let device = |name: &str, checked_ms, failing| DeviceView {
        name: name.into(),
        agent: "fence_ipmilan".into(),
        checked_ms,
        failing,
    };
    let fault = DeviceFault { node: "n3".into(), since_ms: NOW_MS - 600_000, why: "no answer within 1m".into() };
    status.devices = vec![
        device("ipmi-n1", None, vec![fault]),
        device("ipmi-n2", Some(NOW_MS - 180_000), vec![]),
        device("ipmi-n3", Some(NOW_MS - 240_000), vec![]),
    ];
    status.alarms = vec![AlarmView {
        index: 99,
        at_ms: NOW_MS - 60_000,
        text: "boot b9 of n3 is heard although it was proven off".into(),
        over: None,
    }];
    status
}

#[test]
fn a_healthy_cluster_has_a_short_status() {
    expect_golden("status-healthy.txt", &format_text(&healthy_status()));
}

#[test]
fn failures_come_first_and_every_anomaly_is_named() {
    expect_golden("status-degraded.txt", &format_text(&degraded_status()));
}

#[test]
fn stale_information_is_shown_with_its_age() {
    let mut status = healthy_status();
    status.nodes[1].last_known_ms = Some(NOW_MS - 12_000);
    status.resources[0].last_known_ms = Some(NOW_MS - 12_000);
    expect_golden("status-stale.txt", &format_text(&status));
}

#[test]
fn the_json_of_a_status_is_the_document_of_the_api() {
    let json = serde_json::to_string_pretty(&degraded_status()).unwrap() + "\n";
    expect_golden("status-degraded.json", &json);
    assert_eq!(serde_json::from_str::<StatusView>(&json).unwrap(), degraded_status());
}

#[test]
fn a_document_fits_its_published_schema() {
    let schema = serde_json::to_value(schemars::schema_for!(StatusView)).unwrap();
    let document = serde_json::to_value(degraded_status()).unwrap();
    assert!(jsonschema::is_valid(&schema, &document));
    let mut document_of_other_kind = document;
    document_of_other_kind["kind"] = "Plan".into();
    assert!(!jsonschema::is_valid(&schema, &document_of_other_kind));
}

#[test]
fn a_drain_is_stuck_on_a_failed_stop_but_not_on_a_missing_destination() {
    use hafen_api::types::{Progress, WaitFor};
    let drain_condition = WaitFor::NodeEmpty { node: "n1".into() };
    let mut status = healthy_status();
    status.resources = vec![resource("db", Some("n1"), Some("Stopping"), Verdict::Blocked, "no eligible node")];
    status.resources[0].blocked_by = None;
    let Progress::Missing(reason) = drain_condition.progress(&status) else { panic!("the drain must be pending") };
    expect!["db is still leaving n1"].assert_eq(&reason);
    status.resources[0].blocked_by = Some("stop failed: timed out".into());
    let Progress::Stuck(reason) = drain_condition.progress(&status) else { panic!("the drain must be stuck") };
    expect!["db is blocked: stop failed: timed out"].assert_eq(&reason);
    status.resources[0].phase = None;
    assert_eq!(drain_condition.progress(&status), Progress::Reached);
}

#[test]
fn values_of_a_newer_version_are_read_and_never_count_as_healthy() {
    let mut json = serde_json::to_value(degraded_status()).unwrap();
    for pointer in [
        "/health",
        "/nodes/0/role",
        "/nodes/0/membership",
        "/resources/0/verdict/verdict",
        "/fencing/0/outcome",
        "/rollout/trial",
    ] {
        *json.pointer_mut(pointer).unwrap() = "FromTheFuture".into();
    }
    let status: StatusView = serde_json::from_value(json).unwrap();
    assert_eq!((status.health, status.nodes[0].membership), (Health::Other, MembershipView::Other));
    assert!(!status.resources[0].is_settled() && text::format_text(&status).contains("Other"));

    let event = r#"{"index":1,"atMs":2,"kind":"FromTheFuture","node":null,"instance":null,"text":"news"}"#;
    assert_eq!(serde_json::from_str::<hafen_api::types::EventView>(event).unwrap().text, "news");
    let wait_for: hafen_api::types::WaitFor = serde_json::from_str(r#"{"what":"later","until":3}"#).unwrap();
    assert_ne!(wait_for.progress(&status), hafen_api::types::Progress::Reached);
}

#[test]
fn exit_codes_follow_the_verdict() {
    let health_states = [Health::Healthy, Health::Converging, Health::Unconfigured, Health::Degraded, Health::NoQuorum];
    assert_eq!(health_states.map(|health| exit_code_for_health(health) as u8), [0, 0, 0, 1, 106]);
}

#[test]
fn a_node_is_back_when_it_is_online_with_another_boot() {
    use hafen_api::types::{Progress, WaitFor};
    let back_after = |boot: &str| WaitFor::BackAfter { node: "n2".into(), boot: boot.into() };
    let mut status = healthy_status();
    assert!(matches!(back_after("b1").progress(&status), Progress::Missing(_)), "the old boot is no return");
    assert_eq!(back_after("b0").progress(&status), Progress::Reached);
    status.nodes[1].membership = MembershipView::Fenced;
    assert!(matches!(back_after("b0").progress(&status), Progress::Missing(_)));
}

#[test]
fn a_boot_has_ended_when_it_is_confirmed_off_or_the_node_has_rebooted() {
    use hafen_api::types::{Progress, WaitFor};
    let ended = |boot: &str| WaitFor::BootEnded { node: "n2".into(), boot: boot.into() };
    let mut status = healthy_status();
    assert_eq!(ended("b0").progress(&status), Progress::Reached);
    status.nodes[1].membership = MembershipView::Suspect;
    assert!(matches!(ended("b1").progress(&status), Progress::Missing(_)));
    status.nodes[1].membership = MembershipView::Fenced;
    assert_eq!(ended("b1").progress(&status), Progress::Reached);
}
