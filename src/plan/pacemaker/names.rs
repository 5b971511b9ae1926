//! Names instances for output. Parts of bundles get the names that Pacemaker uses. The connections of guest nodes are
//! left out.
//!
//! Each instance gets an [`InstanceOutputNames`]. In the list of placements, the bundle replica `NAME-N` is shown on
//! its host, in the role of the resource that runs in its container. In the list of actions, that resource is shown on
//! the node `NAME-N`. No other part of a bundle has a role.

use hafen_model::{Bundle, BundlePart, InstanceId, NodeId, ResourceId, Spec};
use std::collections::{BTreeMap, BTreeSet};

/// How an instance appears in output.
pub struct InstanceOutputNames {
    /// The instance's name in the list of actions.
    pub name_in_actions: String,
    /// The instance's name in the list of placements. None: the instance is left out of that list.
    pub name_in_placements: Option<String>,
    /// The guest node inside a bundle's container, if the instance runs there.
    pub bundle_guest_node: Option<NodeId>,
    /// Whether a role is shown for the instance. In a bundle, only the resource inside the container has one.
    pub has_role: bool,
}

/// Lookup tables that give the instances of one spec their Pacemaker names.
pub struct DisplayNames<'a> {
    bundle_parts: BTreeMap<ResourceId, (&'a ResourceId, &'a Bundle, BundlePart)>,
    guest_connections: BTreeSet<&'a ResourceId>,
}

impl<'a> DisplayNames<'a> {
    pub fn new(spec: &'a Spec) -> Self {
        let bundle_parts = spec.bundles.iter().flat_map(|(name, bundle)| {
            bundle.parts(name).into_iter().map(move |(part, id)| (id, (name, bundle, part)))
        });
        let connections = spec.nodes.values().filter_map(|node| node.connection.as_ref());
        let guest_connections = connections
            .filter(|connection| spec.resources.get(*connection).is_some_and(|resource| resource.inside.is_some()));
        Self { bundle_parts: bundle_parts.collect(), guest_connections: guest_connections.collect() }
    }

    /// How an instance appears in output. The replica number is shown only if `is_globally_unique` is true.
    pub fn instance_display(&self, id: &InstanceId, is_globally_unique: bool) -> InstanceOutputNames {
        let plain_name = if is_globally_unique { id.to_string() } else { id.resource.to_string() };
        let Some((&(name, bundle, part), number)) = self.bundle_parts.get(&id.resource).zip(id.number) else {
            let name_in_placements =
                if self.guest_connections.contains(&id.resource) { None } else { Some(plain_name.clone()) };
            return InstanceOutputNames {
                name_in_actions: plain_name,
                name_in_placements,
                bundle_guest_node: None,
                has_role: true,
            };
        };
        let inner_node_name = bundle.pacemaker_name(name, BundlePart::Connection, number);
        let has_inner_resource = bundle.resource.is_some() && bundle.is_reachable();
        let part_name = bundle.pacemaker_name(name, part, number);
        let name_in_placements = match part {
            BundlePart::Inner => Some(inner_node_name.clone()),
            BundlePart::Container if !has_inner_resource => Some(part_name.clone()),
            BundlePart::Container | BundlePart::Address | BundlePart::Connection => None,
        };
        let is_inner_resource = part == BundlePart::Inner;
        InstanceOutputNames {
            name_in_actions: part_name,
            name_in_placements,
            bundle_guest_node: if is_inner_resource { Some(NodeId::new(inner_node_name)) } else { None },
            has_role: is_inner_resource,
        }
    }
}
