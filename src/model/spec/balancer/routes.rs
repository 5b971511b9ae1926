//! The routes of a Balancer, and the names that they have in HAProxy.
//!
//! These types are stored as JSON (`state::sections`), so a new field needs a default value.

use crate::{HealthCheckMethod, NODE_ADDRESS_PLACEHOLDER, NodeId, ResourceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// What a Balancer has beyond one port, one service and one certificate. It needs feature level 5.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routing {
    /// All ports to which clients connect.
    pub ports: BTreeSet<u16>,
    /// Those of them that serve no TLS.
    pub plain_ports: BTreeSet<u16>,
    pub routes: Vec<Route>,
}

/// The backends that share one kind of request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// None for the default route, which gets all other requests.
    pub name: Option<String>,
    pub services: Vec<BackendService>,
    /// The backends that hafen does not run.
    pub external_servers: Vec<SocketAddr>,
    /// The path at which HAProxy checks those servers. None if it only connects.
    pub check_path: Option<String>,
}

/// A resource whose instances are backends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendService {
    pub resource: ResourceId,
    pub port: u16,
    /// The request with which HAProxy checks an instance.
    pub check: HealthCheckMethod,
    /// The nodes that may run an instance. HAProxy has one server for each.
    pub nodes: Vec<NodeId>,
}

impl Route {
    /// The request with which HAProxy checks a backend.
    pub fn check_method(path: Option<&str>, port: u16) -> HealthCheckMethod {
        let address = format!("{NODE_ADDRESS_PLACEHOLDER}:{port}");
        match path {
            Some(path) => HealthCheckMethod::Http(format!("http://{address}{path}")),
            None => HealthCheckMethod::Tcp(address),
        }
    }

    /// The name of the route's section `backend`.
    pub fn proxy_name(route: Option<&str>) -> String {
        route.map_or_else(|| "backends".to_owned(), |name| format!("route-{name}"))
    }

    /// What precedes the name of a node in the name of a server. The first service has nothing there, so its sticky
    /// clients stay when a second one is added.
    pub fn server_prefix(service_index: usize) -> String {
        if service_index == 0 { String::new() } else { format!("{}:", service_index + 1) }
    }

    pub fn server_name(service_index: usize, node: &NodeId) -> String {
        format!("{}{node}", Self::server_prefix(service_index))
    }

    /// HAProxy allows no brackets in a name.
    pub fn external_server_name(address: SocketAddr) -> String {
        format!("{}:{}", address.ip(), address.port())
    }

    /// "shop" for the default route, or "the route api of shop".
    pub fn describe(balancer: &str, route: Option<&str>) -> String {
        route.map_or_else(|| balancer.to_owned(), |name| format!("the route {name} of {balancer}"))
    }
}
