//! Agents of the simulated world. They start, stop and probe services; sometimes they are slow, fail, hang, or report
//! something false.

use super::{Sim, SimEvent};
use crate::check::Invariant;
use hafen_model::*;
use hafen_reconcile::{Event, OpId};
use hafen_state::{Claim, ClaimKey, Phase};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The identity of something that can run: the parameter `state` of a Dummy. It does not depend on the name of the
/// resource in git.
pub type ServiceId = Arc<str>;

/// The longest duration of a slow action, ms. The timeout is 3 s.
const MAX_SLOW_ACTION_MS: u64 = 2_900;

/// How an agent or a device behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Behavior {
    Works,
    Fails,
    Hangs,
    /// Works, but only shortly before its timeout.
    Slow,
    /// Times out, and takes effect after that.
    TakesEffectLate,
    /// Reports success, but did nothing.
    ReportsFalsely,
    /// Only one of several devices works.
    PartlyWorks,
    /// The software that the agent needs is not installed: every action reports that, and does nothing.
    NotInstalled,
}

impl Behavior {
    fn succeeds(self) -> bool {
        matches!(self, Self::Works | Self::Slow)
    }
}

impl fmt::Display for Behavior {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Works => "work",
            Self::Fails => "fail",
            Self::Hangs => "hang",
            Self::Slow => "be slow",
            Self::TakesEffectLate => "work too late",
            Self::ReportsFalsely => "lie",
            Self::PartlyWorks => "do half of it",
            Self::NotInstalled => "say that it is not installed",
        })
    }
}

/// A running service.
#[derive(Debug, Clone)]
pub struct RunningService {
    pub promoted: bool,
    /// The definition with which it was started or last reloaded.
    pub definition: Arc<InstanceDefinition>,
    /// An agent reported something false about it, so the cluster cannot know its real state.
    pub is_exempt: bool,
    /// When an admin started it by hand. The cluster can know of it only after the daemon of this node has probed,
    /// which it does when it joins.
    pub started_by_hand_at: Option<u64>,
    /// An admin moved it here without telling the cluster: since when a monitor on the previous host can show that.
    pub moved_by_hand_at: Option<u64>,
}

impl RunningService {
    fn started_by(request: &AgentRequest) -> Self {
        Self {
            promoted: false,
            definition: Arc::clone(&request.definition),
            is_exempt: false,
            started_by_hand_at: None,
            moved_by_hand_at: None,
        }
    }

    /// Whether the cluster is not responsible for it, because it was started by hand or an agent reported something
    /// false about it.
    pub fn is_outside_control(&self) -> bool {
        self.is_exempt || self.started_by_hand_at.is_some()
    }
}

/// The rest of a start that was interrupted. The service may still come up from it.
#[derive(Debug, Clone)]
pub struct OrphanedStart {
    pub service: RunningService,
    /// Its processes hang in the kernel and cannot be killed.
    pub is_unkillable: bool,
}

/// A running action of an agent.
#[derive(Debug, Clone)]
pub struct RunningAction {
    pub daemon_id: u64,
    pub op: OpId,
    pub request: AgentRequest,
    pub mode: Behavior,
    pub installed_files: Option<hafen_files::InstalledFiles>,
    /// The agent could not be executed, so the action has no effect and no result.
    exec_failed: bool,
    /// A probe or monitor may report the state at its beginning. If it does, this is that state.
    state_at_start: Option<Option<bool>>,
    /// The service that a start creates exists only when the start ends.
    appears_at_end: bool,
    /// The target of a migration and its boot. If the target reboots, the connection is lost.
    migration_target: Option<(usize, BootId)>,
}

/// The [`ServiceId`] that a resource runs.
pub fn resource_service_id(name: &ResourceId, resource: &Resource) -> ServiceId {
    resource.params.get("state").map_or_else(|| Arc::from(name.as_str()), |state| Arc::from(state.as_str()))
}

/// The [`ServiceId`] that an instance runs. Each copy of a globally unique clone has its own, even if several run on one
/// node.
pub fn instance_service_id(instance: &InstanceId, definition: &InstanceDefinition) -> ServiceId {
    let service_id = resource_service_id(&instance.resource, &definition.resource);
    let is_unique = definition.clone.as_ref().is_some_and(|clone| clone.globally_unique);
    match instance.number.filter(|_| is_unique) {
        Some(number) => Arc::from(format!("{service_id}#{number}")),
        None => service_id,
    }
}

