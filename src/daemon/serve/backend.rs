//! Implements the backend traits of the API with the Raft log, the status that the reconciler publishes, and the git
//! repository. Tokens and joins are in [`auth`](super::auth).

use super::{outputs, rekey, shims};
use crate::deploy::{check, compare, edit, history, push, revert};
use crate::tasks::panic_locations;
use async_trait::async_trait;
use hafen_api::transport::backend::{
    Backend, ClusterBackend, DeployBackend, EditOutcome, GuestBackend, GuestConsoleKind, InspectBackend, LocalBackend,
    OperateBackend, OperatorBackend, StatusBackend, WebhookBackend,
};
use hafen_api::transport::secrets::{self, SecretFileError};
use hafen_model::text::output::Message;
use tokio_util::task::AbortOnDropHandle;

use crate::membership::retired::{are_both_alone, is_excluded_by_recovery};
use crate::run::pair;
use crate::shared::{Daemon, lock};
use hafen_api::operate::{self, fence_check, fencing};
use hafen_api::report::planned::predict;
use hafen_api::report::verdicts;
use hafen_api::transport::cache::ApiCache;
use hafen_api::transport::events::EventStore;
use hafen_api::transport::guest_console::OpenConsole;
use hafen_api::types::{
    CheckRequest, CheckView, DiffView, EditRequest, EventWhyView, FenceCheckRequest, FenceCheckView, FenceRequest,
    FenceView, HistoryView, LineCommit, LinkView, LogsView, MembersView, NodeLag, NotifyTestView, OutputView, PlanView,
    PushRequest, PushView, RekeyRequest, RekeyView, RevertRequest, ShimCall, ShimView, ShutdownKind, SignatureView,
    TextView, TokenRequest, TokenView, VerdictView, WhyView,
};
use hafen_api::{Access, ApiError, Caller, ErrorCode, LocalFacts, UnreplicatedLocalState, Webhooks};
use hafen_log::AwaitedMembers;
use hafen_manifest::{SourceFile, SourceTree};
use hafen_model::{InstanceId, LogIndex, NodeId, ResourceId, Revision};
use hafen_net::{self as net};
use hafen_reconcile as reconcile;

use hafen_state::port::{Applied, Leadership, Log, ProposeError};
use hafen_state::{Command, State, StateDocument};
use std::collections::{BTreeMap, BTreeSet};

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a check of the fencing devices waits for their responses. The client's timeout is a little longer.
const FENCE_CHECK_TIMEOUT: Duration = Duration::from_secs(50);

type BackendResult<T> = Result<T, ApiError>;

impl Backend for Daemon {
    fn operator(&self) -> Result<&dyn OperatorBackend, ApiError> {
        Ok(self)
    }
}

impl OperatorBackend for Daemon {}

#[async_trait]
impl ClusterBackend for Daemon {
    fn node(&self) -> NodeId {
        self.node_config().name.clone()
    }

    fn state(&self) -> Arc<State> {
        self.log().state()
    }

    fn leadership(&self) -> Leadership {
        let mut leadership = self.log().leadership();
        // Hide the leader if Raft's information is outdated. Raft may still name a leader that this node can no longer
        // reach, or name this node after all its followers are gone. It also remembers the leader from before a start.
        let is_held_back = matches!(*self.log().watch_awaited_members().borrow(), AwaitedMembers::UnknownKey(_));
        if self.is_isolated() || self.parts.reconciler_status.borrow().is_leaderless || is_held_back {
            leadership.leader = None;
        }
        leadership
    }

    fn contacts(&self) -> net::HeartbeatContacts {
        self.parts.heartbeats.contacts()
    }

    fn wall_ms(&self) -> u64 {
        net::clock::wall_ms()
    }

    fn log_clock_ms(&self) -> u64 {
        Daemon::log_clock_ms(self)
    }

    fn cache(&self) -> &ApiCache {
        &self.api_cache
    }

    fn events(&self) -> &EventStore {
        &self.event_store
    }

    async fn propose(&self, commands: Vec<Command>) -> Result<Applied, ProposeError> {
        let commands = operate::convert_expiries_to_log_clock(commands, self.log_clock_ms(), self.wall_ms());
        self.log().propose(commands).await
    }
}

