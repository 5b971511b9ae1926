//! Scheduled checks of fencing devices: could this node use them, and are their readings true?
//!
//! Every node checks every device that it might have to use, at times of its own. Whether a fencing attempt can work
//! depends on the node that makes it: on its network, its agents and its files with secrets. So a check from another
//! node would prove nothing, and no node has to be chosen for the checks.
//!
//! The node asks each device for the power state of each node that the device can switch. For a running node the answer
//! must be "on". Some devices say "off" instead: a hypervisor without `virsh`, a suspended guest, a power outlet that
//! nothing is plugged into. Such a device would prove a node off that still runs. A reading of "off" counts as wrong
//! only if the same boot answers a heartbeat that was sent after the reading.
//!
//! Input: the devices of the target, the time, heartbeats. Output: [`Effect::CheckDevice`], and a command when the verdict
//! about a device changes. Only this node knows when it last checked a device: to share that, every check would need an
//! entry in the log.
//!
//! Invariants:
//! - only a few checks run at a time;
//! - no check runs while a fencing attempt uses the device, because many controllers accept only one session;
//! - a boot that may not act checks nothing.

use crate::node::ProposalTag;
use crate::{ContactSnapshot, Effect, Node};
use hafen_model::{BootId, DeviceId, Digest, FencingDevice, NodeId};
use hafen_state::node_local::{DeviceAnswer, DeviceAnswers, DeviceCheckResult, PowerReading};
use hafen_state::{Command, DeviceVerdict, Membership, SECTIONS_LEVEL, State};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How many checks run at a time. Fencing agents are Python programs, and more of them would slow down the services.
const MAX_CONCURRENT_CHECKS: usize = 2;
/// The first check of a new or changed device, or of a node that has booted, comes within this time. The exact time
/// depends on the names, so that not all nodes ask one device at the same moment.
const MAX_FIRST_CHECK_DELAY: Duration = Duration::from_secs(10);
/// A device that failed its check is asked again after this time at the latest, because somebody may be repairing it.
const MAX_RECHECK_DELAY: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default)]
pub(crate) struct DeviceChecks {
    devices: BTreeMap<DeviceId, DeviceSchedule>,
    /// The number of checks that have ended.
    finished_count: u64,
    /// The spec for which `devices` was made, and whether this node was leaving then.
    scheduled_for: Option<(Digest, bool)>,
}

#[derive(Debug, Clone)]
struct DeviceSchedule {
    device: FencingDevice,
    /// The nodes that the device can switch, without this node.
    targets: Vec<NodeId>,
    /// Set if the device's settings alone make its readings worthless: the reason.
    config_problem: Option<String>,
    next_check_at: Duration,
    /// The nodes that an operator wants the device to be asked about now.
    requested_targets: BTreeSet<NodeId>,
    /// The number of checks that have begun. The targets take turns.
    started_count: usize,
    running_check: Option<PowerCheck>,
    /// The device read "off" for a node that was online. That is wrong if this boot answers the heartbeat with this
    /// number or a later one.
    unconfirmed_off: Option<(PowerCheck, u64)>,
    results: BTreeMap<NodeId, PowerCheckResult>,
    last_check: Option<DeviceCheckResult>,
    /// How long its quickest reading of "on" took.
    fastest_check: Duration,
}

/// The node that a check asks about.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PowerCheck {
    target: NodeId,
    /// None: the node was not online.
    boot: Option<BootId>,
    started_ms: u64,
    started_at: Duration,
    /// The check is an early look at a silent node.
    is_early: bool,
}

/// The last verdict of a device's check for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PowerCheckResult {
    boot: Option<BootId>,
    answer: DeviceAnswer,
}

impl DeviceSchedule {
    fn is_idle(&self) -> bool {
        self.running_check.is_none() && self.unconfirmed_off.is_none() && self.config_problem.is_none()
    }

    /// An online node whose current boot the device was not yet asked about.
    fn unchecked_target(&self, state: &State) -> Option<&NodeId> {
        self.targets.iter().find(|target| {
            let boot = online_boot(state, target);
            boot.is_some() && self.results.get(*target).map(|result| &result.boot) != Some(&boot)
        })
    }

