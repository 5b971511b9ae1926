//! Chooses a node for every unit.
//!
//! Input: the [`PlanContext`]. Output: for every unit its [`struct@PlacedInstance`]s: node, role and reason. The order is Pacemaker's:
//! by priority, and a unit comes after the units that it is colocated with. Equal ones follow the order of their
//! documents, then their names.
//!
//! With `scoring: Pacemaker`, colocations count in Pacemaker's order: by priority, then clones, groups and single
//! resources, then by name (measured with `make conformance-random`).
//!
//! Before a unit is placed, the preferences of its dependants (the units that are colocated with it) count: their own
//! scores, scaled by the colocation, are added to its scores (Pacemaker Explained, "Colocation"), unless that would
//! leave no node. Choice of node: highest score, fewest instances, current node, name. A running instance stays where
//! it is if no other node has a higher score and its own score is positive.
//!
//! Deliberately absent: order constraints (see `needs`), and explanations beyond one [`Reason`] per copy (see
//! `explain`).

use crate::index::{CloneIdx, ColocationIdx, IndexVec, NodeIdx, NodeScores, ResourceIdx, UnitIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::capacity::CapacityBans;
use crate::place::colocations::ColocationEdge;
use crate::place::context::{LiveClaim, PlacementUnit, PlanContext};
use crate::place::reservations::{CapacityAmounts, Reservations, add_amounts};
use crate::place::score::{BaseScores, ScoreSource, base_scores};
use hafen_model::{MultipleActive, Placement, Reason, ResourceId, Role, Score, Spec};
use std::borrow::Cow;
use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;

/// How far preferences travel along a chain of colocations. In a longer chain every unit is still placed, but the
/// preferences of more distant units do not count. Bounds the recursion.
const MAX_INFLUENCE_DEPTH: usize = 128;

/// How many indirect dependants may add their preferences to one unit's scores. Direct dependants always may. Without a
/// limit, a long chain with many dependants would cost the square of its length, and a mesh far more.
const MAX_INDIRECT_DEPENDANTS: usize = 1_000;

/// One copy of a unit: an instance of each of its members.
#[derive(Debug, Clone)]
pub struct PlacedInstance {
    /// None: the unit is not a clone.
    pub number: Option<u32>,
    pub node: Option<NodeIdx>,
    /// How many of the unit's members run there, counted from the first.
    pub running_members: usize,
    pub is_promoted: bool,
    pub reason: Reason,
    /// The copy stays as it is: it is unmanaged, blocked, or on a node that cannot be proven off.
    pub is_pinned: bool,
    /// The cluster node that holds the connection into the container, if the container itself runs on a remote node.
    pub connection_node: Option<NodeIdx>,
}

impl PlacedInstance {
    pub fn unplaced(number: Option<u32>, reason: Reason) -> Self {
        Self {
            number,
            node: None,
            running_members: 0,
            is_promoted: false,
            reason,
            is_pinned: false,
            connection_node: None,
        }
    }

    /// An unpromoted copy of which only the first member runs.
    pub fn on_node(number: Option<u32>, node: NodeIdx, reason: Reason) -> Self {
        Self { node: Some(node), running_members: 1, ..Self::unplaced(number, reason) }
    }

    /// The instance of a primitive that stays as it is.
    pub fn pinned(node: Option<NodeIdx>, reason: Reason) -> Self {
        Self { node, running_members: 1, is_pinned: true, ..Self::unplaced(None, reason) }
    }

    /// A copy that stays on the node of this claim, in the claim's role.
    pub fn pinned_to_claim(live_claim: &LiveClaim<'_>, reason: Reason) -> Self {
        Self {
            number: live_claim.key.instance.number,
            is_promoted: live_claim.claim.role == Role::Promoted,
            ..Self::pinned(Some(live_claim.node), reason)
        }
    }
}

/// One addition to a node's score: node, amount, cause.
pub type NodeScorePart<'a> = (NodeIdx, Score, ScoreSource<'a>);

/// The additions that make up one score.
pub type ScoreParts<'a> = Vec<(Score, ScoreSource<'a>)>;

/// How the scores of one unit came about, besides its own parts. Recorded for `explain`.
pub struct ScoreTrace<'a> {
    pub unit: UnitIdx,
    /// What colocated units, capacity and stickiness added.
    pub node_parts: Vec<NodeScorePart<'a>>,
    /// By the number of the copy: the parts of its promotion score.
    pub promotion_parts: Vec<(Option<u32>, ScoreParts<'a>)>,
    /// The final scores, before a clone distributes its copies. Tests compare `explain` with them.
    #[cfg(test)]
    pub final_scores: NodeScores,
}

impl ScoreTrace<'_> {
    fn new(unit: UnitIdx) -> Self {
        Self {
            unit,
            node_parts: Vec::new(),
            promotion_parts: Vec::new(),
            #[cfg(test)]
            final_scores: NodeScores::default(),
        }
    }
}

