//! Performs the effects of a pair's tie-breaker (`reconcile::pair`), and passes an operator's confirmation to it.

use super::effects::EffectExecutor;
use super::transport::PeerTransport;
use crate::shared::Daemon;
use hafen_api::operate::confirm_off::tie_obstacle_error;
use hafen_api::{ApiError, ErrorCode};
use hafen_log::{LogError, PausedLog, RaftLog};
use hafen_net::shared_disk::SharedDisk;
use hafen_net::slot::DiskError;
use hafen_reconcile::{CONFIRMATION_LIFETIME, DiskAccessResult, NodeEvent, PairEffect, PairEvent};
use hafen_state::pair::{Alone, TieObstacle};
use hafen_state::port::Log;
use std::path::Path;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// How long a node may take to write that it is alone and to elect itself.
const CONTINUE_ALONE_TIMEOUT: Duration = Duration::from_secs(3);
const CONFIRMATION_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A change of the log that must happen after all earlier ones.
#[derive(Debug)]
pub(crate) enum LogRequest {
    Pause,
    Resume,
    ContinueAlone(Alone),
}

impl EffectExecutor {
    pub(super) fn execute_pair_effect(&self, effect: PairEffect) {
        let executor = self.clone();
        // A send fails only if the log has halted or the event loop has ended, and the daemon then ends too.
        match effect {
            PairEffect::PauseLog => drop(self.log_requests.send(LogRequest::Pause)),
            PairEffect::ResumeLog => drop(self.log_requests.send(LogRequest::Resume)),
            PairEffect::ContinueAlone(alone) => drop(self.log_requests.send(LogRequest::ContinueAlone(alone))),
            PairEffect::ReadPower { name, device, peer } => self.spawn_for_event(async move {
                let reading = executor.read_power(&name, device, peer).await;
                tracing::info!(device = %name, ?reading, "read the power of the silent peer");
                NodeEvent::Pair(PairEvent::PowerRead { device: name, reading })
            }),
            PairEffect::Fence { peer, devices, timeout } => self.spawn_for_event(async move {
                NodeEvent::Pair(PairEvent::FenceFinished(executor.switch_off(&peer, &devices, timeout).await))
            }),
            PairEffect::Ping { addresses } => self.spawn_for_event(async move {
                NodeEvent::Pair(PairEvent::PingFinished {
                    has_reached_any: hafen_net::ping::reaches_any(addresses).await,
                })
            }),
            PairEffect::AccessDisk { path, write } => self.spawn_for_event(async move {
                let access = executor.with_shared_disk(move |disk| disk.access(Path::new(&path), write.as_ref()));
                let reading = access.await.unwrap_or_else(|_| Err(DiskError::Io("the access was aborted".to_owned())));
                let tail = executor.log.current_tail().await;
                NodeEvent::Pair(PairEvent::DiskAccessed(Box::new(DiskAccessResult { reading, tail })))
            }),
            PairEffect::CloseDisk => drop(self.with_shared_disk(SharedDisk::close)),
        }
    }

    /// Runs `work` on a thread of its own, because the runtime would wait for a blocking task on a disk that hangs.
    fn with_shared_disk<R: Send + 'static>(
        &self,
        work: impl FnOnce(&mut SharedDisk) -> R + Send + 'static,
    ) -> oneshot::Receiver<R> {
        let (sender, receiver) = oneshot::channel();
        let disk = Arc::clone(&self.shared_disk);
        let thread = std::thread::Builder::new().name("shared-disk".to_owned()).spawn(move || {
            let _ = sender.send(work(&mut disk.lock().unwrap_or_else(PoisonError::into_inner)));
        });
        if let Err(error) = thread {
            tracing::error!(%error, "failed to start a thread for the shared disk");
        }
        receiver
    }
}

/// Pauses and resumes the log as the reconciler requests, until the daemon ends or the log halts.
pub(crate) async fn serve_log_requests(
    log: RaftLog<PeerTransport>,
    mut requests: mpsc::UnboundedReceiver<LogRequest>,
    events: mpsc::UnboundedSender<NodeEvent>,
) -> Result<(), LogError> {
    let mut paused_log: Option<PausedLog<PeerTransport>> = None;
    while let Some(request) = requests.recv().await {
        match (request, paused_log.take()) {
            (LogRequest::Pause, None) => {
                let tail = paused_log.insert(log.pause().await?).tail().clone();
                let _ = events.send(NodeEvent::Pair(PairEvent::LogPaused(tail)));
            }
            (LogRequest::Resume, Some(paused_log)) => paused_log.resume().await?,
            (LogRequest::ContinueAlone(alone), Some(paused_log)) => paused_log.continue_alone(alone).await?,
            (request, unchanged) => {
                tracing::error!(?request, "ignoring a request that does not fit the state of the log");
                paused_log = unchanged;
            }
        }
    }
    Ok(())
}

/// Lets this node continue alone on an operator's word that its peer is off. Returns when the node is the only voter.
pub(crate) async fn continue_alone_on_confirmation(
    daemon: &Daemon,
    by: String,
    reason: String,
) -> Result<(), ApiError> {
    let this_node = &daemon.node_config().name;
    let _ = daemon.parts.events.send(NodeEvent::Pair(PairEvent::PeerConfirmedOff { by, reason }));
    let deadline = Instant::now() + CONFIRMATION_LIFETIME + CONTINUE_ALONE_TIMEOUT;
    while Instant::now() < deadline {
        let leadership = daemon.log().leadership();
        if leadership.is_self && leadership.voters.len() == 1 {
            return Ok(());
        }
        let obstacle = daemon.parts.reconciler_status.borrow().tie_obstacle.clone();
        if let Some(obstacle) = obstacle.filter(TieObstacle::may_peer_have_continued)
            && let Some(peer) = daemon.log().state().pair_peer(this_node)
        {
            return Err(tie_obstacle_error(this_node, peer, &obstacle));
        }
        tokio::time::sleep(CONFIRMATION_POLL_INTERVAL).await;
    }
    Err(ApiError::new(ErrorCode::Unknown, format!("{this_node} has not continued alone yet"))
        .hint("run `hafen status` to see whether it does"))
}
