//! Checks that each fencing device switches the machine of its own node and of no other.
//!
//! Input → output: the fencing levels of all nodes and the metadata of the agents → findings: two nodes whose devices
//! switch the same machine, and devices that report "off" for nodes that they do not know.
//!
//! Deliberately absent: which spellings mean the same device (`model::fabric`), and machines that have several host
//! names.

use crate::document::{Doc, DocumentTree};
use crate::findings::Code;
use crate::findings::FindingReport;
use crate::schema::raw::{RawFencingDevice, RawSecret};
use crate::yaml::tree::SourceSpan;
use hafen_model::{
    AgentCatalogue, AgentMetadata, DeviceId, FencingDevice, NodeId, SecretRef, non_power_fencing_method,
};
use std::collections::BTreeMap;

/// A test agent that switches no machine.
const DUMMY_AGENT: &str = "fence_dummy";
/// Agents that take a plug although they have `port_as_ip`. All other agents with that parameter control only one
/// machine.
const MULTI_PLUG_AGENTS: [&str; 2] = ["fence_powerman", "fence_vmware"];

pub fn check(tree: &DocumentTree, catalogue: &AgentCatalogue, report: &mut FindingReport) {
    let mut devices: BTreeMap<&str, (DeviceId, FencingDevice)> = BTreeMap::new();
    for (doc, raw) in tree.devices() {
        let device = to_device(raw);
        check_missing_as_off(doc, &device, report);
        // Skip devices that are never used: planned ones, and ones that prove nothing.
        let is_foreign = device.agent.starts_with(FencingDevice::STONITH_PREFIX) || device.agent == DUMMY_AGENT;
        if is_foreign || non_power_fencing_method(&raw.agent, [].iter()).is_some() {
            continue;
        }
        devices.insert(&doc.name, (DeviceId::new(doc.name.as_str()), device));
    }
    let nodes: Vec<(NodeId, &Doc)> = tree.nodes().map(|(doc, _)| (NodeId::new(doc.name.as_str()), doc)).collect();
    let mut uses: Vec<(&NodeId, &DeviceId, &FencingDevice)> = Vec::new();
    let mut use_locations: Vec<(&Doc, SourceSpan)> = Vec::new();
    for ((node, doc), (_, raw)) in nodes.iter().zip(tree.nodes()) {
        for (level_index, level) in raw.fencing.iter().flatten().enumerate() {
            for (device_index, name) in level.iter().enumerate() {
                let Some((name, device)) = devices.get(name.0.as_str()) else { continue };
                uses.push((node, name, device));
                use_locations.push((doc, doc.span(&["fencing", &level_index.to_string(), &device_index.to_string()])));
            }
        }
    }
    let is_single_machine = |device: &FencingDevice| match catalogue.metadata.get(&device.agent) {
        Some(metadata) => controls_one_machine(&device.agent, metadata),
        None => device.controls_one_machine(),
    };
    for (use_index, other_index) in FencingDevice::find_conflicts(&uses, is_single_machine) {
        let ((node, name, device), (other_node, other_name, _)) = (uses[use_index], uses[other_index]);
        let ((doc, span), (other_doc, other_span)) = (use_locations[use_index], use_locations[other_index]);
        let location = report.format_location(other_doc.file, other_span);
        let message = if name == other_name {
            format!("`{name}` switches one machine for `{node}` and for `{other_node}` ({location})")
        } else {
            format!(
                "`{name}` of `{node}` switches the machine that `{other_name}` switches for `{other_node}` ({location})"
            )
        };
        let help = match name == other_name {
            true if is_single_machine(device) => {
                format!("`{}` knows one machine: give `{node}` a device of its own", device.agent)
            }
            true => format!("say what the device calls each of them in `targets`, as in `{node}: …`, and nowhere else"),
            false => format!("correct the address or plug of `{name}` or `{other_name}`: one was copied"),
        };
        report.add(Code::SharedMachine, doc.file, span, message, Some(help));
    }
}

fn check_missing_as_off(doc: &Doc, device: &FencingDevice, report: &mut FindingReport) {
    if !device.reports_missing_as_off() {
        return;
    }
    let is_missing_as_off = |name: &&String| name.replace('-', "_") == "missing_as_off";
    let section = if device.params.keys().any(|name| is_missing_as_off(&name)) { "params" } else { "secrets" };
    let name = device
        .params
        .keys()
        .chain(device.secrets.keys())
        .find(is_missing_as_off)
        .map_or("missing_as_off", String::as_str);
    let message =
        format!("with `{name}` the device reports `off` for a node that it does not know, although the node may run");
    let span = doc.key_span(&[section, name]);
    report.add(Code::MissingIsOff, doc.file, span, message, Some("remove the line".into()));
}

/// Whether the agent controls only one machine, judged by its metadata: it has no parameter for a plug, or that
/// parameter can only be an address.
fn controls_one_machine(agent: &str, metadata: &AgentMetadata) -> bool {
    let has_parameter = |name: &str| metadata.parameters.contains_key(name);
    let takes_plug = ["plug", "port", "nodename"].into_iter().any(has_parameter);
    !takes_plug || (has_parameter("port_as_ip") && !MULTI_PLUG_AGENTS.contains(&agent))
}

/// The device as it is in the spec. For secrets, only the reference to a file is filled in.
fn to_device(raw: &RawFencingDevice) -> FencingDevice {
    let to_string_pair = |(name, value): (&String, &crate::schema::raw::RawString)| (name.clone(), value.0.clone());
    let secret = |(name, secret): (&String, &RawSecret)| {
        let sops_reference = secret.sops.as_ref().map(|sops| format!("{} {}", sops.file, sops.key));
        let file = secret.file.clone().or(sops_reference).or(secret.age.clone()).unwrap_or_default();
        (name.clone(), SecretRef::File { file })
    };
    FencingDevice {
        params: raw.params.iter().flatten().map(to_string_pair).collect(),
        secrets: raw.secrets.iter().flatten().map(secret).collect(),
        targets: raw
            .targets
            .iter()
            .flatten()
            .map(to_string_pair)
            .map(|(node, plug)| (NodeId::new(node), plug))
            .collect(),
        ..FencingDevice::new(raw.agent.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent_snapshot;

    /// Stored manifests are judged by the agent's name, and a push by the agent's metadata. Both must give the same
    /// answer.
    #[test]
    fn the_list_of_single_machine_agents_matches_the_snapshot() {
        let names = include_str!("../../agents.txt");
        let names = names.lines().filter(|line| line.starts_with("fence_")).filter_map(|line| line.split(';').next());
        let names = names.map(str::to_owned).collect();
        let catalogue = agent_snapshot::complete(AgentCatalogue::default(), &names);
        for (agent, metadata) in &catalogue.metadata {
            let raw = serde_json::from_value(serde_json::json!({ "agent": agent })).unwrap();
            let device = to_device(&raw);
            let by_metadata = controls_one_machine(agent, metadata);
            if non_power_fencing_method(agent, [].iter()).is_none()
                && ![DUMMY_AGENT, "fence_rcd_serial"].contains(&&**agent)
            {
                assert_eq!(device.controls_one_machine(), by_metadata, "{agent}");
            }
        }
        assert!(catalogue.metadata.len() > 60);
    }
}
