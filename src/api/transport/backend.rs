//! What the routes and the console need from the daemon, as one small trait for each group of callers.
//!
//! The daemon implements all of them, and so does a fake in the tests. A function asks only for the traits that it
//! uses. Only the router needs the whole [`Backend`].
//!
//! Reads are answered from the state that this node has applied. Writes return when this node has applied the result.
//! Errors are [`ApiError`]; if the outcome is unknown, the code is [`ErrorCode::Unknown`](crate::ErrorCode::Unknown).

use super::access::{AuthError, Caller};
use super::cache::ApiCache;
use super::events::EventStore;
use super::secrets::SecretFileError;
use super::webhook::Webhooks;
use crate::LocalFacts;
use crate::error::ApiError;
use crate::report::status::UnreplicatedLocalState;
use crate::transport::guest_console::OpenConsole;
use crate::types::{
    CheckRequest, CheckView, DiffView, EditRequest, EditView, EventWhyView, FenceCheckRequest, FenceCheckView,
    FenceRequest, FenceView, HistoryView, InstalledProgram, LineCommit, LinkView, LogsView, MembersView,
    NotifyTestView, OutputView, PlanView, ProblemKind, PushRequest, PushView, RekeyRequest, RekeyView, RevertRequest,
    ShimCall, ShimView, ShutdownKind, SignatureView, TextView, TokenRequest, TokenView, VerdictView, WhyView,
};
use axum::body::Bytes;
use hafen_model::{DeviceId, Digest, InstanceId, LogIndex, NodeId, ProxyReports, ResourceId, Revision};
use hafen_net::HeartbeatContacts;
use hafen_state::node_local::DeviceCheckResult;
use hafen_state::port::{Applied, Leadership, ProposeError};
use hafen_state::{Command, State};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;

type BackendResult<T> = Result<T, ApiError>;

/// Everything that the router needs. It is implemented for every type that implements all of its supertraits.
pub trait Backend:
    StatusBackend
    + InspectBackend
    + OperateBackend
    + DeployBackend
    + AuthBackend
    + GuestBackend
    + LocalBackend
    + UpgradeBackend
{
}

impl<B> Backend for B where
    B: StatusBackend
        + InspectBackend
        + OperateBackend
        + DeployBackend
        + AuthBackend
        + GuestBackend
        + LocalBackend
        + UpgradeBackend
{
}

/// This node's view of the cluster, and its access to the log. Every other trait here builds on it.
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
    fn propose(&self, commands: Vec<Command>) -> impl Future<Output = Result<Applied, ProposeError>> + Send;
}

/// Provides what `hafen status` and the overview need beyond the replicated state. No method blocks.
pub trait StatusBackend: WebhookBackend {
    /// The planner's verdict for each instance of the newest state.
    fn verdicts(&self) -> BTreeMap<InstanceId, VerdictView>;
    fn local_facts(&self) -> LocalFacts;
    /// The signature of a revision, if this node has already checked it.
    fn signature(&self, revision: &Revision) -> Option<SignatureView>;
}

/// For the commands that investigate: `hafen why`, `hafen output` and the export of the state.
pub trait InspectBackend: ClusterBackend {
    /// All reasons for the placement of a resource, group or clone, and optionally why it is not on a certain node.
    fn why(
        &self,
        resource: ResourceId,
        why_not_node: Option<NodeId>,
    ) -> impl Future<Output = BackendResult<WhyView>> + Send;
    /// The causes of the events in one log entry.
    fn why_event(&self, index: LogIndex) -> impl Future<Output = BackendResult<EventWhyView>> + Send;
    /// Runs `git blame` for these positions (`file:line:column`) in the target. The result may be incomplete if that
    /// takes too long.
    fn blame_lines(&self, locations: BTreeSet<String>) -> impl Future<Output = Vec<LineCommit>> + Send;
    /// The last output of the instance's agent on a node. If `node` is None, the local node is meant, unless the
    /// instance has failed on another node and was only probed here.
    fn output(
        &self,
        instance: InstanceId,
        node: Option<NodeId>,
    ) -> impl Future<Output = BackendResult<OutputView>> + Send;
    /// The last lines of a service's logs. If `node` is None, they come from the nodes on which it runs or last ran.
    fn logs(
        &self,
        name: InstanceId,
        node: Option<NodeId>,
        line_count: u16,
    ) -> impl Future<Output = BackendResult<LogsView>> + Send;
    /// The replicated state without secrets, as a State document for `hafen plan --state` and bug reports.
    fn export(&self) -> impl Future<Output = BackendResult<Vec<u8>>> + Send;
}

/// For an operator's commands, such as `hafen drain` and `hafen fence`.
pub trait OperateBackend: StatusBackend {
    /// Lets this node of a pair continue alone, on an operator's word that its peer is off.
    fn continue_alone(&self, by: String, reason: String) -> impl Future<Output = BackendResult<()>> + Send;
    /// Predicts the effects of these commands.
    fn predict(&self, commands: Vec<Command>) -> impl Future<Output = BackendResult<PlanView>> + Send;
    /// Carries out a request of `hafen fence`. If it starts an attempt, this returns without waiting for the result.
    fn fence(&self, request: FenceRequest, caller: Caller) -> impl Future<Output = BackendResult<FenceView>> + Send;
    /// Queries the fencing devices of the other nodes from this node, and waits for their answers.
    fn fence_check(&self, request: FenceCheckRequest) -> impl Future<Output = BackendResult<FenceCheckView>> + Send;
    /// Sends a test message from every node to every receiver.
    fn test_notifications(&self) -> impl Future<Output = BackendResult<NotifyTestView>> + Send;
}

