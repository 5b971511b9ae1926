//! Checks each entry of `volumes` by itself, and the parameters of a written reservation.

use super::{VolumeEntry, entries};
use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::file_sets::parse_mode;
use crate::schema::raw::RawResource;
use hafen_model::Kind;
use hafen_model::spec::exclusive::block_device_path;
use hafen_model::spec::guest::{DiskLocation, SizeMib};
use hafen_model::spec::storage::reservation::{RESERVATION_AGENT, split_devices};
use hafen_model::spec::storage::{FileSystemType, VOLUME_AGENT, is_unstable_device_name};
use std::collections::BTreeSet;

/// The name of a disk is a part of that of its logical volume, which is limited together with its group.
const MAX_DISK_ID_LEN: usize = 60;
const MIN_EXT4_SIZE: SizeMib = SizeMib(16);
const MIN_XFS_SIZE: SizeMib = SizeMib(300);

const STORAGE_FIELDS: [&str; 4] = ["volume", "device", "rbd", "source"];
/// The fields that go only with some kinds of storage.
const DEPENDENT_FIELDS: [(&str, &[&str]); 7] = [
    ("size", &["volume", "rbd"]),
    ("sharedGroup", &["device"]),
    ("reserve", &["device"]),
    ("from", &["volume", "device", "rbd"]),
    ("owner", &["volume", "device", "rbd"]),
    ("group", &["volume", "device", "rbd"]),
    ("mode", &["volume", "device", "rbd"]),
];
const FILE_SYSTEM_FIELDS: [&str; 6] = ["type", "options", "owner", "group", "mode", "initial"];

pub fn check(tree: &DocumentTree, report: &mut FindingReport) {
    let entries = entries(tree);
    for (doc, entry) in entries.iter().filter(|(doc, _)| doc.spec.is_some()) {
        VolumeChecker { tree, doc, entry, report }.check();
    }
    let names = BTreeSet::from_iter(entries.iter().map(|(_, entry)| entry.name()));
    for (doc, raw) in tree.resources() {
        if raw.agent == VOLUME_AGENT && !names.contains(&doc.name) {
            let help = "write `volumes` in the service instead".to_owned();
            report.add(
                Code::BadAgent,
                doc.file,
                doc.span(&["agent"]),
                format!("only hafen uses `{VOLUME_AGENT}`"),
                Some(help),
            );
        }
        if raw.agent == RESERVATION_AGENT {
            check_reservation(doc, raw, report);
        }
    }
}

fn check_reservation(doc: &ManifestDoc, raw: &RawResource, report: &mut FindingReport) {
    let params = Vec::from_iter(raw.params.iter().flatten().map(|(name, value)| (name.as_str(), value.0.as_str())));
    let devices = match params[..] {
        [("vgname", group)] if crate::names::is_valid_name(group) => return,
        [("devices", list)] => split_devices(list),
        _ => Vec::new(),
    };
    let span = doc.span(&["params", "devices"]);
    if devices.is_empty() || devices.iter().any(|device| !device.starts_with("/dev/")) {
        let help = "write `params: { devices: PATH }`, with commas between several, or `params: { vgname: GROUP }`";
        report.add(
            Code::BadVolume,
            doc.file,
            span,
            "a reservation needs its disks, and nothing else",
            Some(help.into()),
        );
    }
    for device in devices.iter().filter(|device| is_unstable_device_name(device)) {
        report.add(
            Code::UnstableDeviceName,
            doc.file,
            span,
            unstable_name_message(device),
            Some(STABLE_NAME_HELP.into()),
        );
    }
}

const STABLE_NAME_HELP: &str = "write its name from `ls -l /dev/disk/by-id`";

fn unstable_name_message(device: &str) -> String {
    format!("{device} can be another disk on another node, or after a reboot")
}

struct VolumeChecker<'a, 'r> {
    tree: &'a DocumentTree,
    doc: &'a ManifestDoc,
    entry: &'a VolumeEntry<'a>,
    report: &'a mut FindingReport<'r>,
}

