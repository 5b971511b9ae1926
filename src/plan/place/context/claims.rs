//! What the claims and the assignment say about a resource: where it runs, with which definition, and how often.

use crate::index::{NodeIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext};
use hafen_model::{DriftPolicy, InstanceDefinition, LogIndex};
use hafen_state::{Claim, Feature, Phase, ProbeKey};

impl<'a> PlanContext<'a> {
    /// The claims of one replica.
    pub fn claims_of(&self, resource: ResourceIdx, number: Option<u32>) -> &[LiveClaim<'a>] {
        let claims = &self.resources[resource].claims;
        let first_index = claims.partition_point(|live_claim| live_claim.key.instance.number < number);
        let claim_count = claims[first_index..].partition_point(|live_claim| live_claim.key.instance.number == number);
        &claims[first_index..first_index + claim_count]
    }

    /// The assigned node of a resource that is not cloned.
    pub fn assigned_node(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        let assignment = self.assignment.get(&self.instance_id(resource, None))?;
        self.node_indexes.get(&assignment.to.node).copied()
    }

    /// The node on which an uncloned resource runs now: that of its oldest claim. Claims on unclean nodes are
    /// considered last. In a preview of Pacemaker's plan, the destination of a migration comes after its source,
    /// because claims that were imported from Pacemaker do not show which is older.
    pub fn current_node(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        let oldest_claim = self.resources[resource].claims.iter().min_by_key(|live_claim| {
            let is_arriving =
                self.quirks.has(Quirk::MigrationPlannedAsStopStart) && live_claim.claim.phase == Phase::MigratingFrom;
            (self.nodes[live_claim.node].is_unclean(), is_arriving, live_claim.claim.epoch)
        })?;
        Some(oldest_claim.node)
    }

    /// The log index at which `node` released its claim on a stopped resource. None: the resource has not stopped there
    /// since the node booted.
    pub fn log_index_of_stop(&self, resource: ResourceIdx, node: NodeIdx) -> Option<LogIndex> {
        let key = ProbeKey { resource: self.resources[resource].id.clone(), node: self.nodes[node].id.clone() };
        self.state.probes.get(&key).filter(|probe| probe.is_from_claim_release()).map(|probe| probe.recorded_at)
    }

    /// The node on which an uncloned resource was stopped so that it can start on its assigned node. None if the
    /// resource has a claim, or if it is leaving that node because its start has failed there.
    pub fn source_of_unfinished_move(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        let resource_info = &self.resources[resource];
        if !resource_info.claims.is_empty() {
            return None;
        }
        let assignment = self.assignment.get(&self.instance_id(resource, None))?;
        let mut last_stop = None;
        for node in self.nodes.indexes() {
            if let Some(stopped_at) = self.log_index_of_stop(resource, node)
                && stopped_at >= assignment.index
            {
                last_stop = last_stop.max(Some((stopped_at, node)));
            }
        }
        let (_, source) = last_stop?;
        let has_start_failed =
            resource_info.history.iter().any(|(node, record)| *node == source && record.start_failed);
        if has_start_failed { None } else { Some(source) }
    }

    /// Whether a resource still sticks to a node that it is leaving, because it has not started on its new one yet.
    pub fn sticks_to_source_of_move(&self, resource: ResourceIdx) -> bool {
        if let Some(source) = self.source_of_unfinished_move(resource) {
            return self.assigned_node(resource) != Some(source);
        }
        self.resources[resource].claims.iter().any(|live_claim| {
            let assignment = self.assignment.get(&live_claim.key.instance);
            assignment.is_some_and(|assignment| assignment.to.node != live_claim.key.node)
        })
    }

    /// Whether a claim was started with the parameters of the current definition.
    pub fn has_current_definition(&self, resource: ResourceIdx, claim: &Claim) -> bool {
        let Some(claimed_definition) = self.state.definitions.get(&claim.definition) else { return true };
        claimed_definition.resource.has_same_agent_and_params(self.resources[resource].spec)
            && self.is_promotable_setting_unchanged(resource, claimed_definition)
    }

    /// Whether a claim can run beside instances of the current definition.
    pub fn has_current_clone_mode(&self, resource: ResourceIdx, claim: &Claim) -> bool {
        let claimed_definition = self.state.definitions.get(&claim.definition);
        claimed_definition.is_none_or(|definition| self.is_promotable_setting_unchanged(resource, definition))
    }

