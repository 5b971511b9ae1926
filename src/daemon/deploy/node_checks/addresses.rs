//! Asks the nodes whether they have a network for each new floating address, and whether another machine uses it.

use super::Findings;
use crate::peer::{PeerCall, PeerMethod};
use crate::shared::Daemon;
use hafen_agent::{AddressProbe, AddressStatus, probe_addresses};
use hafen_api::report::planned::file_changes::placements_after_push;
use hafen_api::report::text::join_names;
use hafen_model::{NodeId, Resource, ResourceId, Spec, TargetRole};
use hafen_net::RequestRetryPolicy;
use hafen_state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) struct ProbeAddresses;

impl PeerCall for ProbeAddresses {
    const PATH: &str = "/node/addresses/probe";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    const TIMEOUT: Duration = Duration::from_secs(10);
    type Request = Vec<AddressProbe>;
    type Response = Vec<AddressStatus>;

    async fn answer(_: &Daemon, probes: Vec<AddressProbe>) -> Vec<AddressStatus> {
        probe_addresses(&probes).await
    }
}

struct NewAddress<'a> {
    name: &'a ResourceId,
    probe: AddressProbe,
    /// The nodes that would get the address now.
    planned_nodes: &'a [NodeId],
    eligible_nodes: &'a [NodeId],
    statuses: Vec<(&'a NodeId, &'a AddressStatus)>,
}

pub(super) async fn check_new_addresses(daemon: &Daemon, spec: &Spec, state: &State) -> Findings {
    let mut findings = Findings::default();
    let probes = probes_of_new_addresses(spec, state);
    if probes.is_empty() {
        return findings;
    }
    let nodes = spec.resource_nodes().filter(|node| state.is_online(node));
    let requests = nodes.map(|node| (node, probes.values().cloned().collect())).collect();
    let answers = findings.ask_nodes::<ProbeAddresses>(daemon, "the new addresses", requests).await;
    let placements = placements_after_push(spec, state);
    let services = hafen_files::template_nodes_and_services(spec, &BTreeMap::new()).services;
    for (index, (name, probe)) in probes.into_iter().enumerate() {
        let address = NewAddress {
            name,
            probe,
            planned_nodes: placements.get(name).map_or(&[], |placement| &placement.nodes),
            eligible_nodes: services.get(name).map_or(&[], |service| &service.eligible_nodes),
            statuses: answers.iter().filter_map(|(node, statuses)| Some((*node, statuses.get(index)?))).collect(),
        };
        address.check_network(spec, state, &mut findings);
        address.check_other_machines(spec, &mut findings);
    }
    findings
}

fn probes_of_new_addresses<'a>(spec: &'a Spec, state: &State) -> BTreeMap<&'a ResourceId, AddressProbe> {
    let deployed_resources = state.spec().into_iter().flat_map(|deployed| deployed.resources.values());
    let deployed_probes: BTreeSet<AddressProbe> = deployed_resources.filter_map(probe_of).collect();
    let mut probes = BTreeMap::new();
    for (name, resource) in &spec.resources {
        if let Some(probe) = probe_of(resource).filter(|probe| !deployed_probes.contains(probe)) {
            probes.insert(name, probe);
        }
    }
    probes
}

fn probe_of(resource: &Resource) -> Option<AddressProbe> {
    Some(AddressProbe { address: resource.floating_address()?, interface: resource.params.get("nic").cloned() })
}

impl NewAddress<'_> {
    /// Another resource of the commit may create the network. So this refuses only what would stop a service.
    fn check_network(&self, spec: &Spec, state: &State, findings: &mut Findings) {
        let mut nodes = Vec::new();
        for (node, status) in &self.statuses {
            if **status == AddressStatus::NoNetwork && self.eligible_nodes.contains(node) {
                nodes.push(node.as_str());
            }
        }
        if nodes.is_empty() {
            return;
        }
        let (address, names) = (self.probe.address, join_names(&nodes));
        let message = match &self.probe.interface {
            Some(interface) => {
                format!("there is no interface `{interface}` for {address} on {names}; `ip link` lists them")
            }
            None => format!(
                "no network interface is in the subnet of {address} on {names}; correct the address, or name an interface"
            ),
        };
        let would_fail = self.planned_nodes.iter().any(|node| nodes.contains(&node.as_str()));
        if would_fail && !state.claims.is_empty() && is_needed_by_running_service(spec, state, self.name) {
            findings.refuse(spec, self.name, message);
        } else {
            findings.warn(spec, self.name, message);
        }
    }

    fn check_other_machines(&self, spec: &Spec, findings: &mut Findings) {
        let address = self.probe.address;
        let Some((node, status)) = self.statuses.iter().max_by_key(|(_, status)| status) else { return };
        match status {
            // The cluster adopts an address that one of its nodes has.
            AddressStatus::Local | AddressStatus::Free | AddressStatus::NoNetwork => {}
            AddressStatus::Unknown { reason } => {
                findings.warn(spec, self.name, format!("{node} cannot check whether {address} is in use: {reason}"));
            }
            AddressStatus::InUse { mac_address } => {
                let message = format!("another machine ({mac_address}) answers for {address}");
                if self.planned_nodes.is_empty() {
                    return findings.warn(spec, self.name, message);
                }
                let advice = "choose a free address. To take it anyway, push it with `maintenance: true` first";
                findings.refuse(spec, self.name, format!("{message}; {advice}"));
            }
        }
    }
}

fn is_needed_by_running_service(spec: &Spec, state: &State, address: &ResourceId) -> bool {
    let mut spec_without_address = spec.clone();
    if let Some(resource) = spec_without_address.resources.get_mut(address) {
        resource.target_role = TargetRole::Stopped;
    }
    count_lasting_outages(&spec_without_address, state) > count_lasting_outages(spec, state)
}

/// A commit that waits for a lost node takes effect at some later time, so its outages count too.
fn count_lasting_outages(spec: &Spec, state: &State) -> usize {
    let mut state = state.before_target(spec);
    for node in state.suspect_nodes() {
        state.suppose().prove_off(&node);
    }
    hafen_plan::predict_with_outages(spec, &state).outages.iter().filter(|outage| outage.duration.is_none()).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_state::testing::TestCluster;

    #[test]
    fn an_address_is_needed_even_if_its_change_waits_for_a_lost_node() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["ip", "web"]).add_order("ip", "web");
        cluster.add_running(&["ip@n1", "web@n1"]).suspect("n3").add_fence_attempt("n3", 0, "n1");
        cluster.resource_mut("ip").params.insert("ip".into(), "192.0.2.9".into());
        assert!(is_needed_by_running_service(&cluster.spec, &cluster.state, &"ip".into()));
    }
}
