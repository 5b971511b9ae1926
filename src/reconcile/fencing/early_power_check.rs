//! The early power check: the leader reads the power of a node that has just fallen silent. If it is off, the leader
//! need not wait for `suspectAfter`.
//!
//! Input: heartbeats, and the answers of fencing devices. Output: requests for their status, and whether a node reads
//! off. The reading is no evidence. It makes the node suspect, and the node is then fenced as always.
//!
//! Invariants:
//! - a device is asked once in each silence, and its answer counts only in that silence;
//! - a device that ever read "off" for a running node is not asked;
//! - a device that fails to answer changes nothing.

use super::device_checks::DeviceChecks;
use crate::PowerReading;
use crate::context::Context;
use crate::output::Output;
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, DeviceId, NodeId};
use hafen_state::{Membership, NodeState, SECTIONS_LEVEL};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// After so many missing heartbeats the devices are asked. One or two get lost in any network.
const MISSED_BEATS_BEFORE_CHECK: u32 = 3;

/// The nodes that this leader does not hear.
#[derive(Debug, Clone, Default)]
pub(crate) struct SilentNodes {
    silences: BTreeMap<NodeId, Silence>,
}

#[derive(Debug, Clone)]
struct Silence {
    boot: BootId,
    /// How long the silence had lasted at the last step. A shorter one is a new silence.
    duration: Duration,
    checked_devices: BTreeSet<DeviceId>,
    devices_reading_off: BTreeSet<DeviceId>,
}

/// How long a node may be silent before its devices are asked.
pub(crate) fn early_check_delay(cx: &Context) -> Duration {
    cx.detection().heartbeat * MISSED_BEATS_BEFORE_CHECK
}

impl SilentNodes {
    /// Handles the answer of a device to an early check.
    pub fn on_check_finished(&mut self, node: &NodeId, device: &DeviceId, reading: &PowerReading) {
        let Some(silence) = self.silences.get_mut(node) else { return };
        let reads_off = *reading == PowerReading::Off || planted(Planted::EarlyLookAlwaysOff);
        if reads_off && silence.checked_devices.contains(device) {
            silence.devices_reading_off.insert(device.clone());
        }
    }

    /// Tracks which nodes are silent, and asks their devices.
    pub fn run_early_checks(&mut self, cx: &Context, device_checks: &mut DeviceChecks, out: &mut Output) {
        let mut previous = std::mem::take(&mut self.silences);
        // Below this feature level the cluster does not remember which devices were wrong.
        if !cx.leadership.is_self || cx.is_in_stall_grace() || cx.state.feature_level < SECTIONS_LEVEL {
            return;
        }
        let check_delay = early_check_delay(cx);
        for (name, node) in &cx.state.nodes {
            let boot = &node.incarnation.boot;
            let Some(duration) = cx.contacts.age(name, boot) else { continue };
            if node.restarting || duration <= check_delay {
                continue;
            }
            let mut silence = match previous.remove(name) {
                Some(silence) if silence.boot == *boot && silence.duration <= duration => {
                    Silence { duration, ..silence }
                }
                Some(_) | None => Silence::new(boot.clone(), duration),
            };
            if node.membership == Membership::Online && duration < cx.suspect_after() {
                silence.check_devices(cx, name, node, device_checks, out);
            }
            self.silences.insert(name.clone(), silence);
        }
    }

    /// Whether a node is silent, and all devices of one of its fencing levels have read "off" since. One device of
    /// several is not enough, because a machine may have two power supplies.
    pub fn reads_off(&self, name: &NodeId, node: &NodeState) -> bool {
        let Some(silence) = self.silences.get(name) else { return false };
        let Some(document) = &node.document else { return false };
        silence.boot == node.incarnation.boot && document.node.fencing.iter().any(|level| silence.is_level_off(level))
    }
}

impl Silence {
    fn new(boot: BootId, duration: Duration) -> Self {
        Self { boot, duration, checked_devices: BTreeSet::new(), devices_reading_off: BTreeSet::new() }
    }

    /// Asks the trusted devices of the silent node that were not asked in this silence.
    fn check_devices(
        &mut self,
        cx: &Context,
        name: &NodeId,
        node: &NodeState,
        device_checks: &mut DeviceChecks,
        out: &mut Output,
    ) {
        let Some(document) = &node.document else { return };
        let untrusted = cx.state.untrusted_devices();
        let time_left = cx.suspect_after() - self.duration;
        for device in document.devices.keys() {
            let is_trusted = !untrusted.contains_key(device) && !cx.state.previously_distrusted.contains(device);
            if is_trusted
                && !self.checked_devices.contains(device)
                && device_checks.start_early_check(cx, device, name, time_left, out)
            {
                self.checked_devices.insert(device.clone());
            }
        }
    }

    fn is_level_off(&self, level: &[DeviceId]) -> bool {
        !level.is_empty() && level.iter().all(|device| self.devices_reading_off.contains(device))
    }
}
