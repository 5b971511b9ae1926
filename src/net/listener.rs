//! The HTTPS listener: accepts connections, does the TLS handshake, and passes requests with the peer's certificate to
//! a router.
//!
//! Input → output: a bound listener, TLS settings, a router → requests in it, each with a [`PeerCert`] extension.
//!
//! Invariants: a connection that makes no progress in its handshake is closed after [`HANDSHAKE_TIMEOUT`], or earlier
//! if too many newer ones are in their handshake, so it blocks no other connection. A client without a certificate is
//! called a stranger. Strangers share [`MAX_STRANGERS`] slots and members have their own slots, so strangers can never
//! displace members. A stranger loses its slot when its connection has no request in progress. After a failed accept
//! the listener tries again; it does not end. Deliberately absent: authorisation.

use super::certificate;
use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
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

/// A handshake takes two round trips and a signature. Even a busy small machine finishes it in this time.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How many handshakes may run at a time. One more closes the oldest. A member finishes its handshake within
/// milliseconds, so to lock it out, strangers must open this many connections within that time; keeping many open is
/// not enough.
pub const MAX_HANDSHAKES: usize = 256;
/// The limit of connections without a certificate; far more than people and browsers open.
pub const MAX_STRANGERS: usize = 256;
/// How many requests one stranger's connection may have open. Further ones wait in the client. With the next two limits
/// and bodies of 64 KiB, a connection holds 384 KiB of requests at most, and all strangers together 96 MiB.
const STRANGER_REQUESTS: u32 = 4;
/// The most bytes that a stranger's connection may have sent and no route has read yet.
const STRANGER_BUFFER: u32 = 64 * 1024;
/// The most bytes of headers in a stranger's request over HTTP/2.
const STRANGER_HEADERS: u32 = 16 * 1024;
/// How long a stranger's connection may be without a request, at its beginning and later. Others need its slot, and a
/// client that returns can open a new connection.
pub const STRANGER_IDLE: Duration = Duration::from_secs(10);
/// How long a stranger's connection may go without any request ending or beginning while at least one is in progress.
/// Enough for the largest answer over a slow link. Answers that are meant to last longer carry the extension
/// [`Endless`].
pub const STRANGER_ANSWER: Duration = Duration::from_secs(300);
/// The limit of connections from members: 64 nodes with a few links and connections each.
pub const MAX_MEMBERS: usize = 1024;
/// The pause after a failed accept (too many open files). Other connections can end in this time, and waiting clients
/// hardly notice it.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// How long an HTTP/1 client may take to send the headers of a request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// How often HTTP/2 peers are pinged, so that connections of dead peers are closed.
const KEEP_ALIVE: Duration = Duration::from_secs(20);
/// How long open requests may continue after the shutdown began.
const DRAIN: Duration = Duration::from_secs(2);

/// The client of a request: the DNS names of its verified certificate, or `None` if it has no certificate.
///
/// Compare them with [`crate::belongs_to`]. The route must check whether that node is still a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerCert(pub Option<Arc<Vec<String>>>);

/// An extension of an answer that continues until the client disconnects. It allows a stranger's connection to last as
/// long. Use it only for clients that have proved their right to ask.
#[derive(Debug, Clone, Copy)]
pub struct Endless;

/// The limits for strangers. Tests use lower ones.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub handshakes: usize,
    pub strangers: usize,
    pub idle: Duration,
    pub answer: Duration,
}

/// Serves until `shutdown` is cancelled. After that, open requests have 2 s to finish.
pub async fn serve(listener: TcpListener, tls: Arc<ServerConfig>, router: Router, shutdown: CancellationToken) {
    let limits =
        Limits { handshakes: MAX_HANDSHAKES, strangers: MAX_STRANGERS, idle: STRANGER_IDLE, answer: STRANGER_ANSWER };
    serve_within(limits, listener, tls, router, shutdown).await;
}

pub(super) async fn serve_within(
    limits: Limits,
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    router: Router,
    shutdown: CancellationToken,
) {
    let slots =
        Slots { strangers: Arc::new(Semaphore::new(limits.strangers)), members: Arc::new(Semaphore::new(MAX_MEMBERS)) };
    let acceptor = TlsAcceptor::from(tls);
    let connections = TaskTracker::new();
    // The oldest comes first. A cancelled token means that the handshake has ended or was displaced.
    let mut handshakes: VecDeque<CancellationToken> = VecDeque::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown.cancelled() => break,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "failed to accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        handshakes.retain(|handshake| !handshake.is_cancelled());
        if handshakes.len() >= limits.handshakes
            && let Some(oldest) = handshakes.pop_front()
        {
            oldest.cancel();
        }
        let handshake = CancellationToken::new();
        handshakes.push_back(handshake.clone());
        let (slots, acceptor, router, shutdown) = (slots.clone(), acceptor.clone(), router.clone(), shutdown.clone());
        connections.spawn(async move {
            let shaken = tokio::select! {
                shaken = shake_hands(stream, address, &acceptor, &slots) => shaken,
                () = handshake.cancelled() => {
                    debug!(%address, "cut off a TLS handshake: too many are open");
                    None
                }
            };
            handshake.cancel();
            if let Some((stream, peer, slot)) = shaken {
                talk(stream, address, peer, router, shutdown, limits).await;
                drop(slot);
            }
        });
    }
    connections.close();
    if tokio::time::timeout(DRAIN, connections.wait()).await.is_err() {
        debug!(open = connections.len(), "connections were still open at shutdown");
    }
}

