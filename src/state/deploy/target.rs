//! The target: the commit that the cluster follows, and what a change of it means for the rest of the state.

pub use super::upload::{SPEC_CHUNK_BYTES, spec_to_chunks};

use crate::apply::ApplyContext;
use crate::claims::limits::has_same_clone_mode;
use crate::overrides::reason_suffix;
use crate::query::definition_with_clone;
use crate::{ClaimKey, EventKind, Feature, OverrideKind, Phase, Refusal, State, Target};
use hafen_model::compat;
use hafen_model::planted::{Planted, planted};
use hafen_model::{Digest, InstanceDefinition, LogIndex, Revision, Spec};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A target that the cluster is about to follow.
pub(crate) struct AcceptedTarget {
    pub revision: Revision,
    pub digest: Digest,
    pub by: String,
    /// True if a rollback restores this target, because a later one was bad.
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
        let current_revision = self.target.as_ref().map(|target| &target.revision);
        if current_revision == Some(revision) {
            // The commit is already the target: somebody reset `main` to it after a rollback.
            self.rollout.git_tip = None;
            return Ok(());
        }
        if current_revision != parent {
            return Err(Refusal::TargetMoved { current: current_revision.cloned() });
        }
        if let Some(reason) = self.deploy_suspension_reason() {
            return Err(Refusal::NotAllowed { reason });
        }
        let spec = self.uploaded_spec(digest)?;
        if let Some(rolled_back_commit) = self.rollout.matching_rolled_back_revision(&spec) {
            return Err(Refusal::RolledBack {
                revision: rolled_back_commit.revision.clone(),
                reason: rolled_back_commit.reason.clone(),
            });
        }
        self.check_acceptable_as_target(&spec)?;
        self.uploads.remove(&digest);
        let previous_revision = self.target.as_ref().map(|target| target.revision.clone());
        let accepted_target =
            AcceptedTarget { revision: revision.clone(), digest, by: actor.to_owned(), is_rollback: false };
        self.switch_target(ctx, accepted_target, spec);
        ctx.emit_event(EventKind::Target, None, None, compat::new_target_event_text(revision, actor));
        self.update_commit_statuses(ctx, previous_revision.as_ref());
        Ok(())
    }

    /// Refuses a spec that would harm a guest or a volume, or would lose a record of a renamed resource.
    pub fn check_acceptable_as_target(&self, next_spec: &Spec) -> Result<(), Refusal> {
        if let Some(error) = self.guest_change_error(next_spec) {
            return Err(Refusal::not_allowed(error));
        }
        if let Some(error) = self.volume_change_error(next_spec) {
            return Err(Refusal::not_allowed(error));
        }
        if let Some(conflict) = self.data_location_conflict(next_spec) {
            return Err(Refusal::not_allowed(conflict));
        }
        self.detect_renames(next_spec).map_err(Refusal::not_allowed)?;
        Ok(())
    }

    /// Why no new target is accepted. None: changes are not suspended.
    pub fn deploy_suspension_reason(&self) -> Option<String> {
        let suspension = self.overrides.values().find(|override_| matches!(override_.kind, OverrideKind::Suspend))?;
        let reason_suffix = reason_suffix(&suspension.reason);
        Some(format!(
            "{} has suspended deployments{reason_suffix}; run `hafen resume` to allow them again",
            suspension.by
        ))
    }

    /// Makes a spec the target.
    pub(crate) fn switch_target(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        accepted_target: AcceptedTarget,
        spec: Arc<Spec>,
    ) {
        let AcceptedTarget { revision, digest, by, is_rollback } = accepted_target;
        self.prepare_for_target(ctx, &spec);
        let unhealthy_definitions = self.take_previous_target();
        self.target = Some(Target { revision, spec: digest, accepted_at: ctx.index, accepted_ms: ctx.at_ms, by });
        self.update_definitions_from_spec(&spec);
        self.reconcile_disks(ctx, &spec);
        self.invalidate_pending_claim_requests(ctx.index);
        self.begin_trial(ctx, &spec, unhealthy_definitions, is_rollback);
        self.specs.insert(digest, spec);
        self.prune_unreferenced_records();
    }

    /// The first half of a change of the target, which compares the next spec with the previous one.
    pub(crate) fn prepare_for_target(&mut self, ctx: &mut ApplyContext<'_>, next_spec: &Spec) {
        self.carry_probes_over(next_spec);
        self.reprobe_newly_managed(next_spec);
        let renames = self.apply_renames(next_spec);
        self.forget_primaries_of_reused_data(next_spec);
        self.prepare_data_locations(next_spec);
        self.record_owners_of_removed_files(next_spec);
        self.drop_removed_unmanaged_claims(ctx, next_spec);
        self.record_replacement(next_spec);
        self.clear_failures_of_changed_resources(next_spec, &renames);
        self.forget_superseded_updates(next_spec);
        self.update_receivers(next_spec);
    }

    /// Invalidates the claim requests that nodes proposed under the previous target, because the new target may have
    /// other ordering constraints. A request is granted only if it repeats the log index stored in its assignment. So
    /// this function changes the index of every assignment that has no claim yet.
    fn invalidate_pending_claim_requests(&mut self, index: LogIndex) {
        if !self.has(Feature::CommitsInvalidatePlans) {
            return;
        }
        for (instance, assignment) in &mut self.assignment {
            if !self.claims.contains_key(&ClaimKey { instance: instance.clone(), node: assignment.to.node.clone() }) {
                assignment.index = index;
            }
        }
    }

    /// Ends the claims on unmanaged resources that the next spec does not have. Their instances go on running. If such
    /// a resource returns to git, every node must probe it before it can start anywhere.
    fn drop_removed_unmanaged_claims(&mut self, ctx: &mut ApplyContext<'_>, next_spec: &Spec) {
        let Some(current_spec) = self.spec_if_has(Feature::RemovalDropsUnmanagedClaims).cloned() else { return };
        let is_strict = self.has(Feature::RenameTracking);
        for key in self.removed_unmanaged_claims(next_spec) {
            self.claims.remove(&key);
            // The resource keeps running unmanaged, and people may promote any of its replicas. So forget which replica
            // has the newest data.
            if is_strict && let Some(primary_record) = self.primaries.get_mut(&key.instance.resource) {
                primary_record.forget_current_replicas();
            }
            let mut used_file_sets = BTreeSet::new();
            for id in self.file_reports.keys() {
                let reading_resource =
                    if is_strict { self.resource_using_files(&current_spec, id, &key.node) } else { id.resource() };
                if reading_resource == Some(&key.instance.resource) {
                    used_file_sets.insert(id.clone());
                }
            }
            self.invalidate_file_reports(crate::FileReportInvalidation::Abandoned, |file_set, node| {
                used_file_sets.contains(file_set) && *node == key.node
            });
            let text = format!(
                "{} was removed from git, but is not stopped on {} because it is unmanaged",
                key.instance, key.node
            );
            ctx.emit_claim_event(EventKind::Target, &key, text);
        }
    }

    /// The running claims on unmanaged resources that the next spec does not have.
    fn removed_unmanaged_claims(&self, next_spec: &Spec) -> Vec<ClaimKey> {
        let Some(current_spec) = self.spec_if_has(Feature::RemovalDropsUnmanagedClaims) else {
            return Vec::new();
        };
        let mut abandoned_keys = Vec::new();
        for (key, claim) in &self.claims {
            let name = &key.instance.resource;
            let was_unmanaged = current_spec.resources.get(name).is_some_and(|resource| !resource.managed);
            if claim.phase == Phase::Running && was_unmanaged && !next_spec.resources.contains_key(name) {
                abandoned_keys.push(key.clone());
            }
        }
        abandoned_keys
    }

    /// Updates the resource definitions and the `Node` manifests in the state from the spec of a new target.
    pub(crate) fn update_definitions_from_spec(&mut self, spec: &Spec) {
        self.current_definitions.clear();
        self.store_target_definitions(spec);
        self.apply_settings_without_restart();
        self.reconcile_primary_records(spec);
        self.update_node_manifests(spec);
    }

    pub(crate) fn update_node_manifests(&mut self, spec: &Spec) {
        for (name, node) in &mut self.nodes {
            node.update_node_manifest(spec, name);
        }
    }

    /// Makes the definitions of a spec's resources the current ones, with the settings of their clones.
    pub(crate) fn store_target_definitions(&mut self, spec: &Spec) {
        let clones = spec.clones_by_resource();
        for name in spec.resources.keys() {
            if let Some(definition) = definition_with_clone(spec, name, clones.get(name).copied()) {
                let digest = self.store_definition(definition);
                self.current_definitions.insert(name.clone(), digest);
            }
        }
    }

    /// Lets settings that do not concern the agent, such as time-outs and `onFail`, take effect on running instances.
    /// Changed parameters wait for a restart or a reload.
    fn apply_settings_without_restart(&mut self) {
        if !self.has(Feature::SettingsApplyWithoutRestart) {
            return;
        }
        for (key, claim) in &mut self.claims {
            if claim.phase == Phase::Reloading {
                continue;
            }
            let Some(current_digest) = self.current_definitions.get(&key.instance.resource) else { continue };
            let Some(old_definition) = self.definitions.get(&claim.definition) else { continue };
            let Some(new_definition) = self.definitions.get(current_digest) else { continue };
            if planted(Planted::CloneKeepsOldLimits) && old_definition.clone != new_definition.clone {
                continue;
            }
            if old_definition.resource.has_same_agent_and_params(&new_definition.resource)
                && has_same_clone_mode(old_definition, new_definition)
                && is_globally_unique(old_definition) == is_globally_unique(new_definition)
            {
                claim.definition = *current_digest;
            }
        }
    }
}

fn is_globally_unique(definition: &InstanceDefinition) -> bool {
    definition.clone.as_ref().is_some_and(|clone| clone.globally_unique)
}
