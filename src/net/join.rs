//! The client side of `hafen join`, which adds a machine to a cluster: the messages, the new node's key, and its HTTP
//! client.
//!
//! The new node builds a [`CaPinnedClient`] from a [`JoinToken`], and posts a [`JoinRequest`]. It receives a
//! [`JoinGrant`], which [`crate::NodeIdentity::store_after_join`] writes to disk.
//!
//! Invariants: the joining node talks only to a server whose certificate chain leads to the CA in the token, so only
//! members receive the secret. The private key never leaves the joining node. The server side of a join, and the
//! storage of tokens, are in other crates.

use super::token::{TokenId, TokenSecret};
use super::{JoinToken, NetError, PeerAddr, certificate, peers, tls};
use hafen_model::{Keyring, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// How long to wait for a connection to one address of a token before the next address is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The request of a joining node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JoinRequest {
    pub token: TokenId,
    pub secret: TokenSecret,
    pub name: NodeId,
    /// The addresses of the joining node; the first is link 0.
    pub addresses: Vec<IpAddr>,
    pub port: u16,
    /// A certificate request in PEM. The cluster uses only its public key.
    pub csr: String,
}

/// The answer to a joining node. Contains secrets; `Debug` shows none.
#[derive(Clone, Serialize, Deserialize)]
pub struct JoinGrant {
    pub cluster_id: String,
    pub cluster_name: String,
    pub ca_certificate_pem: String,
    /// The CA's key, with which the new node can admit further nodes. Every node receives it, because a node gets its
    /// role from the manifests only after it has joined. None if the answering node does not have it.
    pub ca_key_pem: Option<String>,
    pub certificate_pem: String,
    pub heartbeat_key: [u8; 32],
    /// The current keys. The new node replays the log, whose earlier states pin keys that may have changed since.
    #[serde(default)]
    pub keyring: Option<Keyring>,
    /// A counter that increases whenever `hafen recover` rebuilds the cluster's log after a lost quorum.
    #[serde(default)]
    pub generation: u64,
    /// A serial number that the cluster gives the joining machine, and that becomes part of its boot ids. A replacement
    /// machine with the same node name gets a higher number, so the old one is refused if it returns.
    #[serde(default)]
    pub machine: u64,
    /// If the node name was in use before: a message for the operator that says why the name is free again.
    #[serde(default)]
    #[serde(rename = "earlier")]
    pub predecessor_note: Option<String>,
    /// The members to contact first.
    pub peers: BTreeMap<NodeId, PeerAddr>,
}

impl std::fmt::Debug for JoinGrant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinGrant")
            .field("cluster_id", &self.cluster_id)
            .field("peers", &self.peers)
            .finish_non_exhaustive()
    }
}

/// The key of a node that is about to join.
pub struct JoiningNodeKey {
    pub(super) key_pem: String,
    /// The certificate request for [`JoinRequest::csr`].
    pub csr_pem: String,
}

impl JoiningNodeKey {
    pub fn generate() -> Result<Self, NetError> {
        let (key_pem, csr_pem) = certificate::new_signing_request()?;
        Ok(Self { key_pem, csr_pem })
    }
}

/// An HTTPS client that trusts only the CA whose fingerprint is in the join token. It accepts any server certificate of
/// that CA, whatever its name.
pub struct CaPinnedClient {
    addresses: Vec<std::net::SocketAddr>,
    client: reqwest::Client,
}

impl CaPinnedClient {
    pub fn new(token: &JoinToken) -> Result<Self, NetError> {
        let client = reqwest::Client::builder()
            .tls_backend_preconfigured(tls::pinned_client_config(token.ca_fingerprint)?)
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .build()
            .map_err(|error| NetError::Tls(peers::describe_request_error(&error)))?;
        Ok(Self { addresses: token.addresses.clone(), client })
    }

    /// Posts `body` as JSON to the first address of the token that accepts a connection, and reads JSON.
    ///
    /// `timeout` applies to each address.
    ///
    /// # Errors
    ///
    /// [`NetError::Join`] if no server received the request. [`NetError::OutcomeUnknown`] if a server may have received
    /// it, so the token may be used up. [`NetError::Status`] if the server refused it; the body contains the reason.
    pub async fn post_json<B: Serialize, R: DeserializeOwned>(
        &self,
        path: &str,
        body: &B,
        timeout: Duration,
    ) -> Result<R, NetError> {
        let mut connect_failures = Vec::new();
        for address in &self.addresses {
            let node = NodeId::new(address.to_string());
            let request = self.client.post(format!("https://{address}{path}")).json(body);
            match peers::send_once(&node, request, timeout).await {
                Ok(response) => {
                    return serde_json::from_slice(&response).map_err(|error| NetError::OutcomeUnknown {
                        node,
                        reason: format!("unreadable answer: {error}"),
                    });
                }
                Err(NetError::NotSent { reason, .. }) => connect_failures.push(format!("{address}: {reason}")),
                Err(error) => return Err(error),
            }
        }
        Err(NetError::Join { reason: connect_failures.join("; ") })
    }
}
