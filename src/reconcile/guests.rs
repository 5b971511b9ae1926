//! When the upkeep of each guest runs on this node: after every change in the log that concerns the guest, and after
//! the pause that its last round asked for.
//!
//! Deliberately absent: what a round does (`guest::Work::keep`).

use super::{Effect, Node};
use hafen_model::{LogIndex, ResourceId};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub(super) struct GuestScheduler {
    schedules: BTreeMap<ResourceId, GuestSchedule>,
    /// The state from which the stamps were last taken.
    state_index: Option<LogIndex>,
}

#[derive(Debug, Clone, Default)]
struct GuestSchedule {
    fingerprint: GuestFingerprint,
    is_running: bool,
    due_at: Option<Duration>,
}

/// Changes with everything that a round depends on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct GuestFingerprint {
    changed_at: LogIndex,
    claim_count: usize,
    is_hands_off: bool,
}

impl GuestScheduler {
    pub fn on_reconciled(&mut self, guest: &ResourceId, pause: Option<Duration>, now: Duration) {
        if let Some(schedule) = self.schedules.get_mut(guest) {
            (schedule.is_running, schedule.due_at) = (false, schedule.due_at.or(pause.map(|pause| now + pause)));
        }
    }

    pub fn next_due(&self) -> Option<Duration> {
        self.schedules.values().filter(|schedule| !schedule.is_running).filter_map(|schedule| schedule.due_at).min()
    }
}

impl Node {
    pub(super) fn reconcile_guests(&mut self) {
        if self.guests.state_index.replace(self.state.index) != Some(self.state.index) {
            let fingerprints = self.guest_fingerprints();
            self.guests.schedules.retain(|guest, schedule| schedule.is_running || fingerprints.contains_key(guest));
            for (guest, fingerprint) in fingerprints {
                let schedule = self.guests.schedules.entry(guest).or_default();
                if std::mem::replace(&mut schedule.fingerprint, fingerprint) != fingerprint {
                    schedule.due_at = Some(self.now);
                }
            }
        }
        for (guest, schedule) in self.guests.schedules.iter_mut().filter(|(_, schedule)| !schedule.is_running) {
            if schedule.due_at.take_if(|due| *due <= self.now).is_some() {
                schedule.is_running = true;
                self.effects.push(Effect::ReconcileGuest { guest: guest.clone() });
            }
        }
    }

    /// The guests of the target, those that still have claims, and those whose disks are kept.
    fn guest_fingerprints(&self) -> BTreeMap<ResourceId, GuestFingerprint> {
        let (state, me) = (&self.state, &self.config.node);
        let (Some(spec), Some(target)) = (state.spec(), &state.target) else { return BTreeMap::new() };
        let target_guests =
            spec.guests.all.keys().chain(state.started_guests.keys()).map(|guest| (guest, target.accepted_at));
        let disk_guests = state.disks.values().map(|record| (&record.guest, record.changed_at.max(target.accepted_at)));
        let mut fingerprints = BTreeMap::new();
        for (guest, changed_at) in target_guests.chain(disk_guests) {
            let fingerprint = fingerprints.entry(guest.clone()).or_insert_with(|| GuestFingerprint {
                changed_at: state.claims_of(guest).map(|(_, claim)| claim.changed_at).max().unwrap_or_default(),
                claim_count: state.claims_of(guest).count(),
                is_hands_off: state.is_unmanaged_on(guest, me),
            });
            fingerprint.changed_at = fingerprint.changed_at.max(changed_at);
        }
        fingerprints
    }
}
