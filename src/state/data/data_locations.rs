//! Where each service last wrote, for every path that has or had a volume.
//!
//! Invariant: the target lets no service write elsewhere than it last did, unless a manifest or an operator has decided
//! that since. Every way to a new target asks [`State::data_location_conflict`], so a start has nothing to ask.

use crate::apply::ApplyContext;
use crate::nodes::feature_level::needs_finished_upgrade;
use crate::{ClaimKey, EventKind, Feature, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::storage::{InitialContent, Volume};
use hafen_model::text::shell_word;
use hafen_model::{Dependencies, Digest, DiskId, InstanceId, Resource, ResourceId, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What is behind a path of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DataLocation {
    /// The directory of whichever node runs the service.
    #[default]
    Local,
    Disk(DiskId),
    /// The source of any other mount, such as `nas:/db`.
    Share(String),
}

impl DataLocation {
    /// Reads what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_once(':') {
            Some(("disk", disk)) => Some(Self::Disk(disk.into())),
            Some(("share", source)) => Some(Self::Share(source.to_owned())),
            None if text == "local" => Some(Self::Local),
            Some(_) | None => None,
        }
    }

    /// For a sentence.
    pub fn describe(&self) -> String {
        match self {
            Self::Local => "the node's own directory".to_owned(),
            Self::Disk(disk) => format!("disk {disk}"),
            Self::Share(source) => source.clone(),
        }
    }
}

impl fmt::Display for DataLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local => write!(f, "local"),
            Self::Disk(disk) => write!(f, "disk:{disk}"),
            Self::Share(source) => write!(f, "share:{source}"),
        }
    }
}

/// It outlasts the service, which a revert may bring back. It is stored as JSON, so a new field needs only a default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceDataRecord {
    /// The service's last definition, by which it is recognised under another name.
    pub definition: Option<Digest>,
    pub paths: BTreeMap<String, PathRecord>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PathRecord {
    pub last: DataLocation,
    /// A revert brings the manifest of such a location back, so no manifest can decide to return there.
    pub earlier: BTreeSet<DataLocation>,
    /// Whether the volume of `last` had `initial: Empty`. That is then left over, and no decision.
    pub had_initial_empty: bool,
    /// What an operator has chosen since the last write.
    pub accepted: Option<DataLocation>,
}

impl PathRecord {
    fn record_write(&mut self, location: DataLocation) {
        self.accepted = None;
        if location == self.last {
            return;
        }
        self.had_initial_empty = false;
        self.earlier.remove(&location);
        let previous = std::mem::replace(&mut self.last, location);
        if previous != DataLocation::Local {
            self.earlier.insert(previous);
        }
    }
}

/// An operator lets a service continue without the data that it last wrote at a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataLocationSwitch {
    pub service: ResourceId,
    pub path: String,
    pub from: DataLocation,
    pub to: DataLocation,
}

impl DataLocationSwitch {
    /// Without the name of the program.
    pub fn command_line(&self) -> String {
        let [path, from, to] =
            [self.path.clone(), self.from.to_string(), self.to.to_string()].map(|text| shell_word(&text));
        format!("disk switch {} {path} --from {from} --to {to}", self.service)
    }
}

/// A commit would hide what one service has written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DataLocationConflict {
    /// One for each path, and at least one.
    pub switches: Vec<DataLocationSwitch>,
    /// Whether the first path gets a disk with `copyFrom` that exists, and so gets no files.
    pub has_earlier_copy: bool,
    pub is_running: bool,
}

impl fmt::Display for DataLocationConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(DataLocationSwitch { service, path, from, to }) = self.switches.first() else { return Ok(()) };
        write!(f, "{service} last wrote {path} to {}, and would now use {}", from.describe(), to.describe())?;
        match (from, to) {
            (DataLocation::Local, DataLocation::Disk(disk)) if self.has_earlier_copy => write!(
                f,
                ", which has an earlier copy of the files; to lose that and copy again, run `hafen disk destroy {disk}`"
            )?,
            (DataLocation::Disk(disk), DataLocation::Disk(_) | DataLocation::Share(_)) => {
                write!(f, "; to keep the data, give the volume its previous storage and `from: {disk}`")?;
            }
            (DataLocation::Local, _) => write!(f, ", which it has left before")?,
            (DataLocation::Disk(_) | DataLocation::Share(_), _) => write!(f, "; to keep the data, keep its volume")?,
        }
        let mut commands = Vec::from_iter(self.is_running.then(|| format!("hafen stop {service}")));
        commands.extend(self.switches.iter().map(|switch| format!("hafen {}", switch.command_line())));
        write!(f, "; to continue without its last writes, run `{}`, and try again", commands.join(" && "))
    }
}

