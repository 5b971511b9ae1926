//! Fixtures that the tests of this crate and of `api` share. This is not a stable interface.

use crate::ApiError;
use crate::operate::{PreparedOperation, prepare};
use crate::types::{OperateRequest, Operation};
use hafen_heartbeat::contacts::{HeartbeatContacts, HeartbeatTable};
use hafen_heartbeat::datagram::{Heartbeat, LastHeardEntry, LeaseRenewal};
use hafen_model::{
    BootId, Digest, Epoch, FileSet, FileSetId, FileStatus, Incarnation, LogIndex, NodeId, OverrideId, Revision, Role,
};
use hafen_state::testing::{TestCluster, claim_key};
use hafen_state::{
    Claim, FileReport, Membership, NodeState, Override, OverrideKind, OverrideScope, Phase, State, Target,
};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

/// The boot id of every node that [`member`] creates.
pub const MEMBER_BOOT: &str = "boot-1";
/// How long n1 has listened for heartbeats in [`contacts_of_n1`]. This is also its current time.
pub const LISTENING_TIME_MS: u64 = 10_000;

/// A target whose spec is stored under the default digest.
fn target() -> Target {
    Target {
        revision: Revision::new("a".repeat(40)),
        spec: Digest::default(),
        accepted_at: LogIndex(1),
        accepted_ms: 0,
        by: "anna".into(),
    }
}

/// The state of a test cluster, with the cluster's spec as the target.
pub fn state_with_target(cluster: &TestCluster) -> State {
    // `TestCluster` does not count its overrides. A high number keeps a new override from replacing one of them.
    let mut state = State { target: Some(target()), last_override: OverrideId(100), ..cluster.state.clone() };
    state.specs.insert(Digest::default(), Arc::new(cluster.spec.clone()));
    state
}

/// Three nodes, and the group g with the members ip and db, which runs on n1.
pub fn group_on_n1() -> TestCluster {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["ip", "db"]).add_group("g", &["ip", "db"]).add_running(&["ip@n1", "db@n1"]);
    cluster
}

/// Gives a resource a file set on all nodes.
pub fn give_files(cluster: &mut TestCluster, resource: &str, file_set: FileSet) {
    let eligible_nodes = cluster.spec.nodes.keys().map(|node| (node.clone(), Vec::new())).collect();
    let file_set = FileSet { eligible_nodes, ..file_set };
    Arc::make_mut(&mut cluster.spec.files).sets.insert(FileSetId::Resource(resource.into()), file_set);
}

/// Records the status of the file set of a resource on a node that does not run the resource.
pub fn report_files(cluster: &mut TestCluster, resource: &str, node: &str, status: FileStatus) {
    let report = FileReport { stamp: Digest::default(), epoch: None, status, note: String::new() };
    let file_set = FileSetId::Resource(resource.into());
    cluster.state.store_file_report(&file_set, &node.into(), report, cluster.state.index);
}

/// A state with a target, but without its spec. db runs on the online node n1, and n2 runs nothing.
pub fn db_on_n1(n2_membership: Membership) -> State {
    State {
        target: Some(target()),
        nodes: BTreeMap::from([("n1".into(), member(Membership::Online)), ("n2".into(), member(n2_membership))]),
        claims: BTreeMap::from([(claim_key("db@n1"), claim(Phase::Running))]),
        ..State::default()
    }
}

pub fn member(membership: Membership) -> NodeState {
    NodeState {
        membership,
        joined_at: LogIndex(1),
        port: 7443,
        version: "0.1.0".into(),
        feature_level: 1,
        listed: true,
        ..NodeState::new(&incarnation(MEMBER_BOOT))
    }
}

pub fn claim(phase: Phase) -> Claim {
    Claim {
        incarnation: Incarnation::default(),
        epoch: Epoch(1),
        definition: Digest::default(),
        phase,
        role: Role::Started,
        granted_at: LogIndex(1),
        changed_at: LogIndex(1),
        since_ms: 0,
        after: Vec::new(),
        found_by_probe: false,
        failure: None,
    }
}

