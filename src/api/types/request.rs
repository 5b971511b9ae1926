//! The requests to the daemon, and its answers.

use super::{
    ApiVersion, CheckView, FenceCheckKind, FenceKindMarker, KeyKind, OperationKind, OutputKind, PlanView, PushKind,
    TokenKind,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One file of a tree of manifests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FileText {
    /// Path relative to the root of the manifests, with `/` as separator.
    pub path: String,
    pub text: String,
}

/// Checks and plans these manifests as if they were pushed now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CheckRequest {
    pub files: Vec<FileText>,
}

/// Makes a revision the target. Its objects are in the node's repository, or in git's quarantine while the push is only
/// checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PushRequest {
    pub revision: String,
    /// The revision of `main` when the push began. None if `main` did not exist.
    pub parent: Option<String>,
    /// Push options (`allow-removals`, `allow-rewind`, `abandon`).
    #[serde(default)]
    pub options: Vec<String>,
    /// The folder in which git keeps the objects until its hooks accept them.
    #[serde(default)]
    pub quarantine: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PushView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: PushKind,
    pub revision: String,
    pub answer: PushAnswer,
    /// Why the push was refused, or what is unknown about it.
    pub reason: Option<String>,
    pub check: Option<CheckView>,
    /// What nodes found when they tried the changed files, if it did not refuse the push.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PushAnswer {
    Accepted,
    Refused,
    /// The revision may or may not become the target. `hafen status` shows the target.
    Unknown,
}

