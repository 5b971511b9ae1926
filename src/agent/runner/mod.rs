//! Runs actions: the entry point of this module.
//!
//! [`AgentRequest`] → [`AgentOutcome`]. Either an OCF agent does the work, in its cgroup and with a journal entry, or
//! systemd does. After a start, promotion, demotion, reload or `migrate_from`, the runner watches for the death of the
//! service. It ends this watch before any action that may end processes, so that an intended end is never reported as a
//! death.
//!
//! Invariants: an action that has begun runs to its end or its time-out, even if the caller stops waiting for it.

mod file_sets;
mod guests;

use super::AgentError;
use super::catalogue::Catalogue;
use super::cgroup::Cgroups;
use super::fence::{self, FenceAgentRequest, FenceReport};
use super::files::{self, FileSetStore, LocalMachine};
use super::journal::{InterruptedOp, InterruptedOpFate, JournalledOp, OperationJournal, ProcessInfo};
use super::leftovers::LeftoverProcesses;
use super::ocf::{self, OcfContext};
use super::presence::AgentPresence;
use super::process::{self, OutputCapture, Program};
use super::secrets::{self, DecryptedSecrets};
use super::systemd::Systemd;
use crate::death_watch::{DeathWatches, ProcessDeath};
use hafen_model::{
    ActionKind, AgentOutcome, AgentRef, AgentRequest, ExecStatus, FileSetId, InstanceId, NodeId, OnChange,
};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Environment variable with the folder that holds `resource.d`, if it is not `/usr/lib/ocf`.
pub const OCF_ROOT_VARIABLE: &str = "HAFEN_OCF_ROOT";
/// Environment variable with the folders of fence agents, separated by colons, if they are not in `/usr/sbin`.
pub const FENCE_DIRS_VARIABLE: &str = "HAFEN_FENCE_DIRS";

/// The folders and files of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunnerConfig {
    pub data_dir: PathBuf,
    /// A folder that is emptied at boot. `RUN_DIR/resource-agents` is the scratch folder of OCF agents (`HA_RSCTMP`).
    pub run_dir: PathBuf,
    pub ocf_root: PathBuf,
    /// The first folder in the agents' search path; see [`install_shims`](super::install_shims).
    pub shim_dir: PathBuf,
    /// The daemon's socket, which the shims use.
    pub socket: PathBuf,
    pub node: NodeId,
    /// The folder in cgroup v2 that holds one cgroup per instance. None: `hafen/KEY` at the root of the mount.
    pub cgroup_dir: Option<PathBuf>,
    /// Set for every OCF agent. These variables override all others.
    pub extra_env: Vec<(String, String)>,
    /// The folders of fence agents. The first folder that contains the agent is used.
    pub fence_dirs: Vec<PathBuf>,
    /// The file with this node's keys, which open encrypted secrets.
    pub key_file: PathBuf,
}

impl RunnerConfig {
    /// Debian's default folders, unless [`OCF_ROOT_VARIABLE`] or [`FENCE_DIRS_VARIABLE`] name others.
    pub fn new(data_dir: PathBuf, run_dir: PathBuf, node: NodeId) -> Self {
        Self {
            ocf_root: std::env::var_os(OCF_ROOT_VARIABLE).map_or_else(|| "/usr/lib/ocf".into(), PathBuf::from),
            shim_dir: run_dir.join("shims"),
            socket: data_dir.join("hafen.sock"),
            data_dir,
            run_dir,
            node,
            cgroup_dir: None,
            extra_env: Vec::new(),
            key_file: secrets::key_file(),
            fence_dirs: std::env::var_os(FENCE_DIRS_VARIABLE)
                .map_or_else(|| vec!["/usr/sbin".into()], |dirs| std::env::split_paths(&dirs).collect()),
        }
    }

    fn scratch_dir(&self) -> PathBuf {
        self.run_dir.join("resource-agents")
    }
}

/// Runs agents on this node. Clones share one runner.
#[derive(Clone)]
pub struct AgentRunner {
    inner: Arc<RunnerInner>,
}

