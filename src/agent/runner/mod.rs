//! Runs actions: the entry point of this module.
//!
//! [`AgentRequest`] → [`Outcome`]. Either an OCF agent does the work, in its cgroup and with a journal entry, or
//! systemd does. After a start, promotion, demotion, reload or `migrate_from`, the runner watches for the death of the
//! service. It ends this watch before any action that may end processes, so that an intended end is never reported as a
//! death.
//!
//! Invariants: an action that has begun runs to its end or its time-out, even if the caller stops waiting for it.

mod guests;
mod with_files;

use super::AgentError;
use super::catalogue::Catalogue;
use super::cgroup::Cgroups;
use super::fence::{self, FenceReport, FenceRequest};
use super::files::{self, Store, ThisMachine};
use super::journal::{Fate, Journal, JournalEntry, JournalledOp, Process};
use super::leftovers::Leftovers;
use super::ocf::{self, Surroundings};
use super::presence::Presence;
use super::process::{self, Capture, Program};
use super::secrets::{self, Opened};
use super::systemd::Systemd;
use super::watch::{Death, Watches};
use hafen_model::{ActionKind, AgentRef, AgentRequest, ExecStatus, InstanceId, NodeId, OnChange, Outcome, SetId};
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
pub struct Config {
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
    pub cgroup: Option<PathBuf>,
    /// Set for every OCF agent. These variables override all others.
    pub extra_env: Vec<(String, String)>,
    /// The folders of fence agents. The first folder that contains the agent is used.
    pub fence_dirs: Vec<PathBuf>,
    /// The file with this node's keys, which open encrypted secrets.
    pub key_file: PathBuf,
}

impl Config {
    /// Debian's default folders, unless [`OCF_ROOT_VARIABLE`] or [`FENCE_DIRS_VARIABLE`] name others.
    pub fn new(data_dir: PathBuf, run_dir: PathBuf, node: NodeId) -> Self {
        Self {
            ocf_root: std::env::var_os(OCF_ROOT_VARIABLE).map_or_else(|| "/usr/lib/ocf".into(), PathBuf::from),
            shim_dir: run_dir.join("shims"),
            socket: data_dir.join("hafen.sock"),
            data_dir,
            run_dir,
            node,
            cgroup: None,
            extra_env: Vec::new(),
            key_file: secrets::key_file(),
            fence_dirs: std::env::var_os(FENCE_DIRS_VARIABLE)
                .map_or_else(|| vec!["/usr/sbin".into()], |dirs| std::env::split_paths(&dirs).collect()),
        }
    }

    fn scratch(&self) -> PathBuf {
        self.run_dir.join("resource-agents")
    }
}

/// Runs agents on this node. Clones share one runner.
#[derive(Clone)]
pub struct Runner {
    shared: Arc<Shared>,
}

struct Shared {
    config: Config,
    cgroups: Cgroups,
    journal: Arc<Journal>,
    watches: Watches,
    systemd: Arc<Systemd>,
    catalogue: Catalogue,
    leftovers: Leftovers,
    presence: Presence,
    machine: ThisMachine,
    guests: guests::Guests,
    /// One piece of work at a time for each set of files.
    turns: std::sync::Mutex<BTreeMap<SetId, Arc<tokio::sync::Mutex<()>>>>,
}

/// The result of one action.
struct Ended {
    status: ExecStatus,
    output: String,
    /// Processes of the action that still run after its time-out.
    left: Vec<Process>,
}

impl Ended {
    fn new(status: ExecStatus, output: String) -> Self {
        Self { status, output, left: Vec::new() }
    }

    /// The action did not begin, for a reason that says nothing about the service.
    fn not_run(why: impl std::fmt::Display) -> Self {
        Self::new(ExecStatus::NotRun, format!("not run: {why}"))
    }
}

