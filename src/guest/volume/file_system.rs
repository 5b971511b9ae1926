//! Makes the file system of a new volume, and recognises it at each start.
//!
//! Invariant: the log has the UUID of a file system before `mkfs` runs. So an interrupted attempt is known as hafen's
//! own, and everything else on a device as foreign.

use super::Signature;
use crate::{GuestResult, GuestVolume, VolumeCreationStage, Work};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::storage::{FileSystemId, InitialContent, Volume, VolumeMount};
use hafen_model::{DiskId, NodeId};
use hafen_state::{DiskRecord, DiskReport, VolumeReport};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeError {
    #[error("a commit has changed the volume during its start")]
    ChangedDuringStart,
    #[error(
        "{directory} on {node} has files that the volume would hide; write `initial: {{ copyFrom: {node} }}` in the \
         volume to copy them, or `initial: Empty` to do without them"
    )]
    HidesFiles { directory: String, node: NodeId },
    #[error("{directory} on {node} has no files to copy; correct `initial` in the volume")]
    NothingToCopy { directory: String, node: NodeId },
    #[error("{device} is blank; `hafen disk format {disk}` makes a file system on it")]
    Blank { device: String, disk: DiskId },
    #[error("{device} has {found}, not {expected}; correct `device` or `type` in the volume")]
    OtherContent { device: String, found: String, expected: &'static str },
    #[error("{device} has {found}, so hafen does not format it or copy files to it; `wipefs --all {device}` erases it")]
    NotBlank { device: String, found: String },
    #[error(
        "{device} has lost its file system, and hafen will not make an empty one; check the storage, or run \
         `mkfs.{kind}` and `hafen disk adopt {disk}` to begin again"
    )]
    Wiped { device: String, disk: DiskId, kind: &'static str },
    #[error(
        "hafen has not finished filling {device}; `hafen disk format {disk}` erases it and begins again, and \
         `hafen disk adopt {disk}` uses it as it is"
    )]
    Incomplete { device: String, disk: DiskId },
    #[error("the file system has recorded errors; check it as docs/storage.md describes")]
    Damaged,
    #[error(
        "{device} has another file system than before; check the storage, or run `hafen disk adopt {disk}` to use it"
    )]
    Swapped { device: String, disk: DiskId },
}

/// The file system among the signatures of a device that the volume may mount.
pub fn identify_file_system(
    disk: &DiskId,
    record: Option<&DiskRecord>,
    mount: &VolumeMount,
    signatures: &[Signature],
) -> Result<FileSystemId, VolumeError> {
    let device = mount.device.clone();
    let is_created = record.is_some_and(|record| record.created);
    let known = record.and_then(DiskRecord::file_system);
    match known {
        _ if is_created && signatures.is_empty() => {
            return Err(VolumeError::Wiped { device, disk: disk.clone(), kind: mount.kind.name() });
        }
        _ if signatures.is_empty() => return Err(VolumeError::Blank { device, disk: disk.clone() }),
        _ if !is_created && foreign_signature(signatures, known).is_none() => {
            return Err(VolumeError::Incomplete { device, disk: disk.clone() });
        }
        Some(known) if is_created && signatures.iter().any(|signature| signature.belongs_to(known)) => {
            return Ok(known.clone());
        }
        Some(_) if is_created => return Err(VolumeError::Swapped { device, disk: disk.clone() }),
        Some(_) | None => {}
    }
    // A file system beside the signature of DRBD or of a RAID is only one of its copies.
    match signatures {
        [Signature { kind, uuid: Some(uuid) }] if kind == mount.kind.name() => {
            Ok(FileSystemId { kind: mount.kind, uuid: uuid.clone() })
        }
        _ => {
            let mut kinds = Vec::from_iter(signatures.iter().map(|signature| signature.kind.as_str()));
            kinds.dedup();
            Err(VolumeError::OtherContent { device, found: kinds.join(" and "), expected: mount.kind.name() })
        }
    }
}

