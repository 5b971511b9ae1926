//! The local socket: how it is opened, and how the caller at its other end is identified.
//!
//! The file mode of the socket is the access check. It is 0660, owned by root and the group `hafen`, if this group
//! exists. Otherwise it is 0600.

use super::access::{Access, ApiListener, Caller};
use super::backend::Backend;
use super::routes::router;
use axum::extract::connect_info::Connected;
use axum::http::HeaderMap;
use axum::serve::IncomingStream;
use std::future::Future;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::UnixListener;

/// The group whose members are operators.
pub const OPERATOR_GROUP: &str = "hafen";
/// The request header with the name of the user who ran `sudo`. The socket's peer credentials show only root.
pub const SUDO_USER_HEADER: &str = "hafen-user";

/// The path of the socket for a data directory.
pub fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("hafen.sock")
}

/// The process at the other end of the socket, as the kernel identifies it.
#[derive(Debug, Clone)]
pub struct SocketPeer {
    pub uid: Option<u32>,
}

impl Connected<IncomingStream<'_, UnixListener>> for SocketPeer {
    fn connect_info(stream: IncomingStream<'_, UnixListener>) -> Self {
        Self { uid: stream.io().peer_cred().ok().map(|cred| cred.uid()) }
    }
}

/// The operator who sent a local request.
pub(crate) fn identify_caller(peer: Option<&SocketPeer>, headers: &HeaderMap) -> Caller {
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
    Caller { name, access: Access::Local }
}

fn user_name(uid: u32) -> String {
    match nix::unistd::User::from_uid(uid.into()) {
        Ok(Some(user)) => user.name,
        Ok(None) | Err(_) => format!("uid {uid}"),
    }
}

/// Opens the socket. A socket file that an earlier daemon left behind is replaced. The caller must hold the lock of the
/// data directory.
pub fn bind(data_dir: &Path) -> io::Result<UnixListener> {
    let path = path(data_dir);
    remove_if_exists(&path)?;
    // Bind under a temporary name, so that no client can connect before the mode is set.
    let temporary_path = data_dir.join("hafen.sock.new");
    remove_if_exists(&temporary_path)?;
    let listener = UnixListener::bind(&temporary_path)?;
    let group = nix::unistd::Group::from_name(OPERATOR_GROUP).ok().flatten();
    let has_group_access =
        group.is_some_and(|group| nix::unistd::chown(&temporary_path, None, Some(group.gid)).is_ok());
    std::fs::set_permissions(
        &temporary_path,
        std::fs::Permissions::from_mode(if has_group_access { 0o660 } else { 0o600 }),
    )?;
    std::fs::rename(&temporary_path, &path)?;
    Ok(listener)
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Serves the routes on the socket until `shutdown` completes.
pub async fn serve<B: Backend>(
    listener: UnixListener,
    backend: Arc<B>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let service = router(backend, ApiListener::Local).into_make_service_with_connect_info::<SocketPeer>();
    axum::serve(listener, service).with_graceful_shutdown(shutdown).await
}
