//! Builds the overview: a headline about what is wrong, suggestions for the operator, and a table of what runs where.
//! This module does no I/O.

pub mod commit_steps;
pub mod fence_test_steps;
mod headline;
pub mod losses;
pub mod map;
pub mod outages;
mod steps;

pub use steps::OperationToCommandsFn;

use super::planned::plan_view;
use super::problems;
use super::text::{actions_with_time_estimates, button_label_and_cli_command, resource_of};
use crate::report::remedies::operation_that_ends_override;
use crate::types::{MapView, OverviewView, PlanView, StatusView};
use hafen_state::{Override, State};
use std::collections::BTreeSet;
use steps::RemedyAdviser;

/// Builds the overview. `status` must have been computed from `state` by this daemon, because the overview needs fields
/// that are not serialized.
pub fn overview(state: &State, status: &StatusView, prepare_commands: OperationToCommandsFn<'_>) -> OverviewView {
    let mut map = map::placement_table_view(state, status);
    let problems = &status.detected_problems;
    let resources_causing_problems: BTreeSet<&str> =
        problems.iter().filter_map(|problem| problem.kind.instance()).map(resource_of).collect();
    for row in &mut map.rows {
        row.wrong = row.unusable || resources_causing_problems.contains(row.name.as_str());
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
    // Without a leader, this node does not know what runs on the others.
    let outages = match status.leader {
        Some(_) => Vec::from_iter(outages::outages(&map, state, status, &BTreeSet::new())),
        None => Vec::new(),
    };
    let mut recovery = plan.clone();
    // A start beside an instance that serves ends no outage.
    recovery.actions.retain(|action| !is_served_throughout(&map, &plan, resource_of(&action.object)));
    let headline = headline::headline(status, problems.first(), &recovery, &outages);
    OverviewView {
        index: status.index,
        at_ms: status.now_ms,
        verdict: headline.to_string(),
        verdict_without_estimate: headline.statement,
        verdict_detail: headline.problem_detail,
        problems: problems.iter().map(problems::text::view).collect(),
        warnings: status.warning_details.clone(),
        outages,
        steps,
        under_way: actions_with_time_estimates(&plan),
        overrides: state.overrides.values().filter_map(describe_open_override).collect(),
        map,
        ..Default::default()
    }
}

fn is_served_throughout(map: &MapView, plan: &PlanView, resource: &str) -> bool {
    map.rows.iter().any(|row| row.name == resource && row.is_up())
        && plan.outages.iter().all(|outage| resource_of(&outage.object) != resource)
}

/// A reminder of an override, which is easy to forget while the cluster is healthy. None if no command ends it.
fn describe_open_override(entry: &Override) -> Option<String> {
    let (_, command) = button_label_and_cli_command(&operation_that_ends_override(entry)?);
    let operator = hafen_plan::describe_override(entry);
    Some(format!("{}, requested by {operator}. To end it, run `{command}`", entry.kind.describe(&entry.scope)))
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
