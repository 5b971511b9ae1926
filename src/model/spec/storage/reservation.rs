//! What a resource of the built-in agent for SCSI reservations guards.

use crate::{AgentRef, Resource};
use serde::{Deserialize, Serialize};

pub const RESERVATION_AGENT: &str = "ocf:hafen:Reservation";
/// A reservation has exactly one of these.
pub const RESERVATION_PARAMS: [&str; 2] = ["devices", "vgname"];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReservedStorage {
    Devices(Vec<String>),
    /// All physical volumes of this volume group.
    VolumeGroup(String),
}

impl AgentRef {
    pub fn is_reservation(&self) -> bool {
        matches!(self, Self::Ocf { provider, name } if provider == "hafen" && name == "Reservation")
    }
}

impl Resource {
    pub fn reserved_storage(&self) -> Option<ReservedStorage> {
        if !self.agent.is_reservation() {
            return None;
        }
        if let Some(group) = self.params.get("vgname") {
            return Some(ReservedStorage::VolumeGroup(group.clone()));
        }
        Some(ReservedStorage::Devices(split_devices(self.params.get("devices")?)))
    }
}

/// Reads a list of devices as `fence_scsi` does.
pub fn split_devices(list: &str) -> Vec<String> {
    list.split([',', ' ']).filter(|path| !path.is_empty()).map(str::to_owned).collect()
}
