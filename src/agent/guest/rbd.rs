//! Disks that are images in Ceph.

use super::volumes::{VolumeStorage, link_device};
use super::{
    HostError, HostResult, LocalGuestHost, read_if_exists, remove_if_exists, run_for_json_output, run_read_only_command,
};
use crate::mounts::entries_of;
use hafen_guest::{GuestVolume, VolumeCreationStage, VolumeInfo};
use hafen_model::spec::guest::SizeMib;
use serde_json::Value;
use std::path::Path;

const USER_KEYRING: &str = "/etc/ceph/ceph.client.hafen.keyring";
/// Where `rbd` finds the key of its default user, `admin`.
const ADMIN_KEYRINGS: [&str; 3] =
    ["/etc/ceph/ceph.client.admin.keyring", "/etc/ceph/ceph.keyring", "/etc/ceph/keyring"];

/// The Ceph user `hafen`, if this node has its keyring and not that of `admin`.
fn ceph_user() -> Option<&'static str> {
    let has_admin_key = ADMIN_KEYRINGS.iter().any(|path| Path::new(path).exists());
    (Path::new(USER_KEYRING).exists() && !has_admin_key).then_some("hafen")
}

fn run_rbd<T>(args: &[&str], run: impl FnOnce(&[&str]) -> T) -> T {
    match ceph_user() {
        Some(user) => run(&[&["rbd", "--id", user], args].concat()),
        None => run(&[&["rbd"], args].concat()),
    }
}

/// The name under which `qemu-img` opens `POOL/IMAGE`.
pub(super) fn qemu_file_name(image: &str) -> String {
    match ceph_user() {
        Some(user) => format!("rbd:{image}:id={user}"),
        None => format!("rbd:{image}"),
    }
}

pub(super) fn list_images(pool: &str) -> HostResult<Vec<Value>> {
    let images = run_rbd(&["list", "--format", "json", pool], run_for_json_output)?;
    images.as_array().cloned().ok_or(HostError::RbdOutputLacksImages)
}

pub(super) struct RbdStorage<'a> {
    pub host: &'a LocalGuestHost,
    /// The name of the Ceph image, as `POOL/IMAGE`.
    pub image: String,
}

impl VolumeStorage for RbdStorage<'_> {
    fn find(&self) -> HostResult<Option<VolumeInfo>> {
        let (pool, name) = self.image.split_once('/').unwrap_or_default();
        if !list_images(pool)?.iter().any(|image_name| image_name == name) {
            return Ok(None);
        }
        let bytes = run_rbd(&["info", "--format", "json", &self.image], run_for_json_output)?["size"].as_u64();
        let stage =
            self.host.parse_creation_stage(&run_rbd(&["image-meta", "list", &self.image], run_read_only_command)?);
        Ok(Some(VolumeInfo {
            stage,
            size: SizeMib::from_bytes_ceil(bytes.ok_or(HostError::NoSizeInOutput { program: "rbd" })?),
        }))
    }

    fn create(&self, size: SizeMib) -> HostResult {
        self.host.rbd(&["create", "--size", &format!("{}M", size.0), &self.image])?;
        self.set_volume_creation_stage(VolumeCreationStage::Allocated)
    }

    fn set_volume_creation_stage(&self, stage: VolumeCreationStage) -> HostResult {
        self.host.rbd(&["image-meta", "set", &self.image, "hafen", &self.host.creation_stage_marker(stage)])
    }

    fn extend(&self, size: SizeMib) -> HostResult {
        self.host.rbd(&["resize", "--no-progress", "--size", &format!("{}M", size.0), &self.image])
    }

    fn remove(&self) -> HostResult {
        // If this times out, the next reconciliation continues the removal.
        self.host.rbd(&["remove", "--no-progress", &self.image])
    }
}

impl LocalGuestHost {
    fn rbd(&self, args: &[&str]) -> HostResult {
        run_rbd(args, |args| self.run_with_journal_entry(args))
    }

    pub(super) fn map_rbd_image(&self, volume: &GuestVolume) -> HostResult {
        let location = &volume.record.location;
        if mapped_device(volume)?.is_none() {
            // With `--exclusive`, the image could not grow while it is mapped.
            self.rbd(&["device", "map", &location.source_path(&volume.id)])?;
        }
        link_device(volume, &mapped_device(volume)?.ok_or_else(|| HostError::VolumeMissing(location.clone()))?)
    }

    pub(super) fn unmap_rbd_image(&self, volume: &GuestVolume) -> HostResult {
        if let Some(device) = mapped_device(volume)? {
            self.rbd(&["device", "unmap", &device])?;
        }
        remove_if_exists(volume.record.location.device_path(&volume.id))
    }
}

fn mapped_device(volume: &GuestVolume) -> HostResult<Option<String>> {
    let image = volume.record.location.source_path(&volume.id);
    for directory in entries_of(Path::new("/sys/bus/rbd/devices")) {
        let read =
            |name: &str| read_if_exists(directory.join(name)).map(|text| text.unwrap_or_default().trim().to_owned());
        if format!("{}/{}", read("pool")?, read("name")?) == image && read("current_snap")? == "-" {
            return Ok(directory.file_name().map(|number| format!("/dev/rbd{}", number.to_string_lossy())));
        }
    }
    Ok(None)
}
