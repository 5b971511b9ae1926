//! What the guests of a spec need from one host. This module does no I/O.

use crate::guest::images::is_local_file;
use hafen_model::spec::guest::{DiskImage, DiskLocation, Guest, domain_path};
use hafen_model::{NodeId, ResourceId, Spec};
use roxmltree::{Document, Node};
use std::collections::BTreeSet;
use std::path::Path;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct HostNeeds {
    pub has_guests: bool,
    pub kvm: bool,
    pub uefi: bool,
    pub drbd: bool,
    /// Whether a guest gets the host's own CPU.
    pub host_cpu: bool,
    /// Whether a guest gets the host's newest machine type.
    pub newest_machine_type: bool,
    pub cpu_models: BTreeSet<String>,
    /// The features that `x86-64-v3` and `x86-64-v4` add. Linux and libvirt have the same names for these.
    pub cpu_features: BTreeSet<String>,
    pub machine_types: BTreeSet<String>,
    pub programs: BTreeSet<&'static str>,
    pub bridges: BTreeSet<String>,
    /// The bridges on which a guest has a port with a VLAN.
    pub vlan_bridges: BTreeSet<String>,
    /// The directories in which hafen creates disks or backups.
    pub directories: BTreeSet<String>,
    pub devices: BTreeSet<String>,
    pub cdroms: Vec<(ResourceId, DiskImage)>,
    pub volume_groups: BTreeSet<String>,
    pub pools: BTreeSet<String>,
    /// None stands for a disk that names no user.
    pub ceph_users: BTreeSet<Option<String>>,
    /// The hosts to which a guest may migrate.
    pub peers: BTreeSet<NodeId>,
}

impl HostNeeds {
    /// Without any guest in the spec, these are the needs of a new guest with the default settings.
    pub fn new(spec: &Spec, node: &NodeId) -> Self {
        let mut needs = Self::default();
        if spec.guests.all.is_empty() && spec.resource_nodes().any(|name| name == node) {
            needs = Self { has_guests: true, kvm: true, host_cpu: true, newest_machine_type: true, ..needs };
            needs.programs.insert("xorrisofs");
            needs.peers.extend(spec.resource_nodes().cloned());
        }
        for (name, guest) in &spec.guests.all {
            let Some(file_set) = spec.files.of_resource(name) else { continue };
            if !file_set.eligible_nodes.contains_key(node) {
                continue;
            }
            needs.add_guest(name, guest);
            needs.add_domain(spec, name, guest);
            if spec.resources.get(name).is_some_and(|resource| resource.migratable) {
                needs.peers.extend(file_set.eligible_nodes.keys().cloned());
            }
        }
        if needs.has_guests {
            needs.programs.extend(["qemu-img", "virt-xml-validate", "xmllint"]);
        }
        needs.peers.remove(node);
        needs.directories.retain(|path| !is_mounted_by_cluster(spec, path));
        needs.devices.retain(|path| !is_mounted_by_cluster(spec, path) && !path.starts_with("/dev/drbd"));
        needs
    }

    fn add_guest(&mut self, name: &ResourceId, guest: &Guest) {
        self.has_guests = true;
        self.bridges.extend(guest.bridges.iter().cloned());
        self.directories.extend(guest.backup.as_ref().map(|policy| policy.directory.clone()));
        self.programs.extend(guest.cloud_init.then_some("xorrisofs"));
        self.programs.extend(guest.tpm.is_some().then_some("swtpm_setup"));
        let mut images = guest.disks.values().filter_map(|disk| disk.image.as_ref()).chain(&guest.cdroms);
        self.programs.extend(images.any(|image| !is_local_file(image)).then_some("curl"));
        self.cdroms.extend(guest.cdroms.iter().map(|image| (name.clone(), image.clone())));
        for disk in guest.disks.values() {
            match &disk.location {
                DiskLocation::Folder(directory) => self.directories.insert(directory.clone()),
                DiskLocation::Volume { group, .. } => self.volume_groups.insert(group.clone()),
                DiskLocation::Rbd(pool) => self.pools.insert(pool.clone()),
                DiskLocation::Device(path) => self.devices.insert(path.clone()),
            };
            self.drbd |= disk.location.is_drbd_pair();
        }
        self.programs.extend(self.drbd.then_some("drbdadm"));
    }

