//! Handles VirtualMachine documents. `expand` generates their Resources, `domain` their libvirt XML, and
//! `cloud_init` their logins and addresses. `check` and `custom_domain` validate them. This file converts them to [`GuestSpecs`].

pub mod check;
mod cloud_init;
mod custom_domain;
mod domain;
pub mod expand;
#[cfg(test)]
mod tests;
mod user_data;

use super::document::DocumentTree;
use super::schema::guest::{
    DiskFormat, OperatingSystem, RawBackup, RawDisk, RawHosts, RawImage, RawNetwork, RawVirtualMachine,
};
use super::schema::raw::{RawCluster, RawName};
use crate::SourceFile;
use crate::templates::file_index_of;
use hafen_files::resolve_relative_path;
use hafen_model::spec::guest::backup::{BackupPolicy, BackupSchedule};
use hafen_model::spec::guest::{
    DiskImage, DiskLocation, Guest, GuestDisk, GuestNetwork, GuestSpecs, HardwareVersion, domain_path,
};
use hafen_model::{Digest, DiskId, FileSets, NodeId, ResourceId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(90);
const DEFAULT_BACKUPS_KEPT: u16 = 7;

/// The guests that get `hardwareVersion: 1` unless their document names a version. Only a cluster knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum FirstVersionGuests {
    #[default]
    None,
    Named(BTreeSet<ResourceId>),
    /// The cluster may have nodes that know no other version.
    All,
}

impl FirstVersionGuests {
    fn contains(&self, name: &str) -> bool {
        match self {
            Self::None => false,
            Self::Named(names) => names.contains(name),
            Self::All => true,
        }
    }
}

/// A VirtualMachine document, together with the Cluster document that provides its images and the cluster name.
#[derive(Clone, Copy)]
struct GuestDocument<'a> {
    name: &'a str,
    raw: &'a RawVirtualMachine,
    cluster_name: &'a str,
    cluster: Option<&'a RawCluster>,
    hardware_version: HardwareVersion,
}

fn hardware_version(name: &str, raw: &RawVirtualMachine, first_version_guests: &FirstVersionGuests) -> HardwareVersion {
    match raw.hardware_version {
        Some(1) => HardwareVersion::V1,
        None if first_version_guests.contains(name) => HardwareVersion::V1,
        Some(_) | None => HardwareVersion::V2,
    }
}

/// The index and the text of the template that the file `manifest` names by `path`.
fn read_template(files: &[&SourceFile], manifest: usize, path: &str) -> Option<(usize, String)> {
    let index = file_index_of(files, &resolve_relative_path(&files.get(manifest)?.path, path)?)?;
    Some((index, files[index].text()?))
}

impl<'a> GuestDocument<'a> {
    fn from_tree(
        tree: &'a DocumentTree,
        name: &'a str,
        raw: &'a RawVirtualMachine,
        first_version_guests: &FirstVersionGuests,
    ) -> Self {
        let cluster = tree.clusters().next();
        let cluster_name = cluster.map_or("", |(doc, _)| doc.name.as_str());
        let hardware_version = hardware_version(name, raw, first_version_guests);
        Self { name, raw, cluster_name, cluster: cluster.map(|(_, raw)| raw), hardware_version }
    }

