//! Decides whether an action uses the gate of its resource, and whether it may wait for connections.

use hafen_model::{ActionGate, ActionKind, NodeId, ResourceId, Spec};
use hafen_state::{Claim, ClaimKey, Phase, State};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The gate for an action that begins now. Returns `None` if the action does not use one.
pub(crate) fn gate_for_action(state: &State, key: &ClaimKey, kind: ActionKind) -> Option<ActionGate> {
    let spec = state.spec()?;
    let resource = &key.instance.resource;
    let gate = spec.balancing.gates.get(resource)?;
    let uses_gate = match kind {
        ActionKind::Start | ActionKind::Stop | ActionKind::MigrateTo | ActionKind::MigrateFrom => true,
        // The only instance keeps serving during its reload, because no other one could take the requests.
        ActionKind::Reload => state.serving_nodes(resource).any(|node| *node != key.node),
        ActionKind::Probe | ActionKind::Monitor | ActionKind::Promote | ActionKind::Demote | ActionKind::Notify => {
            false
        }
    };
    if !uses_gate {
        return None;
    }
    let claim = state.claims.get(key);
    let has_failed = claim.is_none_or(|claim| claim.failure.is_some());
    // A node stops a service without the log only if it has lost its quorum or its membership.
    let is_uncommitted_stop = kind == ActionKind::Stop && claim.is_none_or(|claim| claim.phase != Phase::Stopping);
    let balancer = spec.balancing.balancer_of_address(resource);
    let working_balancer = balancer.filter(|name| state.claim_on(name, &key.node).is_some_and(Claim::is_running));
    // No connection can finish over a lost link, or be forwarded to it.
    let migration =
        state.active_migration(&key.instance).filter(|(source, _)| !state.is_link_down(resource, &source.node));
    let is_unreachable =
        state.is_link_down(resource, &key.node) || state.is_backend_link_down(spec, resource, &key.node);
    Some(ActionGate {
        gate: gate.clone(),
        is_urgent: has_failed || is_unreachable || is_uncommitted_stop || working_balancer != balancer,
        balancer_nodes: balancer_nodes(spec, state, resource).into_iter().map(|node| addresses(spec, node)).collect(),
        balancer: working_balancer.cloned(),
        source_addresses: migration.map(|(source, _)| addresses(spec, &source.node)).unwrap_or_default(),
        destination_addresses: migration.map(|(_, destination)| addresses(spec, &destination.node)).unwrap_or_default(),
    })
}

/// The resources with a gate that take requests on another node. Only such a node forwards connections to this one.
pub fn gated_resources_served_elsewhere(state: &State, own_node: &NodeId) -> BTreeSet<ResourceId> {
    let resources = state.spec().into_iter().flat_map(|spec| spec.balancing.gates.keys());
    resources.filter(|resource| state.serving_nodes(resource).any(|node| node != own_node)).cloned().collect()
}

/// The nodes that run HAProxy for this backend. All of them count, because the address may move at any time.
fn balancer_nodes<'a>(spec: &'a Spec, state: &'a State, backend: &ResourceId) -> BTreeSet<&'a NodeId> {
    let mut nodes = BTreeSet::new();
    for (name, _) in spec.balancing.balancers.iter().filter(|(_, balancer)| balancer.has_backend(backend)) {
        for (key, claim) in state.claims_of(name) {
            if claim.is_running() && state.is_online(&key.node) {
                nodes.insert(&key.node);
            }
        }
    }
    nodes
}

fn addresses(spec: &Spec, node: &NodeId) -> Vec<IpAddr> {
    spec.nodes.get(node).map(|node| node.addresses.clone()).unwrap_or_default()
}
