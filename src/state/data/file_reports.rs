//! What nodes report about their sets of files, and which copy of a service takes changed files over next.
//!
//! The log never holds a rendered text. A report counts only for the stamp of the set and the claim that it names.

use crate::apply::ApplyContext;
use crate::{AssignedPlacement, Claim, ClaimKey, EventKind, Membership, OverrideScope, Phase, Refusal, State};
use hafen_model::{
    Digest, Epoch, FileSetId, FileStatus, Incarnation, InstanceId, LogIndex, MonitorResult, NodeId, ResourceId, Role,
    ServicePlacements, Spec,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub type FileReports = BTreeMap<FileSetId, BTreeMap<NodeId, FileReportRecord>>;

/// How a set stands on a node. Commands of the log contain it: add no field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileReport {
    pub stamp: Digest,
    /// The claim under which the service ran there.
    pub epoch: Option<Epoch>,
    #[serde(rename = "is")]
    pub status: FileStatus,
    /// A text for people. A new one becomes an event.
    pub note: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFileReport {
    pub set: FileSetId,
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The last index that the node had applied when it began to look.
    pub began: LogIndex,
    #[serde(rename = "fit")]
    pub report: FileReport,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileReportRecord {
    #[serde(rename = "fit")]
    pub report: FileReport,
    /// A report that began before this entry is refused.
    pub since: LogIndex,
    /// What has happened since, so that the node must report again.
    #[serde(rename = "voided")]
    pub invalidated_by: Option<InvalidatedBy>,
    /// The resource that reads the set, once its document has left git.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ResourceId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum InvalidatedBy {
    Reload,
    Cleanup,
    /// The resource has left git while it was unmanaged.
    Abandoned,
}

/// A set that is not as the target says, on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsettledFiles<'a> {
    pub file_set: &'a FileSetId,
    pub node: &'a NodeId,
    /// None: the node has yet to report.
    pub status: Option<&'a FileStatus>,
    /// Whether something uses the files there.
    pub in_use: bool,
}

impl UnsettledFiles<'_> {
    /// Whether it passes without anybody's help.
    pub fn is_under_way(&self) -> bool {
        matches!(self.status, None | Some(FileStatus::Outdated | FileStatus::OnTrial))
    }

    /// Whether the target has not taken effect because of it.
    pub fn is_behind(&self) -> bool {
        self.is_under_way() || (self.in_use && !matches!(self.status, Some(FileStatus::Edited(_))))
    }
}

impl std::fmt::Display for UnsettledFiles<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (name, node) = (self.file_set.name(), self.node);
        let cleanup_command = format!("`hafen cleanup {name} --node {node}`");
        write!(f, "the files of {name} on {node} ")?;
        match self.status {
            None => write!(f, "are being brought up to date"),
            Some(FileStatus::Ready) => write!(f, "are in place"),
            Some(FileStatus::Deferred) => write!(f, "change when it starts or stops there"),
            Some(FileStatus::Removed) => write!(f, "are removed"),
            Some(FileStatus::Outdated) => write!(f, "change when it is their turn"),
            Some(FileStatus::OnTrial) => write!(f, "are new, and on trial for a moment"),
            Some(FileStatus::Waiting(dependency)) => {
                write!(f, "wait until {dependency} runs; `hafen why {dependency}`")
            }
            Some(FileStatus::Unfit(reason)) => write!(f, "cannot be used: {reason}"),
            Some(FileStatus::Refused(reason)) => {
                write!(f, "were refused, and the former ones are back: {reason}; {cleanup_command} tries again")
            }
            Some(FileStatus::Edited(path)) => {
                write!(f, "differ from git: {path} was edited by hand; {cleanup_command} puts it back")
            }
        }
    }
}

