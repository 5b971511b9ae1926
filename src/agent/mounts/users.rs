//! Finds all that keeps the file system of a device from being unmounted, so that a stop can end it or name it.

use super::sockets::socket_links_on;
use super::{
    BlockDevice, Holder, MountEntry, describe_process, entries_of, process_dirs, process_id, resolve_links, unescape,
};
use crate::process_info::ProcessInfo;
use nix::fcntl::{OFlag, openat};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::stat::{Mode, major, minor};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// SIGTERM would make systemd execute itself again, and SIGKILL does not reach it.
const INIT_PID: u32 = 1;

impl BlockDevice {
    /// The other processes that keep the file system of this device, or that of a loop device on it.
    pub fn users(&self) -> Vec<ProcessInfo> {
        let mut users =
            Vec::from_iter(self.find_users().iter().filter_map(|(process_dir, _)| other_process(process_dir)));
        users.extend(self.loop_devices().iter().flat_map(Self::users));
        users
    }

    /// The other processes that have the device itself open.
    pub fn raw_users(&self) -> Vec<ProcessInfo> {
        self.find_raw_users().iter().filter_map(|process_dir| other_process(process_dir)).collect()
    }

    /// Names everything that still has this device.
    pub fn describe_holders(&self) -> String {
        let mut holders = Vec::from_iter(self.find_users().into_iter().map(|(_, holder)| holder));
        for process_dir in self.find_raw_users() {
            holders.push(Holder::OpenFile { process: describe_process(&process_dir) });
        }
        holders.extend(self.loop_devices().iter().map(|device| Holder::Device(device.path.display().to_string())));
        holders.extend(self.swap_files().into_iter().map(Holder::SwapFile));
        holders.extend(self.find_stacked_device());
        if holders.is_empty() {
            let mount = self.find_own_mount().map(|holder| format!("{holder}, and ")).unwrap_or_default();
            return format!("{mount}the kernel has it, for example for an NFS export");
        }
        Vec::from_iter(holders.iter().map(Holder::to_string)).join("; ")
    }

    /// The loop devices whose file is on this one.
    pub fn loop_devices(&self) -> Vec<Self> {
        let mount_points = self.own_mount_points();
        let mut devices = Vec::new();
        for directory in entries_of(Path::new("/sys/block")) {
            if let Ok(file) = fs::read_to_string(directory.join("loop/backing_file"))
                && let file = Path::new(file.trim_end_matches('\n'))
                && is_below_any(file, &mount_points)
                // The path may be that of a file which the mount hides.
                && (file.exists() || file.to_string_lossy().ends_with(" (deleted)"))
                && let Some(name) = directory.file_name()
            {
                devices.extend(
                    Self::at(&format!("/dev/{}", name.display())).filter(|device| device.number != self.number),
                );
            }
        }
        devices
    }

    pub fn swap_files(&self) -> Vec<PathBuf> {
        let mount_points = self.own_mount_points();
        let table = fs::read_to_string("/proc/swaps").unwrap_or_default();
        let files = table.lines().skip(1).filter_map(|line| line.split_whitespace().next()).map(unescape);
        files.filter(|file| is_below_any(file, &mount_points)).collect()
    }

    fn find_users(&self) -> Vec<(PathBuf, Holder)> {
        let own_mount_points = self.own_mount_points();
        let socket_links = socket_links_on(self.number);
        let mut mount_points_by_namespace =
            BTreeMap::from([(namespace_of(Path::new("/proc/self")), own_mount_points.clone())]);
        let mut users = Vec::new();
        for process_dir in process_dirs() {
            let mount_points = mount_points_by_namespace.entry(namespace_of(&process_dir)).or_insert_with(|| {
                let entries = mount_table_of_namespace(&process_dir).or_else(|_| super::mount_table(&process_dir));
                entries
                    .unwrap_or_default()
                    .into_iter()
                    .filter(|entry| self.is_mounted_by(entry))
                    .map(|entry| entry.directory)
                    .collect()
            });
            let holder = if self.has_files_of(&process_dir, mount_points, &socket_links) {
                Holder::OpenFile { process: describe_process(&process_dir) }
            } else if !own_mount_points.is_empty() {
                // Most copies of a mount go away with it.
                continue;
            } else if let Some(directory) = mount_points.first().cloned() {
                Holder::Namespace { process: describe_process(&process_dir), directory }
            } else if self.has_files_of_detached_mount(&process_dir) {
                Holder::OpenFile { process: describe_process(&process_dir) }
            } else {
                continue;
            };
            users.push((process_dir, holder));
        }
        users
    }

