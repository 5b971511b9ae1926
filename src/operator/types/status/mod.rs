//! The present state of the cluster: `hafen status`.

pub(super) mod events;
pub(super) mod nodes;
pub(super) mod replication;

use super::{ApiVersion, NodeView, SignatureView, StatusKind};
use hafen_model::open_enum::allow_other_values;
use hafen_model::{FencingAction, Role};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The status of the whole cluster, as known to the node that answers the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StatusView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: StatusKind,
    /// The name of the cluster in the manifests. Null before the first push.
    pub cluster: Option<String>,
    /// The node that answers.
    pub node: String,
    pub health: Health,
    /// The state of the cluster in one line.
    pub summary: String,
    /// The reasons why the cluster is not healthy, the worst first.
    pub problems: Vec<String>,
    /// The typed problems behind `problems`. They are not serialized, so only the daemon that builds the status
    /// has them.
    #[serde(skip)]
    pub detected_problems: Vec<super::Problem>,
    /// The entries of `problems`, in the same order, with their parts in separate fields.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problem_details: Vec<super::ProblemView>,
    pub target: Option<TargetView>,
    /// The last good revision, to which a rollback returns.
    pub last_good: Option<TargetView>,
    /// A counter that increases whenever `hafen recover` rebuilds the cluster after a lost quorum. It starts at 0.
    pub generation: u64,
    pub leader: Option<String>,
    pub term: u64,
    pub voters: Vec<String>,
    /// The state of the pair, if the Cluster has `pair`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pair: Option<PairView>,
    /// The index of the last applied log entry.
    pub index: u64,
    /// When this status was computed.
    pub now_ms: u64,
    pub nodes: Vec<NodeView>,
    /// The instances and their nodes. Blocked instances come first, then waiting ones, then those with an action in
    /// progress, then the rest by name.
    pub resources: Vec<ResourceView>,
    /// The latest fencing attempts, the newest first.
    pub fencing: Vec<FencingView>,
    /// One message for each manifest and node whose deployed config files are not in effect yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_files: Vec<String>,
    /// Those of `pendingFiles` that stay out of date until an operator acts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked_files: Vec<String>,
    /// The problems that certainly last until an operator acts. `hafen wait` gives up on them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs_operator: Vec<OperatorTask>,
    /// The problems of the lowest severity: risks that do not degrade the cluster, such as a certificate that expires
    /// soon, a failed job, or an upgrade that is not finished. They are not in `problems`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The entries of `warnings`, in the same order, with their parts in separate fields.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warning_details: Vec<super::ProblemView>,
    /// The Balancers, sorted by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub balancers: Vec<super::BalancerView>,
    /// The resources of which hafen knows which replicas are in sync.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replication: Vec<super::ReplicationView>,
    /// The rolling updates that are not finished.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub updates: Vec<super::UpdateView>,
    /// The jobs, sorted by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<super::JobView>,
    /// The virtual machines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guests: Vec<super::GuestView>,
    /// The disks of the virtual machines, including disks that no manifest refers to any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<super::DiskView>,
    /// The nodes as hosts of virtual machines. Empty until the cluster has one, or `hafen vm check` has run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<super::HostView>,
    /// The fencing devices and the results of their periodic checks, sorted by name.
    #[serde(default)]
    pub devices: Vec<DeviceView>,
    /// The groups and clones, sorted by name.
    #[serde(default)]
    pub groups: Vec<GroupView>,
    pub overrides: Vec<OverrideView>,
    /// The latest alarms, the newest first.
    pub alarms: Vec<AlarmView>,
    /// The verification of the deployed revision, and the commits that were rolled back.
    #[serde(default)]
    pub rollout: RolloutView,
    /// The webhooks that the answering node got since its daemon started. Null if there were none.
    #[serde(default)]
    pub webhook: Option<WebhookView>,
}

impl StatusView {
    /// The problems that a lost node or an instance causes.
    pub fn causes(&self) -> impl Iterator<Item = &super::ProblemView> {
        self.problem_details.iter().filter(|problem| problem.node.is_some() || problem.instance.is_some())
    }

    /// The parts of an entry of `problems`. None if the daemon is too old to send them.
    pub fn details_of(&self, problem: &str) -> Option<&super::ProblemView> {
        self.problem_details.get(self.problems.iter().position(|listed| listed == problem)?)
    }
}

