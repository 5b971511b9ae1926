//! Which set of files this node works on next, and what it reports about its sets.
//!
//! One job runs at a time. A set is looked at when its stamp, its claim or a place that it names changes, and now and
//! then for secrets that were renewed and files that were edited.
//!
//! Invariants: a job never runs together with an action that writes the same files; nothing is probed or started before
//! its files, and those of the node, were looked at for the present target; the files that a service needs for its stop
//! stay until its claim has ended.

use crate::node::ProposalTag;
use crate::{Effect, Node};
use hafen_files::{FileJobResult, Job, JobKind, ServiceActivity};
use hafen_model::{
    ActionFiles, ActionKind, AgentRef, Digest, Epoch, FileSetId, FileStatus, InstanceDefinition, LogIndex, OnChange,
    ResourceId, Role, ServicePlacements, Spec,
};
use hafen_plan::StepKind;
use hafen_state::{ClaimKey, Command, FileReport, FileReportRecord, InvalidatedBy, NodeFileReport, Phase};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two looks at a set. It grows with the number of sets, so that a node at rest looks at five in a
/// second, and with the time that the last look took.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const CHECK_INTERVAL_PER_SET: Duration = Duration::from_millis(200);
const IDLE_TO_WORK_RATIO: u32 = 10;
/// Files follow a service once it has stayed for `QUIET`, at the latest after `PATIENCE`.
const MOVE_DEBOUNCE: Duration = Duration::from_secs(1);
const MAX_MOVE_DEBOUNCE: Duration = Duration::from_secs(5);
/// The commands of many nodes are spread over this time, so that they do not all ask the new primary at once.
const RERENDER_SPREAD: Duration = Duration::from_secs(5);
/// A service must stay up this long with new files. Many start well, and exit when they have read them.
const TRIAL_DURATION: Duration = Duration::from_secs(3);
/// A start this soon after a failure is the answer to that failure.
const RECOVERY_WINDOW_MS: u64 = 60_000;
/// While sets wait for their first look, reports gather for this long. Each entry of the log costs every node a plan.
const REPORT_BATCH_WINDOW: Duration = Duration::from_millis(500);
/// Fewer waiting sets than this are done in a moment, so nothing gathers for them.
const MIN_SETS_TO_BATCH: usize = 16;
/// The longest text in a report.
const MAX_REPORT_CHARS: usize = 600;

#[derive(Debug, Clone, Default)]
pub(super) struct FileSetScheduler {
    /// The sets that are on this node or belong here, each with its last job.
    last_jobs: BTreeMap<FileSetId, Option<FinishedFileJob>>,
    running_job: Option<(FileSetId, StartedFileJob)>,
    /// The state from which `places` and the keys of `all` come.
    state_index: LogIndex,
    placements: Arc<ServicePlacements>,
    /// When reports were last proposed.
    reported_at: Duration,
}

/// What the result of a job depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileJobInputs {
    /// The default: the set is to be removed.
    stamp: Digest,
    usage: ServiceActivity,
    /// The epoch of the claim, and its last change.
    claim: Option<(Epoch, LogIndex)>,
    refused_somewhere: bool,
}

#[derive(Debug, Clone)]
struct StartedFileJob {
    inputs: FileJobInputs,
    state_index: LogIndex,
    started_at: Duration,
    placements: Arc<ServicePlacements>,
    /// The claims on this node.
    claim_epochs: BTreeMap<ResourceId, Epoch>,
}

#[derive(Debug, Clone)]
struct FinishedFileJob {
    started: StartedFileJob,
    result: FileJobResult,
    next_check_at: Duration,
    /// When a service that the files name first moved after the job.
    moved_at: Option<Duration>,
}

impl FileSetScheduler {
    pub fn add_sets(&mut self, sets: Vec<FileSetId>) {
        sets.into_iter().for_each(|id| _ = self.last_jobs.entry(id).or_default());
    }

