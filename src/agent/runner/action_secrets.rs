//! Decrypts the secrets that an agent gets with an action.

use super::RunnerInner;
use crate::secrets::{self, DecryptedSecrets, SecretError};
use hafen_model::{ActionKind, AgentRequest};

/// The secrets with which an action runs.
#[derive(Default)]
pub(super) struct ActionSecrets {
    pub decrypted_secrets: DecryptedSecrets,
    /// A line that names the missing secrets, and is put before the agent's output. Empty if none is missing.
    pub warning: String,
}

/// Why an action lacks secrets.
#[derive(Debug, thiserror::Error)]
pub(super) enum ActionSecretsError {
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Unavailable(Vec<SecretError>),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

impl RunnerInner {
    /// Decrypts the secrets of the agent.
    ///
    /// A probe and a stop run even if secrets are missing, because most agents need no password for them. Otherwise a
    /// stop would fail without being tried, which leads to fencing. Also, a node without the service's key could not
    /// report that the service does not run there.
    pub(super) async fn decrypt_secrets(&self, request: &AgentRequest) -> Result<ActionSecrets, ActionSecretsError> {
        if request.definition.resource.secrets.is_empty() {
            return Ok(ActionSecrets::default());
        }
        let definition = request.definition.clone();
        let key_file = self.config.key_file.clone();
        let (decrypted_secrets, errors) = tokio::task::spawn_blocking(move || {
            secrets::decrypt_as_many_as_possible(&definition.resource.secrets, &key_file)
        })
        .await?;
        if errors.is_empty() {
            return Ok(ActionSecrets { decrypted_secrets, warning: String::new() });
        }
        let error = ActionSecretsError::Unavailable(errors);
        let error_message = error.to_string();
        if !matches!(request.kind, ActionKind::Probe | ActionKind::Stop) {
            tracing::warn!(
                resource = %request.instance,
                op = %request.kind,
                faults = error_message,
                "skipped: secrets are unavailable"
            );
            return Err(error);
        }
        tracing::debug!(
            resource = %request.instance,
            op = %request.kind,
            faults = error_message,
            "running the agent without its secrets"
        );
        Ok(ActionSecrets {
            decrypted_secrets,
            warning: format!("(the agent ran without its secrets: {error_message})\n"),
        })
    }
}
