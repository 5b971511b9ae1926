//! Tests that a word of a program survives nowhere in the copies for viewers.

use super::*;
use expect_test::expect;
use hafen_model::{Digest, FileSetId, FileStatus, LogIndex, MonitorResult, ResourceId, Revision};
use hafen_state::deploy::rollout::{RolledBackRevision, Trial};
use hafen_state::testing::TestCluster;
use hafen_state::{
    Alarm, Event, EventKind, FailureKind, FenceOutcome, FileReport, PowerOnAfterFenceState, UnusableDevice,
};

const MARKER: &str = "kumquat";

fn cluster_that_quotes_programs() -> TestCluster {
    let output = || format!("{MARKER}: cannot open {MARKER}");
    let failure = || format!("stop of db@n1 failed: {}", output());
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["db", "web"]).add_running(&["db@n1"]).set_fencing_levels("n2", 1).suspect("n2");
    cluster.add_failure("db@n1", FailureKind::Failed).text = failure();
    cluster.add_history("db@n1", 1).last_failure = failure();
    cluster.set_probe("web", "n3", MonitorResult::NotInstalled);
    let attempt = cluster.add_fence_attempt("n2", 0, "n1");
    attempt.reason = failure();
    attempt.outcome = Some(FenceOutcome::Failed(output()));
    attempt.switch_on = PowerOnAfterFenceState::Failed(output());

    let state = &mut cluster.state;
    state.probes.values_mut().for_each(|probe| probe.text = output());
    state.assignment.values_mut().for_each(|placed| placed.to.reason = Reason::FailedBlocked { what: failure() });
    let node = state.nodes.get_mut("n2").unwrap();
    node.suspicion.as_mut().unwrap().reason = failure();
    node.bad_devices.insert("pdu".into(), UnusableDevice { since_ms: 0, reason: output() });
    let report =
        FileReport { stamp: Digest::default(), epoch: None, status: FileStatus::Unfit(output()), note: output() };
    state.store_file_report(&FileSetId::from(&ResourceId::from("web")), &"n1".into(), report, LogIndex(1));
    state.alarms.push(Alarm::new(LogIndex(1), 0, format!("the target is not confirmed: {}", failure())));
    state.rollout.trial = Trial::Failed { reason: failure(), excused: Default::default() };
    state.rollout.rolled_back.push(RolledBackRevision {
        revision: Revision::new("a".repeat(40)),
        semantic_digest: Digest::default(),
        at_ms: 0,
        reason: failure(),
    });
    cluster
}

#[test]
fn the_state_loses_all_output_and_keeps_its_plan() {
    let cluster = cluster_that_quotes_programs();
    let redacted = redacted_state(&cluster.state);
    let dump = format!("{redacted:#?}");
    assert_eq!(dump.lines().find(|line| line.contains(MARKER)), None);
    let waits =
        |state| hafen_plan::order(&cluster.spec, state).verdicts().values().map(std::mem::discriminant).collect();
    let (original_waits, redacted_waits): (Vec<_>, Vec<_>) = (waits(&cluster.state), waits(&redacted));
    assert_eq!(original_waits, redacted_waits);
}

#[test]
fn stored_events_keep_what_happened_and_lose_the_output() {
    let blocked = Reason::FailedBlocked { what: format!("stop of db@n1 failed: {MARKER}") };
    let mut texts = String::new();
    for (kind, reason, text) in [
        (EventKind::Failed, None, "start of db:1@n1 failed: kumquat: no such file"),
        (EventKind::Failed, None, "monitor of db@n1 found it not running: "),
        (EventKind::FenceStarted, None, "fencing n1 with pdu from n2: stop of db@n1 failed: kumquat"),
        (EventKind::FenceFailed, None, "fencing n1 (level 1) failed: `off` exited with 1: kumquat"),
        (EventKind::FenceCheck, None, "fencing device pdu cannot be used by n1: kumquat"),
        (EventKind::Files, None, "the files of web on n1 cannot be used: kumquat"),
        (EventKind::Disk, None, "the disk root on n1: kumquat"),
        (EventKind::Target, None, "returned from aaaa to bbbb (hafen): db: kumquat"),
        (EventKind::Assigned, Some(blocked), "db is to be Started on n1: stop of db@n1 failed: kumquat"),
        (EventKind::Assigned, Some(Reason::Placed), "db is to be Started on n1: the best node for it"),
    ] {
        let node = Some("n1".into());
        let event = Event {
            index: LogIndex(1),
            at_ms: 0,
            kind,
            node,
            instance: None,
            reason,
            text: text.into(),
            details: None,
            bookkeeping: false,
        };
        let redacted = redacted_event(&event);
        assert!(!format!("{redacted:?}").contains(MARKER), "{redacted:?}");
        texts += &format!("{}\n", redacted.text.trim_end());
    }
    expect![[r#"
        start of db:1@n1 failed: details hidden from viewers
        monitor of db@n1 found it not running:
        fencing n1 with pdu from n2: details hidden from viewers
        fencing n1 (level 1) failed: details hidden from viewers
        fencing device pdu cannot be used by n1: details hidden from viewers
        the files of web on n1 cannot be used: details hidden from viewers
        the disk root on n1: details hidden from viewers
        returned from aaaa to bbbb (hafen): details hidden from viewers
        db is to be Started on n1: details hidden from viewers
        db is to be Started on n1: the best node for it
    "#]]
    .assert_eq(&texts);
}
