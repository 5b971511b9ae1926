//! Scheduled checks of fencing devices: could this node use them, and are their readings true?
//!
//! Every node checks every device that it might have to use, on its own schedule. Whether a fencing attempt can work
//! depends on the node that makes it: on its network, its agents and its files with secrets. So a check from another
//! node would prove nothing, and no node has to be chosen for the checks.
//!
//! The node asks each device for the power state of each node that the device can switch. For a running node the answer
//! must be "on". Some devices say "off" instead: a hypervisor without `virsh`, a suspended guest, a power outlet that
//! nothing is plugged into. Such a device would prove a node off that still runs. A reading of "off" counts as wrong
//! only if the same boot answers a heartbeat that was sent after the reading.
//!
//! Each check is an [`Effect::CheckDevice`]. The node proposes a command only when its verdict about a device changes.
//! The time of the last check is not shared with other nodes, because every check would then need an entry in the log.
//!
//! Invariants:
//! - only a few checks run at a time;
//! - no check starts while a fencing attempt uses the device, because many controllers accept only one session. An
//!   attempt does not wait for a check that is already running;
//! - a node checks nothing before it has joined, or after its boot was fenced.

mod schedule;

use crate::Effect;
use crate::context::Context;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::text::excerpt;
use hafen_model::{DeviceId, Digest, FencingDevice, NodeId, Spec};
use hafen_state::node_local::{DeviceCheckResult, PowerQueryResults, PowerReading};
use hafen_state::{Command, Feature, FenceDeviceCheckVerdict, State};
use schedule::{DeviceSchedule, PowerCheck, UnconfirmedOffReading, verdict_error};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many checks run at a time. Fencing agents are Python programs, and more of them would slow down the services.
const MAX_CONCURRENT_CHECKS: usize = 2;
/// The first check of a device runs within this time after the device was added or changed, or one of its nodes has
/// booted. The exact delay is a hash of the node's and the device's names, so that not all nodes ask one device at the
/// same moment.
const MAX_FIRST_CHECK_DELAY: Duration = Duration::from_secs(10);
/// After this time, a node that has read "off" may have been switched on.
const MAX_OFF_READING_AGE: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Default)]
pub(crate) struct DeviceChecks {
    devices: BTreeMap<DeviceId, DeviceSchedule>,
    /// The number of checks that have ended.
    finished_check_count: u64,
    last_schedule_inputs: Option<ScheduleInputs>,
}

/// The inputs that decide which fencing devices this node checks. The schedules are rebuilt when they change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ScheduleInputs {
    spec: Digest,
    is_leaving: bool,
}

impl DeviceChecks {
    /// The results of the last checks. Empty until the first one has ended.
    pub fn last_results(&self) -> BTreeMap<DeviceId, DeviceCheckResult> {
        let mut results = BTreeMap::new();
        for (name, schedule) in &self.devices {
            if let Some(result) = &schedule.last_check {
                results.insert(name.clone(), result.clone());
            }
        }
        results
    }

    /// The last answer of each device about each of its nodes.
    pub fn last_answers(&self) -> PowerQueryResults {
        let mut answers = PowerQueryResults::new();
        for (name, schedule) in &self.devices {
            for (target, result) in &schedule.results_by_node {
                answers.insert((name.clone(), target.clone()), result.answer.clone());
            }
        }
        answers
    }

    pub fn finished_check_count(&self) -> u64 {
        self.finished_check_count
    }

