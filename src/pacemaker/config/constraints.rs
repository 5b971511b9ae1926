//! Order and colocation constraints.
//!
//! Input: the `constraints` of a CIB. Output: [`Order`]s and [`Colocation`]s of the spec, sets split into pairs. See
//! Pacemaker Explained, "Constraints" and "Resource Sets".
//!
//! Invariants: both ends of every resulting constraint are known. A constraint that names something unknown is ignored,
//! as in Pacemaker. `location` and `tickets` read the other constraints.

use super::resources::CibServices;
use crate::loss::LossCollector;
use crate::values::{parse_bool, parse_score};
use crate::xml::XmlElement;
use hafen_model::spec::constraint_sets;
use hafen_model::spec::constraint_sets::{MAX_PAIRS, MAX_TOTAL_PAIRS};
use hafen_model::{
    Colocation, ColocationEnd, ColocationSet, ColocationSets, Influence, Order, OrderAction, OrderEnd, OrderSet,
    OrderSets, OrderStrength, ResourceId, Role, Score, Strength,
};
use std::collections::BTreeMap;

pub(crate) struct ConstraintReader<'c, 'a> {
    pub services: &'c CibServices<'a>,
    /// The objects that carry each tag.
    pub tags: &'c BTreeMap<&'a str, Vec<&'a str>>,
    pub losses: &'c mut LossCollector,
    pub orders: BTreeMap<String, Order>,
    pub colocations: BTreeMap<String, Colocation>,
    /// The constraints with sets from which some of `orders` and `colocations` were made.
    pub sets: SetConstraints,
    /// How many pairs all sets so far expand to.
    pub pair_count: usize,
}

/// Constraints that the CIB defines with sets, by name.
#[derive(Debug, Clone, Default)]
pub struct SetConstraints {
    pub orders: BTreeMap<String, OrderSets>,
    pub colocations: BTreeMap<String, ColocationSets>,
}

/// Parses the promoted or unpromoted role, by its old or its new name. `None` stands for any role.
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

