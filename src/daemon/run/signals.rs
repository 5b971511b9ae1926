//! Ends the daemon on a signal. The unit sends SIGTERM for a restart, and SIGUSR1 for a stop.

use crate::shared::{Daemon, DaemonParts};
use hafen_reconcile::NodeEvent;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// How long to wait for the reconciler to exit after SIGTERM or SIGINT. The reconciler's own timeouts are shorter, so
/// this timeout expires only if the reconciler hangs.
const RECONCILER_EXIT_TIMEOUT: Duration = Duration::from_secs(8);

/// Call this before anything slow. Until then, a stop would kill the daemon and get its node fenced.
pub(super) fn listen_for_stop() -> Signal {
    signal(SignalKind::user_defined1()).expect("this signal can be handled")
}

/// SIGTERM, SIGINT and a request of `hafen upgrade` leave all services running, also during a drain.
pub(super) async fn shut_down_on_signal(daemon: Arc<Daemon>, stop_signal: Signal) {
    let DaemonParts { events, tasks, .. } = &daemon.parts;
    let mut sigterm = signal(SignalKind::terminate()).expect("this signal can be handled");
    let mut sigint = signal(SignalKind::interrupt()).expect("this signal can be handled");
    tokio::select! {
        _ = sigterm.recv() => {}
        _ = sigint.recv() => {}
        () = tasks.restart_request.notified() => {}
        () = drain_on_signal(&daemon, stop_signal) => {}
    }
    // Let the reconciler announce the restart first, so that the cluster does not treat it as a node failure.
    if events.send(NodeEvent::Restart).is_ok() {
        tokio::select! {
            () = tokio::time::sleep(RECONCILER_EXIT_TIMEOUT) => {}
            _ = sigterm.recv() => {}
            _ = sigint.recv() => {}
        }
    }
    tasks.shutdown.cancel();
}

/// Returns if the daemon outlives its drain, as that of an excluded node does to show its status.
async fn drain_on_signal(daemon: &Daemon, mut stop_signal: Signal) {
    stop_signal.recv().await;
    let events = &daemon.parts.events;
    if events.send(NodeEvent::StopDaemon).is_ok() {
        events.closed().await;
        tokio::time::sleep(RECONCILER_EXIT_TIMEOUT).await;
    }
}
