//! Asks `promoteIf` whether the replica on this node has all that the primary has. On the primary's node it runs the
//! monitor that decides whether a no counts (`state::primaries`).
//!
//! A command that fails, hangs or cannot be run says no.

use crate::node::ProposalTag;
use crate::{Effect, Node};
use hafen_model::{ActionKind, CommandLine, LogIndex, ResourceId, Role};
use hafen_state::{Claim, ClaimKey, Command, Phase, PrimaryRecord, STRICT_LEVEL, SyncCheckTiming};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often a replica is asked after a no. After a yes it is asked as often as it is monitored.
const RECHECK_WHILE_BEHIND: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default)]
pub(crate) struct SyncChecks(BTreeMap<ResourceId, ReplicaSyncState>);

#[derive(Debug, Clone, Default)]
struct ReplicaSyncState {
    /// The last run, which may not have ended.
    last_run: Option<SyncCheckRun>,
    last_result: Option<SyncCheckResult>,
}

#[derive(Debug, Clone, Copy)]
struct SyncCheckRun {
    started_at: Duration,
    /// The last entry that this node had applied.
    began_index: LogIndex,
    is_running: bool,
}

#[derive(Debug, Clone, Copy)]
struct SyncCheckResult {
    is_in_sync: bool,
    began_index: LogIndex,
    finished_at: Duration,
    /// When the first of the equal answers in a row came.
    unchanged_since: Duration,
}

impl SyncChecks {
    pub fn on_check_finished(&mut self, resource: &ResourceId, in_sync: Option<bool>, now: Duration) {
        let Some(sync_state) = self.0.get_mut(resource) else { return };
        if let Some(run) = &mut sync_state.last_run {
            run.is_running = false;
        }
        sync_state.record_result(in_sync == Some(true), now);
    }
}

impl ReplicaSyncState {
    fn is_running(&self) -> bool {
        self.last_run.is_some_and(|run| run.is_running)
    }

    fn record_result(&mut self, is_in_sync: bool, now: Duration) {
        let Some(run) = self.last_run else { return };
        let unchanged_since =
            self.last_result.filter(|last| last.is_in_sync == is_in_sync).map_or(now, |last| last.unchanged_since);
        self.last_result =
            Some(SyncCheckResult { is_in_sync, began_index: run.began_index, finished_at: now, unchanged_since });
    }

    /// Drops an answer that the log would refuse, and counts a run that takes too long as a no.
    fn expire(&mut self, valid_from: LogIndex, doubted_at: LogIndex, check: SyncCheckTiming, now: Duration) {
        if self.last_run.is_some_and(|run| run.is_running && now >= run.started_at + check.overdue) {
            self.record_result(false, now);
        }
        self.last_result.take_if(|result| {
            result.began_index < valid_from || (result.is_in_sync && result.began_index < doubted_at)
        });
    }

    fn is_due(&self, check: SyncCheckTiming, now: Duration) -> bool {
        match self.last_result {
            _ if self.is_running() => false,
            None => true,
            Some(result) if result.is_in_sync => now >= result.finished_at + check.interval,
            Some(result) => now >= result.finished_at + check.interval.min(RECHECK_WHILE_BEHIND),
        }
    }
}

impl Node {
    /// Monitors the replicas on this node whose maintenance has just ended.
    pub(crate) fn monitor_after_maintenance(&mut self) {
        if self.state.awaited_monitors.is_empty() || self.is_isolated() {
            return;
        }
        let (state, me) = (Arc::clone(&self.state), self.config.node.clone());
        for (key, claim) in state.claims_on(&me).filter(|(key, _)| state.awaited_monitor(key).is_some()) {
            if self.own_claim(key).is_some() && self.ops.is_free(key) && !self.is_claim_backing_off(key) {
                self.start_op(key.clone(), claim, ActionKind::Monitor);
            }
        }
    }

