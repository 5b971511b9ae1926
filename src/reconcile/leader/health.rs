//! Whether the cluster is healthy with its target. Trials and the commit statuses for a forge (such as GitHub) use the
//! same rules.
//!
//! The cluster is healthy if the plan would change nothing. Some problems are not the fault of a commit and do not
//! count: unmanaged resources, instances that wait until a lost node is proven off, what an operator stopped, and
//! resources that did not run before the commit either.

use crate::context::Context;
use hafen_model::{InstanceId, Reason, ResourceId};
use hafen_plan::{self as plan, InstanceVerdict};
use hafen_state::State;
use std::collections::BTreeMap;

/// The results of the last plan that decide whether the cluster is healthy.
pub(super) struct ClusterHealth<'a> {
    /// The verdicts about instances that do not run as they should.
    pub plan_verdicts: &'a BTreeMap<InstanceId, InstanceVerdict>,
    /// Whether the plan changes nothing about where services run.
    pub is_plan_idle: bool,
}

impl ClusterHealth<'_> {
    /// The first reason why the cluster is not healthy, in one line. Returns `None` if it is healthy.
    pub fn first_problem(&self, cx: &Context) -> Option<String> {
        if let Some(halt) = cx.state.halt_caused_by_target() {
            return Some(halt.to_string());
        }
        if let Some((instance, problem)) = self.instance_problems(cx).first() {
            return Some(format!("{instance}: {problem}"));
        }
        if let Some(outdated_file_set) =
            cx.state.out_of_date_file_sets().iter().find(|outdated_file_set| outdated_file_set.is_behind())
        {
            return Some(outdated_file_set.to_string());
        }
        if !self.is_plan_idle || has_turn_in_verification(&cx.state) {
            return Some("some actions are still pending".to_owned());
        }
        None
    }

    /// One problem for each resource or file set that has any.
    pub fn problems_by_resource(&self, cx: &Context) -> BTreeMap<ResourceId, String> {
        let mut problems = BTreeMap::new();
        for (instance, problem) in self.instance_problems(cx) {
            problems.insert(instance.resource, problem);
        }
        for outdated_file_set in cx.state.out_of_date_file_sets() {
            if outdated_file_set.is_behind() {
                problems.insert(ResourceId::from(outdated_file_set.file_set.name()), outdated_file_set.to_string());
            }
        }
        problems
    }

    /// The problems of instances, without those that an operator caused by stopping something.
    fn instance_problems(&self, cx: &Context) -> Vec<(InstanceId, String)> {
        let state = &cx.state;
        let operator_stops =
            state.spec().map(|spec| plan::operator_stops(spec, state, self.plan_verdicts)).unwrap_or_default();
        let mut problems = Vec::new();
        for (instance, verdict) in self.plan_verdicts.iter().chain(cx.graph.verdicts()) {
            if operator_stops.stop_affecting(instance, verdict).is_none()
                && let Some(problem) = problem_in_verdict(instance, verdict)
            {
                problems.push((instance.clone(), problem));
            }
        }
        for symptom in state.symptoms() {
            problems.push((symptom.key.instance.clone(), format!("it {} on {}", symptom.kind, symptom.key.node)));
        }
        for resource in state.resources_failing_check_everywhere() {
            problems.push((InstanceId::plain(resource), "its health check fails on all nodes".to_owned()));
        }
        problems
    }
}

/// Whether an updated instance has yet to be healthy for `minHealthy`. After the last turn, the plan does not show that.
pub(super) fn has_turn_in_verification(state: &State) -> bool {
    let Some(spec) = state.spec() else { return false };
    state
        .updates
        .iter()
        .any(|(clone, update)| update.halt.is_none() && !state.turns_in_verification(spec, clone).is_empty())
}

/// Describes the problem in the planner's verdict about an instance. Returns `None` if there is none, or if a commit
/// cannot have caused it.
fn problem_in_verdict(instance: &InstanceId, verdict: &InstanceVerdict) -> Option<String> {
    match verdict {
        InstanceVerdict::Keep => None,
        InstanceVerdict::Act => Some("an action is still pending".into()),
        InstanceVerdict::Wait(reason) | InstanceVerdict::Blocked(reason) => match reason {
            Reason::Unmanaged
            | Reason::NodeLost { .. }
            | Reason::Fencing { .. }
            | Reason::FencingFailed { .. }
            | Reason::NotProvenOff { .. } => None,
            reason => Some(reason.message_for(&instance.resource)),
        },
    }
}