pub fn drain_override(node: &str, expires_ms: Option<u64>) -> Override {
    Override {
        scope: OverrideScope::Node(NodeId::new(node)),
        kind: OverrideKind::Drain,
        by: "anna".into(),
        reason: "disk".into(),
        since_ms: 5,
        expires_ms,
    }
}

/// A request without a reason, an expiry or any option.
pub fn operate_request(operation: Operation) -> OperateRequest {
    OperateRequest {
        operation,
        reason: String::new(),
        expires_ms: None,
        lasts_ms: None,
        dry_run: false,
        force: false,
        only_own: false,
    }
}

pub fn prepare_operation(cluster: &TestCluster, operation: Operation) -> Result<PreparedOperation, ApiError> {
    prepare(&state_with_target(cluster), &operate_request(operation), "anna")
}

/// Prepares an operation as with `--force`.
pub fn prepare_forced_operation(cluster: &TestCluster, operation: Operation) -> Result<PreparedOperation, ApiError> {
    prepare(&state_with_target(cluster), &OperateRequest { force: true, ..operate_request(operation) }, "anna")
}

/// The code, the message and the hints of a refusal, for a snapshot.
#[track_caller]
pub fn refusal_text<T: Debug>(result: Result<T, ApiError>) -> String {
    let error = result.expect_err("the request was accepted");
    let mut text = format!("{:?}: {}", error.code, error.message);
    for hint in error.hints {
        text += &format!("\nhint: {hint}");
    }
    text
}

fn incarnation(boot: &str) -> Incarnation {
    Incarnation { boot: BootId::new(boot), counter: 1 }
}

/// A heartbeat that n1 has received: its sender, the sender's boot, and its arrival time in ms. The last element says
/// which boot of n2 the sender has heard, and how many ms ago.
pub type ReceivedHeartbeat<'a> = (&'a str, &'a str, u64, Option<(&'a str, u32)>);

/// What n1 knows about the heartbeats of n2 and n3 after [`LISTENING_TIME_MS`].
pub fn contacts_of_n1(received_heartbeats: &[ReceivedHeartbeat]) -> HeartbeatContacts {
    let interval = Duration::from_millis(100);
    let thread_stall_threshold = Duration::from_secs(60);
    let mut table =
        HeartbeatTable::new("n1".into(), incarnation(MEMBER_BOOT), interval, thread_stall_threshold, Duration::ZERO);
    table.set_peers(&[("n2".into(), 1), ("n3".into(), 1)].into(), Duration::ZERO);
    for (seq, (sender, boot, arrival_ms, last_heard_n2)) in (1..).zip(received_heartbeats) {
        let report_about_n2 = last_heard_n2.map(|(boot, age_ms)| LastHeardEntry {
            node: "n2".into(),
            incarnation: Some(incarnation(boot)),
            seq: 1,
            age_ms,
            acknowledged: None,
        });
        let heartbeat = Heartbeat {
            from: (*sender).into(),
            incarnation: incarnation(boot),
            seq,
            link: 0,
            log_progress: None,
            heard: report_about_n2.into_iter().collect(),
            renewal: LeaseRenewal::ByLeader,
        };
        table.accept(&heartbeat, Duration::from_millis(*arrival_ms)).unwrap();
    }
    table.finish_receive_batch(Duration::from_millis(LISTENING_TIME_MS));
    table.contacts().clone()
}

/// The path of a page of the manual, and the text that it has if it ends with this table.
pub fn page_with_table(page: &str, table: &str) -> (String, String) {
    let path = format!("{}/../../docs/{page}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).unwrap();
    let (prose, _) = text.split_once(table.lines().next().unwrap()).expect("the page has the heading of the table");
    (path, format!("{prose}{table}"))
}
