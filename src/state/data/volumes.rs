//! What the log knows about the file system on a volume's disk, and which claims and commits do not fit that.
//!
//! Invariants:
//! - a file system is made only before its disk counts as created, and on a `device` only at an operator's request;
//! - the identity of a file system changes afterwards only when an operator adopts another one;
//! - a volume is never mounted below its running service.

use super::disk_moves::DiskMoveError;
use super::volumes_at_level_5::VolumeRemovalError;
use crate::apply::ApplyContext;
use crate::{ClaimKey, DiskRecord, DiskUnusableReason, EventKind, Feature, Refusal, State};
use hafen_model::spec::guest::GuestDisk;
use hafen_model::spec::storage::{FileSystemId, FileSystemType, Volume};
use hafen_model::{DiskId, InstanceId, NodeId, ResourceId, Spec};
use serde::{Deserialize, Serialize};

/// This is stored as JSON, so a new field needs only a default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeRecord {
    /// The service that has the volume, or had it last.
    pub service: Option<ResourceId>,
    pub file_system: Option<FileSystemId>,
    pub is_format_requested: bool,
    /// What the node with the mount has last measured.
    pub usage: Option<VolumeUsage>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUsage {
    pub used_bytes: u64,
    /// Without the blocks that are reserved for root.
    pub available_bytes: u64,
}

impl VolumeUsage {
    /// Rounded up, as by `df`.
    pub fn used_percent(self) -> u8 {
        let used = u128::from(self.used_bytes);
        (used * 100).div_ceil((used + u128::from(self.available_bytes)).max(1)) as u8
    }

    /// Whether the difference is worth an entry of the log: one percent of the capacity.
    pub fn differs_from(self, reported: Self) -> bool {
        let step = self.used_bytes.saturating_add(self.available_bytes) / 100;
        self.available_bytes.abs_diff(reported.available_bytes) > step
            || self.used_bytes.abs_diff(reported.used_bytes) > step
    }
}

/// A report of the node that has the claim on a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeReport {
    /// The node is about to make this file system, and does so only if this is accepted.
    Formatting(FileSystemId),
    /// The device is not blank, so the request to format it ends.
    FormatRefused,
    /// The node has found a file system that hafen did not make.
    Found(FileSystemId),
    Usage(VolumeUsage),
}

