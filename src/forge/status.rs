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
    /// [`ForgeError`]. If [`ForgeError::is_transient`] is true for it, the forge may have set the status all the same.
    pub async fn set_status(
        &self,
        status: &CommitStatus,
        context: &str,
        target_url: Option<&str>,
    ) -> Result<(), ForgeError> {
        let revision = &status.revision;
        let body = dialect::status_body(self.provider, status, context, target_url);
        let result = match self.provider {
            Provider::GitLab => self.set_in_pipelines(status, context, body).await,
            Provider::GitHub | Provider::Gitea => self.post_status(revision, status.state, &body).await,
        };
        match result {
            Err(ForgeError::ServerError { status: 500, .. }) if self.is_unknown_to_gitea(revision).await => {
                Err(ForgeError::UnknownCommit { revision: revision.clone() })
            }
            result => result.map_err(|error| dialect::map_unknown_commit(error, revision)),
        }
    }

    async fn post_status(&self, revision: &Revision, state: CommitState, body: &Value) -> Result<(), ForgeError> {
        let path = dialect::status_path(self.provider, &self.project, revision);
        match self.http.request_json(Method::POST, &path, Some(body)).await {
            Err(ForgeError::Refused { status: 400, message })
                if dialect::is_already_in_state(self.provider, state, &message) =>
            {
                Ok(())
            }
            result => result.map(drop),
        }
    }

    /// GitLab puts a status into the newest pipeline of the commit. So name each pipeline in which the status is
    /// pending, or it stays pending there.
    async fn set_in_pipelines(&self, status: &CommitStatus, context: &str, body: Value) -> Result<(), ForgeError> {
        let project = dialect::project_path(self.provider, &self.project);
        let revision = &status.revision;
        let name = percent_encode(context);
        let path = format!("{project}/repository/commits/{revision}/statuses?name={name}");
        let existing_statuses = match self.http.request_json(Method::GET, &path, None).await {
            Err(error) if error.is_transient() => return Err(error),
            // The request that follows tells whether this refusal matters.
            result => result.unwrap_or_default(),
        };
        let pending: Vec<&Value> = existing_statuses
            .as_array()
            .into_iter()
            .flatten()
            .filter(|existing| existing["status"] == "pending")
            .collect();
        if pending.is_empty() {
            return self.post_status(revision, status.state, &body).await;
        }
        for existing in pending {
            let mut body = body.clone();
            for key in ["pipeline_id", "ref"].into_iter().filter(|key| !existing[key].is_null()) {
                body[key] = existing[key].clone();
            }
            // GitLab keeps the text of a pending status. Only a new status can have another one.
            if status.state == CommitState::Pending && existing["description"] != body["description"] {
                let mut canceled = body.clone();
                canceled["state"] = "canceled".into();
                self.post_status(revision, CommitState::Superseded, &canceled).await?;
            }
            self.post_status(revision, status.state, &body).await?;
        }
        Ok(())
    }

    /// Gitea answers 500 for the status of an unknown commit, and tells only its admins why.
    async fn is_unknown_to_gitea(&self, revision: &Revision) -> bool {
        let path = format!("{}/git/commits/{revision}", dialect::project_path(self.provider, &self.project));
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
