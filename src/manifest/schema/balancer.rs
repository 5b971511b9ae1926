//! The fields of Balancer documents, of a Resource's `gate` and of a Clone's `update`, before defaults are applied.

use super::raw::{
    InheritableSettings, RawAddress, RawDuration, RawFailure, RawName, RawOperations, RawSecret, RawSelector,
    RawServiceAddresses, documents, inheritable,
};
use super::values::{RawHost, RawRoutePath, RawThumbprint};
use hafen_model::{Influence, MultipleActive, QuorumLoss, Requires, TargetRole};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

inheritable! {
    /// HAProxy with a floating address, in front of the instances of a clone. The settings of resources apply to
    /// HAProxy, except for `migratable` and `stickiness`, which apply to the address.
    struct RawBalancer {
        /// The floating address, such as `192.0.2.80/24`, or a list as in a Resource.
        address: RawServiceAddresses,
        /// The port to which clients connect, or a list of ports. In a list, port 80 serves no TLS.
        port: RawPorts,
        /// A further port, usually 80, that redirects all requests to HTTPS.
        #[schemars(range(min = 1, max = 65_535))]
        redirect_from: Option<u16>,
        /// The service or server that answers the requests that no route selects, or a list of them. Without it, those
        /// requests get the status 404.
        backends: Option<RawBackends>,
        /// Other backends for some hosts, paths or ports, by the name of the route.
        routes: Option<BTreeMap<String, RawRoute>>,
        /// How HAProxy tests a backend. It is also the `health` of a backend that has none.
        check: Option<RawBalancerCheck>,
        /// Whether requests or whole connections are balanced; default Http.
        mode: Option<BalancerMode>,
        /// How a backend is chosen; default LeastConnections.
        balance: Option<BalanceAlgorithm>,
        /// What keeps a client with its backend; default None.
        sticky: Option<SessionAffinity>,
        /// How long open connections may delay a planned stop or move; default 30s.
        drain: Option<RawDuration>,
        /// Whether connections to the backends are kept open between requests; default false. A stop may then take
        /// all of `drain`.
        reuse: Option<bool>,
        /// How long a client or a backend may be silent; default 65s. Tunnels and `Tcp` sessions get at least 1h,
        /// and the headers of a request 30s.
        timeout: Option<RawDuration>,
        /// The number of client connections above which further clients wait; default 8000. The redirect and each
        /// route with a `port` count their own.
        #[schemars(range(min = 1, max = 1_000_000))]
        max_connections: Option<u32>,
        /// The certificate for clients, or a list from which the requested name selects; the first is the default. The
        /// connections to the backends are not encrypted.
        tls: Option<RawTls>,
        /// The thumbprint of an ACME account. HAProxy then answers the HTTP challenges of that account.
        acme_thumbprint: Option<RawThumbprint>,
        /// A template that replaces the generated `haproxy.cfg`, by its path relative to this manifest.
        template: Option<String>,
        /// The only nodes that may run HAProxy: names or `matchLabels`; default all.
        nodes: Option<RawSelector>,
        /// HAProxy and the address fail over without fencing, as in a Resource; default false.
        stateless: Option<bool>,
    }
}

