//! The HTTPS listener: accepts connections, does the TLS handshake, and passes requests with the peer's certificate to
//! a router.
//!
//! Each request reaches the router with a [`PeerCert`] extension.
//!
//! A stalled handshake blocks no other connection. It is closed after [`HANDSHAKE_TIMEOUT`], or earlier if too many
//! newer handshakes are running.
//!
//! A client without a certificate is anonymous. Anonymous clients share [`MAX_ANONYMOUS_CONNECTIONS`] slots, and an
//! idle one loses its slot. Cluster members have separate slots, so they are never displaced.
//!
//! A browser is anonymous too, and all its tabs share one HTTP/2 connection. Each open page has a stream that does not
//! end, so such streams have their own limit, and never keep other requests waiting.
//!
//! If accepting a connection fails, the listener tries again. The listener does not check what a client may do; the
//! routes check that.

use super::certificate::NodeCertificate;
use super::unread_body::drain_body_on_drop;
use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use hyper::body::{Frame, SizeHint};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt;
use tracing::{debug, warn};

/// The time limit for a TLS handshake. That takes two round trips and a signature, so even a small, busy machine
/// finishes in time.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of concurrent TLS handshakes. A further connection closes the oldest handshake. A member needs
/// only milliseconds for its handshake, so an attacker would have to open this many new connections in that time to
/// lock the member out.
pub const MAX_CONCURRENT_TLS_HANDSHAKES: usize = 256;
/// The maximum number of connections without a client certificate. People and browsers open far fewer.
pub const MAX_ANONYMOUS_CONNECTIONS: usize = 256;
/// The maximum number of requests that are answered at a time on a connection without a client certificate. Further
/// requests wait. Streams do not count if they carry [`EndlessStreamMarker`].
pub(super) const MAX_ANONYMOUS_REQUESTS: usize = 4;
/// The maximum number of streams with [`EndlessStreamMarker`] on a connection without a client certificate. It is enough
/// for a dozen pages that each show the screen of a guest. Further streams are refused.
pub(super) const MAX_ANONYMOUS_ENDLESS_STREAMS: usize = 28;
/// The maximum number of HTTP/2 streams on a connection without a client certificate. A waiting request holds only its
/// headers. With the limits on buffers, headers and bodies, one such connection holds at most 832 KiB, and all of them
/// together 208 MiB.
const MAX_ANONYMOUS_STREAMS: usize = MAX_ANONYMOUS_REQUESTS + MAX_ANONYMOUS_ENDLESS_STREAMS;
/// A request without a client certificate is refused at once if it announces a larger body. No route accepts that much.
const MAX_ANONYMOUS_BODY_BYTES: u64 = 2 * hafen_model::git::files::MAX_TOTAL_BYTES;
/// The maximum number of received but unread bytes on a connection without a client certificate.
const ANONYMOUS_BUFFER_BYTES: u32 = 64 * 1024;
/// The maximum size of the headers of an HTTP/2 request from a client without a certificate.
const MAX_ANONYMOUS_HEADER_BYTES: u32 = 16 * 1024;
/// How long a connection without a client certificate may be idle before it is closed. This frees its slot for other
/// clients. The body of a request may pause for equally long.
pub const ANONYMOUS_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for responses on a connection without a client certificate. The connection is closed if no request
/// begins or ends for this long. That is enough for the largest response over a slow link. Streams are exempt if they
/// carry [`EndlessStreamMarker`].
pub const ANONYMOUS_RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);
/// The maximum number of connections from cluster members. It suffices for 64 nodes with a few links and connections
/// each.
pub const MAX_MEMBER_CONNECTIONS: usize = 1024;
/// The pause after a failed accept (too many open files). Other connections can end in this time, and waiting clients
/// hardly notice it.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// How long an HTTP/1 client may take to send the headers of a request.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How often HTTP/2 peers are pinged, so that connections of dead peers are closed.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// How long open requests may continue after the shutdown began.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// The client of a request: its verified certificate, or `None` if it has none. The route must check whether it belongs
/// to a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerCert(pub Option<Arc<NodeCertificate>>);

/// A response extension that marks a stream which runs until the client disconnects. It exempts the connection from the
/// time-outs for anonymous clients. Use it only for authenticated callers.
#[derive(Debug, Clone, Copy)]
pub struct EndlessStreamMarker;

/// The limits for anonymous clients. Tests use lower ones.
#[derive(Debug, Clone, Copy)]
pub(super) struct ListenerLimits {
    pub max_handshakes: usize,
    pub handshake_timeout: Duration,
    pub max_anonymous_connections: usize,
    pub idle_timeout: Duration,
    pub response_timeout: Duration,
}

/// Serves until `shutdown` is cancelled. After that, open requests have 2 s to finish.
pub async fn serve(listener: TcpListener, tls: Arc<ServerConfig>, router: Router, shutdown: CancellationToken) {
    let limits = ListenerLimits {
        max_handshakes: MAX_CONCURRENT_TLS_HANDSHAKES,
        handshake_timeout: HANDSHAKE_TIMEOUT,
        max_anonymous_connections: MAX_ANONYMOUS_CONNECTIONS,
        idle_timeout: ANONYMOUS_IDLE_TIMEOUT,
        response_timeout: ANONYMOUS_RESPONSE_TIMEOUT,
    };
    serve_with_limits(limits, listener, tls, router, shutdown).await;
}

