//! Turns an operator's decision about the disk of a guest into a command. This module does no I/O.

use super::{PreparedOperation, state_after_commands};
use crate::error::{ApiError, ErrorCode};
use crate::types::{OperateRequest, WaitFor};
use hafen_model::{DiskId, NodeId, duration};
use hafen_state::{Command, DiskCommand, DiskRecord, OperatorDiskDecision, State};
use std::time::Duration;

/// Prepares the command that destroys a guest's disk, adopts an existing disk, or declares one disk replica to be the
/// valid one.
pub(super) fn prepare_disk_decision(
    state: &State,
    request: &OperateRequest,
    disk: &str,
    decision: OperatorDiskDecision,
    operator: &str,
) -> Result<PreparedOperation, ApiError> {
    let Some(disk_record) = state.disks.get(disk) else {
        let error = ApiError::new(ErrorCode::NoSuchObject, format!("there is no disk `{disk}`"));
        return Err(error.suggest_name(disk, state.disks.keys().map(DiskId::as_str), "hafen vm disk list"));
    };
    let size = disk_record.size.unwrap_or_default();
    let DiskRecord { location: place, guest, .. } = disk_record;
    let summary = match &decision {
        OperatorDiskDecision::Destroy if request.dry_run => {
            format!("would destroy {size} {place}, last used by {guest}")
        }
        OperatorDiskDecision::Destroy => format!("destroying {size} {place}"),
        OperatorDiskDecision::Adopt => {
            let verb = if request.dry_run { "would use" } else { "uses" };
            format!("{guest} {verb} the existing data {place} as disk {disk}")
        }
        OperatorDiskDecision::Accept(node) => {
            let verb = if request.dry_run { "would become" } else { "is now" };
            format!("the copy on {node} {verb} the valid copy; {}", describe_data_loss(disk_record, node, state.now_ms))
        }
    };
    let commands = vec![Command::Disk(DiskCommand::Decision { disk: disk.into(), by: operator.to_owned(), decision })];
    // Apply the command to a copy of the state, so that a dry run fails with the same refusal as a real run.
    state_after_commands(state, &commands)?;
    Ok(PreparedOperation::new(commands, WaitFor::Nothing, summary))
}

/// Describes for the operator which writes the disk replica on `node` has missed.
fn describe_data_loss(disk_record: &DiskRecord, node: &NodeId, now_ms: u64) -> String {
    let Some(replica_lag) = disk_record.outdated_replicas.get(node) else {
        return "writes that exist only on the other copy are lost".to_owned();
    };
    let time_behind = Duration::from_secs(now_ms.saturating_sub(replica_lag.since_ms) / 1_000);
    format!("it went out of sync {} ago, and all writes since then are lost", duration::format(time_behind))
}
