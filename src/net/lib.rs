//! Identities of nodes, and the connections between them.
//!
//! [`identity`] and [`tls`] prove that a peer belongs to the cluster. [`peers`] sends requests to a node over any of
//! its links. [`heartbeat`] tracks which nodes were heard, and when. [`token`] and [`join`] let a new node prove that
//! it may join. [`ping`] and [`shared_disk`] serve the tie-breaker of a pair.
//!
//! Invariants: this node sends nothing to a peer of another cluster, and accepts nothing from one. A certificate says
//! *which node* a peer is, and the keyring says whether its key still counts. Clients check that in the handshake. On a
//! server the routes check it, so that they can tell a former member why it is refused. Durations are measured with
//! [`clock::time_since_boot`] (monotonic, counts sleep), never with the wall clock. Certificates are valid at any wall
//! time. The caller passes the time that decides whether a token has expired.
//!
//! This crate has no HTTP routes, stores no tokens, and does not decide whether a node is suspect. [`NetError`] is its
//! general error type.

pub mod boot;
pub mod certificate;
pub mod clock;
pub mod error;
pub mod heartbeat;
pub mod identity;
pub mod join;
pub mod listener;
pub mod peers;
pub mod ping;
pub mod probe;
mod send_deadline;
pub mod server_certificates;
pub mod shared_disk;
pub mod tls;
pub mod token;
pub mod unread_body;

#[cfg(test)]
mod tests;

pub use certificate::{NodeCertificate, server_name};
pub use contacts::{
    HeartbeatContact, HeartbeatContacts, LinkState, LocalLogProgress, PeerBootHeartbeats, PeerHeartbeatReport,
    PeerLinkStatus,
};
pub use error::NetError;
pub use hafen_heartbeat::{contacts, datagram, slot};
pub use heartbeat::{HeartbeatConfig, HeartbeatService};
pub use identity::NodeIdentity;
pub use join::{CaPinnedClient, JoinGrant, JoinRequest, JoiningNodeKey};
pub use listener::{EndlessStreamMarker, PeerCert, serve};
pub use peers::{PeerAddr, PeerClients, RequestRetryPolicy};
pub use probe::PortState;
pub use send_deadline::SendDeadline;
pub use server_certificates::ServerCertificates;
pub use token::{JoinToken, TokenError, TokenRecord, TokenRole};
