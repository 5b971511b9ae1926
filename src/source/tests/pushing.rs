//! Tests of pushes with the real git into a repository whose hooks call this test program instead of hafen.
//!
//! They verify the behaviour of git as well as that of hafen, with every git that is installed.

use super::super::receive::{self, PushOptions, RefUpdateResult};
use super::super::{ManifestReadLimits, Repo};
use super::{GitFixture, combined_output, git};
use expect_test::expect;
use hafen_model::Revision;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The environment variable that tells this test program which git hook it runs as.
const HOOK_ENV: &str = "HAFEN_TEST_HOOK";
/// The environment variable that makes `proc-receive` refuse the push. Its value is the reason.
const REFUSE_ENV: &str = "HAFEN_TEST_REFUSE";

/// The directories of the installed gits. `git push` and `git receive-pack` come from the same directory.
fn installed_git_dirs() -> Vec<PathBuf> {
    let candidate_dirs = ["/usr/local/bin", "/usr/bin"].map(PathBuf::from);
    let dirs_with_git: Vec<_> = candidate_dirs.into_iter().filter(|directory| directory.join("git").exists()).collect();
    assert!(!dirs_with_git.is_empty());
    dirs_with_git
}

struct PushResult {
    has_succeeded: bool,
    /// The output on the pusher's terminal.
    terminal_output: String,
}

struct Pusher<'a> {
    fixture: &'a GitFixture,
    repo: Repo,
    git_bin_dir: &'a Path,
}

impl<'a> Pusher<'a> {
    fn new(fixture: &'a GitFixture, git_bin_dir: &'a Path) -> Self {
        // libtest prints to stdout, but stdout belongs to the protocol. The script therefore discards the output of
        // libtest and passes the real stdout as file descriptor 3.
        let script = format!(
            "#!/bin/sh\nexec 3>&1 >/dev/null\n[ \"$1\" = hook ] && [ \"$3\" = --socket ] || exit 9\n\
             {HOOK_ENV}=\"$2\" exec '{}' --exact tests::pushing::stand_in_for_hafen --ignored --nocapture\n",
            std::env::current_exe().unwrap().display()
        );
        let binary = fixture.path().join("hafen stand-in");
        std::fs::write(&binary, script).unwrap();
        std::fs::set_permissions(&binary, std::fs::Permissions::from_mode(0o755)).unwrap();
        let path = fixture.path().join(format!("repo{}.git", git_bin_dir.display().to_string().replace('/', "-")));
        let repo = Repo::open_or_init(&path, &binary, Path::new("/run/hafen.sock")).unwrap();
        Self { fixture, repo, git_bin_dir }
    }

    fn push(&self, args: &[&str]) -> PushResult {
        self.push_with(args, &[])
    }

    fn push_with(&self, args: &[&str], env: &[(&str, &str)]) -> PushResult {
        let mut command =
            super::isolated_command(self.git_bin_dir.join("git").to_str().unwrap(), &self.fixture.work_dir());
        let output = command
            .env("PATH", format!("{}:/usr/bin:/bin", self.git_bin_dir.display()))
            .envs(env.iter().copied())
            .args(["push", "--no-progress"])
            .args(&args[..args.len() - 1])
            .arg(self.repo.path())
            .arg(args[args.len() - 1])
            .output()
            .unwrap();
        PushResult { has_succeeded: output.status.success(), terminal_output: combined_output(&output) }
    }
}

/// This is not a test. The git hooks run it in place of the hafen program.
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
    let (_, new_revision) = receive::validate_ref_updates(&updates)?;
    let options = PushOptions::from_env()?;
    let repo = Repo::open_in_hook()?;
    let files = repo.read_files(new_revision, "", ManifestReadLimits::default())?;
    let repo_without_quarantine = Repo::open(Path::new("."))?;
    let repo_of_daemon = Repo::open(&std::env::current_dir()?)?.with_quarantine(repo.quarantine().unwrap());
    eprintln!(
        "pre-receive: {} files, visible outside quarantine: {}",
        files.len(),
        repo_without_quarantine.has_commit(new_revision)?
    );
    eprintln!(
        "read by a daemon: {}",
        repo_of_daemon.read_files(new_revision, "", ManifestReadLimits::default())? == files
    );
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
    let (update, new_revision) = receive::validate_ref_updates(&request.updates)?;
    let repo = Repo::open_in_hook()?;
    let is_quarantined = repo.quarantine().is_some() || std::env::var_os("GIT_QUARANTINE_PATH").is_some();
    eprintln!("proc-receive: here: {}, quarantine: {is_quarantined}", repo.has_commit(new_revision)?);
    let is_rewind = match &update.old {
        Some(old) => !repo.is_ancestor(old, new_revision)?,
        None => false,
    };
    let name = update.name.clone();
    let report = if let Ok(reason) = std::env::var(REFUSE_ENV) {
        RefUpdateResult::Refused { name, reason }
    } else if is_rewind && !options.allow_rewind {
        RefUpdateResult::Refused { name, reason: "not built on the current revision; add -o allow-rewind".into() }
    } else if std::env::var_os("HAFEN_TEST_ACCEPT_WITHOUT_MOVING").is_some() {
        RefUpdateResult::Accepted { name }
    } else {
        repo.protect_from_gc(new_revision)?;
        repo.set_main_branch(new_revision)?;
        RefUpdateResult::Accepted { name }
    };
    receive::write_report(&mut output, &[report])?;
    output.flush()?;
    Ok(())
}

