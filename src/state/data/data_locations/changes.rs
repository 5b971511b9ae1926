//! Compares where each service last wrote with where the next spec would let it write.

use super::planned::{PlannedLocations, ServiceVolume};
use super::{DataLocation, DataLocationSwitch, PathRecord, ServiceDataRecord};
use crate::{Feature, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{AgentRef, Resource, ResourceId, Spec};
use std::collections::BTreeSet;
use std::fmt;

/// A path at which a commit lets a service find something else than it last wrote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataLocationChange {
    pub switch: DataLocationSwitch,
    /// The name of the service after the commit.
    pub next_name: ResourceId,
    /// None if a manifest or an operator has decided this.
    pub objection: Option<Objection>,
}

/// Why a change has no decision. It selects the advice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Objection {
    Undecided,
    /// The service keeps the storage, but at another path.
    OtherPath,
    /// `copyFrom` would copy nothing, because its disk exists.
    EarlierCopy,
    /// `copyFrom` would copy what is below the present mount.
    CopiesHiddenFiles,
}

/// A commit would hide what one service has written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DataLocationConflict {
    /// One for each path without a decision.
    pub changes: Vec<DataLocationChange>,
    pub is_running: bool,
}

impl fmt::Display for DataLocationConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(DataLocationChange { switch, next_name, objection }) = self.changes.first() else { return Ok(()) };
        let DataLocationSwitch { service, path, from, to } = switch;
        let successor = if next_name == service { String::new() } else { format!(" {next_name}, which replaces it,") };
        write!(
            f,
            "{service} last wrote {path} to {}, and{successor} would now use {}",
            from.describe(),
            to.describe()
        )?;
        let mut commands = Vec::from_iter(self.is_running.then(|| format!("hafen stop {service}")));
        commands.extend(self.changes.iter().map(|change| format!("hafen {}", change.switch.command_line())));
        let commands = commands.join(" && ");
        match (objection, from, to) {
            (Some(Objection::OtherPath), ..) => {
                return write!(f, "; if it is configured for the new path, run `{commands}`, and try again");
            }
            (Some(Objection::CopiesHiddenFiles), ..) => {
                return write!(
                    f,
                    "; `copyFrom` copies no volume, so write `initial: Empty`, and copy the files yourself"
                );
            }
            (Some(Objection::EarlierCopy), _, DataLocation::Disk(disk)) => write!(
                f,
                ", which has an earlier copy of the files; to lose that and copy again, run `hafen disk destroy {disk}`"
            )?,
            (_, DataLocation::Disk(disk), DataLocation::Disk(_) | DataLocation::Share(_)) => {
                write!(f, "; to keep the data, give the volume its previous storage and `from: {disk}`")?;
            }
            (_, DataLocation::Local, _) => write!(f, ", which it has left before")?,
            (_, DataLocation::Disk(_) | DataLocation::Share(_), _) => write!(f, "; to keep the data, keep its mount")?,
        }
        write!(f, "; to continue without its last writes, run `{commands}`, and try again")
    }
}

/// The target, and the spec that is to replace it.
struct Comparison<'a> {
    state: &'a State,
    current: PlannedLocations<'a>,
    next: PlannedLocations<'a>,
}

impl State {
    /// What the next spec changes. A change that the target has made already is not listed again.
    pub fn data_location_changes(&self, next_spec: &Spec) -> Vec<DataLocationChange> {
        let Some(comparison) = Comparison::of(self, next_spec) else { return Vec::new() };
        let mut changes = Vec::new();
        for (name, next_name) in comparison.services() {
            for (path, record) in comparison.record_of(name, next_name).paths {
                changes.extend(comparison.change_at(name, next_name, path, record));
            }
        }
        changes
    }

    pub(crate) fn data_location_conflict(&self, next_spec: &Spec) -> Option<DataLocationConflict> {
        let mut changes = self.data_location_changes(next_spec);
        changes.retain(|change| change.objection.is_some());
        // The switch of a service that has a volume also covers the other members of its group.
        let owners = BTreeSet::from_iter(self.spec()?.volumes.values().map(|volume| &volume.service));
        let change_of_owner = changes.iter().find(|change| owners.contains(&change.switch.service));
        let service = change_of_owner.or(changes.first())?.switch.service.clone();
        changes.retain(|change| change.switch.service == service);
        Some(DataLocationConflict { changes, is_running: self.has_claims(&service) })
    }

    /// Called before the target changes. Each service gets its record under its next name, with all its next paths.
    pub(crate) fn prepare_data_locations(&mut self, next_spec: &Spec) {
        if self.spec().is_none() && self.has(Feature::DataLocations) {
            let planned = PlannedLocations::of(self, next_spec);
            let mut records = self.data_locations.clone();
            for service in planned.services() {
                let paths = planned.paths(service).map(|path| (path.to_owned(), PathRecord::default()));
                records.entry(service.clone()).or_default().paths.extend(paths);
            }
            self.data_locations = records;
        }
        let Some(comparison) = Comparison::of(self, next_spec) else { return };
        let mut records = self.data_locations.clone();
        for (name, next_name) in comparison.services() {
            let record = comparison.record_of(name, next_name);
            if name != next_name {
                // A service that was only guessed to be the same may return, and then needs its record.
                if next_spec.resources.get(next_name).is_some_and(|next| comparison.is_certainly_same(name, next)) {
                    records.remove(name);
                } else if let Some(previous) = records.get_mut(name) {
                    previous.paths.values_mut().for_each(|path| path.accepted = None);
                }
            }
            let next_record = records.entry(next_name.clone()).or_default();
            next_record.paths.extend(record.paths);
            next_record.local_node = record.local_node.or(next_record.local_node.take());
        }
        self.data_locations = records;
    }
}

