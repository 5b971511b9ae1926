//! Errors of git, and reasons why files of a tree cannot be used.

use crate::unreadable::UnreadableRepoCause;
use hafen_model::git::files::FileSkipReason;
use hafen_model::{Diagnostic, Revision, Severity};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Why an operation on git failed.
///
/// [`SourceError::is_refusal`] separates a problem of the content (unusable files, a bad name) from a failure of this
/// machine (disk, missing program), so that a local failure never causes a commit to be rejected.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("no space left on device while {operation} (`{}`)", path.display())]
    DiskFull { operation: &'static str, path: PathBuf },
    #[error("error while {operation} (`{}`)", path.display())]
    Io {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("git failed while {operation}")]
    Git {
        operation: &'static str,
        #[source]
        source: git2::Error,
    },
    #[error("the program `git` is not installed or not in PATH")]
    GitMissing,
    #[error("the program `{program}` is not installed or not in PATH")]
    ProgramMissing { program: &'static str },
    #[error("git {found} is too old; hafen needs {needed} or later")]
    GitTooOld { found: String, needed: &'static str },
    #[error("`git {command}` failed: {stderr}")]
    Command { command: &'static str, stderr: String },
    #[error("`git {command}` did not finish within {} and was killed", hafen_model::duration::format(*timeout))]
    TimedOut { command: &'static str, timeout: Duration },
    #[error("`{text}` is not a revision (40 lower-case hex digits)")]
    BadRevision { text: String },
    #[error("revision {revision} is not in this repository")]
    NotFound { revision: Revision },
    #[error("revision {revision} is incomplete: object {missing_object} is missing")]
    Incomplete { revision: Revision, missing_object: String },
    #[error("the git pack is damaged: {reason}")]
    Corrupt { reason: String },
    #[error("{subject} is larger than the limit of {limit} bytes")]
    TooLarge { subject: &'static str, limit: u64 },
    #[error("revision {revision} has no directory `{directory}`")]
    NoSuchDirectory { revision: Revision, directory: String },
    #[error("revision {revision} contains more than {limit} {subject}")]
    TooMany { revision: Revision, subject: &'static str, limit: usize },
    #[error("revision {revision} cannot be used: {}", join_problems(problems))]
    Unusable { revision: Revision, problems: Vec<FileProblem> },
    #[error("`{}` is not in a git repository", path.display())]
    NoRepository { path: PathBuf },
    #[error("the repository at `{repository}` cannot be read: {}", reason.description())]
    Unreadable { repository: String, reason: UnreadableRepoCause },
    #[error("`{name}` is not a commit in this repository")]
    UnknownCommitName { name: String },
    #[error("the signers file `{file}` cannot be used: {reason}")]
    InvalidSignersFile { file: String, reason: String },
    #[error("`{branch}` is not a valid branch name")]
    BadBranch { branch: String },
    #[error("the URL contains a password, which everyone could read; use an SSH key or a git credential helper")]
    PasswordInUrl,
    #[error("failed to watch `{}`", path.display())]
    Watch {
        path: PathBuf,
        #[source]
        source: notify::Error,
    },
}

impl SourceError {
    /// Whether the error is caused by the request or by the content of the commit. If so, another attempt would fail in
    /// the same way.
    pub fn is_refusal(&self) -> bool {
        match self {
            Self::BadRevision { .. }
            | Self::TooLarge { .. }
            | Self::NoSuchDirectory { .. }
            | Self::NoRepository { .. }
            | Self::UnknownCommitName { .. }
            | Self::TooMany { .. }
            | Self::Unusable { .. }
            | Self::BadBranch { .. }
            | Self::InvalidSignersFile { .. }
            | Self::PasswordInUrl => true,
            // A retry can help with these errors. For example, another peer may send an intact copy of a missing or
            // damaged object.
            Self::DiskFull { .. }
            | Self::Io { .. }
            | Self::Git { .. }
            | Self::Unreadable { .. }
            | Self::GitMissing
            | Self::ProgramMissing { .. }
            | Self::GitTooOld { .. }
            | Self::Command { .. }
            | Self::TimedOut { .. }
            | Self::NotFound { .. }
            | Self::Incomplete { .. }
            | Self::Corrupt { .. }
            | Self::Watch { .. } => false,
        }
    }

    pub(super) fn io(operation: &'static str, path: &Path, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::DiskFull { operation, path: path.to_owned() }
            }
            _ => Self::Io { operation, path: path.to_owned(), source },
        }
    }

    pub(super) fn git(operation: &'static str, path: &Path, source: git2::Error) -> Self {
        if is_disk_full_message(source.message()) {
            return Self::DiskFull { operation, path: path.to_owned() };
        }
        match UnreadableRepoCause::from_git_message(source.message()) {
            Some(cause) => cause.into_error(path.display()),
            None => Self::Git { operation, source },
        }
    }
}

/// Whether a message reports a full disk. libgit2 and git usually end their messages with the text of the system (git
/// runs with `LC_ALL=C`). The part of git that writes files with checksums reports "Out of diskspace" after an
/// incomplete write.
pub(super) fn is_disk_full_message(text: &str) -> bool {
    ["No space left on device", "Disk quota exceeded", "Out of diskspace"].iter().any(|phrase| text.contains(phrase))
}

/// A path in a tree that makes the revision unusable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileProblem {
    /// The path from the root of the repository, with `/` between names. Characters that a terminal cannot show are
    /// replaced.
    pub path: String,
    pub kind: FileProblemKind,
}

/// Why a path cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileProblemKind {
    Submodule,
    LfsPointer,
    Symlink,
    BadName,
    TooLarge { bytes: u64, limit: u64 },
}

impl FileProblem {
    /// Advice for the user on how to fix the problem.
    pub fn help(&self) -> &'static str {
        match self.kind {
            FileProblemKind::Submodule => FileSkipReason::Submodule.help(),
            FileProblemKind::LfsPointer => FileSkipReason::LfsPointer.help(),
            FileProblemKind::Symlink => FileSkipReason::Symlink.help(),
            FileProblemKind::BadName => FileSkipReason::UnprintableName.help(),
            FileProblemKind::TooLarge { .. } => "split the file; any number of documents and files is fine",
        }
    }

    /// Converts this into a finding about the whole file. `code` comes from the caller's catalogue of codes.
    pub fn to_diagnostic(&self, code: &str) -> Diagnostic {
        Diagnostic {
            code: code.to_owned(),
            severity: Severity::Error,
            file: self.path.clone(),
            line: 0,
            column: 0,
            end_line: 0,
            end_column: 0,
            message: self.kind.to_string(),
            help: Some(self.help().to_owned()),
        }
    }
}

impl fmt::Display for FileProblemKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Submodule => FileSkipReason::Submodule.fmt(f),
            Self::LfsPointer => FileSkipReason::LfsPointer.fmt(f),
            Self::Symlink => FileSkipReason::Symlink.fmt(f),
            Self::BadName => FileSkipReason::UnprintableName.fmt(f),
            Self::TooLarge { bytes, limit } => write!(f, "the file has {bytes} bytes, the limit is {limit}"),
        }
    }
}

impl fmt::Display for FileProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.kind)
    }
}

fn join_problems(problems: &[FileProblem]) -> String {
    problems.iter().map(FileProblem::to_string).collect::<Vec<_>>().join("; ")
}
