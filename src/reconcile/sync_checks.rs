//! Runs a resource's `promoteIf` command (the sync check), which says whether the replica on this node has all the data
//! of the primary. On the primary's node, this module runs an extra monitor instead: a replica's negative result counts
//! only if the primary was healthy (`state::primaries`). A primary that has lost its replicas also runs `promoteIf`,
//! to learn when they are back (`state::replication_loss`).
//!
//! If the command fails, hangs or cannot be run, the replica counts as out of sync.

use crate::Effect;
use crate::context::Context;
use crate::ops::InstanceOperations;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::{CommandLine, LogIndex, ResourceId, Role};
use hafen_state::{Claim, ClaimKey, Command, Feature, Phase, PrimaryRecord, PromoteIfTiming};
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval of `promoteIf` while the replica is out of sync. A replica that is in sync is checked at the interval
/// of its monitor.
const OUT_OF_SYNC_CHECK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default)]
pub(crate) struct SyncChecks {
    replicas: BTreeMap<ResourceId, ReplicaSyncState>,
}

#[derive(Debug, Clone, Default)]
struct ReplicaSyncState {
    /// The latest run of `promoteIf`. It may still be running.
    last_run: Option<SyncCheckRun>,
    last_result: Option<SyncCheckResult>,
    in_sync_until: Duration,
}

#[derive(Debug, Clone, Copy)]
struct SyncCheckRun {
    started_at: Duration,
    /// The index of the last log entry that this node had applied when the run began.
    log_index_at_start: LogIndex,
    is_running: bool,
}

#[derive(Debug, Clone, Copy)]
struct SyncCheckResult {
    is_in_sync: bool,
    log_index_at_start: LogIndex,
    started_at: Duration,
    finished_at: Duration,
    /// When the result last changed. All checks since then have had the same result.
    unchanged_since: Duration,
}

impl SyncChecks {
    pub fn on_check_finished(&mut self, resource: &ResourceId, in_sync: Option<bool>, now: Duration) {
        let Some(replica) = self.replicas.get_mut(resource) else { return };
        if let Some(run) = &mut replica.last_run {
            run.is_running = false;
        }
        replica.record_result(in_sync == Some(true), now);
    }

    /// One interval after the start of the last successful check. Zero if none has succeeded.
    pub fn in_sync_until(&self, resource: &ResourceId) -> Duration {
        self.replicas.get(resource).map_or(Duration::ZERO, |replica| replica.in_sync_until)
    }

    /// Starts the checks that are due, and proposes the results that differ from what the log says.
    pub fn run(&mut self, cx: &Context, ops: &mut InstanceOperations, out: &mut Output) {
        let state = &cx.state;
        // In a pair, a passed check lets a replica be promoted after a long tie.
        if state.primaries.is_empty() || (cx.is_isolated() && state.pair().is_none()) {
            return;
        }
        let Some(spec) = state.spec() else { return };
        self.replicas.retain(|resource, replica| replica.is_running() || state.primaries.contains_key(resource));
        for (resource, primary) in &state.primaries {
            let Some(file_set) = spec.files.of_resource(resource) else { continue };
            let Some(command) = &file_set.promote_if else { continue };
            let Some((primary_key, primary_claim)) = state.serving_primary(resource) else { continue };
            let Some((key, claim)) = state.claims_of(resource).find(|(key, _)| key.node == *cx.node()) else {
                continue;
            };
            if claim.phase != Phase::Running || claim.failure.is_some() {
                continue;
            }
            if claim.role == Role::Promoted && cx.is_isolated() {
                continue;
            }
            if claim.role == Role::Promoted {
                if state.oldest_unconfirmed_sync_failure(key).is_some() {
                    ops.start_unscheduled_monitor(cx, key, claim, out);
                }
                report_stopped_replica(cx, resource, primary, out);
                if let Some(lost_at) = primary.replication_lost_at {
                    self.check_replication_on_primary(cx, resource, claim, command, lost_at, out);
                }
                continue;
            }
            let Some(timing) = sync_check_timing(cx, claim) else { continue };
            let replica = self.replicas.entry(resource.clone()).or_default();
            let min_valid_index = claim.changed_at.max(primary_claim.changed_at);
            let doubted_at = primary.maybe_out_of_sync_since.get(cx.node()).copied().unwrap_or_default();
            let requested_at = requested_check(cx, resource).unwrap_or_default();
            replica.expire_run_and_result(min_valid_index, doubted_at.max(requested_at), timing, cx.now);
            replica.start_if_due(cx, resource, command, timing, out);
            let Some(result) = replica.last_result else { continue };
            if result.is_in_sync {
                replica.in_sync_until = result.started_at + timing.interval;
            }
            // The command still runs there, because it may also make the replica follow its primary.
            if file_set.replication.async_nodes.contains(cx.node()) {
                continue;
            }
            // The log takes no positive result from a node that is not online, which would repeat it without end.
            if !cx.is_isolated() && (state.is_online(cx.node()) || !result.is_in_sync) {
                report_result(cx, result, primary_key, primary, out);
            }
        }
    }

