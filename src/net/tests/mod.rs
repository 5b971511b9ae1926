//! Tests of requests between nodes over the loopback network, and the fixtures that all tests of `net` share.

mod connection_limits;
mod heartbeats;
mod identity_files;
mod trust;

use super::peers::MAX_ERROR_BODY_BYTES;
use super::token::{self, TokenRole};
use super::*;
use axum::Router;
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::routing::{get, post};
use expect_test::expect;
use hafen_model::{Digest, NodeId};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

const TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_LINK_IP: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const SECOND_LINK_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

fn init_cluster(node: &str, now_ms: u64) -> NodeIdentity {
    NodeIdentity::init(tempfile::tempdir().unwrap().path(), "test", &node.into(), now_ms).unwrap()
}

/// Creates another member of the cluster of `existing_member`, with the same steps as a real join.
fn join_member(existing_member: &NodeIdentity, node: &str) -> NodeIdentity {
    join_member_at(existing_member, node, clock::wall_ms())
}

/// Like [`join_member`], with a certificate that was issued at `issued_ms`.
fn join_member_at(existing_member: &NodeIdentity, node: &str, issued_ms: u64) -> NodeIdentity {
    let key = JoiningNodeKey::generate().unwrap();
    let join_grant = join_grant(existing_member, &key, &node.into(), issued_ms);
    NodeIdentity::store_after_join(tempfile::tempdir().unwrap().path(), &node.into(), &key, &join_grant).unwrap()
}

fn join_grant(existing_member: &NodeIdentity, key: &JoiningNodeKey, node: &NodeId, issued_ms: u64) -> JoinGrant {
    JoinGrant {
        cluster_id: existing_member.cluster_id.clone(),
        cluster_name: existing_member.cluster_name.clone(),
        ca_certificate_pem: existing_member.ca_certificate_pem.clone(),
        ca_key_pem: None,
        certificate_pem: existing_member.sign_csr(&key.csr_pem, node, issued_ms).unwrap(),
        heartbeat_key: existing_member.heartbeat_key,
        keyring: None,
        generation: 0,
        machine: 0,
        predecessor_note: None,
        peers: BTreeMap::new(),
    }
}

/// Answers with the names in the client's certificate, or `anonymous`.
async fn client_names(axum::Extension(peer): axum::Extension<PeerCert>) -> String {
    peer.0.map_or("anonymous".into(), |certificate| certificate.names.join(" "))
}

async fn listen(identity: &NodeIdentity, address: SocketAddr) -> (SocketAddr, CancellationToken) {
    let listener = TcpListener::bind(address).await.unwrap();
    let address = listener.local_addr().unwrap();
    let echo_handler = |body: Bytes| async move { body };
    let router = Router::new()
        .route("/who", get(client_names).post(client_names))
        .route("/echo", post(echo_handler))
        .route("/stuck", post(std::future::pending::<()>))
        .route("/long-error", post(async || (StatusCode::CONFLICT, vec![b'x'; 2 * MAX_ERROR_BODY_BYTES])));
    let shutdown = CancellationToken::new();
    tokio::spawn(serve(listener, tls::server_config(identity).unwrap(), router, shutdown.clone()));
    (address, shutdown)
}

fn peer_clients(identity: &NodeIdentity, node: &str, addresses: &[IpAddr], port: u16) -> PeerClients {
    let peers = PeerClients::new(identity, vec![FIRST_LINK_IP, SECOND_LINK_IP]).unwrap();
    peers.set_peers([(node.into(), PeerAddr::new(addresses.to_vec(), port))].into()).unwrap();
    peers
}

async fn request_client_name(peers: &PeerClients, node: &str) -> Result<String, NetError> {
    let response = peers.get(&node.into(), "/who", TIMEOUT).await?;
    Ok(String::from_utf8(response.to_vec()).unwrap())
}

fn pinned_client(fingerprint: Digest, address: SocketAddr) -> CaPinnedClient {
    let (token, _) = token::create(vec![address], fingerprint, TokenRole::Node, u64::MAX).unwrap();
    CaPinnedClient::new(&token).unwrap()
}

#[tokio::test]
async fn members_know_each_other_by_name() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let n2 = join_member(&n1, "n_2");
    let (address, _shutdown) = listen(&n2, SocketAddr::new(FIRST_LINK_IP, 0)).await;
    let clients = peer_clients(&n1, "n_2", &[FIRST_LINK_IP], address.port());
    assert_eq!(request_client_name(&clients, "n_2").await.unwrap(), server_name(&"n1".into()));
    let body = Bytes::from(vec![7; 1 << 20]);
    let response =
        clients.post(&"n_2".into(), "/echo", body.clone(), TIMEOUT, RequestRetryPolicy::Never).await.unwrap();
    assert_eq!(response, body);
    let not_found_error = clients.get(&"n_2".into(), "/nothing", TIMEOUT).await.unwrap_err();
    assert!(matches!(not_found_error, NetError::Status { code: 404, .. }), "{not_found_error}");
}

