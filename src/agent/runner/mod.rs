//! Runs the actions of agents. [`AgentRunner`] is the entry point of this crate.
//!
//! The runner carries out an [`AgentRequest`] and returns an [`AgentOutcome`]. Either an OCF agent does the work, in
//! its cgroup and with a journal entry, or systemd does. After a start, promotion, demotion, reload or `migrate_from`,
//! the runner watches for the death of the service. It ends this watch before any action that may end processes, so
//! that an intended end is never reported as a death.
//!
//! Invariants: an action that has begun runs to its end or its time-out, even if the caller stops waiting for it.
//! Only the `off` of a fencing device does not.

mod action_secrets;
mod addresses;
mod check_failures;
mod config;
mod external;
mod file_sets;
mod gates;
mod guests;
mod health;
mod interrupted;
mod jobs;
mod libraries;
mod listening_ports;
mod locks;
mod mounts;
mod replication;
mod roles;
mod timeouts;
mod volume_checks;
mod volumes;

use super::AgentError;
use super::catalogue::Catalogue;
use super::cgroup::Cgroups;
use super::command;
use super::fence::{self, FenceAgentRequest, FenceReport, OffReadings};
use super::files::{FileSetStore, LocalFileHost};
use super::journal::{JournalPolicy, JournalledOperation, OperationJournal};
use super::leftovers::LeftoverProcesses;
use super::ocf::{self, OcfNodeContext};
use super::presence::AgentRunTracker;
use super::process::{self, OutputCapture, Program};
use super::process_info::ProcessInfo;
use super::redact::{redact, secret_values};
use super::secrets::{self, DecryptedSecrets};
use super::systemd::{MountConditions, ReloadMethod, Systemd, UnitLogEntry, UnitLogError, UnusableUnit};
use crate::address::floating::FloatingAddresses;
use crate::address::{missing_network, wait_for_network};
use crate::child::safe_paths;
use crate::exit_watcher::{ExitWatchers, ProcessDeath};
use action_secrets::ActionSecrets;
use hafen_model::compat::THIS_NODE_PHRASE;
use hafen_model::{
    ActionKind, AgentOutcome, AgentRef, AgentRequest, Balancer, ExecStatus, FileSetId, InstanceId, OnChange,
};
use locks::KeyedLocks;
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use zeroize::Zeroizing;

pub use config::{FENCE_DIRS_VARIABLE, OCF_ROOT_VARIABLE, RunnerConfig};
pub use replication::{RepairOutcome, RepairScope};

/// Runs agents on this node. It is a handle: cloned values share one runner.
#[derive(Clone)]
pub struct AgentRunner {
    inner: Arc<RunnerInner>,
}

struct RunnerInner {
    config: RunnerConfig,
    cgroups: Cgroups,
    journal: Arc<OperationJournal>,
    pending_cleanup: watch::Sender<interrupted::PendingCleanup>,
    exit_watchers: ExitWatchers,
    systemd: Arc<Systemd>,
    catalogue: Catalogue,
    leftovers: LeftoverProcesses,
    agent_run_tracker: AgentRunTracker,
    file_host: LocalFileHost,
    off_readings: OffReadings,
    gates: gates::Gates,
    addresses: Arc<FloatingAddresses>,
    guests: guests::GuestRunnerState,
    health_records: health::HealthRecords,
    check_failures: check_failures::CheckFailures,
    /// The file sets of the newest commit, which have its health checks. `None` until the daemon has passed them.
    deployed_file_sets: std::sync::Mutex<Option<Arc<hafen_model::FileSets>>>,
    /// Allows one operation at a time on each file set.
    file_set_locks: KeyedLocks<FileSetId>,
    /// None until this daemon has written them.
    applied_mount_conditions: tokio::sync::Mutex<Option<MountConditions>>,
}

/// The result of one action.
struct ActionResult {
    status: ExecStatus,
    output: String,
    /// Processes of the action that still run after its time-out.
    survivors: Vec<ProcessInfo>,
}

impl ActionResult {
    fn new(status: ExecStatus, output: String) -> Self {
        Self { status, output, survivors: Vec::new() }
    }