impl RunningAction {
    pub fn service_id(&self) -> ServiceId {
        instance_service_id(&self.request.instance, &self.request.definition)
    }
}

/// Whether an action only reads the state.
pub fn is_read_only(kind: ActionKind) -> bool {
    matches!(kind, ActionKind::Probe | ActionKind::Monitor)
}

impl Sim {
    pub fn run_agent(&mut self, host: usize, daemon_id: u64, op: OpId, request: AgentRequest) {
        let is_quiet = is_read_only(request.kind) || request.kind == ActionKind::Notify;
        let message = || format!("n{} begins to {} {}", host + 1, request.kind, request.instance);
        if is_quiet {
            self.trace_detail(message)
        } else {
            self.trace_step(message)
        }
        self.check_action(host, &request);
        if request.definition.resource.agent.is_guest() {
            return self.run_guest_action(host, op, request);
        }
        let service_id = instance_service_id(&request.instance, &request.definition);
        let fault_key = (service_id.clone(), request.kind);
        let mode = self.hosts[host]
            .next_action_faults
            .remove(&fault_key)
            .or(self.hosts[host].permanent_action_faults.get(&fault_key).copied());
        let mut mode = mode.unwrap_or(Behavior::Works);
        let installed_files = if self.hosts[host].exec_fails_until > self.now {
            Err(())
        } else {
            self.install_files(host, &request, &mut mode)
        };
        if self.daemon(host, daemon_id).is_none() {
            return;
        }
        let (exec_failed, installed_files) = (installed_files.is_err(), installed_files.unwrap_or_default());
        let affects_stop = matches!(request.kind, ActionKind::Stop | ActionKind::Demote | ActionKind::Probe);
        if (exec_failed || !mode.succeeds()) && affects_stop {
            self.checker.unreliable_stops.insert((host, service_id.clone()));
        }
        self.last_serial += 1;
        let serial = self.last_serial;
        let appears_at_end = serial.is_multiple_of(2);
        let services = &mut self.hosts[host].services;
        match request.kind {
            _ if exec_failed => {}
            ActionKind::Start if mode != Behavior::ReportsFalsely && mode != Behavior::NotInstalled => {
                if !appears_at_end && mode != Behavior::TakesEffectLate {
                    services.entry(service_id.clone()).or_insert_with(|| RunningService::started_by(&request));
                }
                self.stats.starts += 1;
            }
            ActionKind::Promote if mode != Behavior::ReportsFalsely => {
                services.entry(service_id.clone()).and_modify(|service| service.promoted = true);
            }
            // The agent will report success although nothing runs, so services that depend on it cannot know better.
            ActionKind::Start | ActionKind::Promote => self.checker.record_death(host, &service_id),
            _ => {}
        }
        let promoted_state =
            |services: &BTreeMap<ServiceId, RunningService>| services.get(&service_id).map(|service| service.promoted);
        let state_at_start =
            (is_read_only(request.kind) && self.rng.one_in(2)).then(|| promoted_state(&self.hosts[host].services));
        let delay = match mode {
            Behavior::Hangs | Behavior::TakesEffectLate => request.timeout.as_millis() as u64,
            Behavior::Slow => self.rng.range(500, MAX_SLOW_ACTION_MS),
            _ if exec_failed => 1,
            Behavior::Works
            | Behavior::Fails
            | Behavior::ReportsFalsely
            | Behavior::PartlyWorks
            | Behavior::NotInstalled
                if is_read_only(request.kind) =>
            {
                self.rng.range(2, 20)
            }
            Behavior::Works
            | Behavior::Fails
            | Behavior::ReportsFalsely
            | Behavior::PartlyWorks
            | Behavior::NotInstalled => self.rng.range(10, 250),
        };
        let boot = self.hosts[host].boot_count;
        let daemon_state = self.hosts[host].daemon.as_ref().map(|daemon| &self.states[daemon.state_index]);
        let peer = request.peer.as_ref().filter(|_| request.kind == ActionKind::MigrateTo);
        let peer = peer
            .and_then(|peer| Some((self.host_index(peer), daemon_state?.nodes.get(peer)?.incarnation.boot.clone())));
        self.hosts[host].running_actions.insert(
            serial,
            RunningAction {
                daemon_id,
                op,
                request,
                mode,
                installed_files,
                exec_failed,
                state_at_start,
                appears_at_end,
                migration_target: peer,
            },
        );
        self.enqueue(delay, SimEvent::AgentDone { host, boot, serial });
    }

