//! Names the rules and stored data that each feature level has added.
//!
//! All nodes must compute the same state from the same entries, whatever their version. So a new rule applies only from
//! a feature level that all of them support. The branch without a feature stays for ever, because stored logs are
//! replayed through it, and the level of a released feature never changes.

use crate::State;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// The replicas of a clone with `notify` are notified before and after operations.
    CloneNotifications,
    /// The status of each commit is reported to the forge.
    CommitStatuses,
    /// The durations of actions are recorded.
    Durations,
    /// Instances migrate without a stop and a start.
    LiveMigration,
    /// Specs include the metadata of agents, so that changed parameters can be applied without a restart.
    Reloads,
    /// Nodes propose `AssignIfCurrent` and `AdvanceIfCurrent`.
    StaleCommandChecks,
    /// A resource with `multipleActive: StopOnly` stays stopped after it ran more than once.
    StopOnly,
    /// A commit can be on trial until it is confirmed.
    Trials,

    /// Agents get cluster-wide attributes and node numbers, and a fenced boot sets no attribute.
    AgentAttributes,
    /// An alarm ends with its cause, or when it is acknowledged.
    AlarmCauses,
    /// A commit that changes a resource clears its failures.
    ChangesClearFailures,
    /// Clone notifications cover lost replicas, end with a maintenance, and do not overlap.
    CloneNotificationsFollowClaims,
    /// A node whose disk has lost entries of the log is fenced.
    DiskRollbackFencing,
    /// A fencing device that read "off" for a running node gives no evidence.
    DistrustedDevices,
    /// An operator's request to fence applies to one boot, and ends with `hafen recover`.
    FenceRequestsNameBoot,
    /// Commits may have templates and other files.
    FileSets,
    /// Commits may have virtual machines.
    Guests,
    /// The end of a maintenance clears the failures that occurred during it.
    MaintenanceClearsFailures,
    /// A watchdog lease that expires during a maintenance is no evidence.
    MaintenancePausesWatchdog,
    /// The cluster's time follows the clocks of a majority, which heartbeats carry.
    MajorityClock,
    /// Probes find an instance after a failed migration, or after a move by hand.
    MigrationRecovery,
    /// Another machine can join under the name of a member, and an unfinished join can be repeated.
    NodeReplacement,
    /// A report can say that its operation was not run.
    NotRunStatus,
    /// Heartbeats carry their sender's progress in the log.
    ProgressInHeartbeats,
    /// A resource that is colocated with the promoted role starts after the promotion.
    PromotedColocationImpliesOrder,
    /// A commit that removes an unmanaged resource ends its claims.
    RemovalDropsUnmanagedClaims,
    /// Stored states and specs have sections, and specs have `scoring` and the depths of monitors.
    Sections,
    /// Sessions of the console are in the log.
    Sessions,
    /// Changed settings and limits of clones apply to the instances that run.
    SettingsApplyWithoutRestart,
    /// A stop is refused if its claim has changed since it was planned.
    StopsCheckClaimChanges,

    /// Commits may have Balancers and gates.
    Balancers,
    /// A claim or a stop is refused if it was planned for the previous target.
    CommitsInvalidatePlans,
    /// The Cluster may have `tls`.
    CustomCertificates,
    /// A changed file, guest or prerequisite clears failures too.
    DependenciesClearFailures,
    /// A disk is known by its path too, and is neither adopted twice nor deleted while it is in use.
    DiskProtection,
    /// File sets have their newer settings and template dialect, and removed files keep their owner.
    ExtendedFileSets,
    /// Guests have their newer settings, hardware versions, addresses and backups.
    ExtendedGuests,
    /// A failed stop fences one node at most, and never costs the quorum.
    FailedStopFencingLimits,
    /// The stored reason of a rejected power-off has no advice, which the status gives instead.
    FencingAdviceInStatus,
    /// The log pins the keys of nodes.
    KeyPinning,
    /// After a maintenance, only new probes and monitors count.
    MonitorsAfterMaintenance,
    /// Tokens have names, and are revoked with the node that made them.
    NamedTokens,
    /// The overrides of a node end when it is removed.
    NodeRemovalClearsOverrides,
    /// The Cluster may have `notify`.
    Notifications,
    /// The Cluster may have `pair`.
    Pairs,
    /// A boot that joined during an attempt to fence its node must join again.
    RejoinAfterFencing,
    /// Overrides and knowledge about data follow a service through a rename or a removal.
    RenameTracking,
    /// The log itself notices that a replica misses writes, and an operator can accept a loss.
    ReplicaTracking,
    /// A rollback goes only to a target that took effect, and passes the checks of a push.
    RollbackChecks,
    /// Clones may have `update`.
    RollingUpdates,
    /// A leader of release 0.3.0 skips most Raft heartbeats while its UDP heartbeats arrive.
    SkippedRaftHeartbeats,
    /// A successful start ends the ban after a failed one.
    StartEndsBan,
    /// A service sticks to its node between the stop and the start of a restart.
    StickyRestarts,

    /// The log refuses a fencing attempt that the leader has planned just before a maintenance.
    MaintenanceRefusesFencing,
    /// The log refuses an assignment that would undo a start or promotion from after its plan.
    GrantsInvalidatePlans,
    /// A turn of a pair has room for retries and for slow fencing devices.
    MeasuredTurns,
    /// What a commit adds waits for the stop of what it removes.
    Replacements,
    /// A planned move of a primary needs a new `promoteIf`.
    Switchovers,
    /// A leader confirms its lead by asking the voters for their term.
    TermRequests,
    /// A failed stop fences for an instance that was found running too, and again after the failure timeout.
    FailedStopsFreeServices,
    /// A start or a stop that two crashes of the daemon have interrupted has failed.
    InterruptionsCountAsFailures,
    /// Nodes report lost links and failing health checks.
    Observations,
    /// The agreed time follows a correction of most voters' clocks, also backwards.
    ClockCorrections,
    /// A primary of a pair outlasts a tie, because a replica that wins it late counts as out of sync.
    LateReplicasAreOutdated,
    /// A replica that has rebooted is in sync until its primary shows that it has outlived the reboot.
    RebootedReplicasStayInSync,
    /// The Cluster may have `ping`.
    Routers,
    /// A FencingDevice may have `savedMemory`.
    SavedMemory,
    /// A failed start is retried after 30 s at most.
    ShortStartBackoff,
    /// A turn of a rolling update lasts until its instance has been healthy for `minHealthy`.
    VerifiedTurns,
    /// The commands `sync` and `position` of a replicated resource.
    ReplicationCommands,
    /// An outage and a fencing test have their own kinds of notification.
    OutageNotifications,
    /// A webhook may have `provider`, `body`, `headers` and `tokenFile`.
    WebhookRequests,
    /// The log starts a service again that has stopped for a restart.
    Restarts,
    /// Services may have `volumes` and reservations, and nodes report the progress of a resync.
    Volumes,
    /// A failed replica is notified of its own recovery, and a promotion names the primary that was demoted for it.
    RecoveryNotifications,
    /// The claims of `stateless` services end with the lease of their node.
    StatelessServices,
    /// A Balancer has several ports, services or certificates.
    BalancerRoutes,

    /// The first promotion of a resource with `position` waits until it is known which nodes have data.
    FirstPositions,
    /// The two copies of a DRBD disk have a shared secret and stored node ids, and are compared after an adoption.
    DrbdPeers,
    /// The log knows where each service last wrote, and a commit cannot hide that.
    DataLocations,
    /// A copy of a disk that hafen could not watch is compared first, and only an operator discards one. A volume is
    /// monitored after a maintenance, before its service starts.
    WatchedDisks,
    /// The claim of a failed stateless service ends if its stop fails too, and its node has no fencing.
    StatelessStopsGiveUp,
    /// A commit can change the nodes of a volume's disk.
    DiskMoves,
    /// A start or promotion that began before a cleanup, or before a commit that changes it, bans no node.
    ExcusedOperations,
    /// What a lost node has probed stays true through cleanups, later maintenances and commits.
    EarlierProbes,
    /// The claim of a stateless service without an address ends with the lease, without a report of its node.
    LeasesWithoutReport,
    /// A restart or a rolling update does not wait for a lost replica.
    LostReplicasHoldNothingUp,
    /// A quorum of the voters renews the lease of a node, and the leader no longer does.
    LeasesFromVoters,
    /// A node that has a power switch may take part in a live migration although it has a watchdog too.
    MigrationBesideWatchdog,
    /// A jump of the cluster's time shortens neither a maintenance nor the trial of a commit.
    DeadlinesOutlastClockJump,
    /// A daemon that may have been stopped in a maintenance without a quorum counts as stopped.
    UnannouncedDaemonStops,
    /// A replica is not promoted while its agent cannot be run. Its monitor reports when that changes. An earlier
    /// probe replaces one that cannot be run.
    AgentsNotRun,
    /// A commit that adds `promoteIf` or `sync` records the primary, even if that is lost or being demoted.
    CommitsRecordPrimaries,
    /// A rollback ends the hold on the manifests to which it returns.
    RollbackEndsHold,
    /// After an accepted loss, a running replica rejoins unless its position shows that it is not ahead.
    AcceptedLossRejoinsReplicas,
    /// A lost link moves a service only to a node that has confirmed its own links since.
    LinkConfirmations,
    /// Nodes report the checks of external services and of their addresses. A health check may have its own interval.
    CheckReports,
    /// A commit is confirmed only while clients can use the services that they could use before it.
    TrialsAskClients,
    /// A rollback clears the failures since its commit. A start that is under way keeps no failures from being cleared.
    RollbacksClearFailures,
    /// The message about a failed operation has room for the output of a service beside the reason of its check.
    LongFailureTexts,
    /// Nodes report the lags and repairs of their databases, and a switchover waits for the lag of its target. Replication
    /// may have `asyncNodes` and a `readAddress`.
    DatabaseReports,
    /// A synchronous replica is promoted instead of a primary that has failed.
    FailedPrimariesYield,
    /// A replica of a database follows only the primary that the log names, so a database may fail over by a lease.
    UnfencedDatabases,
    /// Receivers learn of the warnings of the status.
    WarningNotifications,
    /// The log records the runs of jobs.
    JobRuns,
}

