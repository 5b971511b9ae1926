//! Balancers with their backends, and the progress of rolling updates.

use hafen_model::open_enum::allow_other_values;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A Balancer. The figures of its backends come from the HAProxy that has its address, and are a few seconds old at most.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BalancerView {
    pub name: String,
    pub addresses: Vec<BalancerAddressView>,
    /// The resource whose instances serve the requests; of several, the first. Empty if all backends are external.
    pub backend_resource: String,
    /// How many backends run when nothing is wrong.
    pub wanted_backends: usize,
    /// For each route, one entry for each node that may run a backend, and one for each external server.
    pub backends: Vec<BackendView>,
    /// The servers that only its `template` names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub template_backends: Vec<BackendView>,
    /// The installed certificates. One that differs between the nodes has an entry for each version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<CertificateView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CertificateView {
    /// Its position in `tls`, from 0.
    pub index: usize,
    pub nodes: Vec<String>,
    /// Null if only nodes of an older version have it.
    pub begins_ms: Option<u64>,
    pub expires_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BalancerAddressView {
    /// The address and the port to which clients connect.
    pub address: String,
    /// Its other ports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_ports: Vec<u16>,
    /// The node that has the address. Null if none has.
    pub node: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackendView {
    /// The node, or the name that an external server has in HAProxy.
    pub node: String,
    /// Whether hafen does not run this server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_external: bool,
    /// Absent for the default route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<String>,
    /// Absent for an external server, and for a Balancer with only one port and service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    pub health: BackendHealth,
    /// The requests or connections in progress. Null if HAProxy has not answered.
    pub sessions: Option<u64>,
    pub sessions_per_second: Option<u64>,
    /// The result of HAProxy's last check.
    pub last_check: Option<String>,
    /// Why the backend is not `Up`.
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum BackendHealth {
    /// The backend gets requests.
    Up,
    /// Its instance does not run, or is being started, reloaded or stopped.
    Out,
    /// Its instance runs, but fails the check of HAProxy.
    Down,
    /// Its instance runs, and no HAProxy has said whether it gets requests.
    Unknown,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

impl BackendHealth {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Out => "out",
            Self::Down => "down",
            Self::Unknown | Self::Other => "unknown",
        }
    }
}

impl BackendView {
    /// What precedes `node` in a table, such as "images: cache on ".
    pub fn label_prefix(&self) -> String {
        let route = self.route.as_ref().map(|route| format!("{route}: ")).unwrap_or_default();
        let resource = self.resource.as_ref().map(|resource| format!("{resource} on ")).unwrap_or_default();
        route + &resource
    }
}

impl BalancerView {
    pub fn all_backends(&self) -> impl Iterator<Item = &BackendView> {
        self.backends.iter().chain(&self.template_backends)
    }

    /// One line such as "192.0.2.80:443 on n1, 2 of 3 backends".
    pub fn summary(&self) -> String {
        let mut parts = Vec::new();
        for BalancerAddressView { address, other_ports, node } in &self.addresses {
            let other_ports: String = other_ports.iter().map(|port| format!(",{port}")).collect();
            parts.push(format!("{address}{other_ports} on {}", node.as_deref().unwrap_or("no node")));
        }
        let count = |health: BackendHealth| self.backends.iter().filter(|backend| backend.health == health).count();
        parts.push(match count(BackendHealth::Unknown) {
            0 => format!("{} of {} backends", count(BackendHealth::Up), self.wanted_backends),
            _ => "the health of the backends is unknown".to_owned(),
        });
        parts.join(", ")
    }
}

/// A clone with `update` of which some instances still have their previous parameters or files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpdateView {
    pub clone: String,
    /// The nodes whose instances run the new version.
    pub updated: Vec<String>,
    /// The nodes whose instances are being updated, or are down.
    pub in_progress: Vec<String>,
    /// The nodes whose instances wait, in the order of their turns.
    pub queued: Vec<String>,
    /// The node on which a failure has halted the update.
    pub halted_on: Option<String>,
    /// The failure that has halted the update.
    pub halt_reason: Option<String>,
}

impl UpdateView {
    /// One line such as "1 of 3 updated; now n2; queued n3".
    pub fn summary(&self) -> String {
        let total = self.updated.len() + self.in_progress.len() + self.queued.len();
        let mut text = format!("{} of {total} updated", self.updated.len());
        if let Some(node) = &self.halted_on {
            text += &format!("; halted by a failure on {node}");
        } else if !self.in_progress.is_empty() {
            text += &format!("; now {}", self.in_progress.join(", "));
        }
        if !self.queued.is_empty() {
            text += &format!("; queued {}", self.queued.join(", "));
        }
        text
    }
}
