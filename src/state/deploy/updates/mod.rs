//! What the log knows about the rolling update of a clone: which instances are outdated, and which have had their turn.
//!
//! Deliberately absent: whose turn it is. That depends on the placement, so `plan` decides it.

mod halts;
mod turns;
mod verification;

pub use halts::{UpdateHalt, UpdateHaltCause};
pub use turns::UpdateTurn;

use crate::apply::ApplyContext;
use crate::{Claim, ClaimKey, EventKind, Feature, Phase, ProbeKey, Refusal, State};
use hafen_model::{ActionKind, FileStatus, HealthCheck, InstanceId, LogIndex, MonitorResult, NodeId, ResourceId, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A rolling update that has begun.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdateRecord {
    /// The turns that have begun, by the node of their instance.
    pub turns: BTreeMap<NodeId, UpdateTurn>,
    pub halt: Option<UpdateHalt>,
    /// The members that an operator wants restarted, each with the log index of that request.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub restarts: BTreeMap<ResourceId, LogIndex>,
    /// The nodes whose turn has begun, and whose instance has yet to be healthy for `minHealthy`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unverified: BTreeSet<NodeId>,
    /// The nodes whose instance has yet to pass a changed health check.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub untried_checks: BTreeSet<NodeId>,
    /// A halt has ended because the previous version recovered. If both fail again, the new one is the likely cause.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_excused: bool,
}

impl State {
    /// Whether an instance has other parameters than this spec, has not loaded its newest files, or awaits a restart.
    pub fn is_outdated(&self, spec: &Spec, key: &ClaimKey, claim: &Claim) -> bool {
        self.has_previous_version(spec, key, claim) || self.is_restart_requested(key, claim)
    }

    fn has_previous_version(&self, spec: &Spec, key: &ClaimKey, claim: &Claim) -> bool {
        self.has_outdated_params(spec, key, claim)
            || self.file_status(spec, &(&key.instance.resource).into(), &key.node) == Some(&FileStatus::Outdated)
    }

    pub fn is_restart_requested(&self, key: &ClaimKey, claim: &Claim) -> bool {
        let mut requests = self.updates.values().filter_map(|update| update.restarts.get(&key.instance.resource));
        requests.any(|requested_at| claim.granted_at < *requested_at)
    }

    pub(crate) fn apply_rolling_restart(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        resource: &ResourceId,
        actor: &str,
        reason: &str,
    ) -> Result<(), Refusal> {
        let unknown_resource = || Refusal::UnknownResource { resource: resource.clone() };
        let spec = self.spec().cloned().ok_or_else(unknown_resource)?;
        let clone = spec.clone_with_update_of_service(resource).ok_or_else(unknown_resource)?;
        let restarts = spec.primitives_of(resource).into_iter().map(|member| (member.clone(), self.index));
        self.updates.entry(clone.clone()).or_default().restarts.extend(restarts);
        let text = format!("{actor} restarts the instances of {resource} in turn: {reason}");
        ctx.emit_event(EventKind::Override, None, None, text);
        Ok(())
    }

    fn reset_update(&mut self, clone: &ResourceId, open_turns: BTreeMap<NodeId, UpdateTurn>) {
        let Some(update) = self.updates.remove(clone) else { return };
        let has_verifications = !update.unverified.is_empty() || !update.untried_checks.is_empty();
        if !open_turns.is_empty() || !update.restarts.is_empty() || has_verifications || update.was_excused {
            self.updates.insert(clone.clone(), UpdateRecord { turns: open_turns, halt: None, ..update });
        }
    }

    fn has_outdated_params(&self, spec: &Spec, key: &ClaimKey, claim: &Claim) -> bool {
        let Some(claimed_definition) = self.definitions.get(&claim.definition) else { return false };
        let Some(resource) = spec.resources.get(&key.instance.resource) else { return false };
        !claimed_definition.resource.has_same_agent_and_params(resource)
    }

    /// The health check of an action. An instance that awaits its turn is monitored only with a check that is known to
    /// fit its version, because a wrong one would restart all such instances at once.
    pub fn health_check_for(&self, key: &ClaimKey, action: ActionKind) -> Option<&HealthCheck> {
        let (spec, resource) = (self.spec()?, &key.instance.resource);
        let check = spec.files.health_check(resource)?;
        // Its check decides where it is placed, and fails no operation.
        if spec.external_check(resource).is_some() {
            return None;
        }
        let Some(claim) = self.claims.get(key) else { return Some(check) };
        if action == ActionKind::Monitor
            && self.has_untried_check(spec, key)
            && !self.has_previous_version(spec, key, claim)
        {
            return None;
        }
        let awaits_turn = spec.clone_with_update_of(resource).is_some() && self.has_outdated_params(spec, key, claim);
        if action != ActionKind::Monitor || !awaits_turn {
            return Some(check);
        }
        let previous_spec = self.last_good_spec()?;
        let is_known_to_fit = !self.has_outdated_params(previous_spec, key, claim)
            && previous_spec.files.health_check(resource) == Some(check);
        is_known_to_fit.then_some(check)
    }

    /// Whether a clone has outdated instances, or has not finished the turn of the last one.
    pub fn is_updating(&self, spec: &Spec, clone: &ResourceId) -> bool {
        self.updates.contains_key(clone) || self.has_outdated_instance(spec, clone)
    }

    fn has_outdated_instance(&self, spec: &Spec, clone: &ResourceId) -> bool {
        let mut claims = spec.primitives_of(clone).into_iter().flat_map(|member| self.claims_of(member));
        claims.any(|(key, claim)| self.is_outdated(spec, key, claim) && !self.is_left_out_of_updates(&key.instance))
    }

    /// Whether an instance is on a lost node that only an operator can confirm off. Waiting would not bring it back.
    pub fn is_left_out_of_updates(&self, instance: &InstanceId) -> bool {
        let mut claims = self.claims_of(&instance.resource).filter(|(key, _)| key.instance == *instance);
        self.has(Feature::LostReplicasHoldNothingUp)
            && claims.any(|(key, _)| self.is_suspect(&key.node) && !self.is_fencing_worth_trying(&key.node))
    }

    /// The nodes on which a resource takes requests.
    pub fn serving_nodes<'a>(&'a self, resource: &'a ResourceId) -> impl Iterator<Item = &'a NodeId> {
        self.nodes_with_open_gate(resource)
            .filter(|node| self.spec().is_none_or(|spec| self.backend_link_fault(spec, resource, node).is_none()))
    }

    /// The online nodes that run a resource. An instance that reloads has closed its gate.
    fn nodes_with_open_gate<'a>(&'a self, resource: &'a ResourceId) -> impl Iterator<Item = &'a NodeId> {
        let claims =
            self.claims_of(resource).filter(|(_, claim)| claim.is_running() && claim.phase != Phase::Reloading);
        claims.map(|(key, _)| &key.node).filter(|node| self.is_online(node))
    }

    /// Whether the last probe of a resource on this node found its agent missing.
    pub fn is_agent_missing(&self, resource: &ResourceId, node: &NodeId) -> bool {
        let probe = self.probes.get(&ProbeKey { resource: resource.clone(), node: node.clone() });
        probe.is_some_and(|probe| probe.reading == MonitorResult::NotInstalled)
    }

    /// Halts the updates in which an instance has failed, and forgets those that are over.
    pub(crate) fn review_updates(&mut self, ctx: &mut ApplyContext<'_>) {
        let Some(spec) = self.spec().filter(|spec| !spec.updates.is_empty()).cloned() else { return };
        for clone in spec.updates.keys() {
            self.review_shared_failure(clone);
            if self.update_halt(clone).is_some_and(|halt| self.is_halt_over(&spec, clone, halt)) {
                self.retry_update(clone);
            }
            if self.update_halt(clone).is_none() && self.is_updating(&spec, clone) {
                self.begin_turn_of_check(&spec, clone);
                if let Some(halt) = self.find_update_failure(&spec, clone) {
                    self.halt_update(ctx, clone, halt);
                } else if self.is_update_finished(&spec, clone) {
                    self.updates.remove(clone);
                } else if self.waits_only_for_maintenance(&spec, clone) {
                    // A crash that comes days later must not count as a failure of these turns.
                    self.reset_update(clone, BTreeMap::new());
                }
            }
        }
    }

    /// Whether all assigned instances of a clone run, and are known to have the newest version.
    fn is_update_finished(&self, spec: &Spec, clone: &ResourceId) -> bool {
        self.are_all_turns_over(spec, clone) && !self.has_outdated_instance(spec, clone)
    }

    fn waits_only_for_maintenance(&self, spec: &Spec, clone: &ResourceId) -> bool {
        let mut claims = spec.primitives_of(clone).into_iter().flat_map(|member| self.claims_of(member));
        self.are_all_turns_over(spec, clone)
            && claims.all(|(key, claim)| {
                !self.is_outdated(spec, key, claim)
                    || self.is_unmanaged_in_spec(spec, &key.instance.resource, &key.node)
            })
    }

    fn are_all_turns_over(&self, spec: &Spec, clone: &ResourceId) -> bool {
        let members = spec.primitives_of(clone);
        for (instance, assignment) in self.assignment.iter().filter(|(id, _)| members.contains(&&id.resource)) {
            if self.is_unmanaged_in_spec(spec, &instance.resource, &assignment.to.node)
                || self.is_left_out_of_updates(instance)
            {
                continue;
            }
            let file_status = self.file_status(spec, &(&instance.resource).into(), &assignment.to.node);
            if !self.is_instance_running_and_idle(instance) || matches!(file_status, None | Some(FileStatus::OnTrial)) {
                return false;
            }
        }
        self.turns_paused_by_maintenance(spec, clone).is_empty() && self.turns_in_verification(spec, clone).is_empty()
    }
}
