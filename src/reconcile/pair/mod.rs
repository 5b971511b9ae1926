//! The tie-breaker of a pair: a node that has lost its peer fences it or wins their shared disk, and continues as
//! the only voter.
//!
//! The node waits for its turn, pauses its log, checks the entries that it has not applied, switches the peer off or
//! bids, and writes that it is alone. `state::pair` has the rules for the check and for the turns.
//!
//! Invariants:
//! - the log is paused from before the check until the node has written that it is alone, or has given up;
//! - the node continues alone only after a fencing level has read "off", or on an operator's word. With a shared
//!   disk it must win that instead, even after an operator's word, because the peer could boot and win it;
//! - a level whose "off" would be no evidence is never used, because the pair would lose a node for nothing.
//!
//! `silence` decides whether the peer is lost. `turns` decides when a node may fence, and `power` and `ping` collect
//! what moves its turn. `disk` has the shared disk, and `turn_timer` the wait for a bid. `quorum_loss` decides what a
//! node must stop meanwhile, and `late_replicas` what it may not promote afterwards.

mod disk;
pub(crate) mod late_replicas;
mod ping;
mod power;
pub(crate) mod quorum_loss;
mod silence;
mod turn_timer;
mod turns;

pub use disk::DiskAccessResult;

use crate::context::Context;
use crate::fencing::device_checks::DeviceChecks;
use crate::observations::ObservationReporter;
use crate::output::Output;
use crate::problems::LocalProblem;
use crate::{Effect, PowerReading};
use disk::{BidOutcome, SharedDisk};
use hafen_heartbeat::slot::SlotWrite;
use hafen_model::planted::{Planted, planted};
use hafen_model::{DeviceId, FencingDevice, NodeId};
use hafen_state::pair::{Alone, AloneProof, LogTail, TURNS_BEHIND, TieObstacle};
use hafen_state::{FENCING_RETRY_PAUSE_MS, Feature, FenceOutcome};
use ping::Pings;
use power::{FencingLevel, PowerReadings};
use silence::PeerSilence;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use turn_timer::TurnTimer;
use turns::OwnTurns;

/// How long an operator's statement that the peer is off can be used.
pub const CONFIRMATION_LIFETIME: Duration = Duration::from_secs(10);
/// How long the tail from a pause stands for the log. After that, an obstacle in the tail is checked again.
const TAIL_LIFETIME: Duration = Duration::from_secs(10);
/// How long a node waits after it has started Raft again, because its view of the voters follows a moment later.
const PAUSE_AFTER_RESUME: Duration = Duration::from_secs(1);

/// What the daemon must do for the tie-breaker. It performs the three effects on the log in order.
#[derive(Debug, Clone)]
pub enum PairEffect {
    /// Stop Raft, and answer with [`PairEvent::LogPaused`].
    PauseLog,
    ResumeLog,
    /// Write this entry into the paused log, and start Raft with this node as the only voter.
    ContinueAlone(Alone),
    ReadPower {
        name: DeviceId,
        device: FencingDevice,
        peer: NodeId,
    },
    /// Switch the peer off with all these devices, then read the power state from each device.
    Fence {
        peer: NodeId,
        devices: Vec<(DeviceId, FencingDevice)>,
        timeout: Duration,
    },
    Ping {
        addresses: Vec<IpAddr>,
    },
    /// Perform the write if it still applies, then read the shared disk, and then read the log without a pause.
    AccessDisk {
        path: String,
        write: Option<SlotWrite>,
    },
    CloseDisk,
}

/// The result of a [`PairEffect`], or an operator's statement.
#[derive(Debug, Clone)]
pub enum PairEvent {
    LogPaused(LogTail),
    PowerRead {
        device: DeviceId,
        reading: PowerReading,
    },
    FenceFinished(FenceOutcome),
    PingFinished {
        has_reached_any: bool,
    },
    DiskAccessed(Box<DiskAccessResult>),
    /// An operator has run `hafen fence confirm` for the peer.
    PeerConfirmedOff {
        by: String,
        reason: String,
    },
}

