//! Tells each primary on this node for which replicas its commits must wait, and the log which are in sync.
//!
//! Invariant: commits wait for a replica from before it is proposed until after the log has removed it. So a primary
//! that cannot reach the log blocks when it loses a replica. This also runs during a maintenance, because a lost replica
//! would otherwise block all writes.
//!
//! Only adding a replica needs proof. One that is in sync may stay without it, because commits still wait for it.

use super::command_timeout;
use super::commit_waits::CommitWaits;
use crate::Effect;
use crate::context::Context;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::planted::{Planted, planted};
use hafen_model::{FileSet, LogIndex, NodeId, ResourceId, SyncMeasurement};
use hafen_state::{Command, PrimaryRecord, SyncReport};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// Lags are only shown to people, so they are not worth an entry each second.
const LAG_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// A primary that restarts fails the command for a moment.
const FAILURE_REPORT_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default)]
pub(crate) struct SyncCommands {
    primaries: BTreeMap<ResourceId, LocalPrimary>,
}

#[derive(Debug, Clone, Default)]
struct LocalPrimary {
    last_run: Option<Run>,
    /// The replicas without lag in the last result, and those that stay in sync. Commits may not wait for them yet.
    caught_up: BTreeSet<NodeId>,
    commit_waits: CommitWaits,
    unanswered: Option<UnansweredReports>,
    next_lag_report_at: Duration,
    failing_since: Option<Duration>,
}

#[derive(Debug, Clone)]
struct Run {
    inputs: RunInputs,
    began: LogIndex,
    finished_at: Option<Duration>,
    /// It is used at most once, and before the next run, which may stop waiting for a replica.
    result: Option<RunResult>,
}

#[derive(Debug, Clone)]
enum RunResult {
    Measured(SyncMeasurement),
    Failed,
}

/// The command runs again at once when one of these changes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RunInputs {
    awaited_replicas: BTreeSet<NodeId>,
    candidates: BTreeSet<NodeId>,
    valid_from: LogIndex,
    switchover_requested_at: Option<LogIndex>,
    can_report: bool,
}

/// The reports that the log may still accept, at any time. Only a later report or promotion rules that out.
#[derive(Debug, Clone, Default)]
struct UnansweredReports {
    replicas: BTreeSet<NodeId>,
    last_began: LogIndex,
}

impl SyncCommands {
    pub fn on_finished(&mut self, resource: &ResourceId, result: Option<SyncMeasurement>, now: Duration) {
        let Some(primary) = self.primaries.get_mut(resource) else { return };
        let Some(run) = &mut primary.last_run else { return };
        primary.failing_since = if result.is_some() { None } else { primary.failing_since.or(Some(now)) };
        run.finished_at = Some(now);
        run.result = Some(result.map_or(RunResult::Failed, RunResult::Measured));
    }

    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        let due_times =
            self.primaries.values().filter_map(|primary| Some(primary.last_run.as_ref()?.finished_at? + INTERVAL));
        due_times.filter(|due_at| *due_at > now).min()
    }

    pub fn failing_resources(&self, cx: &Context) -> BTreeSet<ResourceId> {
        let mut resources = BTreeSet::new();
        for (resource, primary) in &self.primaries {
            if primary.failing_since.is_some_and(|since| cx.elapsed(since) >= FAILURE_REPORT_DELAY) {
                resources.insert(resource.clone());
            }
        }
        resources
    }

    pub fn run(&mut self, cx: &Context, out: &mut Output) {
        for (resource, primary) in &mut self.primaries {
            if cx.state.sync_valid_from(resource, cx.node()).is_none() {
                primary.failing_since = None;
                primary.caught_up.clear();
            }
        }
        let Some(spec) = cx.state.spec() else { return };
        for (resource, record) in &cx.state.primaries {
            let Some(valid_from) = cx.state.sync_valid_from(resource, cx.node()) else { continue };
            let Some(file_set) = spec.files.of_resource(resource) else { continue };
            let switchover = cx.state.switchovers.get(resource).filter(|switchover| !switchover.pending.is_empty());
            let mut inputs = RunInputs {
                awaited_replicas: BTreeSet::new(),
                candidates: cx.state.sync_candidates(resource),
                valid_from,
                switchover_requested_at: switchover.map(|switchover| switchover.requested_at),
                can_report: !cx.is_isolated() && cx.leadership.leader.is_some(),
            };
            let primary = self.primaries.entry(resource.clone()).or_default();
            primary.unanswered.take_if(|reports| reports.last_began < valid_from);
            if let Some(report) = primary.take_report(cx, resource, record, file_set, &inputs)
                && (inputs.switchover_requested_at.is_some()
                    || primary.is_worth_proposing(cx, &report, record, file_set))
            {
                primary.propose(cx, report, out);
            }
            inputs.awaited_replicas = primary.awaited_replicas(cx, record, file_set, &inputs.candidates);
            primary.start_if_due(cx, resource, file_set, inputs, out);
        }
    }
}

