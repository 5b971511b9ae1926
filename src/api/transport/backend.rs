//! What the routes and the console need from the daemon, as one small trait for each group of callers.
//!
//! The daemon implements all of them, and so does a fake in the tests. They are used as trait objects, so that the
//! routes and pages are compiled only once.
//!
//! Reads are answered from the state that this node has applied. Writes return when this node has applied the result.
//! Errors are [`ApiError`]; if the outcome is unknown, the code is [`ErrorCode::Unknown`](crate::ErrorCode::Unknown).

use super::access::{Access, AuthError, Caller};
use super::cache::ApiCache;
use super::events::EventStore;
use super::secrets::SecretFileError;
use super::webhook::Webhooks;
use crate::LocalFacts;
use crate::error::ApiError;
use crate::transport::guest_console::OpenConsole;
use crate::types::{
    CheckRequest, CheckView, DiffView, EditRequest, EditView, EventWhyView, FenceCheckRequest, FenceCheckView,
    FenceRequest, FenceView, HistoryView, InstalledProgram, LineCommit, LogsView, MembersView, NotifyTestView,
    OutputView, PlanView, PushRequest, PushView, RekeyRequest, RekeyView, RevertRequest, ShimCall, ShimView,
    ShutdownKind, SignatureView, TextView, TokenRequest, TokenView, VerdictView, WhyView,
};
use async_trait::async_trait;
use axum::body::Bytes;
use hafen_model::{Digest, InstanceId, LogIndex, NodeId, ResourceId, Revision};
use hafen_net::HeartbeatContacts;
use hafen_state::port::{Applied, Leadership, ProposeError};
use hafen_state::{Command, State};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

type BackendResult<T> = Result<T, ApiError>;

/// What every caller of the API and of the console is served from.
pub trait Backend: StatusBackend + InspectBackend + AuthBackend {
    /// The backend of viewers refuses this, whatever the access check of a route has let through.
    fn operator(&self) -> BackendResult<&dyn OperatorBackend>;
}

/// What changes the cluster, or reveals parameters and the output of agents.
pub trait OperatorBackend: OperateBackend + DeployBackend + GuestBackend + LocalBackend + UpgradeBackend {}

/// This node's view of the cluster, and its access to the log. Every other trait here builds on it.
#[async_trait]
pub trait ClusterBackend: Send + Sync + 'static {
    /// The name of this node.
    fn node(&self) -> NodeId;
    /// The newest applied state.
    fn state(&self) -> Arc<State>;
    /// The Raft leader and the voters. A node without contact to a majority reports no leader.
    fn leadership(&self) -> Leadership;
    /// When this node and its peers last received a heartbeat from each node.
    fn contacts(&self) -> HeartbeatContacts;
    /// This node's clock, in ms since 1970.
    fn wall_ms(&self) -> u64;
    /// The current time by the cluster-wide clock in the Raft log, in ms since 1970. The expiry of tokens and sessions
    /// uses this clock.
    fn log_clock_ms(&self) -> u64;
    fn cache(&self) -> &ApiCache;
    fn events(&self) -> &EventStore;
    /// Commits commands as one log entry.
    async fn propose(&self, commands: Vec<Command>) -> Result<Applied, ProposeError>;
}

/// Provides what `hafen status` and the overview need beyond the replicated state. No method blocks.
pub trait StatusBackend: WebhookBackend {
    /// The planner's verdict for each instance of the newest state.
    fn verdicts(&self) -> BTreeMap<InstanceId, VerdictView>;
    fn local_facts(&self) -> LocalFacts;
    /// The signature of a revision, if this node has already checked it.
    fn signature(&self, revision: &Revision) -> Option<SignatureView>;
}

