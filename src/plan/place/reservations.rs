//! The capacity that instances keep on their nodes while other units are placed.
//!
//! Units are placed one after the other. Without reservations, a service of a lost node would take the room of a
//! healthy one whose turn comes later.

use super::instances::World;
use super::placer::Placer;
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
    /// Whether a healthy instance of the resource runs on this node.
    pub fn runs_on(&self, place: usize, node: usize) -> bool {
        self.res[place].claims.iter().any(|live| live.node == node && !live.settling()) && !self.nodes[node].unclean()
    }
}
