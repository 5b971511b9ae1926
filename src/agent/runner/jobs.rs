//! What the daemon asks of the timers of jobs, besides their actions.

use super::AgentRunner;
use crate::systemd::{JobError, LoadedTimer};
use hafen_state::jobs::JobReport;

impl AgentRunner {
    /// `current_run_ms` is the start of a run that was last seen running on this node. None if there is nothing to
    /// report yet.
    pub async fn read_job(&self, timer: &str, current_run_ms: Option<u64>) -> Result<Option<JobReport>, JobError> {
        self.inner.systemd.read_job(timer, current_run_ms).await
    }

    /// Does nothing unless the timer is active.
    pub async fn begin_run_of_job(&self, timer: &str) -> Result<(), JobError> {
        self.inner.systemd.begin_run(timer).await
    }

    /// Until the result is dropped, the job can be read although its timer stops.
    pub async fn keep_timer_loaded(&self, timer: &str) -> Option<LoadedTimer> {
        self.inner.systemd.keep_loaded(timer).await
    }

    pub fn set_last_trigger(&self, timer: &str, time_ms: u64) -> std::io::Result<()> {
        self.inner.systemd.set_last_trigger(timer, time_ms)
    }
}
