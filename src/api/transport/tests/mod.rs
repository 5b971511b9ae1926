//! Tests the real routes and the real client on a real socket, with a simulated daemon.

mod fake_backend;
mod status_cache;

use super::access::AuthError;
use super::backend::*;
use super::cache::ApiCache;
use super::events::EventStore;
use super::secrets::{SecretFileError, SecretFileProblem};
use super::socket::{self, LocalSocket};
use crate::client::{Client, ClientError};
use crate::error::{ApiError, ErrorCode, ErrorView};
use crate::types::*;
use crate::{Access, ApiListener, Caller, router};
use axum::http::{Request, StatusCode};
use expect_test::expect;
use fake_backend::FakeBackend;
use hafen_model::{Digest, InstanceId, LogIndex, NodeId, OverrideId, ResourceId, Revision};
use hafen_operator::testing::{
    MEMBER_BOOT, contacts_of_n1, db_on_n1, drain_override, member, operate_request, refusal_text,
};
use hafen_state::port::{Applied, Leadership, ProposeError};
use hafen_state::{Command, Event, EventKind, Membership, OverrideKind, OverrideScope, Refusal, State};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tower::ServiceExt;

/// Serves the socket. Returns its directory, a client and the simulated daemon.
async fn start_server(fake_backend: FakeBackend) -> (tempfile::TempDir, Client, Arc<FakeBackend>) {
    let dir = tempfile::tempdir().unwrap();
    let backend = Arc::new(fake_backend);
    let listener = LocalSocket::MAIN.bind(dir.path()).unwrap().unwrap();
    tokio::spawn(super::socket::serve(listener, LocalSocket::MAIN.routes(backend.clone()), std::future::pending()));
    let client = Client::new(dir.path()).unwrap();
    (dir, client, backend)
}

/// A request body that never delivers a byte and never ends.
fn endless_body() -> axum::body::Body {
    axum::body::Body::from_stream(futures_util::stream::pending::<Result<Vec<u8>, std::io::Error>>())
}

fn drain_request(node: &str) -> OperateRequest {
    operate_request(Operation::Drain { node: node.into() })
}

#[tokio::test]
async fn a_status_travels_over_the_socket() {
    let (_dir, client, _) = start_server(FakeBackend::new(db_on_n1(Membership::Online))).await;
    let status: StatusView = client.get("/v1/status", &[]).await.unwrap();
    assert_eq!(status.health, Health::Healthy);
    expect!["healthy: 2 nodes online, 1 resource running"].assert_eq(&status.summary);
    assert_eq!((status.resources[0].instance.as_str(), status.resources[0].node.as_deref()), ("db", Some("n1")));
    assert_eq!(client.bytes("/v1/export").await.unwrap(), [0, 255]);
    let explanation: WhyView = client.get("/v1/why/db", &[("not", "n 2&x".into())]).await.unwrap();
    assert_eq!(explanation.resource, "db not on n 2&x");
}

#[tokio::test]
async fn a_missing_or_stale_socket_is_unreachable() {
    let dir = tempfile::tempdir().unwrap();
    let client = Client::new(dir.path()).unwrap();
    let error = client.get::<StatusView>("/v1/status", &[]).await.unwrap_err();
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error:?}");
    drop(LocalSocket::MAIN.bind(dir.path()).unwrap().unwrap());
    // Another test may have just forked a process, which holds a copy of every socket until it executes its program.
    // The socket accepts connections until then, so retry for a moment.
    let mut error = client.get::<StatusView>("/v1/status", &[]).await.unwrap_err();
    for _ in 0..10 {
        if matches!(error, ClientError::Unreachable { .. }) {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        error = client.get::<StatusView>("/v1/status", &[]).await.unwrap_err();
    }
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error:?}");
    // A new daemon replaces the socket of the dead one.
    LocalSocket::MAIN.bind(dir.path()).unwrap().unwrap();
}

#[tokio::test]
async fn the_socket_is_closed_to_others() {
    use std::os::unix::fs::PermissionsExt;
    let (dir, _, _) = start_server(FakeBackend::new(State::default())).await;
    let mode = std::fs::metadata(socket::path(dir.path())).unwrap().permissions().mode();
    assert_eq!(mode & 0o007, 0, "{mode:o}");
}