#[derive(Clone)]
struct Slots {
    strangers: Arc<Semaphore>,
    members: Arc<Semaphore>,
}

type Tls = tokio_rustls::server::TlsStream<TcpStream>;

/// Does the TLS handshake, and takes a slot for a member or a stranger.
async fn shake_hands(
    stream: TcpStream,
    address: SocketAddr,
    acceptor: &TlsAcceptor,
    slots: &Slots,
) -> Option<(Tls, PeerCert, OwnedSemaphorePermit)> {
    if let Err(error) = stream.set_nodelay(true) {
        debug!(%address, %error, "failed to set TCP_NODELAY");
    }
    let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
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
    let peer = PeerCert(certificate.map(|certificate| Arc::new(certificate::names_of(certificate))));
    let slot = match &peer.0 {
        None => slots.strangers.clone().try_acquire_owned().map_err(|_| {
            debug!(%address, "refused a connection: too many without a certificate");
        }),
        Some(_) => slots.members.clone().try_acquire_owned().map_err(|_| {
            warn!(%address, "refused a member's connection: too many are open");
        }),
    };
    Some((stream, peer, slot.ok()?))
}

async fn talk(
    stream: Tls,
    address: SocketAddr,
    peer: PeerCert,
    router: Router,
    shutdown: CancellationToken,
    limits: Limits,
) {
    let is_stranger = peer.0.is_none();
    let load = Arc::new(watch::Sender::new(Load::default()));
    let watched = load.subscribe();
    let service = hyper::service::service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let mut under_way = UnderWay::begin(&load);
        let mut request: Request = request.map(Body::new);
        request.extensions_mut().insert(peer.clone());
        let answer = router.clone().oneshot(request);
        async move {
            let answer = answer.await?;
            if answer.extensions().get::<Endless>().is_some() {
                under_way.goes_on();
            }
            Ok::<_, std::convert::Infallible>(answer.map(|body| Counted { body, _under_way: under_way }))
        }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    builder.http2().timer(TokioTimer::new()).keep_alive_interval(KEEP_ALIVE);
    if is_stranger {
        builder.http1().max_buf_size(STRANGER_BUFFER as usize);
        builder
            .http2()
            .max_concurrent_streams(STRANGER_REQUESTS)
            .max_header_list_size(STRANGER_HEADERS)
            .initial_connection_window_size(STRANGER_BUFFER)
            .max_send_buf_size(STRANGER_BUFFER as usize);
    }
    let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    let asked_to_end = async {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = deserted(watched, limits), if is_stranger => {}
        }
    };
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = asked_to_end => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(DRAIN, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = result {
        debug!(%address, %error, "connection ended");
    }
}

/// The requests of a connection that are in progress. A request ends with the last byte of its answer.
#[derive(Debug, Clone, Copy, Default)]
struct Load {
    requests: usize,
    /// How many of them have an [`Endless`] answer.
    endless: usize,
}

/// Returns when a connection has had no request, or no request that began or ended, for too long.
async fn deserted(mut load: watch::Receiver<Load>, limits: Limits) {
    loop {
        let Load { requests, endless } = *load.borrow_and_update();
        let patience = match (endless, requests) {
            (1.., _) => Duration::MAX,
            (0, 1..) => limits.answer,
            (0, 0) => limits.idle,
        };
        // An error means that the connection has ended.
        if !matches!(tokio::time::timeout(patience, load.changed()).await, Ok(Ok(()))) {
            return;
        }
    }
}

/// Counts one request as in progress until it is dropped.
struct UnderWay {
    load: Arc<watch::Sender<Load>>,
    endless: bool,
}

impl UnderWay {
    fn begin(load: &Arc<watch::Sender<Load>>) -> Self {
        load.send_modify(|load| load.requests += 1);
        Self { load: load.clone(), endless: false }
    }

    fn goes_on(&mut self) {
        if !std::mem::replace(&mut self.endless, true) {
            self.load.send_modify(|load| load.endless += 1);
        }
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.load.send_modify(|load| {
            load.requests -= 1;
            load.endless -= usize::from(self.endless);
        });
    }
}

/// The body of an answer. Its request counts as in progress until the body is sent completely or dropped.
struct Counted {
    body: Body,
    _under_way: UnderWay,
}

impl HttpBody for Counted {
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
