//! Collects the fence devices of a cluster, and the fencing levels of each node.
//!
//! See Pacemaker Explained, "Fencing Topologies". `fence_devices` reads the parameters of a single device.

use super::fence_devices::{ImportedFenceDevice, read_fence_device};
use super::nvpairs::NvPairs;
use super::pattern;
use super::resources::CibResources;
use super::rules::CibNodeProperties;
use crate::omissions::OmissionCollector;
use crate::scope::ImportScope;
use crate::status::sections::{lrm_resources, node_states};
use crate::xml::XmlElement;
use hafen_model::{DeviceId, FencingDevice};
use std::collections::BTreeMap;

/// Reads every fence device that is configured or appears in an operation history. If there is no device and watchdog
/// fencing is enabled, returns one device for the watchdog.
pub(crate) fn read_fence_devices<'a>(
    cib_resources: &CibResources<'a>,
    options: &NvPairs<'a>,
    status: Option<XmlElement<'a>>,
    nodes: &[&str],
    scope: &ImportScope,
    omissions: &mut OmissionCollector,
) -> BTreeMap<DeviceId, ImportedFenceDevice> {
    let mut devices = BTreeMap::new();
    let primitives = cib_resources.primitives.iter().filter(|(_, primitive)| primitive.is_fence_device());
    for (name, primitive) in primitives.chain(&cib_resources.fence_devices) {
        devices.insert(DeviceId::new(*name), read_fence_device(primitive, nodes, scope, omissions));
    }
    for element in node_states(status).flat_map(|state| lrm_resources(Some(state))) {
        // Strip the replica number (`id:N`): all replicas of a cloned fence device count as one device.
        let name = element.id().split(':').next().unwrap_or("");
        if element.attr("class") == Some("stonith") && !devices.contains_key(name) {
            let agent = element.attr("type").unwrap_or("");
            devices.insert(
                DeviceId::new(name),
                ImportedFenceDevice { device: fence_device_with_defaults(agent), fenceable_nodes: None },
            );
        }
    }
    let watchdog_timeout_ms = options.duration_ms(&["fencing-watchdog-timeout", "stonith-watchdog-timeout"]);
    if options.bool_or(&["have-watchdog"], false) && watchdog_timeout_ms.is_some_and(|ms| ms > 0) && devices.is_empty()
    {
        options.consume(&["have-watchdog"]);
        devices.insert(
            DeviceId::new("watchdog"),
            ImportedFenceDevice { device: fence_device_with_defaults("watchdog"), fenceable_nodes: None },
        );
    }
    devices
}

/// A device with this agent and no other settings. A legacy Linux-HA agent (one not named `fence_…`) gets the prefix
/// `stonith:`. hafen shows such an agent in plans, but never runs it.
pub(crate) fn fence_device_with_defaults(agent: &str) -> FencingDevice {
    if agent.starts_with("fence_") || agent == "watchdog" {
        FencingDevice::new(agent)
    } else {
        FencingDevice::new(format!("stonith:{agent}"))
    }
}

/// The fencing levels of a node: the levels from `fencing-topology`, or else one level for each device that can fence
/// the node.
///
/// A fencing level is left out if one of its devices can only fence other nodes, because it would switch off the wrong
/// machine.
pub(crate) fn fencing_levels(
    configuration: XmlElement<'_>,
    node_properties: &CibNodeProperties<'_>,
    devices: &BTreeMap<DeviceId, ImportedFenceDevice>,
    scope: &ImportScope,
    omissions: &mut OmissionCollector,
) -> Vec<Vec<DeviceId>> {
    let node = node_properties.name;
    let mut levels: Vec<(u32, Vec<DeviceId>)> = Vec::new();
    let mut has_topology = false;
    let topology = configuration.child("fencing-topology");
    for level in topology.into_iter().flat_map(|topology| topology.children_named("fencing-level")) {
        if !fencing_level_selects_node(level, node_properties) {
            continue;
        }
        level.consume();
        let index = level.parse_attr("index", |index| index.parse().ok()).unwrap_or(1);
        let names = level.consume_attr("devices").unwrap_or("").split(',').map(str::trim);
        let names = names.filter(|name| !name.is_empty()).map(DeviceId::new);
        let (known_names, missing_names): (Vec<DeviceId>, Vec<DeviceId>) =
            names.partition(|name| devices.contains_key(name));
        has_topology |= !known_names.is_empty();
        if let Some(missing) = missing_names.first() {
            // A level proves that a node is off only with all its devices, such as the outlets of two power supplies.
            if scope.is_for_running() {
                let message =
                    format!("its device `{missing}` is not imported: write the level in `fencing` of the Node");
                omissions.add_plan_changing_omission(level, message);
                continue;
            }
            omissions.add_harmless_omission(level, format!("there is no device `{missing}`"));
        }
        if let Some(device) = known_names.iter().find(|device| !devices[*device].can_fence(node)) {
            let message = format!("`{device}` cannot fence `{node}`, so that node does not get this level");
            omissions.add_harmless_omission(level, message);
        } else if !known_names.is_empty() {
            levels.push((index, known_names));
        }
    }
    if !has_topology {
        let usable_devices = devices.iter().filter(|(_, device)| device.can_fence(node));
        return usable_devices.map(|(name, _)| vec![name.clone()]).collect();
    }
    levels.sort_by_key(|(index, _)| *index);
    levels.into_iter().map(|(_, level)| level).collect()
}

/// Whether a `fencing-level` selects a node by its name, by a pattern or by an attribute.
fn fencing_level_selects_node(level: XmlElement<'_>, node_properties: &CibNodeProperties<'_>) -> bool {
    if level.consume_attr("target") == Some(node_properties.name) {
        return true;
    }
    if let Some(pattern) = level.consume_attr("target-pattern")
        && let Some(matching_names) = pattern::matching_names(pattern, std::iter::once(node_properties.name))
        && !matching_names.is_empty()
    {
        return true;
    }
    let value = level.consume_attr("target-attribute").and_then(|name| node_properties.attribute(name));
    value.is_some() && value == level.consume_attr("target-value")
}
