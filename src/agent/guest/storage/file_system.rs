//! Implements [`FileSystemHost`] with `mkfs`, `mount` and their kin.

use super::{read_device_size, read_signatures, write_test};
use crate::child::safe_paths::PathAction;
use crate::command::block_on;
use crate::files::none_if_missing;
use crate::guest::{
    HostError, HostResult, IMAGE_OPERATION_TIMEOUT, LocalGuestHost, MUTATING_COMMAND_TIMEOUT, read_if_exists,
    remove_if_exists, with_path_context,
};
use crate::mounts::{self, BlockDevice};
use crate::process_info::ProcessInfo;
use hafen_guest::{FileSystemHost, GuestResult, GuestVolume, Signature, StopSignal, WriteTestResult};
use hafen_model::spec::guest::{DiskLocation, SizeMib};
use hafen_model::spec::storage::{FileSystemId, FileSystemType, VolumeMount};
use hafen_state::VolumeUsage;
use nix::sys::signal::Signal;
use std::fs;
use std::path::Path;
use std::time::Duration;

/// `mount` would otherwise turn `.` into a path again, and the kernel would look that up once more.
const MOUNT_COMMAND: [&str; 3] = ["mount", "--no-canonicalize", "--no-mtab"];
const PROPAGATION_TYPES: [&str; 8] =
    ["shared", "rshared", "slave", "rslave", "private", "rprivate", "unbindable", "runbindable"];
/// The file with the number of the device that hafen has mounted. The device's path can vanish before its mount does.
const MOUNTED_DEVICE_FILE: &str = "device";
/// Where a new file system is mounted while it is filled.
const FILL_DIRECTORY: &str = "new";
const LOST_AND_FOUND: &str = "lost+found";

pub(super) fn has_files(directory: &str) -> HostResult<bool> {
    let entries = with_path_context(directory, none_if_missing(fs::read_dir(directory)))?;
    Ok(entries.is_some_and(|mut entries| entries.next().is_some()))
}

impl LocalGuestHost {
    /// The device whose mounts belong to this volume. A device that is mounted only elsewhere does not count, because
    /// a wrong path may name a disk of the system.
    fn mounted_device(&self, mount: &VolumeMount) -> HostResult<Option<BlockDevice>> {
        if let Some(number) = read_if_exists(self.state_file(MOUNTED_DEVICE_FILE))?.and_then(|text| text.parse().ok()) {
            return Ok(Some(BlockDevice::with_number(&mount.device, number)));
        }
        Ok(BlockDevice::at(&mount.device).filter(|device| device.is_mounted_at(&mount.directory)))
    }

    fn mount_at(&self, mount: &VolumeMount, directory: &str, options: &str, timeout: Duration) -> HostResult {
        let device = BlockDevice::at(&mount.device).ok_or_else(|| HostError::NoBlockDevice(mount.device.clone()))?;
        if !device.is_mounted_at(directory) {
            if mounts::mounted_source(directory).is_some() {
                return Err(HostError::OtherMount(directory.to_owned()));
            }
            if let Some(holder) = device.find_own_mount() {
                return Err(HostError::DeviceInUse { device: mount.device.clone(), holder: holder.to_string() });
            }
            self.write_state_file(MOUNTED_DEVICE_FILE, &device.number().to_string())?;
            let source = with_path_context(&mount.device, fs::canonicalize(&mount.device))?;
            let source = source.to_string_lossy();
            let kind = mount.kind.name();
            let (propagation_types, options): (Vec<&str>, Vec<&str>) =
                options.split(',').partition(|option| PROPAGATION_TYPES.contains(option));
            let options = options.join(",");
            let args = [&MOUNT_COMMAND[..], &["--types", kind, "--options", &options, &source, "."]].concat();
            self.run_in_directory(PathAction::CreateAndEnter, directory, &args, timeout)?;
            // These take a second step, in which `.` must be the new mount instead of the directory that it covers.
            for propagation_type in propagation_types {
                self.run_in(directory, &[&MOUNT_COMMAND[..], &[&format!("--make-{propagation_type}"), "."]].concat())?;
            }
        }
        Ok(())
    }

