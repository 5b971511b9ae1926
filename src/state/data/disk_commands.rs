//! The commands that change the record of a disk: reports of nodes, and decisions of operators. `disks` has the records
//! and their invariants.

use crate::apply::{ApplyContext, truncate};
use crate::{DiskRecord, DiskReplicaRecord, DiskReplicaState, EventKind, Feature, Refusal, State};
use hafen_model::spec::guest::SizeMib;
use hafen_model::{BootId, DiskId, InstanceId, LogIndex, NodeId};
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
            },
            Self::Decision { decision, .. } => match decision {
                OperatorDiskDecision::Adopt | OperatorDiskDecision::Accept(_) | OperatorDiskDecision::Destroy => 3,
            },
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
}

/// An operator's decision about a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperatorDiskDecision {
    /// Use the data that already exists at the disk's location.
    Adopt,
    /// Use the disk replica on this node, although the peer's replica may be newer.
    Accept(NodeId),
    Destroy,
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
        let (DiskCommand::Report { disk, .. } | DiskCommand::Decision { disk, .. }) = command;
        let Some(mut disk_record) = self.disks.get(disk).cloned() else {
            return not_allowed_error(format!("disk `{disk}` does not exist"));
        };
        let guest = InstanceId::plain(disk_record.guest.clone());
        match command {
            DiskCommand::Report { node, boot, report, .. } => {
                self.check_boot_is_live(node, boot)?;
                self.check_disk_report(disk, &disk_record, node, report)?;
                if let Some(text) = self.apply_disk_report(ctx, disk, &mut disk_record, node, boot, report) {
                    ctx.emit_event(EventKind::Disk, Some(node), Some(&guest), text);
                }
            }
            DiskCommand::Decision { by, decision, .. } => {
                let text = self.apply_disk_decision(ctx, disk, &mut disk_record, decision)?;
                ctx.emit_event(EventKind::Disk, None, Some(&guest), format!("{by} {text}"));
            }
        }
        disk_record.changed_at = ctx.index;
        let is_fully_destroyed = disk_record.destroy_pending_on.is_empty()
            && matches!(command, DiskCommand::Report { report: DiskReport::Destroyed, .. });
        self.disks.insert(disk.clone(), disk_record);
        if is_fully_destroyed && let Some(spec) = self.spec().cloned() {
            self.disks.remove(disk);
            self.reconcile_disks(ctx, &spec);
        }
        Ok(())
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
            DiskReport::Created(_) | DiskReport::ReplicaState { .. } => {}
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
                if node == reporter || !names_current_mark {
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
            DiskReport::Creating { size, percent } => {
                disk_record.size = Some(*size);
                disk_record.filled_percent = *percent;
                // The node fills the disk from its image, so it found no existing data to adopt. Withdraw the
                // permission to adopt data, so that a partly filled disk is not adopted later.
                if self.has(Feature::DiskProtection) {
                    disk_record.adopted = false;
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
                if self.check_node_writes_guest_disks(&disk_record.guest, reporter).is_ok() {
                    disk_record.mark_replica_outdated(ctx, node);
                } else {
                    disk_record.mark_replica_possibly_outdated(ctx, node, self.feature_level);
                }
                if was_behind { None } else { Some(format!("the copy of disk {disk} on {node} is not in sync")) }
            }
            DiskReport::CaughtUp { node, .. } => {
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
        if *decision != OperatorDiskDecision::Adopt && self.is_disk_in_use(disk) {
            return not_allowed_error(format!("{guest} is using {disk}; run `hafen vm stop {guest}` first"));
        }
        match decision {
            OperatorDiskDecision::Adopt => {
                disk_record.adopted = true;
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
                if self.has_usable_disk_replica(disk_record, peer) {
                    return not_allowed_error(format!("the copy of {disk} on {peer} is available and has all writes"));
                }
                disk_record.outdated_replicas.remove(node);
                disk_record.mark_replica_outdated(ctx, peer);
                Ok(format!("chose the copy of disk {disk} on {node}; writes that exist only on {peer} are lost"))
            }
            OperatorDiskDecision::Destroy if disk_record.orphaned_since_ms.is_none() => {
                not_allowed_error(format!("{disk} is a disk of {guest}; remove it from that document first"))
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
