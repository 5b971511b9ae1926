//! The disks of guests and volumes: which exist, which are no longer used, and which replica of a DRBD pair is behind.
//!
//! Invariants:
//! - the initial image is written to a disk only until the disk counts as created, and its record ends only after an
//!   operator has destroyed it;
//! - before a node acknowledges a write that the other disk replica lacks, that replica is marked as behind. A node
//!   whose own replica is behind cannot mark the other one, so one replica always has all acknowledged writes;
//! - only the node with the current replica removes the mark "behind" from the other replica, because DRBD on that node
//!   is the first to notice a lost link. The command for that names the log entry that set the mark;
//! - writes that only one replica has are discarded only if an operator has chosen the other.

use crate::apply::ApplyContext;
use crate::{EventKind, Feature, Membership, Refusal, State, VolumeRecord};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::{DiskLocation, Guest, SizeMib};
use hafen_model::{BootId, DiskId, LogIndex, NodeId, ResourceId, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A disk that hafen creates, or the `device` of a volume. It is stored as JSON, so a new field needs only a default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRecord {
    /// The guest or volume that uses the disk, or used it last.
    pub guest: ResourceId,
    /// Where the disk is stored.
    #[serde(rename = "place")]
    pub location: DiskLocation,
    /// The TCP port of a disk that DRBD replicates. It is also the DRBD minor number. 0 for other disks.
    pub port: u16,
    /// The size of the disk. None until a node begins to create it.
    pub size: Option<SizeMib>,
    #[serde(rename = "made")]
    pub created: bool,
    /// How much of the initial image has been written to the disk, in percent.
    #[serde(rename = "filled")]
    pub filled_percent: u8,
    /// Whether an operator has allowed hafen to use the data that already exists at the disk's location.
    pub adopted: bool,
    /// When the disk was removed from the manifests. None while a manifest names it.
    #[serde(rename = "kept_since_ms")]
    pub orphaned_since_ms: Option<u64>,
    /// The nodes that still have to delete their data of this disk.
    #[serde(rename = "doomed")]
    pub destroy_pending_on: BTreeSet<NodeId>,
    pub last_node: Option<NodeId>,
    /// The nodes whose disk replica may lack writes.
    #[serde(rename = "behind")]
    pub outdated_replicas: BTreeMap<NodeId, OutdatedDiskReplica>,
    /// What each node last reported about its disk replica.
    #[serde(rename = "copies")]
    pub replicas: BTreeMap<NodeId, DiskReplicaRecord>,
    pub changed_at: LogIndex,
    /// None for the disk of a guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeRecord>,
    /// How far DRBD has got with the replica that is `Partial`. None if it makes no progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resync_percent: Option<u8>,
    /// True until the two copies of a DRBD pair have met, if nothing else says which is newer: after an adoption, or a
    /// time in which hafen could not watch them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_comparison: bool,
    /// The ids that DRBD 9 has in its metadata. Empty for DRBD 8.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub drbd_node_ids: BTreeMap<NodeId, u8>,
    /// DRBD has found that each copy has writes which the other lacks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_split_brain: bool,
    /// The disk has got a second node, and its only copy is still without DRBD.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_drbd_metadata: bool,
    /// The nodes that have an unused copy, because a commit has taken them out of the pair.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former_nodes: BTreeSet<NodeId>,
}

/// Records that a disk replica may lack writes that were acknowledged to the guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutdatedDiskReplica {
    /// The index of the log entry that last marked the disk replica as behind.
    #[serde(rename = "note")]
    pub noted_at: LogIndex,
    pub since_ms: u64,
    /// True if the node may have been restored from a backup. DRBD would not notice that the data is old, so the disk
    /// replica must be recreated.
    #[serde(rename = "doubted")]
    pub must_be_recreated: bool,
    /// True if the other replica of the DRBD pair may be outdated too. The other replica is known to be current only if
    /// a node that writes to it has set this mark.
    #[serde(rename = "unproven", default, skip_serializing_if = "std::ops::Not::not")]
    pub peer_may_be_outdated: bool,
    /// True if an operator has given up the writes that only this replica has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_loss_accepted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReplicaRecord {
    pub boot: BootId,
    #[serde(rename = "is")]
    pub state: DiskReplicaState,
    /// Why the node's last work on the disk failed. Empty if it did not fail.
    #[serde(rename = "trouble")]
    pub error: String,
}

