//! Tells an outage, which clients notice, from other problems and from planned interruptions.

use crate::report::text::{join_names_with_verb, resource_of};
use crate::types::{MapRow, MapView, Problem, ProblemKind, ProblemSeverity, StatusView};
use hafen_model::{Reason, ResourceId};
use hafen_state::{BalancerFaults, Event, EventKind, ServiceCondition, State, UnusableCause};
use std::collections::{BTreeMap, BTreeSet};

/// The condition of each deployed resource, with what the status knows about Balancers.
fn conditions<'a>(state: &'a State, problems: &[Problem], now_ms: u64) -> BTreeMap<&'a ResourceId, ServiceCondition> {
    let Some(spec) = state.spec() else { return BTreeMap::new() };
    let mut balancer_faults = BalancerFaults::new();
    for problem in problems {
        let (balancer, cause) = match &problem.kind {
            ProblemKind::AllBackendsDown { balancer, .. } => (balancer, UnusableCause::NoBackend),
            ProblemKind::RouteDown { balancer, .. } => (balancer, UnusableCause::RouteWithoutBackend),
            ProblemKind::CertificateExpired { balancer, .. } => (balancer, UnusableCause::CertificateExpired),
            _ => continue,
        };
        balancer_faults.insert(balancer.clone(), cause);
    }
    state.service_conditions(spec, &balancer_faults, now_ms)
}

/// Raises the severity of the problems that keep clients from using a service.
pub(crate) fn mark_critical_problems(state: &State, problems: &mut [Problem], now_ms: u64) {
    if problems.is_empty() {
        return;
    }
    let conditions = conditions(state, problems, now_ms);
    let is_unavailable = |resource: &str| {
        conditions.get(&ResourceId::new(resource)).is_some_and(|condition| *condition != ServiceCondition::Serving)
    };
    for problem in problems {
        let unusable_resources = resources_made_unusable(&problem.kind);
        let mut resources = resources_kept_from_running(state, problem).into_iter().chain(unusable_resources);
        if problem.kind.explains_lost_quorum() || resources.any(is_unavailable) {
            problem.severity = ProblemSeverity::Critical;
        }
    }
}

/// The resources that run, and that clients may be unable to use because of this problem.
fn resources_made_unusable(problem: &ProblemKind) -> Vec<&str> {
    match problem {
        ProblemKind::ClientLinkDown { unreachable, .. } => unreachable.iter().map(String::as_str).collect(),
        ProblemKind::CheckFailsEverywhere { resource, .. } | ProblemKind::ExternalCheckFails { resource, .. } => {
            vec![resource]
        }
        ProblemKind::WritesBlocked { resource }
        | ProblemKind::PrimaryCannotWrite { resource, .. }
        | ProblemKind::AllBackendsDown { balancer: resource, .. }
        | ProblemKind::RouteDown { balancer: resource, .. }
        | ProblemKind::CertificateExpired { balancer: resource, .. } => vec![resource.as_str()],
        _ => Vec::new(),
    }
}

/// Marks the resources that run, but that clients cannot use.
pub(super) fn mark_unusable_resources(map: &mut MapView, state: &State, status: &StatusView) {
    let conditions = conditions(state, &status.detected_problems, status.now_ms);
    for row in map.rows.iter_mut().filter(|row| row.is_up()) {
        if let Some(ServiceCondition::Unusable(cause)) = conditions.get(&ResourceId::new(row.name.as_str())) {
            row.unusable = true;
            row.note = Some(cause.to_string());
        }
    }
}

/// The services that are down because of a problem. Those in `interrupted`, which also may name resources, count until
/// they are up: the start that ends a failover is no problem, and may take minutes.
pub fn outages(map: &MapView, state: &State, status: &StatusView, interrupted: &BTreeSet<String>) -> BTreeSet<String> {
    let mut affected = BTreeSet::new();
    for problem in &status.detected_problems {
        affected.extend(resources_kept_from_running(state, problem));
    }
    affected.extend(interrupted.iter().map(String::as_str));
    for (name, condition) in conditions(state, &status.detected_problems, status.now_ms) {
        if matches!(condition, ServiceCondition::Unusable(cause) if cause != UnusableCause::ReplicasCatchingUp) {
            affected.insert(name.as_str());
        }
    }
    let names: BTreeSet<&str> = map.rows.iter().map(|row| row.name.as_str()).collect();
    let mut services = BTreeSet::new();
    for row in map.rows.iter().filter(|row| row.is_down() && !is_on_node_in_maintenance(map, row)) {
        let owner = hafen_manifest::service_of_address(&row.name).filter(|owner| names.contains(owner));
        let disk = status.disks.iter().find(|disk| disk.guest == row.name);
        let service = owner.or_else(|| disk?.volume.as_ref()?.service.as_deref()).unwrap_or(&row.name);
        if affected.contains(row.name.as_str()) || affected.contains(service) {
            services.insert(service.to_owned());
        }
    }
    services
}

