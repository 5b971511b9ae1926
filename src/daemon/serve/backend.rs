//! Implements [`Backend`] with the log, the core's published results and the git repository. It serves people, git's
//! hooks and agents.

use super::{outputs, shims};
use crate::deploy::push;
use crate::membership::admit::MachineAdmission;
use crate::shared::{Daemon, lock};
use crate::{DaemonError, secrets};
use axum::Router;
use hafen_api::operate::{self, fence_check, fencing};
use hafen_api::report::guests::OpenConsole;
use hafen_api::report::planned::predict;
use hafen_api::report::verdicts;
use hafen_api::transport::cache::ApiCache;
use hafen_api::transport::events::EventStore;
use hafen_api::transport::socket;
use hafen_api::types::{
    CheckRequest, CheckView, DiffView, EditRequest, EditView, EventWhyView, FenceCheckRequest, FenceCheckView,
    FenceRequest, FenceView, HistoryView, LineCommit, LinkView, OutputView, PlanView, PushRequest, PushView, ShimCall,
    ShimView, ShutdownKind, SignatureView, TextView, TokenRequest, TokenRoleName, TokenView, VerdictView, WhyView,
};
use hafen_api::{Access, ApiError, ApiListener, Backend, Caller, ErrorCode, LocalKnowledge, Webhooks, router};
use hafen_manifest::{SourceFile, SourceTree};
use hafen_model::{DeviceId, Digest, InstanceId, LogIndex, NodeId, ResourceId, Revision};
use hafen_net::{self as net, JoinGrant, JoinRequest, JoinToken, TokenRole, token};
use hafen_reconcile as reconcile;
use hafen_source::receive::PushOptions;
use hafen_state::port::{Applied, Leadership, Log, ProposeError};
use hafen_state::{Command, State, StateDocument, StoredToken, StoredTokenRole};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The longest validity of a token: 30 days.
const MAX_TOKEN_TTL_MS: u64 = 30 * 24 * 3_600_000;

/// How long to wait for the fencing devices. The client waits a little longer.
const FENCE_CHECK_TIMEOUT: Duration = Duration::from_secs(50);

type DaemonBackendResult<T> = Result<T, ApiError>;

/// The routes on the cluster's port that need a token or a session.
pub(crate) fn remote_routes(daemon: Arc<Daemon>) -> Router {
    router(Arc::clone(&daemon), ApiListener::Network).merge(hafen_console::router(daemon))
}

/// Opens the local socket and serves it in the background.
pub(crate) async fn serve_socket(
    daemon: Arc<Daemon>,
    path: &Path,
    shutdown: CancellationToken,
) -> Result<(), DaemonError> {
    let data_dir = path.parent().unwrap_or(Path::new("."));
    let listener = socket::bind(data_dir).map_err(DaemonError::file(path))?;
    tokio::spawn(async move {
        if let Err(error) = socket::serve(listener, daemon, async move { shutdown.cancelled().await }).await {
            tracing::error!(%error, "the local socket failed");
        }
    });
    Ok(())
}

impl Backend for Daemon {
    fn node(&self) -> NodeId {
        self.node_config().name.clone()
    }

    fn state(&self) -> Arc<State> {
        self.log().state()
    }

    fn leadership(&self) -> Leadership {
        let mut leadership = self.log().leadership();
        // Raft alone would still name a leader that it can no longer hear, or this node itself after all others stopped
        // following it.
        if self.is_isolated() || self.parts.core_status.borrow().is_leaderless {
            leadership.leader = None;
        }
        leadership
    }

    fn links(&self) -> Vec<LinkView> {
        let contacts = self.parts.heartbeats.contacts();
        let mut links = Vec::new();
        for (node, address) in self.peers().addresses() {
            let Some(contact) = contacts.peers.get(&node) else { continue };
            for (number, (link, address)) in contact.links.iter().zip(&address.addresses).enumerate() {
                let age_ms = link.last_heard.map(|heard_at| contacts.as_of.saturating_sub(heard_at).as_millis() as u64);
                links.push(LinkView {
                    node: node.to_string(),
                    link: number as u32,
                    address: address.to_string(),
                    up: link.state == net::LinkState::Up,
                    last_heard_ms: age_ms,
                });
            }
        }
        links
    }

