//! The leader computes the status of each commit and sends it to the forge (such as GitHub).
//!
//! When the status of the target commit changes, the leader proposes `NoteStatus`, which adds the status to the outbox
//! (the state's queue of statuses to send). The leader sends one status at a time with [`Effect::SendCommitStatus`],
//! and records the result in the log.
//!
//! Invariants:
//! - only a leader whose `LeaderStart` is applied and that has a quorum sends statuses. A new leader first waits until
//!   the last request of its predecessor must have ended. Otherwise an older status could overwrite a newer one;
//! - a status is sent until the state says that the forge has it, so the last one is never lost. It does no harm to
//!   send a status twice;
//! - if the forge keeps failing, that is written to the log once, and again only when the error changes.
//!
//! Deliberately absent: how a status is sent (`forge`), and what is stored (`state::outbox`).

use super::health::{ClusterHealth, Problem};
use crate::Effect;
use crate::context::Context;
use crate::output::Output;
use hafen_model::text::excerpt;
use hafen_model::{CommitState, CommitStatus, Revision, StatusDelivery};
use hafen_state::deploy::rollout::{Trial, reason_without_failure};
use hafen_state::{Command, Feature, MAX_COMMIT_STATUS_CHARS, StatusDeliveryState};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the cluster may take to become healthy with a commit that has no trial. After that, the commit's status
/// becomes a failure. It can still become a success later.
const COMMIT_HEALTH_DEADLINE_MS: u64 = 10 * 60 * 1000;
/// How long a new leader waits before it sends commit statuses. The previous leader notices within seconds that it has
/// lost the quorum, and its last request to the forge ends within 25 s.
const NEW_LEADER_SEND_DELAY: Duration = Duration::from_secs(30);
/// The delay after the first failed request to the forge. It doubles with each further failure in a row.
const MIN_BACKOFF: Duration = Duration::from_secs(5);
/// The longest delay between failed requests to the forge. A repaired forge gets its statuses within this time, and a
/// broken one is not flooded with requests.
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// The upper limit for the delay that a forge asks for with `Retry-After`.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// A request to the forge that has no result after this time is treated as ended.
const SEND_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends commit statuses to the forge, one at a time, and retries failed requests.
#[derive(Debug, Clone, Default)]
pub(crate) struct CommitStatusSender {
    /// The Raft term in which this node is the leader. All other fields are reset when it changes.
    term: u64,
    in_flight: Option<StatusInFlight>,
    /// The result of the last request to the forge. It is proposed to the log until it is committed.
    unreported_result: Option<SendResult>,
    /// How often each status was sent, by its number. The status with the fewest tries goes next, so that one status
    /// that the forge refuses does not hold up the others.
    send_counts: BTreeMap<u64, u32>,
    /// The number of failures in a row.
    consecutive_failures: u32,
    next_send_at: Duration,
}

#[derive(Debug, Clone, Copy)]
struct StatusInFlight {
    /// The number that identifies the status in the state's queue of statuses to send.
    status_number: u64,
    sent_at: Duration,
}

#[derive(Debug, Clone)]
struct SendResult {
    revision: Revision,
    status_number: u64,
    delivery: StatusDelivery,
}

impl CommitStatusSender {
    /// Handles the result of [`Effect::SendCommitStatus`]. `retry_after` is the pause that the forge asked for.
    pub fn on_send_finished(
        &mut self,
        status_number: u64,
        status: CommitStatus,
        mut delivery: StatusDelivery,
        retry_after: Option<Duration>,
        now: Duration,
    ) {
        if self.in_flight.is_none_or(|in_flight| in_flight.status_number != status_number) {
            // The result is for a request from an earlier term, so ignore it. If the state still lists the status as
            // unsent, it is sent again.
            return;
        }
        self.in_flight = None;
        match &delivery {
            StatusDelivery::Acknowledged | StatusDelivery::GivenUp(_) => {
                self.consecutive_failures = 0;
                self.next_send_at = now;
            }
            StatusDelivery::Failing(_) => {
                let backoff = MIN_BACKOFF.saturating_mul(1 << self.consecutive_failures.min(10)).min(MAX_BACKOFF);
                let retry_after = retry_after.unwrap_or_default().min(MAX_RETRY_AFTER);
                self.consecutive_failures += 1;
                self.next_send_at = now + backoff.max(retry_after);
            }
        }
        // Cut the reason to the length that the state stores, so that the two can be compared.
        if let StatusDelivery::GivenUp(reason) | StatusDelivery::Failing(reason) = &mut delivery {
            *reason = excerpt::shorten(reason, MAX_COMMIT_STATUS_CHARS);
        }
        self.unreported_result = Some(SendResult { revision: status.revision, status_number, delivery });
    }

    /// When the next status may be sent to the forge. None: no status is waiting for a delay to expire.
    pub(super) fn next_due(&self, cx: &Context) -> Option<Duration> {
        if self.term == 0 || self.in_flight.is_some() || self.next_send_at <= cx.now {
            return None;
        }
        let has_unsent_status =
            cx.state.outbox.statuses.values().any(|entry| entry.delivery == StatusDeliveryState::Unsent);
        if has_unsent_status { Some(self.next_send_at) } else { None }
    }

