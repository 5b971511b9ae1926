//! Resources, groups and clones: what the cluster runs.

use crate::{ActionKind, Digest, ParseError, ParseErrorKind, ResourceId, SecretRefs, secrets};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

/// The usual sizes of a subnet, for an address whose manifest has none.
const DEFAULT_PREFIX_V4: u8 = 24;
const DEFAULT_PREFIX_V6: u8 = 64;

/// One service, as its Resource document describes it. Settings that the document leaves out come from its Group, its
/// Clone and the Cluster. Do not add fields: released versions store this struct in the log in a format without field
/// names. Put new data into an extension section (`state::sections`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resource {
    pub agent: AgentRef,
    pub params: BTreeMap<String, String>,
    /// Secret parameters. The node that runs the agent reads or decrypts them. Their clear text is never in the log.
    pub secrets: SecretRefs,
    /// The settings of each operation. `Start`, `Stop` and `Monitor` are always present, the others only if the
    /// document configures them.
    pub operations: BTreeMap<OpName, OperationSettings>,
    /// After how many failures the resource leaves a node, and when failures are forgotten.
    pub failure: FailurePolicy,
    pub stickiness: i32,
    pub priority: i32,
    pub target_role: TargetRole,
    pub managed: bool,
    pub maintenance: bool,
    pub requires: Requires,
    pub quorum_loss: QuorumLoss,
    pub migratable: bool,
    pub multiple_active: MultipleActive,
    /// How much of a node's capacity the resource needs.
    pub utilization: BTreeMap<String, i64>,
    /// The position of this resource's document among all documents. Of two resources with the same priority, the one
    /// with the lower rank is placed first.
    pub rank: u32,
    /// Whether this resource may cause a move of running resources that it is colocated with (`critical` in Pacemaker).
    /// This applies to the members of a group, and to each Colocation that sets no influence itself.
    pub influence: Influence,
    /// The virtual machine or container inside which this resource runs. This resource runs on the same node and starts
    /// later. After a failure, the outer resource is restarted. This version can plan such a resource, but does not run
    /// it.
    pub inside: Option<ResourceId>,
    /// The longest time that the resource may be down after a failure (see `whatif::outage`). None: no limit.
    pub max_outage: Option<Duration>,
}

impl Resource {
    /// The name of DRBD's resource, if the agent is `ocf:linbit:drbd`.
    pub fn drbd_resource(&self) -> Option<&str> {
        if self.agent.to_string() != "ocf:linbit:drbd" {
            return None;
        }
        self.params.get("drbd_resource").map(String::as_str)
    }

    /// The address of this resource, if its agent is `IPaddr2`.
    pub fn floating_address(&self) -> Option<IpAddr> {
        if !self.agent.is_floating_address() {
            return None;
        }
        self.params.get("ip")?.parse().ok()
    }

    /// The subnet of its floating address.
    pub fn floating_subnet(&self) -> Option<IpNet> {
        let address = self.floating_address()?;
        let default_prefix = if address.is_ipv4() { DEFAULT_PREFIX_V4 } else { DEFAULT_PREFIX_V6 };
        let prefix = self.params.get("cidr_netmask").and_then(|prefix| prefix.parse().ok());
        IpNet::new(address, prefix.unwrap_or(default_prefix)).ok()
    }

    /// The digest of the agent and its parameters. If it changes, the running instance counts as another service and
    /// must be restarted.
    pub fn identity_digest(&self) -> Digest {
        Digest::of(&postcard::to_vec(&(&self.agent, &self.params)).expect("strings and maps always serialise"))
    }

    /// Creates a resource with this agent and the default settings for a cluster with fencing.
    pub fn new(agent: AgentRef) -> Self {
        let operations =
            [OpName::Start, OpName::Stop, OpName::Monitor].map(|name| (name, OperationSettings::new(name, true)));
        Self {
            agent,
            params: BTreeMap::new(),
            secrets: BTreeMap::new(),
            operations: operations.into(),
            failure: FailurePolicy::DEFAULT,
            stickiness: 1,
            priority: 0,
            target_role: TargetRole::Started,
            managed: true,
            maintenance: false,
            requires: Requires::Fencing,
            quorum_loss: QuorumLoss::Stop,
            migratable: false,
            multiple_active: MultipleActive::StopStart,
            utilization: BTreeMap::new(),
            rank: 0,
            influence: Influence::default(),
            inside: None,
            max_outage: None,
        }
    }

