//! Finds which nodes hear each other and whether there is a quorum, after some parts of the cluster have failed.
//!
//! Input: a spec and the [`FailedComponents`] parts. Output: the [`Connectivity`]: whether a majority of the voters remains, which nodes
//! it does not hear, and how each of these can be proven off.
//!
//! Two nodes hear each other if both have an address in the same working network. The majority is the set of nodes that
//! one voter, the leader, hears; the leader is the voter that hears most. All other nodes are cut off, even if they
//! work well.
//!
//! Nodes without addresses, as in imported clusters, are always heard. Remote nodes are ignored here.

use hafen_model::{DeviceId, FencingDevice, NodeId, NodeRole, Spec};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The failed parts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct FailedComponents {
    pub nodes: BTreeSet<NodeId>,
    pub devices: BTreeSet<DeviceId>,
    pub links: BTreeSet<usize>,
}

/// How a lost node can be proven off.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum FenceProof {
    /// By a fencing device.
    Device,
    /// By time alone, because its watchdog resets it.
    Watchdog,
    /// Not at all.
    Impossible(UnfenceableReason),
}

/// Why nothing can prove a lost node off.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnfenceableReason {
    FencingDisabled,
    NoDevices,
    /// hafen does not run the agent of this device.
    UnsupportedDevice(DeviceId),
    DevicesDown(BTreeSet<DeviceId>),
}

impl fmt::Display for UnfenceableReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FencingDisabled => f.write_str("fencing is disabled"),
            Self::NoDevices => f.write_str("it has no fencing devices"),
            Self::UnsupportedDevice(device) => write!(f, "hafen does not run the agent of {device}"),
            Self::DevicesDown(devices) => {
                let names: Vec<&str> = devices.iter().map(DeviceId::as_str).collect();
                match names.as_slice() {
                    [earlier @ .., last] if !earlier.is_empty() => {
                        write!(f, "{} and {last} do not answer", earlier.join(", "))
                    }
                    _ => write!(f, "{} does not answer", names.concat()),
                }
            }
        }
    }
}

/// The situation after some parts have failed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connectivity {
    /// More than half of the voters hear each other.
    pub has_quorum: bool,
    /// The number of these voters, and the number of all voters.
    pub votes: (usize, usize),
    /// The nodes without power.
    pub powered_off: BTreeSet<NodeId>,
    /// The nodes with power that the majority does not hear. Empty without a quorum, because then there is no majority.
    pub cut_off: BTreeSet<NodeId>,
    /// The lost nodes that cannot be proven off, with the reason.
    pub unfenceable: BTreeMap<NodeId, UnfenceableReason>,
}

impl Connectivity {
    /// The nodes that the majority has lost: those without power, and those that are cut off.
    pub fn lost_nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.powered_off.iter().chain(&self.cut_off)
    }
}

