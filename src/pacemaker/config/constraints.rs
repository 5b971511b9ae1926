//! Reads order and colocation constraints.
//!
//! This module converts these constraints of a CIB to the [`Order`]s and [`Colocation`]s of the spec. Constraints with
//! resource sets are split into pairs of resources. See Pacemaker Explained, "Constraints" and "Resource Sets".
//!
//! Invariants: every resulting constraint names only resources that exist. A constraint that names something unknown is
//! ignored, as in Pacemaker. `location` and `tickets` read the other constraints.

use super::resources::CibResources;
use crate::omissions::OmissionCollector;
use crate::values::{parse_bool, parse_score};
use crate::xml::XmlElement;
use hafen_model::spec::constraint_sets;
use hafen_model::spec::constraint_sets::{MAX_PAIRS_PER_CONSTRAINT, MAX_TOTAL_CONSTRAINT_PAIRS};
use hafen_model::{
    Colocation, ColocationEnd, ColocationSet, ColocationSets, Influence, Order, OrderAction, OrderEnd, OrderSet,
    OrderSets, OrderStrength, ResourceId, Role, Score, Strength,
};
use std::collections::BTreeMap;

pub(crate) struct ConstraintReader<'c, 'a> {
    pub cib_resources: &'c CibResources<'a>,
    /// For each CIB tag or resource template, the ids of the objects that it stands for.
    pub tags: &'c BTreeMap<&'a str, Vec<&'a str>>,
    pub omissions: &'c mut OmissionCollector,
    pub orders: BTreeMap<String, Order>,
    pub colocations: BTreeMap<String, Colocation>,
    /// The constraints that use resource sets, in their original form. `orders` and `colocations` hold the pairs that
    /// they expand to.
    pub sets: ResourceSetConstraints,
    /// The number of resource pairs that all constraints with resource sets have expanded to so far.
    pub expanded_pair_count: usize,
}

/// The order and colocation constraints that use `resource_set` elements, by constraint id.
#[derive(Debug, Clone, Default)]
pub struct ResourceSetConstraints {
    pub orders: BTreeMap<String, OrderSets>,
    pub colocations: BTreeMap<String, ColocationSets>,
}

/// Parses the promoted or unpromoted role, by its current name or its legacy name (`master`, `slave`). `None` stands
/// for any role.
pub(crate) fn parse_role(text: Option<&str>) -> Option<Role> {
    match text.map(str::to_lowercase).as_deref() {
        Some("promoted" | "master") => Some(Role::Promoted),
        Some("unpromoted" | "slave") => Some(Role::Unpromoted),
        Some(_) | None => None,
    }
}

/// Converts a score to a strength and a weight. Returns `None` for a score of 0.
pub(crate) fn score_to_strength(score: Score) -> Option<(Strength, u32)> {
    let weight = score.value().unsigned_abs();
    match score {
        Score::INFINITY => Some((Strength::Required, 1)),
        Score::NEVER => Some((Strength::Forbidden, 1)),
        Score::ZERO => None,
        score if score > Score::ZERO => Some((Strength::Preferred, weight)),
        _ => Some((Strength::Avoid, weight)),
    }
}

/// Inserts a constraint under `name`. If that name is taken, a numeric suffix is appended.
pub(crate) fn insert_under_free_name<T>(map: &mut BTreeMap<String, T>, name: &str, value: T) {
    constraint_sets::insert_with_numbered_names(map, name, [value]);
}

fn parse_order_action(text: Option<&str>) -> Option<OrderAction> {
    match text.map(str::to_lowercase).as_deref() {
        None | Some("start") => Some(OrderAction::Start),
        Some("stop") => Some(OrderAction::Stop),
        Some("promote") => Some(OrderAction::Promote),
        Some("demote") => Some(OrderAction::Demote),
        Some(_) => None,
    }
}

