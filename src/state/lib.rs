//! The replicated state machine: everything that the cluster has agreed on.
//!
//! Answers: is this command allowed now, and what is the state after it? Input: a [`State`] and an [`Entry`] of the
//! log. Output: the next state, one answer per command, and the [`Event`]s that are shown to people.
//!
//! Invariants (a test checks each of them):
//! - the live claims of a resource never exceed its limits, except for claims on instances that a probe *found*
//!   running;
//! - a claim ends only by evidence: `Released`, `Rebooted`, `FenceConfirmed`, `WatchdogElapsed`, `ConfirmedOff`;
//!   or if a commit removes an unmanaged resource;
//! - a boot that is proven off is burnt and never joins again;
//! - `apply` is total and deterministic: it never panics, and a refused command changes nothing.
//!
//! Deliberately absent: decisions about what should run where (`plan` makes them) and clocks (time comes in through
//! `Tick`).
//!
//! Files:
//! - `command` has the commands, `apply` applies one entry.
//! - `claims`, `members`, `fencing`, `target`, `overrides`, `notices`, `reload`, `halt`, `durations`, `watchdog`,
//!   `migration`, `rollout`, `outbox`, `alarms`, `fits`, `primaries`, `data_loss`, `renames`, `maintenance`,
//!   `failure_fencing`, `sessions` and `reports` have one topic each.
//! - `event` has the events for people.
//! - `snapshot` and `sections` turn states into bytes.
//! - `document` turns states into text for people and for plans made outside the cluster, `export` removes the secrets.
//! - `query` answers questions that several modules ask.
//! - `local` has the types of what only one node knows.

mod alarms;
mod apply;
pub mod claims;
pub mod command;
mod data;
pub mod deploy;
mod durations;
pub mod event;
mod maintenance;
pub mod node_local;
mod nodes;
mod overrides;
pub mod port;
pub mod query;
mod sessions;
pub mod storage;
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;

pub use alarms::{Alarm, AlarmCause};
pub use claims::notices::{Announcement, Notice, NoticeAnswer, NoticeProgress, NoticeStage};
pub use claims::reload::RELOAD_LEVEL;
pub use command::{
    AssignChange, AssignedPlacement, Command, DeviceVerdict, Entry, FailureKind, FenceOutcome, JoinInfo, OpReport,
    Precondition, PreconditionPhase, ProbeReport, Refusal, SEEN_INDEX_LEVEL,
};
pub use data::disks::{
    BehindNote, DiskCommand, DiskDecision, DiskRecord, DiskReplicaRecord, DiskReplicaState, DiskReport,
};
pub use data::file_reports::{
    FileReport, FileReportRecord, FileReports, InvalidatedBy, NodeFileReport, UnsettledFiles, resource_placements_of,
};
pub use data::guests::BusyDisk;
pub use data::primaries::{PrimaryRecord, SyncCheckTiming};
pub use deploy::outbox::{CommitStatusEntry, DeliveryState, MAX_STATUS_CHARS, OUTBOX_LEVEL, Outbox, OutboxFailure};
pub use deploy::renames::{RenameError, ServiceRecordKind};
pub use deploy::rollout::Rollout;
pub use durations::Durations;
pub use event::{Event, EventKind};
pub use nodes::fencing::PAUSE_BETWEEN_CYCLES_MS;
pub use sessions::{Session, SessionChange, Sessions};
pub use storage::document::{DocumentError, StateDocument};
pub use storage::export::TargetEntry;
pub use storage::sections::{SECTIONS_LEVEL, clear_unsupported_fields};

