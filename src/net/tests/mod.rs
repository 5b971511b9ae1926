//! Tests of the parts of `net` together, over real sockets on the loopback network.

mod trust;

use super::listener::{EndlessStreamMarker, ListenerLimits};
use super::token::{self, TokenRole};
use super::*;
use axum::Router;
use axum::body::{Body, Bytes};
use axum::routing::{get, post};
use hafen_model::{Digest, Incarnation, NodeId};
use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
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
    let key = JoiningNodeKey::generate().unwrap();
    let join_grant = join_grant(existing_member, &key, &node.into());
    NodeIdentity::store_after_join(tempfile::tempdir().unwrap().path(), &node.into(), &key, &join_grant).unwrap()
}

fn join_grant(existing_member: &NodeIdentity, key: &JoiningNodeKey, node: &NodeId) -> JoinGrant {
    JoinGrant {
        cluster_id: existing_member.cluster_id.clone(),
        cluster_name: existing_member.cluster_name.clone(),
        ca_certificate_pem: existing_member.ca_certificate_pem.clone(),
        ca_key_pem: None,
        certificate_pem: existing_member.sign_csr(&key.csr_pem, node, clock::wall_ms()).unwrap(),
        heartbeat_key: existing_member.heartbeat_key,
        generation: 0,
        machine: 0,
        predecessor_note: None,
        peers: BTreeMap::new(),
    }
}

/// Answers with the names in the client's certificate, or `anonymous`.
async fn client_names(axum::Extension(peer): axum::Extension<PeerCert>) -> String {
    peer.0.map_or("anonymous".into(), |names| names.join(" "))
}

async fn listen(identity: &NodeIdentity, address: SocketAddr) -> (SocketAddr, CancellationToken) {
    let listener = TcpListener::bind(address).await.unwrap();
    let address = listener.local_addr().unwrap();
    let echo_handler = |body: Bytes| async move { body };
    let router = Router::new().route("/who", get(client_names).post(client_names)).route("/echo", post(echo_handler));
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
    assert!(
        matches!(&response, Err(NetError::OutcomeUnknown { reason, .. }) if reason.contains("unreadable")),
        "{response:?}"
    );
    let response: serde_json::Value = client_with_right_ca.post_json("/echo", &[1, 2], TIMEOUT).await.unwrap();
    assert_eq!(response, serde_json::json!([1, 2]));
    let client_with_wrong_ca = pinned_client(Digest::of(b"another"), address);
    let error = client_with_wrong_ca.post_json::<_, String>("/who", &(), TIMEOUT).await.unwrap_err();
    assert!(matches!(error, NetError::Join { .. }) && error.to_string().contains("not of the cluster"), "{error}");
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

#[tokio::test]
async fn a_silent_link_delays_only_the_first_request() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let silent_listener = TcpListener::bind(SocketAddr::new(FIRST_LINK_IP, 0)).await.unwrap();
    let port = silent_listener.local_addr().unwrap().port();
    let (_second, _shutdown) = listen(&join_member(&n1, "n2"), SocketAddr::new(SECOND_LINK_IP, port)).await;
    let clients = peer_clients(&n1, "n2", &[FIRST_LINK_IP, SECOND_LINK_IP], port);
    let timeout = Duration::from_millis(600);
    let started_at = Instant::now();
    assert!(clients.get(&"n2".into(), "/who", timeout).await.is_ok());
    assert!(started_at.elapsed() >= timeout / 2, "the first link had its share");
    let started_at = Instant::now();
    assert!(clients.get(&"n2".into(), "/who", timeout).await.is_ok());
    assert!(started_at.elapsed() < timeout / 2, "the second request knows better");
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
async fn stuck_handshakes_do_not_block_members() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen(&n1, SocketAddr::new(FIRST_LINK_IP, 0)).await;
    let clients = peer_clients(&join_member(&n1, "n2"), "n1", &[FIRST_LINK_IP], address.port());
    let mut stuck_connections = Vec::new();
    for _ in 0..listener::MAX_CONCURRENT_TLS_HANDSHAKES {
        stuck_connections.push(TcpStream::connect(address).await.unwrap());
    }
    let started_at = Instant::now();
    assert!(request_client_name(&clients, "n1").await.is_ok(), "a new connection of a member");
    assert!(is_closed(&mut stuck_connections[0]).await, "the oldest made room");
    assert!(started_at.elapsed() < listener::HANDSHAKE_TIMEOUT / 2, "nobody waited for anybody");
    assert!(request_client_name(&clients, "n1").await.is_ok(), "the member's connection lives on");
}

