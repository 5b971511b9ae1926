//! Operations that could not be run. They are tried again until their time-out has passed.
//!
//! Input: a result with [`ExecStatus::NotRun`]. Output: whether it must be reported, and until when the instance waits.
//! A monitor that could not be run is never reported, because it saw nothing.

use crate::Node;
use hafen_model::{ActionKind, AgentOutcome, Epoch, ExecStatus};
use hafen_state::{Claim, ClaimKey, FailureKind, Phase, SECTIONS_LEVEL};
use std::collections::BTreeMap;
use std::time::Duration;

/// The pause between two tries. So a mounted directory or an ended process is noticed within a second.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// If an operation cannot be run for longer than this, the status shows it.
const SHOW_PROBLEM_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default)]
pub(crate) struct ExecRetries {
    retries: BTreeMap<ClaimKey, ExecRetry>,
    /// Claims whose start was run at least once, whatever its result was.
    executed_starts: BTreeMap<ClaimKey, Epoch>,
}

#[derive(Debug, Clone)]
struct ExecRetry {
    kind: ActionKind,
    epoch: Epoch,
    failing_since: Duration,
    /// None: the operation may be tried now.
    retry_at: Option<Duration>,
    error: String,
}

/// What to do about an operation that could not be run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExecRetryDecision {
    Retry,
    /// The time-out of the operation has passed.
    Report,
}

impl ExecRetries {
    /// Ends the pauses that are over.
    pub fn expire_delays(&mut self, now: Duration) {
        for retry in self.retries.values_mut() {
            retry.retry_at = retry.retry_at.filter(|until| *until > now);
        }
    }

    /// Whether an operation on this instance waits for its next try. A monitor that could not be run does not delay
    /// other operations.
    pub fn is_waiting(&self, key: &ClaimKey) -> bool {
        self.retries.get(key).is_some_and(|retry| retry.retry_at.is_some() && retry.kind != ActionKind::Monitor)
    }

    pub fn next_due(&self) -> Option<Duration> {
        self.retries.values().filter_map(|retry| retry.retry_at).min()
    }

    /// An operation could be run, so the tries are over.
    pub fn record_executed(&mut self, key: &ClaimKey, kind: ActionKind, epoch: Epoch) {
        self.retries.remove(key);
        if kind == ActionKind::Start {
            self.executed_starts.insert(key.clone(), epoch);
        }
    }

    /// Whether a start was run for this claim. Then the instance may run, even if its report was lost and no start can
    /// be run now.
    pub fn was_start_executed(&self, key: &ClaimKey, epoch: Epoch) -> bool {
        self.executed_starts.get(key) == Some(&epoch)
    }

    pub fn retain(&mut self, is_held: impl Fn(&ClaimKey, Epoch) -> bool) {
        self.retries.retain(|key, retry| is_held(key, retry.epoch));
        self.executed_starts.retain(|key, epoch| is_held(key, *epoch));
    }

    fn record_failure(&mut self, key: &ClaimKey, retry: ExecRetry) -> Duration {
        let is_same_op = |previous: &&ExecRetry| previous.kind == retry.kind && previous.epoch == retry.epoch;
        let since =
            self.retries.get(key).filter(is_same_op).map_or(retry.failing_since, |previous| previous.failing_since);
        self.retries.insert(key.clone(), ExecRetry { failing_since: since, ..retry });
        since
    }
}

impl Node {
    /// Takes the result of an operation that could not be run.
    pub(crate) fn on_exec_failed(
        &mut self,
        key: &ClaimKey,
        claim: &Claim,
        (kind, timeout): (ActionKind, Duration),
        outcome: &AgentOutcome,
    ) -> ExecRetryDecision {
        let error = outcome.output.lines().last().unwrap_or_default().to_owned();
        let retry = ExecRetry {
            kind,
            epoch: claim.epoch,
            failing_since: self.now,
            retry_at: Some(self.now + RETRY_DELAY),
            error: error.clone(),
        };
        let since = self.exec_retries.record_failure(key, retry);
        if since == self.now {
            let text = format!("{kind} could not be run, and is tried again: {error}");
            self.effects.push(crate::Effect::Log { key: Some(key.clone()), text });
        }
        // The log already has this failure. Each further report would cost an entry.
        let is_reported =
            claim.failure.as_ref().is_some_and(|failure| failure.action == kind && failure.kind == FailureKind::NotRun);
        // Further tries would not change the files, and another node may be able to start the service.
        let is_impossible = kind == ActionKind::Start && self.has_unusable_files(&key.instance.resource);
        let should_give_up = is_impossible || self.now.saturating_sub(since) >= timeout;
        match kind != ActionKind::Monitor && should_give_up && !is_reported {
            true => ExecRetryDecision::Report,
            false => ExecRetryDecision::Retry,
        }
    }

    /// Whether no start was ever run for this claim, so that there is nothing to stop. False if an earlier daemon had
    /// the claim, because it may have run a start.
    pub(crate) fn was_never_started(&self, key: &ClaimKey, claim: &Claim) -> bool {
        let is_retrying_start = self.exec_retries.retries.get(key).is_some_and(|retry| retry.kind == ActionKind::Start);
        let is_fresh_claim = claim.phase == Phase::Starting && claim.granted_at == claim.changed_at;
        is_retrying_start && is_fresh_claim && !self.exec_retries.was_start_executed(key, claim.epoch)
    }

    /// The status for a report. Nodes with older versions do not know the newer statuses.
    pub(crate) fn compatible_status(&self, status: ExecStatus) -> ExecStatus {
        match status.min_storage_format() > 2 && self.state.feature_level < SECTIONS_LEVEL {
            true => ExecStatus::Failed,
            false => status,
        }
    }

    /// Messages for the status of this node.
    pub(crate) fn exec_problems(&self) -> Vec<String> {
        let persistent = self
            .exec_retries
            .retries
            .iter()
            .filter(|(_, retry)| self.now.saturating_sub(retry.failing_since) >= SHOW_PROBLEM_AFTER);
        let messages = persistent.map(|(key, retry)| {
            let ExecRetry { kind, error, .. } = retry;
            match kind {
                ActionKind::Monitor => format!("{key} is not monitored: {error}"),
                _ => format!("{kind} of {key} cannot be run, and is tried again: {error}"),
            }
        });
        messages.collect()
    }
}
