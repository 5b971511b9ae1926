//! Sets of constraints: splits an Order or a Colocation with many resources into pairs.
//!
//! Input: the sets of an Order or a Colocation, in order. Output: the equivalent single [`Order`]s and [`Colocation`]s.
//! Pacemaker Explained, "Resource Sets". Manifests and imported clusters both use this module.
//!
//! Semantics: an order goes from the first set to the last. In a colocation, each set is placed with the set after it,
//! but within a set each member is placed with the member before it. `Forbidden` and `Avoid` keep each member apart
//! from all members before it.
//!
//! Invariants: empty sets are ignored. Sets with more than [`MAX_PAIRS`] pairs give no pairs at all; callers must check
//! `size` and report this.

use crate::{
    Colocation, ColocationEnd, Influence, Order, OrderAction, OrderEnd, OrderStrength, ResourceId, Role, Strength,
};
use std::collections::BTreeMap;

/// The most pairs that one constraint may have. Two unordered sets of a hundred members each reach this number. Every
/// pair is checked, stored in the log and read by each plan, and a short manifest could otherwise make millions.
pub const MAX_PAIRS: usize = 10_000;
/// The most pairs from all sets of a cluster together.
pub const MAX_TOTAL_PAIRS: usize = 50_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrderSet {
    pub members: Vec<ResourceId>,
    /// The members act one after the other.
    pub sequential: bool,
    /// False: one member of this set is enough for the next set to begin.
    pub require_all: bool,
    pub action: OrderAction,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColocationSet {
    pub members: Vec<ResourceId>,
    /// Each member is placed with the member before it.
    pub sequential: bool,
    pub role: Option<Role>,
    /// The strength between the members of this set. None: the strength of the whole constraint.
    pub strength: Option<(Strength, u32)>,
}

/// Several sets, one after the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrderSets {
    pub sets: Vec<OrderSet>,
    pub strength: OrderStrength,
    pub symmetric: bool,
}

/// Several sets. Each is placed with the set after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColocationSets {
    pub sets: Vec<ColocationSet>,
    pub strength: Strength,
    pub weight: u32,
    pub node_label: Option<String>,
    /// None: use the influence of the dependent resource.
    pub influence: Option<Influence>,
}

impl OrderSets {
    /// An upper limit for the number of pairs, alternatives included, computed without building them.
    pub fn max_pair_count(&self) -> usize {
        let sets: Vec<&OrderSet> = self.sets.iter().filter(|set| !set.members.is_empty()).collect();
        let pairs_within_sets =
            sets.iter().filter(|set| set.sequential && set.require_all).map(|set| set.members.len() - 1);
        let pairs_between_sets = sets.windows(2).map(|pair| {
            let first_count = if pair[0].require_all && pair[0].sequential { 1 } else { pair[0].members.len() };
            let then_count = if pair[1].require_all && pair[1].sequential { 1 } else { pair[1].members.len() };
            first_count.saturating_mul(then_count)
        });
        pairs_within_sets.chain(pairs_between_sets).fold(0, usize::saturating_add)
    }

