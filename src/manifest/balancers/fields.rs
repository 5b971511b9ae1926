//! Checks that the ports, routes and backends of one Balancer document fit together.

use super::routes::{FieldPath, RouteSettings};
use crate::check::nodes::check_duration_not_zero;
use crate::document::ManifestDoc;
use crate::findings::{Code, FindingReport};
use crate::names::{NAME_PATTERN, is_valid_name};
use crate::schema::balancer::{BalancerMode, RawBalancer, RawRoute, SessionAffinity};
use std::collections::{BTreeMap, BTreeSet};

struct FieldChecker<'a, 'r> {
    doc: &'a ManifestDoc,
    raw: &'a RawBalancer,
    report: &'a mut FindingReport<'r>,
}

pub(super) fn check(doc: &ManifestDoc, raw: &RawBalancer, report: &mut FindingReport) {
    check_duration_not_zero(doc, &["drain"], raw.drain, report);
    check_duration_not_zero(doc, &["timeout"], raw.timeout, report);
    let mut checker = FieldChecker { doc, raw, report };
    let routes = raw.all_routes();
    checker.check_required_fields(&routes);
    checker.check_ports(&routes);
    for route in &routes {
        checker.check_settings(route);
        checker.check_backends(route);
        if let Some((name, raw_route)) = route.named {
            checker.check_selection(route, name, raw_route);
        }
    }
    checker.check_routes_differ(&routes);
}

impl FieldChecker<'_, '_> {
    fn add(&mut self, code: Code, field: &FieldPath, message: impl Into<String>, help: &str) {
        self.report.add(code, self.doc.file, self.doc.span(&field.keys()), message.into(), Some(help.to_owned()));
    }

