//! The commits that hafen 0.4 refuses for a volume. Nodes of that release apply the same log until an upgrade is
//! finished, so these rules must not change. From then on, `data_locations` replaces them.

use super::data_locations::planned::path_of_data;
use crate::{Feature, OverrideKind, OverrideScope, State};
use hafen_model::{Dependencies, DiskId, ResourceId, Spec, TargetRole};

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum VolumeRemovalError<'a> {
    #[error(
        "{added} would start empty, and the data of disk {disk} would be left unused; to keep using it, write \
         `from: {disk}` in the new volume; otherwise remove the previous one in a push of its own"
    )]
    RenamedWithoutFrom { added: &'a ResourceId, disk: &'a DiskId },
    #[error(
        "{service} would run without the data that {volume} has at {path}; if you want that, run `hafen stop {service}` first"
    )]
    RemovedFromService { service: &'a ResourceId, volume: &'a ResourceId, path: &'a str },
}

impl State {
    pub(super) fn volume_removal_error<'a>(&'a self, next_spec: &'a Spec) -> Option<VolumeRemovalError<'a>> {
        let spec = self.spec().filter(|spec| !spec.volumes.is_empty() && !self.has(Feature::DataLocations))?;
        let dependencies = Dependencies::of(next_spec);
        for (name, volume) in &spec.volumes {
            let has_data = self.is_volume_created(volume) || self.has_claims(name);
            if !has_data || spec.clone_of(name).is_some() {
                continue;
            }
            if let Some(disk) = volume.disk_id()
                && volume.is_allocated()
                && !next_spec.disks().any(|(_, id, _)| id == disk)
                && let Some(added) =
                    next_spec.volumes.keys().find(|added| self.would_start_empty(spec, next_spec, added))
            {
                return Some(VolumeRemovalError::RenamedWithoutFrom { added, disk });
            }
            let Some(path) = spec.resources.get(name).and_then(path_of_data) else { continue };
            let Some(next_service) = self.name_if_kept_running(spec, next_spec, &volume.service) else { continue };
            let provides_data = |other: &ResourceId| {
                next_spec.resources.get(other).and_then(path_of_data) == Some(path)
                    && !self.would_start_empty(spec, next_spec, other)
            };
            if !dependencies.prerequisites_of(next_service).into_iter().any(provides_data) {
                return Some(VolumeRemovalError::RemovedFromService { service: &volume.service, volume: name, path });
            }
        }
        None
    }

    /// Whether the next spec adds a disk that hafen has yet to create for this resource.
    fn would_start_empty(&self, spec: &Spec, next_spec: &Spec, name: &ResourceId) -> bool {
        let Some(volume) = next_spec.volumes.get(name) else { return false };
        volume.is_allocated()
            && !self.is_volume_created(volume)
            && !spec.disks().any(|(_, id, _)| Some(id) == volume.disk_id())
    }

    /// The name under which the next spec runs this service, unless it is stopped or removed.
    fn name_if_kept_running<'a>(
        &self,
        spec: &Spec,
        next_spec: &'a Spec,
        service: &ResourceId,
    ) -> Option<&'a ResourceId> {
        for stop in self.overrides.values().filter(|override_| override_.kind == OverrideKind::Stop) {
            if matches!(&stop.scope, OverrideScope::Resource(name) if spec.primitives_of(name).contains(&service))
                && stop.expires_ms.is_none()
            {
                return None;
            }
        }
        let current = spec.resources.get(service)?;
        let mut added = next_spec.resources.iter().filter(|(name, _)| !spec.resources.contains_key(*name));
        let same_name = next_spec.resources.get_key_value(service);
        let (name, next) = same_name.or_else(|| added.find(|(_, next)| next_spec.is_same_service(current, next)))?;
        (next.target_role != TargetRole::Stopped).then_some(name)
    }
}