impl Runner {
    /// `deaths` receives an event when an instance ends by itself. The channel may be bounded: an event waits until
    /// there is room, and none is lost.
    pub fn new(config: Config, deaths: mpsc::Sender<Death>) -> Result<Self, AgentError> {
        let scratch = config.scratch();
        fs::create_dir_all(&scratch).map_err(|source| AgentError::CreateFolder { path: scratch.clone(), source })?;
        let journal = config.data_dir.join("journal");
        let journal =
            Journal::open(journal.clone()).map_err(|source| AgentError::CreateFolder { path: journal, source })?;
        let folder = |name: &str| config.run_dir.join(name);
        let failed = |path| move |source| AgentError::CreateFolder { path, source };
        let boot = journal.boot().to_owned();
        let leftovers =
            Leftovers::open(folder("leftovers"), boot.clone(), &config.socket).map_err(failed(folder("leftovers")))?;
        let presence = Presence::open(folder("agents"), boot).map_err(failed(folder("agents")))?;
        let (journal, systemd) = (Arc::new(journal), Arc::new(Systemd::new()));
        let store = Arc::new(Store::new(&config.data_dir, &config.run_dir));
        let shared = Shared {
            machine: ThisMachine {
                store,
                systemd: systemd.clone(),
                journal: journal.clone(),
                key_file: config.key_file.clone(),
            },
            turns: Default::default(),
            guests: Default::default(),
            leftovers,
            presence,
            cgroups: Cgroups::find(config.cgroup.clone(), &config.data_dir),
            journal,
            watches: Watches::new(deaths),
            systemd,
            catalogue: Catalogue::new(config.ocf_root.clone(), config.fence_dirs.clone()),
            config,
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Ends the operations that an earlier daemon left running, and waits for their end. Call it before anything else
    /// runs.
    pub async fn settle_journal(&self) -> Vec<JournalEntry> {
        let entries = self.shared.journal.settle(&self.shared.leftovers).await;
        let units = entries.iter().filter_map(|entry| match &entry.op {
            JournalledOp::Unit { unit, .. } => Some(self.shared.systemd.settle(unit)),
            JournalledOp::Action { .. } | JournalledOp::Fence { .. } | JournalledOp::Reaction { .. } => None,
        });
        futures_util::future::join_all(units).await;
        if let Some(stuck) = entries.iter().find(|entry| entry.fate == Fate::Stuck) {
            tracing::error!(op = ?stuck.op, "an operation of an earlier daemon cannot be ended");
        }
        entries
    }

    /// Runs one action to its end.
    pub async fn run(&self, request: AgentRequest) -> Outcome {
        let shared = self.shared.clone();
        // Use a separate task: if the caller drops its future, the action and its journal entry must go on.
        let work = async move {
            match &request.files {
                Some(with) => shared.run_with_files(&request, with).await,
                None => shared.run(request).await,
            }
        };
        match tokio::spawn(work).await {
            Ok(outcome) => outcome,
            Err(error) => Outcome {
                status: ExecStatus::Failed,
                output: format!("the runner failed: {error}"),
                duration: Duration::ZERO,
            },
        }
    }

    /// Sends a request to a fencing device. Like [`Self::run`], it goes on if the caller stops waiting.
    pub async fn fence(&self, request: FenceRequest) -> FenceReport {
        let shared = self.shared.clone();
        let task = tokio::spawn(async move {
            fence::run(request, &shared.catalogue, &shared.journal, &shared.config.key_file).await
        });
        task.await.unwrap_or_else(|error| FenceReport {
            reading: fence::FenceReading::Failed(format!("the runner failed: {error}")),
            output: String::new(),
            duration: Duration::ZERO,
        })
    }

    /// Watches a running instance. [`Self::run`] does this after a start. Call it for instances that the daemon adopts
    /// after a restart.
    pub async fn watch(&self, instance: &InstanceId, agent: &AgentRef) {
        self.shared.watch(instance, agent);
    }

    /// Ends the watch of an instance.
    pub async fn unwatch(&self, instance: &InstanceId) {
        self.shared.watches.disarm(instance);
    }

    /// The installed agents and their metadata, which this runner caches.
    pub fn catalogue(&self) -> &Catalogue {
        &self.shared.catalogue
    }
}

impl Shared {
    async fn run(&self, request: AgentRequest) -> Outcome {
        let began = Instant::now();
        // `journalled`: the action gets a journal entry. `changes`: the action may end processes on purpose.
        let (journalled, changes) = match request.kind {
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
        let was_watched = changes && self.watches.disarm(&request.instance);
        let agent = request.definition.resource.agent.clone();
        let mut hidden = Vec::new();
        let reaction = request.files.as_ref().and_then(|with| with.reaction.as_ref());
        let ended = match (&agent, reaction) {
            (_, Some(OnChange::Command(command))) => {
                self.run_program(&request, true, files::program(command, request.timeout)).await
            }
            _ if agent.is_guest() => self.run_guest(&request).await,
            (AgentRef::Ocf { provider, name }, _) => match self.open_secrets(&request).await {
                Ok((secrets, without)) => {
                    hidden = secrets::hidden(&secrets);
                    let ended = self.run_ocf(&request, provider, name, journalled, secrets).await;
                    Ended { output: without + &ended.output, ..ended }
                }
                Err(why) => Ended::not_run(why),
            },
            (AgentRef::Systemd { unit }, _) => self.run_unit(&request, unit, reaction, journalled).await,
            // The cluster never grants a claim for such an instance. A probe fails, which means that the state is
            // unknown.
            (AgentRef::Foreign { class, .. }, _) => {
                let why = format!("agents of class `{class}` are planned for, but not run");
                Ended::new(ExecStatus::Failed, why)
            }
        };
        let (status, output) = self.settle(&request, &agent, ended, changes).await;
        hidden.extend(ocf::secret_values(&request.definition.resource.params));
        let outcome = Outcome { status, output: ocf::scrub(output, &hidden), duration: began.elapsed() };
        if changes {
            self.after_change(&request, &agent, &outcome, was_watched);
        }
        log(&request, &outcome);
        outcome
    }

    /// Notes what an interrupted operation left behind. Before the instance counts as stopped, ends those leftovers.
    async fn settle(
        &self,
        request: &AgentRequest,
        agent: &AgentRef,
        ended: Ended,
        changes: bool,
    ) -> (ExecStatus, String) {
        let Ended { status, mut output, left } = ended;
        if !changes {
            // A probe, monitor or notification changes nothing, so its leftovers can be killed at once.
            left.iter().for_each(|process| process.kill(Signal::SIGKILL));
        } else if !status.ended_by_itself() {
            self.leftovers.note(&request.instance, &left);
        }
        let stopped = match request.kind {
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
        if !stopped || !self.leftovers.is_noted(&request.instance) {
            return (status, output);
        }
        let folder = match agent {
            AgentRef::Systemd { unit } => self.systemd.cgroup_of(unit).await,
            AgentRef::Ocf { .. } | AgentRef::Foreign { .. } => self.cgroups.whole_folder(&request.instance),
        };
        match self.leftovers.end(&request.instance, folder.as_deref()).await {
            Ok(()) => (status, output),
            Err(what) => {
                output.push('\n');
                output.push_str(&what);
                (ExecStatus::Lingering, output)
            }
        }
    }

    /// Opens the secrets of the agent. The text says which secrets could not be opened.
    ///
    /// A probe and a stop run without the missing secrets, and most agents need no password for them. Otherwise a stop
    /// would fail before it was tried, which leads to fencing, and a node without the service's key could not report
    /// that the service does not run there.
    async fn open_secrets(&self, request: &AgentRequest) -> Result<(Opened, String), String> {
        if request.definition.resource.secrets.is_empty() {
            return Ok((Opened::new(), String::new()));
        }
        let (definition, key_file) = (request.definition.clone(), self.config.key_file.clone());
        let open = move || secrets::open_what_can_be(&definition.resource.secrets, &key_file);
        let (opened, faults) = tokio::task::spawn_blocking(open).await.map_err(|error| error.to_string())?;
        if faults.is_empty() {
            return Ok((opened, String::new()));
        }
        let faults = faults.join("; ");
        match request.kind {
            ActionKind::Probe | ActionKind::Stop => {
                tracing::debug!(resource = %request.instance, op = %request.kind, faults, "run without its secrets");
                Ok((opened, format!("(without its secrets: {faults})\n")))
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
        journalled: bool,
        secrets: Opened,
    ) -> Ended {
        let path = self.config.ocf_root.join("resource.d").join(provider).join(name);
        let agent = format!("{provider}:{name}");
        if !path.is_file() {
            let status = self.presence.missing(&agent, request);
            return Ended::new(status, format!("agent `{}` is not on this node", path.display()));
        }
        let program = Program {
            path,
            args: vec![ocf::argument_of(request).to_owned()],
            env: ocf::environment(request, provider, name, &self.surroundings(&self.config.scratch()), &secrets),
            input: None,
            timeout: request.timeout,
            capture: Capture::Both,
            cgroup: None,
            journal: None,
            view: None,
        };
        let finished = self.run_program(request, journalled, program).await;
        let status = match finished.status {
            // The agent's interpreter is missing.
            ExecStatus::NotInstalled => self.presence.missing(&agent, request),
            ExecStatus::NotRun => ExecStatus::NotRun,
            ended => {
                self.presence.runs(&agent);
                ended
            }
        };
        Ended { status, ..finished }
    }

    /// Runs the program of an action in the cgroup of its instance.
    async fn run_program(&self, request: &AgentRequest, journalled: bool, program: Program) -> Ended {
        let op = JournalledOp::Action { instance: request.instance.clone(), kind: request.kind, epoch: request.epoch };
        let begun = if journalled { self.journal.begin(op).map(Some) } else { Ok(None) };
        let (entry, journal) = match begun {
            Ok(begun) => begun.unzip(),
            Err(error) => return Ended::not_run(format!("failed to write the journal: {error}")),
        };
        let cgroup = self.cgroups.place(&request.instance, request.kind);
        let finished = process::run(Program { cgroup, journal, ..program }).await;
        if let Some(entry) = entry {
            entry.done_with(finished.lingering);
        }
        Ended { status: finished.status, output: finished.output, left: finished.left }
    }

    async fn run_unit(
        &self,
        request: &AgentRequest,
        unit: &str,
        reaction: Option<&OnChange>,
        journalled: bool,
    ) -> Ended {
        let op = JournalledOp::Unit {
            instance: request.instance.clone(),
            kind: request.kind,
            epoch: request.epoch,
            unit: unit.to_owned(),
        };
        let begun = if journalled { self.journal.begin(op).map(Some) } else { Ok(None) };
        let entry = match begun {
            Ok(begun) => begun,
            Err(error) => return Ended::not_run(format!("failed to write the journal: {error}")),
        };
        let (status, output) = match reaction {
            Some(how) => self.systemd.renew(unit, *how == OnChange::Reload, request.timeout).await,
            None => self.systemd.act(request.kind, unit, request.timeout).await,
        };
        if let Some((entry, _)) = entry {
            entry.done();
        }
        let has_roles = request.definition.clone.as_ref().is_some_and(|clone| clone.promoted_max.is_some());
        if has_roles
            && matches!(request.kind, ActionKind::Probe | ActionKind::Monitor)
            && status == ExecStatus::Exited(0)
        {
            return self.role_of_unit(&request.instance.resource, unit, output).await;
        }
        Ended::new(status, output)
    }

    fn after_change(&self, request: &AgentRequest, agent: &AgentRef, outcome: &Outcome, was_watched: bool) {
        let done = outcome.succeeded(request.kind);
        let runs_now = match request.kind {
            ActionKind::Start
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateFrom
            | ActionKind::Reload => done,
            // A failed stop or `migrate_to` may have left the service running.
            ActionKind::Stop | ActionKind::MigrateTo => !done && was_watched,
            ActionKind::Probe | ActionKind::Monitor | ActionKind::Notify => return,
        };
        if runs_now || (was_watched && !done) {
            self.watch(&request.instance, agent);
        } else if request.kind == ActionKind::Stop && done {
            self.cgroups.remove(&request.instance);
        }
    }

    fn watch(&self, instance: &InstanceId, agent: &AgentRef) {
        match agent {
            AgentRef::Foreign { .. } => {}
            _ if agent.is_guest() => self.watch_guest(instance),
            AgentRef::Ocf { .. } => {
                if let Some(folder) = self.cgroups.run_folder(instance) {
                    self.watches.arm(instance, folder);
                }
            }
            AgentRef::Systemd { unit } => {
                let (systemd, unit, watched) = (self.systemd.clone(), unit.clone(), instance.clone());
                self.watches.arm_with(instance, |deaths| async move { systemd.watch(watched, &unit, deaths).await });
            }
        }
    }

    fn surroundings<'a>(&'a self, scratch: &'a std::path::Path) -> Surroundings<'a> {
        Surroundings {
            ocf_root: &self.config.ocf_root,
            shim_dir: &self.config.shim_dir,
            socket: &self.config.socket,
            scratch,
            extra: &self.config.extra_env,
        }
    }
}

/// Logs one line per run. Monitors and probes are frequent, so they are logged at level `debug`.
fn log(request: &AgentRequest, outcome: &Outcome) {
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
