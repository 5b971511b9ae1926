//! The commands of the log.

mod formats;
mod payloads;

pub use payloads::{
    AssignedPlacement, AssignmentChange, FailureKind, FenceOutcome, NodeJoinInfo, OperationReport, Precondition,
    ProbeReport, RequiredInstanceState,
};

use super::{
    ClaimKey, CloneNotificationRequest, CloneNotificationResult, NodeFileReport, OverrideKind, OverrideScope, Phase,
    StoredToken, WatchdogReport,
};
use hafen_model::{
    AttemptId, BootId, CommitState, DeviceId, Digest, Epoch, FencingAction, Incarnation, LogIndex, NodeId, OverrideId,
    ResourceId, Revision, StatusDelivery,
};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// One entry of the log. Its commands are applied in order, and each is accepted or refused on its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The proposer's wall clock in ms since 1970. It is shown to people, and no decision depends on it.
    pub at_ms: u64,
    pub commands: Vec<Command>,
}

/// A change of the state that a node proposes to the log. A command with a `leader` field depends on the leader's own
/// timers or plans. It is refused unless that leader committed the newest `LeaderStart`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// One chunk of a compressed spec (the compiled manifests of a commit), at most 64 KiB.
    SpecChunk {
        digest: Digest,
        number: u32,
        total: u32,
        bytes: Vec<u8>,
    },
    /// Makes a commit the target. `parent` is the target against which the commit was checked.
    SetTarget {
        revision: Revision,
        parent: Option<Revision>,
        spec: Digest,
        by: String,
    },
    /// Changes to the assignment: which instances run where, and in which role.
    Assign {
        leader: Incarnation,
        changes: Vec<AssignmentChange>,
    },
    /// The first command of a newly elected leader. It records the leader and its Raft term.
    LeaderStart {
        node: NodeId,
        incarnation: Incarnation,
        term: u64,
    },
    /// The daemon of a node has started and joins the cluster.
    Join {
        node: NodeId,
        incarnation: Incarnation,
        #[serde(rename = "facts")]
        join_info: NodeJoinInfo,
    },
    /// A node leaves the cluster. It runs nothing.
    Leave {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// The daemon of a node ends and starts again at once, while its resources keep running. The leader waits longer
    /// before it suspects this node. This is in the log, so that a new leader waits too.
    Restarting {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// Removes a node that has no `Node` document and no claims.
    #[serde(rename = "Drop")]
    RemoveNode {
        node: NodeId,
    },
    /// The leader and a majority of the voters miss the heartbeats of this boot.
    Suspect {
        leader: Incarnation,
        node: NodeId,
        boot: BootId,
        reason: String,
    },
    /// Ends a suspicion: the node's heartbeats have resumed before an attempt to fence it began. `number` identifies
    /// the suspicion.
    #[serde(rename = "Clear")]
    ClearSuspicion {
        leader: Incarnation,
        node: NodeId,
        boot: BootId,
        number: u64,
    },
    /// A machine that counted as switched off is still running the same boot. It has answered a heartbeat that was sent
    /// after the evidence was recorded.
    #[serde(rename = "Contradiction")]
    FencedBootAlive {
        leader: Incarnation,
        node: NodeId,
        boot: BootId,
    },
    /// A node asks for the right to start an instance. `assignment` is the index of the entry that assigned the
    /// instance to it.
    Claim {
        key: ClaimKey,
        incarnation: Incarnation,
        assignment: LogIndex,
    },
    /// The node that holds a claim moves the claim to another phase.
    Advance {
        key: ClaimKey,
        epoch: Epoch,
        incarnation: Incarnation,
        to: Phase,
    },
    /// Ends a claim. The node has stopped the instance, and a probe that began after the stop found it stopped.
    Release {
        key: ClaimKey,
        epoch: Epoch,
        incarnation: Incarnation,
    },
    /// The result of an operation under a claim.
    Report(OperationReport),
    /// The result of probing a resource on a node that has no claim on it.
    Probe(ProbeReport),
    /// Begins an attempt to fence one boot of a node. The node `executor` runs the fence agents.
    FenceStart {
        leader: Incarnation,
        node: NodeId,
        boot: BootId,
        level: u32,
        devices: Vec<DeviceId>,
        executor: NodeId,
        executor_incarnation: Incarnation,
        action: FencingAction,
        /// How long the attempt may take, counted from `State::now_ms`.
        timeout_ms: u64,
        reason: String,
    },
    /// The outcome of a fencing attempt, reported by the node that ran the fence agents.
    FenceResult {
        attempt: AttemptId,
        executor: Incarnation,
        outcome: FenceOutcome,
    },
    /// The result of switching a fenced node on again, if its fencing action is a reboot. `error` is set if that
    /// failed.
    SwitchedOn {
        attempt: AttemptId,
        executor: Incarnation,
        error: Option<String>,
    },
    /// This boot is certainly over, because its lease and its watchdog timeout have expired. The leader has
    /// acknowledged no heartbeat that the node sent within the last `waited_ms`.
    WatchdogElapsed {
        leader: Incarnation,
        node: NodeId,
        boot: BootId,
        /// The number of the suspicion during which the leader measured `waited_ms`.
        suspicion: u64,
        waited_ms: u64,
    },
    /// An operator states that this boot is off.
    ConfirmOff {
        node: NodeId,
        boot: BootId,
        by: String,
        reason: String,
    },
    /// An operator states that a fencing level works, so that it need not be tested.
    #[serde(rename = "Trust")]
    VouchForFencingLevel {
        node: NodeId,
        level: u32,
        digest: Digest,
        by: String,
        reason: String,
    },
    SetOverride {
        scope: OverrideScope,
        kind: OverrideKind,
        by: String,
        reason: String,
        expires_ms: Option<u64>,
    },
    ClearOverride {
        id: OverrideId,
        by: String,
    },
    /// `hafen cleanup`: forget the failures of a resource (None: of all resources) on a node (None: on all nodes), and
    /// unblock their claims.
    ClearFailures {
        resource: Option<ResourceId>,
        node: Option<NodeId>,
        by: String,
    },
    SetAttribute {
        node: NodeId,
        boot: Option<BootId>,
        name: String,
        value: Option<String>,
    },
    /// Raises the feature level of the cluster.
    RaiseLevel {
        level: u32,
    },
    /// Stores a new join token or API token. Only the hash of its secret is stored.
    PutToken {
        id: u64,
        token: StoredToken,
    },
    RevokeToken {
        id: u64,
    },
    /// A node uses a join token. It gets a certificate and may talk to the cluster.
    Admit {
        token: u64,
        node: NodeId,
        addresses: Vec<IpAddr>,
        port: u16,
    },
    /// Advances the cluster's shared clock. `elapsed_ms` is the leader's monotonic time since it applied the last
    /// `Tick`. `wall_ms` is the leader's wall clock.
    Tick {
        leader: Incarnation,
        elapsed_ms: u64,
        wall_ms: u64,
    },
    /// The node has rebooted: the leader receives heartbeats from a new boot, and none from the old one. `boot` is the
    /// old boot.
    Rebooted {
        leader: Incarnation,
        node: NodeId,
        boot: BootId,
    },
    /// The result of a node's scheduled check of a fencing device, proposed only when it has changed. `error: None`
    /// means that the device answers again.
    DeviceChecked {
        node: NodeId,
        incarnation: Incarnation,
        device: DeviceId,
        error: Option<String>,
    },
    /// The watchdog that a node has armed. None: the node could not arm one.
    Watchdog {
        node: NodeId,
        incarnation: Incarnation,
        report: Option<WatchdogReport>,
    },
    /// `hafen recover`: the cluster continues on this node alone, and its recovery counter rises to `generation`. An
    /// operator states that the nodes in `nodes_off` are off. The logs of all other nodes become invalid, so each needs
    /// a new token to come back.
    Recover {
        node: NodeId,
        generation: u64,
        #[serde(rename = "off")]
        nodes_off: Vec<NodeId>,
        by: String,
        reason: String,
    },
    /// A node is about to perform an operation on a replica of a clone with `notify`, and asks that all replicas are
    /// notified first. This variant and all variants below it need at least storage format 2 and feature level 2.
    #[serde(rename = "Announce")]
    RequestNotification(CloneNotificationRequest),
    /// The agent of one replica has run its `notify` action for a pending clone notification.
    Notified(CloneNotificationResult),
    /// Cancels the clone notification about an operation that will not take place.
    #[serde(rename = "Withdraw")]
    WithdrawNotification {
        notice: Epoch,
        key: ClaimKey,
        incarnation: Incarnation,
    },
    /// Ends the trial of the target successfully. Either the leader saw that everything is healthy, or an operator
    /// confirms the commit (`leader: None`).
    Confirm {
        leader: Option<Incarnation>,
        revision: Revision,
        by: String,
    },
    /// The trial of the target has reached its deadline without a confirmation.
    #[serde(rename = "Overdue")]
    TrialOverdue {
        leader: Incarnation,
        revision: Revision,
        #[serde(rename = "why")]
        reason: String,
    },
    /// An operator rolls the cluster back to the last good target.
    Rollback {
        from: Revision,
        by: String,
        reason: String,
    },
    /// An operator allows the manifests of a rolled-back commit to be pushed again.
    #[serde(rename = "ReleaseHold")]
    AllowRolledBackCommit {
        revision: Revision,
        by: String,
    },
    /// A new status of a commit, to be sent to the git hosting service.
    #[serde(rename = "NoteStatus")]
    QueueCommitStatus {
        leader: Incarnation,
        revision: Revision,
        state: CommitState,
        text: String,
    },
    /// The result of sending a commit status to the git hosting service. `number` is the sequence number of the status.
    StatusSent {
        leader: Incarnation,
        revision: Revision,
        number: u64,
        delivery: StatusDelivery,
    },
    /// Live migration: a running instance moves to its assigned node without a stop. One command changes the claim on
    /// the old node and grants the claim on the new one.
    Migrate {
        key: ClaimKey,
        epoch: Epoch,
        incarnation: Incarnation,
        to: NodeId,
        assignment: LogIndex,
    },
    /// Like [`Command::Assign`], but planned from the state after the entry `seen_index`. Refused if a node has joined
    /// since then: the plan may treat that node as lost, and would move away services that it still runs.
    #[serde(rename = "AssignSeen")]
    AssignIfCurrent {
        leader: Incarnation,
        #[serde(rename = "seen")]
        seen_index: LogIndex,
        changes: Vec<AssignmentChange>,
    },
    /// Like [`Command::Advance`], but `seen_index` names the last log entry that the node had applied when it decided.
    /// A stop or demotion is refused if a dependent instance got a claim or was promoted since then. Otherwise a late
    /// command could stop a service that another one has just begun to use.
    #[serde(rename = "AdvanceSeen")]
    AdvanceIfCurrent {
        key: ClaimKey,
        epoch: Epoch,
        incarnation: Incarnation,
        #[serde(rename = "seen")]
        seen_index: LogIndex,
        to: Phase,
    },
    /// The node's disk lost data or was restored from a backup. The cluster ignores the reports of this boot and fences
    /// the node. This command and those below need storage format 3 and feature level 3.
    #[serde(rename = "Condemn")]
    MarkDiskRolledBack {
        leader: Incarnation,
        node: NodeId,
        boot: BootId,
        #[serde(rename = "why")]
        reason: String,
    },
    /// A person wants this boot of a node powered off, even if the node is online. With `test_level`, the purpose is
    /// only to see whether that fencing level works.
    FenceBoot {
        node: NodeId,
        boot: BootId,
        #[serde(rename = "test")]
        test_level: Option<u32>,
        by: String,
        reason: String,
        expires_ms: Option<u64>,
    },
    /// The verdict of a node's scheduled check of a fencing device, proposed only when it has changed.
    #[serde(rename = "JudgeDevice")]
    ReportDeviceVerdict {
        node: NodeId,
        incarnation: Incarnation,
        device: DeviceId,
        verdict: FenceDeviceCheckVerdict,
    },
    /// An operator has seen these alarms. Each alarm is identified by the index of the log entry that raised it.
    Acknowledge {
        alarms: Vec<LogIndex>,
        by: String,
        reason: String,
    },
    /// Frees the name of a node for a replacement machine. The old machine must have left, be proven off, or never have
    /// joined. The name can be used again once it is removed from the Raft membership.
    #[serde(rename = "Vacate")]
    FreeNodeName {
        node: NodeId,
    },
    /// An agent sets or deletes a cluster-wide attribute. `node` and `boot` say where the agent runs.
    SetClusterAttribute {
        node: NodeId,
        boot: BootId,
        name: String,
        value: Option<String>,
    },
    /// A node reports the status of a file set.
    #[serde(rename = "Fits")]
    ReportFileStatus(NodeFileReport),
    /// The result of `promoteIf`: whether the replica on this node has all writes of the primary. The check started
    /// after the log entry `began`.
    InSync {
        resource: ResourceId,
        node: NodeId,
        began: LogIndex,
        #[serde(rename = "is")]
        in_sync: bool,
    },
    /// A console session begins or ends.
    Session(super::SessionChange),
    /// A node reports on a disk of a guest, or an operator decides about it.
    Disk(super::DiskCommand),
    /// An operator opens the console of a guest. This changes no state and only adds an event.
    ConsoleOpened {
        guest: ResourceId,
        #[serde(rename = "screen")]
        is_screen: bool,
        by: String,
    },
    /// An operator makes the replica on this node the primary, although it may lack writes. This command and those
    /// below need format 4 and feature level 4.
    AcceptLoss {
        resource: ResourceId,
        node: NodeId,
        by: String,
        reason: String,
    },
    /// An operator allows a diverged replica to rejoin its primary. Writes that only this replica has will be lost.
    AllowRejoin {
        resource: ResourceId,
        node: NodeId,
        by: String,
    },
    /// The target has taken effect, so it may serve as the destination of a later rollback.
    #[serde(rename = "TargetRan")]
    TargetTookEffect {
        leader: Incarnation,
        revision: Revision,
    },
    /// The trial of the target has timed out, but the cluster cannot roll back. The last good target fails the checks
    /// that every new target must pass, and `refusal` says why.
    RollbackRefused {
        leader: Incarnation,
        revision: Revision,
        #[serde(rename = "why")]
        reason: String,
        refusal: String,
    },
    /// One node of a pair continues without its peer. This command is never proposed: the node writes it into its own
    /// log while Raft is paused.
    Alone(super::pair::Alone),
    /// Records a win of a pair's shared disk after which the winner has not continued alone.
    DiskWin {
        number: u64,
    },
    /// A primary has lost its replicas, and asks whether it may write without them.
    ReplicationLost {
        resource: ResourceId,
        node: NodeId,
        boot: BootId,
    },
    /// A `promoteIf` that began at the log index `began` has passed on a primary that had lost its replicas.
    ReplicationRestored {
        resource: ResourceId,
        node: NodeId,
        began: LogIndex,
    },
    /// The gate of an instance did not work. Its action has continued without it.
    GateFailed {
        key: ClaimKey,
        reason: String,
    },
    /// An operator restarts a clone with `update`, or a part of it, as a rolling update.
    RollingRestart {
        resource: ResourceId,
        by: String,
        reason: String,
    },
    /// The health of the cluster has changed, or a receiver has been sent a message.
    Notification(super::notifications::NotificationCommand),
    /// Like [`Command::PutToken`] and [`Command::RevokeToken`], with names and events.
    Token(super::TokenCommand),
    /// Pins or renews the keys of members.
    Keys(super::keys::KeyCommand),
    /// A node reports on a guest or on itself as a host, or an operator asks for something of either.
    Guest(super::GuestCommand),
    /// The leader advances the checks that precede the planned demotion or stop of a primary. It has decided that in
    /// the state with `seen_index`.
    Switchover {
        leader: Incarnation,
        seen_index: LogIndex,
        resource: ResourceId,
        step: super::SwitchoverStep,
    },
    /// How long this node of a pair needs for one call of its peer's slowest fencing device.
    FencingLatency {
        node: NodeId,
        incarnation: Incarnation,
        latency: std::time::Duration,
    },
    /// Replaces what this node has reported about its links and health checks.
    Observations {
        node: NodeId,
        incarnation: Incarnation,
        observations: crate::NodeObservations,
    },
    /// Sets the agreed time, because the clocks of most voters were corrected. Deadlines keep their remaining time.
    CorrectClock {
        leader: Incarnation,
        /// The agreed time that the leader has seen.
        from_ms: u64,
        to_ms: u64,
    },
    /// The replica on this node of a pair has been without its primary for too long.
    OutdateReplica {
        resource: ResourceId,
        node: NodeId,
    },
    /// The updated instance on this node has been healthy for `minHealthy`, from the entry `since` on.
    VerifyTurn {
        clone: ResourceId,
        node: NodeId,
        since: LogIndex,
    },
    /// The primary says which replicas its commits wait for.
    ReportSync(crate::SyncReport),
    /// The result of a `position` that began after the entry `began`. None if it has failed or is overdue.
    ReportPosition {
        resource: ResourceId,
        node: NodeId,
        began: LogIndex,
        position: Option<u64>,
    },
    /// Makes a restart of the `Stop` override that the previous command has set.
    Restart {
        resource: ResourceId,
    },
    /// A node reports on the lease of its stateless services, or the leader ends it.
    Lease(crate::LeaseCommand),
    /// This node cannot run the probe of a resource, so its earlier probe is to count until it can.
    ProbeNotRun {
        resource: ResourceId,
        node: NodeId,
        incarnation: Incarnation,
    },
    /// What the log had about the links of this node at `seen_index` was still true.
    ConfirmLinks {
        node: NodeId,
        incarnation: Incarnation,
        seen_index: LogIndex,
    },
    /// Replaces what this node has reported about external services and its addresses.
    ReportChecks {
        node: NodeId,
        incarnation: Incarnation,
        report: crate::CheckReport,
    },
    Job(crate::jobs::JobCommand),
}

/// The verdict of a scheduled check of a fencing device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FenceDeviceCheckVerdict {
    /// The device answers, and reads "on" for a node that is online.
    Usable,
    Unusable(String),
    /// The device reads "off" for a node that is online, so its readings prove nothing.
    Distrusted(String),
}
