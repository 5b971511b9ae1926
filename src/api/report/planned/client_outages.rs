//! Finds the changes that make requests fail although a service only reloads, or is updated in turns.

use super::database_settings::startup_settings;
use crate::types::{OutageView, PlanView};
use hafen_model::{Balancer, Kind, ResourceId, Spec};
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
                changed_balancer(previous, next).or_else(|| changed_tls(deployed, spec, name))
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

fn changed_balancer(previous: &Balancer, next: &Balancer) -> Option<ClientOutage> {
    if previous.port != next.port {
        return Some(lost_port(previous.port));
    }
    if (&previous.backend, previous.backend_port) != (&next.backend, next.backend_port) {
        let (backend, port) = (&next.backend, next.backend_port);
        return Some(ClientOutage::Temporary(format!("has no backend until {backend} listens on port {port}")));
    }
    None
}

fn changed_tls(deployed: &Spec, spec: &Spec, balancer: &ResourceId) -> Option<ClientOutage> {
    let certificate_file = Balancer::certificate_file(balancer.as_str());
    // An exported state does not list the files.
    let has_tls =
        |spec: &Spec| Some(spec.files.of_resource(balancer)?.parts.first()?.files.contains_key(&certificate_file));
    match (has_tls(deployed)?, has_tls(spec)?) {
        (false, true) => Some(ClientOutage::Permanent("refuses clients without TLS".to_owned())),
        (true, false) => Some(ClientOutage::Permanent("refuses clients with TLS".to_owned())),
        _ => None,
    }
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
    if next_ports.is_empty() || spec.balancing.balancers.values().any(|balancer| balancer.backend == *name) {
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
