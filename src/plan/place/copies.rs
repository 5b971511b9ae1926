//! Places the copies of a clone.
//!
//! Input: a [`Placer`] in which everything that the clone is colocated with is placed. Output: its copies with their
//! nodes.
//!
//! As in Pacemaker Explained, "Clones": a copy stays on its node if that node is among the best. If there are fewer
//! copies than nodes, healthy copies are kept before others. New copies go to the best nodes, spread evenly. A copy
//! keeps its number as long as it has a claim, whatever `max` becomes; new copies get the smallest free numbers.
//!
//! A copy of a group goes only to a node where every member may run.

use super::instances::{Live, Unit, World};
use super::placer::{Copy, Placer, Ties, add};
use super::score::What;
use hafen_model::{Reason, Score};
use std::collections::{BTreeMap, BTreeSet};

/// How much a container prefers a cluster node to a remote node, from which its connection cannot be made.
const BESIDE_ITS_CONNECTION: i64 = 10_000;

/// A copy that already has a node.
struct Existing {
    number: u32,
    node: usize,
    healthy: bool,
    pinned: Option<Copy>,
}

impl Placer<'_, '_> {
    /// The sum of the members' scores: a node where one member may not run is excluded for all.
    ///
    /// If a member would exclude every node, a running cluster ignores that member here, so that the members before it
    /// go on running. Pacemaker stops them.
    pub fn clone_base(&self, clone: usize) -> Vec<Score> {
        let members = &self.world.clones[clone].members;
        let Some((first, rest)) = members.split_first() else { return vec![Score::NEVER; self.world.nodes.len()] };
        let scores = self.bases[*first].score.clone();
        let spares = self.world.state.is_acted_on();
        rest.iter().fold(scores, |scores, member| {
            let next = add(&scores, &self.bases[*member].score);
            if spares && !self.any_node(&next) { scores } else { next }
        })
    }

    pub fn place_clone(&mut self, unit: usize, clone: usize) -> Vec<Copy> {
        let info = &self.world.clones[clone];
        let Some(&first) = info.members.first() else { return Vec::new() };
        let stopped = self.world.res[first].stopped.clone();
        let existing = self.existing(clone);
        let mut copies: Vec<Copy> = existing.iter().filter_map(|existing| existing.pinned.clone()).collect();
        let unpinned: Vec<&Existing> = existing.iter().filter(|existing| existing.pinned.is_none()).collect();
        if let Some(why) = stopped {
            copies.extend(unpinned.iter().map(|existing| nowhere(existing.number, why.clone())));
            return copies;
        }
        if !self.world.res[first].managed {
            return copies;
        }
        let mut own = self.clone_base(clone);
        if !self.any_node(&own)
            && let Some(retry) = self.bases[first].retry.clone()
        {
            own = retry;
        }
        // Limits decide which nodes may have a copy. Wishes, also those of others, only order these nodes.
        let trace = self.trace.take();
        let limits = self.primaries(unit, own.clone(), Ties::Mandatory);
        self.trace = trace;
        if self.pacemaker() {
            self.attract(clone, &mut own);
        }
        let scores = self.scores(unit, own.clone());
        let mut slots = Slots::new(self, clone, &limits, &copies);
        if self.world.uses_capacity {
            slots.keep(|node| self.has_room(first, node));
        }
        let settled = self.settled[unit].clone();
        let copies = self.fill(clone, (own, scores), slots, unpinned, copies);
        self.settled[unit] = settled;
        if self.world.uses_capacity {
            let mut without_copy = limits;
            for node in copies.iter().filter_map(|copy| copy.node) {
                without_copy[node] = Score::NEVER;
            }
            let placed = copies.iter().filter(|copy| copy.node.is_some()).count();
            self.note_too_full(unit, &without_copy, placed < self.world.clones[clone].max);
        }
        copies
    }

