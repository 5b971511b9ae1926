//! The console: pages that every node serves on the cluster's port.
//!
//! `door`: who may come in. `live`: the pages that follow the cluster, and their stream. `act`: operations. `edit`:
//! changes as commits. `pages`: views → HTML, pure. `assets`: the style sheet and the script.
//!
//! Invariants: only a POST from one of our own pages changes anything; nothing is done whose plan was not shown; all text
//! is escaped; a viewer sees no manifest and no output of an agent.
//!
//! Deliberately absent: decisions and data of its own. It shows what `api` answers.

mod act;
mod door;
mod edit;
mod guests;
mod live;
mod pages;

use axum::extract::{DefaultBodyLimit, State};
use axum::http::header;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use hafen_api::transport::backend::lock;
use hafen_api::transport::cache::{Present, present};
use hafen_api::types::SessionView;
use hafen_api::{Access, ApiError, Backend, Caller};
use pages::frame::{self, Page, Said};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The largest form: a file of 4 MiB, in which each byte may take three.
const BODY_LIMIT: usize = 12 << 20;

struct Console<B> {
    backend: Arc<B>,
    shared: live::Shared,
    /// What the next page of each session says about its last act.
    said: Mutex<BTreeMap<String, Said>>,
}

type The<B> = State<Arc<Console<B>>>;
type Who = Extension<SessionView>;
type Answer = Result<Response, Failed>;

/// An error as a page.
struct Failed(ApiError);

impl From<ApiError> for Failed {
    fn from(error: ApiError) -> Self {
        Self(error)
    }
}

impl IntoResponse for Failed {
    fn into_response(self) -> Response {
        (self.0.code.status(), Html(frame::bare(&pages::door::error(&self.0)).0)).into_response()
    }
}

pub fn router<B: Backend>(backend: Arc<B>) -> Router {
    let console = Arc::new(Console { backend, shared: live::Shared::default(), said: Mutex::default() });
    let asset =
        |kind: &'static str, text: &'static str| get(move || async move { ([(header::CONTENT_TYPE, kind)], text) });
    let (css, script) = ("text/css; charset=utf-8", "text/javascript; charset=utf-8");
    Router::new()
        .route("/act", get(act::ask::<B>).post(act::carry_out::<B>))
        .route("/edit", get(edit::list::<B>))
        .route("/edit/{*path}", get(edit::open::<B>).post(edit::send::<B>).layer(DefaultBodyLimit::max(BODY_LIMIT)))
        .route("/sessions", get(door::list::<B>))
        .route("/sessions/{id}/end", post(door::end::<B>))
        .route("/new-machine", get(guests::new::<B>))
        .route("/machines/{name}/frame", get(guests::frame))
        .route("/machines/{name}/console", post(guests::open::<B>))
        .route("/keys/{id}", post(guests::keys::<B>))
        .route_layer(from_fn(door::only_operators))
        .route("/machines", get(live::page::<B>))
        .route("/machines/{name}", get(live::page::<B>))
        .route("/", get(live::page::<B>))
        .route("/s/{name}", get(live::page::<B>))
        .route("/what-if", get(live::page::<B>))
        .route("/go", get(live::go::<B>))
        .route("/live", get(live::stream::<B>))
        .route("/logout", post(door::sign_out::<B>))
        .route_layer(from_fn_with_state(Arc::clone(&console), door::only_signed_in::<B>))
        .route("/login", get(door::how::<B>))
        .route("/login/{link}", get(door::greet::<B>).post(door::sign_in::<B>))
        .route("/console.css", asset(css, include_str!("assets/console.css")))
        .route("/console.js", asset(script, include_str!("assets/console.js")))
        .route("/screen.js", asset(script, include_str!("assets/screen.js")))
        .route("/vendor/novnc.js", asset(script, include_str!("assets/vendor/novnc.js")))
        .route("/vendor/xterm.js", asset(script, include_str!("assets/vendor/xterm.js")))
        .route("/vendor/xterm.css", asset(css, include_str!("assets/vendor/xterm.css")))
        .route("/icon.svg", asset("image/svg+xml", include_str!("assets/icon.svg")))
        .route_layer(from_fn(door::protect))
        .with_state(console)
}

impl<B: Backend> Console<B> {
    async fn now(&self) -> Result<Arc<Present>, ApiError> {
        present(&self.backend).await
    }

    async fn show(&self, who: &SessionView, page: &Page) -> Answer {
        let now = self.now().await?;
        let said = lock(&self.said).remove(&who.id);
        Ok(Html(frame::whole(&now, who, page, said).0).into_response())
    }

    /// Goes to the first page, which says what was done.
    fn say(&self, who: &SessionView, said: Said) -> Answer {
        lock(&self.said).insert(who.id.clone(), said);
        Ok(Redirect::to("/").into_response())
    }
}

/// Anybody can claim any author, so the log also names the user who made the link.
fn caller(who: &SessionView) -> Caller {
    let name = pages::parts::name_of(&who.author);
    Caller {
        name: if name == who.user { name.to_owned() } else { format!("{name} ({})", who.user) },
        access: Access::Operator,
    }
}

fn read<T: serde::de::DeserializeOwned>(form: &str) -> Result<T, ApiError> {
    serde_urlencoded::from_str(form)
        .map_err(|_| ApiError::new(hafen_api::ErrorCode::Usage, "this address or form is not complete"))
}
