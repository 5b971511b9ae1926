//! Statuses of commits that a forge must receive. They are in the replicated state, so that a new leader continues to
//! send them.
//!
//! Input → output: a commit that becomes the target, a status from the leader (`NoteStatus`), and the result of sending
//! it (`StatusSent`) → the newest status of each of the last commits, and whether the forge has it.
//!
//! Invariants:
//! - a status is forgotten when there is a newer one for the same commit. If there are too many commits, an event names
//!   the unsent status that is dropped;
//! - the result of sending an older status changes nothing about a newer one;
//! - the number of statuses and their length are bounded, whatever is proposed.
//!
//! Deliberately absent: which statuses there are (`reconcile`) and how they are sent (`forge`). Nothing else in the
//! cluster depends on this module.

use crate::apply::Ctx;
use crate::{EventKind, Refusal, State};
use hafen_model::{CommitState, Delivery, Incarnation, ReportTo, Revision};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// From this feature level on, commands of the outbox may be proposed.
pub const OUTBOX_LEVEL: u32 = 2;
/// How many commits keep a status: the target, commits that it replaced, and commits that were refused since.
const MAX_COMMITS: usize = 8;
/// The most characters of a status text or a reason. Forges show 140.
pub const LONGEST_WORD: usize = 200;

/// The statuses of commits, and whether sending them works.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Outbox {
    /// The number of the newest status. Numbers are never reused.
    pub last: u64,
    pub words: BTreeMap<Revision, Word>,
    /// Set while the forge accepts no status: since when, and why.
    pub failing: Option<Failing>,
}

/// The newest status of a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Word {
    pub number: u64,
    pub state: CommitState,
    /// One line for people. It never contains a secret.
    pub text: String,
    /// When the cluster began to follow the commit, or refused it, in agreed time.
    pub since_ms: u64,
    pub told: Sent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sent {
    NotYet,
    /// The forge confirmed that it has the status.
    Yes,
    /// The forge does not know the commit, so the status is not sent again.
    Never,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failing {
    pub since_ms: u64,
    pub why: String,
}

impl Outbox {
    /// The statuses that are still to be sent, oldest first.
    pub fn waiting(&self) -> Vec<(&Revision, &Word)> {
        let mut waiting: Vec<_> = self.words.iter().filter(|(_, word)| word.told == Sent::NotYet).collect();
        waiting.sort_by_key(|(_, word)| word.number);
        waiting
    }
}

impl State {
    /// The forge that receives statuses, by the manifests of the target.
    pub fn report_to(&self) -> Option<&ReportTo> {
        self.spec()?.cluster.source.as_ref()?.report.as_ref()
    }

    /// Updates the statuses after a change of the target. The new target is pending. The old one failed if the cluster
    /// returned from it, and is superseded if it was still pending.
    pub(crate) fn note_target(&mut self, ctx: &mut Ctx<'_>, before: Option<&Revision>) {
        if self.feature_level < OUTBOX_LEVEL {
            return;
        }
        if self.report_to().is_none() {
            // Keep the last number: the result of a status that is being sent must not be taken for the result of a
            // later one.
            self.outbox = Outbox { last: self.outbox.last, ..Outbox::default() };
            return;
        }
        let Some(now) = self.target.as_ref().map(|target| target.revision.clone()) else { return };
        if let Some((before, word)) = before.and_then(|before| self.outbox.words.get_key_value(before)) {
            let (before, held) = (before.clone(), self.rollout.held.iter().find(|held| held.revision == *before));
            match (held, word.state) {
                (Some(held), _) => {
                    let text = format!("back to {}: {}", now.short(), held.why);
                    self.note(ctx, &before, CommitState::Failure, &text);
                }
                (None, CommitState::Pending) => {
                    let text = format!("{} came before the cluster was healthy", now.short());
                    self.note(ctx, &before, CommitState::Superseded, &text);
                }
                // The status is final already.
                (None, CommitState::Success | CommitState::Failure | CommitState::Superseded) => {}
            }
        }
        // When the cluster returns to an earlier commit, that commit starts with a new status.
        self.outbox.words.remove(&now);
        self.note(ctx, &now, CommitState::Pending, "the cluster is on its way there");
    }

    pub(crate) fn apply_note_status(
        &mut self,
        ctx: &mut Ctx<'_>,
        leader: &Incarnation,
        revision: &Revision,
        state: CommitState,
        text: &str,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        // The manifests may have removed `report` since the leader proposed this.
        if self.report_to().is_some() && self.feature_level >= OUTBOX_LEVEL {
            self.note(ctx, revision, state, text);
        }
        Ok(())
    }

    pub(crate) fn apply_status_sent(
        &mut self,
        ctx: &mut Ctx<'_>,
        leader: &Incarnation,
        revision: &Revision,
        number: u64,
        delivery: &Delivery,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        let now_ms = self.now_ms;
        let Some(to) = self.report_to().map(|to| to.provider) else { return Ok(()) };
        // None if there is a newer status. Then the answer only shows that the forge can be reached.
        let word = self.outbox.words.get_mut(revision).filter(|word| word.number == number);
        match delivery {
            Delivery::Failing(why) => {
                let why = shortened(why);
                match &mut self.outbox.failing {
                    Some(failing) => failing.why = why,
                    None => {
                        let text = format!("statuses of commits cannot be told to {to}: {why}");
                        ctx.event(EventKind::Report, None, None, text);
                        self.outbox.failing = Some(Failing { since_ms: now_ms, why });
                    }
                }
                return Ok(());
            }
            Delivery::Acknowledged => {
                if let Some(word) = word {
                    word.told = Sent::Yes;
                }
            }
            Delivery::GivenUp(why) => {
                if let Some(word) = word.filter(|word| word.told == Sent::NotYet) {
                    word.told = Sent::Never;
                    let text = format!("{to} is not told of {}: {}", revision.short(), shortened(why));
                    ctx.event(EventKind::Report, None, None, text);
                }
            }
        }
        if self.outbox.failing.take().is_some() {
            ctx.event(EventKind::Report, None, None, format!("statuses of commits are told to {to} again"));
        }
        Ok(())
    }

    fn note(&mut self, ctx: &mut Ctx<'_>, revision: &Revision, state: CommitState, text: &str) {
        let text = shortened(text);
        let known = self.outbox.words.get(revision);
        if known.is_some_and(|word| word.state == state && word.text == text) {
            return;
        }
        let since_ms = known.map_or(self.now_ms, |word| word.since_ms);
        self.outbox.last += 1;
        let word = Word { number: self.outbox.last, state, text, since_ms, told: Sent::NotYet };
        self.outbox.words.insert(revision.clone(), word);
        while self.outbox.words.len() > MAX_COMMITS {
            self.forget_oldest(ctx);
        }
    }

    /// Forgets one status: the oldest that the forge has, or else the oldest that waits. The target's status is never
    /// forgotten.
    fn forget_oldest(&mut self, ctx: &mut Ctx<'_>) {
        let target = self.target.as_ref().map(|target| &target.revision);
        let others = self.outbox.words.iter().filter(|(revision, _)| Some(*revision) != target);
        let oldest = others.min_by_key(|(_, word)| (word.told == Sent::NotYet, word.number));
        let Some(revision) = oldest.map(|(revision, _)| revision.clone()) else { return };
        let forgotten = self.outbox.words.remove(&revision);
        if let Some(word) = forgotten.filter(|word| word.told == Sent::NotYet) {
            let text =
                format!("that {} is `{}` was never told: too many newer ones wait", revision.short(), word.state);
            ctx.event(EventKind::Report, None, None, text);
        }
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(LONGEST_WORD).collect()
}
