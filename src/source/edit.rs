//! Makes a commit that changes one file, and hands it on: to another repository, or as a patch.

use super::error::SourceError;
use super::process::{self, GitCall};
use super::repo::Repo;
use hafen_model::Revision;
use std::io::Write;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Names the last edit. Older ones that nobody kept go with the next gc.
const SCRATCH: &str = "refs/hafen/edit";
/// Git writes a few small objects.
const COMMIT_TIME: Duration = Duration::from_secs(20);
static EDITING: Mutex<()> = Mutex::new(());

pub struct Edit {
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
fn check_free(tree: &git2::Tree<'_>, path: &str) -> Result<(), git2::Error> {
    let is_plain =
        path.split('/').all(|name| !name.is_empty() && !name.starts_with('.') && !name.contains(char::is_control));
    let is_file =
        |above: &std::path::Path| tree.get_path(above).is_ok_and(|entry| entry.kind() != Some(git2::ObjectType::Tree));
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
        Edit { parent, path, is_new, text, author, committer, time, message }: &Edit,
    ) -> Result<Revision, SourceError> {
        let (git, doing) = (self.git()?, "committing an edit");
        let mode = self.commit(&git, parent)?.tree().and_then(|tree| match is_new {
            true => check_free(&tree, path).map(|()| git2::FileMode::Blob.into()),
            false => tree.get_path(path.as_ref()).map(|entry| entry.filemode()),
        });
        let mode: i32 = mode.map_err(|error| self.git_error(doing, error))?;
        let data = |text: &str| format!("data {}\n{text}\n", text.len());
        let quoted: String = path.bytes().map(|byte| format!("\\{byte:03o}")).collect();
        let script = [
            format!("commit {SCRATCH}\nmark :1\nauthor {author} {time} +0000\ncommitter {committer} {time} +0000\n"),
            data(&format!("{}\n", message.trim())),
            format!("from {parent}\nM {mode:o} inline \"{quoted}\"\n{}\nget-mark :1\ndone\n", data(text)),
        ];
        let (reader, mut writer) = std::io::pipe().map_err(|error| SourceError::io(doing, self.path(), error))?;
        // If the script is cut off, git misses its `done` and fails.
        std::thread::spawn(move || writer.write_all(script.concat().as_bytes()));
        let _editing = EDITING.lock().unwrap_or_else(PoisonError::into_inner);
        // A killed git may have left this lock.
        let _ = std::fs::remove_file(self.path().join(format!("{SCRATCH}.lock")));
        let args = &["fast-import", "--quiet", "--force", "--done"];
        let call = GitCall { name: "fast-import", doing, git_dir: self.path(), args, env: &[], timeout: COMMIT_TIME };
        Ok(String::from_utf8_lossy(&process::run_with(&call, reader.into())?).trim().into())
    }

    /// Pushes without force.
    pub fn send(&self, url: &str, revision: &Revision, branch: &str, timeout: Duration) -> Result<(), SourceError> {
        let env: Vec<_> = self.ssh_command(timeout).iter().map(|command| ("GIT_SSH_COMMAND", *command)).collect();
        let args = &["push", "--quiet", "--", url, &format!("{revision}:refs/heads/{branch}")];
        process::run(&GitCall { name: "push", doing: "pushing", git_dir: self.path(), args, env: &env, timeout })
            .map(drop)
    }

    /// The commit as a mail for `git am`.
    pub fn patch(&self, revision: &Revision) -> Result<String, SourceError> {
        let git = self.git()?;
        let mail = git2::Email::from_commit(&self.commit(&git, revision)?, &mut git2::EmailCreateOptions::new());
        Ok(String::from_utf8_lossy(mail.map_err(|error| self.git_error("making a patch", error))?.as_slice())
            .into_owned())
    }
}
