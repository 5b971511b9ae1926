//! The early power check: the leader reads the power of a node that has just fallen silent. If it is off, the leader
//! need not wait for `suspectAfter`.
//!
//! When two heartbeats of a node are missing, the leader asks the node's fencing devices for its power state. A device
//! that answers fast is also asked after the first one. An answer of "off" is not evidence. It only makes the node
//! suspect sooner, and the node is then fenced as usual.
//!
//! One follower does the same for a silent leader, so that the check does not wait for the election. If the leader
//! reads "off", that follower stands for election before its timeout.
//!
//! Invariants:
//! - a device is asked at most twice each time a node falls silent, and its answer counts only until the node is heard
//!   again;
//! - single missing heartbeats of a boot cause at most one check per device in [`SINGLE_MISS_CHECK_INTERVAL`];
//! - nothing is asked if the other voters are no majority, as in a pair, whose tie-breaker needs the devices;
//! - a device that ever read "off" for a running node is not asked;
//! - a device that fails to answer changes nothing.

use super::device_checks::DeviceChecks;
use crate::context::Context;
use crate::output::Output;
use crate::{Effect, PowerReading};
use hafen_heartbeat::contacts::late_after;
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, DeviceId, NodeId};
use hafen_state::{Feature, Membership, NodeState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A single heartbeat gets lost or delayed in any network, and a BMC takes few sessions. So after one such check, a
/// boot must miss two heartbeats for this long. It is the default interval of the periodic checks.
const SINGLE_MISS_CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// The nodes whose heartbeats this node misses, with the results of their early power checks.
#[derive(Debug, Clone, Default)]
pub(crate) struct SilentNodes {
    silence_periods: BTreeMap<NodeId, SilencePeriod>,
    /// For each node, which boot last had its power read after a single missing heartbeat, and when.
    single_miss_checks: BTreeMap<NodeId, (BootId, Duration)>,
}

#[derive(Debug, Clone)]
struct SilencePeriod {
    boot: BootId,
    /// The time since the node's last heartbeat, as of the previous step. If the next value is smaller, the node was
    /// heard in between.
    duration: Duration,
    /// The devices that were asked, each with the number of heartbeats that were missing then.
    checked_devices: BTreeMap<DeviceId, MissedHeartbeats>,
    devices_reading_off: BTreeSet<DeviceId>,
    has_requested_election: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MissedHeartbeats {
    One,
    Several,
}

impl MissedHeartbeats {
    /// None: the node is not late.
    fn after_silence(silence: Duration, heartbeat_interval: Duration) -> Option<Self> {
        if silence > second_miss_after(heartbeat_interval) {
            Some(Self::Several)
        } else if silence > late_after(heartbeat_interval) {
            Some(Self::One)
        } else {
            None
        }
    }
}

/// After how much silence a second heartbeat is missing. It may be half an interval late, because the checks that it
/// causes have no rate limit.
fn second_miss_after(heartbeat_interval: Duration) -> Duration {
    heartbeat_interval * 5 / 2
}

impl SilentNodes {
    /// Records the power state that a fencing device has reported for a silent node.
    pub fn on_check_finished(&mut self, node: &NodeId, device: &DeviceId, reading: &PowerReading) {
        let Some(silence) = self.silence_periods.get_mut(node) else { return };
        let is_reported_powered_off = *reading == PowerReading::Off || planted(Planted::PowerCheckAlwaysReadsOff);
        if is_reported_powered_off && silence.checked_devices.contains_key(device) {
            silence.devices_reading_off.insert(device.clone());
        }
    }

    /// Tracks which nodes are silent, and asks their fencing devices for the power state.
    pub fn check_power_of_silent_nodes(&mut self, cx: &Context, device_checks: &mut DeviceChecks, out: &mut Output) {
        let mut previous_silences = std::mem::take(&mut self.silence_periods);
        // Below this feature level the cluster does not remember which devices once reported "off" for a running node.
        if cx.has_recently_stalled() || !cx.state.has(Feature::DistrustedDevices) {
            return;
        }
        let heartbeat_interval = cx.failure_detection().heartbeat;
        for (name, node) in &cx.state.nodes {
            let boot = &node.incarnation.boot;
            let Some(duration) = cx.contacts.age(name, boot) else {
                self.check_unheard_node(cx, name, node, device_checks);
                continue;
            };
            let Some(missed) = MissedHeartbeats::after_silence(duration, heartbeat_interval) else { continue };
            if node.restarting || !(can_suspect_as_leader(cx, name) || is_successor_of(cx, name)) {
                continue;
            }
            let mut silence = match previous_silences.remove(name) {
                Some(silence) if silence.boot == *boot && silence.duration <= duration => {
                    SilencePeriod { duration, ..silence }
                }
                Some(_) | None => SilencePeriod::new(boot.clone(), duration),
            };
            let may_check = missed == MissedHeartbeats::Several || self.may_check_after_single_miss(cx, name, boot);
            if may_check && node.membership == Membership::Online && duration < cx.suspect_after() {
                silence.check_devices(cx, name, node, missed, device_checks, out);
                if missed == MissedHeartbeats::One && !silence.checked_devices.is_empty() {
                    self.single_miss_checks.insert(name.clone(), (boot.clone(), cx.now));
                }
            }
            if cx.leadership.leader.as_ref() == Some(name) && !silence.has_requested_election && silence.reads_off(node)
            {
                silence.has_requested_election = true;
                out.emit(Effect::StandForElection);
            }
            self.silence_periods.insert(name.clone(), silence);
        }
    }

    /// A node that was not heard since a cold start gets `joinGrace` to boot, unless it has no power.
    fn check_unheard_node(&mut self, cx: &Context, name: &NodeId, node: &NodeState, checks: &mut DeviceChecks) {
        let Some(document) = &node.document else { return };
        if name == cx.node() || !can_suspect_as_leader(cx, name) || cx.elapsed(cx.started_at) <= cx.suspect_after() {
            return;
        }
        if node.membership == Membership::Online {
            checks.request_first_checks(name);
        }
        let mut silence = SilencePeriod::new(node.incarnation.boot.clone(), Duration::MAX);
        let devices_reading_off = document.devices.keys().filter(|device| checks.has_read_off(cx, device, name));
        silence.devices_reading_off = devices_reading_off.cloned().collect();
        self.silence_periods.insert(name.clone(), silence);
    }

    fn may_check_after_single_miss(&self, cx: &Context, name: &NodeId, boot: &BootId) -> bool {
        let Some((checked_boot, checked_at)) = self.single_miss_checks.get(name) else { return true };
        checked_boot != boot || cx.elapsed(*checked_at) >= SINGLE_MISS_CHECK_INTERVAL
    }

    /// Whether a node is silent, and all devices of one of its fencing levels have read "off" since. One device of
    /// several is not enough, because a machine may have two power supplies.
    pub fn is_reported_powered_off(&self, name: &NodeId, node: &NodeState) -> bool {
        self.silence_periods.get(name).is_some_and(|silence| silence.reads_off(node))
    }
}

/// Whether this node leads, and the voters are a majority without the silent node.
fn can_suspect_as_leader(cx: &Context, silent_node: &NodeId) -> bool {
    let other_voter_count = cx.leadership.voters.iter().filter(|voter| *voter != silent_node).count();
    cx.leadership.is_self && cx.is_majority(other_voter_count)
}

/// Whether this follower is the one that checks the power of a silent leader: the first voter that it hears. Only one
/// does, because a BMC takes few sessions, and because two candidates would split the votes.
fn is_successor_of(cx: &Context, silent_node: &NodeId) -> bool {
    // The log names the previous leader until the election is over.
    let is_leader = cx.state.leader.as_ref().is_some_and(|leader| leader.node == *silent_node);
    let heard_voters = cx.leadership.voters.iter().filter(|voter| *voter != silent_node && cx.hears(voter));
    is_leader && cx.is_majority(heard_voters.clone().count()) && heard_voters.min() == Some(cx.node())
}

impl SilencePeriod {
    fn new(boot: BootId, duration: Duration) -> Self {
        Self {
            boot,
            duration,
            checked_devices: BTreeMap::new(),
            devices_reading_off: BTreeSet::new(),
            has_requested_election: false,
        }
    }

    /// Asks each fencing device of the silent node for the power state, unless it has read "off" or was already asked
    /// after as many missed heartbeats. Skips devices whose "off" is unreliable, for example because they once reported
    /// it for a running node.
    fn check_devices(
        &mut self,
        cx: &Context,
        name: &NodeId,
        node: &NodeState,
        missed: MissedHeartbeats,
        device_checks: &mut DeviceChecks,
        out: &mut Output,
    ) {
        let Some(document) = &node.document else { return };
        let timeout = cx.suspect_after() - self.duration;
        let max_duration = match missed {
            // The device may not have noticed the loss of power yet. Then this check must not delay the second one.
            MissedHeartbeats::One => second_miss_after(cx.failure_detection().heartbeat) - self.duration,
            // An agent that is killed at its timeout does not log out, which may leave no session for the fencing.
            MissedHeartbeats::Several => timeout * 2 / 3,
        };
        for device in document.devices.keys() {
            if self.devices_reading_off.contains(device) || self.checked_devices.get(device) >= Some(&missed) {
                continue;
            }
            if device_checks.has_answered_within(device, max_duration)
                && device_checks.start_silent_node_check(cx, device, name, timeout, out)
            {
                self.checked_devices.insert(device.clone(), missed);
            }
        }
    }

    fn reads_off(&self, node: &NodeState) -> bool {
        let Some(document) = &node.document else { return false };
        self.boot == node.incarnation.boot
            && document.node.fencing.iter().any(|fencing_level| self.is_fencing_level_off(fencing_level))
    }

    fn is_fencing_level_off(&self, fencing_level: &[DeviceId]) -> bool {
        !fencing_level.is_empty() && fencing_level.iter().all(|device| self.devices_reading_off.contains(device))
    }
}
