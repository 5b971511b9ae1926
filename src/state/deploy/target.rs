//! The target: the commit that the cluster follows, and what a change of it means for the rest of the state.

pub use super::upload::{CHUNK_BYTES, spec_to_chunks};

use super::upload::spec_from_chunks;
use crate::apply::ApplyContext;
use crate::claims::reload::RELOAD_LEVEL;
use crate::query::definition_of;
use crate::{
    ClaimKey, EventKind, NodeDocument, OverrideKind, Phase, Refusal, SECTIONS_LEVEL, STRICT_LEVEL, State, Target,
};
use hafen_model::compat;
use hafen_model::planted::{Planted, planted};
use hafen_model::{Digest, FileSetId, InstanceDefinition, LogIndex, ResourceId, Revision, Spec};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A target that the cluster is about to follow.
pub(crate) struct AcceptedTarget {
    pub revision: Revision,
    pub digest: Digest,
    pub by: String,
    /// The cluster returns to this target because a later one was not good.
    pub is_rollback: bool,
}

impl State {
    pub(crate) fn apply_set_target(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        revision: &Revision,
        parent: Option<&Revision>,
        digest: Digest,
        actor: &str,
    ) -> Result<(), Refusal> {
        let current = self.target.as_ref().map(|target| &target.revision);
        if current == Some(revision) {
            // Somebody reset `main` to the commit to which the cluster had returned.
            self.rollout.git_tip = None;
            return Ok(());
        }
        if current != parent {
            return Err(Refusal::TargetMoved { current: current.cloned() });
        }
        if let Some(reason) = self.suspension_reason() {
            return Err(Refusal::NotAllowed { reason });
        }
        let spec = match (self.specs.get(&digest), self.uploads.get(&digest)) {
            (Some(spec), _) => Arc::clone(spec),
            (None, Some(upload)) if upload.chunks.len() as u32 == upload.total => {
                let mut spec = spec_from_chunks(digest, upload)?;
                // Nodes with older versions ignore the agents' metadata. Nothing may depend on it before all nodes can
                // read it.
                if self.feature_level < RELOAD_LEVEL {
                    spec.agents.clear();
                }
                Arc::new(spec)
            }
            (None, _) => return Err(Refusal::IncompleteSpec { digest }),
        };
        if let Some(held) = self.rollout.matching_hold(&spec) {
            return Err(Refusal::Held { revision: held.revision.clone(), reason: held.reason.clone() });
        }
        self.check_followable(&spec)?;
        self.uploads.remove(&digest);
        let previous_revision = self.target.as_ref().map(|target| target.revision.clone());
        let accepted = AcceptedTarget { revision: revision.clone(), digest, by: actor.to_owned(), is_rollback: false };
        self.switch_target(ctx, accepted, spec);
        ctx.emit_event(EventKind::Target, None, None, compat::new_target_event(revision, actor));
        self.update_commit_statuses(ctx, previous_revision.as_ref());
        Ok(())
    }

    /// Refuses a spec that the state could not follow without harm to a guest, or without losing a record.
    pub fn check_followable(&self, next_spec: &Spec) -> Result<(), Refusal> {
        if let Some(error) = self.guest_change_refusal(next_spec) {
            return Err(Refusal::not_allowed(error));
        }
        self.detect_renames(next_spec).map_err(Refusal::not_allowed)?;
        Ok(())
    }

    /// Why no new target is accepted. None: changes are not suspended.
    pub fn suspension_reason(&self) -> Option<String> {
        let suspension = self.overrides.values().find(|override_| matches!(override_.kind, OverrideKind::Suspend))?;
        let reason_suffix =
            if suspension.reason.is_empty() { String::new() } else { format!(": {}", suspension.reason) };
        Some(format!("{} has suspended changes{reason_suffix}; `hafen resume` ends that", suspension.by))
    }

    /// Makes a spec the target.
    pub(crate) fn switch_target(&mut self, ctx: &mut ApplyContext<'_>, accepted: AcceptedTarget, spec: Arc<Spec>) {
        let AcceptedTarget { revision, digest, by, is_rollback } = accepted;
        self.probe_newly_managed(&spec);
        self.apply_renames(&spec);
        self.record_file_users(&spec);
        self.abandon_unmanaged_claims(ctx, &spec);
        let unhealthy_resources = self.retire_target();
        let previous_spec = self.spec().cloned();
        self.target = Some(Target { revision, spec: digest, accepted_at: ctx.index, accepted_ms: ctx.at_ms, by });
        self.adopt_spec(&spec, previous_spec.as_deref().unwrap_or(&spec));
        self.reconcile_disks(ctx, &spec);
        self.refuse_earlier_claims(ctx.index);
        self.begin_trial(ctx, &spec, unhealthy_resources, is_rollback);
        self.specs.insert(digest, spec);
        self.prune_unreferenced();
    }

