//! Gives the code that manages guests access to the cluster: its state, its log and the other nodes.

use crate::peer::{self, PeerCall, PeerMethod};
use crate::run::event_loop::ReconcilerStatus;
use crate::run::transport::PeerTransport;
use crate::shared::Daemon;
use hafen_guest::{DiskReportError, GuestClusterView, GuestError, GuestPeerRequest, GuestPeerResponse, GuestResult};
use hafen_log::RaftLog;
use hafen_model::{BootId, DiskId, NodeId, ResourceId};
use hafen_net::{NodeIdentity, PeerClients, RequestRetryPolicy};
use hafen_state::port::Log;
use hafen_state::{Command, DiskCommand, DiskReport, Feature, GuestCommand, GuestReport, State};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// How long to wait until this node has applied a log entry that the leader has already applied.
const LOCAL_LOG_APPLY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct GuestQueryRequest {
    pub guest: ResourceId,
    #[serde(rename = "question")]
    pub peer_request: GuestPeerRequest,
}

pub(crate) struct QueryGuest;

impl PeerCall for QueryGuest {
    const PATH: &str = "/node/guests/ask";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    /// The timeout of a request to another node about a guest. It is long, because the destination of a migration must
    /// query libvirt and DRBD first. If copying a CD-ROM image takes even longer, the next attempt finds the image
    /// already there.
    const TIMEOUT: Duration = Duration::from_secs(60);
    type Request = GuestQueryRequest;
    type Response = GuestPeerResponse;

    async fn answer(daemon: &Daemon, request: GuestQueryRequest) -> GuestPeerResponse {
        daemon.runner().answer_guest_peer_request(&request.guest, request.peer_request).await
    }
}

/// The daemon's implementation of [`GuestClusterView`]. Its methods block, so call them on a blocking thread.
pub(crate) struct DaemonClusterHandle {
    log: RaftLog<PeerTransport>,
    peers: PeerClients,
    reconciler_status: watch::Receiver<ReconcilerStatus>,
    node: NodeId,
    boot: BootId,
    identity: NodeIdentity,
}

impl DaemonClusterHandle {
    pub fn new(daemon: &Daemon) -> Self {
        let parts = &daemon.parts;
        Self {
            log: parts.log.clone(),
            peers: parts.peers.clone(),
            reconciler_status: parts.reconciler_status.clone(),
            node: parts.node_config.name.clone(),
            boot: parts.boot.clone(),
            identity: parts.identity.clone(),
        }
    }

    /// Proposes a command, and returns when this node has applied it.
    fn commit(&self, command: Command) -> Result<(), DiskReportError> {
        Handle::current().block_on(async {
            let mut committed_entries = self.log.subscribe_committed();
            let applied_entry = self.log.propose(vec![command]).await.map_err(|_| DiskReportError::NoAnswer)?;
            while self.log.state().index < applied_entry.index {
                tokio::time::timeout(LOCAL_LOG_APPLY_TIMEOUT, committed_entries.recv())
                    .await
                    .map(drop)
                    .map_err(|_| DiskReportError::NoAnswer)?;
            }
            applied_entry.answers.into_iter().try_for_each(|result| result.map_err(DiskReportError::Refused))
        })
    }
}

impl GuestClusterView for DaemonClusterHandle {
    fn state(&self) -> Arc<State> {
        self.log.state()
    }

    fn is_isolated(&self) -> bool {
        self.reconciler_status.borrow().is_isolated
    }

    fn drbd_secret(&self, disk: &DiskId) -> Option<String> {
        let state = self.log.state();
        if !state.has(Feature::DrbdPeers) {
            return None;
        }
        let keyring = state.keyring()?;
        Some(self.identity.derive_secret(keyring.heartbeat_keys.first()?, &format!("DRBD disk {disk}")))
    }

    fn report_disk(&self, disk: &DiskId, report: DiskReport) -> Result<(), DiskReportError> {
        let report =
            DiskCommand::Report { disk: disk.clone(), node: self.node.clone(), boot: self.boot.clone(), report };
        self.commit(Command::Disk(report))
    }

    fn report_guest(&self, guest: &ResourceId, report: GuestReport) -> Result<(), DiskReportError> {
        let report =
            GuestCommand::Report { guest: guest.clone(), node: self.node.clone(), boot: self.boot.clone(), report };
        self.commit(Command::Guest(report))
    }

    fn ask_peer(
        &self,
        node: &NodeId,
        guest: &ResourceId,
        peer_request: GuestPeerRequest,
    ) -> GuestResult<GuestPeerResponse> {
        let request = GuestQueryRequest { guest: guest.clone(), peer_request };
        Handle::current()
            .block_on(peer::ask_remote::<QueryGuest>(&self.peers, node, &request))
            .map_err(GuestError::host)
    }
}

/// Takes down the DRBD replicas on this node after it has left the cluster.
pub(crate) async fn take_down_disk_replicas(daemon: &Daemon) {
    let state = daemon.log().state();
    let local_disks =
        state.disks.values().filter(|record| record.location.peer_of(&daemon.node_config().name).is_some());
    let guests: BTreeSet<&ResourceId> = local_disks.map(|record| &record.guest).collect();
    futures_util::future::join_all(guests.into_iter().map(|guest| take_down_disks_of_guest(daemon, guest))).await;
}

async fn take_down_disks_of_guest(daemon: &Daemon, guest: &ResourceId) {
    if let Err(error) = daemon.runner().take_down_drbd_disks(guest).await {
        tracing::warn!(%guest, why = error.to_string(), "failed to take down the guest's DRBD disks");
    }
}
