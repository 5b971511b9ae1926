//! Indexes the planning problem once, so that later steps refer to nodes, resources and clones by number.
//!
//! Input: spec and state. Output: a [`PlanContext`] that borrows both. Only the planner's results contain names again.
//!
//! A *unit* is what is placed as one: a single resource, or a whole clone. Each member of a group is a unit of its own;
//! colocations keep the members together.
//!
//! Deliberately absent: scores and decisions. Everything here is linear in the size of its input.

use crate::index::{CloneIdx, Idx, IndexVec, NodeIdx, NodeScores, ResourceIdx, UnitIdx};
use crate::pacemaker::quirks::{Quirk, Quirks};
use crate::pacemaker::remote::classify_remote_nodes;
use crate::pacemaker::tickets::apply_tickets;
use crate::place::file_sets::are_files_pending;
use crate::place::nodes::{NodeInfo, classify_nodes, is_failure_remembered, is_override_active, mark_nodes_to_fence};
use crate::place::reasons::override_reason;
use hafen_model::{
    AgentRef, Bundle, BundlePart, CloneSpec, DriftPolicy, FileSet, InstanceDefinition, InstanceId, Location, LogIndex,
    MAX_CLONE_INSTANCES, MonitorResult, NodeId, QuorumLoss, Reason, Requires, Resource, ResourceId, Score, Spec,
    TargetRole,
};
use hafen_state::{
    Assignment, Claim, ClaimKey, OpRecord, Override, OverrideKind, OverrideScope, Phase, Probe, ProbeKey, RELOAD_LEVEL,
    State,
};
use std::cell::OnceCell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, btree_map};
use std::iter::Peekable;

/// The input of one plan, indexed.
pub struct PlanContext<'a> {
    pub spec: &'a Spec,
    pub state: &'a State,
    /// The committed assignment, or one that the planner treats as committed.
    pub assignment: &'a BTreeMap<InstanceId, Assignment>,
    pub nodes: IndexVec<NodeIdx, NodeInfo<'a>>,
    pub node_indexes: BTreeMap<&'a NodeId, NodeIdx>,
    pub resources: IndexVec<ResourceIdx, ResourceInfo<'a>>,
    pub resource_indexes: BTreeMap<&'a ResourceId, ResourceIdx>,
    pub clones: IndexVec<CloneIdx, CloneInfo<'a>>,
    pub units: IndexVec<UnitIdx, PlacementUnit>,
    pub unit_of_resource: IndexVec<ResourceIdx, UnitIdx>,
    /// Claims on resources that are not in the spec.
    pub orphan_claims: Vec<LiveClaim<'a>>,
    /// In which respects this plan follows Pacemaker's rules.
    pub quirks: Quirks,
    /// At least one resource uses some of its node's capacity.
    pub uses_capacity: bool,
    /// Nodes that must be fenced because a ticket was lost, and the reason.
    pub ticket_fence_reasons: BTreeMap<NodeIdx, String>,
}

