//! The trial of a new commit: its confirmation within a deadline, or the rollback to an earlier commit.
//!
//! If `Cluster.spec.confirmation` is set, a new target is on trial. The leader confirms it when everything is healthy
//! ([`Command::Confirm`](crate::Command)), or an operator confirms it. If the deadline passes first, the cluster rolls
//! back to the last good target. The manifests of the bad commit are then refused until an operator allows them again.
//! The `main` branch in git is not changed, because that would rewrite people's history.
//!
//! The commands of this module update [`Rollout`], and a rollback also replaces the target.
//!
//! Invariants:
//! - the cluster rolls back only to a target that was good. The spec of that target is stored in the state, so a
//!   rollback does not read git;
//! - one rollback never causes another;
//! - from feature level 6 on, the manifests to which a rollback returns are not refused;
//! - the cluster never rolls back to a target that was on trial and was not confirmed, or that never took effect.
//!
//! This module does not decide whether the cluster is healthy (`reconcile` does, from the leader's plan), and it does
//! not access git (`daemon` does).

use super::target::AcceptedTarget;
use crate::apply::ApplyContext;
use crate::storage::sections::JsonSections;
use crate::{
    AlarmCause, BalancerFaults, DownCause, EventKind, Feature, Override, OverrideKind, Refusal, ServiceCondition,
    State, Target,
};
use hafen_model::{ConfirmedBy, Dependencies, Digest, Incarnation, Location, ResourceId, Revision, Spec, TargetRole};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many rolled-back commits are remembered, so that their manifests can be refused. The oldest is forgotten first.
const MAX_ROLLED_BACK_REVISIONS: usize = 16;

/// The trial of the target, and the commits that were rolled back.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Rollout {
    pub trial: Trial,
    /// The commits that were rolled back, oldest first. Their manifests are refused until an operator allows them
    /// again.
    #[serde(rename = "held")]
    pub rolled_back: Vec<RolledBackRevision>,
    /// The commit to which `main` in git points, if it is not the target.
    #[serde(rename = "tip")]
    pub git_tip: Option<Revision>,
    /// `Some` until the target has taken effect. It lists the resources that were unhealthy before the commit, so that
    /// they do not count as failures of the target. This field and those below are stored separately, by
    /// `storage::sections`.
    #[serde(skip)]
    pub excused_until_effective: Option<BTreeSet<ResourceId>>,
    /// True while the deadline of the trial still has to be set. The next `Tick` sets it, because a `Tick` brings the
    /// cluster's shared clock up to date, and the clock of the node that received the push may be wrong.
    #[serde(skip)]
    pub deadline_pending: bool,
    /// Resources that a probe found already running, and that the last good target does not have. A rollback must not
    /// stop them.
    #[serde(skip)]
    pub found_running: BTreeSet<ResourceId>,
}

/// Whether the target is on trial, and how the trial ended.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Trial {
    /// No confirmation is required: the target counts as good.
    #[default]
    Off,
    On {
        /// The deadline of the trial, by the cluster's shared clock.
        until_ms: u64,
        by: ConfirmedBy,
        /// Resources that were already unhealthy before the commit, and that the commit did not change. They cannot
        /// make the trial fail.
        excused: BTreeSet<ResourceId>,
        /// True if a rollback restored this target. If its trial fails, there is no further rollback.
        #[serde(rename = "returned")]
        is_rollback: bool,
    },
    Passed {
        by: String,
        at_ms: u64,
    },
    /// The target was not confirmed in time, and the cluster could not roll back.
    Failed {
        #[serde(rename = "why")]
        reason: String,
        excused: BTreeSet<ResourceId>,
    },
}

/// The fields of a [`Trial::On`] whose deadline has passed.
struct OverdueTrial {
    excused: BTreeSet<ResourceId>,
    is_rollback: bool,
}

/// A commit that was rolled back. Its manifests are refused until an operator allows them again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolledBackRevision {
    pub revision: Revision,
    /// The [`semantic_digest`] of its manifests. Another commit with the same digest is refused too, because an empty
    /// commit on top of a bad one repairs nothing.
    #[serde(rename = "essence")]
    pub semantic_digest: Digest,
    pub at_ms: u64,
    #[serde(rename = "why")]
    pub reason: String,
}