/// Why a commit does not fit the disk of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum VolumeChangeError<'a> {
    #[error("{0}")]
    DiskMove(DiskMoveError<'a>),
    #[error("{0}")]
    Removal(VolumeRemovalError<'a>),
    #[error("the device of {added} is the disk {disk}; write `from: {disk}` in the volume")]
    DeviceOfOtherDisk { added: &'a ResourceId, disk: &'a DiskId },
    #[error(
        "disk {disk} has an earlier copy of the files, which may be outdated; run `hafen disk destroy {disk}` first"
    )]
    EarlierCopy { disk: &'a DiskId },
    #[error("disk {disk} has {}, and a commit cannot convert it; write `type: {}`", kind.name(), kind.name())]
    TypeChanged { disk: &'a DiskId, kind: FileSystemType },
}

impl DiskRecord {
    pub fn file_system(&self) -> Option<&FileSystemId> {
        self.volume.as_ref()?.file_system.as_ref()
    }

    pub fn is_format_requested(&self) -> bool {
        !self.created && self.volume.as_ref().is_some_and(|volume| volume.is_format_requested)
    }

    /// Returns the text of the event, if there is one.
    pub(super) fn apply_volume_report(&mut self, disk: &DiskId, report: &VolumeReport) -> Option<String> {
        let volume = self.volume.as_mut()?;
        match report {
            VolumeReport::Formatting(file_system) => {
                volume.file_system = Some(file_system.clone());
                Some(format!("disk {disk} is formatted with {}", file_system.kind.name()))
            }
            VolumeReport::FormatRefused => {
                volume.is_format_requested = false;
                Some(format!("disk {disk} was not formatted, because it is not blank"))
            }
            VolumeReport::Found(file_system) => {
                volume.file_system = Some(file_system.clone());
                self.created = true;
                self.adopted = true;
                Some(format!("disk {disk} uses the existing file system {}", file_system.uuid))
            }
            VolumeReport::Usage(usage) => {
                volume.usage = Some(*usage);
                None
            }
        }
    }
}

impl State {
    pub fn is_volume_created(&self, volume: &Volume) -> bool {
        volume.disk_id().and_then(|id| self.disks.get(id)).is_some_and(|record| record.created)
    }

    /// For predictions, in which a start takes no time.
    pub fn assume_volume_created(&mut self, spec: &Spec, name: &ResourceId) {
        if let Some((id, disk)) = spec.volumes.get(name).and_then(|volume| volume.disk.as_ref()) {
            self.disks.entry(id.clone()).or_insert_with(|| DiskRecord::new(name, &disk.location, 0)).created = true;
        }
    }

    /// Why a guest or volume of this spec may not start from its disk on this node.
    pub fn disk_unusable_reason(
        &self,
        spec: &Spec,
        name: &ResourceId,
        disk: &DiskId,
        node: &NodeId,
    ) -> Option<DiskUnusableReason> {
        if let Some(volume) = spec.volumes.get(name)
            && volume.copy_source().is_some_and(|source| source != node)
            && !self.is_volume_created(volume)
        {
            return Some(DiskUnusableReason::AwaitsInitialCopy);
        }
        self.disks.get(disk)?.unusable_reason(node)
    }

    /// Whether a claim on this resource was granted for a volume with this disk.
    pub(super) fn has_volume_claim(&self, name: &ResourceId, disk: &DiskId) -> bool {
        let mut definitions = self.claims_of(name).filter_map(|(_, claim)| self.definitions.get(&claim.definition));
        definitions.any(|definition| definition.resource.volume_disk().as_ref() == Some(disk))
    }

    /// Refuses a claim on a volume whose service may be running on that node.
    pub(crate) fn check_volume_service_is_stopped(&self, key: &ClaimKey) -> Result<(), Refusal> {
        let Some(Volume { service, .. }) = self.spec().and_then(|spec| spec.volumes.get(&key.instance.resource)) else {
            return Ok(());
        };
        if self.awaits_probe(service, &key.node) {
            return Err(Refusal::NotProbed { resource: service.clone(), node: key.node.clone() });
        }
        if self.claim_on(service, &key.node).is_some() {
            return Err(Refusal::PreconditionNotMet { precondition: format!("{service} is stopped on {}", key.node) });
        }
        Ok(())
    }

    /// Refuses a claim on a service while one of its volumes awaits its monitor after a maintenance.
    pub(crate) fn check_volumes_were_monitored(&self, key: &ClaimKey) -> Result<(), Refusal> {
        let Some(spec) = self.spec_if_has(Feature::WatchedDisks) else { return Ok(()) };
        for (name, nodes) in &self.awaited_monitors {
            if nodes.contains_key(&key.node)
                && spec.volumes.get(name).is_some_and(|volume| volume.service == key.instance.resource)
            {
                return Err(Refusal::NotProbed { resource: name.clone(), node: key.node.clone() });
            }
        }
        Ok(())
    }

    pub(super) fn check_volume_report(
        &self,
        disk: &DiskId,
        record: &DiskRecord,
        report: &VolumeReport,
    ) -> Result<(), Refusal> {
        let (is_allowed, file_system) = match report {
            VolumeReport::Formatting(new) => {
                (!record.created && (!record.location.is_device() || record.is_format_requested()), new)
            }
            VolumeReport::Found(found) => {
                (!record.created || record.file_system().is_none_or(|known| known == found), found)
            }
            VolumeReport::FormatRefused | VolumeReport::Usage(_) => return Ok(()),
        };
        if !is_allowed || record.volume.is_none() {
            return Err(Refusal::StaleObservation);
        }
        // Two paths can name one device. The other disk may then be in use, or incomplete.
        match self.disks.iter().find(|(other, record)| *other != disk && record.file_system() == Some(file_system)) {
            Some((other, _)) if !record.adopted => Err(Refusal::not_allowed(format!(
                "the device has the file system of disk {other}; write `from: {other}` in the volume"
            ))),
            Some(_) | None => Ok(()),
        }
    }

    pub(crate) fn volume_change_error<'a>(&'a self, next_spec: &'a Spec) -> Option<VolumeChangeError<'a>> {
        if let Some(error) = next_spec.volumes.keys().find_map(|name| self.volume_disk_error(next_spec, name)) {
            return Some(error);
        }
        if let Some(error) = self.disk_move_error(next_spec) {
            return Some(VolumeChangeError::DiskMove(error));
        }
        self.volume_removal_error(next_spec).map(VolumeChangeError::Removal)
    }

    /// Why a volume of the next spec does not fit what the log knows about its disk.
    fn volume_disk_error<'a>(&'a self, next_spec: &'a Spec, name: &'a ResourceId) -> Option<VolumeChangeError<'a>> {
        let volume = next_spec.volumes.get(name)?;
        let (disk, GuestDisk { location, .. }) = volume.disk.as_ref()?;
        for (other, record) in self.disks.iter().filter(|(other, _)| *other != disk) {
            if location.is_device() && record.location == *location && record.file_system().is_some() {
                return Some(VolumeChangeError::DeviceOfOtherDisk { added: name, disk: other });
            }
        }
        let record = self.disks.get(disk)?;
        let kind = record.file_system()?.kind;
        if record.created && next_spec.resources.get(name)?.volume_mount()?.kind != kind {
            return Some(VolumeChangeError::TypeChanged { disk, kind });
        }
        // A node may have finished that copy without reporting it, and the service has run on its own files since.
        let is_abandoned = !record.created && record.orphaned_since_ms.is_some();
        (is_abandoned && volume.is_allocated() && volume.copy_source().is_some())
            .then_some(VolumeChangeError::EarlierCopy { disk })
    }

    pub(super) fn adopt_reservation(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        resource: &ResourceId,
        by: &str,
    ) -> Result<(), Refusal> {
        if !self.is_reservation_waiting(resource) {
            return Err(Refusal::not_allowed(format!("{resource} is running, so there is nothing to adopt")));
        }
        self.adopted_reservations.insert(resource.clone());
        let text = format!("{by} allowed {resource} to remove the keys of other programs");
        ctx.emit_event(EventKind::Disk, None, Some(&InstanceId::plain(resource.clone())), text);
        Ok(())
    }

    /// An operator's permission lasts for one successful start. Called after every accepted command.
    pub(crate) fn forget_adopted_reservations(&mut self) {
        let mut adopted = std::mem::take(&mut self.adopted_reservations);
        adopted.retain(|name| self.is_reservation_waiting(name));
        self.adopted_reservations = adopted;
    }

    fn is_reservation_waiting(&self, name: &ResourceId) -> bool {
        self.has_resource(name) && !self.claims_of(name).any(|(_, claim)| claim.is_running())
    }
}
