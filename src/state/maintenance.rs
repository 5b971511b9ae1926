//! Which resources hafen does not manage, and what happens when it manages them again.
//!
//! Invariant: a resource that leaves maintenance is probed before it starts anywhere, on all nodes that were not
//! lost before. People may have started, stopped or moved it by hand. They may also have changed roles, so a
//! promotable resource stays unmanaged until each of its replicas was monitored again. So does a resource that has
//! failed during the maintenance.

use super::{Claim, ClaimKey, Membership, OperationReport, Override, OverrideKind, OverrideScope, Phase, State};
use crate::Feature;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, LogIndex, NodeId, ResourceId, Role, Spec};
use std::collections::BTreeSet;

impl State {
    /// Whether hafen must not start, stop or recover a resource on this node.
    pub fn is_unmanaged_on(&self, resource: &ResourceId, node: &NodeId) -> bool {
        self.spec().is_none_or(|spec| self.is_unmanaged_in_spec(spec, resource, node))
    }

    /// Like [`State::is_unmanaged_on`], under a spec that need not be the target. A service that still has a claim
    /// under its previous name is unmanaged as long as its new name is.
    pub fn is_unmanaged_in_spec(&self, spec: &Spec, resource: &ResourceId, node: &NodeId) -> bool {
        self.is_resource_name_unmanaged(spec, resource, node)
            || self
                .renamed_to(spec, resource)
                .is_some_and(|new_name| self.is_resource_name_unmanaged(spec, new_name, node))
    }

    fn is_resource_name_unmanaged(&self, spec: &Spec, name: &ResourceId, node: &NodeId) -> bool {
        is_unmanaged(spec, name)
            || self.awaited_monitors.contains_key(name)
            || self.maintenance_overrides().any(|override_| scope_covers(spec, &override_.scope, name, node))
    }

    /// Whether this node is in maintenance, and no operator has asked to fence it. Fencing would end services that the
    /// maintenance then keeps down.
    pub fn needs_operator_to_fence(&self, node: &NodeId) -> bool {
        self.is_node_in_maintenance(node)
            && !self.node_overrides(node).any(|override_| override_.kind.is_fence())
            && !planted(Planted::FencesInMaintenance)
    }

    /// Until an upgrade is finished, the log does not record that a lost primary in maintenance may write alone. Only
    /// fencing it at once then keeps a later failover from losing those writes.
    pub fn primary_to_fence_despite_maintenance(&self, resource: &ResourceId) -> Option<&NodeId> {
        let record = self.primaries.get(resource)?;
        let node = record.node.as_ref()?;
        let is_suspect = self.nodes.get(node)?.membership == Membership::Suspect;
        (!self.has(Feature::MaintenanceRefusesFencing) && is_suspect && !record.in_sync.is_empty()).then_some(node)
    }

    pub(super) fn maintenance_overrides(&self) -> impl Iterator<Item = &Override> {
        self.overrides.values().filter(|override_| override_.kind == OverrideKind::Maintenance)
    }

    /// Makes all nodes probe the resources that hafen does not manage yet, but will manage under the next spec.
    pub(super) fn reprobe_newly_managed(&mut self, next_spec: &Spec) {
        let Some(current_spec) = self.spec().cloned() else { return };
        let mut newly_managed = BTreeSet::new();
        for name in next_spec.resources.keys() {
            let was_managed = current_spec.resources.contains_key(name) && !is_unmanaged(&current_spec, name);
            if !was_managed && !is_unmanaged(next_spec, name) {
                newly_managed.insert(name);
            }
        }
        self.probes.retain(|key, _| !newly_managed.contains(&key.resource));
        self.require_monitors_after_maintenance(|key| newly_managed.contains(&key.instance.resource));
        self.require_comparison_of_unwatched_disks(|state, user, node| {
            newly_managed.contains(user) && current_spec.resources.contains_key(user) && state.is_daemon_away(node)
        });
        self.invalidate_running_probes(
            newly_managed.into_iter().filter(|name| current_spec.resources.contains_key(*name)),
        );
    }

    /// Makes all nodes probe the resources of an override that has ended, if it was a maintenance.
    pub(super) fn probe_after_maintenance(&mut self, maintenance: &Override) {
        if maintenance.kind != OverrideKind::Maintenance {
            return;
        }
        let Some(spec) = self.spec().cloned() else { return };
        let scope = &maintenance.scope;
        self.keep_probes_after_maintenance(&spec, scope);
        // Discard the probe results of all nodes, even if only one node was in maintenance. People may have moved a
        // service from that node to any other.
        self.probes.retain(|key, _| !scope_covers_resource(&spec, scope, &key.resource));
        if let OverrideScope::Node(name) = scope {
            self.forget_earlier_probes(|_, _, node| node == name);
        }
        self.invalidate_running_probes(spec.resources.keys().filter(|name| scope_covers_resource(&spec, scope, name)));
        self.clear_maintenance_failures(&spec, maintenance);
        self.require_monitors_after_maintenance(|key| scope_covers(&spec, scope, &key.instance.resource, &key.node));
        self.require_comparison_of_unwatched_disks(|state, user, node| {
            scope_covers(&spec, scope, user, node) && state.is_daemon_away(node)
        });
    }

