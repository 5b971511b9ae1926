//! The common part of drain, move, stop, maintenance and cleanup: send the request, then wait until it has taken
//! effect.
//!
//! Prints progress on stderr, one line for each change. Ctrl-C ends the waiting, not the operation.

use crate::Context;
use crate::author::plan;
use crate::error::{CliError, Exit, Kind};
use crate::print::term;
use hafen_api::Client;
use hafen_api::client::ClientError;
use hafen_api::types::{
    EventsView, OperateRequest, Operation, OperationView, PlanView, Progress, ResourceView, StatusView, WaitFor,
};
use hafen_state::EventKind;
use std::time::{Duration, Instant};

/// How often to ask for the status. This is cheap: the daemon answers from memory over a local socket.
pub const POLL: Duration = Duration::from_millis(200);
/// If a service has no node for this long, waiting longer does not help. A shorter time may come from an old verdict.
const NO_NODE_GRACE: Duration = Duration::from_secs(5);

/// The options for an operation: its reason, its end, and whether it is only a test.
#[derive(Debug, clap::Args)]
pub struct Wish {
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
pub struct Remark {
    /// Your reason, shown with the event
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    /// Show what would happen, but do nothing
    #[arg(long)]
    dry_run: bool,
}

impl Remark {
    pub fn wish(&self) -> Wish {
        Wish { reason: self.reason.clone(), until: None, dry_run: self.dry_run }
    }
}

/// The options for waiting until an operation takes effect.
#[derive(Debug, clap::Args)]
pub struct Waiting {
    /// How long to wait for the effect before giving up with exit code 124
    #[arg(long, default_value = "10m", value_parser = term::parse_duration, value_name = "TIME")]
    pub timeout: Duration,
    /// Return as soon as the operation is committed to the log
    #[arg(long)]
    pub no_wait: bool,
}

/// Sends an operation to the daemon, and waits until it takes effect.
pub async fn operate(
    context: &Context,
    operation: Operation,
    wish: &Wish,
    force: bool,
    waiting: Option<&Waiting>,
) -> Result<Exit, CliError> {
    let client = context.client()?;
    let until = wish.until.as_deref().map(|text| term::parse_until(text, &jiff::Zoned::now())).transpose();
    let lasts = wish.until.as_deref().and_then(|text| term::parse_duration(text).ok());
    let request = OperateRequest {
        operation,
        reason: wish.reason.clone(),
        expires_ms: until.map_err(CliError::usage)?,
        lasts_ms: lasts.map(|long| long.as_millis() as u64),
        dry_run: wish.dry_run,
        force,
    };
    let answer: OperationView = client.post("/v1/operate", &request).await?;
    for stop in &answer.stops {
        term::say(&format!("{}: {stop}", term::warn("warning")));
    }
    if let Some(planned) = &answer.plan {
        term::print(&dry_run(&request.operation, &answer.summary, planned))?;
        return Ok(Exit::Ok);
    }
    term::say(&answer.summary);
    match waiting {
        Some(waiting) if !waiting.no_wait => {
            let index = answer.index.unwrap_or(0);
            let wished = moved_by(&request.operation);
            wait_until(&client, &answer.wait_for, index, waiting.timeout, wished.as_ref()).await
        }
        Some(_) | None => Ok(Exit::Ok),
    }
}

/// What an operation would do.
fn dry_run(operation: &Operation, summary: &str, planned: &PlanView) -> String {
    let mut text = match operation {
        // The plan does not name the commits.
        Operation::DestroyDisk { .. } | Operation::AdoptDisk { .. } => return format!("{summary}\n"),
        Operation::Rollback | Operation::AcceptDisk { .. } | Operation::Promote { .. } | Operation::Rejoin { .. } => {
            format!("{summary}; nothing was changed\n")
        }
        _ => String::new(),
    };
    if planned.actions.is_empty() {
        text += "nothing would be started, stopped or moved\n";
    }
    if !planned.is_empty() {
        text += &plan::text(planned, crate::print::changes::Detail::Concise);
    }
    text
}

/// The override that a move creates, by its names in the status. The cluster removes it when the move is done or has
/// failed.
struct Wished {
    resource: String,
    what: String,
}

fn moved_by(operation: &Operation) -> Option<Wished> {
    let (resource, what) = match operation {
        Operation::Move { resource, to } => (resource, format!("move to {to}")),
        Operation::Ban { resource, node } => (resource, format!("ban from {node}")),
        _ => return None,
    };
    Some(Wished { resource: resource.clone(), what })
}

impl Wished {
    fn is_over(&self, status: &StatusView) -> bool {
        let scope = format!("resource {}", self.resource);
        !status.overrides.iter().any(|o| o.scope == scope && o.what == self.what)
    }