/// What the other components of this node know.
pub(crate) struct TieBreakerInputs<'a> {
    pub leaderless_since: Option<Duration>,
    pub device_checks: &'a DeviceChecks,
    /// Whether this daemon is about to end, for a restart or for good.
    pub is_exiting: bool,
    pub observations: &'a ObservationReporter,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct TieBreaker {
    stage: Stage,
    silence: PeerSilence,
    pings: Pings,
    disk: SharedDisk,
    /// When the first turn begins. None while the peer is heard.
    tie_began_at: Option<Duration>,
    /// Since when this node prepares to break a tie.
    preparing_since: Option<Duration>,
    /// The answers of the peer's fencing devices. None while the peer is heard.
    power_readings: Option<PowerReadings>,
    /// Whether an attempt has failed since these answers. They then serve only for the retries in the same turn.
    are_readings_outdated: bool,
    /// The tail that the last pause has read, and when.
    last_tail: Option<(LogTail, Duration)>,
    failed_levels: BTreeSet<u32>,
    attempt_began_at: Option<Duration>,
    last_fencing_error: Option<String>,
    has_lost_bid: bool,
    turn_timer: TurnTimer,
    next_try_at: Duration,
    /// Whether fence agents run. They may outlast their attempt, and their result must not count for the next one.
    are_agents_running: bool,
    /// An operator's statement that the peer is off, and when it was made.
    confirmation: Option<(AloneProof, Duration)>,
    obstacle: Option<TieObstacle>,
}

#[derive(Debug, Clone, Default)]
enum Stage {
    /// Raft runs. In all other stages it is paused, or about to be.
    #[default]
    Listening,
    Pausing,
    Paused,
    Fencing(Attempt),
    Bidding {
        peer: NodeId,
        proof: AloneProof,
    },
}

#[derive(Debug, Clone)]
struct Attempt {
    peer: NodeId,
    level: FencingLevel,
    started_at: Duration,
    outcome: Option<FenceOutcome>,
}

/// How this node may break the tie now.
enum Decision {
    Fence { peer: NodeId, level: FencingLevel },
    UseConfirmation { peer: NodeId, proof: AloneProof },
    Bid { peer: NodeId, proof: AloneProof },
}

impl TieBreaker {
    /// Call this with every new snapshot of the heartbeats.
    pub fn on_contacts(&mut self, cx: &Context) {
        self.silence.update(cx);
    }

    pub fn on_event(&mut self, cx: &Context, event: PairEvent) {
        let now = cx.now;
        match event {
            PairEvent::LogPaused(tail) => {
                self.last_tail = Some((tail, now));
                self.stage = Stage::Paused;
            }
            PairEvent::PowerRead { device, reading } => {
                if let Some(power_readings) = &mut self.power_readings {
                    power_readings.record(&device, reading, now);
                }
            }
            PairEvent::FenceFinished(outcome) => {
                self.are_agents_running = false;
                if let Stage::Fencing(attempt) = &mut self.stage {
                    attempt.outcome = Some(outcome);
                }
            }
            PairEvent::PingFinished { has_reached_any } => self.pings.record(has_reached_any),
            PairEvent::DiskAccessed(result) => self.disk.on_accessed(cx, *result),
            PairEvent::PeerConfirmedOff { by, reason } => {
                self.confirmation = Some((AloneProof::Confirmed { by, reason }, now));
            }
        }
    }

    /// Why this node does not continue without its lost peer. None if the peer is not lost, or if the node only waits
    /// for its turn or for its fencing attempt.
    pub fn obstacle(&self) -> Option<&TieObstacle> {
        self.obstacle.as_ref()
    }

    /// Whether this node uses the peer's fencing devices. Many of them accept only one session.
    pub fn is_using_devices(&self) -> bool {
        self.power_readings.is_some()
    }

    /// Since when the shared disk has renewed the watchdog lease of this node.
    pub fn lease_renewed_at(&self) -> Option<Duration> {
        self.disk.lease_renewed_at()
    }

