//! The capacity that instances keep on their nodes while other units are placed.
//!
//! Units are placed one after the other. Without reservations, a service of a lost node would take the room of a
//! healthy one whose turn comes later. The same holds for a node from which it would drive one by a `Forbidden`
//! colocation.

use super::instances::{Unit, World};
use super::placer::{Placer, add};
use super::score::What;
use hafen_model::Score;
use std::collections::BTreeMap;

/// Amounts of capacity, by their names.
pub type Amounts<'a> = BTreeMap<&'a str, i64>;

/// The room for one instance of a resource on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reservation {
    pub place: usize,
    pub node: usize,
}

/// The reservations of the units that are not placed yet.
#[derive(Default)]
pub struct Reservations<'a> {
    by_unit: BTreeMap<usize, Vec<Reservation>>,
    by_node: BTreeMap<usize, Amounts<'a>>,
}

impl<'a> Reservations<'a> {
    /// How much of a node's capacity is reserved.
    pub fn on(&self, node: usize, what: &str) -> i64 {
        self.by_node.get(&node).and_then(|amounts| amounts.get(what)).copied().unwrap_or(0)
    }

    /// How much these units have reserved, by node.
    pub fn of_units(&self, world: &World<'a>, units: &[usize]) -> BTreeMap<usize, Amounts<'a>> {
        let mut by_node = BTreeMap::new();
        for reservation in units.iter().filter_map(|unit| self.by_unit.get(unit)).flatten() {
            add_amounts(by_node.entry(reservation.node).or_default(), world.utilization(reservation.place));
        }
        by_node
    }

    /// Ends the reservations of a unit, because it is being placed.
    pub fn release(&mut self, world: &World<'a>, unit: usize) {
        for Reservation { place, node } in self.by_unit.remove(&unit).unwrap_or_default() {
            let negated = world.utilization(place).map(|(what, amount)| (what, amount.saturating_neg()));
            add_amounts(self.by_node.entry(node).or_default(), negated);
        }
    }
}

pub fn add_amounts<'a>(sum: &mut Amounts<'a>, amounts: impl IntoIterator<Item = (&'a str, i64)>) {
    for (what, amount) in amounts {
        let sum = sum.entry(what).or_default();
        *sum = sum.saturating_add(amount);
    }
}

impl Placer<'_, '_> {
    /// Makes these reservations in their order, as far as the nodes have room for them.
    pub fn reserve(&mut self, wanted: &[Reservation]) {
        for &reservation in wanted {
            let Reservation { place, node } = reservation;
            if self.has_room(place, node) {
                self.reserved.by_unit.entry(self.world.unit_of[place]).or_default().push(reservation);
                add_amounts(self.reserved.by_node.entry(node).or_default(), self.world.utilization(place));
            }
        }
    }

    /// The room of the instances that are assigned to a node or run there, and may stay. Those that cannot leave come
    /// first, then the more important ones.
    pub fn present_room(&self) -> Vec<Reservation> {
        let world = self.world;
        let mut all = Vec::new();
        for (instance, assignment) in world.assignment {
            if let (Some(&place), Some(&node)) =
                (world.res_ids.get(&instance.resource), world.node_ids.get(&assignment.to.node))
            {
                all.push(Reservation { place, node });
            }
        }
        for (place, res) in world.res.iter().enumerate() {
            for live in res.claims.iter().filter(|live| !live.settling()) {
                if !world.assignment.contains_key(&live.key.instance) {
                    all.push(Reservation { place, node: live.node });
                }
            }
        }
        all.retain(|&Reservation { place, node }| {
            let may_stay = world.res[place].stopped.is_none() && !self.bases[place].score[node].is_never();
            !world.res[place].spec.utilization.is_empty() && (may_stay || !world.res[place].managed)
        });
        all.sort_by_key(|&Reservation { place, node }| {
            (world.res[place].managed, std::cmp::Reverse(world.priority(place)), !world.runs_on(place, node))
        });
        all
    }

