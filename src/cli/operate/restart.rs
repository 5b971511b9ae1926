//! `hafen restart`: stops a service and starts it again where it ran.
//!
//! The stop is an override that ends after a minute, and this command renews it while it waits. So a command that is
//! killed leaves nothing stopped.

use super::request::{OverrideArgs, run_operation, timeout_error, wait_for_effect};
use crate::CliContext;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use hafen_api::Client;
use hafen_api::types::{OperateRequest, Operation, OperationView, OverrideView, ResourceView, StatusView, WaitFor};
use hafen_model::Role;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How long the stop lasts if this command is killed.
const OVERRIDE_TTL: Duration = Duration::from_secs(60);
const RENEW_INTERVAL: Duration = Duration::from_secs(20);
/// How long an interrupted command tries to end its stop.
const INTERRUPT_CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
const AUTO_START_HINT: &str = "it starts by itself within a minute";

/// Stop a resource, group or clone, and start it again
///
/// What needs it stops first and starts afterwards. The service starts on the same node if that node may still run it,
/// and the same replica is promoted.
/// Waits until everything runs again. Ctrl-C starts the service again at once; if the command is killed, that takes up
/// to a minute.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen restart db
  hafen restart db --timeout 2m --reason 'new certificate'")]
pub struct RestartArgs {
    /// The resource, group or clone
    resource: String,
    /// Your reason, shown in the status and with the events
    #[arg(long, default_value = "restart", value_name = "TEXT")]
    reason: String,
    /// How long to wait before giving up with exit code 124
    #[arg(long, default_value = "10m", value_parser = term::parse_duration, value_name = "TIME")]
    timeout: Duration,
    /// Show what would stop, but do nothing
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(args: &RestartArgs, context: &CliContext) -> Result<Exit, CliError> {
    if args.dry_run {
        let options = OverrideArgs { reason: args.reason.clone(), until: None, dry_run: true };
        return run_operation(context, Operation::Stop { resource: args.resource.clone() }, &options, false, None)
            .await;
    }
    let restart = RestartOperation {
        client: context.client()?,
        args,
        deadline: Instant::now() + args.timeout,
        has_pinned_node: false.into(),
    };
    tokio::select! {
        result = restart.run() => result,
        _ = tokio::signal::ctrl_c() => {
            let error = CliError::new(CliErrorKind::Failed, format!("interrupted; {} starts again", args.resource));
            let abort_result = tokio::time::timeout(INTERRUPT_CLEANUP_TIMEOUT, restart.abort(error)).await;
            Err(abort_result.unwrap_or_else(|_| CliError::new(CliErrorKind::Failed, "interrupted").hint(AUTO_START_HINT)))
        }
    }
}

struct RestartOperation<'a> {
    client: Client,
    args: &'a RestartArgs,
    deadline: Instant,
    /// Whether this command ties the service to its node.
    has_pinned_node: Cell<bool>,
}