async fn is_closed(stream: &mut (impl AsyncRead + Unpin)) -> bool {
    tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await.is_ok()
}

/// Low limits, so that the tests are quick.
const LOW_LIMITS: ListenerLimits = ListenerLimits {
    max_handshakes: 8,
    max_anonymous_connections: 4,
    idle_timeout: Duration::from_millis(400),
    response_timeout: Duration::from_millis(800),
};

/// Like `listen`, with [`LOW_LIMITS`]. `/stuck` never answers; `/drip` and `/follow` send one byte and then nothing.
async fn listen_with_limits(identity: &NodeIdentity) -> (SocketAddr, CancellationToken) {
    let listener = TcpListener::bind(SocketAddr::new(FIRST_LINK_IP, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let stalled_body = || {
        let first_chunk = futures_util::stream::iter([Ok::<_, std::io::Error>("a")]);
        Body::from_stream(futures_util::StreamExt::chain(first_chunk, futures_util::stream::pending()))
    };
    let router = Router::new()
        .route("/who", get(client_names))
        .route("/stuck", get(std::future::pending::<()>))
        .route("/drip", get(move || async move { stalled_body() }))
        .route("/follow", get(move || async move { (axum::Extension(EndlessStreamMarker), stalled_body()) }));
    let (shutdown, tls) = (CancellationToken::new(), tls::server_config(identity).unwrap());
    tokio::spawn(listener::serve_with_limits(LOW_LIMITS, listener, tls, router, shutdown.clone()));
    (address, shutdown)
}

/// Connects without a client certificate.
async fn connect_anonymously(
    identity: &NodeIdentity,
    address: SocketAddr,
) -> tokio_rustls::client::TlsStream<TcpStream> {
    let config = tls::pinned_client_config(identity.ca_fingerprint().unwrap()).unwrap();
    let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
    let stream = TcpStream::connect(address).await.unwrap();
    connector.connect(FIRST_LINK_IP.into(), stream).await.unwrap()
}

#[tokio::test]
async fn idle_anonymous_connections_block_no_member_and_are_closed() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen_with_limits(&n1).await;
    let mut idle_connections = Vec::new();
    for _ in 0..LOW_LIMITS.max_anonymous_connections {
        idle_connections.push(connect_anonymously(&n1, address).await);
    }
    let started_at = Instant::now();
    let clients = peer_clients(&join_member(&n1, "n2"), "n1", &[FIRST_LINK_IP], address.port());
    assert!(request_client_name(&clients, "n1").await.is_ok(), "a new connection of a member");
    assert!(is_closed(&mut connect_anonymously(&n1, address).await).await, "there is no room for another stranger");
    assert!(started_at.elapsed() < LOW_LIMITS.idle_timeout, "this machine is too slow for this test");
    for stream in &mut idle_connections {
        assert!(is_closed(stream).await);
    }
    assert!(started_at.elapsed() >= LOW_LIMITS.idle_timeout - Duration::from_millis(100));
    let mut late_connection = connect_anonymously(&n1, address).await;
    late_connection.write_all(b"GET /who HTTP/1.1\r\nhost: n1\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    tokio::time::timeout(TIMEOUT, late_connection.read_to_end(&mut response)).await.expect("closed when idle").unwrap();
    assert!(String::from_utf8_lossy(&response).ends_with("anonymous"), "there is room again");
}

#[tokio::test]
async fn anonymous_requests_time_out_unless_the_response_is_endless() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen_with_limits(&n1).await;
    let connection_lifetime = async |path: &str| {
        let mut stream = connect_anonymously(&n1, address).await;
        stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: n1\r\n\r\n").as_bytes()).await.unwrap();
        let started_at = Instant::now();
        let timeout = (LOW_LIMITS.idle_timeout + LOW_LIMITS.response_timeout) * 4;
        match tokio::time::timeout(timeout, stream.read_to_end(&mut Vec::new())).await {
            Ok(_) => Some(started_at.elapsed()),
            Err(_) => None,
        }
    };
    let (unanswered_lifetime, stalled_body_lifetime, endless_stream_lifetime) =
        tokio::join!(connection_lifetime("/stuck"), connection_lifetime("/drip"), connection_lifetime("/follow"));
    for lifetime in [unanswered_lifetime, stalled_body_lifetime] {
        assert!(lifetime.expect("given up") > LOW_LIMITS.response_timeout - Duration::from_millis(100), "{lifetime:?}");
    }
    assert_eq!(endless_stream_lifetime, None, "it goes on");
}

#[tokio::test]
async fn an_anonymous_client_gets_few_streams_and_small_headers() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen(&n1, SocketAddr::new(FIRST_LINK_IP, 0)).await;
    let mut stream = connect_anonymously(&n1, address).await;
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    // RFC 9113, 6.5: the server begins with its settings. 3 is the number of streams, 6 the size of headers.
    let mut frame_header = [0; 9];
    stream.read_exact(&mut frame_header).await.unwrap();
    let mut settings = vec![0; frame_header[2].into()];
    stream.read_exact(&mut settings).await.unwrap();
    for setting in [[0, 3, 0, 0, 0, 4], [0, 6, 0, 0, 64, 0]] {
        assert!(settings.chunks(6).any(|actual| actual == setting), "{settings:?}");
    }
}

