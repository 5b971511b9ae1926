//! What happens when a move fails. A move is only a wish, so its failure must cost neither the service nor a node.
//!
//! `migrate_to` fails → the source is probed. If the instance runs there, its claim is `Running` again, and the target
//! is cleaned up: its claim is `Stopping`, with the failure of the migration. If it does not run there, both ends are
//! settled (`migration`).
//!
//! Invariants:
//! - an instance whose claim is not yet `Migrated` belongs to its source;
//! - no node is fenced because an instance could not arrive there. If the cleanup after that fails, the node is fenced
//!   only if the service runs nowhere and nothing else runs on the node;
//! - the override that asked for a move ends when the move fails.
//!
//! Below [`SECTIONS_LEVEL`] nothing of this happens, because programs of the last release must compute the same states.

use crate::apply::Ctx;
use crate::storage::sections::SECTIONS_LEVEL;
use crate::{Claim, ClaimKey, EventKind, Failure, FailureKind, OpRecord, OpReport, OverrideKind, Phase, Scope, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, ExecStatus, InstanceId, NodeId, ResourceId};

/// The pause before a failed move is tried again, if a drain still needs it, and before the next cleanup after a failed
/// move: 10 s, doubled each time, at most 10 minutes. Failed starts have the same pauses.
const RETRY_FIRST_MS: u64 = 10_000;
const RETRY_MOST_MS: u64 = 600_000;

impl Claim {
    /// A move to or from this node has failed, and what is left of the instance here must be stopped.
    pub fn is_cleanup(&self) -> bool {
        let moved = |failure: &Failure| matches!(failure.action, ActionKind::MigrateTo | ActionKind::MigrateFrom);
        self.phase == Phase::Stopping && self.failure.as_ref().is_some_and(moved)
    }

    /// As [`Claim::is_cleanup`], and no agent here was asked to take the instance in. So if a probe does not find the
    /// instance here, it is not here.
    pub fn never_arrived(&self) -> bool {
        self.is_cleanup() && self.failure.as_ref().is_some_and(|failure| failure.action == ActionKind::MigrateTo)
    }
}

impl OpRecord {
    /// The node is banned only because a live migration to it failed. That is no reason to leave the resource stopped.
    pub fn is_of_move(&self) -> bool {
        self.start_failed && matches!(self.last_action, ActionKind::MigrateTo | ActionKind::Stop)
    }
}

impl State {
    /// Whether the source must be probed: its migration ended before it reported that everything was sent, so only a
    /// probe tells whether the instance still runs there.
    pub fn is_to_be_looked_at(&self, key: &ClaimKey) -> bool {
        let open = |failure: &Failure| failure.action == ActionKind::MigrateTo && !failure.blocked;
        let waits = |claim: &Claim| claim.phase == Phase::MigratingTo && claim.failure.as_ref().is_none_or(open);
        self.feature_level >= SECTIONS_LEVEL
            && self.claims.get(key).is_some_and(waits)
            && self.migration(&key.instance).is_none()
    }

    /// Applies what a report means for a move. Called after every report. `was` is the claim before the report.
    pub(crate) fn heed_moves(
        &mut self,
        ctx: &mut Ctx<'_>,
        report: &OpReport,
        was: &Claim,
        failed: Option<FailureKind>,
    ) {
        if self.feature_level < SECTIONS_LEVEL {
            return;
        }
        let key = &report.key;
        match (report.action, failed) {
            (ActionKind::Start | ActionKind::MigrateFrom, None) => self.forget_failed_move(key),
            (ActionKind::MigrateTo, Some(kind)) => self.move_failed(ctx, key, kind),
            (ActionKind::Start | ActionKind::MigrateFrom, Some(_)) => self.arrival_failed(ctx, key),
            (ActionKind::Stop, Some(_)) if was.is_cleanup() => self.cleanup_failed(key, was),
            (ActionKind::Monitor | ActionKind::Probe | ActionKind::Reload, kind) => {
                if was.phase == Phase::MigratingTo {
                    self.source_was_seen(ctx, report, was, kind);
                }
                // After any failure it is unknown whether the instance is still here, and its stop succeeds either way.
                let was_here = was.failure.is_none();
                let missed = |kind| kind == FailureKind::Died || (was_here && kind != FailureKind::NotRun);
                if kind.is_some_and(missed) && self.may_be_elsewhere(was) {
                    self.forget_readings(&key.instance.resource);
                }
            }
            (_, _) => {}
        }
    }

    /// Whether an instance that is being stopped may have been moved away by hand, and no probe has looked yet.
    pub fn may_have_left(&self, key: &ClaimKey, claim: &Claim) -> bool {
        // The cluster's own migration is no failure of the source.
        let was_sent = |record: &OpRecord| {
            (record.last_action, record.last_status) == (ActionKind::MigrateTo, ExecStatus::Exited(0))
        };
        let looked =
            self.history.get(key).is_some_and(|it| it.last_action == ActionKind::Probe || was_sent(it) && !claim.found);
        let unseen = claim.phase == Phase::Stopping && claim.failure.is_none() && !looked;
        self.feature_level >= SECTIONS_LEVEL && unseen && self.may_be_elsewhere(claim)
    }

