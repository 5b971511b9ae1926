//! Records when each peer's heartbeats last arrived: at this node, and at the other nodes according to their reports.
//!
//! The module receives verified heartbeats with their arrival times. From them it builds [`HeartbeatContacts`], on
//! which the daemon bases its decisions, and the list that this node sends to the others
//! ([`HeartbeatTable::next_heartbeat`]). The module has no clock: every time is an argument, read from the boot
//! clock.
//!
//! Invariants: a heartbeat counts once per link, and never after a later one from the same start of the peer's daemon
//! (an incarnation). Heartbeats from an earlier start of that daemon in the same boot are refused. Several boots with
//! the same node name are kept apart, because two at a time mean a cloned machine or a fence device that reported a
//! false success. Each heartbeat repeats (*echoes*) the newest sequence number that its sender has received from every
//! other node. A boot is *proven* alive only if it echoed a sequence number of this daemon; it was then alive after
//! that number was sent. Heartbeats without an echo may be replayed recordings. Silence is counted from the end of this
//! node's own last stall: while this node was suspended, it could not hear anybody. This module only reports which node
//! misses the heartbeats of which other node. The crate `state` and the leader decide whether a node becomes suspect.

use super::datagram::{Heartbeat, HeartbeatRefusal, LastHeardEntry, LeaseRenewal, ReportedLogProgress};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, Incarnation, LogIndex, NodeId};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

mod leases;
mod peer_reports;
#[cfg(test)]
mod tests;

pub use leases::{LeaseGrants, LeaseReport, LeaseSnapshot};

/// A link is down after this many missed heartbeats in a row, plus [`SCHEDULING_TOLERANCE`].
const MAX_MISSED_HEARTBEATS: u32 = 3;
/// Extra time that a heartbeat may be late, because a busy machine can delay the sending or the receiving thread.
const SCHEDULING_TOLERANCE: Duration = Duration::from_millis(50);
/// After this many intervals, the other nodes have reported the silence too, and frequent readings gain nothing.
const LATE_UNTIL_INTERVALS: u32 = 5;
/// How many boots are tracked per node name: the current one, the previous one, and a few for cloned machines and
/// replayed heartbeats.
const MAX_BOOTS_PER_PEER: usize = 4;
/// For how many of the most recent heartbeats the sending time is stored. The watchdog lease counts from the sending
/// time of an acknowledged heartbeat, so a lease based on an older heartbeat would already have expired.
const MAX_STORED_SEND_TIMES: usize = 256;

/// After how much silence a peer is late. One heartbeat is then missing, and was due a quarter of an interval ago.
pub fn late_after(heartbeat_interval: Duration) -> Duration {
    heartbeat_interval * 5 / 4
}

/// A snapshot of the heartbeats that this node has received from the others, taken at the time `as_of`.
#[derive(Debug, Clone)]
pub struct HeartbeatContacts {
    pub local_node: NodeId,
    pub incarnation: Incarnation,
    /// The time since boot at which all received heartbeats had been processed. Compare times with this value, not with
    /// a later clock reading.
    pub as_of: Duration,
    /// When this node began to listen, or last resumed after it was suspended. Missing heartbeats before this moment do
    /// not count.
    pub listening_since: Duration,
    /// The sequence number of the last heartbeat that this node sent.
    pub last_sent_seq: u64,
    pub interval: Duration,
    pub peers: BTreeMap<NodeId, HeartbeatContact>,
    /// When this node's watchdog lease began: the sending time of its newest heartbeat that a leader has acknowledged.
    pub watchdog_lease_start: Option<Duration>,
    /// How many datagrams were ignored, by reason.
    pub refused_datagram_counts: BTreeMap<HeartbeatRefusal, u64>,
}

/// What this node knows about one peer.
#[derive(Debug, Clone, Default)]
pub struct HeartbeatContact {
    /// When this node began to listen for the peer.
    pub listening_since: Duration,
    /// The boots of the peer from which heartbeats have arrived, the most recent first. There are at most four.
    pub boots: Vec<PeerBootHeartbeats>,
    /// The state of each network link to the peer, indexed by the number of the link.
    pub links: Vec<PeerLinkStatus>,
    /// The peer's last report about each other node, including this one.
    pub reports: BTreeMap<NodeId, PeerHeartbeatReport>,
    /// When this node sent the newest heartbeat that the peer has granted.
    granted_at: Option<Duration>,
}

