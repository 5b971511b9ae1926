//! The shared disk of a pair. A node writes its slot and reads its peer's slot regularly. That shows that both use the
//! same disk, and renews the node's watchdog lease while the peer has not won.
//!
//! To break a tie, a node bids: it writes `wants`, reads the peer's slot, and writes a win if the peer neither wants
//! nor has won. Each node writes before it reads, so at most one of them wins.
//!
//! A win is *open* for a node until that node has applied the entry with its number, or has won later itself.
//!
//! Invariants:
//! - at most one access is under way, so the writes of a node reach the disk in order;
//! - a win is never withdrawn;
//! - a blank slot allows nothing, and neither does a disk on which the peer was never seen.

use super::PairEffect;
use crate::Effect;
use crate::context::Context;
use crate::output::Output;
use crate::problems::{LocalProblem, SharedDiskFault};
use crate::proposals::ProposalTag;
use hafen_heartbeat::slot::{DeviceIdentity, DiskError, DiskReading, Slot, SlotWriter};
use hafen_model::planted::{Planted, planted};
use hafen_state::pair::{LogTail, TieObstacle};
use hafen_state::{Command, State};
use std::time::Duration;

/// A node accesses the disk at every fourth heartbeat, and at least four times before its lease would run low.
const ACCESS_INTERVAL_FACTOR: u32 = 4;
/// An access that takes longer counts as hung. A bid is given up then, so that the log does not stay paused.
const ACCESS_TIMEOUT: Duration = Duration::from_secs(3);
/// A good reading shows the disk as available for this many access intervals: one until the next access begins, and one
/// for that access.
const READING_LIFETIME_INTERVALS: u32 = 2;
/// The beat of a peer that is heard changes within this time, unless it does not write this disk.
const PEER_BEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of [`PairEffect::AccessDisk`].
#[derive(Debug, Clone)]
pub struct DiskAccessResult {
    pub reading: Result<DiskReading, DiskError>,
    /// The log, as read after the disk. None if it could not be read.
    pub tail: Option<LogTail>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct SharedDisk {
    /// None if the cluster has no shared disk.
    path: Option<String>,
    access: Option<Access>,
    next_access_at: Duration,
    reading: Option<Result<DiskReading, DiskError>>,
    available_until: Duration,
    peer_beat: PeerBeat,
    bid: Option<Bid>,
    lease_renewed_at: Option<Duration>,
}

#[derive(Debug, Clone)]
struct Access {
    path: String,
    started_at: Duration,
    written_slot: Option<Slot>,
}

/// What shows whether the peer writes the same disk.
#[derive(Debug, Clone, Default)]
struct PeerBeat {
    device: DeviceIdentity,
    value: Option<u64>,
    /// When the beat was last seen to change on `device`.
    changed_at: Option<Duration>,
    /// Since when the peer is heard without a gap.
    heard_since: Option<Duration>,
    was_peer_ever_heard: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bid {
    Requested,
    WritingWants,
    Unopposed { number: u64 },
    WritingWin { number: u64 },
    Ended(BidOutcome),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BidOutcome {
    Won { number: u64 },
    NotWon,
}

/// The slots of both nodes on a disk that this node trusts.
struct Slots<'a> {
    own: &'a Slot,
    peer: &'a Slot,
}

impl SharedDisk {
    /// Starts the next access when it is due.
    pub fn run(&mut self, cx: &Context, out: &mut Output) {
        let path = cx.state.pair_peer(cx.node()).and(cx.state.pair_disk());
        if self.path.as_deref() != path {
            if path.is_none() {
                out.emit(Effect::Pair(PairEffect::CloseDisk));
            }
            *self = Self { path: path.map(str::to_owned), access: self.access.take(), ..Self::default() };
        }
        let (Some(path), Some(peer)) = (path, cx.state.pair_peer(cx.node())) else { return };
        self.peer_beat.track_heartbeats(cx.hears(peer), cx.now);
        self.log_own_win(cx, out);
        let is_bid_waiting = matches!(self.bid, Some(Bid::Requested | Bid::Unopposed { .. }));
        if self.access.is_some() || (cx.now < self.next_access_at && !is_bid_waiting) {
            return;
        }
        self.bid = match self.bid {
            Some(Bid::Requested) => Some(Bid::WritingWants),
            Some(Bid::Unopposed { number }) => Some(Bid::WritingWin { number }),
            unchanged => unchanged,
        };
        let written_slot = self.next_slot(cx);
        let write = self.last_reading().zip(written_slot.clone()).map(|(reading, slot)| reading.write_of(slot, peer));
        self.access = Some(Access { path: path.to_owned(), started_at: cx.now, written_slot });
        self.next_access_at = cx.now + access_interval(cx);
        out.emit(Effect::Pair(PairEffect::AccessDisk { path: path.to_owned(), write }));
    }

    pub fn next_due(&self) -> Option<Duration> {
        if self.path.is_some() && self.access.is_none() { Some(self.next_access_at) } else { None }
    }

