//! The storage of guest disks: files, logical volumes and Ceph images. hafen stores a marker with each volume. The
//! marker holds the cluster's id and says how far the volume's creation has got.

use super::backup::is_directory;
use super::rbd::RbdStorage;
use super::{
    HostError, HostResult, LocalGuestHost, create_world_readable_dir, processes, read_if_exists, remove_if_exists,
    run_lvm_report, with_path_context,
};
use crate::files::{check_links, none_if_missing, open_path};
use hafen_fs::FileMode;
use hafen_guest::{GuestVolume, VolumeCreationStage, VolumeInfo};
use hafen_model::spec::guest::{DiskLocation, SizeMib};
use nix::fcntl::OFlag;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

const VOLUME_CREATION_STAGES: [VolumeCreationStage; 3] =
    [VolumeCreationStage::Allocated, VolumeCreationStage::Formatted, VolumeCreationStage::Ready];

/// The operations on one volume. The methods of [`GuestHost`](hafen_guest::GuestHost) describe them.
pub(super) trait VolumeStorage {
    fn find(&self) -> HostResult<Option<VolumeInfo>>;
    fn create(&self, size: SizeMib) -> HostResult;
    fn set_volume_creation_stage(&self, stage: VolumeCreationStage) -> HostResult;
    fn extend(&self, size: SizeMib) -> HostResult;
    fn remove(&self) -> HostResult;
}

impl LocalGuestHost {
    pub(super) fn volume_storage<'a>(&'a self, volume: &'a GuestVolume) -> HostResult<Box<dyn VolumeStorage + 'a>> {
        let source_path = volume.record.location.source_path(&volume.id);
        Ok(match &volume.record.location {
            DiskLocation::Folder(directory) => {
                Box::new(FileStorage { host: self, volume, directory, path: source_path })
            }
            DiskLocation::Volume { group, .. } => Box::new(LvmStorage { host: self, volume, volume_group: group }),
            DiskLocation::Rbd(_) => Box::new(RbdStorage { host: self, image: source_path }),
            DiskLocation::Device(path) => return Err(HostError::DeviceNotManagedByHafen(path.clone())),
        })
    }

    /// The marker that is stored with a volume. It says that this cluster owns the volume, and how far its creation has
    /// got.
    pub(super) fn creation_stage_marker(&self, stage: VolumeCreationStage) -> String {
        let stage_name = match stage {
            VolumeCreationStage::Allocated => "begun",
            VolumeCreationStage::Formatted => "formatted",
            VolumeCreationStage::Ready => "made",
        };
        format!("hafen-{}-{stage_name}", self.cluster_id)
    }

    /// Finds this cluster's marker in the tags or metadata of a volume.
    pub(super) fn parse_creation_stage(&self, markers: &str) -> Option<VolumeCreationStage> {
        VOLUME_CREATION_STAGES.into_iter().find(|stage| markers.contains(&self.creation_stage_marker(*stage)))
    }
}

/// The path of a file in which hafen keeps data about a disk file: the disk file's path, followed by `.extension`.
pub fn sidecar_file_path(volume: &GuestVolume, extension: &str) -> String {
    format!("{}.{extension}", volume.record.location.source_path(&volume.id))
}

pub fn write_synced(path: &str, text: &str) -> HostResult {
    with_path_context(path, hafen_fs::replace(Path::new(path), text.as_bytes(), FileMode::Default))
}

/// Links the path under which a guest or volume opens its disk to the kernel's device.
pub(super) fn link_device(volume: &GuestVolume, device: &str) -> HostResult {
    let link_path = volume.record.location.device_path(&volume.id);
    if let Some(dir) = Path::new(&link_path).parent() {
        create_world_readable_dir(dir)?;
    }
    remove_if_exists(&link_path)?;
    with_path_context(&link_path, std::os::unix::fs::symlink(device, &link_path))
}

/// Whether two paths lead to one file or one block device.
pub(super) fn is_same_file(a: &str, b: &str) -> bool {
    let (Ok(a), Ok(b)) = (fs::metadata(a), fs::metadata(b)) else { return false };
    if a.file_type().is_block_device() && b.file_type().is_block_device() {
        return a.rdev() == b.rdev();
    }
    (a.dev(), a.ino()) == (b.dev(), b.ino())
}

