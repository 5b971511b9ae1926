//! Writes one line for each cause of a problem with nodes or services.
//!
//! Input → output: the nodes and rows of a status → lines such as "start of db-fs on n1 failed: no such device; db waits
//! for it. Next: `hafen output db-fs`". Pure.
//!
//! Invariant: what only waits for a cause is named in the line of that cause, and has none of its own.

use super::StatusInput;
use crate::report::text::{join_names, names_with_verb, resource_of};
use crate::types::HeldUp;
use crate::types::{AttemptOutcome, FencingView, MembershipView, NodeView, ProblemView, ResourceView, Verdict};
use hafen_model::compat::FailureText;
use hafen_model::{InstanceId, NodeId, duration};
use hafen_state::{ClaimKey, OpRecord};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RootCause<'a> {
    /// A lost node.
    Node(&'a str),
    /// An instance that nothing else holds up.
    Instance(&'a str),
}

struct CauseFinder<'a> {
    input: &'a StatusInput<'a>,
    /// The lost nodes.
    lost_nodes: BTreeMap<&'a str, &'a NodeView>,
    /// The rows that are held up, by instance and by resource.
    blocked_rows: BTreeMap<&'a str, &'a ResourceView>,
    fencing: &'a [FencingView],
}

/// The causes, the worst first.
pub fn find_causes<'a>(
    input: &'a StatusInput<'a>,
    nodes: &'a [NodeView],
    resources: &'a [ResourceView],
    fencing: &'a [FencingView],
) -> Vec<ProblemView> {
    let lost_nodes: BTreeMap<&str, &NodeView> =
        nodes.iter().filter(|node| is_lost(node)).map(|node| (node.name.as_str(), node)).collect();
    let rows: Vec<&ResourceView> = resources.iter().filter(|row| is_held_up(row, &lost_nodes)).collect();
    let mut blocked_rows: BTreeMap<&str, &ResourceView> = BTreeMap::new();
    for row in rows.iter().copied() {
        blocked_rows.entry(row.instance.as_str()).or_insert(row);
        blocked_rows.entry(resource_name(row)).or_insert(row);
    }
    let finder = CauseFinder { input, lost_nodes, blocked_rows, fencing };
    let mut root_causes: Vec<RootCause> = rows.iter().copied().map(|row| finder.root_cause_of(row)).collect();
    let mut rows_by_cause: BTreeMap<RootCause, Vec<&ResourceView>> = BTreeMap::new();
    for (cause, row) in root_causes.iter().zip(&rows) {
        rows_by_cause.entry(*cause).or_default().push(*row);
    }
    root_causes.extend(finder.lost_nodes.keys().copied().map(RootCause::Node));
    let mut unique = BTreeSet::new();
    root_causes.retain(|cause| unique.insert(*cause));
    let problem =
        |cause: RootCause<'a>| finder.problem(cause, rows_by_cause.get(&cause).map(Vec::as_slice).unwrap_or_default());
    root_causes.into_iter().map(problem).collect()
}

pub fn problem_line(ProblemView { what: description, affects, next: next_step, .. }: &ProblemView) -> String {
    let waiting_clause =
        names_with_verb(affects, "waits for it", "wait for it").map(|waiting_clause| format!("; {waiting_clause}"));
    format!("{description}{}. Next: {}", waiting_clause.unwrap_or_default(), next_step.as_deref().unwrap_or_default())
}

/// Whether a node that should be there is not, or is about to be fenced.
pub fn is_lost(node: &NodeView) -> bool {
    match node.membership {
        MembershipView::Suspect | MembershipView::Fenced => true,
        MembershipView::Online => is_silent(node),
        // A node that has not joined yet is not a failure.
        MembershipView::Absent | MembershipView::Joining | MembershipView::Left => false,
    }
}

/// Whether all links to a node are down. The answering node has no links to itself, and none to a node that was left
/// behind.
fn is_silent(node: &NodeView) -> bool {
    node.left_behind || !node.links.is_empty() && node.links.iter().all(|link| !link.up)
}

