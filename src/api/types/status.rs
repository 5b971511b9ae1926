//! The present state of the cluster: `hafen status`, `hafen events`.

use super::{ApiVersion, EventsKind, SignatureView, StatusKind};
use hafen_model::{FencingAction, NodeRole, Role};
use hafen_state::{Event, EventKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The whole cluster, as the answering node knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StatusView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: StatusKind,
    /// The name of the cluster in the manifests. None before the first push.
    pub cluster: Option<String>,
    /// The node that answers.
    pub node: String,
    pub health: Health,
    /// The state of the cluster in one line. `hafen status` prints it first.
    pub summary: String,
    /// The reasons why the cluster is not healthy, the worst first.
    pub problems: Vec<String>,
    /// The same problems as data. They are not sent, so only the daemon that makes the status has them.
    #[serde(skip)]
    pub detected_problems: Vec<super::Problem>,
    /// Those problems that a lost node or an instance causes. They are not sent: `GET /v1/overview` has them.
    #[serde(skip)]
    pub causes: Vec<super::ProblemView>,
    pub target: Option<TargetView>,
    /// The last target that was good.
    pub last_good: Option<TargetView>,
    /// The generation of the cluster. `hafen recover` increases it.
    pub generation: u64,
    pub leader: Option<String>,
    pub term: u64,
    pub voters: Vec<String>,
    /// The index of the last applied log entry.
    pub index: u64,
    /// When this status was made.
    pub now_ms: u64,
    pub nodes: Vec<NodeView>,
    /// Failed instances first, then waiting ones, then those with an action under way, then the rest by name.
    pub resources: Vec<ResourceView>,
    /// The latest fencing attempts, the newest first.
    pub fencing: Vec<FencingView>,
    /// Rendered files with which the target has not taken effect yet, each in a sentence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_files: Vec<String>,
    /// The virtual machines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guests: Vec<super::GuestView>,
    /// Their disks, and those that are kept.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<super::DiskView>,
    /// Fencing devices and their scheduled checks, by name.
    #[serde(default)]
    pub devices: Vec<DeviceView>,
    /// Groups and clones, by name.
    #[serde(default)]
    pub groups: Vec<GroupView>,
    pub overrides: Vec<OverrideView>,
    /// The newest alarm first.
    pub alarms: Vec<AlarmView>,
    /// The trial of the target, and the revisions from which the cluster returned.
    #[serde(default)]
    pub rollout: RolloutView,
    /// The webhooks that the answering node got since its daemon started. None if there were none.
    #[serde(default)]
    pub webhook: Option<WebhookView>,
}

/// Whether the target has passed its trial (`Cluster.spec.confirmation`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RolloutView {
    pub trial: TrialView,
    /// The deadline for the confirmation.
    pub until_ms: Option<u64>,
    /// Who may confirm the target, or who confirmed it.
    pub by: Option<String>,
    /// The revision of git's `main`, if the cluster has returned from it.
    pub tip: Option<String>,
    /// The revisions from which the cluster returned, the newest first. The same manifests are refused if they come
    /// again.
    pub held: Vec<HeldView>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TrialView {
    /// No confirmation is required.
    #[default]
    Off,
    /// The trial is running.
    On,
    /// The trial is running after a return to this target. There is no earlier target to return to.
    Returned,
    Passed,
    /// The target was not confirmed, and there was no good target to return to.
    Failed,
}

/// A revision from which the cluster returned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HeldView {
    pub revision: String,
    pub at_ms: u64,
    pub why: String,
}

/// Counts of the webhooks that announced changes at the source.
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
    /// By the clock of the answering node.
    pub at_ms: u64,
    pub why: String,
}

/// A group or a clone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupView {
    pub name: String,
    /// The resources in it. A clone of a group has the members of that group.
    pub members: Vec<String>,
}

