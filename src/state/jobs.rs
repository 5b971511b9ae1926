//! The runs of jobs. A job is a resource whose agent is a systemd timer, and that is not cloned.
//!
//! systemd on the job's node decides when it runs. The log only remembers what that node has seen, so that the result
//! outlasts a move, and the next node knows which runs are done. No promise about exclusivity rests on these records.

use crate::apply::{ApplyContext, truncate};
use crate::event::format_elapsed;
use crate::{ClaimKey, EventKind, Feature, Refusal, State};
use hafen_model::{AgentRef, Epoch, InstanceId, LogIndex, NodeId, ResourceId};
use serde::{Deserialize, Serialize};

const MAX_FAILURE_CHARS: usize = 200;
/// A run that ends like the previous one gets an event only after this long, or a frequent job would fill the history.
const MIN_EVENT_INTERVAL_MS: u64 = 15 * 60_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobRecord {
    /// The last run that has ended.
    pub last_run: Option<JobRun>,
    pub current_run: Option<JobRun>,
    pub next_run: Option<NextRun>,
    /// When the timer last elapsed. Before that, when it was first seen.
    pub last_trigger_ms: u64,
    pub has_calendar: bool,
    /// A run was due at this time while no timer was active, and none has begun since.
    pub missed_run_ms: Option<u64>,
    /// Whether an operator has cleaned up the failure of `last_run`.
    pub is_failure_cleared: bool,
    /// The entry in which an operator has asked for a run.
    pub requested_at: Option<LogIndex>,
    last_event_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    pub node: NodeId,
    pub started_ms: u64,
    pub result: JobResult,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobResult {
    Running,
    Succeeded {
        duration_ms: u64,
    },
    /// `cause` is hafen's own sentence, so viewers may read it.
    Failed {
        duration_ms: u64,
        cause: String,
    },
    /// Nobody saw it end, as when its node was lost.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextRun {
    pub at_ms: u64,
    /// How much the timer may deviate from that time.
    pub tolerance_ms: u64,
}

/// What systemd says about a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobReport {
    /// The start and the result of the newest run since the timer was started.
    pub run: Option<(u64, JobResult)>,
    pub last_trigger_ms: Option<u64>,
    pub next_run: Option<NextRun>,
    /// Whether the timer has `OnCalendar=`.
    pub has_calendar: bool,
    /// The request that the node has dealt with.
    pub answered_request: Option<LogIndex>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobCommand {
    Report { key: ClaimKey, epoch: Epoch, report: JobReport },
    RequestRun { resource: ResourceId, by: String },
}

/// The timer of an instance. None if it is no job.
pub fn timer_of_job<'a>(instance: &InstanceId, agent: &'a AgentRef) -> Option<&'a str> {
    match agent {
        AgentRef::Systemd { unit } if unit.ends_with(".timer") && instance.number.is_none() => Some(unit),
        AgentRef::Systemd { .. } | AgentRef::Ocf { .. } | AgentRef::Foreign { .. } => None,
    }
}

impl JobRecord {
    /// The record after a report of `node` at the time `now_ms`.
    pub fn with_report(&self, node: &NodeId, report: &JobReport, now_ms: u64) -> Self {
        let mut record = self.clone();
        if self.last_trigger_ms == 0 {
            record.last_trigger_ms = now_ms;
        }
        record.last_trigger_ms = report.last_trigger_ms.unwrap_or(record.last_trigger_ms);
        record.requested_at.take_if(|request| Some(*request) == report.answered_request);
        if let Some(due) = self.next_run
            && record.has_skipped(due, report.next_run, now_ms)
        {
            record.missed_run_ms = Some(due.at_ms);
        }
        (record.next_run, record.has_calendar) = (report.next_run, report.has_calendar);

        let run = report.run.clone().map(|(started_ms, result)| JobRun { node: node.clone(), started_ms, result });
        let is_reported = |known: &JobRun| run.as_ref().is_some_and(|run| run.is_same_run(known));
        if let Some(lost_run) = record.current_run.take_if(|current_run| !is_reported(current_run)) {
            record.end_run(JobRun { result: JobResult::Unknown, ..lost_run });
        }
        if let Some(run) = run.filter(|run| !self.last_run.as_ref().is_some_and(|last| last.is_same_run(run))) {
            record.missed_run_ms = None;
            match run.result {
                JobResult::Running => record.current_run = Some(run),
                JobResult::Succeeded { .. } | JobResult::Failed { .. } | JobResult::Unknown => record.end_run(run),
            }
        }
        record
    }

    /// Whether a timer has gone on to a later run, although none has elapsed for the one that was `due`.
    fn has_skipped(&self, due: NextRun, next_run: Option<NextRun>, now_ms: u64) -> bool {
        due.at_ms <= now_ms.saturating_add(due.tolerance_ms)
            && self.last_trigger_ms < due.at_ms.saturating_sub(due.tolerance_ms)
            && next_run.is_none_or(|next_run| next_run.at_ms > due.at_ms.saturating_add(due.tolerance_ms))
    }

    fn end_run(&mut self, mut run: JobRun) {
        if let JobResult::Failed { cause, .. } = &mut run.result {
            *cause = truncate(cause, MAX_FAILURE_CHARS);
        }
        (self.current_run, self.last_run, self.is_failure_cleared) = (None, Some(run), false);
    }
}

impl JobRun {
    fn is_same_run(&self, other: &Self) -> bool {
        self.node == other.node && self.started_ms == other.started_ms
    }

