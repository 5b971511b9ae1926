//! Turns the inspections of this node's databases into reports that seldom change.

use crate::context::Context;
use hafen_model::text::excerpt;
use hafen_model::{DatabaseInspection, LogIndex, RepairFault, ResourceId};
use hafen_state::{Claim, DatabaseReport};
use std::collections::BTreeMap;
use std::time::Duration;

/// Readers leave a replica that has lagged for this long, and return when it has had no lag for as long.
const READERS_PATIENCE: Duration = Duration::from_secs(10);
/// A lag that has changed by less than half is reported this often.
const LAG_REPORT_INTERVAL: Duration = Duration::from_secs(10);
const MAX_TEXT_CHARS: usize = 400;
const MAX_SLOTS: usize = 64;
/// A node without a quorum keeps this many events. The journal of the unit has more.
const MAX_EVENTS: usize = 16;

#[derive(Debug, Clone, Default)]
pub(crate) struct DatabaseReporter {
    databases: BTreeMap<ResourceId, LocalDatabase>,
}

#[derive(Debug, Clone, Default)]
struct LocalDatabase {
    report: DatabaseReport,
    lag_reported_at: Duration,
    /// Since when each inspection has contradicted `keeps_up`.
    contradicted_since: Option<Duration>,
}

impl DatabaseReporter {
    pub fn on_inspected(
        &mut self,
        cx: &Context,
        resource: ResourceId,
        began: LogIndex,
        inspection: DatabaseInspection,
    ) {
        let requested_at = cx.state.switchovers.get(&resource).map(|switchover| switchover.requested_at);
        self.database(cx, resource).record(inspection, began, requested_at.unwrap_or_default(), cx.now);
    }

    pub fn set_repair_fault(&mut self, cx: &Context, resource: ResourceId, mut fault: Option<RepairFault>) {
        if let Some(RepairFault::AwaitsCopy(text) | RepairFault::Failed(text)) = &mut fault {
            *text = excerpt::summarize(text, MAX_TEXT_CHARS);
        }
        self.database(cx, resource).report.repair_fault = fault;
    }

    /// A new daemon goes on from the report of the previous one, so that readers stay where they are.
    fn database(&mut self, cx: &Context, resource: ResourceId) -> &mut LocalDatabase {
        let report = cx.state.database_report(&resource, cx.node()).cloned().unwrap_or_default();
        self.databases.entry(resource).or_insert(LocalDatabase { report, ..LocalDatabase::default() })
    }

    pub fn next_reports(
        &mut self,
        cx: &Context,
        committed: &BTreeMap<ResourceId, DatabaseReport>,
    ) -> BTreeMap<ResourceId, DatabaseReport> {
        let is_running = |resource: &ResourceId| cx.state.claim_on(resource, cx.node()).is_some_and(Claim::is_running);
        let mut reports = committed.clone();
        reports.retain(|resource, _| is_running(resource));
        for (resource, database) in &mut self.databases {
            let mut events = std::mem::take(&mut database.report.events);
            events.retain(|event| committed.get(resource).is_none_or(|report| !report.events.contains(event)));
            if !is_running(resource) {
                *database = LocalDatabase::default();
            }
            database.report.events = events;
        }
        self.databases.retain(|resource, database| is_running(resource) || !database.report.events.is_empty());
        for (resource, database) in &self.databases {
            reports.insert(resource.clone(), database.report.clone());
        }
        reports
    }
}

impl LocalDatabase {
    /// A switchover needs a lag that was measured after the entry `requested_at`.
    fn record(&mut self, inspection: DatabaseInspection, began: LogIndex, requested_at: LogIndex, now: Duration) {
        let DatabaseInspection { lag_bytes, local_slots, write_fault, events } = inspection;
        let report = &mut self.report;
        let is_requested = report.measured_after < requested_at && requested_at <= began;
        if is_requested || is_worth_reporting(report.lag_bytes, lag_bytes, now - self.lag_reported_at) {
            report.lag_bytes = lag_bytes;
            report.measured_after = began;
            self.lag_reported_at = now;
        }
        if report.keeps_up == (lag_bytes == Some(0)) {
            self.contradicted_since = None;
        } else if now >= *self.contradicted_since.get_or_insert(now) + READERS_PATIENCE {
            report.keeps_up = !report.keeps_up;
            self.contradicted_since = None;
        }
        let shorten = |text: String| excerpt::summarize(&text, MAX_TEXT_CHARS);
        report.local_slots = local_slots.into_iter().take(MAX_SLOTS).map(shorten).collect();
        report.write_fault = write_fault.map(shorten);
        report.events.extend(events.into_iter().map(shorten));
        report.events.truncate(MAX_EVENTS);
    }
}

fn is_worth_reporting(reported_lag: Option<u64>, lag: Option<u64>, age: Duration) -> bool {
    match (reported_lag, lag) {
        _ if reported_lag == lag => false,
        (Some(reported_lag), Some(lag)) => {
            reported_lag.min(lag) <= reported_lag.max(lag) / 2 || age >= LAG_REPORT_INTERVAL
        }
        (None, _) | (_, None) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inspect(database: &mut LocalDatabase, second: u64, lag_bytes: Option<u64>, requested_at: u64) {
        let inspection = DatabaseInspection { lag_bytes, ..DatabaseInspection::default() };
        database.record(inspection, LogIndex(second), LogIndex(requested_at), Duration::from_secs(second));
    }

    #[test]
    fn readers_follow_only_a_lasting_change() {
        let mut database = LocalDatabase::default();
        let mut changes = Vec::new();
        for second in 0..70 {
            let kept_up = database.report.keeps_up;
            let lag_bytes = match second {
                15..20 | 30..35 => Some(100),
                35..45 => None,
                _ => Some(0),
            };
            inspect(&mut database, second, lag_bytes, 0);
            if database.report.keeps_up != kept_up {
                changes.push(second);
            }
        }
        assert_eq!(changes, [10, 40, 55]);
    }

    #[test]
    fn a_lag_is_reported_when_it_has_changed_much_or_a_switchover_asks() {
        let mut database = LocalDatabase::default();
        for (second, lag, requested_at, expected) in [
            (1, 1_000, 0, (1_000, 1)),
            (2, 1_500, 0, (1_000, 1)),
            (3, 93_000, 0, (93_000, 3)),
            (13, 90_000, 0, (90_000, 13)),
            (14, 0, 0, (0, 14)),
            (30, 0, 0, (0, 14)),
            (31, 0, 32, (0, 14)),
            (32, 0, 32, (0, 32)),
        ] {
            inspect(&mut database, second, Some(lag), requested_at);
            assert_eq!((database.report.lag_bytes.unwrap(), database.report.measured_after.0), expected);
        }
    }
}