use hafen_model::spec::guest::Guest;
use hafen_model::{
    ActionKind, AttemptId, BootId, DeviceId, Digest, DiskId, Epoch, ExecStatus, FencingAction, FencingDevice,
    Incarnation, InstanceDefinition, InstanceId, LeaseTiming, LogIndex, MonitorResult, NodeDefinition, NodeId,
    OverrideId, ResourceId, Revision, Role, Spec, WatchdogInfo,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The highest feature level that this build can apply.
///
/// - 2 adds notices of clones, reload in place, reports of commits and live migration.
/// - 3 adds format 3, operations that were not run, condemned boots, distrusted devices, fence requests that name a boot,
///   alarms that can be acknowledged, and files.
/// - 4 adds format 4 and the rules of [`STRICT_LEVEL`].
pub const FEATURE_LEVEL: u32 = 4;

/// From this feature level on, stricter rules hold for replicas (`primaries`, `data_loss`, `disks`), for commits
/// (`renames`, `rollout`) and for failed stops (`failure_fencing`).
pub const STRICT_LEVEL: u32 = 4;

/// Everything that the cluster has agreed on. All replicas that applied the same entries have equal states.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct State {
    /// Selects the rules by which `apply` and `plan` work, so that nodes with different versions compute the same
    /// results.
    pub feature_level: u32,
    /// `hafen recover` raises it. Replicas of different generations never talk to each other.
    pub generation: u64,
    /// The index of the last applied entry.
    pub index: LogIndex,
    /// The agreed time: wall time in ms since 1970. `Tick` advances it, and it never goes back. Expiry times and rules
    /// with dates are compared with it, so a date takes effect with the next `Tick`; evidence that a boot is off never
    /// depends on it.
    pub now_ms: u64,
    /// The last epoch that was given out. The next one is higher by one.
    pub last_epoch: Epoch,
    pub target: Option<Target>,
    /// The target to which the cluster returns if the current one turns out to be bad. Its spec is kept.
    pub last_good: Option<Target>,
    /// Unused. It stays only because format 1 stores it. [`Rollout::held`] has the held revisions.
    #[serde(rename = "held")]
    pub unused_held: BTreeSet<Revision>,
    /// Specs of which some chunks have arrived, but not all.
    pub uploads: BTreeMap<Digest, SpecUpload>,
    /// Complete specs: those of the target and of the last good target.
    pub specs: BTreeMap<Digest, Arc<Spec>>,
    /// The digest of each resource's definition in the target.
    #[serde(rename = "current")]
    pub current_definitions: BTreeMap<ResourceId, Digest>,
    /// Definitions by digest. A definition is kept while the target or a claim refers to it.
    pub definitions: BTreeMap<Digest, Arc<InstanceDefinition>>,
    /// Nodes that were admitted with a token: they may talk to the cluster. The value says where they listen. This and
    /// the tokens are agreed, so that any node can answer a join, and a used token is used on all nodes.
    pub admitted: BTreeMap<NodeId, AdmittedNode>,
    pub tokens: BTreeMap<u64, StoredToken>,
    pub nodes: BTreeMap<NodeId, NodeState>,
    pub assignment: BTreeMap<InstanceId, Assignment>,
    pub claims: BTreeMap<ClaimKey, Claim>,
    pub history: BTreeMap<ClaimKey, OpRecord>,
    pub probes: BTreeMap<ProbeKey, Probe>,
    pub attempts: BTreeMap<AttemptId, FenceAttempt>,
    pub last_attempt: AttemptId,
    /// Fencing levels that were proved to work, or for which an operator vouches.
    pub trust: BTreeMap<LevelTrustKey, LevelTrust>,
    pub overrides: BTreeMap<OverrideId, Override>,
    pub last_override: OverrideId,
    /// The leader with the newest `LeaderStart`. Only it may propose commands that have a `leader` field.
    pub leader: Option<Leader>,
    /// Broken invariants and contradictions, newest last. Their number is bounded.
    pub alarms: Vec<Alarm>,
    /// Announced operations on copies of clones with `notify`. Part of format 2, which is stored behind format 1
    /// (`snapshot`).
    #[serde(skip)]
    pub notices: BTreeMap<Epoch, Notice>,
    /// The new definition for each reload that is under way. Part of format 2.
    #[serde(skip)]
    pub reloads: BTreeMap<ClaimKey, Digest>,
    /// Resources that were stopped because they ran more than once (`multipleActive: StopOnly`). They stay stopped
    /// until an operator cleans them up. Part of format 2.
    #[serde(skip)]
    pub halted: BTreeSet<ResourceId>,
    /// The tickets of this site, by name. A ticket that is missing here is not granted. Part of format 2.
    #[serde(skip)]
    pub tickets: BTreeMap<String, TicketState>,
    /// How long the last actions took. Part of format 2.
    #[serde(skip)]
    pub durations: Durations,
    /// Whether the target is on trial, and which revisions the cluster returned from. Part of format 2.
    #[serde(skip)]
    pub rollout: Rollout,
    /// Statuses of commits that a forge must receive. Part of format 2.
    #[serde(skip)]
    pub outbox: Outbox,
    /// Boots whose disk went back in time. Their reports are ignored, and they must be fenced. Part of format 3
    /// (`sections`).
    #[serde(skip)]
    pub condemned: BTreeMap<NodeId, CondemnedBoot>,
    /// Resources that somebody may have moved by hand, each with the entry since which all nodes must look for it
    /// again. A probe that began before that entry does not count. Part of format 3.
    #[serde(skip)]
    pub reprobe_since: BTreeMap<ResourceId, LogIndex>,
    /// Fencing devices that read "off" for a node that was online, by the node that saw it. Part of format 3.
    #[serde(skip)]
    pub distrusted_devices: BTreeMap<NodeId, BTreeMap<DeviceId, String>>,
    /// Fencing devices that were distrusted once, and are trusted again. Part of format 3.
    #[serde(skip)]
    pub previously_distrusted: BTreeSet<DeviceId>,
    /// What agents store for the whole cluster. Part of format 3.
    #[serde(skip)]
    pub cluster_attributes: BTreeMap<String, String>,
    /// See [`State::node_number`]. Part of format 3.
    #[serde(skip)]
    pub node_numbers: BTreeMap<NodeId, u32>,
    /// How each set of files stands on each node. Part of format 3.
    #[serde(skip)]
    pub file_reports: FileReports,
    /// For promotable resources that have a set. Part of format 3.
    #[serde(skip)]
    pub primaries: BTreeMap<ResourceId, PrimaryRecord>,
    /// Part of format 3.
    #[serde(skip)]
    pub sessions: Sessions,
    /// The disks of guests. Part of format 3.
    #[serde(skip)]
    pub disks: BTreeMap<DiskId, DiskRecord>,
    /// What each guest was last started with. Part of format 3.
    #[serde(skip)]
    pub started_guests: BTreeMap<ResourceId, Arc<Guest>>,
    /// The node that was fenced because a stop of each resource failed there. Part of format 4.
    #[serde(skip)]
    pub fenced_for_stop: BTreeMap<ResourceId, NodeId>,
    /// The replicas that were not monitored since the entry that ended their maintenance. Part of format 4.
    #[serde(skip)]
    pub awaited_monitors: BTreeMap<ResourceId, BTreeMap<NodeId, LogIndex>>,
    /// The online nodes of this state are no majority. Only a state that was read from a document can say so: this
    /// cluster agrees on nothing without a quorum, so its own state never does. Never stored.
    #[serde(skip)]
    pub without_quorum: bool,
}

