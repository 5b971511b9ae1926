//! Checks VirtualMachine documents, and the disk images that they use.

use super::cloud_init::parse_address_with_prefix;
use super::domain::MAX_DISKS;
use super::{FirstVersionGuests, GuestDocument, custom_domain, disk_storage};
use crate::SourceFile;
use crate::check::node_needs::{address_owners, floating_address};
use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport, did_you_mean};
use crate::resolve::topology::ResourceTopology;
use crate::schema::guest::{DiskFormat, Firmware, RawDisk, RawImage, RawNetwork};
use crate::schema::raw::{RawCluster, RawName, has_key};
use crate::yaml::tree::SourceSpan;
use hafen_model::spec::guest::backup::{INCOMPLETE_BACKUP_SUFFIX, is_backup_name};
use hafen_model::spec::guest::{DiskLocation, GUEST_AGENT};
use hafen_model::{DiskId, Kind, Spec};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

/// The maximum length of a disk's name. The name becomes the disk's serial number, which has at most 20 characters.
const MAX_DISK_NAME_LEN: usize = 20;
/// The maximum length of a guest's name. The name is part of LVM volume names and of libvirt's socket paths, and both
/// have length limits.
const MAX_GUEST_NAME_LEN: usize = 63;
const MIN_BACKUP_INTERVAL: Duration = Duration::from_secs(60);

pub fn check(
    tree: &DocumentTree,
    topology: &ResourceTopology,
    files: &[&SourceFile],
    first_version_guests: &FirstVersionGuests,
    report: &mut FindingReport,
) {
    for (doc, raw) in tree.clusters() {
        check_images(doc, raw, report);
    }
    let mut first_use_locations = BTreeMap::new();
    for (doc, raw) in tree.guests() {
        let guest = GuestDocument::from_tree(tree, &doc.name, raw, first_version_guests);
        custom_domain::check(doc, &guest, files, report);
        super::user_data::check(doc, &guest, files, report);
        let first_use_locations = &mut first_use_locations;
        GuestChecker { tree, doc, guest, first_use_locations, report }.check_guest(topology);
    }
    for (doc, _) in tree.resources().filter(|(_, raw)| raw.agent == GUEST_AGENT) {
        if tree.find(Kind::VirtualMachine, &doc.name).is_none() {
            let message = format!("`{GUEST_AGENT}` needs a VirtualMachine document with the same name");
            let help = "replace this document with one of `kind: VirtualMachine`".to_owned();
            report.add(Code::BadAgent, doc.file, doc.span(&["agent"]), message, Some(help));
        }
    }
    let has_memory_capacity = tree.nodes().any(|(_, raw)| has_key(&raw.capacity, "memory"));
    if !has_memory_capacity
        && !tree.kinds_with_invalid_docs.contains(&Kind::Node)
        && let Some((doc, _)) = tree.guests().next()
    {
        let message = "no node sets `capacity.memory`, so a node can be given more virtual machines than fit";
        let help = "add the memory in MiB to each Node that runs guests: `capacity: { memory: 61440 }`".to_owned();
        report.add(Code::NoMemoryCapacity, doc.file, doc.span(&["memory"]), message, Some(help));
    }
}

/// The value of `cpu` for a name of QEMU or Proxmox.
fn intended_cpu_model(name: &str) -> Option<&'static str> {
    match name.to_ascii_lowercase().replace('_', "-").as_str() {
        "host" | "max" | "host-passthrough" => Some("host-passthrough"),
        "host-model" => Some("host-model"),
        "x86-64-v2" | "x86-64-v2-aes" => Some("x86-64-v2"),
        "x86-64-v3" => Some("x86-64-v3"),
        "x86-64-v4" => Some("x86-64-v4"),
        _ => None,
    }
}

