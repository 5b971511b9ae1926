//! What a volume needs from its host, besides the disks that it shares with guests.

use crate::{GuestResult, GuestVolume};
use hafen_model::spec::guest::SizeMib;
use hafen_model::spec::storage::{FileSystemId, VolumeMount};
use hafen_state::VolumeUsage;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The operations on the file system of one volume. The daemon and the simulator implement it.
pub trait FileSystemHost {
    /// Makes a block device of a Ceph image, or removes that device. Other disks need neither.
    fn set_mapped(&self, volume: &GuestVolume, is_mapped: bool) -> GuestResult;
    fn device_size(&self, mount: &VolumeMount) -> GuestResult<SizeMib>;
    /// Empty only if the device can be read, and is blank.
    fn signatures(&self, mount: &VolumeMount) -> GuestResult<Vec<Signature>>;
    fn new_uuid(&self) -> GuestResult<String>;
    fn format(&self, mount: &VolumeMount, file_system: &FileSystemId) -> GuestResult;
    /// Whether the directory has entries while the volume is not mounted.
    fn has_local_files(&self, mount: &VolumeMount) -> GuestResult<bool>;
    /// Gives a new file system the permissions of the local directory, and its files if `copies_files`. Leaves it
    /// unmounted.
    fn fill(&self, mount: &VolumeMount, copies_files: bool) -> GuestResult;

    /// Whether the device is mounted at the volume's directory.
    fn is_mounted(&self, mount: &VolumeMount) -> GuestResult<bool>;
    /// Whether another mount hides the volume there.
    fn is_covered(&self, _mount: &VolumeMount) -> GuestResult<bool> {
        Ok(false)
    }
    fn mount(&self, mount: &VolumeMount, timeout: Duration) -> GuestResult;
    fn set_permissions(&self, mount: &VolumeMount) -> GuestResult;
    /// Succeeds only when the kernel has let go of the device. An error names what holds it.
    fn unmount(&self, mount: &VolumeMount, timeout: Duration) -> GuestResult;
    /// Signals the processes that have files on the device.
    fn signal_users(&self, mount: &VolumeMount, signal: StopSignal) -> GuestResult;
    /// Signals the processes that have the device itself open, and names all that keeps it. None without such a process.
    fn signal_device_users(&self, _volume: &GuestVolume, _signal: StopSignal) -> Option<String> {
        None
    }

    /// Grows the mounted file system to the size of its device.
    fn grow(&self, mount: &VolumeMount) -> GuestResult;
    /// An error means that the test was not run.
    fn test_write(&self, mount: &VolumeMount, timeout: Duration) -> GuestResult<WriteTestResult>;
    fn usage(&self, mount: &VolumeMount) -> GuestResult<VolumeUsage>;
    /// Whether the file system has noted damage that no check has repaired yet.
    fn has_recorded_errors(&self, mount: &VolumeMount) -> GuestResult<bool>;
}

/// The mark of a file system, a partition table or the like on a device, as `wipefs` names it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    #[serde(rename = "type")]
    pub kind: String,
    pub uuid: Option<String>,
}

impl Signature {
    pub(super) fn belongs_to(&self, file_system: &FileSystemId) -> bool {
        self.kind == file_system.kind.name() && self.uuid.as_ref() == Some(&file_system.uuid)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopSignal {
    Terminate,
    Kill,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteTestResult {
    Passed,
    Full,
    /// Holds the kernel's error.
    Rejected(String),
    TimedOut,
}
