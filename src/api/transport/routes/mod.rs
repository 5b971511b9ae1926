//! The handlers of the routes: read a request, call the [`Backend`], and write the answer.
//!
//! [`endpoints`] defines who may call each route. This module enforces it for all routes in one place.

mod binding;
mod console;
mod keys;
mod monitoring;
mod tokens;
mod upgrade;

use super::access::{Access, ApiListener, AuthError, Caller, bearer_token, forbidden_error, is_allowed};
use super::backend::Backend;
use super::endpoints::{self, Route, RouteDescription};
use super::socket;
use super::webhook::{self, WebhookRefusal};
use crate::error::{ApiError, ErrorCode};
use crate::operate;
use crate::operate::confirm_off::{ensure_node_is_silent, needs_tie_breaker};
use crate::operate::last_backend::ensure_a_backend_stays_up;
use crate::operate::restart::restart_obstacle;
use crate::report::balancers::balancer_views;
use crate::report::protections::missing_protections_of_operation;
use crate::report::status;
use crate::types::{
    ApiVersion, CheckRequest, CheckView, DiffView, EventView, EventWhyView, EventsKind, EventsView, FenceCheckRequest,
    FenceCheckView, FenceRequest, FenceView, FileWhyView, HistoryView, LogsView, MembersView, OperateRequest,
    Operation, OperationKind, OperationView, OutputView, PushRequest, PushView, RekeyRequest, RekeyView, RolloutView,
    ShimCall, ShimView, ShutdownRequest, StatusView, WhyView,
};
use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, DefaultBodyLimit, Extension, Path, Query, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use binding::{Binding, bind};
use futures_util::StreamExt;
use hafen_model::git::files::MAX_TOTAL_BYTES;
use hafen_model::{FailureDetection, InstanceId, LogIndex, NodeId, ResourceId};
use hafen_net::EndlessStreamMarker;
use hafen_state::Command;
use serde::Deserialize;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum size of a request body. The largest requests contain all manifests, plus 25 % overhead for the JSON
/// encoding.
const MAX_BODY_BYTES: usize = (MAX_TOTAL_BYTES + MAX_TOTAL_BYTES / 4) as usize;
/// The largest request from a caller without a token. A join request has about 2 KiB. Webhooks have their own limit.
const MAX_ANONYMOUS_BODY_BYTES: usize = 64 * 1024;
/// The largest number of events in one answer. The client requests more with `after`.
const MAX_EVENTS_PER_RESPONSE: usize = 10_000;
/// The number of events if the request sets no limit.
const DEFAULT_EVENT_COUNT: usize = 100;
/// The number of commits in a history if the request sets no limit.
const DEFAULT_HISTORY_COMMIT_COUNT: usize = 20;
/// How often a streaming response checks that the caller's token is still valid.
const TOKEN_REVALIDATION_INTERVAL: Duration = Duration::from_secs(1);

/// Builds the API's router for the local socket or for the network port. `listener` decides how callers are
/// authenticated.
pub fn router(backend: Arc<dyn Backend>, listener: ApiListener) -> Router {
    let mut router = Router::new();
    for &route in Route::ALL {
        let Binding { description: RouteDescription { path, access, .. }, handler } = binding(route);
        let access_guard = AccessGuard { backend: backend.clone(), listener, required_access: access };
        let body_limit_bytes = if access == Access::Anyone { MAX_ANONYMOUS_BODY_BYTES } else { MAX_BODY_BYTES };
        // Check the access before the body is read.
        let handler = handler.layer(DefaultBodyLimit::max(body_limit_bytes));
        let handler = handler.layer(middleware::from_fn_with_state(access_guard, check_access));
        router = router.route(path, handler);
    }
    router.with_state(backend)
}

