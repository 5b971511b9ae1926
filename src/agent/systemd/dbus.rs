//! The names of systemd's D-Bus interface (org.freedesktop.systemd1(5)), and single calls of it.

use super::error::SystemdError;
use zbus::{Connection, MatchRule, MessageStream, OwnedObjectPath, OwnedVariant};

pub(super) const SYSTEMD_BUS_NAME: &str = "org.freedesktop.systemd1";
pub(super) const MANAGER_PATH: &str = "/org/freedesktop/systemd1";
pub(super) const MANAGER_INTERFACE: &str = "org.freedesktop.systemd1.Manager";
pub(super) const UNIT_INTERFACE: &str = "org.freedesktop.systemd1.Unit";
pub(super) const SERVICE_INTERFACE: &str = "org.freedesktop.systemd1.Service";
pub(super) const PROPERTIES_INTERFACE: &str = "org.freedesktop.DBus.Properties";
pub(super) async fn reset_failed(bus: &Connection, unit: &str) {
    // Ignore an error: the call fails for a unit that is not loaded, and such a unit has no failed state to reset.
    let _ = bus
        .call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), "ResetFailedUnit", &(unit,))
        .await;
}

pub(super) async fn load_unit(bus: &Connection, unit: &str) -> Result<OwnedObjectPath, SystemdError> {
    let reply =
        bus.call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), "LoadUnit", &(unit,)).await?;
    Ok(reply.body().deserialize()?)
}

/// The names of the loaded units that match a shell pattern.
pub(super) async fn loaded_units_matching(bus: &Connection, pattern: &str) -> Result<Vec<String>, SystemdError> {
    /// The name of a unit, and nine more facts about it.
    type UnitRow = (String, String, String, String, String, String, OwnedObjectPath, u32, String, OwnedObjectPath);

    let any_state: Vec<&str> = Vec::new();
    let body = (any_state, vec![pattern]);
    let reply = bus
        .call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), "ListUnitsByPatterns", &body)
        .await?;
    let rows: Vec<UnitRow> = reply.body().deserialize()?;
    Ok(rows.into_iter().map(|row| row.0).collect())
}

pub(super) async fn subscribe_to_unit_changes(
    bus: &Connection,
    path: &OwnedObjectPath,
) -> Result<MessageStream, SystemdError> {
    let match_rule =
        MatchRule::builder().msg_type(zbus::message::Type::Signal).path(path).interface(PROPERTIES_INTERFACE);
    Ok(MessageStream::for_match_rule(match_rule.member("PropertiesChanged").build()?, bus, None).await?)
}

/// Whether the host is shutting down.
pub(super) async fn is_shutting_down(bus: &Connection) -> Result<bool, SystemdError> {
    let body = (MANAGER_INTERFACE, "SystemState");
    let reply = bus.call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(PROPERTIES_INTERFACE), "Get", &body).await?;
    let state: OwnedVariant = reply.body().deserialize()?;
    Ok(String::try_from(state).is_ok_and(|state| state == "stopping"))
}

/// Whether hafen.service is being stopped, and is ordered after this unit, for example by an admin's drop-in.
pub(super) async fn waits_for_daemon_stop(bus: &Connection, unit: &str) -> Result<bool, SystemdError> {
    let path = load_unit(bus, "hafen.service").await?;
    if pending_job_id(bus, &path).await? == 0 {
        return Ok(false);
    }
    let body = (UNIT_INTERFACE, "After");
    let reply = bus.call_method(Some(SYSTEMD_BUS_NAME), &path, Some(PROPERTIES_INTERFACE), "Get", &body).await?;
    let value: OwnedVariant = reply.body().deserialize()?;
    let units: Vec<String> = value.try_into().map_err(|error| SystemdError::InvalidProperty(Box::new(error)))?;
    Ok(units.iter().any(|other| other == unit))
}

pub(super) async fn queue_stop_job(bus: &Connection, unit: &str) -> Result<(), SystemdError> {
    bus.call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), "StopUnit", &(unit, "replace"))
        .await?;
    Ok(())
}

/// The id of the job that systemd has queued for the unit, or 0 if there is none.
pub(super) async fn pending_job_id(bus: &Connection, path: &OwnedObjectPath) -> Result<u32, SystemdError> {
    let reply = bus
        .call_method(Some(SYSTEMD_BUS_NAME), path, Some(PROPERTIES_INTERFACE), "Get", &(UNIT_INTERFACE, "Job"))
        .await?;
    let value: OwnedVariant = reply.body().deserialize()?;
    let (job_id, _): (u32, OwnedObjectPath) =
        value.try_into().map_err(|error| SystemdError::InvalidProperty(Box::new(error)))?;
    Ok(job_id)
}
