//! Checks volumes and reservations against the rest of the manifests. `check::conflicts` finds a device with two users.

use crate::document::DocumentTree;
use crate::findings::{Code, FindingReport};
use hafen_model::spec::storage::reservation::ReservedStorage;
use hafen_model::{Dependencies, Kind, Resource, ResourceId, Spec};
use std::collections::BTreeMap;
use std::path::Path;

/// A message and its help.
type Problem = (String, &'static str);

pub fn check(tree: &DocumentTree, spec: &Spec, report: &mut FindingReport) {
    let is_storage =
        |name: &ResourceId, resource: &Resource| spec.volumes.contains_key(name) || resource.agent.is_reservation();
    let storage = Vec::from_iter(spec.resources.iter().filter(|(name, resource)| is_storage(name, resource)));
    if storage.is_empty() {
        return;
    }
    let dependencies = Dependencies::of(spec);
    let mounts =
        Vec::from_iter(spec.resources.iter().filter_map(|(name, resource)| Some((name, resource.mount_directory()?))));
    let mut first_users = BTreeMap::new();
    for (name, id, _) in spec.disks() {
        first_users.entry(id).or_insert(name);
    }
    for (name, resource) in storage {
        let mut problems = Vec::new();
        if let Some(disk) = resource.volume_disk()
            && let Some(first_user) = first_users.get(&disk).filter(|user| **user != name)
        {
            problems.push((
                format!("`{first_user}` already has the disk {disk}"),
                "correct `from`, or remove one of the two",
            ));
        }
        problems.extend(overlapping_mount(spec, &dependencies, &mounts, name, resource));
        problems.extend(use_of_pair_disk(spec, resource));
        if resource.agent.is_built_in() {
            problems.extend(use_on_two_nodes(spec, &dependencies, name, resource));
        }
        let Some(doc) = tree.find(Kind::Resource, name.as_str()) else { continue };
        for (message, help) in problems {
            report.add(Code::BadVolume, doc.file, doc.name_span(), message, Some(help.to_owned()));
        }
    }
}

fn overlapping_mount(
    spec: &Spec,
    dependencies: &Dependencies<'_>,
    mounts: &[(&ResourceId, &str)],
    name: &ResourceId,
    resource: &Resource,
) -> Option<Problem> {
    let directory = Path::new(resource.mount_directory()?);
    for &(other, other_directory) in mounts.iter().filter(|(other, _)| *other != name) {
        let (outer, inner) =
            match (directory.starts_with(other_directory), Path::new(other_directory).starts_with(directory)) {
                (false, false) => continue,
                (true, _) => (other, name),
                (false, true) => (name, other),
            };
        let is_ordered =
            directory != Path::new(other_directory) && dependencies.prerequisites_of(inner).contains(outer);
        let is_reported_there = spec.volumes.contains_key(other) && other > name;
        if !is_ordered && !is_reported_there && spec.may_share_node(name, other) {
            let message = format!("`{other}` mounts {other_directory}, so one of the two could hide the other");
            return Some((message, "give each its own directory, or keep one, and put its users into a Group"));
        }
    }
    None
}

fn use_of_pair_disk(spec: &Spec, resource: &Resource) -> Option<Problem> {
    let disk = spec.cluster.pair.as_ref()?.disk.as_ref()?;
    let is_used = match resource.reserved_storage() {
        Some(ReservedStorage::Devices(devices)) => {
            devices.iter().any(|device| disk == device || disk.starts_with(&format!("{device}-part")))
        }
        Some(ReservedStorage::VolumeGroup(group)) => disk.starts_with(&format!("/dev/{group}/")),
        None => resource.params.get("device") == Some(disk),
    };
    is_used.then(|| (format!("both nodes write to {disk} to break a tie"), "give `pair.disk` a disk of its own"))
}

fn use_on_two_nodes(
    spec: &Spec,
    dependencies: &Dependencies<'_>,
    name: &ResourceId,
    resource: &Resource,
) -> Option<Problem> {
    if resource.migratable || spec.clone_of(name).is_some() {
        return Some((format!("only one node at a time can have `{name}`"), "remove its Clone, or `migratable`"));
    }
    let users = match spec.volumes.get(name) {
        Some(volume) => [&volume.service].into(),
        None => dependencies.dependants_of([name]),
    };
    let is_migratable = |user: &Resource| user.migratable && !user.agent.is_floating_address();
    let user = users.into_iter().find(|user| spec.resources.get(*user).is_some_and(is_migratable))?;
    Some((format!("a live migration of `{user}` would need this disk on two nodes"), "write `migratable: false` there"))
}
