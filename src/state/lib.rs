//! The replicated state machine: everything that the cluster has agreed on.
//!
//! This crate decides whether a command is allowed now, and computes the state after it. It applies an [`Entry`] of the
//! log to a [`State`]. The results are the next state, an acceptance or a refusal of each command, and the [`Event`]s
//! for operators.
//!
//! Invariants (a test checks each of them):
//! - the live claims of a resource never exceed its limits, except for claims on instances that a probe *found*
//!   running, or that a returning node must stop;
//! - a claim ends only by evidence: `Released`, `Rebooted`, `FenceConfirmed`, `WatchdogElapsed`, `ConfirmedOff`;
//!   or if a commit removes an unmanaged resource. That of a stateless service also ends with its node's lease;
//! - a boot that is proven off never joins again;
//! - `apply` is total and deterministic: it never panics, and a refused command changes nothing.
//!
//! This crate does not decide what should run where; `plan` does. It reads no clock either: time advances only through
//! the `Tick` command.
//!
//! Modules:
//! - `command` has the commands, `refusal` the reasons for refusing them, and `apply` applies one entry.
//! - `claims` decides who may run an instance, `nodes` tracks membership and fencing, `deploy` tracks the target, and
//!   `data` tracks replicas, disks and files.
//! - `overrides`, `maintenance`, `clock`, `alarms`, `durations`, `notifications`, `sessions` and `tokens` have one topic
//!   each.
//! - `keys` pins, revokes and renews the keys of the members.
//! - `pair` has the rules by which one of two nodes continues alone.
//! - `event` has the events that operators see, and `feature` says which rules a feature level has.
//! - `storage` turns states into bytes, and into documents for plans that are made outside the cluster.
//! - `hypothesis` changes a copy of the state, for predictions.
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
mod feature;
mod hypothesis;
pub mod jobs;
pub mod keys;
mod maintenance;
pub mod node_local;
mod nodes;
pub mod notifications;
mod overrides;
pub mod pair;
pub mod port;
mod previous_names;
pub mod query;
mod refusal;
mod restarts;
mod service_condition;
mod sessions;
pub mod storage;
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
mod tokens;
pub mod voters;