    /// The scores for one more copy. For Pacemaker, a colocation that would leave no free node does not count, so they
    /// depend on the nodes that are taken.
    fn scores_of_copy(&mut self, unit: usize, own: &[Score], scores: &[Score], slots: &Slots) -> Vec<Score> {
        if !self.pacemaker() || self.avoids_one_copy(unit) {
            return scores.to_vec();
        }
        let free = own.iter().enumerate().map(|(node, own)| if slots.free[node] > 0 { *own } else { Score::NEVER });
        let trace = self.trace.take();
        let scores = self.scores(unit, free.collect());
        self.trace = trace;
        scores.into_iter().map(|score| if self.world.admits(score) { score } else { Score::NEVER }).collect()
    }

    /// An interleaved clone that must stay apart from another clone avoids the same node with all its copies.
    fn avoids_one_copy(&self, unit: usize) -> bool {
        let units = &self.world.units;
        let mut ties = self.with[unit].iter().map(|place| &self.ties[*place]);
        matches!(units[unit], Unit::Clone(clone) if self.world.clones[clone].spec.interleave)
            && ties.any(|tie| {
                tie.score.is_never() && tie.dependant_role.is_none() && matches!(units[tie.primary], Unit::Clone(_))
            })
    }

    /// For Pacemaker, the promotion score of a node that runs a copy attracts no other copy.
    fn leave_to_others(&self, clone: usize, others: impl Iterator<Item = usize>, scores: &mut [Score]) {
        if self.pacemaker() && self.has_fewer_copies(clone) {
            let mut attraction = vec![Score::ZERO; scores.len()];
            self.attract(clone, &mut attraction);
            others.filter(|node| !attraction[*node].is_infinite()).for_each(|node| scores[node] += -attraction[node]);
        }
    }

    fn fill(
        &mut self,
        clone: usize,
        (own, mut scores): (Vec<Score>, Vec<Score>),
        mut slots: Slots,
        mut existing: Vec<&Existing>,
        mut copies: Vec<Copy>,
    ) -> Vec<Copy> {
        let info = &self.world.clones[clone];
        let members = info.members.clone();
        // A resource inside a container sticks to the container, not to the node.
        let sticks = members.iter().filter(|member| Some(**member) != info.inner);
        let stickiness = Score::new(sticks.map(|m| i64::from(self.world.res[*m].spec.stickiness)).sum());
        if info.max < slots.nodes() && !self.pacemaker() {
            self.attract(clone, &mut scores);
        }
        for copy in copies.iter().filter(|copy| copy.pinned) {
            if let Some(node) = copy.node {
                members.iter().for_each(|member| self.take(*member, node));
            }
        }
        if let (Some(first), true) = (members.first(), self.trace.is_some()) {
            let mut sticky = vec![Score::ZERO; scores.len()];
            existing.iter().for_each(|copy| sticky[copy.node] = stickiness);
            self.note(self.world.unit_of[*first], &sticky, &What::Stickiness);
        }
        existing.sort_by_key(|e| (std::cmp::Reverse(e.healthy), std::cmp::Reverse(scores[e.node]), e.number));
        let sorted: Vec<u32> = existing.iter().map(|copy| copy.number).collect();
        let mut homeless = Vec::new();
        let fair = (info.max / slots.nodes().max(1)).max(1);
        for copy in existing {
            // A better score alone moves a copy only if the better nodes can take all copies that are still to be
            // placed.
            let own = scores[copy.node] + stickiness;
            let better = (0..scores.len()).filter(|node| slots.free[*node] > 0 && scores[*node] > own).count();
            let crowded = slots.taken[copy.node] >= fair;
            let fits = !self.world.uses_capacity || self.has_room(members[0], copy.node);
            // A failed copy goes to the best node like a new one. Copies of an anonymous clone are interchangeable, so
            // there a failed copy may stay.
            let keeps = copy.healthy || !info.spec.globally_unique;
            // For Pacemaker, each copy asks for itself. Where every node has a copy, that would only renumber them.
            let asks = self.pacemaker() && self.has_fewer_copies(clone);
            let content = if asks { better == 0 } else { better < slots.left(info.max) };
            let stays = keeps && fits && slots.room(info.max, copy.node) && !crowded && content;
            if stays {
                copies.push(self.settle(clone, copy.number, copy.node, &mut slots));
            } else {
                homeless.push(copy);
            }
        }
        let mut numbers: BTreeSet<u32> = copies.iter().filter_map(|copy| copy.number).collect();
        numbers.extend(homeless.iter().map(|copy| copy.number));
        let from: BTreeMap<u32, usize> = homeless.iter().map(|copy| (copy.number, copy.node)).collect();
        let mut waiting: Vec<u32> = homeless.iter().map(|copy| copy.number).collect();
        waiting.extend((0..=u32::MAX).filter(|number| !numbers.contains(number)).take(slots.left(info.max)));
        for number in waiting {
            let home = from.get(&number).copied();
            let mut own = self.scores_of_copy(self.world.unit_of[members[0]], &own, &scores, &slots);
            if let Some(home) = home {
                own[home] += stickiness;
                self.leave_to_others(clone, from.values().copied().filter(|node| *node != home), &mut own);
            }
            if info.connection.is_some() {
                // No connection can be made from a remote node, so the container prefers a cluster node.
                for (score, _) in own.iter_mut().zip(&self.world.nodes).filter(|(_, info)| info.reach.is_some()) {
                    *score += Score::new(-BESIDE_ITS_CONNECTION);
                }
            }
            let chosen = (slots.left(info.max) > 0).then(|| self.choose_for(clone, &own, home, &slots)).flatten();
            match chosen {
                Some(node) => copies.push(self.settle(clone, number, node, &mut slots)),
                None => {
                    if let Some(node) = from.get(&number) {
                        copies.push(nowhere(number, self.why_not_there(members[0], *node)));
                    }
                }
            }
        }
        self.connect_anyway(clone, &copies);
        let rank = |copy: &Copy| sorted.iter().position(|number| Some(*number) == copy.number).unwrap_or(sorted.len());
        copies.sort_by_key(|copy| (rank(copy), copy.number));
        let unit = self.world.unit_of[members[0]];
        self.filled[unit] = copies.iter().filter_map(|copy| copy.node).collect();
        copies.sort_by_key(|copy| copy.number);
        copies
    }

