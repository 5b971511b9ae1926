//! systemd units as resources, over D-Bus.
//!
//! An action on a unit returns a status and an output text. The status uses the exit codes of OCF (0 running, 7
//! stopped, 1 failed, 5 not installed). Start and stop wait for the end of systemd's job. When a watched unit stops
//! being active, a [`ProcessDeath`] is sent.
//!
//! Before hafen starts a unit, it writes a drop-in below `/run/systemd/system` (gone at the next boot). `Restart=no`
//! prevents that systemd and hafen both restart the unit. `Before=hafen-shutdown.service` makes a shutdown of the host
//! drain the node first. An order before hafen.service would block all jobs of the unit during `systemctl stop hafen`.
//!
//! systemd would start a unit that is enabled at
//! boot without asking the cluster. To keep the cluster from using such a node, a stopped unit that is enabled at boot
//! is reported as not installed. If such an enabled unit does run, the output of its monitor contains a warning.
//!
//! The output of a failed action says how the unit ended, and has the last lines of its journal (`explain`).
//!
//! A timer, path or socket unit includes the units that it starts (`triggers`). `jobs` reads their runs.
//!
//! Units cannot be migrated. A unit is promoted by loading other configuration files, which `runner` handles.

mod dbus;
mod drop_in;
mod error;
mod explain;
mod failure;
mod jobs;
mod journal;
mod mount_conditions;
mod triggers;
mod unit_state;

pub use jobs::{JobError, LoadedTimer};
pub use journal::{UnitLogEntry, UnitLogError};
pub use mount_conditions::MountConditions;
pub use unit_state::UnusableUnit;

use crate::exit_watcher::ProcessDeath;
use dbus::{
    MANAGER_INTERFACE, MANAGER_PATH, PROPERTIES_INTERFACE, SERVICE_INTERFACE, SYSTEMD_BUS_NAME, is_shutting_down,
    load_unit, pending_job_id, queue_stop_job, reset_failed, subscribe_to_unit_changes, waits_for_daemon_stop,
};
use drop_in::DaemonReloadState;
use error::SystemdError;
use explain::FailedAction;
use futures_util::StreamExt;
use hafen_model::compat::THIS_NODE_PHRASE;
use hafen_model::{ActionKind, ExecStatus, InstanceId, OperationSettings};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::{Mutex, mpsc};
use unit_state::SystemdUnitState;
use zbus::{Connection, MatchRule, MessageStream, OwnedObjectPath, OwnedVariant};

