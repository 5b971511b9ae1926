//! Writes the Order, Colocation, Location and Ticket documents.

use super::json::{document, null_if_default, object_without_empty_fields};
use crate::ResourceSetConstraints;
use hafen_model::spec::defaults;
use hafen_model::{
    Colocation, ColocationSet, ColocationSets, Discovery, Location, NodeSelector, OnLoss, Order, OrderEnd, OrderSet,
    OrderSets, ResourceId, Rule, Score, Spec, Strength, UnixTime,
};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn constraint_documents(spec: &Spec, sets: &ResourceSetConstraints) -> Vec<Value> {
    let mut documents = Vec::new();
    let expanded_names = ExpandedConstraintNames::new(spec, sets);
    for (name, order) in spec.orders.iter().filter(|(name, _)| !expanded_names.orders.contains(*name)) {
        documents.push(document("Order", name, order_to_json(order)));
    }
    for (name, sets) in &sets.orders {
        documents.push(document("Order", name, order_with_sets_to_json(sets)));
    }
    for (name, colocation) in spec.colocations.iter().filter(|(name, _)| !expanded_names.colocations.contains(*name)) {
        documents.push(document("Colocation", name, colocation_to_json(colocation, spec)));
    }
    for (name, sets) in &sets.colocations {
        documents.push(document("Colocation", name, colocation_with_sets_to_json(sets)));
    }
    for (name, location) in &spec.locations {
        documents.push(document("Location", name, location_to_json(location)));
    }
    for (name, ticket) in &spec.tickets {
        let fields = [
            ("ticket", json!(ticket.ticket)),
            ("resources", json!(ticket.resources)),
            ("role", json!(ticket.role)),
            ("onLoss", null_if_default(ticket.on_loss, OnLoss::default_for(ticket.role))),
        ];
        documents.push(document("Ticket", name, object_without_empty_fields(fields)));
    }
    documents
}

/// The names of the pairwise orders and colocations that were expanded from constraints with resource sets. They get no
/// documents of their own, because the original constraint is written instead.
struct ExpandedConstraintNames {
    orders: BTreeSet<String>,
    colocations: BTreeSet<String>,
}

impl ExpandedConstraintNames {
    fn new(spec: &Spec, sets: &ResourceSetConstraints) -> Self {
        let mut expanded_names = Self { orders: BTreeSet::new(), colocations: BTreeSet::new() };
        for (name, sets) in &sets.orders {
            expanded_names.orders.extend(names_of_expanded_constraints(&spec.orders, name, &sets.pairs()));
        }
        for (name, sets) in &sets.colocations {
            let pairs = sets.pairs(|dependent| spec.influence_of(dependent));
            expanded_names.colocations.extend(names_of_expanded_constraints(&spec.colocations, name, &pairs));
        }
        expanded_names
    }
}

/// A constraint with resource sets expands to `pairs`. Returns the keys (`name` or `name.N`) under which `constraints`
/// stores those pairs.
fn names_of_expanded_constraints<T: PartialEq>(
    constraints: &BTreeMap<String, T>,
    name: &str,
    pairs: &[T],
) -> Vec<String> {
    let mut candidates = entries_with_numbered_name(constraints, name);
    let mut names = Vec::new();
    for pair in pairs {
        let Some((pair_name, _)) = candidates.find(|(_, constraint)| *constraint == pair) else { break };
        names.push(pair_name.clone());
    }
    names
}

/// The entries of `map` whose key is `name` or `name.N`, in the order of N. They are the pairs that one constraint with
/// resource sets expanded to.
fn entries_with_numbered_name<'s, T>(
    map: &'s BTreeMap<String, T>,
    name: &str,
) -> impl Iterator<Item = (&'s String, &'s T)> {
    let prefix = format!("{name}.");
    let mut numbered_entries = Vec::new();
    for (key, value) in map.range(prefix.clone()..) {
        let Some(suffix) = key.strip_prefix(&prefix) else { break };
        if let Ok(number) = suffix.parse::<usize>() {
            numbered_entries.push((number, (key, value)));
        }
    }
    numbered_entries.sort_by_key(|(number, _)| *number);
    map.get_key_value(name).into_iter().chain(numbered_entries.into_iter().map(|(_, part)| part))
}

fn order_side_to_json(end: &OrderEnd) -> Value {
    object_without_empty_fields([
        ("resource", json!(end.resource)),
        ("action", null_if_default(end.action, defaults::ORDER_ACTION)),
    ])
}

fn order_to_json(order: &Order) -> Value {
    let mut first = order_side_to_json(&order.first);
    if !order.alternatives.is_empty() {
        let any_of: Vec<&ResourceId> =
            std::iter::once(&order.first).chain(&order.alternatives).map(|end| &end.resource).collect();
        first = object_without_empty_fields([
            ("anyOf", json!(any_of)),
            ("action", null_if_default(order.first.action, defaults::ORDER_ACTION)),
        ]);
    }
    if order.any_copy {
        first["anyCopy"] = json!(true);
    }
    object_without_empty_fields([
        ("first", first),
        ("then", order_side_to_json(&order.then)),
        ("strength", null_if_default(order.strength, defaults::ORDER_STRENGTH)),
        ("symmetric", null_if_default(order.symmetric, defaults::order_is_symmetric(order.strength))),
    ])
}

