//! A primary that records the loss of its replication, as DRBD's `fence-peer` handler does.

use super::*;
use crate::pair::{Alone, AloneProof};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

pub fn replication_lost_command(node: &str) -> Command {
    Command::ReplicationLost { resource: "drbd".into(), node: node.into(), boot: incarnation(node, 1, 1).boot }
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// The primary notices a cut link, and blocks its writes.
    Cut,
    ReplicaNoticesCut,
    HandlerAsks,
    Resync,
    BeginCheck {
        is_on_primary: bool,
    },
    ReportCheck {
        is_on_primary: bool,
    },
}

const STEPS: [Step; 8] = [
    Step::Cut,
    Step::ReplicaNoticesCut,
    Step::HandlerAsks,
    Step::Resync,
    Step::BeginCheck { is_on_primary: true },
    Step::BeginCheck { is_on_primary: false },
    Step::ReportCheck { is_on_primary: true },
    Step::ReportCheck { is_on_primary: false },
];

/// What DRBD shows on one node, and the `promoteIf` that has read it and is not reported yet.
#[derive(Default)]
struct DrbdView {
    is_disconnected: bool,
    check: Option<(LogIndex, bool)>,
}

/// DRBD with its primary on n1 and its replica on n2.
struct Drbd {
    fixture: StateFixture,
    primary: DrbdView,
    replica: DrbdView,
    replica_lacks_writes: bool,
}

impl Drbd {
    fn take(&mut self, step: Step) {
        match step {
            Step::Cut => self.primary.is_disconnected = true,
            Step::ReplicaNoticesCut => self.replica.is_disconnected = self.primary.is_disconnected,
            Step::HandlerAsks => {
                self.fixture.apply_ok(replication_lost_command("n1"));
                self.replica_lacks_writes = self.primary.is_disconnected;
            }
            Step::Resync => {
                (self.primary.is_disconnected, self.replica.is_disconnected) = (false, false);
                self.replica_lacks_writes = false;
            }
            Step::BeginCheck { is_on_primary } => {
                let view = if is_on_primary { &mut self.primary } else { &mut self.replica };
                view.check = Some((self.fixture.state.index, !view.is_disconnected));
            }
            Step::ReportCheck { is_on_primary } => self.report_check(is_on_primary),
        }
    }

    fn report_check(&mut self, is_on_primary: bool) {
        let resource = "drbd".into();
        let command = match (is_on_primary, self.primary.check, self.replica.check) {
            (true, Some((began, true)), _) => Command::ReplicationRestored { resource, node: "n1".into(), began },
            (false, _, Some((began, in_sync))) => Command::InSync { resource, node: "n2".into(), began, in_sync },
            _ => return,
        };
        let answer = self.fixture.try_apply(command);
        assert!(matches!(answer, Ok(()) | Err(Refusal::StaleObservation | Refusal::NothingToDo)), "{answer:?}");
    }

    fn is_replica_in_sync_in_log(&self) -> bool {
        self.fixture.state.primaries["drbd"].is_current(&"n2".into())
    }
}

#[test]
fn a_replica_that_lacks_writes_is_never_in_sync_and_returns_after_a_resync() {
    let steps = prop::collection::vec(prop::sample::select(&STEPS[..]), 1..60);
    let result = TestRunner::deterministic().run(&steps, |steps| {
        let (primary, replica) = (DrbdView::default(), DrbdView::default());
        let mut drbd = Drbd { fixture: replicated_cluster(), primary, replica, replica_lacks_writes: false };
        for step in steps {
            drbd.take(step);
            prop_assert!(!drbd.replica_lacks_writes || !drbd.is_replica_in_sync_in_log());
        }
        drbd.take(Step::Resync);
        for is_on_primary in [true, false] {
            drbd.take(Step::BeginCheck { is_on_primary });
            drbd.take(Step::ReportCheck { is_on_primary });
        }
        prop_assert!(drbd.is_replica_in_sync_in_log());
        Ok(())
    });
    result.unwrap();
}

hafen_model::found_by!(
    planted_replication_restored_by_old_check,
    ReplicationRestoredByOldCheck,
    a_replica_that_lacks_writes_is_never_in_sync_and_returns_after_a_resync
);
hafen_model::found_by!(
    planted_replica_in_sync_without_replication,
    ReplicaInSyncWithoutReplication,
    a_replica_that_lacks_writes_is_never_in_sync_and_returns_after_a_resync
);

#[test]
fn only_a_primary_with_all_writes_may_write_alone() {
    let mut fixture = replicated_cluster();
    assert!(matches!(fixture.try_apply(replication_lost_command("n2")), Err(Refusal::NotAllowed { .. })));
    // In a maintenance, an operator may promote by hand. The first node that asks then wins.
    fixture.begin_maintenance("ms");
    fixture.apply_ok(replication_lost_command("n2"));
    assert!(matches!(fixture.try_apply(replication_lost_command("n1")), Err(Refusal::NotAllowed { .. })));
}

#[test]
fn a_loss_that_is_recorded_during_a_promotion_outlasts_it() {
    let mut fixture = replicated_cluster();
    fixture.fence_off("n1");
    assert!(matches!(fixture.try_apply(replication_lost_command("n1")), Err(Refusal::FencedBoot { .. })));
    fixture.add_assignment("drbd:1@n2", Role::Promoted);
    fixture.advance("drbd:1@n2", Phase::Promoting).unwrap();
    fixture.apply_ok(replication_lost_command("n2"));
    assert!(!fixture.may_promote("drbd", "n1"));
    fixture.report("drbd:1@n2", ActionKind::Promote, 0).unwrap();
    let record = &fixture.state.primaries["drbd"];
    assert!(record.replication_lost_at.is_some() && record.diverged.is_empty());
}

#[test]
fn a_primary_may_write_alone_until_it_has_followed_a_commit() {
    let ask_after_commit = |name: &str, change: fn(&mut StateFixture)| {
        let mut fixture = replicated_cluster();
        change(&mut fixture);
        fixture.push("3");
        let boot = incarnation("n1", 1, 1).boot;
        fixture.apply_ok(Command::ReplicationLost { resource: name.into(), node: "n1".into(), boot });
        assert!(!fixture.state.primaries[name].is_current(&"n2".into()));
    };
    ask_after_commit("disk", |fixture| {
        fixture.rename("drbd", "disk");
        give_promote_if(&mut fixture.manifests.spec, "disk");
    });
    ask_after_commit("drbd", |fixture| {
        for file_set in Arc::make_mut(&mut fixture.manifests.spec.files).sets.values_mut() {
            file_set.eligible_nodes.remove("n1");
        }
    });
    ask_after_commit("drbd", |fixture| {
        let spec = &mut fixture.manifests.spec;
        spec.resources.remove("drbd");
        spec.clones.clear();
        spec.files = Arc::default();
    });
}

#[test]
fn the_winner_of_a_tie_is_in_sync_unless_the_lost_primary_was_in_maintenance() {
    for is_in_maintenance in [false, true] {
        let mut fixture = replicated_cluster();
        if is_in_maintenance {
            fixture.begin_maintenance("ms");
        }
        let proof = AloneProof::Confirmed { by: "ann".into(), reason: "no power".into() };
        let incarnation = incarnation("n2", 1, 1);
        let alone = Alone { node: "n2".into(), incarnation, peer: "n1".into(), proof, disk_win: None };
        fixture.apply_ok(Command::Alone(alone));
        assert_eq!(fixture.may_promote("drbd", "n2"), !is_in_maintenance);
    }
}
