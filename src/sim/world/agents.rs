//! Agents of the simulated world. They start, stop and probe services; sometimes they are slow, fail, hang, or report
//! something false.

use super::{Sim, SimEvent, TraceLevel};
use crate::check::Invariant;
use hafen_model::*;
use hafen_reconcile::{NodeEvent, OpId};
use hafen_state::{Claim, ClaimKey, Phase, State};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Identifies a simulated service independently of its resource name, which a commit may change. It is the resource's
/// `state` parameter, as for the OCF agent Dummy.
pub type ServiceId = Arc<str>;

/// A service with this parameter fails every start.
pub const MISTYPED_PARAMETER: &str = "typo";

/// The maximum duration of a slow agent action, in ms. It is just below the action timeout of 3 s.
const MAX_SLOW_ACTION_MS: u64 = 2_900;
/// How often the start of an address looks whether it has a lease, in ms.
const LEASE_POLL_MS: u64 = 20;

// The exit statuses of OCF 1.1 that the simulated agents return.
const OCF_SUCCESS: ExecStatus = ExecStatus::Exited(0);
const OCF_ERR_GENERIC: ExecStatus = ExecStatus::Exited(1);
const OCF_ERR_INSTALLED: ExecStatus = ExecStatus::Exited(5);
const OCF_NOT_RUNNING: ExecStatus = ExecStatus::Exited(7);
const OCF_RUNNING_PROMOTED: ExecStatus = ExecStatus::Exited(8);
const OCF_FAILED_PROMOTED: ExecStatus = ExecStatus::Exited(9);

/// How an agent or a device behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimulatedBehavior {
    Works,
    Fails,
    Hangs,
    /// The action succeeds, but ends only shortly before its timeout.
    Slow,
    /// The action times out, and takes effect afterwards.
    TakesEffectLate,
    /// The agent or device reports success, but does nothing.
    ReportsFalsely,
    /// Only one of several devices works.
    PartlyWorks,
    /// The software that the agent needs is not installed: every action reports that, and does nothing.
    NotInstalled,
}

impl SimulatedBehavior {
    fn succeeds(self) -> bool {
        matches!(self, Self::Works | Self::Slow)
    }
}

impl fmt::Display for SimulatedBehavior {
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
    pub is_promoted: bool,
    /// The definition with which it was started or last reloaded.
    pub definition: Arc<InstanceDefinition>,
    /// Whether the checkers ignore this service because the cluster cannot know its real state, for example after its
    /// agent reported a false state.
    pub is_ignored_by_checkers: bool,
    /// The time at which an admin started this service by hand, if one did. The cluster finds it only when a daemon
    /// joins on this node and probes.
    pub started_by_hand_at_ms: Option<u64>,
    /// Set if an admin migrated this service here without telling the cluster. It is the earliest time at which a
    /// monitor on the previous host can notice the move.
    pub moved_by_hand_at_ms: Option<u64>,
    /// When the kernel removes this address. None: it is permanent, or no address.
    pub expires_at_ms: Option<u64>,
}

impl RunningService {
    /// A service that has just started, and is not promoted.
    pub fn new(definition: Arc<InstanceDefinition>) -> Self {
        Self {
            is_promoted: false,
            definition,
            is_ignored_by_checkers: false,
            started_by_hand_at_ms: None,
            moved_by_hand_at_ms: None,
            expires_at_ms: None,
        }
    }

    fn started_by(request: &AgentRequest) -> Self {
        Self::new(Arc::clone(&request.definition))
    }

    /// Whether the cluster is not responsible for this service, because an admin started it by hand or its agent
    /// reported a false state.
    pub fn is_outside_cluster_control(&self) -> bool {
        self.is_ignored_by_checkers || self.started_by_hand_at_ms.is_some()
    }
}

/// What an agent can find out about a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServiceState {
    Stopped,
    Running,
    Promoted,
}

/// The leftover processes of an interrupted start action. They may still bring the service up.
#[derive(Debug, Clone)]
pub struct OrphanedStartProcesses {
    pub service: RunningService,
    /// Whether the processes hang in the kernel, so that they cannot be killed.
    pub is_unkillable: bool,
}

