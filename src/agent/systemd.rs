//! systemd units as resources, over D-Bus.
//!
//! An action on a unit returns a status and an output text. The status uses the exit codes of OCF (0 running, 7
//! stopped, 1 failed, 5 not installed). Start and stop wait for the end of systemd's job. When a watched unit stops
//! being active, a [`ProcessDeath`] is sent.
//!
//! Before hafen starts a unit, it writes a drop-in below `/run/systemd/system` (gone at the next boot). `Restart=no`
//! prevents that systemd and hafen both restart the unit. `Before=hafen.service` makes a shutdown of the host stop
//! hafen first, and hafen then stops the unit at its place in the order. systemd would start a unit that is enabled at
//! boot without asking the cluster. So a node where the unit is enabled, and does not run, counts as a node where the
//! unit is not installed. If such an enabled unit does run, the output of its monitor contains a warning.
//!
//! Not here: migration, which units do not have, and promotion. A unit is promoted by loading other configuration
//! files, which `runner` handles.

use crate::exit_watcher::ProcessDeath;
use futures_util::StreamExt;
use hafen_model::compat::{ProblemWithFix, THIS_NODE_PHRASE};
use hafen_model::{ActionKind, ExecStatus, InstanceId, OperationSettings};
use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::{Mutex, mpsc};

use zbus::{Connection, MatchRule, MessageStream, OwnedObjectPath, OwnedVariant};

const SYSTEMD_BUS_NAME: &str = "org.freedesktop.systemd1";
const MANAGER_PATH: &str = "/org/freedesktop/systemd1";
const MANAGER_INTERFACE: &str = "org.freedesktop.systemd1.Manager";
const UNIT_INTERFACE: &str = "org.freedesktop.systemd1.Unit";
const SERVICE_INTERFACE: &str = "org.freedesktop.systemd1.Service";
const PROPERTIES_INTERFACE: &str = "org.freedesktop.DBus.Properties";
/// systemd creates this directory if it runs as process 1 (sd_booted(3)).
const RUNTIME_UNIT_DIR: &str = "/run/systemd/system";
/// Drop-ins apply in the order of their names, and this one must come after `override.conf`.
const DROP_IN_FILE: &str = "zz-hafen.conf";
/// Extra time that hafen waits beyond a unit's own stop time-out, so that systemd can kill the remaining processes.
const UNIT_STOP_TIMEOUT_MARGIN: Duration = Duration::from_secs(10);
/// The upper limit for a unit's stop time-out, which may be `infinity`. A failover cannot wait for ever.
const MAX_STOP_TIMEOUT: Duration = Duration::from_secs(3600);
/// Pause before the next try after the connection to the bus was lost.
const RECONNECT_PAUSE: Duration = Duration::from_secs(2);
/// Time-out for reading a property of a unit.
const PROPERTY_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long hafen waits for a systemd job that was queued before the daemon restarted. It also limits queries and
/// `daemon-reload`.
const JOB_WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The connection to this node's systemd, opened at its first use.
pub struct Systemd {
    bus: Mutex<Option<Connection>>,
    /// Allows one `daemon-reload` at a time, because each one makes systemd read all units of the machine again.
    daemon_reload_lock: Mutex<DaemonReloadState>,
    unit_dir: PathBuf,
}

/// Whether systemd has read the drop-ins that this daemon has written.
#[derive(Default)]
struct DaemonReloadState {
    /// A drop-in was written, and no reload has succeeded since.
    needs_daemon_reload: bool,
}

impl DaemonReloadState {
    /// Writes the drop-in of a unit, and awaits `reload` unless systemd has read all drop-ins already.
    async fn install_drop_in(
        &mut self,
        dir: PathBuf,
        unit: &str,
        reload: impl Future<Output = Result<(), SystemdError>>,
    ) -> Result<(), SystemdError> {
        match write_drop_in(&dir, unit) {
            Ok(DropInWriteOutcome::Changed) => self.needs_daemon_reload = true,
            Ok(DropInWriteOutcome::Unchanged) => {}
            Err(cause) => return Err(SystemdError::WriteDropIn { dir, cause }),
        }
        if self.needs_daemon_reload {
            reload.await?;
            self.needs_daemon_reload = false;
        }
        Ok(())
    }
}

