//! Constraint sets (Pacemaker's resource sets): splits an Order or a Colocation with many resources into constraints
//! between two resources.
//!
//! The sets of one constraint expand to equivalent [`Order`]s or [`Colocation`]s, as "Resource Sets" in Pacemaker
//! Explained describes. Manifests and imported clusters both use this module.
//!
//! Semantics: an order goes from the first set to the last. In a colocation, each set is placed with the set after it,
//! but within a set each member is placed with the member before it. `Forbidden` and `Avoid` keep each member apart
//! from all members before it.
//!
//! Invariants: empty sets are ignored. Sets with more than [`MAX_PAIRS_PER_CONSTRAINT`] pairs give no pairs at all;
//! callers must check `max_pair_count` and report this.

use crate::{
    Colocation, ColocationEnd, Influence, Order, OrderAction, OrderEnd, OrderStrength, ResourceId, Role, Strength,
};
use std::collections::BTreeMap;

/// The maximum number of two-resource constraints that one Order or Colocation may expand to. Two unordered constraint
/// sets of a hundred members each reach it. Every pair is checked, stored in the log and read by each plan, and a short
/// manifest could otherwise produce millions.
pub const MAX_PAIRS_PER_CONSTRAINT: usize = 10_000;
/// The maximum number of two-resource constraints that all constraint sets of a cluster may expand to.
pub const MAX_TOTAL_CONSTRAINT_PAIRS: usize = 50_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrderSet {
    pub members: Vec<ResourceId>,
    /// The members act one after the other.
    pub sequential: bool,
    /// Whether the next constraint set waits for all members of this one. If false, one member is enough.
    pub require_all: bool,
    pub action: OrderAction,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColocationSet {
    pub members: Vec<ResourceId>,
    /// Each member is placed with the member before it.
    pub sequential: bool,
    pub role: Option<Role>,
    /// The strength and weight of the colocations between the members of this constraint set. None: those of the whole
    /// Colocation.
    pub strength: Option<(Strength, u32)>,
}

/// An Order that consists of constraint sets. Each constraint set acts after the previous one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrderSets {
    pub sets: Vec<OrderSet>,
    pub strength: OrderStrength,
    pub symmetric: bool,
}

/// A Colocation that consists of constraint sets. Each constraint set is placed with the next one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColocationSets {
    pub sets: Vec<ColocationSet>,
    pub strength: Strength,
    pub weight: u32,
    pub node_label: Option<String>,
    /// Whether a dependent resource may cause a move of the resource that it is placed with. None: use the dependent
    /// resource's own setting.
    pub influence: Option<Influence>,
}

impl OrderSet {
    /// Whether the members act one after the other. Then only the first and the last member are ordered with the
    /// neighbouring constraint sets.
    fn starts_members_in_sequence(&self) -> bool {
        self.sequential && self.require_all
    }

    /// The members that wait for the previous constraint set. `members` must not be empty.
    fn first_members(&self) -> &[ResourceId] {
        if self.starts_members_in_sequence() { &self.members[..1] } else { &self.members }
    }

    /// The members that the next constraint set waits for. `members` must not be empty.
    fn last_members(&self) -> &[ResourceId] {
        if self.starts_members_in_sequence() { &self.members[self.members.len() - 1..] } else { &self.members }
    }

    fn constraint_end(&self, member: &ResourceId) -> OrderEnd {
        OrderEnd { resource: member.clone(), action: self.action }
    }
}

impl OrderSets {
    /// An upper bound for the number of orders that [`Self::pairs`] returns, counting their alternatives. It is
    /// computed without building them.
    pub fn max_pair_count(&self) -> usize {
        let sets = self.non_empty_sets();
        let mut count: usize = 0;
        for set in sets.iter().filter(|set| set.starts_members_in_sequence()) {
            count = count.saturating_add(set.members.len() - 1);
        }
        for adjacent_sets in sets.windows(2) {
            count = count.saturating_add(
                adjacent_sets[0].last_members().len().saturating_mul(adjacent_sets[1].first_members().len()),
            );
        }
        count
    }

    /// Expands the constraint sets into orders between two resources: first those within each constraint set, then
    /// those between neighbouring ones.
    pub fn pairs(&self) -> Vec<Order> {
        let mut pairs = Vec::new();
        if self.max_pair_count() > MAX_PAIRS_PER_CONSTRAINT {
            return pairs;
        }
        let sets = self.non_empty_sets();
        for set in sets.iter().filter(|set| set.starts_members_in_sequence()) {
            for members in set.members.windows(2) {
                pairs.push(self.order(set.constraint_end(&members[0]), set.constraint_end(&members[1])));
            }
        }
        for adjacent_sets in sets.windows(2) {
            let first_set = adjacent_sets[0];
            let then_set = adjacent_sets[1];
            for then in then_set.first_members() {
                if first_set.require_all {
                    for first in first_set.last_members() {
                        pairs.push(self.order(first_set.constraint_end(first), then_set.constraint_end(then)));
                    }
                } else {
                    let mut order =
                        self.order(first_set.constraint_end(&first_set.members[0]), then_set.constraint_end(then));
                    order.alternatives =
                        first_set.members[1..].iter().map(|member| first_set.constraint_end(member)).collect();
                    pairs.push(order);
                }
            }
        }
        pairs
    }

