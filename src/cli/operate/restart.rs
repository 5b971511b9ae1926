//! `hafen restart`: stops a service and starts it again where it ran.

use super::effect::{OperationEffectWaiter, STATUS_HINT, timeout_error};
use super::request::{DryRunArgs, OperationOptions, print_operation_warnings, run_operation};
use crate::CliContext;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use hafen_api::operate::restart_steps::RestartSteps;
use hafen_api::types::{OperateRequest, Operation, OperationView, StatusView, WaitFor};
use hafen_api::{Client, endpoints};
use std::cell::Cell;

use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long an interrupted command tries to start the service again.
const INTERRUPT_CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
const CANCELLED_HINT: &str = "the restart was cancelled; a service that is already stopping starts again afterwards";
const STARTS_BY_ITSELF_HINT: &str = "the service starts again automatically within a minute";

/// Stop a resource, group or clone, and start it again
///
/// Services that depend on it stop first and start afterwards. The service starts on the same node if that node may
/// still run it, and the same replica is promoted. Nothing is stopped if no node could start it again. Waits until
/// everything runs again. Ctrl-C starts the service again at once; if the command is killed, the restart continues.
///
/// A clone with `update` restarts as a rolling update, which continues after Ctrl-C.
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
    #[command(flatten)]
    dry_run: DryRunArgs,
}

pub async fn run(args: &RestartArgs, context: &CliContext) -> Result<Exit, CliError> {
    let restart = RestartOperation {
        client: context.client()?,
        args,
        steps: RestartSteps { resource: args.resource.clone(), reason: args.reason.clone() },
        started_at: Instant::now(),
        has_created_move_override: Cell::new(false),
        request_lock: Arc::default(),
    };
    let is_dry_run = args.dry_run.dry_run;
    if !is_dry_run {
        restart.steps.ensure_not_stopped(&restart.fetch_status().await?)?;
    }
    let prediction = restart.predict_stop().await?;
    if prediction.has_rolling_restart {
        return restart_in_turn(args, context).await;
    }
    if is_dry_run {
        let options = OperationOptions { reason: &args.reason, ..args.dry_run.options() };
        let resource = args.resource.clone();
        let operation =
            if prediction.accepts_restart { Operation::Restart { resource } } else { Operation::Stop { resource } };
        return run_operation(context, operation, options).await;
    }
    tokio::select! {
        result = restart.run(&prediction) => result.map(|()| Exit::Ok),
        _ = tokio::signal::ctrl_c() => Err(restart.abort_after_ctrl_c().await),
    }
}

async fn restart_in_turn(args: &RestartArgs, context: &CliContext) -> Result<Exit, CliError> {
    let wait_timeout = Some(args.timeout);
    let options = OperationOptions { reason: &args.reason, wait_timeout, ..args.dry_run.options() };
    run_operation(context, Operation::RollingRestart { resource: args.resource.clone() }, options).await?;
    if !options.dry_run {
        print_done(&args.resource);
    }
    Ok(Exit::Ok)
}

fn print_done(resource: &str) {
    term::print_stderr(&format!("done: {resource} was restarted"));
}

struct RestartOperation<'a> {
    client: Client,
    args: &'a RestartArgs,
    steps: RestartSteps,
    started_at: Instant,
    /// Whether this command has created a move override that keeps the service on its node.
    has_created_move_override: Cell<bool>,
    /// Held until the daemon has answered an operation.
    request_lock: Arc<tokio::sync::Mutex<()>>,
}