#[tokio::test]
async fn no_request_is_sent_to_a_server_with_another_node_name() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen(&join_member(&n1, "n2"), SocketAddr::new(FIRST_LINK_IP, 0)).await;
    let error =
        request_client_name(&peer_clients(&n1, "n3", &[FIRST_LINK_IP], address.port()), "n3").await.unwrap_err();
    assert!(matches!(error, NetError::NotSent { .. }), "{error}");
}

#[tokio::test]
async fn certificates_of_another_cluster_are_refused_by_both_sides() {
    let now = clock::wall_ms();
    let n1 = init_cluster("n1", now);
    let (address, _shutdown) = listen(&n1, SocketAddr::new(FIRST_LINK_IP, 0)).await;
    let foreign_identity = init_cluster("n2", now);
    // This client trusts the server, but its own certificate comes from another CA.
    let mut client_with_foreign_certificate = foreign_identity.clone();
    client_with_foreign_certificate.ca_certificate_pem.clone_from(&n1.ca_certificate_pem);
    for (client_name, client) in [("foreign", &foreign_identity), ("intruder", &client_with_foreign_certificate)] {
        let response = request_client_name(&peer_clients(client, "n1", &[FIRST_LINK_IP], address.port()), "n1").await;
        assert!(
            matches!(response, Err(NetError::NotSent { .. } | NetError::OutcomeUnknown { .. })),
            "{client_name}: {response:?}"
        );
    }
}

#[tokio::test]
async fn a_joining_node_is_anonymous_and_talks_to_the_pinned_cluster_only() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen(&n1, SocketAddr::new(FIRST_LINK_IP, 0)).await;
    let client_with_right_ca = pinned_client(n1.ca_fingerprint().unwrap(), address);
    let response = client_with_right_ca.post_json::<_, String>("/who", &(), TIMEOUT).await;
    // The answer `anonymous` is not JSON, so the client reports an unreadable answer.
    let Err(NetError::OutcomeUnknown { reason, .. }) = response else { panic!("{response:?}") };
    expect!["unreadable answer: expected value at line 1 column 1"].assert_eq(&reason);
    let response: serde_json::Value = client_with_right_ca.post_json("/echo", &[1, 2], TIMEOUT).await.unwrap();
    assert_eq!(response, serde_json::json!([1, 2]));
    let client_with_wrong_ca = pinned_client(Digest::of(b"another"), address);
    let error = client_with_wrong_ca.post_json::<_, String>("/who", &(), TIMEOUT).await.unwrap_err();
    let NetError::Join { reason } = error else { panic!("{error:?}") };
    expect!["ADDRESS: client error (Connect): unexpected error: the server does not belong to the cluster that issued the token"]
        .assert_eq(&reason.replace(&address.to_string(), "ADDRESS"));
}

#[tokio::test]
async fn the_fingerprint_alone_does_not_help_a_server_without_its_key() {
    let n1 = init_cluster("n1", clock::wall_ms());
    // This server sends the right CA in its chain, but another CA has signed its own certificate.
    let mut impostor = init_cluster("n1", clock::wall_ms());
    impostor.ca_certificate_pem.clone_from(&n1.ca_certificate_pem);
    let (address, _shutdown) = listen(&impostor, SocketAddr::new(FIRST_LINK_IP, 0)).await;
    let error = pinned_client(n1.ca_fingerprint().unwrap(), address).post_json::<_, String>("/who", &(), TIMEOUT).await;
    assert!(matches!(error, Err(NetError::Join { .. })), "{error:?}");
}

#[tokio::test]
async fn without_a_certificate_a_peer_is_anonymous() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen(&n1, SocketAddr::new(FIRST_LINK_IP, 0)).await;
    let tls = tls::pinned_client_config(n1.ca_fingerprint().unwrap()).unwrap();
    let client = reqwest::Client::builder().tls_backend_preconfigured(tls).no_proxy().build().unwrap();
    let response = client.get(format!("https://{address}/who")).send().await.unwrap();
    assert_eq!(response.text().await.unwrap(), "anonymous");
}

#[tokio::test]
async fn a_request_goes_over_the_second_link_when_the_first_is_dead() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let n2 = join_member(&n1, "n2");
    let (first_address, shutdown) = listen(&n2, SocketAddr::new(FIRST_LINK_IP, 0)).await;
    let (_second_address, _shutdown) = listen(&n2, SocketAddr::new(SECOND_LINK_IP, first_address.port())).await;
    let clients = peer_clients(&n1, "n2", &[FIRST_LINK_IP, SECOND_LINK_IP], first_address.port());
    assert!(request_client_name(&clients, "n2").await.is_ok());
    shutdown.cancel();
    for _ in 0..3 {
        let response =
            clients.post(&"n2".into(), "/echo", Bytes::from("a"), TIMEOUT, RequestRetryPolicy::Idempotent).await;
        assert_eq!(response.unwrap(), "a");
    }
}

