//! Decides which instances stay where they are, whatever the scores say.
//!
//! These are instances that may not be touched, instances whose claim nothing can end, and instances that wait for the
//! next try of a failed live migration. This module also finds the home node of a resource that has moved, was moved by
//! hand, or failed to move.
//!
//! Input: the claims of a plain resource, or one claim of a clone. Output: the copy that is kept, and why; None: the
//! scores decide.

use super::instances::{Live, Res, World};
use super::nodes::{Ability, Unfit};
use super::placer::{Copy, Placer};
use super::score::{What, has_alternative_to, parts, sticky_node};
use hafen_model::{ActionKind, ExecStatus, FenceWhen, MultipleActive, Reason, Role, Score};
use hafen_state::{OverrideKind, Phase, SECTIONS_LEVEL};

impl Res<'_> {
    /// Whether the resource can migrate live, and the log knows how to handle a failed migration (`state::migration`).
    pub fn moves_live(&self, world: &World<'_>) -> bool {
        let known = world.state.feature_level >= SECTIONS_LEVEL && !world.outline;
        known && self.spec.migratable && self.clone.is_none()
    }
}

impl World<'_> {
    /// Whether to ignore a ban that comes only from a failed live migration. It is ignored if the resource runs on no
    /// other node, because a failed migration is no reason to leave a resource stopped.
    pub fn is_forgiven(&self, place: usize, node: usize, what: &What<'_>) -> bool {
        let res = &self.res[place];
        let of_move = || res.history.iter().any(|(at, record)| *at == node && record.is_of_move());
        matches!(what, What::StartFailed { .. } | What::Threshold(_))
            && res.moves_live(self)
            && !res.claims.iter().any(|live| live.node != node && self.runs_still(live))
            && of_move()
    }

    /// Whether the instance runs on a clean node, or a check after a failed migration is about to tell.
    fn runs_still(&self, live: &Live<'_>) -> bool {
        let looked = || self.state.is_to_be_looked_at(live.key);
        !self.nodes[live.node].unclean() && (live.claim.is_running() || looked())
    }

    /// The home node of a plain resource, if it is not the one that its claims or its assignment suggest.
    ///
    /// Of several claims, the one that runs counts while the others end. A node where the resource failed to start or
    /// to arrive never was its home: then home is the node where it was stopped for that move.
    fn true_home(&self, place: usize) -> Option<usize> {
        let res = &self.res[place];
        if self.state.feature_level < SECTIONS_LEVEL || self.outline || res.clone.is_some() || !res.managed {
            return None;
        }
        let arrival = |action| matches!(action, ActionKind::Start | ActionKind::MigrateFrom);
        match res.claims.as_slice() {
            [only] if only.claim.failure.as_ref().is_some_and(|failure| arrival(failure.action)) => {
                // A node where its last start failed too is not its home.
                let ran = |node: usize| {
                    let mut records = res.history.iter().filter(|(at, _)| *at == node);
                    records.any(|(_, record)| record.fail_count == 0 && record.last_status == ExecStatus::Exited(0))
                };
                let others = (0..self.nodes.len()).filter(|node| *node != only.node && ran(*node));
                others.filter_map(|node| Some((self.stopped_at(place, node)?, node))).max().map(|(_, node)| node)
            }
            several @ [_, _, ..] if res.moves_live(self) => {
                if let Some(source) = several.iter().find(|live| self.state.is_to_be_looked_at(live.key)) {
                    return Some(source.node);
                }
                let mut sound = several.iter().filter(|live| !live.settling());
                sound.next().filter(|live| live.claim.is_running() && sound.next().is_none()).map(|live| live.node)
            }
            [] | [_] | [_, _, ..] => None,
        }
    }
}

impl Placer<'_, '_> {
    /// Keeps a plain resource where it is if it may not be touched.
    pub fn pinned(&self, place: usize) -> Option<Copy> {
        let res = &self.world.res[place];
        let keep = |node, why| Copy { number: None, node, running: 1, promoted: false, why, pinned: true, from: None };
        let lasting = res.claims.iter().filter(|live| !self.is_left(place, live));
        if let Some(copy) = lasting.clone().find_map(|live| self.pinned_claim(place, live)) {
            return Some(copy);
        }
        let home = lasting.map(|live| live.node).next();
        let assigned = || {
            let assigned = self.world.assignment.get(&self.world.plain_instance(place))?;
            self.world.node_ids.get(&assigned.to.node).copied()
        };
        let in_maintenance =
            home.is_some_and(|node| self.world.nodes[node].maintenance) || self.world.maintained(place);
        if !res.managed || in_maintenance {
            return Some(keep(home.or_else(assigned), Reason::Unmanaged));
        }
        if let Some(node) = self.world.drift(place) {
            // A resource that is to be stopped has no assignment and gets none.
            return Some(keep(assigned(), Reason::Drift { node: self.world.nodes[node].id.clone() }));
        }
        let block = self.world.several(place) && res.spec.multiple_active == MultipleActive::Block;
        block.then(|| keep(assigned().or(home), Reason::MultipleActive))
    }

