//! Nodes, the cluster around them and the devices that fence them.

use super::window::ChangeWindow;
use crate::notify::NotifySettings;
use crate::{
    DeviceId, ForgeStatusDestination, LeaseTiming, NodeId, Pair, QuorumLoss, ResourceId, SecretFile, SecretRefs,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// Settings of the whole cluster: the Cluster document with its defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    pub name: String,
    pub detection: FailureDetection,
    pub fencing: FencingPolicy,
    pub quorum_loss: QuorumLoss,
    /// After the cluster starts, how long a known member may send no heartbeats before it is fenced.
    pub join_grace: Duration,
    /// A push that removes more resources than this needs the push option `-o allow-removals`.
    pub max_removals: u32,
    /// True: every resource may run on every node unless a constraint forbids it. False: a resource runs only on nodes
    /// that a constraint allows.
    pub symmetric: bool,
    pub source: Option<GitSource>,
    pub placement: Placement,
    /// The lease times for nodes that are fenced by their own watchdog.
    pub watchdog: LeaseTiming,
    /// How many nodes, racks, links or fencing devices may fail at once while every resource still has a node to run
    /// on. A commit that does not guarantee this is refused. 0: no check.
    pub survive: u8,
    /// Whose signatures a commit needs, by the paths that it changes. Empty: no signatures are needed.
    pub signatures: Vec<crate::SignatureRule>,
    /// How a new commit is confirmed. None: every commit counts as good at once.
    pub confirmation: Option<CommitConfirmation>,
    /// When a commit may restart, move or stop services. Empty: at any time. Recovery from failures ignores the
    /// windows.
    pub change_windows: Vec<ChangeWindow>,
    pub drift_policy: DriftPolicy,
    /// How the scores of a node add up. This is stored in an extension section (`state::sections`), because older
    /// versions do not know the field.
    #[serde(skip)]
    pub scoring: Scoring,
    /// Set if one of two nodes may continue alone. This is stored in an extension section too.
    #[serde(skip)]
    pub pair: Option<Pair>,
    /// Where notifications go. This is stored in an extension section too.
    #[serde(skip)]
    pub notify: NotifySettings,
    /// This is stored in an extension section too.
    #[serde(skip)]
    pub tls: Option<SiteCertificate>,
    /// The routers through which clients come. This is stored in an extension section too.
    #[serde(skip)]
    pub ping: Vec<IpAddr>,
    /// The fencing devices with `savedMemory: false`. This is stored in an extension section too.
    #[serde(skip)]
    pub devices_without_saved_memory: BTreeSet<DeviceId>,
}

/// The site's own certificate for the console and the API. Both files are on every node, and may be the same file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteCertificate {
    pub certificate_file: String,
    pub key_file: String,
}

impl Cluster {
    /// Creates a cluster with this name and default settings.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            detection: FailureDetection::DEFAULT,
            fencing: FencingPolicy::DEFAULT,
            quorum_loss: QuorumLoss::Stop,
            join_grace: Duration::from_secs(120),
            max_removals: 5,
            symmetric: true,
            source: None,
            placement: Placement::default(),
            watchdog: LeaseTiming::DEFAULT,
            survive: 0,
            signatures: Vec::new(),
            confirmation: None,
            change_windows: Vec::new(),
            drift_policy: DriftPolicy::default(),
            scoring: Scoring::default(),
            pair: None,
            tls: None,
            ping: Vec::new(),
            devices_without_saved_memory: BTreeSet::new(),
            notify: NotifySettings::default(),
        }
    }

    /// The routers that the nodes ping, from `ping` and `pair.ping`.
    pub fn routers(&self) -> Vec<IpAddr> {
        self.ping.iter().chain(self.pair.iter().flat_map(|pair| &pair.ping)).copied().collect()
    }
}

/// What happens to an instance that runs on a node where the cluster did not start it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub enum DriftPolicy {
    /// Stop the instance. But if it is the only instance and may run on that node, keep it and manage it from then on.
    #[default]
    Correct,
    /// Report the instance, and leave all instances of its resource alone. But if it is the only instance and may run
    /// on that node, manage it from then on.
    Report,
}

/// `Cluster.spec.confirmation`: a new commit is on trial, and the cluster returns to the last good commit if the trial
/// fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitConfirmation {
    /// How long the trial may take, counted from when the commit was accepted.
    pub deadline: Duration,
    /// How long everything must be healthy without a break before the commit counts as good.
    #[serde(rename = "stable")]
    pub healthy_duration: Duration,
    pub by: ConfirmedBy,
}

