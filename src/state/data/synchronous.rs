//! Synchronous replication, in which the primary says which replicas are in sync.
//!
//! Invariant: each commit of the database waits for every node in [`PrimaryRecord::in_sync`]. So such a replica has all
//! acknowledged writes, however long it has been away. The primary's node keeps the invariant
//! (`reconcile::replication::sync`), and relies on one rule of this module: a report is refused if another one, or a
//! promotion, was accepted after its command began.
//!
//! So a primary that has lost its claim, and still runs, waits for its successor. That never confirms a commit to it
//! again, because a replica follows only [`State::primary_to_follow`].

use super::primaries::{mark_in_sync, mark_out_of_sync};
use crate::apply::ApplyContext;
use crate::{Feature, Phase, PrimaryRecord, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{Incarnation, LogIndex, NodeId, ReplicaLags, ResourceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// `sync` compares a replica with what the primary had a run earlier.
const MAX_MEASUREMENT_AGE_MS: u64 = 2_000;
/// The primary reports a changed lag within this time.
pub(super) const MAX_LAG_AGE_MS: u64 = 15_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncRecord {
    /// The entry of the last report, or else the one that made this record.
    pub reported_at: LogIndex,
    /// The replicas in sync that do not confirm commits. `minInSync` keeps them, so writes are blocked.
    pub unresponsive: BTreeSet<NodeId>,
    pub lags: ReplicaLags,
    /// The nodes that are known to hold no acknowledged write which the primary lacks.
    pub without_lost_writes: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncReport {
    pub resource: ResourceId,
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The last entry that the node had applied when the command began.
    pub began: LogIndex,
    /// The replicas for which commits wait, and that have all earlier ones.
    pub caught_up: BTreeSet<NodeId>,
    pub lags: ReplicaLags,
}

/// The server that a replica may follow, rewind from and copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrimaryToFollow {
    Nobody,
    On(NodeId),
    /// Any that answers as a primary, as before the upgrade is finished.
    Any,
}

impl PrimaryRecord {
    /// The replicas in sync, without those that block the writes of the primary.
    pub fn responsive_replicas(&self) -> BTreeSet<NodeId> {
        match &self.sync {
            Some(sync) => &self.in_sync - &sync.unresponsive,
            None => self.in_sync.clone(),
        }
    }

    /// Whether `rejoin` may discard the writes that only this node has.
    pub fn has_no_lost_writes_on(&self, node: &NodeId) -> bool {
        self.sync.as_ref().is_some_and(|sync| sync.without_lost_writes.contains(node))
    }

    /// What was known about the replicas in one mode says nothing in the other.
    pub(super) fn set_synchronous(&mut self, is_synchronous: bool, index: LogIndex) {
        if self.sync.is_some() == is_synchronous {
            return;
        }
        self.sync = is_synchronous.then(|| SyncRecord { reported_at: index, ..SyncRecord::default() });
        self.replication_lost_at = None;
        self.rebooted_replicas.clear();
        if !planted(Planted::AsynchronousReplicaStaysInSync) {
            self.in_sync.clear();
        }
    }

    pub(super) fn inherit_sync_record(&mut self, previous: &Self, had_all_writes: bool) {
        let (Some(sync), Some(previous_sync)) = (&mut self.sync, &previous.sync) else { return };
        if had_all_writes || planted(Planted::RejoinDiscardsLostWrites) {
            sync.without_lost_writes.clone_from(&previous_sync.without_lost_writes);
        }
        if planted(Planted::PromotionKeepsSyncReplicas) {
            self.in_sync = previous.in_sync.iter().chain(&previous.node).cloned().collect();
        }
    }
}

impl State {
    pub fn primary_to_follow(&self, resource: &ResourceId) -> PrimaryToFollow {
        if !self.has(Feature::UnfencedDatabases) || planted(Planted::ReplicaFollowsAnyPrimary) {
            return PrimaryToFollow::Any;
        }
        self.node_with_promoted_claim(resource).cloned().map_or(PrimaryToFollow::Nobody, PrimaryToFollow::On)
    }

    /// A promotion counts from its beginning, so that the replicas connect as soon as it accepts writes. If a probe has
    /// found a second primary, this is the recorded one.
    pub fn node_with_promoted_claim<'a>(&'a self, resource: &'a ResourceId) -> Option<&'a NodeId> {
        let last_primary = self.primaries.get(resource).and_then(|record| record.node.as_ref());
        let primaries = self.claims_of(resource).filter(|(_, claim)| claim.may_be_promoted());
        primaries.map(|(key, _)| &key.node).max_by_key(|node| last_primary == Some(node))
    }

    /// The nodes whose replicas run and are set up to follow the last primary. That may be one of them after a demotion.
    pub fn following_replicas(&self, resource: &ResourceId) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        let (Some(spec), Some(record)) = (self.spec(), self.primaries.get(resource)) else { return nodes };
        let Some(file_set) = spec.files.of_resource(resource) else { return nodes };
        for (key, claim) in self.claims_of(resource) {
            if claim.is_running()
                && !claim.may_be_promoted()
                && self.is_online(&key.node)
                && !self.needs_rejoin(file_set, resource, &key.node)
                && !record.diverged.contains(&key.node)
            {
                nodes.insert(key.node.clone());
            }
        }
        nodes
    }

    /// The entry after which a `sync` on this node must begin, so that its result counts. None if it must not run there.
    pub fn sync_valid_from(&self, resource: &ResourceId, node: &NodeId) -> Option<LogIndex> {
        let record = self.primaries.get(resource).filter(|record| record.node.as_ref() == Some(node))?;
        let reported_at = record.sync.as_ref()?.reported_at;
        let (_, claim) = self.healthy_primary(resource).filter(|(key, _)| key.node == *node)?;
        Some(reported_at.max(claim.changed_at))
    }

    /// The replicas that a report may name as caught up.
    pub fn sync_candidates(&self, resource: &ResourceId) -> BTreeSet<NodeId> {
        let mut nodes = self.following_replicas(resource);
        nodes.retain(|node| !self.spec().is_some_and(|spec| spec.files.is_async_node(resource, node)));
        // A failed reload returns to the previous files, with which commits may not wait.
        if self.healthy_primary(resource).is_some_and(|(_, claim)| claim.phase == Phase::Reloading)
            && let Some(record) = self.primaries.get(resource)
        {
            nodes.retain(|node| record.in_sync.contains(node));
        }
        nodes
    }

    /// The replicas that had all writes at a measurement. Commits need not wait for them.
    pub(super) fn replicas_without_lag(&self, resource: &ResourceId, lags: &ReplicaLags) -> BTreeSet<NodeId> {
        let mut nodes = self.following_replicas(resource);
        nodes.retain(|node| lags.get(node) == Some(&0) && self.has(Feature::DatabaseReports));
        nodes
    }

    pub(crate) fn apply_sync_report(&mut self, ctx: &mut ApplyContext<'_>, report: &SyncReport) -> Result<(), Refusal> {
        let SyncReport { resource, node, incarnation, began, caught_up, lags } = report;
        self.check_current_daemon_run(node, incarnation)?;
        if self.sync_valid_from(resource, node).is_none_or(|valid_from| *began < valid_from)
            || !caught_up.is_subset(&self.sync_candidates(resource))
            || self.claims_of(resource).any(|(key, claim)| caught_up.contains(&key.node) && claim.granted_at > *began)
        {
            return Err(Refusal::StaleObservation);
        }
        let min_in_sync = self.spec().map_or(0, |spec| spec.files.min_in_sync(resource));
        let mut replicas_without_lag = self.replicas_without_lag(resource, lags);
        replicas_without_lag
            .retain(|node| self.claim_on(resource, node).is_some_and(|claim| claim.granted_at <= *began));
        let measured_ms = self.proposal_time_ms(ctx);
        let record = self.primaries.get_mut(resource).ok_or(Refusal::StaleObservation)?;
        for replica in &replicas_without_lag {
            record.current_until_ms.insert(replica.clone(), measured_ms.saturating_sub(MAX_MEASUREMENT_AGE_MS));
            // Such a replica must never look newer than the nodes that have every commit.
            record.current_until_ms.extend(caught_up.iter().chain([node]).map(|node| (node.clone(), measured_ms)));
        }
        for replica in caught_up {
            mark_in_sync(ctx, record, resource, replica);
            if let Some(switchover) = self.switchovers.get_mut(resource) {
                switchover.record_passed_check(replica, *began);
            }
        }
        for replica in &record.in_sync - caught_up {
            if record.in_sync.len() > min_in_sync {
                mark_out_of_sync(ctx, record, resource, &replica);
            }
        }
        record.maybe_out_of_sync_since.clear();
        let sync = record.sync.get_or_insert_default();
        sync.reported_at = ctx.index;
        sync.unresponsive = &record.in_sync - caught_up;
        sync.lags.clone_from(lags);
        sync.without_lost_writes.extend(caught_up.iter().chain([node]).chain(&replicas_without_lag).cloned());
        Ok(())
    }
}
