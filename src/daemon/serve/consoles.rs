//! Connects to the serial lines and screens of guests.
//!
//! The output of a console is one streaming response. Each piece of input is a separate request with the id of the
//! console. A node forwards both to the host of the guest.

use crate::shared::{Daemon, lock};
use axum::body::{Body, Bytes};
use futures_util::StreamExt;
use hafen_agent::guest::GuestConsole;
use hafen_api::report::guests::node_running_guest;
use hafen_api::transport::backend::GuestConsoleKind;
use hafen_api::transport::guest_console::{CONSOLE_ID_HEADER, OpenConsole};
use hafen_api::types::compat::ConsoleId;
use hafen_api::{ApiError, Caller, ErrorCode};
use hafen_model::{Digest, NodeId, ResourceId};
use hafen_net::{NetError, RequestRetryPolicy};
use hafen_state::Command;
use hafen_state::port::Log;
use nix::fcntl::{Flock, FlockArg, OFlag};
use nix::sys::termios;
use ring::rand::{SecureRandom, SystemRandom};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::unix::pipe;

pub(crate) const OPEN_CONSOLE_ROUTE: &str = "/node/guests/{guest}/console/{screen}";
pub(crate) const CONSOLE_INPUT_ROUTE: &str = "/node/consoles/{id}";
/// The timeout for opening a guest's console on another node, and for sending input to a console.
const CONSOLE_TIMEOUT: Duration = Duration::from_secs(15);

type ConsoleInput = Arc<tokio::sync::Mutex<Box<dyn AsyncWrite + Send + Unpin>>>;

/// The input streams of the guest consoles that are open on this node, by console id.
#[derive(Clone, Default)]
pub(crate) struct OpenConsoles(Arc<Mutex<BTreeMap<String, ConsoleInput>>>);

/// The input and output streams of a guest's console.
struct ConsoleStreams {
    output: Box<dyn AsyncRead + Send + Unpin>,
    input: Box<dyn AsyncWrite + Send + Unpin>,
    terminal_lock: Option<Flock<File>>,
}

/// Closes a console when its output is dropped.
struct ConsoleGuard {
    consoles: OpenConsoles,
    id: String,
    /// Keeps the serial terminal locked, because two readers would each get only a part of its output.
    _terminal_lock: Option<Flock<File>>,
}

impl Drop for ConsoleGuard {
    fn drop(&mut self) {
        lock(&self.consoles.0).remove(&self.id);
    }
}

/// Converts a failed request to the guest's host into an API error, and keeps the host's error message.
fn guest_host_error(error: NetError) -> ApiError {
    match error {
        NetError::Status { body, .. } => ApiError::refused(String::from_utf8_lossy(&body)),
        other => ApiError::refused(other),
    }
}

/// Opens a guest's console on the node that runs the guest. A console may give root access to the guest, so the user's
/// name is committed to the log before the console is opened.
pub(crate) async fn open_console(
    daemon: &Daemon,
    guest: ResourceId,
    kind: GuestConsoleKind,
    caller: Caller,
) -> Result<OpenConsole, ApiError> {
    let node = node_running_guest(&daemon.log().state(), &guest)?;
    daemon
        .commit(vec![Command::ConsoleOpened { guest: guest.clone(), is_screen: kind.is_screen(), by: caller.name }])
        .await?;
    if node == daemon.node_config().name {
        return open_local_console(daemon, &guest, kind).await;
    }
    let path = format!("/node/guests/{guest}/console/{}", kind.is_screen());
    let response = daemon.peers().stream(&node, &path, CONSOLE_TIMEOUT).await.map_err(guest_host_error)?;
    let id = response.headers().get(CONSOLE_ID_HEADER).and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned();
    Ok(OpenConsole { id, output: Body::from_stream(response.bytes_stream()) })
}

