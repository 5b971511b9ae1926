//! The serial lines and screens of guests. The output of one is a long answer, and each piece of input is a request that
//! names it. A node passes both on to the guest's host.

use crate::shared::{Daemon, lock};
use axum::body::{Body, Bytes};
use futures_util::StreamExt;
use hafen_agent::guest::Console;
use hafen_api::report::guests::{CONSOLE_HEADER, OpenConsole, host_of};
use hafen_api::{ApiError, Caller, ErrorCode};
use hafen_model::{Digest, NodeId, ResourceId};
use hafen_net::{NetError, Repeat};
use hafen_state::Command;
use hafen_state::port::Log;
use nix::fcntl::{Flock, FlockArg, OFlag};
use nix::sys::termios;
use ring::rand::{SecureRandom, SystemRandom};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::unix::pipe;

pub(crate) const OPEN_ROUTE: &str = "/node/guests/{guest}/console/{screen}";
pub(crate) const KEYS_ROUTE: &str = "/node/consoles/{id}";
/// How long a host may take to open a console, and a guest to take its input.
const ANSWER_TIME: Duration = Duration::from_secs(15);

type Input = Arc<tokio::sync::Mutex<Box<dyn AsyncWrite + Send + Unpin>>>;

/// The inputs of the consoles that are open on this host.
#[derive(Clone, Default)]
pub(crate) struct Consoles(Arc<Mutex<BTreeMap<String, Input>>>);

/// Closes a console when its output is dropped.
struct Opened {
    consoles: Consoles,
    id: String,
    /// Two readers of one terminal would each get a part of its output.
    _only_reader: Option<Flock<File>>,
}

impl Drop for Opened {
    fn drop(&mut self) {
        lock(&self.consoles.0).remove(&self.id);
    }
}

fn refused(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(ErrorCode::Refused, why.to_string())
}

fn of_host(error: NetError) -> ApiError {
    match error {
        NetError::Status { body, .. } => refused(String::from_utf8_lossy(&body)),
        other => refused(other),
    }
}

/// Who has a console may become root inside, so none opens before the log has its event.
pub(crate) async fn open(
    daemon: &Daemon,
    guest: ResourceId,
    screen: bool,
    by: Caller,
) -> Result<OpenConsole, ApiError> {
    let node = host_of(&daemon.log().state(), &guest)?;
    daemon.commit(vec![Command::ConsoleOpened { guest: guest.clone(), screen, by: by.name }]).await?;
    if node == daemon.facts().name {
        return open_here(daemon, &guest, screen).await;
    }
    let path = format!("/node/guests/{guest}/console/{screen}");
    let answer = daemon.peers().stream(&node, &path, ANSWER_TIME).await.map_err(of_host)?;
    let id = answer.headers().get(CONSOLE_HEADER).and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned();
    Ok(OpenConsole { id, output: Body::from_stream(answer.bytes_stream()) })
}

pub(crate) async fn open_here(daemon: &Daemon, name: &ResourceId, screen: bool) -> Result<OpenConsole, ApiError> {
    let guest =
        daemon.log().state().guest(name).cloned().ok_or_else(|| refused(format!("there is no guest `{name}`")))?;
    let (output, input, only_reader): (Box<dyn AsyncRead + Send + Unpin>, Box<dyn AsyncWrite + Send + Unpin>, _) =
        match Console::of(&guest, screen).await.map_err(refused)? {
            Console::Screen(socket) => {
                let (output, input) = tokio::net::UnixStream::connect(socket).await.map_err(refused)?.into_split();
                (Box::new(output), Box::new(input), None)
            }
            Console::Serial(path) => {
                let flags = (OFlag::O_NOCTTY | OFlag::O_NONBLOCK).bits();
                let open =
                    || OpenOptions::new().read(true).write(true).custom_flags(flags).open(&path).map_err(refused);
                let taken =
                    |_| refused(format!("somebody else has the serial line of {name}; `hafen events` says who"));
                let terminal = Flock::lock(open()?, FlockArg::LockExclusiveNonblock).map_err(taken)?;
                let mut modes = termios::tcgetattr(&*terminal).map_err(refused)?;
                termios::cfmakeraw(&mut modes);
                termios::tcsetattr(&*terminal, termios::SetArg::TCSANOW, &modes).map_err(refused)?;
                let output = pipe::Receiver::from_file_unchecked(open()?).map_err(refused)?;
                (
                    Box::new(output),
                    Box::new(pipe::Sender::from_file_unchecked(open()?).map_err(refused)?),
                    Some(terminal),
                )
            }
        };
    let mut secret = Digest::default();
    SystemRandom::new().fill(&mut secret.0).map_err(|_| refused("the system has no random numbers"))?;
    let id = format!("{secret}.{}", daemon.facts().name);
    lock(&daemon.consoles.0).insert(id.clone(), Arc::new(tokio::sync::Mutex::new(input)));
    let opened = Opened { consoles: daemon.consoles.clone(), id: id.clone(), _only_reader: only_reader };
    // A terminal whose guest has gone answers with an error.
    let output = tokio_util::io::ReaderStream::new(output).take_while(move |piece| {
        let _lives_as_long = &opened;
        std::future::ready(piece.is_ok())
    });
    Ok(OpenConsole { id, output: Body::from_stream(output) })
}

pub(crate) async fn send_keys(daemon: &Daemon, id: &str, keys: Bytes) -> Result<(), ApiError> {
    let closed = || ApiError::new(ErrorCode::NoSuchObject, "this console is closed");
    let (secret, node) =
        id.split_once('.').filter(|(secret, _)| secret.bytes().all(|it| it.is_ascii_hexdigit())).ok_or_else(closed)?;
    if node != daemon.facts().name.as_str() {
        let (node, path) = (NodeId::from(node), format!("/node/consoles/{secret}.{node}"));
        return daemon.peers().post(&node, &path, keys, ANSWER_TIME, Repeat::Never).await.map(drop).map_err(of_host);
    }
    let input = lock(&daemon.consoles.0).get(id).cloned().ok_or_else(closed)?;
    let written = tokio::time::timeout(ANSWER_TIME, async { input.lock().await.write_all(&keys).await }).await;
    written.map_err(|_| refused("the guest takes no input"))?.map_err(|_| closed())
}
