//! Simulates DRBD 8.4 on two hosts, with the setting `fencing resource-and-stonith`.

use super::SimHostError;
use super::tasks::GuestTaskKind;
use super::volumes::SimFileSystem;
use crate::world::Sim;
use hafen_guest::{
    DrbdDiskState, DrbdEvent, DrbdFencePeerVerdict, DrbdPeer, DrbdRequest, DrbdStatus, GuestResult, VolumeCreationStage,
};
use hafen_model::spec::guest::SizeMib;

/// The data and DRBD's metadata on one volume.
#[derive(Debug, Clone, Copy)]
pub(super) struct SimVolume {
    pub stage: VolumeCreationStage,
    pub size: SizeMib,
    /// The sequence number of the last write that this volume has stored.
    pub last_write_number: u64,
    pub file_system: Option<SimFileSystem>,
    /// Whether somebody else has made it, so that it lacks this cluster's marker. It then has DRBD's metadata only
    /// if it has a file system.
    pub is_foreign: bool,
    /// The disk state that is recorded in the volume's DRBD metadata.
    disk_state: DrbdDiskState,
    /// Whether the metadata records that this volume has writes that the peer's volume lacks.
    pub has_writes_peer_lacks: bool,
    /// Whether the metadata records that the peer's volume is outdated. DRBD then does not call the `fence-peer`
    /// handler.
    is_peer_outdated: bool,
    /// A primary cannot attach it. It works again when its resource goes down.
    pub is_broken: bool,
    /// The files of DRBD's handlers, which are on the host's own disk.
    pub has_disk_error_event: bool,
    pub has_split_brain_event: bool,
}

impl SimVolume {
    /// What changes when the volume is created or grown.
    #[cfg(test)]
    pub fn layout(self) -> (VolumeCreationStage, SizeMib, Option<SimFileSystem>) {
        (self.stage, self.size, self.file_system)
    }

    pub fn new(size: SizeMib) -> Self {
        Self {
            stage: VolumeCreationStage::Allocated,
            size,
            last_write_number: 0,
            file_system: None,
            is_foreign: false,
            disk_state: DrbdDiskState::Inconsistent,
            has_writes_peer_lacks: false,
            is_peer_outdated: false,
            is_broken: false,
            has_disk_error_event: false,
            has_split_brain_event: false,
        }
    }

    pub fn event_mut(&mut self, event: DrbdEvent) -> &mut bool {
        match event {
            DrbdEvent::DiskError => &mut self.has_disk_error_event,
            DrbdEvent::SplitBrain => &mut self.has_split_brain_event,
        }
    }
}

/// The state of a DRBD device that is up. It is lost when the host reboots.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SimDrbdDevice {
    pub is_primary: bool,
    pub allows_two_primaries: bool,
    pub is_suspended: bool,
    pub is_detached: bool,
    /// The state that the peer last reported, at `peer_heard_at_ms`. `None` if this device considers itself
    /// disconnected.
    peer: Option<DrbdPeer>,
    peer_heard_at_ms: u64,
    /// Whether the device is in DRBD's state `StandAlone`, in which it does not try to connect.
    is_standalone: bool,
    discards_data_on_connect: bool,
    sync_ends_at_ms: Option<u64>,
}

/// One end of a connection that is being established.
#[derive(Clone, Copy)]
struct DrbdEndpoint {
    device: SimDrbdDevice,
    volume: SimVolume,
}

impl DrbdEndpoint {
    /// Whether DRBD would resync from this end to the other.
    fn is_newer_than(self, peer: Self) -> bool {
        if self.volume.disk_state == DrbdDiskState::Inconsistent || self.device.is_detached {
            return false;
        }
        if peer.volume.disk_state == DrbdDiskState::Inconsistent {
            return true;
        }
        if self.volume.has_writes_peer_lacks && peer.volume.has_writes_peer_lacks {
            return peer.device.discards_data_on_connect && !self.device.discards_data_on_connect;
        }
        self.volume.has_writes_peer_lacks
    }

