//! When each peer was last heard: by this node, and by the other nodes according to their reports.
//!
//! Input: verified beats and their arrival times. Output: [`HeartbeatContacts`], a snapshot that decisions are based
//! on, and the list that this node sends to the others ([`HeartbeatTable::heard_entries`]). The module has no clock:
//! every time is an argument, read from the boot clock.
//!
//! Invariants: a beat counts once per link, and never after a later beat of the same incarnation; beats of an older
//! incarnation of a boot are refused. Several boots with the same node name are kept apart, because two at a time mean
//! a cloned machine or a fence device that reported a false success. A boot is *proven* alive only if it echoed a
//! sequence number of this daemon; it was then alive after that number was sent. Beats without an echo may be replayed
//! recordings. Silence is counted from the end of this node's own last stall: while this node was suspended, it could
//! not hear anybody. Deliberately absent: suspicion. This module reports which node is silent to which other node;
//! `state` and the leader decide what follows.

use super::datagram::{HeardEntry, Heartbeat, HeartbeatRefusal, ReportedLogProgress};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, Incarnation, NodeId};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

#[cfg(test)]
mod tests;

/// A link is down after this many missed beats in a row, plus [`SCHEDULING_SLACK`].
const MAX_MISSED_BEATS: u32 = 3;
/// Tolerance for scheduling delays on busy machines, on both sides.
const SCHEDULING_SLACK: Duration = Duration::from_millis(50);
/// How many boots are kept per node name: the current one, the previous one, and a few for clones and replays.
const MAX_BOOTS_PER_PEER: usize = 4;
/// For how many of the last beats the sending time is kept. An acknowledgement of an older beat could not extend the
/// lease anyway.
const MAX_SEND_TIMES: usize = 256;

/// What this node knows about the others at the moment `as_of`.
#[derive(Debug, Clone)]
pub struct HeartbeatContacts {
    pub local_node: NodeId,
    pub incarnation: Incarnation,
    /// The boot clock at the moment when all received beats had been processed. Compare times with this value, not with
    /// a later clock reading.
    pub as_of: Duration,
    /// When this node last ended a stall, or began to listen. Silence before this moment does not count.
    pub listening_since: Duration,
    /// The sequence number of the last beat sent.
    pub last_sent_seq: u64,
    pub interval: Duration,
    pub peers: BTreeMap<NodeId, HeartbeatContact>,
    /// The sending time of this daemon's newest beat that a leader has acknowledged.
    pub lease_start: Option<Duration>,
    /// How many datagrams were ignored, by reason.
    pub refused_counts: BTreeMap<HeartbeatRefusal, u64>,
}

/// What this node knows about one peer.
#[derive(Debug, Clone, Default)]
pub struct HeartbeatContact {
    /// When this node began to listen for the peer.
    pub listening_since: Duration,
    /// The boots of the peer, the last heard first; at most four.
    pub boots: Vec<BootContact>,
    /// Indexed by the number of the link.
    pub links: Vec<LinkContact>,
    /// The peer's last report about each other node, including this one.
    pub reports: BTreeMap<NodeId, PeerHeartbeatReport>,
}

/// One boot of a peer.
#[derive(Debug, Clone)]
pub struct BootContact {
    pub incarnation: Incarnation,
    pub first_heard: Duration,
    pub last_heard: Duration,
    /// The highest sequence number heard of this incarnation.
    pub seq: u64,
    /// The highest sequence number of *this daemon* that the boot echoed. The boot was alive after that beat was sent.
    pub echoed_seq: Option<u64>,
    /// The log progress that its newest beat reported, and when that beat arrived.
    pub log_progress: Option<(ReportedLogProgress, Duration)>,
    seq_by_link: BTreeMap<u8, u64>,
}

/// The state of a link, according to heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkState {
    Up,
    Down,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkContact {
    /// `None`: nothing was ever heard over this link.
    pub last_heard: Option<Duration>,
    pub state: LinkState,
}

/// What a peer reports about another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerHeartbeatReport {
    /// The incarnation that the peer heard; `None` if it has heard nothing since it began to listen.
    pub incarnation: Option<Incarnation>,
    /// When the peer heard it, on *this* node's clock. Later than the true time by the delay of the report in the
    /// network, and never earlier.
    pub heard_at: Duration,
    pub reported_at: Duration,
}