    /// Whether the resource has left this claim's node, or is leaving it, by live migration. Its home is then the node
    /// where it arrives.
    fn is_left(&self, place: usize, live: &Live<'_>) -> bool {
        let arrives = |other: &Live<'_>| {
            let sound = other.claim.failure.is_none() && !self.world.nodes[other.node].unclean();
            let there = matches!(other.claim.phase, Phase::Running | Phase::MigratingFrom);
            other.key != live.key && sound && there
        };
        let leaves = live.claim.phase == Phase::Stopping || live.claim.phase.leaves();
        let res = &self.world.res[place];
        res.clone.is_none() && leaves && res.claims.iter().any(arrives)
    }

    /// A resource's own scores, with its stickiness on its home node, and that node.
    pub fn at_home(&mut self, unit: usize, place: usize, own: Vec<Score>) -> (Vec<Score>, Option<usize>) {
        let world = self.world;
        let sticky = sticky_node(world, place);
        let Some(home) = world.true_home(place).filter(|home| sticky != Some(*home)) else {
            return (own, sticky.or_else(|| world.home(place)));
        };
        let stickiness = Score::new(i64::from(world.res[place].spec.stickiness));
        let mut parts = vec![Score::ZERO; own.len()];
        parts[home] = stickiness;
        if let Some(sticky) = sticky {
            parts[sticky] = -stickiness;
        }
        self.note(unit, &parts, &What::Stickiness);
        (super::placer::add(&own, &parts), Some(home))
    }

    /// The scores without the bans that `is_forgiven` ignores; None: there is no such ban.
    pub fn forgiving(&self, place: usize) -> Option<Vec<Score>> {
        if !self.world.res[place].history.iter().any(|(_, record)| record.is_of_move()) {
            return None;
        }
        let mut scores = vec![Score::ZERO; self.world.nodes.len()];
        let mut any = false;
        parts(self.world, place, &mut |node, part, what| match self.world.is_forgiven(place, node, &what) {
            true => any = true,
            false => scores[node] += part,
        });
        any.then_some(scores)
    }

    /// Keeps a resource running where it is until the next try of a failed live migration, although it should leave.
    /// Called if no other node can take it now. Does not apply if its node goes down.
    pub fn stays_for_now(&self, place: usize) -> Option<Copy> {
        let res = &self.world.res[place];
        let live = res.claims.iter().find(|live| self.world.runs_still(live))?;
        let info = &self.world.nodes[live.node];
        let goes_down = matches!(&info.unfit, Some(Unfit::Drained(o)) if o.kind != OverrideKind::Drain);
        let failed =
            res.history.iter().find(|(_, record)| record.is_of_move() && record.retry_ms > self.world.state.now_ms);
        let (_, failed) = failed.filter(|(node, _)| *node != live.node)?;
        let stays = !goes_down && res.moves_live(self.world);
        let why = Reason::FailedBlocked { what: failed.last_failure.clone() };
        let copy =
            Copy { number: None, node: Some(live.node), running: 1, promoted: false, why, pinned: true, from: None };
        stays.then_some(copy)
    }

    /// Keeps a copy in place if nothing can end its claim now.
    pub fn pinned_claim(&self, place: usize, live: &Live<'_>) -> Option<Copy> {
        let info = &self.world.nodes[live.node];
        if info.unclean() && self.fenced_anyway(live.node) {
            return None;
        }
        let resets = self.world.is_mended_around(place, live);
        let why = match (&live.claim.failure, &info.ability) {
            (Some(failure), _) if failure.blocked || (failure.fence && !info.unclean() && !resets) => {
                self.world.why_blocked(failure, live.node)
            }
            (_, Ability::Impossible(why)) if info.unclean() => {
                Reason::NotProvenOff { node: info.id.clone(), why: why.clone() }
            }
            // No other node can take over, so the instance comes back with its node.
            (_, _) if info.unclean() && !has_alternative_to(self.world, place, live.node) => {
                Reason::NodeLost { node: info.id.clone() }
            }
            (_, _) => return None,
        };
        let promoted = live.claim.role == Role::Promoted;
        Some(Copy {
            number: live.key.instance.number,
            node: Some(live.node),
            running: 1,
            promoted,
            why,
            pinned: true,
            from: None,
        })
    }

    fn fenced_anyway(&self, node: usize) -> bool {
        let always = self.world.spec.cluster.fencing.when == FenceWhen::Always;
        always && self.world.nodes[node].ability == Ability::Attempt
    }
}
