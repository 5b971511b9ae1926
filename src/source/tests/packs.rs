//! Tests of packs between two nodes, and of what survives gc.

use super::super::{MAX_PACK_PART_BYTES, PackDownloadProgress, Repo, SourceError};
use super::disk::random_bytes;
use super::{GitFixture, git};
use hafen_model::Revision;
use std::path::Path;
use std::time::Duration;

/// The packs and temporary files of a repository. Tests compare them to see that nothing was added.
fn object_files(repo: &Repo) -> Vec<String> {
    let list = |path: &Path| -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(path) else { return Vec::new() };
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    };
    let mut all = list(&repo.path().join("objects/pack"));
    all.extend(list(&repo.path().join("objects")));
    all.extend(list(&repo.path().join("hafen-incoming")));
    all.sort();
    all
}

fn three_commits(world: &GitFixture) -> [Revision; 3] {
    [1, 2, 3].map(|number| {
        world.write(&format!("dir/{number}.yaml"), format!("number: {number}\n").repeat(50));
        world.commit(&format!("commit {number}"))
    })
}

#[test]
fn a_pack_brings_a_peer_up_to_date_and_holds_only_what_it_lacks() {
    let world = GitFixture::new();
    let [first, second, third] = three_commits(&world);
    let (sender, receiver) = (world.repo_named("a.git"), world.repo_named("b.git"));
    world.copy_revision(&sender, &third);
    world.copy_revision(&receiver, &first);
    let full = sender.pack(&third, &[]).unwrap();
    let unknown = Revision::new("1".repeat(40));
    let part = sender.pack(&third, &[first.clone(), unknown, Revision::from("nonsense")]).unwrap();
    assert!(part.len() < full.len(), "{} {}", part.len(), full.len());
    receiver.install_pack(&part, &third).unwrap();
    receiver.install_pack(&part, &third).unwrap();
    assert!(receiver.has_commit(&second).unwrap());
    assert_eq!(receiver.protected_revisions().unwrap().len(), 2);
    let files = receiver.read_files(&third, "dir", Default::default()).unwrap();
    assert_eq!(files, sender.read_files(&third, "dir", Default::default()).unwrap());
    git(receiver.path(), &["fsck", "--strict", "--no-dangling"]);
    // If there is nothing to send, the pack is empty, and installing it succeeds.
    let nothing = sender.pack(&first, &[third]).unwrap();
    assert!(nothing.is_empty());
    receiver.install_pack(&nothing, &second).unwrap();
    assert_eq!(receiver.protected_revisions().unwrap().len(), 3);
}

#[test]
fn an_incomplete_pack_is_refused_and_leaves_nothing() {
    let world = GitFixture::new();
    let [first, second, third] = three_commits(&world);
    let (sender, receiver) = (world.repo_named("a.git"), world.repo_named("b.git"));
    world.copy_revision(&sender, &third);
    let before = object_files(&receiver);
    let part = sender.pack(&third, std::slice::from_ref(&second)).unwrap();
    match receiver.install_pack(&part, &third).unwrap_err() {
        SourceError::Incomplete { revision, missing } => {
            assert_eq!(revision, third);
            assert_ne!(missing, third.to_string());
        }
        other => panic!("{other}"),
    }
    // This pack is complete, but it contains another revision.
    let other = sender.pack(&first, &[]).unwrap();
    assert!(matches!(receiver.install_pack(&other, &third), Err(SourceError::Incomplete { .. })));
    assert!(matches!(receiver.install_pack(&[], &third), Err(SourceError::Incomplete { .. })));
    let after: Vec<_> = object_files(&receiver).into_iter().filter(|name| name != "hafen-incoming").collect();
    assert_eq!(after, before);
    assert!(receiver.protected_revisions().unwrap().is_empty());
    assert!(!receiver.has_commit(&third).unwrap());
}