    pub fn is_log_paused(&self) -> bool {
        !matches!(self.stage, Stage::Listening)
    }

    /// When the last attempt to break a tie began. None if it has failed.
    pub fn attempt_began_at(&self) -> Option<Duration> {
        self.attempt_began_at
    }

    pub fn tie_began_at(&self) -> Option<Duration> {
        self.tie_began_at
    }

    /// None unless ties are broken by fencing. The time is rounded, because the daemon stores each change.
    pub fn last_peer_contact_at(&self, cx: &Context) -> Option<Duration> {
        if !self.silence.has_heard_peer() {
            return cx.inherited_outage.last_peer_contact_at;
        }
        let seconds = (self.silence.last_contact_at() + Duration::from_millis(500)).as_secs();
        turns::breaks_ties_by_fencing(cx).then_some(Duration::from_secs(seconds))
    }

    pub fn has_peer_won(&self, cx: &Context) -> bool {
        self.disk.has_peer_won(cx)
    }

    pub fn next_due(&self) -> Option<Duration> {
        self.disk.next_due()
    }

    pub fn problems(&self, cx: &Context) -> impl Iterator<Item = LocalProblem> {
        self.pings.problem(cx).into_iter().chain(self.disk.problem(cx))
    }

    pub fn run(&mut self, cx: &Context, inputs: &TieBreakerInputs<'_>, out: &mut Output) {
        self.pings.run(cx, self.preparing_since, out);
        turns::report_fencing_latency(cx, inputs.device_checks, out);
        self.confirmation.take_if(|(_, made_at)| cx.elapsed(*made_at) > CONFIRMATION_LIFETIME);
        match self.stage.clone() {
            Stage::Listening => {
                self.last_tail.take_if(|(tail, read_at)| {
                    tail.applied().index < cx.state.index || cx.elapsed(*read_at) > TAIL_LIFETIME
                });
                if self.decide(cx, inputs, out).is_some() {
                    self.stage = Stage::Pausing;
                    self.attempt_began_at = Some(cx.now);
                    out.emit(Effect::Pair(PairEffect::PauseLog));
                }
            }
            Stage::Pausing => {}
            Stage::Paused => match self.decide(cx, inputs, out) {
                Some(Decision::Fence { peer, level }) => self.fence(cx, peer, level, out),
                Some(Decision::UseConfirmation { peer, proof }) => self.continue_alone(cx, peer, proof, None, out),
                Some(Decision::Bid { peer, proof }) => {
                    self.disk.start_bid();
                    self.stage = Stage::Bidding { peer, proof };
                }
                None => self.resume(cx, PairEffect::ResumeLog, out),
            },
            Stage::Fencing(attempt) => self.finish_attempt(cx, attempt, out),
            Stage::Bidding { peer, proof } => self.finish_bid(cx, peer, proof, out),
        }
        self.disk.run(cx, out);
    }

