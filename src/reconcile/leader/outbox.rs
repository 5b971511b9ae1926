//! The leader's statuses of commits, and when they are sent to the forge.
//!
//! Input: the newest state with its outbox, the verdicts of the plan, the trial of the target, the time. Output:
//! `NoteStatus` if the target's status has changed, [`Effect::Report`] for one status at a time, and a command with the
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

use super::trial::trouble;
use crate::{Effect, Node};
use hafen_model::{CommitState, CommitStatus, Delivery, Revision};
use hafen_state::deploy::rollout::Trial;
use hafen_state::{Command, LONGEST_WORD, OUTBOX_LEVEL, Sent, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// If a commit has no trial (`confirmation`) and the cluster is not healthy with it after this time, its status becomes
/// a failure. It can still become a success later.
const HEALTHY_WITHIN_MS: u64 = 10 * 60 * 1000;
/// A new leader sends nothing for this time. A request of its predecessor ends within 25 s, and the predecessor begins
/// no further one after it has noticed, within seconds, that it has no quorum.
const HANDOVER: Duration = Duration::from_secs(30);
/// The pause after the first failure. It doubles with each failure in a row.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
/// The longest pause. A repaired forge gets its statuses within ten minutes, and one request in ten minutes is no
/// burden.
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
/// The longest pause that a forge can ask for.
const LONGEST_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// After this time a request has ended, whatever became of it.
const LOST: Duration = Duration::from_secs(120);

/// What this leader is sending to the forge.
#[derive(Debug, Clone, Default)]
pub(crate) struct Courier {
    /// The term to which all other fields belong.
    term: u64,
    /// The number of the status that is being sent, and since when.
    sending: Option<(u64, Duration)>,
    /// The result of sending a status. It is proposed until the state has it.
    outcome: Option<(Revision, u64, Delivery)>,
    /// How often each status was sent. If the forge refuses a single status, it must not hold up the others.
    tried: BTreeMap<u64, u32>,
    /// The number of failures in a row.
    failures: u32,
    not_before: Duration,
}

impl Courier {
    /// Takes the result of [`Effect::Report`].
    pub fn came_back(&mut self, status: &CommitStatus, number: u64, delivery: Delivery, told: Retry) {
        if self.sending.is_none_or(|(sent, _)| sent != number) {
            // The status was sent in an earlier term. The state says whether it must be sent again.
            return;
        }
        self.sending = None;
        match &delivery {
            Delivery::Acknowledged | Delivery::GivenUp(_) => (self.failures, self.not_before) = (0, told.now),
            Delivery::Failing(_) => {
                let pause = FIRST_PAUSE.saturating_mul(1 << self.failures.min(10)).min(LONGEST_PAUSE);
                let asked = told.after.unwrap_or_default().min(LONGEST_RETRY_AFTER);
                self.failures += 1;
                self.not_before = told.now + pause.max(asked);
            }
        }
        self.outcome = Some((status.revision.clone(), number, delivery));
    }

    /// When the next status is sent. None: no status waits for its time.
    pub fn next_due(&self, state: &State, now: Duration) -> Option<Duration> {
        let waits =
            self.term > 0 && self.sending.is_none() && state.outbox.words.values().any(|w| w.told == Sent::NotYet);
        Some(self.not_before).filter(|at| waits && *at > now)
    }
}

/// When a result arrived, and the pause that the forge asked for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Retry {
    pub now: Duration,
    pub after: Option<Duration>,
}

impl Node {
    /// The leader's commands for the outbox: the status of the target, and the result of sending a status.
    ///
    /// `idle`: the plan changes nothing about where services run.
    pub(crate) fn words(&mut self, idle: bool) -> Vec<Command> {
        let term = self.leadership.term;
        if self.courier.term != term {
            // The first leader of a cluster has no predecessor.
            let handover = if term > 1 && !self.state.outbox.words.is_empty() { HANDOVER } else { Duration::ZERO };
            self.courier = Courier { term, not_before: self.now + handover, ..Courier::default() };
        }
        if self.state.report_to().is_none() || self.state.feature_level < OUTBOX_LEVEL {
            self.courier.sending = None;
            return Vec::new();
        }
        let commands = self.word_of_target(idle).into_iter().chain(self.outcome_of_telling()).collect();
        self.tell();
        commands
    }

