//! Evaluates whether a status shows that an operation has taken effect.

use super::compat::resource_of;
use super::{AttemptOutcome, MembershipView, ResourceView, StatusView, Verdict, WaitFor};
use hafen_model::Role;
use hafen_state::{OverrideKind, OverrideScope};
use std::collections::BTreeSet;

/// The progress towards a [`WaitFor`] condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    Reached,
    /// The operation is still in progress. The string says what has yet to happen.
    Missing(String),
    /// The operation cannot continue without an operator.
    Stuck(String),
}

impl WaitFor {
    /// How far the cluster is from this condition. `status` must be at least as new as the log entry of the operation.
    pub fn progress(&self, status: &StatusView) -> Progress {
        match (self.progress_without_lags(status), self.describe_awaited_lag(status)) {
            (Progress::Missing(text), Some(lag)) => Progress::Missing(format!("{text}; {lag}")),
            (progress, _) => progress,
        }
    }

    /// The lag for which the move of a primary may be waiting.
    fn describe_awaited_lag(&self, status: &StatusView) -> Option<String> {
        for view in &status.replication {
            let is_moved = |instances: &[String]| instances.iter().any(|name| resource_of(name) == view.resource);
            for replica in view.replicas.iter().filter(|replica| replica.in_sync) {
                let is_awaited = match self {
                    Self::PromotedOn { instances, node } => is_moved(instances) && replica.node == *node,
                    Self::GoneFrom { instances, node } => is_moved(instances) && view.primary.as_ref() == Some(node),
                    Self::NodeEmpty { node } => view.primary.as_ref() == Some(node),
                    _ => false,
                };
                if is_awaited && let Some(bytes @ 1..) = replica.lag_bytes {
                    let size = bytes.div_ceil(1024);
                    return Some(format!("replica {} on {} has {size} KiB to apply", view.resource, replica.node));
                }
            }
        }
        None
    }

    fn progress_without_lags(&self, status: &StatusView) -> Progress {
        let rows = status.resources.iter();
        match self {
            Self::Nothing => Progress::Reached,
            Self::NodeEmpty { node } => {
                let remaining_rows = rows.filter(|row| row.is_active_on(node)).collect();
                progress_from_remaining(remaining_rows, &[], &format!("still leaving {node}"))
            }
            Self::GoneFrom { instances, node } => {
                let mut remaining_rows = Vec::new();
                for instance in instances {
                    remaining_rows.extend(rows_of_instance(status, instance).find(|row| row.is_active_on(node)));
                }
                progress_from_remaining(remaining_rows, &[], &format!("still leaving {node}"))
            }
            Self::Stopped { resources } => {
                progress_from_remaining(active_rows(status, resources), &[], "not stopped yet")
            }
            Self::StoppedForRestart { service, resources } => restart_progress(status, service, resources),
            Self::Started { instances } => start_progress(status, instances),
            Self::Updated { clone } => update_progress(status, clone),
            Self::RunsOn { instances, node } => move_progress(status, instances, node, None),
            Self::PromotedOn { instances, node } => {
                if instances.iter().all(|instance| is_promoted_on(status, instance, node)) {
                    return Progress::Reached;
                }
                move_progress(status, instances, node, Some(Role::Promoted))
            }
            Self::BootEnded { node, boot } => boot_end_progress(status, node, boot),
            Self::BackAfter { node, boot } => reboot_progress(status, node, boot),
            Self::Other => Progress::Stuck(
                "the operation was accepted, but this program is too old to wait for it; see `hafen status`".into(),
            ),
            Self::Attempt { attempt } => fencing_progress(status, *attempt),
        }
    }

    /// Whether the operation missed its goal: all instances run, but at least one of them is on a wrong node.
    pub fn missed_by(&self, status: &StatusView) -> bool {
        match self {
            Self::RunsOn { instances, node } => is_any_misplaced(status, instances, |actual_node| actual_node != node),
            Self::GoneFrom { instances, node } => {
                is_any_misplaced(status, instances, |actual_node| actual_node == node)
            }
            Self::PromotedOn { .. } => self.progress(status) != Progress::Reached,
            Self::Nothing
            | Self::NodeEmpty { .. }
            | Self::Stopped { .. }
            | Self::StoppedForRestart { .. }
            | Self::Started { .. }
            | Self::Updated { .. }
            | Self::Attempt { .. }
            | Self::BootEnded { .. }
            | Self::BackAfter { .. }
            | Self::Other => false,
        }
    }

