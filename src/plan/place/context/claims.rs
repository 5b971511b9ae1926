//! What the claims and the assignment say about a resource: where it runs, with which definition, and how often.

use crate::index::{NodeIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext};
use hafen_model::{DriftPolicy, InstanceDefinition, LogIndex};
use hafen_state::{Claim, Phase, ProbeKey, RELOAD_LEVEL};

impl<'a> PlanContext<'a> {
    /// The claims of one copy.
    pub fn claims_of(&self, resource: ResourceIdx, number: Option<u32>) -> &[LiveClaim<'a>] {
        let claims = &self.resources[resource].claims;
        let start = claims.partition_point(|live_claim| live_claim.key.instance.number < number);
        let count = claims[start..].partition_point(|live_claim| live_claim.key.instance.number == number);
        &claims[start..start + count]
    }

    /// The assigned node of a resource that is not cloned.
    pub fn assigned_node(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        let assignment = self.assignment.get(&self.instance_id(resource, None))?;
        self.node_indexes.get(&assignment.to.node).copied()
    }

    /// The node with the oldest claim of a resource that runs once. Claims on unclean nodes come last. In a preview so
    /// does the target of a migration, because imported claims have no age.
    pub fn current_node(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        let oldest = self.resources[resource].claims.iter().min_by_key(|live_claim| {
            let is_arriving = self.quirks.has(Quirk::MigrationAsMove) && live_claim.claim.phase == Phase::MigratingFrom;
            (self.nodes[live_claim.node].is_unclean(), is_arriving, live_claim.claim.epoch)
        })?;
        Some(oldest.node)
    }

    /// When a release showed that a resource had stopped on a node. None: it did not stop there since the node booted.
    pub fn stopped_at(&self, resource: ResourceIdx, node: NodeIdx) -> Option<LogIndex> {
        let key = ProbeKey { resource: self.resources[resource].id.clone(), node: self.nodes[node].id.clone() };
        self.state.probes.get(&key).filter(|probe| probe.is_release()).map(|probe| probe.at)
    }

    /// Whether a claim was started with the parameters of the current definition.
    pub fn has_current_definition(&self, resource: ResourceIdx, claim: &Claim) -> bool {
        let Some(claimed_definition) = self.state.definitions.get(&claim.definition) else { return true };
        claimed_definition.resource.has_same_agent_and_params(self.resources[resource].spec)
            && self.agrees_on_promotable(resource, claimed_definition)
    }

    /// Whether a running instance can take over the changed definition by a reload, without a restart.
    pub fn can_reload(&self, resource: ResourceIdx, claim: &Claim) -> bool {
        let Some(claimed_definition) = self.state.definitions.get(&claim.definition) else { return false };
        self.state.feature_level >= RELOAD_LEVEL
            && self.agrees_on_promotable(resource, claimed_definition)
            && self.spec.reload(&claimed_definition.resource, self.resources[resource].spec).is_some()
    }

    /// Whether a claim and the current definition agree on being promotable. A copy started as not promotable can never
    /// be promoted, nor the other way round.
    fn agrees_on_promotable(&self, resource: ResourceIdx, claimed_definition: &InstanceDefinition) -> bool {
        let was_promotable = claimed_definition.clone.as_ref().map(|clone| clone.promoted_max.is_some());
        self.quirks.has(Quirk::IgnoresStartDefinition)
            || was_promotable.is_none_or(|was_promotable| was_promotable == self.is_promotable(resource))
    }

    /// The node that a resource is migrating to, if a live migration has begun and not ended.
    pub fn migration_target(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        let resource_info = &self.resources[resource];
        if resource_info.clone.is_some() || resource_info.claims.len() != 2 {
            return None;
        }
        // A failed migration ends on both nodes. Pacemaker continues it.
        let claims = resource_info
            .claims
            .iter()
            .filter(|live_claim| live_claim.claim.failure.is_none() || self.quirks.has(Quirk::MigrationAsMove));
        let has_source = claims.clone().any(|live_claim| live_claim.claim.phase.is_migration_source());
        let target = claims.clone().find(|live_claim| live_claim.claim.phase == Phase::MigratingFrom)?;
        has_source.then_some(target.node)
    }

    /// Whether the instance with this claim and both nodes are fit for a live migration. Constraints do not count here.
    pub fn is_migratable(&self, resource: ResourceIdx, claim: &Claim, source: NodeIdx, target: NodeIdx) -> bool {
        let resource_info = &self.resources[resource];
        resource_info.spec.migratable
            && resource_info.is_managed
            && resource_info.clone.is_none()
            && claim.phase == Phase::Running
            && claim.failure.is_none()
            && self.has_current_definition(resource, claim)
            && source != target
            && self.nodes[source].is_online_and_clean()
            && self.nodes[target].is_online_and_clean()
    }

    /// Whether a resource that must run once is active more than once. Failed claims do not count, because they are
    /// about to end; Pacemaker counts them.
    pub fn is_multiply_active(&self, resource: ResourceIdx) -> bool {
        let resource_info = &self.resources[resource];
        if resource_info.clone.is_some() {
            return false;
        }
        let counts_failed = self.quirks.has(Quirk::MultipleActiveAsWhole);
        let claims = resource_info.claims.iter().map(|live_claim| live_claim.claim);
        let active =
            claims.filter(|claim| claim.phase != Phase::Stopping && (counts_failed || claim.failure.is_none()));
        active.count() > 1 && self.migration_target(resource).is_none()
    }

    /// The node where a resource runs without being assigned there, if the drift policy is to report this and not to
    /// correct it. A resource that runs nowhere else, and may run, is adopted there instead.
    pub fn drifted_node(&self, resource: ResourceIdx) -> Option<NodeIdx> {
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
        let misplaced = resource_info.claims.iter().find(|live_claim| {
            live_claim.claim.found_by_probe && live_claim.claim.is_running() && assigned_node != Some(live_claim.node)
        })?;
        Some(misplaced.node)
    }

    /// Whether maintenance on one node protects the resource on all nodes. Pacemaker then leaves a resource
    /// that is active more than once alone everywhere.
    pub fn is_frozen_by_maintenance(&self, resource: ResourceIdx) -> bool {
        let resource_info = &self.resources[resource];
        self.quirks.has(Quirk::MultipleActiveAsWhole)
            && resource_info.clone.is_none()
            && resource_info.claims.iter().any(|live_claim| self.nodes[live_claim.node].in_maintenance)
    }
}
