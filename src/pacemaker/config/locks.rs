//! Adds the effects of some constraints and of shutdowns: resources that are not probed on a node, and resources that
//! wait for their node to return.
//!
//! Input: state and spec as read so far. Output: probes and locations.

use super::options::Options;
use super::resources::Services;
use super::rules::NodeFacts;
use crate::status::nodes::{Condition, NodeRead};
use crate::status::{AT, incarnation};
use crate::xml::El;
use hafen_model::{Definition, InstanceId, Location, NodeId, NodeSelector, Reading, ResourceId, Spec, Strength};
use hafen_state::{ClaimKey, Probe, ProbeKey, State};

/// Records a resource as stopped on the nodes where it is not probed.
pub(crate) fn unasked(state: &mut State, spec: &Spec, services: &Services<'_>, unasked: &[(&str, &str)]) {
    for (name, node) in unasked {
        for member in services.members(name) {
            let Some(resource) = spec.resources.get(member) else { continue };
            let identity = State::identity(&Definition { resource: resource.clone(), clone: None });
            let key = ProbeKey { resource: ResourceId::new(member), node: NodeId::new(*node) };
            let incarnation = incarnation(node);
            let text = String::new();
            state.probes.entry(key).or_insert(Probe { incarnation, identity, reading: Reading::Stopped, at: AT, text });
        }
    }
}

/// Makes resources wait for their node if it was shut down in good order (Pacemaker Explained, `shutdown-lock`).
/// Returns the histories of these resources.
pub(crate) fn shutdown_locks<'a>(
    spec: &mut Spec,
    services: &Services<'_>,
    facts: &[NodeFacts<'_>],
    nodes: &[NodeRead<'a>],
    options: &Options<'_>,
    state: &State,
    now: Option<i64>,
) -> Vec<El<'a>> {
    let mut locked = Vec::new();
    if !options.is(&["shutdown-lock"], false) {
        return locked;
    }
    let limit = options.get(&["shutdown-lock-limit"]).and_then(crate::values::duration_ms).unwrap_or(0) / 1000;
    for node in nodes {
        let name = facts[node.facts].name;
        let away = node.standing != Condition::Online || node.shutting_down;
        let lrm = node.state.and_then(|state| state.child("lrm")).and_then(|lrm| lrm.child("lrm_resources"));
        for el in lrm.into_iter().flat_map(|resources| resources.all("lrm_resource")) {
            let Some(prim) = services.prims.get(el.id()).filter(|p| p.clone.is_none() && !p.is_fence_device()) else {
                continue;
            };
            let since = el.attr("shutdown-lock").and_then(|since| since.parse::<i64>().ok()).filter(|since| *since > 0);
            let over =
                limit > 0 && since.zip(now).is_some_and(|(since, now)| now >= since.saturating_add_unsigned(limit));
            let key = ClaimKey { instance: InstanceId::plain(prim.el.id()), node: NodeId::new(name) };
            let runs = state.claims.contains_key(&key) && node.shutting_down;
            if !away || over || (since.is_none() && !runs) {
                continue;
            }
            let others: Vec<NodeId> = spec.nodes.keys().filter(|other| other.as_str() != name).cloned().collect();
            let nodes = NodeSelector::Names(others);
            let location = Location { strength: Strength::Forbidden, ..Location::new(el.id(), nodes) };
            spec.locations.insert(format!("shutdown-lock-{}", el.id()), location);
            locked.push(el);
        }
    }
    locked
}
