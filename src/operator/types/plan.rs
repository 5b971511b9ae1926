//! Planned actions and their reasons: `hafen plan`, `hafen why`, the answer to a push.

use super::{
    ApiVersion, ChainLink, Change, ChangeKind, CheckKind, LineCommit, PlanKind, Verdict, VerdictView, WhyKind,
};
use hafen_model::open_enum::allow_other_values;
use hafen_model::{Diagnostic, Role, Severity};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The differences between the manifests and the deployed revision, and the actions that would apply them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlanView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: PlanKind,
    /// Id for `git push -o plan=ID`. The push is refused if the deployed revision, the manifests or the cluster have
    /// changed since this plan. Null if nothing can be pushed.
    #[serde(default)]
    pub id: Option<String>,
    /// The deployed revision on which the plan is based.
    pub from: Option<String>,
    /// The differences between the manifests.
    pub changes: Vec<Change>,
    /// The actions, in a possible order.
    pub actions: Vec<PlannedAction>,
    /// How the rendered files change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FileChange>,
    /// Instances that will be down or not promoted, temporarily or permanently.
    pub outages: Vec<OutageView>,
    /// Resources that are changed in the manifests, but need no action.
    #[serde(default)]
    pub untouched: Vec<Untouched>,
    /// The number of resources whose manifests are unchanged, and that need no action.
    #[serde(default)]
    pub unchanged: u32,
    /// Instances that would have no eligible node.
    pub unplaced: Vec<Unplaced>,
    /// Why it would be unsafe to apply the plan.
    pub dangers: Vec<String>,
    pub warnings: Vec<String>,
    /// Why the plan may lack actions. `hafen plan --fail-on` does not pass such a plan.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown_effects: Vec<String>,
    /// The checks of a push that this dry run has left out, each with the reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_checks: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlannedAction {
    pub impact: Impact,
    /// The name of the instance that the action affects. For fencing, the name of the node.
    pub object: String,
    pub node: Option<String>,
    /// For a move: the node that the instance leaves.
    pub from: Option<String>,
    pub role: Option<Role>,
    pub reason: String,
    /// `file:line:column` of the manifest behind the action.
    pub at: Option<String>,
    /// Duration of the action, without the time that it waits for others. Null if it is unknown.
    #[serde(default)]
    pub takes: Option<EstimateView>,
    /// Positions (from 0) of the actions in this list that must come before this one.
    #[serde(default)]
    pub after: Vec<u32>,
}

/// A change of a rendered configuration file, with all nodes on which the file changes in this way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FileChange {
    pub change: ChangeKind,
    pub path: String,
    /// The manifest that defines the file, such as `Resource/ldap`.
    pub of: String,
    pub nodes: Vec<String>,
    /// The diff of the file, with secrets hidden: `- ` marks a removed line and `+ ` an added one. `~ ` marks a new
    /// owner or mode, or the replacement of an existing file. Empty for callers that may only read.
    pub lines: Vec<String>,
}

/// An estimated duration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EstimateView {
    pub ms: u64,
    pub basis: EstimateBasis,
}

/// Whether an estimated duration comes from measurements or from timeouts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum EstimateBasis {
    /// The estimate is the longest of the recently measured durations on this cluster.
    #[default]
    Measured,
    /// At least one operation was never measured, so its timeout was used. The estimate is an upper bound.
    TimeOut,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// A period in which an instance is down or not promoted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OutageView {
    /// The name of the instance that is affected.
    pub object: String,
    /// The node on which the instance ran. Null if it is unknown.
    pub node: Option<String>,
    /// The role that is missing: `Promoted` if the instance runs but is not promoted. Null if it is not running at all.
    pub role: Option<Role>,
    /// Duration of the outage. Null if it is unknown, or if `returns` is false.
    pub lasts: Option<EstimateView>,
    /// Whether the instance comes back by itself. False if it stays down.
    pub returns: bool,
    /// What clients notice, if the resource itself keeps running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// `file:line:column` of the resource.
    pub at: Option<String>,
}

/// A resource that is changed in the manifests, but needs no action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Untouched {
    pub resource: String,
    pub reason: String,
    pub at: Option<String>,
}

/// The effect of an action on the users of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum Impact {
    Start,
    Stop,
    Restart,
    Reload,
    Move,
    Migrate,
    Promote,
    Demote,
    Fence,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// An instance that would have no eligible node, or a resource that would have no promoted replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Unplaced {
    pub instance: String,
    pub reason: String,
    pub at: Option<String>,
    /// The role that is missing: `Promoted` if the replicas run but none is promoted. Absent if the instance is not
    /// running.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub role: Option<Role>,
}

impl Unplaced {
    /// The problem and its reason as text, such as "db cannot run: …".
    pub fn words(&self) -> String {
        let problem = if self.role.is_some() { "has no primary" } else { "cannot run" };
        format!("{} {problem}: {}", self.instance, self.reason)
    }
}

