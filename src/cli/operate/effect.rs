//! Polls the status until an operation has taken effect.
//!
//! Shows the progress on a terminal. Ctrl-C ends the waiting, not the operation.

use super::relocation;
use crate::error::{CliError, CliErrorKind};
use crate::print::problems;
use crate::print::progress::ProgressLine;
use hafen_api::types::{
    EventsView, Health, Operation, OperationView, OperatorTask, ProblemView, Progress, StatusView, WaitFor, compat,
};
use hafen_api::{Client, endpoints};
use hafen_state::{EventKind, OverrideKind, OverrideScope};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How often to ask for the status. This is cheap: the daemon answers from memory over a local socket.
pub const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The wait fails if a service has had no node to run on for this long. It does not fail at once, because the status
/// may still show an outdated planner result.
const UNPLACED_RESOURCE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a status must say that only an operator can help. One status alone may show a state that the cluster is
/// about to leave, such as the moment between two fencing levels.
pub const OPERATOR_NEEDED_CONFIRMATION: Duration = Duration::from_millis(600);
pub const STATUS_HINT: &str = "run `hafen status` for details";

/// Waits until a status shows that a condition holds.
pub struct OperationEffectWaiter<'a> {
    client: &'a Client,
    condition: &'a WaitFor,
    /// Statuses are ignored until the node has applied the log up to this index.
    min_log_index: u64,
    pending_move: Option<PendingMoveOverride<'a>>,
    /// The time from which the progress line and the timeout count.
    started_at: Instant,
}

impl<'a> OperationEffectWaiter<'a> {
    pub fn new(client: &'a Client, condition: &'a WaitFor) -> Self {
        Self { client, condition, min_log_index: 0, pending_move: None, started_at: Instant::now() }
    }

    /// Creates a waiter for the effect of an operation, from the daemon's response to that operation.
    pub fn for_response(client: &'a Client, response: &'a OperationView) -> Self {
        Self::new(client, &response.wait_for).starting_at_index(response.index.unwrap_or(0))
    }

    /// Makes the waiter ignore each status until the node has applied the log up to `index`.
    pub fn starting_at_index(self, index: u64) -> Self {
        Self { min_log_index: index, ..self }
    }

    /// Lets the progress line and the timeout count from the beginning of a command that waits several times.
    pub fn continuing_since(self, started_at: Instant) -> Self {
        Self { started_at, ..self }
    }

    /// If `operation` is a move or a ban, makes the wait fail as soon as the cluster abandons it.
    pub fn fail_if_move_is_abandoned(self, operation: &'a Operation) -> Self {
        Self { pending_move: PendingMoveOverride::of(operation), ..self }
    }

    /// Returns when the condition holds. Fails if the condition cannot be met without an operator, or after `timeout`.
    pub async fn wait(&self, timeout: Duration) -> Result<(), CliError> {
        let deadline = self.started_at + timeout;
        let mut progress_line = ProgressLine::since(self.started_at).with_log();
        let mut unplaced_timer = SustainedConditionTimer::new(UNPLACED_RESOURCE_TIMEOUT);
        let mut operator_timer = SustainedConditionTimer::new(OPERATOR_NEEDED_CONFIRMATION);
        loop {
            let status: StatusView = self.client.call(endpoints::STATUS).await?;
            let pending_reason = match self.progress(&status).await? {
                Progress::Reached => return Ok(()),
                Progress::Stuck(reason) => {
                    return Err(CliError::new(CliErrorKind::Failed, reason).hint(STATUS_HINT));
                }
                Progress::Missing(pending_reason) => pending_reason,
            };
            progress_line.show(&pending_reason);
            let blocking_task = self.blocking_operator_task(&status);
            if operator_timer.has_expired(blocking_task.is_some())
                && let Some(task) = blocking_task
            {
                return Err(operator_needed_error(&status, &task.problem));
            }
            let unplaced_reason = self.condition.without_node(&status);
            if unplaced_timer.has_expired(unplaced_reason.is_some())
                && let Some(reason) = unplaced_reason
            {
                let error = CliError::new(CliErrorKind::NotPlaced, reason);
                return Err(error.hint("the start stays requested, and happens by itself as soon as it is possible"));
            }
            if Instant::now() >= deadline {
                let mut error = timeout_error(timeout, &pending_reason);
                error.hints.extend(self.cause_of_missing_start(&status).map(ProblemView::with_next_step));
                return Err(error);
            }
            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    fn cause_of_missing_start<'s>(&self, status: &'s StatusView) -> Option<&'s ProblemView> {
        let WaitFor::Started { instances } = self.condition else { return None };
        let is_awaited = |name: &String| instances.contains(name);
        status.causes().find(|cause| cause.instance.iter().chain(&cause.affects).any(is_awaited))
    }