impl<'a> ConstraintReader<'_, 'a> {
    /// Reads a `resource_set` of an order. Returns `None` if its action is unknown.
    fn read_order_set(&self, set: XmlElement<'a>) -> Option<OrderSet> {
        Some(OrderSet {
            members: self.resource_set_members(set).into_iter().map(ResourceId::new).collect(),
            sequential: is_sequential(set),
            require_all: set.attr("require-all").and_then(parse_bool).unwrap_or(true),
            action: parse_order_action(set.attr("action"))?,
        })
    }

    fn read_colocation_set(&self, set: XmlElement<'a>) -> ColocationSet {
        ColocationSet {
            members: self.resource_set_members(set).into_iter().map(ResourceId::new).collect(),
            sequential: is_sequential(set),
            role: parse_role(set.attr("role")),
            strength: set.attr("score").and_then(parse_score).map(resource_set_strength),
        }
    }

    /// The members of a `resource_set` that exist. A CIB tag among them is replaced by all resources with that tag.
    pub fn resource_set_members(&self, set: XmlElement<'a>) -> Vec<&'a str> {
        set.children_named("resource_ref").flat_map(|member| self.resolve_resource_or_tag(member.id())).collect()
    }

    /// The resources that a name stands for: one resource, or all that carry a tag. Empty if the name is unknown.
    pub fn resolve_resource_or_tag(&self, name: &'a str) -> Vec<&'a str> {
        if self.cib_resources.contains(name) {
            return vec![name];
        }
        let tagged_names = self.tags.get(name).into_iter().flatten().copied();
        tagged_names.filter(|name| self.cib_resources.contains(name)).collect()
    }

    /// Like [`Self::resolve_resource_or_tag`], for an attribute that may be missing.
    fn resolve_optional_resource_or_tag(&self, name: Option<&'a str>) -> Vec<&'a str> {
        name.map(|name| self.resolve_resource_or_tag(name)).unwrap_or_default()
    }

    /// Reports that a constraint is ignored, because one of `names` does not resolve to a resource.
    pub fn report_unknown_resources(&mut self, element: XmlElement<'a>, names: &[Option<&str>]) {
        let refers_to_dropped_resource =
            names.iter().flatten().any(|name| self.cib_resources.unimported_resource_ids.contains(name));
        if refers_to_dropped_resource {
            self.omissions.add_plan_changing_omission(element, "it names something that was left out");
        } else {
            self.omissions.add_harmless_omission(element, "it names nothing that is configured");
        }
    }

    pub fn read_order(&mut self, element: XmlElement<'a>) {
        let kind = element.attr("kind").map(str::to_lowercase);
        let has_zero_score = element.attr("score").and_then(parse_score) == Some(Score::ZERO);
        let strength = match kind.as_deref() {
            Some("optional") => OrderStrength::Advisory,
            Some("serialize") => OrderStrength::Serialize,
            Some("mandatory") => OrderStrength::Required,
            Some(_) | None if has_zero_score => OrderStrength::Advisory,
            Some(_) | None => OrderStrength::Required,
        };
        let can_be_symmetric = strength != OrderStrength::Serialize;
        let symmetric =
            element.attr("symmetrical").and_then(parse_bool).unwrap_or(can_be_symmetric) && can_be_symmetric;
        if element.child("resource_set").is_some() {
            return self.read_order_sets(element, strength, symmetric);
        }
        let first_name = element.attr("first");
        let then_name = element.attr("then");
        let first_action = parse_order_action(element.attr("first-action"));
        let then_action = parse_order_action(element.attr("then-action").or(element.attr("first-action")));
        let (Some(first_action), Some(then_action)) = (first_action, then_action) else {
            return self.omissions.add_plan_changing_omission(element, "it orders an unknown action");
        };
        let first_resources = self.resolve_optional_resource_or_tag(first_name);
        let then_resources = self.resolve_optional_resource_or_tag(then_name);
        if first_resources.is_empty() || then_resources.is_empty() {
            return self.report_unknown_resources(element, &[first_name, then_name]);
        }
        let is_any_replica_enough = element.attr("require-all").and_then(parse_bool) == Some(false);
        for first_resource in &first_resources {
            for then_resource in &then_resources {
                let first_side = order_end(first_resource, first_action);
                let then_side = order_end(then_resource, then_action);
                if self.has_order(&first_side, &then_side) {
                    self.omissions.add_harmless_omission(element, "an earlier constraint orders the same");
                    continue;
                }
                let order = Order {
                    first: first_side,
                    then: then_side,
                    strength,
                    symmetric,
                    alternatives: Vec::new(),
                    any_copy: is_any_replica_enough,
                };
                insert_under_free_name(&mut self.orders, element.id(), order);
            }
        }
    }

    fn has_order(&self, first: &OrderEnd, then: &OrderEnd) -> bool {
        self.orders.values().any(|order| order.first == *first && order.then == *then && order.alternatives.is_empty())
    }

    fn read_order_sets(&mut self, element: XmlElement<'a>, strength: OrderStrength, symmetric: bool) {
        let sets: Option<Vec<OrderSet>> =
            element.children_named("resource_set").map(|set| self.read_order_set(set)).collect();
        let Some(sets) = sets else {
            return self.omissions.add_plan_changing_omission(element, "it orders an unknown action");
        };
        let sets = OrderSets { sets, strength, symmetric };
        if !self.count_pairs_within_limit(element, sets.max_pair_count()) {
            return;
        }
        let pairs = sets.pairs();
        if pairs.is_empty() {
            return self.omissions.add_harmless_omission(element, "its sets have no two members that are configured");
        }
        constraint_sets::insert_with_numbered_names(&mut self.orders, element.id(), pairs);
        self.sets.orders.insert(element.id().to_owned(), sets);
    }

    pub fn read_colocation(&mut self, element: XmlElement<'a>) {
        let constraint_score = element.attr("score").map_or(Some(Score::INFINITY), parse_score);
        let Some(constraint_score) = constraint_score else {
            return self.omissions.add_plan_changing_omission(element, "its score is not a number");
        };
        if element.child("resource_set").is_some() {
            return self.read_colocation_sets(element, constraint_score);
        }
        let dependent_name = element.attr("rsc");
        let with_name = element.attr("with-rsc");
        let dependents = self.resolve_optional_resource_or_tag(dependent_name);
        let with_resources = self.resolve_optional_resource_or_tag(with_name);
        if dependents.is_empty() || with_resources.is_empty() {
            return self.report_unknown_resources(element, &[dependent_name, with_name]);
        }
        let are_both_tags =
            [dependent_name, with_name].into_iter().flatten().all(|name| !self.cib_resources.contains(name));
        if are_both_tags {
            return self.omissions.add_harmless_omission(element, "one of its ends at most may mean several resources");
        }
        let dependent_role = parse_role(element.attr("rsc-role"));
        let with_resource_role = parse_role(element.attr("with-rsc-role"));
        for dependent in &dependents {
            for with_resource in &with_resources {
                let dependent = ColocationEnd { resource: ResourceId::new(*dependent), role: dependent_role };
                let with_resource =
                    ColocationEnd { resource: ResourceId::new(*with_resource), role: with_resource_role };
                self.add_colocation(element, constraint_score, dependent, with_resource);
            }
        }
    }

    fn read_colocation_sets(&mut self, element: XmlElement<'a>, constraint_score: Score) {
        let sets = element.children_named("resource_set").map(|set| self.read_colocation_set(set)).collect();
        let (strength, weight) = resource_set_strength(constraint_score);
        let sets = ColocationSets {
            sets,
            strength,
            weight,
            node_label: node_label(element),
            influence: read_influence(element),
        };
        if !self.count_pairs_within_limit(element, sets.max_pair_count()) {
            return;
        }
        let pairs = sets.pairs(|dependent| self.default_influence(dependent.as_str()));
        if pairs.is_empty() {
            return self
                .omissions
                .add_harmless_omission(element, "its sets have no score, or no two members that are configured");
        }
        constraint_sets::insert_with_numbered_names(&mut self.colocations, element.id(), pairs);
        self.sets.colocations.insert(element.id().to_owned(), sets);
    }

    /// Adds the pairs of one constraint with resource sets to the running total. Reports the constraint as not imported
    /// and returns `false` if this constraint or the total exceeds its limit.
    fn count_pairs_within_limit(&mut self, element: XmlElement<'a>, new_pair_count: usize) -> bool {
        self.expanded_pair_count = self.expanded_pair_count.saturating_add(new_pair_count);
        let message = if new_pair_count > MAX_PAIRS_PER_CONSTRAINT {
            format!("its sets stand for {new_pair_count} pairs; the limit is {MAX_PAIRS_PER_CONSTRAINT}")
        } else if self.expanded_pair_count > MAX_TOTAL_CONSTRAINT_PAIRS {
            format!(
                "with its own, all sets stand for {} pairs; the limit is {MAX_TOTAL_CONSTRAINT_PAIRS}",
                self.expanded_pair_count
            )
        } else {
            return true;
        };
        self.omissions.add_plan_changing_omission(element, message);
        false
    }

    /// The default for Pacemaker's `influence` attribute of a colocation. It is `Always` if all primitives of the
    /// dependent resource have `critical=true`.
    fn default_influence(&self, name: &str) -> Influence {
        let members = self.cib_resources.primitives_of(name);
        let mut resources = members.iter().filter_map(|member| self.cib_resources.resources.get(*member));
        influence_from_bool(resources.all(|resource| resource.influence == Influence::Always))
    }

    fn add_colocation(
        &mut self,
        element: XmlElement<'a>,
        score: Score,
        dependent: ColocationEnd,
        with_resource: ColocationEnd,
    ) {
        // A colocation with score 0 has no effect.
        let Some((strength, weight)) = score_to_strength(score) else { return };
        let influence = read_influence(element).unwrap_or_else(|| self.default_influence(dependent.resource.as_str()));
        let colocation = Colocation {
            resource: dependent,
            with: with_resource,
            strength,
            weight,
            node_label: node_label(element),
            influence,
        };
        insert_under_free_name(&mut self.colocations, element.id(), colocation);
    }
}

fn order_end(name: &str, action: OrderAction) -> OrderEnd {
    OrderEnd { resource: ResourceId::new(name), action }
}

fn is_sequential(set: XmlElement<'_>) -> bool {
    set.attr("sequential").and_then(parse_bool).unwrap_or(true)
}

/// Like [`score_to_strength`], but a score of 0 becomes a preference without weight.
fn resource_set_strength(score: Score) -> (Strength, u32) {
    score_to_strength(score).unwrap_or((Strength::Preferred, 0))
}

fn read_influence(element: XmlElement<'_>) -> Option<Influence> {
    element.attr("influence").and_then(parse_bool).map(influence_from_bool)
}

fn influence_from_bool(has_influence: bool) -> Influence {
    if has_influence { Influence::Always } else { Influence::WhileStopped }
}

fn node_label(element: XmlElement<'_>) -> Option<String> {
    element.attr("node-attribute").filter(|name| *name != "#uname").map(str::to_owned)
}
