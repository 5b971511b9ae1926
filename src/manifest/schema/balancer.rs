//! The fields of Balancer documents, of a Resource's `gate` and of a Clone's `update`, before defaults are applied.

use super::raw::{
    InheritableSettings, RawDuration, RawFailure, RawName, RawOperations, RawSecret, RawSelector, RawServiceAddresses,
    documents, inheritable,
};
use hafen_model::{Influence, MultipleActive, QuorumLoss, Requires, TargetRole};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

inheritable! {
    /// HAProxy with a floating address, in front of the instances of a clone. The settings of resources apply to
    /// HAProxy, except for `migratable` and `stickiness`, which apply to the address.
    struct RawBalancer {
        /// The floating address, such as `192.0.2.80/24`, or a list as in a Resource.
        address: RawServiceAddresses,
        /// The port to which clients connect.
        #[schemars(range(min = 1, max = 65_535))]
        port: u16,
        /// The service that answers the requests.
        backends: RawBackends,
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
        /// The number of client connections above which further clients wait; default 8000.
        #[schemars(range(min = 1, max = 1_000_000))]
        max_connections: Option<u32>,
        /// Serves TLS to clients. The connections to the backends are not encrypted.
        tls: Option<RawTls>,
        /// A template that replaces the generated `haproxy.cfg`, by its path relative to this manifest.
        template: Option<String>,
        /// The only nodes that may run HAProxy: names or `matchLabels`; default all.
        nodes: Option<RawSelector>,
        /// HAProxy and the address fail over without fencing, as in a Resource; default false.
        stateless: Option<bool>,
    }
}

documents! {
    /// The backends of a Balancer.
    struct RawBackends {
        /// The name of a Clone. In a cloned group the last member serves, unless this names another member.
        resource: RawName,
        /// The port on which each instance listens, at the first address of its node.
        #[schemars(range(min = 1, max = 65_535))]
        port: u16,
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

    /// The certificate of a Balancer.
    struct RawTls {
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

#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum RawPorts {
    One(#[schemars(range(min = 1, max = 65_535))] u16),
    List(#[schemars(inner(range(min = 1, max = 65_535)))] Vec<u16>),
}

impl RawPorts {
    pub fn as_slice(&self) -> &[u16] {
        match self {
            Self::One(port) => std::slice::from_ref(port),
            Self::List(ports) => ports,
        }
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
