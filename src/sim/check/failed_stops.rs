//! Checks that a broken agent has one healthy node fenced at most, and never costs the quorum.

use super::Invariant;
use crate::world::Sim;
use hafen_model::{ActionKind, NodeId, ResourceId};
use hafen_state::{Command, OverrideScope, STRICT_LEVEL, State};

impl Sim {
    /// Follows a command that the log has accepted.
    pub(super) fn check_failed_stops(&mut self, before: &State, command: &Command) {
        match command {
            Command::FenceStart { node, .. } if before.feature_level >= STRICT_LEVEL && before.is_online(node) => {
                self.check_fence_for_stop(before, node);
            }
            Command::Release { key, .. } => _ = self.checker.fenced_for_stop.remove(&key.instance.resource),
            Command::ClearFailures { .. }
            | Command::SetTarget { .. }
            | Command::Rollback { .. }
            | Command::Overdue { .. } => self.checker.fenced_for_stop.clear(),
            _ => {}
        }
    }

    fn check_fence_for_stop(&mut self, before: &State, node: &NodeId) {
        let scope = OverrideScope::Node(node.clone());
        if before.overrides_of(&scope).any(|(_, entry)| entry.kind.is_fence()) || before.condemned.contains_key(node) {
            return;
        }
        let voters = before.voters();
        let other_voters = voters.iter().filter(|voter| **voter != node && before.is_online(voter)).count();
        if voters.contains(&node) && other_voters <= voters.len() / 2 {
            let message =
                format!("{node} is fenced for a failure, and {other_voters} of {} voters are left", voters.len());
            self.report_violation(Invariant::Harmless, message);
        }
        let mut failed_resources: Vec<&ResourceId> = Vec::new();
        for (key, claim) in before.claims_on(node) {
            if claim.failure.as_ref().is_some_and(|failure| failure.fence && failure.action == ActionKind::Stop) {
                failed_resources.push(&key.instance.resource);
            }
        }
        let boot =
            self.newest_state().nodes.get(node).map(|member| member.incarnation.boot.clone()).unwrap_or_default();
        for resource in failed_resources {
            let previous = self.checker.fenced_for_stop.insert(resource.clone(), (node.clone(), boot.clone()));
            if let Some((previous_node, previous_boot)) = previous
                && before.nodes.get(&previous_node).is_some_and(|member| member.fenced_boots.contains(&previous_boot))
            {
                self.report_violation(
                    Invariant::Harmless,
                    format!("the failed stops of {resource} fence a second node, {node}"),
                );
            }
        }
    }
}