/// Whether a string consists of groups of hex digits with these lengths.
fn is_grouped_hex(text: &str, separator: char, group_lengths: &[usize]) -> bool {
    text.split(separator).map(str::len).eq(group_lengths.iter().copied())
        && text.chars().all(|c| c == separator || c.is_ascii_hexdigit())
}

/// Refuses a guest that has the address of a node, of a fencing device or of a service.
pub fn check_spec(tree: &DocumentTree, spec: &Spec, report: &mut FindingReport) {
    let mut owner_by_address = address_owners(spec);
    for (name, resource) in &spec.resources {
        if let Some((_, address)) = floating_address(resource) {
            owner_by_address.insert(address, format!("the resource `{name}`"));
        }
    }
    for (doc, raw) in tree.guests() {
        for (index, card) in raw.networks.iter().flatten().enumerate() {
            // A VLAN is a network of its own, in which an address may be used again.
            if card.vlan.is_none()
                && let Some(network) = card.address.as_ref().and_then(|text| parse_address_with_prefix(&text.0))
                && let Some(owner) = owner_by_address.get(&network.addr())
            {
                let span = doc.span(&["networks", &index.to_string(), "address"]);
                let message = format!("{} is an address of {owner}", network.addr());
                let help = "give the guest an address of its own".to_owned();
                report.add(Code::DuplicateGuestId, doc.file, span, message, Some(help));
            }
        }
    }
}

fn check_images(doc: &ManifestDoc, raw: &RawCluster, report: &mut FindingReport) {
    for (name, image) in raw.images.iter().flatten() {
        if image.url.is_some() == image.file.is_some() {
            let span = doc.span(&["images", name]);
            let help = "write one of `url` and `file`".to_owned();
            report.add(Code::ContradictingFields, doc.file, span, "an image needs exactly one source", Some(help));
        }
        if image.url.as_ref().is_some_and(|url| !url.starts_with("https://") && !url.starts_with("http://")) {
            let span = doc.span(&["images", name, "url"]);
            let help = "begin it with `https://`, or write `file`".to_owned();
            report.add(Code::BadUrl, doc.file, span, "this is not a valid URL", Some(help));
        }
        check_image_checksum(doc, name, image, report);
    }
}

fn check_image_checksum(doc: &ManifestDoc, name: &str, image: &RawImage, report: &mut FindingReport) {
    let (digits, bits) = match (&image.sha256, &image.sha512) {
        (Some(digits), None) => (digits, 256),
        (None, Some(digits)) => (digits, 512),
        (sha256, _) => {
            let code = if sha256.is_some() { Code::ContradictingFields } else { Code::MissingField };
            let help = "write one of `sha256` and `sha512`".to_owned();
            return report.add(code, doc.file, doc.span(&["images", name]), "an image needs one checksum", Some(help));
        }
    };
    if !is_grouped_hex(&digits.0, ' ', &[bits / 4]) {
        let span = doc.span(&["images", name, &format!("sha{bits}")]);
        let help = format!("write the {} digits that `sha{bits}sum` prints", bits / 4);
        report.add(Code::WrongType, doc.file, span, format!("this is not a SHA-{bits} checksum"), Some(help));
    }
}

/// An identifier that only one guest may have.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum UniqueGuestIdentifier {
    Uuid(String),
    Mac(String),
    Device(String),
    Disk(DiskId),
    Address { address: IpAddr, bridge: String, vlan: Option<u16> },
}

impl fmt::Display for UniqueGuestIdentifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uuid(uuid) => write!(f, "the UUID {uuid}"),
            Self::Mac(mac) => write!(f, "the MAC {mac}"),
            Self::Device(path) => write!(f, "the device {path}"),
            Self::Disk(disk) => write!(f, "the disk {disk}"),
            Self::Address { address, bridge, .. } => write!(f, "the address {address} on {bridge}"),
        }
    }
}

