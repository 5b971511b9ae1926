//! The commands that change the record of a disk: reports of nodes, and decisions of operators. `disks` has the records
//! and their invariants.

use crate::apply::{ApplyContext, truncate};
use crate::{
    DataLocationSwitch, DiskRecord, DiskReplicaRecord, DiskReplicaState, EventKind, Feature, Refusal, State,
    VolumeReport,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::SizeMib;
use hafen_model::{BootId, DiskId, InstanceId, LogIndex, NodeId, ResourceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A node's error message about a disk is cut to this many characters.
pub const MAX_DISK_ERROR_CHARS: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskCommand {
    Report {
        disk: DiskId,
        node: NodeId,
        boot: BootId,
        report: DiskReport,
    },
    /// An operator has decided what happens to the disk.
    #[serde(rename = "Order")]
    Decision {
        disk: DiskId,
        by: String,
        #[serde(rename = "order")]
        decision: OperatorDiskDecision,
    },
    /// An operator lets the next start of a reservation remove foreign keys.
    AdoptReservation {
        resource: ResourceId,
        by: String,
    },
    Switch {
        switch: DataLocationSwitch,
        by: String,
    },
}

impl DiskCommand {
    /// The lowest storage format version that can encode this command.
    pub(crate) fn required_format(&self) -> u8 {
        match self {
            Self::Report { report, .. } => match report {
                DiskReport::Creating { .. }
                | DiskReport::Created(_)
                | DiskReport::ReplicaState { .. }
                | DiskReport::Behind(_)
                | DiskReport::CaughtUp { .. }
                | DiskReport::RecreatingReplica { .. }
                | DiskReport::ReplicaRecreated { .. }
                | DiskReport::Destroying
                | DiskReport::Destroyed => 3,
                DiskReport::InUse(_) => 4,
                DiskReport::Volume(_) | DiskReport::ResyncProgress(_) => 5,
                DiskReport::Compared { .. }
                | DiskReport::DrbdNodeId(_)
                | DiskReport::NeedsComparison
                | DiskReport::SplitBrain(_)
                | DiskReport::DrbdMetadataAdded => 6,
            },
            Self::Decision { decision, .. } => match decision {
                OperatorDiskDecision::Adopt | OperatorDiskDecision::Accept(_) | OperatorDiskDecision::Destroy => 3,
                OperatorDiskDecision::Format => 5,
            },
            Self::AdoptReservation { .. } => 5,
            Self::Switch { .. } => 6,
        }
    }
}

/// A node's report about a disk. A node sends `Creating`, `RecreatingReplica` and `Destroying` before it overwrites or
/// deletes data, and continues only if the report is accepted. This is needed because the node's own copy of the
/// cluster state may be outdated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskReport {
    /// The node is creating the disk, and has written `percent` of its initial image.
    #[serde(rename = "Fills")]
    Creating {
        size: SizeMib,
        percent: u8,
    },
    /// The disk is complete, and has this size.
    #[serde(rename = "Made")]
    Created(SizeMib),
    /// The state of the reporting node's disk replica.
    #[serde(rename = "Copy")]
    ReplicaState {
        #[serde(rename = "is")]
        state: DiskReplicaState,
        #[serde(rename = "trouble")]
        error: String,
    },
    /// The disk replica on the given node may lack writes.
    Behind(NodeId),
    /// The disk replica on `node` is in sync again. `noted_at` is the index of the log entry that marked it as behind.
    CaughtUp {
        node: NodeId,
        #[serde(rename = "note")]
        noted_at: LogIndex,
    },
    /// The node is about to recreate its disk replica.
    #[serde(rename = "Wipes")]
    RecreatingReplica {
        #[serde(rename = "note")]
        noted_at: LogIndex,
    },
    /// The node has recreated its disk replica, which must now be synced.
    #[serde(rename = "Wiped")]
    ReplicaRecreated {
        #[serde(rename = "note")]
        noted_at: LogIndex,
    },
    /// The node is about to delete its data of the disk.
    #[serde(rename = "Destroys")]
    Destroying,
    Destroyed,
    /// The node refuses to destroy the disk because it is in use. The string has the details. Needs feature level 4.
    InUse(String),
    Volume(VolumeReport),
    /// How much of its resync the reporting node has received, in percent.
    ResyncProgress(Option<u8>),
    /// DRBD has compared the two copies, and the reporting node has the newest data.
    Compared {
        is_peer_current: bool,
    },
    /// The id of the reporting node in DRBD 9. It is 0 or 1, and the peer has the other.
    DrbdNodeId(u8),
    /// One copy may have got writes alone, and the log does not say so.
    NeedsComparison,
    /// Whether DRBD refuses to connect, because each copy has writes that the other lacks.
    SplitBrain(bool),
    /// The only copy of a disk that has got a second node is now a replica of DRBD.
    DrbdMetadataAdded,
}

/// An operator's decision about a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperatorDiskDecision {
    /// Use the data that already exists at the disk's location.
    Adopt,
    /// Use the disk replica on this node, although the peer's replica may be newer.
    Accept(NodeId),
    Destroy,
    /// Make a file system on the `device` of a volume, if it is blank.
    Format,
}

