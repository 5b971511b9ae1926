//! Sends requests to other nodes, and fails over between their network links.
//!
//! The daemon sets the addresses of the peers ([`PeerClients::set_peers`]) and the state of their links
//! ([`PeerClients::set_link_state`]). It then sends requests with [`PeerClients::post`].
//!
//! A *link* is one network: this node reaches address `i` of a peer from its own address `i`. Each (peer, link) has its
//! own client with a persistent HTTP/2 connection. A request takes the first link that is believed up and did not fail
//! recently. It moves to the next link when the connection fails. If the caller says that the request may be repeated,
//! it also moves on when a link does not answer in time; the time-out is then divided among the links.
//!
//! Invariants: [`NetError::NotSent`] is returned only if the request cannot have reached the peer over any link. A
//! request that may not be repeated is sent at most once. The peer must show the certificate of the intended node,
//! whatever its address.

use super::probe::{PROBE_ROUTE, PortProbe, PortState};
use super::{HeartbeatContacts, LinkState, NetError, NodeIdentity, certificate, clock, tls};
use axum::body::Bytes;
use axum::http::Method;
use hafen_model::NodeId;
use hafen_model::text::error;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::context::TokioContext;

/// The time limit for connecting over one link, after which the next link is tried. On a LAN, TCP and TLS take
/// milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a link is avoided after a failure. By then, heartbeats have shown whether it is down.
const FAILED_LINK_BACKOFF: Duration = Duration::from_secs(1);
/// A connection with an open request is pinged after this much silence. Idle ones are not, because they are replaced
/// when the heartbeats of their link return.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for the answer to an HTTP/2 keep-alive ping.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum size of a response body from a peer; a longer one is an error. The longest responses are chunks of a
/// Raft snapshot.
pub const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// The maximum length of an error's body; the rest is cut off.
pub const MAX_ERROR_BODY_BYTES: usize = 64 << 10;

/// The addresses and the port of a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerAddr {
    /// The IP addresses of the peer, one per link. The first is link 0.
    pub addresses: Vec<IpAddr>,
    /// The port for HTTPS (TCP) and heartbeats (UDP).
    pub port: u16,
    /// Other address lists of the peer, each with one address per link. While a node's addresses are being changed, it
    /// may listen on the old or the new ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "also")]
    pub alternate_addresses: Vec<Vec<IpAddr>>,
}

impl PeerAddr {
    pub fn new(addresses: Vec<IpAddr>, port: u16) -> Self {
        Self { addresses, port, alternate_addresses: Vec::new() }
    }

    /// All distinct addresses of the peer, each with the number of its link. Those in `addresses` come before the
    /// alternate ones.
    pub fn link_addresses(&self) -> Vec<(usize, IpAddr)> {
        let mut addresses: Vec<(usize, IpAddr)> = self.addresses.iter().copied().enumerate().collect();
        for link_address in self.alternate_addresses.iter().flat_map(|list| list.iter().copied().enumerate()) {
            if !addresses.contains(&link_address) {
                addresses.push(link_address);
            }
        }
        addresses
    }
}

/// Whether a request may be executed twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestRetryPolicy {
    /// Executing the request twice is harmless. If one link gives no answer, the request is sent again over the next
    /// one.
    Idempotent,
    /// The request is sent at most once.
    Never,
}

/// The clients of all peers. Cheap to clone; clones share everything.
#[derive(Clone)]
pub struct PeerClients(Arc<PeerClientsInner>);

struct PeerClientsInner {
    tls: RwLock<rustls::ClientConfig>,
    local_addresses: RwLock<Vec<IpAddr>>,
    links_by_peer: RwLock<BTreeMap<NodeId, PeerLinks>>,
    /// The runtime on which these clients were made.
    runtime: Option<Handle>,
}

struct PeerLinks {
    address: PeerAddr,
    links: Vec<LinkClient>,
}

#[derive(Clone)]
struct LinkClient {
    client: reqwest::Client,
    state: LinkState,
    failed_at: Option<Duration>,
}

impl LinkClient {
    fn has_failed_recently(&self, now: Duration) -> bool {
        self.failed_at.is_some_and(|failed_at| now.saturating_sub(failed_at) < FAILED_LINK_BACKOFF)
    }
}

impl PeerClients {
    /// Creates the clients, without any peers yet. `local_addresses` are this node's addresses, link 0 first. A link
    /// that has no entry there connects from any local address.
    pub fn new(identity: &NodeIdentity, local_addresses: Vec<IpAddr>) -> Result<Self, NetError> {
        let tls = RwLock::new(tls::client_config(identity)?);
        Ok(Self(Arc::new(PeerClientsInner {
            tls,
            local_addresses: RwLock::new(local_addresses),
            links_by_peer: RwLock::default(),
            runtime: Handle::try_current().ok(),
        })))
    }