    fn blocking_operator_task<'s>(&self, status: &'s StatusView) -> Option<&'s OperatorTask> {
        if status.index < self.min_log_index {
            return None;
        }
        relocation::blocking_operator_task(self.condition, status)
    }

    /// Fails if a move that had arrived was undone, for example because a dependant could not start on the new node.
    pub async fn ensure_move_was_not_undone(&self, status: &StatusView) -> Result<(), CliError> {
        self.progress(status).await.map(drop)
    }

    /// Checks the awaited condition against one status. Fails if the status shows that the watched move has failed.
    async fn progress(&self, status: &StatusView) -> Result<Progress, CliError> {
        if status.index < self.min_log_index {
            return Ok(Progress::Missing("this node has not processed the request yet".to_owned()));
        }
        let progress = self.condition.progress(status);
        if progress != Progress::Reached
            && let WaitFor::NodeEmpty { node } = self.condition
            && !has_override(status, &OverrideScope::Node(node.as_str().into()), &OverrideKind::Drain)
        {
            ensure_switchover_not_cancelled(&self.events_since_request().await?)?;
            let message = format!("the drain of {node} was undone or has expired, and services still run there");
            return Err(CliError::new(CliErrorKind::Failed, message).hint(STATUS_HINT));
        }
        // Report a failed move only after all instances of the resource run again, so that the error can say where they
        // run.
        if progress != Progress::Reached
            && let Some(pending_move) = &self.pending_move
            && pending_move.has_ended(status)
            && self.condition.missed_by(status)
        {
            let events = self.events_since_request().await?;
            ensure_switchover_not_cancelled(&events)?;
            return Err(pending_move.failed_move_error(self.condition, status, &events));
        }
        Ok(progress)
    }

    async fn events_since_request(&self) -> Result<EventsView, CliError> {
        Ok(self.client.call(endpoints::EVENTS.query(&[("after", self.min_log_index.to_string())])).await?)
    }
}

/// Fails if the cluster has kept a primary in place. No other event of this kind names one replica.
fn ensure_switchover_not_cancelled(events: &EventsView) -> Result<(), CliError> {
    for event in events.events.iter().filter(|event| event.kind == EventKind::InSync) {
        let Some(instance) = &event.instance else { continue };
        if compat::resource_of(instance) != instance {
            let hint = format!(
                "repair the replication and repeat the command; `hafen logs {}` may show the cause",
                compat::resource_of(instance)
            );
            return Err(CliError::new(CliErrorKind::Failed, event.text.clone()).hint(hint));
        }
    }
    Ok(())
}

fn has_override(status: &StatusView, scope: &OverrideScope, kind: &OverrideKind) -> bool {
    status.overrides.iter().any(|override_| override_.has_scope(scope) && override_.has_kind(kind))
}

/// The error that ends a wait because only an operator can solve `problem`.
pub fn operator_needed_error(status: &StatusView, problem: &str) -> CliError {
    let kind = if status.health == Health::NoQuorum { CliErrorKind::NoQuorum } else { CliErrorKind::Failed };
    problem_error(kind, status, problem).hint(STATUS_HINT)
}

/// An error for a problem of the status, with its next step as the first hint.
pub fn problem_error(kind: CliErrorKind, status: &StatusView, problem: &str) -> CliError {
    let Some(details) = status.details_of(problem) else { return CliError::new(kind, problem) };
    let mut error = CliError::new(kind, problems::format_description(details).trim_end());
    error.hints.extend(details.next.clone());
    error
}

/// The error for an operation that did not finish within `timeout`. `pending_reason` says what is still missing.
pub fn timeout_error(timeout: Duration, pending_reason: &str) -> CliError {
    let timeout_text = hafen_model::duration::format(timeout);
    CliError::new(CliErrorKind::TimedOut, format!("timed out after {timeout_text}: {pending_reason}"))
        .hint("nothing was cancelled; `hafen status` shows what the cluster is waiting for")
}

/// Measures for how long a polled condition has held without a break.
pub struct SustainedConditionTimer {
    grace_period: Duration,
    condition_true_since: Option<Instant>,
}