/// Limits a walk along colocations: the units on the current path, and how many more distant units may still add
/// scores.
pub struct ColocationWalk {
    path: Vec<UnitIdx>,
    indirect_budget: usize,
}

impl ColocationWalk {
    pub fn new(unit: UnitIdx) -> Self {
        Self { path: vec![unit], indirect_budget: MAX_INDIRECT_DEPENDANTS }
    }

    /// Adds a unit to the path. Returns false if that would close a cycle or exceed a limit.
    pub fn try_enter(&mut self, unit: UnitIdx) -> bool {
        let is_indirect = self.path.len() > 1;
        if self.path.contains(&unit)
            || self.path.len() > MAX_INFLUENCE_DEPTH
            || (is_indirect && self.indirect_budget == 0)
        {
            return false;
        }
        self.indirect_budget -= usize::from(is_indirect);
        self.path.push(unit);
        true
    }

    pub fn leave(&mut self) {
        self.path.pop();
    }
}

/// One placement in progress.
pub struct Placer<'w, 'a> {
    pub ctx: &'w PlanContext<'a>,
    pub base_scores: IndexVec<ResourceIdx, BaseScores>,
    pub colocations: IndexVec<ColocationIdx, ColocationEdge<'a>>,
    /// The colocations in which a unit is the dependant, in the order in which they apply.
    pub primary_edges: IndexVec<UnitIdx, Vec<ColocationIdx>>,
    /// The colocations in which a unit is the primary, in the order in which they apply.
    pub dependant_edges: IndexVec<UnitIdx, Vec<ColocationIdx>>,
    /// How many of a unit's `primary_edges`, from the first, no longer wait for another unit to be placed.
    resolved_edge_count: IndexVec<UnitIdx, usize>,
    /// None: the unit is not placed yet.
    pub placements: IndexVec<UnitIdx, Option<Vec<PlacedInstance>>>,
    /// The nodes of a clone's copies, in the order in which they were chosen.
    pub clone_node_order: IndexVec<UnitIdx, Vec<NodeIdx>>,
    /// The scores with which a unit was placed. Empty: it was not placed by its scores.
    pub final_scores: IndexVec<UnitIdx, NodeScores>,
    /// How many instances each node has got so far.
    pub instance_counts: IndexVec<NodeIdx, u32>,
    pub used_capacity: IndexVec<NodeIdx, CapacityAmounts<'a>>,
    pub reservations: Reservations<'a>,
    /// The units with an instance that has no node, and the nodes that would take it if they had room.
    pub lacking_capacity: BTreeMap<UnitIdx, Vec<NodeIdx>>,
    /// The emptiest node, if no node has room for a unit together with everything that must run with it.
    pub emptiest_node: Option<NodeIdx>,
    /// Set only for `explain`.
    pub trace: Option<ScoreTrace<'a>>,
}

impl<'w, 'a> Placer<'w, 'a> {
    pub fn new(ctx: &'w PlanContext<'a>, traced_unit: Option<UnitIdx>) -> Self {
        let unit_count = ctx.units.len();
        let colocations = ctx.colocation_edges();
        let mut primary_edges: IndexVec<UnitIdx, Vec<ColocationIdx>> = IndexVec::filled(Vec::new(), unit_count);
        let mut dependant_edges = primary_edges.clone();
        for (edge, colocation) in colocations.iter_enumerated() {
            primary_edges[colocation.dependant].push(edge);
            dependant_edges[colocation.primary].push(edge);
        }
        if ctx.quirks.has(Quirk::ColocationsByName) {
            sort_colocations_by_name(ctx, &colocations, &mut primary_edges, &mut dependant_edges);
        } else {
            for edges in primary_edges.iter_mut().chain(&mut dependant_edges) {
                edges.sort_by_key(|edge| colocations[*edge].strength_sort_key(ctx));
            }
        }
        Self {
            ctx,
            base_scores: ctx.resources.indexes().map(|resource| base_scores(ctx, resource)).collect(),
            colocations,
            primary_edges,
            dependant_edges,
            resolved_edge_count: IndexVec::filled(0, unit_count),
            placements: IndexVec::filled(None, unit_count),
            clone_node_order: IndexVec::filled(Vec::new(), unit_count),
            final_scores: IndexVec::filled(NodeScores::default(), unit_count),
            instance_counts: IndexVec::filled(0, ctx.nodes.len()),
            used_capacity: IndexVec::filled(BTreeMap::new(), ctx.nodes.len()),
            reservations: Reservations::default(),
            lacking_capacity: BTreeMap::new(),
            emptiest_node: None,
            trace: traced_unit.map(ScoreTrace::new),
        }
    }

    /// Places every unit. Connections come first, because a remote node is usable only if its connection runs.
    pub fn place_all(&mut self) {
        self.place_connections();
        self.place_units(self.ctx.units.indexes().collect());
    }