/// The heartbeats that this node has received from one boot of a peer.
#[derive(Debug, Clone)]
pub struct PeerBootHeartbeats {
    pub incarnation: Incarnation,
    pub first_heard: Duration,
    pub last_heard: Duration,
    /// The highest sequence number received from this start of the peer's daemon.
    pub seq: u64,
    /// The highest sequence number of *this node's* heartbeats that any daemon of this boot has reported as received
    /// (echoed). It proves that the boot was alive after that heartbeat was sent.
    pub echoed_seq: Option<u64>,
    /// The log progress in the peer's newest heartbeat, and when that heartbeat arrived.
    pub log_progress: Option<(ReportedLogProgress, Duration)>,
    /// The highest sequence number received over each link.
    seq_by_link: BTreeMap<u8, u64>,
}

/// The state of a link, according to heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkState {
    Up,
    Down,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerLinkStatus {
    /// When the last heartbeat arrived over this link. `None` if none ever has.
    pub last_heard: Option<Duration>,
    pub state: LinkState,
}

/// What a peer reports about another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerHeartbeatReport {
    /// The boot and daemon start from which the peer received heartbeats. `None` if it has received none from the node.
    pub incarnation: Option<Incarnation>,
    /// When the peer last received a heartbeat from the node, on *this* node's clock. The value is too late by the
    /// network delay of the report, and never too early.
    pub heard_at: Duration,
    pub reported_at: Duration,
    /// The peer's progress in the log, from the same datagram.
    applied_index: LogIndex,
}

impl HeartbeatContact {
    /// The peer's current boot: the one that has confirmed receiving the newest heartbeat of this node. If several
    /// boots confirmed the same heartbeat, the boot that was heard last wins.
    pub fn current_boot(&self) -> Option<&PeerBootHeartbeats> {
        self.boots.iter().max_by_key(|boot| (boot.echoed_seq, boot.last_heard))
    }

    pub fn boot(&self, boot: &BootId) -> Option<&PeerBootHeartbeats> {
        self.boots.iter().find(|contact| &contact.incarnation.boot == boot)
    }
}

impl HeartbeatContacts {
    /// The time from `last_heard` until `as_of`. Time before this node began to listen does not count.
    pub fn silence_since(&self, last_heard: Duration) -> Duration {
        self.as_of.saturating_sub(last_heard.max(self.listening_since))
    }

    /// How long no heartbeat has arrived from this boot of a peer. `None` if this node does not listen for the peer.
    pub fn silent_for(&self, node: &NodeId, boot: &BootId) -> Option<Duration> {
        let contact = self.peers.get(node)?;
        let last_heard = contact.boot(boot).map_or(contact.listening_since, |boot| boot.last_heard);
        Some(self.silence_since(last_heard))
    }

    /// The boot, daemon start and sequence number of the newest heartbeat from each peer. A leader acknowledges these
    /// heartbeats once a majority has confirmed its leadership.
    pub fn newest_heartbeats(&self) -> BTreeMap<NodeId, (Incarnation, u64)> {
        let mut heartbeats = BTreeMap::new();
        for (name, contact) in &self.peers {
            if let Some(current_boot) = contact.current_boot() {
                heartbeats.insert(name.clone(), (current_boot.incarnation.clone(), current_boot.seq));
            }
        }
        heartbeats
    }

    /// The current boot of this node, and of every peer from which a heartbeat has arrived.
    pub fn current_boots(&self) -> BTreeMap<NodeId, BootId> {
        let peers = self.newest_heartbeats().into_iter().map(|(node, (incarnation, _))| (node, incarnation.boot));
        peers.chain([(self.local_node.clone(), self.incarnation.boot.clone())]).collect()
    }