    pub fn on_job_finished(&mut self, mut result: FileJobResult, now: Duration) {
        let Some((id, started)) = self.running_job.take() else { return };
        let truncate = |text: &mut String| *text = text.chars().take(MAX_REPORT_CHARS).collect();
        truncate(&mut result.note);
        if let FileStatus::Unfit(reason) | FileStatus::Refused(reason) = &mut result.status {
            truncate(reason);
        }
        let pause = MIN_CHECK_INTERVAL
            .max(CHECK_INTERVAL_PER_SET * self.last_jobs.len() as u32)
            .max((now - started.started_at) * IDLE_TO_WORK_RATIO);
        let pause = if result.status == FileStatus::OnTrial { TRIAL_DURATION } else { pause };
        self.last_jobs
            .insert(id, Some(FinishedFileJob { started, result, next_check_at: now + pause, moved_at: None }));
    }

    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        self.last_jobs.values().flatten().map(|last_job| last_job.next_check_at).filter(|due| *due > now).min()
    }
}

impl Node {
    /// Notes the sets of a new state, and the services that have moved.
    pub(super) fn update_file_sets(&mut self) {
        let (sets, state, me) = (&mut self.file_sets, &self.state, &self.config.node);
        let Some(spec) = state.spec().filter(|spec| !spec.files.is_empty() || !state.file_reports.is_empty()) else {
            return;
        };
        if std::mem::replace(&mut sets.state_index, state.index) != state.index {
            let target_sets =
                spec.files.sets.iter().filter(|(_, set)| set.eligible_nodes.contains_key(me)).map(|(id, _)| id);
            let reported_sets = state.file_reports.iter().filter(|(_, nodes)| nodes.contains_key(me)).map(|(id, _)| id);
            sets.add_sets(
                target_sets.chain(reported_sets).filter(|id| !sets.last_jobs.contains_key(id)).cloned().collect(),
            );
            sets.placements = Arc::new(state.resource_placements());
        }
        for (id, last_job) in sets.last_jobs.iter_mut().filter_map(|(id, last_job)| Some((id, last_job.as_mut()?))) {
            let previous_placements = std::mem::replace(&mut last_job.started.placements, Arc::clone(&sets.placements));
            let has_moved = last_job
                .result
                .placement_dependencies
                .iter()
                .any(|name| previous_placements.get(name) != sets.placements.get(name));
            let Some(set) = has_moved.then(|| spec.files.sets.get(id)).flatten() else { continue };
            let is_staggered = id.resource().is_none() && set.on_change != OnChange::Ignore;
            let node_position =
                set.eligible_nodes.keys().position(|node| node == me).filter(|_| is_staggered).unwrap_or(0);
            let deadline = *last_job.moved_at.get_or_insert(self.now) + MAX_MOVE_DEBOUNCE;
            last_job.next_check_at = deadline.min(self.now + MOVE_DEBOUNCE)
                + RERENDER_SPREAD * node_position as u32 / set.eligible_nodes.len().max(1) as u32;
            // A service that does not run here is not disturbed, and its start waits for these files.
            if id.resource().is_some() && state.claim_using_files(id, me).is_none_or(|(_, claim)| !claim.is_running()) {
                last_job.next_check_at = self.now;
            }
        }
    }