impl RestartOperation<'_> {
    async fn run(&self, prediction: &OperationView) -> Result<(), CliError> {
        if !prediction.accepts_restart {
            return self.run_step_by_step().await;
        }
        let response = self.send(self.steps.restart(self.args.timeout)).await?;
        print_operation_warnings(&response);
        term::print_stderr(&response.summary);
        match OperationEffectWaiter::for_response(&self.client, &response).wait(self.args.timeout).await {
            Ok(()) => self.ensure_no_other_stop_override().await?,
            Err(error) if error.kind == CliErrorKind::TimedOut => {
                return Err(self.abort(self.stop_timeout_error()).await);
            }
            Err(error) => return Err(self.abort(error).await),
        }
        if let WaitFor::StoppedForRestart { resources, .. } = response.wait_for {
            let started = WaitFor::Started { instances: resources };
            OperationEffectWaiter::new(&self.client, &started)
                .continuing_since(self.started_at)
                .wait(self.args.timeout)
                .await?;
        }
        print_done(&self.args.resource);
        Ok(())
    }

    fn stop_timeout_error(&self) -> CliError {
        let error = timeout_error(self.args.timeout, &format!("{} has not stopped yet", self.args.resource));
        CliError { hints: vec![CANCELLED_HINT.to_owned()], ..error }
    }

    async fn run_step_by_step(&self) -> Result<(), CliError> {
        let resource = &self.args.resource;
        let status_before = self.fetch_status().await?;
        let stop_response = self.send(self.steps.stop()).await?;
        print_operation_warnings(&stop_response);
        term::print_stderr(&format!("restarting {resource}"));
        if let Err(error) = self.wait_until_stopped(&stop_response).await {
            return Err(self.abort(error).await);
        }
        self.ensure_no_other_stop_override().await?;
        let start_response = self
            .start_in_place(&status_before, &stop_response.wait_for)
            .await
            .map_err(|error| error.hint(STARTS_BY_ITSELF_HINT))?;
        print_operation_warnings(&start_response);
        if no_instance_will_start(&start_response) {
            return Err(CliError::new(CliErrorKind::Failed, format!("{resource} was not running, and will not start")));
        }
        let result = OperationEffectWaiter::for_response(&self.client, &start_response)
            .continuing_since(self.started_at)
            .wait(self.args.timeout)
            .await;
        self.remove_move_override().await;
        result?;
        print_done(resource);
        Ok(())
    }

    /// Fails before anything is stopped if no node could start the service again.
    async fn predict_stop(&self) -> Result<OperationView, CliError> {
        let prediction = match self.send(OperateRequest { dry_run: true, ..self.steps.stop() }).await {
            // The daemon's hint offers `--force`, which only `hafen stop` has.
            Err(error) if error.kind == CliErrorKind::Unsafe => {
                return Err(CliError::new(error.kind, error.message).hint(STATUS_HINT));
            }
            result => result?,
        };
        match prediction.restart_obstacle {
            Some(obstacle) => Err(CliError::new(CliErrorKind::NotPlaced, obstacle).hint("nothing was stopped")),
            None => Ok(prediction),
        }
    }

    /// Tries for a short time to start the service again after Ctrl-C. Returns the error to report.
    async fn abort_after_ctrl_c(&self) -> CliError {
        let error =
            CliError::new(CliErrorKind::Failed, format!("interrupted; {} is being started again", self.args.resource));
        match tokio::time::timeout(INTERRUPT_CLEANUP_TIMEOUT, self.abort(error)).await {
            Ok(error) => error,
            Err(_) => CliError::new(CliErrorKind::Failed, "interrupted").hint(STARTS_BY_ITSELF_HINT),
        }
    }

    /// Aborts the restart after `error`: removes this command's overrides, so that the service runs again. Returns the
    /// error to report.
    async fn abort(&self, error: CliError) -> CliError {
        if let Err(other_stop_error) = self.ensure_no_other_stop_override().await {
            return other_stop_error;
        }
        let start_result = self.send(self.steps.start()).await;
        self.remove_move_override().await;
        if start_result.is_ok() { error } else { error.hint(STARTS_BY_ITSELF_HINT) }
    }

    async fn start_in_place(
        &self,
        status_before: &StatusView,
        stop_condition: &WaitFor,
    ) -> Result<OperationView, CliError> {
        if let Some(request) = self.steps.move_back(status_before, stop_condition, &self.fetch_status().await?) {
            self.has_created_move_override.set(true);
            self.send(request).await?;
        }
        self.send(self.steps.start()).await
    }

    async fn remove_move_override(&self) {
        if self.has_created_move_override.get() {
            // Ignore an error: the move override expires by itself.
            let _ = self.send(self.steps.unmove()).await;
        }
    }

    /// Waits until no instance of the service is active, and renews the stop override meanwhile.
    async fn wait_until_stopped(&self, stop_response: &OperationView) -> Result<(), CliError> {
        let mut log_index = stop_response.index.unwrap_or(0);
        loop {
            let waiter = OperationEffectWaiter::new(&self.client, &stop_response.wait_for)
                .starting_at_index(log_index)
                .continuing_since(self.started_at);
            let renewal_time = self.started_at.elapsed() + RestartSteps::RENEW_INTERVAL;
            match waiter.wait(self.args.timeout.min(renewal_time)).await {
                Err(error) if error.kind == CliErrorKind::TimedOut => {}
                result => return result,
            }
            if self.started_at.elapsed() >= self.args.timeout {
                return Err(self.stop_timeout_error());
            }
            self.ensure_no_other_stop_override().await?;
            let renewal_response = self.send(self.steps.renew_stop()).await?;
            log_index = renewal_response.index.unwrap_or(log_index);
        }
    }

    async fn ensure_no_other_stop_override(&self) -> Result<(), CliError> {
        Ok(self.steps.ensure_no_other_stop(&self.fetch_status().await?)?)
    }

    /// Sends an operation after the previous one was answered. Ctrl-C does not cancel it. Otherwise the start that
    /// undoes a stop could overtake that stop, and the service would stay down.
    async fn send(&self, request: OperateRequest) -> Result<OperationView, CliError> {
        let guard = Arc::clone(&self.request_lock).lock_owned().await;
        let client = self.client.clone();
        let task = tokio::spawn(async move {
            let response = client.call_with(endpoints::OPERATE, &request).await;
            drop(guard);
            response
        });
        Ok(task.await.map_err(|error| CliError::new(CliErrorKind::Bug, error.to_string()))??)
    }

    async fn fetch_status(&self) -> Result<StatusView, CliError> {
        Ok(self.client.call(endpoints::STATUS).await?)
    }
}

/// Whether the response to the start request says that no instance will start, because the manifests keep the service
/// stopped.
fn no_instance_will_start(start_response: &OperationView) -> bool {
    !start_response.stops.is_empty()
        && matches!(&start_response.wait_for, WaitFor::Started { instances } if instances.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_its_manifest_stops_was_not_restarted() {
        let start_response = |instances: &[&str], stops: &[&str]| OperationView {
            api_version: Default::default(),
            kind: Default::default(),
            index: None,
            summary: String::new(),
            wait_for: WaitFor::Started { instances: instances.iter().map(ToString::to_string).collect() },
            stops: stops.iter().map(ToString::to_string).collect(),
            warnings: Vec::new(),
            plan: None,
            restart_obstacle: None,
            has_rolling_restart: false,
            accepts_restart: false,
        };
        assert!(no_instance_will_start(&start_response(&[], &["db stays stopped"])));
        assert!(
            !no_instance_will_start(&start_response(&["ip"], &["db stays stopped"])),
            "the other member of a group runs"
        );
    }
}
