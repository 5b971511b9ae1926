//! Tracks which replicas of a promotable resource have the newest data, and which must run `rejoin`. The manifest's
//! `promoteIf` command tells whether a replica is in sync with the primary, or else `sync` does (`synchronous`).
//!
//! Invariants:
//! - once a replica was promoted, no other is promoted before it has caught up with that one, unless an operator
//!   accepts the loss;
//! - while the primary runs, a replica counts as in sync only as long as its `promoteIf` keeps succeeding;
//! - a node that may have writes which the primary lacks runs no `rejoin` before an operator allows it.

use crate::apply::ApplyContext;
use crate::{Claim, ClaimKey, DataIdentity, EventKind, FailureKind, Feature, Phase, PositionRound, State, SyncRecord};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, Digest, FileSet, LogIndex, NodeId, ResourceId, Role, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The last promotion of a resource, and which other replicas have caught up with the primary since then. The record
/// survives reboots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrimaryRecord {
    /// The node that was promoted last. None if that node's disk is gone, or if the cluster cannot know the node.
    pub node: Option<NodeId>,
    /// The index of the log entry that recorded the promotion.
    pub since: LogIndex,
    /// True if the primary was demoted successfully. In that case the other replicas have received its writes.
    pub demoted: bool,
    /// The nodes whose `promoteIf` has succeeded since the promotion, or for which each commit waits.
    pub in_sync: BTreeSet<NodeId>,
    /// The nodes whose replica is set up to follow the current primary, so that it need not run `rejoin`.
    pub joined: BTreeSet<NodeId>,
    /// For each replica that may be out of sync, the index of the log entry that marked it so. Only a successful
    /// `promoteIf` that began after that entry removes the mark.
    #[serde(rename = "doubted_at", skip_serializing_if = "BTreeMap::is_empty")]
    pub maybe_out_of_sync_since: BTreeMap<NodeId, LogIndex>,
    /// Until when each node is known to have all writes, in ms since 1970.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub current_until_ms: BTreeMap<NodeId, u64>,
    /// The nodes that may have writes which the primary lacks. This happens if the primary was promoted while it was
    /// behind.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub diverged: BTreeSet<NodeId>,
    /// The digest of the resource's last definition. It identifies the resource if it is removed from git and added
    /// again under another name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub definition: Option<Digest>,
    /// True if the resource was removed from git at some time since the promotion. In that time, operators may have
    /// promoted another replica by hand.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub left_git: bool,
    /// Set while the resource is not in git.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed_data: Option<DataIdentity>,
    /// The nodes that were the primary before, and had not rejoined when the current primary was promoted. Nodes
    /// that became diverged are not listed, because an operator decides about their data.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub earlier_primaries: BTreeSet<NodeId>,
    /// The index of the log entry in which the primary last reported that it writes without its replicas. None if
    /// replication has worked since then (see `replication_loss`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_lost_at: Option<LogIndex>,
    /// The replicas in `in_sync` that have rebooted, while nothing shows yet that the primary has outlived that.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub rebooted_replicas: BTreeSet<NodeId>,
    /// Set while the resource has `sync`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sync: Option<SyncRecord>,
    /// Set while a resource with `position` has no primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub positions: Option<PositionRound>,
}

impl PrimaryRecord {
    /// Whether the node is known to have all writes.
    pub fn is_current(&self, node: &NodeId) -> bool {
        self.node.as_ref() == Some(node) || self.in_sync.contains(node)
    }

    /// Whether the node replicates from the primary, or was the primary and has handed over its writes.
    fn is_following_primary(&self, node: &NodeId) -> bool {
        self.joined.contains(node) && (self.demoted || self.node.as_ref() != Some(node))
    }

    /// Whether no node is known to have all writes.
    fn is_newest_data_unknown(&self) -> bool {
        self.node.is_none() && self.in_sync.is_empty()
    }

    /// The replicas that still count as in sync but may not be, each with the index of the log entry that marked it as
    /// possibly out of sync.
    pub(super) fn possibly_out_of_sync_replicas(&self) -> impl Iterator<Item = (&NodeId, LogIndex)> {
        self.maybe_out_of_sync_since
            .iter()
            .filter(|(node, _)| self.in_sync.contains(*node))
            .map(|(node, marked_at)| (node, *marked_at))
    }

