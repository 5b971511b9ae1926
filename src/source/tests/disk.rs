//! Tests with a full disk: a tiny file system in its own mount namespace.

use super::super::{Repo, SourceError};
use super::GitFixture;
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

/// Bytes that do not compress.
pub(super) fn random_bytes(count: usize) -> Vec<u8> {
    let mut state: u32 = 1;
    let mut next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    };
    std::iter::repeat_with(&mut next).take(count).collect()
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
    let world = GitFixture::new();
    let repo = Repo::open_or_init(&mount_point.join("repo.git"), Path::new("/bin/false"), Path::new("/s")).unwrap();
    world.write("small.yaml", "a: b\n");
    let small = world.commit("small");
    world.copy_revision(&repo, &small);
    repo.set_main_branch(&small).unwrap();
    let before = disk_usage(&mount_point);
    let assert_disk_full = |result: Result<(), SourceError>, step: &str| {
        let error = result.unwrap_err();
        assert!(matches!(error, SourceError::DiskFull { .. }), "{step}: {error:?}");
        assert!(error.to_string().starts_with("no space left on device while "), "{error}");
        assert_eq!(disk_usage(&mount_point), before, "{step}");
    };

    world.write("large.yaml", random_bytes(4 * 1024 * 1024));
    let large = world.commit("large");
    let pack = world.clone_as_repo().pack(&large, &[]).unwrap();
    assert_disk_full(repo.install_pack(&pack, &large), "writing a pack");
    assert_disk_full(
        repo.fetch(world.work_dir().to_str().unwrap(), "main", std::time::Duration::from_secs(30)).map(|_| ()),
        "fetch",
    );

    // If a push fails, git itself removes the received objects, and shows the reason on the pusher's terminal.
    let mut push = super::isolated_command("git", &world.work_dir());
    let output = push.args(["push", "--no-progress"]).arg(repo.path()).arg("main").output().unwrap();
    let terminal = super::combined_output(&output);
    assert!(!output.status.success() && terminal.contains("No space left on device"), "{terminal}");
    assert_eq!(disk_usage(&mount_point), before, "push");

    // There is room for the pack, but not for its index.
    git_reset(&world, &small);
    world.write("mid.yaml", random_bytes(200_000));
    let mid = world.commit("mid");
    let pack = world.clone_as_repo().pack(&mid, std::slice::from_ref(&small)).unwrap();
    let ballast = fill_disk(&mount_point, pack.len().next_multiple_of(4096));
    assert_disk_full_with_ballast(&ballast, || repo.install_pack(&pack, &mid), "writing an index");
    // There is not even room for a ref.
    std::fs::remove_file(&ballast).unwrap();
    let ballast = fill_disk(&mount_point, 0);
    assert_disk_full_with_ballast(&ballast, || repo.install_pack(&pack, &mid), "making a directory or file");
    std::fs::remove_file(&ballast).unwrap();
    assert_eq!(repo.main_tip().unwrap(), Some(small.clone()));
    assert_eq!(repo.protected_revisions().unwrap(), [small]);

    // When there is room again, the installation succeeds.
    repo.install_pack(&pack, &mid).unwrap();
    repo.set_main_branch(&mid).unwrap();
}

fn git_reset(world: &GitFixture, to: &Revision) {
    super::git(&world.work_dir(), &["reset", "--quiet", "--hard", to.as_str()]);
}

fn assert_disk_full_with_ballast(ballast: &Path, action: impl FnOnce() -> Result<(), SourceError>, step: &str) {
    let mount_point = ballast.parent().unwrap();
    let before = disk_usage(mount_point);
    let error = action().unwrap_err();
    assert!(matches!(error, SourceError::DiskFull { .. }), "{step}: {error:?}");
    assert_eq!(disk_usage(mount_point), before, "{step}");
}

/// Fills the file system so that only `room` bytes stay free.
fn fill_disk(mount_point: &Path, free_bytes: usize) -> PathBuf {
    use std::io::Write;
    let path = mount_point.join("ballast");
    let mut file = std::fs::File::create(&path).unwrap();
    while file.write_all(&[0; 4096]).is_ok() {}
    let length = file.metadata().unwrap().len();
    file.set_len(length - free_bytes as u64).unwrap();
    path
}
