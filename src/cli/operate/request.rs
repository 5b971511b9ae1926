//! The common part of drain, move, stop, maintenance and cleanup: send the request, then wait until it has taken
//! effect.
//!
//! Prints progress on stderr, one line for each change. Ctrl-C ends the waiting, not the operation.

use crate::CliContext;
use crate::author::plan;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use hafen_api::Client;
use hafen_api::client::ClientError;
use hafen_api::types::{
    EventsView, OperateRequest, Operation, OperationView, PlanView, Progress, ResourceView, StatusView, WaitFor,
};
use hafen_state::EventKind;
use std::time::{Duration, Instant};

/// How often to ask for the status. This is cheap: the daemon answers from memory over a local socket.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// If a service has no node for this long, waiting longer does not help. A shorter time may come from an old verdict.
const UNPLACED_GRACE: Duration = Duration::from_secs(5);

/// The options for an operation: its reason, its end, and whether it is only a test.
#[derive(Debug, clap::Args)]
pub struct OverrideArgs {
    /// Your reason, shown in the status
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    pub reason: String,
    /// When it ends by itself: `10m`, `18:30`, `2026-05-01T12:00`
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Show what would happen, but do nothing
    #[arg(long)]
    pub dry_run: bool,
}

/// The options for an operation that takes effect at once.
#[derive(Debug, clap::Args)]
pub struct OneShotArgs {
    /// Your reason, shown with the event
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    /// Show what would happen, but do nothing
    #[arg(long)]
    dry_run: bool,
}

impl OneShotArgs {
    pub fn to_override_args(&self) -> OverrideArgs {
        OverrideArgs { reason: self.reason.clone(), until: None, dry_run: self.dry_run }
    }
}

/// The options for waiting until an operation takes effect.
#[derive(Debug, clap::Args)]
pub struct WaitOptions {
    /// How long to wait for the effect before giving up with exit code 124
    #[arg(long, default_value = "10m", value_parser = term::parse_duration, value_name = "TIME")]
    pub timeout: Duration,
    /// Return as soon as the operation is committed to the log
    #[arg(long)]
    pub no_wait: bool,
}

/// Sends an operation to the daemon, and waits until it takes effect.
pub async fn run_operation(
    context: &CliContext,
    operation: Operation,
    options: &OverrideArgs,
    force: bool,
    wait_options: Option<&WaitOptions>,
) -> Result<Exit, CliError> {
    let client = context.client()?;
    let until = options.until.as_deref().map(|text| term::parse_until(text, &jiff::Zoned::now())).transpose();
    let lifetime = options.until.as_deref().and_then(|text| term::parse_duration(text).ok());
    let request = OperateRequest {
        operation,
        reason: options.reason.clone(),
        expires_ms: until.map_err(CliError::usage)?,
        lasts_ms: lifetime.map(|duration| duration.as_millis() as u64),
        dry_run: options.dry_run,
        force,
    };
    let response: OperationView = client.post("/v1/operate", &request).await?;
    for stop in &response.stops {
        term::print_stderr(&format!("{}: {stop}", term::style_warning("warning")));
    }
    if let Some(plan_view) = &response.plan {
        term::print(&format_dry_run(&request.operation, &response.summary, plan_view))?;
        return Ok(Exit::Ok);
    }
    term::print_stderr(&response.summary);
    match wait_options {
        Some(wait_options) if !wait_options.no_wait => {
            let index = response.index.unwrap_or(0);
            let move_override = move_override_of(&request.operation);
            wait_for_effect_or_failure(&client, &response.wait_for, index, wait_options.timeout, move_override.as_ref())
                .await
        }
        Some(_) | None => Ok(Exit::Ok),
    }
}

/// What an operation would do.
fn format_dry_run(operation: &Operation, summary: &str, plan_view: &PlanView) -> String {
    let mut text = match operation {
        // The plan does not name the commits.
        Operation::DestroyDisk { .. } | Operation::AdoptDisk { .. } => return format!("{summary}\n"),
        Operation::Rollback | Operation::AcceptDisk { .. } | Operation::Promote { .. } | Operation::Rejoin { .. } => {
            format!("{summary}; nothing was changed\n")
        }
        _ => String::new(),
    };
    if plan_view.actions.is_empty() {
        text += "nothing would be started, stopped or moved\n";
    }
    if !plan_view.is_empty() {
        text += &plan::format_text(plan_view, crate::print::changes::Detail::Concise);
    }
    text
}

/// The override that a move creates, by its names in the status. The cluster removes it when the move is done or has
/// failed.
struct MoveOverride {
    resource: String,
    description: String,
}

fn move_override_of(operation: &Operation) -> Option<MoveOverride> {
    let (resource, description) = match operation {
        Operation::Move { resource, to } => (resource, format!("move to {to}")),
        Operation::Ban { resource, node } => (resource, format!("ban from {node}")),
        _ => return None,
    };
    Some(MoveOverride { resource: resource.clone(), description })
}

impl MoveOverride {
    fn has_ended(&self, status: &StatusView) -> bool {
        let scope = format!("resource {}", self.resource);
        !status.overrides.iter().any(|override_| override_.scope == scope && override_.what == self.description)
    }

