//! `hafen restart`: stops a service and starts it again where it ran.
//!
//! The stop is an override that ends after a minute, and this command renews it while it waits. So a command that is
//! killed leaves nothing stopped.

use super::request::{Wish, operate, timed_out, wait_for};
use crate::Context;
use crate::error::{CliError, Exit, Kind};
use crate::print::term;
use hafen_api::Client;
use hafen_api::types::{OperateRequest, Operation, OperationView, OverrideView, ResourceView, StatusView, WaitFor};
use hafen_model::Role;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How long the stop lasts if this command is killed.
const LEASE: Duration = Duration::from_secs(60);
const RENEW: Duration = Duration::from_secs(20);
/// How long an interrupted command tries to end its stop.
const FAREWELL: Duration = Duration::from_secs(5);
const BY_ITSELF: &str = "it starts by itself within a minute";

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
pub struct Args {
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

pub async fn run(args: &Args, context: &Context) -> Result<Exit, CliError> {
    if args.dry_run {
        let wish = Wish { reason: args.reason.clone(), until: None, dry_run: true };
        return operate(context, Operation::Stop { resource: args.resource.clone() }, &wish, false, None).await;
    }
    let restart =
        Restart { client: context.client()?, args, deadline: Instant::now() + args.timeout, moves: false.into() };
    tokio::select! {
        done = restart.run() => done,
        _ = tokio::signal::ctrl_c() => {
            let error = CliError::new(Kind::Failed, format!("interrupted; {} starts again", args.resource));
            let ended = tokio::time::timeout(FAREWELL, restart.give_up(error)).await;
            Err(ended.unwrap_or_else(|_| CliError::new(Kind::Failed, "interrupted").hint(BY_ITSELF)))
        }
    }
}

struct Restart<'a> {
    client: Client,
    args: &'a Args,
    deadline: Instant,
    /// Whether this command ties the service to its node.
    moves: Cell<bool>,
}

