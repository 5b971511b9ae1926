//! Which file set this node works on next, and what it reports about its file sets.
//!
//! One job runs at a time. A set is checked when its stamp or its claim changes, or when a service moves that its
//! templates name. It is also checked periodically, to find renewed secrets and files that were edited by hand.
//!
//! Invariants:
//! - a job never runs together with an action that writes the same files;
//! - nothing is probed or started before its files, and those of the node, were checked for the current target;
//! - the files that a service needs for its stop stay until its claim has ended.

mod actions;
mod jobs;

pub(crate) use actions::files_for_action;

use crate::Effect;
use crate::context::Context;
use crate::ops::ClaimOps;
use crate::output::Output;
use crate::proposals::{ProposalTag, Proposals};
use hafen_files::{FileJobResult, Job, JobKind, ServiceActivity};
use hafen_model::{Epoch, FileSet, FileSetId, FileStatus, LogIndex, OnChange, ResourceId, ServicePlacements, Spec};
use hafen_plan::StepKind;
use hafen_state::{Command, FileReportRecord, InvalidatedBy, NodeFileReport};
use jobs::{FinishedJob, JobInputs, StartedJob};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The shortest pause between two periodic checks of a set.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The pause grows with the number of sets, so that an idle node checks at most five sets in a second.
const CHECK_INTERVAL_PER_SET: Duration = Duration::from_millis(200);
/// The pause is at least this many times as long as the last check took.
const IDLE_TO_WORK_RATIO: u32 = 10;
/// After a service has moved, the files that name it are rendered again once it has not moved for this long.
const MOVE_DEBOUNCE: Duration = Duration::from_secs(1);
/// If the service keeps moving, they are rendered this long after its first move.
const MAX_MOVE_DEBOUNCE: Duration = Duration::from_secs(5);
/// The `onChange` commands of all nodes are spread over this time, so that they do not contact a new primary at once.
const RERENDER_SPREAD: Duration = Duration::from_secs(5);
/// A service must stay up this long with new files. Many start well, and exit when they have read them.
const TRIAL_DURATION: Duration = Duration::from_secs(3);
/// While many sets wait for their first check, reports are collected for this long, because each entry of the log costs
/// every node a plan.
const REPORT_BATCH_WINDOW: Duration = Duration::from_millis(500);
/// Fewer waiting sets than this are checked in a moment, so their reports are not collected.
const MIN_SETS_TO_BATCH: usize = 16;
/// The longest text in a report.
const MAX_REPORT_CHARS: usize = 600;

#[derive(Debug, Clone, Default)]
pub(crate) struct FileSetScheduler {
    /// The sets that are on this node or belong here, each with its last job.
    last_jobs: BTreeMap<FileSetId, Option<FinishedJob>>,
    running_job: Option<(FileSetId, StartedJob)>,
    /// The state from which `placements` and the keys of `last_jobs` were last updated.
    state_index: LogIndex,
    placements: Arc<ServicePlacements>,
    /// When reports were last proposed.
    reported_at: Duration,
}

/// What the sets of this node need in one step.
#[derive(Default)]
struct PendingWork {
    reports: Vec<NodeFileReport>,
    /// Sets that are gone from both this node and the state.
    removed_sets: Vec<FileSetId>,
    due_jobs: Vec<DueJob>,
}

struct DueJob {
    set: FileSetId,
    inputs: JobInputs,
    kind: JobKind,
    rank: JobRank,
}

/// The due job with the lowest rank runs first. The fields are compared in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct JobRank {
    /// Whether the set was already checked with its current stamp. Probes and starts wait for those that were not.
    was_checked: bool,
    /// When the periodic check became due. None: the inputs have changed since the last job.
    due_at: Option<Duration>,
    /// Whether the set belongs to a service that is not placed on this node.
    is_standby: bool,
}

