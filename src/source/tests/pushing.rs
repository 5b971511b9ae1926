//! Tests of pushes with the real git into a repository whose hooks call this test program instead of hafen.
//!
//! They verify the behaviour of git as well as that of hafen, with every git that is installed.

use super::super::receive::{self, PushOptions, RefUpdateResult};
use super::super::{ManifestReadLimits, Repo};
use super::{GitFixture, combined_output, git};
use hafen_model::Revision;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Names the hook that this process replaces. The script that the hooks call sets it.
const HOOK_ENV: &str = "HAFEN_TEST_HOOK";
/// Makes `proc-receive` refuse the push, with this reason.
const REFUSE_ENV: &str = "HAFEN_TEST_REFUSE";

/// The directories of the installed gits. `git push` and `git receive-pack` come from the same directory.
fn installed_git_dirs() -> Vec<PathBuf> {
    let all = ["/usr/local/bin", "/usr/bin"].map(PathBuf::from);
    let installed: Vec<_> = all.into_iter().filter(|directory| directory.join("git").exists()).collect();
    assert!(!installed.is_empty());
    installed
}

struct PushOutcome {
    succeeded: bool,
    /// The output on the pusher's terminal.
    terminal: String,
}

struct Pusher<'a> {
    world: &'a GitFixture,
    repo: Repo,
    git: &'a Path,
}

impl<'a> Pusher<'a> {
    fn new(world: &'a GitFixture, git: &'a Path) -> Self {
        // libtest prints to stdout, but stdout belongs to the protocol. So the script discards the output of libtest
        // and passes the real stdout as file descriptor 3.
        let script = format!(
            "#!/bin/sh\nexec 3>&1 >/dev/null\n[ \"$1\" = hook ] && [ \"$3\" = --socket ] || exit 9\n\
             {HOOK_ENV}=\"$2\" exec '{}' --exact tests::pushing::stand_in_for_hafen --ignored --nocapture\n",
            std::env::current_exe().unwrap().display()
        );
        let binary = world.path().join("hafen stand-in");
        std::fs::write(&binary, script).unwrap();
        std::fs::set_permissions(&binary, std::fs::Permissions::from_mode(0o755)).unwrap();
        let path = world.path().join(format!("repo{}.git", git.display().to_string().replace('/', "-")));
        let repo = Repo::open_or_init(&path, &binary, Path::new("/run/hafen.sock")).unwrap();
        Self { world, repo, git }
    }

    fn push(&self, args: &[&str]) -> PushOutcome {
        self.push_with(args, &[])
    }

    fn push_with(&self, args: &[&str], env: &[(&str, &str)]) -> PushOutcome {
        let mut command = super::isolated_command(self.git.join("git").to_str().unwrap(), &self.world.work_dir());
        let output = command
            .env("PATH", format!("{}:/usr/bin:/bin", self.git.display()))
            .envs(env.iter().copied())
            .args(["push", "--no-progress"])
            .args(&args[..args.len() - 1])
            .arg(self.repo.path())
            .arg(args[args.len() - 1])
            .output()
            .unwrap();
        PushOutcome { succeeded: output.status.success(), terminal: combined_output(&output) }
    }
}

/// Not a test: the program that the hooks run.
#[test]
#[ignore = "run by git through the hooks"]
fn stand_in_for_hafen() {
    let result = match std::env::var(HOOK_ENV).as_deref() {
        Ok("pre-receive") => pre_receive(),
        Ok("proc-receive") => proc_receive(),
        other => panic!("{other:?}"),
    };
    if let Err(error) = result {
        eprintln!("refused: {error}");
        std::process::exit(1);
    }
    // Exit here, so that the final output of libtest does not reach git.
    std::process::exit(0);
}

fn pre_receive() -> Result<(), Box<dyn std::error::Error>> {
    let updates = receive::parse_ref_updates(std::io::stdin().lock())?;
    let (_, new) = receive::validate_ref_updates(&updates)?;
    let options = PushOptions::from_env()?;
    let repo = Repo::open_in_hook()?;
    let files = repo.read_files(new, "", ManifestReadLimits::default())?;
    let plain = Repo::open(Path::new("."))?;
    let daemon = Repo::open(&std::env::current_dir()?)?.with_quarantine(repo.quarantine().unwrap());
    eprintln!("pre-receive: {} files, visible outside quarantine: {}", files.len(), plain.has_commit(new)?);
    eprintln!("read by a daemon: {}", daemon.read_files(new, "", ManifestReadLimits::default())? == files);
    eprintln!("\n  indented, after an empty line");
    if options.dry_run {
        return Err("dry run".into());
    }
    Ok(())
}