pub(super) struct GuestChecker<'a, 'r> {
    tree: &'a DocumentTree,
    pub doc: &'a ManifestDoc,
    pub guest: GuestDocument<'a>,
    /// The source location (`PATH:LINE:COLUMN`) at which each UUID, MAC address and disk was first used.
    first_use_locations: &'a mut BTreeMap<UniqueGuestIdentifier, String>,
    report: &'a mut FindingReport<'r>,
}

impl GuestChecker<'_, '_> {
    pub fn add(&mut self, code: Code, span: SourceSpan, message: impl Into<String>, help: impl Into<String>) {
        self.report.add(code, self.doc.file, span, message, Some(help.into()));
    }

    fn check_guest(&mut self, topology: &ResourceTopology) {
        let Self { doc, guest, .. } = *self;
        if doc.name.len() > MAX_GUEST_NAME_LEN {
            let message = format!("the name of a virtual machine can have at most {MAX_GUEST_NAME_LEN} characters");
            self.add(Code::BadName, doc.name_span(), message, "shorten it");
        }
        if let Some((clone, _)) = topology.enclosing_clone(&doc.name) {
            let message = format!("the Clone `{clone}` would run this virtual machine more than once");
            self.add(Code::WrongReferenceKind, doc.name_span(), message, "write one VirtualMachine for each instance");
        }
        if let Some(RawName(cpu)) = &guest.raw.cpu
            && let Some(model) = intended_cpu_model(cpu)
            && model != cpu
        {
            let message = format!("libvirt has no CPU model `{cpu}`");
            self.add(Code::UnusableValue, doc.span(&["cpu"]), message, format!("write `{model}`"));
        }
        if !is_grouped_hex(&guest.uuid(), '-', &[8, 4, 4, 4, 12]) {
            self.add(
                Code::WrongType,
                doc.span(&["uuid"]),
                "this is not a valid UUID",
                "write what `virsh domuuid NAME` prints",
            );
        }
        self.check_identifier_unique(UniqueGuestIdentifier::Uuid(guest.uuid()), doc.span(&["uuid"]));
        for (index, (card, mac)) in guest.networks().enumerate() {
            self.check_addresses(index, card);
            let span = doc.span(&["networks", &index.to_string(), "mac"]);
            if !is_grouped_hex(&mac, ':', &[2; 6])
                || u8::from_str_radix(&mac[..2], 16).is_ok_and(|first_octet| first_octet & 1 == 1)
            {
                self.add(
                    Code::WrongType,
                    span,
                    "this is not a valid MAC address for a network card",
                    "write an address such as \"52:54:00:12:34:56\"",
                );
            }
            self.check_identifier_unique(UniqueGuestIdentifier::Mac(mac), span);
        }
        for (index, name) in guest.raw.cdrom.iter().flatten().enumerate() {
            self.check_image(name, doc.span(&["cdrom", &index.to_string()]));
        }
        if guest.raw.tpm == Some(true) && guest.first_disk_folder().is_none() {
            let message = "the TPM state needs shared storage, or it would be lost when the guest moves";
            self.add(Code::TpmWithoutSharedDir, doc.span(&["tpm"]), message, "give the guest a disk with `folder`");
        }
        if guest.raw.secure_boot == Some(true) && guest.raw.firmware != Some(Firmware::Uefi) {
            self.add(
                Code::ContradictingFields,
                doc.span(&["secureBoot"]),
                "Secure Boot needs UEFI",
                "add `firmware: Uefi`",
            );
        }
        self.check_login();
        self.check_backup();
        self.check_disks();
    }

    fn check_backup(&mut self) {
        let Some(backup) = &self.guest.raw.backup else { return };
        match backup.every {
            Some(every) if every.0 < MIN_BACKUP_INTERVAL => {
                self.add(
                    Code::OutOfRange,
                    self.doc.span(&["backup", "every"]),
                    "this is too often",
                    "write `1m` or more",
                );
            }
            None if backup.at.is_some() || backup.time_zone.is_some() => {
                let message = "this backup has a time, but no interval";
                self.add(Code::MissingField, self.doc.key_span(&["backup"]), message, "add `every: 24h`");
            }
            Some(_) | None => {}
        }
    }

