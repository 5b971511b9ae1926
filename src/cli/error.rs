//! How a command ends: its exit code, and its error message.
//!
//! All errors are printed here in one form on stderr: `error: …`, an empty line, `hint: …`. One enum holds all exit
//! codes.

use hafen_api::client::ClientError;
use hafen_api::{ApiError, ErrorCode};
use hafen_model::{Diagnostic, Severity};
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

/// Every exit code of `hafen`, documented in `hafen --help`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    Ok = 0,
    /// The result is negative: for example, there are findings or differences, or the cluster is degraded. Also used if
    /// an operation failed and the command printed the reason.
    NegativeResult = 1,
    /// The result is unknown, for example because an input cannot be read.
    ResultUnknown = 2,
    /// Only for `hafen status -o nagios`, whose help documents it.
    NagiosUnknown = 3,
    /// The command-line arguments are wrong (`EX_USAGE` in sysexits.h).
    Usage = 64,
    /// `EX_UNAVAILABLE`: the daemon cannot be reached.
    Unreachable = 69,
    /// `EX_SOFTWARE`: a bug.
    Bug = 70,
    NoSuchObject = 105,
    NoQuorum = 106,
    /// The cluster refused the push or the operation as unsafe.
    Unsafe = 107,
    /// A resource has no node on which it can run.
    NotPlaced = 113,
    /// The command gave up waiting. `timeout(1)` uses the same exit code.
    TimedOut = 124,
    /// SIGTERM ended the daemon, and no operator asked for a stop. Shells use the same code: 128 + 15.
    Terminated = 143,
}

impl Exit {
    /// The exit code of a command that answers a question with yes or no.
    pub fn from_yes_or_no(is_yes: bool) -> Self {
        if is_yes { Self::Ok } else { Self::NegativeResult }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// The list of exit codes in `hafen --help`.
pub const EXIT_CODES_HELP: &str = "Exit codes:
    0  success                   64  invalid usage           107  refused as unsafe
    1  failed, or answer is no   69  daemon not reachable    113  no eligible node
    2  result unknown            70  a bug in hafen          124  timed out
                                105  no such object
                                106  no quorum

Documentation: /usr/share/doc/hafen/ (start with install.md)";

pub const LOG_IN_HINT: &str = "log in to the node, and run the command there";

/// The hint that follows a list of findings. It names the code of the first error.
pub fn explain_command_hint(findings: &[Diagnostic]) -> String {
    match findings.iter().min_by_key(|finding| finding.severity != Severity::Error) {
        Some(finding) => format!("`hafen explain {}` explains this finding", finding.code),
        None => "`hafen validate` lists the findings".to_owned(),
    }
}

/// The reason why a command failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CliError {
    pub kind: CliErrorKind,
    pub message: String,
    /// What the user can do next.
    pub hints: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CliErrorKind {
    Failed,
    ResultUnknown,
    Usage,
    Unreachable,
    Bug,
    NoSuchObject,
    NoQuorum,
    Unsafe,
    NotPlaced,
    TimedOut,
    /// The process that reads stdout closed the pipe. The command did not fail, so nothing is printed.
    BrokenPipe,
}

impl CliError {
    pub fn new(kind: CliErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), hints: Vec::new() }
    }
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(CliErrorKind::Usage, message)
    }
    /// An error that keeps the command from finding its answer, such as an input that cannot be read.
    pub fn result_unknown(message: impl std::fmt::Display) -> Self {
        Self::new(CliErrorKind::ResultUnknown, message.to_string())
    }
    pub fn write_failed(path: &Path, error: std::io::Error) -> Self {
        Self::result_unknown(format!("failed to write `{}`: {error}", path.display()))
    }
    /// The error for invalid manifests. `consequence` completes the sentence "the manifests are not valid, so …".
    pub fn invalid_manifests(consequence: &str, findings: &[Diagnostic]) -> Self {
        Self::result_unknown(format!("the manifests are not valid, so {consequence}"))
            .hint(explain_command_hint(findings))
    }
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hints.push(hint.into());
        self
    }

    pub fn exit(&self) -> Exit {
        match self.kind {
            CliErrorKind::BrokenPipe => Exit::Ok,
            CliErrorKind::Failed => Exit::NegativeResult,
            CliErrorKind::ResultUnknown => Exit::ResultUnknown,
            CliErrorKind::Usage => Exit::Usage,
            CliErrorKind::Unreachable => Exit::Unreachable,
            CliErrorKind::Bug => Exit::Bug,
            CliErrorKind::NoSuchObject => Exit::NoSuchObject,
            CliErrorKind::NoQuorum => Exit::NoQuorum,
            CliErrorKind::Unsafe => Exit::Unsafe,
            CliErrorKind::NotPlaced => Exit::NotPlaced,
            CliErrorKind::TimedOut => Exit::TimedOut,
        }
    }

    /// The styled text for stderr. Empty for a broken pipe.
    pub fn render(&self) -> String {
        if self.kind == CliErrorKind::BrokenPipe {
            return String::new();
        }
        let mut text = format!("{}: {}\n", crate::print::term::style_error("error"), self.message);
        if !self.hints.is_empty() {
            text.push('\n');
        }
        for hint in &self.hints {
            text += &format!("{}: {hint}\n", crate::print::term::bold("hint"));
        }
        text
    }

    /// The text of [`CliError::render`] without its styles, for snapshots.
    #[cfg(test)]
    pub fn plain_text(&self) -> String {
        anstream::adapter::strip_str(&self.render()).to_string()
    }

    /// Prints the error and returns the exit code.
    pub fn report(&self) -> Exit {
        // Ignore a failed write: if stderr is closed, there is no other place for the message.
        let _ = anstream::stderr().write_all(self.render().as_bytes());
        self.exit()
    }
}

