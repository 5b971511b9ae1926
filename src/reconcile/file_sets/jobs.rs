//! A job checks one file set and updates its files. This module records what a job depends on, and decides whether its
//! result is still valid.

use crate::context::Context;
use hafen_files::{FileJobResult, ServiceActivity};
use hafen_model::planted::{Planted, planted};
use hafen_model::{
    Digest, Epoch, FileSet, FileSetId, FileStatus, LogIndex, NodeId, OnChange, ResourceId, Role, ServicePlacements,
};
use hafen_plan::StepKind;
use hafen_state::{Claim, FileReport, FileReportRecord, NodeFileReport, Phase, ProbeKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The inputs of a job on a file set. If one of them changes, the job's result is outdated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileJobInputs {
    /// The digest of everything in the target commit that the file set depends on. The default digest means that the
    /// file set must be removed from this node.
    pub wanted_digest: Digest,
    /// What the service that reads the file set is doing on this node.
    pub activity: ServiceActivity,
    /// This node's claim on the service that reads the file set.
    claim: Option<ClaimVersion>,
    /// Whether the service has rejected this version of the files on some node. Only set while the service does not run
    /// here.
    pub are_files_rejected_anywhere: bool,
}

/// Identifies a claim and its last change, so that any change of the claim can be detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ClaimVersion {
    epoch: Epoch,
    changed_at: LogIndex,
}

#[derive(Debug, Clone)]
pub(super) struct StartedFileJob {
    pub inputs: FileJobInputs,
    pub state_index: LogIndex,
    pub started_at: Duration,
    /// Where the services ran when the job began. After the job has ended, this is updated at each check for moved
    /// services.
    pub placements: Arc<ServicePlacements>,
    /// The claims on this node when the job began.
    pub claim_epochs: BTreeMap<ResourceId, Epoch>,
    /// The other nodes on which the files were known to work when the job began.
    pub nodes_with_working_files: BTreeSet<NodeId>,
}

#[derive(Debug, Clone)]
pub(super) struct FinishedFileJob {
    pub start_info: StartedFileJob,
    pub result: FileJobResult,
    pub next_check_at: Duration,
    /// When a service that the templates refer to first moved after this job. None: no such service has moved.
    pub dependency_moved_at: Option<Duration>,
}

impl FileJobInputs {
    /// The inputs of a job that would begin now. Returns `None` if the file set must not be touched now.
    pub fn current(cx: &Context, id: &FileSetId) -> Option<Self> {
        let spec = cx.state.spec()?;
        if cx.is_isolated() || cx.state.are_files_unmanaged(spec, id, cx.node()) {
            return None;
        }
        let claim = cx.state.claim_using_files(id, cx.node()).map(|(_, claim)| claim);
        let file_set = spec.files.sets.get(id);
        // The digest of the wanted version. It is `None` if the target commit does not want the file set on this node.
        let wanted_digest = file_set
            .filter(|file_set| file_set.eligible_nodes.contains_key(cx.node()))
            .map(|file_set| file_set.inputs_digest);
        if wanted_digest.is_none() && claim.is_some() {
            // The target commit removes the files, but the service still has a claim here and needs them to stop. So do
            // not remove them yet.
            return None;
        }
        let activity = if file_set.is_some_and(|file_set| is_service_about_to_stop(cx, id, file_set)) {
            ServiceActivity::Busy
        } else if let Some(claim) = claim {
            service_activity_from_claim(claim)
        } else if wanted_digest.is_some() && is_resource_unprobed(cx, id) {
            ServiceActivity::Unknown
        } else {
            ServiceActivity::Idle
        };
        Some(Self {
            wanted_digest: wanted_digest.unwrap_or_default(),
            activity,
            claim: claim.map(|claim| ClaimVersion { epoch: claim.epoch, changed_at: claim.changed_at }),
            are_files_rejected_anywhere: activity == ServiceActivity::Idle
                && wanted_digest.is_some_and(|wanted_digest| are_files_rejected_anywhere(cx, id, wanted_digest)),
        })
    }
}

impl FinishedFileJob {
    /// Whether the result of this job is still valid. The caller has checked that the job was for the wanted version of
    /// the files. `report_record` is this node's committed report about the file set.
    pub fn is_valid(
        &self,
        cx: &Context,
        current_inputs: &FileJobInputs,
        report_record: Option<&FileReportRecord>,
    ) -> bool {
        if self.has_awaited_service_stopped(cx) {
            return false;
        }
        // While the service is starting, stopping or failed, a new job would have to leave its files alone. So keep the
        // result of this job.
        if current_inputs.activity == ServiceActivity::Busy {
            return true;
        }
        self.start_info.inputs == *current_inputs
            && report_record.is_none_or(|report_record| report_record.since <= self.start_info.state_index)
    }