    pub fn on_accessed(&mut self, cx: &Context, DiskAccessResult { reading, tail }: DiskAccessResult) {
        let Some(access) = self.access.take().filter(|access| Some(&access.path) == self.path.as_ref()) else { return };
        if let (Ok(reading), Some(peer)) = (&reading, cx.state.pair_peer(cx.node())) {
            self.peer_beat.record(reading.device, reading.slot_of(peer), cx.now);
        }
        self.reading = Some(reading);
        self.available_until = match self.trusted_slots(cx) {
            Some(_) => cx.now + access_interval(cx) * READING_LIFETIME_INTERVALS,
            None => Duration::ZERO,
        };
        if tail.as_ref().is_some_and(|tail| self.renews_lease(cx, tail)) {
            self.lease_renewed_at = Some(access.started_at);
        }
        let was_written = self.own_slot(cx).is_some() && self.own_slot(cx) == access.written_slot.as_ref();
        self.bid = match (self.bid, tail) {
            (Some(Bid::WritingWants), Some(tail)) if was_written => Some(self.judge_bid(cx, &tail)),
            (Some(Bid::WritingWin { number }), _) if was_written => Some(Bid::Ended(BidOutcome::Won { number })),
            (Some(Bid::WritingWants | Bid::WritingWin { .. }), _) => Some(Bid::Ended(BidOutcome::NotWon)),
            (unchanged, _) => unchanged,
        };
    }

    /// Until when the disk counts as available, unless another access ends before. This shows a hang long before
    /// [`ACCESS_TIMEOUT`] does.
    pub fn available_until(&self) -> Duration {
        if planted(Planted::PairTurnsPassWithoutDisk) { Duration::MAX } else { self.available_until }
    }

    /// The start of the latest access which has shown that the peer was not the only voter.
    pub fn lease_renewed_at(&self) -> Option<Duration> {
        self.lease_renewed_at
    }

    fn renews_lease(&self, cx: &Context, tail: &LogTail) -> bool {
        let has_vote = tail.check_has_vote(cx.node()).is_ok() || planted(Planted::PairDiskRenewsLeaseWithoutVote);
        match self.check_may_bid(cx, tail.applied()) {
            Ok(()) => has_vote,
            Err(obstacle) => obstacle == TieObstacle::PeerWon && planted(Planted::PairDiskRenewsLeaseOfLoser),
        }
    }

    /// Fails if the last reading allows no bid.
    pub fn check_may_bid(&self, cx: &Context, applied: &State) -> Result<(), TieObstacle> {
        if self.path.as_deref() != applied.pair_disk() || self.is_hung(cx) {
            return Err(TieObstacle::DiskUnusable);
        }
        let slots = self.trusted_slots(cx).ok_or(TieObstacle::DiskUnusable)?;
        if slots.has_peer_won(cx, applied) { Err(TieObstacle::PeerWon) } else { Ok(()) }
    }

    pub fn has_peer_won(&self, cx: &Context) -> bool {
        self.trusted_slots(cx).is_some_and(|slots| slots.has_peer_won(cx, &cx.state))
    }

    /// The log must stay paused until [`Self::take_bid_outcome`] has returned an outcome.
    pub fn start_bid(&mut self) {
        self.bid = Some(Bid::Requested);
    }

    /// None while the bid is under way.
    pub fn take_bid_outcome(&mut self, cx: &Context) -> Option<BidOutcome> {
        let outcome = match self.bid {
            Some(Bid::Ended(outcome)) => outcome,
            Some(_) if !self.is_hung(cx) => return None,
            Some(_) | None => BidOutcome::NotWon,
        };
        self.bid = None;
        // The peer must give way for as long as the slot says `wants`.
        self.next_access_at = cx.now;
        Some(outcome)
    }

    pub fn is_peer_bidding(&self, cx: &Context) -> bool {
        self.trusted_slots(cx).is_some_and(|slots| slots.peer.wants)
    }

    fn judge_bid(&self, cx: &Context, tail: &LogTail) -> Bid {
        let Some(slots) = self.trusted_slots(cx) else { return Bid::Ended(BidOutcome::NotWon) };
        let has_rival = slots.peer.wants && !planted(Planted::PairBidIgnoresRival);
        if has_rival || slots.has_peer_won(cx, tail.applied()) {
            return Bid::Ended(BidOutcome::NotWon);
        }
        Bid::Unopposed { number: slots.own.won.max(slots.peer.won).max(tail.stored().last_disk_win) + 1 }
    }

    /// A win that a crash has kept out of the log would stay open, and the peer could never break a tie.
    fn log_own_win(&self, cx: &Context, out: &mut Output) {
        let Some(number) = self.own_slot(cx).map(|slot| slot.won) else { return };
        let may_propose = self.bid.is_none() && cx.has_joined() && cx.leadership.leader.is_some();
        if number > cx.state.last_disk_win && may_propose && !planted(Planted::PairWinIsNotLogged) {
            out.propose_unless_pending(ProposalTag::DiskWin, Command::DiskWin { number });
        }
    }

