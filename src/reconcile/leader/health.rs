//! Whether the cluster is healthy with its target. Trials and the commit statuses for a forge (such as GitHub) use the
//! same rules.
//!
//! The cluster is healthy if the plan would change nothing, and clients can use its services. A problem either counts
//! against the commit, or has a cause outside of it and only keeps it from being confirmed. Some do neither: unmanaged
//! resources, what an operator stopped, lost replicas, and resources that did not work before the commit either.

use crate::context::Context;
use hafen_model::{Dependencies, FileStatus, InstanceId, Reason, ResourceId, Spec};
use hafen_plan::{self as plan, InstanceVerdict};
use hafen_state::{
    BalancerFaults, DownCause, Feature, Override, OverrideKind, OverrideScope, Phase, ServiceCondition, State,
    UnusableCause, UpdateHaltCause,
};
use std::collections::BTreeMap;
use std::sync::OnceLock;

/// The results of the last plan that decide whether the cluster is healthy.
pub(super) struct ClusterHealth<'a> {
    /// The verdicts about instances that do not run as they should.
    pub plan_verdicts: &'a BTreeMap<InstanceId, InstanceVerdict>,
    /// Whether the plan changes nothing about where services run.
    pub is_plan_idle: bool,
    /// Emptied by each new plan. There are many steps for each.
    pub cached_problems: &'a OnceLock<Problems>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Problem {
    /// The commit may be its cause.
    OfCommit(String),
    /// The previous version fails too. They may lack the same thing, or the new version may be what harms it.
    OfBothVersions(String),
    /// Its cause is elsewhere, so the commit cannot be judged yet.
    NotYet,
}

impl Problem {
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::OfCommit(text) | Self::OfBothVersions(text) => Some(text),
            Self::NotYet => None,
        }
    }
}

/// One problem for each resource or file set that has any.
pub(super) type Problems = BTreeMap<ResourceId, Problem>;

impl ClusterHealth<'_> {
    /// The first reason why the cluster is not healthy. Returns `None` if it is healthy.
    pub fn first_problem(&self, cx: &Context) -> Option<Problem> {
        if let Some(halt) = cx.state.halt_caused_by_target() {
            return Some(Problem::OfCommit(halt.to_string()));
        }
        let problems = self.problems(cx);
        for (name, problem) in problems {
            if let Some(text) = problem.text() {
                return Some(Problem::OfCommit(format!("{name}: {text}")));
            }
        }
        if !problems.is_empty() {
            return Some(Problem::NotYet);
        }
        let is_busy = !self.is_plan_idle || has_turn_in_verification(&cx.state);
        is_busy.then(|| Problem::OfCommit("some actions are still pending".to_owned()))
    }

    pub fn problems(&self, cx: &Context) -> &Problems {
        self.cached_problems.get_or_init(|| self.find_problems(cx))
    }

    fn find_problems(&self, cx: &Context) -> Problems {
        let state = &cx.state;
        let Some(spec) = state.spec() else { return Problems::new() };
        let mut problems = self.problems_in_verdicts(cx, spec);
        let mut waiting_resources = resources_awaiting_lost_nodes(spec, state, &problems);
        add_symptoms(state, &mut problems);
        add_file_problems(state, &mut problems);
        for (name, problem) in &mut problems {
            if let Problem::OfCommit(text) = problem
                && state.is_excused_by_previous_version(name)
            {
                *problem = Problem::OfBothVersions(std::mem::take(text));
            }
        }
        // The failed instance has stopped, so it harms nothing.
        for halt in state.updates.values().filter_map(|update| update.halt.as_ref()) {
            if halt.cause == UpdateHaltCause::BothVersionsFail {
                waiting_resources.push(halt.resource.clone());
            }
        }
        // The symptoms stand for what HAProxy says.
        for (name, condition) in state.service_conditions(spec, &BalancerFaults::new(), state.now_ms) {
            match problem_in_condition(spec, state, name, &condition) {
                Some(Problem::NotYet) => waiting_resources.push(name.clone()),
                Some(problem) => add_problem(&mut problems, name, problem),
                None if is_changed_and_stopped(spec, state, name, &condition) => {
                    add_problem(&mut problems, name, Problem::NotYet)
                }
                None => {}
            }
        }
        excuse_with_dependants(spec, &waiting_resources, &mut problems);
        problems
    }

    fn problems_in_verdicts(&self, cx: &Context, spec: &Spec) -> Problems {
        let state = &cx.state;
        let mut problems = Problems::new();
        let operator_stops = plan::operator_stops(spec, state, self.plan_verdicts);
        for (instance, verdict) in self.plan_verdicts.iter().chain(cx.graph.verdicts()) {
            if operator_stops.stop_affecting(instance, verdict).is_none()
                && let Some(text) = problem_in_verdict(state, instance, verdict)
            {
                let is_blocked = matches!(verdict, InstanceVerdict::Blocked(_));
                let is_pending = !is_blocked && is_untried_and_harmless(state, &instance.resource);
                let problem = if is_pending { Problem::NotYet } else { Problem::OfCommit(text) };
                add_problem(&mut problems, &instance.resource, problem);
            }
        }
        problems
    }
}