    /// The report about this job's result. Returns `None` if an equal report is already committed.
    pub fn file_report_if_changed(
        &self,
        cx: &Context,
        id: &FileSetId,
        report_record: Option<&FileReportRecord>,
    ) -> Option<NodeFileReport> {
        let report = FileReport {
            stamp: self.start_info.inputs.wanted_digest,
            epoch: self.start_info.inputs.claim.map(|claim| claim.epoch),
            status: self.result.status.clone(),
            note: self.result.note.clone(),
        };
        if report_record
            .is_some_and(|report_record| report_record.invalidated_by.is_none() && report_record.report == report)
        {
            return None;
        }
        Some(NodeFileReport {
            set: id.clone(),
            node: cx.node().clone(),
            incarnation: cx.incarnation().clone(),
            began: self.start_info.state_index,
            report,
        })
    }

    /// Whether this job had to keep old files because a running service used them, and that service's claim has ended
    /// since.
    pub fn has_awaited_service_stopped(&self, cx: &Context) -> bool {
        let Some(service) = &self.result.resource_to_stop_first else { return false };
        let epoch = cx.state.claim_on(service, cx.node()).map(|claim| claim.epoch);
        epoch != self.start_info.claim_epochs.get(service).copied()
    }

    /// Whether a service that the templates refer to has moved since `start_info.placements` was recorded.
    pub fn has_referenced_service_moved(&self, placements: &ServicePlacements) -> bool {
        let previous_placements = &self.start_info.placements;
        self.result
            .placement_dependencies
            .iter()
            .any(|service| previous_placements.get(service) != placements.get(service))
    }

    /// Whether the files have passed their trial on another node since this job began, so that a new job may drop the
    /// previous version.
    pub fn may_drop_previous_files(&self, cx: &Context, id: &FileSetId) -> bool {
        self.result.keeps_previous_files
            && self.result.status != FileStatus::OnTrial
            && !nodes_with_working_files(cx, id).is_subset(&self.start_info.nodes_with_working_files)
    }

    /// Whether it is known that the installed files still need an update.
    pub fn is_outdated(&self) -> bool {
        let awaits_first_files =
            !self.result.has_installable_files && matches!(self.result.status, FileStatus::Waiting(_));
        self.dependency_moved_at.is_some() || self.result.resource_to_stop_first.is_some() || awaits_first_files
    }
}

fn service_activity_from_claim(claim: &Claim) -> ServiceActivity {
    if claim.phase == Phase::Running && claim.failure.is_none() {
        ServiceActivity::Runs(claim.role)
    } else {
        ServiceActivity::Busy
    }
}

/// Whether a file set belongs to a resource that this boot has not probed yet.
fn is_resource_unprobed(cx: &Context, id: &FileSetId) -> bool {
    let Some(resource) = id.resource() else { return false };
    let key = ProbeKey { resource: resource.clone(), node: cx.node().clone() };
    cx.state.probes.get(&key).is_none_or(|probe| probe.incarnation.boot != cx.incarnation().boot)
}

/// Whether the service that reads a file set is about to be stopped on this node, and a job would change its files
/// before that stop.
fn is_service_about_to_stop(cx: &Context, id: &FileSetId, file_set: &FileSet) -> bool {
    let service = match id.resource() {
        Some(resource) if file_set.on_change == OnChange::Ignore => Some(resource),
        Some(_) => None,
        None => file_set.service.as_ref(),
    };
    let Some(service) = service else { return false };
    if !cx.is_claimed_here(service) {
        return false;
    }
    cx.graph.steps().any(|step| {
        step.kind == StepKind::Stop && step.key.node == *cx.node() && step.key.instance.resource == *service
    })
}

/// The other nodes on which the service has passed its trial with the target's version of a file set. Empty if it has
/// rejected that version anywhere. This is not among the [`FileJobInputs`], because a failover changes it and must not
/// wait for a job. A new node only brings the next periodic check forward.
pub(super) fn nodes_with_working_files(cx: &Context, id: &FileSetId) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    let (Some(spec), Some(target), Some(resource)) = (cx.state.spec(), &cx.state.target, id.resource()) else {
        return nodes;
    };
    let Some(file_set) = spec.files.sets.get(id) else { return nodes };
    if are_files_rejected_anywhere(cx, id, file_set.inputs_digest) || planted(Planted::StandbyKeepsPreviousFiles) {
        return nodes;
    }
    for (key, claim) in cx.state.claims_of(resource) {
        // With `onChange: Ignore`, a node reports its files as ready before the service has read them.
        let has_read_files =
            file_set.on_change != OnChange::Ignore || (claim.granted_at > target.accepted_at && !claim.found_by_probe);
        if key.node != *cx.node()
            && matches!(service_activity_from_claim(claim), ServiceActivity::Runs(Role::Started | Role::Promoted))
            && has_read_files
            && cx.state.file_status(spec, id, &key.node) == Some(&FileStatus::Ready)
        {
            nodes.insert(key.node.clone());
        }
    }
    nodes
}

fn are_files_rejected_anywhere(cx: &Context, id: &FileSetId, files_digest: Digest) -> bool {
    let Some(report_records) = cx.state.file_reports.get(id) else { return false };
    report_records.values().any(|report_record| {
        report_record.report.stamp == files_digest && matches!(report_record.report.status, FileStatus::Refused(_))
    })
}
