//! Whether a commit on trial is healthy. Only the leader decides this.
//!
//! Input: the newest state, the plan's verdict about every instance, and the time. Output: `TargetRan`, `Confirm`,
//! `Overdue`, `RollbackRefused`, or nothing yet. What follows is decided when the command is applied
//! (`state::rollout`). So it happens once, even if the leader changes.
//!
//! A commit that a maintenance keeps from taking effect is neither confirmed nor rolled back for that: its trial waits.

use super::health::Health;
use crate::context::Context;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ConfirmedBy, LogIndex, ResourceId, Revision, Spec};
use hafen_plan::{self as plan, TargetProposal, WaivedChecks};
use hafen_state::deploy::rollout::Trial;
use hafen_state::{Command, STRICT_LEVEL, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many problems a message names. `status` shows the others.
const MAX_PROBLEMS_SHOWN: usize = 3;

/// What the leader remembers about a trial. A new leader starts again.
#[derive(Debug, Clone, Default)]
pub(super) struct TrialTracker {
    healthy_period: Option<HealthyPeriod>,
    deferral: Option<Deferral>,
    /// The entry after which the rollback was last refused.
    rollback_refused_at: Option<LogIndex>,
}

/// Since when everything is healthy under one target.
#[derive(Debug, Clone, Copy)]
struct HealthyPeriod {
    target_accepted_at: LogIndex,
    since: Duration,
}

/// Whether the target was deferred in the state with this index. The answer costs a plan, so it is cached.
#[derive(Debug, Clone, Copy)]
struct Deferral {
    state_index: LogIndex,
    is_deferred: bool,
}

impl TrialTracker {
    /// The command that confirms the target or ends its trial. None: there is nothing to decide yet.
    pub fn judge_target(&mut self, cx: &Context, health: &Health<'_>) -> Option<Command> {
        let state = &cx.state;
        let target = state.target.as_ref()?;
        let Some(excused) = state.rollout.excused() else {
            self.healthy_period = None;
            return None;
        };
        let mut problems = health.problems_by_resource(cx);
        problems.retain(|name, _| !excused.contains(name));
        let is_healthy = health.is_plan_idle && problems.is_empty();
        if !is_healthy {
            self.healthy_period = None;
        } else if self.healthy_period.is_none_or(|period| period.target_accepted_at != target.accepted_at) {
            self.healthy_period = Some(HealthyPeriod { target_accepted_at: target.accepted_at, since: cx.now });
        }

        let trial = &state.rollout.trial;
        let leader = cx.incarnation().clone();
        let revision = target.revision.clone();
        // An operator may confirm a target with which something is not healthy.
        if state.rollout.untried.is_some() && (is_healthy || matches!(trial, Trial::Passed { .. })) {
            if self.is_target_deferred(state) && !planted(Planted::UntriedIsGood) {
                return None;
            }
            return Some(Command::TargetRan { leader, revision });
        }

        let confirmation = state.spec()?.cluster.confirmation?;
        let is_stable = self.healthy_period.is_some_and(|period| cx.now >= period.since + confirmation.stable);
        let is_confirmed_by_health = match trial {
            Trial::On { by, .. } => *by == ConfirmedBy::Health,
            Trial::Failed { .. } => confirmation.by == ConfirmedBy::Health,
            Trial::Off | Trial::Passed { .. } => false,
        };
        if is_stable && is_confirmed_by_health {
            return Some(Command::Confirm { leader: Some(leader), revision, by: "healthy".into() });
        }

        let Trial::On { until_ms, by, is_rollback, .. } = trial else { return None };
        if *until_ms > state.now_ms || state.rollout.deadline_pending {
            return None;
        }
        let reason = overdue_reason(*by, &problems, health)?;
        match state.last_good_spec() {
            Some(spec) if !is_rollback && !planted(Planted::RollbackUnchecked) => {
                self.roll_back(cx, spec, revision, reason)
            }
            Some(_) | None => Some(Command::Overdue { leader, revision, reason }),
        }
    }

    /// Whether a maintenance or a stop keeps the target from taking effect.
    fn is_target_deferred(&mut self, state: &State) -> bool {
        if let Some(cached) = self.deferral
            && cached.state_index == state.index
        {
            return cached.is_deferred;
        }
        let is_deferred = state.spec().is_some_and(|spec| plan::is_target_deferred(spec, state));
        self.deferral = Some(Deferral { state_index: state.index, is_deferred });
        is_deferred
    }

    /// Ends an overdue trial with a return to the last good spec, if that return passes the checks of a push.
    fn roll_back(&mut self, cx: &Context, spec: &Spec, revision: Revision, reason: String) -> Option<Command> {
        let state = &cx.state;
        if self.rollback_refused_at == Some(state.index) {
            return None;
        }
        let leader = cx.incarnation().clone();
        let proposal =
            TargetProposal { spec, waived: WaivedChecks::default(), proposer: Some(cx.node()), now_ms: state.now_ms };
        match plan::check_target(proposal, state) {
            Ok(()) => Some(Command::Overdue { leader, revision, reason }),
            Err(refusal) if state.feature_level >= STRICT_LEVEL => {
                Some(Command::RollbackRefused { leader, revision, reason, refusal: refusal.to_string() })
            }
            // Older versions cannot record a refusal, so the trial continues.
            Err(_) => {
                self.rollback_refused_at = Some(state.index);
                None
            }
        }
    }
}

/// Why a trial fails whose deadline has passed. None: everything has just become healthy, so the trial continues until
/// that has lasted long enough.
fn overdue_reason(by: ConfirmedBy, problems: &BTreeMap<ResourceId, String>, health: &Health<'_>) -> Option<String> {
    if !problems.is_empty() {
        return Some(format!("not healthy in time ({})", summarize_problems(problems)));
    }
    match by {
        ConfirmedBy::Operator => Some("nobody confirmed it in time".to_owned()),
        ConfirmedBy::Health if health.is_plan_idle => None,
        ConfirmedBy::Health => Some("not healthy in time: something is still to move".to_owned()),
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
