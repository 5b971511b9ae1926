//! Who may come in: sessions, their cookie, and the defence against other sites.

use crate::pages::{auth, layout};
use crate::{ConsoleBackend, ConsoleState, CurrentSession, ErrorPage, PageResult};
use axum::Extension;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{Html, IntoResponse, Redirect, Response};
use hafen_api::transport::backend::ClusterBackend;
use hafen_api::transport::sessions;
use hafen_api::types::SessionView;
use hafen_api::{ApiError, ErrorCode};

const COOKIE_PREFIX: &str = "__Host-hafen=";
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
                      frame-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// Refuses a POST from another site, which may be another port of this machine.
pub async fn enforce_same_origin(request: Request, next: Next) -> Response {
    let headers = request.headers();
    let header_text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let host = request.uri().authority().map(|host| host.as_str()).or(header_text("host"));
    let is_same_origin = match header_text("sec-fetch-site") {
        Some(site) => site == "same-origin",
        None => host.is_some() && header_text("origin").and_then(|origin| origin.strip_prefix("https://")) == host,
    };
    let mut response = match is_same_origin || request.method().is_safe() {
        true => next.run(request).await,
        false => {
            ErrorPage(ApiError::new(ErrorCode::Forbidden, "this request does not come from a page of the console"))
                .into_response()
        }
    };
    response
        .headers_mut()
        .entry(header::CONTENT_SECURITY_POLICY)
        .or_insert(HeaderValue::from_static(CONTENT_SECURITY_POLICY));
    let headers = [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

/// The secret of a link is no cookie.
pub fn find_session(backend: &impl ClusterBackend, headers: &HeaderMap) -> Option<SessionView> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let secret = cookies
        .flat_map(|header_value| header_value.split(';'))
        .find_map(|cookie| cookie.trim().strip_prefix(COOKIE_PREFIX))?;
    sessions::find(backend, secret).filter(|session| session.link_ends_ms.is_none())
}

pub async fn require_session<B: ClusterBackend>(
    State(console): ConsoleState<B>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(session) = find_session(&*console.backend, request.headers()) else {
        return Redirect::to("/login").into_response();
    };
    request.extensions_mut().insert(session);
    next.run(request).await
}

pub async fn require_operator(Extension(session): CurrentSession, request: Request, next: Next) -> PageResult {
    if !session.may_act {
        return Err(ApiError::new(ErrorCode::Forbidden, "this session only reads")
            .hint("`hafen login` makes one that may act")
            .into());
    }
    Ok(next.run(request).await)
}

pub async fn sign_in_help<B: ClusterBackend>(State(console): ConsoleState<B>) -> Html<String> {
    Html(layout::bare_document(&auth::sign_in_help("Sign in with a link", &console.backend.node())).0)
}

/// Only shows a button, so that a program which follows links does not use this one up.
pub async fn confirm_sign_in<B: ClusterBackend>(
    State(console): ConsoleState<B>,
    Path(link): Path<String>,
) -> impl IntoResponse {
    let (status, page) = match sessions::find(&*console.backend, &link).filter(|link| link.link_ends_ms.is_some()) {
        Some(link) => (StatusCode::OK, auth::confirm_sign_in(&link)),
        None => {
            (StatusCode::FORBIDDEN, auth::sign_in_help("This link was used, or is too old", &console.backend.node()))
        }
    };
    (status, Html(layout::bare_document(&page).0))
}

pub async fn sign_in<B: ClusterBackend>(State(console): ConsoleState<B>, Path(link): Path<String>) -> PageResult {
    let backend = &*console.backend;
    let secret =
        sessions::redeem_link(backend, &link).await.map_err(|error| error.hint("`hafen login` makes a new link"))?;
    let ends_ms = sessions::find(backend, &secret).map_or(0, |session| session.ends_ms);
    Ok(with_cookie(&secret, ends_ms.saturating_sub(backend.wall_ms()), Redirect::to("/")))
}

pub async fn sign_out<B: ClusterBackend>(
    State(console): ConsoleState<B>,
    Extension(session): CurrentSession,
) -> Response {
    let fallback_hint =
        format!("this browser has forgotten the session; `hafen sessions --end {}` ends it", session.id);
    let result = sessions::end(&*console.backend, &session.id).await;
    with_cookie("", 0, result.map(|()| Redirect::to("/login")).map_err(|error| ErrorPage(error.hint(fallback_hint))))
}

pub async fn list_sessions<B: ConsoleBackend>(
    State(console): ConsoleState<B>,
    Extension(session): CurrentSession,
) -> PageResult {
    console
        .show(&session, &auth::sessions_page(&sessions::list(&*console.backend), &session, console.backend.wall_ms()))
        .await
}

pub async fn end_session<B: ClusterBackend>(State(console): ConsoleState<B>, Path(id): Path<String>) -> PageResult {
    sessions::end(&*console.backend, &id).await?;
    Ok(Redirect::to("/sessions").into_response())
}

fn with_cookie(secret: &str, max_age_ms: u64, response: impl IntoResponse) -> Response {
    let cookie =
        format!("{COOKIE_PREFIX}{secret}; Max-Age={}; Path=/; Secure; HttpOnly; SameSite=Lax", max_age_ms / 1_000);
    ([(header::SET_COOKIE, cookie)], response).into_response()
}