/// Why a request to systemd failed. A message includes its cause, because it is reported as one line.
#[derive(Debug, thiserror::Error)]
pub enum SystemdError {
    #[error("systemd is not running on {}, so it can run no systemd unit", THIS_NODE_PHRASE)]
    NotRunning,
    #[error("failed to connect to the system bus: {0}")]
    Connect(Box<zbus::Error>),
    #[error("systemd did not answer: {0}")]
    Call(Box<zbus::Error>),
    #[error("systemd does not answer")]
    TimedOut,
    #[error(transparent)]
    InvalidProperty(Box<dyn std::error::Error + Send + Sync>),
    #[error("failed to write `{}`: {cause}", dir.display())]
    WriteDropIn { dir: PathBuf, cause: io::Error },
    #[error("the connection to systemd ended")]
    Disconnected,
    #[error("the connection to systemd ended; the job may still run")]
    DisconnectedDuringJob,
    /// The error happened after systemd may have accepted a job.
    #[error(transparent)]
    AfterJobRequestSent(Box<SystemdError>),
}

impl SystemdError {
    fn mark_job_request_sent(self) -> Self {
        Self::AfterJobRequestSent(Box::new(self))
    }

    /// The status of an action that ended with this error.
    fn status(&self) -> ExecStatus {
        match self {
            Self::NotRunning => ExecStatus::NotInstalled,
            // Nothing was begun, and the unit's state is unknown.
            Self::Connect(_) | Self::Call(_) | Self::InvalidProperty(_) | Self::WriteDropIn { .. } => {
                ExecStatus::NotRun
            }
            // systemd may have got the request, and its result is unknown.
            Self::TimedOut | Self::Disconnected | Self::DisconnectedDuringJob | Self::AfterJobRequestSent(_) => {
                ExecStatus::Failed
            }
        }
    }
}

impl From<zbus::Error> for SystemdError {
    fn from(error: zbus::Error) -> Self {
        Self::Call(Box::new(error))
    }
}

/// How a running unit is made to read its files again.
#[derive(Debug, Clone, Copy)]
pub enum ReloadMethod {
    Reload,
    Restart,
}

/// The status and the output of an action.
type UnitActionResult = (ExecStatus, String);

impl Systemd {
    pub fn new() -> Self {
        Self { bus: Mutex::new(None), daemon_reload_lock: Mutex::default(), unit_dir: RUNTIME_UNIT_DIR.into() }
    }

    /// Runs an action on a unit, within the time-out.
    pub async fn run_action(&self, kind: ActionKind, unit: &str, timeout: Duration) -> UnitActionResult {
        let unit = full_unit_name(unit);
        let timeout = match kind {
            ActionKind::Stop if timeout == OperationSettings::SYSTEMD_STOP_TIMEOUT => {
                timeout.max(self.stop_timeout(&unit).await)
            }
            _ => timeout,
        };
        let work = async {
            match kind {
                ActionKind::Probe | ActionKind::Monitor => self.probe(&unit, kind).await,
                ActionKind::Start => self.start(&unit).await,
                ActionKind::Stop => self.stop(&unit).await,
                // OCF 1.1, exit status 3: the action is not implemented.
                ActionKind::Promote
                | ActionKind::Demote
                | ActionKind::MigrateTo
                | ActionKind::MigrateFrom
                | ActionKind::Reload => Ok((ExecStatus::Exited(3), format!("a systemd unit has no {kind}"))),
                // A unit cannot receive notifications. Report success, because a clone with `notify` sends them anyway.
                ActionKind::Notify => Ok((ExecStatus::Exited(0), String::new())),
            }
        };
        self.run_with_timeout(&unit, timeout, work).await
    }

    /// Makes a running unit read its files again, by a reload or by a restart.
    pub async fn reload_or_restart(&self, unit: &str, method: ReloadMethod, timeout: Duration) -> UnitActionResult {
        let unit = full_unit_name(unit);
        let work = async {
            let bus = self.bus().await?;
            let (action, method) = match method {
                ReloadMethod::Reload => ("reload", "ReloadUnit"),
                ReloadMethod::Restart => ("restart", "RestartUnit"),
            };
            // Reset systemd's start rate limit (`StartLimitBurst`), so that restarts for a promotion or demotion cannot
            // hit it.
            reset_failed(&bus, &unit).await;
            let result = self.run_job(&bus, method, &unit, "replace").await?;
            let state = SystemdUnitState::load(&bus, &unit).await.map_err(SystemdError::mark_job_request_sent)?;
            Ok(state.action_result_after_job(action, &unit, &result))
        };
        self.run_with_timeout(&unit, timeout, work).await
    }

