//! Sets the status of a commit.

use super::{ForgeClient, ForgeError, dialect};
use hafen_model::{CommitState, CommitStatus, Provider, Revision};
use reqwest::Method;
use serde_json::Value;

impl ForgeClient {
    /// Sets the status of a commit. It replaces an earlier status with the same context.
    ///
    /// # Errors
    ///
    /// [`ForgeError`]. After a transient error ([`ForgeError::is_transient`]) the forge may still have set the status.
    pub async fn set_status(
        &self,
        status: &CommitStatus,
        context: &str,
        target_url: Option<&str>,
    ) -> Result<(), ForgeError> {
        let revision = &status.revision;
        let body = dialect::commit_status_json(self.provider, status, context, target_url);
        let result = match self.provider {
            Provider::GitLab => self.set_status_in_gitlab_pipelines(status, context, body).await,
            Provider::GitHub | Provider::Gitea => self.post_status(revision, status.state, &body).await,
        };
        match result {
            Err(ForgeError::ServerError { status: 500, .. }) if self.is_commit_unknown_to_gitea(revision).await => {
                Err(ForgeError::UnknownCommit { revision: revision.clone() })
            }
            result => result.map_err(|error| dialect::to_unknown_commit_error(error, revision)),
        }
    }

    async fn post_status(&self, revision: &Revision, state: CommitState, body: &Value) -> Result<(), ForgeError> {
        let path = dialect::commit_status_api_path(self.provider, &self.project, revision);
        match self.http.request_json(Method::POST, &path, Some(body)).await {
            Err(ForgeError::Refused { status: 400, message })
                if dialect::is_commit_already_in_state(self.provider, state, &message) =>
            {
                Ok(())
            }
            result => result.map(drop),
        }
    }

    /// Sets a commit status on GitLab, in every pipeline where that status is pending. By default GitLab updates only
    /// the commit's newest pipeline, so the status would stay pending in older pipelines.
    async fn set_status_in_gitlab_pipelines(
        &self,
        status: &CommitStatus,
        context: &str,
        body: Value,
    ) -> Result<(), ForgeError> {
        let project = dialect::project_api_path(self.provider, &self.project);
        let revision = &status.revision;
        let name = percent_encode(context);
        let path = format!("{project}/repository/commits/{revision}/statuses?name={name}");
        let existing_statuses = match self.http.request_json(Method::GET, &path, None).await {
            Err(error) if error.is_transient() => return Err(error),
            // Ignore a permanent error of this lookup. If the error matters, the POST below fails too and reports it.
            result => result.unwrap_or_default(),
        };
        let pending_statuses: Vec<&Value> = existing_statuses
            .as_array()
            .into_iter()
            .flatten()
            .filter(|existing_status| existing_status["status"] == "pending")
            .collect();
        if pending_statuses.is_empty() {
            return self.post_status(revision, status.state, &body).await;
        }
        for existing_status in pending_statuses {
            let mut body = body.clone();
            for key in ["pipeline_id", "ref"].into_iter().filter(|key| !existing_status[key].is_null()) {
                body[key] = existing_status[key].clone();
            }
            // GitLab cannot change the description of a pending status. So cancel the old status before posting the new
            // one.
            if status.state == CommitState::Pending && existing_status["description"] != body["description"] {
                let mut canceled_body = body.clone();
                canceled_body["state"] = "canceled".into();
                self.post_status(revision, CommitState::Superseded, &canceled_body).await?;
            }
            self.post_status(revision, status.state, &body).await?;
        }
        Ok(())
    }

    /// Whether the forge is Gitea and does not know the commit. This needs a separate request: setting the status of an
    /// unknown commit fails with a bare HTTP 500.
    async fn is_commit_unknown_to_gitea(&self, revision: &Revision) -> bool {
        let path = format!("{}/git/commits/{revision}", dialect::project_api_path(self.provider, &self.project));
        self.provider == Provider::Gitea
            && matches!(
                self.http.request_json(Method::GET, &path, None).await,
                Err(ForgeError::Forbidden { status: 404, .. })
            )
    }
}

fn percent_encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() {
            encoded.push(char::from(byte));
        } else {
            encoded += &format!("%{byte:02X}");
        }
    }
    encoded
}
