//! The core's loop: takes events, lets the core decide, and performs the effects in their order.
//!
//! While all nodes are heard, the loop polls the heartbeats a few times within `suspectAfter`. As soon as a node is
//! silent for longer than usual, it reads every new snapshot of the heartbeats. So a node is suspected as early as if
//! the loop read every snapshot all the time, for a third of the processor time.

use super::effects::EffectExecutor;
use super::transport::PeerTransport;
use hafen_agent::ProcessDeath;
use hafen_log::{Candidacy, RaftLog};
use hafen_model::{DeviceId, FailureDetection};
use hafen_net::{HeartbeatService, PeerClients, clock};
use hafen_plan::Graph;
use hafen_reconcile::{
    ContactSnapshot, DeviceAnswers, DeviceCheckResult, Effect, Event, Lag, MAX_POLL_INTERVAL, Node, ProgressSnapshot,
    ReconcilerConfig, UncommittedPhase,
};
use hafen_state::ClaimKey;
use hafen_state::port::Log;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// The largest number of events for one decision.
const MAX_EVENTS_PER_STEP: usize = 256;
/// Log decisions that take longer than this, because the node decides nothing else in that time.
const SLOW_STEP_THRESHOLD: Duration = Duration::from_millis(100);
/// How many times the heartbeats are checked within `suspectAfter` while all nodes are heard. This is often enough to
/// notice a silence long before it counts.
const POLLS_PER_SUSPECT_AFTER: u32 = 6;

/// The results that the loop publishes after every step, for `status`.
#[derive(Debug, Clone, Default)]
pub(crate) struct CoreStatus {
    pub is_isolated: bool,
    /// True if this node has had no leader for long, or is a leader without followers. Raft's information about the
    /// leader is then out of date.
    pub is_leaderless: bool,
    /// When this node last received anything new from the log, by the boot clock. None while the log works.
    pub log_silent_since: Option<Duration>,
    /// The phases of local instances that could not be committed yet.
    pub uncommitted: BTreeMap<ClaimKey, UncommittedPhase>,
    pub graph: Arc<Graph>,
    /// Problems that are not in the agreed state: see [`Node::problem_messages`].
    pub problems: Vec<String>,
    /// The results of this node's last checks of fencing devices.
    pub device_checks: Arc<BTreeMap<DeviceId, DeviceCheckResult>>,
    /// The answer of each device in those checks.
    pub device_answers: Arc<DeviceAnswers>,
    /// Nodes that are heard but do not keep up with the log.
    pub lagging_nodes: Vec<Lag>,
    /// Texts about nodes whose clock is far off.
    pub clock_warnings: Vec<String>,
    /// The agreed time, and the boot clock when this node first saw it. The agreed time does not advance between two
    /// ticks.
    pub agreed_time: (u64, Duration),
}

impl CoreStatus {
    /// Compares everything except the graph and the device checks.
    fn differs_from(&self, other: &Self) -> bool {
        self.is_isolated != other.is_isolated
            || self.is_leaderless != other.is_leaderless
            || self.agreed_time != other.agreed_time
            || self.problems != other.problems
            || self.log_silent_since != other.log_silent_since
            || self.uncommitted != other.uncommitted
            || self.lagging_nodes != other.lagging_nodes
            || self.clock_warnings != other.clock_warnings
    }
}

/// The sources of events, apart from the log.
pub(crate) struct EventLoopInputs {
    pub events: mpsc::UnboundedReceiver<Event>,
    pub process_exits: mpsc::Receiver<ProcessDeath>,
    pub heartbeats: Arc<HeartbeatService>,
    pub peers: PeerClients,
}

/// What the loop leaves behind when it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoopExit {
    /// No service of the cluster runs on this node any more.
    ServicesStopped,
    ServicesMayRun,
}

