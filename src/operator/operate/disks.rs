//! Turns an operator's decision about a disk into a command. This module does no I/O.

use super::PreparedOperation;
use crate::error::{ApiError, ErrorCode};
use crate::types::{OperateRequest, WaitFor};
use hafen_model::{DiskId, NodeId, ResourceId, duration};
use hafen_state::{Command, DataLocation, DataLocationSwitch, DiskCommand, DiskRecord, OperatorDiskDecision, State};
use std::time::Duration;

/// Prepares the command that destroys, adopts or formats a disk, or declares one disk replica to be the valid one.
pub(super) fn prepare_disk_decision(
    state: &State,
    request: &OperateRequest,
    disk: &str,
    decision: OperatorDiskDecision,
    operator: &str,
) -> Result<PreparedOperation, ApiError> {
    let is_reservation =
        state.spec().and_then(|spec| spec.resources.get(disk)).is_some_and(|resource| resource.agent.is_reservation());
    if is_reservation && decision == OperatorDiskDecision::Adopt {
        return adopt_reservation(state, request, disk.into(), operator);
    }
    let Some(disk_record) = state.disks.get(disk) else {
        let error = ApiError::new(ErrorCode::NoSuchObject, format!("there is no disk `{disk}`"));
        return Err(error.suggest_name(disk, state.disks.keys().map(DiskId::as_str), "hafen disk list"));
    };
    let size = disk_record.size.unwrap_or_default();
    let DiskRecord { location: place, guest, .. } = disk_record;
    let summary = match &decision {
        OperatorDiskDecision::Destroy if place.is_device() => {
            let verb = if request.dry_run { "would forget" } else { "forgets" };
            format!("hafen {verb} {disk}; its data stays {place}")
        }
        OperatorDiskDecision::Format => {
            let verb = if request.dry_run { "would format" } else { "formatting" };
            format!("{verb} the disk {place}, if it is blank")
        }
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
    let mut commands =
        vec![Command::Disk(DiskCommand::Decision { disk: disk.into(), by: operator.to_owned(), decision })];
    if disk_record.volume.is_some() && disk_record.orphaned_since_ms.is_none() {
        commands.push(retry_start(guest.clone(), operator));
    }

    // Apply the command to a copy of the state, so that a dry run fails with the same refusal as a real run.
    state.after_commands(&commands)?;
    Ok(PreparedOperation::new(commands, WaitFor::Nothing, summary))
}

pub(super) fn parse_location(text: &str) -> Result<DataLocation, ApiError> {
    DataLocation::parse(text).ok_or_else(|| {
        ApiError::new(
            ErrorCode::Usage,
            format!("`{text}` is no location; write `disk:NAME`, `share:SOURCE` or `local`"),
        )
    })
}

pub(super) fn prepare_switch(
    state: &State,
    request: &OperateRequest,
    switch: DataLocationSwitch,
    operator: &str,
) -> Result<PreparedOperation, ApiError> {
    let DataLocationSwitch { service, path, from, to } = &switch;
    let verb = if request.dry_run { "would be able to" } else { "may now" };
    let summary =
        format!("a commit {verb} give {service} {} at {path}; its writes stay on {}", to.describe(), from.describe());
    let commands = vec![Command::Disk(DiskCommand::Switch { switch, by: operator.to_owned() })];
    state.after_commands(&commands)?;
    Ok(PreparedOperation::new(commands, WaitFor::Nothing, summary))
}

fn adopt_reservation(
    state: &State,
    request: &OperateRequest,
    resource: ResourceId,
    operator: &str,
) -> Result<PreparedOperation, ApiError> {
    let verb = if request.dry_run { "would remove" } else { "removes" };
    let summary = format!("{resource} {verb} the keys of other clusters and programs at its next start");
    let adopt = Command::Disk(DiskCommand::AdoptReservation { resource: resource.clone(), by: operator.to_owned() });
    let commands = vec![adopt, retry_start(resource, operator)];
    state.after_commands(&commands)?;
    Ok(PreparedOperation::new(commands, WaitFor::Nothing, summary))
}

/// A decision answers the error with which earlier starts have failed.
fn retry_start(resource: ResourceId, operator: &str) -> Command {
    Command::ClearFailures { resource: Some(resource), node: None, by: operator.to_owned() }
}

/// Describes for the operator which writes the disk replica on `node` has missed.
fn describe_data_loss(disk_record: &DiskRecord, node: &NodeId, now_ms: u64) -> String {
    let Some(replica_lag) = disk_record.outdated_replicas.get(node) else {
        return "writes that exist only on the other copy are lost".to_owned();
    };
    let time_behind = Duration::from_secs(now_ms.saturating_sub(replica_lag.since_ms) / 1_000);
    format!("it went out of sync {} ago, and all writes since then are lost", duration::format(time_behind))
}