    /// The `InvocationID` of a unit, which changes with every start. None if the unit does not run.
    pub async fn invocation_id(&self, unit: &str) -> Result<Option<String>, SystemdError> {
        query_systemd_or_default(async {
            let state = SystemdUnitState::load(&self.bus().await?, &full_unit_name(unit)).await?;
            match state.active_state.as_str() {
                "inactive" | "failed" => Ok(None),
                _ => Ok(Some(state.invocation_id)),
            }
        })
        .await
    }

    /// Makes systemd read the files of its units again.
    pub async fn reload_units(&self) -> Result<(), SystemdError> {
        let _reload_guard = self.daemon_reload_lock.lock().await;
        query_systemd_or_default(self.daemon_reload()).await
    }

    async fn daemon_reload(&self) -> Result<(), SystemdError> {
        let bus = self.bus().await?;
        bus.call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), "Reload", &()).await?;
        Ok(())
    }

    async fn run_with_timeout(
        &self,
        unit: &str,
        timeout: Duration,
        work: impl Future<Output = Result<UnitActionResult, SystemdError>>,
    ) -> UnitActionResult {
        match tokio::time::timeout(timeout, work).await {
            Ok(Ok(result)) => result,
            Ok(Err(error)) => (error.status(), error.to_string()),
            Err(_) => (ExecStatus::TimedOut, self.cancel_job(unit, timeout).await),
        }
    }

    /// Sends a [`ProcessDeath`] when the unit is no longer active, and then ends.
    pub async fn watch(&self, instance: InstanceId, unit: &str, deaths: mpsc::Sender<ProcessDeath>) {
        let unit = full_unit_name(unit);
        // A unit that already ran when the daemon started may lack hafen's drop-in, which sets `Restart=no`.
        if let Err(error) = self.install_drop_in(&unit).await {
            tracing::warn!(%instance, unit, why = error.to_string(), "the unit may restart by itself");
        }
        loop {
            match self.wait_until_inactive(&unit).await {
                Ok(state) => {
                    let what = format!("unit {unit} is {state}");
                    tracing::info!(%instance, what, "a process of an instance ended");
                    let _ = deaths.send(ProcessDeath { instance, description: what }).await;
                    return;
                }
                Err(error) => {
                    tracing::debug!(%instance, unit, why = error.to_string(), "lost the connection while watching a unit");
                    tokio::time::sleep(RECONNECT_PAUSE).await;
                }
            }
        }
    }

    /// Waits until systemd has no job for the unit. This is needed if a daemon died while it started or stopped the
    /// unit.
    pub async fn wait_for_pending_job(&self, unit: &str) {
        let unit = full_unit_name(unit);
        let work = async {
            let bus = self.bus().await?;
            let path = load_unit(&bus, &unit).await?;
            let mut changes = subscribe_to_unit_changes(&bus, &path).await?;
            while pending_job_id(&bus, &path).await? != 0 {
                changes.next().await;
            }
            Ok::<(), SystemdError>(())
        };
        match tokio::time::timeout(JOB_WAIT_TIMEOUT, work).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(unit, why = error.to_string(), "cannot wait for a job"),
            Err(_) => tracing::warn!(unit, "a job of an earlier daemon has not ended"),
        }
    }

    async fn probe(&self, unit: &str, kind: ActionKind) -> Result<UnitActionResult, SystemdError> {
        let bus = self.bus().await?;
        let path = load_unit(&bus, unit).await?;
        let mut changes = subscribe_to_unit_changes(&bus, &path).await?;
        loop {
            let state = SystemdUnitState::read(&bus, &path).await?;
            if let Some(result) = state.monitor_result(unit, kind) {
                return Ok(result);
            }
            // The unit is starting or stopping, so wait for the next change. The time-out of the action limits this
            // wait.
            changes.next().await;
        }
    }

    async fn start(&self, unit: &str) -> Result<UnitActionResult, SystemdError> {
        let bus = self.bus().await?;
        let path = load_unit(&bus, unit).await?;
        let state = SystemdUnitState::read(&bus, &path).await?;
        // A unit that already runs counts as started, even if the cluster could not start it.
        if state.active_state != "active"
            && let Some(result) = state.result_if_unit_unusable(unit)
        {
            return Ok(result);
        }
        self.install_drop_in(unit).await?;
        let result = self.run_job(&bus, "StartUnit", unit, "replace").await?;
        let state = SystemdUnitState::read(&bus, &path).await.map_err(SystemdError::mark_job_request_sent)?;
        Ok(state.action_result_after_job("start", unit, &result))
    }

    async fn stop(&self, unit: &str) -> Result<UnitActionResult, SystemdError> {
        let bus = self.bus().await?;
        let path = load_unit(&bus, unit).await?;
        let state = SystemdUnitState::read(&bus, &path).await?;
        if state.load_state == "not-found" && state.active_state == "inactive" {
            // OCF 1.1: stopping a unit that is not installed succeeds. If only the unit's file was removed, the unit
            // may still run.
            return Ok((ExecStatus::Exited(0), format!("unit {unit} is not on {THIS_NODE_PHRASE}")));
        }
        // During a shutdown of the host, systemd already has a stop job for this unit. That job waits for hafen, and
        // hafen waits for this stop. The job mode `ignore-dependencies` breaks this deadlock: the unit then stops
        // without waiting for hafen.
        let mode = if is_shutting_down(&bus).await? { "ignore-dependencies" } else { "replace" };
        let result = self.run_job(&bus, "StopUnit", unit, mode).await?;
        // A failed unit stays `failed` after a stop. Its failure was already reported, so reset the state. Otherwise
        // the same failure would be counted again.
        reset_failed(&bus, unit).await;
        let state = SystemdUnitState::read(&bus, &path).await?;
        Ok(match state.active_state.as_str() {
            "inactive" | "failed" => (ExecStatus::Exited(0), String::new()),
            _ => (ExecStatus::Exited(1), format!("stop of {unit}: job {result}, now {state}")),
        })
    }

    /// Queues a job and waits for its result: `done`, `failed`, `canceled`, `timeout`, `dependency`, `skipped`.
    async fn run_job(
        &self,
        bus: &Connection,
        method: &'static str,
        unit: &str,
        mode: &'static str,
    ) -> Result<String, SystemdError> {
        let rule =
            MatchRule::builder().msg_type(zbus::message::Type::Signal).path(MANAGER_PATH).interface(MANAGER_INTERFACE);
        let mut removed_jobs = MessageStream::for_match_rule(rule.member("JobRemoved").build()?, bus, None).await?;
        let body = (unit, mode);
        let reply = bus.call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), method, &body).await;
        let reply = reply.map_err(|error| SystemdError::from(error).mark_job_request_sent())?;
        let job_result = async {
            let job: OwnedObjectPath = reply.body().deserialize()?;
            while let Some(message) = removed_jobs.next().await {
                let message = message?;
                let (_, path, _, result): (u32, OwnedObjectPath, String, String) = message.body().deserialize()?;
                if path == job {
                    return Ok(result);
                }
            }
            Err(SystemdError::DisconnectedDuringJob)
        };
        job_result.await.map_err(SystemdError::mark_job_request_sent)
    }

    /// The cgroup of a unit's processes, if systemd knows one. A stop with `KillMode=process` may leave processes
    /// there.
    pub async fn cgroup_of(&self, unit: &str) -> Option<PathBuf> {
        let cgroup_path = String::try_from(self.service_property(&full_unit_name(unit), "ControlGroup").await?).ok()?;
        if cgroup_path.is_empty() {
            return None;
        }
        Some(super::cgroup::mount_point()?.join(cgroup_path.trim_start_matches('/')))
    }

    /// How long systemd may take to stop a unit, including the time to kill it. Zero if `TimeoutStopUSec` cannot be
    /// read.
    async fn stop_timeout(&self, unit: &str) -> Duration {
        let micros = self.service_property(unit, "TimeoutStopUSec").await.and_then(|value| u64::try_from(value).ok());
        micros.map_or(Duration::ZERO, |micros| {
            Duration::from_micros(micros).min(MAX_STOP_TIMEOUT) + UNIT_STOP_TIMEOUT_MARGIN
        })
    }

    /// Reads a D-Bus property of a service unit. Returns None if the unit is not a service, or if systemd did not
    /// answer.
    async fn service_property(&self, unit: &str, property: &'static str) -> Option<OwnedVariant> {
        let query = async {
            let bus = self.bus().await?;
            let path = load_unit(&bus, unit).await?;
            let body = (SERVICE_INTERFACE, property);
            let reply =
                bus.call_method(Some(SYSTEMD_BUS_NAME), &path, Some(PROPERTIES_INTERFACE), "Get", &body).await?;
            Ok::<OwnedVariant, SystemdError>(reply.body().deserialize()?)
        };
        tokio::time::timeout(PROPERTY_READ_TIMEOUT, query).await.ok()?.ok()
    }

    /// Cancels the unit's job after a time-out, so that systemd does not finish it later without the cluster's
    /// knowledge.
    async fn cancel_job(&self, unit: &str, timeout: Duration) -> String {
        let cancel = async {
            let bus = self.bus().await?;
            let job = pending_job_id(&bus, &load_unit(&bus, unit).await?).await?;
            if job != 0 {
                bus.call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), "CancelJob", &(job,))
                    .await?;
            }
            Ok::<(), SystemdError>(())
        };
        // Ignore a failure, and wait only briefly: systemd itself may hang.
        let _ = tokio::time::timeout(Duration::from_secs(1), cancel).await;
        format!("{unit} did not reach the wanted state within {} ms", timeout.as_millis())
    }

    async fn wait_until_inactive(&self, unit: &str) -> Result<String, SystemdError> {
        let bus = self.bus().await?;
        let path = load_unit(&bus, unit).await?;
        let mut changes = subscribe_to_unit_changes(&bus, &path).await?;
        loop {
            let state = SystemdUnitState::read(&bus, &path).await?;
            match state.active_state.as_str() {
                "active" | "reloading" | "activating" => {}
                _ => return Ok(state.to_string()),
            }
            if changes.next().await.is_none() {
                return Err(SystemdError::Disconnected);
            }
        }
    }

    async fn install_drop_in(&self, unit: &str) -> Result<(), SystemdError> {
        let dir = self.unit_dir.join(format!("{unit}.d"));
        self.daemon_reload_lock.lock().await.install_drop_in(dir, unit, self.daemon_reload()).await
    }

    async fn bus(&self) -> Result<Connection, SystemdError> {
        let mut cached_bus = self.bus.lock().await;
        if let Some(bus) = cached_bus.as_ref().filter(|bus| !bus.is_closed()) {
            return Ok(bus.clone());
        }
        if !self.unit_dir.is_dir() {
            return Err(SystemdError::NotRunning);
        }
        let bus = Connection::system().await.map_err(|error| SystemdError::Connect(Box::new(error)))?;
        // Without this call systemd sends no signals about its units and jobs.
        bus.call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), "Subscribe", &()).await?;
        *cached_bus = Some(bus.clone());
        Ok(bus)
    }
}

