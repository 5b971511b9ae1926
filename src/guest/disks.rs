//! Makes a disk once, grows it, and destroys it.

use super::{
    DrbdRequest, GuestPeerRequest, GuestResult, GuestVolume, LibvirtRequest, VolumeInfo, VolumeStage, Work, ensure,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::{DiskLocation, Guest, GuestDisk, SizeMib};
use hafen_model::{DiskId, NodeId};
use hafen_state::{DiskReport, Membership, STRICT_LEVEL};
use std::time::Duration;

impl Work<'_> {
    /// Gets a disk ready for a start.
    pub(super) fn open_disk(&self, id: &DiskId, disk: &GuestDisk, timeout: Duration) -> GuestResult {
        let volume = self.volume(id)?;
        ensure(volume.record.place == disk.location, || format!("it lies {}", volume.record.place))?;
        if disk.location.is_drbd_pair() {
            self.open_pair(&volume, disk, timeout)?;
        } else {
            self.open_unreplicated(&volume, disk)?;
        }
        // The guest can start without this. The upkeep tries again, and tells why it fails.
        self.grow(&self.volume(id)?, None).ok();
        Ok(())
    }

    fn open_unreplicated(&self, volume: &GuestVolume, disk: &GuestDisk) -> GuestResult {
        let (id, record) = (&volume.id, &volume.record);
        let is_partly_created = match self.owned_volume_state(volume)? {
            Some((VolumeStage::Ready, _)) if record.created => return Ok(()),
            Some((VolumeStage::Ready, size)) => return self.report_disk(id, DiskReport::Made(size)),
            _ if record.created && planted(Planted::MissingDiskMadeAnew) => {
                return self
                    .host
                    .create_volume(volume, SizeMib(1))
                    .and_then(|()| self.host.set_stage(volume, VolumeStage::Ready));
            }
            _ if record.created => {
                return Err(format!("it is not {} any more, and no empty one is made: is that mounted?", record.place));
            }
            other => other.is_some(),
        };
        let size = self.begin_disk_creation(id, disk)?;
        if is_partly_created {
            self.host.remove_volume(volume)?;
        }
        self.host.create_volume(volume, size)?;
        if let Err(error) = self.check_dir_is_shared(volume) {
            return self.host.remove_volume(volume).and(Err(error));
        }
        self.fill_from_image(volume, disk, size)
    }

    /// The stage and size of a volume. One that this cluster has not made is an error, unless an operator adopted it.
    pub(super) fn owned_volume_state(&self, volume: &GuestVolume) -> Result<Option<(VolumeStage, SizeMib)>, String> {
        let Some(VolumeInfo { stage, size }) = self.host.find_volume(volume)? else { return Ok(None) };
        let GuestVolume { id, record } = volume;
        // The mark of an attempt that failed may still be on what an operator has adopted since.
        let is_replaced = record.adopted && !record.created && self.cluster.state().feature_level >= STRICT_LEVEL;
        let is_replaced = is_replaced && !planted(Planted::AdoptedDiskRemade);
        let stage = stage.filter(|stage| *stage == VolumeStage::Ready || !is_replaced);
        if stage.is_none() {
            ensure(record.adopted, || {
                format!("this cluster did not make what lies {}; `hafen vm disk adopt {id}` uses it", record.place)
            })?;
            self.host.set_stage(volume, VolumeStage::Ready)?;
        }
        Ok(Some((stage.unwrap_or(VolumeStage::Ready), size)))
    }

    /// Asks for the permission to make a disk, and returns its size.
    pub(super) fn begin_disk_creation(&self, id: &DiskId, disk: &GuestDisk) -> Result<SizeMib, String> {
        let was_adopted = self.volume(id)?.record.adopted;
        let image_size = disk.image.as_ref().map(|image| self.host.fetch_image(image)).transpose()?;
        let is_adopted_now = !was_adopted && self.volume(id)?.record.adopted;
        ensure(!is_adopted_now, || "it was adopted while its image was fetched; the next start uses it".into())?;
        let size = disk.size.max(image_size).ok_or("no such disk is kept; give it a `size` or an `image`")?;
        self.report_disk(id, DiskReport::Fills { size, percent: 0 })?;
        Ok(size)
    }

    /// A guest that can move needs a folder that another host sees. If none does, it is probably not mounted here.
    fn check_dir_is_shared(&self, volume: &GuestVolume) -> GuestResult {
        let state = self.cluster.state();
        let is_migratable = |spec: &&std::sync::Arc<hafen_model::Spec>| {
            spec.resources.get(self.name).is_some_and(|resource| resource.migratable)
        };
        let Some(spec) =
            state.spec().filter(is_migratable).filter(|_| matches!(volume.record.place, DiskLocation::Folder(_)))
        else {
            return Ok(());
        };
        let is_online =
            |node: &&NodeId| state.nodes.get(*node).is_some_and(|record| record.membership == Membership::Online);
        let eligible_nodes = spec.files.of_resource(self.name).into_iter().flat_map(|set| set.eligible_nodes.keys());
        self.host.write_share_token(volume, state.index)?;
        let mut result = Ok(());
        for node in eligible_nodes.filter(|node| *node != self.node).filter(is_online) {
            match self.cluster.ask_peer(
                node,
                self.name,
                GuestPeerRequest::Shares { disk: volume.id.clone(), token: state.index },
            ) {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(_)) => {
                    result = Err(format!("{node} does not see a new file {}: is it shared?", volume.record.place))
                }
                Err(error) => result = Err(format!("{node} could not be asked whether it shares the folder: {error}")),
            }
        }
        result
    }

    pub(super) fn fill_from_image(&self, volume: &GuestVolume, disk: &GuestDisk, size: SizeMib) -> GuestResult {
        if let Some(image) = &disk.image {
            // Only people read the percentage.
            self.host.write_image(volume, image, &|percent| {
                _ = self.report_disk(&volume.id, DiskReport::Fills { size, percent })
            })?;
        }
        self.host.set_stage(volume, VolumeStage::Ready)?;
        self.report_disk(&volume.id, DiskReport::Made(size))
    }

    /// The size that the target asks for, if the disk is smaller.
    pub(super) fn pending_size(&self, volume: &GuestVolume) -> Option<SizeMib> {
        let state = self.cluster.state();
        let desired_size = state.spec()?.guests.all.get(self.name)?.disks.get(&volume.id)?.size;
        desired_size.filter(|_| volume.record.created && desired_size > volume.record.size)
    }

    /// Grows a disk that this node has open. `running`: the guest that must be told.
    pub(super) fn grow(&self, volume: &GuestVolume, running_guest: Option<&Guest>) -> GuestResult {
        let Some(mut size) = self.pending_size(volume) else { return Ok(()) };
        let is_pair = volume.record.place.is_drbd_pair();
        if is_pair {
            let is_in_sync = self.host.drbd_status(volume)?.is_some_and(|drbd_status| drbd_status.is_in_sync());
            ensure(is_in_sync, || format!("it grows to {size} when both copies are in sync"))?;
        } else if let Some(existing) = self.host.find_volume(volume)? {
            // Somebody may have grown it by hand, and libvirt would cut it to the size that it is given.
            size = size.max(existing.size);
        }
        self.host.extend_volume(volume, size)?;
        if is_pair {
            self.host.drbd(volume, DrbdRequest::Resize(size))?;
        }
        if let Some(guest) = running_guest {
            self.host.libvirt(guest, LibvirtRequest::Resize(volume, size))?;
        }
        self.report_disk(&volume.id, DiskReport::Made(size))
    }

    pub(super) fn destroy(&self, volume: &GuestVolume) -> GuestResult {
        let state = self.cluster.state();
        if let Some(user) = self.host.volume_user(volume, &state.referenced_paths(&volume.id)) {
            // An order that stayed in force would strike at the moment when this user lets go of the disk.
            ensure(state.feature_level >= STRICT_LEVEL, || user.clone())?;
            return self.report_disk(&volume.id, DiskReport::InUse(user));
        }
        self.report_disk(&volume.id, DiskReport::Destroys)?;
        self.take_down(volume)?;
        // A disk that was never made may name a place that does not exist.
        let existing =
            self.host.find_volume(volume).or_else(|error| if volume.record.created { Err(error) } else { Ok(None) })?;
        if existing.is_some_and(|existing| existing.stage.is_some()) {
            self.host.remove_volume(volume)?;
        }
        self.report_disk(&volume.id, DiskReport::Destroyed)
    }
}