    fn non_empty_sets(&self) -> Vec<&OrderSet> {
        self.sets.iter().filter(|set| !set.members.is_empty()).collect()
    }

    fn order(&self, first: OrderEnd, then: OrderEnd) -> Order {
        Order { strength: self.strength, symmetric: self.symmetric, ..Order::new(first, then) }
    }
}

impl ColocationSet {
    /// The members that are placed with the next constraint set. `members` must not be empty.
    fn dependents(&self) -> &[ResourceId] {
        if self.sequential { &self.members[..1] } else { &self.members }
    }

    /// The members that the previous constraint set is placed with. `members` must not be empty.
    fn members_placed_with(&self) -> &[ResourceId] {
        if self.sequential { &self.members[self.members.len() - 1..] } else { &self.members }
    }

    fn constraint_end(&self, member: &ResourceId) -> ColocationEnd {
        ColocationEnd { resource: member.clone(), role: self.role }
    }
}

impl ColocationSets {
    /// An upper bound for the number of colocations that [`Self::pairs`] returns. It is computed without building them.
    pub fn max_pair_count(&self) -> usize {
        let sets = self.non_empty_sets();
        let mut count: usize = 0;
        for set in sets.iter().filter(|set| set.sequential) {
            let size = set.members.len();
            let pairs_within_set =
                if self.is_anti_colocation(set) { size.saturating_mul(size - 1) / 2 } else { size - 1 };
            count = count.saturating_add(pairs_within_set);
        }
        for adjacent_sets in sets.windows(2) {
            count = count.saturating_add(
                adjacent_sets[0].dependents().len().saturating_mul(adjacent_sets[1].members_placed_with().len()),
            );
        }
        count
    }

    /// Expands the constraint sets into colocations of two resources: first those within each constraint set, then
    /// those between neighbouring ones. `influence_of` gives the influence of the dependent resource, and is used if
    /// the constraint sets none.
    pub fn pairs(&self, influence_of: impl Fn(&ResourceId) -> Influence) -> Vec<Colocation> {
        let mut pairs = Vec::new();
        if self.max_pair_count() > MAX_PAIRS_PER_CONSTRAINT {
            return pairs;
        }
        let sets = self.non_empty_sets();
        let overall_strength = (self.strength, self.weight);
        for set in sets.iter().filter(|set| set.sequential) {
            let strength = set.strength.unwrap_or(overall_strength);
            for (position, member) in set.members.iter().enumerate().skip(1) {
                let first_partner_index = if self.is_anti_colocation(set) { 0 } else { position - 1 };
                for earlier_member in &set.members[first_partner_index..position] {
                    pairs.extend(self.colocation(
                        set.constraint_end(member),
                        set.constraint_end(earlier_member),
                        strength,
                        &influence_of,
                    ));
                }
            }
        }
        for adjacent_sets in sets.windows(2) {
            for dependent in adjacent_sets[0].dependents() {
                for primary in adjacent_sets[1].members_placed_with() {
                    pairs.extend(self.colocation(
                        adjacent_sets[0].constraint_end(dependent),
                        adjacent_sets[1].constraint_end(primary),
                        overall_strength,
                        &influence_of,
                    ));
                }
            }
        }
        pairs
    }

    fn non_empty_sets(&self) -> Vec<&ColocationSet> {
        self.sets.iter().filter(|set| !set.members.is_empty()).collect()
    }

    fn is_anti_colocation(&self, set: &ColocationSet) -> bool {
        matches!(set.strength.map_or(self.strength, |(strength, _)| strength), Strength::Forbidden | Strength::Avoid)
    }

    /// Builds the colocation of two resources. Returns `None` for a preference with weight 0, which has no effect.
    fn colocation(
        &self,
        resource: ColocationEnd,
        with: ColocationEnd,
        (strength, weight): (Strength, u32),
        influence_of: &impl Fn(&ResourceId) -> Influence,
    ) -> Option<Colocation> {
        if weight == 0 && matches!(strength, Strength::Preferred | Strength::Avoid) {
            return None;
        }
        let influence = self.influence.unwrap_or_else(|| influence_of(&resource.resource));
        Some(Colocation { resource, with, strength, weight, node_label: self.node_label.clone(), influence })
    }
}