fn preferred_link(clients: &PeerClients) -> usize {
    let (_, links) = clients.links_by_preference(&"n2".into()).unwrap();
    links[0].0
}

#[tokio::test]
async fn a_silent_link_delays_only_the_first_request() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let silent_listener = TcpListener::bind(SocketAddr::new(FIRST_LINK_IP, 0)).await.unwrap();
    let port = silent_listener.local_addr().unwrap().port();
    let (_second, _shutdown) = listen(&join_member(&n1, "n2"), SocketAddr::new(SECOND_LINK_IP, port)).await;
    let clients = peer_clients(&n1, "n2", &[FIRST_LINK_IP, SECOND_LINK_IP], port);
    assert_eq!(preferred_link(&clients), 0);
    assert!(clients.get(&"n2".into(), "/who", TIMEOUT).await.is_ok());
    assert_eq!(preferred_link(&clients), 1, "the second request knows better");
    let clients_with_link_down = peer_clients(&n1, "n2", &[FIRST_LINK_IP, SECOND_LINK_IP], port);
    clients_with_link_down.set_link_state(&"n2".into(), 0, LinkState::Down);
    let response =
        clients_with_link_down.post(&"n2".into(), "/echo", Bytes::from("a"), TIMEOUT, RequestRetryPolicy::Never).await;
    assert_eq!(response.unwrap(), "a", "a link that is down is not even tried");
}

#[tokio::test]
async fn a_refused_connection_and_a_timeout_are_different_errors() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let silent_listener = TcpListener::bind(SocketAddr::new(FIRST_LINK_IP, 0)).await.unwrap();
    let port = silent_listener.local_addr().unwrap().port();
    let short_timeout = Duration::from_millis(100);
    let post_empty_body = async |peers: &PeerClients| {
        peers.post(&"n2".into(), "/", Bytes::new(), short_timeout, RequestRetryPolicy::Never).await
    };
    let response = post_empty_body(&peer_clients(&n1, "n2", &[FIRST_LINK_IP], port)).await;
    assert!(matches!(response, Err(NetError::OutcomeUnknown { .. })), "{response:?}");
    drop(silent_listener);
    let response = post_empty_body(&peer_clients(&n1, "n2", &[FIRST_LINK_IP], port)).await;
    assert!(matches!(response, Err(NetError::NotSent { .. })), "{response:?}");
    let response = post_empty_body(&peer_clients(&n1, "n3", &[FIRST_LINK_IP], port)).await;
    assert!(matches!(response, Err(NetError::NotSent { .. })), "{response:?}");
}

#[tokio::test]
async fn a_probe_tells_a_daemon_that_hangs_from_a_closed_port_and_from_silence() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let probe = async |port: u16, timeout: Duration| {
        peer_clients(&n1, "n2", &[FIRST_LINK_IP], port).probe(&"n2".into(), 0, timeout).await
    };
    let (address, _shutdown) = listen(&join_member(&n1, "n2"), SocketAddr::new(FIRST_LINK_IP, 0)).await;
    assert_eq!(probe(address.port(), TIMEOUT).await, Some(PortState::Open), "also without the route");

    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::new(FIRST_LINK_IP, 0)).unwrap();
    let port = socket.local_addr().unwrap().port();
    assert_eq!(probe(port, TIMEOUT).await, Some(PortState::Refused));

    // Nothing takes connections from this queue. It holds the two of the first probe, and the kernel ignores the rest.
    let _listener = socket.listen(1).unwrap();
    assert_eq!(probe(port, TIMEOUT).await, Some(PortState::NoAnswer));
    assert_eq!(probe(port, Duration::from_millis(100)).await, Some(PortState::TimedOut));
}

#[tokio::test]
async fn a_stream_request_counts_as_not_sent_only_if_it_cannot_have_arrived() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen(&join_member(&n1, "n2"), SocketAddr::new(FIRST_LINK_IP, 0)).await;
    let clients = peer_clients(&n1, "n2", &[FIRST_LINK_IP], address.port());
    assert!(clients.stream(&"n2".into(), "/echo", TIMEOUT).await.is_ok());

    let response = clients.stream(&"n2".into(), "/stuck", Duration::from_millis(100)).await;
    assert!(matches!(response, Err(NetError::OutcomeUnknown { .. })), "{response:?}");

    // The server is not n3, so the TLS handshake fails before the request is sent.
    let clients = peer_clients(&n1, "n3", &[FIRST_LINK_IP], address.port());
    let response = clients.stream(&"n3".into(), "/echo", TIMEOUT).await;
    assert!(matches!(response, Err(NetError::NotSent { .. })), "{response:?}");
}

