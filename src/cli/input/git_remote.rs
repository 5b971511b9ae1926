//! Sends a request to a cluster as a `git push` that the cluster's hook answers and refuses.

use crate::compat;
use crate::error::CliError;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

pub const CLUSTER_URL_HINT: &str = "`git remote -v` lists the remotes; a cluster's URL is NODE:/var/lib/hafen/repo.git";

/// What git printed about a push.
pub struct GitPushOutput {
    was_accepted: bool,
    stderr: String,
}

impl GitPushOutput {
    /// The answer of the cluster's git hook, without its prefix. `None` if the output has no such line.
    pub fn cluster_answer(&self, prefix: &str) -> Option<&str> {
        self.remote_lines().find_map(|line| line.strip_prefix(prefix))
    }

    /// The lines that the git server printed, without the trailing spaces that git adds.
    fn remote_lines(&self) -> impl Iterator<Item = &str> {
        self.stderr.lines().filter_map(|line| line.strip_prefix("remote: ")).map(str::trim_end)
    }

    /// The error message of the git server, or of the local git if the server printed nothing.
    pub fn error_message(&self) -> String {
        let mut lines: Vec<&str> = self.remote_lines().filter(|line| !line.is_empty()).collect();
        if lines.is_empty() {
            lines = self.stderr.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        }
        lines.join("; ")
    }

    /// Whether the remote is a cluster whose release does not know the request.
    pub fn is_from_older_release(&self) -> bool {
        compat::is_request_ref_unsupported(&self.stderr)
    }

    /// The error for a remote that did not answer as a cluster does.
    pub fn no_cluster_error(&self, remote: &str) -> CliError {
        // The server accepted or rejected the ref, so it is reachable, but it is an ordinary git server.
        if self.was_accepted || self.stderr.contains("[remote rejected]") || self.stderr.contains("the receiving end") {
            return CliError::result_unknown(format!("`{remote}` is not a hafen cluster; nothing was pushed"))
                .hint(CLUSTER_URL_HINT);
        }
        CliError::result_unknown(format!("cannot contact `{remote}`: {}", self.error_message())).hint(CLUSTER_URL_HINT)
    }
}

/// Pushes from the git repository in `dir`.
pub fn push(dir: &Path, remote: &str, refspec: &str, options: &[String]) -> Result<GitPushOutput, CliError> {
    let output = Command::new("git")
        .args(["push", "--no-follow-tags", "--recurse-submodules=no"])
        .args(options.iter().map(|option| format!("--push-option={option}")))
        .args(["--", remote, refspec])
        .current_dir(dir)
        // Make git print English, because `no_cluster_error` searches git's output for English phrases.
        .env("LC_ALL", "C")
        .stdin(Stdio::inherit())
        .output()
        .map_err(git_not_run_error)?;
    Ok(GitPushOutput {
        was_accepted: output.status.success(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

/// Runs git in `dir`, and returns its output.
pub fn run_git(dir: &Path, arguments: &[&str]) -> Result<String, CliError> {
    let output = Command::new("git").args(arguments).current_dir(dir).output().map_err(git_not_run_error)?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(CliError::result_unknown(format!("`git {}` failed: {}", arguments.join(" "), reason.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub fn config_value(dir: &Path, key: &str) -> Option<String> {
    Some(run_git(dir, &["config", "--get", key]).ok()?.trim_end().to_owned())
}

/// Fails if `dir` is in a repository that git cannot read, such as that of another user.
pub fn ensure_readable_repository(dir: &Path) -> Result<(), CliError> {
    if super::manifest_dir::repository_root(dir).is_some() {
        run_git(dir, &["rev-parse", "--git-dir"])?;
    }
    Ok(())
}

/// The author that the user has named, or else on a workstation the one that git is configured with.
pub fn commit_author(named_author: Option<&str>, client: &hafen_api::Client) -> Option<String> {
    if named_author.is_some() || !client.is_remote() {
        return named_author.map(str::to_owned);
    }
    let dir = Path::new(".");
    Some(format!("{} <{}>", config_value(dir, "user.name")?, config_value(dir, "user.email")?))
}

/// The names of the remotes. There are none outside of a git repository.
pub fn remote_names(dir: &Path) -> Vec<String> {
    run_git(dir, &["remote"]).unwrap_or_default().lines().map(str::to_owned).collect()
}

fn git_not_run_error(error: std::io::Error) -> CliError {
    CliError::result_unknown(format!("cannot run git: {error}"))
}

/// The files of the repository that git does not track, relative to `dir`.
pub fn untracked_paths(dir: &Path, options: &[&str]) -> BTreeSet<String> {
    let arguments = [&["ls-files", "-z", "--others", "--exclude-standard"], options, &[":/"]].concat();
    run_git(dir, &arguments).unwrap_or_default().split_terminator('\0').map(str::to_owned).collect()
}
