//! Warns if a default makes a Balancer speak another protocol than a well-known port stands for.
//!
//! Such a Balancer has healthy backends and fails every client, so nothing after the push would notice it.

use super::routes::{FieldPath, HTTP_PORT, RouteSettings};
use crate::document::ManifestDoc;
use crate::findings::{Code, FindingReport};
use crate::schema::balancer::{BalancerMode, RawBalancer};

/// HTTP within TLS.
const HTTPS_PORTS: [u16; 3] = [443, 6443, 8443];
const OTHER_PROTOCOLS: [(u16, &str); 14] = [
    (22, "SSH"),
    (25, "SMTP"),
    (53, "DNS"),
    (143, "IMAP"),
    (389, "LDAP"),
    (465, "SMTP"),
    (587, "SMTP"),
    (636, "LDAP"),
    (993, "IMAP"),
    (1883, "MQTT"),
    (3306, "MariaDB"),
    (5432, "PostgreSQL"),
    (5672, "AMQP"),
    (6379, "Redis"),
];

struct Contradiction {
    field: FieldPath,
    message: String,
    help: &'static str,
}

pub(super) fn check(doc: &ManifestDoc, raw: &RawBalancer, report: &mut FindingReport) {
    for route in raw.all_routes() {
        let written_mode = match route.named {
            Some((_, named)) if !route.ports.is_empty() => &named.mode,
            Some(_) | None => &raw.mode,
        };
        let mut contradiction = tls_on_http_port(&route);
        if contradiction.is_none() && written_mode.is_none() && route.mode == BalancerMode::Http {
            contradiction = http_from_clients(&route).or_else(|| http_to_backends(&route));
        }
        if let Some(Contradiction { field, message, help }) = contradiction {
            report.add(Code::UnusualProtocol, doc.file, doc.span(&field.keys()), message, Some(help.to_owned()));
        }
    }
}

/// A named route serves TLS there only if it says so.
fn tls_on_http_port(route: &RouteSettings<'_>) -> Option<Contradiction> {
    let port = route.ports.iter().find(|port| port.number == HTTP_PORT && port.has_tls && route.named.is_none())?;
    Some(Contradiction {
        field: port.field.clone(),
        message: "port 80 would serve TLS, but its clients speak plain HTTP".to_owned(),
        help: "write `port: 443` and `redirectFrom: 80`",
    })
}

fn http_from_clients(route: &RouteSettings<'_>) -> Option<Contradiction> {
    for port in &route.ports {
        let (protocol, help) = if HTTPS_PORTS.contains(&port.number) && !port.has_tls {
            ("TLS", "write `mode: Tcp` to pass the connections through, or add `tls`; `mode: Http` keeps plain HTTP")
        } else if let Some(protocol) = other_protocol(port.number) {
            (protocol, "write `mode: Tcp`, or `mode: Http` if they do speak HTTP")
        } else {
            continue;
        };
        let message =
            format!("port {} would expect HTTP requests, but its clients usually speak {protocol}", port.number);
        return Some(Contradiction { field: port.field.clone(), message, help });
    }
    None
}

fn http_to_backends(route: &RouteSettings<'_>) -> Option<Contradiction> {
    let help = if route.ports.is_empty() {
        "name its port for plain HTTP; `mode: Http` beside the Balancer's `port` keeps this"
    } else if route.ports.iter().any(|port| port.has_tls) {
        "name its port for plain HTTP, or replace `tls` with `mode: Tcp` to pass connections through; `mode: Http` keeps this"
    } else {
        "name its port for plain HTTP, or pass connections through with `mode: Tcp`; `mode: Http` keeps this"
    };
    for (field, backend) in &route.backends {
        let protocol = if HTTPS_PORTS.contains(&backend.port) { Some("TLS") } else { other_protocol(backend.port) };
        if let Some(protocol) = protocol {
            return Some(Contradiction {
                field: field.join("port"),
                message: format!(
                    "this backend would get plain HTTP, but port {} usually speaks {protocol}",
                    backend.port
                ),
                help,
            });
        }
    }
    None
}

fn other_protocol(port: u16) -> Option<&'static str> {
    OTHER_PROTOCOLS.into_iter().find(|(number, _)| *number == port).map(|(_, protocol)| protocol)
}