impl Restart<'_> {
    async fn run(&self) -> Result<Exit, CliError> {
        let resource = &self.args.resource;
        let before = self.status().await?;
        if let Some(stop) = self.found(&before, "stop") {
            return Err(self.stopped_by(stop));
        }
        let stop = self.ask(Operation::Stop { resource: resource.clone() }, false).await?;
        warn(&stop.stops);
        term::say(&format!("restarting {resource}"));
        if let Err(error) = self.until_stopped(&stop).await {
            return Err(self.give_up(error).await);
        }
        self.check_ours().await?;
        let home = home(&before, &stop.wait_for).filter(|_| !self.is_moved(&before));
        if let Some(to) = &home {
            // Without a claim nothing else ties the service to its node.
            self.moves.set(true);
            self.ask(Operation::Move { resource: resource.clone(), to: to.clone() }, true).await?;
        }
        let start = self.ask(Operation::Start { resource: resource.clone() }, false).await?;
        warn(&start.stops);
        if starts_nothing(&start) {
            return Err(CliError::new(Kind::Failed, format!("{resource} was not running, and does not start")));
        }
        let started = self.wait(&start).await;
        self.unmove().await;
        started
    }

    /// Lets the service run again after this error. Returns the error to report.
    async fn give_up(&self, error: CliError) -> CliError {
        if let Err(theirs) = self.check_ours().await {
            return theirs;
        }
        let ended = self.ask(Operation::Start { resource: self.args.resource.clone() }, false).await;
        self.unmove().await;
        if ended.is_ok() { error } else { error.hint(BY_ITSELF) }
    }

    async fn unmove(&self) {
        if self.moves.get() {
            // The move ends by itself if this fails.
            let _ = self.ask(Operation::Unmove { resource: self.args.resource.clone() }, false).await;
        }
    }

    async fn status(&self) -> Result<StatusView, CliError> {
        Ok(self.client.get("/v1/status", &[]).await?)
    }

    async fn ask(&self, operation: Operation, force: bool) -> Result<OperationView, CliError> {
        let lasts = matches!(operation, Operation::Stop { .. } | Operation::Move { .. });
        let request = OperateRequest {
            operation,
            reason: self.args.reason.clone(),
            expires_ms: None,
            lasts_ms: lasts.then_some(LEASE.as_millis() as u64),
            dry_run: false,
            force,
        };
        Ok(self.client.post("/v1/operate", &request).await?)
    }

    fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    async fn wait(&self, answer: &OperationView) -> Result<Exit, CliError> {
        wait_for(&self.client, &answer.wait_for, answer.index.unwrap_or(0), self.left()).await
    }

    /// Waits until nothing of the service is left, and renews the stop meanwhile.
    async fn until_stopped(&self, stop: &OperationView) -> Result<(), CliError> {
        let mut index = stop.index.unwrap_or(0);
        loop {
            match wait_for(&self.client, &stop.wait_for, index, self.left().min(RENEW)).await {
                Ok(_) => return Ok(()),
                Err(error) if error.kind != Kind::TimedOut => return Err(error),
                Err(_) if self.left().is_zero() => {
                    return Err(timed_out(self.args.timeout, &format!("{} is still stopping", self.args.resource)));
                }
                Err(_) => {
                    self.check_ours().await?;
                    let stop = self.ask(Operation::Stop { resource: self.args.resource.clone() }, true).await?;
                    index = stop.index.unwrap_or(index);
                }
            }
        }
    }

    fn found<'s>(&self, status: &'s StatusView, what: &str) -> Option<&'s OverrideView> {
        let scope = format!("resource {}", self.args.resource);
        status.overrides.iter().find(|o| o.scope == scope && o.what.starts_with(what))
    }

    fn stopped_by(&self, stop: &OverrideView) -> CliError {
        CliError::new(Kind::Failed, format!("{} stopped {}, so it is not restarted", stop.by, self.args.resource))
            .hint(format!("`hafen start {}` starts it", self.args.resource))
    }

    /// Fails if somebody else stopped the service meanwhile. That stop must stay.
    async fn check_ours(&self) -> Result<(), CliError> {
        let status = self.status().await?;
        let other = |o: &&OverrideView| o.reason != self.args.reason || o.expires_ms.is_none();
        self.found(&status, "stop").filter(other).map_or(Ok(()), |stop| Err(self.stopped_by(stop)))
    }

    /// Whether an operator already says where the service is to run. That must outlast the restart.
    fn is_moved(&self, status: &StatusView) -> bool {
        self.found(status, "move to ").is_some() || self.found(status, "ban from ").is_some()
    }
}

fn warn(stops: &[String]) {
    for stop in stops {
        term::say(&format!("{}: {stop}", term::warn("warning")));
    }
}

/// Whether the manifests keep all of the service stopped.
fn starts_nothing(start: &OperationView) -> bool {
    !start.stops.is_empty() && matches!(&start.wait_for, WaitFor::Started { instances } if instances.is_empty())
}

/// The only node on which these resources run, or on which they are promoted. None for other clones.
fn home(status: &StatusView, stopped: &WaitFor) -> Option<String> {
    let WaitFor::Stopped { resources } = stopped else { return None };
    let is_meant = |row: &&ResourceView| match row.instance.split_once(':') {
        Some((resource, _)) => row.role == Some(Role::Promoted) && resources.iter().any(|name| name == resource),
        None => resources.contains(&row.instance),
    };
    let ran = status.resources.iter().filter(|row| row.phase.is_some()).filter(is_meant);
    let nodes: BTreeSet<&String> = ran.filter_map(|row| row.node.as_ref()).collect();
    match nodes.into_iter().collect::<Vec<_>>().as_slice() {
        [only] => Some((*only).clone()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::status::tests::healthy;

    #[test]
    fn only_a_service_that_ran_on_one_node_has_a_home() {
        let mut status = healthy();
        let stopped = WaitFor::Stopped { resources: vec!["db".into(), "ip".into()] };
        assert_eq!(home(&status, &stopped).as_deref(), Some("n1"));
        let mut other = status.resources[0].clone();
        (other.instance, other.node) = ("ip".into(), Some("n2".into()));
        status.resources.push(other);
        assert_eq!(home(&status, &stopped), None);
        status.resources.clear();
        assert_eq!(home(&status, &stopped), None);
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
