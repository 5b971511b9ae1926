//! Handles Balancer documents, gates and `update`. `expand` generates the documents that run HAProxy, `gates` adds the
//! gates to backends and addresses, and `check` validates them. This file converts them to the model.

pub mod check;
pub mod conditions;
pub mod expand;
mod fields;
pub mod gates;
mod own_template;
mod params;
mod protocols;
mod routes;
#[cfg(test)]
mod tests;

use crate::address::{address_resource_name, written_addresses};
use crate::document::DocumentTree;
use crate::generated::parse_spec;
use crate::names::is_valid_name;
use crate::resolve::duration_or_default;
use crate::schema::formats::is_url_path;
use crate::schema::raw::{RawBalancer, RawGate, RawUpdate};
use crate::yaml::tree::YamlNode;
use hafen_model::{BackendService, Balancer, Gate, ResourceId, Route, Routing, Spec, UpdatePolicy};
use routes::RouteSettings;
use std::time::Duration;

impl RawBalancer {
    /// Returns `None` if the document is malformed, so that nothing is generated from a bad value.
    fn parse(root: &YamlNode) -> Option<Self> {
        let raw: Self = parse_spec(root)?;
        let is_valid = is_valid_name(root.name()?)
            && raw.first_port() != 0
            && !raw.port_numbers().contains(&0)
            && !raw.drain_time().is_zero()
            && raw.all_routes().iter().all(is_valid_route);
        is_valid.then_some(raw)
    }

    fn drain_time(&self) -> Duration {
        duration_or_default(self.drain, Gate::DEFAULT_DRAIN)
    }
}

fn is_valid_route(route: &RouteSettings<'_>) -> bool {
    route.name().is_none_or(is_valid_name)
        && route.backends.iter().all(|(_, backend)| backend.port != 0)
        && route.check_path.is_none_or(is_url_path)
        && !route.check_interval.is_zero()
}

/// The names of the resources for the addresses of a Balancer document.
fn address_names(root: &YamlNode) -> Vec<String> {
    let name = root.name().unwrap_or_default();
    (0..written_addresses(root).len()).map(|index| address_resource_name(name, index)).collect()
}

/// Adds the Balancers, the gates and the update policies to a spec that has its file sets.
pub(super) fn resolve(tree: &DocumentTree, spec: &mut Spec) {
    for (doc, raw) in tree.resources() {
        if let Some(gate) = &raw.gate {
            spec.balancing.gates.insert(ResourceId::new(doc.name.as_str()), resolve_gate(gate));
        }
    }
    for (doc, raw) in tree.balancers() {
        let Some(balancer) = resolve_balancer(&doc.root, raw, spec) else { continue };
        spec.balancing.balancers.insert(ResourceId::new(doc.name.as_str()), balancer);
    }
    for (doc, raw) in tree.clones() {
        if let Some(update) = raw.update {
            let clone = ResourceId::new(doc.name.as_str());
            let policy = resolve_update(update, spec, &clone);
            if let Some(time) = update.min_healthy {
                spec.min_healthy_times.insert(clone.clone(), time.0);
            }
            spec.updates.insert(clone, policy);
        }
    }
}

/// None if a backend does not exist.
fn resolve_balancer(root: &YamlNode, raw: &RawBalancer, spec: &Spec) -> Option<Balancer> {
    let settings = raw.all_routes();
    let mut routes = Vec::new();
    for route in settings.iter().filter(|route| !route.backends.is_empty()) {
        routes.push(resolve_route(route, spec)?);
    }
    let first_service = routes.iter().flat_map(|route| &route.services).next().cloned();
    let BackendService { resource, port, check, nodes } = first_service.unwrap_or_else(|| BackendService {
        resource: ResourceId::new(""),
        port: 0,
        check: settings[0].check_method(0),
        nodes: Vec::new(),
    });
    let plain_ports = raw.listening_ports().iter().filter(|port| !port.has_tls).map(|port| port.number).collect();
    Some(Balancer {
        addresses: address_names(root).iter().map(|name| ResourceId::new(name.as_str())).collect(),
        port: raw.first_port(),
        backend: resource,
        backend_port: port,
        check,
        backend_nodes: nodes,
        routing: (!raw.is_basic()).then(|| Routing { ports: raw.port_numbers(), plain_ports, routes }),
    })
}

fn resolve_route(route: &RouteSettings<'_>, spec: &Spec) -> Option<Route> {
    let mut services = Vec::new();
    for backend in route.services() {
        let service = spec.files.services.get(backend.name)?;
        services.push(BackendService {
            resource: service.resource.clone(),
            port: backend.raw.port,
            check: route.check_method(backend.raw.port),
            nodes: service.eligible_nodes.clone(),
        });
    }
    let external_servers = route.external_servers().map(|(address, _)| address).collect();
    Some(Route {
        name: route.name().map(str::to_owned),
        services,
        external_servers,
        check_path: route.check_path.map(str::to_owned),
    })
}

fn resolve_update(raw: RawUpdate, spec: &Spec, clone: &ResourceId) -> UpdatePolicy {
    UpdatePolicy {
        at_once: raw.at_once.unwrap_or(UpdatePolicy::DEFAULT.at_once),
        at_least: raw.at_least.unwrap_or_else(|| default_at_least(spec, clone)),
    }
}

/// A Balancer keeps its last backend while the others are lost, unless it never has a second one.
fn default_at_least(spec: &Spec, clone: &ResourceId) -> u32 {
    let members = spec.primitives_of(clone);
    for BackendService { resource, nodes, .. } in spec.balancing.balancers.values().flat_map(Balancer::services) {
        if members.contains(&&resource) && spec.max_instances(&resource, nodes.len()) > 1 {
            return 1;
        }
    }
    UpdatePolicy::DEFAULT.at_least
}

fn resolve_gate(raw: &RawGate) -> Gate {
    Gate {
        ports: raw.port.as_slice().iter().copied().collect(),
        drain: duration_or_default(raw.drain, Gate::DEFAULT_DRAIN),
        interval: duration_or_default(raw.interval, Gate::DEFAULT_INTERVAL),
        rise: raw.rise.unwrap_or(Gate::DEFAULT_RISE),
    }
}