/// Runs until the core asks to exit or `shutdown` is cancelled.
pub(crate) async fn run(
    config: ReconcilerConfig,
    log: RaftLog<PeerTransport>,
    mut inputs: EventLoopInputs,
    executor: EffectExecutor,
    core_status: watch::Sender<CoreStatus>,
    shutdown: CancellationToken,
) -> LoopExit {
    let mut node = Node::new(config, clock::time_since_boot());
    let _ = executor.events.send(Event::FileSetsFound(executor.runner.load_file_sets()));
    let mut states = log.watch_state();
    let mut raft_status = log.watch_view();
    let mut contact_changes = inputs.heartbeats.changes();
    states.mark_changed();
    raft_status.mark_changed();
    let mut snapshot_times = inputs.heartbeats.snapshot_times();
    let mut detection = FailureDetection::DEFAULT;
    let mut idle_poll = idle_poll_interval(&detection);
    let mut is_quiet = false;
    let mut was_fenced = false;
    let mut target = None;
    let mut finished_device_checks = 0;
    let mut lease_start = None;
    let mut log_progress = None;
    let mut agreed_time = (log.state().now_ms, clock::time_since_boot());
    loop {
        let sleep = node.next_wake().map(|wake_at| wake_at.saturating_sub(clock::time_since_boot()));
        let first = tokio::select! {
            () = shutdown.cancelled() => return LoopExit::ServicesMayRun,
            changed = states.changed() => match changed {
                Ok(()) => Event::Committed(states.borrow_and_update().clone()),
                Err(_) => return LoopExit::ServicesMayRun,
            },
            changed = raft_status.changed() => match changed {
                Ok(()) => Event::Leadership(raft_status.borrow_and_update().leadership.clone()),
                Err(_) => return LoopExit::ServicesMayRun,
            },
            Some(event) = inputs.events.recv() => event,
            Some(exit) = inputs.process_exits.recv() => {
                tracing::info!(resource = %exit.instance, what = %exit.description, "something ended");
                Event::ProcessDied { instance: exit.instance }
            }
            changed = contact_changes.changed() => {
                if changed.is_ok() {
                    contact_changes.borrow_and_update();
                    inputs.peers.update_link_states(&inputs.heartbeats.contacts());
                }
                contacts_event(&inputs.heartbeats)
            }
            _ = idle_poll.tick() => contacts_event(&inputs.heartbeats),
            Ok(()) = snapshot_times.changed(), if !is_quiet => contacts_event(&inputs.heartbeats),
            () = tokio::time::sleep(sleep.unwrap_or(Duration::MAX)), if sleep.is_some() => Event::Tick,
        };
        if let Event::Contacts(contacts) = &first {
            is_quiet = !node.is_leased() && contacts.is_settled(detection.heartbeat, detection.suspect_after);
            snapshot_times.mark_unchanged();
            idle_poll.reset();
        }
        let has_contacts = matches!(first, Event::Contacts(_));
        let mut events = drain_pending_events(first, &mut inputs.events, &mut states);
        if has_contacts {
            let quorum_ack_age = raft_status.borrow().quorum_ack_age;
            events
                .push(Event::LogProgress(ProgressSnapshot::from_table(&inputs.heartbeats.contacts(), quorum_ack_age)));
        }
        if let Some(sent_at) = inputs.heartbeats.contacts().lease_start
            && lease_start != Some(sent_at)
        {
            lease_start = Some(sent_at);
            events.push(Event::LeaseRenewed { sent_at });
        }
        let has_commit = events.iter().any(|event| matches!(event, Event::Committed(_)));
        if has_commit {
            let state = log.state();
            if state.now_ms != agreed_time.0 {
                agreed_time = (state.now_ms, clock::time_since_boot());
            }
            let revision = state.target.as_ref().map(|target| target.revision.clone());
            if revision != target {
                tracing::info!(revision = revision.as_ref().map(|revision| revision.short()), "a new target");
                target = revision;
            }
            let configured = state.spec().map(|spec| spec.cluster.detection);
            if let Some(timing) = configured
                && timing != detection
            {
                detection = timing;
                inputs.heartbeats.set_timing(timing.heartbeat, timing.suspect_after / 2);
                idle_poll = idle_poll_interval(&timing);
                is_quiet = false;
            }
        }
        let started_at = clock::time_since_boot();
        let count = events.len();
        let effects = node.step_all(started_at, clock::wall_ms(), events);
        let elapsed = clock::time_since_boot().saturating_sub(started_at);
        if elapsed > SLOW_STEP_THRESHOLD {
            tracing::info!(ms = elapsed.as_millis(), events = count, effects = effects.len(), "a slow decision");
        }
        let own_progress = node.own_log_progress();
        if log_progress != own_progress {
            log_progress = own_progress;
            inputs.heartbeats.set_log_progress(own_progress);
        }
        for effect in effects {
            if let Effect::Exit { clean: is_clean } = effect {
                return if is_clean { LoopExit::ServicesStopped } else { LoopExit::ServicesMayRun };
            }
            executor.execute(effect);
        }
        let is_fenced = node.is_boot_fenced();
        if is_fenced != was_fenced {
            was_fenced = is_fenced;
            // A fenced boot may not decide anything, so it must not become leader.
            log.allow_elections(if is_fenced { Candidacy::Forbidden } else { Candidacy::Allowed });
        }
        let has_new_checks = finished_device_checks != node.finished_device_checks();
        finished_device_checks = node.finished_device_checks();
        let mut status = read_status(&node, &core_status.borrow(), agreed_time);
        log_new_problems(&core_status.borrow(), &status);
        if has_commit || has_new_checks || status.differs_from(&core_status.borrow()) {
            status.device_checks = Arc::new(node.device_check_results());
            status.device_answers = Arc::new(node.device_answers());
            status.graph = Arc::new(node.graph().clone());
            core_status.send_replace(status);
        }
    }
}

