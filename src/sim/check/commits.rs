//! Checks what commits and rollbacks do to services, which it knows by what they run and not by their names.

use super::Invariant;
use crate::world::Sim;
use crate::world::agents::{ServiceId, resource_service_id};
use hafen_model::Spec;
use hafen_state::{Command, OverrideKind, OverrideScope, STRICT_LEVEL, State};
use std::collections::BTreeSet;

impl Sim {
    /// Checks that a new target takes no service out of a maintenance or a stop.
    pub(super) fn check_overrides_follow(&mut self, before: &State, state: &State) {
        if before.feature_level < STRICT_LEVEL || before.target == state.target {
            return;
        }
        let Some(target_services) = state.spec().map(|spec| service_ids_of(spec)) else { return };
        for kind in [OverrideKind::Maintenance, OverrideKind::Stop] {
            let still_covered = services_under_override(state, &kind);
            if let Some(service_id) = services_under_override(before, &kind)
                .iter()
                .find(|candidate| target_services.contains(*candidate) && !still_covered.contains(*candidate))
            {
                self.report_violation(
                    Invariant::Identity,
                    format!("a commit has ended the {} of {service_id}", kind.display_name()),
                );
            }
        }
    }

    /// Checks the leader's judgements of a target, once the log has accepted them.
    pub(super) fn check_trial_decision(&mut self, before: &State, command: &Command) {
        match command {
            Command::Overdue { .. } => self.check_automatic_rollback(before),
            Command::TargetRan { .. } => self.check_target_ran(before),
            _ => {}
        }
    }

    /// An automatic rollback stops no more than a push may.
    fn check_automatic_rollback(&mut self, before: &State) {
        let Some((spec, last_good)) = before.spec().zip(before.last_good_spec()) else { return };
        let remaining_services = service_ids_of(last_good);
        // The leader cannot know of a service that was still starting when it decided.
        let since_ms =
            crate::world::START_WALL_MS + self.checker.entry_written_at.saturating_sub(MAX_DECISION_DELAY_MS);
        let mut stopped = BTreeSet::new();
        for (name, resource) in &spec.resources {
            let is_running = before
                .claims_of(name)
                .any(|(key, claim)| claim.is_running() && claim.since_ms < since_ms && before.is_online(&key.node));
            if is_running && !remaining_services.contains(&resource_service_id(name, resource)) {
                stopped.insert(name);
            }
        }
        if stopped.len() > spec.cluster.max_removals as usize {
            self.report_violation(Invariant::Trial, format!("the automatic rollback stops {stopped:?}"));
        }
    }

    /// A target counts as good only if the services run as it says.
    fn check_target_ran(&mut self, before: &State) {
        let excused = before.rollout.untried.clone().unwrap_or_default();
        for (key, claim) in before.claims.iter().filter(|(key, _)| !excused.contains(&key.instance.resource)) {
            let pinned = before.definitions.get(&claim.definition);
            let current = before.current_definition(&key.instance.resource).map(|(_, definition)| definition);
            let is_current = pinned.zip(current).is_some_and(|(old, new)| old.resource.params == new.resource.params);
            let is_running = claim.is_running() && before.is_online(&key.node);
            if !is_current && is_running && before.is_unmanaged_on(&key.instance.resource, &key.node) {
                self.report_violation(
                    Invariant::Trial,
                    format!("the target counts as good, and {key} runs as before it"),
                );
            }
        }
    }
}

/// The longest time between a leader's decision and the entry for it, ms.
const MAX_DECISION_DELAY_MS: u64 = 500;

fn service_ids_of(spec: &Spec) -> BTreeSet<ServiceId> {
    spec.resources.iter().map(|(name, resource)| resource_service_id(name, resource)).collect()
}

/// The services of the target that an override of this kind names.
fn services_under_override(state: &State, kind: &OverrideKind) -> BTreeSet<ServiceId> {
    let mut service_ids = BTreeSet::new();
    let Some(spec) = state.spec() else { return service_ids };
    for entry in state.overrides.values().filter(|entry| entry.kind == *kind) {
        let OverrideScope::Resource(name) = &entry.scope else { continue };
        for member in spec.primitives_of(name) {
            service_ids.extend(spec.resources.get(member).map(|resource| resource_service_id(member, resource)));
        }
    }
    service_ids
}
