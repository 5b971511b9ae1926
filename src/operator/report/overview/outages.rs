//! Tells an outage, which clients notice, from other problems and from planned interruptions.

use crate::report::text::{join_names_with_verb, resource_of};
use crate::types::{MapRow, MapView, ProblemKind, StatusView};
use hafen_model::Reason;
use hafen_state::{Event, EventKind};
use std::collections::{BTreeMap, BTreeSet};

/// Marks the resources that run, but that clients cannot use.
pub(super) fn mark_unusable_resources(map: &mut MapView, status: &StatusView) {
    let mut notes: BTreeMap<&str, &str> = BTreeMap::new();
    for problem in &status.detected_problems {
        let (names, note) = match &problem.kind {
            ProblemKind::ClientLinkDown { unreachable, .. } => {
                (unreachable.iter().map(String::as_str).collect(), "cannot be reached")
            }
            ProblemKind::CheckFailsEverywhere { resource } => (vec![resource.as_str()], "fails its health check"),
            ProblemKind::AllBackendsDown { balancer, .. } => (vec![balancer.as_str()], "has no working backend"),
            ProblemKind::RouteDown { balancer, .. } => {
                (vec![balancer.as_str()], "has a route without a working backend")
            }
            ProblemKind::CertificateExpired { balancer, .. } => (vec![balancer.as_str()], "has an expired certificate"),
            ProblemKind::WritesBlocked { resource } => (vec![resource.as_str()], "accepts no writes"),
            _ => continue,
        };
        notes.extend(names.into_iter().map(|name| (name, note)));
    }
    for row in map.rows.iter_mut().filter(|row| row.is_up()) {
        if let Some(&note) = notes.get(row.name.as_str()) {
            row.unusable = true;
            row.note = Some(note.to_owned());
        }
    }
}

/// The services that are down because of a problem. Those in `interrupted`, which also may name resources, count until
/// they are up: the start that ends a failover is no problem, and may take minutes.
pub fn outages(map: &MapView, status: &StatusView, interrupted: &BTreeSet<String>) -> BTreeSet<String> {
    let mut affected = resources_with_problems(status);
    affected.extend(interrupted.iter().map(String::as_str));
    let names: BTreeSet<&str> = map.rows.iter().map(|row| row.name.as_str()).collect();
    let mut services = BTreeSet::new();
    for row in map.rows.iter().filter(|row| row.is_down() && !is_on_node_in_maintenance(map, row)) {
        let owner = hafen_manifest::service_of_address(&row.name).filter(|owner| names.contains(owner));
        let disk = status.disks.iter().find(|disk| disk.guest == row.name);
        let service = owner.or_else(|| disk?.volume.as_ref()?.service.as_deref()).unwrap_or(&row.name);
        if row.unusable || affected.contains(row.name.as_str()) || affected.contains(service) {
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

fn resources_with_problems(status: &StatusView) -> BTreeSet<&str> {
    let mut resources = BTreeSet::new();
    for problem in &status.detected_problems {
        resources.extend(problem.waiting.iter().map(String::as_str).chain(problem.kind.instance()).map(resource_of));
        resources.extend(problem.kind.resource_without_primary().map(|resource| resource.as_str()));
    }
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
        let conditions = vec![ProblemKind::WritesBlocked { resource: "db".into() }];
        let view = overview(&state, &status_of(&state, StatusContext { conditions, ..DEFAULT_CONTEXT }), &|_| None);
        assert_eq!((view.verdict.as_str(), view.outages), ("db is down", vec!["db".to_owned()]));
        assert!(view.map.rows[1].is_down() && view.map.rows[1].wrong);

        let mut map = view.map;
        map.nodes[0].maintenance = true;
        assert!(outages(&map, &status_of(&state, DEFAULT_CONTEXT), &BTreeSet::new()).is_empty());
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
            assert_eq!(outages(&view.map, &status, &previous_outages).contains("db"), is_outage);
        }
    }
}