fn contacts_event(heartbeats: &HeartbeatService) -> Event {
    Event::Contacts(ContactSnapshot::from_table(&heartbeats.contacts()))
}

/// Reads the cheap parts of the status from the core. The graph and the device checks are taken from `previous`,
/// because copying them after every step would cost too much.
fn read_status(node: &Node, previous: &CoreStatus, agreed_time: (u64, Duration)) -> CoreStatus {
    CoreStatus {
        is_isolated: node.is_isolated(),
        is_leaderless: node.is_leaderless(),
        log_silent_since: node.log_silent_since(),
        uncommitted: node.uncommitted(),
        problems: node.problem_messages(),
        lagging_nodes: keep_first_estimates(&previous.lagging_nodes, node.laggards()),
        clock_warnings: node.clock_skew_messages(),
        agreed_time,
        graph: Arc::clone(&previous.graph),
        device_checks: Arc::clone(&previous.device_checks),
        device_answers: Arc::clone(&previous.device_answers),
    }
}

/// Logs each problem once, when it first appears.
fn log_new_problems(previous: &CoreStatus, current: &CoreStatus) {
    for problem in current.problems.iter().filter(|problem| !previous.problems.contains(problem)) {
        tracing::error!("{problem}");
    }
    for lag in current.lagging_nodes.iter().filter(|lag| !previous.lagging_nodes.contains(lag)) {
        tracing::warn!("{}", lag.status_message(clock::time_since_boot()));
    }
}

/// Keeps the first estimate of when a node began to lag. Each heartbeat gives a new estimate, which differs by some ms.
fn keep_first_estimates(old: &[Lag], new: Vec<Lag>) -> Vec<Lag> {
    new.into_iter().map(|lag| old.iter().find(|old| old.eq_ignoring_time(&lag)).cloned().unwrap_or(lag)).collect()
}

/// The ticks at which the heartbeats are checked while all nodes are heard.
fn idle_poll_interval(detection: &FailureDetection) -> tokio::time::Interval {
    let pause = (detection.suspect_after / POLLS_PER_SUSPECT_AFTER).clamp(Duration::from_millis(1), MAX_POLL_INTERVAL);
    let mut ticks = tokio::time::interval(pause);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    ticks
}

/// Adds the events that have arrived in the meantime. The answer to a proposal implies that its entry is applied, so
/// the new state goes first.
fn drain_pending_events(
    first: Event,
    events: &mut mpsc::UnboundedReceiver<Event>,
    states: &mut watch::Receiver<Arc<hafen_state::State>>,
) -> Vec<Event> {
    let mut batch = vec![first];
    while batch.len() < MAX_EVENTS_PER_STEP
        && let Ok(event) = events.try_recv()
    {
        batch.push(event);
    }
    if states.has_changed().unwrap_or(false) {
        batch.insert(0, Event::Committed(states.borrow_and_update().clone()));
    }
    batch
}