    /// Decides whether this node may break a tie now. Before the pause, the decision may lack the tail of the log.
    fn decide(&mut self, cx: &Context, inputs: &TieBreakerInputs<'_>, out: &mut Output) -> Option<Decision> {
        self.obstacle = None;
        let peer = cx.state.pair_peer(cx.node()).filter(|peer| cx.leadership.voters.contains(peer));
        let is_suspicious = self.silence.is_suspicious(cx, inputs.leaderless_since);
        let (Some(peer), true) = (peer.cloned(), is_suspicious) else {
            self.forget_lost_peer();
            return None;
        };
        self.preparing_since.get_or_insert(cx.now);
        let tail = self.tail(cx);
        let lost_since = self.silence.lost_since(cx, tail.is_restarting(&peer), inputs.leaderless_since);
        let is_any_node_restarting = tail.is_restarting(&peer) || tail.is_restarting(cx.node());
        self.tie_began_at = Some(self.silence.tie_began_at(cx, is_any_node_restarting, inputs.leaderless_since));
        if let Err(obstacle) = tail.check_may_break_tie(cx.node(), &cx.incarnation().boot) {
            self.obstacle = lost_since.map(|_| obstacle);
            return None;
        }
        if inputs.is_exiting {
            self.obstacle = lost_since.map(|_| TieObstacle::ShuttingDown);
            return None;
        }
        if tail.applied().pair_disk().is_some() {
            let proof = self.proof_to_bid_for_now(cx, inputs, &tail, lost_since)?;
            return Some(Decision::Bid { peer, proof });
        }
        if let Some(proof) = self.usable_confirmation(cx) {
            return Some(Decision::UseConfirmation { peer, proof });
        }
        let levels = FencingLevel::with_evidence(&tail, &peer);
        if tail.needs_operator_to_fence(&peer) || levels.is_empty() {
            let obstacle = if levels.is_empty() { TieObstacle::NoUsableLevel } else { TieObstacle::Maintenance };
            self.obstacle = lost_since.map(|_| obstacle);
            return None;
        }
        self.obstacle = self.last_fencing_error.clone().map(TieObstacle::FencingFailed);
        if cx.now < self.next_try_at || self.are_agents_running {
            return None;
        }
        let level = self.level_to_use_now(cx, inputs, &peer, levels, lost_since, out)?;
        Some(Decision::Fence { peer, level })
    }

    /// Reads the peer's power, and returns the fencing level to use once this node's turn has come.
    fn level_to_use_now(
        &mut self,
        cx: &Context,
        inputs: &TieBreakerInputs<'_>,
        peer: &NodeId,
        mut levels: Vec<FencingLevel>,
        lost_since: Option<Duration>,
        out: &mut Output,
    ) -> Option<FencingLevel> {
        if levels.iter().all(|level| self.failed_levels.contains(&level.index)) {
            self.failed_levels.clear();
        }
        levels.retain(|level| !self.failed_levels.contains(&level.index));
        let has_reached_any = self.has_network(cx, inputs);
        let turns = self.own_turns(cx, peer, has_reached_any != Some(false))?;
        if self.are_readings_outdated && !turns.may_begin_attempt(cx.now) {
            self.forget_power_readings();
        }
        let power_readings = self.power_readings.get_or_insert_with(|| PowerReadings::new(cx.now));
        power_readings.ask_devices(cx, peer, &levels, out);
        let is_trusted = |name: &DeviceId| inputs.device_checks.is_trusted_for_silent_node(&cx.state, name, peer);
        if let Some(level) = power_readings.level_reading_off(&levels, is_trusted) {
            return Some(level.clone());
        }
        let lost_since = lost_since?;
        let is_late = power_readings.is_first_answer_late(&turns, cx.now);
        let Some(first_answer_at) = power_readings.first_answer_at() else {
            if is_late || power_readings.have_all_failed_at_first() {
                self.obstacle.get_or_insert(TieObstacle::NoDeviceAnswers);
            }
            return None;
        };
        let level = power_readings.first_answering_level(&levels).or(levels.first())?;
        if !has_alternating_turns(cx, peer) {
            let has_network = has_reached_any? && !is_late && !power_readings.have_all_failed_at_first();
            return (cx.elapsed(first_answer_at.max(lost_since)) >= turn_delay(cx, has_network)).then(|| level.clone());
        }
        let wait_for_peer = if is_late {
            turns.wait_after_late_answer()
        } else if power_readings.have_all_failed_at_first() {
            cx.suspect_after()
        } else {
            Duration::ZERO
        };
        if has_reached_any.is_none() || cx.elapsed(first_answer_at) < wait_for_peer || !turns.may_begin_attempt(cx.now)
        {
            return None;
        }
        Some(level.clone().without_retries())
    }

    /// None until a ping has ended that began after the peer fell silent.
    fn has_network(&self, cx: &Context, inputs: &TieBreakerInputs<'_>) -> Option<bool> {
        Some(self.pings.result_since(cx, self.preparing_since?)? && !turns::has_lost_clients(cx, inputs.observations))
    }