    /// Whether a boot of a peer has echoed this node's heartbeat number `seq`, or a later one. If so, the peer was
    /// alive after that heartbeat was sent. To get a number for this check, call `net::HeartbeatService::nonce`.
    pub fn has_echoed(&self, node: &NodeId, boot: &BootId, seq: u64) -> bool {
        let echoed_seq = self.peers.get(node).and_then(|contact| contact.boot(boot)).and_then(|boot| boot.echoed_seq);
        echoed_seq.is_some_and(|echoed_seq| echoed_seq >= seq)
    }

    /// Whether a peer has just fallen silent. Its power may be read now, so the contacts should be kept current.
    pub fn is_any_peer_late(&self) -> bool {
        let late_range = late_after(self.interval)..self.interval * LATE_UNTIL_INTERVALS;
        let mut boots = self.peers.values().filter_map(HeartbeatContact::current_boot);
        boots.any(|boot| late_range.contains(&self.silence_since(boot.last_heard)))
    }

    /// How long a link may be silent before it counts as down.
    fn link_timeout(&self) -> Duration {
        self.interval * MAX_MISSED_HEARTBEATS + SCHEDULING_TOLERANCE
    }
}

/// How well this node keeps up with the log. It is the local form of [`ReportedLogProgress`], with times since boot in
/// place of durations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LocalLogProgress {
    pub applied_index: u64,
    pub leaderless_since: Option<Duration>,
    pub proposals_stalled_since: Option<Duration>,
    pub is_leader: bool,
}

impl LocalLogProgress {
    /// Converts the progress into the report for a heartbeat that is sent at `now`.
    pub fn to_report(self, now: Duration, wall_ms: u64) -> ReportedLogProgress {
        ReportedLogProgress {
            applied_index: self.applied_index,
            leaderless_ms: self.leaderless_since.map_or(0, |since| saturating_ms(now.saturating_sub(since))),
            proposals_stalled_ms: self
                .proposals_stalled_since
                .map_or(0, |since| saturating_ms(now.saturating_sub(since))),
            is_leader: self.is_leader,
            wall_ms,
        }
    }
}