#[test]
fn a_damaged_pack_is_refused_wherever_the_damage_is() {
    let world = GitFixture::new();
    let [.., third] = three_commits(&world);
    let receiver = world.repo_named("b.git");
    let before = object_files(&receiver);
    let pack = world.clone_as_repo().pack(&third, &[]).unwrap();
    let mut damaged: Vec<Vec<u8>> = [0, 7, 11, 12, pack.len() / 2, pack.len() - 1]
        .into_iter()
        .map(|index| {
            let mut bytes = pack.clone();
            bytes[index] ^= 0x41;
            bytes
        })
        .collect();
    damaged.extend([
        pack[..pack.len() - 30].to_vec(),
        pack[..31].to_vec(),
        vec![0; 100],
        [&pack[..], b"more"].concat(),
    ]);
    for bytes in damaged {
        let error = receiver.install_pack(&bytes, &third).unwrap_err();
        assert!(matches!(error, SourceError::Corrupt { .. }), "{error}");
        assert_eq!(object_files(&receiver), before);
    }
    receiver.install_pack(&pack, &third).unwrap();
}

#[test]
fn kept_revisions_survive_gc_and_forgotten_ones_do_not() {
    let world = GitFixture::new();
    let first = world.commit("first");
    world.write("a.yaml", "a");
    let second = world.commit("second");
    let repo = world.repo();
    world.copy_revision(&repo, &first);
    world.copy_revision(&repo, &second);
    repo.set_main_branch(&first).unwrap();
    git(repo.path(), &["gc", "--quiet", "--prune=now"]);
    assert_eq!(repo.read_files(&second, "", Default::default()).unwrap().len(), 1);
    assert_eq!(repo.main_tip().unwrap(), Some(first.clone()));
    let mut both = vec![first.clone(), second.clone()];
    both.sort();
    assert_eq!(repo.protected_revisions().unwrap(), both);
    repo.remove_gc_protection(&second).unwrap();
    repo.remove_gc_protection(&second).unwrap();
    git(repo.path(), &["gc", "--quiet", "--prune=now"]);
    assert!(!repo.has_commit(&second).unwrap());
    assert!(repo.has_commit(&first).unwrap());
    assert!(matches!(
        repo.protect_from_gc(&second),
        Err(SourceError::NotFound { .. } | SourceError::Incomplete { .. })
    ));
}

#[test]
fn writers_of_the_same_ref_wait_for_each_other() {
    let world = GitFixture::new();
    let first = world.commit("first");
    world.write("a.yaml", "a");
    let second = world.commit("second");
    let repo = world.repo();
    world.copy_revision(&repo, &first);
    world.copy_revision(&repo, &second);
    std::thread::scope(|scope| {
        for turn in 0..8 {
            let (repo, revision) = (&repo, if turn % 2 == 0 { &first } else { &second });
            scope.spawn(move || {
                for _ in 0..50 {
                    repo.protect_from_gc(revision).unwrap();
                    repo.set_main_branch(revision).unwrap();
                }
            });
        }
        // Hold the lock for a while, as git's own commands do.
        let lock = repo.path().join("refs/heads/main.lock");
        while std::fs::File::create_new(&lock).is_err() {}
        std::thread::sleep(std::time::Duration::from_millis(50));
        std::fs::remove_file(&lock).unwrap();
    });
    assert!([first, second].contains(&repo.main_tip().unwrap().unwrap()));
}

#[test]
fn garbage_collection_joins_many_packs() {
    let world = GitFixture::new();
    let repo = world.repo();
    let mut last = None;
    for number in 0..55 {
        world.write("a.yaml", number.to_string());
        let revision = world.commit("again");
        let have: Vec<_> = last.iter().cloned().collect();
        repo.install_pack(&world.clone_as_repo().pack(&revision, &have).unwrap(), &revision).unwrap();
        last = Some(revision);
    }
    repo.collect_garbage(Duration::from_secs(60)).unwrap();
    let packs = object_files(&repo).iter().filter(|name| name.ends_with(".pack")).count();
    assert!(packs <= 2, "{packs}");
    assert_eq!(repo.protected_revisions().unwrap().len(), 55);
    assert_eq!(repo.log(&last.unwrap(), 100).unwrap().len(), 55);
}

/// A repository with two commits of files that do not compress.
fn large_repo(world: &GitFixture, bytes: usize) -> (Repo, [Revision; 2]) {
    let noise = random_bytes(bytes);
    let (first, second) = noise.split_at(bytes / 3);
    let revisions = [first, second].map(|bytes| {
        world.write("pictures/a.png", bytes);
        world.commit("a picture")
    });
    (world.clone_as_repo(), revisions)
}

