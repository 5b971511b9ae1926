//! Serves viewers from a copy of the cluster's data that holds no output of agents.
//!
//! The API and the console are built twice: on the [`Daemon`] for operators, and on [`ViewerBackend`] for everybody
//! else. A handler cannot show a viewer what its backend does not have, so a new route or page needs no filter.
//!
//! Invariant: a request reaches the daemon's own routes only with an operator's token or session. Both sets of routes
//! still check the access that each route needs.

use super::why;
use crate::deploy::check;
use crate::shared::{Daemon, lock};
use async_trait::async_trait;
use axum::Router;
use axum::extract::Request;
use axum::http::HeaderMap;
use hafen_api::report::redaction::redacted_state;
use hafen_api::report::verdicts;
use hafen_api::transport::access::{AuthError, bearer_token};
use hafen_api::transport::backend::{
    AuthBackend, Backend, ClusterBackend, InspectBackend, OperatorBackend, StatusBackend, WebhookBackend,
};
use hafen_api::transport::cache::ApiCache;
use hafen_api::transport::events::EventStore;
use hafen_api::transport::secrets::SecretFileError;
use hafen_api::types::{
    CheckRequest, CheckView, EventWhyView, HistoryView, LineCommit, SignatureView, StatusView, VerdictView, WhyView,
};
use hafen_api::{Access, ApiError, ApiListener, Caller, LocalFacts, Webhooks};
use hafen_model::{Digest, InstanceId, LogIndex, NodeId, ResourceId, Revision};
use hafen_plan::Graph;
use hafen_state::port::{Applied, Leadership, ProposeError};
use hafen_state::{Command, State};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use tower::ServiceExt;

type BackendResult<T> = Result<T, ApiError>;

/// The routes on the cluster's port that need a token or a session.
pub(crate) fn remote_routes(daemon: Arc<Daemon>) -> Router {
    let viewer_routes = daemon.parts.viewer_runtime.run_routes(api_and_console(Arc::new(ViewerBackend::new(&daemon))));
    let operator_routes = daemon.parts.operator_runtime.run_routes(api_and_console(daemon.clone()));
    Router::new().fallback(move |request: Request| async move {
        let routes = if is_operator(&daemon, request.headers()).await { operator_routes } else { viewer_routes };
        routes.oneshot(request).await
    })
}

/// The status as a viewer gets it, which may therefore leave the cluster.
pub(crate) async fn viewer_status(daemon: &Arc<Daemon>) -> Result<StatusView, tokio::task::JoinError> {
    let backend = ViewerBackend::new(daemon);
    tokio::task::spawn_blocking(move || hafen_api::current_status_view(&backend)).await
}

fn api_and_console(backend: Arc<dyn Backend>) -> Router {
    hafen_api::router(Arc::clone(&backend), ApiListener::Network).merge(hafen_console::router(backend))
}

async fn is_operator(daemon: &Daemon, headers: &HeaderMap) -> bool {
    if let Some(token) = bearer_token(headers)
        && daemon.authenticate_bearer(&token).await.is_ok_and(|caller| caller.access >= Access::Operator)
    {
        return true;
    }
    hafen_console::find_session(daemon, headers).is_some_and(|session| session.may_act)
}

/// The daemon as viewers see it. It also serves requests without a token, such as a join or a sign-in.
pub(super) struct ViewerBackend {
    daemon: Arc<Daemon>,
    cache: ApiCache,
    snapshot: Mutex<Option<Arc<RedactedSnapshot>>>,
}

/// One state without the output of agents, and the plan for it.
struct RedactedSnapshot {
    original: Arc<State>,
    state: Arc<State>,
    graph: OnceLock<Arc<Graph>>,
}

impl RedactedSnapshot {
    /// The daemon's own plan quotes failures in its reasons, so viewers get a plan that is computed from their state.
    fn graph(&self) -> Arc<Graph> {
        let plan = || self.state.spec().map(|spec| hafen_plan::order(spec, &self.state)).unwrap_or_default();
        Arc::clone(self.graph.get_or_init(|| Arc::new(plan())))
    }
}

impl ViewerBackend {
    pub fn new(daemon: &Arc<Daemon>) -> Self {
        Self { cache: daemon.api_cache.sibling(), snapshot: Mutex::default(), daemon: Arc::clone(daemon) }
    }

