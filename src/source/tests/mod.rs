//! Tests against the installed git: repositories in temporary directories, real pushes, fetches and gc.

mod disk;
mod editing;
mod fetching;
mod packs;
mod pushing;
mod reading;
mod signing;

use super::Repo;
use hafen_model::Revision;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use tempfile::TempDir;

/// A directory with a node's repository (`repo.git`) and a clone of an administrator (`work`).
struct GitFixture {
    directory: TempDir,
}

impl GitFixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let fixture = Self { directory };
        git(fixture.path(), &["init", "--quiet", "--initial-branch=main", "work"]);
        fixture
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn work_dir(&self) -> PathBuf {
        self.path().join("work")
    }

    fn repo(&self) -> Repo {
        self.repo_named("repo.git")
    }

    /// Creates a repository whose hooks refuse every push.
    fn repo_named(&self, name: &str) -> Repo {
        Repo::open_or_init(&self.path().join(name), Path::new("/bin/false"), Path::new("/nonexistent")).unwrap()
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.work_dir().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }

    /// Commits all changes in the clone.
    fn commit(&self, message: &str) -> Revision {
        git(&self.work_dir(), &["add", "--all"]);
        git(&self.work_dir(), &["commit", "--quiet", "--allow-empty", "--message", message]);
        self.head()
    }

    fn head(&self) -> Revision {
        Revision::new(git(&self.work_dir(), &["rev-parse", "HEAD"]).trim())
    }

    /// Copies a revision from the clone into a repository and keeps it there.
    fn copy_revision(&self, repo: &Repo, revision: &Revision) {
        let pack = self.clone_as_repo().pack(revision, &[]).unwrap();
        repo.install_pack(&pack, revision).unwrap();
    }

    fn clone_as_repo(&self) -> Repo {
        Repo::open(&self.work_dir().join(".git")).unwrap()
    }
}

fn isolated_command(program: &str, directory: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("GIT_")) {
        command.env_remove(name);
    }
    command
        .current_dir(directory)
        .env("GIT_CONFIG_GLOBAL", "/dev/null")
        .env("GIT_CONFIG_SYSTEM", "/dev/null")
        .env("LC_ALL", "C");
    for role in ["AUTHOR", "COMMITTER"] {
        command.env(format!("GIT_{role}_NAME"), "Ada Admin").env(format!("GIT_{role}_EMAIL"), "ada@example.org");
    }
    command
}

fn git(directory: &Path, args: &[&str]) -> String {
    let output = isolated_command("git", directory).args(args).output().unwrap();
    assert!(output.status.success(), "git {args:?}: {}", combined_output(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn combined_output(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}