pub(super) async fn serve_with_limits(
    limits: ListenerLimits,
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    router: Router,
    shutdown: CancellationToken,
) {
    let slots = ConnectionSlots {
        anonymous: Arc::new(Semaphore::new(limits.max_anonymous_connections)),
        members: Arc::new(Semaphore::new(MAX_MEMBER_CONNECTIONS)),
    };
    let acceptor = TlsAcceptor::from(tls);
    let connections = TaskTracker::new();
    // One cancellation token for each running TLS handshake, the oldest first. A cancelled token means that the
    // handshake has ended, or was aborted to make room for a newer one.
    let mut handshake_tokens: VecDeque<CancellationToken> = VecDeque::new();
    loop {
        let accept_result = tokio::select! {
            accept_result = listener.accept() => accept_result,
            () = shutdown.cancelled() => break,
        };
        let (stream, address) = match accept_result {
            Ok(accept_result) => accept_result,
            Err(error) => {
                warn!(%error, "failed to accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        handshake_tokens.retain(|handshake_token| !handshake_token.is_cancelled());
        if handshake_tokens.len() >= limits.max_handshakes
            && let Some(oldest_token) = handshake_tokens.pop_front()
        {
            oldest_token.cancel();
        }
        let handshake_token = CancellationToken::new();
        handshake_tokens.push_back(handshake_token.clone());
        let slots = slots.clone();
        let acceptor = acceptor.clone();
        let router = router.clone();
        let shutdown = shutdown.clone();
        connections.spawn(async move {
            let tls_connection = tokio::select! {
                tls_connection = accept_tls(stream, address, &acceptor, &slots, limits.handshake_timeout) => tls_connection,
                () = handshake_token.cancelled() => {
                    debug!(%address, "aborted a TLS handshake: too many are open");
                    None
                }
            };
            handshake_token.cancel();
            if let Some((stream, peer, slot)) = tls_connection {
                serve_connection(stream, address, peer, router, shutdown, limits).await;
                drop(slot);
            }
        });
    }
    connections.close();
    if tokio::time::timeout(SHUTDOWN_GRACE, connections.wait()).await.is_err() {
        debug!(open = connections.len(), "connections were still open at shutdown");
    }
}

/// The permits for open connections. Anonymous clients and members have separate limits.
#[derive(Clone)]
struct ConnectionSlots {
    anonymous: Arc<Semaphore>,
    members: Arc<Semaphore>,
}

type ServerTlsStream = tokio_rustls::server::TlsStream<TcpStream>;

/// Does the TLS handshake, and takes a slot for a member or an anonymous client.
async fn accept_tls(
    stream: TcpStream,
    address: SocketAddr,
    acceptor: &TlsAcceptor,
    slots: &ConnectionSlots,
    timeout: Duration,
) -> Option<(ServerTlsStream, PeerCert, OwnedSemaphorePermit)> {
    if let Err(error) = stream.set_nodelay(true) {
        debug!(%address, %error, "failed to set TCP_NODELAY");
    }
    let stream = match tokio::time::timeout(timeout, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            debug!(%address, %error, "TLS handshake failed");
            return None;
        }
        Err(_) => {
            debug!(%address, "TLS handshake timed out");
            return None;
        }
    };
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let peer = PeerCert(certificate.and_then(NodeCertificate::read).map(Arc::new));
    let slot = match &peer.0 {
        None => slots.anonymous.clone().try_acquire_owned().map_err(|_| {
            debug!(%address, "refused a connection: too many without a certificate");
        }),
        Some(_) => slots.members.clone().try_acquire_owned().map_err(|_| {
            warn!(%address, "refused a member's connection: too many are open");
        }),
    };
    Some((stream, peer, slot.ok()?))
}

async fn serve_connection(
    stream: ServerTlsStream,
    address: SocketAddr,
    peer: PeerCert,
    router: Router,
    shutdown: CancellationToken,
    limits: ListenerLimits,
) {
    let is_anonymous = peer.0.is_none();
    let open_requests = Arc::new(watch::Sender::new(OpenRequestCounts::default()));
    let open_requests_receiver = open_requests.subscribe();
    let request_slots = Arc::new(Semaphore::new(MAX_ANONYMOUS_REQUESTS));
    let service = hyper::service::service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let mut request_guard = OpenRequestGuard::begin(&open_requests);
        let mut request: Request = drain_body_on_drop(request.map(Body::new));
        request.extensions_mut().insert(peer.clone());
        let router = router.clone();
        let request_slots = Arc::clone(&request_slots);
        async move {
            let response = if is_anonymous {
                answer_anonymous_request(router, request, request_slots, &mut request_guard, limits).await
            } else {
                let Ok(response) = router.oneshot(request).await;
                response
            };
            Ok::<_, std::convert::Infallible>(
                response.map(|body| BodyWithRequestGuard { body, _request_guard: request_guard }),
            )
        }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT);
    builder.http2().timer(TokioTimer::new()).keep_alive_interval(KEEP_ALIVE_INTERVAL);
    if is_anonymous {
        builder.http1().max_buf_size(ANONYMOUS_BUFFER_BYTES as usize);
        builder
            .http2()
            .max_concurrent_streams(MAX_ANONYMOUS_STREAMS as u32)
            .max_header_list_size(MAX_ANONYMOUS_HEADER_BYTES)
            .initial_connection_window_size(ANONYMOUS_BUFFER_BYTES)
            .max_send_buf_size(ANONYMOUS_BUFFER_BYTES as usize);
    }
    let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    let close_signal = async {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = wait_until_connection_inactive(open_requests_receiver, limits), if is_anonymous => {}
        }
    };
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = close_signal => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(SHUTDOWN_GRACE, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = result {
        debug!(%address, %error, "connection ended");
    }
}

/// Passes a request to the router, within the limits for clients without a certificate.
async fn answer_anonymous_request(
    router: Router,
    request: Request,
    request_slots: Arc<Semaphore>,
    request_guard: &mut OpenRequestGuard,
    limits: ListenerLimits,
) -> Response {
    if request.body().size_hint().lower() > MAX_ANONYMOUS_BODY_BYTES {
        return (StatusCode::PAYLOAD_TOO_LARGE, "the request is too large\n").into_response();
    }
    request_guard.slot = request_slots.acquire_owned().await.ok();
    let request = request.map(|body| Body::new(BodyWithTimeout { body, timeout: limits.idle_timeout, deadline: None }));
    let Ok(response) = router.oneshot(request).await;
    if response.extensions().get::<EndlessStreamMarker>().is_some() && !request_guard.try_mark_as_endless_stream() {
        return (StatusCode::TOO_MANY_REQUESTS, "too many streams are open on this connection\n").into_response();
    }
    response
}

/// The requests of a connection that are in progress. A request ends with the last byte of its answer.
#[derive(Debug, Clone, Copy, Default)]
struct OpenRequestCounts {
    requests: usize,
    /// How many of the `requests` are streams that carry [`EndlessStreamMarker`].
    endless_stream_requests: usize,
}

/// Returns when a connection has been idle for `idle_timeout`, or when none of its open requests has finished and none
/// has begun for `response_timeout`.
async fn wait_until_connection_inactive(mut open_requests: watch::Receiver<OpenRequestCounts>, limits: ListenerLimits) {
    loop {
        let OpenRequestCounts { requests, endless_stream_requests } = *open_requests.borrow_and_update();
        let timeout = if endless_stream_requests > 0 {
            Duration::MAX
        } else if requests > 0 {
            limits.response_timeout
        } else {
            limits.idle_timeout
        };
        // An error means that the connection has ended.
        if !matches!(tokio::time::timeout(timeout, open_requests.changed()).await, Ok(Ok(()))) {
            return;
        }
    }
}

/// Counts one request as in progress until it is dropped.
struct OpenRequestGuard {
    open_requests: Arc<watch::Sender<OpenRequestCounts>>,
    is_endless_stream: bool,
    /// One of the [`MAX_ANONYMOUS_REQUESTS`] slots of the connection.
    slot: Option<OwnedSemaphorePermit>,
}

impl OpenRequestGuard {
    fn begin(open_requests: &Arc<watch::Sender<OpenRequestCounts>>) -> Self {
        open_requests.send_modify(|open_requests| open_requests.requests += 1);
        Self { open_requests: open_requests.clone(), is_endless_stream: false, slot: None }
    }

    /// Counts the request as an endless stream, and frees its slot. Returns false if the connection has too many such
    /// streams.
    fn try_mark_as_endless_stream(&mut self) -> bool {
        self.is_endless_stream = self.open_requests.send_if_modified(|open_requests| {
            let has_room = open_requests.endless_stream_requests < MAX_ANONYMOUS_ENDLESS_STREAMS;
            open_requests.endless_stream_requests += usize::from(has_room);
            has_room
        });
        self.slot = None;
        self.is_endless_stream
    }
}

impl Drop for OpenRequestGuard {
    fn drop(&mut self) {
        self.open_requests.send_modify(|open_requests| {
            open_requests.requests -= 1;
            open_requests.endless_stream_requests -= usize::from(self.is_endless_stream);
        });
    }
}

/// A response body whose request counts as in progress until the body is sent completely or dropped.
struct BodyWithRequestGuard {
    body: Body,
    _request_guard: OpenRequestGuard,
}

impl HttpBody for BodyWithRequestGuard {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A request body that fails if its next part does not arrive in time, so that the route answers with an error.
struct BodyWithTimeout {
    body: Body,
    timeout: Duration,
    /// It is set while the route waits for the next part.
    deadline: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl HttpBody for BodyWithTimeout {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            self.deadline = None;
            return Poll::Ready(frame);
        }
        let timeout = self.timeout;
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        std::task::ready!(deadline.as_mut().poll(context));
        Poll::Ready(Some(Err(axum::Error::new(std::io::Error::from(std::io::ErrorKind::TimedOut)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
