//! Tests that slow or idle clients cannot exhaust the listener.

use super::*;
use crate::listener::{EndlessStreamMarker, ListenerLimits};
use axum::body::Body;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

#[tokio::test]
async fn stuck_handshakes_do_not_block_members() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen_with_limits(&n1, WITHOUT_TIMEOUTS).await;
    let clients = peer_clients(&join_member(&n1, "n2"), "n1", &[FIRST_LINK_IP], address.port());
    let mut stuck_connections = Vec::new();
    for _ in 0..LOW_LIMITS.max_handshakes {
        stuck_connections.push(TcpStream::connect(address).await.unwrap());
    }
    assert!(request_client_name(&clients, "n1").await.is_ok(), "a new connection of a member");
    assert!(is_closed(&mut stuck_connections[0]).await, "the oldest made room");
    assert!(request_client_name(&clients, "n1").await.is_ok(), "the member's connection lives on");
}

async fn is_closed(stream: &mut (impl AsyncRead + Unpin)) -> bool {
    tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await.is_ok()
}

/// Low limits, so that the tests are quick.
const LOW_LIMITS: ListenerLimits = ListenerLimits {
    max_handshakes: 8,
    handshake_timeout: listener::HANDSHAKE_TIMEOUT,
    max_anonymous_connections: 4,
    idle_timeout: Duration::from_millis(400),
    response_timeout: Duration::from_millis(800),
};

/// With these limits, a connection is closed only to make room.
const WITHOUT_TIMEOUTS: ListenerLimits = ListenerLimits {
    handshake_timeout: Duration::from_secs(3600),
    idle_timeout: Duration::from_secs(3600),
    ..LOW_LIMITS
};

/// Like `listen`, with these limits. `/stuck` never answers; `/drip` and `/follow` send one byte and then nothing.
async fn listen_with_limits(identity: &NodeIdentity, limits: ListenerLimits) -> (SocketAddr, CancellationToken) {
    let listener = TcpListener::bind(SocketAddr::new(FIRST_LINK_IP, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let stalled_body = || {
        let first_chunk = futures_util::stream::iter([Ok::<_, std::io::Error>("a")]);
        Body::from_stream(futures_util::StreamExt::chain(first_chunk, futures_util::stream::pending()))
    };
    let router = Router::new()
        .route("/who", get(client_names))
        .route("/echo", axum::routing::post(|body: String| async { body }))
        .route("/refuse", axum::routing::post(|| async { axum::http::StatusCode::FORBIDDEN }))
        .route("/stuck", get(std::future::pending::<()>))
        .route("/drip", get(move || async move { stalled_body() }))
        .route("/follow", get(move || async move { (axum::Extension(EndlessStreamMarker), stalled_body()) }));
    let shutdown = CancellationToken::new();
    let tls = tls::server_config(identity).unwrap();
    tokio::spawn(listener::serve_with_limits(limits, listener, tls, router, shutdown.clone()));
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
async fn idle_anonymous_connections_block_no_member() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen_with_limits(&n1, WITHOUT_TIMEOUTS).await;
    let mut idle_connections = Vec::new();
    for _ in 0..LOW_LIMITS.max_anonymous_connections {
        idle_connections.push(connect_anonymously(&n1, address).await);
    }
    let clients = peer_clients(&join_member(&n1, "n2"), "n1", &[FIRST_LINK_IP], address.port());
    assert!(request_client_name(&clients, "n1").await.is_ok(), "a new connection of a member");
    assert!(is_closed(&mut connect_anonymously(&n1, address).await).await, "there is no room for another stranger");
}

#[tokio::test]
async fn idle_anonymous_connections_are_closed() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen_with_limits(&n1, LOW_LIMITS).await;
    let started_at = Instant::now();
    let connections = (0..LOW_LIMITS.max_anonymous_connections).map(|_| connect_anonymously(&n1, address));
    let mut idle_connections = futures_util::future::join_all(connections).await;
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
    let (address, _shutdown) = listen_with_limits(&n1, LOW_LIMITS).await;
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
    for setting in [[0, 3, 0, 0, 0, 32], [0, 6, 0, 0, 64, 0]] {
        assert!(settings.chunks(6).any(|actual| actual == setting), "{settings:?}");
    }
}

#[tokio::test]
async fn a_body_that_is_announced_and_not_sent_gets_an_answer() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen_with_limits(&n1, LOW_LIMITS).await;
    for (length, expected_status_line) in [(1 << 30, b"HTTP/1.1 413"), (10, b"HTTP/1.1 400")] {
        let mut stream = connect_anonymously(&n1, address).await;
        let request = format!("POST /echo HTTP/1.1\r\nhost: n1\r\ncontent-length: {length}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut status_line = [0; 12];
        stream.read_exact(&mut status_line).await.unwrap();
        assert_eq!(&status_line, expected_status_line);
    }
}

#[tokio::test]
async fn endless_streams_keep_no_request_waiting_but_unanswered_requests_do() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen_with_limits(&n1, LOW_LIMITS).await;
    let mut config = tls::pinned_client_config(n1.ca_fingerprint().unwrap()).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let client = reqwest::Client::builder().use_preconfigured_tls(config).no_proxy().build().unwrap();
    let get = async |path: &str| client.get(format!("https://{address}{path}")).send().await.unwrap();

    let mut open_responses = Vec::new();
    for _ in 0..listener::MAX_ANONYMOUS_ENDLESS_STREAMS {
        open_responses.push(get("/follow").await.error_for_status().unwrap());
    }
    assert_eq!(get("/follow").await.status(), 429);
    assert_eq!(get("/who").await.status(), 200);

    open_responses.truncate(1);
    for _ in 0..listener::MAX_ANONYMOUS_REQUESTS {
        open_responses.push(get("/drip").await);
    }
    assert!(tokio::time::timeout(LOW_LIMITS.idle_timeout, get("/who")).await.is_err());
    open_responses.pop();
    assert_eq!(get("/who").await.status(), 200);
}

#[tokio::test]
async fn a_refusal_does_not_reset_a_request_whose_body_is_still_on_its_way() {
    const BODY_CHUNKS: usize = 64;
    let n1 = init_cluster("n1", clock::wall_ms());
    let (address, _shutdown) = listen_with_limits(&n1, WITHOUT_TIMEOUTS).await;
    let stream = hyper_util::rt::TokioIo::new(connect_anonymously(&n1, address).await);
    let handshake = hyper::client::conn::http2::handshake(hyper_util::rt::TokioExecutor::new(), stream);
    let (mut sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let (chunks, mut pending_chunks) = tokio::sync::mpsc::channel::<Result<Vec<u8>, std::io::Error>>(1);
    let body = Body::from_stream(futures_util::stream::poll_fn(move |context| pending_chunks.poll_recv(context)));
    let response = sender.send_request(hyper::Request::post("https://n1/refuse").body(body).unwrap()).await.unwrap();
    assert_eq!(response.status(), 403, "the answer does not wait for the body");
    // This is far more than the connection buffers. The client drops the body when its stream is reset.
    for _ in 0..BODY_CHUNKS {
        let sent = tokio::time::timeout(TIMEOUT, chunks.send(Ok(vec![0; 64 * 1024]))).await;
        assert!(matches!(sent, Ok(Ok(()))), "the server reads the rest of the body");
    }
}
