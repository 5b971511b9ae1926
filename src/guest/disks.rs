//! Makes a disk once, grows it, and destroys it.

use super::{Done, Drbd, Found, Libvirt, Question, Stage, Volume, Work, require};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::{Disk, Guest, Place, Size};
use hafen_model::{DiskId, NodeId};
use hafen_state::{DiskReport, Membership, STRICT_LEVEL};
use std::time::Duration;

impl Work<'_> {
    /// Gets a disk ready for a start.
    pub(super) fn open(&self, id: &DiskId, disk: &Disk, timeout: Duration) -> Done {
        let volume = self.volume(id)?;
        require(volume.record.place == disk.place, || format!("it lies {}", volume.record.place))?;
        if disk.place.is_pair() {
            self.open_pair(&volume, disk, timeout)?;
        } else {
            self.open_single(&volume, disk)?;
        }
        // The guest can start without this. The upkeep tries again, and tells why it fails.
        self.grow(&self.volume(id)?, None).ok();
        Ok(())
    }

    fn open_single(&self, volume: &Volume, disk: &Disk) -> Done {
        let (id, record) = (&volume.id, &volume.record);
        let begun = match self.own(volume)? {
            Some((Stage::Made, _)) if record.made => return Ok(()),
            Some((Stage::Made, size)) => return self.report(id, DiskReport::Made(size)),
            _ if record.made && planted(Planted::MissingDiskMadeAnew) => {
                return self.host.make(volume, Size(1)).and_then(|()| self.host.set_stage(volume, Stage::Made));
            }
            _ if record.made => {
                return Err(format!("it is not {} any more, and no empty one is made: is that mounted?", record.place));
            }
            other => other.is_some(),
        };
        let size = self.begin_disk(id, disk)?;
        if begun {
            self.host.remove(volume)?;
        }
        self.host.make(volume, size)?;
        if let Err(why) = self.check_folder(volume) {
            return self.host.remove(volume).and(Err(why));
        }
        self.fill(volume, disk, size)
    }

    /// The stage and size of a volume. One that this cluster has not made is an error, unless an operator adopted it.
    pub(super) fn own(&self, volume: &Volume) -> Result<Option<(Stage, Size)>, String> {
        let Some(Found { stage, size }) = self.host.find(volume)? else { return Ok(None) };
        let Volume { id, record } = volume;
        // The mark of an attempt that failed may still be on what an operator has adopted since.
        let is_replaced = record.adopted && !record.made && self.cluster.state().feature_level >= STRICT_LEVEL;
        let is_replaced = is_replaced && !planted(Planted::AdoptedDiskRemade);
        let stage = stage.filter(|stage| *stage == Stage::Made || !is_replaced);
        if stage.is_none() {
            require(record.adopted, || {
                format!("this cluster did not make what lies {}; `hafen vm disk adopt {id}` uses it", record.place)
            })?;
            self.host.set_stage(volume, Stage::Made)?;
        }
        Ok(Some((stage.unwrap_or(Stage::Made), size)))
    }

    /// Asks for the permission to make a disk, and returns its size.
    pub(super) fn begin_disk(&self, id: &DiskId, disk: &Disk) -> Result<Size, String> {
        let was_adopted = self.volume(id)?.record.adopted;
        let of_image = disk.image.as_ref().map(|image| self.host.fetch(image)).transpose()?;
        let is_adopted_now = !was_adopted && self.volume(id)?.record.adopted;
        require(!is_adopted_now, || "it was adopted while its image was fetched; the next start uses it".into())?;
        let size = disk.size.max(of_image).ok_or("no such disk is kept; give it a `size` or an `image`")?;
        self.report(id, DiskReport::Fills { size, percent: 0 })?;
        Ok(size)
    }

    /// A guest that can move needs a folder that another host sees. If none does, it is probably not mounted here.
    fn check_folder(&self, volume: &Volume) -> Done {
        let state = self.cluster.state();
        let moves =
            |spec: &&std::sync::Arc<hafen_model::Spec>| spec.resources.get(self.name).is_some_and(|it| it.migratable);
        let Some(spec) = state.spec().filter(moves).filter(|_| matches!(volume.record.place, Place::Folder(_))) else {
            return Ok(());
        };
        let is_there = |node: &&NodeId| state.nodes.get(*node).is_some_and(|it| it.membership == Membership::Online);
        let homes = spec.files.of(self.name).into_iter().flat_map(|set| set.homes.keys());
        self.host.leave_token(volume, state.index)?;
        let mut verdict = Ok(());
        for node in homes.filter(|node| *node != self.node).filter(is_there) {
            match self.cluster.ask(node, self.name, Question::Shares { disk: volume.id.clone(), token: state.index }) {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(_)) => {
                    verdict = Err(format!("{node} does not see a new file {}: is it shared?", volume.record.place))
                }
                Err(why) => verdict = Err(format!("{node} could not be asked whether it shares the folder: {why}")),
            }
        }
        verdict
    }

    pub(super) fn fill(&self, volume: &Volume, disk: &Disk, size: Size) -> Done {
        if let Some(image) = &disk.image {
            // Only people read the percentage.
            self.host
                .fill(volume, image, &|percent| _ = self.report(&volume.id, DiskReport::Fills { size, percent }))?;
        }
        self.host.set_stage(volume, Stage::Made)?;
        self.report(&volume.id, DiskReport::Made(size))
    }

    /// The size that the target asks for, if the disk is smaller.
    pub(super) fn larger_size(&self, volume: &Volume) -> Option<Size> {
        let state = self.cluster.state();
        let wanted = state.spec()?.guests.all.get(self.name)?.disks.get(&volume.id)?.size;
        wanted.filter(|_| volume.record.made && wanted > volume.record.size)
    }

    /// Grows a disk that this node has open. `running`: the guest that must be told.
    pub(super) fn grow(&self, volume: &Volume, running: Option<&Guest>) -> Done {
        let Some(mut size) = self.larger_size(volume) else { return Ok(()) };
        let is_pair = volume.record.place.is_pair();
        if is_pair {
            let in_sync = self.host.replica(volume)?.is_some_and(|replica| replica.is_in_sync());
            require(in_sync, || format!("it grows to {size} when both copies are in sync"))?;
        } else if let Some(found) = self.host.find(volume)? {
            // Somebody may have grown it by hand, and libvirt would cut it to the size that it is given.
            size = size.max(found.size);
        }
        self.host.extend(volume, size)?;
        if is_pair {
            self.host.drbd(volume, Drbd::Resize(size))?;
        }
        if let Some(guest) = running {
            self.host.libvirt(guest, Libvirt::Resize(volume, size))?;
        }
        self.report(&volume.id, DiskReport::Made(size))
    }

    pub(super) fn destroy(&self, volume: &Volume) -> Done {
        let state = self.cluster.state();
        if let Some(why) = self.host.user_of(volume, &state.named_paths(&volume.id)) {
            // An order that stayed in force would strike at the moment when this user lets go of the disk.
            require(state.feature_level >= STRICT_LEVEL, || why.clone())?;
            return self.report(&volume.id, DiskReport::InUse(why));
        }
        self.report(&volume.id, DiskReport::Destroys)?;
        self.take_down(volume)?;
        // A disk that was never made may name a place that does not exist.
        let found = self.host.find(volume).or_else(|why| if volume.record.made { Err(why) } else { Ok(None) })?;
        if found.is_some_and(|found| found.stage.is_some()) {
            self.host.remove(volume)?;
        }
        self.report(&volume.id, DiskReport::Destroyed)
    }
}
