//! The reasons why a cluster is not healthy, as data.
//!
//! To add a kind of problem: add a variant to [`ProblemKind`], write its text in `report/problems/text.rs`, and detect
//! it in `report/problems/mod.rs`. These types are never serialized; the documents of the API carry their text.

use super::{PortView, ProblemSeverity};
use hafen_model::spec::address::HardwareAddress;
use hafen_model::{ActionKind, NodeId, Origin, Provider, ResourceId, Revision};
use hafen_state::pair::TieObstacle;
use hafen_state::{ClaimKey, ReplicaBehindReason};
use std::time::Duration;

/// One reason why the cluster is not healthy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub kind: ProblemKind,
    /// When the problem began, if that is known.
    pub since_ms: Option<u64>,
    /// The instances that cannot run until this problem is solved. They are not reported as separate problems.
    pub waiting: Vec<String>,
    /// What a probe has found out about the node that causes this problem.
    pub port: Option<PortFinding>,
    pub severity: ProblemSeverity,
}

impl From<ProblemKind> for Problem {
    fn from(kind: ProblemKind) -> Self {
        let severity = match kind {
            ProblemKind::Warning(_) => ProblemSeverity::Warning,
            _ => ProblemSeverity::Degraded,
        };
        Self { kind, since_ms: None, waiting: Vec::new(), port: None, severity }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProblemKind {
    /// A node that should be online is not, or is about to be fenced.
    NodeLost {
        node: String,
        loss: NodeLoss,
    },
    /// `node`, which builds the status, has no leader, and silent voters are not the reason.
    NoLeader {
        node: String,
        cause: NoLeaderCause,
    },
    /// A node sends heartbeats, but does not keep up with the log.
    NodeLagging(NodeLag),
    /// A node has a new boot, and the log still counts the previous one as online.
    NodeRebooted {
        node: String,
    },
    /// `node` is the only voter of a pair, although its peer is not lost.
    PairAlone {
        node: NodeId,
        peer: NodeId,
        next_step: Option<String>,
    },
    /// A network interface that addresses or guests need has no link.
    ClientLinkDown {
        node: NodeId,
        link: hafen_state::ClientLink,
        /// Those that still run on the node.
        unreachable: Vec<String>,
    },
    /// The health check of a resource fails on all nodes, which therefore keep running it.
    CheckFailsEverywhere {
        resource: String,
        /// It may quote the service.
        failure: Option<String>,
        /// What a recent commit has changed.
        changed_fields: Vec<String>,
    },
    /// Another machine answers for a floating address.
    AddressConflict {
        node: NodeId,
        address: std::net::IpAddr,
        hardware_address: HardwareAddress,
    },
    /// The health check of an external service has failed on a node on which it should pass, or cannot be run there.
    ExternalCheckFails {
        resource: String,
        node: NodeId,
        has_run: bool,
    },
    /// The health check of an external service passes on several nodes, although it should find one primary.
    SeveralExternalPrimaries {
        resource: String,
        nodes: Vec<String>,
    },
    /// Some links to an online node are down.
    LinksDown {
        node: String,
        links: Vec<u32>,
    },

    /// Recorded failures keep an instance from running.
    InstanceFailed {
        instance: String,
        /// Where the latest failure is recorded.
        key: ClaimKey,
        failure: InstanceFailure,
        /// Whether that node has gone back to the previous config files, because the service failed with the new ones.
        has_previous_config: bool,
        /// Set if a recent commit may be the cause.
        rollback: Option<RollbackBy>,
        /// What that commit has changed. Many agents do not say which of their parameters is wrong.
        changed_fields: Vec<String>,
        /// Where the manifests define the resource.
        origin: Option<Origin>,
        /// A node that could run the resource if it were not drained.
        drained_standby: Option<NodeId>,
        /// The command that removes the cause on the node of `key`, if hafen knows one.
        fix_command: Option<String>,
    },
    /// An instance cannot continue without an operator, and has no recorded failure.
    InstanceBlocked {
        instance: String,
        reason: String,
        suggestion: Option<String>,
    },
    /// An instance does not run. What it waits for is not reported as a separate problem.
    InstanceWaiting {
        instance: String,
        reason: String,
        suggestion: Option<String>,
    },
    /// Instances of a promotable clone run, but none is promoted. `suggestion` says how the last primary can return.
    NotPromoted {
        resource: ResourceId,
        reason: String,
        suggestion: Option<String>,
    },
    /// hafen chooses the primary of a resource, there has never been one, and no Location says where it should be.
    NoFirstPrimary {
        resource: ResourceId,
    },
    /// The config files of a resource or of a Files document are not in effect on a node.
    ConfigFiles {
        message: String,
        suggestion: Option<String>,
    },
    /// A node lacks the agent of a resource, or something that the agent needs, so it could not take the resource over.
    /// `probe_text` is the agent's explanation, and may be empty.
    AgentMissing {
        resource: ResourceId,
        node: NodeId,
        probe_text: String,
    },

    /// An instance has failed with the new version, so the other instances of its clone keep the previous one.
    UpdateHalted {
        clone: ResourceId,
        halt: hafen_state::UpdateHalt,
        /// It may quote the service.
        failure: Option<String>,
        /// None if a rollback would not end the halt.
        rollback: Option<RollbackBy>,
    },
    /// Too few instances of a clone run for one of them to be updated.
    UpdateStalled {
        clone: ResourceId,
        at_least: u32,
    },
    /// An instance runs, but fails the check of its Balancer.
    BackendDown {
        balancer: ResourceId,
        resource: ResourceId,
        node: NodeId,
        port: u16,
        last_check: String,
    },
    /// Backends of a Balancer run, but none of them passes its check.
    AllBackendsDown {
        balancer: ResourceId,
        resource: ResourceId,
        last_check: String,
        /// What a recent commit has changed.
        changed_fields: Vec<String>,
    },
    /// A server outside the cluster fails the check of its Balancer.
    ExternalServerDown {
        balancer: ResourceId,
        server: String,
        last_check: String,
    },
    /// No backend of this route passes its check. The default route has no name.
    RouteDown {
        balancer: ResourceId,
        route: Option<String>,
        last_check: String,
    },
    /// These nodes serve a certificate that has expired.
    CertificateExpired {
        balancer: ResourceId,
        /// Its index in `tls`.
        index: usize,
        nodes: Vec<String>,
        expires_ms: u64,
    },

    /// A previous primary may have writes that the current one lacks.
    ReplicaDiverged {
        resource: ResourceId,
        node: NodeId,
    },
    /// Fewer replicas confirm commits than `minInSync` demands.
    WritesBlocked {
        resource: ResourceId,
    },
    /// The `sync` of a primary keeps failing.
    SyncFailing {
        resource: ResourceId,
        node: NodeId,
    },
    /// The primary of a built-in database cannot write.
    PrimaryCannotWrite {
        resource: ResourceId,
        node: NodeId,
        reason: String,
    },
    ReplicaNotRepaired {
        resource: ResourceId,
        node: NodeId,
        fault: hafen_model::RepairFault,
    },
    DatabaseDiskFull {
        resource: ResourceId,
        node: NodeId,
        directory: String,
    },
    /// A running replica could not take over from the primary.
    ReplicaBehind {
        resource: ResourceId,
        node: NodeId,
        reason: ReplicaBehindReason,
    },
    /// The primary is the only running replica, so nothing could take over from it. `suggestion` says how to let
    /// another node run one.
    NoReplica {
        resource: ResourceId,
        primary: NodeId,
        suggestion: Option<String>,
    },
    /// No online node is known to have all writes, so no replica is promoted. Promoting the node `candidate` would lose
    /// the fewest writes. It is None if hafen cannot tell the online nodes apart.
    NoCurrentReplica {
        resource: ResourceId,
        newest_data_on: Option<NodeId>,
        candidate: Option<NodeId>,
        /// Before the first promotion: the nodes that have not said whether they have data.
        silent_nodes: Vec<NodeId>,
    },

    /// The latest fencing attempt failed, or its outcome is unknown. The node is not lost. `level` counts from 1.
    FencingFailed {
        node: String,
        level: u32,
        error: Option<String>,
    },
    /// The listed nodes cannot use a fencing device. `reason` is the error that the first of them reported.
    DeviceUnusable {
        device: String,
        nodes: Vec<String>,
        reason: String,
    },
    /// Fencing is disabled in a cluster with several nodes that run resources.
    FencingDisabled,
    BackupFailed {
        guest: ResourceId,
        error: String,
    },
    /// The CD-ROMs of the target could not be put into a running guest.
    MediaChangeFailed {
        guest: ResourceId,
        error: String,
    },
    /// These nodes may need a secret that is not encrypted for them.
    CannotDecrypt {
        nodes: Vec<String>,
    },
    /// These fencing levels, counted from 1, were neither tested nor declared to work. The one whose test disturbs the
    /// fewest services comes first.
    FencingUntested {
        levels: Vec<(NodeId, u32)>,
        /// A node that is not online. A test would take a second node out of the cluster, so it must wait.
        offline_node: Option<NodeId>,
    },

    /// The target was not confirmed in time. There is an earlier good commit to roll back to.
    TargetUnconfirmed {
        reason: String,
    },
    /// The target was not confirmed in time, and no earlier target was good.
    NoGoodTarget {
        reason: String,
    },
    /// The cluster rolled back from the revision that `main` still points to.
    RolledBack {
        revision: Revision,
        reason: String,
    },
    /// The git server (such as GitHub or GitLab) does not accept the commit statuses that hafen reports.
    ForgeUnreachable {
        provider: Provider,
        since_ms: u64,
        reason: String,
    },
    /// Several attempts to send notifications to this receiver have failed.
    ReceiverFailing {
        receiver: String,
        error: String,
    },

    /// A disk of a guest has replicas that are unusable or have errors.
    DiskFaulty {
        disk: String,
        faults: Vec<String>,
    },
    /// An open alarm. `needs_ack` is true if it ends only when an operator acknowledges it.
    Alarm {
        message: String,
        needs_ack: bool,
    },
    /// A warning of the local daemon that exists only as a message, such as a clock that is off.
    Condition {
        message: String,
    },
    Warning(Warning),
}

/// A risk that needs a person, but does not degrade the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// A word and names, such as "certificate shop". Warnings with the same subject cause one notification.
    pub subject: String,
    pub message: String,
}

impl Warning {
    pub fn all_about(subject: &str, messages: impl IntoIterator<Item = String>) -> Vec<Self> {
        messages.into_iter().map(|message| Self { subject: subject.to_owned(), message }).collect()
    }
}

/// Why a node has no leader, if silent voters are not the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoLeaderCause {
    /// Another machine has replaced this node, or `hafen recover` has continued the cluster without it.
    Excluded,
    /// Both nodes of a pair have continued alone, and have halted.
    BothAlone,
    /// This node and a peer do not accept each other's keys.
    KeysRefused { peer: NodeId },
    /// This node has lost the other voter of its pair. Without an obstacle, it is about to break the tie.
    PeerLost { peer: NodeId, obstacle: Option<TieObstacle> },
    /// The other voters have a leader, which this node does not follow. `port` is this node's own.
    NotFollowing { port: u16 },
    /// A majority of the voters is heard, but this node knows no leader. One of the `silent_voters` may lead the
    /// others. `faulty_ports` are those of heard voters that do not answer.
    NotElected { silent_voters: Vec<String>, faulty_ports: Vec<PortFinding> },
}

