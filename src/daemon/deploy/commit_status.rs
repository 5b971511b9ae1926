//! Reports the status of a commit to a forge: performs `Effect::Report` and returns the result.
//!
//! Invariants: the function always returns within the time-outs of `forge`. It reads the token anew every time, so that
//! a new token is valid at once. No text contains the token. The cluster never waits for a report.

use crate::secrets;
use hafen_forge::{Forge, ForgeError, Token};
use hafen_model::{CommitStatus, Delivery, ReportTo};
use std::time::Duration;

/// Time-out from reading the token to the last byte of the answer. A new leader waits longer than this before its first
/// report (`reconcile::outbox`), so that no older report can arrive after it.
const TELL_TIMEOUT: Duration = Duration::from_secs(25);

/// Sends a status. Returns the result, and how long the forge wants hafen to wait before the next request.
pub(crate) async fn tell(to: ReportTo, status: &CommitStatus) -> (Delivery, Option<Duration>) {
    let told = tokio::time::timeout(TELL_TIMEOUT, tell_now(to, status)).await;
    told.unwrap_or_else(|_| (Delivery::Failing(ForgeError::TimedOut.to_string()), None))
}

async fn tell_now(to: ReportTo, status: &CommitStatus) -> (Delivery, Option<Duration>) {
    let file = to.token.file.clone();
    let token = tokio::task::spawn_blocking(move || secrets::read(&file)).await;
    let token = match token.map_err(|error| error.to_string()).and_then(|read| read) {
        Ok(token) => token,
        Err(why) => return (Delivery::Failing(why), None),
    };
    match send(&to, &token, status).await {
        Ok(()) => (Delivery::Acknowledged, None),
        Err(error @ ForgeError::UnknownCommit { .. }) => (Delivery::GivenUp(error.to_string()), None),
        Err(error) => {
            let after = error.retry_after();
            (Delivery::Failing(error.to_string().replace(&token, hafen_model::text::redact::HIDDEN)), after)
        }
    }
}

async fn send(to: &ReportTo, token: &str, status: &CommitStatus) -> Result<(), ForgeError> {
    let token = Token::new(token)?;
    let forge = Forge::new(to.provider, &to.url, &to.project, token, to.ca.as_deref())?;
    forge.set_status(status, &to.context, to.target_url.as_deref()).await
}
