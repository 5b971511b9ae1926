//! Finds the resources that must not be started, because the import has left out something that they need.
//!
//! A file system without its lock manager, or a database without its ticket, could damage data if it were started. If
//! it were stopped, the takeover of a running cluster would cause an outage. So such resources become unmanaged.
//!
//! Only direct dependants are found. The others wait for them, as for any resource that does not run.

use hafen_model::{Discovery, NodeSelector, OrderAction, OrderStrength, ResourceId, Spec, Strength};
use std::collections::BTreeMap;

/// Compares the `whole` cluster with its `runnable` part. Returns the primitives of that part that lack something, each
/// with a description of it.
pub(super) fn find_dependants(whole: &Spec, runnable: &Spec) -> BTreeMap<ResourceId, String> {
    let mut finder = DependantFinder { whole, runnable, dependants: BTreeMap::new() };
    for group in whole.groups.values() {
        let mut members = group.members.iter();
        if let Some(missing) = members.find(|member| finder.is_missing(member)) {
            for member in members {
                finder.add(member, &format!("`{missing}`"));
            }
        }
    }
    for order in whole.orders.values() {
        let guards_start = matches!(order.then.action, OrderAction::Start | OrderAction::Promote);
        if order.strength == OrderStrength::Required && guards_start && order.alternatives.is_empty() {
            finder.add_if_missing(&order.then.resource, &order.first.resource);
        }
    }
    for colocation in whole.colocations.values() {
        if colocation.strength == Strength::Required {
            finder.add_if_missing(&colocation.resource.resource, &colocation.with.resource);
        }
    }
    for location in whole.locations.values() {
        if location.discovery == Discovery::Exclusive
            && let NodeSelector::Names(nodes) = &location.nodes
            && let Some(node) = nodes.first()
            && nodes.iter().all(|node| !runnable.nodes.contains_key(node))
        {
            finder.add(&location.resource, &format!("the node `{node}`"));
        }
    }
    for ticket in whole.tickets.values() {
        for resource in &ticket.resources {
            finder.add(resource, &format!("the ticket `{}`", ticket.ticket));
        }
    }
    finder.dependants
}

struct DependantFinder<'s> {
    whole: &'s Spec,
    runnable: &'s Spec,
    dependants: BTreeMap<ResourceId, String>,
}

impl DependantFinder<'_> {
    /// Whether a primitive was left out. A fence device that became a FencingDevice was not.
    fn is_missing(&self, primitive: &ResourceId) -> bool {
        !self.runnable.resources.contains_key(primitive) && !self.runnable.devices.contains_key(primitive.as_str())
    }

    fn add_if_missing(&mut self, dependant: &ResourceId, prerequisite: &ResourceId) {
        let primitives = self.whole.primitives_of(prerequisite);
        if primitives.into_iter().any(|primitive| self.is_missing(primitive)) {
            self.add(dependant, &format!("`{prerequisite}`"));
        }
    }

    fn add(&mut self, dependant: &ResourceId, lacking: &str) {
        for primitive in self.whole.primitives_of(dependant) {
            if self.runnable.resources.contains_key(primitive) {
                self.dependants.entry(primitive.clone()).or_insert_with(|| lacking.to_owned());
            }
        }
    }
}