    fn own_turns(&self, cx: &Context, peer: &NodeId, has_network: bool) -> Option<OwnTurns> {
        let mut first_turn = first_turn(cx, has_network);
        // A peer that is sure of its turn goes first. If it is unsure too, the names decide.
        if self.tail(cx).changes_turns(cx.node()) {
            first_turn = TURNS_BEHIND + u32::from(cx.node() > peer);
        }
        Some(OwnTurns { tie_began_at: self.tie_began_at?, timing: cx.state.turn_timing()?, first_turn })
    }

    fn forget_power_readings(&mut self) {
        self.power_readings = None;
        self.are_readings_outdated = false;
    }

    /// Returns the proof that a win of the shared disk would give, once this node's turn has come.
    fn proof_to_bid_for_now(
        &mut self,
        cx: &Context,
        inputs: &TieBreakerInputs<'_>,
        tail: &LogTail,
        lost_since: Option<Duration>,
    ) -> Option<AloneProof> {
        self.turn_timer.update(cx.now, lost_since, self.disk.available_until());
        if let Err(obstacle) = self.disk.check_may_bid(cx, tail.applied()) {
            self.obstacle = lost_since.map(|_| obstacle);
            return None;
        }
        if self.has_lost_bid && self.disk.is_peer_bidding(cx) && !planted(Planted::PairLostBidIsNotShown) {
            self.obstacle = Some(TieObstacle::PeerBidding);
        }
        if cx.now < self.next_try_at {
            return None;
        }
        if let Some(proof) = self.usable_confirmation(cx) {
            return Some(proof);
        }
        lost_since?;
        if tail.is_in_maintenance() {
            self.obstacle = Some(TieObstacle::Maintenance);
            return None;
        }
        let has_boot_joined = cx.own_node_state().is_some_and(|node| node.incarnation.boot == cx.incarnation().boot);
        if !has_boot_joined && !self.silence.has_heard_peer() && cx.elapsed(cx.started_at) < cx.join_grace() {
            self.obstacle = Some(TieObstacle::JoinGrace);
            return None;
        }
        let has_reached_any = self.has_network(cx, inputs)?;
        if self.turn_timer.has_expired(turn_delay(cx, has_reached_any)) { Some(AloneProof::WonDisk) } else { None }
    }

    /// The tail from the last pause, or else the applied state without a tail.
    fn tail(&self, cx: &Context) -> LogTail {
        match &self.last_tail {
            Some((tail, _)) => tail.clone(),
            None => LogTail::new(Arc::clone(&cx.state), &[], vec![cx.leadership.voters.iter().cloned().collect()]),
        }
    }

    fn usable_confirmation(&self, cx: &Context) -> Option<AloneProof> {
        let (proof, _) = self.confirmation.as_ref()?;
        if self.silence.is_silent(cx) { Some(proof.clone()) } else { None }
    }

    fn forget_lost_peer(&mut self) {
        self.tie_began_at = None;
        self.preparing_since = None;
        self.forget_power_readings();
        self.last_tail = None;
        self.failed_levels.clear();
        self.last_fencing_error = None;
        self.has_lost_bid = false;
        self.turn_timer = TurnTimer::default();
        self.confirmation = None;
    }

    fn fence(&mut self, cx: &Context, peer: NodeId, level: FencingLevel, out: &mut Output) {
        let timeout = cx.state.spec().map_or(Duration::ZERO, |spec| spec.cluster.fencing.timeout);
        out.log(format!("{peer} is lost; fencing it with level {} to break the tie", level.index + 1));
        out.emit(Effect::Pair(PairEffect::Fence { peer: peer.clone(), devices: level.devices.clone(), timeout }));
        self.are_agents_running = true;
        self.stage = Stage::Fencing(Attempt { peer, level, started_at: cx.now, outcome: None });
    }