#[tokio::test]
async fn the_body_of_an_error_response_is_truncated() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen(&join_member(&n1, "n2"), SocketAddr::new(FIRST_LINK_IP, 0)).await;
    let clients = peer_clients(&n1, "n2", &[FIRST_LINK_IP], address.port());
    let n2 = NodeId::new("n2");
    let post_result = clients.post(&n2, "/long-error", Bytes::new(), TIMEOUT, RequestRetryPolicy::Never).await;
    let stream_result = clients.stream(&n2, "/long-error", TIMEOUT).await;
    for error in [post_result.unwrap_err(), stream_result.unwrap_err()] {
        let NetError::Status { code: 409, body } = error else { panic!("{error}") };
        assert_eq!(body.len(), MAX_ERROR_BODY_BYTES);
    }
}

/// Forwards connections from `from` to `to` until the token is cancelled. Then it keeps them open but forwards nothing,
/// like a network that was cut.
async fn spawn_cuttable_proxy(from: SocketAddr, to: SocketAddr, cut_signal: CancellationToken) {
    let listener = TcpListener::bind(from).await.unwrap();
    tokio::spawn(async move {
        loop {
            let (mut inbound, _) = listener.accept().await.unwrap();
            let cut_signal = cut_signal.clone();
            tokio::spawn(async move {
                let mut outbound = TcpStream::connect(to).await.unwrap();
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut inbound, &mut outbound) => {}
                    () = cut_signal.cancelled() => std::future::pending().await,
                }
            });
        }
    });
}

#[tokio::test]
async fn a_cut_of_a_link_in_use_is_survived() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (server, _shutdown) = listen(&join_member(&n1, "n2"), SocketAddr::new(SECOND_LINK_IP, 0)).await;
    let cut_signal = CancellationToken::new();
    spawn_cuttable_proxy(SocketAddr::new(FIRST_LINK_IP, server.port()), server, cut_signal.clone()).await;
    let clients = peer_clients(&n1, "n2", &[FIRST_LINK_IP, SECOND_LINK_IP], server.port());
    assert!(request_client_name(&clients, "n2").await.is_ok());
    cut_signal.cancel();
    let timeout = TIMEOUT;
    assert_eq!(preferred_link(&clients), 0);
    let response = clients.post(&"n2".into(), "/echo", Bytes::from("a"), timeout, RequestRetryPolicy::Idempotent).await;
    assert_eq!(response.unwrap(), "a");
    assert_eq!(preferred_link(&clients), 1);
}

#[test]
fn a_peer_that_restarted_is_reached_at_once_over_its_only_link() {
    let new_runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let n1 = init_cluster("n1", clock::wall_ms());
    let n2 = join_member(&n1, "n2");
    let client_runtime = new_runtime();
    let first_server_runtime = new_runtime();
    let (address, _shutdown) = first_server_runtime.block_on(listen(&n2, SocketAddr::new(FIRST_LINK_IP, 0)));
    let clients = peer_clients(&n1, "n2", &[FIRST_LINK_IP], address.port());
    let n2_name = NodeId::new("n2");
    let post = || clients.post(&n2_name, "/echo", Bytes::from("a"), TIMEOUT, RequestRetryPolicy::Idempotent);
    assert_eq!(client_runtime.block_on(post()).unwrap(), "a");
    drop(first_server_runtime);
    let second_server_runtime = new_runtime();
    let _shutdown = second_server_runtime.block_on(listen(&n2, address));
    assert_eq!(client_runtime.block_on(post()).unwrap(), "a");
}

#[tokio::test]
async fn no_request_reaches_a_server_whose_key_was_revoked_even_over_an_open_connection() {
    let mut n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen(&join_member(&n1, "n2"), SocketAddr::new(FIRST_LINK_IP, 0)).await;
    let clients = peer_clients(&n1, "n2", &[FIRST_LINK_IP], address.port());
    request_client_name(&clients, "n2").await.unwrap();
    let replacement_key = join_member(&n1, "n2").key_digest().unwrap();
    n1.keyring = Some(hafen_model::Keyring {
        version: hafen_model::KeyringVersion { generation: 0, index: hafen_model::LogIndex(1) },
        members: [("n2".into(), vec![replacement_key])].into(),
        heartbeat_keys: Vec::new(),
    });
    clients.set_keys(&n1).unwrap();
    let error = request_client_name(&clients, "n2").await.unwrap_err();
    assert!(matches!(error, NetError::NotSent { has_unpinned_key: true, .. }), "{error}");
}
