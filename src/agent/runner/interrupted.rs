//! Cleans up after the operations that an earlier daemon has left unfinished, while this daemon already runs.
//!
//! Their programs are killed, which takes a few seconds at most, and nothing else is run before. A job of systemd is
//! left to finish, which may take minutes. Only the actions on its own resource wait for that.

use super::{AgentRunner, RunnerInner};
use crate::journal::{InterruptedOperation, JournalledOperation};
use futures_util::future::join_all;
use hafen_model::{ActionKind, InstanceId, ResourceId};
use std::time::Duration;
use tokio::sync::watch;

/// How long a job of systemd may take if its journal entry does not say.
const DEFAULT_JOB_TIMEOUT: Duration = Duration::from_secs(30);

/// What is not cleaned up yet.
#[derive(Default)]
pub(super) struct PendingCleanup {
    has_programs: bool,
    /// The instances whose unit may have a job.
    unit_jobs: Vec<InstanceId>,
}

struct InterruptedUnitJob {
    instance: InstanceId,
    kind: ActionKind,
    unit: String,
    timeout: Duration,
    journal_entry: InterruptedOperation,
}

impl AgentRunner {
    /// Reads the journal, and returns the work that cleans up. Call it before anything else runs: later operations wait
    /// for their part of that work.
    pub fn clean_up_interrupted_operations(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut programs = Vec::new();
        let mut jobs = Vec::new();
        for interrupted in self.inner.journal.interrupted_operations() {
            match interrupted.operation.clone() {
                JournalledOperation::Unit { instance, kind, unit, timeout, .. } => {
                    let timeout = timeout.unwrap_or(DEFAULT_JOB_TIMEOUT);
                    jobs.push(InterruptedUnitJob { instance, kind, unit, timeout, journal_entry: interrupted });
                }
                JournalledOperation::Action { .. }
                | JournalledOperation::Fence { .. }
                | JournalledOperation::Reaction { .. } => programs.push(interrupted),
            }
        }
        let unit_jobs = Vec::from_iter(jobs.iter().map(|job| job.instance.clone()));
        self.inner.pending_cleanup.send_replace(PendingCleanup { has_programs: true, unit_jobs: unit_jobs.clone() });
        let inner = self.inner.clone();
        async move {
            join_all(programs.into_iter().map(|program| program.terminate(&inner.leftovers))).await;
            inner.gates.rules.remove_all_except(&unit_jobs).await;
            inner.pending_cleanup.send_modify(|pending| pending.has_programs = false);
            join_all(jobs.into_iter().map(|job| inner.finish_unit_job(job))).await;
        }
    }

    /// Waits until the programs of earlier daemons have ended, or have turned out to be stuck in the kernel.
    pub async fn wait_for_interrupted_programs(&self) {
        self.inner.wait_for_interrupted_programs().await;
    }
}

impl RunnerInner {
    pub(super) async fn wait_for_interrupted_programs(&self) {
        wait_until(&self.pending_cleanup, |pending| !pending.has_programs).await;
    }

    /// A probe or another claim may use another number for the same unit, so all instances of the resource wait.
    pub(super) async fn wait_for_interrupted_operations_on(&self, resource: &ResourceId) {
        wait_until(&self.pending_cleanup, |pending| {
            !pending.has_programs && pending.unit_jobs.iter().all(|instance| instance.resource != *resource)
        })
        .await;
    }

    /// The journal entry stays until the job has ended, because this daemon may be restarted too.
    async fn finish_unit_job(&self, job: InterruptedUnitJob) {
        tracing::warn!(op = ?job.journal_entry.operation, "waiting for an operation interrupted by a daemon restart");
        self.systemd.wait_for_pending_job(job.kind, &job.unit, job.timeout).await;
        self.gates.remove_rules(&job.instance).await;
        job.journal_entry.finish();
        self.pending_cleanup.send_modify(|pending| {
            if let Some(index) = pending.unit_jobs.iter().position(|instance| *instance == job.instance) {
                pending.unit_jobs.remove(index);
            }
        });
    }
}

async fn wait_until(pending: &watch::Sender<PendingCleanup>, is_done: impl FnMut(&PendingCleanup) -> bool) {
    // The channel cannot close while its sender is borrowed.
    let _ = pending.subscribe().wait_for(is_done).await;
}