    /// Completes a sentence whose subject is the run, such as "failed on n1 after 2 s: it exited with status 1".
    pub fn describe(&self) -> String {
        let node = &self.node;
        match &self.result {
            JobResult::Running => format!("has begun on {node}"),
            JobResult::Succeeded { duration_ms } => format!("succeeded on {node} in {}", format_elapsed(*duration_ms)),
            JobResult::Failed { duration_ms, cause } => {
                format!("failed on {node} after {}: {cause}", format_elapsed(*duration_ms))
            }
            JobResult::Unknown => format!("was interrupted on {node}, and has no result"),
        }
    }
}

impl State {
    /// The record of a resource that the target defines as a job.
    pub fn job_record(&self, resource: &ResourceId) -> Option<&JobRecord> {
        let record = self.jobs.get(resource)?;
        let agent = &self.spec()?.resources.get(resource)?.agent;
        let is_cloned = self.claims_of(resource).any(|(key, _)| key.instance.number.is_some());
        timer_of_job(&InstanceId::plain(resource.clone()), agent).filter(|_| !is_cloned).map(|_| record)
    }

    pub(crate) fn apply_job_command(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        command: &JobCommand,
    ) -> Result<(), Refusal> {
        if !self.has(Feature::JobRuns) {
            return Err(Refusal::NothingToDo);
        }
        match command {
            JobCommand::Report { key, epoch, report } => self.apply_job_report(ctx, key, *epoch, report),
            JobCommand::RequestRun { resource, by } => {
                self.jobs.get_mut(resource).ok_or(Refusal::NothingToDo)?.requested_at = Some(ctx.index);
                let instance = InstanceId::plain(resource.clone());
                ctx.emit_event(EventKind::Job, None, Some(&instance), format!("{by} asked for a run of {resource}"));
                Ok(())
            }
        }
    }

    fn apply_job_report(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        key: &ClaimKey,
        epoch: Epoch,
        report: &JobReport,
    ) -> Result<(), Refusal> {
        if self.claims.get(key).is_none_or(|claim| claim.epoch != epoch) {
            return Err(Refusal::WrongEpoch { key: key.clone() });
        }
        let resource = &key.instance.resource;
        let previous = self.jobs.remove(resource).unwrap_or_default();
        let mut record = previous.with_report(&key.node, report, ctx.at_ms);
        if record.missed_run_ms.is_some() && record.missed_run_ms != previous.missed_run_ms {
            let text = format!("a run of {resource} was missed, because its timer was not active");
            ctx.emit_claim_event(EventKind::Job, key, text);
        }
        if previous.requested_at != record.requested_at {
            record.last_event_ms = 0;
        }
        if let Some(run) = &record.last_run
            && record.last_run != previous.last_run
        {
            let kind_of = |run: &JobRun| std::mem::discriminant(&run.result);
            let ends_like_previous = previous.last_run.as_ref().map(kind_of) == Some(kind_of(run));
            if !ends_like_previous || ctx.at_ms.abs_diff(record.last_event_ms) >= MIN_EVENT_INTERVAL_MS {
                let text = format!("a run of {resource} {}", run.describe());
                ctx.emit_event(EventKind::Job, Some(&run.node), Some(&key.instance), text);
                record.last_event_ms = ctx.at_ms;
            }
        }
        self.jobs.insert(resource.clone(), record);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn report(run: Option<(u64, JobResult)>, next_hour: u64) -> JobReport {
        JobReport {
            last_trigger_ms: run.as_ref().map(|(started_ms, _)| *started_ms),
            run,
            next_run: Some(NextRun { at_ms: next_hour * HOUR_MS, tolerance_ms: 60_000 }),
            ..JobReport::default()
        }
    }

    fn after_first_run(result: JobResult) -> JobRecord {
        JobRecord::default().with_report(&"n1".into(), &report(Some((HOUR_MS, result)), 2), HOUR_MS)
    }

    #[test]
    fn a_result_outlasts_a_move_and_a_run_that_nobody_saw_end_has_none() {
        let failure = JobResult::Failed { duration_ms: 5, cause: "it exited with status 1".into() };
        for (result, expected) in [(failure.clone(), failure), (JobResult::Running, JobResult::Unknown)] {
            let record = after_first_run(result).with_report(&"n2".into(), &report(None, 2), HOUR_MS + 9_000);
            assert_eq!(record.last_run, Some(JobRun { node: "n1".into(), started_ms: HOUR_MS, result: expected }));
            assert_eq!((record.current_run, record.last_trigger_ms), (None, HOUR_MS));
        }
    }

    #[test]
    fn a_repeated_report_changes_nothing() {
        for result in [JobResult::Running, JobResult::Succeeded { duration_ms: 5 }] {
            let record = after_first_run(result.clone());
            assert_eq!(record.with_report(&"n1".into(), &report(Some((HOUR_MS, result)), 2), 3 * HOUR_MS), record);
        }
    }

    #[test]
    fn a_run_is_missed_only_if_it_was_due_and_the_next_timer_does_not_catch_up() {
        let record = after_first_run(JobResult::Succeeded { duration_ms: 5 });
        let late_ms = 2 * HOUR_MS + 120_000;
        let missed = |report: JobReport, now_ms| record.with_report(&"n2".into(), &report, now_ms).missed_run_ms;
        assert_eq!(missed(report(None, 3), late_ms), Some(2 * HOUR_MS));
        assert_eq!(missed(report(None, 2), late_ms), None, "it is about to catch up");
        assert_eq!(missed(report(Some((late_ms, JobResult::Running)), 3), late_ms), None);
        assert_eq!(missed(report(None, 24), HOUR_MS + 9_000), None, "a commit has changed the schedule");
    }
}