/// An operator's temporary wish, which is not written in the manifests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", tag = "operation")]
pub enum Operation {
    /// Moves everything away from the node, and starts nothing there.
    Drain {
        node: String,
    },
    Undrain {
        node: String,
    },
    /// Moves the resource, group or clone to this node.
    Move {
        resource: String,
        to: String,
    },
    /// Moves the resource, group or clone away from this node.
    Ban {
        resource: String,
        node: String,
    },
    /// Ends the moves and bans of a resource.
    Unmove {
        resource: String,
    },
    /// Stops the resource, group or clone until `start`, or until the time of the request.
    Stop {
        resource: String,
    },
    /// Ends the stops of a resource, group or clone, and of its members.
    Start {
        resource: String,
    },
    /// Starts, stops and repairs nothing on the node or for the resource. If neither is given: in the whole cluster.
    Maintenance {
        node: Option<String>,
        resource: Option<String>,
    },
    EndMaintenance {
        node: Option<String>,
        resource: Option<String>,
    },
    /// Forgets failures, so that blocked resources can continue.
    Cleanup {
        resource: Option<String>,
        node: Option<String>,
    },
    /// Accepts no new target, neither by a push nor from the source.
    Suspend,
    Resume,
    /// Confirms that the target is good. If a revision is given, it must be the target.
    Confirm {
        revision: Option<String>,
    },
    /// Returns to the last target that was good.
    Rollback,
    /// States that the node is off, in its last known boot. The operator is responsible for the truth of this.
    ConfirmOff {
        node: String,
        /// The boot that the operator looked at. Refused if the node has booted again since. None: the last known boot.
        #[serde(default)]
        boot: Option<String>,
    },
    /// An operator has seen the alarms that name this node, resource, group or clone. None: all alarms.
    Acknowledge {
        about: Option<String>,
    },
    /// Destroy a disk that no document names.
    DestroyDisk {
        disk: String,
    },
    /// Let the copy on this node count, although the other one may be newer.
    AcceptDisk {
        disk: String,
        node: String,
    },
    /// Use what lies at the place of a disk, although this cluster did not make it.
    AdoptDisk {
        disk: String,
    },
    /// Promotes the replica of a clone with `promoteIf` on this node.
    #[serde(rename_all = "camelCase")]
    Promote {
        resource: String,
        node: String,
        /// Also if the replica may lack writes.
        #[serde(default)]
        accept_loss: bool,
    },
    /// Lets a previous primary start again after a loss was accepted, and gives up the writes that only it has.
    Rejoin {
        resource: String,
        node: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OperateRequest {
    pub operation: Operation,
    pub reason: String,
    #[serde(default)]
    pub expires_ms: Option<u64>,
    /// Duration in milliseconds. It takes precedence over `expiresMs`, and does not depend on the client's clock.
    #[serde(default)]
    pub lasts_ms: Option<u64>,
    /// Only predicts the effects, and changes nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// Carries out the operation although it is refused as unsafe. Never overrides a refusal by the state machine.
    #[serde(default)]
    pub force: bool,
}

/// The answer to an operation. With `dryRun` nothing was committed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OperationView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: OperationKind,
    /// The index of the log entry. None if nothing was proposed.
    pub index: Option<u64>,
    pub summary: String,
    /// The condition that holds when the operation has taken effect.
    pub wait_for: WaitFor,
    /// Services that will run nowhere because of the operation, and why.
    #[serde(default)]
    pub stops: Vec<String>,
    /// The predicted effects.
    pub plan: Option<PlanView>,
}

/// The condition in a status that shows that an operation has taken effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", tag = "what")]
pub enum WaitFor {
    /// The operation takes effect when it is committed.
    Nothing,
    /// No claims are left on the node.
    NodeEmpty { node: String },
    /// All these instances run on the node, and nowhere else.
    RunsOn { instances: Vec<String>, node: String },
    /// All these instances are promoted on the node.
    PromotedOn { instances: Vec<String>, node: String },
    /// None of these instances runs on the node.
    GoneFrom { instances: Vec<String>, node: String },
    /// No instance of these resources is left.
    Stopped { resources: Vec<String> },
    /// All these instances run, in the role that they should have.
    Started { instances: Vec<String> },
    /// The fencing attempt has an outcome.
    Attempt { attempt: u64 },
    /// The node is online with another boot than this one.
    BackAfter { node: String, boot: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FenceRequest {
    pub node: String,
    pub what: FenceKind,
    pub reason: String,
    /// The fencing level, from 1. None: the first level for a test, all levels for trust.
    #[serde(default)]
    pub level: Option<u32>,
    /// The boot to fence. None: the node's boot when the request arrives.
    #[serde(default)]
    pub boot: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum FenceKind {
    /// Powers the node off, and on again if the fencing policy says so.
    Fence,
    /// Tests the fencing devices of a drained node.
    Test,
    /// Records that an operator vouches for the devices without a test.
    Trust,
    /// Withdraws the request to fence or test the node.
    Cancel,
    /// Closes the watchdog of a node that runs nothing.
    Disarm,
    /// Arms the watchdog again.
    Arm,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FenceView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: FenceKindMarker,
    /// The fencing attempt. None if no attempt was needed.
    pub attempt: Option<u64>,
    pub summary: String,
}

/// Checks the fencing devices now, as the answering node would use them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FenceCheckRequest {
    /// Only the devices of this node. None: those of all other nodes.
    #[serde(default)]
    pub node: Option<String>,
}

/// What the fencing devices answered to the answering node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FenceCheckView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: FenceCheckKind,
    /// The node that asked the devices.
    pub node: String,
    pub devices: Vec<DeviceAnswerView>,
}

/// What a device answered about one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeviceAnswerView {
    pub device: String,
    pub agent: String,
    /// The node that the device would switch off.
    pub node: String,
    pub answer: DeviceAnswerState,
    /// Why the device cannot be used, in its agent's words, or why its answer is unknown.
    pub why: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DeviceAnswerState {
    /// The device answered, and it reads "on" if the node is online.
    Usable,
    Unusable,
    /// The device was not asked, or has not answered yet.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TokenRequest {
    pub role: TokenRoleName,
    pub ttl_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
pub enum TokenRoleName {
    /// Lets one machine join the cluster
    Node,
    /// Can read the API
    Viewer,
    /// Can read and write the API
    Operator,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TokenView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: TokenKind,
    /// Secret: whoever has the token can use it.
    pub token: String,
    pub role: TokenRoleName,
    pub expires_ms: u64,
}

/// The keys of a node for secrets in git (`hafen keygen`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeyView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: KeyKind,
    /// The file with the private keys. hafen never prints these keys.
    pub file: String,
    /// The public keys (`age1…`) for which secrets can be encrypted, the newest first.
    pub recipients: Vec<String>,
}

/// A call of one of Pacemaker's tools (`crm_attribute` and others) by an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ShimCall {
    pub name: String,
    pub arguments: Vec<String>,
    /// The `OCF_*` and `HAFEN_*` variables of the caller. Agent parameters (`OCF_RESKEY_…`) are left out because they
    /// may be secret, except `OCF_RESKEY_CRM_meta_…`.
    pub environment: std::collections::BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ShimView {
    pub exit: u8,
    pub stdout: String,
    #[serde(default)]
    pub stderr: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ShutdownRequest {
    pub what: ShutdownKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ShutdownKind {
    /// Drains the node, stops all its services in order, commits `Leave` and ends the daemon. The node stays a member
    /// and joins again when its daemon starts.
    Stop,
    /// Does the same, and also gives up the node's vote and its place in the cluster.
    Leave,
}

/// The last output of an agent, from the node that ran it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OutputView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: OutputKind,
    /// For a group or clone: the instance that failed last, or else ran last.
    pub instance: String,
    /// For a group or clone: the other instances with an output on this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<String>,
    pub node: String,
    /// `start`, `monitor`, …
    pub action: String,
    pub at_ms: u64,
    /// How the action ended, such as `exit status 7` or `timed out after 20s`.
    pub status: String,
    pub output: String,
}