impl ReportedLogProgress {
    /// Extrapolates the report by `elapsed`, assuming that nothing has changed at the sender.
    pub fn after(mut self, elapsed: Duration) -> Self {
        let elapsed_ms = saturating_ms(elapsed);
        // A duration of 0 means that the sender has a leader, or that its proposals get through. It must stay 0.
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

/// Records the heartbeats that this node sends and receives, and keeps [`HeartbeatContacts`] up to date. The heartbeat
/// thread owns the table.
#[derive(Debug, Clone)]
pub struct HeartbeatTable {
    contacts: HeartbeatContacts,
    /// If the heartbeat thread does not run for this long, this node counts as having been suspended.
    stall_threshold: Duration,
    /// Whether the heartbeat thread was suspended before the current batch of datagrams.
    has_stalled: bool,
    /// The peer with which the next heartbeat begins its list of peers ([`HeartbeatTable::last_heard_entries`]). The
    /// list may not fit into one datagram, so its start rotates, and every peer is reported eventually.
    peer_list_offset: usize,
    change_count: u64,
    /// The sequence numbers and sending times of the newest heartbeats.
    send_times: VecDeque<(u64, Duration)>,
    /// For each node, the heartbeat that this node acknowledges, which renews the watchdog lease of that node. Only a
    /// leader has entries here.
    acks: BTreeMap<NodeId, (Incarnation, u64)>,
    /// They replace `acks` from feature level 6 on.
    grants: Option<LeaseGrants>,
    /// The log progress that this node's next heartbeats report. With None they use the format of the previous release,
    /// which has no such field.
    log_progress: Option<LocalLogProgress>,
}

impl HeartbeatTable {
    pub fn new(
        local_node: NodeId,
        incarnation: Incarnation,
        interval: Duration,
        stall_threshold: Duration,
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
            watchdog_lease_start: None,
            refused_datagram_counts: BTreeMap::new(),
        };
        Self {
            contacts,
            stall_threshold,
            has_stalled: false,
            peer_list_offset: 0,
            change_count: 0,
            send_times: VecDeque::new(),
            acks: BTreeMap::new(),
            grants: None,
            log_progress: None,
        }
    }

    pub fn contacts(&self) -> &HeartbeatContacts {
        &self.contacts
    }

    /// A counter that rises with each change that may need an immediate reaction. These are a new boot or daemon start
    /// of a peer, a peer's first confirmation that it hears this node, a link going up or down, and this node resuming
    /// after it was suspended.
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
            contact.links.resize(*link_count, PeerLinkStatus { last_heard: None, state: LinkState::Up });
            let local_node = &self.contacts.local_node;
            contact.reports.retain(|node, _| node == local_node || peers.contains_key(node));
        }
    }

    pub fn set_timing(&mut self, interval: Duration, stall_threshold: Duration) {
        self.contacts.interval = interval;
        self.stall_threshold = stall_threshold;
    }

    /// Call this when the thread wakes up, before it reads any datagram. Detects that this node was suspended.
    pub fn begin_receive_batch(&mut self, now: Duration) {
        // The thread wakes up at least once per interval, so a gap below two intervals is not a stall.
        let stall_threshold = self.stall_threshold.max(self.contacts.interval * 2);
        self.has_stalled |= now.saturating_sub(self.contacts.as_of) >= stall_threshold;
    }

    /// Processes a verified heartbeat that arrived at `now`. Call it between [`Self::begin_receive_batch`] and
    /// [`Self::finish_receive_batch`].
    pub fn accept(&mut self, heartbeat: &Heartbeat, now: Duration) -> Result<(), HeartbeatRefusal> {
        let HeartbeatContacts { local_node, incarnation, last_sent_seq, peers, watchdog_lease_start, .. } =
            &mut self.contacts;
        if heartbeat.from == *local_node {
            return Err(HeartbeatRefusal::SenderHasOwnName);
        }
        let mut peer_reports = Vec::new();
        for last_heard_entry in &heartbeat.heard {
            // Store what the peer reports about known nodes. That includes this node, because it matters whether the
            // peer receives this node's heartbeats.
            if last_heard_entry.node != heartbeat.from
                && (last_heard_entry.node == *local_node || peers.contains_key(&last_heard_entry.node))
            {
                peer_reports.push(last_heard_entry);
            }
        }
        let contact = peers.get_mut(&heartbeat.from).ok_or(HeartbeatRefusal::UnknownSender)?;
        let freshness = contact.record_received_heartbeat(heartbeat, now)?;
        let boot = &mut contact.boots[0];
        let had_echoed = boot.echoed_seq.is_some();
        let mut lease_start = None;
        // The peer echoes the sequence number of the last heartbeat that it received from this node. Ignore a number
        // that this node has not sent yet: it would later count as proof that the peer is alive.
        if let Some(echo) = heartbeat.heard.iter().find(|last_heard_entry| last_heard_entry.node == *local_node)
            && echo.incarnation.as_ref() == Some(incarnation)
            && echo.seq <= *last_sent_seq
        {
            boot.echoed_seq = boot.echoed_seq.max(Some(echo.seq));
            // A lease starts when the acknowledged heartbeat was sent, however long the acknowledgement took to arrive.
            if let Some(acknowledged_seq) = echo.acknowledged
                && let Some((_, sent_at)) = self.send_times.iter().rfind(|(seq, _)| *seq == acknowledged_seq)
            {
                lease_start = Some(if planted(Planted::LeaseFromReceipt) { now } else { *sent_at });
            }
        }
        let is_first_echo = !had_echoed && boot.echoed_seq.is_some();
        match heartbeat.renewal {
            LeaseRenewal::ByLeader => *watchdog_lease_start = Option::max(*watchdog_lease_start, lease_start),
            LeaseRenewal::ByVoters => contact.granted_at = contact.granted_at.max(lease_start),
        }
        if freshness == HeartbeatFreshness::NewIncarnation || is_first_echo {
            self.change_count += 1;
        }
        let is_current_boot =
            contact.current_boot().is_some_and(|current_boot| current_boot.incarnation == heartbeat.incarnation);
        if is_current_boot && freshness != HeartbeatFreshness::AlreadySuperseded {
            let applied_index = LogIndex(heartbeat.log_progress.map_or(0, |progress| progress.applied_index));
            contact.record_peer_reports(&peer_reports, applied_index, now);
        }
        Ok(())
    }

    pub fn count_refused_datagram(&mut self, reason: HeartbeatRefusal) {
        let count = self.contacts.refused_datagram_counts.entry(reason).or_default();
        *count = count.saturating_add(1);
    }

    /// Call this after all waiting datagrams were read. Sets `as_of` to `now`.
    pub fn finish_receive_batch(&mut self, now: Duration) {
        self.contacts.as_of = now;
        if std::mem::take(&mut self.has_stalled) {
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
                // A link that was down stays down until a heartbeat arrives over it, even if this node was suspended.
                let is_heard_recently =
                    link.last_heard.is_some_and(|last_heard| now.saturating_sub(last_heard) <= link_timeout);
                if link.state != state && (state == LinkState::Down || is_heard_recently) {
                    link.state = state;
                    self.change_count += 1;
                }
            }
        }
    }

    /// The heartbeat that this node sends at `now`, for link 0.
    pub fn next_heartbeat(&mut self, now: Duration, wall_ms: u64) -> Heartbeat {
        Heartbeat {
            from: self.contacts.local_node.clone(),
            incarnation: self.contacts.incarnation.clone(),
            seq: self.next_seq(now),
            link: 0,
            log_progress: self.log_progress_at(now, wall_ms),
            heard: self.last_heard_entries(),
            renewal: self.lease_renewal(),
        }
    }

    /// Returns the sequence number for the next heartbeat. If a peer later reports that it has received this number,
    /// the peer was alive after this call.
    fn next_seq(&mut self, now: Duration) -> u64 {
        self.contacts.last_sent_seq += 1;
        if self.send_times.len() >= MAX_STORED_SEND_TIMES {
            self.send_times.pop_front();
        }
        self.send_times.push_back((self.contacts.last_sent_seq, now));
        self.contacts.last_sent_seq
    }

    /// Sets which heartbeat of each peer this node acknowledges in the heartbeats that it sends from now on.
    pub fn acknowledge(&mut self, acks: BTreeMap<NodeId, (Incarnation, u64)>) {
        self.acks = acks;
    }

    /// Sets the log progress that this node's heartbeats report from now on. Pass None while some node runs a version
    /// that cannot read heartbeats with this field.
    pub fn set_log_progress(&mut self, progress: Option<LocalLogProgress>) {
        self.log_progress = progress;
    }

    /// The log progress that a heartbeat sent at `now` reports.
    fn log_progress_at(&self, now: Duration, wall_ms: u64) -> Option<ReportedLogProgress> {
        Some(self.log_progress?.to_report(now, wall_ms))
    }

    /// What the next heartbeat reports about each peer. Silent peers come first, because they matter most. The order
    /// rotates, so that all peers are reported even if the list is truncated.
    fn last_heard_entries(&self) -> Vec<LastHeardEntry> {
        let contacts = &self.contacts;
        let all_entries = contacts.peers.iter().map(|(node, contact)| self.last_heard_entry(node, contact));
        let silent_after_ms = (contacts.interval * 2).as_millis();
        let (mut entries, mut recently_heard): (Vec<LastHeardEntry>, Vec<LastHeardEntry>) =
            all_entries.partition(|entry| u128::from(entry.age_ms) > silent_after_ms);
        for entry_group in [&mut entries, &mut recently_heard] {
            let offset = self.peer_list_offset.checked_rem(entry_group.len()).unwrap_or(0);
            entry_group.rotate_left(offset);
        }
        entries.append(&mut recently_heard);
        entries
    }

    fn last_heard_entry(&self, node: &NodeId, contact: &HeartbeatContact) -> LastHeardEntry {
        let node = node.clone();
        let Some(boot) = contact.current_boot() else {
            let age_ms = saturating_ms(self.contacts.silence_since(contact.listening_since));
            return LastHeardEntry { node, incarnation: None, seq: 0, age_ms, acknowledged: None };
        };
        let acknowledged = self.acknowledged_seq(&node, boot);
        let age_ms = saturating_ms(self.contacts.silence_since(boot.last_heard));
        LastHeardEntry { node, incarnation: Some(boot.incarnation.clone()), seq: boot.seq, age_ms, acknowledged }
    }

    /// Records how many entries of [`Self::last_heard_entries`] fitted into the last heartbeat. The next list begins
    /// after them.
    pub fn advance_peer_list_rotation(&mut self, entries_written: usize) {
        self.peer_list_offset = if entries_written < self.contacts.peers.len() {
            self.peer_list_offset.wrapping_add(entries_written)
        } else {
            0
        };
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HeartbeatFreshness {
    NewIncarnation,
    Newer,
    /// A later heartbeat has already arrived over another link.
    AlreadySuperseded,
}

impl HeartbeatContact {
    /// Records a heartbeat of this peer, and moves the sender's boot to the front of `boots`.
    fn record_received_heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        now: Duration,
    ) -> Result<HeartbeatFreshness, HeartbeatRefusal> {
        let index = self.boots.iter().position(|boot| boot.incarnation.boot == heartbeat.incarnation.boot);
        let known_boot = index.map(|index| &self.boots[index]);
        let freshness = match known_boot {
            None => HeartbeatFreshness::NewIncarnation,
            Some(boot) if heartbeat.incarnation.counter < boot.incarnation.counter => {
                return Err(HeartbeatRefusal::Replayed);
            }
            Some(boot) if heartbeat.incarnation.counter > boot.incarnation.counter => {
                HeartbeatFreshness::NewIncarnation
            }
            Some(boot) if boot.seq_by_link.get(&heartbeat.link).is_some_and(|seq| heartbeat.seq <= *seq) => {
                return Err(HeartbeatRefusal::Replayed);
            }
            // The last sequence number is tracked only for known links. Over an unknown link, accept only a heartbeat
            // that is newer than all others, so that no heartbeat counts twice.
            Some(boot) if heartbeat.seq <= boot.seq && usize::from(heartbeat.link) >= self.links.len() => {
                return Err(HeartbeatRefusal::Replayed);
            }
            Some(boot) if heartbeat.seq <= boot.seq => HeartbeatFreshness::AlreadySuperseded,
            Some(_) => HeartbeatFreshness::Newer,
        };
        let mut boot = match index.map(|index| self.boots.remove(index)) {
            Some(known_boot) if freshness != HeartbeatFreshness::NewIncarnation => known_boot,
            earlier_daemon => PeerBootHeartbeats {
                incarnation: heartbeat.incarnation.clone(),
                first_heard: now,
                last_heard: now,
                seq: heartbeat.seq,
                // An echo is proof about the boot. Without it, a boot that has ended long ago would be the current one.
                echoed_seq: earlier_daemon.and_then(|boot| boot.echoed_seq),
                log_progress: None,
                seq_by_link: BTreeMap::new(),
            },
        };
        if freshness != HeartbeatFreshness::AlreadySuperseded {
            boot.log_progress = heartbeat.log_progress.map(|progress| (progress, now));
        }
        boot.seq = boot.seq.max(heartbeat.seq);
        // The links are read one after the other, so a heartbeat that is read later may have arrived earlier.
        boot.last_heard = boot.last_heard.max(now);
        if let Some(link) = self.links.get_mut(usize::from(heartbeat.link)) {
            boot.seq_by_link.insert(heartbeat.link, heartbeat.seq);
            link.last_heard = link.last_heard.max(Some(now));
        }
        if self.boots.len() >= MAX_BOOTS_PER_PEER {
            let boot_to_evict =
                self.boots.iter().enumerate().min_by_key(|(_, boot)| (boot.echoed_seq, boot.last_heard));
            if let Some(index) = boot_to_evict.map(|(index, _)| index) {
                self.boots.remove(index);
            }
        }
        self.boots.insert(0, boot);
        Ok(freshness)
    }

    fn record_peer_reports(&mut self, peer_reports: &[&LastHeardEntry], applied_index: LogIndex, now: Duration) {
        for last_heard_entry in peer_reports {
            let heard_at = now.saturating_sub(Duration::from_millis(u64::from(last_heard_entry.age_ms)));
            let report = PeerHeartbeatReport {
                incarnation: last_heard_entry.incarnation.clone(),
                heard_at,
                reported_at: now,
                applied_index,
            };
            self.reports.insert(last_heard_entry.node.clone(), report);
        }
    }
}