/// A volume of a service, as a spec has it.
#[derive(Clone, Copy)]
struct ServiceVolume<'a> {
    name: &'a ResourceId,
    resource: &'a Resource,
    settings: &'a Volume,
}

impl ServiceVolume<'_> {
    fn has_initial_empty(self) -> bool {
        self.settings.initial == Some(InitialContent::Empty)
    }

    fn has_from(self) -> bool {
        self.settings.disk_id().is_some_and(|disk| disk.as_str() != self.name.as_str())
    }
}

/// By service and path.
type ServiceVolumes<'a> = BTreeMap<&'a ResourceId, BTreeMap<&'a str, ServiceVolume<'a>>>;

fn volumes_by_service(spec: &Spec) -> ServiceVolumes<'_> {
    let mut volumes = ServiceVolumes::new();
    for (name, settings) in &spec.volumes {
        if let Some(resource) = spec.resources.get(name)
            && let Some(path) = path_of_data(resource)
        {
            volumes.entry(&settings.service).or_default().insert(path, ServiceVolume { name, resource, settings });
        }
    }
    volumes
}

/// Where a service finds the data of this resource: its mount point, or its bare device.
pub(super) fn path_of_data(resource: &Resource) -> Option<&str> {
    resource.mount_directory().or(resource.params.get("device").map(String::as_str))
}

/// The locations of the paths under one spec.
struct PlannedLocations<'a> {
    state: &'a State,
    spec: &'a Spec,
    volumes: ServiceVolumes<'a>,
}

impl<'a> PlannedLocations<'a> {
    fn of(state: &'a State, spec: &'a Spec) -> Self {
        Self { state, spec, volumes: volumes_by_service(spec) }
    }

    fn volume(&self, service: &ResourceId, path: &str) -> Option<ServiceVolume<'a>> {
        self.volumes.get(service)?.get(path).copied()
    }

    /// Where the next start would write. A mount that the service depends on counts like its own volume.
    fn location(&self, service: &ResourceId, path: &str) -> DataLocation {
        if let Some(volume) = self.volume(service, path) {
            return self.state.location_of_mount(volume.resource);
        }
        for name in Dependencies::of(self.spec).prerequisites_of(service) {
            if let Some(resource) = self.spec.resources.get(name)
                && path_of_data(resource) == Some(path)
            {
                return self.state.location_of_mount(resource);
            }
        }
        DataLocation::Local
    }
}

impl State {
    fn location_of_mount(&self, resource: &Resource) -> DataLocation {
        if let Some(disk) = resource.volume_disk() {
            return DataLocation::Disk(disk);
        }
        let source = resource.params.get("device").cloned().unwrap_or_default();
        match self.disks.iter().find(|(id, record)| record.location.device_path(id) == source) {
            Some((id, _)) => DataLocation::Disk(id.clone()),
            None => DataLocation::Share(source),
        }
    }

    /// Compares where each service last wrote with where the next spec would let it write.
    pub(crate) fn data_location_conflict(&self, next_spec: &Spec) -> Option<DataLocationConflict> {
        let current = PlannedLocations::of(self, self.spec_if_has(Feature::DataLocations)?);
        let next = PlannedLocations::of(self, next_spec);
        let recorded_names = self.data_locations.keys();
        let names = BTreeSet::from_iter(recorded_names.chain(next.volumes.keys().copied()));
        for name in names {
            for next_name in self.next_names_of_service(name, &current, &next) {
                if let Some(conflict) = self.conflict_of_service(name, next_name, &current, &next) {
                    return Some(conflict);
                }
            }
        }
        None
    }

    fn conflict_of_service(
        &self,
        name: &ResourceId,
        next_name: &ResourceId,
        current: &PlannedLocations<'_>,
        next: &PlannedLocations<'_>,
    ) -> Option<DataLocationConflict> {
        let is_deployed = current.spec.resources.contains_key(name);
        let mut paths = self.data_locations.get(name).map(|record| record.paths.clone()).unwrap_or_default();
        if is_deployed || !paths.is_empty() {
            for path in next.volumes.get(next_name).into_iter().flat_map(BTreeMap::keys) {
                paths.entry((*path).to_owned()).or_default();
            }
        }
        let mut conflict = None;
        for (path, record) in paths {
            let location = next.location(next_name, &path);
            let volume = next.volume(next_name, &path);
            let is_decided = location == record.last
                || record.accepted.as_ref() == Some(&location)
                || (is_deployed && location == current.location(name, &path))
                || volume.is_some_and(|volume| self.is_decided_by_manifest(&record, &location, volume));
            if is_decided {
                continue;
            }
            let first_conflict = DataLocationConflict {
                switches: Vec::new(),
                has_earlier_copy: volume.is_some_and(|volume| self.has_earlier_copy(volume)),
                is_running: self.has_claims(name),
            };
            let switch = DataLocationSwitch { service: name.clone(), path, from: record.last, to: location };
            conflict.get_or_insert(first_conflict).switches.push(switch);
        }
        conflict
    }