    /// Applies the effect of an action that has ended. `half`: whether a failed or interrupted action took effect
    /// anyway.
    pub fn apply_action_effect(
        &mut self,
        host: usize,
        action: &RunningAction,
        failure_took_effect: bool,
        was_killed: bool,
    ) {
        let service_id = action.service_id();
        if action.exec_failed {
            return;
        }
        if action.request.kind == ActionKind::Start && action.mode == Behavior::TakesEffectLate {
            return self.orphan_start(host, action);
        }
        let reports_falsely = action.mode == Behavior::ReportsFalsely;
        let took_effect = (action.mode.succeeds() && !was_killed)
            || (failure_took_effect && !reports_falsely && action.mode != Behavior::NotInstalled);
        // The daemon that requested the action may be gone. The next daemon then does not know the result, and uses the
        // parameters of the start.
        let is_daemon_gone = self.hosts[host].daemon.as_ref().is_none_or(|daemon| daemon.id != action.daemon_id);
        if action.request.kind == ActionKind::Reload && (!action.mode.succeeds() || was_killed || is_daemon_gone) {
            self.checker.record_uncertain_reload(host, &service_id);
        }
        let services = &mut self.hosts[host].services;
        match action.request.kind {
            ActionKind::Start if !took_effect => _ = services.remove(&service_id),
            ActionKind::Start if action.appears_at_end && !reports_falsely && action.mode != Behavior::NotInstalled => {
                services.entry(service_id).or_insert_with(|| RunningService::started_by(&action.request));
            }
            ActionKind::Stop if took_effect => {
                services.remove(&service_id);
                let node = self.hosts[host].name.clone();
                let key = ClaimKey { instance: action.request.instance.clone(), node };
                // If this stop is not committed, the other nodes cannot know of it.
                if self.newest_state().claims.get(&key).is_some_and(|claim| claim.phase == Phase::Stopping) {
                    self.checker.record_stop(host, &service_id);
                }
            }
            ActionKind::Demote if took_effect => {
                _ = services.entry(service_id).and_modify(|service| service.promoted = false)
            }
            ActionKind::Promote if !took_effect => {
                _ = services.entry(service_id).and_modify(|service| service.promoted = false)
            }
            ActionKind::Reload if took_effect => {
                let definition = Arc::clone(&action.request.definition);
                services.entry(service_id).and_modify(|service| service.definition = definition);
            }
            ActionKind::MigrateTo if took_effect => self.migrate_service(host, action),
            ActionKind::Start
            | ActionKind::Stop
            | ActionKind::Demote
            | ActionKind::Promote
            | ActionKind::Reload
            | ActionKind::Probe
            | ActionKind::Monitor
            | ActionKind::Notify
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom => {}
        }
    }

    /// The agent of a start timed out, but the processes that it began continue.
    fn orphan_start(&mut self, host: usize, action: &RunningAction) {
        let (service_id, is_unkillable) = (action.service_id(), self.rng.one_in(2));
        self.trace_step(|| format!("what should start {service_id} on n{} goes on without its agent", host + 1));
        self.hosts[host].orphaned_starts.insert(
            service_id.clone(),
            OrphanedStart { service: RunningService::started_by(&action.request), is_unkillable },
        );
        let (delay, boot) = (self.rng.range(500, 6_000), self.hosts[host].boot_count);
        self.enqueue(delay, SimEvent::OrphanedStartCompletes { host, boot, service_id });
    }

