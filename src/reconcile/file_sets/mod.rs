//! Which file set this node works on next, and what it reports about its file sets.
//!
//! A job checks one file set and updates its files. One job runs at a time. A file set is checked when the target
//! commit changes its content, when the claim of its service changes, or when a service moves that its templates refer
//! to. It is also checked periodically, to find renewed secrets and files that were edited by hand.
//!
//! Invariants:
//! - a job never runs together with an action that writes the same files;
//! - nothing is probed or started before its files, and those of the node's Files documents, were checked for the
//!   current target;
//! - the files that a service needs for its stop stay until its claim has ended.

mod actions;
mod jobs;

pub(crate) use actions::files_for_action;

use crate::Effect;
use crate::context::Context;
use crate::ops::InstanceOperations;
use crate::output::Output;
use crate::proposals::{ProposalTag, Proposals};
use hafen_files::{FileJobResult, Job, JobKind, ServiceActivity};
use hafen_model::text::excerpt;
use hafen_model::{Epoch, FileSet, FileSetId, FileStatus, LogIndex, OnChange, ResourceId, ServicePlacements, Spec};
use hafen_plan::StepKind;
use hafen_state::{Command, FileReportInvalidation, FileReportRecord, NodeFileReport};
use jobs::{FileJobInputs, FinishedFileJob, StartedFileJob, nodes_with_working_files};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The minimum interval between two periodic checks of a file set.
const MIN_FILE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The interval of periodic checks grows by this much for each file set, so that an idle node checks at most five file
/// sets in a second.
const CHECK_INTERVAL_PER_FILE_SET: Duration = Duration::from_millis(200);
/// The interval of a file set's periodic checks is at least this many times the duration of its last check.
const MIN_INTERVAL_TO_JOB_DURATION_RATIO: u32 = 10;
/// Files whose templates refer to a moved service are rendered again once the service has stayed in place for this
/// long.
const RERENDER_DELAY_AFTER_MOVE: Duration = Duration::from_secs(1);
/// If a service keeps moving, the files that refer to it are rendered anyway this long after its first move.
const MAX_RERENDER_DELAY_AFTER_MOVE: Duration = Duration::from_secs(5);
/// After a service has moved, the nodes run their `onChange` commands spread over this time. This keeps them from all
/// contacting a new primary at the same moment.
const RERENDER_STAGGER_WINDOW: Duration = Duration::from_secs(5);
/// How long a service must stay up after it has loaded new files before they count as good. Many services start
/// successfully and exit only when they have read their configuration.
const NEW_FILES_OBSERVATION_TIME: Duration = Duration::from_secs(3);
/// While many file sets wait for their first check, their reports are batched for this long. Batching saves log
/// entries, each of which makes every node run the planner again.
const REPORT_BATCH_WINDOW: Duration = Duration::from_millis(500);
/// Reports are batched only while at least this many file sets wait for their first check. A smaller number is checked
/// so quickly that batching would save little.
const MIN_FILE_SETS_TO_BATCH: usize = 16;
/// The maximum length of a note or an error message in the report about a file set.
const MAX_REPORT_CHARS: usize = 600;

#[derive(Debug, Clone, Default)]
pub(crate) struct FileSetScheduler {
    /// The file sets that are installed on this node or should be, each with its last finished job.
    last_jobs: BTreeMap<FileSetId, Option<FinishedFileJob>>,
    running_job: Option<(FileSetId, StartedFileJob)>,
    /// The log index of the state from which `placements` and the keys of `last_jobs` were last updated.
    state_index: LogIndex,
    placements: Arc<ServicePlacements>,
    /// When reports were last proposed.
    last_reported_at: Duration,
}

/// The reports and jobs that the file sets of this node need now.
#[derive(Default)]
struct PendingFileSetWork {
    reports: Vec<NodeFileReport>,
    /// The file sets that were removed from this node and have no report in the state any more.
    removed_file_sets: Vec<FileSetId>,
    due_jobs: Vec<DueFileJob>,
}

struct DueFileJob {
    file_set_id: FileSetId,
    inputs: FileJobInputs,
    kind: JobKind,
    rank: FileJobRank,
}

/// The due job with the lowest rank runs first. The fields are compared in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct FileJobRank {
    /// Whether the file set was already checked in the version that the target commit wants. Probes and starts wait for
    /// unchecked file sets, so those go first.
    was_checked: bool,
    /// When the periodic check became due. None: the job is due because its inputs have changed.
    due_at: Option<Duration>,
    /// Whether the file set belongs to a service that is not placed on this node.
    is_placed_elsewhere: bool,
}

