//! Finds out whether the block device of a file system is still in use, and by whom.
//!
//! `umount` succeeds while another mount namespace, a bind mount or an open file after a lazy unmount keeps the file
//! system alive. The kernel then goes on writing to the device. Only an exclusive `open` shows that it has let go.

mod sockets;
mod users;

use hafen_model::spec::exclusive::ExclusiveMount;
use hafen_model::text::output::without_control_characters;
use hafen_model::{NodeId, ResourceId};
use hafen_state::State;
use nix::libc;
use nix::sys::stat::{major, makedev, minor};
use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{fmt, io};

/// What a node must know about the cluster's file systems that only one node may mount.
#[derive(Debug, Clone, Default)]
pub struct ManagedMounts {
    directories: BTreeSet<PathBuf>,
    /// The resources that run nowhere, and may run on this node.
    pub(crate) startable: BTreeSet<ResourceId>,
}

impl ManagedMounts {
    pub fn of(state: &State, node: &NodeId) -> Self {
        let mut mounts = Self::default();
        let Some(spec) = state.spec() else { return mounts };
        for (name, resource) in &spec.resources {
            let Some(mount) = resource.exclusive_mount() else { continue };
            mounts.directories.insert(mount.directory.into());
            if state.claims_of(name).next().is_none() && spec.nodes_without_ban(name).contains(node) {
                mounts.startable.insert(name.clone());
            }
        }
        for (_, claim) in state.claims_on(node) {
            let mount = state.definitions.get(&claim.definition).and_then(|claimed| claimed.resource.exclusive_mount());
            mounts.directories.extend(mount.map(|mount| mount.directory.into()));
        }
        mounts
    }

    fn mount_points(&self) -> BTreeSet<PathBuf> {
        self.directories.iter().map(|directory| resolve_links(directory)).collect()
    }

    /// The mounts of the cluster's file systems, including their bind mounts.
    pub(crate) fn entries_in(&self, mut table: Vec<MountEntry>) -> Vec<MountEntry> {
        let mount_points = self.mount_points();
        let managed_entries = table.iter().filter(|entry| mount_points.contains(&entry.directory));
        let mut devices = BTreeSet::from_iter(managed_entries.map(|entry| entry.device_number));
        for root in table.iter().filter(|entry| entry.directory == Path::new("/")) {
            devices.remove(&root.device_number);
        }
        table.retain(|entry| devices.contains(&entry.device_number));
        table
    }
}

/// The mount table has paths without symbolic links.
fn resolve_links(directory: &Path) -> PathBuf {
    fs::canonicalize(directory).unwrap_or_else(|_| directory.to_owned())
}

/// One line of `/proc/PID/mountinfo`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MountEntry {
    pub id: u64,
    parent_id: u64,
    device_number: u64,
    source: PathBuf,
    pub directory: PathBuf,
    /// Whether it goes away when the mount from which it was copied does.
    pub is_slave: bool,
}

impl MountEntry {
    fn parse(line: &str) -> Option<Self> {
        let (mount_fields, file_system_fields) = line.split_once(" - ")?;
        let fields: Vec<&str> = mount_fields.split(' ').collect();
        let (major, minor) = fields.get(2)?.split_once(':')?;
        Some(Self {
            id: fields.first()?.parse().ok()?,
            parent_id: fields.get(1)?.parse().ok()?,
            device_number: makedev(major.parse().ok()?, minor.parse().ok()?),
            source: unescape(file_system_fields.split(' ').nth(1)?),
            directory: unescape(fields.get(4)?),
            is_slave: fields.iter().skip(6).any(|field| field.starts_with("master:")),
        })
    }
}

pub(crate) fn unescape(path: &str) -> PathBuf {
    path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\").into()
}

/// The mounts that the process or thread with this directory in `/proc` sees.
pub(crate) fn mount_table(process_dir: &Path) -> io::Result<Vec<MountEntry>> {
    Ok(parse_mount_table(&fs::read(process_dir.join("mountinfo"))?))
}

fn parse_mount_table(bytes: &[u8]) -> Vec<MountEntry> {
    String::from_utf8_lossy(bytes).lines().filter_map(MountEntry::parse).collect()
}

/// The uppermost mount at a directory and all that are mounted on it, in the order in which they can be unmounted. The
/// mounts that it hides are not among them.
pub(crate) fn unmount_order<'a>(table: &'a [MountEntry], directory: &Path) -> Vec<&'a MountEntry> {
    let mut order = Vec::new();
    let mut unvisited = Vec::from_iter(table.iter().rfind(|entry| entry.directory == directory));
    while let Some(entry) = unvisited.pop() {
        order.push(entry);
        unvisited.extend(table.iter().rev().filter(|child| child.parent_id == entry.id && child.id != entry.id));
    }
    order.reverse();
    order
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    Mount(PathBuf),
    Namespace { process: String, directory: PathBuf },
    OpenFile { process: String },
    Device(String),
    SwapFile(PathBuf),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mount(directory) => write!(f, "it is mounted at {}", directory.display()),
            Self::Namespace { process, directory } => {
                write!(f, "process {process} has it mounted at {} in its own namespace", directory.display())
            }
            Self::OpenFile { process } => write!(f, "process {process} has it or one of its files open"),
            Self::Device(name) => write!(f, "the device {name} is built on it"),
            Self::SwapFile(file) => write!(f, "{} is in use for swap", file.display()),
        }
    }
}

