//! Decides when a node may begin to switch its peer off.
//!
//! Both nodes count turns from the moment at which they lost contact. The even turns belong to one node, and the odd
//! ones to the other. A node that is late, for whatever reason, waits for its next turn. So no retry, pause or slow
//! answer moves an attempt into a turn of the peer.

use crate::context::Context;
use crate::fencing::device_checks::DeviceChecks;
use crate::observations::ObservationReporter;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::TurnTiming;
use hafen_model::planted::{Planted, planted};
use hafen_state::{Command, Feature};
use std::time::Duration;

/// Devices that answer faster than this need no longer turns.
const MIN_RECORDED_LATENCY: Duration = Duration::from_secs(2);

/// The turns of this node in one tie.
#[derive(Debug, Clone, Copy)]
pub(super) struct OwnTurns {
    pub tie_began_at: Duration,
    pub timing: TurnTiming,
    /// The first turn of this node. Every second one after it belongs to this node too.
    pub first_turn: u32,
}

impl OwnTurns {
    pub fn may_begin_attempt(&self, now: Duration) -> bool {
        if planted(Planted::PairWithoutTurns) {
            return true;
        }
        let first_turn_at = self.tie_began_at.saturating_add(self.timing.length.saturating_mul(self.first_turn));
        let Some(elapsed) = now.checked_sub(first_turn_at) else { return false };
        let time_in_turn_ms = elapsed.as_millis() % (2 * self.timing.length.as_millis()).max(1);
        time_in_turn_ms <= self.timing.start_window.as_millis() || planted(Planted::PairFencesInTurnOfPeer)
    }

    /// How long this node waits after a device has answered at last. The device may be behind a switch that is just
    /// coming back, and so may the peer. The second node lets a turn of the first one pass.
    pub fn wait_after_late_answer(&self) -> Duration {
        let is_second = self.first_turn % 2 == 1;
        if is_second { self.timing.length.saturating_mul(2) } else { self.timing.start_window }
    }
}

/// Whether this node lacks the carrier for a service of the node that goes first. If both do, their order stays.
pub(super) fn has_lost_clients(cx: &Context, observations: &ObservationReporter) -> bool {
    let is_first = cx.state.tie_break_turn(cx.node()).is_multiple_of(2);
    let mut claims = observations.resources_without_carrier().flat_map(|resource| cx.state.claims_of(resource));
    claims.any(|(key, _)| (key.node == *cx.node()) == is_first)
}

pub(super) fn breaks_ties_by_fencing(cx: &Context) -> bool {
    cx.state.pair_peer(cx.node()).is_some() && cx.state.pair_disk().is_none()
}

/// Tells the log how slow the peer's fencing devices are, so that both nodes lengthen their turns alike.
pub(super) fn report_fencing_latency(cx: &Context, device_checks: &DeviceChecks, out: &mut Output) {
    if !breaks_ties_by_fencing(cx) || !cx.state.has(Feature::MeasuredTurns) || !cx.has_joined() || cx.is_isolated() {
        return;
    }
    let recorded = cx.state.fencing_latencies.get(cx.node()).copied().unwrap_or_default();
    if let Some(latency) = device_checks.latency().and_then(|measured| latency_to_record(recorded, measured))
        && !planted(Planted::PairTurnsIgnoreSlowDevices)
    {
        let command =
            Command::FencingLatency { node: cx.node().clone(), incarnation: cx.incarnation().clone(), latency };
        out.propose_unless_pending(ProposalTag::FencingLatency, command);
    }
}

/// None if the recorded latency is close enough. An idle cluster must not write each variation to its log.
fn latency_to_record(recorded: Duration, measured: Duration) -> Option<Duration> {
    let rounded =
        if measured < MIN_RECORDED_LATENCY { Duration::ZERO } else { Duration::from_secs(measured.as_secs()) };
    (rounded > recorded || measured < recorded / 2).then_some(rounded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::Pair;

    #[test]
    fn an_attempt_has_ended_before_the_peer_may_begin_one() {
        for latency in [0, 2, 8].map(Duration::from_secs) {
            let timing = Pair::default().turn_timing(latency);
            let start_times = |first_turn| {
                let turns = OwnTurns { tie_began_at: Duration::from_secs(7), timing, first_turn };
                Vec::from_iter((0..400).map(Duration::from_secs).filter(|now| turns.may_begin_attempt(*now)))
            };
            for (own_turn, peer_turn) in [(0, 1), (0, 3), (2, 1), (2, 3)] {
                let peer_times = start_times(peer_turn);
                let own_times = start_times(own_turn);
                let gaps = own_times.iter().flat_map(|own| peer_times.iter().map(|peer| own.abs_diff(*peer)));
                assert_eq!(gaps.min(), Some(Pair::DEFAULT_DELAY + 2 * latency));
            }
        }
    }

    #[test]
    fn only_a_clear_change_of_the_latency_is_recorded() {
        let record = |recorded_s, measured_ms| {
            latency_to_record(Duration::from_secs(recorded_s), Duration::from_millis(measured_ms))
                .map(|new| new.as_secs())
        };
        assert_eq!([record(0, 1_900), record(2, 1_900), record(8, 8_900), record(8, 5_000)], [None; 4]);
        assert_eq!([record(0, 8_100), record(8, 3_000), record(8, 300)], [Some(8), Some(3), Some(0)]);
    }
}
