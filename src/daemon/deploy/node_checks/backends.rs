//! Tries the new or changed check of a Balancer on the running backends, before a push is accepted.
//!
//! A check applies to all backends at once, so no rolling update limits the harm of a wrong one.

use futures_util::future::join_all;
use hafen_agent::{HealthCheckResult, run_health_check};
use hafen_model::{BackendService, Balancer, HealthCheck, NodeId, ResourceId, Route, Spec};
use hafen_state::State;

#[derive(Debug, thiserror::Error)]
#[error(
    "{position}no running instance of {backend} passes the new check of {route} ({node}: {reason}); \
     fix `check.path` or `backends.port`, or first push a version of {backend} that passes it"
)]
pub(crate) struct FailingBackendCheck {
    position: String,
    route: String,
    backend: ResourceId,
    node: NodeId,
    reason: String,
}

/// Returns a warning for each Balancer whose backends move to another port, which cannot be tried in advance.
pub(crate) async fn try_backend_checks(spec: &Spec, state: &State) -> Result<Vec<String>, Box<FailingBackendCheck>> {
    let mut warnings = Vec::new();
    for (name, balancer) in &spec.balancing.balancers {
        let previous = state.spec().and_then(|deployed_spec| deployed_spec.balancing.balancers.get(name));
        let previous_services = previous.map(Balancer::services).unwrap_or_default();
        for route in balancer.routes() {
            let route_name = Route::describe(name.as_str(), route.name.as_deref());
            for service in route.services {
                if previous_services
                    .iter()
                    .any(|other| other.resource == service.resource && other.check == service.check)
                {
                    continue;
                }
                let Some((node, reason)) = failure_of_all_backends(spec, state, &service).await else { continue };
                let backend = service.resource;
                let has_new_port =
                    !previous_services.iter().any(|other| other.resource == backend && other.port == service.port);
                if has_new_port && has_planned_action(spec, state, &backend) {
                    warnings
                        .push(format!("{route_name} has no backend until an instance of {backend} has been updated"));
                    continue;
                }
                let position = super::position_of(spec, name);
                return Err(Box::new(FailingBackendCheck { position, route: route_name, backend, node, reason }));
            }
        }
    }
    Ok(warnings)
}

/// The failure on the first node, if backends run and the check fails for each of them.
async fn failure_of_all_backends(spec: &Spec, state: &State, service: &BackendService) -> Option<(NodeId, String)> {
    let mut checks = Vec::new();
    for node in service.nodes.iter().filter(|node| state.is_online(node)) {
        if state.claim_on(&service.resource, node).is_some_and(|claim| claim.is_running())
            && let Some(address) = spec.files.nodes.get(node).and_then(|node| node.addresses.first())
        {
            let method = service.check.with_node_address(address);
            checks.push(async move { (node, run_health_check(&method, HealthCheck::DEFAULT_TIMEOUT).await) });
        }
    }
    let mut first_failure = None;
    for (node, result) in join_all(checks).await {
        let HealthCheckResult::Failed(reason) = result else { return None };
        first_failure.get_or_insert((node.clone(), reason));
    }
    first_failure
}

fn has_planned_action(spec: &Spec, state: &State, resource: &ResourceId) -> bool {
    let state = state.before_target(spec);
    let actions = hafen_plan::predict_with_outages(spec, &state).actions;
    actions.iter().filter_map(|action| action.instance.as_ref()).any(|instance| instance.resource == *resource)
}