/// systemd creates this directory if it runs as process 1 (sd_booted(3)).
const RUNTIME_UNIT_DIR: &str = "/run/systemd/system";
/// Extra time that hafen waits beyond a unit's own stop time-out, so that systemd can kill the remaining processes.
const UNIT_STOP_TIMEOUT_MARGIN: Duration = Duration::from_secs(10);
/// The upper limit for a unit's stop time-out, which may be `infinity`. A failover cannot wait for ever.
const MAX_STOP_TIMEOUT: Duration = Duration::from_secs(3600);
/// Pause before the next try after the connection to the bus was lost.
const RECONNECT_PAUSE: Duration = Duration::from_secs(2);
/// Time-out for reading a property of a unit.
const PROPERTY_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Limits queries and `daemon-reload`.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The connection to this node's systemd, opened at its first use.
pub struct Systemd {
    bus: Mutex<Option<Connection>>,
    /// Allows one `daemon-reload` at a time, because each one makes systemd read all units of the machine again.
    daemon_reload_lock: Mutex<DaemonReloadState>,
    unit_dir: PathBuf,
    /// The time-out that a stop has if the manifest sets none.
    default_stop_timeout: Duration,
    /// Each is held while its trigger stops, and while a run is begun by request. So no run begins after the stop.
    trigger_locks: Mutex<BTreeMap<String, Arc<Mutex<()>>>>,
    job_notes: Mutex<jobs::JobNotes>,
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
        Self {
            bus: Mutex::new(None),
            daemon_reload_lock: Mutex::default(),
            unit_dir: RUNTIME_UNIT_DIR.into(),
            default_stop_timeout: OperationSettings::SYSTEMD_STOP_TIMEOUT,
            trigger_locks: Mutex::default(),
            job_notes: Mutex::default(),
        }
    }

    /// The default time-out of a stop grows to that of its unit.
    async fn effective_timeout(&self, kind: ActionKind, unit: &str, timeout: Duration) -> Duration {
        if kind == ActionKind::Stop && timeout == self.default_stop_timeout {
            return timeout.max(self.stop_timeout(unit).await);
        }
        timeout
    }

    /// Runs an action on a unit, within the time-out.
    pub async fn run_action(&self, kind: ActionKind, unit: &str, timeout: Duration) -> UnitActionResult {
        let unit = full_unit_name(unit);
        let timeout = self.effective_timeout(kind, &unit, timeout).await;
        let began = SystemTime::now();
        let work = async {
            match kind {
                ActionKind::Probe | ActionKind::Monitor => self.probe(&unit, kind).await,
                ActionKind::Start => self.start(&unit).await,
                ActionKind::Stop if triggers::is_trigger(&unit) => self.stop_trigger_and_jobs(&unit, timeout).await,
                ActionKind::Stop => self.stop(&unit).await,
                // OCF 1.1, exit status 3: the action is not implemented.
                ActionKind::Promote
                | ActionKind::Demote
                | ActionKind::MigrateTo
                | ActionKind::MigrateFrom
                | ActionKind::Reload => {
                    Ok((ExecStatus::Exited(3), format!("systemd units do not support the action `{kind}`")))
                }
                // A unit cannot receive notifications. Report success, because a clone with `notify` sends them anyway.
                ActionKind::Notify => Ok((ExecStatus::Exited(0), String::new())),
            }
        };
        let result = self.run_with_timeout(&unit, timeout, work).await;
        match kind {
            ActionKind::Start | ActionKind::Stop => self.explain(&unit, FailedAction::Job { began }, result).await,
            ActionKind::Monitor => self.explain(&unit, FailedAction::Monitor, result).await,
            // No result of a probe is a failure, and the other actions do nothing to a unit.
            ActionKind::Probe
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom
            | ActionKind::Reload
            | ActionKind::Notify => result,
        }
    }

    /// Makes a running unit read its files again, by a reload or by a restart.
    pub async fn reload_or_restart(&self, unit: &str, method: ReloadMethod, timeout: Duration) -> UnitActionResult {
        let unit = full_unit_name(unit);
        let began = SystemTime::now();
        let work = async {
            let bus = self.bus().await?;
            let method = match method {
                ReloadMethod::Reload => "ReloadUnit",
                ReloadMethod::Restart => "RestartUnit",
            };
            // Reset systemd's start rate limit (`StartLimitBurst`), so that restarts for a promotion or demotion cannot
            // hit it.
            reset_failed(&bus, &unit).await;
            let job_result = self.run_job(&bus, method, &unit, "replace").await?;
            let state = SystemdUnitState::load(&bus, &unit).await.map_err(SystemdError::mark_job_request_sent)?;
            Ok(self.result_of_job(&unit, &job_result, &state).await)
        };
        let result = self.run_with_timeout(&unit, timeout, work).await;
        self.explain(&unit, FailedAction::Job { began }, result).await
    }

    /// Why the cluster could not run a unit on this node. None if it could, and if systemd does not answer.
    pub async fn why_unusable(&self, unit: &str) -> Option<UnusableUnit> {
        let unit = full_unit_name(unit);
        SystemdUnitState::load(&self.bus().await.ok()?, &unit).await.ok()?.why_unusable(&unit)
    }

    /// The last `count` entries of the journal of a unit, and of the units that it starts.
    pub async fn log_entries(&self, unit: &str, count: usize) -> Result<Vec<UnitLogEntry>, UnitLogError> {
        let unit = full_unit_name(unit);
        let mut started_units = Vec::new();
        if triggers::is_trigger(&unit) {
            let query = async { Ok(SystemdUnitState::load(&self.bus().await?, &unit).await?.triggers) };
            started_units = query_systemd_or_default(query).await.unwrap_or_default();
        }
        journal::last_entries(&unit, &started_units, count).await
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

    /// Gives exactly these units and their parts a condition on their mount points. Does nothing without systemd.
    pub async fn set_mount_conditions(&self, conditions: &MountConditions) -> Result<(), SystemdError> {
        if !self.unit_dir.is_dir() {
            return Ok(());
        }
        // A condition does not keep systemd from starting the units that a unit wants.
        let mut with_parts = MountConditions::new();
        for (unit, mount_points) in conditions {
            for part in self.unit_with_parts(unit).await {
                with_parts.entry(full_unit_name(&part)).or_default().extend(mount_points.iter().cloned());
            }
        }
        let dir = PathBuf::from(mount_conditions::UNIT_DIR);
        let mut reload_state = self.daemon_reload_lock.lock().await;
        let has_changed = mount_conditions::write_drop_ins(&dir, &with_parts)
            .map_err(|cause| SystemdError::WriteDropIn { dir, cause })?;
        reload_state.reload_if_needed(has_changed, query_systemd_or_default(self.daemon_reload())).await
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
    pub async fn watch(&self, instance: InstanceId, unit: &str, death_sender: mpsc::Sender<ProcessDeath>) {
        let unit = full_unit_name(unit);
        // A unit that already ran when the daemon started may lack hafen's drop-in, which sets `Restart=no`.
        if let Err(error) = self.install_drop_in(&unit).await {
            tracing::warn!(
                %instance, unit,
                why = error.to_string(),
                "cannot install the drop-in; systemd may restart the unit"
            );
        }
        loop {
            match self.wait_until_inactive(&unit).await {
                Ok(state) => {
                    let description = format!("unit {unit} is {state}");
                    tracing::info!(%instance, what = description, "a service process exited");
                    let _ = death_sender.send(ProcessDeath { instance, description }).await;
                    return;
                }
                Err(error) => {
                    tracing::debug!(
                        %instance, unit,
                        why = error.to_string(),
                        "lost the connection to systemd while watching a unit"
                    );
                    tokio::time::sleep(RECONNECT_PAUSE).await;
                }
            }
        }
    }

    /// Waits until systemd has no job (a queued start or stop) for the unit. This is needed if a daemon died while it
    /// started or stopped the unit.
    pub async fn wait_for_pending_job(&self, kind: ActionKind, unit: &str, timeout: Duration) {
        let unit = full_unit_name(unit);
        let timeout = self.effective_timeout(kind, &unit, timeout).await;
        let work = async {
            let bus = self.bus().await?;
            let path = load_unit(&bus, &unit).await?;
            let mut property_changes = subscribe_to_unit_changes(&bus, &path).await?;
            while pending_job_id(&bus, &path).await? != 0 {
                property_changes.next().await;
            }
            Ok::<(), SystemdError>(())
        };
        match tokio::time::timeout(timeout, work).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(unit, why = error.to_string(), "cannot wait for a systemd job"),
            Err(_) => tracing::warn!(unit, "a systemd job from before the daemon restart is still running"),
        }
    }

    async fn probe(&self, unit: &str, kind: ActionKind) -> Result<UnitActionResult, SystemdError> {
        let bus = self.bus().await?;
        let path = load_unit(&bus, unit).await?;
        let mut property_changes = subscribe_to_unit_changes(&bus, &path).await?;
        loop {
            let state = SystemdUnitState::read(&bus, &path).await?;
            if triggers::is_trigger(unit)
                && state.is_stopped()
                && let Some((job, _)) = triggers::active_jobs(&bus, unit).await?.first()
            {
                return Ok((ExecStatus::Exited(1), format!("unit {unit} is {state}, but {job} still runs")));
            }
            if let Some(result) = state.monitor_result(unit, kind) {
                return Ok(result);
            }
            // The unit is starting or stopping, so wait for the next change. The time-out of the action limits this
            // wait.
            property_changes.next().await;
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
        if state.active_state != "active" && state.has_invalid_file() {
            return Ok((ExecStatus::Exited(1), format!("the unit file of {unit} is invalid")));
        }
        self.install_drop_in(unit).await?;
        let job_result = self.run_job(&bus, "StartUnit", unit, "replace").await?;
        let state = SystemdUnitState::read(&bus, &path).await.map_err(SystemdError::mark_job_request_sent)?;
        Ok(self.result_of_job(unit, &job_result, &state).await)
    }

    async fn stop(&self, unit: &str) -> Result<UnitActionResult, SystemdError> {
        let bus = self.bus().await?;
        let path = load_unit(&bus, unit).await?;
        let state = SystemdUnitState::read(&bus, &path).await?;
        if state.load_state == "not-found" && state.active_state == "inactive" {
            // OCF 1.1: stopping a unit that is not installed succeeds. If only the unit's file was removed, the unit
            // may still run.
            return Ok((ExecStatus::Exited(0), format!("unit {unit} is not installed on {THIS_NODE_PHRASE}")));
        }
        // systemd refuses to stop such a unit. A failed stop would fence the node, although nothing runs.
        if state.has_invalid_file() && state.active_state == "inactive" {
            return Ok((ExecStatus::Exited(0), String::new()));
        }
        // While systemd stops hafen, a stop job of this unit may wait for that, and hafen waits for this stop. The mode
        // `ignore-dependencies` breaks this deadlock. It queues no stop of the unit's parts, so those must have their
        // jobs already, as they have during a shutdown.
        let job_mode = if is_shutting_down(&bus).await? {
            "ignore-dependencies"
        } else if waits_for_daemon_stop(&bus, unit).await? {
            queue_stop_job(&bus, unit).await?;
            "ignore-dependencies"
        } else {
            "replace"
        };
        let job_result = self.run_job(&bus, "StopUnit", unit, job_mode).await?;
        // A failed unit stays `failed` after a stop. Its failure was already reported, so reset the state. Otherwise
        // the same failure would be counted again.
        reset_failed(&bus, unit).await;
        let state = SystemdUnitState::read(&bus, &path).await?;
        Ok(match state.active_state.as_str() {
            "inactive" | "failed" => (ExecStatus::Exited(0), String::new()),
            _ => {
                (ExecStatus::Exited(1), format!("{unit} is still {state}, and its job ended with result {job_result}"))
            }
        })
    }

    /// Queues a job and waits for its result: `done`, `failed`, `canceled`, `timeout`, `dependency`, `skipped`.
    async fn run_job(
        &self,
        bus: &Connection,
        method: &'static str,
        unit: &str,
        job_mode: &'static str,
    ) -> Result<String, SystemdError> {
        let match_rule =
            MatchRule::builder().msg_type(zbus::message::Type::Signal).path(MANAGER_PATH).interface(MANAGER_INTERFACE);
        let mut removed_jobs =
            MessageStream::for_match_rule(match_rule.member("JobRemoved").build()?, bus, None).await?;
        let body = (unit, job_mode);
        let reply = bus.call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), method, &body).await;
        let reply = reply.map_err(|error| SystemdError::from(error).mark_job_request_sent())?;
        let job_result = async {
            let job_path: OwnedObjectPath = reply.body().deserialize()?;
            while let Some(message) = removed_jobs.next().await {
                let message = message?;
                let (_, path, _, result): (u32, OwnedObjectPath, String, String) = message.body().deserialize()?;
                if path == job_path {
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

    /// A unit, and the units that restart with it. On Debian, `postgresql` is only the handle of such parts.
    pub async fn unit_with_parts(&self, unit: &str) -> Vec<String> {
        let parts = query_systemd_or_default(async {
            Ok(SystemdUnitState::load(&self.bus().await?, &full_unit_name(unit)).await?.consists_of)
        });
        [vec![unit.to_owned()], parts.await.unwrap_or_default()].concat()
    }

    /// The cgroups of [`Self::unit_with_parts`].
    pub async fn cgroups_with_parts(&self, unit: &str) -> Vec<PathBuf> {
        let mut cgroups = Vec::new();
        for unit in self.unit_with_parts(unit).await {
            cgroups.extend(self.cgroup_of(&unit).await);
        }
        cgroups
    }

    /// How long systemd may take to stop a unit, including the time to kill it. Zero if `TimeoutStopUSec` cannot be
    /// read.
    async fn stop_timeout(&self, unit: &str) -> Duration {
        let timeout_micros =
            self.service_property(unit, "TimeoutStopUSec").await.and_then(|value| u64::try_from(value).ok());
        timeout_micros.map_or(Duration::ZERO, |timeout_micros| {
            Duration::from_micros(timeout_micros).min(MAX_STOP_TIMEOUT) + UNIT_STOP_TIMEOUT_MARGIN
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
        let cancellation = async {
            let bus = self.bus().await?;
            let job_id = pending_job_id(&bus, &load_unit(&bus, unit).await?).await?;
            if job_id != 0 {
                bus.call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), "CancelJob", &(job_id,))
                    .await?;
            }
            Ok::<(), SystemdError>(())
        };
        // Ignore a failure, and wait only briefly: systemd itself may hang.
        let _ = tokio::time::timeout(Duration::from_secs(1), cancellation).await;
        format!("{unit} did not reach the requested state within {} ms", timeout.as_millis())
    }

    async fn wait_until_inactive(&self, unit: &str) -> Result<String, SystemdError> {
        let bus = self.bus().await?;
        let path = load_unit(&bus, unit).await?;
        let mut property_changes = subscribe_to_unit_changes(&bus, &path).await?;
        loop {
            let state = SystemdUnitState::read(&bus, &path).await?;
            match state.active_state.as_str() {
                "active" | "reloading" | "refreshing" | "activating" => {}
                _ => return Ok(state.to_string()),
            }
            if property_changes.next().await.is_none() {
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

/// Awaits a request to systemd, with a time-out. On a machine without systemd, returns `T::default()`.
async fn query_systemd_or_default<T: Default>(
    work: impl Future<Output = Result<T, SystemdError>>,
) -> Result<T, SystemdError> {
    match tokio::time::timeout(QUERY_TIMEOUT, work).await {
        Ok(Err(SystemdError::NotRunning)) => Ok(T::default()),
        Ok(result) => result,
        Err(_) => Err(SystemdError::TimedOut),
    }
}

fn full_unit_name(unit: &str) -> String {
    const SUFFIXES: [&str; 10] =
        [".service", ".socket", ".target", ".mount", ".timer", ".path", ".slice", ".scope", ".swap", ".automount"];
    if SUFFIXES.iter().any(|suffix| unit.ends_with(suffix)) { unit.to_owned() } else { format!("{unit}.service") }
}

#[cfg(test)]
mod tests;
