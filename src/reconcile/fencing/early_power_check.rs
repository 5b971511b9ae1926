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

use crate::{Checked, Node};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, Detection, DeviceId, NodeId};
use hafen_state::{Membership, SECTIONS_LEVEL};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// After so many missing heartbeats the devices are asked. One or two get lost in any network.
const SILENT_BEATS: u32 = 3;

/// The nodes that this leader does not hear.
#[derive(Debug, Clone, Default)]
pub(crate) struct Silences(BTreeMap<NodeId, Silence>);

#[derive(Debug, Clone)]
struct Silence {
    boot: BootId,
    /// How long it had lasted at the last step. A shorter one is a new silence.
    age: Duration,
    asked: BTreeSet<DeviceId>,
    off: BTreeSet<DeviceId>,
}

impl Silences {
    /// Takes the answer of a device to an early look.
    pub fn answered(&mut self, node: &NodeId, device: &DeviceId, error: Option<&str>) {
        let off = error.is_some_and(Checked::is_off) || planted(Planted::EarlyLookAlwaysOff);
        if let Some(silence) = self.0.get_mut(node).filter(|silence| off && silence.asked.contains(device)) {
            silence.off.insert(device.clone());
        }
    }
}

impl Node {
    /// How long a node may be silent before its devices are asked.
    pub(crate) fn look_after(&self) -> Duration {
        self.state.spec().map_or(Detection::DEFAULT, |spec| spec.cluster.detection).heartbeat * SILENT_BEATS
    }

    pub(crate) fn look_early(&mut self) {
        // Below this feature level the cluster does not remember which devices were wrong.
        if !self.leadership.is_self || self.now < self.deaf_until || self.state.feature_level < SECTIONS_LEVEL {
            return self.silences.0.clear();
        }
        let (state, look_after) = (self.state.clone(), self.look_after());
        let mut before = std::mem::take(&mut self.silences.0);
        for (name, node) in state.nodes.iter().filter(|(_, node)| !node.restarting) {
            let boot = &node.incarnation.boot;
            let Some(age) = self.contacts.age(name, boot).filter(|age| *age > look_after) else { continue };
            let new = || Silence { boot: boot.clone(), age, asked: BTreeSet::new(), off: BTreeSet::new() };
            let mut silence =
                before.remove(name).filter(|silence| silence.boot == *boot && silence.age <= age).unwrap_or_else(new);
            silence.age = age;
            if node.membership == Membership::Online && age < self.suspect_after() {
                let (untrusted, left) = (state.untrusted_devices(), self.suspect_after() - age);
                let truthful =
                    |device: &&DeviceId| !untrusted.contains_key(*device) && !state.once_distrusted.contains(*device);
                for device in node.document.iter().flat_map(|document| document.devices.keys()).filter(truthful) {
                    if !silence.asked.contains(device) && self.ask_early(device, name, left) {
                        silence.asked.insert(device.clone());
                    }
                }
            }
            self.silences.0.insert(name.clone(), silence);
        }
    }

    /// Whether a node is silent, and all devices of one of its fencing levels have read "off" since. One device of
    /// several is not enough, because a machine may have two power supplies.
    pub(crate) fn reads_off(&self, name: &NodeId) -> bool {
        let Some(silence) = self.silences.0.get(name) else { return false };
        let node = self.state.nodes.get(name).filter(|node| node.incarnation.boot == silence.boot);
        let is_off = |level: &Vec<DeviceId>| !level.is_empty() && level.iter().all(|one| silence.off.contains(one));
        node.and_then(|node| node.document.as_ref()).is_some_and(|document| document.node.fencing.iter().any(is_off))
    }
}