impl Rollout {
    /// The resources that need not be healthy, because they were unhealthy before the commit. None if the target has
    /// taken effect and is not on trial.
    pub fn excused(&self) -> Option<&BTreeSet<ResourceId>> {
        match &self.trial {
            Trial::On { excused: excused_resources, .. } | Trial::Failed { excused: excused_resources, .. } => {
                Some(excused_resources)
            }
            Trial::Off | Trial::Passed { .. } => self.excused_until_effective.as_ref(),
        }
    }

    /// The deadline for confirming the target.
    pub fn until_ms(&self) -> Option<u64> {
        match &self.trial {
            Trial::On { until_ms, .. } => Some(*until_ms),
            Trial::Off | Trial::Passed { .. } | Trial::Failed { .. } => None,
        }
    }

    /// When the leader must next advance the cluster's clock for the trial. None if there is no trial, or if its
    /// deadline has passed.
    pub(crate) fn next_tick_ms(&self, now_ms: u64) -> Option<u64> {
        if self.deadline_pending {
            return Some(now_ms);
        }
        self.until_ms().filter(|until_ms| *until_ms > now_ms)
    }

    /// The rolled-back commit whose manifests are equivalent to this spec, if there is one.
    pub fn matching_rolled_back_revision(&self, spec: &Spec) -> Option<&RolledBackRevision> {
        if self.rolled_back.is_empty() {
            return None;
        }
        let semantic_digest = semantic_digest(spec);
        self.rolled_back.iter().rev().find(|rolled_back_commit| rolled_back_commit.semantic_digest == semantic_digest)
    }

    /// Remembers a rolled-back commit. Replaces earlier records of the same commit or of equivalent manifests.
    fn remember_rolled_back(&mut self, rolled_back_commit: RolledBackRevision) {
        if self.rolled_back.len() >= MAX_ROLLED_BACK_REVISIONS {
            self.rolled_back.remove(0);
        }
        self.rolled_back.retain(|other| {
            other.revision != rolled_back_commit.revision && other.semantic_digest != rolled_back_commit.semantic_digest
        });
        self.rolled_back.push(rolled_back_commit);
    }

    /// Whether the current target may serve as the destination of a later rollback.
    fn is_valid_rollback_destination(&self) -> bool {
        if self.excused_until_effective.is_some() {
            return false;
        }
        match &self.trial {
            Trial::Off | Trial::Passed { .. } => true,
            Trial::On { is_rollback, .. } => *is_rollback,
            Trial::Failed { .. } => false,
        }
    }
}

/// A digest of what manifests mean. It does not depend on the files and lines in which they are written.
pub fn semantic_digest(spec: &Spec) -> Digest {
    let without_origins = Spec { origins: BTreeMap::new(), ..spec.clone() };
    let mut bytes = postcard::to_vec(&without_origins).expect("plain data always serialises");
    let sections = JsonSections::from_spec(spec);
    if !sections.is_empty() {
        postcard::to_extend(&sections, &mut bytes).expect("plain data always serialises");
    }
    Digest::of(&bytes)
}

fn locations_of<'a>(spec: &'a Spec, resource: &ResourceId) -> Vec<&'a Location> {
    spec.locations.values().filter(|location| spec.primitives_of(&location.resource).contains(&resource)).collect()
}

/// In the reason for which a trial has failed, what follows this may quote a program.
const FAILURE_SEPARATOR: &str = "; last failure: ";

pub fn reason_with_failure(summary: String, failure: Option<String>) -> String {
    match failure {
        Some(failure) => format!("{summary}{FAILURE_SEPARATOR}{failure}"),
        None => summary,
    }
}

/// For a forge, where more people may read it than may read the output of programs.
pub fn reason_without_failure(reason: &str) -> &str {
    reason.split_once(FAILURE_SEPARATOR).map_or(reason, |(summary, _)| summary)
}

impl State {
    /// The commit to which `main` in git points.
    pub fn git_tip(&self) -> Option<&Revision> {
        self.rollout.git_tip.as_ref().or(self.target.as_ref().map(|target| &target.revision))
    }

