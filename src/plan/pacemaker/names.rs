//! Names instances for output. Parts of bundles get the names that people know; connections of guests are left out.
//!
//! Input: the spec, instances. Output: [`InstanceDisplay`]. In placements, a replica `NAME-N` is on its host, in the
//! role of the resource that runs inside. In actions, the resource inside is on the node `NAME-N`. Only the resource
//! inside has a role.

use hafen_model::{Bundle, BundlePart, InstanceId, NodeId, ResourceId, Spec};
use std::collections::{BTreeMap, BTreeSet};

/// How an instance appears in output.
pub struct InstanceDisplay {
    /// Its name in actions.
    pub action_name: String,
    /// Its name in placements; None: it is left out there.
    pub placement_name: Option<String>,
    /// The node inside the container, if the instance runs there.
    pub inner_node: Option<NodeId>,
    /// The instance has a role of its own.
    pub has_role: bool,
}

/// What is needed to name the instances of one spec.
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

    /// `is_unique`: the instance belongs to a globally unique clone, so its number is shown.
    pub fn display_of(&self, id: &InstanceId, is_unique: bool) -> InstanceDisplay {
        let plain_name = if is_unique { id.to_string() } else { id.resource.to_string() };
        let Some((&(name, bundle, part), number)) = self.bundle_parts.get(&id.resource).zip(id.number) else {
            let placement_name =
                if self.guest_connections.contains(&id.resource) { None } else { Some(plain_name.clone()) };
            return InstanceDisplay { action_name: plain_name, placement_name, inner_node: None, has_role: true };
        };
        let inner_node_name = bundle.pacemaker_name(name, BundlePart::Connection, number);
        let has_inner = bundle.resource.is_some() && bundle.is_reachable();
        let part_name = bundle.pacemaker_name(name, part, number);
        let placement_name = match part {
            BundlePart::Inner => Some(inner_node_name.clone()),
            BundlePart::Container if !has_inner => Some(part_name.clone()),
            BundlePart::Container | BundlePart::Address | BundlePart::Connection => None,
        };
        let is_inner = part == BundlePart::Inner;
        InstanceDisplay {
            action_name: part_name,
            placement_name,
            inner_node: if is_inner { Some(NodeId::new(inner_node_name)) } else { None },
            has_role: is_inner,
        }
    }
}
