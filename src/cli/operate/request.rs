//! Sends an operation to the daemon and reports its result. Most commands of this directory only choose the operation
//! and its options, and call [`run_operation`].

use super::effect::OperationEffectWaiter;
use super::relocation;
use crate::author::plan;
use crate::error::{CliError, Exit};
use crate::print::changes::Detail;
use crate::print::term;
use crate::{CliContext, OutputFormat};
use hafen_api::endpoints;
use hafen_api::types::{OperateRequest, Operation, OperationView, PlanView, StatusView};
use std::time::{Duration, Instant};

#[derive(Debug, clap::Args)]
pub struct DryRunArgs {
    /// Show what would happen, but do nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Output format of --dry-run
    #[arg(short, long, value_enum, value_name = "FORMAT", requires = "dry_run")]
    output: Option<OutputFormat>,
}

impl DryRunArgs {
    pub fn options(&self) -> OperationOptions<'static> {
        let prints_json = self.output == Some(OutputFormat::Json);
        OperationOptions { dry_run: self.dry_run, prints_json, ..Default::default() }
    }
}

/// The options for an operation that creates an override, such as a drain. The override lasts until it is cleared or
/// expires.
#[derive(Debug, clap::Args)]
pub struct OverrideArgs {
    /// Your reason, shown in the status
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    pub reason: String,
    /// When the override expires: `10m`, `18:30`, `2026-05-01T12:00`
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    #[command(flatten)]
    dry_run: DryRunArgs,
}

impl OverrideArgs {
    pub fn options(&self) -> OperationOptions<'_> {
        OperationOptions { reason: &self.reason, until: self.until.as_deref(), ..self.dry_run.options() }
    }

    /// Like [`OverrideArgs::options`], for a command that also has `--force` and waits for its effect.
    pub fn options_with_force_and_wait(&self, force: bool, wait: &WaitForEffectArgs) -> OperationOptions<'_> {
        OperationOptions { force, wait_timeout: wait.timeout(), ..self.options() }
    }
}

/// The options for an operation that takes effect at once.
#[derive(Debug, clap::Args)]
pub struct ImmediateOperationArgs {
    /// Your reason, shown with the event
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    dry_run: DryRunArgs,
}

impl ImmediateOperationArgs {
    pub fn options(&self) -> OperationOptions<'_> {
        OperationOptions { reason: &self.reason, ..self.dry_run.options() }
    }
}

/// The options for waiting until an operation takes effect.
#[derive(Debug, clap::Args)]
pub struct WaitForEffectArgs {
    /// How long to wait for the operation to finish before giving up with exit code 124
    #[arg(long, default_value = "10m", value_parser = term::parse_duration, value_name = "TIME")]
    timeout: Duration,
    /// Return as soon as the cluster has accepted the operation
    #[arg(long)]
    no_wait: bool,
}

impl WaitForEffectArgs {
    /// How long to wait for the effect. None with `--no-wait`.
    pub fn timeout(&self) -> Option<Duration> {
        if self.no_wait { None } else { Some(self.timeout) }
    }
}

/// How to run an operation. By default it has no reason and no expiry, is not forced, and is not waited for.
#[derive(Debug, Clone, Copy, Default)]
pub struct OperationOptions<'a> {
    pub reason: &'a str,
    /// The value of `--until`.
    pub until: Option<&'a str>,
    pub dry_run: bool,
    pub prints_json: bool,
    pub force: bool,
    /// How long to wait for the effect. None means to return as soon as the operation is committed.
    pub wait_timeout: Option<Duration>,
}

/// A request that has no expiry, is not forced, and is no dry run.
pub fn basic_request(operation: Operation, reason: &str) -> OperateRequest {
    OperateRequest {
        operation,
        reason: reason.to_owned(),
        expires_ms: None,
        lasts_ms: None,
        dry_run: false,
        force: false,
        only_own: false,
    }
}

