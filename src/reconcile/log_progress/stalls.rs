//! After a stall, a daemon trusts what it knows of the log only when a majority has echoed a new heartbeat.

use crate::context::Context;
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub(super) struct StallRecovery {
    seq_after_last_stall: Option<u64>,
    awaited_seq: Option<u64>,
    updated_at: Duration,
}

impl StallRecovery {
    pub fn update(&mut self, cx: &Context) {
        let has_stalled = self.seq_after_last_stall != cx.heartbeat_seq_after_stall;
        // On an overloaded node each step is a short stall. If each restarted the wait, no service would ever start.
        if has_stalled && (self.is_complete() || cx.elapsed(self.updated_at) > cx.suspect_after()) {
            self.awaited_seq = cx.heartbeat_seq_after_stall;
        }
        self.awaited_seq.take_if(|seq| has_majority_echoed(cx, *seq));
        self.seq_after_last_stall = cx.heartbeat_seq_after_stall;
        self.updated_at = cx.now;
    }

    pub fn is_complete(&self) -> bool {
        self.awaited_seq.is_none()
    }
}

/// Whether more than half of the voters have echoed this node's heartbeat with the sequence number `seq`. This node
/// counts as one of them.
fn has_majority_echoed(cx: &Context, seq: u64) -> bool {
    let mut echo_count = 0;
    for voter in &cx.leadership.voters {
        let node = cx.state.nodes.get(voter);
        if voter == cx.node()
            || node.is_some_and(|node| cx.contacts.has_echoed_heartbeat(voter, &node.incarnation.boot, seq))
        {
            echo_count += 1;
        }
    }
    cx.is_majority(echo_count)
}
