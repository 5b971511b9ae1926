//! How long actions took. Outages are estimated from these times.
//!
//! Keeps the last [`KEPT`] successful starts, stops, role changes, migrations and reloads of every resource, on any
//! node. No decision of the cluster depends on them. Failed actions are left out: their time says nothing about how
//! long a success takes.

use super::{Claim, OpReport, State};
use crate::claims::reload::RELOAD_LEVEL;
use hafen_model::{ActionKind, NodeId, OpName, ResourceId};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many times are kept of each action: enough to include a slow one, and few enough to store in every snapshot.
const KEPT: usize = 5;

/// A stop takes longer than its agent: it ends when a probe has seen it and the release is committed.
const STOP_SLACK: Duration = Duration::from_secs(30);

/// Times in ms, newest last.
pub type Durations = BTreeMap<ResourceId, BTreeMap<ActionKind, Vec<u32>>>;

impl State {
    /// Keeps the duration of a successful action.
    pub(super) fn keep_report(&mut self, report: &OpReport) {
        match report.action {
            ActionKind::Start
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom
            | ActionKind::Reload => self.keep(&report.key.instance.resource, report.action, report.duration_ms),
            // A stop ends with its release, so `keep_stop` keeps its duration.
            ActionKind::Stop | ActionKind::Probe | ActionKind::Monitor | ActionKind::Notify => {}
        }
    }

    /// Keeps the duration of a stop, including the probe that saw it. It is measured with the wall clock of the node
    /// that stopped the instance. Somebody may have set that clock in the meantime, so a duration far above the
    /// time-out is wrong and is not kept.
    pub(super) fn keep_stop(&mut self, resource: &ResourceId, claim: &Claim, now_ms: u64) {
        let definition = self.definitions.get(&claim.definition);
        let longest = definition.and_then(|known| known.resource.operations.get(&OpName::Stop));
        let longest = longest.map_or(Duration::ZERO, |operation| operation.timeout) + STOP_SLACK;
        let took = Duration::from_millis(now_ms.saturating_sub(claim.since_ms));
        if took <= longest {
            self.keep(resource, ActionKind::Stop, took.as_millis() as u64);
        }
    }

    fn keep(&mut self, resource: &ResourceId, action: ActionKind, ms: u64) {
        // Nodes with older versions do not keep durations, and all states must be equal.
        if self.feature_level < RELOAD_LEVEL {
            return;
        }
        let kept = self.durations.entry(resource.clone()).or_default().entry(action).or_default();
        kept.push(u32::try_from(ms).unwrap_or(u32::MAX));
        let surplus = kept.len().saturating_sub(KEPT);
        kept.drain(..surplus);
    }

    /// The longest of the kept durations of this action on this resource. None: there are none.
    pub fn took(&self, resource: &ResourceId, action: ActionKind) -> Option<Duration> {
        let longest = self.durations.get(resource)?.get(&action)?.iter().max()?;
        Some(Duration::from_millis((*longest).into()))
    }

    /// The longest fencing attempt, among those still known, that proved this node off. None: there was none.
    pub fn took_to_fence(&self, node: &NodeId) -> Option<Duration> {
        let proved = self.attempts.values().filter(|attempt| &attempt.node == node);
        let proved = proved.filter(|attempt| attempt.outcome == Some(super::FenceOutcome::Off));
        proved.map(|attempt| Duration::from_millis(attempt.ended_ms.saturating_sub(attempt.started_ms))).max()
    }

    /// Forgets resources that are neither in the target nor have a claim.
    pub(super) fn forget_durations(&mut self) {
        let (current, claims) = (&self.current, &self.claims);
        let held = |name: &ResourceId| claims.keys().any(|key| &key.instance.resource == name);
        self.durations.retain(|name, _| current.contains_key(name) || held(name));
    }
}
