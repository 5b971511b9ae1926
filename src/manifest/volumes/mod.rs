//! Handles the `volumes` of a Resource. `expand` generates their resources and constraints, and `check` and
//! `conflicts` validate them. This file says what an entry means, and converts it to a [`Volume`].

pub mod check;
pub mod conflicts;
pub mod expand;
#[cfg(test)]
mod tests;

use crate::document::{DocumentTree, ManifestDoc};
use crate::schema::structure::to_json;
use crate::schema::volume::{RawInitialContent, RawVolume};
use crate::yaml::tree::YamlNode;
use hafen_model::spec::guest::{DiskLocation, GuestDisk};
use hafen_model::spec::storage::{InitialContent, Volume};
use hafen_model::{DiskId, Kind, NodeId, ResourceId};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// A Resource that has `volumes`, and the documents that contain it.
#[derive(Clone, Copy)]
struct Service<'a> {
    name: &'a str,
    root: &'a YamlNode,
    group: Option<&'a YamlNode>,
    clone: Option<&'a YamlNode>,
}

impl<'a> Service<'a> {
    /// Each comes with the index of its document in `roots`.
    fn find_all(roots: &[&'a YamlNode]) -> Vec<(usize, Self)> {
        let has_volumes =
            |root: &YamlNode| root.kind() == Some(Kind::Resource) && root.get_path(&["spec", "volumes"]).is_some();
        if !roots.iter().any(|root| has_volumes(root)) {
            return Vec::new();
        }
        let mut groups = BTreeMap::new();
        let mut clones = BTreeMap::new();
        for &root in roots {
            match root.kind() {
                Some(Kind::Group) => {
                    groups.extend(strings(root.get_path(&["spec", "members"])).map(|member| (member, root)))
                }
                Some(Kind::Clone) => clones.extend(root.str_at(&["spec", "resource"]).map(|resource| (resource, root))),
                _ => {}
            }
        }
        let mut services = Vec::new();
        for (index, root) in roots.iter().enumerate().filter(|(_, root)| has_volumes(root)) {
            let Some(name) = root.name() else { continue };
            let group = groups.get(name).copied();
            let clone = clones.get(group.and_then(YamlNode::name).unwrap_or(name)).copied();
            services.push((index, Self { name, root, group, clone }));
        }
        services
    }

    /// The name of what the planner places as a whole.
    fn outermost_name(self) -> &'a str {
        self.clone.or(self.group).and_then(YamlNode::name).unwrap_or(self.name)
    }

    fn group_members(self) -> impl Iterator<Item = &'a str> {
        strings(self.group.and_then(|group| group.get_path(&["spec", "members"])))
    }

    /// A field of the service, or else of its group or clone.
    fn setting(self, field: &str) -> Option<&'a YamlNode> {
        self.document_with(field)?.get_path(&["spec", field])
    }

    fn document_with(self, field: &str) -> Option<&'a YamlNode> {
        [Some(self.root), self.group, self.clone]
            .into_iter()
            .flatten()
            .find(|root| root.get_path(&["spec", field]).is_some())
    }

    /// The nodes that `nodes` names, sorted.
    fn nodes(self) -> Vec<NodeId> {
        let mut nodes = Vec::from_iter(strings(self.setting("nodes")).map(NodeId::from));
        nodes.sort();
        nodes.dedup();
        nodes
    }

    /// The well-formed entries. A volume comes before those that are mounted inside it.
    fn volumes(self) -> Vec<VolumeEntry<'a>> {
        let mut volumes = Vec::new();
        for entry in self.root.entries_at(&["spec", "volumes"]) {
            if let Ok(raw) = serde_path_to_error::deserialize(to_json(&entry.value)) {
                volumes.push(VolumeEntry { service: self, key: &entry.key.text, node: &entry.value, raw });
            }
        }
        volumes.sort_by_key(VolumeEntry::directory);
        volumes
    }
}

fn items(list: Option<&YamlNode>) -> &[YamlNode] {
    match list.map(|list| &list.value) {
        Some(crate::yaml::tree::YamlValue::List(items)) => items,
        _ => &[],
    }
}

fn strings(list: Option<&YamlNode>) -> impl Iterator<Item = &str> {
    items(list).iter().filter_map(YamlNode::as_str)
}

struct VolumeEntry<'a> {
    service: Service<'a>,
    key: &'a str,
    node: &'a YamlNode,
    raw: RawVolume,
}

impl VolumeEntry<'_> {
    fn name(&self) -> String {
        format!("{}-{}", self.service.name, self.key)
    }

    fn disk_id(&self) -> DiskId {
        self.raw.from.as_ref().map_or_else(|| self.name(), |from| from.0.clone()).into()
    }

    /// None for a network file system.
    fn location(&self) -> Option<DiskLocation> {
        if let Some(group) = &self.raw.volume {
            return Some(DiskLocation::Volume { group: group.0.clone(), nodes: self.service.nodes() });
        }
        if let Some(pool) = &self.raw.rbd {
            return Some(DiskLocation::Rbd(pool.0.clone()));
        }
        self.raw.device.clone().map(DiskLocation::Device)
    }

    /// The `path` without doubled or final slashes.
    fn directory(&self) -> Option<PathBuf> {
        Some(std::path::Path::new(self.raw.path.as_ref()?).components().collect())
    }

    fn file_system_type(&self) -> &str {
        let default = if self.raw.source.is_some() { "nfs" } else { "ext4" };
        self.raw.kind.as_ref().map_or(default, |kind| &kind.0)
    }

    fn to_volume(&self) -> Volume {
        let size = self.raw.size.map(|size| size.0);
        let disk = self.location().map(|location| (self.disk_id(), GuestDisk { location, size, image: None }));
        let initial = self.raw.initial.as_ref().map(|initial| match initial {
            RawInitialContent::Word(_) => InitialContent::Empty,
            RawInitialContent::Copy(copy) => InitialContent::CopyFrom(copy.copy_from.0.as_str().into()),
        });
        Volume { service: self.service.name.into(), disk, initial }
    }
}

/// All volumes, each with the document of its service.
fn entries(tree: &DocumentTree) -> Vec<(&ManifestDoc, VolumeEntry<'_>)> {
    let roots = Vec::from_iter(tree.docs.iter().map(|doc| &doc.root));
    let mut entries = Vec::new();
    for (index, service) in Service::find_all(&roots) {
        entries.extend(service.volumes().into_iter().map(|entry| (&tree.docs[index], entry)));
    }
    entries
}

/// The manifests must have no errors.
pub(super) fn resolve(tree: &DocumentTree) -> BTreeMap<ResourceId, Volume> {
    entries(tree).iter().map(|(_, entry)| (entry.name().into(), entry.to_volume())).collect()
}