    fn check_replication_on_primary(
        &mut self,
        cx: &Context,
        resource: &ResourceId,
        claim: &Claim,
        command: &CommandLine,
        lost_at: LogIndex,
        out: &mut Output,
    ) {
        let has_replica = cx.state.claims_of(resource).any(|(key, claim)| key.node != *cx.node() && claim.is_running());
        let (true, Some(timing)) = (has_replica, sync_check_timing(cx, claim)) else { return };
        let local_replica = self.replicas.entry(resource.clone()).or_default();
        local_replica.expire_run_and_result(claim.changed_at, lost_at, timing, cx.now);
        local_replica.start_if_due(cx, resource, command, timing, out);
        if let Some(result) = local_replica.last_result
            && result.is_in_sync
        {
            let (node, began) = (cx.node().clone(), result.log_index_at_start);
            let command = Command::ReplicationRestored { resource: resource.clone(), node, began };
            out.propose_unless_pending(ProposalTag::InSync(resource.clone()), command);
        }
    }
}

impl ReplicaSyncState {
    fn is_running(&self) -> bool {
        self.last_run.is_some_and(|run| run.is_running)
    }

    fn record_result(&mut self, is_in_sync: bool, now: Duration) {
        let Some(run) = self.last_run else { return };
        let unchanged_since = match self.last_result {
            Some(last) if last.is_in_sync == is_in_sync => last.unchanged_since,
            Some(_) | None => now,
        };
        self.last_result = Some(SyncCheckResult {
            is_in_sync,
            log_index_at_start: run.log_index_at_start,
            started_at: run.started_at,
            finished_at: now,
            unchanged_since,
        });
    }

    /// Counts an overdue run as "out of sync". Also drops a result that the log would refuse because its run began too
    /// early: before the claim of the replica or the primary last changed (`min_valid_index`), or, for a positive
    /// result, before the log recorded a failed check of the replica or asked for a new one (`doubted_at`).
    fn expire_run_and_result(
        &mut self,
        min_valid_index: LogIndex,
        doubted_at: LogIndex,
        timing: PromoteIfTiming,
        now: Duration,
    ) {
        if self.last_run.is_some_and(|run| run.is_running && now >= run.started_at + timing.overdue_after) {
            self.record_result(false, now);
        }
        // No checks run while a commit has removed `promoteIf`, so a success may be arbitrarily old when it returns.
        self.last_result
            .take_if(|result| result.is_in_sync && now > result.finished_at + timing.interval + timing.overdue_after);
        self.last_result.take_if(|result| {
            result.log_index_at_start < min_valid_index || (result.is_in_sync && result.log_index_at_start < doubted_at)
        });
    }

