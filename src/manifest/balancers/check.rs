//! Checks Balancers, gates and `update`. The generated documents pass all other checks too.

use super::expand::agent;
use super::routes::{FieldPath, ListeningPort, RouteSettings};
use super::{fields, own_template, protocols};
use crate::check::nodes::check_duration_not_zero;
use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use hafen_model::{Balancer, DEFAULT_PORT, Kind, NodeId, ResourceId, Spec, TemplateService};
use std::collections::BTreeMap;

type Services = BTreeMap<ResourceId, TemplateService>;

/// The checks that need only the documents.
pub fn check_documents(tree: &DocumentTree, report: &mut FindingReport) {
    for (doc, raw) in tree.balancers() {
        check_name_is_free(tree, doc, report);
        fields::check(doc, raw, report);
        protocols::check(doc, raw, report);
    }
    for (doc, resource) in tree.resources() {
        let Some(gate) = &resource.gate else { continue };
        check_duration_not_zero(doc, &["gate", "interval"], gate.interval, report);
        if gate.port.as_slice().is_empty() {
            let help = "name the port of the service, as in `port: 8080`".to_owned();
            report.add(Code::MissingField, doc.file, doc.span(&["gate", "port"]), "this gate has no port", Some(help));
        }
    }
}

/// The checks that need to know where services may run.
pub fn check_spec(tree: &DocumentTree, spec: &Spec, report: &mut FindingReport) {
    if spec.updates.is_empty() && spec.balancing.is_empty() {
        return;
    }
    let services = hafen_files::template_nodes_and_services(spec, &BTreeMap::new()).services;
    for (doc, _) in tree.clones() {
        check_at_least(doc, spec, &services, report);
    }
    for (doc, raw) in tree.balancers() {
        let Some(balancer) = spec.balancing.balancers.get(doc.name.as_str()) else { continue };
        for route in raw.all_routes() {
            for service in route.services() {
                check_backend(doc, service.field, service.name, route.backends.len() > 1, spec, report);
            }
            check_external_servers(doc, &route, balancer, spec, report);
        }
        check_addresses_are_free(doc, balancer, spec, report);
        if raw.template.is_some() {
            own_template::check(doc, balancer, spec, report);
        }
    }
    check_ports(tree, spec, &services, report);
}

fn check_name_is_free(tree: &DocumentTree, doc: &ManifestDoc, report: &mut FindingReport) {
    let Some(namesake) = tree.find(Kind::Resource, &doc.name) else { return };
    if namesake.root.str_at(&["spec", "agent"]) != Some(&agent(&doc.name)) {
        let location = report.format_location(namesake.file, namesake.name_span());
        let message = format!("the name `{}` is already used by a {} at {location}", doc.name, namesake.kind);
        let help = "rename one of them: a Balancer runs HAProxy as a resource of its own name".to_owned();
        report.add(Code::DuplicateName, doc.file, doc.name_span(), message, Some(help));
    }
}

fn check_at_least(doc: &ManifestDoc, spec: &Spec, services: &Services, report: &mut FindingReport) {
    let name = doc.name.as_str();
    let (Some(policy), Some(service)) = (spec.updates.get(name), services.get(name)) else { return };
    let max = spec.max_instances(&service.resource, service.eligible_nodes.len());
    let at_least = policy.at_least as usize;
    if at_least == 0 || at_least < max {
        return;
    }
    let (code, message) = if at_least > max {
        (Code::AtLeastAboveMax, format!("`atLeast` is {at_least}, but `{name}` can run at most {max} of its instances"))
    } else {
        (
            Code::UpdateCannotBegin,
            format!("`atLeast: {at_least}` needs all instances of `{name}`, so none could be updated"),
        )
    };
    let help = format!("write `atLeast: {}`, or allow more instances", max.saturating_sub(1));
    report.add(code, doc.file, doc.span(&["update", "atLeast"]), message, Some(help));
}

/// `has_alternative` says whether the route has other backends than the service `name`.
fn check_backend(
    doc: &ManifestDoc,
    field: &FieldPath,
    name: &str,
    has_alternative: bool,
    spec: &Spec,
    report: &mut FindingReport,
) {
    let Some(TemplateService { resource: backend, eligible_nodes, .. }) = spec.files.services.get(name) else { return };
    let span = doc.span(&field.join("resource").keys());
    let Some(resource) = spec.resources.get(backend) else { return };
    if resource.agent.is_guest()
        || resource.agent.is_floating_address()
        || spec.balancing.balancers.contains_key(backend)
    {
        let message = format!("`{backend}` is not a service that listens at the address of its node");
        let help = "name the Clone of the service that answers the requests".to_owned();
        report.add(Code::WrongReferenceKind, doc.file, span, message, Some(help));
        return;
    }
    let max = spec.max_instances(backend, eligible_nodes.len());
    let clone = spec.clone_of(backend);
    if clone.is_some_and(|(_, clone)| clone.promotable.is_some()) {
        let message = format!("the clients of `{}` reach the replicas of `{backend}` as well as its primary", doc.name);
        let help = format!("for writes, give `{backend}` an `address`, which follows the primary");
        report.add(Code::BalancedReplicas, doc.file, span, message, Some(help));
    }
    if clone.is_some_and(|(_, clone)| clone.per_node > 1) {
        let message = format!("several instances of `{backend}` on one node would share its port and its gate");
        report.add(Code::PortTaken, doc.file, span, message, Some("remove `perNode` from its Clone".to_owned()));
        return;
    }
    if has_alternative {
        return;
    }
    if max < 2 {
        let message = format!("`{backend}` has only one instance, so requests fail while it restarts");
        let help = "run it as a Clone on at least two nodes".to_owned();
        report.add(Code::NoSpareBackend, doc.file, span, message, Some(help));
    } else if let Some(policy) = clone.and_then(|(name, _)| spec.updates.get(name))
        && policy.at_once as usize >= max
        && policy.at_least == 0
    {
        let message = format!("`atOnce: {}` restarts all instances of `{backend}` together", policy.at_once);
        let help = "write `atLeast: 1` in the `update` of its Clone".to_owned();
        report.add(Code::NoSpareBackend, doc.file, span, message, Some(help));
    }
}

