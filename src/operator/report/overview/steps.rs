//! Suggests what an operator can do about a problem. Each operation is tried with the planner before it is suggested.

use crate::report::planned::predict;
use crate::report::remedies::{FailureAdvice, remedy_operation, remedy_origin};
use crate::report::text::{button_label_and_cli_command, describe_impact_except, resource_of};
use crate::types::{
    Impact, OperateRequest, Operation, PlanView, ProblemKind, StatusView, StepView, TrialView, Verdict,
};
use hafen_model::{ConfirmedBy, InstanceId, Kind, Origin};
use hafen_plan::{self as plan, Remedy};
use hafen_state::deploy::rollout::Trial;
use hafen_state::{ClaimKey, Command, State};
use std::collections::BTreeSet;

const IF_CAUSED_BY_COMMIT_PREFACE: &str = "Use this if a recent commit has caused the problem. ";
const AFTER_FIX_PREFACE: &str = "Use this after you have fixed the cause. ";

/// Returns the commands that a request would become, or None if it would be refused. The caller provides this, because
/// reports do not depend on `operate`.
pub type OperationToCommandsFn<'a> = &'a dyn Fn(&OperateRequest) -> Option<Vec<Command>>;

/// Suggests steps with which an operator can solve a problem.
pub(super) struct RemedyAdviser<'a> {
    pub state: &'a State,
    pub status: &'a StatusView,
    pub prepare_commands: OperationToCommandsFn<'a>,
}