pub(crate) struct BlockDevice {
    path: PathBuf,
    number: u64,
}

impl BlockDevice {
    pub fn at(path: &str) -> Option<Self> {
        Some(Self::with_number(path, block_device_number(Path::new(path))?))
    }

    pub fn with_number(path: &str, number: u64) -> Self {
        Self { path: path.into(), number }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    pub fn sysfs_directory(&self) -> PathBuf {
        format!("/sys/dev/block/{}:{}", major(self.number), minor(self.number)).into()
    }

    /// Where the daemon's mount namespace has it, in the order of mounting.
    pub fn own_mount_points(&self) -> Vec<PathBuf> {
        self.mount_points(Path::new("/proc/self")).collect()
    }

    pub fn is_mounted_at(&self, directory: &str) -> bool {
        self.own_mount_points().iter().any(|mount_point| is_same_directory(mount_point, directory))
    }

    /// Whether it is mounted at this directory, and nothing is mounted over it.
    pub fn is_uppermost_at(&self, directory: &str) -> bool {
        uppermost_mount(directory).is_some_and(|entry| self.is_mounted_by(&entry))
    }

    pub fn find_own_mount(&self) -> Option<Holder> {
        self.own_mount_points().into_iter().next().map(Holder::Mount)
    }

    /// A device that is built on this one, such as a logical volume or a multipath map.
    pub fn find_stacked_device(&self) -> Option<Holder> {
        let holder = entries_of(&self.sysfs_directory().join("holders")).next()?;
        Some(Holder::Device(holder.file_name()?.to_string_lossy().into_owned()))
    }

    /// The device of a file system that its agent has unmounted. None if the device does not exist, or if another
    /// resource has it mounted too, whose stop then makes this check.
    pub fn of_unmounted(mount: &ExclusiveMount, managed: &ManagedMounts) -> Option<Self> {
        let device = Self::at(&mount.device)?;
        let mut other_mount_points = managed.mount_points();
        other_mount_points.remove(&resolve_links(Path::new(&mount.directory)));
        let has_other_user =
            device.mount_points(Path::new("/proc/self")).any(|directory| other_mount_points.contains(&directory));
        if has_other_user { None } else { Some(device) }
    }

    /// Other errors come from devices that cannot be mounted at all, such as a secondary of DRBD.
    pub fn is_busy(&self) -> bool {
        let result = OpenOptions::new().read(true).custom_flags(libc::O_EXCL | libc::O_NONBLOCK).open(&self.path);
        result.is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy)
    }

    /// A mount of this device that any process sees.
    pub fn find_mount(&self) -> Option<Holder> {
        if let Some(holder) = self.find_own_mount() {
            return Some(holder);
        }
        let mut seen_namespaces = BTreeSet::new();
        for process_dir in process_dirs() {
            if seen_namespaces.insert(fs::read_link(process_dir.join("ns/mnt")).ok())
                && let Some(directory) = self.mount_points(&process_dir).next()
            {
                return Some(Holder::Namespace { process: describe_process(&process_dir), directory });
            }
        }
        None
    }

    pub fn find_holder(&self) -> Option<Holder> {
        if let Some(holder) = self.find_mount().or_else(|| self.find_stacked_device()) {
            return Some(holder);
        }
        let process_dir = process_dirs().find(|process_dir| self.is_open_in(process_dir))?;
        Some(Holder::OpenFile { process: describe_process(&process_dir) })
    }

    fn mount_points(&self, process_dir: &Path) -> impl Iterator<Item = PathBuf> {
        let entries = mount_table(process_dir).unwrap_or_default().into_iter();
        entries.filter(|entry| self.is_mounted_by(entry)).map(|entry| entry.directory)
    }

    /// Btrfs lists a device number of its own, so the source of a mount counts too.
    fn is_mounted_by(&self, entry: &MountEntry) -> bool {
        entry.device_number == self.number
            || (entry.source.starts_with("/dev") && block_device_number(&entry.source) == Some(self.number))
    }

    fn is_open_in(&self, process_dir: &Path) -> bool {
        let mut links = entries_of(&process_dir.join("fd")).chain([process_dir.join("cwd"), process_dir.join("exe")]);
        links.any(|link| {
            fs::metadata(&link).is_ok_and(|file| file.dev() == self.number)
                || block_device_number(&link) == Some(self.number)
        })
    }
}

/// Links are resolved only if needed, because a file system that has failed answers with errors.
fn is_same_directory(mount_point: &Path, directory: &str) -> bool {
    mount_point == Path::new(directory) || mount_point == resolve_links(Path::new(directory))
}

/// What is mounted at a directory.
pub(crate) fn mounted_source(directory: &str) -> Option<PathBuf> {
    Some(uppermost_mount(directory)?.source)
}

