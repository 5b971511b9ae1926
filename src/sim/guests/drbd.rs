//! DRBD 8.4 on two simulated hosts, with `fencing resource-and-stonith`.

use super::disk;
use super::tasks::Job;
use crate::world::Sim;
use hafen_guest::{Copy, Done, Drbd, Replica, Stage, Verdict};
use hafen_model::spec::guest::Size;

/// A volume.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stored {
    pub stage: Stage,
    pub size: Size,
    /// Its last write.
    pub has: u64,
    /// What its metadata says.
    copy: Copy,
    /// It has writes that the other copy lacks, and knows that.
    is_ahead: bool,
    /// It knows that the other copy is outdated, so DRBD calls no handler.
    has_outdated: bool,
}

impl Stored {
    pub fn new(size: Size) -> Self {
        Self { stage: Stage::Begun, size, has: 0, copy: Copy::Inconsistent, is_ahead: false, has_outdated: false }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Attached {
    pub primary: bool,
    pub allows_two: bool,
    pub suspended: bool,
    pub is_detached: bool,
    /// Whether the peer is primary, and its copy, as last reported at the time `heard`.
    peer: Option<(bool, Copy)>,
    heard: u64,
    stands_alone: bool,
    discards: bool,
    synced_at: Option<u64>,
}

impl Sim {
    pub(super) fn peer_of_pair(&self, host: usize) -> Option<usize> {
        let place = &self.spec.guests.all.values().next()?.disks.get(&disk())?.place;
        place.peer_of(&self.hosts[host].name).map(|peer| self.host_of(peer))
    }

    fn copy_on(&self, host: usize) -> Copy {
        let here = &self.hosts[host].hypervisor;
        here.volume.filter(|_| here.replica.is_some_and(|it| !it.is_detached)).map_or(Copy::Diskless, |it| it.copy)
    }

    fn reaches_peer(&self, host: usize) -> Option<usize> {
        self.peer_of_pair(host).filter(|peer| {
            let is_up = self.hosts[*peer].hypervisor.replica.is_some_and(|replica| !replica.stands_alone);
            is_up && self.hosts[*peer].paused_until <= self.now && self.linked(host, *peer) && self.linked(*peer, host)
        })
    }

    /// The peer, if both believe that they are connected, and are.
    fn connected(&self, host: usize) -> Option<usize> {
        let believes = |host: usize| self.hosts[host].hypervisor.replica.is_some_and(|it| it.peer.is_some());
        self.reaches_peer(host).filter(|peer| believes(host) && believes(*peer))
    }

    fn change(&mut self, host: usize, change: impl FnOnce(&mut Attached, &mut Stored)) {
        let here = self.hypervisor(host);
        if let Some((replica, volume)) = here.replica.as_mut().zip(here.volume.as_mut()) {
            change(replica, volume);
        }
    }

    pub(super) fn replica(&self, host: usize) -> Option<Replica> {
        let Attached { primary, allows_two, suspended, peer, stands_alone, .. } = self.hosts[host].hypervisor.replica?;
        Some(Replica { primary, copy: self.copy_on(host), peer, stands_alone, suspended, allows_two })
    }

    /// The last write that a guest on this host would read. None: it cannot open its disk.
    pub(super) fn readable(&self, host: usize) -> Option<u64> {
        if self.peer_of_pair(host).is_none() {
            return self.guests.shared.map(|volume| volume.has);
        }
        let is_whole = |host: &usize| self.copy_on(*host) == Copy::UpToDate;
        let from = [Some(host), self.connected(host)].into_iter().flatten().find(is_whole)?;
        self.hosts[from].hypervisor.volume.filter(|_| self.replica(host).is_some_and(|it| it.primary)).map(|it| it.has)
    }

    /// Whether the write is acknowledged.
    pub(super) fn store(&mut self, host: usize, write: u64) -> bool {
        let Some(replica) = self.replica(host) else {
            return self.guests.shared.as_mut().map(|volume| volume.has = write).is_some();
        };
        let peer = self.connected(host);
        if replica.suspended || replica.peer.is_some() && peer.is_none() || self.readable(host).is_none() {
            return false;
        }
        let whole: Vec<_> =
            [Some(host), peer].into_iter().flatten().filter(|it| self.copy_on(*it) == Copy::UpToDate).collect();
        for host in &whole {
            self.change(*host, |_, volume| {
                (volume.has, volume.is_ahead) = (write, volume.is_ahead || whole.len() == 1)
            });
        }
        true
    }

    pub(super) fn break_disk(&mut self, host: usize) {
        // With the last whole copy the data would be lost, whatever hafen does.
        let in_sync = self.connected(host).is_some() && self.replica(host).is_some_and(|it| it.is_in_sync());
        if in_sync && self.newest().disks.values().all(|record| record.behind.is_empty()) {
            self.change(host, |replica, _| replica.is_detached = true);
            self.exchange(host);
        }
    }

    /// Both nodes learn each other's state.
    fn exchange(&mut self, host: usize) {
        let Some(peer) = self.connected(host) else { return };
        for (one, other) in [(host, peer), (peer, host)] {
            let (its, now) = (self.replica(other).map(|it| (it.primary, it.copy)), self.now);
            self.change(one, |replica, _| (replica.peer, replica.heard) = (its, now));
        }
    }

    pub(super) fn tick_drbd(&mut self, host: usize) {
        let Some(own) = self.hypervisor(host).replica else { return };
        if let Some(peer) = self.connected(host) {
            let source = self.hypervisor(peer).volume.filter(|_| self.copy_on(peer) == Copy::UpToDate);
            if let Some(source) = source.filter(|_| self.copy_on(host) == Copy::Inconsistent) {
                let (now, takes) = (self.now, self.rng.range(100, 2_500));
                self.change(host, |replica, _| _ = replica.synced_at.get_or_insert(now + takes));
                if own.synced_at.is_some_and(|at| at <= now) {
                    self.change(host, |replica, volume| {
                        (replica.synced_at, volume.has, volume.copy) = (None, source.has, Copy::UpToDate);
                    });
                    self.change(peer, |_, volume| (volume.is_ahead, volume.has_outdated) = (false, false));
                }
            }
            self.exchange(host);
        } else if own.peer.is_some() {
            if self.now > own.heard + self.rng.range(500, 4_000) {
                self.lose_peer(host);
            }
        } else if let Some(peer) = self.reaches_peer(host).filter(|_| !own.stands_alone)
            && self.hypervisor(peer).replica.is_some_and(|its| its.peer.is_none())
        {
            self.connect([host, peer]);
        }
    }

    fn lose_peer(&mut self, host: usize) {
        let freezes = self.replica(host).is_some_and(|it| it.primary && it.is_peer_current());
        self.change(host, |replica, _| {
            (replica.peer, replica.synced_at, replica.suspended) = (None, None, replica.suspended || freezes);
        });
        if freezes {
            self.begin_task(host, Job::Handler);
        }
    }

    /// The handler has ended.
    pub(super) fn take_verdict(&mut self, host: usize, verdict: Verdict) {
        if verdict == Verdict::GoOn && self.replica(host).is_some_and(|it| it.peer.is_none()) {
            self.change(host, |replica, volume| (replica.suspended, volume.has_outdated) = (false, true));
        }
    }

    fn connect(&mut self, ends: [usize; 2]) {
        let both = ends.map(|host| self.hosts[host].hypervisor.replica.zip(self.hosts[host].hypervisor.volume));
        let [Some(one), Some(other)] = both else { return };
        let is_newer =
            |(own, mine): (Attached, Stored), (its, theirs): (Attached, Stored)| match (mine.is_ahead, theirs.is_ahead)
            {
                _ if mine.copy == Copy::Inconsistent || own.is_detached => false,
                _ if theirs.copy == Copy::Inconsistent => true,
                (true, true) => its.discards && !own.discards,
                (ahead, _) => ahead,
            };
        let source = [is_newer(one, other), is_newer(other, one)].iter().position(|is| *is);
        let is_split = source.is_none() && one.1.is_ahead && other.1.is_ahead;
        // A primary without a disk has no copy that a sync could overwrite.
        let overwrites = source.map(|at| [other, one][at]).is_some_and(|(replica, volume)| {
            replica.primary && !replica.is_detached && volume.copy != Copy::Inconsistent
        });
        let refused = is_split
            || overwrites
            || one.0.allows_two != other.0.allows_two
            || one.0.primary && other.0.primary && !one.0.allows_two;
        for (at, host) in ends.into_iter().enumerate() {
            self.change(host, |replica, volume| {
                (replica.stands_alone, replica.discards) = (refused, false);
                if refused {
                    return;
                }
                (replica.peer, replica.suspended) = (Some((false, Copy::Inconsistent)), false);
                if source == Some(1 - at) {
                    (volume.copy, volume.is_ahead) = (Copy::Inconsistent, false);
                } else if volume.copy != Copy::Inconsistent && !replica.is_detached {
                    volume.copy = Copy::UpToDate;
                }
                volume.has_outdated &= source == Some(at);
            });
        }
        self.exchange(ends[0]);
    }

    pub(super) fn tell_drbd(&mut self, host: usize, request: Drbd) -> Done {
        let (replica, peer) = (self.replica(host), self.connected(host));
        let in_use = self.hypervisor(host).process.is_some();
        match (request, replica) {
            (Drbd::Format, None) => {
                self.hypervisor(host)
                    .volume
                    .iter_mut()
                    .for_each(|it| *it = Stored { stage: it.stage, ..Stored::new(it.size) });
            }
            (Drbd::Up, None) => {
                self.hypervisor(host).replica = Some(Attached::default());
                self.change(host, |_, volume| {
                    if volume.copy == Copy::UpToDate && !volume.has_outdated {
                        volume.copy = Copy::Consistent;
                    }
                });
            }
            (Drbd::Down, Some(_)) if !in_use => {
                if let Some(peer) = peer.filter(|peer| self.replica(*peer).is_some_and(|its| its.primary)) {
                    self.change(host, |replica, volume| {
                        if volume.copy == Copy::UpToDate && !replica.is_detached {
                            volume.copy = Copy::Outdated;
                        }
                    });
                    self.change(peer, |replica, _| replica.peer = None);
                }
                self.hypervisor(host).replica = None;
            }
            (Drbd::Connect { discard }, Some(_)) => {
                self.change(host, |replica, _| (replica.stands_alone, replica.discards) = (false, discard));
            }
            (Drbd::Disconnect, Some(_)) => {
                self.change(host, |replica, _| {
                    (replica.peer, replica.stands_alone, replica.discards) = (None, true, false)
                });
            }
            (Drbd::Promote { force }, Some(replica)) => self.promote(host, replica, force)?,
            (Drbd::Demote, Some(replica)) if !in_use && !replica.suspended => {
                self.change(host, |replica, _| replica.primary = false);
            }
            (Drbd::AllowTwo(allowed), Some(it)) if allowed || !(it.primary && it.peer.is_some_and(|(its, _)| its)) => {
                for host in [Some(host), peer].into_iter().flatten() {
                    self.change(host, |replica, _| replica.allows_two = allowed);
                }
            }
            (Drbd::ResumeWrites, Some(_)) => self.change(host, |replica, _| replica.suspended = false),
            (Drbd::Abandon, Some(_)) => {
                self.change(host, |replica, _| (replica.is_detached, replica.suspended) = (true, false));
            }
            (Drbd::Resize(_), Some(_)) => {}
            _ => return Err(format!("DRBD refuses {request:?}")),
        }
        self.exchange(host);
        Ok(())
    }

    /// Without a peer, DRBD's handler decides. It would answer as the log does.
    fn promote(&mut self, host: usize, replica: Replica, force: bool) -> Done {
        let is_noted = self.newest().disks.values().all(|record| record.is_peer_behind(&self.hosts[host].name));
        let has_data = match replica.copy {
            Copy::UpToDate => true,
            Copy::Consistent => is_noted || force,
            Copy::Outdated | Copy::Inconsistent => force || replica.is_peer_current(),
            Copy::Diskless => false,
        };
        let is_second = replica.peer.is_some_and(|(primary, _)| primary);
        if !has_data || is_second && !replica.allows_two || replica.peer.is_some() && self.connected(host).is_none() {
            return Err("DRBD refuses to promote".into());
        }
        if is_second {
            self.check_two_primaries(host);
        }
        self.change(host, |own, volume| {
            own.primary = true;
            if !replica.is_peer_current() {
                (volume.copy, volume.is_ahead, volume.has_outdated) = (Copy::UpToDate, true, true);
            }
        });
        Ok(())
    }
}