/// Inserts the constraints that one document expands to. The first gets the document's name if that is free. The others
/// get `NAME.2`, `NAME.3` and so on.
pub fn insert_with_numbered_names<T>(map: &mut BTreeMap<String, T>, name: &str, values: impl IntoIterator<Item = T>) {
    let prefix = format!("{name}.");
    let mut next_free_number = None;
    for value in values {
        if next_free_number.is_none() && !map.contains_key(name) {
            map.insert(name.to_owned(), value);
            continue;
        }
        let mut candidate_number = match next_free_number {
            Some(number) => number,
            // Skip the numbers that earlier `NAME.N` entries probably use, to keep the search short.
            None => 2 + map.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix)).count(),
        };
        while map.contains_key(&format!("{prefix}{candidate_number}")) {
            candidate_number += 1;
        }
        map.insert(format!("{prefix}{candidate_number}"), value);
        next_free_number = Some(candidate_number + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(members: &str, sequential: bool, require_all: bool) -> OrderSet {
        let members = members.split(' ').map(ResourceId::from).collect();
        OrderSet { members, sequential, require_all, action: OrderAction::Start }
    }

    fn format_pairs(sets: Vec<OrderSet>) -> Vec<String> {
        let pairs = OrderSets { sets, strength: OrderStrength::Required, symmetric: true }.pairs();
        let format_first = |order: &Order| {
            let names = std::iter::once(&order.first).chain(&order.alternatives).map(|end| end.resource.to_string());
            names.collect::<Vec<_>>().join("|")
        };
        pairs.iter().map(|order| format!("{} {}", format_first(order), order.then.resource)).collect()
    }

    #[test]
    fn order_sets_expand_within_and_between_sets() {
        assert_eq!(format_pairs(vec![set("a b", true, true), set("c d", true, true)]), ["a b", "c d", "b c"]);
        assert_eq!(format_pairs(vec![set("a b", false, true), set("c d", false, true)]), ["a c", "b c", "a d", "b d"]);
        assert_eq!(format_pairs(vec![set("a b", false, false), set("c d", true, true)]), ["c d", "a|b c"]);
    }

    #[test]
    fn a_set_is_colocated_with_the_next_set_and_a_member_with_the_previous_member() {
        let set = |members: &str, sequential| ColocationSet {
            members: members.split(' ').map(ResourceId::from).collect(),
            sequential,
            role: None,
            strength: None,
        };
        let sets = vec![set("a b", true), set("c d", false)];
        let sets = ColocationSets { sets, strength: Strength::Required, weight: 1, node_label: None, influence: None };
        let pairs = sets.pairs(|_| Influence::Always);
        let formatted_pairs: Vec<String> = pairs
            .iter()
            .map(|colocation| format!("{} {}", colocation.resource.resource, colocation.with.resource))
            .collect();
        assert_eq!(formatted_pairs, ["b a", "a c", "a d"]);
    }

    #[test]
    fn sets_over_the_limit_report_their_size_and_expand_to_no_pairs() {
        let members: Vec<String> = (0..750).map(|index| format!("r{index}")).collect();
        let large_set = |sequential, require_all| set(&members.join(" "), sequential, require_all);
        let required_order_of = |sets| OrderSets { sets, strength: OrderStrength::Required, symmetric: true };
        let sets_over_limit = required_order_of(vec![large_set(false, true), large_set(false, true)]);
        assert_eq!((sets_over_limit.max_pair_count(), sets_over_limit.pairs().len()), (562_500, 0));
        let sets_within_limit = required_order_of(vec![large_set(true, true), large_set(true, true)]);
        assert_eq!((sets_within_limit.max_pair_count(), sets_within_limit.pairs().len()), (1_499, 1_499));
        // One order with 750 alternatives for each of 750 resources needs as much memory as 562,500 orders.
        assert!(required_order_of(vec![large_set(false, false), large_set(false, true)]).pairs().is_empty());
        let set = |sequential| ColocationSet {
            members: members.iter().map(|name| name.as_str().into()).collect(),
            sequential,
            role: None,
            strength: None,
        };
        let colocation_of =
            |sets| ColocationSets { sets, strength: Strength::Required, weight: 1, node_label: None, influence: None };
        let sets_over_limit = colocation_of(vec![set(false), set(false)]);
        assert_eq!(
            (sets_over_limit.max_pair_count(), sets_over_limit.pairs(|_| Influence::Always).len()),
            (562_500, 0)
        );
        let sets_within_limit = colocation_of(vec![set(true), set(false)]);
        assert_eq!(
            (sets_within_limit.max_pair_count(), sets_within_limit.pairs(|_| Influence::Always).len()),
            (1_499, 1_499)
        );
    }

    #[test]
    fn expanded_constraints_get_unused_names() {
        let mut map = BTreeMap::from([("x.3".to_owned(), 0)]);
        insert_with_numbered_names(&mut map, "x", [1, 2, 3]);
        insert_with_numbered_names(&mut map, "x", [4]);
        assert_eq!(map.into_keys().collect::<Vec<_>>(), ["x", "x.3", "x.4", "x.5", "x.6"]);
    }
}
