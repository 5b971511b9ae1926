//! Creates a disk once, grows it, and destroys it.

use crate::{
    DiskError, DrbdRequest, FileSystemHost, GuestError, GuestPeerRequest, GuestResult, GuestVolume, LibvirtRequest,
    RETRY_INTERVAL, RetryLoopOutcome, VolumeCreationStage, Work,
};
use hafen_model::DiskId;
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::{DiskLocation, Guest, GuestDisk, SizeMib};
use hafen_model::spec::storage::VolumeMount;
use hafen_state::{DiskReport, Feature, Membership};
use std::time::Duration;

const PEER_GROWTH_TIMEOUT: Duration = Duration::from_secs(5);

/// A volume that this cluster has created or adopted.
#[derive(Clone, Copy)]
pub(super) struct ClusterOwnedVolume {
    pub stage: VolumeCreationStage,
    pub size: SizeMib,
}

/// What must learn that a disk has grown.
#[derive(Clone, Copy)]
pub(super) enum DiskUser<'a> {
    None,
    Guest(&'a Guest),
    FileSystem(&'a dyn FileSystemHost, &'a VolumeMount),
}

impl Work<'_> {
    /// Prepares a disk for a start, and creates it if it is new.
    pub(super) fn prepare_disk_for_start(&self, id: &DiskId, disk: &GuestDisk, timeout: Duration) -> GuestResult {
        let volume = self.volume(id)?;
        if volume.record.location != disk.location {
            return Err(DiskError::LocationDiffersFromManifest(volume.record.location).into());
        }
        if disk.location.is_drbd_pair() {
            self.prepare_drbd_disk(&volume, disk, timeout)
        } else {
            self.take_down_drbd_resource(&volume)?;
            self.prepare_unreplicated_disk(&volume, disk)
        }
    }

    fn prepare_unreplicated_disk(&self, volume: &GuestVolume, disk: &GuestDisk) -> GuestResult {
        let existing_volume = self.find_cluster_owned_volume(volume)?;
        if let Some(ClusterOwnedVolume { stage: VolumeCreationStage::Ready, size }) = existing_volume {
            if !volume.record.created {
                self.report_disk(&volume.id, DiskReport::Created(size))?;
            }
            return Ok(());
        }
        if volume.record.created {
            if planted(Planted::MissingDiskRecreated) {
                self.host.create_volume(volume, SizeMib(1))?;
                return self.host.set_volume_creation_stage(volume, VolumeCreationStage::Ready);
            }
            return Err(DiskError::Missing(volume.record.location.clone()).into());
        }
        let size = self.begin_disk_creation(&volume.id, disk)?;
        // A volume that exists at this point is left over from an interrupted creation. It is incomplete, so remove it.
        if existing_volume.is_some() {
            self.host.remove_volume(volume)?;
        }
        self.host.create_volume(volume, size)?;
        if let Err(error) = self.check_dir_is_shared(volume) {
            self.host.remove_volume(volume)?;
            return Err(error);
        }
        self.fill_new_disk(volume, disk, size)
    }

    /// Looks for the volume of a disk. Fails if the volume exists but this cluster did not create it, unless an
    /// operator has adopted it.
    pub(super) fn find_cluster_owned_volume(&self, volume: &GuestVolume) -> GuestResult<Option<ClusterOwnedVolume>> {
        let Some(existing_volume) = self.host.find_volume(volume)? else { return Ok(None) };
        let disk_record = &volume.record;
        // A volume that an operator has just adopted may still be marked as incomplete, from hafen's failed attempt to
        // create it. That marker must be ignored, or the volume would be overwritten.
        let is_newly_adopted = disk_record.adopted
            && !disk_record.created
            && self.cluster.state().has(Feature::DiskProtection)
            && !planted(Planted::AdoptedDiskRemade);
        if let Some(stage) = existing_volume.stage
            && (stage == VolumeCreationStage::Ready || !is_newly_adopted)
        {
            return Ok(Some(ClusterOwnedVolume { stage, size: existing_volume.size }));
        }
        if !disk_record.adopted {
            return Err(DiskError::NotCreatedByCluster {
                disk: volume.id.clone(),
                location: disk_record.location.clone(),
            }
            .into());
        }
        if disk_record.location.is_drbd_pair() && !self.host.has_drbd_metadata(volume)? {
            return Err(DiskError::NoDrbdMetadata(disk_record.location.clone()).into());
        }
        self.host.set_volume_creation_stage(volume, VolumeCreationStage::Ready)?;
        Ok(Some(ClusterOwnedVolume { stage: VolumeCreationStage::Ready, size: existing_volume.size }))
    }

    /// Fetches the image of a new disk, and records in the Raft log that its creation begins, which the cluster may
    /// refuse. Returns the size of the disk.
    pub(super) fn begin_disk_creation(&self, id: &DiskId, disk: &GuestDisk) -> GuestResult<SizeMib> {
        let was_adopted = self.volume(id)?.record.adopted;
        let image_size = match &disk.image {
            Some(image) => Some(self.host.fetch_image(image)?),
            None => None,
        };
        if !was_adopted && self.volume(id)?.record.adopted {
            return Err(DiskError::AdoptedDuringImageDownload.into());
        }
        let size = disk.size.max(image_size).ok_or(DiskError::NoSizeOrImage)?;
        self.report_disk(id, DiskReport::Creating { size, percent: 0 })?;
        Ok(size)
    }

    /// Checks that another host sees the directory of a disk file, if the guest can migrate. If no host does, the
    /// shared file system is probably not mounted here.
    fn check_dir_is_shared(&self, volume: &GuestVolume) -> GuestResult {
        let state = self.cluster.state();
        let Some(spec) = state.spec() else { return Ok(()) };
        let is_migratable = spec.resources.get(self.name).is_some_and(|resource| resource.migratable);
        if !is_migratable || !matches!(volume.record.location, DiskLocation::Folder(_)) {
            return Ok(());
        }
        self.host.write_shared_dir_test_file(volume, state.index)?;
        let eligible_nodes = spec.files.of_resource(self.name).into_iter().flat_map(|set| set.eligible_nodes.keys());
        let mut result = Ok(());
        for node in eligible_nodes {
            let is_online =
                state.nodes.get(node).is_some_and(|disk_record| disk_record.membership == Membership::Online);
            if node == self.node || !is_online {
                continue;
            }
            let request = GuestPeerRequest::CheckSharedDir { disk: volume.id.clone(), token: state.index };
            let error = match self.cluster.ask_peer(node, self.name, request) {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(_)) => {
                    DiskError::DirNotSharedWithNode { node: node.clone(), location: volume.record.location.clone() }
                        .into()
                }
                Err(error) => GuestError::SharedStorageCheckFailed { node: node.clone(), cause: Box::new(error) },
            };
            result = Err(error);
        }
        result
    }

    /// Writes the image or the file system of a new disk, and reports the disk as created.
    pub(super) fn fill_new_disk(&self, volume: &GuestVolume, disk: &GuestDisk, size: SizeMib) -> GuestResult {
        if volume.record.volume.is_some() {
            self.create_file_system(volume)?;
        }
        if let Some(image) = &disk.image {
            self.host.write_image(volume, image, &|percent| {
                // The percentage is only displayed, so a lost report does no harm.
                self.cluster.report_disk(&volume.id, DiskReport::Creating { size, percent }).ok();
            })?;
        }
        self.host.set_volume_creation_stage(volume, VolumeCreationStage::Ready)?;
        self.report_disk(&volume.id, DiskReport::Created(size))
    }

    /// The size to which a disk must grow: the size in the manifest, if the disk exists and is smaller. Otherwise None.
    pub(super) fn size_to_grow_to(&self, volume: &GuestVolume) -> Option<SizeMib> {
        let state = self.cluster.state();
        let (_, disk) = state.spec()?.disks_of(self.name).find(|(id, _)| **id == volume.id)?;
        let desired_size = disk.size;
        if volume.record.created && desired_size > volume.record.size { desired_size } else { None }
    }

    /// Grows a disk that this node has open.
    pub(super) fn grow(&self, volume: &GuestVolume, user: DiskUser<'_>) -> GuestResult {
        let Some(mut size) = self.size_to_grow_to(volume) else { return Ok(()) };
        let is_drbd_pair = volume.record.location.is_drbd_pair();
        if is_drbd_pair {
            if !self.host.drbd_status(volume)?.is_some_and(|status| status.is_in_sync()) {
                return Err(DiskError::ResizeNeedsSyncedReplicas(size).into());
            }
        } else if let Some(existing_volume) = self.host.find_volume(volume)? {
            // Somebody may have grown the volume by hand. Never pass a smaller size, because libvirt would truncate the
            // volume.
            size = size.max(existing_volume.size);
        }
        self.host.extend_volume(volume, size)?;
        if is_drbd_pair {
            // The peer extends its volume at the same time. A later run would have to wait for the sync of the new blocks.
            self.retry(PEER_GROWTH_TIMEOUT, RETRY_INTERVAL, || {
                Ok(RetryLoopOutcome::retry_on_error(self.host.drbd(volume, DrbdRequest::Resize(size))))
            })?;
        }
        match user {
            DiskUser::None => {}
            DiskUser::Guest(guest) => self.host.libvirt(guest, LibvirtRequest::Resize(volume, size))?,
            DiskUser::FileSystem(host, mount) => host.grow(mount)?,
        }
        self.report_disk(&volume.id, DiskReport::Created(size))
    }

    /// Deletes this node's volume of a disk, unless something uses it.
    pub(super) fn destroy(&self, volume: &GuestVolume) -> GuestResult {
        let state = self.cluster.state();
        if let Some(disk_user) = self.host.describe_volume_user(volume, &state.referenced_paths(&volume.id)) {
            if !state.has(Feature::DiskProtection) {
                return Err(DiskError::InUse(disk_user).into());
            }
            // Reporting the disk as in use cancels the request to destroy it. Otherwise the disk would be destroyed as
            // soon as its user closes it.
            return self.report_disk(&volume.id, DiskReport::InUse(disk_user));
        }
        self.report_disk(&volume.id, DiskReport::Destroying)?;
        self.take_down_drbd_resource(volume)?;
        let existing_volume = match self.host.find_volume(volume) {
            Ok(existing_volume) => existing_volume,
            Err(error) if volume.record.created => return Err(error),
            // The disk was never created, so its directory or volume group may not exist either.
            Err(_) => None,
        };
        if existing_volume.is_some_and(|existing_volume| existing_volume.stage.is_some()) {
            self.host.remove_volume(volume)?;
        }
        self.report_disk(&volume.id, DiskReport::Destroyed)
    }
}