impl Daemon {
    pub(crate) fn links(&self) -> Vec<LinkView> {
        let contacts = self.parts.heartbeats.contacts();
        let mut links = Vec::new();
        for (node, address) in self.peers().addresses() {
            let Some(contact) = contacts.peers.get(&node) else { continue };
            for (link_number, (link, address)) in contact.links.iter().zip(&address.addresses).enumerate() {
                let heartbeat_age_ms =
                    link.last_heard.map(|heard_at| contacts.as_of.saturating_sub(heard_at).as_millis() as u64);
                links.push(LinkView {
                    node: node.to_string(),
                    link: link_number as u32,
                    address: address.to_string(),
                    up: link.state == net::LinkState::Up,
                    last_heard_ms: heartbeat_age_ms,
                    tcp: None,
                });
            }
        }
        let probes = lock(&self.port_probes);
        for link in &mut links {
            link.tcp = probes.result_for(link);
        }
        links
    }

    fn unreplicated_state(&self) -> UnreplicatedLocalState {
        let reconciler_status = self.parts.reconciler_status.borrow();
        let stale_for_ms = reconciler_status
            .state_stale_since
            .map(|since| net::clock::time_since_boot().saturating_sub(since).as_millis() as u64);
        let contacts = self.parts.heartbeats.contacts();
        let detection =
            self.log().state().spec().map_or(hafen_model::FailureDetection::DEFAULT, |spec| spec.cluster.detection);
        UnreplicatedLocalState {
            heard_by_peers: contacts.nodes_heard_by_peers(),
            cuts_between_peers: contacts.cuts_between_peers(detection.suspect_after),
            log_stalled_since_ms: stale_for_ms.map(|elapsed_ms| self.wall_ms().saturating_sub(elapsed_ms)),
            uncommitted: reconciler_status.uncommitted_phases.clone(),
            lags: reconciler_status.lagging_nodes.iter().map(node_lag).collect(),
            is_excluded: is_excluded_by_recovery(self),
            are_both_alone: are_both_alone(self),
            refusing_peer: self.keys.refusing_peer(),
            tie_obstacle: reconciler_status.tie_obstacle.clone(),
        }
    }
}

impl StatusBackend for Daemon {
    fn verdicts(&self) -> BTreeMap<InstanceId, VerdictView> {
        let state = self.log().state();
        let Some(spec) = state.spec() else { return BTreeMap::new() };
        verdicts::verdict_views(spec, &state, &self.parts.reconciler_status.borrow().action_graph)
    }

    fn local_facts(&self) -> LocalFacts {
        let status = self.parts.reconciler_status.borrow().clone();
        let (log_clock_ms, seen_at) = status.log_clock_sample;
        let collected_facts = self.collected_facts().clone();
        LocalFacts {
            node: self.node(),
            log_clock_ms: operate::advance_log_clock(
                log_clock_ms,
                net::clock::time_since_boot().saturating_sub(seen_at),
            ),
            links: self.links(),
            device_checks: Arc::unwrap_or_clone(status.device_checks),
            unreplicated_state: self.unreplicated_state(),
            crashed_tasks: self.parts.tasks.crashed(),
            panic_locations: panic_locations(),
            reconciler_problems: status
                .problem_messages
                .iter()
                .map(|text| Message::with_details_after_colon(text))
                .collect(),
            clock_warnings: status.clock_warnings,
            service_warnings: [self.parts.agent_outputs.warnings(), self.runner().health_warnings()].concat(),
            ..collected_facts
        }
    }

    fn signature(&self, revision: &Revision) -> Option<SignatureView> {
        lock(&self.signatures).get(revision)
    }
}

#[async_trait]
impl InspectBackend for Daemon {
    async fn why(&self, resource: ResourceId, why_not_node: Option<NodeId>) -> BackendResult<WhyView> {
        let reconciler_status = self.parts.reconciler_status.clone();
        let graph = move || reconciler_status.borrow().action_graph.clone();
        super::why::why(self, self, graph, resource, why_not_node).await
    }

    async fn why_event(&self, index: LogIndex) -> BackendResult<EventWhyView> {
        super::why::why_event(self, self, index).await
    }

    async fn blame_lines(&self, locations: BTreeSet<String>) -> Vec<LineCommit> {
        super::why::blame_lines(self, locations).await
    }