/// The effects of a plan that `hafen plan --fail-on` can look for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum FailOn {
    /// A running resource is restarted
    Restart,
    /// A running resource moves to another node
    Move,
    /// A resource is down or not promoted, or clients lose its port or address
    Outage,
    /// A node is fenced
    Fence,
    /// The plan has any action
    Any,
}

impl PlanView {
    /// Whether there are neither differences nor actions.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.actions.is_empty() && self.files.is_empty()
    }

    /// Whether the plan contains what `--fail-on` looks for.
    pub fn does(&self, condition: FailOn) -> bool {
        match condition {
            // An action that this version does not know may be what the caller wants to rule out.
            _ if self.has_impact(&[Impact::Other]) => true,
            FailOn::Restart => self.has_impact(&[Impact::Restart]),
            FailOn::Move => self.has_impact(&[Impact::Move, Impact::Migrate]),
            FailOn::Outage => !self.outages.is_empty(),
            FailOn::Fence => self.has_impact(&[Impact::Fence]),
            FailOn::Any => !self.actions.is_empty() || !self.files.is_empty(),
        }
    }

    fn has_impact(&self, impacts: &[Impact]) -> bool {
        self.actions.iter().any(|action| impacts.contains(&action.impact))
    }
}

/// The result of checking manifests: their errors and warnings, and the actions that they would cause.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CheckView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: CheckKind,
    pub diagnostics: Vec<Diagnostic>,
    /// The plan for the manifests. Null if the diagnostics contain errors.
    pub plan: Option<PlanView>,
    /// Why a push would be refused although the manifests are valid, such as too many removals or the loss of the
    /// quorum.
    #[serde(default)]
    pub refusal: Option<String>,
}

impl CheckView {
    pub fn has_errors(&self) -> bool {
        self.diagnostics.iter().any(|diagnostic| diagnostic.severity == Severity::Error)
    }
}

/// The answer of `hafen why`: why a resource runs where it does, or why it is not running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WhyView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: WhyKind,
    pub resource: String,
    /// What is wrong with the resource apart from the placement of its instances, such as a replica that is not in sync.
    #[serde(default)]
    pub problems: Vec<super::ProblemView>,
    /// Whether the resource should have a primary, and none is going to be promoted.
    #[serde(default)]
    pub lacks_primary: bool,
    /// The Balancers that the resource is a part or a backend of.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub balancers: Vec<super::BalancerView>,
    pub instances: Vec<WhyInstance>,
    /// Changes that would move the resource to the requested node. Each entry needs one or two changes. Empty if no
    /// such small change exists.
    #[serde(default)]
    pub otherwise: Vec<Otherwise>,
    /// Whether the search for the changes in `otherwise` ran out of time, so that the list may be incomplete.
    #[serde(default)]
    pub otherwise_cut_short: bool,
    /// The commits that last changed the manifest lines to which this answer refers.
    #[serde(default)]
    pub commits: Vec<LineCommit>,
}

/// A set of changes that would move a resource to a node. All of them are needed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Otherwise {
    pub node: String,
    pub changes: Vec<OtherwiseChange>,
}

/// One change that is needed to move a resource to the requested node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OtherwiseChange {
    pub what: String,
    /// The position in the manifests that must be changed, as `file:line:column`.
    pub at: Option<String>,
}

impl WhyView {
    /// Whether all instances are as the manifests want them.
    pub fn as_desired(&self) -> bool {
        !self.lacks_primary && self.instances.iter().all(|instance| instance.verdict.verdict == Verdict::Keep)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WhyInstance {
    pub instance: String,
    /// The nodes on which the instance runs now.
    pub runs_on: Vec<String>,
    /// Whether `runsOn` is only the last that is known, because that node is lost or there is no quorum.
    #[serde(default)]
    pub state_unknown: bool,
    /// The node on which the instance should run.
    pub assigned_to: Option<String>,
    pub role: Option<Role>,
    pub verdict: VerdictView,
    /// The scores of the nodes, the best node first. An entry that begins with spaces explains the entry above it.
    pub contributions: Vec<Contribution>,
    /// For promotable clones: the reasons for and against promotion on the current node.
    #[serde(default)]
    pub promotion: Vec<Contribution>,
    /// The last failure of the resource on each node on which it has failed since the last cleanup.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub last_failures: BTreeMap<String, String>,
    /// The last event about the instance and its causes, the nearest cause first.
    #[serde(default)]
    pub story: Vec<ChainLink>,
}

/// The contribution of one constraint, preference or fact to the score of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Contribution {
    pub node: String,
    /// The points that are added to the node's score, from -1000000 (never) to 1000000 (always).
    pub score: i32,
    pub reason: String,
    /// Where this part of the score comes from: a `file:line:column` in the manifests, or an event.
    pub at: Option<String>,
}