/// For git's hooks, `hafen plan` and the console's editor: everything that needs the repository.
pub trait DeployBackend: ClusterBackend {
    /// Validates manifests and plans them against the newest state.
    fn check(&self, request: CheckRequest) -> impl Future<Output = BackendResult<CheckView>> + Send;
    /// Compares manifests with the target.
    fn diff(&self, request: CheckRequest) -> impl Future<Output = BackendResult<DiffView>> + Send;
    /// Like `check`, for a revision that is being pushed. `refusal` in the answer says why a push would be refused.
    fn check_push(&self, request: PushRequest) -> impl Future<Output = BackendResult<CheckView>> + Send;
    /// Makes a revision of the local repository the target.
    fn push(&self, request: PushRequest, caller: Caller) -> impl Future<Output = BackendResult<PushView>> + Send;
    /// Reads a text file of a revision.
    fn read_file(&self, revision: Revision, path: String) -> impl Future<Output = BackendResult<TextView>> + Send;
    /// Creates a git commit with one changed file, and checks it like a push. If the request has the id of a plan, the
    /// commit is also applied or proposed.
    fn edit(&self, request: EditRequest, caller: Caller) -> impl Future<Output = BackendResult<EditOutcome>> + Send;
    /// Like `edit`, for a commit that reverts the commits that were rolled back.
    fn revert(&self, request: RevertRequest, caller: Caller)
    -> impl Future<Output = BackendResult<EditOutcome>> + Send;
    /// The target and the commits before it, newest first. At most `limit` commits.
    fn history(&self, limit: usize) -> impl Future<Output = BackendResult<HistoryView>> + Send;
}

/// For the access check, `hafen token`, `hafen login` and `hafen join`.
pub trait AuthBackend: ClusterBackend {
    fn create_token(
        &self,
        request: TokenRequest,
        caller: Caller,
    ) -> impl Future<Output = BackendResult<TokenView>> + Send;
    /// The caller to whom this bearer token belongs.
    fn authenticate_bearer(&self, token: &str) -> impl Future<Output = Result<Caller, AuthError>> + Send;
    /// Handles the request of a new machine to join the cluster. The `net` crate defines the encoding of request and
    /// response.
    fn join(&self, request: Vec<u8>) -> impl Future<Output = BackendResult<Vec<u8>>> + Send;
    /// The certificate of the cluster's CA, in PEM format.
    fn ca_certificate(&self) -> String;
    /// The first address of this node and the digest of its certificate, for a login link.
    fn address_and_fingerprint(&self) -> BackendResult<(SocketAddr, Digest)>;
}

/// Handles webhooks from a git server such as GitHub, GitLab or Gitea.
pub trait WebhookBackend: ClusterBackend {
    /// Handles a webhook that says that the git repository at `source.url` may have new commits. The sender of the
    /// webhook may be unauthenticated.
    fn notify_git_source_changed(&self);
    /// The rate limiter for webhooks, and the counts of accepted and refused ones.
    fn webhooks(&self) -> &Webhooks;
    /// The secret with which webhooks must be signed. None: they need no signature.
    fn webhook_secret(&self) -> impl Future<Output = Result<Option<Vec<u8>>, SecretFileError>> + Send;
}

/// For `hafen vm console` and the guest pages of the web console.
pub trait GuestBackend: ClusterBackend {
    /// Opens the screen or the serial line of a guest, on whichever node it runs.
    fn open_console(
        &self,
        guest: ResourceId,
        kind: GuestConsoleKind,
        caller: Caller,
    ) -> impl Future<Output = BackendResult<OpenConsole>> + Send;
    /// Sends input to the open console with this id.
    fn send_keys(&self, console: String, keys: Bytes) -> impl Future<Output = BackendResult<()>> + Send;
}

/// For processes on this machine: resource agents and the service manager.
pub trait LocalBackend: ClusterBackend {
    /// Emulates a Pacemaker tool, such as `crm_attribute`, that a resource agent has called. An unknown tool or
    /// argument results in a non-zero exit code, not in an error.
    fn shim(&self, call: ShimCall) -> impl Future<Output = BackendResult<ShimView>> + Send;
    /// The nodes that have joined, with their addresses and public keys.
    fn members(&self) -> BackendResult<MembersView>;
    /// Encrypts the data keys of secrets for the members.
    fn rekey(&self, request: RekeyRequest) -> impl Future<Output = BackendResult<RekeyView>> + Send;
    /// Begins to drain and stop this daemon. Returns at once.
    fn shutdown(&self, kind: ShutdownKind) -> impl Future<Output = BackendResult<()>> + Send;
}

/// For `hafen upgrade`.
pub trait UpgradeBackend: ClusterBackend {
    /// Asks a node which program it has on its disk.
    fn installed_program(&self, node: &NodeId) -> impl Future<Output = InstalledProgram> + Send;
    /// Makes the daemon of a node exit, so that systemd starts the installed program. Its services keep running.
    fn restart_into_installed_program(&self, node: &NodeId) -> impl Future<Output = BackendResult<()>> + Send;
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PushCheckWaiver {
    AllowRemovals,
    AbandonUnmanagedServices,
    AllowRolledBackCommit,
    OutsideWindow,
}

impl PushCheckWaiver {
    pub const ALL: [Self; 4] =
        [Self::AllowRemovals, Self::AbandonUnmanagedServices, Self::AllowRolledBackCommit, Self::OutsideWindow];

    /// The argument of `git push -o`.
    pub fn option_name(self) -> &'static str {
        match self {
            Self::AllowRemovals => "allow-removals",
            Self::AbandonUnmanagedServices => "abandon",
            Self::AllowRolledBackCommit => "allow-held",
            Self::OutsideWindow => "outside-window",
        }
    }
}
