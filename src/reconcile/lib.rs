//! The core of one node: it decides what the node does next.
//!
//! [`Node::step`] takes the time and a [`NodeEvent`], and returns [`Effect`]s. It does no IO, has no clock and draws no
//! random numbers. The daemon performs the effects and returns their results as events. The simulator runs the same
//! code.
//!
//! Invariants:
//! - before the `Join` command of this incarnation (one run of the daemon on one boot) is applied, a node does only what
//!   it may do without a quorum;
//! - an operation runs only under a claim of this boot whose phase asks for it, and at most one per instance at a time;
//! - after `Release` was proposed, nothing runs under that claim until the outcome of the proposal is known;
//! - every decision is made from the newest committed state, never from the history of changes that led to it.
//!
//! Deliberately absent: where services run (`plan::assign`), in which order steps happen (`plan::order`), and the rules
//! for claims (`state`).
//!
//! Modules:
//! - `node`: one step, which calls all other parts in order. They read a `context` and write to an `output`.
//! - `proposals`: the commands for the log. `problems`: what `status` shows beyond the agreed state.
//! - `lifecycle`: how this daemon joins, leaves and restarts.
//! - `contacts`, `joins`, `log_progress`: which nodes are heard, have just joined, and keep up with the log.
//! - `ops`: operations under claims. `probes`: what runs here without a claim. `agent_call`: the request for an agent.
//! - `file_sets`: rendered configuration files. `sync_checks`: whether a replica may be promoted. `guests`: guests and
//!   their disks.
//! - `observations`: lost links and failing health checks. `address_lifetimes`: the addresses of stateless services.
//! - `lease_grants`: whose leases this node renews, and who renews its own.
//! - `leader`: what only the leader proposes. `fencing`: fencing attempts, device checks and the watchdog.
//! - `pair`: how one of two nodes continues without the other.
//! - `isolation`: a node without a quorum. `retired`: a node that is no longer a part of the cluster. `local_stops`:
//!   how a fenced boot and a retired node stop their services.

mod address_lifetimes;
mod agent_call;
mod contacts;
mod context;
mod detection;
mod fencing;
mod file_sets;
mod gates;
mod guests;
mod isolation;
mod joins;
mod leader;
mod lease_grants;
mod lifecycle;
mod local_stops;
mod log_progress;
mod node;
mod observations;
mod ops;
mod output;
mod pair;
mod previous_names;
mod probes;
mod problems;
mod proposals;
mod replication;
mod retired;
mod sync_checks;

pub use contacts::{ContactSnapshot, PeerContact, idle_poll_interval};
pub use gates::gated_resources_served_elsewhere;
pub use hafen_state::node_local::{
    DeviceCheckResult, PowerQueryResult, PowerQueryResults, PowerReading, UncommittedInstancePhase,
};
pub use log_progress::{LogLag, ProgressSnapshot};
pub use node::Node;
pub use observations::LostLinks;
pub use observations::check_reports::ExternalCheckResult;
pub use observations::symptoms::{BackendSample, FailedCheck, SymptomDetector};
pub use pair::{CONFIRMATION_LIFETIME, DiskAccessResult, PairEffect, PairEvent};
#[doc(hidden)]
pub use previous_names::*;
pub use retired::RetirementReason;

use hafen_files::{FileJobResult, Job};
use hafen_heartbeat::contacts::{LeaseGrants, LeaseSnapshot};
use hafen_model::spec::stateless::AddressLifetime;
use hafen_model::{
    AgentOutcome, AgentRef, AgentRequest, AttemptId, BootId, CommandLine, CommitStatus, DeviceId, FencingDevice,
    FileSetId, ForgeStatusDestination, Incarnation, InstanceId, NodeId, ResourceId, StatusDelivery, WatchdogInfo,
};
use hafen_plan::Graph;
use hafen_state::port::{Applied, Leadership, ProposeError};
use hafen_state::voters::AppliedVoters;
use hafen_state::{ClaimKey, Command, FenceOutcome, NodeJoinInfo, State};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The identity and properties of this node. They do not change while the daemon runs.
#[derive(Debug, Clone)]
pub struct ReconcilerConfig {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// What this node reports about itself when it joins the cluster.
    pub facts: NodeJoinInfo,
    /// The number of processors of this machine. It decides how many probes run at once.
    pub cores: usize,
}