    /// Places only the connections to remote nodes, and the units that these are colocated with.
    pub fn place_connections(&mut self) {
        let connections = self.ctx.nodes.iter().filter_map(|node_info| node_info.remote_access?.connection);
        self.place_units(connections.map(|resource| self.ctx.unit_of_resource[resource]).collect());
    }

    /// Places these units, each after the units that it is colocated with.
    ///
    /// Uses a stack of its own, so that a long chain of colocations cannot overflow the call stack.
    fn place_units(&mut self, mut units: Vec<UnitIdx>) {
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
                ctx.document_rank(*unit),
                first_member,
            )
        });
        let mut visited = IndexVec::filled(false, ctx.units.len());
        let mut stack = Vec::new();
        for unit in units {
            stack.push(unit);
            while let Some(&current_unit) = stack.last() {
                visited[current_unit] = true;
                let prerequisite = self.next_prerequisite(current_unit, &visited);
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

    fn place_unit(&mut self, unit: UnitIdx) {
        self.reservations.release(self.ctx, unit);
        let instances = match self.ctx.units[unit] {
            PlacementUnit::Primitive(resource) => vec![self.place_primitive(unit, resource)],
            PlacementUnit::Clone(clone) => self.place_clone(unit, clone),
        };
        self.placements[unit] = Some(instances);
        self.choose_roles(unit);
    }

    /// Finds a unit that must be placed before this one: a unit that it is colocated with, or another member of that
    /// unit's group.
    fn next_prerequisite(&mut self, unit: UnitIdx, visited: &IndexVec<UnitIdx, bool>) -> Option<UnitIdx> {
        let ctx = self.ctx;
        let own_group = ctx.first_member_of_unit(unit).and_then(|first_member| ctx.resources[first_member].group);
        while let Some(&edge) = self.primary_edges[unit].get(self.resolved_edge_count[unit]) {
            let prerequisite = self.first_unvisited_unit(self.colocations[edge].primary, own_group, visited);
            if prerequisite.is_some() {
                return prerequisite;
            }
            self.resolved_edge_count[unit] += 1;
        }
        None
    }

    /// The primary itself or, if it belongs to another group than its dependant, the first such member of that group.
    fn first_unvisited_unit(
        &self,
        primary: UnitIdx,
        dependant_group: Option<&ResourceId>,
        visited: &IndexVec<UnitIdx, bool>,
    ) -> Option<UnitIdx> {
        let ctx = self.ctx;
        if let PlacementUnit::Primitive(resource) = ctx.units[primary]
            && let Some(group) = ctx.resources[resource].group
            && dependant_group != Some(group)
        {
            let members: Vec<UnitIdx> =
                ctx.members(group).into_iter().map(|member| ctx.unit_of_resource[member]).collect();
            // While a group is being placed, nothing waits for it. Otherwise its last member would be placed first.
            if members.iter().any(|member| visited[*member] && self.placements[*member].is_none()) {
                return None;
            }
            return members.into_iter().find(|member| !visited[*member]);
        }
        if visited[primary] { None } else { Some(primary) }
    }

    fn place_primitive(&mut self, unit: UnitIdx, resource: ResourceIdx) -> PlacedInstance {
        let instance = match self.pinned_placement(resource) {
            Some(pinned) => pinned,
            None => self.place_by_scores(unit, resource),
        };
        if let Some(node) = instance.node {
            self.account_instance(resource, node);
        }
        instance
    }

    fn place_by_scores(&mut self, unit: UnitIdx, resource: ResourceIdx) -> PlacedInstance {
        let resource_info = &self.ctx.resources[resource];
        if let Some(reason) = &resource_info.stop_reason {
            return PlacedInstance::unplaced(None, reason.clone());
        }
        if self.ctx.is_multiply_active(resource) && resource_info.spec.multiple_active == MultipleActive::StopOnly {
            return PlacedInstance::unplaced(None, Reason::MultipleActive);
        }
        let own_scores =
            self.scores_without_waived_bans(resource).unwrap_or_else(|| self.base_scores[resource].scores.clone());
        let (own_scores, current_node) = self.stick_to_current_node(unit, resource, own_scores);
        let mut scores = self.combined_scores(unit, own_scores);
        let mut chosen_node = self.choose_node(&scores, current_node);
        if chosen_node.is_none()
            && let Some(retry_scores) = self.base_scores[resource].retry_scores.clone()
        {
            // No other node is left, so retry on the nodes where an earlier start failed.
            scores = self.combined_scores(unit, retry_scores);
            chosen_node = self.choose_node(&scores, current_node);
        }
        if let Some(node) = chosen_node {
            return PlacedInstance::on_node(None, node, self.placement_reason(resource, node));
        }
        self.pin_until_migration_retry(resource)
            .unwrap_or_else(|| PlacedInstance::unplaced(None, self.unplaced_reason(unit, resource)))
    }

    /// Adds the effects of colocations, and then of capacity, to a unit's own scores.
    pub fn combined_scores(&mut self, unit: UnitIdx, own_scores: NodeScores) -> NodeScores {
        let mut scores = own_scores;
        for pass in self.colocation_passes(unit) {
            scores = self.add_primary_scores(unit, scores, pass.primaries);
            scores = self.add_dependant_scores(unit, scores, pass.dependants);
        }
        self.emptiest_node = None;
        // A clone checks the capacity for each copy later, in `choose_node_for_instance`.
        if self.ctx.uses_capacity && matches!(self.ctx.units[unit], PlacementUnit::Primitive(_)) {
            let CapacityBans { deltas, emptiest_node } = self.capacity_bans(unit, &scores);
            self.trace_deltas(unit, &deltas, &ScoreSource::Capacity);
            let scores_with_bans = add_scores(&scores, &deltas);
            self.record_capacity_shortage(unit, &scores, !self.has_allowed_node(&scores_with_bans));
            scores = scores_with_bans;
            self.emptiest_node = emptiest_node;
        }
        scores = self.protect_dependants(unit, scores);
        #[cfg(test)]
        if let Some(trace) = self.trace_of(unit) {
            trace.final_scores = scores.clone();
        }
        self.final_scores[unit].clone_from(&scores);
        scores
    }

    /// The order in which the colocations of a unit apply: mandatory ones before advisory ones.
    fn colocation_passes(&self, unit: UnitIdx) -> &'static [ColocationPass] {
        if self.ctx.quirks.has(Quirk::ColocationsByName) {
            return colocation_passes_by_kind(self.ctx, unit);
        }
        &[
            ColocationPass { primaries: ColocationFilter::Mandatory, dependants: ColocationFilter::Mandatory },
            ColocationPass { primaries: ColocationFilter::Advisory, dependants: ColocationFilter::Advisory },
        ]
    }

    /// Adds the effect of the primaries of a unit (the units that it is colocated with), as far as they are placed.
    pub fn add_primary_scores(&mut self, unit: UnitIdx, scores: NodeScores, filter: ColocationFilter) -> NodeScores {
        let mut traced_deltas = Vec::new();
        let is_traced = self.is_traced(unit);
        let scores = self.apply_colocations(&self.primary_edges[unit], scores, filter, &mut |colocation, deltas| {
            if is_traced {
                traced_deltas.push((colocation.name, deltas));
            }
        });
        for (name, deltas) in traced_deltas {
            self.trace_deltas(unit, &deltas, &ScoreSource::Primary(name));
        }
        scores
    }

    /// Adds the effect of these colocations to the scores of their dependant, and passes each addition to `sink`.
    fn apply_colocations(
        &self,
        edges: &[ColocationIdx],
        mut scores: NodeScores,
        filter: ColocationFilter,
        sink: &mut impl FnMut(&ColocationEdge<'a>, NodeScores),
    ) -> NodeScores {
        for &edge in edges {
            let colocation = &self.colocations[edge];
            if !self.affects_dependant(colocation, filter) {
                continue;
            }
            let is_binding = colocation.is_mandatory() && colocation.dependant_role != Some(Role::Promoted);
            for deltas in self.primary_deltas(colocation, &scores) {
                let next_scores = add_scores(&scores, &deltas);
                // An advisory colocation that would leave no node is dropped.
                if is_binding || self.has_allowed_node(&next_scores) || !self.has_allowed_node(&scores) {
                    sink(colocation, deltas);
                    scores = next_scores;
                }
            }
        }
        scores
    }

    /// Whether a colocation counts for the node of its dependant in this pass.
    fn affects_dependant(&self, colocation: &ColocationEdge<'_>, filter: ColocationFilter) -> bool {
        if !filter.matches(colocation) || self.placements[colocation.primary].is_none() {
            return false;
        }
        if colocation.dependant_role == Some(Role::Promoted) {
            return self.ctx.quirks.has(Quirk::PromotionColocations)
                && filter == ColocationFilter::All
                && promotion_colocation_affects_placement(self.ctx, colocation);
        }
        colocation.score < Score::ZERO || colocation.score.is_infinite() || self.has_node_choice(colocation.dependant)
    }

    /// What a placed primary adds to its dependant's scores, in shares that are applied one after another.
    fn primary_deltas(&self, colocation: &ColocationEdge<'_>, scores: &NodeScores) -> Vec<NodeScores> {
        if self.ctx.quirks.has(Quirk::PerInstanceScores)
            && let Some(deltas) = self.per_instance_deltas(colocation, scores)
        {
            return deltas;
        }
        vec![self.colocation_deltas(colocation)]
    }

    /// What a placed primary adds to its dependant's score, per node.
    fn colocation_deltas(&self, colocation: &ColocationEdge<'_>) -> NodeScores {
        let satisfying_nodes = self.nodes_satisfying(colocation);
        let if_satisfied = if colocation.score.is_infinite() { Score::ZERO } else { colocation.score };
        let if_unsatisfied = if colocation.score.is_infinite() {
            Score::NEVER
        } else if colocation.score > Score::ZERO && !satisfying_nodes.contains(&true) {
            -colocation.score
        } else {
            Score::ZERO
        };
        satisfying_nodes
            .into_iter()
            .map(|is_satisfied| if is_satisfied { if_satisfied } else { if_unsatisfied })
            .collect()
    }

    /// What each copy of a cloned primary adds to its dependant's scores. None: the primary counts as a whole.
    ///
    /// The copies count in the order in which they were placed. A copy without a node counts against every node. For an
    /// interleaved clone, only the copy on its best node counts.
    pub fn per_instance_deltas(&self, colocation: &ColocationEdge<'_>, scores: &NodeScores) -> Option<Vec<NodeScores>> {
        let ctx = self.ctx;
        let PlacementUnit::Clone(primary) = ctx.units[colocation.primary] else { return None };
        if colocation.score.is_infinite() || colocation.primary_role.is_some() || colocation.node_label.is_some() {
            return None;
        }
        let satisfying_nodes = self.nodes_satisfying(colocation);
        let mut nodes = self.clone_node_order[colocation.primary].clone();
        nodes.retain(|node| satisfying_nodes[*node]);
        let mut unplaced_count = 0;
        if matches!(ctx.units[colocation.dependant], PlacementUnit::Clone(clone) if ctx.clones[clone].spec.interleave) {
            nodes = Vec::from_iter(nodes.into_iter().min_by(|a, b| self.compare_nodes(*a, *b, scores, None)));
        } else if colocation.score > Score::ZERO {
            unplaced_count = ctx.clones[primary].max_instances.saturating_sub(nodes.len());
        }
        let mut shares = Vec::new();
        for node in nodes {
            let mut deltas = ctx.zero_scores();
            deltas[node] = colocation.score;
            shares.push(deltas);
        }
        for _ in 0..unplaced_count {
            shares.push(NodeScores::filled(-colocation.score, ctx.nodes.len()));
        }
        Some(shares)
    }

    /// The nodes that satisfy a colocation: those where the primary runs or, if the colocation names a label, all nodes
    /// with the same value.
    pub fn nodes_satisfying(&self, colocation: &ColocationEdge<'_>) -> IndexVec<NodeIdx, bool> {
        let primary_nodes =
            self.nodes_running(colocation.primary, colocation.primary_resource, colocation.primary_role);
        let Some(label) = colocation.node_label else { return primary_nodes };
        // Nodes without the label count as having the same value.
        let label_values: Vec<Option<&str>> = primary_nodes
            .indexes()
            .filter(|node| primary_nodes[*node])
            .map(|node| self.ctx.label(node, label))
            .collect();
        primary_nodes.indexes().map(|node| label_values.contains(&self.ctx.label(node, label))).collect()
    }

    /// What attracts the promoted role to each node: the positive preferences of the dependants.
    pub fn promotion_attraction(&self, unit: UnitIdx) -> NodeScores {
        let mut attraction = self.ctx.zero_scores();
        for &edge in &self.dependant_edges[unit] {
            let colocation = &self.colocations[edge];
            if !self.passes_preferences(colocation) {
                continue;
            }
            let mut preferences = self.ctx.zero_scores();
            let mut walk = ColocationWalk::new(unit);
            self.add_preferences(PreferenceUse::Ranking, colocation, colocation.factor(), &mut preferences, &mut walk);
            for (sum, preference) in attraction.iter_mut().zip(preferences) {
                *sum += preference.max(Score::ZERO);
            }
        }
        attraction
    }

    /// Adds the preferences of a unit's dependants.
    pub(super) fn add_dependant_scores(
        &mut self,
        unit: UnitIdx,
        mut scores: NodeScores,
        filter: ColocationFilter,
    ) -> NodeScores {
        // Only mandatory constraints decide which nodes may have a copy of a clone.
        let usage = if matches!(self.ctx.units[unit], PlacementUnit::Clone(_))
            && !self.ctx.quirks.has(Quirk::PerInstanceScores)
        {
            PreferenceUse::Ranking
        } else {
            PreferenceUse::Placement
        };
        let mut walk = ColocationWalk::new(unit);
        for edge in self.dependant_edges[unit].clone() {
            let colocation = self.colocations[edge];
            if !filter.matches(&colocation)
                || !self.passes_preferences(&colocation)
                || (colocation.score > Score::ZERO && !self.has_node_choice(unit))
            {
                continue;
            }
            let traced_scores = if self.is_traced(unit) { Some(scores.clone()) } else { None };
            self.add_preferences(usage, &colocation, colocation.factor(), &mut scores, &mut walk);
            if let Some(before) = traced_scores {
                let deltas = before.iter().zip(&scores).map(|(before, after)| score_delta(*before, *after)).collect();
                self.trace_deltas(unit, &deltas, &ScoreSource::Dependant(colocation.name));
            }
        }
        scores
    }

    /// Adds the scores of one dependant, scaled by `factor`. Then adds those of the dependant's own dependants, scaled
    /// by their colocations too.
    pub fn add_preferences(
        &self,
        usage: PreferenceUse,
        colocation: &ColocationEdge<'_>,
        factor: f64,
        scores: &mut NodeScores,
        walk: &mut ColocationWalk,
    ) {
        let is_placed = self.placements[colocation.dependant].is_some();
        if !colocation.has_influence || is_placed || !walk.try_enter(colocation.dependant) {
            return;
        }
        let has_quirk = self.ctx.quirks.has(Quirk::DependantPreferences);
        let next_scores = self.with_dependant_scores(colocation, factor, scores);
        // Skip a preference that would make the score of every node negative.
        if usage == PreferenceUse::Ranking
            || self.has_non_negative_node(&next_scores)
            || (!has_quirk && !self.has_non_negative_node(scores))
        {
            *scores = next_scores;
            for &edge in &self.dependant_edges[colocation.dependant] {
                let next_colocation = &self.colocations[edge];
                if self.passes_preferences(next_colocation) {
                    // Of the colocations on the way, Pacemaker keeps only whether they attract.
                    let inherited = if has_quirk && next_colocation.name.is_some() { factor.signum() } else { factor };
                    self.add_preferences(usage, next_colocation, inherited * next_colocation.factor(), scores, walk);
                }
            }
        }
        walk.leave();
    }

    /// `scores` plus the scaled scores of the colocation's dependant.
    fn with_dependant_scores(&self, colocation: &ColocationEdge<'_>, factor: f64, scores: &NodeScores) -> NodeScores {
        let dependant_scores = self.dependant_base_scores(colocation.dependant);
        // If a dependant that avoids its primary has only one node, its bans push the primary to the other nodes.
        let counts_bans = factor < 0.0
            && matches!(self.ctx.units[colocation.dependant], PlacementUnit::Primitive(_))
            && self.count_unbanned_nodes(&dependant_scores) == 1;
        let mut next_scores = scores.clone();
        for (node, score) in next_scores.iter_enumerated_mut() {
            let preference = self.score_by_label(colocation, &dependant_scores, node);
            *score += if counts_bans {
                self.multiply_score(preference, factor)
            } else {
                self.scale_preference(preference, factor)
            };
        }
        next_scores
    }

    fn count_unbanned_nodes(&self, scores: &NodeScores) -> usize {
        scores
            .iter()
            .zip(&self.ctx.nodes)
            .filter(|(score, node_info)| !score.is_never() && node_info.is_available())
            .count()
    }

    fn has_non_negative_node(&self, scores: &NodeScores) -> bool {
        scores.iter().zip(&self.ctx.nodes).any(|(score, node_info)| *score >= Score::ZERO && node_info.is_available())
    }

    /// The score of one unit as it counts for a unit that it is colocated with.
    pub fn scale_preference(&self, score: Score, factor: f64) -> Score {
        // If the two avoid each other, a node that one dislikes does not become more attractive for the other.
        if factor < 0.0 && score < Score::ZERO {
            return Score::ZERO;
        }
        self.multiply_score(score, factor)
    }

    /// Rounds away from zero, so that even the smallest preference counts.
    fn multiply_score(&self, score: Score, factor: f64) -> Score {
        if factor == 1.0 {
            return score;
        }
        if self.ctx.quirks.has(Quirk::DependantPreferences) {
            return round_scaled_score(score, factor);
        }
        let product = factor * f64::from(score.value());
        let rounded = if product < 0.0 { product.floor() } else { product.ceil() };
        Score::new(rounded as i64)
    }

    /// A dependant's score for a node. If the colocation names a label, the best score of the nodes with its value.
    pub fn score_by_label(&self, colocation: &ColocationEdge<'_>, scores: &NodeScores, node: NodeIdx) -> Score {
        let Some(label) = colocation.node_label else { return scores[node] };
        let label_value = self.ctx.label(node, label);
        let same_label_nodes = scores.indexes().filter(|other| self.ctx.label(*other, label) == label_value);
        same_label_nodes.map(|other| scores[other]).max().unwrap_or(Score::NEVER)
    }

    /// The scores of a dependant as they count for its primary. For Pacemaker, they include the effect of the
    /// dependant's other primaries that are placed already.
    fn dependant_base_scores(&self, unit: UnitIdx) -> Cow<'_, NodeScores> {
        let own_scores = self.unit_base_scores(unit);
        let resolved_count = self.resolved_edge_count[unit];
        if resolved_count == 0 || !self.ctx.quirks.has(Quirk::DependantPreferences) {
            return own_scores;
        }
        let edges = &self.primary_edges[unit][..resolved_count];
        Cow::Owned(self.apply_colocations(edges, own_scores.into_owned(), ColocationFilter::All, &mut |_, _| {}))
    }

    /// A unit's own scores. A stopped resource has no preferences: its scores are zero, except for Pacemaker.
    pub fn unit_base_scores(&self, unit: UnitIdx) -> Cow<'_, NodeScores> {
        match self.ctx.units[unit] {
            PlacementUnit::Primitive(resource)
                if self.ctx.resources[resource].stop_reason.is_some()
                    && !self.ctx.quirks.has(Quirk::DependantPreferences) =>
            {
                Cow::Owned(self.ctx.zero_scores())
            }
            PlacementUnit::Primitive(resource) => Cow::Borrowed(&self.base_scores[resource].scores),
            PlacementUnit::Clone(clone) => Cow::Owned(self.clone_base_scores(clone)),
        }
    }

    /// Nodes on which a placed unit runs this resource, in this role if one is named.
    pub fn nodes_running(&self, unit: UnitIdx, resource: ResourceIdx, role: Option<Role>) -> IndexVec<NodeIdx, bool> {
        let mut runs_on_node = IndexVec::filled(false, self.ctx.nodes.len());
        let position = self.ctx.position_in_unit(resource);
        for instance in self.placements[unit].iter().flatten().filter(|instance| instance.running_members > position) {
            let has_role = match role {
                None | Some(Role::Started) => true,
                Some(Role::Promoted) => instance.is_promoted,
                Some(Role::Unpromoted) => !instance.is_promoted,
            };
            if has_role && let Some(node) = instance.node {
                runs_on_node[node] = true;
            }
        }
        runs_on_node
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
            Placement::Balanced => self.count_kinds_with_more_free(b, a).cmp(&self.count_kinds_with_more_free(a, b)),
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
    pub fn account_instance(&mut self, resource: ResourceIdx, node: NodeIdx) {
        self.instance_counts[node] += 1;
        add_amounts(&mut self.used_capacity[node], self.ctx.utilization(resource));
    }

    /// Whether the dependant's preferences count for its primary. They do not if the colocation only concerns the
    /// dependant's promoted role, except with Pacemaker's scoring.
    pub fn passes_preferences(&self, colocation: &ColocationEdge<'_>) -> bool {
        self.ctx.quirks.has(Quirk::PromotionColocations) || colocation.dependant_role != Some(Role::Promoted)
    }

    /// Whether positive colocations count for a unit. For Pacemaker they do not if a clone has a copy for each node.
    fn has_node_choice(&self, unit: UnitIdx) -> bool {
        match self.ctx.units[unit] {
            PlacementUnit::Clone(clone) => {
                !self.ctx.quirks.has(Quirk::PerInstanceScores) || self.has_spare_nodes(clone)
            }
            PlacementUnit::Primitive(_) => true,
        }
    }

    /// Whether a clone has fewer copies than there are nodes.
    pub fn has_spare_nodes(&self, clone: CloneIdx) -> bool {
        self.ctx.clones[clone].max_instances
            < self.ctx.nodes.iter().filter(|node_info| node_info.is_available()).count()
    }

    /// Records for `explain` what was added to the scores of a unit.
    pub fn trace_deltas(&mut self, unit: UnitIdx, deltas: &NodeScores, source: &ScoreSource<'a>) {
        let Some(trace) = self.trace_of(unit) else { return };
        for (node, &delta) in deltas.iter_enumerated() {
            if delta != Score::ZERO {
                trace.node_parts.push((node, delta, source.clone()));
            }
        }
    }

    /// Whether `explain` asks about this unit.
    pub fn is_traced(&self, unit: UnitIdx) -> bool {
        self.trace.as_ref().is_some_and(|trace| trace.unit == unit)
    }

    /// The trace, if `explain` asks about this unit.
    pub fn trace_of(&mut self, unit: UnitIdx) -> Option<&mut ScoreTrace<'a>> {
        self.trace.as_mut().filter(|trace| trace.unit == unit)
    }
}

