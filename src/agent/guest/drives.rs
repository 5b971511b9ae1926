//! The drives of a running guest: lists them, resizes them, and changes their media.

use super::libvirt::{VIRSH, virsh_on_guest};
use super::{HostError, HostResult, LocalGuestHost, run_read_only_command};
use hafen_guest::GuestVolume;
use hafen_model::spec::guest::{CD_DRIVE_NAMES, DiskImage, Guest, SizeMib};
use roxmltree::{Document, Node};

/// A `<disk>` of a domain.
pub(super) struct Drive {
    /// The device name in the guest, such as `vda`.
    pub target: String,
    /// The file, block device or Ceph image on the host that backs the drive. Empty if a CD drive has no medium.
    pub source: String,
    /// The name of the disk, if hafen has generated the domain.
    pub serial: Option<String>,
    /// Whether the guest can store data in it.
    pub is_writable: bool,
}

pub(super) fn list_drives(guest: &Guest) -> HostResult<Vec<Drive>> {
    let xml = virsh_on_guest(guest, "dumpxml")?;
    let domain = Document::parse(&xml).map_err(HostError::InvalidDomainXml)?;
    Ok(drives_of(&domain))
}

/// The size of a drive as the guest sees it.
pub(super) fn capacity_in_bytes(guest: &Guest, drive: &Drive) -> HostResult<u64> {
    let text = run_read_only_command(&[&VIRSH[..], &["domblkinfo", &guest.uuid, &drive.target]].concat())?;
    let capacity = text.lines().find_map(|line| line.strip_prefix("Capacity:")?.trim().parse().ok());
    capacity.ok_or(HostError::NoSizeInOutput { program: "virsh domblkinfo" })
}

pub(super) fn drives_of(domain: &Document<'_>) -> Vec<Drive> {
    let mut drives = Vec::new();
    // The `<metadata>` of other tools may contain elements with the same name.
    let Some(devices) = child(domain.root_element(), "devices") else { return drives };
    for node in devices.children().filter(|node| node.has_tag_name("disk")) {
        let source = child_attribute(node, "source", &["file", "dev", "name"]);
        let has_writable_medium = match node.attribute("device") {
            Some("cdrom") => false,
            Some("floppy") => !source.is_empty(),
            Some(_) | None => true,
        };
        drives.push(Drive {
            target: child_attribute(node, "target", &["dev"]),
            source,
            serial: child(node, "serial").and_then(|serial| serial.text()).map(str::to_owned),
            is_writable: has_writable_medium && child(node, "readonly").is_none(),
        });
    }
    drives
}

fn child<'a, 'input>(parent: Node<'a, 'input>, element: &str) -> Option<Node<'a, 'input>> {
    parent.children().find(|node| node.has_tag_name(element))
}

/// The value of the first of `attributes` that the child `element` has. Empty if there is no such child or attribute.
fn child_attribute(parent: Node<'_, '_>, element: &str, attributes: &[&str]) -> String {
    let Some(child) = child(parent, element) else { return String::new() };
    attributes.iter().find_map(|name| child.attribute(*name)).unwrap_or_default().to_owned()
}

/// Whether all drives of a running guest are disks of its manifest. A custom domain can add others.
pub(super) fn has_only_manifest_disks(guest: &Guest) -> HostResult<bool> {
    if !guest.has_custom_domain {
        return Ok(true);
    }
    let declared_paths: Vec<String> = guest.disks.iter().map(|(id, disk)| disk.location.source_path(id)).collect();
    Ok(list_drives(guest)?.iter().all(|drive| !drive.is_writable || declared_paths.contains(&drive.source)))
}

impl LocalGuestHost {
    pub(super) fn resize_drive(&self, guest: &Guest, volume: &GuestVolume, size: SizeMib) -> HostResult {
        let path = volume.record.location.source_path(&volume.id);
        let Some(drive) = list_drives(guest)?.into_iter().find(|drive| drive.source == path) else {
            return Err(HostError::DomainLacksDrive { path });
        };
        self.virsh(&["blockresize", &guest.uuid, &drive.target, &format!("{}B", size.bytes())])
    }

    pub(super) fn change_media(&self, guest: &Guest, cdroms: &[DiskImage]) -> HostResult {
        let drives = list_drives(guest)?;
        let drive_count = guest.cd_drives.map_or(0, |drives| drives.count);
        for (index, name) in CD_DRIVE_NAMES.into_iter().enumerate().take(drive_count) {
            let path = cdroms.get(index).map(DiskImage::path).unwrap_or_default();
            if drives.iter().any(|drive| drive.target == name && drive.source == path) {
                continue;
            }
            // An installer locks the tray, and `--force` opens it anyway.
            let change: &[&str] = if path.is_empty() { &["--eject"] } else { &["--update", "--source", &path] };
            self.virsh(&[&["change-media", &guest.uuid, name, "--live", "--force"], change].concat())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_devices_with_a_writable_medium_are_writable_drives() {
        let xml = "<domain><metadata><nova:disk xmlns:nova='urn:nova'>20</nova:disk></metadata><devices>\
                   <disk device='disk'><source file='/a'/><target dev='vda'/></disk>\
                   <disk device='disk'><source pool='p' volume='v'/><target dev='vdb'/></disk>\
                   <disk device='disk'><source file='/seed'/><target dev='vdc'/><readonly/></disk>\
                   <disk device='cdrom'><source file='/a.iso'/><target dev='sda'/></disk>\
                   <disk device='floppy'><target dev='fda'/></disk>\
                   <disk device='floppy'><source file='/b'/><target dev='fdb'/></disk></devices></domain>";
        let mut drives = drives_of(&Document::parse(xml).unwrap());
        drives.retain(|drive| drive.is_writable);
        assert_eq!(drives.iter().map(|drive| drive.target.as_str()).collect::<Vec<_>>(), ["vda", "vdb", "fdb"]);
    }
}
