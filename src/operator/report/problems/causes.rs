//! Traces blocked and waiting instances to their root causes. A root cause is a lost node, a resource without a
//! primary, or an instance that does not itself wait for another one.
//!
//! The input is the nodes and resource rows of a status. The result has one [`Problem`] for each root cause. This
//! module does no I/O.
//!
//! Invariant: an instance that only waits for a root cause is listed in the problem of that cause. It gets no problem
//! of its own.

use super::{ProblemDetector, replicas};
use crate::report::remedies::cleanup_command_hint;
use crate::report::text::resource_of;
use crate::types::{
    HeldUp, InstanceFailure, MembershipView, NodeLoss, NodeView, Problem, ProblemKind, ResourceView, RollbackBy,
    Verdict,
};
use hafen_model::compat::{FailureText, ProblemWithFix, is_failure_with_both_configs, with_node_name};
use hafen_model::{ExecStatus, FileStatus, InstanceId, Kind, NodeId, ResourceId, Role, Spec};
use hafen_plan::{self as plan, UnpromotedResource};
use hafen_state::deploy::rollout::Trial;
use hafen_state::{ClaimKey, FenceOutcome, Membership, OperationHistory, PowerOnAfterFenceState, State};
use std::collections::{BTreeMap, BTreeSet};

/// A new version may fail some time after its start. Later failures are not blamed on it.
const NEW_TARGET_MS: u64 = 60 * 60 * 1000;

/// A server may test its memory for minutes.
const MAX_REBOOT_MS: u64 = 5 * 60 * 1000;

/// How long a promotable resource may run without a primary before that counts as a problem. Its agent needs time to
/// allow a promotion.
const PROMOTION_GRACE_MS: u64 = 60_000;

/// How long after a commit its probes and restarts may take before what waits for them counts as a problem.
pub(super) const DEPLOYMENT_GRACE_MS: u64 = 10_000;

/// The root causes, the worst first.
pub(super) fn root_causes(detector: &ProblemDetector<'_>) -> Vec<Problem> {
    let state = detector.input.state;
    let unpromoted_resources = state.spec().map(|spec| unpromoted_resources(spec, state)).unwrap_or_default();
    let mut finder = RootCauseFinder {
        detector,
        lost_nodes: BTreeMap::new(),
        unpromoted_resources: &unpromoted_resources,
        blocked_or_waiting_rows: BTreeMap::new(),
    };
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
        if finder.is_probe_after_commit(cause) {
            continue;
        }
        causes.push(cause);
        rows_by_cause.entry(cause).or_default().push(row);
    }
    // A lost node is a problem even if nothing waits for it.
    for &name in finder.lost_nodes.keys() {
        causes.push(RootCause::Node(name));
        rows_by_cause.entry(RootCause::Node(name)).or_default();
    }
    for (position, (unpromoted, _)) in unpromoted_resources.iter().enumerate() {
        let last_primary = state.primaries.get(&unpromoted.resource).and_then(|primary| primary.node.as_ref());
        if unpromoted.is_forbidden_by_location
            || last_primary.is_some_and(|node| state.drain_override(node).is_some())
            || state.now_ms.saturating_sub(unpromoted.since_ms) >= PROMOTION_GRACE_MS
        {
            causes.push(RootCause::Unpromoted(position));
            rows_by_cause.entry(RootCause::Unpromoted(position)).or_default();
        }
    }

    let mut problems = Vec::new();
    for cause in causes {
        if let Some(rows) = rows_by_cause.remove(&cause) {
            problems.push(finder.problem(cause, &rows));
        }
    }
    problems
}

/// The resources that run without a primary, each with its problem.
pub(super) fn unpromoted_resources(spec: &Spec, state: &State) -> Vec<(UnpromotedResource, ProblemKind)> {
    // Planning is expensive, so skip it in the usual case that everything is promoted.
    let promotable_clones = spec.clones.iter().filter(|(_, clone)| clone.promotable.is_some());
    if promotable_clones.flat_map(|(name, _)| spec.primitives_of(name)).all(|name| is_promoted(state, name)) {
        return Vec::new();
    }
    let mut resources = Vec::new();
    for unpromoted in plan::unpromoted_resources(spec, state, &plan::assign(spec, state)) {
        let problem = replicas::unpromoted_problem(spec, state, &unpromoted);
        resources.push((unpromoted, problem));
    }
    resources
}