fn order_resource_set_to_json(set: &OrderSet) -> Value {
    object_without_empty_fields([
        ("members", json!(set.members)),
        ("sequential", null_if_default(set.sequential, defaults::CONSTRAINT_SET_IS_SEQUENTIAL)),
        ("requireAll", null_if_default(set.require_all, defaults::CONSTRAINT_SET_REQUIRES_ALL)),
        ("action", null_if_default(set.action, defaults::ORDER_ACTION)),
    ])
}

fn order_with_sets_to_json(sets: &OrderSets) -> Value {
    object_without_empty_fields([
        ("sets", sets.sets.iter().filter(|set| !set.members.is_empty()).map(order_resource_set_to_json).collect()),
        ("strength", null_if_default(sets.strength, defaults::ORDER_STRENGTH)),
        ("symmetric", null_if_default(sets.symmetric, defaults::order_is_symmetric(sets.strength))),
    ])
}

fn weight_to_json(strength: Strength, weight: u32) -> Value {
    match strength {
        Strength::Preferred | Strength::Avoid if weight >= Score::INFINITY.value().unsigned_abs() => json!("Infinite"),
        Strength::Preferred | Strength::Avoid => null_if_default(weight, defaults::WEIGHT),
        Strength::Required | Strength::Forbidden => Value::Null,
    }
}

fn colocation_to_json(colocation: &Colocation, spec: &Spec) -> Value {
    object_without_empty_fields([
        ("resource", json!(colocation.resource.resource)),
        ("role", json!(colocation.resource.role)),
        (
            "with",
            object_without_empty_fields([
                ("resource", json!(colocation.with.resource)),
                ("role", json!(colocation.with.role)),
            ]),
        ),
        ("strength", null_if_default(colocation.strength, defaults::STRENGTH)),
        ("weight", weight_to_json(colocation.strength, colocation.weight)),
        ("nodeLabel", json!(colocation.node_label)),
        ("influence", null_if_default(colocation.influence, spec.influence_of(&colocation.resource.resource))),
    ])
}

/// The manifest fields of one resource set of a colocation. The set's strength is written only if it differs from the
/// strength of the whole constraint.
fn colocation_resource_set_to_json(set: &ColocationSet, sets: &ColocationSets) -> Value {
    let own_strength = set.strength.filter(|own_strength| *own_strength != (sets.strength, sets.weight));
    object_without_empty_fields([
        ("members", json!(set.members)),
        ("sequential", null_if_default(set.sequential, defaults::CONSTRAINT_SET_IS_SEQUENTIAL)),
        ("role", json!(set.role)),
        ("strength", json!(own_strength.map(|(strength, _)| strength))),
        ("weight", own_strength.map_or(Value::Null, |(strength, own_weight)| weight_to_json(strength, own_weight))),
    ])
}

fn colocation_with_sets_to_json(sets: &ColocationSets) -> Value {
    let non_empty_sets = sets.sets.iter().filter(|set| !set.members.is_empty());
    object_without_empty_fields([
        ("sets", non_empty_sets.map(|set| colocation_resource_set_to_json(set, sets)).collect()),
        ("strength", null_if_default(sets.strength, defaults::STRENGTH)),
        ("weight", weight_to_json(sets.strength, sets.weight)),
        ("nodeLabel", json!(sets.node_label)),
        ("influence", json!(sets.influence)),
    ])
}

fn location_to_json(location: &Location) -> Value {
    let nodes = match &location.nodes {
        NodeSelector::Names(names) => json!(names),
        NodeSelector::Labels(labels) => json!({ "matchLabels": labels }),
        NodeSelector::Rule(rule) => json!({ "rule": rule_to_json(rule) }),
    };
    object_without_empty_fields([
        ("resource", json!(location.resource)),
        ("nodes", nodes),
        ("role", json!(location.role)),
        ("strength", null_if_default(location.strength, defaults::STRENGTH)),
        ("weight", weight_to_json(location.strength, location.weight)),
        ("weightFrom", json!(location.weight_from)),
        ("discovery", null_if_default(location.discovery, Discovery::default())),
    ])
}

fn rule_to_json(rule: &Rule) -> Value {
    match rule {
        Rule::All(rules) => json!({ "all": rules_to_json(rules) }),
        Rule::Any(rules) => json!({ "any": rules_to_json(rules) }),
        Rule::Label(comparison) => object_without_empty_fields([
            ("key", json!(comparison.key)),
            ("operator", json!(comparison.operator)),
            ("value", json!(comparison.value)),
            ("as", json!(comparison.compare_as)),
        ]),
        Rule::Between(from, until) => {
            let from = json!(from.as_ref().map(UnixTime::to_string));
            let until = json!(until.as_ref().map(UnixTime::to_string));
            json!({ "between": object_without_empty_fields([("from", from), ("until", until)]) })
        }
        Rule::After(time) => json!({ "after": time.to_string() }),
        Rule::Before(time) => json!({ "before": time.to_string() }),
        Rule::Calendar(fields) => {
            let fields = fields.iter().map(|(field, span)| (field.as_str().to_owned(), json!(span.to_string())));
            json!({ "calendar": fields.collect::<Map<String, Value>>() })
        }
    }
}

fn rules_to_json(rules: &[Rule]) -> Value {
    rules.iter().map(rule_to_json).collect()
}
