//! The routes that offer the web console's data and actions as JSON, for other programs.

use super::json_lines_response;
use crate::transport::backend::GuestConsoleKind;
use crate::transport::guest_console::OpenConsole;
use crate::transport::{cache, sessions};
use crate::types::{
    EditRequest, EditView, LoginRequest, LoginView, LossesView, OverviewView, RevertRequest, SessionsView, TextView,
};
use crate::{ApiError, Backend, Caller};
use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::{Extension, Path, Query, State};
use axum::response::Response;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// How long one request may spend on simulating failures. It must be well below the client's time-out of 10 s.
const FAILURE_SIMULATION_TIME_BUDGET: Duration = Duration::from_secs(3);
/// The maximum number of lines for which one response includes `git blame` information.
const MAX_GIT_BLAME_LINES: usize = 100;

type JsonResult<T> = Result<Json<T>, ApiError>;

/// The query parameter `at`. It is a log index for `/v1/overview`, and a line number for `/v1/text`.
#[derive(Deserialize)]
pub struct LogIndexOrLineQuery {
    #[serde(rename = "at")]
    index_or_line: Option<u64>,
}

pub async fn overview(
    State(backend): State<Arc<dyn Backend>>,
    Query(LogIndexOrLineQuery { index_or_line }): Query<LogIndexOrLineQuery>,
) -> JsonResult<OverviewView> {
    let current_overview = cache::present(&backend).await?.overview.clone();
    match index_or_line {
        Some(index) => backend.events().history().overview_at(index, current_overview.map).map(Json),
        None => Ok(Json(current_overview)),
    }
}

/// Sends the status as a line of JSON, and again after each change.
pub async fn stream_status_updates(State(backend): State<Arc<dyn Backend>>) -> Response {
    let changes = backend.cache().subscribe();
    let stream = futures_util::stream::unfold((backend, changes), |(backend, mut changes)| async move {
        changes.changed().await.ok()?;
        let line = serde_json::to_string(&cache::present(&backend).await.ok()?.status).map(|line| line + "\n");
        Some((line, (backend, changes)))
    });
    json_lines_response(Body::from_stream(stream))
}

pub async fn losses(State(backend): State<Arc<dyn Backend>>) -> JsonResult<LossesView> {
    cache::losses(&backend, None, FAILURE_SIMULATION_TIME_BUDGET).await.map(Json)
}

/// Returns a file of the target, and the commits that last changed its lines, starting at line `at`.
pub async fn file_text(
    State(backend): State<Arc<dyn Backend>>,
    Path(path): Path<String>,
    Query(LogIndexOrLineQuery { index_or_line }): Query<LogIndexOrLineQuery>,
) -> JsonResult<TextView> {
    let target = backend.state().target.clone().ok_or_else(ApiError::no_manifests)?;
    let view = backend.operator()?.read_file(target.revision, path).await?;
    let line_numbers = (index_or_line.unwrap_or(1)..=view.text.lines().count() as u64).take(MAX_GIT_BLAME_LINES);
    let locations = line_numbers.map(|line| format!("{}:{line}:1", view.path)).collect();
    Ok(Json(TextView { commits: backend.blame_lines(locations).await, ..view }))
}

pub async fn edit(
    State(backend): State<Arc<dyn Backend>>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<EditRequest>,
) -> JsonResult<EditView> {
    Ok(Json(backend.operator()?.edit(request, caller).await?.view))
}

pub async fn revert(
    State(backend): State<Arc<dyn Backend>>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<RevertRequest>,
) -> JsonResult<EditView> {
    Ok(Json(backend.operator()?.revert(request, caller).await?.view))
}

pub async fn login(
    State(backend): State<Arc<dyn Backend>>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<LoginRequest>,
) -> JsonResult<LoginView> {
    sessions::create_login_link(&*backend, request, caller.name).await.map(Json)
}

pub async fn list_sessions(State(backend): State<Arc<dyn Backend>>) -> Json<SessionsView> {
    Json(sessions::list(&*backend))
}

pub async fn end_session(State(backend): State<Arc<dyn Backend>>, Path(id): Path<String>) -> JsonResult<SessionsView> {
    sessions::end(&*backend, &id).await.map(|()| Json(sessions::list(&*backend)))
}

#[derive(Deserialize)]
pub struct OpenConsoleQuery {
    #[serde(default)]
    /// Whether to open the graphical screen of the guest instead of its serial line.
    screen: bool,
}

pub async fn open_console(
    State(backend): State<Arc<dyn Backend>>,
    Extension(caller): Extension<Caller>,
    Path(guest): Path<String>,
    Query(OpenConsoleQuery { screen }): Query<OpenConsoleQuery>,
) -> Result<OpenConsole, ApiError> {
    backend.operator()?.open_console(guest.into(), GuestConsoleKind::from_screen_flag(screen), caller).await
}

pub async fn send_keys(
    State(backend): State<Arc<dyn Backend>>,
    Path(id): Path<String>,
    keys: Bytes,
) -> Result<(), ApiError> {
    backend.operator()?.send_keys(id, keys).await
}