    /// Forgets what is known about the data on this node.
    pub(crate) fn forget(&mut self, node: &NodeId) {
        self.node.take_if(|primary_node| primary_node == node);
        self.in_sync.remove(node);
        self.joined.remove(node);
        self.current_until_ms.remove(node);
        self.earlier_primaries.remove(node);
        if let Some(sync) = &mut self.sync {
            sync.without_lost_writes.remove(node);
        }
    }

    /// Forgets which nodes have the newest data.
    pub(crate) fn forget_current_replicas(&mut self) {
        self.node = None;
        self.in_sync.clear();
    }
}

/// Why a replica may lack data, so that it must not be promoted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaBehindReason {
    Diverged,
    NeedsRejoin,
    NewestDataUnknown,
    NotCaughtUp,
    /// The replica's `promoteIf` has failed, and the cluster does not know yet whether the primary was alive at that
    /// time.
    SyncCheckJustFailed,
    /// `sync` has not found the replica caught up.
    ConfirmsNoCommits,
    PositionUnknown,
    AsyncNode,
}

impl ReplicaBehindReason {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Diverged => "its data has diverged (it may have writes that the new primary lacks)",
            Self::NeedsRejoin => "it is not in sync (its `rejoin` command has not run since the last promotion)",
            Self::NewestDataUnknown => "it may not be in sync (it is unknown which node has the newest data)",
            Self::NotCaughtUp => "it is not in sync yet (its `promoteIf` check has not passed)",
            Self::SyncCheckJustFailed => "it may not be in sync (its `promoteIf` check has just failed)",
            Self::ConfirmsNoCommits => "it is not in sync (it does not confirm the commits of the primary)",
            Self::PositionUnknown => "it may lack writes (its `position` command fails or hangs)",
            Self::AsyncNode => "it may lack writes (its node is in `asyncNodes`)",
        }
    }
}

impl std::fmt::Display for ReplicaBehindReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

impl State {
    /// Whether `rejoin` must run before the replica on this node starts.
    pub fn needs_rejoin(&self, file_set: &FileSet, resource: &ResourceId, node: &NodeId) -> bool {
        file_set.rejoin.is_some()
            && self.primaries.get(resource).is_some_and(|primary_record| !primary_record.joined.contains(node))
    }

    /// Whether the replica on this node must stay stopped, because it may have writes that the primary lacks.
    pub fn has_replica_diverged(&self, spec: &Spec, resource: &ResourceId, node: &NodeId) -> bool {
        self.primaries.get(resource).is_some_and(|primary_record| primary_record.diverged.contains(node))
            && spec.files.tracks_replicas(resource)
    }

    /// Why the replica on this node may lack data, so that it must not be promoted.
    pub fn replica_behind_reason(
        &self,
        spec: &Spec,
        resource: &ResourceId,
        node: &NodeId,
    ) -> Option<ReplicaBehindReason> {
        let primary_record = self.primaries.get(resource)?;
        let file_set = spec.files.of_resource(resource)?;
        if self.has_replica_diverged(spec, resource, node) {
            return Some(ReplicaBehindReason::Diverged);
        }
        if self.needs_rejoin(file_set, resource, node) {
            return Some(ReplicaBehindReason::NeedsRejoin);
        }
        if !file_set.tracks_replicas() {
            return None;
        }
        if primary_record.is_newest_data_unknown() {
            return Some(ReplicaBehindReason::NewestDataUnknown);
        }
        if file_set.replication.async_nodes.contains(node) && primary_record.node.as_ref() != Some(node) {
            return Some(ReplicaBehindReason::AsyncNode);
        }
        if let Some(sync) = &primary_record.sync {
            let blocks_writes = sync.unresponsive.contains(node) && self.healthy_primary(resource).is_some();
            if blocks_writes || !primary_record.is_current(node) {
                return Some(ReplicaBehindReason::ConfirmsNoCommits);
            }
        }
        if !primary_record.is_current(node) {
            return Some(ReplicaBehindReason::NotCaughtUp);
        }
        if primary_record.lacks_position(node) {
            return Some(ReplicaBehindReason::PositionUnknown);
        }
        let may_be_out_of_sync =
            primary_record.possibly_out_of_sync_replicas().any(|(unsynced_node, _)| unsynced_node == node);
        if may_be_out_of_sync && self.healthy_primary(resource).is_some() {
            return Some(ReplicaBehindReason::SyncCheckJustFailed);
        }
        None
    }