/// systemd's description of a unit.
#[derive(Default)]
struct SystemdUnitState {
    load_state: String,
    active_state: String,
    sub_state: String,
    unit_file_state: String,
    wanted_by: Vec<String>,
    invocation_id: String,
}

impl std::fmt::Display for SystemdUnitState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.active_state, self.sub_state)
    }
}

impl SystemdUnitState {
    async fn load(bus: &Connection, unit: &str) -> Result<Self, SystemdError> {
        Self::read(bus, &load_unit(bus, unit).await?).await
    }

    async fn read(bus: &Connection, path: &OwnedObjectPath) -> Result<Self, SystemdError> {
        let reply = bus
            .call_method(Some(SYSTEMD_BUS_NAME), path, Some(PROPERTIES_INTERFACE), "GetAll", &(UNIT_INTERFACE,))
            .await?;
        let mut properties: HashMap<String, OwnedVariant> = reply.body().deserialize()?;
        let wanted_by = properties.remove("WantedBy").and_then(|value| Vec::try_from(value).ok()).unwrap_or_default();
        let id: Vec<u8> =
            properties.remove("InvocationID").and_then(|value| Vec::try_from(value).ok()).unwrap_or_default();
        let mut take_string =
            |name: &str| properties.remove(name).and_then(|value| String::try_from(value).ok()).unwrap_or_default();
        Ok(Self {
            load_state: take_string("LoadState"),
            active_state: take_string("ActiveState"),
            sub_state: take_string("SubState"),
            unit_file_state: take_string("UnitFileState"),
            wanted_by,
            invocation_id: id.iter().map(|byte| format!("{byte:02x}")).collect(),
        })
    }

