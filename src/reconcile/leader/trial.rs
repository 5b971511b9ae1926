//! Whether a commit on trial is healthy. Only the leader decides this.
//!
//! Input: the newest state, the plan's verdict about every instance, and the time. Output: `TargetRan`, `Confirm`,
//! `Overdue`, `RollbackRefused`, or nothing yet. What follows is decided when the command is applied (`state::rollout`).
//! So it happens once, even if the leader changes.
//!
//! The cluster is healthy if the plan would change nothing. Some problems are not the fault of a commit and do not
//! count: unmanaged resources, instances that wait until a lost node is proven off, what an operator stopped, and
//! resources that did not run before the commit either. A commit that a maintenance keeps from taking effect is neither
//! confirmed nor rolled back for that: its trial waits.

use crate::Node;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ConfirmedBy, InstanceId, LogIndex, Reason, ResourceId};
use hafen_plan::{self as plan, OperatorStops, TargetProposal, Verdict, WaivedChecks};
use hafen_state::deploy::rollout::Trial;
use hafen_state::{Command, STRICT_LEVEL, UnsettledFiles};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How many problems a message names. `status` shows the others.
const MAX_PROBLEMS_SHOWN: usize = 3;

/// What the leader remembers about a trial. A new leader starts again.
#[derive(Debug, Clone, Default)]
pub(crate) struct TrialTracker {
    /// The last plan's verdicts about instances that do not run as they should.
    pub verdicts: BTreeMap<InstanceId, Verdict>,
    /// The target under which everything is healthy, and since when.
    healthy_since: Option<(LogIndex, Duration)>,
    /// Whether the target was deferred after this entry.
    deferred_cache: Option<(LogIndex, bool)>,
    /// The entry after which the rollback was last refused.
    rollback_refused_at: Option<LogIndex>,
}

impl Node {
    /// Judges the target. `idle`: the plan changes nothing about where services run.
    pub(crate) fn judge_target(&mut self, is_plan_idle: bool) -> Option<Command> {
        let state = Arc::clone(&self.state);
        let (target, trial) = (state.target.as_ref()?, &state.rollout.trial);
        if state.rollout.excused().is_none() {
            self.leader_duties.trial.healthy_since = None;
            return None;
        }
        let problems = self.trial_problems();
        let is_healthy = is_plan_idle && problems.is_empty();
        self.leader_duties.trial.healthy_since = match self.leader_duties.trial.healthy_since {
            _ if !is_healthy => None,
            Some((accepted_at, since)) if accepted_at == target.accepted_at => Some((accepted_at, since)),
            Some(_) | None => Some((target.accepted_at, self.now)),
        };
        let (leader, revision) = (self.config.incarnation.clone(), target.revision.clone());
        // An operator may confirm a target with which something is not healthy.
        if state.rollout.untried.is_some() && (is_healthy || matches!(trial, Trial::Passed { .. })) {
            return (!self.is_target_deferred()).then_some(Command::TargetRan { leader, revision });
        }
        let confirmation = state.spec()?.cluster.confirmation?;
        let is_stable =
            self.leader_duties.trial.healthy_since.is_some_and(|(_, since)| self.now >= since + confirmation.stable);
        let confirm = Command::Confirm { leader: Some(leader), revision, by: "healthy".into() };
        match trial {
            Trial::On { by: ConfirmedBy::Health, .. } if is_stable => Some(confirm),
            Trial::Failed { .. } if is_stable && confirmation.by == ConfirmedBy::Health => Some(confirm),
            Trial::On { until_ms, by, is_rollback, .. }
                if *until_ms <= state.now_ms && !state.rollout.deadline_pending =>
            {
                let reason = match (by, problems.is_empty()) {
                    (_, false) => format!("not healthy in time ({})", summarize_problems(&problems)),
                    (ConfirmedBy::Operator, true) => "nobody confirmed it in time".to_owned(),
                    // Everything has just become healthy. Wait until that has lasted long enough.
                    (ConfirmedBy::Health, true) if is_plan_idle => return None,
                    (ConfirmedBy::Health, true) => "not healthy in time: something is still to move".to_owned(),
                };
                self.end_overdue_trial(reason, *is_rollback)
            }
            Trial::On { .. } | Trial::Off | Trial::Passed { .. } | Trial::Failed { .. } => None,
        }
    }

