//! Builds the overview: a headline about what is wrong, suggestions for the operator, and a table of what runs where.
//! This module does no I/O.

mod headline;
pub(crate) mod losses;
pub mod map;
mod steps;

pub use steps::{OperationToCommandsFn, operation_that_ends_override};

use super::planned::plan_view;
use super::problems;
use super::text::{actions_with_time_estimates, resource_of};
use crate::types::{MapView, OverviewView, PlanView, Problem, ProblemKind, StatusView};
use hafen_model::ActionKind;
use hafen_model::compat::FailureText;
use hafen_state::{ClaimKey, OperationHistory, State};
use std::collections::BTreeSet;
use steps::RemedyAdviser;

/// Builds the overview. `status` must have been computed from `state` by this daemon, because the overview needs fields
/// that are not serialized.
pub fn overview(state: &State, status: &StatusView, prepare_commands: OperationToCommandsFn<'_>) -> OverviewView {
    let mut map = map::placement_table_view(state, status);
    let mut problems = status.detected_problems.clone();
    if problems.iter().all(|problem| problem.kind.failed_on().is_none())
        && let Some(problem) = retried_start_problem(state, &map)
    {
        problems.insert(0, problem);
    }
    let resources_causing_problems: BTreeSet<&str> =
        problems.iter().filter_map(|problem| problem.kind.instance()).map(resource_of).collect();
    for row in &mut map.rows {
        row.wrong = resources_causing_problems.contains(row.name.as_str());
    }

    let mut plan = pending_plan(state, status);
    // The plan assumes that fencing succeeds. While a lost node cannot be proven off, none of the planned actions can
    // begin, so show none.
    if problems.iter().any(|problem| problem.kind.needs_fence_confirmation()) {
        plan.actions.clear();
    }
    let steps = match status.leader {
        Some(_) => {
            RemedyAdviser { state, status, prepare_commands }.steps(problems.first().map(|problem| &problem.kind))
        }
        None => Vec::new(),
    };
    let headline = headline::headline(status, problems.first(), &plan);
    OverviewView {
        index: status.index,
        at_ms: status.now_ms,
        verdict: headline.to_string(),
        verdict_without_estimate: headline.statement,
        problems: problems.iter().map(problems::text::view).collect(),
        steps,
        under_way: actions_with_time_estimates(&plan),
        map,
        ..Default::default()
    }
}

/// What the cluster has yet to do by itself. Empty if everything is settled, or if there is no leader to do it.
fn pending_plan(state: &State, status: &StatusView) -> PlanView {
    if status.leader.is_some()
        && status.resources.iter().any(|row| !row.is_settled())
        && let Some(spec) = state.spec()
    {
        return plan_view(spec, state);
    }
    PlanView::default()
}

/// The latest failed start that is being retried on another node, as a problem. The status lists a failed start only
/// while no other node is left to try.
fn retried_start_problem(state: &State, map: &MapView) -> Option<Problem> {
    let failed_starts =
        state.history.iter().filter(|(key, history)| history.start_failed && is_start_being_retried(state, key));
    let (key, history) = failed_starts.max_by_key(|(_, history)| history.last_failure_ms)?;
    Some(Problem {
        kind: ProblemKind::StartRetried {
            instance: key.instance.to_string(),
            node: key.node.clone(),
            action: failed_action(state, key, history),
            message: history.last_failure.clone(),
        },
        since_ms: Some(history.last_failure_ms),
        waiting: stopped_dependents(map, key.instance.resource.as_str()),
    })
}

/// Whether the instance is to be started, and its resource does not run anywhere yet.
fn is_start_being_retried(state: &State, key: &ClaimKey) -> bool {
    let is_placed = state.assignment.contains_key(&key.instance) || state.claims.contains_key(key);
    is_placed && !state.claims_of(&key.instance.resource).any(|(_, claim)| claim.is_running())
}

/// The agent action that failed, parsed from the failure text in `history`. The text names a node. After a failed
/// migration that is the source node and not the node of `key`, so all nodes are tried.
fn failed_action(state: &State, key: &ClaimKey, history: &OperationHistory) -> Option<ActionKind> {
    for node in std::iter::once(&key.node).chain(state.nodes.keys()) {
        let key = ClaimKey { instance: key.instance.clone(), node: node.clone() };
        if let Some(failure) = FailureText::parse(&history.last_failure, &key) {
            return Some(failure.action);
        }
    }
    None
}

/// The resources that do not run and that start after `resource`, directly or indirectly.
fn stopped_dependents(map: &MapView, resource: &str) -> Vec<String> {
    let mut dependents = Vec::new();
    // The rows are in their order of start, so one pass also finds the indirect dependents.
    for row in &map.rows {
        let is_stopped = !row.marks.values().any(|mark| mark.serves());
        if is_stopped && row.after.iter().any(|name| name == resource || dependents.contains(name)) {
            dependents.push(row.name.clone());
        }
    }
    dependents
}
