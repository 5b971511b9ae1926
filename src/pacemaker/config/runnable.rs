//! Says which parts of a CIB hafen can plan but not run, and what to write instead.
//!
//! The readers ask this module only if they import for a running cluster. They leave such parts out.

use super::fencing::fence_device_with_defaults;
use super::nvpairs::{NvPairs, to_owned_map};
use super::resources::{agent_ref, remote_connection_agent};
use super::rules::ResourceAgentRuleInput;
use hafen_model::agent::known_agents;
use hafen_model::{FencingDevice, non_power_fencing_method};

pub(crate) const REMOTE_NODE_MESSAGE: &str =
    "hafen does not run remote nodes: run hafen on that machine, and write a Node with `role: Agent`";
pub(crate) const BUNDLE_MESSAGE: &str =
    "hafen does not run bundles: write a Clone of a Resource with `ocf:heartbeat:podman`, or of a systemd unit";
pub(crate) const TICKET_MESSAGE: &str =
    "hafen cannot grant tickets: set `targetRole: Stopped` for these resources at all sites but one";

/// Why hafen cannot run a primitive, or `None` if it can.
pub(crate) fn why_primitive_cannot_run(
    agent: ResourceAgentRuleInput<'_>,
    params: &NvPairs<'_>,
    meta: &NvPairs<'_>,
) -> Option<String> {
    let ResourceAgentRuleInput { class, provider, agent_type } = agent;
    if class == "stonith" {
        return why_fence_device_cannot_run(agent_type, params);
    }
    if let Some(container) = meta.get(&["container"]) {
        return Some(format!(
            "hafen does not run a resource inside another: write an Order and a Colocation with `{container}`"
        ));
    }
    let agent = agent_ref(class, provider, agent_type);
    if agent == remote_connection_agent() {
        return Some(REMOTE_NODE_MESSAGE.to_owned());
    }
    if let Some((reason, alternative)) = known_agents::why_agent_needs_pacemaker(&agent.to_string()) {
        return Some(format!("`{agent}` works only with Pacemaker, because it {reason}: {alternative}"));
    }
    if agent.is_runnable() {
        return None;
    }
    let alternative = match class {
        "lsb" | "service" | "upstart" => format!("a Resource with `agent: systemd:{agent_type}`, if that unit exists"),
        _ => "a Resource with an `ocf:` or `systemd:` agent".to_owned(),
    };
    Some(format!("hafen does not run the agent `{agent_type}` of the class `{class}`: write {alternative}"))
}

fn why_fence_device_cannot_run(agent_type: &str, params: &NvPairs<'_>) -> Option<String> {
    let device = FencingDevice { params: to_owned_map(&params.values()), ..fence_device_with_defaults(agent_type) };
    if device.is_runnable() {
        return None;
    }
    Some(match non_power_fencing_method(&device.agent, device.params.keys()) {
        Some(method) => format!(
            "`{agent_type}` {method} and does not cut power: write a FencingDevice for a BMC, a PDU or the `watchdog`"
        ),
        None => format!("hafen does not run `{agent_type}`: write a FencingDevice with an agent named `fence_…`"),
    })
}