    /// The result of an action whose systemd job (start, reload or restart) should have left the unit running.
    fn action_result_after_job(&self, action: &str, unit: &str, result: &str) -> UnitActionResult {
        match (result, self.active_state.as_str()) {
            ("done", "active" | "reloading") => (ExecStatus::Exited(0), String::new()),
            _ => (ExecStatus::Exited(1), format!("{action} of {unit}: job {result}, now {self}")),
        }
    }

    /// The "not installed" result for a unit that is missing, masked or enabled at boot. None if the cluster can run
    /// the unit on this node.
    fn result_if_unit_unusable(&self, unit: &str) -> Option<UnitActionResult> {
        let reason = match self.load_state.as_str() {
            "not-found" => format!("unit {unit} is not on {THIS_NODE_PHRASE}"),
            "masked" => format!("unit {unit} is masked on {THIS_NODE_PHRASE}"),
            _ => self.enabled_at_boot_warning(unit)?,
        };
        Some((ExecStatus::NotInstalled, reason))
    }

    /// The message if systemd starts the unit at boot, without asking the cluster.
    fn enabled_at_boot_warning(&self, unit: &str) -> Option<String> {
        // For a SysV init script, `UnitFileState` is always `generated`. So `WantedBy` must show whether it is enabled.
        let is_enabled_init_script =
            self.unit_file_state == "generated" && self.wanted_by.iter().any(|target| target == "multi-user.target");
        if !is_enabled_init_script && !matches!(self.unit_file_state.as_str(), "enabled" | "enabled-runtime") {
            return None;
        }
        let problem = format!("unit {unit} is enabled at boot, so systemd would start it beside the cluster");
        Some(ProblemWithFix { problem: &problem, command: Some(&format!("systemctl disable {unit}")) }.to_string())
    }