impl HeartbeatContact {
    /// The boot that represents the peer: proven boots come before unproven ones, then the last heard wins.
    pub fn current_boot(&self) -> Option<&BootContact> {
        self.boots.iter().max_by_key(|boot| (boot.echoed_seq, boot.last_heard))
    }

    pub fn boot(&self, boot: &BootId) -> Option<&BootContact> {
        self.boots.iter().find(|contact| &contact.incarnation.boot == boot)
    }
}

impl HeartbeatContacts {
    /// The silence from `last_heard` until this table was read. It counts only from when this node began to listen.
    pub fn silence_since(&self, last_heard: Duration) -> Duration {
        self.as_of.saturating_sub(last_heard.max(self.listening_since))
    }

    /// How long this node has heard nothing from a boot of a peer. `None`: this node does not listen for that peer.
    pub fn silent_for(&self, node: &NodeId, boot: &BootId) -> Option<Duration> {
        let contact = self.peers.get(node)?;
        let last_heard = contact.boot(boot).map_or(contact.listening_since, |boot| boot.last_heard);
        Some(self.silence_since(last_heard))
    }

    /// The newest beat of every peer that was heard. A leader collects confirmations for these beats.
    pub fn newest_beats(&self) -> BTreeMap<NodeId, (Incarnation, u64)> {
        let mut beats = BTreeMap::new();
        for (name, contact) in &self.peers {
            if let Some(current) = contact.current_boot() {
                beats.insert(name.clone(), (current.incarnation.clone(), current.seq));
            }
        }
        beats
    }

    /// The current boot of this node, and of every peer that was heard.
    pub fn current_boots(&self) -> BTreeMap<NodeId, BootId> {
        let peers = self.newest_beats().into_iter().map(|(node, (incarnation, _))| (node, incarnation.boot));
        peers.chain([(self.local_node.clone(), self.incarnation.boot.clone())]).collect()
    }

    /// Whether a boot of a peer echoed the number `seq` of this daemon, or a later one. If so, it was alive after that
    /// beat was sent. To get a number for this check, call `net::HeartbeatService::nonce`.
    pub fn has_echoed(&self, node: &NodeId, boot: &BootId, seq: u64) -> bool {
        let echoed_seq = self.peers.get(node).and_then(|contact| contact.boot(boot)).and_then(|boot| boot.echoed_seq);
        echoed_seq.is_some_and(|echoed_seq| echoed_seq >= seq)
    }

    /// How long a link may be silent before it counts as down.
    fn link_timeout(&self) -> Duration {
        self.interval * MAX_MISSED_BEATS + SCHEDULING_SLACK
    }
}

/// This daemon's own [`ReportedLogProgress`], with times of its boot clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LocalLogProgress {
    pub applied_index: u64,
    pub leaderless_since: Option<Duration>,
    pub proposals_stalled_since: Option<Duration>,
    pub is_leader: bool,
}

impl LocalLogProgress {
    /// What a beat that is sent at `now` reports.
    pub fn to_report(self, now: Duration, wall_ms: u64) -> ReportedLogProgress {
        ReportedLogProgress {
            applied: self.applied_index,
            leaderless_ms: self.leaderless_since.map_or(0, |since| saturating_ms(now.saturating_sub(since))),
            proposals_stalled_ms: self
                .proposals_stalled_since
                .map_or(0, |since| saturating_ms(now.saturating_sub(since))),
            leads: self.is_leader,
            wall_ms,
        }
    }
}

impl ReportedLogProgress {
    /// What the sender would report if nothing had changed during this time.
    pub fn after(mut self, elapsed: Duration) -> Self {
        let elapsed_ms = saturating_ms(elapsed);
        // 0 means that the sender does not have the problem.
        if self.leaderless_ms > 0 {
            self.leaderless_ms = self.leaderless_ms.saturating_add(elapsed_ms);
        }
        if self.proposals_stalled_ms > 0 {
            self.proposals_stalled_ms = self.proposals_stalled_ms.saturating_add(elapsed_ms);
        }
        self.wall_ms = self.wall_ms.saturating_add(elapsed_ms.into());
        self
    }
}

