//! The local sockets: how they are opened, and how the caller at the other end is identified.
//!
//! Each level of access has its own socket, whose file mode is the access check. It is 0660, owned by root and the
//! socket's group. If that group does not exist, the main socket is 0600, and another one is not opened.

use super::access::{Access, ApiListener, Caller};
use super::backend::Backend;
use super::limited_listener::LimitedListener;
use super::routes::router;
use crate::error::{ApiError, ErrorCode};
use axum::Router;
use axum::extract::connect_info::Connected;
use axum::http::HeaderMap;
use axum::serve::IncomingStream;
use hafen_net::unread_body::drain_body_on_drop;
use nix::errno::Errno;
use nix::unistd::AccessFlags;
use std::future::Future;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::UnixListener;
use tower::util::MapRequestLayer;

/// For each socket. That is far more than its users and agents open, and far less than the daemon's limit on open files.
const MAX_CONNECTIONS: usize = 4096;

/// The request header with the name of the user who ran `sudo`. The socket's peer credentials show only root.
pub const SUDO_USER_HEADER: &str = "hafen-user";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalSocket {
    file_name: &'static str,
    group: &'static str,
    access: Access,
}

impl LocalSocket {
    pub const MAIN: Self = Self { file_name: "hafen.sock", group: "hafen", access: Access::Local };
    pub const OPERATORS: Self = Self { file_name: "operate.sock", group: "hafen-operate", access: Access::Operator };
    pub const VIEWERS: Self = Self { file_name: "view.sock", group: "hafen-view", access: Access::Viewer };

    /// The group that may use the socket, if it exists on this machine.
    pub fn group_id(self) -> Option<nix::unistd::Gid> {
        Some(nix::unistd::Group::from_name(self.group).ok()??.gid)
    }

    /// Opens the socket, unless nobody needs it. A socket file that an earlier daemon left behind is removed. The caller
    /// must hold the lock of the data directory.
    pub fn bind(self, data_dir: &Path) -> io::Result<Option<UnixListener>> {
        let path = data_dir.join(self.file_name);
        remove_if_exists(&path)?;
        let group = self.group_id();
        if group.is_none() && self != Self::MAIN {
            return Ok(None);
        }
        // Bind under a temporary name, so that no client can connect before the mode is set.
        let temporary_path = path.with_extension("sock.new");
        remove_if_exists(&temporary_path)?;
        let listener = UnixListener::bind(&temporary_path)?;
        let has_group_access =
            group.is_some_and(|group| nix::unistd::chown(&temporary_path, None, Some(group)).is_ok());
        let mode = if has_group_access { 0o660 } else { 0o600 };
        std::fs::set_permissions(&temporary_path, std::fs::Permissions::from_mode(mode))?;
        std::fs::rename(&temporary_path, &path)?;
        Ok(Some(listener))
    }

    /// The API, with the access that this socket gives.
    pub fn routes(self, backend: Arc<dyn Backend>) -> Router {
        router(backend, ApiListener::Local(self.access))
    }
}

/// Serves the routes on a socket until `shutdown` completes.
pub async fn serve(
    listener: UnixListener,
    routes: Router,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let routes = routes.layer(MapRequestLayer::new(drain_body_on_drop));
    axum::serve(
        LimitedListener::new(listener, MAX_CONNECTIONS),
        routes.into_make_service_with_connect_info::<SocketPeer>(),
    )
    .with_graceful_shutdown(shutdown)
    .await
}

/// The path of the main socket for a data directory.
pub fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(LocalSocket::MAIN.file_name)
}

/// The socket that gives this process the most access.
pub(crate) fn path_for_current_user(data_dir: &Path) -> PathBuf {
    let main_path = path(data_dir);
    if nix::unistd::access(&main_path, AccessFlags::W_OK) != Err(Errno::EACCES) {
        return main_path;
    }
    let other_paths = [LocalSocket::OPERATORS, LocalSocket::VIEWERS].map(|socket| data_dir.join(socket.file_name));
    other_paths.into_iter().find(|path| nix::unistd::access(path, AccessFlags::W_OK).is_ok()).unwrap_or(main_path)
}

/// The error for a request that needs more access than its socket gives.
pub(super) fn forbidden_error(required_access: Access) -> ApiError {
    let socket = if required_access == Access::Local { LocalSocket::MAIN } else { LocalSocket::OPERATORS };
    ApiError::new(ErrorCode::Forbidden, format!("not allowed: this needs root or the group `{}`", socket.group))
        .hint(format!("use sudo on a node, or have your user added to the group `{}` there", socket.group))
}

/// The process at the other end of the socket, as the kernel identifies it.
#[derive(Debug, Clone)]
pub struct SocketPeer {
    pub uid: Option<u32>,
}

impl Connected<IncomingStream<'_, LimitedListener>> for SocketPeer {
    fn connect_info(stream: IncomingStream<'_, LimitedListener>) -> Self {
        Self { uid: stream.io().stream.peer_cred().ok().map(|cred| cred.uid()) }
    }
}

/// The user who sent a local request.
pub(crate) fn identify_caller(peer: Option<&SocketPeer>, headers: &HeaderMap, access: Access) -> Caller {
    let uid = peer.and_then(|peer| peer.uid);
    let sudo_user = headers
        .get(SUDO_USER_HEADER)
        .and_then(|value| value.to_str().ok())
        .filter(|name| uid == Some(0) && (1..=64).contains(&name.len()));
    let name = match (sudo_user, uid) {
        (Some(name), _) => name.to_owned(),
        (None, Some(uid)) => user_name(uid),
        (None, None) => "local".to_owned(),
    };
    Caller { name, access }
}

fn user_name(uid: u32) -> String {
    match nix::unistd::User::from_uid(uid.into()) {
        Ok(Some(user)) => user.name,
        Ok(None) | Err(_) => format!("uid {uid}"),
    }
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
