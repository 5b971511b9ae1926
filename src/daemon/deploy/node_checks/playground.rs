//! Keeps a playground from touching the machine that it runs on, or the servers that copied manifests name.

use super::Findings;
use hafen_model::{AgentRef, Kind, Spec};
use hafen_playground::{FENCE_AGENT, OCF_PROVIDER};

/// Refuses the first thing that needs real machines.
pub(super) fn check_fits_playground(spec: &Spec) -> Findings {
    let mut findings = Findings::default();
    for (name, resource) in &spec.resources {
        if !matches!(&resource.agent, AgentRef::Ocf { provider, .. } if provider == OCF_PROVIDER) {
            let message = format!(
                "{name} needs `{}`, but the playground has no systemd, addresses, disks or guests. \
                 Use `ocf:{OCF_PROVIDER}:process` without `address`, as web.yaml does",
                resource.agent
            );
            findings.refuse(spec, name, message);
        }
    }
    for (name, _) in spec.devices.iter().filter(|(_, device)| device.agent != FENCE_AGENT) {
        let position = spec.origin(Kind::FencingDevice, name.as_str()).map(|origin| format!("{origin}: "));
        findings.refusals.push(format!(
            "{}{name} could switch off a real machine. Use `agent: {FENCE_AGENT}`",
            position.unwrap_or_default()
        ));
    }
    let has_check = spec.files.sets.values().flat_map(|file_set| &file_set.parts).any(|part| part.check.is_some());
    let has_real_address = spec.nodes.values().flat_map(|node| &node.addresses).any(|address| !address.is_loopback());
    for (is_used, setting) in [
        (has_check, "`check`"),
        (!spec.balancing.is_empty(), "`gate`"),
        (spec.cluster.pair.is_some(), "`pair`"),
        (has_real_address, "a node outside of 127.0.0.0/8"),
    ] {
        if is_used {
            findings.refusals.push(format!("{setting} needs real machines. Remove it for the playground"));
        }
    }
    findings.refusals.truncate(1);
    findings
}