impl CommitConfirmation {
    /// The default length of a trial. It is long enough to notice that a database fails to start.
    pub const DEFAULT_DEADLINE: Duration = Duration::from_secs(600);
    /// The default time for which everything must be healthy before a commit is confirmed. It equals the default
    /// interval of a monitor.
    pub const DEFAULT_HEALTHY_DURATION: Duration = Duration::from_secs(10);
}

/// Who may confirm that a commit is good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub enum ConfirmedBy {
    /// The cluster confirms a commit once everything is healthy. An operator may confirm it earlier.
    #[default]
    Health,
    /// Only an operator may confirm a commit, with `hafen confirm`.
    Operator,
}

/// The port on which nodes reach each other, unless `--listen` names another one.
pub const DEFAULT_PORT: u16 = 7443;

/// How the capacity of nodes influences the choice of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Placement {
    /// Never use a node without enough capacity, and prefer nodes with few instances. Place resources in the order of
    /// their priority and of their documents.
    #[default]
    Spread,
    /// Like `Spread`, but place resources that need much capacity first (Pacemaker's `utilization`).
    Utilization,
    /// Like `Utilization`, but prefer the node with the most free capacity.
    Balanced,
    /// Like `Utilization`, but use as few nodes as possible.
    Minimal,
}

/// How the sum of a node's scores affects placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Scoring {
    /// Preferences order the nodes. Only `Forbidden` and `Required` exclude a node.
    #[default]
    Plain,
    /// As in Pacemaker: a node whose scores add up to less than zero is excluded, and scores decide which resource is
    /// placed first, not its size.
    Pacemaker,
}

/// How often nodes send heartbeats, and after what silence a node becomes suspect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureDetection {
    pub heartbeat: Duration,
    pub suspect_after: Duration,
}

impl FailureDetection {
    /// The default. A pause or a network gap of 2.5 s passes unnoticed. The early power check keeps power cuts fast.
    pub const DEFAULT: Self =
        Self { heartbeat: Duration::from_millis(100), suspect_after: Duration::from_millis(3500) };
    pub const FAST: Self = Self { heartbeat: Duration::from_millis(50), suspect_after: Duration::from_millis(400) };
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencingPolicy {
    pub enabled: bool,
    /// How long one fencing attempt may take. An attempt uses all devices of one fencing level.
    pub timeout: Duration,
    pub action: FencingAction,
    /// Whether a device's result is ignored until the device has passed a fencing test.
    pub require_tested: bool,
    /// A node that is fenced more often than this within one hour is left switched off.
    pub max_fences: u32,
    /// With fencing disabled, a node that is silent for this long is assumed to be off. This is unsafe, because the
    /// node may still run its services.
    pub assume_off: Option<Duration>,
    pub when: FenceWhen,
}

impl FencingPolicy {
    pub const DEFAULT: Self = Self {
        enabled: true,
        timeout: Duration::from_secs(60),
        action: FencingAction::Reboot,
        require_tested: false,
        max_fences: 5,
        assume_off: None,
        when: FenceWhen::Needed,
    };

    /// `max_fences` limits the number of fencings within this time.
    const MAX_FENCES_WINDOW_MS: u64 = 3_600_000;

    /// Whether a fencing at this time still counts towards `max_fences`.
    pub fn is_recent_fence(fenced_ms: u64, now_ms: u64) -> bool {
        fenced_ms.saturating_add(Self::MAX_FENCES_WINDOW_MS) > now_ms
    }

    /// Whether a node is left switched off after it was fenced this many times within the last hour.
    pub fn leaves_node_off_after(&self, recent_fence_count: usize) -> bool {
        recent_fence_count > self.max_fences as usize
    }
}

/// Which lost nodes are fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub enum FenceWhen {
    /// Fence a lost node at once if a service cannot continue until that node is confirmed off, and an idle one after a
    /// minute, so that it does not hold up later commits.
    #[default]
    Needed,
    /// Fence every lost node.
    Always,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum FencingAction {
    Reboot,
    Off,
}

/// A git repository that the cluster fetches from. Pushes to the nodes are still possible.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GitSource {
    pub url: Option<String>,
    pub branch: String,
    /// Directory of the manifests within the repository.
    pub path: String,
    pub interval: Duration,
    /// The secret that a webhook must know. None: every request is accepted. That is safe, because a webhook only
    /// triggers a fetch.
    pub webhook: Option<SecretFile>,
    /// Where the status of commits is reported.
    pub report: Option<ForgeStatusDestination>,
}

