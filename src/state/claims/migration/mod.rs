//! Live migration: one running instance has two claims, one on the node that it leaves (the source) and one on the node
//! where it arrives (the destination).
//!
//! The `Migrate` command makes the source's claim `MigratingTo` and grants the destination a claim in `MigratingFrom`.
//! The two claims count as one instance. First the source's agent sends the instance (`migrate_to`), then the
//! destination's agent receives it (`migrate_from`). Then the destination's claim is `Running`. The source stops what
//! is left, confirms that with a probe, and releases its claim.
//!
//! Invariants:
//! - an instance never arrives on a node that has no claim on it;
//! - the destination's claim cannot be given up while the source may still send. The source may send even after its
//!   agent has ended;
//! - after a migration was given up, every node that the instance may have reached must report again that the resource
//!   does not run there.
//!
//! If sending fails, or the destination is lost in the meantime, the source is probed. An instance that still runs
//! there stays there (see `failure`). Otherwise nobody knows where it is, so every node with a claim stops it and
//! releases the claim. The source does so first, because its stop also ends the transfer. After that the instance is
//! started again.

mod failure;

use crate::apply::ApplyContext;
use crate::{Claim, ClaimFailure, ClaimKey, EventKind, Feature, Phase, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{Epoch, Incarnation, InstanceId, LogIndex, NodeId, ResourceId};

impl Phase {
    /// Whether this is a phase of the source node of a migration: the instance is being sent, or has been sent.
    pub fn is_migration_source(self) -> bool {
        matches!(self, Self::MigratingTo | Self::Migrated)
    }

    /// Whether this is a phase of a live migration, on the source node or on the destination node.
    pub fn is_migrating(self) -> bool {
        self.is_migration_source() || self == Self::MigratingFrom
    }
}

impl State {
    /// The source's and the destination's claim of a migration that is under way and has not failed.
    pub fn active_migration<'a>(&'a self, instance: &'a InstanceId) -> Option<(&'a ClaimKey, &'a ClaimKey)> {
        let mut source = None;
        let mut destination = None;
        for (key, claim) in self.claims_of(&instance.resource) {
            if key.instance != *instance {
                continue;
            }
            if claim.failure.is_some() {
                return None;
            }
            if claim.phase.is_migration_source() && source.is_none() {
                source = Some(key);
            } else if claim.phase == Phase::MigratingFrom && destination.is_none() {
                destination = Some(key);
            } else {
                return None;
            }
        }
        source.zip(destination)
    }

    /// Whether `migrate_to` has succeeded on the source node, so that the destination node can run `migrate_from`.
    pub fn has_migrate_to_succeeded(&self, instance: &InstanceId) -> bool {
        self.active_migration(instance).is_some_and(|(source, _)| self.claims[source].phase == Phase::Migrated)
    }

    /// How many instances of a resource are claimed. The two claims of a migration count as one instance.
    pub(crate) fn claimed_instance_count(&self, resource: &ResourceId) -> u32 {
        let mut source_count = 0;
        let mut destination_count = 0;
        let mut other_count = 0;
        for (_, claim) in self.claims_of(resource) {
            if claim.phase.is_migration_source() {
                source_count += 1;
            } else if claim.phase == Phase::MigratingFrom {
                destination_count += 1;
            } else {
                other_count += 1;
            }
        }
        other_count + u32::max(source_count, destination_count)
    }

    /// Starts a live migration of a running instance, as proposed by the node that runs it. This one command changes
    /// the source node's claim and grants a claim to the destination node.
    pub(crate) fn apply_migrate(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        key: &ClaimKey,
        epoch: Epoch,
        incarnation: &Incarnation,
        destination_node: &NodeId,
        assignment_index: LogIndex,
    ) -> Result<(), Refusal> {
        let resource = &key.instance.resource;
        self.check_online(&key.node, incarnation)?;
        let source_claim = self.check_claim_holder(key, epoch, incarnation)?;
        if !source_claim.is_running_and_idle() {
            return Err(Refusal::WrongPhase { key: key.clone() });
        }
        let destination_key = ClaimKey { instance: key.instance.clone(), node: destination_node.clone() };
        let current_assignment = match self.assignment.get(&key.instance) {
            Some(current_assignment)
                if current_assignment.to.node == *destination_node
                    && *destination_node != key.node
                    && current_assignment.index == assignment_index =>
            {
                &current_assignment.to
            }
            _ => return Err(Refusal::NotAssigned { key: destination_key }),
        };
        let destination_incarnation = self.known_node(destination_node)?.incarnation.clone();
        self.check_online(destination_node, &destination_incarnation)?;
        self.check_migratable(key, source_claim, &destination_key)?;
        if let Some(node) = self.first_unprobed_node_for(&destination_key) {
            return Err(Refusal::NotProbed { resource: resource.clone(), node: node.clone() });
        }
        if self.claims_of(resource).count() > 1 {
            return Err(Refusal::OverLimit { resource: resource.clone() });
        }
        self.check_preconditions(&current_assignment.after)?;

        self.grant_migration(ctx, key, &destination_key);
        let text = format!("{} may now move live from {} to {destination_node}", key.instance, key.node);
        ctx.emit_claim_event(EventKind::Claimed, &destination_key, text);
        ctx.attach_details_to_last_event(format!("claim granted, epoch {}", self.last_epoch));
        Ok(())
    }

    /// Gives the destination its claim and makes the source send, without any check.
    pub(crate) fn grant_migration(&mut self, ctx: &ApplyContext<'_>, source: &ClaimKey, destination: &ClaimKey) {
        let Some(assignment) = self.assignment.get(&source.instance) else { return };
        let Some(destination_node) = self.nodes.get(&destination.node) else { return };
        let Some(source_claim) = self.claims.get_mut(source) else { return };
        let destination_claim = Claim {
            incarnation: destination_node.incarnation.clone(),
            phase: Phase::MigratingFrom,
            granted_at: ctx.index,
            changed_at: ctx.index,
            since_ms: ctx.at_ms,
            after: assignment.to.after.iter().map(|condition| condition.instance.clone()).collect(),
            found_by_probe: false,
            ..source_claim.clone()
        };
        source_claim.phase = Phase::MigratingTo;
        source_claim.changed_at = ctx.index;
        let epoch = self.next_epoch();
        self.claims.insert(destination.clone(), Claim { epoch, ..destination_claim });
    }

    /// Refuses a live migration that the resource's definition or one of the two nodes does not allow.
    fn check_migratable(&self, source: &ClaimKey, source_claim: &Claim, destination: &ClaimKey) -> Result<(), Refusal> {
        let resource = &source.instance.resource;
        let Some((_, definition)) = self.current_definition(resource) else {
            return Err(Refusal::UnknownResource { resource: resource.clone() });
        };
        let claimed_definition = self.definitions.get(&source_claim.definition);
        let is_unchanged = claimed_definition.is_some_and(|claimed_definition| {
            claimed_definition.resource.has_same_agent_and_params(&definition.resource)
        });
        if !definition.resource.migratable || definition.clone.is_some() || !is_unchanged {
            return Err(Refusal::not_allowed(format!(
                "{} cannot move live: it is not migratable, or its parameters have changed",
                source.instance
            )));
        }
        let nodes = [&source.node, &destination.node];
        if let Some(node) = nodes.iter().find(|node| self.watchdog_forbids_migration(node)) {
            let reason = format!("live migration is not possible because {node} has only watchdog fencing");
            return Err(Refusal::NotAllowed { reason });
        }
        if definition.resource.agent.is_guest() && nodes.iter().any(|node| self.is_unmanaged_on(resource, node)) {
            return Err(Refusal::not_allowed(format!("{} is in maintenance", source.instance)));
        }
        self.check_runnable(destination, definition)
    }

    /// The claims on `key.instance` that nodes other than `key.node` hold.
    fn claims_on_other_nodes_mut(&mut self, key: &ClaimKey) -> impl Iterator<Item = &mut Claim> {
        self.claims
            .range_mut(ClaimKey { instance: key.instance.clone(), node: NodeId::default() }..)
            .take_while(move |(other_key, _)| other_key.instance == key.instance)
            .filter(move |(other_key, _)| other_key.node != key.node)
            .map(|(_, claim)| claim)
    }

    /// The node from which an instance is migrating to `destination_key.node`. None if its claim has ended.
    pub(crate) fn migration_source_node(&self, destination_key: &ClaimKey) -> Option<NodeId> {
        self.claims_of(&destination_key.instance.resource)
            .find(|(key, claim)| key.instance == destination_key.instance && claim.phase.is_migration_source())
            .map(|(key, _)| key.node.clone())
    }

    /// Whether the instance of this claim has moved live and runs on another node. Only a migration grants a second
    /// claim on an instance.
    pub(crate) fn has_migrated_away(&self, key: &ClaimKey, claim: &Claim) -> bool {
        self.claims_of(&key.instance.resource).any(|(other_key, other_claim)| {
            other_key.instance == key.instance
                && other_claim.granted_at > claim.granted_at
                && !other_claim.found_by_probe
                && other_claim.is_running()
        })
    }

    /// Makes the source node stop the remains of an instance that has arrived and runs on the destination node.
    pub(crate) fn stop_migration_source(&mut self, ctx: &ApplyContext<'_>, destination_key: &ClaimKey) {
        for claim in self.claims_on_other_nodes_mut(destination_key) {
            if claim.phase.is_migration_source() {
                claim.phase = Phase::Stopping;
                claim.changed_at = ctx.index;
            }
        }
    }

    /// Copies the failure of a migration from one of its two claims (source or destination) to the other.
    pub(crate) fn fail_other_migration_claim(
        &mut self,
        ctx: &ApplyContext<'_>,
        failed_key: &ClaimKey,
        failure: &ClaimFailure,
    ) {
        if planted(Planted::MigrationPeerClaimForgotten) {
            self.claims.retain(|key, claim| {
                key.instance != failed_key.instance || key == failed_key || !claim.phase.is_migrating()
            });
        }
        for claim in self.claims_on_other_nodes_mut(failed_key) {
            if claim.phase.is_migrating() {
                claim.failure = Some(ClaimFailure { fence: false, ..failure.clone() });
                claim.changed_at = ctx.index;
            }
        }
    }

    /// Refuses to end the destination node's claim while the source node may still be sending the instance. The
    /// transfer can outlive the agent that started it. It is over only when the source reports success, or a probe
    /// finds the instance stopped there.
    pub(crate) fn check_migration_transfer_ended(&self, key: &ClaimKey, phase: Phase) -> Result<(), Refusal> {
        if phase != Phase::MigratingFrom {
            return Ok(());
        }
        for (other_key, claim) in self.claims_of(&key.instance.resource) {
            if other_key.instance != key.instance || other_key.node == key.node {
                continue;
            }
            // A claim that a probe created belongs to a third node, to which somebody moved the instance by hand. That
            // node sends nothing.
            let is_on_third_node =
                self.has(Feature::MigrationRecovery) && claim.found_by_probe && claim.phase == Phase::Running;
            if claim.phase != Phase::Migrated && !is_on_third_node {
                return Err(Refusal::WrongPhase { key: key.clone() });
            }
        }
        Ok(())
    }

    /// Deletes the probe results of the source and destination node of an aborted migration, because the results may be
    /// wrong now. If the destination's claim is already gone, nobody knows which node was the destination. Then the
    /// results of all nodes are deleted.
    pub(crate) fn invalidate_migration_probes(&mut self, key: &ClaimKey, phase: Phase) {
        let resource = &key.instance.resource;
        let other_claims =
            self.claims_of(resource).filter(|(other_key, _)| other_key.instance == key.instance && *other_key != key);
        let mut involved_nodes: Vec<NodeId> = other_claims.map(|(other_key, _)| other_key.node.clone()).collect();
        let are_both_ends_known = phase == Phase::MigratingFrom || !involved_nodes.is_empty();
        involved_nodes.push(key.node.clone());
        let is_wrong = |name: &ResourceId, node: &NodeId| {
            name == resource && (!are_both_ends_known || involved_nodes.contains(node))
        };
        self.probes.retain(|probe, _| !is_wrong(&probe.resource, &probe.node));
        self.forget_earlier_probes(|name, _, node| is_wrong(name, node));
    }
}
