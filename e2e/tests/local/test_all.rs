//! Runs the script of `make test-all` in a small repository, whose suites take no time.

use std::fs;
use std::path::Path;
use std::process::Command;

const MAKEFILE: &str = "%:\n\techo $@$(ONLY) >>target/calls; test ! -e target/$@.fails\n";

/// Returns the exit code, the suites that were run, and the output with single spaces.
fn run(dir: &Path, suites: &[&str]) -> (Option<i32>, String, String) {
    fs::write(dir.join("target/calls"), "").unwrap();
    let output =
        Command::new("bash").arg(dir.join("e2e/test-all.sh")).args(suites).env("ONLY", "part").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
    (output.status.code(), fs::read_to_string(dir.join("target/calls")).unwrap(), text)
}

fn new_repository() -> tempfile::TempDir {
    let temp_dir = tempfile::tempdir().unwrap();
    let files = [
        ("e2e/test-all.sh", include_str!("../../test-all.sh")),
        ("e2e/vm/storage.sh", "MANUAL=../../docs/storage.md\n"),
        ("Makefile", MAKEFILE),
        (".gitignore", "target"),
        ("target/db-test.fails", ""),
    ];
    for (path, text) in files {
        write(temp_dir.path(), path, text);
    }
    let commit = "git init -q && git add -A && git -c user.name=ann -c user.email=ann@example.com commit -qm first";
    assert!(Command::new("sh").args(["-c", commit]).current_dir(temp_dir.path()).status().unwrap().success());
    temp_dir
}

fn write(dir: &Path, path: &str, text: &str) {
    fs::create_dir_all(dir.join(path).parent().unwrap()).unwrap();
    fs::write(dir.join(path), text).unwrap();
}

#[test]
fn a_change_selects_the_short_forms_of_its_suites() {
    let temp_dir = new_repository();
    let dir = temp_dir.path();
    write(dir, "docs/ansible.md", "");
    assert_eq!(run(dir, &["--changed", "HEAD"]).1, "");
    write(dir, "manifests/redis/redis.yaml", "");
    assert_eq!(run(dir, &["--changed", "HEAD"]).1, "recipe-testredis\n");
    assert_eq!(run(dir, &["recipe-test"]).1, "recipe-test\n", "the short form is no pass of the long one");
    assert_ne!(run(dir, &["--changed", "no-such-commit"]).0, Some(0));
}

#[test]
fn only_a_page_that_a_suite_reads_discards_the_results() {
    let temp_dir = new_repository();
    let dir = temp_dir.path();
    run(dir, &["chaos"]);
    write(dir, "docs/operate.md", "");
    assert_eq!(run(dir, &["chaos"]).1, "");
    write(dir, "docs/storage.md", "");
    assert_eq!(run(dir, &["chaos"]).1, "chaos\n");
}

#[test]
fn only_suites_that_have_not_passed_with_these_sources_run_again() {
    let temp_dir = new_repository();
    let dir = temp_dir.path();
    let (code, calls, table) = run(dir, &["db-test", "chaos"]);
    assert_eq!((code, calls.as_str()), (Some(1), "db-test\nchaos\n"));
    assert!(["db-test FAILED", "chaos passed", "sim not run"].iter().all(|row| table.contains(row)), "{table}");

    fs::remove_file(dir.join("target/db-test.fails")).unwrap();
    let (code, calls, _) = run(dir, &[]);
    assert!(code == Some(0) && calls.contains("db-test") && !calls.contains("chaos"), "{calls}");
    assert_eq!(run(dir, &[]).1, "");

    fs::write(dir.join("new.rs"), "").unwrap();
    assert_eq!(run(dir, &["chaos"]).1, "chaos\n");
    assert_eq!(run(dir, &["db"]).0, Some(64));
}
