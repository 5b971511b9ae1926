//! Retries of operations whose agent could not be executed at all. They are retried for
//! [`retry_period`], and then reported.
//!
//! This module records each result with [`hafen_model::ExecStatus::NotRun`]. It tracks since when the agent could not
//! be executed, and when the next try is due.

use crate::context::Context;
use crate::problems::LocalProblem;
use hafen_model::{ActionKind, Epoch};
use hafen_state::{ClaimKey, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// The delay between two tries to execute an agent. A repair, such as mounting a missing file system, takes effect
/// within this time.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// If an operation cannot be run for longer than this, the status shows it, and other nodes are preferred.
const LASTING_FAILURE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default)]
pub(super) struct AgentExecRetries {
    retries: BTreeMap<ClaimKey, AgentExecRetry>,
    /// The claims whose start action was executed at least once, with any result.
    executed_starts: BTreeMap<ClaimKey, Epoch>,
}

#[derive(Debug, Clone)]
struct AgentExecRetry {
    kind: ActionKind,
    epoch: Epoch,
    failing_since: Duration,
    /// When the next try is due. None: the operation may be tried now.
    retry_at: Option<Duration>,
    error: String,
}

impl AgentExecRetries {
    /// Removes the retry delays that have expired.
    pub fn expire_delays(&mut self, now: Duration) {
        for retry in self.retries.values_mut() {
            retry.retry_at.take_if(|at| *at <= now);
        }
    }

    /// Whether an operation on this instance waits for its next try. A monitor that could not be run does not delay
    /// other operations.
    pub fn is_waiting_for_retry(&self, key: &ClaimKey) -> bool {
        self.retries.get(key).is_some_and(|retry| retry.retry_at.is_some() && retry.kind != ActionKind::Monitor)
    }

    pub fn next_due(&self) -> Option<Duration> {
        self.retries.values().filter_map(|retry| retry.retry_at).min()
    }

    /// Records that the agent was executed, which ends the retries for this instance.
    pub fn record_executed(&mut self, key: &ClaimKey, kind: ActionKind, epoch: Epoch) {
        self.retries.remove(key);
        if kind == ActionKind::Start {
            self.executed_starts.insert(key.clone(), epoch);
        }
    }

    /// Whether the start action was executed under this claim. If so, the instance may be running, even if the report
    /// was lost and the agent cannot be executed now.
    pub fn was_start_executed(&self, key: &ClaimKey, epoch: Epoch) -> bool {
        self.executed_starts.get(key) == Some(&epoch)
    }

    pub fn is_retrying_start(&self, key: &ClaimKey) -> bool {
        self.retries.get(key).is_some_and(|retry| retry.kind == ActionKind::Start)
    }

    pub fn forget_ended_claims(&mut self, state: &State) {
        self.retries.retain(|key, retry| has_claim(state, key, retry.epoch));
        self.executed_starts.retain(|key, epoch| has_claim(state, key, *epoch));
    }

    /// Schedules the next try of an operation that could not be run. Returns since when it has been failing.
    pub fn record_failure(
        &mut self,
        key: &ClaimKey,
        kind: ActionKind,
        epoch: Epoch,
        error: &str,
        now: Duration,
    ) -> Duration {
        let failing_since = match self.retries.get(key) {
            Some(previous) if previous.epoch == epoch && is_same_attempt(previous.kind, kind) => previous.failing_since,
            Some(_) | None => now,
        };
        let retry =
            AgentExecRetry { kind, epoch, failing_since, retry_at: Some(now + RETRY_DELAY), error: error.to_owned() };
        self.retries.insert(key.clone(), retry);
        failing_since
    }

    /// One problem for each operation whose agent could not be executed for [`LASTING_FAILURE`] or longer.
    pub fn problems(&self, cx: &Context) -> Vec<LocalProblem> {
        let mut problems = Vec::new();
        for (key, retry) in &self.retries {
            if cx.elapsed(retry.failing_since) >= LASTING_FAILURE {
                problems.push(LocalProblem::AgentNotRun {
                    key: key.clone(),
                    action: retry.kind,
                    error: retry.error.clone(),
                });
            }
        }
        problems
    }
}

/// Monitors run between the tries of a notification, and must not make its wait begin again.
fn is_same_attempt(previous: ActionKind, next: ActionKind) -> bool {
    let only_observes = |kind| matches!(kind, ActionKind::Monitor | ActionKind::Notify);
    previous == next || (only_observes(previous) && only_observes(next))
}

/// Clients wait for a start or a promotion, which another node may be able to run, and for the notifications before
/// them. The monitor of a replica tells whether a promotion could be run.
pub(super) fn retry_period(kind: ActionKind, timeout: Duration) -> Duration {
    let is_urgent = matches!(kind, ActionKind::Start | ActionKind::Promote | ActionKind::Monitor | ActionKind::Notify);
    if is_urgent { timeout.min(LASTING_FAILURE) } else { timeout }
}

fn has_claim(state: &State, key: &ClaimKey, epoch: Epoch) -> bool {
    state.claims.get(key).is_some_and(|claim| claim.epoch == epoch)
}
