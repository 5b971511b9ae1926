//! Runs random schedules and the scripts in `cases`. Also tests the simulator itself.

use super::*;
use crate::schedule::SEEDS_PER_CLUSTER;
use expect_test::{expect, expect_file};

/// A debug build is slow. CI continues with an optimised one, and `make sim` searches new seeds.
const SEED_COUNT: u64 = 60;

#[test]
fn clusters_stay_safe_under_faults_and_recover_when_they_end() {
    let mut notified_clone_op_count = 0;
    let mut reload_count = 0;
    for seed in (1..).step_by(SEEDS_PER_CLUSTER as usize).take(SEED_COUNT as usize) {
        let stats = match run(&Schedule::from_seed(seed)) {
            Ok(stats) => stats,
            Err(violation) => panic!("seed {seed}: {violation}\nagain: hafen sim replay {seed}"),
        };
        notified_clone_op_count += stats.notified_clone_op_count;
        reload_count += stats.reload_count;
    }
    assert!(notified_clone_op_count > SEED_COUNT / 4, "only {notified_clone_op_count} clone notifications");
    assert!(reload_count > 0, "no reload was simulated");
}

fn trace_texts(lines: Vec<TraceLine>) -> Vec<String> {
    lines.into_iter().map(|line| line.text).collect::<Vec<_>>()
}

#[test]
fn same_seed_gives_the_same_trace() {
    for seed in [1, 77, 4_711] {
        let schedule = Schedule::from_seed(seed);
        assert_eq!(trace_texts(run_with_trace(&schedule).0), trace_texts(run_with_trace(&schedule).0));
    }
}

/// Runs every script, and compares the events with those recorded in its file. `UPDATE_EXPECT=1` writes the new events
/// to the file.
#[test]
fn every_script_produces_its_recorded_trace() {
    let dir = hafen_model::testing::repository_path("src/sim/cases");
    let mut files: Vec<_> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    assert!(!files.is_empty());
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        match script::play(&text) {
            Ok(trace) => expect_file![&file].assert_eq(&trace),
            Err(error) => panic!("{}: {error}", file.display()),
        }
    }
}

#[test]
fn failed_expectation_reports_the_actual_state() {
    let text = "# wrong\nnodes n1 n2 n3\nresources db\ndb rather on n1\nbegin\nexpect db on n2\n";
    let failure = script::play(text).unwrap_err();
    assert!(matches!(failure.error, script::ScriptError::Unmet { .. }), "{failure}");
    assert_eq!((failure.line_number, failure.sentence.as_str()), (6, "expect db on n2"));
    expect![[r#"line 6: expect db on n2: db runs on ["n1"], claims ["db@n1 Running"]"#]]
        .assert_eq(failure.to_string().lines().next().unwrap());
}