    /// When the next check of a fencing device is due. Overdue checks are left out: they wait for an event, such as the
    /// end of another check, and need no timer.
    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        self.devices
            .values()
            .filter(|schedule| schedule.is_idle())
            .map(|schedule| schedule.next_check_at)
            .filter(|next_check_at| *next_check_at > now)
            .min()
    }

    /// Requests an immediate check of the devices that can switch `node`, or of all devices if `node` is `None`.
    pub fn request_checks(&mut self, node: Option<&NodeId>) {
        for schedule in self.devices.values_mut() {
            let fenceable_nodes =
                schedule.fenceable_nodes.iter().filter(|target| node.is_none_or(|node| *target == node));
            schedule.requested_nodes.extend(fenceable_nodes.cloned());
        }
    }

    /// Requests an immediate check of each idle device that was never asked about this node.
    pub fn request_first_checks(&mut self, node: &NodeId) {
        for schedule in self.devices.values_mut().filter(|schedule| schedule.is_idle()) {
            if schedule.fenceable_nodes.contains(node) && !schedule.results_by_node.contains_key(node) {
                schedule.requested_nodes.insert(node.clone());
            }
        }
    }

    pub fn is_check_requested(&self) -> bool {
        self.devices.values().any(|schedule| !schedule.requested_nodes.is_empty())
    }

    /// The node whose power state the device is reading now. Returns `None` unless that is an early check of a silent
    /// node.
    pub fn silent_node_being_checked(&self, device: &DeviceId) -> Option<&NodeId> {
        let check = self.devices.get(device)?.running_check.as_ref()?;
        if check.is_for_silent_node { Some(&check.target) } else { None }
    }

    pub fn on_check_finished(&mut self, cx: &Context, device: &DeviceId, reading: PowerReading) {
        let Some(schedule) = self.devices.get_mut(device) else { return };
        let Some(check) = schedule.running_check.take() else { return };
        self.finished_check_count += 1;
        match reading {
            PowerReading::On => {
                schedule.fastest_check_duration = schedule.fastest_check_duration.min(cx.elapsed(check.started_at));
                if !cx.has_recently_stalled() {
                    schedule.last_check_duration = Some(cx.elapsed(check.started_at));
                }
                schedule.record_verdict(cx, check, FenceDeviceCheckVerdict::Usable);
            }
            // The device says "off" for an online node. Heartbeats must first show whether that is true.
            PowerReading::Off if check.boot.is_some() => {
                schedule.unconfirmed_off_reading = Some(UnconfirmedOffReading { check, heartbeat_nonce: None })
            }
            PowerReading::Off => schedule.record_off_reading(cx, check),
            // The fault that silenced the node may have hit its fencing device too. Record no verdict: the fencing
            // attempt that follows will show whether the device works.
            PowerReading::Failed(_) if check.is_for_silent_node => {}
            PowerReading::Failed(reason) => {
                let reason = excerpt::shorten(&reason, hafen_state::MAX_DEVICE_ERROR_CHARS);
                schedule.record_verdict(cx, check, FenceDeviceCheckVerdict::Unusable(reason))
            }
        }
    }

    /// Starts the checks that are due, and proposes the verdicts that differ from the committed ones.
    pub fn run(&mut self, cx: &Context, out: &mut Output) {
        self.update_schedules(cx);
        for (name, schedule) in &mut self.devices {
            if schedule.verify_off_reading(cx) {
                self.finished_check_count += 1;
            }
            // Check sooner if one of the device's nodes has rebooted since its last check.
            if schedule.last_check.is_some() && schedule.node_with_unchecked_boot(&cx.state).is_some() {
                let check_delay = first_check_delay(cx.node(), name, &schedule.device);
                schedule.next_check_at = schedule.next_check_at.min(cx.now + check_delay);
            }
        }
        self.start_due_checks(cx, out);
        for (device, verdict) in self.verdicts(cx) {
            if self.differs_from_committed(cx, &device, &verdict) {
                out.propose_unless_pending(
                    ProposalTag::DeviceCheck(device.clone()),
                    verdict_command(cx, device, verdict),
                );
            }
        }
    }

    /// Whether an "off" from this device means that a silent node is really off. The device must have reported "on" for
    /// the node's current boot, and never "off" for a running node.
    pub fn is_trusted_for_silent_node(&self, state: &State, name: &DeviceId, target: &NodeId) -> bool {
        self.devices.get(name).is_some_and(|schedule| schedule.has_reported_power_on(state, target))
            && was_always_trusted(state, name)
    }

    /// Whether a scheduled check has read "off" for this node, and no heartbeat has contradicted that.
    pub fn has_read_off(&self, cx: &Context, name: &DeviceId, target: &NodeId) -> bool {
        let reading = self.devices.get(name).and_then(|schedule| schedule.unconfirmed_off_reading.as_ref());
        reading.is_some_and(|reading| {
            reading.check.target == *target && cx.elapsed(reading.check.started_at) <= MAX_OFF_READING_AGE
        }) && was_always_trusted(&cx.state, name)
    }

    /// Whether the device has ever read "on" within this time.
    pub fn has_answered_within(&self, name: &DeviceId, duration: Duration) -> bool {
        self.devices.get(name).is_some_and(|schedule| schedule.fastest_check_duration <= duration)
    }

    /// How long the slowest device has taken for its last successful check. None before the first one.
    pub fn latency(&self) -> Option<Duration> {
        self.devices.values().filter_map(|schedule| schedule.last_check_duration).max()
    }

    /// Asks a device for the power state of a node whose heartbeats have stopped. Returns whether the check was
    /// started. The device must be idle and trusted.
    pub fn start_silent_node_check(
        &mut self,
        cx: &Context,
        name: &DeviceId,
        target: &NodeId,
        timeout: Duration,
        out: &mut Output,
    ) -> bool {
        let is_trusted = self.is_trusted_for_silent_node(&cx.state, name, target);
        let Some(schedule) = self.devices.get_mut(name) else { return false };
        if !is_trusted || !schedule.is_idle() || is_used_for_fencing(&cx.state, name) {
            return false;
        }
        schedule.running_check = Some(PowerCheck { is_for_silent_node: true, ..PowerCheck::new(cx, target) });
        let device = FencingDevice { timeout, retries: 0, ..schedule.device.clone() };
        out.emit(Effect::CheckDevice { name: name.clone(), device, target: target.clone() });
        true
    }

    fn start_due_checks(&mut self, cx: &Context, out: &mut Output) {
        let mut running_check_count = self.devices.values().filter(|schedule| schedule.running_check.is_some()).count();
        for (name, schedule) in &mut self.devices {
            if running_check_count >= MAX_CONCURRENT_CHECKS {
                break;
            }
            let is_due = schedule.next_check_at <= cx.now || !schedule.requested_nodes.is_empty();
            if !is_due || !schedule.is_idle() || is_used_for_fencing(&cx.state, name) {
                continue;
            }
            let Some(target) = schedule.next_node_to_check(&cx.state).cloned() else { continue };
            schedule.requested_nodes.remove(&target);
            schedule.running_check = Some(PowerCheck::new(cx, &target));
            schedule.started_check_count += 1;
            running_check_count += 1;
            out.emit(Effect::CheckDevice { name: name.clone(), device: schedule.device.clone(), target });
        }
    }

    /// Adopts the devices of a new commit. Devices that have not changed keep their schedule.
    fn update_schedules(&mut self, cx: &Context) {
        let spec = cx.state.target.as_ref().map_or_else(Digest::default, |target| target.spec);
        let schedule_inputs = ScheduleInputs { spec, is_leaving: cx.is_leaving() };
        if self.last_schedule_inputs == Some(schedule_inputs) {
            return;
        }
        self.last_schedule_inputs = Some(schedule_inputs);
        let mut previous_schedules = std::mem::take(&mut self.devices);
        let Some(spec) = cx.state.spec() else { return };
        if cx.is_leaving() || !spec.cluster.fencing.enabled {
            return;
        }
        let config_problems = spec.devices_with_unreliable_off();
        for (name, fenceable_nodes) in fenceable_nodes_by_device(spec, cx.node()) {
            let Some(device) = spec.devices.get(name) else { continue };
            if device.is_watchdog() || device.check_interval.is_zero() {
                continue;
            }
            let mut schedule = match previous_schedules.remove(name) {
                Some(schedule) if schedule.device == *device => schedule,
                Some(_) | None => {
                    DeviceSchedule::new(device.clone(), cx.now + first_check_delay(cx.node(), name, device))
                }
            };
            schedule.results_by_node.retain(|target, _| fenceable_nodes.contains(target));
            schedule.requested_nodes.retain(|target| fenceable_nodes.contains(target));
            schedule.fenceable_nodes = fenceable_nodes;
            schedule.config_problem = config_problems.get(name).cloned();
            self.devices.insert(name.clone(), schedule);
        }
    }

    /// This node's verdict about each fencing device. A device that is no longer checked counts as usable, so that an
    /// earlier bad verdict is withdrawn. A device whose first check is still pending gets no verdict, so that the
    /// committed one stays.
    fn verdicts(&self, cx: &Context) -> BTreeMap<DeviceId, FenceDeviceCheckVerdict> {
        let mut verdicts = BTreeMap::new();
        let unusable_devices = cx.own_node_state().into_iter().flat_map(|node| node.bad_devices.keys());
        let distrusted_devices = cx.state.distrusted_devices.values().flat_map(BTreeMap::keys);
        let withdrawable_devices =
            distrusted_devices.filter(|name| is_distrusted_by_this_node(cx, name) || is_never_checked(cx, name));
        for name in unusable_devices.chain(withdrawable_devices) {
            if !self.devices.contains_key(name) {
                verdicts.insert(name.clone(), FenceDeviceCheckVerdict::Usable);
            }
        }
        for (name, schedule) in &self.devices {
            if let Some(verdict) = schedule.verdict(&cx.state) {
                verdicts.insert(name.clone(), verdict);
            }
        }
        verdicts
    }

    /// Whether a verdict must be proposed. A device that read "off" for a running node is trusted again only when it
    /// reads "on", whichever node saw the wrong reading.
    fn differs_from_committed(&self, cx: &Context, name: &DeviceId, verdict: &FenceDeviceCheckVerdict) -> bool {
        let is_recorded_as_unusable = cx.own_node_state().is_some_and(|node| node.bad_devices.contains_key(name));
        match verdict {
            FenceDeviceCheckVerdict::Usable
                if is_distrusted_by_this_node(cx, name) || may_withdraw_absent_nodes_distrust(cx, name) =>
            {
                match self.devices.get(name) {
                    Some(schedule) => schedule.reports_all_nodes_on(&cx.state),
                    None => !cx.is_leaving(),
                }
            }
            FenceDeviceCheckVerdict::Usable => is_recorded_as_unusable,
            FenceDeviceCheckVerdict::Distrusted(_) if cx.state.has(Feature::DistrustedDevices) => {
                !is_distrusted_by_this_node(cx, name)
            }
            FenceDeviceCheckVerdict::Unusable(_) | FenceDeviceCheckVerdict::Distrusted(_) => !is_recorded_as_unusable,
        }
    }
}

