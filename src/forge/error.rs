//! The errors of setting a commit status or writing a comment on a forge (GitHub, GitLab or Gitea).

use hafen_model::{Provider, Revision};
use std::time::Duration;

/// An error from a request to a forge. No message contains the access token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForgeError {
    #[error("the token is empty, or contains an invalid character")]
    BadToken,
    #[error("`{url}` is not a valid HTTP or HTTPS URL")]
    BadUrl { url: String },
    #[error("`{project}` is not a valid {provider} project name")]
    BadProject { provider: Provider, project: String },
    #[error("failed to set up the connection: {reason}")]
    ClientSetupFailed { reason: String },
    /// The forge answered with HTTP 401: it does not accept the access token.
    #[error("the git server rejected the token{}", prefix_with_colon(message))]
    Unauthorized { message: String },
    /// HTTP 403, or 404: forges answer 404 for everything that a token may not see.
    #[error("the project does not exist, or the token lacks permission (HTTP {status}{})", prefix_with_colon(message))]
    Forbidden { status: u16, message: String },
    #[error("commit {} does not exist on the git server", revision.short())]
    UnknownCommit { revision: Revision },
    /// Too many requests, from this token or in total. `retry_after` is how long the forge asks to wait.
    #[error("the git server's rate limit was reached (HTTP {status})")]
    Throttled { status: u16, retry_after: Option<Duration> },
    /// An HTTP 4xx response that no more specific variant covers.
    #[error("the git server refused the request (HTTP {status}{})", prefix_with_colon(message))]
    Refused { status: u16, message: String },
    /// An HTTP redirect. It is not followed, because that would send the access token to the new address.
    #[error(
        "the git server redirects to {host}, and hafen does not follow the redirect; \
         configure the current server URL and project name"
    )]
    Redirected { host: String },
    /// HTTP 5xx: the forge itself has a problem.
    #[error("the git server reported an internal error (HTTP {status})")]
    ServerError { status: u16, retry_after: Option<Duration> },
    #[error("the request to the git server timed out")]
    TimedOut,
    #[error("cannot reach the git server: {reason}")]
    Unreachable { reason: String },
    #[error("the git server's response is longer than {limit} bytes")]
    ResponseTooLarge { limit: usize },
    #[error("invalid response from the git server: {reason}")]
    InvalidResponse { reason: String },
    #[error("the merge request has more than {limit} comments")]
    TooManyComments { limit: usize },
}

/// The message of the forge after a colon; empty if there is none.
fn prefix_with_colon(message: &str) -> String {
    if message.is_empty() { String::new() } else { format!(": {message}") }
}

impl ForgeError {
    /// Whether the error is temporary, so that a retry may succeed without any change in the configuration.
    ///
    /// The daemon resends a commit status even after most permanent errors, because an operator may fix their cause. It
    /// gives up only if the forge does not know the commit.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Throttled { .. } | Self::ServerError { .. } | Self::TimedOut | Self::Unreachable { .. } => true,
            Self::BadToken
            | Self::BadUrl { .. }
            | Self::BadProject { .. }
            | Self::ClientSetupFailed { .. }
            | Self::Unauthorized { .. }
            | Self::Forbidden { .. }
            | Self::UnknownCommit { .. }
            | Self::Refused { .. }
            | Self::Redirected { .. }
            | Self::ResponseTooLarge { .. }
            | Self::InvalidResponse { .. }
            | Self::TooManyComments { .. } => false,
        }
    }

    /// The delay from the forge's `Retry-After` header, if it sent one.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Throttled { retry_after, .. } | Self::ServerError { retry_after, .. } => *retry_after,
            Self::BadToken
            | Self::BadUrl { .. }
            | Self::BadProject { .. }
            | Self::ClientSetupFailed { .. }
            | Self::Unauthorized { .. }
            | Self::Forbidden { .. }
            | Self::UnknownCommit { .. }
            | Self::Refused { .. }
            | Self::Redirected { .. }
            | Self::TimedOut
            | Self::Unreachable { .. }
            | Self::ResponseTooLarge { .. }
            | Self::InvalidResponse { .. }
            | Self::TooManyComments { .. } => None,
        }
    }
}
