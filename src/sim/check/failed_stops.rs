//! Checks that a broken agent has one healthy node fenced at most, and never costs the quorum.

use super::Invariant;
use crate::world::Sim;
use hafen_model::{ActionKind, NodeId, ResourceId};
use hafen_state::{Command, STRICT_LEVEL, Scope, State};

impl Sim {
    /// Follows a command that the log has accepted.
    pub(super) fn check_failed_stops(&mut self, before: &State, command: &Command) {
        match command {
            Command::FenceStart { node, .. } if before.feature_level >= STRICT_LEVEL && before.is_online(node) => {
                self.check_fence_for_stop(before, node);
            }
            Command::Release { key, .. } => _ = self.checks.fenced_for_stop.remove(&key.instance.resource),
            Command::ClearFailures { .. }
            | Command::SetTarget { .. }
            | Command::Rollback { .. }
            | Command::Overdue { .. } => self.checks.fenced_for_stop.clear(),
            _ => {}
        }
    }

    fn check_fence_for_stop(&mut self, before: &State, node: &NodeId) {
        let scope = Scope::Node(node.clone());
        if before.overrides_of(&scope).any(|(_, o)| o.kind.is_fence()) || before.condemned.contains_key(node) {
            return;
        }
        let voters = before.voters();
        let others = voters.iter().filter(|voter| **voter != node && before.is_online(voter)).count();
        if voters.contains(&node) && others <= voters.len() / 2 {
            let what = format!("{node} is fenced for a failure, and {others} of {} voters are left", voters.len());
            self.violated(Invariant::Harmless, what);
        }
        let mut failed: Vec<&ResourceId> = Vec::new();
        for (key, claim) in before.claims_on(node) {
            if claim.failure.as_ref().is_some_and(|failure| failure.fence && failure.action == ActionKind::Stop) {
                failed.push(&key.instance.resource);
            }
        }
        let boot = self.newest().nodes.get(node).map(|member| member.incarnation.boot.clone()).unwrap_or_default();
        for resource in failed {
            let is_over = |(first, its): &(NodeId, _)| before.nodes.get(first).is_some_and(|it| it.burnt.contains(its));
            if self
                .checks
                .fenced_for_stop
                .insert(resource.clone(), (node.clone(), boot.clone()))
                .as_ref()
                .is_some_and(is_over)
            {
                self.violated(
                    Invariant::Harmless,
                    format!("the failed stops of {resource} fence a second node, {node}"),
                );
            }
        }
    }
}