/// Adds a constraint under its name. If the name is taken, the constraint gets a number as well.
pub(crate) fn insert_numbered<T>(map: &mut BTreeMap<String, T>, name: &str, value: T) {
    constraint_sets::insert_numbered(map, name, [value]);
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
            members: self.set_members(set).into_iter().map(ResourceId::new).collect(),
            sequential: is_sequential(set),
            require_all: set.attr("require-all").and_then(parse_bool).unwrap_or(true),
            action: parse_order_action(set.attr("action"))?,
        })
    }

    fn read_colocation_set(&self, set: XmlElement<'a>) -> ColocationSet {
        ColocationSet {
            members: self.set_members(set).into_iter().map(ResourceId::new).collect(),
            sequential: is_sequential(set),
            role: parse_role(set.attr("role")),
            strength: set.attr("score").and_then(parse_score).map(set_strength),
        }
    }

    /// The known members of a set. A tag stands for everything that carries it.
    pub fn set_members(&self, set: XmlElement<'a>) -> Vec<&'a str> {
        set.children_named("resource_ref").flat_map(|member| self.resolve_name(member.id())).collect()
    }

    /// The resources that a name stands for: one resource, or all that carry a tag. Empty if the name is unknown.
    pub fn resolve_name(&self, name: &'a str) -> Vec<&'a str> {
        if self.services.contains(name) {
            return vec![name];
        }
        let tagged = self.tags.get(name).into_iter().flatten().copied();
        tagged.filter(|name| self.services.contains(name)).collect()
    }

    /// Like [`Self::resolve_name`], for an attribute that may be missing.
    fn resolve_end(&self, name: Option<&'a str>) -> Vec<&'a str> {
        name.map(|name| self.resolve_name(name)).unwrap_or_default()
    }

    /// Reports a constraint that is ignored, because one of these names does not resolve to a resource.
    pub fn report_unknown_ends(&mut self, el: XmlElement<'a>, names: &[Option<&str>]) {
        let names_dropped = names.iter().flatten().any(|name| self.services.dropped.contains(name));
        if names_dropped {
            self.losses.add_significant(el, "it names something that was left out");
        } else {
            self.losses.add_harmless(el, "it names nothing that is configured");
        }
    }

    pub fn read_order(&mut self, el: XmlElement<'a>) {
        let kind = el.attr("kind").map(str::to_lowercase);
        let has_zero_score = el.attr("score").and_then(parse_score) == Some(Score::ZERO);
        let strength = match kind.as_deref() {
            Some("optional") => OrderStrength::Advisory,
            Some("serialize") => OrderStrength::Serialize,
            Some("mandatory") => OrderStrength::Required,
            Some(_) | None if has_zero_score => OrderStrength::Advisory,
            Some(_) | None => OrderStrength::Required,
        };
        let can_be_symmetric = strength != OrderStrength::Serialize;
        let symmetric = el.attr("symmetrical").and_then(parse_bool).unwrap_or(can_be_symmetric) && can_be_symmetric;
        if el.child("resource_set").is_some() {
            return self.read_order_sets(el, strength, symmetric);
        }
        let first = el.attr("first");
        let then = el.attr("then");
        let first_action = parse_order_action(el.attr("first-action"));
        let then_action = parse_order_action(el.attr("then-action").or(el.attr("first-action")));
        let (Some(first_action), Some(then_action)) = (first_action, then_action) else {
            return self.losses.add_significant(el, "it orders an unknown action");
        };
        let firsts = self.resolve_end(first);
        let thens = self.resolve_end(then);
        if firsts.is_empty() || thens.is_empty() {
            return self.report_unknown_ends(el, &[first, then]);
        }
        let any_instance = el.attr("require-all").and_then(parse_bool) == Some(false);
        for first in &firsts {
            for then in &thens {
                let first = order_end(first, first_action);
                let then = order_end(then, then_action);
                if self.has_order(&first, &then) {
                    self.losses.add_harmless(el, "an earlier constraint orders the same");
                    continue;
                }
                let order =
                    Order { first, then, strength, symmetric, alternatives: Vec::new(), any_copy: any_instance };
                insert_numbered(&mut self.orders, el.id(), order);
            }
        }
    }

    fn has_order(&self, first: &OrderEnd, then: &OrderEnd) -> bool {
        self.orders.values().any(|order| order.first == *first && order.then == *then && order.alternatives.is_empty())
    }

    fn read_order_sets(&mut self, el: XmlElement<'a>, strength: OrderStrength, symmetric: bool) {
        let sets: Option<Vec<OrderSet>> =
            el.children_named("resource_set").map(|set| self.read_order_set(set)).collect();
        let Some(sets) = sets else {
            return self.losses.add_significant(el, "it orders an unknown action");
        };
        let sets = OrderSets { sets, strength, symmetric };
        if !self.check_pair_limit(el, sets.max_pair_count()) {
            return;
        }
        let pairs = sets.pairs();
        if pairs.is_empty() {
            return self.losses.add_harmless(el, "its sets have no two members that are configured");
        }
        constraint_sets::insert_numbered(&mut self.orders, el.id(), pairs);
        self.sets.orders.insert(el.id().to_owned(), sets);
    }

    pub fn read_colocation(&mut self, el: XmlElement<'a>) {
        let constraint_score = el.attr("score").map_or(Some(Score::INFINITY), parse_score);
        let Some(constraint_score) = constraint_score else {
            return self.losses.add_significant(el, "its score is not a number");
        };
        if el.child("resource_set").is_some() {
            return self.read_colocation_sets(el, constraint_score);
        }
        let rsc = el.attr("rsc");
        let with_rsc = el.attr("with-rsc");
        let dependents = self.resolve_end(rsc);
        let primaries = self.resolve_end(with_rsc);
        if dependents.is_empty() || primaries.is_empty() {
            return self.report_unknown_ends(el, &[rsc, with_rsc]);
        }
        let are_both_tags = [rsc, with_rsc].into_iter().flatten().all(|name| !self.services.contains(name));
        if are_both_tags {
            return self.losses.add_harmless(el, "one of its ends at most may mean several resources");
        }
        let dependent_role = parse_role(el.attr("rsc-role"));
        let primary_role = parse_role(el.attr("with-rsc-role"));
        for dependent in &dependents {
            for primary in &primaries {
                let dependent = ColocationEnd { resource: ResourceId::new(*dependent), role: dependent_role };
                let primary = ColocationEnd { resource: ResourceId::new(*primary), role: primary_role };
                self.add_colocation(el, constraint_score, dependent, primary);
            }
        }
    }

    fn read_colocation_sets(&mut self, el: XmlElement<'a>, constraint_score: Score) {
        let sets = el.children_named("resource_set").map(|set| self.read_colocation_set(set)).collect();
        let (strength, weight) = set_strength(constraint_score);
        let sets = ColocationSets { sets, strength, weight, node_label: node_label(el), influence: read_influence(el) };
        if !self.check_pair_limit(el, sets.max_pair_count()) {
            return;
        }
        let pairs = sets.pairs(|dependent| self.default_influence(dependent.as_str()));
        if pairs.is_empty() {
            return self.losses.add_harmless(el, "its sets have no score, or no two members that are configured");
        }
        constraint_sets::insert_numbered(&mut self.colocations, el.id(), pairs);
        self.sets.colocations.insert(el.id().to_owned(), sets);
    }

    /// Whether the number of pairs is within the limits, for these sets alone and together with all sets before.
    fn check_pair_limit(&mut self, el: XmlElement<'a>, size: usize) -> bool {
        self.pair_count = self.pair_count.saturating_add(size);
        let message = if size > MAX_PAIRS {
            format!("its sets stand for {size} pairs; the limit is {MAX_PAIRS}")
        } else if self.pair_count > MAX_TOTAL_PAIRS {
            format!("with its own, all sets stand for {} pairs; the limit is {MAX_TOTAL_PAIRS}", self.pair_count)
        } else {
            return true;
        };
        self.losses.add_significant(el, message);
        false
    }

    /// The influence of a colocation that does not set it: it depends on whether all members of the dependent are
    /// critical.
    fn default_influence(&self, name: &str) -> Influence {
        let members = self.services.primitives_of(name);
        let mut resources = members.iter().filter_map(|member| self.services.resources.get(*member));
        influence_from_bool(resources.all(|resource| resource.influence == Influence::Always))
    }

    fn add_colocation(&mut self, el: XmlElement<'a>, score: Score, dependent: ColocationEnd, primary: ColocationEnd) {
        // A colocation with score 0 has no effect.
        let Some((strength, weight)) = score_to_strength(score) else { return };
        let influence = read_influence(el).unwrap_or_else(|| self.default_influence(dependent.resource.as_str()));
        let colocation =
            Colocation { resource: dependent, with: primary, strength, weight, node_label: node_label(el), influence };
        insert_numbered(&mut self.colocations, el.id(), colocation);
    }
}

fn order_end(name: &str, action: OrderAction) -> OrderEnd {
    OrderEnd { resource: ResourceId::new(name), action }
}

fn is_sequential(set: XmlElement<'_>) -> bool {
    set.attr("sequential").and_then(parse_bool).unwrap_or(true)
}

/// Like [`score_to_strength`], but a score of 0 becomes a preference without weight.
fn set_strength(score: Score) -> (Strength, u32) {
    score_to_strength(score).unwrap_or((Strength::Preferred, 0))
}

fn read_influence(el: XmlElement<'_>) -> Option<Influence> {
    el.attr("influence").and_then(parse_bool).map(influence_from_bool)
}

fn influence_from_bool(always: bool) -> Influence {
    if always { Influence::Always } else { Influence::WhileStopped }
}

fn node_label(el: XmlElement<'_>) -> Option<String> {
    el.attr("node-attribute").filter(|name| *name != "#uname").map(str::to_owned)
}
