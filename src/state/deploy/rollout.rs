//! Whether a commit turned out well: its confirmation within a deadline, and the return to an earlier commit.
//!
//! If `Cluster.spec.confirmation` is set, a new target is on trial. The leader confirms it when everything is healthy
//! ([`Command::Confirm`](crate::Command)), or a person confirms it. If the deadline passes first, the cluster returns
//! to the last good target. The commit that it returned from is held: the same manifests are refused until a person
//! releases them. The `main` branch in git is not changed, because that would rewrite people's history.
//!
//! Input: commands → output: [`Rollout`], and possibly another target.
//!
//! Invariants:
//! - the cluster returns only to a target that was good. Its spec is kept here, so no git is needed;
//! - one return never causes another;
//! - the cluster never returns to a target that was on trial and was not confirmed, or that never took effect.
//!
//! Deliberately absent: what healthy means (`reconcile` asks the leader's plan), and git (`daemon`).

use super::target::Accepted;
use crate::apply::Ctx;
use crate::claims::reload::RELOAD_LEVEL;
use crate::storage::sections::Sections;
use crate::{Cause, EventKind, Override, OverrideKind, Refusal, STRICT_LEVEL, State, Target};
use hafen_model::{ConfirmedBy, Digest, Incarnation, ResourceId, Revision, Spec, TargetRole};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many held revisions are kept. The oldest is forgotten first. People do not try this many commits in one night.
const MAX_HELD: usize = 16;

/// The trial of the target, and the revisions from which the cluster returned.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Rollout {
    pub trial: Trial,
    /// The revisions from which the cluster returned, oldest first.
    pub held: Vec<Held>,
    /// The commit to which `main` in git points, if it is not the target.
    pub tip: Option<Revision>,
    /// Set until the target has taken effect. It has the resources that do not count against the target. This field and
    /// those below are stored in a section (`sections`).
    #[serde(skip)]
    pub untried: Option<BTreeSet<ResourceId>>,
    /// The next tick sets the deadline of the trial, because only the leader's clock is trusted with it.
    #[serde(skip)]
    pub deadline_pending: bool,
    /// Resources that were found running, and that the last good target does not have.
    #[serde(skip)]
    pub taken_over: BTreeSet<ResourceId>,
}

/// Whether the target is on trial, and how the trial ended.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Trial {
    /// No confirmation is required: the target counts as good.
    #[default]
    Off,
    On {
        /// The deadline, in agreed time.
        until_ms: u64,
        by: ConfirmedBy,
        /// Resources that did not run before the change either, and that the commit did not change. They do not count
        /// against the target.
        excused: BTreeSet<ResourceId>,
        /// The cluster returned to this target. It was good before, and there is no earlier target to return to.
        returned: bool,
    },
    Passed {
        by: String,
        at_ms: u64,
    },
    /// The target was not confirmed in time, and the cluster could not return to a good one.
    Failed {
        why: String,
        excused: BTreeSet<ResourceId>,
    },
}

/// A revision from which the cluster returned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    pub revision: Revision,
    /// The digest of what its manifests mean ([`essence`]). Another commit with the same digest is refused too, because
    /// an empty commit on top of a bad one repairs nothing.
    pub essence: Digest,
    pub at_ms: u64,
    pub why: String,
}

impl Rollout {
    /// Resources that do not count against the target. None: the target is not on trial, and has taken effect.
    pub fn excused(&self) -> Option<&BTreeSet<ResourceId>> {
        match &self.trial {
            Trial::On { excused, .. } | Trial::Failed { excused, .. } => Some(excused),
            Trial::Off | Trial::Passed { .. } => self.untried.as_ref(),
        }
    }

    /// The deadline for confirming the target.
    pub fn until_ms(&self) -> Option<u64> {
        match &self.trial {
            Trial::On { until_ms, .. } => Some(*until_ms),
            Trial::Off | Trial::Passed { .. } | Trial::Failed { .. } => None,
        }
    }