    async fn check(&self, request: CheckRequest, access: Access) -> BackendResult<CheckView> {
        check::dry_run(self, self, source_tree(request), access).await
    }

    async fn history(&self, limit: usize) -> BackendResult<HistoryView> {
        history::commit_history(self, limit).await
    }
}

#[async_trait]
impl OperateBackend for Daemon {
    async fn predict(&self, commands: Vec<Command>) -> BackendResult<PlanView> {
        let commands = operate::convert_expiries_to_log_clock(commands, self.log_clock_ms(), self.wall_ms());
        let (state, now_ms) = (self.log().state(), self.wall_ms());
        let task = AbortOnDropHandle::new(tokio::task::spawn_blocking(move || predict(&state, commands, now_ms)));
        Ok(task.await.map_err(ApiError::internal)??)
    }

    async fn continue_alone(&self, by: String, reason: String) -> BackendResult<()> {
        pair::continue_alone_on_confirmation(self, by, reason).await
    }

    async fn fence(&self, request: FenceRequest, caller: Caller) -> BackendResult<FenceView> {
        let prepared_fence = fencing::prepare(&self.log().state(), &request, &caller.name)?;
        if !prepared_fence.commands.is_empty() {
            self.commit(prepared_fence.commands).await?;
        }
        Ok(FenceView {
            api_version: Default::default(),
            kind: Default::default(),
            attempt: prepared_fence.attempt,
            summary: prepared_fence.summary,
        })
    }

    async fn test_notifications(&self) -> BackendResult<NotifyTestView> {
        crate::notify::test_message::test_on_all_nodes(self).await
    }

    async fn fence_check(&self, request: FenceCheckRequest) -> BackendResult<FenceCheckView> {
        let this_node = self.node();
        let check_started_ms = self.wall_ms();
        let collect_device_answers = |answers: &reconcile::PowerQueryResults| {
            fence_check::collect_device_check_results(
                &self.log().state(),
                &this_node,
                &request,
                answers,
                check_started_ms,
            )
        };
        // Refuse an invalid request before any device is queried.
        collect_device_answers(&reconcile::PowerQueryResults::new())?;
        let node = request.node.as_deref().map(NodeId::new);
        let _ = self.parts.events.send(reconcile::NodeEvent::CheckDevicesNow { node: node.clone() });
        let mut reconciler_status = self.parts.reconciler_status.clone();
        let all_answered = reconciler_status.wait_for(|status| {
            collect_device_answers(&status.device_answers).is_ok_and(|progress| !progress.is_pending)
        });
        // Devices that do not respond before the timeout are reported as unknown.
        let _ = tokio::time::timeout(FENCE_CHECK_TIMEOUT, all_answered).await;
        let answers = self.parts.reconciler_status.borrow().device_answers.clone();
        let devices = collect_device_answers(&answers)?.devices;
        super::device_checks::repeat_failed_checks(self, node).await;
        Ok(FenceCheckView {
            api_version: Default::default(),
            kind: Default::default(),
            node: this_node.to_string(),
            devices,
        })
    }

    async fn output(&self, instance: InstanceId, node: Option<NodeId>) -> BackendResult<OutputView> {
        match node {
            Some(node) => outputs::agent_output_on(self, instance, &node).await,
            None => outputs::most_relevant_agent_output(self, instance).await,
        }
    }

    async fn logs(&self, name: InstanceId, node: Option<NodeId>, line_count: u16) -> BackendResult<LogsView> {
        super::logs::logs(self, name, node, line_count).await
    }

    async fn export(&self) -> BackendResult<Vec<u8>> {
        let state = self.log().state();
        let target = compare::read_target_manifests(self, &state).await.map_err(compare::unreadable_target_error)?;
        let documents = target.map(|(_, documents)| documents).unwrap_or_default();
        let document = StateDocument::export(&state, &documents).map_err(ApiError::internal)?;
        Ok(document.to_json().into_bytes())
    }
}

#[async_trait]
impl DeployBackend for Daemon {
    async fn diff(&self, request: CheckRequest) -> BackendResult<DiffView> {
        crate::deploy::worker::diff(self, source_tree(request)).await
    }

