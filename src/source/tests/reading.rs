//! Tests of reading a revision.

use super::super::{FileProblemKind, ManifestReadLimits, Repo, SourceError};
use super::{GitFixture, git};
use hafen_model::Revision;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

fn paths_of(files: &[(String, Vec<u8>)]) -> Vec<&str> {
    files.iter().map(|(path, _)| path.as_str()).collect()
}

#[test]
fn manifests_below_a_directory_are_read_and_others_are_not() {
    let fixture = GitFixture::new();
    for path in ["a.yaml", "x/b.yml", "x/y/c.yaml", "x/readme.md", ".github/ci.yaml", "x/.hidden.yaml", "yaml"] {
        fixture.write(path, path);
    }
    let revision = fixture.commit("files");
    let repo = fixture.clone_as_repo();
    let all_files = repo.read_files(&revision, "", ManifestReadLimits::default()).unwrap();
    assert_eq!(paths_of(&all_files), ["a.yaml", "x/b.yml", "x/y/c.yaml"]);
    assert_eq!(all_files[0].1, b"a.yaml");
    for subdir in ["x", "/x/", "./x//"] {
        assert_eq!(
            paths_of(&repo.read_files(&revision, subdir, ManifestReadLimits::default()).unwrap()),
            ["x/b.yml", "x/y/c.yaml"]
        );
    }
    for subdir in ["nowhere", "a.yaml", "../x"] {
        let error = repo.read_files(&revision, subdir, ManifestReadLimits::default()).unwrap_err();
        assert!(matches!(error, SourceError::NoSuchDirectory { .. }), "{error}");
    }
}

#[test]
fn files_that_would_silently_be_missing_are_named() {
    let fixture = GitFixture::new();
    fixture.write("lfs.yaml", "version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 1\n");
    fixture.write("dir/real.yaml", "a: b\n");
    fixture.write("big.yaml", vec![b'#'; 2000]);
    fixture.write("e\u{1b}[2J.yaml", "a: b\n");
    let non_utf8_name = std::ffi::OsStr::from_bytes(b"odd\xff");
    std::fs::create_dir(fixture.work_dir().join(non_utf8_name)).unwrap();
    std::fs::write(fixture.work_dir().join(non_utf8_name).join("x.yaml"), "a: b\n").unwrap();
    fixture.write("docs/readme.md", "text\n");
    let create_symlink =
        |target: &str, name: &str| std::os::unix::fs::symlink(target, fixture.work_dir().join(name)).unwrap();
    create_symlink("dir/real.yaml", "link.yaml");
    create_symlink("dir", "linked-directory");
    create_symlink("../outside", "escapes");
    create_symlink("docs/readme.md", "README");
    git(&fixture.work_dir(), &["update-index", "--add", "--cacheinfo", &format!("160000,{},sub", "1".repeat(40))]);
    let revision = fixture.commit("a mess");
    // `git add --all` removes the submodule from the index, because it has no checkout. So add and commit it
    // separately.
    git(&fixture.work_dir(), &["update-index", "--add", "--cacheinfo", &format!("160000,{},sub", "1".repeat(40))]);
    git(&fixture.work_dir(), &["commit", "--quiet", "--message", "submodule"]);
    assert_ne!(fixture.head(), revision);
    let limits = ManifestReadLimits { file_bytes: 1000, ..ManifestReadLimits::default() };
    let error = fixture.clone_as_repo().read_files(&fixture.head(), "", limits).unwrap_err();
    assert!(error.is_refusal());
    let SourceError::Unusable { problems, .. } = error else { panic!("{error}") };
    let mut problem_kinds: Vec<_> = problems.iter().map(|problem| (problem.path.as_str(), problem.kind)).collect();
    problem_kinds.sort_by_key(|(path, _)| *path);
    assert_eq!(
        problem_kinds,
        [
            ("big.yaml", FileProblemKind::TooLarge { bytes: 2000, limit: 1000 }),
            ("escapes", FileProblemKind::Symlink),
            ("e\u{FFFD}[2J.yaml", FileProblemKind::BadName),
            ("lfs.yaml", FileProblemKind::LfsPointer),
            ("link.yaml", FileProblemKind::Symlink),
            ("linked-directory", FileProblemKind::Symlink),
            ("odd\u{FFFD}/x.yaml", FileProblemKind::BadName),
            ("sub", FileProblemKind::Submodule),
        ]
    );
    assert_eq!(problems[0].to_diagnostic("HA0000").line, 0);
}

#[test]
fn a_file_that_validate_accepts_is_accepted_in_a_push() {
    let fixture = GitFixture::new();
    fixture.write("large.yaml", vec![b'#'; 5 << 20]);
    let revision = fixture.commit("large");
    let files = fixture.clone_as_repo().read_files(&revision, "", ManifestReadLimits::default()).unwrap();
    assert_eq!(files[0].1.len(), 5 << 20);
}

