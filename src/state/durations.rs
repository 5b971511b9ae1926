//! How long actions took. Outages are estimated from these times.
//!
//! Keeps the last [`MAX_SAMPLES`] successful starts, stops, role changes, migrations and reloads of every resource, on
//! any node. No decision of the cluster depends on them. Failed actions are left out: their time says nothing about how
//! long a success takes.

use super::{Claim, OpReport, State};
use crate::claims::reload::RELOAD_LEVEL;
use hafen_model::{ActionKind, NodeId, OpName, ResourceId};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many times are kept of each action: enough to include a slow one, and few enough to store in every snapshot.
const MAX_SAMPLES: usize = 5;

/// A stop takes longer than its agent: it ends when a probe has seen it and the release is committed.
const STOP_SLACK: Duration = Duration::from_secs(30);

/// Times in ms, newest last.
pub type Durations = BTreeMap<ResourceId, BTreeMap<ActionKind, Vec<u32>>>;

impl State {
    /// Keeps the duration of a successful action.
    pub(super) fn record_action_duration(&mut self, report: &OpReport) {
        match report.action {
            ActionKind::Start
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom
            | ActionKind::Reload => {
                self.record_duration(&report.key.instance.resource, report.action, report.duration_ms)
            }
            // A stop ends with its release, so `record_stop_duration` keeps its duration.
            ActionKind::Stop | ActionKind::Probe | ActionKind::Monitor | ActionKind::Notify => {}
        }
    }

    /// Keeps the duration of a stop, including the probe that saw it. It is measured with the wall clock of the node
    /// that stopped the instance. Somebody may have set that clock in the meantime, so a duration far above the
    /// time-out is wrong and is not kept.
    pub(super) fn record_stop_duration(&mut self, resource: &ResourceId, claim: &Claim, now_ms: u64) {
        let definition = self.definitions.get(&claim.definition);
        let stop = definition.and_then(|definition| definition.resource.operations.get(&OpName::Stop));
        let max_duration = stop.map_or(Duration::ZERO, |stop| stop.timeout) + STOP_SLACK;
        let elapsed = Duration::from_millis(now_ms.saturating_sub(claim.since_ms));
        if elapsed <= max_duration {
            self.record_duration(resource, ActionKind::Stop, elapsed.as_millis() as u64);
        }
    }

    fn record_duration(&mut self, resource: &ResourceId, action: ActionKind, duration_ms: u64) {
        // Nodes with older versions do not keep durations, and all states must be equal.
        if self.feature_level < RELOAD_LEVEL {
            return;
        }
        let samples = self.durations.entry(resource.clone()).or_default().entry(action).or_default();
        samples.push(u32::try_from(duration_ms).unwrap_or(u32::MAX));
        let surplus = samples.len().saturating_sub(MAX_SAMPLES);
        samples.drain(..surplus);
    }

    /// The longest of the kept durations of this action on this resource. None: there are none.
    pub fn longest_duration(&self, resource: &ResourceId, action: ActionKind) -> Option<Duration> {
        let longest = self.durations.get(resource)?.get(&action)?.iter().max()?;
        Some(Duration::from_millis((*longest).into()))
    }

    /// The longest fencing attempt, among those still known, that proved this node off. None: there was none.
    pub fn longest_fence_duration(&self, node: &NodeId) -> Option<Duration> {
        self.attempts
            .values()
            .filter(|attempt| attempt.node == *node && attempt.outcome == Some(super::FenceOutcome::Off))
            .map(|attempt| Duration::from_millis(attempt.ended_ms.saturating_sub(attempt.started_ms)))
            .max()
    }
}
