//! What happens when a move fails. A move is optional, so its failure should neither take the service down nor get a
//! node fenced.
//!
//! If `migrate_to` fails, the source node is probed. If the instance still runs there, the source's claim becomes
//! `Running` again. The destination's claim becomes `Stopping` and carries the failure, so that the destination is
//! cleaned up. If the instance does not run on the source, both nodes stop it and release their claims (see the parent
//! module).
//!
//! Invariants:
//! - an instance whose claim is not yet `Migrated` belongs to its source;
//! - no node is fenced because an instance could not arrive there. If the cleanup after that fails, the node is fenced
//!   only if the service runs nowhere and nothing else runs on the node;
//! - the override that asked for a move ends when the move fails.
//!
//! These rules apply only with [`Feature::MigrationRecovery`], because nodes with older versions must compute
//! the same states.

use crate::apply::ApplyContext;
use crate::{
    Claim, ClaimFailure, ClaimKey, EventKind, FailureKind, Feature, OperationHistory, OperationReport, Override,
    OverrideKind, OverrideScope, Phase, State,
};
use hafen_model::compat::FailureText;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, ExecStatus, InstanceId, LogIndex, NodeId, OpName, ResourceId, Spec};
use std::collections::BTreeSet;

impl Claim {
    /// Whether a migration to or from the claim's node has failed, so that the remains of the instance there must be
    /// stopped.
    pub fn is_migration_cleanup(&self) -> bool {
        let Some(failure) = &self.failure else { return false };
        self.phase == Phase::Stopping && matches!(failure.action, ActionKind::MigrateTo | ActionKind::MigrateFrom)
    }

    /// Whether this claim cleans up after a migration that failed before `migrate_from` was called on its node. In that
    /// case, a probe that does not find the instance proves that it is not on the node.
    pub fn migration_never_arrived(&self) -> bool {
        self.is_migration_cleanup()
            && self.failure.as_ref().is_some_and(|failure| failure.action == ActionKind::MigrateTo)
    }
}

impl State {
    /// Whether the source node of a migration must be probed. That is the case if the migration ended before
    /// `migrate_to` reported success. Only a probe can then tell whether the instance still runs on the source.
    pub fn needs_migration_source_probe(&self, key: &ClaimKey) -> bool {
        let Some(claim) = self.claims.get(key) else { return false };
        if !self.has(Feature::MigrationRecovery) || claim.phase != Phase::MigratingTo {
            return false;
        }
        if claim.failure.as_ref().is_some_and(|failure| failure.action != ActionKind::MigrateTo || failure.blocked) {
            return false;
        }
        self.active_migration(&key.instance).is_none()
    }

    /// Updates the migration of an instance after an operation was reported. `previous_claim` is the claim as it was
    /// before the report was applied.
    pub(crate) fn update_migration(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        report: &OperationReport,
        previous_claim: &Claim,
        failure_kind: Option<FailureKind>,
    ) {
        if !self.has(Feature::MigrationRecovery) {
            return;
        }
        let key = &report.key;
        match (report.action, failure_kind) {
            (ActionKind::Start | ActionKind::MigrateFrom, None) => self.lift_start_ban(key),
            (ActionKind::MigrateTo, Some(kind)) => self.handle_migrate_to_failure(ctx, key, kind),
            (ActionKind::Start | ActionKind::MigrateFrom, Some(_)) => self.handle_failure_on_destination(ctx, key),
            (ActionKind::Stop, Some(_)) if previous_claim.is_migration_cleanup() => {
                self.handle_failed_migration_cleanup(key, previous_claim)
            }
            (ActionKind::Monitor | ActionKind::Probe | ActionKind::Reload, kind) => {
                if previous_claim.phase == Phase::MigratingTo {
                    self.apply_migration_source_probe(ctx, report, previous_claim, kind);
                }
                // After a failed check, it is unknown whether the instance is still on this node. A successful stop
                // would not tell, because a stop also succeeds for an absent instance.
                let may_be_missing = match kind {
                    None | Some(FailureKind::NotRun) => false,
                    Some(FailureKind::Died) => true,
                    Some(
                        FailureKind::Failed | FailureKind::TimedOut | FailureKind::NotInstalled | FailureKind::Unknown,
                    ) => previous_claim.failure.is_none(),
                };
                if may_be_missing && self.is_manually_migratable(previous_claim) {
                    self.look_for_moved_instance(&key.instance.resource, ctx.at_ms, report.began);
                }
            }
            (_, _) => {}
        }
    }