/// A fencing device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeviceView {
    pub name: String,
    pub agent: String,
    /// When the answering node last checked the device. None if it has not done so since its daemon started, or if the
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
pub enum Health {
    /// Everything is as the target wants it.
    Healthy,
    /// The cluster is still applying the target, and nothing is wrong.
    Converging,
    /// No manifests were pushed yet.
    Unconfigured,
    /// Something needs attention, or the next failure would interrupt a service.
    Degraded,
    /// No leader is known, so nothing can be decided.
    NoQuorum,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TargetView {
    pub revision: String,
    pub accepted_ms: u64,
    pub by: String,
    /// The signature of the target. None if the manifests have no rules about signatures, or if this node has not
    /// checked it yet.
    #[serde(default)]
    pub signature: Option<SignatureView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeView {
    pub name: String,
    /// None if the node has joined but is not in the manifests.
    pub role: Option<NodeRole>,
    pub membership: MembershipView,
    /// When the membership last changed. None if the node never joined.
    pub since_ms: Option<u64>,
    pub leader: bool,
    /// The boot id with which the node joined.
    pub boot: Option<String>,
    pub version: Option<String>,
    /// The public key (`age1…`) for which to encrypt this node's secrets. None if the node had no key when it joined
    /// (`hafen keygen`).
    #[serde(default)]
    pub recipient: Option<String>,
    /// The links as the answering node measures them. Empty for the answering node itself.
    pub links: Vec<LinkView>,
    /// When this was last known of the node, if the answering node does not hear it now. None if it is known now.
    #[serde(default)]
    pub last_known_ms: Option<u64>,
    /// Whether the cluster went on without the node (`hafen recover`). Nobody listens for it any more, and it needs a
    /// new token to come back.
    #[serde(default)]
    pub left_behind: bool,
    /// Unusual conditions of the node: drained, in maintenance, suspect and why.
    pub notes: Vec<String>,
    /// The fencing levels of the node, in the order in which they are tried.
    #[serde(default)]
    pub fencing: Vec<LevelView>,
}

impl NodeView {
    /// Whether the node that answers, `by`, hears this node now. It always hears itself.
    pub fn is_heard(&self, by: &str) -> bool {
        // A new link counts as up until it has been silent for too long, so also check that it was ever heard.
        self.name == by || self.links.iter().any(|link| link.up && link.last_heard_ms.is_some())
    }
}

/// One level of a node's fencing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LevelView {
    /// From 1.
    pub level: u32,
    pub devices: Vec<String>,
    /// Why the level is trusted to work. None if it was neither tested nor vouched for.
    pub trust: Option<TrustView>,
}

/// Why a fencing level is trusted to work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TrustView {
    /// The operator who vouches for the level, or the event that proved it.
    pub by: String,
    /// The operator's reason. Empty if the level has worked.
    pub reason: String,
    pub at_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum MembershipView {
    /// The node is in the manifests, but it never joined.
    Absent,
    Joining,
    Online,
    Suspect,
    Fenced,
    Left,
}

/// One network link to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LinkView {
    pub node: String,
    /// From 0, in the order of the node's addresses.
    pub link: u32,
    pub address: String,
    pub up: bool,
    /// Milliseconds since the node was last heard on this link. None if it never was.
    pub last_heard_ms: Option<u64>,
}

/// One instance on one node, or on no node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ResourceView {
    /// `db`, or `web:1` for a copy of a clone.
    pub instance: String,
    /// The agent of the instance. None if it is not known any more.
    pub agent: Option<String>,
    /// The node on which the instance runs or should run.
    pub node: Option<String>,
    /// The role that the instance has or should have.
    pub role: Option<Role>,
    /// The phase of the claim, or `Failed` if the instance was found not running. None if the node does not run the
    /// instance.
    pub phase: Option<String>,
    /// When this phase or assignment began.
    pub since_ms: Option<u64>,
    /// When the phase was last known, if the answering node does not hear the instance's node now. None if it is known
    /// now.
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum Verdict {
    Keep,
    Act,
    Wait,
    Blocked,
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
    /// What an operator can do next, with the command in backticks. None: `hafen why` tells more.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub next: Option<String>,
    /// What holds the instance up. It is not sent: only the daemon that makes the status uses it.
    #[serde(skip)]
    pub held_up: HeldUp,
}

/// What keeps an instance from reaching its desired state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum HeldUp {
    /// Nothing, or something that concerns this instance alone.
    #[default]
    Unrelated,
    /// This resource or instance must run first.
    Dependency(String),
    /// The named node. `unproven_reason` says why nothing proves that it is off, in words that follow its name.
    Node { name: String, unproven_reason: Option<String> },
    /// No node may run the instance now. A lost node might once it is back.
    NoNode,
    /// An operation failed. The text describes the failure, without the next step.
    Failure(String),
    /// The answering node stopped it, because there is no quorum.
    NoQuorum,
}

impl VerdictView {
    pub fn new(verdict: Verdict, reason: impl Into<String>) -> Self {
        Self { verdict, reason: reason.into(), at: None, next: None, held_up: HeldUp::default() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FencingView {
    pub attempt: u64,
    pub node: String,
    pub action: FencingAction,
    /// From 1, as in the Node document.
    pub level: u32,
    pub devices: Vec<String>,
    pub executor: String,
    pub reason: String,
    pub started_ms: u64,
    pub ended_ms: Option<u64>,
    pub outcome: AttemptOutcome,
    /// Why the attempt failed, or why its outcome is unknown.
    pub error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AttemptOutcome {
    Open,
    Off,
    Failed,
    Unknown,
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
    /// `drain`, `move to n2`, …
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

/// Events in the order of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventsView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: EventsKind,
    pub events: Vec<EventView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventView {
    pub index: u64,
    pub at_ms: u64,
    pub kind: EventKind,
    pub node: Option<String>,
    pub instance: Option<String>,
    pub text: String,
}

impl From<&Event> for EventView {
    fn from(event: &Event) -> Self {
        Self {
            index: event.index.0,
            at_ms: event.at_ms,
            kind: event.kind,
            node: event.node.as_ref().map(ToString::to_string),
            instance: event.instance.as_ref().map(ToString::to_string),
            text: event.text.clone(),
        }
    }
}