/// The commit that the cluster follows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub revision: Revision,
    pub spec: Digest,
    pub accepted_at: LogIndex,
    pub accepted_ms: u64,
    pub by: String,
}

/// A spec of which some chunks have arrived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecUpload {
    pub total: u32,
    pub chunks: BTreeMap<u32, Vec<u8>>,
    /// The entry with the last chunk. When there are too many uploads, the one with the lowest value is dropped.
    #[serde(rename = "touched")]
    pub last_chunk_at: LogIndex,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leader {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub term: u64,
    /// A new leader may set the agreed time to its own clock once.
    pub may_set_clock: bool,
}

/// Whether this site has a ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct TicketState {
    pub granted: bool,
    /// A granted ticket on standby counts as lost, but its resources are stopped normally: `onLoss: Fence` and `onLoss:
    /// Freeze` do not apply.
    pub standby: bool,
}

/// A boot whose reports are ignored, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CondemnedBoot {
    pub boot: BootId,
    #[serde(rename = "why")]
    pub reason: String,
}

/// A node that holds a certificate of this cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmittedNode {
    pub addresses: Vec<std::net::IpAddr>,
    pub port: u16,
}

/// A token without its secret: only the hash is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredToken {
    pub secret_hash: Digest,
    pub role: StoredTokenRole,
    /// Wall time, ms since 1970.
    pub expires_ms: u64,
    pub by: String,
    /// The node that used this join token. No other node can use it, but the same node may ask again if the answer was
    /// lost.
    pub used_by: Option<NodeId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StoredTokenRole {
    Node,
    Viewer,
    Operator,
}

