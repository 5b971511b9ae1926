//! The routes that list and renew the keys of the members.

use crate::Backend;
use crate::error::ApiError;
use crate::report::keys::keys_view;
use crate::transport::access::Caller;
use crate::types::KeysView;
use axum::Json;
use axum::extract::{Extension, State};
use hafen_state::keys::KeyCommand;
use hafen_state::{Command, Feature, Refusal, needs_finished_upgrade};
use std::sync::Arc;

pub async fn list(State(backend): State<Arc<dyn Backend>>) -> Json<KeysView> {
    Json(keys_view(&backend.state()))
}

/// Begins a renewal, unless one is under way. It continues without the caller.
pub async fn renew(
    State(backend): State<Arc<dyn Backend>>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<KeysView>, ApiError> {
    if !backend.state().has(Feature::KeyPinning) {
        return Err(ApiError::refused(needs_finished_upgrade("renewing keys")));
    }
    let command = Command::Keys(KeyCommand::RenewNodeKeys { by: caller.name });
    for result in backend.propose(vec![command]).await?.answers {
        if result != Err(Refusal::NothingToDo) {
            result?;
        }
    }
    Ok(list(State(backend)).await)
}
