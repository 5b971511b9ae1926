//! Compares the health of the cluster with what was reported last.
//!
//! Problems are compared by their subjects. Their texts would cause a notification at each retry.

use crate::report::problems::subject::subject;
use crate::report::text::describe_start_after_failure;
use crate::single_line;
use crate::types::{Health, StatusView};
use hafen_model::text::excerpt::shorten;
use hafen_state::notifications::{NotificationCommand, Notifications};
use std::collections::BTreeSet;

const MAX_PROBLEMS_SHOWN: usize = 5;
/// A line of a mail has at most 998 bytes.
const MAX_PROBLEM_CHARS: usize = 500;
/// Only the worst problems are compared, so that the command fits into a log entry.
pub(super) const MAX_SUBJECTS: usize = 200;

/// The command that reports this status, unless it has the same problems. It must be the status of a viewer.
pub fn health_change(
    status: &StatusView,
    outages: &BTreeSet<String>,
    reported: &Notifications,
) -> Option<NotificationCommand> {
    let mut subjects = Vec::new();
    for problem in &status.detected_problems {
        subjects.push(subject(&problem.kind));
        // A failed fencing keeps its subject when the node returns, but the advice to confirm it must be withdrawn.
        if let Some(node) = problem.kind.lost_node() {
            subjects.push(format!("lost {node}"));
        }
    }
    let mut descriptions = status.problems.clone();
    for row in &status.resources {
        if let Some(description) = describe_start_after_failure(row) {
            subjects.push(format!("instance {}", row.instance));
            descriptions.push(description);
        }
    }
    let text = match status.health {
        Health::Unconfigured | Health::NoQuorum | Health::Other => return None,
        _ if subjects.is_empty() && !outages.is_empty() => {
            "recovering from a failure or a lost node; `hafen events` has the cause".to_owned()
        }
        Health::Converging if subjects.is_empty() => return None,
        Health::Healthy if subjects.is_empty() => single_line(&status.summary),
        Health::Healthy | Health::Converging | Health::Degraded => problem_lines(&descriptions).join("\n"),
    };
    let problems = subjects.into_iter().take(MAX_SUBJECTS).collect();
    let services = outages.iter().take(MAX_SUBJECTS).cloned().collect();
    if reported.has_reported(&problems, &services) {
        return None;
    }
    if services.is_empty() {
        return Some(NotificationCommand::HealthChanged { problems, text });
    }
    // Less trouble is no reason to page again.
    let is_known = services == reported.reported_outages && problems.is_subset(&reported.reported_problems);
    (!is_known).then_some(NotificationCommand::OutageChanged { problems, services, text })
}

pub(super) fn problem_lines(problems: &[String]) -> Vec<String> {
    let mut lines = Vec::new();
    for problem in problems.iter().take(MAX_PROBLEMS_SHOWN) {
        lines.push(shorten(&single_line(problem), MAX_PROBLEM_CHARS));
    }
    if problems.len() > MAX_PROBLEMS_SHOWN {
        lines.push(format!("`hafen status` lists {} more", problems.len() - MAX_PROBLEMS_SHOWN));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::status::tests::{DEFAULT_CONTEXT, StatusContext, healthy_state, status_of};
    use crate::types::{NodeLoss, ProblemKind};
    use hafen_state::Phase;

    fn unusable(device: &str, reason: &str) -> ProblemKind {
        ProblemKind::DeviceUnusable { device: device.into(), nodes: vec!["n1".into()], reason: reason.into() }
    }

    fn condition(message: &str) -> ProblemKind {
        ProblemKind::Condition { message: message.into() }
    }

    #[test]
    fn a_start_is_a_change_only_after_a_failure() {
        let mut state = healthy_state();
        state.claims.values_mut().for_each(|claim| claim.phase = Phase::Starting);
        let mut status = status_of(&state, DEFAULT_CONTEXT);
        assert_eq!(health_change(&status, &BTreeSet::new(), &Notifications::default()), None);
        status.resources[0].fail_count = 1;
        assert!(health_change(&status, &BTreeSet::new(), &Notifications::default()).is_some());
    }

    #[test]
    fn the_return_of_a_node_whose_fencing_failed_is_a_change() {
        let change = |problem: ProblemKind| {
            let status = status_of(&healthy_state(), StatusContext { conditions: vec![problem], ..DEFAULT_CONTEXT });
            match health_change(&status, &BTreeSet::new(), &Notifications::default()) {
                Some(NotificationCommand::HealthChanged { problems, .. }) => problems,
                other => panic!("{other:?}"),
            }
        };
        assert_ne!(
            change(ProblemKind::NodeLost { node: "n2".into(), loss: NodeLoss::FencingFailed { error: None } }),
            change(ProblemKind::FencingFailed { node: "n2".into(), level: 1, error: None })
        );
    }

    #[test]
    fn another_problem_is_a_change_but_another_text_is_not() {
        let mut reported = Notifications::default();
        for (conditions, is_change) in [
            (vec![], false),
            (vec![unusable("a", "refused")], true),
            (vec![unusable("a", "timed out")], false),
            (vec![unusable("a", "timed out"), unusable("b", "refused")], true),
            (vec![condition("9.5 MiB are free")], true),
            (vec![condition("8 MiB are free")], false),
            (vec![condition("8 MiB are free"), condition("the clock is off")], true),
            (vec![], true),
        ] {
            let status = status_of(&healthy_state(), StatusContext { conditions, ..DEFAULT_CONTEXT });
            let change = health_change(&status, &BTreeSet::new(), &reported);
            assert_eq!(change.is_some(), is_change, "{}", status.summary);
            if let Some(NotificationCommand::HealthChanged { problems, .. }) = change {
                reported.reported_problems = problems;
            }
        }
    }
}