fn not_allowed_error<T>(reason: String) -> Result<T, Refusal> {
    Err(Refusal::NotAllowed { reason })
}

impl State {
    pub(crate) fn apply_disk_command(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        command: &DiskCommand,
    ) -> Result<(), Refusal> {
        match command {
            DiskCommand::Report { disk, node, boot, report } => {
                let mut disk_record = self.existing_disk(disk)?;
                self.check_boot_is_live(node, boot)?;
                self.check_disk_report(disk, &disk_record, node, report)?;
                if let Some(text) = self.apply_disk_report(ctx, disk, &mut disk_record, node, boot, report) {
                    ctx.emit_event(
                        EventKind::Disk,
                        Some(node),
                        Some(&InstanceId::plain(disk_record.guest.clone())),
                        text,
                    );
                }
                // Every change makes the nodes reconcile the disk, which mere figures do not call for.
                if !matches!(report, DiskReport::ResyncProgress(_) | DiskReport::Volume(VolumeReport::Usage(_))) {
                    disk_record.changed_at = ctx.index;
                }
                let is_fully_destroyed = disk_record.destroy_pending_on.is_empty() && *report == DiskReport::Destroyed;
                self.disks.insert(disk.clone(), disk_record);
                if is_fully_destroyed && let Some(spec) = self.spec().cloned() {
                    self.disks.remove(disk);
                    self.forget_data_location(disk);
                    self.reconcile_disks(ctx, &spec);
                }
            }
            DiskCommand::Decision { disk, by, decision } => {
                let mut disk_record = self.existing_disk(disk)?;
                let text = self.apply_disk_decision(ctx, disk, &mut disk_record, decision)?;
                ctx.emit_event(
                    EventKind::Disk,
                    None,
                    Some(&InstanceId::plain(disk_record.guest.clone())),
                    format!("{by} {text}"),
                );
                disk_record.changed_at = ctx.index;
                if *decision == OperatorDiskDecision::Destroy && disk_record.location.is_device() {
                    self.disks.remove(disk);
                    self.forget_data_location(disk);
                } else {
                    self.disks.insert(disk.clone(), disk_record);
                }
            }
            DiskCommand::AdoptReservation { resource, by } => self.adopt_reservation(ctx, resource, by)?,
            DiskCommand::Switch { switch, by } => self.apply_data_location_switch(ctx, switch, by)?,
        }
        Ok(())
    }

    fn existing_disk(&self, disk: &DiskId) -> Result<DiskRecord, Refusal> {
        self.disks.get(disk).cloned().ok_or_else(|| Refusal::not_allowed(format!("disk `{disk}` does not exist")))
    }

