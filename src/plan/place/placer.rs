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
use crate::place::colocations::ColocationEdge;
use crate::place::context::{PlacementUnit, PlanContext};
use crate::place::reservations::{CapacityAmounts, Reservations, add_amounts};
use crate::place::score::{BaseScores, ScoreSource, base_scores};
use hafen_model::{MultipleActive, Placement, Reason, ResourceId, Role, Score};
use std::borrow::Cow;
use std::cmp::Ordering;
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

pub struct Placer<'w, 'a> {
    pub ctx: &'w PlanContext<'a>,
    pub base_scores: IndexVec<ResourceIdx, BaseScores>,
    pub colocations: IndexVec<ColocationIdx, ColocationEdge<'a>>,
    /// Indexes into `ties`, by unit, the strongest first. `with`: the unit is the dependant. `dependants`: it is the
    /// primary.
    pub primary_edges: IndexVec<UnitIdx, Vec<ColocationIdx>>,
    pub dependant_edges: IndexVec<UnitIdx, Vec<ColocationIdx>>,
    /// By unit: how many of its ties in `with` need nothing to be placed any more.
    resolved_edge_count: IndexVec<UnitIdx, usize>,
    pub placements: IndexVec<UnitIdx, Option<Vec<PlacedInstance>>>,
    /// By unit: the nodes of a clone's copies, in the order in which they were chosen.
    pub clone_node_order: IndexVec<UnitIdx, Vec<NodeIdx>>,
    /// By unit: the scores with which it was placed. Empty: it was not placed by its scores.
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
        let (mut primary_edges, mut dependant_edges) =
            (IndexVec::filled(Vec::new(), unit_count), IndexVec::filled(Vec::new(), unit_count));
        for (edge, colocation) in colocations.iter_enumerated() {
            primary_edges[colocation.dependant].push(edge);
            dependant_edges[colocation.primary].push(edge);
        }
        let primary_is_group = |colocation: &ColocationEdge<'_>| {
            colocation_ends(ctx, colocation).is_some_and(|(_, primary)| ctx.spec.groups.contains_key(primary))
        };
        for (edges, is_dependant_list) in primary_edges
            .iter_mut()
            .map(|edges| (edges, false))
            .chain(dependant_edges.iter_mut().map(|edges| (edges, true)))
        {
            edges.sort_by_key(|edge| {
                let colocation = &colocations[*edge];
                let (dependant, primary) =
                    (first_member_of_unit(ctx, colocation.dependant), first_member_of_unit(ctx, colocation.primary));
                let priority_of = |first_member: Option<ResourceIdx>| {
                    first_member.map(|first_member| std::cmp::Reverse(ctx.resources[first_member].spec.priority))
                };
                let (strength, ranks) = match ctx.quirks.has(Quirk::ColocationsByName) {
                    false => (
                        colocation.score.value().abs(),
                        (ctx.document_rank(colocation.dependant), ctx.document_rank(colocation.primary)),
                    ),
                    true => (0, Default::default()),
                };
                // What depends on a whole group counts after what depends on its first member.
                let names = match ctx.quirks.has(Quirk::ColocationsByName) {
                    false => Default::default(),
                    true => (is_dependant_list && primary_is_group(colocation), pacemaker_sort_key(ctx, colocation)),
                };
                (std::cmp::Reverse(strength), priority_of(dependant), priority_of(primary), ranks, names)
            });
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

    /// Uses a stack of its own, so that a long chain of colocations cannot overflow the call stack.
    fn place_units(&mut self, mut units: Vec<UnitIdx>) {
        let ctx = self.ctx;
        units.retain(|unit| self.placements[*unit].is_none());
        if units.is_empty() {
            return;
        }
        units.sort_by_cached_key(|unit| {
            let first_member = self.first_member_of_unit(*unit);
            (
                std::cmp::Reverse(first_member.map(|first_member| ctx.priority(first_member))),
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
                match prerequisite {
                    _ if self.placements[current_unit].is_some() => _ = stack.pop(),
                    Some(primary) => stack.push(primary),
                    None => {
                        self.reservations.release(ctx, current_unit);
                        let instances = match ctx.units[current_unit] {
                            PlacementUnit::Primitive(resource) => vec![self.place_primitive(current_unit, resource)],
                            PlacementUnit::Clone(clone) => self.place_clone(current_unit, clone),
                        };
                        self.placements[current_unit] = Some(instances);
                        self.choose_roles(current_unit);
                        stack.pop();
                    }
                }
            }
        }
    }

    /// Finds a unit that must be placed before this one: a unit that it is colocated with, or another member of that
    /// unit's group.
    fn next_prerequisite(&mut self, unit: UnitIdx, visited: &IndexVec<UnitIdx, bool>) -> Option<UnitIdx> {
        let ctx = self.ctx;
        let own_group = self.first_member_of_unit(unit).and_then(|first_member| ctx.resources[first_member].group);
        let unvisited_unit = |primary: UnitIdx| {
            let group = match ctx.units[primary] {
                PlacementUnit::Primitive(resource) => {
                    ctx.resources[resource].group.filter(|group| own_group != Some(*group))
                }
                PlacementUnit::Clone(_) => None,
            };
            let Some(group) = group else { return (!visited[primary]).then_some(primary) };
            let members: Vec<UnitIdx> =
                ctx.members(group).into_iter().map(|member| ctx.unit_of_resource[member]).collect();
            // While a group is being placed, nothing waits for it. Otherwise its last member would be placed first.
            let is_being_placed = members.iter().any(|member| visited[*member] && self.placements[*member].is_none());
            members.into_iter().find(|member| !visited[*member]).filter(|_| !is_being_placed)
        };
        let is_resolved = |edge: &&ColocationIdx| unvisited_unit(self.colocations[**edge].primary).is_none();
        let resolved_count = self.resolved_edge_count[unit];
        let resolved_count =
            resolved_count + self.primary_edges[unit][resolved_count..].iter().take_while(is_resolved).count();
        let prerequisite = self.primary_edges[unit]
            .get(resolved_count)
            .and_then(|edge| unvisited_unit(self.colocations[*edge].primary));
        self.resolved_edge_count[unit] = resolved_count;
        prerequisite
    }

    /// The resource that represents a unit: its first member.
    pub fn first_member_of_unit(&self, unit: UnitIdx) -> Option<ResourceIdx> {
        first_member_of_unit(self.ctx, unit)
    }

    fn place_primitive(&mut self, unit: UnitIdx, resource: ResourceIdx) -> PlacedInstance {
        if let Some(instance) = self.pinned_placement(resource) {
            if let Some(node) = instance.node {
                self.account_instance(resource, node);
            }
            return instance;
        }
        let unplaced = |reason| PlacedInstance {
            number: None,
            node: None,
            running_members: 0,
            is_promoted: false,
            reason,
            is_pinned: false,
            connection_node: None,
        };
        let resource_info = &self.ctx.resources[resource];
        if let Some(reason) = &resource_info.stop_reason {
            return unplaced(reason.clone());
        }
        if self.ctx.is_multiply_active(resource) && resource_info.spec.multiple_active == MultipleActive::StopOnly {
            return unplaced(Reason::MultipleActive);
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
        match chosen_node {
            Some(node) => {
                self.account_instance(resource, node);
                let reason = self.placement_reason(resource, node);
                PlacedInstance {
                    number: None,
                    node: Some(node),
                    running_members: 1,
                    is_promoted: false,
                    reason,
                    is_pinned: false,
                    connection_node: None,
                }
            }
            None => match self.pin_until_migration_retry(resource) {
                Some(instance) => {
                    instance.node.into_iter().for_each(|node| self.account_instance(resource, node));
                    instance
                }
                None => unplaced(self.unplaced_reason(unit, resource)),
            },
        }
    }

    /// Adds the effects of colocations and of capacity to a unit's own scores.
    ///
    /// Order: mandatory colocations before advisory ones; within each, first the units that this one is colocated with,
    /// then its dependants. Capacity comes last. With Pacemaker's scoring, strength does not matter, but the
    /// later members of a group come before advisory colocations.
    pub fn combined_scores(&mut self, unit: UnitIdx, own_scores: NodeScores) -> NodeScores {
        let mut scores = own_scores;
        let leads_group = match self.ctx.units[unit] {
            PlacementUnit::Primitive(resource) if self.ctx.resources[resource].position_in_group == 0 => {
                self.ctx.resources[resource].group.is_some_and(|group| self.ctx.members(group).len() > 1)
            }
            PlacementUnit::Primitive(_) | PlacementUnit::Clone(_) => false,
        };
        // Each round: the ties to primaries, then those to dependants.
        let rounds: &[[ColocationFilter; 2]] = match self.ctx.quirks.has(Quirk::ColocationsByName) {
            false => &[[ColocationFilter::Mandatory; 2], [ColocationFilter::Advisory; 2]],
            true if leads_group => &[
                [ColocationFilter::Mandatory, ColocationFilter::Implied],
                [ColocationFilter::Advisory, ColocationFilter::Explicit],
            ],
            true => &[[ColocationFilter::All; 2]],
        };
        for &[primary_filter, dependant_filter] in rounds {
            scores = self.add_primary_scores(unit, scores, primary_filter);
            scores = self.add_dependant_scores(unit, scores, dependant_filter);
        }
        // A clone checks the room for each copy later (`choose_node_for_instance`).
        self.emptiest_node = None;
        if self.ctx.uses_capacity && matches!(self.ctx.units[unit], PlacementUnit::Primitive(_)) {
            let (deltas, emptiest_node) = self.capacity_bans(unit, &scores);
            self.trace_deltas(unit, &deltas, &ScoreSource::Capacity);
            self.record_capacity_shortage(unit, &scores, !self.has_allowed_node(&add_scores(&scores, &deltas)));
            (scores, self.emptiest_node) = (add_scores(&scores, &deltas), emptiest_node);
        }
        scores = self.protect_dependants(unit, scores);
        #[cfg(test)]
        if let Some(trace) = self.trace.as_mut().filter(|trace| trace.unit == unit) {
            trace.final_scores = scores.clone();
        }
        self.final_scores[unit].clone_from(&scores);
        scores
    }

    /// Adds the effect of the primaries of a unit (the units that it is colocated with), as far as they are placed.
    pub fn add_primary_scores(&mut self, unit: UnitIdx, scores: NodeScores, filter: ColocationFilter) -> NodeScores {
        let mut traced_deltas = Vec::new();
        let is_traced = self.trace.as_ref().is_some_and(|trace| trace.unit == unit);
        let scores = self.apply_colocations(&self.primary_edges[unit], scores, filter, &mut |colocation, deltas| {
            if is_traced {
                traced_deltas.push((colocation.name, deltas));
            }
        });
        traced_deltas
            .into_iter()
            .for_each(|(name, deltas)| self.trace_deltas(unit, &deltas, &ScoreSource::Primary(name)));
        scores
    }

    /// Adds the effect of some ties to the scores of their dependant, and passes each addition to `sink`.
    fn apply_colocations(
        &self,
        edges: &[ColocationIdx],
        mut scores: NodeScores,
        filter: ColocationFilter,
        sink: &mut impl FnMut(&ColocationEdge<'a>, NodeScores),
    ) -> NodeScores {
        for colocation in edges.iter().map(|edge| &self.colocations[*edge]) {
            // Where a copy may not be promoted, Pacemaker rather places none, if it has the choice.
            let concerns_promotion = colocation.dependant_role == Some(Role::Promoted);
            let primary_is_clone = match self.ctx.units[colocation.primary] {
                PlacementUnit::Clone(clone) => self.ctx.clones[clone].bundle.is_none(),
                PlacementUnit::Primitive(_) => false,
            };
            let is_repelling = colocation.score < Score::ZERO || (colocation.score.is_infinite() && primary_is_clone);
            let applies = !concerns_promotion
                || (self.ctx.quirks.has(Quirk::PromotionColocations)
                    && filter == ColocationFilter::All
                    && is_repelling);
            let applies = applies
                && (colocation.score < Score::ZERO
                    || colocation.score.is_infinite()
                    || self.has_node_choice(colocation.dependant));
            if !filter.matches(colocation) || !applies || self.placements[colocation.primary].is_none() {
                continue;
            }
            for deltas in self.per_instance_deltas(colocation, &scores) {
                let next_scores = add_scores(&scores, &deltas);
                // An advisory colocation that would leave no node is dropped.
                if (is_mandatory(colocation.score) && !concerns_promotion)
                    || self.has_allowed_node(&next_scores)
                    || !self.has_allowed_node(&scores)
                {
                    sink(colocation, deltas);
                    scores = next_scores;
                }
            }
        }
        scores
    }

    /// What a placed primary adds to its dependant's score, per node.
    pub fn colocation_deltas(&self, colocation: &ColocationEdge<'_>) -> NodeScores {
        let satisfying_nodes = self.nodes_satisfying(colocation);
        let primary_is_unplaced = !satisfying_nodes.contains(&true);
        satisfying_nodes
            .into_iter()
            .map(|is_satisfied| match (is_satisfied, primary_is_unplaced) {
                (true, _) if colocation.score.is_infinite() => Score::ZERO,
                (true, _) => colocation.score,
                (false, _) if colocation.score.is_infinite() => Score::NEVER,
                (false, true) if colocation.score > Score::ZERO => -colocation.score,
                (false, _) => Score::ZERO,
            })
            .collect()
    }

    /// What a placed primary adds, in shares that count one after another.
    ///
    /// For Pacemaker, each copy of a clone counts for itself, in the order in which they were placed. A copy without a
    /// node counts against every node. An interleaved clone heeds only one of them: the copy on its best node.
    fn per_instance_deltas(&self, colocation: &ColocationEdge<'_>, scores: &NodeScores) -> Vec<NodeScores> {
        let clone = match self.ctx.units[colocation.primary] {
            PlacementUnit::Clone(clone)
                if self.ctx.quirks.has(Quirk::PerInstanceScores) && !colocation.score.is_infinite() =>
            {
                &self.ctx.clones[clone]
            }
            PlacementUnit::Clone(_) | PlacementUnit::Primitive(_) => return vec![self.colocation_deltas(colocation)],
        };
        if colocation.primary_role.is_some() || colocation.node_label.is_some() {
            return vec![self.colocation_deltas(colocation)];
        }
        let satisfying_nodes = self.nodes_satisfying(colocation);
        let deltas_for_node = |primary_node: NodeIdx| -> NodeScores {
            satisfying_nodes
                .indexes()
                .map(|node| if node == primary_node { colocation.score } else { Score::ZERO })
                .collect()
        };
        let nodes: Vec<NodeIdx> =
            self.clone_node_order[colocation.primary].iter().copied().filter(|node| satisfying_nodes[*node]).collect();
        match self.ctx.units[colocation.dependant] {
            PlacementUnit::Clone(dependant) if self.ctx.clones[dependant].spec.interleave => {
                let best_node = nodes.into_iter().min_by(|a, b| self.compare_nodes(*a, *b, scores, None));
                best_node.map(deltas_for_node).into_iter().collect()
            }
            PlacementUnit::Clone(_) | PlacementUnit::Primitive(_) => {
                let unplaced_count =
                    if colocation.score > Score::ZERO { clone.max_instances.saturating_sub(nodes.len()) } else { 0 };
                let penalties =
                    std::iter::repeat_n(NodeScores::filled(-colocation.score, satisfying_nodes.len()), unplaced_count);
                nodes.into_iter().map(deltas_for_node).chain(penalties).collect()
            }
        }
    }

    /// The nodes that satisfy a tie: those where the primary runs or, if the tie names a label, all nodes with the same
    /// value.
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

    /// What draws the promoted role to a node: the preferences of the dependants, without their dislikes.
    pub fn promotion_attraction(&self, unit: UnitIdx) -> NodeScores {
        let mut sum = NodeScores::filled(Score::ZERO, self.ctx.nodes.len());
        for colocation in self.dependant_edges[unit]
            .iter()
            .map(|edge| self.colocations[*edge])
            .filter(|colocation| self.passes_preferences(colocation))
        {
            let mut preferences = NodeScores::filled(Score::ZERO, sum.len());
            self.add_preferences(
                true,
                &colocation,
                colocation_factor(colocation.score),
                &mut preferences,
                &mut ColocationWalk::new(unit),
            );
            sum.iter_mut().zip(preferences).for_each(|(sum, preference)| *sum += preference.max(Score::ZERO));
        }
        sum
    }

    /// Adds the preferences of a unit's dependants.
    fn add_dependant_scores(&mut self, unit: UnitIdx, mut scores: NodeScores, filter: ColocationFilter) -> NodeScores {
        let mut walk = ColocationWalk::new(unit);
        let is_traced = self.trace.as_ref().is_some_and(|trace| trace.unit == unit);
        for edge in self.dependant_edges[unit].clone() {
            let colocation = self.colocations[edge];
            if !filter.matches(&colocation) || (colocation.score > Score::ZERO && !self.has_node_choice(unit)) {
                continue;
            }
            let scores_before = if is_traced { scores.clone() } else { NodeScores::default() };
            self.add_one_dependant(unit, &colocation, colocation_factor(colocation.score), &mut scores, &mut walk);
            if !is_traced {
                continue;
            }
            let deltas: NodeScores = scores
                .iter()
                .zip(&scores_before)
                .map(|(new_score, old_score)| score_delta(*old_score, *new_score))
                .collect();
            self.trace_deltas(unit, &deltas, &ScoreSource::Dependant(colocation.name));
        }
        scores
    }

    /// Adds the scores of one dependant, scaled by the colocation, then those of the dependant's own dependants, scaled
    /// by both colocations. Skips an addition that would leave no node.
    fn add_one_dependant(
        &self,
        primary: UnitIdx,
        colocation: &ColocationEdge<'_>,
        factor: f64,
        scores: &mut NodeScores,
        walk: &mut ColocationWalk,
    ) {
        // The nodes of a clone's copies are chosen already, and this only orders them (`copies`).
        let only_ranks = matches!(self.ctx.units[primary], PlacementUnit::Clone(_))
            && !self.ctx.quirks.has(Quirk::PerInstanceScores);
        if self.passes_preferences(colocation) {
            self.add_preferences(only_ranks, colocation, factor, scores, walk);
        }
    }

    /// Does the work of `wish`. Unless it only `orders` the nodes, an addition that would leave no node is dropped.
    pub fn add_preferences(
        &self,
        only_ranks: bool,
        colocation: &ColocationEdge<'_>,
        factor: f64,
        scores: &mut NodeScores,
        walk: &mut ColocationWalk,
    ) {
        let is_placed = self.placements[colocation.dependant].is_some();
        if !colocation.has_influence || is_placed || !walk.try_enter(colocation.dependant) {
            return;
        }
        let dependant_scores = self.dependant_base_scores(colocation.dependant);
        let is_eligible = |node: &NodeIdx| !dependant_scores[*node].is_never() && self.ctx.nodes[*node].is_available();
        let is_primitive = matches!(self.ctx.units[colocation.dependant], PlacementUnit::Primitive(_));
        let has_one_node = is_primitive && factor < 0.0 && dependant_scores.indexes().filter(is_eligible).count() == 1;
        let mut next_scores = scores.clone();
        for (node, score) in next_scores.iter_enumerated_mut() {
            *score += self.scale_score(self.score_by_label(colocation, &dependant_scores, node), factor, has_one_node);
        }
        // A wish may move what has a good place elsewhere, and nothing else.
        let has_good_node = |scores: &NodeScores| {
            scores.indexes().any(|node| scores[node] >= Score::ZERO && self.ctx.nodes[node].is_available())
        };
        if only_ranks
            || has_good_node(&next_scores)
            || (!has_good_node(scores) && !self.ctx.quirks.has(Quirk::DependantPreferences))
        {
            *scores = next_scores;
            for edge in &self.dependant_edges[colocation.dependant] {
                let next_colocation = self.colocations[*edge];
                let inherited_factor = match self.ctx.quirks.has(Quirk::DependantPreferences) {
                    // Of the colocations on the way, Pacemaker only heeds whether they attract.
                    true if next_colocation.name.is_some() => factor.signum(),
                    false | true => factor,
                };
                if self.passes_preferences(&next_colocation) {
                    self.add_preferences(
                        only_ranks,
                        &next_colocation,
                        inherited_factor * self::colocation_factor(next_colocation.score),
                        scores,
                        walk,
                    );
                }
            }
        }
        walk.leave();
    }

    /// A dependant's score as it counts for its primary: scaled by the colocation. Even the smallest preference counts.
    pub fn scale_score(&self, score: Score, factor: f64, has_one_node: bool) -> Score {
        if factor < 0.0 && score < Score::ZERO && !has_one_node {
            // The two units avoid each other. A node that the dependant dislikes does not become more attractive for the
            // primary, unless the dependant has only one node to go to.
            return Score::ZERO;
        }
        if factor == 1.0 {
            return score;
        }
        let product = factor * f64::from(score.value());
        let away_from_zero = if product < 0.0 { product.floor() } else { product.ceil() };
        let rounded = match self.ctx.quirks.has(Quirk::DependantPreferences) {
            false => away_from_zero,
            // Of the smallest preferences, Pacemaker only heeds whether the colocation attracts.
            true if score != Score::ZERO && product.round() == 0.0 => factor.signum(),
            true => product.round(),
        };
        Score::new(rounded as i64)
    }

    /// A dependant's score for a node. If the tie names a label, the best score of all nodes with the same value.
    pub fn score_by_label(&self, colocation: &ColocationEdge<'_>, scores: &NodeScores, node: NodeIdx) -> Score {
        let Some(label) = colocation.node_label else { return scores[node] };
        let label_value = self.ctx.label(node, label);
        let same_label_nodes = scores.indexes().filter(|other| self.ctx.label(*other, label) == label_value);
        same_label_nodes.map(|other| scores[other]).max().unwrap_or(Score::NEVER)
    }

    /// The scores of a dependant as its primary hears them. With Pacemaker's scoring, a dependant that waits for this
    /// primary already heeds the primaries that were placed before.
    fn dependant_base_scores(&self, unit: UnitIdx) -> Cow<'_, NodeScores> {
        let own_scores = self.unit_base_scores(unit);
        match (self.ctx.quirks.has(Quirk::DependantPreferences), self.resolved_edge_count[unit]) {
            (false, _) | (true, 0) => own_scores,
            (true, resolved_count) => Cow::Owned(self.apply_colocations(
                &self.primary_edges[unit][..resolved_count],
                own_scores.into_owned(),
                ColocationFilter::All,
                &mut |_, _| {},
            )),
        }
    }

    /// A unit's own scores. A stopped resource has no preferences: its scores are zero, except for Pacemaker.
    pub fn unit_base_scores(&self, unit: UnitIdx) -> Cow<'_, NodeScores> {
        match self.ctx.units[unit] {
            PlacementUnit::Primitive(resource)
                if self.ctx.resources[resource].stop_reason.is_some()
                    && !self.ctx.quirks.has(Quirk::DependantPreferences) =>
            {
                Cow::Owned(NodeScores::filled(Score::ZERO, self.ctx.nodes.len()))
            }
            PlacementUnit::Primitive(resource) => Cow::Borrowed(&self.base_scores[resource].scores),
            PlacementUnit::Clone(clone) => Cow::Owned(self.clone_base_scores(clone)),
        }
    }

    /// Nodes on which a placed unit runs this resource, in this role if one is named.
    pub fn nodes_running(&self, unit: UnitIdx, resource: ResourceIdx, role: Option<Role>) -> IndexVec<NodeIdx, bool> {
        let mut runs_on_node = IndexVec::filled(false, self.ctx.nodes.len());
        let position = match self.ctx.units[unit] {
            PlacementUnit::Primitive(_) => 0,
            PlacementUnit::Clone(clone) => {
                self.ctx.clones[clone].members.iter().position(|member| *member == resource).unwrap_or(0)
            }
        };
        for instance in self.placements[unit].iter().flatten().filter(|instance| instance.running_members > position) {
            let has_role = match role {
                None | Some(Role::Started) => true,
                Some(Role::Promoted) => instance.is_promoted,
                Some(Role::Unpromoted) => !instance.is_promoted,
            };
            if let Some(node) = instance.node.filter(|_| has_role) {
                runs_on_node[node] = true;
            }
        }
        runs_on_node
    }

    fn choose_node(&self, scores: &NodeScores, current_node: Option<NodeIdx>) -> Option<NodeIdx> {
        let best_node = scores
            .indexes()
            .filter(|node| self.ctx.nodes[*node].is_available() && self.ctx.score_allows_placement(scores[*node]))
            .min_by(|a, b| self.compare_nodes(*a, *b, scores, current_node))?;
        if let Some(emptiest_node) =
            self.emptiest_node.filter(|emptiest_node| scores[*emptiest_node] == scores[best_node])
        {
            return Some(emptiest_node);
        }
        match current_node {
            Some(current_node) if scores[current_node] == scores[best_node] && scores[best_node] > Score::ZERO => {
                Some(current_node)
            }
            Some(_) | None => Some(best_node),
        }
    }

    /// Compares two nodes; the better one comes first. Criteria: score, room (only with `Balanced`), fewest instances,
    /// current node, name.
    pub fn compare_nodes(
        &self,
        a: NodeIdx,
        b: NodeIdx,
        scores: &NodeScores,
        current_node: Option<NodeIdx>,
    ) -> Ordering {
        let placement = self.ctx.spec.cluster.placement;
        let by_capacity = || match placement {
            Placement::Balanced => self.count_kinds_with_more_free(b, a).cmp(&self.count_kinds_with_more_free(a, b)),
            Placement::Spread | Placement::Utilization | Placement::Minimal => Ordering::Equal,
        };
        let by_load = || match placement {
            Placement::Minimal => Ordering::Equal,
            Placement::Spread | Placement::Utilization | Placement::Balanced => {
                self.instance_counts[a].cmp(&self.instance_counts[b])
            }
        };
        // With `Minimal`, only the score and the name count.
        let is_not_current = |node: NodeIdx| current_node != Some(node) && placement != Placement::Minimal;
        scores[b]
            .cmp(&scores[a])
            .then_with(by_capacity)
            .then_with(by_load)
            .then_with(|| is_not_current(a).cmp(&is_not_current(b)))
            .then_with(|| a.cmp(&b))
    }

    pub fn has_allowed_node(&self, scores: &NodeScores) -> bool {
        scores
            .iter_enumerated()
            .any(|(node, score)| self.ctx.score_allows_placement(*score) && self.ctx.nodes[node].is_available())
    }

    pub fn account_instance(&mut self, resource: ResourceIdx, node: NodeIdx) {
        self.instance_counts[node] += 1;
        add_amounts(&mut self.used_capacity[node], self.ctx.utilization(resource));
    }

    /// Whether the dependant's preferences count for its primary. They do not if the colocation only concerns the
    /// dependant's promoted role, except with Pacemaker's scoring.
    pub fn passes_preferences(&self, colocation: &ColocationEdge<'_>) -> bool {
        self.ctx.quirks.has(Quirk::PromotionColocations) || colocation.dependant_role != Some(Role::Promoted)
    }

    /// Whether what attracts a unit counts. For Pacemaker it does not if a clone has a copy for each node.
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
        if let Some(trace) = self.trace.as_mut().filter(|trace| trace.unit == unit) {
            let deltas = deltas.iter_enumerated().filter(|(_, delta)| **delta != Score::ZERO);
            trace.node_parts.extend(deltas.map(|(node, delta)| (node, *delta, source.clone())));
        }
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
            Self::Mandatory => is_mandatory(colocation.score),
            Self::Advisory => !is_mandatory(colocation.score),
            Self::Implied => colocation.name.is_none(),
            Self::Explicit => colocation.name.is_some(),
            Self::All => true,
        }
    }
}

