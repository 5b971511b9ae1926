//! Decides when an instance is evicted, so that another one gets its capacity.
//!
//! Normally every running instance keeps its capacity (see `reservations`). If a placement unit then fits nowhere, this
//! module tries alternative placements. An alternative must run more instances, compared from the highest priority
//! down. The alternative that disturbs the fewest running instances wins. An instance on a lost node needs no capacity
//! before that node is proven off.
//!
//! Packing is NP-hard, so the search is limited: it packs the waiting instances once, and then evicts instances from
//! one node at a time.

use super::placer::links::{LinkBans, place_avoiding_lost_links};
use crate::index::{IndexVec, NodeIdx, PlacementUnitIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::capacity::ColocationSearchScope;
use crate::place::context::PlanContext;
use crate::place::order_edges::OrderEdge;
use crate::place::placer::Placer;
use crate::place::requirements::enforce_requirements;
use crate::place::reservations::{CapacityAmounts, Reservation, add_capacity_amounts};
use hafen_model::planted::{Planted, planted};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// How many alternative placements one plan may try. Each try places all resources again, which is expensive.
const MAX_ALTERNATIVE_PLACEMENTS: usize = 32;
/// How often a placement may be repeated until it is stable. An instance that moves frees capacity, which may attract
/// other instances in the next pass.
const MAX_PLACEMENT_PASSES: usize = 8;

/// Places every placement unit, and revokes placements with unmet requirements. For `explained_unit`, the placer also
/// records the parts of the scores, which `explain` shows.
pub fn solve_placement<'ctx, 'a>(
    ctx: &'ctx PlanContext<'a>,
    orderings: &[OrderEdge],
    explained_unit: Option<PlacementUnitIdx>,
) -> Placer<'ctx, 'a> {
    place_avoiding_lost_links(ctx, |link_bans| place_within_capacity(ctx, orderings, link_bans, explained_unit))
}

fn place_within_capacity<'ctx, 'a>(
    ctx: &'ctx PlanContext<'a>,
    orderings: &[OrderEdge],
    link_bans: &LinkBans,
    explained_unit: Option<PlacementUnitIdx>,
) -> Placer<'ctx, 'a> {
    let mut search =
        EvictionSearch { ctx, orderings, link_bans, explained_unit, tries_left: MAX_ALTERNATIVE_PLACEMENTS };
    let placer = Placer::new(ctx, explained_unit).with_link_bans(link_bans);
    let uses_reservations = ctx.uses_capacity && !ctx.quirks.has(Quirk::NoCapacityReservations);
    if !uses_reservations || planted(Planted::MovedServiceEvicts) {
        return search.run_placer(placer, &[]);
    }
    let current_reservations = placer.current_reservations();
    let mut best_placement =
        search.repeat_until_stable(search.run_placer(placer, &current_reservations), current_reservations.clone());
    if best_placement.units_lacking_capacity().is_empty() {
        return best_placement;
    }
    let packed_reservations =
        Placer::new(ctx, None).with_link_bans(link_bans).reserve_for_remaining_resources(&current_reservations);
    let packed_placement =
        search.repeat_until_stable(search.place_with_reservations(&packed_reservations), packed_reservations);
    if packed_placement.should_replace_placement(&best_placement) {
        best_placement = packed_placement;
    }
    while let Some(better_placement) = search.evict_for_unplaced_instances(&best_placement) {
        best_placement = better_placement;
    }
    if best_placement.units_lacking_capacity().is_empty() {
        return best_placement;
    }
    // Finally, try a placement without any reservations. It may fit more instances than evictions from a single node
    // can.
    let unreserved_placement = search.place_with_reservations(&[]);
    if unreserved_placement.should_replace_placement(&best_placement) { unreserved_placement } else { best_placement }
}

/// Searches for a placement that runs more instances by evicting some. It tries at most [`MAX_ALTERNATIVE_PLACEMENTS`]
/// placements.
struct EvictionSearch<'ctx, 'a, 'l> {
    ctx: &'ctx PlanContext<'a>,
    orderings: &'l [OrderEdge],
    link_bans: &'l LinkBans,
    explained_unit: Option<PlacementUnitIdx>,
    tries_left: usize,
}

