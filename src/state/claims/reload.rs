//! Reload: an agent applies changed parameters to a running instance, or a service reads changed files.
//!
//! When a claim advances to `Reloading`, the new resource definition is stored in `State::reloads`. The agent runs with
//! the new definition, while the claim still refers to the old one. After a success, the claim refers to the new one.
//! After any other result, the instance is stopped with the old definition, and the next start uses the new one.

use crate::{Claim, ClaimKey, Feature, FileReportInvalidation, Phase, Refusal, State};
use hafen_model::{Digest, InstanceDefinition, ReloadSupport};
use std::sync::Arc;

impl State {
    /// The digest of the definition that a reload of this claim would apply, and how the agent supports the reload.
    /// None if nothing has changed, or if the change needs a restart.
    pub fn applicable_reload(&self, key: &ClaimKey, claim: &Claim) -> Option<(Digest, &ReloadSupport)> {
        let claimed_definition = self.definitions.get(&claim.definition)?;
        let (digest, target_definition) = self.current_definition(&key.instance.resource)?;
        let reload = self.spec()?.reload(&claimed_definition.resource, &target_definition.resource)?;
        if !self.has(Feature::Reloads) || digest == claim.definition {
            return None;
        }
        Some((digest, reload))
    }

    /// The definition that is being applied to this claim's instance, if a reload is under way.
    pub fn reloading_definition(&self, key: &ClaimKey) -> Option<&Arc<InstanceDefinition>> {
        self.definitions.get(self.reloads.get(key)?)
    }

    /// Records the definition that a reload of this claim is about to apply.
    pub(crate) fn begin_reload(&mut self, key: &ClaimKey) -> Result<(), Refusal> {
        let Some(claim) = self.claims.get(key).filter(|claim| claim.is_running_and_idle()) else {
            return Err(Refusal::WrongPhase { key: key.clone() });
        };
        self.check_online(&key.node, &claim.incarnation)?;
        let Some(digest) = self.definition_after_reload(key, claim) else {
            return Err(Refusal::not_allowed(format!("{key} has no changes that a reload can apply")));
        };
        self.reloads.insert(key.clone(), digest);
        self.invalidate_file_reports(FileReportInvalidation::Reload, |file_set, node| {
            file_set.resource() == Some(&key.instance.resource) && *node == key.node
        });
        Ok(())
    }

    /// The digest of the definition that this claim would have after a reload. It is a new one if parameters have
    /// changed, and the same one if only files have changed. None if there is nothing to reload.
    fn definition_after_reload(&self, key: &ClaimKey, claim: &Claim) -> Option<Digest> {
        if !self.is_assigned(key) {
            return None;
        }
        if let Some((digest, _)) = self.applicable_reload(key, claim) {
            return Some(digest);
        }
        let spec = self.spec()?;
        if spec.clone_with_update_of(&key.instance.resource).is_some() {
            return self.is_outdated(spec, key, claim).then_some(claim.definition);
        }
        let next_node = self.next_node_to_reload_files(spec, &key.instance.resource)?;
        if next_node == key.node { Some(claim.definition) } else { None }
    }

    /// Forgets reloads whose claim is not `Reloading` any more. Called after every accepted command.
    pub(crate) fn prune_reloads(&mut self) {
        let claims = &self.claims;
        self.reloads.retain(|key, _| claims.get(key).is_some_and(|claim| claim.phase == Phase::Reloading));
    }
}