/// Which colocations count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColocationFilter {
    Mandatory,
    Advisory,
    /// Those within groups and containers.
    Implied,
    /// Those of the spec.
    Explicit,
    All,
}

impl ColocationFilter {
    fn matches(self, colocation: &ColocationEdge<'_>) -> bool {
        match self {
            Self::Mandatory => colocation.is_mandatory(),
            Self::Advisory => !colocation.is_mandatory(),
            Self::Implied => colocation.name.is_none(),
            Self::Explicit => colocation.name.is_some(),
            Self::All => true,
        }
    }
}

/// The addition that turns `before` into `after`.
pub fn score_delta(before: Score, after: Score) -> Score {
    if after.is_never() && !before.is_never() {
        return Score::NEVER;
    }
    Score::new(i64::from(after.value()) - i64::from(before.value()))
}

/// The sum of two scores for each node.
pub fn add_scores(a: &NodeScores, b: &NodeScores) -> NodeScores {
    a.iter().zip(b).map(|(a, b)| *a + *b).collect()
}

/// Sorts the colocations of each unit into the order in which Pacemaker applies them.
pub fn sort_colocations_by_name(
    ctx: &PlanContext<'_>,
    colocations: &IndexVec<ColocationIdx, ColocationEdge<'_>>,
    primary_edges: &mut IndexVec<UnitIdx, Vec<ColocationIdx>>,
    dependant_edges: &mut IndexVec<UnitIdx, Vec<ColocationIdx>>,
) {
    for edges in primary_edges {
        edges.sort_by_key(|edge| {
            let colocation = &colocations[*edge];
            (colocation.priority_sort_key(ctx), name_sort_key(ctx, colocation))
        });
    }
    for edges in dependant_edges {
        edges.sort_by_key(|edge| {
            let colocation = &colocations[*edge];
            // What depends on a whole group counts after what depends on its first member.
            let names @ [_, (primary_kind, _)] = name_sort_key(ctx, colocation);
            (colocation.priority_sort_key(ctx), primary_kind == ResourceKind::Group, names)
        });
    }
}

