//! What the peers' reports say about the links that this node cannot measure itself.

use super::HeartbeatContacts;
use hafen_model::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;

impl HeartbeatContacts {
    /// The nodes that a peer has heard just now. They are alive, even if their links to this node are down.
    pub fn nodes_heard_by_peers(&self) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for (node, report) in self.peers.values().flat_map(|contact| &contact.reports) {
            if report.incarnation.is_some() && self.is_recent(report.heard_at) {
                nodes.insert(node.clone());
            }
        }
        nodes
    }

    /// The pairs of peers that reach this node, but have missed each other for longer than `max_silence`. A peer that
    /// was dead or paused does not count that time as silence, so its return is no cut.
    pub fn cuts_between_peers(&self, max_silence: Duration) -> BTreeSet<(NodeId, NodeId)> {
        let mut cuts = BTreeSet::new();
        for (peer, contact) in &self.peers {
            for other_peer in contact.reports.keys().filter(|other_peer| *other_peer > peer) {
                if self.reports_missing(peer, other_peer, max_silence)
                    && self.reports_missing(other_peer, peer, max_silence)
                {
                    cuts.insert((peer.clone(), other_peer.clone()));
                }
            }
        }
        cuts
    }

    fn reports_missing(&self, peer: &NodeId, other_peer: &NodeId, max_silence: Duration) -> bool {
        let Some(report) = self.peers.get(peer).and_then(|contact| contact.reports.get(other_peer)) else {
            return false;
        };
        self.is_recent(report.reported_at) && report.reported_at.saturating_sub(report.heard_at) > max_silence
    }

    fn is_recent(&self, time: Duration) -> bool {
        self.as_of.saturating_sub(time) <= self.link_timeout()
    }
}