fn binding(route: Route) -> Binding {
    match route {
        Route::Status => bind(endpoints::STATUS, status),
        Route::Events => bind(endpoints::EVENTS, events),
        Route::FollowEvents => bind(endpoints::FOLLOW_EVENTS, follow_events),
        Route::Why => bind(endpoints::WHY, why),
        Route::WhyFile => bind(endpoints::WHY_FILE, why_file),
        Route::WhyEvent => bind(endpoints::WHY_EVENT, why_event),
        Route::History => bind(endpoints::HISTORY, history),
        Route::UndoableCommits => bind(endpoints::UNDOABLE_COMMITS, undoable_commits),
        Route::Plan => bind(endpoints::PLAN, plan),
        Route::Diff => bind(endpoints::DIFF, diff),
        Route::Check => bind(endpoints::CHECK, check),
        Route::Export => bind(endpoints::EXPORT, export),
        Route::Operate => bind(endpoints::OPERATE, run_operation),
        Route::Fence => bind(endpoints::FENCE, fence),
        Route::FenceCheck => bind(endpoints::FENCE_CHECK, fence_check),
        Route::Token => bind(endpoints::TOKEN, tokens::create),
        Route::Tokens => bind(endpoints::TOKENS, tokens::list),
        Route::RevokeToken => bind(endpoints::REVOKE_TOKEN, tokens::revoke),
        Route::Push => bind(endpoints::PUSH, push),
        Route::Output => bind(endpoints::OUTPUT, output),
        Route::Logs => bind(endpoints::LOGS, logs),
        Route::Shim => bind(endpoints::SHIM, shim),
        Route::Shutdown => bind(endpoints::SHUTDOWN, shutdown),
        Route::Join => bind(endpoints::JOIN, join),
        Route::Webhook => bind(endpoints::WEBHOOK, receive_webhook),
        Route::Overview => bind(endpoints::OVERVIEW, console::overview),
        Route::FollowStatus => bind(endpoints::FOLLOW_STATUS, console::stream_status_updates),
        Route::Losses => bind(endpoints::LOSSES, console::losses),
        Route::Text => bind(endpoints::TEXT, console::file_text),
        Route::Edit => bind(endpoints::EDIT, console::edit),
        Route::Revert => bind(endpoints::REVERT, console::revert),
        Route::Login => bind(endpoints::LOGIN, console::login),
        Route::Sessions => bind(endpoints::SESSIONS, console::list_sessions),
        Route::EndSession => bind(endpoints::END_SESSION, console::end_session),
        Route::OpenConsole => bind(endpoints::OPEN_CONSOLE, console::open_console),
        Route::SendKeys => bind(endpoints::SEND_KEYS, console::send_keys),
        Route::Members => bind(endpoints::MEMBERS, members),
        Route::Rekey => bind(endpoints::REKEY, rekey),
        Route::Ca => bind(endpoints::CA, ca_certificate),
        Route::Keys => bind(endpoints::KEYS, keys::list),
        Route::RenewKeys => bind(endpoints::RENEW_KEYS, keys::renew),
        Route::Upgrade => bind(endpoints::UPGRADE, upgrade::show),
        Route::RestartDaemon => bind(endpoints::RESTART_DAEMON, upgrade::restart),
        Route::FinishUpgrade => bind(endpoints::FINISH_UPGRADE, upgrade::finish),
        Route::Metrics => bind(endpoints::METRICS, monitoring::metrics),
        Route::Healthz => bind(endpoints::HEALTHZ, monitoring::healthz),
        Route::NotifyTest => bind(endpoints::NOTIFY_TEST, monitoring::test_notifications),
    }
}

#[derive(Clone)]
struct AccessGuard {
    backend: Arc<dyn Backend>,
    listener: ApiListener,
    required_access: Access,
}