/// The kinds of resources, in the order in which Pacemaker applies their colocations.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ResourceKind {
    PromotableClone,
    Clone,
    Group,
    Primitive,
}

/// The kind and the name of the dependant, then those of the primary.
fn name_sort_key<'a>(ctx: &PlanContext<'a>, edge: &ColocationEdge<'_>) -> [(ResourceKind, &'a str); 2] {
    let names = match edge.name.and_then(|name| ctx.spec.colocations.get(name)) {
        Some(colocation) => [&colocation.resource.resource, &colocation.with.resource],
        None => [unit_name(ctx, edge.dependant), unit_name(ctx, edge.primary)],
    };
    names.map(|name| (resource_kind(ctx.spec, name), name.as_str()))
}

fn unit_name<'a>(ctx: &PlanContext<'a>, unit: UnitIdx) -> &'a ResourceId {
    match ctx.units[unit] {
        PlacementUnit::Clone(clone) => ctx.clones[clone].id,
        PlacementUnit::Primitive(resource) => ctx.resources[resource].id,
    }
}

fn resource_kind(spec: &Spec, name: &ResourceId) -> ResourceKind {
    match spec.clones.get(name) {
        Some(clone) if clone.promotable.is_some() => ResourceKind::PromotableClone,
        Some(_) => ResourceKind::Clone,
        None if spec.groups.contains_key(name) => ResourceKind::Group,
        None => ResourceKind::Primitive,
    }
}