    fn contacts(&self) -> net::HeartbeatContacts {
        self.parts.heartbeats.contacts()
    }

    fn wall_ms(&self) -> u64 {
        net::clock::wall_ms()
    }

    fn verdicts(&self) -> BTreeMap<InstanceId, VerdictView> {
        let state = self.log().state();
        let Some(spec) = state.spec() else { return BTreeMap::new() };
        verdicts::verdict_views(spec, &state, &self.parts.core_status.borrow().graph)
    }

    fn conditions(&self) -> Vec<String> {
        let mut conditions: Vec<String> = lock(&self.conditions).values().cloned().collect();
        let now_ms = {
            let core_status = self.parts.core_status.borrow();
            conditions.extend(core_status.problems.iter().cloned());
            conditions
                .extend(core_status.lagging_nodes.iter().map(|lag| lag.status_message(net::clock::time_since_boot())));
            conditions.extend(core_status.clock_warnings.iter().cloned());
            let (agreed_ms, seen_at) = core_status.agreed_time;
            hafen_api::operate::advance_agreed_time(agreed_ms, net::clock::time_since_boot().saturating_sub(seen_at))
        };
        conditions.extend(verdicts::degrading_conditions(&self.log().state(), now_ms));
        conditions.extend(self.parts.outputs.warnings());
        conditions
    }

    fn device_checks(&self) -> Arc<BTreeMap<DeviceId, reconcile::DeviceCheckResult>> {
        self.parts.core_status.borrow().device_checks.clone()
    }

    fn local_knowledge(&self) -> LocalKnowledge {
        let core_status = self.parts.core_status.borrow();
        let silent_ms = core_status
            .log_silent_since
            .map(|since| net::clock::time_since_boot().saturating_sub(since).as_millis() as u64);
        LocalKnowledge {
            log_silent_since_ms: silent_ms.map(|elapsed_ms| self.wall_ms().saturating_sub(elapsed_ms)),
            uncommitted: core_status.uncommitted.clone(),
        }
    }

    fn events(&self) -> &EventStore {
        &self.event_store
    }

    async fn propose(&self, commands: Vec<Command>) -> Result<Applied, ProposeError> {
        let commands = operate::convert_to_agreed_time(commands, self.agreed_ms(), self.wall_ms());
        self.log().propose(commands).await
    }

    async fn predict(&self, commands: Vec<Command>) -> DaemonBackendResult<PlanView> {
        let commands = operate::convert_to_agreed_time(commands, self.agreed_ms(), self.wall_ms());
        Ok(predict(&self.log().state(), commands, self.wall_ms())?)
    }

    async fn check(&self, request: CheckRequest) -> DaemonBackendResult<CheckView> {
        let files = request.files.into_iter().map(|file| SourceFile { path: file.path, bytes: file.text.into_bytes() });
        let tree = SourceTree { files: files.collect(), ..SourceTree::default() };
        Ok(push::check_tree(self, tree, &PushOptions::default()).await.check)
    }

    async fn diff(&self, request: CheckRequest) -> DaemonBackendResult<DiffView> {
        let files = request.files.into_iter().map(|file| SourceFile { path: file.path, bytes: file.text.into_bytes() });
        let diff = crate::deploy::compare::diff_with_target(self, &files.collect::<Vec<_>>()).await;
        diff.map_err(|error| ApiError::new(ErrorCode::Internal, format!("the target cannot be read: {error}")))
    }

    async fn check_push(&self, request: PushRequest) -> DaemonBackendResult<CheckView> {
        push::check_revision(self, &request).await.map(|(checked, _, _)| checked.check)
    }