    pub fn check_address_unique(&mut self, card: &RawNetwork, address: IpAddr, span: SourceSpan) {
        let id = UniqueGuestIdentifier::Address { address, bridge: card.bridge.0.clone(), vlan: card.vlan };
        self.check_identifier_unique(id, span);
    }

    /// Checks `restore` and `format`.
    fn check_disk_content(&mut self, name: &str, raw: &RawDisk) {
        let doc = self.doc;
        if let Some(path) = &raw.restore {
            let span = doc.span(&["disks", name, "restore"]);
            if raw.image.is_some() || raw.from.is_some() || raw.device.is_some() {
                let message = "a backup is restored only into a new, empty disk";
                self.add(Code::ContradictingFields, span, message, "remove `image`, `from` and `device`");
            } else if path.split('/').any(|part| part.ends_with(INCOMPLETE_BACKUP_SUFFIX)) {
                let help = "`hafen vm list -o json` shows the last complete backup";
                self.add(Code::BadDiskStorage, span, "this backup is incomplete", help);
            } else if path.trim_end_matches('/').rsplit('/').next().is_some_and(is_backup_name) {
                let help = format!("name one file in it, such as `{}/{name}.qcow2`", path.trim_end_matches('/'));
                self.add(Code::BadDiskStorage, span, "this is the directory of a backup", help);
            }
        }
        match (&raw.device, raw.format) {
            (None, Some(DiskFormat::Qcow2 | DiskFormat::Vmdk)) => {
                let help = "write `device: PATH` for an existing image, or remove `format`";
                self.add(
                    Code::ContradictingFields,
                    doc.span(&["disks", name, "format"]),
                    "hafen creates only raw disks",
                    help,
                );
            }
            (Some(path), None) if self.guest.raw.domain.is_none() => {
                for format in [DiskFormat::Qcow2, DiskFormat::Vmdk] {
                    if path.ends_with(&format!(".{}", format.driver_type())) {
                        let message = format!("this {} file would be opened as a raw disk", format.driver_type());
                        let span = doc.span(&["disks", name, "device"]);
                        self.add(Code::UndeclaredDiskFormat, span, message, format!("add `format: {format:?}`"));
                    }
                }
            }
            _ => {}
        }
    }

    fn check_disks(&mut self) {
        let Self { doc, guest, .. } = *self;
        for (name, raw) in guest.raw.disks.iter().flatten() {
            self.check_disk(name, raw);
            self.check_disk_content(name, raw);
        }
        let disks = guest.disks();
        if disks.len() > MAX_DISKS {
            let message = format!("a virtual machine can have at most {MAX_DISKS} disks");
            self.add(Code::OutOfRange, doc.key_span(&["disks"]), message, "use fewer, larger disks");
        }
        if guest.eligible_nodes().is_some_and(|eligible_nodes| eligible_nodes.is_empty()) {
            let message = "no node has all volumes of this virtual machine";
            self.add(Code::BadDiskStorage, doc.key_span(&["disks"]), message, "give them the same `nodes`");
        }
        let is_fencing_enabled = guest.cluster.and_then(|raw| raw.fencing.as_ref()?.enabled).unwrap_or(true);
        for (name, id, disk) in disks {
            let span = doc.key_span(&["disks", name]);
            match &disk.location {
                DiskLocation::Device(path) => {
                    self.check_identifier_unique(UniqueGuestIdentifier::Device(path.clone()), span)
                }
                DiskLocation::Folder(_) | DiskLocation::Volume { .. } | DiskLocation::Rbd(_) => {
                    self.check_identifier_unique(UniqueGuestIdentifier::Disk(id), span)
                }
            }
            if disk.location.is_drbd_pair() && !is_fencing_enabled {
                let message = "a disk on two nodes needs fencing";
                self.add(Code::DrbdWithoutFencing, span, message, "remove `fencing.enabled: false` from the Cluster");
            }
        }
    }

