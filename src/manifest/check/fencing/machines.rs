//! Checks that each fencing device switches the machine of its own node and of no other.
//!
//! It reads the fencing levels of all nodes and the metadata of the fence agents. It reports two nodes whose devices
//! switch the same machine, and devices that would answer "off" for a node that they do not know.
//!
//! Whether two device addresses mean the same machine is decided in `model::spec::power_control`. A machine that has
//! several host names is not recognised as one machine.

use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::resolve_device;
use crate::schema::raw::RawFencingDevice;
use crate::yaml::tree::SourceSpan;
use hafen_model::{AgentCatalogue, DeviceId, FencingDevice, NodeId, SecretRef, non_power_fencing_method};
use std::collections::BTreeMap;

/// A fence agent for tests, which does not switch any machine off.
const DUMMY_FENCE_AGENT: &str = "fence_dummy";
/// Fence agents that control several machines although they have the parameter `port_as_ip`. Every other agent with
/// that parameter controls only one machine.
const MULTI_MACHINE_FENCE_AGENTS: [&str; 2] = ["fence_powerman", "fence_vmware"];

pub fn check(tree: &DocumentTree, catalogue: &AgentCatalogue, report: &mut FindingReport) {
    let mut devices: BTreeMap<&str, (DeviceId, FencingDevice)> = BTreeMap::new();
    for (doc, raw) in tree.devices() {
        let device = device_for_comparison(raw);
        check_missing_as_off_param(doc, &device, report);
        // Skip devices that hafen never fences with: `stonith:` agents, the dummy agent, and agents that do not cut
        // power.
        let is_unsupported =
            device.agent.starts_with(FencingDevice::STONITH_PREFIX) || device.agent == DUMMY_FENCE_AGENT;
        if is_unsupported || non_power_fencing_method(&raw.agent, [].iter()).is_some() {
            continue;
        }
        devices.insert(&doc.name, (DeviceId::new(doc.name.as_str()), device));
    }
    let nodes: Vec<(NodeId, &ManifestDoc)> =
        tree.nodes().map(|(doc, _)| (NodeId::new(doc.name.as_str()), doc)).collect();
    let mut device_uses: Vec<(&NodeId, &DeviceId, &FencingDevice)> = Vec::new();
    let mut use_locations: Vec<(&ManifestDoc, SourceSpan)> = Vec::new();
    for ((node, doc), (_, raw)) in nodes.iter().zip(tree.nodes()) {
        for (level_index, level) in raw.fencing.iter().flatten().enumerate() {
            for (device_index, name) in level.iter().enumerate() {
                let Some((name, device)) = devices.get(name.0.as_str()) else { continue };
                device_uses.push((node, name, device));
                use_locations.push((doc, doc.span(&["fencing", &level_index.to_string(), &device_index.to_string()])));
            }
        }
    }

    for (use_index, other_index) in
        FencingDevice::find_conflicts(&device_uses, |device| device_controls_one_machine(device, catalogue))
    {
        let (node, name, device) = device_uses[use_index];
        let (other_node, other_name, _) = device_uses[other_index];
        let (doc, span) = use_locations[use_index];
        let (other_doc, other_span) = use_locations[other_index];
        let location = report.format_location(other_doc.file, other_span);
        let message = if name == other_name {
            format!("`{name}` powers off the same machine for `{node}` and for `{other_node}` ({location})")
        } else {
            format!("`{name}` of `{node}` powers off the same machine as `{other_name}` of `{other_node}` ({location})")
        };
        let help = if name != other_name {
            format!("fix the address or plug of `{name}` or `{other_name}`; one was probably copied from the other")
        } else if device_controls_one_machine(device, catalogue) {
            format!("`{}` controls only one machine; give `{node}` its own device", device.agent)
        } else {
            format!("set each node's plug or name on the device only in `targets`, as in `{node}: …`")
        };
        report.add(Code::NodesFenceSameMachine, doc.file, span, message, Some(help));
    }
}

fn check_missing_as_off_param(doc: &ManifestDoc, device: &FencingDevice, report: &mut FindingReport) {
    if !device.reports_missing_as_off() {
        return;
    }
    let params = device.params.keys().map(|name| ("params", name));
    let secrets = device.secrets.keys().map(|name| ("secrets", name));
    let Some((section, name)) = params.chain(secrets).find(|(_, name)| name.replace('-', "_") == "missing_as_off")
    else {
        return;
    };
    let message = format!(
        "with `{name}`, the device reports `off` for a node that it does not know, even if that node is running"
    );
    let span = doc.key_span(&[section, name]);
    report.add(Code::UnknownNodeReportedOff, doc.file, span, message, Some("remove the line".into()));
}

/// Whether a fencing device controls only one machine. According to the agent's metadata, this is so if the agent has
/// no plug parameter, or if the plug can only be the device's own IP address.
fn device_controls_one_machine(device: &FencingDevice, catalogue: &AgentCatalogue) -> bool {
    let Some(metadata) = catalogue.metadata.get(&device.agent) else {
        return device.controls_one_machine();
    };
    let takes_plug = ["plug", "port", "nodename"].into_iter().any(|name| metadata.parameters.contains_key(name));
    let is_plug_an_address =
        metadata.parameters.contains_key("port_as_ip") && !MULTI_MACHINE_FENCE_AGENTS.contains(&device.agent.as_str());
    !takes_plug || is_plug_an_address
}

/// Converts a FencingDevice document to the model, to compare it with other devices. Secrets are not resolved: each
/// becomes a file reference that merely identifies it.
fn device_for_comparison(raw: &RawFencingDevice) -> FencingDevice {
    let mut device = resolve_device(raw);
    for (name, secret) in raw.secrets.iter().flatten() {
        let sops_reference = secret.sops.as_ref().map(|sops| format!("{} {}", sops.file, sops.key));
        let file = secret.file.clone().or(sops_reference).or(secret.age.clone()).unwrap_or_default();
        device.secrets.insert(name.clone(), SecretRef::File { file });
    }
    device
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent_snapshot;

    /// Whether a device controls a single machine is decided in two ways: from a list of agent names for a stored spec,
    /// and from the agent's metadata during a push. Both must give the same answer.
    #[test]
    fn the_list_of_single_machine_agents_matches_the_snapshot() {
        let names = include_str!("../../agents.txt");
        let names = names.lines().filter(|line| line.starts_with("fence_")).filter_map(|line| line.split(';').next());
        let names = names.map(str::to_owned).collect();
        let catalogue = agent_snapshot::complete(AgentCatalogue::default(), &names);
        for agent in catalogue.metadata.keys() {
            let raw = serde_json::from_value(serde_json::json!({ "agent": agent })).unwrap();
            let device = device_for_comparison(&raw);
            let is_single_machine_by_metadata = device_controls_one_machine(&device, &catalogue);
            if non_power_fencing_method(agent, [].iter()).is_none()
                && ![DUMMY_FENCE_AGENT, "fence_rcd_serial"].contains(&&**agent)
            {
                assert_eq!(device.controls_one_machine(), is_single_machine_by_metadata, "{agent}");
            }
        }
        assert!(catalogue.metadata.len() > 60);
    }
}