    /// Adds the promotion scores, so that they attract the copies if there are fewer of these than nodes.
    fn attract(&self, clone: usize, scores: &mut [Score]) {
        let info = &self.world.clones[clone];
        if info.bundle.is_none() && info.spec.promotable.is_some() {
            for (node, score) in scores.iter_mut().enumerate() {
                *score += self.promotion_attribute(clone, node, None).unwrap_or(Score::ZERO).max(Score::ZERO);
            }
        }
    }

    /// The node for one more copy. If capacity counts, the node must have room for it.
    fn choose_for(&self, clone: usize, own: &[Score], home: Option<usize>, slots: &Slots) -> Option<usize> {
        let Some(first) = self.world.clones[clone].members.first().filter(|_| self.world.uses_capacity) else {
            return slots.choose(self, own, home);
        };
        let free = |node: usize| if slots.free[node] > 0 { own[node] } else { Score::NEVER };
        let own: Vec<Score> = (0..own.len()).map(free).collect();
        let (parts, roomy) = self.room(self.world.unit_of[*first], &own);
        let own = add(&own, &parts);
        let chosen = slots.choose(self, &own, home).filter(|node| !parts[*node].is_never())?;
        roomy.filter(|roomy| own[*roomy] == own[chosen]).or(Some(chosen))
    }

    /// Reserves a node for the connection of a replica even if its container has no node. Nothing starts there, but the
    /// node counts as that much fuller, as in Pacemaker.
    fn connect_anyway(&mut self, clone: usize, copies: &[Copy]) {
        let Some(connection) = self.world.clones[clone].connection else { return };
        for number in 0..self.world.clones[clone].max as u32 {
            if copies.iter().any(|copy| copy.number == Some(number) && copy.node.is_some()) {
                continue;
            }
            if let Some(node) = self.connected_from(connection, number) {
                self.take(connection, node);
            }
        }
    }

