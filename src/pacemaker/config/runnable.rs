//! Says which parts of a CIB hafen can plan but not run, and what to write instead.
//!
//! The readers ask this module only if they import for a running cluster. They replace such parts, or leave them out.

use super::fence_devices::external::has_equivalent;
use super::fencing::fence_device_with_defaults;
use super::nvpairs::{NvPairs, to_owned_map};
use super::resources::{CibPrimitive, CibResources, agent_ref, remote_connection_agent};
use super::rules::ResourceAgentRuleInput;
use crate::omissions::OmissionCollector;
use crate::xml::XmlElement;
use hafen_model::agent::known_agents;
use hafen_model::{AgentRef, FencingDevice, NodeDefinition, Resource, non_power_fencing_method};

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
    if agent.is_runnable() || equivalent_unit(class, agent_type).is_some() {
        return None;
    }
    Some(format!(
        "hafen does not run the agent `{agent_type}` of the class `{class}`: write a Resource with an `ocf:` or \
         `systemd:` agent"
    ))
}

/// systemd generates a unit for each script in /etc/init.d that has none, and drops `.sh` from its name.
pub(crate) fn equivalent_unit(class: &str, agent_type: &str) -> Option<AgentRef> {
    if !matches!(class, "lsb" | "service" | "upstart") {
        return None;
    }
    let name = agent_type.trim_start_matches("/etc/init.d/").trim_end_matches(".sh");
    format!("systemd:{name}").parse().ok()
}

pub(crate) fn replace_by_unit(
    primitive: &CibPrimitive<'_>,
    resource: &mut Resource,
    omissions: &mut OmissionCollector,
) {
    let CibPrimitive { element, class, agent_type, .. } = *primitive;
    let Some(unit) = equivalent_unit(class, agent_type) else { return };
    let message = format!(
        "`{class}:{agent_type}` becomes `{unit}`: check that the unit is active where the service runs; if it only \
         wraps an init script, add a `health` check, because systemd does not call the script's `status`"
    );
    omissions.add_plan_changing_omission(element, message);
    resource.agent = unit;
    for name in std::mem::take(&mut resource.params).keys() {
        omissions.add_harmless_omission(element, format!("`{name}` is not imported, because a unit has no parameters"));
    }
}

/// Reports what an agent gets from Pacemaker in ways that the CIB does not show.
pub(crate) fn report_needs_of_agents(cib_resources: &CibResources<'_>, omissions: &mut OmissionCollector) {
    for (name, resource) in &cib_resources.resources {
        let Some(primitive) = cib_resources.primitives.get(name.as_str()) else { continue };
        if resource.drbd_resource().is_some() {
            let message = "DRBD's `crm-fence-peer` handler needs Pacemaker: replace it by `hafen-fence-peer`, and add a \
                           `promoteIf` (see `hafen explain HA0568`)";
            omissions.add_harmless_omission(primitive.element, message);
        }
        for message in known_agents::unanswered_calls(&resource.agent) {
            omissions.add_plan_changing_omission(primitive.element, *message);
        }
    }
}

/// A promotion score says which replica has the data at this moment. As a label in git, it would outlive that.
pub(crate) fn remove_promotion_scores(
    node: &mut NodeDefinition,
    element: XmlElement<'_>,
    cib_resources: &CibResources<'_>,
    omissions: &mut OmissionCollector,
) {
    for name in cib_resources.resources.keys() {
        if node.labels.remove(&format!("master-{name}")).is_some() {
            let message = format!(
                "the promotion score of `{name}` is not imported: if hafen finds no running primary, run \
                 `hafen shim crm_master -r {name} -l forever -v 1` on the node of the last one"
            );
            omissions.add_harmless_omission(element, message);
        }
    }
}

fn why_fence_device_cannot_run(agent_type: &str, params: &NvPairs<'_>) -> Option<String> {
    let device = FencingDevice { params: to_owned_map(&params.values()), ..fence_device_with_defaults(agent_type) };
    if device.is_runnable() || has_equivalent(agent_type) {
        return None;
    }
    Some(match non_power_fencing_method(&device.agent, device.params.keys()) {
        Some(method) => format!(
            "`{agent_type}` {method} and does not cut power: write a FencingDevice for a BMC, a PDU or the `watchdog`"
        ),
        None => format!("hafen does not run `{agent_type}`: write a FencingDevice with an agent named `fence_…`"),
    })
}
