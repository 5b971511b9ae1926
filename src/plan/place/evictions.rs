//! Decides when an instance gives up its room for another one.
//!
//! Every instance keeps its room (`reservations`). Only if a unit then fits nowhere, this module tries other
//! placements. It takes one only if more instances run in it, counted from the highest priority down, and prefers the
//! one that disturbs the fewest running instances. An instance on a lost node needs no room before that node is proven
//! off.
//!
//! Packing is NP-hard, so the search is limited: it packs the waiting instances once, and then makes room on one node
//! at a time.

use super::instances::World;
use super::links::Link;
use super::needs::enforce;
use super::placer::Placer;
use super::reservations::{Amounts, Reservation, add_amounts};
use hafen_model::Scoring;
use hafen_model::planted::{Planted, planted};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// How many other placements one plan tries. Each costs as much as the plan itself.
const MAX_TRIES: usize = 32;
/// How often the placement is repeated because instances have left room that others prefer.
const MAX_REPEATS: usize = 8;

/// Places every unit, and takes back what lacks something it needs. `traced`: the unit that `explain` asks about.
pub fn solve<'w, 'a>(world: &'w World<'a>, links: &[Link], traced: Option<usize>) -> Placer<'w, 'a> {
    let mut search = Search { world, links, traced, tries_left: MAX_TRIES };
    let placer = Placer::new(world, traced);
    let reserves = world.uses_capacity && world.spec.cluster.scoring == Scoring::Plain;
    if !reserves || planted(Planted::MovedServiceEvicts) {
        return search.finish(placer, &[]);
    }
    let present = placer.present_room();
    let mut best = search.settle(search.finish(placer, &present), present.clone());
    if best.wanting_room().is_empty() {
        return best;
    }
    let packed = Placer::new(world, None).pack_around(&present);
    let packed = search.settle(search.place(&packed), packed);
    if packed.improves_on(&best) {
        best = packed;
    }
    while let Some(better) = search.make_room(&best) {
        best = better;
    }
    if best.wanting_room().is_empty() {
        return best;
    }
    // A placement from scratch may pack better than any change to one node.
    let fresh = search.place(&[]);
    if fresh.improves_on(&best) { fresh } else { best }
}

struct Search<'w, 'a, 'l> {
    world: &'w World<'a>,
    links: &'l [Link],
    traced: Option<usize>,
    tries_left: usize,
}

impl<'w, 'a> Search<'w, 'a, '_> {
    fn place(&self, reserved: &[Reservation]) -> Placer<'w, 'a> {
        self.finish(Placer::new(self.world, self.traced), reserved)
    }

    fn finish(&self, mut placer: Placer<'w, 'a>, reserved: &[Reservation]) -> Placer<'w, 'a> {
        placer.reserve(reserved);
        placer.run();
        enforce(&mut placer, self.links);
        placer
    }

    /// Repeats a placement until no instance leaves its reserved room. The next plan then has the same result.
    fn settle(&self, mut placer: Placer<'w, 'a>, mut reserved: Vec<Reservation>) -> Placer<'w, 'a> {
        for _ in 0..MAX_REPEATS {
            let placed = placer.placed_room();
            if reserved.iter().all(|reservation| placed.binary_search(reservation).is_ok()) {
                break;
            }
            (placer, reserved) = (self.place(&placed), placed);
        }
        placer
    }

    /// A placement in which more runs than in `present`, because others make room for the most important unit that has
    /// none.
    fn make_room(&mut self, present: &Placer<'w, 'a>) -> Option<Placer<'w, 'a>> {
        let placed = present.placed_room();
        for unit in present.wanting_room() {
            let mut best: Option<Placer<'w, 'a>> = None;
            for eviction in present.evictions_for(unit, &placed).into_iter().take(self.tries_left) {
                self.tries_left -= 1;
                let reserved = eviction.reservations(&placed);
                let tried = self.settle(self.place(&reserved), reserved);
                if tried.improves_on(present) && best.as_ref().is_none_or(|best| tried.is_better_than(best)) {
                    best = Some(tried);
                }
            }
            if best.is_some() || self.tries_left == 0 {
                return best;
            }
        }
        None
    }
}

/// Some instances leave a node, and others take their room.
struct Eviction {
    leaving: Vec<Reservation>,
    arriving: Vec<Reservation>,
}

impl Eviction {
    fn reservations(&self, placed: &[Reservation]) -> Vec<Reservation> {
        let staying = placed.iter().filter(|reservation| !self.leaving.contains(reservation));
        staying.chain(&self.arriving).copied().collect()
    }
}

