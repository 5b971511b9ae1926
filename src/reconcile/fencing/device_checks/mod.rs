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

use crate::Effect;
use crate::context::Context;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::text::excerpt;
use hafen_model::{BootId, DeviceId, Digest, FencingDevice, NodeId, Spec};
use hafen_state::node_local::{DeviceCheckResult, PowerQueryResult, PowerQueryResults, PowerReading};
use hafen_state::{Command, Feature, FenceDeviceCheckVerdict, Membership, State};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How many checks run at a time. Fencing agents are Python programs, and more of them would slow down the services.
const MAX_CONCURRENT_CHECKS: usize = 2;
/// The first check of a device runs within this time after the device was added or changed, or one of its nodes has
/// booted. The exact delay is a hash of the node's and the device's names, so that not all nodes ask one device at the
/// same moment.
const MAX_FIRST_CHECK_DELAY: Duration = Duration::from_secs(10);
/// After this time, a node that has read "off" may have been switched on.
const MAX_OFF_READING_AGE: Duration = Duration::from_secs(15);
/// A device that failed its check is asked again after this time at the latest, because somebody may be repairing it.
const MAX_RECHECK_DELAY: Duration = Duration::from_secs(60);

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

#[derive(Debug, Clone)]
struct DeviceSchedule {
    device: FencingDevice,
    /// The nodes that the device can switch off, except this node.
    fenceable_nodes: Vec<NodeId>,
    /// Why the device's settings alone make its power readings worthless. None: the settings have no such problem.
    config_problem: Option<String>,
    next_check_at: Duration,
    /// The nodes for which an operator has requested an immediate check of this device.
    nodes_requested_by_operator: BTreeSet<NodeId>,
    /// The number of checks that have begun. It selects the next node in `fenceable_nodes`, round-robin.
    started_check_count: usize,
    running_check: Option<PowerCheck>,
    unconfirmed_off_reading: Option<UnconfirmedOffReading>,
    results_by_node: BTreeMap<NodeId, PowerCheckResult>,
    last_check: Option<DeviceCheckResult>,
    /// The shortest time that the device has taken to report "on".
    fastest_check_duration: Duration,
    /// The time that the device has last taken to report "on".
    last_check_duration: Option<Duration>,
}

/// A device has reported "off" for a node that was online. It is not known yet whether that report is true.
#[derive(Debug, Clone)]
struct UnconfirmedOffReading {
    check: PowerCheck,
    /// A heartbeat sequence number from after the reading. If the checked boot echoes it or a later one, the boot is
    /// alive and the reading was wrong. None until the next step assigns the number.
    heartbeat_nonce: Option<u64>,
}

/// One request for the power state of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PowerCheck {
    target: NodeId,
    /// The boot of the checked node when the check began. None: the node was not online.
    boot: Option<BootId>,
    started_wall_ms: u64,
    started_at: Duration,
    /// Whether the leader makes this check because the node's heartbeats have stopped (see `early_power_check`).
    is_for_silent_node: bool,
}

/// The result of a device's latest power check for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PowerCheckResult {
    boot: Option<BootId>,
    answer: PowerQueryResult,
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
            schedule.nodes_requested_by_operator.extend(fenceable_nodes.cloned());
        }
    }

    pub fn is_check_requested(&self) -> bool {
        self.devices.values().any(|schedule| !schedule.nodes_requested_by_operator.is_empty())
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
            let is_due = schedule.next_check_at <= cx.now || !schedule.nodes_requested_by_operator.is_empty();
            if !is_due || !schedule.is_idle() || is_used_for_fencing(&cx.state, name) {
                continue;
            }
            let Some(target) = schedule.next_node_to_check(&cx.state).cloned() else { continue };
            schedule.nodes_requested_by_operator.remove(&target);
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
            schedule.nodes_requested_by_operator.retain(|target| fenceable_nodes.contains(target));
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

impl PowerCheck {
    fn new(cx: &Context, target: &NodeId) -> Self {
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
    fn new(device: FencingDevice, next_check_at: Duration) -> Self {
        Self {
            device,
            fenceable_nodes: Vec::new(),
            config_problem: None,
            next_check_at,
            nodes_requested_by_operator: BTreeSet::new(),
            started_check_count: 0,
            running_check: None,
            unconfirmed_off_reading: None,
            results_by_node: BTreeMap::new(),
            last_check: None,
            fastest_check_duration: Duration::MAX,
            last_check_duration: None,
        }
    }

    fn is_idle(&self) -> bool {
        self.running_check.is_none() && self.unconfirmed_off_reading.is_none() && self.config_problem.is_none()
    }

    /// The node whose power state the next check reads. A node that an operator requested comes first, then a node that
    /// has rebooted, then the next in round-robin order.
    fn next_node_to_check(&self, state: &State) -> Option<&NodeId> {
        let next_in_turn = self.fenceable_nodes.get(self.started_check_count % self.fenceable_nodes.len().max(1));
        self.nodes_requested_by_operator.first().or_else(|| self.node_with_unchecked_boot(state)).or(next_in_turn)
    }

    /// An online node whose current boot the device was not yet asked about.
    fn node_with_unchecked_boot(&self, state: &State) -> Option<&NodeId> {
        self.fenceable_nodes.iter().find(|target| {
            let Some(boot) = online_boot(state, target) else { return false };
            self.results_by_node.get(*target).is_none_or(|result| result.boot.as_ref() != Some(boot))
        })
    }

    /// The worst verdict for any of the device's nodes. Verdicts about boots that have ended do not count.
    fn verdict(&self, state: &State) -> Option<FenceDeviceCheckVerdict> {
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
    fn has_reported_power_on(&self, state: &State, target: &NodeId) -> bool {
        let Some(result) = self.results_by_node.get(target) else { return false };
        result.boot.as_ref() == online_boot(state, target) && result.answer.verdict == FenceDeviceCheckVerdict::Usable
    }

    /// Whether the device has reported "on" for every online node, and none of its nodes is suspect or joining. For a
    /// suspect or joining node, nobody can verify the device's answer.
    fn reports_all_nodes_on(&self, state: &State) -> bool {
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

    fn record_verdict(&mut self, cx: &Context, check: PowerCheck, verdict: FenceDeviceCheckVerdict) {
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
    fn record_off_reading(&mut self, cx: &Context, check: PowerCheck) {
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
    fn verify_off_reading(&mut self, cx: &Context) -> bool {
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

fn was_always_trusted(state: &State, device: &DeviceId) -> bool {
    !state.previously_distrusted.contains(device) && !state.unreliable_fence_devices().contains_key(device)
}

fn verdict_severity(verdict: &FenceDeviceCheckVerdict) -> u8 {
    match verdict {
        FenceDeviceCheckVerdict::Usable => 0,
        FenceDeviceCheckVerdict::Unusable(_) => 1,
        FenceDeviceCheckVerdict::Distrusted(_) => 2,
    }
}

fn verdict_error(verdict: &FenceDeviceCheckVerdict) -> Option<String> {
    match verdict {
        FenceDeviceCheckVerdict::Usable => None,
        FenceDeviceCheckVerdict::Unusable(reason) | FenceDeviceCheckVerdict::Distrusted(reason) => Some(reason.clone()),
    }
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
