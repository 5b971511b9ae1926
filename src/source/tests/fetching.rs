//! Tests of fetches by url, and of the watcher that notices new commits in a local repository.

use super::super::unreadable::UnreadableRepoCause;
use super::super::{SourceError, watch_local_repo};
use super::{GitFixture, git};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn a_branch_is_fetched_from_a_path_and_from_a_file_url() {
    let fixture = GitFixture::new();
    fixture.write("a.yaml", "1");
    let first_commit = fixture.commit("first");
    let repo = fixture.repo();
    let path = fixture.work_dir().to_str().unwrap().to_owned();
    let url = format!("file://{path}");
    assert_eq!(repo.fetch(&path, "main", TIMEOUT).unwrap(), first_commit);
    fixture.write("a.yaml", "2");
    let second_commit = fixture.commit("second");
    assert_eq!(repo.fetch(&url, "main", TIMEOUT).unwrap(), second_commit);
    assert_eq!(repo.read_files(&second_commit, "", Default::default()).unwrap()[0].1, b"2");
    assert_eq!(repo.main_tip().unwrap(), None);
    // If the branch goes back, the fetch returns the older commit.
    git(&fixture.work_dir(), &["reset", "--quiet", "--hard", "HEAD~1"]);
    assert_eq!(repo.fetch(&url, "main", TIMEOUT).unwrap(), first_commit);
    assert!(!repo.is_ancestor(&second_commit, &first_commit).unwrap());
    repo.protect_from_gc(&first_commit).unwrap();
    assert!(!repo.path().join("FETCH_HEAD").exists());
}

#[test]
fn a_failed_fetch_reports_its_reason() {
    let fixture = GitFixture::new();
    fixture.commit("first");
    let repo = fixture.repo();
    let path = fixture.work_dir().to_str().unwrap().to_owned();
    let error = repo.fetch(&path, "nope", TIMEOUT).unwrap_err();
    assert!(error.to_string().contains("couldn't find remote ref refs/heads/nope"), "{error}");
    let error = repo.fetch("/nonexistent/repo", "main", TIMEOUT).unwrap_err();
    assert!(error.to_string().contains("/nonexistent/repo"), "{error}");
    assert!(!error.is_refusal());
    for branch in ["", "a..b", "a b", "-x", "main:refs/heads/main", "a*"] {
        assert!(matches!(repo.fetch(&path, branch, TIMEOUT), Err(SourceError::BadBranch { .. })), "{branch}");
    }
    assert!(matches!(repo.fetch("https://u:p@localhost/x", "main", TIMEOUT), Err(SourceError::PasswordInUrl)));
    // Neither url may run its command: the first is a git option, and the second uses the transport `ext`.
    for url in ["--upload-pack=touch pwned", "ext::touch pwned"] {
        assert!(matches!(repo.fetch(url, "main", TIMEOUT), Err(SourceError::Command { .. })));
    }
    assert!(!repo.path().join("pwned").exists());
}

#[test]
fn a_fetch_that_hangs_is_killed_with_its_helpers() {
    let fixture = GitFixture::new();
    let repo = fixture.repo();
    let fake_ssh_path = fixture.path().join("ssh");
    let pids = fixture.path().join("pids");
    // This stand-in for ssh ignores SIGTERM and starts a child process.
    let script = format!(
        "#!/bin/sh\ntrap '' TERM\nsleep 300 &\necho $$ $! >{0}.new\nmv {0}.new {0}\nwait\nsleep 300\n",
        pids.display()
    );
    std::fs::write(&fake_ssh_path, script).unwrap();
    std::fs::set_permissions(&fake_ssh_path, std::fs::Permissions::from_mode(0o755)).unwrap();
    let started_at = Instant::now();
    let timeout = Duration::from_secs(2);
    let error =
        repo.fetch_with_ssh_command("ssh://host/repo.git", "main", timeout, fake_ssh_path.to_str()).unwrap_err();
    assert!(
        matches!(error, SourceError::TimedOut { command: "fetch", timeout: reported } if reported == timeout),
        "{error}"
    );
    assert!(started_at.elapsed() < Duration::from_secs(120));
    let pids = std::fs::read_to_string(pids).unwrap();
    assert_eq!(pids.split_whitespace().count(), 2);
    for pid in pids.split_whitespace() {
        assert!(is_gone(pid), "process {pid} lives on");
    }
}

/// Whether a process has ended. A zombie counts as ended, because its new parent may not have waited for it yet.
fn is_gone(pid: &str) -> bool {
    let deadline = Instant::now() + Duration::from_secs(5);
    loop {
        match std::fs::read_to_string(format!("/proc/{pid}/stat")) {
            Err(_) => return true,
            Ok(stat)
                if stat.rsplit(')').next().is_some_and(|fields_after_name| fields_after_name.starts_with(" Z")) =>
            {
                return true;
            }
            Ok(_) if Instant::now() > deadline => return false,
            Ok(_) => std::thread::yield_now(),
        }
    }
}

