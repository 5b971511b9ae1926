//! Implements [`Backend`] with the log, the core's published results and the git repository. It serves people, git's
//! hooks and agents.

use super::{outputs, shims};
use crate::deploy::push;
use crate::membership::admit::Place;
use crate::shared::{Daemon, lock};
use crate::{DaemonError, secrets};
use axum::Router;
use hafen_api::operate::{self, fence_check, fencing};
use hafen_api::report::guests::OpenConsole;
use hafen_api::report::planned::predict;
use hafen_api::report::words;
use hafen_api::transport::socket;
use hafen_api::types::{
    CheckRequest, CheckView, DiffView, EditRequest, EditView, EventWhyView, FenceCheckRequest, FenceCheckView,
    FenceRequest, FenceView, HistoryView, LineCommit, LinkView, OutputView, PlanView, PushRequest, PushView, ShimCall,
    ShimView, ShutdownKind, SignatureView, TextView, TokenRequest, TokenRoleName, TokenView, VerdictView, WhyView,
};
use hafen_api::{Access, Alone, ApiError, Backend, Caller, Door, ErrorCode, Webhooks, router};
use hafen_manifest::{SourceFile, Tree};
use hafen_model::{DeviceId, Digest, InstanceId, LogIndex, NodeId, ResourceId, Revision};
use hafen_net::{self as net, JoinGrant, JoinRequest, JoinToken, TokenRole, token};
use hafen_reconcile as reconcile;
use hafen_source::receive::PushOptions;
use hafen_state::port::{Applied, Leadership, Log, ProposeError};
use hafen_state::{Command, Event, State, StateDocument, Token, TokenFor};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The longest validity of a token: 30 days.
const LONGEST_TTL_MS: u64 = 30 * 24 * 3_600_000;

/// How long to wait for the fencing devices. The client waits a little longer.
const LONGEST_CHECK: Duration = Duration::from_secs(50);

type Answer<T> = Result<T, ApiError>;

/// The routes on the cluster's port that need a token or a session.
pub(crate) fn remote_routes(daemon: Arc<Daemon>) -> Router {
    router(Arc::clone(&daemon), Door::Network).merge(hafen_console::router(daemon))
}

/// Opens the local socket and serves it in the background.
pub(crate) async fn serve_socket(daemon: Arc<Daemon>, path: &Path, end: CancellationToken) -> Result<(), DaemonError> {
    let data_dir = path.parent().unwrap_or(Path::new("."));
    let listener = socket::bind(data_dir).map_err(DaemonError::file(path))?;
    tokio::spawn(async move {
        if let Err(error) = socket::serve(listener, daemon, async move { end.cancelled().await }).await {
            tracing::error!(%error, "the local socket failed");
        }
    });
    Ok(())
}

impl Backend for Daemon {
    fn node(&self) -> NodeId {
        self.facts().name.clone()
    }

    fn state(&self) -> Arc<State> {
        self.log().state()
    }

    fn leadership(&self) -> Leadership {
        let mut known = self.log().leadership();
        // Raft alone would still name a leader that it can no longer hear, or this node itself after all others stopped
        // following it.
        if self.is_isolated() || self.parts.insight.borrow().unled {
            known.leader = None;
        }
        known
    }

    fn links(&self) -> Vec<LinkView> {
        let contacts = self.parts.heartbeats.contacts();
        let mut links = Vec::new();
        for (node, address) in self.peers().known() {
            let Some(contact) = contacts.peers.get(&node) else { continue };
            for (number, (link, address)) in contact.links.iter().zip(&address.addresses).enumerate() {
                let age = link.last_heard.map(|at| contacts.as_of.saturating_sub(at).as_millis() as u64);
                links.push(LinkView {
                    node: node.to_string(),
                    link: number as u32,
                    address: address.to_string(),
                    up: link.state == net::LinkState::Up,
                    last_heard_ms: age,
                });
            }
        }
        links
    }

    fn contacts(&self) -> net::Contacts {
        self.parts.heartbeats.contacts()
    }

    fn wall_ms(&self) -> u64 {
        net::clock::wall_ms()
    }

    fn verdicts(&self) -> BTreeMap<InstanceId, VerdictView> {
        let state = self.log().state();
        let Some(spec) = state.spec() else { return BTreeMap::new() };
        words::verdicts(spec, &state, &self.parts.insight.borrow().graph)
    }

