//! Reads the `pcmk_…` parameters of a fence device. Pacemaker's fencer uses them itself and does not pass them to the
//! agent. They say which nodes the device can fence, how, and when.
//!
//! The parameters of a `stonith` primitive become a [`FencingDevice`] and the set of nodes that it can fence.
//! Parameters without a counterpart in hafen are reported as harmless omissions, because a plan only says which nodes
//! must be fenced, not with which devices. One case is reported as serious: a device controls a single machine, and the
//! CIB does not say which. Such a device could switch off a healthy node.

pub(super) mod external;

use super::fencing::fence_device_with_defaults;
use super::nvpairs::NvPair;
use super::resources::CibPrimitive;
use crate::omissions::OmissionCollector;
use crate::scope::ImportScope;
use crate::values::parse_duration_ms;
use hafen_model::{FencingDevice, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The prefix of the device parameters that Pacemaker's fencer reads itself and does not pass to the agent.
pub(crate) const FENCER_PARAM_PREFIX: &str = "pcmk_";
const ONE_FENCING_ACTION: &str = "hafen has one fencing action for all devices: set `fencing.action` in the Cluster";
/// The standard parameters that tell a fence agent which node (plug) to switch. hafen supports all of them.
const PLUG_SELECTION_PARAMS: [&str; 3] = ["port", "plug", "nodename"];
/// For these agents `domain` is an old name of `port`. They refuse to get the guest under two names.
const AGENTS_WITH_DOMAIN_AS_PORT: [&str; 2] = ["fence_xvm", "fence_virt"];

const HOST_LIST_SEPARATORS: &[char] = &[' ', ',', ';', '\t', '\n'];
const HOST_MAP_SEPARATORS: &[char] = &[';', ' ', '\t', '\n'];

/// A fence device from the CIB, converted to hafen's model.
pub(crate) struct ImportedFenceDevice {
    pub device: FencingDevice,
    /// The nodes that it can fence, or `None` for every node.
    pub fenceable_nodes: Option<BTreeSet<NodeId>>,
}

impl ImportedFenceDevice {
    /// Whether the device can fence this node.
    pub fn can_fence(&self, node: &str) -> bool {
        self.fenceable_nodes.as_ref().is_none_or(|nodes| nodes.contains(node))
    }
}

/// The `pcmk_…` parameters of a device, by their names without the prefix.
struct FencerParams<'p, 'a>(&'p CibPrimitive<'a>);

impl<'a> FencerParams<'_, 'a> {
    fn pair(&self, name: &str) -> Option<NvPair<'a>> {
        self.0.params.pair(&[&format!("{FENCER_PARAM_PREFIX}{name}")])
    }

    fn consume(&self, name: &str) -> Option<&'a str> {
        self.pair(name)?.parse(|value| Some(value.trim()))
    }

    /// Consumes a setting of the action `off`, or else of `reboot`.
    fn parse_for_off_or_reboot<T>(&self, setting: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let pair = self.pair(&format!("off_{setting}")).or_else(|| self.pair(&format!("reboot_{setting}")))?;
        pair.parse(|value| parse(value.trim()))
    }

    fn report_unimported_param(&self, name: &str, reason: &str, omissions: &mut OmissionCollector) {
        if let Some(pair) = self.pair(name) {
            omissions.drop_harmless_element(pair.element, format!("`{FENCER_PARAM_PREFIX}{name}`: {reason}"));
        }
    }
}

