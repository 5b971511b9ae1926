//! Reads the `pcmk_…` parameters of a fence device. Pacemaker's fencer uses them itself and does not pass them to the
//! agent. They say which nodes the device can fence, how, and when.
//!
//! Input: the parameters of a `stonith` primitive and the names of the nodes. Output: a [`FencingDevice`] and the nodes
//! that it serves. Parameters without a counterpart are reported as losses. These never change a plan: it always
//! contains all nodes that must be fenced. But a device for one machine must say which: otherwise it could switch off a
//! healthy one.

use super::resources::Prim;
use crate::loss::Losses;
use crate::values::duration_ms;
use hafen_model::{FencingDevice, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The prefix of parameters that the fencer reads.
const OWN: &str = "pcmk_";
/// The parameters in which an agent gets the node to fence. hafen knows these too.
const PLUGS: [&str; 3] = ["port", "plug", "nodename"];

/// A device as hafen would use it.
pub(crate) struct Fencer {
    pub device: FencingDevice,
    /// The nodes that it can fence; None: every node.
    pub serves: Option<BTreeSet<NodeId>>,
}

/// Reads a device. `plain` is a device with the same agent and default times.
pub(crate) fn read(prim: &Prim<'_>, plain: FencingDevice, nodes: &[&str], losses: &mut Losses) -> Fencer {
    let own = |name: &str| prim.params.get(&*format!("{OWN}{name}")).map(|value| value.trim());
    let mut device = plain;
    let is_own = |name: &&str| name.starts_with(OWN);
    let params = prim.params.iter().filter(|(name, _)| !is_own(name));
    device.params = params.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let plugs = by_node(own("host_map").unwrap_or_default(), nodes);
    let fixed = PLUGS.iter().find_map(|name| known(prim.params.get(name)?, nodes));
    let serves = serves(&own, &plugs, fixed, nodes);
    let only = serves.as_ref().filter(|serves| serves.len() == 1).and_then(BTreeSet::first);
    let mut lost = |name: &str, why: &str| losses.harmless(prim.el, format!("`{OWN}{name}`: {why}"));

    match own("host_argument") {
        None => device.targets = plugs,
        Some(name) if PLUGS.contains(&name) => device.targets = plugs,
        Some("none") => {}
        // If the device serves only one node, a fixed parameter can name it.
        Some(name) => match only {
            Some(node) => {
                let plug = plugs.get(node).cloned().unwrap_or_else(|| node.to_string());
                device.params.insert(name.to_owned(), plug);
            }
            None => {
                device.targets = plugs;
                lost(
                    "host_argument",
                    &format!("each node is named in `plug`, not in `{name}`: make a device for each"),
                );
            }
        },
    }
    if let Some(text) = own("delay_base") {
        let each = by_node(text, nodes);
        let one = only.and_then(|node| each.get(node)).map(String::as_str).or((!text.contains(':')).then_some(text));
        match one.and_then(duration_ms) {
            Some(ms) => device.delay = Duration::from_millis(ms),
            None => lost("delay_base", "a device has one `delay`, for all its nodes: make a device for each"),
        }
    }
    if own("delay_max").and_then(duration_ms).is_some_and(|ms| ms > 0) {
        lost("delay_max", "delays are not drawn at random; give one of two nodes a `delay`");
    }
    if let Some(ms) = own("off_timeout").or(own("reboot_timeout")).and_then(duration_ms).filter(|ms| *ms > 0) {
        device.timeout = Duration::from_millis(ms);
    }
    if let Some(retries) = own("off_retries").or(own("reboot_retries")).and_then(|text| text.parse().ok()) {
        device.retries = retries;
    }
    if own("reboot_action").is_some_and(|action| action == "off") {
        lost("reboot_action", "whether a node is switched on again is said for all: `fencing.action` of the Cluster");
    }
    const READ: [&str; 10] = [
        "host_map",
        "host_list",
        "host_check",
        "host_argument",
        "delay_base",
        "delay_max",
        "off_timeout",
        "reboot_timeout",
        "off_retries",
        "reboot_retries",
    ];
    for (name, value) in prim.params.iter().filter_map(|(name, value)| Some((name.strip_prefix(OWN)?, value.trim()))) {
        let usual = name.strip_suffix("_action").is_some_and(|action| value == action);
        let told = name == "reboot_action" && value == "off";
        if !READ.contains(&name) && !usual && !told {
            lost(name, "it has no counterpart");
        }
    }
    if own("host_check").is_some_and(|check| matches!(check, "dynamic-list" | "status")) && serves.is_none() {
        lost("host_check", "no device is asked whom it serves: take it out of `fencing` of the others");
    }
    if serves.is_none() && device.knows_one_machine() && nodes.len() > 1 {
        losses.matters(prim.el, "it switches one machine, and nothing says which: leave it in `fencing` of that node");
    }
    Fencer { device, serves }
}

/// The nodes that a device can fence; None: the configuration does not say. `fixed` is the node that a parameter of the
/// agent names.
fn serves<'a>(
    own: &impl Fn(&str) -> Option<&'a str>,
    plugs: &BTreeMap<NodeId, String>,
    fixed: Option<NodeId>,
    nodes: &[&str],
) -> Option<BTreeSet<NodeId>> {
    // With these values Pacemaker does not use the lists. A map still says how the device names each node.
    if matches!(own("host_check"), Some("none" | "dynamic-list" | "status")) {
        return None;
    }
    let listed = own("host_list").unwrap_or_default();
    if listed.is_empty() && own("host_map").is_none_or(str::is_empty) {
        return fixed.map(|node| BTreeSet::from([node]));
    }
    let words = listed.split([' ', ',', ';', '\t', '\n']).filter_map(|word| known(word, nodes));
    Some(words.chain(plugs.keys().cloned()).collect())
}

/// Reads one value per node, such as `n1:7;n2:8,9`. `=` and spaces are allowed as separators too.
fn by_node(text: &str, nodes: &[&str]) -> BTreeMap<NodeId, String> {
    let pair = |pair: &str| {
        let (node, value) = pair.split_once([':', '='])?;
        Some((known(node, nodes)?, value.trim().to_owned()))
    };
    text.split([';', ' ', '\t', '\n']).filter_map(pair).collect()
}

/// Finds a node by its name. The fencer ignores upper and lower case.
fn known(name: &str, nodes: &[&str]) -> Option<NodeId> {
    nodes.iter().find(|node| node.eq_ignore_ascii_case(name.trim())).map(|node| NodeId::new(*node))
}

#[cfg(test)]
mod tests;
