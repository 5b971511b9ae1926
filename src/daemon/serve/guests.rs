//! The cluster as the work on guests sees it, and the questions of other nodes about guests.

use crate::run::event_loop::Insight;
use crate::run::transport::PeerTransport;
use crate::shared::Daemon;
use hafen_agent::guest::handler_exit;
use hafen_api::types::ShimView;
use hafen_guest::{Cluster, Done, Question, Unheard, Verdict};
use hafen_log::RaftLog;
use hafen_model::{BootId, DiskId, NodeId, ResourceId};
use hafen_net::{Peers, Repeat};
use hafen_state::port::Log;
use hafen_state::{Command, DiskCommand, DiskReport, State};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;

pub(crate) const ROUTE: &str = "/node/guests/ask";
/// A target that gets ready asks libvirt and DRBD. A CD-ROM that takes longer is there for the next try.
const ANSWER_TIME: Duration = Duration::from_secs(60);
/// How long this node may take to apply an entry that the leader has applied.
const APPLY_TIME: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub guest: ResourceId,
    pub question: Question,
}

/// Every call blocks.
pub(crate) struct ThisCluster {
    log: RaftLog<PeerTransport>,
    peers: Peers,
    insight: watch::Receiver<Insight>,
    node: NodeId,
    boot: BootId,
}

impl ThisCluster {
    pub fn of(daemon: &Daemon) -> Self {
        let parts = &daemon.parts;
        let (node, boot) = (parts.facts.name.clone(), parts.boot.clone());
        Self { log: parts.log.clone(), peers: parts.peers.clone(), insight: parts.insight.clone(), node, boot }
    }
}

impl Cluster for ThisCluster {
    fn state(&self) -> Arc<State> {
        self.log.state()
    }

    fn is_isolated(&self) -> bool {
        self.insight.borrow().isolated
    }

    fn report(&self, disk: &DiskId, report: DiskReport) -> Result<(), Unheard> {
        let report =
            DiskCommand::Report { disk: disk.clone(), node: self.node.clone(), boot: self.boot.clone(), report };
        Handle::current().block_on(async {
            let mut committed = self.log.committed();
            let applied = self.log.propose(vec![Command::Disk(report)]).await.map_err(|_| Unheard::NoAnswer)?;
            while self.log.state().index < applied.index {
                tokio::time::timeout(APPLY_TIME, committed.recv()).await.map(drop).map_err(|_| Unheard::NoAnswer)?;
            }
            applied.answers.into_iter().try_for_each(|answer| answer.map_err(Unheard::Refused))
        })
    }

    fn ask(&self, node: &NodeId, guest: &ResourceId, question: Question) -> Result<Done, String> {
        let body =
            serde_json::to_vec(&Request { guest: guest.clone(), question }).map_err(|error| error.to_string())?;
        let answer = Handle::current().block_on(self.peers.post(node, ROUTE, body.into(), ANSWER_TIME, Repeat::Never));
        serde_json::from_slice(&answer.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
    }
}

/// Answers DRBD's handler.
pub(crate) async fn fence_peer(daemon: &Daemon, disk: DiskId) -> ShimView {
    let cluster = ThisCluster::of(daemon);
    let verdict = tokio::task::spawn_blocking(move || Verdict::ask(&cluster, &cluster.node, &disk)).await;
    ShimView { exit: handler_exit(verdict.unwrap_or(Verdict::NotYet)), stdout: String::new(), stderr: String::new() }
}

/// Takes the copies of a node down that has left the cluster.
pub(crate) async fn leave(daemon: &Daemon) {
    let state = daemon.log().state();
    let here = state.disks.values().filter(|record| record.place.peer_of(&daemon.facts().name).is_some());
    let guests: BTreeSet<&ResourceId> = here.map(|record| &record.guest).collect();
    let leave = |guest| async move {
        if let Err(why) = daemon.runner().leave_pairs_of(guest).await {
            tracing::warn!(%guest, why, "its copies stay up");
        }
    };
    futures_util::future::join_all(guests.into_iter().map(leave)).await;
}