impl State {
    pub(crate) fn apply_file_report(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        report: &NodeFileReport,
    ) -> Result<(), Refusal> {
        let NodeFileReport { set: file_set, node, incarnation, began, report: file_report } = report;
        self.check_incarnation(node, incarnation)?;
        let previous = self.file_report_record(file_set, node);
        if previous.is_some_and(|previous| *began < previous.since) {
            return Err(Refusal::StaleObservation);
        }
        let previous = previous.map(|previous| previous.report.clone());
        let has_changed = previous
            .as_ref()
            .is_none_or(|previous| (&previous.status, previous.stamp) != (&file_report.status, file_report.stamp));
        if has_changed && !matches!(file_report.status, FileStatus::Ready | FileStatus::Deferred | FileStatus::OnTrial)
        {
            let unsettled = UnsettledFiles { file_set, node, status: Some(&file_report.status), in_use: true };
            ctx.emit_event(EventKind::Files, Some(node), None, unsettled.to_string());
        }
        if !file_report.note.is_empty() && previous.is_none_or(|previous| previous.note != file_report.note) {
            ctx.emit_event(EventKind::Files, Some(node), None, format!("{file_set} on {node}: {}", file_report.note));
        }
        self.store_file_report(file_set, node, file_report.clone(), *began);
        let Some(resource) = file_set.resource() else { return Ok(()) };
        let key = crate::ProbeKey { resource: resource.clone(), node: node.clone() };
        // The unit or the agent may be one of the files.
        if has_changed && self.probes.get(&key).is_some_and(|probe| probe.reading == MonitorResult::NotInstalled) {
            self.probes.remove(&key);
        }
        self.detect_primary(resource);
        Ok(())
    }

    pub fn store_file_report(&mut self, file_set: &FileSetId, node: &NodeId, report: FileReport, since: LogIndex) {
        let nodes = self.file_reports.entry(file_set.clone()).or_default();
        let service = nodes.get(node).and_then(|record| record.service.clone());
        match report.status {
            FileStatus::Removed => nodes.remove(node),
            _ => nodes.insert(node.clone(), FileReportRecord { report, since, invalidated_by: None, service }),
        };
        if nodes.is_empty() {
            self.file_reports.remove(file_set);
        }
    }

    pub(crate) fn invalidate_file_reports(
        &mut self,
        cause: InvalidatedBy,
        is_selected: impl Fn(&FileSetId, &NodeId) -> bool,
    ) {
        for (file_set, nodes) in &mut self.file_reports {
            for (_, record) in nodes.iter_mut().filter(|(node, record)| {
                record.invalidated_by != Some(InvalidatedBy::Abandoned) && is_selected(file_set, node)
            }) {
                (record.since, record.invalidated_by) = (self.index, Some(cause));
            }
        }
    }

    /// The disk of a node is another one now, or is gone.
    pub(crate) fn forget_node_data(&mut self, node: &NodeId) {
        self.file_reports.values_mut().for_each(|nodes| _ = nodes.remove(node));
        self.file_reports.retain(|_, nodes| !nodes.is_empty());
        self.primaries.values_mut().for_each(|primary| primary.forget(node));
    }

    pub fn file_report_record(&self, file_set: &FileSetId, node: &NodeId) -> Option<&FileReportRecord> {
        self.file_reports.get(file_set)?.get(node)
    }

