//! The voters of the log as a node has applied them, and what a quorum of them is.

use hafen_model::{LogIndex, NodeId};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AppliedVoters {
    /// There are two sets while the voters change. A quorum is a majority of each.
    pub sets: Vec<BTreeSet<NodeId>>,
    /// The entry that last changed the members of the log.
    pub changed_at: LogIndex,
}

impl AppliedVoters {
    /// The highest value that a quorum has reached. A voter without a value has reached none.
    pub fn highest_reached_by_quorum<T: Ord>(&self, value_of: impl Fn(&NodeId) -> Option<T>) -> Option<T> {
        self.sets.iter().map(|voters| highest_reached_by_majority(voters.iter().map(&value_of))).min()?
    }

    /// Whether the next change may begin. If two changes followed each other before a quorum had applied the first, a
    /// node could renew its lease with voters that nobody asks before that lease expires.
    pub fn is_change_complete(&self, applied_indexes: &BTreeMap<NodeId, LogIndex>) -> bool {
        let applied_index = self.highest_reached_by_quorum(|voter| applied_indexes.get(voter).copied());
        self.sets.len() == 1 && applied_index.is_some_and(|index| index >= self.changed_at)
    }
}

/// The highest value that more than half of the voters have reached, given the value of each voter.
pub fn highest_reached_by_majority<T: Ord>(values: impl Iterator<Item = Option<T>>) -> Option<T> {
    let mut values = Vec::from_iter(values);
    values.sort_unstable();
    let position = values.len().checked_sub(1)? / 2;
    values.swap_remove(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(sets: &[&[&str]]) -> AppliedVoters {
        let sets = sets.iter().map(|names| names.iter().copied().map(NodeId::new).collect()).collect();
        AppliedVoters { sets, changed_at: LogIndex(7) }
    }

    fn indexes(indexes: &[(&str, u64)]) -> BTreeMap<NodeId, LogIndex> {
        indexes.iter().map(|(name, index)| (NodeId::new(*name), LogIndex(*index))).collect()
    }

    #[test]
    fn majority_value_is_reached_by_more_than_half() {
        let majority_value = |values: &[Option<u64>]| highest_reached_by_majority(values.iter().copied());
        assert_eq!(majority_value(&[Some(9), Some(5), Some(7)]), Some(7));
        assert_eq!(majority_value(&[Some(9), Some(5), None]), Some(5));
        assert_eq!(majority_value(&[Some(9), None, None]), None);
        assert_eq!(majority_value(&[Some(9), Some(5)]), Some(5));
        assert_eq!(majority_value(&[Some(9), Some(8), Some(7), Some(1)]), Some(7));
        assert_eq!(majority_value(&[Some(3)]), Some(3));
        assert_eq!(majority_value(&[]), None);
    }

    #[test]
    fn a_quorum_is_a_majority_of_each_set() {
        let indexes = indexes(&[("a", 9), ("b", 5), ("c", 2)]);
        let reached = |sets: &[&[&str]]| voters(sets).highest_reached_by_quorum(|name| Some(indexes.get(name)?.0));
        assert_eq!(reached(&[&["a"]]), Some(9));
        assert_eq!(reached(&[&["a", "b"]]), Some(5));
        assert_eq!(reached(&[&["a", "b", "c"]]), Some(5));
        assert_eq!(reached(&[&["a", "b", "c"], &["a", "b", "c", "d"]]), Some(2));
        assert_eq!(reached(&[&["a"], &["a", "d"]]), None);
        assert_eq!(reached(&[]), None);
    }

    #[test]
    fn a_change_is_complete_when_a_quorum_has_applied_its_last_entry() {
        let three_voters = voters(&[&["a", "b", "c"]]);
        assert!(three_voters.is_change_complete(&indexes(&[("a", 7), ("c", 8)])));
        assert!(!three_voters.is_change_complete(&indexes(&[("a", 7), ("b", 6), ("d", 9)])));
        assert!(!voters(&[&["a"], &["a", "b"]]).is_change_complete(&indexes(&[("a", 7), ("b", 7)])));
    }
}
