//! The requests to the daemon, and its answers.

use super::{
    ApiVersion, CheckView, FenceCheckKind, FenceKindMarker, KeyKind, OperationKind, OutputKind, PlanView, PushKind,
};
use hafen_model::open_enum::allow_other_values;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One manifest file, with its path and its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FileText {
    /// Path relative to the root of the manifests, with `/` as separator.
    pub path: String,
    pub text: String,
}

/// A request to check and plan manifests as if they were pushed now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CheckRequest {
    pub files: Vec<FileText>,
}

/// A request to deploy a commit. The commit must be in the node's repository or, during git's pre-receive
/// hook, in git's quarantine directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PushRequest {
    pub revision: String,
    /// The revision of `main` when the push began. Null if `main` did not exist.
    pub parent: Option<String>,
    /// Push options (`allow-removals`, `allow-rewind`, `abandon`).
    #[serde(default)]
    pub options: Vec<String>,
    /// The directory in which git keeps the pushed objects until its hooks accept them.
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
    /// Problems that nodes found when they checked the changed configuration files, but that did not block the push.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum PushAnswer {
    Accepted,
    Refused,
    /// The revision may or may not be deployed. `hafen status` shows the deployed revision.
    Unknown,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// An instruction from an operator that is not written in the manifests.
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
    /// Stops the resource, group or clone until `hafen start`, or until the expiry given in the request.
    Stop {
        resource: String,
    },
    /// Ends the `Stop` overrides of a resource, group or clone, and of its members.
    Start {
        resource: String,
    },
    /// Stops a resource, group or clone, and starts it again where it ran.
    Restart {
        resource: String,
    },
    /// Restarts the instances of a clone with `update`, as a rolling update.
    RollingRestart {
        resource: String,
    },
    /// Begins maintenance of a node or a resource: hafen does not start, stop or recover anything there. If neither is
    /// given, it covers the whole cluster.
    Maintenance {
        node: Option<String>,
        resource: Option<String>,
    },
    EndMaintenance {
        node: Option<String>,
        resource: Option<String>,
    },
    /// Clears failures, so that blocked resources can continue.
    Cleanup {
        resource: Option<String>,
        node: Option<String>,
    },
    /// Suspends deployments: the cluster accepts no new commit, whether it is pushed or fetched from the git server.
    Suspend,
    Resume,
    /// Confirms that the deployed revision is good. If a revision is given, it must be the deployed one.
    Confirm {
        revision: Option<String>,
    },
    /// Rolls back to the last good revision.
    Rollback,
    /// Confirms that the node is powered off. hafen then starts its services elsewhere, so the operator must be sure.
    ConfirmOff {
        node: String,
        /// The boot id that the operator saw. The request is refused if the node has rebooted since. Null means the
        /// last known boot.
        #[serde(default)]
        boot: Option<String>,
    },
    /// Acknowledges the alarms that name the node, resource, group or clone `about`. Without `about`, acknowledges all
    /// alarms.
    Acknowledge {
        about: Option<String>,
    },
    /// Destroys a disk that no manifest refers to any more.
    DestroyDisk {
        disk: String,
    },
    /// Declares the copy of the disk on this node to be the valid one, although the other copy may be newer.
    AcceptDisk {
        disk: String,
        node: String,
    },
    /// Uses an existing volume or file as this disk, although this cluster did not create it.
    AdoptDisk {
        disk: String,
    },
    /// Makes a file system on the `device` of a volume, if that is blank.
    FormatDisk {
        disk: String,
    },
    /// Lets a stopped service continue without what it last wrote at a path. A location is `disk:NAME`, `share:SOURCE`
    /// or `local`.
    SwitchDisk {
        resource: String,
        path: String,
        from: String,
        to: String,
    },
    /// Shuts a virtual machine down and starts it again, which applies its pending changes.
    RebootGuest {
        resource: String,
    },
    /// Like `stop`, but ends a virtual machine without a shutdown.
    PowerOffGuest {
        resource: String,
    },
    /// Backs up a running virtual machine into the directory that its document names.
    BackUpGuest {
        resource: String,
    },
    /// Makes all nodes check whether they could run and take over virtual machines.
    CheckHosts,
    /// Begins a run of a job, unless one is under way.
    RunJob {
        resource: String,
    },
    /// Promotes the replica on this node. The clone must have `promoteIf`.
    #[serde(rename_all = "camelCase")]
    Promote {
        resource: String,
        node: String,
        /// Whether to promote the replica even if it may lack writes.
        #[serde(default)]
        accept_loss: bool,
    },
    /// Lets a previous primary start again, after another replica was promoted with `acceptLoss`. The writes that only
    /// the previous primary has are lost.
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
    /// How long the override lasts, in milliseconds. This takes precedence over `expiresMs`, and does not depend on the
    /// client's clock.
    #[serde(default)]
    pub lasts_ms: Option<u64>,
    /// Only predicts the effects, and changes nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether to carry out the operation even if the preliminary check finds it unsafe. The rules that keep a service
    /// from running twice still apply.
    #[serde(default)]
    pub force: bool,
    /// For an operation that ends overrides: end only the expiring ones that the same user has set with the same
    /// `reason`. A command that sets overrides for its own use then leaves those of other operators in force.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_own: bool,
}

