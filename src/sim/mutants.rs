//! Lists the bugs that can be injected into hafen's code, and the checkers that must detect each of them. This tests
//! the checkers.
//!
//! The module needs the cargo feature `mutants`. Each bug is tested with the same seeds, all of which pass without an
//! injected bug.

use super::{Invariant, Schedule, run};
use crate::schedule::traits::{Fencing, Layout, ServiceKind, Timeouts, Traits};
use Invariant as I;
use hafen_model::planted::{Planted, plant};

/// The number of seeds within which the checkers must detect each injected bug.
pub const MAX_SEEDS: u64 = 10_000;

/// For each bug that can be injected, the invariants that it may violate. A violation of any one of them counts as
/// detection.
const EXPECTED_VIOLATIONS_BY_MUTANT: &[(Planted, &[Invariant])] = &[
    (Planted::GrantedPastLimit, &[I::InstanceLimits, I::Claims]),
    (Planted::PromotedPastLimit, &[I::InstanceLimits]),
    (Planted::EpochRepeats, &[I::Claims]),
    (Planted::UpdateIgnoresStoppedInstance, &[I::RollingUpdates]),
    (Planted::UpdateContinuesAfterFailure, &[I::RollingUpdates]),
    (Planted::UpdateIgnoresAtLeast, &[I::RollingUpdates]),
    (Planted::ReleasedByMonitor, &[I::Evidence, I::InstanceLimits, I::Claims]),
    (Planted::ReleasedWithoutProbe, &[I::Evidence, I::InstanceLimits, I::Claims]),
    (Planted::SuspectNodeIsGranted, &[I::Evidence, I::InstanceLimits]),
    (Planted::LeaseExpiresByOneReport, &[I::Evidence, I::InstanceLimits]),
    (Planted::FencedBootRejoins, &[I::FencedBoots]),
    (Planted::OtherTermAccepted, &[I::LeaderOnlyCommands, I::AgreedTime]),
    (Planted::SuspicionClearedDuringFencing, &[I::Claims]),
    (Planted::SuspectedByLeaderAlone, &[I::JustifiedSuspicions]),
    (Planted::PowerCheckAlwaysReadsOff, &[I::JustifiedSuspicions]),
    (Planted::OverdueFencingSucceeds, &[I::Evidence, I::InstanceLimits]),
    (Planted::FirstDeviceCompletesLevel, &[I::Evidence, I::InstanceLimits]),
    (Planted::ActsAfterRelease, &[I::NoActionDuringRelease, I::Claims]),
    (Planted::ActsBeforeJoin, &[I::Claims, I::NoActionDuringRelease]),
    (Planted::JoinDropsClaims, &[I::Evidence, I::InstanceLimits]),
    (Planted::RestartLeavesOperationsRunning, &[I::Claims, I::InstanceLimits, I::Evidence, I::StartParameters]),
    (Planted::StopsWithNewParams, &[I::StartParameters]),
    (Planted::ProbedOnlyOnStartingNode, &[I::InstanceLimits]),
    (Planted::StaleAssignment, &[I::Claims, I::InstanceLimits]),
    (Planted::OrderIgnored, &[I::Order]),
    (Planted::AcknowledgedBeforeSync, &[I::CommittedEntriesKept]),
    (Planted::VotesWithRestoredDisk, &[I::CommittedEntriesKept]),
    (Planted::TimeFollowsClockJumps, &[I::AgreedTime]),
    (Planted::RefusedCommandChangesState, &[I::RefusalChangesNothing]),
    (Planted::SnapshotLosesState, &[I::SnapshotReplay]),
    (Planted::FencedBootKeepsClaims, &[I::FencedBoots, I::Claims, I::Convergence]),
    (Planted::RefusedProposalRepeatsForever, &[I::QuietWhenIdle]),
    (Planted::StartsBeforeNotifications, &[I::CloneNotifications]),
    (Planted::RunsWithoutQuorum, &[I::Quorum]),
    (Planted::MigrationPeerClaimForgotten, &[I::Evidence, I::InstanceLimits, I::Claims]),
    (Planted::FencesNoSilentNode, &[I::Convergence, I::TimelyRecovery]),
    (Planted::NotRunCountsAsFailure, &[I::NoNeedlessFencing]),
    (Planted::ReleasedWithLingeringProcesses, &[I::Evidence, I::InstanceLimits]),
    (Planted::LaggingNodeCountsAsOnline, &[I::JustifiedSuspicions]),
    (Planted::TimeFollowsLeaderClock, &[I::AgreedTime]),
    (Planted::MaintenanceTimeCountsAsEvidence, &[I::Evidence, I::InstanceLimits, I::Claims]),
    (Planted::DistrustedDeviceGivesEvidence, &[I::Evidence, I::InstanceLimits]),
    (Planted::FailedMigrationStopsSource, &[I::NoNeedlessFencing]),
    (Planted::OptionalMigrationCausesFencing, &[I::NoNeedlessFencing]),
    (Planted::CloneKeepsOldLimits, &[I::Convergence]),
    (Planted::FailuresOutliveChange, &[I::Convergence]),
    (Planted::ReportsBeforeDiskRestoreCount, &[I::Convergence]),
    (Planted::ExcludedNodeRunsAfterRecover, &[I::Convergence]),
    (Planted::FilesUnchecked, &[I::Files]),
    (Planted::FilesCountAsLoadedEarly, &[I::Convergence]),
    (Planted::GuestResumedEarly, &[I::Guests]),
    (Planted::MigratedByMissingProcess, &[I::Guests]),
    (Planted::TwoPrimariesLeft, &[I::Convergence, I::Guests]),
    (Planted::OutdatedDiskNotRecorded, &[I::Guests]),
    (Planted::MissingDiskRecreated, &[I::Guests]),
    (Planted::FailedPromoteIfIgnored, &[I::ReplicaData]),
    (Planted::RejoinAfterLoss, &[I::ReplicaData]),
    (Planted::RenameForgetsReplicas, &[I::ReplicaData, I::Convergence]),
    (Planted::RenameEndsOverride, &[I::OverridesSurviveCommits]),
    (Planted::RollbackUnchecked, &[I::Rollbacks]),
    (Planted::UntriedCommitCountsAsGood, &[I::Rollbacks]),
    (Planted::FilesRemovedBeforeStop, &[I::Files]),
    (Planted::FailedStopFencesAgain, &[I::NoNeedlessFencing]),
    (Planted::FailedStopLosesQuorum, &[I::NoNeedlessFencing]),
];

