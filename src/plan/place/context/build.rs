//! Builds a [`PlanContext`] from a spec and a state, in time linear in their size.

use crate::index::{CloneIdx, Idx, IndexVec, NodeIdx, PlacementUnitIdx, ResourceIdx};
use crate::pacemaker::quirks::{Quirk, Quirks};
use crate::pacemaker::remote::classify_remote_nodes;
use crate::pacemaker::tickets::apply_tickets;
use crate::place::context::{CloneInfo, LiveClaim, PlacementUnit, PlanContext, ResourceInfo};
use crate::place::file_sets::are_files_pending;
use crate::place::nodes::{NodeInfo, active_overrides, classify_nodes, mark_nodes_to_fence};
use crate::place::reasons::override_reason;
use hafen_model::{
    AgentRef, Bundle, BundlePart, MAX_CLONE_INSTANCES, MonitorResult, NodeId, QuorumLoss, Reason, Requires, ResourceId,
    Spec, TargetRole,
};
use hafen_state::{Override, OverrideKind, OverrideScope, Probe, ProbeKey, State};
use std::cell::OnceCell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, btree_map};
use std::iter::Peekable;

impl<'a> PlanContext<'a> {
    /// Indexes a spec and a state, and applies overrides, tickets and the loss of the quorum.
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
            placement_unit_of: IndexVec::filled(PlacementUnitIdx::new(0), spec.resources.len()),
            orphan_claims: Vec::new(),
            quirks: Quirks::for_cluster(spec, state),
            ticket_fence_reasons: BTreeMap::new(),
            silent_nodes: Vec::new(),
            uses_capacity: spec.resources.values().any(|resource| !resource.utilization.is_empty()),
        };
        ctx.add_resources();
        ctx.add_clones();
        ctx.add_placement_units();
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
                Some(Reason::FailedBlocked {
                    what: format!("{id} was active on too many nodes (multipleActive: StopOnly)"),
                })
            } else {
                None
            };
            let group_and_position = group_of_member.get(id).copied();
            self.resources.push(ResourceInfo {
                id,
                spec: resource,
                group: group_and_position.map(|(group, _)| group),
                position_in_group: group_and_position.map_or(0, |(_, position)| position),
                clone: None,
                stop_reason,
                is_managed: resource.managed && !resource.maintenance && !self.state.awaited_monitors.contains_key(id),
                is_in_maintenance: resource.maintenance,
                is_runnable: resource.agent.is_runnable() && resource.inside.is_none(),
                container: resource.inside.as_ref().and_then(|container| self.resource_indexes.get(container)).copied(),
                contained_resources: Vec::new(),
                instances_to_restart: Vec::new(),
                needs_cluster_node: is_fence_device(&resource.agent),
                is_remote_connection_resource: false,
                claims: Vec::new(),
                unprobed_nodes: Vec::new(),
                missing_agent_probes: Vec::new(),
                eligible_nodes: OnceCell::new(),
                file_set: self.spec.files.of_resource(id),
                next_node_to_update_files: OnceCell::new(),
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
            let resource_inside_container =
                bundle.and_then(|(name, bundle)| self.bundle_part(name, bundle, BundlePart::Inner));
            self.clones.push(CloneInfo {
                id: name,
                spec: clone,
                members,
                max_instances,
                max_per_node,
                lacks_ticket: false,
                bundle,
                connection,
                resource_inside_container,
            });
        }
    }

    fn bundle_part(&self, name: &ResourceId, bundle: &Bundle, wanted_part: BundlePart) -> Option<ResourceIdx> {
        let (_, id) = bundle.parts(name).into_iter().find(|(part, _)| *part == wanted_part)?;
        self.resource_indexes.get(&id).copied()
    }

    fn add_placement_units(&mut self) {
        for (clone, clone_info) in self.clones.iter_enumerated() {
            let unit = self.units.push(PlacementUnit::Clone(clone));
            for &member in &clone_info.members {
                self.placement_unit_of[member] = unit;
            }
        }
        for (resource, resource_info) in self.resources.iter_enumerated() {
            if resource_info.clone.is_none() {
                self.placement_unit_of[resource] = self.units.push(PlacementUnit::Primitive(resource));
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
            let Some(resource) = cursor.find(&key.instance.resource) else { continue };
            let Some(&node) = self.node_indexes.get(&key.node) else { continue };
            if record.stopped && self.is_failure_unexpired(resource, record) {
                let message = format!("{} failed on {} (onFail: Stop)", key.instance, key.node);
                self.resources[resource].stop_reason.get_or_insert(Reason::FailedBlocked { what: message });
            }
            self.resources[resource].history.push((node, record));
        }
    }

    /// Fills in `unprobed_nodes` and `missing_agent_probes` of each resource.
    ///
    /// Walks through resources and probes side by side, because both are sorted by resource name. Speed matters here,
    /// because there is a probe result for nearly every pair of a resource and a node.
    fn add_probes(&mut self) {
        let must_probe: IndexVec<NodeIdx, bool> = self.nodes.iter().map(NodeInfo::must_be_probed).collect();
        let current_boots: IndexVec<NodeIdx, _> =
            self.nodes.iter().map(|node| node.state.map(|state| &state.incarnation.boot)).collect();
        let node_ids: IndexVec<NodeIdx, &NodeId> = self.nodes.iter().map(|node| node.id).collect();
        let all_nodes = Vec::from_iter(node_ids.indexes());
        let lost_nodes = Vec::from_iter(node_ids.indexes().filter(|node| self.state.is_suspect(node_ids[*node])));
        let mut probes = self.state.probes.iter().peekable();
        let mut has_reported = IndexVec::filled(false, node_ids.len());
        for resource_info in &mut self.resources {
            has_reported.fill(false);
            let mut node_cursor = SortedNameCursor::new(&node_ids);
            let mut cached_identity_digest = None;
            while let Some((key, probe)) = next_probe_of(&mut probes, resource_info.id) {
                let Some(node) = node_cursor.find(&key.node) else { continue };
                let current_identity_digest =
                    *cached_identity_digest.get_or_insert_with(|| resource_info.spec.identity_digest());
                if current_boots[node] == Some(&probe.incarnation.boot) && probe.identity == current_identity_digest {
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
            let has_earlier_probes = self.state.earlier_probes.contains_key(resource_info.id);
            for &node in if has_earlier_probes { &all_nodes } else { &lost_nodes } {
                has_reported[node] |= self.state.is_probe_replaced(self.spec, resource_info.id, node_ids[node]);
            }
            // A running cluster does not probe resources that hafen cannot start, so nothing may wait for these probes.
            if !resource_info.is_runnable && !self.quirks.has(Quirk::RunsUnsupportedResources) {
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
        for override_entry in active_overrides(self.state) {
            match (&override_entry.scope, &override_entry.kind) {
                (OverrideScope::Resource(name), kind) => self.apply_resource_override(name, kind, override_entry),
                (OverrideScope::Cluster, OverrideKind::Maintenance) => {
                    for resource_info in &mut self.resources {
                        resource_info.is_managed = false;
                    }
                }
                // `classify_nodes` has already applied the overrides that concern nodes.
                (OverrideScope::Cluster | OverrideScope::Node(_), _) => {}
            }
        }
    }

    fn apply_resource_override(&mut self, name: &'a ResourceId, kind: &OverrideKind, override_entry: &'a Override) {
        for (position_in_group, resource) in self.members(name).into_iter().enumerate() {
            let resource_info = &mut self.resources[resource];
            if matches!(kind, OverrideKind::Stop) {
                resource_info.stop_reason = Some(override_reason(override_entry));
            }
            if matches!(kind, OverrideKind::Maintenance) {
                resource_info.is_in_maintenance = true;
                resource_info.is_managed = false;
            }
            // A move override applies only to the first member of a group, because the other members follow that one. A
            // ban applies to every member.
            let is_move = matches!(kind, OverrideKind::Move { .. }) && position_in_group == 0;
            if is_move || matches!(kind, OverrideKind::Ban { .. }) {
                resource_info.overrides.push(override_entry);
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
}

/// Finds names in a sorted list in one forward pass. Callers must look the names up in ascending order.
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

/// Takes the next probe result of `resource` from the sorted iterator. Skips the results of resources that are not in
/// the spec.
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

/// Whether the agent has the class `stonith`. Pacemaker's CIB describes fence devices as such resources.
fn is_fence_device(agent: &AgentRef) -> bool {
    match agent {
        AgentRef::Foreign { class, .. } => class == "stonith",
        AgentRef::Ocf { .. } | AgentRef::Systemd { .. } => false,
    }
}
