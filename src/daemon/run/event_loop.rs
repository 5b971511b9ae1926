//! The core's loop: takes events, lets the core decide, and performs the effects in their order.
//!
//! While all nodes are heard, the loop checks the heartbeats a few times within `suspectAfter`. As soon as the silence
//! of a node grows, it checks every reading. A decision about silence then follows from the first reading that shows
//! it. So it comes as early as if the loop checked every reading all the time, for a third of the processor time.

use super::effects::Performer;
use super::transport::PeerTransport;
use hafen_agent::Death;
use hafen_log::{RaftLog, Stand};
use hafen_model::{Detection, DeviceId};
use hafen_net::{Heartbeats, Peers, clock};
use hafen_plan::Graph;
use hafen_reconcile::{
    Checked, Config, Contacts, DeviceAnswers, Effect, Event, LONGEST_REST, Lag, Node, Paces, Uncommitted,
};
use hafen_state::ClaimKey;
use hafen_state::port::Log;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// The largest number of events for one decision.
const MAX_AT_ONCE: usize = 256;
/// Log decisions that take longer than this, because the node decides nothing else in that time.
const SLOW_STEP: Duration = Duration::from_millis(100);
/// How many times the heartbeats are checked within `suspectAfter` while all nodes are heard. This is often enough to
/// notice a silence long before it counts.
const LOOKS: u32 = 6;

/// The results that the loop publishes after every step, for `status`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Insight {
    pub isolated: bool,
    /// True if this node has had no leader for long, or is a leader without followers. Raft's information about the
    /// leader is then out of date.
    pub unled: bool,
    /// Since when the log has told this node nothing new, by the boot clock.
    pub untold_since: Option<Duration>,
    /// What this node knows of its own instances while the log does not.
    pub uncommitted: BTreeMap<ClaimKey, Uncommitted>,
    pub graph: Arc<Graph>,
    /// Problems that are not in the agreed state: see [`Node::troubles`].
    pub troubles: Vec<String>,
    /// The results of this node's last checks of fencing devices.
    pub checked: Arc<BTreeMap<DeviceId, Checked>>,
    /// What the devices answered in them.
    pub answers: Arc<DeviceAnswers>,
    /// Nodes that are heard but do not keep up with the log.
    pub laggards: Vec<Lag>,
    /// Texts about nodes whose clock is far off.
    pub clocks: Vec<String>,
    /// The agreed time, and the boot clock when this node first saw it. The agreed time does not advance between two
    /// ticks.
    pub agreed: (u64, Duration),
}

pub(crate) struct Inputs {
    pub events: mpsc::UnboundedReceiver<Event>,
    pub deaths: mpsc::Receiver<Death>,
    pub heartbeats: Arc<Heartbeats>,
    pub peers: Peers,
}