    /// A promoted replica that is healthy, as far as the log knows.
    pub fn healthy_primary<'a>(&'a self, resource: &'a ResourceId) -> Option<(&'a ClaimKey, &'a Claim)> {
        self.claims_of(resource).find(|(key, claim)| {
            self.is_online(&key.node)
                && claim.role == Role::Promoted
                && claim.is_running()
                && claim.phase != Phase::Demoting
        })
    }

    /// The node whose replica is being promoted, and may accept writes at any moment.
    pub fn node_being_promoted<'a>(&'a self, resource: &'a ResourceId) -> Option<&'a NodeId> {
        if planted(Planted::LastPrimaryOutranksPromotion) {
            return None;
        }
        let (key, _) = self.claims_of(resource).find(|(key, claim)| {
            claim.phase == Phase::Promoting && claim.failure.is_none() && self.is_online(&key.node)
        })?;
        Some(&key.node)
    }

    /// The primary against which replicas run `promoteIf`. It may be about to be demoted: a demotion can begin long
    /// after the log has allowed it, and until then the primary accepts writes.
    pub fn serving_primary<'a>(&'a self, resource: &'a ResourceId) -> Option<(&'a ClaimKey, &'a Claim)> {
        if !self.has(Feature::ReplicaTracking) {
            return self.healthy_primary(resource);
        }
        self.claims_of(resource)
            .find(|(key, claim)| self.is_online(&key.node) && claim.role == Role::Promoted && claim.is_running())
    }

    /// Updates the record of a primary after a successful start, promotion or demotion.
    pub fn record_role_change(&mut self, spec: &Spec, key: &ClaimKey, action: ActionKind) {
        let resource = &key.instance.resource;
        let node = &key.node;
        if !self.tracks_primary(spec, resource) {
            return;
        }
        let granted_at = self.claims.get(key).map(|claim| claim.granted_at);
        match (action, self.primaries.get_mut(resource)) {
            (ActionKind::Promote, _) => self.record_promotion(spec, resource, node),
            (ActionKind::Demote, Some(primary_record)) => {
                primary_record.demoted |= primary_record.node.as_ref() == Some(node)
            }
            (ActionKind::Start, Some(primary_record)) if granted_at >= Some(primary_record.since) => {
                primary_record.joined.insert(node.clone());
                primary_record.diverged.remove(node);
            }
            _ => {}
        }
    }

    /// Whether the cluster records the primary of this resource. An existing record is updated even while the resource
    /// has no file set, because a later commit may add one again.
    fn tracks_primary(&self, spec: &Spec, resource: &ResourceId) -> bool {
        spec.files.of_resource(resource).is_some_and(|file_set| file_set.promotable)
            || (self.has(Feature::ReplicaTracking) && self.primaries.contains_key(resource))
    }

    /// Starts a new record with this node as the primary.
    pub(crate) fn record_promotion(&mut self, spec: &Spec, resource: &ResourceId, node: &NodeId) {
        let had_all_writes = self.has_all_writes(spec, resource, node);
        let old_record = self.primaries.remove(resource);
        let mut new_record = PrimaryRecord { node: Some(node.clone()), since: self.index, ..PrimaryRecord::default() };
        for (key, claim) in self.claims_of(resource).filter(|(_, claim)| claim.failure.is_none()) {
            if claim.role == Role::Promoted
                || old_record.as_ref().is_none_or(|old_record| {
                    old_record.is_following_primary(&key.node) && !old_record.may_be_ahead_of(&key.node, node)
                })
            {
                new_record.joined.insert(key.node.clone());
            }
            if claim.role == Role::Promoted && key.node != *node {
                new_record.in_sync.insert(key.node.clone());
            }
        }
        new_record.joined.insert(node.clone());
        new_record.set_synchronous(spec.files.sync_command(resource).is_some(), self.index);
        if self.has(Feature::ReplicaTracking) {
            new_record.definition = self.current_definitions.get(resource).copied();
            if let Some(old_record) = old_record {
                new_record.inherit_sync_record(&old_record, had_all_writes);
                inherit_primary_record(&mut new_record, old_record, had_all_writes, spec, resource);
            }
        }
        self.primaries.insert(resource.clone(), new_record);
    }

    /// Whether the replica on this node is known to have all writes. A successful `promoteIf` does not prove that for a
    /// replica that has diverged or has not rejoined, because it does not follow the primary.
    fn has_all_writes(&self, spec: &Spec, resource: &ResourceId, node: &NodeId) -> bool {
        let is_detached = matches!(
            self.replica_behind_reason(spec, resource, node),
            Some(
                ReplicaBehindReason::Diverged | ReplicaBehindReason::NeedsRejoin | ReplicaBehindReason::PositionUnknown
            )
        );
        !is_detached && self.primaries.get(resource).is_some_and(|primary_record| primary_record.is_current(node))
    }

    /// Called before a claim ends or changes its phase. If the outcome of its promotion is unknown, the replica may have
    /// accepted writes, so it counts as the latest primary.
    pub(crate) fn record_promotion_with_unknown_outcome(&mut self, key: &ClaimKey) {
        let Some(spec) = self.spec_if_has(Feature::ReplicaTracking).cloned() else { return };
        let Some(claim) = self.claims.get(key) else { return };
        let is_outcome_unknown = match claim.failure.as_ref().map(|failure| failure.kind) {
            None | Some(FailureKind::TimedOut | FailureKind::Unknown) => true,
            Some(FailureKind::Died | FailureKind::Failed | FailureKind::NotInstalled | FailureKind::NotRun) => false,
        };
        let resource = &key.instance.resource;
        if claim.phase == Phase::Promoting && is_outcome_unknown && spec.files.tracks_replicas(resource) {
            self.record_promotion(&spec, resource, &key.node);
        }
    }

    /// Records a promotion that hafen did not record when it happened. It was made by hand during a maintenance, or
    /// before the resource had a file set.
    pub(crate) fn detect_unrecorded_promotion(&mut self, resource: &ResourceId) {
        let Some(spec) = self.spec().filter(|spec| self.tracks_primary(spec, resource)).cloned() else { return };
        let Some((key, claim)) = self.healthy_primary(resource) else { return };
        let node = key.node.clone();
        let Some(old_record) = self.primaries.get(resource) else {
            return self.record_promotion(&spec, resource, &node);
        };
        // Ignore promoted claims with a failure: a primary that somebody stopped or demoted during a maintenance keeps
        // such a claim.
        let is_sole_primary = self
            .claims_of(resource)
            .all(|(key, claim)| key.node == node || claim.role != Role::Promoted || claim.failure.is_some());
        if !is_sole_primary || old_record.node.as_ref() == Some(&node) {
            return;
        }
        // A replica that a probe found promoted already accepts writes. Accept it as the primary if the record has no
        // reliable information about another one.
        let is_found_without_record =
            claim.found_by_probe && (old_record.left_git || old_record.is_newest_data_unknown());
        let is_promoted_by_hand =
            self.has(Feature::ReplicaTracking) && (is_found_without_record || self.is_unmanaged_on(resource, &node));
        let is_in_sync = old_record.in_sync.contains(&node) && old_record.joined.contains(&node);
        if is_promoted_by_hand || is_in_sync || self.replica_behind_reason(&spec, resource, &node).is_none() {
            self.record_promotion(&spec, resource, &node);
        }
    }

    /// Adapts the records of primaries to a new target. A record forgets the facts that the cluster no longer checks.
    /// For example, it forgets which replicas are in sync if `promoteIf` was removed.
    pub(crate) fn reconcile_primary_records(&mut self, spec: &Spec) {
        if !self.has(Feature::ReplicaTracking) {
            // A resource that was removed from git keeps its record, because it may be added again with its data.
            self.primaries.retain(|resource, _| {
                !spec.resources.contains_key(resource)
                    || spec.files.of_resource(resource).is_some_and(|file_set| file_set.promotable)
            });
            return;
        }
        for (resource, primary_record) in &mut self.primaries {
            primary_record.set_synchronous(spec.files.sync_command(resource).is_some(), self.index);
            if !spec.files.tracks_replicas(resource) && !planted(Planted::InSyncWithoutPromoteIf) {
                primary_record.in_sync.clear();
            }
            // With `sync`, the next report of the primary removes them.
            if primary_record.sync.is_none() {
                primary_record.in_sync.retain(|node| !spec.files.is_async_node(resource, node));
            }
            let Some(digest) = self.current_definitions.get(resource) else {
                primary_record.left_git = true;
                continue;
            };
            primary_record.definition = Some(*digest);
            // A resource that is no longer promotable accepts writes wherever it runs, so any node may have the newest
            // data.
            if spec.clone_of(resource).is_none_or(|(_, clone)| clone.promotable.is_none()) {
                primary_record.forget_current_replicas();
            }
        }
        self.record_untracked_primaries(spec);
    }

    /// Without a record, any replica could replace the primary. Its next report may never come.
    fn record_untracked_primaries(&mut self, spec: &Spec) {
        if !self.has(Feature::CommitsRecordPrimaries) {
            return;
        }
        for resource in spec.resources.keys().filter(|resource| spec.files.tracks_replicas(resource)) {
            if self.primaries.contains_key(resource) {
                continue;
            }
            let primary = self.claims_of(resource).find(|(_, claim)| claim.role == Role::Promoted);
            if let Some(node) = primary.map(|(key, _)| key.node.clone()) {
                self.record_promotion(spec, resource, &node);
            }
        }
    }
}