    /// The worst verdict for any of the device's nodes. Verdicts from boots that are over do not count.
    fn verdict(&self, state: &State) -> Option<DeviceVerdict> {
        if let Some(reason) = &self.config_problem {
            return Some(DeviceVerdict::Distrusted(reason.clone()));
        }
        let is_current = |(target, result): &(&NodeId, &PowerCheckResult)| match &result.boot {
            Some(boot) => state.nodes.get(*target).is_some_and(|node| {
                node.incarnation.boot == *boot && !matches!(node.membership, Membership::Fenced | Membership::Left)
            }),
            None => true,
        };
        let severity = |verdict: &&DeviceVerdict| match verdict {
            DeviceVerdict::Usable => 0,
            DeviceVerdict::Unusable(_) => 1,
            DeviceVerdict::Distrusted(_) => 2,
        };
        let verdicts = self.results.iter().filter(is_current).map(|(_, result)| &result.answer.verdict);
        verdicts.max_by_key(severity).cloned().or_else(|| self.last_check.is_some().then_some(DeviceVerdict::Usable))
    }

    fn record_verdict(&mut self, check: PowerCheck, verdict: DeviceVerdict, now: Duration, wall_ms: u64) {
        let error = match &verdict {
            DeviceVerdict::Usable => None,
            DeviceVerdict::Unusable(reason) | DeviceVerdict::Distrusted(reason) => Some(reason.clone()),
        };
        self.next_check_at =
            now + if error.is_some() { self.device.check.min(MAX_RECHECK_DELAY) } else { self.device.check };
        self.last_check = Some(DeviceCheckResult { at_ms: wall_ms, error });
        let answer = DeviceAnswer { began_ms: check.started_ms, verdict };
        self.results.insert(check.target, PowerCheckResult { boot: check.boot, answer });
    }

    /// Whether the device reads "on" for every online node, and nobody is silent: a silent node may be the one for which
    /// it reads "off" although that node runs.
    fn reads_all_on(&self, state: &State) -> bool {
        let reads_correctly = |target: &NodeId| match state.nodes.get(target).map(|node| node.membership) {
            Some(Membership::Online) => self.results.get(target).is_some_and(|result| {
                result.boot == online_boot(state, target) && result.answer.verdict == DeviceVerdict::Usable
            }),
            Some(Membership::Joining | Membership::Suspect) => false,
            Some(Membership::Fenced | Membership::Left) | None => true,
        };
        self.targets.iter().any(|target| online_boot(state, target).is_some())
            && self.targets.iter().all(reads_correctly)
    }

    /// Takes a reading of "off" for a node that may really be off. A distrusted device stays distrusted.
    fn record_off_reading(&mut self, check: PowerCheck, now: Duration, wall_ms: u64) {
        match self.results.get(&check.target).cloned() {
            Some(PowerCheckResult {
                boot,
                answer: DeviceAnswer { verdict: verdict @ DeviceVerdict::Distrusted(_), .. },
            }) => {
                self.record_verdict(PowerCheck { boot, ..check }, verdict, now, wall_ms);
            }
            // The reading says nothing about a boot that runs.
            Some(_) | None => {
                self.record_verdict(PowerCheck { boot: None, ..check }, DeviceVerdict::Usable, now, wall_ms)
            }
        }
    }

    /// Decides about a reading of "off" for an online node, as soon as that is possible. The device is distrusted only
    /// if that boot is still alive.
    fn resolve_off_reading(&mut self, state: &State, contacts: &ContactSnapshot, now: Duration, wall_ms: u64) -> bool {
        let Some((check, seq)) = self.unconfirmed_off.clone() else { return false };
        let Some(boot) = check.boot.clone() else { return false };
        if online_boot(state, &check.target).as_ref() != Some(&boot) {
            // The node was off, or is about to be.
            self.unconfirmed_off = None;
            self.record_off_reading(check, now, wall_ms);
        } else if contacts.has_echoed(&check.target, &boot, seq) {
            self.unconfirmed_off = None;
            let reason = format!("it reads off, but {} is running: what it says proves no node off", check.target);
            self.record_verdict(check, DeviceVerdict::Distrusted(reason), now, wall_ms);
        } else {
            return false;
        }
        true
    }
}

/// The current boot of a node, if the node is online.
fn online_boot(state: &State, node: &NodeId) -> Option<BootId> {
    let node = state.nodes.get(node).filter(|node| node.membership == Membership::Online)?;
    Some(node.incarnation.boot.clone())
}

/// Whether a fencing attempt uses a device.
fn is_used_for_fencing(state: &State, device: &DeviceId) -> bool {
    state.attempts.values().any(|attempt| attempt.outcome.is_none() && attempt.devices.contains(device))
}

impl DeviceChecks {
    /// Asks the devices of this node, or of all nodes, as soon as they are free.
    pub fn request_checks(&mut self, node: Option<&NodeId>) {
        for schedule in self.devices.values_mut() {
            let targets = schedule.targets.iter().filter(|target| node.is_none_or(|node| *target == node));
            schedule.requested_targets.extend(targets.cloned());
        }
    }