/// The same for the bugs that only a pair can show. They are searched among the seeds of pairs.
const EXPECTED_VIOLATIONS_BY_PAIR_MUTANT: &[(Planted, &[Invariant])] = &[
    (Planted::PairJointMembershipIgnored, &[I::OneNodeAlone, I::CommittedEntriesKept]),
    (Planted::PairNewBootBreaksTie, &[I::OneNodeAlone, I::CommittedEntriesKept, I::PairOutcome]),
    (Planted::PairWithoutTurns, &[I::PairOutcome]),
    (Planted::PairFailedFencingIsProof, &[I::Evidence, I::InstanceLimits]),
    (Planted::PairPrimaryRunsWithoutLeader, &[I::Quorum]),
    (Planted::PairBidIgnoresRival, &[I::OneNodeAlone, I::CommittedEntriesKept]),
    (Planted::PairOpenWinIgnored, &[I::OneNodeAlone, I::CommittedEntriesKept, I::Evidence]),
    (Planted::PairWinIsNotLogged, &[I::Convergence]),
    (Planted::PairDiskRenewsLeaseOfLoser, &[I::Evidence]),
    (Planted::PairDiskRenewsLeaseWithoutVote, &[I::Evidence]),
    (Planted::PairLostBidIsNotShown, &[I::PairOutcome]),
    (Planted::PairTurnsPassWithoutDisk, &[I::PairOutcome]),
    (Planted::PairTrustsCopyOfDisk, &[I::OneNodeAlone, I::CommittedEntriesKept, I::Evidence]),
    (Planted::WatchdogNodeIgnoresFenceRequest, &[I::Convergence]),
];

