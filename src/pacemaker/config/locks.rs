//! Applies two Pacemaker features: `resource-discovery`, which skips probes on some nodes, and `shutdown-lock`, which
//! makes a resource wait until its cleanly stopped node returns.
//!
//! Both are applied after the spec and the state have been read. Skipped probes add probe results to the state, and
//! shutdown locks add Locations to the spec.

use super::nvpairs::NvPairs;
use super::resources::CibResources;
use super::rules::CibNodeProperties;
use crate::status::nodes::{CibNodeStatus, ImportedNode};
use crate::status::sections::lrm_resources;
use crate::status::{PLACEHOLDER_LOG_INDEX, incarnation};
use crate::xml::XmlElement;
use hafen_model::{InstanceId, Location, MonitorResult, NodeId, NodeSelector, ResourceId, Spec, Strength};
use hafen_state::{ClaimKey, Probe, ProbeKey, State};

/// Adds a "stopped" probe result for each pair of resource and node in `skipped_probes`, because Pacemaker does not
/// probe there.
pub(crate) fn record_skipped_probes(
    state: &mut State,
    spec: &Spec,
    cib_resources: &CibResources<'_>,
    skipped_probes: &[(&str, &str)],
) {
    for (name, node) in skipped_probes {
        for member in cib_resources.primitives_of(name) {
            let Some(resource) = spec.resources.get(member) else { continue };
            let identity = resource.identity_digest();
            let key = ProbeKey { resource: ResourceId::new(member), node: NodeId::new(*node) };
            let incarnation = incarnation(node);
            let text = String::new();
            state.probes.entry(key).or_insert(Probe {
                incarnation,
                identity,
                reading: MonitorResult::Stopped,
                recorded_at: PLACEHOLDER_LOG_INDEX,
                text,
            });
        }
    }
}

/// Applies `shutdown-lock` (see Pacemaker Explained): a resource whose node was shut down cleanly is forbidden on all
/// other nodes. Returns the `lrm_resource` elements of the locked resources.
pub(crate) fn apply_shutdown_locks<'a>(
    spec: &mut Spec,
    cib_resources: &CibResources<'_>,
    node_properties: &[CibNodeProperties<'_>],
    nodes: &[ImportedNode<'a>],
    options: &NvPairs<'_>,
    state: &State,
    now_secs: Option<i64>,
) -> Vec<XmlElement<'a>> {
    let mut locked_histories = Vec::new();
    if !options.bool_or(&["shutdown-lock"], false) {
        return locked_histories;
    }
    let lock_limit_secs = options.duration_ms(&["shutdown-lock-limit"]).unwrap_or(0) / 1000;
    for node in nodes {
        let name = node_properties[node.node_properties_index].name;
        let is_down_or_stopping = node.cib_status != CibNodeStatus::Online || node.is_shutting_down;
        for element in lrm_resources(node.state_element) {
            let Some(primitive) = cib_resources.primitives.get(element.id()) else { continue };
            if primitive.clone_id.is_some() || primitive.is_fence_device() {
                continue;
            }
            let locked_since_secs = element
                .attr("shutdown-lock")
                .and_then(|locked_since_secs| locked_since_secs.parse::<i64>().ok())
                .filter(|locked_since_secs| *locked_since_secs > 0);
            let has_expired = lock_limit_secs > 0
                && locked_since_secs.zip(now_secs).is_some_and(|(locked_since_secs, now_secs)| {
                    now_secs >= locked_since_secs.saturating_add_unsigned(lock_limit_secs)
                });
            let key = ClaimKey { instance: InstanceId::plain(primitive.element.id()), node: NodeId::new(name) };
            let is_stopping = state.claims.contains_key(&key) && node.is_shutting_down;
            if !is_down_or_stopping || has_expired || (locked_since_secs.is_none() && !is_stopping) {
                continue;
            }
            let other_nodes: Vec<NodeId> = spec.nodes.keys().filter(|other| other.as_str() != name).cloned().collect();
            let nodes = NodeSelector::Names(other_nodes);
            let location = Location { strength: Strength::Forbidden, ..Location::new(element.id(), nodes) };
            spec.locations.insert(format!("shutdown-lock-{}", element.id()), location);
            locked_histories.push(element);
        }
    }
    locked_histories
}
