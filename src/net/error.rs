//! Errors of the connections between nodes, and of the files that hold a node's identity.

use hafen_model::NodeId;
use std::io;
use std::path::PathBuf;

/// An error in the communication between nodes, or in a node's identity files.
///
/// For requests there are three cases, which callers must distinguish: [`NetError::NotSent`] (safe to repeat),
/// [`NetError::OutcomeUnknown`] (the request may have been executed) and [`NetError::Status`] (the peer answered).
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// The request never reached the peer, so the peer has not executed it.
    #[error("could not reach node `{node}`: {reason}")]
    NotSent {
        node: NodeId,
        reason: String,
        /// Whether the machine that answered has a key that is not in the keyring.
        has_unpinned_key: bool,
    },
    /// The peer may have received and executed the request.
    #[error("node `{node}` did not answer: {reason}")]
    OutcomeUnknown { node: NodeId, reason: String },
    /// The peer answered with a status other than 2xx; the body is cut at [`crate::peers::MAX_ERROR_BODY_BYTES`].
    #[error("HTTP status {code}: {}", String::from_utf8_lossy(body))]
    Status { code: u16, body: Vec<u8> },

    #[error("this node has no identity: `{path}` does not exist (run `hafen init` or `hafen join`)", path = path.display())]
    NoIdentity { path: PathBuf },
    #[error("this node already belongs to cluster `{cluster_id}` (see `{path}`)", path = path.display())]
    IdentityExists { path: PathBuf, cluster_id: String },
    #[error(
        "the data directory belongs to cluster `{found}`, not to `{wanted}` (use an empty `--data-dir`, or remove `{path}`)",
        path = path.display()
    )]
    OtherCluster { path: PathBuf, found: String, wanted: String },
    #[error("`{path}` can be read by others (mode {mode:04o}; run `chmod {wanted:o} {path}`)", path = path.display())]
    InsecurePermissions { path: PathBuf, mode: u32, wanted: u32 },
    #[error("`{path}` is damaged: {reason}", path = path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error("failed to access `{path}`", path = path.display())]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("this node has no CA key and cannot sign certificates")]
    NoCaKey,
    #[error("failed to create a certificate: {0}")]
    Certificate(String),
    #[error("failed to set up TLS: {0}")]
    Tls(String),
    #[error("failed to open a socket on `{address}`", address = address)]
    Socket {
        address: std::net::SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error("failed to start the heartbeat thread")]
    Thread(#[source] io::Error),
    #[error("`{text}` is not a join token: {reason}")]
    Token { text: String, reason: &'static str },
    #[error("the join token is empty")]
    EmptyToken,
    /// Joining failed: no server at the addresses in the join token answered as a member of the token's cluster.
    #[error("could not join through any address in the token: {reason}")]
    Join { reason: String },
    #[error("the system's random number generator is not available")]
    NoRandomness,
}
