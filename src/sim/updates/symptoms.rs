//! The health checks of a service whose dependency is away.

use crate::faults::Fault;
use crate::world::Sim;
use hafen_model::ResourceId;
use hafen_reconcile::{FailedCheck, NodeEvent, SymptomDetector};
use std::collections::BTreeSet;

const ROUND_INTERVAL_MS: u64 = 2_000;
/// The default of a health check.
const FAILURES: u32 = 3;

/// The task of a daemon that watches the instances under verification.
#[derive(Clone, Default)]
pub struct Verifier {
    detector: SymptomDetector,
    next_round_at_ms: u64,
}

impl Sim {
    /// A start fails then, because it waits for the health check.
    pub fn is_dependency_away(&self, name: &ResourceId) -> bool {
        self.faults.iter().any(|planned| match &planned.fault {
            Fault::DependencyAway { resource, duration_ms } => {
                resource == name && (planned.at_ms..planned.at_ms + duration_ms).contains(&self.now_ms)
            }
            _ => false,
        })
    }

    /// The results of the next round of checks, if one is due. Empty if no dependency was ever away.
    pub fn verification_events(&mut self, host: usize) -> Vec<NodeEvent> {
        let mut failing_resources = None;
        for planned in self.faults.iter().filter(|planned| planned.at_ms <= self.now_ms) {
            let Fault::DependencyAway { resource, duration_ms } = &planned.fault else { continue };
            let resources = failing_resources.get_or_insert_with(Vec::new);
            resources.extend((self.now_ms < planned.at_ms + duration_ms).then_some(resource));
        }
        let machine = &mut self.hosts[host];
        let (Some(failing_resources), Some(daemon)) = (failing_resources, &mut machine.daemon) else {
            return Vec::new();
        };
        if self.now_ms < daemon.verifier.next_round_at_ms {
            return Vec::new();
        }
        daemon.verifier.next_round_at_ms = self.now_ms + ROUND_INTERVAL_MS;
        let state = &self.states[daemon.state_index];
        let mut failed_checks = Vec::new();
        let mut failing_monitors = BTreeSet::new();
        for resource in failing_resources {
            for (key, _) in state.claims_of(resource).filter(|(key, _)| key.node == machine.name) {
                if let Some(since) = state.verification_start(key) {
                    failed_checks.push(FailedCheck::new(state, key, since, FAILURES, true));
                } else {
                    failing_monitors.insert(resource.clone());
                }
            }
        }
        let symptoms = daemon.verifier.detector.detect(failed_checks, Vec::new());
        vec![NodeEvent::Symptoms(symptoms), NodeEvent::FailingChecks(failing_monitors)]
    }
}
