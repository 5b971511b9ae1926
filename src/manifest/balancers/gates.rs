//! Adds what a Balancer implies to other documents: the `gate` of its addresses, and the `gate`, `health` and `update`
//! of its backends. A value that is written in such a document stays.

use super::address_names;
use crate::generated::{copy_fields, document_roots_of_kind, set_default, set_field};
use crate::schema::balancer::{RawBalancer, RawPorts};
use crate::schema::structure::to_json;
use crate::yaml::tree::{SourceSpan, YamlDocument, YamlNode};
use hafen_model::{HealthCheckMethod, Kind, UpdatePolicy, duration};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

type Documents = [(usize, YamlDocument)];

struct BalancerDocument {
    root: YamlNode,
    raw: RawBalancer,
}

/// One route of a Balancer sends requests to a resource.
struct BackendUse {
    span: SourceSpan,
    port: u16,
    check: HealthCheckMethod,
    interval: Duration,
    drain: Duration,
}

/// Call it after the addresses have been expanded.
pub fn add(documents: &mut Documents) {
    let mut balancers = Vec::new();
    for (file, root) in document_roots_of_kind(documents, Kind::Balancer) {
        let Some(raw) = RawBalancer::parse(root) else { continue };
        let mut root = root.clone();
        // The generated values go into documents of other files, so their span must name the file.
        root.span = root.name_span().with_default_file(file);
        balancers.push(BalancerDocument { root, raw });
    }
    for balancer in &balancers {
        add_to_addresses(documents, balancer);
    }
    for (backend, uses) in uses_by_backend(documents, &balancers) {
        if let Some(resource) = find_mut(documents, Kind::Resource, &backend) {
            add_backend_gate(resource, &uses);
            add_health(resource, &uses);
        }
        if let Some(clone_name) = enclosing_clone(documents, &backend)
            && let Some(clone) = find_mut(documents, Kind::Clone, &clone_name)
        {
            let update = json!({ "atOnce": UpdatePolicy::DEFAULT.at_once });
            set_default(clone, &["spec"], "update", &update, uses[0].span);
        }
    }
}

fn uses_by_backend(documents: &Documents, balancers: &[BalancerDocument]) -> BTreeMap<String, Vec<BackendUse>> {
    let mut uses: BTreeMap<String, Vec<BackendUse>> = BTreeMap::new();
    for BalancerDocument { root, raw } in balancers {
        for route in raw.all_routes() {
            for service in route.services() {
                uses.entry(serving_resource(documents, service.name).to_owned()).or_default().push(BackendUse {
                    span: root.span,
                    port: service.raw.port,
                    check: route.check_method(service.raw.port),
                    interval: route.check_interval,
                    drain: raw.drain_time(),
                });
            }
        }
    }
    uses
}

fn add_to_addresses(documents: &mut Documents, balancer: &BalancerDocument) {
    let span = balancer.root.span;
    let gate = json!({ "port": balancer.raw.port_numbers(), "drain": duration::format(balancer.raw.drain_time()) });
    for name in address_names(&balancer.root) {
        let Some(address) = find_mut(documents, Kind::Resource, &name) else { continue };
        copy_fields(&balancer.root, &["migratable", "stickiness"], address);
        set_default(address, &["spec"], "migratable", &json!(true), span);
        set_default(address, &["spec"], "gate", &gate, span);
        // Linux would otherwise choose an IPv6 address as the source of connections to the backends, which a move breaks.
        if address.str_at(&["spec", "params", "ip"]).is_some_and(|ip| ip.contains(':')) {
            set_default(address, &["spec", "params"], "preferred_lft", &json!("0"), span);
        }
    }
}

/// Routes that share a backend share its gate, which then suits the slowest of them.
fn add_backend_gate(resource: &mut YamlNode, uses: &[BackendUse]) {
    let span = uses[0].span;
    let drain = uses.iter().map(|backend_use| backend_use.drain).max().unwrap_or_default();
    let interval = uses.iter().map(|backend_use| backend_use.interval).max().unwrap_or_default();
    let mut ports: BTreeSet<u16> = uses.iter().map(|backend_use| backend_use.port).collect();
    if let Some(written_ports) = resource.get_path(&["spec", "gate", "port"]) {
        let Ok(written_ports) = serde_json::from_value::<RawPorts>(to_json(written_ports)) else { return };
        ports.extend(written_ports.as_slice());
    }
    set_default(resource, &["spec"], "gate", &json!({}), span);
    set_field(resource, &["spec", "gate"], "port", &json!(ports), span);
    set_default(resource, &["spec", "gate"], "drain", &json!(duration::format(drain)), span);
    set_default(resource, &["spec", "gate"], "interval", &json!(duration::format(interval)), span);
}

/// The check uses the node's address, as HAProxy does, so that a service that listens elsewhere fails to start.
fn add_health(resource: &mut YamlNode, uses: &[BackendUse]) {
    let http_use = uses.iter().find(|backend_use| matches!(backend_use.check, HealthCheckMethod::Http(_)));
    let BackendUse { check, span, .. } = http_use.unwrap_or(&uses[0]);
    let health = match check {
        HealthCheckMethod::Http(url) => json!({ "http": url }),
        HealthCheckMethod::Tcp(address) => json!({ "tcp": address }),
        HealthCheckMethod::Command(_) => return,
    };
    set_default(resource, &["spec"], "health", &health, *span);
}

/// The resource that serves for a clone or a group. It is the last member, which starts last and stops first.
fn serving_resource<'a>(documents: &'a Documents, name: &'a str) -> &'a str {
    let cloned =
        find(documents, Kind::Clone, name).and_then(|clone| clone.str_at(&["spec", "resource"])).unwrap_or(name);
    find(documents, Kind::Group, cloned).and_then(|group| member_names(group).pop()).unwrap_or(cloned)
}

fn enclosing_clone(documents: &Documents, resource: &str) -> Option<String> {
    let groups = document_roots_of_kind(documents, Kind::Group);
    let group = groups.iter().find(|(_, group)| member_names(group).contains(&resource));
    let cloned = group.and_then(|(_, group)| group.name()).unwrap_or(resource);
    let clones = document_roots_of_kind(documents, Kind::Clone);
    let (_, clone) = clones.iter().find(|(_, clone)| clone.str_at(&["spec", "resource"]) == Some(cloned))?;
    clone.name().map(str::to_owned)
}

fn member_names(group: &YamlNode) -> Vec<&str> {
    group.items_at(&["spec", "members"]).iter().filter_map(YamlNode::as_str).collect()
}

fn position(documents: &Documents, kind: Kind, name: &str) -> Option<usize> {
    documents.iter().position(|(_, document)| document.root.name() == Some(name) && document.root.kind() == Some(kind))
}

fn find<'a>(documents: &'a Documents, kind: Kind, name: &str) -> Option<&'a YamlNode> {
    Some(&documents[position(documents, kind, name)?].1.root)
}

fn find_mut<'a>(documents: &'a mut Documents, kind: Kind, name: &str) -> Option<&'a mut YamlNode> {
    Some(&mut documents[position(documents, kind, name)?].1.root)
}