/// A cluster of two nodes, of which one can continue alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PairView {
    /// The node that has the first turn if the two lose contact now.
    pub first: String,
    /// The node that is the only voter. Null while both vote.
    pub alone: Option<String>,
    /// Since when its peer is lost, has left or is in maintenance.
    pub alone_since_ms: Option<u64>,
    /// The state of the pair in one line.
    pub summary: String,
}

/// A problem that lasts until an operator acts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OperatorTask {
    /// The problem with its next step, as `hafen status` prints it.
    pub problem: String,
    /// Whether it keeps services from running as desired. Otherwise it only degrades the cluster.
    pub blocks_services: bool,
    /// The lost node, if that is the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_node: Option<String>,
    /// The instances that the problem blocks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub instances: Vec<String>,
}

/// Whether the deployed revision has passed its verification (`Cluster.spec.confirmation`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RolloutView {
    pub trial: TrialView,
    /// The deadline for the confirmation.
    pub until_ms: Option<u64>,
    /// Who may confirm the revision, or who confirmed it.
    pub by: Option<String>,
    /// The commit at the tip of git's `main`, if the cluster has rolled it back to an earlier revision.
    pub tip: Option<String>,
    /// The commits that were rolled back, the newest first. A push of the same manifests is refused.
    pub held: Vec<HeldView>,
    /// Whether the cluster fetches its commits from `source.url`. Null if the daemon is too old to say.
    #[serde(default)]
    pub follows_source: Option<bool>,
    /// The newest commit of `source.url`, if the cluster has refused it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<RefusedCommitView>,
}

impl RolloutView {
    /// Whether only `hafen confirm` can confirm the deployed revision.
    pub fn awaits_operator(&self) -> bool {
        self.trial == TrialView::On
            && self.by.as_deref() == Some(super::compat::confirmed_by_label(hafen_model::ConfirmedBy::Operator))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RefusedCommitView {
    pub revision: String,
    /// The commits before it that are not deployed either.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<String>,
    pub message: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum TrialView {
    /// No confirmation is required.
    #[default]
    Off,
    /// The revision is being verified.
    On,
    /// The cluster has rolled back to this commit, which is now being verified. If that fails, there is no further
    /// rollback.
    Returned,
    Passed,
    /// The revision was not confirmed, and there was no good revision to roll back to.
    Failed,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// A commit that was rolled back, with the time and the reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HeldView {
    pub revision: String,
    pub at_ms: u64,
    pub why: String,
}

/// How many webhooks from the git server this node has accepted and refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WebhookView {
    pub accepted: u64,
    pub refused: u64,
    pub last_refusal: Option<WebhookRefusalView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WebhookRefusalView {
    /// When the webhook was refused, by the clock of the node that received it.
    pub at_ms: u64,
    pub why: String,
}

/// A group or a clone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupView {
    pub name: String,
    /// The resources in the group or clone. A clone of a group has the members of that group.
    pub members: Vec<String>,
}

/// A fencing device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeviceView {
    pub name: String,
    pub agent: String,
    /// When the answering node last checked the device. Null if it has not done so since its daemon started, or if the
    /// device belongs to that node itself.
    pub checked_ms: Option<u64>,
    /// Nodes that could not use the device at their last check.
    pub failing: Vec<DeviceFault>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeviceFault {
    pub node: String,
    pub since_ms: u64,
    pub why: String,
}

/// The overall state of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum Health {
    /// Everything runs as the deployed revision specifies.
    Healthy,
    /// The cluster is still applying a change, and nothing is wrong.
    Converging,
    /// No manifests have been pushed yet.
    Unconfigured,
    /// Something needs attention, or the next failure would interrupt a service.
    Degraded,
    /// There is no leader, so the cluster cannot start or move services.
    NoQuorum,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TargetView {
    pub revision: String,
    pub accepted_ms: u64,
    pub by: String,
    /// The signature of the revision. Null if the manifests have no rules about signatures, or if this node has not
    /// checked it yet.
    #[serde(default)]
    pub signature: Option<SignatureView>,
}

/// The status of one instance on one node. An instance that has no node is listed without one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ResourceView {
    /// The name of the instance, such as `db`, or `web:1` for a replica of a clone.
    pub instance: String,
    /// The agent of the instance. Null if it is not known any more.
    pub agent: Option<String>,
    /// The node on which the instance runs or should run.
    pub node: Option<String>,
    /// The role that the instance has or should have.
    pub role: Option<Role>,
    /// The phase of the instance, such as `Starting` or `Running`, or `Failed` if the instance was found not running.
    /// Null if the node does not run the instance.
    pub phase: Option<String>,
    /// When this phase or assignment began.
    pub since_ms: Option<u64>,
    /// When `phase` was last known to be true, if the instance's node is out of contact. Null if the phase is current.
    #[serde(default)]
    pub last_known_ms: Option<u64>,
    pub verdict: VerdictView,
    /// The failure that an operator must resolve before anything more is done with the instance on this node (`hafen
    /// cleanup`).
    #[serde(default)]
    pub blocked_by: Option<String>,
    /// Number of failures on this node that count towards the failure threshold.
    pub fail_count: u32,
    pub last_failure: Option<String>,
}

impl ResourceView {
    /// Whether the instance is active on this node, in any phase.
    pub fn is_active_on(&self, node: &str) -> bool {
        self.phase.is_some() && self.node.as_deref() == Some(node)
    }