    /// The node that a device is being asked about, if that is an early look.
    pub fn early_check_target(&self, device: &DeviceId) -> Option<&NodeId> {
        self.devices.get(device)?.running_check.as_ref().filter(|check| check.is_early).map(|check| &check.target)
    }

    /// Takes the result of a check.
    pub fn on_check_finished(&mut self, device: &DeviceId, reading: PowerReading, now: Duration, wall_ms: u64) {
        let Some(schedule) = self.devices.get_mut(device) else { return };
        let Some(check) = schedule.running_check.take() else { return };
        self.finished_count += 1;
        let verdict = match reading {
            PowerReading::On => {
                schedule.fastest_check = schedule.fastest_check.min(now.saturating_sub(check.started_at));
                DeviceVerdict::Usable
            }
            // The device answered. Wait until it is known whether the node runs.
            PowerReading::Off if check.boot.is_some() => {
                schedule.unconfirmed_off = Some((check, u64::MAX));
                return;
            }
            PowerReading::Off => {
                return schedule.record_off_reading(check, now, wall_ms);
            }
            // The fault that silenced the node may have hit its device too. A fencing attempt will tell.
            PowerReading::Failed(_) if check.is_early => return,
            PowerReading::Failed(reason) => DeviceVerdict::Unusable(reason),
        };
        schedule.record_verdict(check, verdict, now, wall_ms);
    }

    /// When the next check is due. Checks that are already due wait for something else, and that event begins them.
    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        self.devices
            .values()
            .filter(|schedule| schedule.is_idle())
            .map(|schedule| schedule.next_check_at)
            .filter(|next_check_at| *next_check_at > now)
            .min()
    }
}

impl Node {
    /// The results of this node's last checks. Empty until the first one has ended.
    pub fn checked(&self) -> BTreeMap<DeviceId, DeviceCheckResult> {
        let last_check_of =
            |(name, schedule): (&DeviceId, &DeviceSchedule)| Some((name.clone(), schedule.last_check.clone()?));
        self.device_checks.devices.iter().filter_map(last_check_of).collect()
    }

    /// The last answers of the devices.
    pub fn device_answers(&self) -> DeviceAnswers {
        let answers_of = |(name, schedule): (&DeviceId, &DeviceSchedule)| -> DeviceAnswers {
            let results = schedule.results.iter();
            results.map(|(target, result)| ((name.clone(), target.clone()), result.answer.clone())).collect()
        };
        self.device_checks.devices.iter().flat_map(answers_of).collect()
    }

    /// The number of checks that have ended. If it has changed, [`Node::checked`] has too.
    pub fn checks_ended(&self) -> u64 {
        self.device_checks.finished_count
    }

    pub(crate) fn run_device_checks(&mut self) {
        self.schedule_device_checks();
        self.resolve_off_readings();
        let now = self.now;
        let mut running_count =
            self.device_checks.devices.values().filter(|schedule| schedule.running_check.is_some()).count();
        for (name, schedule) in &mut self.device_checks.devices {
            let is_due = schedule.next_check_at <= now || !schedule.requested_targets.is_empty();
            if !schedule.is_idle()
                || !is_due
                || running_count >= MAX_CONCURRENT_CHECKS
                || is_used_for_fencing(&self.state, name)
            {
                continue;
            }
            let next_in_turn = schedule.targets.get(schedule.started_count % schedule.targets.len().max(1));
            let requested = schedule.requested_targets.first();
            let Some(target) = requested.or_else(|| schedule.unchecked_target(&self.state)).or(next_in_turn).cloned()
            else {
                continue;
            };
            schedule.requested_targets.remove(&target);
            let boot = online_boot(&self.state, &target);
            schedule.running_check = Some(PowerCheck {
                target: target.clone(),
                boot,
                started_ms: self.wall_ms,
                started_at: now,
                is_early: false,
            });
            schedule.started_count += 1;
            running_count += 1;
            self.effects.push(Effect::CheckDevice { name: name.clone(), device: schedule.device.clone(), target });
        }
        self.report_device_verdicts();
    }