    /// Resources that should run, but do not. They do not count as failures in the trial of the next target.
    fn unhealthy_resources(&self) -> BTreeSet<ResourceId> {
        let Some(spec) = self.spec() else { return BTreeSet::new() };
        let mut unhealthy_names: BTreeSet<ResourceId> =
            self.members_of_lasting_halts(spec).into_iter().cloned().collect();
        unhealthy_names.extend(self.resources_failing_check_everywhere());
        for (name, resource) in &spec.resources {
            let is_running = self.has_claims(name) && self.claims_of(name).all(|(_, claim)| claim.is_running());
            if resource.target_role != TargetRole::Stopped && !is_running {
                unhealthy_names.insert(name.clone());
            }
        }
        if self.has(Feature::TrialsAskClients) {
            for (name, condition) in self.service_conditions(spec, &BalancerFaults::new(), self.now_ms) {
                if !matches!(condition, ServiceCondition::Serving | ServiceCondition::Down(DownCause::TargetRole))
                    || self.is_check_failing_wherever_it_runs(name)
                {
                    unhealthy_names.insert(name.clone());
                }
            }
        }
        for out_of_date_set in self.out_of_date_file_sets() {
            if out_of_date_set.is_behind() && !out_of_date_set.is_under_way() {
                unhealthy_names.insert(out_of_date_set.file_set.name().into());
            }
        }
        unhealthy_names
    }

    /// Removes the current target before a new one is set, and stores it as `last_good` if it was good. Returns the
    /// resources that are unhealthy at this moment, with the digests of their definitions.
    pub(crate) fn take_previous_target(&mut self) -> BTreeMap<ResourceId, Digest> {
        let mut unhealthy_definitions = BTreeMap::new();
        for name in self.unhealthy_resources() {
            if let Some(digest) = self.current_definitions.get(&name) {
                unhealthy_definitions.insert(name, *digest);
            }
        }
        if let Some(target) = self.target.take()
            && self.rollout.is_valid_rollback_destination()
        {
            self.last_good = Some(target);
            self.rollout.found_running.clear();
        }
        self.rollout.git_tip = None;
        unhealthy_definitions
    }

    /// Called after the target was replaced: starts the trial of the new one if it needs confirmation.
    pub(crate) fn begin_trial(
        &mut self,
        ctx: &ApplyContext<'_>,
        spec: &Spec,
        unhealthy_definitions: BTreeMap<ResourceId, Digest>,
        is_rollback: bool,
    ) {
        let mut excused_resources = BTreeSet::new();
        for (name, digest) in unhealthy_definitions {
            let may_be_harmed_by_commit = if is_rollback {
                self.may_be_harmed_by_undone_commit(spec, &name)
            } else {
                self.has_unconfirmed_version(spec, &name)
            };
            if self.current_definitions.get(&name) == Some(&digest) && !may_be_harmed_by_commit {
                excused_resources.insert(name);
            }
        }
        let is_strict = self.has(Feature::RollbackChecks);
        self.rollout.excused_until_effective =
            if is_strict && !is_rollback { Some(excused_resources.clone()) } else { None };
        // Older hafen versions cannot store a trial, so a trial begins only once all nodes are upgraded.
        if let Some(confirmation) = spec.cluster.confirmation
            && self.has(Feature::Trials)
        {
            self.rollout.trial = Trial::On {
                until_ms: self.proposal_time_ms(ctx).saturating_add(confirmation.deadline.as_millis() as u64),
                by: if is_rollback { ConfirmedBy::Health } else { confirmation.by },
                excused: excused_resources,
                is_rollback,
            };
            self.rollout.deadline_pending = is_strict;
        } else {
            self.rollout.trial = Trial::Off;
            self.rollout.deadline_pending = false;
        }
    }

    /// A rollback to `spec` has succeeded only when such a resource works again. The undone commit is either still on
    /// trial, or has become the last good one.
    fn may_be_harmed_by_undone_commit(&self, spec: &Spec, resource: &ResourceId) -> bool {
        let has_counted_in_trial = self.rollout.excused().is_some_and(|excused| !excused.contains(resource));
        self.has(Feature::TrialsAskClients) && (has_counted_in_trial || self.is_affected_by(spec, resource))
    }