    fn is_due(&self, timing: PromoteIfTiming, now: Duration) -> bool {
        if self.is_running() {
            return false;
        }
        let Some(result) = self.last_result else { return true };
        let interval =
            if result.is_in_sync { timing.interval } else { timing.interval.min(OUT_OF_SYNC_CHECK_INTERVAL) };
        now >= result.finished_at + interval
    }

    fn start_if_due(
        &mut self,
        cx: &Context,
        resource: &ResourceId,
        command: &CommandLine,
        timing: PromoteIfTiming,
        out: &mut Output,
    ) {
        if self.is_due(timing, cx.now) {
            self.last_run =
                Some(SyncCheckRun { started_at: cx.now, log_index_at_start: cx.state.index, is_running: true });
            out.emit(Effect::CheckSync {
                resource: resource.clone(),
                command: command.clone(),
                timeout: timing.timeout,
            });
        }
    }
}

/// The log entry after which this node must run `promoteIf`, because a switchover waits for that.
fn requested_check(cx: &Context, resource: &ResourceId) -> Option<LogIndex> {
    let switchover = cx.state.switchovers.get(resource)?;
    switchover.pending.contains(cx.node()).then_some(switchover.requested_at)
}

fn sync_check_timing(cx: &Context, claim: &Claim) -> Option<PromoteIfTiming> {
    let definition = cx.state.definitions.get(&claim.definition)?;
    Some(PromoteIfTiming::for_resource(&definition.resource))
}

/// Runs on the primary's node, and reports a stopped or failed replica as out of sync. This is needed only without
/// `Feature::ReplicaTracking`. With it, the state machine itself notices that such a replica
/// misses writes.
fn report_stopped_replica(cx: &Context, resource: &ResourceId, primary: &PrimaryRecord, out: &mut Output) {
    if cx.state.has(Feature::ReplicaTracking) {
        return;
    }
    for node in &primary.in_sync {
        if cx.state.claim_on(resource, node).is_none_or(|claim| claim.failure.is_some()) {
            let command = Command::InSync {
                resource: resource.clone(),
                node: node.clone(),
                began: cx.state.index,
                in_sync: false,
            };
            out.propose_unless_pending(ProposalTag::InSync(resource.clone()), command);
            return;
        }
    }
}

/// Proposes the result of `promoteIf`, if it differs from what the log says about this replica, or is awaited.
fn report_result(
    cx: &Context,
    result: SyncCheckResult,
    primary_key: &ClaimKey,
    primary: &PrimaryRecord,
    out: &mut Output,
) {
    let is_in_sync_in_log =
        primary.in_sync.contains(cx.node()) && !primary.maybe_out_of_sync_since.contains_key(cx.node());
    let resource = &primary_key.instance.resource;
    let is_awaited = result.is_in_sync && requested_check(cx, resource).is_some();
    if (result.is_in_sync == is_in_sync_in_log && !is_awaited) || primary.replication_lost_at.is_some() {
        return;
    }
    // Without `Feature::ReplicaTracking`, the log accepts every negative result at once. But `promoteIf` also fails
    // when the primary has died, so wait until that cause can be ruled out.
    if !result.is_in_sync
        && !cx.state.has(Feature::ReplicaTracking)
        && !is_primary_death_ruled_out(cx, result, primary_key)
    {
        return;
    }
    let command = Command::InSync {
        resource: resource.clone(),
        node: cx.node().clone(),
        began: result.log_index_at_start,
        in_sync: result.is_in_sync,
    };
    out.propose_unless_pending(ProposalTag::InSync(resource.clone()), command);
}

/// Whether the primary's node is still heard although the result has been the same for twice `suspectAfter`. Then the
/// death of that node cannot be the cause of the result.
fn is_primary_death_ruled_out(cx: &Context, result: SyncCheckResult, primary_key: &ClaimKey) -> bool {
    let Some(node) = cx.state.nodes.get(&primary_key.node) else { return false };
    result.finished_at >= result.unchanged_since + 2 * cx.suspect_after()
        && cx.contacts.is_boot_heard(&primary_key.node, &node.incarnation.boot, cx.suspect_after())
}
