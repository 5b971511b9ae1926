//! What a volume or a resource of the agent `Filesystem` mounts.

use crate::{AgentRef, Resource};

/// The file systems on block devices that several nodes may mount at once, and those that ignore their device.
const SHAREABLE_FILE_SYSTEMS: [&str; 10] =
    ["gfs", "gfs2", "ocfs2", "cvfs", "gpfs", "iso9660", "squashfs", "erofs", "none", "tmpfs"];
/// The ways to name a device without its path, each with the directory in which udev lists those names.
const DEVICE_TAGS: [(&str, &str); 8] = [
    ("UUID=", "by-uuid"),
    ("--uuid", "by-uuid"),
    ("-U", "by-uuid"),
    ("LABEL=", "by-label"),
    ("--label", "by-label"),
    ("-L", "by-label"),
    ("PARTUUID=", "by-partuuid"),
    ("PARTLABEL=", "by-partlabel"),
];

/// A file system such as ext4 or XFS, which is destroyed if two nodes mount it at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExclusiveMount {
    /// The path of the block device, or of the image of a loop device.
    pub device: String,
    pub directory: String,
}

impl Resource {
    /// The `fstype` of a volume or a `Filesystem` resource.
    pub fn file_system_type(&self) -> Option<&str> {
        if !self.agent.is_volume() && !matches!(&self.agent, AgentRef::Ocf { name, .. } if name == "Filesystem") {
            return None;
        }
        Some(self.params.get("fstype").map_or("auto", String::as_str))
    }

    pub fn mount_directory(&self) -> Option<&str> {
        self.file_system_type()?;
        self.params.get("directory").map(String::as_str)
    }

    pub fn exclusive_mount(&self) -> Option<ExclusiveMount> {
        let is_shareable = SHAREABLE_FILE_SYSTEMS.contains(&self.file_system_type()?)
            && !self.has_mount_option("lockproto=lock_nolock");
        if is_shareable || self.has_mount_option("bind") {
            return None;
        }
        let source = self.params.get("device")?;
        let device = if self.has_mount_option("loop") { source.clone() } else { block_device_path(source)? };
        Some(ExclusiveMount { device, directory: self.params.get("directory")?.clone() })
    }

    pub fn has_mount_option(&self, option: &str) -> bool {
        self.params.get("options").is_some_and(|options| options.split(',').any(|other| other.trim() == option))
    }
}

/// None for anything but a block device, such as an NFS export.
pub fn block_device_path(device: &str) -> Option<String> {
    for (tag, directory) in DEVICE_TAGS {
        if let Some(name) = device.strip_prefix(tag) {
            return Some(format!("/dev/disk/{directory}/{}", name.trim_matches([' ', '=', '"'])));
        }
    }
    device.starts_with("/dev/").then(|| device.to_owned())
}

/// One spelling for the paths of a device that are known to be equal without a look at the machine.
pub(super) fn canonical_device_name(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    if let ["dev", "drbd", "by-res", resource] = parts[..] {
        return format!("/dev/drbd/by-res/{resource}/0");
    }
    // The device mapper doubles each hyphen within the names of a volume group and of its volume.
    if let ["dev", "mapper", name] = parts[..]
        && let Some((group, volume)) = name.replace("--", "/").split_once('-')
    {
        return format!("/dev/{}/{}", group.replace('/', "-"), volume.replace('/', "-"));
    }
    format!("/{}", parts.join("/"))
}
