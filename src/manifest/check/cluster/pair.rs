//! Checks that a cluster with `pair` can break a tie, and warns of the settings that weaken a pair.

use crate::check::fencing::stateless::OPTIONS_FOR_TWO_NODES;
use crate::check::nodes::check_duration_not_zero;
use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use hafen_model::{FencingDevice, Kind, NodeDefinition, Pair, QuorumLoss, Spec};
use std::net::IpAddr;

pub fn check(tree: &DocumentTree, spec: &Spec, report: &mut FindingReport) {
    let Some((doc, raw)) = tree.clusters().next() else { return };
    check_ping_addresses(doc, &["ping"], &spec.cluster.ping, spec, report);
    check_routers(doc, spec, report);
    let (Some(raw_pair), Some(pair)) = (&raw.pair, &spec.cluster.pair) else { return };
    check_duration_not_zero(doc, &["pair", "delay"], raw_pair.delay, report);
    if !check_two_voters(doc, spec, report) {
        return;
    }
    if !spec.cluster.fencing.enabled {
        let help = format!("enable fencing, or remove `pair`; {OPTIONS_FOR_TWO_NODES}");
        let message = "one node of a pair takes over only after it has fenced the other, but fencing is disabled";
        report.add(Code::PairCannotBreakTie, doc.file, doc.key_span(&["pair"]), message, Some(help));
        return;
    }
    for (name, node) in &spec.nodes {
        if let Some(node_doc) = tree.find(Kind::Node, name.as_str()) {
            check_node_fencing(node_doc, node, pair, spec, report);
        }
    }
    check_ping_addresses(doc, &["pair", "ping"], &pair.ping, spec, report);
    check_disk(doc, pair, report);
    check_replicated_resources(tree, spec, report);
}

/// Returns whether the cluster has exactly two nodes, which both vote.
fn check_two_voters(doc: &ManifestDoc, spec: &Spec, report: &mut FindingReport) -> bool {
    let (message, help) = match spec.nodes.iter().find(|(_, node)| !node.role.votes()) {
        _ if spec.nodes.len() > 2 => (
            format!("a pair has two nodes, but there are {}", spec.nodes.len()),
            "remove `pair`; three voters need none",
        ),
        _ if spec.nodes.len() < 2 => ("a pair has two nodes".to_owned(), "add the second Node, or remove `pair`"),
        Some((name, _)) => (format!("both nodes of a pair must vote, but `{name}` does not"), "remove its `role`"),
        None => return true,
    };
    report.add(Code::PairCannotBreakTie, doc.file, doc.key_span(&["pair"]), message, Some(help.to_owned()));
    false
}

fn check_node_fencing(doc: &ManifestDoc, node: &NodeDefinition, pair: &Pair, spec: &Spec, report: &mut FindingReport) {
    let devices: Vec<&FencingDevice> =
        node.fencing.iter().flatten().filter_map(|name| spec.devices.get(name)).collect();
    if devices.is_empty() {
        let message = format!("`{}` has no fencing, so its peer could never continue without it", doc.name);
        let help = format!("list its fencing devices, as in `fencing: [[pdu]]`; {OPTIONS_FOR_TWO_NODES}");
        report.add(Code::PairCannotBreakTie, doc.file, doc.name_span(), message, Some(help));
    } else if devices.iter().any(|device| device.is_watchdog()) {
        if pair.disk.is_some() {
            return;
        }
        let message = format!("the watchdog of `{}` cannot break a tie, because its peer cannot trigger it", doc.name);
        let help =
            "name a disk that both nodes share in `pair.disk`, or replace the watchdog by a power switch".to_owned();
        report.add(Code::PairCannotBreakTie, doc.file, doc.span(&["fencing"]), message, Some(help));
    }
}

/// Released versions accept these addresses in `pair.ping`, so only `ping` is checked.
fn check_routers(doc: &ManifestDoc, spec: &Spec, report: &mut FindingReport) {
    for (index, address) in spec.cluster.ping.iter().enumerate() {
        let message = if matches!(address, IpAddr::V6(address) if address.is_unicast_link_local()) {
            format!("the link-local address {address} does not say on which interface the router is")
        } else if spec.resources.values().any(|resource| resource.floating_address() == Some(*address)) {
            format!("{address} is a floating address, which its node reaches even without a network")
        } else {
            continue;
        };
        let help = "write the router's address in the subnet of the floating addresses".to_owned();
        let span = doc.span(&["ping", &index.to_string()]);
        report.add(Code::ContradictingFields, doc.file, span, message, Some(help));
    }
}

/// A node always reaches its own address, so that says nothing about its network.
fn check_ping_addresses(
    doc: &ManifestDoc,
    path: &[&str],
    addresses: &[IpAddr],
    spec: &Spec,
    report: &mut FindingReport,
) {
    for (index, address) in addresses.iter().enumerate() {
        let owner = spec.nodes.iter().find(|(_, node)| node.addresses.contains(address));
        if owner.is_some() || address.is_loopback() || address.is_unspecified() {
            let message = format!("a node reaches {address} even without a network");
            let help = "write the address of a router that the clients use".to_owned();
            let span = doc.span(&[path, &[&index.to_string()]].concat());
            report.add(Code::ContradictingFields, doc.file, span, message, Some(help));
        }
    }
}

fn check_disk(doc: &ManifestDoc, pair: &Pair, report: &mut FindingReport) {
    if pair.disk.as_deref() == Some(Pair::DISK_PLACEHOLDER) {
        let message = "`pair.disk` is still the placeholder of the import, so neither node could continue alone";
        let help = "name a blank disk that both nodes share, or replace `pair` by a witness".to_owned();
        report.add(Code::UnusableValue, doc.file, doc.span(&["pair", "disk"]), message, Some(help));
    }
    if let Some(path) = pair.disk.as_ref().filter(|path| !path.starts_with('/') || path.contains(char::is_control)) {
        let message = format!("{path:?} is not the absolute path of a disk");
        let help = "write the name under which `ls /dev/disk/by-id` lists the shared disk on both nodes".to_owned();
        report.add(Code::PairCannotBreakTie, doc.file, doc.span(&["pair", "disk"]), message, Some(help));
    }
}

fn check_replicated_resources(tree: &DocumentTree, spec: &Spec, report: &mut FindingReport) {
    let clones = spec.clones_by_resource();
    for (name, resource) in &spec.resources {
        let Some(doc) = tree.find(Kind::Resource, name.as_str()) else { continue };
        if resource.drbd_resource().is_none()
            && resource.quorum_loss == QuorumLoss::Freeze
            && clones.get(name).is_some_and(|clone| clone.promotable.is_some())
        {
            let message = format!("with `quorumLoss: Freeze`, a failover of `{name}` can lose any number of writes");
            let help = "write `quorumLoss: Stop`, or replicate synchronously".to_owned();
            report.add(Code::PairMayLoseWrites, doc.file, doc.span(&["quorumLoss"]), message, Some(help));
        }
    }
}
