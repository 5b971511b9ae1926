//! Says in a sentence what is wrong, and finds the steps that help. The planner tries each step first. Pure.

pub(crate) mod losses;
pub mod map;

use super::planned::{plan_view, predict};
use super::text::{describe_impact, format_estimate, label_and_command, names_with_verb, resource_of, timed_actions};
use crate::operate;
use crate::types::{
    Health, Impact, MapRow, MapView, OperateRequest, Operation, OverviewView, PlanView, ProblemView, StatusView,
    StepView, TrialView, Verdict,
};
use hafen_model::Kind;
use hafen_state::{Override, OverrideKind, OverrideScope, State};
use std::collections::BTreeSet;

/// How many overrides are tried as the cause of a problem. Each costs a plan.
const MAX_OVERRIDES_TRIED: usize = 3;
/// A longer problem is no title.
const MAX_TITLE_LEN: usize = 90;

pub fn overview(state: &State, status: &StatusView) -> OverviewView {
    let other_problems = status.problems.iter().skip(status.causes.len()).map(|line| {
        let (description, next_step) = line
            .rsplit_once(". Next: ")
            .map_or((line.as_str(), None), |(description, next_step)| (description, Some(next_step)));
        ProblemView { what: description.to_owned(), next: next_step.map(str::to_owned), ..ProblemView::default() }
    });
    let (problems, has_leader) =
        (status.causes.iter().cloned().chain(other_problems).collect(), status.leader.is_some());
    let is_busy = has_leader && status.resources.iter().any(|row| row.verdict.verdict != Verdict::Keep);
    let plan = state.spec().filter(|_| is_busy).map(|spec| plan_view(spec, state)).unwrap_or_default();
    let mut view = OverviewView {
        index: status.index,
        at_ms: status.now_ms,
        problems,
        map: map::map_view(state, status),
        ..Default::default()
    };
    view.problems.splice(
        0..0,
        retried_start_problem(state, &view.map).filter(|_| status.causes.iter().all(|cause| cause.failed_on.is_none())),
    );
    let causes: BTreeSet<&str> =
        view.problems.iter().filter_map(|problem| problem.instance.as_deref()).map(resource_of).collect();
    view.map.rows.iter_mut().for_each(|row| row.wrong = causes.contains(row.name.as_str()));
    // A plan takes it for granted that a fencing succeeds.
    if !view.problems.iter().any(needs_fence_confirmation) {
        view.under_way = timed_actions(&plan);
    }
    view.verdict = headline(&view, status, &plan);
    if has_leader {
        view.steps = StepAdviser { state, status }.steps(view.problems.first());
    }
    view
}

/// A service whose start has failed stays the problem while it is tried again.
fn retried_start_problem(state: &State, map: &MapView) -> Option<ProblemView> {
    let is_down = |row: &&MapRow| !row.marks.values().any(|mark| mark.serves());
    let failed_starts = state.history.iter().filter(|(key, record)| {
        let is_retried = state.assignment.contains_key(&key.instance) || state.claims.contains_key(key);
        record.start_failed
            && is_retried
            && !state.claims_of(&key.instance.resource).any(|(_, claim)| claim.is_running())
    });
    let (key, record) = failed_starts.max_by_key(|(_, record)| record.last_failure_ms)?;
    let mut down_resources = vec![key.instance.resource.to_string()];
    for row in map.rows.iter().filter(is_down) {
        if row.after.iter().any(|dependency| down_resources.contains(dependency)) {
            down_resources.push(row.name.clone());
        }
    }
    Some(ProblemView {
        what: format!("{}. It is being tried again", record.last_failure.trim_end_matches([' ', ':', '.'])),
        instance: Some(key.instance.to_string()),
        failed_on: Some(key.node.to_string()),
        since_ms: Some(record.last_failure_ms),
        affects: down_resources.split_off(1),
        ..ProblemView::default()
    })
}