impl SustainedConditionTimer {
    pub fn new(grace_period: Duration) -> Self {
        Self { grace_period, condition_true_since: None }
    }

    /// Records whether the condition holds now, and returns whether it has held for the whole grace period.
    pub fn has_expired(&mut self, condition_holds: bool) -> bool {
        if !condition_holds {
            self.condition_true_since = None;
            return false;
        }
        self.condition_true_since.get_or_insert_with(Instant::now).elapsed() >= self.grace_period
    }
}

/// The override that a move creates. The cluster removes it when the move is done or has failed.
struct PendingMoveOverride<'a> {
    resource: &'a str,
    kind: OverrideKind,
}

impl<'a> PendingMoveOverride<'a> {
    /// The override that `operation` creates. `None` if the operation is neither a move nor a ban.
    fn of(operation: &'a Operation) -> Option<Self> {
        match operation {
            Operation::Move { resource, to } => {
                Some(Self { resource, kind: OverrideKind::Move { to: to.as_str().into() } })
            }
            Operation::Ban { resource, node } => {
                Some(Self { resource, kind: OverrideKind::Ban { node: node.as_str().into() } })
            }
            _ => None,
        }
    }

    fn has_ended(&self, status: &StatusView) -> bool {
        !has_override(status, &OverrideScope::Resource(self.resource.into()), &self.kind)
    }

    /// The error for a move that failed: why, and where the resource runs instead.
    fn failed_move_error(&self, condition: &WaitFor, status: &StatusView, events: &EventsView) -> CliError {
        let resource = self.resource;
        let (WaitFor::RunsOn { instances, .. }
        | WaitFor::PromotedOn { instances, .. }
        | WaitFor::GoneFrom { instances, .. }) = condition
        else {
            let message = format!("{resource}: the override `{}` was cancelled", compat::override_label(&self.kind));
            return CliError::new(CliErrorKind::Failed, message);
        };
        // The failure of another service is the cause only if the moved one has not failed itself.
        let failures = events.events.iter().filter(|event| event.kind == EventKind::Failed);
        let failure_event =
            failures.min_by_key(|event| !event.instance.as_ref().is_some_and(|name| instances.contains(name)));
        let failed_at_ms = failure_event.map(|event| event.at_ms);
        let reason = match failure_event {
            Some(event) => event.text.trim_end_matches([':', ' ']),
            None => "the move was cancelled",
        };
        let message = format!(
            "{resource} was not moved; {}\n  Cause: {reason}",
            describe_where_instances_run(status, instances, failed_at_ms)
        );
        let hint = match failure_event.and_then(|event| event.instance.as_deref()) {
            Some(failed) => {
                format!("fix the cause, run `hafen cleanup {}`, and repeat the move", compat::resource_of(failed))
            }
            None => format!("`hafen why {resource}` shows the eligible nodes"),
        };
        CliError::new(CliErrorKind::Failed, message).hint(hint)
    }
}

/// Says on which nodes the instances of a resource run, and whether they had to start again after the failure of a move.
fn describe_where_instances_run(status: &StatusView, instances: &[String], failed_at_ms: Option<u64>) -> String {
    let mut nodes = BTreeSet::new();
    let mut has_restarted = false;
    for row in status.resources.iter().filter(|row| instances.contains(&row.instance) && row.is_running()) {
        nodes.extend(row.node.as_deref());
        has_restarted |= failed_at_ms.is_some_and(|failed_at_ms| row.since_ms > Some(failed_at_ms));
    }
    if nodes.is_empty() {
        return "it is not running".to_owned();
    }
    let nodes = Vec::from_iter(nodes).join(", ");
    if has_restarted {
        format!("it was stopped, and then started on {nodes} again")
    } else {
        format!("it is running on {nodes}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::status::tests::healthy_status;
    use expect_test::expect;

    #[test]
    fn a_start_does_not_wait_for_a_service_that_another_stop_keeps_down() {
        let mut status = healthy_status();
        let row = &mut status.resources[0];
        row.phase = None;
        row.verdict.reason = "needs ip, which ann stopped".into();
        let start_condition = WaitFor::Started { instances: vec!["db".into()] };
        expect!["db cannot start: needs ip, which ann stopped"]
            .assert_eq(&start_condition.without_node(&status).unwrap());
        assert_eq!(start_condition.without_node(&healthy_status()), None);
    }
}
