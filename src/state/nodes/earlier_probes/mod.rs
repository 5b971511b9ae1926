//! Keeps what a node has reported about a service, when a cleanup, a maintenance or a commit asks it to probe again.
//!
//! A lost node cannot answer, but it has started nothing since. So its earlier probe counts while it is suspect, and
//! follows the service through renames, changed parameters and reverts. The probes of all nodes are kept, because the
//! log learns of a loss only seconds later. The same holds for a node that has reported that it cannot run the probe.
//!
//! Invariants:
//! - an earlier probe ends with the node's next probe or claim of that resource, and whenever the service may have got
//!   there in another way: by a migration, by hand in a maintenance, or while no daemon ran;
//! - it never covers an address or a device that the node has not probed, or a new parameter that another resource uses
//!   on that node.

#[cfg(test)]
mod tests;

use crate::apply::ApplyContext;
use crate::maintenance::{is_unmanaged, scope_covers_resource};
use crate::{Claim, ClaimKey, EventKind, Feature, OverrideScope, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::exclusive::ExclusiveObject;
use hafen_model::{AgentRef, Digest, Incarnation, NodeId, Resource, ResourceId, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A node that becomes suspect later than this after a commit was still running at that commit.
const MAX_DETECTION_MS: u64 = 60_000;

/// A service, and the nodes that have found it stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierProbe {
    agent: AgentRef,
    params: BTreeMap<String, String>,
    nodes: BTreeSet<NodeId>,
    /// Those of `nodes` that cannot run the next probe.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    not_run: BTreeSet<NodeId>,
}

impl EarlierProbe {
    fn is_for(&self, resource: &Resource) -> bool {
        self.agent == resource.agent && self.params == resource.params
    }

    fn to_resource(&self) -> Resource {
        Resource { params: self.params.clone(), ..Resource::new(self.agent.clone()) }
    }
}

/// The nodes that have probed what a commit changes or removes, by all that can identify a service.
#[derive(Default)]
struct Predecessors {
    by_identity: BTreeMap<Digest, BTreeSet<NodeId>>,
    by_name_and_agent: BTreeMap<(ResourceId, AgentRef), BTreeSet<NodeId>>,
    /// An object that no node has probed has an empty set.
    by_object: BTreeMap<ExclusiveObject, BTreeSet<NodeId>>,
}

impl Predecessors {
    fn add(&mut self, spec: &Spec, name: &ResourceId, resource: &Resource, nodes: &BTreeSet<NodeId>) {
        self.by_identity.entry(resource.identity_digest()).or_default().extend(nodes.iter().cloned());
        self.by_name_and_agent.entry((name.clone(), resource.agent.clone())).or_default().extend(nodes.iter().cloned());
        for object in spec.exclusive_objects(resource) {
            self.by_object.entry(object).or_default().extend(nodes.iter().cloned());
        }
    }

    fn nodes_that_probed(&self, spec: &Spec, name: &ResourceId, resource: &Resource) -> BTreeSet<NodeId> {
        let objects = spec.exclusive_objects(resource);
        let mut candidates = vec![
            self.by_identity.get(&resource.identity_digest()),
            self.by_name_and_agent.get(&(name.clone(), resource.agent.clone())),
        ];
        candidates.extend(objects.iter().map(|object| self.by_object.get(object)));
        let mut nodes = BTreeSet::from_iter(candidates.into_iter().flatten().flatten().cloned());
        for object in &objects {
            match self.by_object.get(object) {
                Some(probed_nodes) => nodes.retain(|node| probed_nodes.contains(node)),
                None if object.is_per_node() || planted(Planted::NewAddressCountsAsProbed) => {}
                None => nodes.clear(),
            }
        }
        nodes
    }
}

impl State {
    /// Whether a node that cannot probe a resource of this spec is known not to run it.
    pub fn is_probe_replaced(&self, spec: &Spec, name: &ResourceId, node: &NodeId) -> bool {
        let is_lost = self.is_suspect(node);
        if is_lost && self.lease_expiry(node).is_some() && self.does_expiry_replace_probe(spec, name, node) {
            return true;
        }
        let Some(probe) = self.earlier_probe(spec, name) else { return false };
        if is_lost { probe.nodes.contains(node) } else { probe.not_run.contains(node) }
    }

    fn earlier_probe(&self, spec: &Spec, name: &ResourceId) -> Option<&EarlierProbe> {
        let (probes, resource) = (self.earlier_probes.get(name)?, spec.resources.get(name)?);
        probes.iter().find(|probe| probe.is_for(resource))
    }

    /// Whether a [`crate::Command::ProbeNotRun`] would end the wait for this probe.
    pub fn can_replace_probe(&self, name: &ResourceId, node: &NodeId) -> bool {
        let probe = self.spec().and_then(|spec| self.earlier_probe(spec, name));
        probe.is_some_and(|probe| probe.nodes.contains(node) && !probe.not_run.contains(node))
    }

    /// The nodes that have reported that they cannot run this probe. Nothing waits for them, and they keep trying.
    pub fn nodes_with_probe_not_run(&self, spec: &Spec, name: &ResourceId) -> impl Iterator<Item = &NodeId> {
        self.earlier_probe(spec, name).into_iter().flat_map(|probe| &probe.not_run)
    }

    /// A node whose probe is missing for a start or a migration to `key`. That node's own probe has no replacement.
    pub(crate) fn first_unprobed_node_for(&self, key: &ClaimKey) -> Option<&NodeId> {
        let name = &key.instance.resource;
        let mut nodes = self.spec().into_iter().flat_map(|spec| self.nodes_with_probe_not_run(spec, name));
        self.first_unprobed_node(name).or_else(|| nodes.find(|node| **node == key.node))
    }

    pub(crate) fn apply_probe_not_run(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        name: &ResourceId,
        node: &NodeId,
        incarnation: &Incarnation,
    ) -> Result<(), Refusal> {
        self.check_current_daemon_run(node, incarnation)?;
        if !self.can_replace_probe(name, node) {
            return Err(Refusal::StaleObservation);
        }
        for probe in self.earlier_probes.get_mut(name).into_iter().flatten() {
            if probe.nodes.contains(node) {
                probe.not_run.insert(node.clone());
            }
        }
        let text = format!("{node} cannot run the probe of {name}, so its earlier probe counts");
        ctx.emit_event(EventKind::Failed, Some(node), None, text);
        Ok(())
    }

    /// Keeps these probes, which are about to be discarded or outdated.
    pub(crate) fn keep_probes(&mut self, is_kept: impl Fn(&ResourceId, &NodeId) -> bool) {
        let Some(spec) = self.spec_if_has(Feature::EarlierProbes).cloned() else { return };
        for (name, resource) in &spec.resources {
            let mut nodes = BTreeSet::new();
            for node in self.nodes.keys() {
                if is_kept(name, node) && self.does_probe_stay_true(&spec, name, node) {
                    nodes.insert(node.clone());
                }
            }
            self.add_earlier_probe(name, resource, nodes);
        }
    }

    /// Call this after the end of a claim whose service is known to be stopped. That is as good as a probe, even if a
    /// cleanup or a commit asks for another one.
    pub(crate) fn keep_probe_of_ended_claim(&mut self, key: &ClaimKey, definition: Digest) {
        let (name, node) = (&key.instance.resource, &key.node);
        let Some(spec) = self.spec_if_has(Feature::EarlierProbes).cloned() else { return };
        let (Some(resource), Some(claimed)) = (spec.resources.get(name), self.definitions.get(&definition).cloned())
        else {
            return;
        };
        let was_in_maintenance = self.is_unmanaged_on(name, node) || self.awaited_monitors.contains_key(name);
        if was_in_maintenance || !self.awaits_probe(name, node) {
            return;
        }
        let mut predecessors = Predecessors::default();
        predecessors.add(&spec, name, &claimed.resource, &[node.clone()].into());
        self.add_earlier_probe(name, resource, predecessors.nodes_that_probed(&spec, name, resource));
        self.forget_probes_where_params_are_in_use(&spec, name, &claimed.resource);
    }

    /// During a maintenance, people may move a service to any node. The end of a node's own maintenance forgets all its
    /// probes anyway.
    fn does_probe_stay_true(&self, spec: &Spec, name: &ResourceId, node: &NodeId) -> bool {
        let own_scope = OverrideScope::Node(node.clone());
        let mut scopes = self.maintenance_overrides().map(|maintenance| &maintenance.scope);
        let is_in_maintenance = is_unmanaged(spec, name)
            || scopes.any(|scope| *scope != own_scope && self.may_be_moved_by_hand(spec, scope, name));
        !is_in_maintenance && self.claim_on(name, node).is_none() && self.is_probed(name, node)
    }

    /// The maintenance of a node leaves a service alone that hafen runs only on other nodes.
    fn may_be_moved_by_hand(&self, spec: &Spec, maintenance: &OverrideScope, name: &ResourceId) -> bool {
        match maintenance {
            OverrideScope::Node(node) => !self.has_claims(name) || self.claim_on(name, node).is_some(),
            OverrideScope::Cluster | OverrideScope::Resource(_) => scope_covers_resource(spec, maintenance, name),
        }
    }

    /// Call this before the end of a maintenance discards the probes.
    pub(crate) fn keep_probes_after_maintenance(&mut self, spec: &Spec, scope: &OverrideScope) {
        let is_kept = |name: &&ResourceId| {
            scope_covers_resource(spec, scope, name) && !self.may_be_moved_by_hand(spec, scope, name)
        };
        let kept_names = BTreeSet::from_iter(spec.resources.keys().filter(is_kept));
        self.keep_probes(|name, _| kept_names.contains(name));
    }

    fn add_earlier_probe(&mut self, name: &ResourceId, resource: &Resource, nodes: BTreeSet<NodeId>) {
        if nodes.is_empty() {
            return;
        }
        let probes = self.earlier_probes.entry(name.clone()).or_default();
        match probes.iter_mut().find(|probe| probe.is_for(resource)) {
            Some(probe) => probe.nodes.extend(nodes),
            None => probes.push(EarlierProbe {
                agent: resource.agent.clone(),
                params: resource.params.clone(),
                nodes,
                not_run: BTreeSet::new(),
            }),
        }
    }

    /// Call this before a maintenance begins. Only the nodes that are lost already stay out of it.
    pub(crate) fn keep_probes_through_maintenance(&mut self, scope: &OverrideScope) {
        let Some(spec) = self.spec().cloned() else { return };
        let is_covered = |name: &ResourceId| scope_covers_resource(&spec, scope, name);
        let lost_nodes = self.suspect_nodes();
        self.forget_earlier_probes(|name, _, node| is_covered(name) && !lost_nodes.contains(node));
        self.keep_probes(|name, node| lost_nodes.contains(node) && is_covered(name));
    }

    /// Lets the probes follow their services into the next spec. Call it while the previous spec is still the target.
    pub(crate) fn carry_probes_over(&mut self, next_spec: &Spec) {
        let Some(spec) = self.spec_if_has(Feature::EarlierProbes).cloned() else { return };
        let lost_nodes = self.suspect_nodes();
        if !self.is_target_recent(self.now_ms) {
            let silent_nodes = &lost_nodes | &self.nodes_without_first_probe(&spec);
            self.forget_earlier_probes(|name, probe, node| {
                !is_in_spec(&spec, name, probe) && !silent_nodes.contains(node)
            });
        }
        let changed_names = changed_resources(&spec, next_spec);
        self.keep_probes(|name, _| changed_names.contains(name) || is_unmanaged(next_spec, name));

        let mut predecessors = Predecessors::default();
        for name in &changed_names {
            predecessors.add(next_spec, name, &spec.resources[*name], &BTreeSet::new());
        }
        for (name, probes) in &self.earlier_probes {
            for probe in probes.iter().filter(|probe| !is_in_spec(next_spec, name, probe)) {
                predecessors.add(next_spec, name, &probe.to_resource(), &probe.nodes);
            }
        }
        for name in changed_resources(next_spec, &spec) {
            let resource = &next_spec.resources[name];
            self.add_earlier_probe(name, resource, predecessors.nodes_that_probed(next_spec, name, resource));
            if let Some(previous) = spec.resources.get(name) {
                self.forget_probes_where_params_are_in_use(next_spec, name, previous);
            }
        }
        self.forget_earlier_probes(|name, _, node| is_unmanaged(next_spec, name) && !lost_nodes.contains(node));
    }

    /// If its agent declares nothing unique, any new parameter of a resource may name what another one still runs, such as
    /// its port.
    fn forget_probes_where_params_are_in_use(&mut self, spec: &Spec, name: &ResourceId, previous: &Resource) {
        let resource = &spec.resources[name];
        if self.earlier_probe(spec, name).is_none() || !spec.exclusive_objects(resource).is_empty() {
            return;
        }
        let new_params =
            Vec::from_iter(resource.params.iter().filter(|(param, value)| previous.params.get(*param) != Some(value)));
        let mut nodes = BTreeSet::new();
        for (key, claim) in self.claims.iter().filter(|(key, _)| key.instance.resource != *name) {
            let Some(other) = self.definitions.get(&claim.definition).map(|it| &it.resource) else { continue };
            let shares_param = new_params.iter().any(|(param, value)| other.params.get(*param) == Some(value));
            if other.agent == resource.agent && (shares_param || other.params == resource.params) {
                nodes.insert(key.node.clone());
            }
        }
        if !nodes.is_empty() {
            self.forget_earlier_probes(|other, probe, node| {
                other == name && probe.is_for(resource) && nodes.contains(node)
            });
        }
    }

    /// The nodes that have yet to probe something new. A rollback must not wait for them, as the commit has.
    fn nodes_without_first_probe(&self, spec: &Spec) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        // Most commits are spared the search.
        if self.earlier_probes.is_empty() {
            return nodes;
        }
        for name in spec.resources.keys().filter(|name| self.earlier_probe(spec, name).is_none()) {
            nodes.extend(self.nodes.keys().filter(|node| self.awaits_probe(name, node)).cloned());
        }
        nodes
    }

    pub(crate) fn update_suspect_since(&mut self) {
        if !self.has(Feature::EarlierProbes) {
            return;
        }
        self.suspect_since.retain(|name, _| self.nodes.get(name).is_some_and(|node| node.suspicion.is_some()));
        for (name, node) in &self.nodes {
            if node.suspicion.is_some() && !self.suspect_since.contains_key(name) {
                self.suspect_since.insert(name.clone(), self.index);
            }
        }
    }

    /// Call this when a node becomes suspect. People may have started by hand what had left git long before.
    pub(crate) fn forget_probes_of_removed_services(&mut self, lost_node: &NodeId, at_ms: u64) {
        let Some(spec) = self.spec().cloned() else { return };
        if !self.is_target_recent(at_ms) {
            self.forget_earlier_probes(|name, probe, node| node == lost_node && !is_in_spec(&spec, name, probe));
        }
    }

    /// Whether a node may have been lost before the last commit, and not be suspect yet.
    pub(crate) fn is_target_recent(&self, at_ms: u64) -> bool {
        self.target.as_ref().is_some_and(|target| at_ms <= target.accepted_ms.saturating_add(MAX_DETECTION_MS))
    }

    /// The service of a claim that has ended without its node may still run there, under any of its names.
    pub(crate) fn forget_probes_of_claimed_service(&mut self, claim: &Claim, claimed_node: &NodeId) {
        let (Some(spec), Some(definition)) = (self.spec().cloned(), self.definitions.get(&claim.definition).cloned())
        else {
            return;
        };
        self.forget_earlier_probes(|name, probe, node| {
            node == claimed_node
                && !is_in_spec(&spec, name, probe)
                && spec.is_same_service(&probe.to_resource(), &definition.resource)
        });
    }

    /// Unlike [`Self::forget_earlier_probes`], this does not read all of them.
    pub(crate) fn forget_earlier_probe(&mut self, name: &ResourceId, node: &NodeId) {
        let Some(probes) = self.earlier_probes.get_mut(name) else { return };
        for probe in probes.iter_mut() {
            probe.nodes.remove(node);
            probe.not_run.remove(node);
        }
        probes.retain(|probe| !probe.nodes.is_empty());
        if probes.is_empty() {
            self.earlier_probes.remove(name);
        }
    }

    pub(crate) fn forget_earlier_probes(&mut self, is_forgotten: impl Fn(&ResourceId, &EarlierProbe, &NodeId) -> bool) {
        for (name, probes) in &mut self.earlier_probes {
            for probe in probes.iter_mut() {
                let mut nodes = std::mem::take(&mut probe.nodes);
                nodes.retain(|node| !is_forgotten(name, probe, node));
                probe.not_run.retain(|node| nodes.contains(node));
                probe.nodes = nodes;
            }
            probes.retain(|probe| !probe.nodes.is_empty());
        }
        self.earlier_probes.retain(|_, probes| !probes.is_empty());
    }
}

fn is_in_spec(spec: &Spec, name: &ResourceId, probe: &EarlierProbe) -> bool {
    spec.resources.get(name).is_some_and(|resource| probe.is_for(resource))
}

/// The resources of `spec` that the other spec lacks, or has with another agent or other parameters.
fn changed_resources<'a>(spec: &'a Spec, other_spec: &Spec) -> BTreeSet<&'a ResourceId> {
    let mut names = BTreeSet::new();
    for (name, resource) in &spec.resources {
        let other = other_spec.resources.get(name);
        if other.is_none_or(|other| other.agent != resource.agent || other.params != resource.params) {
            names.insert(name);
        }
    }
    names
}