    async fn push(&self, request: PushRequest, caller: Caller) -> DaemonBackendResult<PushView> {
        let revision = hafen_model::Revision::from(request.revision.as_str());
        let view = push::push_revision(self, request, caller).await?;
        if view.answer == hafen_api::types::PushAnswer::Accepted {
            // Move `main` at once, so that the pusher's git shows the new tip. `sync` would do the same a little later.
            let repo = self.repo().clone();
            let result = tokio::task::spawn_blocking(move || repo.set_main(&revision)).await;
            if let Ok(Err(error)) = result {
                tracing::warn!(%error, "main could not be moved yet");
            }
        }
        Ok(view)
    }

    async fn why(&self, resource: ResourceId, not_on_node: Option<NodeId>) -> DaemonBackendResult<WhyView> {
        super::why::why(self, resource, not_on_node).await
    }

    fn signature(&self, revision: &Revision) -> Option<SignatureView> {
        lock(&self.signatures).get(revision)
    }

    async fn history(&self, limit: usize) -> DaemonBackendResult<HistoryView> {
        crate::deploy::history::commit_history(self, limit).await
    }

    async fn why_event(&self, index: LogIndex) -> DaemonBackendResult<EventWhyView> {
        super::why::why_event(self, index).await
    }

    async fn export(&self) -> DaemonBackendResult<Vec<u8>> {
        let internal_error = |message: String| ApiError::new(ErrorCode::Internal, message);
        let state = self.log().state();
        let target = crate::deploy::compare::target_listing(self, &state).await;
        let target = target.map_err(|error| internal_error(format!("the target cannot be read: {error}")))?;
        let documents = target.map(|(_, documents)| documents).unwrap_or_default();
        let document = StateDocument::export(&state, &documents).map_err(|error| internal_error(error.to_string()))?;
        Ok(document.to_json().into_bytes())
    }

    async fn fence(&self, request: FenceRequest, caller: Caller) -> DaemonBackendResult<FenceView> {
        let prepared = fencing::prepare(&self.log().state(), &request, &caller.name)?;
        if !prepared.commands.is_empty() {
            self.commit(prepared.commands).await?;
        }
        let (api_version, kind) = Default::default();
        Ok(FenceView { api_version, kind, attempt: prepared.attempt, summary: prepared.summary })
    }

    async fn fence_check(&self, request: FenceCheckRequest) -> DaemonBackendResult<FenceCheckView> {
        let (this_node, since_ms) = (self.node_config().name.clone(), self.wall_ms());
        let collect = |answers: &reconcile::DeviceAnswers| {
            fence_check::collect_answers(&self.log().state(), &this_node, &request, answers, since_ms)
        };
        collect(&reconcile::DeviceAnswers::new())?;
        let node = request.node.as_deref().map(NodeId::new);
        let _ = self.parts.events.send(reconcile::Event::CheckDevicesNow { node });
        let mut core_status = self.parts.core_status.clone();
        let all_answered =
            core_status.wait_for(|status| collect(&status.device_answers).is_ok_and(|progress| !progress.is_pending));
        // What has not answered in time stays unknown.
        let _ = tokio::time::timeout(FENCE_CHECK_TIMEOUT, all_answered).await;
        let answers = self.parts.core_status.borrow().device_answers.clone();
        let devices = collect(&answers)?.devices;
        Ok(FenceCheckView {
            api_version: Default::default(),
            kind: Default::default(),
            node: this_node.to_string(),
            devices,
        })
    }

