//! The simulated forge, to which the cluster reports the status of commits. It is outside the cluster, and the leader
//! sends the reports.

use super::{Sim, What};
use hafen_model::{CommitState, CommitStatus, Delivery, Revision};
use std::collections::BTreeMap;

/// The normal response time of the forge, ms.
const USUAL: u64 = 300;

/// The visible state of the forge, and its behaviour.
#[derive(Debug, Clone, Default)]
pub struct Forge {
    /// The status of each commit, as the forge shows it.
    pub shows: BTreeMap<Revision, CommitState>,
    /// The number of requests that the forge has received.
    pub asked: u64,
    pub is_down: bool,
    /// The forge accepts a report, but its answer is lost.
    pub is_mute: bool,
    pub knows_no_commit: bool,
    /// The duration of a request, ms. 0: the normal duration.
    pub slow: u64,
}

impl Sim {
    pub(crate) fn report(&mut self, host: usize, life: u64, number: u64, status: CommitStatus) {
        let delay = if self.forge.slow > 0 { self.forge.slow } else { USUAL };
        self.at(delay, What::Report { host, life, number, status });
    }

    /// A request arrives at the forge. This happens even if the daemon that sent it has ended; only the answer is then
    /// lost.
    pub(crate) fn reported(&mut self, host: usize, life: u64, number: u64, status: CommitStatus) {
        self.forge.asked += 1;
        let forge = &self.forge;
        let delivery = match (forge.is_down, forge.knows_no_commit) {
            (true, _) => Delivery::Failing("it cannot be reached".into()),
            (false, true) => Delivery::GivenUp("the commit is not known there".into()),
            (false, false) => {
                let (was, is) = (forge.shows.get(&status.revision).copied(), status.state);
                self.forge.shows.insert(status.revision.clone(), is);
                if was != Some(is) {
                    let text = format!("the forge shows commit {} as {is} ({})", status.revision.short(), status.text);
                    self.told(|| text);
                }
                match self.forge.is_mute {
                    true => Delivery::Failing("it did not answer in time".into()),
                    false => Delivery::Acknowledged,
                }
            }
        };
        self.at(0, What::Reported { host, life, number, status, delivery });
    }
}
