//! Turns an operator's request into commands: drain, move, stop, maintenance, cleanup, confirm.
//!
//! An [`OperateRequest`] that is not refused becomes the commands for the Raft log, the condition that the client waits
//! for, and a line of text for the operator. `State::apply` decides whether a command is *allowed*. This module only
//! refuses requests that would have no effect or would do harm. With `force`, the operator can skip such safety checks.
//!
//! This module does no I/O, and does not import `report`.

mod alarms;
pub mod confirm_off;
mod disks;
pub mod drain_return;
pub mod fence_check;
pub mod fencing;
mod guests;
mod jobs;
pub mod last_backend;
mod names;
mod overrides;
mod past_failures;
pub(crate) mod preflight;
pub(crate) mod replicas;
pub mod restart;
pub mod restart_steps;
pub mod rolling_restart;
mod target;

pub use crate::clock::{advance_log_clock, convert_expiries_to_log_clock, estimate_log_clock_ms};
pub(crate) use names::find_stopped_by_manifest;
pub use names::{resolve_node, resolve_resource};

use crate::error::ApiError;
use crate::format::single_line;
use crate::types::{OperateRequest, Operation, WaitFor};
use hafen_model::ResourceId;
use hafen_state::{Command, DataLocationSwitch, OperatorDiskDecision, State};
use names::{member_resources, resolve_override_scope};
use overrides::OverrideRequest;
use past_failures::preflight_with_cleanups;
use replicas::ReplicasOnNode;
use std::path::{Path, PathBuf};

/// A validated operation, as commands that can be proposed to the Raft log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedOperation {
    pub commands: Vec<Command>,
    pub wait_for: WaitFor,
    pub summary: String,
    /// Services that will run nowhere because of the operation, and why.
    pub stopped_service_warnings: Vec<String>,
    /// The replication slots that a primary would leave behind.
    pub slot_warnings: Vec<String>,
}

impl PreparedOperation {
    fn new(commands: Vec<Command>, wait_for: WaitFor, summary: String) -> Self {
        Self { commands, wait_for, summary, stopped_service_warnings: Vec::new(), slot_warnings: Vec::new() }
    }
}

impl Operation {
    /// The reason of a dry run, before the operator has given one. Plans quote a reason, so it is empty where it may be.
    pub fn reason_for_preview(&self) -> String {
        if matches!(self, Self::ConfirmOff { .. }) { "not given yet".to_owned() } else { String::new() }
    }
}

/// Turns a request into commands, or refuses it if it can have no effect.
pub fn prepare(state: &State, request: &OperateRequest, operator: &str) -> Result<PreparedOperation, ApiError> {
    let request = &OperateRequest { reason: single_line(&request.reason), ..request.clone() };
    if let Operation::Promote { resource, node, .. } = &request.operation
        && ReplicasOnNode::resolve(state, resource, node)?.is_in_sync()
    {
        let operation = Operation::Move { resource: resource.clone(), to: node.clone() };
        return prepare(state, &OperateRequest { operation, ..request.clone() }, operator);
    }
    let mut prepared_operation = build_commands(state, request, operator)?;
    let prediction = preflight_with_cleanups(state, request, &mut prepared_operation.commands, operator)?;
    match &mut prepared_operation.wait_for {
        // For a clone, only one replica moves to the node, so wait only for that replica.
        WaitFor::RunsOn { instances, .. } | WaitFor::PromotedOn { instances, .. }
            if !prediction.instances.is_empty() =>
        {
            *instances = prediction.instances
        }
        WaitFor::Started { instances } => *instances = prediction.instances,
        _ => {}
    }
    prepared_operation.stopped_service_warnings = prediction.stopped_service_warnings;
    prepared_operation.slot_warnings = replicas::slot_warnings(state, &prepared_operation.commands);
    Ok(prepared_operation)
}

