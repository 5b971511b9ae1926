//! Reads the working tree for `hafen diff` and `hafen plan`, as nearly as `git commit -a && git push` would send it.

use super::git_remote::{run_git, untracked_paths};
use super::manifest_dir::{self, containing_dir, relative_to_cwd};
use crate::error::CliError;
use crate::print::term;
use hafen_api::report::text::join_names;
use hafen_api::types::{CheckRequest, FileText};
use hafen_manifest::SourceFile;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub struct WorkingTree {
    pub path: PathBuf,
    pub files: Vec<SourceFile>,
    /// Whether the files are in a repository that has a remote for a cluster.
    is_pushed_from: bool,
}

impl WorkingTree {
    /// In a subdirectory of the manifests, `.` means all of them.
    pub fn read(path: &Path) -> Result<Self, CliError> {
        let enclosing_dir = if path == Path::new(".") { manifest_dir::enclosing_manifest_dir(path) } else { None };
        let path = enclosing_dir.unwrap_or_else(|| path.to_owned());
        let files = manifest_dir::read_with_cwd_relative_paths(&path).map_err(CliError::result_unknown)?;
        let mut tree = Self { path, files, is_pushed_from: false };
        tree.is_pushed_from = !crate::remote::cluster_remotes(&tree.dir()).is_empty();
        if tree.is_pushed_from {
            tree.warn_of_untracked_files();
        }
        Ok(tree)
    }

    pub fn to_request(&self) -> Result<CheckRequest, CliError> {
        let mut files = Vec::new();
        for file in &self.files {
            let Some(text) = file.text() else {
                return Err(CliError::result_unknown(format!("`{}` is not a text file", file.path))
                    .hint(format!("`hafen validate {}` shows the position", self.path.display())));
            };
            files.push(FileText { path: file.path.clone(), text });
        }
        Ok(CheckRequest { files })
    }

    /// Whether `HEAD` is known not to build on a commit. A shallow clone cannot tell.
    pub fn lacks_commit(&self, revision: &str) -> bool {
        self.is_pushed_from
            && run_git(&self.dir(), &["merge-base", "--is-ancestor", "--end-of-options", revision, "HEAD"]).is_err()
            && run_git(&self.dir(), &["rev-parse", "--is-shallow-repository"])
                .is_ok_and(|answer| answer.trim() == "false")
    }

    fn warn_of_untracked_files(&self) {
        let untracked: BTreeSet<String> =
            untracked_paths(&self.dir(), &[]).iter().map(|name| relative_to_cwd(&self.path, name)).collect();
        let names: Vec<&str> =
            self.files.iter().map(|file| file.path.as_str()).filter(|name| untracked.contains(*name)).collect();
        if !names.is_empty() {
            term::print_warning(&format!("git does not track {}; run `git add` before you commit", join_names(&names)));
        }
    }

    fn dir(&self) -> PathBuf {
        Path::new(".").join(containing_dir(&self.path))
    }
}
