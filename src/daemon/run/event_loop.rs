//! The event loop: it passes events to the reconciler (`reconcile::Node`), and performs the resulting effects in order.
//!
//! The heartbeat table records when each node was last heard. While all nodes send heartbeats, the loop polls that
//! table only a few times per `suspectAfter`. As soon as a node is silent for longer than usual, the loop reads every
//! update of the table. This detects failures as early as reading every update would, with a third of the CPU time.

use super::effects::EffectExecutor;
use super::transport::PeerTransport;
use crate::tasks::next_poll_time;
use hafen_agent::ProcessDeath;
use hafen_agent::mounts::ManagedMounts;
use hafen_log::{Candidacy, RaftLog};
use hafen_model::{DeviceId, FailureDetection};
use hafen_net::{HeartbeatService, PeerClients, SendDeadline, clock};
use hafen_plan::Graph;
use hafen_reconcile::{
    ContactSnapshot, DeviceCheckResult, Effect, LogLag, Node, NodeEvent, OutageTimes, PowerQueryResults,
    ProgressSnapshot, ReconcilerConfig, UncommittedInstancePhase, gated_resources_served_elsewhere, idle_poll_interval,
};
use hafen_state::pair::TieObstacle;
use hafen_state::port::Log;
use hafen_state::{ClaimKey, State};
use hafen_timer::Timer;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// If the loop takes no step for this long, the node falls silent, so that the others take its services over.
const STUCK_LOOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of events that are passed to the reconciler in one step.
const MAX_EVENTS_PER_STEP: usize = 256;
/// A step of the reconciler that takes longer than this is logged, because it delays all other events.
const SLOW_STEP_THRESHOLD: Duration = Duration::from_millis(100);

/// The state of the reconciler that the event loop publishes after every step, for `hafen status`.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReconcilerStatus {
    /// Whether this node is without a quorum.
    pub is_isolated: bool,
    /// Whether this node has had no leader, or has led without a majority, for longer than an election takes. The
    /// leader that Raft reports is then out of date.
    pub is_leaderless: bool,
    /// The time (measured since boot) from which on this node has received nothing new from the Raft log. `None` while
    /// the log works normally.
    pub state_stale_since: Option<Duration>,
    /// Phase changes of local instances, such as a completed stop, that could not be committed to the log yet.
    pub uncommitted_phases: BTreeMap<ClaimKey, UncommittedInstancePhase>,
    /// Why this node of a pair does not continue without its lost peer.
    pub tie_obstacle: Option<TieObstacle>,
    /// The graph of planned actions.
    pub action_graph: Arc<Graph>,
    /// Messages about problems that only this node knows of. See [`Node::problem_messages`].
    pub problem_messages: Vec<String>,
    /// The results of this node's last checks of fencing devices.
    pub device_checks: Arc<BTreeMap<DeviceId, DeviceCheckResult>>,
    /// The response of each fencing device to this node's last check.
    pub device_answers: Arc<PowerQueryResults>,
    /// Nodes that send heartbeats but have fallen behind in the Raft log.
    pub lagging_nodes: Vec<LogLag>,
    /// Warnings about nodes whose wall clock is far off.
    pub clock_warnings: Vec<String>,
    /// The cluster-wide time from the log in ms, and the time since boot at which this node first saw that value. The
    /// log updates its time only now and then, so readers add the time that has passed since.
    pub log_clock_sample: (u64, Duration),
}

impl ReconcilerStatus {
    /// Whether the two statuses differ, ignoring the action graph and the checks of fencing devices.
    fn differs_from(&self, other: &Self) -> bool {
        self.is_isolated != other.is_isolated
            || self.is_leaderless != other.is_leaderless
            || self.log_clock_sample != other.log_clock_sample
            || self.problem_messages != other.problem_messages
            || self.state_stale_since != other.state_stale_since
            || self.uncommitted_phases != other.uncommitted_phases
            || self.tie_obstacle != other.tie_obstacle
            || self.lagging_nodes != other.lagging_nodes
            || self.clock_warnings != other.clock_warnings
    }
}