    /// The error for a move that failed: why, and where the resource runs instead.
    fn failure(&self, what: &WaitFor, status: &StatusView, events: &EventsView) -> CliError {
        let (WaitFor::RunsOn { instances, .. }
        | WaitFor::PromotedOn { instances, .. }
        | WaitFor::GoneFrom { instances, .. }) = what
        else {
            return CliError::new(Kind::Failed, format!("{}: {} was withdrawn", self.resource, self.what));
        };
        let is_meant = |instance: Option<&str>| instance.is_some_and(|name| instances.iter().any(|one| one == name));
        let failed = events.events.iter().find(|e| e.kind == EventKind::Failed && is_meant(e.instance.as_deref()));
        let why =
            failed.map_or("it was withdrawn".to_owned(), |event| event.text.trim_end_matches([':', ' ']).to_owned());
        let runs = |row: &&ResourceView| is_meant(Some(&row.instance)) && row.phase.as_deref() == Some("Running");
        let mut nodes: Vec<&str> = status.resources.iter().filter(runs).filter_map(|row| row.node.as_deref()).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let now = match nodes.as_slice() {
            [] => "it does not run now".to_owned(),
            nodes => format!("it runs on {}", nodes.join(", ")),
        };
        let message = format!("{} was not moved: {why}; {now}", self.resource);
        CliError::new(Kind::Failed, message).hint(format!("`hafen why {}` shows where it may run", self.resource))
    }
}

/// Waits until a status shows the effect. Ignores statuses of a node that has not yet applied the log up to `index`.
pub async fn wait_for(client: &Client, what: &WaitFor, index: u64, timeout: Duration) -> Result<Exit, CliError> {
    wait_until(client, what, index, timeout, None).await
}

async fn wait_until(
    client: &Client,
    what: &WaitFor,
    index: u64,
    timeout: Duration,
    wished: Option<&Wished>,
) -> Result<Exit, CliError> {
    let deadline = Instant::now() + timeout;
    let mut said = String::new();
    let mut homeless_since: Option<Instant> = None;
    loop {
        let status = poll(client).await?;
        let progress = match status.index >= index {
            true => what.progress(&status),
            false => Progress::Missing("this node has not applied it yet".to_owned()),
        };
        // Report a failed move only after all of its instances run again.
        let over = wished.filter(|wished| status.index >= index && wished.is_over(&status));
        if let Some(wished) = over.filter(|_| progress != Progress::Reached && what.missed_by(&status)) {
            let query = [("after", index.to_string())];
            let events: EventsView = client.get("/v1/events", &query).await?;
            return Err(wished.failure(what, &status, &events));
        }
        let missing = match progress {
            Progress::Reached => return Ok(Exit::Ok),
            Progress::Stuck(why) => {
                return Err(CliError::new(Kind::Failed, why).hint("`hafen status` shows all of it"));
            }
            Progress::Missing(missing) => missing,
        };
        if missing != said {
            term::say(&term::faint(&missing));
            said.clone_from(&missing);
        }
        let homeless = what.without_node(&status);
        homeless_since = homeless.as_ref().and(homeless_since.or(Some(Instant::now())));
        if let Some(why) = homeless.filter(|_| homeless_since.is_some_and(|since| since.elapsed() >= NO_NODE_GRACE)) {
            return Err(CliError::new(Kind::NotPlaced, why).hint("it starts by itself as soon as a node may run it"));
        }
        if Instant::now() >= deadline {
            return Err(timed_out(timeout, &missing));
        }
        tokio::time::sleep(POLL).await;
    }
}

pub fn timed_out(timeout: Duration, missing: &str) -> CliError {
    let waited = hafen_model::duration::format(timeout);
    CliError::new(Kind::TimedOut, format!("not done after {waited}: {missing}"))
        .hint("it goes on by itself; `hafen status -w` shows how far it is")
}

async fn poll(client: &Client) -> Result<StatusView, ClientError> {
    client.get("/v1/status", &[]).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::status::tests::healthy;
    use hafen_model::{Digest, LogIndex, Revision};
    use hafen_state::{State, Target};

    #[test]
    fn a_rollback_that_is_only_tried_names_both_commits() {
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
        let ready = hafen_api::operate::prepare(&state, &request, "ann").unwrap();
        let told = "the cluster follows bbbbbbbbbb, and would return to aaaaaaaaaa; nothing was changed\n\
                    nothing would be started, stopped or moved\n";
        assert_eq!(dry_run(&request.operation, &ready.summary, &PlanView::default()), told);
    }

    #[test]
    fn a_start_does_not_wait_for_a_service_that_another_stop_keeps_down() {
        let mut status = healthy();
        let row = &mut status.resources[0];
        (row.phase, row.verdict.reason) = (None, "needs ip, which ann stopped".into());
        let started = WaitFor::Started { instances: vec!["db".into()] };
        assert_eq!(started.without_node(&status).as_deref(), Some("db has no node: needs ip, which ann stopped"));
        assert_eq!(started.without_node(&healthy()), None);
    }
}
