//! Deliberate errors in the code, and the checkers that must find them. They prove that the checkers work.
//!
//! Only with the cargo feature `mutants`. The search for each error uses the same seeds; without the error, all of them
//! pass.

use super::{Invariant, Schedule, run};
use Invariant as I;
use hafen_model::planted::{Planted, plant};

/// The number of seeds in which each error must be found.
pub const MAX_SEEDS: u64 = 10_000;

/// The invariants that each error may break. Breaking any one of them counts as found.
pub const EXPECTED_VIOLATIONS: &[(Planted, &[Invariant])] = &[
    (Planted::GrantedPastLimit, &[I::Limits, I::Claims]),
    (Planted::PromotedPastLimit, &[I::Limits]),
    // With a report for an earlier claim, the log also believes that a service runs, and starts the services that need
    // it.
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

/// The result of a search.
#[derive(Debug, Clone)]
pub struct MutantDetection {
    pub seed: u64,
    pub invariant: Invariant,
    pub message: String,
    /// Whether the broken invariant is one of the expected ones.
    pub is_expected: bool,
}

/// Searches for a deliberate error with `seeds` seeds. None: no checker reported anything.
pub fn detect_mutant(fault: Planted, expected: &[Invariant], seeds: u64) -> Option<MutantDetection> {
    super::clear_cache();
    plant(Some(fault));
    let detection = (1..=seeds).find_map(|seed| {
        let violation = run(&Schedule::from_seed(seed)).err()?;
        let is_expected = expected.contains(&violation.invariant);
        Some(MutantDetection { seed, invariant: violation.invariant, message: violation.message, is_expected })
    });
    plant(None);
    super::clear_cache();
    detection
}
