//! The checks of one fencing device: which node is next, and what the readings say about the device.

use crate::context::Context;
use hafen_model::{BootId, FencingDevice, NodeId};
use hafen_state::node_local::{DeviceCheckResult, PowerQueryResult};
use hafen_state::{FenceDeviceCheckVerdict, Membership, State};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A device that failed its check is asked again after this time at the latest, because somebody may be repairing it.
const MAX_RECHECK_DELAY: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(super) struct DeviceSchedule {
    pub device: FencingDevice,
    /// The nodes that the device can switch off, except this node.
    pub fenceable_nodes: Vec<NodeId>,
    /// Why the device's settings alone make its power readings worthless. None: the settings have no such problem.
    pub config_problem: Option<String>,
    pub next_check_at: Duration,
    /// The nodes for which an immediate check of this device was requested.
    pub requested_nodes: BTreeSet<NodeId>,
    /// The number of checks that have begun. It selects the next node in `fenceable_nodes`, round-robin.
    pub started_check_count: usize,
    pub running_check: Option<PowerCheck>,
    pub unconfirmed_off_reading: Option<UnconfirmedOffReading>,
    pub results_by_node: BTreeMap<NodeId, PowerCheckResult>,
    pub last_check: Option<DeviceCheckResult>,
    /// The shortest time that the device has taken to report "on".
    pub fastest_check_duration: Duration,
    /// The time that the device has last taken to report "on".
    pub last_check_duration: Option<Duration>,
}

/// A device has reported "off" for a node that was online. It is not known yet whether that report is true.
#[derive(Debug, Clone)]
pub(super) struct UnconfirmedOffReading {
    pub check: PowerCheck,
    /// A heartbeat sequence number from after the reading. If the checked boot echoes it or a later one, the boot is
    /// alive and the reading was wrong. None until the next step assigns the number.
    pub heartbeat_nonce: Option<u64>,
}

/// One request for the power state of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PowerCheck {
    pub target: NodeId,
    /// The boot of the checked node when the check began. None: the node was not online.
    pub boot: Option<BootId>,
    pub started_wall_ms: u64,
    pub started_at: Duration,
    /// Whether the leader makes this check because the node's heartbeats have stopped (see `early_power_check`).
    pub is_for_silent_node: bool,
}

/// The result of a device's latest power check for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PowerCheckResult {
    pub boot: Option<BootId>,
    pub answer: PowerQueryResult,
}

impl PowerCheck {
    pub fn new(cx: &Context, target: &NodeId) -> Self {
        Self {
            target: target.clone(),
            boot: online_boot(&cx.state, target).cloned(),
            started_wall_ms: cx.wall_ms,
            started_at: cx.now,
            is_for_silent_node: false,
        }
    }
}