#[tokio::test]
async fn a_drain_is_proposed_in_the_name_of_the_caller() {
    let (_dir, client, backend) = start_server(FakeBackend::new(db_on_n1(Membership::Online))).await;
    let view: OperationView = client.post("/v1/operate", &drain_request("n1")).await.unwrap();
    assert_eq!(view.index, Some(7));
    assert_eq!(view.wait_for, WaitFor::NodeEmpty { node: "n1".into() });
    let proposed_commands = backend.proposed_commands.lock().unwrap().clone();
    let [Command::SetOverride { scope, kind, by, .. }] = proposed_commands.as_slice() else {
        panic!("{proposed_commands:?}")
    };
    assert_eq!((scope, kind), (&OverrideScope::Node("n1".into()), &OverrideKind::Drain));
    let user_name = nix::unistd::User::from_uid(nix::unistd::getuid()).unwrap().unwrap().name;
    assert_eq!(*by, std::env::var("SUDO_USER").unwrap_or(user_name));
}

#[tokio::test]
async fn a_dry_run_proposes_nothing() {
    let (_dir, client, backend) = start_server(FakeBackend::new(db_on_n1(Membership::Online))).await;
    let request = OperateRequest { dry_run: true, ..drain_request("n1") };
    let view: OperationView = client.post("/v1/operate", &request).await.unwrap();
    assert!(view.plan.is_some() && view.index.is_none());
    assert!(backend.proposed_commands.lock().unwrap().is_empty());
}

