//! Where each service last wrote, for every path that has or had a volume.
//!
//! Invariant: the target lets no service write elsewhere than it last did, unless a manifest or an operator has decided
//! that since. Every way to a new target asks [`State::data_location_conflict`], so a start has nothing to ask.

pub(crate) mod changes;
pub(super) mod planned;

use crate::apply::ApplyContext;
use crate::nodes::feature_level::needs_finished_upgrade;
use crate::{ClaimKey, EventKind, Feature, Refusal, State};
use hafen_model::text::shell_word;
use hafen_model::{Digest, DiskId, InstanceId, NodeId, ResourceId};
use planned::{PlannedLocations, ServiceVolume, path_of_data};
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
            Some((_, "")) => None,
            Some(("disk", disk)) if !disk.contains('/') => Some(Self::Disk(disk.into())),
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
    /// The node whose own directories the service last wrote to.
    pub local_node: Option<NodeId>,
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

impl State {
    fn path_record(&self, service: &ResourceId, path: &str) -> Option<&PathRecord> {
        self.data_locations.get(service)?.paths.get(path)
    }

    /// Whether files in the node's own directory would be the newest ones, so that only `initial` may hide them. None
    /// if the log does not know.
    pub fn needs_local_files(&self, service: &ResourceId, path: &str) -> Option<bool> {
        self.path_record(service, path).map(|record| record.last == DataLocation::Local && record.accepted.is_none())
    }

    /// The node that has the newest files of a service, if its next start may use the node's own directory.
    pub fn node_with_local_files(&self, service: &ResourceId) -> Option<&NodeId> {
        let record = self.data_locations.get(service)?;
        let is_local = |path: &PathRecord| *path.accepted.as_ref().unwrap_or(&path.last) == DataLocation::Local;
        if record.paths.values().any(is_local) { record.local_node.as_ref() } else { None }
    }

    /// Called when the feature level is raised.
    pub(crate) fn record_target_as_data_locations(&mut self) {
        let Some(spec) = self.spec_if_has(Feature::DataLocations) else { return };
        let planned = PlannedLocations::of(self, spec);
        let mut records = self.data_locations.clone();
        for service in planned.services() {
            for path in planned.paths(service) {
                let mut record = PathRecord::default();
                if let Some(volume) = planned.volume(service, path)
                    && (volume.settings.disk.is_none() || self.is_volume_created(volume.settings))
                {
                    record.last = planned.location(service, path);
                    record.had_initial_empty = volume.has_initial_empty();
                }
                records.entry(service.clone()).or_default().paths.entry(path.to_owned()).or_insert(record);
            }
        }
        self.data_locations = records;
    }

    /// Called after every accepted command.
    pub(crate) fn update_data_locations(&mut self) {
        if self.data_locations.is_empty() {
            return;
        }
        let Some(spec) = self.spec().cloned() else { return };
        let mut records = std::mem::take(&mut self.data_locations);
        let planned = PlannedLocations::of(self, &spec);
        for (service, record) in &mut records {
            let Some(definition) = self.current_definitions.get(service) else { continue };
            record.definition = Some(*definition);
            for (path, path_record) in &mut record.paths {
                let volume = planned.volume(service, path);
                if let Some(volume) = volume {
                    self.record_writes_to_volume(&planned, service, volume, path, path_record);
                } else if path_record.accepted.is_some() {
                    // Only an operator's choice takes a path to something else than the service's own volume.
                    let location = planned.location(service, path);
                    if spec.nodes.keys().any(|node| self.may_write_to(service, node, &location, path_record)) {
                        path_record.record_write(location);
                    }
                }
                if path_record.last == DataLocation::Local {
                    let running_node = self.claims_of(service).next().map(|(key, _)| &key.node);
                    let copy_source = volume.and_then(|volume| volume.settings.copy_source());
                    record.local_node = copy_source.or(running_node).cloned().or(record.local_node.take());
                }
            }
        }
        self.data_locations = records;
    }

    /// In a maintenance, somebody may start the service by hand. That is no reason to withdraw an operator's choice.
    fn may_write_to(&self, service: &ResourceId, node: &NodeId, location: &DataLocation, record: &PathRecord) -> bool {
        self.claim_on(service, node).is_some() || (*location != record.last && self.is_unmanaged_on(service, node))
    }