    /// Gives a node one copy, with as many members as the node may run.
    fn settle(&mut self, clone: usize, number: u32, node: usize, slots: &mut Slots) -> Copy {
        slots.take(node);
        let members = self.world.clones[clone].members.clone();
        let may = |member: &&usize| {
            let res = &self.world.res[**member];
            let base = &self.bases[**member];
            let score = base.score[node].max(base.retry.as_ref().map_or(Score::NEVER, |retry| retry[node]));
            res.stopped.is_none() && self.world.admits(score)
        };
        // The node was chosen because the first member may run there.
        let mut running = 1 + members.iter().skip(1).take_while(may).count();
        let connection = self.world.clones[clone].connection.filter(|_| self.world.nodes[node].reach.is_some());
        let from = connection.and_then(|connection| self.connected_from(connection, number));
        let info = &self.world.clones[clone];
        for (place, member) in
            members.iter().take(running).enumerate().filter(|(_, member)| Some(**member) != info.inner)
        {
            if place > 0 && self.world.uses_capacity && !self.has_room(*member, node) {
                running = place;
                break;
            }
            let far = from.filter(|_| Some(*member) == info.connection);
            // For Pacemaker, an unmanaged member takes no place where it does not run.
            let res = &self.world.res[*member];
            if res.managed || !self.pacemaker() || res.claims.iter().any(|live| live.node == node) {
                self.take(*member, far.unwrap_or(node));
            }
        }
        let why = self.why_copy(members[0], number, node);
        Copy { number: Some(number), node: Some(node), running, promoted: false, why, pinned: false, from }
    }

    /// The cluster node that connects to a container on a remote node: the one that is connected already, else one with
    /// few instances.
    fn connected_from(&self, connection: usize, number: u32) -> Option<usize> {
        let world = self.world;
        let may = |node: &usize| world.nodes[*node].fit() && world.nodes[*node].reach.is_none();
        let now = world.claims_of(connection, Some(number)).iter().map(|live| live.node).find(|node| may(node));
        let scores = vec![Score::ZERO; world.nodes.len()];
        now.or_else(|| (0..scores.len()).filter(may).min_by(|a, b| self.compare(*a, *b, &scores, None)))
    }

    fn why_copy(&self, first: usize, number: u32, node: usize) -> Reason {
        let claims = &self.world.res[first].claims;
        match claims.iter().find(|live| live.key.instance.number == Some(number)) {
            None => Reason::Placed,
            Some(live) if live.node == node && live.claim.failure.is_some() => {
                Reason::Recover { node: self.world.nodes[node].id.clone() }
            }
            Some(live) if live.node == node => Reason::InPlace,
            Some(live) => self.why_not_there(first, live.node),
        }
    }

