//! Resolves the host names of fencing devices. This detects that two nodes are configured with the same device, for
//! example once by host name and once by IP address.
//!
//! Such a device would switch off the wrong node. `hafen validate` cannot detect this, because only the nodes can
//! resolve the names.

use hafen_model::{DeviceId, Spec};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// The timeout of a DNS lookup. It is short, because fencing waits for the lookup. A host name that is not resolved in
/// time is compared as a string.
const DNS_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Finds the fencing devices that are configured for different nodes but switch the same machine. Returns an
/// explanation for each.
pub(crate) async fn shared_devices(spec: Option<&Spec>) -> BTreeMap<DeviceId, String> {
    let Some(spec) = spec else { return BTreeMap::new() };
    let host_names = spec.device_host_names();
    if host_names.is_empty() {
        return BTreeMap::new();
    }
    let addresses_by_host_name = futures_util::future::join_all(host_names.into_iter().map(resolve_host_name)).await;
    spec.shared_devices_after_dns_lookup(&addresses_by_host_name.into_iter().collect())
}

async fn resolve_host_name(name: String) -> (String, Vec<IpAddr>) {
    let addresses = match tokio::time::timeout(DNS_LOOKUP_TIMEOUT, tokio::net::lookup_host((name.clone(), 0))).await {
        Ok(Ok(socket_addresses)) => socket_addresses.map(|address| address.ip()).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    };
    (name, addresses)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::FencingDevice;
    use hafen_state::testing::TestCluster;

    async fn shared_with_localhost(address: &str) -> Vec<DeviceId> {
        let mut spec = TestCluster::new(&["n1", "n2"]).spec;
        for (node, address) in [("n1", "localhost"), ("n2", address)] {
            let params = [("ip".to_owned(), address.to_owned())].into();
            spec.devices.insert(node.into(), FencingDevice { params, ..FencingDevice::new("fence_ipmilan") });
            spec.nodes.get_mut(node).unwrap().fencing = vec![vec![node.into()]];
        }
        assert_eq!(spec.shared_devices(), BTreeMap::new(), "the spellings differ");
        shared_devices(Some(&spec)).await.into_keys().collect()
    }

    #[tokio::test]
    async fn a_name_and_its_address_are_one_device() {
        assert_eq!(shared_with_localhost("127.0.0.1").await, ["n1".into(), "n2".into()]);
        assert_eq!(shared_with_localhost("127.0.0.2").await, []);
    }
}