    /// Whether an instance that is being stopped may have been migrated away by hand, and no probe has checked that
    /// yet.
    pub fn may_have_been_moved_by_hand(&self, key: &ClaimKey, claim: &Claim) -> bool {
        if !self.has(Feature::MigrationRecovery)
            || claim.phase != Phase::Stopping
            || claim.failure.is_some()
            || self.has_migrated_away(key, claim)
        {
            return false;
        }
        if let Some(history) = self.history.get(key) {
            // If the cluster itself has migrated the instance, it knows where the instance is.
            let was_migrated_by_cluster =
                history.last_action == ActionKind::MigrateTo && history.last_status == ExecStatus::Exited(0);
            if history.last_action == ActionKind::Probe || (was_migrated_by_cluster && !claim.found_by_probe) {
                return false;
            }
        }
        self.is_manually_migratable(claim)
    }

    /// Whether somebody may have moved the instance to another node by hand. Then only the probes of all nodes together
    /// prove that it runs nowhere.
    pub fn is_manually_migratable(&self, claim: &Claim) -> bool {
        let definition = self.definitions.get(&claim.definition);
        definition.is_some_and(|definition| definition.resource.migratable && definition.clone.is_none())
    }

    /// Discards all probe results of a resource, so that it starts nowhere until every node has probed it again.
    pub(crate) fn require_reprobe(&mut self, resource: &ResourceId) {
        self.require_reprobe_except_on(resource, &BTreeSet::new());
    }

    /// Somebody may have moved an instance by hand after its last monitor before `missed_at_ms`, but not to a node that
    /// was lost by then. A report can reach the log late, so the node must also have been lost at `began`, the entry
    /// after which the instance was missed.
    pub(crate) fn look_for_moved_instance(&mut self, resource: &ResourceId, missed_at_ms: u64, began: LogIndex) {
        let definition = self.current_definition(resource).map(|(_, definition)| definition);
        let monitor = definition.and_then(|definition| definition.resource.operations.get(&OpName::Monitor));
        let mut lost_nodes = BTreeSet::new();
        if let Some(monitor) = monitor
            && !monitor.interval.is_zero()
        {
            let last_seen_ms = missed_at_ms.saturating_sub((monitor.interval + monitor.timeout).as_millis() as u64);
            for (name, node) in &self.nodes {
                if node.suspicion.as_ref().is_some_and(|suspicion| suspicion.since_ms < last_seen_ms)
                    && self.suspect_since.get(name).is_some_and(|since| *since <= began)
                {
                    lost_nodes.insert(name.clone());
                }
            }
        }
        self.require_reprobe_except_on(resource, &lost_nodes);
    }

    fn require_reprobe_except_on(&mut self, resource: &ResourceId, lost_nodes: &BTreeSet<NodeId>) {
        self.forget_earlier_probes(|name, _, node| name == resource && !lost_nodes.contains(node));
        self.keep_probes(|name, node| lost_nodes.contains(node) && name == resource);
        self.probes.retain(|probe, _| probe.resource != *resource);
        self.reprobe_since.insert(resource.clone(), self.index);
    }

    /// Handles a failed `migrate_to`. The instance is banned from the destination node, and no failure is counted for
    /// the source node.
    fn handle_migrate_to_failure(&mut self, ctx: &mut ApplyContext<'_>, key: &ClaimKey, kind: FailureKind) {
        let Some(claim) = self.claims.get_mut(key) else { return };
        let text = FailureText { action: ActionKind::MigrateTo, outcome: "did not begin" }.format(key);
        let failure = claim.failure.get_or_insert(ClaimFailure::new(ActionKind::MigrateTo, kind, ctx.at_ms, text));
        failure.fence = false;
        let failure = failure.clone();
        // Only the migration has failed, not the instance itself, so the failure does not count for the source node.
        self.decrement_fail_count(key);
        if let Some(destination) = self.failed_migration_destination(key) {
            self.record_failed_move(&key.instance, &destination, &failure.text);
            self.end_move_overrides(ctx, &key.instance.resource, &destination, Some(&key.node));
        }
        // The agent never ran `migrate_to`, so the instance still runs on the source node.
        if kind == FailureKind::NotRun {
            self.resume_on_migration_source(ctx, key);
        }
    }

