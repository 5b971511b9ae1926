//! Disks on two nodes: what DRBD is told, and when. `state::disks` has the rules about copies that are behind.

use super::{Cluster, Copy, Done, Drbd, RETRY, Replica, SETTLE, Stage, Unheard, Volume, Work, require};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::Disk;
use hafen_model::{DiskId, NodeId};
use hafen_state::{CopyIs, DiskReport, Refusal};
use std::time::Duration;

/// The answer to DRBD's handler, which runs when a primary has lost its peer. Writes wait for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The log says that the other copy is behind.
    GoOn,
    /// The handler must ask again: DRBD itself asks only once.
    NotYet,
    Never,
}

impl Verdict {
    pub fn ask(cluster: &dyn Cluster, node: &NodeId, disk: &DiskId) -> Self {
        let state = cluster.state();
        let Some(peer) = state.disks.get(disk).and_then(|record| record.place.peer_of(node)) else {
            return Self::NotYet;
        };
        if planted(Planted::BehindForgotten) {
            return Self::GoOn;
        }
        match cluster.report(disk, DiskReport::Behind(peer.clone())) {
            Ok(()) => Self::GoOn,
            // The guest stands still here, and the move may yet succeed.
            Err(Unheard::NoAnswer | Unheard::Refused(Refusal::WrongPhase { .. })) => Self::NotYet,
            Err(Unheard::Refused(_)) => Self::Never,
        }
    }
}

