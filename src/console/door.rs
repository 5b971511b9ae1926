//! Who may come in: sessions, their cookie, and the defence against other sites.

use super::pages::{door, frame};
use super::{Answer, Failed, The, Who};
use axum::Extension;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{Html, IntoResponse, Redirect, Response};
use hafen_api::transport::sessions;
use hafen_api::types::SessionView;
use hafen_api::{ApiError, Backend, ErrorCode};

const COOKIE: &str = "__Host-hafen=";
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
                      frame-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// Refuses a POST from another site, which may be another port of this machine.
pub async fn protect(request: Request, next: Next) -> Response {
    let headers = request.headers();
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let host = request.uri().authority().map(|host| host.as_str()).or(text("host"));
    let is_own = match text("sec-fetch-site") {
        Some(site) => site == "same-origin",
        None => host.is_some() && text("origin").and_then(|origin| origin.strip_prefix("https://")) == host,
    };
    let mut answer = match is_own || request.method().is_safe() {
        true => next.run(request).await,
        false => Failed(ApiError::new(ErrorCode::Forbidden, "this request does not come from a page of the console"))
            .into_response(),
    };
    answer.headers_mut().entry(header::CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static(POLICY));
    let headers = [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    answer.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    answer
}

/// The secret of a link is no cookie.
pub fn session(backend: &impl Backend, headers: &HeaderMap) -> Option<SessionView> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let secret = cookies.flat_map(|all| all.split(';')).find_map(|cookie| cookie.trim().strip_prefix(COOKIE))?;
    sessions::find(backend, secret).filter(|session| session.link_ends_ms.is_none())
}

pub async fn only_signed_in<B: Backend>(State(console): The<B>, mut request: Request, next: Next) -> Response {
    let Some(who) = session(&*console.backend, request.headers()) else {
        return Redirect::to("/login").into_response();
    };
    request.extensions_mut().insert(who);
    next.run(request).await
}

pub async fn only_operators(Extension(who): Who, request: Request, next: Next) -> Answer {
    if !who.may_act {
        return Err(ApiError::new(ErrorCode::Forbidden, "this session only reads")
            .hint("`hafen login` makes one that may act")
            .into());
    }
    Ok(next.run(request).await)
}

pub async fn how<B: Backend>(State(console): The<B>) -> Html<String> {
    Html(frame::bare(&door::how("Sign in with a link", &console.backend.node())).0)
}

/// Only shows a button, so that a program which follows links does not use this one up.
pub async fn greet<B: Backend>(State(console): The<B>, Path(link): Path<String>) -> impl IntoResponse {
    let (status, page) = match sessions::find(&*console.backend, &link).filter(|link| link.link_ends_ms.is_some()) {
        Some(link) => (StatusCode::OK, door::greet(&link)),
        None => (StatusCode::FORBIDDEN, door::how("This link was used, or is too old", &console.backend.node())),
    };
    (status, Html(frame::bare(&page).0))
}

pub async fn sign_in<B: Backend>(State(console): The<B>, Path(link): Path<String>) -> Answer {
    let backend = &*console.backend;
    let secret = sessions::open(backend, &link).await.map_err(|error| error.hint("`hafen login` makes a new link"))?;
    let ends_ms = sessions::find(backend, &secret).map_or(0, |session| session.ends_ms);
    Ok(with_cookie(&secret, ends_ms.saturating_sub(backend.wall_ms()), Redirect::to("/")))
}

pub async fn sign_out<B: Backend>(State(console): The<B>, Extension(who): Who) -> Response {
    let later = format!("this browser has forgotten the session; `hafen sessions --end {}` ends it", who.id);
    let ended = sessions::end(&*console.backend, &who.id).await;
    with_cookie("", 0, ended.map(|()| Redirect::to("/login")).map_err(|error| Failed(error.hint(later))))
}

pub async fn list<B: Backend>(State(console): The<B>, Extension(who): Who) -> Answer {
    console.show(&who, &door::sessions(&sessions::list(&*console.backend), &who, console.backend.wall_ms())).await
}

pub async fn end<B: Backend>(State(console): The<B>, Path(id): Path<String>) -> Answer {
    sessions::end(&*console.backend, &id).await?;
    Ok(Redirect::to("/sessions").into_response())
}

fn with_cookie(secret: &str, lasts_ms: u64, answer: impl IntoResponse) -> Response {
    let cookie = format!("{COOKIE}{secret}; Max-Age={}; Path=/; Secure; HttpOnly; SameSite=Lax", lasts_ms / 1_000);
    ([(header::SET_COOKIE, cookie)], answer).into_response()
}