    /// Changes this node's key and the keys that it accepts. All peers get new connections, because an open one may
    /// lead to a machine whose key was revoked.
    pub fn set_keys(&self, identity: &NodeIdentity) -> Result<(), NetError> {
        let mut links_by_peer = self.write_table();
        *self.0.tls.write().unwrap_or_else(PoisonError::into_inner) = tls::client_config(identity)?;
        for (node, peer) in links_by_peer.iter_mut() {
            for (index, link) in peer.links.iter_mut().enumerate() {
                link.client = self.0.build_client(node, &peer.address, index)?;
            }
        }
        Ok(())
    }

    /// Changes this node's own addresses. All peers get new connections.
    pub fn set_local_addresses(&self, addresses: Vec<IpAddr>) -> Result<(), NetError> {
        *self.0.local_addresses.write().unwrap_or_else(PoisonError::into_inner) = addresses;
        let peers = self.addresses();
        self.write_table().clear();
        self.set_peers(peers)
    }

    /// Replaces the table of peers. Connections to peers whose addresses did not change stay open.
    pub fn set_peers(&self, peers: BTreeMap<NodeId, PeerAddr>) -> Result<(), NetError> {
        // Hold the lock throughout, so that `set_keys` cannot miss a client that is being built.
        let mut links_by_peer = self.write_table();
        let mut new_peers = BTreeMap::new();
        for (node, address) in &peers {
            if links_by_peer.get(node).is_some_and(|peer| &peer.address == address) {
                continue;
            }
            let mut links = Vec::new();
            for index in 0..address.link_addresses().len() {
                let client = self.0.build_client(node, address, index)?;
                links.push(LinkClient { client, state: LinkState::Up, failed_at: None });
            }
            new_peers.insert(node.clone(), PeerLinks { address: address.clone(), links });
        }
        links_by_peer.retain(|node, _| peers.contains_key(node));
        links_by_peer.extend(new_peers);
        Ok(())
    }

    /// The peers that this node can send requests to, with their addresses.
    pub fn addresses(&self) -> BTreeMap<NodeId, PeerAddr> {
        self.read_table().iter().map(|(node, peer)| (node.clone(), peer.address.clone())).collect()
    }

    /// Copies the state of all links from the heartbeats. Call it after every change of [`HeartbeatContacts`].
    pub fn update_link_states(&self, contacts: &HeartbeatContacts) {
        for (node, contact) in &contacts.peers {
            for (index, link) in contact.links.iter().enumerate() {
                self.set_link_state(node, index, link.state);
            }
        }
    }

    /// Sets the state of a link. A link that comes up again gets new connections, because the old ones may be dead.
    pub fn set_link_state(&self, node: &NodeId, link: usize, state: LinkState) {
        let mut links_by_peer = self.write_table();
        let Some(peer) = links_by_peer.get_mut(node) else { return };
        let Some(peer_link) = peer.links.get_mut(link).filter(|peer_link| peer_link.state != state) else { return };
        peer_link.state = state;
        if state == LinkState::Up {
            peer_link.failed_at = None;
            match self.0.build_client(node, &peer.address, link) {
                Ok(client) => peer_link.client = client,
                Err(error) => {
                    tracing::warn!(%node, link, %error, "failed to reset a restored link; keeping its connections")
                }
            }
        }
    }

    /// POSTs `body` to `path` (with a leading slash) of a peer. `timeout` covers all links together, including the
    /// answer.
    pub async fn post(
        &self,
        node: &NodeId,
        path: &str,
        body: Bytes,
        timeout: Duration,
        retry: RequestRetryPolicy,
    ) -> Result<Bytes, NetError> {
        self.on_own_runtime(self.send(node, Method::POST, path, body, timeout, retry)).await
    }

    /// GETs `path` of a peer.
    pub async fn get(&self, node: &NodeId, path: &str, timeout: Duration) -> Result<Bytes, NetError> {
        let request = self.send(node, Method::GET, path, Bytes::new(), timeout, RequestRetryPolicy::Idempotent);
        self.on_own_runtime(request).await
    }

    /// Sends a POST without a body over the best link, and returns a successful response as soon as it begins.
    /// `timeout` does not apply to the body of that response. The request is sent at most once.
    pub async fn stream(&self, node: &NodeId, path: &str, timeout: Duration) -> Result<reqwest::Response, NetError> {
        let (port, links) = self.links_by_preference(node).unwrap_or_default();
        let (_, client) = links.first().ok_or_else(|| not_sent_error(node, "it is not a known peer"))?;
        let request = client.post(format!("https://{}:{port}{path}", certificate::server_name(node)));
        self.on_own_runtime(with_timeout(node, timeout, begin_response(node, request))).await
    }

