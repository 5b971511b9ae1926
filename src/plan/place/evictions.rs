//! Decides when an instance is evicted, so that another one gets its capacity.
//!
//! Every instance keeps its capacity (see `reservations`). Only if a unit then fits nowhere, this module tries other
//! placements. It takes one only if more instances run in it, counted from the highest priority down, and prefers the
//! one that disturbs the fewest running instances. An instance on a lost node needs no capacity before that node is
//! proven off.
//!
//! Packing is NP-hard, so the search is limited: it packs the waiting instances once, and then evicts instances from
//! one node at a time.

use crate::index::{IndexVec, NodeIdx, ResourceIdx, UnitIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::capacity::ColocatedUnits;
use crate::place::context::PlanContext;
use crate::place::order_edges::OrderEdge;
use crate::place::placer::Placer;
use crate::place::requirements::enforce_requirements;
use crate::place::reservations::{CapacityAmounts, Reservation, add_amounts};
use hafen_model::planted::{Planted, planted};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// How many other placements one plan tries. Each costs as much as the plan itself.
const MAX_TRIES: usize = 32;
/// How often the placement is repeated because instances have freed capacity on nodes that others prefer.
const MAX_REPEATS: usize = 8;

/// Places every unit, and revokes placements with unmet requirements. `traced_unit` is the one `explain` asks about.
pub fn solve_placement<'w, 'a>(
    ctx: &'w PlanContext<'a>,
    orderings: &[OrderEdge],
    traced_unit: Option<UnitIdx>,
) -> Placer<'w, 'a> {
    let mut search = EvictionSearch { ctx, orderings, traced_unit, tries_left: MAX_TRIES };
    let placer = Placer::new(ctx, traced_unit);
    let uses_reservations = ctx.uses_capacity && !ctx.quirks.has(Quirk::NoReservations);
    if !uses_reservations || planted(Planted::MovedServiceEvicts) {
        return search.run_placer(placer, &[]);
    }
    let current_reservations = placer.current_reservations();
    let mut best =
        search.repeat_until_stable(search.run_placer(placer, &current_reservations), current_reservations.clone());
    if best.units_lacking_capacity().is_empty() {
        return best;
    }
    let packed = Placer::new(ctx, None).pack_remaining(&current_reservations);
    let packed = search.repeat_until_stable(search.place_with(&packed), packed);
    if packed.improves_on(&best) {
        best = packed;
    }
    while let Some(better) = search.evict_for_unplaced(&best) {
        best = better;
    }
    if best.units_lacking_capacity().is_empty() {
        return best;
    }
    // A placement from scratch may pack better than any change to one node.
    let from_scratch = search.place_with(&[]);
    if from_scratch.improves_on(&best) { from_scratch } else { best }
}

/// Makes trial placements, within the limit of [`MAX_TRIES`].
struct EvictionSearch<'w, 'a, 'l> {
    ctx: &'w PlanContext<'a>,
    orderings: &'l [OrderEdge],
    traced_unit: Option<UnitIdx>,
    tries_left: usize,
}

impl<'w, 'a> EvictionSearch<'w, 'a, '_> {
    fn place_with(&self, reservations: &[Reservation]) -> Placer<'w, 'a> {
        self.run_placer(Placer::new(self.ctx, self.traced_unit), reservations)
    }

    fn run_placer(&self, mut placer: Placer<'w, 'a>, reservations: &[Reservation]) -> Placer<'w, 'a> {
        placer.reserve(reservations);
        placer.place_all();
        enforce_requirements(&mut placer, self.orderings);
        placer
    }

    /// Repeats a placement until no instance leaves the node of its reservation. The next plan then has the same
    /// result.
    fn repeat_until_stable(&self, mut placer: Placer<'w, 'a>, mut reservations: Vec<Reservation>) -> Placer<'w, 'a> {
        for _ in 0..MAX_REPEATS {
            let placed_reservations = placer.placed_reservations();
            if reservations.iter().all(|reservation| placed_reservations.binary_search(reservation).is_ok()) {
                break;
            }
            placer = self.place_with(&placed_reservations);
            reservations = placed_reservations;
        }
        placer
    }

    /// A placement in which more runs than in `current`, because others are evicted for the most important unit that
    /// lacks capacity.
    fn evict_for_unplaced(&mut self, current: &Placer<'w, 'a>) -> Option<Placer<'w, 'a>> {
        let placed_reservations = current.placed_reservations();
        for unit in current.units_lacking_capacity() {
            let mut best: Option<Placer<'w, 'a>> = None;
            for eviction in current.evictions_for(unit, &placed_reservations).into_iter().take(self.tries_left) {
                self.tries_left -= 1;
                let reservations = eviction.reservations(&placed_reservations);
                let candidate = self.repeat_until_stable(self.place_with(&reservations), reservations);
                if candidate.improves_on(current) && best.as_ref().is_none_or(|best| candidate.is_better_than(best)) {
                    best = Some(candidate);
                }
            }
            if best.is_some() || self.tries_left == 0 {
                return best;
            }
        }
        None
    }
}