    /// Excludes the nodes on which a service runs that would have to leave because of this unit. The unit drives out
    /// only services that are not more important, only if no other node is as good, and not before it needs a node.
    pub fn spare_dependants(&mut self, unit: usize, mut scores: Vec<Score>) -> Vec<Score> {
        let world = self.world;
        let Unit::Plain(place) = world.units[unit] else { return scores };
        if self.pacemaker() {
            return scores;
        }
        let mut driven_out = self.driven_out_by(unit, place);
        // An operator has asked for a node with an infinite score.
        driven_out.retain(|(node, ..)| !scores[*node].is_infinite());
        if driven_out.is_empty() || !self.any_node(&scores) {
            return scores;
        }
        let mut others = scores.clone();
        for (node, ..) in &driven_out {
            others[*node] = Score::NEVER;
        }
        if !world.awaits_fencing(place) {
            // A node that it prefers by more than its stickiness would draw it there later anyway.
            let runs = (0..scores.len()).any(|node| world.runs_on(place, node) && !scores[node].is_never());
            let stickiness = Score::new(if runs { 0 } else { i64::from(world.res[place].spec.stickiness) });
            let elsewhere = others.iter().max().map_or(Score::NEVER, |best| *best + stickiness);
            let is_more_important = |dependant: usize| world.priority(dependant) > world.priority(place);
            driven_out.retain(|(node, dependant, _)| is_more_important(*dependant) || scores[*node] <= elsewhere);
        }
        for (node, _, tie) in driven_out {
            let mut parts = vec![Score::ZERO; scores.len()];
            parts[node] = Score::NEVER;
            self.note(unit, &parts, &What::Dependant(self.ties[tie].name));
            scores = add(&scores, &parts);
        }
        if !self.any_node(&scores) {
            self.too_full.insert(unit, Vec::new());
        }
        scores
    }

    /// The running resources that must not share a node with this one and have no better node: node, resource and tie.
    fn driven_out_by(&self, unit: usize, place: usize) -> Vec<(usize, usize, usize)> {
        let world = self.world;
        let mut found = Vec::new();
        for &index in &self.dependants[unit] {
            let tie = &self.ties[index];
            let Unit::Plain(dependant) = world.units[tie.dependant] else { continue };
            let is_open = self.placed[tie.dependant].is_none() && world.res[dependant].stopped.is_none();
            if !tie.score.is_never() || tie.label.is_some() || !is_open {
                continue;
            }
            let own = &self.bases[dependant].score;
            for node in world.res[dependant].claims.iter().map(|live| live.node) {
                let stays = !own[node].is_never() && own.iter().all(|other| *other <= own[node]);
                if stays && world.runs_on(dependant, node) && !world.runs_on(place, node) {
                    found.push((node, dependant, index));
                }
            }
        }
        found
    }

    /// Adds reservations for the plain resources that have none: the largest first, each on the fullest node with room.
    pub fn pack_around(mut self, present: &[Reservation]) -> Vec<Reservation> {
        let world = self.world;
        self.reserve(present);
        let mut all = present.to_vec();
        let mut waiting: Vec<usize> = (0..world.res.len()).collect();
        waiting.retain(|place| world.res[*place].clone.is_none() && world.res[*place].stopped.is_none());
        waiting.retain(|place| world.size(*place) > 0 && !self.reserved.by_unit.contains_key(&world.unit_of[*place]));
        waiting.sort_by_key(|place| std::cmp::Reverse((world.priority(*place), world.size(*place))));
        for place in waiting {
            let mut nodes: Vec<usize> = (0..world.nodes.len()).collect();
            nodes.retain(|node| !self.bases[place].score[*node].is_never() && self.has_room(place, *node));
            if let Some(node) = nodes.into_iter().min_by_key(|node| self.unreserved(*node)) {
                self.reserve(&[Reservation { place, node }]);
                all.push(Reservation { place, node });
            }
        }
        all
    }

    /// A rough measure of a node's capacity that is not reserved, only for sorting.
    fn unreserved(&self, node: usize) -> i64 {
        let capacity = self.world.nodes[node].document.into_iter().flat_map(|document| &document.capacity);
        capacity.fold(0, |sum, (what, amount)| sum.saturating_add(amount.saturating_sub(self.reserved.on(node, what))))
    }

    /// The room of all instances as this placer has placed them, in order.
    pub fn placed_room(&self) -> Vec<Reservation> {
        let mut all = Vec::new();
        for (unit, copies) in self.placed.iter().enumerate() {
            let members = self.world.members_of_unit(unit);
            for copy in copies.iter().flatten() {
                let Some(node) = copy.node else { continue };
                all.extend(members.iter().take(copy.running).map(|&place| Reservation { place, node }));
            }
        }
        all.sort();
        all
    }
}

impl World<'_> {
    /// Whether an instance of the resource may still run on a lost node.
    pub fn awaits_fencing(&self, place: usize) -> bool {
        self.res[place].claims.iter().any(|live| self.nodes[live.node].unclean())
    }

    /// A rough size, only for sorting.
    pub fn size(&self, place: usize) -> i64 {
        self.utilization(place).fold(0, |sum, (_, amount)| sum.saturating_add(amount))
    }

    /// Whether a healthy instance of the resource runs on this node.
    pub fn runs_on(&self, place: usize, node: usize) -> bool {
        self.res[place].claims.iter().any(|live| live.node == node && !live.settling()) && !self.nodes[node].unclean()
    }
}
