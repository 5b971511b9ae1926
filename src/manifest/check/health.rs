//! Checks the `health` of resources.

use super::nodes::check_duration_not_zero;
use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::topology::ResourceTopology;
use crate::schema::raw::{RawHealth, RawResource};
use hafen_model::HealthCheckMethod;
use hafen_model::spec::guest::GUEST_AGENT;
use hafen_model::spec::health::EXTERNAL_AGENT;
use std::net::IpAddr;

const FIELDS_OF_MANAGED_SERVICES: [&str; 9] =
    ["params", "secrets", "files", "volumes", "database", "replication", "promoteIf", "gate", "migratable"];

pub fn check(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    for (doc, resource) in tree.resources() {
        if resource.agent == EXTERNAL_AGENT {
            check_external_service(doc, resource, topology, report);
        }
        let Some(health) = &resource.health else { continue };
        check_duration_not_zero(doc, &["health", "interval"], health.interval, report);
        if health.passes_on.is_some() && resource.agent != EXTERNAL_AGENT {
            let message = "`passesOn` is only for a service that hafen neither starts nor stops";
            let help = format!("remove `passesOn`, or write `agent: {EXTERNAL_AGENT}`");
            report.add(Code::ContradictingFields, doc.file, doc.key_span(&["health", "passesOn"]), message, Some(help));
        }
        check_duration_not_zero(doc, &["health", "timeout"], health.timeout, report);
        let Some(method) = check_method(doc, health, report) else { continue };
        check_template_expressions(doc, &method, report);
        if resource.agent == GUEST_AGENT {
            check_guest_does_not_use_loopback(doc, &method, report);
        }
        if topology.enclosing_clone(&doc.name).is_some() {
            check_clone_does_not_use_its_address(doc, resource, &method, report);
        }
    }
}

fn check_external_service(
    doc: &ManifestDoc,
    resource: &RawResource,
    topology: &ResourceTopology,
    report: &mut FindingReport,
) {
    if resource.health.is_none() {
        let message = "an external service needs `health`, which decides on which node it is";
        let help = "write, for example, `health: { command: [systemctl, is-active, haproxy] }`".to_owned();
        report.add(Code::MissingField, doc.file, doc.span(&["agent"]), message, Some(help));
    }
    for field in FIELDS_OF_MANAGED_SERVICES {
        if doc.root.get_path(&["spec", field]).is_some() {
            let message = format!("hafen does not run an external service, so it cannot have `{field}`");
            let help = format!("remove `{field}`, or let hafen run the service with `agent: systemd:UNIT`");
            report.add(Code::ContradictingFields, doc.file, doc.key_span(&[field]), message, Some(help));
        }
    }
    if topology.enclosing_clone(&doc.name).is_some() {
        let message = format!("the external service `{}` cannot be in a Clone", doc.name);
        let help = "take it out of the Clone; all nodes run its check in any case".to_owned();
        report.add(Code::ContradictingFields, doc.file, doc.span(&["agent"]), message, Some(help));
    }
    let method = resource.health.as_ref().and_then(|health| health.methods().pop());
    let host = method.as_ref().and_then(HealthCheckMethod::host).and_then(|host| host.parse::<IpAddr>().ok());
    if let Some(host) = host.filter(|host| resource.ip_addresses().contains(host)) {
        let message = format!("no node could get the address {host}: it comes up only where this check passes");
        let help = "check `127.0.0.1`, so that each node tests itself".to_owned();
        report.add(Code::ContradictingFields, doc.file, doc.span(&["health"]), message, Some(help));
    }
}

/// Returns the method of the health check, if there is exactly one and it is well-formed.
fn check_method(doc: &ManifestDoc, health: &RawHealth, report: &mut FindingReport) -> Option<HealthCheckMethod> {
    let mut methods = health.methods();
    if methods.len() != 1 {
        let code = if methods.is_empty() { Code::MissingField } else { Code::ContradictingFields };
        let message = "`health` needs exactly one of `command`, `http` and `tcp`";
        let help = "write, for example, `health: { tcp: \"127.0.0.1:389\" }`".to_owned();
        report.add(code, doc.file, doc.key_span(&["health"]), message, Some(help));
        return None;
    }
    let method = methods.remove(0).with_node_address("127.0.0.1");
    let (field, message, example) = match &method {
        HealthCheckMethod::Http(_) if method.host().is_none() => {
            ("http", "this is not an HTTP URL without a user name", "http://127.0.0.1:8080/health")
        }
        HealthCheckMethod::Tcp(_) if method.host().is_none() => {
            ("tcp", "this is not a host with a port", "127.0.0.1:389")
        }
        HealthCheckMethod::Command(_) | HealthCheckMethod::Http(_) | HealthCheckMethod::Tcp(_) => return Some(method),
    };
    let help = format!("write it as in `{field}: \"{example}\"`");
    report.add(Code::WrongType, doc.file, doc.span(&["health", field]), message, Some(help));
    None
}

/// The `address` of a clone comes up after the clone has started, and on one node only.
fn check_clone_does_not_use_its_address(
    doc: &ManifestDoc,
    resource: &RawResource,
    method: &HealthCheckMethod,
    report: &mut FindingReport,
) {
    let Some(host) = method.host().and_then(|host| host.parse::<IpAddr>().ok()) else { return };
    if resource.ip_addresses().contains(&host) {
        let message = format!("no instance could start: the address {host} of a clone comes up only after the start");
        let help = "check `127.0.0.1`, so that each instance tests itself".to_owned();
        report.add(Code::ContradictingFields, doc.file, doc.span(&["health"]), message, Some(help));
    }
}

/// Other braces stay allowed, because `docker inspect --format` has them too.
fn check_template_expressions(doc: &ManifestDoc, method: &HealthCheckMethod, report: &mut FindingReport) {
    let is_used = |name: &&str| ["{{", "{{ "].iter().any(|braces| method.mentions(&format!("{braces}{name}")));
    if let Some(name) = ["node", "params", "secrets", "service"].into_iter().find(is_used) {
        let message = format!("`health` is not a template, so this use of `{name}` is not replaced");
        let help = "write the value itself, or call a script from `files`; only `{{ node.address }}` is replaced";
        report.add(Code::UnusableValue, doc.file, doc.span(&["health"]), message, Some(help.to_owned()));
    }
}

fn check_guest_does_not_use_loopback(doc: &ManifestDoc, method: &HealthCheckMethod, report: &mut FindingReport) {
    let Some(host) = method.host() else { return };
    if host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) {
        let message = "this check tests the node, and not its guest";
        report.add(
            Code::UnusableValue,
            doc.file,
            doc.span(&["health"]),
            message,
            Some("use the address of the guest".to_owned()),
        );
    }
}