    fn succeeded() -> Self {
        Self::new(ExecStatus::Exited(0), String::new())
    }

    /// OCF 1.1, exit status 7.
    fn not_running() -> Self {
        Self::new(ExecStatus::Exited(7), String::new())
    }

    /// OCF 1.1, exit status 3.
    fn unimplemented(kind: ActionKind) -> Self {
        Self::new(ExecStatus::Exited(3), format!("this resource has no action `{kind}`"))
    }

    /// The result of an action that failed outside of the agent. It has exit code 1, OCF's generic error.
    fn failed(error: impl std::fmt::Display) -> Self {
        Self::new(ExecStatus::Exited(1), error.to_string())
    }

    /// The result of an action that did not begin, for a reason that says nothing about the service.
    fn not_run(reason: impl std::fmt::Display) -> Self {
        Self::new(ExecStatus::NotRun, reason.to_string())
    }
}

impl AgentRunner {
    /// Creates a runner. `death_sender` receives an event when a process of an instance exits unexpectedly. The channel
    /// may be bounded: an event waits until there is room, and none is lost.
    pub fn new(config: RunnerConfig, death_sender: mpsc::Sender<ProcessDeath>) -> Result<Self, AgentError> {
        let scratch_dir = config.scratch_dir();
        fs::create_dir_all(&scratch_dir)
            .map_err(|source| AgentError::CreateDir { path: scratch_dir.clone(), source })?;
        let journal_dir = config.data_dir.join("journal");
        let journal = OperationJournal::open(journal_dir.clone())
            .map_err(|source| AgentError::CreateDir { path: journal_dir, source })?;
        let fallback_dir = config.run_dir.join("journal");
        let journal = journal
            .with_fallback_dir(fallback_dir.clone())
            .map_err(|source| AgentError::CreateDir { path: fallback_dir, source })?;
        let boot_id = journal.boot_id().to_owned();
        let leftovers_dir = config.run_dir.join("leftovers");
        let leftovers = LeftoverProcesses::open(leftovers_dir.clone(), boot_id.clone(), &config.socket)
            .map_err(|source| AgentError::CreateDir { path: leftovers_dir, source })?;
        let agent_runs_dir = config.run_dir.join("agents");
        let agent_run_tracker = AgentRunTracker::open(agent_runs_dir.clone(), boot_id)
            .map_err(|source| AgentError::CreateDir { path: agent_runs_dir, source })?;
        let journal = Arc::new(journal);
        let systemd = Arc::new(Systemd::new());
        let store = Arc::new(FileSetStore::new(&config.data_dir, &config.run_dir));
        let inner = RunnerInner {
            file_host: LocalFileHost {
                managed_mounts: Arc::default(),
                store,
                systemd: systemd.clone(),
                journal: journal.clone(),
                key_file: config.key_file.clone(),
                root: config.file_root.clone(),
            },
            file_set_locks: Default::default(),
            applied_mount_conditions: Default::default(),
            gates: gates::Gates::new(config.run_dir.join("gates")),
            addresses: Arc::default(),
            guests: Default::default(),
            health_records: Default::default(),
            check_failures: check_failures::CheckFailures::default(),
            off_readings: Default::default(),
            deployed_file_sets: Default::default(),
            leftovers,
            agent_run_tracker,
            cgroups: Cgroups::new(config.cgroup_dir.clone(), &config.data_dir),
            journal,
            pending_cleanup: Default::default(),
            exit_watchers: ExitWatchers::new(death_sender),
            systemd,
            catalogue: Catalogue::new(config.ocf_root.clone(), config.fence_dirs.clone()),
            config,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Runs one action, and returns when it has ended or timed out. The action goes on if the caller drops the future.
    pub async fn run(&self, request: AgentRequest) -> AgentOutcome {
        if request.is_health_check_only {
            return self.inner.run_health_check_only(&request).await;
        }
        let inner = self.inner.clone();
        // Use a separate task: if the caller drops its future, the action and its journal entry must go on.
        match tokio::spawn(async move { inner.run_and_unblock_volumes(&request).await }).await {
            Ok(outcome) => outcome,
            Err(error) => AgentOutcome {
                status: ExecStatus::Failed,
                output: format!("internal error while running the agent: {error}"),
                duration: Duration::ZERO,
            },
        }
    }

    /// Sends a request to a fencing device. Like [`Self::run`], it goes on if the caller stops waiting.
    ///
    /// Dropping the future ends an `off`, which could otherwise hit a later boot of the node.
    pub async fn fence(&self, request: FenceAgentRequest) -> FenceReport {
        let inner = self.inner.clone();
        let cancellation = tokio_util::sync::CancellationToken::new();
        let _guard = (request.action == fence::FenceAgentAction::Off).then(|| cancellation.clone().drop_guard());
        let task = tokio::spawn(async move {
            inner.wait_for_interrupted_programs().await;
            fence::run(
                request,
                &inner.catalogue,
                &inner.journal,
                &inner.config.key_file,
                &inner.off_readings,
                &cancellation,
            )
            .await
        });
        task.await.unwrap_or_else(|error| FenceReport {
            reading: fence::FenceDeviceResult::Failed(format!("internal error while running the agent: {error}")),
            output: String::new(),
            duration: Duration::ZERO,
        })
    }

    /// Starts watching for the exit of a running instance's processes. [`Self::run`] does this itself after a start.
    /// Call it for instances that already run when the daemon starts.
    pub async fn watch(&self, instance: &InstanceId, agent: &AgentRef) {
        self.inner.watch(instance, agent);
    }

    /// Stops watching for the exit of an instance's processes.
    pub async fn unwatch(&self, instance: &InstanceId) {
        self.inner.exit_watchers.unwatch(instance);
    }

    /// The last `count` entries of a unit's journal, without the secrets of the files on this node.
    pub async fn unit_log(&self, unit: &str, count: usize) -> Result<Vec<UnitLogEntry>, UnitLogError> {
        let mut entries = self.inner.systemd.log_entries(unit, count).await?;
        for entry in &mut entries {
            entry.message = self.inner.file_host.store.redact(std::mem::take(&mut entry.message));
        }
        Ok(entries)
    }

    /// Those of these systemd units that the cluster could not run on this node.
    pub async fn unusable_units(&self, units: &BTreeSet<String>) -> Vec<UnusableUnit> {
        let checks = units.iter().map(|unit| self.inner.systemd.why_unusable(unit));
        futures_util::future::join_all(checks).await.into_iter().flatten().collect()
    }

    /// The installed agents and their metadata, which this runner caches.
    pub fn catalogue(&self) -> &Catalogue {
        &self.inner.catalogue
    }
}

impl RunnerInner {
    /// Runs an action with its files and its health check.
    async fn run_with_files(&self, request: &AgentRequest) -> AgentOutcome {
        // The files may be on the volume too.
        if let Some(ActionResult { status, output, .. }) = self.check_volumes_before_start(request).await {
            return AgentOutcome { status, output, duration: Duration::ZERO };
        }
        match &request.files {
            Some(files) => self.install_files_and_run_action(request, files).await,
            None => self.run_across_network_gap(request).await,
        }
    }

    /// Repeats a monitor that has met a short gap in the network of its address.
    async fn run_across_network_gap(&self, request: &AgentRequest) -> AgentOutcome {
        let outcome = self.run_with_health_check(request).await;
        if request.kind != ActionKind::Monitor || outcome.succeeded(ActionKind::Monitor) {
            return outcome;
        }
        let address = request.definition.resource.address_settings();
        let Some(address) = address.filter(|address| missing_network(address).is_some()) else { return outcome };
        wait_for_network(&address).await;
        self.run_with_health_check(request).await
    }

    /// Runs an action without installing files.
    async fn run(&self, request: AgentRequest) -> AgentOutcome {
        let started_at = Instant::now();
        let was_watched = action_changes_service_state(request.kind) && self.exit_watchers.unwatch(&request.instance);
        let agent = &request.definition.resource.agent;
        let mut redacted_values = Vec::new();
        let on_change = request.files.as_ref().and_then(|files| files.on_change.as_ref());
        let result = match (agent, on_change) {
            (_, Some(OnChange::Command(command))) => {
                self.run_program(&request, JournalPolicy::Write, command::program(command, request.timeout)).await
            }
            _ if agent.is_built_in() => self.run_guest_action(&request).await,
            _ if agent.is_external() => self.run_external_action(&request),
            (AgentRef::Ocf { provider, name }, _) => match self.decrypt_secrets(&request).await {
                Ok(ActionSecrets { decrypted_secrets, warning }) => {
                    redacted_values = secrets::values_to_redact(&decrypted_secrets);
                    let result = if agent.is_floating_address() {
                        self.run_address_action(&request, provider, name, &decrypted_secrets).await
                    } else {
                        self.run_ocf(&request, provider, name, &decrypted_secrets, &[]).await
                    };
                    ActionResult { output: warning + &result.output, ..result }
                }
                Err(error) => ActionResult::not_run(error),
            },
            (AgentRef::Systemd { unit }, _) => self.run_unit(&request, unit, on_change).await,
            // hafen cannot run agents of this class, and the cluster never grants a claim for such an instance. A probe
            // fails, which means that the state is unknown.
            (AgentRef::Foreign { class, .. }, _) => {
                let reason = format!("hafen cannot run agents of class `{class}`");
                ActionResult::new(ExecStatus::Failed, reason)
            }
        };
        let result = self.verify_unmounted(&request, started_at, result).await;
        let result = self.verify_no_hidden_files(&request, result).await;
        let (status, mut output) = self.handle_leftover_processes(&request, agent, result).await;
        if status == ExecStatus::TimedOut {
            output = format!("{}\n{}", output.trim_end(), timeouts::describe(&request)).trim_start().to_owned();
        }
        let output = self.redact_output(&request, output, redacted_values);
        let outcome = AgentOutcome { status, output, duration: started_at.elapsed() };
        if action_changes_service_state(request.kind) {
            self.update_exit_watcher(&request, agent, &outcome, was_watched);
        }
        log_outcome(&request, &outcome);
        outcome
    }

    /// Removes `secrets`, the secret parameters of the resource and the secrets of all files from an output.
    fn redact_output(&self, request: &AgentRequest, output: String, mut secrets: Vec<Zeroizing<String>>) -> String {
        secrets.extend(secret_values(&request.definition.resource.params));
        // A service may print the secrets of its files at any time, not only in an action that installs them.
        self.file_host.store.redact(redact(output, &secrets))
    }

    /// Records the processes that an interrupted action has left running. If the action found the instance stopped,
    /// kills all recorded processes first, and reports a failure if one survives.
    async fn handle_leftover_processes(
        &self,
        request: &AgentRequest,
        agent: &AgentRef,
        result: ActionResult,
    ) -> (ExecStatus, String) {
        let ActionResult { status, output, survivors } = result;
        if !action_changes_service_state(request.kind) {
            // A probe, monitor or notification starts no service, so processes that outlived its time-out can be killed
            // at once.
            for survivor in &survivors {
                survivor.kill(Signal::SIGKILL);
            }
        } else if !status.ended_by_itself() {
            self.leftovers.record(&request.instance, &survivors);
        }
        let is_successful_stop = request.kind == ActionKind::Stop && status == ExecStatus::Exited(0);
        // OCF 1.1, exit status 7: not running.
        let is_found_stopped =
            request.kind == ActionKind::Probe && request.epoch.is_some() && status == ExecStatus::Exited(7);
        let proves_stop = is_successful_stop || is_found_stopped;
        if !proves_stop || !self.leftovers.has_interrupted_operation(&request.instance) {
            return (status, output);
        }
        let cgroup_dir = match agent {
            AgentRef::Systemd { unit } => self.systemd.cgroup_of(unit).await,
            AgentRef::Ocf { .. } | AgentRef::Foreign { .. } => self.cgroups.instance_dir(&request.instance),
        };
        match self.leftovers.terminate(&request.instance, cgroup_dir.as_deref()).await {
            Ok(()) => (status, output),
            Err(error) => (ExecStatus::Lingering, format!("{output}\n{error}")),
        }
    }

    async fn run_ocf(
        &self,
        request: &AgentRequest,
        provider: &str,
        name: &str,
        secrets: &DecryptedSecrets,
        extra_env: &[(String, String)],
    ) -> ActionResult {
        let path = self.config.ocf_root.join("resource.d").join(provider).join(name);
        let agent = format!("{provider}:{name}");
        if !path.is_file() {
            let status = self.agent_run_tracker.status_for_missing_agent_file(&agent, request);
            return ActionResult::new(
                status,
                format!("agent `{}` is not installed on {THIS_NODE_PHRASE}", path.display()),
            );
        }
        if request.kind == ActionKind::Start
            && let Some(directory) = request.definition.resource.mount_directory()
            && let Err(error) = safe_paths::check_in_child(directory.to_owned(), request.timeout).await
        {
            return ActionResult::new(ExecStatus::Exited(1), error.to_string());
        }
        let mut env = ocf::environment(request, provider, name, &self.ocf_context(&self.config.scratch_dir()), secrets);
        env.extend(extra_env.iter().cloned());
        let program = Program {
            path,
            args: vec![ocf::action_argument(request).to_owned()],
            env,
            stdin: None,
            timeout: request.timeout,
            capture: OutputCapture::StdoutAndStderr,
            cgroup: None,
            journal_file: None,
            mount_namespace: None,
        };
        let program_result = self.run_program(request, JournalPolicy::for_action(request.kind), program).await;
        let status = match program_result.status {
            // The agent's interpreter is missing.
            ExecStatus::NotInstalled => self.agent_run_tracker.status_for_missing_agent_file(&agent, request),
            ExecStatus::NotRun => ExecStatus::NotRun,
            exit_status => {
                self.agent_run_tracker.record_run(&agent);
                exit_status
            }
        };
        ActionResult { status, ..program_result }
    }

    /// Runs the program of an action in the cgroup of its instance.
    async fn run_program(
        &self,
        request: &AgentRequest,
        journal_policy: JournalPolicy,
        program: Program,
    ) -> ActionResult {
        let operation = JournalledOperation::Action {
            instance: request.instance.clone(),
            kind: request.kind,
            epoch: request.epoch,
        };
        let (journal_entry, journal_file) = match self.journal.begin_entry_if_required(journal_policy, operation) {
            Ok(entry_and_file) => entry_and_file.unzip(),
            Err(error) => return ActionResult::not_run(error),
        };
        let cgroup = self.cgroups.open_cgroup_for_action(&request.instance, request.kind);
        let program_result = process::run(Program { cgroup, journal_file, ..program }).await;
        if let Some(journal_entry) = journal_entry {
            journal_entry.remove_after_process_exit(program_result.unkillable_child);
        }
        ActionResult {
            status: program_result.status,
            output: program_result.output.into_exposed(),
            survivors: program_result.survivors,
        }
    }

    async fn run_unit(&self, request: &AgentRequest, unit: &str, on_change: Option<&OnChange>) -> ActionResult {
        let operation = JournalledOperation::Unit {
            instance: request.instance.clone(),
            kind: request.kind,
            epoch: request.epoch,
            unit: unit.to_owned(),
            timeout: Some(request.timeout),
        };
        let journal_entry =
            match self.journal.begin_entry_if_required(JournalPolicy::for_action(request.kind), operation) {
                Ok(entry_and_file) => entry_and_file,
                Err(error) => return ActionResult::not_run(error),
            };
        let (status, output) = match on_change {
            Some(OnChange::Reload) if unit == Balancer::unit(request.instance.resource.as_str()) => {
                match crate::haproxy::reload(&request.instance.resource).await {
                    Ok(()) => (ExecStatus::Exited(0), String::new()),
                    Err(error) => (ExecStatus::Exited(1), error.to_string()),
                }
            }
            Some(OnChange::Reload) => self.systemd.reload_or_restart(unit, ReloadMethod::Reload, request.timeout).await,
            Some(_) => self.systemd.reload_or_restart(unit, ReloadMethod::Restart, request.timeout).await,
            None => tokio::select! {
                result = self.systemd.run_action(request.kind, unit, request.timeout) => result,
                () = self.wait_until_server_resists_kill(&request.instance.resource), if request.kind == ActionKind::Stop => {
                    (ExecStatus::TimedOut, "the server was killed, and cannot end while its disk hangs".to_owned())
                }
            },
        };
        if let Some((journal_entry, _)) = journal_entry {
            journal_entry.finish();
        }
        let is_promotable = request.definition.clone.as_ref().is_some_and(|clone| clone.promoted_max.is_some());
        if is_promotable
            && matches!(request.kind, ActionKind::Probe | ActionKind::Monitor)
            && status == ExecStatus::Exited(0)
        {
            return self.monitor_result_with_unit_role(&request.instance.resource, unit, output).await;
        }
        ActionResult::new(status, output)
    }

    /// Watches the instance again if it may still run after an action, and removes its cgroup after a stop.
    fn update_exit_watcher(&self, request: &AgentRequest, agent: &AgentRef, outcome: &AgentOutcome, was_watched: bool) {
        let has_succeeded = outcome.succeeded(request.kind);
        let is_running = match request.kind {
            ActionKind::Start
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateFrom
            | ActionKind::Reload => has_succeeded,
            // A failed stop or `migrate_to` may have left the service running.
            ActionKind::Stop | ActionKind::MigrateTo => !has_succeeded && was_watched,
            ActionKind::Probe | ActionKind::Monitor | ActionKind::Notify => return,
        };
        if is_running || (was_watched && !has_succeeded) {
            self.watch(&request.instance, agent);
        } else if request.kind == ActionKind::Stop && has_succeeded {
            self.cgroups.remove(&request.instance);
        }
    }

    fn watch(&self, instance: &InstanceId, agent: &AgentRef) {
        match agent {
            AgentRef::Foreign { .. } => {}
            _ if agent.is_guest() => self.watch_guest(instance),
            _ if agent.is_built_in() => {}
            AgentRef::Ocf { .. } => {
                if let Some(cgroup_dir) = self.cgroups.run_dir(instance) {
                    self.exit_watchers.watch_cgroup(instance, cgroup_dir);
                }
            }
            AgentRef::Systemd { unit } => {
                let systemd = Arc::clone(&self.systemd);
                let unit = unit.clone();
                let watched_instance = instance.clone();
                self.exit_watchers.watch_with_custom_task(instance, |death_sender| async move {
                    systemd.watch(watched_instance, &unit, death_sender).await
                });
            }
        }
    }

    fn ocf_context<'a>(&'a self, scratch_dir: &'a std::path::Path) -> OcfNodeContext<'a> {
        OcfNodeContext {
            ocf_root: &self.config.ocf_root,
            shim_dir: &self.config.shim_dir,
            socket: &self.config.socket,
            scratch_dir,
            extra_ocf_env: &self.config.extra_ocf_env,
        }
    }
}

/// Whether an action may start or end processes of the service on purpose.
fn action_changes_service_state(kind: ActionKind) -> bool {
    match kind {
        ActionKind::Probe | ActionKind::Monitor | ActionKind::Notify => false,
        ActionKind::Start
        | ActionKind::Stop
        | ActionKind::Promote
        | ActionKind::Demote
        | ActionKind::MigrateTo
        | ActionKind::MigrateFrom
        | ActionKind::Reload => true,
    }
}

/// Logs one line per run. Monitors and probes are frequent, so they are logged at level `debug`.
fn log_outcome(request: &AgentRequest, outcome: &AgentOutcome) {
    let resource = &request.instance;
    let action = request.kind;
    let epoch = request.epoch.map(|epoch| epoch.0);
    let duration_ms = outcome.duration.as_millis() as u64;
    let status_text = match outcome.status {
        ExecStatus::Exited(code) => code.to_string(),
        ExecStatus::TimedOut => "timed out".to_owned(),
        ExecStatus::NotInstalled => "not installed".to_owned(),
        ExecStatus::Failed => "failed".to_owned(),
        ExecStatus::NotRun => "not run".to_owned(),
        ExecStatus::Lingering => "blocked by leftover processes".to_owned(),
    };
    if matches!(action, ActionKind::Monitor | ActionKind::Probe) {
        tracing::debug!(%resource, op = %action, epoch, rc = status_text, ms = duration_ms, "agent finished");
    } else {
        tracing::info!(%resource, op = %action, epoch, rc = status_text, ms = duration_ms, "agent finished");
    }
}
