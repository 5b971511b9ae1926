//! Order constraints between primitives: those in the spec and those that groups imply.
//!
//! Input: the [`World`]. Output: [`Link`]s in a fixed order, each with the rule that pairs up the instances.
//!
//! A group has started when its last member has, and it begins to stop with its last member. An order constraint on a
//! group therefore binds one end of it, and the links within the group cover the other members. If a group needs a
//! resource, each member waits for that resource and stops before it. A resource that must run where another one is
//! promoted also starts after that promotion.

use super::instances::World;
use hafen_model::{Colocation, Order, OrderAction, OrderEnd, OrderStrength, Role, Strength};
use hafen_state::SECTIONS_LEVEL;
use std::collections::BTreeSet;

#[derive(Debug, Clone, Copy)]
pub struct Link {
    pub first: usize,
    pub first_action: OrderAction,
    pub then: usize,
    pub then_action: OrderAction,
    pub strength: OrderStrength,
    pub symmetric: bool,
    pub pair: Pair,
    /// Links with the same number are alternatives: one satisfied link is enough.
    pub either: Option<usize>,
    /// How many copies of `first` are enough. None: one is enough, but copies that are starting are waited for.
    pub enough: Option<u32>,
    /// The constraint names both resources themselves, not a group or clone around them; or both are members of one
    /// group.
    pub direct: bool,
}

impl Link {
    /// Whether `then` cannot run, or cannot be promoted, without `first`.
    pub fn is_need(&self) -> bool {
        let up = |action| matches!(action, OrderAction::Start | OrderAction::Promote);
        self.strength == OrderStrength::Required && up(self.first_action) && up(self.then_action)
    }
    pub fn first_promoted(&self) -> bool {
        self.first_action == OrderAction::Promote
    }
    /// Whether `then` runs on top of `first`: it starts after `first` is up and stops before `first` stops.
    pub fn is_ground(&self) -> bool {
        let up = matches!(self.first_action, OrderAction::Start | OrderAction::Promote);
        up && self.then_action == OrderAction::Start && self.symmetric
    }
}

/// Which instances of two linked resources depend on each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pair {
    /// Members of one copy of a group.
    SameCopy,
    /// Interleaved clones: the copies on one node.
    SameNode,
    All,
}

pub fn links(world: &World<'_>) -> Vec<Link> {
    let mut links = Vec::new();
    for group in world.spec.groups.keys() {
        for pair in world.members(group).windows(2) {
            let link = |action| Link {
                first: pair[0],
                first_action: action,
                then: pair[1],
                then_action: action,
                strength: OrderStrength::Required,
                symmetric: true,
                pair: Pair::SameCopy,
                either: None,
                enough: None,
                direct: true,
            };
            links.push(link(OrderAction::Start));
            if world.promotable(pair[0]) {
                links.push(Link { strength: OrderStrength::Advisory, ..link(OrderAction::Promote) });
            }
        }
    }
    links.extend(world.inside().map(|(inside, container)| Link {
        first: container,
        first_action: OrderAction::Start,
        then: inside,
        then_action: OrderAction::Start,
        strength: OrderStrength::Required,
        symmetric: true,
        pair: Pair::All,
        either: None,
        enough: None,
        direct: true,
    }));
    for (number, order) in world.spec.orders.values().enumerate() {
        let either = (!order.or.is_empty()).then_some(number);
        for end in std::iter::once(&order.first).chain(&order.or) {
            let Some(link) = link(world, order, end, either) else { continue };
            links.push(link);
            links.extend(later_members(world, order, link));
        }
    }
    if !world.outline && world.state.feature_level >= SECTIONS_LEVEL {
        promoted_ground(world, &mut links);
    }
    links
}

/// Orders a resource after a promotion if it must run where that promotion happens, even if no order says so. An order
/// in the opposite direction takes precedence.
fn promoted_ground(world: &World<'_>, links: &mut Vec<Link>) {
    let promoted = |with: &&Colocation| {
        let here = with.strength == Strength::Required && with.node_label.is_none();
        here && with.with.role == Some(Role::Promoted) && with.resource.role.is_none()
    };
    for colocation in world.spec.colocations.values().filter(promoted) {
        let ends = (world.last_of(&colocation.with.resource), world.first_of(&colocation.resource.resource));
        let (Some(first), Some(then)) = ends else { continue };
        if first == then || !world.promotable(first) || comes_after(links, first, then) {
            continue;
        }
        links.push(Link {
            first,
            first_action: OrderAction::Promote,
            then,
            then_action: OrderAction::Start,
            strength: OrderStrength::Advisory,
            symmetric: true,
            pair: pairing(world, first, then),
            either: None,
            enough: None,
            direct: false,
        });
    }
}

