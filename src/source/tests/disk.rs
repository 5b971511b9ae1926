//! Tests with a full disk: a tiny file system in its own mount namespace.

use super::super::{Repo, SourceError};
use super::GitFixture;
use expect_test::expect;
use hafen_model::Revision;
use std::path::{Path, PathBuf};
use std::process::Command;

const TINY_DISK_ENV: &str = "HAFEN_TEST_TINY_DISK";

/// Runs the test `on_a_tiny_disk` in a namespace in which no other process sees the mount.
#[test]
fn as_root_a_full_disk_is_named_and_leaves_nothing_behind() {
    let directory = tempfile::tempdir().unwrap();
    let script = "mount -t tmpfs -o size=2m hafen-test \"$HAFEN_TEST_TINY_DISK\" && exec \"$@\"";
    let output = Command::new("unshare")
        .args(["--mount", "--propagation", "private", "sh", "-ec", script, "sh"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "tests::disk::on_a_tiny_disk", "--ignored", "--nocapture"])
        .env(TINY_DISK_ENV, directory.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", super::combined_output(&output));
    assert!(super::combined_output(&output).contains("1 passed"), "{}", super::combined_output(&output));
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn a_full_disk_is_reported_with_the_operation_and_the_path() {
    let error = SourceError::io("writing a pack", Path::new("/repo.git"), std::io::ErrorKind::StorageFull.into());
    expect!["no space left on device while writing a pack (`/repo.git`)"].assert_eq(&error.to_string());
}

/// Returns pseudo-random bytes, which git cannot compress.
pub(super) fn random_bytes(count: usize) -> Vec<u8> {
    let mut state: u32 = 1;
    let mut next_byte = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    };
    std::iter::repeat_with(&mut next_byte).take(count).collect()
}

fn disk_usage(path: &Path) -> u64 {
    std::fs::read_dir(path)
        .unwrap()
        .map(|entry| {
            let entry = entry.unwrap();
            let meta = entry.metadata().unwrap();
            if meta.is_dir() { disk_usage(&entry.path()) } else { meta.len() }
        })
        .sum()
}

#[test]
#[ignore = "run by the test above in a namespace of its own"]
fn on_a_tiny_disk() {
    let mount_point = PathBuf::from(std::env::var_os(TINY_DISK_ENV).unwrap());
    let fixture = GitFixture::new();
    let repo = Repo::open_or_init(&mount_point.join("repo.git"), Path::new("/bin/false"), Path::new("/s")).unwrap();
    fixture.write("small.yaml", "a: b\n");
    let small_commit = fixture.commit("small");
    fixture.copy_revision(&repo, &small_commit);
    repo.set_main_branch(&small_commit).unwrap();
    let usage_before = disk_usage(&mount_point);
    let assert_disk_full = |result: Result<(), SourceError>, step: &str| {
        let error = result.unwrap_err();
        assert!(matches!(error, SourceError::DiskFull { .. }), "{step}: {error:?}");

        assert_eq!(disk_usage(&mount_point), usage_before, "{step}");
    };

    fixture.write("large.yaml", random_bytes(4 * 1024 * 1024));
    let large_commit = fixture.commit("large");
    let pack = fixture.clone_as_repo().pack(&large_commit, &[]).unwrap();
    assert_disk_full(repo.install_pack(&pack, &large_commit), "writing a pack");
    assert_disk_full(
        repo.fetch(fixture.work_dir().to_str().unwrap(), "main", std::time::Duration::from_secs(30)).map(|_| ()),
        "fetch",
    );

    // If a push fails, git itself removes the received objects, and shows the reason on the pusher's terminal.
    let mut push_command = super::isolated_command("git", &fixture.work_dir());
    let output = push_command.args(["push", "--no-progress"]).arg(repo.path()).arg("main").output().unwrap();
    let terminal_output = super::combined_output(&output);
    assert!(!output.status.success() && terminal_output.contains("No space left on device"), "{terminal_output}");
    assert_eq!(disk_usage(&mount_point), usage_before, "push");

    // There is room for the pack, but not for its index.
    git_reset(&fixture, &small_commit);
    fixture.write("mid.yaml", random_bytes(200_000));
    let medium_commit = fixture.commit("mid");
    let pack = fixture.clone_as_repo().pack(&medium_commit, std::slice::from_ref(&small_commit)).unwrap();
    let filler_file = fill_disk(&mount_point, pack.len().next_multiple_of(4096));
    assert_disk_full_leaves_nothing(&filler_file, || repo.install_pack(&pack, &medium_commit), "writing an index");
    // There is not even room for a ref.
    std::fs::remove_file(&filler_file).unwrap();
    let filler_file = fill_disk(&mount_point, 0);
    assert_disk_full_leaves_nothing(
        &filler_file,
        || repo.install_pack(&pack, &medium_commit),
        "making a directory or file",
    );
    std::fs::remove_file(&filler_file).unwrap();
    assert_eq!(repo.main_tip().unwrap(), Some(small_commit.clone()));
    assert_eq!(repo.protected_revisions().unwrap(), [small_commit]);

    // When there is room again, the installation succeeds.
    repo.install_pack(&pack, &medium_commit).unwrap();
    repo.set_main_branch(&medium_commit).unwrap();
}

fn git_reset(fixture: &GitFixture, revision: &Revision) {
    super::git(&fixture.work_dir(), &["reset", "--quiet", "--hard", revision.as_str()]);
}

fn assert_disk_full_leaves_nothing(filler_file: &Path, action: impl FnOnce() -> Result<(), SourceError>, step: &str) {
    let mount_point = filler_file.parent().unwrap();
    let usage_before = disk_usage(mount_point);
    let error = action().unwrap_err();
    assert!(matches!(error, SourceError::DiskFull { .. }), "{step}: {error:?}");
    assert_eq!(disk_usage(mount_point), usage_before, "{step}");
}

/// Fills the file system so that only `free_bytes` stay free.
fn fill_disk(mount_point: &Path, free_bytes: usize) -> PathBuf {
    use std::io::Write;
    let path = mount_point.join("ballast");
    let mut file = std::fs::File::create(&path).unwrap();
    while file.write_all(&[0; 4096]).is_ok() {}
    let length = file.metadata().unwrap().len();
    file.set_len(length - free_bytes as u64).unwrap();
    path
}