    async fn check_push(&self, request: PushRequest) -> BackendResult<CheckView> {
        let check::CheckedRevision { mut manifests, options, .. } =
            check::check_pushed_revision(self, &request).await?;
        if options.dry_run {
            manifests.check_on_nodes(self).await;
        }
        Ok(manifests.view())
    }

    async fn undoable_commits(&self) -> BackendResult<HistoryView> {
        history::undoable_commits(self).await
    }

    async fn push(&self, request: PushRequest, caller: Caller) -> BackendResult<PushView> {
        Ok(push::push_revision(self, request, caller).await?.into_view())
    }

    async fn read_file(&self, revision: Revision, path: String) -> BackendResult<TextView> {
        edit::read_file(self, revision, path).await
    }

    async fn edit(&self, request: EditRequest, caller: Caller) -> BackendResult<EditOutcome> {
        edit::apply_edit(self, request, caller).await
    }

    async fn revert(&self, request: RevertRequest, caller: Caller) -> BackendResult<EditOutcome> {
        revert::apply_revert(self, request, caller).await
    }
}

#[async_trait]
impl WebhookBackend for Daemon {
    fn notify_git_source_changed(&self) {
        self.request_fetch();
    }

    fn webhooks(&self) -> &Webhooks {
        &self.webhooks
    }

    async fn webhook_secret(&self) -> Result<Option<Vec<u8>>, SecretFileError> {
        let state = self.log().state();
        let source = state.spec().and_then(|spec| spec.cluster.source.as_ref());
        let Some(secret) = source.and_then(|source| source.webhook.as_ref()) else { return Ok(None) };
        Ok(Some(secrets::read_secret(&secret.file).await?.into_bytes()))
    }
}

#[async_trait]
impl GuestBackend for Daemon {
    async fn open_console(
        &self,
        guest: ResourceId,
        kind: GuestConsoleKind,
        caller: Caller,
    ) -> BackendResult<OpenConsole> {
        super::consoles::open_console(self, guest, kind, caller).await
    }

    async fn send_keys(&self, console: String, keys: axum::body::Bytes) -> BackendResult<()> {
        super::consoles::send_keys(self, &console, keys).await
    }
}

#[async_trait]
impl LocalBackend for Daemon {
    async fn shim(&self, call: ShimCall) -> BackendResult<ShimView> {
        Ok(shims::handle_shim_call(self, call).await)
    }

    async fn members(&self) -> BackendResult<MembersView> {
        Ok(rekey::members_view(self).await)
    }

    async fn rekey(&self, request: RekeyRequest) -> BackendResult<RekeyView> {
        Ok(rekey::rekey(self, request).await)
    }

    async fn shutdown(&self, kind: ShutdownKind) -> BackendResult<()> {
        match kind {
            ShutdownKind::Stop => {}
            ShutdownKind::Leave => {
                let state = self.log().state();
                let has_node_document = state.nodes.get(&self.node_config().name).is_some_and(|node| node.listed);
                if has_node_document {
                    let message = format!("git still has a Node document for {}", self.node_config().name);
                    return Err(ApiError::new(ErrorCode::Unsafe, message)
                        .hint("delete the Node document and push, then repeat this command"));
                }
                self.is_leaving_permanently.store(true, Ordering::SeqCst);
            }
        }
        let result = self.parts.events.send(reconcile::NodeEvent::Stop);
        result.map_err(|_| ApiError::new(ErrorCode::Internal, "the daemon is already shutting down"))
    }

    async fn create_token(&self, request: TokenRequest, caller: Caller) -> BackendResult<TokenView> {
        super::auth::create_token(self, request, caller).await
    }
}

pub(super) fn source_tree(request: CheckRequest) -> SourceTree {
    SourceTree { files: source_files(request), ..SourceTree::default() }
}

fn node_lag(lag: &reconcile::LogLag) -> NodeLag {
    NodeLag {
        node: lag.node.to_string(),
        description: lag.status_message(net::clock::time_since_boot()),
        port: lag.port,
        from_node: lag.from_node.clone(),
        to_node: lag.to_node.clone(),
    }
}

fn source_files(request: CheckRequest) -> Vec<SourceFile> {
    request.files.into_iter().map(|file| SourceFile { path: file.path, bytes: file.text.into_bytes() }).collect()
}
