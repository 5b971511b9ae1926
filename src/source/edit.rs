//! Makes a commit that changes one file, and hands it on: to another repository, or as a patch.

use super::error::SourceError;
use super::process::{self, GitCall};
use super::repo::Repo;
use hafen_model::Revision;
use std::io::Write;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Names the last edit. Older ones that nobody kept go with the next gc.
const SCRATCH_REF: &str = "refs/hafen/edit";
/// Git writes a few small objects.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(20);
static EDIT_LOCK: Mutex<()> = Mutex::new(());

pub struct FileEdit {
    pub parent: Revision,
    pub path: String,
    /// The parent must have nothing at this path. Otherwise it must have a file there.
    pub is_new: bool,
    pub text: String,
    /// Both are `NAME <MAIL>`, in one line.
    pub author: String,
    pub committer: String,
    /// Seconds since 1970.
    pub time: u64,
    pub message: String,
}

/// Refuses a path at which a new manifest would not be read, or would replace something.
fn check_path_is_free(tree: &git2::Tree<'_>, path: &str) -> Result<(), git2::Error> {
    let is_plain =
        path.split('/').all(|name| !name.is_empty() && !name.starts_with('.') && !name.contains(char::is_control));
    let is_file = |ancestor: &std::path::Path| {
        tree.get_path(ancestor).is_ok_and(|entry| entry.kind() != Some(git2::ObjectType::Tree))
    };
    if !is_plain || !hafen_model::git::files::is_manifest(path.as_bytes()) {
        Err(git2::Error::from_str(&format!("`{path}` is no name for a manifest")))
    } else if tree.get_path(path.as_ref()).is_ok() || std::path::Path::new(path).ancestors().any(is_file) {
        Err(git2::Error::from_str(&format!("git has `{path}` already")))
    } else {
        Ok(())
    }
}

impl Repo {
    /// `main` does not move.
    pub fn commit_edit(
        &self,
        FileEdit { parent, path, is_new, text, author, committer, time, message }: &FileEdit,
    ) -> Result<Revision, SourceError> {
        let (git, operation) = (self.open_libgit2()?, "committing an edit");
        let mode = self.find_commit(&git, parent)?.tree().and_then(|tree| match is_new {
            true => check_path_is_free(&tree, path).map(|()| git2::FileMode::Blob.into()),
            false => tree.get_path(path.as_ref()).map(|entry| entry.filemode()),
        });
        let mode: i32 = mode.map_err(|error| self.git_error(operation, error))?;
        let data_command = |text: &str| format!("data {}\n{text}\n", text.len());
        let quoted_path: String = path.bytes().map(|byte| format!("\\{byte:03o}")).collect();
        let script = [
            format!(
                "commit {SCRATCH_REF}\nmark :1\nauthor {author} {time} +0000\ncommitter {committer} {time} +0000\n"
            ),
            data_command(&format!("{}\n", message.trim())),
            format!("from {parent}\nM {mode:o} inline \"{quoted_path}\"\n{}\nget-mark :1\ndone\n", data_command(text)),
        ];
        let (reader, mut writer) = std::io::pipe().map_err(|error| SourceError::io(operation, self.path(), error))?;
        // If the script is cut off, git misses its `done` and fails.
        std::thread::spawn(move || writer.write_all(script.concat().as_bytes()));
        let _guard = EDIT_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        // A killed git may have left this lock.
        let _ = std::fs::remove_file(self.path().join(format!("{SCRATCH_REF}.lock")));
        let args = &["fast-import", "--quiet", "--force", "--done"];
        let call =
            GitCall { name: "fast-import", operation, git_dir: self.path(), args, env: &[], timeout: COMMIT_TIMEOUT };
        Ok(String::from_utf8_lossy(&process::run_with_stdin(&call, reader.into())?).trim().into())
    }

    /// Pushes without force.
    pub fn push_to_remote(
        &self,
        url: &str,
        revision: &Revision,
        branch: &str,
        timeout: Duration,
    ) -> Result<(), SourceError> {
        let env: Vec<_> = self.ssh_command(timeout).iter().map(|command| ("GIT_SSH_COMMAND", *command)).collect();
        let args = &["push", "--quiet", "--", url, &format!("{revision}:refs/heads/{branch}")];
        process::run(&GitCall { name: "push", operation: "pushing", git_dir: self.path(), args, env: &env, timeout })
            .map(drop)
    }

    /// The commit as a mail for `git am`.
    pub fn format_patch(&self, revision: &Revision) -> Result<String, SourceError> {
        let git = self.open_libgit2()?;
        let mail = git2::Email::from_commit(&self.find_commit(&git, revision)?, &mut git2::EmailCreateOptions::new());
        Ok(String::from_utf8_lossy(mail.map_err(|error| self.git_error("making a patch", error))?.as_slice())
            .into_owned())
    }
}