fn proc_receive() -> Result<(), Box<dyn std::error::Error>> {
    let mut output = std::fs::OpenOptions::new().write(true).open("/proc/self/fd/3")?;
    let request = receive::read_request(&mut std::io::stdin().lock(), &mut output)?;
    let options = PushOptions::parse(request.options.iter().map(String::as_str))?;
    let (update, new) = receive::validate_ref_updates(&request.updates)?;
    let repo = Repo::open_in_hook()?;
    let quarantined = repo.quarantine().is_some() || std::env::var_os("GIT_QUARANTINE_PATH").is_some();
    eprintln!("proc-receive: here: {}, quarantine: {quarantined}", repo.has_commit(new)?);
    let is_rewind = match &update.old {
        Some(old) => !repo.is_ancestor(old, new)?,
        None => false,
    };
    let name = update.name.clone();
    let report = if let Ok(reason) = std::env::var(REFUSE_ENV) {
        RefUpdateResult::Refused { name, reason }
    } else if is_rewind && !options.allow_rewind {
        RefUpdateResult::Refused { name, reason: "not built on the current revision; add -o allow-rewind".into() }
    } else if std::env::var_os("HAFEN_TEST_LIE").is_some() {
        RefUpdateResult::Accepted { name }
    } else {
        repo.protect_from_gc(new)?;
        repo.set_main_branch(new)?;
        RefUpdateResult::Accepted { name }
    };
    receive::write_report(&mut output, &[report])?;
    output.flush()?;
    Ok(())
}

#[test]
fn a_push_is_read_in_quarantine_accepted_after_it_and_moved_by_us() {
    let world = GitFixture::new();
    for git in &installed_git_dirs() {
        let pusher = Pusher::new(&world, git);
        world.write("a.yaml", "1");
        let first = world.commit("first");
        let outcome = pusher.push(&["main"]);
        assert!(outcome.succeeded, "{}", outcome.terminal);
        for line in [
            "remote: pre-receive: 1 files, visible outside quarantine: false",
            "remote: read by a daemon: true",
            "remote: proc-receive: here: true, quarantine: false",
            "* [new branch]      main -> main",
        ] {
            assert!(outcome.terminal.contains(line), "no `{line}` in:\n{}", outcome.terminal);
        }
        // The terminal shows every line separately, including empty and indented ones.
        let lines: Vec<_> = outcome.terminal.lines().map(str::trim_end).collect();
        let empty = lines.iter().position(|line| *line == "remote:").unwrap();
        assert_eq!(lines[empty + 1], "remote:   indented, after an empty line");
        assert_eq!(pusher.repo.main_tip().unwrap(), Some(first.clone()));
        assert_eq!(pusher.repo.protected_revisions().unwrap(), [first]);
    }
}

#[test]
fn git_trusts_the_hook_and_does_not_move_the_ref_itself() {
    let world = GitFixture::new();
    for git in &installed_git_dirs() {
        let pusher = Pusher::new(&world, git);
        world.commit("first");
        let outcome = pusher.push_with(&["main"], &[("HAFEN_TEST_LIE", "1")]);
        assert!(outcome.succeeded && outcome.terminal.contains("[new branch]"), "{}", outcome.terminal);
        assert_eq!(pusher.repo.main_tip().unwrap(), None);
    }
}

#[test]
fn a_refusal_is_shown_with_its_reason_and_changes_nothing() {
    let world = GitFixture::new();
    for git in &installed_git_dirs() {
        let pusher = Pusher::new(&world, git);
        let first = world.commit("first");
        assert!(pusher.push(&["main"]).succeeded);
        world.commit("second");
        let outcome = pusher.push_with(&["main"], &[(REFUSE_ENV, "UNKNOWN, run\nhafen status")]);
        assert!(!outcome.succeeded);
        let line = "! [remote rejected] main -> main (UNKNOWN, run hafen status)";
        assert!(outcome.terminal.contains(line), "{}", outcome.terminal);
        assert_eq!(pusher.repo.main_tip().unwrap(), Some(first));
    }
}

