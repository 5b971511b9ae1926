//! The simulated forge (a git hosting service), to which the cluster reports the status of commits. It is outside the
//! cluster, and the leader sends the reports.

use super::{Sim, SimEvent};
use hafen_model::{CommitState, CommitStatus, Revision, StatusDelivery};
use std::collections::BTreeMap;

/// The normal response time of the forge, in ms.
const DEFAULT_LATENCY_MS: u64 = 300;

/// The simulated forge (the git hosting service): the commit statuses that it shows, and its faults.
#[derive(Debug, Clone, Default)]
pub struct SimForge {
    /// The status of each commit, as the forge shows it.
    pub statuses: BTreeMap<Revision, CommitState>,
    /// The number of requests that the forge has received.
    pub request_count: u64,
    pub is_down: bool,
    /// If set, the forge stores each reported status, but its response is lost.
    pub drops_responses: bool,
    pub rejects_commits: bool,
    /// The response time of the forge, in ms. 0 means [`DEFAULT_LATENCY_MS`].
    pub latency_ms: u64,
}

impl Sim {
    pub(crate) fn send_commit_status(&mut self, host: usize, daemon_id: u64, status_number: u64, status: CommitStatus) {
        let delay_ms = if self.forge.latency_ms > 0 { self.forge.latency_ms } else { DEFAULT_LATENCY_MS };
        self.enqueue(delay_ms, SimEvent::StatusArrivesAtForge { host, daemon_id, status_number, status });
    }

    /// A request arrives at the forge. This happens even if the daemon that sent it has ended; only the answer is then
    /// lost.
    pub(crate) fn receive_commit_status(
        &mut self,
        host: usize,
        daemon_id: u64,
        status_number: u64,
        status: CommitStatus,
    ) {
        self.forge.request_count += 1;
        let delivery = self.store_commit_status(&status);
        self.enqueue(0, SimEvent::ForgeAnswered { host, daemon_id, status_number, status, delivery });
    }

    /// Stores a status if the forge accepts it. Returns what the sender learns.
    fn store_commit_status(&mut self, status: &CommitStatus) -> StatusDelivery {
        if self.forge.is_down {
            return StatusDelivery::Failing("it cannot be reached".into());
        }
        if self.forge.rejects_commits {
            return StatusDelivery::GivenUp("the commit is not known there".into());
        }
        let CommitStatus { revision, state, description } = status;
        let previous_state = self.forge.statuses.insert(revision.clone(), *state);
        if previous_state != Some(*state) {
            self.trace_notable(|| format!("the forge shows commit {} as {state} ({description})", revision.short()));
        }
        if self.forge.drops_responses {
            return StatusDelivery::Failing("it did not answer in time".into());
        }
        StatusDelivery::Acknowledged
    }
}