/// The addition that turns `before` into `after`.
pub fn score_delta(before: Score, after: Score) -> Score {
    match (before.is_never(), after.is_never()) {
        (false, true) => Score::NEVER,
        _ => Score::new(i64::from(after.value()) - i64::from(before.value())),
    }
}

pub fn add_scores(a: &NodeScores, b: &NodeScores) -> NodeScores {
    a.iter().zip(b).map(|(a, b)| *a + *b).collect()
}

/// The share of a dependant's scores that counts for its primary, from -1 to 1.
pub fn colocation_factor(score: Score) -> f64 {
    f64::from(score.value()) / f64::from(Score::INFINITY.value())
}

/// The resource that represents a unit: its first member.
fn first_member_of_unit(ctx: &PlanContext<'_>, unit: UnitIdx) -> Option<ResourceIdx> {
    match ctx.units[unit] {
        PlacementUnit::Primitive(resource) => Some(resource),
        PlacementUnit::Clone(clone) => ctx.clones[clone].members.first().copied(),
    }
}

/// The ends of a colocation as the spec names them: the dependant and the primary. None: a group or a container
/// implies the tie.
fn colocation_ends<'a>(ctx: &PlanContext<'a>, edge: &ColocationEdge<'_>) -> Option<(&'a ResourceId, &'a ResourceId)> {
    let colocation = ctx.spec.colocations.get(edge.name?)?;
    Some((&colocation.resource.resource, &colocation.with.resource))
}

/// Orders the ends of a tie as Pacemaker does: promotable clones, other clones, groups, single resources, each by name.
fn pacemaker_sort_key<'a>(ctx: &PlanContext<'a>, colocation: &ColocationEdge<'_>) -> [(u8, &'a str); 2] {
    let sort_key_of = |id: &'a ResourceId| match ctx.spec.clones.get(id) {
        Some(clone) if clone.promotable.is_some() => (0, id.as_str()),
        Some(_) => (1, id.as_str()),
        None if ctx.spec.groups.contains_key(id) => (2, id.as_str()),
        None => (3, id.as_str()),
    };
    let sort_key_of_unit = |unit: UnitIdx| match ctx.units[unit] {
        PlacementUnit::Clone(clone) => sort_key_of(ctx.clones[clone].id),
        PlacementUnit::Primitive(resource) => sort_key_of(ctx.resources[resource].id),
    };
    match colocation_ends(ctx, colocation) {
        Some((dependant, primary)) => [dependant, primary].map(sort_key_of),
        None => [colocation.dependant, colocation.primary].map(sort_key_of_unit),
    }
}

pub fn is_mandatory(score: Score) -> bool {
    score.is_infinite() || score.is_never()
}
