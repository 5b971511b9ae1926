//! Finds the floating addresses and guests whose clients a failed link or a pulled cable cuts off.

use crate::connectivity::FailedComponents;
use hafen_model::{NodeId, ResourceId, Spec};
use hafen_state::{BalancerFaults, ClientLink, LinkFault, LinkFaultKind, ServiceCondition, State, UnusableCause};
use std::collections::{BTreeMap, BTreeSet};

/// The floating addresses that are in the subnet of each link between the nodes.
pub fn addresses_by_link(spec: &Spec) -> BTreeMap<usize, BTreeSet<ResourceId>> {
    let mut addresses: BTreeMap<usize, BTreeSet<ResourceId>> = BTreeMap::new();
    for (name, resource) in &spec.resources {
        let Some(subnet) = resource.floating_subnet() else { continue };
        let mut node_addresses = spec.nodes.values().flat_map(|node| node.addresses.iter().enumerate());
        if let Some((link, _)) = node_addresses.find(|(_, address)| subnet.contains(*address)) {
            addresses.entry(link).or_default().insert(name.clone());
        }
    }
    addresses
}

/// Adds what each node would report about its links.
pub(crate) fn report_lost_links(spec: &Spec, failed: &FailedComponents, state: &mut State) {
    let link = ClientLink::Interface("the clients' network".to_owned());
    for node in spec.nodes.keys() {
        let resources = unreachable_on(spec, failed, node);
        let fault = if resources.is_empty() { None } else { Some(LinkFault { kind: LinkFaultKind::Down, resources }) };
        state.suppose().set_link_fault(node, &link, fault);
    }
}

fn unreachable_on(spec: &Spec, failed: &FailedComponents, node: &NodeId) -> BTreeSet<ResourceId> {
    let mut resources = BTreeSet::new();
    for link in &failed.links {
        resources.extend(addresses_by_link(spec).remove(link).unwrap_or_default());
    }
    if failed.pulled_cables.contains_key(node) {
        for (name, resource) in &spec.resources {
            let has_bridge = spec.guests.all.get(name).is_some_and(|guest| !guest.bridges.is_empty());
            if has_bridge || resource.floating_address().is_some() {
                resources.insert(name.clone());
            }
        }
    }
    resources
}

/// The resources that run only on nodes that have lost their network.
pub(crate) fn unreachable_resources(spec: &Spec, state: &State) -> BTreeSet<ResourceId> {
    let mut conditions = state.service_conditions(spec, &BalancerFaults::new(), state.now_ms);
    conditions.retain(|_, condition| *condition == ServiceCondition::Unusable(UnusableCause::LinkDown));
    conditions.into_keys().cloned().collect()
}
