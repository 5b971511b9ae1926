//! `hafen relay`: the end of an ssh connection on a node. It has only the access of the user who has logged in.
//!
//! The relay prints one line with a [`Greeting`], and reads one with the name of a [`Service`]. From then on, its input
//! and output are those of the service. Other releases use this protocol too, so it never changes.

use super::search::NodeInfo;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::{CliContext, block_on};
use hafen_api::client::ClientError;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

pub(super) const GREETING_PREFIX: &str = "hafen-relay: ";

/// The error says why the daemon cannot be used.
pub(super) type Greeting = Result<NodeInfo, String>;

/// Connect stdin and stdout to this node (internal; run through ssh by hafen on another machine)
#[derive(Debug, clap::Args)]
pub struct RelayArgs {}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    Api,
    Push,
    Fetch,
    Archive,
}

impl Service {
    pub fn name(self) -> &'static str {
        match self {
            Self::Api => "api",
            Self::Push => "git-receive-pack",
            Self::Fetch => "git-upload-pack",
            Self::Archive => "git-upload-archive",
        }
    }

    pub fn from_name(name: &str) -> Result<Self, CliError> {
        let service =
            [Self::Api, Self::Push, Self::Fetch, Self::Archive].into_iter().find(|service| service.name() == name);
        service.ok_or_else(|| CliError::usage(format!("a node does not offer `{name}`")))
    }
}

pub fn run(context: &CliContext) -> Result<Exit, CliError> {
    let client = context.local_client()?;
    let greeting: Greeting = block_on(async { Ok(NodeInfo::read(&client).await) })?.map_err(describe_error);
    writeln!(io::stdout(), "{GREETING_PREFIX}{}", serde_json::json!(greeting))?;
    // Without a line, the other side has chosen another node.
    let Some(line) = io::stdin().lines().next() else { return Ok(Exit::Ok) };
    match Service::from_name(&line?)? {
        Service::Api => relay_socket(client.socket()),
        Service::Push => Err(exec_git("receive-pack", &context.data_dir)),
        Service::Fetch => Err(exec_git("upload-pack", &context.data_dir)),
        Service::Archive => Err(exec_git("upload-archive", &context.data_dir)),
    }
}

fn describe_error(error: ClientError) -> String {
    match error {
        ClientError::Denied { .. } => {
            "your user is in none of the groups hafen, hafen-operate and hafen-view".to_owned()
        }
        error => error.to_string(),
    }
}

fn relay_socket(path: &Path) -> Result<Exit, CliError> {
    let socket = UnixStream::connect(path)?;
    let writer = socket.try_clone()?;
    std::thread::spawn(move || {
        forward(io::stdin(), &writer);
        writer.shutdown(Shutdown::Both)
    });
    forward(&socket, io::stdout());
    Ok(Exit::Ok)
}

/// Returns only if git was not started.
fn exec_git(subcommand: &str, data_dir: &Path) -> CliError {
    let repository = data_dir.join(hafen_daemon::REPOSITORY_DIR);
    if repository.read_dir().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
        return CliError::new(CliErrorKind::Failed, "only root and the group `hafen` may push and fetch")
            .hint("`hafen plan .` shows the plan without that");
    }
    // git distrusts the repository of another user. This one belongs to the daemon.
    Command::new("git").args(["-c", "safe.directory=*", subcommand]).arg(repository).exec().into()
}

/// Copies without buffering until either side ends. The protocol inside reports an early end.
pub(super) fn forward(mut reader: impl Read, mut writer: impl Write) {
    let mut buffer = [0; 32 * 1024];
    while let Ok(length @ 1..) = reader.read(&mut buffer) {
        if writer.write_all(&buffer[..length]).and_then(|()| writer.flush()).is_err() {
            return;
        }
    }
}