fn saturating_ms(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

/// The table behind [`HeartbeatContacts`]. The heartbeat thread maintains it.
#[derive(Debug, Clone)]
pub struct HeartbeatTable {
    contacts: HeartbeatContacts,
    stall_after: Duration,
    was_stalled: bool,
    /// The position at which the next list of [`HeartbeatTable::heard_entries`] begins. If the list does not fit into
    /// one beat, this lets every entry have its turn.
    rotation_offset: usize,
    change_count: u64,
    /// The numbers and sending times of the newest beats.
    sent_at: VecDeque<(u64, Duration)>,
    /// Only on the leader: which beat of each node to acknowledge.
    acks: BTreeMap<NodeId, (Incarnation, u64)>,
    /// The log progress that the next beats report about this node. None: they report none, as in the previous release.
    log_progress: Option<LocalLogProgress>,
}

impl HeartbeatTable {
    pub fn new(
        local_node: NodeId,
        incarnation: Incarnation,
        interval: Duration,
        stall_after: Duration,
        now: Duration,
    ) -> Self {
        let contacts = HeartbeatContacts {
            local_node,
            incarnation,
            as_of: now,
            listening_since: now,
            last_sent_seq: 0,
            interval,
            peers: BTreeMap::new(),
            lease_start: None,
            refused_counts: BTreeMap::new(),
        };
        Self {
            contacts,
            stall_after,
            was_stalled: false,
            rotation_offset: 0,
            change_count: 0,
            sent_at: VecDeque::new(),
            acks: BTreeMap::new(),
            log_progress: None,
        }
    }

    pub fn contacts(&self) -> &HeartbeatContacts {
        &self.contacts
    }

    /// Counts the changes that a decision may have to react to immediately: a boot or incarnation heard for the first
    /// time, a first echo, a link up or down, the end of a stall.
    pub fn change_count(&self) -> u64 {
        self.change_count
    }

    /// Sets the peers to listen for, with the number of links to each. Keeps what is known about peers that stay.
    pub fn set_peers(&mut self, peers: &BTreeMap<NodeId, usize>, now: Duration) {
        let contacts_by_peer = &mut self.contacts.peers;
        contacts_by_peer.retain(|node, _| peers.contains_key(node));
        for (node, link_count) in peers.iter().filter(|(node, _)| **node != self.contacts.local_node) {
            let contact = contacts_by_peer
                .entry(node.clone())
                .or_insert_with(|| HeartbeatContact { listening_since: now, ..HeartbeatContact::default() });
            contact.links.resize(*link_count, LinkContact { last_heard: None, state: LinkState::Up });
            let local_node = &self.contacts.local_node;
            contact.reports.retain(|node, _| node == local_node || peers.contains_key(node));
        }
    }

    pub fn set_timing(&mut self, interval: Duration, stall_after: Duration) {
        self.contacts.interval = interval;
        self.stall_after = stall_after;
    }

    /// Call this when the thread wakes up, before it reads any input. Detects that this node was suspended.
    pub fn begin_receive(&mut self, now: Duration) {
        // The thread wakes up at least once per interval, so a gap below two intervals is not a stall.
        let stall_after = self.stall_after.max(self.contacts.interval * 2);
        self.was_stalled |= now.saturating_sub(self.contacts.as_of) >= stall_after;
    }

    /// Processes a verified beat that arrived at `now`. Call it between [`Self::begin_receive`] and
    /// [`Self::finish_receive`].
    pub fn accept(&mut self, beat: &Heartbeat, now: Duration) -> Result<(), HeartbeatRefusal> {
        let HeartbeatContacts { local_node, incarnation, last_sent_seq, peers, lease_start, .. } = &mut self.contacts;
        if beat.from == *local_node {
            return Err(HeartbeatRefusal::OwnName);
        }
        let mut peer_reports = Vec::new();
        for heard in &beat.heard {
            // Keep the peer's report about this node too: a peer that hears nobody has not heard this node either.
            if heard.node != beat.from && (heard.node == *local_node || peers.contains_key(&heard.node)) {
                peer_reports.push(heard);
            }
        }
        let contact = peers.get_mut(&beat.from).ok_or(HeartbeatRefusal::UnknownSender)?;
        let freshness = contact.record_beat(beat, now)?;
        let boot = &mut contact.boots[0];
        let was_proven = boot.echoed_seq.is_some();
        // Ignore a number that was never sent: it would prove that the peer is alive in the future.
        if let Some(echo) = beat.heard.iter().find(|heard| heard.node == *local_node)
            && echo.incarnation.as_ref() == Some(incarnation)
            && echo.seq <= *last_sent_seq
        {
            boot.echoed_seq = boot.echoed_seq.max(Some(echo.seq));
            // The lease starts when the acknowledged beat was sent, however long the acknowledgement took to arrive.
            if let Some(acknowledged) = echo.acknowledged
                && let Some((_, sent_at)) = self.sent_at.iter().find(|(seq, _)| *seq == acknowledged)
            {
                let start = if planted(Planted::LeaseFromReceipt) { now } else { *sent_at };
                *lease_start = Option::max(*lease_start, Some(start));
            }
        }
        let is_first_proof = !was_proven && boot.echoed_seq.is_some();
        if freshness == BeatFreshness::NewIncarnation || is_first_proof {
            self.change_count += 1;
        }
        let is_current_boot = contact.current_boot().is_some_and(|current| current.incarnation == beat.incarnation);
        if is_current_boot && freshness != BeatFreshness::Overtaken {
            contact.record_reports(&peer_reports, now);
        }
        Ok(())
    }

    pub fn count_refused(&mut self, reason: HeartbeatRefusal) {
        let count = self.contacts.refused_counts.entry(reason).or_default();
        *count = count.saturating_add(1);
    }

    /// Call this after all input was read. Sets `as_of` to `now`.
    pub fn finish_receive(&mut self, now: Duration) {
        self.contacts.as_of = now;
        if std::mem::take(&mut self.was_stalled) {
            self.contacts.listening_since = now;
            self.change_count += 1;
        }
        let link_timeout = self.contacts.link_timeout();
        let listening_since = self.contacts.listening_since;
        for contact in self.contacts.peers.values_mut() {
            let listening_start = contact.listening_since.max(listening_since);
            for link in &mut contact.links {
                let silence = now.saturating_sub(link.last_heard.unwrap_or_default().max(listening_start));
                let state = if silence > link_timeout { LinkState::Down } else { LinkState::Up };
                // A link that was down stays down until something is heard over it, even if this node was suspended.
                let is_revived =
                    link.last_heard.is_some_and(|last_heard| now.saturating_sub(last_heard) <= link_timeout);
                if link.state != state && (state == LinkState::Down || is_revived) {
                    link.state = state;
                    self.change_count += 1;
                }
            }
        }
    }

    /// Returns the number of the next beat. A peer that echoes it was alive after this call.
    pub fn next_seq(&mut self, now: Duration) -> u64 {
        self.contacts.last_sent_seq += 1;
        if self.sent_at.len() >= MAX_SEND_TIMES {
            self.sent_at.pop_front();
        }
        self.sent_at.push_back((self.contacts.last_sent_seq, now));
        self.contacts.last_sent_seq
    }

    /// Sets the beats that this node acknowledges, from its next beat on.
    pub fn acknowledge(&mut self, acks: BTreeMap<NodeId, (Incarnation, u64)>) {
        self.acks = acks;
    }

    /// Sets the log progress that this node reports, from its next beat on. None: some member cannot read it.
    pub fn set_log_progress(&mut self, progress: Option<LocalLogProgress>) {
        self.log_progress = progress;
    }

    /// The log progress that a beat sent at `now` reports.
    pub fn log_progress_at(&self, now: Duration, wall_ms: u64) -> Option<ReportedLogProgress> {
        Some(self.log_progress?.to_report(now, wall_ms))
    }

    /// The list for the next beat: silent peers first, because those matter most, then the others in turn.
    pub fn heard_entries(&self) -> Vec<HeardEntry> {
        let contacts = &self.contacts;
        let all_entries = contacts.peers.iter().map(|(node, contact)| self.heard_entry(node, contact));
        let silent_after_ms = (contacts.interval * 2).as_millis();
        let (mut entries, mut recently_heard): (Vec<HeardEntry>, Vec<HeardEntry>) =
            all_entries.partition(|heard| u128::from(heard.age_ms) > silent_after_ms);
        for part in [&mut entries, &mut recently_heard] {
            let offset = self.rotation_offset.checked_rem(part.len()).unwrap_or(0);
            part.rotate_left(offset);
        }
        entries.append(&mut recently_heard);
        entries
    }

    fn heard_entry(&self, node: &NodeId, contact: &HeartbeatContact) -> HeardEntry {
        let node = node.clone();
        let Some(boot) = contact.current_boot() else {
            let age_ms = saturating_ms(self.contacts.silence_since(contact.listening_since));
            return HeardEntry { node, incarnation: None, seq: 0, age_ms, acknowledged: None };
        };
        let acknowledged = match self.acks.get(&node) {
            Some((incarnation, seq)) if *incarnation == boot.incarnation => Some(*seq),
            Some(_) | None => None,
        };
        let age_ms = saturating_ms(self.contacts.silence_since(boot.last_heard));
        HeardEntry { node, incarnation: Some(boot.incarnation.clone()), seq: boot.seq, age_ms, acknowledged }
    }

    /// Records how many entries of [`Self::heard_entries`] the last beat contained. The next list begins after them.
    pub fn advance_rotation(&mut self, entries_written: usize) {
        self.rotation_offset = if entries_written < self.contacts.peers.len() {
            self.rotation_offset.wrapping_add(entries_written)
        } else {
            0
        };
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BeatFreshness {
    NewIncarnation,
    Newer,
    /// A later beat arrived first, over another link.
    Overtaken,
}

impl HeartbeatContact {
    /// Records the beat and moves its boot to the front.
    fn record_beat(&mut self, beat: &Heartbeat, now: Duration) -> Result<BeatFreshness, HeartbeatRefusal> {
        let index = self.boots.iter().position(|boot| boot.incarnation.boot == beat.incarnation.boot);
        let known_boot = index.map(|index| &self.boots[index]);
        let freshness = match known_boot {
            None => BeatFreshness::NewIncarnation,
            Some(boot) if beat.incarnation.counter < boot.incarnation.counter => {
                return Err(HeartbeatRefusal::Replayed);
            }
            Some(boot) if beat.incarnation.counter > boot.incarnation.counter => BeatFreshness::NewIncarnation,
            Some(boot) if boot.seq_by_link.get(&beat.link).is_some_and(|seq| beat.seq <= *seq) => {
                return Err(HeartbeatRefusal::Replayed);
            }
            // The last number is kept only for known links. Over an unknown link, accept only the newest beat, so that
            // no beat counts twice.
            Some(boot) if beat.seq <= boot.seq && usize::from(beat.link) >= self.links.len() => {
                return Err(HeartbeatRefusal::Replayed);
            }
            Some(boot) if beat.seq <= boot.seq => BeatFreshness::Overtaken,
            Some(_) => BeatFreshness::Newer,
        };
        let mut boot = match index.map(|index| self.boots.remove(index)) {
            Some(known) if freshness != BeatFreshness::NewIncarnation => known,
            Some(_) | None => BootContact {
                incarnation: beat.incarnation.clone(),
                first_heard: now,
                last_heard: now,
                seq: beat.seq,
                echoed_seq: None,
                log_progress: None,
                seq_by_link: BTreeMap::new(),
            },
        };
        if freshness != BeatFreshness::Overtaken {
            boot.log_progress = beat.log_progress.map(|progress| (progress, now));
        }
        boot.seq = boot.seq.max(beat.seq);
        // The links are read one after the other, so a beat that is read later may have arrived earlier.
        boot.last_heard = boot.last_heard.max(now);
        if let Some(link) = self.links.get_mut(usize::from(beat.link)) {
            boot.seq_by_link.insert(beat.link, beat.seq);
            link.last_heard = link.last_heard.max(Some(now));
        }
        if self.boots.len() >= MAX_BOOTS_PER_PEER {
            let least_trusted =
                self.boots.iter().enumerate().min_by_key(|(_, boot)| (boot.echoed_seq, boot.last_heard));
            if let Some(index) = least_trusted.map(|(index, _)| index) {
                self.boots.remove(index);
            }
        }
        self.boots.insert(0, boot);
        Ok(freshness)
    }

    fn record_reports(&mut self, peer_reports: &[&HeardEntry], now: Duration) {
        for heard in peer_reports {
            let heard_at = now.saturating_sub(Duration::from_millis(u64::from(heard.age_ms)));
            let report = PeerHeartbeatReport { incarnation: heard.incarnation.clone(), heard_at, reported_at: now };
            self.reports.insert(heard.node.clone(), report);
        }
    }
}
