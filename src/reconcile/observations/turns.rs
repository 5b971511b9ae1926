//! Ends the turns of this node in rolling updates, when their instances have been healthy for `minHealthy`.

use crate::context::Context;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::{LogIndex, ResourceId};
use hafen_state::Command;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub(super) struct TurnTimers {
    /// When each turn ends, by its clone and the start of its verification. A new daemon begins again.
    end_times: BTreeMap<(ResourceId, LogIndex), Duration>,
}

impl TurnTimers {
    pub fn end_times(&self) -> impl Iterator<Item = Duration> {
        self.end_times.values().copied()
    }

    pub fn run(&mut self, cx: &Context, out: &mut Output) {
        let previous_end_times = std::mem::take(&mut self.end_times);
        // An isolated node learns of no symptom.
        if cx.is_isolated() {
            return;
        }
        let Some(spec) = cx.state.spec() else { return };
        for clone in cx.state.updates.keys() {
            let Some(since) = cx.state.healthy_turn_start(spec, clone, cx.node()) else { continue };
            let turn = (clone.clone(), since);
            let ends_at =
                previous_end_times.get(&turn).copied().unwrap_or(cx.now + cx.state.min_healthy_time(spec, clone));
            self.end_times.insert(turn, ends_at);
            if cx.now >= ends_at {
                // The shared tag lets a symptom that is being reported reach the log first.
                let command = Command::VerifyTurn { clone: clone.clone(), node: cx.node().clone(), since };
                out.propose_unless_pending(ProposalTag::Observations, command);
            }
        }
    }
}