fn is_promoted(state: &State, resource: &ResourceId) -> bool {
    state.claims_of(resource).any(|(_, claim)| claim.role == Role::Promoted)
}

/// Whether a node that should be online is not, or is about to be fenced.
pub fn is_lost(node: &NodeView) -> bool {
    match node.membership {
        MembershipView::Suspect | MembershipView::Fenced => true,
        MembershipView::Online => node.left_behind || (are_all_links_down(node) && node.last_known_ms.is_some()),
        // A node that has not joined yet is not a failure.
        MembershipView::Absent | MembershipView::Joining | MembershipView::Left | MembershipView::Other => false,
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
    /// A resource without a primary, by its position in [`RootCauseFinder::unpromoted_resources`].
    Unpromoted(usize),
    /// An instance that is blocked or waits, by its name in [`RootCauseFinder::blocked_or_waiting_rows`].
    Instance(&'a str),
}

struct RootCauseFinder<'a> {
    detector: &'a ProblemDetector<'a>,
    lost_nodes: BTreeMap<&'a str, &'a NodeView>,
    unpromoted_resources: &'a [(UnpromotedResource, ProblemKind)],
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
                HeldUp::Failure(_) => !row.is_running(),
                HeldUp::Unrelated | HeldUp::Dependency(_) | HeldUp::NoNode => row.phase.is_none(),
            },
            Verdict::Keep | Verdict::Act | Verdict::Other => false,
        }
    }

    /// Each new or changed service waits for such a probe.
    fn is_probe_after_commit(&self, cause: RootCause<'a>) -> bool {
        let (RootCause::Instance(name), Some(target)) = (cause, &self.detector.input.state.target) else {
            return false;
        };
        let row = self.blocked_or_waiting_rows[name];
        let HeldUp::Node { name: node, .. } = &row.verdict.held_up else { return false };
        let (state, node) = (self.detector.input.state, NodeId::from(node.as_str()));
        let resource = ResourceId::from(row.resource());
        row.verdict.verdict == Verdict::Wait
            && state.is_online(&node)
            // A unit that comes with the files is probed again when they are written.
            && (state.awaits_probe(&resource, &node) || state.is_agent_missing(&resource, &node))
            && state.rollout.excused().is_some()
            && self.detector.input.now_ms() < target.accepted_ms + DEPLOYMENT_GRACE_MS
    }

    /// Finds the root cause of a blocked or waiting instance, by following its dependencies until one waits for no
    /// other instance.
    fn root_cause_of(&self, row: &'a ResourceView) -> RootCause<'a> {
        let mut current_row = row;
        // Instances may wait for each other in a cycle.
        let mut visited = BTreeSet::new();
        while let HeldUp::Dependency(name) = &current_row.verdict.held_up
            && let Some(blocker) = self.row_of_dependency(name)
            && visited.insert(current_row.instance.as_str())
        {
            current_row = blocker;
        }
        if let HeldUp::Dependency(name) = &current_row.verdict.held_up
            && let Some(position) = self
                .unpromoted_resources
                .iter()
                .position(|(unpromoted, _)| unpromoted.resource.as_str() == resource_of(name))
        {
            // Nothing helps until that node is back or off.
            let expired_node = self.detector.input.state.node_with_expired_primary(&resource_of(name).into());
            return match expired_node.and_then(|node| self.lost_nodes.get(node.as_str())) {
                Some(node) => RootCause::Node(&node.name),
                None => RootCause::Unpromoted(position),
            };
        }
        let lost_node = match &current_row.verdict.held_up {
            HeldUp::Node { name, .. } => self.lost_nodes.get(name.as_str()),
            HeldUp::Unrelated | HeldUp::Dependency(_) | HeldUp::NoNode | HeldUp::Failure(_) | HeldUp::NoQuorum => None,
        };
        match lost_node {
            Some(node) => RootCause::Node(&node.name),
            None => RootCause::Instance(&current_row.instance),
        }
    }

    /// The row of a dependency that is blocked or waits. A clone without any replica has one row for all of them.
    fn row_of_dependency(&self, instance: &str) -> Option<&'a ResourceView> {
        if let Some(row) = self.blocked_or_waiting_rows.get(instance) {
            return Some(row);
        }
        let resource = resource_of(instance);
        self.blocked_or_waiting_rows.get(resource).copied().filter(|row| row.instance == resource)
    }

    /// Builds the problem for a root cause. `rows` are the status rows of the instances that it blocks or delays.
    fn problem(&self, cause: RootCause<'a>, rows: &[&ResourceView]) -> Problem {
        let mut waiting_instances: BTreeSet<String> = rows.iter().map(|row| row.instance.clone()).collect();
        let problem = match cause {
            RootCause::Node(name) => {
                waiting_instances.extend(self.sole_instances_on(name));
                self.lost_node_problem(self.lost_nodes[name], rows)
            }
            RootCause::Unpromoted(position) => self.unpromoted_resources[position].1.clone().into(),
            RootCause::Instance(name) => {
                waiting_instances.remove(name);
                self.instance_problem(name, self.blocked_or_waiting_rows[name])
            }
        };
        Problem { waiting: waiting_instances.into_iter().collect(), ..problem }
    }

    /// The instances on a lost node whose work no other instance does. The log still shows them as running, and until
    /// the node is suspect the planner has no verdict on them.
    fn sole_instances_on(&self, node: &str) -> Vec<String> {
        let mut instances = Vec::new();
        for row in self.detector.resources.iter().filter(|row| row.is_active_on(node)) {
            let is_replica = row.instance != row.resource();
            if !is_replica || row.role == Some(Role::Promoted) {
                instances.push(row.instance.clone());
            }
        }
        instances
    }

    fn lost_node_problem(&self, node: &NodeView, rows: &[&ResourceView]) -> Problem {
        let kind = ProblemKind::NodeLost { node: node.name.clone(), loss: self.classify_node_loss(node, rows) };
        let port = self.detector.port_finding_of_lost_node(node);
        Problem { since_ms: node.last_known_ms.or(node.since_ms), port, ..kind.into() }
    }

    fn classify_node_loss(&self, node: &NodeView, rows: &[&ResourceView]) -> NodeLoss {
        let input = self.detector.input;
        if node.membership == MembershipView::Fenced {
            if input.state.is_excluded_by_recovery(&node.name) {
                return NodeLoss::NotAdmitted;
            }
            let last_attempt = input.state.attempts.values().rev().find(|attempt| attempt.node.as_str() == node.name);
            if let Some(attempt) = last_attempt
                && let PowerOnAfterFenceState::Failed(error) = &attempt.switch_on
                && input.state.nodes.get(&attempt.node).is_some_and(|member| member.incarnation.boot == attempt.boot)
            {
                return NodeLoss::PowerOnFailed { error: error.clone() };
            }
            if let Some(attempt) = last_attempt
                && matches!(attempt.switch_on, PowerOnAfterFenceState::Wanted | PowerOnAfterFenceState::Done)
                && attempt.outcome == Some(FenceOutcome::Off)
                && input.now_ms() < attempt.ended_ms + MAX_REBOOT_MS
            {
                return NodeLoss::Rebooting;
            }
            return match last_attempt.and_then(|attempt| attempt.outcome.as_ref()) {
                Some(FenceOutcome::Failed(_) | FenceOutcome::Unknown(_)) => NodeLoss::ConfirmedOff,
                Some(FenceOutcome::Off) | None => NodeLoss::Fenced,
            };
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
        if let Some(error) = input.state.fencing_error(&node.name.as_str().into()) {
            return NodeLoss::FencingFailed { error: Some(error.to_owned()) };
        }
        for row in rows.iter().filter(|row| row.verdict.verdict == Verdict::Blocked) {
            if let HeldUp::Node { name, unproven_reason: Some(reason) } = &row.verdict.held_up
                && *name == node.name
            {
                return NodeLoss::NotProvenOff { reason: reason.clone() };
            }
        }
        if waits_for_removal(input.state, &node.name.as_str().into()) {
            return NodeLoss::NotProvenOff { reason: "stays a member until it is proven off".to_owned() };
        }
        NodeLoss::NotHeard
    }

    fn instance_problem(&self, name: &str, row: &ResourceView) -> Problem {
        let instance = name.to_owned();
        let suggestion = row.verdict.next.clone();
        if let HeldUp::Failure(_) = row.verdict.held_up
            && let Some(problem) = failed_instance_problem(self.detector.input.state, name)
        {
            return problem;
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
}

/// Whether a lost node is no longer in the manifests. Without claims, nothing makes the cluster fence it.
fn waits_for_removal(state: &State, name: &NodeId) -> bool {
    let Some(node) = state.nodes.get(name) else { return false };
    node.membership == Membership::Suspect && node.was_removed() && state.claims_on(name).next().is_none()
}

/// The problem that its own failures keep an instance from running. None if no failure is recorded.
pub(crate) fn failed_instance_problem(state: &State, instance: &str) -> Option<Problem> {
    let id = instance.parse::<InstanceId>().ok()?;
    let mut failures = recorded_failures(state, &id.resource);
    // A clone without any replica has one row, which stands for the failures of all its replicas.
    failures.retain(|failure| failure.key.instance == id || id.number.is_none());
    failure_problem(state, instance, &failures)
}

/// One problem for each replica that a running clone lacks because it has failed.
pub(super) fn failed_replica_problems(spec: &Spec, state: &State) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (resource, node) in plan::failed_replicas(spec, state) {
        let mut failures = recorded_failures(state, &resource);
        failures.retain(|failure| failure.key.node == node);
        problems.extend(failure_problem(state, resource.as_str(), &failures));
    }
    problems
}

/// The recent failures of services that the commit on trial affects, and that have no other problem. A new version that
/// keeps crashing runs for most of the time, but is not healthy.
pub(super) fn failures_on_trial(state: &State, other_problems: &[Problem], now_ms: u64) -> Vec<Problem> {
    let mut problems = Vec::new();
    let Some(spec) = state.spec() else { return problems };
    let (Some(confirmation), Trial::On { .. }) = (spec.cluster.confirmation, &state.rollout.trial) else {
        return problems;
    };
    let stable_ms = confirmation.healthy_duration.as_millis() as u64;
    let mut reported = BTreeSet::new();
    for problem in other_problems {
        reported.extend(problem.kind.instance().map(resource_of));
    }
    for files in state.out_of_date_file_sets().iter().filter(|files| files.needs_operator()) {
        reported.insert(files.file_set.name());
    }
    for name in spec.resources.keys().filter(|name| !reported.contains(name.as_str())) {
        let mut failures = recorded_failures(state, name);
        failures.retain(|failure| state.has_failed_since_commit(failure.history));
        if !failures.is_empty()
            && state.claims_of(name).any(|(_, claim)| now_ms < claim.since_ms + stable_ms)
            && rollback_for(state, name) == Some(RollbackBy::Cluster)
            && state.is_affected_by(spec, name)
        {
            problems.extend(failure_problem(state, name.as_str(), &failures));
        }
    }
    problems
}

fn recorded_failures<'a>(state: &'a State, resource: &ResourceId) -> Vec<RecordedFailure<'a>> {
    let failures = state.failures_of(resource).into_iter();
    failures.map(|(key, history)| RecordedFailure { key: key.clone(), history }).collect()
}

