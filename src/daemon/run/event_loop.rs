//! The core's loop: takes events, lets the core decide, and performs the effects in their order.
//!
//! While all nodes are heard, the loop checks the heartbeats a few times within `suspectAfter`. As soon as the silence
//! of a node grows, it checks every reading. A decision about silence then follows from the first reading that shows
//! it. So it comes as early as if the loop checked every reading all the time, for a third of the processor time.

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
    /// Since when the log has told this node nothing new, by the boot clock.
    pub log_silent_since: Option<Duration>,
    /// What this node knows of its own instances while the log does not.
    pub uncommitted: BTreeMap<ClaimKey, UncommittedPhase>,
    pub graph: Arc<Graph>,
    /// Problems that are not in the agreed state: see [`Node::troubles`].
    pub problems: Vec<String>,
    /// The results of this node's last checks of fencing devices.
    pub device_checks: Arc<BTreeMap<DeviceId, DeviceCheckResult>>,
    /// What the devices answered in them.
    pub device_answers: Arc<DeviceAnswers>,
    /// Nodes that are heard but do not keep up with the log.
    pub lagging_nodes: Vec<Lag>,
    /// Texts about nodes whose clock is far off.
    pub clock_warnings: Vec<String>,
    /// The agreed time, and the boot clock when this node first saw it. The agreed time does not advance between two
    /// ticks.
    pub agreed_time: (u64, Duration),
}

pub(crate) struct EventLoopInputs {
    pub events: mpsc::UnboundedReceiver<Event>,
    pub process_exits: mpsc::Receiver<ProcessDeath>,
    pub heartbeats: Arc<HeartbeatService>,
    pub peers: PeerClients,
}