    /// When the trial needs a tick. A trial that has passed its deadline waits for something else.
    pub(crate) fn next_tick_ms(&self, now_ms: u64) -> Option<u64> {
        if self.deadline_pending {
            return Some(now_ms);
        }
        self.until_ms().filter(|until_ms| *until_ms > now_ms)
    }

    /// The held revision whose manifests mean the same as this spec.
    pub fn hold_on(&self, spec: &Spec) -> Option<&Held> {
        if self.held.is_empty() {
            return None;
        }
        let essence = essence(spec);
        self.held.iter().rev().find(|held| held.essence == essence)
    }

    /// Whether the cluster may return to the current target after it was replaced.
    fn is_good(&self) -> bool {
        if self.untried.is_some() {
            return false;
        }
        match &self.trial {
            Trial::Off | Trial::Passed { .. } => true,
            Trial::On { returned, .. } => *returned,
            Trial::Failed { .. } => false,
        }
    }
}

/// A digest of what manifests mean. It does not depend on the files and lines in which they are written.
pub fn essence(spec: &Spec) -> Digest {
    let bare = Spec { origins: BTreeMap::new(), ..spec.clone() };
    let mut bytes = postcard::to_stdvec(&bare).expect("plain data always serialises");
    let sections = Sections::of_spec(spec);
    if !sections.is_empty() {
        bytes = postcard::to_extend(&sections, bytes).expect("plain data always serialises");
    }
    Digest::of(&bytes)
}

impl State {
    /// The commit to which `main` in git points.
    pub fn tip(&self) -> Option<&Revision> {
        self.rollout.tip.as_ref().or(self.target.as_ref().map(|target| &target.revision))
    }

    /// Resources that should run, but do not. The next target is not blamed for them.
    fn ailing(&self) -> BTreeSet<ResourceId> {
        let Some(spec) = self.spec() else { return BTreeSet::new() };
        let runs = |name: &ResourceId| {
            let failed = self.claims_of(name).any(|(_, claim)| !claim.is_running());
            !failed && self.claims_of(name).next().is_some()
        };
        let wanted = spec.resources.iter().filter(|(_, resource)| resource.target_role != TargetRole::Stopped);
        let files = self.unsettled_files().into_iter().filter(|files| files.is_behind() && !files.is_under_way());
        wanted
            .map(|(name, _)| name)
            .filter(|name| !runs(name))
            .cloned()
            .chain(files.map(|files| files.set.name().into()))
            .collect()
    }

    /// Called before the target is replaced: keeps it as the last good one if it is good. Returns the resources that do
    /// not run, with their current definitions.
    pub(crate) fn before_trial(&mut self) -> Vec<(ResourceId, Option<Digest>)> {
        let ailing = self.ailing().into_iter().map(|name| (self.current.get(&name).copied(), name));
        let ailing = ailing.map(|(definition, name)| (name, definition)).collect();
        if let Some(target) = self.target.take().filter(|_| self.rollout.is_good()) {
            self.last_good = Some(target);
            self.rollout.taken_over.clear();
        }
        self.rollout.tip = None;
        ailing
    }

    /// Called after the target was replaced: starts the trial of the new one if it needs confirmation.
    pub(crate) fn begin_trial(
        &mut self,
        ctx: &Ctx<'_>,
        spec: &Spec,
        ailing: Vec<(ResourceId, Option<Digest>)>,
        returned: bool,
    ) {
        let unchanged = |(name, definition): &(ResourceId, Option<Digest>)| {
            definition.is_some() && self.current.get(name) == definition.as_ref()
        };
        let excused: BTreeSet<ResourceId> = ailing.into_iter().filter(unchanged).map(|(name, _)| name).collect();
        let is_strict = self.feature_level >= STRICT_LEVEL;
        self.rollout.untried = (is_strict && !returned).then(|| excused.clone());
        // Nodes with older versions do not store the trial.
        let wanted = spec.cluster.confirmation.filter(|_| self.feature_level >= RELOAD_LEVEL);
        self.rollout.trial = match wanted {
            None => Trial::Off,
            Some(wanted) => Trial::On {
                until_ms: self.present_ms(ctx).saturating_add(wanted.deadline.as_millis() as u64),
                by: if returned { ConfirmedBy::Health } else { wanted.by },
                excused,
                returned,
            },
        };
        self.rollout.deadline_pending = is_strict && wanted.is_some();
    }