fn was_always_trusted(state: &State, device: &DeviceId) -> bool {
    !state.previously_distrusted.contains(device) && !state.unreliable_fence_devices().contains_key(device)
}

/// The command that records a verdict about a device. Without `Feature::DistrustedDevices`, the log can only record
/// whether the check has failed.
fn verdict_command(cx: &Context, device: DeviceId, verdict: FenceDeviceCheckVerdict) -> Command {
    let node = cx.node().clone();
    let incarnation = cx.incarnation().clone();
    if cx.state.has(Feature::DistrustedDevices) {
        Command::ReportDeviceVerdict { node, incarnation, device, verdict }
    } else {
        Command::DeviceChecked { node, incarnation, device, error: verdict_error(&verdict) }
    }
}

/// Whether a fencing attempt uses a device.
fn is_used_for_fencing(state: &State, device: &DeviceId) -> bool {
    state.attempts.values().any(|attempt| attempt.outcome.is_none() && attempt.devices.contains(device))
}

/// Whether the state records that this node distrusts a device, for example because it reported "off" for a running
/// node.
fn is_distrusted_by_this_node(cx: &Context, device: &DeviceId) -> bool {
    cx.state.distrusted_devices.get(cx.node()).is_some_and(|devices| devices.contains_key(device))
}

