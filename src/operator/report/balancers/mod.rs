//! Describes Balancers from two sources: the log knows what hafen does with each backend, and HAProxy knows whether it
//! gets requests.

mod certificates;
#[cfg(test)]
mod tests;

use crate::types::{BackendHealth, BackendView, BalancerAddressView, BalancerView, ProblemKind};
use certificates::{certificate_problems, certificate_views};
use hafen_model::{
    BackendService, Balancer, NodeId, ProxyReport, ProxyReports, ResourceId, Route, ServerStatistics, Spec,
};
use hafen_state::{Phase, State};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// For this long after an action, a backend that is down is no problem, because HAProxy's report may be older.
const REPORT_DELAY_MS: u64 = 5_000;

/// One server of a route.
struct Backend<'a> {
    view: BackendView,
    /// None for an external server.
    service: Option<&'a BackendService>,
    statistics: Option<&'a ServerStatistics>,
}

pub fn balancer_views(state: &State, reports: &ProxyReports) -> Vec<BalancerView> {
    let Some(spec) = state.spec() else { return Vec::new() };
    spec.balancing
        .balancers
        .iter()
        .map(|(name, balancer)| balancer_view(spec, state, reports, name, balancer))
        .collect()
}

/// The Balancers that a resource, group or clone is a part or a backend of.
pub fn balancer_views_of(state: &State, reports: &ProxyReports, service: &ResourceId) -> Vec<BalancerView> {
    let Some(spec) = state.spec() else { return Vec::new() };
    let members = spec.primitives_of(service);
    let mut views = Vec::new();
    for (name, balancer) in &spec.balancing.balancers {
        if balancer
            .addresses
            .iter()
            .chain([name])
            .chain(balancer.backend_resources())
            .any(|part| members.contains(&part))
        {
            views.push(balancer_view(spec, state, reports, name, balancer));
        }
    }
    views
}

/// The backends that run but get no requests, and the certificates that have expired or expire soon.
pub fn balancer_problems(state: &State, reports: &ProxyReports, now_ms: u64) -> Vec<ProblemKind> {
    let Some(spec) = state.spec() else { return Vec::new() };
    let mut problems = Vec::new();
    for (name, balancer) in &spec.balancing.balancers {
        let report = serving_report(state, reports, name, balancer);
        for route in balancer.routes() {
            // Routes may share a backend.
            for problem in route_problems(state, name, balancer, &route, report, now_ms) {
                if !problems.contains(&problem) {
                    problems.push(problem);
                }
            }
        }
    }
    // An outage comes before a lost spare.
    problems.sort_by_key(|problem| {
        matches!(problem, ProblemKind::BackendDown { .. } | ProblemKind::ExternalServerDown { .. })
    });
    for name in spec.balancing.balancers.keys() {
        problems.extend(certificate_problems(name, reports, now_ms));
    }
    problems
}

fn route_problems(
    state: &State,
    name: &ResourceId,
    balancer: &Balancer,
    route: &Route,
    report: Option<&ProxyReport>,
    now_ms: u64,
) -> Vec<ProblemKind> {
    let backends = route_backends(state, balancer, route, report);
    let is_serving = backends.iter().any(|backend| backend.view.health == BackendHealth::Up);
    let has_one_service = balancer.routing.is_none();
    let mut problems = Vec::new();
    for Backend { view, service, .. } in backends {
        let node = NodeId::new(view.node.as_str());
        if view.health != BackendHealth::Down
            || service.is_some_and(|service| has_just_acted(state, &service.resource, &node, now_ms))
        {
            continue;
        }
        let (balancer, last_check) = (name.clone(), view.last_check.unwrap_or_default());
        match service {
            Some(BackendService { resource, port, .. }) if is_serving => {
                problems.push(ProblemKind::BackendDown {
                    balancer,
                    resource: resource.clone(),
                    node,
                    port: *port,
                    last_check,
                });
            }
            None if is_serving => {
                problems.push(ProblemKind::ExternalServerDown { balancer, server: view.node, last_check })
            }
            Some(BackendService { resource, .. }) if has_one_service => {
                let changed_fields = state.changed_fields_on_trial(resource);
                return vec![ProblemKind::AllBackendsDown {
                    balancer,
                    resource: resource.clone(),
                    last_check,
                    changed_fields,
                }];
            }
            _ => return vec![ProblemKind::RouteDown { balancer, route: route.name.clone(), last_check }],
        }
    }
    problems
}