    /// Whether a running instance can take over the changed definition by a reload, without a restart.
    pub fn can_reload(&self, resource: ResourceIdx, claim: &Claim) -> bool {
        let Some(claimed_definition) = self.state.definitions.get(&claim.definition) else { return false };
        self.state.has(Feature::Reloads)
            && self.is_promotable_setting_unchanged(resource, claimed_definition)
            && self.spec.reload(&claimed_definition.resource, self.resources[resource].spec).is_some()
    }

    /// Whether the definition that an instance was started with and the current definition agree on `promotable`. A
    /// running replica cannot change between promotable and not promotable.
    fn is_promotable_setting_unchanged(&self, resource: ResourceIdx, claimed_definition: &InstanceDefinition) -> bool {
        let was_promotable = claimed_definition.clone.as_ref().map(|clone| clone.promoted_max.is_some());
        self.quirks.has(Quirk::IgnoresDefinitionUsedAtStart)
            || was_promotable.is_none_or(|was_promotable| was_promotable == self.is_promotable(resource))
    }

    /// The node that a resource is migrating to, if a live migration has begun and not ended.
    pub fn migration_destination(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        let resource_info = &self.resources[resource];
        if resource_info.clone.is_some() || resource_info.claims.len() != 2 {
            return None;
        }
        // A failed migration is over, so failed claims do not count. Pacemaker would continue the migration.
        let claims = resource_info.claims.iter().filter(|live_claim| {
            live_claim.claim.failure.is_none() || self.quirks.has(Quirk::MigrationPlannedAsStopStart)
        });
        let has_source = claims.clone().any(|live_claim| live_claim.claim.phase.is_migration_source());
        let destination = claims.clone().find(|live_claim| live_claim.claim.phase == Phase::MigratingFrom)?;
        has_source.then_some(destination.node)
    }

    /// Whether an instance can migrate live from `source` to `destination`: it is migratable and healthy, and both
    /// nodes are online. Constraints are not checked.
    pub fn is_migratable(&self, resource: ResourceIdx, claim: &Claim, source: NodeIdx, destination: NodeIdx) -> bool {
        let resource_info = &self.resources[resource];
        resource_info.spec.migratable
            && resource_info.is_managed
            && resource_info.clone.is_none()
            && claim.phase == Phase::Running
            && claim.failure.is_none()
            && self.has_current_definition(resource, claim)
            && source != destination
            && self.nodes[source].is_online_and_clean()
            && self.nodes[destination].is_online_and_clean()
    }

    /// Whether a resource that must run once is active more than once. Failed claims do not count, because they are
    /// about to end; Pacemaker counts them.
    pub fn is_multiply_active(&self, resource: ResourceIdx) -> bool {
        let resource_info = &self.resources[resource];
        if resource_info.clone.is_some() {
            return false;
        }
        let counts_failed = self.quirks.has(Quirk::MultipleActiveAffectsAllInstances);
        let claims = resource_info.claims.iter().map(|live_claim| live_claim.claim);
        let active_claims =
            claims.filter(|claim| claim.phase != Phase::Stopping && (counts_failed || claim.failure.is_none()));
        active_claims.count() > 1 && self.migration_destination(resource).is_none()
    }

    /// The node on which a probe found the resource running although it is not assigned there (drift). None if the
    /// drift policy is `Correct`. Also None if the resource may run and runs only there, because the leader then
    /// assigns it to that node.
    pub fn node_found_running_unassigned(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        let resource_info = &self.resources[resource];
        if self.spec.cluster.drift_policy == DriftPolicy::Correct
            || resource_info.clone.is_some()
            || self.quirks.has(Quirk::StickyOnlyWhileActive)
        {
            return None;
        }
        if resource_info.claims.len() <= 1 && resource_info.stop_reason.is_none() {
            return None;
        }
        let assigned_node = self.assigned_node(resource);
        let misplaced_claim = resource_info.claims.iter().find(|live_claim| {
            live_claim.claim.found_by_probe && live_claim.claim.is_running() && assigned_node != Some(live_claim.node)
        })?;
        Some(misplaced_claim.node)
    }
}
