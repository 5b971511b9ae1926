//! Which resources hafen leaves alone, and what happens when it takes charge of them again.
//!
//! Invariant: whatever leaves a maintenance is probed on all nodes before it starts anywhere. People may have started,
//! stopped or moved it by hand. They may also have changed roles, so a promotable resource is left alone until each of
//! its replicas was monitored again.

use super::{
    Claim, ClaimKey, Failure, OpReport, Override, OverrideKind, Phase, SECTIONS_LEVEL, STRICT_LEVEL, Scope, State,
};
use hafen_model::{ActionKind, LogIndex, NodeId, ResourceId, Role, Spec};
use std::collections::BTreeSet;

impl State {
    /// Whether hafen keeps its hands off a resource on this node.
    pub fn is_hands_off(&self, resource: &ResourceId, node: &NodeId) -> bool {
        self.spec().is_none_or(|spec| self.leaves_alone(spec, resource, node))
    }

    /// Like [`State::is_hands_off`], under a spec that need not be the target. A service that still has a claim under its
    /// previous name is left alone as long as its new name is.
    pub fn leaves_alone(&self, spec: &Spec, resource: &ResourceId, node: &NodeId) -> bool {
        let is_left_alone = |name: &ResourceId| {
            is_unmanaged(spec, name)
                || self.awaited_monitors.contains_key(name)
                || self.maintenances().any(|o| covers(spec, &o.scope, name, node))
        };
        is_left_alone(resource) || self.new_name(spec, resource).is_some_and(is_left_alone)
    }

    pub(super) fn maintenances(&self) -> impl Iterator<Item = &Override> {
        self.overrides.values().filter(|o| o.kind == OverrideKind::Maintenance)
    }

    /// Has all nodes probe the resources that hafen does not manage yet, but will manage under the next spec.
    pub(super) fn probe_newly_managed(&mut self, next: &Spec) {
        let Some(now) = self.spec().cloned() else { return };
        let is_managed =
            |spec: &Spec, name: &ResourceId| spec.resources.contains_key(name) && !is_unmanaged(spec, name);
        let newly_managed = next.resources.keys().filter(|name| !is_managed(&now, name) && is_managed(next, name));
        let newly_managed: BTreeSet<&ResourceId> = newly_managed.collect();
        self.probes.retain(|key, _| !newly_managed.contains(&key.resource));
        self.await_monitors(|key| newly_managed.contains(&key.instance.resource));
        self.refuse_earlier_probes(newly_managed.into_iter().filter(|name| now.resources.contains_key(*name)));
    }

    /// Has all nodes probe the resources of an override that has ended, if it was a maintenance.
    pub(super) fn probe_after_maintenance(&mut self, over: &Override) {
        if over.kind != OverrideKind::Maintenance {
            return;
        }
        let Some(spec) = self.spec().cloned() else { return };
        let meant: Option<Vec<&ResourceId>> = match &over.scope {
            Scope::Resource(name) => Some(spec.primitives_of(name)),
            Scope::Cluster | Scope::Node(_) => None,
        };
        let is_meant = |name: &ResourceId| meant.as_ref().is_none_or(|list| list.contains(&name));
        self.probes.retain(|key, _| !is_meant(&key.resource));
        self.refuse_earlier_probes(spec.resources.keys().filter(|name| is_meant(name)));
        self.forgive(over, is_meant);
        self.await_monitors(|key| {
            is_meant(&key.instance.resource) && over.scope.node().is_none_or(|it| *it == key.node)
        });
    }

    /// Leaves the promotable resources of these claims alone until each claim was monitored again.
    fn await_monitors(&mut self, is_meant: impl Fn(&ClaimKey) -> bool) {
        if self.feature_level < STRICT_LEVEL {
            return;
        }
        for (key, claim) in self.claims.iter().filter(|(key, _)| is_meant(key)) {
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
    pub(super) fn take_awaited_monitor(&mut self, report: &OpReport) {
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
            self.asked_anew.extend(resources.map(|name| (name.clone(), self.index)));
        }
    }

    /// Forgets what monitors found during a maintenance: people stopped and started services by hand. The next monitor
    /// tells how they are now.
    fn forgive(&mut self, over: &Override, is_meant: impl Fn(&ResourceId) -> bool) {
        if self.feature_level < SECTIONS_LEVEL {
            return;
        }
        let looked = |failure: &Failure| matches!(failure.action, ActionKind::Monitor | ActionKind::Probe);
        for (key, claim) in &mut self.claims {
            let here = over.scope.node().is_none_or(|node| node == &key.node);
            let covered = here && is_meant(&key.instance.resource);
            let since = |failure: &&Failure| failure.at_ms >= over.since_ms && !failure.blocked && looked(failure);
            if covered && claim.phase == Phase::Running && claim.failure.as_ref().filter(since).is_some() {
                claim.failure = None;
                self.history.remove(key);
            }
        }
    }
}

pub(super) fn is_unmanaged(spec: &Spec, resource: &ResourceId) -> bool {
    spec.resources.get(resource).is_some_and(|resource| resource.maintenance || !resource.managed)
}

pub(super) fn covers(spec: &Spec, scope: &Scope, resource: &ResourceId, node: &NodeId) -> bool {
    match scope {
        Scope::Cluster => true,
        Scope::Node(name) => name == node,
        Scope::Resource(name) => spec.primitives_of(name).contains(&resource),
    }
}