fn check_external_servers(
    doc: &ManifestDoc,
    route: &RouteSettings<'_>,
    balancer: &Balancer,
    spec: &Spec,
    report: &mut FindingReport,
) {
    for (field, backend) in &route.backends {
        let Some(server) = backend.external_address() else { continue };
        let mut own_addresses =
            balancer.addresses.iter().filter_map(|name| spec.resources.get(name)?.floating_address());
        if own_addresses.any(|address| address == server.ip()) && balancer.ports().contains(&server.port()) {
            let message = format!("`{}` would send requests to itself", doc.name);
            let help = "write the address of the server that answers".to_owned();
            report.add(
                Code::ContradictingFields,
                doc.file,
                doc.span(&field.join("address").keys()),
                message,
                Some(help),
            );
        }
    }
}

/// Two resources with one address would bring it up on two nodes.
fn check_addresses_are_free(doc: &ManifestDoc, balancer: &Balancer, spec: &Spec, report: &mut FindingReport) {
    for name in &balancer.addresses {
        let Some(address) = spec.resources.get(name).and_then(|resource| resource.floating_address()) else { continue };
        let mut others = spec.resources.iter().filter(|(other, _)| *other != name);
        if let Some((other, _)) = others.find(|(_, resource)| resource.floating_address() == Some(address)) {
            let message = format!("the address {address} is also that of `{other}`");
            let help = if spec.balancing.balancer_of_address(other).is_some() {
                "serve both ports from one Balancer, with `port: [80, 443]`, `redirectFrom: 80` or `routes`".to_owned()
            } else {
                "give the Balancer an address of its own".to_owned()
            };
            report.add(Code::DuplicateAddress, doc.file, doc.span(&["address"]), message, Some(help));
        }
    }
}

/// A port on which a resource listens, and the field that says so.
struct PortUse<'a> {
    doc: &'a ManifestDoc,
    field: FieldPath,
    resource: &'a str,
    port: u16,
    /// A service behind a gate takes the port on all addresses of its node, because the gate does.
    is_on_all_addresses: bool,
}

fn check_ports(tree: &DocumentTree, spec: &Spec, services: &Services, report: &mut FindingReport) {
    let uses = port_uses(tree, spec);
    for (index, port_use) in uses.iter().enumerate() {
        let PortUse { doc, field, port, .. } = port_use;
        let message = if *port == DEFAULT_PORT {
            format!("port {port} is taken by hafen")
        } else if let Some((other, node)) =
            uses[..index].iter().find_map(|other| find_conflict(port_use, other, services))
        {
            format!("port {port} is taken by `{other}` on {node}")
        } else {
            continue;
        };
        report.add(Code::PortTaken, doc.file, doc.span(&field.keys()), message, Some("choose another port".to_owned()));
    }
}

fn port_uses<'a>(tree: &'a DocumentTree, spec: &'a Spec) -> Vec<PortUse<'a>> {
    let mut backend_uses = Vec::new();
    let mut balancer_uses = Vec::new();
    for (doc, raw) in tree.balancers().filter(|(doc, _)| spec.balancing.balancers.contains_key(doc.name.as_str())) {
        for route in raw.all_routes() {
            for backend in route.services() {
                let Some(service) = spec.files.services.get(backend.name) else { continue };
                let (field, resource) = (backend.field.join("port"), service.resource.as_str());
                backend_uses.push(PortUse { doc, field, resource, port: backend.raw.port, is_on_all_addresses: true });
            }
        }
        for ListeningPort { field, number: port, .. } in raw.listening_ports() {
            balancer_uses.push(PortUse { doc, field, resource: &doc.name, port, is_on_all_addresses: false });
        }
    }
    for (name, gate) in &spec.balancing.gates {
        let Some(doc) = tree.find(Kind::Resource, name.as_str()) else { continue };
        if spec.resources.get(name).is_none_or(|resource| resource.agent.is_floating_address()) {
            continue;
        }
        for &port in &gate.ports {
            let resource = name.as_str();
            if !backend_uses.iter().any(|listed| listed.resource == resource && listed.port == port) {
                let field = FieldPath::of("gate").join("port");
                backend_uses.push(PortUse { doc, field, resource, port, is_on_all_addresses: true });
            }
        }
    }
    backend_uses.extend(balancer_uses);
    backend_uses
}

/// The other resource, and a node on which both may need the same port.
fn find_conflict<'a>(
    port_use: &PortUse<'_>,
    other: &PortUse<'a>,
    services: &'a Services,
) -> Option<(&'a str, &'a NodeId)> {
    if port_use.port != other.port || port_use.resource == other.resource || !other.is_on_all_addresses {
        return None;
    }
    let other_nodes = &services.get(other.resource)?.eligible_nodes;
    let node = services.get(port_use.resource)?.eligible_nodes.iter().find(|node| other_nodes.contains(node))?;
    Some((other.resource, node))
}