    fn conditions(&self) -> Vec<String> {
        let mut conditions: Vec<String> = lock(&self.conditions).values().cloned().collect();
        let now_ms = {
            let insight = self.parts.insight.borrow();
            conditions.extend(insight.troubles.iter().cloned());
            conditions.extend(insight.laggards.iter().map(|lag| lag.words(net::clock::boot_time())));
            conditions.extend(insight.clocks.iter().cloned());
            let (agreed_ms, seen) = insight.agreed;
            hafen_api::operate::later(agreed_ms, net::clock::boot_time().saturating_sub(seen))
        };
        conditions.extend(words::conditions(&self.log().state(), now_ms));
        conditions.extend(self.parts.outputs.warnings());
        conditions
    }

    fn checked(&self) -> Arc<BTreeMap<DeviceId, reconcile::Checked>> {
        self.parts.insight.borrow().checked.clone()
    }

    fn alone(&self) -> Alone {
        let insight = self.parts.insight.borrow();
        let ago = insight.untold_since.map(|since| net::clock::boot_time().saturating_sub(since).as_millis() as u64);
        Alone { since_ms: ago.map(|ago| self.wall_ms().saturating_sub(ago)), own: insight.uncommitted.clone() }
    }

    fn events(&self, after: LogIndex, limit: usize) -> Vec<Event> {
        let history = lock(&self.history);
        let from = history.partition_point(|event| event.index <= after);
        let mut taken: Vec<Event> = Vec::new();
        for event in history.iter().skip(from) {
            let same = taken.last().is_some_and(|last: &Event| last.index == event.index);
            if taken.len() >= limit && !same {
                break;
            }
            taken.push(event.clone());
        }
        taken
    }

    async fn events_after(&self, after: LogIndex) {
        let mut newest = self.newest.subscribe();
        let _ = newest.wait_for(|index| *index > after).await;
    }

    fn recent_events(&self, limit: usize) -> Vec<Event> {
        let history = lock(&self.history);
        history.iter().skip(history.len().saturating_sub(limit)).cloned().collect()
    }

    async fn propose(&self, commands: Vec<Command>) -> Result<Applied, ProposeError> {
        let commands = operate::in_agreed_time(commands, self.agreed_ms(), self.wall_ms());
        self.log().propose(commands).await
    }

    async fn predict(&self, commands: Vec<Command>) -> Answer<PlanView> {
        let commands = operate::in_agreed_time(commands, self.agreed_ms(), self.wall_ms());
        Ok(predict(&self.log().state(), commands, self.wall_ms())?)
    }

    async fn check(&self, request: CheckRequest) -> Answer<CheckView> {
        let files = request.files.into_iter().map(|file| SourceFile { path: file.path, bytes: file.text.into_bytes() });
        let tree = Tree { files: files.collect(), ..Tree::default() };
        Ok(push::judge(self, tree, &PushOptions::default()).await.check)
    }

    async fn diff(&self, request: CheckRequest) -> Answer<DiffView> {
        let files = request.files.into_iter().map(|file| SourceFile { path: file.path, bytes: file.text.into_bytes() });
        let compared = crate::deploy::compare::with_target(self, &files.collect::<Vec<_>>()).await;
        compared.map_err(|why| ApiError::new(ErrorCode::Internal, format!("the target cannot be read: {why}")))
    }

    async fn check_push(&self, request: PushRequest) -> Answer<CheckView> {
        push::judge_revision(self, &request).await.map(|(judged, _, _)| judged.check)
    }

    async fn push(&self, request: PushRequest, by: Caller) -> Answer<PushView> {
        let revision = hafen_model::Revision::from(request.revision.as_str());
        let view = push::push(self, request, by).await?;
        if view.answer == hafen_api::types::PushAnswer::Accepted {
            // Move `main` at once, so that the pusher's git shows the new tip. `sync` would do the same a little later.
            let repo = self.repo().clone();
            let moved = tokio::task::spawn_blocking(move || repo.set_main(&revision)).await;
            if let Ok(Err(error)) = moved {
                tracing::warn!(%error, "main could not be moved yet");
            }
        }
        Ok(view)
    }

    async fn why(&self, resource: ResourceId, not: Option<NodeId>) -> Answer<WhyView> {
        super::why::why(self, resource, not).await
    }

    fn signature(&self, revision: &Revision) -> Option<SignatureView> {
        lock(&self.signatures).of(revision)
    }

    async fn history(&self, limit: usize) -> Answer<HistoryView> {
        crate::deploy::history::history(self, limit).await
    }

    async fn why_event(&self, index: LogIndex) -> Answer<EventWhyView> {
        super::why::why_event(self, index).await
    }