    /// Begins an early look, if the device is free and has read "on" for this boot. Its answer must be expected `within`
    /// the given time, or it would be in the way of the fencing attempt. Returns whether the device was asked.
    pub(crate) fn start_early_check(&mut self, name: &DeviceId, target: &NodeId, within: Duration) -> bool {
        let Some(schedule) = self.device_checks.devices.get_mut(name) else { return false };
        let boot = online_boot(&self.state, target);
        let last_result = schedule.results.get(target);
        let has_read_on =
            last_result.is_some_and(|result| result.boot == boot && result.answer.verdict == DeviceVerdict::Usable);
        if !has_read_on
            || !schedule.is_idle()
            || schedule.fastest_check > within
            || is_used_for_fencing(&self.state, name)
        {
            return false;
        }
        let (started_ms, started_at) = (self.wall_ms, self.now);
        schedule.running_check =
            Some(PowerCheck { target: target.clone(), boot, started_ms, started_at, is_early: true });
        let device = FencingDevice { timeout: within, retries: 0, ..schedule.device.clone() };
        self.effects.push(Effect::CheckDevice { name: name.clone(), device, target: target.clone() });
        true
    }

    /// Compares readings of "off" with heartbeats. Also brings a check forward if a node has a boot that the device was
    /// not asked about.
    fn resolve_off_readings(&mut self) {
        let future_seq = self.contacts.future_seq();
        for (name, schedule) in &mut self.device_checks.devices {
            if let Some((_, seq)) = schedule.unconfirmed_off.as_mut().filter(|(_, seq)| *seq == u64::MAX) {
                *seq = future_seq;
            }
            if schedule.resolve_off_reading(&self.state, &self.contacts, self.now, self.wall_ms) {
                self.device_checks.finished_count += 1;
            }
            if schedule.last_check.is_some() && schedule.unchecked_target(&self.state).is_some() {
                let delay = Self::first_check_delay(&self.config.node, name, &schedule.device);
                schedule.next_check_at = schedule.next_check_at.min(self.now + delay);
            }
        }
    }

    /// Takes the devices of a new commit. Devices that have not changed keep their schedule.
    fn schedule_device_checks(&mut self) {
        let spec = self.state.target.as_ref().map_or_else(Digest::default, |target| target.spec);
        let scheduled_for = Some((spec, self.is_leaving()));
        if self.device_checks.scheduled_for == scheduled_for {
            return;
        }
        self.device_checks.scheduled_for = scheduled_for;
        let to_check = if self.is_leaving() { BTreeMap::new() } else { self.devices_to_check() };
        let config_problems = self.state.spec().map(|spec| spec.unproven_devices()).unwrap_or_default();
        self.device_checks
            .devices
            .retain(|name, schedule| to_check.get(name).is_some_and(|(_, device)| *device == schedule.device));
        for (name, (targets, device)) in to_check {
            let next_check_at = self.now + Self::first_check_delay(&self.config.node, &name, &device);
            let config_problem = config_problems.get(&name).cloned();
            let schedule = self.device_checks.devices.entry(name).or_insert_with(|| DeviceSchedule {
                device,
                targets: Vec::new(),
                config_problem: None,
                next_check_at,
                requested_targets: BTreeSet::new(),
                started_count: 0,
                running_check: None,
                unconfirmed_off: None,
                results: BTreeMap::new(),
                last_check: None,
                fastest_check: Duration::MAX,
            });
            schedule.results.retain(|target, _| targets.contains(target));
            schedule.requested_targets.retain(|target| targets.contains(target));
            (schedule.targets, schedule.config_problem) = (targets, config_problem);
        }
    }

    /// Proposes verdicts that differ from the agreed ones.
    fn report_device_verdicts(&mut self) {
        let has_sections_level = self.state.feature_level >= SECTIONS_LEVEL;
        for (device, verdict) in self.changed_device_verdicts() {
            let (node, incarnation) = (self.config.node.clone(), self.config.incarnation.clone());
            let tag = ProposalTag::DeviceCheck(device.clone());
            let command = match (has_sections_level, verdict) {
                (true, verdict) => Command::JudgeDevice { node, incarnation, device, verdict },
                (false, DeviceVerdict::Usable) => Command::DeviceChecked { node, incarnation, device, error: None },
                (false, DeviceVerdict::Unusable(reason) | DeviceVerdict::Distrusted(reason)) => {
                    Command::DeviceChecked { node, incarnation, device, error: Some(reason) }
                }
            };
            self.propose_once(tag, command);
        }
    }

