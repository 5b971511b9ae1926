//! The early look: the leader reads the power of a node that has just fallen silent, and need not wait for
//! `suspectAfter` if it is off.
//!
//! Input: heartbeats, and the answers of fencing devices. Output: requests for their status, and whether a node reads
//! off. The reading is no evidence. It makes the node suspect, and the node is then fenced as always.
//!
//! Invariants:
//! - a device is asked once in each silence, and its answer counts only in that silence;
//! - a device that ever read "off" for a running node is not asked;
//! - a device that fails to answer changes nothing.

use crate::{Node, PowerReading};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, DeviceId, FailureDetection, NodeId};
use hafen_state::{Membership, SECTIONS_LEVEL};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// After so many missing heartbeats the devices are asked. One or two get lost in any network.
const MISSED_BEATS_BEFORE_CHECK: u32 = 3;

/// The nodes that this leader does not hear.
#[derive(Debug, Clone, Default)]
pub(crate) struct SilentNodes(BTreeMap<NodeId, SilentNode>);

#[derive(Debug, Clone)]
struct SilentNode {
    boot: BootId,
    /// How long it had lasted at the last step. A shorter one is a new silence.
    age: Duration,
    checked_devices: BTreeSet<DeviceId>,
    devices_reading_off: BTreeSet<DeviceId>,
}

impl SilentNodes {
    /// Takes the answer of a device to an early look.
    pub fn on_check_finished(&mut self, node: &NodeId, device: &DeviceId, reading: &PowerReading) {
        let reads_off = *reading == PowerReading::Off || planted(Planted::EarlyLookAlwaysOff);
        if let Some(silence) =
            self.0.get_mut(node).filter(|silence| reads_off && silence.checked_devices.contains(device))
        {
            silence.devices_reading_off.insert(device.clone());
        }
    }
}

impl Node {
    /// How long a node may be silent before its devices are asked.
    pub(crate) fn early_check_delay(&self) -> Duration {
        self.state.spec().map_or(FailureDetection::DEFAULT, |spec| spec.cluster.detection).heartbeat
            * MISSED_BEATS_BEFORE_CHECK
    }

    pub(crate) fn run_early_power_checks(&mut self) {
        // Below this feature level the cluster does not remember which devices were wrong.
        if !self.leadership.is_self || self.now < self.stall_grace_until || self.state.feature_level < SECTIONS_LEVEL {
            return self.silent_nodes.0.clear();
        }
        let (state, check_delay) = (self.state.clone(), self.early_check_delay());
        let mut previous = std::mem::take(&mut self.silent_nodes.0);
        for (name, node) in state.nodes.iter().filter(|(_, node)| !node.restarting) {
            let boot = &node.incarnation.boot;
            let Some(age) = self.contacts.age(name, boot).filter(|age| *age > check_delay) else { continue };
            let new_silence = || SilentNode {
                boot: boot.clone(),
                age,
                checked_devices: BTreeSet::new(),
                devices_reading_off: BTreeSet::new(),
            };
            let mut silence = previous
                .remove(name)
                .filter(|silence| silence.boot == *boot && silence.age <= age)
                .unwrap_or_else(new_silence);
            silence.age = age;
            if node.membership == Membership::Online && age < self.suspect_after() {
                let (untrusted, time_left) = (state.untrusted_devices(), self.suspect_after() - age);
                let is_trusted = |device: &&DeviceId| {
                    !untrusted.contains_key(*device) && !state.previously_distrusted.contains(*device)
                };
                for device in node.document.iter().flat_map(|document| document.devices.keys()).filter(is_trusted) {
                    if !silence.checked_devices.contains(device) && self.start_early_check(device, name, time_left) {
                        silence.checked_devices.insert(device.clone());
                    }
                }
            }
            self.silent_nodes.0.insert(name.clone(), silence);
        }
    }

    /// Whether a node is silent, and all devices of one of its fencing levels have read "off" since. One device of
    /// several is not enough, because a machine may have two power supplies.
    pub(crate) fn reads_off(&self, name: &NodeId) -> bool {
        let Some(silence) = self.silent_nodes.0.get(name) else { return false };
        let node = self.state.nodes.get(name).filter(|node| node.incarnation.boot == silence.boot);
        let is_off = |level: &Vec<DeviceId>| {
            !level.is_empty() && level.iter().all(|device| silence.devices_reading_off.contains(device))
        };
        node.and_then(|node| node.document.as_ref()).is_some_and(|document| document.node.fencing.iter().any(is_off))
    }
}