#[test]
fn an_identity_round_trips_and_is_created_only_once() {
    let dir = tempfile::tempdir().unwrap();
    assert!(matches!(NodeIdentity::load(dir.path()), Err(NetError::NoIdentity { .. })));
    let created_identity = NodeIdentity::init(dir.path(), "prod", &"n1".into(), clock::wall_ms()).unwrap();
    let loaded_identity = NodeIdentity::load(dir.path()).unwrap();
    assert_eq!(
        (&loaded_identity.cluster_id, &loaded_identity.node, loaded_identity.heartbeat_key),
        (&created_identity.cluster_id, &created_identity.node, created_identity.heartbeat_key)
    );
    assert!(loaded_identity.can_sign_certificates() && loaded_identity.cluster_id.len() == 32);
    let second_init_result = NodeIdentity::init(dir.path(), "prod", &"n1".into(), clock::wall_ms());
    assert!(matches!(second_init_result, Err(NetError::IdentityExists { .. })), "{second_init_result:?}");
    let (key, other_cluster) = (JoiningNodeKey::generate().unwrap(), init_cluster("n9", clock::wall_ms()));
    let join_result =
        NodeIdentity::store_after_join(dir.path(), &"n1".into(), &key, &join_grant(&other_cluster, &key, &"n1".into()));
    assert!(matches!(join_result, Err(NetError::OtherCluster { .. })), "{join_result:?}");
    assert!(matches!(loaded_identity.ensure_belongs_to_cluster(dir.path(), "x"), Err(NetError::OtherCluster { .. })));
}

#[test]
fn keys_that_others_can_read_are_refused_with_the_command_that_helps() {
    let dir = tempfile::tempdir().unwrap();
    NodeIdentity::init(dir.path(), "prod", &"n1".into(), clock::wall_ms()).unwrap();
    for (path, private_mode, open_mode) in
        [("identity/node.key", 0o600, 0o640), ("identity/ca.key", 0o600, 0o604), ("identity", 0o700, 0o755)]
    {
        let path = dir.path().join(path);
        fs::set_permissions(&path, fs::Permissions::from_mode(open_mode)).unwrap();
        let error = NodeIdentity::load(dir.path()).unwrap_err();
        assert!(error.to_string().contains(&format!("chmod {private_mode:o} {}", path.display())), "{error}");
        fs::set_permissions(&path, fs::Permissions::from_mode(private_mode)).unwrap();
        assert!(NodeIdentity::load(dir.path()).is_ok());
    }
}