#[test]
fn a_push_is_read_in_quarantine_accepted_after_it_and_moved_by_us() {
    let fixture = GitFixture::new();
    for git_bin_dir in &installed_git_dirs() {
        let pusher = Pusher::new(&fixture, git_bin_dir);
        fixture.write("a.yaml", "1");
        let first_commit = fixture.commit("first");
        let push_result = pusher.push(&["main"]);
        assert!(push_result.has_succeeded, "{}", push_result.terminal_output);
        for line in [
            "remote: pre-receive: 1 files, visible outside quarantine: false",
            "remote: read by a daemon: true",
            "remote: proc-receive: here: true, quarantine: false",
            "* [new branch]      main -> main",
        ] {
            assert!(push_result.terminal_output.contains(line), "no `{line}` in:\n{}", push_result.terminal_output);
        }
        // The terminal shows every line separately, including empty and indented ones.
        let lines: Vec<_> = push_result.terminal_output.lines().map(str::trim_end).collect();
        let empty_line_index = lines.iter().position(|line| *line == "remote:").unwrap();
        assert_eq!(lines[empty_line_index + 1], "remote:   indented, after an empty line");
        assert_eq!(pusher.repo.main_tip().unwrap(), Some(first_commit.clone()));
        assert_eq!(pusher.repo.protected_revisions().unwrap(), [first_commit]);
    }
}

#[test]
fn git_trusts_the_hook_and_does_not_move_the_ref_itself() {
    let fixture = GitFixture::new();
    for git_bin_dir in &installed_git_dirs() {
        let pusher = Pusher::new(&fixture, git_bin_dir);
        fixture.commit("first");
        let push_result = pusher.push_with(&["main"], &[("HAFEN_TEST_ACCEPT_WITHOUT_MOVING", "1")]);
        assert!(
            push_result.has_succeeded && push_result.terminal_output.contains("[new branch]"),
            "{}",
            push_result.terminal_output
        );
        assert_eq!(pusher.repo.main_tip().unwrap(), None);
    }
}

#[test]
fn a_refusal_is_shown_with_its_reason_and_changes_nothing() {
    let fixture = GitFixture::new();
    for git_bin_dir in &installed_git_dirs() {
        let pusher = Pusher::new(&fixture, git_bin_dir);
        let first_commit = fixture.commit("first");
        assert!(pusher.push(&["main"]).has_succeeded);
        fixture.commit("second");
        let push_result = pusher.push_with(&["main"], &[(REFUSE_ENV, "UNKNOWN, run\nhafen status")]);
        assert!(!push_result.has_succeeded);
        let line = "! [remote rejected] main -> main (UNKNOWN, run hafen status)";
        assert!(push_result.terminal_output.contains(line), "{}", push_result.terminal_output);
        assert_eq!(pusher.repo.main_tip().unwrap(), Some(first_commit));
    }
}

/// The message with which hafen refuses to move this ref from `old` to `new`.
fn refusal_of_update(ref_name: &str, old: Option<&Revision>, new: Option<&Revision>) -> String {
    let update = receive::RefUpdate { old: old.cloned(), new: new.cloned(), name: ref_name.to_owned() };
    receive::validate_ref_updates(&[update]).unwrap_err().to_string()
}

