//! Says in a sentence what is wrong, and finds the steps that help. The planner tries each step first. Pure.

pub(crate) mod losses;
pub mod map;

use super::planned::{plan_view, predict};
use super::sentences::{about, clause, named, resource_of, result, timed};
use crate::operate;
use crate::types::{
    Health, Impact, MapRow, MapView, OperateRequest, Operation, OverviewView, PlanView, ProblemView, StatusView,
    StepView, TrialView, Verdict,
};
use hafen_model::Kind;
use hafen_state::{Override, OverrideKind, Scope, State};
use std::collections::BTreeSet;

/// How many overrides are tried as the cause of a problem. Each costs a plan.
const OVERRIDES_TRIED: usize = 3;
/// A longer problem is no title.
const LONGEST_TITLE: usize = 90;

pub fn overview(state: &State, status: &StatusView) -> OverviewView {
    let others = status.problems.iter().skip(status.causes.len()).map(|line| {
        let (what, next) =
            line.rsplit_once(". Next: ").map_or((line.as_str(), None), |(what, next)| (what, Some(next)));
        ProblemView { what: what.to_owned(), next: next.map(str::to_owned), ..ProblemView::default() }
    });
    let (problems, decides) = (status.causes.iter().cloned().chain(others).collect(), status.leader.is_some());
    let is_busy = decides && status.resources.iter().any(|row| row.verdict.verdict != Verdict::Keep);
    let plan = state.spec().filter(|_| is_busy).map(|spec| plan_view(spec, state)).unwrap_or_default();
    let mut view = OverviewView {
        index: status.index,
        at_ms: status.now_ms,
        problems,
        map: map::map(state, status),
        ..Default::default()
    };
    view.problems.splice(
        0..0,
        retried(state, &view.map).filter(|_| status.causes.iter().all(|cause| cause.failed_on.is_none())),
    );
    let causes: BTreeSet<&str> =
        view.problems.iter().filter_map(|problem| problem.instance.as_deref()).map(resource_of).collect();
    view.map.rows.iter_mut().for_each(|row| row.wrong = causes.contains(row.name.as_str()));
    // A plan takes it for granted that a fencing succeeds.
    if !view.problems.iter().any(needs_statement) {
        view.under_way = timed(&plan);
    }
    view.verdict = verdict(&view, status, &plan);
    if decides {
        view.steps = Adviser { state, status }.steps(view.problems.first());
    }
    view
}

/// A service whose start has failed stays the problem while it is tried again.
fn retried(state: &State, map: &MapView) -> Option<ProblemView> {
    let is_down = |row: &&MapRow| !row.marks.values().any(|mark| mark.serves());
    let failed = state.history.iter().filter(|(key, record)| {
        let is_tried = state.assignment.contains_key(&key.instance) || state.claims.contains_key(key);
        record.start_failed && is_tried && !state.claims_of(&key.instance.resource).any(|(_, claim)| claim.is_running())
    });
    let (key, record) = failed.max_by_key(|(_, record)| record.last_failure_ms)?;
    let mut down = vec![key.instance.resource.to_string()];
    for row in map.rows.iter().filter(is_down) {
        if row.after.iter().any(|first| down.contains(first)) {
            down.push(row.name.clone());
        }
    }
    Some(ProblemView {
        what: format!("{}. It is being tried again", record.last_failure.trim_end_matches([' ', ':', '.'])),
        instance: Some(key.instance.to_string()),
        failed_on: Some(key.node.to_string()),
        since_ms: Some(record.last_failure_ms),
        affects: down.split_off(1),
        ..ProblemView::default()
    })
}

/// Whether only an operator can say that a lost node is off.
fn needs_statement(problem: &ProblemView) -> bool {
    problem.node.is_some() && problem.next.as_ref().is_some_and(|next| next.starts_with("`hafen fence confirm"))
}