impl Feature {
    /// The lowest feature level that has this feature.
    pub const fn level(self) -> u32 {
        match self {
            Self::CloneNotifications
            | Self::CommitStatuses
            | Self::Durations
            | Self::LiveMigration
            | Self::Reloads
            | Self::StaleCommandChecks
            | Self::StopOnly
            | Self::Trials => 2,
            Self::AgentAttributes
            | Self::AlarmCauses
            | Self::ChangesClearFailures
            | Self::CloneNotificationsFollowClaims
            | Self::DiskRollbackFencing
            | Self::DistrustedDevices
            | Self::FenceRequestsNameBoot
            | Self::FileSets
            | Self::Guests
            | Self::MaintenanceClearsFailures
            | Self::MaintenancePausesWatchdog
            | Self::MajorityClock
            | Self::MigrationRecovery
            | Self::NodeReplacement
            | Self::NotRunStatus
            | Self::ProgressInHeartbeats
            | Self::PromotedColocationImpliesOrder
            | Self::RemovalDropsUnmanagedClaims
            | Self::Sections
            | Self::Sessions
            | Self::SettingsApplyWithoutRestart
            | Self::StopsCheckClaimChanges => 3,
            Self::Balancers
            | Self::CommitsInvalidatePlans
            | Self::CustomCertificates
            | Self::DependenciesClearFailures
            | Self::DiskProtection
            | Self::ExtendedFileSets
            | Self::ExtendedGuests
            | Self::FailedStopFencingLimits
            | Self::FencingAdviceInStatus
            | Self::KeyPinning
            | Self::MonitorsAfterMaintenance
            | Self::NamedTokens
            | Self::NodeRemovalClearsOverrides
            | Self::Notifications
            | Self::Pairs
            | Self::RejoinAfterFencing
            | Self::RenameTracking
            | Self::ReplicaTracking
            | Self::RollbackChecks
            | Self::RollingUpdates
            | Self::SkippedRaftHeartbeats
            | Self::StartEndsBan
            | Self::StickyRestarts => 4,
            Self::MaintenanceRefusesFencing
            | Self::GrantsInvalidatePlans
            | Self::MeasuredTurns
            | Self::Replacements
            | Self::Switchovers
            | Self::TermRequests
            | Self::FailedStopsFreeServices
            | Self::InterruptionsCountAsFailures
            | Self::Observations
            | Self::ClockCorrections
            | Self::LateReplicasAreOutdated
            | Self::RebootedReplicasStayInSync
            | Self::Routers
            | Self::SavedMemory
            | Self::ShortStartBackoff
            | Self::ReplicationCommands
            | Self::OutageNotifications
            | Self::WebhookRequests
            | Self::Volumes
            | Self::RecoveryNotifications
            | Self::StatelessServices
            | Self::BalancerRoutes
            | Self::Restarts
            | Self::VerifiedTurns => 5,
            Self::FirstPositions
            | Self::DrbdPeers
            | Self::DataLocations
            | Self::WatchedDisks
            | Self::StatelessStopsGiveUp
            | Self::DiskMoves
            | Self::ExcusedOperations
            | Self::AgentsNotRun
            | Self::EarlierProbes
            | Self::LeasesFromVoters
            | Self::LeasesWithoutReport
            | Self::DeadlinesOutlastClockJump
            | Self::MigrationBesideWatchdog
            | Self::UnannouncedDaemonStops
            | Self::CommitsRecordPrimaries
            | Self::RollbackEndsHold
            | Self::AcceptedLossRejoinsReplicas
            | Self::LinkConfirmations
            | Self::CheckReports
            | Self::TrialsAskClients
            | Self::RollbacksClearFailures
            | Self::LongFailureTexts
            | Self::DatabaseReports
            | Self::FailedPrimariesYield
            | Self::UnfencedDatabases
            | Self::WarningNotifications
            | Self::JobRuns
            | Self::LostReplicasHoldNothingUp => 6,
        }
    }
}

impl State {
    pub fn has(&self, feature: Feature) -> bool {
        self.feature_level >= feature.level()
    }
}
