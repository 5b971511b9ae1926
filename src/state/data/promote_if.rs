//! Judges the results of `promoteIf`, with which each replica says whether it is in sync.
//!
//! `promoteIf` also fails when the primary has just died, which is exactly when its last success is needed. So a
//! failure at first only marks the replica as possibly out of sync. The replica counts as out of sync once a later
//! monitor or demotion shows that the primary was still running.

use super::primaries::{mark_in_sync, mark_out_of_sync};
use crate::apply::ApplyContext;
use crate::{Claim, ClaimKey, Feature, OperationReport, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, LogIndex, NodeId, OpName, OperationSettings, Resource, ResourceId, Role};
use std::time::Duration;

/// A `promoteIf` may take this long before it counts as hanging, however short its interval is.
const MIN_PROMOTE_IF_DEADLINE: Duration = Duration::from_secs(5);

/// The timing of the `promoteIf` of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PromoteIfTiming {
    /// The pause between a successful `promoteIf` and the next one.
    pub interval: Duration,
    /// If the command has not ended after this time, it counts as failed.
    pub overdue_after: Duration,
    /// After this time the command is killed.
    pub timeout: Duration,
}

impl PromoteIfTiming {
    pub fn for_resource(resource: &Resource) -> Self {
        let monitor = resource.operations.get(&OpName::Monitor);
        let timeout = monitor.map_or(OperationSettings::DEFAULT_TIMEOUT, |monitor| monitor.timeout);
        let interval = match monitor {
            Some(monitor) if !monitor.interval.is_zero() => monitor.interval,
            Some(_) | None => OperationSettings::DEFAULT_INTERVAL,
        };
        Self { interval, overdue_after: interval.max(MIN_PROMOTE_IF_DEADLINE).min(timeout), timeout }
    }

    /// The longest possible time since the last successful `promoteIf` of a replica that counts as in sync.
    pub fn max_age(&self) -> Duration {
        self.interval + 2 * self.overdue_after
    }
}

impl State {
    /// Tells whether the primary with this claim should be monitored now, because a replica may be out of sync. Returns
    /// the index of the oldest log entry that marked a replica so. If a later monitor finds the primary alive, the
    /// replica's `promoteIf` did not fail because the primary had died, so the replica is really out of sync.
    pub fn oldest_unconfirmed_sync_failure(&self, key: &ClaimKey) -> Option<LogIndex> {
        let resource = &key.instance.resource;
        let oldest_failure_index =
            self.primaries.get(resource)?.possibly_out_of_sync_replicas().map(|(_, marked_at)| marked_at).min()?;
        let (primary_key, _) = self.healthy_primary(resource)?;
        if primary_key == key { Some(oldest_failure_index) } else { None }
    }

    /// Records the result of a `promoteIf`. The result is accepted only if the same primary has been running since the
    /// check began. So checks that fail after the loss of the primary cannot overwrite the last result from before that
    /// loss.
    pub(crate) fn apply_replica_sync_result(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        resource: &ResourceId,
        node: &NodeId,
        began: LogIndex,
        is_in_sync: bool,
    ) -> Result<(), Refusal> {
        let primary_ran_throughout = self.serving_primary(resource).is_some_and(|(_, claim)| claim.changed_at <= began);
        let is_replica_unchanged = match self.claim_on(resource, node) {
            Some(claim) => claim.changed_at <= began && claim.role != Role::Promoted,
            None => !is_in_sync,
        };
        if !primary_ran_throughout || !is_replica_unchanged {
            return Err(Refusal::StaleObservation);
        }
        let is_strict = self.has(Feature::ReplicaTracking);
        let has_promote_if = self
            .spec()
            .is_some_and(|spec| spec.files.has_promote_if(resource) && !spec.files.is_async_node(resource, node));
        let last_check_ms = self.oldest_possible_sync_check_ms(resource, self.proposal_time_ms(ctx));
        let primary_record =
            self.primaries.get_mut(resource).filter(|record| record.sync.is_none()).ok_or(Refusal::StaleObservation)?;
        if is_strict && !is_in_sync {
            if !planted(Planted::FailedPromoteIfIgnored) {
                primary_record.maybe_out_of_sync_since.entry(node.clone()).or_insert(ctx.index);
            }
            return Ok(());
        }
        if is_strict {
            if !has_promote_if
                || (primary_record.replication_lost_at.is_some() && !planted(Planted::ReplicaInSyncWithoutReplication))
                || primary_record.maybe_out_of_sync_since.get(node).is_some_and(|marked_at| began < *marked_at)
            {
                return Err(Refusal::StaleObservation);
            }
            primary_record.maybe_out_of_sync_since.remove(node);
            primary_record.rebooted_replicas.remove(node);
            primary_record.current_until_ms.insert(node.clone(), last_check_ms);
        }
        if let Some(switchover) = self.switchovers.get_mut(resource) {
            switchover.record_passed_check(node, began);
        }
        if !is_in_sync {
            mark_out_of_sync(ctx, primary_record, resource, node);
        } else {
            mark_in_sync(ctx, primary_record, resource, node);
        }
        Ok(())
    }

