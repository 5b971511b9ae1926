//! Ends moves that operators have asked for, as soon as they are done.
//!
//! Input: the overrides and claims of the newest state. Output: commands that clear the overrides.

use crate::Node;
use hafen_model::Role;
use hafen_plan as plan;
use hafen_state::{AssignedPlacement, Claim, ClaimKey, Command, OverrideKind, OverrideScope};

impl Node {
    /// Clears each `Move` and `Ban` without an expiry time once the resource runs where the operator wants it.
    pub(crate) fn clear_completed_moves(&self) -> Vec<Command> {
        let Some(spec) = self.state.spec() else { return Vec::new() };
        let awaits_role = |key: &ClaimKey, claim: &Claim| {
            let is_promotion = |assigned: &Option<AssignedPlacement>| {
                assigned.as_ref().is_some_and(|assigned| assigned.role == Role::Promoted)
            };
            spec.files.decides_roles(&key.instance.resource)
                && claim.role != Role::Promoted
                && plan::assign(spec, &self.state).placements.get(&key.instance).is_some_and(is_promotion)
        };
        let is_completed = |scope: &OverrideScope, kind: &OverrideKind| {
            let OverrideScope::Resource(resource) = scope else { return false };
            let claims = || spec.primitives_of(resource).into_iter().map(|primitive| self.state.claims_of(primitive));
            match kind {
                OverrideKind::Move { to: target_node } => claims().all(|mut claims| {
                    claims
                        .any(|(key, claim)| &key.node == target_node && claim.is_running() && !awaits_role(key, claim))
                }),
                OverrideKind::Ban { node } => {
                    claims().all(|mut claims| claims.any(|(key, claim)| &key.node != node && claim.is_running()))
                }
                OverrideKind::Drain
                | OverrideKind::Maintenance
                | OverrideKind::Disarm
                | OverrideKind::Stop
                | OverrideKind::Shutdown
                | OverrideKind::Fence
                | OverrideKind::TestFence { .. }
                | OverrideKind::Suspend => false,
            }
        };
        let finished = self
            .state
            .overrides
            .iter()
            .filter(|(_, entry)| entry.expires_ms.is_none() && is_completed(&entry.scope, &entry.kind));
        finished.map(|(id, _)| Command::ClearOverride { id: *id, by: "done".into() }).collect()
    }
}