/// Reads a fence device from a `stonith` primitive.
pub(crate) fn read_fence_device(
    primitive: &CibPrimitive<'_>,
    nodes: &[&str],
    scope: &ImportScope,
    omissions: &mut OmissionCollector,
) -> ImportedFenceDevice {
    let params = FencerParams(primitive);
    let mut device = fence_device_with_defaults(primitive.agent_type);
    device.params = primitive.params.consume_matching(|name| !name.starts_with(FENCER_PARAM_PREFIX));
    if AGENTS_WITH_DOMAIN_AS_PORT.contains(&device.agent.as_str())
        && !device.params.contains_key("port")
        && let Some(domain) = device.params.remove("domain")
    {
        device.params.insert("port".to_owned(), domain);
    }
    if scope.is_for_running() && device.params.get("action").is_some_and(|action| action == "off") {
        device.params.remove("action");
        omissions.add_harmless_omission(primitive.element, format!("`action=off`: {ONE_FENCING_ACTION}"));
    }
    let mut own_hosts = None;
    if scope.is_for_running() {
        own_hosts = external::replace_agent(&mut device, primitive, omissions);
    }
    let mut plug_by_node = parse_per_node_values(params.consume("host_map").unwrap_or_default(), nodes);
    let fixed_node = PLUG_SELECTION_PARAMS.iter().find_map(|name| find_node(device.params.get(*name)?, nodes));
    let mut fenceable_nodes = find_fenceable_nodes(&params, &plug_by_node, fixed_node, nodes);
    if let Some(hosts) = own_hosts {
        plug_by_node = external::find_plugs(&hosts, &plug_by_node, nodes);
        plug_by_node.retain(|node, _| fenceable_nodes.as_ref().is_none_or(|nodes| nodes.contains(node)));
        if plug_by_node.is_empty() {
            let message =
                format!("`{hosts}` names no node: add the device to `fencing` of the Nodes that it can fence");
            omissions.add_plan_changing_omission(primitive.element, message);
        }
        fenceable_nodes = Some(plug_by_node.keys().cloned().collect());
        plug_by_node.retain(|node, plug| node.as_str() != plug && !device.controls_one_machine());
    }
    let only_node = fenceable_nodes.as_ref().filter(|nodes| nodes.len() == 1).and_then(BTreeSet::first);

    set_plug_for_each_node(&mut device, &params, plug_by_node, only_node, omissions);
    apply_fencing_delay(&mut device, &params, only_node, nodes, omissions);
    let timeout_ms = params.parse_for_off_or_reboot("timeout", parse_duration_ms);
    if let Some(ms) = timeout_ms
        && ms > 0
    {
        device.timeout = Duration::from_millis(ms);
    }
    if let Some(retries) = params.parse_for_off_or_reboot("retries", |text| text.parse().ok()) {
        device.retries = retries;
    }

    report_unsupported_params(&params, omissions);
    report_unknown_hosts(&params, nodes, omissions);
    if fenceable_nodes.is_none() && matches!(params.consume("host_check"), Some("dynamic-list" | "status")) {
        let reason = "hafen does not ask a device which nodes it can fence: remove it from `fencing` of the nodes \
            that it cannot fence";
        params.report_unimported_param("host_check", reason, omissions);
    }
    if fenceable_nodes.is_none() && device.controls_one_machine() && nodes.len() > 1 {
        let message =
            "it controls only one machine, but the CIB does not say which: keep it only in `fencing` of that node";
        omissions.add_plan_changing_omission(primitive.element, message);
    }
    ImportedFenceDevice { device, fenceable_nodes }
}

/// Sets how the agent learns which node to fence. `only_node` is set if the device serves exactly one node.
fn set_plug_for_each_node(
    device: &mut FencingDevice,
    params: &FencerParams<'_, '_>,
    plug_by_node: BTreeMap<NodeId, String>,
    only_node: Option<&NodeId>,
    omissions: &mut OmissionCollector,
) {
    let host_argument = params.consume("host_argument").unwrap_or("plug");
    if host_argument == "none" || super::disk_fencing::becomes_watchdog(&device.agent) {
        return;
    }
    if PLUG_SELECTION_PARAMS.contains(&host_argument) {
        device.targets = plug_by_node;
    } else if let Some(node) = only_node {
        // hafen cannot fill in this non-standard parameter for each node. But the device fences only one node, so a
        // constant value works.
        let plug = plug_by_node.get(node).cloned().unwrap_or_else(|| node.to_string());
        device.params.insert(host_argument.to_owned(), plug);
    } else {
        device.targets = plug_by_node;
        let reason =
            format!("hafen passes the node in `plug`, not in `{host_argument}`: write one device for each node");
        params.report_unimported_param("host_argument", &reason, omissions);
    }
}

/// Applies `pcmk_delay_base`, which is either one duration or a duration for each node.
fn apply_fencing_delay(
    device: &mut FencingDevice,
    params: &FencerParams<'_, '_>,
    only_node: Option<&NodeId>,
    nodes: &[&str],
    omissions: &mut OmissionCollector,
) {
    let Some(text) = params.consume("delay_base") else { return };
    let delay_by_node = parse_per_node_values(text, nodes);
    let delay_ms = match only_node.and_then(|node| delay_by_node.get(node)) {
        Some(delay) => parse_duration_ms(delay),
        None if text.contains(':') => None,
        None => parse_duration_ms(text),
    };
    match delay_ms {
        Some(ms) => device.delay = Duration::from_millis(ms),
        None => {
            let reason = "a device has one `delay` for all its nodes; two nodes take turns by `pair.delay` instead";
            params.report_unimported_param("delay_base", reason, omissions);
        }
    }
}