/// Identifies the caller, and runs the handler only if the caller may use the route.
async fn check_access(State(guard): State<AccessGuard>, mut request: Request, next: Next) -> Response {
    let token = match guard.listener {
        ApiListener::Local(_) => None,
        ApiListener::Network => bearer_token(request.headers()),
    };
    let caller = match (guard.listener, &token) {
        (ApiListener::Local(access), _) => {
            let peer = request.extensions().get::<ConnectInfo<socket::SocketPeer>>();
            Ok(socket::identify_caller(peer.map(|info| &info.0), request.headers(), access))
        }
        (ApiListener::Network, Some(token)) => guard.backend.authenticate_bearer(token).await,
        (ApiListener::Network, None) => Err(AuthError::NoToken),
    };
    if !is_allowed(guard.listener, caller.as_ref().ok(), guard.required_access) {
        let error = match guard.listener {
            ApiListener::Local(_) => socket::forbidden_error(guard.required_access),
            ApiListener::Network => forbidden_error(guard.required_access, caller.err()),
        };
        return error.into_response();
    }
    let caller = caller.unwrap_or(Caller { name: "unknown".into(), access: Access::Anyone });
    request.extensions_mut().insert(caller);
    let response = next.run(request).await;
    if let Some(token) = token
        && response.extensions().get::<EndlessStreamMarker>().is_some()
    {
        let token_expiry = wait_until_token_invalid(guard.backend, token);
        return response.map(|body| Body::from_stream(body.into_data_stream().take_until(token_expiry)));
    }
    response
}

/// Returns when a token has expired or is revoked, so that a stream does not outlive it.
async fn wait_until_token_invalid(backend: Arc<dyn Backend>, token: String) {
    while backend.authenticate_bearer(&token).await.is_ok() {
        tokio::time::sleep(TOKEN_REVALIDATION_INTERVAL).await;
    }
}

/// The present status, as this node knows it.
pub fn current_status_view(backend: &dyn Backend) -> StatusView {
    let state = backend.state();
    let leadership = backend.leadership();
    let facts = backend.local_facts();
    let signature = state.target.as_ref().and_then(|target| backend.signature(&target.revision));
    let status = status::status_view(&status::StatusInput {
        state: &state,
        leadership: &leadership,
        node: &backend.node(),
        links: &facts.links,
        boots: &backend.contacts().current_boots(),
        verdicts: &backend.verdicts(),
        conditions: &facts.conditions(&state),
        device_checks: &facts.device_checks,
        unreplicated_state: &facts.unreplicated_state,
        wall_ms: backend.wall_ms(),
        signature: signature.as_ref(),
    });
    let balancers = crate::report::balancers::balancer_views(&state, &facts.proxy_reports);
    let rollout = RolloutView { refused: facts.refused_source_commit, ..status.rollout };
    StatusView { webhook: backend.webhooks().view(), balancers, rollout, ..status }
}

async fn status(State(backend): State<Arc<dyn Backend>>) -> Json<StatusView> {
    Json(current_status_view(&*backend))
}

#[derive(Deserialize)]
struct EventsQuery {
    #[serde(rename = "after")]
    after_index: Option<u64>,
    limit: Option<usize>,
}

async fn events(State(backend): State<Arc<dyn Backend>>, Query(query): Query<EventsQuery>) -> Json<EventsView> {
    let limit = query.limit.unwrap_or(DEFAULT_EVENT_COUNT).min(MAX_EVENTS_PER_RESPONSE);
    let events = match query.after_index {
        Some(index) => backend.events().after(LogIndex(index), limit),
        None => backend.events().newest(limit),
    };
    let events = events.iter().map(EventView::from).collect();
    Json(EventsView { api_version: ApiVersion::default(), kind: EventsKind::default(), events })
}

/// Sends each event as a line of JSON when it happens, until the client disconnects.
async fn follow_events(State(backend): State<Arc<dyn Backend>>, Query(query): Query<EventsQuery>) -> Response {
    let last_sent_index = LogIndex(query.after_index.unwrap_or_else(|| backend.state().index.0));
    let stream = futures_util::stream::unfold((backend, last_sent_index), |(backend, last_sent_index)| async move {
        let events = backend.events().wait_for_events_after(last_sent_index, DEFAULT_EVENT_COUNT).await;
        let last_index = events.last()?.index;
        let lines: String = events
            .iter()
            .filter_map(|event| serde_json::to_string(&EventView::from(event)).ok())
            .map(|line| line + "\n")
            .collect();
        Some((Ok::<_, std::convert::Infallible>(Bytes::from(lines)), (backend, last_index)))
    });
    json_lines_response(Body::from_stream(stream))
}