/// When the present outage began, in monotonic time. A daemon passes this on to the next one of the same boot, so that a
/// restart prolongs no time limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OutageTimes {
    pub leader_lost_at: Option<Duration>,
    /// The beginning of the first turn of a pair.
    pub tie_began_at: Option<Duration>,
    /// When the peer of a pair last heard this node, to the second. The turns count from there if the daemon dies.
    pub last_peer_contact_at: Option<Duration>,
}

/// Identifies a proposal of this node. [`NodeEvent::ProposalAnswered`] carries the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProposalId(pub u64);

/// Identifies one run of an agent on this node. [`NodeEvent::OpFinished`] carries the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpId(pub u64);

/// Why the watchdog could not be armed or closed. The message is only displayed, never parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchdogFailure(pub String);

/// An input of [`Node::step`]: something that the daemon has observed, or the result of an [`Effect`].
#[derive(Debug, Clone)]
pub enum NodeEvent {
    /// This node has applied further log entries. This is the resulting state.
    Committed(Arc<State>),
    /// Like `Committed`, but with the planned steps for that state already computed. This saves work if one process
    /// simulates several nodes.
    CommittedWithGraph { state: Arc<State>, graph: Arc<Graph> },
    /// The result of [`Effect::Propose`].
    ProposalAnswered { id: ProposalId, result: Result<Applied, ProposeError> },
    /// The result of [`Effect::RunAgent`].
    OpFinished { op: OpId, outcome: AgentOutcome },
    /// The result of [`Effect::Fence`].
    FenceFinished { attempt: AttemptId, outcome: FenceOutcome },
    /// The result of [`Effect::SwitchOn`].
    SwitchedOn { attempt: AttemptId, error: Option<String> },
    /// The result of [`Effect::CheckDevice`].
    DeviceChecked { device: DeviceId, reading: PowerReading },
    /// An operator wants fencing devices checked now: those that can switch `node`, or all devices if `node` is `None`.
    CheckDevicesNow { node: Option<NodeId> },
    /// A process of this instance has ended, or its address is gone. Its monitor must run at once.
    ProcessDied { instance: InstanceId },
    /// A new snapshot of which nodes' heartbeats arrive.
    Contacts(ContactSnapshot),
    /// What the heartbeats say about the progress of each node in the log, and about its clock.
    LogProgress(ProgressSnapshot),
    /// The voters of the last `Committed` state or of a later one, in the same step as each state that changes them. If
    /// no node ever gets this event, the leader renews the leases at every feature level.
    Voters(AppliedVoters),
    /// What the heartbeats say about leases. It is needed only while [`State::needs_leases`].
    Leases(LeaseSnapshot),
    /// The leader acknowledged the heartbeat that this node sent at this time.
    LeaseRenewed { sent_at: Duration },
    /// A majority of the voters has confirmed that this node is the leader in `term`. The leader asked them at
    /// `started_at`. `heartbeats` has the newest heartbeat that had arrived from each node by then.
    LeadershipConfirmed { term: u64, started_at: Duration, heartbeats: BTreeMap<NodeId, (Incarnation, u64)> },
    /// The result of [`Effect::ArmWatchdog`].
    WatchdogArmed(Result<WatchdogInfo, WatchdogFailure>),
    /// [`Effect::DisarmWatchdog`] has failed, so the watchdog still runs. No event reports a successful disarming.
    WatchdogDisarmFailed(WatchdogFailure),
    /// The leader, the Raft term or the list of voters has changed.
    Leadership(Leadership),
    /// The result of [`Effect::SendCommitStatus`]. `retry_after`: the forge asks for a pause of this length.
    CommitStatusSent { number: u64, status: CommitStatus, delivery: StatusDelivery, retry_after: Option<Duration> },
    /// This node is no longer a part of the cluster.
    Retired(RetirementReason),
    /// Another node reports that its disk was restored to an older state, such as a backup or snapshot.
    DiskReverted { node: NodeId, boot: BootId, reason: String },
    /// The file sets that earlier runs of the daemon have installed on this node.
    FileSetsFound(Vec<FileSetId>),
    /// The result of [`Effect::RunFileJob`].
    FileJobFinished(FileJobResult),
    /// The result of [`Effect::CheckSync`]. `in_sync` is `None` if the `promoteIf` command could not be run.
    SyncChecked { resource: ResourceId, in_sync: Option<bool> },
    /// The result of [`Effect::RunSync`]. None if the command has not succeeded.
    SyncMeasured { resource: ResourceId, measurement: Option<hafen_model::SyncMeasurement> },
    /// [`Self::SyncMeasured`] for a command that prints no positions.
    SyncFinished { resource: ResourceId, lags: Option<hafen_model::ReplicaLags> },
    /// The program of a built-in database has looked at its server, after this node had applied the entry `began`.
    DatabaseInspected {
        resource: ResourceId,
        began: hafen_model::LogIndex,
        inspection: hafen_model::DatabaseInspection,
    },
    /// What keeps the replica of a built-in database on this node from being repaired, if anything does.
    RepairFault { resource: ResourceId, fault: Option<hafen_model::RepairFault> },
    /// The result of [`Effect::ReadPosition`]. None if the command has not succeeded.
    PositionRead { resource: ResourceId, position: Option<u64> },
    /// All databases whose file system on this node is full.
    FullDisks(BTreeSet<ResourceId>),
    /// The daemon has refused a call of one of Pacemaker's tools by this resource's agent.
    ToolCallRefused { resource: ResourceId, reason: String },
    /// The result of [`Effect::ReconcileGuest`]: the pause until the next run, if one is needed.
    GuestReconciled { guest: ResourceId, requeue_after: Option<Duration> },
    /// `hafen recover` has restarted the cluster from this node's log, and the entry that records this is not committed
    /// yet. `generation` is the cluster's new generation number, which each recovery raises.
    Recovering { generation: u64 },
    /// An event for the tie-breaker of a pair.
    Pair(PairEvent),
    /// All interfaces that have no carrier now, and all routers that do not answer.
    LostLinks(LostLinks),
    /// One health check of an external service has ended on this node.
    ExternalCheckFinished { resource: ResourceId, result: ExternalCheckResult },
    /// All addresses of this node for which another machine answers.
    AddressConflicts(hafen_model::spec::address::AddressConflicts),
    /// All resources whose last health check on this node has failed.
    FailingChecks(BTreeSet<ResourceId>),
    /// Why checks on this node fail, with the last lines of each service.
    CheckFailures(std::collections::BTreeMap<ResourceId, String>),
    /// What this node now finds wrong with the instances under verification.
    Symptoms(BTreeSet<hafen_state::Symptom>),
    /// Time has passed.
    Tick,
    /// This daemon must restart, while its services keep running. The node announces that in the log, then emits
    /// [`Effect::Exit`].
    Restart,
    /// The host shuts down, or an operator wants this node to leave. The node is drained, then [`Effect::Exit`]
    /// follows.
    Stop,
    /// Like `Stop`, but the host stays up, so services that are unmanaged or in maintenance keep running.
    StopDaemon,
}

