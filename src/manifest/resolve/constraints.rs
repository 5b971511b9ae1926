//! Converts Order and Colocation documents to pairs of resources.
//!
//! A document either names two resources or has constraint sets. Both forms become a list of [`Order`]s or
//! [`Colocation`]s. A document with neither form gives an empty list, and `check::constraints` reports that document.
//!
//! Deliberately absent: how constraint sets are expanded into pairs (`model::spec::constraint_sets`), and checks. The
//! only check is [`check_constraint_set_sizes`], because oversized constraint sets must be reported before they are
//! expanded.

use crate::document::DocumentTree;
use crate::findings::{Code, FindingReport};
use crate::schema::raw::{RawColocation, RawColocationSet, RawName, RawOrder, RawOrderSet, RawWeight};
use hafen_model::spec::constraint_sets::{MAX_PAIRS_PER_CONSTRAINT, MAX_TOTAL_CONSTRAINT_PAIRS};
use hafen_model::spec::defaults;
use hafen_model::{
    Colocation, ColocationEnd, ColocationSet, ColocationSets, Influence, Order, OrderAction, OrderEnd, OrderSet,
    OrderSets, OrderStrength, ResourceId, Strength,
};

/// Whether all constraint sets are small enough to be expanded into pairs of resources. Reports those that are too
/// large.
pub fn check_constraint_set_sizes(tree: &DocumentTree, report: &mut FindingReport) -> bool {
    let orders = tree.orders().filter_map(|(doc, raw)| Some((doc, order_sets(raw)?.max_pair_count())));
    let colocations = tree.colocations().filter_map(|(doc, raw)| Some((doc, colocation_sets(raw)?.max_pair_count())));
    let mut total_pair_count: usize = 0;
    let mut is_within_limits = true;
    for (doc, pair_count) in orders.chain(colocations) {
        total_pair_count = total_pair_count.saturating_add(pair_count);
        let message = if pair_count > MAX_PAIRS_PER_CONSTRAINT {
            format!("these sets expand to {pair_count} pairs; the limit is {MAX_PAIRS_PER_CONSTRAINT}")
        } else if total_pair_count > MAX_TOTAL_CONSTRAINT_PAIRS {
            format!(
                "the sets of all constraints together expand to {total_pair_count} pairs; the limit is \
                 {MAX_TOTAL_CONSTRAINT_PAIRS}"
            )
        } else {
            continue;
        };
        is_within_limits = false;
        let help = "make the sets sequential, or refer to a Group instead of its members".to_owned();
        report.add(Code::LimitExceeded, doc.file, doc.key_span(&["sets"]), message, Some(help));
    }
    is_within_limits
}

pub fn expand_order_to_pairs(raw: &RawOrder) -> Vec<Order> {
    if let Some(sets) = order_sets(raw) {
        return sets.pairs();
    }
    let (strength, symmetric) = order_strength_and_symmetry(raw);
    let (Some(first), Some(then)) = (&raw.first, &raw.then) else { return Vec::new() };
    let names = first.resource.iter().chain(first.any_of.iter().flatten());
    let mut first_sides = names.map(|name| ordered_resource_action(name, first.action));
    let Some(first_side) = first_sides.next() else { return Vec::new() };
    vec![Order {
        first: first_side,
        then: ordered_resource_action(&then.resource, then.action),
        strength,
        symmetric,
        alternatives: first_sides.collect(),
        any_copy: first.any_copy.unwrap_or(false),
    }]
}

fn ordered_resource_action(name: &RawName, action: Option<OrderAction>) -> OrderEnd {
    OrderEnd { resource: resource_id(name), action: action.unwrap_or(defaults::ORDER_ACTION) }
}

fn order_strength_and_symmetry(raw: &RawOrder) -> (OrderStrength, bool) {
    let strength = raw.strength.unwrap_or(defaults::ORDER_STRENGTH);
    (strength, raw.symmetric.unwrap_or(defaults::order_is_symmetric(strength)))
}

fn order_sets(raw: &RawOrder) -> Option<OrderSets> {
    let sets = raw.sets.as_ref()?.iter().map(order_set).collect();
    let (strength, symmetric) = order_strength_and_symmetry(raw);
    Some(OrderSets { sets, strength, symmetric })
}

fn order_set(raw: &RawOrderSet) -> OrderSet {
    OrderSet {
        members: raw.members.iter().map(resource_id).collect(),
        sequential: raw.sequential.unwrap_or(defaults::CONSTRAINT_SET_IS_SEQUENTIAL),
        require_all: raw.require_all.unwrap_or(defaults::CONSTRAINT_SET_REQUIRES_ALL),
        action: raw.action.unwrap_or(defaults::ORDER_ACTION),
    }
}

/// Expands a Colocation document into pairs of resources. If the document sets no `influence`, `influence_of` supplies
/// the setting of the dependent resource.
pub fn expand_colocation_to_pairs(
    raw: &RawColocation,
    influence_of: impl Fn(&ResourceId) -> Influence,
) -> Vec<Colocation> {
    if let Some(sets) = colocation_sets(raw) {
        return sets.pairs(influence_of);
    }
    let (strength, weight) = strength_and_weight(raw.strength, raw.weight);
    let node_label = raw.node_label.clone();
    let (Some(resource), Some(with_side)) = (&raw.resource, &raw.with) else { return Vec::new() };
    let resource = ColocationEnd { resource: resource_id(resource), role: raw.role };
    let with_side = ColocationEnd { resource: resource_id(&with_side.resource), role: with_side.role };
    let influence = raw.influence.unwrap_or_else(|| influence_of(&resource.resource));
    vec![Colocation { resource, with: with_side, strength, weight, node_label, influence }]
}

fn colocation_sets(raw: &RawColocation) -> Option<ColocationSets> {
    let sets = raw.sets.as_ref()?.iter().map(colocation_set).collect();
    let (strength, weight) = strength_and_weight(raw.strength, raw.weight);
    Some(ColocationSets { sets, strength, weight, node_label: raw.node_label.clone(), influence: raw.influence })
}

fn colocation_set(raw: &RawColocationSet) -> ColocationSet {
    ColocationSet {
        members: raw.members.iter().map(resource_id).collect(),
        sequential: raw.sequential.unwrap_or(defaults::CONSTRAINT_SET_IS_SEQUENTIAL),
        role: raw.role,
        strength: raw.strength.map(|strength| strength_and_weight(Some(strength), raw.weight)),
    }
}

/// Fills in the defaults for a constraint's `strength` and `weight`. `Required` and `Forbidden` ignore the weight, so
/// they always get the weight 1.
pub fn strength_and_weight(strength: Option<Strength>, weight: Option<RawWeight>) -> (Strength, u32) {
    let strength = strength.unwrap_or(defaults::STRENGTH);
    match strength {
        Strength::Required | Strength::Forbidden => (strength, 1),
        Strength::Preferred | Strength::Avoid => (strength, weight.map_or(defaults::WEIGHT, |weight| weight.0)),
    }
}

pub fn resource_id(name: &RawName) -> ResourceId {
    ResourceId::new(name.0.as_str())
}
