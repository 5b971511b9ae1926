//! Deliberate bugs for mutation testing. They verify that the simulator's checkers find such bugs.
//!
//! A fault can be switched on only in a build with the cargo feature `mutants`, which no released build has. Without
//! the feature [`planted`] is the constant false and costs nothing. `sim::mutants` lists which checker must find which
//! fault. For a fault in code that the simulator does not run, [`found_by`](crate::found_by) names the test.

macro_rules! planted_faults {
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

planted_faults! {
    /// A claim is granted although the limit is reached.
    GrantedPastLimit,
    /// A promotion is granted although another replica is promoted.
    PromotedPastLimit,
    /// Commands on a claim are accepted with any epoch.
    ClaimCommandIgnoresEpoch,
    /// The same epoch is granted twice.
    EpochRepeats,
    /// A monitor that reads "not running" releases the claim.
    ReleasedByMonitor,
    /// A claim is released without a probe after the stop.
    ReleasedWithoutProbe,
    /// A lease runs from the time when the acknowledgement arrived, not from when the heartbeat was sent.
    LeaseFromReceipt,
    /// A voter renews the lease of a suspect node.
    SuspectNodeIsGranted,
    /// The leader counts a lease from the earliest report, without a quorum of them.
    LeaseExpiresByOneReport,
    /// A boot that was proven off may join again.
    FencedBootRejoins,
    /// A command that only the leader may propose is accepted from a daemon that is not the current leader.
    OtherTermAccepted,
    /// The suspicion of a node ends when the node is heard again, although a fencing attempt against it is open.
    SuspicionClearedDuringFencing,
    /// The leader alone decides that a node is suspect, without a majority of voters.
    SuspectedByLeaderAlone,
    /// Any answer of a device to the power check of a node that has just fallen silent counts as "off".
    PowerCheckAlwaysReadsOff,
    /// A fencing attempt that passed its deadline counts as a success.
    OverdueFencingSucceeds,
    /// A fencing attempt succeeds with the first device of its fencing level.
    FirstDeviceCompletesLevel,
    /// A node continues to act under a claim after it proposed to release that claim.
    ActsAfterRelease,
    /// A daemon runs agents before its own `Join` command is applied.
    ActsBeforeJoin,
    /// When a daemon restarts, the claims of the previous daemon process are deleted.
    JoinDropsClaims,
    /// A restarted daemon does not end the operations that the previous daemon process left running.
    RestartLeavesOperationsRunning,
    /// A stop uses the parameters from git instead of those that the start used.
    StopsWithNewParams,
    /// Before a start, only the starting node must report that the resource does not run there.
    ProbedOnlyOnStartingNode,
    /// A claim is granted for an assignment that a newer one has replaced.
    StaleAssignment,
    /// An instance starts although a resource that must run before it does not run.
    OrderIgnored,
    /// A node acknowledges a log entry before the entry is on disk.
    AcknowledgedBeforeSync,
    /// A node votes although its disk was restored to an older state.
    VotesWithRestoredDisk,
    /// The cluster's agreed time follows every jump of the wall clock.
    TimeFollowsClockJumps,
    /// A refused command still changes the state.
    RefusedCommandChangesState,
    /// A Raft snapshot lacks a part of the state.
    SnapshotLosesState,
    /// A boot that was proven off keeps its claims.
    FencedBootKeepsClaims,
    /// A refused proposal is repeated at once, without a pause and without end.
    RefusedProposalRepeatsForever,
    /// A start does not wait until the other replicas of the clone are notified.
    StartsBeforeNotifications,
    /// A node without a quorum keeps resources running that require one.
    RunsWithoutQuorum,
    /// After a failed migration, the claim on the other node is forgotten.
    MigrationPeerClaimForgotten,
    /// The leader never orders fencing.
    FencesNoSilentNode,
    /// An operation that could not be run counts as a failed operation.
    NotRunCountsAsFailure,
    /// A claim is released although processes of an interrupted operation are still alive.
    ReleasedWithLingeringProcesses,
    /// A node keeps running services after it has learned that `hafen recover` continued the cluster without it.
    ExcludedNodeRunsAfterRecover,
    /// Files are put in place without their check.
    FilesUnchecked,
    /// New configuration files count as loaded by their service before they are renamed into place.
    FilesCountAsLoadedEarly,
    /// Reports that a node made before its disk was restored to an older state still count.
    ReportsBeforeDiskRestoreCount,
    /// A node whose heartbeats arrive counts as online, however far it is behind the log.
    LaggingNodeCountsAsOnline,
    /// A device that once reported "off" for a running node can still prove nodes off.
    DistrustedDeviceGivesEvidence,
    /// A fencing request for one boot of a node hits its next boot.
    FenceHitsNextBoot,
    /// A failed migration stops the instance that still runs on the source node.
    FailedMigrationStopsSource,
    /// A node is fenced because the clean-up after an optional migration failed.
    OptionalMigrationCausesFencing,
    /// Time that passes during maintenance counts towards the proof that a node is off.
    MaintenanceTimeCountsAsEvidence,
    /// The cluster's agreed time follows the leader's clock alone, instead of the clocks of a majority.
    TimeFollowsLeaderClock,
    /// A clone keeps the limits that it had when its replicas were started, even after git changed them.
    CloneKeepsOldLimits,
    /// Failures under an earlier definition of a resource still count after the definition changed.
    FailuresOutliveChange,
    /// A migrating guest resumes on the destination node as soon as it has arrived, without waiting for a claim that
    /// allows it to run there.
    GuestResumedEarly,
    /// A guest counts as migrated because its process is gone from the source node, even if `virsh` failed.
    MigratedByMissingProcess,
    /// DRBD still allows two primaries after a live migration has ended.
    TwoPrimariesLeft,
    /// Writes continue without a record that the other disk replica is behind.
    OutdatedDiskNotRecorded,
    /// A disk that has gone missing is created again.
    MissingDiskRecreated,
/// A new volume counts as complete before its files are copied.
VolumeReadyBeforeCopy,
    /// A replica still counts as in sync although its `promoteIf` fails while the primary is healthy.
    FailedPromoteIfIgnored,
    /// A replica still counts as in sync while its node is suspect.
    SuspectStaysInSync,
    /// The previous primary rejoins automatically after an operator has accepted the loss of its data.
    RejoinAfterLoss,
    /// Replicas still count as in sync while a commit has removed their `promoteIf`.
    InSyncWithoutPromoteIf,
    /// A renamed resource does not know which of its replicas has the data.
    RenameForgetsReplicas,
    /// A maintenance or stop override keeps the old name of a renamed resource or group, and so loses its effect.
    RenameEndsOverride,
    /// The automatic rollback skips the checks that a push must pass.
    RollbackUnchecked,
    /// A commit counts as good although a maintenance kept it from running.
    UntriedCommitCountsAsGood,
    /// The files of a Files document are removed from a node before their service has stopped there.
    FilesRemovedBeforeStop,
    /// An existing disk that hafen has adopted is created again, because an earlier, failed attempt to create it left
    /// the disk marked as unfinished.
    AdoptedDiskRemade,
    /// A backup whose job has failed gets the name of a complete one.
    FailedBackupPublished,
    /// The log does not record that a guest is frozen for a backup, so nobody thaws it after a crash of the daemon.
    FreezeNotRecorded,
    /// The failed stops of one resource fence one node after the other.
    FailedStopFencesAgain,
    /// A node is fenced after a failed stop, although the other nodes have no quorum without it.
    FailedStopLosesQuorum,
    /// A start does not wait for the capacity that a leaving service still uses.
    StartIgnoresLeavingServices,
    /// A new resource starts while one that the same commit has removed still runs.
    ReplacementStartsEarly,
    /// A lost node is fenced although it is in maintenance.
    FencesInMaintenance,
    /// A daemon that restarts without a quorum neither monitors nor stops its services.
    RestartedDaemonIgnoresServices,
    /// A primary that returns during the promotion of another replica gets its role back.
    LastPrimaryOutranksPromotion,
    /// A promotion that fails after the replica has become a primary counts as if it had not happened.
    UnhealthyPrimaryCountsAsReplica,
    /// A primary is demoted as planned without a new `promoteIf` of its replicas.
    SwitchoverTrustsOldCheck,
    /// A newly added node stands for election while it still replays Raft memberships from before it was added.
    RaftCandidateBeforeJoin,
    /// A service that must move gets a node's capacity first, and so displaces services that already run there.
    MovedServiceEvicts,
    /// A service is allowed to use the IP address of a node.
    NodeAddressAccepted,
    /// A live migration begins before the destination node has applied its own claim.
    MigratesBeforeClaimIsApplied,
    /// A standby keeps its previous config files although the new ones have worked on another node.
    StandbyKeepsPreviousFiles,
    /// A node of a pair breaks a tie although one set of a joint membership lacks it.
    PairJointMembershipIgnored,
    /// A boot that has not joined breaks a tie.
    PairNewBootBreaksTie,
    /// A node breaks a tie although an entry that it has not applied removes `pair`.
    PairChangeInTailIgnored,
    /// A node that is late for its turn fences at once.
    PairFencesInTurnOfPeer,
    /// A daemon that was down when a tie began counts the turns from its own start.
    PairRestartMovesTurns,
    /// The turns of a pair are as short with slow fencing devices as with fast ones.
    PairTurnsIgnoreSlowDevices,
    /// Both nodes of a pair fence at once, without waiting for their turns.
    PairWithoutTurns,
    /// A node goes on acknowledging entries while it fences its peer.
    PairLogRunsDuringProof,
    /// A node continues alone although the fencing of its peer has failed.
    PairFailedFencingIsProof,
    /// A node that continues alone writes its entries in the term of the previous leader.
    PairAloneInSameTerm,
    /// The entry with which a node continues alone does not end the boot of its peer.
    PairAloneIsNoEvidence,
    /// A node of a pair keeps its vote when it leaves or is in maintenance.
    PairAbsentNodeKeepsVote,
    /// Two nodes that have both continued alone accept each other's requests.
    PairSoleVotersMerge,
    /// A primary goes on accepting writes although its pair has had no leader for long.
    PairPrimaryRunsWithoutLeader,
    /// A node wins the shared disk although its peer is bidding too.
    PairBidIgnoresRival,
    /// A node acts as if its peer had not won the shared disk.
    PairOpenWinIgnored,
    /// A win of the shared disk that a crash has kept out of the log stays open for ever.
    PairWinIsNotLogged,
    /// The shared disk renews the lease of a node whose peer has won it.
    PairDiskRenewsLeaseOfLoser,
    /// The shared disk renews the lease of a node that has lost its vote.
    PairDiskRenewsLeaseWithoutVote,
    /// A leader counts the lease of its peer from a time at which the shared disk still renewed it.
    PairLeaseCountsBeforeSoleVoter,
    /// A node trusts a shared disk on which it has never seen its peer.
    PairTrustsCopyOfDisk,
    /// A node whose peer has died during a bid for the shared disk says that it is about to continue.
    PairLostBidIsNotShown,
    /// The turns of a pair pass while its shared disk is away, so both nodes bid as soon as it returns.
    PairTurnsPassWithoutDisk,
    /// A replica that has not noticed a cut link counts as in sync although its primary writes without it.
    ReplicaInSyncWithoutReplication,
    /// A `promoteIf` from before the loss of replication counts as proof that replication works again.
    ReplicationRestoredByOldCheck,
    /// An online node that has only a watchdog is never fenced, whatever asks for it.
    WatchdogNodeIgnoresFenceRequest,
    /// A service starts under its new name while it still runs under a name that git now uses for another service.
    ReusedNameHidesClaim,
    /// A rolling update does not count an instance that has stopped and not yet started again.
    UpdateIgnoresStoppedInstance,
    /// A rolling update continues after an instance has failed with the new version.
    UpdateContinuesAfterFailure,
    /// A rolling update begins a turn although fewer than `atLeast` other instances run.
    UpdateIgnoresAtLeast,
    /// The log accepts a turn of a rolling update that was planned before another instance began its own.
    UpdateAcceptsStaleTurn,
    /// A node uses a new key before the others have confirmed that they accept it.
    NewKeyUsedAtOnce,
    /// A new heartbeat key enters the log while a member still accepts the key of a removed node.
    NewKeyPrecedesRevocation,
    /// A node is suspect after a silence of 1.5 s, whatever `suspectAfter` says.
    HiccupsAreFailures,
    /// An address stays on a node without a link.
    LostLinksAreIgnored,
    /// A primary stops because its standby is dead and cannot be fenced.
    PairPrimaryStopsForStandby,
    /// A replica that wins a tie late is promoted, although its primary has written alone.
    PairLateReplicaStaysInSync,
/// A replica counts as in sync before commits wait for it.
InSyncBeforeCommitsWait,
/// Commits stop waiting for a replica that still counts as in sync.
CommitsReleasedBeforeLog,
/// Commits stop waiting for a replica that an unanswered proposal may still add.
UnansweredSyncReportIgnored,
/// The replicas that were in sync with one primary count as in sync with the next.
PromotionKeepsSyncReplicas,
/// The results of `promoteIf` still count after a commit has replaced it by `sync`.
AsynchronousReplicaStaysInSync,
/// A primary writes with fewer replicas than `minInSync`.
MinInSyncIgnored,
/// The first primary is promoted without a look at the data of the other replicas.
FirstPrimaryIsGuessed,
/// A copy of an adopted DRBD disk is used before it has met the other one.
AdoptedCopyIsTrusted,
/// A copy of a DRBD disk is used without a comparison, although its daemon was away during a maintenance.
UnwatchedCopyIsTrusted,
/// A failed disk is marked as behind, although the other copy is older.
LastCopyMarkedBehind,
/// The `from` or `initial` of a reverted commit counts as the decision to return to its disk.
RevertReturnsToOldDisk,
/// A replica is promoted although another one has a higher position.
PositionsIgnored,
/// A replica that is ahead of the new primary does not run `rejoin`.
ReplicaAheadStaysJoined,
/// A drain goes on although the other replicas are behind the demoted primary.
SwitchoverIgnoresDemotedPrimary,
/// `rejoin` may discard writes although an operator has promoted a replica that lacks them.
RejoinDiscardsLostWrites,
/// An expired lease also ends the claims of services that are not stateless.
LeaseEndsAllClaims,
/// An address is renewed although the lease of its node is not.
AddressOutlastsLease,
/// A node gets a new lease before it knows that its claims have ended.
LeaseRenewedBeforeExpiryIsKnown,
/// A claim stays leased during a maintenance.
LeaseExpiresInMaintenance,
/// A node that returns does not stop the services whose claims have expired.
ExpiredServicesKeepRunning,
/// A replica follows any server that answers as a primary.
ReplicaFollowsAnyPrimary,
/// A primary whose lease has expired gets its claim back as promoted.
ExpiredPrimaryReturnsPromoted,
/// An operator may promote a replica although a primary whose lease has expired may write alone.
LossAcceptedBesideExpiredPrimary,
/// A lost node counts as having probed an address that a commit has just added.
NewAddressCountsAsProbed,
    /// A start waits for the prerequisites with which its claim was granted, although a commit has removed one.
    StartKeepsOldOrders,
    /// A start does not wait for a restart that its node has begun without a quorum.
    StartIgnoresUncommittedRestart,
    /// A node without a quorum stops no replica while the monitors after a maintenance are outstanding.
    IsolatedNodeAwaitsMonitors,
    /// The release of a blocked claim is forgotten if its answer is lost.
    BlockedReleaseIsForgotten,
    /// The silence of a peer's previous boot counts against the one that has just joined.
    PairSilenceOutlastsJoin,
    /// A voter replaces a leader with a broken link only after `suspectAfter`, however short the leases are.
    LateTakeoverOfLead,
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
pub use thread_switch::{plant, planted};

#[cfg(feature = "mutants")]
mod thread_switch {
    use super::Planted;
    use std::cell::Cell;

    thread_local! {
        static PLANTED_FAULT: Cell<Option<Planted>> = const { Cell::new(None) };
    }

    /// Switches one fault on, only in this thread. None switches it off.
    pub fn plant(fault: Option<Planted>) {
        PLANTED_FAULT.set(fault);
    }

    pub fn planted(fault: Planted) -> bool {
        PLANTED_FAULT.get() == Some(fault)
    }
}