/// A response that streams one JSON document per line, for as long as the client stays connected.
fn json_lines_response(body: Body) -> Response {
    // The stream may send nothing for hours. `EndlessStreamMarker` keeps the listener's time-out from closing it.
    (Extension(EndlessStreamMarker), [(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response()
}

#[derive(Deserialize)]
struct WhyQuery {
    /// A node for which the answer explains why the resource does not run there.
    #[serde(rename = "not")]
    why_not_node: Option<String>,
}

async fn why(
    State(backend): State<Arc<dyn Backend>>,
    Path(resource): Path<String>,
    Query(query): Query<WhyQuery>,
) -> Result<Json<WhyView>, ApiError> {
    backend.why(ResourceId::new(resource), query.why_not_node.map(NodeId::new)).await.map(Json)
}

async fn why_file(
    State(backend): State<Arc<dyn Backend>>,
    Path(path): Path<String>,
) -> Result<Json<FileWhyView>, ApiError> {
    crate::report::why::file::why_file(&backend.state(), &path).map(Json)
}

async fn why_event(
    State(backend): State<Arc<dyn Backend>>,
    Path(index): Path<String>,
) -> Result<Json<EventWhyView>, ApiError> {
    let index = index.parse().map_err(|_| {
        ApiError::new(ErrorCode::Usage, format!("`{index}` is not the index of an event"))
            .hint("`hafen events` shows the index of each event")
    })?;
    backend.why_event(LogIndex(index)).await.map(Json)
}

#[derive(Deserialize)]
struct HistoryQuery {
    limit: Option<usize>,
}

async fn history(
    State(backend): State<Arc<dyn Backend>>,
    Query(query): Query<HistoryQuery>,
) -> Result<Json<HistoryView>, ApiError> {
    backend.history(query.limit.unwrap_or(DEFAULT_HISTORY_COMMIT_COUNT)).await.map(Json)
}

async fn undoable_commits(State(backend): State<Arc<dyn Backend>>) -> Result<Json<HistoryView>, ApiError> {
    backend.operator()?.undoable_commits().await.map(Json)
}

async fn plan(
    State(backend): State<Arc<dyn Backend>>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<CheckRequest>,
) -> Result<Json<CheckView>, ApiError> {
    let mut check_result = backend.check(request, caller.access).await?;
    // Hide changed fields and file contents from viewers. They reveal as much as `/v1/diff`, which needs an operator.
    if caller.access < Access::Operator
        && let Some(plan) = &mut check_result.plan
    {
        for change in &mut plan.changes {
            change.fields.clear();
        }
        for file in &mut plan.files {
            file.lines.clear();
        }
    }
    Ok(Json(check_result))
}

async fn diff(
    State(backend): State<Arc<dyn Backend>>,
    Json(request): Json<CheckRequest>,
) -> Result<Json<DiffView>, ApiError> {
    backend.operator()?.diff(request).await.map(Json)
}

async fn check(
    State(backend): State<Arc<dyn Backend>>,
    Json(request): Json<PushRequest>,
) -> Result<Json<CheckView>, ApiError> {
    backend.operator()?.check_push(request).await.map(Json)
}

async fn export(State(backend): State<Arc<dyn Backend>>) -> Result<Vec<u8>, ApiError> {
    backend.operator()?.export().await
}

async fn run_operation(
    State(backend): State<Arc<dyn Backend>>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<OperateRequest>,
) -> Result<Json<OperationView>, ApiError> {
    execute_operation(&*backend, request, &caller).await.map(Json)
}

/// Commits an operation to the log. For a dry run, it only predicts the effects.
pub async fn execute_operation(
    backend: &dyn Backend,
    mut request: OperateRequest,
    caller: &Caller,
) -> Result<OperationView, ApiError> {
    let state = backend.state();
    if let Some(duration_ms) = request.lasts_ms {
        request.expires_ms = Some(backend.wall_ms().saturating_add(duration_ms));
    }
    let prepared_operation = match operate::prepare(&state, &request, &caller.name) {
        // Without a leader the state may be outdated, and `--force` would not help.
        Err(error) if error.code == ErrorCode::Unsafe && backend.leadership().leader.is_none() => {
            return Err(hafen_state::port::ProposeError::NoLeader.into());
        }
        result => result?,
    };
    if let Some(spec) = state.spec() {
        ensure_a_backend_stays_up(spec, &balancer_views(&state, &backend.local_facts().proxy_reports), &request)?;
    }
    for command in &prepared_operation.commands {
        if let Command::ConfirmOff { node, boot, .. } = command {
            let failure_detection = state.spec().map_or(FailureDetection::DEFAULT, |spec| spec.cluster.detection);
            let leader = backend.leadership().leader;
            ensure_node_is_silent(&backend.contacts(), leader.as_ref(), node, boot, failure_detection.suspect_after)?;
        }
    }
    let mut view = OperationView {
        api_version: ApiVersion::default(),
        kind: OperationKind::default(),
        index: None,
        summary: prepared_operation.summary,
        wait_for: prepared_operation.wait_for,
        stops: prepared_operation.stopped_service_warnings,
        warnings: [missing_protections_of_operation(&state, &request.operation), prepared_operation.slot_warnings]
            .concat(),
        plan: None,
        restart_obstacle: None,
        has_rolling_restart: false,
        accepts_restart: false,
    };
    if request.dry_run {
        if let Operation::Stop { resource } = &request.operation {
            let resource = resource.as_str().into();
            view.restart_obstacle = restart_obstacle(&state, &resource, &prepared_operation.commands);
            view.has_rolling_restart = operate::rolling_restart::needs_rolling_restart(&state, &resource);
            view.accepts_restart = state.has(hafen_state::Feature::Restarts) && state.is_service_active(&resource);
        }
        let plan = backend.operator()?.predict(prepared_operation.commands).await?;
        view.warnings.retain(|warning| !plan.warnings.contains(warning));
        view.plan = Some(plan);
        return Ok(view);
    }
    if prepared_operation.commands.is_empty() {
        return Ok(view);
    }
    if let [Command::ConfirmOff { node, by, reason, .. }] = prepared_operation.commands.as_slice()
        && needs_tie_breaker(&state, &backend.leadership(), &backend.node(), node)
    {
        backend.operator()?.continue_alone(by.clone(), reason.clone()).await?;
        view.summary += &format!("; {} continues alone", backend.node());
        return Ok(view);
    }
    let applied_entry = backend.propose(prepared_operation.commands).await?;
    for result in applied_entry.answers {
        result?;
    }
    view.index = Some(applied_entry.index.0);
    Ok(view)
}

async fn fence(
    State(backend): State<Arc<dyn Backend>>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<FenceRequest>,
) -> Result<Json<FenceView>, ApiError> {
    backend.operator()?.fence(request, caller).await.map(Json)
}

async fn fence_check(
    State(backend): State<Arc<dyn Backend>>,
    Json(request): Json<FenceCheckRequest>,
) -> Result<Json<FenceCheckView>, ApiError> {
    backend.operator()?.fence_check(request).await.map(Json)
}

async fn push(
    State(backend): State<Arc<dyn Backend>>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<PushRequest>,
) -> Result<Json<PushView>, ApiError> {
    backend.operator()?.push(request, caller).await.map(Json)
}

#[derive(Deserialize)]
struct OutputQuery {
    node: Option<NodeId>,
}

async fn output(
    State(backend): State<Arc<dyn Backend>>,
    Path(instance): Path<String>,
    Query(query): Query<OutputQuery>,
) -> Result<Json<OutputView>, ApiError> {
    if let Some(node) = &query.node {
        operate::resolve_node(&backend.state(), node.as_str())?;
    }
    backend.operator()?.output(parse_instance(&instance)?, query.node).await.map(Json)
}

#[derive(Deserialize)]
struct LogsQuery {
    node: Option<NodeId>,
    lines: Option<u16>,
}

async fn logs(
    State(backend): State<Arc<dyn Backend>>,
    Path(instance): Path<String>,
    Query(query): Query<LogsQuery>,
) -> Result<Json<LogsView>, ApiError> {
    let line_count = query.lines.unwrap_or(LogsView::DEFAULT_LINE_COUNT).clamp(1, LogsView::MAX_LINE_COUNT);
    backend.operator()?.logs(parse_instance(&instance)?, query.node, line_count).await.map(Json)
}

fn parse_instance(instance: &str) -> Result<InstanceId, ApiError> {
    instance.parse().map_err(|_| {
        ApiError::new(ErrorCode::Usage, format!("`{instance}` is not a resource name or an instance such as `web:0`"))
    })
}

async fn shim(State(backend): State<Arc<dyn Backend>>, Json(call): Json<ShimCall>) -> Result<Json<ShimView>, ApiError> {
    backend.operator()?.shim(call).await.map(Json)
}

async fn members(State(backend): State<Arc<dyn Backend>>) -> Result<Json<MembersView>, ApiError> {
    backend.operator()?.members().await.map(Json)
}

async fn rekey(
    State(backend): State<Arc<dyn Backend>>,
    Json(request): Json<RekeyRequest>,
) -> Result<Json<RekeyView>, ApiError> {
    backend.operator()?.rekey(request).await.map(Json)
}

async fn shutdown(
    State(backend): State<Arc<dyn Backend>>,
    Json(request): Json<ShutdownRequest>,
) -> Result<Json<()>, ApiError> {
    backend.operator()?.shutdown(request.what).await.map(Json)
}

/// Handles a webhook. Every message only means "fetch the source". If no webhook secret is configured, the body is not
/// even read.
async fn receive_webhook(State(backend): State<Arc<dyn Backend>>, request: Request) -> Response {
    let verification_result = verify_webhook(&*backend, request).await;
    backend.webhooks().record_outcome(verification_result, Instant::now(), backend.wall_ms());
    match verification_result {
        Ok(()) => {
            backend.notify_git_source_changed();
            StatusCode::ACCEPTED.into_response()
        }
        Err(refusal) => {
            let mut response = (refusal.status(), format!("refused: {refusal}\n")).into_response();
            if refusal == WebhookRefusal::RateLimited {
                response.headers_mut().insert(header::RETRY_AFTER, header::HeaderValue::from_static("1"));
            }
            response
        }
    }
}

async fn verify_webhook(backend: &dyn Backend, request: Request) -> Result<(), WebhookRefusal> {
    backend.webhooks().check_rate_limit(Instant::now())?;
    let secret = backend.webhook_secret().await.map_err(|error| {
        tracing::error!("webhooks are refused: {error}");
        WebhookRefusal::SecretUnreadable
    })?;
    let Some(secret) = secret else { return Ok(()) };
    let _permit = backend.webhooks().body_read_permits.try_acquire().map_err(|_| WebhookRefusal::RateLimited)?;
    let (request_parts, body) = request.into_parts();
    let body_future = axum::body::to_bytes(body, webhook::MAX_BODY_BYTES);
    let body =
        tokio::time::timeout(webhook::BODY_TIMEOUT, body_future).await.map_err(|_| WebhookRefusal::BodyTimedOut)?;
    webhook::verify(&secret, &request_parts.headers, &body.map_err(|_| WebhookRefusal::TooLarge)?).map(|_| ())
}

async fn join(State(backend): State<Arc<dyn Backend>>, body: Bytes) -> Result<Vec<u8>, ApiError> {
    backend.join(body.to_vec()).await
}

async fn ca_certificate(State(backend): State<Arc<dyn Backend>>) -> String {
    backend.ca_certificate()
}
