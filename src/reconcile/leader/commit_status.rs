//! The leader's statuses of commits, and when they are sent to the forge.
//!
//! Input: the newest state with its outbox, the verdicts of the plan, the trial of the target, the time. Output:
//! `NoteStatus` if the target's status has changed, [`Effect::SendCommitStatus`] for one status at a time, and a command with the
//! result of sending it.
//!
//! Invariants:
//! - only a leader whose `LeaderStart` is applied and that has a quorum sends statuses. A new leader first waits until
//!   the last request of its predecessor must have ended. Otherwise an older status could overwrite a newer one;
//! - a status is sent until the state says that the forge has it, so the last one is never lost. It does no harm to
//!   send a status twice;
//! - a forge that accepts nothing costs one entry of the log, and a further one only if its reason changes.
//!
//! Deliberately absent: how a status is sent (`forge`), and what is stored (`state::outbox`).

use super::trial::verdict_problem;
use crate::{Effect, Node};
use hafen_model::{CommitState, CommitStatus, Revision, StatusDelivery};
use hafen_state::deploy::rollout::Trial;
use hafen_state::{Command, DeliveryState, MAX_STATUS_CHARS, OUTBOX_LEVEL, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// If a commit has no trial (`confirmation`) and the cluster is not healthy with it after this time, its status becomes
/// a failure. It can still become a success later.
const HEALTHY_WITHIN_MS: u64 = 10 * 60 * 1000;
/// A new leader sends nothing for this time. A request of its predecessor ends within 25 s, and the predecessor begins
/// no further one after it has noticed, within seconds, that it has no quorum.
const HANDOVER_DELAY: Duration = Duration::from_secs(30);
/// The pause after the first failure. It doubles with each failure in a row.
const MIN_BACKOFF: Duration = Duration::from_secs(5);
/// The longest pause. A repaired forge gets its statuses within ten minutes, and one request in ten minutes is no
/// burden.
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// The longest pause that a forge can ask for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// After this time a request has ended, whatever became of it.
const SEND_TIMEOUT: Duration = Duration::from_secs(120);

/// What this leader is sending to the forge.
#[derive(Debug, Clone, Default)]
pub(crate) struct StatusSender {
    /// The term to which all other fields belong.
    term: u64,
    /// The number of the status that is being sent, and since when.
    in_flight: Option<(u64, Duration)>,
    /// The result of sending a status. It is proposed until the state has it.
    unreported_result: Option<(Revision, u64, StatusDelivery)>,
    /// How often each status was sent. If the forge refuses a single status, it must not hold up the others.
    send_counts: BTreeMap<u64, u32>,
    /// The number of failures in a row.
    consecutive_failures: u32,
    not_before: Duration,
}

impl StatusSender {
    /// Takes the result of [`Effect::SendCommitStatus`].
    pub fn on_send_finished(&mut self, status: &CommitStatus, number: u64, delivery: StatusDelivery, retry: RetryHint) {
        if self.in_flight.is_none_or(|(sent_number, _)| sent_number != number) {
            // The status was sent in an earlier term. The state says whether it must be sent again.
            return;
        }
        self.in_flight = None;
        match &delivery {
            StatusDelivery::Acknowledged | StatusDelivery::GivenUp(_) => {
                (self.consecutive_failures, self.not_before) = (0, retry.now)
            }
            StatusDelivery::Failing(_) => {
                let backoff = MIN_BACKOFF.saturating_mul(1 << self.consecutive_failures.min(10)).min(MAX_BACKOFF);
                let retry_after = retry.retry_after.unwrap_or_default().min(MAX_RETRY_AFTER);
                self.consecutive_failures += 1;
                self.not_before = retry.now + backoff.max(retry_after);
            }
        }
        self.unreported_result = Some((status.revision.clone(), number, delivery));
    }

    /// When the next status is sent. None: no status waits for its time.
    pub fn next_due(&self, state: &State, now: Duration) -> Option<Duration> {
        let has_unsent = self.term > 0
            && self.in_flight.is_none()
            && state.outbox.statuses.values().any(|entry| entry.delivery == DeliveryState::NotYet);
        Some(self.not_before).filter(|at| has_unsent && *at > now)
    }
}

/// When a result arrived, and the pause that the forge asked for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetryHint {
    pub now: Duration,
    pub retry_after: Option<Duration>,
}

impl Node {
    /// The leader's commands for the outbox: the status of the target, and the result of sending a status.
    ///
    /// `idle`: the plan changes nothing about where services run.
    pub(crate) fn commit_status_commands(&mut self, is_plan_idle: bool) -> Vec<Command> {
        let term = self.leadership.term;
        if self.status_sender.term != term {
            // The first leader of a cluster has no predecessor.
            let handover =
                if term > 1 && !self.state.outbox.statuses.is_empty() { HANDOVER_DELAY } else { Duration::ZERO };
            self.status_sender = StatusSender { term, not_before: self.now + handover, ..StatusSender::default() };
        }
        if self.state.forge_config().is_none() || self.state.feature_level < OUTBOX_LEVEL {
            self.status_sender.in_flight = None;
            return Vec::new();
        }
        let commands = self.target_status_command(is_plan_idle).into_iter().chain(self.send_result_command()).collect();
        self.send_next_status();
        commands
    }