    fn hosts(&self) -> Option<&'a RawHosts> {
        self.cluster?.hosts.as_ref()
    }

    fn is_windows(&self) -> bool {
        self.raw.os == Some(OperatingSystem::Windows)
    }

    fn has_fixed_address(&self) -> bool {
        self.raw.networks.iter().flatten().any(|card| card.address.is_some())
    }

    fn has_generated_seed_files(&self) -> bool {
        self.raw.login.is_some() || self.has_fixed_address()
    }

    /// Whether the guest gets a seed, the image from which cloud-init reads its settings.
    fn has_seed(&self) -> bool {
        self.raw.cloud_init.is_some() || self.has_generated_seed_files()
    }

    /// The format of a disk. None for a `device` whose document names none.
    fn declared_format(&self, disk_name: &str) -> Option<DiskFormat> {
        let disk = self.raw.disks.as_ref()?.get(disk_name)?;
        if disk.device.is_some() { disk.format } else { Some(DiskFormat::Raw) }
    }

    /// QEMU refuses to migrate a guest with a vmdk disk, and hafen one with a TPM.
    fn is_migratable_by_default(&self) -> bool {
        let has_vmdk = self.raw.disks.iter().flatten().any(|(_, disk)| disk.format == Some(DiskFormat::Vmdk));
        self.raw.tpm != Some(true) && !has_vmdk && self.eligible_nodes().is_none_or(|nodes| nodes.len() > 1)
    }

    fn hash_for_generated_id(&self, purpose: &str) -> String {
        Digest::of(format!("{}/{}/{purpose}", self.cluster_name, self.name).as_bytes()).to_string()
    }

    fn uuid(&self) -> String {
        self.raw.uuid.as_ref().map(|uuid| uuid.to_ascii_lowercase()).unwrap_or_else(|| {
            let digest_hex = self.hash_for_generated_id("uuid");
            format!(
                "{}-{}-8{}-8{}-{}",
                &digest_hex[..8],
                &digest_hex[8..12],
                &digest_hex[13..16],
                &digest_hex[17..20],
                &digest_hex[20..32]
            )
        })
    }

    /// The network cards, each with its MAC address. A generated MAC address does not change when cards on other
    /// bridges are added or removed.
    fn networks(&self) -> impl Iterator<Item = (&'a RawNetwork, String)> {
        let cards = self.raw.networks.as_deref().unwrap_or_default();
        cards.iter().enumerate().map(|(index, card)| {
            let index_on_bridge = cards[..index].iter().filter(|other| other.bridge == card.bridge).count();
            let digest_hex = self.hash_for_generated_id(&format!("{}/{index_on_bridge}", card.bridge.0));
            let derived_mac =
                format!("52:54:{}:{}:{}:{}", &digest_hex[..2], &digest_hex[2..4], &digest_hex[4..6], &digest_hex[6..8]);
            (card, card.mac.as_ref().map_or(derived_mac, |mac| mac.0.to_ascii_lowercase()))
        })
    }

    /// The disks that name exactly one kind of storage. The boot disk, named `root`, comes first.
    fn disks(&self) -> Vec<(&'a str, DiskId, GuestDisk)> {
        let mut disks = Vec::new();
        for (name, raw) in self.raw.disks.iter().flatten() {
            let Some(location) = disk_storage(raw) else { continue };
            let id = raw.from.as_ref().map_or_else(|| format!("{}-{name}", self.name), |from| from.0.clone());
            let image = raw.image.as_ref().and_then(|image| self.image(image));
            let image = raw.restore.clone().map(|from| DiskImage { from, ..DiskImage::default() }).or(image);
            disks.push((name.as_str(), id.into(), GuestDisk { location, size: raw.size.map(|size| size.0), image }));
        }
        disks.sort_by_key(|(name, ..)| *name != "root");
        disks
    }

    fn image(&self, name: &RawName) -> Option<DiskImage> {
        let RawImage { url, file, sha256, sha512 } = self.cluster?.images.as_ref()?.get(&name.0)?;
        Some(DiskImage {
            from: url.clone().or_else(|| file.clone())?,
            sha256: sha256.as_ref().map(|digits| digits.0.to_ascii_lowercase()).unwrap_or_default(),
            sha512: sha512.as_ref().map(|digits| digits.0.to_ascii_lowercase()),
        })
    }

    fn cdroms(&self) -> Vec<DiskImage> {
        self.raw.cdrom.iter().flatten().filter_map(|name| self.image(name)).collect()
    }

    /// The `folder` of the first disk that has one. The guest's TPM state and UEFI variables are stored there too.
    fn first_disk_folder(&self) -> Option<String> {
        self.disks().into_iter().find_map(|(.., disk)| match disk.location {
            DiskLocation::Folder(dir) => Some(dir),
            DiskLocation::Volume { .. } | DiskLocation::Rbd(_) | DiskLocation::Device(_) => None,
        })
    }

    /// The nodes that have all LVM volumes of the guest. Returns `None` if the guest has no volumes, so that its disks
    /// do not restrict placement.
    fn eligible_nodes(&self) -> Option<Vec<NodeId>> {
        let disks = self.disks();
        let mut node_lists = disks.iter().map(|(.., disk)| disk.location.nodes()).filter(|nodes| !nodes.is_empty());
        let mut common_nodes = node_lists.next()?.to_vec();
        for nodes in node_lists {
            common_nodes.retain(|node| nodes.contains(node));
        }
        Some(common_nodes)
    }

    fn cpu_count(&self) -> u32 {
        self.raw.cpus.unwrap_or(1)
    }

    fn shutdown_timeout(&self) -> Duration {
        self.raw.shutdown_timeout.map_or(DEFAULT_SHUTDOWN_TIMEOUT, |time| time.0)
    }

    /// Converts the document to the model's [`Guest`], with defaults filled in.
    fn to_guest(self, files: &FileSets) -> Guest {
        Guest {
            uuid: self.uuid(),
            memory: self.raw.memory.0,
            cpus: self.cpu_count(),
            disks: self.disks().into_iter().map(|(_, id, disk)| (id, disk)).collect(),
            bridges: self.networks().map(|(card, _)| card.bridge.0.clone()).collect(),
            cdroms: self.cdroms(),
            cloud_init: self.has_seed(),
            tpm: if self.raw.tpm == Some(true) { self.first_disk_folder() } else { None },
            has_custom_domain: self.raw.domain.is_some(),
            shutdown_timeout: self.shutdown_timeout(),
            domain_digest: Digest::of(self.domain_template(files).unwrap_or_default().as_bytes()),
            hardware_version: self.hardware_version,
            cd_drives: domain::cd_drives(&self),
            login_digest: self
                .raw
                .login
                .as_ref()
                .map(|login| Digest::of(cloud_init::user(login).to_string().as_bytes())),
            addresses_digest: cloud_init::network_config(&self).map(|text| Digest::of(text.as_bytes())),
            backup: self.raw.backup.as_ref().map(backup_policy),
        }
    }

    /// The text of the template for the domain XML.
    fn domain_template<'f>(&self, files: &'f FileSets) -> Option<&'f str> {
        let domain_path = domain_path(self.name);
        let file_set = files.of_resource(&ResourceId::from(self.name))?;
        let (_, source) = file_set.files().find(|(path, _)| **path == domain_path)?;
        files.templates.get(&source.template).map(String::as_str)
    }
}