fn foreign_signature<'a>(signatures: &'a [Signature], own: Option<&FileSystemId>) -> Option<&'a Signature> {
    signatures.iter().find(|signature| !own.is_some_and(|own| signature.belongs_to(own)))
}

impl Work<'_> {
    /// Makes and fills the file system of a disk that does not count as created yet.
    pub(crate) fn create_file_system(&self, volume: &GuestVolume) -> GuestResult {
        let host = self.file_systems()?;
        let (settings, Some(mount)) = self.target_volume(&volume.id)? else { return Ok(()) };
        self.check_local_files(&settings, &mount)?;
        let uuid = match volume.record.file_system() {
            Some(previous_attempt) => previous_attempt.uuid.clone(),
            None => host.new_uuid()?,
        };
        let file_system = FileSystemId { kind: mount.kind, uuid };
        host.set_mapped(volume, true)?;
        self.report_disk(&volume.id, DiskReport::Volume(VolumeReport::Formatting(file_system.clone())))?;
        host.format(&mount, &file_system)?;
        if planted(Planted::VolumeReadyBeforeCopy) {
            self.host.set_volume_creation_stage(volume, VolumeCreationStage::Ready)?;
        }
        host.fill(&mount, settings.copy_source().is_some())?;
        // A copy can take hours, and a commit may have corrected or removed the volume meanwhile.
        let (current_settings, current_mount) = self.target_volume(&volume.id)?;
        if current_settings.initial != settings.initial || current_mount != Some(mount) {
            return Err(VolumeError::ChangedDuringStart.into());
        }
        Ok(())
    }

    /// The push has checked this too, unless this node was offline.
    fn check_local_files(&self, settings: &Volume, mount: &VolumeMount) -> GuestResult {
        let has_files = self.file_systems()?.has_local_files(mount)?;
        let directory = mount.directory.clone();
        let node = self.node.clone();
        let needs_local_files = self.cluster.state().needs_local_files(&settings.service, &directory) != Some(false);
        match &settings.initial {
            None if has_files && needs_local_files => Err(VolumeError::HidesFiles { directory, node }.into()),
            Some(InitialContent::CopyFrom(source)) if *source != node => Err(VolumeError::ChangedDuringStart.into()),
            Some(InitialContent::CopyFrom(_)) if !has_files => {
                Err(VolumeError::NothingToCopy { directory, node }.into())
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Carries out `hafen disk format`.
    pub(super) fn format_device(&self, volume: &GuestVolume, mount: &VolumeMount) -> GuestResult {
        let host = self.file_systems()?;
        if let Some(signature) = foreign_signature(&host.signatures(mount)?, volume.record.file_system()) {
            self.report_disk(&volume.id, DiskReport::Volume(VolumeReport::FormatRefused))?;
            return Err(VolumeError::NotBlank { device: mount.device.clone(), found: signature.kind.clone() }.into());
        }
        self.create_file_system(volume)?;
        self.report_disk(&volume.id, DiskReport::Created(host.device_size(mount)?))
    }

    /// Fails unless the device has the file system that the log knows. If the log knows none, it learns this one.
    pub(super) fn verify_file_system(&self, volume: &GuestVolume, mount: &VolumeMount) -> GuestResult {
        let signatures = self.file_systems()?.signatures(mount)?;
        let found = identify_file_system(&volume.id, Some(&volume.record), mount, &signatures)?;
        if volume.record.file_system() == Some(&found) {
            return Ok(());
        }
        if !volume.record.created && !volume.record.adopted && self.target_volume(&volume.id)?.0.copy_source().is_some()
        {
            return Err(VolumeError::NotBlank { device: mount.device.clone(), found: found.kind.name().into() }.into());
        }
        self.report_disk(&volume.id, DiskReport::Volume(VolumeReport::Found(found)))
    }
}
