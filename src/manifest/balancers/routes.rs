//! A Balancer document as a list of routes, with the defaults applied. Its own `backends` are the default route.

use crate::resolve::duration_or_default;
use crate::schema::balancer::{
    BalanceAlgorithm, BalancerMode, RawBackend, RawBackends, RawBalancer, RawBalancerCheck, RawCertificate, RawPorts,
    RawRoute, SessionAffinity,
};
use hafen_model::{Gate, HealthCheckMethod, Route};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

pub(super) const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// The keys and indexes that lead from `spec` to a value.
#[derive(Debug, Clone, Default)]
pub(crate) struct FieldPath(Vec<String>);

impl FieldPath {
    pub fn of(key: &str) -> Self {
        Self::default().join(key)
    }

    pub fn join(&self, key: &str) -> Self {
        Self([self.0.as_slice(), &[key.to_owned()]].concat())
    }

    /// The path of an item of a field that takes one value or a list.
    pub fn item(&self, is_list: bool, index: usize) -> Self {
        if is_list { self.join(&index.to_string()) } else { self.clone() }
    }

    pub fn keys(&self) -> Vec<&str> {
        self.0.iter().map(String::as_str).collect()
    }
}

pub(crate) struct RouteSettings<'a> {
    /// None for the default route.
    pub named: Option<(&'a str, &'a RawRoute)>,
    pub field: FieldPath,
    pub backends: Vec<(FieldPath, &'a RawBackend)>,
    /// The ports that only this route has. A route by host or path uses those of the default route.
    pub ports: Vec<ListeningPort>,
    pub mode: BalancerMode,
    pub balance: BalanceAlgorithm,
    pub sticky: SessionAffinity,
    pub check_path: Option<&'a str>,
    pub check_interval: Duration,
}

#[derive(Debug, Clone)]
pub(crate) struct ListeningPort {
    pub field: FieldPath,
    pub number: u16,
    pub has_tls: bool,
}

/// A backend that names a service of the cluster.
pub(crate) struct ServiceBackend<'a> {
    pub field: &'a FieldPath,
    pub name: &'a str,
    pub raw: &'a RawBackend,
}

impl RouteSettings<'_> {
    pub fn name(&self) -> Option<&str> {
        self.named.map(|(name, _)| name)
    }

    pub fn services(&self) -> impl Iterator<Item = ServiceBackend<'_>> {
        self.backends
            .iter()
            .filter_map(|(field, raw)| Some(ServiceBackend { field, name: &raw.resource.as_ref()?.0, raw }))
    }

    pub fn external_servers(&self) -> impl Iterator<Item = (SocketAddr, &RawBackend)> {
        self.backends.iter().filter_map(|(_, raw)| Some((raw.external_address()?, *raw)))
    }

    pub fn check_method(&self, port: u16) -> HealthCheckMethod {
        Route::check_method(self.check_path, port)
    }
}

impl RawBackend {
    pub(super) fn external_address(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.address.as_ref()?.0, self.port))
    }
}