/// Whether this node may withdraw the distrust in a device on behalf of nodes that are gone. It may not if the device
/// fences this node, because a node never asks a device for its own power state.
fn may_withdraw_absent_nodes_distrust(cx: &Context, device: &DeviceId) -> bool {
    let node = cx.state.spec().and_then(|spec| spec.nodes.get(cx.node()));
    let fences_this_node = node.is_some_and(|node| node.fencing.iter().any(|level| level.contains(device)));
    !fences_this_node && cx.state.absent_false_off_reporters(device).next().is_some()
}

/// Whether no node checks a device, because the target does not have it or switches its checks off.
fn is_never_checked(cx: &Context, device: &DeviceId) -> bool {
    let device_in_target = cx.state.spec().and_then(|spec| spec.devices.get(device));
    device_in_target.is_none_or(|device| device.check_interval.is_zero())
}

/// The fencing devices of all nodes but `own_node`, each with the nodes that it can switch off.
fn fenceable_nodes_by_device<'a>(spec: &'a Spec, own_node: &NodeId) -> BTreeMap<&'a DeviceId, Vec<NodeId>> {
    let mut fenceable_nodes_by_device: BTreeMap<&DeviceId, Vec<NodeId>> = BTreeMap::new();
    for (target, node) in spec.nodes.iter().filter(|(target, _)| *target != own_node) {
        for device in node.fencing.iter().flatten() {
            let fenceable_nodes = fenceable_nodes_by_device.entry(device).or_default();
            if !fenceable_nodes.contains(target) {
                fenceable_nodes.push(target.clone());
            }
        }
    }
    fenceable_nodes_by_device
}

/// The delay before this node first checks a device. It is derived from the FNV-1a hash of the node's and the device's
/// names.
fn first_check_delay(node: &NodeId, name: &DeviceId, device: &FencingDevice) -> Duration {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in format!("{node} {name}").bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    let max_delay = MAX_FIRST_CHECK_DELAY.min(device.check_interval);
    max_delay.mul_f64((hash >> 32) as f64 / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests;
