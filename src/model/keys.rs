//! The keys by which the members of a cluster recognise each other.

use crate::{Digest, LogIndex, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The keys that a node accepts. Each node derives it from the log and stores it, because it needs the keys to get the
/// log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyring {
    pub version: KeyringVersion,
    /// The digests of the public keys of each member. A member has two during a renewal, and none if it has not run
    /// since the cluster began to pin keys.
    pub members: BTreeMap<NodeId, Vec<Digest>>,
    /// The keys that verify heartbeats. The first one signs them.
    pub heartbeat_keys: Vec<HeartbeatKey>,
}

/// The state from which a keyring was derived. A recovery may shorten the log, so the generation is compared first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyringVersion {
    pub generation: u64,
    pub index: LogIndex,
}

/// A key that signs heartbeats. `Debug` does not show it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeartbeatKey {
    /// The key that `hafen init` has created. It is in the identity of each node, and not in the log.
    #[default]
    Initial,
    Renewed([u8; 32]),
}

impl Keyring {
    /// Whether the holder of this key may act as this node, given a certificate of the cluster's CA.
    pub fn accepts(&self, node: &NodeId, key: &Digest) -> bool {
        self.members.get(node).is_some_and(|keys| keys.is_empty() || keys.contains(key))
    }

    pub fn has_same_keys(&self, other: &Self) -> bool {
        self.members == other.members && self.heartbeat_keys == other.heartbeat_keys
    }
}

impl fmt::Debug for HeartbeatKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Initial => f.write_str("Initial"),
            Self::Renewed(_) => f.write_str("Renewed(..)"),
        }
    }
}