/// Opens a console of a guest that runs on this node.
pub(crate) async fn open_local_console(
    daemon: &Daemon,
    name: &ResourceId,
    kind: GuestConsoleKind,
) -> Result<OpenConsole, ApiError> {
    let Some(guest) = daemon.log().state().effective_guest_settings(name).cloned() else {
        return Err(ApiError::refused(format!("virtual machine `{name}` does not exist")));
    };
    let ConsoleStreams { output, input, terminal_lock } =
        match GuestConsole::locate(&guest, kind.is_screen()).await.map_err(ApiError::refused)? {
            GuestConsole::Screen(socket) => connect_screen(socket.as_ref()).await?,
            GuestConsole::Serial(path) => open_serial_line(name, path.as_ref())?,
        };
    let mut secret = Digest::default();
    SystemRandom::new()
        .fill(&mut secret.0)
        .map_err(|_| ApiError::refused("the system's random number generator failed"))?;
    let id = ConsoleId { secret: &secret.to_string(), node: daemon.node_config().name.as_str() }.to_string();
    lock(&daemon.consoles.0).insert(id.clone(), Arc::new(tokio::sync::Mutex::new(input)));
    let guard = ConsoleGuard { consoles: daemon.consoles.clone(), id: id.clone(), _terminal_lock: terminal_lock };
    // Reading from the terminal fails after the guest has stopped. Treat that as the normal end of the stream.
    let output = tokio_util::io::ReaderStream::new(output).take_while(move |chunk| {
        let _guard_owned_by_stream = &guard;
        std::future::ready(chunk.is_ok())
    });
    Ok(OpenConsole { id, output: Body::from_stream(output) })
}

async fn connect_screen(socket: &Path) -> Result<ConsoleStreams, ApiError> {
    let (output, input) = tokio::net::UnixStream::connect(socket).await.map_err(ApiError::refused)?.into_split();
    Ok(ConsoleStreams { output: Box::new(output), input: Box::new(input), terminal_lock: None })
}

/// Locks the terminal of a serial line, and puts it into raw mode.
fn open_serial_line(guest: &ResourceId, path: &Path) -> Result<ConsoleStreams, ApiError> {
    let Ok(terminal) = Flock::lock(open_terminal(path)?, FlockArg::LockExclusiveNonblock) else {
        return Err(ApiError::refused(format!(
            "the serial console of {guest} is in use; `hafen events` shows by whom"
        )));
    };
    let mut terminal_settings = termios::tcgetattr(&*terminal).map_err(ApiError::refused)?;
    termios::cfmakeraw(&mut terminal_settings);
    termios::tcsetattr(&*terminal, termios::SetArg::TCSANOW, &terminal_settings).map_err(ApiError::refused)?;
    let output = pipe::Receiver::from_file_unchecked(open_terminal(path)?).map_err(ApiError::refused)?;
    let input = pipe::Sender::from_file_unchecked(open_terminal(path)?).map_err(ApiError::refused)?;
    Ok(ConsoleStreams { output: Box::new(output), input: Box::new(input), terminal_lock: Some(terminal) })
}

fn open_terminal(path: &Path) -> Result<File, ApiError> {
    let flags = OFlag::O_NOCTTY | OFlag::O_NONBLOCK;
    OpenOptions::new().read(true).write(true).custom_flags(flags.bits()).open(path).map_err(ApiError::refused)
}

/// Sends keyboard input to an open console. The console's id ends with the name of the node on which it is open.
pub(crate) async fn send_keys(daemon: &Daemon, id: &str, keys: Bytes) -> Result<(), ApiError> {
    let ConsoleId { node, .. } = ConsoleId::parse(id).ok_or_else(console_closed_error)?;
    if node != daemon.node_config().name.as_str() {
        let path = format!("/node/consoles/{id}");
        return daemon
            .peers()
            .post(&NodeId::from(node), &path, keys, CONSOLE_TIMEOUT, RequestRetryPolicy::Never)
            .await
            .map(drop)
            .map_err(guest_host_error);
    }
    let input = lock(&daemon.consoles.0).get(id).cloned().ok_or_else(console_closed_error)?;
    let result = tokio::time::timeout(CONSOLE_TIMEOUT, async { input.lock().await.write_all(&keys).await }).await;
    result.map_err(|_| ApiError::refused("the guest is not accepting input"))?.map_err(|_| console_closed_error())
}

fn console_closed_error() -> ApiError {
    ApiError::new(ErrorCode::NoSuchObject, "this console is closed")
}