    /// Whether both resources have the same agent, parameters and secrets. Secrets are compared without decrypting
    /// them.
    pub fn has_same_agent_and_params(&self, other: &Self) -> bool {
        self.agent == other.agent
            && self.params == other.params
            && self.secrets.len() == other.secrets.len()
            && self.secrets.iter().all(|(name, secret)| {
                other.secrets.get(name).is_some_and(|other_secret| other_secret.is_equivalent(secret))
            })
    }

    /// Whether both resources have the same agent, parameters, operations and failure policy. If so, the resource keeps
    /// its failure count when a commit changes one definition into the other.
    pub fn has_same_run_settings(&self, other: &Self) -> bool {
        self.has_same_agent_and_params(other) && self.operations == other.operations && self.failure == other.failure
    }

    /// Parameters and secrets in a form for comparison. Secrets are replaced by their file name or digest.
    pub fn comparable_params(&self) -> BTreeMap<String, String> {
        secrets::comparable_params(&self.params, &self.secrets)
    }

    /// Names a setting of this resource that this version of hafen can plan but cannot run. Returns `None` if there is
    /// no such setting.
    pub fn unsupported_feature(&self) -> Option<String> {
        if !self.agent.is_runnable() {
            return Some(format!("`{}`", self.agent));
        }
        if let Some(container) = &self.inside {
            return Some(format!("`inside: {container}`"));
        }
        match self.requires {
            Requires::Unfencing => Some("`requires: Unfencing`".into()),
            Requires::Nothing | Requires::Quorum | Requires::Fencing => None,
        }
    }
}

/// Whether a dependent resource influences where the resource it depends on is placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Influence {
    /// The dependent resource may cause a move of the resource that it depends on.
    #[default]
    Always,
    /// The dependent resource never moves a resource that already runs. It stays stopped instead.
    WhileStopped,
}

/// The name of a resource agent: `ocf:PROVIDER:TYPE` or `systemd:UNIT`. Pacemaker's other classes are written
/// `CLASS:TYPE`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AgentRef {
    Ocf {
        provider: String,
        name: String,
    },
    Systemd {
        unit: String,
    },
    /// An agent of another Pacemaker class, such as `lsb`. It can appear in plans, but it never gets a claim, so it
    /// never runs.
    Foreign {
        /// The agent's class. A manifest allows only [`AgentRef::PLAN_ONLY_CLASSES`], but an imported Pacemaker CIB can
        /// have any string.
        class: String,
        provider: Option<String>,
        name: String,
    },
}

impl AgentRef {
    /// Classes of agents that hafen plans for, but does not run.
    pub const PLAN_ONLY_CLASSES: [&str; 7] = ["stonith", "lsb", "service", "heartbeat", "upstart", "nagios", "other"];

    pub fn is_floating_address(&self) -> bool {
        matches!(self, Self::Ocf { name, .. } if name == "IPaddr2")
    }

    /// Whether this version can run the agent.
    pub fn is_runnable(&self) -> bool {
        match self {
            Self::Ocf { .. } | Self::Systemd { .. } => true,
            Self::Foreign { .. } => false,
        }
    }
}

impl fmt::Display for AgentRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ocf { provider, name } => write!(f, "ocf:{provider}:{name}"),
            Self::Systemd { unit } => write!(f, "systemd:{unit}"),
            Self::Foreign { class, provider: Some(provider), name } => write!(f, "{class}:{provider}:{name}"),
            Self::Foreign { class, provider: None, name } => write!(f, "{class}:{name}"),
        }
    }
}

impl FromStr for AgentRef {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let parts: Vec<&str> = text.split(':').collect();
        match parts.as_slice() {
            ["ocf", provider, name] if is_safe_name(provider) && is_safe_name(name) => {
                Ok(Self::Ocf { provider: (*provider).into(), name: (*name).into() })
            }
            ["systemd", unit @ ..] if !unit.is_empty() && unit.iter().copied().all(is_safe_name) => {
                Ok(Self::Systemd { unit: unit.join(":") })
            }
            [class, provider @ .., name]
                if Self::PLAN_ONLY_CLASSES.contains(class)
                    && provider.len() < 2
                    && provider.iter().copied().all(is_safe_name)
                    && is_safe_path(name) =>
            {
                let provider = provider.first().map(|provider| (*provider).to_owned());
                Ok(Self::Foreign { class: (*class).into(), provider, name: (*name).into() })
            }
            _ => Err(ParseError::new(ParseErrorKind::Agent, text)),
        }
    }
}

