//! Checks that what the cluster says about a service is what its clients see.

use super::excuses::Excuse;
use super::{SimClients, WatchedService};
use crate::check::Finding;
use crate::world::Sim;
use crate::world::agents::resource_service_id;
use hafen_model::{ResourceId, Spec};
use hafen_state::deploy::rollout::Trial;
use hafen_state::{BalancerFaults, Command, Feature, ServiceCondition, State, UnusableCause};
use std::collections::BTreeMap;

/// The cluster has this long to learn what the clients see. A hung service is found by the timeout of its monitor.
const MAX_REPORT_DELAY_MS: u64 = 30_000;
const CHECK_INTERVAL_MS: u64 = 2_000;

#[derive(Debug, Clone, Default)]
pub(super) struct Reports {
    next_check_at_ms: u64,
    /// When the target was last seen to be another one, or not on trial.
    before_trial_ms: u64,
    was_on_trial: bool,
    /// A proposal can outlast an outage in the log of its leader, and take effect after it.
    confirmation_proposed_at_ms: u64,
    /// Since when each service has answered while it was reported as down.
    wrong_since_ms: BTreeMap<ResourceId, u64>,
}

impl Sim {
    pub(super) fn check_reports(&mut self, spec: &Spec) {
        self.check_confirmation(spec);
        if self.now_ms >= self.clients.reports.next_check_at_ms {
            self.clients.reports.next_check_at_ms = self.now_ms + CHECK_INTERVAL_MS;
            self.check_served_services_are_up(spec);
        }
    }

    pub fn record_confirmation_decision(&mut self, commands: &[Command]) {
        if commands.iter().any(|command| matches!(command, Command::Confirm { leader: Some(_), .. })) {
            self.clients.reports.confirmation_proposed_at_ms = self.now_ms;
        }
    }

    fn check_confirmation(&mut self, spec: &Spec) {
        let state = self.newest_state();
        let is_on_trial = matches!(state.rollout.trial, Trial::On { .. });
        let is_confirmed = matches!(&state.rollout.trial, Trial::Passed { by, .. } if by == "healthy");
        if self.clients.reports.was_on_trial && is_confirmed && state.has(Feature::TrialsAskClients) {
            let mut names = spec.resources.keys();
            let decided_at_ms = self.clients.reports.confirmation_proposed_at_ms;
            if let Some(name) = names.find(|name| self.clients.has_lost_since_commit(spec, name, decided_at_ms)) {
                self.report_finding(Finding::ConfirmedWithoutService { resource: name.clone() });
            }
        }
        self.clients.reports.was_on_trial = is_on_trial;
        if !is_on_trial {
            self.clients.reports.before_trial_ms = self.now_ms;
        }
    }

    fn check_served_services_are_up(&mut self, spec: &Spec) {
        let previous_times = std::mem::take(&mut self.clients.reports.wrong_since_ms);
        let state = self.newest_state();
        if !self.can_know_all_services(state) {
            return;
        }
        for (name, condition) in state.service_conditions(spec, &BalancerFaults::new(), state.now_ms) {
            let is_answering = self.clients.service(spec, name).is_some_and(|service| service.is_answering);
            if !is_answering || !is_seen_by_clients(&condition) {
                continue;
            }
            let since_ms = previous_times.get(name).copied().unwrap_or(self.now_ms);
            self.clients.reports.wrong_since_ms.insert(name.clone(), since_ms);
            if self.now_ms > since_ms + MAX_REPORT_DELAY_MS {
                self.report_finding(Finding::ReportedDownWhileServing { resource: name.clone(), condition });
            }
        }
    }

    /// Otherwise a service may run where hafen has stopped looking, or although an operation on it has failed.
    fn can_know_all_services(&self, state: &State) -> bool {
        (0..self.hosts.len()).all(|host| self.is_host_healthy(host) && self.can_run_agents(host))
            && !self.has_fault_without_limit()
            && state.suspect_nodes().is_empty()
            && state.overrides.is_empty()
            && state.claims.values().all(|claim| claim.failure.is_none())
    }
}

impl SimClients {
    fn service(&self, spec: &Spec, name: &ResourceId) -> Option<&WatchedService> {
        self.services.get(&resource_service_id(name, &spec.resources[name]))
    }

    /// Whether a service that answered when the trial began has been down for long, and nobody has asked for that.
    fn has_lost_since_commit(&self, spec: &Spec, name: &ResourceId, now_ms: u64) -> bool {
        let Some(service) = self.service(spec, name) else { return false };
        let is_unknown_or_wanted = matches!(
            service.excuse,
            Some(Excuse::Operator | Excuse::Manifest | Excuse::AgentCannotBeRun | Excuse::FaultWithoutLimit)
        );
        service.answered_at_ms > self.reports.before_trial_ms
            && now_ms > service.answered_at_ms + MAX_REPORT_DELAY_MS
            && !is_unknown_or_wanted
    }
}

/// The simulated clients neither write nor use what a health check needs.
fn is_seen_by_clients(condition: &ServiceCondition) -> bool {
    matches!(condition, ServiceCondition::Down(_) | ServiceCondition::Unusable(UnusableCause::LinkDown))
}
