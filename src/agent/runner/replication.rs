//! Runs the commands `sync` and `position` and those of built-in databases, and reads their output. Other lines, such as
//! warnings, are skipped.

use super::{AgentRunner, RunnerInner};
use crate::command::{self, CommandFailure};
use crate::journal::JournalledOperation;
use crate::process::{Program, ProgramResult};
use hafen_model::{CommandLine, Database, DatabaseInspection, ExecStatus, NodeId, ResourceId, SyncMeasurement};
use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::time::Duration;

const INSPECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// A new copy takes as long as the data is large. Its connections have their own timeouts.
const REPAIR_TIMEOUT: Duration = Duration::from_hours(7 * 24);
const QUESTION_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_CHECK_INTERVAL: Duration = Duration::from_secs(7);
/// `NEEDS_COPY` of the programs.
const NEEDS_COPY: ExecStatus = ExecStatus::Exited(10);

/// How much a repair may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairScope {
    /// Only what a replication does by itself, such as connecting after a start.
    Maintenance,
    WithoutCopy,
    WithCopy,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RepairOutcome {
    /// Also if there was nothing to do.
    Done,
    /// Holds the cause.
    NeedsCopy(String),
    Failed(String),
}

impl AgentRunner {
    pub async fn run_sync_command(
        &self,
        resource: &ResourceId,
        mut command: CommandLine,
        replicas: &BTreeSet<NodeId>,
        precedes_switchover: bool,
        timeout: Duration,
    ) -> Option<SyncMeasurement> {
        command.extend(replicas.iter().map(ToString::to_string));
        self.wait_for_interrupted_programs().await;
        // The next daemon must end this run, or it could undo a later one.
        let (entry, file) = match self.inner.journal.begin(JournalledOperation::Reaction { set: resource.into() }) {
            Ok(entry_and_file) => entry_and_file,
            Err(error) => {
                tracing::warn!(%resource, %error, "the replication command `sync` was not run");
                return None;
            }
        };
        let mut program = Program { journal_file: Some(file), ..command::program(&command, timeout) };
        if precedes_switchover {
            program.env.insert("HAFEN_SWITCHOVER".to_owned(), "1".to_owned());
        }
        let result = command::run(program).await;
        entry.finish();
        Some(parse_measurement(&self.output_of_success(resource, "sync", result)?))
    }

    pub async fn read_position(&self, resource: &ResourceId, command: &[String], timeout: Duration) -> Option<u64> {
        let result = command::run(command::program(command, timeout)).await;
        let output = self.output_of_success(resource, "position", result)?;
        let position = output.lines().rev().find_map(|line| line.trim().parse().ok());
        match position {
            Some(position) => tracing::info!(%resource, position, "read the replication position"),
            None => tracing::warn!(%resource, "the replication command `position` printed no whole number"),
        }
        position
    }

    /// A server that does not answer may still have left events, so the output counts even after a failure.
    pub async fn inspect_database(&self, database: &Database, has_successor: bool) -> DatabaseInspection {
        let mut command = vec![database.launcher(), "inspect".to_owned()];
        if has_successor {
            command.push("--has-successor".to_owned());
        }
        let result = command::run(command::program(&command, INSPECTION_TIMEOUT)).await;
        parse_inspection(result.output.expose())
    }

    /// The program is ended when `cancelled` completes.
    pub async fn repair_database(
        &self,
        resource: &ResourceId,
        database: &Database,
        scope: RepairScope,
        cancelled: impl Future<Output = ()>,
    ) -> RepairOutcome {
        self.wait_for_interrupted_programs().await;
        // The next daemon must end this run, or it could not keep it out of a maintenance.
        let (entry, file) = match self.inner.journal.begin(JournalledOperation::Reaction { set: resource.into() }) {
            Ok(entry_and_file) => entry_and_file,
            Err(error) => return RepairOutcome::Failed(error.to_string()),
        };
        let mut command = vec![database.launcher(), "repair".to_owned()];
        match scope {
            RepairScope::Maintenance => command.push("--maintenance".to_owned()),
            RepairScope::WithoutCopy => {}
            RepairScope::WithCopy => command.push("--copy".to_owned()),
        }
        let program = Program { journal_file: Some(file), ..command::program(&command, REPAIR_TIMEOUT) };
        let result = command::run_until(program, cancelled).await;
        entry.finish();
        let output = self.inner.file_host.store.redact(result.output.into_exposed());
        match result.status {
            ExecStatus::Exited(0) => RepairOutcome::Done,
            NEEDS_COPY => RepairOutcome::NeedsCopy(output.lines().last().unwrap_or_default().to_owned()),
            status => RepairOutcome::Failed(CommandFailure::new(status, &output).to_string()),
        }
    }

