//! The sentence at the top of the overview.

use super::outages::describe_outages;
use crate::report::problems;
use crate::report::text::{
    format_time_until, join_names_with_phrase, join_names_with_verb, resource_of, timed_actions_with_impact,
};
use crate::types::{EstimateView, Health, Impact, PlanView, Problem, StatusView};
use hafen_model::ActionKind;
use std::fmt;

/// The maximum length of a problem's title in the headline, in bytes. A longer title is replaced by a generic one.
const MAX_PROBLEM_TITLE_LEN: usize = 90;

/// The sentence at the top of the overview. It says what is wrong, and when the cluster will have recovered by itself.
pub(super) struct Headline {
    /// The sentence without its estimate, such as "n1 is lost. db will be up".
    pub statement: String,
    /// How long it will take until the services that `statement` names run.
    time_to_recovery: Option<EstimateView>,
    /// If `statement` is the title of the worst problem: the rest of that problem's description.
    pub problem_detail: Option<String>,
}

impl Headline {
    fn without_estimate(statement: impl Into<String>) -> Self {
        Self { statement: statement.into(), time_to_recovery: None, problem_detail: None }
    }
}

impl fmt::Display for Headline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.time_to_recovery {
            Some(estimate) => write!(f, "{} {}", self.statement, format_time_until(estimate)),
            None => f.write_str(&self.statement),
        }
    }
}

pub(super) fn headline(
    status: &StatusView,
    worst_problem: Option<&Problem>,
    plan: &PlanView,
    outages: &[String],
) -> Headline {
    match status.health {
        Health::NoQuorum if worst_problem.is_some_and(|problem| problem.kind.explains_lost_quorum()) => {
            return Headline::without_estimate(format!("{} has no leader", status.node));
        }
        Health::NoQuorum => return Headline::without_estimate(format!("{} has no quorum", status.node)),
        Health::Unconfigured => return Headline::without_estimate("No manifests have been pushed yet"),
        Health::Healthy | Health::Converging | Health::Degraded | Health::Other => {}
    }
    if let Some(problem) = worst_problem {
        if let Some(node) = problem.kind.lost_node() {
            return lost_node_headline(status, node, problem, plan, outages);
        }
        if let Some(instance) = problem.kind.instance() {
            let statement = instance_problem_headline(instance, problem) + &describe_other_outages(status, instance);
            return Headline::without_estimate(statement);
        }
    }
    if let Some(recovery) = recovery_headline(plan) {
        return recovery;
    }
    if let Some(statement) = describe_outages(outages) {
        return Headline::without_estimate(statement);
    }
    match worst_problem {
        Some(problem) => warning_headline(problem),
        None if status.health == Health::Healthy => Headline::without_estimate("The cluster is healthy"),
        None => Headline::without_estimate("hafen is carrying out planned actions; nothing is wrong"),
    }
}

fn lost_node_headline(
    status: &StatusView,
    node: &str,
    problem: &Problem,
    plan: &PlanView,
    outages: &[String],
) -> Headline {
    if let Some(recovery) = recovery_headline(plan) {
        Headline { statement: format!("{node} is lost. {}", recovery.statement), ..recovery }
    } else if problem.waiting.is_empty()
        && let Some(outage) = status.detected_problems.iter().find(|other| other.kind.is_missing_primary())
    {
        Headline::without_estimate(format!("{node} is lost, and {}", problems::text::title(&outage.kind)))
    } else if problem.waiting.is_empty()
        && let Some(clause) = describe_outages(outages)
    {
        Headline::without_estimate(format!("{node} is lost, and {clause}"))
    } else if problem.waiting.is_empty() && status.resources.iter().all(|row| row.is_settled()) {
        Headline::without_estimate(format!("{node} is lost. No service is down because of it"))
    } else {
        let resources = problem.waiting.iter().map(|instance| resource_of(instance));
        Headline::without_estimate(match join_names_with_phrase(resources, "cannot fail over yet") {
            Some(clause) => format!("{node} is lost, and {clause}"),
            None => format!("{node} is lost"),
        })
    }
}

