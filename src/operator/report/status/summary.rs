//! The overall health of a cluster, and the first line of its status.

use super::StatusInput;
use crate::report::problems;
use crate::report::problems::causes::{are_all_links_down, is_lost};
use crate::report::text::{describe_start_after_failure, join_names};
use crate::types::{AttemptOutcome, FencingView, Health, MembershipView, NodeView, Problem, ResourceView, StatusView};
use hafen_model::NodeRole;

/// How many overrides the summary names. Further ones are only counted.
const MAX_OVERRIDES_NAMED: usize = 3;

pub(super) fn overall_health(
    input: &StatusInput<'_>,
    problems: &[Problem],
    resources: &[ResourceView],
    fencing_attempts: &[FencingView],
) -> Health {
    if !input.has_leader() {
        return Health::NoQuorum;
    }
    if !problems.is_empty() {
        return Health::Degraded;
    }
    if input.state.target.is_none() {
        return Health::Unconfigured;
    }
    let has_unsettled_instance = resources.iter().any(|row| !row.is_settled());
    let has_open_attempt = fencing_attempts.iter().any(|attempt| attempt.outcome == AttemptOutcome::Open);
    if has_unsettled_instance || has_open_attempt { Health::Converging } else { Health::Healthy }
}

/// The state of the cluster in one line.
pub(super) fn summary_line(status: &StatusView) -> String {
    let health_label = match status.health {
        Health::Healthy => "healthy",
        Health::Converging => "converging",
        Health::Unconfigured => "no manifests yet",
        Health::Degraded | Health::Other => "degraded",
        Health::NoQuorum => "no quorum",
    };
    format!("{health_label}: {}", summary_details(status))
}

/// What the summary line says after the health of the cluster, such as "2 nodes online, 1 resource running".
pub fn summary_details(status: &StatusView) -> String {
    let mut details = match status.health {
        Health::Healthy => {
            let online_count = status.nodes.iter().filter(|node| node.membership == MembershipView::Online).count();
            let running_count = status.resources.iter().filter(|row| row.is_running()).count();
            format!("{} online, {} running", pluralize(online_count, "node"), pluralize(running_count, "resource"))
        }
        Health::Converging => status.resources.iter().find_map(describe_start_after_failure).unwrap_or_else(|| {
            let unsettled_count = status.resources.iter().filter(|row| !row.is_settled()).count();
            format!("actions in progress for {}", pluralize(unsettled_count, "resource"))
        }),
        Health::Unconfigured => {
            "push them to a node, by default with `git push NODE:/var/lib/hafen/repo.git main`".to_owned()
        }
        Health::Degraded | Health::Other => status.problems.first().cloned().unwrap_or_default(),
        Health::NoQuorum => match status.detected_problems.iter().find(|problem| problem.kind.explains_lost_quorum()) {
            Some(problem) => problems::text::line(problem),
            None => no_quorum_reason(&status.nodes),
        },
    };
    let mut remarks = Vec::new();
    if status.health == Health::Degraded && status.problems.len() > 1 {
        remarks.push(pluralize(status.problems.len() - 1, "other problem"));
    }
    for override_ in status.overrides.iter().take(MAX_OVERRIDES_NAMED) {
        remarks.push(format!("manual {} of {}", override_.what, override_.scope));
    }
    if status.overrides.len() > MAX_OVERRIDES_NAMED {
        remarks.push(pluralize(status.overrides.len() - MAX_OVERRIDES_NAMED, "more manual override"));
    }
    if !remarks.is_empty() {
        details += &format!(" (also: {})", remarks.join(", "));
    }
    details
}

/// Names the nodes whose absence may explain the loss of the quorum. Those that were shut down are quickest to bring back.
fn no_quorum_reason(nodes: &[NodeView]) -> String {
    let has_shut_down = |node: &&NodeView| {
        node.membership == MembershipView::Left && node.role != Some(NodeRole::Agent) && are_all_links_down(node)
    };
    let stopped_nodes = Vec::from_iter(nodes.iter().filter(has_shut_down).map(|node| node.name.as_str()));
    if !stopped_nodes.is_empty() {
        let names = join_names(&stopped_nodes);
        return format!(
            "too few voters are left since hafen has stopped on {names}. Next: run `systemctl start hafen` there"
        );
    }
    let silent_nodes: Vec<&str> =
        nodes.iter().filter(|node| is_lost(node) && are_all_links_down(node)).map(|node| node.name.as_str()).collect();
    let verb = match silent_nodes.len() {
        0 => return "there is no leader, so the cluster cannot start or move services".to_owned(),
        1 => "does",
        _ => "do",
    };
    let names = join_names(&silent_nodes);
    let next_step = format!("check the power and the network of {names}, and run `systemctl start hafen` there");
    format!("{names} {verb} not respond, so failover is not possible. Next: {next_step}")
}

fn pluralize(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}