    /// Makes the claims that nodes have proposed under the previous target stale. The new one may have other orders.
    fn refuse_earlier_claims(&mut self, index: LogIndex) {
        if self.feature_level < STRICT_LEVEL {
            return;
        }
        for (instance, assignment) in &mut self.assignment {
            if !self.claims.contains_key(&ClaimKey { instance: instance.clone(), node: assignment.to.node.clone() }) {
                assignment.index = index;
            }
        }
    }

    /// Ends the claims on unmanaged resources that the next spec does not have. Their instances go on running. If such a
    /// resource returns to git, every node must probe it before it can start anywhere.
    fn abandon_unmanaged_claims(&mut self, ctx: &mut ApplyContext<'_>, next_spec: &Spec) {
        let Some(current_spec) = self.spec().cloned().filter(|_| self.feature_level >= SECTIONS_LEVEL) else { return };
        let is_strict = self.feature_level >= STRICT_LEVEL;
        for key in self.abandoned_claims(next_spec) {
            self.claims.remove(&key);
            // It runs on, and people may promote any of its replicas.
            if let Some(primary) = self.primaries.get_mut(&key.instance.resource).filter(|_| is_strict) {
                primary.distrust();
            }
            let is_used = |id: &&FileSetId| {
                let reader =
                    if is_strict { self.resource_using_files(&current_spec, id, &key.node) } else { id.resource() };
                reader == Some(&key.instance.resource)
            };
            let used_file_sets: BTreeSet<FileSetId> = self.file_reports.keys().filter(is_used).cloned().collect();
            self.invalidate_file_reports(crate::InvalidatedBy::Abandoned, |file_set, node| {
                used_file_sets.contains(file_set) && *node == key.node
            });
            let text = format!("{key} is left as it is: it was unmanaged, and is not in git any more");
            ctx.emit_claim_event(EventKind::Target, &key, text);
        }
    }

    fn abandoned_claims(&self, next_spec: &Spec) -> Vec<ClaimKey> {
        let Some(current_spec) = self.spec().filter(|_| self.feature_level >= SECTIONS_LEVEL) else {
            return Vec::new();
        };
        let is_abandoned = |name: &ResourceId| {
            !next_spec.resources.contains_key(name)
                && current_spec.resources.get(name).is_some_and(|resource| !resource.managed)
        };
        let running = self.claims.iter().filter(|(_, claim)| claim.phase == Phase::Running).map(|(key, _)| key);
        running.filter(|key| is_abandoned(&key.instance.resource)).cloned().collect()
    }

    /// Takes the definitions of resources and the `Node` documents from a spec. `old`: the spec before.
    fn adopt_spec(&mut self, spec: &Spec, previous_spec: &Spec) {
        let previous_digests = std::mem::take(&mut self.current_definitions);
        for resource in spec.resources.keys() {
            let Some(definition) = definition_of(spec, resource) else { continue };
            let bytes = postcard::to_stdvec(&definition).expect("plain data always serialises");
            let digest = Digest::of(&bytes);
            self.definitions.entry(digest).or_insert_with(|| Arc::new(definition));
            self.current_definitions.insert(resource.clone(), digest);
        }
        self.reset_changed_resources(&previous_digests, |resource| !previous_spec.has_same_extras(spec, resource));
        self.apply_live_settings();
        self.reconcile_primaries(spec);
        for (name, node) in &mut self.nodes {
            node.listed = spec.nodes.contains_key(name);
            if let Some(document) = node_document_of(spec, name) {
                node.document = Some(Arc::new(document));
            }
        }
    }

    /// Forgets the failures of resources whose definition changes: they say nothing about the new definition.
    fn reset_changed_resources(
        &mut self,
        previous_digests: &BTreeMap<ResourceId, Digest>,
        extras_differ: impl Fn(&ResourceId) -> bool,
    ) {
        if self.feature_level < SECTIONS_LEVEL || planted(Planted::FailuresOutliveChange) {
            return;
        }
        let resource_of = |digest: &Digest| self.definitions.get(digest).map(|definition| &definition.resource);
        let has_changed = |(name, digest_now): &(&ResourceId, &Digest)| {
            let old = previous_digests.get(*name).and_then(resource_of);
            old.zip(resource_of(digest_now))
                .is_some_and(|(old, new)| !old.has_same_run_settings(new) || extras_differ(name))
        };
        let changed: BTreeSet<ResourceId> =
            self.current_definitions.iter().filter(has_changed).map(|(name, _)| name.clone()).collect();
        self.forget_failures_of(&changed);
    }