    /// The claim of the service that reads a set on a node.
    pub fn claim_using_files<'a>(
        &'a self,
        file_set: &'a FileSetId,
        node: &NodeId,
    ) -> Option<(&'a ClaimKey, &'a Claim)> {
        self.claims_of(file_set.resource()?).find(|(key, _)| key.node == *node)
    }

    /// How a set of this spec stands on a node. None: the node has yet to report.
    pub fn file_status(&self, spec: &Spec, id: &FileSetId, node: &NodeId) -> Option<&FileStatus> {
        let epoch = self.claim_using_files(id, node).map(|(_, claim)| claim.epoch);
        let stamp = spec
            .files
            .sets
            .get(id)
            .filter(|file_set| file_set.eligible_nodes.contains_key(node))
            .map(|file_set| file_set.stamp);
        match (self.file_report_record(id, node), stamp) {
            (None, None) => Some(&FileStatus::Removed),
            // The service needs the files for its stop. After that they go.
            (Some(record), None) if epoch.is_some() && record.report.epoch == epoch => Some(&FileStatus::Outdated),
            (Some(_), None) if epoch.is_some() => Some(&FileStatus::Deferred),
            (record, stamp) => {
                let report = &record.filter(|record| record.invalidated_by.is_none())?.report;
                (report.stamp == stamp.unwrap_or_default() && report.epoch == epoch).then_some(&report.status)
            }
        }
    }

    /// The last report of a node about this very set, under whatever claim.
    pub fn last_file_status(&self, spec: &Spec, id: &FileSetId, node: &NodeId) -> Option<&FileStatus> {
        let report = &self.file_report_record(id, node)?.report;
        (report.stamp == spec.files.sets.get(id)?.stamp).then_some(&report.status)
    }

    /// Why a node cannot use a set, if it has reported that.
    pub fn file_error(&self, spec: &Spec, id: &FileSetId, node: &NodeId) -> Option<&str> {
        match self.last_file_status(spec, id, node)? {
            FileStatus::Unfit(reason) => Some(reason),
            _ => None,
        }
    }

    /// The resource that reads a set on a node, also after the document of the set has left git.
    pub(crate) fn resource_using_files<'a>(
        &'a self,
        spec: &'a Spec,
        id: &'a FileSetId,
        node: &NodeId,
    ) -> Option<&'a ResourceId> {
        match spec.files.sets.get(id) {
            _ if id.resource().is_some() => id.resource(),
            Some(file_set) => file_set.service.as_ref(),
            None => self.file_report_record(id, node)?.service.as_ref(),
        }
    }

    /// Notes who reads the sets of Files documents that the next spec does not have.
    pub(crate) fn record_file_users(&mut self, next_spec: &Spec) {
        let Some(current_spec) = self.spec().filter(|_| self.feature_level >= crate::STRICT_LEVEL).cloned() else {
            return;
        };
        for (id, file_set) in current_spec.files.sets.iter().filter(|(id, _)| !next_spec.files.sets.contains_key(id)) {
            for record in self.file_reports.get_mut(id).into_iter().flat_map(BTreeMap::values_mut) {
                record.service.clone_from(&file_set.service);
            }
        }
    }

    /// The node whose copy takes changed files over now. Copies do so one after the other, the promoted one last, and
    /// none follows one that failed.
    pub fn next_node_for_files(&self, spec: &Spec, resource: &ResourceId) -> Option<NodeId> {
        let id = FileSetId::from(resource);
        let records = self.file_reports.get(&id)?;
        let placements = self
            .assignment
            .range(InstanceId::plain(resource.clone())..)
            .take_while(|(instance, _)| instance.resource == *resource);
        let placements: Vec<_> = placements
            .map(|(_, assignment)| &assignment.to)
            .filter(|placement| !self.are_files_unmanaged(spec, &id, &placement.node))
            .collect();
        let status_on = |node| self.file_status(spec, &id, node);
        let outdated = placements.iter().filter(|placement| status_on(&placement.node) == Some(&FileStatus::Outdated));
        let next_node = &outdated.min_by_key(|placement| (placement.role == Role::Promoted, &placement.node))?.node;
        let is_steady = |node| {
            let is_running = self
                .claim_using_files(&id, node)
                .is_some_and(|(_, claim)| claim.phase == Phase::Running && claim.failure.is_none());
            // A copy that cannot rejoin may need this very change on the primary.
            let awaits_rejoin =
                spec.files.of_resource(resource).is_some_and(|file_set| self.needs_rejoin(file_set, resource, node));
            awaits_rejoin || is_running && status_on(node).is_some_and(|status| *status != FileStatus::OnTrial)
        };
        let has_refused = |node| matches!(status_on(node), Some(FileStatus::Refused(_)));
        let first_key = ClaimKey { instance: InstanceId::numbered(resource.clone(), 0), node: NodeId::default() };
        let mut history = self.history.range(first_key..).take_while(|(key, _)| key.instance.resource == *resource);
        let accepted_ms = self.target.as_ref().map_or(0, |target| target.accepted_ms);
        let has_failed = records.keys().any(has_refused)
            || history.any(|(key, record)| record.start_failed && record.at_ms >= accepted_ms && !is_steady(&key.node));
        let others_are_steady =
            placements.iter().all(|placement| placement.node == *next_node || is_steady(&placement.node));
        (others_are_steady && !has_failed).then(|| next_node.clone())
    }

    /// Whether a maintenance forbids to touch a set on a node.
    pub fn are_files_unmanaged(&self, spec: &Spec, id: &FileSetId, node: &NodeId) -> bool {
        match self.resource_using_files(spec, id, node) {
            Some(service) => self.is_unmanaged_under(spec, service, node),
            None => self
                .maintenance_overrides()
                .any(|override_| override_.scope == OverrideScope::Cluster || override_.scope.node() == Some(node)),
        }
    }

    /// The sets that are not as the target says, on nodes that could do something about it.
    pub fn unsettled_files(&self) -> Vec<UnsettledFiles<'_>> {
        let Some(spec) = self.spec() else { return Vec::new() };
        let required = spec
            .files
            .sets
            .iter()
            .flat_map(|(id, file_set)| file_set.eligible_nodes.keys().map(move |node| (id, node)));
        let reported = self.file_reports.iter().flat_map(|(id, nodes)| nodes.keys().map(move |node| (id, node)));
        let leftover = reported.filter(|(id, node)| {
            spec.files.sets.get(id).is_none_or(|file_set| !file_set.eligible_nodes.contains_key(*node))
        });
        let unsettled = required.chain(leftover).filter_map(|(file_set, node)| {
            let (status, claim_entry) =
                (self.file_status(spec, file_set, node), self.claim_using_files(file_set, node));
            let is_starting = claim_entry.is_some_and(|(_, claim)| claim.phase == Phase::Starting);
            let status = status.or_else(|| {
                self.last_file_status(spec, file_set, node)
                    .filter(|status| is_starting && matches!(status, FileStatus::Unfit(_)))
            });
            let is_settled = matches!(status, Some(FileStatus::Ready | FileStatus::Deferred));
            let is_online = || self.nodes.get(node).is_some_and(|node| node.membership == Membership::Online);
            let has_failed = claim_entry.is_some_and(|(_, claim)| claim.failure.is_some());
            let in_use = file_set.resource().is_none() || claim_entry.is_some();
            (!is_settled && !has_failed && is_online() && !self.are_files_unmanaged(spec, file_set, node))
                .then_some(UnsettledFiles { file_set, node, status, in_use })
        });
        unsettled.collect()
    }

    /// Where the resources are, as templates see it.
    pub fn resource_placements(&self) -> ServicePlacements {
        resource_placements_of(
            self.assignment.iter().map(|(instance, assignment)| (instance, &assignment.to)),
            |instance, placement| {
                let claim = self.claims.get(&ClaimKey { instance: instance.clone(), node: placement.node.clone() });
                claim.is_some_and(|claim| claim.is_running() && claim.role == placement.role)
            },
        )
    }
}

/// The places that follow from an assignment.
pub fn resource_placements_of<'a>(
    assigned: impl Iterator<Item = (&'a InstanceId, &'a AssignedPlacement)>,
    has_arrived: impl Fn(&InstanceId, &AssignedPlacement) -> bool,
) -> ServicePlacements {
    let mut placements = ServicePlacements::new();
    for (instance, placement) in assigned {
        let resource_placement = placements.entry(instance.resource.clone()).or_default();
        if placement.role != Role::Unpromoted && has_arrived(instance, placement) {
            resource_placement.node.get_or_insert_with(|| placement.node.clone());
        }
        if let Err(index) = resource_placement.nodes.binary_search(&placement.node) {
            resource_placement.nodes.insert(index, placement.node.clone());
        }
    }
    placements
}
