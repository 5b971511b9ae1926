//! Compares a guest and its disks with the log between actions, and puts right what differs.

use super::{Copy, Done, Libvirt, Move, Volume, Work};
use hafen_model::spec::guest::Guest;
use hafen_state::{Claim, CopyIs, DiskReport, State};
use std::time::Duration;

/// The pause while something is not as it should be.
const SOON: Duration = Duration::from_secs(1);
/// The pause while something can change without a word in the log: a pair, or a process that comes late.
const LATER: Duration = Duration::from_secs(5);

impl Work<'_> {
    /// Returns the pause until the next round. None: only a change in the log needs one.
    pub fn keep(&self) -> Option<Duration> {
        let state = self.cluster.state();
        if state.is_hands_off(self.name, self.node) {
            return None;
        }
        let of_guest = state.guest(self.name).and_then(|guest| self.keep_guest(&state, guest).unwrap_or(Some(SOON)));
        let volumes = state.disks_of(self.name).map(|(id, record)| Volume { id: id.clone(), record: record.clone() });
        volumes.filter_map(|volume| self.keep_disk(&state, &volume)).chain(of_guest).min()
    }

    fn keep_guest(&self, state: &State, guest: &Guest) -> Result<Option<Duration>, String> {
        let Some(claim) = state.claim_on(self.name, self.node) else {
            if !self.host.is_marked()? {
                return Ok(None);
            }
            if self.host.runs(guest)? && self.host.stands_still(guest)? {
                self.end(guest)?;
            }
            return Ok(Some(LATER));
        };
        if !claim.is_running() {
            return Ok(None);
        }
        // The log says that the guest is here, so a move that is known has failed.
        if let Some((_, last)) = self.host.last_move()? {
            // A transfer can outlive its `virsh`. If none runs, this fails.
            self.host.libvirt(guest, Libvirt::AbortMove).ok();
            if last == Move::Running {
                return Ok(Some(SOON));
            }
            if self.host.stands_still(guest)? {
                self.host.libvirt(guest, Libvirt::Resume)?;
            }
            self.host.forget_move()?;
        }
        // Somebody has moved it here by hand, after an arrival had failed.
        if self.host.is_marked()? && !self.host.stands_still(guest)? {
            self.host.mark(false)?;
        }
        self.host.libvirt(guest, Libvirt::Undefine).map(|()| None)
    }

    fn keep_disk(&self, state: &State, volume: &Volume) -> Option<Duration> {
        let (id, record) = (&volume.id, &volume.record);
        let has_copy = record.place.peer_of(self.node).is_some() && (record.size.is_some() || record.adopted);
        let is_wanted = record.kept_since_ms.is_none() || state.is_in_use(id);
        let (mut is, mut pause) = (CopyIs::Down, None);
        let done = if record.doomed.contains(self.node) {
            self.destroy(volume)
        } else if has_copy && is_wanted {
            self.keep_copy(state, volume, (&mut is, &mut pause))
        } else if has_copy {
            self.take_down(volume)
        } else {
            self.grow_under_guest(state, volume)
        };
        let trouble = done.err().unwrap_or_default();
        let pause = if trouble.is_empty() { pause } else { pause.or(Some(LATER)) };
        let boot = state.nodes.get(self.node).map(|node| &node.incarnation.boot);
        let is_news = match record.copies.get(self.node).filter(|copy| Some(&copy.boot) == boot) {
            // A kept disk stays as it was last seen, so that it can be planned for when its document returns.
            Some(copy) => copy.trouble != trouble || is_wanted && copy.is != is,
            None => !trouble.is_empty() || has_copy && is_wanted,
        };
        if is_news && self.report(id, DiskReport::Copy { is, trouble }).is_err() {
            return Some(SOON);
        }
        pause
    }

    fn keep_copy(&self, state: &State, volume: &Volume, (is, pause): (&mut CopyIs, &mut Option<Duration>)) -> Done {
        let (record, replica) = (&volume.record, self.keep_up(volume)?);
        *is = match replica.copy {
            Copy::UpToDate => CopyIs::Current,
            Copy::Consistent | Copy::Outdated => CopyIs::Unsure,
            Copy::Inconsistent => CopyIs::Partial,
            Copy::Diskless => CopyIs::Down,
        };
        let is_calm = replica.is_in_sync() && !replica.allows_two && record.behind.is_empty();
        *pause = Some(if is_calm { LATER } else { SOON });
        if state.claim_on(self.name, self.node).is_none() && replica.primary {
            return self.close(volume);
        }
        if state.is_moving(self.name) {
            return Ok(());
        }
        // Both are tried, because either may be what the other waits for.
        let two = if replica.allows_two { self.forbid_two(volume) } else { Ok(()) };
        self.compare_copies(volume, replica).and(two)?;
        // DRBD's metadata lies at the end of the volume, and only the guest's node moves it.
        let grows = replica.is_in_sync() && state.is_in_use(&volume.id);
        if let Some(size) = self.larger_size(volume).filter(|_| grows).or(record.size.filter(|_| !record.made)) {
            self.host.extend(volume, size)?;
        }
        self.grow_under_guest(state, volume)
    }

    fn grow_under_guest(&self, state: &State, volume: &Volume) -> Done {
        let runs = state.claim_on(self.name, self.node).is_some_and(Claim::is_running) && state.is_in_use(&volume.id);
        match state.guest(self.name).filter(|_| runs) {
            Some(guest) => self.grow(volume, Some(guest)),
            None => Ok(()),
        }
    }
}
