//! Resolves the host names of fencing devices, to find one device that two nodes use under different spellings.
//!
//! Such a device switches off the wrong node. `validate` cannot see that, because only the nodes know what a name
//! means.

use hafen_model::{DeviceId, Spec};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Fencing waits at most this long for the resolver. A name without an answer is compared as it is written.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The devices that switch the same machine for two nodes, with the reason.
pub(crate) async fn shared_devices(spec: Option<&Spec>) -> BTreeMap<DeviceId, String> {
    let Some(spec) = spec else { return BTreeMap::new() };
    let names = spec.device_host_names();
    if names.is_empty() {
        return BTreeMap::new();
    }
    let resolved = futures_util::future::join_all(names.into_iter().map(resolve)).await;
    spec.shared_devices_with(&resolved.into_iter().collect())
}

async fn resolve(name: String) -> (String, Vec<IpAddr>) {
    let addresses = match tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host((name.clone(), 0))).await {
        Ok(Ok(resolved)) => resolved.map(|address| address.ip()).collect(),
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