/// Whether only an operator can say that a lost node is off.
fn needs_fence_confirmation(problem: &ProblemView) -> bool {
    problem.node.is_some()
        && problem.next.as_ref().is_some_and(|next_step| next_step.starts_with("`hafen fence confirm"))
}

fn headline(view: &OverviewView, status: &StatusView, plan: &PlanView) -> String {
    let first_problem = match (status.health, view.problems.first()) {
        (Health::NoQuorum, _) => return format!("{} has no quorum", status.node),
        (Health::Unconfigured, _) => return "No manifests were pushed yet".to_owned(),
        (_, first_problem) => first_problem,
    };
    let starts_service = |impact| matches!(impact, Impact::Start | Impact::Move | Impact::Restart | Impact::Promote);
    let pending_starts = || {
        view.under_way
            .iter()
            .zip(&plan.actions)
            .filter(|(_, action)| starts_service(action.impact))
            .map(|(timed, _)| timed)
    };
    let ready_in = format_estimate(pending_starts().map(|action| action.ends).max().unwrap_or_default());
    let unplaced_clause =
        names_with_verb(plan.unplaced.iter().map(|unplaced| &unplaced.instance), "stays off; ", "stay off; ")
            .unwrap_or_default();
    let recovery_text = names_with_verb(pending_starts().map(|action| resource_of(&action.object)), "runs", "run")
        .map(|subject| format!("{unplaced_clause}{subject} in {ready_in}"));
    let Some(problem) = first_problem else {
        return recovery_text.unwrap_or_else(|| {
            if status.health == Health::Healthy { "All is well" } else { "A change is under way" }.to_owned()
        });
    };
    let waiting_clause =
        names_with_verb(problem.affects.iter().map(|name| resource_of(name)), "waits for it", "wait for it");
    let waiting_clause = waiting_clause.map(|waiting_clause| format!(", and {waiting_clause}")).unwrap_or_default();
    let is_busy = status.resources.iter().any(|row| row.verdict.verdict != Verdict::Keep);
    match (&problem.node, &problem.instance, recovery_text) {
        (Some(node), _, Some(recovery_text)) => format!("{node} is lost. {recovery_text}"),
        (Some(node), _, None) if !is_busy => format!("{node} is lost. No service is down because of it"),
        (Some(node), _, None) => format!("{node} is lost{waiting_clause}"),
        (None, Some(name), _) => match problem.failed_on.as_ref().and(problem.what.split(' ').next()) {
            Some(action @ ("start" | "stop")) => format!("{name} does not {action}{waiting_clause}"),
            Some(_) => format!("{name} has failed{waiting_clause}"),
            None => format!("{name} cannot run{waiting_clause}"),
        },
        (None, None, Some(recovery_text)) => recovery_text,
        (None, None, None) => {
            let title = problem
                .what
                .trim_start_matches("alarm: ")
                .split(": ")
                .next()
                .filter(|title| title.len() <= MAX_TITLE_LEN);
            format!("Take care: {}", title.unwrap_or("something needs attention"))
        }
    }
}

/// The operation that ends an override.
pub fn operation_to_end(override_: &Override) -> Option<Operation> {
    let (node, resource) = match &override_.scope {
        OverrideScope::Cluster => (None, None),
        OverrideScope::Node(node) => (Some(node.to_string()), None),
        OverrideScope::Resource(resource) => (None, Some(resource.to_string())),
    };
    Some(match override_.kind {
        OverrideKind::Drain => Operation::Undrain { node: node? },
        OverrideKind::Move { .. } | OverrideKind::Ban { .. } => Operation::Unmove { resource: resource? },
        OverrideKind::Maintenance => Operation::EndMaintenance { node, resource },
        OverrideKind::Stop => Operation::Start { resource: resource? },
        OverrideKind::Suspend => Operation::Resume,
        OverrideKind::Disarm | OverrideKind::Shutdown | OverrideKind::Fence | OverrideKind::TestFence { .. } => {
            return None;
        }
    })
}

struct StepAdviser<'a> {
    state: &'a State,
    status: &'a StatusView,
}