    /// Whether a resync must not overwrite this end. A primary without a usable disk has nothing to lose.
    fn is_primary_with_data(self) -> bool {
        self.device.is_primary && !self.device.is_detached && self.volume.disk_state != DrbdDiskState::Inconsistent
    }
}

impl Sim {
    /// The other host of the DRBD pair. `None` if `host` has no disk replica.
    pub(crate) fn drbd_peer(&self, host: usize) -> Option<usize> {
        let (.., disk) = self.spec.disks().next()?;
        disk.location.peer_of(&self.hosts[host].name).map(|peer| self.host_index(peer))
    }

    fn disk_state_on(&self, host: usize) -> DrbdDiskState {
        let hypervisor = &self.hosts[host].hypervisor;
        match (hypervisor.drbd, hypervisor.volume) {
            (Some(device), Some(volume)) if !device.is_detached => volume.disk_state,
            _ => DrbdDiskState::Diskless,
        }
    }

    fn is_disk_up_to_date(&self, host: usize) -> bool {
        self.disk_state_on(host) == DrbdDiskState::UpToDate
    }

    fn drbd_believes_connected(&self, host: usize) -> bool {
        self.hosts[host].hypervisor.drbd.is_some_and(|device| device.peer.is_some())
    }

    fn reachable_drbd_peer(&self, host: usize) -> Option<usize> {
        self.drbd_peer(host).filter(|peer| {
            let is_up = self.hosts[*peer].hypervisor.drbd.is_some_and(|replica| !replica.is_standalone);
            is_up
                && self.hosts[*peer].machine_paused_until_ms <= self.now_ms
                && self.can_reach(host, *peer)
                && self.can_reach(*peer, host)
        })
    }

    /// The DRBD peer of a host, if the two can reach each other and both consider themselves connected.
    fn connected_drbd_peer(&self, host: usize) -> Option<usize> {
        self.reachable_drbd_peer(host)
            .filter(|peer| self.drbd_believes_connected(host) && self.drbd_believes_connected(*peer))
    }

    fn update_drbd(&mut self, host: usize, update: impl FnOnce(&mut SimDrbdDevice, &mut SimVolume)) {
        let hypervisor = self.hypervisor_mut(host);
        if let Some((replica, volume)) = hypervisor.drbd.as_mut().zip(hypervisor.volume.as_mut()) {
            update(replica, volume);
        }
    }

    pub(super) fn drbd_status(&self, host: usize) -> Option<DrbdStatus> {
        let SimDrbdDevice { is_primary, allows_two_primaries, is_suspended, peer, is_standalone, .. } =
            self.hosts[host].hypervisor.drbd?;
        Some(DrbdStatus {
            is_primary,
            disk_state: self.disk_state_on(host),
            peer,
            is_standalone,
            is_suspended,
            allows_two_primaries,
        })
    }

    /// The sequence number of the newest write that a guest on this host would see. `None` if the guest cannot open its
    /// disk here.
    pub(super) fn newest_readable_write(&self, host: usize) -> Option<u64> {
        self.readable_volume(host).map(|volume| volume.last_write_number)
    }

    pub(super) fn readable_volume(&self, host: usize) -> Option<SimVolume> {
        if self.drbd_peer(host).is_none() {
            return self.guests.shared_volume;
        }
        if !self.drbd_status(host)?.is_primary {
            return None;
        }
        let source_host = [Some(host), self.connected_drbd_peer(host)]
            .into_iter()
            .flatten()
            .find(|host| self.is_disk_up_to_date(*host))?;
        self.hosts[source_host].hypervisor.volume
    }

    /// Stores a write of the guest on all up-to-date disk replicas. Returns whether DRBD acknowledges the write to the
    /// guest.
    pub(super) fn store_write(&mut self, host: usize, write: impl Fn(&mut SimVolume)) -> bool {
        let Some(drbd_status) = self.drbd_status(host) else {
            return self.guests.shared_volume.as_mut().map(write).is_some();
        };
        let peer = self.connected_drbd_peer(host);
        if drbd_status.is_suspended
            || drbd_status.peer.is_some() && peer.is_none()
            || self.newest_readable_write(host).is_none()
        {
            return false;
        }
        let up_to_date_hosts: Vec<_> =
            [Some(host), peer].into_iter().flatten().filter(|candidate| self.is_disk_up_to_date(*candidate)).collect();
        for host in &up_to_date_hosts {
            self.update_drbd(*host, |_, volume| {
                write(volume);
                volume.has_writes_peer_lacks |= up_to_date_hosts.len() == 1;
            });
        }
        true
    }

