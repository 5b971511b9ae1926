//! Makes a commit that changes one file, and hands it on: to another repository, or as a patch.

use super::error::SourceError;
use super::process::{self, GitCall};
use super::repo::Repo;
use crate::model::Revision;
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
    /// A file of the parent.
    pub path: String,
    pub text: String,
    /// Both are `NAME <MAIL>`, in one line.
    pub author: String,
    pub committer: String,
    /// Seconds since 1970.
    pub time: u64,
    pub message: String,
}

impl Repo {
    /// `main` does not move.
    pub fn commit_edit(
        &self,
        Edit { parent, path, text, author, committer, time, message }: &Edit,
    ) -> Result<Revision, SourceError> {
        let (git, doing) = (self.git()?, "committing an edit");
        let entry = self.commit(&git, parent)?.tree().and_then(|tree| tree.get_path(path.as_ref()));
        let mode = entry.map_err(|error| self.git_error(doing, error))?.filemode();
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
