//! A request to run an agent, and its outcome.

use crate::{ActionFileHandling, ActionGate, Epoch, HealthCheck, InstanceId, NodeId, NotifyData, Resource};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The definition with which an instance runs. It is stored in the instance's claim, and stays the same from start to
/// stop even if the manifests change meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceDefinition {
    pub resource: Resource,
    pub clone: Option<CloneMeta>,
}

/// The clone's settings that its agents receive (`OCF_RESKEY_CRM_meta_*`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloneMeta {
    pub max: u32,
    pub per_node: u32,
    /// The maximum number of promoted replicas. None: the clone is not promotable.
    pub promoted_max: Option<u32>,
    pub promoted_per_node: u32,
    pub notify: bool,
    pub globally_unique: bool,
    pub interleave: bool,
    pub ordered: bool,
}

/// The actions of an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ActionKind {
    /// A monitor with interval 0. It finds out whether the instance already runs on the node before anything is
    /// started.
    Probe,
    Monitor,
    Start,
    Stop,
    Promote,
    Demote,
    MigrateTo,
    MigrateFrom,
    /// Informs a replica of a clone about operations on the other replicas. A failure of this action changes nothing.
    Notify,
    /// Applies changed parameters to the running instance.
    Reload,
}

impl ActionKind {
    /// The oldest version of the storage format that can encode this action.
    pub fn min_storage_format(self) -> u8 {
        match self {
            Self::Notify | Self::Reload => 2,
            Self::Probe
            | Self::Monitor
            | Self::Start
            | Self::Stop
            | Self::Promote
            | Self::Demote
            | Self::MigrateTo
            | Self::MigrateFrom => 1,
        }
    }

    pub const ALL: [Self; 10] = [
        Self::Probe,
        Self::Monitor,
        Self::Start,
        Self::Stop,
        Self::Promote,
        Self::Demote,
        Self::MigrateTo,
        Self::MigrateFrom,
        Self::Notify,
        Self::Reload,
    ];
}

impl fmt::Display for ActionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Probe => "probe",
            Self::Monitor => "monitor",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Promote => "promote",
            Self::Demote => "demote",
            Self::MigrateTo => "migrate_to",
            Self::MigrateFrom => "migrate_from",
            Self::Notify => "notify",
            Self::Reload => "reload",
        })
    }
}

/// One run of an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentRequest {
    pub kind: ActionKind,
    pub instance: InstanceId,
    pub definition: Arc<InstanceDefinition>,
    /// The epoch of the claim under which the agent runs. None only for a probe without a claim.
    pub epoch: Option<Epoch>,
    pub node: NodeId,
    pub timeout: Duration,
    /// The interval of a repeated monitor; zero for every other action.
    pub interval: Duration,
    /// The check level of a monitor (`OCF_CHECK_LEVEL`). None: the agent uses its default, or this is not a monitor.
    pub depth: Option<u32>,
    /// The other node of a migration.
    pub peer: Option<NodeId>,
    /// The notification data for the agent. It is set only for clones with `notify: true`, in the action `notify` and
    /// in the operations that are announced with it.
    pub notify_data: Option<Arc<NotifyData>>,
    /// Whether a reload calls the OCF 1.0 action `reload` instead of `reload-agent`.
    pub legacy_reload: bool,
    /// What this action must do with the resource's configuration files. None: the resource has no files, or this
    /// action does not touch them.
    pub files: Option<ActionFileHandling>,
    /// The resource's health check in the target commit.
    pub health: Option<Box<HealthCheck>>,
    /// The resource's gate in the target commit. None: it has none, or this action does not use it.
    pub gate: Option<Box<ActionGate>>,
    /// Whether the claim ends with the lease of its node, so that an address must be added with a lifetime.
    pub is_leased: bool,
    /// Whether this monitor only runs a health check that has an interval of its own. It says nothing about the role.
    pub is_health_check_only: bool,
}

/// How the run of an agent ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ExecStatus {
    /// The agent exited by itself with this code (OCF 1.1, exit statuses 0–9, 190, 191).
    Exited(i32),
    /// The time-out passed and the agent's process group was killed. Whether the agent did its work is unknown.
    TimedOut,
    /// The agent, or the init system that would run it, is not on this node.
    NotInstalled,
    /// A signal killed the agent, or its exit status was lost because the daemon was killed meanwhile.
    Failed,
    /// The agent never started, for a reason that says nothing about the service: the agent's file or a secret is
    /// missing, or the disk is full.
    NotRun,
    /// The agent ended, but processes of an earlier, interrupted operation are still alive and cannot be killed.
    Lingering,
}

impl ExecStatus {
    /// The oldest version of the storage format that can encode this status.
    pub fn min_storage_format(self) -> u8 {
        match self {
            Self::NotRun | Self::Lingering => 3,
            Self::Exited(_) | Self::TimedOut | Self::NotInstalled | Self::Failed => 1,
        }
    }

    /// Whether the agent ended by itself. An interrupted agent may leave processes that continue the operation.
    pub fn ended_by_itself(self) -> bool {
        match self {
            Self::Exited(_) | Self::NotInstalled | Self::NotRun => true,
            Self::TimedOut | Self::Failed | Self::Lingering => false,
        }
    }
}

/// The outcome of an [`AgentRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentOutcome {
    pub status: ExecStatus,
    /// The last lines of the agent's standard error and output, limited in length and without secrets. Only a
    /// summary of one line is sent to other nodes, in a report.
    pub output: String,
    pub duration: Duration,
}

impl AgentOutcome {
    /// Whether the agent reports success: exit status 0, or 190 and 191 (running, but degraded).
    pub fn succeeded(&self, kind: ActionKind) -> bool {
        match self.status {
            ExecStatus::Exited(0) => true,
            ExecStatus::Exited(8 | 190 | 191) => matches!(kind, ActionKind::Monitor | ActionKind::Probe),
            ExecStatus::Exited(_)
            | ExecStatus::TimedOut
            | ExecStatus::NotInstalled
            | ExecStatus::Failed
            | ExecStatus::NotRun
            | ExecStatus::Lingering => false,
        }
    }

    /// The state of the instance that a probe or monitor found (OCF 1.1, "exit status codes").
    pub fn monitor_result(&self) -> MonitorResult {
        match self.status {
            ExecStatus::Exited(0 | 190) => MonitorResult::Running,
            ExecStatus::Exited(8 | 191) => MonitorResult::RunningPromoted,
            ExecStatus::Exited(7) => MonitorResult::Stopped,
            ExecStatus::Exited(5) | ExecStatus::NotInstalled => MonitorResult::NotInstalled,
            ExecStatus::Exited(1) => MonitorResult::Failed,
            ExecStatus::Exited(9) => MonitorResult::FailedPromoted,
            ExecStatus::Exited(_)
            | ExecStatus::TimedOut
            | ExecStatus::Failed
            | ExecStatus::NotRun
            | ExecStatus::Lingering => MonitorResult::Unknown,
        }
    }
}

/// The result of a probe or monitor. Never reduce it to "running" or "not running": the other results need different
/// reactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MonitorResult {
    Running,
    RunningPromoted,
    /// The instance is cleanly stopped.
    Stopped,
    /// The agent, program or unit is missing. This counts as stopped and bans the resource from the node.
    NotInstalled,
    Failed,
    FailedPromoted,
    Unknown,
}

impl MonitorResult {
    /// Whether this result proves that no part of the instance runs on the node.
    pub fn proves_stopped(self) -> bool {
        matches!(self, Self::Stopped | Self::NotInstalled)
    }
}