fn instance_problem_headline(instance: &str, problem: &Problem) -> String {
    let verb_phrase = match problem.kind.failed_action() {
        Some(ActionKind::Start) => "failed to start",
        Some(ActionKind::Stop) => "failed to stop",
        _ if problem.kind.failed_on().is_some() => "has failed",
        _ => "is down",
    };
    format!("{instance} {verb_phrase}{}", describe_waiting_resources(problem))
}

/// A clause such as "; mail also has a problem", for the resources with a problem of their own besides `instance`.
fn describe_other_outages(status: &StatusView, instance: &str) -> String {
    let instances = status.detected_problems.iter().filter_map(|problem| problem.kind.instance());
    let resources = instances.map(resource_of).filter(|resource| *resource != resource_of(instance));
    match join_names_with_verb(resources, "also has a problem", "also have problems") {
        Some(clause) => format!("; {clause}"),
        None => String::new(),
    }
}

fn warning_headline(problem: &Problem) -> Headline {
    let title = problems::text::title(&problem.kind);
    if title.len() > MAX_PROBLEM_TITLE_LEN {
        return Headline::without_estimate("Warning: the cluster needs attention");
    }
    let description = problems::text::view(problem).what;
    let problem_detail =
        description.split_once(&title).map(|(_, rest)| rest.trim_start_matches([':', ';', ' ']).into());
    Headline { problem_detail, ..Headline::without_estimate(format!("Warning: {title}")) }
}

/// A clause such as ", and web is waiting for it". It names the resources that the problem keeps from running, and is
/// empty if there are none.
fn describe_waiting_resources(problem: &Problem) -> String {
    let resources = problem.waiting.iter().map(|instance| resource_of(instance));
    match join_names_with_verb(resources, "is waiting for it", "are waiting for it") {
        Some(clause) => format!(", and {clause}"),
        None => String::new(),
    }
}

/// Which resources will run again and when, such as "db will be up in about 9 s". None if the plan starts
/// nothing.
fn recovery_headline(plan: &PlanView) -> Option<Headline> {
    let start_actions =
        timed_actions_with_impact(plan, &[Impact::Start, Impact::Move, Impact::Restart, Impact::Promote]);
    let time_to_recovery = start_actions.iter().map(|start| start.ends).max()?;
    let starting_clause =
        join_names_with_phrase(start_actions.iter().map(|start| resource_of(&start.object)), "will be up")?;
    let unplaced_instances = plan.unplaced.iter().map(|unplaced| &unplaced.instance);
    let statement = match join_names_with_phrase(unplaced_instances, "cannot run") {
        Some(staying_off) => format!("{staying_off}; {starting_clause}"),
        None => starting_clause,
    };
    Some(Headline { statement, time_to_recovery: Some(time_to_recovery), problem_detail: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{EstimateBasis, PlannedAction};

    fn plan_that_starts_db(duration_ms: u64) -> PlanView {
        let start = PlannedAction {
            impact: Impact::Start,
            object: "db".into(),
            node: Some("n1".into()),
            from: None,
            role: None,
            reason: String::new(),
            at: None,
            takes: Some(EstimateView { ms: duration_ms, basis: EstimateBasis::Measured }),
            after: Vec::new(),
        };
        PlanView { actions: vec![start], ..PlanView::default() }
    }

    #[test]
    fn the_statement_of_a_headline_does_not_change_with_its_estimate() {
        let short_recovery = recovery_headline(&plan_that_starts_db(9_000)).unwrap();
        let long_recovery = recovery_headline(&plan_that_starts_db(9_000_000)).unwrap();
        assert_eq!(short_recovery.statement, long_recovery.statement);
        expect_test::expect!["db will be up in about 9 s"].assert_eq(&short_recovery.to_string());
        expect_test::expect!["db will be up in about 3 h"].assert_eq(&long_recovery.to_string());
    }
}
