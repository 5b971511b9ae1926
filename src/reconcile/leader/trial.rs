//! Whether a commit on trial is healthy. Only the leader decides this.
//!
//! The leader judges the commit by the planner's verdict about every instance. When it has a result, it proposes
//! `TargetRan`, `Confirm`, `Overdue` or `RollbackRefused`. The consequence, such as a rollback, happens when that
//! command is applied (`state::rollout`). So the consequence happens only once, even if the leader changes.
//!
//! If a maintenance keeps a commit from taking effect, the commit is neither confirmed nor rolled back. Its trial
//! waits. So it does for a problem whose cause is elsewhere (`trial_deadline`).

use super::health::{ClusterHealth, Problems, has_turn_in_verification};
use super::trial_deadline::DeadlinePause;
use crate::context::Context;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ConfirmedBy, LogIndex, OpName, ResourceId, Revision, Spec};
use hafen_plan::{self as plan, TargetProposal, WaivedChecks};
use hafen_state::deploy::changed_fields::with_changed_fields;
use hafen_state::deploy::rollout::{Trial, reason_with_failure};
use hafen_state::{Command, Feature, State};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of problems in the message about a failed trial. `hafen status` shows the others.
const MAX_PROBLEMS_SHOWN: usize = 3;
/// For a monitor to run, and for its report to reach the log.
const MONITOR_MARGIN: Duration = Duration::from_secs(3);

/// What the leader remembers about the trial of a commit. This is not in the log, so a new leader starts from scratch.
#[derive(Debug, Clone, Default)]
pub(super) struct TrialTracker {
    healthy_period: Option<HealthyPeriod>,
    cached_target_delay: Option<CachedTargetDelay>,
    /// The problems in the state with this index. There are many steps for each state.
    cached_problems: Option<(LogIndex, Arc<Problems>)>,
    pause: DeadlinePause,
    /// The log index of the state in which the rollback last failed the checks of a push. It is checked again only in a
    /// newer state.
    rollback_refused_at: Option<LogIndex>,
}

/// An unbroken period in which the cluster has been healthy with one target commit.
#[derive(Debug, Clone, Copy)]
struct HealthyPeriod {
    target_accepted_at: LogIndex,
    started_at: Duration,
}

/// Caches whether a maintenance or a stop keeps the target from taking effect, in the state with this log index.
/// Finding that out needs a run of the planner.
#[derive(Debug, Clone, Copy)]
struct CachedTargetDelay {
    state_index: LogIndex,
    is_delayed: bool,
}

impl TrialTracker {
    fn unexcused_problems(
        &mut self,
        cx: &Context,
        health: &ClusterHealth<'_>,
        excused_resources: &BTreeSet<ResourceId>,
    ) -> Arc<Problems> {
        let state = &cx.state;
        if let Some((index, problems)) = &self.cached_problems
            && *index == state.index
        {
            return Arc::clone(problems);
        }
        let mut problems = health.problems(cx).clone();
        problems.retain(|name, _| !excused_resources.contains(name) && !is_update_paused_by_maintenance(state, name));
        let problems = Arc::new(problems);
        self.cached_problems = Some((state.index, Arc::clone(&problems)));
        problems
    }

    /// Returns the command that confirms the target commit or ends its trial as failed. Returns `None` if there is
    /// nothing to decide yet.
    pub fn decide_trial_outcome(&mut self, cx: &Context, health: &ClusterHealth<'_>) -> Option<Command> {
        let state = &cx.state;
        let target = state.target.as_ref()?;
        let Some(excused_resources) = state.rollout.excused() else {
            self.healthy_period = None;
            self.pause = DeadlinePause::default();
            return None;
        };
        let problems = self.unexcused_problems(cx, health, excused_resources);
        // After a halt at the last instance, nothing waits, so the plan shows no problem.
        let halt = state.halt_caused_by_target();
        let awaits_turn = has_turn_in_verification(state);
        let is_healthy = health.is_plan_idle && problems.is_empty() && halt.is_none() && !awaits_turn;
        if !is_healthy {
            self.healthy_period = None;
        } else if self.healthy_period.is_none_or(|period| period.target_accepted_at != target.accepted_at) {
            self.healthy_period = Some(HealthyPeriod { target_accepted_at: target.accepted_at, started_at: cx.now });
        }

        let trial = &state.rollout.trial;
        let leader = cx.incarnation().clone();
        let revision = target.revision.clone();
        // Record that the target has taken effect once the cluster is healthy with it. Do so also if the trial has
        // passed without that, because an operator may confirm a target although some resource is unhealthy.
        if state.rollout.excused_until_effective.is_some() && (is_healthy || matches!(trial, Trial::Passed { .. })) {
            if self.is_target_delayed_by_override(state) && !planted(Planted::UntriedCommitCountsAsGood) {
                return None;
            }
            return Some(Command::TargetTookEffect { leader, revision });
        }

        let confirmation = state.spec()?.cluster.confirmation?;
        self.pause.record(&problems, confirmation, cx.now);
        let is_stable = self.healthy_period.is_some_and(|period| {
            let duration = cx.elapsed(period.started_at);
            duration >= confirmation.healthy_duration && duration >= time_to_monitor_recovered_services(state)
        });
        let is_confirmed_by_health = match trial {
            Trial::On { by: confirmed_by, .. } => *confirmed_by == ConfirmedBy::Health,
            Trial::Failed { .. } => confirmation.by == ConfirmedBy::Health,
            Trial::Off | Trial::Passed { .. } => false,
        };
        // After a stall, the reports of the nodes have yet to arrive.
        if is_stable && is_confirmed_by_health && !cx.has_recently_stalled() && are_claim_holders_heard(cx) {
            return Some(Command::Confirm { leader: Some(leader), revision, by: "healthy".into() });
        }

        let Trial::On { until_ms, by: confirmed_by, is_rollback, .. } = trial else { return None };
        if *until_ms > state.now_ms || state.rollout.deadline_pending {
            return None;
        }
        // `minHealthy` may be longer than the deadline, which the end of the turn restarts.
        if awaits_turn && halt.is_none() && state.symptoms().next().is_none() {
            return None;
        }
        let reason = match halt {
            Some(halt) => reason_with_failure(halt.to_string(), failure_with_changed_fields(state, &halt.resource)),
            None if problems.keys().any(|name| self.pause.is_overdue(name, confirmation, cx.now)) => {
                describe_problems(state, &problems)
            }
            None if *confirmed_by == ConfirmedBy::Operator => "nobody confirmed it in time".to_owned(),
            // The cluster is healthy but not yet for long enough, or the cause of its problems is elsewhere.
            None if health.is_plan_idle || self.pause.is_paused() => return None,
            None => "not healthy in time: some actions are still pending".to_owned(),
        };
        match state.last_good_spec() {
            Some(spec) if !is_rollback && !planted(Planted::RollbackUnchecked) => {
                self.roll_back(cx, spec, revision, reason)
            }
            Some(_) | None => Some(Command::TrialOverdue { leader, revision, reason }),
        }
    }

