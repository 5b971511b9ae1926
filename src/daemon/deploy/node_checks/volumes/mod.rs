//! Refuses a new or changed volume that would hide files, or that its nodes cannot provide. Its service would stop for
//! it first.

use super::Findings;
use crate::peer::{PeerCall, PeerMethod};
use crate::shared::Daemon;
use hafen_agent::guest::storage::{self, MountTrial, StorageFacts, StorageQuery};
use hafen_api::transport::backend::ClusterBackend;
use hafen_guest::{VolumeError, identify_file_system};
use hafen_model::spec::guest::{DiskLocation, GuestDisk, SizeMib};
use hafen_model::spec::storage::{InitialContent, Volume};
use hafen_model::{DiskId, NodeId, Resource, ResourceId, Spec, TargetRole};
use hafen_net::RequestRetryPolicy;
use hafen_state::{DiskRecord, Event, EventKind, State};
use std::time::Duration;

/// The rest is for the journal, the inodes and the blocks that are reserved for root.
const MAX_INITIAL_USE_PERCENT: u64 = 85;

pub(super) async fn check_volumes(daemon: &Daemon, spec: &Spec, state: &State) -> Findings {
    let mut findings = Findings::default();
    for (name, resource) in &spec.resources {
        let change = StorageChange { spec, state, name, resource };
        if !change.needs_check() {
            continue;
        }
        let (online, offline): (Vec<_>, Vec<_>) =
            change.eligible_nodes().into_iter().partition(|node| state.is_online(node));
        let requests = online.into_iter().map(|node| (node, change.query(node))).collect();
        let answers = findings.ask_nodes::<InspectStorage>(daemon, &format!("the disks of {name}"), requests).await;
        match change.judge(&answers, &offline, &daemon.events().newest(usize::MAX)) {
            Ok(warnings) => warnings.into_iter().for_each(|warning| findings.warn(spec, name, warning)),
            Err(refusal) => findings.refuse(spec, name, format!("{name}: {refusal}")),
        }
    }
    findings.warnings.extend(abandoned_reservations(spec, state));
    findings
}

/// Only its stop releases a reservation that has left git.
fn abandoned_reservations(spec: &Spec, state: &State) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, resource) in state.spec().into_iter().flat_map(|deployed| &deployed.resources) {
        if resource.agent.is_reservation()
            && !state.has_claims(name)
            && !spec.resources.values().any(|next| spec.is_same_service(resource, next))
        {
            warnings.push(format!(
                "{name} is not running, so its disks stay reserved; release each with `sg_persist -o -I -S 1 DEVICE` \
                 and `sg_persist -o -C -K 1 DEVICE`"
            ));
        }
    }
    warnings
}

pub(crate) struct InspectStorage;

impl PeerCall for InspectStorage {
    const PATH: &str = "/node/storage/inspect";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    const TIMEOUT: Duration = Duration::from_secs(30);
    type Request = StorageQuery;
    type Response = StorageFacts;

    async fn answer(_: &Daemon, query: StorageQuery) -> StorageFacts {
        let result = tokio::task::spawn_blocking(move || storage::inspect(&query)).await;
        result.unwrap_or_else(|error| StorageFacts { error: Some(error.to_string()), ..StorageFacts::default() })
    }
}

