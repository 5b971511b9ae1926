//! Converts the status section to a state: members, claims, records and probes.
//!
//! Input: nodes with their condition, definitions, and the histories. Output: a [`State`], as if hafen had managed this
//! cluster: a running resource becomes a claim, a resource that was seen stopped becomes a probe, fail counts and their
//! consequences become a record.
//!
//! Invariants: every claim has a definition; copies on one node have one number for all members of their group.
//!
//! Deliberately absent: reading single histories (see `history`), and the consequences for the plan.

pub(crate) mod bundles;
mod codes;
pub(crate) mod history;
pub(crate) mod migrations;
pub(crate) mod nodes;
pub(crate) mod primitive_index;
pub(crate) mod sections;

use super::ImportContext;
use super::xml::XmlElement;
use crate::config::bundles::aliases;
use crate::config::options::{NvPairs, to_owned_map};
use crate::config::resources::{CibPrimitive, INFINITE_FAILURES, agent_ref};
use crate::values::{parse_score, seconds_to_ms};
use hafen_model::{
    ActionKind, BootId, Digest, Epoch, ExecStatus, FailurePolicy, Incarnation, InstanceDefinition, InstanceId,
    LogIndex, MonitorResult, NodeDefinition, NodeId, NodeRole, OnFail, OverrideId, Requires, Resource, ResourceId,
    Role, Spec, TargetRole,
};
use hafen_state::{
    Claim, ClaimFailure, ClaimKey, FEATURE_LEVEL, FailureKind, Membership, NodeDocument, NodeState, OpRecord, Override,
    OverrideKind, OverrideScope, Phase, Probe, ProbeKey, State, Suspicion,
};
use history::{HistoryContext, HistoryFailure, HistorySummary, ParameterChange};
use nodes::{CibNodeCondition, ImportedNode};
use primitive_index::{ConfiguredPrimitive, PrimitiveIndex};
use sections::{lrm_resources, node_states};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The log index at which everything imported counts as committed.
pub(super) const IMPORT_INDEX: LogIndex = LogIndex(1);
/// The author of the imported overrides.
const OVERRIDE_AUTHOR: &str = "the CIB";

pub(super) struct StatusReader<'s, 'a> {
    pub spec: &'s Spec,
    pub context: &'s ImportContext<'s, 'a>,
    pub nodes: &'s mut Vec<ImportedNode<'a>>,
    aliases: BTreeMap<&'a str, (&'a str, u32)>,
    pub state: State,
    primitives: PrimitiveIndex<'s, 'a>,
    /// The names and incarnations of `nodes`, in the same order.
    identities: Vec<(NodeId, Incarnation)>,
    /// The whole cluster is in maintenance.
    in_maintenance: bool,
}

/// A history, with the node and the resource that it belongs to.
pub(super) struct ResourceHistory<'a> {
    pub node_index: usize,
    /// The name of the primitive, without the number of the copy.
    pub primitive_id: &'a str,
    pub instance_number: Option<u32>,
    /// Its position in the [`PrimitiveIndex`], or `None` if it is not configured.
    pub primitive_index: Option<usize>,
    pub el: XmlElement<'a>,
    pub summary: HistorySummary<'a>,
}

/// What an id in the status section refers to.
struct ResolvedId<'a> {
    primitive_id: &'a str,
    instance_number: Option<u32>,
    /// `None` if the primitive is not configured.
    primitive_index: Option<usize>,
}

impl<'s, 'a> StatusReader<'s, 'a> {
    pub fn new(spec: &'s Spec, context: &'s ImportContext<'s, 'a>, nodes: &'s mut Vec<ImportedNode<'a>>) -> Self {
        let mut state = State {
            feature_level: FEATURE_LEVEL,
            index: IMPORT_INDEX,
            now_ms: seconds_to_ms(context.now.unwrap_or(0)),
            ..State::default()
        };
        state.store_spec_definitions(spec);
        let primitives = PrimitiveIndex::new(&spec.resources, context.services, &state);
        let names = nodes.iter().map(|node| context.facts[node.facts_index].name);
        let identities = names.map(|name| (NodeId::new(name), incarnation(name))).collect();
        let in_maintenance = context.options.bool_or(&["maintenance-mode"], false);
        Self { spec, context, nodes, aliases: aliases(context.bundles), state, primitives, identities, in_maintenance }
    }

