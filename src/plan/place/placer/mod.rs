//! Chooses a node for every placement unit.
//!
//! Each placement unit gets a list of [`PlacedInstance`]s, which hold the node, the role and the reason.
//!
//! Units are placed in Pacemaker's order: by priority, and a unit comes after the units that it is colocated with.
//! Equal ones follow the order of their documents, then their names. A unit's own scores are combined with its
//! colocations (modules `colocation_scores` and `preferences`) and with capacity.
//!
//! The node with the highest score is chosen. Ties go to the node with the fewest instances, then to the current node,
//! then to the first name. A running instance stays where it is if no other node has a higher score and its own score
//! is positive.
//!
//! Deliberately absent: order constraints (see `requirements`), and explanations beyond one [`Reason`] per replica (see
//! `explain`).

pub mod breakdown;
pub mod colocation_scores;
pub mod links;
pub mod preferences;

use crate::index::{CloneIdx, ColocationIdx, IndexVec, NodeIdx, NodeScores, PlacementUnitIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::pacemaker::scoring::sort_colocations_by_name;
use crate::place::capacity::CapacityBans;
use crate::place::colocations::ColocationEdge;
use crate::place::context::{LiveClaim, PlacementUnit, PlanContext};
use crate::place::placer::breakdown::ScoreBreakdown;
use crate::place::reservations::{CapacityAmounts, Reservations, add_capacity_amounts};
use crate::place::score::{BaseScores, ScoreSource, add_scores, base_scores};
use hafen_model::{MultipleActive, Placement, Reason, ResourceId, Role, Score};
use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;

/// The placement of one uncloned resource, or of one replica of a clone. A replica of a cloned group includes an
/// instance of each member.
#[derive(Debug, Clone)]
pub struct PlacedInstance {
    /// The replica number. None: the resource is not cloned.
    pub number: Option<u32>,
    pub node: Option<NodeIdx>,
    /// How many members of a cloned group run on `node`, counted from the first member. For a single resource that
    /// runs, it is 1.
    pub running_member_count: usize,
    pub is_promoted: bool,
    pub reason: Reason,
    /// Whether the instance must stay as it is, because it is unmanaged, blocked, or on a node that cannot be proven
    /// off.
    pub is_immovable: bool,
    /// The cluster node that holds the connection into the container, if the container itself runs on a remote node.
    pub connection_node: Option<NodeIdx>,
}

impl PlacedInstance {
    pub fn unplaced(number: Option<u32>, reason: Reason) -> Self {
        Self {
            number,
            node: None,
            running_member_count: 0,
            is_promoted: false,
            reason,
            is_immovable: false,
            connection_node: None,
        }
    }

    /// An unpromoted instance on `node`. For a cloned group, only the first member counts as running.
    pub fn on_node(number: Option<u32>, node: NodeIdx, reason: Reason) -> Self {
        Self { node: Some(node), running_member_count: 1, ..Self::unplaced(number, reason) }
    }

    /// An instance of an uncloned resource that must stay as it is.
    pub fn immovable(node: Option<NodeIdx>, reason: Reason) -> Self {
        Self { node, running_member_count: 1, is_immovable: true, ..Self::unplaced(None, reason) }
    }

    /// A replica that stays on the node of this claim, in the claim's role.
    pub fn immovable_on_claimed_node(live_claim: &LiveClaim<'_>, reason: Reason) -> Self {
        Self {
            number: live_claim.key.instance.number,
            is_promoted: live_claim.claim.role == Role::Promoted,
            ..Self::immovable(Some(live_claim.node), reason)
        }
    }
}

/// The working state of the placement algorithm: the scores, the colocations, and the nodes chosen so far.
pub struct Placer<'ctx, 'a> {
    pub ctx: &'ctx PlanContext<'a>,
    pub base_scores: IndexVec<ResourceIdx, BaseScores>,
    /// The bans for lost links that are a part of `base_scores`.
    pub link_bans: links::LinkBans,
    pub colocations: IndexVec<ColocationIdx, ColocationEdge<'a>>,
    /// For each placement unit: the colocations that place it relative to another unit, in the order in which they
    /// apply.
    pub colocations_as_dependant: IndexVec<PlacementUnitIdx, Vec<ColocationIdx>>,
    /// For each placement unit: the colocations that place another unit relative to it, in the order in which they
    /// apply.
    pub colocations_of_dependants: IndexVec<PlacementUnitIdx, Vec<ColocationIdx>>,
    /// For each placement unit: how many of its leading `colocations_as_dependant` are resolved. A colocation is
    /// resolved when it no longer waits for its `with` resource to be placed.
    pub resolved_colocation_count: IndexVec<PlacementUnitIdx, usize>,
    /// The instances of each placement unit, with their nodes. None: the unit is not placed yet.
    pub placements: IndexVec<PlacementUnitIdx, Option<Vec<PlacedInstance>>>,
    /// The nodes of a clone's replicas, in the order in which they were chosen.
    pub replica_nodes_in_placement_order: IndexVec<PlacementUnitIdx, Vec<NodeIdx>>,
    /// The node scores that decided where each unit was placed. Empty if the unit was not placed by scores.
    pub final_scores: IndexVec<PlacementUnitIdx, NodeScores>,
    /// How many instances each node has got so far.
    pub instance_counts: IndexVec<NodeIdx, u32>,
    pub used_capacity: IndexVec<NodeIdx, CapacityAmounts<'a>>,
    pub reservations: Reservations<'a>,
    /// The placement units with an instance that fits on no node. Each has the list of nodes that would take the
    /// instance if they had room.
    pub capacity_shortages: BTreeMap<PlacementUnitIdx, Vec<NodeIdx>>,
    /// The node with the most free capacity, which breaks ties for the placement unit being placed. Set only if no node
    /// has room for that unit together with everything that must run with it.
    pub emptiest_node: Option<NodeIdx>,
    /// The parts that were added to the scores of one placement unit. Set only when `explain` runs the placer.
    pub score_breakdown: Option<ScoreBreakdown<'a>>,
}

impl<'ctx, 'a> Placer<'ctx, 'a> {
    /// A placer that has placed nothing yet. It records the parts of the scores of `explained_unit`, which `explain`
    /// shows.
    pub fn new(ctx: &'ctx PlanContext<'a>, explained_unit: Option<PlacementUnitIdx>) -> Self {
        let unit_count = ctx.units.len();
        let colocations = ctx.colocation_edges();
        let mut colocations_as_dependant: IndexVec<PlacementUnitIdx, Vec<ColocationIdx>> =
            IndexVec::filled(Vec::new(), unit_count);
        let mut colocations_of_dependants = colocations_as_dependant.clone();
        for (edge, colocation) in colocations.iter_enumerated() {
            colocations_as_dependant[colocation.dependant].push(edge);
            colocations_of_dependants[colocation.colocated_with].push(edge);
        }
        if ctx.quirks.has(Quirk::ColocationsSortedByName) {
            sort_colocations_by_name(ctx, &colocations, &mut colocations_as_dependant, &mut colocations_of_dependants);
        } else {
            for edges in colocations_as_dependant.iter_mut().chain(&mut colocations_of_dependants) {
                edges.sort_by_key(|edge| colocations[*edge].strength_sort_key(ctx));
            }
        }
        Self {
            ctx,
            base_scores: ctx.resources.indexes().map(|resource| base_scores(ctx, resource)).collect(),
            colocations,
            colocations_as_dependant,
            colocations_of_dependants,
            resolved_colocation_count: IndexVec::filled(0, unit_count),
            placements: IndexVec::filled(None, unit_count),
            replica_nodes_in_placement_order: IndexVec::filled(Vec::new(), unit_count),
            final_scores: IndexVec::filled(NodeScores::default(), unit_count),
            instance_counts: IndexVec::filled(0, ctx.nodes.len()),
            used_capacity: IndexVec::filled(BTreeMap::new(), ctx.nodes.len()),
            reservations: Reservations::default(),
            capacity_shortages: BTreeMap::new(),
            link_bans: links::LinkBans::new(),
            emptiest_node: None,
            score_breakdown: explained_unit.map(ScoreBreakdown::new),
        }
    }

    /// Places every placement unit. Connections come first, because a remote node is usable only if its connection
    /// runs.
    pub fn place_all(&mut self) {
        self.place_connections();
        self.place_units(self.ctx.units.indexes().collect());
    }

    /// Places only the connections to remote nodes, and the placement units that these are colocated with.
    pub fn place_connections(&mut self) {
        let connections = self.ctx.nodes.iter().filter_map(|node_info| node_info.remote_node_access?.connection);
        self.place_units(connections.map(|resource| self.ctx.placement_unit_of[resource]).collect());
    }

    /// Places these placement units, each after the units that it is colocated with.
    ///
    /// Uses an explicit stack instead of recursion, so that a long chain of colocations cannot overflow the call stack.
    fn place_units(&mut self, mut units: Vec<PlacementUnitIdx>) {
        let ctx = self.ctx;
        units.retain(|unit| self.placements[*unit].is_none());
        if units.is_empty() {
            return;
        }
        units.sort_by_cached_key(|unit| {
            let first_member = self.ctx.first_member_of_unit(*unit);
            (
                Reverse(first_member.map(|first_member| ctx.priority(first_member))),
                self.capacity_sort_key(*unit),
                ctx.manifest_position(*unit),
                first_member,
            )
        });
        let mut is_visited = IndexVec::filled(false, ctx.units.len());
        let mut stack = Vec::new();
        for unit in units {
            stack.push(unit);
            while let Some(&current_unit) = stack.last() {
                is_visited[current_unit] = true;
                let prerequisite = self.next_unit_to_place_first(current_unit, &is_visited);
                if self.placements[current_unit].is_some() {
                    stack.pop();
                } else if let Some(prerequisite) = prerequisite {
                    stack.push(prerequisite);
                } else {
                    self.place_unit(current_unit);
                    stack.pop();
                }
            }
        }
    }

    fn place_unit(&mut self, unit: PlacementUnitIdx) {
        self.reservations.release(self.ctx, unit);
        let instances = match self.ctx.units[unit] {
            PlacementUnit::Primitive(resource) => vec![self.place_primitive(unit, resource)],
            PlacementUnit::Clone(clone) => self.place_clone(unit, clone),
        };
        self.placements[unit] = Some(instances);
        self.choose_roles(unit);
    }

    /// Finds a placement unit that must be placed before this one: a unit that it is colocated with, or another member
    /// of that unit's group.
    fn next_unit_to_place_first(
        &mut self,
        unit: PlacementUnitIdx,
        is_visited: &IndexVec<PlacementUnitIdx, bool>,
    ) -> Option<PlacementUnitIdx> {
        let ctx = self.ctx;
        let own_group = ctx.first_member_of_unit(unit).and_then(|first_member| ctx.resources[first_member].group);
        while let Some(&edge) = self.colocations_as_dependant[unit].get(self.resolved_colocation_count[unit]) {
            let prerequisite = self.first_unvisited_unit(self.colocations[edge].colocated_with, own_group, is_visited);
            if prerequisite.is_some() {
                return prerequisite;
            }
            self.resolved_colocation_count[unit] += 1;
        }
        None
    }

    /// The placement unit to place before a unit that is colocated with `colocated_with`. Usually that is
    /// `colocated_with` itself. If `colocated_with` is in a group other than `dependant_group`, it is the first
    /// unvisited member of that group. None: nothing must be placed first.
    fn first_unvisited_unit(
        &self,
        colocated_with: PlacementUnitIdx,
        dependant_group: Option<&ResourceId>,
        is_visited: &IndexVec<PlacementUnitIdx, bool>,
    ) -> Option<PlacementUnitIdx> {
        let ctx = self.ctx;
        if let PlacementUnit::Primitive(resource) = ctx.units[colocated_with]
            && let Some(group) = ctx.resources[resource].group
            && dependant_group != Some(group)
        {
            let members: Vec<PlacementUnitIdx> =
                ctx.members(group).into_iter().map(|member| ctx.placement_unit_of[member]).collect();
            // If a member of the group is already on the stack, the group is waiting for this unit. Returning another
            // member now would place the group's members out of order.
            if members.iter().any(|member| is_visited[*member] && self.placements[*member].is_none()) {
                return None;
            }
            return members.into_iter().find(|member| !is_visited[*member]);
        }
        if is_visited[colocated_with] { None } else { Some(colocated_with) }
    }

    fn place_primitive(&mut self, unit: PlacementUnitIdx, resource: ResourceIdx) -> PlacedInstance {
        let instance = match self.immovable_placement(resource) {
            Some(placement) => placement,
            None => self.place_by_scores(unit, resource),
        };
        if let Some(node) = instance.node {
            self.add_to_node_load(resource, node);
        }
        instance
    }

    fn place_by_scores(&mut self, unit: PlacementUnitIdx, resource: ResourceIdx) -> PlacedInstance {
        let resource_info = &self.ctx.resources[resource];
        if let Some(reason) = &resource_info.stop_reason {
            return PlacedInstance::unplaced(None, reason.clone());
        }
        if self.ctx.is_multiply_active(resource) && resource_info.spec.multiple_active == MultipleActive::StopOnly {
            return PlacedInstance::unplaced(None, Reason::MultipleActive);
        }
        let own_scores =
            self.scores_without_migration_bans(resource).unwrap_or_else(|| self.base_scores[resource].scores.clone());
        let (own_scores, current_node) = self.move_stickiness_to_current_node(unit, resource, own_scores);
        let mut scores = self.combined_scores(unit, own_scores);
        let mut chosen_node = self.choose_node(&scores, current_node);
        if chosen_node.is_none()
            && let Some(scores_allowing_start_retry) = self.base_scores[resource].scores_allowing_start_retry.clone()
        {
            // No other node is left, so retry on the nodes where an earlier start failed.
            scores = self.combined_scores(unit, scores_allowing_start_retry);
            chosen_node = self.choose_node(&scores, current_node);
        }
        if let Some(node) = chosen_node {
            return PlacedInstance::on_node(None, node, self.placement_reason(resource, node));
        }
        self.keep_in_place_until_migration_retry(resource)
            .unwrap_or_else(|| PlacedInstance::unplaced(None, self.unplaced_reason(unit, resource)))
    }

    /// Adds the effects of colocations, and then of capacity, to a placement unit's own scores.
    pub fn combined_scores(&mut self, unit: PlacementUnitIdx, own_scores: NodeScores) -> NodeScores {
        let mut scores = own_scores;
        for pass in self.colocation_passes(unit) {
            scores = self.add_colocation_scores(unit, scores, pass.as_dependant);
            scores = self.add_dependant_scores(unit, scores, pass.as_with_resource);
        }
        scores = self.prefer_working_instances(unit, scores);
        self.emptiest_node = None;
        // A clone checks the capacity for each replica later, in `choose_node_for_instance`.
        if self.ctx.uses_capacity && matches!(self.ctx.units[unit], PlacementUnit::Primitive(_)) {
            let CapacityBans { deltas, emptiest_node } = self.capacity_bans(unit, &scores);
            self.record_score_deltas(unit, &deltas, &ScoreSource::Capacity);
            let scores_with_bans = add_scores(&scores, &deltas);
            self.record_capacity_shortage(unit, &scores, !self.has_allowed_node(&scores_with_bans));
            scores = scores_with_bans;
            self.emptiest_node = emptiest_node;
        }
        scores = self.ban_nodes_that_need_eviction(unit, scores);
        #[cfg(test)]
        if let Some(score_breakdown) = self.score_breakdown_of(unit) {
            score_breakdown.final_scores = scores.clone();
        }
        self.final_scores[unit].clone_from(&scores);
        scores
    }

    /// The best node for a primitive. None: no node may run it.
    fn choose_node(&self, scores: &NodeScores, current_node: Option<NodeIdx>) -> Option<NodeIdx> {
        let best_node = self.allowed_nodes(scores).min_by(|a, b| self.compare_nodes(*a, *b, scores, current_node))?;
        let best_score = scores[best_node];
        if let Some(emptiest_node) = self.emptiest_node
            && scores[emptiest_node] == best_score
        {
            return Some(emptiest_node);
        }
        if let Some(current_node) = current_node
            && scores[current_node] == best_score
            && best_score > Score::ZERO
        {
            return Some(current_node);
        }
        Some(best_node)
    }

    /// Compares two nodes; the better one comes first. Criteria: score, free capacity (only with `Balanced`), fewest
    /// instances, current node, name. With `Minimal`, only the score and the name count.
    pub fn compare_nodes(
        &self,
        a: NodeIdx,
        b: NodeIdx,
        scores: &NodeScores,
        current_node: Option<NodeIdx>,
    ) -> Ordering {
        if scores[a] != scores[b] {
            return scores[b].cmp(&scores[a]);
        }
        let by_capacity = match self.ctx.spec.cluster.placement {
            Placement::Minimal => return a.cmp(&b),
            Placement::Balanced => {
                self.count_capacity_kinds_more_free(b, a).cmp(&self.count_capacity_kinds_more_free(a, b))
            }
            Placement::Spread | Placement::Utilization => Ordering::Equal,
        };
        by_capacity
            .then(self.instance_counts[a].cmp(&self.instance_counts[b]))
            .then((current_node != Some(a)).cmp(&(current_node != Some(b))))
            .then(a.cmp(&b))
    }

    /// The available nodes that these scores do not ban.
    pub fn allowed_nodes(&self, scores: &NodeScores) -> impl Iterator<Item = NodeIdx> {
        scores
            .indexes()
            .filter(|node| self.ctx.score_allows_placement(scores[*node]) && self.ctx.nodes[*node].is_available())
    }

    pub fn has_allowed_node(&self, scores: &NodeScores) -> bool {
        self.allowed_nodes(scores).next().is_some()
    }

    /// Adds an instance to the load and the used capacity of its node.
    pub fn add_to_node_load(&mut self, resource: ResourceIdx, node: NodeIdx) {
        self.instance_counts[node] += 1;
        add_capacity_amounts(&mut self.used_capacity[node], self.ctx.utilization(resource));
    }

    /// Whether colocations with a positive score affect a placement unit. Pacemaker ignores them for a clone that has a
    /// replica for every node.
    fn uses_positive_colocations(&self, unit: PlacementUnitIdx) -> bool {
        match self.ctx.units[unit] {
            PlacementUnit::Clone(clone) => {
                !self.ctx.quirks.has(Quirk::ReplicasScoredSeparately) || self.has_more_nodes_than_replicas(clone)
            }
            PlacementUnit::Primitive(_) => true,
        }
    }

    /// Whether a clone has fewer replicas than there are nodes.
    pub fn has_more_nodes_than_replicas(&self, clone: CloneIdx) -> bool {
        self.ctx.clones[clone].max_instances
            < self.ctx.nodes.iter().filter(|node_info| node_info.is_available()).count()
    }
}
