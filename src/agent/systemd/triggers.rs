//! Timer, path and socket units start other units. Those count as a part of the resource, so that a job never runs on
//! two nodes.
//!
//! A stop first stops the trigger, and gives a running job most of the time-out to finish. Then it stops the job, and
//! at last kills it, because a stop that times out gets the node fenced.

use super::dbus::{MANAGER_INTERFACE, MANAGER_PATH, SYSTEMD_BUS_NAME, loaded_units_matching};
use super::error::SystemdError;
use super::unit_state::SystemdUnitState;
use super::{Systemd, UnitActionResult};
use hafen_model::ExecStatus;
use nix::libc::SIGKILL;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use zbus::Connection;

/// The part of the stop's time-out after which a job that still runs is stopped.
const STOP_JOB_AFTER: f64 = 0.8;
/// The part of the stop's time-out after which a job that has not stopped is killed.
const KILL_JOB_AFTER: f64 = 0.9;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Whether a unit starts other units.
pub(super) fn is_trigger(unit: &str) -> bool {
    [".timer", ".path", ".socket"].iter().any(|suffix| unit.ends_with(suffix))
}

/// The units that a trigger starts and that are not stopped, each with its state.
pub(super) async fn active_jobs(
    bus: &Connection,
    trigger: &str,
) -> Result<Vec<(String, SystemdUnitState)>, SystemdError> {
    let mut jobs = Vec::new();
    let mut units = BTreeSet::from_iter(SystemdUnitState::load(bus, trigger).await?.triggers);
    // After a `daemon-reload`, a socket no longer lists the instances that serve its connections.
    if let Some(name) = trigger.strip_suffix(".socket").filter(|name| !name.contains('@')) {
        units.extend(loaded_units_matching(bus, &format!("{name}@*.service")).await?);
    }
    for unit in units {
        let state = SystemdUnitState::load(bus, &unit).await?;
        if !state.is_stopped() || state.has_job {
            jobs.push((unit, state));
        }
    }
    Ok(jobs)
}

/// Whether a unit that a trigger has started will end by itself. The one server behind a socket does not, and neither
/// does a job that remains active after its exit. A socket with `Accept=yes` starts an instance for each connection.
fn ends_by_itself(trigger: &str, unit: &str, state: &SystemdUnitState) -> bool {
    let is_server = trigger.ends_with(".socket") && !unit.contains('@');
    state.active_state != "active" || !(is_server || state.sub_state == "exited")
}

impl Systemd {
    pub(super) async fn lock_trigger(&self, trigger: &str) -> tokio::sync::OwnedMutexGuard<()> {
        let lock = self.trigger_locks.lock().await.entry(trigger.to_owned()).or_default().clone();
        lock.lock_owned().await
    }

    pub(super) async fn stop_trigger_and_jobs(
        &self,
        trigger: &str,
        timeout: Duration,
    ) -> Result<UnitActionResult, SystemdError> {
        let started_at = Instant::now();
        let bus = self.bus().await?;
        let guard = self.lock_trigger(trigger).await;
        let result = self.stop(trigger).await?;
        drop(guard);
        if result.0 != ExecStatus::Exited(0) {
            return Ok(result);
        }
        let mut jobs = active_jobs(&bus, trigger).await?;
        while jobs.iter().any(|(unit, state)| ends_by_itself(trigger, unit, state))
            && started_at.elapsed() < timeout.mul_f64(STOP_JOB_AFTER)
        {
            tokio::time::sleep(POLL_INTERVAL).await;
            jobs = active_jobs(&bus, trigger).await?;
        }
        for (_, state) in jobs.iter().filter(|(unit, state)| ends_by_itself(trigger, unit, state)) {
            self.job_notes.lock().await.stopped_runs.insert(trigger.to_owned(), state.invocation_id.clone());
        }
        let kill_at = started_at + timeout.mul_f64(KILL_JOB_AFTER);
        let stops = jobs.iter().map(|(unit, _)| self.stop_or_kill(&bus, unit, kill_at));
        let job_results = futures_util::future::try_join_all(stops).await?;
        Ok(job_results.into_iter().find(|(status, _)| *status != ExecStatus::Exited(0)).unwrap_or(result))
    }

    async fn stop_or_kill(
        &self,
        bus: &Connection,
        unit: &str,
        kill_at: Instant,
    ) -> Result<UnitActionResult, SystemdError> {
        let mut stop = std::pin::pin!(self.stop(unit));
        if let Ok(result) = tokio::time::timeout_at(kill_at, &mut stop).await {
            return result;
        }
        tracing::warn!(unit, "killing a job that has not stopped in time");
        // The job may have ended just now. The result of the stop says whether it has.
        let body = (unit, "all", SIGKILL);
        let _ = bus.call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), "KillUnit", &body).await;
        stop.await
    }
}