    pub(super) fn break_disk(&mut self, host: usize) {
        // Never break the last up-to-date disk replica, because the data would then be lost whatever hafen does.
        let is_pair_in_sync = self.connected_drbd_peer(host).is_some()
            && self.drbd_status(host).is_some_and(|device| device.is_in_sync());
        if is_pair_in_sync && self.newest_state().disks.values().all(|record| record.outdated_replicas.is_empty()) {
            self.fail_disk(host);
        }
    }

    pub(super) fn fail_disk(&mut self, host: usize) {
        self.update_drbd(host, |replica, volume| {
            replica.is_detached = true;
            volume.is_broken = true;
            volume.has_disk_error_event = true;
        });
        self.exchange_drbd_state(host);
    }

    /// Lets a host and its connected DRBD peer learn each other's role and disk state.
    fn exchange_drbd_state(&mut self, host: usize) {
        let Some(peer) = self.connected_drbd_peer(host) else { return };
        for (receiver, sender) in [(host, peer), (peer, host)] {
            let sender_state = self
                .drbd_status(sender)
                .map(|status| DrbdPeer { is_primary: status.is_primary, disk_state: status.disk_state });
            let now_ms = self.now_ms;
            self.update_drbd(receiver, |replica, _| {
                replica.peer = sender_state;
                replica.peer_heard_at_ms = now_ms;
            });
        }
    }

    /// Starts a resync from the peer, or completes one that is due.
    fn tick_resync(&mut self, host: usize, peer: usize) {
        let Some(source_volume) = self.hypervisor_mut(peer).volume else { return };
        let Some(device) = self.hypervisor_mut(host).drbd else { return };
        let now_ms = self.now_ms;
        let duration_ms = self.rng.range(100, 2_500);
        let Some(ends_at_ms) = device.sync_ends_at_ms else {
            return self.update_drbd(host, |replica, _| replica.sync_ends_at_ms = Some(now_ms + duration_ms));
        };
        if ends_at_ms > now_ms {
            return;
        }
        self.update_drbd(host, |replica, volume| {
            replica.sync_ends_at_ms = None;
            volume.last_write_number = source_volume.last_write_number;
            volume.file_system = source_volume.file_system;
            volume.disk_state = DrbdDiskState::UpToDate;
        });
        self.update_drbd(peer, |_, volume| {
            volume.has_writes_peer_lacks = false;
            volume.is_peer_outdated = false;
        });
    }

    /// Advances DRBD on a host by one tick: it resyncs, notices the loss of its peer, or connects to the peer.
    pub(super) fn tick_drbd(&mut self, host: usize) {
        let Some(own_device) = self.hypervisor_mut(host).drbd else { return };
        if let Some(peer) = self.connected_drbd_peer(host) {
            if self.is_disk_up_to_date(peer) && self.disk_state_on(host) == DrbdDiskState::Inconsistent {
                self.tick_resync(host, peer);
            }
            self.exchange_drbd_state(host);
        } else if own_device.peer.is_some() {
            if self.now_ms > own_device.peer_heard_at_ms + self.rng.range(500, 4_000) {
                self.handle_drbd_peer_loss(host);
            }
        } else if !own_device.is_standalone
            && let Some(peer) = self.reachable_drbd_peer(host)
            && self.hypervisor_mut(peer).drbd.is_some_and(|peer_device| peer_device.peer.is_none())
        {
            self.connect_drbd([host, peer]);
        }
    }

