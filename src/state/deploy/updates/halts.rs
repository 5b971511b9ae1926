//! Which failures halt a rolling update, and what ends a halt.
//!
//! Invariant: a halt lasts until a commit changes the clone and clears its failed start, an operator cleans up, or
//! newer files arrive. It does not expire with the failure that caused it, unless the previous version shares that.

use crate::apply::ApplyContext;
use crate::deploy::rollout::Trial;
use crate::{
    AlarmCause, Claim, ClaimKey, Feature, FileReportInvalidation, OperationHistory, OperationReport, State, SymptomKind,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, FileStatus, LogIndex, NodeId, ResourceId, Spec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// After a failure of the new version, the nodes have this long to find that the previous one fails its check too.
const PREVIOUS_CHECK_DELAY_MS: u64 = 5_000;

/// The failure that has halted an update. It quotes no program, so viewers may see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateHalt {
    pub resource: ResourceId,
    pub node: NodeId,
    pub cause: UpdateHaltCause,
    pub since: LogIndex,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateHaltCause {
    Failed,
    FilesRejected,
    NotInstalled,
    /// The instance keeps running.
    Unhealthy(SymptomKind),
    /// Like `Failed`, but the previous version fails its health check too. The update continues when that passes again.
    BothVersionsFail,
}

impl fmt::Display for UpdateHalt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { resource, node, .. } = self;
        match self.cause {
            UpdateHaltCause::Failed => write!(f, "the new version of {resource} failed on {node}"),
            UpdateHaltCause::FilesRejected => write!(f, "{resource} failed with its new config on {node}"),
            UpdateHaltCause::Unhealthy(symptom) => write!(f, "the new version of {resource} {symptom} on {node}"),
            UpdateHaltCause::NotInstalled => write!(f, "the new version of {resource} is not installed on {node}"),
            UpdateHaltCause::BothVersionsFail => write!(
                f,
                "the new version of {resource} failed on {node}, and the previous one fails its health check too"
            ),
        }
    }
}

impl State {
    pub fn update_halt(&self, clone: &ResourceId) -> Option<&UpdateHalt> {
        self.updates.get(clone)?.halt.as_ref()
    }

    pub(super) fn find_update_failure(&self, spec: &Spec, clone: &ResourceId) -> Option<UpdateHalt> {
        if planted(Planted::UpdateContinuesAfterFailure) {
            return None;
        }
        for resource in spec.primitives_of(clone) {
            for node in spec.nodes.keys() {
                if let Some(cause) = self.update_failure_on(spec, clone, resource, node) {
                    return Some(UpdateHalt {
                        resource: resource.clone(),
                        node: node.clone(),
                        cause,
                        since: self.index,
                    });
                }
            }
        }
        None
    }

    fn update_failure_on(
        &self,
        spec: &Spec,
        clone: &ResourceId,
        resource: &ResourceId,
        node: &NodeId,
    ) -> Option<UpdateHaltCause> {
        let turn = self.updates.get(clone).and_then(|update| update.turns.get(node));
        let file_status = self.file_status(spec, &resource.into(), node);
        if matches!(file_status, Some(FileStatus::Refused(_))) {
            return Some(UpdateHaltCause::FilesRejected);
        }
        for (key, claim) in self.claims_of(resource).filter(|(key, _)| key.node == *node) {
            if let Some(symptom) = self.worst_symptom(key)
                && symptom.halts_update()
                && self.has_had_turn(spec, key)
                && !(self.is_last_turn_on_trial(spec, clone, resource) && self.may_have_other_cause(key, symptom))
            {
                return Some(UpdateHaltCause::Unhealthy(symptom));
            }
            let Some(failure) = &claim.failure else { continue };
            let has_had_turn = turn.is_some_and(|turn| turn.covers(claim));
            let has_new_version_failed = match failure.action {
                // A recovery starts the new version too, without waiting for its turn.
                ActionKind::Start => {
                    !self.has_previous_version(spec, key, claim) && !self.has_new_target_since(claim.granted_at)
                }
                ActionKind::Reload => has_had_turn,
                ActionKind::Monitor | ActionKind::Probe | ActionKind::Promote => {
                    has_had_turn && !self.has_previous_version(spec, key, claim)
                }
                ActionKind::Stop
                | ActionKind::Demote
                | ActionKind::Notify
                | ActionKind::MigrateTo
                | ActionKind::MigrateFrom => false,
            };
            if has_new_version_failed {
                return Some(UpdateHaltCause::Failed);
            }
        }
        if turn.is_none() || self.claim_on(resource, node).is_some() || !self.may_take_turn(spec, clone, node) {
            return None;
        }
        // The new files may contain the systemd unit, so a missing unit means nothing until they are written.
        let are_files_written = file_status.is_some_and(|status| *status != FileStatus::Deferred);
        if are_files_written && self.is_probed(resource, node) && self.is_agent_missing(resource, node) {
            return Some(UpdateHaltCause::NotInstalled);
        }
        // A start that could not be run leaves no claim behind.
        let mut history = self.history_on(resource, node);
        history.any(|record| record.start_failed && record.retry_ms > self.now_ms).then_some(UpdateHaltCause::Failed)
    }

