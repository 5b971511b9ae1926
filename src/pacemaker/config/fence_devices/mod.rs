//! Reads the `pcmk_…` parameters of a fence device. Pacemaker's fencer uses them itself and does not pass them to the
//! agent. They say which nodes the device can fence, how, and when.
//!
//! Input: the parameters of a `stonith` primitive and the names of the nodes. Output: a [`FencingDevice`] and the nodes
//! that it serves. Parameters without a counterpart are reported as losses. These never change a plan: it always
//! contains all nodes that must be fenced. But a device for one machine must say which: otherwise it could switch off a
//! healthy one.

use super::resources::CibPrimitive;
use crate::loss::LossCollector;
use crate::values::parse_duration_ms;
use hafen_model::{FencingDevice, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The prefix of parameters that the fencer reads.
const FENCER_PARAM_PREFIX: &str = "pcmk_";
/// The parameters in which an agent gets the node to fence. hafen knows these too.
const PLUG_PARAMS: [&str; 3] = ["port", "plug", "nodename"];

/// A device as hafen would use it.
pub(crate) struct ImportedFenceDevice {
    pub device: FencingDevice,
    /// The nodes that it can fence; None: every node.
    pub served_nodes: Option<BTreeSet<NodeId>>,
}

/// Reads a device. `plain` is a device with the same agent and default times.
pub(crate) fn read_fence_device(
    primitive: &CibPrimitive<'_>,
    default_device: FencingDevice,
    nodes: &[&str],
    losses: &mut LossCollector,
) -> ImportedFenceDevice {
    let fencer_param =
        |name: &str| primitive.params.get(&*format!("{FENCER_PARAM_PREFIX}{name}")).map(|value| value.trim());
    let mut device = default_device;
    let is_fencer_param = |name: &&str| name.starts_with(FENCER_PARAM_PREFIX);
    let params = primitive.params.iter().filter(|(name, _)| !is_fencer_param(name));
    device.params = params.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let plugs = parse_node_map(fencer_param("host_map").unwrap_or_default(), nodes);
    let fixed_node = PLUG_PARAMS.iter().find_map(|name| find_node(primitive.params.get(name)?, nodes));
    let served_nodes = find_served_nodes(&fencer_param, &plugs, fixed_node, nodes);
    let only_node = served_nodes.as_ref().filter(|served| served.len() == 1).and_then(BTreeSet::first);
    let mut report_loss = |name: &str, reason: &str| {
        losses.add_harmless(primitive.el, format!("`{FENCER_PARAM_PREFIX}{name}`: {reason}"))
    };

    match fencer_param("host_argument") {
        None => device.targets = plugs,
        Some(name) if PLUG_PARAMS.contains(&name) => device.targets = plugs,
        Some("none") => {}
        // If the device serves only one node, a fixed parameter can name it.
        Some(name) => match only_node {
            Some(node) => {
                let plug = plugs.get(node).cloned().unwrap_or_else(|| node.to_string());
                device.params.insert(name.to_owned(), plug);
            }
            None => {
                device.targets = plugs;
                report_loss(
                    "host_argument",
                    &format!("each node is named in `plug`, not in `{name}`: make a device for each"),
                );
            }
        },
    }
    if let Some(text) = fencer_param("delay_base") {
        let delay_by_node = parse_node_map(text, nodes);
        let delay = only_node
            .and_then(|node| delay_by_node.get(node))
            .map(String::as_str)
            .or((!text.contains(':')).then_some(text));
        match delay.and_then(parse_duration_ms) {
            Some(ms) => device.delay = Duration::from_millis(ms),
            None => report_loss("delay_base", "a device has one `delay`, for all its nodes: make a device for each"),
        }
    }
    if fencer_param("delay_max").and_then(parse_duration_ms).is_some_and(|ms| ms > 0) {
        report_loss("delay_max", "delays are not drawn at random; give one of two nodes a `delay`");
    }
    if let Some(ms) =
        fencer_param("off_timeout").or(fencer_param("reboot_timeout")).and_then(parse_duration_ms).filter(|ms| *ms > 0)
    {
        device.timeout = Duration::from_millis(ms);
    }
    if let Some(retries) =
        fencer_param("off_retries").or(fencer_param("reboot_retries")).and_then(|text| text.parse().ok())
    {
        device.retries = retries;
    }
    if fencer_param("reboot_action").is_some_and(|action| action == "off") {
        report_loss(
            "reboot_action",
            "whether a node is switched on again is said for all: `fencing.action` of the Cluster",
        );
    }
    const SUPPORTED_PARAMS: [&str; 10] = [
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
    for (name, value) in primitive
        .params
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix(FENCER_PARAM_PREFIX)?, value.trim())))
    {
        let is_default_action = name.strip_suffix("_action").is_some_and(|action| value == action);
        let is_already_reported = name == "reboot_action" && value == "off";
        if !SUPPORTED_PARAMS.contains(&name) && !is_default_action && !is_already_reported {
            report_loss(name, "it has no counterpart");
        }
    }
    if fencer_param("host_check").is_some_and(|check| matches!(check, "dynamic-list" | "status"))
        && served_nodes.is_none()
    {
        report_loss("host_check", "no device is asked whom it serves: take it out of `fencing` of the others");
    }
    if served_nodes.is_none() && device.controls_one_machine() && nodes.len() > 1 {
        losses.add_significant(
            primitive.el,
            "it switches one machine, and nothing says which: leave it in `fencing` of that node",
        );
    }
    ImportedFenceDevice { device, served_nodes }
}

/// The nodes that a device can fence; None: the configuration does not say. `fixed` is the node that a parameter of the
/// agent names.
fn find_served_nodes<'a>(
    fencer_param: &impl Fn(&str) -> Option<&'a str>,
    plugs: &BTreeMap<NodeId, String>,
    fixed_node: Option<NodeId>,
    nodes: &[&str],
) -> Option<BTreeSet<NodeId>> {
    // With these values Pacemaker does not use the lists. A map still says how the device names each node.
    if matches!(fencer_param("host_check"), Some("none" | "dynamic-list" | "status")) {
        return None;
    }
    let host_list = fencer_param("host_list").unwrap_or_default();
    if host_list.is_empty() && fencer_param("host_map").is_none_or(str::is_empty) {
        return fixed_node.map(|node| BTreeSet::from([node]));
    }
    let listed_nodes = host_list.split([' ', ',', ';', '\t', '\n']).filter_map(|name| find_node(name, nodes));
    Some(listed_nodes.chain(plugs.keys().cloned()).collect())
}

/// Reads one value per node, such as `n1:7;n2:8,9`. `=` and spaces are allowed as separators too.
fn parse_node_map(text: &str, nodes: &[&str]) -> BTreeMap<NodeId, String> {
    let parse_entry = |entry: &str| {
        let (node, value) = entry.split_once([':', '='])?;
        Some((find_node(node, nodes)?, value.trim().to_owned()))
    };
    text.split([';', ' ', '\t', '\n']).filter_map(parse_entry).collect()
}

/// Finds a node by its name. The fencer ignores upper and lower case.
fn find_node(name: &str, nodes: &[&str]) -> Option<NodeId> {
    nodes.iter().find(|node| node.eq_ignore_ascii_case(name.trim())).map(|node| NodeId::new(*node))
}

#[cfg(test)]
mod tests;