/// The resources with a problem that have not failed, and whose start waits for a lost node.
fn resources_awaiting_lost_nodes(spec: &Spec, state: &State, problems: &Problems) -> Vec<ResourceId> {
    if problems.is_empty() {
        return Vec::new();
    }
    let names = plan::starts_awaiting_lost_nodes(spec, state).into_keys();
    names.filter(|name| problems.contains_key(name) && state.describe_last_failure(name).is_none()).collect()
}

fn add_symptoms(state: &State, problems: &mut Problems) {
    for symptom in state.symptoms() {
        let text = format!("it {} on {}", symptom.kind, symptom.key.node);
        problems.insert(symptom.key.instance.resource.clone(), Problem::OfCommit(text));
    }
}

fn add_file_problems(state: &State, problems: &mut Problems) {
    for file_set in state.out_of_date_file_sets().iter().filter(|file_set| file_set.is_behind()) {
        let name = ResourceId::from(file_set.file_set.name());
        let has_failure = state.describe_last_failure(&name).is_some();
        if file_set.is_under_way() && !has_failure {
            add_problem(problems, &name, Problem::NotYet);
        } else if file_set.is_under_way() {
            add_problem(problems, &name, Problem::OfCommit(file_set.description()));
        } else if has_failure && matches!(file_set.status, Some(FileStatus::Refused(_))) {
            // The reason for a rollback quotes the failure anyway.
            problems.insert(name, Problem::OfCommit(format!("its config update on {} failed", file_set.node)));
        } else {
            problems.insert(name, Problem::OfCommit(file_set.description()));
        }
    }
}

/// The cause for which these resources wait is elsewhere, and so is that of the problems of what needs them.
fn excuse_with_dependants(spec: &Spec, waiting_resources: &[ResourceId], problems: &mut Problems) {
    if waiting_resources.is_empty() {
        return;
    }
    let mut dependants = Dependencies::of(spec).dependants_of(waiting_resources);
    dependants.retain(|name| problems.contains_key(*name));
    for name in dependants.into_iter().chain(waiting_resources) {
        problems.insert(name.clone(), Problem::NotYet);
    }
}

/// Whether an updated instance has yet to be healthy for `minHealthy`. After the last turn, the plan does not show that.
pub(super) fn has_turn_in_verification(state: &State) -> bool {
    let Some(spec) = state.spec() else { return false };
    state
        .updates
        .iter()
        .any(|(clone, update)| update.halt.is_none() && !state.turns_in_verification(spec, clone).is_empty())
}