/// A current or former member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    pub membership: Membership,
    pub incarnation: Incarnation,
    /// The entry that accepted the newest `Join`. Observations that began before it are dropped.
    pub joined_at: LogIndex,
    pub since_ms: u64,
    /// The addresses that the node reported when it joined. Addresses in its `Node` document take precedence.
    pub addresses: Vec<std::net::IpAddr>,
    pub port: u16,
    pub version: String,
    pub feature_level: u32,
    /// The age public key for which this node's secrets are encrypted, as the node reported when it joined.
    pub recipient: Option<String>,
    /// Attributes that agents set (`crm_attribute`). They are deleted when the boot ends.
    pub attributes: BTreeMap<String, String>,
    /// Attributes that agents set with `--lifetime forever`.
    pub permanent_attributes: BTreeMap<String, String>,
    /// Boots that were proven off. They can never join or hold claims again.
    #[serde(rename = "burnt")]
    pub fenced_boots: BTreeSet<BootId>,
    /// Boots that were heard after they had been proven off.
    #[serde(rename = "contradicted")]
    pub contradicted_boots: BTreeSet<BootId>,
    /// The node's daemon announced that it restarts. False again after its next `Join`.
    pub restarting: bool,
    pub suspicion: Option<Suspicion>,
    /// The number of the last suspicion. A `Clear` names its suspicion, so a late one cannot clear a newer suspicion.
    pub last_suspicion: u64,
    /// The newest `Node` document with its fencing devices. It is kept after git removed it, so that the node can still
    /// be fenced.
    pub document: Option<Arc<NodeDocument>>,
    /// The target has a `Node` document for this node.
    pub listed: bool,
    /// When this node was fenced within the last hour.
    #[serde(rename = "fenced_ms")]
    pub fence_times_ms: Vec<u64>,
    /// Fencing devices that this node could not use at its last check. Deleted when the boot ends.
    pub bad_devices: BTreeMap<DeviceId, UnusableDevice>,
    /// The watchdog that this boot has armed, and its lease times.
    pub watchdog: Option<WatchdogReport>,
    /// The last boot that was proven off because its lease ran out. The machine may still be on: it may have stopped
    /// all resources in time, so that its watchdog did not fire.
    #[serde(rename = "lease_over")]
    pub lease_expired_boot: Option<BootId>,
}

/// What a node reports about its armed watchdog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchdogReport {
    pub facts: WatchdogInfo,
    /// The lease times that the node uses. They can differ from those in git until the node has reported the new ones.
    pub timing: LeaseTiming,
}

/// A fencing device that failed its check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnusableDevice {
    pub since_ms: u64,
    #[serde(rename = "why")]
    pub reason: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDocument {
    pub node: NodeDefinition,
    pub devices: BTreeMap<DeviceId, FencingDevice>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Membership {
    /// The node has joined, but a fencing attempt against it is still open.
    Joining,
    Online,
    /// The node is not heard. It may still run all its resources.
    Suspect,
    /// The node's boot is proven off.
    Fenced,
    /// The node left by itself, and nothing ran there.
    Left,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    pub number: u64,
    pub boot: BootId,
    pub since_ms: u64,
    pub reason: String,
}

/// Where an instance is to run, and what must be true before it starts there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub to: AssignedPlacement,
    /// The entry with this assignment. A `Claim` command must name it.
    pub index: LogIndex,
    pub since_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClaimKey {
    pub instance: InstanceId,
    pub node: NodeId,
}

impl std::fmt::Display for ClaimKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.instance, self.node)
    }
}

/// The right and the duty of a node to run an instance. It pins the definition that the instance was started with. So a
/// stop uses the parameters of the start. Time-outs and intervals are pinned too: a change of these alone restarts
/// nothing, and counts from the next start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub incarnation: Incarnation,
    pub epoch: Epoch,
    pub definition: Digest,
    pub phase: Phase,
    /// The current role. In the phases `Promoting` and `Demoting` it is the role before the change.
    pub role: Role,
    pub granted_at: LogIndex,
    /// The last entry that changed this claim. Observations that began before it are dropped.
    pub changed_at: LogIndex,
    pub since_ms: u64,
    /// The instances that had to run before this claim was granted. This instance stops before them, even if git has
    /// deleted all of them.
    pub after: Vec<InstanceId>,
    /// A probe found this instance running without a claim. If its stop fails, the claim is blocked, and the node is
    /// not fenced.
    #[serde(rename = "found")]
    pub found_by_probe: bool,
    /// The failure since the last success. The claim's owner settles it: it stops the instance, checks that it is
    /// stopped, and releases the claim.
    pub failure: Option<ClaimFailure>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    Starting,
    Running,
    Promoting,
    Demoting,
    Stopping,
    /// The agent moves the instance to the node whose claim is `MigratingFrom`.
    MigratingTo,
    /// This node waits for the instance, or its agent takes the instance in.
    MigratingFrom,
    /// The agent applies changed parameters while the instance runs.
    Reloading,
    /// The agent has sent the instance. The agent on the other node takes it in.
    Migrated,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimFailure {
    pub action: ActionKind,
    pub kind: FailureKind,
    pub at_ms: u64,
    /// One line for people. It never contains a secret.
    pub text: String,
    /// Nothing happens to this claim until an operator cleans it up. The reason is `onFail: Block`, or a failed stop
    /// where fencing is not allowed.
    pub blocked: bool,
    /// The node must be fenced because of this failure (`onFail: Fence`, or a failed stop).
    pub fence: bool,
}

