//! Detects the reasons why a cluster is not healthy.
//!
//! It examines the state and the rows of a status, and returns [`Problem`]s, the worst first. This module does no I/O.
//!
//! The messages that describe the problems are in [`text`].

pub(crate) mod causes;
mod check_reports;
mod conditions;
mod connections;
mod operator_tasks;
pub(crate) mod pair;
mod replicas;
pub(crate) mod subject;
#[cfg(test)]
mod tests;
pub(crate) mod text;

pub use conditions::degrading_problems;
pub(crate) use conditions::is_ready_for_fence_test;

use super::status_input::StatusInput;
use super::updates::update_problem;
use crate::report::text::resource_of;
use crate::types::{
    DeviceView, DiskView, FencingView, MembershipView, NodeView, Problem, ProblemKind, ResourceView, Verdict,
};
use hafen_model::FileStatus;
use hafen_model::{ResourceId, Spec};
use hafen_plan as plan;
use hafen_state::deploy::rollout::Trial;
use hafen_state::{AlarmCause, Feature, State};
use std::collections::BTreeSet;

/// How long an open alarm keeps the cluster's health `Degraded`. It is a day, so that an operator who looks once a day
/// sees the alarm.
pub(crate) const ALARM_DEGRADES_HEALTH_FOR_MS: u64 = 24 * 3600 * 1000;

/// The problems of these resources that the verdicts on their instances do not show, because those instances run where
/// they should. Unlike the status, this allows no time for a replica to catch up.
pub(crate) fn problems_of_running_resources(spec: &Spec, state: &State, resources: &[&ResourceId]) -> Vec<Problem> {
    let mut kinds = Vec::new();
    for update in plan::rolling_updates(spec, state) {
        if spec.primitives_of(&update.clone).iter().any(|member| resources.contains(member)) {
            kinds.extend(update_problem(state, &update));
        }
    }
    for (unpromoted, kind) in causes::unpromoted_resources(spec, state) {
        if resources.contains(&&unpromoted.resource) {
            kinds.push(kind);
        }
    }
    for resource in resources {
        kinds.extend(replicas::replica_problems(spec, state, resource));
    }
    for plan::MissingAgent { resource, node, reason } in plan::missing_agents(spec, state) {
        if resources.contains(&&resource) {
            kinds.push(ProblemKind::AgentMissing { resource, node, probe_text: reason });
        }
    }
    let file_sets: Vec<_> = resources.iter().flat_map(|resource| spec.files.read_by(resource)).collect();
    for files in state.out_of_date_file_sets() {
        if file_sets.contains(&files.file_set) && !files.is_under_way() {
            kinds.push(conditions::config_files_problem(&files));
        }
    }
    let mut problems = causes::failed_replica_problems(spec, state);
    problems.retain(|problem| resources.iter().any(|resource| problem.kind.instance() == Some(resource.as_str())));
    problems.extend(kinds.into_iter().map(Problem::from));
    problems
}

/// Detects the problems of a cluster. Its fields are the parts of the status that it examines.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProblemDetector<'a> {
    pub input: &'a StatusInput<'a>,
    pub nodes: &'a [NodeView],
    pub resources: &'a [ResourceView],
    /// The fencing attempts, the newest first.
    pub fencing_attempts: &'a [FencingView],
    pub devices: &'a [DeviceView],
    pub disks: &'a [DiskView],
    pub updates: &'a [plan::RollingUpdate],
}

/// A unit may be one of its service's files. If a node cannot write those, that is the problem, and not the missing unit.
fn blame_unwritten_files(state: &State, problems: &mut Vec<Problem>) {
    for files in state.out_of_date_file_sets() {
        let resource = ResourceId::new(files.file_set.name());
        if !matches!(files.status, Some(FileStatus::Unfit(_))) || !state.is_agent_missing(&resource, files.node) {
            continue;
        }
        problems.retain(|problem| {
            !matches!(&problem.kind, ProblemKind::AgentMissing { resource: other, node, .. } if *other == resource && node == files.node)
        });
        for problem in problems.iter_mut() {
            if let ProblemKind::InstanceBlocked { instance, reason, suggestion }
            | ProblemKind::InstanceWaiting { instance, reason, suggestion } = &mut problem.kind
                && resource_of(instance) == resource.as_str()
            {
                (*reason, *suggestion) = (files.description(), files.next_step());
            }
        }
    }
}

