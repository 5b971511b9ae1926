//! Reports the runs of this node's jobs to the log, begins those that an operator asks for, and hands a timer over.
//!
//! Invariant: with a quorum, the log knows the last run before the stop of a timer counts as finished.

use super::transport::PeerTransport;
use crate::shared::Daemon;
use crate::tasks::sleep_until_next_poll;
use hafen_agent::AgentRunner;
use hafen_api::transport::backend::ClusterBackend;
use hafen_log::RaftLog;
use hafen_model::{ActionKind, AgentOutcome, AgentRequest, Epoch, LogIndex, NodeId};
use hafen_state::jobs::{JobCommand, JobRecord, timer_of_job};
use hafen_state::port::Log;
use hafen_state::{ClaimKey, Command, Feature, State};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::timeout;

const BUSY_INTERVAL: Duration = Duration::from_secs(1);
/// While no run is due, only somebody else can begin one.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a stop may be delayed, once before it and once after it.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

struct ClaimedJob {
    key: ClaimKey,
    epoch: Epoch,
    timer: String,
}

#[derive(Default)]
struct Watch {
    read_at: Option<Instant>,
    /// The log may learn of it much later, and the run must not be begun again until then.
    answered_request: Option<LogIndex>,
}

pub(crate) async fn follow_claims(daemon: Arc<Daemon>) {
    let (mut states, node) = (daemon.log().watch_state(), daemon.node());
    let mut watches: BTreeMap<Epoch, Watch> = BTreeMap::new();
    while states.wait_for(|state| !running_jobs(state, &node).is_empty()).await.is_ok() {
        let jobs = running_jobs(&daemon.log().state(), &node);
        watches.retain(|epoch, _| jobs.iter().any(|job| job.epoch == *epoch));
        for job in &jobs {
            look_after(&daemon, job, watches.entry(job.epoch).or_default()).await;
        }
        sleep_until_next_poll(BUSY_INTERVAL).await;
    }
}

fn running_jobs(state: &State, node: &NodeId) -> Vec<ClaimedJob> {
    let mut jobs = Vec::new();
    for (key, claim) in state.claims_on(node).filter(|(_, claim)| claim.is_running() && state.has(Feature::JobRuns)) {
        if let Some(definition) = state.definitions.get(&claim.definition)
            && let Some(timer) = timer_of_job(&key.instance, &definition.resource.agent)
        {
            jobs.push(ClaimedJob { key: key.clone(), epoch: claim.epoch, timer: timer.to_owned() });
        }
    }
    jobs
}

async fn look_after(daemon: &Daemon, job: &ClaimedJob, watch: &mut Watch) {
    let record = record_of(&daemon.log().state(), &job.key);
    if record.requested_at.is_some() && record.requested_at != watch.answered_request {
        watch.answered_request = record.requested_at;
        if let Err(error) = daemon.runner().begin_run_of_job(&job.timer).await {
            tracing::warn!(resource = %job.key.instance, %error, "cannot begin a run of a job");
        }
    }
    let is_busy = record.requested_at.is_some()
        || record.current_run.is_some()
        || record.next_run.is_some_and(|next_run| next_run.at_ms <= daemon.wall_ms());
    if is_busy || watch.read_at.is_none_or(|read_at| read_at.elapsed() >= IDLE_INTERVAL) {
        watch.read_at = Some(Instant::now());
        report(daemon.log(), daemon.runner(), job, watch.answered_request).await;
    }
}

fn record_of(state: &State, key: &ClaimKey) -> JobRecord {
    state.jobs.get(&key.instance.resource).cloned().unwrap_or_default()
}

/// Commits what systemd says, until the log has all of it. That takes two entries if two runs have ended.
async fn report(
    log: &RaftLog<PeerTransport>,
    runner: &AgentRunner,
    job: &ClaimedJob,
    answered_request: Option<LogIndex>,
) {
    for _ in 0..2 {
        let state = log.state();
        // Two nodes that were found with the same timer would replace each other's reports.
        if state.claims_of(&job.key.instance.resource).count() > 1 {
            return;
        }
        let record = record_of(&state, &job.key);
        let current_run = record.current_run.as_ref().filter(|run| run.node == job.key.node);
        let mut report = match runner.read_job(&job.timer, current_run.map(|run| run.started_ms)).await {
            Ok(Some(report)) => report,
            Ok(None) => return,
            Err(error) => return tracing::info!(resource = %job.key.instance, %error, "cannot read a job"),
        };
        report.answered_request = answered_request;
        if record.with_report(&job.key.node, &report, state.now_ms) == record {
            return;
        }
        let command = JobCommand::Report { key: job.key.clone(), epoch: job.epoch, report };
        if let Err(error) = log.propose(vec![Command::Job(command)]).await {
            return tracing::info!(resource = %job.key.instance, %error, "cannot record a run of a job yet");
        }
    }
}

/// Runs an action. The start of a timer continues where the last one has stopped.
pub(super) async fn run_with_handover(
    log: &RaftLog<PeerTransport>,
    runner: &AgentRunner,
    request: AgentRequest,
) -> AgentOutcome {
    let timer = timer_of_job(&request.instance, &request.definition.resource.agent);
    let (Some(timer), Some(epoch)) = (timer, request.epoch) else {
        return runner.run(request).await;
    };
    if !log.state().has(Feature::JobRuns) {
        return runner.run(request).await;
    }
    let key = ClaimKey { instance: request.instance.clone(), node: request.node.clone() };
    let job = ClaimedJob { key, epoch, timer: timer.to_owned() };
    let JobRecord { last_trigger_ms, has_calendar, requested_at, .. } = record_of(&log.state(), &job.key);
    // With a stamp, `OnBootSec=` would not elapse, and so `OnUnitActiveSec=` would never begin to count.
    if request.kind == ActionKind::Start
        && has_calendar
        && let Err(error) = runner.set_last_trigger(&job.timer, last_trigger_ms)
    {
        tracing::warn!(resource = %job.key.instance, %error, "cannot tell a timer of its last run");
    }
    if request.kind != ActionKind::Stop {
        return runner.run(request).await;
    }
    let _loaded_timer = timeout(HANDOVER_TIMEOUT, runner.keep_timer_loaded(&job.timer)).await;
    let outcome = runner.run(request).await;
    // A request ends here, or it would begin a run whenever the job is started again.
    let _ = timeout(HANDOVER_TIMEOUT, report(log, runner, &job, requested_at)).await;
    outcome
}
