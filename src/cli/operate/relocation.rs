//! The end of a move or a drain: waits for the services that follow, and says what runs where.
//!
//! The daemon names only the instances that the operator asked for. Their addresses and dependants start later, so this
//! module compares the status with the one from before the operation.

use super::effect::{STATUS_HINT, STATUS_POLL_INTERVAL, operator_needed_error, timeout_error};
use crate::error::{CliError, CliErrorKind};
use crate::print::progress::ProgressLine;
use hafen_api::report::text::resource_of;
use hafen_api::types::{Health, Operation, OperatorTask, ResourceView, StatusView, Verdict, WaitFor};
use hafen_api::{Client, endpoints};
use hafen_model::Role;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

pub fn is_relocation(operation: &Operation) -> bool {
    matches!(operation, Operation::Move { .. } | Operation::Ban { .. } | Operation::Drain { .. })
}

/// The problem that keeps the unmet `condition` of a move, a drain or a stop from being met until an operator acts.
/// Problems of other nodes and services do not count.
pub fn blocking_operator_task<'a>(condition: &WaitFor, status: &'a StatusView) -> Option<&'a OperatorTask> {
    let (node, awaited_instances): (&String, Vec<&String>) = match condition {
        WaitFor::NodeEmpty { node } => {
            (node, status.resources.iter().filter(|row| row.is_active_on(node)).map(|row| &row.instance).collect())
        }
        WaitFor::GoneFrom { instances, node }
        | WaitFor::RunsOn { instances, node }
        | WaitFor::PromotedOn { instances, node } => (node, instances.iter().collect()),
        WaitFor::Stopped { resources } | WaitFor::StoppedForRestart { resources, .. } => {
            let rows = status.resources.iter().filter(|row| resources.iter().any(|name| name == row.resource()));
            let is_restart = matches!(condition, WaitFor::StoppedForRestart { .. });
            let mut awaited_rows = rows.filter(|row| !(is_restart && status.is_lost_replica(row)));
            return awaited_rows.find_map(|row| task_for_lost_node_of(row, status));
        }
        WaitFor::Nothing
        | WaitFor::Started { .. }
        | WaitFor::Updated { .. }
        | WaitFor::Attempt { .. }
        | WaitFor::BootEnded { .. }
        | WaitFor::BackAfter { .. }
        | WaitFor::Other => {
            return None;
        }
    };
    // An instance without an eligible node is listed while it or its dependants are still stopping, but that stop ends
    // without an operator.
    let has_settled = !status.resources.iter().any(|row| is_action_in_progress(row, status));
    status.needs_operator.iter().find(|task| {
        let blocks_everything = task.blocks_services && status.health == Health::NoQuorum;
        let blocks_awaited_instance = awaited_instances.iter().any(|name| task.instances.contains(name));
        blocks_everything || task.lost_node.as_ref() == Some(node) || (blocks_awaited_instance && has_settled)
    })
}

/// The task to deal with the lost node on which an instance may still be running.
fn task_for_lost_node_of<'a>(row: &ResourceView, status: &'a StatusView) -> Option<&'a OperatorTask> {
    status.needs_operator.iter().find(|task| task.lost_node.as_ref().is_some_and(|node| row.is_active_on(node)))
}

/// Whether an instance is in the middle of an action that can still finish.
fn is_action_in_progress(row: &ResourceView, status: &StatusView) -> bool {
    row.phase.is_some() && !row.is_running() && row.blocked_by.is_none() && task_for_lost_node_of(row, status).is_none()
}

/// Waits until no service that ran before is still being moved, and returns the status of that moment. `timeout` counts
/// from `started_at`.
pub async fn wait_for_dependants(
    client: &Client,
    status_before: &StatusView,
    started_at: Instant,
    timeout: Duration,
) -> Result<StatusView, CliError> {
    let mut progress_line = ProgressLine::since(started_at);
    loop {
        let status: StatusView = client.call(endpoints::STATUS).await?;
        if let Some(task) =
            rows_on_newly_lost_nodes(status_before, &status).find_map(|row| task_for_lost_node_of(row, &status))
        {
            return Err(operator_needed_error(&status, &task.problem));
        }
        let moving_resources = Vec::from_iter(moving_resources(status_before, &status));
        if moving_resources.is_empty() {
            return Ok(status);
        }
        let pending_reason = format!("waiting until these run again: {}", moving_resources.join(", "));
        progress_line.show(&pending_reason);
        if started_at.elapsed() >= timeout {
            return Err(timeout_error(timeout, &pending_reason));
        }
        tokio::time::sleep(STATUS_POLL_INTERVAL).await;
    }
}

