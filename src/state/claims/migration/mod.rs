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
//! stays (`failure`). If it does not run there, or has left, nobody knows where it is. Then all its claims are settled,
//! the source's first, because a stop there also ends the sending. After that the instance is started again.

mod failure;

use crate::apply::ApplyContext;
use crate::{Claim, ClaimFailure, ClaimKey, EventKind, Phase, Refusal, SECTIONS_LEVEL, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{Epoch, Incarnation, InstanceId, LogIndex, NodeId, ResourceId};

/// From this feature level on, instances migrate live. Below it they are stopped and started.
pub const MIGRATION_LEVEL: u32 = 2;

impl Phase {
    /// The instance is leaving this node, or has left it and waits until the target takes it in.
    pub fn is_migration_source(self) -> bool {
        matches!(self, Self::MigratingTo | Self::Migrated)
    }

    /// The claim is one end of a live migration.
    pub fn is_migrating(self) -> bool {
        self.is_migration_source() || self == Self::MigratingFrom
    }
}

impl State {
    /// The source's and the target's claim of a migration that is under way and has not failed.
    pub fn active_migration<'a>(&'a self, instance: &'a InstanceId) -> Option<(&'a ClaimKey, &'a ClaimKey)> {
        let mut source = None;
        let mut target = None;
        for (key, claim) in self.claims_of(&instance.resource) {
            if key.instance != *instance {
                continue;
            }
            if claim.failure.is_some() {
                return None;
            }
            if claim.phase.is_migration_source() && source.is_none() {
                source = Some(key);
            } else if claim.phase == Phase::MigratingFrom && target.is_none() {
                target = Some(key);
            } else {
                return None;
            }
        }
        source.zip(target)
    }

    /// Whether the source has sent the instance, so that the target's agent can take it in.
    pub fn has_source_sent(&self, instance: &InstanceId) -> bool {
        self.active_migration(instance).is_some_and(|(source, _)| self.claims[source].phase == Phase::Migrated)
    }

    /// How many copies the claims of a resource stand for. The two ends of a migration count as one copy.
    pub(crate) fn claimed_instance_count(&self, resource: &ResourceId) -> u32 {
        let mut sources = 0;
        let mut targets = 0;
        let mut others = 0;
        for (_, claim) in self.claims_of(resource) {
            if claim.phase.is_migration_source() {
                sources += 1;
            } else if claim.phase == Phase::MigratingFrom {
                targets += 1;
            } else {
                others += 1;
            }
        }
        others + u32::max(sources, targets)
    }

    /// Starts a live migration of a running instance. The node that runs it proposes this. One command changes its
    /// claim and grants the claim of the target.
    pub(crate) fn apply_migrate(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        key: &ClaimKey,
        epoch: Epoch,
        incarnation: &Incarnation,
        target_node: &NodeId,
        assignment: LogIndex,
    ) -> Result<(), Refusal> {
        let resource = &key.instance.resource;
        self.check_online(&key.node, incarnation)?;
        let source_claim = self.check_owner(key, epoch, incarnation)?;
        if !source_claim.is_steady() {
            return Err(Refusal::WrongPhase { key: key.clone() });
        }
        let target = ClaimKey { instance: key.instance.clone(), node: target_node.clone() };
        let assigned = match self.assignment.get(&key.instance) {
            Some(assigned)
                if assigned.to.node == *target_node && *target_node != key.node && assigned.index == assignment =>
            {
                &assigned.to
            }
            _ => return Err(Refusal::NotAssigned { key: target }),
        };
        let target_incarnation = self.known_node(target_node)?.incarnation.clone();
        self.check_online(target_node, &target_incarnation)?;
        self.check_migratable(key, source_claim, &target)?;
        if let Some(node) = self.first_unprobed_node(resource) {
            return Err(Refusal::NotProbed { resource: resource.clone(), node: node.clone() });
        }
        if self.claims_of(resource).count() > 1 {
            return Err(Refusal::OverLimit { resource: resource.clone() });
        }
        self.check_preconditions(&assigned.after)?;

        let dependencies = assigned.after.iter().map(|condition| condition.instance.clone()).collect();
        let target_claim = Claim {
            incarnation: target_incarnation,
            phase: Phase::MigratingFrom,
            granted_at: ctx.index,
            changed_at: ctx.index,
            since_ms: ctx.at_ms,
            after: dependencies,
            found_by_probe: false,
            ..source_claim.clone()
        };
        let epoch = self.next_epoch();
        self.claims.insert(target.clone(), Claim { epoch, ..target_claim });
        if let Some(source_claim) = self.claims.get_mut(key) {
            source_claim.phase = Phase::MigratingTo;
            source_claim.changed_at = ctx.index;
        }
        let text = format!("{target} granted, epoch {epoch}: {} moves there while it runs", key.instance);
        ctx.emit_event(EventKind::Claimed, Some(target_node), Some(&key.instance), text);
        Ok(())
    }

    /// Refuses a live migration that the resource's definition or one of the two nodes does not allow.
    fn check_migratable(&self, source: &ClaimKey, source_claim: &Claim, target: &ClaimKey) -> Result<(), Refusal> {
        let resource = &source.instance.resource;
        let Some((_, definition)) = self.current_definition(resource) else {
            return Err(Refusal::UnknownResource { resource: resource.clone() });
        };
        let pinned = self.definitions.get(&source_claim.definition);
        let is_unchanged = pinned.is_some_and(|pinned| pinned.resource.has_same_agent_and_params(&definition.resource));
        if !definition.resource.migratable || definition.clone.is_some() || !is_unchanged {
            return Err(Refusal::not_allowed(format!("{} does not migrate as it is", source.instance)));
        }
        let nodes = [&source.node, &target.node];
        // A node whose lease runs out stops everything that it runs. It could not stop an instance that is still
        // arriving, because it does not see that instance yet.
        if let Some(node) = nodes.iter().find(|node| self.is_leased(node)) {
            let reason = format!("{node} is fenced by its watchdog alone: what runs there is stopped and started");
            return Err(Refusal::NotAllowed { reason });
        }
        if definition.resource.agent.is_guest() && nodes.iter().any(|node| self.is_unmanaged_on(resource, node)) {
            return Err(Refusal::not_allowed(format!("{} is in maintenance", source.instance)));
        }
        self.check_runnable(target, definition)
    }

    /// The claims that other nodes have on the instance of this key.
    fn other_claims_mut(&mut self, key: &ClaimKey) -> impl Iterator<Item = &mut Claim> {
        self.claims
            .iter_mut()
            .filter(move |(other, _)| other.instance == key.instance && other.node != key.node)
            .map(|(_, claim)| claim)
    }

    /// The instance has arrived and runs. What is left of it on the source is stopped.
    pub(crate) fn stop_migration_source(&mut self, ctx: &ApplyContext<'_>, target_key: &ClaimKey) {
        for claim in self.other_claims_mut(target_key) {
            if claim.phase.is_migration_source() {
                claim.phase = Phase::Stopping;
                claim.changed_at = ctx.index;
            }
        }
    }

    /// If a migration fails at one end, the claim at the other end fails too.
    pub(crate) fn fail_other_end(&mut self, ctx: &ApplyContext<'_>, failed_key: &ClaimKey, failure: &ClaimFailure) {
        if planted(Planted::OtherEndForgotten) {
            self.claims.retain(|key, claim| {
                key.instance != failed_key.instance || key == failed_key || !claim.phase.is_migrating()
            });
        }
        for claim in self.other_claims_mut(failed_key) {
            if claim.phase.is_migrating() {
                claim.failure = Some(ClaimFailure { fence: false, ..failure.clone() });
                claim.changed_at = ctx.index;
            }
        }
    }

    /// Refuses to give up the target's claim while the source may still send. The source may send until it has reported
    /// that everything is sent, or until a probe sees it stopped. The transfer can go on without the agent that started
    /// it.
    pub(crate) fn check_source_done_sending(&self, key: &ClaimKey, phase: Phase) -> Result<(), Refusal> {
        if phase != Phase::MigratingFrom {
            return Ok(());
        }
        for (other, claim) in self.claims_of(&key.instance.resource) {
            if other.instance != key.instance || other.node == key.node {
                continue;
            }
            // A claim that was found running belongs to a third node, to which somebody moved the instance by hand. It
            // sends nothing.
            let is_on_third_node =
                self.feature_level >= SECTIONS_LEVEL && claim.found_by_probe && claim.phase == Phase::Running;
            if claim.phase != Phase::Migrated && !is_on_third_node {
                return Err(Refusal::WrongPhase { key: key.clone() });
            }
        }
        Ok(())
    }

    /// Deletes the probe results that a migration may have made wrong, after it was given up. These are the results of
    /// its two ends. If the target's claim is already gone, nobody knows which node was the target, so the results of
    /// all nodes are deleted.
    pub(crate) fn invalidate_migration_probes(&mut self, key: &ClaimKey, phase: Phase) {
        let resource = &key.instance.resource;
        let other_claims =
            self.claims_of(resource).filter(|(other, _)| other.instance == key.instance && *other != key);
        let mut end_nodes: Vec<NodeId> = other_claims.map(|(other, _)| other.node.clone()).collect();
        let are_both_ends_known = phase == Phase::MigratingFrom || !end_nodes.is_empty();
        end_nodes.push(key.node.clone());
        self.probes.retain(|probe, _| {
            probe.resource != *resource || (are_both_ends_known && !end_nodes.contains(&probe.node))
        });
    }
}
