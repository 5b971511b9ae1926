//! Which resources cannot run without which others, according to groups and to required orders and colocations.

use crate::{OrderStrength, ResourceId, Spec, Strength};
use std::collections::{BTreeMap, BTreeSet};

type Edges<'a> = BTreeMap<&'a ResourceId, Vec<&'a ResourceId>>;

/// The dependencies between the primitive resources of a spec. They may form cycles: an address starts before its
/// service, and runs only where that service does.
#[derive(Debug, Default)]
pub struct Dependencies<'a> {
    prerequisites: Edges<'a>,
    dependants: Edges<'a>,
}

impl<'a> Dependencies<'a> {
    pub fn of(spec: &'a Spec) -> Self {
        let mut dependencies = Self::default();
        for group in spec.groups.values() {
            for (previous, member) in group.members.iter().zip(group.members.iter().skip(1)) {
                dependencies.add(spec, member, previous);
            }
        }
        for order in spec.orders.values().filter(|order| order.strength == OrderStrength::Required) {
            dependencies.add(spec, &order.then.resource, &order.first.resource);
        }
        for colocation in spec.colocations.values().filter(|colocation| colocation.strength == Strength::Required) {
            dependencies.add(spec, &colocation.resource.resource, &colocation.with.resource);
        }
        dependencies
    }

    /// The resources that `resource` needs, directly or through others.
    pub fn prerequisites_of(&self, resource: &ResourceId) -> BTreeSet<&'a ResourceId> {
        reachable_from(&self.prerequisites, [resource])
    }

    /// The resources that need one of `resources`, directly or through others.
    pub fn dependants_of<'b>(&self, resources: impl IntoIterator<Item = &'b ResourceId>) -> BTreeSet<&'a ResourceId> {
        reachable_from(&self.dependants, resources)
    }

    /// One edge is enough for two groups, because the members of each depend on those before them.
    fn add(&mut self, spec: &'a Spec, dependant: &'a ResourceId, prerequisite: &'a ResourceId) {
        if let Some(&dependant) = spec.primitives_of(dependant).first()
            && let Some(&prerequisite) = spec.primitives_of(prerequisite).last()
        {
            self.prerequisites.entry(dependant).or_default().push(prerequisite);
            self.dependants.entry(prerequisite).or_default().push(dependant);
        }
    }
}

fn reachable_from<'a, 'b>(
    edges: &Edges<'a>,
    starts: impl IntoIterator<Item = &'b ResourceId>,
) -> BTreeSet<&'a ResourceId> {
    let mut reached = BTreeSet::new();
    let mut pending: Vec<&ResourceId> = Vec::new();
    for start in starts {
        pending.extend(edges.get(start).into_iter().flatten());
    }
    while let Some(resource) = pending.pop() {
        if reached.insert(resource) {
            pending.extend(edges.get(resource).into_iter().flatten());
        }
    }
    reached
}
