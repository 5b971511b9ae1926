//! Tests the commits that a node makes itself.

use super::*;
use crate::CommitHeader;

#[test]
fn a_revert_restores_changed_deleted_and_added_files_and_no_others() {
    let fixture = GitFixture::new();
    for path in ["changed.yaml", "deleted \"é\".yaml", "was-a-file", "other/kept.yaml"] {
        fixture.write(path, "good");
    }
    let good = fixture.commit("good");
    git(&fixture.work_dir(), &["rm", "--quiet", "deleted \"é\".yaml", "was-a-file"]);
    fixture.commit("first");
    for path in ["changed.yaml", "added.yaml", "was-a-file/inner.yaml", "other/kept.yaml"] {
        fixture.write(path, "bad");
    }
    let bad = fixture.commit("second");
    let repo = fixture.repo();
    fixture.copy_revision(&repo, &bad);
    assert_eq!(repo.count_commits_since(&good, &bad).unwrap(), 2);

    let mut paths = repo.diff_files(Some(&good), &bad).unwrap();
    paths.retain(|path| !path.starts_with("other/"));
    let ada = "Ada <ada@example.org>".to_owned();
    let header =
        CommitHeader { parent: bad.clone(), author: ada.clone(), committer: ada, unix_seconds: 1, message: "m".into() };
    let revert = repo.commit_restored_files(&header, &good, &paths).unwrap();
    assert_eq!(repo.diff_files(Some(&good), &revert).unwrap(), ["other/kept.yaml"]);
    assert!(repo.is_ancestor(&bad, &revert).unwrap());
}

#[test]
fn a_patch_applies_to_a_file_that_is_not_utf_8() {
    let fixture = GitFixture::new();
    let path = fixture.work_dir().join("notes.txt");
    std::fs::write(&path, b"B\xfcro 1\n").unwrap();
    fixture.commit("first");
    std::fs::write(&path, b"B\xfcro 2\n").unwrap();
    let second = fixture.commit("second");
    let repo = fixture.repo();
    fixture.copy_revision(&repo, &second);

    git(&fixture.work_dir(), &["reset", "--quiet", "--hard", "HEAD~"]);
    fixture.write("second.patch", repo.format_patch(&second).unwrap());
    git(&fixture.work_dir(), &["am", "--quiet", "--keep-cr", "second.patch"]);
    assert_eq!(std::fs::read(&path).unwrap(), b"B\xfcro 2\n");
}
