//! Turns the replicated state of the cluster into the status that people read.
//!
//! It builds a [`StatusView`] from the state, the leader, the network links and the planner's verdict on each instance.
//! It does no I/O, and gets the current time as an argument.
//!
//! Invariants: failures come first. Every reason why the cluster is not healthy is in `problems`, the worst first, and
//! the summary names the first one. This module shows the planner's verdicts as they are, and makes none of its own.

mod fencing;
mod nodes;
mod pair;
mod replication;
mod resources;
mod rollout;
mod summary;

pub use super::status_input::{StatusInput, UnreplicatedLocalState};
pub use summary::summary_details;

use super::guests;
use super::overview::outages::mark_critical_problems;
use super::problems::{self, ProblemDetector};
use super::updates::update_view;
use crate::clock::estimate_log_clock_ms;
use crate::types::{
    AlarmView, ApiVersion, DiskView, GroupView, HostView, OverrideView, Problem, ProblemKind, ProblemSeverity,
    SignatureView, StatusKind, StatusView, TargetView, Warning, compat,
};
use hafen_model::{ResourceId, Spec};
use hafen_state::{State, Target};
use std::collections::BTreeSet;

/// How many alarms are shown. `hafen events` lists older ones.
const MAX_ALARMS_SHOWN: usize = 10;

/// Builds the current status of the cluster.
pub fn status_view(input: &StatusInput<'_>) -> StatusView {
    let state = input.state;
    let nodes = nodes::node_views(input);
    let resources = resources::resource_views(input, &nodes);
    let fencing_attempts = fencing::fence_attempt_views(state);
    let devices = fencing::device_views(input);
    let disks = guests::disk_views(state);
    let updates = input.spec().map(|spec| hafen_plan::rolling_updates(spec, state)).unwrap_or_default();
    let detector = ProblemDetector {
        input,
        nodes: &nodes,
        resources: &resources,
        fencing_attempts: &fencing_attempts,
        devices: &devices,
        disks: &disks,
        updates: &updates,
    };
    let (mut warnings, mut problems): (Vec<Problem>, Vec<Problem>) =
        detector.detect().into_iter().partition(|problem| problem.severity == ProblemSeverity::Warning);
    mark_critical_problems(state, &mut problems, input.now_ms());
    let needs_operator = detector.operator_tasks(&problems);
    let guests = guests::guest_views(state, &problems, &resources);
    let hosts = super::hosts::host_views(state);
    for warning in guest_and_volume_warnings(input, &disks, if guests.is_empty() { &[] } else { &hosts }) {
        warnings.push(ProblemKind::Warning(warning).into());
    }
    // The summary line already says why there is no quorum.
    let listed_problems = problems.iter().filter(|problem| !problem.kind.explains_lost_quorum());
    let mut outdated_file_sets = state.out_of_date_file_sets();
    outdated_file_sets.retain(|files| files.is_behind());
    let blocked_file_sets = outdated_file_sets.iter().filter(|files| files.needs_operator());
    let mut status = StatusView {
        api_version: ApiVersion::default(),
        kind: StatusKind::default(),
        cluster: input.spec().map(|spec| spec.cluster.name.clone()),
        node: input.node.to_string(),
        health: summary::overall_health(input, &problems, &resources, &fencing_attempts),
        summary: String::new(),
        problems: listed_problems.clone().map(problems::text::line).collect(),
        problem_details: listed_problems.map(problems::text::view).collect(),
        detected_problems: problems,
        target: state.target.as_ref().map(|target| target_view(target, input.signature)),
        last_good: state.last_good.as_ref().map(|target| target_view(target, None)),
        generation: state.generation,
        leader: input.leadership.leader.as_ref().map(ToString::to_string),
        term: input.leadership.term,
        voters: input.leadership.voters.iter().map(ToString::to_string).collect(),
        pair: pair::pair_view(input),
        index: state.index.0,
        now_ms: input.now_ms(),
        nodes,
        resources,
        fencing: fencing_attempts,
        pending_files: outdated_file_sets.iter().map(ToString::to_string).collect(),
        blocked_files: blocked_file_sets.map(ToString::to_string).collect(),
        needs_operator,
        warnings: warnings.iter().map(problems::text::line).collect(),
        warning_details: warnings.iter().map(problems::text::view).collect(),
        balancers: Vec::new(),
        replication: replication::replication_views(state),
        updates: updates.iter().map(|update| update_view(state, update)).collect(),
        jobs: super::jobs::job_views(state),
        guests,
        disks,
        hosts,
        devices,
        groups: input.spec().map(group_views).unwrap_or_default(),
        overrides: override_views(input),
        alarms: alarm_views(state),
        rollout: rollout::rollout_view(state),
        webhook: None,
    };
    status.summary = summary::summary_line(&status);
    status
}

fn guest_and_volume_warnings(input: &StatusInput<'_>, disks: &[DiskView], hosts: &[HostView]) -> Vec<Warning> {
    let mut warnings = guests::frozen_guest_warnings(input.state);
    warnings.extend(guests::overdue_backup_warnings(input.state, input.now_ms()));
    warnings.extend(super::volumes::nearly_full_warnings(disks));
    for host in hosts {
        warnings.extend(Warning::all_about(&format!("host {}", host.node), host.findings.clone()));
    }
    warnings
}

fn target_view(target: &Target, signature: Option<&SignatureView>) -> TargetView {
    TargetView {
        revision: target.revision.to_string(),
        accepted_ms: target.accepted_ms,
        by: target.by.clone(),
        signature: signature.cloned(),
    }
}

fn group_views(spec: &Spec) -> Vec<GroupView> {
    let names: BTreeSet<&ResourceId> = spec.groups.keys().chain(spec.clones.keys()).collect();
    let mut views = Vec::new();
    for name in names {
        let members = spec.primitives_of(name).into_iter().map(ToString::to_string).collect();
        views.push(GroupView { name: name.to_string(), members });
    }
    views
}

/// The active overrides. Their expiry is stored by the clock in the Raft log, and is converted here to the clock of
/// `StatusView::now_ms`.
fn override_views(input: &StatusInput<'_>) -> Vec<OverrideView> {
    let clock_offset_ms = input.now_ms().saturating_sub(estimate_log_clock_ms(input.state.now_ms, input.wall_ms));
    let mut views = Vec::new();
    for (id, override_) in &input.state.overrides {
        views.push(OverrideView {
            id: id.0,
            what: compat::override_label(&override_.kind),
            scope: compat::scope_label(&override_.scope),
            by: override_.by.clone(),
            reason: override_.reason.clone(),
            since_ms: override_.since_ms,
            expires_ms: override_.expires_ms.map(|expires_ms| expires_ms.saturating_add(clock_offset_ms)),
        });
    }
    views
}

fn alarm_views(state: &State) -> Vec<AlarmView> {
    let mut views = Vec::new();
    for alarm in state.alarms.iter().rev().take(MAX_ALARMS_SHOWN) {
        views.push(AlarmView {
            index: alarm.raised_at.0,
            at_ms: alarm.at_ms,
            text: alarm.text.clone(),
            over: state.alarm_end_reason(alarm).map(|reason| reason.to_string()),
        });
    }
    views
}

#[cfg(test)]
pub(crate) mod tests;
