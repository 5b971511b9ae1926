//! Tests of packs between two nodes, and of what survives gc.

use super::super::{MAX_PACK_PART_BYTES, PackDownloadProgress, Repo, SourceError};
use super::disk::random_bytes;
use super::{GitFixture, git};
use hafen_model::Revision;
use std::path::Path;

/// The packs and temporary files of a repository. Tests compare them to see that nothing was added.
fn object_files(repo: &Repo) -> Vec<String> {
    let file_names = |path: &Path| -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(path) else { return Vec::new() };
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    };
    let mut names = file_names(&repo.path().join("objects/pack"));
    names.extend(file_names(&repo.path().join("objects")));
    names.extend(file_names(&repo.path().join("hafen-incoming")));
    names.sort();
    names
}

fn three_commits(fixture: &GitFixture) -> [Revision; 3] {
    [1, 2, 3].map(|number| {
        fixture.write(&format!("dir/{number}.yaml"), format!("number: {number}\n").repeat(50));
        fixture.commit(&format!("commit {number}"))
    })
}

#[test]
fn a_pack_brings_a_peer_up_to_date_and_holds_only_what_it_lacks() {
    let fixture = GitFixture::new();
    let [first_commit, second_commit, third_commit] = three_commits(&fixture);
    let sender = fixture.repo_named("a.git");
    let receiver = fixture.repo_named("b.git");
    fixture.copy_revision(&sender, &third_commit);
    fixture.copy_revision(&receiver, &first_commit);
    let full_pack = sender.pack(&third_commit, &[]).unwrap();
    let unknown_revision = Revision::new("1".repeat(40));
    let incremental_pack =
        sender.pack(&third_commit, &[first_commit.clone(), unknown_revision, Revision::from("nonsense")]).unwrap();
    assert!(incremental_pack.len() < full_pack.len(), "{} {}", incremental_pack.len(), full_pack.len());
    receiver.install_pack(&incremental_pack, &third_commit).unwrap();
    receiver.install_pack(&incremental_pack, &third_commit).unwrap();
    assert!(receiver.has_commit(&second_commit).unwrap());
    assert_eq!(receiver.protected_revisions().unwrap().len(), 2);
    let files = receiver.read_files(&third_commit, "dir", Default::default()).unwrap();
    assert_eq!(files, sender.read_files(&third_commit, "dir", Default::default()).unwrap());
    git(receiver.path(), &["fsck", "--strict", "--no-dangling"]);
    // If there is nothing to send, the pack is empty, and installing it succeeds.
    let empty_pack = sender.pack(&first_commit, &[third_commit]).unwrap();
    assert!(empty_pack.is_empty());
    receiver.install_pack(&empty_pack, &second_commit).unwrap();
    assert_eq!(receiver.protected_revisions().unwrap().len(), 3);
}

#[test]
fn an_incomplete_pack_is_refused_and_leaves_nothing() {
    let fixture = GitFixture::new();
    let [first_commit, second_commit, third_commit] = three_commits(&fixture);
    let sender = fixture.repo_named("a.git");
    let receiver = fixture.repo_named("b.git");
    fixture.copy_revision(&sender, &third_commit);
    let files_before = object_files(&receiver);
    let incremental_pack = sender.pack(&third_commit, std::slice::from_ref(&second_commit)).unwrap();
    match receiver.install_pack(&incremental_pack, &third_commit).unwrap_err() {
        SourceError::Incomplete { revision, missing_object } => {
            assert_eq!(revision, third_commit);
            assert_ne!(missing_object, third_commit.to_string());
        }
        other => panic!("{other}"),
    }
    // This pack is complete, but it contains another revision.
    let other_pack = sender.pack(&first_commit, &[]).unwrap();
    assert!(matches!(receiver.install_pack(&other_pack, &third_commit), Err(SourceError::Incomplete { .. })));
    assert!(matches!(receiver.install_pack(&[], &third_commit), Err(SourceError::Incomplete { .. })));
    let files_after: Vec<_> = object_files(&receiver).into_iter().filter(|name| name != "hafen-incoming").collect();
    assert_eq!(files_after, files_before);
    assert!(receiver.protected_revisions().unwrap().is_empty());
    assert!(!receiver.has_commit(&third_commit).unwrap());
}

#[test]
fn a_damaged_pack_is_refused_wherever_the_damage_is() {
    let fixture = GitFixture::new();
    let [.., third_commit] = three_commits(&fixture);
    let receiver = fixture.repo_named("b.git");
    let files_before = object_files(&receiver);
    let pack = fixture.clone_as_repo().pack(&third_commit, &[]).unwrap();
    let mut damaged_packs: Vec<Vec<u8>> = [0, 7, 11, 12, pack.len() / 2, pack.len() - 1]
        .into_iter()
        .map(|index| {
            let mut bytes = pack.clone();
            bytes[index] ^= 0x41;
            bytes
        })
        .collect();
    damaged_packs.extend([
        pack[..pack.len() - 30].to_vec(),
        pack[..31].to_vec(),
        vec![0; 100],
        [&pack[..], b"more"].concat(),
    ]);
    for bytes in damaged_packs {
        let error = receiver.install_pack(&bytes, &third_commit).unwrap_err();
        assert!(matches!(error, SourceError::Corrupt { .. }), "{error}");
        assert_eq!(object_files(&receiver), files_before);
    }
    receiver.install_pack(&pack, &third_commit).unwrap();
}

