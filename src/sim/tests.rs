//! Runs the seeds of every test run, and tests the simulator itself.

use super::*;
use expect_test::expect_file;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The number of seeds in every test run; `make sim` runs more.
const SEEDS: u64 = 3_000;
/// After this time, a slow machine stops early, but it always runs at least a hundredth of the seeds.
const AT_MOST: Duration = Duration::from_secs(30);

#[test]
fn clusters_stay_safe_under_faults_and_recover_when_they_end() {
    let (next, bad, begun) = (AtomicU64::new(1), AtomicU64::new(u64::MAX), Instant::now());
    let (announced, reloads) = (AtomicU64::new(0), AtomicU64::new(0));
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let late = begun.elapsed() > AT_MOST && seed > SEEDS / 100;
                    if seed >= SEEDS || late || bad.load(Ordering::Relaxed) != u64::MAX {
                        return;
                    }
                    match run(&Schedule::of(seed)) {
                        Ok(stats) => {
                            announced.fetch_add(stats.announced, Ordering::Relaxed);
                            reloads.fetch_add(stats.reloads, Ordering::Relaxed);
                        }
                        Err(_) => _ = bad.fetch_min(seed, Ordering::Relaxed),
                    }
                }
            });
        }
    });
    let done = next.into_inner().min(SEEDS);
    let bad = bad.into_inner();
    if bad != u64::MAX {
        let violation = run(&Schedule::of(bad)).expect_err("the same seed tells the same story");
        panic!("seed {bad}: {violation}\nagain: hafen sim replay {bad}");
    }
    let (announced, reloads) = (announced.into_inner(), reloads.into_inner());
    assert!(done < 500 || (announced > done / 4 && reloads > 0), "the simulation hardly announces or reloads anything");
}

#[test]
fn a_seed_tells_the_same_story_twice() {
    for seed in [1, 77, 4_711] {
        let schedule = Schedule::of(seed);
        let text = |lines: Vec<Line>| lines.into_iter().map(|line| line.text).collect::<Vec<_>>();
        assert_eq!(text(tell(&schedule).0), text(tell(&schedule).0));
    }
}

/// Runs every script, and compares its story with the one in its file. `UPDATE_EXPECT=1` writes the new story to the
/// file.
#[test]
fn every_script_tells_its_story() {
    let folder = hafen_model::testing::repository_path("src/sim/cases");
    let mut files: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|ending| ending == "txt"));
    files.sort();
    assert!(!files.is_empty());
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        match script::play(&text) {
            Ok(story) => expect_file![&file].assert_eq(&story),
            Err(error) => panic!("{}: {error}", file.display()),
        }
    }
}

#[test]
fn a_script_whose_expectation_does_not_hold_says_what_is_so_instead() {
    let text = "# wrong\nnodes n1 n2 n3\nresources db\ndb rather on n1\nbegin\nexpect db on n2\n";
    let why = script::play(text).unwrap_err();
    assert!(why.starts_with("line 6: expect db on n2: db runs on [\"n1\"]"), "{why}");
}

/// A rollback brings an order back while a node proposes a claim.
#[test]
fn a_claim_from_before_a_new_target_is_refused() {
    assert_eq!(run(&Schedule::of(29_018_157)).err(), None);
}

/// The answer to the release of a blocked claim is lost, and a rollback unblocks that claim.
#[test]
fn nothing_runs_under_a_blocked_claim_while_its_release_is_under_way() {
    assert_eq!(run(&Schedule::of(36_129)).err(), None);
}

/// The disk of the target stalls, and the target then loses its quorum.
#[test]
fn a_live_migration_waits_until_its_target_has_read_its_claim() {
    assert_eq!(run(&Schedule::of(900_003_700)).err(), None);
}

hafen_model::found_by!(
    planted_moves_before_claim_is_read,
    MovesBeforeClaimIsRead,
    a_live_migration_waits_until_its_target_has_read_its_claim
);