    /// Refuses a report that is stale, or that this node may not make.
    fn check_disk_report(
        &self,
        disk: &DiskId,
        disk_record: &DiskRecord,
        reporter: &NodeId,
        report: &DiskReport,
    ) -> Result<(), Refusal> {
        match report {
            DiskReport::Created(_) | DiskReport::ReplicaState { .. } | DiskReport::ResyncProgress(_) => {}
            // Both nodes send these, and the second report changes nothing.
            DiskReport::Compared { .. }
            | DiskReport::DrbdNodeId(_)
            | DiskReport::NeedsComparison
            | DiskReport::SplitBrain(_) => {
                if disk_record.location.peer_of(reporter).is_none() {
                    return Err(Refusal::StaleObservation);
                }
            }
            DiskReport::DrbdMetadataAdded => self.check_node_writes_guest_disks(&disk_record.guest, reporter)?,
            DiskReport::Volume(report) => {
                self.check_volume_report(disk, disk_record, report)?;
                self.check_node_writes_guest_disks(&disk_record.guest, reporter)?;
            }
            DiskReport::Creating { .. } => {
                if disk_record.created {
                    return not_allowed_error(format!("disk {disk} already exists"));
                }
                self.check_node_writes_guest_disks(&disk_record.guest, reporter)?;
            }
            DiskReport::Behind(node) => {
                if disk_record.location.peer_of(node).is_none() {
                    return Err(Refusal::NothingToDo);
                }
                if node != reporter {
                    if disk_record.outdated_replicas.contains_key(reporter) {
                        return not_allowed_error(format!("the copy of {disk} on {reporter} is not in sync"));
                    }
                    self.check_node_writes_guest_disks(&disk_record.guest, reporter)?;
                }
            }
            DiskReport::CaughtUp { node, noted_at } => {
                let names_current_mark = disk_record.outdated_replicas.get(node).is_some_and(|outdated_mark| {
                    !outdated_mark.must_be_recreated && outdated_mark.noted_at == *noted_at
                });
                if node == reporter || !names_current_mark || disk_record.former_nodes.contains(reporter) {
                    return Err(Refusal::StaleObservation);
                }
            }
            DiskReport::RecreatingReplica { noted_at } => {
                disk_record.check_marked_for_recreation(reporter, *noted_at)?;
                if !disk_record
                    .location
                    .peer_of(reporter)
                    .is_some_and(|peer| self.has_usable_disk_replica(disk_record, peer))
                {
                    return not_allowed_error("this copy may hold old data and is waiting for the other copy".into());
                }
            }
            DiskReport::ReplicaRecreated { noted_at } => {
                disk_record.check_marked_for_recreation(reporter, *noted_at)?
            }
            DiskReport::Destroying | DiskReport::Destroyed | DiskReport::InUse(_) => {
                if !disk_record.destroy_pending_on.contains(reporter) {
                    return Err(Refusal::NothingToDo);
                }
            }
        }
        Ok(())
    }