    /// Lets the time of a trial begin now, if it waits for that.
    pub(crate) fn set_deadline(&mut self) {
        if !std::mem::take(&mut self.rollout.deadline_pending) {
            return;
        }
        let confirmation = self.spec().and_then(|spec| spec.cluster.confirmation);
        if let (Trial::On { until_ms, .. }, Some(confirmation)) = (&mut self.rollout.trial, confirmation) {
            *until_ms = self.now_ms.saturating_add(confirmation.deadline.as_millis() as u64);
        }
    }

    /// Gives a trial its whole time again when an override ends that may have kept the target from taking effect.
    pub(crate) fn extend_trial_after(&mut self, over: &Override) {
        let may_defer = matches!(over.kind, OverrideKind::Maintenance | OverrideKind::Stop);
        if may_defer && self.rollout.untried.is_some() && self.rollout.until_ms().is_some() {
            self.rollout.deadline_pending = true;
        }
    }

    /// Notes a resource that a probe found running. A rollback must not stop what ran before the commit.
    pub(crate) fn note_taken_over(&mut self, resource: &ResourceId, has_failed: bool) {
        let is_new = self.last_good_spec().is_some_and(|good| !good.resources.contains_key(resource));
        if self.feature_level >= STRICT_LEVEL && is_new && !has_failed {
            self.rollout.taken_over.insert(resource.clone());
        }
    }

    /// The spec to which a rollback would return.
    pub fn last_good_spec(&self) -> Option<&Arc<Spec>> {
        self.specs.get(&self.last_good.as_ref()?.spec)
    }

