//! Says why the health checks of running services fail. A check seldom knows that, and the service often logs it.

use super::{AgentRunner, RunnerInner};
use crate::health::HealthCheckResult;
use crate::redact::{redact, secret_values};
use hafen_model::{AgentRef, Resource, ResourceId};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

/// What a service has logged within this time before a failed check may explain it.
pub(super) const RECENT_OUTPUT: Duration = Duration::from_secs(10);

/// The first failure may have another cause than the later ones, such as the restart of a database. So the service is
/// quoted again, after pauses that double from this one, because each new text costs a log entry.
const MIN_QUOTE_PAUSE: Duration = Duration::from_secs(5);

/// Why each check fails that has not passed since.
#[derive(Default)]
pub(super) struct CheckFailures(Mutex<BTreeMap<ResourceId, CheckFailure>>);

#[derive(Clone)]
struct CheckFailure {
    /// What the check itself has said.
    reason: String,
    /// The reason, and what the service has logged.
    text: String,
    first_quoted_at: SystemTime,
    quoted_at: SystemTime,
}

impl CheckFailure {
    fn is_outdated(&self, now: SystemTime) -> bool {
        let pause = self.quoted_at.duration_since(self.first_quoted_at).unwrap_or_default().max(MIN_QUOTE_PAUSE);
        now >= self.quoted_at + pause
    }

    /// A service that has logged nothing new keeps its last words, as long as the check says the same.
    fn updated_by(self, newer: Self) -> Self {
        let is_news = newer.reason != self.reason || newer.text != newer.reason;
        let text = if is_news { newer.text } else { self.text };
        Self { text, first_quoted_at: self.first_quoted_at, ..newer }
    }
}

impl CheckFailures {
    pub fn forget(&self, resource: &ResourceId) {
        self.lock().remove(resource);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ResourceId, CheckFailure>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AgentRunner {
    pub fn check_failures(&self) -> BTreeMap<ResourceId, String> {
        self.inner.check_failures.lock().iter().map(|(name, failure)| (name.clone(), failure.text.clone())).collect()
    }

    /// Takes the result of a check that has run outside of an action.
    pub async fn note_check_result(&self, name: &ResourceId, resource: &Resource, result: &HealthCheckResult) {
        self.inner.note_check_result(name, resource, result).await;
    }
}

impl RunnerInner {
    pub(super) async fn note_check_result(&self, name: &ResourceId, resource: &Resource, result: &HealthCheckResult) {
        let HealthCheckResult::Failed(reason) = result else { return self.check_failures.forget(name) };
        let now = SystemTime::now();
        let previous = self.check_failures.lock().get(name).cloned();
        if previous.as_ref().is_some_and(|previous| !previous.is_outdated(now)) {
            return;
        }
        let since = previous.as_ref().map_or(now - RECENT_OUTPUT, |previous| previous.quoted_at);
        let text = self.quote_service(resource, reason.clone(), since).await;
        let without_secrets = |text| self.file_host.store.redact(redact(text, &secret_values(&resource.params)));
        let mut failure = CheckFailure {
            reason: without_secrets(reason.clone()),
            text: without_secrets(text),
            first_quoted_at: now,
            quoted_at: now,
        };
        if let Some(previous) = previous {
            failure = previous.updated_by(failure);
        }
        self.check_failures.lock().insert(name.clone(), failure);
    }

    /// Adds what a service has logged since `began`. Only the output of a unit has a known place.
    pub(super) async fn quote_service(&self, resource: &Resource, sentence: String, began: SystemTime) -> String {
        match &resource.agent {
            AgentRef::Systemd { unit } => self.systemd.quote_messages(unit, sentence, began).await,
            AgentRef::Ocf { .. } | AgentRef::Foreign { .. } => sentence,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure_at(second: u64, reason: &str, output: &str) -> CheckFailure {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(second);
        CheckFailure { reason: reason.into(), text: format!("{reason}{output}"), first_quoted_at: now, quoted_at: now }
    }

    #[test]
    fn newer_output_replaces_the_first_and_silence_does_not() {
        let mut failure = failure_at(0, "503", ": connection refused");
        for (newer, expected) in [
            (failure_at(5, "503", ": wrong password"), "503: wrong password"),
            (failure_at(10, "503", ""), "503: wrong password"),
            (failure_at(20, "timed out", ""), "timed out"),
        ] {
            failure = failure.updated_by(newer);
            assert_eq!(failure.text, expected);
        }
    }

    #[test]
    fn a_lasting_failure_is_quoted_ever_more_seldom() {
        let mut failure = failure_at(0, "503", "");
        let mut seconds = Vec::new();
        for second in 1..100 {
            let newer = failure_at(second, "503", "");
            if failure.is_outdated(newer.quoted_at) {
                failure = failure.updated_by(newer);
                seconds.push(second);
            }
        }
        assert_eq!(seconds, [5, 10, 20, 40, 80]);
    }
}