/// Describes the problem in the planner's verdict about an instance. Returns `None` if there is none, or if it is one
/// only when clients notice it.
fn problem_in_verdict(state: &State, instance: &InstanceId, verdict: &InstanceVerdict) -> Option<String> {
    match verdict {
        InstanceVerdict::Keep => None,
        InstanceVerdict::Act => Some(describe_pending_action(state, &instance.resource)),
        InstanceVerdict::Wait(reason) | InstanceVerdict::Blocked(reason) => match reason {
            Reason::Unmanaged
            | Reason::NodeLost { .. }
            | Reason::Fencing { .. }
            | Reason::FencingFailed { .. }
            | Reason::NotProvenOff { .. } => None,
            reason => Some(reason.message_for(&instance.resource)),
        },
    }
}

/// Names the operation that holds a resource up. The other instances of a clone may only wait for it.
fn describe_pending_action(state: &State, name: &ResourceId) -> String {
    for (key, claim) in state.claims_of(name) {
        let operation = match claim.phase {
            Phase::Running => continue,
            Phase::Starting => "start",
            Phase::Promoting => "promotion",
            Phase::Demoting => "demotion",
            Phase::Stopping => "stop",
            Phase::Reloading => "reload",
            Phase::MigratingTo | Phase::MigratingFrom | Phase::Migrated => "migration",
        };
        let awaits_check = matches!(claim.phase, Phase::Starting | Phase::Promoting | Phase::Reloading)
            && state.spec().is_some_and(|spec| spec.files.health_check(name).is_some());
        let detail = if awaits_check { " with a passed health check" } else { "" };
        return format!("its {operation} on {} has not ended{detail}", key.node);
    }
    "an action is still pending".to_owned()
}

/// Keeps the first problem of a resource, unless that only waits.
fn add_problem(problems: &mut Problems, name: &ResourceId, problem: Problem) {
    if problems.get(name).is_none_or(|first| *first == Problem::NotYet) {
        problems.insert(name.clone(), problem);
    }
}

/// Whether the new version has yet to begin its start, and a rollback would bring nothing back to clients. That may last,
/// as on a node that cannot run agents.
fn is_untried_and_harmless(state: &State, name: &ResourceId) -> bool {
    let previous_name = state.name_in_last_good(name);
    let is_new = state.last_good.is_some() && previous_name.is_none();
    // A claim keeps the old name of a renamed service.
    let still_runs = state.has_claims(name) || previous_name.is_some_and(|name| state.has_claims(name));
    let is_trying = state.claims_of(name).any(|(_, claim)| matches!(claim.phase, Phase::Starting | Phase::Promoting));
    (is_new || still_runs) && !is_trying && state.describe_last_failure(name).is_none()
}

