//! Names instances for output. Parts of bundles get the names that people know; connections of guests are left out.
//!
//! Input: the spec, instances. Output: [`ShownAs`]. In placements, a replica `NAME-N` is on its host, in the role of the
//! resource that runs inside. In actions, the resource inside is on the node `NAME-N`. Only the resource inside has a
//! role.

use hafen_model::{Bundle, BundlePart, InstanceId, NodeId, ResourceId, Spec};
use std::collections::{BTreeMap, BTreeSet};

/// How an instance appears in output.
pub struct ShownAs {
    /// Its name in actions.
    pub name: String,
    /// Its name in placements; None: it is left out there.
    pub placed: Option<String>,
    /// The node inside the container, if the instance runs there.
    pub inside: Option<NodeId>,
    /// The instance has a role of its own.
    pub has_role: bool,
}

pub struct Names<'a> {
    parts: BTreeMap<ResourceId, (&'a ResourceId, &'a Bundle, BundlePart)>,
    hidden: BTreeSet<&'a ResourceId>,
}

impl<'a> Names<'a> {
    pub fn new(spec: &'a Spec) -> Self {
        let parts = spec.bundles.iter().flat_map(|(name, bundle)| {
            bundle.parts(name).into_iter().map(move |(part, id)| (id, (name, bundle, part)))
        });
        let connections = spec.nodes.values().filter_map(|node| node.connection.as_ref());
        let guest = |connection: &&ResourceId| {
            spec.resources.get(*connection).is_some_and(|connection| connection.inside.is_some())
        };
        Self { parts: parts.collect(), hidden: connections.filter(guest).collect() }
    }

    pub fn of(&self, id: &InstanceId, unique: bool) -> ShownAs {
        let plain = if unique { id.to_string() } else { id.resource.to_string() };
        let Some((&(name, bundle, part), number)) = self.parts.get(&id.resource).zip(id.number) else {
            let placed = (!self.hidden.contains(&id.resource)).then(|| plain.clone());
            return ShownAs { name: plain, placed, inside: None, has_role: true };
        };
        let node = bundle.call(name, BundlePart::Connection, number);
        let has_inner = bundle.resource.is_some() && bundle.is_reachable();
        let called = bundle.call(name, part, number);
        let placed = match part {
            BundlePart::Inner => Some(node.clone()),
            BundlePart::Container if !has_inner => Some(called.clone()),
            BundlePart::Container | BundlePart::Address | BundlePart::Connection => None,
        };
        let is_inner = part == BundlePart::Inner;
        ShownAs { name: called, placed, inside: is_inner.then(|| NodeId::new(node)), has_role: is_inner }
    }
}