    /// The version may be that of an earlier commit, whose trial a new one has cut short.
    fn has_unconfirmed_version(&self, spec: &Spec, resource: &ResourceId) -> bool {
        if !self.has(Feature::VerifiedTurns) || spec.cluster.confirmation.is_none() {
            return false;
        }
        let asks_clients = self.has(Feature::TrialsAskClients);
        match (self.last_good_spec(), &self.rollout.trial) {
            (Some(last_good), _) => {
                !spec.runs_resource_identically(last_good, resource)
                    || asks_clients && self.is_affected_by(spec, resource)
            }
            (None, Trial::On { excused, .. } | Trial::Failed { excused, .. }) => {
                asks_clients && !excused.contains(resource)
            }
            (None, Trial::Off | Trial::Passed { .. }) => false,
        }
    }

    /// Sets the deadline of the trial from the cluster's shared clock, if `deadline_pending` asks for that.
    pub(crate) fn set_trial_deadline(&mut self) {
        if !std::mem::take(&mut self.rollout.deadline_pending) {
            return;
        }
        let Some(confirmation) = self.spec().and_then(|spec| spec.cluster.confirmation) else { return };
        if let Trial::On { until_ms, .. } = &mut self.rollout.trial {
            *until_ms = self.now_ms.saturating_add(confirmation.deadline.as_millis() as u64);
        }
    }

    /// Restarts the timer of the trial when a maintenance or stop override ends. That override may have kept the target
    /// from taking effect.
    pub(crate) fn extend_trial_after_override(&mut self, ended_override: &Override) {
        let may_have_delayed_target = matches!(ended_override.kind, OverrideKind::Maintenance | OverrideKind::Stop);
        if may_have_delayed_target && self.rollout.excused_until_effective.is_some() {
            self.extend_trial();
        }
    }

    /// Restarts the timer of the trial, if there is one, unless an update has halted.
    pub(super) fn extend_trial(&mut self) {
        let has_halted_update = self.updates.values().any(|update| update.halt.is_some());
        if self.rollout.until_ms().is_some() && !has_halted_update {
            self.rollout.deadline_pending = true;
        }
    }

    /// Lets the deadline of the trial pass after `delay_ms`, so that the leader rolls back. Returns whether there is a trial.
    pub(super) fn end_trial_early(&mut self, delay_ms: u64) -> bool {
        let Trial::On { until_ms, .. } = &mut self.rollout.trial else { return false };
        *until_ms = self.now_ms + delay_ms;
        self.rollout.deadline_pending = false;
        true
    }

    /// Records a resource that a probe found running and healthy. A rollback must not stop what ran before the commit.
    pub(crate) fn record_resource_found_running(&mut self, resource: &ResourceId) {
        let is_new = self.last_good_spec().is_some_and(|last_good| !last_good.resources.contains_key(resource));
        if self.has(Feature::RollbackChecks) && is_new {
            self.rollout.found_running.insert(resource.clone());
        }
    }

    /// Whether the last good target has this resource with other settings, so that a rollback would restore them.
    pub fn would_rollback_restore(&self, resource: &ResourceId) -> bool {
        let (Some(spec), Some(last_good)) = (self.spec(), self.last_good_spec()) else { return false };
        last_good.resources.contains_key(resource) && !spec.runs_resource_identically(last_good, resource)
    }

    /// Whether `spec` differs from the last good one in how or where this resource runs, or one that it needs or that
    /// needs it.
    pub fn is_affected_by(&self, spec: &Spec, resource: &ResourceId) -> bool {
        let Some(last_good) = self.last_good_spec() else { return false };
        let dependencies = Dependencies::of(spec);
        let mut tied =
            dependencies.prerequisites_of(resource).into_iter().chain(dependencies.dependants_of([resource]));
        tied.any(|name| !spec.runs_resource_identically(last_good, name)) || self.may_commit_have_moved(spec, resource)
    }

    /// Whether `spec` may have put this resource on another node or interface than the last good one did.
    pub fn may_commit_have_moved(&self, spec: &Spec, resource: &ResourceId) -> bool {
        let Some(last_good) = self.last_good_spec() else { return false };
        let dependencies = Dependencies::of(spec);
        let tied = dependencies.prerequisites_of(resource).into_iter().chain(dependencies.dependants_of([resource]));
        !spec.runs_resource_identically(last_good, resource)
            || tied.chain([resource]).any(|name| locations_of(spec, name) != locations_of(last_good, name))
            || dependencies.prerequisites_of(resource) != Dependencies::of(last_good).prerequisites_of(resource)
    }