impl RemedyAdviser<'_> {
    /// The suggested steps for `problem`, or else for a commit on trial. The best step comes first.
    pub fn steps(&self, problem: Option<&ProblemKind>) -> Vec<StepView> {
        if let Some(problem) = problem
            && let Some(instance) = problem.instance()
        {
            if problem.failed_on().is_none() {
                return self.remedies_for_blocked_instance(instance);
            }
            let resource = resource_of(instance);
            let mut steps = match FailureAdvice::of(problem) {
                FailureAdvice::RunFix(_) => Vec::from_iter(self.retry_step(resource)),
                FailureAdvice::ReadLogs => {
                    [self.retry_step(resource), self.edit_step(resource)].into_iter().flatten().collect()
                }
                FailureAdvice::RollBack | FailureAdvice::AwaitRollback | FailureAdvice::ReadOutput => {
                    self.remedies_for_failed_resource(resource)
                }
            };
            if let ProblemKind::InstanceFailed { drained_standby: Some(node), .. } = problem {
                let preface = format!("Use this if {node} is ready to run {resource}. ");
                steps.extend(self.suggest_operation(Operation::Undrain { node: node.to_string() }, &preface));
            }
            return steps;
        }
        let mut steps = Vec::new();
        if let Some(problem @ ProblemKind::NodeLost { node, .. }) = problem
            && problem.needs_fence_confirmation()
        {
            let confirm_off = Operation::ConfirmOff { node: node.clone(), boot: None };
            steps.extend(
                self.suggest_operation(confirm_off, "Use this only if you are sure that the node is powered off. "),
            );
        } else if let Some(ProblemKind::UpdateHalted { clone, halt, rollback, .. }) = problem {
            if rollback.is_some() {
                steps.extend(self.suggest_operation(Operation::Rollback, ""));
            }
            steps.extend(self.edit_step(halt.resource.as_str()));
            steps.extend(self.retry_step(clone.as_str()));
        } else if self.status.rollout.trial == TrialView::On {
            // Otherwise hafen confirms it, and this step would only cut the verification short.
            if matches!(self.state.rollout.trial, Trial::On { by: ConfirmedBy::Operator, .. }) {
                let revision = self.status.target.as_ref().map(|target| target.revision.clone());
                steps.extend(
                    self.suggest_operation(Operation::Confirm { revision }, "The revision is being verified. "),
                );
            }
            steps.extend(self.suggest_operation(Operation::Rollback, ""));
        } else if let Some(ProblemKind::Alarm { .. }) = problem {
            steps.extend(self.suggest_operation(Operation::Acknowledge { about: None }, ""));
        }
        steps
    }

    /// Suggests what an operator can do about a failed resource: roll back, edit its manifest, or retry.
    fn remedies_for_failed_resource(&self, resource: &str) -> Vec<StepView> {
        let retry_step = self.retry_step(resource);
        let edit_step = self.edit_step(resource);
        // Suggest a rollback only if this resource has changed since the last good commit. It is not enough that the
        // rollback's plan starts the resource: if a retry of the start is pending, every plan does that.
        if self.changed_since_last_good_commit(resource)
            && let Some(rollback) = self.suggest_rollback_that_starts(resource)
        {
            // A commit with which the cluster has been healthy is a less likely cause.
            if self.state.rollout.excused_until_effective.is_none() {
                return [retry_step, edit_step, Some(rollback)].into_iter().flatten().collect();
            }
            return [Some(rollback), edit_step, retry_step].into_iter().flatten().collect();
        }
        [retry_step, edit_step].into_iter().flatten().collect()
    }

    /// Suggests what an operator can do about an instance that cannot run although it has not failed. The steps follow
    /// the diagnosis, as the advice in the status does.
    fn remedies_for_blocked_instance(&self, instance: &str) -> Vec<StepView> {
        let (Some(spec), Ok(id)) = (self.state.spec(), instance.parse::<InstanceId>()) else { return Vec::new() };
        let remedy = plan::diagnose(spec, self.state, &plan::order(spec, self.state)).remedies.remove(&id);
        let resource = resource_of(instance);
        let mut steps = Vec::new();
        if let Some(operation) = remedy.as_ref().and_then(|remedy| remedy_operation(self.state, remedy)) {
            let preface = if let Operation::Cleanup { .. } = operation { AFTER_FIX_PREFACE } else { "" };
            steps.extend(self.suggest_operation(operation, preface));
        }
        steps.extend(self.suggest_rollback_that_starts(resource));
        if let Some(origin) = remedy.as_ref().and_then(|remedy| remedy_origin(spec, remedy)) {
            steps.push(edit_step_at(resource, origin));
        } else if !matches!(remedy, Some(Remedy::EndOverride(_) | Remedy::ReturnNode(_))) {
            steps.extend(self.edit_step(resource));
        }
        steps
    }

    /// Whether the settings of the resource differ between the target and the last good commit.
    fn changed_since_last_good_commit(&self, resource: &str) -> bool {
        let Some(current_spec) = self.state.spec() else { return false };
        let Some(last_good_spec) = self.state.last_good_spec() else { return false };
        !current_spec.runs_resource_identically(last_good_spec, &resource.into())
    }

    fn retry_step(&self, resource: &str) -> Option<StepView> {
        self.suggest_operation(
            Operation::Cleanup { resource: Some(resource.to_owned()), node: None },
            AFTER_FIX_PREFACE,
        )
    }

    /// Suggests editing the manifest of a resource. None if no manifest defines the resource.
    fn edit_step(&self, resource: &str) -> Option<StepView> {
        Some(edit_step_at(resource, self.state.spec()?.origin(Kind::Resource, resource)?))
    }

    /// Suggests an operation to the operator, with `preface` before its predicted result. None if the operation would
    /// be refused.
    pub fn suggest_operation(&self, operation: Operation, preface: &str) -> Option<StepView> {
        let plan = self.dry_run(&operation)?;
        Some(self.suggestion_view(operation, preface, &plan))
    }

    /// Suggests a rollback. None if it would be refused, or would not start `resource`.
    fn suggest_rollback_that_starts(&self, resource: &str) -> Option<StepView> {
        let plan = self.dry_run(&Operation::Rollback)?;
        if !plan.actions.iter().any(|action| resource_of(&action.object) == resource && action.impact != Impact::Stop) {
            return None;
        }
        Some(self.suggestion_view(Operation::Rollback, IF_CAUSED_BY_COMMIT_PREFACE, &plan))
    }

    fn suggestion_view(&self, operation: Operation, preface: &str, plan: &PlanView) -> StepView {
        let (label, command) = button_label_and_cli_command(&operation);
        // The operator fixes the cause before a cleanup, and a rollback replaces the files.
        let keeps_cause = !matches!(operation, Operation::Cleanup { .. } | Operation::Rollback);
        let failing_start = if keeps_cause { self.describe_start_known_to_fail(plan) } else { None };
        let result = match failing_start {
            Some(description) => format!("{preface}{description}"),
            // The plan is empty until the probes that follow a maintenance have run.
            None if plan.actions.is_empty() && matches!(operation, Operation::EndMaintenance { .. }) => {
                "hafen then restarts what has failed, together with the services that depend on it".to_owned()
            }
            None => format!("{preface}{}", describe_impact_except(plan, &self.instances_with_other_problems(plan))),
        };
        StepView { label, result, command, operation: Some(operation), action: None, at: None }
    }

    /// The instances that an operator's stop, or other problems than the worst one, keep down after a plan. A step is
    /// neither blamed for them, nor credited with the retries of their failed starts.
    fn instances_with_other_problems(&self, plan: &PlanView) -> BTreeSet<&str> {
        let acting_instances: BTreeSet<&str> = plan.actions.iter().map(|action| action.object.as_str()).collect();
        let mut instances = BTreeSet::new();
        for row in self.status.resources.iter().filter(|row| row.phase.is_none() && row.is_settled()) {
            if !acting_instances.contains(row.instance.as_str()) {
                instances.insert(row.instance.as_str());
            }
        }
        // An instance that has a claim and no assignment is being stopped already.
        for row in self.status.resources.iter().filter(|row| row.verdict.verdict == Verdict::Act && row.phase.is_some())
        {
            if row.instance.parse().is_ok_and(|id: InstanceId| !self.state.assignment.contains_key(&id)) {
                instances.insert(row.instance.as_str());
            }
        }
        for problem in self.status.detected_problems.iter().skip(1) {
            for instance in problem.waiting.iter().map(String::as_str).chain(problem.kind.instance()) {
                if problem.kind.failed_on().is_some() || !acting_instances.contains(instance) {
                    instances.insert(instance);
                }
            }
        }
        instances
    }

    /// Names an instance that a plan starts on a node where its config files have an error, or where its last start has
    /// failed. None if the plan has no such start.
    fn describe_start_known_to_fail(&self, plan: &PlanView) -> Option<String> {
        let spec = self.state.spec()?;
        for action in plan.actions.iter().filter(|action| matches!(action.impact, Impact::Start | Impact::Move)) {
            let (Some(node), Ok(instance)) = (action.node.as_deref(), action.object.parse::<InstanceId>()) else {
                continue;
            };
            let key = ClaimKey { instance, node: node.into() };
            let ClaimKey { instance, node } = &key;
            if spec.files.read_by(&instance.resource).any(|files| self.state.file_error(spec, files, node).is_some()) {
                return Some(format!(
                    "{instance} will then fail to start on {node}, unless you fix its config files there"
                ));
            }
            // The retry of a start that has its own problem happens with or without the step.
            let is_retried =
                self.status.resources.iter().any(|row| row.instance == action.object && row.verdict.retrying);
            if !is_retried && self.state.history.get(&key).is_some_and(|history| history.start_failed) {
                return Some(format!(
                    "{instance} can then only try {node}, where its last start failed; `hafen why {}` shows the cause",
                    instance.resource
                ));
            }
        }
        None
    }

    /// The plan that would follow from an operation. None if it would be refused.
    fn dry_run(&self, operation: &Operation) -> Option<PlanView> {
        let request = OperateRequest {
            operation: operation.clone(),
            reason: operation.reason_for_preview(),
            expires_ms: None,
            lasts_ms: None,
            dry_run: true,
            force: false,
            only_own: false,
        };
        let commands = (self.prepare_commands)(&request)?;
        predict(self.state, commands, self.status.now_ms).ok()
    }
}

fn edit_step_at(resource: &str, origin: &Origin) -> StepView {
    StepView {
        label: format!("Edit {resource}"),
        result: format!("Opens {}. You see the plan before you apply it", origin.file),
        command: "git push".into(),
        operation: None,
        action: None,
        at: Some(origin.to_string()),
    }
}