/// Whether a part of an agent's name can be the name of a file or unit. It must not contain a separator or lead out of
/// the agents' directory.
fn is_safe_name(name: &str) -> bool {
    !name.is_empty()
        && !name.starts_with('.')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.@\\".contains(c))
}

/// Whether each segment of a path is a safe name. Agents that hafen never runs may have a path as their name, such as
/// `stonith:external/ipmi`.
fn is_safe_path(path: &str) -> bool {
    path.strip_prefix('/').unwrap_or(path).split('/').all(is_safe_name)
}
impl Serialize for AgentRef {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
impl<'de> Deserialize<'de> for AgentRef {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The operations a manifest can configure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum OpName {
    Start,
    Stop,
    Monitor,
    /// The monitor for promoted instances, if they need a different one.
    MonitorPromoted,
    Promote,
    Demote,
    Notify,
    MigrateTo,
    MigrateFrom,
    Reload,
}

impl OpName {
    /// The operation that configures an action on an instance in this role.
    pub fn for_action(action: ActionKind, role: Role) -> Self {
        match action {
            ActionKind::Monitor | ActionKind::Probe if role == Role::Promoted => Self::MonitorPromoted,
            ActionKind::Monitor | ActionKind::Probe => Self::Monitor,
            ActionKind::Start => Self::Start,
            ActionKind::Stop => Self::Stop,
            ActionKind::Promote => Self::Promote,
            ActionKind::Demote => Self::Demote,
            ActionKind::MigrateTo => Self::MigrateTo,
            ActionKind::MigrateFrom => Self::MigrateFrom,
            ActionKind::Notify => Self::Notify,
            ActionKind::Reload => Self::Reload,
        }
    }
}

impl fmt::Display for OpName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Monitor => "monitor",
            Self::MonitorPromoted => "monitorPromoted",
            Self::Promote => "promote",
            Self::Demote => "demote",
            Self::Notify => "notify",
            Self::MigrateTo => "migrateTo",
            Self::MigrateFrom => "migrateFrom",
            Self::Reload => "reload",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationSettings {
    /// How often a monitor is repeated. Zero for all other operations, and for a monitor that is switched off.
    pub interval: Duration,
    pub timeout: Duration,
    pub on_fail: OnFail,
}

impl OperationSettings {
    /// The time-out of operations that do not set one.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);
    /// The default time-out for stopping a systemd unit. It is above systemd's own default of 90 s, and is extended for
    /// a unit with a longer `TimeoutStopSec`.
    pub const SYSTEMD_STOP_TIMEOUT: Duration = Duration::from_secs(100);
    /// The interval of monitors that do not set one.
    pub const DEFAULT_INTERVAL: Duration = Duration::from_secs(10);

    /// The time-out of an operation of this agent, if no document sets one.
    pub fn default_timeout(agent: &AgentRef, name: OpName) -> Duration {
        let is_unit_stop = name == OpName::Stop && matches!(agent, AgentRef::Systemd { .. });
        if is_unit_stop { Self::SYSTEMD_STOP_TIMEOUT } else { Self::DEFAULT_TIMEOUT }
    }

    /// The default settings of an operation.
    pub fn new(name: OpName, is_fencing_enabled: bool) -> Self {
        let is_recurring = matches!(name, OpName::Monitor | OpName::MonitorPromoted);
        let on_fail = if name != OpName::Stop {
            OnFail::Restart
        } else if is_fencing_enabled {
            OnFail::Fence
        } else {
            OnFail::Block
        };
        Self {
            interval: if is_recurring { Self::DEFAULT_INTERVAL } else { Duration::ZERO },
            timeout: Self::DEFAULT_TIMEOUT,
            on_fail,
        }
    }
}

/// What happens after an operation fails (Pacemaker Explained, `on-fail`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum OnFail {
    /// Stop the resource and start it again. It stays on the same node until it reaches the failure threshold.
    Restart,
    /// Count a failed start or promotion as done; the next monitor shows the real state. A failed demotion or
    /// reload is followed by a stop.
    Ignore,
    /// Leave the resource alone until an operator runs a cleanup.
    Block,
    /// Stop the resource and keep it stopped.
    Stop,
    /// Demote the resource.
    Demote,
    /// Move all resources away from the node.
    Standby,
    /// Fence the node.
    Fence,
    /// Move the resource to another node after the first failure.
    Move,
}

/// When repeated failures ban a resource from a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailurePolicy {
    /// The number of failures on one node after which the resource leaves it. 0: it never leaves.
    pub threshold: u32,
    /// Failures older than this are forgotten. Zero: they are never forgotten.
    pub timeout: Duration,
}