    async fn create_token(&self, request: TokenRequest, caller: Caller) -> DaemonBackendResult<TokenView> {
        let internal_error = |error: net::NetError| ApiError::new(ErrorCode::Internal, error.to_string());
        let (role, stored_role) = match request.role {
            TokenRoleName::Node => (TokenRole::Node, StoredTokenRole::Node),
            TokenRoleName::Viewer => (TokenRole::Viewer, StoredTokenRole::Viewer),
            TokenRoleName::Operator => (TokenRole::Operator, StoredTokenRole::Operator),
        };
        let ttl_ms = request.ttl_ms.min(MAX_TOKEN_TTL_MS);
        let expires_ms = self.agreed_ms().saturating_add(ttl_ms);
        let state = self.log().state();
        let this_node = &self.node_config().name;
        let mut members =
            crate::membership::members::peer_addresses(&state, &NodeId::default(), &self.node_config().renumbered);
        let own_address = members.remove(this_node).unwrap_or_else(|| self.own_address());
        let members = std::iter::once(own_address).chain(members.into_values());
        let addresses = members.flat_map(|peer| {
            peer.link_addresses().into_iter().map(move |(_, address)| SocketAddr::new(address, peer.port))
        });
        let addresses = addresses.collect();
        let fingerprint = self.parts.identity.ca_fingerprint().map_err(internal_error)?;
        let (token, record) = token::create(addresses, fingerprint, role, expires_ms).map_err(internal_error)?;
        let text = token.to_text().map_err(internal_error)?;
        let token = StoredToken {
            secret_hash: record.secret_hash,
            role: stored_role,
            expires_ms,
            by: caller.name.clone(),
            used_by: None,
        };
        self.commit(vec![Command::PutToken { id: record.id.0, token }]).await?;
        Ok(TokenView {
            api_version: Default::default(),
            kind: Default::default(),
            token: text,
            role: request.role,
            // People read this time by their own clocks, so use the wall clock here.
            expires_ms: self.wall_ms().saturating_add(ttl_ms),
        })
    }

    async fn authenticate_bearer(&self, text: &str) -> Result<Caller, String> {
        let token: JoinToken = text.parse().map_err(|_| "the token is not one of hafen".to_owned())?;
        let unknown_token = || token::TokenError::Unknown.to_string();
        let state = self.log().state();
        let record = state.tokens.get(&token.id.0).ok_or_else(unknown_token)?;
        let (role, access) = match record.role {
            StoredTokenRole::Node => (TokenRole::Node, None),
            StoredTokenRole::Viewer => (TokenRole::Viewer, Some(Access::Viewer)),
            StoredTokenRole::Operator => (TokenRole::Operator, Some(Access::Operator)),
        };
        let token_record = to_token_record(token.id, record, role);
        token::check(Some(&token_record), &token.secret, role, self.agreed_ms()).map_err(|error| error.to_string())?;
        let access = access.ok_or("this token lets a machine join, and nothing else")?;
        Ok(Caller { name: format!("token of {}", record.by), access })
    }