/// A running action of an agent.
#[derive(Debug, Clone)]
pub struct RunningAction {
    pub daemon_id: u64,
    pub op: OpId,
    pub request: AgentRequest,
    pub behavior: SimulatedBehavior,
    pub installed_files: Option<hafen_files::LoadedFilesDigest>,
    /// The agent could not be executed, so the action has no effect and no result.
    has_exec_failed: bool,
    /// The state of the service when this probe or monitor began, if the action will report that state. `None` if it
    /// reports the state at its end.
    service_state_at_action_start: Option<ServiceState>,
    /// For a start action: whether the service comes up at the end of the action instead of at its beginning.
    service_starts_when_action_ends: bool,
    /// The destination host of a migration, and its boot. If the destination reboots, the migration fails.
    migration_destination: Option<(usize, BootId)>,
}

/// The [`ServiceId`] of the service that a resource describes.
pub fn resource_service_id(name: &ResourceId, resource: &Resource) -> ServiceId {
    resource.params.get("state").map_or_else(|| Arc::from(name.as_str()), |state| Arc::from(state.as_str()))
}

/// The [`ServiceId`] of an instance. Each replica of a globally unique clone has its own id, even if several run on one
/// node.
pub fn instance_service_id(instance: &InstanceId, definition: &InstanceDefinition) -> ServiceId {
    let service_id = resource_service_id(&instance.resource, &definition.resource);
    let is_unique = definition.clone.as_ref().is_some_and(|clone| clone.globally_unique);
    match instance.number {
        Some(number) if is_unique => Arc::from(format!("{service_id}#{number}")),
        Some(_) | None => service_id,
    }
}

/// Whether the claim of an instance is for this service.
pub fn is_claim_for_service(state: &State, instance: &InstanceId, claim: &Claim, service_id: &ServiceId) -> bool {
    let definition = state.definitions.get(&claim.definition);
    definition.is_some_and(|definition| instance_service_id(instance, definition) == *service_id)
}

impl RunningAction {
    pub fn service_id(&self) -> ServiceId {
        instance_service_id(&self.request.instance, &self.request.definition)
    }

    /// Whether the agent reports a false result. This includes a probe or monitor that reports "not installed", because
    /// that hides a running service.
    fn reports_falsely(&self) -> bool {
        let hides_service = self.behavior == SimulatedBehavior::NotInstalled && is_read_only(self.request.kind);
        !self.has_exec_failed && (self.behavior == SimulatedBehavior::ReportsFalsely || hides_service)
    }

    /// The exit status of the action, given the state in which the agent has observed the service.
    fn exit_status(&self, observed_state: ServiceState) -> ExecStatus {
        if self.has_exec_failed {
            return ExecStatus::NotRun;
        }
        let kind = self.request.kind;
        match self.behavior {
            SimulatedBehavior::Hangs | SimulatedBehavior::TakesEffectLate => ExecStatus::TimedOut,
            // The runner asks the agent for its role after a failed promotion.
            SimulatedBehavior::Fails if kind == ActionKind::Promote && observed_state == ServiceState::Promoted => {
                OCF_FAILED_PROMOTED
            }
            SimulatedBehavior::Fails => OCF_ERR_GENERIC,
            SimulatedBehavior::NotInstalled => OCF_ERR_INSTALLED,
            SimulatedBehavior::ReportsFalsely if is_read_only(kind) => OCF_NOT_RUNNING,
            SimulatedBehavior::Works | SimulatedBehavior::Slow | SimulatedBehavior::PartlyWorks
                if is_read_only(kind) =>
            {
                match observed_state {
                    ServiceState::Stopped => OCF_NOT_RUNNING,
                    ServiceState::Running => OCF_SUCCESS,
                    ServiceState::Promoted => OCF_RUNNING_PROMOTED,
                }
            }
            SimulatedBehavior::Works | SimulatedBehavior::Slow if observed_state == ServiceState::Stopped => match kind
            {
                ActionKind::Promote | ActionKind::Demote => OCF_NOT_RUNNING,
                // The migration did not bring the service to this host.
                ActionKind::MigrateFrom => OCF_ERR_GENERIC,
                _ => OCF_SUCCESS,
            },
            SimulatedBehavior::Works
            | SimulatedBehavior::Slow
            | SimulatedBehavior::ReportsFalsely
            | SimulatedBehavior::PartlyWorks => OCF_SUCCESS,
        }
    }
}