    fn is_daemon_away(&self, node: &NodeId) -> bool {
        !self.is_online(node) || self.nodes.get(node).is_some_and(|node| node.restarting)
    }

    /// Keeps the promotable resources of these claims unmanaged until each claim was monitored again. So too stateless
    /// addresses, because one that runs with a lease ends the wait for the probes of lost nodes, and volumes, which
    /// somebody may have unmounted.
    fn require_monitors_after_maintenance(&mut self, is_affected: impl Fn(&ClaimKey) -> bool) {
        let mut keys = Vec::new();
        for (key, claim) in self.claims.iter().filter(|(key, _)| is_affected(key)) {
            let is_address_without_lease = self.is_stateless(&key.instance.resource)
                && self.floating_address_of(claim).is_some()
                && !self.is_claim_leased(key, claim);
            let is_volume = self
                .spec_if_has(Feature::WatchedDisks)
                .is_some_and(|spec| spec.volumes.contains_key(&key.instance.resource));
            if claim.role != Role::Started || is_address_without_lease || is_volume {
                keys.push(key.clone());
            }
        }
        self.await_monitors(keys);
    }

    /// Keeps the resources of these claims unmanaged until a monitor that begins after this log entry has reported.
    fn await_monitors(&mut self, keys: Vec<ClaimKey>) {
        if !self.has(Feature::MonitorsAfterMaintenance) {
            return;
        }
        for key in keys {
            self.awaited_monitors.entry(key.instance.resource).or_default().insert(key.node, self.index);
        }
    }

    /// Tells whether this claim must be monitored once after a maintenance. Returns the index of the log entry after
    /// which that monitor must begin.
    pub fn pending_post_maintenance_monitor(&self, key: &ClaimKey) -> Option<LogIndex> {
        self.awaited_monitors.get(&key.instance.resource)?.get(&key.node).copied()
    }

    /// Stops waiting for the monitor of a claim if this report began after the maintenance ended.
    pub(super) fn record_post_maintenance_monitor(&mut self, report: &OperationReport) {
        let is_fresh = self.pending_post_maintenance_monitor(&report.key).is_some_and(|since| since <= report.began);
        if is_fresh && let Some(nodes) = self.awaited_monitors.get_mut(&report.key.instance.resource) {
            nodes.remove(&report.key.node);
        }
    }

    /// Stops waiting for the post-maintenance monitors of instances that are offline, failed or not in the phase
    /// `Running`. Called after every accepted command.
    pub(super) fn expire_post_maintenance_monitors(&mut self) {
        let mut awaited_monitors = std::mem::take(&mut self.awaited_monitors);
        for (resource, nodes) in &mut awaited_monitors {
            nodes.retain(|node, _| {
                self.is_online(node) && self.claim_on(resource, node).is_some_and(Claim::is_running_and_idle)
            });
        }
        awaited_monitors.retain(|_, nodes| !nodes.is_empty());
        self.awaited_monitors = awaited_monitors;
    }

    /// Makes the state refuse probes of these resources that began before the current log entry. A probe that began
    /// during a maintenance may be reported after its end.
    fn invalidate_running_probes<'a>(&mut self, resources: impl Iterator<Item = &'a ResourceId>) {
        if self.has(Feature::MonitorsAfterMaintenance) {
            self.reprobe_since.extend(resources.map(|name| (name.clone(), self.index)));
        }
    }

    /// Clears the failures that monitors found during a maintenance, when people stopped and started services by hand.
    /// Nothing shows that such a service runs, so it stays unmanaged until a monitor has reported its current state.
    fn clear_maintenance_failures(&mut self, spec: &Spec, maintenance: &Override) {
        if !self.has(Feature::MaintenanceClearsFailures) {
            return;
        }
        let mut cleared_claims = Vec::new();
        for (key, claim) in &mut self.claims {
            let Some(failure) = &claim.failure else { continue };
            let is_from_monitor = matches!(failure.action, ActionKind::Monitor | ActionKind::Probe);
            if is_from_monitor
                && failure.at_ms >= maintenance.since_ms
                && !failure.blocked
                && claim.phase == Phase::Running
                && scope_covers(spec, &maintenance.scope, &key.instance.resource, &key.node)
            {
                claim.failure = None;
                self.history.remove(key);
                cleared_claims.push(key.clone());
            }
        }
        self.await_monitors(cleared_claims);
    }
}

/// Whether the manifests themselves take a resource out of hafen's control.
pub(super) fn is_unmanaged(spec: &Spec, resource: &ResourceId) -> bool {
    spec.resources.get(resource).is_some_and(|resource| resource.maintenance || !resource.managed)
}

/// Whether an override with this scope applies to a resource on this node.
pub(super) fn scope_covers(spec: &Spec, scope: &OverrideScope, resource: &ResourceId, node: &NodeId) -> bool {
    match scope {
        OverrideScope::Cluster => true,
        OverrideScope::Node(name) => name == node,
        OverrideScope::Resource(name) => spec.primitives_of(name).contains(&resource),
    }
}

/// Whether an override with this scope applies to a resource on at least one node.
pub(super) fn scope_covers_resource(spec: &Spec, scope: &OverrideScope, resource: &ResourceId) -> bool {
    match scope {
        OverrideScope::Cluster | OverrideScope::Node(_) => true,
        OverrideScope::Resource(name) => spec.primitives_of(name).contains(&resource),
    }
}
