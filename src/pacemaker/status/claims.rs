//! Converts Pacemaker's operation histories to claims for the instances that run, and to probes for those that are
//! stopped.

use super::history::{ActionForChangedParams, FailedHistoryOperation};
use super::primitive_index::ConfiguredPrimitive;
use super::{PLACEHOLDER_LOG_INDEX, ResourceOperationHistory, StatusReader};
use crate::config::resources::{INFINITE_FAIL_COUNT, agent_ref};
use crate::values::seconds_to_ms;
use hafen_model::{
    ActionKind, Digest, Epoch, FailurePolicy, InstanceDefinition, InstanceId, MonitorResult, OnFail, Requires,
    Resource, Role, TargetRole,
};
use hafen_state::{Claim, ClaimFailure, ClaimKey, FailureKind, Phase, Probe, ProbeKey};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

impl<'a> StatusReader<'_, 'a> {
    /// Adds a claim for each instance that runs, and a probe for each that is known to be stopped.
    pub(super) fn add_claims(&mut self, histories: &[ResourceOperationHistory<'a>]) {
        let mut replica_numbers = ReplicaNumberAllocator::default();
        let mut migrations = Vec::new();
        let mut probes = Vec::new();
        for (index, history) in histories.iter().enumerate() {
            if let Some(migration) = history.summary.migration {
                migrations.push((index, migration));
            }
            let Some(role) = history.summary.role else {
                if history.summary.is_resource_state_known
                    && let Some(primitive_index) = history.primitive_index
                {
                    probes.push((primitive_index, history));
                }
                continue;
            };
            let replica_number = self.instance_number(history, &mut replica_numbers);
            let key = self.claim_key(history.primitive_id, replica_number, history.node_index);
            let claim = self.build_claim(history, role);
            self.state.claims.insert(key, claim);
        }
        // Sort the probes by resource and node first, because a `BTreeMap` is built fastest from sorted entries. If a
        // key occurs more than once, the last probe wins.
        let node_positions = self.node_positions_by_name();
        probes.sort_by_cached_key(|(primitive_index, history)| {
            primitive_index * node_positions.len() + node_positions[history.node_index]
        });
        self.state.probes = probes
            .into_iter()
            .map(|(primitive_index, history)| self.build_stopped_probe_result(primitive_index, history))
            .collect();
        for (index, migration) in migrations {
            self.merge_migration_reports(histories, index, migration);
        }
        self.assign_claim_epochs(histories);
        self.propagate_blocking_failures();
    }

    /// For each node, its position among all nodes sorted by name.
    fn node_positions_by_name(&self) -> Vec<usize> {
        let mut node_positions = Vec::new();
        for (node, _) in &self.node_ids_and_incarnations {
            node_positions.push(self.node_ids_and_incarnations.iter().filter(|(other, _)| other < node).count());
        }
        node_positions
    }

    /// Assigns each claim its epoch, an increasing number that says which claim is older. The claims are numbered in
    /// the order of the operation histories. If a node's history reports a migration, the claim of the peer node is
    /// numbered first.
    fn assign_claim_epochs(&mut self, histories: &[ResourceOperationHistory<'a>]) {
        let mut epochs: BTreeMap<ClaimKey, Epoch> = BTreeMap::new();
        for history in histories.iter().filter(|history| history.summary.role.is_some()) {
            let own_claim_key = self.claim_key(history.primitive_id, None, history.node_index);
            let peer_claim_key = history
                .summary
                .migration
                .map(|migration| ClaimKey { node: migration.peer.into(), ..own_claim_key.clone() });
            for key in
                peer_claim_key.into_iter().chain([own_claim_key]).filter(|key| self.state.claims.contains_key(key))
            {
                let next_epoch = Epoch(epochs.len() as u64 + 1);
                epochs.entry(key).or_insert(next_epoch);
            }
        }
        let assigned_epoch_count = epochs.len() as u64;
        for (key, claim) in &mut self.state.claims {
            claim.epoch = epochs.get(key).copied().unwrap_or(Epoch(assigned_epoch_count + claim.epoch.0));
        }
        self.state.last_epoch = Epoch(assigned_epoch_count + self.state.last_epoch.0);
    }

    /// If a failure blocks an instance on one node, copies that failure to the instance's claims on all other nodes.
    fn propagate_blocking_failures(&mut self) {
        let mut blocked_instances: BTreeMap<InstanceId, ClaimFailure> = BTreeMap::new();
        for (key, claim) in &self.state.claims {
            if let Some(failure) = &claim.failure
                && failure.blocked
            {
                blocked_instances.insert(key.instance.clone(), failure.clone());
            }
        }
        for (key, claim) in &mut self.state.claims {
            if let Some(failure) = blocked_instances.get(&key.instance) {
                claim.failure = Some(failure.clone());
            }
        }
    }

    /// The replica number for a history, or `None` if the resource is not cloned. A replica of a globally unique clone
    /// keeps the number from the CIB. In an anonymous clone, all members of a cloned group get the same number on one
    /// node.
    fn instance_number(
        &self,
        history: &ResourceOperationHistory<'a>,
        replica_numbers: &mut ReplicaNumberAllocator<'a>,
    ) -> Option<u32> {
        let clone = self.context.cib_resources.primitives.get(history.primitive_id)?.clone_id?;
        if self.is_unique(history.primitive_id) {
            return Some(history.instance_number.unwrap_or(0));
        }
        Some(replica_numbers.assign_replica_number(
            clone,
            history.primitive_id,
            history.node_index,
            history.instance_number,
        ))
    }

    /// Builds the probe result that says that a resource does not run on a node.
    fn build_stopped_probe_result(
        &self,
        primitive_index: usize,
        history: &ResourceOperationHistory<'a>,
    ) -> (ProbeKey, Probe) {
        let configured_primitive = &self.primitives[primitive_index];
        let (node, incarnation) = &self.node_ids_and_incarnations[history.node_index];
        let probe_key = ProbeKey { resource: configured_primitive.id.clone(), node: node.clone() };
        let reading =
            if history.summary.is_not_installed { MonitorResult::NotInstalled } else { MonitorResult::Stopped };
        let probe = Probe {
            incarnation: incarnation.clone(),
            identity: configured_primitive.identity,
            reading,
            recorded_at: PLACEHOLDER_LOG_INDEX,
            text: String::new(),
        };
        (probe_key, probe)
    }

    /// The claim for an instance that runs in this role.
    pub(super) fn build_claim(&mut self, history: &ResourceOperationHistory<'a>, role: Role) -> Claim {
        let summary = &history.summary;
        let configured_primitive = self.configured_primitive(history);
        let role = if !configured_primitive.is_some_and(ConfiguredPrimitive::is_promotable) {
            Role::Started
        } else if role == Role::Started {
            Role::Unpromoted
        } else {
            role
        };
        let is_unmanaged =
            history.primitive_index.is_some() && self.is_unmanaged(configured_primitive, history.node_index);
        let is_outdated = summary.action_for_changed_params == Some(ActionForChangedParams::Restart)
            || self.has_resource_agent_changed(history);
        let definition = match configured_primitive.map(|configured_primitive| configured_primitive.digest) {
            Some(digest) if is_outdated => self.store_outdated_definition(digest),
            Some(digest) => digest,
            None => self.store_orphan_definition(history),
        };

        let epoch = Epoch(self.state.last_epoch.0 + 1);
        self.state.last_epoch = epoch;
        let must_demote =
            summary.failure.is_some_and(|failure| failure.on_fail == OnFail::Demote) && role == Role::Promoted;
        let phase = match summary.pending_action {
            _ if must_demote => Phase::Demoting,
            Some(ActionKind::Start) => Phase::Starting,
            Some(ActionKind::Promote) => Phase::Promoting,
            Some(_) | None if summary.action_for_changed_params == Some(ActionForChangedParams::Reload) => {
                Phase::Reloading
            }
            Some(_) | None => Phase::Running,
        };
        let failure = match summary.failure {
            // With `on-fail=demote`, the phase `Demoting` already handles the failure, so the claim does not record it.
            Some(_) if must_demote => None,
            // A failure of an unmanaged resource has no consequence, unless it blocks the resource or fences the node.
            Some(failure) if is_unmanaged && !matches!(failure.on_fail, OnFail::Block | OnFail::Fence) => None,
            failure => failure.map(to_claim_failure),
        };
        Claim {
            incarnation: self.node_ids_and_incarnations[history.node_index].1.clone(),
            epoch,
            definition,
            phase,
            role,
            granted_at: PLACEHOLDER_LOG_INDEX,
            changed_at: PLACEHOLDER_LOG_INDEX,
            since_ms: seconds_to_ms(summary.changed_at_secs),
            after: Vec::new(),
            found_by_probe: false,
            failure: self.orphan_blocking_failure(history).or(failure),
        }
    }

    /// Whether Pacemaker stops resources that are not configured any more.
    fn stops_orphans(&self) -> bool {
        self.context.options.bool_or(&["stop-removed-resources", "stop-orphan-resources"], true)
    }

    /// Returns a blocking failure for an orphan (a running resource that is no longer configured) if the cluster
    /// options forbid stopping orphans.
    fn orphan_blocking_failure(&self, history: &ResourceOperationHistory<'a>) -> Option<ClaimFailure> {
        if history.primitive_index.is_some() || self.stops_orphans() {
            return None;
        }
        Some(ClaimFailure {
            action: ActionKind::Probe,
            kind: FailureKind::Unknown,
            at_ms: 0,
            text: "it is no longer configured, and `stop-removed-resources` is false".into(),
            blocked: true,
            fence: false,
        })
    }

    /// Whether the operation history records a different resource agent than the configured one.
    fn has_resource_agent_changed(&self, history: &ResourceOperationHistory<'_>) -> bool {
        let Some(primitive) = self.context.cib_resources.primitives.get(history.primitive_id) else { return false };
        if primitive.is_bundle_part() {
            return false;
        }
        let Some(class) = history.element.attr("class") else { return false };
        let Some(agent_type) = history.element.attr("type") else { return false };
        class != primitive.class
            || agent_type != primitive.agent_type
            || history.element.attr("provider") != primitive.provider
    }

    /// Stores a definition for an instance that was started with outdated parameters, and returns its digest. The CIB
    /// has only a hash of the old parameters. So a dummy parameter makes the definition differ from the current one.
    fn store_outdated_definition(&mut self, current_digest: Digest) -> Digest {
        let Some(mut definition) =
            self.state.definitions.get(&current_digest).map(|stored| InstanceDefinition::clone(stored))
        else {
            return current_digest;
        };
        definition.resource.params.insert("unknown".into(), "other parameters than the configured ones".into());
        self.state.store_definition(definition)
    }

    /// Stores a definition for an orphan (a running resource that is no longer configured), and returns its digest.
    fn store_orphan_definition(&mut self, history: &ResourceOperationHistory<'a>) -> Digest {
        let class = history.element.attr("class").unwrap_or("ocf");
        let agent = agent_ref(class, history.element.attr("provider"), history.element.attr("type").unwrap_or(""));
        let resource = Resource {
            operations: crate::config::operations::to_hafen_operations(&[], self.context.is_fencing_enabled),
            failure: FailurePolicy { threshold: INFINITE_FAIL_COUNT, timeout: Duration::ZERO },
            stickiness: 0,
            target_role: TargetRole::Stopped,
            managed: self.stops_orphans(),
            requires: Requires::Nothing,
            quorum_loss: self.spec.cluster.quorum_loss,
            rank: u32::MAX,
            ..Resource::new(agent)
        };
        self.state.store_definition(InstanceDefinition { resource, clone: None })
    }
}

fn to_claim_failure(failure: FailedHistoryOperation) -> ClaimFailure {
    ClaimFailure {
        action: failure.action,
        kind: failure.kind,
        at_ms: seconds_to_ms(failure.timestamp_secs),
        text: format!("{} failed with {}", failure.action, failure.rc),
        blocked: failure.on_fail == OnFail::Block,
        fence: failure.on_fail == OnFail::Fence,
    }
}

/// Assigns numbers to the replicas of anonymous clones.
#[derive(Default)]
struct ReplicaNumberAllocator<'a> {
    /// The replica numbers assigned so far. The key is the clone id, the node index, and the position among the clone's
    /// replicas on that node.
    assigned_numbers: BTreeMap<(&'a str, usize, usize), u32>,
    /// The replica numbers in use, by clone id.
    used_numbers: BTreeMap<&'a str, BTreeSet<u32>>,
    /// How many replicas were seen so far, by primitive id and node index.
    replica_counts: BTreeMap<(&'a str, usize), usize>,
}

impl<'a> ReplicaNumberAllocator<'a> {
    fn assign_replica_number(
        &mut self,
        clone: &'a str,
        member: &'a str,
        node: usize,
        recorded_number: Option<u32>,
    ) -> u32 {
        let position_on_node = self.replica_counts.entry((member, node)).or_default();
        let replica_key = (clone, node, *position_on_node);
        *position_on_node += 1;
        if let Some(number) = self.assigned_numbers.get(&replica_key) {
            return *number;
        }
        let used_numbers = self.used_numbers.entry(clone).or_default();
        let number = match recorded_number.filter(|number| !used_numbers.contains(number)) {
            Some(number) => number,
            None => (0..).find(|number| !used_numbers.contains(number)).unwrap_or(0),
        };
        used_numbers.insert(number);
        self.assigned_numbers.insert(replica_key, number);
        number
    }
}
