//! The routes that create, list and revoke tokens.

use crate::Backend;
use crate::error::{ApiError, ErrorCode};
use crate::transport::access::Caller;
use crate::types::{ListedToken, TokenRequest, TokenRoleName, TokenView, TokensView};
use axum::Json;
use axum::extract::{Extension, Path, State};
use hafen_state::{Feature, StoredTokenRole, TokenCommand};
use std::sync::Arc;

pub async fn create(
    State(backend): State<Arc<dyn Backend>>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<TokenRequest>,
) -> Result<Json<TokenView>, ApiError> {
    if let Some(name) = &request.name {
        if !hafen_manifest::names::is_valid_name(name) {
            return Err(ApiError::new(ErrorCode::Usage, format!("{name:?} is not a valid name for a token"))
                .hint("use letters, digits, `-`, `_` and `.`, as in `--name prometheus`"));
        }
        if !backend.state().has(Feature::NamedTokens) {
            return Err(ApiError::refused(hafen_state::needs_finished_upgrade("a token with a name"))
                .hint("or leave out `--name`"));
        }
    }
    backend.operator()?.create_token(request, caller).await.map(Json)
}

pub async fn list(State(backend): State<Arc<dyn Backend>>) -> Json<TokensView> {
    let (state, now_ms) = (backend.state(), backend.log_clock_ms());
    let mut tokens = Vec::new();
    for (id, token) in state.tokens.iter().filter(|(_, token)| token.expires_ms > now_ms) {
        let does_expire = token.expires_ms < TokenView::NEVER_MS;
        tokens.push(ListedToken {
            name: state.token_name(*id),
            role: match token.role {
                StoredTokenRole::Node => TokenRoleName::Node,
                StoredTokenRole::Viewer => TokenRoleName::Viewer,
                StoredTokenRole::Operator => TokenRoleName::Operator,
            },
            by: token.by.clone(),
            node: state.token_details.get(id).map(|details| details.node.to_string()),
            used_by: token.used_by.as_ref().map(ToString::to_string),
            expires_ms: does_expire.then(|| backend.wall_ms() + (token.expires_ms - now_ms)),
        });
    }
    tokens.sort_by(|a, b| a.name.cmp(&b.name));
    Json(TokensView { tokens, ..TokensView::default() })
}

/// Returns the remaining tokens.
pub async fn revoke(
    State(backend): State<Arc<dyn Backend>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Json<TokensView>, ApiError> {
    let state = backend.state();
    let Some(id) = state.find_token(&name, backend.log_clock_ms()) else {
        // The name is not repeated, because somebody may have passed the secret itself.
        return Err(ApiError::new(ErrorCode::NoSuchObject, "no valid token has this name")
            .hint("`hafen token --list` shows the names"));
    };
    let command = TokenCommand::Revoke { id, by: caller.name }.for_feature_level(state.feature_level);
    for result in backend.propose(vec![command]).await?.answers {
        result?;
    }
    Ok(list(State(backend)).await)
}