    pub fn pairs(&self) -> Vec<Order> {
        let mut pairs = Vec::new();
        if self.max_pair_count() > MAX_PAIRS {
            return pairs;
        }
        let mut add_pair = |first: OrderEnd, alternatives: Vec<OrderEnd>, then: OrderEnd| {
            let (strength, symmetric) = (self.strength, self.symmetric);
            pairs.push(Order { first, then, strength, symmetric, alternatives, any_copy: false });
        };
        let order_ends = |set: &OrderSet| -> Vec<OrderEnd> {
            let order_end = |member: &ResourceId| OrderEnd { resource: member.clone(), action: set.action };
            set.members.iter().map(order_end).collect()
        };
        let sets: Vec<(&OrderSet, Vec<OrderEnd>)> =
            self.sets.iter().filter(|set| !set.members.is_empty()).map(|set| (set, order_ends(set))).collect();
        for (_, members) in sets.iter().filter(|(set, _)| set.sequential && set.require_all) {
            members.windows(2).for_each(|pair| add_pair(pair[0].clone(), Vec::new(), pair[1].clone()));
        }
        for pair in sets.windows(2) {
            let ((previous_set, first_ends), (set, members)) = (&pair[0], &pair[1]);
            let then_ends = if set.sequential && set.require_all { &members[..1] } else { &members[..] };
            for then in then_ends {
                match (previous_set.require_all, previous_set.sequential) {
                    (false, _) => add_pair(first_ends[0].clone(), first_ends[1..].to_vec(), then.clone()),
                    (true, true) => add_pair(first_ends[first_ends.len() - 1].clone(), Vec::new(), then.clone()),
                    (true, false) => {
                        first_ends.iter().for_each(|first| add_pair(first.clone(), Vec::new(), then.clone()))
                    }
                }
            }
        }
        pairs
    }
}

impl ColocationSets {
    /// An upper limit for the number of pairs, computed without building them.
    pub fn max_pair_count(&self) -> usize {
        let sets: Vec<&ColocationSet> = self.sets.iter().filter(|set| !set.members.is_empty()).collect();
        let pairs_within_sets =
            sets.iter().filter(|set| set.sequential).map(|set| match self.is_anti_colocation(set) {
                true => set.members.len().saturating_mul(set.members.len() - 1) / 2,
                false => set.members.len() - 1,
            });
        let linked_member_count = |set: &ColocationSet| if set.sequential { 1 } else { set.members.len() };
        let pairs_between_sets =
            sets.windows(2).map(|pair| linked_member_count(pair[0]).saturating_mul(linked_member_count(pair[1])));
        pairs_within_sets.chain(pairs_between_sets).fold(0, usize::saturating_add)
    }

    fn is_anti_colocation(&self, set: &ColocationSet) -> bool {
        matches!(set.strength.map_or(self.strength, |(strength, _)| strength), Strength::Forbidden | Strength::Avoid)
    }

    /// `own` gives the influence of the dependent resource. It is used if the constraint sets none.
    pub fn pairs(&self, influence_of: impl Fn(&ResourceId) -> Influence) -> Vec<Colocation> {
        let mut pairs = Vec::new();
        if self.max_pair_count() > MAX_PAIRS {
            return pairs;
        }
        type ResourceInRole<'s> = (&'s ResourceId, Option<Role>);
        let mut add_pair = |(strength, weight), dependent: ResourceInRole<'_>, primary: ResourceInRole<'_>| {
            // A preference with weight 0 has no effect.
            if weight == 0 && matches!(strength, Strength::Preferred | Strength::Avoid) {
                return;
            }
            let colocation_end =
                |(resource, role): ResourceInRole<'_>| ColocationEnd { resource: resource.clone(), role };
            let influence = self.influence.unwrap_or_else(|| influence_of(dependent.0));
            let (resource, with, node_label) =
                (colocation_end(dependent), colocation_end(primary), self.node_label.clone());
            pairs.push(Colocation { resource, with, strength, weight, node_label, influence });
        };
        let sets: Vec<&ColocationSet> = self.sets.iter().filter(|set| !set.members.is_empty()).collect();
        let overall_strength = (self.strength, self.weight);
        for set in sets.iter().filter(|set| set.sequential) {
            for (position, member) in set.members.iter().enumerate().skip(1) {
                let start_index = if self.is_anti_colocation(set) { 0 } else { position - 1 };
                for earlier_member in &set.members[start_index..position] {
                    add_pair(set.strength.unwrap_or(overall_strength), (member, set.role), (earlier_member, set.role));
                }
            }
        }
        for pair in sets.windows(2) {
            let (dependent_set, primary_set) = (pair[0], pair[1]);
            let dependents =
                if dependent_set.sequential { &dependent_set.members[..1] } else { &dependent_set.members[..] };
            let last_index = primary_set.members.len() - 1;
            let primaries =
                if primary_set.sequential { &primary_set.members[last_index..] } else { &primary_set.members[..] };
            for dependent in dependents {
                for primary in primaries {
                    add_pair(overall_strength, (dependent, dependent_set.role), (primary, primary_set.role));
                }
            }
        }
        pairs
    }
}

