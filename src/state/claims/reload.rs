//! Reload: an agent applies changed parameters to a running instance, or a service reads changed files.
//!
//! `Advance` to `Reloading` stores the new definition in `State::reloads` → the agent runs with the new definition,
//! while the claim still pins the old one → a successful report makes the claim pin the new one. Any other result is a
//! failure: the claim is settled with the old definition, and the next start uses the new one.

use crate::{Claim, ClaimKey, InvalidatedBy, Phase, Refusal, State};
use hafen_model::{Digest, InstanceDefinition, ReloadSupport};
use std::sync::Arc;

/// From this feature level on, agents apply changed parameters without a restart.
pub const RELOAD_LEVEL: u32 = 2;

impl State {
    /// The definition that a reload of this claim would apply, and how. None: the change needs a stop and a start, or
    /// there is no change.
    pub fn applicable_reload(&self, key: &ClaimKey, claim: &Claim) -> Option<(Digest, &ReloadSupport)> {
        let pinned = self.definitions.get(&claim.definition)?;
        let (digest, current) = self.current_definition(&key.instance.resource)?;
        let reload = self.spec()?.reload(&pinned.resource, &current.resource)?;
        (self.feature_level >= RELOAD_LEVEL && digest != claim.definition).then_some((digest, reload))
    }

    /// The definition that is being applied to this claim's instance, if a reload is under way.
    pub fn reloading_definition(&self, key: &ClaimKey) -> Option<&Arc<InstanceDefinition>> {
        self.definitions.get(self.reloads.get(key)?)
    }

    pub(crate) fn begin_reload(&mut self, key: &ClaimKey) -> Result<(), Refusal> {
        let wrong_phase = || Refusal::WrongPhase { key: key.clone() };
        let claim = self.claims.get(key).filter(|claim| claim.phase == Phase::Running && claim.failure.is_none());
        let claim = claim.ok_or_else(wrong_phase)?;
        let is_assigned = self.assignment.get(&key.instance).is_some_and(|is_assigned| is_assigned.to.node == key.node);
        let incarnation = claim.incarnation.clone();
        self.check_online(&key.node, &incarnation)?;
        let resource = &key.instance.resource;
        let file_reload_digest = || {
            self.next_node_for_files(self.spec()?, resource).filter(|node| *node == key.node).map(|_| claim.definition)
        };
        match self
            .applicable_reload(key, claim)
            .map(|(digest, _)| digest)
            .or_else(file_reload_digest)
            .filter(|_| is_assigned)
        {
            Some(digest) => _ = self.reloads.insert(key.clone(), digest),
            None => return Err(Refusal::NotAllowed { reason: format!("{key} has nothing to take over in place") }),
        }
        self.invalidate_file_reports(InvalidatedBy::Reload, |file_set, node| {
            file_set.resource() == Some(resource) && *node == key.node
        });
        Ok(())
    }

    /// Forgets reloads whose claim is not `Reloading` any more. Called after every accepted command.
    pub(crate) fn prune_reloads(&mut self) {
        let claims = &self.claims;
        self.reloads.retain(|key, _| claims.get(key).is_some_and(|claim| claim.phase == Phase::Reloading));
    }
}