    /// The node to which the instance of this claim was to migrate.
    fn failed_migration_destination(&self, source: &ClaimKey) -> Option<NodeId> {
        let resource = &source.instance.resource;
        let claimed_node = self
            .claims_of(resource)
            .find(|(key, claim)| key.instance == source.instance && claim.phase == Phase::MigratingFrom)
            .map(|(key, _)| &key.node);
        // If the destination node has lost its claim, only the assignment or the operator's override still names that
        // node.
        let assigned_node = self.assignment.get(&source.instance).map(|assignment| &assignment.to.node);
        let requested_node = self.requested_move_destination(resource);
        [claimed_node, assigned_node, requested_node]
            .into_iter()
            .flatten()
            .find(|destination| **destination != source.node)
            .cloned()
    }

    /// Handles a failed `migrate_from` or start on the node of `key`. The node is not fenced if the failed operation
    /// was a migration, or if only an operator's override sent the instance there.
    fn handle_failure_on_destination(&mut self, ctx: &mut ApplyContext<'_>, key: &ClaimKey) {
        let has_ended_override = self.end_move_overrides(ctx, &key.instance.resource, &key.node, None);
        let Some(failure) = self.claims.get_mut(key).and_then(|claim| claim.failure.as_mut()) else { return };
        if has_ended_override || failure.action == ActionKind::MigrateFrom {
            failure.action = ActionKind::MigrateFrom;
            failure.fence = false;
        }
    }

    /// Handles a stop that failed while it cleaned up after a failed migration. The stop is tried again. The node is
    /// fenced only if the service runs nowhere and nothing else runs on the node.
    fn handle_failed_migration_cleanup(&mut self, key: &ClaimKey, previous_claim: &Claim) {
        if !self.would_fencing_do_harm(key) || planted(Planted::OptionalMigrationCausesFencing) {
            return;
        }
        let Some(previous_failure) = &previous_claim.failure else { return };
        let Some(claim) = self.claims.get_mut(key) else { return };
        if let Some(failure) = &mut claim.failure {
            failure.action = previous_failure.action;
            failure.fence = false;
            failure.blocked = false;
        }
        if let Some(history) = self.history.get_mut(key) {
            history.ban_after_failed_start(self.now_ms, crate::claims::history::MAX_START_RETRY_PAUSE_MS);
        }
    }

    /// Whether fencing `key.node` would do more harm than good: the instance runs on another node, or another instance
    /// runs on `key.node`.
    fn would_fencing_do_harm(&self, key: &ClaimKey) -> bool {
        self.claims.iter().any(|(other_key, claim)| {
            other_key != key && claim.is_running() && (other_key.instance == key.instance || other_key.node == key.node)
        })
    }

    /// Applies the result of a probe at the source of a failed migration.
    fn apply_migration_source_probe(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        report: &OperationReport,
        previous_claim: &Claim,
        failure_kind: Option<FailureKind>,
    ) {
        let key = &report.key;
        match failure_kind {
            None if !planted(Planted::FailedMigrationStopsSource) => self.resume_on_migration_source(ctx, key),
            // The probe could not be run. Restore the earlier failure, which makes the source node probe again.
            Some(FailureKind::NotRun) => {
                self.decrement_fail_count(key);
                if let Some(claim) = self.claims.get_mut(key) {
                    claim.failure.clone_from(&previous_claim.failure);
                }
            }
            // Nobody knows how far the migration got. So the instance is stopped and its claim released, whatever the
            // monitor's `onFail` says.
            _ => {
                let kind = failure_kind.unwrap_or(FailureKind::Failed);
                let text = format!("{} is not running on {} after a failed live migration", key.instance, key.node);
                let probe_failure = ClaimFailure::new(report.action, kind, ctx.at_ms, text);
                if let Some(claim) = self.claims.get_mut(key) {
                    let existing_failure =
                        claim.failure.take().filter(|failure| failure.action != ActionKind::MigrateTo);
                    claim.failure = Some(existing_failure.unwrap_or(probe_failure));
                    claim.changed_at = ctx.index;
                }
            }
        }
    }