fn backup_policy(raw: &RawBackup) -> BackupPolicy {
    let schedule = raw.every.map(|every| BackupSchedule {
        every: every.0,
        at: raw.at.as_ref().map_or(0, |time| time.0),
        zone: raw.time_zone.as_ref().map_or("UTC", |zone| &zone.0).to_owned(),
    });
    let directory = raw.directory.trim_end_matches('/').to_owned();
    BackupPolicy { directory, keep: raw.keep.unwrap_or(DEFAULT_BACKUPS_KEPT).into(), schedule }
}

/// Where a disk is stored. Returns `None` unless its document names exactly one location.
fn disk_storage(raw: &RawDisk) -> Option<DiskLocation> {
    let mut nodes: Vec<NodeId> = raw.nodes.iter().flatten().map(|node| node.0.as_str().into()).collect();
    nodes.sort();
    let volume = raw.volume.as_ref().map(|group| DiskLocation::Volume { group: group.0.clone(), nodes });
    let folder = raw.folder.as_ref().map(|folder| DiskLocation::Folder(folder.trim_end_matches('/').to_owned()));
    let rbd = raw.rbd.clone().map(|pool| DiskLocation::Rbd(pool.0));
    let device = raw.device.clone().map(DiskLocation::Device);
    let mut locations: Vec<DiskLocation> = [folder, volume, rbd, device].into_iter().flatten().collect();
    if locations.len() == 1 { locations.pop() } else { None }
}

/// Converts all VirtualMachine documents to the model. The manifests must have no errors.
pub(super) fn resolve(tree: &DocumentTree, files: &FileSets, first_version_guests: &FirstVersionGuests) -> GuestSpecs {
    let mut specs = GuestSpecs::default();
    for (doc, raw) in tree.guests() {
        let guest = GuestDocument::from_tree(tree, &doc.name, raw, first_version_guests).to_guest(files);
        specs.all.insert(ResourceId::new(doc.name.as_str()), Arc::new(guest));
    }
    let Some(cluster) = tree.cluster() else { return specs };
    specs.images = cluster.images.iter().flatten().map(|(name, _)| name.clone()).collect();
    if let Some(hosts) = &cluster.hosts {
        let defaults = GuestNetwork::default();
        specs.network = GuestNetwork {
            link: hosts.link.map_or(defaults.link, usize::from),
            connect: hosts.connect.unwrap_or(defaults.connect),
            first_port: hosts.first_port.unwrap_or(defaults.first_port),
        };
    }
    specs
}
