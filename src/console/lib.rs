//! The web console: the HTML pages that every node serves on the cluster's HTTPS port.
//!
//! `auth` signs people in. `live` serves the pages that follow the cluster, and their event stream. `actions` runs
//! operations, `edit` turns changes into commits, and `guests` connects to guests. `pages` renders views as HTML and
//! does no I/O. `errors` turns failures into pages. `assets` has the style sheet and the scripts.
//!
//! Invariants: only a POST from one of the console's own pages changes anything. No action runs before its plan was
//! shown. All text is escaped. A read-only session sees no manifest and no output of an agent.
//!
//! The console makes no decisions and stores no cluster data. It shows what the `api` crate returns.

mod actions;
mod auth;
mod edit;
mod errors;
mod guests;
mod live;
mod pages;
mod previous_page;
mod restart;

pub use auth::find_session;

use axum::extract::{DefaultBodyLimit, State};
use axum::http::header;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{MethodRouter, get, post};
use axum::{Extension, Router};
use errors::ErrorPage;
use hafen_api::transport::cache::{CachedStatus, present};
use hafen_api::transport::lock;
use hafen_api::types::SessionView;
use hafen_api::{Access, ApiError, Backend, Caller};
use pages::layout::{self, FlashMessage, Page};
use previous_page::PreviousPage;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The maximum size of a submitted form. It fits a file of 4 MiB even if percent-encoding triples each byte.
const MAX_FORM_BYTES: usize = 12 << 20;
const CSS_CONTENT_TYPE: &str = "text/css; charset=utf-8";
const JAVASCRIPT_CONTENT_TYPE: &str = "text/javascript; charset=utf-8";

/// The state that all routes of the console share.
struct WebConsole {
    backend: Arc<dyn Backend>,
    page_cache: Mutex<live::PageCache>,
    /// For each session id: the message about its last action, which its next page shows once.
    flash_messages: Mutex<BTreeMap<String, FlashMessage>>,
}

type ConsoleState = State<Arc<WebConsole>>;
type CurrentSession = Extension<SessionView>;
type PageResult = Result<Response, ErrorPage>;

/// All routes of the console. Each `route_layer` guards the routes that are listed above it.
pub fn router(backend: Arc<dyn Backend>) -> Router {
    let console = Arc::new(WebConsole { backend, page_cache: Mutex::default(), flash_messages: Mutex::default() });

    Router::new()
        .route("/act", get(actions::show_preview).post(actions::execute))
        .route("/edit", get(edit::list_manifests))
        .route(
            "/edit/{*path}",
            get(edit::open_file).post(edit::submit_edit).layer(DefaultBodyLimit::max(MAX_FORM_BYTES)),
        )
        .route(pages::edit::REVERT_PATH, get(edit::revert).post(edit::revert))
        .route("/sessions", get(auth::list_sessions))
        .route("/sessions/{id}/end", post(auth::end_session))
        .route("/new-machine", get(guests::new_guest))
        .route("/machines/{name}/frame", get(guests::guest_console_iframe))
        .route("/machines/{name}/console", post(guests::open_console))
        .route("/keys/{id}", post(guests::send_keys))
        .route_layer(from_fn(auth::require_operator))
        .route("/machines", get(live::live_page))
        .route("/machines/{name}", get(live::live_page))
        .route("/", get(live::live_page))
        .route("/s/{name}", get(live::live_page))
        .route("/n/{name}", get(live::live_page))
        .route("/events", get(live::live_page))
        .route("/what-if", get(live::live_page))
        .route("/go", get(live::redirect_to_search_result))
        .route("/live", get(live::event_stream))
        .route("/logout", post(auth::sign_out))
        .route_layer(from_fn_with_state(Arc::clone(&console), auth::require_session))
        .route("/login", get(auth::sign_in_help))
        .route("/login/{link}", get(auth::confirm_sign_in).post(auth::sign_in))
        .route("/console.css", asset_route(CSS_CONTENT_TYPE, include_str!("assets/console.css")))
        .route("/console.js", asset_route(JAVASCRIPT_CONTENT_TYPE, include_str!("assets/console.js")))
        .route("/screen.js", asset_route(JAVASCRIPT_CONTENT_TYPE, include_str!("assets/screen.js")))
        .route("/vendor/novnc.js", asset_route(JAVASCRIPT_CONTENT_TYPE, include_str!("assets/vendor/novnc.js")))
        .route("/vendor/xterm.js", asset_route(JAVASCRIPT_CONTENT_TYPE, include_str!("assets/vendor/xterm.js")))
        .route("/vendor/xterm.css", asset_route(CSS_CONTENT_TYPE, include_str!("assets/vendor/xterm.css")))
        .route("/icon.svg", asset_route("image/svg+xml", include_str!("assets/icon.svg")))
        .route_layer(from_fn(auth::enforce_same_origin))
        .fallback(errors::unknown_address)
        .with_state(console)
}

/// A route for a file that is compiled into the program.
fn asset_route<S: Clone + Send + Sync + 'static>(content_type: &'static str, text: &'static str) -> MethodRouter<S> {
    get(move || async move { ([(header::CONTENT_TYPE, content_type)], text) })
}

impl WebConsole {
    async fn current_status(&self) -> Result<Arc<CachedStatus>, ApiError> {
        present(&self.backend).await
    }

    /// Responds with a page, including the navigation and the pending flash message.
    async fn respond_with_page(&self, session: &SessionView, page: &Page) -> PageResult {
        let cached_status = self.current_status().await?;
        let flash_message = lock(&self.flash_messages).remove(&session.id);
        Ok(Html(layout::document_with_navigation(&cached_status, session, page, flash_message).0).into_response())
    }

    /// Redirects to the page from which a form was opened, which then shows the message.
    fn redirect_with_flash_message(
        &self,
        session: &SessionView,
        flash: FlashMessage,
        page: &PreviousPage,
    ) -> PageResult {
        lock(&self.flash_messages).insert(session.id.clone(), flash);
        Ok(Redirect::to(page.url()).into_response())
    }
}

/// The identity under which the actions of a session are recorded in the log. The author is freely chosen at login, so
/// the name also includes the system user who created the login link.
fn caller_of(session: &SessionView) -> Caller {
    let name = pages::widgets::author_name(&session.author);
    Caller {
        name: if name == session.user { name.to_owned() } else { format!("{name} ({})", session.user) },
        access: Access::Operator,
    }
}

fn parse_form<T: serde::de::DeserializeOwned>(form: &str) -> Result<T, ApiError> {
    serde_urlencoded::from_str(form)
        .map_err(|_| ApiError::new(hafen_api::ErrorCode::Usage, "a parameter of the URL or form is missing or invalid"))
}
