//! The turns of a rolling update. A turn begins when an instance stops or reloads, and is open until it runs again.
//!
//! Invariants: a turn that was planned before another instance changed is refused. No commit and no cleanup ends an
//! open turn, because each attempt that does not repair its instance would otherwise take one more down.

use crate::{Claim, ClaimKey, Phase, ProbeKey, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{FileStatus, LogIndex, NodeId, ResourceId, Role, Spec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateTurn {
    /// The turn began in the current attempt of the update.
    Begun,
    /// The turn was open when a commit or a cleanup began another attempt.
    Retried { at: LogIndex },
}

impl UpdateTurn {
    /// Whether a failure of this claim belongs to the current attempt.
    pub(super) fn covers(self, claim: &Claim) -> bool {
        match self {
            Self::Begun => true,
            Self::Retried { at } => claim.granted_at > at,
        }
    }
}

impl State {
    /// Whether a stopped instance of a clone is expected back on this node. An update waits for no other node.
    pub(super) fn may_take_turn(&self, spec: &Spec, clone: &ResourceId, node: &NodeId) -> bool {
        let Some(definition) = spec.nodes.get(node) else { return false };
        let is_banned = spec.locations.values().any(|location| {
            location.role != Some(Role::Promoted)
                && location.bans_node(node, definition)
                && spec.clone_with_update_of_service(&location.resource) == Some(clone)
        });
        self.is_online(node) && self.drain_override(node).is_none() && !is_banned
    }

    /// The clone in whose rolling update this change of phase may begin a turn.
    pub(crate) fn clone_updated_by(&self, key: &ClaimKey, next_phase: Phase) -> Option<&ResourceId> {
        let spec = self.spec()?;
        let clone = spec.clone_with_update_of(&key.instance.resource)?;
        let interrupts_service =
            matches!(next_phase, Phase::Stopping | Phase::Reloading) && self.claims.get(key)?.is_running_and_idle();
        (interrupts_service && self.has_outdated_instance(spec, clone)).then_some(clone)
    }

    /// Refuses a turn if another instance of the clone has changed since the log entry `seen_index`. Two nodes that
    /// know different states could otherwise both conclude that the turn is theirs.
    pub(crate) fn check_update_turn_not_outdated(
        &self,
        key: &ClaimKey,
        next_phase: Phase,
        seen_index: LogIndex,
    ) -> Result<(), Refusal> {
        let (Some(spec), Some(clone)) = (self.spec(), self.clone_updated_by(key, next_phase)) else { return Ok(()) };
        let has_changed = self.has_new_target_since(seen_index)
            || self.update_halt(clone).is_some_and(|halt| halt.since > seen_index)
            || spec.primitives_of(clone).into_iter().any(|member| self.has_instance_changed_since(member, seen_index));
        if has_changed && !planted(Planted::UpdateAcceptsStaleTurn) {
            return Err(Refusal::StaleObservation);
        }
        Ok(())
    }

    fn has_instance_changed_since(&self, resource: &ResourceId, index: LogIndex) -> bool {
        // A released claim leaves a probe result behind.
        let first_key = ProbeKey { resource: resource.clone(), node: NodeId::default() };
        let mut probes = self.probes.range(first_key..).take_while(|(key, _)| key.resource == *resource);
        probes.any(|(_, probe)| probe.recorded_at > index)
            || self.claims_of(resource).any(|(_, claim)| claim.changed_at > index)
    }

    /// Records that the instance on this node has begun its turn.
    pub(crate) fn record_update_turn(&mut self, clone: ResourceId, node: &NodeId) {
        let needs_verification = self.needs_verified_turns(&clone);
        let update = self.updates.entry(clone).or_default();
        // The start or reload of this turn tries the check.
        update.untried_checks.remove(node);
        if needs_verification {
            update.unverified.insert(node.clone());
        } else {
            update.unverified.remove(node);
        }
        let previous_turn = update.turns.insert(node.clone(), UpdateTurn::Begun);
        if previous_turn != Some(UpdateTurn::Begun) {
            self.extend_trial();
        }
    }

    /// Forgets the halt and the finished turns of an update. A requested restart stays until it is done.
    pub(crate) fn retry_update(&mut self, clone: &ResourceId) {
        let Some(spec) = self.spec() else { return };
        let mut turns = BTreeMap::new();
        for node in self.open_turns(spec, clone) {
            turns.insert(node.clone(), UpdateTurn::Retried { at: self.index });
        }
        self.reset_update(clone, turns);
    }

    /// The nodes with an open turn whose instances are in maintenance.
    pub fn turns_paused_by_maintenance(&self, spec: &Spec, clone: &ResourceId) -> Vec<&NodeId> {
        let members = spec.primitives_of(clone);
        let mut nodes = self.awaited_turns(spec, clone);
        nodes.retain(|node| members.iter().all(|member| self.is_unmanaged_in_spec(spec, member, node)));
        nodes
    }

    /// The nodes with an open turn that lack the new agent. Either the new files bring it, or the update is about to
    /// halt.
    pub fn turns_awaiting_their_agent(&self, spec: &Spec, clone: &ResourceId) -> Vec<&NodeId> {
        let members = spec.primitives_of(clone);
        let mut nodes = self.awaited_turns(spec, clone);
        nodes.retain(|node| members.iter().any(|member| self.is_agent_missing(member, node)));
        nodes
    }

    fn awaited_turns(&self, spec: &Spec, clone: &ResourceId) -> Vec<&NodeId> {
        let mut nodes = self.open_turns(spec, clone);
        nodes.retain(|node| self.may_take_turn(spec, clone, node));
        nodes
    }

    fn open_turns(&self, spec: &Spec, clone: &ResourceId) -> Vec<&NodeId> {
        let Some(update) = self.updates.get(clone) else { return Vec::new() };
        let members = spec.primitives_of(clone);
        let mut nodes: Vec<&NodeId> = update.turns.keys().collect();
        nodes.retain(|node| !members.iter().all(|member| self.has_finished_turn(spec, member, node)));
        nodes
    }

    fn has_finished_turn(&self, spec: &Spec, resource: &ResourceId, node: &NodeId) -> bool {
        let Some(claim) = self.claim_on(resource, node) else {
            // If the clone has more nodes than instances, this one may have started elsewhere.
            return self.claims_of(resource).count() >= spec.max_instances(resource, spec.nodes.len());
        };
        claim.is_running_and_idle() && self.file_status(spec, &resource.into(), node) != Some(&FileStatus::OnTrial)
    }
}
