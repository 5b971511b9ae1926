//! The history of an instance on a node: its last operation, its failures, and the bans that follow from them.

use hafen_model::{ActionKind, ExecStatus};
use serde::{Deserialize, Serialize};

/// The last results of an instance on a node. Kept after its claim has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpRecord {
    pub last_action: ActionKind,
    pub last_status: ExecStatus,
    pub at_ms: u64,
    pub duration_ms: u64,
    pub fail_count: u32,
    pub last_failure_ms: u64,
    pub last_failure: String,
    /// A start failed, so the node is banned until the failure expires. If no other node is left, the ban ends at
    /// `retry_ms`.
    pub start_failed: bool,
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

/// The pause after a failed start, before the same node is tried again if no other node is left: 10 s, doubled after
/// each further failure, at most 10 minutes. Pacemaker does not try again by itself in this case, and its users write
/// scripts for that.
const MIN_RETRY_MS: u64 = 10_000;
const MAX_RETRY_MS: u64 = 600_000;
impl OpRecord {
    /// A start that could not be run here counts as a failed start, so that another node is tried.
    pub(super) fn record_unrun_start(&mut self, now_ms: u64) {
        self.fail_count = self.fail_count.saturating_add(1);
        self.ban_after_failed_start(now_ms);
    }

    /// Bans the node for a while after a failed start.
    pub(super) fn ban_after_failed_start(&mut self, now_ms: u64) {
        self.start_failed = true;
        let backoff_ms = MIN_RETRY_MS.saturating_mul(1 << self.fail_count.saturating_sub(1).min(10));
        self.retry_ms = now_ms.saturating_add(backoff_ms.min(MAX_RETRY_MS));
    }

    /// A record of which only the last operation is known.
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