/// The answer to an operation. With `dryRun` nothing was committed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OperationView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: OperationKind,
    /// The index of the log entry. Null if nothing was proposed.
    pub index: Option<u64>,
    pub summary: String,
    /// The condition that holds when the operation has taken effect.
    pub wait_for: WaitFor,
    /// Services that will stop because of the operation, and why.
    #[serde(default)]
    pub stops: Vec<String>,
    /// Risks of the operation, apart from those in `plan`. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The predicted effects.
    pub plan: Option<PlanView>,
    /// For the dry run of a stop: why the service could not be started again. Absent if it could.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart_obstacle: Option<String>,
    /// For the dry run of a stop: whether a restart should use `rollingRestart` instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_rolling_restart: bool,
    /// For the dry run of a stop: whether the cluster accepts the operation `restart` for this service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accepts_restart: bool,
}

/// What a client must wait for in the cluster's status, until an operation has taken effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", tag = "what")]
#[schemars(transform = allow_other_values)]
pub enum WaitFor {
    /// The operation takes effect when it is committed.
    Nothing,
    /// No service is left on the node.
    NodeEmpty { node: String },
    /// All these instances run on the node, and nowhere else.
    RunsOn { instances: Vec<String>, node: String },
    /// All these instances are promoted on the node.
    PromotedOn { instances: Vec<String>, node: String },
    /// None of these instances runs on the node.
    GoneFrom { instances: Vec<String>, node: String },
    /// No instance of these resources is left.
    Stopped { resources: Vec<String> },
    /// The stop of a restart of `service` is over. The `resources` that it has stopped then start again.
    StoppedForRestart { service: String, resources: Vec<String> },
    /// All these instances run, in the role that they should have.
    Started { instances: Vec<String> },
    /// The rolling update of this clone is over.
    Updated { clone: String },
    /// The fencing attempt has an outcome.
    Attempt { attempt: u64 },
    /// This boot of the node is confirmed off, or the node has rebooted.
    BootEnded { node: String, boot: String },
    /// The node is online again after a reboot, so its boot id differs from `boot`.
    BackAfter { node: String, boot: String },
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FenceRequest {
    pub node: String,
    pub what: FenceKind,
    pub reason: String,
    /// The fencing level, from 1. If it is null, a test uses the first level, and `Trust` applies to all levels.
    #[serde(default)]
    pub level: Option<u32>,
    /// The id of the boot to fence. Null means the node's current boot when the request arrives.
    #[serde(default)]
    pub boot: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum FenceKind {
    /// Powers the node off, and on again if the fencing policy says so.
    Fence,
    /// Tests the fencing devices of a drained node.
    Test,
    /// Marks the fencing devices as verified, without a test.
    Trust,
    /// Withdraws the request to fence or test the node.
    Cancel,
    /// Disarms the watchdog of a node that runs nothing.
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
    /// The fencing attempt. Null if no attempt was needed.
    pub attempt: Option<u64>,
    pub summary: String,
}

/// A request to check now whether the node that receives it can use the fencing devices of other nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FenceCheckRequest {
    /// The node whose fencing devices are checked. Null means all other nodes.
    #[serde(default)]
    pub node: Option<String>,
}

/// The results of checking the fencing devices from one node.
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

/// The result of asking one fencing device for the power state of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeviceAnswerView {
    pub device: String,
    pub agent: String,
    /// The node that the device would power off.
    pub node: String,
    pub answer: DeviceAnswerState,
    /// Why the device cannot be used, in its agent's words, or why its answer is unknown.
    pub why: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum DeviceAnswerState {
    /// The device responded. If the node is online, the device also reported it as powered on.
    Usable,
    Unusable,
    /// The device was not asked, or has not answered yet.
    Unknown,
    /// A value of a newer version.
    #[serde(other)]
    Other,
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
    /// Stops the node like `Stop`, and also removes it from the voters and from the cluster's members.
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
    /// The instance whose agent wrote the output. For a group or clone, this is the member that failed last, or else
    /// the one that ran last.
    pub instance: String,
    /// For a group or clone: the other instances with an output on this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<String>,
    pub node: String,
    /// The action of the agent, such as `start` or `monitor`.
    pub action: String,
    pub at_ms: u64,
    /// How the action ended, such as `exit status 7` or `timed out after 20s`.
    pub status: String,
    pub output: String,
}