/// Who would roll the newest commit back for a failure of this resource. None if that would not help.
fn rollback_for(state: &State, resource: &ResourceId) -> Option<RollbackBy> {
    let (spec, target) = (state.spec()?, state.target.as_ref()?);
    state.last_good.as_ref()?;
    let has_run_before = state.is_in_last_good(resource);
    let is_new = state.rollout.excused_until_effective.is_some() || state.now_ms < target.accepted_ms + NEW_TARGET_MS;
    match &state.rollout.trial {
        Trial::On { is_rollback: false, excused, .. } if !excused.contains(resource) => Some(RollbackBy::Cluster),
        Trial::Off | Trial::Passed { .. } if is_new && has_run_before && state.is_affected_by(spec, resource) => {
            Some(RollbackBy::Operator)
        }
        Trial::Off | Trial::On { .. } | Trial::Passed { .. } | Trial::Failed { .. } => None,
    }
}

/// The problem that these failures keep an instance from running. None if there is no failure.
fn failure_problem(state: &State, instance: &str, failures: &[RecordedFailure<'_>]) -> Option<Problem> {
    let latest_failure = failures.iter().max_by_key(|failure| failure.history.last_failure_ms)?;
    let key = &latest_failure.key;
    let resource = &key.instance.resource;
    let spec = state.spec();
    let since_ms = failures.iter().map(|failure| failure.history.last_failure_ms).min();
    // The agent has no output for a start that was not run. Only the node's report about its files has the cause.
    if latest_failure.history.last_status == ExecStatus::NotRun
        && let Some(error) = spec.and_then(|spec| state.file_error(spec, &resource.into(), &key.node))
    {
        let kind = ProblemKind::InstanceBlocked {
            instance: instance.to_owned(),
            reason: format!("its config files cannot be used on {}: {error}", key.node),
            suggestion: Some(cleanup_command_hint(resource)),
        };
        return Some(Problem { since_ms, ..kind.into() });
    }
    let file_status = spec.and_then(|spec| state.last_file_status(spec, &resource.into(), &key.node));
    // A rollback would bring back the files with which it has failed too.
    let has_tried_previous_files = is_failure_with_both_configs(&latest_failure.history.last_failure);
    let rollback = if has_tried_previous_files { None } else { rollback_for(state, resource) };
    let kind = ProblemKind::InstanceFailed {
        has_previous_config: matches!(file_status, Some(FileStatus::Refused(_))),
        rollback,
        changed_fields: if rollback.is_some() { state.changed_fields(resource) } else { Vec::new() },
        instance: instance.to_owned(),
        origin: spec.and_then(|spec| spec.origin(Kind::Resource, resource.as_str())).cloned(),
        drained_standby: spec.and_then(|spec| drained_standby(spec, state, resource)),
        fix_command: latest_failure.fix_command().map(str::to_owned),
        key: key.clone(),
        failure: summarize_failures(latest_failure, failures),
    };
    Some(Problem { since_ms, ..kind.into() })
}

/// A node that could run a resource if it were not drained.
fn drained_standby(spec: &Spec, state: &State, resource: &ResourceId) -> Option<NodeId> {
    let mut drained_nodes =
        spec.nodes.keys().filter(|node| state.is_online(node) && state.drain_override(node).is_some());
    drained_nodes.find(|node| plan::obstacles_on_node(spec, state, resource, node).len() == 1).cloned()
}

impl RecordedFailure<'_> {
    fn parse(&self) -> Option<FailureText<'_>> {
        FailureText::parse(&self.history.last_failure, &self.key)
    }

    /// The output is not compared, because it often has times and process ids.
    fn is_similar_to(&self, other: &Self) -> bool {
        self.history.last_status == other.history.last_status
            && self.parse().map(|text| text.action) == other.parse().map(|text| text.action)
            && self.fix_command() == other.fix_command()
    }

    fn fix_command(&self) -> Option<&str> {
        ProblemWithFix::parse(&self.history.last_failure).command
    }
}

/// The latest failure, with all nodes on which the same action failed in the same way.
fn summarize_failures(latest_failure: &RecordedFailure<'_>, failures: &[RecordedFailure<'_>]) -> InstanceFailure {
    let Some(FailureText { action, outcome }) = latest_failure.parse() else {
        return InstanceFailure::Other { message: latest_failure.history.last_failure.clone() };
    };
    let similar_failures = failures.iter().filter(|failure| failure.is_similar_to(latest_failure));
    // The command that fixes the cause becomes the next step.
    let outcome = ProblemWithFix::parse(outcome).problem;
    let outcome = with_node_name(&FailureText { action, outcome }.readable_outcome(), &latest_failure.key.node);
    // Several replicas may have failed on one node.
    let nodes: BTreeSet<String> = similar_failures.map(|failure| failure.key.node.to_string()).collect();
    InstanceFailure::Action { action, nodes: nodes.into_iter().collect(), outcome }
}
