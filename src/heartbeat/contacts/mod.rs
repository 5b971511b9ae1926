//! When each peer was last heard: by this node, and by the other nodes according to their reports.
//!
//! Input → output: verified beats and their arrival times → [`Contacts`], a snapshot that decisions are based on, and
//! the list that this node sends to the others ([`Table::heard`]). Pure: time is an argument (of the boot clock).
//!
//! Invariants: a beat counts once per link, and never after a later beat of the same incarnation; beats of an older
//! incarnation of a boot are refused. Several boots with the same node name are kept apart, because two at a time mean
//! a cloned machine or a fence device that reported a false success. A boot is *proven* alive only if it echoed a
//! sequence number of this daemon; it was then alive after that number was sent. Beats without an echo may be replayed
//! recordings. Silence is counted from the end of this node's own last stall: while this node was suspended, it could
//! not hear anybody. Deliberately absent: suspicion. This module reports which node is silent to which other node;
//! `state` and the leader decide what follows.

use super::datagram::{Beat, Heard, Pace, Refused};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, Incarnation, NodeId};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

#[cfg(test)]
mod tests;

/// A link is down after this many missed beats in a row, plus [`SLACK`].
const MISSED_BEATS: u32 = 3;
/// Tolerance for scheduling delays on busy machines, on both sides.
const SLACK: Duration = Duration::from_millis(50);
/// How many boots are kept per node name: the current one, the previous one, and a few for clones and replays.
const MAX_BOOTS: usize = 4;
/// For how many of the last beats the sending time is kept. An acknowledgement of an older beat could not extend the
/// lease anyway.
const MAX_SENT: usize = 256;

/// What this node knows about the others at the moment `as_of`.
#[derive(Debug, Clone)]
pub struct Contacts {
    pub me: NodeId,
    pub incarnation: Incarnation,
    /// The boot clock at the moment when all received beats had been processed. Compare times with this value, not with
    /// a later clock reading.
    pub as_of: Duration,
    /// When this node last ended a stall, or began to listen. Silence before this moment does not count.
    pub listening_since: Duration,
    /// The sequence number of the last beat sent.
    pub sent: u64,
    pub interval: Duration,
    pub peers: BTreeMap<NodeId, Contact>,
    /// The sending time of this daemon's newest beat that a leader has acknowledged.
    pub lease: Option<Duration>,
    /// How many datagrams were ignored, by reason.
    pub refused: BTreeMap<Refused, u64>,
}

/// What this node knows about one peer.
#[derive(Debug, Clone, Default)]
pub struct Contact {
    /// When this node began to listen for the peer.
    pub since: Duration,
    /// The boots of the peer, the last heard first; at most four.
    pub boots: Vec<BootContact>,
    /// Indexed by the number of the link.
    pub links: Vec<LinkContact>,
    /// The peer's last report about each other node, including this one.
    pub reports: BTreeMap<NodeId, Report>,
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
    pub echoed: Option<u64>,
    /// The pace that its newest beat reported, and when that beat arrived.
    pub pace: Option<(Pace, Duration)>,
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
pub struct Report {
    /// The incarnation that the peer heard; `None` if it has heard nothing since it began to listen.
    pub incarnation: Option<Incarnation>,
    /// When the peer heard it, on *this* node's clock. Later than the true time by the delay of the report in the
    /// network, and never earlier.
    pub heard_at: Duration,
    pub reported_at: Duration,
}

impl Contact {
    /// The boot that represents the peer: proven boots come before unproven ones, then the last heard wins.
    pub fn current(&self) -> Option<&BootContact> {
        self.boots.iter().max_by_key(|boot| (boot.echoed, boot.last_heard))
    }

    pub fn boot(&self, boot: &BootId) -> Option<&BootContact> {
        self.boots.iter().find(|found| &found.incarnation.boot == boot)
    }
}

impl Contacts {
    /// How long this node has heard nothing from a boot of a peer. `None`: this node does not listen for that peer.
    pub fn silent_for(&self, node: &NodeId, boot: &BootId) -> Option<Duration> {
        let contact = self.peers.get(node)?;
        let heard = contact.boot(boot).map_or(contact.since, |boot| boot.last_heard);
        Some(self.as_of.saturating_sub(heard.max(self.listening_since)))
    }

    /// The newest beat of every peer that was heard. A leader collects confirmations for these beats.
    pub fn newest(&self) -> BTreeMap<NodeId, (Incarnation, u64)> {
        let newest = |(name, contact): (&NodeId, &Contact)| {
            let current = contact.current()?;
            Some((name.clone(), (current.incarnation.clone(), current.seq)))
        };
        self.peers.iter().filter_map(newest).collect()
    }

