//! Turns the operations that only guests have into commands. This module does no I/O.

use super::PreparedOperation;
use super::overrides::OverrideRequest;
use super::restart::stop_for_restart;
use crate::error::ApiError;
use crate::report::guests::node_running_guest;
use crate::types::WaitFor;
use hafen_model::ResourceId;
use hafen_state::{Command, GuestCommand, GuestStopKind, State};

pub(super) fn reboot(request: &OverrideRequest<'_>, guest: &str) -> Result<PreparedOperation, ApiError> {
    let name = ResourceId::from(guest);
    node_running_guest(request.state, &name)?;
    let mut commands = stop_for_restart(request, &name)?;
    commands.push(Command::Guest(GuestCommand::Stop { guest: name, kind: GuestStopKind::Reboot }));
    let summary = format!("{guest} shuts down, and then starts again");
    checked(request.state, PreparedOperation::new(commands, WaitFor::Nothing, summary))
}

pub(super) fn power_off(request: &OverrideRequest<'_>, guest: &str) -> Result<PreparedOperation, ApiError> {
    node_running_guest(request.state, &guest.into())?;
    let mut operation = request.stop(guest)?;
    operation.commands.push(Command::Guest(GuestCommand::Stop { guest: guest.into(), kind: GuestStopKind::PowerOff }));
    operation.summary =
        format!("{guest} loses all data that it has not written yet; `hafen vm start {guest}` starts it again");
    checked(request.state, operation)
}

pub(super) fn back_up(state: &State, guest: &str, operator: &str) -> Result<PreparedOperation, ApiError> {
    let node = node_running_guest(state, &guest.into())?;
    if state.is_unmanaged_on(&guest.into(), &node) {
        return Err(ApiError::refused(format!(
            "{guest} is in maintenance or not managed, so hafen does not back it up"
        )));
    }
    let commands = vec![Command::Guest(GuestCommand::RequestBackup { guest: guest.into(), by: operator.to_owned() })];
    checked(state, PreparedOperation::new(commands, WaitFor::Nothing, format!("{guest} is backed up while it runs")))
}

pub(super) fn check_hosts(state: &State) -> Result<PreparedOperation, ApiError> {
    state.spec().ok_or_else(ApiError::no_manifests)?;
    let commands = vec![Command::Guest(GuestCommand::RequestHostCheck)];
    checked(state, PreparedOperation::new(commands, WaitFor::Nothing, "checking the hosts".into()))
}

/// Refuses the operation if the log would refuse one of its commands, so that none of them is applied alone.
fn checked(state: &State, operation: PreparedOperation) -> Result<PreparedOperation, ApiError> {
    state.after_commands(&operation.commands)?;
    Ok(operation)
}
