//! Schedules for clusters with stateless services beside the usual ones. In half of them no node has fencing.

use crate::faults::Fault;
use crate::rng::Rng;
use crate::schedule::{
    FIRST_FAULT_MS, PlannedFault, Schedule, make_migratable, random_cluster, random_fault, shorten_timeouts,
};
use hafen_model::{AgentRef, QuorumLoss, Spec, Strength};
use std::collections::BTreeMap;

/// No other kind of schedule has these cluster ids.
const FIRST_CLUSTER_ID: u64 = 1 << 45;
const CLUSTER_COUNT: u64 = 32;

pub fn stateless_schedule(seed: u64) -> Schedule {
    let mut rng = Rng::new(seed);
    let cluster_id = FIRST_CLUSTER_ID + rng.range(0, CLUSTER_COUNT);
    let spec = cluster_spec(&mut Rng::new(cluster_id));
    let mut faults = Vec::new();
    let mut at_ms = FIRST_FAULT_MS;
    for _ in 0..rng.range(1, 4) {
        at_ms += rng.range(2_000, 7_000);
        faults.push(PlannedFault::new(at_ms, random_silence(spec.nodes.len(), &mut rng)));
        for _ in 0..rng.range(0, 4) {
            let fault = random_other_fault(&spec, &mut rng);
            faults.push(PlannedFault::new(at_ms - 2_000 + rng.range(0, 9_000), fault));
        }
    }
    Schedule { seed, faults, ..Schedule::without_faults(cluster_id, spec) }
}

fn cluster_spec(rng: &mut Rng) -> Spec {
    let node_count = *rng.pick(&[3, 3, 3, 5]);
    let mut spec = random_cluster(&["n1", "n2", "n3", "n4", "n5"][..node_count], rng);
    add_stateless_services(&mut spec);
    if rng.one_in(2) {
        spec.stateless.insert("web".into());
        spec.resources.entry("web".into()).and_modify(|web| web.quorum_loss = QuorumLoss::Stop);
    }
    if rng.one_in(2) {
        remove_fencing(&mut spec);
    }
    spec
}

/// `site` has the address `vip`, and `front` follows the clone of `proxy` as the address of a Balancer does.
pub(super) fn add_stateless_services(spec: &mut Spec) {
    for (name, address) in [("site", None), ("vip", Some("192.0.2.80")), ("proxy", None), ("front", Some("192.0.2.81"))]
    {
        let resource = spec.add_resource(name);
        shorten_timeouts(resource);
        if let Some(address) = address {
            resource.agent = AgentRef::Ocf { provider: "heartbeat".into(), name: "IPaddr2".into() };
            resource.params.insert("ip".into(), address.into());
        }
        if name == "front" {
            make_migratable(resource);
        }
        spec.stateless.insert(name.into());
    }
    spec.add_order("vip", "site");
    spec.add_colocation("vip", "site", Strength::Required, 1);
    spec.add_clone("proxies", "proxy");
    spec.add_order("proxies", "front");
    spec.add_colocation("front", "proxies", Strength::Required, 1);
}

pub(super) fn remove_fencing(spec: &mut Spec) {
    spec.devices.clear();
    for node in spec.nodes.values_mut() {
        node.fencing.clear();
    }
}

/// A fault that lasts about as long as a lease, or longer.
fn random_silence(host_count: usize, rng: &mut Rng) -> Fault {
    let host = rng.index_below(host_count);
    let duration_ms = rng.range(3_000, 14_000);
    let choices = [
        Fault::PowerCut { host, duration_ms },
        Fault::Isolated { host, duration_ms },
        Fault::InboundBlocked { host, duration_ms },
        Fault::DaemonStalled { host, duration_ms },
        Fault::DaemonKilled { host, duration_ms },
        Fault::MachinePaused { host, duration_ms },
        Fault::LinkCut { host, other_host: (host + 1) % host_count, cuts_both_directions: true, duration_ms },
    ];
    rng.pick(&choices).clone()
}

fn random_other_fault(spec: &Spec, rng: &mut Rng) -> Fault {
    let host = rng.index_below(spec.nodes.len());
    match rng.range(0, 8) {
        0 => Fault::StatelessChangePushed { resource: (*rng.pick(&["site", "vip", "proxy", "front"])).into() },
        1 => Fault::DaemonRestart { host },
        2 => Fault::TcpBlocked { host, duration_ms: rng.range(3_000, 14_000) },
        _ => random_fault(spec, &BTreeMap::new(), spec.nodes.len(), rng),
    }
}

/// Gives a stateless service an address, as its field `address` does.
pub fn add_address(spec: &mut Spec, service: &str, address: &str) {
    let name = format!("{service}-address");
    let resource = spec.add_resource(&name);
    resource.agent = AgentRef::Ocf { provider: "heartbeat".into(), name: "IPaddr2".into() };
    resource.params.insert("ip".into(), address.into());
    spec.stateless.insert(name.as_str().into());
    spec.add_order(&name, service);
    spec.add_colocation(&name, service, Strength::Required, 1);
}
