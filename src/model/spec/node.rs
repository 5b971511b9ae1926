//! Nodes, the cluster around them and the devices that fence them.

use super::window::ChangeWindow;
use crate::{DeviceId, ForgeReportTarget, LeaseTiming, NodeId, QuorumLoss, ResourceId, SecretFile, SecretRefs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Settings of the whole cluster: the Cluster document with its defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    pub name: String,
    pub detection: FailureDetection,
    pub fencing: FencingPolicy,
    pub quorum_loss: QuorumLoss,
    /// After the cluster starts, how long an earlier member may stay silent before it is fenced.
    pub join_grace: Duration,
    /// A push that removes more resources than this needs the push option `-o allow-removals`.
    pub max_removals: u32,
    /// True: every resource may run on every node unless a constraint forbids it. False: a resource runs only on nodes
    /// that a constraint allows.
    pub symmetric: bool,
    pub source: Option<GitSource>,
    pub placement: Placement,
    /// Times for nodes whose own watchdog fences them.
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
    /// Stored in a section of its own (`state::sections`), because older programs do not know it.
    #[serde(skip)]
    pub scoring: Scoring,
}

impl Cluster {
    /// The settings of a Cluster document that sets none.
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
        }
    }
}

/// What happens to an instance that runs on a node where the cluster did not start it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub enum DriftPolicy {
    /// Stop it. But if it is the only instance and may run on that node, keep it and manage it from then on.
    #[default]
    Correct,
    /// Report it, and leave it and the rest of its resource alone. But if it is the only instance and may run on that
    /// node, manage it from then on.
    Report,
}

/// `Cluster.spec.confirmation`: a new commit is on trial, and the cluster returns to the last good commit if the trial
/// fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitConfirmation {
    /// How long the trial may take, counted from when the commit was accepted.
    pub deadline: Duration,
    /// How long everything must be healthy without a break before the commit counts as good.
    pub stable: Duration,
    pub by: ConfirmedBy,
}

impl CommitConfirmation {
    /// Long enough to notice that a database fails to start.
    pub const DEFAULT_DEADLINE: Duration = Duration::from_secs(600);
    /// The usual interval of a monitor.
    pub const DEFAULT_STABLE_TIME: Duration = Duration::from_secs(10);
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
    /// As `Spread`, but place resources that need much capacity first (Pacemaker's `utilization`).
    Utilization,
    /// As `Utilization`, but prefer the node with the most free capacity.
    Balanced,
    /// As `Utilization`, but use as few nodes as possible.
    Minimal,
}

/// What the sum of a node's scores means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Scoring {
    /// Preferences order the nodes. Only `Forbidden` and `Required` exclude a node.
    #[default]
    Plain,
    /// As in Pacemaker: a node whose scores add up to less than zero is excluded, and scores decide which resource is
    /// placed first, not its size.
    Pacemaker,
}

/// When a silent node becomes suspect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureDetection {
    pub heartbeat: Duration,
    pub suspect_after: Duration,
}

impl FailureDetection {
    /// For LANs. A time-out of 1.5 s tolerates short stalls of a busy machine.
    pub const DEFAULT: Self =
        Self { heartbeat: Duration::from_millis(100), suspect_after: Duration::from_millis(1500) };
    pub const FAST: Self = Self { heartbeat: Duration::from_millis(50), suspect_after: Duration::from_millis(400) };
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencingPolicy {
    pub enabled: bool,
    /// How long one attempt may take: one level with all its devices.
    pub timeout: Duration,
    pub action: FencingAction,
    /// Ignore the result of a device that never passed a test.
    pub require_tested: bool,
    /// A node that is fenced more often than this within one hour is left switched off.
    pub max_fences: u32,
    /// UNSAFE: with fencing disabled, a node that is silent for this long is taken to be off.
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
    const FENCE_WINDOW_MS: u64 = 3_600_000;

    /// Whether a fencing at this time still counts towards `max_fences`.
    pub fn is_recent_fence(fenced_ms: u64, now_ms: u64) -> bool {
        fenced_ms.saturating_add(Self::FENCE_WINDOW_MS) > now_ms
    }

    /// Whether a node stays off after so many recent fencings.
    pub fn quarantines_after(&self, recent_fences: usize) -> bool {
        recent_fences > self.max_fences as usize
    }
}

/// Which lost nodes are fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub enum FenceWhen {
    /// Only nodes on which something depends.
    #[default]
    Needed,
    /// Every lost node.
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
    pub report: Option<ForgeReportTarget>,
}

/// A machine, as its Node document describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDefinition {
    pub role: NodeRole,
    /// One address for each network. The first belongs to link 0.
    pub addresses: Vec<IpAddr>,
    pub labels: BTreeMap<String, String>,
    pub capacity: BTreeMap<String, i64>,
    /// Fencing levels, in the order in which they are tried. In a level every device must succeed.
    pub fencing: Vec<Vec<DeviceId>>,
    /// Only for a [`NodeRole::Remote`] node: the resource that connects to it. The node is available while that
    /// resource runs. If that resource runs inside another resource, the node is a guest, and restarting the other
    /// resource is its power switch.
    pub connection: Option<ResourceId>,
}

impl NodeDefinition {
    /// A node whose document sets only the role.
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
    /// The device's name for each node. For a node that is not listed, it is the node's name.
    pub targets: BTreeMap<NodeId, String>,
    pub timeout: Duration,
    pub delay: Duration,
    /// How often a failed try is repeated, within the time-out.
    pub retries: u32,
    /// How often hafen checks that the device answers.
    pub check: Duration,
}

impl FencingDevice {
    /// The prefix of Pacemaker's older fence agents. hafen plans for them, but does not run them.
    pub const STONITH_PREFIX: &str = "stonith:";

    /// A device whose document sets only the agent.
    pub fn new(agent: impl Into<String>) -> Self {
        Self {
            agent: agent.into(),
            params: BTreeMap::new(),
            secrets: BTreeMap::new(),
            targets: BTreeMap::new(),
            timeout: Duration::from_secs(60),
            delay: Duration::ZERO,
            retries: 2,
            check: Duration::from_secs(600),
        }
    }

    /// Whether a cluster ever runs this device's agent.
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
