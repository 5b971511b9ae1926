//! The health checks with which nodes verify a new version.

use crate::faults::Fault;
use crate::world::Sim;
use hafen_state::{Symptom, SymptomKind};
use std::collections::BTreeSet;

impl Sim {
    /// What the checks on a host find. None as long as no fault has made one fail.
    pub fn symptoms_on(&self, host: usize) -> Option<BTreeSet<Symptom>> {
        let state = &self.states[self.hosts[host].daemon.as_ref()?.state_index];
        let mut symptoms = None;
        for planned in self.faults.iter().filter(|planned| planned.at_ms <= self.now_ms) {
            let Fault::DependencyAway { resource, duration_ms } = &planned.fault else { continue };
            let symptoms = symptoms.get_or_insert_with(BTreeSet::new);
            for (key, _) in state.claims_of(resource).filter(|(key, _)| key.node == self.hosts[host].name) {
                if self.now_ms < planned.at_ms + duration_ms
                    && let Some(since) = state.verification_start(key)
                {
                    symptoms.insert(Symptom { since, key: key.clone(), kind: SymptomKind::CheckKeepsFailing });
                }
            }
        }
        symptoms
    }
}
