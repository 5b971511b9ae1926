//! Finds the changes that make requests fail although a service only reloads, or is updated in turns.

use super::database_settings::startup_settings;
use crate::types::{OutageView, PlanView};
use hafen_model::{BackendService, Balancer, Kind, ResourceId, Spec};
use hafen_state::State;
use std::collections::BTreeSet;

enum ClientOutage {
    /// It lasts until the clients are reconfigured.
    Permanent(String),
    Temporary(String),
}

pub(super) fn add_to_plan(spec: &Spec, state: &State, plan: &mut PlanView) {
    let Some(deployed) = state.spec() else { return };
    let acting_resources: BTreeSet<&str> =
        plan.actions.iter().map(|action| crate::report::text::resource_of(&action.object)).collect();
    for name in spec.resources.keys() {
        if !acting_resources.contains(name.as_str()) || !state.has_claims(name) {
            continue;
        }
        let outage = match (deployed.balancing.balancers.get(name), spec.balancing.balancers.get(name)) {
            (Some(previous), Some(next)) => {
                changed_listeners(deployed, spec, name).or_else(|| changed_backends(previous, next))
            }
            _ => changed_address(deployed, spec, name)
                .or_else(|| changed_port(deployed, spec, name))
                .or_else(|| restarted_database(deployed, spec, name)),
        };
        let (returns, reason) = match outage {
            Some(ClientOutage::Permanent(reason)) => (false, reason),
            Some(ClientOutage::Temporary(reason)) => (true, reason),
            None => continue,
        };
        let at = spec.origin(Kind::Resource, name.as_str()).map(ToString::to_string);
        let (object, reason) = (name.to_string(), Some(reason));
        plan.outages.push(OutageView { object, node: None, role: None, lasts: None, returns, reason, at });
    }
}

fn changed_listeners(deployed: &Spec, spec: &Spec, balancer: &ResourceId) -> Option<ClientOutage> {
    let next_ports = spec.balancing.balancers.get(balancer)?.ports();
    for port in deployed.balancing.balancers.get(balancer)?.ports() {
        if !next_ports.contains(&port) {
            return Some(lost_port(port));
        }
        match (has_tls(deployed, balancer, port), has_tls(spec, balancer, port)) {
            (Some(false), Some(true)) => {
                return Some(ClientOutage::Permanent("refuses clients without TLS".to_owned()));
            }
            (Some(true), Some(false)) => return Some(ClientOutage::Permanent("refuses clients with TLS".to_owned())),
            _ => {}
        }
    }
    None
}

/// None if that is unknown, because an exported state does not list the files.
fn has_tls(spec: &Spec, balancer: &ResourceId, port: u16) -> Option<bool> {
    if let Some(routing) = &spec.balancing.balancers.get(balancer)?.routing {
        return Some(!routing.plain_ports.contains(&port));
    }
    let files = &spec.files.of_resource(balancer)?.parts.first()?.files;
    Some(files.contains_key(&Balancer::certificate_file(balancer.as_str())))
}

/// Finds a route that keeps none of its backends.
fn changed_backends(previous: &Balancer, next: &Balancer) -> Option<ClientOutage> {
    let previous_routes = previous.routes();
    for route in next.routes() {
        let Some(previous_route) = previous_routes.iter().find(|other| other.name == route.name) else { continue };
        let keeps_service = route.services.iter().any(|service| {
            previous_route
                .services
                .iter()
                .any(|other| (&other.resource, other.port) == (&service.resource, service.port))
        });
        if let Some(BackendService { resource, port, .. }) = route.services.first()
            && !keeps_service
            && route.external_servers.is_empty()
        {
            return Some(ClientOutage::Temporary(format!("has no backend until {resource} listens on port {port}")));
        }
    }
    None
}

fn changed_address(deployed: &Spec, spec: &Spec, name: &ResourceId) -> Option<ClientOutage> {
    let address = deployed.resources.get(name)?.floating_address()?;
    if spec.resources.values().any(|resource| resource.floating_address() == Some(address)) {
        return None;
    }
    // The address is a parameter, which viewers must not see.
    Some(ClientOutage::Permanent("no longer answers at its previous address".to_owned()))
}

/// hafen does not understand config files. It knows the ports of a service only from its `gate` and its `health`.
fn changed_port(deployed: &Spec, spec: &Spec, name: &ResourceId) -> Option<ClientOutage> {
    let next_ports = known_ports(spec, name);
    if next_ports.is_empty() || spec.balancing.balancers.values().any(|balancer| balancer.has_backend(name)) {
        return None;
    }
    known_ports(deployed, name).difference(&next_ports).next().copied().map(lost_port)
}

fn known_ports(spec: &Spec, name: &ResourceId) -> BTreeSet<u16> {
    match spec.balancing.gates.get(name) {
        Some(gate) => gate.ports.clone(),
        None => BTreeSet::from_iter(spec.files.health_check(name).and_then(|check| check.method.port())),
    }
}

fn restarted_database(deployed: &Spec, spec: &Spec, name: &ResourceId) -> Option<ClientOutage> {
    (startup_settings(deployed, name)? != startup_settings(spec, name)?)
        .then(|| ClientOutage::Temporary("restarts for its new settings, after its replicas".to_owned()))
}

fn lost_port(port: u16) -> ClientOutage {
    ClientOutage::Permanent(format!("refuses clients on port {port}"))
}