/// The same for the bugs that need the default timeouts.
const EXPECTED_VIOLATIONS_BY_AVAILABILITY_MUTANT: &[(Planted, &[Invariant])] = &[
    (Planted::LostLinksAreIgnored, &[I::TimelyRecovery]),
    (Planted::HiccupsAreFailures, &[I::HealthyServicesKeepRunning]),
    (Planted::PairPrimaryStopsForStandby, &[I::HealthyServicesKeepRunning]),
];

/// The same for the bugs that need a stateless service.
const EXPECTED_VIOLATIONS_BY_STATELESS_MUTANT: &[(Planted, &[Invariant])] = &[
    (Planted::LeaseEndsAllClaims, &[I::Evidence, I::InstanceLimits, I::Claims]),
    (Planted::AddressOutlastsLease, &[I::Evidence, I::InstanceLimits]),
    (Planted::LeaseRenewedBeforeExpiryIsKnown, &[I::Evidence, I::InstanceLimits]),
];

/// Every bug that can be injected, with the invariants that it may violate.
pub fn all_mutants() -> Vec<(Planted, &'static [Invariant])> {
    [
        EXPECTED_VIOLATIONS_BY_MUTANT,
        EXPECTED_VIOLATIONS_BY_PAIR_MUTANT,
        EXPECTED_VIOLATIONS_BY_AVAILABILITY_MUTANT,
        EXPECTED_VIOLATIONS_BY_STATELESS_MUTANT,
    ]
    .concat()
}

/// Whether a bug can show in a cluster. The seeds of other clusters are skipped.
fn can_show(traits: &Traits, fault: Planted) -> bool {
    let is_in = |list: &[(Planted, &[Invariant])]| list.iter().any(|(other, _)| *other == fault);
    if fault == Planted::PairPrimaryStopsForStandby {
        let is_fenced_pair = traits.layout == Layout::Pair && traits.fencing == Fencing::Devices;
        is_fenced_pair && traits.timeouts == Timeouts::Default && traits.has_database()
    } else if fault == Planted::RenameForgetsReplicas {
        traits.has_database()
    } else if fault == Planted::FilesCountAsLoadedEarly {
        traits.has(ServiceKind::ConfigFiles)
    } else if is_in(EXPECTED_VIOLATIONS_BY_PAIR_MUTANT) {
        traits.layout == Layout::Pair
    } else if is_in(EXPECTED_VIOLATIONS_BY_AVAILABILITY_MUTANT) {
        traits.timeouts == Timeouts::Default
    } else if is_in(EXPECTED_VIOLATIONS_BY_STATELESS_MUTANT) {
        traits.has(ServiceKind::Stateless)
    } else {
        true
    }
}

/// A violation that the checkers reported for an injected bug.
#[derive(Debug, Clone)]
pub struct MutantDetection {
    pub seed: u64,
    pub invariant: Invariant,
    pub message: String,
    /// Whether the broken invariant is one of the expected ones.
    pub is_expected: bool,
}

/// Injects a bug, and runs up to `seed_count` seeds until an expected checker reports a violation. In some seeds
/// another checker is faster. Returns `None` if no checker reports one.
pub fn detect_mutant(fault: Planted, expected_invariants: &[Invariant], seed_count: u64) -> Option<MutantDetection> {
    super::clear_started_cluster_cache();
    plant(Some(fault));
    let seeds = (1..).filter(|seed| can_show(&Traits::of_seed(*seed), fault));
    let mut detection = None;
    for seed in seeds.take(seed_count as usize) {
        let Err(violation) = run(&Schedule::from_seed(seed)) else { continue };
        let is_expected = expected_invariants.contains(&violation.invariant);
        detection =
            Some(MutantDetection { seed, invariant: violation.invariant, message: violation.message, is_expected });
        if is_expected {
            break;
        }
    }
    plant(None);
    super::clear_started_cluster_cache();
    detection
}