    fn snapshot(&self) -> Arc<RedactedSnapshot> {
        let mut cached_snapshot = lock(&self.snapshot);
        let original = self.daemon.state();
        cached_snapshot.take_if(|snapshot| !Arc::ptr_eq(&snapshot.original, &original));
        Arc::clone(cached_snapshot.get_or_insert_with(|| {
            Arc::new(RedactedSnapshot { state: Arc::new(redacted_state(&original)), original, graph: OnceLock::new() })
        }))
    }
}

impl Backend for ViewerBackend {
    fn operator(&self) -> BackendResult<&dyn OperatorBackend> {
        Err(hafen_api::transport::access::forbidden_error(Access::Operator, None))
    }
}

#[async_trait]
impl ClusterBackend for ViewerBackend {
    fn node(&self) -> NodeId {
        self.daemon.node()
    }

    fn state(&self) -> Arc<State> {
        Arc::clone(&self.snapshot().state)
    }

    fn leadership(&self) -> Leadership {
        self.daemon.leadership()
    }

    fn contacts(&self) -> hafen_net::HeartbeatContacts {
        self.daemon.contacts()
    }

    fn wall_ms(&self) -> u64 {
        self.daemon.wall_ms()
    }

    fn log_clock_ms(&self) -> u64 {
        self.daemon.log_clock_ms()
    }

    fn cache(&self) -> &ApiCache {
        &self.cache
    }

    fn events(&self) -> &EventStore {
        &self.daemon.viewer_event_store
    }

    /// Signing in and signing out need this.
    async fn propose(&self, commands: Vec<Command>) -> Result<Applied, ProposeError> {
        self.daemon.propose(commands).await
    }
}

impl StatusBackend for ViewerBackend {
    fn verdicts(&self) -> BTreeMap<InstanceId, VerdictView> {
        let snapshot = self.snapshot();
        let Some(spec) = snapshot.state.spec() else { return BTreeMap::new() };
        verdicts::verdict_views(spec, &snapshot.state, &snapshot.graph())
    }

    fn local_facts(&self) -> LocalFacts {
        self.daemon.local_facts().redacted()
    }

    fn signature(&self, revision: &Revision) -> Option<SignatureView> {
        self.daemon.signature(revision)
    }
}

#[async_trait]
impl InspectBackend for ViewerBackend {
    async fn why(&self, resource: ResourceId, why_not_node: Option<NodeId>) -> BackendResult<WhyView> {
        let snapshot = self.snapshot();
        why::why(&self.daemon, self, move || snapshot.graph(), resource, why_not_node).await
    }

    async fn why_event(&self, index: LogIndex) -> BackendResult<EventWhyView> {
        why::why_event(&self.daemon, self, index).await
    }

    async fn blame_lines(&self, locations: BTreeSet<String>) -> Vec<LineCommit> {
        self.daemon.blame_lines(locations).await
    }

    async fn check(&self, request: CheckRequest, _: Access) -> BackendResult<CheckView> {
        check::dry_run(&self.daemon, self, super::backend::source_tree(request), Access::Viewer).await
    }

    async fn history(&self, limit: usize) -> BackendResult<HistoryView> {
        self.daemon.history(limit).await
    }
}

#[async_trait]
impl AuthBackend for ViewerBackend {
    async fn authenticate_bearer(&self, token: &str) -> Result<Caller, AuthError> {
        self.daemon.authenticate_bearer(token).await
    }

    async fn join(&self, request: Vec<u8>) -> BackendResult<Vec<u8>> {
        self.daemon.join(request).await
    }

    fn ca_certificate(&self) -> String {
        self.daemon.ca_certificate()
    }

    fn address_and_fingerprint(&self) -> BackendResult<(SocketAddr, Digest)> {
        self.daemon.address_and_fingerprint()
    }
}

#[async_trait]
impl WebhookBackend for ViewerBackend {
    fn notify_git_source_changed(&self) {
        self.daemon.notify_git_source_changed();
    }

    fn webhooks(&self) -> &Webhooks {
        self.daemon.webhooks()
    }

    async fn webhook_secret(&self) -> Result<Option<Vec<u8>>, SecretFileError> {
        self.daemon.webhook_secret().await
    }
}