/// Some instances leave a node, and others take their capacity.
struct Eviction {
    leaving: Vec<Reservation>,
    arriving: Vec<Reservation>,
}

impl Eviction {
    fn reservations(&self, placed_reservations: &[Reservation]) -> Vec<Reservation> {
        let staying = placed_reservations.iter().filter(|reservation| !self.leaving.contains(reservation));
        staying.chain(&self.arriving).copied().collect()
    }
}

impl<'a> Placer<'_, 'a> {
    /// The units that lack nothing but capacity and need it now, the most important one first.
    fn units_lacking_capacity(&self) -> Vec<UnitIdx> {
        let ctx = self.ctx;
        let mut first_members: Vec<ResourceIdx> =
            self.lacking_capacity.keys().filter_map(|unit| self.ctx.first_member_of_unit(*unit)).collect();
        first_members.retain(|first_member| !ctx.awaits_fencing(*first_member));
        first_members.sort_by_key(|first_member| {
            (Reverse(ctx.priority(*first_member)), ctx.document_rank(ctx.unit_of_resource[*first_member]))
        });
        first_members.into_iter().map(|first_member| ctx.unit_of_resource[first_member]).collect()
    }

    /// The ways to make room for a unit on one node, those with the fewest leaving instances first.
    fn evictions_for(&self, unit: UnitIdx, placed_reservations: &[Reservation]) -> Vec<Eviction> {
        let ctx = self.ctx;
        let Some(priority) = self.ctx.first_member_of_unit(unit).map(|first_member| ctx.priority(first_member)) else {
            return Vec::new();
        };
        let colocated_units = self.colocated_units(unit, ColocatedUnits::All);
        let members: BTreeSet<ResourceIdx> =
            colocated_units.iter().flat_map(|unit| ctx.members_of_unit(*unit)).collect();
        let mut evictions = Vec::new();
        for &node in self.lacking_capacity.get(&unit).into_iter().flatten() {
            let mut arriving: Vec<Reservation> =
                members.iter().map(|&resource| Reservation { resource, node }).collect();
            arriving.retain(|reservation| placed_reservations.binary_search(reservation).is_err());
            let mut movable: Vec<Reservation> =
                placed_reservations.iter().filter(|reservation| reservation.node == node).copied().collect();
            movable.retain(|reservation| {
                !members.contains(&reservation.resource) && self.may_evict(*reservation, priority)
            });
            movable.sort_by_key(|reservation| {
                (
                    ctx.priority(reservation.resource),
                    ctx.runs_on(reservation.resource, node),
                    ctx.total_utilization(reservation.resource),
                )
            });
            for leaving in self.sufficient_selections(&movable, &ctx.total_amounts(&arriving), node) {
                evictions.push(Eviction { leaving, arriving: arriving.clone() });
            }
        }
        evictions.sort_by_key(|eviction| eviction.leaving.len());
        evictions
    }

    /// Selections of `movable` that leave room for `demand`: each single instance that is large enough, once for each
    /// size and priority; and the shortest prefix of the list.
    fn sufficient_selections(
        &self,
        movable: &[Reservation],
        demand: &CapacityAmounts<'a>,
        node: NodeIdx,
    ) -> Vec<Vec<Reservation>> {
        let ctx = self.ctx;
        let mut selections = Vec::new();
        let mut seen_sizes = BTreeSet::new();
        for &reservation in movable {
            let freed = ctx.total_amounts(&[reservation]);
            if self.demand_fits(demand, node, Some(&freed))
                && seen_sizes.insert((ctx.priority(reservation.resource), freed))
            {
                selections.push(vec![reservation]);
            }
        }
        let mut freed = CapacityAmounts::new();
        for (last_index, reservation) in movable.iter().enumerate() {
            add_amounts(&mut freed, ctx.utilization(reservation.resource));
            if self.demand_fits(demand, node, Some(&freed)) {
                if last_index > 0 {
                    selections.push(movable[..=last_index].to_vec());
                }
                break;
            }
        }
        selections
    }

    /// Whether an instance may leave for a unit of this priority: it is less important, or another node has room for
    /// it.
    fn may_evict(&self, Reservation { resource, node }: Reservation, priority: i32) -> bool {
        let ctx = self.ctx;
        let is_pinned = self.placements[ctx.unit_of_resource[resource]]
            .iter()
            .flatten()
            .any(|instance| instance.is_pinned && instance.node == Some(node));
        if is_pinned || ctx.resources[resource].spec.utilization.is_empty() || ctx.priority(resource) > priority {
            return false;
        }
        let mut other_nodes = ctx.nodes.indexes().filter(|other| *other != node);
        ctx.priority(resource) < priority
            || other_nodes.any(|other| {
                !self.base_scores[resource].scores[other].is_never() && self.has_capacity_for(resource, other)
            })
    }

    /// How many instances have a node, by priority. Those that wait for fencing do not count yet.
    fn count_by_priority(&self) -> BTreeMap<i32, usize> {
        let ctx = self.ctx;
        let mut counts: BTreeMap<i32, usize> =
            ctx.resources.indexes().map(|resource| (ctx.priority(resource), 0)).collect();
        for Reservation { resource, node } in self.placed_reservations() {
            if !ctx.awaits_fencing(resource) || ctx.runs_on(resource, node) {
                *counts.entry(ctx.priority(resource)).or_default() += 1;
            }
        }
        counts
    }

    /// Whether more instances have a node than in `other`, counted from the highest priority down.
    fn places_more_than(&self, other: &Self) -> bool {
        self.count_by_priority().values().rev().gt(other.count_by_priority().values().rev())
    }

    /// Whether more runs than in `other`, and every running instance that is given up for that is less important than
    /// one that is gained.
    fn improves_on(&self, other: &Self) -> bool {
        let own_counts = self.count_by_priority();
        let other_counts = other.count_by_priority();
        let Some((gained_priority, _)) =
            own_counts.iter().rev().find(|(priority, count)| other_counts[*priority] != **count)
        else {
            return false;
        };
        let new_counts = self.count_by_resource();
        let old_counts = other.count_by_resource();
        let mut stopped = new_counts
            .indexes()
            .filter(|resource| new_counts[*resource] < old_counts[*resource] && other.keeps_running(*resource));
        self.places_more_than(other) && stopped.all(|resource| self.ctx.priority(resource) < *gained_priority)
    }

    fn count_by_resource(&self) -> IndexVec<ResourceIdx, usize> {
        let mut counts = IndexVec::filled(0, self.ctx.resources.len());
        for Reservation { resource, .. } in self.placed_reservations() {
            counts[resource] += 1;
        }
        counts
    }

    /// Whether an instance of the resource goes on running where it is.
    fn keeps_running(&self, resource: ResourceIdx) -> bool {
        let mut nodes =
            self.placements[self.ctx.unit_of_resource[resource]].iter().flatten().filter_map(|instance| instance.node);
        nodes.any(|node| self.ctx.runs_on(resource, node))
    }

    /// Whether more runs than in `other`, or as much with fewer moves.
    fn is_better_than(&self, other: &Self) -> bool {
        self.places_more_than(other)
            || (!other.places_more_than(self) && self.undisturbed_count() > other.undisturbed_count())
    }

    /// How many running instances stay where they are.
    fn undisturbed_count(&self) -> usize {
        self.placed_reservations()
            .iter()
            .filter(|reservation| self.ctx.runs_on(reservation.resource, reservation.node))
            .count()
    }
}

impl<'a> PlanContext<'a> {
    fn total_amounts(&self, reservations: &[Reservation]) -> CapacityAmounts<'a> {
        let mut amounts = CapacityAmounts::new();
        add_amounts(&mut amounts, reservations.iter().flat_map(|reservation| self.utilization(reservation.resource)));
        amounts
    }
}