impl FileSetScheduler {
    /// Adds file sets that this node must check, unless they are already tracked.
    pub fn add_file_sets<'a>(&mut self, ids: impl IntoIterator<Item = &'a FileSetId>) {
        for id in ids {
            if !self.last_jobs.contains_key(id) {
                self.last_jobs.insert(id.clone(), None);
            }
        }
    }

    pub fn on_job_finished(&mut self, mut result: FileJobResult, now: Duration) {
        let Some((id, start_info)) = self.running_job.take() else { return };
        shorten_for_report(&mut result.note);
        if let FileStatus::Unfit(reason) | FileStatus::Refused(reason) = &mut result.status {
            shorten_for_report(reason);
        }
        let next_check_delay = if result.status == FileStatus::OnTrial {
            NEW_FILES_OBSERVATION_TIME
        } else {
            self.check_interval(now - start_info.started_at)
        };
        self.last_jobs.insert(
            id,
            Some(FinishedFileJob {
                start_info,
                result,
                next_check_at: now + next_check_delay,
                dependency_moved_at: None,
            }),
        );
    }

    /// The interval until the next periodic check of a file set whose last job took `job_duration`.
    fn check_interval(&self, job_duration: Duration) -> Duration {
        let interval_for_all_sets = CHECK_INTERVAL_PER_FILE_SET * self.last_jobs.len() as u32;
        MIN_FILE_CHECK_INTERVAL.max(interval_for_all_sets).max(job_duration * MIN_INTERVAL_TO_JOB_DURATION_RATIO)
    }

    /// When the next check of a file set is due. Overdue checks are left out: they wait for an event, such as the end
    /// of the running job, and need no timer.
    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        self.last_jobs.values().flatten().map(|job| job.next_check_at).filter(|due| *due > now).min()
    }

    /// Tracks the file sets of the newest state. Reschedules those whose templates refer to a service that has moved,
    /// and those whose previous version is no longer needed.
    pub fn update(&mut self, cx: &Context) {
        let Some(spec) = cx.state.spec() else { return };
        if spec.files.is_empty() && cx.state.file_reports.is_empty() {
            return;
        }
        if self.state_index != cx.state.index {
            self.state_index = cx.state.index;
            self.add_file_sets_from_state(cx, spec);
            self.placements = Arc::new(cx.state.resource_placements());
        }
        for (id, last_job) in &mut self.last_jobs {
            let Some(job) = last_job else { continue };
            let has_moved = job.has_referenced_service_moved(&self.placements);
            job.start_info.placements = Arc::clone(&self.placements);
            if has_moved && let Some(file_set) = spec.files.sets.get(id) {
                let first_move_at = *job.dependency_moved_at.get_or_insert(cx.now);
                job.next_check_at = rerender_time(cx, id, file_set, first_move_at);
            }
            if job.dependency_moved_at.is_none() && job.may_drop_previous_files(cx, id) {
                job.next_check_at = job.next_check_at.min(cx.now);
            }
        }
    }

    /// Adds the file sets that the target commit wants on this node, and those for which the state has a report of this
    /// node.
    fn add_file_sets_from_state(&mut self, cx: &Context, spec: &Spec) {
        for (id, file_set) in &spec.files.sets {
            if file_set.eligible_nodes.contains_key(cx.node()) {
                self.add_file_sets([id]);
            }
        }
        for (id, reports) in &cx.state.file_reports {
            if reports.contains_key(cx.node()) {
                self.add_file_sets([id]);
            }
        }
    }

    /// Proposes the reports of file sets whose status has changed, and starts the most urgent job.
    pub fn run(&mut self, cx: &Context, ops: &InstanceOperations, out: &mut Output) {
        let pending_work = self.pending_work(cx, ops, &out.proposals);
        for id in &pending_work.removed_file_sets {
            self.last_jobs.remove(id);
        }
        let unchecked_count = pending_work.due_jobs.iter().filter(|job| !job.rank.was_checked).count();
        if unchecked_count < MIN_FILE_SETS_TO_BATCH || cx.now >= self.last_reported_at + REPORT_BATCH_WINDOW {
            self.last_reported_at = cx.now;
            for report in pending_work.reports {
                out.propose_unless_pending(
                    ProposalTag::FileReport(report.set.clone()),
                    Command::ReportFileStatus(report),
                );
            }
        }
        if self.running_job.is_none()
            && let Some(job) = pending_work.due_jobs.into_iter().min_by_key(|job| job.rank)
        {
            self.start_job(cx, job, out);
        }
    }

    fn pending_work(&self, cx: &Context, ops: &InstanceOperations, proposals: &Proposals) -> PendingFileSetWork {
        let mut pending_work = PendingFileSetWork::default();
        for (id, last_job) in &self.last_jobs {
            let Some(inputs) = FileJobInputs::current(cx, id) else { continue };
            let report_record = cx.state.file_report_record(id, cx.node());
            let job_for_current_version =
                last_job.as_ref().filter(|job| job.start_info.inputs.wanted_digest == inputs.wanted_digest);
            let valid_job = job_for_current_version.filter(|job| job.is_valid(cx, &inputs, report_record));
            if let Some(job) = valid_job
                && inputs.activity != ServiceActivity::Busy
            {
                if report_record.is_none() && job.result.status == FileStatus::Removed {
                    pending_work.removed_file_sets.push(id.clone());
                    continue;
                }
                pending_work.reports.extend(job.file_report_if_changed(cx, id, report_record));
            }
            let due_at = valid_job.map(|job| job.next_check_at);
            if due_at.is_some_and(|due_at| due_at > cx.now) || is_service_busy(cx, id, ops, proposals) {
                continue;
            }
            pending_work.due_jobs.push(DueFileJob {
                file_set_id: id.clone(),
                inputs,
                kind: job_kind(report_record, valid_job, &inputs),
                rank: FileJobRank {
                    was_checked: job_for_current_version.is_some(),
                    due_at,
                    is_placed_elsewhere: self.is_placed_elsewhere(cx, id),
                },
            });
        }
        pending_work
    }

    /// Whether a file set belongs to a service that is not placed on this node.
    fn is_placed_elsewhere(&self, cx: &Context, id: &FileSetId) -> bool {
        let Some(resource) = id.resource() else { return false };
        self.placements.get(resource).is_none_or(|placement| !placement.nodes.contains(cx.node()))
    }

    fn start_job(&mut self, cx: &Context, job: DueFileJob, out: &mut Output) {
        let Some(spec) = cx.state.spec() else { return };
        let claim_epochs: BTreeMap<ResourceId, Epoch> =
            cx.local_claims().map(|(key, claim)| (key.instance.resource.clone(), claim.epoch)).collect();
        let nodes_with_working_files = nodes_with_working_files(cx, &job.file_set_id);
        let running_claims = cx.local_claims().filter(|(_, claim)| claim.is_running() && claim.failure.is_none());
        out.emit(Effect::RunFileJob(Job {
            set: job.file_set_id.clone(),
            sets: Arc::clone(&spec.files),
            node: cx.node().clone(),
            placements: Arc::clone(&self.placements),
            activity: job.inputs.activity,
            kind: job.kind,
            refused_elsewhere: job.inputs.are_files_rejected_anywhere,
            nodes_with_working_files: nodes_with_working_files.clone(),
            claimed: claim_epochs.keys().cloned().collect(),
            running: running_claims.map(|(key, _)| key.instance.resource.clone()).collect(),
        }));
        let start_info = StartedFileJob {
            inputs: job.inputs,
            state_index: cx.state.index,
            started_at: cx.now,
            placements: Arc::clone(&self.placements),
            claim_epochs,
            nodes_with_working_files,
        };
        self.running_job = Some((job.file_set_id, start_info));
    }

    /// Whether the last job found that the files of a resource cannot be installed.
    pub fn has_unusable_files(&self, resource: &ResourceId) -> bool {
        let Some(job) = self.last_job(&resource.into()) else { return false };
        matches!(job.result.status, FileStatus::Unfit(_)) || !job.result.has_installable_files
    }

    /// Whether a planned step on a resource must wait until its configuration files are checked or written.
    pub fn must_wait_for_files(&self, cx: &Context, step: &StepKind, resource: &ResourceId) -> bool {
        if self.last_jobs.is_empty() {
            return false;
        }
        let resource_file_set = FileSetId::from(resource);
        match step {
            StepKind::Probe | StepKind::MigrateFrom => self.has_unchecked_files(cx, &resource_file_set),
            StepKind::Start => {
                self.is_job_running(&resource_file_set)
                    || self.has_unchecked_files(cx, &resource_file_set)
                    || self.has_outdated_files(cx, &resource_file_set)
                    || self.is_files_document_uninstallable(cx, resource)
            }
            StepKind::Promote | StepKind::Demote | StepKind::Reload => self.is_job_running(&resource_file_set),
            StepKind::Stop | StepKind::MigrateTo | StepKind::Fence { .. } | StepKind::Notify { .. } => false,
        }
    }

    /// Whether a resource must wait for the check of its own file set, or of any file set from a Files document.
    fn has_unchecked_files(&self, cx: &Context, resource_file_set: &FileSetId) -> bool {
        // File sets of Files documents sort before those of resources.
        let document_file_sets = self.last_jobs.iter().take_while(|(id, _)| id.resource().is_none());
        let mut required_file_sets = document_file_sets.chain(self.last_jobs.get_key_value(resource_file_set));
        required_file_sets.any(|(id, last_job)| needs_check_before_start(cx, id, last_job.as_ref()))
    }

    /// Whether the installed files of a file set are outdated, and a later job will update them.
    fn has_outdated_files(&self, cx: &Context, id: &FileSetId) -> bool {
        self.last_job(id).is_some_and(FinishedFileJob::is_outdated) && FileJobInputs::current(cx, id).is_some()
    }

    /// Whether the files of a Files document that names this resource could never be installed on this node. The
    /// resource must not start then, because it would read the wrong files.
    fn is_files_document_uninstallable(&self, cx: &Context, resource: &ResourceId) -> bool {
        let Some(spec) = cx.state.spec() else { return false };
        for id in spec.files.read_by(resource) {
            if id.resource().is_none()
                && let Some(job) = self.last_job(id)
                && !job.result.has_installable_files
                && matches!(job.result.status, FileStatus::Unfit(_))
            {
                return true;
            }
        }
        false
    }

    fn last_job(&self, id: &FileSetId) -> Option<&FinishedFileJob> {
        self.last_jobs.get(id)?.as_ref()
    }

    fn is_job_running(&self, id: &FileSetId) -> bool {
        self.running_job.as_ref().is_some_and(|(running, _)| running == id)
    }
}