/// Sends an operation to the daemon, and waits until it takes effect if the options ask for that.
pub async fn run_operation(
    context: &CliContext,
    operation: Operation,
    options: OperationOptions<'_>,
) -> Result<Exit, CliError> {
    let client = context.client()?;
    let mut request =
        OperateRequest { dry_run: options.dry_run, force: options.force, ..basic_request(operation, options.reason) };
    if let Some(until) = options.until {
        request.expires_ms = Some(term::parse_expiry_time(until, &jiff::ZonedDateTime::now())?);
        // If `--until` is a duration, send the duration too. The expiry then does not depend on the clock of this
        // machine.
        request.lasts_ms = term::parse_duration(until).ok().map(|duration| duration.as_millis() as u64);
    }
    let mut status_before: Option<StatusView> = None;
    if relocation::is_relocation(&request.operation) && options.wait_timeout.is_some() && !options.dry_run {
        status_before = Some(client.call(endpoints::STATUS).await?);
    }
    let response: OperationView = client.call_with(endpoints::OPERATE, &request).await?;
    if request.operation == Operation::Rollback {
        super::revert::list_undone_commits(&client).await;
    }
    print_operation_warnings(&response);
    if options.prints_json {
        term::print_json(&response)?;
        return Ok(Exit::Ok);
    }
    if let Some(plan_view) = &response.plan {
        term::print(&format_dry_run(&request.operation, &response.summary, plan_view))?;
        return Ok(Exit::Ok);
    }
    term::print_stderr(&response.summary);
    let Some(timeout) = options.wait_timeout else { return Ok(Exit::Ok) };
    let started_at = Instant::now();
    let waiter = OperationEffectWaiter::for_response(&client, &response).fail_if_move_is_abandoned(&request.operation);
    waiter.wait(timeout).await?;
    if let Some(status_before) = &status_before {
        let status = relocation::wait_for_dependants(&client, status_before, started_at, timeout).await?;
        waiter.ensure_move_was_not_undone(&status).await?;
        relocation::ensure_no_service_has_failed(status_before, &status)?;
        term::print_stderr(&relocation::describe_result(status_before, &status));
    }
    Ok(Exit::Ok)
}

/// Warns about the services that will run nowhere because of an operation, and about its other risks.
pub fn print_operation_warnings(response: &OperationView) {
    for warning in response.stops.iter().chain(&response.warnings) {
        term::print_warning(warning);
    }
}

/// Formats the output of `--dry-run`: what the operation would do.
fn format_dry_run(operation: &Operation, summary: &str, plan_view: &PlanView) -> String {
    let mut text = match operation {
        // Destroying or adopting a disk starts and stops nothing, so print only the summary, without the plan.
        Operation::DestroyDisk { .. }
        | Operation::FormatDisk { .. }
        | Operation::AdoptDisk { .. }
        | Operation::SwitchDisk { .. } => {
            return format!("{summary}\n");
        }
        // Print the summary before the plan, because only the summary names the commits or the writes that would be
        // lost.
        Operation::Rollback | Operation::AcceptDisk { .. } | Operation::Promote { .. } | Operation::Rejoin { .. } => {
            format!("{summary}; nothing was changed\n")
        }
        _ => String::new(),
    };
    if plan_view.actions.is_empty() {
        text += "nothing would be started, stopped or moved\n";
    }
    if !plan_view.is_empty() {
        text += &plan::format_text(plan_view, Detail::Concise);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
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
        let request = OperateRequest { dry_run: true, ..basic_request(Operation::Rollback, "") };
        let prepared = hafen_api::operate::prepare(&state, &request, "ann").unwrap();
        expect![[r#"
            would roll back from bbbbbbbbbb to aaaaaaaaaa; nothing was changed
            nothing would be started, stopped or moved
        "#]]
        .assert_eq(&format_dry_run(&request.operation, &prepared.summary, &PlanView::default()));
    }
}
