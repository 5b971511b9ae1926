//! Checks that failing stops of one resource cause at most one healthy node to be fenced, and that this fencing never
//! destroys the quorum.

use super::Invariant;
use crate::world::Sim;
use hafen_model::{ActionKind, NodeId, ResourceId};
use hafen_state::{Command, Feature, OverrideScope, State};

impl Sim {
    /// Tracks which resources have caused fencing by a failed stop, and checks each new fencing attempt. Call it for
    /// every accepted command.
    pub(super) fn check_fencing_for_failed_stops(&mut self, state_before: &State, command: &Command) {
        match command {
            Command::FenceStart { node, .. }
                if state_before.has(Feature::FailedStopFencingLimits) && state_before.is_online(node) =>
            {
                self.check_fence_after_failed_stop(state_before, node);
            }
            Command::Tick { elapsed_ms, wall_ms, .. } => {
                let latest_time_ms = (state_before.now_ms + elapsed_ms).max(*wall_ms);
                for (resource, expiry_ms) in &state_before.fenced_for_stop_until_ms {
                    if *expiry_ms <= latest_time_ms {
                        self.checker.boots_fenced_for_failed_stop.remove(resource);
                    }
                }
            }
            Command::Release { key, .. } => {
                _ = self.checker.boots_fenced_for_failed_stop.remove(&key.instance.resource)
            }
            Command::ClearFailures { .. }
            | Command::SetTarget { .. }
            | Command::Rollback { .. }
            | Command::TrialOverdue { .. } => self.checker.boots_fenced_for_failed_stop.clear(),
            _ => {}
        }
    }

    fn check_fence_after_failed_stop(&mut self, state_before: &State, node: &NodeId) {
        let scope = OverrideScope::Node(node.clone());
        if state_before.overrides_of(&scope).any(|(_, entry)| entry.kind.is_fence())
            || state_before.disk_rollbacks.contains_key(node)
        {
            return;
        }
        let voters = state_before.voters();
        let other_online_voter_count =
            voters.iter().filter(|voter| **voter != node && state_before.is_online(voter)).count();
        let needed_voter_count = if self.pair.is_some() { 1 } else { voters.len() / 2 + 1 };
        if voters.contains(&node) && other_online_voter_count < needed_voter_count {
            let message = format!(
                "{node} is fenced for a failure, and {other_online_voter_count} of {} voters are left",
                voters.len()
            );
            self.report_violation(Invariant::NoNeedlessFencing, message);
        }
        let mut failed_resources: Vec<&ResourceId> = Vec::new();
        for (key, claim) in state_before.claims_on(node) {
            if claim.failure.as_ref().is_some_and(|failure| failure.fence && failure.action == ActionKind::Stop) {
                failed_resources.push(&key.instance.resource);
            }
        }
        let boot =
            self.newest_state().nodes.get(node).map(|member| member.incarnation.boot.clone()).unwrap_or_default();
        for resource in failed_resources {
            let previously_fenced_boot =
                self.checker.boots_fenced_for_failed_stop.insert(resource.clone(), (node.clone(), boot.clone()));
            if let Some((previous_node, previous_boot)) = previously_fenced_boot
                && state_before
                    .nodes
                    .get(&previous_node)
                    .is_some_and(|member| member.fenced_boots.contains(&previous_boot))
            {
                self.report_violation(
                    Invariant::NoNeedlessFencing,
                    format!("the failed stops of {resource} fence a second node, {node}"),
                );
            }
        }
    }
}