    /// The current boot of this node, and of every peer that was heard.
    pub fn boots(&self) -> BTreeMap<NodeId, BootId> {
        let peers = self.newest().into_iter().map(|(node, (incarnation, _))| (node, incarnation.boot));
        peers.chain([(self.me.clone(), self.incarnation.boot.clone())]).collect()
    }

    /// Whether a boot of a peer echoed the number `seq` of this daemon, or a later one. If so, it was alive after that
    /// beat was sent. To get a number for this check, call `net::Heartbeats::nonce`.
    pub fn answered(&self, node: &NodeId, boot: &BootId, seq: u64) -> bool {
        let echoed = self.peers.get(node).and_then(|contact| contact.boot(boot)).and_then(|boot| boot.echoed);
        echoed.is_some_and(|echoed| echoed >= seq)
    }

    /// How long a link may be silent before it counts as down.
    fn patience(&self) -> Duration {
        self.interval * MISSED_BEATS + SLACK
    }
}

/// This daemon's own [`Pace`], with times of its boot clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OwnPace {
    pub applied: u64,
    pub unled_since: Option<Duration>,
    pub unheard_since: Option<Duration>,
    pub leads: bool,
}

/// The table behind [`Contacts`]. The heartbeat thread maintains it.
#[derive(Debug, Clone)]
pub struct Table {
    contacts: Contacts,
    stall_after: Duration,
    stalled: bool,
    /// The position at which the next list of [`Table::heard`] begins. If the list does not fit into one beat, this
    /// lets every entry have its turn.
    rotation: usize,
    changes: u64,
    /// The numbers and sending times of the newest beats.
    sent_at: VecDeque<(u64, Duration)>,
    /// Only on the leader: which beat of each node to acknowledge.
    acks: BTreeMap<NodeId, (Incarnation, u64)>,
    /// The pace that the next beats report about this node. None: they report none, as in the previous release.
    pace: Option<OwnPace>,
}

impl Table {
    pub fn new(me: NodeId, incarnation: Incarnation, interval: Duration, stall_after: Duration, now: Duration) -> Self {
        let contacts = Contacts {
            me,
            incarnation,
            as_of: now,
            listening_since: now,
            sent: 0,
            interval,
            peers: BTreeMap::new(),
            lease: None,
            refused: BTreeMap::new(),
        };
        let (sent_at, acks) = (VecDeque::new(), BTreeMap::new());
        Self { contacts, stall_after, stalled: false, rotation: 0, changes: 0, sent_at, acks, pace: None }
    }

    pub fn contacts(&self) -> &Contacts {
        &self.contacts
    }

    /// Counts the changes that a decision may have to react to immediately: a boot or incarnation heard for the first
    /// time, a first echo, a link up or down, the end of a stall.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Sets the peers to listen for, with the number of links to each. Keeps what is known about peers that stay.
    pub fn set_peers(&mut self, peers: &BTreeMap<NodeId, usize>, now: Duration) {
        let table = &mut self.contacts.peers;
        table.retain(|node, _| peers.contains_key(node));
        for (node, links) in peers.iter().filter(|(node, _)| **node != self.contacts.me) {
            let contact = table.entry(node.clone()).or_insert_with(|| Contact { since: now, ..Contact::default() });
            contact.links.resize(*links, LinkContact { last_heard: None, state: LinkState::Up });
            let me = &self.contacts.me;
            contact.reports.retain(|node, _| node == me || peers.contains_key(node));
        }
    }

    pub fn set_timing(&mut self, interval: Duration, stall_after: Duration) {
        self.contacts.interval = interval;
        self.stall_after = stall_after;
    }

    /// Call this when the thread wakes up, before it reads any input. Detects that this node was suspended.
    pub fn wake(&mut self, now: Duration) {
        // The thread wakes up at least once per interval, so a gap below two intervals is not a stall.
        let stall_after = self.stall_after.max(self.contacts.interval * 2);
        self.stalled |= now.saturating_sub(self.contacts.as_of) >= stall_after;
    }

