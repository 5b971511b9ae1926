//! Sets the status of a commit.

use super::{Forge, ForgeError, dialect};
use hafen_model::{CommitState, CommitStatus, Provider, Revision};
use reqwest::Method;
use serde_json::Value;

impl Forge {
    /// Sets the status of a commit. It replaces an earlier status with the same context.
    ///
    /// # Errors
    ///
    /// [`ForgeError`]. If [`ForgeError::may_pass`] is true for it, the forge may have set the status all the same.
    pub async fn set_status(
        &self,
        status: &CommitStatus,
        context: &str,
        target_url: Option<&str>,
    ) -> Result<(), ForgeError> {
        let revision = &status.revision;
        let body = dialect::status_body(self.provider, status, context, target_url);
        let set = match self.provider {
            Provider::GitLab => self.set_in_pipelines(status, context, body).await,
            Provider::GitHub | Provider::Gitea => self.post_status(revision, status.state, &body).await,
        };
        match set {
            Err(ForgeError::Trouble { status: 500, .. }) if self.gitea_lacks(revision).await => {
                Err(ForgeError::UnknownCommit { revision: revision.clone() })
            }
            set => set.map_err(|error| dialect::of_status(error, revision)),
        }
    }

    async fn post_status(&self, revision: &Revision, state: CommitState, body: &Value) -> Result<(), ForgeError> {
        let path = dialect::status_path(self.provider, &self.project, revision);
        match self.http.ask(Method::POST, &path, Some(body)).await {
            Err(ForgeError::Refused { status: 400, words }) if dialect::is_there(self.provider, state, &words) => {
                Ok(())
            }
            answer => answer.map(drop),
        }
    }

    /// GitLab puts a status into the newest pipeline of the commit. So name each pipeline in which the status is pending,
    /// or it stays pending there.
    async fn set_in_pipelines(&self, status: &CommitStatus, context: &str, body: Value) -> Result<(), ForgeError> {
        let (project, revision) = (dialect::project_path(self.provider, &self.project), &status.revision);
        let escaped =
            |byte: u8| if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") };
        let name: String = context.bytes().map(escaped).collect();
        let path = format!("{project}/repository/commits/{revision}/statuses?name={name}");
        let listed = match self.http.ask(Method::GET, &path, None).await {
            Err(error) if error.may_pass() => return Err(error),
            // The request that follows tells whether this refusal matters.
            answer => answer.unwrap_or_default(),
        };
        let pending: Vec<&Value> =
            listed.as_array().into_iter().flatten().filter(|old| old["status"] == "pending").collect();
        if pending.is_empty() {
            return self.post_status(revision, status.state, &body).await;
        }
        for old in pending {
            let mut body = body.clone();
            for key in ["pipeline_id", "ref"].into_iter().filter(|key| !old[key].is_null()) {
                body[key] = old[key].clone();
            }
            // GitLab keeps the text of a pending status. Only a new status can have another one.
            if status.state == CommitState::Pending && old["description"] != body["description"] {
                let mut canceled = body.clone();
                canceled["state"] = "canceled".into();
                self.post_status(revision, CommitState::Superseded, &canceled).await?;
            }
            self.post_status(revision, status.state, &body).await?;
        }
        Ok(())
    }

    /// Gitea answers 500 for the status of an unknown commit, and tells only its admins why.
    async fn gitea_lacks(&self, revision: &Revision) -> bool {
        let path = format!("{}/git/commits/{revision}", dialect::project_path(self.provider, &self.project));
        self.provider == Provider::Gitea
            && matches!(self.http.ask(Method::GET, &path, None).await, Err(ForgeError::Forbidden { status: 404, .. }))
    }
}
