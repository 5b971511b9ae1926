//! Runs the commands `sync` and `position`, and reads their output. Other lines, such as warnings, are skipped.

use super::AgentRunner;
use crate::command::{self, CommandFailure};
use crate::journal::JournalledOperation;
use crate::process::{Program, ProgramResult};
use hafen_model::{CommandLine, ExecStatus, NodeId, ReplicaLags, ResourceId};
use std::collections::BTreeSet;
use std::time::Duration;

impl AgentRunner {
    pub async fn run_sync_command(
        &self,
        resource: &ResourceId,
        mut command: CommandLine,
        replicas: &BTreeSet<NodeId>,
        precedes_switchover: bool,
        timeout: Duration,
    ) -> Option<ReplicaLags> {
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
        Some(parse_lags(&self.output_of_success(resource, "sync", result)?))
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

/// A replica that has reconnected may be listed twice. Its smaller lag counts.
fn parse_lags(output: &str) -> ReplicaLags {
    let mut lags = ReplicaLags::new();
    for (node, number) in output.lines().filter_map(|line| line.trim().split_once([' ', '\t'])) {
        if let Ok(lag) = number.trim().parse() {
            let known_lag = lags.entry(node.into()).or_insert(lag);
            *known_lag = lag.min(*known_lag);
        }
    }
    lags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_with_a_number_is_a_lag() {
        let lags = parse_lags("WARNING: n4 0\nn2 0\r\nn2 70\n n3\t12\nn5\nn6 -1\n");
        assert_eq!(lags, [("n2".into(), 0), ("n3".into(), 12)].into());
    }
}
