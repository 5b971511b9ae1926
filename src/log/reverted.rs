//! A node whose disk went back in time reports this to the others, and they have it fenced.
//!
//! Only this node is certain to find out. The report names its boot: the others must ignore everything that the node
//! reported in that boot, and the services that run there may be leftovers in the memory of a restored machine. Nodes
//! of the previous release do not know this request.

use super::network::{RpcKind, Transport, TransportError};
use super::raft::RaftLog;
use hafen_model::{BootId, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

/// Timeout of one request.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The report of a node whose disk went back in time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevertReport {
    pub node: NodeId,
    pub boot: BootId,
    pub why: String,
}

impl<T: Transport> RaftLog<T> {
    /// Sends this report to one peer.
    pub async fn send_revert_report(&self, peer: &NodeId, report: &RevertReport) -> Result<(), TransportError> {
        let body = self.inner.framing.frame(&Default::default(), report);
        let body = body.map_err(|error| TransportError::NotSent(error.to_string()))?;
        self.inner.transport.send(peer, RpcKind::Reverted, body, REPORT_TIMEOUT).await.map(drop)
    }

    /// The reports that this daemon has received from other nodes since its start.
    pub fn watch_revert_reports(&self) -> watch::Receiver<BTreeMap<NodeId, RevertReport>> {
        self.inner.revert_reports.subscribe()
    }
}
