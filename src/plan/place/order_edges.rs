//! Order constraints between primitives: those in the spec and those that groups imply.
//!
//! Each constraint becomes one or more [`OrderEdge`]s, in a deterministic order. An edge also says which instances of
//! its two resources depend on each other.
//!
//! A group has started when its last member has, and it begins to stop with its last member. An order constraint on a
//! group therefore applies to its first or last member, and the edges within the group cover the other members. If a
//! group needs a resource, each member waits for that resource and stops before it. A resource that must run where
//! another one is promoted also starts after that promotion.

use crate::index::ResourceIdx;
use crate::pacemaker::quirks::Quirk;
use crate::place::clone_addresses::is_address_of_clone;
use crate::place::context::PlanContext;
use hafen_model::{Order, OrderAction, OrderEnd, OrderStrength, Role, Strength};
use hafen_state::Feature;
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
    /// Set if the order constraint lists alternatives for `first`. Edges with the same id are alternatives: one
    /// satisfied edge is enough.
    pub alternatives_group_id: Option<usize>,
    /// How many replicas of `first` must run before `then` may start. None: one is enough, but `then` also waits for
    /// replicas that are starting.
    pub min_instances: Option<u32>,
    /// Whether the order constraint names both primitives themselves, not a group or clone that contains them. Also
    /// true for the edges between the members of one group.
    pub names_primitives_directly: bool,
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
            alternatives_group_id: None,
            min_instances: None,
            names_primitives_directly: true,
        }
    }

    /// Whether `then` cannot run, or cannot be promoted, without `first`.
    pub fn is_requirement(&self) -> bool {
        self.strength == OrderStrength::Required
            && is_start_or_promote(self.first_action)
            && is_start_or_promote(self.then_action)
    }

    pub fn waits_for_promotion(&self) -> bool {
        self.first_action == OrderAction::Promote
    }

    /// Whether `then` runs on top of `first`: it starts after `first` is up and stops before `first` stops.
    pub fn then_runs_on_top_of_first(&self) -> bool {
        is_start_or_promote(self.first_action) && self.then_action == OrderAction::Start && self.symmetric
    }
}

/// Which instances of two ordered resources depend on each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InstancePairing {
    /// Instances with the same replica number: the members of one replica of a cloned group.
    SameInstance,
    /// Replicas on the same node, as for clones with `interleave`.
    SameNode,
    All,
}

/// Collects all order edges between primitives: those within groups, between containers and their contents, from the
/// spec, and those implied by a colocation with a promoted replica.
pub fn order_edges(ctx: &PlanContext<'_>) -> Vec<OrderEdge> {
    let mut orderings = Vec::new();
    for group in ctx.spec.groups.keys() {
        for pair in ctx.members(group).windows(2) {
            let start_edge = OrderEdge::implied(pair[0], pair[1], InstancePairing::SameInstance);
            orderings.push(start_edge);
            if ctx.is_promotable(pair[0]) {
                orderings.push(OrderEdge {
                    first_action: OrderAction::Promote,
                    then_action: OrderAction::Promote,
                    strength: OrderStrength::Advisory,
                    ..start_edge
                });
            }
        }
    }
    for (contained, container) in ctx.resources_with_containers() {
        orderings.push(OrderEdge::implied(container, contained, InstancePairing::All));
    }
    for (order_index, order) in ctx.spec.orders.values().enumerate() {
        let alternatives_group_id = (!order.alternatives.is_empty()).then_some(order_index);
        for first_end in std::iter::once(&order.first).chain(&order.alternatives) {
            let Some(ordering) = order_edge(ctx, order, first_end, alternatives_group_id) else { continue };
            orderings.push(ordering);
            add_later_group_member_edges(ctx, order, ordering, &mut orderings);
        }
    }
    if !ctx.quirks.has(Quirk::NoOrderFromPromotedColocation) && ctx.state.has(Feature::PromotedColocationImpliesOrder) {
        add_orders_after_promotions(ctx, &mut orderings);
    }
    orderings
}

/// Adds implied orders: a resource that must run with a promoted replica starts after the promotion. No edge is added
/// if an order in the opposite direction exists.
fn add_orders_after_promotions(ctx: &PlanContext<'_>, orderings: &mut Vec<OrderEdge>) {
    for colocation in ctx.spec.colocations.values() {
        let needs_same_node = colocation.strength == Strength::Required && colocation.node_label.is_none();
        if !needs_same_node || colocation.with.role != Some(Role::Promoted) || colocation.resource.role.is_some() {
            continue;
        }
        let Some(first) = ctx.last_member_of(&colocation.with.resource) else { continue };
        let Some(then) = ctx.first_member_of(&colocation.resource.resource) else { continue };
        if first == then || !ctx.is_promotable(first) || is_ordered_after(orderings, first, then) {
            continue;
        }
        // PAF keeps the address until the demoted primary has sent all of its log.
        let stops_after_demotion = orderings.iter().any(|ordering| {
            (ordering.first_action, ordering.then_action) == (OrderAction::Demote, OrderAction::Stop)
                && ctx.members(&colocation.with.resource).contains(&ordering.first)
                && is_ordered_after(orderings, ordering.then, then)
        });
        orderings.push(OrderEdge {
            first_action: OrderAction::Promote,
            strength: OrderStrength::Advisory,
            symmetric: !stops_after_demotion,
            names_primitives_directly: false,
            ..OrderEdge::implied(first, then, instance_pairing_of(ctx, first, then))
        });
    }
}

