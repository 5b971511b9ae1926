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

use crate::apply::ApplyContext;
use crate::storage::sections::SECTIONS_LEVEL;
use crate::{
    Claim, ClaimFailure, ClaimKey, EventKind, FailureKind, OpRecord, OpReport, OverrideKind, OverrideScope, Phase,
    State,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, ExecStatus, InstanceId, NodeId, ResourceId};

/// The pause before a failed move is tried again, if a drain still needs it, and before the next cleanup after a failed
/// move: 10 s, doubled each time, at most 10 minutes. Failed starts have the same pauses.
const MIN_RETRY_MS: u64 = 10_000;
const MAX_RETRY_MS: u64 = 600_000;

impl Claim {
    /// A move to or from this node has failed, and what is left of the instance here must be stopped.
    pub fn is_migration_cleanup(&self) -> bool {
        let is_from_migration =
            |failure: &ClaimFailure| matches!(failure.action, ActionKind::MigrateTo | ActionKind::MigrateFrom);
        self.phase == Phase::Stopping && self.failure.as_ref().is_some_and(is_from_migration)
    }

    /// As [`Claim::is_migration_cleanup`], and no agent here was asked to take the instance in. So if a probe does not find the
    /// instance here, it is not here.
    pub fn never_arrived(&self) -> bool {
        self.is_migration_cleanup()
            && self.failure.as_ref().is_some_and(|failure| failure.action == ActionKind::MigrateTo)
    }
}

impl OpRecord {
    /// The node is banned only because a live migration to it failed. That is no reason to leave the resource stopped.
    pub fn is_migration_ban(&self) -> bool {
        self.start_failed && matches!(self.last_action, ActionKind::MigrateTo | ActionKind::Stop)
    }
}

impl State {
    /// Whether the source must be probed: its migration ended before it reported that everything was sent, so only a
    /// probe tells whether the instance still runs there.
    pub fn needs_source_probe(&self, key: &ClaimKey) -> bool {
        let is_unresolved = |failure: &ClaimFailure| failure.action == ActionKind::MigrateTo && !failure.blocked;
        let is_waiting =
            |claim: &Claim| claim.phase == Phase::MigratingTo && claim.failure.as_ref().is_none_or(is_unresolved);
        self.feature_level >= SECTIONS_LEVEL
            && self.claims.get(key).is_some_and(is_waiting)
            && self.active_migration(&key.instance).is_none()
    }

