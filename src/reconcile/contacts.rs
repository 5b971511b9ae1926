//! Which nodes' heartbeats arrive, both at this node and, according to their reports, at the other nodes.

use hafen_heartbeat::contacts;
use hafen_model::{BootId, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The heartbeat thread reports a late peer by itself. So idle polls need only notice what the peers report about each
/// other, and do so before a node must become suspect.
const IDLE_POLLS_PER_SUSPECT_TIMEOUT: u32 = 3;
const MAX_IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How often the daemon must pass a [`ContactSnapshot`] to the node while no peer is silent. After a much longer gap,
/// the node assumes that its own daemon was stalled.
pub fn idle_poll_interval(suspect_after: Duration) -> Duration {
    (suspect_after / IDLE_POLLS_PER_SUSPECT_TIMEOUT).clamp(Duration::from_millis(1), MAX_IDLE_POLL_INTERVAL)
}

/// What this node knows from received heartbeats at one moment. The daemon takes this snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ContactSnapshot {
    /// The sequence number of the last heartbeat that this node sent. Heartbeats echo the last number that their sender
    /// has received from each node. So a peer that echoes a later number was alive after this snapshot.
    pub last_sent_seq: u64,
    pub peers: BTreeMap<NodeId, PeerContact>,
}

/// What this node knows about one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerContact {
    /// The peer's boot that has echoed the newest heartbeat of this node.
    pub boot: BootId,
    /// How long ago the latest heartbeat of that boot arrived, by this node's monotonic clock.
    pub age: Duration,
    /// The newest heartbeat of this node that the peer's boot has confirmed, by repeating (echoing) its sequence
    /// number.
    pub echoed_seq: Option<u64>,
    /// Other boots of this peer that were heard, and how long ago. This may be the boot before a reboot, a new boot that
    /// has echoed nothing yet, or a clone of the machine.
    pub other_boots: BTreeMap<BootId, Duration>,
    /// What the peer last reported about other nodes: which boot it hears (None: it never heard one), and how long ago
    /// it heard that boot.
    pub reports: BTreeMap<NodeId, (Option<BootId>, Duration)>,
}

/// A peer may report up to this many missing heartbeats of another node without anything being wrong. The report can be
/// one heartbeat interval old when it is sent and another interval older when it is read, and a datagram may be lost.
const MAX_NORMAL_MISSED_HEARTBEATS: u32 = 4;
/// For how many heartbeat intervals the report that a node is late counts. After that, the reporter itself is missing.
const MAX_REPORT_AGE_INTERVALS: u32 = 2;

impl ContactSnapshot {
    /// Builds a snapshot from the daemon's table of received heartbeats, as of the time when that table was read.
    pub fn from_table(table: &contacts::HeartbeatContacts) -> Self {
        let mut peers = BTreeMap::new();
        for (name, contact) in &table.peers {
            if let Some(peer) = PeerContact::from_table(table, contact) {
                peers.insert(name.clone(), peer);
            }
        }
        Self { last_sent_seq: table.last_sent_seq, peers }
    }

    /// Whether no node is about to become suspect. Each node was either heard recently, or has been silent for so long
    /// that the leader has already decided about it. The daemon may then take snapshots less often.
    pub fn has_no_pending_suspicion(&self, heartbeat_interval: Duration, suspect_after: Duration) -> bool {
        for contact in self.peers.values() {
            // The leader reads the power state of a late node, and needs frequent snapshots to do that in time.
            if may_lead_to_suspicion(contact.age, contacts::late_after(heartbeat_interval), suspect_after) {
                return false;
            }
            for (_, reported_age) in contact.reports.values() {
                if may_lead_to_suspicion(
                    *reported_age,
                    heartbeat_interval * MAX_NORMAL_MISSED_HEARTBEATS,
                    suspect_after,
                ) {
                    return false;
                }
            }
        }
        true
    }

    /// How long ago this node heard a boot of a peer. None: never.
    pub fn age(&self, peer: &NodeId, boot: &BootId) -> Option<Duration> {
        let contact = self.peers.get(peer)?;
        if &contact.boot == boot { Some(contact.age) } else { contact.other_boots.get(boot).copied() }
    }

    /// Whether this node itself has heard a boot of a peer within `max_silence`.
    pub fn hears_boot(&self, peer: &NodeId, boot: &BootId, max_silence: Duration) -> bool {
        self.age(peer, boot).is_some_and(|age| age <= max_silence)
    }

    /// Whether this boot of a peer was heard recently, by this node or by another one that reports it.
    pub fn is_boot_heard(&self, peer: &NodeId, boot: &BootId, max_silence: Duration) -> bool {
        self.hears_boot(peer, boot, max_silence)
            || self
                .peers
                .keys()
                .any(|other| self.voter_reports_hearing_boot(other, peer, boot, max_silence) == Some(true))
    }

    /// Whether a boot of a peer has echoed this node's heartbeat with the sequence number `seq`, or a later one.
    pub fn has_echoed_heartbeat(&self, peer: &NodeId, boot: &BootId, seq: u64) -> bool {
        let contact = self.peers.get(peer).filter(|contact| &contact.boot == boot);
        contact.and_then(|contact| contact.echoed_seq).is_some_and(|echoed| echoed >= seq)
    }