    /// Copies with a claim, or with an assignment but no claim yet. One entry per number.
    fn existing(&self, clone: usize) -> Vec<Existing> {
        let world = self.world;
        let info = &world.clones[clone];
        let mut existing: BTreeMap<u32, Existing> = BTreeMap::new();
        let elsewhere = |member: usize, live: &Live<'_>| {
            let claims = info.members.iter().flat_map(|m| world.claims_of(*m, live.key.instance.number));
            Some(member) == info.connection && claims.into_iter().any(|other| other.node != live.node)
        };
        for &member in &info.members {
            for live in world.res[member].claims.iter().filter(|live| !elsewhere(member, live)) {
                let number = live.key.instance.number.unwrap_or(0);
                if info.spec.globally_unique && number as usize >= info.max {
                    continue;
                }
                let left_alone = !world.res[member].managed || world.nodes[live.node].maintenance;
                let mut pinned = self.pinned_claim(member, live).or_else(|| {
                    let promoted = live.claim.role == hafen_model::Role::Promoted;
                    let why = Reason::Unmanaged;
                    let running = info.members.len();
                    left_alone.then_some(Copy {
                        number: None,
                        node: Some(live.node),
                        running,
                        promoted,
                        why,
                        pinned: true,
                        from: None,
                    })
                });
                if let Some(copy) = pinned.as_mut() {
                    copy.number = Some(number);
                    copy.running = self.running_pinned(clone, number, live.node);
                }
                let fit = world.nodes[live.node].fit();
                let healthy = fit && !live.settling();
                existing
                    .entry(number)
                    .and_modify(|e| {
                        if (pinned.is_some() && e.pinned.is_none()) || (!world.nodes[e.node].fit() && fit) {
                            e.node = live.node;
                        }
                        e.healthy &= healthy;
                        e.pinned = e.pinned.take().or(pinned.clone());
                    })
                    .or_insert(Existing { number, node: live.node, healthy, pinned });
            }
        }
        self.assigned_copies(clone, &mut existing);
        existing.into_values().collect()
    }

    /// How many members of a pinned copy run: those with a claim, and those that may still start.
    fn running_pinned(&self, clone: usize, number: u32, node: usize) -> usize {
        let members = &self.world.clones[clone].members;
        let runs = |member: &&usize| {
            let res = &self.world.res[**member];
            let claimed = res.claims.iter().any(|live| live.node == node && live.key.instance.number == Some(number));
            let may = res.managed && res.stopped.is_none() && self.world.admits(self.bases[**member].score[node]);
            claimed || may
        };
        members.iter().take_while(runs).count()
    }

    fn assigned_copies(&self, clone: usize, existing: &mut BTreeMap<u32, Existing>) {
        let world = self.world;
        let info = &world.clones[clone];
        let Some(&first) = info.members.first() else { return };
        let from = hafen_model::InstanceId { resource: world.res[first].id.clone(), number: None };
        for (id, assigned) in world.assignment.range(from..).take_while(|(id, _)| &id.resource == world.res[first].id) {
            let (Some(number), Some(&node)) = (id.number, world.node_ids.get(&assigned.to.node)) else { continue };
            // A copy that never ran there may as well start elsewhere.
            let ran = world.stopped_at(first, node).is_some();
            if ran && world.nodes[node].fit() && !(info.spec.globally_unique && number as usize >= info.max) {
                existing.entry(number).or_insert(Existing { number, node, healthy: false, pinned: None });
            }
        }
    }
}

fn nowhere(number: u32, why: Reason) -> Copy {
    Copy { number: Some(number), node: None, running: 0, promoted: false, why, pinned: false, from: None }
}

/// How many copies each node can still take.
struct Slots {
    free: Vec<usize>,
    taken: Vec<usize>,
    given: usize,
    eligible: usize,
}

impl Slots {
    fn new(placer: &Placer<'_, '_>, clone: usize, scores: &[Score], pinned: &[Copy]) -> Self {
        let world: &World<'_> = placer.world;
        let per_node = world.clones[clone].per_node;
        let eligible = |node: usize| world.nodes[node].fit() && world.admits(scores[node]);
        let mut slots = Self {
            free: (0..scores.len()).map(|node| if eligible(node) { per_node } else { 0 }).collect(),
            taken: vec![0; scores.len()],
            given: 0,
            eligible: (0..scores.len()).filter(|node| eligible(*node)).count(),
        };
        pinned.iter().filter_map(|copy| copy.node).for_each(|node| slots.take(node));
        slots
    }

    /// Excludes the nodes for which `may` is false.
    fn keep(&mut self, may: impl Fn(usize) -> bool) {
        for node in 0..self.free.len() {
            if self.free[node] > 0 && !may(node) {
                self.free[node] = 0;
                self.eligible -= 1;
            }
        }
    }

    fn nodes(&self) -> usize {
        self.eligible
    }

    /// How many more copies can be placed.
    fn left(&self, max: usize) -> usize {
        max.saturating_sub(self.given).min(self.free.iter().sum())
    }

    fn room(&self, max: usize, node: usize) -> bool {
        self.given < max && self.free[node] > 0
    }

    fn take(&mut self, node: usize) {
        self.free[node] = self.free[node].saturating_sub(1);
        self.taken[node] += 1;
        self.given += 1;
    }

    /// The node for one more copy.
    fn choose(&self, placer: &Placer<'_, '_>, scores: &[Score], home: Option<usize>) -> Option<usize> {
        let may = |node: &usize| self.free[*node] > 0 && (!placer.pacemaker() || !scores[*node].is_never());
        (0..scores.len()).filter(may).min_by(|a, b| placer.compare(*a, *b, scores, home))
    }
}