/// For the commands that investigate: `hafen why`, `hafen plan` and `hafen history`.
#[async_trait]
pub trait InspectBackend: ClusterBackend {
    /// All reasons for the placement of a resource, group or clone, and optionally why it is not on a certain node.
    async fn why(&self, resource: ResourceId, why_not_node: Option<NodeId>) -> BackendResult<WhyView>;
    /// The causes of the events in one log entry.
    async fn why_event(&self, index: LogIndex) -> BackendResult<EventWhyView>;
    /// Runs `git blame` for these positions (`file:line:column`) in the target. The result may be incomplete if that
    /// takes too long.
    async fn blame_lines(&self, locations: BTreeSet<String>) -> Vec<LineCommit>;
    /// Validates manifests and plans them against the newest state. The nodes try them only if `access` allows a push.
    async fn check(&self, request: CheckRequest, access: Access) -> BackendResult<CheckView>;
    /// The target and the commits before it, newest first. At most `limit` commits.
    async fn history(&self, limit: usize) -> BackendResult<HistoryView>;
}

/// For an operator's commands, such as `hafen drain` and `hafen fence`.
#[async_trait]
pub trait OperateBackend: ClusterBackend {
    /// Lets this node of a pair continue alone, on an operator's word that its peer is off.
    async fn continue_alone(&self, by: String, reason: String) -> BackendResult<()>;
    /// Predicts the effects of these commands.
    async fn predict(&self, commands: Vec<Command>) -> BackendResult<PlanView>;
    /// Carries out a request of `hafen fence`. If it starts an attempt, this returns without waiting for the result.
    async fn fence(&self, request: FenceRequest, caller: Caller) -> BackendResult<FenceView>;
    /// Queries the fencing devices of the other nodes from this node, and waits for their answers.
    async fn fence_check(&self, request: FenceCheckRequest) -> BackendResult<FenceCheckView>;
    /// Sends a test message from every node to every receiver.
    async fn test_notifications(&self) -> BackendResult<NotifyTestView>;
    /// The last output of the instance's agent on a node. If `node` is None, the local node is meant, unless the
    /// instance has failed on another node and was only probed here.
    async fn output(&self, instance: InstanceId, node: Option<NodeId>) -> BackendResult<OutputView>;
    /// The last lines of a service's logs. If `node` is None, they come from the nodes on which it runs or last ran.
    async fn logs(&self, name: InstanceId, node: Option<NodeId>, line_count: u16) -> BackendResult<LogsView>;
    /// The replicated state without secrets, as a State document for `hafen plan --state` and bug reports.
    async fn export(&self) -> BackendResult<Vec<u8>>;
}

/// For git's hooks, `hafen diff` and the console's editor: everything that needs the repository.
#[async_trait]
pub trait DeployBackend: ClusterBackend {
    /// Compares manifests with the target.
    async fn diff(&self, request: CheckRequest) -> BackendResult<DiffView>;
    /// Like [`InspectBackend::check`], for a revision that is being pushed. `refusal` in the answer says why a push
    /// would be refused.
    async fn check_push(&self, request: PushRequest) -> BackendResult<CheckView>;
    /// Makes a revision of the local repository the target.
    async fn push(&self, request: PushRequest, caller: Caller) -> BackendResult<PushView>;
    /// The commits on `main` after the last good one, newest first.
    async fn undoable_commits(&self) -> BackendResult<HistoryView>;

    /// Reads a text file of a revision.
    async fn read_file(&self, revision: Revision, path: String) -> BackendResult<TextView>;
    /// Creates a git commit with one changed file, and checks it like a push. If the request has the id of a plan, the
    /// commit is also applied or proposed.
    async fn edit(&self, request: EditRequest, caller: Caller) -> BackendResult<EditOutcome>;
    /// Like `edit`, for a commit that reverts the commits that were rolled back.
    async fn revert(&self, request: RevertRequest, caller: Caller) -> BackendResult<EditOutcome>;
}

/// For the access check, `hafen login` and `hafen join`.
#[async_trait]
pub trait AuthBackend: ClusterBackend {
    /// The caller to whom this bearer token belongs.
    async fn authenticate_bearer(&self, token: &str) -> Result<Caller, AuthError>;
    /// Handles the request of a new machine to join the cluster. The `net` crate defines the encoding of request and
    /// response.
    async fn join(&self, request: Vec<u8>) -> BackendResult<Vec<u8>>;
    /// The certificate of the cluster's CA, in PEM format.
    fn ca_certificate(&self) -> String;
    /// The first address of this node and the digest of its certificate, for a login link.
    fn address_and_fingerprint(&self) -> BackendResult<(SocketAddr, Digest)>;
}