    fn word_of_target(&self, idle: bool) -> Option<Command> {
        let target = self.state.target.as_ref()?;
        let say = |state, text: String| {
            let (leader, revision) = (self.config.incarnation.clone(), target.revision.clone());
            Some(Command::NoteStatus { leader, revision, state, text })
        };
        let Some(word) = self.state.outbox.words.get(&target.revision) else {
            return say(CommitState::Pending, "the cluster is on its way there".into());
        };
        // After the cluster was healthy once, later failures are not the fault of the commit.
        if word.state == CommitState::Success {
            return None;
        }
        let overdue = word.state == CommitState::Pending && self.state.now_ms >= word.since_ms + HEALTHY_WITHIN_MS;
        match &self.state.rollout.trial {
            Trial::Passed { by, .. } => say(CommitState::Success, format!("confirmed: {by}")),
            Trial::Failed { why, .. } if word.state == CommitState::Pending => say(CommitState::Failure, why.clone()),
            // A trial has its own deadline.
            Trial::On { .. } | Trial::Failed { .. } => None,
            Trial::Off => match self.ailment(idle) {
                None if self.state.rollout.untried.is_some() => None,
                None => say(CommitState::Success, "the cluster is healthy with it".into()),
                Some(what) if overdue => {
                    say(CommitState::Failure, format!("not healthy after {} min: {what}", HEALTHY_WITHIN_MS / 60_000))
                }
                Some(_) => None,
            },
        }
    }

    /// Why the cluster is not healthy with its target, in one line. A trial uses the same rules. None: it is healthy.
    fn ailment(&self, idle: bool) -> Option<String> {
        let said = self.duties.watch.verdicts.iter().chain(self.graph.verdicts());
        let by_hand = self.stopped_by_hand();
        let mut troubles = said
            .filter(|(instance, verdict)| by_hand.why(instance, verdict).is_none())
            .filter_map(|(instance, verdict)| Some(format!("{instance}: {}", trouble(verdict)?)));
        let files = || self.state.unsettled_files().iter().find(|files| files.is_behind()).map(ToString::to_string);
        troubles.next().or_else(files).or_else(|| (!idle).then(|| "something is still to move".to_owned()))
    }

    fn outcome_of_telling(&mut self) -> Option<Command> {
        let (revision, number, delivery) = self.courier.outcome.as_ref()?;
        let word = self.state.outbox.words.get(revision).filter(|word| word.number == *number);
        let is_known = match delivery {
            Delivery::Failing(why) => self.state.outbox.failing.as_ref().is_some_and(|failing| failing.why == *why),
            Delivery::Acknowledged | Delivery::GivenUp(_) => {
                // If there is a newer status, this result does not matter. The next one shows whether the forge can be
                // reached.
                word.is_none_or(|word| word.told != Sent::NotYet)
            }
        };
        if is_known {
            self.courier.outcome = None;
            return None;
        }
        let (leader, revision) = (self.config.incarnation.clone(), revision.clone());
        Some(Command::StatusSent { leader, revision, number: *number, delivery: delivery.clone() })
    }

    /// Sends the next status, if there is one and its time has come.
    fn tell(&mut self) {
        let courier = &mut self.courier;
        if courier.sending.is_some_and(|(_, since)| self.now.saturating_sub(since) > LOST) {
            courier.sending = None;
        }
        let busy = courier.sending.is_some() || courier.outcome.is_some() || courier.not_before > self.now;
        // Without a quorum, another node may already be the leader.
        if busy || self.isolation.since.is_some() {
            return;
        }
        let waiting = self.state.outbox.waiting();
        courier.tried.retain(|number, _| waiting.iter().any(|(_, word)| word.number == *number));
        let tries = |number: u64| courier.tried.get(&number).copied().unwrap_or(0);
        let next = waiting.iter().min_by_key(|(_, word)| (tries(word.number), word.number));
        let Some((revision, word)) = next else { return };
        let Some(to) = self.state.report_to().cloned() else { return };
        let (number, state, text) = (word.number, word.state, word.text.clone());
        let status = CommitStatus { revision: (*revision).clone(), state, text };
        *courier.tried.entry(number).or_default() += 1;
        courier.sending = Some((number, self.now));
        self.effects.push(Effect::Report { number, status, to });
    }
}

/// Cuts the reason to the length that the state stores, so that the two can be compared.
pub(crate) fn cut(delivery: Delivery) -> Delivery {
    let short = |why: String| why.chars().take(LONGEST_WORD).collect();
    match delivery {
        Delivery::Acknowledged => Delivery::Acknowledged,
        Delivery::GivenUp(why) => Delivery::GivenUp(short(why)),
        Delivery::Failing(why) => Delivery::Failing(short(why)),
    }
}