/// Whether an action only reads the state.
pub fn is_read_only(kind: ActionKind) -> bool {
    matches!(kind, ActionKind::Probe | ActionKind::Monitor)
}

impl Sim {
    /// Begins an action of an agent, and schedules its end.
    pub fn run_agent(&mut self, host: usize, daemon_id: u64, op: OpId, request: AgentRequest) {
        let is_routine_action = is_read_only(request.kind) || request.kind == ActionKind::Notify;
        let trace_level = if is_routine_action { TraceLevel::Detail } else { TraceLevel::Step };
        self.trace_at(trace_level, || format!("n{} begins to {} {}", host + 1, request.kind, request.instance));
        self.check_agent_action(host, &request);
        if request.definition.resource.agent.is_built_in() {
            return self.run_guest_action(host, op, request);
        }
        let service_id = instance_service_id(&request.instance, &request.definition);
        let fault_key = (service_id.clone(), request.kind);
        let behavior = self.hosts[host]
            .next_action_faults
            .remove(&fault_key)
            .or(self.hosts[host].permanent_action_faults.get(&fault_key).copied());
        let mut behavior = behavior.unwrap_or(SimulatedBehavior::Works);
        let cannot_start = request.definition.resource.params.contains_key(MISTYPED_PARAMETER)
            || self.is_dependency_away(&request.instance.resource);
        if request.kind == ActionKind::Start && cannot_start {
            behavior = SimulatedBehavior::Fails;
        }
        let installed_files = if self.hosts[host].agent_exec_fails_until_ms > self.now_ms {
            Err(())
        } else {
            self.install_files(host, &request, &mut behavior)
        };
        if self.daemon(host, daemon_id).is_none() {
            return;
        }
        let has_exec_failed = installed_files.is_err();
        let installed_files = installed_files.unwrap_or_default();
        let is_needed_for_stopping = matches!(request.kind, ActionKind::Stop | ActionKind::Demote | ActionKind::Probe);
        if (has_exec_failed || !behavior.succeeds()) && is_needed_for_stopping {
            self.checker.services_with_stop_faults.insert((host, service_id.clone()));
        }
        self.last_unique_id += 1;
        let action_id = self.last_unique_id;
        let has_lifetime = request.is_leased && request.definition.resource.floating_address().is_some();
        // A process that outlives its agent gets no lease either, so it is like a start that hangs.
        if has_lifetime && behavior == SimulatedBehavior::TakesEffectLate {
            behavior = SimulatedBehavior::Hangs;
        }
        let service_starts_when_action_ends = action_id.is_multiple_of(2) || has_lifetime;
        let services = &mut self.hosts[host].services;
        match request.kind {
            _ if has_exec_failed => {}
            ActionKind::Start
                if behavior != SimulatedBehavior::ReportsFalsely && behavior != SimulatedBehavior::NotInstalled =>
            {
                if !service_starts_when_action_ends && behavior != SimulatedBehavior::TakesEffectLate {
                    services.entry(service_id.clone()).or_insert_with(|| RunningService::started_by(&request));
                }
                self.stats.start_count += 1;
            }
            ActionKind::Promote if behavior != SimulatedBehavior::ReportsFalsely => {
                services.entry(service_id.clone()).and_modify(|service| service.is_promoted = true);
            }
            // The agent will falsely report success. Record the service as dead, so that the order check excuses the
            // services that depend on it.
            ActionKind::Start | ActionKind::Promote => self.checker.record_service_death(host, &service_id),
            _ => {}
        }
        let reads_state_at_start = is_read_only(request.kind) && self.rng.one_in(2);
        let action = RunningAction {
            daemon_id,
            op,
            behavior,
            installed_files,
            has_exec_failed,
            service_state_at_action_start: if reads_state_at_start {
                Some(self.service_state(host, &service_id))
            } else {
                None
            },
            service_starts_when_action_ends,
            migration_destination: self.migration_destination(host, &request),
            request,
        };
        let delay_ms = self.action_duration_ms(&action);
        self.hosts[host].running_actions.insert(action_id, action);
        self.enqueue(delay_ms, SimEvent::AgentDone { host, boot_count: self.hosts[host].boot_count, action_id });
    }

