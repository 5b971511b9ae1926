//! Turns errors into pages. Somebody who is signed in keeps the navigation bar.

use crate::pages::{self, layout};
use crate::{ConsoleState, WebConsole, auth};
use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{Html, IntoResponse, Response};
use hafen_api::types::SessionView;
use hafen_api::{ApiError, ErrorCode};

/// The paths of the API and of the routes between nodes begin with these. Programs call them, and take a plain 404 to
/// mean that this version lacks the route.
const API_PATHS: [&str; 2] = ["/v1/", "/node/"];

/// An API error that is rendered as an HTML page.
pub struct ErrorPage(pub ApiError);

impl From<ApiError> for ErrorPage {
    fn from(error: ApiError) -> Self {
        Self(error)
    }
}

impl IntoResponse for ErrorPage {
    fn into_response(self) -> Response {
        let document = layout::document_without_navigation(&pages::auth::error_page(&self.0));
        (self.0.code.status(), Extension(self.0), Html(document.0)).into_response()
    }
}

/// Answers a request that no route matches.
pub async fn unknown_address(State(console): ConsoleState, uri: Uri, headers: HeaderMap) -> Response {
    if API_PATHS.iter().any(|path| uri.path().starts_with(path)) {
        return StatusCode::NOT_FOUND.into_response();
    }
    let error = ApiError::new(ErrorCode::NoSuchObject, "page not found");
    let mut response = ErrorPage(error).into_response();
    if let Some(session) = auth::find_session(&*console.backend, &headers) {
        response = console.with_navigation_on_error(&session, response).await;
    }
    auth::add_security_headers(&mut response);
    response
}

impl WebConsole {
    /// Gives a response that reports an error the navigation bar. Returns any other response as it is.
    pub(crate) async fn with_navigation_on_error(&self, session: &SessionView, response: Response) -> Response {
        let (mut parts, body) = response.into_parts();
        let error = match parts.extensions.remove::<ApiError>() {
            Some(error) => error,
            // The web framework has refused the request, for example because its query is incomplete.
            None if parts.status.is_client_error() => {
                ApiError::new(ErrorCode::Usage, format!("invalid request: {}", parts.status))
            }
            None => return Response::from_parts(parts, body),
        };
        let Ok(cached_status) = self.current_status().await else { return Response::from_parts(parts, body) };
        let page = pages::auth::error_page(&error);
        let document = layout::document_with_navigation(&cached_status, session, &page, None);
        // The body is replaced, so the headers that describe the old one must go.
        parts.headers.remove(axum::http::header::CONTENT_TYPE);
        parts.headers.remove(axum::http::header::CONTENT_LENGTH);
        (parts, Html(document.0)).into_response()
    }
}