    /// Whether a maintenance or a stop keeps the target from taking effect.
    fn is_target_delayed_by_override(&mut self, state: &State) -> bool {
        if let Some(cached) = self.cached_target_delay
            && cached.state_index == state.index
        {
            return cached.is_delayed;
        }
        let is_delayed = state.spec().is_some_and(|spec| plan::is_target_delayed_by_override(spec, state));
        self.cached_target_delay = Some(CachedTargetDelay { state_index: state.index, is_delayed });
        is_delayed
    }

    /// Ends an overdue trial with a rollback to `spec`, the last good desired state. The rollback must pass the same
    /// checks as a push.
    fn roll_back(&mut self, cx: &Context, spec: &Spec, revision: Revision, reason: String) -> Option<Command> {
        let state = &cx.state;
        if self.rollback_refused_at == Some(state.index) {
            return None;
        }
        let leader = cx.incarnation().clone();
        let proposal = TargetProposal {
            spec,
            waived: WaivedChecks::default().for_rollback(),
            proposer: Some(cx.node()),
            now_ms: state.now_ms,
        };
        match plan::check_target(proposal, state) {
            Ok(()) => Some(Command::TrialOverdue { leader, revision, reason }),
            Err(refusal) if state.has(Feature::RollbackChecks) && !refusal.is_transient() => {
                Some(Command::RollbackRefused { leader, revision, reason, refusal: refusal.to_string() })
            }
            // Below that feature level, the log has no command for a refused rollback. The trial continues, and the
            // next state is checked again.
            Err(_) => {
                self.rollback_refused_at = Some(state.index);
                None
            }
        }
    }
}

/// The log shows the services of a lost node as running until that node is suspect.
fn are_claim_holders_heard(cx: &Context) -> bool {
    for (name, node) in cx.state.nodes.iter().filter(|(name, _)| *name != cx.node() && cx.state.is_online(name)) {
        let is_heard = cx.contacts.is_boot_heard(name, &node.incarnation.boot, cx.suspect_after() / 2);
        if !is_heard && cx.state.claims_on(name).next().is_some() {
            return false;
        }
    }
    true
}

/// A service that was restarted after a failure looks healthy until its next monitor, which may find the same again.
fn time_to_monitor_recovered_services(state: &State) -> Duration {
    let Some(spec) = state.spec() else { return Duration::ZERO };
    let mut longest_time = Duration::ZERO;
    for (key, record) in &state.history {
        let name = &key.instance.resource;
        if state.has_failed_since_commit(record)
            && let Some(monitor) =
                spec.resources.get(name).and_then(|resource| resource.operations.get(&OpName::Monitor))
        {
            longest_time = longest_time.max(monitor.interval.saturating_add(MONITOR_MARGIN));
        }
    }
    longest_time
}

fn is_update_paused_by_maintenance(state: &State, resource: &ResourceId) -> bool {
    let Some(spec) = state.spec() else { return false };
    spec.clone_with_update_of(resource).is_some_and(|clone| !state.turns_paused_by_maintenance(spec, clone).is_empty())
}

fn failure_with_changed_fields(state: &State, name: &ResourceId) -> Option<String> {
    Some(with_changed_fields(&state.explain_failure(name)?, &state.changed_fields(name)))
}

/// The resources with a recorded failure come first, because the others may only wait for them.
fn describe_problems(state: &State, problems: &Problems) -> String {
    let (mut causes, mut effects, mut first_failure) = (Vec::new(), Vec::new(), None);
    for (name, problem) in problems {
        let Some(text) = problem.text() else { continue };
        match failure_with_changed_fields(state, name) {
            Some(failure) => {
                causes.push(format!("{name}: {text}"));
                first_failure.get_or_insert(failure);
            }
            None => effects.push(format!("{name}: {text}")),
        }
    }
    let mut texts = [causes, effects].concat();
    if texts.len() > MAX_PROBLEMS_SHOWN {
        let hidden_count = texts.split_off(MAX_PROBLEMS_SHOWN).len();
        texts.push(format!("and {hidden_count} more"));
    }
    let mut summary = format!("not healthy in time ({})", texts.join("; "));
    if first_failure.is_none()
        && let Some((name, _)) = problems.iter().find(|(_, problem)| problem.text().is_some())
    {
        summary = with_changed_fields(&summary, &state.changed_fields(name));
    }
    reason_with_failure(summary, first_failure)
}
