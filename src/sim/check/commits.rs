//! Checks what commits and rollbacks do to services. Services are identified by their [`ServiceId`], because a commit
//! may rename their resources.

use super::Invariant;
use crate::world::Sim;
use crate::world::agents::{ServiceId, resource_service_id};
use hafen_model::{ResourceId, Spec};
use hafen_state::{Command, Feature, OverrideKind, OverrideScope, State};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Sim {
    /// Checks that a maintenance or stop override still applies to the same services after the target has changed.
    pub(super) fn check_overrides_survive_commit(&mut self, state_before: &State, state: &State) {
        if !state_before.has(Feature::RenameTracking) || state_before.target == state.target {
            return;
        }
        let Some(target_services) = state.spec().map(|spec| service_ids_of(spec)) else { return };
        for kind in [OverrideKind::Maintenance, OverrideKind::Stop] {
            let services_still_overridden = services_under_override(state, &kind);
            if let Some(service_id) = services_under_override(state_before, &kind).iter().find(|candidate| {
                target_services.contains(*candidate) && !services_still_overridden.contains(*candidate)
            }) {
                self.report_violation(
                    Invariant::OverridesSurviveCommits,
                    format!("a commit has ended the {} of {service_id}", kind.display_name()),
                );
            }
        }
    }

    /// Records what a leader knows when it proposes to end a trial as failed. If it has to repeat the proposal, the
    /// first one counts, because any of them may reach the log.
    pub fn record_rollback_decision(&mut self, host: usize, commands: &[Command]) {
        let Some(daemon) = &self.hosts[host].daemon else { return };
        let ends_trial = commands.iter().any(|command| matches!(command, Command::TrialOverdue { .. }));
        if ends_trial && self.checker.state_at_rollback_decision.is_none() {
            self.checker.state_at_rollback_decision = Some(Arc::clone(&self.states[daemon.state_index]));
        }
    }

    /// Checks a committed decision of the leader about a commit on trial: either to roll it back, or that it has taken
    /// effect.
    pub(super) fn check_commit_trial_decision(&mut self, state_before: &State, command: &Command) {
        match command {
            Command::TrialOverdue { .. } => self.check_automatic_rollback(state_before),
            Command::TargetTookEffect { .. } => self.check_target_in_effect(state_before),
            _ => {}
        }
    }

    /// Checks that an automatic rollback removes no more running services than `maxRemovals` allows for a push.
    fn check_automatic_rollback(&mut self, state_before: &State) {
        // Count only services that the leader knew to be running, because it could not take later starts into account.
        let leader_state = self.checker.state_at_rollback_decision.take();
        let leader_state = leader_state.as_deref().unwrap_or(state_before);
        let Some((spec, last_good_spec)) = state_before.spec().zip(state_before.last_good_spec()) else { return };
        let remaining_services = service_ids_of(last_good_spec);
        let mut stopped_resources = BTreeSet::new();
        // A service that stops anyway, for example because its last node shuts down, is not stopped by the rollback.
        let mut placements = hafen_plan::assign(spec, leader_state).placements;
        placements.retain(|_, placement| placement.is_some());
        for (name, resource) in &spec.resources {
            if !placements.keys().any(|instance| instance.resource == *name) {
                continue;
            }
            let is_running = runs_on_online_node(state_before, name) && runs_on_online_node(leader_state, name);
            if is_running && !remaining_services.contains(&resource_service_id(name, resource)) {
                stopped_resources.insert(name);
            }
        }
        if stopped_resources.len() > spec.cluster.max_removals as usize {
            self.report_violation(Invariant::Rollbacks, format!("the automatic rollback stops {stopped_resources:?}"));
        }
    }

    /// Checks that the leader does not declare the target in effect while an unmanaged service still runs with its old
    /// parameters.
    fn check_target_in_effect(&mut self, state_before: &State) {
        let exempt_resources = state_before.rollout.excused_until_effective.clone().unwrap_or_default();
        for (key, claim) in
            state_before.claims.iter().filter(|(key, _)| !exempt_resources.contains(&key.instance.resource))
        {
            let claim_definition = state_before.definitions.get(&claim.definition);
            let current_definition =
                state_before.current_definition(&key.instance.resource).map(|(_, definition)| definition);
            let has_current_params =
                claim_definition.zip(current_definition).is_some_and(|(old_definition, new_definition)| {
                    old_definition.resource.params == new_definition.resource.params
                });
            let is_running = claim.is_running() && state_before.is_online(&key.node);
            if !has_current_params && is_running && state_before.is_unmanaged_on(&key.instance.resource, &key.node) {
                self.report_violation(
                    Invariant::Rollbacks,
                    format!("the target counts as good, and {key} runs as before it"),
                );
            }
        }
    }
}

fn runs_on_online_node(state: &State, resource: &ResourceId) -> bool {
    state.claims_of(resource).any(|(key, claim)| claim.is_running() && state.is_online(&key.node))
}

fn service_ids_of(spec: &Spec) -> BTreeSet<ServiceId> {
    spec.resources.iter().map(|(name, resource)| resource_service_id(name, resource)).collect()
}

/// The services of the target to which an override of this kind applies.
fn services_under_override(state: &State, kind: &OverrideKind) -> BTreeSet<ServiceId> {
    let mut service_ids = BTreeSet::new();
    let Some(spec) = state.spec() else { return service_ids };
    for (id, entry) in state.overrides.iter().filter(|(_, entry)| entry.kind == *kind) {
        // The stop of a restart may end with a rename, which restarts the service itself.
        if state.restarts.iter().any(|restart| restart.override_id == *id) {
            continue;
        }
        let OverrideScope::Resource(name) = &entry.scope else { continue };
        for member in spec.primitives_of(name) {
            service_ids.extend(spec.resources.get(member).map(|resource| resource_service_id(member, resource)));
        }
    }
    service_ids
}
