//! Converts the status section to a state: nodes, claims, failure records and probes.
//!
//! The result is a [`State`] as if hafen had managed this cluster. A running resource becomes a claim, and a resource
//! that was seen stopped becomes a probe result. Fail counts and their consequences become failure records
//! (`OperationHistory`).
//!
//! Invariants: every claim has a definition; in a cloned group, all members on one node have the same replica number.
//!
//! The module `history` interprets each single operation history. The planner decides what follows from the state.

pub(crate) mod bundles;
mod claims;
mod codes;
pub(crate) mod history;
pub(crate) mod known_names;
pub(crate) mod migrations;
pub(crate) mod nodes;
pub(crate) mod primitive_index;
mod records;
pub(crate) mod sections;
pub(crate) mod unsupported;

use super::ImportContext;
use super::xml::XmlElement;
use crate::config::bundles::bundle_part_aliases;
use crate::config::nvpairs::{SettingValues, to_owned_map};
use crate::config::resources::CibPrimitive;
use crate::values::seconds_to_ms;
use hafen_model::{
    BootId, Incarnation, InstanceId, LogIndex, NodeDefinition, NodeId, NodeRole, OnFail, OverrideId, Resource,
    ResourceId, Spec,
};
use hafen_state::{
    ClaimKey, FEATURE_LEVEL, Membership, NodeState, Override, OverrideKind, OverrideScope, State, StateOrigin,
    StoredNodeManifest, Suspicion,
};
use history::{OperationHistoryContext, OperationHistorySummary};
use nodes::{CibNodeStatus, ImportedNode};
use primitive_index::{ConfiguredPrimitive, PrimitiveIndex};
use sections::{lrm_resources, node_states};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The log index given to all imported claims and probes. An imported state has no real Raft log.
pub(super) const PLACEHOLDER_LOG_INDEX: LogIndex = LogIndex(1);
/// The author of the imported overrides.
const IMPORTED_OVERRIDE_AUTHOR: &str = "the CIB";

pub(super) struct StatusReader<'s, 'a> {
    pub spec: &'s Spec,
    pub context: &'s ImportContext<'s, 'a>,
    pub nodes: &'s mut Vec<ImportedNode<'a>>,
    bundle_part_aliases: BTreeMap<&'a str, (&'a str, u32)>,
    pub state: State,
    primitives: PrimitiveIndex<'s, 'a>,
    /// The id and the made-up incarnation (boot id and daemon run) of each entry of `nodes`, in the same order.
    node_ids_and_incarnations: Vec<(NodeId, Incarnation)>,
    /// Whether the cluster option `maintenance-mode` is set.
    in_maintenance: bool,
}

/// An operation history (`lrm_resource`), with the node and the resource that it belongs to.
pub(super) struct ResourceOperationHistory<'a> {
    pub node_index: usize,
    /// The name of the primitive, without the replica number (`:N`).
    pub primitive_id: &'a str,
    pub instance_number: Option<u32>,
    /// The position of the primitive in the [`PrimitiveIndex`], or `None` if the primitive is not configured.
    pub primitive_index: Option<usize>,
    pub element: XmlElement<'a>,
    pub summary: OperationHistorySummary<'a>,
}

/// The primitive and replica that the id of an `lrm_resource` refers to.
struct ResolvedLrmResourceId<'a> {
    primitive_id: &'a str,
    instance_number: Option<u32>,
    /// The position of the primitive in the [`PrimitiveIndex`], or `None` if the primitive is not configured.
    primitive_index: Option<usize>,
}

impl<'s, 'a> StatusReader<'s, 'a> {
    pub fn new(spec: &'s Spec, context: &'s ImportContext<'s, 'a>, nodes: &'s mut Vec<ImportedNode<'a>>) -> Self {
        let mut state = State {
            feature_level: FEATURE_LEVEL,
            index: PLACEHOLDER_LOG_INDEX,
            now_ms: seconds_to_ms(context.now_secs.unwrap_or(0)),
            origin: StateOrigin::Cib,
            ..State::default()
        };
        state.store_spec_definitions(spec);
        let primitives = PrimitiveIndex::new(&spec.resources, context.cib_resources, &state);
        let names = nodes.iter().map(|node| context.node_properties[node.node_properties_index].name);
        let node_ids_and_incarnations = names.map(|name| (NodeId::new(name), incarnation(name))).collect();
        let in_maintenance = context.options.bool_or(&["maintenance-mode"], false);
        Self {
            spec,
            context,
            nodes,
            bundle_part_aliases: bundle_part_aliases(context.bundles),
            state,
            primitives,
            node_ids_and_incarnations,
            in_maintenance,
        }
    }