impl VolumeChecker<'_, '_> {
    /// The finding points at `field`, or at the name of the volume if that field is not written.
    fn add(&mut self, code: Code, field: &str, message: impl Into<String>, help: impl Into<String>) {
        let key = self.entry.key;
        let span = if self.has(field) {
            self.doc.span(&["volumes", key, field])
        } else {
            self.doc.key_span(&["volumes", key])
        };
        self.report.add(code, self.doc.file, span, message, Some(help.into()));
    }

    fn has(&self, field: &str) -> bool {
        self.entry.node.get(field).is_some()
    }

    fn check(&mut self) {
        let key = self.entry.key;
        if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit()) {
            self.add(
                Code::BadName,
                "",
                format!("`{key}` is not a valid name of a volume"),
                "write lowercase letters and digits",
            );
        }
        if self.entry.name().len().max(self.entry.disk_id().as_str().len()) > MAX_DISK_ID_LEN {
            let message =
                format!("the names of a service and its volume can have {MAX_DISK_ID_LEN} characters together");
            self.add(Code::BadName, "from", message, "shorten one of them");
        }
        let [storage] = Vec::from_iter(STORAGE_FIELDS.into_iter().filter(|field| self.has(field)))[..] else {
            let message = format!("the volume `{key}` needs exactly one kind of storage");
            return self.add(Code::BadVolume, "", message, "write one of `volume`, `device`, `rbd` and `source`");
        };
        for (field, kinds) in DEPENDENT_FIELDS {
            if self.has(field) && !kinds.contains(&storage) {
                self.add(Code::BadVolume, field, format!("`{field}` does not go with `{storage}`"), "remove it");
            }
        }
        self.check_path();
        self.check_group();
        self.check_initial_content();
        match self.entry.location() {
            Some(location) => self.check_block_volume(storage, &location),
            None => self.check_source(),
        }
    }

    fn check_group(&mut self) {
        let name = self.entry.name();
        if self.entry.service.group_members().any(|member| member == name) {
            let help = format!("remove `{name}` from `members`; it starts before its service anyway");
            self.add(Code::BadVolume, "", "a volume cannot be in the Group of its service", help);
        }
    }

    fn check_path(&mut self) {
        let Some(path) = &self.entry.raw.path else {
            let is_replicated = self.entry.location().is_some_and(|location| location.is_drbd_pair());
            if !is_replicated || FILE_SYSTEM_FIELDS.iter().any(|field| self.has(field)) {
                self.add(
                    Code::MissingField,
                    "path",
                    "the volume has no `path`",
                    "add the directory in which the service keeps its data",
                );
            }
            return;
        };
        if path.split('/').any(|part| part == "..") || path.contains(char::is_control) {
            self.add(
                Code::BadPath,
                "path",
                "a path must not contain `..` or control characters",
                "write the plain path",
            );
        }
        if self.entry.raw.mode.as_ref().is_some_and(|mode| parse_mode(&mode.0).is_none()) {
            self.add(Code::BadVolume, "mode", "this is not a mode", "write it in octal, as in `\"0750\"`");
        }
    }

    fn check_initial_content(&mut self) {
        let volume = self.entry.to_volume();
        let Some(node) = volume.copy_source() else { return };
        let nodes = self.entry.service.nodes();
        let is_unknown = self.tree.find(Kind::Node, node.as_str()).is_none() && !self.tree.has_unreadable_documents;
        if self.has("source") {
            let help = "copy the files yourself, and write `initial: Empty`";
            self.add(Code::BadVolume, "initial", "hafen copies nothing to a network file system", help);
        } else if is_unknown || (!nodes.is_empty() && !nodes.contains(node)) {
            let message = format!("`{node}` is not a node of `{}`", volume.service);
            self.add(Code::UnknownReference, "initial", message, "name the eligible node that has the files");
        }
    }

    fn check_source(&mut self) {
        if self
            .entry
            .raw
            .options
            .iter()
            .flat_map(|options| options.split(','))
            .any(|option| matches!(option.trim(), "bg" | "nofail"))
        {
            self.add(
                Code::BadVolume,
                "options",
                "the service could start without its mount",
                "remove `bg` and `nofail`",
            );
        }
        let source = self.entry.raw.source.as_deref().unwrap_or_default();
        let kind = self.entry.file_system_type();
        if block_device_path(source).is_some() || FileSystemType::from_name(kind).is_some() {
            self.add(
                Code::BadVolume,
                "source",
                "this is not a network file system",
                "write `device` instead of `source`",
            );
        } else if source.is_empty() || source.starts_with('-') || (kind.starts_with("nfs") && !source.contains(":/")) {
            self.add(
                Code::BadVolume,
                "source",
                "this is not the address of a share",
                "write it as in `nas:/export/data`, or add `type: none, options: bind` for a directory",
            );
        }
    }

    fn check_block_volume(&mut self, storage: &str, location: &DiskLocation) {
        let service = self.entry.service;
        if service.clone.is_some() {
            let message = format!("the clone of `{}` would use one disk on several nodes", service.name);
            self.add(Code::BadVolume, storage, message, "remove the Clone, or use a network file system as `source`");
        }
        let kind = FileSystemType::from_name(self.entry.file_system_type());
        if kind.is_none() {
            self.add(Code::BadVolume, "type", "a volume on a disk has ext4 or XFS", "write `ext4` or `xfs`");
        }
        if let DiskLocation::Device(device) = location {
            return self.check_device(device);
        }
        let min_size = if kind == Some(FileSystemType::Xfs) { MIN_XFS_SIZE } else { MIN_EXT4_SIZE };
        match self.entry.raw.size {
            None => self.add(Code::MissingField, "size", "the volume has no `size`", "add one, as in `size: 20GiB`"),
            Some(size) if size.0 < min_size => {
                self.add(Code::OutOfRange, "size", "this is too small", format!("write `{min_size}` or more"))
            }
            Some(_) => {}
        }
        if matches!(location, DiskLocation::Volume { nodes, .. } if !matches!(nodes.len(), 1 | 2)) {
            let help = format!("list them in `{}`, as in `nodes: [n1, n2]`", service.name);
            self.add(Code::BadVolume, storage, "a logical volume must be on one or two named nodes", help);
        }
        if location.is_drbd_pair()
            && self.tree.cluster().and_then(|cluster| cluster.fencing.as_ref()?.enabled) == Some(false)
        {
            self.add(
                Code::DrbdWithoutFencing,
                storage,
                "a disk on two nodes needs fencing",
                "remove `fencing.enabled: false` from the Cluster",
            );
        }
    }

    fn check_device(&mut self, device: &str) {
        if !device.starts_with("/dev/") {
            let help = match block_device_path(device) {
                Some(path) => format!("write `{path}`"),
                None => format!("{STABLE_NAME_HELP}, or `source` for a network file system"),
            };
            self.add(Code::BadVolume, "device", "this is not the path of a block device", help);
        } else if device.starts_with("/dev/hafen/") || device.contains("/hafen-") {
            self.add(
                Code::BadVolume,
                "device",
                "hafen manages this disk",
                "write `volume` or `rbd`, and name the disk in `from`",
            );
        } else if is_unstable_device_name(device) {
            self.add(Code::UnstableDeviceName, "device", unstable_name_message(device), STABLE_NAME_HELP);
        } else if let Some(group) = self.entry.raw.shared_group.as_ref().map(|group| &group.0)
            && !device.starts_with(&format!("/dev/{group}/"))
        {
            self.add(
                Code::BadVolume,
                "device",
                format!("this is not a logical volume of `{group}`"),
                format!("write `/dev/{group}/NAME`"),
            );
        }
    }
}