    /// Processes a verified beat that arrived at `now`. Call it between [`Table::wake`] and [`Table::drained`].
    pub fn accept(&mut self, beat: &Beat, now: Duration) -> Result<(), Refused> {
        let own = (&self.contacts.me, &self.contacts.incarnation, self.contacts.sent);
        if &beat.from == own.0 {
            return Err(Refused::OwnName);
        }
        let peers = &mut self.contacts.peers;
        // Keep the peer's report about this node too: a peer that hears nobody has not heard this node either.
        let known = |node: &NodeId| node == own.0 || peers.contains_key(node);
        let about = beat.heard.iter().filter(|heard| heard.node != beat.from && known(&heard.node));
        let about: Vec<&Heard> = about.collect();
        let contact = peers.get_mut(&beat.from).ok_or(Refused::Stranger)?;
        let news = contact.take(beat, now)?;
        let boot = &mut contact.boots[0];
        let was_proven = boot.echoed.is_some();
        let echo = beat.heard.iter().find(|heard| &heard.node == own.0);
        // Ignore a number that was never sent: it would prove that the peer is alive in the future.
        if let Some(echo) = echo.filter(|echo| echo.incarnation.as_ref() == Some(own.1) && echo.seq <= own.2) {
            boot.echoed = boot.echoed.max(Some(echo.seq));
            // The lease starts when that beat was sent, however long the acknowledgement took to arrive.
            let sent = |seq: u64| self.sent_at.iter().find(|(sent, _)| *sent == seq).map(|(_, at)| *at);
            let acknowledged = echo.acknowledged.and_then(sent);
            let from_receipt = planted(Planted::LeaseFromReceipt);
            let acknowledged = acknowledged.map(|sent| if from_receipt { now } else { sent });
            self.contacts.lease = self.contacts.lease.max(acknowledged);
        }
        let first_proof = !was_proven && boot.echoed.is_some();
        if news == News::NewIncarnation || first_proof {
            self.changes += 1;
        }
        let counts = contact.current().is_some_and(|current| current.incarnation == beat.incarnation);
        if counts && news != News::Overtaken {
            contact.take_reports(&about, now);
        }
        Ok(())
    }

    pub fn count_refused(&mut self, why: Refused) {
        let count = self.contacts.refused.entry(why).or_default();
        *count = count.saturating_add(1);
    }

    /// Call this after all input was read. Sets `as_of` to `now`.
    pub fn drained(&mut self, now: Duration) {
        self.contacts.as_of = now;
        if std::mem::take(&mut self.stalled) {
            self.contacts.listening_since = now;
            self.changes += 1;
        }
        let (patience, listening_since) = (self.contacts.patience(), self.contacts.listening_since);
        for contact in self.contacts.peers.values_mut() {
            let since = contact.since.max(listening_since);
            for link in &mut contact.links {
                let silence = now.saturating_sub(link.last_heard.unwrap_or_default().max(since));
                let state = if silence > patience { LinkState::Down } else { LinkState::Up };
                // A link that was down stays down until something is heard over it, even if this node was suspended.
                let revived = link.last_heard.is_some_and(|heard| now.saturating_sub(heard) <= patience);
                if link.state != state && (state == LinkState::Down || revived) {
                    link.state = state;
                    self.changes += 1;
                }
            }
        }
    }

    /// Returns the number of the next beat. A peer that echoes it was alive after this call.
    pub fn next_seq(&mut self, now: Duration) -> u64 {
        self.contacts.sent += 1;
        if self.sent_at.len() >= MAX_SENT {
            self.sent_at.pop_front();
        }
        self.sent_at.push_back((self.contacts.sent, now));
        self.contacts.sent
    }

    /// Sets the beats that this node acknowledges, from its next beat on.
    pub fn acknowledge(&mut self, acks: BTreeMap<NodeId, (Incarnation, u64)>) {
        self.acks = acks;
    }

    /// Sets the pace that this node reports, from its next beat on. None: some member cannot read it.
    pub fn keep_pace(&mut self, pace: Option<OwnPace>) {
        self.pace = pace;
    }

    /// The pace that a beat sent at `now` reports.
    pub fn pace(&self, now: Duration, wall_ms: u64) -> Option<Pace> {
        let ms = |since: Option<Duration>| {
            let since = since.map_or(Duration::ZERO, |since| now.saturating_sub(since));
            u32::try_from(since.as_millis()).unwrap_or(u32::MAX)
        };
        let own = self.pace?;
        let (unled_ms, unheard_ms) = (ms(own.unled_since), ms(own.unheard_since));
        Some(Pace { applied: own.applied, unled_ms, unheard_ms, leads: own.leads, wall_ms })
    }

