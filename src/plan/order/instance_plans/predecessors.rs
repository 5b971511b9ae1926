//! Finds the instances that an instance depends on by one order constraint.

use crate::index::{InstanceIdx, NodeIdx};
use crate::order::instance_plans::InstancePlans;
use crate::place::order_edges::{InstancePairing, OrderEdge};
use std::collections::BTreeMap;

/// For one order constraint, looks up which instances of `first` an instance of `then` depends on.
pub struct PredecessorIndex<'l> {
    pub ordering: &'l OrderEdge,
    /// The replicas of the order's `first` resource on each node. Filled only for `InstancePairing::SameNode`.
    predecessors_by_node: BTreeMap<NodeIdx, Vec<InstanceIdx>>,
}

impl<'l> PredecessorIndex<'l> {
    pub fn new(ordering: &'l OrderEdge, instance_plans: &InstancePlans<'_>) -> Self {
        let mut predecessors_by_node: BTreeMap<NodeIdx, Vec<InstanceIdx>> = BTreeMap::new();
        if ordering.pairing != InstancePairing::SameNode {
            return Self { ordering, predecessors_by_node };
        }
        for &first in &instance_plans.by_resource[ordering.first] {
            let instance_plan = &instance_plans.instances[first];
            let claimed_nodes = instance_plan.claims.iter().map(|(live_claim, _)| live_claim.node);
            for node in claimed_nodes.chain(instance_plan.assigned.map(|(node, _)| node)) {
                let predecessors_on_node = predecessors_by_node.entry(node).or_default();
                if predecessors_on_node.last() != Some(&first) {
                    predecessors_on_node.push(first);
                }
            }
        }
        Self { ordering, predecessors_by_node }
    }

    /// The instances of the order's `first` resource that the instance `then` depends on if it runs on `node`. They are
    /// sorted by replica number.
    pub fn predecessors_of<'ctx>(
        &'ctx self,
        instance_plans: &'ctx InstancePlans<'_>,
        then: InstanceIdx,
        node: NodeIdx,
    ) -> &'ctx [InstanceIdx] {
        let candidates = &instance_plans.by_resource[self.ordering.first];
        match self.ordering.pairing {
            InstancePairing::All => candidates,
            InstancePairing::SameNode => self.predecessors_by_node.get(&node).map_or(&[], Vec::as_slice),
            InstancePairing::SameInstance => {
                let number = instance_plans.instances[then].id.number;
                let first_index =
                    candidates.partition_point(|first| instance_plans.instances[*first].id.number < number);
                let match_count = candidates[first_index..]
                    .partition_point(|first| instance_plans.instances[*first].id.number == number);
                &candidates[first_index..first_index + match_count]
            }
        }
    }
}