/// These are only warnings, because a template may check for something that only one server passes.
pub fn template_backend_warnings(state: &State, reports: &ProxyReports) -> Vec<String> {
    let mut warnings = Vec::new();
    for balancer in balancer_views(state, reports) {
        for backend in balancer.template_backends.iter().filter(|backend| backend.health == BackendHealth::Down) {
            let (name, server) = (&balancer.name, backend.label_prefix() + &backend.node);
            warnings.push(format!(
                "the server `{server}` in the template of {name} fails its check; `hafen why {name}` shows how"
            ));
        }
    }
    warnings
}

/// The node whose HAProxy serves the clients of a Balancer's first address that is up.
pub fn serving_node<'a>(state: &'a State, balancer: &'a Balancer) -> Option<&'a NodeId> {
    balancer.addresses.iter().find_map(|address| node_of_address(state, address))
}

fn node_of_address<'a>(state: &'a State, address: &'a ResourceId) -> Option<&'a NodeId> {
    let mut claims = state.claims_of(address);
    claims.find(|(_, claim)| claim.is_running() || claim.phase.is_migration_source()).map(|(key, _)| &key.node)
}

fn serving_report<'a>(
    state: &State,
    reports: &'a ProxyReports,
    name: &ResourceId,
    balancer: &Balancer,
) -> Option<&'a ProxyReport> {
    reports.get(serving_node(state, balancer)?)?.get(name)
}

fn has_just_acted(state: &State, resource: &ResourceId, node: &NodeId, now_ms: u64) -> bool {
    let keys = state.claims_of(resource).map(|(key, _)| key).filter(|key| key.node == *node);
    keys.filter_map(|key| state.history.get(key)).any(|history| now_ms < history.at_ms + REPORT_DELAY_MS)
}

fn balancer_view(
    spec: &Spec,
    state: &State,
    reports: &ProxyReports,
    name: &ResourceId,
    balancer: &Balancer,
) -> BalancerView {
    let mut addresses = Vec::new();
    for resource in &balancer.addresses {
        let Some(address) = spec.resources.get(resource).and_then(|resource| resource.floating_address()) else {
            continue;
        };
        addresses.push(BalancerAddressView {
            address: SocketAddr::new(address, balancer.port).to_string(),
            other_ports: balancer.ports().into_iter().filter(|port| *port != balancer.port).collect(),
            node: node_of_address(state, resource).map(ToString::to_string),
        });
    }
    let report = serving_report(state, reports, name, balancer);
    let routes = balancer.routes();
    let mut backends = Vec::new();
    let mut wanted_backends = 0;
    for route in &routes {
        backends.extend(route_backends(state, balancer, route, report));
        wanted_backends += route.external_servers.len();
        for service in &route.services {
            wanted_backends += spec.max_instances(&service.resource, service.nodes.len());
        }
    }
    BalancerView {
        name: name.to_string(),
        addresses,
        backend_resource: balancer.backend.to_string(),
        wanted_backends,
        template_backends: report.map(|report| template_backends(report, &backends)).unwrap_or_default(),
        backends: backends.into_iter().map(|backend| backend.view).collect(),
        certificates: certificate_views(name, reports),
    }
}