/// What the planner knows about one primitive.
pub struct ResourceInfo<'a> {
    pub id: &'a ResourceId,
    pub spec: &'a Resource,
    pub group: Option<&'a ResourceId>,
    /// Index within its group, from 0.
    pub position_in_group: usize,
    pub clone: Option<CloneIdx>,
    /// Why the resource must not run at all; None: it may run.
    pub stop_reason: Option<Reason>,
    /// False: the planner leaves the resource alone.
    pub is_managed: bool,
    /// hafen can probe and start this resource, not only plan it.
    pub is_runnable: bool,
    /// The container that this resource runs inside.
    pub container: Option<ResourceIdx>,
    /// The resources that run inside this one.
    pub contained_resources: Vec<ResourceIdx>,
    /// Copies that must restart because something inside them failed.
    pub instances_to_restart: Vec<Option<u32>>,
    /// May not run on remote nodes: connections, containers of guests, fence devices.
    pub needs_cluster_node: bool,
    /// It is the connection to a remote node.
    pub is_connection: bool,
    /// Sorted by instance and node.
    pub claims: Vec<LiveClaim<'a>>,
    /// Nodes, in order, that have not reported yet whether the resource runs there. It starts nowhere before they have.
    /// A claim counts as a report.
    pub unprobed_nodes: Vec<NodeIdx>,
    /// Probe results from nodes that lack the resource's agent, in order of node.
    pub missing_agent_probes: Vec<(NodeIdx, &'a Probe)>,
    /// The nodes where the manifests alone let the resource run. Computed only when needed, which is rare.
    pub eligible_nodes: OnceCell<Vec<NodeIdx>>,
    pub file_set: Option<&'a FileSet>,
    /// [`State::next_node_for_files`], computed when needed.
    pub file_update_node: OnceCell<Option<NodeId>>,
    /// The records of past operations, each with its node.
    pub history: Vec<(NodeIdx, &'a OpRecord)>,
    /// Location constraints with their names. Those of a group or clone belong to its first member.
    pub locations: Vec<(&'a str, &'a Location)>,
    /// The moves and bans of operators that are in force.
    pub overrides: Vec<&'a Override>,
}

/// A claim of the state, with its key and the index of its node.
#[derive(Clone, Copy)]
pub struct LiveClaim<'a> {
    pub key: &'a ClaimKey,
    pub node: NodeIdx,
    pub claim: &'a Claim,
}

impl<'a> ResourceInfo<'a> {
    /// The first claim on this node.
    pub fn claim_on(&self, node: NodeIdx) -> Option<&LiveClaim<'a>> {
        self.claims.iter().find(|live_claim| live_claim.node == node)
    }

    pub fn stickiness(&self) -> Score {
        Score::new(i64::from(self.spec.stickiness))
    }
}

impl CloneInfo<'_> {
    /// Whether a copy may have this number. Anonymous copies keep any number, even after `max` was lowered.
    pub fn allows_number(&self, number: u32) -> bool {
        !self.spec.globally_unique || (number as usize) < self.max_instances
    }
}

impl LiveClaim<'_> {
    /// Whether the claim is about to end (failed or stopping). It then does not count as a running copy.
    pub fn is_ending(&self) -> bool {
        self.claim.failure.is_some() || self.claim.phase == Phase::Stopping
    }
}

/// What the planner knows about one clone.
pub struct CloneInfo<'a> {
    pub id: &'a ResourceId,
    pub spec: &'a CloneSpec,
    /// The copied resource, or the members of the copied group, in order.
    pub members: Vec<ResourceIdx>,
    pub max_instances: usize,
    pub max_per_node: usize,
    /// The clone may not be promoted, because a ticket that this requires is not held.
    pub lacks_ticket: bool,
    /// Set if the clone represents a bundle: the bundle's name and definition.
    pub bundle: Option<(&'a ResourceId, &'a Bundle)>,
    /// Only for a bundle: `connection` leads into its containers, `inner` is the resource that runs inside them.
    pub connection: Option<ResourceIdx>,
    pub inner_resource: Option<ResourceIdx>,
}

/// What is placed as one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlacementUnit {
    Primitive(ResourceIdx),
    Clone(CloneIdx),
}

impl<'a> PlanContext<'a> {
    pub fn new(spec: &'a Spec, state: &'a State) -> Self {
        let nodes = classify_nodes(spec, state);
        let node_indexes = nodes.iter_enumerated().map(|(index, node)| (node.id, index)).collect();
        let resource_indexes: BTreeMap<_, _> =
            spec.resources.keys().enumerate().map(|(index, id)| (id, ResourceIdx::new(index))).collect();
        let mut ctx = Self {
            spec,
            state,
            assignment: &state.assignment,
            nodes,
            node_indexes,
            resources: IndexVec::with_capacity(spec.resources.len()),
            resource_indexes,
            clones: IndexVec::default(),
            units: IndexVec::default(),
            unit_of_resource: IndexVec::filled(UnitIdx::new(0), spec.resources.len()),
            orphan_claims: Vec::new(),
            quirks: Quirks::for_cluster(spec),
            ticket_fence_reasons: BTreeMap::new(),
            uses_capacity: spec.resources.values().any(|resource| !resource.utilization.is_empty()),
        };
        ctx.add_resources();
        ctx.add_clones();
        ctx.add_units();
        ctx.add_claims_and_history();
        ctx.add_probes();
        ctx.add_locations();
        ctx.add_overrides();
        apply_tickets(&mut ctx);
        ctx.apply_quorum_loss();
        ctx.add_remote_access();
        mark_nodes_to_fence(&mut ctx);
        classify_remote_nodes(&mut ctx);
        ctx
    }

