//! The sentence at the top of the overview.

use crate::report::problems;
use crate::report::text::{format_estimate, join_names_with_verb, resource_of, timed_actions_with_impact};
use crate::types::{Health, Impact, PlanView, Problem, StatusView};
use hafen_model::ActionKind;

/// The maximum length of a problem's title in the headline, in bytes. A longer title is replaced by a generic one.
const MAX_PROBLEM_TITLE_LEN: usize = 90;

/// The sentence at the top of the overview. It says what is wrong, and when the cluster will have recovered by itself.
pub(super) fn headline(status: &StatusView, worst_problem: Option<&Problem>, plan: &PlanView) -> String {
    match status.health {
        Health::NoQuorum => return format!("{} has no quorum", status.node),
        Health::Unconfigured => return "No manifests were pushed yet".to_owned(),
        Health::Healthy | Health::Converging | Health::Degraded => {}
    }
    if let Some(problem) = worst_problem {
        if let Some(node) = problem.kind.lost_node() {
            return lost_node_headline(status, node, problem, plan);
        }
        if let Some(instance) = problem.kind.instance() {
            return instance_problem_headline(instance, problem);
        }
    }
    if let Some(recovery) = describe_recovery(plan) {
        return recovery;
    }
    match worst_problem {
        Some(problem) => warning_headline(problem),
        None if status.health == Health::Healthy => "All is well".to_owned(),
        None => "A change is under way".to_owned(),
    }
}

fn lost_node_headline(status: &StatusView, node: &str, problem: &Problem, plan: &PlanView) -> String {
    if let Some(recovery) = describe_recovery(plan) {
        format!("{node} is lost. {recovery}")
    } else if status.resources.iter().all(|row| row.is_settled()) {
        format!("{node} is lost. No service is down because of it")
    } else {
        format!("{node} is lost{}", describe_waiting_resources(problem))
    }
}

fn instance_problem_headline(instance: &str, problem: &Problem) -> String {
    let verb_phrase = match problem.kind.failed_action() {
        Some(ActionKind::Start) => "does not start",
        Some(ActionKind::Stop) => "does not stop",
        _ if problem.kind.failed_on().is_some() => "has failed",
        _ => "cannot run",
    };
    format!("{instance} {verb_phrase}{}", describe_waiting_resources(problem))
}

fn warning_headline(problem: &Problem) -> String {
    let title = problems::text::title(&problem.kind);
    let title = if title.len() <= MAX_PROBLEM_TITLE_LEN { &title } else { "something needs attention" };
    format!("Take care: {title}")
}

/// A clause such as ", and web waits for it". It names the resources that the problem keeps from running, and is empty
/// if there are none.
fn describe_waiting_resources(problem: &Problem) -> String {
    let resources = problem.waiting.iter().map(|instance| resource_of(instance));
    match join_names_with_verb(resources, "waits for it", "wait for it") {
        Some(clause) => format!(", and {clause}"),
        None => String::new(),
    }
}

/// Which resources will run again and when, such as "db runs in about 9 s". None if the plan starts nothing.
fn describe_recovery(plan: &PlanView) -> Option<String> {
    let start_actions =
        timed_actions_with_impact(plan, &[Impact::Start, Impact::Move, Impact::Restart, Impact::Promote]);
    let ready_in = format_estimate(start_actions.iter().map(|start| start.ends).max()?);
    let starting_clause =
        join_names_with_verb(start_actions.iter().map(|start| resource_of(&start.object)), "runs", "run")?;
    let unplaced_instances = plan.unplaced.iter().map(|unplaced| &unplaced.instance);
    Some(match join_names_with_verb(unplaced_instances, "stays off", "stay off") {
        Some(staying_off) => format!("{staying_off}; {starting_clause} in {ready_in}"),
        None => format!("{starting_clause} in {ready_in}"),
    })
}