    /// If a start cannot complete because an instance has no node: the reason. None while any of the awaited instances
    /// may still start.
    pub fn without_node(&self, status: &StatusView) -> Option<String> {
        let Self::Started { instances } = self else { return None };
        let mut reason = None;
        for name in instances.iter().filter(|name| !has_started(status, name)) {
            let row = rows_of_instance_or_resource(status, name).next()?;
            // The verdict is `Keep` if an operator stopped something that the instance needs.
            let is_down = row.phase.is_none() || row.has_failed();
            let will_stay_down = is_down && matches!(row.verdict.verdict, Verdict::Blocked | Verdict::Keep);
            if !will_stay_down {
                return None;
            }
            let advice = match &row.verdict.next {
                Some(step) if !row.is_settled() => format!(". Next: {step}"),
                Some(_) | None => String::new(),
            };
            reason.get_or_insert_with(|| format!("{name} cannot start: {}{advice}", row.verdict.reason));
        }
        reason
    }
}

fn restart_progress(status: &StatusView, service: &str, resources: &[String]) -> Progress {
    let scope = OverrideScope::Resource(service.into());
    if !status.overrides.iter().any(|stop| stop.has_scope(&scope) && stop.has_kind(&OverrideKind::Stop)) {
        return Progress::Reached;
    }
    let mut remaining_rows = active_rows(status, resources);
    if remaining_rows.iter().any(|row| !status.is_lost_replica(row)) {
        remaining_rows.retain(|row| !status.is_lost_replica(row));
    }
    progress_from_remaining(remaining_rows, &[], "not stopped yet")
}

fn active_rows<'a>(status: &'a StatusView, resources: &[String]) -> Vec<&'a ResourceView> {
    let rows = status.resources.iter();
    rows.filter(|row| row.phase.is_some() && resources.iter().any(|name| name == row.resource())).collect()
}

impl StatusView {
    /// A restart does not wait for such a replica.
    pub fn is_lost_replica(&self, row: &ResourceView) -> bool {
        let mut lost_nodes = self.nodes.iter().filter(|node| node.membership == MembershipView::Suspect);
        row.instance != row.resource()
            && row.role != Some(Role::Promoted)
            && lost_nodes.any(|node| row.is_active_on(&node.name))
    }
}

fn update_progress(status: &StatusView, clone: &str) -> Progress {
    let Some(update) = status.updates.iter().find(|update| update.clone == clone) else { return Progress::Reached };
    match &update.halt_reason {
        Some(reason) => {
            Progress::Stuck(format!("the update of {clone} has halted, because {reason}. Next: `hafen why {clone}`"))
        }
        None => Progress::Missing(format!("{clone}: {}", update.summary())),
    }
}

/// The status rows of one instance. An instance that is moving has two, one for each node.
fn rows_of_instance<'a>(status: &'a StatusView, instance: &str) -> impl Iterator<Item = &'a ResourceView> {
    status.resources.iter().filter(move |row| row.instance == instance)
}

/// The rows of an instance, or of all instances of a cloned resource.
fn rows_of_instance_or_resource<'a>(status: &'a StatusView, name: &str) -> impl Iterator<Item = &'a ResourceView> {
    status.resources.iter().filter(move |row| row.instance == name || row.resource() == name)
}

fn has_started(status: &StatusView, name: &str) -> bool {
    rows_of_instance_or_resource(status, name).any(|row| row.is_running() && row.is_settled())
}

/// Whether any replica of the resource of `instance` is promoted on a node. The replica number is ignored, because a
/// new replica may get a different number than the plan predicted.
fn is_promoted_on(status: &StatusView, instance: &str, node: &str) -> bool {
    rows_of_instance_or_resource(status, resource_of(instance)).any(|row| runs_on(row, node, Some(Role::Promoted)))
}

/// Whether the instance of a row runs on a node, and has the required role if there is one.
fn runs_on(row: &ResourceView, node: &str, required_role: Option<Role>) -> bool {
    row.is_active_on(node) && row.is_running() && (required_role.is_none() || row.role == required_role)
}

/// Whether all instances run, and at least one of them runs only on nodes for which `is_wrong_node` returns true.
fn is_any_misplaced(status: &StatusView, instances: &[String], is_wrong_node: impl Fn(&str) -> bool) -> bool {
    let mut is_misplaced = false;
    for instance in instances {
        let running_rows = rows_of_instance(status, instance).filter(|row| row.is_running());
        let nodes: Vec<&str> = running_rows.filter_map(|row| row.node.as_deref()).collect();
        if nodes.is_empty() {
            return false;
        }
        is_misplaced |= nodes.into_iter().all(&is_wrong_node);
    }
    is_misplaced
}

