//! The `params` from which the templates of a Balancer write HAProxy's configuration.
//!
//! Templates of users read them too, so none may be removed or change its meaning.

use super::conditions;
use super::routes::{ListeningPort, RouteSettings};
use crate::resolve::duration_or_default;
use crate::schema::balancer::{BalancerMode, RawBalancer, SessionAffinity};
use hafen_model::{Balancer, Digest, Gate, Route};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

/// It is not a round number, so that a client that polls every minute does not send just as its connection closes.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(65);
const DEFAULT_MAX_CONNECTIONS: u32 = 8000;

pub(super) fn template_params(name: &str, raw: &RawBalancer, config_options: &[&str]) -> Json {
    let routes = raw.all_routes();
    let default_route = &routes[0];
    let first_service = default_route.services().next();
    let mut sections = Vec::from_iter(routes.iter().map(|route| route_params(name, raw, route, &routes)));
    sections.extend(redirect_params(name, raw));
    let timeout = duration_or_default(raw.timeout, DEFAULT_TIMEOUT);
    json!({
        "port": raw.first_port(),
        "backend": first_service.as_ref().map_or("", |service| service.name),
        "backend_port": first_service.as_ref().map_or(0, |service| service.raw.port),
        "mode": default_route.mode,
        "balance": default_route.balance,
        "sticky": default_route.sticky,
        "reuse": raw.reuse.unwrap_or(false),
        "check_path": default_route.check_path.unwrap_or_default(),
        "interval_ms": haproxy_milliseconds(default_route.check_interval),
        "rise": Gate::DEFAULT_RISE,
        "hard_stop_ms": haproxy_milliseconds(timeout.saturating_add(raw.drain_time())),
        "timeout_ms": haproxy_milliseconds(timeout),
        "max_connections": raw.max_connections.unwrap_or(DEFAULT_MAX_CONNECTIONS),
        "tls_options": tls_options(name, raw, default_route.mode),
        "routes": sections,
        "acme_thumbprint": raw.acme_thumbprint.as_ref().map(|thumbprint| &thumbprint.0),
        "config_options": config_options.join(" "),
        "health_address": health_address(name, raw.first_port()),
        "runtime_directory": Balancer::runtime_directory(name),
        "master_socket": Balancer::master_socket(name),
    })
}

fn route_params(name: &str, raw: &RawBalancer, route: &RouteSettings<'_>, routes: &[RouteSettings<'_>]) -> Json {
    let suffix = route.name().map(|name| format!("-{name}")).unwrap_or_default();
    let ports = if route.ports.is_empty() { &routes[0].ports } else { &route.ports };
    let secure = if ports.iter().all(|port| port.has_tls) { " secure" } else { "" };
    let cookie = format!("hafen-{name}{suffix} insert indirect nocache httponly{secure}");
    let frontend = match route.name() {
        None => shared_frontend_params(name, raw, routes),
        Some(_) if route.ports.is_empty() => Json::Null,
        Some(_) => frontend_params(name, raw, &format!("port{suffix}"), route.mode, ports),
    };
    let mut services = Vec::new();
    for (index, service) in route.services().enumerate() {
        services.push(json!({
            "name": service.name,
            "port": service.raw.port,
            "prefix": Route::server_prefix(index),
            "weight": service.raw.common_weight(),
            "node_weights": service.raw.node_weights().cloned().unwrap_or_default(),
        }));
    }
    let mut servers = Vec::new();
    for (address, backend) in route.external_servers() {
        let name = Route::external_server_name(address);
        // Clients must not learn the addresses of the backends.
        let cookie = format!("{:.16}", Digest::of(name.as_bytes()).to_string());
        let weight = backend.common_weight();
        servers.push(json!({ "name": name, "address": address.ip(), "port": address.port(), "weight": weight, "cookie": cookie }));
    }
    let backend_ports = BTreeSet::from_iter(route.backends.iter().map(|(_, backend)| backend.port));
    json!({
        "mode": route.mode,
        "frontend": frontend,
        "backend": Route::proxy_name(route.name()),
        "unchecked_backend": format!("unchecked{suffix}"),
        "balance": route.balance,
        "sticky": route.sticky,
        "cookie": (route.sticky == SessionAffinity::Cookie).then_some(cookie),
        "check_path": route.check_path,
        "check_port": match Vec::from_iter(backend_ports)[..] {
            [port] => port.to_string(),
            _ => "%[bc_dst_port]".to_owned(),
        },
        "interval_ms": haproxy_milliseconds(route.check_interval),
        "services": services,
        "external_servers": servers,
    })
}