impl StepAdviser<'_> {
    fn steps(&self, problem: Option<&ProblemView>) -> Vec<StepView> {
        let steps = match problem {
            Some(ProblemView { instance: Some(name), failed_on, .. }) => {
                self.steps_for_resource(resource_of(name), failed_on.is_some())
            }
            Some(problem @ ProblemView { node: Some(node), .. }) if needs_fence_confirmation(problem) => {
                vec![self.try_step(
                    Operation::ConfirmOff { node: node.clone(), boot: None },
                    None,
                    "Only if you have seen that it is off: ",
                )]
            }
            _ if self.status.rollout.trial == TrialView::On => {
                let revision = self.status.target.as_ref().map(|target| target.revision.clone());
                vec![
                    self.try_step(Operation::Confirm { revision }, None, "It is on trial. "),
                    self.try_step(Operation::Rollback, None, ""),
                ]
            }
            Some(problem) if problem.what.starts_with("alarm: ") => {
                vec![self.try_step(Operation::Acknowledge { about: None }, None, "")]
            }
            Some(_) | None => Vec::new(),
        };
        steps.into_iter().flatten().collect()
    }

    fn steps_for_resource(&self, name: &str, has_failed: bool) -> Vec<Option<StepView>> {
        let ending_operations = self
            .state
            .overrides
            .values()
            .filter_map(operation_to_end)
            .take(MAX_OVERRIDES_TRIED)
            .filter(|_| !has_failed);
        let mut steps: Vec<_> = ending_operations.map(|operation| self.try_step(operation, Some(name), "")).collect();
        let edit_step = self.state.spec().and_then(|spec| spec.origin(Kind::Resource, name)).map(|origin| StepView {
            label: format!("Edit {name}"),
            result: format!("Opens {}. You see the plan before it counts", origin.file),
            command: "git push".into(),
            operation: None,
            at: Some(origin.to_string()),
        });
        let cleanup = Operation::Cleanup { resource: Some(name.to_owned()), node: None };
        let retry_step =
            has_failed.then(|| self.try_step(cleanup, None, "If you have mended the cause on the node: ")).flatten();
        // A retry that is under way also starts it, so a plan alone does not show that the commit is to blame.
        let rollback_step = (!has_failed || self.changed_since_last_good(name))
            .then(|| self.try_step(Operation::Rollback, Some(name), ""))
            .flatten();
        steps.extend(if rollback_step.is_some() {
            [rollback_step, edit_step, retry_step]
        } else {
            [retry_step, edit_step, None]
        });
        steps
    }

    fn changed_since_last_good(&self, name: &str) -> bool {
        let last_good = self.state.last_good.as_ref().and_then(|last_good| self.state.specs.get(&last_good.spec));
        self.state.spec().zip(last_good).is_some_and(|(current, last_good)| {
            let versions = current.resources.get(name).zip(last_good.resources.get(name));
            !versions.is_some_and(|(new, old)| {
                new.has_same_run_settings(old) && current.has_same_extras(last_good, &name.into())
            })
        })
    }

    /// None: it would be refused, or would not start the resource that it is meant for.
    fn try_step(&self, operation: Operation, must_start: Option<&str>, condition: &str) -> Option<StepView> {
        let request = OperateRequest {
            operation,
            reason: "tried".into(),
            expires_ms: None,
            lasts_ms: None,
            dry_run: true,
            force: false,
        };
        let commands = operate::prepare(self.state, &request, "").ok()?.commands;
        let plan = predict(self.state, commands, self.status.now_ms).ok()?;
        let starts_resource = |name| {
            plan.actions.iter().any(|action| resource_of(&action.object) == name && action.impact != Impact::Stop)
        };
        let ((label, command), result) =
            (label_and_command(&request.operation), format!("{condition}{}", describe_impact(&plan)));
        must_start.is_none_or(starts_resource).then_some(StepView {
            label,
            result,
            command,
            operation: Some(request.operation),
            at: None,
        })
    }
}
