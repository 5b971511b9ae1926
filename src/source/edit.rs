//! Makes a commit that changes one file or restores earlier files, and passes it to another repository or formats it as
//! a patch.

use super::error::SourceError;
use super::process::{self, GitCall};
use super::repo::Repo;
use hafen_model::Revision;
use std::io::Write;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The ref that points to the commit of the most recent edit. The next gc removes the commits of older edits, unless
/// another ref protects them.
const LAST_EDIT_REF: &str = "refs/hafen/edit";
/// The timeout for making the commit, for which git writes a few small objects.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(20);
static EDIT_COMMIT_LOCK: Mutex<()> = Mutex::new(());

/// Describes a commit to be made, apart from its files.
pub struct CommitHeader {
    pub parent: Revision,
    /// The author of the commit. Like `committer`, it has the form `NAME <MAIL>`, in one line.
    pub author: String,
    pub committer: String,
    /// The time of the commit, in seconds since 1970.
    pub unix_seconds: u64,
    pub message: String,
}

/// A file that a commit creates or changes.
pub struct FileEdit {
    pub path: String,
    /// Whether the edit creates the file. If true, the parent commit must have nothing at `path`. If false, it must
    /// have a file there.
    pub is_new: bool,
    pub text: String,
}

impl FileEdit {
    /// The mode that the file gets: that of the existing file, or the default for a new one.
    fn file_mode(&self, parent: &git2::Commit<'_>) -> Result<i32, git2::Error> {
        let tree = parent.tree()?;
        if self.is_new {
            check_new_manifest_path(&tree, &self.path)?;
            return Ok(git2::FileMode::Blob.into());
        }
        Ok(tree.get_path(self.path.as_ref())?.filemode())
    }
}

/// The input for git-fast-import(1) that makes a commit and prints its id.
fn fast_import_script(header: &CommitHeader, file_commands: &str) -> String {
    let CommitHeader { parent, author, committer, unix_seconds, message } = header;
    [
        format!("commit {LAST_EDIT_REF}\nmark :1\n"),
        format!("author {author} {unix_seconds} +0000\ncommitter {committer} {unix_seconds} +0000\n"),
        fast_import_data_command(&format!("{}\n", message.trim())),
        format!("from {parent}\n{file_commands}\nget-mark :1\ndone\n"),
    ]
    .concat()
}

/// A path as git-fast-import(1) reads it, whichever characters it has.
fn quote_path(path: &str) -> String {
    let escaped_path: String = path.bytes().map(|byte| format!("\\{byte:03o}")).collect();
    format!("\"{escaped_path}\"")
}

/// The `data` command of git-fast-import(1) for this text.
fn fast_import_data_command(text: &str) -> String {
    format!("data {}\n{text}\n", text.len())
}

/// Checks that a new manifest can be created at `path`. Fails if hafen would not read a file of that name, or if the
/// path is taken.
fn check_new_manifest_path(tree: &git2::Tree<'_>, path: &str) -> Result<(), git2::Error> {
    let has_valid_names =
        path.split('/').all(|name| !name.is_empty() && !name.starts_with('.') && !name.contains(char::is_control));
    if !has_valid_names || !hafen_model::git::files::is_manifest(path.as_bytes()) {
        return Err(git2::Error::from_str(&format!("`{path}` is not a valid manifest file name")));
    }
    let is_below_file = std::path::Path::new(path)
        .ancestors()
        .any(|ancestor| tree.get_path(ancestor).is_ok_and(|entry| entry.kind() != Some(git2::ObjectType::Tree)));
    if tree.get_path(path.as_ref()).is_ok() || is_below_file {
        return Err(git2::Error::from_str(&format!("`{path}` already exists in git")));
    }
    Ok(())
}

impl Repo {
    /// Makes the commit for an edit, and returns its revision. `main` does not move.
    pub fn commit_edit(&self, header: &CommitHeader, edit: &FileEdit) -> Result<Revision, SourceError> {
        let operation = "committing an edit";
        let git = self.open_libgit2()?;
        let parent = self.find_commit(&git, &header.parent)?;
        let mode = edit.file_mode(&parent).map_err(|error| self.git_error(operation, error))?;
        let file_command =
            format!("M {mode:o} inline {}\n{}", quote_path(&edit.path), fast_import_data_command(&edit.text));
        self.run_fast_import(operation, fast_import_script(header, &file_command))
    }

