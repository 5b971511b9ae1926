//! Which nodes are heard: by this node, and by the other voters as they report it.

use hafen_heartbeat::contacts as kept;
use hafen_model::{BootId, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// What the heartbeats say at one moment. The daemon takes this reading.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Contacts {
    /// The number of the last heartbeat that this node sent. A peer that echoes a later one was alive after this
    /// reading.
    pub sent: u64,
    pub peers: BTreeMap<NodeId, Contact>,
}

/// What this node knows about one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contact {
    /// The boot that was heard last.
    pub boot: BootId,
    /// How long ago that was, by this node's monotonic clock.
    pub age: Duration,
    /// The highest heartbeat number of this node that this boot has echoed.
    pub echoed: Option<u64>,
    /// Other boots of this peer that were heard, and how long ago. This may be the boot before a reboot, or a clone of
    /// the machine.
    pub others: BTreeMap<BootId, Duration>,
    /// What the peer last reported about other nodes: which boot it hears (None: it never heard one), and how long ago
    /// it heard that boot.
    pub heard: BTreeMap<NodeId, (Option<BootId>, Duration)>,
}

/// A reported silence of up to this many heartbeats is normal. A report is sent one heartbeat after its event,
/// it is read another heartbeat later, and a datagram may be lost.
const LATE_BEATS: u32 = 4;

/// The heartbeat with this distance from the last one in a reading was certainly sent after the present moment.
/// Readings are taken four times a second, and a node sends ten heartbeats a second.
const LATER: u64 = 10;

impl Contacts {
    /// Converts the table of heartbeats to ages at the moment of its last reading.
    pub fn of(table: &kept::Contacts) -> Self {
        // Silence counts only from the time when this node began to listen.
        let silence = |at: Duration| table.as_of.saturating_sub(at.max(table.listening_since));
        let contact = |(name, contact): (&NodeId, &kept::Contact)| {
            let current = contact.current()?;
            let said = |report: &kept::Report| {
                let boot = report.incarnation.as_ref().map(|incarnation| incarnation.boot.clone());
                (boot, table.as_of.saturating_sub(report.heard_at))
            };
            let (boot, echoed) = (current.incarnation.boot.clone(), current.echoed);
            let others = contact.boots.iter().filter(|other| other.incarnation.boot != boot);
            let others = others.map(|other| (other.incarnation.boot.clone(), silence(other.last_heard))).collect();
            let heard = contact.reports.iter().map(|(node, report)| (node.clone(), said(report))).collect();
            Some((name.clone(), Contact { boot, age: silence(current.last_heard), echoed, others, heard }))
        };
        Self { sent: table.sent, peers: table.peers.iter().filter_map(contact).collect() }
    }

    /// Whether no node's silence is growing towards `suspect_after`. Every node was heard recently, or has been silent
    /// for so long that the decision about it was made. Then a reading now and then is enough.
    pub fn is_settled(&self, heartbeat: Duration, suspect_after: Duration) -> bool {
        let grows = |age: Duration, normal: Duration| age > normal && age <= suspect_after * 2;
        let said = |contact: &Contact| contact.heard.values().any(|(_, age)| grows(*age, heartbeat * LATE_BEATS));
        // One missing heartbeat counts, because the early look follows the third.
        !self.peers.values().any(|contact| grows(contact.age, heartbeat * 3 / 2) || said(contact))
    }

    /// How long ago this node heard a boot of a peer. None: never.
    pub fn age(&self, peer: &NodeId, boot: &BootId) -> Option<Duration> {
        let contact = self.peers.get(peer)?;
        if &contact.boot == boot { Some(contact.age) } else { contact.others.get(boot).copied() }
    }

    /// Whether this boot of a peer was heard recently, by this node or by another one that reports it.
    pub fn is_there(&self, peer: &NodeId, boot: &BootId, within: Duration) -> bool {
        let here = self.age(peer, boot).is_some_and(|age| age <= within);
        here || self.peers.keys().any(|other| self.says_heard(other, peer, boot, within) == Some(true))
    }

    /// The number of a heartbeat that is not sent yet. A node that echoes it was alive after this moment.
    pub fn sent_later(&self) -> u64 {
        self.sent + LATER
    }

    /// Whether a boot of a peer has echoed this number or a later one.
    pub fn answered(&self, peer: &NodeId, boot: &BootId, number: u64) -> bool {
        let contact = self.peers.get(peer).filter(|contact| &contact.boot == boot);
        contact.and_then(|contact| contact.echoed).is_some_and(|echoed| echoed >= number)
    }

    /// Whether this peer was heard within the given time, with any boot.
    pub fn hears(&self, peer: &NodeId, within: Duration) -> bool {
        self.peers.get(peer).is_some_and(|contact| contact.age <= within)
    }