    /// An interrupted start completes, unless its processes were killed before.
    pub fn complete_orphaned_start(&mut self, host: usize, boot: u64, service_id: &ServiceId) {
        if self.hosts[host].boot_count != boot || !self.hosts[host].is_up {
            return;
        }
        let Some(orphan) = self.hosts[host].orphaned_starts.remove(service_id) else { return };
        self.trace_step(|| format!("{service_id} is up on n{} after all", host + 1));
        let state = self.newest_state();
        let is_same_service = |(key, claim): (&ClaimKey, &Claim)| {
            let definition = state.definitions.get(&claim.definition);
            definition.is_some_and(|definition| instance_service_id(&key.instance, definition) == *service_id)
        };
        let is_claimed = state.claims_on(&self.hosts[host].name).any(is_same_service);
        if !is_claimed && !self.hosts[host].is_exempt() {
            self.report_violation(
                Invariant::Evidence,
                format!("{service_id} comes up on n{}, whose claim has ended", host + 1),
            );
        }
        self.hosts[host].services.entry(service_id.clone()).or_insert(orphan.service);
    }

    /// Kills the remaining processes of an interrupted start, before the service counts as stopped. False: they cannot
    /// be killed.
    fn kill_orphaned_start(&mut self, host: usize, service_id: &ServiceId) -> bool {
        match self.hosts[host].orphaned_starts.get(service_id).map(|orphan| orphan.is_unkillable) {
            Some(true) => false,
            Some(false) => {
                self.hosts[host].orphaned_starts.remove(service_id);
                true
            }
            None => true,
        }
    }

    /// The target of a migration, if the host can reach it.
    fn reachable_migration_target(&self, host: usize, action: &RunningAction) -> Option<usize> {
        let (peer, boot) = action.migration_target.clone()?;
        let is_linked = self.can_reach(host, peer) && self.can_reach(peer, host);
        (self.hosts[peer].is_up && self.boot_id(peer) == boot && is_linked).then_some(peer)
    }

    /// Moves the running service to the target host, with its state.
    fn migrate_service(&mut self, host: usize, action: &RunningAction) {
        let (service_id, peer) = (action.service_id(), self.reachable_migration_target(host, action));
        let Some(peer) = peer else { return };
        let Some(service) = self.hosts[host].services.remove(&service_id) else { return };
        let existing = self.hosts[peer].services.get(&service_id);
        // If a device reported this host as off although it runs, the host still completes its actions. That is the
        // fault of the device.
        let is_host_exempt = self.hosts[host].is_exempt();
        if !is_host_exempt
            && existing.is_some_and(|existing| !existing.is_outside_control())
            && !service.is_outside_control()
        {
            self.report_violation(
                Invariant::Limits,
                format!("{service_id} moves from n{} to n{}, where it runs", host + 1, peer + 1),
            );
        }
        self.stats.migrations += 1;
        self.trace_step(|| format!("{service_id} goes on on n{}", peer + 1));
        self.checker.record_migration(host, peer, &service_id);
        self.hosts[peer].services.insert(service_id, service);
    }