/// When to render a file set again, after a service that its templates refer to has moved.
fn rerender_time(cx: &Context, id: &FileSetId, file_set: &FileSet, first_move_at: Duration) -> Duration {
    let debounced_until = (cx.now + RERENDER_DELAY_AFTER_MOVE).min(first_move_at + MAX_RERENDER_DELAY_AFTER_MOVE);
    if id.resource().is_some() {
        let is_running = cx.state.claim_using_files(id, cx.node()).is_some_and(|(_, claim)| claim.is_running());
        // If the service does not run here, render its files at once: no running process is disturbed, and a start of
        // the service would wait for them.
        return if is_running { debounced_until } else { cx.now };
    }
    if file_set.on_change == OnChange::Ignore {
        return debounced_until;
    }
    let node_position = file_set.eligible_nodes.keys().position(|node| node == cx.node()).unwrap_or(0);
    debounced_until + RERENDER_STAGGER_WINDOW * node_position as u32 / file_set.eligible_nodes.len().max(1) as u32
}

/// Whether a file set must be checked before a service may be probed or started with it.
fn needs_check_before_start(cx: &Context, id: &FileSetId, last_job: Option<&FinishedFileJob>) -> bool {
    let Some(inputs) = FileJobInputs::current(cx, id) else { return false };
    let Some(job) = last_job else { return true };
    if job.start_info.inputs.wanted_digest != inputs.wanted_digest || job.has_awaited_service_stopped(cx) {
        return true;
    }
    // The last job skipped the files of a Files document because their service was busy, and it no longer is.
    id.resource().is_none()
        && job.start_info.inputs.activity == ServiceActivity::Busy
        && inputs.activity != ServiceActivity::Busy
}

