//! Schedules the reconciliation of each guest on this node. To reconcile a guest means to change it and its disks until
//! they match the committed state. A run is due after every change in the log that concerns the guest, and after the
//! delay that the previous run asked for.
//!
//! Deliberately absent: what a run does. The crate `hafen-guest` decides that.

use crate::Effect;
use crate::context::Context;
use crate::output::Output;
use hafen_model::{LogIndex, ResourceId};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub(crate) struct GuestScheduler {
    schedules: BTreeMap<ResourceId, GuestSchedule>,
    /// The log index of the state from which the guests' fingerprints were last computed.
    state_index: Option<LogIndex>,
}

#[derive(Debug, Clone, Default)]
struct GuestSchedule {
    fingerprint: GuestFingerprint,
    is_running: bool,
    due_at: Option<Duration>,
}

/// Summarises the parts of the state that concern one guest. When it changes, the guest is reconciled again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct GuestFingerprint {
    changed_at: LogIndex,
    claim_count: usize,
    is_unmanaged: bool,
}

impl GuestScheduler {
    pub fn on_reconciled(&mut self, guest: &ResourceId, requeue_after: Option<Duration>, now: Duration) {
        let Some(schedule) = self.schedules.get_mut(guest) else { return };
        schedule.is_running = false;
        // If `due_at` is set, the state changed during the run and the guest is already due again. Keep that earlier
        // time.
        if schedule.due_at.is_none() {
            schedule.due_at = requeue_after.map(|pause| now + pause);
        }
    }

    pub fn next_due(&self) -> Option<Duration> {
        self.schedules.values().filter(|schedule| !schedule.is_running).filter_map(|schedule| schedule.due_at).min()
    }

    /// Starts a run for every guest that is due.
    pub fn run(&mut self, cx: &Context, out: &mut Output) {
        if self.state_index != Some(cx.state.index) {
            self.state_index = Some(cx.state.index);
            self.schedule_changed_guests(cx);
        }
        for (guest, schedule) in &mut self.schedules {
            if !schedule.is_running && schedule.due_at.is_some_and(|due_at| due_at <= cx.now) {
                schedule.due_at = None;
                schedule.is_running = true;
                out.emit(Effect::ReconcileGuest { guest: guest.clone() });
            }
        }
    }

    fn schedule_changed_guests(&mut self, cx: &Context) {
        let fingerprints = guest_fingerprints(cx);
        self.schedules.retain(|guest, schedule| schedule.is_running || fingerprints.contains_key(guest));
        for (guest, fingerprint) in fingerprints {
            let schedule = self.schedules.entry(guest).or_default();
            if schedule.fingerprint != fingerprint {
                schedule.fingerprint = fingerprint;
                schedule.due_at = Some(cx.now);
            }
        }
    }
}

impl GuestFingerprint {
    /// Computes a guest's fingerprint from its claims. `accepted_at` is the log index at which the target commit was
    /// accepted. The caller adds the changes of the guest's disks.
    fn new(cx: &Context, guest: &ResourceId, accepted_at: LogIndex) -> Self {
        let record_changed_at = cx.state.guest_record(guest).map(|record| record.changed_at);
        let claims_changed_at = cx.state.claims_of(guest).map(|(_, claim)| claim.changed_at);
        Self {
            changed_at: claims_changed_at.chain(record_changed_at).fold(accepted_at, Ord::max),
            claim_count: cx.state.claims_of(guest).count(),
            is_unmanaged: cx.state.is_unmanaged_on(guest, cx.node()),
        }
    }
}

/// The fingerprint of each guest that is in the target commit, still has a claim, or still has a disk.
fn guest_fingerprints(cx: &Context) -> BTreeMap<ResourceId, GuestFingerprint> {
    let mut fingerprints = BTreeMap::new();
    let Some(spec) = cx.state.spec() else { return fingerprints };
    let Some(target) = &cx.state.target else { return fingerprints };
    for guest in spec.guests.all.keys().chain(cx.state.started_guests.keys()) {
        fingerprints.entry(guest.clone()).or_insert_with(|| GuestFingerprint::new(cx, guest, target.accepted_at));
    }
    for disk in cx.state.disks.values() {
        let guest_entry = fingerprints.entry(disk.guest.clone());
        let fingerprint = guest_entry.or_insert_with(|| GuestFingerprint::new(cx, &disk.guest, target.accepted_at));
        fingerprint.changed_at = fingerprint.changed_at.max(disk.changed_at);
    }
    fingerprints
}