fn uppermost_mount(directory: &str) -> Option<MountEntry> {
    let table = mount_table(Path::new("/proc/self")).ok()?;
    let directory = mount_point_in(&table, directory);
    table.into_iter().rfind(|entry| entry.directory == directory)
}

/// How this table would spell a directory. One that it has is not looked up, because its server may be away.
fn mount_point_in(table: &[MountEntry], directory: &str) -> PathBuf {
    let directory = Path::new(directory);
    if table.iter().any(|entry| entry.directory == directory) { directory.to_owned() } else { resolve_links(directory) }
}

/// The id of the mount through which a link in `/proc/PID/fd` was opened.
fn mount_id_of(link: &Path) -> Option<u64> {
    let info = fs::read_to_string(link.parent()?.with_file_name("fdinfo").join(link.file_name()?)).ok()?;
    info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse().ok()
}

/// Describes one of these processes and a file that it has opened before something was mounted over this directory.
pub(crate) fn find_hidden_file(pids: &[i32], directory: &str) -> Option<(String, String)> {
    let MountEntry { directory, source, .. } = uppermost_mount(directory)?;
    let hidden_device = fs::metadata(directory.parent()?).ok()?.dev();
    for pid in pids {
        let process_dir = Path::new("/proc").join(pid.to_string());
        let table = mount_table(&process_dir).unwrap_or_default();
        // In a container, the path may name another directory.
        if !table.iter().any(|entry| entry.directory == directory) {
            continue;
        }
        let is_hidden = |link: &Path| match mount_id_of(link) {
            Some(id) => table.iter().any(|entry| entry.id == id && !entry.directory.starts_with(&directory)),
            // A working directory has no such id. A look at it would hang on an NFS server that is away.
            None => source.starts_with("/dev") && fs::metadata(link).is_ok_and(|file| file.dev() == hidden_device),
        };
        for link in entries_of(&process_dir.join("fd")).chain([process_dir.join("cwd")]) {
            if let Ok(file) = fs::read_link(&link)
                && file.starts_with(&directory)
                && is_hidden(&link)
            {
                let file = without_control_characters(&file.to_string_lossy()).to_string();
                return Some((describe_process(&process_dir), file));
            }
        }
    }
    None
}

/// Describes a process that has a file below this directory open for writing.
pub(crate) fn find_writer_below(directory: &str) -> Option<String> {
    let directory = resolve_links(Path::new(directory));
    for process_dir in process_dirs() {
        for link in entries_of(&process_dir.join("fd")) {
            // The permissions of such a link show how its file was opened. In a container, the path may name another file.
            if let Ok(path) = fs::read_link(&link)
                && path.starts_with(&directory)
                && fs::symlink_metadata(&link).is_ok_and(|link| link.mode() & 0o200 != 0)
                && file_id(&link) == file_id(&path)
            {
                return Some(describe_process(&process_dir));
            }
        }
    }
    None
}

fn file_id(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

fn block_device_number(path: &Path) -> Option<u64> {
    let metadata = fs::metadata(path).ok()?;
    metadata.file_type().is_block_device().then(|| metadata.rdev())
}

pub(crate) fn entries_of(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn process_dirs() -> impl Iterator<Item = PathBuf> {
    entries_of(Path::new("/proc")).filter(|path| process_id(path).is_some())
}

fn process_id(process_dir: &Path) -> Option<u32> {
    process_dir.file_name()?.to_str()?.parse().ok()
}

fn describe_process(process_dir: &Path) -> String {
    let name = fs::read_to_string(process_dir.join("comm")).unwrap_or_default();
    format!("{} ({})", process_id(process_dir).unwrap_or_default(), without_control_characters(name.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_mountinfo_is_parsed_with_its_escapes_and_optional_fields() {
        let entry =
            MountEntry::parse(r"36 35 8:17 / /srv/my\040data rw shared:2 master:1 - ext4 /dev/sdb1 rw").unwrap();
        let expected = MountEntry {
            id: 36,
            parent_id: 35,
            device_number: makedev(8, 17),
            source: "/dev/sdb1".into(),
            directory: "/srv/my data".into(),
            is_slave: true,
        };
        assert_eq!(entry, expected);
        assert!(!MountEntry::parse("36 35 8:17 / /srv rw - ext4 /dev/sdb1 rw").unwrap().is_slave);
    }

    #[test]
    fn an_unmount_takes_the_mounts_on_a_volume_and_leaves_those_that_it_hides() {
        let mounts = [
            (1, 1, "/"),
            (2, 1, "/srv"),
            (3, 2, "/srv/hidden"),
            (4, 5, "/srv/moved"),
            (5, 2, "/srv"),
            (6, 5, "/srv/a/b"),
            (7, 5, "/srv/a"),
            (8, 7, "/srv/a"),
        ];
        let table = mounts.map(|(id, parent_id, directory)| {
            MountEntry::parse(&format!("{id} {parent_id} 0:1 / {directory} rw - tmpfs none rw")).unwrap()
        });
        let order = unmount_order(&table, Path::new("/srv"));
        assert_eq!(Vec::from_iter(order.iter().map(|entry| entry.id)), [8, 7, 6, 4, 5]);
    }
}
