//! Changes the members of the log: the first node, learners, voters, addresses.
//!
//! Only the leader changes members, one voter at a time; openraft makes each change through a joint configuration.
//! Every call describes the wanted result, and does nothing if that result already holds. So a caller can repeat it
//! after `Unknown`. If a change is interrupted in its joint configuration, the next leader finishes it.

use super::admission::RaftParticipationGate;
use super::error::MembershipError;
use super::instance::{LogMetrics, Raft, view_from_metrics};
use super::network::Transport;
use super::raft::RaftLog;
use super::types::{RaftNode, raft_id};
use hafen_model::NodeId;
use openraft::ChangeMembers;
use openraft::error::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// Timeout of a change of members. A change needs two commits and a reachable learner; if it takes longer, there is no
/// quorum.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// A learner has caught up if it lacks at most this many entries: they fit into one append request.
const MAX_LEARNER_LAG_ENTRIES: u64 = 100;

/// Serializes this node's changes of the Raft membership. Each change takes two commits, which must not interleave with
/// another change.
pub(super) type MembershipLock = Arc<Mutex<()>>;

impl<T: Transport> RaftLog<T> {
    /// Makes this node the sole voter of a new cluster, and waits until it leads.
    pub async fn initialize_single_node_cluster(&self, node: RaftNode) -> Result<(), MembershipError> {
        let own_name = self.inner.identity.node.clone();
        if node.name != own_name {
            return Err(MembershipError::NotOwnName { name: node.name, own: own_name });
        }
        let members = BTreeMap::from([(raft_id(&own_name), node)]);
        match self.running_raft()?.initialize(members).await {
            Ok(()) => {}
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                return Err(MembershipError::AlreadyInitialised);
            }
            Err(error) => return Err(MembershipError::Unknown(error.to_string())),
        }
        let mut view_receiver = self.watch_view();
        let becomes_leader =
            view_receiver.wait_for(|view| view.leadership.is_self && view.leadership.applied_index > 0);
        match timeout(MEMBERSHIP_CHANGE_TIMEOUT, becomes_leader).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(MembershipError::Unknown("this node is not the leader yet".to_owned())),
        }
    }

    /// Adds a learner: a node that receives every entry but does not count for the quorum. Does not wait until the
    /// learner has caught up.
    pub async fn add_learner(&self, node: RaftNode) -> Result<(), MembershipError> {
        self.require_leader()?;
        let id = raft_id(&node.name);
        match self.member(id)? {
            Some(colliding_member) if colliding_member.name != node.name => {
                return Err(MembershipError::collision(&node, &colliding_member));
            }
            Some(member) if member == node => return Ok(()),
            Some(_) => return self.set_addresses(node).await,
            None => {}
        }
        self.change_membership(
            ChangeMembers::AddNodes(BTreeMap::from([(id, node)])),
            RemovedVoterPolicy::BecomeLearners,
        )
        .await
    }

    /// Changes the addresses of a member.
    pub async fn set_addresses(&self, node: RaftNode) -> Result<(), MembershipError> {
        self.require_leader()?;
        let id = raft_id(&node.name);
        match self.member(id)? {
            None => Err(MembershipError::UnknownMember { name: node.name }),
            Some(colliding_member) if colliding_member.name != node.name => {
                Err(MembershipError::collision(&node, &colliding_member))
            }
            Some(member) if member == node => Ok(()),
            Some(_) => {
                self.change_membership(
                    ChangeMembers::SetNodes(BTreeMap::from([(id, node)])),
                    RemovedVoterPolicy::BecomeLearners,
                )
                .await
            }
        }
    }

    /// Makes exactly these members voters, one after the other, and adds voters before it removes any. A removed voter
    /// stays as a learner. A new voter must be a learner already, and the change waits until that learner has caught
    /// up.
    pub async fn set_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), MembershipError> {
        if voters.is_empty() {
            return Err(MembershipError::NoVoters);
        }
        self.require_leader()?;
        let desired_voters: BTreeMap<u64, &NodeId> = voters.iter().map(|name| (raft_id(name), name)).collect();
        for (id, name) in &desired_voters {
            if self.member(*id)?.is_none_or(|member| member.name != **name) {
                return Err(MembershipError::UnknownMember { name: (*name).clone() });
            }
        }
        let current_voter_ids: BTreeSet<u64> = self.metrics()?.membership_config.membership().voter_ids().collect();
        for (id, name) in desired_voters.iter().filter(|(id, _)| !current_voter_ids.contains(id)) {
            self.wait_until_caught_up(*id, name).await?;
            self.change_membership(
                ChangeMembers::AddVoterIds(BTreeSet::from([*id])),
                RemovedVoterPolicy::BecomeLearners,
            )
            .await?;
        }
        // Remove this node last: after that it cannot change the membership any more.
        let own_id = raft_id(&self.inner.identity.node);
        let mut removed_voter_ids: Vec<u64> =
            current_voter_ids.into_iter().filter(|id| !desired_voters.contains_key(id)).collect();
        removed_voter_ids.sort_by_key(|id| *id == own_id);
        for id in removed_voter_ids {
            self.change_membership(
                ChangeMembers::RemoveVoters(BTreeSet::from([id])),
                RemovedVoterPolicy::BecomeLearners,
            )
            .await?;
        }
        Ok(())
    }

    /// Removes a member, voter or learner. A removed node receives no further entries, not even the one that removes
    /// it.
    pub async fn remove(&self, name: &NodeId) -> Result<(), MembershipError> {
        self.require_leader()?;
        let id = raft_id(name);
        if self.member(id)?.is_none_or(|member| member.name != *name) {
            return Ok(());
        }
        let voters: BTreeSet<u64> = self.metrics()?.membership_config.membership().voter_ids().collect();
        if !voters.contains(&id) {
            return self
                .change_membership(ChangeMembers::RemoveNodes(BTreeSet::from([id])), RemovedVoterPolicy::LeaveCluster)
                .await;
        }
        if voters.len() == 1 {
            return Err(MembershipError::NoVoters);
        }
        self.change_membership(ChangeMembers::RemoveVoters(BTreeSet::from([id])), RemovedVoterPolicy::LeaveCluster)
            .await
    }

    /// Fails unless this node leads. Only the leader is sure to know the current membership. Any other node could
    /// wrongly conclude that a change has already been made.
    fn require_leader(&self) -> Result<(), MembershipError> {
        let leadership =
            view_from_metrics(&self.metrics()?, self.inner.participation_gate.elections.has_passed_startup_check())
                .leadership;
        if leadership.is_self { Ok(()) } else { Err(MembershipError::NotLeader { leader: leadership.leader }) }
    }

    /// Waits until a learner has all but the newest entries, because a voter that is far behind would reduce
    /// availability. The learner must also have the entry that added it, or it would refuse to vote.
    async fn wait_until_caught_up(&self, id: u64, name: &NodeId) -> Result<(), MembershipError> {
        let mut metrics = self.running_raft()?.metrics();
        let has_caught_up = metrics.wait_for(|metrics| {
            let added_at = metrics.membership_config.log_id().map_or(0, |id| id.index);
            let required_index =
                metrics.last_log_index.unwrap_or(0).saturating_sub(MAX_LEARNER_LAG_ENTRIES).max(added_at);
            let Some(replication) = &metrics.replication else { return true };
            replication.get(&id).copied().flatten().is_some_and(|matching| matching.index >= required_index)
        });
        match timeout(MEMBERSHIP_CHANGE_TIMEOUT, has_caught_up).await {
            // The wait also ends if this node no longer leads. The caller's membership change then fails with
            // `NotLeader`.
            Ok(_) => Ok(()),
            Err(_) => Err(MembershipError::NotCaughtUp { name: name.clone() }),
        }
    }

    /// The running Raft. A node whose log is paused does not lead.
    fn running_raft(&self) -> Result<Raft, MembershipError> {
        self.inner.raft().map_err(|_| MembershipError::NotLeader { leader: None })
    }

    fn metrics(&self) -> Result<LogMetrics, MembershipError> {
        Ok(self.running_raft()?.metrics().borrow().clone())
    }

    fn member(&self, id: u64) -> Result<Option<RaftNode>, MembershipError> {
        Ok(self.metrics()?.membership_config.membership().get_node(&id).cloned())
    }

    async fn change_membership(
        &self,
        members_change: ChangeMembers<u64, RaftNode>,
        removed_voters: RemovedVoterPolicy,
    ) -> Result<(), MembershipError> {
        let keep_as_learners = matches!(removed_voters, RemovedVoterPolicy::BecomeLearners);
        let _guard = self.inner.membership_lock.lock().await;
        let result = timeout(
            MEMBERSHIP_CHANGE_TIMEOUT,
            self.running_raft()?.change_membership(members_change, keep_as_learners),
        )
        .await;
        let error = match result {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(RaftError::APIError(error))) => error,
            Ok(Err(RaftError::Fatal(fatal))) => return Err(MembershipError::Unknown(fatal.to_string())),
            Err(_) => {
                return Err(MembershipError::Unknown("timed out waiting for a majority of the voters".to_owned()));
            }
        };
        Err(match error {
            ClientWriteError::ForwardToLeader(forward) => {
                MembershipError::NotLeader { leader: forward.leader_node.map(|node| node.name) }
            }
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)) => {
                MembershipError::InProgress
            }
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::EmptyMembership(_)) => {
                MembershipError::NoVoters
            }
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::LearnerNotFound(missing)) => {
                MembershipError::UnknownMember { name: NodeId::new(format!("raft id {}", missing.node_id)) }
            }
        })
    }
}

