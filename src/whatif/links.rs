//! Finds which nodes hear each other and whether there is a quorum, after some parts of the cluster have failed.
//!
//! Input: a spec and the [`Broken`] parts. Output: the [`Reach`]: whether a majority of the voters remains, which nodes
//! it does not hear, and how each of these can be proven off.
//!
//! Two nodes hear each other if both have an address in the same working network. The majority is the set of nodes that
//! one voter, the leader, hears; the leader is the voter that hears most. All other nodes are cut off, even if they
//! work well.
//!
//! Nodes without addresses, as in imported clusters, are always heard. Remote nodes are ignored here.

use hafen_model::{DeviceId, FencingDevice, NodeId, NodeRole, Spec};
use std::collections::{BTreeMap, BTreeSet};

/// The failed parts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Broken {
    pub nodes: BTreeSet<NodeId>,
    pub devices: BTreeSet<DeviceId>,
    pub links: BTreeSet<usize>,
}

/// How a lost node can be proven off.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proof {
    /// By a fencing device.
    Attempt,
    /// By time alone, because its watchdog resets it.
    ByItself,
    /// Not at all. The text gives the reason.
    None(String),
}

/// The situation after some parts have failed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reach {
    /// More than half of the voters hear each other.
    pub quorum: bool,
    /// The number of these voters, and the number of all voters.
    pub votes: (usize, usize),
    /// The nodes without power.
    pub down: BTreeSet<NodeId>,
    /// The nodes with power that the majority does not hear. Empty without a quorum, because then there is no majority.
    pub cut_off: BTreeSet<NodeId>,
    /// The lost nodes that cannot be proven off, with the reason.
    pub unproven: BTreeMap<NodeId, String>,
}

impl Reach {
    /// The nodes that the majority has lost: those without power, and those that are cut off.
    pub fn lost(&self) -> impl Iterator<Item = &NodeId> {
        self.down.iter().chain(&self.cut_off)
    }
}

/// Works out the situation after these parts have failed.
pub fn reach(spec: &Spec, broken: &Broken) -> Reach {
    let members = || spec.nodes.iter().filter(|(_, node)| node.role != NodeRole::Remote);
    let alive = || members().filter(|(name, _)| !broken.nodes.contains(*name));
    let voters = members().filter(|(_, node)| node.role.votes()).count();
    let hears = |a: &NodeId, b: &NodeId| a == b || share_a_link(spec, broken, a, b);
    let heard_by = |leader: &NodeId| -> BTreeSet<NodeId> {
        alive().filter(|(name, _)| hears(leader, name)).map(|(name, _)| name.clone()).collect()
    };
    let votes_of = |part: &BTreeSet<NodeId>| {
        part.iter().filter(|name| spec.nodes.get(*name).is_some_and(|node| node.role.votes())).count()
    };
    let mut best: (usize, BTreeSet<NodeId>) = (0, BTreeSet::new());
    for (leader, _) in alive().filter(|(_, node)| node.role.votes()) {
        let part = heard_by(leader);
        let votes = votes_of(&part);
        if (votes, part.len()) > (best.0, best.1.len()) {
            best = (votes, part);
        }
    }
    let quorum = best.0 * 2 > voters;
    let down = members().map(|(name, _)| name).filter(|name| broken.nodes.contains(*name)).cloned().collect();
    let cut_off = match quorum {
        true => alive().map(|(name, _)| name).filter(|name| !best.1.contains(*name)).cloned().collect(),
        false => BTreeSet::new(),
    };
    let mut reach = Reach { quorum, votes: (best.0, voters), down, cut_off, unproven: BTreeMap::new() };
    let unproven = reach.lost().filter_map(|name| match proof(spec, name, &broken.devices) {
        Proof::None(why) => Some((name.clone(), why)),
        Proof::Attempt | Proof::ByItself => None,
    });
    reach.unproven = unproven.collect();
    reach
}

fn share_a_link(spec: &Spec, broken: &Broken, a: &NodeId, b: &NodeId) -> bool {
    let links = |name: &NodeId| spec.nodes.get(name).map_or(0, |node| node.addresses.len());
    let (a, b) = (links(a), links(b));
    if a == 0 || b == 0 || broken.links.is_empty() {
        return true;
    }
    (0..a.min(b)).any(|link| !broken.links.contains(&link))
}

/// The node's fencing levels that a cluster can run, and that work without these devices.
pub(super) fn working_levels(spec: &Spec, node: &NodeId, lost: &BTreeSet<DeviceId>) -> Vec<Vec<DeviceId>> {
    let levels = spec.nodes.get(node).map(|node| node.fencing.as_slice()).unwrap_or_default();
    let fails = |device: &DeviceId| lost.contains(device) || is_never_run(spec, device);
    levels.iter().filter(|level| !level.is_empty() && !level.iter().any(fails)).cloned().collect()
}

fn is_never_run(spec: &Spec, device: &DeviceId) -> bool {
    spec.devices.get(device).is_some_and(|device| !device.is_runnable())
}

/// How a node can be proven off while these devices do not answer.
pub(super) fn proof(spec: &Spec, node: &NodeId, lost: &BTreeSet<DeviceId>) -> Proof {
    let policy = &spec.cluster.fencing;
    if !policy.enabled {
        // `assumeOff` is not a proof. This ignores it, although a running cluster waits for that time and then takes
        // the node to be off.
        return Proof::None("fencing is disabled".into());
    }
    let levels = working_levels(spec, node, lost);
    let is_watchdog = |device: &DeviceId| spec.devices.get(device).is_some_and(FencingDevice::is_watchdog);
    if !levels.is_empty() {
        let by_itself = levels.iter().all(|level| level.iter().all(is_watchdog));
        return if by_itself { Proof::ByItself } else { Proof::Attempt };
    }
    let all = spec.nodes.get(node).map(|node| node.fencing.as_slice()).unwrap_or_default();
    let gone: BTreeSet<&str> = all.iter().flatten().filter(|d| lost.contains(*d)).map(DeviceId::as_str).collect();
    let gone: Vec<&str> = gone.into_iter().collect();
    Proof::None(match gone.as_slice() {
        [] => match all.iter().flatten().find(|device| is_never_run(spec, device)) {
            Some(device) => format!("hafen does not run the agent of {device}"),
            None => "it has no fencing devices".into(),
        },
        [one] => format!("{one} does not answer"),
        [several @ .., last] => format!("{} and {last} do not answer", several.join(", ")),
    })
}
