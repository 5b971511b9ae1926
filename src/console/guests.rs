//! The routes about guests that only operators have: a new guest, and the screen of one.

use super::pages::edit::EditQuery;
use super::pages::guests::{self, NewGuestForm};
use super::{ConsoleBackend, ConsoleState, CurrentSession, PageResult, caller_of};
use crate::auth;
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{Html, IntoResponse};
use futures_util::StreamExt;
use hafen_api::transport::backend::GuestConsoleKind;
use hafen_api::types::TextView;
use hafen_api::{ApiError, ErrorCode};
use hafen_model::Kind;
use serde::Deserialize;
use std::time::Duration;

/// xterm.js and noVNC write styles, and noVNC draws from data. So they get a frame of their own, with this policy.
const FRAME_POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; script-src 'self'; \
                            img-src 'self' data:; connect-src 'self'; base-uri 'none'; frame-ancestors 'self'";
/// How soon a console ends after its session.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
pub struct GuestConsoleQuery {
    screen: bool,
}

/// Without a name this is the form. With one it is the editor, with the document that the form describes.
pub async fn new_guest<B: ConsoleBackend>(
    State(console): ConsoleState<B>,
    Extension(session): CurrentSession,
    Query(form): Query<NewGuestForm>,
) -> PageResult {
    let current = console.current_status().await?;
    let spec_and_tip = current.state.spec().zip(current.state.git_tip());
    let (spec, tip) =
        spec_and_tip.ok_or_else(|| ApiError::new(ErrorCode::NoSuchObject, "no manifests were pushed yet"))?;
    if form.name.is_empty() {
        return console.show(&session, &guests::new_guest_page(spec)).await;
    }
    let other_guest_file =
        spec.origins.iter().find(|(object, _)| object.kind == Kind::VirtualMachine).map(|(_, origin)| &origin.file);
    let root = spec.cluster.source.as_ref().map_or("", |source| source.path.trim_matches('/'));
    let dir = other_guest_file.map_or(root, |file| file.rsplit_once('/').map_or("", |(dir, _)| dir));
    let path = format!("{}/{}.yaml", if dir.starts_with(root) { dir } else { root }, form.name);
    let file =
        TextView { path: path.trim_start_matches('/').to_owned(), revision: tip.to_string(), ..TextView::default() };
    let form_fields =
        [("text".to_owned(), form.to_manifest()), ("message".to_owned(), format!("Add the guest {}", form.name))];
    console
        .process_edit(&session, file, EditQuery { new: Some(true), ..EditQuery::default() }, form_fields.into())
        .await
}

pub async fn viewer_frame(
    Path(name): Path<String>,
    Query(GuestConsoleQuery { screen }): Query<GuestConsoleQuery>,
) -> impl IntoResponse {
    ([(header::CONTENT_SECURITY_POLICY, FRAME_POLICY)], Html(guests::viewer_document(&name, screen).0))
}

pub async fn open_console<B: ConsoleBackend>(
    State(console): ConsoleState<B>,
    Extension(session): CurrentSession,
    Path(name): Path<String>,
    Query(GuestConsoleQuery { screen }): Query<GuestConsoleQuery>,
    headers: HeaderMap,
) -> PageResult {
    let kind = GuestConsoleKind::from_screen_flag(screen);
    let guest_console = console.backend.open_console(name.into(), kind, caller_of(&session)).await?;
    let signed_out = async move {
        while auth::find_session(&*console.backend, &headers).is_some() {
            tokio::time::sleep(SESSION_CHECK_INTERVAL).await;
        }
    };
    Ok(guest_console.into_response().map(|body| Body::from_stream(body.into_data_stream().take_until(signed_out))))
}

pub async fn keys<B: ConsoleBackend>(
    State(console): ConsoleState<B>,
    Path(id): Path<String>,
    keys: Bytes,
) -> PageResult {
    console.backend.send_keys(id, keys).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