    fn handle_drbd_peer_loss(&mut self, host: usize) {
        // DRBD reads the fencing policy from the local disk. So a primary without a consistent disk neither blocks
        // writes nor runs the handler ("Not fencing peer, I'm not even Consistent myself").
        let suspends_io = self.is_disk_up_to_date(host)
            && self.drbd_status(host).is_some_and(|device| device.is_primary && device.is_peer_up_to_date());
        self.update_drbd(host, |replica, _| {
            replica.peer = None;
            replica.sync_ends_at_ms = None;
            replica.is_suspended |= suspends_io;
        });
        if suspends_io {
            self.begin_guest_task(host, GuestTaskKind::FencePeerHandler);
        }
    }

    /// Applies the exit code of the `fence-peer` handler.
    pub(super) fn apply_fence_peer_result(&mut self, host: usize, verdict: DrbdFencePeerVerdict) {
        if verdict == DrbdFencePeerVerdict::ResumeWrites
            && self.drbd_status(host).is_some_and(|device| device.peer.is_none())
        {
            self.update_drbd(host, |replica, volume| {
                replica.is_suspended = false;
                volume.is_peer_outdated = true;
            });
        }
    }

    fn drbd_endpoint(&self, host: usize) -> Option<DrbdEndpoint> {
        let hypervisor = &self.hosts[host].hypervisor;
        Some(DrbdEndpoint { device: hypervisor.drbd?, volume: hypervisor.volume? })
    }

    /// Simulates DRBD's handshake, which chooses the source of a resync, or refuses the connection.
    fn connect_drbd(&mut self, hosts: [usize; 2]) {
        let [Some(first), Some(second)] = hosts.map(|host| self.drbd_endpoint(host)) else { return };
        // The index in `hosts` of the host that has the newer data.
        let source_index =
            [first.is_newer_than(second), second.is_newer_than(first)].iter().position(|is_newer| *is_newer);
        let is_split_brain =
            source_index.is_none() && first.volume.has_writes_peer_lacks && second.volume.has_writes_peer_lacks;
        let overwrites_primary = source_index.is_some_and(|index| [second, first][index].is_primary_with_data());
        let is_refused = is_split_brain
            || overwrites_primary
            || first.device.allows_two_primaries != second.device.allows_two_primaries
            || (first.device.is_primary && second.device.is_primary && !first.device.allows_two_primaries);
        for (index, host) in hosts.into_iter().enumerate() {
            self.update_drbd(host, |replica, volume| {
                replica.is_standalone = is_refused;
                replica.discards_data_on_connect = false;
                volume.has_split_brain_event |= is_split_brain;
                if is_refused {
                    return;
                }
                replica.peer = Some(DrbdPeer { is_primary: false, disk_state: DrbdDiskState::Inconsistent });
                replica.is_suspended = false;
                if source_index == Some(1 - index) {
                    volume.disk_state = DrbdDiskState::Inconsistent;
                    volume.has_writes_peer_lacks = false;
                } else if volume.disk_state != DrbdDiskState::Inconsistent && !replica.is_detached {
                    volume.disk_state = DrbdDiskState::UpToDate;
                }
                volume.is_peer_outdated &= source_index == Some(index);
            });
        }
        self.exchange_drbd_state(hosts[0]);
    }

