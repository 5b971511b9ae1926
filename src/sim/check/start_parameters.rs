//! Checks that a claim keeps its definition: a service is monitored, demoted and stopped with the parameters with which
//! it was started.

use super::{CheckedAction, Invariant};
use crate::world::Sim;
use hafen_model::ActionKind;
use hafen_state::{ClaimKey, Phase, State};

fn is_reloading(state: &State, key: &ClaimKey) -> bool {
    state.claims.get(key).is_some_and(|claim| claim.phase == Phase::Reloading)
}

impl Sim {
    pub(super) fn check_action_uses_start_params(&mut self, action: &CheckedAction<'_>) {
        let request = action.request;
        if request.kind == ActionKind::Reload {
            self.stats.reload_count += 1;
            // After a false fencing report, the log has ended the claim while its node still runs and may not know it.
            let is_cut_off = self.hosts[action.host].is_ignored_by_checkers();
            let state = if is_cut_off { &action.local_state } else { &action.committed_state };
            let committed_params =
                state.reloading_definition(&action.key).map(|definition| &definition.resource.params);
            if committed_params != Some(&request.definition.resource.params) {
                self.report_violation(
                    Invariant::StartParameters,
                    format!("{} with other parameters than were committed", action.description),
                );
            }
            return;
        }
        let service_id = action.service_id();
        let Some(service) = self.hosts[action.host].services.get(&service_id) else { return };
        // After a failed reload, the service may have the old or the new parameters. The same holds until the end of a
        // reload is reported, which a boot that a device has wrongly reported as off can never do.
        let is_reload_uncertain = self.checker.reloads_with_unknown_outcome.contains(&(action.host, service_id));
        let may_have_reloaded = is_reload_uncertain
            || self.hosts[action.host].is_ignored_by_checkers()
            || is_reloading(&action.committed_state, &action.key)
            || is_reloading(&action.local_state, &action.key);
        // If a probe found the service already running, its original parameters are unknown. It is then monitored with
        // the current parameters from git.
        let was_found_running = action.local_state.claims.get(&action.key).is_some_and(|claim| claim.found_by_probe);
        let has_same_params = service.definition.resource.params == request.definition.resource.params;
        // The cluster does not know the parameters of a service that an admin moved by hand.
        let are_params_unknown = service.is_outside_cluster_control() || service.moved_by_hand_at_ms.is_some();
        if !has_same_params
            && !was_found_running
            && !are_params_unknown
            && !may_have_reloaded
            && request.kind != ActionKind::Start
        {
            self.report_violation(
                Invariant::StartParameters,
                format!("{} with other parameters than it was started with", action.description),
            );
        }
    }
}