    pub(crate) fn apply_target_ran(&mut self, leader: &Incarnation, revision: &Revision) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        self.check_target(revision)?;
        self.rollout.untried.take().map(drop).ok_or(Refusal::NothingToDo)
    }

    pub(crate) fn apply_confirm(
        &mut self,
        ctx: &mut Ctx<'_>,
        leader: Option<&Incarnation>,
        revision: &Revision,
        by: &str,
    ) -> Result<(), Refusal> {
        if let Some(leader) = leader {
            self.check_leader(leader)?;
        }
        self.check_target(revision)?;
        match self.rollout.trial {
            Trial::On { .. } | Trial::Failed { .. } => {}
            Trial::Off | Trial::Passed { .. } => return Err(Refusal::NothingToDo),
        }
        self.rollout.trial = Trial::Passed { by: by.to_owned(), at_ms: ctx.at_ms };
        ctx.event(EventKind::Target, None, None, format!("{} is confirmed ({by})", revision.short()));
        Ok(())
    }

    /// The deadline of a trial has passed.
    pub(crate) fn apply_overdue(
        &mut self,
        ctx: &mut Ctx<'_>,
        leader: &Incarnation,
        revision: &Revision,
        why: &str,
    ) -> Result<(), Refusal> {
        let (excused, returned) = self.check_overdue(leader, revision)?;
        if let Some(good) = self.last_good_spec().filter(|_| !returned) {
            if self.feature_level >= STRICT_LEVEL {
                self.check_followable(good)?;
            }
            return self.go_back(ctx, why, "hafen");
        }
        let text = match returned {
            true => format!("the cluster returned to {}, which is not healthy either: {why}", revision.short()),
            false => format!("{} is not confirmed, and nothing was good before: {why}", revision.short()),
        };
        self.alarm_about(ctx, Cause::Target, text);
        self.rollout.trial = match returned {
            true => Trial::Off,
            false => Trial::Failed { why: why.to_owned(), excused },
        };
        Ok(())
    }

    /// The deadline of a trial has passed, and a return would do harm. The cluster stays as it is.
    pub(crate) fn apply_rollback_refused(
        &mut self,
        ctx: &mut Ctx<'_>,
        leader: &Incarnation,
        revision: &Revision,
        why: &str,
        refusal: &str,
    ) -> Result<(), Refusal> {
        let (excused, _) = self.check_overdue(leader, revision)?;
        let why = format!("{why}; the automatic rollback is refused: {refusal}");
        self.alarm_about(ctx, Cause::Target, format!("{} is not confirmed: {why}", revision.short()));
        self.rollout.trial = Trial::Failed { why, excused };
        Ok(())
    }

    /// Refuses anything but a trial whose deadline has passed. Returns its fields `excused` and `returned`.
    fn check_overdue(
        &self,
        leader: &Incarnation,
        revision: &Revision,
    ) -> Result<(BTreeSet<ResourceId>, bool), Refusal> {
        self.check_leader(leader)?;
        self.check_target(revision)?;
        let Trial::On { until_ms, excused, returned, .. } = &self.rollout.trial else {
            return Err(Refusal::NothingToDo);
        };
        if *until_ms > self.now_ms || self.rollout.deadline_pending {
            return Err(Refusal::NotAllowed { why: format!("{} has time left", revision.short()) });
        }
        Ok((excused.clone(), *returned))
    }

    /// A person returns the cluster to the last good target.
    pub(crate) fn apply_rollback(
        &mut self,
        ctx: &mut Ctx<'_>,
        from: &Revision,
        by: &str,
        reason: &str,
    ) -> Result<(), Refusal> {
        self.check_target(from)?;
        if let Some(good) = self.last_good_spec() {
            self.check_followable(good)?;
        }
        self.go_back(ctx, reason, by)
    }

    fn go_back(&mut self, ctx: &mut Ctx<'_>, why: &str, by: &str) -> Result<(), Refusal> {
        let nothing = || Refusal::NotAllowed { why: "there is no earlier target that was good".into() };
        let (from, good) = (self.target.clone().ok_or_else(nothing)?, self.last_good.clone().ok_or_else(nothing)?);
        let spec = self.specs.get(&good.spec).cloned().ok_or_else(nothing)?;
        let (tip, before) = (self.tip().cloned(), from.revision.clone());
        if self.rollout.held.len() >= MAX_HELD {
            self.rollout.held.remove(0);
        }
        let essence = self.spec().map(|spec| essence(spec)).ok_or_else(nothing)?;
        let held = Held { revision: from.revision.clone(), essence, at_ms: ctx.at_ms, why: why.to_owned() };
        let text = format!("returned from {} to {} ({by}): {why}", from.revision.short(), good.revision.short());
        self.rollout.held.retain(|other| other.revision != held.revision && other.essence != held.essence);
        self.rollout.held.push(held);
        let accepted = Accepted { revision: good.revision, digest: good.spec, by: by.to_owned(), returned: true };
        self.take_target(ctx, accepted, spec);
        // The target that was just left was not good, and no older one is kept.
        self.last_good = None;
        self.forget_unreferenced();
        self.rollout.tip = tip;
        ctx.event(EventKind::Target, None, None, text);
        self.note_target(ctx, Some(&before));
        Ok(())
    }

    /// A person allows the held manifests again.
    pub(crate) fn apply_release_hold(
        &mut self,
        ctx: &mut Ctx<'_>,
        revision: &Revision,
        by: &str,
    ) -> Result<(), Refusal> {
        let before = self.rollout.held.len();
        self.rollout.held.retain(|held| held.revision != *revision);
        if self.rollout.held.len() == before {
            return Err(Refusal::NothingToDo);
        }
        ctx.event(EventKind::Target, None, None, format!("{} may be tried again ({by})", revision.short()));
        Ok(())
    }

    fn check_target(&self, revision: &Revision) -> Result<(), Refusal> {
        match &self.target {
            Some(Target { revision: current, .. }) if current == revision => Ok(()),
            other => Err(Refusal::TargetMoved { current: other.as_ref().map(|target| target.revision.clone()) }),
        }
    }
}