/// The frontend of the default route, which also chooses the routes by host and path.
fn shared_frontend_params(name: &str, raw: &RawBalancer, routes: &[RouteSettings<'_>]) -> Json {
    let mode = routes[0].mode;
    let passes_tls_through = mode == BalancerMode::Tcp && raw.tls.is_none();
    let host_sample = match mode {
        BalancerMode::Http => "req.hdr(host),field(1,:),rtrim(.)",
        BalancerMode::Tcp if passes_tls_through => "req.ssl_sni",
        BalancerMode::Tcp => "ssl_fc_sni",
    };
    let mut conditions = Vec::new();
    for (index, route) in routes.iter().enumerate() {
        let Some((_, raw_route)) = route.named else { continue };
        conditions.extend(conditions::of_route(raw_route).into_iter().map(|condition| (condition, index)));
    }
    conditions.sort();
    let mut frontend = frontend_params(name, raw, "clients", mode, &routes[0].ports);
    frontend["waits_for_tls_hello"] = json!(passes_tls_through && !conditions.is_empty());
    frontend["rules"] = conditions
        .iter()
        .map(|(condition, index)| json!({ "condition": condition.to_haproxy(host_sample), "route": index }))
        .collect();
    frontend
}

fn frontend_params(name: &str, raw: &RawBalancer, frontend: &str, mode: BalancerMode, ports: &[ListeningPort]) -> Json {
    let mut binds = Vec::new();
    for port in ports {
        let options = if port.has_tls { tls_options(name, raw, mode) } else { String::new() };
        binds.push(json!({ "port": port.number, "options": options }));
    }
    let scheme = match ports.iter().filter(|port| port.has_tls).count() {
        0 => "http",
        count if count == ports.len() => "https",
        _ => "%[ssl_fc,iif(https,http)]",
    };
    json!({
        "name": frontend,
        "binds": binds,
        "scheme": scheme,
        "rules": [],
        "waits_for_tls_hello": false,
        "redirect_port": null,
    })
}

/// The redirect is a route without a backend, because its mode may differ from that of the Balancer.
fn redirect_params(name: &str, raw: &RawBalancer) -> Option<Json> {
    let mode = BalancerMode::Http;
    let mut frontend = frontend_params(name, raw, "redirect", mode, &[raw.redirected_port()?]);
    frontend["redirect_port"] = json!(raw.https_port()?);
    Some(
        json!({ "mode": mode, "frontend": frontend, "backend": null, "cookie": null, "services": [], "external_servers": [] }),
    )
}

/// The end of a `bind` line. A line has at most 64 words, so several certificates are listed in a file.
fn tls_options(name: &str, raw: &RawBalancer, mode: BalancerMode) -> String {
    let certificates = match raw.certificates().len() {
        0 => return String::new(),
        1 => format!("crt {}", Balancer::certificate_file(name)),
        _ => format!("crt-list {}", certificate_list_file(name)),
    };
    match mode {
        BalancerMode::Tcp => format!(" ssl {certificates}"),
        BalancerMode::Http => format!(" ssl {certificates} alpn h2,http/1.1"),
    }
}

pub(super) fn certificate_list_file(name: &str) -> String {
    format!("{}/certificates.list", Balancer::config_directory(name))
}

/// HAProxy's timers have 31 bits, which is about 24 days.
fn haproxy_milliseconds(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}

/// Where HAProxy answers hafen's health check. Each Balancer has a loopback address of its own, so that it can use its
/// own port there, and needs no second one.
pub(super) fn health_address(name: &str, port: u16) -> SocketAddr {
    let [first, second, third, ..] = Digest::of(name.as_bytes()).0;
    SocketAddr::new(Ipv4Addr::new(127, first.clamp(1, 254), second, third).into(), port)
}
