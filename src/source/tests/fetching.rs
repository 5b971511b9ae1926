//! Tests of fetches by url, and of hints about local commits.

use super::super::{SourceError, watch_local_repo};
use super::{GitFixture, git};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn a_branch_is_fetched_from_a_path_and_from_a_file_url() {
    let world = GitFixture::new();
    world.write("a.yaml", "1");
    let first = world.commit("first");
    let repo = world.repo();
    let path = world.work_dir().to_str().unwrap().to_owned();
    let url = format!("file://{path}");
    assert_eq!(repo.fetch(&path, "main", TIMEOUT).unwrap(), first);
    world.write("a.yaml", "2");
    let second = world.commit("second");
    assert_eq!(repo.fetch(&url, "main", TIMEOUT).unwrap(), second);
    assert_eq!(repo.read_files(&second, "", Default::default()).unwrap()[0].1, b"2");
    assert_eq!(repo.main_tip().unwrap(), None);
    // If the branch goes back, the fetch returns the older commit.
    git(&world.work_dir(), &["reset", "--quiet", "--hard", "HEAD~1"]);
    assert_eq!(repo.fetch(&url, "main", TIMEOUT).unwrap(), first);
    assert!(!repo.is_ancestor(&second, &first).unwrap());
    repo.protect_from_gc(&first).unwrap();
    assert!(!repo.path().join("FETCH_HEAD").exists());
}

#[test]
fn a_failed_fetch_reports_its_reason() {
    let world = GitFixture::new();
    world.commit("first");
    let repo = world.repo();
    let path = world.work_dir().to_str().unwrap().to_owned();
    let error = repo.fetch(&path, "nope", TIMEOUT).unwrap_err();
    assert!(error.to_string().contains("couldn't find remote ref refs/heads/nope"), "{error}");
    let error = repo.fetch("/nonexistent/repo", "main", TIMEOUT).unwrap_err();
    assert!(error.to_string().contains("/nonexistent/repo"), "{error}");
    assert!(!error.is_refusal());
    for branch in ["", "a..b", "a b", "-x", "main:refs/heads/main", "a*"] {
        assert!(matches!(repo.fetch(&path, branch, TIMEOUT), Err(SourceError::BadBranch { .. })), "{branch}");
    }
    assert!(matches!(repo.fetch("https://u:p@localhost/x", "main", TIMEOUT), Err(SourceError::PasswordInUrl)));
    // The first is an option in place of a url, the second a transport that runs commands.
    for url in ["--upload-pack=touch pwned", "ext::touch pwned"] {
        assert!(matches!(repo.fetch(url, "main", TIMEOUT), Err(SourceError::Command { .. })));
    }
    assert!(!repo.path().join("pwned").exists());
}

#[test]
fn a_fetch_that_hangs_is_killed_with_its_helpers() {
    let world = GitFixture::new();
    let repo = world.repo();
    let ssh = world.path().join("ssh");
    let pids = world.path().join("pids");
    // This process ignores SIGTERM and has a child process.
    let script = format!(
        "#!/bin/sh\ntrap '' TERM\nsleep 300 &\necho $$ $! >{0}.new\nmv {0}.new {0}\nwait\nsleep 300\n",
        pids.display()
    );
    std::fs::write(&ssh, script).unwrap();
    std::fs::set_permissions(&ssh, std::fs::Permissions::from_mode(0o755)).unwrap();
    let start = Instant::now();
    let timeout = Duration::from_secs(2);
    let error = repo.fetch_with_ssh_command("ssh://host/repo.git", "main", timeout, ssh.to_str()).unwrap_err();
    assert!(matches!(error, SourceError::TimedOut { command: "fetch", after } if after == timeout), "{error}");
    assert!(start.elapsed() < Duration::from_secs(10));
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
            Ok(stat) if stat.rsplit(')').next().is_some_and(|rest| rest.starts_with(" Z")) => return true,
            Ok(_) if Instant::now() > deadline => return false,
            Ok(_) => std::thread::yield_now(),
        }
    }
}

#[test]
fn a_commit_in_a_local_repository_is_a_hint() {
    let world = GitFixture::new();
    world.commit("first");
    let (sender, mut hints) = tokio::sync::mpsc::channel(1);
    let path = world.work_dir().to_str().unwrap().to_owned();
    let watch = watch_local_repo(&path, sender.clone()).unwrap().unwrap();
    assert!(watch_local_repo("https://localhost/x.git", sender).unwrap().is_none());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let mut receives_hint = |within| {
        runtime.block_on(async { tokio::time::timeout(within, hints.recv()).await.is_ok_and(|hint| hint.is_some()) })
    };
    // A change in the working tree gives no hint.
    world.write("a.yaml", "1");
    git(&world.work_dir(), &["add", "--all"]);
    assert!(!receives_hint(Duration::from_millis(100)));
    world.commit("second");
    assert!(receives_hint(Duration::from_secs(5)));
    git(&world.work_dir(), &["checkout", "--quiet", "-b", "new/branch"]);
    git(&world.work_dir(), &["pack-refs", "--all"]);
    assert!(receives_hint(Duration::from_secs(5)));
    drop(watch);
}

#[test]
fn the_ssh_command_in_the_settings_counts() {
    let world = GitFixture::new();
    let repo = world.repo();
    git(repo.path(), &["config", "core.sshCommand", "echo our own ssh >&2; false"]);
    let error = repo.fetch("ssh://127.0.0.1/x", "main", TIMEOUT).unwrap_err().to_string();
    assert!(error.contains("our own ssh"), "{error}");
}

#[test]
fn an_unreadable_repository_is_reported_with_its_cause() {
    let world = GitFixture::new();
    world.write("a.yaml", "1");
    let head = world.commit("first");
    let path_of = |name: &str| world.path().join(name);
    let assert_mentions =
        |error: SourceError, expected: &str| assert!(error.to_string().contains(expected), "{error:?}");
    let open = |name: &str| super::super::PathInWorkingTree::discover(&path_of(name));
    let fetch = |name: &str| world.repo().fetch(path_of(name).to_str().unwrap(), "main", TIMEOUT).unwrap_err();

    git(world.path(), &["init", "--quiet", "--initial-branch=main", "--object-format=sha256", "long"]);
    git(&path_of("long"), &["commit", "--quiet", "--allow-empty", "--message=first"]);
    assert_mentions(open("long").unwrap_err(), "SHA-256");
    assert_mentions(fetch("long"), "SHA-256");

    git(&world.work_dir(), &["config", "uploadpack.allowFilter", "true"]);
    let url = format!("file://{}", world.work_dir().display());
    git(world.path(), &["clone", "--quiet", "--no-checkout", "--filter=blob:none", &url, "partial"]);
    let repo = open("partial").unwrap().repo;
    assert_mentions(
        repo.explain_partial_clone_error(repo.read_files(&head, "", Default::default()).unwrap_err()),
        "partial clone",
    );
    git(&path_of("partial"), &["fetch", "--quiet", "--refetch", "--no-filter"]);
    assert!(repo.read_files(&head, "", Default::default()).is_ok(), "the hint does not help");

    git(&path_of("partial"), &["config", "extensions.refStorage", "reftable"]);
    assert_mentions(open("partial").unwrap_err(), "reftable");
}

#[test]
fn as_root_a_repository_of_another_user_is_named_as_such() {
    let world = GitFixture::new();
    std::os::unix::fs::chown(world.work_dir(), Some(54_321), None).expect("this test needs root");
    let error = super::super::PathInWorkingTree::discover(&world.work_dir()).unwrap_err();
    assert!(error.to_string().contains("another user"), "{error:?}");
}
