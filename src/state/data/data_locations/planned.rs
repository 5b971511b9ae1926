//! Where the services of one spec would write.

use super::DataLocation;
use crate::State;
use hafen_model::spec::storage::{InitialContent, Volume};
use hafen_model::{Dependencies, Resource, ResourceId, Spec};
use std::collections::BTreeMap;

/// A volume that a service starts on, as a spec has it. It may belong to an earlier member of the service's group.
#[derive(Clone, Copy)]
pub(super) struct ServiceVolume<'a> {
    pub name: &'a ResourceId,
    pub resource: &'a Resource,
    pub settings: &'a Volume,
}

impl ServiceVolume<'_> {
    pub fn has_initial_empty(self) -> bool {
        self.settings.initial == Some(InitialContent::Empty)
    }

    pub fn has_from(self) -> bool {
        self.settings.disk_id().is_some_and(|disk| disk.as_str() != self.name.as_str())
    }
}

pub(super) struct PlannedLocations<'a> {
    state: &'a State,
    pub spec: &'a Spec,
    /// By service and path.
    volumes: BTreeMap<&'a ResourceId, BTreeMap<&'a str, ServiceVolume<'a>>>,
}

impl<'a> PlannedLocations<'a> {
    pub fn of(state: &'a State, spec: &'a Spec) -> Self {
        let mut planned = Self { state, spec, volumes: BTreeMap::new() };
        for (service, names) in spec.volumes_by_user() {
            for name in names {
                if let (Some(resource), Some(settings)) = (spec.resources.get(name), spec.volumes.get(name))
                    && let Some(path) = path_of_data(resource)
                {
                    planned
                        .volumes
                        .entry(service)
                        .or_default()
                        .insert(path, ServiceVolume { name, resource, settings });
                }
            }
        }
        planned
    }

    /// Those that have volumes.
    pub fn services(&self) -> impl Iterator<Item = &'a ResourceId> {
        self.volumes.keys().copied()
    }

    pub fn paths(&self, service: &ResourceId) -> impl Iterator<Item = &'a str> {
        self.volumes.get(service).into_iter().flat_map(BTreeMap::keys).copied()
    }

    pub fn volume(&self, service: &ResourceId, path: &str) -> Option<ServiceVolume<'a>> {
        self.volumes.get(service)?.get(path).copied()
    }

    /// The services that start on the volume which this one has at a path. It is one of them.
    pub fn users_of_volume(&self, service: &ResourceId, path: &str) -> Vec<&'a ResourceId> {
        let is_user =
            |user: &&ResourceId| self.volume(user, path).is_some_and(|used| used.settings.service == *service);
        self.services().filter(is_user).collect()
    }

    /// A mount that the service depends on counts like its own volume.
    pub fn location(&self, service: &ResourceId, path: &str) -> DataLocation {
        if let Some(volume) = self.volume(service, path) {
            return self.location_of_mount(volume.resource);
        }
        if !self.spec.resources.values().any(|resource| path_of_data(resource) == Some(path)) {
            return DataLocation::Local;
        }
        for name in Dependencies::of(self.spec).prerequisites_of(service) {
            if let Some(resource) = self.spec.resources.get(name)
                && path_of_data(resource) == Some(path)
            {
                return self.location_of_mount(resource);
            }
        }
        DataLocation::Local
    }

    pub fn location_of_mount(&self, resource: &Resource) -> DataLocation {
        if let Some(disk) = resource.volume_disk() {
            return DataLocation::Disk(disk);
        }
        let source = resource.params.get("device").cloned().unwrap_or_default();
        match self.state.disks.iter().find(|(id, record)| record.location.device_path(id) == source) {
            Some((id, _)) => DataLocation::Disk(id.clone()),
            None => DataLocation::Share(source),
        }
    }
}

/// Where a service finds the data of this resource: its mount point, or its bare device.
pub(crate) fn path_of_data(resource: &Resource) -> Option<&str> {
    resource.mount_directory().or(resource.params.get("device").map(String::as_str))
}
