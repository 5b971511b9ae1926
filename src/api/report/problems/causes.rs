//! Traces blocked and waiting instances to their root causes. A root cause is a lost node, or an instance that does not
//! itself wait for another one.
//!
//! The input is the nodes and resource rows of a status. The result has one [`Problem`] for each root cause. This
//! module does no I/O.
//!
//! Invariant: an instance that only waits for a root cause is listed in the problem of that cause. It gets no problem
//! of its own.

use super::ProblemDetector;
use crate::types::{
    HeldUp, InstanceFailure, MembershipView, NodeLoss, NodeView, Problem, ProblemKind, ResourceView, Verdict,
};
use hafen_model::InstanceId;
use hafen_model::compat::FailureText;
use hafen_state::{ClaimKey, OperationHistory};
use std::collections::{BTreeMap, BTreeSet};

/// The root causes, the worst first.
pub(super) fn root_causes(detector: &ProblemDetector<'_>) -> Vec<Problem> {
    let mut finder =
        RootCauseFinder { detector, lost_nodes: BTreeMap::new(), blocked_or_waiting_rows: BTreeMap::new() };
    for node in detector.nodes.iter().filter(|node| is_lost(node)) {
        finder.lost_nodes.insert(&node.name, node);
    }
    let rows: Vec<&ResourceView> = detector.resources.iter().filter(|row| finder.is_blocked_or_waiting(row)).collect();
    for &row in &rows {
        finder.blocked_or_waiting_rows.entry(&row.instance).or_insert(row);
        finder.blocked_or_waiting_rows.entry(row.resource()).or_insert(row);
    }

    // The status rows are sorted by urgency. So a root cause comes first if it blocks the most urgent instance.
    let mut causes = Vec::new();
    let mut rows_by_cause: BTreeMap<RootCause, Vec<&ResourceView>> = BTreeMap::new();
    for row in rows {
        let cause = finder.root_cause_of(row);
        causes.push(cause);
        rows_by_cause.entry(cause).or_default().push(row);
    }
    // A lost node is a problem even if nothing waits for it.
    for &name in finder.lost_nodes.keys() {
        causes.push(RootCause::Node(name));
        rows_by_cause.entry(RootCause::Node(name)).or_default();
    }

    let mut problems = Vec::new();
    for cause in causes {
        if let Some(rows) = rows_by_cause.remove(&cause) {
            problems.push(finder.problem(cause, &rows));
        }
    }
    problems
}

/// Whether a node that should be online is not, or is about to be fenced.
pub fn is_lost(node: &NodeView) -> bool {
    match node.membership {
        MembershipView::Suspect | MembershipView::Fenced => true,
        MembershipView::Online => are_all_links_down(node),
        // A node that has not joined yet is not a failure.
        MembershipView::Absent | MembershipView::Joining | MembershipView::Left => false,
    }
}

/// Whether all links to a node are down. This is never true for the local node, which has no links to itself. It is
/// always true for a node that `hafen recover` excluded.
pub fn are_all_links_down(node: &NodeView) -> bool {
    node.left_behind || (!node.links.is_empty() && node.links.iter().all(|link| !link.up))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RootCause<'a> {
    /// A lost node, by its name in [`RootCauseFinder::lost_nodes`].
    Node(&'a str),
    /// An instance that is blocked or waits, by its name in [`RootCauseFinder::blocked_or_waiting_rows`].
    Instance(&'a str),
}

struct RootCauseFinder<'a> {
    detector: &'a ProblemDetector<'a>,
    lost_nodes: BTreeMap<&'a str, &'a NodeView>,
    /// The status rows of blocked or waiting instances. Each is stored under its instance name and its resource name;
    /// the most urgent row wins.
    blocked_or_waiting_rows: BTreeMap<&'a str, &'a ResourceView>,
}

/// The latest failure of an instance on one node.
struct RecordedFailure<'a> {
    key: ClaimKey,
    history: &'a OperationHistory,
}

impl<'a> RootCauseFinder<'a> {
    fn is_blocked_or_waiting(&self, row: &ResourceView) -> bool {
        match row.verdict.verdict {
            Verdict::Blocked => true,
            Verdict::Wait => match &row.verdict.held_up {
                // The first line of the status already says that there is no quorum.
                HeldUp::NoQuorum => false,
                HeldUp::Node { name, .. } => row.phase.is_none() || self.lost_nodes.contains_key(name.as_str()),
                HeldUp::Unrelated | HeldUp::Dependency(_) | HeldUp::NoNode | HeldUp::Failure(_) => row.phase.is_none(),
            },
            Verdict::Keep | Verdict::Act => false,
        }
    }