    /// Changes the record of a disk as an accepted report says. Returns the text of the event, if there is one.
    fn apply_disk_report(
        &self,
        ctx: &ApplyContext<'_>,
        disk: &DiskId,
        disk_record: &mut DiskRecord,
        reporter: &NodeId,
        boot: &BootId,
        report: &DiskReport,
    ) -> Option<String> {
        match report {
            DiskReport::Volume(report) => disk_record.apply_volume_report(disk, report),
            DiskReport::Compared { is_peer_current } => {
                let peer = disk_record.location.peer_of(reporter)?.clone();
                if !std::mem::take(&mut disk_record.awaits_comparison) || *is_peer_current {
                    return None;
                }
                disk_record.mark_replica_outdated(ctx, &peer);
                Some(format!("the copy of disk {disk} on {peer} is older than that on {reporter}"))
            }
            DiskReport::NeedsComparison => {
                disk_record.awaits_comparison = true;
                None
            }
            DiskReport::SplitBrain(is_split) => {
                // An operator has chosen already, and the other copy is about to be discarded.
                let is_decided = disk_record.outdated_replicas.values().any(|mark| mark.is_loss_accepted);
                let was_split = std::mem::replace(&mut disk_record.has_split_brain, *is_split && !is_decided);
                if was_split || !disk_record.has_split_brain {
                    return None;
                }
                disk_record.awaits_comparison |= disk_record.outdated_replicas.is_empty();
                Some(format!("each copy of disk {disk} has writes that the other lacks"))
            }
            DiskReport::DrbdMetadataAdded => {
                disk_record.needs_drbd_metadata = false;
                None
            }
            DiskReport::DrbdNodeId(id) => {
                let peer = disk_record.location.peer_of(reporter)?.clone();
                if disk_record.drbd_node_ids.is_empty() {
                    disk_record.drbd_node_ids = [(reporter.clone(), *id), (peer, u8::from(*id == 0))].into();
                }
                None
            }
            DiskReport::ResyncProgress(percent) => {
                disk_record.resync_percent = *percent;
                None
            }
            DiskReport::Creating { size, percent } => {
                disk_record.size = Some(*size);
                disk_record.filled_percent = *percent;
                // The node fills the disk from its image, so it found no existing data to adopt. Withdraw the
                // permission to adopt data, so that a partly filled disk is not adopted later.
                if self.has(Feature::DiskProtection) {
                    disk_record.adopted = false;
                    disk_record.awaits_comparison = false;
                }
                None
            }
            DiskReport::Created(size) if disk_record.created => {
                disk_record.size = disk_record.size.max(Some(*size));
                Some(format!("disk {disk} was enlarged to {size} {}", disk_record.location))
            }
            DiskReport::Created(size) => {
                disk_record.created = true;
                disk_record.size = Some(*size);
                Some(format!("disk {disk} was created with {size} {}", disk_record.location))
            }
            DiskReport::ReplicaState { state, error } => {
                let error = truncate(error, MAX_DISK_ERROR_CHARS);
                let replica = DiskReplicaRecord { boot: boot.clone(), state: *state, error: error.clone() };
                let previous_replica = disk_record.replicas.insert(reporter.clone(), replica);
                if error.is_empty() || previous_replica.is_some_and(|previous_replica| previous_replica.error == error)
                {
                    return None;
                }
                Some(format!("problem with disk {disk} on {reporter}: {error}"))
            }
            DiskReport::Behind(node) => {
                let was_behind = disk_record.outdated_replicas.contains_key(node);
                // A node that says this of itself has no copy to compare.
                disk_record.awaits_comparison &= node != reporter;
                if self.check_node_writes_guest_disks(&disk_record.guest, reporter).is_ok() {
                    disk_record.mark_replica_outdated(ctx, node);
                } else {
                    disk_record.mark_replica_possibly_outdated(ctx, node, self.feature_level);
                }
                if was_behind { None } else { Some(format!("the copy of disk {disk} on {node} is not in sync")) }
            }
            DiskReport::CaughtUp { node, .. } => {
                disk_record.resync_percent = None;
                disk_record.outdated_replicas.remove(node);
                Some(format!("the copy of disk {disk} on {node} is in sync"))
            }
            DiskReport::RecreatingReplica { .. } | DiskReport::Destroying => None,
            DiskReport::ReplicaRecreated { .. } => {
                disk_record.mark_replica_outdated(ctx, reporter).must_be_recreated = false;
                Some(format!("the copy of disk {disk} on {reporter} was recreated because it may have held old data"))
            }
            DiskReport::InUse(reason) => {
                // If the DRBD peer has destroyed its disk replica already, mark that replica as behind.
                if let Some(peer) = disk_record.location.peer_of(reporter).cloned()
                    && !disk_record.destroy_pending_on.contains(&peer)
                {
                    disk_record.mark_replica_possibly_outdated(ctx, &peer, self.feature_level);
                }
                disk_record.destroy_pending_on.clear();
                Some(format!("disk {disk} was not destroyed: {reason}"))
            }
            DiskReport::Destroyed => {
                disk_record.destroy_pending_on.remove(reporter);
                Some(format!("disk {disk} was destroyed on {reporter}"))
            }
        }
    }

