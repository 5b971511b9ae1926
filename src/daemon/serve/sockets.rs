//! Serves the API on the local sockets, one for each group of users.

use super::viewer::ViewerBackend;
use crate::DaemonError;
use crate::shared::Daemon;
use hafen_api::Backend;
use hafen_api::transport::socket::{self, LocalSocket};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Only the main socket is needed to run a cluster, so an error of another one is a warning.
pub(crate) fn serve_sockets(daemon: &Arc<Daemon>, data_dir: &Path) -> Result<(), DaemonError> {
    let results = [
        serve_socket(daemon, data_dir, LocalSocket::OPERATORS, daemon.clone()),
        serve_socket(daemon, data_dir, LocalSocket::VIEWERS, Arc::new(ViewerBackend::new(daemon))),
    ];
    for error in results.into_iter().filter_map(Result::err) {
        tracing::warn!(%error, "cannot open the socket for operators or viewers");
    }
    serve_socket(daemon, data_dir, LocalSocket::MAIN, daemon.clone())
        .map_err(DaemonError::file(&socket::path(data_dir)))
}

fn serve_socket(daemon: &Daemon, data_dir: &Path, socket: LocalSocket, backend: Arc<dyn Backend>) -> io::Result<()> {
    let Some(listener) = socket.bind(data_dir)? else { return Ok(()) };
    let shutdown = daemon.shutdown_token().clone().cancelled_owned();
    let runtime =
        if socket == LocalSocket::VIEWERS { &daemon.parts.viewer_runtime } else { &daemon.parts.operator_runtime };
    let routes = runtime.run_routes(socket.routes(backend));
    daemon.parts.tasks.spawn_uninterrupted("socket", async move {
        if let Err(error) = socket::serve(listener, routes, shutdown).await {
            tracing::error!(%error, "a local socket failed");
        }
    });
    Ok(())
}
