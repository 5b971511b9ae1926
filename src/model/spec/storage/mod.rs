//! The `volumes` of services. Each one expands to a Resource, whose parameters describe its mount. A [`Volume`] has the
//! rest, and is stored as JSON (`state::sections`).

pub mod reservation;

use super::guest::{DiskLocation, GuestDisk, device_link_path};
use crate::{AgentRef, AgentTraits, DiskId, NodeId, ReloadSupport, Resource, ResourceId, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The resource agent of a volume on a block device. It is built into the daemon.
pub const VOLUME_AGENT: &str = "ocf:hafen:Volume";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub service: ResourceId,
    /// None for a network file system, which the agent `Filesystem` mounts.
    pub disk: Option<(DiskId, GuestDisk)>,
    /// None if the manifest has not decided what happens to files that are in the directory already.
    pub initial: Option<InitialContent>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InitialContent {
    Empty,
    CopyFrom(NodeId),
}

impl Volume {
    pub fn disk_id(&self) -> Option<&DiskId> {
        self.disk.as_ref().map(|(id, _)| id)
    }

    pub fn location(&self) -> Option<&DiskLocation> {
        self.disk.as_ref().map(|(_, disk)| &disk.location)
    }

    /// Whether hafen creates its storage.
    pub fn is_allocated(&self) -> bool {
        self.location().is_some_and(|location| !location.is_device())
    }

    pub fn copy_source(&self) -> Option<&NodeId> {
        match &self.initial {
            Some(InitialContent::CopyFrom(node)) => Some(node),
            Some(InitialContent::Empty) | None => None,
        }
    }
}

/// The file systems that hafen creates and grows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileSystemType {
    Ext4,
    Xfs,
}

impl FileSystemType {
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Ext4, Self::Xfs].into_iter().find(|kind| kind.name() == name)
    }

    /// The name that `mount` and `blkid` use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }
}

/// The identity of one file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSystemId {
    pub kind: FileSystemType,
    pub uuid: String,
}

/// The parameters of a volume that has a `path`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMount {
    pub device: String,
    pub directory: String,
    pub kind: FileSystemType,
    pub options: Option<String>,
    pub is_read_only: bool,
    pub owner: Option<String>,
    pub group: Option<String>,
    pub mode: Option<String>,
}

impl AgentRef {
    pub fn is_volume(&self) -> bool {
        matches!(self, Self::Ocf { provider, name } if provider == "hafen" && name == "Volume")
    }

    /// Whether the crate `guest` runs its actions, and no program.
    pub fn is_built_in(&self) -> bool {
        self.is_guest() || self.is_volume() || self.is_reservation()
    }

    /// What the metadata of a volume or a reservation would say. With it, a renamed one is recognised.
    pub fn built_in_traits(&self) -> Option<AgentTraits> {
        let params: &[&str] = if self.is_volume() {
            &["device"]
        } else if self.is_reservation() {
            &reservation::RESERVATION_PARAMS
        } else {
            return None;
        };
        let group = BTreeSet::from_iter(params.iter().map(ToString::to_string));
        let reload =
            ReloadSupport { uses_legacy_action: false, params: ["owner", "group", "mode"].map(str::to_owned).into() };
        Some(AgentTraits {
            unique: BTreeMap::from([("storage".to_owned(), group)]),
            reload: self.is_volume().then_some(reload),
        })
    }
}

impl Resource {
    /// The disk of a volume on a block device.
    pub fn volume_disk(&self) -> Option<DiskId> {
        if !self.agent.is_volume() {
            return None;
        }
        self.params.get("disk").map(|id| id.as_str().into())
    }

    pub fn volume_mount(&self) -> Option<VolumeMount> {
        if !self.agent.is_volume() {
            return None;
        }
        let param = |name: &str| self.params.get(name).cloned();
        Some(VolumeMount {
            device: param("device")?,
            directory: param("directory")?,
            kind: FileSystemType::from_name(self.file_system_type()?)?,
            options: param("options"),
            is_read_only: self.has_mount_option("ro"),
            owner: param("owner"),
            group: param("group"),
            mode: param("mode"),
        })
    }
}

impl DiskLocation {
    pub fn is_device(&self) -> bool {
        matches!(self, Self::Device(_))
    }

    /// The block device of a volume. For Ceph this is a symbolic link, because the kernel chooses the device's name.
    pub fn device_path(&self, disk: &DiskId) -> String {
        match self {
            Self::Rbd(_) => device_link_path(disk),
            Self::Folder(_) | Self::Volume { .. } | Self::Device(_) => self.source_path(disk),
        }
    }
}

/// Whether the kernel numbers devices of this name in the order in which it finds them.
pub fn is_unstable_device_name(path: &str) -> bool {
    let Some(name) = path.strip_prefix("/dev/") else { return false };
    !name.contains('/') && ["sd", "vd", "xvd", "nvme", "dm-"].iter().any(|prefix| name.starts_with(prefix))
}

impl Spec {
    /// The address of a node on the link that carries migrations and replication.
    pub fn host_address(&self, node: &NodeId) -> Option<std::net::IpAddr> {
        self.nodes.get(node)?.addresses.get(self.guests.network.link).copied()
    }

    /// The names of the volumes that each service starts on: its own, and those of the earlier members of its group.
    pub fn volumes_by_user(&self) -> BTreeMap<&ResourceId, Vec<&ResourceId>> {
        let mut volumes: BTreeMap<&ResourceId, Vec<&ResourceId>> = BTreeMap::new();
        for (name, volume) in &self.volumes {
            volumes.entry(&volume.service).or_default().push(name);
        }
        for group in self.groups.values() {
            let mut mounted_volumes = Vec::new();
            for member in &group.members {
                mounted_volumes.extend(volumes.get(member).into_iter().flatten());
                let may_write = self.resources.get(member).is_some_and(|member| !member.agent.is_floating_address());
                if may_write && !mounted_volumes.is_empty() {
                    volumes.insert(member, mounted_volumes.clone());
                }
            }
        }
        volumes
    }

    /// The disks of a guest, or the disk of a volume.
    pub fn disks_of(&self, name: &ResourceId) -> impl Iterator<Item = (&DiskId, &GuestDisk)> + use<'_> {
        let guest_disks = self.guests.all.get(name).into_iter().flat_map(|guest| &guest.disks);
        let volume_disk = self.volumes.get(name).and_then(|volume| volume.disk.as_ref());
        guest_disks.chain(volume_disk.map(|(id, disk)| (id, disk)))
    }

    /// The disks of all guests and volumes, each with its resource.
    pub fn disks(&self) -> impl Iterator<Item = (&ResourceId, &DiskId, &GuestDisk)> {
        let names = self.guests.all.keys().chain(self.volumes.keys());
        names.flat_map(|name| self.disks_of(name).map(move |(id, disk)| (name, id, disk)))
    }
}