/// Adds the parts of one document to the map. The first part gets the document's own name if that is free; the others
/// get `NAME.2`, `NAME.3` and so on.
pub fn insert_numbered<T>(map: &mut BTreeMap<String, T>, name: &str, values: impl IntoIterator<Item = T>) {
    let prefix = format!("{name}.");
    let mut next_free_number = None;
    for value in values {
        if next_free_number.is_none() && !map.contains_key(name) {
            map.insert(name.to_owned(), value);
            continue;
        }
        // Start behind the parts that already have names of this form, to keep the search short.
        let count_existing = || map.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix)).count();
        let mut candidate = next_free_number.unwrap_or_else(|| 2 + count_existing());
        while map.contains_key(&format!("{prefix}{candidate}")) {
            candidate += 1;
        }
        map.insert(format!("{prefix}{candidate}"), value);
        next_free_number = Some(candidate + 1);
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
        let (strength, weight, node_label, influence) = (Strength::Required, 1, None, None);
        let sets = ColocationSets { sets, strength, weight, node_label, influence };
        let pairs = sets.pairs(|_| Influence::Always);
        let formatted: Vec<String> = pairs
            .iter()
            .map(|colocation| format!("{} {}", colocation.resource.resource, colocation.with.resource))
            .collect();
        assert_eq!(formatted, ["b a", "a c", "a d"]);
    }

    #[test]
    fn sets_over_the_limit_report_their_size_and_expand_to_no_pairs() {
        let members: Vec<String> = (0..750).map(|index| format!("r{index}")).collect();
        let large_set = |sequential, require_all| set(&members.join(" "), sequential, require_all);
        let sets = |sets| OrderSets { sets, strength: OrderStrength::Required, symmetric: true };
        let over_limit = sets(vec![large_set(false, true), large_set(false, true)]);
        assert_eq!((over_limit.max_pair_count(), over_limit.pairs().len()), (562_500, 0));
        let within_limit = sets(vec![large_set(true, true), large_set(true, true)]);
        assert_eq!((within_limit.max_pair_count(), within_limit.pairs().len()), (1_499, 1_499));
        // One order with 750 alternatives for each of 750 resources needs as much memory as 562,500 orders.
        assert!(sets(vec![large_set(false, false), large_set(false, true)]).pairs().is_empty());
        let set = |sequential| ColocationSet {
            members: members.iter().map(|name| name.as_str().into()).collect(),
            sequential,
            role: None,
            strength: None,
        };
        let sets =
            |sets| ColocationSets { sets, strength: Strength::Required, weight: 1, node_label: None, influence: None };
        let over_limit = sets(vec![set(false), set(false)]);
        assert_eq!((over_limit.max_pair_count(), over_limit.pairs(|_| Influence::Always).len()), (562_500, 0));
        let within_limit = sets(vec![set(true), set(false)]);
        assert_eq!((within_limit.max_pair_count(), within_limit.pairs(|_| Influence::Always).len()), (1_499, 1_499));
    }

    #[test]
    fn expanded_constraints_get_unused_names() {
        let mut map = BTreeMap::from([("x.3".to_owned(), 0)]);
        insert_numbered(&mut map, "x", [1, 2, 3]);
        insert_numbered(&mut map, "x", [4]);
        assert_eq!(map.into_keys().collect::<Vec<_>>(), ["x", "x.3", "x.4", "x.5", "x.6"]);
    }
}
