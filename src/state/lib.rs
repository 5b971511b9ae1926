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
//! - a boot that is proven off never joins again;
//! - `apply` is total and deterministic: it never panics, and a refused command changes nothing.
//!
//! Deliberately absent: decisions about what should run where (`plan` makes them) and clocks (time comes in through
//! `Tick`).
//!
//! Modules:
//! - `command` has the commands, `refusal` the reasons for refusing them, and `apply` applies one entry.
//! - `claims` decides who may run an instance, `nodes` tracks membership and fencing, `deploy` tracks the target, and
//!   `data` tracks replicas, disks and files.
//! - `overrides`, `maintenance`, `clock`, `alarms`, `durations` and `sessions` have one topic each.
//! - `event` has the events for people.
//! - `storage` turns states into bytes, and into documents for plans that are made outside the cluster.
//! - `query` answers questions that several modules ask.
//! - `node_local` has the types of what only one node knows, and `port` is the interface to consensus.

mod alarms;
mod apply;
pub mod claims;
mod clock;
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
mod refusal;
mod sessions;
pub mod storage;
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;

pub use alarms::{Alarm, AlarmCause, AlarmEndReason};
pub use claims::history::OpRecord;
pub use claims::limits::LimitUsage;
pub use claims::notices::{Announcement, Notice, NoticeAnswer, NoticeProgress, NoticeStage};
pub use claims::reload::RELOAD_LEVEL;
pub use claims::types::{Assignment, Claim, ClaimFailure, ClaimKey, Phase, Probe, ProbeKey};
pub use command::{
    AssignChange, AssignedPlacement, Command, DeviceVerdict, Entry, FailureKind, FenceOutcome, JoinInfo, OpReport,
    Precondition, PreconditionPhase, ProbeReport, SEEN_INDEX_LEVEL,
};
pub use data::disks::{
    BehindNote, DiskCommand, DiskDecision, DiskRecord, DiskReplicaRecord, DiskReplicaState, DiskReport, UnusableReason,
};
pub use data::file_reports::{
    FileReport, FileReportRecord, FileReports, InvalidatedBy, NodeFileReport, UnsettledFiles, resource_placements_of,
};
pub use data::guests::BusyDisk;
pub use data::primaries::{BehindReason, PrimaryRecord, SyncCheckTiming};
pub use deploy::outbox::{CommitStatusEntry, DeliveryState, MAX_STATUS_CHARS, OUTBOX_LEVEL, Outbox, OutboxFailure};
pub use deploy::renames::{RenameError, ServiceRecordKind};
pub use deploy::rollout::Rollout;
pub use deploy::upload::SpecUpload;
pub use durations::Durations;
pub use event::{Event, EventKind};
pub use nodes::admission::{AdmittedNode, StoredToken, StoredTokenRole};
pub use nodes::fencing::PAUSE_BETWEEN_CYCLES_MS;
pub use nodes::types::{
    CondemnedBoot, FenceAttempt, Leader, LevelTrust, LevelTrustKey, Membership, NodeDocument, NodeState, Suspicion,
    SwitchOnState, UnusableDevice, WatchdogReport,
};
pub use nodes::watchdog::LeaseEvidenceError;
pub use overrides::{Override, OverrideKind, OverrideScope};
pub use refusal::Refusal;
pub use sessions::{Session, SessionChange, Sessions};
pub use storage::document::{DocumentError, StateDocument};
pub use storage::export::TargetEntry;
pub use storage::sections::{SECTIONS_LEVEL, clear_unsupported_fields};

use hafen_model::spec::guest::Guest;
use hafen_model::{
    AttemptId, DeviceId, Digest, DiskId, Epoch, InstanceDefinition, InstanceId, LogIndex, NodeId, OverrideId,
    ResourceId, Revision, Spec,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The highest feature level that this build can apply.
///
/// - 2 adds notices of clones, reload in place, reports of commits and live migration.
/// - 3 adds format 3, operations that were not run, condemned boots, distrusted devices, fence requests that name a
///   boot, alarms that can be acknowledged, and files.
/// - 4 adds format 4 and the rules of [`STRICT_LEVEL`].
pub const FEATURE_LEVEL: u32 = 4;

/// From this feature level on, stricter rules hold for replicas (`primaries`, `accept_loss`, `disks`), for commits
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
    /// The status of each file set on each node. Part of format 3.
    #[serde(skip)]
    pub file_reports: FileReports,
    /// The last promotion of each promotable resource that has a file set. Part of format 3.
    #[serde(skip)]
    pub primaries: BTreeMap<ResourceId, PrimaryRecord>,
    /// Who is signed in to the console. Part of format 3.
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
    /// The online nodes are not a majority. Only a state that was read from a document can say so: this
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

/// Whether this site has a ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct TicketState {
    pub granted: bool,
    /// A granted ticket on standby counts as lost, but its resources are stopped normally: `onLoss: Fence` and `onLoss:
    /// Freeze` do not apply.
    pub standby: bool,
}
