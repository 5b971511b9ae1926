//! Order constraints between primitives: those in the spec and those that groups imply.
//!
//! Input: the [`PlanContext`]. Output: [`OrderEdge`]s in a fixed order, each with the rule that pairs up the instances.
//!
//! A group has started when its last member has, and it begins to stop with its last member. An order constraint on a
//! group therefore binds one end of it, and the edges within the group cover the other members. If a group needs a
//! resource, each member waits for that resource and stops before it. A resource that must run where another one is
//! promoted also starts after that promotion.

use crate::index::ResourceIdx;
use crate::pacemaker::quirks::Quirk;
use crate::place::context::PlanContext;
use hafen_model::{Order, OrderAction, OrderEnd, OrderStrength, Role, Strength};
use hafen_state::SECTIONS_LEVEL;
use std::collections::{BTreeMap, BTreeSet};

/// An action of the primitive `first` comes before an action of the primitive `then`.
#[derive(Debug, Clone, Copy)]
pub struct OrderEdge {
    pub first: ResourceIdx,
    pub first_action: OrderAction,
    pub then: ResourceIdx,
    pub then_action: OrderAction,
    pub strength: OrderStrength,
    pub symmetric: bool,
    pub pairing: InstancePairing,
    /// Edges with the same number are alternatives: one satisfied edge is enough.
    pub alternative_set: Option<usize>,
    /// How many copies of `first` are enough. None: one is enough, but copies that are starting are waited for.
    pub min_instances: Option<u32>,
    /// The constraint names both resources themselves, not a group or clone around them; or both are members of one
    /// group.
    pub is_direct: bool,
}

impl OrderEdge {
    /// The required, symmetric order of two starts that a group or a container implies.
    fn implied(first: ResourceIdx, then: ResourceIdx, pairing: InstancePairing) -> Self {
        Self {
            first,
            first_action: OrderAction::Start,
            then,
            then_action: OrderAction::Start,
            strength: OrderStrength::Required,
            symmetric: true,
            pairing,
            alternative_set: None,
            min_instances: None,
            is_direct: true,
        }
    }

    /// Whether `then` cannot run, or cannot be promoted, without `first`.
    pub fn is_requirement(&self) -> bool {
        self.strength == OrderStrength::Required && brings_up(self.first_action) && brings_up(self.then_action)
    }

    pub fn waits_for_promotion(&self) -> bool {
        self.first_action == OrderAction::Promote
    }

    /// Whether `then` runs on top of `first`: it starts after `first` is up and stops before `first` stops.
    pub fn is_stacked(&self) -> bool {
        brings_up(self.first_action) && self.then_action == OrderAction::Start && self.symmetric
    }
}

/// Which instances of two ordered resources depend on each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InstancePairing {
    /// Members of one copy of a group.
    SameInstance,
    /// Interleaved clones: the copies on one node.
    SameNode,
    All,
}

/// All orders between primitives: within groups, of containers, of the spec, and after promotions.
pub fn order_edges(ctx: &PlanContext<'_>) -> Vec<OrderEdge> {
    let mut orderings = Vec::new();
    for group in ctx.spec.groups.keys() {
        for pair in ctx.members(group).windows(2) {
            let starts = OrderEdge::implied(pair[0], pair[1], InstancePairing::SameInstance);
            orderings.push(starts);
            if ctx.is_promotable(pair[0]) {
                orderings.push(OrderEdge {
                    first_action: OrderAction::Promote,
                    then_action: OrderAction::Promote,
                    strength: OrderStrength::Advisory,
                    ..starts
                });
            }
        }
    }
    for (contained, container) in ctx.containment_pairs() {
        orderings.push(OrderEdge::implied(container, contained, InstancePairing::All));
    }
    for (order_index, order) in ctx.spec.orders.values().enumerate() {
        let alternative_set = (!order.alternatives.is_empty()).then_some(order_index);
        for end in std::iter::once(&order.first).chain(&order.alternatives) {
            let Some(ordering) = order_edge(ctx, order, end, alternative_set) else { continue };
            orderings.push(ordering);
            add_later_member_edges(ctx, order, ordering, &mut orderings);
        }
    }
    if !ctx.quirks.has(Quirk::NoImpliedOrders) && ctx.state.feature_level >= SECTIONS_LEVEL {
        order_after_promotions(ctx, &mut orderings);
    }
    orderings
}

/// Orders a resource after a promotion if it must run where that promotion happens, even if no order says so. An order
/// in the opposite direction takes precedence.
fn order_after_promotions(ctx: &PlanContext<'_>, orderings: &mut Vec<OrderEdge>) {
    for colocation in ctx.spec.colocations.values() {
        let needs_same_node = colocation.strength == Strength::Required && colocation.node_label.is_none();
        if !needs_same_node || colocation.with.role != Some(Role::Promoted) || colocation.resource.role.is_some() {
            continue;
        }
        let Some(first) = ctx.last_member_of(&colocation.with.resource) else { continue };
        let Some(then) = ctx.first_member_of(&colocation.resource.resource) else { continue };
        if first == then || !ctx.is_promotable(first) || comes_after(orderings, first, then) {
            continue;
        }
        orderings.push(OrderEdge {
            first_action: OrderAction::Promote,
            strength: OrderStrength::Advisory,
            is_direct: false,
            ..OrderEdge::implied(first, then, pairing_of(ctx, first, then))
        });
    }
}