    /// Whether somebody may have moved the instance to another node by hand. Then only the probes of all nodes together
    /// prove that it runs nowhere.
    pub fn may_be_elsewhere(&self, claim: &Claim) -> bool {
        let definition = self.definitions.get(&claim.definition);
        definition.is_some_and(|definition| definition.resource.migratable && definition.clone.is_none())
    }

    pub(crate) fn forget_readings(&mut self, resource: &ResourceId) {
        self.probes.retain(|probe, _| probe.resource != *resource);
        self.asked_anew.insert(resource.clone(), self.index);
    }

    fn move_failed(&mut self, ctx: &mut Ctx<'_>, key: &ClaimKey, kind: FailureKind) {
        let Some(claim) = self.claims.get_mut(key) else { return };
        let text = format!("migrate_to of {key} did not begin");
        let (action, at_ms) = (ActionKind::MigrateTo, ctx.at_ms);
        let unbegun = Failure { action, kind, at_ms, text, blocked: false, fence: false };
        let failure = claim.failure.get_or_insert(unbegun);
        failure.fence = false;
        let failure = failure.clone();
        // The move has failed, not the instance that runs here, so the failure does not count for this node.
        self.uncount(key);
        let arriving = |(other, claim): &(&ClaimKey, &Claim)| {
            other.instance == key.instance && claim.phase == Phase::MigratingFrom
        };
        let target = self.claims_of(&key.instance.resource).find(arriving).map(|(other, _)| other.node.clone());
        let assigned = self.assignment.get(&key.instance).map(|assigned| assigned.to.node.clone());
        // If the target is already lost, only the assignment or the operator's override still names it.
        let targets = [target, assigned, self.wished_to(&key.instance.resource)];
        if let Some(target) = targets.into_iter().flatten().find(|target| *target != key.node) {
            self.note_failed_move(&key.instance, &target, &failure.text);
            self.end_moves(ctx, &key.instance.resource, &target, Some(&key.node));
        }
        // The agent was never started, so the instance has not left.
        if kind == FailureKind::NotRun {
            self.runs_on(ctx, key);
        }
    }

    /// An instance could not arrive on this node, by migration or by a start. If it was a migration, or only an
    /// operator's override wanted the instance here, the node is not fenced for this.
    fn arrival_failed(&mut self, ctx: &mut Ctx<'_>, key: &ClaimKey) {
        let ended = self.end_moves(ctx, &key.instance.resource, &key.node, None);
        let Some(failure) = self.claims.get_mut(key).and_then(|claim| claim.failure.as_mut()) else { return };
        if ended || failure.action == ActionKind::MigrateFrom {
            failure.action = ActionKind::MigrateFrom;
            failure.fence = false;
        }
    }

    /// A failed cleanup after a move is reported and tried again. The node is fenced for it only if the service runs
    /// nowhere and nothing else runs on the node.
    fn cleanup_failed(&mut self, key: &ClaimKey, was: &Claim) {
        let spared = |(other, claim): (&ClaimKey, &Claim)| {
            claim.is_running() && (other.instance == key.instance) != (other.node == key.node)
        };
        if !self.claims.iter().any(spared) || planted(Planted::WishFences) {
            return;
        }
        let (Some(claim), Some(earlier)) = (self.claims.get_mut(key), &was.failure) else { return };
        if let Some(failure) = &mut claim.failure {
            (failure.action, failure.fence, failure.blocked) = (earlier.action, false, false);
        }
        let now_ms = self.now_ms;
        if let Some(record) = self.history.get_mut(key) {
            record.start_failed = true;
            record.retry_ms = now_ms.saturating_add(pause(record.fail_count));
        }
    }

    /// Applies the result of a probe at the source of a failed migration.
    fn source_was_seen(&mut self, ctx: &mut Ctx<'_>, report: &OpReport, was: &Claim, failed: Option<FailureKind>) {
        let key = &report.key;
        match failed {
            None if !planted(Planted::FailedMoveStops) => self.runs_on(ctx, key),
            // The probe was not run, so the source is probed again.
            Some(FailureKind::NotRun) => {
                self.uncount(key);
                if let Some(claim) = self.claims.get_mut(key) {
                    claim.failure.clone_from(&was.failure);
                }
            }
            // The claim is settled like any failed one, whatever the monitor's `onFail` says, because nobody knows how
            // far the migration got.
            _ => {
                let (action, kind, at_ms) = (report.action, failed.unwrap_or(FailureKind::Failed), ctx.at_ms);
                let text = format!("{key} does not run there after a migration that failed");
                let seen = Failure { action, kind, at_ms, text, blocked: false, fence: false };
                if let Some(claim) = self.claims.get_mut(key) {
                    let kept = claim.failure.take().filter(|failure| failure.action != ActionKind::MigrateTo);
                    claim.failure = Some(kept.unwrap_or(seen));
                    claim.changed_at = ctx.index;
                }
            }
        }
    }