/// Why there may be no quorum. None if no lost node explains it.
pub fn no_quorum_reason(nodes: &[NodeView]) -> Option<String> {
    let silent: Vec<&str> =
        nodes.iter().filter(|node| is_lost(node) && is_silent(node)).map(|node| node.name.as_str()).collect();
    let verb = if silent.len() == 1 { "is" } else { "are" };
    (!silent.is_empty()).then(|| {
        let next_step = "switch on what is off, then `systemctl start hafen` there";
        format!("{} {verb} not heard, nothing can be decided. Next: {next_step}", join_names(&silent))
    })
}

fn is_held_up(row: &ResourceView, lost_nodes: &BTreeMap<&str, &NodeView>) -> bool {
    match row.verdict.verdict {
        Verdict::Blocked => true,
        Verdict::Wait => match &row.verdict.held_up {
            // The first line of the status already says that there is no quorum.
            HeldUp::NoQuorum => false,
            HeldUp::Node { name, .. } => row.phase.is_none() || lost_nodes.contains_key(name.as_str()),
            HeldUp::Unrelated | HeldUp::Dependency(_) | HeldUp::NoNode | HeldUp::Failure(_) => row.phase.is_none(),
        },
        Verdict::Keep | Verdict::Act => false,
    }
}

fn resource_name(row: &ResourceView) -> &str {
    resource_of(&row.instance)
}

impl<'a> CauseFinder<'a> {
    fn root_cause_of(&self, row: &'a ResourceView) -> RootCause<'a> {
        let mut current = row;
        let mut visited = BTreeSet::new();
        // Services may wait for each other in a circle.
        while let HeldUp::Dependency(name) = &current.verdict.held_up
            && let Some(blocker) = self.blocked_rows.get(name.as_str()).copied()
            && visited.insert(current.instance.as_str())
        {
            current = blocker;
        }
        let lost_node = match &current.verdict.held_up {
            HeldUp::Node { name, .. } => self.lost_nodes.get_key_value(name.as_str()),
            HeldUp::NoNode => self.lost_nodes.first_key_value(),
            HeldUp::Unrelated | HeldUp::Dependency(_) | HeldUp::Failure(_) | HeldUp::NoQuorum => None,
        };
        lost_node.map_or(RootCause::Instance(&current.instance), |(name, _)| RootCause::Node(name))
    }

    fn problem(&self, cause: RootCause<'a>, rows: &[&'a ResourceView]) -> ProblemView {
        let waiting: BTreeSet<&str> =
            rows.iter().map(|row| row.instance.as_str()).filter(|name| cause != RootCause::Instance(name)).collect();
        let (description, next_step) = match cause {
            RootCause::Node(name) => self.describe_node(name, rows),
            RootCause::Instance(name) => self.describe_instance(name),
        };
        let (description, affects) =
            (description.trim_end_matches('.').to_owned(), waiting.into_iter().map(str::to_owned).collect());
        let problem = ProblemView { what: description, affects, next: Some(next_step), ..ProblemView::default() };
        match cause {
            RootCause::Node(name) => {
                let since_ms = self.lost_nodes.get(name).and_then(|node| node.last_known_ms.or(node.since_ms));
                ProblemView { node: Some(name.to_owned()), since_ms, ..problem }
            }
            RootCause::Instance(name) => {
                let failures = self.blocked_rows.get(name).map(|row| self.failures(row)).unwrap_or_default();
                let last_failure = failures.iter().max_by_key(|(_, record)| record.last_failure_ms);
                let since_ms = failures.iter().map(|(_, record)| record.last_failure_ms).min();
                ProblemView {
                    instance: Some(name.to_owned()),
                    failed_on: last_failure.map(|(key, _)| key.node.to_string()),
                    since_ms,
                    ..problem
                }
            }
        }
    }

    /// The problem of a lost node, and the next command.
    fn describe_node(&self, name: &str, rows: &[&ResourceView]) -> (String, String) {
        let events_command = "`hafen events`".to_owned();
        let Some(node) = self.lost_nodes.get(name) else { return (format!("{name} is lost"), events_command) };
        if node.membership == MembershipView::Fenced {
            return (format!("{name} was fenced and is not back"), events_command);
        }
        let suspicion = self.input.state.nodes.get(name).and_then(|member| member.suspicion.as_ref());
        // A node can be suspect although it is heard, because its stop failed or it does not follow the log.
        if let Some(suspicion) = suspicion.filter(|_| node.is_heard(self.input.node.as_str())) {
            return (format!("{name} is suspect: {}", suspicion.reason), events_command);
        }
        if node.left_behind && node.membership == MembershipView::Online {
            let grace = self.input.state.spec().map(|spec| duration::format(spec.cluster.join_grace));
            let grace_note = grace.map_or_else(String::new, |grace| format!(", and counts as lost after {grace}"));
            return (format!("{name} was not heard since the recovery{grace_note}"), "`hafen status -w`".to_owned());
        }
        match self.unproven_off_reason(name, rows) {
            Some(reason) => {
                let confirm = format!("`hafen fence confirm {name} --reason 'unplugged it'`, if it is off");
                (format!("{name} is not heard and {reason}"), confirm)
            }
            None => (format!("{name} is not heard"), events_command),
        }
    }