/// What a removed voter becomes.
enum RemovedVoterPolicy {
    BecomeLearners,
    LeaveCluster,
}

/// Finishes changes of the voters that were interrupted in Raft's joint configuration. Runs until Raft ends, and acts
/// only while this node leads. Without this task, the cluster would stay in the joint configuration, and would always
/// need a majority of the old voters too.
pub(super) async fn finish_interrupted_voter_changes(
    raft: Raft,
    participation_gate: RaftParticipationGate,
    membership_lock: MembershipLock,
    pause: Duration,
) {
    let mut metrics = raft.metrics();
    while metrics.wait_for(is_leader_in_joint_consensus).await.is_ok() {
        let guard = membership_lock.lock().await;
        if participation_gate.may_participate() && is_leader_in_joint_consensus(&raft.metrics().borrow()) {
            // An empty change makes openraft leave the joint configuration and keep only the new voters.
            let final_change = raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), true);
            if !matches!(timeout(MEMBERSHIP_CHANGE_TIMEOUT, final_change).await, Ok(Ok(_))) {
                tracing::info!("an interrupted change of voters could not be finished yet");
            }
        }
        drop(guard);
        tokio::time::sleep(pause).await;
    }
}

fn is_leader_in_joint_consensus(metrics: &LogMetrics) -> bool {
    metrics.current_leader == Some(metrics.id) && metrics.membership_config.membership().get_joint_config().len() > 1
}