struct FileStorage<'a> {
    host: &'a LocalGuestHost,
    volume: &'a GuestVolume,
    directory: &'a str,
    path: String,
}

/// The path of a disk file while it is created. It is renamed only when it is complete, so a file with the disk's own
/// name is never a leftover that hafen may delete.
pub(super) fn incomplete_file_path(volume: &GuestVolume) -> String {
    sidecar_file_path(volume, "hafen-part")
}

fn set_len(path: &str, flags: OFlag, size: SizeMib) -> HostResult {
    let file = with_path_context(path, open_path(Path::new(path), OFlag::O_WRONLY | OFlag::O_NONBLOCK | flags))?;
    with_path_context(path, file.set_len(size.bytes()))?;
    with_path_context(path, file.sync_all())
}

impl VolumeStorage for FileStorage<'_> {
    fn find(&self) -> HostResult<Option<VolumeInfo>> {
        // libvirt gives the file to QEMU's user, who may be able to write to this directory.
        for path in [self.path.clone(), incomplete_file_path(self.volume), sidecar_file_path(self.volume, "mark")] {
            with_path_context(&path, check_links(Path::new(&path)))?;
        }
        if let Some(file) = with_path_context(&self.path, none_if_missing(fs::metadata(&self.path)))? {
            let stage = read_if_exists(sidecar_file_path(self.volume, "mark"))?
                .and_then(|marker| self.host.parse_creation_stage(&marker));
            return Ok(Some(VolumeInfo {
                stage: stage.filter(|stage| *stage == VolumeCreationStage::Ready),
                size: SizeMib::from_bytes_ceil(file.len()),
            }));
        }
        let incomplete_file = incomplete_file_path(self.volume);
        let file = with_path_context(&incomplete_file, none_if_missing(fs::metadata(&incomplete_file)))?;
        Ok(file.map(|file| VolumeInfo {
            stage: Some(VolumeCreationStage::Allocated),
            size: SizeMib::from_bytes_ceil(file.len()),
        }))
    }

    fn create(&self, size: SizeMib) -> HostResult {
        if !is_directory(self.directory)? {
            return Err(HostError::DirectoryMissing(self.directory.to_owned()));
        }
        self.set_volume_creation_stage(VolumeCreationStage::Allocated)?;
        set_len(&incomplete_file_path(self.volume), OFlag::O_CREAT | OFlag::O_EXCL, size)
    }

    fn set_volume_creation_stage(&self, stage: VolumeCreationStage) -> HostResult {
        write_synced(&sidecar_file_path(self.volume, "mark"), &self.host.creation_stage_marker(stage))?;
        let incomplete_file = incomplete_file_path(self.volume);
        if stage != VolumeCreationStage::Ready || !Path::new(&incomplete_file).exists() {
            return Ok(());
        }
        if Path::new(&self.path).exists() {
            return remove_if_exists(incomplete_file);
        }
        with_path_context(&self.path, fs::rename(&incomplete_file, &self.path))?;
        with_path_context(&self.path, hafen_fs::sync_parent(Path::new(&self.path)))
    }

    fn extend(&self, size: SizeMib) -> HostResult {
        set_len(&self.path, OFlag::empty(), size)
    }

    fn remove(&self) -> HostResult {
        // Delete the disk file only if this cluster's marker says that hafen has finished creating it. Any other file
        // at this path may belong to somebody else.
        if self.find()?.is_some_and(|existing_volume| existing_volume.stage == Some(VolumeCreationStage::Ready)) {
            processes::check_file_not_in_use(&self.path)?;
            remove_if_exists(&self.path)?;
        }
        let sidecar_files = [
            incomplete_file_path(self.volume),
            sidecar_file_path(self.volume, "mark"),
            sidecar_file_path(self.volume, "token"),
        ];
        sidecar_files.into_iter().try_for_each(remove_if_exists)
    }
}

struct LvmStorage<'a> {
    host: &'a LocalGuestHost,
    volume: &'a GuestVolume,
    volume_group: &'a str,
}