fn build_commands(state: &State, request: &OperateRequest, operator: &str) -> Result<PreparedOperation, ApiError> {
    let override_request = OverrideRequest { state, request, operator };
    match &request.operation {
        Operation::Drain { node } => override_request.drain(node),
        Operation::Undrain { node } => override_request.undrain(node),
        Operation::Move { resource, to } => override_request.move_to(resource, to),
        Operation::Ban { resource, node } => override_request.ban(resource, node),
        Operation::Unmove { resource } => override_request.unmove(resource),
        Operation::Stop { resource } => override_request.stop(resource),
        Operation::Start { resource } => override_request.start(resource),
        Operation::Restart { resource } => restart::prepare(&override_request, resource),
        Operation::RollingRestart { resource } => rolling_restart::prepare(state, resource, &request.reason, operator),
        Operation::Maintenance { node, resource } => {
            Ok(override_request.begin_maintenance(resolve_override_scope(state, node.as_deref(), resource.as_deref())?))
        }
        Operation::EndMaintenance { node, resource } => {
            override_request.end_maintenance(resolve_override_scope(state, node.as_deref(), resource.as_deref())?)
        }
        Operation::Suspend => Ok(override_request.suspend()),
        Operation::Resume => override_request.resume(),
        Operation::Cleanup { resource, node } => cleanup(state, resource.as_deref(), node.as_deref(), operator),
        Operation::Acknowledge { about } => alarms::acknowledge(state, about.as_deref(), &request.reason, operator),
        Operation::Confirm { revision } => target::confirm(state, revision.as_deref(), operator),
        Operation::Rollback => target::rollback(state, request, operator),
        Operation::ConfirmOff { node, boot } => {
            confirm_off::prepare(state, node, boot.as_deref(), &request.reason, operator)
        }
        Operation::Promote { resource, node, accept_loss } => {
            ReplicasOnNode::resolve(state, resource, node)?.promote(request, *accept_loss, operator)
        }
        Operation::Rejoin { resource, node } => {
            Ok(ReplicasOnNode::resolve(state, resource, node)?.rejoin(request, operator))
        }
        Operation::RebootGuest { resource } => guests::reboot(&override_request, resource),
        Operation::PowerOffGuest { resource } => guests::power_off(&override_request, resource),
        Operation::BackUpGuest { resource } => guests::back_up(state, resource, operator),
        Operation::RunJob { resource } => jobs::run(state, resource, operator),
        Operation::CheckHosts => guests::check_hosts(state),
        Operation::DestroyDisk { disk } => {
            disks::prepare_disk_decision(state, request, disk, OperatorDiskDecision::Destroy, operator)
        }
        Operation::FormatDisk { disk } => {
            disks::prepare_disk_decision(state, request, disk, OperatorDiskDecision::Format, operator)
        }
        Operation::AdoptDisk { disk } => {
            disks::prepare_disk_decision(state, request, disk, OperatorDiskDecision::Adopt, operator)
        }
        Operation::SwitchDisk { resource, path, from, to } => {
            let (from, to) = (disks::parse_location(from)?, disks::parse_location(to)?);
            let path = PathBuf::from_iter(Path::new(path).components()).to_string_lossy().into_owned();
            let switch = DataLocationSwitch { service: resource.as_str().into(), path, from, to };
            disks::prepare_switch(state, request, switch, operator)
        }
        Operation::AcceptDisk { disk, node } => {
            let decision = OperatorDiskDecision::Accept(resolve_node(state, node)?);
            disks::prepare_disk_decision(state, request, disk, decision, operator)
        }
    }
}

/// Clears the failures of a resource or a file set, on one node or on all.
fn cleanup(
    state: &State,
    name: Option<&str>,
    node: Option<&str>,
    operator: &str,
) -> Result<PreparedOperation, ApiError> {
    let node = node.map(|node| resolve_node(state, node)).transpose()?;
    let is_file_set = state.file_reports.keys().any(|file_set| Some(file_set.name()) == name);
    let resource = match name {
        Some(name) if is_file_set => Some(ResourceId::new(name)),
        Some(name) => Some(resolve_resource(state, name)?),
        None => None,
    };
    let mut summary = match (&resource, &node) {
        (Some(resource), Some(node)) => format!("cleared the failures of {resource} on {node}"),
        (Some(resource), None) => format!("cleared the failures of {resource}"),
        (None, Some(node)) => format!("cleared the failures on {node}"),
        (None, None) => "cleared all failures".to_owned(),
    };
    if state.out_of_date_file_sets().iter().any(|files| Some(files.file_set.name()) == name && !files.is_under_way()) {
        summary += "; the config files will be written again";
    }
    let members: Vec<Option<ResourceId>> = match &resource {
        Some(name) => member_resources(state, name).into_iter().map(Some).collect(),
        None => vec![None],
    };
    let commands = members.into_iter().map(|resource| Command::ClearFailures {
        resource,
        node: node.clone(),
        by: operator.to_owned(),
    });
    Ok(PreparedOperation::new(commands.collect(), WaitFor::Nothing, summary))
}

#[cfg(test)]
mod tests;