    /// Makes a commit in which these files are as in `source`, and returns its revision. A file that `source` lacks is
    /// deleted. `main` does not move.
    pub fn commit_restored_files(
        &self,
        header: &CommitHeader,
        source: &Revision,
        paths: &[String],
    ) -> Result<Revision, SourceError> {
        let operation = "committing a revert";
        let git = self.open_libgit2()?;
        let tree = self.find_commit(&git, source)?.tree().map_err(|error| self.git_error(operation, error))?;
        // All deletions come first, because a file may take the place of a directory, or the reverse.
        let mut file_commands: String = paths.iter().map(|path| format!("D {}\n", quote_path(path))).collect();
        for path in paths {
            match tree.get_path(path.as_ref()) {
                Ok(entry) if entry.kind() == Some(git2::ObjectType::Tree) => {}
                Ok(entry) => {
                    file_commands += &format!("M {:o} {} {}\n", entry.filemode(), entry.id(), quote_path(path))
                }
                Err(error) if error.code() == git2::ErrorCode::NotFound => {}
                Err(error) => return Err(self.git_error(operation, error)),
            }
        }
        self.run_fast_import(operation, fast_import_script(header, &file_commands))
    }

    /// How many commits `tip` has that `base` lacks.
    pub fn count_commits_since(&self, base: &Revision, tip: &Revision) -> Result<usize, SourceError> {
        let git = self.open_libgit2()?;
        let counts = git.graph_ahead_behind(self.find_commit(&git, tip)?.id(), self.find_commit(&git, base)?.id());
        Ok(counts.map_err(|error| self.git_error("counting commits", error))?.0)
    }

    /// The newest commits that `tip` has and `base` lacks.
    pub fn commits_since(&self, base: &Revision, tip: &Revision, limit: usize) -> Result<Vec<String>, SourceError> {
        let git = self.open_libgit2()?;
        let to_error = |error| self.git_error("listing commits", error);
        let mut walk = git.revwalk().map_err(to_error)?;
        walk.push_range(&format!("{base}..{tip}")).map_err(to_error)?;
        walk.take(limit).map(|id| Ok(id.map_err(to_error)?.to_string())).collect()
    }

    fn run_fast_import(&self, operation: &'static str, script: String) -> Result<Revision, SourceError> {
        let (reader, mut writer) = std::io::pipe().map_err(|error| SourceError::io(operation, self.path(), error))?;
        // A write error needs no handling: git fails if the script ends without `done`.
        std::thread::spawn(move || writer.write_all(script.as_bytes()));
        let _guard = EDIT_COMMIT_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        // Remove the ref's lock file, which a killed git may have left.
        let _ = std::fs::remove_file(self.path().join(format!("{LAST_EDIT_REF}.lock")));
        let args = &["fast-import", "--quiet", "--force", "--done"];
        let git_call =
            GitCall { name: "fast-import", operation, git_dir: self.path(), args, env: &[], timeout: COMMIT_TIMEOUT };
        Ok(String::from_utf8_lossy(&process::run_with_stdin(&git_call, reader.into())?).trim().into())
    }

    /// Pushes a revision to a branch of another repository, without force.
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

    /// Formats a commit as a patch mail, which `git am` can apply.
    pub fn format_patch(&self, revision: &Revision) -> Result<String, SourceError> {
        let git = self.open_libgit2()?;
        let commit = self.find_commit(&git, revision)?;
        let format_mail = |is_binary: bool| {
            let mut options = git2::EmailCreateOptions::new();
            options.diff_options().show_binary(true).force_binary(is_binary);
            git2::Email::from_commit(&commit, &mut options).map_err(|error| self.git_error("making a patch", error))
        };
        if let Ok(text) = std::str::from_utf8(format_mail(false)?.as_slice()) {
            return Ok(text.to_owned());
        }
        // A binary patch is ASCII, so it carries files in other encodings than UTF-8 unchanged.
        Ok(String::from_utf8_lossy(format_mail(true)?.as_slice()).into_owned())
    }
}
