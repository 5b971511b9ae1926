//! The routes about guests that only operators have: a new guest, and the screen of one.

use super::pages::edit::Place;
use super::pages::guests::{self, NewGuest};
use super::{Answer, The, Who, caller, door};
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{Html, IntoResponse};
use futures_util::StreamExt;
use hafen_api::types::TextView;
use hafen_api::{ApiError, Backend, ErrorCode};
use hafen_model::Kind;
use serde::Deserialize;
use std::time::Duration;

/// xterm.js and noVNC write styles, and noVNC draws from data. So they get a frame of their own, with this policy.
const FRAME_POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; script-src 'self'; \
                            img-src 'self' data:; connect-src 'self'; base-uri 'none'; frame-ancestors 'self'";
/// How soon a console ends after its session.
const SESSION_CHECK: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
pub struct Wanted {
    screen: bool,
}

/// Without a name this is the form. With one it is the editor, with the document that the form describes.
pub async fn new<B: Backend>(State(console): The<B>, Extension(who): Who, Query(form): Query<NewGuest>) -> Answer {
    let now = console.now().await?;
    let both = now.state.spec().zip(now.state.tip());
    let (spec, tip) = both.ok_or_else(|| ApiError::new(ErrorCode::NoSuchObject, "no manifests were pushed yet"))?;
    if form.name.is_empty() {
        return console.show(&who, &guests::form(spec)).await;
    }
    let other = spec.origins.iter().find(|(object, _)| object.kind == Kind::VirtualMachine).map(|(_, at)| &at.file);
    let root = spec.cluster.source.as_ref().map_or("", |source| source.path.trim_matches('/'));
    let folder = other.map_or(root, |file| file.rsplit_once('/').map_or("", |(folder, _)| folder));
    let path = format!("{}/{}.yaml", if folder.starts_with(root) { folder } else { root }, form.name);
    let file =
        TextView { path: path.trim_start_matches('/').to_owned(), revision: tip.to_string(), ..TextView::default() };
    let typed = [("text".to_owned(), form.document()), ("message".to_owned(), format!("Add the guest {}", form.name))];
    console.work_on(&who, file, Place { new: Some(true), ..Place::default() }, typed.into()).await
}

pub async fn frame(Path(name): Path<String>, Query(Wanted { screen }): Query<Wanted>) -> impl IntoResponse {
    ([(header::CONTENT_SECURITY_POLICY, FRAME_POLICY)], Html(guests::viewer(&name, screen).0))
}

pub async fn open<B: Backend>(
    State(console): The<B>,
    Extension(who): Who,
    Path(name): Path<String>,
    Query(Wanted { screen }): Query<Wanted>,
    headers: HeaderMap,
) -> Answer {
    let opened = console.backend.open_console(name.into(), screen, caller(&who)).await?;
    let signed_out = async move {
        while door::session(&*console.backend, &headers).is_some() {
            tokio::time::sleep(SESSION_CHECK).await;
        }
    };
    Ok(opened.into_response().map(|body| Body::from_stream(body.into_data_stream().take_until(signed_out))))
}

pub async fn keys<B: Backend>(State(console): The<B>, Path(id): Path<String>, keys: Bytes) -> Answer {
    console.backend.send_keys(id, keys).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