    /// The slot that the next access writes. None if it may only read.
    fn next_slot(&self, cx: &Context) -> Option<Slot> {
        let previous = self.last_reading()?.slot_of(cx.node());
        let may_write = match previous {
            Some(previous) => previous.writer <= own_writer(cx),
            None => may_format(cx),
        };
        if !may_write {
            return None;
        }
        let had_seen_peer = previous.is_some_and(|slot| slot.has_seen_peer);
        let won = match self.bid {
            Some(Bid::WritingWin { number }) => number,
            _ => previous.map_or(cx.state.last_disk_win, |slot| slot.won),
        };
        Some(Slot {
            node: cx.node().clone(),
            writer: own_writer(cx),
            beat: previous.map_or(0, |slot| slot.beat.wrapping_add(1)),
            has_seen_peer: self.peer_beat.changed_at.is_some() || (had_seen_peer && !self.peer_beat.is_overdue(cx.now)),
            wants: self.bid == Some(Bid::WritingWants),
            won,
        })
    }

    fn last_reading(&self) -> Option<&DiskReading> {
        self.reading.as_ref()?.as_ref().ok()
    }

    fn own_slot(&self, cx: &Context) -> Option<&Slot> {
        self.last_reading()?.slot_of(cx.node())
    }

    /// A daemon that has never heard its peer cannot see its beat change. It relies on what an earlier daemon has seen.
    fn trusted_slots(&self, cx: &Context) -> Option<Slots<'_>> {
        let own = self.own_slot(cx).filter(|slot| slot.writer <= own_writer(cx))?;
        let peer = self.last_reading()?.slot_of(cx.state.pair_peer(cx.node())?)?;
        let is_shared =
            self.peer_beat.changed_at.is_some() || (own.has_seen_peer && !self.peer_beat.was_peer_ever_heard);
        if is_shared || planted(Planted::PairTrustsCopyOfDisk) { Some(Slots { own, peer }) } else { None }
    }

    fn is_hung(&self, cx: &Context) -> bool {
        self.access.as_ref().is_some_and(|access| cx.elapsed(access.started_at) > ACCESS_TIMEOUT)
    }

    pub fn problem(&self, cx: &Context) -> Option<LocalProblem> {
        let path = self.path.clone()?;
        let peer = cx.state.pair_peer(cx.node())?;
        let own_slot = self.own_slot(cx);
        let fault = if self.is_hung(cx) {
            SharedDiskFault::Hung
        } else if let Err(error) = self.reading.as_ref()? {
            SharedDiskFault::Unusable(error.clone())
        } else if own_slot.is_some_and(|slot| slot.writer > own_writer(cx)) {
            SharedDiskFault::SlotTakenOver
        } else if self.peer_beat.is_overdue(cx.now) {
            SharedDiskFault::PeerNotSeen { peer: peer.clone() }
        } else if !own_slot.is_some_and(|slot| slot.has_seen_peer) {
            SharedDiskFault::NotVerified
        } else {
            return None;
        };
        Some(LocalProblem::SharedDisk { node: cx.node().clone(), path, fault })
    }
}

impl Slots<'_> {
    /// Whether the peer has an open win, or has continued by `hafen recover`.
    fn has_peer_won(&self, cx: &Context, applied: &State) -> bool {
        let is_win_open = self.peer.won > self.own.won.max(applied.last_disk_win);
        (is_win_open && !planted(Planted::PairOpenWinIgnored))
            || self.peer.writer.generation > own_writer(cx).generation
    }
}

impl PeerBeat {
    fn track_heartbeats(&mut self, is_peer_heard: bool, now: Duration) {
        self.heard_since = if is_peer_heard { self.heard_since.or(Some(now)) } else { None };
        self.was_peer_ever_heard |= is_peer_heard;
    }

    fn record(&mut self, device: DeviceIdentity, peer_slot: Option<&Slot>, now: Duration) {
        let value = peer_slot.map(|slot| slot.beat);
        if device != self.device || value.is_none() {
            self.changed_at = None;
        } else if self.value.is_some() && value != self.value {
            self.changed_at = Some(now);
        }
        self.device = device;
        self.value = value;
    }

    /// Whether the peer has been heard for a while without a change of its beat.
    fn is_overdue(&self, now: Duration) -> bool {
        let Some(heard_since) = self.heard_since else { return false };
        now.saturating_sub(heard_since.max(self.changed_at.unwrap_or_default())) > PEER_BEAT_TIMEOUT
    }
}

fn own_writer(cx: &Context) -> SlotWriter {
    let generation = cx.state.generation.max(cx.recovery_generation);
    SlotWriter { generation, machine_number: cx.incarnation().boot.machine_number() }
}

/// A new slot lacks the wins of the previous disk. So it is written only while neither node is alone.
fn may_format(cx: &Context) -> bool {
    let voters = &cx.leadership.voters;
    cx.has_joined()
        && cx.leadership.leader.is_some()
        && voters.len() == 2
        && voters.iter().all(|voter| cx.state.is_online(voter) && cx.hears(voter))
}

fn access_interval(cx: &Context) -> Duration {
    let by_heartbeats = cx.failure_detection().heartbeat * ACCESS_INTERVAL_FACTOR;
    by_heartbeats.min(cx.state.lease_timing().self_stop_after / ACCESS_INTERVAL_FACTOR)
}