#[test]
fn an_identity_with_mismatched_files_is_refused() {
    let (dir, other_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    NodeIdentity::init(dir.path(), "prod", &"n1".into(), clock::wall_ms()).unwrap();
    NodeIdentity::init(other_dir.path(), "prod", &"n2".into(), clock::wall_ms()).unwrap();
    for file in ["node.pem", "node.key", "ca.pem"] {
        let (own_file, foreign_file) =
            (dir.path().join("identity").join(file), other_dir.path().join("identity").join(file));
        let original_content = fs::read(&own_file).unwrap();
        fs::copy(&foreign_file, &own_file).unwrap();
        assert!(matches!(NodeIdentity::load(dir.path()), Err(NetError::Damaged { .. })), "{file}");
        fs::write(&own_file, original_content).unwrap();
    }
    assert!(NodeIdentity::load(dir.path()).is_ok());
}

fn start_heartbeats(identity: &NodeIdentity, links: &[u8], port: u16, peers: &[(&str, &[u8])]) -> HeartbeatService {
    let link_address = |last_octet: &u8| IpAddr::V4(Ipv4Addr::new(127, 0, 9, *last_octet));
    let config = HeartbeatConfig {
        incarnation: Incarnation { boot: format!("boot of {}", identity.node).into(), counter: 1 },
        links: links.iter().map(link_address).collect(),
        port,
        interval: Duration::from_millis(100),
        thread_stall_threshold: Duration::from_millis(1500),
        peers: peers
            .iter()
            .map(|(node, links)| (NodeId::new(*node), PeerAddr::new(links.iter().map(link_address).collect(), port)))
            .collect(),
    };
    HeartbeatService::start(identity, config).unwrap()
}

/// Finds a UDP port that is free on the loopback address whose last octet is `link`.
fn free_port(link: u8) -> u16 {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::new(127, 0, 9, link), 0)).unwrap();
    socket.local_addr().unwrap().port()
}

/// Waits until `condition` holds. It is checked after every change of the heartbeat contacts.
async fn wait_until(heartbeats: &HeartbeatService, description: &str, condition: impl Fn(&HeartbeatContacts) -> bool) {
    let mut changes = heartbeats.changes();
    let wait = async {
        while !condition(&heartbeats.contacts()) {
            changes.changed().await.unwrap();
        }
    };
    let wait_result = tokio::time::timeout(TIMEOUT, wait).await;
    assert!(wait_result.is_ok(), "{description}: {:#?}", heartbeats.contacts());
}

#[tokio::test]
async fn nodes_hear_each_other_and_notice_when_one_falls_silent() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let n2 = join_member(&n1, "n2");
    let links_by_node: &[(&str, &[u8])] = &[("n1", &[1, 2]), ("n2", &[3, 4])];
    let port = free_port(1);
    let n1_heartbeats = start_heartbeats(&n1, &[1, 2], port, links_by_node);
    let n2_heartbeats = start_heartbeats(&n2, &[3, 4], port, links_by_node);
    let is_heard_on_all_links = |contacts: &HeartbeatContacts| {
        let has_echoed = contacts.peers["n2"].current_boot().is_some_and(|boot| boot.echoed_seq.is_some());
        has_echoed && contacts.peers["n2"].links.iter().all(|link| link.last_heard.is_some())
    };
    wait_until(&n1_heartbeats, "n1 hears n2", |contacts| {
        contacts.peers["n2"].current_boot().is_some_and(|boot| boot.echoed_seq.is_some())
    })
    .await;
    wait_until(&n2_heartbeats, "n2 hears n1", |contacts| {
        contacts.peers["n1"].current_boot().is_some_and(|boot| boot.echoed_seq.is_some())
    })
    .await;
    assert!(is_heard_on_all_links(&n1_heartbeats.contacts()));
    drop(n2_heartbeats);
    let nonce = n1_heartbeats.nonce();
    wait_until(&n1_heartbeats, "the links go down", |contacts| {
        contacts.peers["n2"].links.iter().all(|link| link.state == LinkState::Down)
    })
    .await;
    let (contacts, boot) = (n1_heartbeats.contacts(), "boot of n2".into());
    assert!(contacts.silent_for(&"n2".into(), &boot).unwrap() > Duration::from_millis(300));
    assert!(!contacts.has_echoed(&"n2".into(), &boot, nonce));
}