    /// Finds out how the port of a peer responds on one link. None if the link is unknown, or the probe shows nothing.
    pub async fn probe(&self, node: &NodeId, link: usize, timeout: Duration) -> Option<PortState> {
        let probe = {
            let links_by_peer = self.read_table();
            let peer = links_by_peer.get(node)?;
            let remote_address = SocketAddr::new(*peer.address.addresses.get(link)?, peer.address.port);
            let url = format!("https://{}:{}{PROBE_ROUTE}", certificate::server_name(node), peer.address.port);
            let local_address = self.0.local_address(link, remote_address.ip());
            PortProbe { request: peer.links.get(link)?.client.get(url), local_address, remote_address }
        };
        self.on_own_runtime(probe.run(timeout)).await
    }

    /// A request may open a connection, which the log then uses too. So the task of that connection must not be spawned
    /// on the runtime of the caller, which may be busy.
    async fn on_own_runtime<T>(&self, request: impl Future<Output = T>) -> T {
        let runtime = self.0.runtime.clone().unwrap_or_else(Handle::current);
        TokioContext::new(request, runtime).await
    }

    async fn send(
        &self,
        node: &NodeId,
        method: Method,
        path: &str,
        body: Bytes,
        timeout: Duration,
        retry: RequestRetryPolicy,
    ) -> Result<Bytes, NetError> {
        let deadline = Instant::now() + timeout;

        let (port, links) =
            self.links_by_preference(node).ok_or_else(|| not_sent_error(node, "it is not a known peer"))?;
        let url = format!("https://{}:{port}{path}", certificate::server_name(node));
        let mut error_to_report = not_sent_error(node, "it has no addresses");
        let mut client_to_retry = None;
        for (attempts_made, (index, client)) in links.iter().enumerate() {
            let time_left = deadline.saturating_duration_since(Instant::now());
            let link_timeout = match retry {
                // At least one link remains, the current one, so this never divides by zero.
                RequestRetryPolicy::Idempotent => {
                    time_left / u32::try_from(links.len() - attempts_made).unwrap_or(u32::MAX)
                }
                RequestRetryPolicy::Never => time_left,
            };
            let request = client.request(method.clone(), &url).body(body.clone());
            let error = match send_once(node, request, link_timeout).await {
                Ok(response) => return Ok(response),
                Err(error @ NetError::Status { .. }) => return Err(error),
                Err(error) => error,
            };
            self.mark_link_failed(node, *index);
            tracing::debug!(%node, link = index, %error, "a link failed");
            if matches!(error, NetError::OutcomeUnknown { .. }) {
                if retry == RequestRetryPolicy::Never {
                    return Err(error);
                }
                client_to_retry.get_or_insert(client);
                error_to_report = error;
            } else if matches!(error_to_report, NetError::NotSent { has_unpinned_key: false, .. }) {
                error_to_report = error;
            }
        }
        // After a peer has restarted, the pooled connection of every link fails at its first use. A second request
        // opens a new connection, so retry once.
        if let Some(client) = client_to_retry {
            let time_left = deadline.saturating_duration_since(Instant::now());
            if !time_left.is_zero() {
                return match send_once(node, client.request(method, &url).body(body), time_left).await {
                    Err(NetError::NotSent { .. } | NetError::OutcomeUnknown { .. }) => Err(error_to_report),
                    result => result,
                };
            }
        }
        Err(error_to_report)
    }

    /// The port of a peer, and its links in the order in which to try them. Links that are up come first. Ties go to
    /// links without a recent failure, and then to the lower link number.
    pub(crate) fn links_by_preference(&self, node: &NodeId) -> Option<(u16, Vec<(usize, reqwest::Client)>)> {
        let now = clock::time_since_boot();
        let links_by_peer = self.read_table();
        let peer = links_by_peer.get(node)?;
        let mut sorted_links: Vec<_> = peer.links.iter().enumerate().collect();

        sorted_links.sort_by_key(|(index, link)| (link.state, link.has_failed_recently(now), *index));
        Some((peer.address.port, sorted_links.into_iter().map(|(index, link)| (index, link.client.clone())).collect()))
    }

    fn mark_link_failed(&self, node: &NodeId, link: usize) {
        if let Some(link) = self.write_table().get_mut(node).and_then(|peer| peer.links.get_mut(link)) {
            link.failed_at = Some(clock::time_since_boot());
        }
    }

