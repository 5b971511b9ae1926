//! Finds out from the reports of the voters when the lease of a suspect node was last renewed.
//!
//! A voter that has applied the suspicion grants that node nothing more, and its heartbeats say when it last heard the
//! node. Each quorum that could renew the lease has one of the voters whose reports are counted here.

use crate::context::Context;
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, LogIndex, NodeId};
use hafen_state::Membership;
use hafen_state::voters::AppliedVoters;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub(super) struct LastGrants {
    suspicions: BTreeMap<NodeId, SuspicionReports>,
    voters: AppliedVoters,
    /// When this node applied `voters`. Until then, other quorums may have renewed a lease.
    voters_applied_at: Duration,
}

#[derive(Debug, Clone)]
struct SuspicionReports {
    boot: BootId,
    /// The number with which the suspicion began.
    number: u64,
    /// The first state in which this node saw the suspicion.
    index: LogIndex,
    /// For each voter that has applied `index`: it has granted no heartbeat that was sent after this time.
    granted_until: BTreeMap<NodeId, Duration>,
}

impl LastGrants {
    pub fn update(&mut self, cx: &Context) {
        let Some(voters) = cx.lease_voters() else { return };
        if self.voters != *voters {
            self.voters = voters.clone();
            self.voters_applied_at = cx.now;
        }
        self.track_suspicions(cx);
        for report in &cx.leases.reports {
            if let Some(suspicion) = self.suspicions.get_mut(&report.node)
                && report.applied_index >= suspicion.index
            {
                // The voter may hear the node again, but grants it nothing.
                let until = report.granted_until(&suspicion.boot);
                let earliest = suspicion.granted_until.entry(report.reporter.clone()).or_insert(until);
                *earliest = until.min(*earliest);
            }
        }
    }

    fn track_suspicions(&mut self, cx: &Context) {
        let mut previous_suspicions = std::mem::take(&mut self.suspicions);
        for (name, node) in &cx.state.nodes {
            if node.membership != Membership::Suspect {
                continue;
            }
            let Some(suspicion) = &node.suspicion else { continue };
            // The expiry for the stateless services raises the number by one. The watchdog's time runs on.
            let number = suspicion.number.saturating_sub(cx.state.lease_expiry(name).is_some().into());
            let reports = match previous_suspicions.remove(name) {
                Some(reports) if reports.number == number && reports.boot == suspicion.boot => reports,
                Some(_) | None => SuspicionReports {
                    boot: suspicion.boot.clone(),
                    number,
                    index: cx.state.index,
                    granted_until: BTreeMap::new(),
                },
            };
            self.suspicions.insert(name.clone(), reports);
        }
    }

    /// No heartbeat that this node has sent after this time renews its lease. None until a quorum has reported.
    pub fn renewed_until(&self, name: &NodeId) -> Option<Duration> {
        let granted_until = &self.suspicions.get(name)?.granted_until;
        if planted(Planted::LeaseExpiresByOneReport) {
            return granted_until.values().min().copied();
        }
        let Reverse(until) = self.voters.highest_reached_by_quorum(|voter| granted_until.get(voter).map(Reverse))?;
        Some(self.voters_applied_at.max(*until))
    }
}
