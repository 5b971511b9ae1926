//! The history of an instance on a node: its last operation, its failures, and the bans that follow from them.

use crate::OperationReport;
use crate::{ClaimKey, FailureKind, Feature, State};
use hafen_model::{ActionKind, ExecStatus, FileStatus, InstanceId, NodeId, ResourceId};
use serde::{Deserialize, Serialize};

/// The shortest pause before a failed start or move is tried again on the same node. The pause doubles after each
/// further failure, up to [`MAX_START_RETRY_PAUSE_MS`]. Pacemaker does not retry by itself in this case.
const MIN_START_RETRY_PAUSE_MS: u64 = 10_000;
pub(super) const MAX_START_RETRY_PAUSE_MS: u64 = 600_000;
/// The longest pause for a service that has no other node left.
const MAX_LAST_RESORT_PAUSE_MS: u64 = 30_000;

/// The last results of an instance on a node. Kept after its claim has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationHistory {
    pub last_action: ActionKind,
    pub last_status: ExecStatus,
    pub at_ms: u64,
    pub duration_ms: u64,
    pub fail_count: u32,
    pub last_failure_ms: u64,
    pub last_failure: String,
    /// True if a start failed on this node. The instance is then banned from the node until the failure expires. If no
    /// other node is left, the start is tried again at `retry_ms`, and its success ends the ban.
    pub start_failed: bool,
    /// When a failed start may be tried again on this node, by the cluster's shared clock.
    pub retry_ms: u64,
    /// `onFail: Move`: the node is banned, however low `fail_count` is.
    pub moved: bool,
    /// `onFail: Stop`: the resource stays stopped on all nodes until the failure is cleaned up or expires.
    pub stopped: bool,
    /// `onFail: Demote`: the instance is not promoted on this node until the failure is cleaned up or expires.
    pub demoted: bool,
    /// `onFail: Standby`: nothing runs on this node until the failure is cleaned up or expires.
    pub standby: bool,
}

impl OperationHistory {
    /// The last failure, without the separator that is left if the agent wrote nothing.
    pub fn failure_text(&self) -> &str {
        self.last_failure.trim_end_matches([':', ' '])
    }
}

impl State {
    /// The failures that still count, of the instances of a resource on all nodes.
    pub fn failures_of(&self, resource: &ResourceId) -> Vec<(&ClaimKey, &OperationHistory)> {
        let first_key = ClaimKey { instance: InstanceId::plain(resource.clone()), node: NodeId::default() };
        let records = self.history.range(first_key..).take_while(|(key, _)| key.instance.resource == *resource);
        records.filter(|(_, record)| record.fail_count > 0 && !record.last_failure.is_empty()).collect()
    }

    /// The newest of these failures, on one node or on any.
    pub fn last_failure(&self, resource: &ResourceId, node: Option<&NodeId>) -> Option<(&ClaimKey, &OperationHistory)> {
        let failures = self.failures_of(resource).into_iter();
        let on_node = failures.filter(|(key, _)| node.is_none_or(|node| key.node == *node));
        on_node.max_by_key(|(_, record)| record.last_failure_ms)
    }

    /// The time to record for a failure. The last `Tick` may be older than the commit, whose time is by another clock.
    pub(super) fn failure_time_ms(&self) -> u64 {
        match &self.target {
            Some(target) if self.has(Feature::RollbacksClearFailures) => self.now_ms.max(target.accepted_ms),
            Some(_) | None => self.now_ms,
        }
    }

    /// Whether the instance has failed since the target was accepted. Before the upgrade is finished, the log cannot
    /// tell that from an older failure that another operation has followed.
    pub fn has_failed_since_commit(&self, record: &OperationHistory) -> bool {
        let failure_ms = if self.has(Feature::RollbacksClearFailures) { record.last_failure_ms } else { record.at_ms };
        record.fail_count > 0 && self.target.as_ref().is_some_and(|target| failure_ms >= target.accepted_ms)
    }

    /// The newest failure of a resource, with the last lines of its output. A rollback clears it from the state.
    pub fn describe_last_failure(&self, resource: &ResourceId) -> Option<String> {
        let older_failure = || Some(self.last_failure(resource, None)?.1.failure_text().to_owned());
        self.describe_failure_since_commit(resource).or_else(older_failure)
    }

    fn describe_failure_since_commit(&self, resource: &ResourceId) -> Option<String> {
        if let Some((_, record)) = self.last_failure(resource, None)
            && self.has_failed_since_commit(record)
        {
            return Some(record.failure_text().to_owned());
        }
        // A start with the previous files has cleared the failure of that with the new ones.
        let spec = self.spec()?;
        for node in spec.nodes.keys() {
            if let Some(FileStatus::Refused(reason)) = self.file_status(spec, &resource.into(), node) {
                return Some(reason.clone());
            }
        }
        None
    }