impl<'ctx, 'a> EvictionSearch<'ctx, 'a, '_> {
    fn place_with_reservations(&self, reservations: &[Reservation]) -> Placer<'ctx, 'a> {
        self.run_placer(Placer::new(self.ctx, self.explained_unit).with_link_bans(self.link_bans), reservations)
    }

    fn run_placer(&self, mut placer: Placer<'ctx, 'a>, reservations: &[Reservation]) -> Placer<'ctx, 'a> {
        placer.reserve(reservations);
        placer.place_all();
        enforce_requirements(&mut placer, self.orderings);
        placer
    }

    /// Repeats a placement until every instance stays on the node where its capacity is reserved. This ensures that the
    /// next plan has the same result.
    fn repeat_until_stable(
        &self,
        mut placer: Placer<'ctx, 'a>,
        mut reservations: Vec<Reservation>,
    ) -> Placer<'ctx, 'a> {
        for _ in 0..MAX_PLACEMENT_PASSES {
            let reservations_of_placed = placer.reservations_of_placed();
            if reservations.iter().all(|reservation| reservations_of_placed.binary_search(reservation).is_ok()) {
                break;
            }
            placer = self.place_with_reservations(&reservations_of_placed);
            reservations = reservations_of_placed;
        }
        placer
    }

    /// Tries to evict instances so that a placement unit without capacity gets a node, the most important unit first.
    /// Returns a placement that runs more instances than `current_placement`, if it finds one.
    fn evict_for_unplaced_instances(&mut self, current_placement: &Placer<'ctx, 'a>) -> Option<Placer<'ctx, 'a>> {
        let reservations_of_placed = current_placement.reservations_of_placed();
        for unit in current_placement.units_lacking_capacity() {
            let mut best_placement: Option<Placer<'ctx, 'a>> = None;
            for eviction in
                current_placement.evictions_for(unit, &reservations_of_placed).into_iter().take(self.tries_left)
            {
                self.tries_left -= 1;
                let reservations = eviction.reservations(&reservations_of_placed);
                let candidate_placement =
                    self.repeat_until_stable(self.place_with_reservations(&reservations), reservations);
                if candidate_placement.should_replace_placement(current_placement)
                    && best_placement
                        .as_ref()
                        .is_none_or(|best_placement| candidate_placement.is_better_than(best_placement))
                {
                    best_placement = Some(candidate_placement);
                }
            }
            if best_placement.is_some() || self.tries_left == 0 {
                return best_placement;
            }
        }
        None
    }
}

/// One way to make room on a node: some instances leave it, and others take their capacity.
struct Eviction {
    leaving_instances: Vec<Reservation>,
    arriving_instances: Vec<Reservation>,
}

impl Eviction {
    /// The reservations after this eviction: those of the instances that stay, and of those that arrive.
    fn reservations(&self, reservations_of_placed: &[Reservation]) -> Vec<Reservation> {
        let staying_instances =
            reservations_of_placed.iter().filter(|reservation| !self.leaving_instances.contains(reservation));
        staying_instances.chain(&self.arriving_instances).copied().collect()
    }
}