/// The sources of events, apart from the log.
pub(crate) struct EventLoopInputs {
    pub events: mpsc::UnboundedReceiver<NodeEvent>,
    pub process_exits: mpsc::Receiver<ProcessDeath>,
    pub heartbeats: Arc<HeartbeatService>,
    pub peers: PeerClients,
    pub send_deadline: SendDeadline,
    /// Holds the times of the previous daemon at first, and takes those of this one.
    pub outage_times: watch::Sender<OutageTimes>,
    /// Holds what an earlier daemon of a fenced boot has kept, or takes it from this one.
    pub state_before_fencing: watch::Sender<Option<Arc<State>>>,
}

/// Whether services may still run on this node when the event loop ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoopExit {
    /// No service of the cluster runs on this node any more.
    ServicesStopped,
    ServicesMayRun,
}

/// Runs the event loop until the reconciler requests an exit or `shutdown` is cancelled.
pub(crate) async fn run(
    config: ReconcilerConfig,
    log: RaftLog<PeerTransport>,
    mut inputs: EventLoopInputs,
    executor: EffectExecutor,
    reconciler_status: watch::Sender<ReconcilerStatus>,
    shutdown: CancellationToken,
) -> LoopExit {
    let mut node = Node::new(config, clock::time_since_boot());
    node.inherit_outage(*inputs.outage_times.borrow());
    if let Some(grants) = executor.grants_file.take_previous() {
        node.inherit_grants(grants);
    }
    if let Some(state) = inputs.state_before_fencing.borrow().clone() {
        node.inherit_state_before_fencing(state);
    }
    let _ = executor.events.send(NodeEvent::FileSetsFound(executor.runner.load_file_sets()));
    let mut states = log.watch_state();
    let mut raft_status = log.watch_view();
    let mut contact_changes = inputs.heartbeats.changes();
    states.mark_changed();
    raft_status.mark_changed();
    let mut contact_update_times = inputs.heartbeats.contact_update_times();
    let mut failure_detection = FailureDetection::DEFAULT;
    let mut idle_poll_timer = Timer::default();
    let mut next_idle_poll_at = tokio::time::Instant::now();
    let mut is_idle_polling_enough = false;
    let mut has_finished_step = false;
    let mut was_fenced = false;
    let mut logged_target_revision = None;
    let mut finished_device_check_count = 0;
    let mut watchdog_lease_start = None;
    let mut published_log_progress = None;
    let mut log_clock_sample = (log.state().now_ms, clock::time_since_boot());
    loop {
        let time_until_wake = node.next_wake().map(|wake_at| wake_at.saturating_sub(clock::time_since_boot()));
        let first_event = tokio::select! {
            () = shutdown.cancelled() => return LoopExit::ServicesMayRun,
            changed = states.changed() => match changed {
                Ok(()) => NodeEvent::Committed(states.borrow_and_update().clone()),
                Err(_) => return LoopExit::ServicesMayRun,
            },
            changed = raft_status.changed() => match changed {
                Ok(()) => NodeEvent::Leadership(raft_status.borrow_and_update().leadership.clone()),
                Err(_) => return LoopExit::ServicesMayRun,
            },
            Some(event) = inputs.events.recv() => event,
            Some(exit) = inputs.process_exits.recv() => {
                tracing::info!(resource = %exit.instance, what = %exit.description, "process exit detected");
                NodeEvent::ProcessDied { instance: exit.instance }
            }
            changed = contact_changes.changed() => {
                if changed.is_err() {
                    tracing::error!("the thread of the heartbeats has crashed");
                    return LoopExit::ServicesMayRun;
                }
                inputs.peers.update_link_states(&inputs.heartbeats.contacts());
                heartbeat_contacts_event(&inputs.heartbeats)
            }
            () = idle_poll_timer.sleep_until(next_idle_poll_at) => heartbeat_contacts_event(&inputs.heartbeats),
            Ok(()) = contact_update_times.changed(), if !is_idle_polling_enough => heartbeat_contacts_event(&inputs.heartbeats),
            () = tokio::time::sleep(time_until_wake.unwrap_or(Duration::MAX)), if time_until_wake.is_some() => NodeEvent::Tick,
        };
        if let NodeEvent::Contacts(contacts) = &first_event {
            is_idle_polling_enough = !node.depends_on_lease()
                && contacts.has_no_pending_suspicion(failure_detection.heartbeat, failure_detection.suspect_after);
            contact_update_times.mark_unchanged();
            next_idle_poll_at = next_poll_time(idle_poll_interval(failure_detection.suspect_after));
        }
        let has_contacts_event = matches!(first_event, NodeEvent::Contacts(_));
        let mut events = drain_pending_events(first_event, &mut inputs.events, &mut states);
        let contacts = inputs.heartbeats.contacts();
        if has_contacts_event {
            let quorum_ack_age = raft_status.borrow().quorum_ack_age;
            events.push(NodeEvent::LogProgress(ProgressSnapshot::from_table(&contacts, quorum_ack_age)));
            if log.state().needs_leases() {
                events.push(NodeEvent::Leases(inputs.heartbeats.lease_snapshot()));
            }
        }
        if let Some(sent_at) = contacts.watchdog_lease_start
            && watchdog_lease_start != Some(sent_at)
        {
            watchdog_lease_start = Some(sent_at);
            events.push(NodeEvent::LeaseRenewed { sent_at });
        }
        if events.iter().any(|event| matches!(event, NodeEvent::OpFinished { .. })) {
            events.push(NodeEvent::FailingChecks(executor.runner.failing_checks()));
        }
        if events.iter().any(|event| matches!(event, NodeEvent::FailingChecks(_) | NodeEvent::Symptoms(_))) {
            events.push(NodeEvent::CheckFailures(executor.runner.check_failures()));
        }
        let has_new_state = events.iter().any(|event| matches!(event, NodeEvent::Committed(_)));
        if has_new_state {
            events.push(NodeEvent::Voters(log.applied_voters()));
            let state = log.state();
            if state.now_ms != log_clock_sample.0 {
                log_clock_sample = (state.now_ms, clock::time_since_boot());
            }
            let revision = state.target.as_ref().map(|logged_target_revision| logged_target_revision.revision.clone());
            if revision != logged_target_revision {
                tracing::info!(revision = revision.as_ref().map(|revision| revision.short()), "new revision deployed");
                logged_target_revision = revision;
            }
            if let Some(spec) = state.spec() {
                executor.runner.set_deployed_health_checks(spec.files.clone());
            }
            executor.primary_files.update(&state);
            executor.runner.set_checks_failing_everywhere(state.resources_failing_check_everywhere());
            executor.runner.set_managed_mounts(ManagedMounts::of(&state, node.name()));
            let runner = executor.runner.clone();
            tokio::spawn(async move { runner.update_mount_conditions().await });
            executor.runner.set_served_elsewhere(gated_resources_served_elsewhere(&state, node.name()));
        }
        let started_at = clock::time_since_boot();
        let event_count = events.len();
        let effects = node.step_all(started_at, clock::wall_ms(), events);
        let elapsed = clock::time_since_boot().saturating_sub(started_at);
        if elapsed > SLOW_STEP_THRESHOLD {
            tracing::info!(
                ms = elapsed.as_millis(),
                events = event_count,
                effects = effects.len(),
                "slow event loop step"
            );
        }
        if has_new_state {
            executor.runner.set_undone_starts(node.starts_undone_by_rollback());
        }
        if failure_detection != node.heartbeat_timing() {
            failure_detection = node.heartbeat_timing();
            inputs.heartbeats.set_timing(failure_detection.heartbeat, failure_detection.suspect_after / 2);
            next_idle_poll_at = tokio::time::Instant::now();
            is_idle_polling_enough = false;
        }
        if *inputs.outage_times.borrow() != node.outage_times() {
            inputs.outage_times.send_replace(node.outage_times());
        }
        if node.state_before_fencing().is_some() && inputs.state_before_fencing.borrow().is_none() {
            inputs.state_before_fencing.send_replace(node.state_before_fencing().cloned());
        }
        executor.runner.set_isolated(node.is_isolated());
        for effect in effects {
            if let Effect::Exit { clean: is_clean } = effect {
                return if is_clean { LoopExit::ServicesStopped } else { LoopExit::ServicesMayRun };
            }
            executor.execute(effect);
        }
        // The progress is a promise about the grants of this step, so it follows the effects.
        let own_progress = node.own_log_progress();
        if published_log_progress != own_progress {
            published_log_progress = own_progress;
            inputs.heartbeats.set_log_progress(own_progress);
        }
        let is_fenced = node.is_boot_fenced();
        if is_fenced != was_fenced {
            was_fenced = is_fenced;
            // A fenced boot may not decide anything, so it must not become leader.
            log.allow_elections(if is_fenced { Candidacy::Forbidden } else { Candidacy::Allowed });
        }
        let has_new_device_checks = finished_device_check_count != node.finished_device_check_count();
        finished_device_check_count = node.finished_device_check_count();
        let mut status = read_reconciler_status(&node, &reconciler_status.borrow(), log_clock_sample);
        log_new_problems(&reconciler_status.borrow(), &status);
        if has_new_state || has_new_device_checks || status.differs_from(&reconciler_status.borrow()) {
            status.device_checks = Arc::new(node.device_check_results());
            status.device_answers = Arc::new(node.device_answers());
            status.action_graph = Arc::new(node.graph().clone());
            reconciler_status.send_replace(status);
        }
        if has_finished_step && inputs.send_deadline.has_passed() {
            tracing::error!("the event loop was stuck for over a minute, so this node has sent no heartbeats");
        }
        has_finished_step = true;
        inputs.send_deadline.set(Some(clock::time_since_boot() + STUCK_LOOP_TIMEOUT));
    }
}