pub(super) fn mark_in_sync(
    ctx: &mut ApplyContext<'_>,
    record: &mut PrimaryRecord,
    resource: &ResourceId,
    node: &NodeId,
) {
    if record.in_sync.insert(node.clone()) {
        let text = format!("replica {resource} on {node} is in sync and can be promoted");
        ctx.emit_event(EventKind::InSync, Some(node), None, text);
    }
}

pub(super) fn mark_out_of_sync(
    ctx: &mut ApplyContext<'_>,
    primary_record: &mut PrimaryRecord,
    resource: &ResourceId,
    node: &NodeId,
) {
    primary_record.rebooted_replicas.remove(node);
    if primary_record.in_sync.remove(node) {
        let text = format!("replica {resource} on {node} is not in sync and cannot be promoted");
        ctx.emit_event(EventKind::InSync, Some(node), None, text);
    }
}

/// Copies what is still true from the record of the previous promotion to the new record. Nodes that may have writes
/// which the new primary lacks are marked as diverged.
fn inherit_primary_record(
    new_record: &mut PrimaryRecord,
    old_record: PrimaryRecord,
    had_all_writes: bool,
    spec: &Spec,
    resource: &ResourceId,
) {
    let is_newest_data_unknown = old_record.is_newest_data_unknown();
    let mut earlier_primaries = old_record.earlier_primaries;
    earlier_primaries.retain(|node| !old_record.joined.contains(node));
    earlier_primaries.extend(old_record.node.clone());
    let mut diverged_nodes = old_record.diverged;
    if !had_all_writes && !planted(Planted::RejoinAfterLoss) {
        if is_newest_data_unknown && let Some(file_set) = spec.files.of_resource(resource) {
            diverged_nodes.extend(file_set.eligible_nodes.keys().cloned());
        }
        // If the last primary is lost for good, an earlier one may have the best copy that is left.
        diverged_nodes.extend(earlier_primaries.iter().cloned().chain(old_record.in_sync));
    }
    diverged_nodes.retain(|node| new_record.node.as_ref() != Some(node));
    if spec.files.tracks_replicas(resource) {
        new_record.joined.retain(|node| !diverged_nodes.contains(node));
    } else {
        // Without `promoteIf`, no replica is known to be in sync. Assume that a replica which follows the new primary
        // has not diverged.
        diverged_nodes.retain(|node| !new_record.joined.contains(node));
    }
    earlier_primaries.retain(|node| !new_record.joined.contains(node) && !diverged_nodes.contains(node));
    new_record.diverged = diverged_nodes;
    new_record.earlier_primaries = earlier_primaries;
    new_record.replication_lost_at = old_record.replication_lost_at;
    new_record.current_until_ms = old_record.current_until_ms;
    new_record.definition = new_record.definition.or(old_record.definition);
}