    /// The same context, as if this assignment were committed.
    pub fn with_assignment<'b>(self, assignment: &'b BTreeMap<InstanceId, Assignment>) -> PlanContext<'b>
    where
        'a: 'b,
    {
        PlanContext { assignment, ..self }
    }

    fn add_resources(&mut self) {
        let mut group_of_member = BTreeMap::new();
        for (group, group_spec) in &self.spec.groups {
            for (position_in_group, member) in group_spec.members.iter().enumerate() {
                group_of_member.insert(member, (group, position_in_group));
            }
        }
        for (id, resource) in &self.spec.resources {
            let stop_reason = if resource.target_role == TargetRole::Stopped {
                Some(Reason::TargetRole)
            } else if self.state.halted.contains(id) {
                Some(Reason::FailedBlocked { what: format!("{id} ran more than once (multipleActive: StopOnly)") })
            } else {
                None
            };
            let membership = group_of_member.get(id).copied();
            self.resources.push(ResourceInfo {
                id,
                spec: resource,
                group: membership.map(|(group, _)| group),
                position_in_group: membership.map_or(0, |(_, position)| position),
                clone: None,
                stop_reason,
                is_managed: resource.managed && !resource.maintenance && !self.state.awaited_monitors.contains_key(id),
                is_runnable: resource.agent.is_runnable() && resource.inside.is_none(),
                container: resource.inside.as_ref().and_then(|container| self.resource_indexes.get(container)).copied(),
                contained_resources: Vec::new(),
                instances_to_restart: Vec::new(),
                needs_cluster_node: is_fence_device(&resource.agent),
                is_connection: false,
                claims: Vec::new(),
                unprobed_nodes: Vec::new(),
                missing_agent_probes: Vec::new(),
                eligible_nodes: OnceCell::new(),
                file_set: self.spec.files.of_resource(id),
                file_update_node: OnceCell::new(),
                history: Vec::new(),
                locations: Vec::new(),
                overrides: Vec::new(),
            });
        }
    }

    fn add_clones(&mut self) {
        let node_count = self.spec.resource_nodes().count();
        for (name, clone) in &self.spec.clones {
            let members = self.members(&clone.resource);
            let clone_index = CloneIdx::new(self.clones.len());
            let bundle = self.spec.bundles.get_key_value(name);
            for &member in &members {
                self.resources[member].clone = Some(clone_index);
                self.resources[member].is_runnable &= bundle.is_none();
            }
            let max_per_node = if clone.globally_unique { clone.per_node.max(1) as usize } else { 1 };
            let max_instances =
                clone.max.map_or(node_count, |max_instances| max_instances as usize).min(MAX_CLONE_INSTANCES as usize);
            let connection = bundle.and_then(|(name, bundle)| self.bundle_part(name, bundle, BundlePart::Connection));
            let inner_resource = bundle.and_then(|(name, bundle)| self.bundle_part(name, bundle, BundlePart::Inner));
            self.clones.push(CloneInfo {
                id: name,
                spec: clone,
                members,
                max_instances,
                max_per_node,
                lacks_ticket: false,
                bundle,
                connection,
                inner_resource,
            });
        }
    }

    fn bundle_part(&self, name: &ResourceId, bundle: &Bundle, wanted: BundlePart) -> Option<ResourceIdx> {
        let (_, id) = bundle.parts(name).into_iter().find(|(part, _)| *part == wanted)?;
        self.resource_indexes.get(&id).copied()
    }

    fn add_units(&mut self) {
        for (clone, clone_info) in self.clones.iter_enumerated() {
            let unit = self.units.push(PlacementUnit::Clone(clone));
            for &member in &clone_info.members {
                self.unit_of_resource[member] = unit;
            }
        }
        for (resource, resource_info) in self.resources.iter_enumerated() {
            if resource_info.clone.is_none() {
                self.unit_of_resource[resource] = self.units.push(PlacementUnit::Primitive(resource));
            }
        }
    }

    fn add_claims_and_history(&mut self) {
        let resource_ids: IndexVec<ResourceIdx, &ResourceId> = self.spec.resources.keys().collect();
        let mut cursor = SortedNameCursor::new(&resource_ids);
        for (key, claim) in &self.state.claims {
            let Some(&node) = self.node_indexes.get(&key.node) else { continue };
            let live_claim = LiveClaim { key, node, claim };
            match cursor.find(&key.instance.resource) {
                Some(resource) => self.resources[resource].claims.push(live_claim),
                None => self.orphan_claims.push(live_claim),
            }
        }
        let mut cursor = SortedNameCursor::new(&resource_ids);
        for (key, record) in &self.state.history {
            let (Some(resource), Some(&node)) = (cursor.find(&key.instance.resource), self.node_indexes.get(&key.node))
            else {
                continue;
            };
            if record.stopped && self.is_failure_remembered(resource, record) {
                let message = format!("{} failed on {} (onFail: Stop)", key.instance, key.node);
                self.resources[resource].stop_reason.get_or_insert(Reason::FailedBlocked { what: message });
            }
            self.resources[resource].history.push((node, record));
        }
    }

    /// Fills in `unprobed_nodes` and `missing_agent_probes` of each resource.
    ///
    /// Walks through resources and probes side by side, as both are in order of name. Most pairs of a resource and a
    /// node have a probe, so the probes are the largest part of the input.
    fn add_probes(&mut self) {
        let must_probe: IndexVec<NodeIdx, bool> = self.nodes.iter().map(NodeInfo::must_be_probed).collect();
        let boots: IndexVec<NodeIdx, _> =
            self.nodes.iter().map(|node| node.state.map(|state| &state.incarnation.boot)).collect();
        let node_ids: IndexVec<NodeIdx, &NodeId> = self.nodes.iter().map(|node| node.id).collect();
        let mut probes = self.state.probes.iter().peekable();
        let mut has_reported = IndexVec::filled(false, node_ids.len());
        for resource_info in &mut self.resources {
            has_reported.fill(false);
            let mut node_cursor = SortedNameCursor::new(&node_ids);
            let mut identity = None;
            while let Some((key, probe)) = next_probe_of(&mut probes, resource_info.id) {
                let Some(node) = node_cursor.find(&key.node) else { continue };
                let current_identity = *identity.get_or_insert_with(|| resource_info.spec.identity_digest());
                if boots[node] == Some(&probe.incarnation.boot) && probe.identity == current_identity {
                    has_reported[node] = probe.reading.proves_stopped();
                    if probe.reading == MonitorResult::NotInstalled
                        && !are_files_pending(self.spec, self.state, resource_info.id, &key.node)
                    {
                        resource_info.missing_agent_probes.push((node, probe));
                    }
                }
            }
            for live_claim in &resource_info.claims {
                has_reported[live_claim.node] = true;
            }
            // A running cluster does not probe resources that hafen cannot start, so nothing may wait for these probes.
            if !resource_info.is_runnable && self.state.is_from_live_cluster() {
                continue;
            }
            resource_info.unprobed_nodes =
                node_ids.indexes().filter(|node| must_probe[*node] && !has_reported[*node]).collect();
        }
    }

    fn add_locations(&mut self) {
        for (name, location) in &self.spec.locations {
            if let Some(first_member) = self.first_member_of(&location.resource) {
                self.resources[first_member].locations.push((name, location));
            }
        }
    }

    fn add_overrides(&mut self) {
        for override_entry in
            self.state.overrides.values().filter(|override_entry| is_override_active(self.state, override_entry))
        {
            match (&override_entry.scope, &override_entry.kind) {
                (OverrideScope::Resource(name), kind) => self.apply_resource_override(name, kind, override_entry),
                (OverrideScope::Cluster, OverrideKind::Maintenance) => {
                    for resource_info in &mut self.resources {
                        resource_info.is_managed = false;
                    }
                }
                // `classify_nodes` has already applied these.
                (OverrideScope::Cluster | OverrideScope::Node(_), _) => {}
            }
        }
    }

    /// Finds the connections and containers of remote nodes, and marks the resources that may not run on such nodes.
    fn add_remote_access(&mut self) {
        for resource in self.resources.indexes() {
            if let Some(container) = self.resources[resource].container {
                self.resources[container].contained_resources.push(resource);
            }
        }

        for node_info in &mut self.nodes {
            let Some(access) = &mut node_info.remote_access else { continue };
            let name = node_info.document.and_then(|document| document.connection.as_ref());
            access.connection = name.and_then(|name| self.resource_indexes.get(name)).copied();
            access.container = access.connection.and_then(|connection| self.resources[connection].container);
            if let Some(connection) = access.connection {
                self.resources[connection].is_connection = true;
            }
            for resource in [access.connection, access.container].into_iter().flatten() {
                self.resources[resource].needs_cluster_node = true;
            }
        }
    }

    /// If the quorum is lost, marks the resources that must stop.
    fn apply_quorum_loss(&mut self) {
        if !self.state.without_quorum {
            return;
        }
        for resource in self.resources.indexes() {
            let is_promotable = self.is_promotable(resource);
            let resource_info = &mut self.resources[resource];
            let needs_quorum = resource_info.spec.requires != Requires::Nothing;
            match resource_info.spec.quorum_loss {
                QuorumLoss::Demote if is_promotable => {}
                QuorumLoss::Stop | QuorumLoss::Demote if needs_quorum => {
                    resource_info.stop_reason.get_or_insert(Reason::NoQuorum);
                }
                QuorumLoss::Stop | QuorumLoss::Demote | QuorumLoss::Freeze | QuorumLoss::Fence => {}
            }
        }
    }

    /// Whether the lost quorum forbids to start or promote instances of this resource.
    pub fn is_frozen(&self, resource: ResourceIdx) -> bool {
        let spec = self.resources[resource].spec;
        let policy_freezes = match spec.quorum_loss {
            QuorumLoss::Freeze => true,
            // A resource that cannot be promoted stops instead.
            QuorumLoss::Demote => self.is_promotable(resource),
            QuorumLoss::Stop | QuorumLoss::Fence => false,
        };
        self.state.without_quorum && policy_freezes && spec.requires != Requires::Nothing
    }

    fn apply_resource_override(&mut self, name: &'a ResourceId, kind: &OverrideKind, override_entry: &'a Override) {
        for (position_in_group, resource) in self.members(name).into_iter().enumerate() {
            let resource_info = &mut self.resources[resource];
            if matches!(kind, OverrideKind::Stop) {
                resource_info.stop_reason = Some(override_reason(override_entry));
            }
            if matches!(kind, OverrideKind::Maintenance) {
                resource_info.is_managed = false;
            }
            // A move binds only the first member of a group, because the others follow it. A ban binds every member.
            let is_move = matches!(kind, OverrideKind::Move { .. }) && position_in_group == 0;
            if is_move || matches!(kind, OverrideKind::Ban { .. }) {
                resource_info.overrides.push(override_entry);
            }
        }
    }

    /// The primitives behind the name of a resource, group or clone, in order. Empty for an unknown name.
    pub fn members(&self, name: &ResourceId) -> Vec<ResourceIdx> {
        self.iter_members(name).collect()
    }

    pub fn first_member_of(&self, name: &ResourceId) -> Option<ResourceIdx> {
        self.iter_members(name).next()
    }

    pub fn last_member_of(&self, name: &ResourceId) -> Option<ResourceIdx> {
        self.iter_members(name).next_back()
    }

    fn iter_members<'s>(&'s self, name: &'s ResourceId) -> impl DoubleEndedIterator<Item = ResourceIdx> {
        let name = self.spec.clones.get(name).map_or(name, |clone| &clone.resource);
        let names = match self.spec.groups.get(name) {
            Some(group) => group.members.as_slice(),
            None => std::slice::from_ref(name),
        };
        names.iter().filter_map(|member| self.resource_indexes.get(member).copied())
    }

    /// The resource that represents a unit: its first member.
    pub fn first_member_of_unit(&self, unit: UnitIdx) -> Option<ResourceIdx> {
        match self.units[unit] {
            PlacementUnit::Primitive(resource) => Some(resource),
            PlacementUnit::Clone(clone) => self.clones[clone].members.first().copied(),
        }
    }

    /// The position of a resource among the members of its unit.
    pub fn position_in_unit(&self, resource: ResourceIdx) -> usize {
        let Some(clone) = self.resources[resource].clone else { return 0 };
        self.clones[clone].members.iter().position(|member| *member == resource).unwrap_or(0)
    }

    /// A score of zero for each node.
    pub fn zero_scores(&self) -> NodeScores {
        NodeScores::filled(Score::ZERO, self.nodes.len())
    }

    pub fn members_of_unit(&self, unit: UnitIdx) -> Vec<ResourceIdx> {
        match self.units[unit] {
            PlacementUnit::Primitive(resource) => vec![resource],
            PlacementUnit::Clone(clone) => self.clones[clone].members.clone(),
        }
    }

    /// The position of a unit among units of the same priority: the position of its document, or of its group's or
    /// clone's document.
    pub fn document_rank(&self, unit: UnitIdx) -> (u32, usize) {
        match self.units[unit] {
            PlacementUnit::Clone(clone) => (self.clones[clone].spec.rank, 0),
            PlacementUnit::Primitive(resource) => {
                match self.resources[resource].group.and_then(|group| self.spec.groups.get(group)) {
                    Some(group) => (group.rank, self.resources[resource].position_in_group),
                    None => (self.resources[resource].spec.rank, 0),
                }
            }
        }
    }

    /// The priority of a resource. A group is placed as one, so its first member's priority counts for all members.
    pub fn priority(&self, resource: ResourceIdx) -> i32 {
        let first_member = self.resources[resource].group.and_then(|group| self.first_member_of(group));
        self.resources[first_member.unwrap_or(resource)].spec.priority
    }

    /// A node's label as rules and colocations see it. An attribute set by an agent overrides the label in the node's
    /// document.
    pub fn label(&self, node: NodeIdx, name: &str) -> Option<&'a str> {
        let node_info = &self.nodes[node];
        match name {
            "#uname" => return Some(node_info.id.as_str()),
            "#is_dc" => {
                let is_leader = self.state.leader.as_ref().is_some_and(|leader| &leader.node == node_info.id);
                return Some(if is_leader { "true" } else { "false" });
            }
            "#kind" => {
                return Some(match node_info.remote_access {
                    Some(access) if access.container.is_some() => "container",
                    Some(_) => "remote",
                    None => "cluster",
                });
            }
            _ => {}
        }
        let attribute =
            node_info.state.and_then(|state| state.attributes.get(name).or(state.permanent_attributes.get(name)));
        attribute.or_else(|| node_info.document.and_then(|document| document.labels.get(name))).map(String::as_str)
    }

    /// Whether a location constraint selects a node: by name and labels and, in rules, by attributes and the time.
    pub fn location_selects(&self, location: &Location, node: NodeIdx, labels: &BTreeMap<String, String>) -> bool {
        location.nodes.matches(self.nodes[node].id, labels, &|name| self.label(node, name), self.now_secs())
    }

    /// Seconds since 1970.
    pub fn now_secs(&self) -> i64 {
        (self.state.now_ms / 1000) as i64
    }

    /// Whether the failure in a record has not expired yet.
    pub fn is_failure_remembered(&self, resource: ResourceIdx, record: &OpRecord) -> bool {
        is_failure_remembered(self.spec, self.state, self.resources[resource].id, record.last_failure_ms)
    }

    /// The name of one copy of a resource. The only instance of a resource that is not cloned has no number.
    pub fn instance_id(&self, resource: ResourceIdx, number: Option<u32>) -> InstanceId {
        InstanceId { resource: self.resources[resource].id.clone(), number }
    }

    /// The assigned node of a resource that is not cloned.
    pub fn assigned_node(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        let assignment = self.assignment.get(&self.instance_id(resource, None))?;
        self.node_indexes.get(&assignment.to.node).copied()
    }

    /// The instance that stands for a whole resource, for example in a probe. For a clone it is copy 0.
    pub fn representative_instance(&self, resource: ResourceIdx) -> InstanceId {
        self.instance_id(resource, self.resources[resource].clone.map(|_| 0))
    }

    /// The claims of one copy.
    pub fn claims_of(&self, resource: ResourceIdx, number: Option<u32>) -> &[LiveClaim<'a>] {
        let claims = &self.resources[resource].claims;
        let start = claims.partition_point(|live_claim| live_claim.key.instance.number < number);
        let count = claims[start..].partition_point(|live_claim| live_claim.key.instance.number == number);
        &claims[start..start + count]
    }

    /// Whether a claim was started with the parameters of the current definition.
    pub fn has_current_definition(&self, resource: ResourceIdx, claim: &Claim) -> bool {
        let Some(claimed_definition) = self.state.definitions.get(&claim.definition) else { return true };
        claimed_definition.resource.has_same_agent_and_params(self.resources[resource].spec)
            && self.agrees_on_promotable(resource, claimed_definition)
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

    /// Whether a node with this sum of scores may run an instance.
    pub fn score_allows_placement(&self, score: Score) -> bool {
        if self.quirks.has(Quirk::NegativeScoreBans) { score >= Score::ZERO } else { !score.is_never() }
    }

    /// When a release showed that a resource had stopped on a node. None: it did not stop there since the node booted.
    pub fn stopped_at(&self, resource: ResourceIdx, node: NodeIdx) -> Option<LogIndex> {
        let key = ProbeKey { resource: self.resources[resource].id.clone(), node: self.nodes[node].id.clone() };
        self.state.probes.get(&key).filter(|probe| probe.is_release()).map(|probe| probe.at)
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

    /// Whether a running instance can take over the changed definition by a reload, without a restart.
    pub fn can_reload(&self, resource: ResourceIdx, claim: &Claim) -> bool {
        let Some(claimed_definition) = self.state.definitions.get(&claim.definition) else { return false };
        self.state.feature_level >= RELOAD_LEVEL
            && self.agrees_on_promotable(resource, claimed_definition)
            && self.spec.reload(&claimed_definition.resource, self.resources[resource].spec).is_some()
    }

    pub fn is_promotable(&self, resource: ResourceIdx) -> bool {
        self.resources[resource].clone.is_some_and(|clone| self.clones[clone].spec.promotable.is_some())
    }
}

/// Finds names in a sorted list. Callers must look them up in the same order.
struct SortedNameCursor<'c, I, T> {
    names: &'c IndexVec<I, &'c T>,
    position: usize,
}