/// Works out the situation after these parts have failed.
pub fn connectivity_after(spec: &Spec, failed: &FailedComponents) -> Connectivity {
    let members = || spec.nodes.iter().filter(|(_, node)| node.role != NodeRole::Remote);
    let powered_on = || members().filter(|(name, _)| !failed.nodes.contains(*name));
    let voter_count = members().filter(|(_, node)| node.role.votes()).count();
    let hears = |a: &NodeId, b: &NodeId| a == b || share_working_link(spec, failed, a, b);
    let heard_by = |leader: &NodeId| -> BTreeSet<NodeId> {
        powered_on().filter(|(name, _)| hears(leader, name)).map(|(name, _)| name.clone()).collect()
    };
    let votes_of = |partition: &BTreeSet<NodeId>| {
        partition.iter().filter(|name| spec.nodes.get(*name).is_some_and(|node| node.role.votes())).count()
    };
    let mut largest: (usize, BTreeSet<NodeId>) = (0, BTreeSet::new());
    for (leader, _) in powered_on().filter(|(_, node)| node.role.votes()) {
        let partition = heard_by(leader);
        let votes = votes_of(&partition);
        if (votes, partition.len()) > (largest.0, largest.1.len()) {
            largest = (votes, partition);
        }
    }
    let has_quorum = largest.0 * 2 > voter_count;
    let powered_off = members().map(|(name, _)| name).filter(|name| failed.nodes.contains(*name)).cloned().collect();
    let cut_off = match has_quorum {
        true => powered_on().map(|(name, _)| name).filter(|name| !largest.1.contains(*name)).cloned().collect(),
        false => BTreeSet::new(),
    };
    let mut connectivity = Connectivity {
        has_quorum,
        votes: (largest.0, voter_count),
        powered_off,
        cut_off,
        unfenceable: BTreeMap::new(),
    };
    let unfenceable = connectivity.lost_nodes().filter_map(|name| match fence_proof(spec, name, &failed.devices) {
        FenceProof::Impossible(reason) => Some((name.clone(), reason)),
        FenceProof::Device | FenceProof::Watchdog => None,
    });
    connectivity.unfenceable = unfenceable.collect();
    connectivity
}

fn share_working_link(spec: &Spec, failed: &FailedComponents, a: &NodeId, b: &NodeId) -> bool {
    let link_count = |name: &NodeId| spec.nodes.get(name).map_or(0, |node| node.addresses.len());
    let (a, b) = (link_count(a), link_count(b));
    if a == 0 || b == 0 || failed.links.is_empty() {
        return true;
    }
    (0..a.min(b)).any(|link| !failed.links.contains(&link))
}

/// The node's fencing levels that a cluster can run, and that work without these devices.
pub(super) fn working_fence_levels(
    spec: &Spec,
    node: &NodeId,
    failed_devices: &BTreeSet<DeviceId>,
) -> Vec<Vec<DeviceId>> {
    let levels = spec.nodes.get(node).map(|node| node.fencing.as_slice()).unwrap_or_default();
    let is_unusable = |device: &DeviceId| failed_devices.contains(device) || is_unsupported_device(spec, device);
    levels.iter().filter(|level| !level.is_empty() && !level.iter().any(is_unusable)).cloned().collect()
}

fn is_unsupported_device(spec: &Spec, device: &DeviceId) -> bool {
    spec.devices.get(device).is_some_and(|device| !device.is_runnable())
}

/// How a node can be proven off while these devices do not answer.
pub(super) fn fence_proof(spec: &Spec, node: &NodeId, failed_devices: &BTreeSet<DeviceId>) -> FenceProof {
    let policy = &spec.cluster.fencing;
    if !policy.enabled {
        // `assumeOff` is not a proof. This ignores it, although a running cluster waits for that time and then takes
        // the node to be off.
        return FenceProof::Impossible(UnfenceableReason::FencingDisabled);
    }
    let levels = working_fence_levels(spec, node, failed_devices);
    let is_watchdog = |device: &DeviceId| spec.devices.get(device).is_some_and(FencingDevice::is_watchdog);
    if !levels.is_empty() {
        let is_watchdog_only = levels.iter().all(|level| level.iter().all(is_watchdog));
        return if is_watchdog_only { FenceProof::Watchdog } else { FenceProof::Device };
    }
    let all_levels = spec.nodes.get(node).map(|node| node.fencing.as_slice()).unwrap_or_default();
    let devices_down: BTreeSet<DeviceId> =
        all_levels.iter().flatten().filter(|device| failed_devices.contains(*device)).cloned().collect();
    if !devices_down.is_empty() {
        return FenceProof::Impossible(UnfenceableReason::DevicesDown(devices_down));
    }
    match all_levels.iter().flatten().find(|device| is_unsupported_device(spec, device)) {
        Some(device) => FenceProof::Impossible(UnfenceableReason::UnsupportedDevice(device.clone())),
        None => FenceProof::Impossible(UnfenceableReason::NoDevices),
    }
}