#[derive(Debug, thiserror::Error)]
enum Refusal<'a> {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error("on {node}, {error}")]
    Unusable { node: &'a NodeId, error: &'a str },
    #[error("the volume cannot be created while {0} is offline; push again when it is back")]
    Offline(&'a NodeId),
    #[error(
        "/etc/fstab on {0} has its path, so that node would mount it outside the cluster's control; remove that line"
    )]
    InFstab(&'a NodeId),
    #[error("another file system is mounted at its path on {0}; unmount it, or choose another path")]
    OtherMount(&'a NodeId),
    #[error("its device is in use on {node}: {holder}; correct `device`, or end that use")]
    DeviceInUse { node: &'a NodeId, holder: &'a str },
    #[error(
        "{device} does not have the file system of disk {disk}; correct `device`, or to continue without that data, \
         give the volume another name and `initial: Empty`"
    )]
    OtherDevice { device: String, disk: DiskId },
    #[error("its device is another disk on {0} than on {1}; name a disk that all eligible nodes share")]
    DifferentDevices(&'a NodeId, &'a NodeId),
    #[error(
        "hafen does not copy the data of {0}, which has this path now; write `initial: Empty`, and copy it yourself"
    )]
    ReplacesMount(&'a ResourceId),
    #[error("its service runs on {0}, so the files there are the current ones; write `copyFrom: {0}`")]
    CopiesFromStandby(&'a NodeId),
    #[error(
        "its service last ran on {0}, so the files there are the current ones; write `copyFrom: {0}`, or move them away"
    )]
    CopiesOutdatedFiles(&'a NodeId),
    #[error("the files to copy take {0}, and the file system needs room too; make the volume larger")]
    TooSmallForFiles(SizeMib),
    #[error("its volume group has only {free} free on {node}; lower `size`, or extend the group")]
    NoSpace { node: &'a NodeId, free: SizeMib },
    #[error(
        "{0} and {1} have a volume group with the same UUID; for shared disks write `device` and `sharedGroup`, and on a cloned machine run `vgchange --uuid`"
    )]
    SameVolumeGroup(&'a NodeId, &'a NodeId),
    #[error("its volume group has no such logical volume; create it with `lvcreate`")]
    NoLogicalVolume,
    #[error(
        "{0} or the volume group has no system ID; set `system_id_source = \"uname\"` in lvm.conf, and run `vgchange --systemid $(uname -n) GROUP` on one node"
    )]
    NoSystemId(&'a NodeId),
    #[error("{0}, so the service could not use its files after a move; give them the same number on all nodes")]
    DifferentAccounts(String),
}

type Answer<'a> = (&'a NodeId, StorageFacts);

/// A volume or reservation of the pushed spec.
struct StorageChange<'a> {
    spec: &'a Spec,
    state: &'a State,
    name: &'a ResourceId,
    resource: &'a Resource,
}