    /// The list for the next beat: silent peers first, because those matter most, then the others in turn.
    pub fn heard(&self) -> Vec<Heard> {
        let contacts = &self.contacts;
        let entry = |(node, contact): (&NodeId, &Contact)| {
            let current = contact.current();
            let heard_at = current.map_or(contact.since, |boot| boot.last_heard).max(contacts.listening_since);
            let age_ms = contacts.as_of.saturating_sub(heard_at).as_millis();
            let ack = self.acks.get(node).filter(|(of, _)| current.is_some_and(|boot| boot.incarnation == *of));
            Heard {
                acknowledged: ack.map(|(_, seq)| *seq),
                node: node.clone(),
                incarnation: current.map(|boot| boot.incarnation.clone()),
                seq: current.map_or(0, |boot| boot.seq),
                age_ms: u32::try_from(age_ms).unwrap_or(u32::MAX),
            }
        };
        let late = (contacts.interval * 2).as_millis();
        let (mut list, mut well): (Vec<Heard>, Vec<Heard>) =
            contacts.peers.iter().map(entry).partition(|heard| u128::from(heard.age_ms) > late);
        for part in [&mut list, &mut well] {
            let turn = self.rotation.checked_rem(part.len()).unwrap_or(0);
            part.rotate_left(turn);
        }
        list.append(&mut well);
        list
    }

    /// Notes how many entries of [`Table::heard`] the last beat contained. The next list begins after them.
    pub fn sent(&mut self, written: usize) {
        self.rotation = if written < self.contacts.peers.len() { self.rotation.wrapping_add(written) } else { 0 };
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum News {
    NewIncarnation,
    Newer,
    /// A later beat arrived first, over another link.
    Overtaken,
}

impl Contact {
    /// Records the beat and moves its boot to the front.
    fn take(&mut self, beat: &Beat, now: Duration) -> Result<News, Refused> {
        let place = self.boots.iter().position(|boot| boot.incarnation.boot == beat.incarnation.boot);
        let known = place.map(|place| &self.boots[place]);
        let news = match known {
            None => News::NewIncarnation,
            Some(boot) if beat.incarnation.counter < boot.incarnation.counter => return Err(Refused::Replayed),
            Some(boot) if beat.incarnation.counter > boot.incarnation.counter => News::NewIncarnation,
            Some(boot) if boot.seq_by_link.get(&beat.link).is_some_and(|seq| beat.seq <= *seq) => {
                return Err(Refused::Replayed);
            }
            // The last number is kept only for known links. Over an unknown link, accept only the newest beat, so that
            // no beat counts twice.
            Some(boot) if beat.seq <= boot.seq && usize::from(beat.link) >= self.links.len() => {
                return Err(Refused::Replayed);
            }
            Some(boot) if beat.seq <= boot.seq => News::Overtaken,
            Some(_) => News::Newer,
        };
        let mut boot = match place {
            Some(place) if news != News::NewIncarnation => self.boots.remove(place),
            Some(_) | None => {
                if let Some(place) = place {
                    self.boots.remove(place);
                }
                BootContact {
                    incarnation: beat.incarnation.clone(),
                    first_heard: now,
                    last_heard: now,
                    seq: beat.seq,
                    echoed: None,
                    pace: None,
                    seq_by_link: BTreeMap::new(),
                }
            }
        };
        if news != News::Overtaken {
            boot.pace = beat.pace.map(|pace| (pace, now));
        }
        boot.seq = boot.seq.max(beat.seq);
        // The links are read one after the other, so a beat that is read later may have arrived earlier.
        boot.last_heard = boot.last_heard.max(now);
        if let Some(link) = self.links.get_mut(usize::from(beat.link)) {
            boot.seq_by_link.insert(beat.link, beat.seq);
            link.last_heard = link.last_heard.max(Some(now));
        }
        if self.boots.len() >= MAX_BOOTS {
            let least = self.boots.iter().enumerate().min_by_key(|(_, boot)| (boot.echoed, boot.last_heard));
            if let Some(place) = least.map(|(place, _)| place) {
                self.boots.remove(place);
            }
        }
        self.boots.insert(0, boot);
        Ok(news)
    }

    fn take_reports(&mut self, about: &[&Heard], now: Duration) {
        for heard in about {
            let heard_at = now.saturating_sub(Duration::from_millis(u64::from(heard.age_ms)));
            let report = Report { incarnation: heard.incarnation.clone(), heard_at, reported_at: now };
            self.reports.insert(heard.node.clone(), report);
        }
    }
}