    async fn join(&self, request: Vec<u8>) -> DaemonBackendResult<Vec<u8>> {
        let request: JoinRequest = serde_json::from_slice(&request)
            .map_err(|error| ApiError::new(ErrorCode::Usage, format!("not a join request: {error}")))?;
        let state = self.log().state();
        let record = state.tokens.get(&request.token.0);
        let token_record = record.map(|record| {
            let role = match record.role {
                StoredTokenRole::Node => TokenRole::Node,
                StoredTokenRole::Viewer => TokenRole::Viewer,
                StoredTokenRole::Operator => TokenRole::Operator,
            };
            let may_reuse = crate::membership::members::may_reuse_token(&state, record, &request.name);
            token::TokenRecord {
                used: record.used_by.is_some() && !may_reuse,
                ..to_token_record(request.token, record, role)
            }
        });
        token::check(token_record.as_ref(), &request.secret, TokenRole::Node, self.agreed_ms())
            .map_err(|error| ApiError::new(ErrorCode::Forbidden, error.to_string()))?;
        let certificate = self
            .parts
            .identity
            .sign_csr(&request.csr, &request.name, self.wall_ms())
            .map_err(|error| ApiError::new(ErrorCode::Refused, error.to_string()))?;
        let MachineAdmission { machine_number: machine, predecessor_note } =
            crate::membership::admit::admit(self, &request).await?;
        let state = self.log().state();
        let mut peers =
            crate::membership::members::peer_addresses(&state, &request.name, &self.node_config().renumbered);
        peers.entry(self.node_config().name.clone()).or_insert_with(|| self.own_address());
        let identity = &self.parts.identity;
        let grant = JoinGrant {
            cluster_id: identity.cluster_id.clone(),
            cluster_name: identity.cluster_name.clone(),
            ca_certificate_pem: identity.ca_certificate_pem.clone(),
            ca_key_pem: identity.ca_key_pem().map(str::to_owned),
            certificate_pem: certificate,
            heartbeat_key: identity.heartbeat_key,
            generation: self.log().identity().generation,
            machine,
            predecessor_note,
            peers,
        };
        serde_json::to_vec(&grant).map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))
    }

    fn source_changed(&self) {
        self.request_fetch();
    }

    fn webhooks(&self) -> &Webhooks {
        &self.webhooks
    }

    async fn webhook_secret(&self) -> Result<Option<Vec<u8>>, String> {
        let state = self.log().state();
        let source = state.spec().and_then(|spec| spec.cluster.source.as_ref());
        let Some(secret) = source.and_then(|source| source.webhook.as_ref()) else { return Ok(None) };
        let file = secret.file.clone();
        let result = tokio::task::spawn_blocking(move || secrets::read_secret(&file)).await;
        result.map_err(|error| error.to_string())?.map(|text| Some(text.into_bytes()))
    }

    async fn shim(&self, call: ShimCall) -> DaemonBackendResult<ShimView> {
        Ok(shims::handle_shim_call(self, call).await)
    }

    async fn open_console(
        &self,
        guest: ResourceId,
        is_graphical: bool,
        caller: Caller,
    ) -> DaemonBackendResult<OpenConsole> {
        super::consoles::open_console(self, guest, is_graphical, caller).await
    }

    async fn send_keys(&self, console: String, keys: axum::body::Bytes) -> DaemonBackendResult<()> {
        super::consoles::send_keys(self, &console, keys).await
    }

    async fn output(&self, instance: InstanceId, node: Option<NodeId>) -> DaemonBackendResult<OutputView> {
        match node.filter(|node| *node != self.node_config().name) {
            Some(node) => outputs::remote_output(self, &instance, &node).await,
            None => outputs::local_output(self, instance),
        }
    }

    fn agreed_ms(&self) -> u64 {
        Daemon::agreed_ms(self)
    }

    fn cache(&self) -> &ApiCache {
        &self.api_cache
    }

    fn address_and_fingerprint(&self) -> DaemonBackendResult<(SocketAddr, Digest)> {
        let mut members = crate::membership::members::peer_addresses(
            &self.log().state(),
            &NodeId::default(),
            &self.node_config().renumbered,
        );
        let own_address = members.remove(&self.node_config().name).unwrap_or_else(|| self.own_address());
        let address = own_address
            .addresses
            .first()
            .ok_or_else(|| ApiError::new(ErrorCode::Refused, "this node listens on no address"))?;
        Ok((
            SocketAddr::new(*address, own_address.port),
            self.parts.identity.fingerprint().map_err(ApiError::internal)?,
        ))
    }

    async fn read_file(&self, revision: Revision, path: String) -> DaemonBackendResult<TextView> {
        crate::deploy::edit::read_file(self, revision, path).await
    }

    async fn blame_lines(&self, locations: BTreeSet<String>) -> Vec<LineCommit> {
        super::why::blame_lines(self, locations).await
    }

    async fn edit(&self, request: EditRequest, caller: Caller) -> DaemonBackendResult<EditView> {
        crate::deploy::edit::apply_edit(self, request, caller).await
    }

    async fn shutdown(&self, kind: ShutdownKind) -> DaemonBackendResult<()> {
        match kind {
            ShutdownKind::Stop => {}
            ShutdownKind::Leave => {
                let state = self.log().state();
                let is_listed = state.nodes.get(&self.node_config().name).is_some_and(|node| node.listed);
                if is_listed {
                    let message = format!("git still has a Node document for {}", self.node_config().name);
                    return Err(ApiError::new(ErrorCode::Unsafe, message).hint("remove the document first, and push"));
                }
                self.leaves_permanently.store(true, Ordering::SeqCst);
            }
        }
        let result = self.parts.events.send(reconcile::Event::Stop);
        result.map_err(|_| ApiError::new(ErrorCode::Internal, "the daemon is ending already"))
    }
}

fn to_token_record(id: token::TokenId, record: &StoredToken, role: TokenRole) -> token::TokenRecord {
    token::TokenRecord { id, secret_hash: record.secret_hash, role, expires_ms: record.expires_ms, used: false }
}
