//! Faults that are built in on purpose, to test that the simulator's checkers find them.
//!
//! A fault can be switched on only in a build with the cargo feature `mutants`, which no released build has. Without
//! the feature [`planted`] is the constant false and costs nothing. `sim::mutants` lists which checker must find which
//! fault. For a fault in code that the simulator does not run, [`found_by`](crate::found_by) names the test.

macro_rules! faults {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// The faults that can be switched on.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Planted {
            $($(#[$doc])* $name,)*
        }
        impl Planted {
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }
        }
    };
}

faults! {
    /// A claim is granted although the limit is reached.
    GrantedPastLimit,
    /// A promotion is granted although another copy is promoted.
    PromotedPastLimit,
    /// Commands on a claim are accepted with any epoch.
    KeyWithoutEpoch,
    /// The same epoch is granted twice.
    EpochRepeats,
    /// A monitor that reads "not running" releases the claim.
    ReleasedByMonitor,
    /// A claim is released without a probe after the stop.
    ReleasedUnseen,
    /// A lease runs from the time when the acknowledgement arrived, not from when the heartbeat was sent.
    LeaseFromReceipt,
    /// A boot that was proven off may join again.
    OldBootAccepted,
    /// A leader's command is accepted in another term than the one that it names.
    OtherTermAccepted,
    /// A suspect node that is heard again is cleared although a fencing attempt against it is open.
    ClearedInFence,
    /// The leader alone decides that a node is suspect, without a majority of voters.
    SuspectedByOne,
    /// Any answer of a device to an early power reading counts as "off".
    EarlyLookAlwaysOff,
    /// A fencing attempt that passed its deadline counts as a success.
    OverdueIsOff,
    /// A fencing attempt succeeds with the first device of its level.
    OneDeviceOfLevel,
    /// A node continues to act under a claim after it proposed to release that claim.
    ActsAfterRelease,
    /// A daemon acts before the log entry of its own join is applied.
    ActsBeforeJoin,
    /// When a daemon restarts, the claims of its earlier incarnation are deleted.
    JoinDropsClaims,
    /// A restarted daemon does not end the running operations of its earlier incarnation.
    AdoptsWithoutJournal,
    /// A stop uses the parameters from git instead of those that the start used.
    StopsWithNewParams,
    /// Before a start, only the starting node must report that the resource does not run there.
    ProbedByOne,
    /// A claim is granted for an assignment that a newer one has replaced.
    StaleAssignment,
    /// An instance starts although a resource that must run before it does not run.
    OrderIgnored,
    /// A host acknowledges an entry before it is on disk.
    AcknowledgedBeforeSync,
    /// A host with an old disk votes.
    OldDiskVotes,
    /// The agreed time follows the wall clock.
    WallClockBelieved,
    /// A refused command still changes the state.
    RefusalLeavesTrace,
    /// A snapshot loses a part of the state.
    SnapshotForgets,
    /// A boot that was proven off keeps its claims.
    BurntKeepsClaims,
    /// A refused proposal is repeated at once, without a pause and without end.
    RefusedSpins,
    /// A start does not wait until the other copies of the clone are notified.
    StartsUntold,
    /// A node without a quorum keeps resources running that require one.
    KeepsWithoutQuorum,
    /// After a failed migration, the claim on the other node is forgotten.
    OtherEndForgotten,
    /// The leader never orders fencing.
    FencesNoSilentNode,
    /// An operation that could not be run counts as a failed operation.
    NotRunFails,
    /// A claim is released although processes of an interrupted operation are still alive.
    LeftoversReleased,
    /// A node that learned of a newer generation of the cluster continues in the old one.
    OldGenerationGoesOn,
    /// Files are put in place without their check.
    FilesUnchecked,
    /// Files count as loaded by their service before they are renamed.
    TakenTooEarly,
    /// Reports that a node made before its disk went back in time still count.
    OldReadingsCount,
    /// A node whose heartbeats arrive counts as online, however far it is behind the log.
    HeardIsOnline,
    /// A device that once reported "off" for a running node can still prove nodes off.
    DistrustedProves,
    /// A fencing request for one boot of a node hits its next boot.
    FenceHitsNextBoot,
    /// A failed migration stops the instance that still runs on the source node.
    FailedMoveStops,
    /// A node is fenced because an optional move failed.
    WishFences,
    /// Time that passes during maintenance counts towards the proof that a node is off.
    MaintenanceElapses,
    /// The agreed time follows only the leader's clock.
    OneClockCounts,
    /// A clone keeps the limits that it had when its copies were started, even after git changed them.
    OldLimitsCount,
    /// Failures under an earlier definition of a resource still count after the definition changed.
    FailuresOutliveChange,
    /// A guest resumes at the target of a move as soon as it has arrived.
    ResumedEarly,
    /// A guest counts as moved because its process has left the source, however `virsh` ended.
    MigratedByMissingProcess,
    /// DRBD goes on allowing two primaries after a move.
    TwoPrimariesLeft,
    /// Writes continue without a record that the other copy of a disk is behind.
    BehindForgotten,
    /// A disk that has gone missing is created again.
    MissingDiskMadeAnew,
    /// A replica stays in sync although its `promoteIf` says no while the primary serves.
    DoubtIgnored,
    /// A replica stays in sync while its node is suspect.
    SuspectStaysInSync,
    /// The previous primary rejoins by itself after a loss was accepted.
    RejoinAfterLoss,
    /// Replicas stay in sync while a commit has removed their `promoteIf`.
    OldRecordReturns,
    /// A renamed resource does not know which of its replicas has the data.
    RenameForgetsReplicas,
    /// A maintenance or a stop stays with the previous name of a renamed resource or group.
    RenameEndsOverride,
    /// The automatic rollback passes none of the checks of a push.
    RollbackUnchecked,
    /// A commit counts as good although a maintenance kept it from running.
    UntriedIsGood,
    /// The files of a Files document leave a node before their service has stopped there.
    FilesLeaveEarly,
    /// An adopted disk is made again, because an earlier attempt to make it has left its mark.
    AdoptedDiskRemade,
    /// The failed stops of one resource fence one node after the other.
    FailedStopFencesAgain,
    /// A failed stop fences a node without which the others have no quorum.
    FailedStopLosesQuorum,
    /// A new machine stands for election while it replays the memberships from before its join.
    StandsBeforeJoin,
    /// A service that must move takes its room before the running services have theirs.
    MovedServiceEvicts,
    /// A service may have the address of a node.
    NodeAddressAccepted,
    /// A live migration begins before its target has read its own claim.
    MovesBeforeClaimIsRead,
}