/// A node that sends heartbeats, but does not keep up with the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLag {
    pub node: String,
    /// What the node fails to do, and for how long.
    pub description: String,
    /// To keep up, the node needs connections from `from_node` to this TCP port of `to_node`.
    pub port: u16,
    pub from_node: String,
    pub to_node: String,
}

/// How the TCP port of a node responds to the node that builds the status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortFinding {
    pub node: String,
    pub port: u16,
    pub state: PortView,
    /// Whether the node's heartbeats arrive, which shows that its host is up and its daemon runs.
    pub is_heard: bool,
}

impl PortFinding {
    pub fn is_daemon_down(&self) -> bool {
        !self.is_heard && matches!(self.state, PortView::Refused)
    }

    pub fn is_host_unreachable(&self) -> bool {
        !self.is_heard && matches!(self.state, PortView::TimedOut | PortView::Unreachable)
    }
}

/// What is known about a lost node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeLoss {
    /// The node was fenced, and has not rejoined the cluster.
    Fenced,
    /// The node was fenced a moment ago, and hafen switches it on again.
    Rebooting,
    /// The node was fenced, and its devices then failed to switch it on again.
    PowerOnFailed { error: String },
    /// The last attempt to fence the node failed, but other evidence, such as an operator's word, says that it was off.
    ConfirmedOff,
    /// The node is off, and can return only by joining again, as after `hafen recover`.
    NotAdmitted,
    /// The node sends heartbeats, but is suspect anyway, for example because a stop failed on it.
    Suspect { reason: String },
    /// `hafen recover` excluded the node. The log counts it as online until `join_grace` has passed.
    LeftBehind { join_grace: Option<Duration> },
    /// The node's heartbeats are missing. The cluster handles this without an operator.
    NotHeard,
    /// The node's heartbeats are missing, and the cluster has no way to prove that it is off. `reason` is the rest of a
    /// sentence that begins with the node's name.
    NotProvenOff { reason: String },
    /// The node's heartbeats are missing, and the latest attempt to fence it did not succeed.
    FencingFailed { error: Option<String> },
}