    fn record_writes_to_volume(
        &self,
        planned: &PlannedLocations<'_>,
        service: &ResourceId,
        volume: ServiceVolume<'_>,
        path: &str,
        record: &mut PathRecord,
    ) {
        let location = planned.location_of_mount(volume.resource);
        for (key, claim) in self.claims_of(volume.name) {
            // A claim for an earlier version of the volume was recorded while that was the target.
            let is_current = self.definitions.get(&claim.definition).is_some_and(|claimed| {
                path_of_data(&claimed.resource) == Some(path)
                    && planned.location_of_mount(&claimed.resource) == location
            });
            if !is_current {
                continue;
            }
            if claim.is_running() && self.may_write_to(service, &key.node, &location, record) {
                record.record_write(location.clone());
                record.had_initial_empty = volume.has_initial_empty();
            } else if record.last == DataLocation::Local
                && record.accepted.is_none()
                && volume.settings.copy_source().is_some()
                && self.is_volume_created(volume.settings)
            {
                // The disk has the files now, and the originals are as good until the service writes again.
                record.record_write(location.clone());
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
        let is_known = self.data_locations.contains_key(service) || self.has_resource(service);
        let (Some(spec), true) = (self.spec(), is_known) else {
            return Err(Refusal::UnknownResource { resource: service.clone() });
        };
        let planned = PlannedLocations::of(self, spec);
        let last = match self.path_record(service, path) {
            Some(record) => record.last.clone(),
            None => planned.location(service, path),
        };
        let gets_existing_disk = matches!(to, DataLocation::Disk(disk) if self.disks.contains_key(disk));
        if self.path_record(service, path).is_none()
            && last == DataLocation::Local
            && !(*from == last && gets_existing_disk)
        {
            return Err(Refusal::not_allowed(format!("{service} has never had a volume at {path}; check both names")));
        }
        if from == to {
            return Err(Refusal::not_allowed("`--from` and `--to` name the same location"));
        }
        if last != *from {
            let reason = format!("{service} last wrote {path} to {}; write `--from {last}`", last.describe());
            return Err(Refusal::not_allowed(reason));
        }
        let mut users = BTreeSet::from([service.clone()]);
        users.extend(planned.users_of_volume(service, path).into_iter().cloned());
        let is_lost_user = |key: &&ClaimKey| users.contains(&key.instance.resource) && self.is_suspect(&key.node);
        if let Some(key) = self.claims.keys().find(is_lost_user) {
            let (user, node) = (&key.instance.resource, &key.node);
            return Err(Refusal::not_allowed(format!(
                "{user} may still be writing on the lost node {node}; bring {node} back, or make sure that it is \
                 powered off, then run `hafen fence confirm {node} --reason 'unplugged it'`"
            )));
        }
        if let Some(user) = users.iter().find(|user| self.has_claims(user)) {
            return Err(Refusal::not_allowed(format!("{user} is still writing; run `hafen stop {service}` first")));
        }
        for user in users {
            let paths = &mut self.data_locations.entry(user).or_default().paths;
            let record =
                paths.entry(path.clone()).or_insert(PathRecord { last: last.clone(), ..PathRecord::default() });
            record.accepted = Some(to.clone());
        }
        let text = format!("{by} allowed {service} to use {} instead of {} at {path}", to.describe(), from.describe());
        ctx.emit_event(EventKind::Disk, None, Some(&InstanceId::plain(service.clone())), text);
        Ok(())
    }

    /// An operator has given up the data of this disk.
    pub(super) fn forget_data_location(&mut self, disk: &DiskId) {
        let location = DataLocation::Disk(disk.clone());
        for record in self.data_locations.values_mut().flat_map(|record| record.paths.values_mut()) {
            if record.last == location {
                *record = PathRecord::default();
            }
        }
        let is_unused = |record: &ServiceDataRecord| {
            record.local_node.is_none() && record.paths.values().all(|path| *path == PathRecord::default())
        };
        self.data_locations
            .retain(|service, record| self.current_definitions.contains_key(service) || !is_unused(record));
    }
}