    fn check_disk(&mut self, name: &str, raw: &RawDisk) {
        let doc = self.doc;
        let key_span = doc.key_span(&["disks", name]);
        let has_valid_chars = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
        if !has_valid_chars || !(1..=MAX_DISK_NAME_LEN).contains(&name.len()) {
            let help = format!("write up to {MAX_DISK_NAME_LEN} lowercase letters and digits");
            self.add(Code::BadName, key_span, format!("`{name}` is not a valid disk name"), help);
        }
        if let Some(image) = &raw.image {
            self.check_image(image, doc.span(&["disks", name, "image"]));
        }
        for (index, node) in raw.nodes.iter().flatten().enumerate() {
            if self.tree.find(Kind::Node, &node.0).is_none() && !self.tree.has_unreadable_documents {
                let span = doc.span(&["disks", name, "nodes", &index.to_string()]);
                self.add(
                    Code::UnknownReference,
                    span,
                    format!("there is no node `{}`", node.0),
                    "write the name of a Node",
                );
            }
        }
        match disk_storage(raw) {
            None => {
                let help = "write one of `folder`, `volume`, `rbd` and `device`";
                self.add(
                    Code::BadDiskStorage,
                    key_span,
                    format!("the disk `{name}` needs exactly one storage location"),
                    help,
                );
            }
            Some(DiskLocation::Volume { nodes, .. })
                if !matches!(nodes.len(), 1 | 2) || nodes.get(1) == nodes.first() =>
            {
                self.add(
                    Code::BadDiskStorage,
                    key_span,
                    "a volume must be on one or two nodes",
                    "write `nodes: [n1, n2]`",
                );
            }
            Some(storage) if storage.nodes().is_empty() && raw.nodes.is_some() => {
                let help = "write a Location to keep the guest on certain nodes";
                self.add(
                    Code::ContradictingFields,
                    doc.span(&["disks", name, "nodes"]),
                    "`nodes` is allowed only with `volume`",
                    help,
                );
            }
            Some(DiskLocation::Device(_)) if raw.size.is_some() || raw.image.is_some() || raw.from.is_some() => {
                let message = "a `device` is used unchanged; hafen does not create, resize or fill it";
                self.add(
                    Code::ContradictingFields,
                    doc.span(&["disks", name, "device"]),
                    message,
                    "remove `size`, `image` and `from`",
                );
            }
            Some(DiskLocation::Device(_)) => {}
            Some(_) if raw.size.is_none() && raw.image.is_none() && raw.from.is_none() && raw.restore.is_none() => {
                self.add(
                    Code::MissingField,
                    key_span,
                    format!("the disk `{name}` has no size"),
                    "add `size` or `image`",
                );
            }
            Some(_) => {}
        }
    }

    fn check_image(&mut self, RawName(name): &RawName, span: SourceSpan) {
        let Some(cluster) = self.guest.cluster else { return };
        if has_key(&cluster.images, name) {
            return;
        }
        let image_names = cluster.images.iter().flat_map(BTreeMap::keys).map(String::as_str);
        let help = did_you_mean(name, image_names)
            .unwrap_or_else(|| format!("add to the Cluster: `images: {{ {name}: {{ url: URL, sha256: DIGEST }} }}`"));
        self.add(Code::UnknownImage, span, format!("there is no image `{name}`"), help);
    }

    fn check_identifier_unique(&mut self, id: UniqueGuestIdentifier, span: SourceSpan) {
        if let Some(first_location) = self.first_use_locations.get(&id) {
            let message = format!("{id} is already used at {first_location}");
            self.add(Code::DuplicateGuestId, span, message, "change one of them");
        } else {
            self.first_use_locations.insert(id, self.report.format_location(self.doc.file, span));
        }
    }
}