/// Rounds a scaled score. Of a score too small to survive that, Pacemaker keeps only whether the colocation attracts.
pub fn round_scaled_score(score: Score, factor: f64) -> Score {
    let rounded = (factor * f64::from(score.value())).round();
    if score != Score::ZERO && rounded == 0.0 { Score::new(factor.signum() as i64) } else { Score::new(rounded as i64) }
}

/// One pass over the colocations of a unit: first those with its primaries, then those with its dependants.
pub struct ColocationPass {
    pub primaries: ColocationFilter,
    pub dependants: ColocationFilter,
}

/// For Pacemaker, strength does not matter, but the later members of a group come before advisory colocations.
pub fn colocation_passes_by_kind(ctx: &PlanContext<'_>, unit: UnitIdx) -> &'static [ColocationPass] {
    if let PlacementUnit::Primitive(resource) = ctx.units[unit]
        && ctx.resources[resource].position_in_group == 0
        && ctx.resources[resource].group.is_some_and(|group| ctx.members(group).len() > 1)
    {
        return &[
            ColocationPass { primaries: ColocationFilter::Mandatory, dependants: ColocationFilter::Implied },
            ColocationPass { primaries: ColocationFilter::Advisory, dependants: ColocationFilter::Explicit },
        ];
    }
    &[ColocationPass { primaries: ColocationFilter::All, dependants: ColocationFilter::All }]
}

/// Whether Pacemaker lets a colocation of the promoted role decide where the copies run. It avoids nodes where a copy
/// could not be promoted, if it has the choice.
pub fn promotion_colocation_affects_placement(ctx: &PlanContext<'_>, colocation: &ColocationEdge<'_>) -> bool {
    let primary_is_clone =
        matches!(ctx.units[colocation.primary], PlacementUnit::Clone(clone) if ctx.clones[clone].bundle.is_none());
    colocation.score < Score::ZERO || (colocation.score.is_infinite() && primary_is_clone)
}

/// What the preferences of dependants are used for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PreferenceUse {
    /// They only sort nodes that are chosen already, so all of them count.
    Ranking,
    /// They decide whether the primary has a node, so one that would leave no node is skipped.
    Placement,
}