    pub fn read(mut self) -> State {
        let mut histories = self.read_histories();
        self.mark_unclean_nodes(&histories);
        // An unclean node will be fenced, so failures on it need no other remedy.
        for history in &mut histories {
            if self.nodes[history.node_index].condition == CibNodeCondition::Unclean
                && let Some(failure) = &mut history.summary.failure
            {
                failure.on_fail = OnFail::Restart;
            }
        }
        self.add_members();
        self.add_overrides();
        self.add_fail_counts(&histories);
        for history in &histories {
            if history.primitive_index.is_some() && history.summary.has_failure_to_record() {
                self.add_lasting_failure(history);
            }
        }
        self.add_claims(&histories);
        self.copy_container_scores(&histories);
        self.state
    }

    /// The name of the node at this index of `nodes`.
    fn node_name(&self, node_index: usize) -> &'a str {
        self.context.facts[self.nodes[node_index].facts_index].name
    }

    /// Resolves the id of a primitive, of a bundle's replica, or of a clone's instance (`id:N`).
    fn resolve_id(&self, id: &'a str) -> ResolvedId<'a> {
        if let Some(index) = self.primitives.index_of(id) {
            return ResolvedId { primitive_id: id, instance_number: None, primitive_index: Some(index) };
        }
        let Some((primitive_id, number)) = self.aliases.get(id).copied().or_else(|| split_instance_id(id)) else {
            return ResolvedId { primitive_id: id, instance_number: None, primitive_index: None };
        };
        ResolvedId {
            primitive_id,
            instance_number: Some(number),
            primitive_index: self.primitives.index_of(primitive_id),
        }
    }

    fn read_histories(&self) -> Vec<ResourceHistory<'a>> {
        let history_count = self.nodes.iter().flat_map(|node| lrm_resources(node.state_el)).count();
        let mut histories = Vec::with_capacity(history_count);
        // Read the cluster nodes first: their histories show which remote nodes are connected.
        let (remote_nodes, cluster_nodes): (Vec<usize>, Vec<usize>) =
            (0..self.nodes.len()).partition(|node_index| self.nodes[*node_index].is_remote);
        for node_index in cluster_nodes.into_iter().chain(remote_nodes) {
            let node = &self.nodes[node_index];
            // Without fencing nobody can find out what still runs on a lost node, so its resources count as gone too.
            if !self.context.fencing_enabled && self.is_lost(&histories, node) {
                continue;
            }
            for el in lrm_resources(node.state_el) {
                histories.push(self.read_resource_history(el, node_index, self.removed_replica(el, node)));
            }
        }
        self.add_container_histories(&mut histories);
        // If several nodes run a resource, the node that comes first in the status section counts as its current node.
        let status_position: BTreeMap<&str, usize> =
            node_states(self.context.status).enumerate().map(|(position, state)| (state.id(), position)).collect();
        let ranks: Vec<Option<&usize>> =
            self.nodes.iter().map(|node| status_position.get(node.state_el?.id())).collect();
        histories.sort_by_key(|history| ranks[history.node_index]);
        histories
    }

    fn is_lost(&self, histories: &[ResourceHistory<'a>], node: &ImportedNode<'a>) -> bool {
        if node.is_remote {
            return !self.is_connected(histories, node);
        }
        matches!(node.condition, CibNodeCondition::Offline | CibNodeCondition::Unclean)
    }

    pub(super) fn read_resource_history(
        &self,
        el: XmlElement<'a>,
        node_index: usize,
        replica_number: Option<u32>,
    ) -> ResourceHistory<'a> {
        let ResolvedId { primitive_id, instance_number, primitive_index } = self.resolve_id(el.id());
        let instance_number = replica_number.or(instance_number);
        let configured = primitive_index.map(|index| &self.primitives[index]);
        let primitive = configured.map(|configured| configured.primitive);
        let history_context = HistoryContext {
            ops: primitive.map_or(&[], |primitive| primitive.ops.as_slice()),
            fencing_enabled: self.context.fencing_enabled,
            is_promotable: configured.is_some_and(ConfiguredPrimitive::is_promotable),
            is_unmanaged: self.is_unmanaged(configured, node_index),
            recovers_via_container: configured.is_some_and(|configured| configured.recovers_via_container),
            is_fence_device: primitive.is_some_and(CibPrimitive::is_fence_device),
            params: primitive.filter(|primitive| !primitive.is_bundle_part()).map(|primitive| &primitive.params),
            expired_until: configured.and_then(|configured| self.failures_expired_until(configured.resource)),
        };
        let summary = history::read_history(el, &history_context);
        ResourceHistory { node_index, primitive_id, instance_number, primitive_index, el, summary }
    }

    fn is_unmanaged(&self, configured: Option<&ConfiguredPrimitive<'_, '_>>, node: usize) -> bool {
        let is_resource_unmanaged =
            configured.is_some_and(|configured| !configured.resource.managed || configured.resource.maintenance);
        is_resource_unmanaged || self.nodes[node].in_maintenance || self.in_maintenance
    }

    /// The second up to which failures of a resource have expired.
    fn failures_expired_until(&self, resource: &Resource) -> Option<i64> {
        let timeout = resource.failure.timeout.as_secs() as i64;
        (timeout > 0).then_some(self.context.now?.saturating_sub(timeout))
    }

    /// Marks an offline node as unclean if a managed resource last ran there: nobody knows whether it still does.
    fn mark_unclean_nodes(&mut self, histories: &[ResourceHistory<'a>]) {
        if !self.context.fencing_enabled {
            return;
        }
        for history in histories.iter().filter(|history| history.summary.role.is_some()) {
            let is_managed = self
                .configured_primitive(history)
                .is_none_or(|configured| configured.resource.managed && !configured.resource.maintenance);
            let node = &mut self.nodes[history.node_index];
            if node.condition == CibNodeCondition::Offline && is_managed && !node.in_maintenance {
                node.condition = CibNodeCondition::Unclean;
            }
        }
    }

    fn add_members(&mut self) {
        for (node_index, node) in self.nodes.iter().enumerate() {
            let facts = &self.context.facts[node.facts_index];
            if node.state_el.is_none() && node.condition == CibNodeCondition::Offline {
                continue;
            }
            let (id, incarnation) = self.identities[node_index].clone();
            let mut document = NodeDocument::from_spec(self.spec, &id);
            if document.is_none() && !node.is_configured {
                document = Some(Arc::new(removed_remote_document(facts.name)));
            }
            let fenced_boots = node.is_fenced.then_some(incarnation.boot.clone()).into_iter().collect();
            let membership = match node.condition {
                CibNodeCondition::Online => Membership::Online,
                CibNodeCondition::Pending => Membership::Joining,
                // Without fencing nobody can make sure, so Pacemaker assumes that the node is gone.
                CibNodeCondition::Unclean if !self.context.fencing_enabled => Membership::Left,
                CibNodeCondition::Unclean => Membership::Suspect,
                CibNodeCondition::Offline => Membership::Left,
            };
            let mut suspicion = None;
            if node.condition == CibNodeCondition::Unclean {
                let boot = incarnation.boot.clone();
                suspicion =
                    Some(Suspicion { number: 1, boot, since_ms: self.state.now_ms, reason: "not heard".into() });
            }

            let state = NodeState {
                membership,
                joined_at: IMPORT_INDEX,
                feature_level: FEATURE_LEVEL,
                recipient: None,
                attributes: self.with_plain_score_names(&facts.transient_attrs),
                permanent_attributes: self.with_plain_score_names(&facts.permanent_attrs),
                fenced_boots,
                suspicion,
                last_suspicion: 1,
                document,
                listed: node.is_configured,
                ..NodeState::new(&incarnation)
            };
            self.state.nodes.insert(id, state);
        }
    }

    /// Adds each promotion score under its plain name. Old agents of anonymous clones added the number of the copy.
    fn with_plain_score_names(&self, attributes: &NvPairs<'_>) -> BTreeMap<String, String> {
        let mut result = to_owned_map(attributes);
        for (name, value) in attributes {
            if let Some(plain_name) = self.plain_score_name(name) {
                result.entry(plain_name).or_insert_with(|| (*value).to_owned());
            }
        }
        result
    }

    /// `master-ID` for the attribute `master-ID:N` of an anonymous clone, and `None` for any other attribute.
    fn plain_score_name(&self, attribute: &str) -> Option<String> {
        let (primitive_id, _) = split_instance_id(attribute.strip_prefix("master-")?)?;
        let services = self.context.services;
        let clone = services.clones.get(services.primitives.get(primitive_id)?.clone_id?)?;
        if clone.globally_unique { None } else { Some(format!("master-{primitive_id}")) }
    }

    fn add_overrides(&mut self) {
        let mut overrides = Vec::new();
        for node in self.nodes.iter() {
            let scope = OverrideScope::Node(NodeId::new(self.context.facts[node.facts_index].name));
            if node.is_shutting_down {
                overrides.push((scope.clone(), OverrideKind::Shutdown, "shutdown"));
            }
            if node.in_standby {
                overrides.push((scope.clone(), OverrideKind::Drain, "standby"));
            }
            if node.in_maintenance {
                overrides.push((scope.clone(), OverrideKind::Maintenance, "maintenance"));
            }
        }
        // If fencing is enabled but there is no device, Pacemaker does nothing at all.
        let has_watchdog = self.context.options.bool_or(&["have-watchdog"], false);
        if self.context.fencing_enabled && self.spec.devices.is_empty() && !has_watchdog {
            overrides.push((OverrideScope::Cluster, OverrideKind::Maintenance, "there is no fence device"));
        }
        if self.in_maintenance {
            overrides.push((OverrideScope::Cluster, OverrideKind::Maintenance, "maintenance-mode"));
        }
        if self.context.options.bool_or(&["stop-all-resources"], false) {
            for resource_name in &self.context.services.top_level {
                overrides.push((
                    OverrideScope::Resource(ResourceId::new(*resource_name)),
                    OverrideKind::Stop,
                    "stop-all-resources",
                ));
            }
        }
        for (scope, kind, reason) in overrides {
            add_override(&mut self.state, scope, kind, reason, None);
        }
    }

    pub(super) fn claim_key(&self, resource: &str, number: Option<u32>, node: usize) -> ClaimKey {
        let configured_id = self.primitives.get(resource).map(|configured| configured.id.clone());
        let resource = configured_id.unwrap_or_else(|| ResourceId::new(resource));
        ClaimKey { instance: InstanceId { resource, number }, node: self.identities[node].0.clone() }
    }

    pub(super) fn is_cloned(&self, primitive_id: &str) -> bool {
        self.primitives.get(primitive_id).is_some_and(|configured| configured.clone.is_some())
    }

    fn is_unique(&self, primitive_id: &str) -> bool {
        self.primitives.get(primitive_id).is_some_and(ConfiguredPrimitive::is_unique)
    }

    fn record_mut(&mut self, key: ClaimKey, last_result: (ActionKind, ExecStatus)) -> &mut OpRecord {
        self.state.history.entry(key).or_insert_with(|| OpRecord::new(last_result.0, last_result.1))
    }

    /// The key of a record. All instances of an anonymous clone on a node share the record of instance 0.
    fn record_key(&self, primitive_id: &str, instance_number: Option<u32>, node_index: usize) -> ClaimKey {
        let number = if self.is_unique(primitive_id) {
            Some(instance_number.unwrap_or(0))
        } else if self.is_cloned(primitive_id) {
            Some(0)
        } else {
            None
        };
        self.claim_key(primitive_id, number, node_index)
    }

    /// Records the node attributes `fail-count-ID#OPERATION` and `last-failure-ID#OPERATION`.
    fn add_fail_counts(&mut self, histories: &[ResourceHistory<'a>]) {
        let now_ms = self.state.now_ms;
        let ignored_resources: BTreeSet<&str> = histories
            .iter()
            .filter(|history| history.summary.has_ignored_failure)
            .map(|history| history.primitive_id)
            .collect();
        for node_index in 0..self.nodes.len() {
            let facts = &self.context.facts[self.nodes[node_index].facts_index];
            for (name, value) in facts.transient_attrs.iter().chain(&facts.permanent_attrs) {
                let Some(suffix) = name.strip_prefix("fail-count-") else { continue };
                let id = self.resolve_id(suffix.split_once('#').map_or(suffix, |(id, _)| id));
                // Ignored failures are not counted either.
                if id.primitive_index.is_none() || ignored_resources.contains(id.primitive_id) {
                    continue;
                }
                let count = parse_score(value).map_or(0, |score| score.value().max(0) as u32);
                let last_failure = facts.attribute(&format!("last-failure-{suffix}"));
                let failed_at_ms = match last_failure.and_then(|seconds| seconds.trim().parse::<u64>().ok()) {
                    Some(0) | None => now_ms,
                    Some(seconds) => seconds.saturating_mul(1000),
                };
                let key = self.record_key(id.primitive_id, id.instance_number, node_index);
                let record = self.record_mut(key, (ActionKind::Monitor, ExecStatus::Failed));
                record.fail_count = record.fail_count.saturating_add(count).min(INFINITE_FAILURES);
                record.last_failure_ms = record.last_failure_ms.max(failed_at_ms);
            }
        }
    }

    /// Records the consequences of a failure that outlast the failed instance.
    fn add_lasting_failure(&mut self, history: &ResourceHistory<'a>) {
        let now_ms = self.state.now_ms;
        let summary = &history.summary;
        let key = self.record_key(history.primitive_id, history.instance_number, history.node_index);
        for node_index in self.banned_nodes(history) {
            let node = NodeId::new(self.node_name(node_index));
            let record = self.record_mut(ClaimKey { node, ..key.clone() }, summary.last_result);
            record.moved = true;
            // Expired failures were skipped when the history was read, so this one still counts.
            record.last_failure_ms = now_ms;
        }
        let Some(failure) = summary.failure else { return };
        if failure.action == ActionKind::Promote {
            // After a failed promotion the instance is not promoted again until an operator cleans up.
            let record = self.record_mut(key.clone(), summary.last_result);
            record.demoted = true;
            record.last_failure_ms = now_ms;
        }
        let record = match failure.on_fail {
            OnFail::Standby | OnFail::Move if self.is_in_container(history.primitive_id) => return,
            OnFail::Stop | OnFail::Standby | OnFail::Move => self.record_mut(key, summary.last_result),
            OnFail::Restart | OnFail::Ignore | OnFail::Block | OnFail::Demote | OnFail::Fence => return,
        };
        record.stopped |= failure.on_fail == OnFail::Stop;
        record.standby |= failure.on_fail == OnFail::Standby;
        record.moved |= failure.on_fail == OnFail::Move;
        let failed_at_ms = if failure.timestamp > 0 { seconds_to_ms(failure.timestamp) } else { now_ms };
        record.last_failure_ms = record.last_failure_ms.max(failed_at_ms);
    }

    /// The indexes of the nodes from which the failures in a history ban the resource.
    fn banned_nodes(&self, history: &ResourceHistory<'a>) -> Range<usize> {
        if history.summary.is_banned_everywhere {
            return 0..self.nodes.len();
        }
        // A resource in a container needs no ban: a new container is a new node, also on the same host.
        if history.summary.is_banned && !self.is_in_container(history.primitive_id) {
            return history.node_index..history.node_index + 1;
        }
        0..0
    }

    /// Adds a claim for each instance that runs, and a probe for each that is known to be stopped.
    fn add_claims(&mut self, histories: &[ResourceHistory<'a>]) {
        let mut instance_numbers = InstanceNumbering::default();
        let mut migrations = Vec::new();
        let mut probes = Vec::new();
        for (index, history) in histories.iter().enumerate() {
            if let Some(migration) = history.summary.migration {
                migrations.push((index, migration));
            }
            let Some(role) = history.summary.role else {
                if history.summary.is_known
                    && let Some(primitive_index) = history.primitive_index
                {
                    probes.push((primitive_index, history));
                }
                continue;
            };
            let number = self.instance_number(history, &mut instance_numbers);
            let key = self.claim_key(history.primitive_id, number, history.node_index);
            let claim = self.build_claim(history, role);
            self.state.claims.insert(key, claim);
        }
        // There are many probes, and a map is built fastest from sorted ones. If a key occurs more than once, the last
        // probe counts.
        let ranks = self.node_ranks_by_name();
        probes
            .sort_by_cached_key(|(primitive_index, history)| primitive_index * ranks.len() + ranks[history.node_index]);
        self.state.probes =
            probes.into_iter().map(|(primitive_index, history)| self.stopped_probe(primitive_index, history)).collect();
        for (index, migration) in migrations {
            self.merge_migration(histories, index, migration);
        }
        self.assign_epochs(histories);
        self.propagate_blocks();
    }

    /// For each node, its position among all nodes sorted by name.
    fn node_ranks_by_name(&self) -> Vec<usize> {
        let mut ranks = Vec::new();
        for (node, _) in &self.identities {
            ranks.push(self.identities.iter().filter(|(other, _)| other < node).count());
        }
        ranks
    }

    /// Gives the claims their epochs, in the order in which the histories name them. If a node reports a migration, the
    /// other node's claim comes before its own.
    fn assign_epochs(&mut self, histories: &[ResourceHistory<'a>]) {
        let mut epochs: BTreeMap<ClaimKey, Epoch> = BTreeMap::new();
        for history in histories.iter().filter(|history| history.summary.role.is_some()) {
            let own_key = self.claim_key(history.primitive_id, None, history.node_index);
            let peer_key =
                history.summary.migration.map(|migration| ClaimKey { node: migration.peer.into(), ..own_key.clone() });
            for key in peer_key.into_iter().chain([own_key]).filter(|key| self.state.claims.contains_key(key)) {
                let next = Epoch(epochs.len() as u64 + 1);
                epochs.entry(key).or_insert(next);
            }
        }
        let numbered_count = epochs.len() as u64;
        for (key, claim) in &mut self.state.claims {
            claim.epoch = epochs.get(key).copied().unwrap_or(Epoch(numbered_count + claim.epoch.0));
        }
        self.state.last_epoch = Epoch(numbered_count + self.state.last_epoch.0);
    }

    /// A resource that is blocked on one node is blocked on all nodes where it runs.
    fn propagate_blocks(&mut self) {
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

    /// The number of a copy. A unique copy keeps its own number. Otherwise there is one number per node, the same for
    /// all members of a group.
    fn instance_number(
        &self,
        history: &ResourceHistory<'a>,
        instance_numbers: &mut InstanceNumbering<'a>,
    ) -> Option<u32> {
        let clone = self.context.services.primitives.get(history.primitive_id)?.clone_id?;
        if self.is_unique(history.primitive_id) {
            return Some(history.instance_number.unwrap_or(0));
        }
        Some(instance_numbers.number_for(clone, history.primitive_id, history.node_index, history.instance_number))
    }

    /// The probe for a resource that does not run on a node.
    fn stopped_probe(&self, primitive_index: usize, history: &ResourceHistory<'a>) -> (ProbeKey, Probe) {
        let configured = &self.primitives[primitive_index];
        let (node, incarnation) = &self.identities[history.node_index];
        let probe_key = ProbeKey { resource: configured.id.clone(), node: node.clone() };
        let reading = if history.summary.not_installed { MonitorResult::NotInstalled } else { MonitorResult::Stopped };
        let probe = Probe {
            incarnation: incarnation.clone(),
            identity: configured.identity,
            reading,
            at: IMPORT_INDEX,
            text: String::new(),
        };
        (probe_key, probe)
    }

    fn configured_primitive(&self, history: &ResourceHistory<'_>) -> Option<&ConfiguredPrimitive<'s, 'a>> {
        history.primitive_index.map(|primitive_index| &self.primitives[primitive_index])
    }

    /// The claim for an instance that runs in this role.
    pub(super) fn build_claim(&mut self, history: &ResourceHistory<'a>, role: Role) -> Claim {
        let summary = &history.summary;
        let configured = self.configured_primitive(history);
        let role = if !configured.is_some_and(ConfiguredPrimitive::is_promotable) {
            Role::Started
        } else if role == Role::Started {
            Role::Unpromoted
        } else {
            role
        };
        let is_unmanaged = history.primitive_index.is_some() && self.is_unmanaged(configured, history.node_index);
        let is_outdated = summary.outdated == Some(ParameterChange::Restart) || self.has_other_agent(history);
        let definition = match configured.map(|configured| configured.digest) {
            Some(digest) if is_outdated => self.define_outdated(digest),
            Some(digest) => digest,
            None => self.define_orphan(history),
        };

        let epoch = Epoch(self.state.last_epoch.0 + 1);
        self.state.last_epoch = epoch;
        let must_demote =
            summary.failure.is_some_and(|failure| failure.on_fail == OnFail::Demote) && role == Role::Promoted;
        let phase = match summary.pending_action {
            _ if must_demote => Phase::Demoting,
            Some(ActionKind::Start) => Phase::Starting,
            Some(ActionKind::Promote) => Phase::Promoting,
            Some(_) | None if summary.outdated == Some(ParameterChange::Reload) => Phase::Reloading,
            Some(_) | None => Phase::Running,
        };
        let failure = match summary.failure {
            // The demotion already is the consequence of this failure.
            Some(_) if must_demote => None,
            // A failure of an unmanaged resource has no consequence, unless it blocks the resource or fences the node.
            Some(failure) if is_unmanaged && !matches!(failure.on_fail, OnFail::Block | OnFail::Fence) => None,
            failure => failure.map(claim_failure),
        };
        Claim {
            incarnation: self.identities[history.node_index].1.clone(),
            epoch,
            definition,
            phase,
            role,
            granted_at: IMPORT_INDEX,
            changed_at: IMPORT_INDEX,
            since_ms: seconds_to_ms(summary.changed_at),
            after: Vec::new(),
            found_by_probe: false,
            failure: self.orphan_block(history).or(failure),
        }
    }

    /// Whether Pacemaker stops resources that are not configured any more.
    fn stops_orphans(&self) -> bool {
        self.context.options.bool_or(&["stop-removed-resources", "stop-orphan-resources"], true)
    }

    /// A resource that is not configured any more, but may not be stopped either, counts as blocked.
    fn orphan_block(&self, history: &ResourceHistory<'a>) -> Option<ClaimFailure> {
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

    /// Whether it was started by another agent than the configured one.
    fn has_other_agent(&self, history: &ResourceHistory<'_>) -> bool {
        let Some(primitive) = self.context.services.primitives.get(history.primitive_id) else { return false };
        if primitive.is_bundle_part() {
            return false;
        }
        let Some(class) = history.el.attr("class") else { return false };
        let Some(agent_type) = history.el.attr("type") else { return false };
        class != primitive.class
            || agent_type != primitive.agent_type
            || history.el.attr("provider") != primitive.provider
    }

    /// A definition for an instance that runs with other parameters than the configured ones. Only their digest is
    /// known.
    fn define_outdated(&mut self, current: Digest) -> Digest {
        let Some(mut definition) = self.state.definitions.get(&current).map(|stored| InstanceDefinition::clone(stored))
        else {
            return current;
        };
        definition.resource.params.insert("unknown".into(), "other parameters than the configured ones".into());
        self.state.store_definition(definition)
    }

    /// A definition for a running resource that is not configured any more.
    fn define_orphan(&mut self, history: &ResourceHistory<'a>) -> Digest {
        let class = history.el.attr("class").unwrap_or("ocf");
        let agent = agent_ref(class, history.el.attr("provider"), history.el.attr("type").unwrap_or(""));
        let resource = Resource {
            operations: crate::config::operations::to_spec_operations(&[], self.context.fencing_enabled),
            failure: FailurePolicy { threshold: INFINITE_FAILURES, timeout: Duration::ZERO },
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

/// Splits `id:N` into the id of a primitive and the number of its instance.
fn split_instance_id(id: &str) -> Option<(&str, u32)> {
    let (primitive_id, number) = id.rsplit_once(':')?;
    Some((primitive_id, number.parse().ok()?))
}

/// The document of a remote node that is only in the status section.
fn removed_remote_document(name: &str) -> NodeDocument {
    let node = NodeDefinition { connection: Some(name.into()), ..NodeDefinition::new(NodeRole::Remote) };
    NodeDocument { node, devices: BTreeMap::new() }
}

fn claim_failure(failure: HistoryFailure) -> ClaimFailure {
    ClaimFailure {
        action: failure.action,
        kind: failure.kind,
        at_ms: seconds_to_ms(failure.timestamp),
        text: format!("{} failed with {}", failure.action, failure.rc),
        blocked: failure.on_fail == OnFail::Block,
        fence: failure.on_fail == OnFail::Fence,
    }
}

/// Adds an override under the next free id.
pub(super) fn add_override(
    state: &mut State,
    scope: OverrideScope,
    kind: OverrideKind,
    reason: &str,
    expires_ms: Option<u64>,
) {
    let id = OverrideId(state.last_override.0 + 1);
    state.last_override = id;
    let by = OVERRIDE_AUTHOR.into();
    state.overrides.insert(id, Override { scope, kind, by, reason: reason.into(), since_ms: state.now_ms, expires_ms });
}

/// A made-up incarnation of a node, because a CIB does not record boots.
pub(super) fn incarnation(node: &str) -> Incarnation {
    Incarnation { boot: BootId::new(format!("cib-{node}")), counter: 1 }
}

/// Assigns numbers to the copies of anonymous clones.
#[derive(Default)]
struct InstanceNumbering<'a> {
    /// The key is the clone, the node, and how many copies of the same member the node had before.
    assigned: BTreeMap<(&'a str, usize, usize), u32>,
    /// The numbers that each clone has in use.
    used: BTreeMap<&'a str, BTreeSet<u32>>,
    /// How many copies of a member were seen on a node.
    occurrences: BTreeMap<(&'a str, usize), usize>,
}

impl<'a> InstanceNumbering<'a> {
    fn number_for(&mut self, clone: &'a str, member: &'a str, node: usize, recorded_number: Option<u32>) -> u32 {
        let nth = self.occurrences.entry((member, node)).or_default();
        let slot = (clone, node, *nth);
        *nth += 1;
        if let Some(number) = self.assigned.get(&slot) {
            return *number;
        }
        let used = self.used.entry(clone).or_default();
        let number = match recorded_number.filter(|number| !used.contains(number)) {
            Some(number) => number,
            None => (0..).find(|number| !used.contains(number)).unwrap_or(0),
        };
        used.insert(number);
        self.assigned.insert(slot, number);
        number
    }
}