/// Whether `what` is ordered after `other`, directly or through other resources.
fn comes_after(links: &[Link], what: usize, other: usize) -> bool {
    let (mut seen, mut queue) = (BTreeSet::from([what]), vec![what]);
    while let Some(then) = queue.pop() {
        let before = links.iter().filter(|link| link.then == then && seen.insert(link.first));
        queue.extend(before.map(|link| link.first));
    }
    seen.contains(&other)
}

fn link(world: &World<'_>, order: &Order, end: &OrderEnd, either: Option<usize>) -> Option<Link> {
    let first = world.order_end(&end.resource, end.action, true)?;
    let then = world.order_end(&order.then.resource, order.then.action, false)?;
    let copied = world.spec.clones.contains_key(&end.resource);
    let enough = match order.any_copy && copied {
        true => Some(1),
        false => world.spec.clones.get(&end.resource).and_then(|clone| clone.enough),
    };
    (first != then).then(|| Link {
        first,
        first_action: end.action,
        then,
        then_action: order.then.action,
        strength: order.strength,
        symmetric: order.symmetric,
        // If a number of copies is enough, it does not matter where they run.
        pair: if enough.is_some() { Pair::All } else { pairing(world, first, then) },
        either,
        enough,
        direct: [&end.resource, &order.then.resource].into_iter().all(|name| world.spec.resources.contains_key(name)),
    })
}

/// If a group needs a resource, makes each later member wait for it too, and stop before it. The link of the first
/// member is not enough: that member may already run without the resource, or may have stopped before the others.
fn later_members<'w>(world: &'w World<'_>, order: &'w Order, link: Link) -> impl Iterator<Item = Link> + 'w {
    let starts = link.is_need() && link.then_action == OrderAction::Start;
    let members = if starts { world.members(&order.then.resource) } else { Vec::new() };
    let later = members.into_iter().filter(move |member| *member != link.then && *member != link.first);
    later.map(move |then| Link { then, direct: false, ..link })
}

/// Collects the needs into sets of alternatives. A set holds if one of its links does.
pub fn needs(links: &[Link]) -> Vec<Vec<&Link>> {
    let mut sets: Vec<Vec<&Link>> = Vec::new();
    let mut places = std::collections::BTreeMap::new();
    for link in links.iter().filter(|link| link.is_need()) {
        match link.either {
            None => sets.push(vec![link]),
            Some(number) => {
                let place = *places.entry((number, link.then)).or_insert(sets.len());
                if place == sets.len() {
                    sets.push(Vec::new());
                }
                sets[place].push(link);
            }
        }
    }
    sets
}

fn pairing(world: &World<'_>, first: usize, then: usize) -> Pair {
    match (world.res[first].clone, world.res[then].clone) {
        (Some(a), Some(b)) if a == b => Pair::SameCopy,
        // The setting of the dependant counts (Pacemaker Explained, "interleave").
        (Some(_), Some(then)) if world.clones[then].spec.interleave => Pair::SameNode,
        (Some(_) | None, Some(_) | None) => Pair::All,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Resource 0 or 1 must run before the members 2 and 3 of a group.
    #[test]
    fn each_member_of_a_group_has_the_alternatives_for_itself() {
        let link = |first, then| Link {
            first,
            first_action: OrderAction::Start,
            then,
            then_action: OrderAction::Start,
            strength: OrderStrength::Required,
            symmetric: true,
            pair: Pair::All,
            either: Some(0),
            enough: None,
            direct: false,
        };
        let links = [link(0, 2), link(0, 3), link(1, 2), link(1, 3)];
        let sets: Vec<Vec<(usize, usize)>> =
            needs(&links).iter().map(|set| set.iter().map(|link| (link.first, link.then)).collect()).collect();
        assert_eq!(sets, [[(0, 2), (1, 2)], [(0, 3), (1, 3)]]);
    }
}