fn verdict(view: &OverviewView, status: &StatusView, plan: &PlanView) -> String {
    let first = match (status.health, view.problems.first()) {
        (Health::NoQuorum, _) => return format!("{} has no quorum", status.node),
        (Health::Unconfigured, _) => return "No manifests were pushed yet".to_owned(),
        (_, first) => first,
    };
    let comes = |impact| matches!(impact, Impact::Start | Impact::Move | Impact::Restart | Impact::Promote);
    let coming =
        || view.under_way.iter().zip(&plan.actions).filter(|(_, action)| comes(action.impact)).map(|(timed, _)| timed);
    let soon = about(coming().map(|action| action.ends).max().unwrap_or_default());
    let off = clause(plan.unplaced.iter().map(|one| &one.instance), "stays off; ", "stay off; ").unwrap_or_default();
    let back = clause(coming().map(|action| resource_of(&action.object)), "runs", "run")
        .map(|who| format!("{off}{who} in {soon}"));
    let Some(problem) = first else {
        return back.unwrap_or_else(|| {
            if status.health == Health::Healthy { "All is well" } else { "A change is under way" }.to_owned()
        });
    };
    let wait = clause(problem.affects.iter().map(|name| resource_of(name)), "waits for it", "wait for it");
    let wait = wait.map(|wait| format!(", and {wait}")).unwrap_or_default();
    let is_busy = status.resources.iter().any(|row| row.verdict.verdict != Verdict::Keep);
    match (&problem.node, &problem.instance, back) {
        (Some(node), _, Some(back)) => format!("{node} is lost. {back}"),
        (Some(node), _, None) if !is_busy => format!("{node} is lost. No service is down because of it"),
        (Some(node), _, None) => format!("{node} is lost{wait}"),
        (None, Some(name), _) => match problem.failed_on.as_ref().and(problem.what.split(' ').next()) {
            Some(action @ ("start" | "stop")) => format!("{name} does not {action}{wait}"),
            Some(_) => format!("{name} has failed{wait}"),
            None => format!("{name} cannot run{wait}"),
        },
        (None, None, Some(back)) => back,
        (None, None, None) => {
            let head = problem
                .what
                .trim_start_matches("alarm: ")
                .split(": ")
                .next()
                .filter(|head| head.len() <= LONGEST_TITLE);
            format!("Take care: {}", head.unwrap_or("something needs attention"))
        }
    }
}

/// The operation that ends an override.
pub fn end_of(found: &Override) -> Option<Operation> {
    let (node, resource) = match &found.scope {
        Scope::Cluster => (None, None),
        Scope::Node(node) => (Some(node.to_string()), None),
        Scope::Resource(resource) => (None, Some(resource.to_string())),
    };
    Some(match found.kind {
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

struct Adviser<'a> {
    state: &'a State,
    status: &'a StatusView,
}

impl Adviser<'_> {
    fn steps(&self, problem: Option<&ProblemView>) -> Vec<StepView> {
        let steps = match problem {
            Some(ProblemView { instance: Some(name), failed_on, .. }) => {
                self.for_resource(resource_of(name), failed_on.is_some())
            }
            Some(problem @ ProblemView { node: Some(node), .. }) if needs_statement(problem) => {
                vec![self.step(
                    Operation::ConfirmOff { node: node.clone(), boot: None },
                    None,
                    "Only if you have seen that it is off: ",
                )]
            }
            _ if self.status.rollout.trial == TrialView::On => {
                let revision = self.status.target.as_ref().map(|target| target.revision.clone());
                vec![
                    self.step(Operation::Confirm { revision }, None, "It is on trial. "),
                    self.step(Operation::Rollback, None, ""),
                ]
            }
            Some(problem) if problem.what.starts_with("alarm: ") => {
                vec![self.step(Operation::Acknowledge { about: None }, None, "")]
            }
            Some(_) | None => Vec::new(),
        };
        steps.into_iter().flatten().collect()
    }

    fn for_resource(&self, name: &str, has_failed: bool) -> Vec<Option<StepView>> {
        let ends = self.state.overrides.values().filter_map(end_of).take(OVERRIDES_TRIED).filter(|_| !has_failed);
        let mut steps: Vec<_> = ends.map(|end| self.step(end, Some(name), "")).collect();
        let mend = self.state.spec().and_then(|spec| spec.origin(Kind::Resource, name)).map(|at| StepView {
            label: format!("Edit {name}"),
            result: format!("Opens {}. You see the plan before it counts", at.file),
            command: "git push".into(),
            operation: None,
            at: Some(at.to_string()),
        });
        let again = Operation::Cleanup { resource: Some(name.to_owned()), node: None };
        let again = has_failed.then(|| self.step(again, None, "If you have mended the cause on the node: ")).flatten();
        // A retry that is under way also starts it, so a plan alone does not show that the commit is to blame.
        let back =
            (!has_failed || self.was_changed(name)).then(|| self.step(Operation::Rollback, Some(name), "")).flatten();
        steps.extend(if back.is_some() { [back, mend, again] } else { [again, mend, None] });
        steps
    }

    fn was_changed(&self, name: &str) -> bool {
        let good = self.state.last_good.as_ref().and_then(|good| self.state.specs.get(&good.spec));
        self.state.spec().zip(good).is_some_and(|(now, good)| {
            let both = now.resources.get(name).zip(good.resources.get(name));
            !both.is_some_and(|(is, was)| is.is_run_the_same(was) && now.has_same_extras(good, &name.into()))
        })
    }

    /// None: it would be refused, or would not start the resource that it is meant for.
    fn step(&self, operation: Operation, starts: Option<&str>, condition: &str) -> Option<StepView> {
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
        let helps = |name| {
            plan.actions.iter().any(|action| resource_of(&action.object) == name && action.impact != Impact::Stop)
        };
        let ((label, command), result) = (named(&request.operation), format!("{condition}{}", result(&plan)));
        starts.is_none_or(helps).then_some(StepView {
            label,
            result,
            command,
            operation: Some(request.operation),
            at: None,
        })
    }
}