    /// Whether the last good target has this service, also under another name.
    pub fn is_in_last_good(&self, name: &ResourceId) -> bool {
        self.name_in_last_good(name).is_some()
    }

    /// The name that the last good target has for this service.
    pub fn name_in_last_good(&self, name: &ResourceId) -> Option<&ResourceId> {
        let (spec, last_good) = (self.spec()?, self.last_good_spec()?);
        if let Some((same_name, _)) = last_good.resources.get_key_value(name) {
            return Some(same_name);
        }
        let resource = spec.resources.get(name)?;
        let mut removed = last_good.resources.iter().filter(|(name, _)| !spec.resources.contains_key(*name));
        removed.find(|(_, previous)| spec.is_same_service(previous, resource)).map(|(name, _)| name)
    }

    /// The spec to which a rollback would return.
    pub fn last_good_spec(&self) -> Option<&Arc<Spec>> {
        self.specs.get(&self.last_good.as_ref()?.spec)
    }

    pub(crate) fn apply_target_took_effect(
        &mut self,
        leader: &Incarnation,
        revision: &Revision,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        self.check_revision_is_target(revision)?;
        self.rollout.excused_until_effective.take().ok_or(Refusal::NothingToDo)?;
        Ok(())
    }

    pub(crate) fn apply_confirm_target(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: Option<&Incarnation>,
        revision: &Revision,
        actor: &str,
    ) -> Result<(), Refusal> {
        if let Some(leader) = leader {
            self.check_leader(leader)?;
        }
        self.check_revision_is_target(revision)?;
        match self.rollout.trial {
            Trial::On { .. } | Trial::Failed { .. } => {}
            Trial::Off | Trial::Passed { .. } => return Err(Refusal::NothingToDo),
        }
        self.rollout.trial = Trial::Passed { by: actor.to_owned(), at_ms: ctx.at_ms };
        ctx.emit_event(EventKind::Target, None, None, format!("revision {} is confirmed ({actor})", revision.short()));
        Ok(())
    }

    /// Ends a trial whose deadline has passed: the cluster rolls back if it can, and raises an alarm otherwise.
    pub(crate) fn apply_trial_overdue(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        revision: &Revision,
        reason: &str,
    ) -> Result<(), Refusal> {
        let OverdueTrial { excused: excused_resources, is_rollback } = self.check_trial_overdue(leader, revision)?;
        if is_rollback {
            let text = format!("rolled back to revision {}, but it is not healthy either: {reason}", revision.short());
            self.raise_alarm_with_cause(ctx, AlarmCause::Target, text);
            self.rollout.trial = Trial::Off;
            return Ok(());
        }
        let Some(last_good) = self.last_good_spec() else {
            let text = format!(
                "revision {} was not confirmed, and there is no good revision to roll back to: {reason}",
                revision.short()
            );
            self.raise_alarm_with_cause(ctx, AlarmCause::Target, text);
            self.rollout.trial = Trial::Failed { reason: reason.to_owned(), excused: excused_resources };
            return Ok(());
        };
        if self.has(Feature::RollbackChecks) {
            self.check_acceptable_as_target(last_good)?;
        }
        self.roll_back(ctx, reason, "hafen")
    }

    /// Marks an overdue trial as failed and raises an alarm, without a rollback. Used when the rollback would do harm.
    pub(crate) fn apply_rollback_refused(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        revision: &Revision,
        reason: &str,
        refusal: &str,
    ) -> Result<(), Refusal> {
        let excused_resources = self.check_trial_overdue(leader, revision)?.excused;
        let reason = format!("{reason}; the automatic rollback was refused: {refusal}");
        self.raise_alarm_with_cause(
            ctx,
            AlarmCause::Target,
            format!("revision {} was not confirmed: {reason}", revision.short()),
        );
        self.rollout.trial = Trial::Failed { reason, excused: excused_resources };
        Ok(())
    }