/// Whether `resource` is ordered after `predecessor`, directly or through other resources.
fn is_ordered_after(orderings: &[OrderEdge], resource: ResourceIdx, predecessor: ResourceIdx) -> bool {
    let mut visited_resources = BTreeSet::from([resource]);
    let mut queue = vec![resource];
    while let Some(then) = queue.pop() {
        let incoming_edges =
            orderings.iter().filter(|ordering| ordering.then == then && visited_resources.insert(ordering.first));
        queue.extend(incoming_edges.map(|ordering| ordering.first));
    }
    visited_resources.contains(&predecessor)
}

/// The edge from `first_end` to the `then` of an order constraint. `first_end` is the order's `first` or one of its
/// alternatives. None: both ends are the same primitive.
fn order_edge(
    ctx: &PlanContext<'_>,
    order: &Order,
    first_end: &OrderEnd,
    alternatives_group_id: Option<usize>,
) -> Option<OrderEdge> {
    // A group has started when its last member has, and has stopped when its first member has.
    let first = if is_start_or_promote(first_end.action) {
        ctx.last_member_of(&first_end.resource)?
    } else {
        ctx.first_member_of(&first_end.resource)?
    };
    let then = if is_start_or_promote(order.then.action) {
        ctx.first_member_of(&order.then.resource)?
    } else {
        ctx.last_member_of(&order.then.resource)?
    };
    if first == then {
        return None;
    }
    let min_instances = match ctx.spec.clones.get(&first_end.resource) {
        Some(_) if order.any_copy => Some(1),
        Some(clone) => clone.min_running,
        None => None,
    };
    let pairing = if min_instances.is_some() {
        // If the order only needs a minimum number of replicas, it does not matter on which nodes they run.
        InstancePairing::All
    } else if first_end.action == OrderAction::Start && is_address_of_clone(ctx, then, first) {
        InstancePairing::SameNode
    } else {
        instance_pairing_of(ctx, first, then)
    };
    Some(OrderEdge {
        first,
        first_action: first_end.action,
        then,
        then_action: order.then.action,
        strength: order.strength,
        symmetric: order.symmetric,
        pairing,
        alternatives_group_id,
        min_instances,
        names_primitives_directly: [&first_end.resource, &order.then.resource]
            .into_iter()
            .all(|name| ctx.spec.resources.contains_key(name)),
    })
}

/// If a group needs a resource, adds an edge from that resource to each later member of the group. An edge to the first
/// member alone is not enough: the first member may already run without the resource, or may have stopped before the
/// other members.
fn add_later_group_member_edges(
    ctx: &PlanContext<'_>,
    order: &Order,
    ordering: OrderEdge,
    orderings: &mut Vec<OrderEdge>,
) {
    if !ordering.is_requirement() || ordering.then_action != OrderAction::Start {
        return;
    }
    for member in ctx.members(&order.then.resource) {
        if member != ordering.then && member != ordering.first {
            orderings.push(OrderEdge { then: member, names_primitives_directly: false, ..ordering });
        }
    }
}

fn is_start_or_promote(action: OrderAction) -> bool {
    matches!(action, OrderAction::Start | OrderAction::Promote)
}

/// Groups the mandatory order edges into lists of alternatives. A list is satisfied if one of its edges is. An edge
/// without alternatives forms a list of its own.
pub fn group_requirement_alternatives(orderings: &[OrderEdge]) -> Vec<Vec<&OrderEdge>> {
    let mut alternative_lists: Vec<Vec<&OrderEdge>> = Vec::new();
    let mut list_indexes = BTreeMap::new();
    for ordering in orderings.iter().filter(|ordering| ordering.is_requirement()) {
        match ordering.alternatives_group_id {
            None => alternative_lists.push(vec![ordering]),
            Some(order_index) => {
                let list_index = *list_indexes.entry((order_index, ordering.then)).or_insert(alternative_lists.len());
                if list_index == alternative_lists.len() {
                    alternative_lists.push(Vec::new());
                }
                alternative_lists[list_index].push(ordering);
            }
        }
    }
    alternative_lists
}

fn instance_pairing_of(ctx: &PlanContext<'_>, first: ResourceIdx, then: ResourceIdx) -> InstancePairing {
    match (ctx.resources[first].clone, ctx.resources[then].clone) {
        (Some(a), Some(b)) if a == b => InstancePairing::SameInstance,
        // Only the `interleave` setting of the `then` clone counts, as in Pacemaker.
        (Some(_), Some(then)) if ctx.clones[then].spec.interleave => InstancePairing::SameNode,
        (Some(_) | None, Some(_) | None) => InstancePairing::All,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::Idx;

    /// The order in this test lets the group members 2 and 3 start once resource 0 or resource 1 runs.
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
            alternatives_group_id: Some(0),
            min_instances: None,
            names_primitives_directly: false,
        };
        let orderings = [edge(0, 2), edge(0, 3), edge(1, 2), edge(1, 3)];
        let alternative_lists: Vec<Vec<(usize, usize)>> = group_requirement_alternatives(&orderings)
            .iter()
            .map(|set| set.iter().map(|ordering| (ordering.first.index(), ordering.then.index())).collect())
            .collect();
        assert_eq!(alternative_lists, [[(0, 2), (1, 2)], [(0, 3), (1, 3)]]);
    }
}