fn route_backends<'a>(
    state: &State,
    balancer: &Balancer,
    route: &'a Route,
    report: Option<&'a ProxyReport>,
) -> Vec<Backend<'a>> {
    let mut backends = Vec::new();
    for (index, service) in route.services.iter().enumerate() {
        for node in &service.nodes {
            let statistics = report.and_then(|report| report.server(route, &Route::server_name(index, node)));
            let why_out = why_instance_is_out(state, &service.resource, node);
            let view = BackendView {
                resource: balancer.routing.as_ref().map(|_| service.resource.to_string()),
                ..backend_view(node.as_str(), route.name.as_deref(), why_out, statistics)
            };
            backends.push(Backend { view, service: Some(service), statistics });
        }
    }
    for address in &route.external_servers {
        let name = Route::external_server_name(*address);
        let statistics = report.and_then(|report| report.server(route, &name));
        let view = BackendView { is_external: true, ..backend_view(&name, route.name.as_deref(), None, statistics) };
        backends.push(Backend { view, service: None, statistics });
    }
    backends
}

/// The servers in the sections that belong to no route. Their section stands for the route.
fn template_backends(report: &ProxyReport, known_backends: &[Backend<'_>]) -> Vec<BackendView> {
    let known_proxies =
        BTreeSet::from_iter(known_backends.iter().filter_map(|backend| Some(&backend.statistics?.proxy)));
    let mut views = Vec::new();
    for (proxy, servers) in report.servers_by_proxy.iter().filter(|(proxy, _)| !known_proxies.contains(proxy)) {
        for (name, statistics) in servers {
            views.push(BackendView { is_external: true, ..backend_view(name, Some(proxy), None, Some(statistics)) });
        }
    }
    views
}

fn backend_view(
    name: &str,
    route: Option<&str>,
    why_out: Option<String>,
    server: Option<&ServerStatistics>,
) -> BackendView {
    let last_check = server.map(describe_last_check).filter(|text| !text.is_empty());
    let (health, reason) = match (why_out, server) {
        (Some(reason), _) => (BackendHealth::Out, Some(reason)),
        (None, None) => (BackendHealth::Unknown, Some("no report from HAProxy".to_owned())),
        (None, Some(server)) if server.is_up => (BackendHealth::Up, None),
        (None, Some(server)) => (BackendHealth::Down, Some(format!("last check: {}", describe_last_check(server)))),
    };
    BackendView {
        node: name.to_owned(),
        is_external: false,
        route: route.map(str::to_owned),
        resource: None,
        health,
        sessions: server.map(|server| server.sessions),
        sessions_per_second: server.map(|server| server.sessions_per_second),
        last_check,
        reason,
    }
}

fn describe_last_check(server: &ServerStatistics) -> String {
    match server.check_status {
        Some(status) => format!("HTTP status {status}"),
        None => server.check_result.clone(),
    }
}

/// Why the log does not count the backend on this node as serving.
fn why_instance_is_out(state: &State, resource: &ResourceId, node: &NodeId) -> Option<String> {
    if !state.is_online(node) {
        return Some(format!("{node} is not online"));
    }
    let Some(claim) = state.claim_on(resource, node) else {
        let mut history =
            state.history.iter().filter(|(key, _)| key.instance.resource == *resource && key.node == *node);
        return Some(if state.drain_override(node).is_some() {
            format!("{node} is drained")
        } else if history.any(|(_, record)| record.start_failed) {
            format!("{resource} has failed there")
        } else {
            format!("{resource} does not run there")
        });
    };
    if claim.failure.is_some() {
        return Some(format!("{resource} has failed there"));
    }
    let activity = match claim.phase {
        Phase::Running | Phase::Promoting | Phase::Demoting => return None,
        Phase::Starting => "starting",
        Phase::Reloading => "reloading",
        Phase::Stopping => "finishing its requests and stopping",
        Phase::MigratingTo | Phase::MigratingFrom | Phase::Migrated => "migrating",
    };
    Some(format!("{resource} is {activity}"))
}