/// Sends an operation over the socket, and returns the error with which the daemon refuses it.
async fn refusal_over_socket(fake_backend: FakeBackend, request: &OperateRequest) -> ApiError {
    let (_dir, client, _) = start_server(fake_backend).await;
    match client.post::<OperationView>("/v1/operate", request).await {
        Err(ClientError::Refused(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn draining_the_last_node_is_unsafe_unless_forced() {
    let error = refusal_over_socket(FakeBackend::new(db_on_n1(Membership::Fenced)), &drain_request("n1")).await;
    expect![[r#"
        Unsafe: no other online node can take over the services of n1
        hint: start or undrain another node first, or add `--force` to stop the services"#]]
    .assert_eq(&refusal_text::<()>(Err(error)));
    // A drained node cannot take over services either.
    let mut state_with_drained_n2 = db_on_n1(Membership::Online);
    state_with_drained_n2.overrides.insert(OverrideId(1), drain_override("n2", None));
    assert_eq!(
        refusal_over_socket(FakeBackend::new(state_with_drained_n2), &drain_request("n1")).await.code,
        ErrorCode::Unsafe
    );
    let forced_request = OperateRequest { force: true, ..drain_request("n1") };
    assert!(crate::operate::prepare(&db_on_n1(Membership::Fenced), &forced_request, "a").is_ok());
}

#[tokio::test]
async fn a_node_that_is_heard_or_has_booted_since_is_not_confirmed_off() {
    let confirm_off_request = |boot: Option<&str>| {
        operate_request(Operation::ConfirmOff { node: "n2".into(), boot: boot.map(str::to_owned) })
    };
    // A failed stop makes the node suspect, although it still sends heartbeats.
    let mut backend_hearing_n2 = FakeBackend::new(db_on_n1(Membership::Suspect));
    backend_hearing_n2.contacts = contacts_of_n1(&[("n2", MEMBER_BOOT, 9_950, None)]);
    let error = refusal_over_socket(backend_hearing_n2, &confirm_off_request(Some(MEMBER_BOOT))).await;
    expect![[r#"
        Unsafe: n2 is not off: n1 received its heartbeat 50ms ago
        hint: power it off first, for example with `hafen fence n2` if it has fencing devices"#]]
    .assert_eq(&refusal_text::<()>(Err(error)));
    let error = refusal_over_socket(
        FakeBackend::new(db_on_n1(Membership::Suspect)),
        &confirm_off_request(Some("an older one")),
    )
    .await;
    expect![[r#"
        Refused: n2 has rebooted in the meantime: its boot id is boot-1, not an older one
        hint: check again that the node is off, then repeat the confirmation"#]]
    .assert_eq(&refusal_text::<()>(Err(error)));
    // The request of an older client has no field `boot`. It is accepted for the current boot.
    let (_dir, client, backend) = start_server(FakeBackend::new(db_on_n1(Membership::Suspect))).await;
    let mut request_without_boot = serde_json::to_value(confirm_off_request(None)).unwrap();
    request_without_boot["operation"].as_object_mut().unwrap().remove("boot").unwrap();
    for request in [serde_json::to_value(confirm_off_request(Some(MEMBER_BOOT))).unwrap(), request_without_boot] {
        let _: OperationView = client.post("/v1/operate", &request).await.unwrap();
    }
    let proposed_commands = backend.proposed_commands.lock().unwrap().clone();
    assert!(
        matches!(&proposed_commands[..], [Command::ConfirmOff { boot, .. }, _] if boot.as_str() == MEMBER_BOOT),
        "{proposed_commands:?}"
    );
}

#[test]
fn a_node_is_not_switched_off_when_too_few_voters_would_be_up_to_record_it() {
    let nodes = ["n1", "n2", "n3"].map(|name| {
        format!("---\napiVersion: hafen/v1alpha1\nkind: Node\nmetadata: {{ name: {name} }}\nspec: {{ addresses: [192.0.2.{}] }}\n", &name[1..])
    });
    let text =
        format!("apiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata: {{ name: c }}\nspec: {{}}\n{}", nodes.concat());
    let file = hafen_manifest::SourceFile { path: "a.yaml".into(), bytes: text.into_bytes() };
    let spec = hafen_manifest::load(&[file], &Default::default()).spec.expect("valid");
    let state_with_n3 = |n3_membership| {
        let mut state = db_on_n1(Membership::Online);
        state.nodes.insert("n3".into(), member(n3_membership));
        state.specs.insert(Digest::default(), Arc::new(spec.clone()));
        state
    };
    let is_refused =
        |state: &State, node: &str| crate::operate::fencing::refuse_loss_of_quorum(state, &node.into()).is_err();
    assert!(!is_refused(&state_with_n3(Membership::Online), "n1"), "two of three are left");
    assert!(is_refused(&state_with_n3(Membership::Fenced), "n1"), "one of three is left");
    assert!(!is_refused(&state_with_n3(Membership::Suspect), "n3"), "the hanging node itself is not counted");
}

#[tokio::test]
async fn an_unknown_node_is_no_such_object_with_the_nearest_name() {
    let error = refusal_over_socket(FakeBackend::new(db_on_n1(Membership::Online)), &drain_request("n1x")).await;
    expect![[r#"
        NoSuchObject: no node `n1x`
        hint: did you mean `n1`?"#]]
    .assert_eq(&refusal_text::<()>(Err(error)));
}

#[tokio::test]
async fn the_output_of_an_unknown_node_is_no_such_object() {
    let (_dir, client, _) = start_server(FakeBackend::new(db_on_n1(Membership::Online))).await;
    let error = client.get::<OutputView>("/v1/output/db", &[("node", "n9".into())]).await.unwrap_err();
    assert!(matches!(&error, ClientError::Refused(error) if error.code == ErrorCode::NoSuchObject), "{error:?}");
}

#[tokio::test]
async fn a_refusal_of_the_state_machine_keeps_its_message() {
    let mut fake_backend = FakeBackend::new(db_on_n1(Membership::Online));
    let state_refusal = Refusal::NotAllowed { reason: "n1 is still heard".into() };
    fake_backend.refusal = Some(state_refusal.clone());
    let error = refusal_over_socket(fake_backend, &drain_request("n1")).await;
    assert_eq!((error.code, error.message), (ErrorCode::Unsafe, state_refusal.to_string()));
}

#[tokio::test]
async fn followed_events_come_as_they_happen() {
    let (_dir, client, backend) = start_server(FakeBackend::new(db_on_n1(Membership::Online))).await;
    let mut stream = client.stream("/v1/events/follow", &[("after", "0".into())]).await.unwrap();
    for index in [1, 2] {
        let event = Event {
            index: LogIndex(index),
            at_ms: 5,
            kind: EventKind::Joined,
            node: Some("n1".into()),
            instance: None,
            reason: None,
            text: "n1 joined".into(),
            details: None,
            bookkeeping: false,
        };
        backend.events.append(&[event], LogIndex(index));
        let chunk = stream.chunk().await.unwrap().unwrap();
        let view: EventView = serde_json::from_slice(&chunk).unwrap();
        assert_eq!((view.index, view.kind), (index, EventKind::Joined));
    }
}

#[tokio::test]
async fn on_the_network_the_token_decides_and_a_refusal_has_a_reason() {
    let backend = Arc::new(FakeBackend::new(db_on_n1(Membership::Online)));
    let network_router = router(backend.clone(), ApiListener::Network);
    let send_request = |method: &'static str, path: &'static str, token: Option<&'static str>| {
        let mut request = Request::builder().method(method).uri(path).header("content-type", "application/json");
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let body = serde_json::to_vec(&drain_request("n1")).unwrap();
        let response_future = network_router.clone().oneshot(request.body(axum::body::Body::from(body)).unwrap());
        async move {
            let response = response_future.await.unwrap();
            let status = response.status();
            let body = axum::body::to_bytes(response.into_body(), 1 << 20).await.unwrap();
            (status, String::from_utf8_lossy(&body).into_owned())
        }
    };
    let mut refusals = String::new();
    for (method, path, token) in [
        ("GET", "/v1/status", None),
        ("GET", "/v1/status", Some("wrong")),
        ("POST", "/v1/operate", Some("viewer")),
        ("POST", "/v1/fence", Some("viewer")),
        ("GET", "/v1/export", Some("viewer")),
        ("POST", "/v1/shutdown", Some("operator")),
        ("POST", "/v1/push", Some("operator")),
        ("POST", "/v1/token", Some("operator")),
        ("POST", "/v1/shim", Some("operator")),
    ] {
        let (status, body) = send_request(method, path, token).await;
        assert_eq!(status, StatusCode::FORBIDDEN, "{method} {path} {token:?}");
        let error: ErrorView = serde_json::from_str(&body).unwrap();
        refusals += &format!("{path} {token:?}: {}\n", error.message);
    }
    expect![[r#"
        /v1/status None: not allowed: the request has no token
        /v1/status Some("wrong"): not allowed: the token is unknown
        /v1/operate Some("viewer"): not allowed: this request needs an operator token, not a viewer token
        /v1/fence Some("viewer"): not allowed: this request needs an operator token, not a viewer token
        /v1/export Some("viewer"): not allowed: this request needs an operator token, not a viewer token
        /v1/shutdown Some("operator"): not allowed: this request is not available over the network
        /v1/push Some("operator"): not allowed: this request is not available over the network
        /v1/token Some("operator"): not allowed: this request is not available over the network
        /v1/shim Some("operator"): not allowed: this request is not available over the network
    "#]]
    .assert_eq(&refusals);
    assert!(backend.proposed_commands.lock().unwrap().is_empty());
    assert_eq!(send_request("GET", "/v1/status", Some("viewer")).await.0, StatusCode::OK);
    assert_eq!(send_request("POST", "/v1/operate", Some("operator")).await.0, StatusCode::OK);
    assert_eq!(send_request("POST", "/v1/join", None).await.0, StatusCode::OK);
    assert_eq!(
        send_request("GET", "/v1/events/follow", Some("single-use")).await.0,
        StatusCode::OK,
        "a stream ends with its token"
    );
}

#[tokio::test]
async fn anonymous_bodies_are_limited_and_access_is_checked_before_the_body_is_read() {
    let network_router = router(Arc::new(FakeBackend::new(db_on_n1(Membership::Online))), ApiListener::Network);
    let send_post = |path: &'static str, token: &'static str, bytes: usize| {
        let request = Request::post(path).header("content-type", "application/json").header("authorization", token);
        network_router.clone().oneshot(request.body(axum::body::Body::from(vec![b' '; bytes])).unwrap())
    };
    assert_eq!(send_post("/v1/join", "", 60_000).await.unwrap().status(), StatusCode::OK);
    assert_eq!(send_post("/v1/join", "", 70_000).await.unwrap().status(), StatusCode::PAYLOAD_TOO_LARGE);
    assert_eq!(send_post("/v1/plan", "Bearer viewer", 81 << 20).await.unwrap().status(), StatusCode::PAYLOAD_TOO_LARGE);
    // The server answers before it reads the body, so an endless body does not matter.
    let request = Request::post("/v1/operate").header("content-type", "application/json").body(endless_body()).unwrap();
    assert_eq!(network_router.oneshot(request).await.unwrap().status(), StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn a_webhook_with_a_secret_must_be_signed_and_its_cost_is_bounded() {
    let secret = Ok(Some(b"It's a Secret to Everybody".to_vec()));
    let backend = Arc::new(FakeBackend { webhook_secret: secret, ..FakeBackend::new(db_on_n1(Membership::Online)) });
    let fetch_request_count = || backend.fetch_request_count.load(Ordering::SeqCst);
    let network_router = router(backend.clone(), ApiListener::Network);
    let send_post = |header: (&'static str, &'static str), body: axum::body::Body| {
        network_router.clone().oneshot(Request::post("/v1/webhook").header(header.0, header.1).body(body).unwrap())
    };
    // The secret, the body and the signature are the example in GitHub's documentation.
    let signature = ("x-hub-signature-256", "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17");
    for (header, body, expected) in [
        (signature, b"Hello, World!".to_vec(), StatusCode::ACCEPTED),
        (signature, b"Hello, world!".to_vec(), StatusCode::UNAUTHORIZED),
        (("x-gitlab-token", "It's a Secret to Everybody"), vec![], StatusCode::ACCEPTED),
        (("x-gitlab-token", "guessed"), vec![], StatusCode::UNAUTHORIZED),
        (("x-github-event", "push"), vec![], StatusCode::UNAUTHORIZED),
        // The first body is larger than the limit for other callers without a token. The second is larger than the
        // limit for webhooks.
        (("x-gitlab-token", "It's a Secret to Everybody"), vec![b' '; 1 << 20], StatusCode::ACCEPTED),
        (signature, vec![b' '; (1 << 20) + 1], StatusCode::PAYLOAD_TOO_LARGE),
    ] {
        let response = send_post(header, body.into()).await.unwrap();
        assert_eq!(response.status(), expected, "{header:?}");
        let text = axum::body::to_bytes(response.into_body(), 1 << 10).await.unwrap();
        assert!(!String::from_utf8_lossy(&text).contains("Secret to"), "an answer never holds the secret");
    }
    assert_eq!(fetch_request_count(), 3, "what was refused hinted at nothing");
    let view = super::routes::current_status_view(&*backend).webhook.expect("some came");
    assert_eq!((view.accepted, view.refused), (3, 4));
    // Only four bodies are read at a time. While four stalled requests hold these permits, further webhooks are
    // refused.
    let stalled_requests: Vec<_> = (0..4).map(|_| tokio::spawn(send_post(signature, endless_body()))).collect();
    while backend.webhooks.body_read_permits.available_permits() > 0 {
        tokio::task::yield_now().await;
    }
    let response = send_post(signature, endless_body()).await.unwrap();
    assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(response.headers()["retry-after"], "1");
    stalled_requests.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test]
async fn a_webhook_is_refused_if_its_secret_is_unreadable_and_accepted_if_none_is_set() {
    for (secret, expected, fetch_request_count) in [
        (
            Err(SecretFileError { path: "gone".into(), problem: SecretFileProblem::Empty }),
            StatusCode::SERVICE_UNAVAILABLE,
            0,
        ),
        (Ok(None), StatusCode::ACCEPTED, 1),
    ] {
        let backend =
            Arc::new(FakeBackend { webhook_secret: secret, ..FakeBackend::new(db_on_n1(Membership::Online)) });
        let network_router = router(backend.clone(), ApiListener::Network);
        // Without a secret the server does not wait for the body.
        let response =
            network_router.oneshot(Request::post("/v1/webhook").body(endless_body()).unwrap()).await.unwrap();
        assert_eq!(response.status(), expected);
        assert_eq!(backend.fetch_request_count.load(Ordering::SeqCst), fetch_request_count);
    }
}