#[test]
fn kept_revisions_survive_gc_and_forgotten_ones_do_not() {
    let fixture = GitFixture::new();
    let first_commit = fixture.commit("first");
    fixture.write("a.yaml", "a");
    let second_commit = fixture.commit("second");
    let repo = fixture.repo();
    fixture.copy_revision(&repo, &first_commit);
    fixture.copy_revision(&repo, &second_commit);
    repo.set_main_branch(&first_commit).unwrap();
    git(repo.path(), &["gc", "--quiet", "--prune=now"]);
    assert_eq!(repo.read_files(&second_commit, "", Default::default()).unwrap().len(), 1);
    assert_eq!(repo.main_tip().unwrap(), Some(first_commit.clone()));
    let mut both_commits = vec![first_commit.clone(), second_commit.clone()];
    both_commits.sort();
    assert_eq!(repo.protected_revisions().unwrap(), both_commits);
    repo.remove_gc_protection(&second_commit).unwrap();
    repo.remove_gc_protection(&second_commit).unwrap();
    git(repo.path(), &["gc", "--quiet", "--prune=now"]);
    assert!(!repo.has_commit(&second_commit).unwrap());
    assert!(repo.has_commit(&first_commit).unwrap());
    assert!(matches!(
        repo.protect_from_gc(&second_commit),
        Err(SourceError::NotFound { .. } | SourceError::Incomplete { .. })
    ));
}

#[test]
fn writers_of_the_same_ref_wait_for_each_other() {
    let fixture = GitFixture::new();
    let first_commit = fixture.commit("first");
    fixture.write("a.yaml", "a");
    let second_commit = fixture.commit("second");
    let repo = fixture.repo();
    fixture.copy_revision(&repo, &first_commit);
    fixture.copy_revision(&repo, &second_commit);
    std::thread::scope(|scope| {
        for writer_number in 0..8 {
            let repo = &repo;
            let revision = if writer_number % 2 == 0 { &first_commit } else { &second_commit };
            scope.spawn(move || {
                for _ in 0..50 {
                    repo.protect_from_gc(revision).unwrap();
                    repo.set_main_branch(revision).unwrap();
                }
            });
        }
        // Hold the lock file of `main` for a while, as git's own commands do.
        let lock = repo.path().join("refs/heads/main.lock");
        while std::fs::File::create_new(&lock).is_err() {}
        std::thread::sleep(std::time::Duration::from_millis(50));
        std::fs::remove_file(&lock).unwrap();
    });
    assert!([first_commit, second_commit].contains(&repo.main_tip().unwrap().unwrap()));
}

#[test]
fn garbage_collection_bounds_packs_and_refs_and_loses_no_commit() {
    let fixture = GitFixture::new();
    let repo = fixture.repo();
    let mut revisions: Vec<Revision> = Vec::new();
    for number in 0..55 {
        fixture.write("a.yaml", number.to_string());
        let revision = fixture.commit("again");
        let known_revisions = Vec::from_iter(revisions.last().cloned());
        repo.install_pack(&fixture.clone_as_repo().pack(&revision, &known_revisions).unwrap(), &revision).unwrap();
        revisions.push(revision);
        // The newest revision is stored for a push that the log has not committed yet.
        if let [first, .., deployed, pending] = revisions.as_slice() {
            repo.set_main_branch(deployed).unwrap();
            repo.collect_garbage(std::slice::from_ref(first)).unwrap();
            let protected_revisions = repo.protected_revisions().unwrap();
            assert!(protected_revisions.contains(first) && protected_revisions.contains(pending));
            assert!(protected_revisions.len() < 30 && repo.pack_count() < 30, "after {number} pushes");
        }
    }
    assert_eq!(repo.log(revisions.last().unwrap(), 100).unwrap().len(), 55);
}

/// A repository with two commits of files that do not compress.
fn large_repo(fixture: &GitFixture, total_bytes: usize) -> (Repo, [Revision; 2]) {
    let random_content = random_bytes(total_bytes);
    let (first_content, second_content) = random_content.split_at(total_bytes / 3);
    let revisions = [first_content, second_content].map(|content| {
        fixture.write("pictures/a.png", content);
        fixture.commit("a picture")
    });
    (fixture.clone_as_repo(), revisions)
}