    /// Whether other instances have passed their turn, and none is left to update. A halt would then protect nothing, and
    /// no previous version could show that the cause of a symptom is elsewhere. So the deadline of the trial decides.
    fn is_last_turn_on_trial(&self, spec: &Spec, clone: &ResourceId, resource: &ResourceId) -> bool {
        let Some(update) = self.updates.get(clone) else { return false };
        self.has(Feature::TrialsAskClients)
            && matches!(self.rollout.trial, Trial::On { .. })
            && !self.has_outdated_instance(spec, clone)
            && self.claims_of(resource).any(|(key, claim)| claim.is_running() && !update.unverified.contains(&key.node))
    }

    /// False if only this instance answers with errors. Clients keep getting those, because its check passes.
    fn may_have_other_cause(&self, key: &ClaimKey, symptom: SymptomKind) -> bool {
        symptom != SymptomKind::RequestsFail
            || self.symptoms().any(|other| other.key.instance.resource == key.instance.resource && other.key != *key)
    }

    fn history_on<'a>(
        &'a self,
        resource: &'a ResourceId,
        node: &'a NodeId,
    ) -> impl Iterator<Item = &'a OperationHistory> {
        let records =
            self.history.iter().filter(move |(key, _)| key.instance.resource == *resource && key.node == *node);
        records.map(|(_, record)| record)
    }

    pub(super) fn halt_update(&mut self, ctx: &mut ApplyContext<'_>, clone: &ResourceId, mut halt: UpdateHalt) {
        let is_excused = self.may_be_excused(clone, &halt) && self.is_excused_by_previous_version(&halt.resource);
        if is_excused {
            halt.cause = UpdateHaltCause::BothVersionsFail;
        }
        let mut text = format!("the update of {clone} has halted, because {halt}");
        let has_check = self.spec().is_some_and(|spec| spec.files.health_check(&halt.resource).is_some());
        let delay_ms = if has_check && self.may_be_excused(clone, &halt) { PREVIOUS_CHECK_DELAY_MS } else { 0 };
        if !is_excused && self.would_rollback_change(clone) && !self.end_trial_early(delay_ms) {
            text += "; `hafen rollback` returns to the last good revision";
        }
        let update = self.updates.entry(clone.clone()).or_default();
        if let UpdateHaltCause::Unhealthy(_) = halt.cause {
            update.unverified.insert(halt.node.clone());
        }
        update.halt = Some(halt);
        self.raise_alarm_with_cause(ctx, AlarmCause::HaltedUpdate { clone: clone.clone() }, text);
    }

    fn may_be_excused(&self, clone: &ResourceId, halt: &UpdateHalt) -> bool {
        self.has(Feature::TrialsAskClients)
            && self.updates.get(clone).is_none_or(|update| !update.was_excused)
            && matches!(halt.cause, UpdateHaltCause::Failed | UpdateHaltCause::FilesRejected)
            && !self.previous_version_instances(&halt.resource).is_empty()
    }

    /// Excuses a failure that the previous version shares, and tries the new version again when that is over.
    pub(super) fn review_shared_failure(&mut self, clone: &ResourceId) {
        let Some(halt) = self.update_halt(clone).cloned() else { return };
        let is_shared = self.is_excused_by_previous_version(&halt.resource);
        if is_shared && self.may_be_excused(clone, &halt) {
            let halt = UpdateHalt { cause: UpdateHaltCause::BothVersionsFail, ..halt };
            self.updates.entry(clone.clone()).or_default().halt = Some(halt);
            return;
        }
        let awaits_stop = self.claim_on(&halt.resource, &halt.node).is_some_and(|claim| claim.failure.is_some());
        if halt.cause == UpdateHaltCause::BothVersionsFail && !is_shared && !awaits_stop {
            self.updates.entry(clone.clone()).or_default().was_excused = true;
            self.history.retain(|key, _| key.instance.resource != halt.resource);
            self.invalidate_file_reports(FileReportInvalidation::Cleanup, |file_set, node| {
                file_set.name() == halt.resource.as_str() && *node == halt.node
            });
            self.retry_update(clone);
        }
    }

    pub(super) fn is_halt_over(&self, spec: &Spec, clone: &ResourceId, halt: &UpdateHalt) -> bool {
        if !self.claim_on(&halt.resource, &halt.node).is_some_and(Claim::is_running) {
            return !spec.nodes.contains_key(&halt.node) && !self.has_outdated_instance(spec, clone);
        }
        match self.file_status(spec, &(&halt.resource).into(), &halt.node) {
            Some(FileStatus::Refused(_)) => false,
            // Newer files have arrived without a commit, for example with a corrected secret.
            Some(FileStatus::Outdated) => true,
            _ if matches!(halt.cause, UpdateHaltCause::Unhealthy(_)) => false,
            Some(_) | None => self.is_update_finished(spec, clone),
        }
    }

    /// Forgets a start that began before the newest commit and has failed after it. That commit may be the fix, so the
    /// instance tries again at once, and before any other takes its turn.
    pub(crate) fn forget_superseded_start(&mut self, report: &OperationReport) {
        let key = &report.key;
        if report.action == ActionKind::Start
            && self.spec().is_some_and(|spec| spec.clone_with_update_of(&key.instance.resource).is_some())
            && self
                .claims
                .get(key)
                .is_some_and(|claim| claim.failure.is_some() && self.has_new_target_since(claim.granted_at))
        {
            self.history.remove(key);
        }
    }

    /// Whether a rollback would undo an update of this clone. It would not if the update comes from a renewed secret.
    pub fn would_rollback_change(&self, clone: &ResourceId) -> bool {
        let (Some(spec), Some(last_good_spec)) = (self.spec(), self.last_good_spec()) else { return false };
        let last_good_clone = name_in_other_spec(spec, last_good_spec, clone).unwrap_or(clone);
        self.rollout.excused_until_effective.is_some()
            && !runs_clone_identically(spec, clone, last_good_spec, last_good_clone)
    }

    /// The first halt that a rollback would end.
    pub fn halt_caused_by_target(&self) -> Option<&UpdateHalt> {
        let mut clones = self.updates.keys().filter(|clone| self.would_rollback_change(clone));
        clones.find_map(|clone| self.update_halt(clone).filter(|halt| halt.cause != UpdateHaltCause::BothVersionsFail))
    }

    /// Ends the halts of the clones that the next spec changes, because it may be the fix. An update follows its clone
    /// to a new name.
    pub(crate) fn forget_superseded_updates(&mut self, next_spec: &Spec) {
        let Some(spec) = self.spec().cloned() else { return };
        let mut next_updates = BTreeMap::new();
        for clone in spec.updates.keys() {
            let Some(next_clone) = name_in_other_spec(&spec, next_spec, clone) else { continue };
            let is_changed = !runs_clone_identically(&spec, clone, next_spec, next_clone);
            if is_changed && !self.does_halt_outlast_commit(next_spec, clone, next_clone) {
                self.retry_update(clone);
            }
            if let Some(mut update) = self.updates.remove(clone) {
                update.restarts.retain(|member, _| next_spec.clone_with_update_of(member) == Some(next_clone));
                update.was_excused &= !is_changed;
                next_updates.insert(next_clone.clone(), update);
            }
        }
        self.updates = next_updates;
        self.queue_changed_checks(&spec, next_spec);
    }

    /// Whether the failure that has halted an update still counts, as after a commit that changes only a later member.
    fn does_halt_outlast_commit(&self, next_spec: &Spec, clone: &ResourceId, next_clone: &ResourceId) -> bool {
        let Some(UpdateHalt { resource, node, .. }) = self.update_halt(clone) else { return false };
        next_spec.clone_with_update_of(resource) == Some(next_clone)
            && self.history_on(resource, node).any(|record| record.start_failed)
    }

    /// The members of the clones whose halt no rollback would end. The trial of a later commit must not wait for them.
    pub(crate) fn members_of_lasting_halts<'a>(&'a self, spec: &'a Spec) -> Vec<&'a ResourceId> {
        let mut members = Vec::new();
        for (clone, update) in &self.updates {
            if update.halt.is_some() && !self.would_rollback_change(clone) {
                members.extend(spec.primitives_of(clone));
            }
        }
        members
    }
}

/// The clone with `update` that has the members of this one in another spec, or else its name.
fn name_in_other_spec<'a>(spec: &Spec, other_spec: &'a Spec, clone: &ResourceId) -> Option<&'a ResourceId> {
    let by_member = spec.primitives_of(clone).into_iter().find_map(|member| other_spec.clone_with_update_of(member));
    by_member.or_else(|| other_spec.updates.keys().find(|name| *name == clone))
}

fn runs_clone_identically(spec: &Spec, clone: &ResourceId, other_spec: &Spec, other_clone: &ResourceId) -> bool {
    let members = spec.primitives_of(clone);
    members == other_spec.primitives_of(other_clone)
        && members.iter().all(|member| spec.runs_resource_identically(other_spec, member))
}