fn running_rows(status: &StatusView) -> impl Iterator<Item = &ResourceView> {
    status.resources.iter().filter(|row| row.is_running())
}

fn running_resources(status: &StatusView) -> BTreeSet<&str> {
    running_rows(status).map(ResourceView::resource).collect()
}

/// The resources that ran before, and on which the cluster is acting now.
fn moving_resources<'a>(status_before: &StatusView, status: &'a StatusView) -> BTreeSet<&'a str> {
    let resources_before = running_resources(status_before);
    let mut resources = BTreeSet::new();
    for row in &status.resources {
        if is_being_acted_on(row) && resources_before.contains(row.resource()) {
            resources.insert(row.resource());
        }
    }
    resources.extend(rows_on_newly_lost_nodes(status_before, status).map(ResourceView::resource));
    resources
}

/// The instances that have arrived on a node during the operation, if that node no longer responds.
fn rows_on_newly_lost_nodes<'a>(
    status_before: &StatusView,
    status: &'a StatusView,
) -> impl Iterator<Item = &'a ResourceView> {
    status.resources.iter().filter(|row| {
        let was_there =
            running_rows(status_before).any(|before| before.instance == row.instance && before.node == row.node);
        row.last_known_ms.is_some() && !was_there
    })
}

/// Fails if a service that ran before is down because of a failure. A service without an eligible node is no error,
/// because the daemon has warned about it, or `--force` has allowed it.
pub fn ensure_no_service_has_failed(status_before: &StatusView, status: &StatusView) -> Result<(), CliError> {
    let resources_before = running_resources(status_before);
    let resources_now = running_resources(status);
    for cause in status.causes().filter(|cause| cause.failed_on.is_some()) {
        let mut resources = cause.instance.iter().chain(&cause.affects).map(|instance| resource_of(instance));
        if let Some(resource) = resources.find(|name| resources_before.contains(name) && !resources_now.contains(name))
        {
            let message = format!("{resource} is down: {}", cause.with_next_step());
            return Err(CliError::new(CliErrorKind::Failed, message).hint(STATUS_HINT));
        }
    }
    Ok(())
}

/// Whether an action on an instance is due or in progress. After a failed start, that includes the first try on each
/// further node, but not the pause before a node is tried again.
fn is_being_acted_on(row: &ResourceView) -> bool {
    if row.verdict.retrying {
        return row.phase.is_some() || (row.node.is_some() && row.fail_count == 0);
    }
    row.verdict.verdict == Verdict::Act
}

/// One line that names the services which have a new node or were promoted, and those that no longer run.
pub fn describe_result(status_before: &StatusView, status: &StatusView) -> String {
    let mut changes = Vec::new();
    for row in running_rows(status) {
        let Some(node) = &row.node else { continue };
        let resource = row.resource();
        if was_starting(status_before, resource) {
            continue;
        }
        let row_before = running_rows(status_before).find(|row| row.resource() == resource && row.is_active_on(node));
        if row.role == Some(Role::Promoted) && row_before.is_none_or(|row_before| row_before.role != row.role) {
            changes.push(format!("{resource} is promoted on {node}"));
        } else if row_before.is_none() && row.instance != resource {
            changes.push(format!("a replica of {resource} runs on {node}"));
        } else if row_before.is_none() {
            changes.push(format!("{resource} runs on {node}"));
        }
    }
    for row in replicas_without_replacement(status_before, status) {
        changes.extend(row.node.as_ref().map(|node| format!("the replica of {} on {node} is stopped", row.resource())));
    }
    let stopped: Vec<&str> = running_resources(status_before).difference(&running_resources(status)).copied().collect();
    match stopped.as_slice() {
        [] => {}
        [resource] => changes.push(format!("{resource} is stopped (see `hafen why {resource}`)")),
        resources => changes.push(format!("these are stopped: {} (see `hafen status`)", resources.join(", "))),
    }
    if changes.is_empty() { "done: no service had to move".to_owned() } else { format!("done: {}", changes.join(", ")) }
}