    /// Whether this peer was heard within `max_silence`, with any boot.
    pub fn hears(&self, peer: &NodeId, max_silence: Duration) -> bool {
        let Some(contact) = self.peers.get(peer) else { return false };
        contact.age <= max_silence || contact.other_boots.values().any(|age| *age <= max_silence)
    }

    /// Counts the `voters` that a peer has not heard for longer than `max_silence`, according to its last report. If
    /// that is half of all voters, the peer has lost the quorum, even if this node still hears it. The time since the
    /// report is not counted as silence.
    pub fn count_voters_unheard_by(
        &self,
        peer: &NodeId,
        boot: &BootId,
        voters: &[&NodeId],
        max_silence: Duration,
    ) -> usize {
        let Some(contact) = self.peers.get(peer).filter(|contact| &contact.boot == boot) else { return 0 };
        let mut unheard_voter_count = 0;
        for &voter in voters {
            if voter != peer
                && let Some((_, age)) = contact.reports.get(voter)
                && age.saturating_sub(contact.age) > max_silence
            {
                unheard_voter_count += 1;
            }
        }
        unheard_voter_count
    }

    /// Whether `voter` reports that it has heard this boot of `peer` within `max_silence`. Returns `None` if the voter
    /// has no recent report about the peer, currently hears another boot of it, or has only just begun to listen.
    pub fn voter_reports_hearing_boot(
        &self,
        voter: &NodeId,
        peer: &NodeId,
        boot: &BootId,
        max_silence: Duration,
    ) -> Option<bool> {
        let contact = self.peers.get(voter).filter(|contact| contact.age <= max_silence)?;
        let (heard_boot, age) = contact.reports.get(peer)?;
        match heard_boot {
            Some(heard_boot) if heard_boot != boot && *age <= max_silence => None,
            Some(_) => Some(*age <= max_silence),
            // The voter's daemon has never heard the peer, and `age` says how long it has listened.
            None => (*age > max_silence).then_some(false),
        }
    }

    /// Whether `voter` has a recent report about `peer`, which names another boot than this one.
    pub(crate) fn voter_reports_other_boot(
        &self,
        voter: &NodeId,
        peer: &NodeId,
        boot: &BootId,
        max_silence: Duration,
    ) -> bool {
        let Some(contact) = self.peers.get(voter) else { return false };
        let Some((Some(heard_boot), _)) = contact.reports.get(peer) else { return false };
        contact.age <= max_silence && heard_boot != boot
    }

    /// Whether this boot of `peer` was late at `voter` when that voter sent its last heartbeat. The time since then is
    /// not counted as silence, because it alone can make a punctual peer look late.
    pub(crate) fn voter_reports_boot_as_late(
        &self,
        voter: &NodeId,
        peer: &NodeId,
        boot: &BootId,
        heartbeat_interval: Duration,
    ) -> bool {
        let Some(contact) = self.peers.get(voter) else { return false };
        let max_silence = contact.age + contacts::late_after(heartbeat_interval);
        contact.age <= heartbeat_interval * MAX_REPORT_AGE_INTERVALS
            && self.voter_reports_hearing_boot(voter, peer, boot, max_silence) == Some(false)
    }
}

impl PeerContact {
    /// Builds the contact from the peer's entry in the heartbeat table. Returns `None` if no heartbeat of the peer has
    /// arrived.
    fn from_table(table: &contacts::HeartbeatContacts, contact: &contacts::HeartbeatContact) -> Option<Self> {
        let current_boot = contact.current_boot()?;
        let mut other_boots = BTreeMap::new();
        for other in &contact.boots {
            if other.incarnation.boot != current_boot.incarnation.boot {
                other_boots.insert(other.incarnation.boot.clone(), table.silence_since(other.last_heard));
            }
        }
        let mut reports = BTreeMap::new();
        for (node, report) in &contact.reports {
            let boot = report.incarnation.as_ref().map(|incarnation| incarnation.boot.clone());
            reports.insert(node.clone(), (boot, table.as_of.saturating_sub(report.heard_at)));
        }
        Some(Self {
            boot: current_boot.incarnation.boot.clone(),
            age: table.silence_since(current_boot.last_heard),
            echoed_seq: current_boot.echoed_seq,
            other_boots,
            reports,
        })
    }
}