fn start_progress(status: &StatusView, instances: &[String]) -> Progress {
    let mut remaining_rows = Vec::new();
    let mut unlisted_instances = Vec::new();
    for name in instances.iter().filter(|name| !has_started(status, name)) {
        match rows_of_instance_or_resource(status, name).next() {
            Some(row) => remaining_rows.push(row),
            None => unlisted_instances.push(name.as_str()),
        }
    }
    progress_from_remaining(remaining_rows, &unlisted_instances, "not started yet")
}

fn move_progress(status: &StatusView, instances: &[String], node: &str, required_role: Option<Role>) -> Progress {
    let remaining_rows =
        status.resources.iter().filter(|row| instances.contains(&row.instance) && !runs_on(row, node, required_role));
    let unlisted_instances: Vec<&str> = instances
        .iter()
        .map(String::as_str)
        .filter(|instance| rows_of_instance(status, instance).next().is_none())
        .collect();
    progress_from_remaining(remaining_rows.collect(), &unlisted_instances, &format!("not on {node} yet"))
}

fn reboot_progress(status: &StatusView, node: &str, previous_boot: &str) -> Progress {
    if let Some(node_view) = status.nodes.iter().find(|node_view| node_view.name == node) {
        let has_rebooted = node_view.boot.as_deref().is_some_and(|boot| boot != previous_boot);
        if node_view.membership == MembershipView::Online && has_rebooted {
            return Progress::Reached;
        }
        if node_view.membership == MembershipView::Left {
            return Progress::Stuck(format!("{node} has left the cluster"));
        }
    }
    Progress::Missing(format!("{node} has not rejoined yet"))
}

fn boot_end_progress(status: &StatusView, node: &str, boot: &str) -> Progress {
    if let Some(node_view) = status.nodes.iter().find(|node_view| node_view.name == node) {
        if node_view.membership == MembershipView::Fenced || node_view.boot.as_deref() != Some(boot) {
            return Progress::Reached;
        }
        if node_view.membership == MembershipView::Left {
            return Progress::Stuck(format!("{node} has left the cluster"));
        }
    }
    Progress::Missing(format!("{node} is not confirmed off yet"))
}

fn fencing_progress(status: &StatusView, attempt: u64) -> Progress {
    let Some(attempt_view) = status.fencing.iter().find(|attempt_view| attempt_view.attempt == attempt) else {
        return Progress::Missing("waiting for the fencing to begin".to_owned());
    };
    match attempt_view.outcome {
        AttemptOutcome::Off => Progress::Reached,
        AttemptOutcome::Open => Progress::Missing(format!(
            "{} is powering off {} with {}",
            attempt_view.executor,
            attempt_view.node,
            attempt_view.devices.join(", ")
        )),
        AttemptOutcome::Failed | AttemptOutcome::Unknown | AttemptOutcome::Other => Progress::Stuck(format!(
            "fencing of {} did not succeed: {}",
            attempt_view.node,
            attempt_view.error.as_deref().unwrap_or("cause unknown")
        )),
    }
}

/// Turns the instances that are not done yet into a [`Progress`]: `Reached` if there are none, `Stuck` if one is
/// blocked, and otherwise `Missing`. `remaining_rows` are their status rows. `unlisted_instances` have no row yet.
fn progress_from_remaining(
    remaining_rows: Vec<&ResourceView>,
    unlisted_instances: &[&str],
    state_text: &str,
) -> Progress {
    if remaining_rows.is_empty() {
        if unlisted_instances.is_empty() {
            return Progress::Reached;
        }
        return Progress::Missing(describe_pending(unlisted_instances, state_text));
    }
    for row in &remaining_rows {
        // Check `blocked_by` and not the verdict. The verdict is also `Blocked` if no other node can run the instance,
        // but that does not prevent a stop.
        if let Some(reason) = &row.blocked_by {
            return Progress::Stuck(format!("{} is blocked: {reason}", row.instance));
        }
    }
    // A moving instance has two rows: one for its present node and one for its next node. Name it once.
    let names: BTreeSet<&str> = remaining_rows.iter().map(|row| row.instance.as_str()).collect();
    Progress::Missing(describe_pending(&Vec::from_iter(names), state_text))
}

fn describe_pending(names: &[&str], state_text: &str) -> String {
    let verb = if names.len() == 1 { "is" } else { "are" };
    format!("{} {verb} {state_text}", names.join(", "))
}
