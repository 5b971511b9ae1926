//! Reports to GitHub, GitLab or Gitea: sets the status of a commit, or writes a comment on a merge request.
//!
//! A forge is such a git hosting service. The caller passes a project, an access token, and the status or comment. If
//! the forge does not accept the request, a [`ForgeError`] says whether a retry is worthwhile, and when.
//!
//! Invariants: a report that is sent twice appears once (a status is identified by its context, a comment by its hidden
//! first line); a redirect is never followed, because the token would be sent along; every answer is bounded in size
//! and time; no error contains the token.
//!
//! Deliberately absent: when to send a report and when to repeat it (`reconcile`), who may send it (the leader), and
//! reading commits.
//!
//! The module `dialect` has the differences between the three forges, and `http` sends the requests. `status` sets
//! commit statuses, and `comment` writes comments.

mod comment;
mod dialect;
mod error;
mod http;
mod status;
#[cfg(test)]
mod tests;
mod tls;

pub use comment::{ForgeCommentResult, MAX_COMMENT_BYTES};
pub use error::ForgeError;
pub use http::{http_client, root_cause_message};

use hafen_model::Provider;
use http::ForgeHttpClient;
use std::fmt;

/// The access token of a forge. Its `Debug` output does not show it.
#[derive(Clone)]
pub struct ForgeToken(String);

impl ForgeToken {
    /// # Errors
    ///
    /// [`ForgeError::BadToken`]: the token is empty, or contains characters that a header cannot have, such as a line
    /// break.
    pub fn new(text: &str) -> Result<Self, ForgeError> {
        let text = text.trim();
        let is_valid = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        if is_valid { Ok(Self(text.to_owned())) } else { Err(ForgeError::BadToken) }
    }
}

impl fmt::Debug for ForgeToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// A client for one project on a forge (GitHub, GitLab or Gitea), authenticated by an access token.
#[derive(Debug)]
pub struct ForgeClient {
    provider: Provider,
    project: String,
    http: ForgeHttpClient,
}

impl ForgeClient {
    /// Creates a client. `url` is the web URL of the forge. `ca_file` is a PEM file with CA certificates to trust in
    /// addition to the system's.
    ///
    /// # Errors
    ///
    /// [`ForgeError::BadUrl`], [`ForgeError::BadProject`] or [`ForgeError::ClientSetupFailed`]: nothing was sent.
    pub fn new(
        provider: Provider,
        url: &str,
        project: &str,
        token: ForgeToken,
        ca_file: Option<&str>,
    ) -> Result<Self, ForgeError> {
        if !provider.is_valid_project(project) {
            return Err(ForgeError::BadProject { provider, project: project.to_owned() });
        }
        let base_url = dialect::api_base_url(provider, url)?;
        Ok(Self {
            provider,
            project: project.to_owned(),
            http: ForgeHttpClient::new(provider, base_url, token, ca_file)?,
        })
    }
}