    /// None: the set must be left alone now.
    fn file_job_inputs(&self, id: &FileSetId) -> Option<FileJobInputs> {
        let (state, me) = (&self.state, &self.config.node);
        let spec = state.spec().filter(|spec| !self.is_isolated() && !state.are_files_unmanaged(spec, id, me))?;
        let stamp = spec.files.sets.get(id).filter(|set| set.eligible_nodes.contains_key(me)).map(|set| set.stamp);
        let claim = state.claim_using_files(id, me).map(|(_, claim)| claim);
        let is_probed = |resource: &ResourceId| {
            let key = hafen_state::ProbeKey { resource: resource.clone(), node: me.clone() };
            state.probes.get(&key).is_some_and(|probe| probe.incarnation.boot == self.config.incarnation.boot)
        };
        let usage = match claim {
            // A service needs its files for its stop.
            Some(_) if stamp.is_none() => return None,
            _ if self.is_about_to_stop(spec, id) => ServiceActivity::Busy,
            Some(claim) if claim.phase == Phase::Running && claim.failure.is_none() => {
                ServiceActivity::Runs(claim.role)
            }
            Some(_) => ServiceActivity::Busy,
            None if stamp.is_none() || id.resource().is_none_or(is_probed) => ServiceActivity::Idle,
            None => ServiceActivity::Unknown,
        };
        let is_refusal = |record: &FileReportRecord| {
            matches!(record.report.status, FileStatus::Refused(_)) && Some(record.report.stamp) == stamp
        };
        Some(FileJobInputs {
            refused_somewhere: usage == ServiceActivity::Idle
                && state.file_reports.get(id).is_some_and(|nodes| nodes.values().any(is_refusal)),
            stamp: stamp.unwrap_or_default(),
            usage,
            claim: claim.map(|claim| (claim.epoch, claim.changed_at)),
        })
    }

    /// Whether the service that reads a set is to stop here, and a job would change the set in place before that.
    fn is_about_to_stop(&self, spec: &Spec, id: &FileSetId) -> bool {
        let Some(set) = spec.files.sets.get(id) else { return false };
        let service = match id.resource() {
            Some(resource) => Some(resource).filter(|_| set.on_change == OnChange::Ignore),
            None => set.service.as_ref(),
        };
        let Some(service) = service.filter(|service| self.state.claim_on(service, &self.config.node).is_some()) else {
            return false;
        };
        let is_local_service = |key: &ClaimKey| key.node == self.config.node && key.instance.resource == *service;
        self.graph.steps().any(|step| step.kind == StepKind::Stop && is_local_service(&step.key))
    }

    /// Whether the last job of a set has put something off for a claim that has ended since.
    fn has_awaited_claim_ended(&self, last_job: &FinishedFileJob) -> bool {
        let Some(service) = &last_job.result.awaits_stop_of else { return false };
        let epoch = self.state.claim_on(service, &self.config.node).map(|claim| claim.epoch);
        epoch != last_job.started.claim_epochs.get(service).copied()
    }

    /// Whether the last job found that the files of a resource cannot be put in place.
    pub(super) fn has_unusable_files(&self, resource: &ResourceId) -> bool {
        let last_job = self.file_sets.last_jobs.get(&resource.into()).and_then(Option::as_ref);
        last_job.is_some_and(|last_job| {
            matches!(last_job.result.status, FileStatus::Unfit(_)) || !last_job.result.has_files
        })
    }

    /// Whether a Files document for this resource has never been usable here. It would start with other files.
    fn lacks_files_of_document(&self, resource: &ResourceId) -> bool {
        let Some(spec) = self.state.spec() else { return false };
        let documents = spec.files.read_by(resource).filter(|id| id.resource().is_none());
        let mut jobs = documents.filter_map(|id| self.file_sets.last_jobs.get(id)?.as_ref());
        jobs.any(|last_job| !last_job.result.has_files && matches!(last_job.result.status, FileStatus::Unfit(_)))
    }