/// The replicas that have stopped, of those clones that now run with fewer replicas.
fn replicas_without_replacement<'a>(status_before: &'a StatusView, status: &StatusView) -> Vec<&'a ResourceView> {
    let mut stopped_rows = Vec::new();
    for row in running_rows(status_before).filter(|row| row.instance != row.resource()) {
        let count_before = running_rows(status_before).filter(|other| other.resource() == row.resource()).count();
        let replicas: Vec<&ResourceView> =
            running_rows(status).filter(|other| other.resource() == row.resource()).collect();
        if (1..count_before).contains(&replicas.len()) && replicas.iter().all(|replica| replica.node != row.node) {
            stopped_rows.push(row);
        }
    }
    stopped_rows
}

/// Whether hafen was already about to start a resource, so that its start is not a result of the operation.
fn was_starting(status_before: &StatusView, resource: &str) -> bool {
    let mut rows = status_before.resources.iter().filter(|row| row.resource() == resource).peekable();
    rows.peek().is_some() && rows.all(|row| !row.is_running() && row.verdict.verdict == Verdict::Act)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::status::tests::healthy_status;
    use expect_test::expect;
    use hafen_api::types::{MembershipView, ProblemView, VerdictView};

    /// A status with one row for each instance, node, role and verdict. An instance without a role does not run.
    fn status_with(rows: &[(&str, &str, Option<Role>, Verdict)]) -> StatusView {
        let mut status = healthy_status();
        let running_row = running_rows(&status).next().unwrap().clone();
        status.resources.clear();
        for &(instance, node, role, verdict) in rows {
            status.resources.push(ResourceView {
                instance: instance.to_owned(),
                node: Some(node.to_owned()),
                role,
                phase: role.and(running_row.phase.clone()),
                verdict: VerdictView::new(verdict, ""),
                ..running_row.clone()
            });
        }
        status
    }

    fn task(lost_node: Option<&str>, instance: &str) -> OperatorTask {
        OperatorTask {
            problem: "needs an operator".into(),
            blocks_services: true,
            lost_node: lost_node.map(Into::into),
            instances: vec![instance.into()],
        }
    }

    fn move_of(instance: &str, node: &str) -> WaitFor {
        WaitFor::RunsOn { instances: vec![instance.into()], node: node.into() }
    }

    #[test]
    fn a_node_that_cannot_be_fenced_ends_only_the_moves_and_drains_that_it_blocks() {
        let mut status = status_with(&[
            ("db", "n2", Some(Role::Started), Verdict::Blocked),
            ("web", "n1", Some(Role::Started), Verdict::Act),
        ]);
        status.resources[0].phase = Some("Stopping".into());
        status.needs_operator.push(task(Some("n2"), "db"));
        for (condition, is_blocked) in [
            (WaitFor::NodeEmpty { node: "n2".into() }, true),
            (WaitFor::GoneFrom { instances: vec!["db".into()], node: "n2".into() }, true),
            (move_of("db", "n3"), true),
            (WaitFor::Stopped { resources: vec!["db".into()] }, true),
            (WaitFor::Stopped { resources: vec!["web".into()] }, false),
            (move_of("web", "n2"), true),
            (WaitFor::NodeEmpty { node: "n1".into() }, false),
            (WaitFor::GoneFrom { instances: vec!["web".into()], node: "n1".into() }, false),
            (move_of("web", "n3"), false),
        ] {
            assert_eq!(blocking_operator_task(&condition, &status).is_some(), is_blocked, "{condition:?}");
        }
    }

    #[test]
    fn a_lost_replica_ends_a_stop_but_not_a_restart() {
        let mut status = status_with(&[
            ("db:0", "n1", Some(Role::Promoted), Verdict::Act),
            ("db:1", "n2", Some(Role::Unpromoted), Verdict::Blocked),
        ]);
        status.nodes.iter_mut().find(|node| node.name == "n2").unwrap().membership = MembershipView::Suspect;
        status.needs_operator.push(task(Some("n2"), "db:1"));
        let resources = vec!["db".to_owned()];
        assert!(blocking_operator_task(&WaitFor::Stopped { resources: resources.clone() }, &status).is_some());
        let restart = WaitFor::StoppedForRestart { service: "dbs".into(), resources };
        assert_eq!(blocking_operator_task(&restart, &status), None);
    }

    #[test]
    fn a_drain_waits_for_the_slow_stop_of_a_service_without_an_eligible_node() {
        let mut status = status_with(&[("tape", "n1", Some(Role::Started), Verdict::Blocked)]);
        status.resources[0].phase = Some("Stopping".into());
        status.needs_operator.push(task(None, "tape"));
        assert_eq!(blocking_operator_task(&WaitFor::NodeEmpty { node: "n1".into() }, &status), None);

        status.resources[0].phase = None;
        assert!(blocking_operator_task(&move_of("tape", "n2"), &status).is_some());
    }

    #[test]
    fn a_move_waits_while_a_failed_start_is_tried_on_another_node() {
        let mut row = status_with(&[("db", "n3", None, Verdict::Wait)]).resources.remove(0);
        row.verdict.retrying = true;
        assert!(is_being_acted_on(&row));
        row.fail_count = 1;
        assert!(!is_being_acted_on(&row));
    }

    #[test]
    fn a_move_is_not_done_while_its_destination_does_not_respond() {
        let status_before = status_with(&[("db", "n1", Some(Role::Started), Verdict::Keep)]);
        let mut status = status_with(&[("db", "n2", Some(Role::Started), Verdict::Keep)]);
        status.resources[0].last_known_ms = Some(1);
        assert_eq!(moving_resources(&status_before, &status), ["db"].into());
        assert!(moving_resources(&status, &status).is_empty());
    }

    #[test]
    fn a_drain_fails_if_a_service_that_ran_has_failed_to_start_elsewhere() {
        let status_before = status_with(&[("db", "n1", Some(Role::Started), Verdict::Keep)]);
        let mut status = status_with(&[("db", "n2", None, Verdict::Wait)]);
        assert_eq!(ensure_no_service_has_failed(&status_before, &status), Ok(()));
        status.problem_details.push(ProblemView {
            severity: Default::default(),
            subject: None,
            what: "start of db on n2 failed".into(),
            node: None,
            instance: Some("db".into()),
            failed_on: Some("n2".into()),
            since_ms: None,
            affects: Vec::new(),
            next: None,
        });
        assert_eq!(ensure_no_service_has_failed(&status_before, &status).unwrap_err().kind, CliErrorKind::Failed);
        assert_eq!(ensure_no_service_has_failed(&status, &status), Ok(()));
    }

    #[test]
    fn a_drain_names_the_replica_that_it_has_stopped() {
        let running = Some(Role::Started);
        let status_before =
            status_with(&[("ntp:0", "n1", running, Verdict::Keep), ("ntp:1", "n2", running, Verdict::Keep)]);
        let status = status_with(&[("ntp:0", "n1", running, Verdict::Keep)]);
        expect!["done: the replica of ntp on n2 is stopped"].assert_eq(&describe_result(&status_before, &status));
    }

    #[test]
    fn a_start_that_was_already_due_is_not_a_result_of_a_move() {
        let running = Some(Role::Started);
        let status_before = status_with(&[("db", "n1", running, Verdict::Keep), ("web", "n3", None, Verdict::Act)]);
        let status = status_with(&[("db", "n2", running, Verdict::Keep), ("web", "n3", running, Verdict::Keep)]);
        expect!["done: db runs on n2"].assert_eq(&describe_result(&status_before, &status));
    }

    #[test]
    fn a_move_ends_when_the_address_has_followed() {
        let status_before = status_with(&[
            ("db:0", "n1", Some(Role::Promoted), Verdict::Keep),
            ("db:1", "n2", Some(Role::Unpromoted), Verdict::Keep),
            ("address", "n1", Some(Role::Started), Verdict::Keep),
            ("report", "n1", Some(Role::Started), Verdict::Keep),
        ]);
        let status_with_address = |role, verdict| {
            status_with(&[
                ("db:0", "n1", Some(Role::Unpromoted), Verdict::Keep),
                ("db:1", "n2", Some(Role::Promoted), Verdict::Keep),
                ("address", "n2", role, verdict),
                ("report", "n1", None, Verdict::Blocked),
                ("unrelated", "n1", None, Verdict::Act),
            ])
        };
        assert_eq!(moving_resources(&status_before, &status_with_address(None, Verdict::Act)), ["address"].into());
        let final_status = status_with_address(Some(Role::Started), Verdict::Keep);
        assert!(moving_resources(&status_before, &final_status).is_empty());
        expect!["done: db is promoted on n2, address runs on n2, report is stopped (see `hafen why report`)"]
            .assert_eq(&describe_result(&status_before, &final_status));
    }
}
