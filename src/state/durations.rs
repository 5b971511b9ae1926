//! How long actions took. Outages are estimated from these times.
//!
//! Keeps the last [`MAX_DURATION_SAMPLES`] successful starts, stops, role changes, migrations and reloads of every
//! resource, on any node. No decision of the cluster depends on them. Failed actions are left out: their time says
//! nothing about how long a success takes.

use super::{Claim, OperationReport, State};
use crate::Feature;
use hafen_model::{ActionKind, NodeId, OpName, ResourceId};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many durations are stored for each action of a resource: enough to include a slow run, and few enough to keep
/// the snapshots of the Raft log small.
const MAX_DURATION_SAMPLES: usize = 5;

/// How much longer than the agent's timeout a stop may plausibly take. A stop also includes the probe that confirms it
/// and the commit of the release.
const STOP_DURATION_MARGIN: Duration = Duration::from_secs(30);

/// The most recent durations of each action of each resource, in ms, newest last.
pub type Durations = BTreeMap<ResourceId, BTreeMap<ActionKind, Vec<u32>>>;

impl State {
    /// Records the duration of a successful action.
    pub(super) fn record_action_duration(&mut self, report: &OperationReport) {
        match report.action {
            ActionKind::Start
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom
            | ActionKind::Reload => {
                self.record_duration(&report.key.instance.resource, report.action, report.duration_ms)
            }
            // A stop ends only when its claim is released, so `record_stop_duration` records it then.
            ActionKind::Stop | ActionKind::Probe | ActionKind::Monitor | ActionKind::Notify => {}
        }
    }

    /// Records the duration of a stop, including the probe that confirmed it. The duration is measured with the node's
    /// wall clock, which somebody may have set in the meantime. So a duration far above the timeout is discarded.
    pub(super) fn record_stop_duration(&mut self, resource: &ResourceId, claim: &Claim, now_ms: u64) {
        let definition = self.definitions.get(&claim.definition);
        let stop_settings = definition.and_then(|definition| definition.resource.operations.get(&OpName::Stop));
        let max_duration =
            stop_settings.map_or(Duration::ZERO, |stop_settings| stop_settings.timeout) + STOP_DURATION_MARGIN;
        let elapsed = Duration::from_millis(now_ms.saturating_sub(claim.since_ms));
        if elapsed <= max_duration {
            self.record_duration(resource, ActionKind::Stop, elapsed.as_millis() as u64);
        }
    }

    fn record_duration(&mut self, resource: &ResourceId, action: ActionKind, duration_ms: u64) {
        // Older hafen versions do not record durations, and all nodes must compute the same state.
        if !self.has(Feature::Durations) {
            return;
        }
        let durations_ms = self.durations.entry(resource.clone()).or_default().entry(action).or_default();
        durations_ms.push(u32::try_from(duration_ms).unwrap_or(u32::MAX));
        let surplus_count = durations_ms.len().saturating_sub(MAX_DURATION_SAMPLES);
        durations_ms.drain(..surplus_count);
    }

    /// The longest recorded duration of this action on this resource, if any is recorded.
    pub fn longest_duration(&self, resource: &ResourceId, action: ActionKind) -> Option<Duration> {
        let longest_ms = self.durations.get(resource)?.get(&action)?.iter().max()?;
        Some(Duration::from_millis((*longest_ms).into()))
    }

    /// The duration of the slowest recorded attempt that fenced this node successfully, if there is one.
    pub fn longest_fence_duration(&self, node: &NodeId) -> Option<Duration> {
        self.attempts
            .values()
            .filter(|attempt| attempt.node == *node && attempt.outcome == Some(super::FenceOutcome::Off))
            .map(|attempt| Duration::from_millis(attempt.ended_ms.saturating_sub(attempt.started_ms)))
            .max()
    }
}
