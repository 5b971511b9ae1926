//! The daemon's functions that the routes use, as one trait. The daemon implements it, and tests have a small
//! replacement.
//!
//! Reads are answered from the state that this node has applied. Writes return when this node has applied the result.
//! Errors are [`ApiError`]; if the outcome is unknown, the code is [`ErrorCode::Unknown`](crate::ErrorCode::Unknown).

use super::access::Caller;
use super::cache::ApiCache;
use super::events::EventStore;
use super::webhook::Webhooks;
use crate::error::ApiError;
use crate::report::guests::OpenConsole;
use crate::report::status::LocalKnowledge;
use crate::types::{
    CheckRequest, CheckView, DiffView, EditRequest, EditView, EventWhyView, FenceCheckRequest, FenceCheckView,
    FenceRequest, FenceView, HistoryView, LineCommit, LinkView, OutputView, PlanView, PushRequest, PushView, ShimCall,
    ShimView, ShutdownKind, SignatureView, TextView, TokenRequest, TokenView, VerdictView, WhyView,
};
use axum::body::Bytes;
use hafen_model::{DeviceId, Digest, InstanceId, LogIndex, NodeId, ResourceId, Revision};
use hafen_net::HeartbeatContacts;
use hafen_state::node_local::DeviceCheckResult;
use hafen_state::port::{Applied, Leadership, ProposeError};
use hafen_state::{Command, State};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;

type BackendResult<T> = Result<T, ApiError>;