#[test]
fn every_limit_is_enforced() {
    let fixture = GitFixture::new();
    for number in 0..5 {
        fixture.write(&format!("d{number}/{number}.yaml"), "0123456789");
    }
    let revision = fixture.commit("five");
    let repo = fixture.clone_as_repo();
    let read_with_limits = |limits| repo.read_files(&revision, "", limits);
    let exact_limits = ManifestReadLimits { files: 5, entries: 10, file_bytes: 10, total_bytes: 50 };
    assert_eq!(read_with_limits(exact_limits).unwrap().len(), 5);
    for limits in [
        ManifestReadLimits { files: 4, ..exact_limits },
        ManifestReadLimits { entries: 9, ..exact_limits },
        ManifestReadLimits { file_bytes: 9, ..exact_limits },
        ManifestReadLimits { total_bytes: 49, ..exact_limits },
    ] {
        assert!(read_with_limits(limits).unwrap_err().is_refusal(), "{limits:?}");
    }
}

#[test]
fn ancestry_history_and_changed_paths_are_reported() {
    let fixture = GitFixture::new();
    fixture.write("a.yaml", "1");
    fixture.write("b.yaml", "1");
    let first_commit = fixture.commit("first\n\nbody");
    fixture.write("a.yaml", "2");
    std::fs::rename(fixture.work_dir().join("b.yaml"), fixture.work_dir().join("c.yaml")).unwrap();
    let second_commit = fixture.commit("second");
    git(&fixture.work_dir(), &["checkout", "--quiet", "--orphan", "other"]);
    let unrelated_commit = fixture.commit("unrelated");
    let repo = fixture.clone_as_repo();
    assert!(repo.is_ancestor(&first_commit, &second_commit).unwrap());
    assert!(repo.is_ancestor(&second_commit, &second_commit).unwrap());
    assert!(!repo.is_ancestor(&second_commit, &first_commit).unwrap());
    assert!(!repo.is_ancestor(&first_commit, &unrelated_commit).unwrap());
    assert_eq!(repo.diff_files(Some(&first_commit), &second_commit).unwrap(), ["a.yaml", "b.yaml", "c.yaml"]);
    assert_eq!(repo.diff_files(None, &first_commit).unwrap(), ["a.yaml", "b.yaml"]);
    let log = repo.log(&second_commit, 10).unwrap();
    assert_eq!(log.iter().map(|commit| commit.subject.as_str()).collect::<Vec<_>>(), ["second", "first"]);
    assert_eq!(repo.log(&second_commit, 1).unwrap().len(), 1);
    let commit_info = repo.commit_info(&first_commit).unwrap();
    assert_eq!((commit_info.author.as_str(), commit_info.subject.as_str()), ("Ada Admin <ada@example.org>", "first"));
    assert!(commit_info.unix_seconds > 1_700_000_000);
}

#[test]
fn unknown_and_malformed_revisions_are_different_errors() {
    let fixture = GitFixture::new();
    let first_commit = fixture.commit("first");
    let repo = fixture.clone_as_repo();
    let absent_revision = Revision::new("1".repeat(40));
    assert!(!repo.has_commit(&absent_revision).unwrap());
    assert!(repo.with_quarantine(&fixture.work_dir().join(".git/objects/gone")).has_commit(&first_commit).unwrap());
    assert!(repo.with_quarantine(fixture.path()).has_commit(&first_commit).is_err());
    assert!(repo.has_commit(&first_commit).unwrap());
    assert!(matches!(repo.commit_info(&absent_revision), Err(SourceError::NotFound { .. })));
    for text in ["main", "", "HEAD", &"A".repeat(40), &"1".repeat(39), "../../x", &"ä".repeat(20)] {
        assert!(matches!(repo.has_commit(&Revision::from(text)), Err(SourceError::BadRevision { .. })), "{text}");
        assert!(repo.protect_from_gc(&Revision::from(text)).is_err());
        assert!(repo.remove_gc_protection(&Revision::from(text)).is_err());
        assert!(repo.set_main_branch(&Revision::from(text)).is_err());
    }
}