    fn output_of_success(&self, resource: &ResourceId, name: &str, result: ProgramResult) -> Option<String> {
        if result.status == ExecStatus::Exited(0) {
            return Some(result.output.into_exposed());
        }
        let why = CommandFailure::new(result.status, &self.inner.file_host.store.redact(result.output.into_exposed()))
            .to_string();
        tracing::warn!(%resource, why, "the replication command `{name}` failed");
        None
    }
}

impl RunnerInner {
    /// Whether a built-in database is only unhealthy because it recovers from a crash, and should be left to finish that.
    pub(super) async fn does_recovery_advance(&self, resource: &ResourceId) -> bool {
        self.ask_sql_server(resource, "recovery-advances").await
    }

    /// Completes if a disk that hangs keeps the killed server of a built-in database from ending. Its stop would last
    /// until the timeout, which must allow for a long checkpoint.
    pub(super) async fn wait_until_server_resists_kill(&self, resource: &ResourceId) {
        loop {
            tokio::time::sleep(STOP_CHECK_INTERVAL).await;
            if self.ask_sql_server(resource, "resists-kill").await {
                return;
            }
        }
    }

    /// False for any other resource.
    async fn ask_sql_server(&self, resource: &ResourceId, question: &str) -> bool {
        let file_sets =
            self.deployed_file_sets.lock().unwrap_or_else(PoisonError::into_inner).clone().unwrap_or_default();
        let Some(database) = file_sets.database(resource).filter(|database| database.is_sql_server()) else {
            return false;
        };
        let program = command::program(&[&database.launcher(), question], QUESTION_TIMEOUT);
        command::run(program).await.status == ExecStatus::Exited(0)
    }
}

/// A replica that has reconnected may be listed twice. Its smaller lag counts.
fn parse_measurement(output: &str) -> SyncMeasurement {
    let mut measurement = SyncMeasurement::default();
    for line in output.lines() {
        let (node, lag, position) = match *Vec::from_iter(line.split_whitespace()) {
            [node, lag] => (node, lag.parse::<u64>(), Ok(None)),
            [node, lag, position] => (node, lag.parse(), position.parse::<u64>().map(Some)),
            _ => continue,
        };
        let (Ok(lag), Ok(position)) = (lag, position) else { continue };
        let known_lag = measurement.lags.entry(node.into()).or_insert(lag);
        *known_lag = lag.min(*known_lag);
        measurement.advanced_to.extend(position.map(|position| (node.into(), position)));
    }
    measurement
}

fn parse_inspection(output: &str) -> DatabaseInspection {
    let mut inspection = DatabaseInspection::default();
    for (key, value) in output.lines().filter_map(|line| line.split_once(' ')) {
        match key {
            "lag" => inspection.lag_bytes = value.parse().ok(),
            "slot" => _ = inspection.local_slots.insert(value.to_owned()),
            "write-fault" => inspection.write_fault = Some(value.to_owned()),
            "event" => inspection.events.push(value.to_owned()),
            _ => {}
        }
    }
    inspection
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_with_a_number_is_a_lag() {
        let output = "WARNING: n4 0\nn2 0\r\nn2 70\n n3\t12\nn5\nn6 -1\nn7 5 900\nn8 5\nn9 0 bytes\n";
        let SyncMeasurement { lags, advanced_to } = parse_measurement(output);
        assert_eq!(lags, [("n2".into(), 0), ("n3".into(), 12), ("n7".into(), 5), ("n8".into(), 5)].into());
        assert_eq!(advanced_to, [("n7".into(), 900)].into());
    }
}