#[test]
fn what_pre_receive_refuses_leaves_no_objects() {
    let world = GitFixture::new();
    for git in &installed_git_dirs() {
        let pusher = Pusher::new(&world, git);
        let head = world.commit("first");
        for (args, reason) in [
            (&["main:test"][..], "only the branch `main` is accepted, not `test`"),
            (&["main:refs/tags/v1"], "not the tag `v1`"),
            (&["--push-option=dry-run", "main"], "dry run"),
            (&["--push-option=allow-rewnd", "main"], "did you mean `allow-rewind`?"),
        ] {
            let outcome = pusher.push(args);
            assert!(!outcome.succeeded);
            assert!(outcome.terminal.contains("remote: refused: "), "{}", outcome.terminal);
            assert!(outcome.terminal.contains(reason), "{}", outcome.terminal);
            assert!(outcome.terminal.contains("(pre-receive hook declined)"), "{}", outcome.terminal);
            assert!(!pusher.repo.has_commit(&head).unwrap());
        }
        assert!(pusher.push(&["main"]).succeeded);
        let outcome = pusher.push(&[":main"]);
        assert!(!outcome.succeeded && outcome.terminal.contains("`main` cannot be deleted"), "{}", outcome.terminal);
        let outcome = pusher.push(&["main:refs/hafen/kept/x"]);
        assert!(!outcome.succeeded, "{}", outcome.terminal);
        assert_eq!(pusher.repo.main_tip().unwrap(), Some(head));
    }
}

#[test]
fn going_back_needs_force_and_the_option() {
    let world = GitFixture::new();
    for directory in &installed_git_dirs() {
        let pusher = Pusher::new(&world, directory);
        let first = world.commit("first");
        let second = world.commit("second");
        assert!(pusher.push(&["main"]).succeeded);
        git(&world.work_dir(), &["reset", "--quiet", "--hard", first.as_str()]);
        let outcome = pusher.push(&["main"]);
        assert!(!outcome.succeeded && outcome.terminal.contains("non-fast-forward"), "{}", outcome.terminal);
        let outcome = pusher.push(&["--force", "main"]);
        assert!(!outcome.succeeded && outcome.terminal.contains("add -o allow-rewind)"), "{}", outcome.terminal);
        assert_eq!(pusher.repo.main_tip().unwrap(), Some(second));
        let outcome = pusher.push(&["--force", "-oallow-rewind", "main"]);
        assert!(outcome.succeeded && outcome.terminal.contains("(forced update)"), "{}", outcome.terminal);
        assert_eq!(pusher.repo.main_tip().unwrap(), Some(first));
    }
}

#[test]
fn a_missing_binary_is_reported_to_the_pusher() {
    let world = GitFixture::new();
    let pusher = Pusher::new(&world, Path::new("/usr/bin"));
    std::fs::remove_file(world.path().join("hafen stand-in")).unwrap();
    world.commit("first");
    let outcome = pusher.push(&["main"]);
    assert!(
        !outcome.succeeded && outcome.terminal.contains("hafen stand-in is missing: push refused"),
        "{}",
        outcome.terminal
    );
}

/// Prints the measured times. The limits are generous, for a debug build on a busy machine.
#[test]
fn three_hundred_files_take_little_of_our_time() {
    let world = GitFixture::new();
    for number in 0..300 {
        let content =
            format!("apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: {{ name: r{number} }}\n").repeat(5);
        world.write(&format!("d{}/{number}.yaml", number % 10), content);
    }
    let revision: Revision = world.commit("300 files");
    let repo = world.repo();
    let pack = world.clone_as_repo().pack(&revision, &[]).unwrap();
    let mut total = Duration::ZERO;
    let mut step = |label: &str, action: &mut dyn FnMut()| {
        let start = Instant::now();
        action();
        eprintln!("{label}: {:?}", start.elapsed());
        total += start.elapsed();
    };
    step("install on a peer, with git's index-pack", &mut || repo.install_pack(&pack, &revision).unwrap());
    step("read", &mut || assert_eq!(repo.read_files(&revision, "", ManifestReadLimits::default()).unwrap().len(), 300));
    step("pack", &mut || assert!(!repo.pack(&revision, &[]).unwrap().is_empty()));
    step("keep", &mut || repo.protect_from_gc(&revision).unwrap());
    step("set main", &mut || repo.set_main_branch(&revision).unwrap());
    assert!(total < Duration::from_millis(500), "{total:?}");
}

#[test]
fn the_settings_of_a_person_do_not_break_a_push() {
    let world = GitFixture::new();
    let settings = world.path().join("gitconfig");
    std::fs::write(&settings, "[core]\nhooksPath = /nonexistent\n[push]\nfollowTags = true\n").unwrap();
    let head = world.commit("first");
    super::git(&world.work_dir(), &["tag", "--message=one", "v1"]);
    for git in &installed_git_dirs() {
        let pusher = Pusher::new(&world, git);
        let outcome = pusher.push_with(&["main"], &[("GIT_CONFIG_GLOBAL", settings.to_str().unwrap())]);
        assert!(outcome.succeeded && outcome.terminal.contains("[new tag]"), "{}", outcome.terminal);
        assert_eq!(pusher.repo.protected_revisions().unwrap(), std::slice::from_ref(&head), "the hooks did not run");
    }
}
