//! What templates see of a commit: its nodes and services.

use hafen_model::{
    FileSets, Location, NodeId, NodeRole, NodeSelector, ResourceId, Role, Spec, Strength, TemplateNode, TemplateService,
};
use std::collections::BTreeMap;

/// The nodes and services of a spec, with no sets yet. `addresses`: the `address` of each resource that has one.
pub fn template_facts(spec: &Spec, addresses: &BTreeMap<ResourceId, String>) -> FileSets {
    let mut file_sets = FileSets::default();
    for (name, node) in &spec.nodes {
        let addresses = node.addresses.iter().map(ToString::to_string).collect();
        file_sets.nodes.insert(name.clone(), TemplateNode { addresses, labels: node.labels.clone() });
    }
    // The members of a group run together, so a Location of one counts for all.
    let mut first_member_of: BTreeMap<&ResourceId, &ResourceId> = BTreeMap::new();
    for name in spec.groups.keys().chain(spec.clones.keys()) {
        let members = spec.primitives_of(name);
        let Some(first_member) = members.first().copied() else { continue };
        first_member_of.extend(members.into_iter().chain([name]).map(|member| (member, first_member)));
    }
    let group_representative = |name: &ResourceId| first_member_of.get(name).copied().unwrap_or(name).clone();
    let mut locations: BTreeMap<ResourceId, Vec<&Location>> = BTreeMap::new();
    for location in spec.locations.values().filter(|location| location.role != Some(Role::Promoted)) {
        locations.entry(group_representative(&location.resource)).or_default().push(location);
    }
    let clones = spec.clones_by_resource();
    for name in spec.resources.keys().chain(spec.groups.keys()).chain(spec.clones.keys()) {
        let Some(last_member) = spec.primitives_of(name).pop() else { continue };
        let service = TemplateService {
            resource: last_member.clone(),
            address: addresses.get(last_member).cloned(),
            params: spec.resources.get(last_member).map(|resource| resource.params.clone()).unwrap_or_default(),
            eligible_nodes: eligible_nodes(
                spec,
                last_member,
                locations.get(&group_representative(name)).map_or(&[], Vec::as_slice),
            ),
            is_plain_clone: clones.get(last_member).is_some_and(|clone| clone.promotable.is_none()),
        };
        file_sets.services.insert(name.clone(), service);
    }
    file_sets
}

/// The nodes that the Locations of its group leave to a resource. A rule excludes no node, because its result can
/// change. Neither does the Location of another member, without which this one may still run.
fn eligible_nodes(spec: &Spec, resource: &ResourceId, locations: &[&Location]) -> Vec<NodeId> {
    let applies_to_resource =
        |location: &&&Location| location.resource == *resource || !spec.resources.contains_key(&location.resource);
    let nodes = spec.nodes.iter().filter(|(name, node)| {
        let selects_node = |location: &Location| match &location.nodes {
            NodeSelector::Rule(_) => None,
            selector => Some(selector.matches(name, &node.labels, &|_| None, 0)),
        };
        let bans_node = |location: &&Location| {
            matches!(
                (location.strength, selects_node(location)),
                (Strength::Required, Some(false)) | (Strength::Forbidden, Some(true))
            )
        };
        let is_opted_in =
            spec.cluster.symmetric || locations.iter().any(|location| selects_node(location) != Some(false));
        node.role.runs_resources()
            && node.role != NodeRole::Remote
            && is_opted_in
            && !locations.iter().filter(applies_to_resource).any(bans_node)
    });
    nodes.map(|(name, _)| name.clone()).collect()
}
