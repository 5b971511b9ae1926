//! Describes the runs of jobs, and warns of those that have failed or not happened.

use crate::format::format_timestamp;
use crate::types::{JobResultView, JobRunView, JobView, Warning};
use hafen_model::ResourceId;
use hafen_state::State;
use hafen_state::jobs::{JobRecord, JobResult, JobRun};

/// This covers a failover of the timer.
const OVERDUE_AFTER_MS: u64 = 60_000;

fn jobs(state: &State) -> impl Iterator<Item = (&ResourceId, &JobRecord)> {
    state.jobs.keys().filter_map(|name| Some((name, state.job_record(name)?)))
}

fn is_timer_active(state: &State, name: &ResourceId) -> bool {
    state.claims_of(name).any(|(_, claim)| claim.is_running())
}

pub(super) fn job_views(state: &State) -> Vec<JobView> {
    let mut views = Vec::new();
    for (name, record) in jobs(state) {
        let mut view = JobView {
            resource: name.to_string(),
            last_run: record.last_run.as_ref().map(run_view),
            current_run: None,
            next_run_ms: if is_timer_active(state, name) {
                record.next_run.map(|next_run| next_run.at_ms)
            } else {
                None
            },
            is_run_requested: record.requested_at.is_some(),
        };
        match &record.current_run {
            Some(run) if state.claim_on(name, &run.node).is_some() => view.current_run = Some(run_view(run)),
            // No other node has reported since that one was lost.
            Some(run) => view.last_run = Some(run_view(&JobRun { result: JobResult::Unknown, ..run.clone() })),
            None => {}
        }
        views.push(view);
    }
    views
}

fn run_view(run: &JobRun) -> JobRunView {
    let (result, duration_ms) = match run.result {
        JobResult::Running => (JobResultView::Running, None),
        JobResult::Succeeded { duration_ms } => (JobResultView::Succeeded, Some(duration_ms)),
        JobResult::Failed { duration_ms, .. } => (JobResultView::Failed, Some(duration_ms)),
        JobResult::Unknown => (JobResultView::Unknown, None),
    };
    JobRunView { node: run.node.to_string(), started_ms: run.started_ms, duration_ms, result, summary: run.describe() }
}

pub(super) fn job_warnings(state: &State, now_ms: u64) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for (name, record) in jobs(state) {
        if let Some(run) = record.last_run.as_ref()
            && !record.is_failure_cleared
            && !matches!(run.result, JobResult::Succeeded { .. })
        {
            let message = format!(
                "the last run of {name} {}. Next: `hafen logs {name}` shows why, and `hafen run {name}` repeats it",
                run.describe()
            );
            warnings.push(Warning { subject: format!("job {name}"), message });
        }
        if let Some(message) = describe_missing_run(state, name, record, now_ms) {
            warnings.push(Warning { subject: format!("schedule {name}"), message });
        }
    }
    warnings
}

fn describe_missing_run(state: &State, name: &ResourceId, record: &JobRecord, now_ms: u64) -> Option<String> {
    // A timer that does not run is stopped on purpose, or has a problem of its own.
    if !is_timer_active(state, name) {
        return None;
    }
    if let Some(missed_ms) = record.missed_run_ms {
        let time = format_timestamp(missed_ms);
        return Some(format!(
            "the run of {name} at {time} was missed, because its timer was not active. Next: run `hafen run {name}`; \
             with `Persistent=true`, a timer does that itself"
        ));
    }
    let due = record.next_run?;
    if now_ms < due.at_ms.saturating_add(due.tolerance_ms).saturating_add(OVERDUE_AFTER_MS) {
        return None;
    }
    let cause = match &record.current_run {
        Some(run) => format!(", because the run of {} has not ended", format_timestamp(run.started_ms)),
        None => String::new(),
    };
    Some(format!(
        "the run of {name} at {} is overdue{cause}. Next: run `hafen logs {name}`",
        format_timestamp(due.at_ms)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::state_with_target;
    use expect_test::expect;
    use hafen_state::jobs::{JobReport, NextRun};
    use hafen_state::testing::TestCluster;

    #[test]
    fn a_run_that_hangs_makes_the_next_one_overdue_unless_the_job_is_stopped() {
        let mut cluster = TestCluster::new(&["n1"]);
        cluster.add_resources(&["backup"]).add_running(&["backup@n1"]);
        cluster.spec.resources.get_mut("backup").unwrap().agent = "systemd:backup.timer".parse().unwrap();
        let mut state = state_with_target(&cluster);
        let next_run = Some(NextRun { at_ms: 3_600_000, tolerance_ms: 1_000 });
        let report = JobReport { run: Some((1_000, JobResult::Running)), next_run, ..JobReport::default() };
        state.jobs.insert("backup".into(), JobRecord::default().with_report(&"n1".into(), &report, 1_000));
        assert_eq!(job_warnings(&state, 3_660_000), []);
        expect!["the run of backup at 1970-01-01T01:00:00Z is overdue, because the run of 1970-01-01T00:00:01Z has not ended. Next: run `hafen logs backup`"]
            .assert_eq(&job_warnings(&state, 3_661_000)[0].message);
        state.claims.clear();
        assert_eq!(job_warnings(&state, 3_661_000), []);
    }
}