/// The latest failure of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InstanceFailure {
    /// An action of the resource agent failed. `nodes` lists every node on which the instance's latest failure was
    /// like this one.
    Action { action: ActionKind, nodes: Vec<String>, outcome: String },
    /// A failure that is not an agent action on this node, such as a failed live migration to the node.
    Other { message: String },
}

impl ProblemKind {
    /// Whether this problem is the reason why there is no quorum.
    pub fn explains_lost_quorum(&self) -> bool {
        matches!(self, Self::NoLeader { .. })
    }

    /// Whether this problem is that a resource has no primary.
    pub fn is_missing_primary(&self) -> bool {
        self.resource_without_primary().is_some()
    }

    pub fn resource_without_primary(&self) -> Option<&ResourceId> {
        match self {
            Self::NotPromoted { resource, .. }
            | Self::NoFirstPrimary { resource }
            | Self::NoCurrentReplica { resource, .. } => Some(resource),
            _ => None,
        }
    }

    /// The lost node that causes this problem. None if the cause is not a lost node.
    pub fn lost_node(&self) -> Option<&str> {
        match self {
            Self::NodeLost { node, .. } => Some(node),
            _ => None,
        }
    }

    /// The instance that causes this problem. None if the cause is not an instance.
    pub fn instance(&self) -> Option<&str> {
        match self {
            Self::InstanceFailed { instance, .. }
            | Self::InstanceBlocked { instance, .. }
            | Self::InstanceWaiting { instance, .. } => Some(instance),
            _ => None,
        }
    }

    /// The node on which [`Self::instance`] failed last. None if it has not failed.
    pub fn failed_on(&self) -> Option<&NodeId> {
        match self {
            Self::InstanceFailed { key, .. } => Some(&key.node),
            _ => None,
        }
    }

    /// The action of [`Self::instance`] that failed last, if it is known.
    pub fn failed_action(&self) -> Option<ActionKind> {
        match self {
            Self::InstanceFailed { failure: InstanceFailure::Action { action, .. }, .. } => Some(*action),
            _ => None,
        }
    }

    /// Whether the cluster cannot continue until an operator confirms that a lost node is off.
    pub fn needs_fence_confirmation(&self) -> bool {
        matches!(self, Self::NodeLost { loss: NodeLoss::NotProvenOff { .. } | NodeLoss::FencingFailed { .. }, .. })
    }
}

/// Who would undo the commit after which a service has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RollbackBy {
    Cluster,
    Operator,
}