impl FileSetScheduler {
    /// Adds sets that this node must check, unless they are known.
    pub fn add_sets<'a>(&mut self, ids: impl IntoIterator<Item = &'a FileSetId>) {
        for id in ids {
            if !self.last_jobs.contains_key(id) {
                self.last_jobs.insert(id.clone(), None);
            }
        }
    }

    pub fn on_job_finished(&mut self, mut result: FileJobResult, now: Duration) {
        let Some((id, started)) = self.running_job.take() else { return };
        truncate_for_report(&mut result.note);
        if let FileStatus::Unfit(reason) | FileStatus::Refused(reason) = &mut result.status {
            truncate_for_report(reason);
        }
        let pause = if result.status == FileStatus::OnTrial {
            TRIAL_DURATION
        } else {
            self.check_interval(now - started.started_at)
        };
        self.last_jobs.insert(id, Some(FinishedJob { started, result, next_check_at: now + pause, moved_at: None }));
    }

    /// The pause until the next periodic check of a set whose last job took this long.
    fn check_interval(&self, job_duration: Duration) -> Duration {
        let interval_for_all_sets = CHECK_INTERVAL_PER_SET * self.last_jobs.len() as u32;
        MIN_CHECK_INTERVAL.max(interval_for_all_sets).max(job_duration * IDLE_TO_WORK_RATIO)
    }

    /// When the next check is due. Checks that are already due wait for something else, and that event begins them.
    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        self.last_jobs.values().flatten().map(|job| job.next_check_at).filter(|due| *due > now).min()
    }

    /// Adds the sets of a new state, and reschedules the sets that name a service that has moved.
    pub fn update(&mut self, cx: &Context) {
        let Some(spec) = cx.state.spec() else { return };
        if spec.files.is_empty() && cx.state.file_reports.is_empty() {
            return;
        }
        if self.state_index != cx.state.index {
            self.state_index = cx.state.index;
            self.add_sets_of_state(cx, spec);
            self.placements = Arc::new(cx.state.resource_placements());
        }
        for (id, last_job) in &mut self.last_jobs {
            let Some(job) = last_job else { continue };
            let has_moved = job.has_dependency_moved(&self.placements);
            job.started.placements = Arc::clone(&self.placements);
            if has_moved && let Some(set) = spec.files.sets.get(id) {
                let first_move_at = *job.moved_at.get_or_insert(cx.now);
                job.next_check_at = rerender_time(cx, id, set, first_move_at);
            }
        }
    }

    /// Adds the sets that the target wants on this node, and those that this node has reported.
    fn add_sets_of_state(&mut self, cx: &Context, spec: &Spec) {
        for (id, set) in &spec.files.sets {
            if set.eligible_nodes.contains_key(cx.node()) {
                self.add_sets([id]);
            }
        }
        for (id, reports) in &cx.state.file_reports {
            if reports.contains_key(cx.node()) {
                self.add_sets([id]);
            }
        }
    }

    /// Reports what has changed, and begins the most urgent job.
    pub fn run(&mut self, cx: &Context, ops: &ClaimOps, out: &mut Output) {
        let work = self.pending_work(cx, ops, &out.proposals);
        for id in &work.removed_sets {
            self.last_jobs.remove(id);
        }
        let unchecked_count = work.due_jobs.iter().filter(|job| !job.rank.was_checked).count();
        if unchecked_count < MIN_SETS_TO_BATCH || cx.now >= self.reported_at + REPORT_BATCH_WINDOW {
            self.reported_at = cx.now;
            for report in work.reports {
                out.propose_once(ProposalTag::FileReport(report.set.clone()), Command::Fits(report));
            }
        }
        if self.running_job.is_none()
            && let Some(job) = work.due_jobs.into_iter().min_by_key(|job| job.rank)
        {
            self.start_job(cx, job, out);
        }
    }

    fn pending_work(&self, cx: &Context, ops: &ClaimOps, proposals: &Proposals) -> PendingWork {
        let mut work = PendingWork::default();
        for (id, last_job) in &self.last_jobs {
            let Some(inputs) = JobInputs::current(cx, id) else { continue };
            let record = cx.state.file_report_record(id, cx.node());
            let job_with_stamp = last_job.as_ref().filter(|job| job.started.inputs.stamp == inputs.stamp);
            let valid_job = job_with_stamp.filter(|job| job.is_valid(cx, &inputs, record));
            if let Some(job) = valid_job
                && inputs.activity != ServiceActivity::Busy
            {
                if record.is_none() && job.result.status == FileStatus::Removed {
                    work.removed_sets.push(id.clone());
                    continue;
                }
                work.reports.extend(job.changed_report(cx, id, record));
            }
            let due_at = valid_job.map(|job| job.next_check_at);
            if due_at.is_some_and(|due_at| due_at > cx.now) || has_operation_under_way(cx, id, ops, proposals) {
                continue;
            }
            work.due_jobs.push(DueJob {
                set: id.clone(),
                inputs,
                kind: job_kind(record, valid_job, &inputs),
                rank: JobRank { was_checked: job_with_stamp.is_some(), due_at, is_standby: self.is_standby(cx, id) },
            });
        }
        work
    }

    /// Whether a set belongs to a service that is not placed on this node.
    fn is_standby(&self, cx: &Context, id: &FileSetId) -> bool {
        let Some(resource) = id.resource() else { return false };
        self.placements.get(resource).is_none_or(|placement| !placement.nodes.contains(cx.node()))
    }

    fn start_job(&mut self, cx: &Context, job: DueJob, out: &mut Output) {
        let Some(spec) = cx.state.spec() else { return };
        let claim_epochs: BTreeMap<ResourceId, Epoch> =
            cx.local_claims().map(|(key, claim)| (key.instance.resource.clone(), claim.epoch)).collect();
        out.emit(Effect::RunFileJob(Job {
            set: job.set.clone(),
            sets: Arc::clone(&spec.files),
            node: cx.node().clone(),
            placements: Arc::clone(&self.placements),
            activity: job.inputs.activity,
            kind: job.kind,
            refused_elsewhere: job.inputs.is_refused_somewhere,
            claimed: claim_epochs.keys().cloned().collect(),
        }));
        let started = StartedJob {
            inputs: job.inputs,
            state_index: cx.state.index,
            started_at: cx.now,
            placements: Arc::clone(&self.placements),
            claim_epochs,
        };
        self.running_job = Some((job.set, started));
    }

    /// Whether the last job found that the files of a resource cannot be installed.
    pub fn has_unusable_files(&self, resource: &ResourceId) -> bool {
        let Some(job) = self.last_job(&resource.into()) else { return false };
        matches!(job.result.status, FileStatus::Unfit(_)) || !job.result.has_files
    }

    /// Whether a step on a resource must wait for files.
    pub fn holds_back(&self, cx: &Context, step: &StepKind, resource: &ResourceId) -> bool {
        if self.last_jobs.is_empty() {
            return false;
        }
        let own_set = FileSetId::from(resource);
        match step {
            StepKind::Probe | StepKind::MigrateFrom => self.has_unchecked_files(cx, &own_set),
            StepKind::Start => {
                self.is_job_running(&own_set)
                    || self.has_unchecked_files(cx, &own_set)
                    || self.has_outdated_files(cx, &own_set)
                    || self.lacks_files_of_document(cx, resource)
            }
            StepKind::Promote | StepKind::Demote | StepKind::Reload => self.is_job_running(&own_set),
            StepKind::Stop | StepKind::MigrateTo | StepKind::Fence { .. } | StepKind::Notify { .. } => false,
        }
    }

    /// Whether the set of a resource, or any set of the node itself, must be checked before the resource is used.
    fn has_unchecked_files(&self, cx: &Context, own_set: &FileSetId) -> bool {
        // The sets of the node sort before those of resources.
        let node_sets = self.last_jobs.iter().take_while(|(id, _)| id.resource().is_none());
        let mut sets = node_sets.chain(self.last_jobs.get_key_value(own_set));
        sets.any(|(id, last_job)| needs_check(cx, id, last_job.as_ref()))
    }

    /// Whether a later job will bring the files of a set up to date.
    fn has_outdated_files(&self, cx: &Context, id: &FileSetId) -> bool {
        self.last_job(id).is_some_and(FinishedJob::is_outdated) && JobInputs::current(cx, id).is_some()
    }

    /// Whether a Files document for this resource has never been usable here. It would start with other files.
    fn lacks_files_of_document(&self, cx: &Context, resource: &ResourceId) -> bool {
        let Some(spec) = cx.state.spec() else { return false };
        for id in spec.files.read_by(resource) {
            if id.resource().is_none()
                && let Some(job) = self.last_job(id)
                && !job.result.has_files
                && matches!(job.result.status, FileStatus::Unfit(_))
            {
                return true;
            }
        }
        false
    }

    fn last_job(&self, id: &FileSetId) -> Option<&FinishedJob> {
        self.last_jobs.get(id)?.as_ref()
    }

    fn is_job_running(&self, id: &FileSetId) -> bool {
        self.running_job.as_ref().is_some_and(|(running, _)| running == id)
    }
}

