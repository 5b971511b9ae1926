//! Live migration: one running instance has two claims, one on the node that it leaves (the source) and one on the node
//! where it arrives (the target).
//!
//! `Migrate` → the source's claim is `MigratingTo`, the target's claim is `MigratingFrom`, and the two count as one.
//! First the source's agent sends the instance (`migrate_to`), then the target's agent takes it in (`migrate_from`).
//! Then the target's claim is `Running`, and the source's claim is settled like any other: stop, a probe that sees it
//! stopped, release.
//!
//! Invariants:
//! - an instance never arrives on a node that has no claim on it;
//! - the target's claim cannot be given up while the source may still send. The source may send even after its agent
//!   has ended;
//! - after a migration was given up, every node that the instance may have reached must report again that the resource
//!   does not run there.
//!
//! If sending fails, or the target is lost in the meantime, the source is probed. An instance that still runs there
//! goes on (`wish`). If it does not run there, or has left, nobody knows where it is. Then all its claims are settled,
//! the source's first, because a stop there also ends the sending. After that the instance is started again.

mod failure;

use crate::apply::Ctx;
use crate::{Claim, ClaimKey, EventKind, Failure, Phase, Refusal, SECTIONS_LEVEL, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{Epoch, Incarnation, InstanceId, LogIndex, NodeId, ResourceId};

/// From this feature level on, instances migrate live. Below it they are stopped and started.
pub const MIGRATION_LEVEL: u32 = 2;

impl Phase {
    /// The instance is leaving this node, or has left it and waits until the target takes it in.
    pub fn leaves(self) -> bool {
        matches!(self, Self::MigratingTo | Self::Migrated)
    }

    /// The claim is one end of a live migration.
    pub fn migrates(self) -> bool {
        self.leaves() || self == Self::MigratingFrom
    }
}

impl State {
    /// The source's and the target's claim of a migration that is under way and has not failed.
    pub fn migration<'a>(&'a self, instance: &'a InstanceId) -> Option<(&'a ClaimKey, &'a ClaimKey)> {
        let mut claims = self.claims_of(&instance.resource).filter(|(key, _)| &key.instance == instance);
        let (from, to) = match (claims.next()?, claims.next()?, claims.next()) {
            (a, b, None) if a.1.phase.leaves() => (a, b),
            (a, b, None) => (b, a),
            (_, _, Some(_)) => return None,
        };
        let sound = |claim: &Claim| claim.failure.is_none();
        let both = from.1.phase.leaves() && to.1.phase == Phase::MigratingFrom && sound(from.1) && sound(to.1);
        both.then_some((from.0, to.0))
    }

    /// Whether the source has sent the instance, so that the target's agent can take it in.
    pub fn has_left(&self, instance: &InstanceId) -> bool {
        self.migration(instance).is_some_and(|(from, _)| self.claims[from].phase == Phase::Migrated)
    }

    /// How many copies the claims of a resource stand for. The two ends of a migration count as one copy.
    pub(crate) fn copies_claimed(&self, resource: &ResourceId) -> u32 {
        let of =
            |which: &dyn Fn(Phase) -> bool| self.claims_of(resource).filter(|(_, c)| which(c.phase)).count() as u32;
        of(&|_| true) - of(&Phase::leaves).min(of(&|phase| phase == Phase::MigratingFrom))
    }

    /// Starts a live migration of a running instance. The node that runs it proposes this. One command changes its
    /// claim and grants the claim of the target.
    pub(crate) fn apply_migrate(
        &mut self,
        ctx: &mut Ctx<'_>,
        key: &ClaimKey,
        (epoch, incarnation): (Epoch, &Incarnation),
        to: &NodeId,
        assignment: LogIndex,
    ) -> Result<(), Refusal> {
        let resource = &key.instance.resource;
        self.check_online(&key.node, incarnation)?;
        let leaving = self.check_owner(key, epoch, incarnation)?;
        if leaving.phase != Phase::Running || leaving.failure.is_some() {
            return Err(Refusal::WrongPhase { key: key.clone() });
        }
        let target = ClaimKey { instance: key.instance.clone(), node: to.clone() };
        let assigned = match self.assignment.get(&key.instance) {
            Some(assigned) if assigned.to.node == *to && *to != key.node && assigned.index == assignment => {
                &assigned.to
            }
            _ => return Err(Refusal::NotAssigned { key: target }),
        };
        let there = self.nodes.get(to).ok_or_else(|| Refusal::UnknownNode { node: to.clone() })?.incarnation.clone();
        self.check_online(to, &there)?;
        let Some((_, definition)) = self.current_definition(resource) else {
            return Err(Refusal::UnknownResource { resource: resource.clone() });
        };
        let pinned = self.definitions.get(&leaving.definition);
        let same = pinned.is_some_and(|pinned| pinned.resource.is_told_the_same(&definition.resource));
        if !definition.resource.migratable || definition.clone.is_some() || !same {
            return Err(Refusal::NotAllowed { why: format!("{} does not migrate as it is", key.instance) });
        }
        // A node whose lease runs out stops everything that it runs. It could not stop an instance that is still
        // arriving, because it does not see that instance yet.
        if let Some(node) = [&key.node, to].into_iter().find(|node| self.is_leased(node)) {
            let why = format!("{node} is fenced by its watchdog alone: what runs there is stopped and started");
            return Err(Refusal::NotAllowed { why });
        }
        if definition.resource.agent.is_guest() && [&key.node, to].iter().any(|node| self.is_hands_off(resource, node))
        {
            return Err(Refusal::NotAllowed { why: format!("{} is in maintenance", key.instance) });
        }
        self.check_place(&target, definition)?;
        if let Some(node) = self.unprobed(resource) {
            return Err(Refusal::NotProbed { resource: resource.clone(), node: node.clone() });
        }
        if self.claims_of(resource).count() > 1 {
            return Err(Refusal::OverLimit { resource: resource.clone() });
        }
        self.check_facts(&assigned.after)?;

        let after = assigned.after.iter().map(|fact| fact.instance.clone()).collect();
        let arriving = Claim {
            incarnation: there,
            phase: Phase::MigratingFrom,
            granted_at: ctx.index,
            changed_at: ctx.index,
            since_ms: ctx.at_ms,
            after,
            found: false,
            ..leaving.clone()
        };
        let epoch = self.next_epoch();
        self.claims.insert(target.clone(), Claim { epoch, ..arriving });
        if let Some(leaving) = self.claims.get_mut(key) {
            leaving.phase = Phase::MigratingTo;
            leaving.changed_at = ctx.index;
        }
        let text = format!("{target} granted, epoch {epoch}: {} moves there while it runs", key.instance);
        ctx.event(EventKind::Claimed, Some(to), Some(&key.instance), text);
        Ok(())
    }

    /// The instance has arrived and runs. What is left of it on the source is stopped.
    pub(crate) fn settle_source(&mut self, ctx: &Ctx<'_>, arrived: &ClaimKey) {
        let others = self.claims.iter_mut().filter(|(key, _)| key.instance == arrived.instance && *key != arrived);
        for (_, claim) in others.filter(|(_, claim)| claim.phase.leaves()) {
            claim.phase = Phase::Stopping;
            claim.changed_at = ctx.index;
        }
    }

    /// If a migration fails at one end, the claim at the other end fails too.
    pub(crate) fn fail_other_end(&mut self, ctx: &Ctx<'_>, failed: &ClaimKey, failure: &Failure) {
        if planted(Planted::OtherEndForgotten) {
            let other = |key: &ClaimKey| key.instance == failed.instance && key != failed;
            self.claims.retain(|key, claim| !(other(key) && claim.phase.migrates()));
        }
        let others = self.claims.iter_mut().filter(|(key, _)| key.instance == failed.instance && *key != failed);
        for (_, claim) in others.filter(|(_, claim)| claim.phase.migrates()) {
            claim.failure = Some(Failure { fence: false, ..failure.clone() });
            claim.changed_at = ctx.index;
        }
    }

    /// Refuses to give up the target's claim while the source may still send. The source may send until it has reported
    /// that everything is sent, or until a probe sees it stopped. The transfer can go on without the agent that started
    /// it.
    pub(crate) fn check_given_up(&self, key: &ClaimKey, phase: Phase) -> Result<(), Refusal> {
        // A claim that was found running belongs to a third node, to which somebody moved the instance by hand. It
        // sends nothing.
        let elsewhere =
            |claim: &Claim| self.feature_level >= SECTIONS_LEVEL && claim.found && claim.phase == Phase::Running;
        let sends = |(other, claim): (&ClaimKey, &Claim)| {
            other.instance == key.instance
                && other.node != key.node
                && claim.phase != Phase::Migrated
                && !elsewhere(claim)
        };
        match phase == Phase::MigratingFrom && self.claims_of(&key.instance.resource).any(sends) {
            true => Err(Refusal::WrongPhase { key: key.clone() }),
            false => Ok(()),
        }
    }

    /// Deletes the probe results that a migration may have made wrong, after it was given up. These are the results of
    /// its two ends. If the target's claim is already gone, nobody knows which node was the target, so the results of
    /// all nodes are deleted.
    pub(crate) fn give_up_migration(&mut self, key: &ClaimKey, phase: Phase) {
        let resource = &key.instance.resource;
        let others = self.claims_of(resource).filter(|(other, _)| other.instance == key.instance && *other != key);
        let mut ends: Vec<NodeId> = others.map(|(other, _)| other.node.clone()).collect();
        let known = phase == Phase::MigratingFrom || !ends.is_empty();
        ends.push(key.node.clone());
        self.probes.retain(|probe, _| probe.resource != *resource || (known && !ends.contains(&probe.node)));
    }
}