#[test]
fn a_large_pack_arrives_in_parts_and_goes_on_after_a_break() {
    const LIMIT: u64 = 64 << 10;
    let world = GitFixture::new();
    let (sender, [first, second]) = large_repo(&world, 1 << 20);
    let receiver = world.repo_named("b.git");
    let request_part = |have: &[Revision]| {
        sender.build_pack_part_response(&second, have, &receiver.pack_download_progress(), LIMIT).unwrap()
    };
    let mut answers = 0;
    loop {
        let answer = request_part(&[]);
        answers += 1;
        assert!(answer.len() as u64 <= LIMIT + 100, "{}", answer.len());
        if answers % 5 == 0 {
            // This answer is lost on its way. The next one has the same part.
            assert_eq!(request_part(&[]), answer);
        }
        assert!(!receiver.has_commit(&second).unwrap(), "nothing is used before it is complete");
        if receiver.store_received_pack_part(&answer, &second).unwrap() {
            break;
        }
    }
    assert_eq!(answers, (1 << 20) / LIMIT + 1);
    assert!(receiver.has_commit(&first).unwrap() && receiver.protected_revisions().unwrap() == [second.clone()]);
    assert_eq!(receiver.pack_download_progress(), PackDownloadProgress::default());
    git(receiver.path(), &["fsck", "--strict", "--no-dangling"]);
    assert_eq!(std::fs::read_dir(sender.path().join("hafen-outgoing")).unwrap().count(), 1, "the list of revisions");
    // A node that lacks nothing gets an empty pack, and a small pack comes whole, as in release 0.1.
    assert_eq!(request_part(std::slice::from_ref(&second)), b"");
    world.write("a.yaml", "a: b\n");
    let third = world.commit("a small one");
    let answer = sender.build_pack_part_response(&third, &[second], &receiver.pack_download_progress(), LIMIT).unwrap();
    assert!(answer.starts_with(b"PACK"));
    assert!(receiver.store_received_pack_part(&answer, &third).unwrap());
}

#[test]
fn parts_of_another_or_a_damaged_pack_are_dropped() {
    const LIMIT: u64 = 64 << 10;
    let world = GitFixture::new();
    let (sender, [first, second]) = large_repo(&world, 300 << 10);
    let receiver = world.repo_named("b.git");
    let request_part = |revision: &Revision| {
        sender.build_pack_part_response(revision, &[], &receiver.pack_download_progress(), LIMIT).unwrap()
    };
    assert!(!receiver.store_received_pack_part(&request_part(&first), &first).unwrap());
    let first_progress = receiver.pack_download_progress();
    assert_eq!(first_progress.bytes, LIMIT);
    // The target has changed. The other pack begins at its start.
    assert!(!receiver.store_received_pack_part(&request_part(&second), &second).unwrap());
    assert_ne!(receiver.pack_download_progress().pack, first_progress.pack);
    let next = request_part(&second);
    assert!(!receiver.store_received_pack_part(&next, &second).unwrap());
    assert!(
        matches!(receiver.store_received_pack_part(&next, &second), Err(SourceError::Corrupt { .. })),
        "it is here already"
    );
    assert_eq!(receiver.pack_download_progress(), PackDownloadProgress::default());
    let error = loop {
        let mut answer = request_part(&second);
        *answer.last_mut().unwrap() ^= 1;
        match receiver.store_received_pack_part(&answer, &second) {
            Ok(done) => assert!(!done),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, SourceError::Corrupt { .. }), "{error}");
    assert_eq!(receiver.pack_download_progress(), PackDownloadProgress::default());
    assert!(!receiver.has_commit(&second).unwrap());
    while !receiver.store_received_pack_part(&request_part(&second), &second).unwrap() {}
}

#[test]
#[ignore = "takes a minute: more than one answer between nodes can hold"]
fn a_node_gets_past_the_longest_answer() {
    let world = GitFixture::new();
    let (sender, [_, second]) = large_repo(&world, hafen_net::peers::MAX_RESPONSE_BYTES + (20 << 20));
    let receiver = world.repo_named("b.git");
    let start = std::time::Instant::now();
    let mut answers = 0;
    while !receiver
        .store_received_pack_part(
            &sender
                .build_pack_part_response(&second, &[], &receiver.pack_download_progress(), MAX_PACK_PART_BYTES)
                .unwrap(),
            &second,
        )
        .unwrap()
    {
        answers += 1;
    }
    println!("{answers} parts in {:?}", start.elapsed());
    assert!(receiver.has_commit(&second).unwrap());
}