pub use alarms::{Alarm, AlarmCause, AlarmEndReason};
pub use claims::history::OperationHistory;
pub use claims::limits::ClaimLimitUsage;
pub use claims::notices::{
    CloneNotification, CloneNotificationRequest, CloneNotificationResult, CloneNotificationStage,
    NotifiedOperationProgress,
};
pub use claims::types::{Assignment, Claim, ClaimFailure, ClaimKey, Phase, Probe, ProbeKey};
pub use clock::NEVER_MS;
pub use command::{
    AssignedPlacement, AssignmentChange, Command, Entry, FailureKind, FenceDeviceCheckVerdict, FenceOutcome,
    NodeJoinInfo, OperationReport, Precondition, ProbeReport, RequiredInstanceState,
};
pub use data::data_locations::changes::{DataLocationChange, Objection};
pub use data::data_locations::{DataLocation, DataLocationSwitch, PathRecord, ServiceDataRecord};
pub use data::database_reports::DatabaseReport;
pub use data::disk_commands::{DiskCommand, DiskReport, MAX_DISK_ERROR_CHARS, OperatorDiskDecision};
pub use data::disks::{DiskRecord, DiskReplicaRecord, DiskReplicaState, DiskUnusableReason, OutdatedDiskReplica};
pub use data::file_reports::{
    FileReport, FileReportInvalidation, FileReportRecord, FileReports, NodeFileReport, OutOfDateFileSet,
    resource_placements_of,
};
pub use data::first_primary::{DataIdentity, FirstPositions, FirstPrimary};
pub use data::guest_hosts::{HostFacts, HostFault, HostReport};
pub use data::guest_records::{
    Backup, FailedBackup, GuestCommand, GuestRecord, GuestRecords, GuestReport, GuestStopKind, InsertedImage,
    MAX_GUEST_ADDRESSES, RunningBackup,
};
pub use data::guests::DiskBusyReason;
pub use data::positions::PositionRound;
pub use data::primaries::{PrimaryRecord, ReplicaBehindReason};
pub use data::promote_if::PromoteIfTiming;
pub use data::switchovers::{Switchover, SwitchoverPlan, SwitchoverStep};
pub use data::synchronous::{PrimaryToFollow, SyncRecord, SyncReport};
pub use data::volumes::{VolumeRecord, VolumeReport, VolumeUsage};
pub use deploy::outbox::{
    CommitStatusEntry, CommitStatusOutbox, MAX_COMMIT_STATUS_CHARS, StatusDeliveryFailure, StatusDeliveryState,
};
pub use deploy::renames::{RenameCriticalState, RenameError};
pub use deploy::replacements::Replacement;
pub use deploy::rollout::Rollout;
pub use deploy::symptoms::{Symptom, SymptomKind};
pub use deploy::updates::{UpdateHalt, UpdateHaltCause, UpdateRecord, UpdateTurn};
pub use deploy::upload::{SpecUpload, decode_spec, encode_spec};
pub use durations::Durations;
pub use event::{Event, EventKind};
pub use feature::Feature;
pub use hypothesis::Hypothesis;
pub use nodes::admission::{AdmittedNode, StoredToken, StoredTokenRole};
pub use nodes::check_reports::{CheckReport, ExternalCheckStatus};
pub use nodes::devices::MAX_REASON_CHARS as MAX_DEVICE_ERROR_CHARS;
pub use nodes::earlier_probes::EarlierProbe;
pub use nodes::feature_level::needs_finished_upgrade;
pub use nodes::fencing::FENCING_RETRY_PAUSE_MS;
pub use nodes::leases::{LeaseCommand, LeaseExpiry, NodeLease, RESTART_GRACE};
pub use nodes::observations::{ClientLink, LinkFault, LinkFaultKind, NodeObservations};
pub use nodes::types::{
    BootWithDiskRollback, FenceAttempt, FencingLevelVerification, FencingLevelVerificationKey, Leader, Membership,
    NodeState, PowerOnAfterFenceState, StoredNodeManifest, Suspicion, UnusableDevice, WatchdogReport,
};
pub use nodes::watchdog::{WatchdogEvidenceError, is_watchdog};
pub use overrides::{
    COMPLETED_MOVE_ACTOR, Override, OverrideKind, OverrideScope, PACEMAKER_ACTOR, STOPPED_DAEMON_ACTOR,
};
#[doc(hidden)]
pub use previous_names::*;
pub use refusal::Refusal;
pub use restarts::Restart;
pub use service_condition::{BalancerFaults, DownCause, REPLICA_CATCH_UP_MS, ServiceCondition, UnusableCause};
pub use sessions::{Session, SessionChange, Sessions};
pub use storage::document::{StateDocument, StateDocumentError};
pub use storage::export::ExportedTarget;
pub use storage::sections::clear_unsupported_fields;
pub use tokens::{TokenCommand, TokenDetails};