    /// Whether the planner wants to change nothing about the instance.
    pub fn is_settled(&self) -> bool {
        self.verdict.verdict == Verdict::Keep
    }
}

/// The planner's conclusion about an instance. `Keep`: nothing needs to change. `Act`: an action is due or in progress.
/// `Wait`: it waits for something else. `Blocked`: it cannot proceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum Verdict {
    Keep,
    Act,
    Wait,
    Blocked,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// The planner's verdict on an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VerdictView {
    pub verdict: Verdict,
    pub reason: String,
    /// `file:line:column` of the manifest behind the verdict.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub at: Option<String>,
    /// What an operator can do next, with the command in backticks. Absent if there is no specific advice; `hafen why`
    /// then shows more.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub next: Option<String>,
    /// Whether a start has failed, and hafen tries it again by itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retrying: bool,
    /// What blocks or delays the instance. It is not serialized: only the daemon that builds the status uses it.
    #[serde(skip)]
    pub held_up: HeldUp,
}

/// What keeps an instance from reaching its desired state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum HeldUp {
    /// Nothing blocks the instance, or the reason fits none of the other variants.
    #[default]
    Unrelated,
    /// This resource or instance must run first.
    Dependency(String),
    /// The instance waits for the node `name`, which is lost, being drained or not probed yet. If that node cannot be
    /// proven off, `unproven_reason` says why.
    Node { name: String, unproven_reason: Option<String> },
    /// No node may run the instance now. That may change when a lost node comes back.
    NoNode,
    /// An operation of the agent failed. The string describes the failure.
    Failure(String),
    /// The local node has stopped the instance, because there is no quorum.
    NoQuorum,
}

impl VerdictView {
    pub fn new(verdict: Verdict, reason: impl Into<String>) -> Self {
        Self { verdict, reason: reason.into(), at: None, next: None, retrying: false, held_up: HeldUp::default() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FencingView {
    pub attempt: u64,
    pub node: String,
    pub action: FencingAction,
    /// The fencing level that was used, counted from 1 as in the Node document.
    pub level: u32,
    pub devices: Vec<String>,
    /// The node that runs the fence agents for this attempt.
    pub executor: String,
    pub reason: String,
    pub started_ms: u64,
    pub ended_ms: Option<u64>,
    pub outcome: AttemptOutcome,
    /// Why the attempt failed, or why its outcome is unknown.
    pub error: Option<String>,
    /// Whether the boot that the attempt was to end is over, whatever has ended it.
    #[serde(default)]
    pub boot_ended: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum AttemptOutcome {
    Open,
    Off,
    Failed,
    Unknown,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

impl AttemptOutcome {
    /// Whether the attempt has ended without proving that the node is off.
    pub fn is_unsuccessful(self) -> bool {
        matches!(self, Self::Failed | Self::Unknown)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OverrideView {
    pub id: u64,
    /// The kind of override, such as `drain` or `move to n2`.
    pub what: String,
    pub scope: String,
    pub by: String,
    pub reason: String,
    pub since_ms: u64,
    pub expires_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AlarmView {
    pub index: u64,
    pub at_ms: u64,
    pub text: String,
    /// Why the alarm needs no attention any more: its cause is over, or an operator acknowledged it.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub over: Option<String>,
}