    /// No result counts, because an unmount can succeed while the device stays in use.
    fn try_to_unmount(&self, device: &BlockDevice, timeout: Duration) {
        let run = |args: &[&str]| block_on(self.spawn_with_journal_entry(args, timeout)).ok();
        for file in device.swap_files() {
            run(&["swapoff", &file.to_string_lossy()]);
        }
        for loop_device in device.loop_devices() {
            self.try_to_unmount(&loop_device, timeout);
            run(&["losetup", "--detach", &loop_device.path().to_string_lossy()]);
        }
        for directory in device.own_mount_points().iter().rev() {
            run(&PathAction::Unmount.command_line(&directory.to_string_lossy(), &[]));
        }
    }

    fn set_permissions_at(&self, mount: &VolumeMount, directory: &str) -> HostResult {
        for (program, value) in [("chown", &mount.owner), ("chgrp", &mount.group), ("chmod", &mount.mode)] {
            if let Some(value) = value {
                self.run_in(directory, &[program, "--", value, "."])?;
            }
        }
        Ok(())
    }

    fn run_long_command(&self, args: &[&str]) -> HostResult {
        block_on(self.spawn_with_journal_entry(args, IMAGE_OPERATION_TIMEOUT))
    }

    fn copy_files(&self, source: &str, destination: &str) -> HostResult {
        check_no_writer(source)?;
        self.run_in_directory(
            PathAction::Enter,
            source,
            &["cp", "--archive", ".", destination],
            IMAGE_OPERATION_TIMEOUT,
        )?;
        check_no_writer(source)
    }
}

/// The cluster has stopped the service, but somebody may run it by hand.
fn check_no_writer(directory: &str) -> HostResult {
    match mounts::find_writer_below(directory) {
        Some(process) => Err(HostError::CopySourceInUse { directory: directory.to_owned(), process }),
        None => Ok(()),
    }
}

fn send_stop_signal(processes: &[ProcessInfo], signal: StopSignal, path: &str) {
    let signal = if signal == StopSignal::Kill { Signal::SIGKILL } else { Signal::SIGTERM };
    for process in processes {
        tracing::info!(pid = process.pid, %signal, path, "ending a process that uses a volume");
        process.kill(signal);
    }
}

impl FileSystemHost for LocalGuestHost {
    fn set_mapped(&self, volume: &GuestVolume, is_mapped: bool) -> GuestResult {
        match &volume.record.location {
            DiskLocation::Rbd(_) if is_mapped => Ok(self.map_rbd_image(volume)?),
            DiskLocation::Rbd(_) => Ok(self.unmap_rbd_image(volume)?),
            DiskLocation::Folder(_) | DiskLocation::Volume { .. } | DiskLocation::Device(_) => Ok(()),
        }
    }

    fn device_size(&self, mount: &VolumeMount) -> GuestResult<SizeMib> {
        Ok(read_device_size(&mount.device)?)
    }

    fn signatures(&self, mount: &VolumeMount) -> GuestResult<Vec<Signature>> {
        BlockDevice::at(&mount.device).ok_or_else(|| HostError::NoBlockDevice(mount.device.clone()))?;
        Ok(read_signatures(&mount.device)?)
    }

    fn new_uuid(&self) -> GuestResult<String> {
        let path = "/proc/sys/kernel/random/uuid";
        Ok(with_path_context(path, fs::read_to_string(path))?.trim().to_owned())
    }

    fn format(&self, mount: &VolumeMount, file_system: &FileSystemId) -> GuestResult {
        let uuid = &file_system.uuid;
        // Without `-T`, a small volume would keep blocks of 1 KiB however much it grows.
        let args: &[&str] = match file_system.kind {
            FileSystemType::Ext4 => {
                &["mkfs.ext4", "-qF", "-T", "default", "-e", "remount-ro", "-E", "nodiscard", "-U", uuid]
            }
            FileSystemType::Xfs => &["mkfs.xfs", "-qfK", "-m", &format!("uuid={uuid}")],
        };
        Ok(self.run_long_command(&[args, &[&mount.device]].concat())?)
    }

    fn has_local_files(&self, mount: &VolumeMount) -> GuestResult<bool> {
        Ok(has_files(&mount.directory)?)
    }

