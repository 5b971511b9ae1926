//! Runs work on the git repository without blocking the runtime.

use hafen_model::text::error::error_chain;
use hafen_source::{Repo, SourceError};
use tokio::task::JoinError;

/// Why a git operation failed. The message includes the whole chain of causes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GitError {
    #[error("{}", error_chain(.0))]
    Source(SourceError),
    /// The thread has panicked, or the daemon is shutting down.
    #[error("{0}")]
    Aborted(JoinError),
}

/// Runs a git operation on a blocking thread, so that it does not block the async runtime.
pub(crate) async fn run_git<T: Send + 'static>(
    repo: &Repo,
    work: impl FnOnce(&Repo) -> Result<T, SourceError> + Send + 'static,
) -> Result<T, GitError> {
    let repo = repo.clone();
    // With the box, tokio's code for tasks is compiled once for each type of result, and not for each caller.
    let task: Box<dyn FnOnce() -> Result<T, SourceError> + Send> = Box::new(move || work(&repo));
    match tokio::task::spawn_blocking(task).await {
        Ok(result) => result.map_err(GitError::Source),
        Err(error) => Err(GitError::Aborted(error)),
    }
}
