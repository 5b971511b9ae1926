//! Builds the API views of volumes, and describes how a commit would affect them.

use crate::types::{DiskView, VolumeUsageView, VolumeView, Warning};
use hafen_model::spec::guest::DiskLocation;
use hafen_model::{DiskId, ResourceId, Spec};
use hafen_state::{DataLocation, DataLocationSwitch, DiskRecord, State};

const NEARLY_FULL_PERCENT: u8 = 90;

pub(super) fn volume_view(state: &State, id: &DiskId, record: &DiskRecord) -> Option<VolumeView> {
    let reported_usage = record.volume.as_ref()?.usage;
    let usage = if state.is_disk_in_use(id) { reported_usage } else { None };
    let spec = state.spec()?;
    let settings = spec.volumes.get(&record.guest).filter(|volume| volume.disk_id() == Some(id));
    let resource = settings.and(spec.resources.get(&record.guest));
    Some(VolumeView {
        service: settings.map(|volume| volume.service.to_string()),
        path: resource.and_then(|resource| resource.mount_directory()).map(str::to_owned),
        created: record.created,
        formatting: record.is_format_requested(),
        usage: usage.map(|usage| VolumeUsageView {
            used_bytes: usage.used_bytes,
            available_bytes: usage.available_bytes,
            used_percent: usage.used_percent(),
        }),
    })
}

pub(super) fn nearly_full_warnings(disks: &[DiskView]) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for disk in disks {
        if let Some(VolumeView { usage: Some(usage), path: Some(path), .. }) = &disk.volume
            && usage.used_percent >= NEARLY_FULL_PERCENT
        {
            let message =
                format!("{} is {} % full. Next: enlarge it, or delete files in {path}", disk.guest, usage.used_percent);
            warnings.push(Warning { subject: format!("space {}", disk.guest), message });
        }
    }
    warnings
}

/// Names the volumes that a commit creates, and the changes that have no effect.
pub(super) fn describe_volume_changes(next_spec: &Spec, state: &State) -> Vec<String> {
    let mut notes = Vec::new();
    for (name, volume) in &next_spec.volumes {
        let Some((id, disk)) = &volume.disk else { continue };
        let previous = state.spec().and_then(|spec| spec.volumes.get(name));
        if previous == Some(volume) {
            continue;
        }
        let Some(record) = state.disks.get(id).filter(|record| record.created) else {
            notes.extend(disk.size.map(|size| format!("disk {id} is created {} with {size}", disk.location)));
            notes.extend(volume.copy_source().map(|node| {
                format!("{} is stopped while its files on {node} are copied to disk {id}", volume.service)
            }));
            continue;
        };
        if state.is_disk_move(record, &disk.location) {
            notes.extend(disk_move_notes(&volume.service, id, &record.location, &disk.location));
        }
        if volume.copy_source().is_some() && previous.is_none_or(|previous| previous.initial != volume.initial) {
            notes.push(format!("disk {id} exists and keeps its data; `copyFrom` applies only to a new disk"));
        }
        if let Some(size) = record.size.filter(|size| disk.size.is_some_and(|next_size| next_size < *size)) {
            notes.push(format!("disk {id} keeps its {size}, because a disk never shrinks"));
        }
    }
    for change in state.data_location_changes(next_spec) {
        let DataLocationSwitch { path, from, to, .. } = &change.switch;
        if *from != DataLocation::Local {
            notes.push(format!(
                "{} gets {} at {path}, without its data on {}",
                change.next_name,
                to.describe(),
                from.describe()
            ));
        }
    }
    notes.extend(state.disks.iter().filter_map(|(id, record)| forgotten_disk_note(next_spec, state, id, record)));
    notes
}

fn disk_move_notes(service: &ResourceId, id: &DiskId, current: &DiskLocation, next: &DiskLocation) -> Vec<String> {
    let mut notes = Vec::new();
    if current.is_drbd_pair() != next.is_drbd_pair() {
        notes.push(format!("{service} restarts once, because disk {id} gets another device"));
    }
    for node in next.nodes().iter().filter(|node| !current.nodes().contains(node)) {
        notes.push(format!("disk {id} is synced to {node}; {service} cannot fail over until that has finished"));
    }
    if let DiskLocation::Volume { group, nodes } = current {
        for node in nodes.iter().filter(|node| !next.nodes().contains(node)) {
            notes.push(format!("{node} keeps an unused copy of disk {id}; `lvremove {group}/hafen-{id}` deletes it"));
        }
    }
    notes
}

/// A removed service may return in a version from before its volume. The log refuses that, unless the service was
/// removed before it began to record where services write.
fn forgotten_disk_note(next_spec: &Spec, state: &State, id: &DiskId, record: &DiskRecord) -> Option<String> {
    let service = record.volume.as_ref()?.service.as_ref()?;
    let is_returning = next_spec.resources.contains_key(service)
        && !state.has_resource(service)
        && !state.data_locations.contains_key(service);
    let is_forgotten = record.created && is_returning && !next_spec.disks().any(|(_, used, _)| used == id);
    is_forgotten.then(|| format!("{service} starts without disk {id}, which has its previous data"))
}
