//! Compares the health of the cluster with what was reported last.
//!
//! Problems are compared by their subjects. Their texts contain times and counts, and would cause a notification at
//! each retry.

use crate::single_line;
use crate::types::{Health, ProblemKind, StatusView};
use hafen_model::text::excerpt::shorten;
use hafen_state::notifications::NotificationCommand;
use std::collections::BTreeSet;

const MAX_PROBLEMS_SHOWN: usize = 5;
/// A line of a mail has at most 998 bytes.
const MAX_PROBLEM_CHARS: usize = 500;
/// Only the worst problems are compared, so that the command fits into a log entry.
const MAX_SUBJECTS: usize = 200;

/// The command that reports this status, unless it has the same problems. It must be the status of a viewer.
pub fn health_change(status: &StatusView, reported_problems: &BTreeSet<String>) -> Option<NotificationCommand> {
    let text = match status.health {
        Health::Healthy => single_line(&status.summary),
        Health::Degraded => problem_lines(&status.problems).join("\n"),
        Health::Converging | Health::Unconfigured | Health::NoQuorum => return None,
    };
    let problems = status.detected_problems.iter().take(MAX_SUBJECTS).map(|problem| subject(&problem.kind)).collect();
    (problems != *reported_problems).then_some(NotificationCommand::HealthChanged { problems, text })
}

fn problem_lines(problems: &[String]) -> Vec<String> {
    let mut lines = Vec::new();
    for problem in problems.iter().take(MAX_PROBLEMS_SHOWN) {
        lines.push(shorten(&single_line(problem), MAX_PROBLEM_CHARS));
    }
    if problems.len() > MAX_PROBLEMS_SHOWN {
        lines.push(format!("`hafen status` lists {} more", problems.len() - MAX_PROBLEMS_SHOWN));
    }
    lines
}

fn subject(problem: &ProblemKind) -> String {
    use ProblemKind as Kind;
    match problem {
        Kind::NodeLost { node, .. } if problem.needs_fence_confirmation() => format!("fencing {node}"),
        Kind::FencingFailed { node, .. } => format!("fencing {node}"),
        Kind::NodeLost { node, .. } | Kind::NoLeader { node, .. } | Kind::NodeRebooted { node } => {
            format!("node {node}")
        }
        Kind::NodeLagging(lag) => format!("lag {}", lag.node),
        Kind::PairAlone { peer, .. } => format!("vote {peer}"),
        Kind::LinksDown { node, .. } => format!("links {node}"),
        Kind::InstanceFailed { instance, .. }
        | Kind::InstanceBlocked { instance, .. }
        | Kind::InstanceWaiting { instance, .. } => format!("instance {instance}"),
        Kind::NotPromoted { resource, .. }
        | Kind::NoFirstPrimary { resource }
        | Kind::NoCurrentReplica { resource, .. } => format!("primary {resource}"),
        Kind::AgentMissing { resource, node, .. } => format!("agent {resource} {node}"),
        Kind::UpdateHalted { clone, .. } | Kind::UpdateStalled { clone, .. } => format!("update {clone}"),
        Kind::BackendDown { balancer, node, .. } => format!("backend {balancer} {node}"),
        Kind::AllBackendsDown { balancer, .. } => format!("backends {balancer}"),
        Kind::CertificateExpired { balancer, .. } => format!("certificate {balancer}"),
        Kind::ReplicaDiverged { resource, node } => format!("diverged {resource} {node}"),
        Kind::ReplicaBehind { resource, node, .. } => format!("replica {resource} {node}"),
        Kind::NoReplica { resource, .. } => format!("replicas {resource}"),
        Kind::DeviceUnusable { device, .. } => format!("device {device}"),
        Kind::RolledBack { revision, .. } => format!("rollback {revision}"),
        Kind::ReceiverFailing { receiver, .. } => format!("receiver {receiver}"),
        Kind::DiskFaulty { disk, .. } => format!("disk {disk}"),
        Kind::Alarm { message, .. } => format!("alarm {}", hafen_model::Digest::of(message.as_bytes())),
        Kind::FencingDisabled | Kind::FencingUntested { .. } => "fencing".to_owned(),
        Kind::TargetUnconfirmed { .. } | Kind::NoGoodTarget { .. } => "target".to_owned(),
        Kind::ConfigFiles { .. } => "files".to_owned(),
        Kind::ForgeUnreachable { .. } => "forge".to_owned(),
        Kind::Condition { .. } => "daemon".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::status::tests::{DEFAULT_CONTEXT, StatusContext, healthy_state, status_of};

    fn unusable(device: &str, reason: &str) -> ProblemKind {
        ProblemKind::DeviceUnusable { device: device.into(), nodes: vec!["n1".into()], reason: reason.into() }
    }

    #[test]
    fn another_problem_is_a_change_but_another_text_is_not() {
        let mut reported_problems = BTreeSet::new();
        for (conditions, is_change) in [
            (vec![], false),
            (vec![unusable("a", "refused")], true),
            (vec![unusable("a", "timed out")], false),
            (vec![unusable("a", "timed out"), unusable("b", "refused")], true),
            (vec![], true),
        ] {
            let status = status_of(&healthy_state(), StatusContext { conditions, ..DEFAULT_CONTEXT });
            let change = health_change(&status, &reported_problems);
            assert_eq!(change.is_some(), is_change, "{}", status.summary);
            if let Some(NotificationCommand::HealthChanged { problems, .. }) = change {
                reported_problems = problems;
            }
        }
    }
}
