//! What a node sees without an operation having failed: interfaces without a link, and health checks that do not pass.
//! Whether that calls for an action depends on what the other nodes see.

use crate::apply::ApplyContext;
use crate::{EventKind, Feature, Refusal, State};
use hafen_model::{Incarnation, LogIndex, NodeId, Resource, ResourceId, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeObservations {
    pub link_faults: BTreeMap<ClientLink, LinkFault>,
    /// The resources whose last health check on this node has failed.
    pub failing_checks: BTreeSet<ResourceId>,
    /// The instances under verification that this node finds unhealthy. They may be on other nodes.
    #[serde(default)]
    pub symptoms: BTreeSet<crate::Symptom>,
    /// The databases whose file system on this node is full.
    #[serde(default)]
    pub full_disks: BTreeSet<ResourceId>,
    /// The primaries on this node whose `sync` keeps failing.
    #[serde(default)]
    pub failing_syncs: BTreeSet<ResourceId>,
    /// The resources whose agents have made a call of Pacemaker's tools that hafen refuses, each with the reason.
    #[serde(default)]
    pub refused_calls: BTreeMap<ResourceId, String>,
}

/// A part of the way from the clients to a node. It is stored as text, because JSON has no other keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum ClientLink {
    Interface(String),
    Router(IpAddr),
}

impl ClientLink {
    pub fn describe_loss(&self, node: &NodeId) -> String {
        match self {
            Self::Interface(interface) => format!("{node} has no link on {interface}"),
            Self::Router(address) => format!("{node} gets no answer from the router {address}"),
        }
    }
}

impl From<String> for ClientLink {
    fn from(text: String) -> Self {
        text.parse().map_or(Self::Interface(text), Self::Router)
    }
}