    /// Finds the root cause of a blocked or waiting instance, by following its dependencies until one waits for no
    /// other instance.
    fn root_cause_of(&self, row: &'a ResourceView) -> RootCause<'a> {
        let mut current_row = row;
        // Instances may wait for each other in a cycle.
        let mut visited = BTreeSet::new();
        while let HeldUp::Dependency(name) = &current_row.verdict.held_up
            && let Some(blocker) = self.blocked_or_waiting_rows.get(name.as_str()).copied()
            && visited.insert(current_row.instance.as_str())
        {
            current_row = blocker;
        }
        let lost_node = match &current_row.verdict.held_up {
            HeldUp::Node { name, .. } => self.lost_nodes.get(name.as_str()),
            HeldUp::NoNode => self.lost_nodes.values().next(),
            HeldUp::Unrelated | HeldUp::Dependency(_) | HeldUp::Failure(_) | HeldUp::NoQuorum => None,
        };
        match lost_node {
            Some(node) => RootCause::Node(&node.name),
            None => RootCause::Instance(&current_row.instance),
        }
    }

    /// Builds the problem for a root cause. `rows` are the status rows of the instances that it blocks or delays.
    fn problem(&self, cause: RootCause<'a>, rows: &[&ResourceView]) -> Problem {
        let mut waiting_instances: BTreeSet<String> = rows.iter().map(|row| row.instance.clone()).collect();
        let problem = match cause {
            RootCause::Node(name) => self.lost_node_problem(self.lost_nodes[name], rows),
            RootCause::Instance(name) => {
                waiting_instances.remove(name);
                self.instance_problem(name, self.blocked_or_waiting_rows[name])
            }
        };
        Problem { waiting: waiting_instances.into_iter().collect(), ..problem }
    }

    fn lost_node_problem(&self, node: &NodeView, rows: &[&ResourceView]) -> Problem {
        let kind = ProblemKind::NodeLost { node: node.name.clone(), loss: self.classify_node_loss(node, rows) };
        Problem { since_ms: node.last_known_ms.or(node.since_ms), ..kind.into() }
    }

    fn classify_node_loss(&self, node: &NodeView, rows: &[&ResourceView]) -> NodeLoss {
        let input = self.detector.input;
        if node.membership == MembershipView::Fenced {
            return NodeLoss::Fenced;
        }
        // A node can be suspect although it sends heartbeats: a stop failed on it, or it does not apply the Raft log.
        if node.is_heard(input.node.as_str())
            && let Some(member) = input.state.nodes.get(node.name.as_str())
            && let Some(suspicion) = &member.suspicion
        {
            return NodeLoss::Suspect { reason: suspicion.reason.clone() };
        }
        if node.left_behind && node.membership == MembershipView::Online {
            return NodeLoss::LeftBehind { join_grace: input.state.spec().map(|spec| spec.cluster.join_grace) };
        }
        for row in rows.iter().filter(|row| row.verdict.verdict == Verdict::Blocked) {
            if let HeldUp::Node { name, unproven_reason: Some(reason) } = &row.verdict.held_up
                && *name == node.name
            {
                return NodeLoss::NotProvenOff { reason: reason.clone() };
            }
        }
        if let Some(last_attempt) = self.detector.fencing_attempts.iter().find(|attempt| attempt.node == node.name)
            && last_attempt.outcome.is_unsuccessful()
        {
            return NodeLoss::FencingFailed { error: last_attempt.error.clone() };
        }
        NodeLoss::NotHeard
    }

    fn instance_problem(&self, name: &str, row: &ResourceView) -> Problem {
        let instance = name.to_owned();
        let suggestion = row.verdict.next.clone();
        let failures = self.recorded_failures(row);
        if let Some(latest_failure) = failures.iter().max_by_key(|failure| failure.history.last_failure_ms) {
            let failure = summarize_failures(latest_failure, &failures);
            let kind = ProblemKind::InstanceFailed { instance, key: latest_failure.key.clone(), failure, suggestion };
            let since_ms = failures.iter().map(|failure| failure.history.last_failure_ms).min();
            return Problem { since_ms, ..kind.into() };
        }
        let reason = match &row.verdict.held_up {
            HeldUp::Failure(description) => description.clone(),
            _ => row.verdict.reason.clone(),
        };
        if row.verdict.verdict == Verdict::Blocked {
            ProblemKind::InstanceBlocked { instance, reason, suggestion }.into()
        } else {
            ProblemKind::InstanceWaiting { instance, reason, suggestion }.into()
        }
    }

    /// The recorded failures of the row's instance on all nodes. Empty unless a failure is what blocks the instance.
    fn recorded_failures(&self, row: &ResourceView) -> Vec<RecordedFailure<'a>> {
        let HeldUp::Failure(_) = row.verdict.held_up else { return Vec::new() };
        let Ok(instance) = row.instance.parse::<InstanceId>() else { return Vec::new() };
        let state = self.detector.input.state;
        let mut failures = Vec::new();
        for node in state.nodes.keys() {
            let key = ClaimKey { instance: instance.clone(), node: node.clone() };
            if let Some(history) = state.history.get(&key)
                && history.fail_count > 0
                && !history.last_failure.is_empty()
            {
                failures.push(RecordedFailure { key, history });
            }
        }
        failures
    }
}

impl RecordedFailure<'_> {
    fn parse(&self) -> Option<FailureText<'_>> {
        FailureText::parse(&self.history.last_failure, &self.key)
    }
}

/// The latest failure, with all nodes on which the same action failed.
fn summarize_failures(latest_failure: &RecordedFailure<'_>, failures: &[RecordedFailure<'_>]) -> InstanceFailure {
    let Some(FailureText { action, outcome }) = latest_failure.parse() else {
        return InstanceFailure::Other { message: latest_failure.history.last_failure.clone() };
    };
    let same_action_failures =
        failures.iter().filter(|failure| failure.parse().is_some_and(|text| text.action == action));
    let nodes = same_action_failures.map(|failure| failure.key.node.to_string()).collect();
    InstanceFailure::Action { action, nodes, outcome: outcome.to_owned() }
}
