//! The guest routes that need an operator: creating a guest, and using its console.

use super::pages::edit::EditQuery;
use super::pages::guests;
use super::pages::new_guest::{NewGuestForm, new_guest_page};
use super::{ConsoleState, CurrentSession, PageResult, caller_of};
use crate::auth;
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{Html, IntoResponse};
use futures_util::StreamExt;
use hafen_api::ApiError;
use hafen_api::transport::backend::GuestConsoleKind;
use hafen_api::types::TextView;
use hafen_model::{Kind, Spec};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// xterm.js and noVNC need inline styles, and noVNC also needs `data:` images. So they run in a frame with this weaker
/// Content Security Policy.
const IFRAME_CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; script-src 'self'; \
                            img-src 'self' data:; connect-src 'self'; base-uri 'none'; frame-ancestors 'self'";
/// How often an open console checks that its session is still valid.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
pub struct GuestConsoleQuery {
    /// Whether to show the graphical screen of the guest instead of its serial line.
    screen: bool,
}

/// Shows the form for a new guest. Once the form has a name, this shows the editor with the generated manifest.
pub async fn new_guest(
    State(console): ConsoleState,
    Extension(session): CurrentSession,
    Query(fields): Query<BTreeMap<String, String>>,
) -> PageResult {
    let form = NewGuestForm(fields);
    let cached_status = console.current_status().await?;
    let spec = cached_status.state.spec().ok_or_else(ApiError::no_manifests)?;
    let latest_commit = cached_status.state.git_tip().ok_or_else(ApiError::no_manifests)?;
    if form.name().is_empty() {
        return console.respond_with_page(&session, &new_guest_page(spec, &cached_status)).await;
    }
    let mut path = format!("{}/{}.yaml", guest_manifest_dir(spec), form.name());
    if spec.origins.values().any(|origin| origin.file == path.trim_start_matches('/')) {
        path = format!("{}/{}-vm.yaml", guest_manifest_dir(spec), form.name());
    }
    let file = TextView {
        path: path.trim_start_matches('/').to_owned(),
        revision: latest_commit.to_string(),
        ..TextView::default()
    };
    let form_fields = [
        ("text".to_owned(), form.to_manifest()),
        ("message".to_owned(), format!("Add virtual machine {}", form.name())),
        ("back".to_owned(), guests::GUESTS_PATH.to_owned()),
    ];
    console
        .process_edit(&session, file, EditQuery { is_new_file: Some(true), ..EditQuery::default() }, form_fields.into())
        .await
}

/// The directory for a new guest's manifest. It is the directory of an existing guest's manifest, or else the root of
/// the manifests.
fn guest_manifest_dir(spec: &Spec) -> &str {
    let manifest_root = spec.cluster.source.as_ref().map_or("", |source| source.path.trim_matches('/'));
    let Some((_, origin)) = spec.origins.iter().find(|(object, _)| object.kind == Kind::VirtualMachine) else {
        return manifest_root;
    };
    let dir = origin.file.rsplit_once('/').map_or("", |(dir, _)| dir);
    // The existing guest may be defined outside this cluster's directory, in manifests that several clusters share. A
    // new guest must not be put there.
    if dir.starts_with(manifest_root) { dir } else { manifest_root }
}

/// Serves the HTML page of the iframe that shows a guest's screen or serial console.
pub async fn guest_console_iframe(
    Path(name): Path<String>,
    Query(GuestConsoleQuery { screen }): Query<GuestConsoleQuery>,
) -> impl IntoResponse {
    (
        [(header::CONTENT_SECURITY_POLICY, IFRAME_CONTENT_SECURITY_POLICY)],
        Html(guests::guest_console_document(&name, GuestConsoleKind::from_screen_flag(screen)).0),
    )
}

/// Streams the output of a guest's console until the session ends.
pub async fn open_console(
    State(console): ConsoleState,
    Extension(session): CurrentSession,
    Path(name): Path<String>,
    Query(GuestConsoleQuery { screen }): Query<GuestConsoleQuery>,
    headers: HeaderMap,
) -> PageResult {
    let kind = GuestConsoleKind::from_screen_flag(screen);
    let guest_console = console.backend.operator()?.open_console(name.into(), kind, caller_of(&session)).await?;
    let session_end = async move {
        while auth::find_session(&*console.backend, &headers).is_some() {
            tokio::time::sleep(SESSION_CHECK_INTERVAL).await;
        }
    };
    Ok(guest_console.into_response().map(|body| Body::from_stream(body.into_data_stream().take_until(session_end))))
}

pub async fn send_keys(State(console): ConsoleState, Path(id): Path<String>, keys: Bytes) -> PageResult {
    console.backend.operator()?.send_keys(id, keys).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
