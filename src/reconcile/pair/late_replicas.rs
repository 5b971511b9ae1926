//! Keeps a replica from being promoted after a long tie, during which its primary may have written alone.
//!
//! The log cannot know how long a tie has lasted, so the replica's node tells it, and promotes nothing before that.

use super::silence::allowed_silence;
use crate::context::Context;
use crate::output::Output;
use crate::proposals::ProposalTag;
use crate::sync_checks::SyncChecks;
use hafen_model::ResourceId;
use hafen_model::planted::{Planted, planted};
use hafen_state::Command;
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Debug, Clone)]
pub(crate) struct LateReplicas {
    /// Until when the log knew which replicas of this node were in sync.
    log_current_until: Duration,
    /// The replicas that the log wrongly counts as in sync.
    resources: BTreeSet<ResourceId>,
}

impl LateReplicas {
    pub fn new(log_current_until: Duration) -> Self {
        Self { log_current_until, resources: BTreeSet::new() }
    }

    pub fn contains(&self, resource: &ResourceId) -> bool {
        self.resources.contains(resource)
    }

    /// When the tie began, if the log has yet to learn of a late replica. The next daemon must know that.
    pub fn unreported_since(&self) -> Option<Duration> {
        (!self.resources.is_empty()).then_some(self.log_current_until)
    }

    /// `attempt_began_at` is the beginning of this node's last attempt to break a tie, unless that has failed.
    pub fn run(
        &mut self,
        cx: &Context,
        sync_checks: &SyncChecks,
        attempt_began_at: Option<Duration>,
        is_log_current: bool,
        out: &mut Output,
    ) {
        let tie_ended_at = match (attempt_began_at, cx.state.spec()) {
            // A pause or a hanging disk can prolong an attempt beyond its timeout.
            (Some(began_at), Some(spec)) if began_at >= self.log_current_until => {
                began_at.max(cx.now.saturating_sub(spec.cluster.fencing.timeout))
            }
            _ => cx.now,
        };
        self.resources.clear();
        for (resource, record) in &cx.state.primaries {
            let in_sync_until = self.log_current_until.max(sync_checks.in_sync_until(resource));
            if record.in_sync.contains(cx.node())
                && record.sync.is_none()
                && cx.state.primary_outlasting_ties(resource).is_some()
                && tie_ended_at.saturating_sub(in_sync_until) > max_tie_duration(cx)
                && !planted(Planted::PairLateReplicaStaysInSync)
            {
                self.resources.insert(resource.clone());
            }
        }
        if !is_log_current {
            return;
        }
        if self.resources.is_empty() {
            self.log_current_until = cx.now;
        }
        for resource in &self.resources {
            let command = Command::OutdateReplica { resource: resource.clone(), node: cx.node().clone() };
            out.propose_unless_pending(ProposalTag::InSync(resource.clone()), command);
        }
    }
}

/// As long as other primaries outlast a tie, but at least until the second node has had its first turn.
fn max_tie_duration(cx: &Context) -> Duration {
    let is_any_node_restarting = cx.state.nodes.values().any(|node| node.restarting);
    let until_second_turn = cx.state.turn_timing().map(|timing| timing.length + timing.start_window);
    allowed_silence(cx, is_any_node_restarting)
        + cx.state.primary_stop_delay().max(until_second_turn).unwrap_or_default()
}
