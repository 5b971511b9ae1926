//! Checks that each fencing device switches the machine of its own node and of no other.
//!
//! Input → output: the fencing levels of all nodes and the metadata of the agents → findings: two nodes whose devices
//! switch the same machine, and devices that report "off" for nodes that they do not know.
//!
//! Deliberately absent: which spellings mean the same device (`model::fabric`), and machines that have several host
//! names.

use crate::document::{Doc, Tree};
use crate::findings::Code;
use crate::findings::Report;
use crate::schema::raw::{RawFencingDevice, RawSecret};
use crate::yaml::tree::Span;
use hafen_model::{AgentCatalogue, AgentMetadata, DeviceId, FencingDevice, NodeId, SecretRef, no_power_cut};
use std::collections::BTreeMap;

/// A test agent that switches no machine.
const DUMMY: &str = "fence_dummy";
/// Agents that take a plug although they have `port_as_ip`. All other agents with that parameter control only one
/// machine.
const TAKE_PLUGS: [&str; 2] = ["fence_powerman", "fence_vmware"];

pub fn check(tree: &Tree, catalogue: &AgentCatalogue, report: &mut Report) {
    let mut devices: BTreeMap<&str, (DeviceId, FencingDevice)> = BTreeMap::new();
    for (doc, raw) in tree.devices() {
        let device = as_resolved(raw);
        missing_is_off(doc, &device, report);
        // Skip devices that are never used: planned ones, and ones that prove nothing.
        let is_foreign = device.agent.starts_with(FencingDevice::FOREIGN) || device.agent == DUMMY;
        if is_foreign || no_power_cut(&raw.agent, [].iter()).is_some() {
            continue;
        }
        devices.insert(&doc.name, (DeviceId::new(doc.name.as_str()), device));
    }
    let nodes: Vec<(NodeId, &Doc)> = tree.nodes().map(|(doc, _)| (NodeId::new(doc.name.as_str()), doc)).collect();
    let mut uses: Vec<(&NodeId, &DeviceId, &FencingDevice)> = Vec::new();
    let mut places: Vec<(&Doc, Span)> = Vec::new();
    for ((node, doc), (_, raw)) in nodes.iter().zip(tree.nodes()) {
        for (l, level) in raw.fencing.iter().flatten().enumerate() {
            for (d, name) in level.iter().enumerate() {
                let Some((name, device)) = devices.get(name.0.as_str()) else { continue };
                uses.push((node, name, device));
                places.push((doc, doc.span(&["fencing", &l.to_string(), &d.to_string()])));
            }
        }
    }
    let one_machine = |device: &FencingDevice| match catalogue.metadata.get(&device.agent) {
        Some(metadata) => knows_one_machine(&device.agent, metadata),
        None => device.knows_one_machine(),
    };
    for (one, other) in FencingDevice::shared(&uses, one_machine) {
        let ((node, name, device), (other_node, other_name, _)) = (uses[one], uses[other]);
        let ((doc, span), (other_doc, other_span)) = (places[one], places[other]);
        let at = report.place(other_doc.file, other_span);
        let message = if name == other_name {
            format!("`{name}` switches one machine for `{node}` and for `{other_node}` ({at})")
        } else {
            format!("`{name}` of `{node}` switches the machine that `{other_name}` switches for `{other_node}` ({at})")
        };
        let help = match name == other_name {
            true if one_machine(device) => {
                format!("`{}` knows one machine: give `{node}` a device of its own", device.agent)
            }
            true => format!("say what the device calls each of them in `targets`, as in `{node}: …`, and nowhere else"),
            false => format!("correct the address or plug of `{name}` or `{other_name}`: one was copied"),
        };
        report.add(Code::SharedMachine, doc.file, span, message, Some(help));
    }
}

fn missing_is_off(doc: &Doc, device: &FencingDevice, report: &mut Report) {
    if !device.takes_missing_for_off() {
        return;
    }
    let is_it = |name: &&String| name.replace('-', "_") == "missing_as_off";
    let section = if device.params.keys().any(|name| is_it(&name)) { "params" } else { "secrets" };
    let name = device.params.keys().chain(device.secrets.keys()).find(is_it).map_or("missing_as_off", String::as_str);
    let message =
        format!("with `{name}` the device reports `off` for a node that it does not know, although the node may run");
    let span = doc.key_span(&[section, name]);
    report.add(Code::MissingIsOff, doc.file, span, message, Some("remove the line".into()));
}

/// Whether the agent controls only one machine, judged by its metadata: it has no parameter for a plug, or that
/// parameter can only be an address.
fn knows_one_machine(agent: &str, metadata: &AgentMetadata) -> bool {
    let has = |name: &str| metadata.parameters.contains_key(name);
    let takes_plug = ["plug", "port", "nodename"].into_iter().any(has);
    !takes_plug || (has("port_as_ip") && !TAKE_PLUGS.contains(&agent))
}

/// The device as it is in the spec. For secrets, only the reference to a file is filled in.
fn as_resolved(raw: &RawFencingDevice) -> FencingDevice {
    let text = |(name, value): (&String, &crate::schema::raw::Param)| (name.clone(), value.0.clone());
    let secret = |(name, secret): (&String, &RawSecret)| {
        let inside = secret.sops.as_ref().map(|sops| format!("{} {}", sops.file, sops.key));
        let file = secret.file.clone().or(inside).or(secret.age.clone()).unwrap_or_default();
        (name.clone(), SecretRef::File { file })
    };
    FencingDevice {
        params: raw.params.iter().flatten().map(text).collect(),
        secrets: raw.secrets.iter().flatten().map(secret).collect(),
        targets: raw.targets.iter().flatten().map(text).map(|(node, plug)| (NodeId::new(node), plug)).collect(),
        ..FencingDevice::new(raw.agent.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bundled;

    /// Stored manifests are judged by the agent's name, and a push by the agent's metadata. Both must give the same
    /// answer.
    #[test]
    fn the_names_of_agents_for_one_machine_are_those_of_the_snapshot() {
        let names = include_str!("../../agents.txt");
        let names = names.lines().filter(|line| line.starts_with("fence_")).filter_map(|line| line.split(';').next());
        let names = names.map(str::to_owned).collect();
        let known = bundled::complete(AgentCatalogue::default(), &names);
        for (agent, metadata) in &known.metadata {
            let raw = serde_json::from_value(serde_json::json!({ "agent": agent })).unwrap();
            let device = as_resolved(&raw);
            let by_metadata = knows_one_machine(agent, metadata);
            if no_power_cut(agent, [].iter()).is_none() && ![DUMMY, "fence_rcd_serial"].contains(&&**agent) {
                assert_eq!(device.knows_one_machine(), by_metadata, "{agent}");
            }
        }
        assert!(known.metadata.len() > 60);
    }
}