impl DeviceSchedule {
    pub fn new(device: FencingDevice, next_check_at: Duration) -> Self {
        Self {
            device,
            fenceable_nodes: Vec::new(),
            config_problem: None,
            next_check_at,
            requested_nodes: BTreeSet::new(),
            started_check_count: 0,
            running_check: None,
            unconfirmed_off_reading: None,
            results_by_node: BTreeMap::new(),
            last_check: None,
            fastest_check_duration: Duration::MAX,
            last_check_duration: None,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.running_check.is_none() && self.unconfirmed_off_reading.is_none() && self.config_problem.is_none()
    }

    /// The node whose power state the next check reads. A requested node comes first, then a node that has
    /// rebooted, then the next in round-robin order.
    pub fn next_node_to_check(&self, state: &State) -> Option<&NodeId> {
        let next_in_turn = self.fenceable_nodes.get(self.started_check_count % self.fenceable_nodes.len().max(1));
        self.requested_nodes.first().or_else(|| self.node_with_unchecked_boot(state)).or(next_in_turn)
    }

    /// An online node whose current boot the device was not yet asked about.
    pub fn node_with_unchecked_boot(&self, state: &State) -> Option<&NodeId> {
        self.fenceable_nodes.iter().find(|target| {
            let Some(boot) = online_boot(state, target) else { return false };
            self.results_by_node.get(*target).is_none_or(|result| result.boot.as_ref() != Some(boot))
        })
    }

    /// The worst verdict for any of the device's nodes. Verdicts about boots that have ended do not count.
    pub fn verdict(&self, state: &State) -> Option<FenceDeviceCheckVerdict> {
        if let Some(reason) = &self.config_problem {
            return Some(FenceDeviceCheckVerdict::Distrusted(reason.clone()));
        }
        let current_results =
            self.results_by_node.iter().filter(|(target, result)| !result.is_from_ended_boot(state, target));
        let worst_verdict =
            current_results.map(|(_, result)| &result.answer.verdict).max_by_key(|verdict| verdict_severity(verdict));
        match worst_verdict {
            Some(verdict) => Some(verdict.clone()),
            None if self.last_check.is_some() => Some(FenceDeviceCheckVerdict::Usable),
            None => None,
        }
    }

    /// Whether the last check of a node was about its current boot, and found the device usable.
    pub fn has_reported_power_on(&self, state: &State, target: &NodeId) -> bool {
        let Some(result) = self.results_by_node.get(target) else { return false };
        result.boot.as_ref() == online_boot(state, target) && result.answer.verdict == FenceDeviceCheckVerdict::Usable
    }

    /// Whether the device has reported "on" for every online node, and none of its nodes is suspect or joining. For a
    /// suspect or joining node, nobody can verify the device's answer.
    pub fn reports_all_nodes_on(&self, state: &State) -> bool {
        let mut has_online_target = false;
        for target in &self.fenceable_nodes {
            let Some(node) = state.nodes.get(target) else { continue };
            match node.membership {
                Membership::Online if self.has_reported_power_on(state, target) => has_online_target = true,
                Membership::Online | Membership::Joining | Membership::Suspect => return false,
                Membership::Fenced | Membership::Left => {}
            }
        }
        has_online_target
    }

    pub fn record_verdict(&mut self, cx: &Context, check: PowerCheck, verdict: FenceDeviceCheckVerdict) {
        let error = verdict_error(&verdict);
        let time_to_next_check = if error.is_some() {
            self.device.check_interval.min(MAX_RECHECK_DELAY)
        } else {
            self.device.check_interval
        };
        // Early checks of one node must not put off the periodic checks of the device's other nodes.
        if !check.is_for_silent_node || error.is_some() {
            self.next_check_at = cx.now + time_to_next_check;
        }
        self.last_check = Some(DeviceCheckResult { at_ms: cx.wall_ms, error });
        let answer = PowerQueryResult { began_ms: check.started_wall_ms, verdict };
        self.results_by_node.insert(check.target, PowerCheckResult { boot: check.boot, answer });
    }

    /// Records a reading of "off" for a node that may really be off. If the device has earlier reported "off" for this
    /// node while it was running, that verdict stays.
    pub fn record_off_reading(&mut self, cx: &Context, check: PowerCheck) {
        if let Some(previous_result) = self.results_by_node.get(&check.target).cloned()
            && matches!(previous_result.answer.verdict, FenceDeviceCheckVerdict::Distrusted(_))
        {
            self.record_verdict(cx, PowerCheck { boot: previous_result.boot, ..check }, previous_result.answer.verdict);
        } else {
            // The node may really be off. Store the result without a boot id, so that it does not count as a check of a
            // running boot.
            self.record_verdict(cx, PowerCheck { boot: None, ..check }, FenceDeviceCheckVerdict::Usable);
        }
    }

    /// Decides whether a reading of "off" for an online node was true, as soon as heartbeats show that. The device is
    /// distrusted if the node's boot is still alive. Returns whether a decision was made.
    pub fn verify_off_reading(&mut self, cx: &Context) -> bool {
        let Some(unconfirmed_off_reading) = &mut self.unconfirmed_off_reading else { return false };
        let heartbeat_nonce = *unconfirmed_off_reading.heartbeat_nonce.get_or_insert(cx.unsent_heartbeat_seq());
        let check = unconfirmed_off_reading.check.clone();
        let Some(boot) = &check.boot else { return false };
        if is_about_to_be_fenced_or_cleared(cx, &check) {
            return false;
        }
        if online_boot(&cx.state, &check.target) != Some(boot) {
            // The checked boot is no longer online, so the reading of "off" may have been true.
            self.record_off_reading(cx, check);
        } else if cx.contacts.has_echoed_heartbeat(&check.target, boot, heartbeat_nonce) {
            let reason = format!("it reports that {} is off, but the node is running", check.target);
            self.record_verdict(cx, check, FenceDeviceCheckVerdict::Distrusted(reason));
        } else {
            return false;
        }
        self.unconfirmed_off_reading = None;
        true
    }
}

impl PowerCheckResult {
    fn is_from_ended_boot(&self, state: &State, target: &NodeId) -> bool {
        let Some(boot) = &self.boot else { return false };
        let Some(node) = state.nodes.get(target) else { return true };
        node.incarnation.boot != *boot || matches!(node.membership, Membership::Fenced | Membership::Left)
    }
}

fn verdict_severity(verdict: &FenceDeviceCheckVerdict) -> u8 {
    match verdict {
        FenceDeviceCheckVerdict::Usable => 0,
        FenceDeviceCheckVerdict::Unusable(_) => 1,
        FenceDeviceCheckVerdict::Distrusted(_) => 2,
    }
}

pub(super) fn verdict_error(verdict: &FenceDeviceCheckVerdict) -> Option<String> {
    match verdict {
        FenceDeviceCheckVerdict::Usable => None,
        FenceDeviceCheckVerdict::Unusable(reason) | FenceDeviceCheckVerdict::Distrusted(reason) => Some(reason.clone()),
    }
}

/// The current boot of a node, if the node is online.
fn online_boot<'a>(state: &'a State, node: &NodeId) -> Option<&'a BootId> {
    let node = state.nodes.get(node).filter(|node| node.membership == Membership::Online)?;
    Some(&node.incarnation.boot)
}

/// Whether the checked boot has just become suspect, perhaps because of this check. If the suspicion is cleared, the
/// reading must still be verified.
fn is_about_to_be_fenced_or_cleared(cx: &Context, check: &PowerCheck) -> bool {
    let Some(node) = cx.state.nodes.get(&check.target) else { return false };
    node.membership == Membership::Suspect
        && check.boot.as_ref() == Some(&node.incarnation.boot)
        && cx.state.open_fence_attempt(&check.target).is_none()
        && cx.elapsed(check.started_at) <= cx.suspect_after()
}
