//! A node whose disk lost data or was restored from a backup reports this to the other nodes, which then fence it.
//!
//! Only the affected node is certain to notice the problem. The report names its boot, because the others must ignore
//! everything that the node reported in that boot. Services may also still run in the memory of a restored virtual
//! machine. Nodes of the previous release do not know this request.

use super::network::{RpcKind, Transport, TransportError};
use super::raft::RaftLog;
use hafen_model::{BootId, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

/// Timeout for sending the report of a data loss to one peer.
const DISK_ROLLBACK_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// A node's report that its disk lost data or was restored from a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRollbackReport {
    pub node: NodeId,
    pub boot: BootId,
    #[serde(rename = "why")]
    pub reason: String,
}

impl<T: Transport> RaftLog<T> {
    /// Sends this report to one peer.
    pub async fn send_disk_rollback_report(
        &self,
        peer: &NodeId,
        report: &DiskRollbackReport,
    ) -> Result<(), TransportError> {
        let body = self.inner.request_codec.frame(&Default::default(), report);
        let body = body.map_err(|error| TransportError::NotSent(error.to_string()))?;
        self.inner.transport.send(peer, RpcKind::Reverted, body, DISK_ROLLBACK_REPORT_TIMEOUT).await.map(drop)
    }

    /// The reports that this daemon has received from other nodes since its start.
    pub fn watch_disk_rollback_reports(&self) -> watch::Receiver<BTreeMap<NodeId, DiskRollbackReport>> {
        self.inner.disk_rollback_reports.subscribe()
    }
}