/// Not a test but a measurement: prints how much processor time heartbeats use. `cargo test -p hafen-net
/// heartbeats_cost -- --ignored --nocapture`
#[tokio::test]
#[ignore = "a measurement"]
async fn heartbeats_cost_little() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let links_by_node: &[(&str, &[u8])] = &[("n1", &[11, 12]), ("n2", &[13, 14]), ("n3", &[15, 16])];
    let identities = [n1.clone(), join_member(&n1, "n2"), join_member(&n1, "n3")];
    let port = free_port(11);
    let services: Vec<_> = identities
        .iter()
        .zip(links_by_node)
        .map(|(identity, (_, links))| start_heartbeats(identity, links, port, links_by_node))
        .collect();
    let cpu_time_at_start = process_cpu_time();
    tokio::time::sleep(Duration::from_secs(20)).await;
    let cpu_time_spent = process_cpu_time() - cpu_time_at_start;
    println!("{:.3} % of a core per node", cpu_time_spent.as_secs_f64() / 20.0 / 3.0 * 100.0);
    assert!(services[0].contacts().peers["n3"].current_boot().is_some());
}

fn process_cpu_time() -> Duration {
    let time = nix::time::clock_gettime(nix::time::ClockId::CLOCK_PROCESS_CPUTIME_ID).unwrap();
    Duration::new(time.tv_sec() as u64, time.tv_nsec() as u32)
}

#[tokio::test]
async fn a_second_daemon_on_the_same_addresses_is_refused() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let port = free_port(21);
    let _first = start_heartbeats(&n1, &[21], port, &[]);
    let address = IpAddr::V4(Ipv4Addr::new(127, 0, 9, 21));
    let config = HeartbeatConfig {
        incarnation: Incarnation { boot: "b".into(), counter: 2 },
        links: vec![address],
        port,
        interval: Duration::from_millis(100),
        thread_stall_threshold: Duration::from_secs(1),
        peers: BTreeMap::new(),
    };
    let error = HeartbeatService::start(&n1, config).err().unwrap();
    assert!(
        matches!(error, NetError::Socket { address: bound_address, .. } if bound_address.ip() == address),
        "{error}"
    );
}

#[tokio::test]
async fn forged_and_replayed_datagrams_are_ignored() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let port = free_port(31);
    let heartbeats = start_heartbeats(&n1, &[31], port, &[("n2", &[32])]);
    let heartbeat = datagram::Heartbeat {
        from: "n2".into(),
        incarnation: Incarnation { boot: "b".into(), counter: 1 },
        seq: 1,
        link: 0,
        log_progress: None,
        heard: Vec::new(),
    };
    let sender = std::net::UdpSocket::bind((Ipv4Addr::new(127, 0, 9, 32), 0)).unwrap();
    let valid_datagram = datagram::HeartbeatCodec::new(&n1.cluster_id, &n1.heartbeat_key).encode(&heartbeat).0;
    let forged_datagram = datagram::HeartbeatCodec::new(&n1.cluster_id, &[0; 32]).encode(&heartbeat).0;
    let foreign_datagram = datagram::HeartbeatCodec::new("another", &n1.heartbeat_key).encode(&heartbeat).0;
    // Send the valid datagram last: when it is heard, the others have arrived too. The replay follows after that.
    for bytes in [&forged_datagram, &foreign_datagram, &valid_datagram] {
        sender.send_to(bytes, (Ipv4Addr::new(127, 0, 9, 31), port)).unwrap();
    }
    wait_until(&heartbeats, "the good one", |contacts| contacts.peers["n2"].current_boot().is_some()).await;
    sender.send_to(&valid_datagram, (Ipv4Addr::new(127, 0, 9, 31), port)).unwrap();
    wait_until(&heartbeats, "the link goes down: the replay did not count", |contacts| {
        contacts.peers["n2"].links[0].state == LinkState::Down
    })
    .await;
    use datagram::HeartbeatRefusal::{BadSignature, OtherCluster, Replayed};
    assert_eq!(
        heartbeats.contacts().refused_datagram_counts,
        [(BadSignature, 1), (OtherCluster, 1), (Replayed, 1)].into()
    );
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
    let timeout = Duration::from_millis(600);
    for (min, max) in [(timeout / 2, timeout), (Duration::ZERO, timeout / 2)] {
        let started_at = Instant::now();
        let response =
            clients.post(&"n2".into(), "/echo", Bytes::from("a"), timeout, RequestRetryPolicy::Idempotent).await;
        assert_eq!(response.unwrap(), "a");
        assert!((min..max).contains(&started_at.elapsed()), "{:?}", started_at.elapsed());
    }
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