impl Work<'_> {
    /// The guest's pairs that have a copy on this node.
    pub(super) fn pairs_here(&self) -> Vec<Volume> {
        let state = self.cluster.state();
        let here = state.disks_of(self.name).filter(|(_, record)| record.place.peer_of(self.node).is_some());
        here.map(|(id, record)| Volume { id: id.clone(), record: record.clone() }).collect()
    }

    fn peer<'v>(&self, volume: &'v Volume) -> Result<&'v NodeId, String> {
        volume.record.place.peer_of(self.node).ok_or_else(|| format!("{} has no copy of it", self.node))
    }

    fn note_peer_behind(&self, volume: &Volume) -> Done {
        self.report(&volume.id, DiskReport::Behind(self.peer(volume)?.clone()))
    }

    fn replica(&self, volume: &Volume) -> Result<Replica, String> {
        self.host.replica(volume)?.ok_or_else(|| "DRBD does not have it".into())
    }

    /// Makes this node's copy the primary, and fills a new pair.
    pub(super) fn open_pair(&self, volume: &Volume, disk: &Disk, timeout: Duration) -> Done {
        let id = &volume.id;
        if !volume.record.made {
            self.begin_disk(id, disk)?;
        }
        self.until((timeout, RETRY), || {
            let replica = self.keep_up(&self.volume(id)?)?;
            self.promote(&self.volume(id)?, replica)
        })?;
        let volume = self.volume(id)?;
        let Some(size) = volume.record.size.filter(|_| !volume.record.made) else { return Ok(()) };
        // A peer with a volume that was made has said so before it connected, and then this is refused.
        self.report(id, DiskReport::Fills { size, percent: 0 })?;
        self.host.extend(&volume, size)?;
        self.host.drbd(&volume, Drbd::Resize(size))?;
        self.fill(&volume, disk, size)
    }

    /// The inner error may pass.
    fn promote(&self, volume: &Volume, replica: Replica) -> Result<Done, String> {
        let (record, peer) = (&volume.record, self.peer(volume)?);
        if replica.primary {
            return Ok(Ok(()));
        }
        if !record.made {
            // The peer has looked at its own volume before it says so. DRBD may have it from an earlier cluster.
            let (is, trouble) = record.copies.get(peer).map_or((CopyIs::Down, ""), |copy| (copy.is, &copy.trouble));
            if replica.peer.is_none() || is == CopyIs::Down {
                return Ok(Err(format!("a new disk needs {peer} too, which is not ready. {trouble}")));
            }
            self.report(&volume.id, DiskReport::Fills { size: record.size.unwrap_or_default(), percent: 0 })?;
            self.note_peer_behind(volume)?;
            return Ok(self.host.drbd(volume, Drbd::Promote { force: !replica.is_peer_current() }));
        }
        let usable = |copy: Copy| match copy {
            Copy::UpToDate => Ok(()),
            Copy::Consistent | Copy::Outdated if record.is_peer_behind(self.node) => Ok(()),
            Copy::Consistent | Copy::Outdated => Err(format!("the copy on {peer} may be newer, and does not connect")),
            Copy::Inconsistent | Copy::Diskless => Err("this copy is not whole".to_owned()),
        };
        if let Err(why) = usable(replica.copy) {
            return Ok(Err(why));
        }
        // This node has the only claim, so a peer that seems to be primary is off.
        let alone = replica.peer.is_none_or(|(primary, _)| primary);
        if alone || !replica.is_peer_current() {
            self.note_peer_behind(volume)?;
        }
        if !alone {
            return Ok(self.host.drbd(volume, Drbd::Promote { force: false }));
        }
        self.host.drbd(volume, Drbd::Disconnect)?;
        // A sync may have begun in between.
        let copy = self.replica(volume)?.copy;
        Ok(usable(copy).and_then(|()| self.host.drbd(volume, Drbd::Promote { force: copy == Copy::Outdated })))
    }

    /// Brings this node's copy up, and lets it connect.
    pub(super) fn keep_up(&self, volume: &Volume) -> Result<Replica, String> {
        let record = &volume.record;
        if !record.made
            && let Some((Stage::Made, size)) = self.own(volume)?
        {
            self.report(&volume.id, DiskReport::Made(size))?;
        }
        let doubt = record.behind.get(self.node).filter(|behind| behind.doubted).map(|behind| behind.note);
        let replica = match self.host.replica(volume)? {
            Some(replica) if replica.primary || doubt.is_none() && replica.copy != Copy::Diskless => replica,
            _ => {
                self.take_down(volume)?;
                if let Some(note) = doubt {
                    self.report(&volume.id, DiskReport::Wipes { note })?;
                    if self.own(volume)?.is_some() {
                        self.host.set_stage(volume, Stage::Begun)?;
                    }
                    self.report(&volume.id, DiskReport::Wiped { note })?;
                }
                self.bring_up(volume)?;
                self.replica(volume)?
            }
        };
        if replica.stands_alone {
            let discard = record.behind.contains_key(self.node) && record.peer_note(self.node).is_none();
            self.host.drbd(volume, Drbd::Connect { discard: discard && !replica.primary })?;
        }
        Ok(replica)
    }

    fn bring_up(&self, volume: &Volume) -> Done {
        let (id, record, found) = (&volume.id, &volume.record, self.own(volume)?);
        if record.made && found.is_none_or(|(stage, _)| stage == Stage::Begun) {
            if !record.behind.contains_key(self.node) {
                self.report(id, DiskReport::Behind(self.node.clone()))?;
            }
            let (state, peer) = (self.cluster.state(), self.peer(volume)?);
            let has_data = state.disks.get(id).is_some_and(|record| state.has_data(record, peer));
            require(has_data, || format!("this copy is missing; it is made anew when {peer} has the data"))?;
        }
        match found {
            Some((Stage::Formatted, _)) if record.made => self.host.set_stage(volume, Stage::Made)?,
            Some((Stage::Made | Stage::Formatted, _)) => {}
            Some((Stage::Begun, _)) | None => {
                let size = record.size.ok_or("nobody has begun to make it")?;
                if found.is_none() { self.host.make(volume, size) } else { self.host.extend(volume, size) }?;
                self.host.drbd(volume, Drbd::Format)?;
                self.host.set_stage(volume, Stage::Formatted)?;
            }
        }
        self.host.drbd(volume, Drbd::Up)
    }

    pub(super) fn take_down(&self, volume: &Volume) -> Done {
        match volume.record.place.is_pair() && self.host.replica(volume)?.is_some() {
            true => self.host.drbd(volume, Drbd::Down),
            false => Ok(()),
        }
    }

    /// Tells the log which copy is behind or has caught up. `replica` must be newer than `volume`.
    pub(super) fn compare_copies(&self, volume: &Volume, replica: Replica) -> Done {
        let (id, record, peer) = (&volume.id, &volume.record, self.peer(volume)?);
        if let Some(behind) = record.behind.get(peer).filter(|behind| !behind.doubted && replica.is_in_sync()) {
            return self.report(id, DiskReport::CaughtUp { node: peer.clone(), note: behind.note });
        }
        if !replica.primary || record.behind.contains_key(self.node) {
            return Ok(());
        }
        // DRBD calls no handler for a broken disk.
        if replica.copy == Copy::Diskless {
            self.report(id, DiskReport::Behind(self.node.clone()))
        } else if replica.suspended && replica.peer.is_none() {
            self.note_peer_behind(volume).and_then(|()| self.host.drbd(volume, Drbd::ResumeWrites))
        } else if !replica.is_peer_current() && !record.is_peer_behind(self.node) {
            self.note_peer_behind(volume)
        } else {
            Ok(())
        }
    }

    pub(super) fn abandon_suspended(&self) -> Done {
        for volume in self.pairs_here() {
            if self.host.replica(&volume)?.is_some_and(|replica| replica.suspended) {
                self.host.drbd(&volume, Drbd::Abandon)?;
            }
        }
        Ok(())
    }

    /// Demotes the copies of a guest whose process is gone.
    pub(super) fn close_pairs(&self) -> Done {
        self.pairs_here().iter().try_for_each(|volume| self.until((SETTLE, RETRY), || Ok(self.close(volume))))
    }

    pub(super) fn close(&self, volume: &Volume) -> Done {
        let Some(replica) = self.host.replica(volume)?.filter(|replica| replica.primary) else { return Ok(()) };
        if replica.suspended {
            self.host.drbd(volume, Drbd::Abandon)?;
        }
        self.host.drbd(volume, Drbd::Demote)?;
        if replica.allows_two {
            // The upkeep of both nodes repeats this until it works.
            self.forbid_two(volume).ok();
        }
        Ok(())
    }

    pub(super) fn forbid_two(&self, volume: &Volume) -> Done {
        if planted(Planted::TwoPrimariesLeft) {
            return Ok(());
        }
        self.host.drbd(volume, Drbd::AllowTwo(false)).map_err(|why| format!("two primaries are still allowed: {why}"))
    }

    /// Takes this node's copies down before its host goes, so that the other node's writes do not wait for a time-out.
    pub fn leave(&self) -> Done {
        self.pairs_here().iter().try_for_each(|volume| self.take_down(volume))
    }
}
