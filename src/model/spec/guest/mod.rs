//! The settings of guests. A VirtualMachine document expands to a Resource, and these types hold the settings that a
//! Resource has no field for.
//!
//! These types are stored as JSON (`state::sections`), so a new field needs only a default value for old data to stay
//! readable. It must be omitted while it has that default, so that older nodes store the same bytes.

pub mod backup;

use crate::{AgentRef, Digest, DiskId, NodeId, ParseError, ParseErrorKind, ResourceId};
use backup::BackupPolicy;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// The resource agent of every guest. It is built into the daemon.
pub const GUEST_AGENT: &str = "ocf:hafen:VirtualMachine";
/// The directory for the rendered domain XML and cloud-init data of guests.
pub const GUEST_FILES_DIR: &str = "/run/hafen-vm";
/// The directory for downloaded images and generated CD-ROMs. libvirt's security profiles let guests read from here.
pub const GUEST_MEDIA_DIR: &str = "/var/lib/libvirt/images/hafen";

impl AgentRef {
    pub fn is_guest(&self) -> bool {
        matches!(self, Self::Ocf { provider, name } if provider == "hafen" && name == "VirtualMachine")
    }
}

/// All guests of a commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GuestSpecs {
    /// The settings of each guest, by its name.
    pub all: BTreeMap<ResourceId, Arc<Guest>>,
    /// The names of the disk images that the Cluster document defines.
    pub images: Vec<String>,
    pub network: GuestNetwork,
}

impl GuestSpecs {
    /// A feature of these guests that nodes below feature level 4 do not have.
    pub fn feature_of_level_4(&self) -> Option<&'static str> {
        self.all.values().find_map(|guest| guest.feature_of_level_4())
    }
}

/// How hosts reach each other for replication and live migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GuestNetwork {
    /// Which network is used, as an index into each node's list of addresses.
    pub link: usize,
    pub connect: Connect,
    /// The TCP port for the first DRBD-replicated disk. Each further disk takes the next free port.
    pub first_port: u16,
}

impl Default for GuestNetwork {
    fn default() -> Self {
        Self { link: 0, connect: Connect::Ssh, first_port: 7900 }
    }
}

/// How one libvirt daemon connects to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Connect {
    /// Connect over SSH as root, with the host's SSH key.
    Ssh,
    /// Connect over TLS with libvirt's certificates. The guest's memory is then encrypted during migration too.
    Tls,
    /// Connect over plain TCP, without encryption.
    Tcp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Guest {
    pub uuid: String,
    pub memory: SizeMib,
    pub cpus: u32,
    pub disks: BTreeMap<DiskId, GuestDisk>,
    pub bridges: Vec<String>,
    pub cdroms: Vec<DiskImage>,
    pub cloud_init: bool,
    /// The directory in which the guest's emulated TPM stores its state.
    pub tpm: Option<String>,
    /// Whether the libvirt domain XML comes from the admin's own template. It may then have disks that `disks` does not
    /// list.
    #[serde(rename = "own_domain")]
    pub has_custom_domain: bool,
    pub shutdown_timeout: Duration,
    /// The digest of the libvirt domain XML. A running guest keeps the XML that it was started with.
    #[serde(rename = "domain")]
    pub domain_digest: Digest,
    #[serde(skip_serializing_if = "HardwareVersion::is_first")]
    pub hardware_version: HardwareVersion,
    /// None if the guest's CD-ROMs change only at its next start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cd_drives: Option<CdDrives>,
    /// The digest of the vendor data with which cloud-init creates the user of `login`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login_digest: Option<Digest>,
    /// The digest of the network configuration with which cloud-init sets fixed addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub addresses_digest: Option<Digest>,
    /// Read this from the target, because a change applies to a running guest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupPolicy>,
}

/// The set of defaults for a guest's virtual hardware. A guest keeps its version when hafen is upgraded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum HardwareVersion {
    #[default]
    V1,
    V2,
}