impl From<ClientLink> for String {
    fn from(link: ClientLink) -> Self {
        match link {
            ClientLink::Interface(name) => name,
            ClientLink::Router(address) => address.to_string(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkFault {
    pub kind: LinkFaultKind,
    /// The addresses and guests that clients reach through the link, or would reach if they ran on this node.
    pub resources: BTreeSet<ResourceId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LinkFaultKind {
    /// The link was lost a moment ago, or is back only for a short time. No resource moves to the node.
    Unstable,
    /// The resources also leave the node.
    Down,
}

impl LinkFault {
    /// The backends that their Balancers would reach on this node through the same interface. HAProxy connects to a
    /// node's first address, and needs no router for one in its own subnet.
    pub fn backends<'a>(&self, spec: &'a Spec, node: &NodeId, link: &ClientLink) -> BTreeSet<&'a ResourceId> {
        let mut backends = BTreeSet::new();
        let Some(node_address) = spec.nodes.get(node).and_then(|node| node.addresses.first()) else { return backends };
        if matches!(link, ClientLink::Router(_)) {
            return backends;
        }
        for resource in &self.resources {
            if let Some(balancer) = spec.balancing.balancer_of_address(resource)
                && let Some(subnet) = spec.resources.get(resource).and_then(Resource::floating_subnet)
                && subnet.contains(node_address)
            {
                backends.extend(spec.balancing.balancers[balancer].backend_resources());
            }
        }
        backends
    }
}

impl NodeObservations {
    /// The links that are down, with their resources.
    pub fn down_links(&self) -> impl Iterator<Item = (&ClientLink, &BTreeSet<ResourceId>)> {
        let faults = self.link_faults.iter().filter(|(_, fault)| fault.kind == LinkFaultKind::Down);
        faults.map(|(link, fault)| (link, &fault.resources))
    }
}

impl State {
    pub(crate) fn apply_observations(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        node: &NodeId,
        incarnation: &Incarnation,
        observations: &NodeObservations,
    ) -> Result<(), Refusal> {
        self.check_current_daemon_run(node, incarnation)?;
        let previous = self.observations.remove(node).unwrap_or_default();
        for (link, _) in observations.down_links() {
            if previous.down_links().all(|(other, _)| other != link) {
                ctx.emit_event(EventKind::Failed, Some(node), None, link.describe_loss(node));
                self.await_link_confirmations(node);
            }
        }
        if *observations != NodeObservations::default() {
            self.observations.insert(node.clone(), observations.clone());
        }
        Ok(())
    }

    /// A switch that fails takes the links of all nodes, and may also delay their reports. So silence is no sign of a link.
    fn await_link_confirmations(&mut self, node_without_link: &NodeId) {
        let Some(spec) = self.spec_if_has(Feature::LinkConfirmations) else { return };
        let nodes = Vec::from_iter(spec.resource_nodes().filter(|node| *node != node_without_link).cloned());
        for node in nodes {
            self.awaited_link_confirmations.insert(node, self.index);
        }
    }

    pub(crate) fn apply_link_confirmation(
        &mut self,
        node: &NodeId,
        incarnation: &Incarnation,
        seen_index: LogIndex,
    ) -> Result<(), Refusal> {
        self.check_current_daemon_run(node, incarnation)?;
        let lost_at = self.awaited_link_confirmations.get(node).ok_or(Refusal::NothingToDo)?;
        if seen_index < *lost_at {
            return Err(Refusal::StaleObservation);
        }
        self.awaited_link_confirmations.remove(node);
        Ok(())
    }

    /// Call this when the boot of a node has ended.
    pub(crate) fn forget_observations_of(&mut self, node: &NodeId) {
        self.observations.remove(node);
        self.awaited_link_confirmations.remove(node);
        self.check_reports.remove(node);
    }

    /// Whether clients cannot reach the resource on this node.
    pub fn is_link_down(&self, resource: &ResourceId, node: &NodeId) -> bool {
        let Some(observations) = self.observations.get(node) else { return false };
        observations.down_links().any(|(_, resources)| resources.contains(resource))
    }

    /// Whether a Balancer cannot reach its backend on this node.
    pub fn is_backend_link_down(&self, spec: &Spec, resource: &ResourceId, node: &NodeId) -> bool {
        self.backend_link_fault(spec, resource, node) == Some(LinkFaultKind::Down)
    }

    /// The worst fault of the links over which a Balancer reaches its backend on this node. A link that has just returned
    /// is no proof either, because HAProxy uses the backend only after some checks.
    pub fn backend_link_fault(&self, spec: &Spec, resource: &ResourceId, node: &NodeId) -> Option<LinkFaultKind> {
        let faults = self.observations.get(node)?.link_faults.iter();
        let own_faults = faults.filter(|(link, fault)| fault.backends(spec, node, link).contains(resource));
        own_faults.map(|(_, fault)| fault.kind).max()
    }

    /// The resources that run on several nodes, and fail their health check on all of them. The cause is then a
    /// dependency or the check itself, so a restart would only add an outage.
    pub fn resources_failing_check_everywhere(&self) -> BTreeSet<ResourceId> {
        let mut resources = BTreeSet::new();
        for resource in self.observations.values().flat_map(|observations| &observations.failing_checks) {
            let claims = self.claims_of(resource).filter(|(key, claim)| {
                claim.is_running() && self.is_online(&key.node) && !self.is_unmanaged_on(resource, &key.node)
            });
            let nodes: BTreeSet<&NodeId> = claims.map(|(key, _)| &key.node).collect();
            if nodes.len() > 1 && nodes.iter().all(|node| self.is_check_failing(resource, node)) {
                resources.insert(resource.clone());
            }
        }
        resources
    }

    pub fn is_sync_failing(&self, resource: &ResourceId, node: &NodeId) -> bool {
        self.observations.get(node).is_some_and(|observations| observations.failing_syncs.contains(resource))
    }

    pub fn is_check_failing(&self, resource: &ResourceId, node: &NodeId) -> bool {
        if let Some(status) = self.external_check_status(resource, node) {
            return *status != crate::ExternalCheckStatus::Passed;
        }
        self.observations.get(node).is_some_and(|observations| observations.failing_checks.contains(resource))
    }
}
