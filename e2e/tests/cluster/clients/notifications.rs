//! A webhook, a command and a dead man's switch through the loss of nodes, of the leader and of the quorum.

use super::{make_healthy, manifests_with};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Json, Router, extract::State};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::{CLIENT_ADDRESS, Lab};
use hafen_harness::manifests::document;
use serde_json::Value;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const SECRET: &str = "s3cr3t-path";

#[derive(Default)]
struct Inbox {
    is_refusing: bool,
    refused: Vec<Value>,
    accepted: Vec<Value>,
    last_switch_call: Option<Instant>,
}

type SharedInbox = Arc<Mutex<Inbox>>;

async fn receive_message(State(inbox): State<SharedInbox>, Json(message): Json<Value>) -> StatusCode {
    let mut inbox = inbox.lock().unwrap();
    let notifications = message["notifications"].as_array().unwrap().clone();
    if inbox.is_refusing {
        inbox.refused.extend(notifications);
        return StatusCode::SERVICE_UNAVAILABLE;
    }
    inbox.accepted.extend(notifications);
    StatusCode::OK
}

async fn receive_switch_call(State(inbox): State<SharedInbox>) {
    inbox.lock().unwrap().last_switch_call = Some(Instant::now());
}

/// Serves until the runtime is dropped.
fn serve(lab: &Lab, routes: Router) -> Runtime {
    let listener = lab.client_listen(8080);
    listener.set_nonblocking(true).unwrap();
    let runtime = Runtime::new().unwrap();
    runtime.spawn(async { axum::serve(tokio::net::TcpListener::from_std(listener)?, routes).await });
    runtime
}

fn find(notifications: &[Value], kind: &str, node: &str) -> Option<Value> {
    notifications.iter().find(|notification| notification["kind"] == kind && notification["node"] == node).cloned()
}

#[test]
fn notifications_outlast_their_leader_and_a_node_reports_its_lost_quorum() {
    let cluster = Cluster::new(3);
    let lab = &cluster.lab;
    let shared_inbox = SharedInbox::default();
    let routes =
        Router::new().route(&format!("/{SECRET}"), post(receive_message)).route("/ping", get(receive_switch_call));
    let _server = serve(lab, routes.with_state(shared_inbox.clone()));
    let inbox = || shared_inbox.lock().unwrap();
    let mail = || std::fs::read_to_string(lab.shared().join("mail")).unwrap();
    let write_url = |node| lab.node(node).sh(&format!("echo http://{CLIENT_ADDRESS}:8080/{SECRET} >/etc/chat")).ok();
    write_url("n1");
    write_url("n2");
    let settings = format!(
        "notify: [{{ urlFile: /etc/chat }}, {{ command: [tee, -a, /srv/shared/mail] }}], \
         deadMansSwitch: {{ url: 'http://{CLIENT_ADDRESS}:8080/ping', interval: 2s }}, \
         fencing: {{ when: Always, action: 'Off' }}"
    );
    make_healthy(&cluster, &settings);

    let test = cluster.hafen("n2", "notify test");
    assert!(!test.success() && test.stdout.contains("cannot read the secret in `/etc/chat`"), "{}", test.stdout);
    assert_eq!(test.stdout.matches("delivered").count(), 8, "{}", test.stdout);
    write_url("n3");

    inbox().is_refusing = true;
    let leader = cluster.leader("n1").unwrap();
    let follower = cluster.other_running_node(&leader);
    lab.node(&follower).off();
    lab.wait_until(WAIT_TIMEOUT, "the fencing is refused", || find(&inbox().refused, "Fenced", &follower).is_some());
    lab.node(&follower).on();
    cluster.settle();

    let leader = cluster.leader(&follower).unwrap();
    lab.node(&leader).off();
    inbox().is_refusing = false;
    lab.wait_until(WAIT_TIMEOUT, "a new leader sends", || find(&inbox().accepted, "Fenced", &leader).is_some());
    let refused = find(&inbox().refused, "Fenced", &follower);
    assert_eq!(find(&inbox().accepted, "Fenced", &follower), refused);
    lab.wait_until(WAIT_TIMEOUT, "a mail names the problem", || mail().contains(&format!("degraded\n  {leader} ")));
    let previous_call = inbox().last_switch_call;
    lab.wait_until(WAIT_TIMEOUT, "the new leader calls the switch", || inbox().last_switch_call > previous_call);

    lab.node(&cluster.other_running_node(&follower)).off();
    lab.wait_until(WAIT_TIMEOUT, "the last node sends", || find(&inbox().accepted, "QuorumLost", &follower).is_some());
    assert!(inbox().last_switch_call.unwrap().elapsed() > Duration::from_secs(5));

    for text in lab.nodes().iter().map(|node| node.logs()).chain([mail(), cluster.events(&follower)]) {
        assert!(!text.contains(SECRET), "{text}");
    }
}

#[test]
fn an_outage_names_its_service_and_passes_a_refused_message() {
    let cluster = Cluster::new(3);
    let lab = &cluster.lab;
    let titles = Arc::<Mutex<Vec<String>>>::default();
    let receive = async |State(titles): State<Arc<Mutex<Vec<String>>>>, headers: HeaderMap, body: String| {
        if body.contains("went down") || headers["authorization"] != format!("Bearer {SECRET}") {
            return StatusCode::BAD_REQUEST;
        }
        titles.lock().unwrap().push(headers["title"].to_str().unwrap().to_owned());
        StatusCode::OK
    };
    let _server = serve(lab, Router::new().route("/", post(receive)).with_state(titles.clone()));
    for node in lab.nodes() {
        node.sh(&format!("echo {SECRET} >/etc/token")).ok();
    }
    let receiver = format!("provider: Ntfy, url: 'http://{CLIENT_ADDRESS}:8080/', tokenFile: /etc/token");
    let mut manifests = manifests_with(&format!("notify: [{{ {receiver} }}]"));
    manifests
        .insert("home.yaml".into(), document("Location", "home", "resource: db, nodes: [n3], strength: Preferred"));
    // The fencing is over at once, and the start on any other node does not end.
    let spec = "agent: 'ocf:heartbeat:Dummy', health: { command: [grep, n3, /etc/hostname] }, operations: { start: { timeout: 1h } }";
    manifests.insert("db.yaml".into(), document("Resource", "db", spec));
    cluster.push_and_settle(&manifests);

    lab.node("n3").off();
    lab.wait_until(WAIT_TIMEOUT, "the outage arrives", || {
        titles.lock().unwrap().iter().any(|title| title.contains("db is down"))
    });
}