#[test]
fn a_large_pack_arrives_in_parts_and_goes_on_after_a_break() {
    const MAX_PART_BYTES: u64 = 64 << 10;
    let fixture = GitFixture::new();
    let (sender, [first_commit, second_commit]) = large_repo(&fixture, 1 << 20);
    let receiver = fixture.repo_named("b.git");
    let request_part = |known_revisions: &[Revision]| {
        sender
            .build_pack_part_response(
                &second_commit,
                known_revisions,
                &receiver.pack_download_progress(),
                MAX_PART_BYTES,
            )
            .unwrap()
    };
    let mut response_count = 0;
    loop {
        let response = request_part(&[]);
        response_count += 1;
        assert!(response.len() as u64 <= MAX_PART_BYTES + 100, "{}", response.len());
        if response_count % 5 == 0 {
            // Pretend that this response was lost. A repeated request must return the same part.
            assert_eq!(request_part(&[]), response);
        }
        assert!(!receiver.has_commit(&second_commit).unwrap(), "nothing is used before it is complete");
        if receiver.store_received_pack_part(&response, &second_commit).unwrap() {
            break;
        }
    }
    assert_eq!(response_count, (1 << 20) / MAX_PART_BYTES + 1);
    assert!(
        receiver.has_commit(&first_commit).unwrap()
            && receiver.protected_revisions().unwrap() == [second_commit.clone()]
    );
    assert_eq!(receiver.pack_download_progress(), PackDownloadProgress::default());
    git(receiver.path(), &["fsck", "--strict", "--no-dangling"]);
    assert_eq!(std::fs::read_dir(sender.path().join("hafen-outgoing")).unwrap().count(), 1, "the list of revisions");
    // A node that lacks nothing gets an empty pack, and a small pack comes whole, as in release 0.1.
    assert_eq!(request_part(std::slice::from_ref(&second_commit)), b"");
    fixture.write("a.yaml", "a: b\n");
    let third_commit = fixture.commit("a small one");
    let response = sender
        .build_pack_part_response(&third_commit, &[second_commit], &receiver.pack_download_progress(), MAX_PART_BYTES)
        .unwrap();
    assert!(response.starts_with(b"PACK"));
    assert!(receiver.store_received_pack_part(&response, &third_commit).unwrap());
}

#[test]
fn parts_of_another_or_a_damaged_pack_are_dropped() {
    const MAX_PART_BYTES: u64 = 64 << 10;
    let fixture = GitFixture::new();
    let (sender, [first_commit, second_commit]) = large_repo(&fixture, 300 << 10);
    let receiver = fixture.repo_named("b.git");
    let request_part = |revision: &Revision| {
        sender.build_pack_part_response(revision, &[], &receiver.pack_download_progress(), MAX_PART_BYTES).unwrap()
    };
    assert!(!receiver.store_received_pack_part(&request_part(&first_commit), &first_commit).unwrap());
    let first_progress = receiver.pack_download_progress();
    assert_eq!(first_progress.bytes, MAX_PART_BYTES);
    // The receiver now wants another revision. The download of its pack must start from the first byte.
    assert!(!receiver.store_received_pack_part(&request_part(&second_commit), &second_commit).unwrap());
    assert_ne!(receiver.pack_download_progress().pack, first_progress.pack);
    let next_response = request_part(&second_commit);
    assert!(!receiver.store_received_pack_part(&next_response, &second_commit).unwrap());
    assert!(
        matches!(receiver.store_received_pack_part(&next_response, &second_commit), Err(SourceError::Corrupt { .. })),
        "it is here already"
    );
    assert_eq!(receiver.pack_download_progress(), PackDownloadProgress::default());
    let error = loop {
        let mut response = request_part(&second_commit);
        *response.last_mut().unwrap() ^= 1;
        match receiver.store_received_pack_part(&response, &second_commit) {
            Ok(is_complete) => assert!(!is_complete),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, SourceError::Corrupt { .. }), "{error}");
    assert_eq!(receiver.pack_download_progress(), PackDownloadProgress::default());
    assert!(!receiver.has_commit(&second_commit).unwrap());
    while !receiver.store_received_pack_part(&request_part(&second_commit), &second_commit).unwrap() {}
}

#[test]
#[ignore = "takes a minute: make pack-test"]
fn a_node_gets_past_the_longest_answer() {
    let fixture = GitFixture::new();
    let (sender, [_, second_commit]) = large_repo(&fixture, hafen_net::peers::MAX_RESPONSE_BYTES + (20 << 20));
    let receiver = fixture.repo_named("b.git");
    let started_at = std::time::Instant::now();
    let mut response_count = 0;
    while !receiver
        .store_received_pack_part(
            &sender
                .build_pack_part_response(&second_commit, &[], &receiver.pack_download_progress(), MAX_PACK_PART_BYTES)
                .unwrap(),
            &second_commit,
        )
        .unwrap()
    {
        response_count += 1;
    }
    println!("{response_count} parts in {:?}", started_at.elapsed());
    assert!(receiver.has_commit(&second_commit).unwrap());
}
