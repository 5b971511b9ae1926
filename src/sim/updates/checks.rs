//! Checks that at most `atOnce` instances are down for an update, that `atLeast` others run when one begins its turn,
//! and that no turn follows a failed one.
//!
//! Only clones that run on every node are checked, because there an instance can return only on its own node.

use crate::check::Invariant;
use crate::faults::Fault;
use crate::world::Sim;
use hafen_model::{ActionKind, ExecStatus, NodeId, ResourceId, UpdatePolicy};
use hafen_state::{Claim, ClaimKey, Command, OverrideKind, Phase, State};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Debug, Clone, Default)]
pub struct UpdateTurns {
    /// The instances that have begun their turn, and do not run again yet.
    open: BTreeSet<(ResourceId, NodeId)>,
    /// The resources whose start has failed in a turn, since the last commit and the last cleanup.
    failed: BTreeSet<ResourceId>,
}

impl Sim {
    pub fn check_update_turns<'c>(
        &mut self,
        state_before: &State,
        state: &State,
        commands: impl Iterator<Item = &'c Command>,
    ) {
        if state.spec().is_none_or(|spec| spec.updates.is_empty()) {
            return;
        }
        self.checker.update_turns.open.retain(|(resource, node)| is_still_down(state, resource, node));
        for command in commands {
            let turns = &mut self.checker.update_turns;
            match command {
                Command::AdvanceIfCurrent { key, to: Phase::Stopping | Phase::Reloading, seen_index, .. } => {
                    self.check_turn(state_before, key, seen_index.0 as usize);
                }
                Command::Report(report) if report.action == ActionKind::Start => {
                    let resource = &report.key.instance.resource;
                    if matches!(report.status, ExecStatus::Exited(1..))
                        && is_claim_of_target(state, &report.key)
                        && turns.open.contains(&(resource.clone(), report.key.node.clone()))
                    {
                        turns.failed.insert(resource.clone());
                    } else if report.status == ExecStatus::Exited(0)
                        && self.faults.iter().any(|it| matches!(it.fault, Fault::DependencyAway { .. }))
                    {
                        // The update may continue once the failed instance runs.
                        turns.failed.remove(resource);
                    }
                }
                Command::ClearFailures { .. } => turns.failed.clear(),
                _ => {}
            }
        }
        if state.target != state_before.target {
            self.checker.update_turns.failed.clear();
        }
    }

    /// Whether an update rightly waits for ever, because `atLeast` counts on a host that is lost for good.
    pub fn is_update_stalled_by_lost_host(&self) -> bool {
        let state = self.newest_state();
        let Some(spec) = state.spec() else { return false };
        let online_count = spec.resource_nodes().filter(|node| state.is_online(node)).count();
        spec.updates
            .iter()
            .any(|(clone, policy)| policy.at_least as usize >= online_count && state.is_updating(spec, clone))
    }

    /// `seen_index` is the state in which the node has decided to stop or reload.
    fn check_turn(&mut self, state_before: &State, key: &ClaimKey, seen_index: usize) {
        let resource = &key.instance.resource;
        let Some(policy) = checked_policy(state_before, resource) else { return };
        let graph = self.graph(seen_index);
        let is_update = graph.steps().any(|step| step.key == *key && step.reason.is_update());
        if !is_update || !state_before.claims.get(key).is_some_and(is_serving) {
            return;
        }
        let seen_state = Arc::clone(&self.states[seen_index]);
        let other_count =
            seen_state.claims_of(resource).filter(|(other, claim)| *other != key && is_serving(claim)).count();
        let turns = &mut self.checker.update_turns;
        turns.open.insert((resource.clone(), key.node.clone()));
        let open_count = turns.open.iter().filter(|(name, _)| name == resource).count();
        let problem = if turns.failed.contains(resource) {
            "an earlier turn has failed".to_owned()
        } else if open_count > policy.at_once as usize {
            format!("{open_count} instances are then down for it")
        } else if other_count < policy.at_least as usize {
            format!("only {other_count} others run")
        } else {
            return;
        };
        self.report_violation(Invariant::RollingUpdates, format!("{key} begins its update, although {problem}"));
    }
}

fn checked_policy(state: &State, resource: &ResourceId) -> Option<UpdatePolicy> {
    let spec = state.spec()?;
    let clone = spec.clone_with_update_of(resource)?;
    spec.clones[clone].max.is_none().then(|| spec.updates[clone])
}

fn is_serving(claim: &Claim) -> bool {
    claim.phase == Phase::Running && claim.failure.is_none()
}

fn is_claim_of_target(state: &State, key: &ClaimKey) -> bool {
    state
        .claims
        .get(key)
        .zip(state.target.as_ref())
        .is_some_and(|(claim, target)| claim.granted_at > target.accepted_at)
}

/// An instance that a lost node or an override keeps down is no longer down for the update. A maintenance only pauses
/// its turn.
fn is_still_down(state: &State, resource: &ResourceId, node: &NodeId) -> bool {
    state.is_online(node)
        && state.overrides.values().all(|entry| entry.kind == OverrideKind::Maintenance)
        && !state.claim_on(resource, node).is_some_and(is_serving)
}