impl HardwareVersion {
    pub fn is_first(&self) -> bool {
        *self == Self::V1
    }

    pub fn number(self) -> u8 {
        match self {
            Self::V1 => 1,
            Self::V2 => 2,
        }
    }
}

/// The CD drives of a guest whose media can be changed while it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CdDrives {
    pub count: usize,
    /// The digest of the domain XML without its CD drives.
    pub other_hardware: Digest,
}

/// The names of the CD drives in a generated domain, in the order of [`Guest::cdroms`].
pub const CD_DRIVE_NAMES: [&str; 5] = ["sdu", "sdv", "sdw", "sdx", "sdy"];

impl Guest {
    fn feature_of_level_4(&self) -> Option<&'static str> {
        let mut images = self.disks.values().filter_map(|disk| disk.image.as_ref()).chain(&self.cdroms);
        if images.any(|image| image.sha256.is_empty()) {
            return Some("`sha512` or `restore`");
        }
        if self.login_digest.is_some() || self.addresses_digest.is_some() {
            return Some("`login` or `address` in a VirtualMachine");
        }
        if self.backup.is_some() {
            return Some("`backup`");
        }
        (!self.hardware_version.is_first()).then_some("`hardwareVersion: 2`")
    }

    /// The CD-ROMs of these settings, if they differ from those of `running_guest` and fit into its drives.
    pub fn cdroms_to_insert(&self, running_guest: &Self) -> Option<&[DiskImage]> {
        let do_fit = self.cd_drives.is_some() && self.cdroms.len() <= running_guest.cd_drives?.count;
        (do_fit && self.cdroms != running_guest.cdroms).then_some(&self.cdroms)
    }

    /// Whether the domain differs from that of `running_guest` in more than media that fit into its drives.
    fn has_other_hardware_than(&self, running_guest: &Self) -> bool {
        match (self.cd_drives, running_guest.cd_drives) {
            (Some(drives), Some(running_drives)) => {
                drives.other_hardware != running_drives.other_hardware || drives.count > running_drives.count
            }
            _ => self.domain_digest != running_guest.domain_digest,
        }
    }

    /// Whether the guest has a disk at this path, whatever the disk's name is.
    pub fn has_disk_at(&self, path: &str) -> bool {
        self.disks.iter().any(|(id, disk)| disk.location.source_path(id) == path)
    }

    /// Describes the changes that take effect at the guest's next start. `running_guest` has the settings with which it
    /// was started. Returns `None` if nothing has changed.
    pub fn pending_changes(&self, running_guest: &Self) -> Option<String> {
        let mut changes = Vec::new();
        if self.memory != running_guest.memory {
            changes.push(format!("{} of memory", self.memory));
        }
        if self.cpus != running_guest.cpus {
            changes.push(format!("{} CPU{}", self.cpus, if self.cpus == 1 { "" } else { "s" }));
        }
        if !self.disks.keys().eq(running_guest.disks.keys()) {
            changes.push("a changed list of disks".into());
        }
        if self.addresses_digest != running_guest.addresses_digest {
            changes.push("changed addresses".into());
        }
        if changes.is_empty() && self.has_other_hardware_than(running_guest) {
            changes.push("a changed libvirt domain definition".into());
        }
        if changes.is_empty() { None } else { Some(changes.join(", ")) }
    }

    pub fn replicated_disks(&self) -> impl Iterator<Item = &DiskId> {
        self.disks.iter().filter(|(_, disk)| disk.location.is_drbd_pair()).map(|(id, _)| id)
    }

    /// Whether this guest and `other` use the same disk.
    pub fn shares_a_disk(&self, other: &Self) -> bool {
        self.disks.iter().any(|(id, disk)| match disk.location {
            DiskLocation::Device(_) => other.disks.values().any(|other_disk| other_disk.location == disk.location),
            DiskLocation::Folder(_) | DiskLocation::Volume { .. } | DiskLocation::Rbd(_) => {
                other.disks.contains_key(id)
            }
        })
    }
}