struct RunnerInner {
    config: RunnerConfig,
    cgroups: Cgroups,
    journal: Arc<OperationJournal>,
    watches: DeathWatches,
    systemd: Arc<Systemd>,
    catalogue: Catalogue,
    leftovers: LeftoverProcesses,
    presence: AgentPresence,
    machine: LocalMachine,
    guests: guests::GuestHosting,
    /// One piece of work at a time for each set of files.
    file_set_locks: std::sync::Mutex<BTreeMap<FileSetId, Arc<tokio::sync::Mutex<()>>>>,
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

    /// The action did not begin, for a reason that says nothing about the service.
    fn not_run(reason: impl std::fmt::Display) -> Self {
        Self::new(ExecStatus::NotRun, format!("not run: {reason}"))
    }
}

impl AgentRunner {
    /// `deaths` receives an event when an instance ends by itself. The channel may be bounded: an event waits until
    /// there is room, and none is lost.
    pub fn new(config: RunnerConfig, deaths: mpsc::Sender<ProcessDeath>) -> Result<Self, AgentError> {
        let scratch_dir = config.scratch_dir();
        fs::create_dir_all(&scratch_dir)
            .map_err(|source| AgentError::CreateDir { path: scratch_dir.clone(), source })?;
        let journal_dir = config.data_dir.join("journal");
        let journal = OperationJournal::open(journal_dir.clone())
            .map_err(|source| AgentError::CreateDir { path: journal_dir, source })?;
        let run_subdir = |name: &str| config.run_dir.join(name);
        let create_dir_error = |path| move |source| AgentError::CreateDir { path, source };
        let boot_id = journal.boot_id().to_owned();
        let leftovers = LeftoverProcesses::open(run_subdir("leftovers"), boot_id.clone(), &config.socket)
            .map_err(create_dir_error(run_subdir("leftovers")))?;
        let presence =
            AgentPresence::open(run_subdir("agents"), boot_id).map_err(create_dir_error(run_subdir("agents")))?;
        let (journal, systemd) = (Arc::new(journal), Arc::new(Systemd::new()));
        let store = Arc::new(FileSetStore::new(&config.data_dir, &config.run_dir));
        let inner = RunnerInner {
            machine: LocalMachine {
                store,
                systemd: systemd.clone(),
                journal: journal.clone(),
                key_file: config.key_file.clone(),
            },
            file_set_locks: Default::default(),
            guests: Default::default(),
            leftovers,
            presence,
            cgroups: Cgroups::new(config.cgroup_dir.clone(), &config.data_dir),
            journal,
            watches: DeathWatches::new(deaths),
            systemd,
            catalogue: Catalogue::new(config.ocf_root.clone(), config.fence_dirs.clone()),
            config,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Ends the operations that an earlier daemon left running, and waits for their end. Call it before anything else
    /// runs.
    pub async fn clean_up_interrupted_ops(&self) -> Vec<InterruptedOp> {
        let entries = self.inner.journal.clean_up_interrupted(&self.inner.leftovers).await;
        let unit_waits = entries.iter().filter_map(|entry| match &entry.op {
            JournalledOp::Unit { unit, .. } => Some(self.inner.systemd.wait_for_pending_job(unit)),
            JournalledOp::Action { .. } | JournalledOp::Fence { .. } | JournalledOp::Reaction { .. } => None,
        });
        futures_util::future::join_all(unit_waits).await;
        if let Some(stuck) = entries.iter().find(|entry| entry.fate == InterruptedOpFate::Stuck) {
            tracing::error!(op = ?stuck.op, "an operation of an earlier daemon cannot be ended");
        }
        entries
    }

    /// Runs one action to its end.
    pub async fn run(&self, request: AgentRequest) -> AgentOutcome {
        let inner = self.inner.clone();
        // Use a separate task: if the caller drops its future, the action and its journal entry must go on.
        let work = async move {
            match &request.files {
                Some(files) => inner.run_with_files(&request, files).await,
                None => inner.run(request).await,
            }
        };
        match tokio::spawn(work).await {
            Ok(outcome) => outcome,
            Err(error) => AgentOutcome {
                status: ExecStatus::Failed,
                output: format!("the runner failed: {error}"),
                duration: Duration::ZERO,
            },
        }
    }

    /// Sends a request to a fencing device. Like [`Self::run`], it goes on if the caller stops waiting.
    pub async fn fence(&self, request: FenceAgentRequest) -> FenceReport {
        let inner = self.inner.clone();
        let task =
            tokio::spawn(
                async move { fence::run(request, &inner.catalogue, &inner.journal, &inner.config.key_file).await },
            );
        task.await.unwrap_or_else(|error| FenceReport {
            reading: fence::FenceReading::Failed(format!("the runner failed: {error}")),
            output: String::new(),
            duration: Duration::ZERO,
        })
    }

    /// Watches a running instance. [`Self::run`] does this after a start. Call it for instances that the daemon adopts
    /// after a restart.
    pub async fn watch(&self, instance: &InstanceId, agent: &AgentRef) {
        self.inner.watch(instance, agent);
    }

    /// Ends the watch of an instance.
    pub async fn unwatch(&self, instance: &InstanceId) {
        self.inner.watches.unwatch(instance);
    }

    /// The installed agents and their metadata, which this runner caches.
    pub fn catalogue(&self) -> &Catalogue {
        &self.inner.catalogue
    }
}

impl RunnerInner {
    async fn run(&self, request: AgentRequest) -> AgentOutcome {
        let started_at = Instant::now();
        // `journalled`: the action gets a journal entry. `changes`: the action may end processes on purpose.
        let (needs_journal, changes_service) = match request.kind {
            ActionKind::Probe | ActionKind::Monitor => (false, false),
            ActionKind::Notify => (true, false),
            ActionKind::Start
            | ActionKind::Stop
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom
            | ActionKind::Reload => (true, true),
        };
        let was_watched = changes_service && self.watches.unwatch(&request.instance);
        let agent = request.definition.resource.agent.clone();
        let mut redacted_values = Vec::new();
        let on_change = request.files.as_ref().and_then(|files| files.on_change.as_ref());
        let result = match (&agent, on_change) {
            (_, Some(OnChange::Command(command))) => {
                self.run_program(&request, true, files::program_from_command(command, request.timeout)).await
            }
            _ if agent.is_guest() => self.run_guest_action(&request).await,
            (AgentRef::Ocf { provider, name }, _) => match self.decrypt_secrets(&request).await {
                Ok((secrets, missing_secrets_note)) => {
                    redacted_values = secrets::values_to_redact(&secrets);
                    let result = self.run_ocf(&request, provider, name, needs_journal, secrets).await;
                    ActionResult { output: missing_secrets_note + &result.output, ..result }
                }
                Err(reason) => ActionResult::not_run(reason),
            },
            (AgentRef::Systemd { unit }, _) => self.run_unit(&request, unit, on_change, needs_journal).await,
            // The cluster never grants a claim for such an instance. A probe fails, which means that the state is
            // unknown.
            (AgentRef::Foreign { class, .. }, _) => {
                let reason = format!("agents of class `{class}` are planned for, but not run");
                ActionResult::new(ExecStatus::Failed, reason)
            }
        };
        let (status, output) = self.handle_leftovers(&request, &agent, result, changes_service).await;
        redacted_values.extend(ocf::secret_values(&request.definition.resource.params));
        let outcome =
            AgentOutcome { status, output: ocf::redact(output, &redacted_values), duration: started_at.elapsed() };
        if changes_service {
            self.update_watch(&request, &agent, &outcome, was_watched);
        }
        log_outcome(&request, &outcome);
        outcome
    }

    /// Notes what an interrupted operation left behind. Before the instance counts as stopped, ends those leftovers.
    async fn handle_leftovers(
        &self,
        request: &AgentRequest,
        agent: &AgentRef,
        result: ActionResult,
        changes_service: bool,
    ) -> (ExecStatus, String) {
        let ActionResult { status, mut output, survivors } = result;
        if !changes_service {
            // A probe, monitor or notification changes nothing, so its leftovers can be killed at once.
            survivors.iter().for_each(|process| process.kill(Signal::SIGKILL));
        } else if !status.ended_by_itself() {
            self.leftovers.record(&request.instance, &survivors);
        }
        let proves_stop = match request.kind {
            ActionKind::Stop => status == ExecStatus::Exited(0),
            ActionKind::Probe => request.epoch.is_some() && status == ExecStatus::Exited(7),
            ActionKind::Start
            | ActionKind::Monitor
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom
            | ActionKind::Notify
            | ActionKind::Reload => false,
        };
        if !proves_stop || !self.leftovers.has_record(&request.instance) {
            return (status, output);
        }
        let cgroup_dir = match agent {
            AgentRef::Systemd { unit } => self.systemd.cgroup_of(unit).await,
            AgentRef::Ocf { .. } | AgentRef::Foreign { .. } => self.cgroups.top_dir(&request.instance),
        };
        match self.leftovers.terminate(&request.instance, cgroup_dir.as_deref()).await {
            Ok(()) => (status, output),
            Err(error) => {
                output.push('\n');
                output.push_str(&error);
                (ExecStatus::Lingering, output)
            }
        }
    }

    /// Opens the secrets of the agent. The text says which secrets could not be opened.
    ///
    /// A probe and a stop run without the missing secrets, and most agents need no password for them. Otherwise a stop
    /// would fail before it was tried, which leads to fencing, and a node without the service's key could not report
    /// that the service does not run there.
    async fn decrypt_secrets(&self, request: &AgentRequest) -> Result<(DecryptedSecrets, String), String> {
        if request.definition.resource.secrets.is_empty() {
            return Ok((DecryptedSecrets::new(), String::new()));
        }
        let (definition, key_file) = (request.definition.clone(), self.config.key_file.clone());
        let decrypt = move || secrets::decrypt_available(&definition.resource.secrets, &key_file);
        let (decrypted, faults) = tokio::task::spawn_blocking(decrypt).await.map_err(|error| error.to_string())?;
        if faults.is_empty() {
            return Ok((decrypted, String::new()));
        }
        let faults = faults.join("; ");
        match request.kind {
            ActionKind::Probe | ActionKind::Stop => {
                tracing::debug!(resource = %request.instance, op = %request.kind, faults, "run without its secrets");
                Ok((decrypted, format!("(without its secrets: {faults})\n")))
            }
            ActionKind::Start
            | ActionKind::Monitor
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom
            | ActionKind::Notify
            | ActionKind::Reload => {
                tracing::warn!(resource = %request.instance, op = %request.kind, faults, "not run: no secrets");
                Err(faults)
            }
        }
    }

    async fn run_ocf(
        &self,
        request: &AgentRequest,
        provider: &str,
        name: &str,
        needs_journal: bool,
        secrets: DecryptedSecrets,
    ) -> ActionResult {
        let path = self.config.ocf_root.join("resource.d").join(provider).join(name);
        let agent = format!("{provider}:{name}");
        if !path.is_file() {
            let status = self.presence.status_if_missing(&agent, request);
            return ActionResult::new(status, format!("agent `{}` is not on this node", path.display()));
        }
        let program = Program {
            path,
            args: vec![ocf::action_argument(request).to_owned()],
            env: ocf::environment(request, provider, name, &self.ocf_context(&self.config.scratch_dir()), &secrets),
            stdin: None,
            timeout: request.timeout,
            capture: OutputCapture::StdoutAndStderr,
            cgroup: None,
            journal_file: None,
            mount_namespace: None,
        };
        let finished = self.run_program(request, needs_journal, program).await;
        let status = match finished.status {
            // The agent's interpreter is missing.
            ExecStatus::NotInstalled => self.presence.status_if_missing(&agent, request),
            ExecStatus::NotRun => ExecStatus::NotRun,
            exit_status => {
                self.presence.record_run(&agent);
                exit_status
            }
        };
        ActionResult { status, ..finished }
    }

    /// Runs the program of an action in the cgroup of its instance.
    async fn run_program(&self, request: &AgentRequest, needs_journal: bool, program: Program) -> ActionResult {
        let op = JournalledOp::Action { instance: request.instance.clone(), kind: request.kind, epoch: request.epoch };
        let begin_result = if needs_journal { self.journal.begin(op).map(Some) } else { Ok(None) };
        let (entry, journal_file) = match begin_result {
            Ok(begin_result) => begin_result.unzip(),
            Err(error) => return ActionResult::not_run(format!("failed to write the journal: {error}")),
        };
        let cgroup = self.cgroups.open_for_action(&request.instance, request.kind);
        let finished = process::run(Program { cgroup, journal_file, ..program }).await;
        if let Some(entry) = entry {
            entry.finish_after_exit(finished.stuck_child);
        }
        ActionResult { status: finished.status, output: finished.output, survivors: finished.survivors }
    }

    async fn run_unit(
        &self,
        request: &AgentRequest,
        unit: &str,
        on_change: Option<&OnChange>,
        needs_journal: bool,
    ) -> ActionResult {
        let op = JournalledOp::Unit {
            instance: request.instance.clone(),
            kind: request.kind,
            epoch: request.epoch,
            unit: unit.to_owned(),
        };
        let begin_result = if needs_journal { self.journal.begin(op).map(Some) } else { Ok(None) };
        let entry = match begin_result {
            Ok(begin_result) => begin_result,
            Err(error) => return ActionResult::not_run(format!("failed to write the journal: {error}")),
        };
        let (status, output) = match on_change {
            Some(method) => self.systemd.reload_or_restart(unit, *method == OnChange::Reload, request.timeout).await,
            None => self.systemd.run_action(request.kind, unit, request.timeout).await,
        };
        if let Some((entry, _)) = entry {
            entry.finish();
        }
        let has_roles = request.definition.clone.as_ref().is_some_and(|clone| clone.promoted_max.is_some());
        if has_roles
            && matches!(request.kind, ActionKind::Probe | ActionKind::Monitor)
            && status == ExecStatus::Exited(0)
        {
            return self.unit_role_result(&request.instance.resource, unit, output).await;
        }
        ActionResult::new(status, output)
    }

    fn update_watch(&self, request: &AgentRequest, agent: &AgentRef, outcome: &AgentOutcome, was_watched: bool) {
        let succeeded = outcome.succeeded(request.kind);
        let is_running = match request.kind {
            ActionKind::Start
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateFrom
            | ActionKind::Reload => succeeded,
            // A failed stop or `migrate_to` may have left the service running.
            ActionKind::Stop | ActionKind::MigrateTo => !succeeded && was_watched,
            ActionKind::Probe | ActionKind::Monitor | ActionKind::Notify => return,
        };
        if is_running || (was_watched && !succeeded) {
            self.watch(&request.instance, agent);
        } else if request.kind == ActionKind::Stop && succeeded {
            self.cgroups.remove(&request.instance);
        }
    }

    fn watch(&self, instance: &InstanceId, agent: &AgentRef) {
        match agent {
            AgentRef::Foreign { .. } => {}
            _ if agent.is_guest() => self.watch_guest(instance),
            AgentRef::Ocf { .. } => {
                if let Some(cgroup_dir) = self.cgroups.run_dir(instance) {
                    self.watches.watch_cgroup(instance, cgroup_dir);
                }
            }
            AgentRef::Systemd { unit } => {
                let (systemd, unit, watched_instance) = (self.systemd.clone(), unit.clone(), instance.clone());
                self.watches
                    .watch_with(instance, |deaths| async move { systemd.watch(watched_instance, &unit, deaths).await });
            }
        }
    }

    fn ocf_context<'a>(&'a self, scratch_dir: &'a std::path::Path) -> OcfContext<'a> {
        OcfContext {
            ocf_root: &self.config.ocf_root,
            shim_dir: &self.config.shim_dir,
            socket: &self.config.socket,
            scratch_dir,
            extra_env: &self.config.extra_env,
        }
    }
}

/// Logs one line per run. Monitors and probes are frequent, so they are logged at level `debug`.
fn log_outcome(request: &AgentRequest, outcome: &AgentOutcome) {
    let (resource, op) = (&request.instance, request.kind);
    let (epoch, ms) = (request.epoch.map(|epoch| epoch.0), outcome.duration.as_millis() as u64);
    let rc = match outcome.status {
        ExecStatus::Exited(code) => code.to_string(),
        ExecStatus::TimedOut => "timed out".to_owned(),
        ExecStatus::NotInstalled => "not installed".to_owned(),
        ExecStatus::Failed => "failed".to_owned(),
        ExecStatus::NotRun => "not run".to_owned(),
        ExecStatus::Lingering => "leftovers live on".to_owned(),
    };
    match op {
        ActionKind::Monitor | ActionKind::Probe => tracing::debug!(%resource, %op, epoch, rc, ms, "an agent ended"),
        ActionKind::Start
        | ActionKind::Stop
        | ActionKind::Promote
        | ActionKind::Demote
        | ActionKind::MigrateTo
        | ActionKind::MigrateFrom
        | ActionKind::Notify
        | ActionKind::Reload => tracing::info!(%resource, %op, epoch, rc, ms, "an agent ended"),
    }
}
