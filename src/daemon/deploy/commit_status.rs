//! Reports the status of a commit to a forge (a git hosting service such as GitHub). This performs
//! `Effect::SendCommitStatus`.
//!
//! Invariants: a report always ends within the timeouts of the crate `forge`. The token is read for every report, so a
//! new token takes effect at once. No error message contains the token. The cluster never waits for a report.

use hafen_api::transport::secrets;
use hafen_forge::{ForgeClient, ForgeError, ForgeToken};
use hafen_model::text::redact::REDACTED;
use hafen_model::{CommitStatus, ForgeStatusDestination, StatusDelivery};
use std::time::Duration;

/// The timeout of one status report, from reading the token to the last byte of the forge's response. A new leader
/// waits longer than this before its first report (see `reconcile::outbox`), so a report of the previous leader cannot
/// arrive later and overwrite the newer status.
const FORGE_REQUEST_TIMEOUT: Duration = Duration::from_secs(25);

/// Sends the status of a commit to the forge (the git hosting service). Returns the result, and the delay that the
/// forge requests before the next request, if any.
pub(crate) async fn report_commit_status(
    destination: ForgeStatusDestination,
    status: &CommitStatus,
) -> (StatusDelivery, Option<Duration>) {
    let result = tokio::time::timeout(FORGE_REQUEST_TIMEOUT, read_token_and_report(destination, status)).await;
    result.unwrap_or_else(|_| (StatusDelivery::Failing(ForgeError::TimedOut.to_string()), None))
}

async fn read_token_and_report(
    destination: ForgeStatusDestination,
    status: &CommitStatus,
) -> (StatusDelivery, Option<Duration>) {
    let token = match secrets::read_secret(&destination.token.file).await {
        Ok(token) => token,
        Err(error) => return (StatusDelivery::Failing(error.to_string()), None),
    };
    match send_status_to_forge(&destination, &token, status).await {
        Ok(()) => (StatusDelivery::Acknowledged, None),
        Err(error @ ForgeError::UnknownCommit { .. }) => (StatusDelivery::GivenUp(error.to_string()), None),
        Err(error) => {
            let message = error.to_string().replace(&token, REDACTED);
            (StatusDelivery::Failing(message), error.retry_after())
        }
    }
}

async fn send_status_to_forge(
    destination: &ForgeStatusDestination,
    token: &str,
    status: &CommitStatus,
) -> Result<(), ForgeError> {
    let token = ForgeToken::new(token)?;
    let forge = ForgeClient::new(
        destination.provider,
        &destination.url,
        &destination.project,
        token,
        destination.ca.as_deref(),
    )?;
    forge.set_status(status, &destination.context, destination.target_url.as_deref()).await
}