    /// Whether a maintenance or a stop keeps the target from taking effect. The answer costs a plan, so it is kept.
    fn is_target_deferred(&mut self) -> bool {
        let (state, tracker) = (&self.state, &mut self.leader_duties.trial);
        let is_deferred = match tracker.deferred_cache {
            Some((index, is_deferred)) if index == state.index => is_deferred,
            Some(_) | None => state.spec().is_some_and(|spec| plan::is_target_deferred(spec, state)),
        };
        tracker.deferred_cache = Some((state.index, is_deferred));
        is_deferred && !planted(Planted::UntriedIsGood)
    }

    /// The command for a trial that is overdue. The return to the last good target passes the checks of a push.
    fn end_overdue_trial(&mut self, reason: String, is_rollback: bool) -> Option<Command> {
        let state = Arc::clone(&self.state);
        let (leader, revision) = (self.config.incarnation.clone(), state.target.as_ref()?.revision.clone());
        let Some(spec) = state.last_good_spec().filter(|_| !is_rollback && !planted(Planted::RollbackUnchecked)) else {
            return Some(Command::Overdue { leader, revision, reason });
        };
        if self.leader_duties.trial.rollback_refused_at == Some(state.index) {
            return None;
        }
        let via = Some(&self.config.node);
        match plan::check_target(
            TargetProposal { spec, waived: WaivedChecks::default(), proposer: via, now_ms: state.now_ms },
            &state,
        ) {
            Ok(()) => Some(Command::Overdue { leader, revision, reason }),
            Err(refusal) if state.feature_level >= STRICT_LEVEL => {
                Some(Command::RollbackRefused { leader, revision, reason, refusal: refusal.to_string() })
            }
            // Older programs cannot record a refusal, so the trial goes on.
            Err(_) => {
                self.leader_duties.trial.rollback_refused_at = Some(state.index);
                None
            }
        }
    }

    /// The problems that count against the target.
    fn trial_problems(&self) -> BTreeMap<ResourceId, String> {
        let Some(excused) = self.state.rollout.excused() else { return BTreeMap::new() };
        let verdicts = self.leader_duties.trial.verdicts.iter().chain(self.graph.verdicts());
        let manual_stops = self.stopped_by_hand();
        let relevant_verdicts = verdicts.filter(|(instance, verdict)| {
            !excused.contains(&instance.resource) && manual_stops.stop_of(instance, verdict).is_none()
        });
        let files = self.state.unsettled_files().into_iter().filter(UnsettledFiles::is_behind);
        let files = files
            .map(|files| (ResourceId::from(files.file_set.name()), files.to_string()))
            .filter(|(name, _)| !excused.contains(name));
        relevant_verdicts
            .filter_map(|(instance, verdict)| Some((instance.resource.clone(), verdict_problem(verdict)?)))
            .chain(files)
            .collect()
    }
}

impl Node {
    /// What an operator stopped is no fault of a commit.
    pub(crate) fn stopped_by_hand(&self) -> OperatorStops<'_> {
        let state = &self.state;
        let verdicts = &self.leader_duties.trial.verdicts;
        state.spec().map(|spec| plan::operator_stops(spec, state, verdicts)).unwrap_or_default()
    }
}

fn summarize_problems(problems: &BTreeMap<ResourceId, String>) -> String {
    let mut lines: Vec<String> =
        problems.iter().take(MAX_PROBLEMS_SHOWN).map(|(name, reason)| format!("{name}: {reason}")).collect();
    if problems.len() > MAX_PROBLEMS_SHOWN {
        lines.push(format!("and {} more", problems.len() - MAX_PROBLEMS_SHOWN));
    }
    lines.join("; ")
}

/// The problem of an instance, if it may be the fault of a commit.
pub(crate) fn verdict_problem(verdict: &Verdict) -> Option<String> {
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
