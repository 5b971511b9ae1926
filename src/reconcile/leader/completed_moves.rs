//! Ends moves that operators have asked for, as soon as they are done.
//!
//! Input: the overrides and claims of the newest state. Output: commands that clear the overrides.

use crate::Node;
use hafen_model::Role;
use hafen_plan as plan;
use hafen_state::{Assigned, Claim, ClaimKey, Command, OverrideKind, Scope};

impl Node {
    /// Clears each `Move` and `Ban` without an expiry time once the resource runs where the operator wants it.
    pub(crate) fn done_overrides(&self) -> Vec<Command> {
        let Some(spec) = self.state.spec() else { return Vec::new() };
        let awaits_role = |key: &ClaimKey, claim: &Claim| {
            let promotes = |to: &Option<Assigned>| to.as_ref().is_some_and(|to| to.role == Role::Promoted);
            spec.files.decides_roles(&key.instance.resource)
                && claim.role != Role::Promoted
                && plan::assign(spec, &self.state).placements.get(&key.instance).is_some_and(promotes)
        };
        let done = |scope: &Scope, kind: &OverrideKind| {
            let Scope::Resource(resource) = scope else { return false };
            let claims = || spec.primitives_of(resource).into_iter().map(|r| self.state.claims_of(r));
            match kind {
                OverrideKind::Move { to } => claims().all(|mut claims| {
                    claims.any(|(key, claim)| &key.node == to && claim.is_running() && !awaits_role(key, claim))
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
        let finished = self.state.overrides.iter().filter(|(_, o)| o.expires_ms.is_none() && done(&o.scope, &o.kind));
        finished.map(|(id, _)| Command::ClearOverride { id: *id, by: "done".into() }).collect()
    }
}
