//! Adds stateless services and their addresses to a cluster.

use crate::schedule::{make_migratable, shorten_timeouts};
use hafen_model::{AgentRef, Spec, Strength};

/// `page` has the address `page-ip`, and `front` follows the clone of `proxy` as the address of a Balancer does.
pub fn add_stateless_services(spec: &mut Spec) {
    for (name, address) in
        [("page", None), ("page-ip", Some("192.0.2.80")), ("proxy", None), ("front", Some("192.0.2.81"))]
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
    spec.add_order("page-ip", "page");
    spec.add_colocation("page-ip", "page", Strength::Required, 1);
    spec.add_clone("proxies", "proxy");
    spec.add_order("proxies", "front");
    spec.add_colocation("front", "proxies", Strength::Required, 1);
}

pub fn remove_fencing(spec: &mut Spec) {
    spec.devices.clear();
    for node in spec.nodes.values_mut() {
        node.fencing.clear();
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
