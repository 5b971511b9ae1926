//! The clients of all services. They judge by the true state, and know the faults, but nothing of the log.

use super::{ADDRESSES, HICCUP_MS};
use crate::check::Invariant;
use crate::faults::Fault;
use crate::schedule::PlannedFault;
use crate::world::Sim;
use hafen_model::{ActionKind, AgentRequest, ResourceId};
use std::collections::BTreeMap;

// The times of docs/safety.md.
const RECOVERY_WITH_DEVICES_MS: u64 = 15_000;
const RECOVERY_WITH_WATCHDOGS_MS: u64 = 30_000;
const RECOVERY_IN_PAIR_MS: u64 = 40_000;
const EXTRA_TIME_IF_SLOW_MS: u64 = 20_000;
const MAX_RETRY_PAUSE_MS: u64 = 30_000;

#[derive(Debug, Clone, Default)]
pub struct SimClients {
    pub watch_until_ms: u64,
    last_answers: BTreeMap<ResourceId, Answer>,
}

#[derive(Debug, Clone, Copy)]
struct Answer {
    /// None if the service has never answered.
    host: Option<usize>,
    at_ms: u64,
}

impl Sim {
    /// Sends a request to each service. Called once per heartbeat interval.
    pub fn check_availability(&mut self) {
        if self.now_ms >= self.clients.watch_until_ms {
            return;
        }
        for resource in Vec::from_iter(self.spec.resources.keys().cloned()) {
            let at_ms = self.now_ms;
            let previous = *self.clients.last_answers.entry(resource.clone()).or_insert(Answer { host: None, at_ms });
            if let Some(host) = previous.host.filter(|host| !self.hosts[*host].is_up) {
                self.check_may_end_service(&resource, host);
            }
            if let Some(host) = self.answering_host(&resource) {
                self.clients.last_answers.insert(resource, Answer { host: Some(host), at_ms });
            } else if self.recovery_deadline_ms(&resource, previous).is_some_and(|deadline_ms| at_ms > deadline_ms) {
                let message = format!("{resource} has not answered for {} ms", at_ms - previous.at_ms);
                self.report_violation(Invariant::TimelyRecovery, message);
            }
        }
    }

    pub fn check_action_spares_healthy_service(&mut self, host: usize, request: &AgentRequest) {
        let resource = &request.instance.resource;
        if self.now_ms < self.clients.watch_until_ms
            && matches!(request.kind, ActionKind::Stop | ActionKind::Demote)
            && self.clients.last_answers.get(resource).is_some_and(|answer| answer.host == Some(host))
        {
            self.check_may_end_service(resource, host);
        }
    }

    fn check_may_end_service(&mut self, resource: &ResourceId, host: usize) {
        if !self.past_faults().any(|planned| concerns(&planned.fault, resource, host)) {
            let message = format!("{resource} was ended on n{}, although both are healthy", host + 1);
            self.report_violation(Invariant::HealthyServicesKeepRunning, message);
        }
    }

    /// The host on which a client gets an answer. Of a clone, only the primary answers.
    pub fn answering_host(&self, resource: &ResourceId) -> Option<usize> {
        let service_id = self.spec_service_id(resource)?;
        let needs_primary = self.spec.clone_of(resource).is_some_and(|(_, clone)| clone.promotable.is_some());
        for host in self.hosts_running(&service_id) {
            let machine = &self.hosts[host];
            let is_isolated =
                (0..self.hosts.len()).all(|other| other == host || self.cut_links.contains_key(&(other, host)));
            let is_cut_off = is_isolated || (machine.is_cable_pulled && ADDRESSES.contains(&resource.as_str()));
            let is_hung = machine.machine_paused_until_ms > self.now_ms
                || machine.permanent_action_faults.contains_key(&(service_id.clone(), ActionKind::Monitor));
            if !is_cut_off && !is_hung && machine.services[&service_id].is_promoted == needs_primary {
                return Some(host);
            }
        }
        None
    }

    /// None if a recovery would not be safe.
    fn recovery_deadline_ms(&self, resource: &ResourceId, last_answer: Answer) -> Option<u64> {
        let mut possible_since_ms = last_answer.at_ms;
        let mut limit_ms = if self.pair.is_some() {
            RECOVERY_IN_PAIR_MS
        } else if self.has_watchdogs {
            RECOVERY_WITH_WATCHDOGS_MS
        } else {
            RECOVERY_WITH_DEVICES_MS
        };
        for PlannedFault { at_ms, fault } in self.past_faults() {
            match fault {
                Fault::PowerCutWithDevices { host, .. } if last_answer.host == Some(*host) && !self.has_watchdogs => {
                    return None;
                }
                Fault::BrokenAgent { resource: broken, duration_ms, .. } if broken == resource => {
                    possible_since_ms = possible_since_ms.max(at_ms + duration_ms + MAX_RETRY_PAUSE_MS);
                }
                Fault::SlowDisks { .. } | Fault::SlowLinks { .. } => limit_ms += EXTRA_TIME_IF_SLOW_MS,
                _ => {}
            }
        }
        Some(possible_since_ms + limit_ms)
    }

    fn past_faults(&self) -> impl Iterator<Item = &PlannedFault> {
        self.faults.iter().filter(|planned| planned.at_ms <= self.now_ms)
    }
}

/// Whether a fault is one of this service or of this host, and more than a hiccup.
fn concerns(fault: &Fault, service: &ResourceId, service_host: usize) -> bool {
    match fault {
        Fault::ServiceDies { resource } => resource == service,
        Fault::PowerCut { host, .. } | Fault::PowerCutWithDevices { host, .. } | Fault::LeaveRequested { host } => {
            *host == service_host
        }
        Fault::MachinePaused { host, duration_ms }
        | Fault::DaemonStalled { host, duration_ms }
        | Fault::DaemonKilled { host, duration_ms }
        | Fault::CablePulled { host, duration_ms }
        | Fault::DiskStalls { host, duration_ms }
        | Fault::Isolated { host, duration_ms }
        | Fault::InboundBlocked { host, duration_ms }
        | Fault::TcpBlocked { host, duration_ms } => *host == service_host && *duration_ms > HICCUP_MS,
        _ => false,
    }
}