impl RestartOperation<'_> {
    async fn run(&self) -> Result<Exit, CliError> {
        let resource = &self.args.resource;
        let status_before = self.fetch_status().await?;
        if let Some(stop) = self.find_override(&status_before, "stop") {
            return Err(self.already_stopped_error(stop));
        }
        let stop = self.send_operation(Operation::Stop { resource: resource.clone() }, false).await?;
        print_warnings(&stop.stops);
        term::print_stderr(&format!("restarting {resource}"));
        if let Err(error) = self.wait_until_stopped(&stop).await {
            return Err(self.abort(error).await);
        }
        self.ensure_stop_is_ours().await?;
        let previous_node =
            sole_node(&status_before, &stop.wait_for).filter(|_| !self.has_move_override(&status_before));
        if let Some(to) = &previous_node {
            // Without a claim nothing else ties the service to its node.
            self.has_pinned_node.set(true);
            self.send_operation(Operation::Move { resource: resource.clone(), to: to.clone() }, true).await?;
        }
        let start = self.send_operation(Operation::Start { resource: resource.clone() }, false).await?;
        print_warnings(&start.stops);
        if starts_nothing(&start) {
            return Err(CliError::new(CliErrorKind::Failed, format!("{resource} was not running, and does not start")));
        }
        let start_result = self.wait(&start).await;
        self.unpin().await;
        start_result
    }

    /// Lets the service run again after this error. Returns the error to report.
    async fn abort(&self, error: CliError) -> CliError {
        if let Err(other_stop_error) = self.ensure_stop_is_ours().await {
            return other_stop_error;
        }
        let start_result = self.send_operation(Operation::Start { resource: self.args.resource.clone() }, false).await;
        self.unpin().await;
        if start_result.is_ok() { error } else { error.hint(AUTO_START_HINT) }
    }

    async fn unpin(&self) {
        if self.has_pinned_node.get() {
            // The move ends by itself if this fails.
            let _ = self.send_operation(Operation::Unmove { resource: self.args.resource.clone() }, false).await;
        }
    }

    async fn fetch_status(&self) -> Result<StatusView, CliError> {
        Ok(self.client.get("/v1/status", &[]).await?)
    }

    async fn send_operation(&self, operation: Operation, force: bool) -> Result<OperationView, CliError> {
        let has_ttl = matches!(operation, Operation::Stop { .. } | Operation::Move { .. });
        let request = OperateRequest {
            operation,
            reason: self.args.reason.clone(),
            expires_ms: None,
            lasts_ms: has_ttl.then_some(OVERRIDE_TTL.as_millis() as u64),
            dry_run: false,
            force,
        };
        Ok(self.client.post("/v1/operate", &request).await?)
    }

    fn remaining_time(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    async fn wait(&self, response: &OperationView) -> Result<Exit, CliError> {
        wait_for_effect(&self.client, &response.wait_for, response.index.unwrap_or(0), self.remaining_time()).await
    }

    /// Waits until nothing of the service is left, and renews the stop meanwhile.
    async fn wait_until_stopped(&self, stop: &OperationView) -> Result<(), CliError> {
        let mut index = stop.index.unwrap_or(0);
        loop {
            match wait_for_effect(&self.client, &stop.wait_for, index, self.remaining_time().min(RENEW_INTERVAL)).await
            {
                Ok(_) => return Ok(()),
                Err(error) if error.kind != CliErrorKind::TimedOut => return Err(error),
                Err(_) if self.remaining_time().is_zero() => {
                    return Err(timeout_error(self.args.timeout, &format!("{} is still stopping", self.args.resource)));
                }
                Err(_) => {
                    self.ensure_stop_is_ours().await?;
                    let stop =
                        self.send_operation(Operation::Stop { resource: self.args.resource.clone() }, true).await?;
                    index = stop.index.unwrap_or(index);
                }
            }
        }
    }

    fn find_override<'s>(&self, status: &'s StatusView, prefix: &str) -> Option<&'s OverrideView> {
        let scope = format!("resource {}", self.args.resource);
        status.overrides.iter().find(|override_| override_.scope == scope && override_.what.starts_with(prefix))
    }

    fn already_stopped_error(&self, stop: &OverrideView) -> CliError {
        CliError::new(
            CliErrorKind::Failed,
            format!("{} stopped {}, so it is not restarted", stop.by, self.args.resource),
        )
        .hint(format!("`hafen start {}` starts it", self.args.resource))
    }

    /// Fails if somebody else stopped the service meanwhile. That stop must stay.
    async fn ensure_stop_is_ours(&self) -> Result<(), CliError> {
        let status = self.fetch_status().await?;
        let is_foreign =
            |override_: &&OverrideView| override_.reason != self.args.reason || override_.expires_ms.is_none();
        self.find_override(&status, "stop")
            .filter(is_foreign)
            .map_or(Ok(()), |stop| Err(self.already_stopped_error(stop)))
    }

    /// Whether an operator already says where the service is to run. That must outlast the restart.
    fn has_move_override(&self, status: &StatusView) -> bool {
        self.find_override(status, "move to ").is_some() || self.find_override(status, "ban from ").is_some()
    }
}

fn print_warnings(stops: &[String]) {
    for stop in stops {
        term::print_stderr(&format!("{}: {stop}", term::style_warning("warning")));
    }
}

/// Whether the manifests keep all of the service stopped.
fn starts_nothing(start: &OperationView) -> bool {
    !start.stops.is_empty() && matches!(&start.wait_for, WaitFor::Started { instances } if instances.is_empty())
}

/// The only node on which these resources run, or on which they are promoted. None for other clones.
fn sole_node(status: &StatusView, stopped: &WaitFor) -> Option<String> {
    let WaitFor::Stopped { resources } = stopped else { return None };
    let is_affected = |row: &&ResourceView| match row.instance.split_once(':') {
        Some((resource, _)) => row.role == Some(Role::Promoted) && resources.iter().any(|name| name == resource),
        None => resources.contains(&row.instance),
    };
    let active_rows = status.resources.iter().filter(|row| row.phase.is_some()).filter(is_affected);
    let nodes: BTreeSet<&String> = active_rows.filter_map(|row| row.node.as_ref()).collect();
    match nodes.into_iter().collect::<Vec<_>>().as_slice() {
        [node] => Some((*node).clone()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::status::tests::healthy_status;

    #[test]
    fn only_a_service_that_ran_on_one_node_is_pinned() {
        let mut status = healthy_status();
        let stopped = WaitFor::Stopped { resources: vec!["db".into(), "ip".into()] };
        assert_eq!(sole_node(&status, &stopped).as_deref(), Some("n1"));
        let mut other = status.resources[0].clone();
        (other.instance, other.node) = ("ip".into(), Some("n2".into()));
        status.resources.push(other);
        assert_eq!(sole_node(&status, &stopped), None);
        status.resources.clear();
        assert_eq!(sole_node(&status, &stopped), None);
    }

    #[test]
    fn a_service_that_its_manifest_stops_was_not_restarted() {
        let start = |instances: &[&str], stops: &[&str]| OperationView {
            api_version: Default::default(),
            kind: Default::default(),
            index: None,
            summary: String::new(),
            wait_for: WaitFor::Started { instances: instances.iter().map(ToString::to_string).collect() },
            stops: stops.iter().map(ToString::to_string).collect(),
            plan: None,
        };
        assert!(starts_nothing(&start(&[], &["db stays stopped"])));
        assert!(!starts_nothing(&start(&["ip"], &["db stays stopped"])), "the other member of a group runs");
    }
}