    /// Handles a failed migration whose instance still runs on the source node. The source's claim becomes `Running`
    /// again, and the destination node must stop whatever has arrived there.
    fn resume_on_migration_source(&mut self, ctx: &mut ApplyContext<'_>, key: &ClaimKey) {
        let Some(claim) = self.claims.get_mut(key) else { return };
        let failure = claim.failure.take();
        claim.phase = Phase::Running;
        claim.changed_at = ctx.index;
        let text = format!("{} is still running on {} after a failed live migration", key.instance, key.node);
        ctx.emit_claim_event(EventKind::Found, key, text);
        let mut has_destination_claim = false;
        for destination_claim in self.claims_on_other_nodes_mut(key) {
            if destination_claim.phase != Phase::MigratingFrom {
                continue;
            }
            has_destination_claim = true;
            destination_claim.phase = Phase::Stopping;
            destination_claim.changed_at = ctx.index;
            destination_claim.since_ms = ctx.at_ms;
            if let Some(failure) = &failure {
                destination_claim.failure =
                    Some(ClaimFailure { action: ActionKind::MigrateTo, fence: false, ..failure.clone() });
            }
        }
        // The destination node's claim is gone, so it is unknown which node the instance may have reached. All nodes
        // must probe the resource again.
        if !has_destination_claim {
            self.require_reprobe(&key.instance.resource);
        }
    }

    fn decrement_fail_count(&mut self, key: &ClaimKey) {
        if let Some(history) = self.history.get_mut(key) {
            history.fail_count = history.fail_count.saturating_sub(1);
        }
    }

    /// Records that a move to `target` failed, so that this node is not tried again at once. Other nodes may be tried.
    fn record_failed_move(&mut self, instance: &InstanceId, destination: &NodeId, text: &str) {
        let key = ClaimKey { instance: instance.clone(), node: destination.clone() };
        let history =
            self.history.entry(key).or_insert_with(|| OperationHistory::new(ActionKind::MigrateTo, ExecStatus::Failed));
        history.ban_after_failed_migration(self.now_ms, text);
    }

    /// Lifts the ban of a node on which the instance has just started or arrived. Otherwise the instance would leave
    /// that node again as soon as another one is available.
    fn lift_start_ban(&mut self, key: &ClaimKey) {
        // The failed start of a replica stays on record, because a halted update of its clone depends on it.
        let lifts_after_retry = self.has(Feature::StartEndsBan) && key.instance.number.is_none();
        let Some(history) = self.history.get_mut(key).filter(|history| history.start_failed) else { return };
        // Only the ban after a failed move lets the instance start before its retry is due.
        if history.retry_ms > self.now_ms {
            history.start_failed = false;
            history.fail_count = 0;
        } else if lifts_after_retry {
            history.start_failed = false;
        }
    }

    /// The node to which an operator wants to move a resource.
    fn requested_move_destination(&self, resource: &ResourceId) -> Option<&NodeId> {
        let spec = self.spec()?;
        for override_ in self.overrides.values() {
            if let OverrideKind::Move { to } = &override_.kind
                && scope_contains_resource(spec, &override_.scope, resource)
            {
                return Some(to);
            }
        }
        None
    }

    /// Ends the overrides that asked for a move which has failed: a `Move` of the resource to `target`, or a `Ban` from
    /// `source`. Returns whether there were any.
    fn end_move_overrides(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        resource: &ResourceId,
        destination: &NodeId,
        source: Option<&NodeId>,
    ) -> bool {
        let Some(spec) = self.spec().cloned() else { return false };
        let count_before = self.overrides.len();
        // A service cannot move without its volumes.
        let service = match spec.volumes.get(resource) {
            Some(volume) if self.has(Feature::DiskMoves) => Some(&volume.service),
            Some(_) | None => None,
        };
        self.overrides.retain(|_, Override { scope, kind, .. }| {
            let requests_this_move = match kind {
                OverrideKind::Move { to } => to == destination,
                OverrideKind::Ban { node } => source == Some(node),
                _ => false,
            };
            let is_in_scope =
                service.into_iter().chain([resource]).any(|name| scope_contains_resource(&spec, scope, name));
            if !requests_this_move || !is_in_scope {
                return true;
            }
            let text = format!("{} cancelled: {resource} could not move to {destination}", kind.describe(scope));
            ctx.emit_event(EventKind::Override, Some(destination), Some(&InstanceId::plain(resource.clone())), text);
            false
        });
        self.overrides.len() < count_before
    }
}

/// Whether a scope is this resource, or a group or clone that contains it.
fn scope_contains_resource(spec: &Spec, scope: &OverrideScope, resource: &ResourceId) -> bool {
    match scope {
        OverrideScope::Resource(name) => spec.primitives_of(name).contains(&resource),
        OverrideScope::Cluster | OverrideScope::Node(_) => false,
    }
}
