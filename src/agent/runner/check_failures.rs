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

/// The first failure of each check since it last passed. Later ones would write to the log at every check.
#[derive(Default)]
pub(super) struct CheckFailures(Mutex<BTreeMap<ResourceId, String>>);

impl CheckFailures {
    pub fn forget(&self, resource: &ResourceId) {
        self.lock().remove(resource);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ResourceId, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AgentRunner {
    pub fn check_failures(&self) -> BTreeMap<ResourceId, String> {
        self.inner.check_failures.lock().clone()
    }

    /// Takes the result of a check that has run outside of an action.
    pub async fn note_check_result(&self, name: &ResourceId, resource: &Resource, result: &HealthCheckResult) {
        self.inner.note_check_result(name, resource, result).await;
    }
}

impl RunnerInner {
    pub(super) async fn note_check_result(&self, name: &ResourceId, resource: &Resource, result: &HealthCheckResult) {
        let HealthCheckResult::Failed(reason) = result else { return self.check_failures.forget(name) };
        if self.check_failures.lock().contains_key(name) {
            return;
        }
        let failure = self.quote_service(resource, reason.clone(), SystemTime::now() - RECENT_OUTPUT).await;
        let failure = self.file_host.store.redact(redact(failure, &secret_values(&resource.params)));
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