    /// Reads the template of a guest's domain as it is. A value that contains Jinja is skipped.
    fn add_domain(&mut self, spec: &Spec, name: &ResourceId, guest: &Guest) {
        let path = domain_path(name.as_str());
        let source = spec.files.of_resource(name).and_then(|set| set.files().find(|(file, _)| **file == path));
        let Some(template) = source.and_then(|(_, source)| spec.files.templates.get(&source.template)) else { return };
        let Ok(domain) = Document::parse(template) else { return };
        for element in domain.descendants() {
            self.add_element(element);
            if !guest.has_custom_domain && element.attribute("policy") == Some("require") {
                self.cpu_features.extend(element.attribute("name").map(str::to_owned));
            }
        }
        self.machine_types.retain(|machine| !machine.contains('{'));
        self.cpu_models.retain(|model| !model.contains('{'));
        self.bridges.retain(|bridge| !bridge.contains('{'));
    }

    fn add_element(&mut self, element: Node<'_, '_>) {
        let parent_name = element.parent_element().map_or("", |parent| parent.tag_name().name());
        match (parent_name, element.tag_name().name()) {
            ("", "domain") => self.kvm |= element.attribute("type") == Some("kvm"),
            ("domain", "os") => self.uefi |= element.attribute("firmware") == Some("efi"),
            ("domain", "cpu") => {
                self.host_cpu |= element.attribute("mode").is_some_and(|mode| mode.starts_with("host-"))
            }
            // A model that the host lacks features for may be usable without them.
            ("cpu", "model") if has_sibling(element, |node| node.attribute("policy") == Some("disable")) => {}
            ("cpu", "model") => self.cpu_models.extend(element.text().map(str::to_owned)),
            ("os", "type") => {
                self.newest_machine_type |= element.attribute("machine") == Some("q35");
                self.machine_types.extend(element.attribute("machine").map(str::to_owned));
            }
            ("interface", "source") => {
                let bridge = element.attribute("bridge").map(str::to_owned);
                if has_sibling(element, |node| node.has_tag_name("vlan")) {
                    self.vlan_bridges.extend(bridge.clone());
                }
                self.bridges.extend(bridge);
            }
            ("disk", "source") if element.attribute("protocol") == Some("rbd") => {
                let disk = element.parent_element().unwrap_or(element);
                let auth = disk.descendants().find(|node| node.has_tag_name("auth"));
                let names_secret_by_uuid =
                    disk.descendants().any(|node| node.has_tag_name("secret") && node.has_attribute("uuid"));
                if !names_secret_by_uuid {
                    self.ceph_users.insert(auth.and_then(|auth| auth.attribute("username")).map(str::to_owned));
                }
            }
            _ => {}
        }
    }
}

fn has_sibling(element: Node<'_, '_>, is_wanted: fn(Node<'_, '_>) -> bool) -> bool {
    element.parent().is_some_and(|parent| parent.children().any(is_wanted))
}

/// Whether a path is on a file system that a resource mounts. It then exists only where that resource runs.
fn is_mounted_by_cluster(spec: &Spec, path: &str) -> bool {
    spec.resources
        .values()
        .any(|resource| resource.mount_directory().is_some_and(|directory| Path::new(path).starts_with(directory)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cpu_model_with_disabled_features_is_not_needed_whole() {
        for (feature, is_needed) in [("", true), ("<feature policy='disable' name='hle'/>", false)] {
            let xml = format!("<domain><cpu><model>Skylake-Client</model>{feature}</cpu></domain>");
            let mut needs = HostNeeds::default();
            for element in Document::parse(&xml).unwrap().descendants() {
                needs.add_element(element);
            }
            assert_eq!(needs.cpu_models.contains("Skylake-Client"), is_needed, "{xml}");
        }
    }
}