    /// The failure that the commit may have caused, also that of a health check that has failed no operation yet.
    pub fn explain_failure(&self, resource: &ResourceId) -> Option<String> {
        self.describe_failure_since_commit(resource).or_else(|| self.check_failure(resource).map(str::to_owned))
    }

    /// Whether the last reported operation of an instance could not be run. A commit or a cleanup may have cleared its
    /// history, while its claim still waits for a stop.
    pub fn was_agent_not_run(&self, key: &ClaimKey) -> bool {
        let failure = self.claims.get(key).and_then(|claim| claim.failure.as_ref());
        self.history.get(key).is_some_and(|history| history.last_status == ExecStatus::NotRun)
            || failure.is_some_and(|failure| failure.kind == FailureKind::NotRun)
    }

    pub(super) fn max_start_retry_pause_ms(&self) -> u64 {
        if self.has(Feature::ShortStartBackoff) { MAX_LAST_RESORT_PAUSE_MS } else { MAX_START_RETRY_PAUSE_MS }
    }
}

impl OperationHistory {
    /// Stores the result of an operation that ended at `at_ms`.
    pub(super) fn record_operation(&mut self, report: &OperationReport, at_ms: u64) {
        self.last_action = report.action;
        self.last_status = report.status;
        self.at_ms = at_ms;
        self.duration_ms = report.duration_ms;
    }

    /// Counts a start that could not be run here as a failed start, so that another node is tried.
    pub(super) fn record_unexecuted_start(&mut self, now_ms: u64, max_pause_ms: u64) {
        self.fail_count = self.fail_count.saturating_add(1);
        self.ban_after_failed_start(now_ms, max_pause_ms);
    }

    /// Bans the instance from this node after a migration to the node failed. The ban lasts twice as long as the
    /// previous one if that was caused by a migration too.
    pub(super) fn ban_after_failed_migration(&mut self, now_ms: u64, text: &str) {
        let previous_pause_ms =
            if self.is_migration_ban() { self.retry_ms.saturating_sub(self.last_failure_ms) } else { 0 };
        let pause_ms = previous_pause_ms.saturating_mul(2).clamp(MIN_START_RETRY_PAUSE_MS, MAX_START_RETRY_PAUSE_MS);
        self.last_action = ActionKind::MigrateTo;
        // Repeated failed migrations count as one failure, because a normal start on this node may still work.
        self.fail_count = self.fail_count.max(1);
        self.last_failure_ms = now_ms;
        text.clone_into(&mut self.last_failure);
        self.start_failed = true;
        self.retry_ms = now_ms.saturating_add(pause_ms);
    }

    /// Whether the node is banned only because a live migration to it failed. A normal start there may still work, so
    /// the ban does not keep the resource stopped if no other node is left.
    pub fn is_migration_ban(&self) -> bool {
        self.start_failed && matches!(self.last_action, ActionKind::MigrateTo | ActionKind::Stop)
    }

    /// Bans the node for a while after a failed start.
    pub(super) fn ban_after_failed_start(&mut self, now_ms: u64, max_pause_ms: u64) {
        self.start_failed = true;
        self.retry_ms = now_ms.saturating_add(self.backoff_ms().min(max_pause_ms));
    }

    fn backoff_ms(&self) -> u64 {
        MIN_START_RETRY_PAUSE_MS.saturating_mul(1 << self.fail_count.saturating_sub(1).min(10))
    }

    /// When the instance is tried on this node despite its failures, if no other node is left.
    pub fn next_try_ms(&self) -> u64 {
        let after_backoff_ms = self.last_failure_ms.saturating_add(self.backoff_ms().min(MAX_LAST_RESORT_PAUSE_MS));
        if self.start_failed { after_backoff_ms.max(self.retry_ms) } else { after_backoff_ms }
    }

    /// Whether the last reported operation has shown no fault of the service.
    pub fn has_recovered(&self) -> bool {
        const RUNNING_PROMOTED: ExecStatus = ExecStatus::Exited(8);
        !self.is_migration_ban()
            && matches!(self.last_status, ExecStatus::NotRun | ExecStatus::Exited(0) | RUNNING_PROMOTED)
    }

    /// Creates a record with this last operation and no failures.
    pub fn new(last_action: ActionKind, last_status: ExecStatus) -> Self {
        Self {
            last_action,
            last_status,
            at_ms: 0,
            duration_ms: 0,
            fail_count: 0,
            last_failure_ms: 0,
            last_failure: String::new(),
            start_failed: false,
            retry_ms: 0,
            moved: false,
            stopped: false,
            demoted: false,
            standby: false,
        }
    }
}