/// What DRBD on a node reports about the local disk replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskReplicaState {
    Current,
    /// The disk replica is consistent, but DRBD has not compared it with the peer's replica.
    Unsure,
    /// The disk replica has a mixture of old and new blocks. It is unusable until DRBD has finished a resync.
    Partial,
    /// DRBD has not attached the disk replica, or the disk is not replicated.
    Down,
}

/// Why no guest may start from a replica of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskUnusableReason {
    Behind,
    WaitsForDrbdPeer,
    NotSynced,
    Down,
    /// The first start must be on the node of `copyFrom`.
    AwaitsInitialCopy,
}

impl DiskUnusableReason {
    /// The reason as a phrase, such as "is not in sync". It completes a sentence about the disk replica.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Behind => "is not in sync",
            Self::WaitsForDrbdPeer => "is waiting for the other copy, which may be newer",
            Self::NotSynced => "has not finished syncing",
            Self::Down => "is down",
            Self::AwaitsInitialCopy => "is waiting for the files of the node in `copyFrom`",
        }
    }
}

impl std::fmt::Display for DiskUnusableReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

impl DiskRecord {
    pub(super) fn new(guest: &ResourceId, location: &DiskLocation, port: u16) -> Self {
        Self {
            guest: guest.clone(),
            location: location.clone(),
            port,
            size: None,
            created: false,
            filled_percent: 0,
            adopted: false,
            orphaned_since_ms: None,
            destroy_pending_on: BTreeSet::new(),
            last_node: None,
            outdated_replicas: BTreeMap::new(),
            replicas: BTreeMap::new(),
            changed_at: LogIndex::default(),
            volume: None,
            resync_percent: None,
            awaits_comparison: false,
            drbd_node_ids: BTreeMap::new(),
            has_split_brain: false,
            needs_drbd_metadata: false,
            former_nodes: BTreeSet::new(),
        }
    }

    pub(super) fn set_user(&mut self, spec: &Spec, user: &ResourceId) {
        self.guest.clone_from(user);
        let previous = self.volume.take().unwrap_or_default();
        self.volume =
            spec.volumes.get(user).map(|volume| VolumeRecord { service: Some(volume.service.clone()), ..previous });
    }

    /// Whether a commit may name this location. A device may get another path, because its file system identifies it.
    pub(super) fn may_be_at(&self, location: &DiskLocation) -> bool {
        self.location == *location || (self.created && self.location.is_device() && location.is_device())
    }

    /// Whether an operator has adopted whatever is at the present location, so that nothing identifies it elsewhere.
    pub(super) fn accepts_any_file_system(&self) -> bool {
        self.volume.is_some() && self.created && self.file_system().is_none()
    }

    /// Whether data has been written at the disk's location. Until then, a commit may change the location.
    pub(crate) fn holds_data(&self) -> bool {
        self.created || self.replicas.values().any(|replica| replica.state != DiskReplicaState::Down)
    }

    /// The record that the disk replica on the DRBD peer of `node` is behind, if there is one.
    pub fn outdated_peer_replica(&self, node: &NodeId) -> Option<&OutdatedDiskReplica> {
        self.outdated_replicas.get(self.location.peer_of(node)?)
    }

    /// Whether the disk replica on the DRBD peer of `node` is known to be older than the replica on `node`.
    pub fn is_peer_replica_outdated(&self, node: &NodeId) -> bool {
        self.outdated_peer_replica(node).is_some_and(|outdated_mark| !outdated_mark.peer_may_be_outdated)
    }