/// The daemon, as the API sees it.
pub trait Backend: Send + Sync + 'static {
    /// The name of this node.
    fn node(&self) -> NodeId;
    /// The newest applied state.
    fn state(&self) -> Arc<State>;
    fn leadership(&self) -> Leadership;
    /// Every link to every other node, as this node measures it.
    fn links(&self) -> Vec<LinkView>;
    /// When this node and the others last heard each node.
    fn contacts(&self) -> HeartbeatContacts;
    /// This node's clock, in ms since 1970.
    fn wall_ms(&self) -> u64;
    /// The present agreed time. Tokens and sessions end by it.
    fn agreed_ms(&self) -> u64;
    fn cache(&self) -> &ApiCache;
    /// The first address of this node, and the digest of its certificate.
    fn address_and_fingerprint(&self) -> BackendResult<(std::net::SocketAddr, Digest)>;
    /// The planner's verdict for each instance of the newest state.
    fn verdicts(&self) -> BTreeMap<InstanceId, VerdictView>;
    /// Conditions that degrade the cluster and are not in the state, such as untested fencing levels or an unreadable
    /// source.
    fn conditions(&self) -> Vec<String>;
    /// The results of this node's last checks of fencing devices.
    fn device_checks(&self) -> Arc<BTreeMap<DeviceId, DeviceCheckResult>>;
    /// What this node knows while the log tells it nothing.
    fn local_knowledge(&self) -> LocalKnowledge;
    fn events(&self) -> &EventStore;

    /// Commits commands as one log entry.
    fn propose(&self, commands: Vec<Command>) -> impl Future<Output = Result<Applied, ProposeError>> + Send;
    /// Predicts the effects of these commands.
    fn predict(&self, commands: Vec<Command>) -> impl Future<Output = BackendResult<PlanView>> + Send;
    /// Validates manifests and plans them against the newest state.
    fn check(&self, request: CheckRequest) -> impl Future<Output = BackendResult<CheckView>> + Send;
    /// Compares manifests with the target.
    fn diff(&self, request: CheckRequest) -> impl Future<Output = BackendResult<DiffView>> + Send;
    /// Like `check`, for a revision that is being pushed. `refusal` in the answer says why a push would be refused.
    fn check_push(&self, request: PushRequest) -> impl Future<Output = BackendResult<CheckView>> + Send;
    /// Makes a revision of the local repository the target.
    fn push(&self, request: PushRequest, caller: Caller) -> impl Future<Output = BackendResult<PushView>> + Send;
    fn read_file(&self, revision: Revision, path: String) -> impl Future<Output = BackendResult<TextView>> + Send;
    /// The commits that last changed these `file:line:column` of the target, as far as they are found in time.
    fn blame_lines(&self, locations: BTreeSet<String>) -> impl Future<Output = Vec<LineCommit>> + Send;
    /// Commits a changed file, and checks that like a push. With the id of a plan it also delivers the commit.
    fn edit(&self, request: EditRequest, caller: Caller) -> impl Future<Output = BackendResult<EditView>> + Send;
    /// The signature of a revision, if this node has already checked it. Never waits.
    fn signature(&self, revision: &Revision) -> Option<SignatureView>;
    /// The target and the commits before it, newest first. At most `limit` commits.
    fn history(&self, limit: usize) -> impl Future<Output = BackendResult<HistoryView>> + Send;
    /// All reasons for the place of a resource, group or clone. With `not`, also why it is not on that node.
    fn why(
        &self,
        resource: ResourceId,
        not_on_node: Option<NodeId>,
    ) -> impl Future<Output = BackendResult<WhyView>> + Send;
    /// The causes of the events in one log entry.
    fn why_event(&self, index: LogIndex) -> impl Future<Output = BackendResult<EventWhyView>> + Send;
    /// The agreed state without secrets, as a State document for `hafen plan --state` and bug reports.
    fn export(&self) -> impl Future<Output = BackendResult<Vec<u8>>> + Send;
    /// Starts to fence or to test a node, and returns the attempt without waiting for its end. Or records trust in a
    /// fencing level.
    fn fence(&self, request: FenceRequest, caller: Caller) -> impl Future<Output = BackendResult<FenceView>> + Send;
    /// Has this node ask the fencing devices of the others, and waits for their answers.
    fn fence_check(&self, request: FenceCheckRequest) -> impl Future<Output = BackendResult<FenceCheckView>> + Send;
    fn create_token(
        &self,
        request: TokenRequest,
        caller: Caller,
    ) -> impl Future<Output = BackendResult<TokenView>> + Send;
    /// The caller to whom this bearer token belongs, or why the token is not valid.
    fn authenticate_bearer(&self, token: &str) -> impl Future<Output = Result<Caller, String>> + Send;
    /// Answers a join request. Request and answer are encoded by `net`.
    fn join(&self, request: Vec<u8>) -> impl Future<Output = BackendResult<Vec<u8>>> + Send;
    /// Handles a hint that `source.url` has new commits. The sender may be unknown.
    fn source_changed(&self);
    /// Limits and counts the webhooks.
    fn webhooks(&self) -> &Webhooks;
    /// The secret with which webhooks must be signed. None: they need no signature. Fails if the secret cannot be read
    /// now.
    fn webhook_secret(&self) -> impl Future<Output = Result<Option<Vec<u8>>, String>> + Send;
    /// Answers a call of one of Pacemaker's tools by an agent. Unknown tools and arguments get an exit code, as the
    /// real tool would give.
    fn shim(&self, call: ShimCall) -> impl Future<Output = BackendResult<ShimView>> + Send;
    /// The last output of the instance's agent on a node. None: on this one.
    fn output(
        &self,
        instance: InstanceId,
        node: Option<NodeId>,
    ) -> impl Future<Output = BackendResult<OutputView>> + Send;
    /// Begins to drain and stop this daemon. Returns at once.
    fn shutdown(&self, kind: ShutdownKind) -> impl Future<Output = BackendResult<()>> + Send;
    /// Opens the screen or the serial line of a guest, on whichever node it runs.
    fn open_console(
        &self,
        guest: ResourceId,
        is_graphical: bool,
        caller: Caller,
    ) -> impl Future<Output = BackendResult<OpenConsole>> + Send;
    fn send_keys(&self, console: String, keys: Bytes) -> impl Future<Output = BackendResult<()>> + Send;
}