    async fn export(&self) -> Answer<Vec<u8>> {
        let internal = |why: String| ApiError::new(ErrorCode::Internal, why);
        let state = self.log().state();
        let target = crate::deploy::compare::target(self, &state).await;
        let target = target.map_err(|why| internal(format!("the target cannot be read: {why}")))?;
        let documents = target.map(|(_, documents)| documents).unwrap_or_default();
        let document = StateDocument::export(&state, &documents).map_err(|error| internal(error.to_string()))?;
        Ok(document.text().into_bytes())
    }

    async fn fence(&self, request: FenceRequest, by: Caller) -> Answer<FenceView> {
        let ready = fencing::prepare(&self.log().state(), &request, &by.name)?;
        if !ready.commands.is_empty() {
            self.commit(ready.commands).await?;
        }
        let (api_version, kind) = Default::default();
        Ok(FenceView { api_version, kind, attempt: ready.attempt, summary: ready.summary })
    }

    async fn fence_check(&self, request: FenceCheckRequest) -> Answer<FenceCheckView> {
        let (me, since_ms) = (self.facts().name.clone(), self.wall_ms());
        let find = |answers: &reconcile::DeviceAnswers| {
            fence_check::find(&self.log().state(), &me, &request, answers, since_ms)
        };
        find(&reconcile::DeviceAnswers::new())?;
        let node = request.node.as_deref().map(NodeId::new);
        let _ = self.parts.events.send(reconcile::Event::CheckNow { node });
        let mut insight = self.parts.insight.clone();
        let all = insight.wait_for(|insight| find(&insight.answers).is_ok_and(|found| !found.waits));
        // What has not answered in time stays unknown.
        let _ = tokio::time::timeout(LONGEST_CHECK, all).await;
        let answers = self.parts.insight.borrow().answers.clone();
        let devices = find(&answers)?.devices;
        Ok(FenceCheckView { api_version: Default::default(), kind: Default::default(), node: me.to_string(), devices })
    }

