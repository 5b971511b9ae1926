//! Warns of nodes whose services would stay down after a pulled plug.

use super::PLACEHOLDER_DOMAIN;
use crate::document::DocumentTree;
use crate::findings::{Code, FindingReport};
use hafen_model::{Kind, NodeId, Spec};

pub fn check(tree: &DocumentTree, spec: &Spec, report: &mut FindingReport) {
    let voter_count = spec.nodes.values().filter(|node| node.role.votes()).count();
    let has_shared_disk = spec.cluster.pair.as_ref().is_some_and(|pair| pair.disk.is_some());
    let help = if voter_count >= super::MIN_WATCHDOG_VOTERS || has_shared_disk {
        "add a second level with a power switch or with `agent: watchdog`, as in `fencing: [[bmc], [watchdog]]`"
    } else {
        "add a second level with a power switch, as in `fencing: [[bmc], [pdu]]`"
    };
    for name in spec.nodes_needing_their_bmc() {
        if let Some(doc) = tree.find(Kind::Node, name.as_str())
            && !has_stub(spec, name)
        {
            let message = format!("only its BMC can fence `{name}`, and a BMC loses power together with its node");
            report.add(Code::OnlyBmc, doc.file, doc.span(&["fencing"]), message, Some(help.to_owned()));
        }
    }
}

/// A stub has a finding of its own, and may become another kind of device.
fn has_stub(spec: &Spec, node: &NodeId) -> bool {
    let mut addresses = spec.bmcs_of(node).filter_map(|name| spec.devices.get(name)?.params.get("ip"));
    addresses.any(|address| address.ends_with(PLACEHOLDER_DOMAIN))
}
