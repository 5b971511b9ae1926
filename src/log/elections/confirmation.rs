//! Confirms that this node still leads, on which the watchdog leases of all nodes depend.
//!
//! openraft's own check waits behind every write, at both ends. A stall of shared storage would then reset all nodes.
//! So the leader asks the voters for their term instead, which they know without their disks. The store publishes a
//! term when it is written, and before openraft sends or grants a vote in it.

use crate::RaftLog;
use crate::network::Transport;
use crate::types::StoredMembership;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hafen_state::Feature;
use openraft::network::RaftNetworkFactory as _;
use std::collections::BTreeSet;
use std::time::Duration;

/// A later confirmation would renew a lease by too little, so the next one begins instead.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(1500);

impl<T: Transport> RaftLog<T> {
    /// Asks a majority of the voters whether this node leads at this moment. False: it does not lead, or too few voters
    /// answered in time.
    ///
    /// A voter that confirms has seen no newer leader up to its answer. So a later leader can only have committed
    /// entries after this call began.
    pub async fn confirm_leadership(&self) -> bool {
        let Ok(raft) = self.inner.raft() else { return false };
        if !self.inner.participation_gate.may_participate() {
            return false;
        }
        let confirmation = async {
            match self.settled_term_and_membership() {
                Some((term, membership)) => self.is_majority_in_term(term, &membership).await,
                None => raft.get_read_log_id().await.is_ok(),
            }
        };
        tokio::time::timeout(CONFIRMATION_TIMEOUT, confirmation).await.unwrap_or(false)
    }

    /// The term in which this node leads, and the voters. None if only openraft knows the voters: they are changing,
    /// or entries of an earlier leader are not applied yet.
    fn settled_term_and_membership(&self) -> Option<(u64, StoredMembership)> {
        let _no_change = self.inner.membership_lock.try_lock().ok()?;
        let leadership = self.inner.view.borrow().leadership.clone();
        let applied = self.inner.publisher.applied();
        let is_settled = leadership.is_self
            && applied.last?.leader_id.term == leadership.term
            && applied.membership.membership().get_joint_config().len() == 1
            && applied.state.has(Feature::TermRequests);
        is_settled.then_some((leadership.term, applied.membership))
    }

    async fn is_majority_in_term(&self, term: u64, membership: &StoredMembership) -> bool {
        if self.inner.store.position().term != term {
            return false;
        }
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let mut confirmation_count = 0;
        let mut answers = FuturesUnordered::new();
        for &id in &voters {
            if id == self.inner.participation_gate.own_id {
                confirmation_count += 1;
            } else if let Some(node) = membership.membership().get_node(&id) {
                let connection = self.inner.connector().new_client(id, node).await;
                answers.push(async move { connection.ask_for_term().await });
            }
        }
        while confirmation_count <= voters.len() / 2 {
            let Some(answer) = answers.next().await else { return false };
            if answer.is_ok_and(|term_of_voter| term_of_voter == term) {
                confirmation_count += 1;
            }
        }
        true
    }
}