    fn target_status_command(&self, is_plan_idle: bool) -> Option<Command> {
        let target = self.state.target.as_ref()?;
        let note_status = |state, text: String| {
            let (leader, revision) = (self.config.incarnation.clone(), target.revision.clone());
            Some(Command::NoteStatus { leader, revision, state, text })
        };
        let Some(entry) = self.state.outbox.statuses.get(&target.revision) else {
            return note_status(CommitState::Pending, "the cluster is on its way there".into());
        };
        // After the cluster was healthy once, later failures are not the fault of the commit.
        if entry.state == CommitState::Success {
            return None;
        }
        let is_overdue = entry.state == CommitState::Pending && self.state.now_ms >= entry.since_ms + HEALTHY_WITHIN_MS;
        match &self.state.rollout.trial {
            Trial::Passed { by, .. } => note_status(CommitState::Success, format!("confirmed: {by}")),
            Trial::Failed { reason, .. } if entry.state == CommitState::Pending => {
                note_status(CommitState::Failure, reason.clone())
            }
            // A trial has its own deadline.
            Trial::On { .. } | Trial::Failed { .. } => None,
            Trial::Off => match self.first_health_problem(is_plan_idle) {
                None if self.state.rollout.untried.is_some() => None,
                None => note_status(CommitState::Success, "the cluster is healthy with it".into()),
                Some(problem) if is_overdue => note_status(
                    CommitState::Failure,
                    format!("not healthy after {} min: {problem}", HEALTHY_WITHIN_MS / 60_000),
                ),
                Some(_) => None,
            },
        }
    }

    /// Why the cluster is not healthy with its target, in one line. A trial uses the same rules. None: it is healthy.
    fn first_health_problem(&self, is_plan_idle: bool) -> Option<String> {
        let verdicts = self.leader_duties.trial.verdicts.iter().chain(self.graph.verdicts());
        let manual_stops = self.stopped_by_hand();
        let mut problems = verdicts
            .filter(|(instance, verdict)| manual_stops.stop_of(instance, verdict).is_none())
            .filter_map(|(instance, verdict)| Some(format!("{instance}: {}", verdict_problem(verdict)?)));
        let file_problem =
            || self.state.unsettled_files().iter().find(|files| files.is_behind()).map(ToString::to_string);
        problems
            .next()
            .or_else(file_problem)
            .or_else(|| (!is_plan_idle).then(|| "something is still to move".to_owned()))
    }

    fn send_result_command(&mut self) -> Option<Command> {
        let (revision, number, delivery) = self.status_sender.unreported_result.as_ref()?;
        let entry = self.state.outbox.statuses.get(revision).filter(|entry| entry.number == *number);
        let is_recorded = match delivery {
            StatusDelivery::Failing(reason) => {
                self.state.outbox.failing.as_ref().is_some_and(|failing| failing.reason == *reason)
            }
            StatusDelivery::Acknowledged | StatusDelivery::GivenUp(_) => {
                // If there is a newer status, this result does not matter. The next one shows whether the forge can be
                // reached.
                entry.is_none_or(|entry| entry.delivery != DeliveryState::NotYet)
            }
        };
        if is_recorded {
            self.status_sender.unreported_result = None;
            return None;
        }
        let (leader, revision) = (self.config.incarnation.clone(), revision.clone());
        Some(Command::StatusSent { leader, revision, number: *number, delivery: delivery.clone() })
    }

    /// Sends the next status, if there is one and its time has come.
    fn send_next_status(&mut self) {
        let sender = &mut self.status_sender;
        if sender.in_flight.is_some_and(|(_, since)| self.now.saturating_sub(since) > SEND_TIMEOUT) {
            sender.in_flight = None;
        }
        let is_busy = sender.in_flight.is_some() || sender.unreported_result.is_some() || sender.not_before > self.now;
        // Without a quorum, another node may already be the leader.
        if is_busy || self.isolation.isolated_since.is_some() {
            return;
        }
        let waiting = self.state.outbox.unsent();
        sender.send_counts.retain(|number, _| waiting.iter().any(|(_, entry)| entry.number == *number));
        let send_count = |number: u64| sender.send_counts.get(&number).copied().unwrap_or(0);
        let next = waiting.iter().min_by_key(|(_, entry)| (send_count(entry.number), entry.number));
        let Some((revision, entry)) = next else { return };
        let Some(destination) = self.state.forge_config().cloned() else { return };
        let (number, state, text) = (entry.number, entry.state, entry.text.clone());
        let status = CommitStatus { revision: (*revision).clone(), state, description: text };
        *sender.send_counts.entry(number).or_default() += 1;
        sender.in_flight = Some((number, self.now));
        self.effects.push(Effect::SendCommitStatus { number, status, destination });
    }
}

/// Cuts the reason to the length that the state stores, so that the two can be compared.
pub(crate) fn truncate_reason(delivery: StatusDelivery) -> StatusDelivery {
    let truncate = |reason: String| reason.chars().take(MAX_STATUS_CHARS).collect();
    match delivery {
        StatusDelivery::Acknowledged => StatusDelivery::Acknowledged,
        StatusDelivery::GivenUp(reason) => StatusDelivery::GivenUp(truncate(reason)),
        StatusDelivery::Failing(reason) => StatusDelivery::Failing(truncate(reason)),
    }
}
