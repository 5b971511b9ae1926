//! Balancers, and the gates by which a service leaves and enters their rotation.
//!
//! These types are stored as JSON (`state::sections`), so a new field needs a default value.

pub mod routes;

use crate::{BackendService, Digest, HealthCheckMethod, NodeId, ResourceId, Route, Routing};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// Longer names are shortened in the name of a runtime directory, because HAProxy limits a socket's path to 97 bytes.
const MAX_RUNTIME_NAME_LEN: usize = 48;
/// A start waits for at most this many check intervals until the balancers have noticed the instance.
const MAX_ENTRY_INTERVALS: u32 = 10;

/// The Balancers and gates of a commit. Claims do not store them, so a change restarts nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Balancing {
    /// A Balancer has the same name as the resource that runs its HAProxy.
    pub balancers: BTreeMap<ResourceId, Balancer>,
    pub gates: BTreeMap<ResourceId, Gate>,
}

impl Balancing {
    pub fn is_empty(&self) -> bool {
        self.balancers.is_empty() && self.gates.is_empty()
    }

    /// The Balancer whose floating address this resource is.
    pub fn balancer_of_address(&self, resource: &ResourceId) -> Option<&ResourceId> {
        self.balancers.iter().find(|(_, balancer)| balancer.addresses.contains(resource)).map(|(name, _)| name)
    }
}

/// With `routing`, the fields from `port` to `backend_nodes` describe only its first port and service, and `backend` is
/// empty if it has no service. [`Self::ports`] and [`Self::routes`] are right for every Balancer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancer {
    /// The resources of its floating addresses.
    pub addresses: Vec<ResourceId>,
    pub port: u16,
    /// The resource whose instances serve the requests.
    pub backend: ResourceId,
    pub backend_port: u16,
    /// The request with which HAProxy checks a backend.
    pub check: HealthCheckMethod,
    /// The nodes that may run a backend. HAProxy has one server for each, with the name of the node.
    pub backend_nodes: Vec<NodeId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routing: Option<Routing>,
}

impl Balancer {
    pub fn ports(&self) -> BTreeSet<u16> {
        self.routing.as_ref().map_or_else(|| [self.port].into(), |routing| routing.ports.clone())
    }

    /// The routes that have backends.
    pub fn routes(&self) -> Vec<Route> {
        if let Some(routing) = &self.routing {
            return routing.routes.clone();
        }
        let service = BackendService {
            resource: self.backend.clone(),
            port: self.backend_port,
            check: self.check.clone(),
            nodes: self.backend_nodes.clone(),
        };
        vec![Route { name: None, services: vec![service], external_servers: Vec::new(), check_path: None }]
    }

    /// The services of all routes.
    pub fn services(&self) -> Vec<BackendService> {
        self.routes().into_iter().flat_map(|route| route.services).collect()
    }

    /// The resources whose instances serve the requests of any route.
    pub fn backend_resources(&self) -> BTreeSet<&ResourceId> {
        let Some(routing) = &self.routing else { return [&self.backend].into() };
        routing.routes.iter().flat_map(|route| &route.services).map(|service| &service.resource).collect()
    }

    pub fn has_backend(&self, resource: &ResourceId) -> bool {
        self.backend_resources().contains(resource)
    }

    /// The directory below `/run` with the sockets of a Balancer's HAProxy.
    pub fn runtime_directory(name: &str) -> String {
        if name.len() <= MAX_RUNTIME_NAME_LEN {
            return format!("haproxy-{name}");
        }
        format!("haproxy-{:.MAX_RUNTIME_NAME_LEN$}", Digest::of(name.as_bytes()).to_string())
    }

    pub fn unit(name: &str) -> String {
        format!("hafen-balancer-{name}.service")
    }

    pub fn master_socket(name: &str) -> String {
        format!("/run/{}/master.sock", Self::runtime_directory(name))
    }

    pub fn config_directory(name: &str) -> String {
        format!("/etc/haproxy/hafen-{name}")
    }

    pub fn certificate_file(name: &str) -> String {
        Self::nth_certificate_file(name, 0)
    }

    pub fn nth_certificate_file(name: &str, index: usize) -> String {
        format!("{}/{}.pem", Self::config_directory(name), Self::secret_name("certificate", index))
    }

    /// The name of the secret with the `certificate` or `key` of an entry of `tls`.
    pub fn secret_name(field: &str, index: usize) -> String {
        if index == 0 { field.to_owned() } else { format!("{field}{}", index + 1) }
    }

    /// "the certificate of shop", or "certificate 2 of shop".
    pub fn describe_certificate(name: &str, index: usize) -> String {
        if index == 0 { format!("the certificate of {name}") } else { format!("certificate {} of {name}", index + 1) }
    }
}