impl<'c, I: Idx, T: Ord> SortedNameCursor<'c, I, T> {
    fn new(names: &'c IndexVec<I, &'c T>) -> Self {
        Self { names, position: 0 }
    }

    fn find(&mut self, name: &T) -> Option<I> {
        while let Some(next_name) = self.names.get(I::new(self.position)) {
            match (*next_name).cmp(name) {
                Ordering::Less => self.position += 1,
                Ordering::Equal => return Some(I::new(self.position)),
                Ordering::Greater => return None,
            }
        }
        None
    }
}

/// The next probe of a resource. Skips probes of resources that are not in the spec.
fn next_probe_of<'a>(
    probes: &mut Peekable<btree_map::Iter<'a, ProbeKey, Probe>>,
    resource: &ResourceId,
) -> Option<(&'a ProbeKey, &'a Probe)> {
    loop {
        let (key, _) = probes.peek()?;
        match key.resource.cmp(resource) {
            Ordering::Less => {
                probes.next();
            }
            Ordering::Equal => return probes.next(),
            Ordering::Greater => return None,
        }
    }
}

/// Whether a resource represents a fence device, as in a CIB.
fn is_fence_device(agent: &AgentRef) -> bool {
    match agent {
        AgentRef::Foreign { class, .. } => class == "stonith",
        AgentRef::Ocf { .. } | AgentRef::Systemd { .. } => false,
    }
}
