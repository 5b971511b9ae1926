//! Fetches a branch of another repository by url, with the installed git.

use super::error::SourceError;
use super::obstacle::Obstacle;
use super::process::{self, GitCall};
use super::repo::{Repo, WRITING};
use hafen_model::Revision;
use std::fs;
use std::time::Duration;

const UPSTREAM: &str = "refs/hafen/upstream/";
/// Makes ssh fail instead of waiting for input on a terminal that the daemon does not have. An operator's own
/// `GIT_SSH_COMMAND` or `core.sshCommand` has priority.
const SSH_COMMAND: &str = "ssh -oBatchMode=yes -oConnectTimeout=10";

impl Repo {
    /// Fetches `branch` of `url` and returns its tip. All objects of the tip are then in this repository, complete and
    /// checked.
    ///
    /// If the branch went back, this returns the older tip; the caller decides whether the cluster follows it. `main`
    /// does not move. Only one fetch runs at a time, and the timeout counts from its start. After a timeout, git and
    /// its child processes are killed.
    pub fn fetch(&self, url: &str, branch: &str, timeout: Duration) -> Result<Revision, SourceError> {
        self.fetch_with(url, branch, timeout, self.ssh_command(timeout))
    }

    pub(super) fn ssh_command(&self, timeout: Duration) -> Option<&'static str> {
        let (git_dir, args) = (self.path(), &["config", "--get", "core.sshCommand"]);
        let setting = GitCall { name: "config", doing: "reading settings", git_dir, args, env: &[], timeout };
        let has_own = ["GIT_SSH_COMMAND", "GIT_SSH"].iter().any(|name| std::env::var_os(name).is_some())
            || process::run(&setting).is_ok();
        (!has_own).then_some(SSH_COMMAND)
    }

    pub(super) fn fetch_with(
        &self,
        url: &str,
        branch: &str,
        timeout: Duration,
        ssh_command: Option<&str>,
    ) -> Result<Revision, SourceError> {
        let head = format!("refs/heads/{branch}");
        // A leading `-` or `^` has a special meaning for git. libgit2 checks the rest of the name.
        if !git2::Reference::is_valid_name(&head) || branch.starts_with(['-', '^']) {
            return Err(SourceError::BadBranch { branch: branch.to_owned() });
        }
        if has_password(url) {
            return Err(SourceError::PasswordInUrl);
        }
        let upstream = format!("{UPSTREAM}{branch}");
        let refspec = format!("+{head}:{upstream}");
        let args = [
            "fetch",
            "--quiet",
            "--no-tags",
            "--no-write-fetch-head",
            "--no-recurse-submodules",
            "--no-auto-maintenance",
            "--refmap=",
            "--",
            url,
            &refspec,
        ];
        let env: Vec<_> = ssh_command.iter().map(|command| ("GIT_SSH_COMMAND", *command)).collect();
        let git_dir = self.path();
        let call = GitCall { name: "fetch", doing: "fetching", git_dir, args: &args, env: &env, timeout };
        let _writing = WRITING.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        // A killed git may have left this lock. No other process writes this ref.
        let _ = fs::remove_file(git_dir.join(format!("{upstream}.lock")));
        if let Err(error) = process::run(&call) {
            self.sweep_packs();
            return Err(match error {
                SourceError::Command { ref stderr, .. } => Obstacle::named_in(stderr).map_or(error, |why| why.at(url)),
                other => other,
            });
        }
        self.tip(&upstream)?.ok_or_else(|| SourceError::Command {
            command: "fetch",
            stderr: format!("`{branch}` was not there after a fetch that reported no error"),
        })
    }
}

/// Whether a url contains a password, as in `https://user:secret@host/…`. The scp-like form `user@host:path` never
/// does.
fn has_password(url: &str) -> bool {
    let Some((_, rest)) = url.split_once("://") else { return false };
    let authority = rest.split('/').next().unwrap_or_default();
    authority.rsplit_once('@').is_some_and(|(user, _)| user.contains(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_in_a_url_is_seen() {
        for (url, expected) in [
            ("https://user:secret@host/repo.git", true),
            ("https://user@host/repo.git", false),
            ("https://host:8443/a:b@c", false),
            ("ssh://git@host:22/repo.git", false),
            ("git@host:repo.git", false),
            ("/srv/git/repo.git", false),
        ] {
            assert_eq!(has_password(url), expected, "{url}");
        }
    }
}
