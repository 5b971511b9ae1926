//! Fetches a branch of another repository by url, with the installed git.

use super::error::SourceError;
use super::process::{self, GitCall};
use super::repo::{PACK_WRITE_LOCK, Repo};
use crate::unreadable::UnreadableRepoCause;
use hafen_model::Revision;
use hafen_model::text::url::has_url_password;
use std::fs;
use std::sync::PoisonError;
use std::time::Duration;

const UPSTREAM_REF_PREFIX: &str = "refs/hafen/upstream/";
/// Makes ssh fail instead of waiting for input on a terminal that the daemon does not have. An operator's own
/// `GIT_SSH_COMMAND` or `core.sshCommand` has priority.
const SSH_COMMAND: &str = "ssh -oBatchMode=yes -oConnectTimeout=10";

impl Repo {
    /// Fetches `branch` of `url` and returns its tip. All objects of the tip are then in this repository, complete and
    /// checked.
    ///
    /// If the branch was reset to an older commit, this returns the older tip; the caller decides whether the cluster
    /// follows it. `main` does not move. Only one fetch runs at a time, and the timeout counts from its start. After a
    /// timeout, git and its child processes are killed.
    pub fn fetch(&self, url: &str, branch: &str, timeout: Duration) -> Result<Revision, SourceError> {
        self.fetch_with_ssh_command(url, branch, timeout, self.ssh_command(timeout))
    }

    /// The value that hafen gives to `GIT_SSH_COMMAND`. None if the operator has configured an ssh command, which must
    /// not be overridden.
    pub(super) fn ssh_command(&self, timeout: Duration) -> Option<&'static str> {
        let git_dir = self.path();
        let args = &["config", "--get", "core.sshCommand"];
        let config_query = GitCall { name: "config", operation: "reading settings", git_dir, args, env: &[], timeout };
        let has_custom_command = ["GIT_SSH_COMMAND", "GIT_SSH"].iter().any(|name| std::env::var_os(name).is_some())
            || process::run(&config_query).is_ok();
        if has_custom_command { None } else { Some(SSH_COMMAND) }
    }

    pub(super) fn fetch_with_ssh_command(
        &self,
        url: &str,
        branch: &str,
        timeout: Duration,
        ssh_command: Option<&str>,
    ) -> Result<Revision, SourceError> {
        let branch_ref = format!("refs/heads/{branch}");
        // A leading `-` or `^` has a special meaning for git. libgit2 checks the rest of the name.
        if !git2::Reference::is_valid_name(&branch_ref) || branch.starts_with(['-', '^']) {
            return Err(SourceError::BadBranch { branch: branch.to_owned() });
        }
        if has_url_password(url) {
            return Err(SourceError::PasswordInUrl);
        }
        let upstream_ref = format!("{UPSTREAM_REF_PREFIX}{branch}");
        let refspec = format!("+{branch_ref}:{upstream_ref}");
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
        let git_call = GitCall { name: "fetch", operation: "fetching", git_dir, args: &args, env: &env, timeout };
        let _guard = PACK_WRITE_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        // Remove the ref's lock file, which a killed git may have left. This is safe, because no other process writes
        // this ref.
        let _ = fs::remove_file(git_dir.join(format!("{upstream_ref}.lock")));
        if let Err(error) = process::run(&git_call) {
            self.remove_temp_packs();
            if let SourceError::Command { stderr, .. } = &error
                && let Some(cause) = UnreadableRepoCause::from_git_message(stderr)
            {
                return Err(cause.into_error(url));
            }
            return Err(error);
        }
        self.resolve_ref(&upstream_ref)?.ok_or_else(|| SourceError::Command {
            command: "fetch",
            stderr: format!("the fetch succeeded, but branch `{branch}` is missing"),
        })
    }
}