impl ProblemDetector<'_> {
    /// All problems, the worst first.
    pub fn detect(&self) -> Vec<Problem> {
        let mut problem_kinds = Vec::new();
        problem_kinds.extend(self.rebooted_nodes());
        problem_kinds.extend(self.files_refused_on_trial());
        problem_kinds.extend(self.observed_faults());
        problem_kinds.extend(check_reports::problems(self.input.state));
        problem_kinds.extend(self.sole_voter());
        problem_kinds.extend(self.missing_agents());
        problem_kinds.extend(self.failed_fencing_problem());
        problem_kinds.extend(self.unusable_devices());
        problem_kinds.extend(self.down_links());
        problem_kinds.extend(self.open_alarms());
        problem_kinds.extend(self.failed_trial_problem());
        problem_kinds.extend(self.input.conditions.iter().cloned());
        problem_kinds.extend(self.faulty_disks());

        let mut problems = Vec::from_iter(self.missing_leader());
        problems.extend(causes::root_causes(self));
        problems.extend(self.lagging_nodes());
        for update in self.updates {
            problems.extend(update_problem(self.input.state, update).map(Problem::from));
        }
        if let Some(spec) = self.input.spec() {
            problems.extend(causes::failed_replica_problems(spec, self.input.state));
        }
        problems.extend(causes::failures_on_trial(self.input.state, &problems, self.input.now_ms()));
        problems.extend(problem_kinds.into_iter().map(Problem::from));
        blame_unwritten_files(self.input.state, &mut problems);
        // An alarm may be raised repeatedly, and several parts of the daemon may report the same condition.
        let mut seen_lines = BTreeSet::new();
        problems.retain(|problem| seen_lines.insert(text::line(problem)));
        problems
    }

    /// Whether the node is lost. Its failed fencing, devices and links are then not reported as separate problems.
    fn is_lost(&self, name: &str) -> bool {
        self.nodes.iter().any(|node| node.name == name && causes::is_lost(node))
    }

    fn rebooted_nodes(&self) -> Vec<ProblemKind> {
        let rebooted_nodes = self.nodes.iter().filter(|node| self.input.has_rebooted(&node.name));
        rebooted_nodes.map(|node| ProblemKind::NodeRebooted { node: node.name.clone() }).collect()
    }

    /// These are among the conditions too. They come early, because other services may fail as their consequence.
    fn files_refused_on_trial(&self) -> Vec<ProblemKind> {
        if self.input.state.rollout.excused().is_none() {
            return Vec::new();
        }
        let file_sets = self.input.state.out_of_date_file_sets();
        let refused_sets =
            file_sets.iter().filter(|files| files.in_use && matches!(files.status, Some(FileStatus::Refused(_))));
        refused_sets.map(conditions::config_files_problem).collect()
    }

    fn observed_faults(&self) -> Vec<ProblemKind> {
        let state = self.input.state;
        let mut problems = Vec::new();
        for (node, observations) in state.observations.iter().filter(|(node, _)| state.is_online(node)) {
            for (link, resources) in observations.down_links() {
                let running = resources.iter().filter(|resource| state.claim_on(resource, node).is_some());
                let unreachable = running.map(ToString::to_string).collect();
                problems.push(ProblemKind::ClientLinkDown { node: node.clone(), link: link.clone(), unreachable });
            }
        }
        // A commit may be restarting what the service needs. Its plan has announced that.
        if self.is_deploying() {
            return problems;
        }
        for name in state.resources_failing_check_everywhere() {
            problems.push(ProblemKind::CheckFailsEverywhere {
                resource: name.to_string(),
                failure: state.check_failure(&name).map(str::to_owned),
                changed_fields: state.changed_fields_on_trial(&name),
            });
        }
        problems
    }

    /// Whether the first actions of a commit are in progress.
    fn is_deploying(&self) -> bool {
        let Some(target) = &self.input.state.target else { return false };
        self.input.state.rollout.excused().is_some()
            && self.input.now_ms() < target.accepted_ms + causes::DEPLOYMENT_GRACE_MS
            && self.resources.iter().any(|row| row.verdict.verdict == Verdict::Act)
    }

    fn missing_agents(&self) -> Vec<ProblemKind> {
        let Some(spec) = self.input.spec() else { return Vec::new() };
        let mut problems = Vec::new();
        for plan::MissingAgent { resource, node, reason } in plan::missing_agents(spec, self.input.state) {
            // A resource that is down is reported as a problem anyway, so do not report it twice.
            if !self.is_down(&resource) {
                problems.push(ProblemKind::AgentMissing { resource, node, probe_text: reason });
            }
        }
        problems
    }

    /// Whether an instance of this resource should run and does not.
    fn is_down(&self, resource: &ResourceId) -> bool {
        self.resources.iter().any(|row| row.resource() == resource.as_str() && row.phase.is_none() && !row.is_settled())
    }

    /// A failed attempt shows that a fencing level does not work. That ends when the level is verified again or gets
    /// other devices.
    fn failed_fencing_problem(&self) -> Option<ProblemKind> {
        let attempt = self.fencing_attempts.first()?;
        if !attempt.outcome.is_unsuccessful() || self.is_lost(&attempt.node) {
            return None;
        }
        let node =
            self.nodes.iter().find(|node| node.name == attempt.node && node.membership != MembershipView::Left)?;
        let level =
            node.fencing.iter().find(|level| level.level == attempt.level && level.devices == attempt.devices)?;
        if level.trust.as_ref().is_some_and(|trust| Some(trust.at_ms) > attempt.ended_ms) {
            return None;
        }
        Some(ProblemKind::FencingFailed {
            node: attempt.node.clone(),
            level: attempt.level,
            error: attempt.error.clone(),
        })
    }

    fn unusable_devices(&self) -> Vec<ProblemKind> {
        let mut problems = Vec::new();
        for device in self.devices {
            if let Some(first_fault) = device.failing.first()
                && self.fences_any_live_node(device)
            {
                problems.push(ProblemKind::DeviceUnusable {
                    device: device.name.clone(),
                    nodes: device.failing.iter().map(|fault| fault.node.clone()).collect(),
                    reason: first_fault.why.clone(),
                });
            }
        }
        problems
    }

    /// Whether the device fences any node that is not lost.
    fn fences_any_live_node(&self, device: &DeviceView) -> bool {
        let Some(spec) = self.input.spec() else { return false };
        spec.nodes.iter().any(|(name, node)| {
            node.fencing.iter().flatten().any(|id| id.as_str() == device.name) && !self.is_lost(name.as_str())
        })
    }

    fn down_links(&self) -> Vec<ProblemKind> {
        let mut problems = Vec::new();
        for node in self.nodes {
            if node.membership != MembershipView::Online || causes::is_lost(node) {
                continue;
            }
            let links: Vec<u32> = node.links.iter().filter(|link| !link.up).map(|link| link.link).collect();
            if !links.is_empty() {
                problems.push(ProblemKind::LinksDown { node: node.name.clone(), links });
            }
        }
        let state = self.input.state;
        for (node, other_node) in &self.input.unreplicated_state.cuts_between_peers {
            if state.is_online(node) && state.is_online(other_node) {
                let message = format!("the network links between {node} and {other_node} are down");
                problems.push(ProblemKind::Condition { message });
            }
        }
        problems
    }

    fn open_alarms(&self) -> Vec<ProblemKind> {
        let state = self.input.state;
        let mut problems = Vec::new();
        for alarm in state.alarms.iter().rev() {
            let is_recent = self.input.now_ms().saturating_sub(alarm.at_ms) < ALARM_DEGRADES_HEALTH_FOR_MS;
            let has_own_problem = matches!(alarm.cause, Some(AlarmCause::HaltedUpdate { .. }));
            if is_recent && !has_own_problem && state.alarm_end_reason(alarm).is_none() {
                // An alarm with a known cause ends by itself.
                let needs_ack = alarm.cause.is_none() && state.has(Feature::AlarmCauses);
                problems.push(ProblemKind::Alarm { message: alarm.text.clone(), needs_ack });
            }
        }
        problems
    }

    fn failed_trial_problem(&self) -> Option<ProblemKind> {
        let state = self.input.state;
        if let Trial::Failed { reason, .. } = &state.rollout.trial {
            return Some(match state.last_good {
                Some(_) => ProblemKind::TargetUnconfirmed { reason: reason.clone() },
                None => ProblemKind::NoGoodTarget { reason: reason.clone() },
            });
        }
        let git_tip = state.rollout.git_tip.as_ref()?;
        let rolled_back_commit = state.rollout.rolled_back.iter().find(|commit| commit.revision == *git_tip);
        let reason = rolled_back_commit.map(|commit| commit.reason.clone()).unwrap_or_default();
        Some(ProblemKind::RolledBack { revision: git_tip.clone(), reason })
    }

    fn faulty_disks(&self) -> Vec<ProblemKind> {
        // The replicas of a disk are expected to be unusable while its image is being written.
        let faulty_disks = self.disks.iter().filter(|disk| !disk.troubles.is_empty() && disk.filled.is_none());
        faulty_disks
            .map(|disk| ProblemKind::DiskFaulty { disk: disk.name.clone(), faults: disk.troubles.clone() })
            .collect()
    }
}