/// The `gate` of a resource. It keeps new connections away while an instance starts or stops.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gate {
    pub ports: BTreeSet<u16>,
    /// How long open connections may delay a stop.
    pub drain: Duration,
    /// How often a balancer checks the service.
    pub interval: Duration,
    /// After how many passed checks a balancer uses the service again.
    pub rise: u32,
}

impl Gate {
    pub const DEFAULT_DRAIN: Duration = Duration::from_secs(30);
    pub const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);
    pub const DEFAULT_RISE: u32 = 2;

    /// How many checks show that a balancer uses an instance. The last one proves that those before it have ended.
    pub fn checks_until_entry(&self) -> u32 {
        self.rise.saturating_add(1)
    }

    /// The shortest time for which a start continues after it has opened the gate.
    pub fn min_entry_time(&self) -> Duration {
        self.interval.saturating_mul(self.checks_until_entry())
    }

    /// The longest such time.
    pub fn max_entry_time(&self) -> Duration {
        self.interval.saturating_mul(MAX_ENTRY_INTERVALS).max(self.min_entry_time())
    }
}

/// What one action needs to know about the gate of its resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionGate {
    pub gate: Gate,
    /// Whether the action must not wait for connections, because something has failed.
    pub is_urgent: bool,
    /// For a backend: the addresses of each node on which one of its Balancers runs.
    pub balancer_nodes: Vec<Vec<IpAddr>>,
    /// For a floating address: its Balancer, if HAProxy works on this node.
    pub balancer: Option<ResourceId>,
    /// For a floating address that migrates: the addresses of the source node.
    pub source_addresses: Vec<IpAddr>,
    /// For a floating address that migrates: the addresses of the destination node.
    pub destination_addresses: Vec<IpAddr>,
}

/// What one node knows about the HAProxy of a Balancer. It never enters the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyReport {
    /// The first server of each name. None if HAProxy did not answer.
    pub servers: Option<BTreeMap<String, ServerStatistics>>,
    /// All servers that HAProxy checks, by the name of their section and their own.
    pub servers_by_proxy: BTreeMap<String, BTreeMap<String, ServerStatistics>>,
    /// When the first installed certificate expires, in ms since 1970.
    pub certificate_expires_ms: Option<u64>,
    /// The same for the other certificates, by their index in `tls`.
    pub other_certificates_expire_ms: BTreeMap<usize, u64>,
    /// Since when each certificate is valid. Older versions do not say that.
    pub certificates_begin_ms: BTreeMap<usize, u64>,
}

impl ProxyReport {
    /// In a user's template, the section of the default route may have any name.
    pub fn server(&self, route: &Route, name: &str) -> Option<&ServerStatistics> {
        match &route.name {
            None => self.servers.as_ref()?.get(name),
            Some(route) => self.servers_by_proxy.get(&Route::proxy_name(Some(route)))?.get(name),
        }
    }

    /// The figures of the instance on a node, over all routes that use it.
    pub fn instance(&self, routes: &[Route], resource: &ResourceId, node: &NodeId) -> Option<ServerStatistics> {
        let mut total: Option<ServerStatistics> = None;
        for route in routes {
            for (index, _) in route.services.iter().enumerate().filter(|(_, service)| service.resource == *resource) {
                let Some(server) = self.server(route, &Route::server_name(index, node)) else { continue };
                match &mut total {
                    Some(total) => total.add(server),
                    None => total = Some(server.clone()),
                }
            }
        }
        total
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerStatistics {
    /// The name of its section in HAProxy's configuration.
    pub proxy: String,
    pub is_up: bool,
    pub sessions: u64,
    pub sessions_per_second: u64,
    /// HAProxy's description of the last check, such as `Layer4 timeout`. It does not quote the backend.
    pub check_result: String,
    /// The HTTP status of the last check.
    pub check_status: Option<u16>,
    /// Without that, HAProxy counts no responses.
    pub is_http: bool,
    /// The number of HTTP responses since the last reload, including broken ones.
    pub responses: u64,
    /// How many of them were broken, missing, or had a status from 500 to 599.
    pub errors: u64,
}

impl ServerStatistics {
    fn add(&mut self, other: &Self) {
        self.is_up &= other.is_up;
        self.is_http |= other.is_http;
        self.sessions += other.sessions;
        self.sessions_per_second += other.sessions_per_second;
        self.responses += other.responses;
        self.errors += other.errors;
    }
}

/// The reports of the nodes that have answered a moment ago, by node and Balancer.
pub type ProxyReports = BTreeMap<NodeId, BTreeMap<ResourceId, ProxyReport>>;