    /// Refuses a command unless the target is on trial and its deadline has passed.
    fn check_trial_overdue(&self, leader: &Incarnation, revision: &Revision) -> Result<OverdueTrial, Refusal> {
        self.check_leader(leader)?;
        self.check_revision_is_target(revision)?;
        let Trial::On { until_ms, excused: excused_resources, is_rollback, .. } = &self.rollout.trial else {
            return Err(Refusal::NothingToDo);
        };
        if *until_ms > self.now_ms || self.rollout.deadline_pending {
            return Err(Refusal::NotAllowed {
                reason: format!("revision {} is still being verified", revision.short()),
            });
        }
        Ok(OverdueTrial { excused: excused_resources.clone(), is_rollback: *is_rollback })
    }

    /// Rolls the cluster back to the last good target at an operator's request.
    pub(crate) fn apply_rollback(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        from: &Revision,
        actor: &str,
        reason: &str,
    ) -> Result<(), Refusal> {
        self.check_revision_is_target(from)?;
        if let Some(last_good) = self.last_good_spec() {
            self.check_acceptable_as_target(last_good)?;
        }
        self.roll_back(ctx, reason, actor)
    }

    /// Rolls back to the last good target. The manifests of the current target are refused from then on.
    fn roll_back(&mut self, ctx: &mut ApplyContext<'_>, reason: &str, actor: &str) -> Result<(), Refusal> {
        let bad_revision = self.target.as_ref().ok_or_else(no_rollback_target_refusal)?.revision.clone();
        let last_good = self.last_good.clone().ok_or_else(no_rollback_target_refusal)?;
        let spec = self.last_good_spec().cloned().ok_or_else(no_rollback_target_refusal)?;
        let good_digest = semantic_digest(&spec);
        let semantic_digest = semantic_digest(self.spec().ok_or_else(no_rollback_target_refusal)?);
        let git_tip = self.git_tip().cloned();
        self.rollout.remember_rolled_back(RolledBackRevision {
            revision: bad_revision.clone(),
            semantic_digest,
            at_ms: ctx.at_ms,
            reason: reason.to_owned(),
        });
        let text = format!(
            "{actor} rolled back revision {} to {}: {reason}",
            bad_revision.short(),
            last_good.revision.short()
        );
        let accepted_target = AcceptedTarget {
            revision: last_good.revision,
            digest: last_good.spec,
            by: actor.to_owned(),
            is_rollback: true,
        };
        self.forget_failures_since_commit();
        self.switch_target(ctx, accepted_target, spec);
        // No further rollback is possible: the replaced target was bad, and the state has no older one.
        self.last_good = None;
        self.prune_unreferenced_records();
        self.rollout.git_tip = git_tip;
        ctx.emit_event(EventKind::Target, None, None, text);
        self.update_commit_statuses(ctx, Some(&bad_revision));
        // The bad commit may differ only in a comment. A hold would then refuse its revert, and the next rollback.
        if self.has(Feature::RollbackEndsHold) {
            self.rollout.rolled_back.retain(|hold| hold.semantic_digest != good_digest);
        }
        Ok(())
    }

    /// Allows the manifests of a rolled-back commit to be pushed again.
    pub(crate) fn apply_allow_rolled_back_commit(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        revision: &Revision,
        actor: &str,
    ) -> Result<(), Refusal> {
        let rolled_back_count = self.rollout.rolled_back.len();
        self.rollout.rolled_back.retain(|rolled_back_commit| rolled_back_commit.revision != *revision);
        if self.rollout.rolled_back.len() == rolled_back_count {
            return Err(Refusal::NothingToDo);
        }
        ctx.emit_event(
            EventKind::Target,
            None,
            None,
            format!("{actor} allowed revision {} to be deployed again", revision.short()),
        );
        Ok(())
    }

    /// Refuses a command that is about another revision than the target.
    fn check_revision_is_target(&self, revision: &Revision) -> Result<(), Refusal> {
        match &self.target {
            Some(Target { revision: current, .. }) if current == revision => Ok(()),
            other => Err(Refusal::TargetMoved { current: other.as_ref().map(|target| target.revision.clone()) }),
        }
    }
}

fn no_rollback_target_refusal() -> Refusal {
    Refusal::not_allowed("there is no earlier good revision to roll back to")
}