    async fn token(&self, request: TokenRequest, by: Caller) -> Answer<TokenView> {
        let internal = |error: net::NetError| ApiError::new(ErrorCode::Internal, error.to_string());
        let (role, kept) = match request.role {
            TokenRoleName::Node => (TokenRole::Node, TokenFor::Node),
            TokenRoleName::Viewer => (TokenRole::Viewer, TokenFor::Viewer),
            TokenRoleName::Operator => (TokenRole::Operator, TokenFor::Operator),
        };
        let ttl_ms = request.ttl_ms.min(LONGEST_TTL_MS);
        let expires_ms = self.agreed_ms().saturating_add(ttl_ms);
        let state = self.log().state();
        let me = &self.facts().name;
        let mut members = crate::membership::members::peers_of(&state, &NodeId::default(), &self.facts().moved);
        let own = members.remove(me).unwrap_or_else(|| self.own_address());
        let members = std::iter::once(own).chain(members.into_values());
        let addresses = members
            .flat_map(|peer| peer.all().into_iter().map(move |(_, address)| SocketAddr::new(address, peer.port)));
        let addresses = addresses.collect();
        let fingerprint = self.parts.identity.ca_fingerprint().map_err(internal)?;
        let (token, record) = token::create(addresses, fingerprint, role, expires_ms).map_err(internal)?;
        let text = token.to_text().map_err(internal)?;
        let token =
            Token { secret_hash: record.secret_hash, role: kept, expires_ms, by: by.name.clone(), used_by: None };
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

    async fn bearer(&self, text: &str) -> Result<Caller, String> {
        let token: JoinToken = text.parse().map_err(|_| "the token is not one of hafen".to_owned())?;
        let unknown = || token::TokenError::Unknown.to_string();
        let state = self.log().state();
        let record = state.tokens.get(&token.id.0).ok_or_else(unknown)?;
        let (role, access) = match record.role {
            TokenFor::Node => (TokenRole::Node, None),
            TokenFor::Viewer => (TokenRole::Viewer, Some(Access::Viewer)),
            TokenFor::Operator => (TokenRole::Operator, Some(Access::Operator)),
        };
        let known = record_of(token.id, record, role);
        token::check(Some(&known), &token.secret, role, self.agreed_ms()).map_err(|error| error.to_string())?;
        let access = access.ok_or("this token lets a machine join, and nothing else")?;
        Ok(Caller { name: format!("token of {}", record.by), access })
    }

    async fn join(&self, request: Vec<u8>) -> Answer<Vec<u8>> {
        let request: JoinRequest = serde_json::from_slice(&request)
            .map_err(|error| ApiError::new(ErrorCode::Usage, format!("not a join request: {error}")))?;
        let state = self.log().state();
        let record = state.tokens.get(&request.token.0);
        let known = record.map(|record| {
            let role = match record.role {
                TokenFor::Node => TokenRole::Node,
                TokenFor::Viewer => TokenRole::Viewer,
                TokenFor::Operator => TokenRole::Operator,
            };
            let again = crate::membership::members::may_ask_again(&state, record, &request.name);
            token::TokenRecord { used: record.used_by.is_some() && !again, ..record_of(request.token, record, role) }
        });
        token::check(known.as_ref(), &request.secret, TokenRole::Node, self.agreed_ms())
            .map_err(|error| ApiError::new(ErrorCode::Forbidden, error.to_string()))?;
        let certificate = self
            .parts
            .identity
            .sign_csr(&request.csr, &request.name, self.wall_ms())
            .map_err(|error| ApiError::new(ErrorCode::Refused, error.to_string()))?;
        let Place { machine, earlier } = crate::membership::admit::admit(self, &request).await?;
        let state = self.log().state();
        let mut peers = crate::membership::members::peers_of(&state, &request.name, &self.facts().moved);
        peers.entry(self.facts().name.clone()).or_insert_with(|| self.own_address());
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
            earlier,
            peers,
        };
        serde_json::to_vec(&grant).map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))
    }

    fn source_changed(&self) {
        self.hint_to_fetch();
    }

    fn webhooks(&self) -> &Webhooks {
        &self.webhooks
    }

    async fn webhook_secret(&self) -> Result<Option<Vec<u8>>, String> {
        let state = self.log().state();
        let source = state.spec().and_then(|spec| spec.cluster.source.as_ref());
        let Some(secret) = source.and_then(|source| source.webhook.as_ref()) else { return Ok(None) };
        let file = secret.file.clone();
        let read = tokio::task::spawn_blocking(move || secrets::read(&file)).await;
        read.map_err(|error| error.to_string())?.map(|text| Some(text.into_bytes()))
    }

    async fn shim(&self, call: ShimCall) -> Answer<ShimView> {
        Ok(shims::answer(self, call).await)
    }

    async fn open_console(&self, guest: ResourceId, screen: bool, by: Caller) -> Answer<OpenConsole> {
        super::consoles::open(self, guest, screen, by).await
    }

    async fn send_keys(&self, console: String, keys: axum::body::Bytes) -> Answer<()> {
        super::consoles::send_keys(self, &console, keys).await
    }

    async fn output(&self, instance: InstanceId, node: Option<NodeId>) -> Answer<OutputView> {
        match node.filter(|node| *node != self.facts().name) {
            Some(node) => outputs::of_other(self, &instance, &node).await,
            None => outputs::here(self, instance),
        }
    }

    fn agreed_ms(&self) -> u64 {
        Daemon::agreed_ms(self)
    }

    fn kept(&self) -> &hafen_api::transport::backend::Kept {
        &self.kept
    }

    fn listens_at(&self) -> Answer<(SocketAddr, Digest)> {
        let mut members =
            crate::membership::members::peers_of(&self.log().state(), &NodeId::default(), &self.facts().moved);
        let own = members.remove(&self.facts().name).unwrap_or_else(|| self.own_address());
        let address = own
            .addresses
            .first()
            .ok_or_else(|| ApiError::new(ErrorCode::Refused, "this node listens on no address"))?;
        Ok((SocketAddr::new(*address, own.port), self.parts.identity.fingerprint().map_err(ApiError::internal)?))
    }

    async fn text(&self, revision: Revision, path: String) -> Answer<TextView> {
        crate::deploy::edit::text(self, revision, path).await
    }

    async fn commits(&self, places: BTreeSet<String>) -> Vec<LineCommit> {
        super::why::commits_of(self, places).await
    }

    async fn edit(&self, request: EditRequest, by: Caller) -> Answer<EditView> {
        crate::deploy::edit::edit(self, request, by).await
    }

    async fn shutdown(&self, what: ShutdownKind) -> Answer<()> {
        match what {
            ShutdownKind::Stop => {}
            ShutdownKind::Leave => {
                let state = self.log().state();
                let listed = state.nodes.get(&self.facts().name).is_some_and(|node| node.listed);
                if listed {
                    let why = format!("git still has a Node document for {}", self.facts().name);
                    return Err(ApiError::new(ErrorCode::Unsafe, why).hint("remove the document first, and push"));
                }
                self.gone_for_good.store(true, Ordering::SeqCst);
            }
        }
        let sent = self.parts.events.send(reconcile::Event::Stop);
        sent.map_err(|_| ApiError::new(ErrorCode::Internal, "the daemon is ending already"))
    }
}

fn record_of(id: token::TokenId, record: &Token, role: TokenRole) -> token::TokenRecord {
    token::TokenRecord { id, secret_hash: record.secret_hash, role, expires_ms: record.expires_ms, used: false }
}