    /// The verdicts of this node that differ from the agreed ones. If a device is not checked any more, its bad verdict
    /// is withdrawn. If it was not checked again yet, the agreed verdict stays. A device that read "off" for a running
    /// node is trusted again only when it reads "on", whoever saw that.
    fn changed_device_verdicts(&self) -> Vec<(DeviceId, DeviceVerdict)> {
        let (state, me) = (&self.state, &self.config.node);
        let is_bad = |name: &DeviceId| state.nodes.get(me).is_some_and(|node| node.bad_devices.contains_key(name));
        let is_distrusted =
            |name: &DeviceId| state.distrusted_devices.get(me).is_some_and(|devices| devices.contains_key(name));
        let has_sections_level = state.feature_level >= SECTIONS_LEVEL;
        let has_changed = |(name, verdict): &(DeviceId, DeviceVerdict)| match verdict {
            DeviceVerdict::Usable if is_distrusted(name) || self.may_clear_absent_distrust(name) => {
                let schedule = self.device_checks.devices.get(name);
                schedule.map_or(!self.is_leaving(), |schedule| schedule.reads_all_on(state))
            }
            DeviceVerdict::Usable => is_bad(name),
            DeviceVerdict::Distrusted(_) if has_sections_level => !is_distrusted(name),
            DeviceVerdict::Unusable(_) | DeviceVerdict::Distrusted(_) => !is_bad(name),
        };
        let bad_devices = state.nodes.get(me).into_iter().flat_map(|node| node.bad_devices.keys());
        let distrusted = state.distrusted_devices.values().flat_map(BTreeMap::keys);
        let no_longer_checked =
            bad_devices.chain(distrusted.filter(|name| is_distrusted(name) || self.is_unchecked(name)));
        let no_longer_checked = no_longer_checked.filter(|name| !self.device_checks.devices.contains_key(*name));
        let mut verdicts: BTreeMap<DeviceId, DeviceVerdict> =
            no_longer_checked.map(|name| (name.clone(), DeviceVerdict::Usable)).collect();
        let verdict_of =
            |(name, schedule): (&DeviceId, &DeviceSchedule)| Some((name.clone(), schedule.verdict(state)?));
        verdicts.extend(self.device_checks.devices.iter().filter_map(verdict_of));
        verdicts.into_iter().filter(has_changed).collect()
    }

    /// Whether only nodes that are gone distrust a device, and this node can tell whether they still would. It cannot
    /// ask a device about itself.
    fn may_clear_absent_distrust(&self, device: &DeviceId) -> bool {
        let node = self.state.spec().and_then(|spec| spec.nodes.get(&self.config.node));
        let fences_this_node =
            node.is_some_and(|node| node.fencing.iter().flatten().any(|own_device| own_device == device));
        !fences_this_node && self.state.absent_distrusting_nodes(device).next().is_some()
    }

    /// Whether no node checks a device, because git does not have it or says so.
    fn is_unchecked(&self, device: &DeviceId) -> bool {
        let document = self.state.spec().and_then(|spec| spec.devices.get(device));
        document.is_none_or(|device| device.check.is_zero())
    }

    /// The fencing devices of the other nodes, each with the nodes that it can switch off.
    fn devices_to_check(&self) -> BTreeMap<DeviceId, (Vec<NodeId>, FencingDevice)> {
        let Some(spec) = self.state.spec().filter(|spec| spec.cluster.fencing.enabled) else { return BTreeMap::new() };
        let mut to_check: BTreeMap<DeviceId, (Vec<NodeId>, FencingDevice)> = BTreeMap::new();
        for (target, node) in spec.nodes.iter().filter(|(target, _)| **target != self.config.node) {
            for name in node.fencing.iter().flatten() {
                let Some(device) = spec.devices.get(name) else { continue };
                if !device.is_watchdog() && !device.check.is_zero() {
                    let (targets, _) = to_check.entry(name.clone()).or_insert_with(|| (Vec::new(), device.clone()));
                    if !targets.contains(target) {
                        targets.push(target.clone());
                    }
                }
            }
        }
        to_check
    }