    fn fill(&self, mount: &VolumeMount, copies_files: bool) -> GuestResult {
        let root = self.state_file(FILL_DIRECTORY).to_string_lossy().into_owned();
        self.mount_at(mount, &root, "defaults", MUTATING_COMMAND_TIMEOUT)?;
        // MariaDB would take it for a database, and `initdb` refuses it. `e2fsck` makes it again if it needs it.
        let lost_and_found = Path::new(&root).join(LOST_AND_FOUND);
        with_path_context(&lost_and_found, none_if_missing(fs::remove_dir(&lost_and_found)))?;
        if copies_files {
            self.copy_files(&mount.directory, &root)?;
        } else if Path::new(&mount.directory).exists() {
            for program in ["chown", "chmod"] {
                self.run_in(&mount.directory, &[program, "--reference", ".", &root])?;
            }
        }
        self.set_permissions_at(mount, &root)?;
        // Unlike `umount`, this reports a write that has failed.
        self.run_long_command(&["sync", "--file-system", &root])?;
        Ok(self.run_long_command(&["umount", &root])?)
    }

    fn is_mounted(&self, mount: &VolumeMount) -> GuestResult<bool> {
        Ok(self.mounted_device(mount)?.is_some_and(|device| device.is_mounted_at(&mount.directory)))
    }

    fn is_covered(&self, mount: &VolumeMount) -> GuestResult<bool> {
        Ok(self.mounted_device(mount)?.is_some_and(|device| !device.is_uppermost_at(&mount.directory)))
    }

    fn mount(&self, mount: &VolumeMount, timeout: Duration) -> GuestResult {
        Ok(self.mount_at(mount, &mount.directory, mount.options.as_deref().unwrap_or("defaults"), timeout)?)
    }

    fn set_permissions(&self, mount: &VolumeMount) -> GuestResult {
        Ok(self.set_permissions_at(mount, &mount.directory)?)
    }

    fn unmount(&self, mount: &VolumeMount, timeout: Duration) -> GuestResult {
        let Some(device) = self.mounted_device(mount)? else { return Ok(()) };
        // The next attempt needs this if hafen did not mount it. A full /run must not fail the stop.
        self.write_state_file(MOUNTED_DEVICE_FILE, &device.number().to_string()).ok();
        self.try_to_unmount(&device, timeout);
        if device.find_own_mount().is_some() || device.is_busy() {
            return Err(
                HostError::DeviceInUse { device: mount.device.clone(), holder: device.describe_holders() }.into()
            );
        }
        Ok(remove_if_exists(self.state_file(MOUNTED_DEVICE_FILE))?)
    }

    fn signal_users(&self, mount: &VolumeMount, signal: StopSignal) -> GuestResult {
        if let Some(device) = self.mounted_device(mount)? {
            send_stop_signal(&device.users(), signal, &mount.directory);
        }
        Ok(())
    }

    fn signal_device_users(&self, volume: &GuestVolume, signal: StopSignal) -> Option<String> {
        let path = volume.record.location.device_path(&volume.id);
        let device = BlockDevice::at(&path)?;
        let users = device.raw_users();
        let holders = (!users.is_empty()).then(|| device.describe_holders());
        send_stop_signal(&users, signal, &path);
        holders
    }

    fn grow(&self, mount: &VolumeMount) -> GuestResult {
        match mount.kind {
            FileSystemType::Ext4 => Ok(self.run_with_journal_entry(&["resize2fs", &mount.device])?),
            FileSystemType::Xfs => Ok(self.run_in(&mount.directory, &["xfs_growfs", "."])?),
        }
    }

    fn test_write(&self, mount: &VolumeMount, timeout: Duration) -> GuestResult<WriteTestResult> {
        Ok(write_test::run(&mount.directory, timeout)?)
    }

    fn has_recorded_errors(&self, mount: &VolumeMount) -> GuestResult<bool> {
        let Some(link) = self.mounted_device(mount)?.and_then(|device| fs::read_link(device.sysfs_directory()).ok())
        else {
            return Ok(false);
        };
        let count =
            read_if_exists(Path::new("/sys/fs/ext4").join(link.file_name().unwrap_or_default()).join("errors_count"))?;
        Ok(count.is_some_and(|count| count.trim() != "0"))
    }

    fn usage(&self, mount: &VolumeMount) -> GuestResult<VolumeUsage> {
        let result = nix::sys::statvfs::statvfs(mount.directory.as_str());
        let counts = with_path_context(&mount.directory, result.map_err(Into::into))?;
        Ok(VolumeUsage {
            used_bytes: counts.blocks().saturating_sub(counts.blocks_free()) * counts.fragment_size(),
            available_bytes: counts.blocks_available() * counts.fragment_size(),
        })
    }
}