/// Reports the `pcmk_…` parameters for which hafen has another way, and consumes those that only repeat a default.
fn report_unsupported_params(params: &FencerParams<'_, '_>, omissions: &mut OmissionCollector) {
    if params.consume("delay_max").and_then(parse_duration_ms).is_some_and(|ms| ms > 0) {
        params.report_unimported_param(
            "delay_max",
            "hafen has no random delays: two nodes take turns by `pair.delay` in the Cluster",
            omissions,
        );
    }
    for (name, pair) in params.0.params.iter() {
        let Some(name) = name.strip_prefix(FENCER_PARAM_PREFIX) else { continue };
        let value = pair.value.trim();
        if name == "reboot_action" && value == "off" {
            params.report_unimported_param(name, ONE_FENCING_ACTION, omissions);
        } else if name.strip_suffix("_action") == Some(value) {
            pair.element.consume();
        }
    }
}

/// Reports the entries of `pcmk_host_list` and `pcmk_host_map` that name no imported node.
fn report_unknown_hosts(params: &FencerParams<'_, '_>, nodes: &[&str], omissions: &mut OmissionCollector) {
    for (name, separators) in [("host_list", HOST_LIST_SEPARATORS), ("host_map", HOST_MAP_SEPARATORS)] {
        let Some(pair) = params.pair(name) else { continue };
        let entries = split_entries(pair.value, separators);
        let hosts = entries.iter().filter_map(|entry| entry.split([':', '=']).next());
        let unknown_hosts: Vec<&str> =
            hosts.filter(|host| !host.is_empty() && find_node(host, nodes).is_none()).collect();
        if !unknown_hosts.is_empty() {
            let message = format!("`{FENCER_PARAM_PREFIX}{name}`: there is no node `{}`", unknown_hosts.join("`, `"));
            omissions.add_harmless_omission(pair.element, message);
        }
    }
}

/// The nodes that a device can fence, or `None` if the configuration does not say. `fixed_node` is the node that the
/// agent's `port`, `plug` or `nodename` parameter names.
fn find_fenceable_nodes(
    params: &FencerParams<'_, '_>,
    plug_by_node: &BTreeMap<NodeId, String>,
    fixed_node: Option<NodeId>,
    nodes: &[&str],
) -> Option<BTreeSet<NodeId>> {
    // With these values of `pcmk_host_check`, Pacemaker does not take the fenceable nodes from `pcmk_host_list` or
    // `pcmk_host_map`. The map then only translates node names to plugs.
    if matches!(params.consume("host_check"), Some("none" | "dynamic-list" | "status")) {
        return None;
    }
    let host_list = params.consume("host_list").unwrap_or_default();
    if host_list.is_empty() && params.consume("host_map").is_none_or(str::is_empty) {
        return fixed_node.map(|node| BTreeSet::from([node]));
    }
    let listed_nodes = host_list.split(HOST_LIST_SEPARATORS).filter_map(|name| find_node(name, nodes));
    Some(listed_nodes.chain(plug_by_node.keys().cloned()).collect())
}

/// Reads one value per node, such as `n1:7;n2:8,9`. `=` and spaces are allowed as separators too.
fn parse_per_node_values(text: &str, nodes: &[&str]) -> BTreeMap<NodeId, String> {
    let mut values = BTreeMap::new();
    for entry in split_entries(text, HOST_MAP_SEPARATORS) {
        if let Some((name, value)) = entry.split_once([':', '='])
            && let Some(node) = find_node(name, nodes)
        {
            values.insert(node, value.trim().to_owned());
        }
    }
    values
}

/// A backslash makes the next character a part of its entry, as in `n1:db\ prod`.
fn split_entries(text: &str, separators: &[char]) -> Vec<String> {
    let mut entries = Vec::new();
    let mut entry = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        if character == '\\' {
            entry.extend(characters.next());
        } else if separators.contains(&character) {
            entries.push(std::mem::take(&mut entry));
        } else {
            entry.push(character);
        }
    }
    entries.push(entry);
    entries
}

/// Finds a node by its name. Case is ignored, as in Pacemaker's fencer.
fn find_node(name: &str, nodes: &[&str]) -> Option<NodeId> {
    nodes.iter().find(|node| node.eq_ignore_ascii_case(name.trim())).map(|node| NodeId::new(*node))
}

#[cfg(test)]
mod tests;