    pub fn read(mut self) -> State {
        let mut histories = self.read_histories();
        self.mark_unclean_nodes(&histories);
        // An unclean node will be fenced, so its failed resources only need a restart, whatever `on-fail` says.
        for history in &mut histories {
            if self.nodes[history.node_index].cib_status == CibNodeStatus::Unclean
                && let Some(failure) = &mut history.summary.failure
            {
                failure.on_fail = OnFail::Restart;
            }
        }
        self.add_node_states();
        self.add_overrides();
        self.add_fail_counts(&histories);
        for history in &histories {
            if history.primitive_index.is_some() && history.summary.has_failure_to_record() {
                self.record_lasting_failure_effects(history);
            }
        }
        self.add_claims(&histories);
        self.copy_promotion_scores_to_hosts(&histories);
        self.state
    }

    /// The name of the node at this index of `nodes`.
    fn node_name(&self, node_index: usize) -> &'a str {
        self.context.node_properties[self.nodes[node_index].node_properties_index].name
    }

    /// Resolves the id of a primitive, of a bundle's replica, or of a clone's instance (`id:N`).
    fn resolve_lrm_resource_id(&self, id: &'a str) -> ResolvedLrmResourceId<'a> {
        if let Some(index) = self.primitives.index_of(id) {
            return ResolvedLrmResourceId { primitive_id: id, instance_number: None, primitive_index: Some(index) };
        }
        let Some((primitive_id, number)) = self.bundle_part_aliases.get(id).copied().or_else(|| split_instance_id(id))
        else {
            return ResolvedLrmResourceId { primitive_id: id, instance_number: None, primitive_index: None };
        };
        ResolvedLrmResourceId {
            primitive_id,
            instance_number: Some(number),
            primitive_index: self.primitives.index_of(primitive_id),
        }
    }

    fn read_histories(&self) -> Vec<ResourceOperationHistory<'a>> {
        let history_count = self.nodes.iter().flat_map(|node| lrm_resources(node.state_element)).count();
        let mut histories = Vec::with_capacity(history_count);
        // Read the cluster nodes first: their histories show which remote nodes are connected.
        let (remote_nodes, cluster_nodes): (Vec<usize>, Vec<usize>) =
            (0..self.nodes.len()).partition(|node_index| self.nodes[*node_index].is_remote);
        for node_index in cluster_nodes.into_iter().chain(remote_nodes) {
            let node = &self.nodes[node_index];
            // Without fencing nobody can find out what still runs on a lost node, so its resources are assumed to be
            // stopped.
            if !self.context.is_fencing_enabled && self.is_node_lost(&histories, node) {
                continue;
            }
            for element in lrm_resources(node.state_element) {
                histories.push(self.read_resource_history(
                    element,
                    node_index,
                    self.replica_number_of_removed_bundle_node(element, node),
                ));
            }
        }
        self.add_container_histories(&mut histories);
        if self.context.scope.is_for_running() {
            // Otherwise a plan would stop what the manifests leave out.
            histories.retain(|history| !self.context.cib_resources.is_left_out(history.primitive_id));
        }
        // If several nodes run a resource, the node that comes first in the status section counts as its current node.
        let position_by_node_id: BTreeMap<&str, usize> =
            node_states(self.context.status).enumerate().map(|(position, state)| (state.id(), position)).collect();
        let node_status_positions: Vec<Option<&usize>> =
            self.nodes.iter().map(|node| position_by_node_id.get(node.state_element?.id())).collect();
        histories.sort_by_key(|history| node_status_positions[history.node_index]);
        histories
    }

    fn is_node_lost(&self, histories: &[ResourceOperationHistory<'a>], node: &ImportedNode<'a>) -> bool {
        if node.is_remote {
            return !self.is_remote_node_connected(histories, node);
        }
        matches!(node.cib_status, CibNodeStatus::Offline | CibNodeStatus::Unclean)
    }

    pub(super) fn read_resource_history(
        &self,
        element: XmlElement<'a>,
        node_index: usize,
        replica_number: Option<u32>,
    ) -> ResourceOperationHistory<'a> {
        let ResolvedLrmResourceId { primitive_id, instance_number, primitive_index } =
            self.resolve_lrm_resource_id(element.id());
        let instance_number = replica_number.or(instance_number);
        let configured_primitive = primitive_index.map(|index| &self.primitives[index]);
        let primitive = configured_primitive.map(|configured_primitive| configured_primitive.primitive);
        let history_context = OperationHistoryContext {
            operations: primitive.map_or(&[], |primitive| primitive.operations.as_slice()),
            is_fencing_enabled: self.context.is_fencing_enabled,
            is_promotable: configured_primitive.is_some_and(ConfiguredPrimitive::is_promotable),
            is_unmanaged: self.is_unmanaged(configured_primitive, node_index),
            recovers_via_container: configured_primitive
                .is_some_and(|configured_primitive| configured_primitive.recovers_via_container),
            is_fence_device: primitive.is_some_and(CibPrimitive::is_fence_device),
            params: primitive.filter(|primitive| !primitive.is_bundle_part()).map(|primitive| &primitive.params),
            failure_expiry_cutoff_secs: configured_primitive
                .and_then(|configured_primitive| self.failure_expiry_cutoff_secs(configured_primitive.resource)),
        };
        let summary = history::read_history(element, &history_context);
        ResourceOperationHistory { node_index, primitive_id, instance_number, primitive_index, element, summary }
    }

    fn is_unmanaged(&self, configured_primitive: Option<&ConfiguredPrimitive<'_, '_>>, node: usize) -> bool {
        let is_resource_unmanaged = configured_primitive.is_some_and(|configured_primitive| {
            !configured_primitive.resource.managed || configured_primitive.resource.maintenance
        });
        is_resource_unmanaged || self.nodes[node].in_maintenance || self.in_maintenance
    }

    /// The cutoff of the resource's `failure-timeout`, in seconds since 1970. Failures up to this time have expired.
    /// `None` if failures never expire or the current time is unknown.
    fn failure_expiry_cutoff_secs(&self, resource: &Resource) -> Option<i64> {
        let timeout_secs = resource.failure.timeout.as_secs() as i64;
        (timeout_secs > 0).then_some(self.context.now_secs?.saturating_sub(timeout_secs))
    }

    /// Marks an offline node as unclean if a managed resource last ran there: nobody knows whether it still does.
    fn mark_unclean_nodes(&mut self, histories: &[ResourceOperationHistory<'a>]) {
        if !self.context.is_fencing_enabled {
            return;
        }
        for history in histories.iter().filter(|history| history.summary.role.is_some()) {
            let is_managed = self.configured_primitive(history).is_none_or(|configured_primitive| {
                configured_primitive.resource.managed && !configured_primitive.resource.maintenance
            });
            let node = &mut self.nodes[history.node_index];
            if node.cib_status == CibNodeStatus::Offline && is_managed && !node.in_maintenance {
                node.cib_status = CibNodeStatus::Unclean;
            }
        }
    }

    fn add_node_states(&mut self) {
        for (node_index, node) in self.nodes.iter().enumerate() {
            let node_properties = &self.context.node_properties[node.node_properties_index];
            if node.state_element.is_none() && node.cib_status == CibNodeStatus::Offline {
                continue;
            }
            let (id, incarnation) = self.node_ids_and_incarnations[node_index].clone();
            let mut document = StoredNodeManifest::from_spec(self.spec, &id);
            if document.is_none() && !node.is_configured {
                document = Some(Arc::new(document_for_removed_remote_node(node_properties.name)));
            }
            let fenced_boots = node.is_fenced.then_some(incarnation.boot.clone()).into_iter().collect();
            let membership = match node.cib_status {
                CibNodeStatus::Online => Membership::Online,
                CibNodeStatus::Pending => Membership::Joining,
                // Without fencing nobody can prove that an unclean node is off, so Pacemaker just assumes it.
                CibNodeStatus::Unclean if !self.context.is_fencing_enabled => Membership::Left,
                CibNodeStatus::Unclean => Membership::Suspect,
                CibNodeStatus::Offline => Membership::Left,
            };
            let mut suspicion = None;
            if node.cib_status == CibNodeStatus::Unclean {
                let boot = incarnation.boot.clone();
                suspicion =
                    Some(Suspicion { number: 1, boot, since_ms: self.state.now_ms, reason: "not heard".into() });
            }

            let state = NodeState {
                membership,
                joined_at: PLACEHOLDER_LOG_INDEX,
                feature_level: FEATURE_LEVEL,
                recipient: None,
                attributes: self.with_unnumbered_promotion_scores(&node_properties.transient_attrs),
                permanent_attributes: self.with_unnumbered_promotion_scores(&node_properties.permanent_attrs),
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

    /// Copies node attributes, and also stores each promotion score `master-ID:N` as `master-ID`. Old agents appended
    /// the replica number N even for anonymous clones.
    fn with_unnumbered_promotion_scores(&self, attributes: &SettingValues<'_>) -> BTreeMap<String, String> {
        let mut all_attributes = to_owned_map(attributes);
        for (name, value) in attributes {
            if let Some(unnumbered_name) = self.unnumbered_promotion_score_name(name) {
                all_attributes.entry(unnumbered_name).or_insert_with(|| (*value).to_owned());
            }
        }
        all_attributes
    }

    /// `master-ID` for the attribute `master-ID:N` of an anonymous clone, and `None` for any other attribute.
    fn unnumbered_promotion_score_name(&self, attribute: &str) -> Option<String> {
        let (primitive_id, _) = split_instance_id(attribute.strip_prefix("master-")?)?;
        let cib_resources = self.context.cib_resources;
        let clone = cib_resources.clones.get(cib_resources.primitives.get(primitive_id)?.clone_id?)?;
        if clone.globally_unique { None } else { Some(format!("master-{primitive_id}")) }
    }

    fn add_overrides(&mut self) {
        let mut overrides = Vec::new();
        for node in self.nodes.iter() {
            let scope = OverrideScope::Node(NodeId::new(self.context.node_properties[node.node_properties_index].name));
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
        if self.context.is_fencing_enabled && self.spec.devices.is_empty() && !has_watchdog {
            overrides.push((OverrideScope::Cluster, OverrideKind::Maintenance, "there is no fence device"));
        }
        if self.in_maintenance {
            overrides.push((OverrideScope::Cluster, OverrideKind::Maintenance, "maintenance-mode"));
        }
        if self.context.options.bool_or(&["stop-all-resources"], false) {
            for resource_name in &self.context.cib_resources.top_level_resource_ids {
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
        let configured_id = self.primitives.get(resource).map(|configured_primitive| configured_primitive.id.clone());
        let resource = configured_id.unwrap_or_else(|| ResourceId::new(resource));
        ClaimKey { instance: InstanceId { resource, number }, node: self.node_ids_and_incarnations[node].0.clone() }
    }

    pub(super) fn is_cloned(&self, primitive_id: &str) -> bool {
        self.primitives.get(primitive_id).is_some_and(|configured_primitive| configured_primitive.clone.is_some())
    }

    fn is_unique(&self, primitive_id: &str) -> bool {
        self.primitives.get(primitive_id).is_some_and(ConfiguredPrimitive::is_unique)
    }

    fn configured_primitive(&self, history: &ResourceOperationHistory<'_>) -> Option<&ConfiguredPrimitive<'s, 'a>> {
        history.primitive_index.map(|primitive_index| &self.primitives[primitive_index])
    }
}

/// Splits `id:N` into the id of a primitive and the number of its instance.
fn split_instance_id(id: &str) -> Option<(&str, u32)> {
    let (primitive_id, number) = id.rsplit_once(':')?;
    Some((primitive_id, number.parse().ok()?))
}

/// The document of a remote node that is only in the status section.
fn document_for_removed_remote_node(name: &str) -> StoredNodeManifest {
    let node = NodeDefinition { connection: Some(name.into()), ..NodeDefinition::new(NodeRole::Remote) };
    StoredNodeManifest { node, devices: BTreeMap::new() }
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
    let author = IMPORTED_OVERRIDE_AUTHOR.into();
    state
        .overrides
        .insert(id, Override { scope, kind, by: author, reason: reason.into(), since_ms: state.now_ms, expires_ms });
}

/// A placeholder for a node's incarnation (its boot id and daemon run), because a CIB records neither.
pub(super) fn incarnation(node: &str) -> Incarnation {
    Incarnation { boot: BootId::new(format!("cib-{node}")), counter: 1 }
}