    /// Compares only paths, because a look at each open file would hang on any NFS server that is away.
    fn has_files_of(&self, process_dir: &Path, mount_points: &[PathBuf], socket_links: &BTreeSet<PathBuf>) -> bool {
        let mut paths = file_links(process_dir).filter_map(|link| fs::read_link(link).ok());
        if paths.any(|path| is_below_any(&path, mount_points) || socket_links.contains(&path)) {
            return true;
        }
        let device = format!("{:02x}:{:02x}", major(self.number), minor(self.number));
        let maps = fs::read(process_dir.join("maps")).unwrap_or_default();
        String::from_utf8_lossy(&maps).lines().any(|line| line.split(' ').nth(3) == Some(&device))
    }

    /// After `umount --lazy`, paths say nothing. This looks only at files that belong to no mount of the process.
    fn has_files_of_detached_mount(&self, process_dir: &Path) -> bool {
        let is_on_device = |link: &Path| fs::metadata(link).is_ok_and(|file| file.dev() == self.number);
        let table = super::mount_table(process_dir).unwrap_or_default();
        for link in entries_of(&process_dir.join("fd")) {
            if super::mount_id_of(&link).is_some_and(|id| !table.iter().any(|entry| entry.id == id))
                && is_on_device(&link)
            {
                return true;
            }
        }
        // A working directory has no such id, but its path leads elsewhere or nowhere.
        let link = process_dir.join("cwd");
        let is_on_other_mount = |path: PathBuf| {
            table.iter().any(|entry| entry.directory.parent().is_some() && path.starts_with(&entry.directory))
        };
        !fs::read_link(&link).is_ok_and(is_on_other_mount) && is_on_device(&link)
    }

    fn find_raw_users(&self) -> Vec<PathBuf> {
        let device_path = resolve_links(&self.path);
        let has_device = |process_dir: &PathBuf| {
            entries_of(&process_dir.join("fd")).any(|link| fs::read_link(link).is_ok_and(|path| path == device_path))
        };
        process_dirs().filter(has_device).collect()
    }
}

fn namespace_of(process_dir: &Path) -> Option<PathBuf> {
    fs::read_link(process_dir.join("ns/mnt")).ok()
}

/// After `chroot`, the table of a process lacks all mounts outside its root.
fn mount_table_of_namespace(process_dir: &Path) -> io::Result<Vec<MountEntry>> {
    let (namespace, own_proc) = (File::open(process_dir.join("ns/mnt"))?, File::open("/proc")?);
    // The thread ends in that namespace, so it must be a new one.
    let thread = std::thread::Builder::new().spawn(move || {
        unshare(CloneFlags::CLONE_FS)?;
        setns(namespace, CloneFlags::CLONE_NEWNS)?;
        let table = openat(own_proc, "thread-self/mountinfo", OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty())?;
        let mut bytes = Vec::new();
        File::from(table).read_to_end(&mut bytes)?;
        Ok(super::parse_mount_table(&bytes))
    });
    thread?.join().unwrap_or(Ok(Vec::new()))
}

fn file_links(process_dir: &Path) -> impl Iterator<Item = PathBuf> {
    entries_of(&process_dir.join("fd")).chain(["cwd", "exe", "root"].map(|name| process_dir.join(name)))
}

fn is_below_any(path: &Path, mount_points: &[PathBuf]) -> bool {
    mount_points.iter().any(|mount_point| path.starts_with(mount_point))
}

fn other_process(process_dir: &Path) -> Option<ProcessInfo> {
    let id = process_id(process_dir).filter(|id| *id != std::process::id() && *id != INIT_PID)?;
    ProcessInfo::read(id as i32)
}
