//! The types that openraft needs: entries, answers, nodes and snapshots.
//!
//! An entry is sent and stored as the bytes of [`hafen_state::storage::snapshot::encode_entry`]. So a node can store
//! and pass on an entry that only a newer version can decode. It halts when it must apply such an entry.

use hafen_model::NodeId;
use hafen_state::Refusal;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::Digest as _;
use std::convert::Infallible;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio_util::bytes::Bytes;

openraft::declare_raft_types!(
    /// The types of this log.
    pub TypeConfig:
        D = LogProposal,
        R = CommandResults,
        NodeId = u64,
        Node = RaftNode,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = SerdeBytes,
        Responder = openraft::impls::OneshotResponder<TypeConfig>,
        AsyncRuntime = crate::network::runtime::RuntimeWithLongTimeouts,
);

pub(super) type EncodeError = postcard::SerializerError<Infallible, Infallible>;
pub(super) type DecodeError = postcard::DeserializerError<postcard::UnexpectedEnd, Infallible>;
pub(super) type RaftEntry = openraft::Entry<TypeConfig>;
pub(super) type LogId = openraft::LogId<u64>;
pub(super) type Vote = openraft::Vote<u64>;
pub(super) type StorageError = openraft::StorageError<u64>;
pub(super) type StoredMembership = openraft::StoredMembership<u64, RaftNode>;
pub(super) type SnapshotMeta = openraft::SnapshotMeta<u64, RaftNode>;
pub(super) type Snapshot = openraft::Snapshot<TypeConfig>;

/// Whether each command of a log entry was accepted or refused. Empty for Raft's own entries.
pub type CommandResults = Vec<Result<(), Refusal>>;

/// A member, as Raft's membership entries contain it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RaftNode {
    pub name: NodeId,
    /// The node's IP addresses, one per network. The index of an address is the number of its link.
    pub addresses: Vec<IpAddr>,
    pub port: u16,
}

/// The Raft id of a node: the first eight bytes of the SHA-256 of its name.
pub fn raft_id(name: &NodeId) -> u64 {
    u64::from_be_bytes(short_digest(&[name.as_str().as_bytes()]))
}

/// The first eight bytes of the SHA-256 of these parts, taken as one sequence of bytes.
pub(super) fn short_digest(parts: &[&[u8]]) -> [u8; 8] {
    let mut hasher = sha2::Sha256::new();
    for part in parts {
        hasher.update(part);
    }
    let digest: [u8; 32] = hasher.finalize().into();
    std::array::from_fn(|index| digest[index])
}

/// The application data of one Raft log entry: a list of commands in encoded form.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LogProposal {
    /// If set, the entry's commands are refused unless it was appended in this Raft term. Used for commands that depend
    /// on the leader's own timers or plans.
    pub only_term: Option<u64>,
    pub entry: SerdeBytes,
    #[serde(skip)]
    was_appended: Option<Arc<AtomicBool>>,
}

impl LogProposal {
    /// Creates a proposal, and a flag that is set when the proposal enters this node's log. While the flag is not set,
    /// the proposal can never be committed.
    pub fn new(only_term: Option<u64>, entry: Vec<u8>) -> (Self, Arc<AtomicBool>) {
        let was_appended = Arc::new(AtomicBool::new(false));
        (Self { only_term, entry: SerdeBytes(entry.into()), was_appended: Some(was_appended.clone()) }, was_appended)
    }

    /// Whether the commands count in an entry of this term.
    pub fn is_valid_in_term(&self, term: u64) -> bool {
        self.only_term.is_none_or(|only_term| only_term == term)
    }

    pub fn mark_appended(&self) {
        if let Some(flag) = &self.was_appended {
            flag.store(true, Ordering::SeqCst);
        }
    }
}

/// Bytes that are cheap to clone, and that serde serializes as bytes.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SerdeBytes(pub Bytes);

impl fmt::Debug for SerdeBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for SerdeBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for SerdeBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = SerdeBytes;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }
            fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<SerdeBytes, E> {
                Ok(SerdeBytes(Bytes::copy_from_slice(bytes)))
            }
            fn visit_byte_buf<E: serde::de::Error>(self, bytes: Vec<u8>) -> Result<SerdeBytes, E> {
                Ok(SerdeBytes(bytes.into()))
            }
        }
        deserializer.deserialize_bytes(Visitor)
    }
}
