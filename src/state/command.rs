//! The commands of the log.

use super::{
    Announcement, ClaimKey, NodeFileReport, NoticeAnswer, OverrideKind, OverrideScope, Phase, StoredToken,
    WatchdogReport,
};
use hafen_model::{
    ActionKind, AttemptId, BootId, CommitState, DeviceId, Digest, Epoch, ExecStatus, FencingAction, Incarnation,
    InstanceId, LogIndex, MonitorResult, NodeId, OverrideId, Reason, ResourceId, Revision, Role, StatusDelivery,
};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// One entry of the log. Its commands are applied in order, and each gets its own answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The proposer's wall clock in ms since 1970. It is shown to people, and no decision depends on it.
    pub at_ms: u64,
    pub commands: Vec<Command>,
}

/// A command that can be proposed. A command with a `leader` field depends on what the leader itself counted or
/// planned. It is refused unless the `LeaderStart` of this leader is the newest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// One chunk of a compressed spec, at most 64 KiB.
    SpecChunk {
        digest: Digest,
        number: u32,
        total: u32,
        bytes: Vec<u8>,
    },
    /// The cluster must follow this commit. `parent` is the target against which the commit was checked.
    SetTarget {
        revision: Revision,
        parent: Option<Revision>,
        spec: Digest,
        by: String,
    },
    /// Changes to the assignment: which instances run where, and in which role.
    Assign {
        leader: Incarnation,
        changes: Vec<AssignChange>,
    },
    /// The first entry of a new leader, in its own term.
    LeaderStart {
        node: NodeId,
        incarnation: Incarnation,
        term: u64,
    },
    /// The daemon of a node has started and joins the cluster.
    Join {
        node: NodeId,
        incarnation: Incarnation,
        facts: JoinInfo,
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
    /// Forget a node that has no `Node` document and no claims.
    Drop {
        node: NodeId,
    },
    Suspect {
        leader: Incarnation,
        node: NodeId,
        boot: BootId,
        reason: String,
    },
    /// A suspect node was heard again before a fencing attempt against it began.
    Clear {
        leader: Incarnation,
        node: NodeId,
        boot: BootId,
        number: u64,
    },
    /// A boot that was proven off has answered a message that was sent after the proof.
    Contradiction {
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
    /// The owner of a claim moves it to another phase.
    Advance {
        key: ClaimKey,
        epoch: Epoch,
        incarnation: Incarnation,
        to: Phase,
    },
    /// The evidence `Released`: the owner has stopped the instance, and a probe that began after the stop saw it
    /// stopped.
    Release {
        key: ClaimKey,
        epoch: Epoch,
        incarnation: Incarnation,
    },
    /// The result of an operation under a claim.
    Report(OpReport),
    /// A node's reading of a resource on which it has no claim.
    Probe(ProbeReport),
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
    FenceResult {
        attempt: AttemptId,
        executor: Incarnation,
        outcome: FenceOutcome,
    },
    /// The second half of a reboot: the node was switched on again, or `error` says why not.
    SwitchedOn {
        attempt: AttemptId,
        executor: Incarnation,
        error: Option<String>,
    },
    /// The lease and the watchdog time of this boot have run out for certain: the leader acknowledged nothing that the
    /// boot sent within the last `waited_ms`.
    WatchdogElapsed {
        leader: Incarnation,
        node: NodeId,
        boot: BootId,
        /// The suspicion during which the leader counted that time.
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
    /// An operator vouches for a fencing level: the person knows that it works.
    Trust {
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
    RaiseLevel {
        level: u32,
    },
    /// A new token. Only the hash of its secret is stored.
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
    /// Advances the agreed time. `elapsed_ms` is the leader's monotonic time since it applied the last `Tick`.
    /// `wall_ms` is its wall clock.
    Tick {
        leader: Incarnation,
        elapsed_ms: u64,
        wall_ms: u64,
    },
    /// The leader hears a new boot of this node and no longer hears the old one. `boot` is the old boot: it is over.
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
    /// This node continues alone, in a new generation. An operator states that the nodes in `nodes_off` are off.
    /// The logs of all other nodes are invalid in the new generation, so each needs a new token to come back.
    Recover {
        node: NodeId,
        generation: u64,
        #[serde(rename = "off")]
        nodes_off: Vec<NodeId>,
        by: String,
        reason: String,
    },
    /// A node is about to perform an operation on a copy of a clone with `notify`. This command and all that follow
    /// need at least format 2 and feature level 2.
    Announce(Announcement),
    /// The agent of one copy was notified of an announced operation.
    Notified(NoticeAnswer),
    /// An announced operation will not take place.
    Withdraw {
        notice: Epoch,
        key: ClaimKey,
        incarnation: Incarnation,
    },
    /// The target is confirmed: its leader saw that everything is healthy, or a person says so (`leader: None`).
    Confirm {
        leader: Option<Incarnation>,
        revision: Revision,
        by: String,
    },
    /// The trial of the target has reached its deadline without a confirmation.
    Overdue {
        leader: Incarnation,
        revision: Revision,
        #[serde(rename = "why")]
        reason: String,
    },
    /// A person takes the cluster back to the last good target.
    Rollback {
        from: Revision,
        by: String,
        reason: String,
    },
    /// A person allows manifests again from which the cluster had returned.
    ReleaseHold {
        revision: Revision,
        by: String,
    },
    /// A new status of a commit, to be sent to the forge.
    NoteStatus {
        leader: Incarnation,
        revision: Revision,
        state: CommitState,
        text: String,
    },
    /// The result of sending a status to the forge. `number` is the number of that status.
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
    AssignSeen {
        leader: Incarnation,
        #[serde(rename = "seen")]
        seen_index: LogIndex,
        changes: Vec<AssignChange>,
    },
    /// Like [`Command::Advance`], but decided from the state after the entry `seen_index`. A stop or demotion is
    /// refused if an instance that needs this one was granted or promoted since then. Otherwise a late command would
    /// stop a service under another one that already runs on top of it.
    AdvanceSeen {
        key: ClaimKey,
        epoch: Epoch,
        incarnation: Incarnation,
        #[serde(rename = "seen")]
        seen_index: LogIndex,
        to: Phase,
    },
    /// The disk of this boot went back in time: ignore what the node reported, and fence it. This command and those
    /// below need format 3 and feature level 3.
    Condemn {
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
    JudgeDevice {
        node: NodeId,
        incarnation: Incarnation,
        device: DeviceId,
        verdict: DeviceVerdict,
    },
    /// An operator has seen these alarms. Each is named by the entry that raised it.
    Acknowledge {
        alarms: Vec<LogIndex>,
        by: String,
        reason: String,
    },
    /// Another machine is to join under the name of this node, whose machine left, is proven off or never came. The
    /// name is free again once the log's members do not contain it.
    Vacate {
        node: NodeId,
    },
    /// An agent on this boot sets an attribute of the whole cluster, or deletes it.
    SetClusterAttribute {
        node: NodeId,
        boot: BootId,
        name: String,
        value: Option<String>,
    },
    /// A node reports the status of a file set.
    Fits(NodeFileReport),
    /// Whether the replica on this node has all writes of the primary, by a check that began after the entry `began`.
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
    /// An operator gives up the writes that only the replica on this node has.
    AllowRejoin {
        resource: ResourceId,
        node: NodeId,
        by: String,
    },
    /// The target has taken effect, so the cluster may return to it later.
    TargetRan {
        leader: Incarnation,
        revision: Revision,
    },
    /// Like [`Command::Overdue`], but the last good target does not pass the checks for a new target.
    RollbackRefused {
        leader: Incarnation,
        revision: Revision,
        #[serde(rename = "why")]
        reason: String,
        refusal: String,
    },
}

/// The verdict of a scheduled check of a fencing device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceVerdict {
    /// The device answers, and reads "on" for a node that is online.
    Usable,
    Unusable(String),
    /// The device reads "off" for a node that is online, so its readings prove nothing.
    Distrusted(String),
}

/// From this feature level on, `AssignSeen` and `AdvanceSeen` name the entry from which they were decided.
pub const SEEN_INDEX_LEVEL: u32 = 2;

impl Command {
    /// The first format of stored bytes that can hold this command.
    ///
    /// There is no wildcard arm, so that a new command has to name its format.
    pub fn required_format(&self) -> u8 {
        match self {
            Self::SpecChunk { .. }
            | Self::SetTarget { .. }
            | Self::Assign { .. }
            | Self::LeaderStart { .. }
            | Self::Join { .. }
            | Self::Leave { .. }
            | Self::Restarting { .. }
            | Self::Drop { .. }
            | Self::Suspect { .. }
            | Self::Clear { .. }
            | Self::Contradiction { .. }
            | Self::Claim { .. }
            | Self::Release { .. }
            | Self::Probe(_)
            | Self::FenceStart { .. }
            | Self::FenceResult { .. }
            | Self::SwitchedOn { .. }
            | Self::WatchdogElapsed { .. }
            | Self::ConfirmOff { .. }
            | Self::Trust { .. }
            | Self::SetOverride { .. }
            | Self::ClearOverride { .. }
            | Self::ClearFailures { .. }
            | Self::SetAttribute { .. }
            | Self::RaiseLevel { .. }
            | Self::PutToken { .. }
            | Self::RevokeToken { .. }
            | Self::Admit { .. }
            | Self::Tick { .. }
            | Self::Rebooted { .. }
            | Self::DeviceChecked { .. }
            | Self::Watchdog { .. }
            | Self::Recover { .. } => 1,
            Self::Announce(_)
            | Self::Withdraw { .. }
            | Self::Confirm { .. }
            | Self::Overdue { .. }
            | Self::Rollback { .. }
            | Self::ReleaseHold { .. }
            | Self::NoteStatus { .. }
            | Self::StatusSent { .. }
            | Self::Migrate { .. }
            | Self::AssignSeen { .. }
            | Self::AdvanceSeen { .. } => 2,
            Self::Condemn { .. }
            | Self::FenceBoot { .. }
            | Self::JudgeDevice { .. }
            | Self::Acknowledge { .. }
            | Self::Vacate { .. }
            | Self::SetClusterAttribute { .. }
            | Self::Fits(_)
            | Self::InSync { .. }
            | Self::Session(_)
            | Self::ConsoleOpened { .. } => 3,
            Self::AcceptLoss { .. }
            | Self::AllowRejoin { .. }
            | Self::TargetRan { .. }
            | Self::RollbackRefused { .. } => 4,
            Self::Advance { to, .. } => match to {
                Phase::Reloading => 2,
                Phase::Starting
                | Phase::Running
                | Phase::Promoting
                | Phase::Demoting
                | Phase::Stopping
                | Phase::MigratingTo
                | Phase::MigratingFrom
                | Phase::Migrated => 1,
            },
            Self::Report(report) => report.action.min_storage_format().max(report.status.min_storage_format()),
            Self::Notified(answer) => answer.status.min_storage_format().max(2),
            Self::Disk(command) => command.required_format(),
        }
    }
}

/// What a node reports about itself when it joins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinInfo {
    pub addresses: Vec<IpAddr>,
    pub port: u16,
    pub version: String,
    /// The highest feature level that the node can apply.
    pub feature_level: u32,
    /// The age public key (`age1…`) for which this node's secrets are encrypted. None: the node has no key.
    pub recipient: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignChange {
    pub instance: InstanceId,
    /// None: the instance is to run nowhere.
    pub to: Option<AssignedPlacement>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedPlacement {
    pub node: NodeId,
    pub role: Role,
    pub reason: Reason,
    /// What must be true before the claim is granted.
    pub after: Vec<Precondition>,
    /// What must also be true before the instance is promoted.
    pub after_promote: Vec<Precondition>,
}

/// A condition on another instance. It must be true before a claim or a promotion is granted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precondition {
    pub instance: InstanceId,
    /// None: on any node. `Gone` and `NotPromoted` must then be true on all nodes.
    pub node: Option<NodeId>,
    pub phase: PreconditionPhase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PreconditionPhase {
    /// The instance runs, in any role, and its claim has no failure.
    Running,
    Promoted,
    /// The instance has no claim there.
    Gone,
    /// The instance is not promoted there.
    NotPromoted,
}

/// The result of an operation under a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpReport {
    pub key: ClaimKey,
    pub epoch: Epoch,
    pub incarnation: Incarnation,
    pub action: ActionKind,
    pub status: ExecStatus,
    /// The reading of a monitor, or of the monitor that followed the operation.
    pub reading: Option<MonitorResult>,
    /// The last index that the node had applied when the operation began.
    pub began: LogIndex,
    pub duration_ms: u64,
    /// One line for people. It never contains a secret.
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeReport {
    pub resource: ResourceId,
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// [`hafen_model::Resource::identity_digest`] of the definition that was probed.
    pub identity: Digest,
    pub reading: MonitorResult,
    pub began: LogIndex,
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureKind {
    /// The instance should run, but it does not.
    Died,
    /// The agent reports a failure.
    Failed,
    TimedOut,
    NotInstalled,
    /// The agent was killed, or its result was lost.
    Unknown,
    /// The operation never began. This says nothing about the service.
    NotRun,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FenceOutcome {
    /// All devices of the level read "off".
    Off,
    Failed(String),
    /// The attempt passed its deadline, or its executor was lost.
    Unknown(String),
}
