//! Signs people in and out, and defends against requests from other sites.

use crate::pages::{auth, layout};
use crate::{ConsoleState, CurrentSession, ErrorPage, PageResult};
use axum::Extension;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{Html, IntoResponse, Redirect, Response};
use hafen_api::transport::sessions;
use hafen_api::types::SessionView;
use hafen_api::{ApiError, Backend, ErrorCode};

const COOKIE_PREFIX: &str = "__Host-hafen=";
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
                      frame-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// Refuses a POST from another origin, including another port of this machine. Adds the security headers to every
/// response.
pub async fn enforce_same_origin(request: Request, next: Next) -> Response {
    let mut response = if request.method().is_safe() || is_same_origin(&request) {
        next.run(request).await
    } else {
        let error = ApiError::new(ErrorCode::Forbidden, "request refused: it was not sent by a page of this console");
        ErrorPage(error).into_response()
    };
    add_security_headers(&mut response);
    response
}

pub fn add_security_headers(response: &mut Response) {
    response
        .headers_mut()
        .entry(header::CONTENT_SECURITY_POLICY)
        .or_insert(HeaderValue::from_static(CONTENT_SECURITY_POLICY));
    let security_headers = [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    response.headers_mut().extend(security_headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
}

fn is_same_origin(request: &Request) -> bool {
    if let Some(site) = header_text(request, "sec-fetch-site") {
        return site == "same-origin";
    }
    // Older browsers send only `Origin`. HTTP/2 has the host in the URI, and HTTP/1.1 in a header.
    let authority = request.uri().authority().map(|authority| authority.as_str());
    let Some(host) = authority.or(header_text(request, "host")) else { return false };
    header_text(request, "origin").and_then(|origin| origin.strip_prefix("https://")) == Some(host)
}

fn header_text<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    request.headers().get(name)?.to_str().ok()
}

/// The session of the request's cookie. The secret of an unused login link is not accepted as a cookie.
pub fn find_session(backend: &dyn Backend, headers: &HeaderMap) -> Option<SessionView> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let secret = cookies
        .flat_map(|header_value| header_value.split(';'))
        .find_map(|cookie| cookie.trim().strip_prefix(COOKIE_PREFIX))?;
    sessions::find(backend, secret).filter(|session| session.link_ends_ms.is_none())
}

/// Redirects to the login page unless the request has a session. With a session, error pages get the navigation bar.
pub async fn require_session(State(console): ConsoleState, mut request: Request, next: Next) -> Response {
    let Some(session) = find_session(&*console.backend, request.headers()) else {
        return Redirect::to("/login").into_response();
    };
    request.extensions_mut().insert(session.clone());
    console.with_navigation_on_error(&session, next.run(request).await).await
}

/// Refuses a session that may only read.
pub async fn require_operator(Extension(session): CurrentSession, request: Request, next: Next) -> PageResult {
    if !session.may_act {
        return Err(ApiError::new(ErrorCode::Forbidden, "this session is read-only")
            .hint("run `hafen login` without `--viewer` to get a session that can make changes")
            .into());
    }
    Ok(next.run(request).await)
}

pub async fn sign_in_help(State(console): ConsoleState) -> Html<String> {
    let page = auth::sign_in_help_page("Sign in with a link", &console.backend.node());
    Html(layout::document_without_navigation(&page).0)
}

/// Shows the page of a login link, with a button that signs in. A plain GET must not sign in, because a link preview in
/// a chat program would use up the one-time link.
pub async fn confirm_sign_in(State(console): ConsoleState, Path(link_secret): Path<String>) -> impl IntoResponse {
    let offered_session =
        sessions::find(&*console.backend, &link_secret).filter(|session| session.link_ends_ms.is_some());
    let (status, page) = match offered_session {
        Some(session) => (StatusCode::OK, auth::confirm_sign_in_page(&session)),
        None => (
            StatusCode::FORBIDDEN,
            auth::sign_in_help_page("This link has expired or was already used", &console.backend.node()),
        ),
    };
    (status, Html(layout::document_without_navigation(&page).0))
}

/// Exchanges the secret of a login link for a session cookie.
pub async fn sign_in(State(console): ConsoleState, Path(link_secret): Path<String>) -> PageResult {
    let backend = &*console.backend;
    let secret = sessions::redeem_login_link(backend, &link_secret)
        .await
        .map_err(|error| error.hint("run `hafen login` to get a new link"))?;
    let ends_ms = sessions::find(backend, &secret).map_or(0, |session| session.ends_ms);
    Ok(with_session_cookie(&secret, ends_ms.saturating_sub(backend.wall_ms()), Redirect::to("/")))
}

/// Ends the session. The browser's cookie is cleared even if the session cannot be ended in the cluster.
pub async fn sign_out(State(console): ConsoleState, Extension(session): CurrentSession) -> Response {
    let fallback_hint =
        format!("this browser is signed out; to end the session itself, run `hafen sessions --end {}`", session.id);
    match sessions::end(&*console.backend, &session.id).await {
        Ok(()) => with_session_cookie("", 0, Redirect::to("/login")),
        Err(error) => with_session_cookie("", 0, ErrorPage(error.hint(fallback_hint))),
    }
}

pub async fn list_sessions(State(console): ConsoleState, Extension(session): CurrentSession) -> PageResult {
    let status = &console.current_status().await?.status;
    let page = auth::sessions_page(&sessions::list(&*console.backend), &session, status, console.backend.wall_ms());
    console.respond_with_page(&session, &page).await
}

pub async fn end_session(State(console): ConsoleState, Path(id): Path<String>) -> PageResult {
    sessions::end(&*console.backend, &id).await?;
    Ok(Redirect::to("/sessions").into_response())
}

fn with_session_cookie(secret: &str, max_age_ms: u64, response: impl IntoResponse) -> Response {
    let cookie =
        format!("{COOKIE_PREFIX}{secret}; Max-Age={}; Path=/; Secure; HttpOnly; SameSite=Lax", max_age_ms / 1_000);
    ([(header::SET_COOKIE, cookie)], response).into_response()
}
