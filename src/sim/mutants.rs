//! Lists the bugs that can be injected into hafen's code, and the checkers that must detect each of them. This tests
//! the checkers.
//!
//! The module needs the cargo feature `mutants`. Each bug is tested with the same seeds, all of which pass without an
//! injected bug.

use super::{Invariant, Schedule, run};
use Invariant as I;
use hafen_model::planted::{Planted, plant};

/// The number of seeds within which the checkers must detect each injected bug.
pub const MAX_SEEDS: u64 = 10_000;

/// For each bug that can be injected, the invariants that it may violate. A violation of any one of them counts as
/// detection.
pub const EXPECTED_VIOLATIONS_BY_MUTANT: &[(Planted, &[Invariant])] = &[
    (Planted::GrantedPastLimit, &[I::Limits, I::Claims]),
    (Planted::PromotedPastLimit, &[I::Limits]),
    // With this bug, the log also accepts a report about an earlier claim. It then wrongly believes that the service
    // runs, and starts the services that depend on it.
    (Planted::KeyWithoutEpoch, &[I::Evidence, I::Claims, I::Limits, I::Release, I::Order]),
    (Planted::EpochRepeats, &[I::Claims]),
    (Planted::ReleasedByMonitor, &[I::Evidence, I::Limits, I::Claims]),
    (Planted::ReleasedUnseen, &[I::Evidence, I::Limits, I::Claims]),
    (Planted::LeaseFromReceipt, &[I::Evidence, I::Limits]),
    (Planted::OldBootAccepted, &[I::Burnt]),
    (Planted::OtherTermAccepted, &[I::Leader, I::Clock]),
    (Planted::ClearedInFence, &[I::Claims]),
    (Planted::SuspectedByOne, &[I::Suspicion]),
    (Planted::EarlyLookAlwaysOff, &[I::Suspicion]),
    (Planted::OverdueIsOff, &[I::Evidence, I::Limits]),
    (Planted::OneDeviceOfLevel, &[I::Evidence, I::Limits]),
    (Planted::ActsAfterRelease, &[I::Release, I::Claims]),
    (Planted::ActsBeforeJoin, &[I::Claims, I::Release]),
    (Planted::JoinDropsClaims, &[I::Evidence, I::Limits]),
    (Planted::AdoptsWithoutJournal, &[I::Claims, I::Limits, I::Evidence, I::Pinned]),
    (Planted::StopsWithNewParams, &[I::Pinned]),
    (Planted::ProbedByOne, &[I::Limits]),
    (Planted::StaleAssignment, &[I::Claims, I::Limits]),
    (Planted::OrderIgnored, &[I::Order]),
    (Planted::AcknowledgedBeforeSync, &[I::Acknowledged]),
    (Planted::OldDiskVotes, &[I::Acknowledged]),
    (Planted::WallClockBelieved, &[I::Clock]),
    (Planted::RefusalLeavesTrace, &[I::Refused]),
    (Planted::SnapshotForgets, &[I::Replicas]),
    (Planted::BurntKeepsClaims, &[I::Burnt, I::Claims, I::Fixpoint]),
    (Planted::RefusedSpins, &[I::Rest]),
    (Planted::StartsUntold, &[I::Notices]),
    (Planted::KeepsWithoutQuorum, &[I::Quorum]),
    (Planted::OtherEndForgotten, &[I::Evidence, I::Limits, I::Claims]),
    (Planted::FencesNoSilentNode, &[I::Fixpoint]),
    (Planted::NotRunFails, &[I::Harmless]),
    (Planted::LeftoversReleased, &[I::Evidence, I::Limits]),
    (Planted::HeardIsOnline, &[I::Suspicion]),
    (Planted::OneClockCounts, &[I::Clock]),
    (Planted::MaintenanceElapses, &[I::Evidence, I::Limits, I::Claims]),
    (Planted::DistrustedProves, &[I::Evidence, I::Limits]),
    (Planted::FailedMoveStops, &[I::Harmless]),
    (Planted::FenceHitsNextBoot, &[I::Harmless]),
    (Planted::WishFences, &[I::Harmless]),
    (Planted::OldLimitsCount, &[I::Fixpoint]),
    (Planted::FailuresOutliveChange, &[I::Fixpoint]),
    (Planted::OldReadingsCount, &[I::Fixpoint]),
    (Planted::OldGenerationGoesOn, &[I::Fixpoint]),
    (Planted::FilesUnchecked, &[I::Files]),
    (Planted::TakenTooEarly, &[I::Fixpoint]),
    (Planted::ResumedEarly, &[I::Guests]),
    (Planted::MigratedByMissingProcess, &[I::Guests]),
    (Planted::TwoPrimariesLeft, &[I::Fixpoint, I::Guests]),
    (Planted::BehindForgotten, &[I::Guests]),
    (Planted::MissingDiskMadeAnew, &[I::Guests]),
    (Planted::DoubtIgnored, &[I::Data]),
    (Planted::SuspectStaysInSync, &[I::Data]),
    (Planted::RejoinAfterLoss, &[I::Data]),
    (Planted::RenameForgetsReplicas, &[I::Data]),
    (Planted::RenameEndsOverride, &[I::Identity]),
    (Planted::RollbackUnchecked, &[I::Trial]),
    (Planted::UntriedIsGood, &[I::Trial]),
    (Planted::FilesLeaveEarly, &[I::Files]),
    (Planted::FailedStopFencesAgain, &[I::Harmless]),
    (Planted::FailedStopLosesQuorum, &[I::Harmless]),
];

/// The first violation that the checkers reported for an injected bug.
#[derive(Debug, Clone)]
pub struct MutantDetection {
    pub seed: u64,
    pub invariant: Invariant,
    pub message: String,
    /// Whether the broken invariant is one of the expected ones.
    pub is_expected: bool,
}

/// Injects a bug, and runs up to `seeds` seeds until a checker reports a violation. Returns `None` if none does.
pub fn detect_mutant(fault: Planted, expected: &[Invariant], seeds: u64) -> Option<MutantDetection> {
    super::clear_started_cluster_cache();
    plant(Some(fault));
    let detection = (1..=seeds).find_map(|seed| {
        let violation = run(&Schedule::from_seed(seed)).err()?;
        let is_expected = expected.contains(&violation.invariant);
        Some(MutantDetection { seed, invariant: violation.invariant, message: violation.message, is_expected })
    });
    plant(None);
    super::clear_started_cluster_cache();
    detection
}
