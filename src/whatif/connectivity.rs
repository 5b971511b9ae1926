//! Finds which nodes hear each other and whether there is a quorum, after some parts of the cluster have failed.
//!
//! Given the [`FailedComponents`], the resulting [`Connectivity`] says whether a majority of the voters remains, which
//! nodes that majority does not hear, and which of these nodes cannot be proven off.
//!
//! Two nodes hear each other if both have an address in the same working network. The majority is the set of nodes that
//! one voter, the leader, hears; the leader is the voter that hears most. All other nodes are cut off, even if they
//! work well.
//!
//! Nodes without addresses, as in imported clusters, are always heard. Remote nodes are ignored here.

use hafen_model::{DeviceId, FencingDevice, NodeDefinition, NodeId, NodeRole, Spec};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The nodes, fencing devices and network links that have failed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct FailedComponents {
    pub nodes: BTreeSet<NodeId>,
    pub devices: BTreeSet<DeviceId>,
    /// The failed networks, each identified by its position in the nodes' lists of addresses.
    pub links: BTreeSet<usize>,
    /// The nodes without the clients' networks, each with the links that are among those networks.
    pub pulled_cables: BTreeMap<NodeId, BTreeSet<usize>>,
}

/// How a lost node can be proven off.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum FenceEvidenceSource {
    /// By a fencing device.
    Device,
    /// By waiting until the node's watchdog has reset it.
    Watchdog,
    /// The node cannot be proven off.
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
            Self::UnsupportedDevice(device) => write!(f, "hafen does not support the fence agent of {device}"),
            Self::DevicesDown(devices) => {
                let names: Vec<&str> = devices.iter().map(DeviceId::as_str).collect();
                match names.as_slice() {
                    [earlier @ .., last] if !earlier.is_empty() => {
                        write!(f, "{} and {last} do not respond", earlier.join(", "))
                    }
                    _ => write!(f, "{} does not respond", names.concat()),
                }
            }
        }
    }
}

/// Which nodes are reachable, and whether they have a quorum, after some nodes, devices or links have failed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connectivity {
    /// Whether more than half of the voters can reach each other, or one node of a pair can break the tie.
    pub has_quorum: bool,
    /// The number of voters in the largest partition, and the number of all voters.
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

/// Works out which nodes are reachable, and whether they have a quorum, after the `failed` components are lost.
pub fn connectivity_after(spec: &Spec, failed: &FailedComponents) -> Connectivity {
    let voter_count = cluster_nodes(spec).filter(|(_, node)| node.role.votes()).count();
    let majority = largest_partition(spec, failed);
    let mut connectivity = Connectivity {
        has_quorum: majority.votes * 2 > voter_count || can_break_tie(spec, &majority, failed),
        votes: (majority.votes, voter_count),
        powered_off: BTreeSet::new(),
        cut_off: BTreeSet::new(),
        unfenceable: BTreeMap::new(),
    };
    for (name, _) in cluster_nodes(spec) {
        if failed.nodes.contains(name) {
            connectivity.powered_off.insert(name.clone());
        } else if connectivity.has_quorum && !majority.nodes.contains(name) {
            connectivity.cut_off.insert(name.clone());
        } else {
            continue;
        }
        if let FenceEvidenceSource::Impossible(reason) = fence_evidence_source(spec, name, &failed.devices) {
            connectivity.unfenceable.insert(name.clone(), reason);
        }
    }
    connectivity
}

/// Whether the partition is one node of a pair, and can fence the other or win their shared disk.
fn can_break_tie(spec: &Spec, partition: &Partition<'_>, failed: &FailedComponents) -> bool {
    let peer = partition.nodes.first().and_then(|node| spec.pair_peer(node));
    let has_disk = spec.cluster.pair.as_ref().is_some_and(|pair| pair.disk.is_some());
    peer.is_some_and(|peer| {
        has_disk || fence_evidence_source(spec, peer, &failed.devices) == FenceEvidenceSource::Device
    })
}

/// The nodes that run a daemon, which are all but the remote ones.
pub(super) fn cluster_nodes(spec: &Spec) -> impl Iterator<Item = (&NodeId, &NodeDefinition)> + Clone {
    spec.nodes.iter().filter(|(_, node)| node.role != NodeRole::Remote)
}