impl LocalPrimary {
    fn take_report(
        &mut self,
        cx: &Context,
        resource: &ResourceId,
        record: &PrimaryRecord,
        file_set: &FileSet,
        inputs: &RunInputs,
    ) -> Option<SyncReport> {
        let run = self.last_run.as_mut()?;
        let result = run.result.take()?;
        if run.began < inputs.valid_from {
            return None;
        }
        let responsive_replicas = record.responsive_replicas();
        self.caught_up = &responsive_replicas & &inputs.candidates;
        let mut lags = match result {
            RunResult::Measured(measurement) => {
                let advancing_replicas = self.commit_waits.replicas_worth_waiting_for(&measurement, cx.now);
                self.caught_up.retain(|node| advancing_replicas.contains(node));
                let has_no_lag = |node: &&NodeId| measurement.lags.get(*node) == Some(&0);
                self.caught_up.extend(inputs.candidates.iter().filter(has_no_lag).cloned());
                measurement.lags
            }
            // Only the removal of a replica that has stopped or is lost is worth a report.
            RunResult::Failed if self.caught_up == responsive_replicas => return None,
            RunResult::Failed => BTreeMap::new(),
        };
        lags.retain(|node, _| file_set.eligible_nodes.contains_key(node));
        let mut caught_up = self.caught_up.clone();
        if !planted(Planted::InSyncBeforeCommitsWait) {
            caught_up.retain(|node| run.inputs.awaited_replicas.contains(node));
        }
        inputs.can_report.then(|| SyncReport {
            resource: resource.clone(),
            node: cx.node().clone(),
            incarnation: cx.incarnation().clone(),
            began: run.began,
            caught_up,
            lags,
        })
    }

    fn is_worth_proposing(
        &self,
        cx: &Context,
        report: &SyncReport,
        record: &PrimaryRecord,
        file_set: &FileSet,
    ) -> bool {
        let has_new_lags = record.sync.as_ref().is_some_and(|sync| sync.lags != report.lags);
        // Such a report would invalidate the next run, which adds a replica.
        let is_replica_joining = self.caught_up != report.caught_up;
        self.unanswered.is_some()
            || report.caught_up != record.responsive_replicas()
            || record.in_sync.len() > report.caught_up.len().max(file_set.replication.min_in_sync)
            || (has_new_lags && !is_replica_joining && cx.now >= self.next_lag_report_at)
    }

    fn propose(&mut self, cx: &Context, report: SyncReport, out: &mut Output) {
        if out.propose_unless_pending(ProposalTag::InSync(report.resource.clone()), Command::ReportSync(report.clone()))
        {
            let unanswered = self.unanswered.get_or_insert_default();
            unanswered.replicas.extend(report.caught_up);
            unanswered.last_began = report.began;
            self.next_lag_report_at = cx.now + LAG_REPORT_INTERVAL;
        }
    }

    fn awaited_replicas(
        &self,
        cx: &Context,
        record: &PrimaryRecord,
        file_set: &FileSet,
        candidates: &BTreeSet<NodeId>,
    ) -> BTreeSet<NodeId> {
        let mut replicas = &self.caught_up & candidates;
        if !planted(Planted::CommitsReleasedBeforeLog) {
            replicas.extend(record.in_sync.iter().cloned());
        }
        if let Some(unanswered) = &self.unanswered
            && !planted(Planted::UnansweredSyncReportIgnored)
        {
            replicas.extend(unanswered.replicas.iter().cloned());
        }
        for node in candidates.iter().chain(file_set.eligible_nodes.keys()) {
            if replicas.len() < file_set.replication.min_in_sync
                && node != cx.node()
                && !file_set.replication.async_nodes.contains(node)
                && !planted(Planted::MinInSyncIgnored)
            {
                replicas.insert(node.clone());
            }
        }
        replicas
    }

    fn start_if_due(
        &mut self,
        cx: &Context,
        resource: &ResourceId,
        file_set: &FileSet,
        inputs: RunInputs,
        out: &mut Output,
    ) {
        if let Some(run) = &self.last_run
            && run.finished_at.is_none_or(|finished_at| run.inputs == inputs && cx.elapsed(finished_at) < INTERVAL)
        {
            return;
        }
        let Some(command) = file_set.replication.sync.clone() else { return };
        // A checkpoint makes the run slower, so only the first run after each request has this flag.
        let previous_request = self.last_run.as_ref().and_then(|run| run.inputs.switchover_requested_at);
        let precedes_switchover = inputs.switchover_requested_at > previous_request;
        out.emit(Effect::RunSync {
            resource: resource.clone(),
            command,
            replicas: inputs.awaited_replicas.clone(),
            precedes_switchover,
            timeout: command_timeout(cx, resource),
        });
        self.last_run = Some(Run { inputs, began: cx.state.index, finished_at: None, result: None });
    }
}