    /// Whether a step must wait for files.
    pub(super) fn waits_for_files(&self, kind: &StepKind, resource: &ResourceId) -> bool {
        if self.file_sets.last_jobs.is_empty() {
            return false;
        }
        let resource_set = FileSetId::from(resource);
        let needs_check = |(id, last_job): (&FileSetId, &Option<FinishedFileJob>)| {
            let Some(current_inputs) = self.file_job_inputs(id) else { return false };
            let Some(last_job) = last_job else { return true };
            let was_busy = id.resource().is_none() && last_job.started.inputs.usage == ServiceActivity::Busy;
            last_job.started.inputs.stamp != current_inputs.stamp
                || self.has_awaited_claim_ended(last_job)
                || was_busy && current_inputs.usage != ServiceActivity::Busy
        };
        let node_sets = self.file_sets.last_jobs.iter().take_while(|(id, _)| id.resource().is_none());
        let any_needs_check =
            || node_sets.chain(self.file_sets.last_jobs.get_key_value(&resource_set)).any(needs_check);
        let is_job_running = self.file_sets.running_job.as_ref().is_some_and(|(id, _)| *id == resource_set);
        match kind {
            StepKind::Probe | StepKind::MigrateFrom => any_needs_check(),
            StepKind::Start => {
                let last_job = self.file_sets.last_jobs.get(&resource_set).and_then(Option::as_ref);
                let is_behind = |FinishedFileJob { result, moved_at: moved, .. }: &FinishedFileJob| {
                    moved.is_some()
                        || result.awaits_stop_of.is_some()
                        || !result.has_files && matches!(result.status, FileStatus::Waiting(_))
                };
                let is_behind = last_job.is_some_and(is_behind) && self.file_job_inputs(&resource_set).is_some();
                is_job_running || any_needs_check() || is_behind || self.lacks_files_of_document(resource)
            }
            StepKind::Promote | StepKind::Demote | StepKind::Reload => is_job_running,
            StepKind::Stop | StepKind::MigrateTo | StepKind::Fence { .. } | StepKind::Notify { .. } => false,
        }
    }

    /// Reports what has changed, and begins the most urgent job.
    pub(super) fn reconcile_file_sets(&mut self) {
        let (mut reports, mut removed, mut jobs) = (Vec::new(), Vec::new(), Vec::new());
        let me = &self.config.node;
        for (id, last_job) in &self.file_sets.last_jobs {
            let Some(inputs) = self.file_job_inputs(id) else { continue };
            let record = self.state.file_report_record(id, me);
            let job_for_stamp = last_job.as_ref().filter(|last_job| last_job.started.inputs.stamp == inputs.stamp);
            let valid_job =
                job_for_stamp.filter(|last_job| !self.has_awaited_claim_ended(last_job)).filter(|last_job| {
                    inputs.usage == ServiceActivity::Busy
                        || last_job.started.inputs == inputs
                            && record.is_none_or(|record| record.since <= last_job.started.state_index)
                });
            if let Some(FinishedFileJob { started, result, .. }) =
                valid_job.filter(|_| inputs.usage != ServiceActivity::Busy)
            {
                let epoch = inputs.claim.map(|(epoch, _)| epoch);
                let file_report =
                    FileReport { stamp: inputs.stamp, epoch, status: result.status.clone(), note: result.note.clone() };
                if record.is_none() && file_report.status == FileStatus::Removed {
                    removed.push(id.clone());
                    continue;
                }
                if record.is_none_or(|record| record.invalidated_by.is_some() || record.report != file_report) {
                    let incarnation = self.config.incarnation.clone();
                    reports.push(NodeFileReport {
                        set: id.clone(),
                        node: me.clone(),
                        incarnation,
                        began: started.state_index,
                        report: file_report,
                    });
                }
            }
            let has_op_in_flight =
                |(key, _): (&ClaimKey, _)| !self.ops.is_free(key) || self.is_proposed(&ProposalTag::Op(key.clone()));
            if valid_job.is_none_or(|last_job| last_job.next_check_at <= self.now)
                && !self.state.claim_using_files(id, me).is_some_and(has_op_in_flight)
            {
                let job_kind = match (record.and_then(|record| record.invalidated_by), valid_job) {
                    (Some(InvalidatedBy::Abandoned), _) => JobKind::Abandon,
                    (Some(InvalidatedBy::Cleanup), None) => JobKind::Cleanup,
                    (_, Some(last)) if last.result.status == FileStatus::OnTrial && last.started.inputs == inputs => {
                        JobKind::EndTrial
                    }
                    _ => JobKind::Reconcile,
                };
                let is_standby = id.resource().is_some_and(|name| {
                    self.file_sets.placements.get(name).is_none_or(|placed| !placed.nodes.contains(me))
                });
                jobs.push((
                    (job_for_stamp.is_some(), valid_job.map(|last_job| last_job.next_check_at), is_standby),
                    id.clone(),
                    inputs,
                    job_kind,
                ));
            }
        }
        removed.iter().for_each(|id| _ = self.file_sets.last_jobs.remove(id));
        let unchecked_count = jobs.iter().filter(|((was_checked, ..), ..)| !was_checked).count();
        if unchecked_count < MIN_SETS_TO_BATCH || self.now >= self.file_sets.reported_at + REPORT_BATCH_WINDOW {
            self.file_sets.reported_at = self.now;
            for report in reports {
                self.propose_once(ProposalTag::FileReport(report.set.clone()), Command::Fits(report));
            }
        }
        let next_job =
            jobs.into_iter().min_by_key(|(urgency, ..)| *urgency).filter(|_| self.file_sets.running_job.is_none());
        let (Some((_, set, inputs, job_kind)), Some(spec)) = (next_job, self.state.spec()) else { return };
        let (sets, placements, node) =
            (Arc::clone(&spec.files), Arc::clone(&self.file_sets.placements), self.config.node.clone());
        let claims = self.state.claims_on(&node).map(|(key, claim)| (key.instance.resource.clone(), claim.epoch));
        let claims: BTreeMap<ResourceId, Epoch> = claims.collect();
        let claimed = claims.keys().cloned().collect();
        let started = StartedFileJob {
            inputs,
            state_index: self.state.index,
            started_at: self.now,
            placements: Arc::clone(&placements),
            claim_epochs: claims,
        };
        self.file_sets.running_job = Some((set.clone(), started));
        self.effects.push(Effect::RunFileJob(Job {
            set,
            sets,
            node,
            places: placements,
            usage: inputs.usage,
            errand: job_kind,
            doubted: inputs.refused_somewhere,
            claimed,
        }));
    }

