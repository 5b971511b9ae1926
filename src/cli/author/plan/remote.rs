//! `hafen plan --remote`: the plan for the current commit, from a cluster that only git can reach.
//!
//! Input → output: the name or address of a git remote → the cluster's [`CheckView`]. The commit is pushed to
//! [`PLAN_REF`]. The cluster answers and refuses the push, so nothing changes there. Any other git server would accept
//! it. So the first push only deletes that ref, which never exists: a server that does not answer as a cluster gets no
//! commit.

use crate::error::{CliError, Kind};
use crate::print::term;
use hafen_api::types::CheckView;
use hafen_source::receive::{PLAN_ANSWER, PLAN_READY, PLAN_REF};
use std::path::Path;
use std::process::{Command, Stdio};

/// What a refusal by a release without this command contains.
const OLDER: &str = "only the branch `main` is accepted";

/// Asks a remote of the git repository in this folder.
pub fn ask(folder: &Path, remote: &str) -> Result<CheckView, CliError> {
    let greeting = push(folder, remote, &format!(":{PLAN_REF}"))?;
    if greeting.answer() != Some(PLAN_READY) {
        return Err(greeting.no_cluster(remote));
    }
    if has_changes(folder) {
        term::say(&format!("{}: changes that are not committed are not in this plan", term::warn("warning")));
    }
    let told = push(folder, remote, &format!("HEAD:{PLAN_REF}"))?;
    let Some(answer) = told.answer() else {
        return Err(CliError::new(Kind::CouldNotTell, format!("`{remote}` made no plan: {}", told.words())));
    };
    serde_json::from_str(answer).map_err(|error| {
        CliError::new(Kind::CouldNotTell, format!("the plan of `{remote}` cannot be read: {error}"))
            .hint(format!("is it of another version than {}? Use the same here", env!("CARGO_PKG_VERSION")))
    })
}

/// What git printed about a push.
struct Told {
    accepted: bool,
    text: String,
}

impl Told {
    /// The line in which a cluster answers.
    fn answer(&self) -> Option<&str> {
        self.remote_lines().find_map(|line| line.strip_prefix(PLAN_ANSWER))
    }

    /// The lines that the other side wrote. git puts spaces after them.
    fn remote_lines(&self) -> impl Iterator<Item = &str> {
        self.text.lines().filter_map(|line| line.strip_prefix("remote: ")).map(str::trim_end)
    }

    /// The message of the other side, or of git if there is none.
    fn words(&self) -> String {
        let remote: Vec<&str> = self.remote_lines().filter(|line| !line.is_empty()).collect();
        let all = || self.text.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>();
        let lines = if remote.is_empty() { all() } else { remote };
        lines.join("; ")
    }

    fn no_cluster(&self, remote: &str) -> CliError {
        if self.text.contains(OLDER) {
            let message = format!("the cluster behind `{remote}` is of an older release, which has no answer to this");
            return CliError::new(Kind::CouldNotTell, message)
                .hint(format!("`git push -o dry-run {remote} HEAD:main` shows its plan and changes nothing"));
        }
        // The server decided about the ref itself, so it was reached.
        if self.accepted || self.text.contains("[remote rejected]") || self.text.contains("the receiving end") {
            return CliError::new(Kind::CouldNotTell, format!("`{remote}` is no hafen cluster; nothing was pushed"))
                .hint("`git remote -v` lists the remotes; a cluster is NODE:/var/lib/hafen/repo.git");
        }
        CliError::new(Kind::CouldNotTell, format!("`{remote}` cannot be asked: {}", self.words()))
    }
}

fn push(folder: &Path, remote: &str, refspec: &str) -> Result<Told, CliError> {
    let output = Command::new("git")
        .args(["push", "--no-follow-tags", "--recurse-submodules=no", "--", remote, refspec])
        .current_dir(folder)
        // The texts of git are compared.
        .env("LC_ALL", "C")
        .stdin(Stdio::inherit())
        .output()
        .map_err(|error| CliError::new(Kind::CouldNotTell, format!("git cannot be run: {error}")))?;
    Ok(Told { accepted: output.status.success(), text: String::from_utf8_lossy(&output.stderr).into_owned() })
}

fn has_changes(folder: &Path) -> bool {
    let status =
        Command::new("git").args(["status", "--porcelain", "--untracked-files=no"]).current_dir(folder).output();
    status.is_ok_and(|output| !output.stdout.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn git(folder: &Path, words: &str) -> String {
        let me = ["-c", "user.name=anna", "-c", "user.email=anna@example.org"];
        let output = Command::new("git").args(me).args(words.split(' ')).current_dir(folder).output().unwrap();
        assert!(output.status.success(), "{words}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// A repository with one commit, and the remote `origin` with this hook.
    fn stage(hook: Option<&str>) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        git(root, "init -q --bare there");
        git(root, "init -q here");
        git(&root.join("here"), "commit -q --allow-empty -m first");
        git(&root.join("here"), "remote add origin ../there");
        if let Some(hook) = hook {
            let path = root.join("there/hooks/pre-receive");
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, format!("#!/bin/sh\nread old new ref\n{hook}\nexit 1\n")).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        }
        folder
    }

    fn asked(folder: &tempfile::TempDir) -> Result<CheckView, CliError> {
        let answer = ask(&folder.path().join("here"), "origin");
        assert_eq!(git(&folder.path().join("there"), "for-each-ref"), "", "nothing may change there");
        answer
    }

    #[test]
    fn a_cluster_answers_with_its_plan() {
        let view = CheckView { refusal: Some("it stops 7 resources: ä\u{7f}".into()), ..CheckView::default() };
        let json = serde_json::to_string(&view).unwrap();
        let hook = format!(
            "case $new in 0000*) echo '{PLAN_ANSWER}{PLAN_READY}' ;; *) cat <<'END'\n{PLAN_ANSWER}{json}\nEND\n;; esac"
        );
        assert_eq!(asked(&stage(Some(&hook))).unwrap(), view);
    }

    #[test]
    fn another_server_gets_no_commit() {
        let folder = stage(None);
        let error = asked(&folder).unwrap_err();
        assert!(error.message.contains("is no hafen cluster; nothing was pushed"), "{error:?}");
        assert_eq!(git(&folder.path().join("there"), "count-objects"), "0 objects, 0 kilobytes\n");
        let error = asked(&stage(Some("echo not today"))).unwrap_err();
        assert!(error.message.contains("is no hafen cluster"), "{error:?}");
    }

    #[test]
    fn an_older_cluster_and_a_broken_one_are_told_apart() {
        let older = asked(&stage(Some("echo 'error: push refused: only the branch `main` is accepted, not `x`'")));
        assert!(older.unwrap_err().hints[0].contains("git push -o dry-run origin HEAD:main"));
        let broken = format!("case $new in 0000*) echo '{PLAN_ANSWER}{PLAN_READY}' ;; *) echo no daemon ;; esac");
        let error = asked(&stage(Some(&broken))).unwrap_err();
        assert_eq!(error.message, "`origin` made no plan: no daemon");
        let folder = stage(None);
        let error = ask(&folder.path().join("here"), "nowhere").unwrap_err();
        assert!(error.message.contains("`nowhere` cannot be asked: fatal: 'nowhere' does not appear"), "{error:?}");
    }
}
