//! VirtualMachine documents: what they expand to (`expand`), their domain (`domain`), their faults (`check`), and the
//! [`GuestSpecs`] of the spec.

pub mod check;
mod domain;
pub mod expand;
#[cfg(test)]
mod tests;

use super::document::DocumentTree;
use super::schema::guest::{RawDisk, RawImage, RawNetwork, RawVirtualMachine};
use super::schema::raw::{RawCluster, RawName};
use hafen_model::spec::guest::{DiskImage, DiskLocation, Guest, GuestDisk, GuestNetwork, GuestSpecs, domain_path};
use hafen_model::{Digest, DiskId, FileSets, NodeId, ResourceId};
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(90);

/// One document with what it needs of the Cluster.
#[derive(Clone, Copy)]
struct GuestDocument<'a> {
    name: &'a str,
    raw: &'a RawVirtualMachine,
    cluster_name: &'a str,
    cluster: Option<&'a RawCluster>,
}

impl<'a> GuestDocument<'a> {
    fn from_tree(tree: &'a DocumentTree, name: &'a str, raw: &'a RawVirtualMachine) -> Self {
        let cluster = tree.clusters().next();
        let cluster_name = cluster.map_or("", |(doc, _)| doc.name.as_str());
        Self { name, raw, cluster_name, cluster: cluster.map(|(_, raw)| raw) }
    }

    fn derive_digest(&self, purpose: &str) -> String {
        Digest::of(format!("{}/{}/{purpose}", self.cluster_name, self.name).as_bytes()).to_string()
    }

    fn uuid(&self) -> String {
        self.raw.uuid.as_ref().map(|uuid| uuid.to_ascii_lowercase()).unwrap_or_else(|| {
            let hex = self.derive_digest("uuid");
            format!("{}-{}-8{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..32])
        })
    }

    /// The cards with their addresses. A card keeps its address if cards in other bridges come or go.
    fn networks(&self) -> impl Iterator<Item = (&'a RawNetwork, String)> {
        let cards = self.raw.networks.as_deref().unwrap_or_default();
        cards.iter().enumerate().map(|(index, card)| {
            let index_on_bridge = cards[..index].iter().filter(|other| other.bridge == card.bridge).count();
            let hex = self.derive_digest(&format!("{}/{index_on_bridge}", card.bridge.0));
            let derived_mac = format!("52:54:{}:{}:{}:{}", &hex[..2], &hex[2..4], &hex[4..6], &hex[6..8]);
            (card, card.mac.as_ref().map_or(derived_mac, |mac| mac.0.to_ascii_lowercase()))
        })
    }

    /// The disks that have a place, `root` first.
    fn disks(&self) -> Vec<(&'a str, DiskId, GuestDisk)> {
        let to_disk = |(name, raw): (&'a String, &RawDisk)| {
            let id = raw.from.as_ref().map_or_else(|| format!("{}-{name}", self.name), |from| from.0.clone());
            let image = raw.image.as_ref().and_then(|image| self.image(image));
            Some((
                name.as_str(),
                id.into(),
                GuestDisk { location: disk_storage(raw)?, size: raw.size.map(|size| size.0), image },
            ))
        };
        let mut disks: Vec<_> = self.raw.disks.iter().flatten().filter_map(to_disk).collect();
        disks.sort_by_key(|(name, ..)| *name != "root");
        disks
    }

    fn image(&self, name: &RawName) -> Option<DiskImage> {
        let RawImage { url, file, sha256 } = self.cluster?.images.as_ref()?.get(&name.0)?;
        Some(DiskImage { from: url.clone().or_else(|| file.clone())?, sha256: sha256.0.to_ascii_lowercase() })
    }

    fn cdroms(&self) -> Vec<DiskImage> {
        self.raw.cdrom.iter().flatten().filter_map(|name| self.image(name)).collect()
    }

    /// The folder of the first disk that lies in one.
    fn first_disk_dir(&self) -> Option<String> {
        self.disks().into_iter().find_map(|(.., disk)| match disk.location {
            DiskLocation::Folder(dir) => Some(dir),
            DiskLocation::Volume { .. } | DiskLocation::Rbd(_) | DiskLocation::Device(_) => None,
        })
    }

    /// The nodes that have all its volumes. None: it has no volumes.
    fn eligible_nodes(&self) -> Option<Vec<NodeId>> {
        let volume_nodes = self.disks().into_iter().map(|(.., disk)| disk.location.nodes().to_vec());
        let intersect = |a: Vec<NodeId>, b: Vec<NodeId>| a.into_iter().filter(|node| b.contains(node)).collect();
        volume_nodes.filter(|nodes| !nodes.is_empty()).reduce(intersect)
    }

    fn shutdown_timeout(&self) -> Duration {
        self.raw.shutdown_timeout.map_or(DEFAULT_SHUTDOWN_TIMEOUT, |time| time.0)
    }
}

fn disk_storage(raw: &RawDisk) -> Option<DiskLocation> {
    let mut nodes: Vec<NodeId> = raw.nodes.iter().flatten().map(|node| node.0.as_str().into()).collect();
    nodes.sort();
    let volume = raw.volume.as_ref().map(|group| DiskLocation::Volume { group: group.0.clone(), nodes });
    let dir = raw.folder.as_ref().map(|dir| DiskLocation::Folder(dir.trim_end_matches('/').to_owned()));
    let (rbd, device) =
        (raw.rbd.clone().map(|pool| DiskLocation::Rbd(pool.0)), raw.device.clone().map(DiskLocation::Device));
    let mut candidates = [dir, volume, rbd, device].into_iter().flatten();
    candidates.next().filter(|_| candidates.next().is_none())
}

/// The guests of a tree without errors.
pub(super) fn resolve(tree: &DocumentTree, files: &FileSets) -> GuestSpecs {
    let to_guest = |document: GuestDocument<'_>| {
        let (name, path) = (ResourceId::from(document.name), domain_path(document.name));
        let source = files.of_resource(&name).and_then(|set| set.files().find(|(file_path, _)| **file_path == path));
        let text = source.and_then(|(_, source)| files.templates.get(&source.template));
        let guest = Guest {
            uuid: document.uuid(),
            memory: document.raw.memory.0,
            cpus: document.raw.cpus.unwrap_or(1),
            disks: document.disks().into_iter().map(|(_, id, disk)| (id, disk)).collect(),
            bridges: document.networks().map(|(card, _)| card.bridge.0.clone()).collect(),
            cdroms: document.cdroms(),
            cloud_init: document.raw.cloud_init.is_some(),
            tpm: document.first_disk_dir().filter(|_| document.raw.tpm == Some(true)),
            has_custom_domain: document.raw.domain.is_some(),
            shutdown_timeout: document.shutdown_timeout(),
            domain: Digest::of(text.map_or("", String::as_str).as_bytes()),
        };
        (name, Arc::new(guest))
    };
    let (defaults, hosts) = (GuestNetwork::default(), tree.clusters().next().and_then(|(_, raw)| raw.hosts.as_ref()));
    GuestSpecs {
        all: tree.guests().map(|(doc, raw)| to_guest(GuestDocument::from_tree(tree, &doc.name, raw))).collect(),
        images: tree
            .clusters()
            .flat_map(|(_, raw)| raw.images.iter().flatten())
            .map(|(name, _)| name.clone())
            .collect(),
        network: hosts.map_or(defaults, |raw| GuestNetwork {
            link: raw.link.map_or(defaults.link, usize::from),
            connect: raw.connect.unwrap_or(defaults.connect),
            first_port: raw.first_port.unwrap_or(defaults.first_port),
        }),
    }
}
