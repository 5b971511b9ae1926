//! The replication of a promotable resource.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplicationView {
    pub resource: String,
    /// Whether each commit waits for the replicas that are in sync.
    pub synchronous: bool,
    /// Writes are blocked while fewer replicas are in sync.
    pub min_in_sync: usize,
    /// Null while no healthy replica is promoted.
    pub primary: Option<String>,
    /// The other eligible nodes.
    pub replicas: Vec<ReplicaView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaView {
    pub node: String,
    pub in_sync: bool,
    /// How much the replica had not applied, at most 15 seconds ago. With a `sync` of your own, it is what that prints.
    /// Null if it is unknown.
    pub lag_bytes: Option<u64>,
}

impl ReplicationView {
    /// For example "synchronous; primary on n1; n2 in sync, lag 0 KiB".
    pub fn summary(&self) -> String {
        let mut text = if self.synchronous { "synchronous" } else { "asynchronous" }.to_owned();
        if self.min_in_sync > 0 {
            text += &format!(" with minInSync {}", self.min_in_sync);
        }
        match &self.primary {
            Some(node) => text += &format!("; primary on {node}"),
            None => text += "; no primary",
        }
        for replica in &self.replicas {
            text += &format!("; {} {}", replica.node, if replica.in_sync { "in sync" } else { "not in sync" });
            if let Some(bytes) = replica.lag_bytes {
                text += &format!(", lag {} KiB", bytes.div_ceil(1024));
            }
        }
        text
    }
}