fn heartbeat_contacts_event(heartbeats: &HeartbeatService) -> NodeEvent {
    NodeEvent::Contacts(ContactSnapshot::from_table(&heartbeats.contacts()))
}

/// Builds a [`ReconcilerStatus`] from the reconciler. The action graph and the device checks are reused from
/// `previous`, because cloning them after every step would be too slow.
fn read_reconciler_status(
    node: &Node,
    previous: &ReconcilerStatus,
    log_clock_sample: (u64, Duration),
) -> ReconcilerStatus {
    ReconcilerStatus {
        is_isolated: node.is_isolated(),
        is_leaderless: node.is_leaderless(),
        state_stale_since: node.state_stale_since(),
        uncommitted_phases: node.uncommitted(),
        tie_obstacle: node.tie_obstacle().cloned(),
        problem_messages: node.problem_messages(),
        lagging_nodes: keep_lag_start_times(&previous.lagging_nodes, node.nodes_lagging_behind_log()),
        clock_warnings: node.clock_skew_messages(),
        log_clock_sample,
        action_graph: Arc::clone(&previous.action_graph),
        device_checks: Arc::clone(&previous.device_checks),
        device_answers: Arc::clone(&previous.device_answers),
    }
}

/// Logs each problem once, when it first appears.
fn log_new_problems(previous: &ReconcilerStatus, current: &ReconcilerStatus) {
    for problem in current.problem_messages.iter().filter(|problem| !previous.problem_messages.contains(problem)) {
        tracing::error!("{problem}");
    }
    for lag in current.lagging_nodes.iter().filter(|lag| !previous.lagging_nodes.contains(lag)) {
        tracing::warn!("{}", lag.status_message(clock::time_since_boot()));
    }
}

/// Returns `current_lags`, but keeps the start times of lags that are already in `previous_lags`. Each heartbeat gives
/// a slightly different estimate of the start time, which would look like a change.
fn keep_lag_start_times(previous_lags: &[LogLag], current_lags: Vec<LogLag>) -> Vec<LogLag> {
    current_lags
        .into_iter()
        .map(|lag| previous_lags.iter().find(|previous| previous.eq_ignoring_time(&lag)).cloned().unwrap_or(lag))
        .collect()
}

/// Returns `first_event` and the other queued events as one batch. A new committed state goes to the front, because the
/// reconciler expects to have seen a log entry before it gets the result of that entry's proposal.
fn drain_pending_events(
    first_event: NodeEvent,
    events: &mut mpsc::UnboundedReceiver<NodeEvent>,
    states: &mut watch::Receiver<Arc<hafen_state::State>>,
) -> Vec<NodeEvent> {
    let mut batch = vec![first_event];
    while batch.len() < MAX_EVENTS_PER_STEP
        && let Ok(event) = events.try_recv()
    {
        batch.push(event);
    }
    if states.has_changed().unwrap_or(false) {
        batch.insert(0, NodeEvent::Committed(states.borrow_and_update().clone()));
    }
    batch
}