    /// Whether this node had the last claim on a volume, so that its peer cannot have written since. A guest's claim
    /// says less, because of live migrations.
    pub fn was_last_written_by(&self, node: &NodeId) -> bool {
        self.volume.is_some() && self.last_node.as_ref() == Some(node) && self.outdated_replicas.is_empty()
    }

    /// Whether this is a volume whose data is on other nodes. A commit may have added the node since its last start.
    pub(super) fn lacks_copy_on(&self, node: &NodeId) -> bool {
        self.volume.is_some() && self.created && !self.location.is_accessible_from(node)
    }

    /// Why no guest may start from the disk replica on this node. None if the replica is usable.
    pub fn unusable_reason(&self, node: &NodeId) -> Option<DiskUnusableReason> {
        if self.outdated_replicas.contains_key(node) || self.lacks_copy_on(node) {
            return Some(DiskUnusableReason::Behind);
        }
        if !self.created || !self.location.is_drbd_pair() || self.needs_drbd_metadata {
            return None;
        }
        match self.replicas.get(node)?.state {
            DiskReplicaState::Current | DiskReplicaState::Unsure if self.awaits_comparison => {
                Some(DiskUnusableReason::WaitsForDrbdPeer)
            }
            DiskReplicaState::Current => None,
            DiskReplicaState::Unsure if self.is_peer_replica_outdated(node) || self.was_last_written_by(node) => None,
            DiskReplicaState::Unsure => Some(DiskUnusableReason::WaitsForDrbdPeer),
            DiskReplicaState::Partial => Some(DiskUnusableReason::NotSynced),
            DiskReplicaState::Down => Some(DiskUnusableReason::Down),
        }
    }

    /// Refuses to recreate the disk replica on this node, unless the log entry `noted_at` marked it for that.
    pub(super) fn check_marked_for_recreation(&self, node: &NodeId, noted_at: LogIndex) -> Result<(), Refusal> {
        match self.outdated_replicas.get(node) {
            Some(outdated_mark) if outdated_mark.must_be_recreated && outdated_mark.noted_at == noted_at => Ok(()),
            Some(_) | None => Err(Refusal::StaleObservation),
        }
    }

    pub(super) fn mark_replica_outdated(&mut self, ctx: &ApplyContext<'_>, node: &NodeId) -> &mut OutdatedDiskReplica {
        let new_mark = OutdatedDiskReplica {
            noted_at: ctx.index,
            since_ms: ctx.at_ms,
            must_be_recreated: false,
            peer_may_be_outdated: false,
            is_loss_accepted: false,
        };
        let outdated_mark = self.outdated_replicas.entry(node.clone()).or_insert(new_mark);
        outdated_mark.noted_at = ctx.index;
        outdated_mark.peer_may_be_outdated = false;
        outdated_mark
    }

    /// Marks the disk replica on this node as behind, without implying that the peer's replica is current.
    pub(super) fn mark_replica_possibly_outdated(
        &mut self,
        ctx: &ApplyContext<'_>,
        node: &NodeId,
        feature_level: u32,
    ) -> &mut OutdatedDiskReplica {
        let peer_may_be_outdated = feature_level >= Feature::DiskProtection.level()
            && self.outdated_replicas.get(node).is_none_or(|outdated_mark| outdated_mark.peer_may_be_outdated);
        let outdated_mark = self.mark_replica_outdated(ctx, node);
        outdated_mark.peer_may_be_outdated = peer_may_be_outdated;
        outdated_mark
    }
}