impl<'a> Placer<'_, 'a> {
    /// The units that lack nothing but room and need it now, the most important one first.
    fn wanting_room(&self) -> Vec<usize> {
        let world = self.world;
        let mut leads: Vec<usize> = self.too_full.keys().filter_map(|unit| self.lead(*unit)).collect();
        leads.retain(|lead| !world.awaits_fencing(*lead));
        leads.sort_by_key(|lead| (Reverse(world.priority(*lead)), world.rank(world.unit_of[*lead])));
        leads.into_iter().map(|lead| world.unit_of[lead]).collect()
    }

    /// The ways to make room for a unit on one node, those with the fewest leaving instances first.
    fn evictions_for(&self, unit: usize, placed: &[Reservation]) -> Vec<Eviction> {
        let world = self.world;
        let Some(priority) = self.lead(unit).map(|lead| world.priority(lead)) else { return Vec::new() };
        let together = self.together(unit, false);
        let members: BTreeSet<usize> = together.iter().flat_map(|unit| world.members_of_unit(*unit)).collect();
        let mut evictions = Vec::new();
        for &node in self.too_full.get(&unit).into_iter().flatten() {
            let mut arriving: Vec<Reservation> = members.iter().map(|&place| Reservation { place, node }).collect();
            arriving.retain(|reservation| placed.binary_search(reservation).is_err());
            let mut movable: Vec<Reservation> = placed.iter().filter(|it| it.node == node).copied().collect();
            movable.retain(|it| !members.contains(&it.place) && self.may_make_room(*it, priority));
            movable.sort_by_key(|it| (world.priority(it.place), world.runs_on(it.place, node), world.size(it.place)));
            for leaving in self.enough_of(&movable, &world.amounts(&arriving), node) {
                evictions.push(Eviction { leaving, arriving: arriving.clone() });
            }
        }
        evictions.sort_by_key(|eviction| eviction.leaving.len());
        evictions
    }

    /// Selections of `movable` that leave room for `demand`: each single instance that is large enough, once for each
    /// size and priority; and the shortest beginning of the list.
    fn enough_of(&self, movable: &[Reservation], demand: &Amounts<'a>, node: usize) -> Vec<Vec<Reservation>> {
        let world = self.world;
        let mut selections = Vec::new();
        let mut seen = BTreeSet::new();
        for &one in movable {
            let freed = world.amounts(&[one]);
            if self.fits(demand, node, Some(&freed)) && seen.insert((world.priority(one.place), freed)) {
                selections.push(vec![one]);
            }
        }
        let mut freed = Amounts::new();
        for (last, one) in movable.iter().enumerate() {
            add_amounts(&mut freed, world.utilization(one.place));
            if self.fits(demand, node, Some(&freed)) {
                selections.extend((last > 0).then(|| movable[..=last].to_vec()));
                break;
            }
        }
        selections
    }

    /// Whether an instance may leave for a unit of this priority: it is less important, or another node has room for it.
    fn may_make_room(&self, Reservation { place, node }: Reservation, priority: i32) -> bool {
        let world = self.world;
        let is_pinned = self.placed[world.unit_of[place]].iter().flatten().any(|it| it.pinned && it.node == Some(node));
        if is_pinned || world.res[place].spec.utilization.is_empty() || world.priority(place) > priority {
            return false;
        }
        let mut others = (0..world.nodes.len()).filter(|other| *other != node);
        world.priority(place) < priority
            || others.any(|other| !self.bases[place].score[other].is_never() && self.has_room(place, other))
    }

    /// How many instances have a node, by priority. Those that wait for fencing do not count yet.
    fn count_by_priority(&self) -> BTreeMap<i32, usize> {
        let world = self.world;
        let mut counts: BTreeMap<i32, usize> = (0..world.res.len()).map(|place| (world.priority(place), 0)).collect();
        for Reservation { place, node } in self.placed_room() {
            if !world.awaits_fencing(place) || world.runs_on(place, node) {
                *counts.entry(world.priority(place)).or_default() += 1;
            }
        }
        counts
    }

    fn places_more_than(&self, other: &Self) -> bool {
        self.count_by_priority().values().rev().gt(other.count_by_priority().values().rev())
    }

    /// Whether more runs than in `other`, and every running instance that is given up for that is less important than
    /// one that is gained.
    fn improves_on(&self, other: &Self) -> bool {
        let (own, others) = (self.count_by_priority(), other.count_by_priority());
        let Some((gained, _)) = own.iter().rev().find(|(priority, count)| others[*priority] != **count) else {
            return false;
        };
        let (now, before) = (self.count_by_resource(), other.count_by_resource());
        let mut stopped = (0..now.len()).filter(|place| now[*place] < before[*place] && other.stays(*place));
        self.places_more_than(other) && stopped.all(|place| self.world.priority(place) < *gained)
    }

    fn count_by_resource(&self) -> Vec<usize> {
        let mut counts = vec![0; self.world.res.len()];
        for Reservation { place, .. } in self.placed_room() {
            counts[place] += 1;
        }
        counts
    }

    /// Whether an instance of the resource goes on running where it is.
    fn stays(&self, place: usize) -> bool {
        let mut nodes = self.placed[self.world.unit_of[place]].iter().flatten().filter_map(|copy| copy.node);
        nodes.any(|node| self.world.runs_on(place, node))
    }

    fn is_better_than(&self, other: &Self) -> bool {
        self.places_more_than(other) || (!other.places_more_than(self) && self.undisturbed() > other.undisturbed())
    }

    /// How many running instances stay where they are.
    fn undisturbed(&self) -> usize {
        self.placed_room().iter().filter(|it| self.world.runs_on(it.place, it.node)).count()
    }
}

impl<'a> World<'a> {
    fn amounts(&self, reservations: &[Reservation]) -> Amounts<'a> {
        let mut amounts = Amounts::new();
        add_amounts(&mut amounts, reservations.iter().flat_map(|reservation| self.utilization(reservation.place)));
        amounts
    }
}