/// Whether `resource` is ordered after `predecessor`, directly or through other resources.
fn comes_after(orderings: &[OrderEdge], resource: ResourceIdx, predecessor: ResourceIdx) -> bool {
    let mut visited = BTreeSet::from([resource]);
    let mut queue = vec![resource];
    while let Some(then) = queue.pop() {
        let incoming = orderings.iter().filter(|ordering| ordering.then == then && visited.insert(ordering.first));
        queue.extend(incoming.map(|ordering| ordering.first));
    }
    visited.contains(&predecessor)
}

/// The edge for an order of the spec, from one of its alternatives. None: both ends are the same primitive.
fn order_edge(
    ctx: &PlanContext<'_>,
    order: &Order,
    end: &OrderEnd,
    alternative_set: Option<usize>,
) -> Option<OrderEdge> {
    // A group has started when its last member has, and has stopped when its first member has.
    let first =
        if brings_up(end.action) { ctx.last_member_of(&end.resource)? } else { ctx.first_member_of(&end.resource)? };
    let then = if brings_up(order.then.action) {
        ctx.first_member_of(&order.then.resource)?
    } else {
        ctx.last_member_of(&order.then.resource)?
    };
    if first == then {
        return None;
    }
    let min_instances = match ctx.spec.clones.get(&end.resource) {
        Some(_) if order.any_copy => Some(1),
        Some(clone) => clone.min_running,
        None => None,
    };
    Some(OrderEdge {
        first,
        first_action: end.action,
        then,
        then_action: order.then.action,
        strength: order.strength,
        symmetric: order.symmetric,
        // If a number of copies is enough, it does not matter where they run.
        pairing: if min_instances.is_some() { InstancePairing::All } else { pairing_of(ctx, first, then) },
        alternative_set,
        min_instances,
        is_direct: [&end.resource, &order.then.resource].into_iter().all(|name| ctx.spec.resources.contains_key(name)),
    })
}

/// If a group needs a resource, makes each later member wait for it too, and stop before it. The edge of the first
/// member is not enough: that member may already run without the resource, or may have stopped before the others.
fn add_later_member_edges(ctx: &PlanContext<'_>, order: &Order, ordering: OrderEdge, orderings: &mut Vec<OrderEdge>) {
    if !ordering.is_requirement() || ordering.then_action != OrderAction::Start {
        return;
    }
    for member in ctx.members(&order.then.resource) {
        if member != ordering.then && member != ordering.first {
            orderings.push(OrderEdge { then: member, is_direct: false, ..ordering });
        }
    }
}

fn brings_up(action: OrderAction) -> bool {
    matches!(action, OrderAction::Start | OrderAction::Promote)
}

/// Collects the requirements into sets of alternatives. A set is satisfied if one of its edges is.
pub fn requirement_sets(orderings: &[OrderEdge]) -> Vec<Vec<&OrderEdge>> {
    let mut sets: Vec<Vec<&OrderEdge>> = Vec::new();
    let mut set_indexes = BTreeMap::new();
    for ordering in orderings.iter().filter(|ordering| ordering.is_requirement()) {
        match ordering.alternative_set {
            None => sets.push(vec![ordering]),
            Some(order_index) => {
                let set_index = *set_indexes.entry((order_index, ordering.then)).or_insert(sets.len());
                if set_index == sets.len() {
                    sets.push(Vec::new());
                }
                sets[set_index].push(ordering);
            }
        }
    }
    sets
}

fn pairing_of(ctx: &PlanContext<'_>, first: ResourceIdx, then: ResourceIdx) -> InstancePairing {
    match (ctx.resources[first].clone, ctx.resources[then].clone) {
        (Some(a), Some(b)) if a == b => InstancePairing::SameInstance,
        // The setting of the dependant counts (Pacemaker Explained, "interleave").
        (Some(_), Some(then)) if ctx.clones[then].spec.interleave => InstancePairing::SameNode,
        (Some(_) | None, Some(_) | None) => InstancePairing::All,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::Idx;

    /// Resource 0 or 1 must run before the members 2 and 3 of a group.
    #[test]
    fn each_group_member_gets_its_own_set_of_alternatives() {
        let edge = |first, then| OrderEdge {
            first: ResourceIdx::new(first),
            first_action: OrderAction::Start,
            then: ResourceIdx::new(then),
            then_action: OrderAction::Start,
            strength: OrderStrength::Required,
            symmetric: true,
            pairing: InstancePairing::All,
            alternative_set: Some(0),
            min_instances: None,
            is_direct: false,
        };
        let orderings = [edge(0, 2), edge(0, 3), edge(1, 2), edge(1, 3)];
        let sets: Vec<Vec<(usize, usize)>> = requirement_sets(&orderings)
            .iter()
            .map(|set| set.iter().map(|ordering| (ordering.first.index(), ordering.then.index())).collect())
            .collect();
        assert_eq!(sets, [[(0, 2), (1, 2)], [(0, 3), (1, 3)]]);
    }
}
