//! DRBD 8.4 on two simulated hosts, with `fencing resource-and-stonith`.

use super::disk_id;
use super::tasks::GuestTaskKind;
use crate::world::Sim;
use hafen_guest::{DrbdDiskState, DrbdRequest, DrbdStatus, FencePeerVerdict, GuestResult, VolumeStage};
use hafen_model::spec::guest::SizeMib;

/// A volume.
#[derive(Debug, Clone, Copy)]
pub(super) struct SimVolume {
    pub stage: VolumeStage,
    pub size: SizeMib,
    /// Its last write.
    pub last_write: u64,
    /// What its metadata says.
    disk_state: DrbdDiskState,
    /// It has writes that the other copy lacks, and knows that.
    is_ahead: bool,
    /// It knows that the other copy is outdated, so DRBD calls no handler.
    is_peer_outdated: bool,
}

impl SimVolume {
    pub fn new(size: SizeMib) -> Self {
        Self {
            stage: VolumeStage::Allocated,
            size,
            last_write: 0,
            disk_state: DrbdDiskState::Inconsistent,
            is_ahead: false,
            is_peer_outdated: false,
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SimDrbdDevice {
    pub is_primary: bool,
    pub allows_two_primaries: bool,
    pub is_suspended: bool,
    pub is_detached: bool,
    /// Whether the peer is primary, and its copy, as last reported at the time `heard`.
    peer: Option<(bool, DrbdDiskState)>,
    peer_heard_at: u64,
    is_standalone: bool,
    discards_data: bool,
    sync_ends_at: Option<u64>,
}

impl Sim {
    pub(super) fn drbd_peer(&self, host: usize) -> Option<usize> {
        let storage = &self.spec.guests.all.values().next()?.disks.get(&disk_id())?.location;
        storage.peer_of(&self.hosts[host].name).map(|peer| self.host_index(peer))
    }

    fn disk_state_on(&self, host: usize) -> DrbdDiskState {
        let hypervisor = &self.hosts[host].hypervisor;
        hypervisor
            .volume
            .filter(|_| hypervisor.drbd.is_some_and(|device| !device.is_detached))
            .map_or(DrbdDiskState::Diskless, |device| device.disk_state)
    }

    fn reachable_peer(&self, host: usize) -> Option<usize> {
        self.drbd_peer(host).filter(|peer| {
            let is_up = self.hosts[*peer].hypervisor.drbd.is_some_and(|replica| !replica.is_standalone);
            is_up
                && self.hosts[*peer].paused_until <= self.now
                && self.can_reach(host, *peer)
                && self.can_reach(*peer, host)
        })
    }

    /// The peer, if both believe that they are connected, and are.
    fn connected_peer(&self, host: usize) -> Option<usize> {
        let believes_connected =
            |host: usize| self.hosts[host].hypervisor.drbd.is_some_and(|device| device.peer.is_some());
        self.reachable_peer(host).filter(|peer| believes_connected(host) && believes_connected(*peer))
    }

    fn update_drbd(&mut self, host: usize, update: impl FnOnce(&mut SimDrbdDevice, &mut SimVolume)) {
        let hypervisor = self.hypervisor(host);
        if let Some((replica, volume)) = hypervisor.drbd.as_mut().zip(hypervisor.volume.as_mut()) {
            update(replica, volume);
        }
    }

    pub(super) fn drbd_status(&self, host: usize) -> Option<DrbdStatus> {
        let SimDrbdDevice { is_primary: primary, allows_two_primaries, is_suspended, peer, is_standalone, .. } =
            self.hosts[host].hypervisor.drbd?;
        Some(DrbdStatus {
            is_primary: primary,
            disk_state: self.disk_state_on(host),
            peer,
            is_standalone,
            is_suspended,
            allows_two_primaries,
        })
    }

    /// The last write that a guest on this host would read. None: it cannot open its disk.
    pub(super) fn readable_write(&self, host: usize) -> Option<u64> {
        if self.drbd_peer(host).is_none() {
            return self.guests.shared_volume.map(|volume| volume.last_write);
        }
        let is_up_to_date = |host: &usize| self.disk_state_on(*host) == DrbdDiskState::UpToDate;
        let source = [Some(host), self.connected_peer(host)].into_iter().flatten().find(is_up_to_date)?;
        self.hosts[source]
            .hypervisor
            .volume
            .filter(|_| self.drbd_status(host).is_some_and(|device| device.is_primary))
            .map(|device| device.last_write)
    }

    /// Whether the write is acknowledged.
    pub(super) fn store_write(&mut self, host: usize, write: u64) -> bool {
        let Some(replica) = self.drbd_status(host) else {
            return self.guests.shared_volume.as_mut().map(|volume| volume.last_write = write).is_some();
        };
        let peer = self.connected_peer(host);
        if replica.is_suspended || replica.peer.is_some() && peer.is_none() || self.readable_write(host).is_none() {
            return false;
        }
        let up_to_date_hosts: Vec<_> = [Some(host), peer]
            .into_iter()
            .flatten()
            .filter(|candidate| self.disk_state_on(*candidate) == DrbdDiskState::UpToDate)
            .collect();
        for host in &up_to_date_hosts {
            self.update_drbd(*host, |_, volume| {
                (volume.last_write, volume.is_ahead) = (write, volume.is_ahead || up_to_date_hosts.len() == 1)
            });
        }
        true
    }

    pub(super) fn break_disk(&mut self, host: usize) {
        // With the last whole copy the data would be lost, whatever hafen does.
        let in_sync =
            self.connected_peer(host).is_some() && self.drbd_status(host).is_some_and(|device| device.is_in_sync());
        if in_sync && self.newest_state().disks.values().all(|record| record.behind.is_empty()) {
            self.update_drbd(host, |replica, _| replica.is_detached = true);
            self.exchange_drbd_state(host);
        }
    }

    /// Both nodes learn each other's state.
    fn exchange_drbd_state(&mut self, host: usize) {
        let Some(peer) = self.connected_peer(host) else { return };
        for (receiver, sender) in [(host, peer), (peer, host)] {
            let (sender_state, now) =
                (self.drbd_status(sender).map(|device| (device.is_primary, device.disk_state)), self.now);
            self.update_drbd(receiver, |replica, _| (replica.peer, replica.peer_heard_at) = (sender_state, now));
        }
    }

    pub(super) fn tick_drbd(&mut self, host: usize) {
        let Some(own_device) = self.hypervisor(host).drbd else { return };
        if let Some(peer) = self.connected_peer(host) {
            let source = self.hypervisor(peer).volume.filter(|_| self.disk_state_on(peer) == DrbdDiskState::UpToDate);
            if let Some(source) = source.filter(|_| self.disk_state_on(host) == DrbdDiskState::Inconsistent) {
                let (now, duration_ms) = (self.now, self.rng.range(100, 2_500));
                self.update_drbd(host, |replica, _| _ = replica.sync_ends_at.get_or_insert(now + duration_ms));
                if own_device.sync_ends_at.is_some_and(|at| at <= now) {
                    self.update_drbd(host, |replica, volume| {
                        (replica.sync_ends_at, volume.last_write, volume.disk_state) =
                            (None, source.last_write, DrbdDiskState::UpToDate);
                    });
                    self.update_drbd(peer, |_, volume| (volume.is_ahead, volume.is_peer_outdated) = (false, false));
                }
            }
            self.exchange_drbd_state(host);
        } else if own_device.peer.is_some() {
            if self.now > own_device.peer_heard_at + self.rng.range(500, 4_000) {
                self.lose_peer(host);
            }
        } else if let Some(peer) = self.reachable_peer(host).filter(|_| !own_device.is_standalone)
            && self.hypervisor(peer).drbd.is_some_and(|peer_device| peer_device.peer.is_none())
        {
            self.connect_drbd([host, peer]);
        }
    }

    fn lose_peer(&mut self, host: usize) {
        let freezes = self.drbd_status(host).is_some_and(|device| device.is_primary && device.is_peer_up_to_date());
        self.update_drbd(host, |replica, _| {
            (replica.peer, replica.sync_ends_at, replica.is_suspended) = (None, None, replica.is_suspended || freezes);
        });
        if freezes {
            self.begin_task(host, GuestTaskKind::FencePeerHandler);
        }
    }

    /// The handler has ended.
    pub(super) fn apply_handler_verdict(&mut self, host: usize, verdict: FencePeerVerdict) {
        if verdict == FencePeerVerdict::ResumeWrites
            && self.drbd_status(host).is_some_and(|device| device.peer.is_none())
        {
            self.update_drbd(host, |replica, volume| (replica.is_suspended, volume.is_peer_outdated) = (false, true));
        }
    }

    fn connect_drbd(&mut self, ends: [usize; 2]) {
        let states = ends.map(|host| self.hosts[host].hypervisor.drbd.zip(self.hosts[host].hypervisor.volume));
        let [Some(first), Some(second)] = states else { return };
        let is_newer = |(own_device, own_volume): (SimDrbdDevice, SimVolume),
                        (peer_device, peer_volume): (SimDrbdDevice, SimVolume)| match (
            own_volume.is_ahead,
            peer_volume.is_ahead,
        ) {
            _ if own_volume.disk_state == DrbdDiskState::Inconsistent || own_device.is_detached => false,
            _ if peer_volume.disk_state == DrbdDiskState::Inconsistent => true,
            (true, true) => peer_device.discards_data && !own_device.discards_data,
            (is_ahead, _) => is_ahead,
        };
        let source = [is_newer(first, second), is_newer(second, first)].iter().position(|newer| *newer);
        let is_split = source.is_none() && first.1.is_ahead && second.1.is_ahead;
        // A primary without a disk has no copy that a sync could overwrite.
        let overwrites_primary = source.map(|index| [second, first][index]).is_some_and(|(replica, volume)| {
            replica.is_primary && !replica.is_detached && volume.disk_state != DrbdDiskState::Inconsistent
        });
        let is_refused = is_split
            || overwrites_primary
            || first.0.allows_two_primaries != second.0.allows_two_primaries
            || first.0.is_primary && second.0.is_primary && !first.0.allows_two_primaries;
        for (index, host) in ends.into_iter().enumerate() {
            self.update_drbd(host, |replica, volume| {
                (replica.is_standalone, replica.discards_data) = (is_refused, false);
                if is_refused {
                    return;
                }
                (replica.peer, replica.is_suspended) = (Some((false, DrbdDiskState::Inconsistent)), false);
                if source == Some(1 - index) {
                    (volume.disk_state, volume.is_ahead) = (DrbdDiskState::Inconsistent, false);
                } else if volume.disk_state != DrbdDiskState::Inconsistent && !replica.is_detached {
                    volume.disk_state = DrbdDiskState::UpToDate;
                }
                volume.is_peer_outdated &= source == Some(index);
            });
        }
        self.exchange_drbd_state(ends[0]);
    }

    pub(super) fn run_drbd_request(&mut self, host: usize, request: DrbdRequest) -> GuestResult {
        let (replica, peer) = (self.drbd_status(host), self.connected_peer(host));
        let in_use = self.hypervisor(host).process.is_some();
        match (request, replica) {
            (DrbdRequest::Format, None) => {
                self.hypervisor(host)
                    .volume
                    .iter_mut()
                    .for_each(|volume| *volume = SimVolume { stage: volume.stage, ..SimVolume::new(volume.size) });
            }
            (DrbdRequest::Up, None) => {
                self.hypervisor(host).drbd = Some(SimDrbdDevice::default());
                self.update_drbd(host, |_, volume| {
                    if volume.disk_state == DrbdDiskState::UpToDate && !volume.is_peer_outdated {
                        volume.disk_state = DrbdDiskState::Consistent;
                    }
                });
            }
            (DrbdRequest::Down, Some(_)) if !in_use => {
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
                self.hypervisor(host).drbd = None;
            }
            (DrbdRequest::Connect { discard }, Some(_)) => {
                self.update_drbd(host, |replica, _| (replica.is_standalone, replica.discards_data) = (false, discard));
            }
            (DrbdRequest::Disconnect, Some(_)) => {
                self.update_drbd(host, |replica, _| {
                    (replica.peer, replica.is_standalone, replica.discards_data) = (None, true, false)
                });
            }
            (DrbdRequest::Promote { force }, Some(replica)) => self.promote_drbd(host, replica, force)?,
            (DrbdRequest::Demote, Some(replica)) if !in_use && !replica.is_suspended => {
                self.update_drbd(host, |replica, _| replica.is_primary = false);
            }
            (DrbdRequest::AllowTwo(allowed), Some(device))
                if allowed
                    || !(device.is_primary && device.peer.is_some_and(|(is_peer_primary, _)| is_peer_primary)) =>
            {
                for host in [Some(host), peer].into_iter().flatten() {
                    self.update_drbd(host, |replica, _| replica.allows_two_primaries = allowed);
                }
            }
            (DrbdRequest::ResumeWrites, Some(_)) => self.update_drbd(host, |replica, _| replica.is_suspended = false),
            (DrbdRequest::Abandon, Some(_)) => {
                self.update_drbd(host, |replica, _| (replica.is_detached, replica.is_suspended) = (true, false));
            }
            (DrbdRequest::Resize(_), Some(_)) => {}
            _ => return Err(format!("DRBD refuses {request:?}")),
        }
        self.exchange_drbd_state(host);
        Ok(())
    }

    /// Without a peer, DRBD's handler decides. It would answer as the log does.
    fn promote_drbd(&mut self, host: usize, replica: DrbdStatus, force: bool) -> GuestResult {
        let is_peer_noted_behind =
            self.newest_state().disks.values().all(|record| record.is_peer_behind(&self.hosts[host].name));
        let has_data = match replica.disk_state {
            DrbdDiskState::UpToDate => true,
            DrbdDiskState::Consistent => is_peer_noted_behind || force,
            DrbdDiskState::Outdated | DrbdDiskState::Inconsistent => force || replica.is_peer_up_to_date(),
            DrbdDiskState::Diskless => false,
        };
        let is_second_primary = replica.peer.is_some_and(|(primary, _)| primary);
        if !has_data
            || is_second_primary && !replica.allows_two_primaries
            || replica.peer.is_some() && self.connected_peer(host).is_none()
        {
            return Err("DRBD refuses to promote".into());
        }
        if is_second_primary {
            self.check_two_primaries(host);
        }
        self.update_drbd(host, |own_device, volume| {
            own_device.is_primary = true;
            if !replica.is_peer_up_to_date() {
                (volume.disk_state, volume.is_ahead, volume.is_peer_outdated) = (DrbdDiskState::UpToDate, true, true);
            }
        });
        Ok(())
    }
}