    fn service_state(&self, host: usize, service_id: &ServiceId) -> ServiceState {
        match self.hosts[host].services.get(service_id) {
            None => ServiceState::Stopped,
            Some(service) if service.is_promoted => ServiceState::Promoted,
            Some(_) => ServiceState::Running,
        }
    }

    /// The destination host of a `migrate_to` action, and the destination's boot according to the source's state.
    fn migration_destination(&self, host: usize, request: &AgentRequest) -> Option<(usize, BootId)> {
        if request.kind != ActionKind::MigrateTo {
            return None;
        }
        let peer = request.peer.as_ref()?;
        let local_state = &self.states[self.hosts[host].daemon.as_ref()?.state_index];
        Some((self.host_index(peer), local_state.nodes.get(peer)?.incarnation.boot.clone()))
    }

    fn action_duration_ms(&mut self, action: &RunningAction) -> u64 {
        if matches!(action.behavior, SimulatedBehavior::Hangs | SimulatedBehavior::TakesEffectLate) {
            action.request.timeout.as_millis() as u64
        } else if action.behavior == SimulatedBehavior::Slow {
            self.rng.range(500, MAX_SLOW_ACTION_MS)
        } else if action.has_exec_failed {
            1
        } else if is_read_only(action.request.kind) {
            self.rng.range(2, 20)
        } else {
            self.rng.range(10, 250)
        }
    }

