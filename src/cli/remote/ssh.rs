//! Runs `hafen relay` on one host, with the same ssh command that git would use.
//!
//! ssh keeps the terminal and stderr, so that it can ask for a password and report its own errors.

use super::relay::{GREETING_PREFIX, Greeting, Service};
use super::search::{CONNECT_TIMEOUT, NodeInfo};
use super::url::SshUrl;
use crate::DEFAULT_DATA_DIR;
use crate::error::Exit;
use crate::input::git_remote::config_value;
use hafen_model::text::shell_word;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

/// ssh gives up after three of these intervals without an answer.
const SERVER_ALIVE_INTERVAL_SECONDS: u32 = 5;

const SHARED_CONNECTION_TIMEOUT: Duration = Duration::from_secs(6);
const EXIT_CODE_OF_SSH_ERRORS: i32 = 255;
const EXIT_CODE_OF_UNKNOWN_COMMAND: i32 = 127;

#[derive(Debug, thiserror::Error)]
pub(super) enum SshError {
    #[error("ssh cannot connect or log in")]
    NoLogin,
    #[error("its shared connection does not answer; `ssh -O exit HOST` ends that")]
    DeadSharedConnection,
    #[error("hafen is not in the PATH there")]
    NotInstalled,
    #[error("its hafen is too old for commands from other machines")]
    OlderRelease,
    #[error("this account cannot run `hafen relay`")]
    NoRelay,
    #[error("it belongs to another cluster")]
    OtherCluster,
    #[error("ssh would read this name as an option")]
    InvalidDestination,
    #[error("{0}")]
    Daemon(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A relay that waits to be told its service. It ends when its input is closed.
pub(super) struct SshSession {
    pub process: Child,
    pub input: ChildStdin,
    pub output: ChildStdout,
}

impl SshSession {
    pub async fn start(&mut self, service: Service) -> io::Result<()> {
        self.input.write_all(format!("{}\n", service.name()).as_bytes()).await
    }
}

pub(super) struct Ssh {
    shell_command: String,
    may_be_openssh: bool,
}

impl Ssh {
    /// Follows `core.sshCommand` and `ssh.variant` in git-config(1).
    pub fn of_repository(dir: &Path) -> Self {
        // With the user's ssh, the addresses of a playground would lead to the real daemon of this machine.
        let is_playground = hafen_playground::Playground::find(dir).is_some();
        let setting = |variable, key| match std::env::var(variable) {
            Ok(value) if !is_playground => Some(value),
            Ok(_) | Err(_) => config_value(dir, key),
        };
        let program = std::env::var("GIT_SSH").unwrap_or_else(|_| "ssh".to_owned());
        let variant = setting("GIT_SSH_VARIANT", "ssh.variant");
        Self {
            shell_command: setting("GIT_SSH_COMMAND", "core.sshCommand").unwrap_or(shell_word(&program).to_string()),
            may_be_openssh: matches!(variant.as_deref(), None | Some("auto" | "ssh")),
        }
    }

    /// Logs in to `host`, with the user and the port of `url`.
    pub async fn open(&self, url: &SshUrl, host: &str) -> Result<(NodeInfo, SshSession), SshError> {
        let destination = url.destination(host);
        if destination.starts_with('-') {
            return Err(SshError::InvalidDestination);
        }
        let mut target = Vec::from_iter(url.port.into_iter().flat_map(|port| ["-p".to_owned(), port.to_string()]));
        target.push(destination);
        // The timeouts of ssh do not apply to a shared connection, which needs no password either.
        let is_shared = self.query(&["-O", "check"], &target).await.is_some();
        let timeout = if is_shared { SHARED_CONNECTION_TIMEOUT } else { Duration::MAX };
        let mut command = self.command();
        command.args(self.default_options(&target).await).args(target).arg(relay_command(&url.data_dir));
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = process.stdin.take().expect("stdin is a pipe");
        let mut output = process.stdout.take().expect("stdout is a pipe");
        let Ok(greeting) = tokio::time::timeout(timeout, read_greeting(&mut output)).await else {
            process.kill().await?;
            return Err(SshError::DeadSharedConnection);
        };
        match greeting? {
            Some(greeting) => Ok((greeting.map_err(SshError::Daemon)?, SshSession { process, input, output })),
            None => {
                drop(input);
                Err(error_for_exit_code(process.wait().await?.code()))
            }
        }
    }

    fn command(&self) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("{} \"$@\"", self.shell_command), "ssh"]);
        command
    }

    /// Asks OpenSSH something without connecting. Returns the output if that succeeds.
    async fn query(&self, options: &[&str], target: &[String]) -> Option<String> {
        if !self.may_be_openssh {
            return None;
        }
        let output = self.command().args(options).args(target).stdin(Stdio::null()).output().await.ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Timeouts for a node that is off, unless the user has configured some.
    async fn default_options(&self, target: &[String]) -> Vec<String> {
        options_for_settings(&self.query(&["-G"], target).await.unwrap_or_default())
    }
}

/// `settings` is the output of `ssh -G`.
fn options_for_settings(settings: &str) -> Vec<String> {
    // The timeout would include the login to a jump host, which may ask for a second factor.
    let has_proxy = settings.lines().any(|line| line.starts_with("proxyjump ") || line.starts_with("proxycommand "));
    let mut options = Vec::new();
    for setting in settings.lines() {
        match setting {
            "connecttimeout none" if !has_proxy => {
                options.push(format!("-oConnectTimeout={}", CONNECT_TIMEOUT.as_secs()))
            }
            "serveraliveinterval 0" => options.push(format!("-oServerAliveInterval={SERVER_ALIVE_INTERVAL_SECONDS}")),
            _ => {}
        }
    }
    options
}

fn relay_command(data_dir: &Path) -> String {
    if data_dir == Path::new(DEFAULT_DATA_DIR) {
        return "hafen relay".to_owned();
    }
    format!("hafen relay --data-dir {}", shell_word(&data_dir.to_string_lossy()))
}

/// Skips what the startup files of the shell print. The relay is silent after its greeting, so the buffer loses nothing.
async fn read_greeting(output: &mut ChildStdout) -> io::Result<Option<Greeting>> {
    let mut lines = BufReader::new(output).split(b'\n');
    while let Some(line) = lines.next_segment().await? {
        if let Some((_, json)) = String::from_utf8_lossy(&line).split_once(GREETING_PREFIX) {
            return Ok(Some(serde_json::from_str(json)?));
        }
    }
    Ok(None)
}

fn error_for_exit_code(code: Option<i32>) -> SshError {
    match code {
        Some(EXIT_CODE_OF_SSH_ERRORS) | None => SshError::NoLogin,
        Some(EXIT_CODE_OF_UNKNOWN_COMMAND) => SshError::NotInstalled,
        Some(code) if code == Exit::Usage as i32 => SshError::OlderRelease,
        Some(_) => SshError::NoRelay,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_direct_connection_gets_a_timeout() {
        assert_eq!(options_for_settings("connecttimeout none\n"), ["-oConnectTimeout=4"]);
        for proxy in ["proxyjump bastion", "proxycommand tunnel %h"] {
            assert_eq!(options_for_settings(&format!("connecttimeout none\n{proxy}\n")), [""; 0]);
        }
    }
}