/// A machine, as its Node document describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDefinition {
    pub role: NodeRole,
    /// The node's address in each network. The networks are called links and numbered from 0, in this order.
    pub addresses: Vec<IpAddr>,
    pub labels: BTreeMap<String, String>,
    pub capacity: BTreeMap<String, i64>,
    /// Fencing levels, in the order in which they are tried. Within a fencing level, every device must succeed.
    pub fencing: Vec<Vec<DeviceId>>,
    /// Only for a [`NodeRole::Remote`] node: the resource that connects to it. The node is available while that
    /// resource runs. If the connection runs inside a virtual machine or container, this is a Pacemaker guest node. It
    /// is then fenced by restarting that virtual machine or container.
    pub connection: Option<ResourceId>,
}

impl NodeDefinition {
    /// Creates a node with this role and default settings.
    pub fn new(role: NodeRole) -> Self {
        Self {
            role,
            addresses: Vec::new(),
            labels: BTreeMap::new(),
            capacity: BTreeMap::new(),
            fencing: Vec::new(),
            connection: None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
pub enum NodeRole {
    /// Votes and runs resources.
    Voter,
    /// Runs resources and has no vote.
    Agent,
    /// Votes and runs no resources.
    Witness,
    /// Runs resources, but has no daemon and no vote; it is available while its connection, a resource, runs. This
    /// version plans for remote nodes, but does not run anything on them.
    Remote,
}

impl NodeRole {
    pub fn votes(self) -> bool {
        matches!(self, Self::Voter | Self::Witness)
    }
    pub fn runs_resources(self) -> bool {
        matches!(self, Self::Voter | Self::Agent | Self::Remote)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencingDevice {
    /// A fence agent such as `fence_ipmilan`, or `redfish`, or `watchdog`.
    pub agent: String,
    pub params: BTreeMap<String, String>,
    /// Secret parameters. The node that runs the agent reads or decrypts them. Their clear text is never in the log.
    pub secrets: SecretRefs,
    /// The name by which the device knows each node, such as an outlet or a virtual machine. The default is the node's
    /// name.
    pub targets: BTreeMap<NodeId, String>,
    pub timeout: Duration,
    /// How long to wait before the device is told to switch a node off.
    pub delay: Duration,
    /// How often a failed try is repeated, within the time-out.
    pub retries: u32,
    /// How often hafen checks that the device answers.
    #[serde(rename = "check")]
    pub check_interval: Duration,
}

impl FencingDevice {
    /// The prefix of Pacemaker's older fence agents. hafen plans for them, but does not run them.
    pub const STONITH_PREFIX: &str = "stonith:";
    /// The seconds for which a fence agent of ClusterLabs waits before it switches a node off.
    pub const AGENT_DELAY_PARAM: &str = "delay";

    /// Creates a fencing device with this agent and default settings.
    pub fn new(agent: impl Into<String>) -> Self {
        Self {
            agent: agent.into(),
            params: BTreeMap::new(),
            secrets: BTreeMap::new(),
            targets: BTreeMap::new(),
            timeout: Duration::from_secs(60),
            delay: Duration::ZERO,
            retries: 2,
            check_interval: Duration::from_secs(600),
        }
    }

    /// This device without its `delay`, and without the parameter with which fence agents wait before "off".
    pub fn without_delays(&self) -> Self {
        let mut device = Self { delay: Duration::ZERO, ..self.clone() };
        device.params.remove(Self::AGENT_DELAY_PARAM);
        device
    }

    /// Whether hafen can use this device. It never runs Pacemaker's older `stonith:` agents, or agents that do not cut
    /// the power.
    pub fn is_runnable(&self) -> bool {
        let param_names = self.params.keys().chain(self.secrets.keys());
        !self.agent.starts_with(Self::STONITH_PREFIX)
            && super::power_control::non_power_fencing_method(&self.agent, param_names).is_none()
    }

    /// Whether this is the node's own watchdog. Other nodes cannot ask a watchdog to act.
    pub fn is_watchdog(&self) -> bool {
        self.agent == crate::watchdog::WATCHDOG_AGENT
    }
}