impl<'a> StorageChange<'a> {
    fn volume(&self) -> Option<&'a Volume> {
        self.spec.volumes.get(self.name)
    }

    fn record(&self) -> Option<&'a DiskRecord> {
        self.state.disks.get(self.volume()?.disk_id()?)
    }

    fn is_created(&self) -> bool {
        self.record().is_some_and(|record| record.created)
    }

    fn needs_check(&self) -> bool {
        if (self.volume().is_none() && !self.resource.agent.is_reservation())
            || self.resource.target_role == TargetRole::Stopped
        {
            return false;
        }
        let Some(deployed) = self.state.spec() else { return true };
        let is_same = |previous: &Resource| {
            previous.has_same_agent_and_params(self.resource) && previous.target_role != TargetRole::Stopped
        };
        !deployed.resources.get(self.name).is_some_and(is_same) || deployed.volumes.get(self.name) != self.volume()
    }

    fn eligible_nodes(&self) -> Vec<&'a NodeId> {
        let service = self.volume().map_or(self.name, |volume| &volume.service);
        match self.volume().and_then(Volume::location) {
            Some(DiskLocation::Volume { nodes, .. }) => nodes.iter().collect(),
            _ => self.spec.nodes_without_ban(service).into_iter().collect(),
        }
    }

    /// The deployed resource that mounts or has mounted something with this value of a parameter.
    fn previous_mount(&self, param: &str) -> Option<&'a ResourceId> {
        let deployed = self.state.spec()?;
        for (name, previous) in &deployed.resources {
            let is_unused = deployed
                .volumes
                .get(name)
                .is_some_and(|volume| volume.disk.is_some() && !self.state.is_volume_created(volume));
            if previous.mount_directory().is_some()
                && previous.params.get(param) == self.resource.params.get(param)
                && !is_unused
            {
                return Some(name);
            }
        }
        None
    }

    /// The volume group of a `device` that is a logical volume, and the name in it.
    fn shared_logical_volume(&self) -> Option<(&'a str, &'a str)> {
        let DiskLocation::Device(device) = self.volume()?.location()? else { return None };
        let (group, name) = device.strip_prefix("/dev/")?.split_once('/')?;
        let mut groups = self.spec.resources.values().filter_map(|resource| resource.params.get("vgname"));
        groups.any(|activated| activated == group).then_some((group, name))
    }

    /// Options with which the volume is mounted have worked, whatever a scratch image says.
    fn has_new_mount_options(&self) -> bool {
        let previous = self.state.spec().and_then(|deployed| deployed.resources.get(self.name));
        !self.state.has_claims(self.name)
            || previous.is_none_or(|previous| previous.params.get("options") != self.resource.params.get("options"))
    }

    fn query(&self, node: &NodeId) -> StorageQuery {
        let mut query = StorageQuery {
            reserved: self.resource.reserved_storage(),
            directory: self.resource.mount_directory().map(str::to_owned),
            measures_files: !self.is_created() && self.volume().and_then(Volume::copy_source) == Some(node),
            ..StorageQuery::default()
        };
        if let Some(mount) = self.resource.volume_mount() {
            query.programs.push(format!("mkfs.{}", mount.kind.name()));
            if self.has_new_mount_options() {
                query.mount_trial = mount.options.map(|options| MountTrial { kind: mount.kind, options });
            }
            query.owner = mount.owner;
            query.group = mount.group;
        } else if let Some(kind @ ("nfs" | "nfs4" | "ceph" | "glusterfs")) = self.resource.file_system_type() {
            query.programs.push(format!("mount.{kind}"));
        }
        match self.volume().and_then(Volume::location) {
            Some(location @ DiskLocation::Volume { group, .. }) => {
                query.volume_group = Some(group.clone());
                if location.is_drbd_pair() {
                    query.programs.push("drbdadm".to_owned());
                    query.kernel_modules.push("drbd".to_owned());
                }
            }
            Some(DiskLocation::Rbd(pool)) => {
                query.pool = Some(pool.clone());
                query.kernel_modules.push("rbd".to_owned());
            }
            Some(DiskLocation::Device(device)) => {
                query.device = Some(device.clone());
                query.volume_group = self.shared_logical_volume().map(|(group, _)| group.to_owned());
            }
            Some(DiskLocation::Folder(_)) | None => query.source = self.resource.params.get("device").cloned(),
        }
        query
    }

    /// Returns the warnings.
    fn judge(
        &self,
        answers: &'a [Answer<'a>],
        offline: &[&'a NodeId],
        events: &'a [Event],
    ) -> Result<Vec<String>, Refusal<'a>> {
        for (node, facts) in answers {
            if let Some(error) = &facts.error {
                return Err(Refusal::Unusable { node, error });
            }
        }
        let mut warnings = Vec::from_iter(
            offline.iter().map(|node| format!("{} was not checked on {node}, which is offline", self.name)),
        );
        for pair in answers.windows(2) {
            compare_nodes(self.volume().is_some_and(Volume::is_allocated), &pair[0], &pair[1])?;
        }
        let Some(volume) = self.volume() else { return Ok(warnings) };
        self.check_creation(volume, offline)?;
        let current_node = self.running_node(volume).or_else(|| self.last_node(volume, events));
        if let Some(node) = current_node {
            let may_have_files =
                offline.contains(&node) || answers.iter().any(|(other, facts)| *other == node && facts.has_files);
            self.check_copy_source(volume, node, may_have_files)?;
        }
        // The advice must be to copy the current files.
        let mut answers = Vec::from_iter(answers);
        answers.sort_by_key(|(node, _)| Some(*node) != current_node);
        for (node, facts) in answers {
            if let Some(error) = &facts.mount_trial_error {
                warnings.push(format!("the mount options of {} were not tried on {node}: {error}", self.name));
            }
            self.check_volume_group(volume, node, facts)?;
            self.check_directory(volume, node, facts)?;
            warnings.extend(self.check_device(volume, node, facts)?);
        }
        warnings.dedup();
        Ok(warnings)
    }

    fn check_creation(&self, volume: &'a Volume, offline: &[&'a NodeId]) -> Result<(), Refusal<'a>> {
        if self.is_created() {
            return Ok(());
        }
        let mut needed_nodes = volume.location().into_iter().flat_map(DiskLocation::nodes).chain(volume.copy_source());
        if let Some(node) = needed_nodes.find(|node| offline.contains(node)) {
            return Err(Refusal::Offline(node));
        }
        if (volume.copy_source().is_some() || (volume.is_allocated() && volume.initial.is_none()))
            && let Some(previous) = self.previous_mount("directory")
        {
            return Err(Refusal::ReplacesMount(previous));
        }
        Ok(())
    }

    fn check_copy_source(
        &self,
        volume: &'a Volume,
        current_node: &'a NodeId,
        may_have_files: bool,
    ) -> Result<(), Refusal<'a>> {
        if self.is_created() || volume.copy_source().is_none_or(|source| source == current_node) {
            return Ok(());
        }
        if self.running_node(volume).is_some() {
            return Err(Refusal::CopiesFromStandby(current_node));
        }
        if may_have_files {
            return Err(Refusal::CopiesOutdatedFiles(current_node));
        }
        Ok(())
    }

    /// The name that the volume's service has before this push.
    fn deployed_service(&self, volume: &'a Volume) -> &'a ResourceId {
        let Some(service) = self.spec.resources.get(&volume.service) else { return &volume.service };
        for (name, previous) in self.state.spec().into_iter().flat_map(|deployed| &deployed.resources) {
            if !self.spec.resources.contains_key(name) && self.spec.is_same_service(previous, service) {
                return name;
            }
        }
        &volume.service
    }

    fn running_node(&self, volume: &'a Volume) -> Option<&'a NodeId> {
        self.state.claims_of(self.deployed_service(volume)).next().map(|(key, _)| &key.node)
    }

    /// Where the stopped service ran last. A cleanup deletes the records of the state, and old events are dropped.
    fn last_node(&self, volume: &'a Volume, events: &'a [Event]) -> Option<&'a NodeId> {
        let service = self.deployed_service(volume);
        for event in events.iter().rev() {
            if matches!(event.kind, EventKind::Started | EventKind::Found)
                && event.instance.as_ref().is_some_and(|instance| instance.resource == *service)
            {
                return event.node.as_ref();
            }
        }
        let records =
            self.state.history.iter().filter(|(key, record)| key.instance.resource == *service && !record.start_failed);
        records.max_by_key(|(_, record)| record.at_ms).map(|(key, _)| &key.node)
    }

    fn check_directory(&self, volume: &Volume, node: &'a NodeId, facts: &StorageFacts) -> Result<(), Refusal<'a>> {
        let Some(directory) = self.resource.mount_directory().map(str::to_owned) else { return Ok(()) };
        if facts.is_in_fstab {
            return Err(Refusal::InFstab(node));
        }
        let is_mounted_already = self.previous_mount("directory").is_some();
        let needs_local_files =
            self.state.needs_local_files(&volume.service, &directory).unwrap_or(!is_mounted_already);
        if volume.initial.is_none() && facts.has_files && needs_local_files {
            return Err(VolumeError::HidesFiles { directory, node: node.clone() }.into());
        }
        if is_mounted_already {
            return Ok(());
        }
        if facts.is_mount_point && !facts.has_own_mount {
            return Err(Refusal::OtherMount(node));
        }
        match &volume.initial {
            Some(InitialContent::CopyFrom(source)) if source == node && !facts.has_files && !self.is_created() => {
                Err(VolumeError::NothingToCopy { directory, node: node.clone() }.into())
            }
            Some(_) | None => self.check_files_fit(volume, facts),
        }
    }

    fn check_files_fit(&self, volume: &Volume, facts: &StorageFacts) -> Result<(), Refusal<'a>> {
        match (facts.files_size, volume.disk.as_ref().and_then(|(_, disk)| disk.size).or(facts.device_size)) {
            (Some(files_size), Some(size)) if files_size.0 * 100 > size.0 * MAX_INITIAL_USE_PERCENT => {
                Err(Refusal::TooSmallForFiles(files_size))
            }
            _ => Ok(()),
        }
    }

    fn check_volume_group(&self, volume: &Volume, node: &'a NodeId, facts: &StorageFacts) -> Result<(), Refusal<'a>> {
        let (Some(group), Some((id, disk))) = (&facts.volume_group, &volume.disk) else { return Ok(()) };
        if let Some((_, name)) = self.shared_logical_volume() {
            if !group.logical_volumes.contains(name) {
                return Err(Refusal::NoLogicalVolume);
            }
            return if group.has_system_ids { Ok(()) } else { Err(Refusal::NoSystemId(node)) };
        }
        let DiskLocation::Volume { group: group_name, .. } = &disk.location else { return Ok(()) };
        let missing_mib = |id: &DiskId, disk: &GuestDisk| {
            let size = disk.size.unwrap_or_default();
            if !group.logical_volumes.contains(&format!("hafen-{id}")) {
                return size.0;
            }
            size.0.saturating_sub(self.state.disks.get(id).and_then(|record| record.size).unwrap_or(size).0)
        };
        let mut total_mib = 0;
        for (_, other_id, other) in self.spec.disks() {
            if matches!(&other.location, DiskLocation::Volume { group, nodes } if group == group_name && nodes.contains(node))
            {
                total_mib += missing_mib(other_id, other);
            }
        }
        // DRBD's metadata needs a little more than the size.
        if missing_mib(id, disk) > 0 && total_mib >= group.free.0 {
            return Err(Refusal::NoSpace { node, free: group.free });
        }
        Ok(())
    }

    /// Returns a warning.
    fn check_device(
        &self,
        volume: &Volume,
        node: &'a NodeId,
        facts: &'a StorageFacts,
    ) -> Result<Option<String>, Refusal<'a>> {
        let (Some(signatures), Some(id), Some(mount)) =
            (&facts.signatures, volume.disk_id(), self.resource.volume_mount())
        else {
            return Ok(None);
        };
        if let Some(holder) = &facts.device_holder
            && self.previous_mount("device").is_none()
            && !self.state.is_disk_in_use(id)
        {
            return Err(Refusal::DeviceInUse { node, holder });
        }
        match identify_file_system(id, self.record(), &mount, signatures) {
            Ok(found) if volume.copy_source().is_some() && !self.is_created() => {
                Err(VolumeError::NotBlank { device: mount.device, found: found.kind.name().into() }.into())
            }
            Ok(_) => Ok(None),
            Err(error @ (VolumeError::Blank { .. } | VolumeError::Incomplete { .. })) => {
                Ok(Some(format!("{} is down until you act: {error}", volume.service)))
            }
            Err(VolumeError::Swapped { .. } | VolumeError::Wiped { .. })
                if self.record().is_some_and(|record| Some(&record.location) != volume.location()) =>
            {
                Err(Refusal::OtherDevice { device: mount.device, disk: id.clone() })
            }
            Err(error) => Err(error.into()),
        }
    }
}

fn compare_nodes<'a>(
    is_allocated: bool,
    (first, first_facts): &Answer<'a>,
    (second, second_facts): &Answer<'a>,
) -> Result<(), Refusal<'a>> {
    if let (Some(first_group), Some(second_group)) = (&first_facts.volume_group, &second_facts.volume_group) {
        match (is_allocated, first_group.uuid == second_group.uuid) {
            (true, true) => return Err(Refusal::SameVolumeGroup(first, second)),
            (false, false) => return Err(Refusal::DifferentDevices(first, second)),
            _ => {}
        }
    }
    if first_facts.signatures.is_some()
        && second_facts.signatures.is_some()
        && first_facts.signatures != second_facts.signatures
    {
        return Err(Refusal::DifferentDevices(first, second));
    }
    if first_facts.reserved_disks != second_facts.reserved_disks {
        return Err(Refusal::DifferentDevices(first, second));
    }
    for (name, id) in &first_facts.account_ids {
        if let Some(other_id) = second_facts.account_ids.get(name).filter(|other_id| *other_id != id) {
            return Err(Refusal::DifferentAccounts(format!("{name} is {id} on {first} and {other_id} on {second}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
