//! What nodes report about their file sets, and which instance of a service loads changed files next.
//!
//! The log never holds the content of a rendered file. A report is valid only for one version of the file set
//! (identified by its digest) and for one claim.

use crate::apply::ApplyContext;
use crate::deploy::changed_fields::with_changed_fields;
use crate::{AssignedPlacement, Claim, ClaimKey, EventKind, Feature, OverrideScope, Phase, Refusal, State};
use hafen_model::compat::FailureText;
use hafen_model::{
    ActionKind, Digest, Epoch, FileSetId, FileStatus, Incarnation, InstanceId, LogIndex, MonitorResult, NodeId,
    ResourceId, Role, ServicePlacements, Spec,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub type FileReports = BTreeMap<FileSetId, BTreeMap<NodeId, FileReportRecord>>;

/// The status of a file set on a node.
///
/// Commands in the log contain this type, so a new field would change their format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileReport {
    /// The digest that identifies the version of the file set that the node checked.
    pub stamp: Digest,
    /// The epoch of the claim under which the service ran on the node. None if it had no claim there.
    pub epoch: Option<Epoch>,
    #[serde(rename = "is")]
    pub status: FileStatus,
    /// A message for operators. It is emitted as an event whenever it changes.
    pub note: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFileReport {
    /// The file set that the report is about.
    pub set: FileSetId,
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The index of the last log entry that the node had applied when it began to check the files.
    pub began: LogIndex,
    #[serde(rename = "fit")]
    pub report: FileReport,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileReportRecord {
    #[serde(rename = "fit")]
    pub report: FileReport,
    /// A new report is refused if its check began before the log entry with this index.
    pub since: LogIndex,
    /// The event that has made the report outdated, if any. The node must then report again.
    #[serde(rename = "voided")]
    pub invalidated_by: Option<FileReportInvalidation>,
    /// The resource that reads the file set. It is stored here when the `Files` manifest is removed from git.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ResourceId>,
}

impl FileReportRecord {
    /// The reported status, if the report is still valid and matches the file set's digest and the claim's epoch.
    fn status_for(&self, stamp: Digest, epoch: Option<Epoch>) -> Option<&FileStatus> {
        let is_current = self.invalidated_by.is_none() && self.report.stamp == stamp && self.report.epoch == epoch;
        is_current.then_some(&self.report.status)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileReportInvalidation {
    Reload,
    Cleanup,
    /// The resource was removed from git while it was unmanaged, or the removed file set had no files.
    Abandoned,
}

/// A file set that differs from the target on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutOfDateFileSet<'a> {
    pub file_set: &'a FileSetId,
    pub node: &'a NodeId,
    /// The status that the node reported. None if it has not reported yet.
    pub status: Option<&'a FileStatus>,
    /// Whether the files are in use on the node.
    pub in_use: bool,
    /// What a monitor has found on the node since the commit. The node restores the files later, and has forgotten it.
    pub monitor_failure: Option<&'a str>,
    /// For refused files: what the commit on trial has changed.
    pub changed_fields: Vec<String>,
}

impl OutOfDateFileSet<'_> {
    /// Whether the files will reach the target's version without an operator's help.
    pub fn is_under_way(&self) -> bool {
        matches!(self.status, None | Some(FileStatus::Outdated | FileStatus::OnTrial))
    }

    /// Whether the files cannot be used or were rejected, which no waiting changes.
    pub fn needs_operator(&self) -> bool {
        matches!(self.status, Some(FileStatus::Unfit(_) | FileStatus::Refused(_)))
    }

    /// Whether these files keep the target from counting as fully applied.
    pub fn is_behind(&self) -> bool {
        self.is_under_way() || (self.in_use && !matches!(self.status, Some(FileStatus::Edited(_))))
    }

    /// The state of the files, without advice.
    pub fn description(&self) -> String {
        let name = self.file_set.name();
        let node = self.node;
        let config = format!("config of {name} on {node}");
        let update = format!("config update for {name} on {node}");
        match self.status {
            None => format!("{update} is in progress"),
            Some(FileStatus::Ready) => format!("{config} is up to date"),
            Some(FileStatus::Deferred) => format!("{update} is deferred until {name} starts or stops there"),
            Some(FileStatus::Removed) => format!("{config} was removed"),
            Some(FileStatus::Outdated) => format!("{update} is queued"),
            Some(FileStatus::OnTrial) => format!("new config applied on {node}; watching {name} for failures"),
            Some(FileStatus::Waiting(dependency)) => format!("{update} is waiting for {dependency} to start"),
            Some(FileStatus::Unfit(reason)) => format!("{config} cannot be applied: {reason}"),
            Some(FileStatus::Refused(reason)) => {
                let failure = self.monitor_failure.map(|failure| format!(": {failure}")).unwrap_or_default();
                let text = format!("{update} failed, so the previous files are back: {reason}{failure}");
                with_changed_fields(&text, &self.changed_fields)
            }
            Some(FileStatus::Edited(path)) => format!("{config} differs from git: {path} was edited by hand"),
        }
    }

    /// What an operator can do, with each command in backticks. None if nothing is wrong.
    pub fn next_step(&self) -> Option<String> {
        let name = self.file_set.name();
        let node = self.node;
        let cleanup_command = format!("`hafen cleanup {name} --node {node}`");
        let fix_on_node = format!("fix the cause on {node}, then run {cleanup_command}");
        match self.status? {
            FileStatus::Ready
            | FileStatus::Deferred
            | FileStatus::Removed
            | FileStatus::Outdated
            | FileStatus::OnTrial => None,
            FileStatus::Waiting(dependency) => Some(format!("`hafen why {dependency}`")),
            FileStatus::Refused(_) if self.file_set.resource().is_some() => Some(format!(
                "read `hafen logs {name} --node {node}`. The commit is still deployed. If its config is wrong, push a \
                 fix. Otherwise {fix_on_node}"
            )),
            FileStatus::Unfit(_) | FileStatus::Refused(_) => {
                Some(format!("if the cause is in git, push a fix. Otherwise {fix_on_node}"))
            }
            FileStatus::Edited(_) => Some(format!("restore it with {cleanup_command}")),
        }
    }
}

impl std::fmt::Display for OutOfDateFileSet<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.description())?;
        match self.next_step() {
            Some(next_step) => write!(f, ". Next: {next_step}"),
            None => Ok(()),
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
        self.check_current_daemon_run(node, incarnation)?;
        let previous_report = self.file_report_record(file_set, node);
        if previous_report.is_some_and(|previous_report| *began < previous_report.since) {
            return Err(Refusal::StaleObservation);
        }
        let previous_report = previous_report.map(|previous_report| previous_report.report.clone());
        let has_changed = previous_report.as_ref().is_none_or(|previous_report| {
            previous_report.status != file_report.status || previous_report.stamp != file_report.stamp
        });
        if has_changed && !matches!(file_report.status, FileStatus::Ready | FileStatus::Deferred | FileStatus::OnTrial)
        {
            let out_of_date_set = OutOfDateFileSet {
                file_set,
                node,
                status: Some(&file_report.status),
                in_use: true,
                monitor_failure: None,
                changed_fields: Vec::new(),
            };
            ctx.emit_event(EventKind::Files, Some(node), None, out_of_date_set.to_string());
        }
        if !file_report.note.is_empty()
            && previous_report.is_none_or(|previous_report| previous_report.note != file_report.note)
        {
            let text = format!("config of {} on {node}: {}", file_set.name(), file_report.note);
            ctx.emit_event(EventKind::Files, Some(node), None, text);
        }
        self.store_file_report(file_set, node, file_report.clone(), *began);
        let Some(resource) = file_set.resource() else { return Ok(()) };
        let probe_key = crate::ProbeKey { resource: resource.clone(), node: node.clone() };
        // The probe found the agent or systemd unit not installed. The changed files may have installed it, so probe
        // again.
        if has_changed && self.probes.get(&probe_key).is_some_and(|probe| probe.reading == MonitorResult::NotInstalled)
        {
            self.probes.remove(&probe_key);
        }
        self.detect_unrecorded_promotion(resource);
        Ok(())
    }

    /// Stores the report of a node, or deletes its record if the files are removed.
    pub fn store_file_report(&mut self, file_set: &FileSetId, node: &NodeId, report: FileReport, since: LogIndex) {
        let records_by_node = self.file_reports.entry(file_set.clone()).or_default();
        let service = records_by_node.get(node).and_then(|stored_report| stored_report.service.clone());
        match report.status {
            FileStatus::Removed => records_by_node.remove(node),
            _ => {
                records_by_node.insert(node.clone(), FileReportRecord { report, since, invalidated_by: None, service })
            }
        };
        if records_by_node.is_empty() {
            self.file_reports.remove(file_set);
        }
    }

    /// Makes the selected nodes report on the selected file sets again.
    pub(crate) fn invalidate_file_reports(
        &mut self,
        cause: FileReportInvalidation,
        is_selected: impl Fn(&FileSetId, &NodeId) -> bool,
    ) {
        for (file_set, records_by_node) in &mut self.file_reports {
            for (node, stored_report) in records_by_node {
                if stored_report.invalidated_by != Some(FileReportInvalidation::Abandoned)
                    && is_selected(file_set, node)
                {
                    stored_report.since = self.index;
                    stored_report.invalidated_by = Some(cause);
                }
            }
        }
    }

    /// Forgets the files and replicas on a node whose disk was replaced or is gone.
    pub(crate) fn forget_files_and_replicas_on(&mut self, node: &NodeId) {
        for records_by_node in self.file_reports.values_mut() {
            records_by_node.remove(node);
        }
        self.file_reports.retain(|_, records_by_node| !records_by_node.is_empty());
        for primary in self.primaries.values_mut() {
            primary.forget(node);
        }
    }

    pub fn file_report_record(&self, file_set: &FileSetId, node: &NodeId) -> Option<&FileReportRecord> {
        self.file_reports.get(file_set)?.get(node)
    }

    /// The claim of the service that reads a file set on a node.
    pub fn claim_using_files<'a>(
        &'a self,
        file_set: &'a FileSetId,
        node: &NodeId,
    ) -> Option<(&'a ClaimKey, &'a Claim)> {
        self.claims_of(file_set.resource()?).find(|(key, _)| key.node == *node)
    }

    /// The status of a file set of this spec on a node. None: the node has yet to report.
    pub fn file_status(&self, spec: &Spec, file_set_id: &FileSetId, node: &NodeId) -> Option<&FileStatus> {
        let epoch = self.claim_using_files(file_set_id, node).map(|(_, claim)| claim.epoch);
        let stored_report = self.file_report_record(file_set_id, node);
        if let Some(file_set) = spec.files.sets.get(file_set_id)
            && file_set.eligible_nodes.contains_key(node)
        {
            return stored_report?.status_for(file_set.inputs_digest, epoch);
        }
        // From here on, the file set is not meant to be on this node: the spec lacks the set, or the node is not
        // eligible.
        let Some(stored_report) = stored_report else { return Some(&FileStatus::Removed) };
        if epoch.is_none() {
            return stored_report.status_for(Digest::default(), None);
        }
        // The service still runs here and needs the files to stop. They are removed after it has stopped.
        if stored_report.report.epoch == epoch { Some(&FileStatus::Outdated) } else { Some(&FileStatus::Deferred) }
    }

    /// The last status that a node reported for this spec's version of the file set. Unlike [`State::file_status`], it
    /// ignores under which claim the report was made.
    pub fn last_file_status(&self, spec: &Spec, file_set_id: &FileSetId, node: &NodeId) -> Option<&FileStatus> {
        let report = &self.file_report_record(file_set_id, node)?.report;
        (report.stamp == spec.files.sets.get(file_set_id)?.inputs_digest).then_some(&report.status)
    }

    /// Why a node cannot use a file set, if it has reported an error.
    pub fn file_error(&self, spec: &Spec, file_set_id: &FileSetId, node: &NodeId) -> Option<&str> {
        match self.last_file_status(spec, file_set_id, node)? {
            FileStatus::Unfit(reason) => Some(reason),
            _ => None,
        }
    }

    /// The resource that reads a file set on a node. This also works after the file set was removed from git.
    pub(crate) fn resource_using_files<'a>(
        &'a self,
        spec: &'a Spec,
        file_set_id: &'a FileSetId,
        node: &NodeId,
    ) -> Option<&'a ResourceId> {
        if let Some(resource) = file_set_id.resource() {
            return Some(resource);
        }
        match spec.files.sets.get(file_set_id) {
            Some(file_set) => file_set.service.as_ref(),
            None => self.file_report_record(file_set_id, node)?.service.as_ref(),
        }
    }

    /// For each file set that the next spec removes, records which resource reads it.
    pub(crate) fn record_owners_of_removed_files(&mut self, next_spec: &Spec) {
        let Some(current_spec) = self.spec_if_has(Feature::ExtendedFileSets).cloned() else {
            return;
        };
        for (file_set_id, file_set) in
            current_spec.files.sets.iter().filter(|(file_set_id, _)| !next_spec.files.sets.contains_key(file_set_id))
        {
            for stored_report in self.file_reports.get_mut(file_set_id).into_iter().flat_map(BTreeMap::values_mut) {
                stored_report.service.clone_from(&file_set.service);
                // A set that held only a health check has nothing that a restart would have to release.
                if file_set.has_only_health_check() && stored_report.report.status == FileStatus::Ready {
                    stored_report.report.epoch = None;
                    stored_report.since = self.index;
                    stored_report.invalidated_by = Some(FileReportInvalidation::Abandoned);
                }
            }
        }
    }

    /// The node whose instance may load changed files now. Instances load them one at a time, and the promoted one is
    /// last. If one instance fails with the new files, no further instance loads them. A clone with `update` follows
    /// the turns of the planner instead.
    pub fn next_node_to_reload_files(&self, spec: &Spec, resource: &ResourceId) -> Option<NodeId> {
        let file_set_id = FileSetId::from(resource);
        let records_by_node = self.file_reports.get(&file_set_id)?;
        let mut placements = Vec::new();
        for (instance, assignment) in self.assignment.range(InstanceId::plain(resource.clone())..) {
            if instance.resource != *resource {
                break;
            }
            if !self.are_files_unmanaged(spec, &file_set_id, &assignment.to.node) {
                placements.push(&assignment.to);
            }
        }
        let next_placement = placements
            .iter()
            .filter(|placement| self.file_status(spec, &file_set_id, &placement.node) == Some(&FileStatus::Outdated))
            .min_by_key(|placement| (placement.role == Role::Promoted, &placement.node))?;
        let has_refused = records_by_node
            .keys()
            .any(|node| matches!(self.file_status(spec, &file_set_id, node), Some(FileStatus::Refused(_))));
        if has_refused || self.has_start_failed_since_commit(spec, resource, &file_set_id) {
            return None;
        }
        for placement in &placements {
            if placement.node != next_placement.node
                && !self.allows_next_file_update(spec, resource, &file_set_id, &placement.node)
            {
                return None;
            }
        }
        Some(next_placement.node.clone())
    }

    /// Whether an instance of a clone failed to start since the target was accepted, and has not recovered.
    fn has_start_failed_since_commit(&self, spec: &Spec, resource: &ResourceId, file_set_id: &FileSetId) -> bool {
        let accepted_ms = self.target.as_ref().map_or(0, |target| target.accepted_ms);
        let first_key = ClaimKey { instance: InstanceId::numbered(resource.clone(), 0), node: NodeId::default() };
        let mut history = self.history.range(first_key..).take_while(|(key, _)| key.instance.resource == *resource);
        history.any(|(key, instance_history)| {
            instance_history.start_failed
                && instance_history.at_ms >= accepted_ms
                && !self.allows_next_file_update(spec, resource, file_set_id, &key.node)
        })
    }

    /// Whether the instance on this node lets the next instance load changed files. Normally it must be healthy, and
    /// must have finished the trial period of its own new files.
    fn allows_next_file_update(
        &self,
        spec: &Spec,
        resource: &ResourceId,
        file_set_id: &FileSetId,
        node: &NodeId,
    ) -> bool {
        // A replica that still has to run its `rejoin` command must not block the update. That command may succeed only
        // after the primary has loaded the new files.
        if spec.files.of_resource(resource).is_some_and(|file_set| self.needs_rejoin(file_set, resource, node)) {
            return true;
        }
        self.claim_using_files(file_set_id, node).is_some_and(|(_, claim)| claim.is_running_and_idle())
            && self.file_status(spec, file_set_id, node).is_some_and(|status| *status != FileStatus::OnTrial)
    }

    /// Whether a maintenance forbids changes to a file set on a node.
    pub fn are_files_unmanaged(&self, spec: &Spec, file_set_id: &FileSetId, node: &NodeId) -> bool {
        match self.resource_using_files(spec, file_set_id, node) {
            Some(service) => self.is_unmanaged_in_spec(spec, service, node),
            None => self
                .maintenance_overrides()
                .any(|override_| override_.scope == OverrideScope::Cluster || override_.scope.node() == Some(node)),
        }
    }

    /// The file sets that differ from the target, on nodes that could change them.
    pub fn out_of_date_file_sets(&self) -> Vec<OutOfDateFileSet<'_>> {
        let Some(spec) = self.spec() else { return Vec::new() };
        let mut out_of_date_sets = Vec::new();
        for (file_set_id, file_set) in &spec.files.sets {
            for node in file_set.eligible_nodes.keys() {
                out_of_date_sets.extend(self.out_of_date_file_set_on(spec, file_set_id, node));
            }
        }
        // Add the file sets that are still on a node from which the target has removed them.
        for (file_set_id, records_by_node) in &self.file_reports {
            for node in records_by_node.keys() {
                if spec.files.sets.get(file_set_id).is_none_or(|file_set| !file_set.eligible_nodes.contains_key(node)) {
                    out_of_date_sets.extend(self.out_of_date_file_set_on(spec, file_set_id, node));
                }
            }
        }
        out_of_date_sets
    }

    /// How one file set differs from the target on one node. None if it is up to date, or if the node cannot change it
    /// now.
    fn out_of_date_file_set_on<'a>(
        &'a self,
        spec: &Spec,
        file_set: &'a FileSetId,
        node: &'a NodeId,
    ) -> Option<OutOfDateFileSet<'a>> {
        let claim = self.claim_using_files(file_set, node).map(|(_, claim)| claim);
        let mut status = self.file_status(spec, file_set, node);
        // A starting instance has a new claim, for which there is no report yet. An error that was reported before the
        // claim still explains why the start waits.
        if status.is_none() && claim.is_some_and(|claim| claim.phase == Phase::Starting) {
            status =
                self.last_file_status(spec, file_set, node).filter(|status| matches!(status, FileStatus::Unfit(_)));
        }
        let is_settled = matches!(status, Some(FileStatus::Ready | FileStatus::Deferred));
        let has_failed = claim.is_some_and(|claim| claim.failure.is_some());
        if is_settled || has_failed || !self.is_online(node) || self.are_files_unmanaged(spec, file_set, node) {
            return None;
        }
        let in_use = file_set.resource().is_none() || claim.is_some();
        let is_refused = matches!(status, Some(FileStatus::Refused(_)));
        let monitor_failure = if is_refused { self.monitor_failure_since_commit(file_set, node) } else { None };
        let changed_fields = match file_set.resource() {
            Some(name) if is_refused => self.changed_fields_on_trial(name),
            Some(_) | None => Vec::new(),
        };
        Some(OutOfDateFileSet { file_set, node, status, in_use, monitor_failure, changed_fields })
    }

    fn monitor_failure_since_commit(&self, file_set: &FileSetId, node: &NodeId) -> Option<&str> {
        let (key, record) = self.last_failure(file_set.resource()?, Some(node))?;
        let action = FailureText::parse(&record.last_failure, key)?.action;
        if action != ActionKind::Monitor || !self.has_failed_since_commit(record) {
            return None;
        }
        Some(record.failure_text())
    }

    /// The nodes on which each resource is placed, in the form that file templates use.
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

/// Converts an assignment into the nodes of each resource, in the form that file templates use.
pub fn resource_placements_of<'a>(
    assignments: impl Iterator<Item = (&'a InstanceId, &'a AssignedPlacement)>,
    runs_as_assigned: impl Fn(&InstanceId, &AssignedPlacement) -> bool,
) -> ServicePlacements {
    let mut placements = ServicePlacements::new();
    for (instance, placement) in assignments {
        let resource_placement = placements.entry(instance.resource.clone()).or_default();
        if placement.role != Role::Unpromoted && runs_as_assigned(instance, placement) {
            resource_placement.node.get_or_insert_with(|| placement.node.clone());
        }
        if let Err(index) = resource_placement.nodes.binary_search(&placement.node) {
            resource_placement.nodes.insert(index, placement.node.clone());
        }
    }
    placements
}