/// Whether this fault is switched on in this thread.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn planted(_: Planted) -> bool {
    false
}

/// Defines the test `$name`: with the fault planted, `$test` must fail. `make mutants` runs the tests whose names begin
/// with `planted_`.
#[cfg(feature = "mutants")]
#[macro_export]
macro_rules! found_by {
    ($name:ident, $fault:ident, $test:ident) => {
        #[test]
        fn $name() {
            $crate::planted::plant(Some($crate::planted::Planted::$fault));
            assert!(std::panic::catch_unwind($test).is_err(), "the test passes with the fault");
        }
    };
}

/// Defines nothing, because no fault can be planted in this build.
#[cfg(not(feature = "mutants"))]
#[macro_export]
macro_rules! found_by {
    ($name:ident, $fault:ident, $test:ident) => {};
}

#[cfg(feature = "mutants")]
pub use switched::{plant, planted};

#[cfg(feature = "mutants")]
mod switched {
    use super::Planted;
    use std::cell::Cell;

    thread_local! {
        static ON: Cell<Option<Planted>> = const { Cell::new(None) };
    }

    /// Switches one fault on, only in this thread. None switches it off.
    pub fn plant(fault: Option<Planted>) {
        ON.set(fault);
    }

    pub fn planted(fault: Planted) -> bool {
        ON.get() == Some(fault)
    }
}