    /// Sends the next status that is due. Returns the commands that record a new status of the target commit and the
    /// result of the last request.
    pub(super) fn run(&mut self, cx: &Context, health: &ClusterHealth<'_>, out: &mut Output) -> Vec<Command> {
        let term = cx.leadership.term;
        if self.term != term {
            // Wait until the last request of the previous leader must have ended. In term 1 there was no previous
            // leader.
            let handover_delay =
                if term > 1 && !cx.state.outbox.statuses.is_empty() { NEW_LEADER_SEND_DELAY } else { Duration::ZERO };
            *self = Self { term, next_send_at: cx.now + handover_delay, ..Self::default() };
        }
        let mut commands = Vec::new();
        if cx.state.git_hosting_config().is_none() || !cx.state.has(Feature::CommitStatuses) {
            self.in_flight = None;
            return commands;
        }
        commands.extend(target_status_command(cx, health));
        self.unreported_result.take_if(|result| result.is_committed_or_obsolete(cx));
        if let Some(SendResult { revision, status_number, delivery }) = self.unreported_result.clone() {
            commands.push(Command::StatusSent {
                leader: cx.incarnation().clone(),
                revision,
                number: status_number,
                delivery,
            });
        }
        self.send_next_status(cx, out);
        commands
    }

    /// Sends the status that was tried least often, if there is one and its time has come.
    fn send_next_status(&mut self, cx: &Context, out: &mut Output) {
        self.in_flight.take_if(|in_flight| cx.elapsed(in_flight.sent_at) > SEND_TIMEOUT);
        let is_busy = self.in_flight.is_some() || self.unreported_result.is_some() || self.next_send_at > cx.now;
        // Without a quorum, another node may already be the leader.
        if is_busy || cx.is_isolated() {
            return;
        }
        let unsent_statuses = cx.state.outbox.unsent();
        self.send_counts
            .retain(|status_number, _| unsent_statuses.iter().any(|(_, entry)| entry.number == *status_number));
        let next_status = unsent_statuses.iter().min_by_key(|(_, entry)| (self.send_count(entry.number), entry.number));
        let Some((revision, entry)) = next_status else { return };
        let Some(destination) = cx.state.git_hosting_config().cloned() else { return };
        let status_number = entry.number;
        let status =
            CommitStatus { revision: (*revision).clone(), state: entry.state, description: entry.text.clone() };
        *self.send_counts.entry(status_number).or_default() += 1;
        self.in_flight = Some(StatusInFlight { status_number, sent_at: cx.now });
        out.emit(Effect::SendCommitStatus { number: status_number, status, destination });
    }

    fn send_count(&self, status_number: u64) -> u32 {
        self.send_counts.get(&status_number).copied().unwrap_or(0)
    }
}

impl SendResult {
    /// Whether this result need not be proposed any more, because it is committed or obsolete.
    fn is_committed_or_obsolete(&self, cx: &Context) -> bool {
        let outbox = &cx.state.outbox;
        if let StatusDelivery::Failing(reason) = &self.delivery {
            return outbox.failing.as_ref().is_some_and(|failing| failing.reason == *reason);
        }
        // The result is obsolete if the status was removed or replaced. Sending the newer status will show whether the
        // forge can be reached.
        let Some(entry) = outbox.statuses.get(&self.revision) else { return true };
        entry.number != self.status_number || entry.delivery != StatusDeliveryState::Unsent
    }
}

/// The command that records a new status of the target. None: its status has not changed.
fn target_status_command(cx: &Context, health: &ClusterHealth<'_>) -> Option<Command> {
    let revision = &cx.state.target.as_ref()?.revision;
    let (state, text) = changed_status(cx, revision, health)?;
    let text = excerpt::shorten(&text, MAX_COMMIT_STATUS_CHARS);
    Some(Command::QueueCommitStatus { leader: cx.incarnation().clone(), revision: revision.clone(), state, text })
}

/// The new status of the target commit, with its description. Returns `None` if the status has not changed.
fn changed_status(cx: &Context, revision: &Revision, health: &ClusterHealth<'_>) -> Option<(CommitState, String)> {
    let Some(entry) = cx.state.outbox.statuses.get(revision) else {
        return Some((CommitState::Pending, "deployment in progress".into()));
    };
    // After the cluster was healthy once, later failures are not the fault of the commit.
    if entry.state == CommitState::Success {
        return None;
    }
    let is_pending = entry.state == CommitState::Pending;
    match &cx.state.rollout.trial {
        Trial::Passed { by, .. } => Some((CommitState::Success, format!("confirmed: {by}"))),
        Trial::Failed { reason, .. } if is_pending => {
            Some((CommitState::Failure, reason_without_failure(reason).to_owned()))
        }
        // While the commit is on trial, only the end of the trial changes its status.
        Trial::On { .. } | Trial::Failed { .. } => None,
        Trial::Off => match health.first_problem(cx) {
            None if cx.state.rollout.excused_until_effective.is_none() => {
                Some((CommitState::Success, "deployed; the cluster is healthy".into()))
            }
            Some(Problem::OfCommit(problem))
                if is_pending && cx.state.now_ms >= entry.since_ms + COMMIT_HEALTH_DEADLINE_MS =>
            {
                Some((
                    CommitState::Failure,
                    format!("not healthy after {} min: {problem}", COMMIT_HEALTH_DEADLINE_MS / 60_000),
                ))
            }
            Some(_) | None => None,
        },
    }
}
