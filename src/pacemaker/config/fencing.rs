//! Collects the fence devices of a cluster, and the fencing levels of each node.
//!
//! See Pacemaker Explained, "Fencing Topologies". `fence_devices` reads the parameters of a single device.

use super::fence_devices::{ImportedFenceDevice, read_fence_device};
use super::options::CibOptions;
use super::pattern;
use super::resources::CibResources;
use super::rules::CibNodeProperties;
use crate::omissions::OmissionCollector;
use crate::status::sections::{lrm_resources, node_states};
use crate::xml::XmlElement;
use hafen_model::{DeviceId, FencingDevice};
use std::collections::BTreeMap;

/// Reads every fence device that is configured or appears in an operation history. If there is no device and watchdog
/// fencing is enabled, returns one device for the watchdog.
pub(crate) fn read_fence_devices<'a>(
    cib_resources: &CibResources<'a>,
    options: &CibOptions<'a>,
    status: Option<XmlElement<'a>>,
    nodes: &[&str],
    omissions: &mut OmissionCollector,
) -> BTreeMap<DeviceId, ImportedFenceDevice> {
    let mut devices = BTreeMap::new();
    for (name, primitive) in cib_resources.primitives.iter().filter(|(_, primitive)| primitive.is_fence_device()) {
        devices.insert(
            DeviceId::new(*name),
            read_fence_device(primitive, fence_device_with_defaults(primitive.agent_type), nodes, omissions),
        );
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
        devices.insert(
            DeviceId::new("watchdog"),
            ImportedFenceDevice { device: fence_device_with_defaults("watchdog"), fenceable_nodes: None },
        );
    }
    devices
}

/// A device with this agent and no other settings. A legacy Linux-HA agent (one not named `fence_…`) gets the prefix
/// `stonith:`. hafen shows such an agent in plans, but never runs it.
fn fence_device_with_defaults(agent: &str) -> FencingDevice {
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
) -> Vec<Vec<DeviceId>> {
    let mut levels = fencing_levels_from_topology(configuration, node_properties, devices);
    if levels.is_empty() {
        levels = devices.keys().map(|device| vec![device.clone()]).collect();
    }
    levels.retain(|level| level.iter().all(|device| devices[device].can_fence(node_properties.name)));
    levels
}

/// The fencing levels that the topology defines for a node, with only the devices that exist.
fn fencing_levels_from_topology(
    configuration: XmlElement<'_>,
    node_properties: &CibNodeProperties<'_>,
    devices: &BTreeMap<DeviceId, ImportedFenceDevice>,
) -> Vec<Vec<DeviceId>> {
    let Some(topology) = configuration.child("fencing-topology") else { return Vec::new() };
    let mut levels: Vec<(u32, Vec<DeviceId>)> = Vec::new();
    for level in topology.children_named("fencing-level") {
        if !fencing_level_selects_node(level, node_properties) {
            continue;
        }
        let index = level.attr("index").and_then(|index| index.parse().ok()).unwrap_or(1);
        let names = level.attr("devices").unwrap_or("").split(',').map(str::trim).map(DeviceId::new);
        let known_names: Vec<DeviceId> = names.filter(|name| devices.contains_key(name)).collect();
        if !known_names.is_empty() {
            levels.push((index, known_names));
        }
    }
    levels.sort_by_key(|(index, _)| *index);
    levels.into_iter().map(|(_, level)| level).collect()
}

/// Whether a `fencing-level` selects a node by its name, by a pattern or by an attribute.
fn fencing_level_selects_node(level: XmlElement<'_>, node_properties: &CibNodeProperties<'_>) -> bool {
    if level.attr("target") == Some(node_properties.name) {
        return true;
    }
    if let Some(pattern) = level.attr("target-pattern")
        && let Some(matching_names) = pattern::matching_names(pattern, std::iter::once(node_properties.name))
        && !matching_names.is_empty()
    {
        return true;
    }
    let value = level.attr("target-attribute").and_then(|name| node_properties.attribute(name));
    value.is_some() && value == level.attr("target-value")
}