impl From<std::io::Error> for CliError {
    fn from(error: std::io::Error) -> Self {
        match error.kind() {
            std::io::ErrorKind::BrokenPipe => Self::new(CliErrorKind::BrokenPipe, ""),
            _ => Self::new(CliErrorKind::ResultUnknown, error.to_string()),
        }
    }
}

impl From<ApiError> for CliError {
    fn from(error: ApiError) -> Self {
        let kind = match error.code {
            ErrorCode::Usage => CliErrorKind::Usage,
            ErrorCode::Forbidden | ErrorCode::Refused | ErrorCode::Other => CliErrorKind::Failed,
            ErrorCode::NoSuchObject => CliErrorKind::NoSuchObject,
            ErrorCode::NoQuorum => CliErrorKind::NoQuorum,
            ErrorCode::Unsafe => CliErrorKind::Unsafe,
            ErrorCode::Unknown => CliErrorKind::ResultUnknown,
            ErrorCode::TimedOut => CliErrorKind::TimedOut,
            ErrorCode::NotPlaced => CliErrorKind::NotPlaced,
            ErrorCode::Internal => CliErrorKind::Bug,
        };
        Self { kind, message: error.message, hints: error.hints }
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        let text = error.to_string();
        match error {
            ClientError::Refused(error) => error.into(),
            ClientError::Unreachable { .. } => Self::new(CliErrorKind::Unreachable, text)
                .hint("start the daemon with `systemctl start hafen` or `hafen agent`")
                .hint("if this machine is not a node of a cluster, run `hafen init` or `hafen join` first"),
            ClientError::Denied { .. } => Self::new(CliErrorKind::Unreachable, text)
                .hint("use sudo, or add your user to the group `hafen-view` or `hafen-operate`"),
            ClientError::TimedOut { .. } => Self::new(CliErrorKind::TimedOut, text)
                .hint("the request may still take effect; check with `hafen status`"),
            ClientError::NotConnected { hint, .. } => Self::new(CliErrorKind::Unreachable, text).hint(hint),
            ClientError::Broken(_) | ClientError::Disconnected(_) => Self::new(CliErrorKind::Unreachable, text)
                .hint("the request may still take effect; check with `hafen status`")
                .hint("if the daemon has exited, `journalctl -u hafen` shows why"),
            ClientError::BadAnswer(_) => Self::new(CliErrorKind::Unreachable, text)
                .hint("the daemon may be a different version; `systemctl restart hafen` starts the installed version"),
        }
    }
}

/// Makes a panic print its message, its place in the source, and a request to report this bug in hafen.
pub fn install_panic_hook() {
    std::panic::set_hook(Box::new(|info| {
        let location = info.location().map(ToString::to_string).unwrap_or_default();
        let text = panic_message(info.payload());
        let error = CliError::new(CliErrorKind::Bug, format!("{text} ({location})"))
            .hint(format!("this is a bug in hafen {}; please report it with this message", env!("CARGO_PKG_VERSION")));
        error.report();
    }));
}

fn panic_message(payload: &(dyn std::any::Any + Send)) -> &str {
    if let Some(text) = payload.downcast_ref::<&str>() {
        return text;
    }
    payload.downcast_ref::<String>().map_or("a panic", String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn an_error_is_followed_by_an_empty_line_and_its_hints() {
        let error = CliError::usage("no such file").hint("name a folder");
        expect![[r#"
            error: no such file

            hint: name a folder
        "#]]
        .assert_eq(&error.plain_text());
        assert_eq!(error.exit() as u8, 64, "scripts rely on the number");
    }

    #[test]
    fn a_broken_pipe_is_silent_and_no_failure() {
        let error = CliError::from(std::io::Error::from(std::io::ErrorKind::BrokenPipe));
        assert_eq!((error.render().as_str(), error.exit()), ("", Exit::Ok));
    }

    #[test]
    fn an_unreachable_daemon_exits_69_and_hints_how_to_start_it() {
        let error = CliError::from(ClientError::Unreachable { socket: "/x/hafen.sock".into() });
        assert_eq!(error.exit() as u8, 69);
        expect![[r#"
            error: the daemon is not running on this node (/x/hafen.sock)

            hint: start the daemon with `systemctl start hafen` or `hafen agent`
            hint: if this machine is not a node of a cluster, run `hafen init` or `hafen join` first
        "#]]
        .assert_eq(&error.plain_text());
    }
}
