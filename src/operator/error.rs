//! Errors of the API: a code, which the command line turns into its exit code, and a message with hints.

use super::types::{ApiVersion, ErrorKind};
use axum_core::response::{IntoResponse, Response};
use hafen_model::open_enum::allow_other_values;
use hafen_model::text::suggest;
use http::{StatusCode, header};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The kind of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum ErrorCode {
    /// The request is not valid.
    Usage,
    /// The caller may not do this.
    Forbidden,
    NoSuchObject,
    NoQuorum,
    /// The request was refused because it could do harm.
    Unsafe,
    /// The cluster refused the request: its state has changed, or does not allow this at present.
    Refused,
    /// The request may or may not have had an effect.
    Unknown,
    TimedOut,
    /// A required resource would have no eligible node.
    NotPlaced,
    /// A bug in hafen.
    Internal,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

impl ErrorCode {
    pub fn status(self) -> StatusCode {
        match self {
            Self::Usage => StatusCode::BAD_REQUEST,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::NoSuchObject => StatusCode::NOT_FOUND,
            Self::NoQuorum => StatusCode::SERVICE_UNAVAILABLE,
            Self::Unsafe | Self::Refused | Self::NotPlaced => StatusCode::CONFLICT,
            Self::Unknown | Self::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            Self::Internal | Self::Other => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

/// A failed request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    pub code: ErrorCode,
    pub message: String,
    /// What to do next. Each hint is a sentence without a full stop.
    pub hints: Vec<String>,
}

impl ApiError {
    /// An error that only a bug or a broken machine can cause.
    pub fn internal(error: impl ToString) -> Self {
        Self::new(ErrorCode::Internal, error.to_string())
    }

    /// The error for a request that the cluster cannot carry out in its current state.
    pub fn refused(reason: impl ToString) -> Self {
        Self::new(ErrorCode::Refused, reason.to_string())
    }

    /// The error for a request that needs manifests, while none have been pushed yet.
    pub fn no_manifests() -> Self {
        Self::new(ErrorCode::NoSuchObject, "no manifests have been pushed yet")
    }

    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hints: Vec::new() }
    }
    /// Appends a hint that tells the user what to do next.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hints.push(hint.into());
        self
    }

    /// Adds a hint for an unknown name: the closest known name, or else the command that lists all names.
    pub fn suggest_name<'a>(
        self,
        name: &str,
        known_names: impl IntoIterator<Item = &'a str>,
        list_command: &str,
    ) -> Self {
        match suggest::closest_match(name, known_names) {
            Some(closest) => self.hint(format!("did you mean `{closest}`?")),
            None => self.hint(format!("`{list_command}` lists the valid names")),
        }
    }
}

impl From<hafen_state::port::ProposeError> for ApiError {
    fn from(error: hafen_state::port::ProposeError) -> Self {
        use hafen_state::port::ProposeError;
        match &error {
            ProposeError::NoLeader => Self::new(ErrorCode::NoQuorum, "no quorum: no leader could be reached")
                .hint("run `hafen status` on the other nodes to see which nodes are up"),
            ProposeError::Unknown(_) => Self::new(ErrorCode::Unknown, error.to_string())
                .hint("the request may still take effect; check `hafen status` before you try again"),
            ProposeError::TooLarge { .. } => Self::new(ErrorCode::Usage, error.to_string()),
            ProposeError::Unreadable(_) => Self::new(ErrorCode::Internal, error.to_string()),
        }
    }
}

impl From<hafen_state::Refusal> for ApiError {
    fn from(refusal: hafen_state::Refusal) -> Self {
        use hafen_state::Refusal as R;
        let code = match &refusal {
            R::UnknownNode { .. } | R::UnknownResource { .. } | R::NoClaim { .. } | R::NoAttempt { .. } => {
                ErrorCode::NoSuchObject
            }
            R::NotAllowed { .. } | R::FencedBoot { .. } | R::LimitReached { .. } | R::OverLimit { .. } => {
                ErrorCode::Unsafe
            }
            R::StaleIncarnation { .. }
            | R::NotLeader
            | R::NotOnline { .. }
            | R::PreviousBootNotEnded { .. }
            | R::WrongEpoch { .. }
            | R::AlreadyClaimed { .. }
            | R::NotAssigned { .. }
            | R::PreconditionNotMet { .. }
            | R::NotProbed { .. }
            | R::WrongPhase { .. }
            | R::StaleObservation
            | R::IncompleteSpec { .. }
            | R::BadSpec { .. }
            | R::TargetMoved { .. }
            | R::RolledBack { .. }
            | R::AttemptOpen { .. }
            | R::NothingToDo
            | R::TooLarge { .. } => ErrorCode::Refused,
        };
        Self::new(code, refusal.to_string())
    }
}

/// The JSON form of an [`ApiError`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ErrorView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: ErrorKind,
    pub code: ErrorCode,
    pub message: String,
    #[serde(default)]
    pub hints: Vec<String>,
}

impl From<ErrorView> for ApiError {
    fn from(view: ErrorView) -> Self {
        Self { code: view.code, message: view.message, hints: view.hints }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = self.code.status();
        let view = ErrorView {
            api_version: ApiVersion::default(),
            kind: ErrorKind::default(),
            code: self.code,
            message: self.message,
            hints: self.hints,
        };
        let body = serde_json::to_string(&view).expect("a view has only strings");
        (status, [(header::CONTENT_TYPE, "application/json")], body).into_response()
    }
}