/// A network partition: the nodes that one voter can reach, and how many votes they have.
#[derive(Default)]
struct Partition<'a> {
    votes: usize,
    nodes: BTreeSet<&'a NodeId>,
}

/// The partition with the most votes and, of several such, the most nodes.
fn largest_partition<'a>(spec: &'a Spec, failed: &FailedComponents) -> Partition<'a> {
    let powered_on = cluster_nodes(spec).filter(|(name, _)| !failed.nodes.contains(*name));
    let mut largest_so_far = Partition::default();
    let mut voters = Vec::from_iter(powered_on.clone().filter(|(_, node)| node.role.votes()));
    // In a pair, a node without its network cannot reach the fencing device of its peer, or goes last.
    voters.sort_by_key(|(name, _)| failed.pulled_cables.contains_key(*name));
    for (leader, _) in voters {
        let mut partition = Partition::default();
        for (name, node) in powered_on.clone() {
            if name == leader || share_working_link(spec, failed, leader, name) {
                partition.nodes.insert(name);
                partition.votes += usize::from(node.role.votes());
            }
        }
        if (partition.votes, partition.nodes.len()) > (largest_so_far.votes, largest_so_far.nodes.len()) {
            largest_so_far = partition;
        }
    }
    largest_so_far
}

fn share_working_link(spec: &Spec, failed: &FailedComponents, a: &NodeId, b: &NodeId) -> bool {
    let shared_link_count = link_count(spec, a).min(link_count(spec, b));
    let is_pulled = |node, link| failed.pulled_cables.get(node).is_some_and(|links| links.contains(&link));
    shared_link_count == 0
        || (0..shared_link_count)
            .any(|link| !failed.links.contains(&link) && !is_pulled(a, link) && !is_pulled(b, link))
}

fn link_count(spec: &Spec, node: &NodeId) -> usize {
    spec.nodes.get(node).map_or(0, |node| node.addresses.len())
}

/// The node's fencing levels that still work: hafen supports all their devices, and none of them is in
/// `failed_devices`.
pub(super) fn working_fence_levels(
    spec: &Spec,
    node: &NodeId,
    failed_devices: &BTreeSet<DeviceId>,
) -> Vec<Vec<DeviceId>> {
    let levels = spec.nodes.get(node).map(|node| node.fencing.as_slice()).unwrap_or_default();
    let mut working_levels = Vec::new();
    for level in levels {
        let is_broken =
            level.iter().any(|device| failed_devices.contains(device) || is_unsupported_device(spec, device));
        if !level.is_empty() && !is_broken {
            working_levels.push(level.clone());
        }
    }
    working_levels
}

fn is_unsupported_device(spec: &Spec, device: &DeviceId) -> bool {
    spec.devices.get(device).is_some_and(|device| !device.is_runnable())
}

/// How a node can be proven off while these devices do not answer.
pub(super) fn fence_evidence_source(
    spec: &Spec,
    node: &NodeId,
    failed_devices: &BTreeSet<DeviceId>,
) -> FenceEvidenceSource {
    let policy = &spec.cluster.fencing;
    if !policy.enabled {
        // A running cluster assumes that the node is off once `assumeOff` has passed. That is no proof, so the
        // simulation ignores it.
        return FenceEvidenceSource::Impossible(UnfenceableReason::FencingDisabled);
    }
    let levels = working_fence_levels(spec, node, failed_devices);

    if !levels.is_empty() {
        let is_watchdog_only =
            levels.iter().flatten().all(|device| spec.devices.get(device).is_some_and(FencingDevice::is_watchdog));
        return if is_watchdog_only { FenceEvidenceSource::Watchdog } else { FenceEvidenceSource::Device };
    }
    let all_levels = spec.nodes.get(node).map(|node| node.fencing.as_slice()).unwrap_or_default();
    let devices_down: BTreeSet<DeviceId> =
        all_levels.iter().flatten().filter(|device| failed_devices.contains(*device)).cloned().collect();
    if !devices_down.is_empty() {
        return FenceEvidenceSource::Impossible(UnfenceableReason::DevicesDown(devices_down));
    }
    match all_levels.iter().flatten().find(|device| is_unsupported_device(spec, device)) {
        Some(device) => FenceEvidenceSource::Impossible(UnfenceableReason::UnsupportedDevice(device.clone())),
        None => FenceEvidenceSource::Impossible(UnfenceableReason::NoDevices),
    }
}