    // Ignore a poisoned lock: every single write leaves the table of peers consistent, so a panic cannot corrupt it.
    fn read_table(&self) -> RwLockReadGuard<'_, BTreeMap<NodeId, PeerLinks>> {
        self.0.links_by_peer.read().unwrap_or_else(PoisonError::into_inner)
    }
    fn write_table(&self) -> RwLockWriteGuard<'_, BTreeMap<NodeId, PeerLinks>> {
        self.0.links_by_peer.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PeerClientsInner {
    /// This node's address on a link. None if it has none of the same family as `remote_address`.
    fn local_address(&self, link: usize, remote_address: IpAddr) -> Option<IpAddr> {
        let local_address = self.local_addresses.read().unwrap_or_else(PoisonError::into_inner).get(link).copied();
        local_address.filter(|local_address| local_address.is_ipv4() == remote_address.is_ipv4())
    }

    fn build_client(&self, node: &NodeId, peer: &PeerAddr, link: usize) -> Result<reqwest::Client, NetError> {
        let link_address = peer.link_addresses().get(link).copied();
        let (local_index, remote_address) =
            link_address.ok_or_else(|| NetError::Tls(format!("`{node}` has no link {link}")))?;
        reqwest::Client::builder()
            .tls_backend_preconfigured(self.tls.read().unwrap_or_else(PoisonError::into_inner).clone())
            .resolve(&certificate::server_name(node), SocketAddr::new(remote_address, peer.port))
            .local_address(self.local_address(local_index, remote_address))
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_prior_knowledge()
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .http2_keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .pool_idle_timeout(None)
            .tcp_nodelay(true)
            .build()
            .map_err(|error| NetError::Tls(describe_request_error(&error)))
    }
}

/// Sends one request once and reads its answer within `timeout`.
pub(super) async fn send_once(
    node: &NodeId,
    request: reqwest::RequestBuilder,
    timeout: Duration,
) -> Result<Bytes, NetError> {
    with_timeout(node, timeout, async { read_body(node, begin_response(node, request).await?).await }).await
}

/// Limits the time of a request to `node`.
async fn with_timeout<T>(
    node: &NodeId,
    timeout: Duration,
    exchange: impl Future<Output = Result<T, NetError>>,
) -> Result<T, NetError> {
    match tokio::time::timeout(timeout, exchange).await {
        Ok(result) => result,
        // The request may have reached the peer before the time ran out.
        Err(_) => Err(NetError::OutcomeUnknown { node: node.clone(), reason: format!("no answer within {timeout:?}") }),
    }
}

/// Sends a request and waits for the head of the response. A status other than 2xx becomes [`NetError::Status`].
async fn begin_response(node: &NodeId, request: reqwest::RequestBuilder) -> Result<reqwest::Response, NetError> {
    let response = request.send().await.map_err(|error| classify_delivery_error(node, &error))?;
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let mut body = read_until_longer_than(node, response, MAX_ERROR_BODY_BYTES).await?;
    body.truncate(MAX_ERROR_BODY_BYTES);
    Err(NetError::Status { code: status.as_u16(), body })
}

/// Reads the whole body of a successful response. Fails if it exceeds [`MAX_RESPONSE_BYTES`].
async fn read_body(node: &NodeId, response: reqwest::Response) -> Result<Bytes, NetError> {
    let body = read_until_longer_than(node, response, MAX_RESPONSE_BYTES).await?;
    if body.len() > MAX_RESPONSE_BYTES {
        let reason = format!("its answer is longer than {MAX_RESPONSE_BYTES} bytes");
        return Err(NetError::OutcomeUnknown { node: node.clone(), reason });
    }
    Ok(Bytes::from(body))
}

/// Reads the body of a response to its end, but stops as soon as more than `max_bytes` have arrived.
async fn read_until_longer_than(
    node: &NodeId,
    mut response: reqwest::Response,
    max_bytes: usize,
) -> Result<Vec<u8>, NetError> {
    let mut body = Vec::new();
    while body.len() <= max_bytes
        && let Some(chunk) = response.chunk().await.map_err(|error| classify_delivery_error(node, &error))?
    {
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// Distinguishes a request that cannot have reached the peer from one that may have.
fn classify_delivery_error(node: &NodeId, error: &reqwest::Error) -> NetError {
    let reason = describe_request_error(error);
    if error.is_connect() || error.is_builder() {
        return NetError::NotSent { node: node.clone(), reason, has_unpinned_key: tls::is_unpinned_key_error(error) };
    }
    NetError::OutcomeUnknown { node: node.clone(), reason }
}

fn not_sent_error(node: &NodeId, reason: impl ToString) -> NetError {
    NetError::NotSent { node: node.clone(), reason: reason.to_string(), has_unpinned_key: false }
}

/// The text of an error with its causes, without the URL, whose host name is only a hash.
pub(super) fn describe_request_error(error: &reqwest::Error) -> String {
    error::causes(error).next().map_or_else(|| error.to_string(), error::error_chain)
}