    /// Changes the record of a disk as an operator has decided. Returns the text of the event.
    fn apply_disk_decision(
        &self,
        ctx: &ApplyContext<'_>,
        disk: &DiskId,
        disk_record: &mut DiskRecord,
        decision: &OperatorDiskDecision,
    ) -> Result<String, Refusal> {
        let guest = disk_record.guest.clone();
        let location = disk_record.location.clone();
        let service = disk_record.volume.as_ref().and_then(|volume| volume.service.clone());
        let needs_stop = match decision {
            // Do not advise a stop after which the decision would still be refused.
            OperatorDiskDecision::Accept(node) if location.peer_of(node).is_none() => false,
            OperatorDiskDecision::Accept(node) if disk_record.has_split_brain => {
                self.claims_of(&guest).any(|(key, _)| key.node != *node)
            }
            OperatorDiskDecision::Destroy if service.is_some() && disk_record.orphaned_since_ms.is_none() => false,
            OperatorDiskDecision::Accept(_) | OperatorDiskDecision::Destroy => self.is_disk_in_use(disk),
            OperatorDiskDecision::Adopt => {
                disk_record.volume.is_some() && self.claims_of(&guest).any(|(_, claim)| claim.is_running())
            }
            OperatorDiskDecision::Format => false,
        };
        if needs_stop {
            let command = if disk_record.volume.is_some() { "stop" } else { "vm stop" };
            return not_allowed_error(format!("{guest} is using {disk}; run `hafen {command} {guest}` first"));
        }
        match decision {
            OperatorDiskDecision::Format => match &mut disk_record.volume {
                _ if disk_record.created => {
                    not_allowed_error(format!("{disk} has held data, so hafen does not format it"))
                }
                Some(volume) if location.is_device() && disk_record.orphaned_since_ms.is_none() => {
                    volume.is_format_requested = true;
                    Ok(format!("requested to format disk {disk} {location}"))
                }
                Some(_) | None => not_allowed_error(format!("{disk} is not the `device` of a volume")),
            },
            OperatorDiskDecision::Adopt => {
                disk_record.adopted = true;
                disk_record.awaits_comparison |= self.has(Feature::DrbdPeers)
                    && location.is_drbd_pair()
                    && !disk_record.created
                    && !planted(Planted::AdoptedCopyIsTrusted);
                if let Some(volume) = &mut disk_record.volume {
                    volume.file_system = None;
                    volume.is_format_requested = false;
                }
                Ok(format!("adopted the existing data {location} as disk {disk}"))
            }
            OperatorDiskDecision::Accept(node) => {
                let Some(peer) = location.peer_of(node) else {
                    return not_allowed_error(format!("{disk} is stored {location}, so {node} has no copy to choose"));
                };
                if disk_record.replicas.get(node).is_some_and(|replica| replica.state == DiskReplicaState::Partial) {
                    return not_allowed_error(format!(
                        "the copy of {disk} on {node} is inconsistent: its sync did not finish"
                    ));
                }
                if self.has_usable_disk_replica(disk_record, peer) && !disk_record.has_split_brain {
                    return not_allowed_error(format!("the copy of {disk} on {peer} is available and has all writes"));
                }
                disk_record.awaits_comparison = false;
                disk_record.has_split_brain = false;
                disk_record.outdated_replicas.remove(node);
                disk_record.mark_replica_outdated(ctx, peer).is_loss_accepted = self.has(Feature::WatchedDisks);
                Ok(format!("chose the copy of disk {disk} on {node}; writes that exist only on {peer} are lost"))
            }
            OperatorDiskDecision::Destroy if disk_record.orphaned_since_ms.is_none() => not_allowed_error(format!(
                "{disk} is a disk of {}; remove it from that document first",
                service.unwrap_or(guest)
            )),
            OperatorDiskDecision::Destroy if location.is_device() => {
                Ok(format!("removed the record of disk {disk}; its data stays {location}"))
            }
            OperatorDiskDecision::Destroy => {
                let path = location.source_path(disk);
                if self.has(Feature::DiskProtection)
                    && let Some(using_resource) = self.resource_using_path(&path)
                {
                    return not_allowed_error(format!(
                        "{using_resource} uses {path}; remove it from that document first"
                    ));
                }
                disk_record.destroy_pending_on = self.nodes_to_destroy_disk(disk_record);
                if disk_record.destroy_pending_on.is_empty() {
                    return not_allowed_error(format!("no online node can access {disk} {location}"));
                }
                Ok(format!("requested to destroy disk {disk} {location}"))
            }
        }
    }

    /// The nodes that must destroy a disk: each node that stores a replica of it. For a disk on shared storage it is
    /// only one node. A second node could act late and destroy a new disk with the same name.
    fn nodes_to_destroy_disk(&self, disk_record: &DiskRecord) -> BTreeSet<NodeId> {
        if !disk_record.location.nodes().is_empty() {
            return disk_record
                .location
                .nodes()
                .iter()
                .chain(&disk_record.former_nodes)
                .filter(|node| self.nodes.contains_key(*node))
                .cloned()
                .collect();
        }
        let resource_nodes = self.spec().into_iter().flat_map(|spec| spec.resource_nodes());
        let first_online_node = disk_record
            .destroy_pending_on
            .iter()
            .chain(&disk_record.last_node)
            .chain(resource_nodes)
            .find(|node| self.is_online(node));
        first_online_node.into_iter().cloned().collect()
    }
}