    /// Changes claims, failures, overrides and the records of replicas as a push of this spec would. For predictions.
    pub fn preview_target_change(&mut self, next_spec: &Spec) {
        self.apply_renames(next_spec);
        for key in self.abandoned_claims(next_spec) {
            self.claims.remove(&key);
        }
        let Some(current_spec) = self.spec().filter(|_| self.feature_level >= SECTIONS_LEVEL) else { return };
        let failed_resources =
            self.history.iter().filter(|(_, record)| record.fail_count > 0).map(|(key, _)| &key.instance.resource);
        let changed = failed_resources.filter(|name| {
            let resource_pair = current_spec.resources.get(*name).zip(next_spec.resources.get(*name));
            resource_pair.is_some_and(|(old_resource, new_resource)| {
                !old_resource.has_same_run_settings(new_resource) || !current_spec.has_same_extras(next_spec, name)
            })
        });
        self.forget_failures_of(&changed.cloned().collect());
    }

    fn forget_failures_of(&mut self, changed: &BTreeSet<ResourceId>) {
        self.history.retain(|key, _| !changed.contains(&key.instance.resource));
        self.fenced_for_stop.retain(|resource, _| !changed.contains(resource));
        for (_, claim) in self.claims.iter_mut().filter(|(key, _)| changed.contains(&key.instance.resource)) {
            if let Some(failure) = &mut claim.failure {
                failure.blocked = false;
            }
        }
    }

    /// Lets settings that do not concern the agent, such as time-outs and `onFail`, take effect on running instances.
    /// Changed parameters wait for a restart or a reload.
    fn apply_live_settings(&mut self) {
        if self.feature_level < SECTIONS_LEVEL {
            return;
        }
        let clone_kind = |definition: &InstanceDefinition| {
            definition.clone.as_ref().map(|clone| (clone.promoted_max.is_some(), clone.globally_unique))
        };
        for (key, claim) in self.claims.iter_mut().filter(|(_, claim)| claim.phase != Phase::Reloading) {
            let Some(current) = self.current_definitions.get(&key.instance.resource) else { continue };
            let definitions = self.definitions.get(&claim.definition).zip(self.definitions.get(current));
            if planted(Planted::OldLimitsCount) && definitions.is_some_and(|(old, new)| old.clone != new.clone) {
                continue;
            }
            if definitions.is_some_and(|(old, new)| {
                old.resource.has_same_agent_and_params(&new.resource) && clone_kind(old) == clone_kind(new)
            }) {
                claim.definition = *current;
            }
        }
    }

    /// Drops definitions, specs, probes and history that nothing refers to any more.
    pub(crate) fn prune_unreferenced(&mut self) {
        let needed_specs: Vec<Digest> = self.target.iter().chain(&self.last_good).map(|target| target.spec).collect();
        self.specs.retain(|digest, _| needed_specs.contains(digest));
        let pinned = self.claims.values().map(|claim| claim.definition).chain(self.reloads.values().copied());
        let replicated = self.primaries.values().filter_map(|primary| primary.definition);
        let used: BTreeSet<Digest> =
            pinned.chain(replicated).chain(self.current_definitions.values().copied()).collect();
        self.definitions.retain(|digest, _| used.contains(digest));
        let current = &self.current_definitions;
        let claimed: BTreeSet<&ResourceId> = self.claims.keys().map(|key| &key.instance.resource).collect();
        self.probes.retain(|key, _| current.contains_key(&key.resource));
        self.reprobe_since.retain(|resource, _| current.contains_key(resource));
        self.durations.retain(|name, _| current.contains_key(name) || claimed.contains(name));
        self.started_guests.retain(|name, _| current.contains_key(name) || claimed.contains(name));
        self.fenced_for_stop.retain(|name, _| current.contains_key(name) || claimed.contains(name));
        self.rollout.taken_over.retain(|resource| current.contains_key(resource));
        self.halted.retain(|resource| current.contains_key(resource));
        self.history.retain(|key, _| current.contains_key(&key.instance.resource) || self.claims.contains_key(key));
    }
}

/// A `Node` document with its fencing devices. The state keeps it for the node.
pub(crate) fn node_document_of(spec: &Spec, name: &hafen_model::NodeId) -> Option<NodeDocument> {
    let node = spec.nodes.get(name)?.clone();
    let devices = node
        .fencing
        .iter()
        .flatten()
        .filter_map(|device| Some((device.clone(), spec.devices.get(device)?.clone())))
        .collect();
    Some(NodeDocument { node, devices })
}