use hafen_model::spec::guest::Guest;
use hafen_model::{
    AttemptId, DeviceId, Digest, DiskId, Epoch, InstanceDefinition, InstanceId, LogIndex, NodeId, OverrideId,
    ResourceId, Revision, Spec,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The highest feature level that this build can apply. [`Feature::level`] says what each level adds.
pub const FEATURE_LEVEL: u32 = 6;

/// Everything that the cluster has agreed on. All nodes that applied the same log entries have equal states.
///
/// Fields with `#[serde(skip)]` were added after storage format 1. The module `storage` stores them separately.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct State {
    /// Selects the rules by which `apply` and `plan` work, so that nodes with different versions compute the same
    /// results.
    pub feature_level: u32,
    /// How often `hafen recover` has continued the cluster on a single node. Nodes that disagree on this number never
    /// talk to each other.
    pub generation: u64,
    /// The index of the last applied entry.
    pub index: LogIndex,
    /// The cluster's shared clock, in ms since 1970. `Tick` advances it, and only `CorrectClock` sets it back. Expiry
    /// times and rules with dates are compared with it, so a date takes effect with the next `Tick`. Evidence that a
    /// boot is off never depends on it.
    pub now_ms: u64,
    /// The last epoch that was issued. An epoch is a unique, increasing number that identifies a claim or a clone
    /// notification.
    pub last_epoch: Epoch,
    pub target: Option<Target>,
    /// The target to which the cluster rolls back if the current one turns out to be bad. Its spec stays in `specs`.
    pub last_good: Option<Target>,
    /// Unused. The field stays only because storage format 1 contains it. [`Rollout::rolled_back`] has replaced it.
    #[serde(rename = "held")]
    pub unused_held: BTreeSet<Revision>,
    /// Unfinished uploads of specs (compiled manifests), by the digest of the spec. A spec arrives in several chunks.
    pub uploads: BTreeMap<Digest, SpecUpload>,
    /// The compiled manifests of the target and of the last good target, by their digest.
    pub specs: BTreeMap<Digest, Arc<Spec>>,
    /// The digest of each resource's definition in the target.
    #[serde(rename = "current")]
    pub current_definitions: BTreeMap<ResourceId, Digest>,
    /// Definitions by digest. A definition is kept while the target or a claim refers to it.
    pub definitions: BTreeMap<Digest, Arc<InstanceDefinition>>,
    /// The nodes that may talk to the cluster, with the addresses on which they listen. Admissions and join tokens are
    /// in the replicated state, so any node can handle a join request, and a token works only once in the whole
    /// cluster.
    pub admitted: BTreeMap<NodeId, AdmittedNode>,
    pub tokens: BTreeMap<u64, StoredToken>,
    pub nodes: BTreeMap<NodeId, NodeState>,
    pub assignment: BTreeMap<InstanceId, Assignment>,
    pub claims: BTreeMap<ClaimKey, Claim>,
    /// The last operation and the failures of each instance on each node.
    pub history: BTreeMap<ClaimKey, OperationHistory>,
    pub probes: BTreeMap<ProbeKey, Probe>,
    /// The open and the most recent fencing attempts.
    pub attempts: BTreeMap<AttemptId, FenceAttempt>,
    /// The id of the newest fencing attempt.
    pub last_attempt: AttemptId,
    /// Fencing levels that were proved to work, or for which an operator vouches.
    #[serde(rename = "trust")]
    pub verified_fencing_levels: BTreeMap<FencingLevelVerificationKey, FencingLevelVerification>,
    pub overrides: BTreeMap<OverrideId, Override>,
    /// The id of the newest override.
    pub last_override: OverrideId,
    /// The leader that committed the newest `LeaderStart` command. Commands with a `leader` field are accepted only
    /// from this leader.
    pub leader: Option<Leader>,
    /// The alarms that were raised, newest last. The oldest are dropped when there are too many.
    pub alarms: Vec<Alarm>,
    /// Pending notifications about operations on replicas of clones with `notify`. Stored since format 2.
    #[serde(skip)]
    pub notices: BTreeMap<Epoch, CloneNotification>,
    /// For each claim that is being reloaded, the digest of the new resource definition. Stored since format 2.
    #[serde(skip)]
    pub reloads: BTreeMap<ClaimKey, Digest>,
    /// Resources that were stopped because they ran more than once (`multipleActive: StopOnly`). They stay stopped
    /// until an operator runs `hafen cleanup`. Stored since format 2.
    #[serde(skip)]
    pub halted: BTreeSet<ResourceId>,
    /// The multi-site tickets (as in Pacemaker's booth) of this cluster, by name. A ticket that is missing here is not
    /// granted. Stored since format 2.
    #[serde(skip)]
    pub tickets: BTreeMap<String, TicketState>,
    /// How long the most recent starts, stops and other actions of each resource took. Stored since format 2.
    #[serde(skip)]
    pub durations: Durations,
    /// Whether the target is on trial, and which commits were rolled back. Stored since format 2.
    #[serde(skip)]
    pub rollout: Rollout,
    /// The commit statuses to be sent to the git hosting service. Stored since format 2.
    #[serde(skip)]
    pub outbox: CommitStatusOutbox,
    /// Nodes whose disk lost data or was restored from a backup, each with the affected boot. The cluster ignores the
    /// reports of such a boot and fences the node. Stored since format 3.
    #[serde(skip)]
    pub disk_rollbacks: BTreeMap<NodeId, BootWithDiskRollback>,
    /// Resources that somebody may have moved by hand, so that all nodes must probe them again. The value is a log
    /// index: a probe that began before it does not count. Stored since format 3.
    #[serde(skip)]
    pub reprobe_since: BTreeMap<ResourceId, LogIndex>,
    /// Fencing devices that wrongly reported "off" for an online node. They are grouped by the node that queried the
    /// device, and the string describes the incident. Stored since format 3.
    #[serde(skip)]
    pub distrusted_devices: BTreeMap<NodeId, BTreeMap<DeviceId, String>>,
    /// Fencing devices that once wrongly reported "off", but whose readings count as evidence again. Stored since
    /// format 3.
    #[serde(skip)]
    pub previously_distrusted: BTreeSet<DeviceId>,
    /// The cluster-wide attributes that agents have set, by name. Stored since format 3.
    #[serde(skip)]
    pub cluster_attributes: BTreeMap<String, String>,
    /// The permanent numeric id of each node; see [`State::node_number`]. Stored since format 3.
    #[serde(skip)]
    pub node_numbers: BTreeMap<NodeId, u32>,
    /// The status of each file set on each node. Stored since format 3.
    #[serde(skip)]
    pub file_reports: FileReports,
    /// The last promotion of each promotable resource that has a file set. Stored since format 3.
    #[serde(skip)]
    pub primaries: BTreeMap<ResourceId, PrimaryRecord>,
    /// Who is signed in to the web console. Stored since format 3.
    #[serde(skip)]
    pub sessions: Sessions,
    /// The virtual disks of guests. Stored since format 3.
    #[serde(skip)]
    pub disks: BTreeMap<DiskId, DiskRecord>,
    /// The settings with which each guest was last started. Stored since format 3.
    #[serde(skip)]
    pub started_guests: BTreeMap<ResourceId, Arc<Guest>>,
    /// The addresses and backups of guests, and the checks of their hosts. Stored since format 4.
    #[serde(skip)]
    pub guest_records: GuestRecords,
    /// For each resource whose stop failed, the node that was fenced because of that failure. Stored since format 4.
    #[serde(skip)]
    pub fenced_for_stop: BTreeMap<ResourceId, NodeId>,
    /// The number of the latest win of a pair's shared disk. Stored since format 4.
    #[serde(skip)]
    pub last_disk_win: u64,
    /// The claims that must be monitored once after a maintenance, by resource and node. The value is the index of
    /// the log entry that ended the maintenance. Stored since format 4.
    #[serde(skip)]
    pub awaited_monitors: BTreeMap<ResourceId, BTreeMap<NodeId, LogIndex>>,
    /// The rolling updates that have begun, by clone. Stored since format 4.
    #[serde(skip)]
    pub updates: BTreeMap<ResourceId, UpdateRecord>,
    /// What the receivers of the Cluster have been told, and have yet to be told. Stored since format 4.
    #[serde(skip)]
    pub notifications: notifications::Notifications,
    /// The names and origins of `tokens`. Stored since format 4.
    #[serde(skip)]
    pub token_details: BTreeMap<u64, TokenDetails>,
    /// The keys by which members recognise each other. Stored since format 4.
    #[serde(skip)]
    pub keys: keys::Keys,
    /// The primaries that are about to give up their role as planned. Stored since format 5.
    #[serde(skip)]
    pub switchovers: BTreeMap<ResourceId, Switchover>,
    /// The new resources that wait for removed ones to stop. Stored since format 5.
    #[serde(skip)]
    pub replacements: Vec<Replacement>,
    /// The overrides that belong to a restart. Stored since format 5.
    #[serde(skip)]
    pub restarts: Vec<Restart>,
    /// The reservations whose next start may remove foreign keys. Stored since format 5.
    #[serde(skip)]
    pub adopted_reservations: BTreeSet<ResourceId>,
    /// How long each node of a pair needs for one call of its peer's slowest fencing device. Stored since format 5.
    #[serde(skip)]
    pub fencing_latencies: BTreeMap<NodeId, std::time::Duration>,
    /// When each entry of `fenced_for_stop` expires. Stored since format 5.
    #[serde(skip)]
    pub fenced_for_stop_until_ms: BTreeMap<ResourceId, u64>,
    /// What each node has last reported about its links and health checks. Stored since format 5.
    #[serde(skip)]
    pub observations: BTreeMap<NodeId, NodeObservations>,
    /// For each clone with `notify`, the node whose primary was demoted, and has no successor yet. Stored since
    /// format 5.
    #[serde(skip)]
    pub outgoing_primaries: BTreeMap<ResourceId, NodeId>,
    /// What the replicas of each resource that never had a primary have said about their data. Stored since
    /// feature level 6.
    #[serde(skip)]
    pub first_positions: BTreeMap<ResourceId, FirstPositions>,
    /// Where each service with volumes last wrote. Stored since format 6.
    #[serde(skip)]
    pub data_locations: BTreeMap<ResourceId, ServiceDataRecord>,
    /// The claims whose start or promotion was under way when their failures were cleared. Stored since format 6.
    #[serde(skip)]
    pub excused_claims: BTreeSet<Epoch>,
    /// The probes that were discarded or outdated, and that count while their nodes are lost. Stored since format 6.
    #[serde(skip)]
    pub earlier_probes: BTreeMap<ResourceId, Vec<EarlierProbe>>,
    /// The log entry since which each suspect node is suspect. Stored since format 6.
    #[serde(skip)]
    pub suspect_since: BTreeMap<NodeId, LogIndex>,
    /// The nodes that have not confirmed their links since another node lost one, each with the entry of that loss.
    /// Stored since format 6.
    #[serde(skip)]
    pub awaited_link_confirmations: BTreeMap<NodeId, LogIndex>,
    /// Stored since format 6.
    #[serde(skip)]
    pub check_reports: BTreeMap<NodeId, CheckReport>,
    /// Stored since format 6.
    #[serde(skip)]
    pub jobs: BTreeMap<ResourceId, jobs::JobRecord>,
    /// The claims of stateless services that depend on the lease of each node. Stored since format 5.
    #[serde(skip)]
    pub leases: BTreeMap<NodeId, NodeLease>,
    /// The stateless addresses that each node is known to have at most with a lifetime. Stored since format 5.
    #[serde(skip)]
    pub probed_addresses: BTreeMap<NodeId, BTreeSet<std::net::IpAddr>>,
    /// How far the last `CorrectClock` has set the agreed time back. Stored since format 5.
    #[serde(skip)]
    pub clock_set_back_ms: u64,
    /// True if the online nodes are not a majority. Only a state that was read from a JSON document for offline
    /// planning can have this flag, because a live cluster commits nothing without a quorum. It is never stored.
    #[serde(skip)]
    pub without_quorum: bool,
    /// It is never stored.
    #[serde(skip)]
    pub origin: StateOrigin,
}

/// What a state describes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateOrigin {
    /// A cluster of hafen, or its export. No rule can tell the two apart.
    #[default]
    Cluster,
    /// A cluster of Pacemaker.
    Cib,
    /// A cluster with manifests that are not deployed. Nobody has armed their watchdogs, so these are assumed to work.
    Hypothetical,
}

/// The commit that the cluster follows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub revision: Revision,
    pub spec: Digest,
    pub accepted_at: LogIndex,
    pub accepted_ms: u64,
    /// Who made this commit the target.
    pub by: String,
}

/// Whether this cluster holds a multi-site ticket (as in Pacemaker's booth).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct TicketState {
    pub granted: bool,
    /// A granted ticket on standby counts as lost, but its resources are stopped normally: `onLoss: Fence` and `onLoss:
    /// Freeze` do not apply.
    pub standby: bool,
}