documents! {
    /// A service or a server behind a Balancer.
    struct RawBackend {
        /// The name of a Clone. In a cloned group the last member serves, unless this names another member.
        resource: Option<RawName>,
        /// The IP address of a server that hafen does not run, instead of `resource`.
        address: Option<RawAddress>,
        /// The port on which it listens. An instance does so at the first address of its node.
        #[schemars(range(min = 1, max = 65_535))]
        port: u16,
        /// The share of the requests for each of its servers, from 1 to 256, or such numbers by node; default 1.
        weight: Option<RawBackendWeight>,
    }

    /// The requests that go to other backends. The most specific host wins, and then the longest path.
    struct RawRoute {
        /// A name such as `api.example.org` or `*.example.org`, or a list. With `mode: Tcp`, it is that of TLS.
        host: Option<RawHosts>,
        /// A path such as `/images`, which includes all below it, or a list.
        path: Option<RawRoutePaths>,
        /// A further port that serves only this route, instead of `host` and `path`.
        #[schemars(range(min = 1, max = 65_535))]
        port: Option<u16>,
        /// The mode of that port; default: that of the Balancer.
        mode: Option<BalancerMode>,
        /// Whether that port serves TLS; default true if the Balancer has `tls`, except for port 80 and `mode: Tcp`.
        tls: Option<bool>,
        /// The service or server that answers, or a list of them.
        backends: RawBackends,
        /// As in the Balancer, from which it inherits only `interval`.
        check: Option<RawBalancerCheck>,
        /// How a backend is chosen; default: as in the Balancer.
        balance: Option<BalanceAlgorithm>,
        /// What keeps a client with its backend; default: as in the Balancer.
        sticky: Option<SessionAffinity>,
    }

    /// How a Balancer tests its backends.
    struct RawBalancerCheck {
        /// A path that must answer a GET request with a status from 200 to 399; default: the port must accept a
        /// connection.
        #[schemars(extend("format" = "hafen-url-path"))]
        path: Option<String>,
        /// The time between two checks; default 1s.
        interval: Option<RawDuration>,
    }

    /// A certificate of a Balancer.
    struct RawCertificate {
        /// The certificate and its chain in PEM format, with the private key unless `key` is set.
        certificate: RawSecret,
        /// The private key in PEM format.
        key: Option<RawSecret>,
    }

    /// Keeps new connections away from an instance while it starts, reloads or stops.
    struct RawGate {
        /// The TCP port of the service, or a list of ports.
        port: RawPorts,
        /// How long open connections may delay a stop, in addition to its timeout; default 30s.
        drain: Option<RawDuration>,
        /// How often the balancer checks the service; default 1s.
        interval: Option<RawDuration>,
        /// After how many passed checks the balancer uses the service again; default 2.
        #[schemars(range(min = 1, max = 100))]
        rise: Option<u32>,
    }

    /// How changed parameters and files reach the instances of a clone.
    #[derive(Copy)]
    struct RawUpdate {
        /// How many instances may be down or updating at the same time; default 1.
        #[schemars(range(min = 1, max = 10_000))]
        at_once: Option<u32>,
        /// How many other instances must run for one to be updated or drained; default 0, or 1 behind a Balancer.
        #[schemars(range(max = 10_000))]
        at_least: Option<u32>,
        /// How long an updated instance must stay healthy before the next one follows; default 10s with a health check,
        /// and 0s without.
        min_healthy: Option<RawDuration>,
    }
}

/// Declares the types of fields that take one value or a list.
macro_rules! one_or_list {
    ($($name:ident($item:ty $(, $range:meta)?);)*) => { $(
        #[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
        #[serde(untagged)]
        pub enum $name {
            One($(#[schemars($range)])? $item),
            List($(#[schemars(inner($range))])? Vec<$item>),
        }

        impl $name {
            pub fn as_slice(&self) -> &[$item] {
                match self {
                    Self::One(item) => std::slice::from_ref(item),
                    Self::List(items) => items,
                }
            }
        }
    )* };
}

one_or_list! {
    RawPorts(u16, range(min = 1, max = 65_535));
    RawBackends(RawBackend);
    RawTls(RawCertificate);
    RawHosts(RawHost);
    RawRoutePaths(RawRoutePath);
}

#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum RawBackendWeight {
    Common(ServerWeight),
    ByNode(BTreeMap<String, ServerWeight>),
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ServerWeight(#[schemars(range(min = 1, max = 256))] u16);

impl RawBackend {
    pub fn common_weight(&self) -> Option<ServerWeight> {
        match self.weight.as_ref()? {
            RawBackendWeight::Common(weight) => Some(*weight),
            RawBackendWeight::ByNode(_) => None,
        }
    }

    pub fn node_weights(&self) -> Option<&BTreeMap<String, ServerWeight>> {
        match self.weight.as_ref()? {
            RawBackendWeight::Common(_) => None,
            RawBackendWeight::ByNode(weights) => Some(weights),
        }
    }
}

impl RawRoute {
    pub fn hosts(&self) -> &[RawHost] {
        self.host.as_ref().map_or(&[], RawHosts::as_slice)
    }

    pub fn paths(&self) -> &[RawRoutePath] {
        self.path.as_ref().map_or(&[], RawRoutePaths::as_slice)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum BalancerMode {
    /// Each request goes to a backend of its own.
    #[default]
    Http,
    /// Each connection stays with one backend.
    Tcp,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum BalanceAlgorithm {
    /// The backend with the fewest open connections, so that a slow one gets less.
    #[default]
    LeastConnections,
    /// Each backend in turn.
    RoundRobin,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SessionAffinity {
    /// Nothing.
    #[default]
    None,
    /// A cookie that HAProxy adds.
    Cookie,
    /// A hash of the client's address, which replaces `balance`.
    SourceAddress,
}