    pub(crate) fn run_sync_checks(&mut self) {
        if self.state.primaries.is_empty() || self.is_isolated() {
            return;
        }
        let (state, me) = (Arc::clone(&self.state), self.config.node.clone());
        let Some(spec) = state.spec() else { return };
        self.sync_checks
            .0
            .retain(|resource, sync_state| sync_state.is_running() || state.primaries.contains_key(resource));
        for (resource, primary) in &state.primaries {
            let Some(command) = spec.files.of_resource(resource).and_then(|set| set.promote_if.as_ref()) else {
                continue;
            };
            let Some(serving) = state.serving_primary(resource) else { continue };
            let Some((key, own_claim)) = state.claims_of(resource).find(|(key, _)| key.node == me) else { continue };
            if own_claim.phase != Phase::Running || own_claim.failure.is_some() {
                continue;
            }
            if own_claim.role == Role::Promoted {
                self.check_replicas_as_primary(key, own_claim, primary);
            } else if let Some(result) = self.run_sync_check_if_due(resource, command, own_claim, serving.1, primary) {
                self.report_sync_result(result, serving.0, primary);
            }
        }
    }

    /// The primary's part.
    fn check_replicas_as_primary(&mut self, key: &ClaimKey, own_claim: &Claim, primary: &PrimaryRecord) {
        let resource = &key.instance.resource;
        if self.state.unsettled_doubt(key).is_some() && self.ops.is_free(key) && !self.is_claim_backing_off(key) {
            self.start_op(key.clone(), own_claim, ActionKind::Monitor);
        }
        if self.state.feature_level >= STRICT_LEVEL {
            return;
        }
        // Older programs do not notice by themselves that a replica which does not run misses writes.
        let is_gone = |node: &&_| self.state.claim_on(resource, node).is_none_or(|claim| claim.failure.is_some());
        if let Some(node) = primary.in_sync.iter().find(is_gone).cloned() {
            let command = Command::InSync { resource: resource.clone(), node, began: self.state.index, in_sync: false };
            self.propose_once(ProposalTag::InSync(resource.clone()), command);
        }
    }

    /// Runs `promoteIf` if that is due. Returns the last answer, if it is still valid.
    fn run_sync_check_if_due(
        &mut self,
        resource: &ResourceId,
        command: &CommandLine,
        own_claim: &Claim,
        serving: &Claim,
        primary: &PrimaryRecord,
    ) -> Option<SyncCheckResult> {
        let check = SyncCheckTiming::for_resource(&self.state.definitions.get(&own_claim.definition)?.resource);
        let doubted_at = primary.doubted_at.get(&self.config.node).copied().unwrap_or_default();
        let sync_state = self.sync_checks.0.entry(resource.clone()).or_default();
        sync_state.expire(own_claim.changed_at.max(serving.changed_at), doubted_at, check, self.now);
        if sync_state.is_due(check, self.now) {
            sync_state.last_run =
                Some(SyncCheckRun { started_at: self.now, began_index: self.state.index, is_running: true });
            let (resource, command) = (resource.clone(), command.clone());
            self.effects.push(Effect::CheckSync { resource, command, timeout: check.timeout });
        }
        sync_state.last_result
    }

    /// Proposes an answer that differs from what the log says.
    fn report_sync_result(&mut self, result: SyncCheckResult, serving: &ClaimKey, primary: &PrimaryRecord) {
        let (resource, me) = (&serving.instance.resource, &self.config.node);
        let is_trusted = primary.in_sync.contains(me) && !primary.doubted_at.contains_key(me);
        if result.is_in_sync == is_trusted {
            return;
        }
        if !result.is_in_sync
            && self.state.feature_level < STRICT_LEVEL
            && !self.outlasts_primary_death(result, serving)
        {
            return;
        }
        let command = Command::InSync {
            resource: resource.clone(),
            node: me.clone(),
            began: result.began_index,
            in_sync: result.is_in_sync,
        };
        self.propose_once(ProposalTag::InSync(resource.clone()), command);
    }

    /// Whether a no has lasted so long that the cluster would have noticed the death of the primary's node. Older
    /// programs let every no count at once.
    fn outlasts_primary_death(&self, result: SyncCheckResult, serving: &ClaimKey) -> bool {
        let suspect_after = self.suspect_after();
        let boot = self.state.nodes.get(&serving.node).map(|node| &node.incarnation.boot);
        result.finished_at >= result.unchanged_since + 2 * suspect_after
            && boot.is_some_and(|boot| self.contacts.is_boot_heard(&serving.node, boot, suspect_after))
    }

    /// Whether the log waits for the result of a monitor that began after this entry, whatever that result is.
    pub(crate) fn is_awaited_monitor(&self, key: &ClaimKey, began_index: LogIndex) -> bool {
        let awaited = [self.state.unsettled_doubt(key), self.state.awaited_monitor(key)];
        awaited.into_iter().flatten().any(|since| since <= began_index)
    }
}
