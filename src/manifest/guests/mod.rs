//! VirtualMachine documents: what they expand to (`expand`), their domain (`domain`), their faults (`check`), and the
//! [`Guests`] of the spec.

pub mod check;
mod domain;
pub mod expand;
#[cfg(test)]
mod tests;

use super::document::Tree;
use super::schema::guest::{RawDisk, RawImage, RawNetwork, RawVirtualMachine};
use super::schema::raw::{Name, RawCluster};
use hafen_model::spec::guest::{Disk, Guest, GuestNetwork, Guests, Image, Place, domain_path};
use hafen_model::{Digest, DiskId, FileSets, NodeId, ResourceId};
use std::sync::Arc;
use std::time::Duration;

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(90);

/// One document with what it needs of the Cluster.
#[derive(Clone, Copy)]
struct Written<'a> {
    name: &'a str,
    raw: &'a RawVirtualMachine,
    cluster_name: &'a str,
    cluster: Option<&'a RawCluster>,
}

impl<'a> Written<'a> {
    fn in_tree(tree: &'a Tree, name: &'a str, raw: &'a RawVirtualMachine) -> Self {
        let cluster = tree.clusters().next();
        let cluster_name = cluster.map_or("", |(doc, _)| doc.name.as_str());
        Self { name, raw, cluster_name, cluster: cluster.map(|(_, raw)| raw) }
    }

    fn derived(&self, what: &str) -> String {
        Digest::of(format!("{}/{}/{what}", self.cluster_name, self.name).as_bytes()).to_string()
    }

    fn uuid(&self) -> String {
        self.raw.uuid.as_ref().map(|uuid| uuid.to_ascii_lowercase()).unwrap_or_else(|| {
            let hex = self.derived("uuid");
            format!("{}-{}-8{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..32])
        })
    }

    /// The cards with their addresses. A card keeps its address if cards in other bridges come or go.
    fn networks(&self) -> impl Iterator<Item = (&'a RawNetwork, String)> {
        let all = self.raw.networks.as_deref().unwrap_or_default();
        all.iter().enumerate().map(|(place, card)| {
            let earlier = all[..place].iter().filter(|other| other.bridge == card.bridge).count();
            let hex = self.derived(&format!("{}/{earlier}", card.bridge.0));
            let derived = format!("52:54:{}:{}:{}:{}", &hex[..2], &hex[2..4], &hex[4..6], &hex[6..8]);
            (card, card.mac.as_ref().map_or(derived, |mac| mac.0.to_ascii_lowercase()))
        })
    }

    /// The disks that have a place, `root` first.
    fn disks(&self) -> Vec<(&'a str, DiskId, Disk)> {
        let disk = |(name, raw): (&'a String, &RawDisk)| {
            let id = raw.from.as_ref().map_or_else(|| format!("{}-{name}", self.name), |from| from.0.clone());
            let image = raw.image.as_ref().and_then(|image| self.image(image));
            Some((name.as_str(), id.into(), Disk { place: place(raw)?, size: raw.size.map(|size| size.0), image }))
        };
        let mut all: Vec<_> = self.raw.disks.iter().flatten().filter_map(disk).collect();
        all.sort_by_key(|(name, ..)| *name != "root");
        all
    }

    fn image(&self, name: &Name) -> Option<Image> {
        let RawImage { url, file, sha256 } = self.cluster?.images.as_ref()?.get(&name.0)?;
        Some(Image { from: url.clone().or_else(|| file.clone())?, sha256: sha256.0.to_ascii_lowercase() })
    }

    fn cdroms(&self) -> Vec<Image> {
        self.raw.cdrom.iter().flatten().filter_map(|name| self.image(name)).collect()
    }

    /// The folder of the first disk that lies in one.
    fn folder(&self) -> Option<String> {
        self.disks().into_iter().find_map(|(.., disk)| match disk.place {
            Place::Folder(folder) => Some(folder),
            Place::Volume { .. } | Place::Rbd(_) | Place::Device(_) => None,
        })
    }

    /// The nodes that have all its volumes. None: it has no volumes.
    fn homes(&self) -> Option<Vec<NodeId>> {
        let all = self.disks().into_iter().map(|(.., disk)| disk.place.nodes().to_vec());
        let both = |some: Vec<NodeId>, other: Vec<NodeId>| some.into_iter().filter(|n| other.contains(n)).collect();
        all.filter(|nodes| !nodes.is_empty()).reduce(both)
    }

    fn shutdown_timeout(&self) -> Duration {
        self.raw.shutdown_timeout.map_or(SHUTDOWN_TIMEOUT, |time| time.0)
    }
}

fn place(raw: &RawDisk) -> Option<Place> {
    let mut nodes: Vec<NodeId> = raw.nodes.iter().flatten().map(|node| node.0.as_str().into()).collect();
    nodes.sort();
    let volume = raw.volume.as_ref().map(|group| Place::Volume { group: group.0.clone(), nodes });
    let folder = raw.folder.as_ref().map(|folder| Place::Folder(folder.trim_end_matches('/').to_owned()));
    let (rbd, device) = (raw.rbd.clone().map(|pool| Place::Rbd(pool.0)), raw.device.clone().map(Place::Device));
    let mut all = [folder, volume, rbd, device].into_iter().flatten();
    all.next().filter(|_| all.next().is_none())
}

/// The guests of a tree without errors.
pub(super) fn resolve(tree: &Tree, files: &FileSets) -> Guests {
    let guest = |written: Written<'_>| {
        let (name, path) = (ResourceId::from(written.name), domain_path(written.name));
        let source = files.of(&name).and_then(|set| set.files().find(|(its, _)| **its == path));
        let text = source.and_then(|(_, source)| files.templates.get(&source.template));
        let guest = Guest {
            uuid: written.uuid(),
            memory: written.raw.memory.0,
            cpus: written.raw.cpus.unwrap_or(1),
            disks: written.disks().into_iter().map(|(_, id, disk)| (id, disk)).collect(),
            bridges: written.networks().map(|(card, _)| card.bridge.0.clone()).collect(),
            cdroms: written.cdroms(),
            cloud_init: written.raw.cloud_init.is_some(),
            tpm: written.folder().filter(|_| written.raw.tpm == Some(true)),
            own_domain: written.raw.domain.is_some(),
            shutdown_timeout: written.shutdown_timeout(),
            domain: Digest::of(text.map_or("", String::as_str).as_bytes()),
        };
        (name, Arc::new(guest))
    };
    let (usual, hosts) = (GuestNetwork::default(), tree.clusters().next().and_then(|(_, raw)| raw.hosts.as_ref()));
    Guests {
        all: tree.guests().map(|(doc, raw)| guest(Written::in_tree(tree, &doc.name, raw))).collect(),
        images: tree
            .clusters()
            .flat_map(|(_, raw)| raw.images.iter().flatten())
            .map(|(name, _)| name.clone())
            .collect(),
        network: hosts.map_or(usual, |raw| GuestNetwork {
            link: raw.link.map_or(usual.link, usize::from),
            connect: raw.connect.unwrap_or(usual.connect),
            first_port: raw.first_port.unwrap_or(usual.first_port),
        }),
    }
}