    /// The answer of a monitor or probe. None while the unit is starting or stopping.
    fn monitor_result(&self, unit: &str, kind: ActionKind) -> Option<UnitActionResult> {
        match self.active_state.as_str() {
            // A running unit counts as healthy even if it is enabled at boot. The output then only warns about that.
            "active" | "reloading" => {
                Some((ExecStatus::Exited(0), self.enabled_at_boot_warning(unit).unwrap_or_default()))
            }
            "activating" | "deactivating" | "maintenance" | "refreshing" => None,
            // A failed unit has no processes, so a probe reports it as stopped. A monitor reports the failure.
            "failed" if kind == ActionKind::Monitor => Some((ExecStatus::Exited(1), format!("unit {unit} is {self}"))),
            _ => self
                .result_if_unit_unusable(unit)
                .or_else(|| Some((ExecStatus::Exited(7), format!("unit {unit} is {self}")))),
        }
    }
}

/// Awaits a request to systemd, with a time-out. On a machine without systemd, returns `T::default()`.
async fn query_systemd_or_default<T: Default>(
    work: impl Future<Output = Result<T, SystemdError>>,
) -> Result<T, SystemdError> {
    match tokio::time::timeout(JOB_WAIT_TIMEOUT, work).await {
        Ok(Err(SystemdError::NotRunning)) => Ok(T::default()),
        Ok(result) => result,
        Err(_) => Err(SystemdError::TimedOut),
    }
}

async fn reset_failed(bus: &Connection, unit: &str) {
    // Ignore an error: the call fails for a unit that is not loaded, and such a unit has no failed state to reset.
    let _ = bus
        .call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), "ResetFailedUnit", &(unit,))
        .await;
}

async fn load_unit(bus: &Connection, unit: &str) -> Result<OwnedObjectPath, SystemdError> {
    let reply =
        bus.call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), "LoadUnit", &(unit,)).await?;
    Ok(reply.body().deserialize()?)
}

async fn subscribe_to_unit_changes(bus: &Connection, path: &OwnedObjectPath) -> Result<MessageStream, SystemdError> {
    let rule = MatchRule::builder().msg_type(zbus::message::Type::Signal).path(path).interface(PROPERTIES_INTERFACE);
    Ok(MessageStream::for_match_rule(rule.member("PropertiesChanged").build()?, bus, None).await?)
}

/// Whether the host is shutting down.
async fn is_shutting_down(bus: &Connection) -> Result<bool, SystemdError> {
    let body = (MANAGER_INTERFACE, "SystemState");
    let reply = bus.call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(PROPERTIES_INTERFACE), "Get", &body).await?;
    let state: OwnedVariant = reply.body().deserialize()?;
    Ok(String::try_from(state).is_ok_and(|state| state == "stopping"))
}

/// The id of the job that systemd has queued for the unit, or 0 if there is none.
async fn pending_job_id(bus: &Connection, path: &OwnedObjectPath) -> Result<u32, SystemdError> {
    let reply = bus
        .call_method(Some(SYSTEMD_BUS_NAME), path, Some(PROPERTIES_INTERFACE), "Get", &(UNIT_INTERFACE, "Job"))
        .await?;
    let value: OwnedVariant = reply.body().deserialize()?;
    let (job, _): (u32, OwnedObjectPath) =
        value.try_into().map_err(|error| SystemdError::InvalidProperty(Box::new(error)))?;
    Ok(job)
}

fn full_unit_name(unit: &str) -> String {
    const SUFFIXES: [&str; 10] =
        [".service", ".socket", ".target", ".mount", ".timer", ".path", ".slice", ".scope", ".swap", ".automount"];
    if SUFFIXES.iter().any(|suffix| unit.ends_with(suffix)) { unit.to_owned() } else { format!("{unit}.service") }
}