    fn finish_attempt(&mut self, cx: &Context, attempt: Attempt, out: &mut Output) {
        let Attempt { peer, level, started_at, outcome } = attempt;
        match outcome {
            // An operator need not wait until a device that hangs has timed out.
            None => {
                if let Some(proof) = self.usable_confirmation(cx) {
                    self.continue_alone(cx, peer, proof, None, out);
                }
            }
            Some(FenceOutcome::Failed(error) | FenceOutcome::Unknown(error))
                if !planted(Planted::PairFailedFencingIsProof) =>
            {
                out.log(format!("fencing of {peer} (level {}) failed: {error}", level.index + 1));
                self.last_fencing_error = Some(error);
                self.failed_levels.insert(level.index);
                self.are_readings_outdated = true;
                self.resume(cx, PairEffect::ResumeLog, out);
                let levels = FencingLevel::with_evidence(&self.tail(cx), &peer);
                // These attempts are not confined to a turn, so only this pause limits them.
                if !has_alternating_turns(cx, &peer)
                    || self.power_readings.as_ref().is_some_and(|readings| readings.reads_off(&level))
                {
                    self.forget_power_readings();
                    if levels.iter().all(|level| self.failed_levels.contains(&level.index)) {
                        self.next_try_at = cx.now + Duration::from_millis(FENCING_RETRY_PAUSE_MS);
                    }
                }
            }
            Some(_) => {
                let devices = level.devices.into_iter().map(|(name, _)| name).collect();
                let duration_ms = cx.elapsed(started_at).as_millis() as u64;
                self.continue_alone(
                    cx,
                    peer,
                    AloneProof::Fenced { level: level.index, devices, duration_ms },
                    None,
                    out,
                );
            }
        }
    }

    fn finish_bid(&mut self, cx: &Context, peer: NodeId, proof: AloneProof, out: &mut Output) {
        match self.disk.take_bid_outcome(cx) {
            None => {}
            Some(BidOutcome::Won { number }) => {
                out.log(format!("{peer} is lost; this node has won the shared disk"));
                self.continue_alone(cx, peer, proof, Some(number), out);
            }
            Some(BidOutcome::NotWon) => {
                self.has_lost_bid = true;
                // The two nodes wait for different times, so that their next bids do not meet again.
                self.next_try_at = cx.now + PAUSE_AFTER_RESUME + turn_delay(cx, true);
                self.resume(cx, PairEffect::ResumeLog, out);
            }
        }
    }

    fn continue_alone(
        &mut self,
        cx: &Context,
        peer: NodeId,
        proof: AloneProof,
        disk_win: Option<u64>,
        out: &mut Output,
    ) {
        let alone = Alone { node: cx.node().clone(), incarnation: cx.incarnation().clone(), peer, proof, disk_win };
        self.forget_lost_peer();
        self.obstacle = None;
        self.resume(cx, PairEffect::ContinueAlone(alone), out);
    }

    fn resume(&mut self, cx: &Context, effect: PairEffect, out: &mut Output) {
        if matches!(effect, PairEffect::ResumeLog) {
            self.attempt_began_at = None;
        }
        self.stage = Stage::Listening;
        self.next_try_at = self.next_try_at.max(cx.now + PAUSE_AFTER_RESUME);
        out.emit(Effect::Pair(effect));
    }
}

/// A node falls behind its peer if it seems to have lost its network.
fn first_turn(cx: &Context, has_network: bool) -> u32 {
    let turn = cx.state.tie_break_turn(cx.node());
    if turn < TURNS_BEHIND && !has_network { turn + TURNS_BEHIND } else { turn }
}

/// A peer of an earlier release counts one delay from the answer of its devices, so this node must do the same.
fn has_alternating_turns(cx: &Context, peer: &NodeId) -> bool {
    cx.state.nodes.get(peer).is_none_or(|node| node.feature_level >= Feature::MeasuredTurns.level())
}

/// How long this node waits before it bids for the shared disk, or fences a peer of an earlier release.
fn turn_delay(cx: &Context, has_network: bool) -> Duration {
    let turn = first_turn(cx, has_network);
    match cx.state.pair() {
        Some(pair) if !planted(Planted::PairWithoutTurns) => pair.delay.saturating_mul(turn),
        Some(_) | None => Duration::ZERO,
    }
}
