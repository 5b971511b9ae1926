//! `hafen plan --remote`: the plan for the current commit, from a cluster that only git can reach.
//!
//! The command pushes the commit to the special ref [`PLAN_REF`] of a git remote. A hafen cluster answers with the plan
//! (a [`CheckView`]) and refuses the push, so nothing changes there. An ordinary git server would accept the commit
//! instead. To prevent that, a first push serves as a handshake: it only deletes [`PLAN_REF`], which never exists. The
//! commit is sent only if a hafen cluster answers the handshake.

use crate::error::CliError;
use crate::input::git_remote::{self, GitPushOutput};
use crate::print::term;
use hafen_api::types::CheckView;
use hafen_source::receive::{PLAN_ANSWER_PREFIX, PLAN_REF, REPLY_IF_PLAN_QUERY_IS_SUPPORTED};
use std::path::Path;

/// Requests the plan for `HEAD` of the git repository in `dir`. `remote` is the git remote that points to the cluster.
pub fn request_plan(dir: &Path, remote: &str) -> Result<CheckView, CliError> {
    let handshake = git_remote::push(dir, remote, &format!(":{PLAN_REF}"), &[])?;
    if handshake.cluster_answer(PLAN_ANSWER_PREFIX) != Some(REPLY_IF_PLAN_QUERY_IS_SUPPORTED) {
        return Err(handshake_error(&handshake, remote));
    }
    if has_uncommitted_changes(dir) {
        term::print_warning("uncommitted changes are not included in this plan");
    }
    let push_output = git_remote::push(dir, remote, &format!("HEAD:{PLAN_REF}"), &[])?;
    let Some(answer) = push_output.cluster_answer(PLAN_ANSWER_PREFIX) else {
        return Err(CliError::result_unknown(format!("`{remote}` returned no plan: {}", push_output.error_message())));
    };
    serde_json::from_str(answer).map_err(|error| {
        CliError::result_unknown(format!("cannot read the plan from `{remote}`: {error}"))
            .hint(format!("this is hafen {}; use the same version as the cluster", env!("CARGO_PKG_VERSION")))
    })
}

fn handshake_error(handshake: &GitPushOutput, remote: &str) -> CliError {
    if handshake.is_from_older_release() {
        let message = format!("the cluster at `{remote}` runs an older release that does not support `--remote`");
        return CliError::result_unknown(message)
            .hint(format!("`git push -o dry-run {remote} HEAD:main` shows its plan and changes nothing"));
    }
    handshake.no_cluster_error(remote)
}

fn has_uncommitted_changes(dir: &Path) -> bool {
    git_remote::run_git(dir, &["status", "--porcelain", "--untracked-files=no"]).is_ok_and(|status| !status.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;

    fn git(dir: &Path, command_line: &str) -> String {
        let identity_args = ["-c", "user.name=anna", "-c", "user.email=anna@example.org"];
        let output =
            Command::new("git").args(identity_args).args(command_line.split(' ')).current_dir(dir).output().unwrap();
        assert!(output.status.success(), "{command_line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Creates the repository `here` with one commit, and its bare remote `origin` in `there`. `hook` is the body of
    /// the remote's `pre-receive` hook.
    fn repo_with_remote(hook: Option<&str>) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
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
        dir
    }

    fn request_from_origin(dir: &tempfile::TempDir) -> Result<CheckView, CliError> {
        let answer = request_plan(&dir.path().join("here"), "origin");
        assert_eq!(git(&dir.path().join("there"), "for-each-ref"), "", "nothing may change there");
        answer
    }

    #[test]
    fn a_cluster_answers_with_its_plan() {
        let view = CheckView { refusal: Some("it stops 7 resources: ä\u{7f}".into()), ..CheckView::default() };
        let json = serde_json::to_string(&view).unwrap();
        let hook = format!(
            "case $new in 0000*) echo '{PLAN_ANSWER_PREFIX}{REPLY_IF_PLAN_QUERY_IS_SUPPORTED}' ;; *) cat <<'END'\n{PLAN_ANSWER_PREFIX}{json}\nEND\n;; esac"
        );
        assert_eq!(request_from_origin(&repo_with_remote(Some(&hook))).unwrap(), view);
    }

    #[test]
    fn another_server_gets_no_commit() {
        let dir = repo_with_remote(None);
        let error = request_from_origin(&dir).unwrap_err();
        expect![[r#"
            error: `origin` is not a hafen cluster; nothing was pushed

            hint: `git remote -v` lists the remotes; a cluster's URL is NODE:/var/lib/hafen/repo.git
        "#]]
        .assert_eq(&error.plain_text());
        assert_eq!(git(&dir.path().join("there"), "count-objects"), "0 objects, 0 kilobytes\n");
        let error_after_rejection = request_from_origin(&repo_with_remote(Some("echo not today"))).unwrap_err();
        assert_eq!(error_after_rejection, error);
    }

    #[test]
    fn an_older_cluster_and_a_broken_one_are_told_apart() {
        let old_release_result = request_from_origin(&repo_with_remote(Some(
            "echo 'error: push refused: only the branch `main` is accepted, not `x`'",
        )));
        expect![[r#"
            error: the cluster at `origin` runs an older release that does not support `--remote`

            hint: `git push -o dry-run origin HEAD:main` shows its plan and changes nothing
        "#]]
        .assert_eq(&old_release_result.unwrap_err().plain_text());
        let broken_hook = format!(
            "case $new in 0000*) echo '{PLAN_ANSWER_PREFIX}{REPLY_IF_PLAN_QUERY_IS_SUPPORTED}' ;; *) echo no daemon ;; esac"
        );
        let error = request_from_origin(&repo_with_remote(Some(&broken_hook))).unwrap_err();
        expect!["`origin` returned no plan: no daemon"].assert_eq(&error.message);
        let dir = repo_with_remote(None);
        let error = request_plan(&dir.path().join("here"), "nowhere").unwrap_err();
        // The rest of git's message depends on its version.
        let (own_text, _) = error.message.split_once("fatal: 'nowhere' does not appear").expect(&error.message);
        expect!["cannot contact `nowhere`:"].assert_eq(own_text.trim_end());
    }
}
