//! Which resources hafen leaves alone, and what happens when it takes charge of them again.
//!
//! Invariant: whatever leaves a maintenance is probed on all nodes before it starts anywhere. People may have started,
//! stopped or moved it by hand. They may also have changed roles, so a promotable resource is left alone until each of
//! its replicas was monitored again.

use super::{
    Claim, ClaimFailure, ClaimKey, OpReport, Override, OverrideKind, OverrideScope, Phase, SECTIONS_LEVEL,
    STRICT_LEVEL, State,
};
use hafen_model::{ActionKind, LogIndex, NodeId, ResourceId, Role, Spec};
use std::collections::BTreeSet;

impl State {
    /// Whether hafen keeps its hands off a resource on this node.
    pub fn is_unmanaged_on(&self, resource: &ResourceId, node: &NodeId) -> bool {
        self.spec().is_none_or(|spec| self.is_unmanaged_under(spec, resource, node))
    }

    /// Like [`State::is_unmanaged_on`], under a spec that need not be the target. A service that still has a claim under its
    /// previous name is left alone as long as its new name is.
    pub fn is_unmanaged_under(&self, spec: &Spec, resource: &ResourceId, node: &NodeId) -> bool {
        let is_unmanaged_here = |name: &ResourceId| {
            is_unmanaged(spec, name)
                || self.awaited_monitors.contains_key(name)
                || self.maintenance_overrides().any(|override_| scope_covers(spec, &override_.scope, name, node))
        };
        is_unmanaged_here(resource) || self.renamed_to(spec, resource).is_some_and(is_unmanaged_here)
    }

    pub(super) fn maintenance_overrides(&self) -> impl Iterator<Item = &Override> {
        self.overrides.values().filter(|override_| override_.kind == OverrideKind::Maintenance)
    }

    /// Has all nodes probe the resources that hafen does not manage yet, but will manage under the next spec.
    pub(super) fn probe_newly_managed(&mut self, next_spec: &Spec) {
        let Some(current_spec) = self.spec().cloned() else { return };
        let is_managed =
            |spec: &Spec, name: &ResourceId| spec.resources.contains_key(name) && !is_unmanaged(spec, name);
        let newly_managed =
            next_spec.resources.keys().filter(|name| !is_managed(&current_spec, name) && is_managed(next_spec, name));
        let newly_managed: BTreeSet<&ResourceId> = newly_managed.collect();
        self.probes.retain(|key, _| !newly_managed.contains(&key.resource));
        self.await_monitors(|key| newly_managed.contains(&key.instance.resource));
        self.refuse_earlier_probes(newly_managed.into_iter().filter(|name| current_spec.resources.contains_key(*name)));
    }

    /// Has all nodes probe the resources of an override that has ended, if it was a maintenance.
    pub(super) fn probe_after_maintenance(&mut self, maintenance: &Override) {
        if maintenance.kind != OverrideKind::Maintenance {
            return;
        }
        let Some(spec) = self.spec().cloned() else { return };
        let affected_resources: Option<Vec<&ResourceId>> = match &maintenance.scope {
            OverrideScope::Resource(name) => Some(spec.primitives_of(name)),
            OverrideScope::Cluster | OverrideScope::Node(_) => None,
        };
        let is_affected =
            |name: &ResourceId| affected_resources.as_ref().is_none_or(|resources| resources.contains(&name));
        self.probes.retain(|key, _| !is_affected(&key.resource));
        self.refuse_earlier_probes(spec.resources.keys().filter(|name| is_affected(name)));
        self.clear_maintenance_failures(maintenance, is_affected);
        self.await_monitors(|key| {
            is_affected(&key.instance.resource) && maintenance.scope.node().is_none_or(|node| *node == key.node)
        });
    }

    /// Leaves the promotable resources of these claims alone until each claim was monitored again.
    fn await_monitors(&mut self, is_affected: impl Fn(&ClaimKey) -> bool) {
        if self.feature_level < STRICT_LEVEL {
            return;
        }
        for (key, claim) in self.claims.iter().filter(|(key, _)| is_affected(key)) {
            if claim.role != Role::Started {
                let nodes = self.awaited_monitors.entry(key.instance.resource.clone()).or_default();
                nodes.insert(key.node.clone(), self.index);
            }
        }
    }

    /// The entry after which a monitor of this claim must begin, if one is awaited.
    pub fn awaited_monitor(&self, key: &ClaimKey) -> Option<LogIndex> {
        self.awaited_monitors.get(&key.instance.resource)?.get(&key.node).copied()
    }

    /// Notes a report that may be an awaited monitor.
    pub(super) fn record_awaited_monitor(&mut self, report: &OpReport) {
        let is_fresh = self.awaited_monitor(&report.key).is_some_and(|since| since <= report.began);
        if let Some(nodes) = self.awaited_monitors.get_mut(&report.key.instance.resource).filter(|_| is_fresh) {
            nodes.remove(&report.key.node);
        }
    }

    /// Stops waiting for monitors that cannot come. Called after every accepted command.
    pub(super) fn expire_awaited_monitors(&mut self) {
        let mut awaited = std::mem::take(&mut self.awaited_monitors);
        for (resource, nodes) in &mut awaited {
            let is_monitored = |claim: &Claim| claim.phase == Phase::Running && claim.failure.is_none();
            nodes.retain(|node, _| self.is_online(node) && self.claim_on(resource, node).is_some_and(is_monitored));
        }
        awaited.retain(|_, nodes| !nodes.is_empty());
        self.awaited_monitors = awaited;
    }

    /// A probe that began during the maintenance may be reported after it.
    fn refuse_earlier_probes<'a>(&mut self, resources: impl Iterator<Item = &'a ResourceId>) {
        if self.feature_level >= STRICT_LEVEL {
            self.reprobe_since.extend(resources.map(|name| (name.clone(), self.index)));
        }
    }

    /// Forgets what monitors found during a maintenance: people stopped and started services by hand. The next monitor
    /// tells how they are now.
    fn clear_maintenance_failures(&mut self, maintenance: &Override, is_affected: impl Fn(&ResourceId) -> bool) {
        if self.feature_level < SECTIONS_LEVEL {
            return;
        }
        let is_from_monitor =
            |failure: &ClaimFailure| matches!(failure.action, ActionKind::Monitor | ActionKind::Probe);
        for (key, claim) in &mut self.claims {
            let is_on_node = maintenance.scope.node().is_none_or(|node| node == &key.node);
            let is_covered = is_on_node && is_affected(&key.instance.resource);
            let is_forgivable = |failure: &&ClaimFailure| {
                failure.at_ms >= maintenance.since_ms && !failure.blocked && is_from_monitor(failure)
            };
            if is_covered && claim.phase == Phase::Running && claim.failure.as_ref().filter(is_forgivable).is_some() {
                claim.failure = None;
                self.history.remove(key);
            }
        }
    }
}

pub(super) fn is_unmanaged(spec: &Spec, resource: &ResourceId) -> bool {
    spec.resources.get(resource).is_some_and(|resource| resource.maintenance || !resource.managed)
}

pub(super) fn scope_covers(spec: &Spec, scope: &OverrideScope, resource: &ResourceId, node: &NodeId) -> bool {
    match scope {
        OverrideScope::Cluster => true,
        OverrideScope::Node(name) => name == node,
        OverrideScope::Resource(name) => spec.primitives_of(name).contains(&resource),
    }
}
