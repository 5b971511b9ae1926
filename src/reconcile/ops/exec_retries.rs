//! Operations that could not be run. They are tried again until their time-out has passed.
//!
//! Input: a result with [`ExecStatus::NotRun`]. Output: whether it must be reported, and until when the instance waits.
//! A monitor that could not be run is never reported, because it saw nothing.

use crate::Node;
use hafen_model::{ActionKind, Epoch, ExecStatus, Outcome};
use hafen_state::{Claim, ClaimKey, FailureKind, Phase, SECTIONS_LEVEL};
use std::collections::BTreeMap;
use std::time::Duration;

/// The pause between two tries. So a mounted directory or an ended process is noticed within a second.
const PAUSE: Duration = Duration::from_secs(1);
/// If an operation cannot be run for longer than this, the status shows it.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default)]
pub(crate) struct Unrun {
    tries: BTreeMap<ClaimKey, Try>,
    /// Claims whose start was run at least once, whatever its result was.
    begun: BTreeMap<ClaimKey, Epoch>,
}

#[derive(Debug, Clone)]
struct Try {
    kind: ActionKind,
    epoch: Epoch,
    since: Duration,
    /// None: the operation may be tried now.
    until: Option<Duration>,
    why: String,
}

/// What to do about an operation that could not be run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Again,
    /// The time-out of the operation has passed.
    Report,
}

impl Unrun {
    /// Ends the pauses that are over.
    pub fn pass(&mut self, now: Duration) {
        for tried in self.tries.values_mut() {
            tried.until = tried.until.filter(|until| *until > now);
        }
    }

    /// Whether an operation on this instance waits for its next try. A monitor that could not be run does not delay
    /// other operations.
    pub fn is_waiting(&self, key: &ClaimKey) -> bool {
        self.tries.get(key).is_some_and(|tried| tried.until.is_some() && tried.kind != ActionKind::Monitor)
    }

    pub fn next_due(&self) -> Option<Duration> {
        self.tries.values().filter_map(|tried| tried.until).min()
    }

    /// An operation could be run, so the tries are over.
    pub fn ran(&mut self, key: &ClaimKey, kind: ActionKind, epoch: Epoch) {
        self.tries.remove(key);
        if kind == ActionKind::Start {
            self.begun.insert(key.clone(), epoch);
        }
    }

    /// Whether a start was run for this claim. Then the instance may run, even if its report was lost and no start can
    /// be run now.
    pub fn has_begun(&self, key: &ClaimKey, epoch: Epoch) -> bool {
        self.begun.get(key) == Some(&epoch)
    }

    pub fn retain(&mut self, held: impl Fn(&ClaimKey, Epoch) -> bool) {
        self.tries.retain(|key, tried| held(key, tried.epoch));
        self.begun.retain(|key, epoch| held(key, *epoch));
    }

    fn note(&mut self, key: &ClaimKey, next: Try) -> Duration {
        let same = |old: &&Try| old.kind == next.kind && old.epoch == next.epoch;
        let since = self.tries.get(key).filter(same).map_or(next.since, |old| old.since);
        self.tries.insert(key.clone(), Try { since, ..next });
        since
    }
}

impl Node {
    /// Takes the result of an operation that could not be run.
    pub(crate) fn take_unrun(
        &mut self,
        key: &ClaimKey,
        claim: &Claim,
        (kind, timeout): (ActionKind, Duration),
        outcome: &Outcome,
    ) -> Verdict {
        let why = outcome.output.lines().last().unwrap_or_default().to_owned();
        let next = Try { kind, epoch: claim.epoch, since: self.now, until: Some(self.now + PAUSE), why: why.clone() };
        let since = self.unrun.note(key, next);
        if since == self.now {
            let text = format!("{kind} could not be run, and is tried again: {why}");
            self.effects.push(crate::Effect::Note { key: Some(key.clone()), text });
        }
        // The log already has this failure. Each further report would cost an entry.
        let told = claim.failure.as_ref().is_some_and(|f| f.action == kind && f.kind == FailureKind::NotRun);
        // Further tries would not change the files, and another node may be able to start the service.
        let is_impossible = kind == ActionKind::Start && self.has_unfit_files(&key.instance.resource);
        let over = is_impossible || self.now.saturating_sub(since) >= timeout;
        match kind != ActionKind::Monitor && over && !told {
            true => Verdict::Report,
            false => Verdict::Again,
        }
    }

    /// Whether no start was ever run for this claim, so that there is nothing to stop. False if an earlier daemon had
    /// the claim, because it may have run a start.
    pub(crate) fn has_never_begun(&self, key: &ClaimKey, claim: &Claim) -> bool {
        let tried = self.unrun.tries.get(key).is_some_and(|tried| tried.kind == ActionKind::Start);
        let own = claim.phase == Phase::Starting && claim.granted_at == claim.changed_at;
        tried && own && !self.unrun.has_begun(key, claim.epoch)
    }

    /// The status for a report. Nodes with older versions do not know the newer statuses.
    pub(crate) fn told_status(&self, status: ExecStatus) -> ExecStatus {
        match status.format() > 2 && self.state.feature_level < SECTIONS_LEVEL {
            true => ExecStatus::Failed,
            false => status,
        }
    }

    /// Messages for the status of this node.
    pub(crate) fn unrun_troubles(&self) -> Vec<String> {
        let lasting = self.unrun.tries.iter().filter(|(_, t)| self.now.saturating_sub(t.since) >= PATIENCE);
        let words = lasting.map(|(key, tried)| {
            let Try { kind, why, .. } = tried;
            match kind {
                ActionKind::Monitor => format!("{key} is not monitored: {why}"),
                _ => format!("{kind} of {key} cannot be run, and is tried again: {why}"),
            }
        });
        words.collect()
    }
}