impl<'a> Comparison<'a> {
    fn of(state: &'a State, next_spec: &'a Spec) -> Option<Self> {
        let current = PlannedLocations::of(state, state.spec_if_has(Feature::DataLocations)?);
        Some(Self { state, current, next: PlannedLocations::of(state, next_spec) })
    }

    /// The services of the next spec that have or had a volume, each with its previous and its next name. Renamed
    /// ones come last.
    fn services(&self) -> Vec<(&'a ResourceId, &'a ResourceId)> {
        let names = BTreeSet::from_iter(self.state.data_locations.keys().chain(self.next.services()));
        let (kept, gone): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| self.next.spec.resources.contains_key(*name));
        let mut services = Vec::from_iter(kept.into_iter().map(|name| (name, name)));
        for name in gone {
            for (added_name, added) in &self.next.spec.resources {
                if !self.current.spec.resources.contains_key(added_name)
                    && (self.is_certainly_same(name, added) || self.may_replace(name, added_name, added))
                {
                    services.push((name, added_name));
                }
            }
        }
        services
    }

    fn is_certainly_same(&self, name: &ResourceId, added: &Resource) -> bool {
        let digest = self.state.data_locations.get(name).and_then(|record| record.definition);
        let Some(definition) = digest.and_then(|digest| self.state.definitions.get(&digest)) else { return false };
        let has_identity = matches!(added.agent, AgentRef::Systemd { .. }) || !added.params.is_empty();
        has_identity && self.next.spec.is_same_service(&definition.resource, added)
    }

    /// One commit can rename a service and change all that identifies it.
    fn may_replace(&self, name: &ResourceId, added_name: &ResourceId, added: &Resource) -> bool {
        let Some(removed) = self.current.spec.resources.get(name) else { return false };
        let has_same_path = self.current.paths(name).any(|path| self.next.volume(added_name, path).is_some());
        (has_same_path || self.next.spec.is_same_service(removed, added))
            && !self.current.spec.nodes_without_ban(name).is_disjoint(&self.next.spec.nodes_without_ban(added_name))
    }

    /// The stored record, with the paths that get their first volume.
    fn record_of(&self, name: &ResourceId, next_name: &ResourceId) -> ServiceDataRecord {
        let mut record = self.state.data_locations.get(name).cloned().unwrap_or_default();
        let is_known = self.current.spec.resources.contains_key(name) || !record.paths.is_empty();
        for path in self.next.paths(next_name) {
            if record.paths.contains_key(path) {
                continue;
            }
            let Some(volume) = self.next.volume(next_name, path) else {
                continue;
            };
            let mut last = self.current.location(name, path);
            // The volume takes over a mount that was written by hand, or a new user gets a disk that exists.
            let joins_group =
                volume.settings.service != *next_name && self.current.spec.volumes.contains_key(volume.name);
            if matches!(&last, DataLocation::Share(source) if volume.resource.params.get("device") == Some(source))
                || ((!is_known || joins_group) && self.state.is_volume_created(volume.settings))
            {
                last = self.next.location(next_name, path);
            }
            record.paths.insert(path.to_owned(), PathRecord { last, ..PathRecord::default() });
        }
        record
    }

    fn change_at(
        &self,
        name: &ResourceId,
        next_name: &ResourceId,
        path: String,
        record: PathRecord,
    ) -> Option<DataLocationChange> {
        let location = self.next.location(next_name, &path);
        let is_deployed =
            self.current.spec.resources.contains_key(name) && location == self.current.location(name, &path);
        if location == record.last || is_deployed {
            return None;
        }
        let volume = self.next.volume(next_name, &path);
        let objection = if record.accepted.as_ref() == Some(&location) {
            None
        } else if let Some(volume) = volume {
            self.objection_to_volume(&record, &location, volume)
        } else if self.next.paths(next_name).any(|other| self.next.location(next_name, other) == record.last) {
            Some(Objection::OtherPath)
        } else {
            Some(Objection::Undecided)
        };
        let switch = DataLocationSwitch { service: name.clone(), path, from: record.last, to: location };
        Some(DataLocationChange { switch, next_name: next_name.clone(), objection })
    }

    fn objection_to_volume(
        &self,
        record: &PathRecord,
        location: &DataLocation,
        volume: ServiceVolume<'_>,
    ) -> Option<Objection> {
        let disk = volume.settings.disk_id().and_then(|disk| self.state.disks.get(disk));
        let is_created = disk.is_some_and(|disk| disk.created);
        let has_copy_from = volume.settings.copy_source().is_some();
        let is_return = record.earlier.contains(location) && !planted(Planted::RevertReturnsToOldDisk);
        if record.last == DataLocation::Local {
            if has_copy_from && is_created && disk.is_some_and(|disk| disk.orphaned_since_ms.is_some()) {
                return Some(Objection::EarlierCopy);
            }
            // Only the nodes see whether that directory has files. They demand `initial` if it does.
            let was_destroyed = volume.settings.disk.is_some() && !is_created;
            let is_left_to_nodes = was_destroyed && !volume.has_initial_empty();
            let copies_nothing = has_copy_from && is_created;
            return (copies_nothing || (is_return && !is_left_to_nodes)).then_some(Objection::Undecided);
        }
        if has_copy_from && !is_created {
            return Some(Objection::CopiesHiddenFiles);
        }
        let has_decision =
            (volume.has_from() && is_created) || (volume.has_initial_empty() && !record.had_initial_empty);
        (is_return || !has_decision).then_some(Objection::Undecided)
    }
}