/// The last results of an instance on a node. Kept after its claim has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpRecord {
    pub last_action: ActionKind,
    pub last_status: ExecStatus,
    pub at_ms: u64,
    pub duration_ms: u64,
    pub fail_count: u32,
    pub last_failure_ms: u64,
    pub last_failure: String,
    /// A start failed, so the node is banned until the failure expires. If no other node is left, the ban ends at
    /// `retry_ms`.
    pub start_failed: bool,
    pub retry_ms: u64,
    /// `onFail: Move`: the node is banned, however low `fail_count` is.
    pub moved: bool,
    /// `onFail: Stop`: the resource stays stopped on all nodes until the failure is cleaned up or expires.
    pub stopped: bool,
    /// `onFail: Demote`: the instance is not promoted on this node until the failure is cleaned up or expires.
    pub demoted: bool,
    /// `onFail: Standby`: nothing runs on this node until the failure is cleaned up or expires.
    pub standby: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProbeKey {
    pub resource: ResourceId,
    pub node: NodeId,
}

/// The last reading of a resource from a node that has no claim on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub incarnation: Incarnation,
    /// [`hafen_model::Resource::identity_digest`] of the definition that was probed.
    pub identity: Digest,
    pub reading: MonitorResult,
    pub at: LogIndex,
    pub text: String,
}

impl Probe {
    /// Whether this records that the instance was stopped under a claim, and not what an agent reported.
    pub fn is_release(&self) -> bool {
        self.text == hafen_model::compat::RELEASED_PROBE_TEXT
    }
}

/// One attempt to switch off one boot of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceAttempt {
    pub node: NodeId,
    pub boot: BootId,
    /// The index into the node's fencing levels, from 0.
    pub level: u32,
    pub devices: Vec<DeviceId>,
    pub executor: Incarnation,
    pub executor_node: NodeId,
    pub action: FencingAction,
    pub started_ms: u64,
    pub deadline_ms: u64,
    pub reason: String,
    pub outcome: Option<FenceOutcome>,
    pub ended_ms: u64,
    /// Whether the node must be switched on again after this attempt, and the result of that.
    #[serde(rename = "on")]
    pub switch_on: SwitchOnState,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwitchOnState {
    NotWanted,
    /// The node is switched on as soon as the result of the attempt is committed.
    Wanted,
    Done,
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LevelTrustKey {
    pub node: NodeId,
    pub level: u32,
    /// The digest of the level's agents and non-secret parameters.
    pub digest: Digest,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelTrust {
    pub by: String,
    /// How the operator knows that the level works. Empty if a fencing proved it.
    pub reason: String,
    pub at_ms: u64,
}

/// A temporary instruction that is not in git: drain, move, maintenance and so on. It is in the log and not kept by one
/// daemon, so that it also holds after a change of the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Override {
    pub scope: OverrideScope,
    pub kind: OverrideKind,
    pub by: String,
    pub reason: String,
    pub since_ms: u64,
    /// None: it lasts until it is cleared. `Move` and `Ban` also end once the resource runs where they want it.
    pub expires_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OverrideScope {
    Cluster,
    Node(NodeId),
    /// A resource, group or clone.
    Resource(ResourceId),
}

impl std::fmt::Display for OverrideScope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cluster => f.write_str("the cluster"),
            Self::Node(node) => write!(f, "node {node}"),
            Self::Resource(resource) => write!(f, "resource {resource}"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OverrideKind {
    /// Nothing runs on the node.
    Drain,
    /// The resource moves to this node.
    Move { to: NodeId },
    /// The resource must not run on this node.
    Ban { node: NodeId },
    /// The cluster starts and stops nothing, and does not clean up after failures.
    Maintenance,
    /// The node disarms its watchdog. It must not hold any claims.
    Disarm,
    /// The resource is stopped.
    Stop,
    /// The node is shutting down. Works like `Drain` until the node's next `Join`.
    Shutdown,
    /// An operator wants this node powered off, even if it is online. It is switched on again if its fencing action is
    /// a reboot.
    Fence,
    /// An operator tests one fencing level: like `Fence`, but with this level only, and with a single attempt.
    TestFence { level: u32 },
    /// The cluster accepts no new target. It still runs and recovers what the current target says.
    Suspend,
}