#[test]
fn a_commit_in_a_local_repository_is_a_hint() {
    let fixture = GitFixture::new();
    fixture.commit("first");
    let (sender, mut hints) = tokio::sync::mpsc::channel(1);
    let path = fixture.work_dir().to_str().unwrap().to_owned();
    let watcher = watch_local_repo(&path, sender.clone()).unwrap().unwrap();
    assert!(watch_local_repo("https://localhost/x.git", sender).unwrap().is_none());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let mut receives_hint = |timeout| {
        runtime.block_on(async { tokio::time::timeout(timeout, hints.recv()).await.is_ok_and(|hint| hint.is_some()) })
    };
    // A change in the working tree is no commit, so the watcher must stay silent.
    fixture.write("a.yaml", "1");
    git(&fixture.work_dir(), &["add", "--all"]);
    assert!(!receives_hint(Duration::from_millis(100)));
    fixture.commit("second");
    assert!(receives_hint(Duration::from_secs(5)));
    git(&fixture.work_dir(), &["checkout", "--quiet", "-b", "new/branch"]);
    git(&fixture.work_dir(), &["pack-refs", "--all"]);
    assert!(receives_hint(Duration::from_secs(5)));
    drop(watcher);
}

#[test]
fn the_ssh_command_in_the_settings_counts() {
    let fixture = GitFixture::new();
    let repo = fixture.repo();
    git(repo.path(), &["config", "core.sshCommand", "echo our own ssh >&2; false"]);
    let error = repo.fetch("ssh://127.0.0.1/x", "main", TIMEOUT).unwrap_err().to_string();
    assert!(error.contains("our own ssh"), "{error}");
}

#[track_caller]
fn assert_unreadable(error: SourceError, expected_cause: UnreadableRepoCause) {
    assert!(matches!(error, SourceError::Unreadable { reason, .. } if reason == expected_cause), "{error:?}");
}

#[test]
fn an_unreadable_repository_is_reported_with_its_cause() {
    let fixture = GitFixture::new();
    fixture.write("a.yaml", "1");
    let head_commit = fixture.commit("first");
    let path_of = |name: &str| fixture.path().join(name);

    let discover_repo = |name: &str| super::super::PathInWorkingTree::discover(&path_of(name));
    let fetch = |name: &str| fixture.repo().fetch(path_of(name).to_str().unwrap(), "main", TIMEOUT).unwrap_err();

    git(fixture.path(), &["init", "--quiet", "--initial-branch=main", "--object-format=sha256", "long"]);
    git(&path_of("long"), &["commit", "--quiet", "--allow-empty", "--message=first"]);
    assert_unreadable(discover_repo("long").unwrap_err(), UnreadableRepoCause::Sha256ObjectFormat);
    assert_unreadable(fetch("long"), UnreadableRepoCause::Sha256ObjectFormat);

    git(&fixture.work_dir(), &["config", "uploadpack.allowFilter", "true"]);
    let url = format!("file://{}", fixture.work_dir().display());
    git(fixture.path(), &["clone", "--quiet", "--no-checkout", "--filter=blob:none", &url, "partial"]);
    let repo = discover_repo("partial").unwrap().repo;
    assert_unreadable(
        repo.explain_partial_clone_error(repo.read_files(&head_commit, "", Default::default()).unwrap_err()),
        UnreadableRepoCause::PartialClone,
    );
    git(&path_of("partial"), &["fetch", "--quiet", "--refetch", "--no-filter"]);
    assert!(repo.read_files(&head_commit, "", Default::default()).is_ok(), "the hint does not help");
}

#[test]
fn a_working_tree_in_the_reftable_format_is_read() {
    // The git of Debian 12 cannot create one.
    let dir = tempfile::tempdir().unwrap();
    let mut options = git2::RepositoryInitOptions::new();
    let git = git2::Repository::init_opts(dir.path(), options.ref_format(git2::RefFormat::Reftable)).unwrap();
    let author = git2::Signature::new("Ada", "ada@example.org", &git2::Time::new(0, 0)).unwrap();
    let tree = git.find_tree(git.treebuilder(None).unwrap().write().unwrap()).unwrap();
    let commit = git.commit(Some("HEAD"), &author, &author, "first", &tree, &[]).unwrap();

    let repo = super::super::PathInWorkingTree::discover(dir.path()).unwrap().repo;
    assert_eq!(repo.resolve("HEAD").unwrap().to_string(), commit.to_string());
}

#[test]
fn as_root_a_repository_of_another_user_is_named_as_such() {
    let fixture = GitFixture::new();
    std::os::unix::fs::chown(fixture.work_dir(), Some(54_321), None).expect("this test needs root");
    let error = super::super::PathInWorkingTree::discover(&fixture.work_dir()).unwrap_err();
    assert_unreadable(error, UnreadableRepoCause::OwnedByOtherUser);
}
