//! Writes the output of a failed action on a unit: a sentence that says how the unit ended, and its last journal lines.
//!
//! Invariants: this never changes the status of an action. Every request has a short time limit, and whatever cannot be
//! found out in time is left out.

use super::dbus::load_unit;
use super::error::SystemdError;
use super::failure::UnitRunResult;
use super::unit_state::SystemdUnitState;
use super::{Systemd, UnitActionResult, full_unit_name, journal};
use crate::process::MAX_CAPTURED_OUTPUT_BYTES;
use hafen_model::ExecStatus;
use hafen_model::compat::QUOTED_OUTPUT_SEPARATOR;
use std::time::{Duration, SystemTime};

/// How long systemd may take to say how a unit ended. The recovery of the service waits for it.
const RESULT_READ_TIMEOUT: Duration = Duration::from_millis(500);

/// Which kind of action has failed.
#[derive(Debug, Clone, Copy)]
pub(super) enum FailedAction {
    /// A start, stop, reload or restart. The journal lines since it `began` belong to it.
    Job { began: SystemTime },
    /// A monitor. All journal lines since the start of the unit may explain its end.
    Monitor,
}

impl Systemd {
    /// The result of a job that should have left the unit running.
    pub(super) async fn result_of_job(
        &self,
        unit: &str,
        job_result: &str,
        state: &SystemdUnitState,
    ) -> UnitActionResult {
        if state.is_running_after_job(job_result) {
            return (ExecStatus::Exited(0), String::new());
        }
        let run = self.last_run(unit).await.map(|(_, run)| run).unwrap_or_default();
        (ExecStatus::Exited(1), state.describe_failed_job(unit, job_result, &run))
    }

    /// Adds the unit's own account to the result of an action, if the unit has failed.
    pub(super) async fn explain(&self, unit: &str, action: FailedAction, result: UnitActionResult) -> UnitActionResult {
        let (status, mut sentence) = result;
        // OCF 1.1: exit status 1 is a failure, and 7 means "not running".
        if !matches!(status, ExecStatus::Exited(1 | 7) | ExecStatus::TimedOut) {
            return (status, sentence);
        }
        let mut since_micros = 0;
        match action {
            FailedAction::Job { began } => {
                since_micros = began.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_micros() as u64;
                if status == ExecStatus::TimedOut
                    && let Some((state, run)) = self.last_run(unit).await
                    && run.awaits_readiness(&state.sub_state)
                {
                    sentence = format!("{unit} has `Type=notify`, and has not told systemd that it is ready");
                }
            }
            FailedAction::Monitor if status == ExecStatus::TimedOut => {}
            FailedAction::Monitor => {
                if let Some((state, run)) = self.last_run(unit).await {
                    sentence = state.describe_end(unit, &run);
                    since_micros = state.start_requested_micros;
                }
            }
        }
        match journal::messages_of_failed_run(unit, since_micros).await {
            Ok(messages) => (status, with_messages(sentence, &messages)),
            Err(error) => {
                tracing::warn!(unit, why = error.to_string(), "cannot read the journal of a failed unit");
                (status, format!("{sentence} (journal unavailable: {error})"))
            }
        }
    }

    /// Adds to a sentence what a running unit has logged since `began`.
    pub(crate) async fn quote_messages(&self, unit: &str, sentence: String, began: SystemTime) -> String {
        let failure = (ExecStatus::Exited(1), sentence);
        self.explain(&full_unit_name(unit), FailedAction::Job { began }, failure).await.1
    }

    /// The state of a unit, and how its last run ended. None if systemd does not answer in time.
    async fn last_run(&self, unit: &str) -> Option<(SystemdUnitState, UnitRunResult)> {
        let query = async {
            let bus = self.bus().await?;
            let path = load_unit(&bus, unit).await?;
            Ok::<_, SystemdError>((SystemdUnitState::read(&bus, &path).await?, UnitRunResult::read(&bus, &path).await?))
        };
        tokio::time::timeout(RESULT_READ_TIMEOUT, query).await.ok()?.ok()
    }
}

/// The sentence as a heading, followed by as many of the last messages as an output can hold. No message is cut,
/// because secrets are removed later.
fn with_messages(sentence: String, messages: &[String]) -> String {
    let mut kept_messages = Vec::new();
    let mut free_bytes = MAX_CAPTURED_OUTPUT_BYTES;
    for message in messages.iter().rev().filter(|message| !message.trim().is_empty()) {
        let Some(remaining_bytes) = free_bytes.checked_sub(message.len() + 1) else { break };
        free_bytes = remaining_bytes;
        kept_messages.push(message.as_str());
    }
    if kept_messages.is_empty() {
        return sentence;
    }
    kept_messages.reverse();
    format!("{sentence}{QUOTED_OUTPUT_SEPARATOR}\n{}", kept_messages.join("\n"))
}
