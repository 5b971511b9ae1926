//! What templates see of a commit: its nodes and services.

use hafen_model::{
    FileSets, Location, NodeFacts, NodeId, NodeRole, NodeSelector, ResourceId, Role, ServiceFacts, Spec, Strength,
};
use std::collections::BTreeMap;

/// The nodes and services of a spec, with no sets yet. `addresses`: the `address` of each resource that has one.
pub fn facts(spec: &Spec, addresses: &BTreeMap<ResourceId, String>) -> FileSets {
    let mut all = FileSets::default();
    for (name, node) in &spec.nodes {
        let addresses = node.addresses.iter().map(ToString::to_string).collect();
        all.nodes.insert(name.clone(), NodeFacts { addresses, labels: node.labels.clone() });
    }
    // The members of a group run together, so a Location of one counts for all.
    let mut first: BTreeMap<&ResourceId, &ResourceId> = BTreeMap::new();
    for name in spec.groups.keys().chain(spec.clones.keys()) {
        let members = spec.primitives_of(name);
        let Some(head) = members.first().copied() else { continue };
        first.extend(members.into_iter().chain([name]).map(|member| (member, head)));
    }
    let head = |name: &ResourceId| first.get(name).copied().unwrap_or(name).clone();
    let mut locations: BTreeMap<ResourceId, Vec<&Location>> = BTreeMap::new();
    for location in spec.locations.values().filter(|location| location.role != Some(Role::Promoted)) {
        locations.entry(head(&location.resource)).or_default().push(location);
    }
    let clones = spec.clones_by_resource();
    for name in spec.resources.keys().chain(spec.groups.keys()).chain(spec.clones.keys()) {
        let Some(last) = spec.primitives_of(name).pop() else { continue };
        let service = ServiceFacts {
            resource: last.clone(),
            address: addresses.get(last).cloned(),
            params: spec.resources.get(last).map(|resource| resource.params.clone()).unwrap_or_default(),
            homes: homes(spec, last, locations.get(&head(name)).map_or(&[], Vec::as_slice)),
            many: clones.get(last).is_some_and(|clone| clone.promotable.is_none()),
        };
        all.services.insert(name.clone(), service);
    }
    all
}

/// The nodes that the Locations of its group leave to a resource. A rule excludes no node, because its result can
/// change. Neither does the Location of another member, without which this one may still run.
fn homes(spec: &Spec, resource: &ResourceId, locations: &[&Location]) -> Vec<NodeId> {
    let binds =
        |location: &&&Location| location.resource == *resource || !spec.resources.contains_key(&location.resource);
    let nodes = spec.nodes.iter().filter(|(name, node)| {
        let selects = |location: &Location| match &location.nodes {
            NodeSelector::Rule(_) => None,
            fixed => Some(fixed.matches(name, &node.labels, &|_| None, 0)),
        };
        let bans = |location: &&Location| {
            matches!(
                (location.strength, selects(location)),
                (Strength::Required, Some(false)) | (Strength::Forbidden, Some(true))
            )
        };
        let named = spec.cluster.symmetric || locations.iter().any(|location| selects(location) != Some(false));
        node.role.runs_resources()
            && node.role != NodeRole::Remote
            && named
            && !locations.iter().filter(binds).any(bans)
    });
    nodes.map(|(name, _)| name.clone()).collect()
}