    /// How many of these voters a boot of a peer has not heard within the given time, by its own last report. If that
    /// is half of all voters, the peer has lost the quorum and stops services that need one, although this node still
    /// hears it. The time since that report does not count.
    pub fn misses(&self, peer: &NodeId, boot: &BootId, voters: &[&NodeId], within: Duration) -> usize {
        let Some(contact) = self.peers.get(peer).filter(|contact| &contact.boot == boot) else { return 0 };
        let missed = |voter: &&&NodeId| {
            let said = contact.heard.get(**voter).map(|(_, age)| age.saturating_sub(contact.age));
            **voter != peer && said.is_some_and(|age| age > within)
        };
        voters.iter().filter(missed).count()
    }

    /// Whether `voter` reports that it has heard this boot of `peer` within the given time. None: it reports nothing,
    /// or it hears another boot of `peer`. If it has not heard that other boot for longer than this time either, the
    /// answer is false.
    pub fn says_heard(&self, voter: &NodeId, peer: &NodeId, boot: &BootId, within: Duration) -> Option<bool> {
        let contact = self.peers.get(voter).filter(|contact| contact.age <= within)?;
        let (heard, age) = contact.heard.get(peer)?;
        match heard {
            Some(heard) if heard != boot => (*age > within).then_some(false),
            Some(_) => Some(*age <= within),
            None => Some(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whom_a_peer_misses_is_by_its_own_last_words() {
        let millis = Duration::from_millis;
        let voters = ["n1", "n2", "n3"].map(NodeId::new);
        let voters: Vec<&NodeId> = voters.iter().collect();
        let missed = |peer: &str, age: u64, n1: u64, n3: u64| {
            let heard = [("n1", n1), ("n3", n3)];
            let heard = heard.map(|(name, age)| (NodeId::new(name), (Some("b".into()), millis(age)))).into();
            let contact = Contact { boot: "b".into(), age: millis(age), echoed: None, others: BTreeMap::new(), heard };
            let contacts = Contacts { sent: 1, peers: [(peer.into(), contact)].into() };
            contacts.misses(&peer.into(), &"b".into(), &voters, millis(1500))
        };
        assert_eq!(missed("n2", 100, 1601, 1601), 2);
        assert_eq!(missed("n2", 100, 100, 9000), 1);
        assert_eq!(missed("n2", 100, 1600, 1600), 0, "what has passed since then does not count");
        assert_eq!(missed("w", 0, 1501, 1501), 2);
        assert_eq!(missed("w", 0, 1501, 0), 1, "it said nothing of n2");
        assert_eq!(missed("n1", 0, 1501, 1501), 1, "not itself");
        assert_eq!(Contacts::default().misses(&"n2".into(), &"b".into(), &voters, millis(1500)), 0);
    }

    #[test]
    fn what_a_voter_heard_last_excuses_nobody_for_longer_than_it_hears_that() {
        let millis = Duration::from_millis;
        let says = |boot: Option<&str>, age: u64| {
            let heard = [("n3".into(), (boot.map(Into::into), millis(age)))].into();
            let contact = Contact { boot: "a".into(), age: millis(0), echoed: None, others: BTreeMap::new(), heard };
            let contacts = Contacts { sent: 1, peers: [("n2".into(), contact)].into() };
            contacts.says_heard(&"n2".into(), &"n3".into(), &"b".into(), millis(1500))
        };
        assert_eq!(says(Some("b"), 1500), Some(true));
        assert_eq!(says(Some("b"), 1501), Some(false));
        assert_eq!(says(Some("c"), 1500), None, "another boot lives");
        assert_eq!(says(Some("c"), 1501), Some(false), "that one booted, and is gone too");
        assert_eq!(says(None, 0), Some(false));
    }

    #[test]
    fn a_silence_is_watched_until_it_is_decided() {
        let (beat, limit) = (Duration::from_millis(100), Duration::from_millis(1500));
        let settled = |own: u64, said: u64| {
            let heard = [("n3".into(), (Some("b".into()), Duration::from_millis(said)))].into();
            let (boot, age) = ("b".into(), Duration::from_millis(own));
            let contact = Contact { boot, age, echoed: None, others: BTreeMap::new(), heard };
            Contacts { sent: 1, peers: [("n2".into(), contact)].into() }.is_settled(beat, limit)
        };
        assert!(Contacts::default().is_settled(beat, limit));
        for (own, said) in [(0, 0), (110, 250), (150, 400), (90_000, 90_000), (3001, 100)] {
            assert!(settled(own, said), "{own} {said}");
        }
        assert!(!settled(151, 100));
        for age in [401, 1000, 1499, 1501, 3000] {
            assert!(!settled(age, 100) && !settled(100, age), "{age}");
        }
    }
}