/// Something that the daemon must do.
#[derive(Debug, Clone)]
pub enum Effect {
    /// Propose these commands as one log entry. If `term` is set, the entry is valid only if this node is the leader in
    /// that Raft term.
    Propose {
        id: ProposalId,
        commands: Vec<Command>,
        term: Option<u64>,
    },
    RunAgent {
        op: OpId,
        request: AgentRequest,
    },
    RunFileJob(Job),
    /// Change a guest and its disks on this node until they match the committed state.
    ReconcileGuest {
        guest: ResourceId,
    },
    /// Run the `sync` of a primary, with the replicas for which its commits must wait.
    RunSync {
        resource: ResourceId,
        command: CommandLine,
        replicas: BTreeSet<NodeId>,
        /// Whether this is the first run since a switchover was requested.
        precedes_switchover: bool,
        timeout: Duration,
    },
    /// Run the `position` of a replica.
    ReadPosition {
        resource: ResourceId,
        command: CommandLine,
        timeout: Duration,
    },
    /// Run the `promoteIf` of a resource.
    CheckSync {
        resource: ResourceId,
        command: CommandLine,
        timeout: Duration,
    },
    /// Watch the processes of this running instance, and send [`NodeEvent::ProcessDied`] when one ends.
    WatchProcesses {
        instance: InstanceId,
        agent: AgentRef,
    },
    UnwatchProcesses {
        instance: InstanceId,
    },
    /// Fence the node `target`: switch it off with all these devices, then read the power state from each device.
    /// Give that up as soon as the log has ended the attempt.
    Fence {
        attempt: AttemptId,
        target: NodeId,
        devices: Vec<(DeviceId, FencingDevice)>,
        timeout: Duration,
    },
    SwitchOn {
        attempt: AttemptId,
        target: NodeId,
        devices: Vec<(DeviceId, FencingDevice)>,
        timeout: Duration,
    },
    /// Ask a fencing device for the power state of the node `target`, to test the device. This switches nothing.
    CheckDevice {
        name: DeviceId,
        device: FencingDevice,
        target: NodeId,
    },
    /// Acknowledge one heartbeat of each listed node, which renews that node's watchdog lease. This replaces all
    /// earlier acknowledgements.
    AcknowledgeHeartbeats {
        acks: BTreeMap<NodeId, (Incarnation, u64)>,
    },
    /// Grant these heartbeats from now on. This must take effect, and be kept for [`Node::inherit_grants`], before any
    /// heartbeat has the [`Node::own_log_progress`] of this step.
    GrantLeases(LeaseGrants),
    /// Open the watchdog, set its time-out as close to `timeout` as the device allows, and pet it as
    /// [`Effect::PetWatchdog`] says.
    ArmWatchdog {
        path: String,
        timeout: Duration,
    },
    /// Pet the watchdog until this time, and never after it.
    PetWatchdog {
        until: Duration,
    },
    /// Close the watchdog in such a way that it does not fire.
    DisarmWatchdog,
    /// Give these addresses their lifetimes, if this node has them, before any later effect. An address that is not
    /// listed keeps the lifetime that it has, and no start with a lease may add it.
    SetAddressLifetimes(BTreeMap<IpAddr, AddressLifetime>),
    /// The leader is silent and reads "off". Stand for election as soon as the other voters would grant a vote.
    StandForElection,
    /// The leader is alive, but does not reach every node. Try to take its place.
    ReplaceLeader,
    /// Send the status of a commit to a forge. `number` identifies the status in the outbox, which is the state's queue
    /// of statuses to send.
    SendCommitStatus {
        number: u64,
        status: CommitStatus,
        destination: ForgeStatusDestination,
    },
    Pair(PairEffect),
    /// Write one line to the daemon's log.
    Log {
        key: Option<ClaimKey>,
        text: String,
    },
    /// End the daemon, because this node has left the cluster, has given up leaving, or restarts. `clean` is true if no
    /// service of the cluster runs here any more.
    Exit {
        clean: bool,
    },
}

#[cfg(test)]
mod tests;
