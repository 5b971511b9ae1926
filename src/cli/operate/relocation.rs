//! The end of a move or a drain: waits for the services that follow, and says what runs where.
//!
//! The daemon names only the instances that the operator asked for. Their addresses and dependants start later, so this
//! module compares the status with the one from before the operation.

use super::effect::{STATUS_POLL_INTERVAL, timeout_error};
use crate::error::CliError;
use crate::print::progress::ProgressLine;
use hafen_api::Client;
use hafen_api::types::{ResourceView, StatusView, Verdict};
use hafen_model::Role;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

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
        let status: StatusView = client.get("/v1/status", &[]).await?;
        let moving_resources = Vec::from_iter(moving_resources(status_before, &status));
        if moving_resources.is_empty() {
            return Ok(status);
        }
        let pending_reason = format!("waiting for {}", moving_resources.join(", "));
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
    resources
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
        let row_before = running_rows(status_before).find(|row| row.resource() == resource && row.is_active_on(node));
        if row.role == Some(Role::Promoted) && row_before.is_none_or(|row_before| row_before.role != row.role) {
            changes.push(format!("{resource} is promoted on {node}"));
        } else if row_before.is_none() {
            changes.push(format!("{resource} runs on {node}"));
        }
    }
    for resource in running_resources(status_before).difference(&running_resources(status)) {
        changes.push(format!("{resource} is stopped (see `hafen why {resource}`)"));
    }
    if changes.is_empty() { "done".to_owned() } else { format!("done: {}", changes.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::status::tests::healthy_status;
    use expect_test::expect;
    use hafen_api::types::VerdictView;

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

    #[test]
    fn a_move_waits_while_a_failed_start_is_tried_on_another_node() {
        let mut row = status_with(&[("db", "n3", None, Verdict::Wait)]).resources.remove(0);
        row.verdict.retrying = true;
        assert!(is_being_acted_on(&row));
        row.fail_count = 1;
        assert!(!is_being_acted_on(&row));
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