/// Handles webhooks from a git server such as GitHub, GitLab or Gitea.
#[async_trait]
pub trait WebhookBackend: ClusterBackend {
    /// Handles a webhook that says that the git repository at `source.url` may have new commits. The sender of the
    /// webhook may be unauthenticated.
    fn notify_git_source_changed(&self);
    /// The rate limiter for webhooks, and the counts of accepted and refused ones.
    fn webhooks(&self) -> &Webhooks;
    /// The secret with which webhooks must be signed. None: they need no signature.
    async fn webhook_secret(&self) -> Result<Option<Vec<u8>>, SecretFileError>;
}

/// For `hafen vm console` and the guest pages of the web console.
#[async_trait]
pub trait GuestBackend: ClusterBackend {
    /// Opens the screen or the serial line of a guest, on whichever node it runs.
    async fn open_console(
        &self,
        guest: ResourceId,
        kind: GuestConsoleKind,
        caller: Caller,
    ) -> BackendResult<OpenConsole>;
    /// Sends input to the open console with this id.
    async fn send_keys(&self, console: String, keys: Bytes) -> BackendResult<()>;
}

/// For processes on this machine: root, resource agents and the service manager.
#[async_trait]
pub trait LocalBackend: ClusterBackend {
    /// Emulates a Pacemaker tool, such as `crm_attribute`, that a resource agent has called. An unknown tool or
    /// argument results in a non-zero exit code, not in an error.
    async fn shim(&self, call: ShimCall) -> BackendResult<ShimView>;
    /// The nodes that have joined, with their addresses and public keys.
    async fn members(&self) -> BackendResult<MembersView>;
    /// Encrypts the data keys of secrets for the members.
    async fn rekey(&self, request: RekeyRequest) -> BackendResult<RekeyView>;
    /// Begins to drain and stop this daemon. Returns at once.
    async fn shutdown(&self, kind: ShutdownKind) -> BackendResult<()>;
    async fn create_token(&self, request: TokenRequest, caller: Caller) -> BackendResult<TokenView>;
}

/// For `hafen upgrade`.
#[async_trait]
pub trait UpgradeBackend: ClusterBackend {
    /// Asks a node which program it has on its disk.
    async fn installed_program(&self, node: &NodeId) -> InstalledProgram;
    /// Makes the daemon of a node exit, so that systemd starts the installed program. Its services keep running.
    async fn restart_into_installed_program(&self, node: &NodeId) -> BackendResult<()>;
}

/// Which console of a virtual machine is meant: its graphical screen or its serial line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuestConsoleKind {
    Screen,
    Serial,
}

impl GuestConsoleKind {
    /// Converts the `screen` parameter of a request.
    pub fn from_screen_flag(screen: bool) -> Self {
        if screen { Self::Screen } else { Self::Serial }
    }

    pub fn is_screen(self) -> bool {
        self == Self::Screen
    }
}

/// The result of [`DeployBackend::edit`].
#[derive(Debug, Clone)]
pub struct EditOutcome {
    pub view: EditView,
    /// The `git push -o` option that would skip the check that refused this edit.
    pub waiver: Option<PushCheckWaiver>,
}

/// An option of `git push -o` that skips one safety check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum PushCheckWaiver {
    AllowRemovals,
    AbandonUnmanagedServices,
    AllowRolledBackCommit,
    OutsideWindow,
    AllowOutage,
    AllowNoPrimary,
}

impl PushCheckWaiver {
    pub const ALL: [Self; 6] = [
        Self::AllowRemovals,
        Self::AbandonUnmanagedServices,
        Self::AllowRolledBackCommit,
        Self::OutsideWindow,
        Self::AllowOutage,
        Self::AllowNoPrimary,
    ];

    /// The argument of `git push -o`.
    pub fn option_name(self) -> &'static str {
        match self {
            Self::AllowRemovals => "allow-removals",
            Self::AbandonUnmanagedServices => "abandon",
            Self::AllowRolledBackCommit => "allow-held",
            Self::OutsideWindow => "outside-window",
            Self::AllowOutage => "allow-outage",
            Self::AllowNoPrimary => "allow-no-primary",
        }
    }
}
