//! Gives the disk of a volume other nodes: a second one, another one in place of one, or one fewer.
//!
//! A pair changes its peer while it is in use. DRBD cannot be put below a mounted file system or taken from there, so
//! the other two changes take effect with the next claim.
//!
//! Invariant: one node keeps its copy, and that copy has all writes. The copy of each added node is created again.

use crate::apply::ApplyContext;
use crate::{DiskRecord, EventKind, Feature, State};
use hafen_model::spec::guest::DiskLocation;
use hafen_model::{DiskId, InstanceId, NodeId, ResourceId, Spec};

/// Why a commit cannot give a disk other nodes now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DiskMoveError<'a> {
    #[error("disk {disk} is stored {location}, and one of these nodes must keep it; change one node in each commit")]
    NoCommonNode { disk: &'a DiskId, location: &'a DiskLocation },
    #[error("only {kept} would keep disk {disk}, but its copy is not available and in sync; push again when it is")]
    KeptCopyUnusable { disk: &'a DiskId, kept: &'a NodeId },
    #[error("{leaving} is using disk {disk}, and would lose its copy; run `hafen move {user} --to {kept}` first")]
    InUseOnLeavingNode { disk: &'a DiskId, user: &'a ResourceId, leaving: &'a NodeId, kept: &'a NodeId },
}

impl DiskRecord {
    fn kept_node(&self, next_location: &DiskLocation) -> Option<&NodeId> {
        self.location.nodes().iter().find(|node| next_location.nodes().contains(node))
    }

    /// Whether DRBD may have a resource of this disk on this node, although the node is in no pair any more.
    pub fn has_left_pair(&self, node: &NodeId) -> bool {
        let is_alone = self.port != 0 && self.location.nodes() == std::slice::from_ref(node);
        is_alone || self.former_nodes.contains(node)
    }

    fn move_to(&mut self, ctx: &mut ApplyContext<'_>, disk: &DiskId, location: &DiskLocation) {
        let Some(kept) = self.kept_node(location).cloned() else { return };
        let leaving = self.location.peer_of(&kept).cloned();
        let peer_id = leaving.as_ref().and_then(|node| self.drbd_node_ids.remove(node));
        self.former_nodes.extend(leaving);
        self.needs_drbd_metadata =
            location.is_drbd_pair() && (self.needs_drbd_metadata || !self.location.is_drbd_pair());
        if self.location.is_drbd_pair() && location.is_drbd_pair() {
            self.replicas.retain(|node, _| *node == kept);
        } else {
            self.replicas.clear();
            self.drbd_node_ids.clear();
        }
        self.location = location.clone();
        self.outdated_replicas.clear();
        self.resync_percent = None;
        self.has_split_brain = false;
        self.last_node = Some(kept.clone());
        self.changed_at = ctx.index;
        if let Some(added) = location.peer_of(&kept) {
            self.former_nodes.remove(added);
            self.drbd_node_ids.extend(peer_id.map(|id| (added.clone(), id)));
            self.mark_replica_outdated(ctx, added).must_be_recreated = true;
        }
        let text = format!("disk {disk} is now stored {location}");
        ctx.emit_event(EventKind::Disk, None, Some(&InstanceId::plain(self.guest.clone())), text);
    }
}

impl State {
    /// Whether the next location differs from the record only in a way that this module handles.
    pub fn is_disk_move(&self, record: &DiskRecord, next_location: &DiskLocation) -> bool {
        let (DiskLocation::Volume { group, nodes }, DiskLocation::Volume { group: next_group, nodes: next_nodes }) =
            (&record.location, next_location)
        else {
            return false;
        };
        self.has(Feature::DiskMoves)
            && record.volume.is_some()
            && record.created
            && group == next_group
            && nodes != next_nodes
    }

    pub(super) fn disk_move_error<'a>(&'a self, next_spec: &'a Spec) -> Option<DiskMoveError<'a>> {
        for (_, disk, next) in next_spec.disks() {
            let Some(record) = self.disks.get(disk).filter(|record| self.is_disk_move(record, &next.location)) else {
                continue;
            };
            let is_deployed =
                |spec: &Spec| spec.disks().any(|(_, id, deployed)| id == disk && deployed.location == next.location);
            if !self.spec().is_some_and(|spec| is_deployed(spec))
                && let Some(error) = self.error_of_move(disk, record, &next.location)
            {
                return Some(error);
            }
        }
        None
    }

    fn error_of_move<'a>(
        &'a self,
        disk: &'a DiskId,
        record: &'a DiskRecord,
        next_location: &DiskLocation,
    ) -> Option<DiskMoveError<'a>> {
        let Some(kept) = record.kept_node(next_location) else {
            return Some(DiskMoveError::NoCommonNode { disk, location: &record.location });
        };
        let leaving = record.location.peer_of(kept)?;
        let is_only_copy = record.needs_drbd_metadata && record.is_peer_replica_outdated(kept);
        if !is_only_copy && !self.has_usable_disk_replica(record, kept) {
            return Some(DiskMoveError::KeptCopyUnusable { disk, kept });
        }
        self.claim_on(&record.guest, leaving)?;
        let service = record.volume.as_ref()?.service.as_ref().filter(|service| self.has_claims(service));
        Some(DiskMoveError::InUseOnLeavingNode { disk, user: service.unwrap_or(&record.guest), leaving, kept })
    }

    /// Called when a spec becomes the target.
    pub(super) fn replace_peers_of_disks(&mut self, ctx: &mut ApplyContext<'_>, spec: &Spec) {
        for (_, disk, next) in spec.disks() {
            let is_new_pair = |record: &DiskRecord| {
                self.is_disk_move(record, &next.location)
                    && record.location.is_drbd_pair()
                    && next.location.is_drbd_pair()
            };
            if self.disks.get(disk).is_some_and(is_new_pair)
                && let Some(record) = self.disks.get_mut(disk)
            {
                record.move_to(ctx, disk, &next.location);
            }
        }
    }

    /// Called when a volume gets a claim, so that no node has its disk mounted.
    pub(super) fn add_or_remove_peer_of_disk(&mut self, ctx: &mut ApplyContext<'_>, spec: &Spec, name: &ResourceId) {
        let Some((disk, next)) = spec.volumes.get(name).and_then(|volume| volume.disk.as_ref()) else { return };
        if !self.disks.get(disk).is_some_and(|record| self.is_disk_move(record, &next.location)) {
            return;
        }
        let free_port = self.free_drbd_ports(spec).next().unwrap_or(0);
        let Some(record) = self.disks.get_mut(disk) else { return };
        if record.port == 0 {
            record.port = free_port;
        }
        record.move_to(ctx, disk, &next.location);
    }
}