    /// The error for a move that failed: why, and where the resource runs instead.
    fn failure_error(&self, condition: &WaitFor, status: &StatusView, events: &EventsView) -> CliError {
        let (WaitFor::RunsOn { instances, .. }
        | WaitFor::PromotedOn { instances, .. }
        | WaitFor::GoneFrom { instances, .. }) = condition
        else {
            return CliError::new(
                CliErrorKind::Failed,
                format!("{}: {} was withdrawn", self.resource, self.description),
            );
        };
        let is_affected =
            |instance: Option<&str>| instance.is_some_and(|name| instances.iter().any(|affected| affected == name));
        let failure_event = events
            .events
            .iter()
            .find(|event| event.kind == EventKind::Failed && is_affected(event.instance.as_deref()));
        let reason = failure_event
            .map_or("it was withdrawn".to_owned(), |event| event.text.trim_end_matches([':', ' ']).to_owned());
        let is_running =
            |row: &&ResourceView| is_affected(Some(&row.instance)) && row.phase.as_deref() == Some("Running");
        let mut nodes: Vec<&str> =
            status.resources.iter().filter(is_running).filter_map(|row| row.node.as_deref()).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let whereabouts = match nodes.as_slice() {
            [] => "it does not run now".to_owned(),
            nodes => format!("it runs on {}", nodes.join(", ")),
        };
        let message = format!("{} was not moved: {reason}; {whereabouts}", self.resource);
        CliError::new(CliErrorKind::Failed, message)
            .hint(format!("`hafen why {}` shows where it may run", self.resource))
    }
}

/// Waits until a status shows the effect. Ignores statuses of a node that has not yet applied the log up to `index`.
pub async fn wait_for_effect(
    client: &Client,
    condition: &WaitFor,
    index: u64,
    timeout: Duration,
) -> Result<Exit, CliError> {
    wait_for_effect_or_failure(client, condition, index, timeout, None).await
}

async fn wait_for_effect_or_failure(
    client: &Client,
    condition: &WaitFor,
    index: u64,
    timeout: Duration,
    move_override: Option<&MoveOverride>,
) -> Result<Exit, CliError> {
    let deadline = Instant::now() + timeout;
    let mut last_message = String::new();
    let mut unplaced_since: Option<Instant> = None;
    loop {
        let status = fetch_status(client).await?;
        let progress = match status.index >= index {
            true => condition.progress(&status),
            false => Progress::Missing("this node has not applied it yet".to_owned()),
        };
        // Report a failed move only after all of its instances run again.
        let ended_move =
            move_override.filter(|move_override| status.index >= index && move_override.has_ended(&status));
        if let Some(move_override) =
            ended_move.filter(|_| progress != Progress::Reached && condition.missed_by(&status))
        {
            let query = [("after", index.to_string())];
            let events: EventsView = client.get("/v1/events", &query).await?;
            return Err(move_override.failure_error(condition, &status, &events));
        }
        let pending = match progress {
            Progress::Reached => return Ok(Exit::Ok),
            Progress::Stuck(reason) => {
                return Err(CliError::new(CliErrorKind::Failed, reason).hint("`hafen status` shows all of it"));
            }
            Progress::Missing(pending) => pending,
        };
        if pending != last_message {
            term::print_stderr(&term::dim(&pending));
            last_message.clone_from(&pending);
        }
        let unplaced_reason = condition.without_node(&status);
        unplaced_since = unplaced_reason.as_ref().and(unplaced_since.or(Some(Instant::now())));
        if let Some(reason) =
            unplaced_reason.filter(|_| unplaced_since.is_some_and(|since| since.elapsed() >= UNPLACED_GRACE))
        {
            return Err(
                CliError::new(CliErrorKind::NotPlaced, reason).hint("it starts by itself as soon as a node may run it")
            );
        }
        if Instant::now() >= deadline {
            return Err(timeout_error(timeout, &pending));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub fn timeout_error(timeout: Duration, pending: &str) -> CliError {
    let timeout_text = hafen_model::duration::format(timeout);
    CliError::new(CliErrorKind::TimedOut, format!("not done after {timeout_text}: {pending}"))
        .hint("it goes on by itself; `hafen status -w` shows how far it is")
}

async fn fetch_status(client: &Client) -> Result<StatusView, ClientError> {
    client.get("/v1/status", &[]).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::status::tests::healthy_status;
    use hafen_model::{Digest, LogIndex, Revision};
    use hafen_state::{State, Target};

    #[test]
    fn a_rollback_dry_run_names_both_commits() {
        let revision = |digit: &str| Revision::new(digit.repeat(40));
        let target = |digit| Target {
            revision: revision(digit),
            spec: Digest::default(),
            accepted_at: LogIndex(1),
            accepted_ms: 0,
            by: "ann".into(),
        };
        let state = State { target: Some(target("b")), last_good: Some(target("a")), ..State::default() };
        let request = OperateRequest {
            operation: Operation::Rollback,
            reason: String::new(),
            expires_ms: None,
            lasts_ms: None,
            dry_run: true,
            force: false,
        };
        let prepared = hafen_api::operate::prepare(&state, &request, "ann").unwrap();
        let expected = "the cluster follows bbbbbbbbbb, and would return to aaaaaaaaaa; nothing was changed\n\
                    nothing would be started, stopped or moved\n";
        assert_eq!(format_dry_run(&request.operation, &prepared.summary, &PlanView::default()), expected);
    }

    #[test]
    fn a_start_does_not_wait_for_a_service_that_another_stop_keeps_down() {
        let mut status = healthy_status();
        let row = &mut status.resources[0];
        (row.phase, row.verdict.reason) = (None, "needs ip, which ann stopped".into());
        let started = WaitFor::Started { instances: vec!["db".into()] };
        assert_eq!(started.without_node(&status).as_deref(), Some("db has no node: needs ip, which ann stopped"));
        assert_eq!(started.without_node(&healthy_status()), None);
    }
}
