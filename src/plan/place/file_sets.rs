//! What files, `promoteIf`, `rejoin` and the disks of guests mean for the plan.

use crate::index::{NodeIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::score::ScoreSource;
use hafen_model::{FileStatus, NodeId, Reason, ResourceId, Role, Score, Spec};
use hafen_state::{BusyDisk, Phase, State};

/// The promotion scores of the last primary and of a copy that has caught up. A Location with the usual weight of 100
/// outweighs the difference and brings the role back; a small weight only names the first primary.
const PRIMARY_SCORE: i64 = 100;
const IN_SYNC_SCORE: i64 = 50;
/// A node whose files are unfit comes after all usual preferences.
const INVALID_FILES_SCORE: i64 = -100_000;

impl<'a> PlanContext<'a> {
    /// Whether the running copy on this node takes changed files over now: true without a stop, false by a restart.
    fn updates_files_in_place(&self, resource: ResourceIdx, live_claim: &LiveClaim<'_>) -> Option<bool> {
        let resource_info = &self.resources[resource];
        let updating_node =
            resource_info.file_update_node.get_or_init(|| self.state.next_node_for_files(self.spec, resource_info.id));
        (updating_node.as_ref() == Some(&live_claim.key.node))
            .then(|| resource_info.file_set.is_some_and(|file_set| file_set.on_change.is_in_place()))
    }

    pub fn must_reload_files(&self, resource: ResourceIdx, live_claim: &LiveClaim<'_>) -> bool {
        self.updates_files_in_place(resource, live_claim) == Some(true)
    }

    /// Why a copy that is well must be restarted.
    pub fn file_set_restart_reason(&self, resource: ResourceIdx, live_claim: &LiveClaim<'_>) -> Option<Reason> {
        let (resource_info, claim) = (&self.resources[resource], live_claim.claim);
        let missed_promotion = || {
            self.state
                .primaries
                .get(resource_info.id)
                .is_some_and(|primary| claim.found_by_probe || claim.granted_at < primary.since)
        };
        match claim.phase {
            Phase::Running
                if self.needs_rejoin(resource, &live_claim.key.node)
                    && missed_promotion()
                    && self.state.serving_primary(resource_info.id).is_some() =>
            {
                Some(Reason::Rejoins)
            }
            Phase::Running | Phase::Demoting if self.updates_files_in_place(resource, live_claim) == Some(false) => {
                Some(Reason::FilesChanged)
            }
            _ => None,
        }
    }

    fn needs_rejoin(&self, resource: ResourceIdx, node: &NodeId) -> bool {
        let resource_info = &self.resources[resource];
        resource_info.file_set.is_some_and(|file_set| self.state.needs_rejoin(file_set, resource_info.id, node))
    }

    /// How much of each kind of capacity a resource needs. A guest keeps the memory with which it was started.
    pub fn utilization(&self, resource: ResourceIdx) -> impl Iterator<Item = (&'a str, i64)> + use<'a> {
        let resource_info = &self.resources[resource];
        let keeps_running = || {
            resource_info
                .claims
                .iter()
                .any(|live_claim| !live_claim.is_ending() && !self.nodes[live_claim.node].is_unclean())
        };
        let extra_memory =
            match self.state.started_guests.get(resource_info.id).zip(self.spec.guests.all.get(resource_info.id)) {
                Some((started_guest, guest_spec)) if keeps_running() => {
                    started_guest.memory.0 as i64 - guest_spec.memory.0 as i64
                }
                Some(_) | None => 0,
            };
        let amounts = resource_info.spec.utilization.iter();
        amounts
            .map(move |(kind, amount)| (kind.as_str(), if kind == "memory" { amount + extra_memory } else { *amount }))
    }

    /// None: nothing says that the copy on this node has the data.
    pub fn builtin_promotion_score(&self, resource: ResourceIdx, node: NodeIdx) -> Option<Score> {
        let (resource_info, node_id) = (&self.resources[resource], self.nodes[node].id);
        let (is_primary, has_data) = match self.state.primaries.get(resource_info.id) {
            Some(primary) => (
                primary.node.as_ref() == Some(node_id),
                self.state.behind_reason(self.spec, resource_info.id, node_id).is_none(),
            ),
            None => (
                resource_info
                    .claims
                    .iter()
                    .any(|live_claim| live_claim.node == node && live_claim.claim.role == Role::Promoted),
                resource_info.file_set?.promote_if.is_none(),
            ),
        };
        is_primary.then_some(PRIMARY_SCORE).or(has_data.then_some(IN_SYNC_SCORE)).map(Score::new)
    }

    /// Passes to the sink what speaks against starting a resource on each node.
    pub fn visit_file_and_disk_parts(
        &self,
        resource: ResourceIdx,
        sink: &mut impl FnMut(NodeIdx, Score, ScoreSource<'a>),
    ) {
        let resource_info = &self.resources[resource];
        // With Pacemaker's scoring a negative sum would bar the node.
        for file_set in self.spec.files.read_by(resource_info.id).filter(|_| !self.quirks.has(Quirk::NegativeScoreBans))
        {
            for (node, node_info) in self.nodes.iter_enumerated() {
                let reason = self.state.file_error(self.spec, file_set, node_info.id);
                if let Some(reason) =
                    reason.filter(|_| !resource_info.claims.iter().any(|live_claim| live_claim.node == node))
                {
                    sink(node, Score::new(INVALID_FILES_SCORE), ScoreSource::FilesInvalid(reason));
                }
            }
        }
        if resource_info.file_set.is_none() {
            return;
        }
        // A guest that has left git is about to let go of its disks.
        let stays_busy = |busy_disk: &BusyDisk<'_>| match busy_disk {
            BusyDisk::InUse { user, .. } => self.resource_indexes.contains_key(user),
            BusyDisk::BeingDestroyed(_) => true,
        };
        let busy_disk = self.state.busy_disk(self.spec, resource_info.id).filter(stays_busy);
        for (node, node_info) in self.nodes.iter_enumerated() {
            let claim = resource_info
                .claims
                .iter()
                .find(|live_claim| live_claim.node == node)
                .map(|live_claim| live_claim.claim);
            // `rejoin` may throw data away, so it never runs without a primary to get them from.
            if self.needs_rejoin(resource, node_info.id)
                && !claim.is_some_and(|claim| claim.is_running())
                && self.state.serving_primary(resource_info.id).is_none()
            {
                sink(node, Score::NEVER, ScoreSource::AwaitsPrimary);
            }
            if self.state.has_diverged(self.spec, resource_info.id, node_info.id) {
                sink(node, Score::NEVER, ScoreSource::Diverged);
            }
            if let Some(busy_disk) = busy_disk.filter(|_| claim.is_none()) {
                sink(node, Score::NEVER, ScoreSource::DiskBusy(busy_disk));
            }
            let replicated_disks = self
                .spec
                .guests
                .all
                .get(resource_info.id)
                .filter(|_| claim.is_none())
                .into_iter()
                .flat_map(|guest| guest.replicated_disks());
            for (disk, problem) in replicated_disks
                .filter_map(|disk| Some((disk, self.state.disks.get(disk)?.unusable_reason(node_info.id)?)))
            {
                sink(node, Score::NEVER, ScoreSource::DiskReplicaUnusable(disk, problem));
            }
        }
    }
}

/// Whether the files of a resource are still to come on a node. Its unit may be among them, so "not installed" says
/// nothing yet.
pub fn are_files_pending(spec: &Spec, state: &State, resource: &ResourceId, node: &NodeId) -> bool {
    let Some(file_set) = spec.files.of_resource(resource).filter(|file_set| file_set.eligible_nodes.contains_key(node))
    else {
        return false;
    };
    state
        .file_report_record(&resource.into(), node)
        .is_none_or(|record| record.report.stamp != file_set.stamp || record.report.status == FileStatus::Deferred)
}
