//! What heartbeats say about leases. `e2e/models/lease.pml` has the protocol, and `reconcile` makes its decisions.
//!
//! A voter *grants* a heartbeat by repeating its number in the field `acknowledged`. The heartbeat thread does that by
//! itself for the boots in [`LeaseGrants`], so a grant waits neither for the event loop nor for a disk.

use super::{HeartbeatTable, PeerBootHeartbeats};
use crate::datagram::LeaseRenewal;
use hafen_model::{BootId, LogIndex, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Whose heartbeats a node grants.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseGrants {
    pub boots: BTreeMap<NodeId, BootId>,
    /// The entry that last changed the members of the log. A node that has not applied it may count other voters.
    pub min_applied_index: LogIndex,
}

impl LeaseGrants {
    pub fn includes(&self, node: &NodeId, boot: &BootId, applied_index: LogIndex) -> bool {
        self.boots.get(node) == Some(boot) && applied_index >= self.min_applied_index
    }

    /// Grants only what `other` grants too.
    pub fn restrict_to(&mut self, other: &Self) {
        self.boots.retain(|node, boot| other.boots.get(node) == Some(boot));
        self.min_applied_index = self.min_applied_index.max(other.min_applied_index);
    }
}

/// The grants and reports that a node has received. All times are on its own clock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseSnapshot {
    /// When this node sent its newest heartbeat.
    pub last_sent_at: Option<Duration>,
    /// For each peer: when this node sent the newest heartbeat that the peer has granted.
    pub granted_at: BTreeMap<NodeId, Duration>,
    /// The newest report of each node about each other node, including the reports of this node.
    pub reports: Vec<LeaseReport>,
}

/// When one node last heard another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseReport {
    pub reporter: NodeId,
    /// How much of the log the reporter had applied when it made the report.
    pub applied_index: LogIndex,
    pub node: NodeId,
    /// None if the reporter's daemon has never heard the node. `heard_at` is then when it began to listen.
    pub boot: Option<BootId>,
    /// Never too early.
    pub heard_at: Duration,
    pub reported_at: Duration,
}

impl LeaseReport {
    /// The reporter had granted no heartbeat that this boot sent after this time.
    pub fn granted_until(&self, boot: &BootId) -> Duration {
        match &self.boot {
            Some(heard_boot) if heard_boot != boot => self.reported_at,
            Some(_) | None => self.heard_at,
        }
    }
}

impl HeartbeatTable {
    /// From now on this node grants heartbeats, and acknowledges none as the leader. Call this before
    /// [`Self::set_log_progress`] with the same state, because the progress is a promise about the grants.
    pub fn set_grants(&mut self, grants: LeaseGrants) {
        self.grants = Some(grants);
    }

    /// Only a datagram with the log progress can carry grants.
    pub(super) fn lease_renewal(&self) -> LeaseRenewal {
        if self.grants.is_some() && self.log_progress.is_some() {
            LeaseRenewal::ByVoters
        } else {
            LeaseRenewal::ByLeader
        }
    }

    /// The heartbeat of this boot that this node grants, or acknowledges as the leader.
    pub(super) fn acknowledged_seq(&self, node: &NodeId, boot: &PeerBootHeartbeats) -> Option<u64> {
        if let Some(grants) = &self.grants {
            let (progress, _) = boot.log_progress?;
            let is_granted = grants.includes(node, &boot.incarnation.boot, LogIndex(progress.applied_index));
            return (is_granted && self.lease_renewal() == LeaseRenewal::ByVoters).then_some(boot.seq);
        }
        let (incarnation, seq) = self.acks.get(node)?;
        (*incarnation == boot.incarnation).then_some(*seq)
    }

    pub fn lease_snapshot(&self) -> LeaseSnapshot {
        let mut snapshot =
            LeaseSnapshot { last_sent_at: self.send_times.back().map(|(_, at)| *at), ..LeaseSnapshot::default() };
        for (peer, contact) in &self.contacts.peers {
            if let Some(granted_at) = contact.granted_at {
                snapshot.granted_at.insert(peer.clone(), granted_at);
            }
            for (node, report) in &contact.reports {
                snapshot.reports.push(LeaseReport {
                    reporter: peer.clone(),
                    applied_index: report.applied_index,
                    node: node.clone(),
                    boot: report.incarnation.as_ref().map(|incarnation| incarnation.boot.clone()),
                    heard_at: report.heard_at,
                    reported_at: report.reported_at,
                });
            }
            let current_boot = contact.current_boot();
            snapshot.reports.push(LeaseReport {
                reporter: self.contacts.local_node.clone(),
                applied_index: LogIndex(self.log_progress.map_or(0, |progress| progress.applied_index)),
                node: peer.clone(),
                boot: current_boot.map(|boot| boot.incarnation.boot.clone()),
                heard_at: current_boot.map_or(contact.listening_since, |boot| boot.last_heard),
                reported_at: self.contacts.as_of,
            });
        }
        snapshot
    }

    /// How much of the log each node has applied, according to its newest heartbeat. This node is included.
    pub fn applied_indexes(&self) -> BTreeMap<NodeId, LogIndex> {
        let mut indexes = BTreeMap::new();
        if let Some(progress) = self.log_progress {
            indexes.insert(self.contacts.local_node.clone(), LogIndex(progress.applied_index));
        }
        for (peer, contact) in &self.contacts.peers {
            if let Some((progress, _)) = contact.current_boot().and_then(|boot| boot.log_progress) {
                indexes.insert(peer.clone(), LogIndex(progress.applied_index));
            }
        }
        indexes
    }
}