impl FailurePolicy {
    pub const DEFAULT: Self = Self { threshold: 3, timeout: Duration::from_secs(600) };
}

/// The current or desired role of an instance. `Started` is the only running role of a resource that is not promotable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Role {
    Started,
    Unpromoted,
    Promoted,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Started => "Started",
            Self::Unpromoted => "Unpromoted",
            Self::Promoted => "Promoted",
        })
    }
}

/// The highest role that a manifest allows for a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum TargetRole {
    Started,
    Stopped,
    /// The same as `Started`: a promotable clone promotes its replicas in both cases.
    Promoted,
    Unpromoted,
}

/// What must be true before a resource starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Requires {
    /// The same as `Quorum`, because every start needs a committed log entry.
    Nothing,
    /// The cluster must have a quorum.
    Quorum,
    /// A lost node must be fenced first if the start would exceed a limit. With `fencing.when: Always`, nothing starts
    /// while any lost node cannot be fenced.
    Fencing,
    /// The node must be unfenced first, as in Pacemaker. This version can plan such a resource, but does not run it.
    Unfencing,
}

/// What a node does with a resource when the node has lost the quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum QuorumLoss {
    /// Stop the resource.
    Stop,
    /// Keep it running. If it fails, restart it in place, unless it is `migratable`.
    Freeze,
    /// Stop it if it is promoted. Otherwise keep it running.
    Demote,
    /// Stop it. A node with a watchdog is reset at once.
    Fence,
}

/// What happens when more instances of a resource run than are allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum MultipleActive {
    /// Stop all instances, and start one.
    StopStart,
    /// Stop all instances, and start none until an operator runs a cleanup.
    StopOnly,
    /// Leave all instances alone until an operator runs a cleanup.
    Block,
    /// Stop only the instances that should not run.
    StopUnexpected,
}

/// Resources that run together on one node. They start in order and stop in reverse order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub members: Vec<ResourceId>,
    /// The position of the document among all documents. It breaks ties in the order of placement, like
    /// [`Resource::rank`].
    pub rank: u32,
}

/// The maximum number of replicas of one clone. It allows more than a hundred replicas on each of 64 nodes, and keeps a
/// mistyped `max` from filling the memory. Manifests that ask for more are refused.
pub const MAX_CLONE_INSTANCES: u32 = 10_000;

/// A clone: a resource or group that runs as several replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloneSpec {
    /// The name of the Resource or Group that is cloned.
    pub resource: ResourceId,
    /// The number of replicas. None: one for each node that may run resources.
    pub max: Option<u32>,
    pub per_node: u32,
    pub promotable: Option<Promotable>,
    pub notify: bool,
    /// Resources that depend on the clone wait only for the replica on their own node.
    pub interleave: bool,
    /// Whether the replicas start one after the other.
    pub ordered: bool,
    /// Whether each replica is a different service, identified by its number.
    pub globally_unique: bool,
    /// The position of the document among all documents. It breaks ties in the order of placement, like
    /// [`Resource::rank`].
    pub rank: u32,
    /// The number of replicas that must run before dependent resources may start. None: they wait for all replicas that
    /// are starting.
    #[serde(rename = "enough")]
    pub min_running: Option<u32>,
}

impl CloneSpec {
    /// How many instances can run, if `eligible_node_count` of the `node_count` nodes that run resources are eligible.
    pub fn max_instances(&self, node_count: usize, eligible_node_count: usize) -> usize {
        let max = self.max.map_or(node_count, |max| max as usize);
        max.min(eligible_node_count * self.per_node as usize)
    }

    /// Creates a clone of this resource with default settings.
    pub fn new(resource: impl Into<ResourceId>) -> Self {
        Self {
            resource: resource.into(),
            max: None,
            per_node: 1,
            promotable: None,
            notify: false,
            interleave: false,
            ordered: false,
            globally_unique: false,
            rank: 0,
            min_running: None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotable {
    /// The maximum number of promoted replicas in the cluster.
    pub max: u32,
    pub per_node: u32,
}

/// The `update` of a Clone: changed parameters and files reach its instances in turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdatePolicy {
    /// How many instances may be down or updating at the same time.
    pub at_once: u32,
    /// How many other instances must run when one begins its update, or when its node is drained.
    pub at_least: u32,
}

impl UpdatePolicy {
    pub const DEFAULT: Self = Self { at_once: 1, at_least: 0 };

    /// The `minHealthy` of a clone with a health check.
    pub const DEFAULT_MIN_HEALTHY: Duration = Duration::from_secs(10);
}