#[test]
fn what_pre_receive_refuses_leaves_no_objects() {
    let fixture = GitFixture::new();
    for git_bin_dir in &installed_git_dirs() {
        let pusher = Pusher::new(&fixture, git_bin_dir);
        let head_commit = fixture.commit("first");
        let unknown_option_error = PushOptions::parse(["allow-rewnd"]).unwrap_err();
        for (args, reason) in [
            (&["main:test"][..], refusal_of_update("refs/heads/test", None, Some(&head_commit))),
            (&["main:refs/tags/v1"], refusal_of_update("refs/tags/v1", None, Some(&head_commit))),
            (&["--push-option=dry-run", "main"], "dry run".to_owned()),
            (&["--push-option=allow-rewnd", "main"], unknown_option_error.to_string()),
        ] {
            let push_result = pusher.push(args);
            assert!(!push_result.has_succeeded);
            assert!(push_result.terminal_output.contains("remote: refused: "), "{}", push_result.terminal_output);
            assert!(push_result.terminal_output.contains(&reason), "{}", push_result.terminal_output);
            assert!(
                push_result.terminal_output.contains("(pre-receive hook declined)"),
                "{}",
                push_result.terminal_output
            );
            assert!(!pusher.repo.has_commit(&head_commit).unwrap());
        }
        assert!(pusher.push(&["main"]).has_succeeded);
        let deletion_refusal = refusal_of_update("refs/heads/main", Some(&head_commit), None);
        let push_result = pusher.push(&[":main"]);
        assert!(
            !push_result.has_succeeded && push_result.terminal_output.contains(&deletion_refusal),
            "{}",
            push_result.terminal_output
        );
        let push_result = pusher.push(&["main:refs/hafen/kept/x"]);
        assert!(!push_result.has_succeeded, "{}", push_result.terminal_output);
        assert_eq!(pusher.repo.main_tip().unwrap(), Some(head_commit));
    }
}

#[test]
fn going_back_needs_force_and_the_option() {
    let fixture = GitFixture::new();
    for directory in &installed_git_dirs() {
        let pusher = Pusher::new(&fixture, directory);
        let first_commit = fixture.commit("first");
        let second_commit = fixture.commit("second");
        assert!(pusher.push(&["main"]).has_succeeded);
        git(&fixture.work_dir(), &["reset", "--quiet", "--hard", first_commit.as_str()]);
        let push_result = pusher.push(&["main"]);
        assert!(
            !push_result.has_succeeded && push_result.terminal_output.contains("non-fast-forward"),
            "{}",
            push_result.terminal_output
        );
        let push_result = pusher.push(&["--force", "main"]);
        assert!(
            !push_result.has_succeeded && push_result.terminal_output.contains("add -o allow-rewind)"),
            "{}",
            push_result.terminal_output
        );
        assert_eq!(pusher.repo.main_tip().unwrap(), Some(second_commit));
        let push_result = pusher.push(&["--force", "-oallow-rewind", "main"]);
        assert!(
            push_result.has_succeeded && push_result.terminal_output.contains("(forced update)"),
            "{}",
            push_result.terminal_output
        );
        assert_eq!(pusher.repo.main_tip().unwrap(), Some(first_commit));
    }
}

#[test]
fn a_missing_binary_is_reported_to_the_pusher() {
    let fixture = GitFixture::new();
    let pusher = Pusher::new(&fixture, Path::new("/usr/bin"));
    std::fs::remove_file(fixture.path().join("hafen stand-in")).unwrap();
    fixture.commit("first");
    let push_result = pusher.push(&["main"]);
    assert!(!push_result.has_succeeded, "{}", push_result.terminal_output);
    let terminal_output = push_result.terminal_output.replace(fixture.path().to_str().unwrap(), "DIR");
    let hook_line = terminal_output.lines().find(|line| line.starts_with("remote: ")).expect(&terminal_output);
    expect!["remote: DIR/hafen stand-in is missing: push refused"].assert_eq(hook_line.trim_end());
}

#[test]
fn the_settings_of_a_person_do_not_break_a_push() {
    let fixture = GitFixture::new();
    let config_path = fixture.path().join("gitconfig");
    std::fs::write(&config_path, "[core]\nhooksPath = /nonexistent\n[push]\nfollowTags = true\n").unwrap();
    let head_commit = fixture.commit("first");
    super::git(&fixture.work_dir(), &["tag", "--message=one", "v1"]);
    for git_bin_dir in &installed_git_dirs() {
        let pusher = Pusher::new(&fixture, git_bin_dir);
        let push_result = pusher.push_with(&["main"], &[("GIT_CONFIG_GLOBAL", config_path.to_str().unwrap())]);
        assert!(
            push_result.has_succeeded && push_result.terminal_output.contains("[new tag]"),
            "{}",
            push_result.terminal_output
        );
        assert_eq!(
            pusher.repo.protected_revisions().unwrap(),
            std::slice::from_ref(&head_commit),
            "the hooks did not run"
        );
    }
}