    fn is_decided_by_manifest(&self, record: &PathRecord, location: &DataLocation, volume: ServiceVolume<'_>) -> bool {
        if record.earlier.contains(location) && !planted(Planted::RevertReturnsToOldDisk) {
            return false;
        }
        if record.last == DataLocation::Local {
            // Only the nodes see whether that directory has files. They demand `initial` if it does.
            return !self.has_earlier_copy(volume);
        }
        let takes_existing_disk = volume.has_from() && self.is_volume_created(volume.settings);
        takes_existing_disk || (volume.has_initial_empty() && !record.had_initial_empty)
    }

    /// Whether `copyFrom` would copy nothing, because its disk is left from an earlier commit.
    fn has_earlier_copy(&self, volume: ServiceVolume<'_>) -> bool {
        let record = volume.settings.disk_id().and_then(|disk| self.disks.get(disk));
        volume.settings.copy_source().is_some()
            && record.is_some_and(|record| record.created && record.orphaned_since_ms.is_some())
    }

    /// The resources of the next spec that are, or may be, the service that has had this name.
    fn next_names_of_service<'n>(
        &self,
        name: &ResourceId,
        current: &PlannedLocations<'_>,
        next: &PlannedLocations<'n>,
    ) -> Vec<&'n ResourceId> {
        if let Some((same_name, _)) = next.spec.resources.get_key_value(name) {
            return vec![same_name];
        }
        let digest = self.data_locations.get(name).and_then(|record| record.definition);
        let last_definition = digest.and_then(|digest| self.definitions.get(&digest));
        let current_paths = Vec::from_iter(current.volumes.get(name).into_iter().flat_map(BTreeMap::keys));
        let mut names = Vec::new();
        for (added_name, added) in &next.spec.resources {
            if current.spec.resources.contains_key(added_name) {
                continue;
            }
            // A commit can rename a service and change all that identifies it, except for its paths.
            if last_definition.is_some_and(|definition| next.spec.is_same_service(&definition.resource, added))
                || current_paths.iter().any(|path| next.volume(added_name, path).is_some())
            {
                names.push(added_name);
            }
        }
        names
    }

    /// Called before the target changes.
    pub(crate) fn rename_data_locations(&mut self, next_spec: &Spec) {
        let Some(spec) = self.spec_if_has(Feature::DataLocations) else { return };
        let (current, next) = (PlannedLocations::of(self, spec), PlannedLocations::of(self, next_spec));
        let mut copies = Vec::new();
        for (name, record) in &self.data_locations {
            let new_names = self.next_names_of_service(name, &current, &next).into_iter().filter(|new| *new != name);
            copies.extend(new_names.map(|new_name| (name.clone(), new_name.clone(), record.paths.clone())));
        }
        for (name, new_name, paths) in copies {
            self.data_locations.remove(&name);
            self.data_locations.entry(new_name).or_default().paths.extend(paths);
        }
    }

    /// Called when the feature level is raised.
    pub(crate) fn record_target_as_data_locations(&mut self) {
        let Some(spec) = self.spec_if_has(Feature::DataLocations).cloned() else { return };
        for (service, volumes) in volumes_by_service(&spec) {
            for (path, volume) in volumes {
                if volume.settings.disk.is_none() || self.is_volume_created(volume.settings) {
                    let last = self.location_of_mount(volume.resource);
                    let record =
                        PathRecord { last, had_initial_empty: volume.has_initial_empty(), ..PathRecord::default() };
                    self.data_locations
                        .entry(service.clone())
                        .or_default()
                        .paths
                        .entry(path.to_owned())
                        .or_insert(record);
                }
            }
        }
    }

    /// Called after every accepted command. A service with a claim counts as writing, however it got that claim.
    pub(crate) fn update_data_locations(&mut self) {
        let Some(spec) = self.spec_if_has(Feature::DataLocations).cloned() else { return };
        let mut records = std::mem::take(&mut self.data_locations);
        for (name, settings) in &spec.volumes {
            if let Some(resource) = spec.resources.get(name) {
                self.record_writes_to_volume(ServiceVolume { name, resource, settings }, &mut records);
            }
        }
        for (service, record) in &mut records {
            let Some(definition) = self.current_definitions.get(service) else { continue };
            record.definition = Some(*definition);
            // Only an operator's choice takes a path to something else than the service's own volume.
            for (path, path_record) in &mut record.paths {
                if path_record.accepted.is_some() && self.has_claims(service) {
                    path_record.record_write(PlannedLocations::of(self, &spec).location(service, path));
                }
            }
        }
        self.data_locations = records;
    }

    fn record_writes_to_volume(
        &self,
        volume: ServiceVolume<'_>,
        records: &mut BTreeMap<ResourceId, ServiceDataRecord>,
    ) {
        let service = &volume.settings.service;
        for (key, claim) in self.claims_of(volume.name) {
            // The claim may be for an earlier version of the volume.
            let Some(mounted) = self.definitions.get(&claim.definition).map(|claimed| &claimed.resource) else {
                continue;
            };
            let Some(path) = path_of_data(mounted) else { continue };
            let record = records.entry(service.clone()).or_default().paths.entry(path.to_owned()).or_default();
            if claim.is_running() && self.claim_on(service, &key.node).is_some() {
                record.record_write(self.location_of_mount(mounted));
                if record.last == self.location_of_mount(volume.resource) {
                    record.had_initial_empty = volume.has_initial_empty();
                }
            } else if record.last == DataLocation::Local
                && volume.settings.copy_source().is_some()
                && self.is_volume_created(volume.settings)
                && record.accepted.is_none()
                && mounted.volume_disk().as_ref() == volume.settings.disk_id()
            {
                // The disk has the files now, and the originals are as good until the service writes again.
                record.record_write(self.location_of_mount(mounted));
                record.accepted = Some(DataLocation::Local);
            }
        }
    }

    /// Refuses a claim on a service while its node may still have a mount that the target has taken from it.
    pub(crate) fn check_previous_volumes_are_stopped(&self, key: &ClaimKey) -> Result<(), Refusal> {
        let service = &key.instance.resource;
        let (Some(spec), Some(record)) = (self.spec(), self.data_locations.get(service)) else { return Ok(()) };
        for (other, claim) in self.claims_on(&key.node) {
            let Some(mounted) = self.definitions.get(&claim.definition).map(|claimed| &claimed.resource) else {
                continue;
            };
            let is_incomplete =
                mounted.volume_disk().is_some_and(|disk| self.disks.get(&disk).is_none_or(|disk| !disk.created));
            if mounted.mount_directory().is_some_and(|path| record.paths.contains_key(path))
                && spec.resources.get(&other.instance.resource).and_then(path_of_data) != path_of_data(mounted)
                && !is_incomplete
            {
                return Err(Refusal::PreconditionNotMet {
                    precondition: format!("{} is stopped on {}", other.instance, key.node),
                });
            }
        }
        Ok(())
    }

    pub(super) fn apply_data_location_switch(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        switch: &DataLocationSwitch,
        by: &str,
    ) -> Result<(), Refusal> {
        let DataLocationSwitch { service, path, from, to } = switch;
        if !self.has(Feature::DataLocations) {
            return Err(Refusal::not_allowed(needs_finished_upgrade("`hafen disk switch`")));
        }
        let record = self.data_locations.get(service);
        if record.is_none() && !self.has_resource(service) {
            return Err(Refusal::UnknownResource { resource: service.clone() });
        }
        let last =
            record.and_then(|record| record.paths.get(path)).map(|record| record.last.clone()).unwrap_or_default();
        if last != *from {
            let reason = format!("{service} last wrote {path} to {}; write `--from {last}`", last.describe());
            return Err(Refusal::not_allowed(reason));
        }
        if self.has_claims(service) {
            return Err(Refusal::not_allowed(format!("{service} is still writing; run `hafen stop {service}` first")));
        }
        let record = self.data_locations.entry(service.clone()).or_default().paths.entry(path.clone()).or_default();
        record.accepted = Some(to.clone());
        let text = format!("{by} allowed {service} to use {} instead of {} at {path}", to.describe(), from.describe());
        ctx.emit_event(EventKind::Disk, None, Some(&InstanceId::plain(service.clone())), text);
        Ok(())
    }

    /// An operator has given up the data of this disk.
    pub(super) fn forget_data_location(&mut self, disk: &DiskId) {
        let location = DataLocation::Disk(disk.clone());
        for record in self.data_locations.values_mut().flat_map(|record| record.paths.values_mut()) {
            if record.last == location {
                record.last = DataLocation::Local;
            }
            record.earlier.remove(&location);
        }
    }
}