impl<'a> Placer<'_, 'a> {
    /// The placement units that have no node only because capacity is lacking, the most important first. Units that
    /// still wait for fencing are left out, because they need no capacity yet.
    fn units_lacking_capacity(&self) -> Vec<PlacementUnitIdx> {
        let ctx = self.ctx;
        let mut first_members: Vec<ResourceIdx> =
            self.capacity_shortages.keys().filter_map(|unit| self.ctx.first_member_of_unit(*unit)).collect();
        first_members.retain(|first_member| !ctx.awaits_fencing(*first_member));
        first_members.sort_by_key(|first_member| {
            (Reverse(ctx.priority(*first_member)), ctx.manifest_position(ctx.placement_unit_of[*first_member]))
        });
        first_members.into_iter().map(|first_member| ctx.placement_unit_of[first_member]).collect()
    }

    /// The ways to make room for a placement unit on one node, those with the fewest leaving instances first.
    fn evictions_for(&self, unit: PlacementUnitIdx, reservations_of_placed: &[Reservation]) -> Vec<Eviction> {
        let ctx = self.ctx;
        let Some(priority) = self.ctx.first_member_of_unit(unit).map(|first_member| ctx.priority(first_member)) else {
            return Vec::new();
        };
        let colocated_units = self.colocated_units(unit, ColocationSearchScope::All);
        let members: BTreeSet<ResourceIdx> =
            colocated_units.iter().flat_map(|unit| ctx.members_of_unit(*unit)).collect();
        let mut evictions = Vec::new();
        for &node in self.capacity_shortages.get(&unit).into_iter().flatten() {
            let mut arriving_instances: Vec<Reservation> =
                members.iter().map(|&resource| Reservation { resource, node }).collect();
            arriving_instances.retain(|reservation| reservations_of_placed.binary_search(reservation).is_err());
            let mut evictable_reservations: Vec<Reservation> =
                reservations_of_placed.iter().filter(|reservation| reservation.node == node).copied().collect();
            evictable_reservations.retain(|reservation| {
                !members.contains(&reservation.resource) && self.may_evict(*reservation, priority)
            });
            evictable_reservations.sort_by_key(|reservation| {
                (
                    ctx.priority(reservation.resource),
                    ctx.runs_on(reservation.resource, node),
                    ctx.total_utilization(reservation.resource),
                )
            });
            for leaving_instances in self.sufficient_eviction_sets(
                &evictable_reservations,
                &ctx.total_reserved_capacity(&arriving_instances),
                node,
            ) {
                evictions.push(Eviction { leaving_instances, arriving_instances: arriving_instances.clone() });
            }
        }
        evictions.sort_by_key(|eviction| eviction.leaving_instances.len());
        evictions
    }

    /// Subsets of `evictable_reservations` whose eviction makes room for `demand` on `node`.
    ///
    /// Each instance that frees enough capacity alone forms a subset; of instances with equal size and priority, only
    /// the first does. One more subset is the shortest prefix of the list that frees enough.
    fn sufficient_eviction_sets(
        &self,
        evictable_reservations: &[Reservation],
        demand: &CapacityAmounts<'a>,
        node: NodeIdx,
    ) -> Vec<Vec<Reservation>> {
        let ctx = self.ctx;
        let mut eviction_sets = Vec::new();
        let mut seen_sizes = BTreeSet::new();
        for &reservation in evictable_reservations {
            let freed_capacity = ctx.total_reserved_capacity(&[reservation]);
            if self.has_capacity_for_demand(demand, node, Some(&freed_capacity))
                && seen_sizes.insert((ctx.priority(reservation.resource), freed_capacity))
            {
                eviction_sets.push(vec![reservation]);
            }
        }
        let mut freed_capacity = CapacityAmounts::new();
        for (last_index, reservation) in evictable_reservations.iter().enumerate() {
            add_capacity_amounts(&mut freed_capacity, ctx.utilization(reservation.resource));
            if self.has_capacity_for_demand(demand, node, Some(&freed_capacity)) {
                if last_index > 0 {
                    eviction_sets.push(evictable_reservations[..=last_index].to_vec());
                }
                break;
            }
        }
        eviction_sets
    }

    /// Whether an instance may be evicted in favour of a placement unit with this `priority`. It may if its own
    /// priority is lower, or if the priorities are equal and another node has room for it.
    fn may_evict(&self, Reservation { resource, node }: Reservation, priority: i32) -> bool {
        let ctx = self.ctx;
        let is_immovable = self.placements[ctx.placement_unit_of[resource]]
            .iter()
            .flatten()
            .any(|instance| instance.is_immovable && instance.node == Some(node));
        if is_immovable || ctx.resources[resource].spec.utilization.is_empty() || ctx.priority(resource) > priority {
            return false;
        }
        let mut other_nodes = ctx.nodes.indexes().filter(|other| *other != node);
        ctx.priority(resource) < priority
            || other_nodes.any(|other| {
                !self.base_scores[resource].scores[other].is_never() && self.has_capacity_for(resource, other)
            })
    }

    /// How many instances have a node, for each priority. Instances that wait for fencing are not counted.
    fn placed_count_by_priority(&self) -> BTreeMap<i32, usize> {
        let ctx = self.ctx;
        let mut counts: BTreeMap<i32, usize> =
            ctx.resources.indexes().map(|resource| (ctx.priority(resource), 0)).collect();
        for Reservation { resource, node } in self.reservations_of_placed() {
            if !ctx.awaits_fencing(resource) || ctx.runs_on(resource, node) {
                *counts.entry(ctx.priority(resource)).or_default() += 1;
            }
        }
        counts
    }

    /// Whether this placement gives more instances a node than `other` does. The highest priority at which the counts
    /// differ decides.
    fn places_more_instances_than(&self, other: &Self) -> bool {
        self.placed_count_by_priority().values().rev().gt(other.placed_count_by_priority().values().rev())
    }

    /// Whether this placement should replace `other`. It must run more instances. It may stop a running instance only
    /// in favour of an instance with a higher priority.
    fn should_replace_placement(&self, other: &Self) -> bool {
        let own_counts = self.placed_count_by_priority();
        let other_counts = other.placed_count_by_priority();
        let Some((gained_priority, _)) =
            own_counts.iter().rev().find(|(priority, count)| other_counts[*priority] != **count)
        else {
            return false;
        };
        let new_counts = self.placed_count_by_resource();
        let old_counts = other.placed_count_by_resource();
        let mut stopped_resources = new_counts
            .indexes()
            .filter(|resource| new_counts[*resource] < old_counts[*resource] && other.keeps_running(*resource));
        self.places_more_instances_than(other)
            && stopped_resources.all(|resource| self.ctx.priority(resource) < *gained_priority)
    }

    fn placed_count_by_resource(&self) -> IndexVec<ResourceIdx, usize> {
        let mut counts = IndexVec::filled(0, self.ctx.resources.len());
        for Reservation { resource, .. } in self.reservations_of_placed() {
            counts[resource] += 1;
        }
        counts
    }

    /// Whether an instance of the resource goes on running where it is.
    fn keeps_running(&self, resource: ResourceIdx) -> bool {
        let mut nodes =
            self.placements[self.ctx.placement_unit_of[resource]].iter().flatten().filter_map(|instance| instance.node);
        nodes.any(|node| self.ctx.runs_on(resource, node))
    }

    /// Whether this placement runs more instances than `other`, or equally many with fewer moves.
    fn is_better_than(&self, other: &Self) -> bool {
        self.places_more_instances_than(other)
            || (!other.places_more_instances_than(self)
                && self.unmoved_instance_count() > other.unmoved_instance_count())
    }

    /// How many running instances stay where they are.
    fn unmoved_instance_count(&self) -> usize {
        self.reservations_of_placed()
            .iter()
            .filter(|reservation| self.ctx.runs_on(reservation.resource, reservation.node))
            .count()
    }
}

impl<'a> PlanContext<'a> {
    fn total_reserved_capacity(&self, reservations: &[Reservation]) -> CapacityAmounts<'a> {
        let mut amounts = CapacityAmounts::new();
        add_capacity_amounts(
            &mut amounts,
            reservations.iter().flat_map(|reservation| self.utilization(reservation.resource)),
        );
        amounts
    }
}