/// When a set is rendered again after a service that it names has moved.
fn rerender_time(cx: &Context, id: &FileSetId, set: &FileSet, first_move_at: Duration) -> Duration {
    let debounced = (cx.now + MOVE_DEBOUNCE).min(first_move_at + MAX_MOVE_DEBOUNCE);
    if id.resource().is_some() {
        let is_running = cx.state.claim_using_files(id, cx.node()).is_some_and(|(_, claim)| claim.is_running());
        // A service that does not run here is not disturbed, and its start waits for these files.
        return if is_running { debounced } else { cx.now };
    }
    if set.on_change == OnChange::Ignore {
        return debounced;
    }
    let node_position = set.eligible_nodes.keys().position(|node| node == cx.node()).unwrap_or(0);
    debounced + RERENDER_SPREAD * node_position as u32 / set.eligible_nodes.len().max(1) as u32
}

/// Whether a set must be checked before a service may be probed or started with it.
fn needs_check(cx: &Context, id: &FileSetId, last_job: Option<&FinishedJob>) -> bool {
    let Some(inputs) = JobInputs::current(cx, id) else { return false };
    let Some(job) = last_job else { return true };
    if job.started.inputs.stamp != inputs.stamp || job.has_awaited_claim_ended(cx) {
        return true;
    }
    // The last job left a set of the node alone because its service was busy.
    id.resource().is_none()
        && job.started.inputs.activity == ServiceActivity::Busy
        && inputs.activity != ServiceActivity::Busy
}

/// Whether the service that reads a set has an operation or a command under way.
fn has_operation_under_way(cx: &Context, id: &FileSetId, ops: &ClaimOps, proposals: &Proposals) -> bool {
    let Some((key, _)) = cx.state.claim_using_files(id, cx.node()) else { return false };
    !ops.is_free(key) || proposals.is_claim_pending(key)
}

/// What the next job of a set must do. `valid_job` is the last job, if its result still counts.
fn job_kind(record: Option<&FileReportRecord>, valid_job: Option<&FinishedJob>, inputs: &JobInputs) -> JobKind {
    let invalidated_by = record.and_then(|record| record.invalidated_by);
    if matches!(invalidated_by, Some(InvalidatedBy::Abandoned)) {
        return JobKind::Abandon;
    }
    match valid_job {
        None if matches!(invalidated_by, Some(InvalidatedBy::Cleanup)) => JobKind::Cleanup,
        Some(job) if job.result.status == FileStatus::OnTrial && job.started.inputs == *inputs => JobKind::EndTrial,
        Some(_) | None => JobKind::Reconcile,
    }
}

fn truncate_for_report(text: &mut String) {
    *text = text.chars().take(MAX_REPORT_CHARS).collect();
}
