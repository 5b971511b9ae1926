//! `hafen run`: runs a job now, and prints its journal until it has ended.

use super::request::basic_request;
use crate::CliContext;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::inspect::logs::{LogFollower, format_line};
use crate::print::term;
use hafen_api::endpoints;
use hafen_api::types::{JobResultView, JobRunView, JobView, Operation, OperationView, StatusView};
use std::time::{Duration, Instant};

/// Run a job now, and follow its journal
///
/// A job is a resource whose agent is a systemd timer. It runs on the node of that timer, and its schedule stays. If a
/// run is under way, the command follows that one. Exits 1 if the run fails. The run continues after Ctrl-C.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen run backup
  hafen run backup --no-wait")]
pub struct RunArgs {
    /// The job
    resource: String,
    /// How long to wait for the run before giving up with exit code 124
    #[arg(long, default_value = "12h", value_parser = term::parse_duration, value_name = "TIME")]
    timeout: Duration,
    /// Return as soon as the cluster has accepted the request
    #[arg(long)]
    no_wait: bool,
}

pub async fn run(args: &RunArgs, context: &CliContext) -> Result<Exit, CliError> {
    let (client, name) = (context.client()?, &args.resource);
    let deadline = Instant::now() + args.timeout;
    let mut awaited_run =
        AwaitedRun { previous: job_in(client.call(endpoints::STATUS).await?, name).last_run, newest: None };
    let mut follower = LogFollower::new(&client, name, None);
    // The result does not depend on the journal, and the request says what is wrong with the name.
    let has_journal = !args.no_wait && follower.begin(1).await.is_ok();
    let request = basic_request(Operation::RunJob { resource: name.clone() }, "");
    let response: OperationView = client.call_with(endpoints::OPERATE, &request).await?;
    term::print_stderr(&response.summary);
    if args.no_wait {
        return Ok(Exit::Ok);
    }
    while Instant::now() < deadline {
        tokio::time::sleep(LogFollower::POLL_INTERVAL).await;
        // A job may outlast a restart of the daemon.
        let Ok(status) = client.call(endpoints::STATUS).await else { continue };
        if has_journal {
            for log in follower.new_lines().await.unwrap_or_default() {
                term::print(&log.lines.iter().map(format_line).collect::<String>())?;
            }
        }
        if Some(status.index) < response.index {
            continue;
        }
        let message = match awaited_run.observe(job_in(status, name)) {
            Progress::Waiting => continue,
            Progress::Ended(run) if run.result == JobResultView::Succeeded => {
                term::print_stderr(&format!("done: {name} {}", run.summary));
                return Ok(Exit::Ok);
            }
            Progress::Ended(run) => format!("{name} {}", run.summary),
            Progress::NotBegun => {
                format!("{name} did not run, because its timer has stopped, or systemd did not start it")
            }
        };
        return Err(CliError::new(CliErrorKind::Failed, message).hint(format!("`hafen logs {name}` shows its journal")));
    }
    Err(CliError::new(CliErrorKind::TimedOut, format!("the run of {name} has not ended yet"))
        .hint(format!("`hafen status {name}` shows when it has")))
}

fn job_in(status: StatusView, name: &str) -> JobView {
    status.jobs.into_iter().find(|job| job.resource == name).unwrap_or_default()
}

struct AwaitedRun {
    /// The last run before the request.
    previous: Option<JobRunView>,
    /// The run that was under way when the request was answered.
    newest: Option<JobRunView>,
}

enum Progress {
    Waiting,
    Ended(JobRunView),
    NotBegun,
}

impl AwaitedRun {
    fn observe(&mut self, job: JobView) -> Progress {
        if job.is_run_requested {
            return Progress::Waiting;
        }
        if job.current_run.is_some() && (self.newest.is_none() || self.newest == job.current_run) {
            self.newest = job.current_run;
            return Progress::Waiting;
        }
        match job.last_run {
            Some(run) if Some(&run) != self.previous.as_ref() => Progress::Ended(run),
            Some(_) | None => Progress::NotBegun,
        }
    }
}