/// The path of a guest's rendered libvirt domain XML.
pub fn domain_path(guest: &str) -> String {
    format!("{GUEST_FILES_DIR}/{guest}.xml")
}

/// The path of a guest's rendered cloud-init user data.
pub fn user_data_path(guest: &str) -> String {
    format!("{GUEST_FILES_DIR}/{guest}.user-data")
}

/// The path of the cloud-init vendor data that `login` gives.
pub fn vendor_data_path(guest: &str) -> String {
    format!("{GUEST_FILES_DIR}/{guest}.vendor-data")
}

/// The path of the cloud-init network configuration that the addresses in `networks` give.
pub fn network_config_path(guest: &str) -> String {
    format!("{GUEST_FILES_DIR}/{guest}.network-config")
}

/// The path of the ISO image from which a guest's cloud-init reads its data.
pub fn cloud_init_seed_path(guest: &str) -> String {
    format!("{GUEST_MEDIA_DIR}/{guest}.seed.iso")
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestDisk {
    #[serde(rename = "place")]
    pub location: DiskLocation,
    /// The minimum size of the disk. None: the size of its image.
    pub size: Option<SizeMib>,
    pub image: Option<DiskImage>,
}

/// Where a disk is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskLocation {
    /// A raw file in this directory.
    Folder(String),
    /// An LVM logical volume in this volume group. It is on one node, or on two nodes between which DRBD replicates it.
    Volume { group: String, nodes: Vec<NodeId> },
    /// An RBD image in this Ceph pool.
    Rbd(String),
    /// A file or block device that hafen never creates, resizes or deletes.
    Device(String),
}

impl DiskLocation {
    /// The nodes that store a disk replica. Empty for shared storage, which all nodes can reach.
    pub fn nodes(&self) -> &[NodeId] {
        match self {
            Self::Volume { nodes, .. } => nodes,
            Self::Folder(_) | Self::Rbd(_) | Self::Device(_) => &[],
        }
    }

    pub fn is_accessible_from(&self, node: &NodeId) -> bool {
        self.nodes().is_empty() || self.nodes().contains(node)
    }

    pub fn is_drbd_pair(&self) -> bool {
        self.nodes().len() == 2
    }

    /// The other node of a DRBD-replicated disk. Returns `None` if the disk is not replicated or `node` does not store
    /// it.
    pub fn peer_of(&self, node: &NodeId) -> Option<&NodeId> {
        if !self.nodes().contains(node) {
            return None;
        }
        self.nodes().iter().find(|other| *other != node)
    }

    /// The source of the disk in the guest's domain XML: a path, or `POOL/IMAGE` for Ceph.
    pub fn source_path(&self, disk: &DiskId) -> String {
        match self {
            Self::Folder(dir) => format!("{dir}/{disk}.raw"),
            // This is a symbolic link to the DRBD device, because the manifests do not know the device's minor number.
            Self::Volume { .. } if self.is_drbd_pair() => device_link_path(disk),
            Self::Volume { group, .. } => format!("/dev/{group}/hafen-{disk}"),
            Self::Rbd(pool) => format!("{pool}/hafen-{disk}"),
            Self::Device(path) => path.clone(),
        }
    }
}

/// The symbolic link to the device of a disk, if the kernel chooses that device's name.
pub fn device_link_path(disk: &DiskId) -> String {
    format!("/dev/hafen/{disk}")
}

impl fmt::Display for DiskLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(dir) => write!(f, "in {dir}"),
            Self::Volume { group, nodes } => {
                write!(f, "in {group} on {}", nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(" and "))
            }
            Self::Rbd(pool) => write!(f, "in the pool {pool}"),
            Self::Device(path) => write!(f, "at {path}"),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskImage {
    /// A URL, or an absolute path on the hosts.
    pub from: String,
    /// Empty if the image has no checksum of this kind. Use [`Self::checksum`].
    pub sha256: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha512: Option<String>,
}