    pub(super) fn run_drbd_request(&mut self, host: usize, request: DrbdRequest) -> GuestResult {
        let replica = self.drbd_status(host);
        let peer = self.connected_drbd_peer(host);
        let is_used_by_guest = self.hypervisor_mut(host).qemu_process.is_some();
        match (request, replica) {
            (DrbdRequest::Format, None) => {
                if let Some(volume) = &mut self.hypervisor_mut(host).volume {
                    *volume = SimVolume { stage: volume.stage, ..SimVolume::new(volume.size) };
                }
            }
            (DrbdRequest::Up, None) => {
                self.hypervisor_mut(host).drbd = Some(SimDrbdDevice::default());
                self.update_drbd(host, |_, volume| {
                    volume.is_broken = false;
                    if volume.disk_state == DrbdDiskState::UpToDate && !volume.is_peer_outdated {
                        volume.disk_state = DrbdDiskState::Consistent;
                    }
                });
            }
            (DrbdRequest::Down, Some(_)) if !is_used_by_guest => {
                if let Some(peer) =
                    peer.filter(|peer| self.drbd_status(*peer).is_some_and(|peer_status| peer_status.is_primary))
                {
                    self.update_drbd(host, |replica, volume| {
                        if volume.disk_state == DrbdDiskState::UpToDate && !replica.is_detached {
                            volume.disk_state = DrbdDiskState::Outdated;
                        }
                    });
                    self.update_drbd(peer, |replica, _| replica.peer = None);
                }
                self.hypervisor_mut(host).drbd = None;
            }
            (DrbdRequest::Connect { discard }, Some(_)) => {
                self.update_drbd(host, |replica, _| {
                    replica.is_standalone = false;
                    replica.discards_data_on_connect = discard;
                });
            }
            (DrbdRequest::Disconnect, Some(device)) => {
                if device.is_primary && device.peer.is_some() {
                    self.handle_drbd_peer_loss(host);
                }
                self.update_drbd(host, |replica, _| {
                    replica.peer = None;
                    replica.is_standalone = true;
                    replica.discards_data_on_connect = false;
                });
            }
            (DrbdRequest::Promote { force }, Some(replica)) => self.promote_drbd(host, replica, force)?,
            (DrbdRequest::Demote, Some(replica)) if !is_used_by_guest && !replica.is_suspended => {
                self.update_drbd(host, |replica, _| replica.is_primary = false);
            }
            (DrbdRequest::AllowTwoPrimaries(allowed), Some(device))
                if allowed || !(device.is_primary && device.peer.is_some_and(|peer| peer.is_primary)) =>
            {
                for host in [Some(host), peer].into_iter().flatten() {
                    self.update_drbd(host, |replica, _| replica.allows_two_primaries = allowed);
                }
            }
            (DrbdRequest::ResumeWrites, Some(_)) => self.update_drbd(host, |replica, _| replica.is_suspended = false),
            (DrbdRequest::FailBlockedWrites, Some(_)) => {
                self.update_drbd(host, |replica, _| {
                    replica.is_detached = true;
                    replica.is_suspended = false;
                });
            }
            (DrbdRequest::Resize(_), Some(_)) => {}
            (DrbdRequest::Attach, Some(_))
                if !self.hypervisor_mut(host).volume.is_some_and(|volume| volume.is_broken) =>
            {
                self.update_drbd(host, |replica, volume| {
                    replica.is_detached = false;
                    volume.disk_state = DrbdDiskState::Inconsistent;
                    volume.has_writes_peer_lacks = false;
                });
            }
            _ => return Err(SimHostError::DrbdRefuses(request).into()),
        }
        self.exchange_drbd_state(host);
        Ok(())
    }

    /// Simulates `drbdadm primary`. Without a connected peer, real DRBD would ask the `fence-peer` handler; the
    /// simulation reads the handler's answer directly from the cluster state.
    fn promote_drbd(&mut self, host: usize, drbd_status: DrbdStatus, force: bool) -> GuestResult {
        let is_peer_recorded_as_behind =
            self.newest_state().disks.values().all(|record| record.is_peer_replica_outdated(&self.hosts[host].name));
        let has_data = match drbd_status.disk_state {
            DrbdDiskState::UpToDate => true,
            DrbdDiskState::Consistent => is_peer_recorded_as_behind || force,
            DrbdDiskState::Outdated | DrbdDiskState::Inconsistent => force || drbd_status.is_peer_up_to_date(),
            DrbdDiskState::Diskless => false,
        };
        let is_second_primary = drbd_status.peer.is_some_and(|peer| peer.is_primary);
        if !has_data
            || is_second_primary && !drbd_status.allows_two_primaries
            || drbd_status.peer.is_some() && self.connected_drbd_peer(host).is_none()
        {
            return Err(SimHostError::DrbdRefusesPromotion.into());
        }
        if is_second_primary {
            self.check_dual_primary_is_migration(host);
        }
        self.update_drbd(host, |own_device, volume| {
            own_device.is_primary = true;
            if !drbd_status.is_peer_up_to_date() {
                volume.disk_state = DrbdDiskState::UpToDate;
                volume.has_writes_peer_lacks = true;
                volume.is_peer_outdated = true;
            }
        });
        Ok(())
    }
}