    /// Why nothing proves that a silent node is off, if no fencing will do so by itself.
    fn unproven_off_reason(&self, name: &str, rows: &[&ResourceView]) -> Option<String> {
        let blocked_rows = rows.iter().filter(|row| row.verdict.verdict == Verdict::Blocked);
        let mut reasons = blocked_rows.filter_map(|row| match &row.verdict.held_up {
            HeldUp::Node { name: node, unproven_reason: unproven } if node == name => unproven.clone(),
            _ => None,
        });
        let last_attempt = self.fencing.iter().find(|attempt| attempt.node == name);
        let failed_attempt = last_attempt
            .filter(|last_attempt| matches!(last_attempt.outcome, AttemptOutcome::Failed | AttemptOutcome::Unknown));
        let error_of = |last_attempt: &FencingView| last_attempt.error.clone().unwrap_or_else(|| "unknown".to_owned());
        reasons.next().or_else(|| {
            failed_attempt.map(|last_attempt| format!("could not be powered off ({})", error_of(last_attempt)))
        })
    }

    /// The problem of an instance, and the next command.
    fn describe_instance(&self, name: &str) -> (String, String) {
        let Some(row) = self.blocked_rows.get(name) else { return (name.to_owned(), format!("`hafen why {name}`")) };
        let failure = self.describe_failure(row);
        let next_step = match (&row.verdict.next, &failure) {
            (Some(next_step), _) => next_step.clone(),
            (None, Some(_)) => format!("`hafen output {name}`"),
            (None, None) => format!("`hafen why {}`", resource_name(row)),
        };
        let state_text = if row.verdict.verdict == Verdict::Blocked { "is blocked" } else { "does not run" };
        let reason = match &row.verdict.held_up {
            HeldUp::Failure(description) => description,
            _ => &row.verdict.reason,
        };
        (failure.unwrap_or_else(|| format!("{name} {state_text}: {reason}")), next_step)
    }

    /// The failures that hold this instance up.
    fn failures(&self, row: &ResourceView) -> Vec<(ClaimKey, &OpRecord)> {
        let (HeldUp::Failure(_), Ok(instance)) = (&row.verdict.held_up, row.instance.parse::<InstanceId>()) else {
            return Vec::new();
        };
        let record = |node: &NodeId| -> Option<(ClaimKey, &OpRecord)> {
            let key = ClaimKey { instance: instance.clone(), node: node.clone() };
            let record = self.input.state.history.get(&key)?;
            (record.fail_count > 0 && !record.last_failure.is_empty()).then_some((key, record))
        };
        self.input.state.nodes.keys().filter_map(record).collect()
    }

    /// What the agent said when this instance last failed, and on which nodes it failed so, if that holds it up.
    fn describe_failure(&self, row: &ResourceView) -> Option<String> {
        let (instance, failures) = (&row.instance, self.failures(row));
        let (key, last_record) = failures.iter().max_by_key(|(_, record)| record.last_failure_ms)?;
        let Some(FailureText { action, outcome }) = FailureText::parse(&last_record.last_failure, key) else {
            return Some(format!("{instance} failed on {}: {}", key.node, last_record.last_failure));
        };
        let is_same_action = |(key, record): &&(ClaimKey, &OpRecord)| {
            FailureText::parse(&record.last_failure, key).is_some_and(|other| other.action == action)
        };
        let nodes: Vec<&str> = failures.iter().filter(is_same_action).map(|(key, _)| key.node.as_str()).collect();
        Some(format!("{action} of {instance} on {} {outcome}", join_names(&nodes)))
    }
}