/// The logical volume of a disk, as `GROUP/NAME`. Activates it, because a host may not do that when it boots.
pub fn activate_volume(host: &LocalGuestHost, volume: &GuestVolume, volume_group: &str) -> HostResult<String> {
    let name = LvmStorage { host, volume, volume_group }.full_name();
    if !Path::new("/dev").join(&name).exists() {
        host.run_with_journal_entry(&["lvchange", "--activate", "y", &name])?;
    }
    Ok(name)
}

impl LvmStorage<'_> {
    fn full_name(&self) -> String {
        format!("{}/hafen-{}", self.volume_group, self.volume.id)
    }

    /// The space in MiB that DRBD's metadata takes at the end of the volume: one bit for each 4 KiB of data, plus some
    /// tables. Zero for a disk without DRBD.
    fn drbd_metadata_mib(&self, size: SizeMib) -> u64 {
        if self.volume.record.location.is_drbd_pair() { size.0 / 32_000 + 2 } else { 0 }
    }

    /// The size of a logical volume that has room for a disk and DRBD's metadata, as an argument for LVM.
    fn size_arg_including_metadata(&self, size: SizeMib) -> String {
        let mut total_mib = size.0 + self.drbd_metadata_mib(size);
        if self.volume.record.location.is_drbd_pair() {
            // Round up, so that the usable size that `find` computes is never below the requested size.
            total_mib += 1 + size.0 / 1_000_000;
        }
        format!("{total_mib}m")
    }
}

impl VolumeStorage for LvmStorage<'_> {
    fn find(&self) -> HostResult<Option<VolumeInfo>> {
        let lvs_report = run_lvm_report("lvs", &["--options", "lv_full_name,lv_size,lv_tags", self.volume_group])?;
        let volumes = lvs_report["report"][0]["lv"].as_array().ok_or(HostError::LvsOutputLacksVolumes)?;
        let Some(volume) = volumes.iter().find(|lv| lv["lv_full_name"] == self.full_name()) else { return Ok(None) };
        let bytes: u64 = volume["lv_size"]
            .as_str()
            .and_then(|size| size.parse().ok())
            .ok_or(HostError::NoSizeInOutput { program: "lvs" })?;
        let total_size = SizeMib(bytes >> 20);
        let stage = self.host.parse_creation_stage(volume["lv_tags"].as_str().unwrap_or_default());
        if stage.is_some() {
            activate_volume(self.host, self.volume, self.volume_group)?;
        }
        Ok(Some(VolumeInfo { stage, size: SizeMib(total_size.0.saturating_sub(self.drbd_metadata_mib(total_size))) }))
    }

    fn create(&self, size: SizeMib) -> HostResult {
        let name = format!("hafen-{}", self.volume.id);
        let marker = self.host.creation_stage_marker(VolumeCreationStage::Allocated);
        self.host.run_with_journal_entry(&[
            "lvcreate",
            "--yes",
            "--name",
            &name,
            "--size",
            &self.size_arg_including_metadata(size),
            "--addtag",
            &marker,
            self.volume_group,
        ])
    }

    fn set_volume_creation_stage(&self, stage: VolumeCreationStage) -> HostResult {
        let [allocated_tag_arg, formatted_tag_arg, ready_tag_arg] = VOLUME_CREATION_STAGES.map(|tagged_stage| {
            let option = if tagged_stage == stage { "addtag" } else { "deltag" };
            format!("--{option}={}", self.host.creation_stage_marker(tagged_stage))
        });
        self.host.run_with_journal_entry(&[
            "lvchange",
            &allocated_tag_arg,
            &formatted_tag_arg,
            &ready_tag_arg,
            &self.full_name(),
        ])?;
        activate_volume(self.host, self.volume, self.volume_group).map(drop)
    }

    fn extend(&self, size: SizeMib) -> HostResult {
        self.host.run_with_journal_entry(&[
            "lvextend",
            "--size",
            &self.size_arg_including_metadata(size),
            &self.full_name(),
        ])
    }

    fn remove(&self) -> HostResult {
        self.host.run_with_journal_entry(&["lvremove", "--yes", &self.full_name()])
    }
}