    /// What an action that begins now does about files.
    pub(super) fn files_for_action(
        &self,
        key: &ClaimKey,
        kind: ActionKind,
        definition: &InstanceDefinition,
    ) -> Option<ActionFiles> {
        let resource = &key.instance.resource;
        let (set, claim) = (self.state.spec()?.files.of_resource(resource)?, self.own_claim(key)?);
        let is_unit = matches!(definition.resource.agent, AgentRef::Systemd { .. });
        let has_same_params = || self.state.reloads.get(key) == Some(&claim.definition);
        let (role, needs_reaction) = match kind {
            ActionKind::Start => (set.roles()[0], false),
            ActionKind::Promote => (Role::Promoted, is_unit),
            ActionKind::Demote => (Role::Unpromoted, is_unit),
            ActionKind::Reload if set.on_change.is_in_place() && has_same_params() => (claim.role, true),
            _ => return None,
        };
        let must_rejoin = claim.phase == Phase::Starting && self.state.needs_rejoin(set, resource, &key.node);
        let must_rejoin = must_rejoin && !self.state.has_diverged(self.state.spec()?, resource, &key.node);
        let last_failure_ms =
            self.state.history.get(key).filter(|record| record.fail_count > 0).map(|record| record.last_failure_ms);
        Some(ActionFiles {
            just_failed: last_failure_ms.is_some_and(|at| at + RECOVERY_WINDOW_MS >= self.state.now_ms),
            role,
            on_change: needs_reaction.then(|| set.on_change.clone()),
            rejoin: set.rejoin.clone().filter(|_| must_rejoin),
        })
    }
}
