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
    /// For each CIB tag or resource template, the objects that it stands for.
    pub tags: &'c BTreeMap<&'a str, CibTag<'a>>,
    pub omissions: &'c mut OmissionCollector,
    pub orders: BTreeMap<String, Order>,
    pub colocations: BTreeMap<String, Colocation>,
    /// The constraints that use resource sets, in their original form. `orders` and `colocations` hold the pairs that
    /// they expand to.
    pub sets: ResourceSetConstraints,
    /// The number of resource pairs that all constraints with resource sets have expanded to so far.
    pub expanded_pair_count: usize,
}

/// A `tag` or a `template`, which a constraint may name instead of a resource.
pub(crate) struct CibTag<'a> {
    pub element: XmlElement<'a>,
    /// The `obj_ref` elements of a tag, or the primitives that use a template.
    pub members: Vec<XmlElement<'a>>,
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

/// Whether this is the name of a role in which a resource runs.
pub(crate) fn is_running_role(text: &str) -> bool {
    text.eq_ignore_ascii_case("started") || parse_role(Some(text)).is_some()
}

/// Consumes an attribute that names a role. `None` stands for any role.
pub(crate) fn consume_role(element: XmlElement<'_>, name: &str) -> Option<Role> {
    parse_role(element.parse_attr(name, |text| is_running_role(text).then_some(text)))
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

fn parse_order_kind(text: &str) -> Option<OrderStrength> {
    match text.to_lowercase().as_str() {
        "optional" => Some(OrderStrength::Advisory),
        "serialize" => Some(OrderStrength::Serialize),
        "mandatory" => Some(OrderStrength::Required),
        _ => None,
    }
}

impl<'a> ConstraintReader<'_, 'a> {
    /// Reads a `resource_set` of an order. Returns `None` if its action is unknown.
    fn read_order_set(&mut self, set: XmlElement<'a>) -> Option<OrderSet> {
        Some(OrderSet {
            members: self.resource_set_members(set).into_iter().map(ResourceId::new).collect(),
            sequential: is_sequential(set),
            require_all: set.parse_attr("require-all", parse_bool).unwrap_or(true),
            action: parse_order_action(set.consume_attr("action"))?,
        })
    }

    fn read_colocation_set(&mut self, set: XmlElement<'a>) -> ColocationSet {
        ColocationSet {
            members: self.resource_set_members(set).into_iter().map(ResourceId::new).collect(),
            sequential: is_sequential(set),
            role: consume_role(set, "role"),
            strength: set.parse_attr("score", parse_score).map(resource_set_strength),
        }
    }

    /// The members of a `resource_set` that exist. A CIB tag among them is replaced by all resources with that tag.
    pub fn resource_set_members(&mut self, set: XmlElement<'a>) -> Vec<&'a str> {
        set.consume();
        let mut members = Vec::new();
        for reference in set.children_named("resource_ref") {
            let resources = self.resolve_resource_or_tag(reference.id());
            if resources.is_empty() {
                self.report_unknown_resources(reference, &[Some(reference.id())]);
            }
            reference.consume();
            members.extend(resources);
        }
        members
    }

    /// The resources that a name stands for: one resource, or all that carry a tag. Empty if the name is unknown.
    pub fn resolve_resource_or_tag(&self, name: &'a str) -> Vec<&'a str> {
        if self.cib_resources.contains(name) {
            return vec![name];
        }
        let Some(tag) = self.tags.get(name) else { return Vec::new() };
        tag.element.consume();
        let mut resources = Vec::new();
        for member in tag.members.iter().filter(|member| self.cib_resources.contains(member.id())) {
            member.consume();
            resources.push(member.id());
        }
        resources
    }

    /// Like [`Self::resolve_resource_or_tag`], for an attribute that may be missing.
    fn resolve_optional_resource_or_tag(&self, name: Option<&'a str>) -> Vec<&'a str> {
        name.map(|name| self.resolve_resource_or_tag(name)).unwrap_or_default()
    }

    /// Drops a constraint or a member of a set, because one of `names` does not resolve to a resource.
    pub fn report_unknown_resources(&mut self, element: XmlElement<'a>, names: &[Option<&str>]) {
        let mut names = names.iter().flatten();
        if names.clone().any(|name| self.cib_resources.unimported_resource_ids.contains(name)) {
            self.omissions.drop_plan_changing_element(element, "it refers to something that was not imported");
        } else if !names.any(|name| self.cib_resources.fence_device_ids.contains(name)) {
            self.omissions.drop_harmless_element(element, "it refers to nothing that exists in the CIB");
        } else if element.tag() == "rsc_location" {
            let message =
                "a FencingDevice needs no placement: hafen runs its agent on a node other than the one being fenced";
            self.omissions.drop_harmless_element(element, message);
        } else {
            let message = "a FencingDevice is neither started nor placed: use `requires: Fencing` to wait for fencing";
            self.omissions.drop_plan_changing_element(element, message);
        }
    }

    pub fn read_order(&mut self, element: XmlElement<'a>) {
        let strength = match element.parse_attr("kind", parse_order_kind) {
            Some(strength) => strength,
            None if element.parse_attr("score", parse_score) == Some(Score::ZERO) => OrderStrength::Advisory,
            None => OrderStrength::Required,
        };
        let can_be_symmetric = strength != OrderStrength::Serialize;
        let symmetric = element.parse_attr("symmetrical", parse_bool).unwrap_or(can_be_symmetric) && can_be_symmetric;
        if element.child("resource_set").is_some() {
            return self.read_order_sets(element, strength, symmetric);
        }
        let first_name = element.consume_attr("first");
        let then_name = element.consume_attr("then");
        let first_action = parse_order_action(element.consume_attr("first-action"));
        let then_action =
            parse_order_action(element.consume_attr("then-action").or(element.consume_attr("first-action")));
        let (Some(first_action), Some(then_action)) = (first_action, then_action) else {
            return self.omissions.drop_plan_changing_element(element, "it orders an unknown action");
        };
        let is_any_replica_enough = element.parse_attr("require-all", parse_bool) == Some(false);
        let first_resources = self.resolve_optional_resource_or_tag(first_name);
        let then_resources = self.resolve_optional_resource_or_tag(then_name);
        if first_resources.is_empty() || then_resources.is_empty() {
            return self.report_unknown_resources(element, &[first_name, then_name]);
        }

        for first_resource in &first_resources {
            for then_resource in &then_resources {
                let first_side = order_end(first_resource, first_action);
                let then_side = order_end(then_resource, then_action);
                if self.has_order(&first_side, &then_side) {
                    self.omissions
                        .drop_harmless_element(element, "an earlier constraint already defines the same order");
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
            return self.omissions.drop_plan_changing_element(element, "it orders an unknown action");
        };
        let sets = OrderSets { sets, strength, symmetric };
        if !self.count_pairs_within_limit(element, sets.max_pair_count()) {
            return;
        }
        let pairs = sets.pairs();
        if pairs.is_empty() {
            return self
                .omissions
                .drop_harmless_element(element, "its sets have fewer than two members that exist in the CIB");
        }
        constraint_sets::insert_with_numbered_names(&mut self.orders, element.id(), pairs);
        self.sets.orders.insert(element.id().to_owned(), sets);
    }

    pub fn read_colocation(&mut self, element: XmlElement<'a>) {
        let constraint_score = element.consume_attr("score").map_or(Some(Score::INFINITY), parse_score);
        let Some(constraint_score) = constraint_score else {
            return self.omissions.drop_plan_changing_element(element, "its score is not a number");
        };
        if element.child("resource_set").is_some() {
            return self.read_colocation_sets(element, constraint_score);
        }
        let dependent_name = element.consume_attr("rsc");
        let with_name = element.consume_attr("with-rsc");
        let dependent_role = consume_role(element, "rsc-role");
        let with_resource_role = consume_role(element, "with-rsc-role");
        let dependents = self.resolve_optional_resource_or_tag(dependent_name);
        let with_resources = self.resolve_optional_resource_or_tag(with_name);
        if dependents.is_empty() || with_resources.is_empty() {
            return self.report_unknown_resources(element, &[dependent_name, with_name]);
        }
        let are_both_tags =
            [dependent_name, with_name].into_iter().flatten().all(|name| !self.cib_resources.contains(name));
        if are_both_tags {
            return self
                .omissions
                .drop_harmless_element(element, "only one side of a colocation may be a tag or a template");
        }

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
            return self.omissions.drop_harmless_element(
                element,
                "its sets have no score, or fewer than two members that exist in the CIB",
            );
        }
        constraint_sets::insert_with_numbered_names(&mut self.colocations, element.id(), pairs);
        self.sets.colocations.insert(element.id().to_owned(), sets);
    }

    /// Adds the pairs of one constraint with resource sets to the running total. If the constraint or the total would
    /// exceed its limit, drops the constraint instead and returns `false`.
    fn count_pairs_within_limit(&mut self, element: XmlElement<'a>, new_pair_count: usize) -> bool {
        let total_pair_count = self.expanded_pair_count.saturating_add(new_pair_count);
        let message = if new_pair_count > MAX_PAIRS_PER_CONSTRAINT {
            format!("its sets expand to {new_pair_count} pairs; the limit is {MAX_PAIRS_PER_CONSTRAINT}")
        } else if total_pair_count > MAX_TOTAL_CONSTRAINT_PAIRS {
            format!(
                "the sets of all constraints together expand to {total_pair_count} pairs; the limit is \
                 {MAX_TOTAL_CONSTRAINT_PAIRS}"
            )
        } else {
            self.expanded_pair_count = total_pair_count;
            return true;
        };
        self.omissions.drop_plan_changing_element(element, message);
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
    set.parse_attr("sequential", parse_bool).unwrap_or(true)
}

/// Like [`score_to_strength`], but a score of 0 becomes a preference without weight.
fn resource_set_strength(score: Score) -> (Strength, u32) {
    score_to_strength(score).unwrap_or((Strength::Preferred, 0))
}

fn read_influence(element: XmlElement<'_>) -> Option<Influence> {
    element.parse_attr("influence", parse_bool).map(influence_from_bool)
}

fn influence_from_bool(has_influence: bool) -> Influence {
    if has_influence { Influence::Always } else { Influence::WhileStopped }
}

fn node_label(element: XmlElement<'_>) -> Option<String> {
    element.consume_attr("node-attribute").filter(|name| *name != "#uname").map(str::to_owned)
}