/// Whether the service that reads a file set has a running operation or a pending log command on this node.
fn is_service_busy(cx: &Context, id: &FileSetId, ops: &InstanceOperations, proposals: &Proposals) -> bool {
    let Some((key, _)) = cx.state.claim_using_files(id, cx.node()) else { return false };
    !ops.is_instance_idle(key) || proposals.has_pending_claim_command(key)
}

/// What the next job of a file set must do. `valid_job` is the last job, if its result still counts.
fn job_kind(
    report_record: Option<&FileReportRecord>,
    valid_job: Option<&FinishedFileJob>,
    inputs: &FileJobInputs,
) -> JobKind {
    let invalidated_by = report_record.and_then(|report_record| report_record.invalidated_by);
    if matches!(invalidated_by, Some(FileReportInvalidation::Abandoned)) {
        return JobKind::Abandon;
    }
    match valid_job {
        None if matches!(invalidated_by, Some(FileReportInvalidation::Cleanup)) => JobKind::Cleanup,
        Some(job) if job.result.status == FileStatus::OnTrial && job.start_info.inputs == *inputs => {
            JobKind::DropPreviousFiles
        }
        Some(_) | None => JobKind::Reconcile,
    }
}

fn shorten_for_report(text: &mut String) {
    *text = excerpt::shorten(text, MAX_REPORT_CHARS);
}