fn problem_in_condition(
    spec: &Spec,
    state: &State,
    name: &ResourceId,
    condition: &ServiceCondition,
) -> Option<Problem> {
    if *condition == ServiceCondition::Unusable(UnusableCause::CheckFailsEverywhere) {
        return Some(Problem::OfCommit("its health check fails on all nodes".to_owned()));
    }
    // At any feature level, a version that has not run yet is not good.
    if matches!(condition, ServiceCondition::Down(DownCause::NodeLost(_))) && state.would_rollback_restore(name) {
        return Some(Problem::NotYet);
    }
    // Below this level, the log does not know which services clients could not use before the commit.
    if !state.has(Feature::TrialsAskClients) {
        return None;
    }
    let (text, has_other_cause) = match condition {
        // The monitor may need minutes to restart it for that.
        ServiceCondition::Serving if state.is_check_failing_wherever_it_runs(name) => {
            ("it fails its health check".to_owned(), false)
        }
        // A replica without a node has no verdict, so nothing else shows this between two attempts.
        ServiceCondition::Down(DownCause::NotRunning) if spec.clone_of(name).is_some() => {
            return problem_of_failed_clone(spec, state, name);
        }
        // Its node was lost while it failed, started or stopped.
        ServiceCondition::Down(DownCause::NotRunning)
            if state.claims_of(name).any(|(key, _)| state.is_suspect(&key.node)) =>
        {
            return Some(Problem::NotYet);
        }
        // The verdicts say why a resource does not run.
        ServiceCondition::Serving | ServiceCondition::Down(DownCause::TargetRole | DownCause::NotRunning) => {
            return None;
        }
        ServiceCondition::Down(DownCause::NodeLost(_)) => return Some(Problem::NotYet),
        ServiceCondition::Down(DownCause::NoPrimary) if is_primary_unable_to_stop(state, name) => {
            return Some(Problem::NotYet);
        }
        ServiceCondition::Down(DownCause::NoPrimary) => {
            ("it has no primary".to_owned(), has_lost_node_since_commit(spec, state, name))
        }
        ServiceCondition::Unusable(cause @ UnusableCause::LinkDown) => {
            (format!("it {cause}"), !state.may_commit_have_moved(spec, name))
        }
        ServiceCondition::Unusable(cause @ (UnusableCause::WritesBlocked | UnusableCause::ReplicasCatchingUp)) => {
            (format!("it {cause}"), has_lost_node_since_commit(spec, state, name))
        }
        ServiceCondition::Unusable(
            cause @ (UnusableCause::CheckFailsEverywhere
            | UnusableCause::NoBackend
            | UnusableCause::RouteWithoutBackend
            | UnusableCause::CertificateExpired),
        ) => (format!("it {cause}"), false),
    };
    if state.claims_of(name).all(|(key, _)| state.is_unmanaged_on(name, &key.node)) {
        return None;
    }
    Some(if has_other_cause { Problem::NotYet } else { Problem::OfCommit(text) })
}

fn problem_of_failed_clone(spec: &Spec, state: &State, name: &ResourceId) -> Option<Problem> {
    let (_, failure) = state.last_failure(name, None)?;
    if !spec.resources[name].managed || !state.has_failed_since_commit(failure) {
        return None;
    }
    // What an operator has done since may be why it stays down.
    if state.overrides.values().any(|entry| entry.since_ms >= failure.last_failure_ms) {
        return Some(Problem::NotYet);
    }
    Some(Problem::OfCommit("no instance of it runs".to_owned()))
}

/// No other instance can be promoted then, with or without a rollback.
fn is_primary_unable_to_stop(state: &State, name: &ResourceId) -> bool {
    state.claims_of(name).any(|(key, claim)| claim.may_be_promoted() && state.was_agent_not_run(key))
}

/// Whether the commit has changed a service that does not run, for example because an operator has stopped what it needs.
fn is_changed_and_stopped(spec: &Spec, state: &State, name: &ResourceId, condition: &ServiceCondition) -> bool {
    *condition == ServiceCondition::Down(DownCause::NotRunning)
        && state.has(Feature::TrialsAskClients)
        && spec.resources[name].managed
        && state.would_rollback_restore(name)
}

/// Whether a node of this resource has gone away since the commit, or an operator has taken one from it.
fn has_lost_node_since_commit(spec: &Spec, state: &State, name: &ResourceId) -> bool {
    let Some(target) = &state.target else { return false };
    let is_recent_ban = |entry: &Override| match (&entry.kind, &entry.scope) {
        (OverrideKind::Ban { .. }, OverrideScope::Resource(scope)) => {
            entry.since_ms >= target.accepted_ms && spec.primitives_of(scope).contains(&name)
        }
        _ => false,
    };
    for node in spec.nodes_without_ban(name) {
        let away_since_ms = match state.nodes.get(node) {
            Some(record) if !state.is_online(node) => {
                Some(record.suspicion.as_ref().map_or(record.since_ms, |suspicion| suspicion.since_ms))
            }
            Some(_) | None => state.drain_override(node).map(|drain| drain.since_ms),
        };
        if away_since_ms.is_some_and(|since_ms| since_ms >= target.accepted_ms) {
            return true;
        }
    }
    state.overrides.values().any(is_recent_ban)
}
