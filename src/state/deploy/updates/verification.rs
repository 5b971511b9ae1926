//! The last part of a turn: its instance runs again, and must stay healthy for `minHealthy`. Its own node measures that.
//!
//! A changed health check takes turns that consist only of this part. Monitors use the check only after the turn, so a
//! wrong one halts the update and stops nothing.

use super::UpdateHaltCause;
use crate::{ClaimKey, Feature, Refusal, State};
use hafen_model::{LogIndex, NodeId, ResourceId, Spec, UpdatePolicy};
use std::collections::BTreeSet;
use std::time::Duration;

impl State {
    pub fn min_healthy_time(&self, spec: &Spec, clone: &ResourceId) -> Duration {
        if let Some(time) = spec.min_healthy_times.get(clone) {
            return *time;
        }
        let has_check = spec.primitives_of(clone).iter().any(|member| spec.files.health_check(member).is_some());
        if has_check && self.has(Feature::VerifiedTurns) { UpdatePolicy::DEFAULT_MIN_HEALTHY } else { Duration::ZERO }
    }

    /// A rollback returns to a version that has worked, and is urgent.
    pub(super) fn needs_verified_turns(&self, clone: &ResourceId) -> bool {
        let is_restart = self.updates.get(clone).is_some_and(|update| !update.restarts.is_empty());
        (self.rollout.git_tip.is_none() || is_restart)
            && self.spec().is_some_and(|spec| !self.min_healthy_time(spec, clone).is_zero())
    }

    pub(crate) fn has_had_turn(&self, spec: &Spec, key: &ClaimKey) -> bool {
        let Some(clone) = spec.clone_with_update_of(&key.instance.resource) else { return false };
        let Some(update) = self.updates.get(clone) else { return false };
        update.unverified.contains(&key.node)
            || (update.turns.contains_key(&key.node) && self.needs_verified_turns(clone))
    }

    /// The nodes whose instances run the new version, but not yet for `minHealthy`.
    pub fn turns_in_verification(&self, spec: &Spec, clone: &ResourceId) -> Vec<&NodeId> {
        let nodes = self.updates.get(clone).into_iter().flat_map(|update| &update.unverified);
        nodes.filter(|node| self.turn_verification_start(spec, clone, node).is_some()).collect()
    }

    /// Like [`Self::verification_start`], for a turn whose healthy time is running. A symptom interrupts that time.
    pub fn healthy_turn_start(&self, spec: &Spec, clone: &ResourceId, node: &NodeId) -> Option<LogIndex> {
        let update = self.updates.get(clone).filter(|update| update.unverified.contains(node))?;
        if update.halt.as_ref().is_some_and(|halt| matches!(halt.cause, UpdateHaltCause::Unhealthy(_)))
            || self.claim_keys_of_turn(spec, clone, node).iter().any(|key| self.worst_symptom(key).is_some())
        {
            return None;
        }
        self.turn_verification_start(spec, clone, node)
    }

    fn turn_verification_start(&self, spec: &Spec, clone: &ResourceId, node: &NodeId) -> Option<LogIndex> {
        let mut latest = None;
        for key in self.claim_keys_of_turn(spec, clone, node) {
            latest = latest.max(Some(self.verification_start(key)?));
        }
        latest
    }

    fn claim_keys_of_turn(&self, spec: &Spec, clone: &ResourceId, node: &NodeId) -> Vec<&ClaimKey> {
        let members = spec.primitives_of(clone);
        self.claims.keys().filter(|key| key.node == *node && members.contains(&&key.instance.resource)).collect()
    }

    pub(crate) fn apply_verify_turn(
        &mut self,
        clone: &ResourceId,
        node: &NodeId,
        since: LogIndex,
    ) -> Result<(), Refusal> {
        if self.spec().and_then(|spec| self.healthy_turn_start(spec, clone, node)) != Some(since) {
            return Err(Refusal::StaleObservation);
        }
        if let Some(update) = self.updates.get_mut(clone) {
            update.unverified.remove(node);
            update.untried_checks.remove(node);
        }
        self.extend_trial();
        Ok(())
    }

    /// Queues the instances whose health check the next spec changes. Call it while the previous spec is the target.
    pub(super) fn queue_changed_checks(&mut self, spec: &Spec, next_spec: &Spec) {
        for clone in next_spec.updates.keys() {
            let mut nodes = BTreeSet::new();
            for member in next_spec.primitives_of(clone) {
                if next_spec
                    .files
                    .health_check(member)
                    .is_some_and(|check| spec.files.health_check(member) != Some(check))
                {
                    nodes.extend(self.nodes_with_open_gate(member).cloned());
                }
            }
            if !nodes.is_empty() && !self.min_healthy_time(next_spec, clone).is_zero() {
                self.updates.entry(clone.clone()).or_default().untried_checks = nodes;
            }
        }
    }

    /// Begins the next turn of an instance of which only the check has changed, once all other turns are over.
    pub(super) fn begin_turn_of_check(&mut self, spec: &Spec, clone: &ResourceId) {
        let Some(update) = self.updates.get(clone).filter(|update| !update.untried_checks.is_empty()) else { return };
        let mut nodes = update.untried_checks.clone();
        // A start tries the check by itself.
        nodes.retain(|node| self.needs_verified_turns(clone) && !self.claim_keys_of_turn(spec, clone, node).is_empty());
        let next_node = if self.waits_only_for_maintenance(spec, clone) {
            nodes.difference(&update.unverified).next().cloned()
        } else {
            None
        };
        let update = self.updates.entry(clone.clone()).or_default();
        update.untried_checks = nodes;
        if let Some(node) = next_node {
            update.unverified.insert(node);
            // That turn may not begin at once, for example in a maintenance.
            self.begin_turn_of_check(spec, clone);
        }
    }

    /// Whether a monitor must do without the health check, because this instance has yet to pass it in its turn.
    pub(super) fn has_untried_check(&self, spec: &Spec, key: &ClaimKey) -> bool {
        let update = spec.clone_with_update_of(&key.instance.resource).and_then(|clone| self.updates.get(clone));
        update.is_some_and(|update| update.untried_checks.contains(&key.node))
    }
}