    fn check_required_fields(&mut self, routes: &[RouteSettings<'_>]) {
        let raw = self.raw;
        if super::address_names(&self.doc.root).is_empty() {
            let help = "write it as in `address: 192.0.2.80/24`";
            self.add(Code::MissingField, &FieldPath::of("address"), "a Balancer needs an address", help);
        }
        if raw.port.as_slice().is_empty() {
            self.add(
                Code::MissingField,
                &FieldPath::of("port"),
                "a Balancer needs a port",
                "write it as in `port: 80`",
            );
        }
        if raw.tls.is_some() && raw.certificates().is_empty() {
            self.add(Code::MissingField, &FieldPath::of("tls"), "`tls` has no certificate", "add one, or remove `tls`");
        }
        let has_shared_route = routes.iter().any(|route| route.named.is_some() && route.ports.is_empty());
        for route in routes.iter().filter(|route| route.backends.is_empty()) {
            if route.named.is_some() || !has_shared_route {
                let message = format!("`{}` needs `backends`", route.name().unwrap_or(&self.doc.name));
                let help = "write them as in `backends: { resource: apis, port: 8080 }`";
                self.add(Code::MissingField, &route.field.join("backends"), message, help);
            }
        }
    }

    fn check_ports(&mut self, routes: &[RouteSettings<'_>]) {
        let raw = self.raw;
        let mut numbers = BTreeSet::new();
        for port in raw.listening_ports() {
            if !numbers.insert(port.number) {
                let message = format!("`{}` already listens on port {}", self.doc.name, port.number);
                self.add(Code::PortTaken, &port.field, message, "write each port once; a route's `port` is its own");
            } else if port.has_tls && raw.tls.is_none() {
                let help = "add `tls` with a certificate to the Balancer";
                self.add(Code::MissingField, &port.field, format!("port {} has no certificate", port.number), help);
            }
        }
        if raw.redirect_from.is_some() && raw.https_port().is_none() {
            let help = "write `port: 443`, and add `tls`";
            self.add(Code::ContradictingFields, &FieldPath::of("redirectFrom"), "no other port serves HTTPS", help);
        }
        let serves_http = raw.redirect_from.is_some() || routes.iter().any(|route| route.mode == BalancerMode::Http);
        if raw.acme_thumbprint.is_some() && !serves_http {
            let message = "`acmeThumbprint` has no effect with `mode: Tcp`";
            self.add(Code::NoEffect, &FieldPath::of("acmeThumbprint"), message, "add `redirectFrom: 80`");
        }
        if raw.reuse == Some(true) && routes.iter().all(|route| route.mode == BalancerMode::Tcp) {
            self.add(Code::NoEffect, &FieldPath::of("reuse"), "`reuse` has no effect with `mode: Tcp`", "remove it");
        }
    }

    fn check_settings(&mut self, route: &RouteSettings<'_>) {
        let (check, balance) = match route.named {
            Some((_, raw_route)) => (&raw_route.check, raw_route.balance),
            None => (&self.raw.check, self.raw.balance),
        };
        let interval_field = route.field.join("check").join("interval");
        let interval = check.as_ref().and_then(|check| check.interval);
        check_duration_not_zero(self.doc, &interval_field.keys(), interval, self.report);
        if route.mode == BalancerMode::Tcp && route.sticky == SessionAffinity::Cookie {
            let help = "write `sticky: SourceAddress`";
            self.add(Code::ContradictingFields, &route.field.join("sticky"), "`mode: Tcp` has no cookies", help);
        }
        if balance.is_some() && route.sticky == SessionAffinity::SourceAddress {
            let message = "`balance` has no effect with `sticky: SourceAddress`";
            self.add(Code::NoEffect, &route.field.join("balance"), message, "remove it");
        }
    }

    fn check_backends(&mut self, route: &RouteSettings<'_>) {
        let mut seen_backends = BTreeSet::new();
        for (field, backend) in &route.backends {
            let resource = backend.resource.as_ref().map(|name| &name.0);
            let help = "name a Clone in `resource`, or a server outside the cluster in `address`";
            if resource.is_none() && backend.address.is_none() {
                self.add(Code::MissingField, field, "a backend needs `resource` or `address`", help);
            } else if resource.is_some() && backend.address.is_some() {
                self.add(Code::ContradictingFields, field, "a backend has either `resource` or `address`", help);
            } else if !seen_backends.insert((resource, backend.external_address(), backend.port)) {
                self.add(
                    Code::ContradictingFields,
                    field,
                    "this backend is listed twice",
                    "give it a `weight` instead",
                );
            } else if resource.is_none() && backend.node_weights().is_some() {
                let message = "a server outside the cluster has no nodes";
                self.add(Code::ContradictingFields, &field.join("weight"), message, "write one number");
            }
        }
    }

    /// Checks the fields that say which requests a route gets.
    fn check_selection(&mut self, route: &RouteSettings<'_>, name: &str, raw: &RawRoute) {
        if !is_valid_name(name) {
            let (span, help) = (self.doc.key_span(&route.field.keys()), format!("a name must match `{NAME_PATTERN}`"));
            self.report.add(Code::BadName, self.doc.file, span, format!("{name:?} is not a valid name"), Some(help));
        }
        let has_condition = !raw.hosts().is_empty() || !raw.paths().is_empty();
        if raw.port.is_some() && has_condition {
            let message = "a route with a `port` of its own gets all requests to it";
            let help = "remove `port`; a route by `host` or `path` applies to the ports of the Balancer";
            self.add(Code::ContradictingFields, &route.field.join("port"), message, help);
        } else if raw.port.is_none() && !has_condition {
            let help = "for all other requests, use the `backends` of the Balancer";
            self.add(
                Code::MissingField,
                &route.field,
                format!("the route `{name}` needs a `host`, `path` or `port`"),
                help,
            );
        } else if !raw.paths().is_empty() && route.mode == BalancerMode::Tcp {
            let help = "select by `host`, or use `mode: Http`";
            self.add(Code::ContradictingFields, &route.field.join("path"), "`mode: Tcp` has no paths", help);
        }
        for (key, is_written) in [("mode", raw.mode.is_some()), ("tls", raw.tls.is_some())] {
            if is_written && raw.port.is_none() {
                let message = format!("only a route with a `port` of its own can set `{key}`");
                self.add(Code::ContradictingFields, &route.field.join(key), message, "remove it, or add `port`");
            }
        }
    }

    fn check_routes_differ(&mut self, routes: &[RouteSettings<'_>]) {
        let mut names_by_condition = BTreeMap::new();
        for route in routes {
            let Some((name, raw)) = route.named else { continue };
            for condition in super::conditions::of_route(raw) {
                let other_name = *names_by_condition.entry(condition).or_insert(name);
                if other_name != name {
                    let message = format!("the routes `{other_name}` and `{name}` select the same requests");
                    let help = "to share requests, list both services in the `backends` of one route";
                    self.add(Code::ContradictingFields, &route.field, message, help);
                    break;
                }
            }
        }
    }
}
