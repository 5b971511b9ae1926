//! Decides when the expired lease of a lost node replaces its probe of a stateless service.
//!
//! An expiry removes only addresses with a lifetime. A node may have another one for good: from keepalived, from a
//! resource that was abandoned, or by hand in a maintenance. So the log records what each node is known not to have.
//! Unlike a probe, that record outlasts a rename, a change of parameters and a revert.

use crate::{Feature, Membership, OverrideKind, State};
use hafen_model::{NodeId, ResourceId, Spec};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The floating addresses that have claims.
#[derive(Default)]
struct ClaimedAddresses<'a> {
    /// These run under a lease. If a lost node has one of them too, waiting for that node no longer prevents it.
    served: BTreeSet<IpAddr>,
    leased: BTreeMap<&'a NodeId, Vec<IpAddr>>,
    permanent: BTreeMap<&'a NodeId, Vec<IpAddr>>,
}

impl State {
    /// Whether a start elsewhere needs no probe from this node, once its lease has expired.
    pub fn does_expiry_replace_probe(&self, spec: &Spec, resource: &ResourceId, node: &NodeId) -> bool {
        if !spec.stateless.contains(resource) || self.is_excluded_by_recovery(node.as_str()) {
            return false;
        }
        let Some(address) = spec.floating_address_of(resource) else { return true };
        self.probed_addresses.get(node).is_some_and(|addresses| addresses.contains(&address))
    }

    /// Called after every accepted command, when the leases are up to date.
    pub(crate) fn update_probed_addresses(&mut self) {
        let Some(spec) = self.spec() else { return };
        if spec.stateless.is_empty() && self.probed_addresses.is_empty() {
            return;
        }
        let claimed_addresses = self.claimed_addresses();
        let stateless_addresses = Vec::from_iter(spec.stateless_addresses());
        let mut addresses_by_node = BTreeMap::new();
        for (name, _) in self.nodes.iter().filter(|(_, node)| node.may_run_resources()) {
            let mut addresses = self.probed_addresses_of(name, &stateless_addresses, &claimed_addresses);
            self.forget_previous_addresses(spec, name, &stateless_addresses, &mut addresses);
            if !addresses.is_empty() {
                addresses_by_node.insert(name.clone(), addresses);
            }
        }
        self.probed_addresses = addresses_by_node;
    }

    fn claimed_addresses(&self) -> ClaimedAddresses<'_> {
        let mut addresses = ClaimedAddresses::default();
        for (key, claim) in &self.claims {
            let Some(address) = self.floating_address_of(claim) else { continue };
            if !self.is_claim_leased(key, claim) {
                addresses.permanent.entry(&key.node).or_default().push(address);
                continue;
            }
            addresses.leased.entry(&key.node).or_default().push(address);
            if claim.is_running() {
                addresses.served.insert(address);
            }
        }
        addresses
    }

    fn probed_addresses_of(
        &self,
        name: &NodeId,
        stateless_addresses: &[(&ResourceId, IpAddr)],
        claimed_addresses: &ClaimedAddresses<'_>,
    ) -> BTreeSet<IpAddr> {
        let mut addresses = self.probed_addresses.get(name).cloned().unwrap_or_default();
        addresses.extend(claimed_addresses.leased.get(name).into_iter().flatten());
        for (resource, address) in stateless_addresses {
            if self.is_unmanaged_on(resource, name) {
                if !self.has_missed_maintenance(name) {
                    addresses.remove(address);
                }
            } else if claimed_addresses.served.contains(address) || self.is_probed(resource, name) {
                addresses.insert(*address);
            }
        }
        for address in claimed_addresses.permanent.get(name).into_iter().flatten() {
            addresses.remove(address);
        }
        addresses
    }

    /// Whether a maintenance that begins now leaves this node as it is. It is lost, and nobody works on it.
    pub(super) fn has_missed_maintenance(&self, name: &NodeId) -> bool {
        self.has(Feature::EarlierProbes)
            && self.is_suspect(name)
            && !self.node_overrides(name).any(|override_| override_.kind == OverrideKind::Maintenance)
    }

    /// Addresses that have left git are kept for a revert, as long as the node may be unable to probe them again.
    fn forget_previous_addresses(
        &self,
        spec: &Spec,
        name: &NodeId,
        stateless_addresses: &[(&ResourceId, IpAddr)],
        addresses: &mut BTreeSet<IpAddr>,
    ) {
        let current_addresses = BTreeSet::from_iter(stateless_addresses.iter().map(|(_, address)| *address));
        if addresses.is_subset(&current_addresses) {
            return;
        }
        if self.nodes[name].membership != Membership::Suspect && current_addresses.is_subset(addresses) {
            *addresses = current_addresses;
            return;
        }
        // Nothing here tracks the maintenances of an address that is no longer stateless.
        for address in spec.resources.values().filter_map(|resource| resource.floating_address()) {
            if !current_addresses.contains(&address) {
                addresses.remove(&address);
            }
        }
    }
}