    /// The instance has not left. Its claim is `Running` again, and anything that arrived at the target is cleaned up
    /// there.
    fn runs_on(&mut self, ctx: &mut Ctx<'_>, key: &ClaimKey) {
        let Some(claim) = self.claims.get_mut(key) else { return };
        let failure = claim.failure.take();
        claim.phase = Phase::Running;
        claim.changed_at = ctx.index;
        let text = format!("{key} runs on: it has not moved");
        ctx.event(EventKind::Found, Some(&key.node), Some(&key.instance), text);
        let mut reached = false;
        let others = self.claims.iter_mut().filter(|(other, _)| other.instance == key.instance && *other != key);
        for (_, other) in others.filter(|(_, other)| other.phase == Phase::MigratingFrom) {
            reached = true;
            other.phase = Phase::Stopping;
            other.changed_at = ctx.index;
            other.since_ms = ctx.at_ms;
            if let Some(failure) = &failure {
                other.failure = Some(Failure { action: ActionKind::MigrateTo, fence: false, ..failure.clone() });
            }
        }
        // No claim names the target any more, so the instance may have reached any node. All nodes must look for it
        // again.
        if !reached {
            self.forget_readings(&key.instance.resource);
        }
    }

    fn uncount(&mut self, key: &ClaimKey) {
        if let Some(record) = self.history.get_mut(key) {
            record.fail_count = record.fail_count.saturating_sub(1);
        }
    }

    /// Records that a move to this node failed, so that it is not tried again at once. Other nodes may be tried.
    fn note_failed_move(&mut self, instance: &InstanceId, target: &NodeId, text: &str) {
        let key = ClaimKey { instance: instance.clone(), node: target.clone() };
        let (now_ms, action) = (self.now_ms, ActionKind::MigrateTo);
        let record = self.history.entry(key).or_insert_with(|| OpRecord::new(action, ExecStatus::Failed));
        let last = if record.is_of_move() { record.retry_ms.saturating_sub(record.last_failure_ms) } else { 0 };
        let pause = last.saturating_mul(2).clamp(RETRY_FIRST_MS, RETRY_MOST_MS);
        record.last_action = action;
        // Repeated failures of a move count as one, because they are no reason against a normal start there.
        record.fail_count = record.fail_count.max(1);
        record.last_failure_ms = now_ms;
        text.clone_into(&mut record.last_failure);
        record.start_failed = true;
        record.retry_ms = now_ms.saturating_add(pause);
    }

    /// The instance runs on a node that is still banned for it. So the ban came from a failed move, and it is over.
    fn forget_failed_move(&mut self, key: &ClaimKey) {
        let now_ms = self.now_ms;
        if let Some(record) = self.history.get_mut(key).filter(|record| record.start_failed && record.retry_ms > now_ms)
        {
            (record.start_failed, record.fail_count) = (false, 0);
        }
    }

    /// The node to which an operator wants to move a resource.
    fn wished_to(&self, resource: &ResourceId) -> Option<NodeId> {
        let spec = self.spec()?;
        let meant = |scope: &Scope| match scope {
            Scope::Resource(name) => spec.primitives_of(name).into_iter().any(|one| one == resource),
            Scope::Cluster | Scope::Node(_) => false,
        };
        self.overrides.values().filter(|o| meant(&o.scope)).find_map(|o| match &o.kind {
            OverrideKind::Move { to } => Some(to.clone()),
            _ => None,
        })
    }

    /// Ends the overrides behind a move that has failed: a `Move` of the resource to the node `to`, or a `Ban` from the
    /// node `off`. Returns whether there were any.
    fn end_moves(&mut self, ctx: &mut Ctx<'_>, resource: &ResourceId, to: &NodeId, off: Option<&NodeId>) -> bool {
        let Some(spec) = self.spec().cloned() else { return false };
        let meant = |scope: &Scope| matches!(scope, Scope::Resource(name) if spec.primitives_of(name).into_iter().any(|one| one == resource));
        let wished = |kind: &OverrideKind| match kind {
            OverrideKind::Move { to: node } => node == to,
            OverrideKind::Ban { node } => off == Some(node),
            _ => false,
        };
        let failed = self.overrides.iter().filter(|(_, o)| meant(&o.scope) && wished(&o.kind));
        let failed: Vec<_> = failed.map(|(id, o)| (*id, o.kind.word(), o.scope.clone())).collect();
        for (id, word, scope) in &failed {
            self.overrides.remove(id);
            let text = format!("{word} for {scope} ended: {resource} could not go to {to}");
            ctx.event(EventKind::Override, Some(to), Some(&InstanceId::plain(resource.clone())), text);
        }
        !failed.is_empty()
    }
}

/// The pause after this many failures, in ms.
fn pause(failures: u32) -> u64 {
    RETRY_FIRST_MS.saturating_mul(1 << failures.saturating_sub(1).min(10)).min(RETRY_MOST_MS)
}
