//! Checks that every agent action has a claim that allows it. Also checks that no new claim exceeds the instance limit,
//! belongs to a fenced boot, or reuses the epoch (the unique number) of an earlier claim.

use super::{CheckedAction, Invariant};
use crate::world::Sim;
use hafen_model::ActionKind;
use hafen_state::{Claim, Command, Feature, OperationReport, Phase, State};

impl Sim {
    pub(super) fn check_action_has_claim(&mut self, action: &CheckedAction<'_>) {
        let request = action.request;
        match action.committed_state.claims.get(&action.key) {
            Some(claim) if Some(claim.epoch) == request.epoch && claim.incarnation == action.incarnation => {}
            // A daemon that cannot join uses the claims of its predecessor. It may not know that they have ended.
            _ if action.is_before_join_without_quorum()
                && matches!(request.kind, ActionKind::Monitor | ActionKind::Probe | ActionKind::Stop) => {}
            Some(claim) if Some(claim.epoch) == request.epoch && action.is_before_join_without_quorum() => {}
            // The probe after such a stop may begin when the quorum is back.
            _ if request.kind == ActionKind::Probe && !action.has_joined() => {}
            // The claim ended because the node's watchdog lease expired. The node had already stopped its services, so
            // a repeated stop and the probe after it are harmless.
            _ if self.has_lease_expired(action) && matches!(request.kind, ActionKind::Stop | ActionKind::Probe) => {
                return;
            }
            // The node has not learned yet that the claim of its stateless service has expired.
            _ if self.has_lost_lease_of(action.host, &action.service_id()) => return,
            // The node has released the claim itself, but it is isolated and does not know that the release was
            // committed.
            None if action.is_isolated && request.kind == ActionKind::Stop => return,
            // A fencing device wrongly reported the host as off, or the cluster has excluded it. The host stops its
            // services once it learns this.
            _ if self.hosts[action.host].is_ignored_by_checkers() => return,
            other => {
                return self.report_violation(
                    Invariant::Claims,
                    format!("{} without its claim: {other:?}", action.description),
                );
            }
        }
        let phase = action.local_state.claims.get(&action.key).map(|claim| claim.phase);
        let is_allowed = match request.kind {
            // An isolated node may restart a service in place under its existing claim, and any node an address.
            ActionKind::Start => {
                let is_address = request.definition.resource.floating_address().is_some();
                phase == Some(Phase::Starting) || ((action.is_isolated || is_address) && phase == Some(Phase::Running))
            }
            ActionKind::Promote => phase == Some(Phase::Promoting),
            ActionKind::Demote => phase == Some(Phase::Demoting),
            // A host may learn that `hafen recover` has excluded it, and stop its services, before the log has ended
            // its claims.
            ActionKind::Stop => {
                phase == Some(Phase::Stopping) || action.is_isolated || self.hosts[action.host].exclusion.is_some()
            }
            ActionKind::Probe | ActionKind::Monitor => true,
            ActionKind::Notify => phase.is_some_and(|phase| phase != Phase::Stopping && phase != Phase::Starting),
            ActionKind::Reload => phase == Some(Phase::Reloading),
            ActionKind::MigrateTo => phase == Some(Phase::MigratingTo),
            ActionKind::MigrateFrom => {
                phase == Some(Phase::MigratingFrom) && action.local_state.has_migrate_to_succeeded(&request.instance)
            }
        };
        if !is_allowed {
            self.report_violation(Invariant::Claims, format!("{} in phase {phase:?}", action.description));
        }
        let mut running_actions = self.hosts[action.host].running_actions.values();
        if running_actions.any(|running_action| {
            running_action.request.instance == request.instance && running_action.request.epoch.is_some()
        }) {
            self.report_violation(
                Invariant::Claims,
                format!("{} while another operation of it runs", action.description),
            );
        }
    }

    fn has_lease_expired(&self, action: &CheckedAction<'_>) -> bool {
        let node = action.committed_state.nodes.get(&action.key.node);
        node.is_some_and(|node| node.lease_expired_boot.as_ref() == Some(&action.incarnation.boot))
    }

    pub(super) fn check_new_claims(&mut self, state_before: &State, state: &State) {
        for (key, claim) in &state.claims {
            let is_new = state_before.claims.get(key).is_none_or(|old_claim| old_claim.epoch != claim.epoch);
            if !is_new {
                continue;
            }
            if !self.checker.granted_claim_epochs.insert(claim.epoch) {
                self.report_violation(Invariant::Claims, format!("epoch {} of {key} was granted before", claim.epoch));
            }
            if !claim.found_by_probe
                && let Some(limit) = state.exceeded_limit(&key.instance.resource)
            {
                self.report_violation(
                    Invariant::InstanceLimits,
                    format!("{key} was granted beyond the limit: {limit}"),
                );
            }
            if state.nodes.get(&key.node).is_none_or(|node| node.fenced_boots.contains(&claim.incarnation.boot)) {
                self.report_violation(Invariant::FencedBoots, format!("{key} is claimed by a burnt boot"));
            }
            if !claim.found_by_probe && state.open_fence_attempt(&key.node).is_some() {
                self.report_violation(
                    Invariant::Claims,
                    format!("{key} was granted although {} is being fenced", key.node),
                );
            }
            let is_assigned =
                state.assignment.get(&key.instance).is_some_and(|assignment| assignment.to.node == key.node);
            if !claim.found_by_probe && !is_assigned {
                self.report_violation(
                    Invariant::Claims,
                    format!("{key} was granted although it is assigned elsewhere"),
                );
            }
        }
    }

    /// Checks that a claim enters the phase `Running` only after the agent's start action has ended.
    pub(super) fn check_running_after_start(&mut self, state_before: &State, state: &State) {
        for (key, claim) in state.claims.iter().filter(|(_, claim)| claim.phase == Phase::Running) {
            let previous_claim = state_before.claims.get(key).filter(|old_claim| old_claim.epoch == claim.epoch);
            if previous_claim.is_none_or(|old_claim| old_claim.phase != Phase::Starting) {
                continue;
            }
            let host = self.host_index(&key.node);
            let is_starting = self.hosts[host].running_actions.values().any(|running| {
                let request = &running.request;
                request.instance == key.instance
                    && request.kind == ActionKind::Start
                    && request.epoch == Some(claim.epoch)
            });
            if is_starting {
                self.report_violation(
                    Invariant::Claims,
                    format!("{key} counts as started, and its start is under way"),
                );
            }
        }
    }

    /// Checks that a service is not banned from the node on which it has just started or arrived. The planner would
    /// move it again without need.
    pub(super) fn check_start_ends_ban(&mut self, state: &State, command: &Command) {
        let Command::Report(OperationReport { key, action, .. }) = command else { return };
        let has_started = matches!(action, ActionKind::Start | ActionKind::MigrateFrom)
            && state.claims.get(key).is_some_and(Claim::is_running);
        let is_banned = state.history.get(key).is_some_and(|history| history.start_failed);
        let is_replica = key.instance.number.is_some();
        if has_started && is_banned && !is_replica && state.has(Feature::StartEndsBan) {
            self.report_violation(Invariant::Convergence, format!("{key} has started, and is still banned there"));
        }
    }
}
