//! Whether a commit on trial is healthy. Only the leader decides this.
//!
//! Input: the newest state, the plan's verdict about every instance, and the time. Output: `Confirm`, `Overdue`, or
//! nothing yet. What follows is decided when the command is applied (`state::rollout`). So it happens once, even if the
//! leader changes.
//!
//! The cluster is healthy if the plan would change nothing. Some problems are not the fault of a commit and do not
//! count: unmanaged resources, instances that wait until a lost node is proven off, what an operator stopped, and
//! resources that did not run before the commit either.

use super::Node;
use hafen_model::{ConfirmedBy, InstanceId, LogIndex, Reason, ResourceId};
use hafen_plan::{self as plan, ByHand, Verdict};
use hafen_state::rollout::Trial;
use hafen_state::{Command, Unsettled};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many problems a message names. `status` shows the others.
const TOLD: usize = 3;

/// What the leader remembers about a trial. A new leader starts again.
#[derive(Debug, Clone, Default)]
pub(super) struct Watch {
    /// The last plan's verdicts about instances that do not run as they should.
    pub verdicts: BTreeMap<InstanceId, Verdict>,
    /// The target under which everything is healthy, and since when.
    healthy: Option<(LogIndex, Duration)>,
}

impl Node {
    /// Judges the target. `idle`: the plan changes nothing about where services run.
    pub(super) fn judge_target(&mut self, idle: bool) -> Option<Command> {
        let state = self.state.clone();
        let (target, confirmation) = (state.target.as_ref()?, state.spec()?.cluster.confirmation?);
        let trial = &state.rollout.trial;
        if matches!(trial, Trial::Off | Trial::Passed { .. }) {
            self.duties.watch.healthy = None;
            return None;
        }
        let troubles = self.troubles_of_trial();
        self.duties.watch.healthy = match self.duties.watch.healthy {
            _ if !idle || !troubles.is_empty() => None,
            Some((accepted, since)) if accepted == target.accepted_at => Some((accepted, since)),
            Some(_) | None => Some((target.accepted_at, self.now)),
        };
        let stable = self.duties.watch.healthy.is_some_and(|(_, since)| self.now >= since + confirmation.stable);
        let (leader, revision) = (self.config.incarnation.clone(), target.revision.clone());
        let confirm =
            |by: &str| Command::Confirm { leader: Some(leader.clone()), revision: revision.clone(), by: by.into() };
        match trial {
            Trial::On { by: ConfirmedBy::Health, .. } if stable => Some(confirm("healthy")),
            Trial::Failed { .. } if stable && confirmation.by == ConfirmedBy::Health => Some(confirm("healthy")),
            Trial::On { until_ms, by, .. } if *until_ms <= state.now_ms => {
                let words = |(name, why): (&ResourceId, &String)| format!("{name}: {why}");
                let mut told: Vec<String> = troubles.iter().take(TOLD).map(words).collect();
                if troubles.len() > TOLD {
                    told.push(format!("and {} more", troubles.len() - TOLD));
                }
                let why = match (by, troubles.is_empty()) {
                    (_, false) => format!("not healthy in time ({})", told.join("; ")),
                    (ConfirmedBy::Operator, true) => "nobody confirmed it in time".to_owned(),
                    // Everything has just become healthy. Wait until that has lasted long enough.
                    (ConfirmedBy::Health, true) if idle => return None,
                    (ConfirmedBy::Health, true) => "not healthy in time: something is still to move".to_owned(),
                };
                Some(Command::Overdue { leader, revision, why })
            }
            Trial::On { .. } | Trial::Off | Trial::Passed { .. } | Trial::Failed { .. } => None,
        }
    }

    /// The problems that count against the target.
    fn troubles_of_trial(&self) -> BTreeMap<ResourceId, String> {
        let Some(excused) = self.state.rollout.excused() else { return BTreeMap::new() };
        let said = self.duties.watch.verdicts.iter().chain(self.graph.verdicts());
        let by_hand = self.stopped_by_hand();
        let counts = said.filter(|(instance, verdict)| {
            !excused.contains(&instance.resource) && by_hand.why(instance, verdict).is_none()
        });
        let files = self.state.unsettled_files().into_iter().filter(Unsettled::is_behind);
        let files = files
            .map(|files| (ResourceId::from(files.set.name()), files.to_string()))
            .filter(|(name, _)| !excused.contains(name));
        counts
            .filter_map(|(instance, verdict)| Some((instance.resource.clone(), trouble(verdict)?)))
            .chain(files)
            .collect()
    }
}

impl Node {
    /// What an operator stopped is no fault of a commit.
    pub(super) fn stopped_by_hand(&self) -> ByHand<'_> {
        let state = &self.state;
        let verdicts = &self.duties.watch.verdicts;
        state.spec().map(|spec| plan::stopped_by_hand(spec, state, verdicts)).unwrap_or_default()
    }
}

/// The problem of an instance, if it may be the fault of a commit.
pub(super) fn trouble(verdict: &Verdict) -> Option<String> {
    match verdict {
        Verdict::Keep => None,
        Verdict::Act => Some("something is still to be done".into()),
        Verdict::Wait(reason) | Verdict::Blocked(reason) => match reason {
            Reason::Unmanaged
            | Reason::NodeLost { .. }
            | Reason::Fencing { .. }
            | Reason::FencingFailed { .. }
            | Reason::NotProvenOff { .. } => None,
            reason => Some(reason.to_string()),
        },
    }
}