/// Runs until the node has left or `end` is cancelled. Returns true if no service of the cluster runs here any more.
pub(crate) async fn run(
    config: ReconcilerConfig,
    log: RaftLog<PeerTransport>,
    mut inputs: EventLoopInputs,
    executor: EffectExecutor,
    core_status: watch::Sender<CoreStatus>,
    shutdown: CancellationToken,
) -> bool {
    let mut node = Node::new(config, clock::time_since_boot());
    let _ = executor.events.send(Event::FileSetsFound(executor.runner.load_file_sets()));
    let mut states = log.watch_state();
    let mut raft_status = log.watch_view();
    let mut contact_changes = inputs.heartbeats.changes();
    states.mark_changed();
    raft_status.mark_changed();
    let mut readings = inputs.heartbeats.snapshot_times();
    let mut detection = FailureDetection::DEFAULT;
    let mut idle_poll = idle_poll_interval(&detection);
    let mut is_quiet = false;
    let mut was_fenced = false;
    let mut target = None;
    let mut checks_ended = 0;
    let mut lease = None;
    let mut pace = None;
    let mut agreed_time = (log.state().now_ms, clock::time_since_boot());
    loop {
        let sleep = node.next_wake().map(|wake_at| wake_at.saturating_sub(clock::time_since_boot()));
        let first = tokio::select! {
            () = shutdown.cancelled() => return false,
            changed = states.changed() => match changed {
                Ok(()) => Event::Committed(states.borrow_and_update().clone()),
                Err(_) => return false,
            },
            changed = raft_status.changed() => match changed {
                Ok(()) => Event::Leadership(raft_status.borrow_and_update().leadership.clone()),
                Err(_) => return false,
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
                Event::Contacts(ContactSnapshot::from_table(&inputs.heartbeats.contacts()))
            }
            _ = idle_poll.tick() => Event::Contacts(ContactSnapshot::from_table(&inputs.heartbeats.contacts())),
            Ok(()) = readings.changed(), if !is_quiet => Event::Contacts(ContactSnapshot::from_table(&inputs.heartbeats.contacts())),
            () = tokio::time::sleep(sleep.unwrap_or(Duration::MAX)), if sleep.is_some() => Event::Tick,
        };
        if let Event::Contacts(contacts) = &first {
            is_quiet = !node.is_leased() && contacts.is_settled(detection.heartbeat, detection.suspect_after);
            readings.mark_unchanged();
            idle_poll.reset();
        }
        let has_contacts = matches!(first, Event::Contacts(_));
        let mut events = drain_pending_events(first, &mut inputs.events, &mut states);
        if has_contacts {
            let quorum_ack_age = raft_status.borrow().quorum_ack_age;
            events
                .push(Event::LogProgress(ProgressSnapshot::from_table(&inputs.heartbeats.contacts(), quorum_ack_age)));
        }
        let newest_lease = inputs.heartbeats.contacts().lease_start;
        if let Some(sent) = newest_lease.filter(|_| newest_lease != lease) {
            lease = Some(sent);
            events.push(Event::LeaseRenewed { sent_at: sent });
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
            if let Some(timing) = configured.filter(|timing| *timing != detection) {
                detection = timing;
                inputs.heartbeats.set_timing(timing.heartbeat, timing.suspect_after / 2);
                idle_poll = idle_poll_interval(&timing);
                is_quiet = false;
            }
        }
        let (started_at, count) = (clock::time_since_boot(), events.len());
        let effects = node.step_all(started_at, clock::wall_ms(), events);
        let elapsed = clock::time_since_boot().saturating_sub(started_at);
        if elapsed > SLOW_STEP_THRESHOLD {
            tracing::info!(ms = elapsed.as_millis(), events = count, effects = effects.len(), "a slow decision");
        }
        let own_pace = node.own_pace();
        if std::mem::replace(&mut pace, own_pace) != own_pace {
            inputs.heartbeats.set_log_progress(own_pace);
        }
        for effect in effects {
            if let Effect::Exit { clean: is_clean } = effect {
                return is_clean;
            }
            executor.execute(effect);
        }
        if std::mem::replace(&mut was_fenced, node.is_burnt()) != node.is_burnt() {
            // This node may not decide anything, so it must not become leader.
            log.allow_elections(if node.is_burnt() { Candidacy::Forbidden } else { Candidacy::Allowed });
        }
        let (is_isolated, is_leaderless, problems) = (node.is_isolated(), node.is_unled(), node.troubles());
        for problem in problems.iter().filter(|problem| !core_status.borrow().problems.contains(problem)) {
            tracing::error!("{problem}");
        }
        let (log_silent_since, uncommitted) = (node.untold_since(), node.uncommitted());
        let has_new_checks = std::mem::replace(&mut checks_ended, node.checks_ended()) != node.checks_ended();
        let (lagging_nodes, clock_warnings) =
            (keep_first_estimates(&core_status.borrow().lagging_nodes, node.laggards()), node.clocks_off());
        for lag in lagging_nodes.iter().filter(|lag| !core_status.borrow().lagging_nodes.contains(lag)) {
            tracing::warn!("{}", lag.status_message(clock::time_since_boot()));
        }
        let has_changed = {
            let old = core_status.borrow();
            let is_unchanged = (old.is_isolated, old.is_leaderless, old.agreed_time)
                == (is_isolated, is_leaderless, agreed_time)
                && old.problems == problems;
            let local_view_changed = old.log_silent_since != log_silent_since || old.uncommitted != uncommitted;
            !is_unchanged
                || local_view_changed
                || old.lagging_nodes != lagging_nodes
                || old.clock_warnings != clock_warnings
        };
        if has_commit || has_new_checks || has_changed {
            let (device_checks, device_answers) = (Arc::new(node.checked()), Arc::new(node.device_answers()));
            let graph = Arc::new(node.graph().clone());
            core_status.send_replace(CoreStatus {
                is_isolated,
                is_leaderless,
                log_silent_since,
                uncommitted,
                graph,
                problems,
                device_checks,
                device_answers,
                lagging_nodes,
                clock_warnings,
                agreed_time,
            });
        }
    }
}

/// Keeps the first estimate of when a node began to lag. Each heartbeat gives a new estimate, which differs by some ms.
fn keep_first_estimates(old: &[Lag], new: Vec<Lag>) -> Vec<Lag> {
    let first_estimate = |lag: Lag| old.iter().find(|old| old.eq_ignoring_time(&lag)).cloned().unwrap_or(lag);
    new.into_iter().map(first_estimate).collect()
}

/// The ticks at which the heartbeats are checked while all nodes are heard.
fn idle_poll_interval(detection: &FailureDetection) -> tokio::time::Interval {
    let pause = (detection.suspect_after / POLLS_PER_SUSPECT_AFTER).clamp(Duration::from_millis(1), MAX_POLL_INTERVAL);
    let mut ticks = tokio::time::interval(pause);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    ticks
}

/// Adds the events that have arrived in the meantime. An answer means that its state is applied, so the new state comes
/// first.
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