    /// Marks replicas whose `promoteIf` has failed as out of sync, if this report shows that the primary was still
    /// alive after that failure.
    pub(crate) fn confirm_replica_sync_failures(&mut self, ctx: &mut ApplyContext<'_>, report: &OperationReport) {
        let resource = &report.key.instance.resource;
        let was_primary_alive = match report.action {
            ActionKind::Monitor => self.oldest_unconfirmed_sync_failure(&report.key).is_some(),
            ActionKind::Demote => self.claims.get(&report.key).is_some_and(|claim| claim.failure.is_none()),
            _ => false,
        };
        if !was_primary_alive {
            return;
        }
        let Some(primary_record) = self.primaries.get_mut(resource) else { return };
        let out_of_sync_nodes =
            primary_record.possibly_out_of_sync_replicas().filter(|(_, marked_at)| *marked_at <= report.began);
        let out_of_sync_nodes: Vec<NodeId> = out_of_sync_nodes.map(|(node, _)| node.clone()).collect();
        for node in &out_of_sync_nodes {
            mark_out_of_sync(ctx, primary_record, resource, node);
        }
    }

    /// Marks the replicas that cannot run `promoteIf` as possibly out of sync. If their primary is running, they are
    /// marked as definitely out of sync. Called after every accepted command.
    pub(crate) fn expire_replica_sync_status(&mut self, ctx: &mut ApplyContext<'_>) {
        if !self.has(Feature::ReplicaTracking) {
            return;
        }
        // Each element is a resource, the node of the replica, and whether the primary may be accepting writes.
        let mut unchecked_replicas = Vec::new();
        for (resource, primary_record) in self.primaries.iter().filter(|(_, record)| record.sync.is_none()) {
            let is_failed_primary_left_running = self.has_failed_unstopped_primary(resource);
            let may_primary_accept_writes = is_failed_primary_left_running || self.serving_primary(resource).is_some();
            let claimed_nodes = self.claims_of(resource).map(|(key, _)| &key.node);
            for node in
                claimed_nodes.chain(&primary_record.in_sync).filter(|node| primary_record.node.as_ref() != Some(*node))
            {
                if primary_record.rebooted_replicas.contains(node) && !is_failed_primary_left_running {
                    continue;
                }
                let is_offline = !self.is_online(node) && !planted(Planted::SuspectStaysInSync);
                let is_running = self.claim_on(resource, node).is_some_and(Claim::is_running);
                if is_offline || is_failed_primary_left_running || (may_primary_accept_writes && !is_running) {
                    unchecked_replicas.push((resource.clone(), node.clone(), may_primary_accept_writes));
                }
            }
        }
        for (resource, node, may_primary_accept_writes) in unchecked_replicas {
            let Some(primary_record) = self.primaries.get_mut(&resource) else { continue };
            primary_record.maybe_out_of_sync_since.insert(node.clone(), ctx.index);
            if may_primary_accept_writes {
                mark_out_of_sync(ctx, primary_record, &resource, &node);
            }
        }
    }

    /// Whether a primary has failed, and hafen neither stops it nor fences its node. Such a primary may accept writes
    /// again at any time, and nobody runs `promoteIf` meanwhile.
    fn has_failed_unstopped_primary(&self, resource: &ResourceId) -> bool {
        let Some(node) = self.primaries.get(resource).and_then(|primary_record| primary_record.node.as_ref()) else {
            return false;
        };
        if !self.is_online(node) {
            return false;
        }
        for (key, claim) in self.claims_of(resource) {
            if key.node == *node
                && claim.role == Role::Promoted
                && let Some(failure) = &claim.failure
            {
                let is_stuck = failure.blocked || (failure.fence && !self.may_fence_for_failure(node));
                if is_stuck || self.is_unmanaged_on(resource, node) {
                    return true;
                }
            }
        }
        false
    }

    /// Advances `current_until_ms`, the time up to which a node is known to have all writes, for each running primary
    /// and the replicas that are in sync with it or have no lag.
    pub(crate) fn refresh_replica_sync_times(&mut self) {
        if !self.has(Feature::ReplicaTracking) {
            return;
        }
        let resources_with_healthy_primary: Vec<ResourceId> =
            self.primaries.keys().filter(|resource| self.healthy_primary(resource).is_some()).cloned().collect();
        for resource in resources_with_healthy_primary {
            let mut last_check_ms = self.oldest_possible_sync_check_ms(&resource, self.now_ms);
            let mut replicas_without_lag = std::collections::BTreeSet::new();
            if let Some(sync) = self.primaries.get(&resource).and_then(|record| record.sync.as_ref())
                && self.has(Feature::DatabaseReports)
            {
                last_check_ms = self.now_ms;
                // While `sync` fails, the lags in the record are old.
                if !self.observations.values().any(|observations| observations.failing_syncs.contains(&resource)) {
                    replicas_without_lag = self.replicas_without_lag(&resource, &sync.lags);
                }
            }
            let Some(primary_record) = self.primaries.get_mut(&resource) else { continue };
            for node in replicas_without_lag {
                let until_ms = primary_record.current_until_ms.entry(node).or_default();
                *until_ms = self.now_ms.saturating_sub(super::synchronous::MAX_LAG_AGE_MS).max(*until_ms);
            }
            for node in primary_record.node.iter().chain(&primary_record.in_sync) {
                if !primary_record.maybe_out_of_sync_since.contains_key(node) {
                    primary_record.current_until_ms.insert(node.clone(), last_check_ms);
                }
            }
        }
    }

    /// The earliest possible time of the last successful `promoteIf` of a replica that is in sync at `now_ms`.
    fn oldest_possible_sync_check_ms(&self, resource: &ResourceId, now_ms: u64) -> u64 {
        let Some((_, definition)) = self.current_definition(resource) else { return 0 };
        now_ms.saturating_sub(PromoteIfTiming::for_resource(&definition.resource).max_age().as_millis() as u64)
    }
}
