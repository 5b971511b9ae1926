//! The handlers that give programs what the console shows to people.

use crate::report::guests::OpenConsole;
use crate::transport::backend::lock;
use crate::transport::{cache, sessions};
use crate::types::{EditRequest, EditView, LoginRequest, LoginView, LossesView, OverviewView, SessionsView, TextView};
use crate::{ApiError, Backend, Caller, ErrorCode};
use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::{Extension, Path, Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use hafen_net::Endless;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// How long one request tries losses. The client waits for 10 s.
const LOSSES_TIME: Duration = Duration::from_secs(3);
/// For how many lines one answer names the commits.
const BLAMED_LINES: usize = 100;

type Answer<T> = Result<Json<T>, ApiError>;

/// An entry of the log, or the line of a file.
#[derive(Deserialize)]
pub struct At {
    at: Option<u64>,
}

pub async fn overview<B: Backend>(State(backend): State<Arc<B>>, Query(At { at }): Query<At>) -> Answer<OverviewView> {
    let now = cache::present(&backend).await?.overview.clone();
    match at {
        Some(index) => lock(&backend.kept().past).overview(index, now.map).map(Json),
        None => Ok(Json(now)),
    }
}

/// Sends the status as a line of JSON, and again after each change.
pub async fn follow_status<B: Backend>(State(backend): State<Arc<B>>) -> Response {
    let mut changes = backend.kept().changes.subscribe();
    changes.mark_changed();
    let stream = futures_util::stream::unfold((backend, changes), |(backend, mut changes)| async move {
        changes.changed().await.ok()?;
        let line = serde_json::to_string(&cache::present(&backend).await.ok()?.status).map(|line| line + "\n");
        Some((line, (backend, changes)))
    });
    (Extension(Endless), [(header::CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(stream)).into_response()
}

pub async fn losses<B: Backend>(State(backend): State<Arc<B>>) -> Answer<LossesView> {
    cache::losses(&backend, None, LOSSES_TIME).await.map(Json)
}

pub async fn text<B: Backend>(
    State(backend): State<Arc<B>>,
    Path(path): Path<String>,
    Query(At { at }): Query<At>,
) -> Answer<TextView> {
    let target = backend
        .state()
        .target
        .clone()
        .ok_or_else(|| ApiError::new(ErrorCode::NoSuchObject, "no manifests were pushed yet"))?;
    let view = backend.text(target.revision, path).await?;
    let lines = (at.unwrap_or(1)..=view.text.lines().count() as u64).take(BLAMED_LINES);
    let places = lines.map(|line| format!("{}:{line}:1", view.path)).collect();
    Ok(Json(TextView { commits: backend.commits(places).await, ..view }))
}

pub async fn edit<B: Backend>(
    State(backend): State<Arc<B>>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<EditRequest>,
) -> Answer<EditView> {
    backend.edit(request, caller).await.map(Json)
}

pub async fn login<B: Backend>(
    State(backend): State<Arc<B>>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<LoginRequest>,
) -> Answer<LoginView> {
    sessions::offer(&*backend, request, caller.name).await.map(Json)
}

pub async fn list_sessions<B: Backend>(State(backend): State<Arc<B>>) -> Json<SessionsView> {
    Json(sessions::list(&*backend))
}

pub async fn end_session<B: Backend>(State(backend): State<Arc<B>>, Path(id): Path<String>) -> Answer<SessionsView> {
    sessions::end(&*backend, &id).await.map(|()| Json(sessions::list(&*backend)))
}

#[derive(Deserialize)]
pub struct Wanted {
    #[serde(default)]
    screen: bool,
}

pub async fn open_console<B: Backend>(
    State(backend): State<Arc<B>>,
    Extension(caller): Extension<Caller>,
    Path(guest): Path<String>,
    Query(Wanted { screen }): Query<Wanted>,
) -> Result<OpenConsole, ApiError> {
    backend.open_console(guest.into(), screen, caller).await
}

pub async fn send_keys<B: Backend>(
    State(backend): State<Arc<B>>,
    Path(id): Path<String>,
    keys: Bytes,
) -> Result<(), ApiError> {
    backend.send_keys(id, keys).await
}
