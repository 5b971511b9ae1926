//! Read-only queries on a [`State`] that several modules use.

pub use crate::claims::limits::ClaimLimits;

use super::{
    Claim, ClaimKey, FenceAttempt, Membership, NodeState, Override, OverrideKind, OverrideScope, ProbeKey, State,
    StoredNodeManifest,
};
use crate::Feature;
use hafen_model::{
    AttemptId, CloneMeta, Digest, InstanceDefinition, InstanceId, LogIndex, NodeId, NodeRole, OverrideId, ResourceId,
    Spec,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The definition of a resource in this spec. None: the spec has no such primitive.
pub fn definition_of(spec: &Spec, resource: &ResourceId) -> Option<InstanceDefinition> {
    definition_with_clone(spec, resource, spec.clone_of(resource).map(|(_, clone)| clone))
}

/// Like [`definition_of`], for callers that know the clone of the resource ([`Spec::clones_by_resource`]).
pub fn definition_with_clone(
    spec: &Spec,
    resource: &ResourceId,
    clone: Option<&hafen_model::CloneSpec>,
) -> Option<InstanceDefinition> {
    let mut definition = InstanceDefinition { resource: spec.resources.get(resource)?.clone(), clone: None };
    if let Some(clone) = clone {
        definition.clone = Some(CloneMeta {
            max: clone.max.unwrap_or_else(|| spec.resource_nodes().count() as u32),
            per_node: clone.per_node,
            promoted_max: clone.promotable.map(|promotable| promotable.max),
            promoted_per_node: clone.promotable.map_or(0, |promotable| promotable.per_node),
            notify: clone.notify,
            globally_unique: clone.globally_unique,
            interleave: clone.interleave,
            ordered: clone.ordered,
        });
    }
    Some(definition)
}

impl State {
    /// The spec (the compiled manifests) of the target.
    pub fn spec(&self) -> Option<&Arc<Spec>> {
        self.specs.get(&self.target.as_ref()?.spec)
    }

    /// The spec of the target, or None if the cluster lacks this feature.
    pub(crate) fn spec_if_has(&self, feature: Feature) -> Option<&Arc<Spec>> {
        if !self.has(feature) {
            return None;
        }
        self.spec()
    }

    /// The resources whose history has a failure. A resource occurs once for each such record.
    pub(crate) fn failed_resources(&self) -> impl Iterator<Item = &ResourceId> {
        self.history.iter().filter(|(_, history)| history.fail_count > 0).map(|(key, _)| &key.instance.resource)
    }

    /// Whether the target was accepted after the log entry with this index.
    pub(crate) fn has_new_target_since(&self, index: LogIndex) -> bool {
        self.target.as_ref().is_some_and(|target| target.accepted_at > index)
    }

    /// Whether two definitions with different names are the same service. The metadata of the target's agents says
    /// which parameters decide that.
    pub fn is_same_service(&self, old_definition: &InstanceDefinition, new_definition: &InstanceDefinition) -> bool {
        match self.spec() {
            Some(spec) => spec.is_same_service(&old_definition.resource, &new_definition.resource),
            None => old_definition.resource.identity_digest() == new_definition.resource.identity_digest(),
        }
    }

    /// Whether the node is a Pacemaker-style remote node, which is not a member of the cluster. The target's `Node`
    /// manifest decides, or else the last stored one.
    pub fn is_remote(&self, node: &NodeId) -> bool {
        if let Some(spec) = self.spec()
            && let Some(definition) = spec.nodes.get(node)
        {
            return definition.role == NodeRole::Remote;
        }
        self.node_document(node).is_some_and(|document| document.node.role == NodeRole::Remote)
    }

    /// The last known `Node` manifest of a node. It stays available after it was removed from git.
    pub(crate) fn node_document(&self, node: &NodeId) -> Option<&StoredNodeManifest> {
        self.nodes.get(node)?.document.as_deref()
    }

    /// The definition of a resource in the target, with its digest. A new start uses this definition.
    pub fn current_definition(&self, resource: &ResourceId) -> Option<(Digest, &Arc<InstanceDefinition>)> {
        let digest = self.current_definitions.get(resource)?;
        Some((*digest, self.definitions.get(digest)?))
    }

    /// [`hafen_model::Resource::identity_digest`] of the definition that a start or a probe would use.
    pub fn current_identity_digest(&self, resource: &ResourceId) -> Option<Digest> {
        self.current_definition(resource).map(|(_, definition)| definition.resource.identity_digest())
    }

    /// The live claims of all instances of a resource, on all nodes.
    pub fn claims_of<'a>(&'a self, resource: &'a ResourceId) -> impl Iterator<Item = (&'a ClaimKey, &'a Claim)> {
        let first_key = ClaimKey { instance: InstanceId::plain(resource.clone()), node: NodeId::default() };
        self.claims.range(first_key..).take_while(move |(key, _)| &key.instance.resource == resource)
    }

    /// Whether any instance of a resource has a claim.
    pub fn has_claims(&self, resource: &ResourceId) -> bool {
        self.claims_of(resource).next().is_some()
    }

    /// Whether an instance has claims, and all of them are `Running` without a failure.
    pub fn is_instance_running_and_idle(&self, instance: &InstanceId) -> bool {
        let mut claims = self.claims_of(&instance.resource).filter(|(key, _)| &key.instance == instance).peekable();
        claims.peek().is_some() && claims.all(|(_, claim)| claim.is_running_and_idle())
    }

    pub fn claims_on<'a>(&'a self, node: &'a NodeId) -> impl Iterator<Item = (&'a ClaimKey, &'a Claim)> {
        self.claims.iter().filter(move |(key, _)| &key.node == node)
    }

    /// Whether this node has reported that the resource does not run there. The report must be from its current boot
    /// and for the current definition.
    pub fn is_probed(&self, resource: &ResourceId, node: &NodeId) -> bool {
        let key = ProbeKey { resource: resource.clone(), node: node.clone() };
        let Some(probe) = self.probes.get(&key) else { return false };
        let Some(node_state) = self.nodes.get(node) else { return false };
        probe.incarnation.boot == node_state.incarnation.boot
            && probe.reading.proves_stopped()
            && self.current_identity_digest(resource) == Some(probe.identity)
    }

    /// The first node that has not yet reported whether a resource runs there. The resource may not be started anywhere
    /// before that.
    ///
    /// Only nodes that may run resources have to report, and only if they have joined and are neither `Left` nor proven
    /// off. A live claim on a node counts as a report, because the limits include it. For a node that cannot probe, see also
    /// [`Self::is_probe_replaced`].
    pub fn first_unprobed_node(&self, resource: &ResourceId) -> Option<&NodeId> {
        self.nodes.keys().find(|node| self.awaits_probe(resource, node))
    }

    /// The rule of [`Self::first_unprobed_node`] for one node.
    pub fn awaits_probe(&self, resource: &ResourceId, name: &NodeId) -> bool {
        self.must_report_probes(name)
            && !self.is_probed(resource, name)
            && self.claim_on(resource, name).is_none()
            && !self.spec().is_some_and(|spec| self.is_probe_replaced(spec, resource, name))
    }

    pub(crate) fn must_report_probes(&self, name: &NodeId) -> bool {
        let Some(node) = self.nodes.get(name) else { return false };
        match node.membership {
            Membership::Joining | Membership::Online | Membership::Suspect => node.may_run_resources(),
            Membership::Fenced | Membership::Left => false,
        }
    }

    pub fn is_online(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|node| node.membership == Membership::Online)
    }

    pub fn is_suspect(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|node| node.membership == Membership::Suspect)
    }

    pub fn suspect_nodes(&self) -> BTreeSet<NodeId> {
        self.nodes.keys().filter(|node| self.is_suspect(node)).cloned().collect()
    }

    /// The nodes that have joined the cluster and whose `Node` manifest gives them a vote.
    pub fn voters(&self) -> Vec<&NodeId> {
        self.spec().map(|spec| self.voters_of(spec)).unwrap_or_default()
    }

    pub(crate) fn voters_of<'a>(&self, spec: &'a Spec) -> Vec<&'a NodeId> {
        let voters = spec.nodes.iter().filter(|(name, node)| node.role.votes() && self.nodes.contains_key(*name));
        voters.map(|(name, _)| name).collect()
    }

    /// The attempt against this node that has no result yet.
    pub fn open_fence_attempt(&self, node: &NodeId) -> Option<(AttemptId, &FenceAttempt)> {
        let (id, attempt) = self.attempts.iter().rfind(|(_, attempt)| attempt.is_open_against(node))?;
        Some((*id, attempt))
    }

    /// The overrides with this scope, with their ids.
    pub fn overrides_of<'a>(&'a self, scope: &'a OverrideScope) -> impl Iterator<Item = (OverrideId, &'a Override)> {
        self.overrides
            .iter()
            .filter(move |(_, override_)| &override_.scope == scope)
            .map(|(id, override_)| (*id, override_))
    }

    /// The drain or shutdown override of this node, if there is one.
    pub fn drain_override(&self, node: &NodeId) -> Option<&Override> {
        self.node_overrides(node)
            .find(|override_| matches!(override_.kind, OverrideKind::Drain | OverrideKind::Shutdown))
    }

    pub fn is_shutting_down(&self, node: &NodeId) -> bool {
        self.node_overrides(node).any(|override_| override_.kind == OverrideKind::Shutdown)
    }

    /// The digest of one fencing level. It is the key of the record that this level was tested or vouched for, and it
    /// covers the agents, targets and non-secret parameters of its devices.
    pub fn fencing_level_digest(node: &NodeState, level: u32) -> Option<Digest> {
        let document = node.document.as_ref()?;
        let mut devices = Vec::new();
        for name in document.node.fencing.get(level as usize)? {
            if let Some(device) = document.devices.get(name) {
                devices.push((&device.agent, &device.params, &device.targets));
            }
        }
        Some(Digest::of(&postcard::to_vec(&devices).expect("strings and maps always serialise")))
    }
    /// The first claim of a resource on this node.
    pub fn claim_on<'a>(&'a self, resource: &'a ResourceId, node: &NodeId) -> Option<&'a Claim> {
        self.claims_of(resource).find(|(key, _)| key.node == *node).map(|(_, claim)| claim)
    }
}