impl State {
    pub fn disks_of<'a>(&'a self, guest: &'a ResourceId) -> impl Iterator<Item = (&'a DiskId, &'a DiskRecord)> {
        self.disks.iter().filter(move |(_, disk_record)| disk_record.guest == *guest)
    }

    /// Whether a guest or volume with a claim was started with this disk.
    pub fn is_disk_in_use(&self, disk: &DiskId) -> bool {
        let Some(DiskRecord { guest: user, .. }) = self.disks.get(disk) else { return false };
        let is_disk_of_guest = self.started_guests.get(user).is_some_and(|guest| guest.disks.contains_key(disk));
        (is_disk_of_guest && self.has_claims(user)) || self.has_volume_claim(user, disk)
    }

    /// Whether a node is online, and has reported in its current boot that its disk replica can be used.
    pub fn has_usable_disk_replica(&self, disk_record: &DiskRecord, node: &NodeId) -> bool {
        let Some(member) = self.nodes.get(node) else { return false };
        let Some(replica) = disk_record.replicas.get(node) else { return false };
        member.membership == Membership::Online
            && member.incarnation.boot == replica.boot
            && disk_record.unusable_reason(node).is_none()
    }

    /// Creates a record for each new disk in the spec, and marks the disks that the spec no longer has as orphaned.
    pub(crate) fn reconcile_disks(&mut self, ctx: &mut ApplyContext<'_>, spec: &Spec) {
        let mut spec_disks = BTreeMap::new();
        for (name, id, disk) in spec.disks() {
            if !disk.location.is_device() || spec.volumes.contains_key(name) {
                spec_disks.insert(id, (name, &disk.location));
            }
        }
        self.disks.retain(|id, disk_record| match spec_disks.get(id) {
            Some((_, location)) => **location == disk_record.location || disk_record.holds_data(),
            None => disk_record.size.is_some() || disk_record.file_system().is_some(),
        });
        self.replace_peers_of_disks(ctx, spec);
        let mut free_ports = self.free_drbd_ports(spec);
        for (id, (guest, location)) in &spec_disks {
            let is_in_use = self.is_disk_in_use(id);
            let disk_record = self.disks.entry((*id).clone()).or_insert_with(|| {
                let port = if location.is_drbd_pair() { free_ports.next().unwrap_or(0) } else { 0 };
                DiskRecord::new(guest, location, port)
            });
            disk_record.orphaned_since_ms = None;
            if !is_in_use {
                disk_record.set_user(spec, guest);
            }
            if location.is_device() {
                disk_record.location.clone_from(location);
            }
        }
        for (id, disk_record) in &mut self.disks {
            if !spec_disks.contains_key(id) && disk_record.orphaned_since_ms.is_none() {
                disk_record.orphaned_since_ms = Some(ctx.at_ms);
                if let Some(volume) = &mut disk_record.volume {
                    volume.is_format_requested = false;
                }
                ctx.emit_event(
                    EventKind::Disk,
                    None,
                    None,
                    format!("disk {id} is no longer in git; its data is kept {}", disk_record.location),
                );
            }
        }
    }

    /// The ports that new pairs get, in this order.
    pub fn free_drbd_ports(&self, spec: &Spec) -> impl Iterator<Item = u16> + use<> {
        let used_ports: BTreeSet<u16> = self.disks.values().map(|disk_record| disk_record.port).collect();
        (spec.guests.network.first_port..=u16::MAX).filter(move |port| !used_ports.contains(port))
    }

    /// During a maintenance, people may have used either copy of a disk while a daemon was away. `was_unwatched` says
    /// that of a guest or volume on a node.
    pub(crate) fn require_comparison_of_unwatched_disks(
        &mut self,
        was_unwatched: impl Fn(&Self, &ResourceId, &NodeId) -> bool,
    ) {
        if !self.has(Feature::WatchedDisks) || planted(Planted::UnwatchedCopyIsTrusted) {
            return;
        }
        let mut disks = std::mem::take(&mut self.disks);
        for disk_record in disks.values_mut() {
            if disk_record.created
                && disk_record.location.is_drbd_pair()
                && disk_record.outdated_replicas.is_empty()
                && disk_record.location.nodes().iter().any(|node| was_unwatched(self, &disk_record.guest, node))
            {
                disk_record.awaits_comparison = true;
                disk_record.changed_at = self.index;
            }
        }
        self.disks = disks;
    }

    /// Marks the disk replicas on this node to be recreated, because the node may have been restored from a backup.
    pub(crate) fn mark_disk_replicas_for_recreation(&mut self, ctx: &ApplyContext<'_>, node: &NodeId) {
        for disk_record in self
            .disks
            .values_mut()
            .filter(|disk_record| disk_record.created && disk_record.location.peer_of(node).is_some())
        {
            disk_record.mark_replica_possibly_outdated(ctx, node, self.feature_level).must_be_recreated = true;
            disk_record.replicas.remove(node);
            disk_record.changed_at = ctx.index;
        }
    }

    /// Marks both replicas of each DRBD disk as behind after `hafen recover`, because the log may lack newer
    /// information. An operator must then choose the replica to use. Disks whose guest never left the surviving node
    /// are exempt.
    pub(crate) fn outdate_drbd_disks_after_recover(&mut self, ctx: &ApplyContext<'_>, surviving_node: &NodeId) {
        let mut disks = std::mem::take(&mut self.disks);
        for disk_record in
            disks.values_mut().filter(|disk_record| disk_record.created && disk_record.location.is_drbd_pair())
        {
            let runs_on_survivor =
                self.claim_on(&disk_record.guest, surviving_node).is_some() && !self.is_migrating(&disk_record.guest);
            if runs_on_survivor && self.are_claims_valid_after_recover(surviving_node) {
                continue;
            }
            for node in disk_record.location.nodes().to_vec() {
                disk_record.mark_replica_outdated(ctx, &node).peer_may_be_outdated = true;
            }
            disk_record.changed_at = ctx.index;
        }
        self.disks = disks;
    }

    /// The settings with which the running guests were started, followed by the settings of all guests in the spec.
    fn running_and_defined_guests<'a>(
        &'a self,
        spec: &'a Spec,
    ) -> impl Iterator<Item = (&'a ResourceId, &'a Arc<Guest>)> {
        self.started_guests.iter().filter(|(name, _)| self.has_claims(name)).chain(&spec.guests.all)
    }

    /// All paths that resources use, each with its resource: the disks of guests except `excluded_disk`, and parameters
    /// that are absolute paths.
    pub fn referenced_paths(&self, excluded_disk: &DiskId) -> Vec<(ResourceId, String)> {
        let mut paths = Vec::new();
        let Some(spec) = self.spec() else { return paths };
        for (name, guest) in self.running_and_defined_guests(spec) {
            let other_disks = guest.disks.iter().filter(|(id, _)| *id != excluded_disk);
            paths.extend(other_disks.map(|(id, disk)| (name.clone(), disk.location.source_path(id))));
        }
        for (name, resource) in &spec.resources {
            let path_params = resource.params.values().filter(|value| value.starts_with('/'));
            paths.extend(path_params.map(|path| (name.clone(), path.clone())));
        }
        paths
    }

    /// A resource that uses this path as a disk, in a parameter or in a template. For a running guest, the disks with
    /// which it was started count too.
    pub(super) fn resource_using_path(&self, path: &str) -> Option<&ResourceId> {
        let spec = self.spec()?;
        if let Some((name, _)) = self.running_and_defined_guests(spec).find(|(_, guest)| guest.has_disk_at(path)) {
            return Some(name);
        }
        for (name, resource) in &spec.resources {
            let templates = spec.files.of_resource(name).into_iter().flat_map(|file_set| file_set.files());
            let mut template_texts = templates.filter_map(|(_, file)| spec.files.templates.get(&file.template));
            if resource.params.values().any(|value| value == path) || template_texts.any(|text| text.contains(path)) {
                return Some(name);
            }
        }
        None
    }
}