/// Runs until the node has left or `end` is cancelled. Returns true if no service of the cluster runs here any more.
pub(crate) async fn run(
    config: Config,
    log: RaftLog<PeerTransport>,
    mut inputs: Inputs,
    performer: Performer,
    insight: watch::Sender<Insight>,
    end: CancellationToken,
) -> bool {
    let mut node = Node::new(config, clock::boot_time());
    let _ = performer.events.send(Event::SetsFound(performer.runner.find_sets()));
    let mut states = log.states();
    let mut standing = log.standing();
    let mut changes = inputs.heartbeats.changes();
    states.mark_changed();
    standing.mark_changed();
    let mut readings = inputs.heartbeats.readings();
    let mut detection = Detection::DEFAULT;
    let mut rest = resting(&detection);
    let mut settled = false;
    let mut burnt = false;
    let mut target = None;
    let mut checks_ended = 0;
    let mut lease = None;
    let mut pace = None;
    let mut agreed = (log.state().now_ms, clock::boot_time());
    loop {
        let sleep = node.next_wake().map(|at| at.saturating_sub(clock::boot_time()));
        let first = tokio::select! {
            () = end.cancelled() => return false,
            changed = states.changed() => match changed {
                Ok(()) => Event::Committed(states.borrow_and_update().clone()),
                Err(_) => return false,
            },
            changed = standing.changed() => match changed {
                Ok(()) => Event::Leadership(standing.borrow_and_update().leadership.clone()),
                Err(_) => return false,
            },
            Some(event) = inputs.events.recv() => event,
            Some(death) = inputs.deaths.recv() => {
                tracing::info!(resource = %death.instance, what = %death.what, "something ended");
                Event::Died { instance: death.instance }
            }
            changed = changes.changed() => {
                if changed.is_ok() {
                    changes.borrow_and_update();
                    inputs.peers.follow(&inputs.heartbeats.contacts());
                }
                Event::Contacts(Contacts::of(&inputs.heartbeats.contacts()))
            }
            _ = rest.tick() => Event::Contacts(Contacts::of(&inputs.heartbeats.contacts())),
            Ok(()) = readings.changed(), if !settled => Event::Contacts(Contacts::of(&inputs.heartbeats.contacts())),
            () = tokio::time::sleep(sleep.unwrap_or(Duration::MAX)), if sleep.is_some() => Event::Tick,
        };
        if let Event::Contacts(heard) = &first {
            settled = !node.is_leased() && heard.is_settled(detection.heartbeat, detection.suspect_after);
            readings.mark_unchanged();
            rest.reset();
        }
        let heard = matches!(first, Event::Contacts(_));
        let mut events = with_the_rest(first, &mut inputs.events, &mut states);
        if heard {
            let answered = standing.borrow().quorum_ack_age;
            events.push(Event::Paces(Paces::of(&inputs.heartbeats.contacts(), answered)));
        }
        let sent = inputs.heartbeats.contacts().lease;
        if let Some(sent) = sent.filter(|_| sent != lease) {
            lease = Some(sent);
            events.push(Event::Lease { sent });
        }
        let committed = events.iter().any(|event| matches!(event, Event::Committed(_)));
        if committed {
            let state = log.state();
            if state.now_ms != agreed.0 {
                agreed = (state.now_ms, clock::boot_time());
            }
            let revision = state.target.as_ref().map(|target| target.revision.clone());
            if revision != target {
                tracing::info!(revision = revision.as_ref().map(|revision| revision.short()), "a new target");
                target = revision;
            }
            let wanted = state.spec().map(|spec| spec.cluster.detection);
            if let Some(timing) = wanted.filter(|timing| *timing != detection) {
                detection = timing;
                inputs.heartbeats.set_timing(timing.heartbeat, timing.suspect_after / 2);
                rest = resting(&timing);
                settled = false;
            }
        }
        let (begin, count) = (clock::boot_time(), events.len());
        let effects = node.step_all(begin, clock::wall_ms(), events);
        let took = clock::boot_time().saturating_sub(begin);
        if took > SLOW_STEP {
            tracing::info!(ms = took.as_millis(), events = count, effects = effects.len(), "a slow decision");
        }
        let now = node.own_pace();
        if std::mem::replace(&mut pace, now) != now {
            inputs.heartbeats.keep_pace(now);
        }
        for effect in effects {
            if let Effect::Exit { clean } = effect {
                return clean;
            }
            performer.perform(effect);
        }
        if std::mem::replace(&mut burnt, node.is_burnt()) != node.is_burnt() {
            // This node may not decide anything, so it must not become leader.
            log.allow_elections(if node.is_burnt() { Stand::Forbidden } else { Stand::Allowed });
        }
        let (isolated, unled, troubles) = (node.is_isolated(), node.is_unled(), node.troubles());
        for trouble in troubles.iter().filter(|trouble| !insight.borrow().troubles.contains(trouble)) {
            tracing::error!("{trouble}");
        }
        let (untold_since, uncommitted) = (node.untold_since(), node.uncommitted());
        let checks = std::mem::replace(&mut checks_ended, node.checks_ended()) != node.checks_ended();
        let (laggards, clocks) = (keep_known(&insight.borrow().laggards, node.laggards()), node.clocks_off());
        for lag in laggards.iter().filter(|lag| !insight.borrow().laggards.contains(lag)) {
            tracing::warn!("{}", lag.words(clock::boot_time()));
        }
        let news = {
            let old = insight.borrow();
            let same = (old.isolated, old.unled, old.agreed) == (isolated, unled, agreed) && old.troubles == troubles;
            let alone = old.untold_since != untold_since || old.uncommitted != uncommitted;
            !same || alone || old.laggards != laggards || old.clocks != clocks
        };
        if committed || checks || news {
            let (checked, answers) = (Arc::new(node.checked()), Arc::new(node.device_answers()));
            let graph = Arc::new(node.graph().clone());
            insight.send_replace(Insight {
                isolated,
                unled,
                untold_since,
                uncommitted,
                graph,
                troubles,
                checked,
                answers,
                laggards,
                clocks,
                agreed,
            });
        }
    }
}

/// Keeps the first estimate of when a node began to lag. Each heartbeat gives a new estimate, which differs by some ms.
fn keep_known(old: &[Lag], new: Vec<Lag>) -> Vec<Lag> {
    let known = |lag: Lag| old.iter().find(|old| old.is_same(&lag)).cloned().unwrap_or(lag);
    new.into_iter().map(known).collect()
}

/// The ticks at which the heartbeats are checked while all nodes are heard.
fn resting(detection: &Detection) -> tokio::time::Interval {
    let pause = (detection.suspect_after / LOOKS).clamp(Duration::from_millis(1), LONGEST_REST);
    let mut ticks = tokio::time::interval(pause);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    ticks
}

/// Adds the events that have arrived in the meantime. An answer means that its state is applied, so the new state comes
/// first.
fn with_the_rest(
    first: Event,
    events: &mut mpsc::UnboundedReceiver<Event>,
    states: &mut watch::Receiver<Arc<hafen_state::State>>,
) -> Vec<Event> {
    let mut all = vec![first];
    while all.len() < MAX_AT_ONCE
        && let Ok(event) = events.try_recv()
    {
        all.push(event);
    }
    if states.has_changed().unwrap_or(false) {
        all.insert(0, Event::Committed(states.borrow_and_update().clone()));
    }
    all
}