/// Whether a node has been silent for longer than `normal_silence`, but not so long that the leader must already have
/// decided about it.
fn may_lead_to_suspicion(silence: Duration, normal_silence: Duration, suspect_after: Duration) -> bool {
    silence > normal_silence && silence <= suspect_after * 2
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the voters that a peer does not hear, given the ages of its heartbeat and of its reports about n1 and n3.
    fn count_unheard_voters(peer: &str, age_ms: u64, n1_age_ms: u64, n3_age_ms: u64) -> usize {
        let reports = [("n1", n1_age_ms), ("n3", n3_age_ms)];
        let voters = ["n1", "n2", "n3"].map(NodeId::new);
        let reports =
            reports.map(|(name, age_ms)| (NodeId::new(name), (Some("b".into()), Duration::from_millis(age_ms)))).into();
        let contact = PeerContact {
            boot: "b".into(),
            age: Duration::from_millis(age_ms),
            echoed_seq: None,
            other_boots: BTreeMap::new(),
            reports,
        };
        let contacts = ContactSnapshot { last_sent_seq: 1, peers: [(peer.into(), contact)].into() };
        contacts.count_voters_unheard_by(&peer.into(), &"b".into(), &voters.each_ref(), Duration::from_millis(1500))
    }

    #[test]
    fn missed_voters_are_counted_from_the_last_report_of_the_peer() {
        assert_eq!(count_unheard_voters("n2", 100, 1601, 1601), 2);
        assert_eq!(count_unheard_voters("n2", 100, 100, 9000), 1);
        assert_eq!(count_unheard_voters("n2", 100, 1600, 1600), 0, "the time since the report does not count");
        assert_eq!(count_unheard_voters("w", 0, 1501, 1501), 2);
        assert_eq!(count_unheard_voters("w", 0, 1501, 0), 1, "the report does not mention n2");
        assert_eq!(count_unheard_voters("n1", 0, 1501, 1501), 1, "a peer does not count itself");
        assert_eq!(
            ContactSnapshot::default().count_voters_unheard_by(
                &"n2".into(),
                &"b".into(),
                &[&"n1".into(), &"n2".into(), &"n3".into()],
                Duration::from_millis(1500)
            ),
            0
        );
    }

    /// Whether n2 hears the boot `b` of n3, if it reports that it heard `boot` of n3 `age_ms` ago.
    fn does_n2_hear_boot_b(boot: Option<&str>, age_ms: u64) -> Option<bool> {
        let reports = [("n3".into(), (boot.map(Into::into), Duration::from_millis(age_ms)))].into();
        let contact = PeerContact {
            boot: "a".into(),
            age: Duration::from_millis(0),
            echoed_seq: None,
            other_boots: BTreeMap::new(),
            reports,
        };
        let contacts = ContactSnapshot { last_sent_seq: 1, peers: [("n2".into(), contact)].into() };
        contacts.voter_reports_hearing_boot(&"n2".into(), &"n3".into(), &"b".into(), Duration::from_millis(1500))
    }

    #[test]
    fn report_of_another_boot_counts_only_while_that_boot_is_heard() {
        assert_eq!(does_n2_hear_boot_b(Some("b"), 1500), Some(true));
        assert_eq!(does_n2_hear_boot_b(Some("b"), 1501), Some(false));
        assert_eq!(does_n2_hear_boot_b(Some("c"), 1500), None, "the voter hears another boot");
        assert_eq!(does_n2_hear_boot_b(Some("c"), 1501), Some(false), "the other boot is silent too");
        assert_eq!(does_n2_hear_boot_b(None, 1500), None, "the voter has only just begun to listen");
        assert_eq!(does_n2_hear_boot_b(None, 1501), Some(false));
    }

    #[test]
    fn a_peer_is_heard_if_any_of_its_boots_is() {
        let is_heard = |new_boot_age_ms| {
            let contact = PeerContact {
                boot: "old".into(),
                age: Duration::from_secs(60),
                echoed_seq: Some(1),
                other_boots: [("new".into(), Duration::from_millis(new_boot_age_ms))].into(),
                reports: BTreeMap::new(),
            };
            let contacts = ContactSnapshot { last_sent_seq: 1, peers: [("n2".into(), contact)].into() };
            contacts.hears(&"n2".into(), Duration::from_millis(1500))
        };
        assert!(is_heard(1500));
        assert!(!is_heard(1501));
    }

    #[test]
    fn suspicion_is_pending_while_a_silence_nears_the_limit() {
        let heartbeat_interval = Duration::from_millis(100);
        let suspect_after = Duration::from_millis(1500);
        let has_no_pending_suspicion = |own_age_ms: u64, reported_age_ms: u64| {
            let reports = [("n3".into(), (Some("b".into()), Duration::from_millis(reported_age_ms)))].into();
            let boot = "b".into();
            let age = Duration::from_millis(own_age_ms);
            let contact = PeerContact { boot, age, echoed_seq: None, other_boots: BTreeMap::new(), reports };
            ContactSnapshot { last_sent_seq: 1, peers: [("n2".into(), contact)].into() }
                .has_no_pending_suspicion(heartbeat_interval, suspect_after)
        };
        assert!(ContactSnapshot::default().has_no_pending_suspicion(heartbeat_interval, suspect_after));
        for (own_age_ms, reported_age_ms) in [(0, 0), (110, 250), (125, 400), (90_000, 90_000), (3001, 100)] {
            assert!(has_no_pending_suspicion(own_age_ms, reported_age_ms), "{own_age_ms} {reported_age_ms}");
        }
        assert!(!has_no_pending_suspicion(126, 100));
        for age in [401, 1000, 1499, 1501, 3000] {
            assert!(!has_no_pending_suspicion(age, 100) && !has_no_pending_suspicion(100, age), "{age}");
        }
    }
}