    pub fn finish_action(&mut self, host: usize, boot: u64, serial: u64) {
        if self.hosts[host].boot_count != boot || !self.hosts[host].is_up {
            return;
        }
        let Some(mut action) = self.hosts[host].running_actions.remove(&serial) else { return };
        let failure_took_effect = self.rng.one_in(2);
        let (kind, service_id) = (action.request.kind, action.service_id());
        if kind == ActionKind::MigrateTo && action.mode.succeeds() {
            let can_migrate = self.hosts[host].services.contains_key(&service_id)
                && self.reachable_migration_target(host, &action).is_some();
            action.mode = if can_migrate { action.mode } else { Behavior::Fails };
        }
        self.apply_action_effect(host, &action, failure_took_effect, false);
        let state_at_end = self.hosts[host].services.get(&service_id).map(|service| service.promoted);
        let observed_state = action.state_at_start.unwrap_or(state_at_end);
        // An agent that reports "not installed" about a running service is wrong too.
        let reports_falsely = !action.exec_failed
            && (action.mode == Behavior::ReportsFalsely
                || (action.mode == Behavior::NotInstalled && is_read_only(kind)));
        if reports_falsely && (is_read_only(kind) || kind == ActionKind::Demote) {
            // The agent reports "demoted" for a promoted service, or "not running" for a running one. From here on, the
            // cluster is not responsible for this service.
            self.hosts[host].services.entry(service_id).and_modify(|service| service.is_exempt = true);
        }
        let status = match action.mode {
            _ if action.exec_failed => ExecStatus::NotRun,
            Behavior::Hangs | Behavior::TakesEffectLate => ExecStatus::TimedOut,
            Behavior::Fails => ExecStatus::Exited(1),
            Behavior::NotInstalled => ExecStatus::Exited(5),
            Behavior::Works | Behavior::Slow | Behavior::ReportsFalsely | Behavior::PartlyWorks
                if is_read_only(kind) =>
            {
                ExecStatus::Exited(match observed_state {
                    _ if reports_falsely => 7,
                    None => 7,
                    Some(false) => 0,
                    Some(true) => 8,
                })
            }
            // Promoting or demoting a service that does not run fails.
            Behavior::Works | Behavior::Slow
                if matches!(kind, ActionKind::Promote | ActionKind::Demote) && observed_state.is_none() =>
            {
                ExecStatus::Exited(7)
            }
            // The service has not arrived, so `migrate_from` fails.
            Behavior::Works | Behavior::Slow if kind == ActionKind::MigrateFrom && observed_state.is_none() => {
                ExecStatus::Exited(1)
            }
            Behavior::Works | Behavior::Slow | Behavior::ReportsFalsely | Behavior::PartlyWorks => {
                ExecStatus::Exited(0)
            }
        };
        let proves_stopped = action.request.epoch.is_some()
            && (kind == ActionKind::Stop && status == ExecStatus::Exited(0)
                || kind == ActionKind::Probe && status == ExecStatus::Exited(7));
        let status = if proves_stopped && !self.kill_orphaned_start(host, &action.service_id()) {
            ExecStatus::Lingering
        } else {
            status
        };
        if status == ExecStatus::Lingering {
            self.checker.unreliable_stops.insert((host, action.service_id()));
        }
        // The agent reports success although nothing runs, so services that depend on it cannot know better.
        if kind == ActionKind::MigrateFrom {
            // An instance that arrives has read its files on another host.
            self.hosts[host].disk.last_read.remove(&action.request.instance.resource);
        }
        if kind == ActionKind::MigrateFrom && observed_state.is_none() && status == ExecStatus::Exited(0) {
            self.checker.record_death(host, &action.service_id());
        }
        let message = || format!("n{} ended {kind} {}: {status:?}", host + 1, action.request.instance);
        if status == ExecStatus::Exited(0) || is_read_only(kind) {
            self.trace_detail(message)
        } else {
            self.trace_step(message)
        }
        if status == ExecStatus::Exited(0) && self.daemon(host, action.daemon_id).is_some() {
            self.confirm_files_loaded(host, &action);
        }
        let outcome = AgentOutcome { status, output: String::new(), duration: Duration::from_millis(10) };
        if self.daemon(host, action.daemon_id).is_some() {
            self.step_daemon(host, [Event::OpFinished { op: action.op, outcome }]);
        }
    }

    /// A service ends by itself.
    pub fn kill_service(&mut self, host: usize, service_id: &ServiceId) {
        self.trace_step(|| format!("{service_id} dies on n{}", host + 1));
        self.hosts[host].services.remove(service_id);
        self.checker.record_death(host, service_id);
        let Some(daemon) = &self.hosts[host].daemon else { return };
        let daemon_id = daemon.id;
        let state = &self.states[daemon.state_index];
        let is_same_service = |instance: &InstanceId| {
            let claim = state.claims_of(&instance.resource).find(|(key, _)| key.node == self.hosts[host].name);
            let definition = claim.and_then(|(_, claim)| state.definitions.get(&claim.definition));
            definition.is_some_and(|definition| &instance_service_id(instance, definition) == service_id)
        };
        let watched: Vec<_> =
            daemon.watched_instances.iter().filter(|instance| is_same_service(instance)).cloned().collect();
        for instance in watched {
            let delay = self.rng.range(1, 50);
            self.enqueue(delay, SimEvent::ProcessDied { host, daemon_id, instance });
        }
    }
}
