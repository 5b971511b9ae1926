//! How file sets, replicated data (`promoteIf`, `rejoin`) and the disks of guests affect scores and restarts.

use crate::index::{NodeIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::score::ScoreSource;
use hafen_model::{FileStatus, NodeId, Reason, ResourceId, Role, Score, Spec};
use hafen_state::{DiskBusyReason, Phase, State};

/// The built-in promotion score of the last primary. A replica that has caught up gets [`IN_SYNC_PROMOTION_SCORE`],
/// which is 50 less. A Location with the usual weight of 100 outweighs that difference, and moves the promoted role
/// back to its node. A weight below 50 only chooses the first primary.
const LAST_PRIMARY_PROMOTION_SCORE: i64 = 100;
const IN_SYNC_PROMOTION_SCORE: i64 = 50;
/// The penalty for a node on which a resource's files are invalid. It outweighs all usual preferences, but does not ban
/// the node.
const INVALID_FILES_PENALTY: i64 = -100_000;

impl<'a> PlanContext<'a> {
    /// Whether this claim's node is the next to apply changed configuration files. Nodes apply them one after the
    /// other. In a clone with `update`, the caller must check that the instance has its turn.
    fn is_next_to_update_files(&self, resource: ResourceIdx, live_claim: &LiveClaim<'_>) -> bool {
        let resource_info = &self.resources[resource];
        if resource_info.clone.is_some_and(|clone| self.spec.updates.contains_key(self.clones[clone].id)) {
            let status = self.state.file_status(self.spec, &resource_info.id.into(), &live_claim.key.node);
            return status == Some(&FileStatus::Outdated);
        }
        let next_node = resource_info
            .next_node_to_update_files
            .get_or_init(|| self.state.next_node_to_reload_files(self.spec, resource_info.id));
        next_node.as_ref() == Some(&live_claim.key.node)
    }

    /// Whether a running instance applies changed files without a restart.
    fn updates_files_in_place(&self, resource: ResourceIdx) -> bool {
        self.resources[resource].file_set.is_some_and(|file_set| file_set.on_change.applies_without_restart())
    }

    pub fn must_reload_files(&self, resource: ResourceIdx, live_claim: &LiveClaim<'_>) -> bool {
        self.is_next_to_update_files(resource, live_claim) && self.updates_files_in_place(resource)
    }

    /// Why a healthy instance must restart: to rejoin its primary, or to apply changed files. None: it need not
    /// restart.
    pub fn file_set_restart_reason(&self, resource: ResourceIdx, live_claim: &LiveClaim<'_>) -> Option<Reason> {
        if let Some(reason) = self.rejoin_reason(resource, live_claim) {
            return Some(reason);
        }
        if matches!(live_claim.claim.phase, Phase::Running | Phase::Demoting)
            && self.is_next_to_update_files(resource, live_claim)
            && !self.updates_files_in_place(resource)
        {
            return Some(Reason::FilesChanged);
        }
        None
    }

    /// Set if a healthy instance must restart to rejoin its primary.
    pub fn rejoin_reason(&self, resource: ResourceIdx, live_claim: &LiveClaim<'_>) -> Option<Reason> {
        let must_restart =
            live_claim.claim.phase == Phase::Running && self.must_restart_to_rejoin(resource, live_claim);
        must_restart.then_some(Reason::Rejoins)
    }

    /// Whether a replica must restart to run its `rejoin` command. This is the case if it needs `rejoin`, may have
    /// started before the last promotion, and a primary is available as the source of data.
    fn must_restart_to_rejoin(&self, resource: ResourceIdx, live_claim: &LiveClaim<'_>) -> bool {
        let id = self.resources[resource].id;
        let claim = live_claim.claim;
        self.needs_rejoin(resource, &live_claim.key.node)
            && self
                .state
                .primaries
                .get(id)
                .is_some_and(|primary| claim.found_by_probe || claim.granted_at < primary.since)
            && self.state.healthy_primary(id).is_some()
    }

    pub fn needs_rejoin(&self, resource: ResourceIdx, node: &NodeId) -> bool {
        let resource_info = &self.resources[resource];
        resource_info.file_set.is_some_and(|file_set| self.state.needs_rejoin(file_set, resource_info.id, node))
    }

    /// Whether this node was the primary until it failed, and another replica is being promoted.
    fn will_need_rejoin(&self, resource: ResourceIdx, node: &NodeId) -> bool {
        let resource_info = &self.resources[resource];
        let Some(record) = self.state.primaries.get(resource_info.id) else { return false };
        resource_info.file_set.is_some_and(|file_set| file_set.rejoin.is_some())
            && record.node.as_ref() == Some(node)
            && !record.demoted
            && self.state.node_being_promoted(resource_info.id).is_some()
    }

    /// How much of each kind of capacity a resource needs. For a running guest, the memory that it was started with
    /// counts, even if its manifest has changed since.
    pub fn utilization(&self, resource: ResourceIdx) -> impl Iterator<Item = (&'a str, i64)> + use<'a> {
        let resource_info = &self.resources[resource];
        let mut memory_difference = 0;
        if let Some(started_guest) = self.state.started_guests.get(resource_info.id)
            && let Some(guest_spec) = self.spec.guests.all.get(resource_info.id)
            && resource_info
                .claims
                .iter()
                .any(|live_claim| !live_claim.is_ending() && !self.nodes[live_claim.node].is_unclean())
        {
            memory_difference = started_guest.memory.0 as i64 - guest_spec.memory.0 as i64;
        }
        let amounts = resource_info.spec.utilization.iter();
        amounts.map(move |(kind, amount)| {
            (kind.as_str(), if kind == "memory" { amount + memory_difference } else { *amount })
        })
    }

    /// The promotion score of the replica on `node`, for resources whose score comes from hafen and not from their
    /// agent. None: the replica is not known to have the data.
    pub fn promotion_score_from_sync_status(&self, resource: ResourceIdx, node: NodeIdx) -> Option<Score> {
        let resource_info = &self.resources[resource];
        let node_id = self.nodes[node].id;
        let is_primary;
        let has_data;
        if let Some(primary) = self.state.primaries.get(resource_info.id) {
            is_primary = primary.node.as_ref() == Some(node_id);
            has_data = self.state.replica_behind_reason(self.spec, resource_info.id, node_id).is_none();
        } else {
            is_primary = resource_info
                .claims
                .iter()
                .any(|live_claim| live_claim.node == node && live_claim.claim.role == Role::Promoted);
            has_data = !resource_info.file_set?.tracks_replicas();
        }
        if is_primary {
            Some(Score::new(LAST_PRIMARY_PROMOTION_SCORE))
        } else if has_data {
            Some(Score::new(IN_SYNC_PROMOTION_SCORE))
        } else {
            None
        }
    }

    /// Calls `sink` with a penalty for each node on which a file set that the resource reads is invalid.
    pub fn visit_invalid_file_penalties(
        &self,
        resource: ResourceIdx,
        sink: &mut impl FnMut(NodeIdx, Score, ScoreSource<'a>),
    ) {
        // With Pacemaker's scoring any negative score bans a node. The penalty must not do that, so skip it.
        if self.quirks.has(Quirk::NegativeScoreBans) {
            return;
        }
        let resource_info = &self.resources[resource];
        for file_set in self.spec.files.read_by(resource_info.id) {
            for (node, node_info) in self.nodes.iter_enumerated() {
                if let Some(reason) = self.state.file_error(self.spec, file_set, node_info.id)
                    && resource_info.claim_on(node).is_none()
                {
                    sink(node, Score::new(INVALID_FILES_PENALTY), ScoreSource::FilesInvalid(reason));
                }
            }
        }
    }

    /// Calls `sink` with a ban for each node on which the resource could damage replicated data or its disks.
    pub fn visit_data_safety_bans(
        &self,
        resource: ResourceIdx,
        sink: &mut impl FnMut(NodeIdx, Score, ScoreSource<'a>),
    ) {
        let resource_info = &self.resources[resource];
        let may_have_disks =
            self.spec.guests.all.contains_key(resource_info.id) || self.spec.volumes.contains_key(resource_info.id);
        if resource_info.file_set.is_none() && !may_have_disks {
            return;
        }
        let disk_busy_reason =
            self.state.disk_busy_reason(self.spec, resource_info.id).filter(
                |disk_busy_reason| match disk_busy_reason {
                    // If the guest that uses the disk was removed from git, it is about to release the disk, so no ban
                    // is needed.
                    DiskBusyReason::InUse { user, .. } => self.resource_indexes.contains_key(user),
                    DiskBusyReason::BeingDestroyed(_) => true,
                },
            );

        for (node, node_info) in self.nodes.iter_enumerated() {
            let live_claim = resource_info.claim_on(node);
            // `rejoin` may discard the replica's data, so it runs only while a primary can supply the data again.
            if self.needs_rejoin(resource, node_info.id)
                && !live_claim.is_some_and(|live_claim| live_claim.claim.is_running())
                && self.state.healthy_primary(resource_info.id).is_none()
            {
                sink(node, Score::NEVER, ScoreSource::RejoinAwaitsPrimary);
            }
            if self.state.has_replica_diverged(self.spec, resource_info.id, node_info.id) {
                sink(node, Score::NEVER, ScoreSource::Diverged);
            }
            if live_claim.is_some() {
                continue;
            }
            if self.will_need_rejoin(resource, node_info.id) {
                sink(node, Score::NEVER, ScoreSource::RejoinAwaitsPrimary);
            }
            if let Some(disk_busy_reason) = disk_busy_reason {
                sink(node, Score::NEVER, ScoreSource::DiskBusy(disk_busy_reason));
            }
            for (disk, _) in self.spec.disks_of(resource_info.id) {
                if let Some(problem) = self.state.disk_unusable_reason(self.spec, resource_info.id, disk, node_info.id)
                {
                    sink(node, Score::NEVER, ScoreSource::DiskReplicaUnusable(disk, problem));
                }
            }
        }
    }
}

/// Whether the files of a resource are still to be written on a node. They may include its systemd unit, so a probe
/// result "not installed" is not final yet.
pub fn are_files_pending(spec: &Spec, state: &State, resource: &ResourceId, node: &NodeId) -> bool {
    let Some(file_set) = spec.files.of_resource(resource).filter(|file_set| file_set.eligible_nodes.contains_key(node))
    else {
        return false;
    };
    state.file_report_record(&resource.into(), node).is_none_or(|record| {
        record.report.stamp != file_set.inputs_digest || record.report.status == FileStatus::Deferred
    })
}