/// The resource that has failed or lost its node in this event. A status shows that only until its recovery begins.
pub fn interrupted_resource(event: &Event) -> Option<String> {
    let has_lost_node = event.kind == EventKind::Assigned && matches!(event.reason, Some(Reason::NodeLost { .. }));
    if event.kind != EventKind::Failed && !has_lost_node {
        return None;
    }
    Some(event.instance.as_ref()?.resource.to_string())
}

/// An operator may stop a service by hand there.
fn is_on_node_in_maintenance(map: &MapView, row: &MapRow) -> bool {
    let mut nodes = map.nodes.iter().filter(|node| row.marks.is_empty() || row.marks.contains_key(&node.name));
    nodes.all(|node| node.maintenance)
}

/// A sentence such as "db and shop are down". None without services.
pub fn describe_outages(services: impl IntoIterator<Item = impl AsRef<str>>) -> Option<String> {
    join_names_with_verb(services, "is down", "are down")
}

/// Whether a service that the last commit has added only waits, as for a slow probe. No client has lost it.
fn is_slow_first_start(state: &State, problem: &ProblemKind) -> bool {
    let ProblemKind::InstanceWaiting { instance, .. } = problem else { return false };
    state.rollout.excused_until_effective.is_some() && !state.is_in_last_good(&resource_of(instance).into())
}

fn resources_kept_from_running<'a>(state: &State, problem: &'a Problem) -> Vec<&'a str> {
    if is_slow_first_start(state, &problem.kind) {
        return Vec::new();
    }
    let instances = problem.waiting.iter().map(String::as_str).chain(problem.kind.instance());
    let mut resources = Vec::from_iter(instances.map(resource_of));
    resources.extend(problem.kind.resource_without_primary().map(|resource| resource.as_str()));
    resources
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::overview::overview;
    use crate::report::status::tests::{DEFAULT_CONTEXT, StatusContext, status_of};
    use crate::testing::{group_on_n1, state_with_target};
    use hafen_state::Phase;

    #[test]
    fn a_running_service_that_clients_cannot_use_is_down() {
        let state = state_with_target(&group_on_n1());
        let conditions = vec![ProblemKind::RouteDown { balancer: "db".into(), route: None, last_check: String::new() }];
        let view = overview(&state, &status_of(&state, StatusContext { conditions, ..DEFAULT_CONTEXT }), &|_| None);
        assert_eq!((view.verdict.as_str(), view.outages), ("db is down", vec!["db".to_owned()]));
        assert!(view.map.rows[1].is_down() && view.map.rows[1].wrong);

        let mut map = view.map;
        map.nodes[0].maintenance = true;
        assert!(outages(&map, &state, &status_of(&state, DEFAULT_CONTEXT), &BTreeSet::new()).is_empty());
    }

    #[test]
    fn a_start_is_an_outage_only_after_one() {
        let mut state = state_with_target(&group_on_n1());
        let previous_outages = BTreeSet::from(["db".to_owned()]);
        for (phase, is_outage) in [(Phase::Starting, true), (Phase::Running, false)] {
            state.claims.values_mut().for_each(|claim| claim.phase = phase);
            let verdicts = vec![("db", hafen_plan::InstanceVerdict::Act)];
            let status = status_of(&state, StatusContext { verdicts, ..DEFAULT_CONTEXT });
            let view = overview(&state, &status, &|_| None);
            assert_eq!(view.outages, [""; 0]);
            assert_eq!(outages(&view.map, &state, &status, &previous_outages).contains("db"), is_outage);
        }
    }
}
