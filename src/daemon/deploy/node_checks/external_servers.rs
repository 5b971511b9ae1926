//! Tries the changed routes of Balancers on their servers outside the cluster, before a push is accepted. No update
//! verifies those servers, so nothing would roll such a commit back.

use super::Findings;
use futures_util::future::join_all;
use hafen_agent::{HealthCheckResult, run_health_check};
use hafen_model::{Balancer, HealthCheck, ResourceId, Route, Spec};
use hafen_state::State;
use std::net::SocketAddr;

pub(super) async fn try_external_servers(spec: &Spec, state: &State) -> Findings {
    let mut trials = Vec::new();
    for (name, balancer) in &spec.balancing.balancers {
        let previous = state.spec().and_then(|deployed_spec| deployed_spec.balancing.balancers.get(name));
        let previous_routes = previous.map(Balancer::routes).unwrap_or_default();
        for route in balancer.routes().into_iter().filter(|route| !route.external_servers.is_empty()) {
            let previous = previous_routes.iter().find(|previous| previous.name == route.name).cloned();
            if previous.as_ref() != Some(&route) {
                trials.push(try_route(name, route, previous));
            }
        }
    }
    let mut findings = Findings::default();
    for trial in join_all(trials).await {
        for message in trial.messages {
            if trial.breaks_route {
                findings.refuse(spec, trial.balancer, message);
            } else {
                findings.warn(spec, trial.balancer, message);
            }
        }
    }
    findings
}

struct RouteTrial<'a> {
    balancer: &'a ResourceId,
    messages: Vec<String>,
    /// The route has a server that works now, and would have none.
    breaks_route: bool,
}

/// This node may not reach the servers at all. So a failure refuses the push only if the previous route passes.
async fn try_route(balancer: &ResourceId, route: Route, previous: Option<Route>) -> RouteTrial<'_> {
    let failures = failing_servers(&route).await;
    let has_no_backend = route.services.is_empty() && failures.len() == route.external_servers.len();
    let breaks_route = match &previous {
        Some(previous) if has_no_backend => failing_servers(previous).await.len() < previous.external_servers.len(),
        _ => false,
    };
    let route = Route::describe(balancer.as_str(), route.name.as_deref());
    let mut messages = Vec::new();
    for (server, reason) in failures {
        messages.push(format!("{server} fails the check of {route} ({reason}); fix `backends` or `check.path`"));
    }
    RouteTrial { balancer, messages, breaks_route }
}

async fn failing_servers(route: &Route) -> Vec<(SocketAddr, String)> {
    let mut checks = Vec::new();
    for &server in &route.external_servers {
        let method = Route::check_method(route.check_path.as_deref(), server.port());
        let method = method.with_node_address(&server.ip().to_string());
        checks.push(async move { (server, run_health_check(&method, HealthCheck::DEFAULT_TIMEOUT).await) });
    }
    let mut failures = Vec::new();
    for (server, result) in join_all(checks).await {
        if let HealthCheckResult::Failed(reason) = result {
            failures.push((server, reason));
        }
    }
    failures
}
