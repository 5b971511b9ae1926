//! When the upkeep of each guest runs on this node: after every change in the log that concerns the guest, and after
//! the pause that its last round asked for.
//!
//! Deliberately absent: what a round does (`guest::Work::keep`).

use super::{Effect, Node};
use hafen_model::{LogIndex, ResourceId};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub(super) struct Upkeep {
    rounds: BTreeMap<ResourceId, Round>,
    /// The state from which the stamps were last taken.
    seen: Option<LogIndex>,
}

#[derive(Debug, Clone, Default)]
struct Round {
    stamp: Stamp,
    running: bool,
    due: Option<Duration>,
}

/// Changes with everything that a round depends on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Stamp {
    changed_at: LogIndex,
    claims: usize,
    is_hands_off: bool,
}

impl Upkeep {
    pub fn ended(&mut self, guest: &ResourceId, pause: Option<Duration>, now: Duration) {
        if let Some(round) = self.rounds.get_mut(guest) {
            (round.running, round.due) = (false, round.due.or(pause.map(|pause| now + pause)));
        }
    }

    pub fn next_due(&self) -> Option<Duration> {
        self.rounds.values().filter(|round| !round.running).filter_map(|round| round.due).min()
    }
}

impl Node {
    pub(super) fn keep_guests(&mut self) {
        if self.upkeep.seen.replace(self.state.index) != Some(self.state.index) {
            let stamps = self.guest_stamps();
            self.upkeep.rounds.retain(|guest, round| round.running || stamps.contains_key(guest));
            for (guest, stamp) in stamps {
                let round = self.upkeep.rounds.entry(guest).or_default();
                if std::mem::replace(&mut round.stamp, stamp) != stamp {
                    round.due = Some(self.now);
                }
            }
        }
        for (guest, round) in self.upkeep.rounds.iter_mut().filter(|(_, round)| !round.running) {
            if round.due.take_if(|due| *due <= self.now).is_some() {
                round.running = true;
                self.effects.push(Effect::Keep { guest: guest.clone() });
            }
        }
    }

    /// The guests of the target, those that still have claims, and those whose disks are kept.
    fn guest_stamps(&self) -> BTreeMap<ResourceId, Stamp> {
        let (state, me) = (&self.state, &self.config.node);
        let (Some(spec), Some(target)) = (state.spec(), &state.target) else { return BTreeMap::new() };
        let of_target = spec.guests.all.keys().chain(state.started.keys()).map(|guest| (guest, target.accepted_at));
        let of_disks = state.disks.values().map(|record| (&record.guest, record.changed_at.max(target.accepted_at)));
        let mut stamps = BTreeMap::new();
        for (guest, at) in of_target.chain(of_disks) {
            let stamp = stamps.entry(guest.clone()).or_insert_with(|| Stamp {
                changed_at: state.claims_of(guest).map(|(_, claim)| claim.changed_at).max().unwrap_or_default(),
                claims: state.claims_of(guest).count(),
                is_hands_off: state.is_hands_off(guest, me),
            });
            stamp.changed_at = stamp.changed_at.max(at);
        }
        stamps
    }
}