    /// Applies the effect of an action that has ended. `failure_took_effect` says whether a failed or interrupted
    /// action took effect anyway.
    pub fn apply_action_effect(
        &mut self,
        host: usize,
        action: &RunningAction,
        failure_took_effect: bool,
        was_killed: bool,
    ) {
        let service_id = action.service_id();
        if action.has_exec_failed {
            return;
        }
        if action.request.kind == ActionKind::Start && action.behavior == SimulatedBehavior::TakesEffectLate {
            return self.leave_start_processes_running(host, action);
        }
        let reports_falsely = action.behavior == SimulatedBehavior::ReportsFalsely;
        let took_effect = (action.behavior.succeeds() && !was_killed)
            || (failure_took_effect && !reports_falsely && action.behavior != SimulatedBehavior::NotInstalled);
        // The daemon that requested a reload may have exited. The next daemon does not know the result, and keeps using
        // the parameters with which the service was started.
        let is_daemon_gone = self.hosts[host].daemon.as_ref().is_none_or(|daemon| daemon.id != action.daemon_id);
        if action.request.kind == ActionKind::Reload && (!action.behavior.succeeds() || was_killed || is_daemon_gone) {
            self.checker.record_reload_with_unknown_outcome(host, &service_id);
        }
        let services = &mut self.hosts[host].services;
        match action.request.kind {
            ActionKind::Start if !took_effect => _ = services.remove(&service_id),
            ActionKind::Start
                if action.service_starts_when_action_ends
                    && !reports_falsely
                    && action.behavior != SimulatedBehavior::NotInstalled =>
            {
                let is_new = !services.contains_key(&service_id);
                services.entry(service_id.clone()).or_insert_with(|| RunningService::started_by(&action.request));
                if is_new && action.leased_address().is_some() {
                    self.add_leased_address(host, &service_id);
                }
            }
            ActionKind::Stop if took_effect => {
                services.remove(&service_id);
                let node = self.hosts[host].name.clone();
                let key = ClaimKey { instance: action.request.instance.clone(), node };
                // Tell the checker about the stop only if the log has recorded it. Otherwise the other nodes cannot
                // know that the service is down.
                if self.newest_state().claims.get(&key).is_some_and(|claim| claim.phase == Phase::Stopping) {
                    self.checker.record_service_stop(host, &service_id);
                }
            }
            ActionKind::Demote if took_effect => {
                _ = services.entry(service_id).and_modify(|service| service.is_promoted = false)
            }
            ActionKind::Promote if !took_effect => {
                _ = services.entry(service_id).and_modify(|service| service.is_promoted = false)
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

    /// Records a start action that timed out, but whose processes keep running and may still bring the service up.
    fn leave_start_processes_running(&mut self, host: usize, action: &RunningAction) {
        let service_id = action.service_id();
        let is_unkillable = self.rng.one_in(2);
        self.trace_step(|| format!("what should start {service_id} on n{} goes on without its agent", host + 1));
        self.hosts[host].orphaned_starts.insert(
            service_id.clone(),
            OrphanedStartProcesses { service: RunningService::started_by(&action.request), is_unkillable },
        );
        let delay_ms = self.rng.range(500, 6_000);
        let boot_count = self.hosts[host].boot_count;
        self.enqueue(delay_ms, SimEvent::OrphanedStartCompletes { host, boot_count, service_id });
    }

    /// An interrupted start completes, unless its processes were killed before.
    pub fn complete_orphaned_start(&mut self, host: usize, boot_count: u64, service_id: &ServiceId) {
        if self.hosts[host].boot_count != boot_count || !self.hosts[host].is_up {
            return;
        }
        let Some(orphaned_start) = self.hosts[host].orphaned_starts.remove(service_id) else { return };
        self.trace_step(|| format!("{service_id} is up on n{} after all", host + 1));
        let state = self.newest_state();
        let is_claimed = state
            .claims_on(&self.hosts[host].name)
            .any(|(key, claim)| is_claim_for_service(state, &key.instance, claim, service_id));
        if !is_claimed && !self.hosts[host].is_ignored_by_checkers() {
            self.report_violation(
                Invariant::Evidence,
                format!("{service_id} comes up on n{}, whose claim has ended", host + 1),
            );
        }
        self.hosts[host].services.entry(service_id.clone()).or_insert(orphaned_start.service);
    }

    /// Kills the leftover processes of an interrupted start, which must be gone before the service counts as stopped.
    /// Returns false if they cannot be killed.
    fn kill_orphaned_start(&mut self, host: usize, service_id: &ServiceId) -> bool {
        let orphaned_starts = &mut self.hosts[host].orphaned_starts;
        if orphaned_starts.get(service_id).is_some_and(|orphaned_start| orphaned_start.is_unkillable) {
            return false;
        }
        orphaned_starts.remove(service_id);
        true
    }

    /// The destination host of a migration, if it has not rebooted and the source can reach it.
    fn reachable_migration_destination(&self, host: usize, action: &RunningAction) -> Option<usize> {
        let (destination_host, boot_id) = action.migration_destination.clone()?;
        let are_hosts_connected = self.can_reach(host, destination_host) && self.can_reach(destination_host, host);
        if self.hosts[destination_host].is_up && self.boot_id(destination_host) == boot_id && are_hosts_connected {
            Some(destination_host)
        } else {
            None
        }
    }

    /// Moves a running service to the destination host of its migration.
    fn migrate_service(&mut self, host: usize, action: &RunningAction) {
        let service_id = action.service_id();
        let Some(destination_host) = self.reachable_migration_destination(host, action) else { return };
        let Some(service) = self.hosts[host].services.remove(&service_id) else { return };
        let service_at_destination = self.hosts[destination_host].services.get(&service_id);
        // If a device reported this host as off although it runs, the host still completes its actions. The cluster
        // cannot prevent that, so it is no violation.
        let is_host_exempt = self.hosts[host].is_ignored_by_checkers();
        if !is_host_exempt
            && service_at_destination
                .is_some_and(|service_at_destination| !service_at_destination.is_outside_cluster_control())
            && !service.is_outside_cluster_control()
        {
            self.report_violation(
                Invariant::InstanceLimits,
                format!("{service_id} moves from n{} to n{}, where it runs", host + 1, destination_host + 1),
            );
        }
        self.stats.migration_count += 1;
        self.trace_step(|| format!("{service_id} goes on on n{}", destination_host + 1));
        self.checker.record_migration(host, destination_host, &service_id);
        let has_lifetime = service.expires_at_ms.is_some();
        self.hosts[destination_host].services.insert(service_id.clone(), service);
        if has_lifetime {
            self.add_leased_address(destination_host, &service_id);
        }
    }

    /// Ends an action, and passes its result to the daemon that began it.
    pub fn finish_action(&mut self, host: usize, boot_count: u64, action_id: u64) {
        if self.hosts[host].boot_count != boot_count || !self.hosts[host].is_up {
            return;
        }
        let Some(mut action) = self.hosts[host].running_actions.remove(&action_id) else { return };
        if action.behavior.succeeds()
            && let Some(address) = action.leased_address()
        {
            match self.has_lease_for(host, address) {
                Some(true) => {}
                Some(false) => {
                    self.hosts[host].running_actions.insert(action_id, action);
                    return self.enqueue(LEASE_POLL_MS, SimEvent::AgentDone { host, boot_count, action_id });
                }
                None => action.behavior = SimulatedBehavior::Fails,
            }
        }
        let failure_took_effect = self.rng.one_in(2);
        let kind = action.request.kind;
        let service_id = action.service_id();
        if kind == ActionKind::MigrateTo && action.behavior.succeeds() {
            let can_migrate = self.hosts[host].services.contains_key(&service_id)
                && self.reachable_migration_destination(host, &action).is_some();
            if !can_migrate {
                action.behavior = SimulatedBehavior::Fails;
            }
        }
        self.apply_action_effect(host, &action, failure_took_effect, false);
        let observed_state = action.service_state_at_action_start.unwrap_or(self.service_state(host, &service_id));
        // The agent reports "demoted" for a promoted service, or "not running" for a running one. From here on, the
        // cluster is not responsible for this service.
        if action.reports_falsely()
            && (is_read_only(kind) || kind == ActionKind::Demote)
            && let Some(service) = self.hosts[host].services.get_mut(&service_id)
        {
            service.is_ignored_by_checkers = true;
        }
        let mut status = action.exit_status(observed_state);
        let reports_stopped = (kind == ActionKind::Stop && status == OCF_SUCCESS)
            || (kind == ActionKind::Probe && status == OCF_NOT_RUNNING);
        if reports_stopped && action.request.epoch.is_some() && !self.kill_orphaned_start(host, &service_id) {
            status = ExecStatus::Lingering;
            self.checker.services_with_stop_faults.insert((host, service_id.clone()));
        }
        if kind == ActionKind::MigrateFrom {
            // A migrated service read its configuration files on the source host, so forget what was last read on this
            // host.
            self.hosts[host].disk.config_last_read_by_service.remove(&action.request.instance.resource);
            // The agent falsely reports success. Record the service as dead, so that the order check excuses the
            // services that depend on it.
            if observed_state == ServiceState::Stopped && status == OCF_SUCCESS {
                self.checker.record_service_death(host, &service_id);
            }
        }
        let trace_level =
            if status == OCF_SUCCESS || is_read_only(kind) { TraceLevel::Detail } else { TraceLevel::Step };
        self.trace_at(trace_level, || format!("n{} ended {kind} {}: {status:?}", host + 1, action.request.instance));
        if status == OCF_SUCCESS && self.daemon(host, action.daemon_id).is_some() {
            self.confirm_files_loaded(host, &action);
        }
        let outcome = AgentOutcome { status, output: String::new(), duration: Duration::from_millis(10) };
        self.deliver_event(host, action.daemon_id, NodeEvent::OpFinished { op: action.op, outcome });
    }

    /// Lets a service die unexpectedly, and notifies the daemon if it watches the service's processes.
    pub fn kill_service(&mut self, host: usize, service_id: &ServiceId) {
        self.trace_step(|| format!("{service_id} dies on n{}", host + 1));
        self.hosts[host].services.remove(service_id);
        self.checker.record_service_death(host, service_id);
        self.report_service_death(host, service_id);
    }

    pub fn report_service_death(&mut self, host: usize, service_id: &ServiceId) {
        let Some(daemon) = &self.hosts[host].daemon else { return };
        let daemon_id = daemon.id;
        let state = &self.states[daemon.state_index];
        let mut affected_instances = Vec::new();
        for instance in &daemon.watched_instances {
            if let Some(claim) = state.claim_on(&instance.resource, &self.hosts[host].name)
                && is_claim_for_service(state, instance, claim, service_id)
            {
                affected_instances.push(instance.clone());
            }
        }
        for instance in affected_instances {
            let delay_ms = self.rng.range(1, 50);
            self.enqueue(delay_ms, SimEvent::ProcessDied { host, daemon_id, instance });
        }
    }
}