#[test]
fn opening_again_repairs_settings_and_hooks_and_changes_nothing_else() {
    let fixture = GitFixture::new();
    let revision = fixture.commit("first");
    let repo = fixture.repo();
    fixture.copy_revision(&repo, &revision);
    assert_eq!(repo.main_tip().unwrap(), None);
    repo.set_main_branch(&revision).unwrap();
    git(repo.path(), &["config", "receive.procReceiveRefs", "refs/for"]);
    git(repo.path(), &["symbolic-ref", "HEAD", "refs/heads/master"]);
    std::fs::write(repo.path().join("objects/pack/tmp_pack_x"), "half").unwrap();
    std::fs::create_dir_all(repo.path().join("hafen-incoming/1-1")).unwrap();
    let reopened_repo = Repo::open_or_init(repo.path(), Path::new("/opt/hafen"), Path::new("/s")).unwrap();
    assert_eq!(reopened_repo.main_tip().unwrap(), Some(revision.clone()));
    assert_eq!(reopened_repo.protected_revisions().unwrap(), [revision]);
    assert_eq!(git(repo.path(), &["config", "--get-all", "receive.procReceiveRefs"]).trim(), "refs/heads/main");
    assert_eq!(git(repo.path(), &["symbolic-ref", "HEAD"]).trim(), "refs/heads/main");
    assert!(std::fs::read_to_string(repo.path().join("hooks/pre-receive")).unwrap().contains("'/opt/hafen'"));
    assert!(!repo.path().join("objects/pack/tmp_pack_x").exists());
    assert!(!repo.path().join("hafen-incoming").exists());
    // git accepts all settings without a warning.
    let output = super::isolated_command("git", repo.path()).args(["for-each-ref"]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
}

#[test]
fn a_repository_that_a_power_cut_emptied_is_made_whole_again() {
    let fixture = GitFixture::new();
    let revision = fixture.commit("first");
    let repo = fixture.repo();
    fixture.copy_revision(&repo, &revision);
    for name in ["HEAD", "config", "hafen-libgit2.config", "hooks/pre-receive"] {
        std::fs::write(repo.path().join(name), "").unwrap();
    }
    let reopened_repo = fixture.repo();
    assert_eq!(reopened_repo, repo);
    assert_eq!(reopened_repo.protected_revisions().unwrap(), std::slice::from_ref(&revision));
    reopened_repo.set_main_branch(&revision).unwrap();
    assert_eq!(git(reopened_repo.path(), &["rev-parse", "HEAD"]).trim(), revision.as_str());
    assert_eq!(git(reopened_repo.path(), &["config", "core.bare"]).trim(), "true");
    for name in ["HEAD", "objects", "refs"] {
        let path = repo.path().join(name);
        if path.is_dir() { std::fs::remove_dir_all(path).unwrap() } else { std::fs::remove_file(path).unwrap() }
    }
    assert_eq!(fixture.repo().main_tip().unwrap(), None);
}

#[test]
fn locks_and_a_damaged_main_left_by_a_power_cut_stop_nothing() {
    let fixture = GitFixture::new();
    let revision = fixture.commit("first");
    let repo = fixture.repo();
    fixture.copy_revision(&repo, &revision);
    std::fs::write(repo.path().join("refs/heads/main"), "").unwrap();
    let locks = ["config.lock", "packed-refs.lock", "refs/heads/main.lock", "refs/hafen/kept/x.lock"];
    for name in locks {
        let lock = std::fs::File::create(repo.path().join(name)).unwrap();
        lock.set_modified(std::time::SystemTime::now() - std::time::Duration::from_secs(60)).unwrap();
    }
    // A daemon that was killed a moment ago leaves a new lock. It is removed, because only daemons write this ref. The
    // new `HEAD.lock` stays: another program may hold it.
    std::fs::write(repo.path().join("refs/heads/main.lock"), "").unwrap();
    let fresh_lock = repo.path().join("HEAD.lock");
    std::fs::write(&fresh_lock, "").unwrap();
    let repo = fixture.repo();
    for name in locks {
        assert!(!repo.path().join(name).exists(), "{name}");
    }
    assert!(fresh_lock.exists());
    repo.set_main_branch(&revision).unwrap();
    assert_eq!(repo.main_tip().unwrap(), Some(revision));
}

#[test]
fn each_line_is_blamed_on_the_commit_that_changed_it_last() {
    let fixture = GitFixture::new();
    let timeout = Duration::from_secs(60);
    fixture.write("-a/web.yaml", "one\ntwo\nthree\n");
    let first_commit = fixture.commit("first");
    fixture.write("-a/web.yaml", "one\n2\nthree\nfour");
    let second_commit = fixture.commit("second: of two lines\n\nbody");
    fixture.write("-a/web.yaml", "other\n2\nthree\nfour");
    fixture.commit("third");
    let repo = fixture.clone_as_repo();
    let blame = |lines: &[u32]| repo.blame(&second_commit, "-a/web.yaml", &lines.iter().copied().collect(), timeout);
    let commits_by_line = blame(&[1, 2, 4, 5, 0, u32::MAX]).unwrap();
    let summary: Vec<_> = commits_by_line
        .iter()
        .map(|(line, commit)| (*line, commit.revision.clone(), commit.subject.as_str()))
        .collect();
    let expected = [(1, first_commit.clone(), "first"), (2, second_commit.clone(), "second: of two lines")];
    assert_eq!(summary[..2], expected);
    assert_eq!(summary[2..], [(4, second_commit.clone(), "second: of two lines")]);
    assert_eq!(commits_by_line[&1].author, "Ada Admin <ada@example.org>");
    assert!(blame(&[7]).unwrap().is_empty());
    assert!(repo.blame(&second_commit, "nothing.yaml", &[1].into(), timeout).is_err());
    let timeout_error = repo.blame(&second_commit, "-a/web.yaml", &[1].into(), Duration::ZERO).unwrap_err();
    assert!(matches!(timeout_error, SourceError::TimedOut { .. }), "{timeout_error}");
    assert_eq!(repo.find_commit_by_id_prefix(first_commit.short()).unwrap().unwrap().revision, first_commit);
    assert!(
        repo.find_commit_by_id_prefix("0123456789").unwrap().is_none()
            && repo.find_commit_by_id_prefix("main").unwrap().is_none()
    );
}