    /// The time until the first check. It depends only on the names of the node and the device.
    fn first_check_delay(node: &NodeId, device: &DeviceId, document: &FencingDevice) -> Duration {
        let text = format!("{node} {device}");
        let hash = text
            .bytes()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3));
        let max_delay = MAX_FIRST_CHECK_DELAY.min(document.check);
        max_delay.mul_f64((hash >> 32) as f64 / f64::from(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Effect, Event, Node, PeerContact, ReconcilerConfig};
    use hafen_state::testing::{TestCluster, incarnation};
    use hafen_state::{JoinInfo, State, Target, UnusableDevice};
    use std::sync::Arc;

    const START: Duration = Duration::from_secs(1_000);

    /// Two nodes and their fencing devices, which are checked every minute.
    fn two_node_state(change: impl FnOnce(&mut TestCluster)) -> State {
        let mut world = TestCluster::new(&["n1", "n2"]);
        world.spec.devices.values_mut().for_each(|device| device.check = Duration::from_secs(60));
        change(&mut world);
        state_with_target(&world)
    }

    fn state_with_target(world: &TestCluster) -> State {
        let mut state = world.state.clone();
        state.specs.insert(Default::default(), Arc::new(world.spec.clone()));
        let revision = hafen_model::Revision::new("a".repeat(40));
        let (accepted_at, by) = (state.index, "ann".to_owned());
        state.target = Some(Target { revision, spec: Default::default(), accepted_at, accepted_ms: 0, by });
        state
    }

    fn node(state: State) -> Node {
        let facts =
            JoinInfo { addresses: Vec::new(), port: 7443, version: "0".into(), feature_level: 1, recipient: None };
        let mut node =
            Node::new(ReconcilerConfig { node: "n1".into(), incarnation: incarnation("n1"), facts, cores: 2 }, START);
        node.step(START, 0, Event::Committed(Arc::new(state)));
        node
    }

    fn started_checks(effects: &[Effect]) -> Vec<(DeviceId, NodeId)> {
        let checks = effects.iter().filter_map(|effect| match effect {
            Effect::CheckDevice { name, target, .. } => Some((name.clone(), target.clone())),
            _ => None,
        });
        checks.collect()
    }

    fn reported_errors(effects: &[Effect]) -> Vec<Option<String>> {
        let commands = effects.iter().filter_map(|effect| match effect {
            Effect::Propose { commands, .. } => Some(commands),
            _ => None,
        });
        let errors = commands.flatten().filter_map(|command| match command {
            Command::DeviceChecked { error, .. } => Some(error.clone()),
            _ => None,
        });
        errors.collect()
    }

    fn check_finished(reading: PowerReading) -> Event {
        Event::DeviceChecked { device: "pdu-n2".into(), reading }
    }

    const MINUTE: Duration = Duration::from_secs(61);

    #[test]
    fn node_checks_devices_of_other_nodes_on_schedule() {
        let mut node = node(two_node_state(|_| {}));
        assert!(node.next_wake().is_some_and(|at| at > START && at <= START + MINUTE), "{:?}", node.next_wake());
        let first = started_checks(&node.step(START + MINUTE, 0, Event::Tick));
        assert_eq!(first, [("pdu-n2".into(), "n2".into())], "its own device is no business of its own");
        assert!(started_checks(&node.step(START + MINUTE * 3, 0, Event::Tick)).is_empty(), "one at a time");
        assert!(
            reported_errors(&node.step(START + MINUTE * 3, 7, check_finished(PowerReading::On))).is_empty(),
            "as before: nothing is written"
        );
        assert_eq!(node.checked()["pdu-n2"], DeviceCheckResult { at_ms: 7, error: None });
        assert!(started_checks(&node.step(START + MINUTE * 3 + Duration::from_secs(59), 0, Event::Tick)).is_empty());
        assert_eq!(started_checks(&node.step(START + MINUTE * 4, 0, Event::Tick)).len(), 1);
    }

    #[test]
    fn operator_request_checks_every_target_of_a_device_at_once() {
        let mut world = TestCluster::new(&["n1", "n2", "n3"]);
        world.spec.nodes.values_mut().for_each(|node| node.fencing = vec![vec!["pdu-n2".into()]]);
        let mut node = node(state_with_target(&world));
        let only_n3 = node.step(START, 5, Event::CheckDevicesNow { node: Some("n3".into()) });
        assert_eq!(started_checks(&only_n3), [("pdu-n2".into(), "n3".into())], "before its time");
        assert!(
            started_checks(&node.step(START, 6, Event::CheckDevicesNow { node: None })).is_empty(),
            "one session at a time"
        );
        assert_eq!(
            started_checks(&node.step(START, 7, check_finished(PowerReading::Failed("wrong password".into())))),
            [("pdu-n2".into(), "n2".into())]
        );
        assert_eq!(
            started_checks(&node.step(START, 8, check_finished(PowerReading::On))),
            [("pdu-n2".into(), "n3".into())],
            "the first began earlier"
        );
        node.step(START, 9, check_finished(PowerReading::On));
        let answers: Vec<(u64, DeviceVerdict)> =
            node.device_answers().into_values().map(|answer| (answer.began_ms, answer.verdict)).collect();
        assert_eq!(answers, [(7, DeviceVerdict::Usable), (8, DeviceVerdict::Usable)]);
        assert!(started_checks(&node.step(START, 10, Event::Tick)).is_empty(), "that was all");
    }

    #[test]
    fn only_changed_verdicts_are_proposed() {
        let bad = UnusableDevice { since_ms: 1, reason: "no answer".into() };
        let failing = two_node_state(|world| {
            world.state.nodes.get_mut("n1").unwrap().bad_devices.insert("pdu-n2".into(), bad);
        });
        let mut healthy_node = node(two_node_state(|_| {}));
        healthy_node.step(START + MINUTE, 0, Event::Tick);
        assert_eq!(
            reported_errors(&healthy_node.step(
                START + MINUTE,
                0,
                check_finished(PowerReading::Failed("no answer".into()))
            )),
            [Some("no answer".to_owned())]
        );
        let mut failing_node = node(failing);
        assert!(
            reported_errors(&failing_node.step(START, 0, Event::Tick)).is_empty(),
            "not checked again yet: it still counts"
        );
        failing_node.step(START + MINUTE, 0, Event::Tick);
        assert!(
            reported_errors(&failing_node.step(
                START + MINUTE,
                0,
                check_finished(PowerReading::Failed("other words".into()))
            ))
            .is_empty()
        );
        failing_node.step(START + MINUTE * 3, 0, Event::Tick);
        assert_eq!(
            reported_errors(&failing_node.step(START + MINUTE * 3, 0, check_finished(PowerReading::On))),
            [None]
        );
    }

    #[test]
    fn bad_verdict_is_withdrawn_when_checks_are_disabled() {
        let bad = UnusableDevice { since_ms: 1, reason: "no answer".into() };
        let unchecked = two_node_state(|world| {
            world.state.nodes.get_mut("n1").unwrap().bad_devices.insert("pdu-n2".into(), bad);
            world.spec.devices.get_mut("pdu-n2").unwrap().check = Duration::ZERO;
        });
        let mut node = node(State::default());
        assert_eq!(reported_errors(&node.step(START, 0, Event::Committed(Arc::new(unchecked)))), [None]);
    }

    #[test]
    fn device_is_not_checked_during_a_fencing_attempt() {
        let mut fencing_state = two_node_state(|world| {
            let attempt = world.add_fence_attempt("n2", 0, "n1");
            attempt.devices = vec!["pdu-n2".into()];
        });
        fencing_state.attempts.values_mut().for_each(|attempt| attempt.executor.counter = 9);
        let mut node = node(fencing_state.clone());
        assert!(started_checks(&node.step(START + MINUTE, 0, Event::Tick)).is_empty());
        fencing_state.attempts.clear();
        fencing_state.index.0 += 1;
        assert_eq!(started_checks(&node.step(START + MINUTE, 0, Event::Committed(Arc::new(fencing_state)))).len(), 1);
    }

    fn contacts_event(sent: u64, echoed: u64) -> Event {
        let contact = PeerContact {
            boot: incarnation("n2").boot,
            age: Duration::ZERO,
            echoed_seq: Some(echoed),
            other_boots: BTreeMap::new(),
            reports: BTreeMap::new(),
        };
        Event::Contacts(ContactSnapshot { last_sent_seq: sent, peers: BTreeMap::from([("n2".into(), contact)]) })
    }

    fn proposed_verdicts(effects: &[Effect]) -> Vec<DeviceVerdict> {
        let commands = effects.iter().filter_map(|effect| match effect {
            Effect::Propose { commands, .. } => Some(commands),
            _ => None,
        });
        let verdicts = commands.flatten().filter_map(|command| match command {
            Command::JudgeDevice { verdict, .. } => Some(verdict.clone()),
            _ => None,
        });
        verdicts.collect()
    }

    #[test]
    fn device_that_reads_off_for_a_live_node_is_distrusted() {
        let mut node = node(two_node_state(|world| world.state.feature_level = SECTIONS_LEVEL));
        node.step(START, 0, contacts_event(100, 100));
        assert_eq!(
            started_checks(&node.step(START + MAX_FIRST_CHECK_DELAY, 0, Event::Tick)).len(),
            1,
            "soon, before it is needed"
        );
        let at = START + MAX_FIRST_CHECK_DELAY;
        let reads_off_event = || check_finished(PowerReading::Off);
        assert!(
            proposed_verdicts(&node.step(at, 0, reads_off_event())).is_empty(),
            "it may have gone off a moment ago"
        );
        assert!(
            proposed_verdicts(&node.step(at, 0, contacts_event(105, 105))).is_empty(),
            "sent before the reading, perhaps"
        );
        let verdicts = proposed_verdicts(&node.step(at + Duration::from_secs(1), 0, contacts_event(112, 111)));
        let [DeviceVerdict::Distrusted(reason)] = &verdicts[..] else { panic!("{verdicts:?}") };
        assert!(reason.contains("it reads off, but n2 is running"), "{reason}");
    }

    #[test]
    fn distrusted_device_stays_distrusted_until_it_reads_on() {
        let mut cluster_state = two_node_state(|world| world.state.feature_level = SECTIONS_LEVEL);
        let mut node = node(cluster_state.clone());
        let mut at = START + MAX_FIRST_CHECK_DELAY;
        node.step(START, 0, contacts_event(100, 100));
        node.step(at, 0, Event::Tick);
        node.step(at, 0, check_finished(PowerReading::Off));
        at += Duration::from_secs(1);
        let verdicts = proposed_verdicts(&node.step(at, 0, contacts_event(200, 200)));
        let [DeviceVerdict::Distrusted(reason)] = &verdicts[..] else { panic!("{verdicts:?}") };
        cluster_state.distrusted_devices.entry("n1".into()).or_default().insert("pdu-n2".into(), reason.clone());
        cluster_state.nodes.get_mut("n2").unwrap().membership = Membership::Suspect;
        cluster_state.index.0 += 1;
        node.step(at, 0, Event::Committed(Arc::new(cluster_state)));
        let effects = node.step(at + MINUTE, 0, Event::Tick);
        assert_eq!(started_checks(&effects).len(), 1);
        let verdict = |node: &Node| node.device_checks.devices["pdu-n2"].verdict(&node.state);
        node.step(at + MINUTE, 0, check_finished(PowerReading::Off));
        assert_eq!(verdict(&node), Some(DeviceVerdict::Distrusted(reason.clone())));
        node.step(at + MINUTE * 3, 0, Event::Tick);
        node.step(at + MINUTE * 3, 0, check_finished(PowerReading::On));
        assert_eq!(verdict(&node), Some(DeviceVerdict::Usable), "it reads on");
    }

    #[test]
    fn off_reading_is_accepted_if_the_node_is_lost_meanwhile() {
        let healthy_state = two_node_state(|world| world.state.feature_level = SECTIONS_LEVEL);
        let mut node = node(healthy_state.clone());
        node.step(START, 0, contacts_event(100, 100));
        node.step(START + MAX_FIRST_CHECK_DELAY, 0, Event::Tick);
        node.step(START + MAX_FIRST_CHECK_DELAY, 0, check_finished(PowerReading::Off));
        let mut suspect_state = healthy_state;
        suspect_state.nodes.get_mut("n2").unwrap().membership = Membership::Suspect;
        suspect_state.index.0 += 1;
        let effects = node.step(START + MAX_FIRST_CHECK_DELAY, 0, Event::Committed(Arc::new(suspect_state)));
        assert!(proposed_verdicts(&effects).is_empty());
        assert!(proposed_verdicts(&node.step(START + MAX_FIRST_CHECK_DELAY, 0, contacts_event(300, 300))).is_empty());
    }

    #[test]
    fn every_target_of_a_device_is_checked() {
        let mut world = TestCluster::new(&["n1", "n2", "n3"]);
        world.spec.nodes.values_mut().for_each(|node| node.fencing = vec![vec!["pdu-n2".into()]]);
        let mut node = node(state_with_target(&world));
        let mut at = START;
        let mut targets = Vec::new();
        for _ in 0..2 {
            at += MAX_FIRST_CHECK_DELAY;
            targets.extend(started_checks(&node.step(at, 0, Event::Tick)).into_iter().map(|(_, target)| target));
            node.step(at, 0, check_finished(PowerReading::On));
        }
        assert_eq!(targets, ["n2".into(), "n3".into()]);
    }

    #[test]
    fn device_with_unsafe_stored_parameters_is_distrusted() {
        let unsafe_state = two_node_state(|world| {
            world.state.feature_level = SECTIONS_LEVEL;
            let device = world.spec.devices.get_mut("pdu-n2").unwrap();
            device.params.insert("missing_as_off".into(), "1".into());
        });
        let mut node = node(State::default());
        let verdicts = proposed_verdicts(&node.step(START, 0, Event::Committed(Arc::new(unsafe_state))));
        assert!(
            matches!(&verdicts[..], [DeviceVerdict::Distrusted(reason)] if reason.contains("missing_as_off")),
            "{verdicts:?}"
        );
    }
}
