//! The clients of all services. They check promises 25 and 26 in every schedule: a service that can safely run does so
//! in time, and a fault elsewhere stops no healthy service.
//!
//! They judge by what truly runs. `excuses` lists all that may keep a service down, and `faults` says what each fault
//! may disturb.

mod excuses;
mod faults;
mod reports;

pub use excuses::MAX_UNNOTICED_LAG_MS;
pub use faults::HICCUP_MS;

use crate::check::Finding;
use crate::world::agents::{MISTYPED_PARAMETER, ServiceId, instance_service_id, resource_service_id};
use crate::world::{HEARTBEAT_INTERVAL_MS, Sim, SimEvent};
use excuses::Excuse;
use hafen_model::{ActionKind, AgentRequest, ResourceId, Spec};
use hafen_reconcile::{LostLinks, NodeEvent};
use hafen_state::{ClientLink, FENCING_RETRY_PAUSE_MS, Feature, FenceAttempt, FenceOutcome, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

// The times of docs/safety.md.
const RECOVERY_WITH_DEVICES_MS: u64 = 15_000;
const RECOVERY_WITH_WATCHDOGS_MS: u64 = 30_000;
const RECOVERY_IN_PAIR_MS: u64 = 40_000;
const EXTRA_TIME_IF_SLOW_MS: u64 = 20_000;
const MAX_RETRY_PAUSE_MS: u64 = 30_000;
/// After this time without a leader, a healthy node of a pair may lose the tie to a peer that has just recovered.
const LONG_TIE_MS: u64 = 50_000;

/// The resources that need the clients' cable.
const ADDRESSES: [&str; 4] = ["web", "db", "mail", "vip"];

#[derive(Debug, Clone, Default)]
pub struct SimClients {
    pub is_watching: bool,
    is_bad_commit_confirmed: bool,
    leader_term: u64,
    leader_changed_at_ms: u64,
    reports: reports::Reports,
    services: BTreeMap<ServiceId, WatchedService>,
    hosts: BTreeMap<usize, WatchedHost>,
}

#[derive(Debug, Clone, Default)]
struct WatchedService {
    /// The host that gave the last answer. None if there has been none.
    host: Option<usize>,
    is_answering: bool,
    answered_at_ms: u64,
    /// When it last answered, or had an excuse not to.
    justified_at_ms: u64,
    /// The longest recovery time since then. A rollback clears the failures for whose retry it has waited.
    recovery_time_ms: u64,
    /// When it was last seen down, after an answer.
    failed_at_ms: Option<u64>,
    /// It has come with a commit that removed a running service.
    is_successor: bool,
    /// The stop or demotion that ends it was judged when it began.
    is_stopping: bool,
    excuse: Option<Excuse>,
    /// Its outage was reported.
    is_reported: bool,
}

#[derive(Debug, Clone, Default)]
struct WatchedHost {
    /// A single request that finds it healthy does not count, because the others may not have heard it in that time.
    healthy_at_ms: u64,
    was_healthy: bool,
    had_leader_at_ms: u64,
    boot_count: u64,
    /// The index in `Sim::states` of the state at the first request since it was lost, or could run no agent.
    state_when_lost: Option<usize>,
    /// The services that people may have started there by hand, before the log knew of its loss.
    possible_services: BTreeSet<ServiceId>,
    /// When it had last been away for longer than a hiccup.
    troubled_at_ms: Option<u64>,
    /// When a majority of the voters last missed its heartbeats.
    unheard_at_ms: Option<u64>,
    /// Its addresses without a lifetime, when it was last up.
    permanent_addresses: Vec<ServiceId>,
}

impl Sim {
    /// Sends a request to each deployed service. Called once per heartbeat interval.
    pub fn check_availability(&mut self) {
        if !self.clients.is_watching {
            return;
        }
        let Some(spec) = self.newest_state().spec().cloned() else { return };
        for host in 0..self.hosts.len() {
            self.watch_host(host);
        }
        let term = self.newest_state().leader.as_ref().map_or(0, |leader| leader.term);
        if std::mem::replace(&mut self.clients.leader_term, term) != term {
            self.clients.leader_changed_at_ms = self.now_ms;
        }
        let was_bad_commit_confirmed = self.clients.is_bad_commit_confirmed;
        self.clients.is_bad_commit_confirmed = self.is_bad_commit_confirmed();
        // By the rules of the log before that level, the next commit is excused for what the bad one has broken.
        let remembers_bad_commits = self.newest_state().has(Feature::VerifiedTurns);
        if self.clients.is_bad_commit_confirmed && !was_bad_commit_confirmed && remembers_bad_commits {
            self.report_finding(Finding::BadCommitConfirmed);
        }
        let deployed = BTreeMap::from_iter(
            spec.resources.iter().map(|(name, resource)| (resource_service_id(name, resource), name)),
        );
        let mut has_lost_service = false;
        self.clients.services.retain(|id, service| {
            has_lost_service |= service.is_answering && !deployed.contains_key(id);
            deployed.contains_key(id)
        });
        for (id, name) in deployed {
            let new_service =
                WatchedService { justified_at_ms: self.now_ms, is_successor: has_lost_service, ..Default::default() };
            let previous = self.clients.services.entry(id.clone()).or_insert(new_service).clone();
            let service = self.watch_service(&spec, name, previous);
            self.clients.services.insert(id, service);
        }
        self.check_reports(&spec);
    }

    fn watch_host(&mut self, host: usize) {
        let mut watched = self.clients.hosts.remove(&host).unwrap_or_default();
        let is_healthy = self.is_host_healthy(host);
        if std::mem::replace(&mut watched.was_healthy, is_healthy) && is_healthy {
            watched.healthy_at_ms = self.now_ms;
        }
        let is_away_for_long = self.now_ms > watched.healthy_at_ms + HICCUP_MS + HEARTBEAT_INTERVAL_MS;
        if !is_healthy && (!self.hosts[host].is_up || is_away_for_long) {
            watched.troubled_at_ms = Some(self.now_ms);
        }
        if self.log.known_leader_by_host[host].is_some() {
            watched.had_leader_at_ms = self.now_ms;
        } else if self.pair.is_some() && self.now_ms > watched.had_leader_at_ms + LONG_TIE_MS {
            watched.troubled_at_ms = Some(self.now_ms);
        }
        // A quick reboot falls between two requests.
        let boot_count = self.hosts[host].boot_count;
        if (1..boot_count).contains(&std::mem::replace(&mut watched.boot_count, boot_count)) {
            watched.troubled_at_ms = Some(self.now_ms);
        }
        // A join that was under way is applied after the loss, and what the log knew no longer counts.
        let joined_at = |state: &State| state.nodes.get(&self.hosts[host].name).map(|node| node.joined_at);
        if !is_healthy {
            watched.state_when_lost.take_if(|index| joined_at(&self.states[*index]) != joined_at(self.newest_state()));
        }
        if is_healthy && self.can_run_agents(host) {
            watched.state_when_lost = None;
            watched.possible_services.clear();
        } else {
            watched.possible_services.extend(self.services_movable_by_hand_to(host));
            watched.state_when_lost.get_or_insert(self.states.len() - 1);
        }
        if !self.is_heard_by_majority(host) {
            watched.unheard_at_ms = Some(self.now_ms);
        }
        if self.hosts[host].is_up {
            watched.permanent_addresses.clear();
            for (id, service) in &self.hosts[host].services {
                if service.expires_at_ms.is_none() && service.definition.resource.agent.is_floating_address() {
                    watched.permanent_addresses.push(Arc::clone(id));
                }
            }
        }
        self.clients.hosts.insert(host, watched);
    }

    pub fn can_run_agents(&self, host: usize) -> bool {
        self.hosts[host].agent_exec_fails_until_ms <= self.now_ms
    }

    fn is_host_healthy(&self, host: usize) -> bool {
        let has_disk = |host: usize| self.hosts[host].disk_stalled_until_ms <= self.now_ms;
        let can_commit = |voter| has_disk(voter) && self.can_exchange_raft_messages(host, voter);
        let best_informed = self.host_with_longest_log_near(host);
        // A node of a pair should continue alone.
        let is_pair = self.pair.is_some() && self.all_voters_mask_of(host).count_ones() <= 2;
        self.has_majority(host) && has_disk(host) && (is_pair || self.is_quorum_for(best_informed, can_commit))
    }

    fn watch_service(&mut self, spec: &Spec, name: &ResourceId, mut service: WatchedService) -> WatchedService {
        if let Some(host) = self.answering_host(spec, name) {
            let id = resource_service_id(name, &spec.resources[name]);
            let is_stopping = self.runs_action(host, &id, &[ActionKind::Stop, ActionKind::Demote]);
            return WatchedService {
                host: Some(host),
                is_answering: true,
                answered_at_ms: self.now_ms,
                justified_at_ms: self.now_ms,
                failed_at_ms: service.failed_at_ms,
                is_stopping,
                ..WatchedService::default()
            };
        }
        if let Some(host) = service.host {
            // A host that is cut off or paused gives no answer either, but nothing has ended its service.
            let has_just_failed = std::mem::take(&mut service.is_answering);
            if has_just_failed && !service.is_stopping && !self.runs_in_serving_role(spec, name, host) {
                self.check_may_interrupt(spec, name, host);
            }
            service.failed_at_ms = Some(self.now_ms);
        }
        let excuse = self.excuse_for_outage(spec, name);
        if std::mem::replace(&mut service.excuse, excuse) != excuse {
            self.trace_step(|| format!("{name} is down; excuse: {excuse:?}"));
        }
        if excuse.is_some() {
            service.justified_at_ms = self.now_ms;
            service.recovery_time_ms = 0;
        }
        service.recovery_time_ms = service.recovery_time_ms.max(self.recovery_time_ms());
        let since_ms = service.justified_at_ms.max(self.last_event_at_ms());
        if !service.is_reported && self.now_ms > since_ms + service.recovery_time_ms {
            service.is_reported = true;
            self.report_finding(Finding::StaysDown { resource: name.clone(), duration_ms: self.now_ms - since_ms });
        }
        service
    }

    /// A quick restart would fall between two requests.
    pub fn check_action_spares_healthy_service(&mut self, host: usize, request: &AgentRequest) {
        if !matches!(request.kind, ActionKind::Stop | ActionKind::Demote) {
            return;
        }
        let id = instance_service_id(&request.instance, &request.definition);
        let Some(spec) = self.newest_state().spec().cloned() else { return };
        let Some(service) = self.clients.services.get_mut(&id) else { return };
        if service.is_answering && !service.is_stopping && service.host == Some(host) {
            service.is_stopping = true;
            self.check_may_interrupt(&spec, &request.instance.resource, host);
        }
    }

    fn check_may_interrupt(&mut self, spec: &Spec, name: &ResourceId, host: usize) {
        if !self.may_be_interrupted(spec, name, host) {
            self.report_finding(Finding::Interrupted { resource: name.clone(), host });
        }
    }

    /// Whether a service is down without an excuse, and still has time.
    pub fn are_clients_waiting(&self) -> bool {
        let mut services = self.clients.services.values();
        services.any(|service| !service.is_answering && service.excuse.is_none() && !service.is_reported)
    }

    /// The host on which a client gets an answer. Of a promotable clone, only the primary answers.
    pub fn answering_host(&self, spec: &Spec, resource: &ResourceId) -> Option<usize> {
        let id = resource_service_id(resource, spec.resources.get(resource)?);
        for (host, machine) in self.hosts.iter().enumerate() {
            if !self.runs_in_serving_role(spec, resource, host) {
                continue;
            }
            // A node of a pair that continues alone has lost only its peer.
            let is_isolated = !self.has_majority(host)
                && (0..self.hosts.len()).all(|other| other == host || self.cut_links.contains_key(&(other, host)));
            let is_hung = machine.machine_paused_until_ms > self.now_ms
                || machine.permanent_action_faults.contains_key(&(id.clone(), ActionKind::Monitor));
            let is_starting = self.runs_action(host, &id, &[ActionKind::Start]);
            let is_broken = machine
                .services
                .get(&id)
                .is_some_and(|service| service.definition.resource.params.contains_key(MISTYPED_PARAMETER));
            if !is_isolated && !is_hung && !is_starting && !is_broken && !self.lacks_cable(host, resource) {
                return Some(host);
            }
        }
        None
    }

    fn runs_action(&self, host: usize, id: &ServiceId, kinds: &[ActionKind]) -> bool {
        let mut actions = self.hosts[host].running_actions.values();
        actions.any(|action| kinds.contains(&action.request.kind) && action.service_id() == *id)
    }

    fn runs_in_serving_role(&self, spec: &Spec, resource: &ResourceId, host: usize) -> bool {
        let id = resource_service_id(resource, &spec.resources[resource]);
        // The instances of a globally unique clone have a number after the id.
        let mut instances = self.hosts[host].services.iter().filter(|(other, _)| other.split('#').next() == Some(&*id));
        instances.any(|(_, service)| service.is_promoted == is_promotable(spec, resource))
    }

    fn lacks_cable(&self, host: usize, resource: &ResourceId) -> bool {
        self.hosts[host].is_cable_pulled && ADDRESSES.contains(&resource.as_str())
    }

    /// The nodes reach each other over another network.
    pub fn set_cable_pulled(&mut self, host: usize, is_pulled: bool) {
        self.hosts[host].is_cable_pulled = is_pulled;
        let mut links = LostLinks::new();
        if is_pulled {
            links.insert(ClientLink::Interface("eth0".to_owned()), ADDRESSES.map(Into::into).into());
        }
        if self.is_daemon_responsive(host) {
            self.step_daemon(host, [NodeEvent::LostLinks(links)]);
        } else if let Some(daemon_id) = self.hosts[host].daemon.as_ref().map(|daemon| daemon.id) {
            // The daemon learns of it when it continues.
            self.enqueue(0, SimEvent::DeliverEvent { host, daemon_id, event: Box::new(NodeEvent::LostLinks(links)) });
        }
    }

    pub fn recovery_time_ms(&self) -> u64 {
        let mut limit_ms = if self.pair.is_some() {
            RECOVERY_IN_PAIR_MS
        } else if self.has_watchdogs {
            RECOVERY_WITH_WATCHDOGS_MS
        } else {
            RECOVERY_WITH_DEVICES_MS
        };
        if self.extra_write_ms > 0 || self.hosts.iter().any(|host| host.extra_delay_ms > 0) {
            limit_ms += EXTRA_TIME_IF_SLOW_MS;
        }
        if self.newest_state().history.values().any(|history| history.start_failed || history.fail_count > 1) {
            limit_ms += MAX_RETRY_PAUSE_MS;
        }
        // An attempt loses its result only to a second fault, and the times are those for one.
        let mut attempts = self.newest_state().attempts.values();
        if attempts.any(|attempt| matches!(attempt.outcome, Some(FenceOutcome::Unknown(_)))) {
            limit_ms += FENCING_RETRY_PAUSE_MS;
        }
        let abandoned = self.newest_state().attempts.values().filter(|attempt| self.is_abandoned(attempt));
        limit_ms += abandoned.map(|attempt| attempt.deadline_ms.saturating_sub(attempt.started_ms)).max().unwrap_or(0);
        limit_ms
    }

    /// Whether only the deadline ends an attempt, because its executor is lost and cannot be fenced.
    fn is_abandoned(&self, attempt: &FenceAttempt) -> bool {
        if attempt.outcome.is_some() {
            return attempt.ended_ms >= attempt.deadline_ms;
        }
        let state = self.newest_state();
        let executor = self.host_index(&attempt.executor_node);
        let is_anyone_online = state.nodes.keys().any(|node| state.is_online(node));
        !is_anyone_online || state.spec().is_some_and(|spec| self.is_lost_for_long(spec, executor))
    }
}

fn is_promotable(spec: &Spec, resource: &ResourceId) -> bool {
    spec.clone_of(resource).is_some_and(|(_, clone)| clone.promotable.is_some())
}