enum DropInWriteOutcome {
    Changed,
    Unchanged,
}

fn write_drop_in(dir: &Path, unit: &str) -> io::Result<DropInWriteOutcome> {
    let text = drop_in_text(unit);
    let path = dir.join(DROP_IN_FILE);
    if fs::read_to_string(&path).is_ok_and(|existing_text| existing_text == text) {
        return Ok(DropInWriteOutcome::Unchanged);
    }
    fs::create_dir_all(dir)?;
    fs::write(path, text)?;
    Ok(DropInWriteOutcome::Changed)
}

fn drop_in_text(unit: &str) -> String {
    let service = if unit.ends_with(".service") { "\n[Service]\nRestart=no\n" } else { "" };
    format!("# Written by hafen, which runs this unit.\n[Unit]\nBefore=hafen.service\n{service}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit_state(load: &str, active: &str, file: &str) -> SystemdUnitState {
        SystemdUnitState {
            load_state: load.into(),
            active_state: active.into(),
            sub_state: "x".into(),
            unit_file_state: file.into(),
            ..SystemdUnitState::default()
        }
    }

    #[test]
    fn unit_states_map_to_ocf_exit_codes() {
        for (load, active, file, kind, expected) in [
            ("loaded", "active", "disabled", ActionKind::Monitor, Some(ExecStatus::Exited(0))),
            ("loaded", "active", "enabled", ActionKind::Probe, Some(ExecStatus::Exited(0))),
            ("loaded", "inactive", "disabled", ActionKind::Probe, Some(ExecStatus::Exited(7))),
            ("loaded", "inactive", "enabled", ActionKind::Probe, Some(ExecStatus::NotInstalled)),
            ("not-found", "inactive", "", ActionKind::Probe, Some(ExecStatus::NotInstalled)),
            ("loaded", "failed", "disabled", ActionKind::Probe, Some(ExecStatus::Exited(7))),
            ("loaded", "failed", "disabled", ActionKind::Monitor, Some(ExecStatus::Exited(1))),
            ("loaded", "deactivating", "disabled", ActionKind::Monitor, None),
        ] {
            let result = unit_state(load, active, file).monitor_result("a.service", kind).map(|(status, _)| status);
            assert_eq!(result, expected, "{load} {active} {file} {kind}");
        }
    }

    #[test]
    fn a_running_unit_that_is_enabled_at_boot_causes_a_warning() {
        let monitor_output =
            |file| unit_state("loaded", "active", file).monitor_result("a.service", ActionKind::Monitor).unwrap().1;
        assert_eq!(ProblemWithFix::parse(&monitor_output("enabled")).command, Some("systemctl disable a.service"));
        assert_eq!(monitor_output("disabled"), "");
    }

    #[test]
    fn a_drop_in_is_written_once() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("nginx.service.d");
        assert!(matches!(write_drop_in(&dir, "nginx.service").unwrap(), DropInWriteOutcome::Changed));
        assert!(matches!(write_drop_in(&dir, "nginx.service").unwrap(), DropInWriteOutcome::Unchanged));
        let text = fs::read_to_string(dir.join(DROP_IN_FILE)).unwrap();
        assert!(text.contains("Restart=no") && text.contains("Before=hafen.service"));
        assert!(!drop_in_text("a.socket").contains("[Service]"));
    }

    #[tokio::test]
    async fn a_failed_reload_is_repeated_although_the_drop_in_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let mut state = DaemonReloadState::default();
        let mut install = async |reload_result| {
            state.install_drop_in(dir.path().into(), "a.service", std::future::ready(reload_result)).await
        };
        assert!(matches!(install(Err(SystemdError::TimedOut)).await, Err(SystemdError::TimedOut)));
        assert!(matches!(install(Err(SystemdError::Disconnected)).await, Err(SystemdError::Disconnected)));
        install(Ok(())).await.unwrap();
        assert!(install(Err(SystemdError::TimedOut)).await.is_ok(), "after a success, no reload is needed");
    }

    #[tokio::test]
    async fn without_systemd_a_unit_is_not_installed() {
        let systemd = Systemd { unit_dir: "/nonexistent".into(), ..Systemd::new() };
        let (status, output) = systemd.run_action(ActionKind::Start, "nginx", Duration::from_secs(5)).await;
        assert_eq!(status, ExecStatus::NotInstalled);
        assert!(output.starts_with("systemd is not running on this node"), "{output}");
    }

    /// The tests with real units write unit files and enable them, so they run on a node of the lab, not on this host.
    #[test]
    fn as_root_real_units_run_on_a_lab_node() {
        let lab = hafen_harness::lab::Lab::with_systemd(1);
        fs::copy(std::env::current_exe().unwrap(), lab.shared().join("tests")).unwrap();
        let command = "/srv/shared/tests systemd::tests::a_real_unit --ignored --test-threads=1";
        let output = lab.node("n1").sh_for(command, Duration::from_secs(120)).ok();
        assert!(output.contains("2 passed"), "{output}");
    }

    fn assert_is_lab_node() {
        assert!(Path::new("/.hafen-lab-root").exists(), "this test must not change the units of a real host");
    }

    #[tokio::test]
    #[ignore = "run by `as_root_real_units_run_on_a_lab_node`"]
    async fn a_real_unit_is_run() {
        assert_is_lab_node();
        let unit = format!("hafen-test-{}.service", std::process::id());
        let file = Path::new(RUNTIME_UNIT_DIR).join(&unit);
        fs::write(&file, "[Service]\nExecStart=/bin/sleep 1000\nRestart=always\nRestartSec=100ms\n").unwrap();
        let systemd = Systemd::new();
        let timeout = Duration::from_secs(20);
        let (missing, _) = systemd.run_action(ActionKind::Probe, "hafen-no-such-unit", timeout).await;
        assert_eq!(missing, ExecStatus::NotInstalled);
        let act = async |kind| systemd.run_action(kind, &unit, timeout).await;
        let assert_monitor_exits = async |code| assert_eq!(act(ActionKind::Monitor).await.0, ExecStatus::Exited(code));
        assert_monitor_exits(7).await;
        let started = act(ActionKind::Start).await;
        assert_eq!(started.0, ExecStatus::Exited(0), "{}", started.1);
        assert_monitor_exits(0).await;
        let (deaths, mut death_receiver) = mpsc::channel(4);
        let watching = systemd.watch(InstanceId::plain("u"), &unit, deaths);
        let killing = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let kill = ["kill", "-s", "KILL", &unit];
            assert!(std::process::Command::new("systemctl").args(kill).status().unwrap().success());
        };
        tokio::join!(watching, killing);
        assert!(death_receiver.try_recv().unwrap().description.contains("failed"));
        assert_monitor_exits(1).await;
        assert_eq!(act(ActionKind::Stop).await.0, ExecStatus::Exited(0));
        assert_monitor_exits(7).await;
        fs::remove_file(file).unwrap();
        fs::remove_dir_all(Path::new(RUNTIME_UNIT_DIR).join(format!("{unit}.d"))).unwrap();
    }

    #[tokio::test]
    #[ignore = "run by `as_root_real_units_run_on_a_lab_node`"]
    async fn a_real_unit_that_hangs_times_out_and_one_that_is_enabled_bans_the_node() {
        assert_is_lab_node();
        let unit = format!("hafen-test-hang-{}.service", std::process::id());
        let file = Path::new(RUNTIME_UNIT_DIR).join(&unit);
        let text = "[Service]\nType=notify\nExecStart=/bin/sleep 1000\n[Install]\nWantedBy=multi-user.target\n";
        fs::write(&file, text).unwrap();
        let systemctl = |args: &[&str]| {
            assert!(std::process::Command::new("systemctl").args(args).arg(&unit).status().unwrap().success());
        };
        let systemd = Systemd::new();
        let timeout = Duration::from_secs(20);
        assert_eq!(systemd.run_action(ActionKind::Start, &unit, Duration::from_secs(1)).await.0, ExecStatus::TimedOut);
        systemd.wait_for_pending_job(&unit).await;
        assert_eq!(systemd.run_action(ActionKind::Stop, &unit, timeout).await.0, ExecStatus::Exited(0));
        assert_eq!(systemd.run_action(ActionKind::Probe, &unit, timeout).await.0, ExecStatus::Exited(7));
        systemctl(&["--runtime", "enable"]);
        for kind in [ActionKind::Probe, ActionKind::Start] {
            let (status, output) = systemd.run_action(kind, &unit, timeout).await;
            assert_eq!(status, ExecStatus::NotInstalled);
            assert!(output.contains("is enabled at boot"), "{output}");
        }
        systemctl(&["--runtime", "disable"]);
        let _ = fs::remove_file(file);
        fs::remove_dir_all(Path::new(RUNTIME_UNIT_DIR).join(format!("{unit}.d"))).unwrap();
    }
}