/// The checksum of an image, in lowercase hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Checksum<'a> {
    Sha256(&'a str),
    Sha512(&'a str),
}

impl DiskImage {
    /// None for a backup that is restored.
    pub fn checksum(&self) -> Option<Checksum<'_>> {
        match &self.sha512 {
            Some(digits) => Some(Checksum::Sha512(digits)),
            None => (!self.sha256.is_empty()).then_some(Checksum::Sha256(&self.sha256)),
        }
    }

    pub fn is_backup(&self) -> bool {
        self.checksum().is_none()
    }

    /// The path at which a host stores the image after it has verified the checksum. A backup is read where it is.
    pub fn path(&self) -> String {
        match self.checksum() {
            Some(Checksum::Sha256(digits) | Checksum::Sha512(digits)) => format!("{GUEST_MEDIA_DIR}/{digits}"),
            None => self.from.clone(),
        }
    }
}

/// A size in MiB.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SizeMib(pub u64);

impl SizeMib {
    const UNITS: [(&str, u64); 3] = [("TiB", 1 << 20), ("GiB", 1 << 10), ("MiB", 1)];
    /// The largest allowed size: 1 PiB, which is DRBD's limit.
    const MAX_MIB: u64 = 1 << 30;

    /// Converts bytes to MiB, rounding up.
    pub fn from_bytes_ceil(bytes: u64) -> Self {
        Self(bytes.div_ceil(1 << 20))
    }

    /// Reads the text and the `unit` of an element such as libvirt's `<memory>`. The default unit is KiB.
    pub fn from_libvirt(number: &str, unit: Option<&str>) -> Option<Self> {
        let unit = unit.unwrap_or("k").to_ascii_lowercase();
        let exponent = "bkmgt".find(unit.chars().next()?)? as u32;
        // `KB` is decimal; `K` and `KiB` are binary.
        let unit_base: u64 = if unit.len() == 2 { 1_000 } else { 1_024 };
        number.trim().parse::<u64>().ok()?.checked_mul(unit_base.pow(exponent)).map(Self::from_bytes_ceil)
    }

    /// This size in whole GiB if it is large, for display.
    pub fn rounded_down(self) -> Self {
        const GIB: u64 = 1 << 10;
        if self.0 >= 10 * GIB { Self(self.0 / GIB * GIB) } else { self }
    }

    pub fn bytes(self) -> u64 {
        self.0 << 20
    }
}

impl fmt::Display for SizeMib {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (unit, mib_per_unit) in Self::UNITS {
            if self.0 >= mib_per_unit && self.0.is_multiple_of(mib_per_unit) {
                return f.pad(&format!("{}{unit}", self.0 / mib_per_unit));
            }
        }
        f.pad("0MiB")
    }
}

impl FromStr for SizeMib {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        for (unit, mib_per_unit) in Self::UNITS {
            if let Some(digits) = text.strip_suffix(unit)
                && digits.bytes().all(|byte| byte.is_ascii_digit())
                && let Ok(count) = digits.parse::<u64>()
                && let mib @ 1..=Self::MAX_MIB = count.saturating_mul(mib_per_unit)
            {
                return Ok(Self(mib));
            }
        }
        Err(ParseError::new(ParseErrorKind::Size, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_round_trips_through_its_text() {
        for text in ["1MiB", "1536MiB", "2GiB", "1024TiB"] {
            assert_eq!(text.parse::<SizeMib>().unwrap().to_string(), text);
        }
        for text in ["", "2", "2G", "2GB", "2 GiB", "1.5GiB", "+2GiB", "0MiB", "1025TiB", "99999999999999999999TiB"] {
            assert!(text.parse::<SizeMib>().is_err(), "{text}");
        }
    }
}
