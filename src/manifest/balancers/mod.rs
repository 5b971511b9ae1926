//! Handles Balancer documents, gates and `update`. `expand` generates the documents that run HAProxy, `gates` adds the
//! gates to backends and addresses, and `check` validates them. This file converts them to the model.

pub mod check;
pub mod expand;
pub mod gates;
mod own_template;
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
use hafen_model::{Balancer, Gate, HealthCheckMethod, NODE_ADDRESS_PLACEHOLDER, ResourceId, Spec, UpdatePolicy};
use std::time::Duration;

impl RawBalancer {
    /// Returns `None` if the document is malformed, so that nothing is generated from a bad value.
    fn parse(root: &YamlNode) -> Option<Self> {
        let raw: Self = parse_spec(root)?;
        let is_valid = is_valid_name(root.name()?)
            && raw.port != 0
            && raw.backends.port != 0
            && raw.check_path().is_none_or(is_url_path)
            && !raw.drain_time().is_zero()
            && !raw.check_interval().is_zero();
        is_valid.then_some(raw)
    }

    fn check_path(&self) -> Option<&str> {
        self.check.as_ref()?.path.as_deref()
    }

    fn backend_address(&self) -> String {
        format!("{NODE_ADDRESS_PLACEHOLDER}:{}", self.backends.port)
    }

    fn check_url(&self) -> Option<String> {
        Some(format!("http://{}{}", self.backend_address(), self.check_path()?))
    }

    fn check_interval(&self) -> Duration {
        duration_or_default(self.check.as_ref().and_then(|check| check.interval), Gate::DEFAULT_INTERVAL)
    }

    fn drain_time(&self) -> Duration {
        duration_or_default(self.drain, Gate::DEFAULT_DRAIN)
    }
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
        let Some(service) = spec.files.services.get(raw.backends.resource.0.as_str()) else { continue };
        let balancer = Balancer {
            addresses: address_names(&doc.root).iter().map(|name| ResourceId::new(name.as_str())).collect(),
            port: raw.port,
            backend: service.resource.clone(),
            backend_port: raw.backends.port,
            check: raw
                .check_url()
                .map_or_else(|| HealthCheckMethod::Tcp(raw.backend_address()), HealthCheckMethod::Http),
            backend_nodes: service.eligible_nodes.clone(),
        };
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

fn resolve_update(raw: RawUpdate, spec: &Spec, clone: &ResourceId) -> UpdatePolicy {
    UpdatePolicy {
        at_once: raw.at_once.unwrap_or(UpdatePolicy::DEFAULT.at_once),
        at_least: raw.at_least.unwrap_or_else(|| default_at_least(spec, clone)),
    }
}

/// A Balancer keeps its last backend while the others are lost, unless it never has a second one.
fn default_at_least(spec: &Spec, clone: &ResourceId) -> u32 {
    let members = spec.primitives_of(clone);
    for Balancer { backend, backend_nodes, .. } in spec.balancing.balancers.values() {
        if members.contains(&backend) && spec.max_instances(backend, backend_nodes.len()) > 1 {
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
