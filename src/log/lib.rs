//! The replicated log over embedded openraft.
//!
//! The crate decides which entries are committed, and so what the agreed state is. It receives commands from the daemon
//! and RPCs from other nodes. It publishes the [`State`](hafen_state::State) and the events after every batch of
//! applied entries, and reports the current leader.
//!
//! Invariants:
//! - this node fsyncs a vote, an entry or a snapshot before it acknowledges it;
//! - a proposal returns `Ok` only after this node has applied it (read your writes), and `NoLeader` only if it can
//!   never be committed; in every other case it returns `Unknown`;
//! - a damaged log is never silently shortened: opening it fails, and the error says what to do;
//! - a node stops its Raft when it must apply a command that it cannot decode; it never guesses;
//! - a machine neither votes nor stands for election before its log has the entry that admitted it (`admission`,
//!   `elections`);
//! - a request that contradicts what this node has committed is refused before openraft sees it (`validate`);
//! - no code triggers an election by hand, and a leader never accepts a follower whose log has become shorter
//!   (`loosen-follower-log-revert` stays off).
//!
//! The crate has no sockets (see [`Transport`]). Evidence and claims are in `state`, and `daemon` chooses the voters.
//!
//! The disk of a voter can lose acknowledged data: it may be restored from a backup, be emptied, or lose its last
//! writes. The other voters detect that. The node then stops, and must join under a new name. `floors` and `admission`
//! describe the cases that nobody notices. A node also stops when it learns of a newer generation, which means that
//! `hafen recover` has run on another node. In both cases the node records the reason on its disk. After that its log
//! can only be read.
//!
//! Modules:
//! - `raft` is the handle of the log. `propose` and `membership` add proposals and changes of the members to it.
//!   `instance` runs openraft for it.
//! - `store` is openraft's log storage, which runs `log_file` on its own thread. `log_file` also encodes the records of
//!   that file.
//! - `state_machine` has the applied state, and `snapshot` its file.
//! - `network` sends RPCs over a [`Transport`]. `requests` answers them, after `validate` has checked them.
//! - `floors` and `admission` detect disks that lost data, and newer generations. `admission::round` decides how long a
//!   starting node waits for the others, and `reverted` reports such a disk to the other nodes.
//! - `elections` decides when this node stands for election, and how it keeps and confirms its lead.
//! - `recover` continues a cluster with one node. `pause` does that for a pair without an operator, and `sole_voter`
//!   keeps two nodes apart that have both done so.
//! - `types` and `error` have the types for openraft and the errors.

mod admission;
mod elections;
mod error;
mod floors;
mod instance;
mod log_file;
mod membership;
mod network;
mod pause;
mod propose;
mod raft;
mod recover;
mod requests;
mod reverted;
mod snapshot;
mod sole_voter;
mod state_machine;
mod store;
mod types;
mod validate;

#[cfg(test)]
mod tests;

pub use admission::AwaitedMembers;
pub use elections::latency::SustainedLatencies;
pub use error::{LogError, MembershipError, RaftRequestError};
pub use log_file::is_open;
pub use network::{RpcKind, Transport, TransportError};
pub use pause::PausedLog;
pub use raft::{Candidacy, LogConfig, LogIdentity, LogView, RaftLog};
pub use recover::{SingleNodeRecovery, read_recovery_generation};
pub use reverted::DiskRollbackReport;
pub use types::{RaftNode, raft_id};
pub use validate::ImplausibleRequest;

/// Parses a snapshot file, once as it is and once with a correct checksum added. For `fuzzing`.
#[doc(hidden)]
pub fn decode_snapshot(bytes: &tokio_util::bytes::Bytes) {
    let _ = snapshot::parse(bytes);
    let _ = snapshot::parse(&snapshot::prepend_magic_and_checksum(bytes));
}

/// Parses the body of a request between nodes as every kind of request. For `fuzzing`.
#[doc(hidden)]
pub fn decode_requests(body: &[u8]) {
    network::decode_as_every_request(body);
}