    /// Applies what a report means for a move. Called after every report. `was` is the claim before the report.
    pub(crate) fn update_migration(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        report: &OpReport,
        previous_claim: &Claim,
        failure_kind: Option<FailureKind>,
    ) {
        if self.feature_level < SECTIONS_LEVEL {
            return;
        }
        let key = &report.key;
        match (report.action, failure_kind) {
            (ActionKind::Start | ActionKind::MigrateFrom, None) => self.clear_migration_ban(key),
            (ActionKind::MigrateTo, Some(kind)) => self.handle_send_failure(ctx, key, kind),
            (ActionKind::Start | ActionKind::MigrateFrom, Some(_)) => self.handle_arrival_failure(ctx, key),
            (ActionKind::Stop, Some(_)) if previous_claim.is_migration_cleanup() => {
                self.handle_cleanup_failure(key, previous_claim)
            }
            (ActionKind::Monitor | ActionKind::Probe | ActionKind::Reload, kind) => {
                if previous_claim.phase == Phase::MigratingTo {
                    self.apply_source_probe(ctx, report, previous_claim, kind);
                }
                // After any failure it is unknown whether the instance is still here, and its stop succeeds either way.
                let was_healthy = previous_claim.failure.is_none();
                let may_be_missing = |kind| kind == FailureKind::Died || (was_healthy && kind != FailureKind::NotRun);
                if kind.is_some_and(may_be_missing) && self.may_be_elsewhere(previous_claim) {
                    self.require_reprobe(&key.instance.resource);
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
        let is_accounted_for = self
            .history
            .get(key)
            .is_some_and(|record| record.last_action == ActionKind::Probe || was_sent(record) && !claim.found_by_probe);
        let is_unprobed = claim.phase == Phase::Stopping && claim.failure.is_none() && !is_accounted_for;
        self.feature_level >= SECTIONS_LEVEL && is_unprobed && self.may_be_elsewhere(claim)
    }

    /// Whether somebody may have moved the instance to another node by hand. Then only the probes of all nodes together
    /// prove that it runs nowhere.
    pub fn may_be_elsewhere(&self, claim: &Claim) -> bool {
        let definition = self.definitions.get(&claim.definition);
        definition.is_some_and(|definition| definition.resource.migratable && definition.clone.is_none())
    }

    pub(crate) fn require_reprobe(&mut self, resource: &ResourceId) {
        self.probes.retain(|probe, _| probe.resource != *resource);
        self.reprobe_since.insert(resource.clone(), self.index);
    }

    fn handle_send_failure(&mut self, ctx: &mut ApplyContext<'_>, key: &ClaimKey, kind: FailureKind) {
        let Some(claim) = self.claims.get_mut(key) else { return };
        let text = format!("migrate_to of {key} did not begin");
        let (action, at_ms) = (ActionKind::MigrateTo, ctx.at_ms);
        let not_started = ClaimFailure { action, kind, at_ms, text, blocked: false, fence: false };
        let failure = claim.failure.get_or_insert(not_started);
        failure.fence = false;
        let failure = failure.clone();
        // The move has failed, not the instance that runs here, so the failure does not count for this node.
        self.decrement_fail_count(key);
        let is_arriving = |(other, claim): &(&ClaimKey, &Claim)| {
            other.instance == key.instance && claim.phase == Phase::MigratingFrom
        };
        let target = self.claims_of(&key.instance.resource).find(is_arriving).map(|(other, _)| other.node.clone());
        let assigned = self.assignment.get(&key.instance).map(|assigned| assigned.to.node.clone());
        // If the target is already lost, only the assignment or the operator's override still names it.
        let targets = [target, assigned, self.requested_move_target(&key.instance.resource)];
        if let Some(target) = targets.into_iter().flatten().find(|target| *target != key.node) {
            self.record_failed_move(&key.instance, &target, &failure.text);
            self.end_move_overrides(ctx, &key.instance.resource, &target, Some(&key.node));
        }
        // The agent was never started, so the instance has not left.
        if kind == FailureKind::NotRun {
            self.resume_on_source(ctx, key);
        }
    }

    /// An instance could not arrive on this node, by migration or by a start. If it was a migration, or only an
    /// operator's override wanted the instance here, the node is not fenced for this.
    fn handle_arrival_failure(&mut self, ctx: &mut ApplyContext<'_>, key: &ClaimKey) {
        let has_ended_override = self.end_move_overrides(ctx, &key.instance.resource, &key.node, None);
        let Some(failure) = self.claims.get_mut(key).and_then(|claim| claim.failure.as_mut()) else { return };
        if has_ended_override || failure.action == ActionKind::MigrateFrom {
            failure.action = ActionKind::MigrateFrom;
            failure.fence = false;
        }
    }

    /// A failed cleanup after a move is reported and tried again. The node is fenced for it only if the service runs
    /// nowhere and nothing else runs on the node.
    fn handle_cleanup_failure(&mut self, key: &ClaimKey, previous_claim: &Claim) {
        let is_reason_to_spare = |(other, claim): (&ClaimKey, &Claim)| {
            claim.is_running() && (other.instance == key.instance) != (other.node == key.node)
        };
        if !self.claims.iter().any(is_reason_to_spare) || planted(Planted::WishFences) {
            return;
        }
        let (Some(claim), Some(previous_failure)) = (self.claims.get_mut(key), &previous_claim.failure) else { return };
        if let Some(failure) = &mut claim.failure {
            (failure.action, failure.fence, failure.blocked) = (previous_failure.action, false, false);
        }
        let now_ms = self.now_ms;
        if let Some(record) = self.history.get_mut(key) {
            record.start_failed = true;
            record.retry_ms = now_ms.saturating_add(retry_pause_ms(record.fail_count));
        }
    }

    /// Applies the result of a probe at the source of a failed migration.
    fn apply_source_probe(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        report: &OpReport,
        previous_claim: &Claim,
        failure_kind: Option<FailureKind>,
    ) {
        let key = &report.key;
        match failure_kind {
            None if !planted(Planted::FailedMoveStops) => self.resume_on_source(ctx, key),
            // The probe was not run, so the source is probed again.
            Some(FailureKind::NotRun) => {
                self.decrement_fail_count(key);
                if let Some(claim) = self.claims.get_mut(key) {
                    claim.failure.clone_from(&previous_claim.failure);
                }
            }
            // The claim is settled like any failed one, whatever the monitor's `onFail` says, because nobody knows how
            // far the migration got.
            _ => {
                let (action, kind, at_ms) = (report.action, failure_kind.unwrap_or(FailureKind::Failed), ctx.at_ms);
                let text = format!("{key} does not run there after a migration that failed");
                let probe_failure = ClaimFailure { action, kind, at_ms, text, blocked: false, fence: false };
                if let Some(claim) = self.claims.get_mut(key) {
                    let existing_failure =
                        claim.failure.take().filter(|failure| failure.action != ActionKind::MigrateTo);
                    claim.failure = Some(existing_failure.unwrap_or(probe_failure));
                    claim.changed_at = ctx.index;
                }
            }
        }
    }

    /// The instance has not left. Its claim is `Running` again, and anything that arrived at the target is cleaned up
    /// there.
    fn resume_on_source(&mut self, ctx: &mut ApplyContext<'_>, key: &ClaimKey) {
        let Some(claim) = self.claims.get_mut(key) else { return };
        let failure = claim.failure.take();
        claim.phase = Phase::Running;
        claim.changed_at = ctx.index;
        let text = format!("{key} runs on: it has not moved");
        ctx.emit_event(EventKind::Found, Some(&key.node), Some(&key.instance), text);
        let mut has_target_claim = false;
        let others = self.claims.iter_mut().filter(|(other, _)| other.instance == key.instance && *other != key);
        for (_, other) in others.filter(|(_, other)| other.phase == Phase::MigratingFrom) {
            has_target_claim = true;
            other.phase = Phase::Stopping;
            other.changed_at = ctx.index;
            other.since_ms = ctx.at_ms;
            if let Some(failure) = &failure {
                other.failure = Some(ClaimFailure { action: ActionKind::MigrateTo, fence: false, ..failure.clone() });
            }
        }
        // No claim names the target any more, so the instance may have reached any node. All nodes must look for it
        // again.
        if !has_target_claim {
            self.require_reprobe(&key.instance.resource);
        }
    }

    fn decrement_fail_count(&mut self, key: &ClaimKey) {
        if let Some(record) = self.history.get_mut(key) {
            record.fail_count = record.fail_count.saturating_sub(1);
        }
    }

    /// Records that a move to this node failed, so that it is not tried again at once. Other nodes may be tried.
    fn record_failed_move(&mut self, instance: &InstanceId, target: &NodeId, text: &str) {
        let key = ClaimKey { instance: instance.clone(), node: target.clone() };
        let (now_ms, action) = (self.now_ms, ActionKind::MigrateTo);
        let record = self.history.entry(key).or_insert_with(|| OpRecord::new(action, ExecStatus::Failed));
        let previous_pause_ms =
            if record.is_migration_ban() { record.retry_ms.saturating_sub(record.last_failure_ms) } else { 0 };
        let pause_ms = previous_pause_ms.saturating_mul(2).clamp(MIN_RETRY_MS, MAX_RETRY_MS);
        record.last_action = action;
        // Repeated failures of a move count as one, because they are no reason against a normal start there.
        record.fail_count = record.fail_count.max(1);
        record.last_failure_ms = now_ms;
        text.clone_into(&mut record.last_failure);
        record.start_failed = true;
        record.retry_ms = now_ms.saturating_add(pause_ms);
    }

    /// The instance runs on a node that is still banned for it. So the ban came from a failed move, and it is over.
    fn clear_migration_ban(&mut self, key: &ClaimKey) {
        let now_ms = self.now_ms;
        if let Some(record) = self.history.get_mut(key).filter(|record| record.start_failed && record.retry_ms > now_ms)
        {
            (record.start_failed, record.fail_count) = (false, 0);
        }
    }

    /// The node to which an operator wants to move a resource.
    fn requested_move_target(&self, resource: &ResourceId) -> Option<NodeId> {
        let spec = self.spec()?;
        let covers_resource = |scope: &OverrideScope| match scope {
            OverrideScope::Resource(name) => {
                spec.primitives_of(name).into_iter().any(|primitive| primitive == resource)
            }
            OverrideScope::Cluster | OverrideScope::Node(_) => false,
        };
        self.overrides.values().filter(|override_| covers_resource(&override_.scope)).find_map(|override_| {
            match &override_.kind {
                OverrideKind::Move { to } => Some(to.clone()),
                _ => None,
            }
        })
    }

    /// Ends the overrides behind a move that has failed: a `Move` of the resource to the node `to`, or a `Ban` from the
    /// node `off`. Returns whether there were any.
    fn end_move_overrides(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        resource: &ResourceId,
        target: &NodeId,
        source: Option<&NodeId>,
    ) -> bool {
        let Some(spec) = self.spec().cloned() else { return false };
        let covers_resource = |scope: &OverrideScope| matches!(scope, OverrideScope::Resource(name) if spec.primitives_of(name).into_iter().any(|primitive| primitive == resource));
        let requests_this_move = |kind: &OverrideKind| match kind {
            OverrideKind::Move { to: node } => node == target,
            OverrideKind::Ban { node } => source == Some(node),
            _ => false,
        };
        let failed_overrides = self
            .overrides
            .iter()
            .filter(|(_, override_)| covers_resource(&override_.scope) && requests_this_move(&override_.kind));
        let failed_overrides: Vec<_> = failed_overrides
            .map(|(id, override_)| (*id, override_.kind.display_name(), override_.scope.clone()))
            .collect();
        for (id, kind_name, scope) in &failed_overrides {
            self.overrides.remove(id);
            let text = format!("{kind_name} for {scope} ended: {resource} could not go to {target}");
            ctx.emit_event(EventKind::Override, Some(target), Some(&InstanceId::plain(resource.clone())), text);
        }
        !failed_overrides.is_empty()
    }
}

/// The pause after this many failures, in ms.
fn retry_pause_ms(failures: u32) -> u64 {
    MIN_RETRY_MS.saturating_mul(1 << failures.saturating_sub(1).min(10)).min(MAX_RETRY_MS)
}