impl RawBalancer {
    /// The default route comes first, even if it has no backends.
    pub(crate) fn all_routes(&self) -> Vec<RouteSettings<'_>> {
        let mut routes = vec![self.default_route()];
        for (name, route) in self.routes.iter().flatten() {
            routes.push(self.named_route(name, route));
        }
        routes
    }

    fn default_route(&self) -> RouteSettings<'_> {
        let numbers = self.port.as_slice();
        let mut ports = Vec::new();
        for (index, &number) in numbers.iter().enumerate() {
            let has_tls = self.tls.is_some() && (number != HTTP_PORT || numbers.len() == 1);
            if self.redirect_from != Some(number) {
                ports.push(ListeningPort {
                    field: FieldPath::of("port").item(matches!(self.port, RawPorts::List(_)), index),
                    number,
                    has_tls,
                });
            }
        }
        RouteSettings {
            named: None,
            field: FieldPath::default(),
            backends: backends_with_fields(&FieldPath::default(), self.backends.as_ref()),
            ports,
            mode: self.mode.unwrap_or_default(),
            balance: self.balance.unwrap_or_default(),
            sticky: self.sticky.unwrap_or_default(),
            check_path: check_path(self.check.as_ref()),
            check_interval: self.check_interval(self.check.as_ref()),
        }
    }

    /// A route does not inherit `check.path`, which belongs to another service.
    fn named_route<'a>(&'a self, name: &'a str, route: &'a RawRoute) -> RouteSettings<'a> {
        let field = FieldPath::of("routes").join(name);
        let mode = route.mode.or(self.mode).unwrap_or_default();
        let inherited_sticky =
            self.sticky.filter(|sticky| mode == BalancerMode::Http || *sticky != SessionAffinity::Cookie);
        let port = route.port.map(|number| {
            let has_tls = route.tls.unwrap_or(self.tls.is_some() && mode == BalancerMode::Http && number != HTTP_PORT);
            ListeningPort { field: field.join("port"), number, has_tls }
        });
        RouteSettings {
            named: Some((name, route)),
            backends: backends_with_fields(&field, Some(&route.backends)),
            field,
            ports: Vec::from_iter(port),
            mode,
            balance: route.balance.or(self.balance).unwrap_or_default(),
            sticky: route.sticky.or(inherited_sticky).unwrap_or_default(),
            check_path: check_path(route.check.as_ref()),
            check_interval: self.check_interval(route.check.as_ref()),
        }
    }

    fn check_interval(&self, check: Option<&RawBalancerCheck>) -> Duration {
        let interval = [check, self.check.as_ref()].into_iter().find_map(|check| check?.interval);
        duration_or_default(interval, Gate::DEFAULT_INTERVAL)
    }

    pub(super) fn first_port(&self) -> u16 {
        self.port.as_slice().first().copied().unwrap_or_default()
    }

    pub(super) fn redirected_port(&self) -> Option<ListeningPort> {
        Some(ListeningPort { field: FieldPath::of("redirectFrom"), number: self.redirect_from?, has_tls: false })
    }

    /// The port to which `redirectFrom` sends clients. With `mode: Tcp`, the backends may serve the TLS.
    pub(super) fn https_port(&self) -> Option<u16> {
        let route = self.default_route();
        let ports = route.ports.iter().filter(|port| port.has_tls || route.mode == BalancerMode::Tcp);
        ports.map(|port| port.number).min_by_key(|number| *number != HTTPS_PORT)
    }

    pub(super) fn listening_ports(&self) -> Vec<ListeningPort> {
        self.all_routes().into_iter().flat_map(|route| route.ports).chain(self.redirected_port()).collect()
    }

    pub(super) fn port_numbers(&self) -> BTreeSet<u16> {
        self.listening_ports().iter().map(|port| port.number).collect()
    }

    pub(super) fn certificates(&self) -> &[RawCertificate] {
        self.tls.as_ref().map_or(&[], |tls| tls.as_slice())
    }

    /// Whether it has only what feature level 4 knows: one port, one service and one certificate.
    pub(super) fn is_basic(&self) -> bool {
        let backends = self.backends.as_ref().map(RawBackends::as_slice);
        matches!(backends, Some([RawBackend { address: None, weight: None, .. }]))
            && self.routes.iter().flatten().next().is_none()
            && self.listening_ports().len() == 1
            && self.certificates().len() <= 1
            && self.acme_thumbprint.is_none()
    }
}

fn check_path(check: Option<&RawBalancerCheck>) -> Option<&str> {
    check?.path.as_deref()
}

fn backends_with_fields<'a>(route: &FieldPath, backends: Option<&'a RawBackends>) -> Vec<(FieldPath, &'a RawBackend)> {
    let Some(backends) = backends else { return Vec::new() };
    let field = route.join("backends");
    let is_list = matches!(backends, RawBackends::List(_));
    backends.as_slice().iter().enumerate().map(|(index, raw)| (field.item(is_list, index), raw)).collect()
}
