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
//! Input: the devices of the target, the time, heartbeats. Output: [`Effect::Check`], and a command when the verdict
//! about a device changes. Only this node knows when it last checked a device: to share that, every check would need an
//! entry in the log.
//!
//! Invariants:
//! - only a few checks run at a time;
//! - no check runs while a fencing attempt uses the device, because many controllers accept only one session;
//! - a boot that may not act checks nothing.

use crate::node::Tag;
use crate::{Contacts, Effect, Node};
use hafen_model::{BootId, DeviceId, Digest, FencingDevice, NodeId};
use hafen_state::local::{Checked, DeviceAnswer, DeviceAnswers};
use hafen_state::{Command, DeviceVerdict, Membership, SECTIONS_LEVEL, State};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How many checks run at a time. Fencing agents are Python programs, and more of them would slow down the services.
const MAX_AT_ONCE: usize = 2;
/// The first check of a new or changed device, or of a node that has booted, comes within this time. The exact time
/// depends on the names, so that not all nodes ask one device at the same moment.
const FIRST_WITHIN: Duration = Duration::from_secs(10);
/// A device that failed its check is asked again after this time at the latest, because somebody may be repairing it.
const AGAIN: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default)]
pub(crate) struct Checks {
    devices: BTreeMap<DeviceId, Scheduled>,
    /// The number of checks that have ended.
    ended: u64,
    /// The spec for which `devices` was made, and whether this node was leaving then.
    made_for: Option<(Digest, bool)>,
}

#[derive(Debug, Clone)]
struct Scheduled {
    device: FencingDevice,
    /// The nodes that the device can switch, without this node.
    targets: Vec<NodeId>,
    /// Set if the device's settings alone make its readings worthless: the reason.
    refused: Option<String>,
    next: Duration,
    /// The nodes that an operator wants the device to be asked about now.
    wanted: BTreeSet<NodeId>,
    /// The number of checks that have begun. The targets take turns.
    turn: usize,
    running: Option<Asked>,
    /// The device read "off" for a node that was online. That is wrong if this boot answers the heartbeat with this
    /// number or a later one.
    doubt: Option<(Asked, u64)>,
    said: BTreeMap<NodeId, Said>,
    last: Option<Checked>,
    /// How long its quickest reading of "on" took.
    took: Duration,
}

/// The node that a check asks about.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Asked {
    target: NodeId,
    /// None: the node was not online.
    boot: Option<BootId>,
    began_ms: u64,
    began: Duration,
    /// The check is an early look at a silent node.
    early: bool,
}

/// The last verdict of a device's check for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Said {
    boot: Option<BootId>,
    answer: DeviceAnswer,
}

impl Scheduled {
    fn is_idle(&self) -> bool {
        self.running.is_none() && self.doubt.is_none() && self.refused.is_none()
    }

    /// An online node whose current boot the device was not yet asked about.
    fn unread(&self, state: &State) -> Option<&NodeId> {
        self.targets.iter().find(|target| {
            let boot = online(state, target);
            boot.is_some() && self.said.get(*target).map(|said| &said.boot) != Some(&boot)
        })
    }

    /// The worst verdict for any of the device's nodes. Verdicts from boots that are over do not count.
    fn verdict(&self, state: &State) -> Option<DeviceVerdict> {
        if let Some(why) = &self.refused {
            return Some(DeviceVerdict::Distrusted(why.clone()));
        }
        let counts = |(target, said): &(&NodeId, &Said)| match &said.boot {
            Some(boot) => state.nodes.get(*target).is_some_and(|node| {
                node.incarnation.boot == *boot && !matches!(node.membership, Membership::Fenced | Membership::Left)
            }),
            None => true,
        };
        let worst = |verdict: &&DeviceVerdict| match verdict {
            DeviceVerdict::Usable => 0,
            DeviceVerdict::Unusable(_) => 1,
            DeviceVerdict::Distrusted(_) => 2,
        };
        let said = self.said.iter().filter(counts).map(|(_, said)| &said.answer.verdict);
        said.max_by_key(worst).cloned().or_else(|| self.last.is_some().then_some(DeviceVerdict::Usable))
    }

    fn take(&mut self, asked: Asked, verdict: DeviceVerdict, now: Duration, wall_ms: u64) {
        let error = match &verdict {
            DeviceVerdict::Usable => None,
            DeviceVerdict::Unusable(why) | DeviceVerdict::Distrusted(why) => Some(why.clone()),
        };
        self.next = now + if error.is_some() { self.device.check.min(AGAIN) } else { self.device.check };
        self.last = Some(Checked { at_ms: wall_ms, error });
        let answer = DeviceAnswer { began_ms: asked.began_ms, verdict };
        self.said.insert(asked.target, Said { boot: asked.boot, answer });
    }

    /// Whether the device reads "on" for every online node, and nobody is silent: a silent node may be the one for which
    /// it reads "off" although that node runs.
    fn reads_on(&self, state: &State) -> bool {
        let reads_right = |target: &NodeId| match state.nodes.get(target).map(|node| node.membership) {
            Some(Membership::Online) => self
                .said
                .get(target)
                .is_some_and(|said| said.boot == online(state, target) && said.answer.verdict == DeviceVerdict::Usable),
            Some(Membership::Joining | Membership::Suspect) => false,
            Some(Membership::Fenced | Membership::Left) | None => true,
        };
        self.targets.iter().any(|target| online(state, target).is_some()) && self.targets.iter().all(reads_right)
    }

    /// Takes a reading of "off" for a node that may really be off. A distrusted device stays distrusted.
    fn take_off(&mut self, asked: Asked, now: Duration, wall_ms: u64) {
        match self.said.get(&asked.target).cloned() {
            Some(Said { boot, answer: DeviceAnswer { verdict: verdict @ DeviceVerdict::Distrusted(_), .. } }) => {
                self.take(Asked { boot, ..asked }, verdict, now, wall_ms);
            }
            // The reading says nothing about a boot that runs.
            Some(_) | None => self.take(Asked { boot: None, ..asked }, DeviceVerdict::Usable, now, wall_ms),
        }
    }

    /// Decides about a reading of "off" for an online node, as soon as that is possible. The device is distrusted only
    /// if that boot is still alive.
    fn settle(&mut self, state: &State, contacts: &Contacts, now: Duration, wall_ms: u64) -> bool {
        let Some((asked, seq)) = self.doubt.clone() else { return false };
        let Some(boot) = asked.boot.clone() else { return false };
        if online(state, &asked.target).as_ref() != Some(&boot) {
            // The node was off, or is about to be.
            self.doubt = None;
            self.take_off(asked, now, wall_ms);
        } else if contacts.answered(&asked.target, &boot, seq) {
            self.doubt = None;
            let why =
                format!("{}, but {} is running: what it says proves no node off", Checked::reads_off(), asked.target);
            self.take(asked, DeviceVerdict::Distrusted(why), now, wall_ms);
        } else {
            return false;
        }
        true
    }
}

/// The current boot of a node, if the node is online.
fn online(state: &State, node: &NodeId) -> Option<BootId> {
    let node = state.nodes.get(node).filter(|node| node.membership == Membership::Online)?;
    Some(node.incarnation.boot.clone())
}

/// Whether a fencing attempt uses a device.
fn is_fencing(state: &State, device: &DeviceId) -> bool {
    state.attempts.values().any(|attempt| attempt.outcome.is_none() && attempt.devices.contains(device))
}

impl Checks {
    /// Asks the devices of this node, or of all nodes, as soon as they are free.
    pub fn ask_now(&mut self, node: Option<&NodeId>) {
        for scheduled in self.devices.values_mut() {
            let targets = scheduled.targets.iter().filter(|target| node.is_none_or(|node| *target == node));
            scheduled.wanted.extend(targets.cloned());
        }
    }

    /// The node that a device is being asked about, if that is an early look.
    pub fn asked_early(&self, device: &DeviceId) -> Option<&NodeId> {
        self.devices.get(device)?.running.as_ref().filter(|asked| asked.early).map(|asked| &asked.target)
    }

    /// Takes the result of a check.
    pub fn ended(&mut self, device: &DeviceId, error: Option<String>, now: Duration, wall_ms: u64) {
        let Some(scheduled) = self.devices.get_mut(device) else { return };
        let Some(asked) = scheduled.running.take() else { return };
        self.ended += 1;
        let verdict = match error {
            None => {
                scheduled.took = scheduled.took.min(now.saturating_sub(asked.began));
                DeviceVerdict::Usable
            }
            // The device answered. Wait until it is known whether the node runs.
            Some(why) if Checked::is_off(&why) && asked.boot.is_some() => {
                scheduled.doubt = Some((asked, u64::MAX));
                return;
            }
            Some(why) if Checked::is_off(&why) => return scheduled.take_off(asked, now, wall_ms),
            // The fault that silenced the node may have hit its device too. A fencing attempt will tell.
            Some(_) if asked.early => return,
            Some(why) => DeviceVerdict::Unusable(why),
        };
        scheduled.take(asked, verdict, now, wall_ms);
    }

    /// When the next check is due. Checks that are already due wait for something else, and that event begins them.
    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        self.devices.values().filter(|s| s.is_idle()).map(|s| s.next).filter(|next| *next > now).min()
    }
}

impl Node {
    /// The results of this node's last checks. Empty until the first one has ended.
    pub fn checked(&self) -> BTreeMap<DeviceId, Checked> {
        let last = |(name, scheduled): (&DeviceId, &Scheduled)| Some((name.clone(), scheduled.last.clone()?));
        self.checks.devices.iter().filter_map(last).collect()
    }

    /// The last answers of the devices.
    pub fn device_answers(&self) -> DeviceAnswers {
        let of = |(name, scheduled): (&DeviceId, &Scheduled)| -> DeviceAnswers {
            let said = scheduled.said.iter();
            said.map(|(target, said)| ((name.clone(), target.clone()), said.answer.clone())).collect()
        };
        self.checks.devices.iter().flat_map(of).collect()
    }

    /// The number of checks that have ended. If it has changed, [`Node::checked`] has too.
    pub fn checks_ended(&self) -> u64 {
        self.checks.ended
    }

    pub(crate) fn run_checks(&mut self) {
        self.schedule_checks();
        self.settle_doubts();
        let now = self.now;
        let mut running = self.checks.devices.values().filter(|scheduled| scheduled.running.is_some()).count();
        for (name, scheduled) in &mut self.checks.devices {
            let is_due = scheduled.next <= now || !scheduled.wanted.is_empty();
            if !scheduled.is_idle() || !is_due || running >= MAX_AT_ONCE || is_fencing(&self.state, name) {
                continue;
            }
            let in_turn = scheduled.targets.get(scheduled.turn % scheduled.targets.len().max(1));
            let wanted = scheduled.wanted.first();
            let Some(target) = wanted.or_else(|| scheduled.unread(&self.state)).or(in_turn).cloned() else { continue };
            scheduled.wanted.remove(&target);
            let boot = online(&self.state, &target);
            scheduled.running =
                Some(Asked { target: target.clone(), boot, began_ms: self.wall_ms, began: now, early: false });
            scheduled.turn += 1;
            running += 1;
            self.effects.push(Effect::Check { name: name.clone(), device: scheduled.device.clone(), target });
        }
        self.report_checks();
    }

    /// Begins an early look, if the device is free and has read "on" for this boot. Its answer must be expected `within`
    /// the given time, or it would be in the way of the fencing attempt. Returns whether the device was asked.
    pub(crate) fn ask_early(&mut self, name: &DeviceId, target: &NodeId, within: Duration) -> bool {
        let Some(scheduled) = self.checks.devices.get_mut(name) else { return false };
        let boot = online(&self.state, target);
        let said = scheduled.said.get(target);
        let read_on = said.is_some_and(|said| said.boot == boot && said.answer.verdict == DeviceVerdict::Usable);
        if !read_on || !scheduled.is_idle() || scheduled.took > within || is_fencing(&self.state, name) {
            return false;
        }
        let (began_ms, began) = (self.wall_ms, self.now);
        scheduled.running = Some(Asked { target: target.clone(), boot, began_ms, began, early: true });
        let device = FencingDevice { timeout: within, retries: 0, ..scheduled.device.clone() };
        self.effects.push(Effect::Check { name: name.clone(), device, target: target.clone() });
        true
    }

    /// Compares readings of "off" with heartbeats. Also brings a check forward if a node has a boot that the device was
    /// not asked about.
    fn settle_doubts(&mut self) {
        let later = self.contacts.sent_later();
        for (name, scheduled) in &mut self.checks.devices {
            if let Some((_, seq)) = scheduled.doubt.as_mut().filter(|(_, seq)| *seq == u64::MAX) {
                *seq = later;
            }
            if scheduled.settle(&self.state, &self.contacts, self.now, self.wall_ms) {
                self.checks.ended += 1;
            }
            if scheduled.last.is_some() && scheduled.unread(&self.state).is_some() {
                let delay = Self::first_delay(&self.config.node, name, &scheduled.device);
                scheduled.next = scheduled.next.min(self.now + delay);
            }
        }
    }

    /// Takes the devices of a new commit. Devices that have not changed keep their schedule.
    fn schedule_checks(&mut self) {
        let spec = self.state.target.as_ref().map_or_else(Digest::default, |target| target.spec);
        let made_for = Some((spec, self.is_leaving()));
        if self.checks.made_for == made_for {
            return;
        }
        self.checks.made_for = made_for;
        let wanted = if self.is_leaving() { BTreeMap::new() } else { self.devices_to_check() };
        let refused = self.state.spec().map(|spec| spec.unproven_devices()).unwrap_or_default();
        self.checks
            .devices
            .retain(|name, scheduled| wanted.get(name).is_some_and(|(_, device)| *device == scheduled.device));
        for (name, (targets, device)) in wanted {
            let next = self.now + Self::first_delay(&self.config.node, &name, &device);
            let refused = refused.get(&name).cloned();
            let scheduled = self.checks.devices.entry(name).or_insert_with(|| Scheduled {
                device,
                targets: Vec::new(),
                refused: None,
                next,
                wanted: BTreeSet::new(),
                turn: 0,
                running: None,
                doubt: None,
                said: BTreeMap::new(),
                last: None,
                took: Duration::MAX,
            });
            scheduled.said.retain(|target, _| targets.contains(target));
            scheduled.wanted.retain(|target| targets.contains(target));
            (scheduled.targets, scheduled.refused) = (targets, refused);
        }
    }

    /// Proposes verdicts that differ from the agreed ones.
    fn report_checks(&mut self) {
        let sections = self.state.feature_level >= SECTIONS_LEVEL;
        for (device, verdict) in self.news_of_devices() {
            let (node, incarnation) = (self.config.node.clone(), self.config.incarnation.clone());
            let tag = Tag::Check(device.clone());
            let command = match (sections, verdict) {
                (true, verdict) => Command::JudgeDevice { node, incarnation, device, verdict },
                (false, DeviceVerdict::Usable) => Command::DeviceChecked { node, incarnation, device, error: None },
                (false, DeviceVerdict::Unusable(why) | DeviceVerdict::Distrusted(why)) => {
                    Command::DeviceChecked { node, incarnation, device, error: Some(why) }
                }
            };
            self.propose_once(tag, command);
        }
    }

    /// The verdicts of this node that differ from the agreed ones. If a device is not checked any more, its bad verdict
    /// is withdrawn. If it was not checked again yet, the agreed verdict stays. A device that read "off" for a running
    /// node is trusted again only when it reads "on", whoever saw that.
    fn news_of_devices(&self) -> Vec<(DeviceId, DeviceVerdict)> {
        let (state, me) = (&self.state, &self.config.node);
        let is_bad = |name: &DeviceId| state.nodes.get(me).is_some_and(|node| node.bad_devices.contains_key(name));
        let is_distrusted =
            |name: &DeviceId| state.distrusted.get(me).is_some_and(|devices| devices.contains_key(name));
        let sections = state.feature_level >= SECTIONS_LEVEL;
        let is_news = |(name, verdict): &(DeviceId, DeviceVerdict)| match verdict {
            DeviceVerdict::Usable if is_distrusted(name) || self.may_judge_for_absent(name) => {
                let scheduled = self.checks.devices.get(name);
                scheduled.map_or(!self.is_leaving(), |scheduled| scheduled.reads_on(state))
            }
            DeviceVerdict::Usable => is_bad(name),
            DeviceVerdict::Distrusted(_) if sections => !is_distrusted(name),
            DeviceVerdict::Unusable(_) | DeviceVerdict::Distrusted(_) => !is_bad(name),
        };
        let bad = state.nodes.get(me).into_iter().flat_map(|node| node.bad_devices.keys());
        let distrusted = state.distrusted.values().flat_map(BTreeMap::keys);
        let gone = bad.chain(distrusted.filter(|name| is_distrusted(name) || self.is_unchecked(name)));
        let gone = gone.filter(|name| !self.checks.devices.contains_key(*name));
        let mut verdicts: BTreeMap<DeviceId, DeviceVerdict> =
            gone.map(|name| (name.clone(), DeviceVerdict::Usable)).collect();
        let known = |(name, scheduled): (&DeviceId, &Scheduled)| Some((name.clone(), scheduled.verdict(state)?));
        verdicts.extend(self.checks.devices.iter().filter_map(known));
        verdicts.into_iter().filter(is_news).collect()
    }

    /// Whether only nodes that are gone distrust a device, and this node can tell whether they still would. It cannot
    /// ask a device about itself.
    fn may_judge_for_absent(&self, device: &DeviceId) -> bool {
        let node = self.state.spec().and_then(|spec| spec.nodes.get(&self.config.node));
        let switches_me = node.is_some_and(|node| node.fencing.iter().flatten().any(|own| own == device));
        !switches_me && self.state.absent_doubters(device).next().is_some()
    }

    /// Whether no node checks a device, because git does not have it or says so.
    fn is_unchecked(&self, device: &DeviceId) -> bool {
        let known = self.state.spec().and_then(|spec| spec.devices.get(device));
        known.is_none_or(|device| device.check.is_zero())
    }

    /// The fencing devices of the other nodes, each with the nodes that it can switch off.
    fn devices_to_check(&self) -> BTreeMap<DeviceId, (Vec<NodeId>, FencingDevice)> {
        let Some(spec) = self.state.spec().filter(|spec| spec.cluster.fencing.enabled) else { return BTreeMap::new() };
        let mut wanted: BTreeMap<DeviceId, (Vec<NodeId>, FencingDevice)> = BTreeMap::new();
        for (target, node) in spec.nodes.iter().filter(|(target, _)| **target != self.config.node) {
            for name in node.fencing.iter().flatten() {
                let Some(device) = spec.devices.get(name) else { continue };
                if !device.is_watchdog() && !device.check.is_zero() {
                    let (targets, _) = wanted.entry(name.clone()).or_insert_with(|| (Vec::new(), device.clone()));
                    if !targets.contains(target) {
                        targets.push(target.clone());
                    }
                }
            }
        }
        wanted
    }

    /// The time until the first check. It depends only on the names of the node and the device.
    fn first_delay(node: &NodeId, device: &DeviceId, document: &FencingDevice) -> Duration {
        let text = format!("{node} {device}");
        let hash = text
            .bytes()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3));
        let within = FIRST_WITHIN.min(document.check);
        within.mul_f64((hash >> 32) as f64 / f64::from(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Contact, Effect, Event, Node};
    use hafen_state::testing::{World, incarnation};
    use hafen_state::{BadDevice, JoinFacts, State, Target};
    use std::sync::Arc;

    const BEGAN: Duration = Duration::from_secs(1_000);

    /// Two nodes and their fencing devices, which are checked every minute.
    fn state(change: impl FnOnce(&mut World)) -> State {
        let mut w = World::new(&["n1", "n2"]);
        w.spec.devices.values_mut().for_each(|device| device.check = Duration::from_secs(60));
        change(&mut w);
        following(&w)
    }

    fn following(w: &World) -> State {
        let mut state = w.state.clone();
        state.specs.insert(Default::default(), Arc::new(w.spec.clone()));
        let revision = hafen_model::Revision::new("a".repeat(40));
        let (accepted_at, by) = (state.index, "ann".to_owned());
        state.target = Some(Target { revision, spec: Default::default(), accepted_at, accepted_ms: 0, by });
        state
    }

    fn node(state: State) -> Node {
        let facts =
            JoinFacts { addresses: Vec::new(), port: 7443, version: "0".into(), feature_level: 1, recipient: None };
        let mut node = Node::new(Config { node: "n1".into(), incarnation: incarnation("n1"), facts, cores: 2 }, BEGAN);
        node.step(BEGAN, 0, Event::Committed(Arc::new(state)));
        node
    }

    fn asked(effects: &[Effect]) -> Vec<(DeviceId, NodeId)> {
        let asked = effects.iter().filter_map(|effect| match effect {
            Effect::Check { name, target, .. } => Some((name.clone(), target.clone())),
            _ => None,
        });
        asked.collect()
    }

    fn told(effects: &[Effect]) -> Vec<Option<String>> {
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

    fn ended(error: Option<&str>) -> Event {
        Event::Checked { device: "pdu-n2".into(), error: error.map(Into::into) }
    }

    const MINUTE: Duration = Duration::from_secs(61);

    #[test]
    fn a_node_checks_the_devices_of_the_others_by_the_clock() {
        let mut node = node(state(|_| {}));
        assert!(node.next_wake().is_some_and(|at| at > BEGAN && at <= BEGAN + MINUTE), "{:?}", node.next_wake());
        let first = asked(&node.step(BEGAN + MINUTE, 0, Event::Tick));
        assert_eq!(first, [("pdu-n2".into(), "n2".into())], "its own device is no business of its own");
        assert!(asked(&node.step(BEGAN + MINUTE * 3, 0, Event::Tick)).is_empty(), "one at a time");
        assert!(told(&node.step(BEGAN + MINUTE * 3, 7, ended(None))).is_empty(), "as before: nothing is written");
        assert_eq!(node.checked()["pdu-n2"], Checked { at_ms: 7, error: None });
        assert!(asked(&node.step(BEGAN + MINUTE * 3 + Duration::from_secs(59), 0, Event::Tick)).is_empty());
        assert_eq!(asked(&node.step(BEGAN + MINUTE * 4, 0, Event::Tick)).len(), 1);
    }

    #[test]
    fn an_operator_has_every_node_behind_a_device_asked_about_at_once() {
        let mut w = World::new(&["n1", "n2", "n3"]);
        w.spec.nodes.values_mut().for_each(|node| node.fencing = vec![vec!["pdu-n2".into()]]);
        let mut node = node(following(&w));
        let only_n3 = node.step(BEGAN, 5, Event::CheckNow { node: Some("n3".into()) });
        assert_eq!(asked(&only_n3), [("pdu-n2".into(), "n3".into())], "before its time");
        assert!(asked(&node.step(BEGAN, 6, Event::CheckNow { node: None })).is_empty(), "one session at a time");
        assert_eq!(asked(&node.step(BEGAN, 7, ended(Some("wrong password")))), [("pdu-n2".into(), "n2".into())]);
        assert_eq!(
            asked(&node.step(BEGAN, 8, ended(None))),
            [("pdu-n2".into(), "n3".into())],
            "the first began earlier"
        );
        node.step(BEGAN, 9, ended(None));
        let answers: Vec<(u64, DeviceVerdict)> =
            node.device_answers().into_values().map(|answer| (answer.began_ms, answer.verdict)).collect();
        assert_eq!(answers, [(7, DeviceVerdict::Usable), (8, DeviceVerdict::Usable)]);
        assert!(asked(&node.step(BEGAN, 10, Event::Tick)).is_empty(), "that was all");
    }

    #[test]
    fn only_a_change_is_proposed() {
        let bad = BadDevice { since_ms: 1, why: "no answer".into() };
        let failing = state(|w| {
            w.state.nodes.get_mut("n1").unwrap().bad_devices.insert("pdu-n2".into(), bad);
        });
        let mut fine = node(state(|_| {}));
        fine.step(BEGAN + MINUTE, 0, Event::Tick);
        assert_eq!(told(&fine.step(BEGAN + MINUTE, 0, ended(Some("no answer")))), [Some("no answer".to_owned())]);
        let mut known = node(failing);
        assert!(told(&known.step(BEGAN, 0, Event::Tick)).is_empty(), "not checked again yet: it still counts");
        known.step(BEGAN + MINUTE, 0, Event::Tick);
        assert!(told(&known.step(BEGAN + MINUTE, 0, ended(Some("other words")))).is_empty());
        known.step(BEGAN + MINUTE * 3, 0, Event::Tick);
        assert_eq!(told(&known.step(BEGAN + MINUTE * 3, 0, ended(None))), [None]);
    }

    #[test]
    fn what_is_not_checked_any_more_fails_nobody() {
        let bad = BadDevice { since_ms: 1, why: "no answer".into() };
        let unchecked = state(|w| {
            w.state.nodes.get_mut("n1").unwrap().bad_devices.insert("pdu-n2".into(), bad);
            w.spec.devices.get_mut("pdu-n2").unwrap().check = Duration::ZERO;
        });
        let mut node = node(State::default());
        assert_eq!(told(&node.step(BEGAN, 0, Event::Committed(Arc::new(unchecked)))), [None]);
    }

    #[test]
    fn a_device_in_use_is_left_alone() {
        let mut w_state = state(|w| {
            let attempt = w.attempt("n2", 0, "n1");
            attempt.devices = vec!["pdu-n2".into()];
        });
        w_state.attempts.values_mut().for_each(|attempt| attempt.executor.counter = 9);
        let mut node = node(w_state.clone());
        assert!(asked(&node.step(BEGAN + MINUTE, 0, Event::Tick)).is_empty());
        w_state.attempts.clear();
        w_state.index.0 += 1;
        assert_eq!(asked(&node.step(BEGAN + MINUTE, 0, Event::Committed(Arc::new(w_state)))).len(), 1);
    }

    fn heard(sent: u64, echoed: u64) -> Event {
        let contact = Contact {
            boot: incarnation("n2").boot,
            age: Duration::ZERO,
            echoed: Some(echoed),
            others: BTreeMap::new(),
            heard: BTreeMap::new(),
        };
        Event::Contacts(Contacts { sent, peers: BTreeMap::from([("n2".into(), contact)]) })
    }

    fn judged(effects: &[Effect]) -> Vec<DeviceVerdict> {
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
    fn a_device_that_reads_off_of_a_node_that_lives_on_is_not_trusted() {
        let mut node = node(state(|w| w.state.feature_level = SECTIONS_LEVEL));
        node.step(BEGAN, 0, heard(100, 100));
        assert_eq!(asked(&node.step(BEGAN + FIRST_WITHIN, 0, Event::Tick)).len(), 1, "soon, before it is needed");
        let at = BEGAN + FIRST_WITHIN;
        let off = || ended(Some(&Checked::reads_off()));
        assert!(judged(&node.step(at, 0, off())).is_empty(), "it may have gone off a moment ago");
        assert!(judged(&node.step(at, 0, heard(105, 105))).is_empty(), "sent before the reading, perhaps");
        let told = judged(&node.step(at + Duration::from_secs(1), 0, heard(112, 111)));
        let [DeviceVerdict::Distrusted(why)] = &told[..] else { panic!("{told:?}") };
        assert!(why.contains("it reads off, but n2 is running"), "{why}");
    }

    #[test]
    fn a_device_that_lied_is_not_trusted_again_because_it_goes_on_saying_so() {
        let mut known = state(|w| w.state.feature_level = SECTIONS_LEVEL);
        let mut node = node(known.clone());
        let mut at = BEGAN + FIRST_WITHIN;
        node.step(BEGAN, 0, heard(100, 100));
        node.step(at, 0, Event::Tick);
        node.step(at, 0, ended(Some(&Checked::reads_off())));
        at += Duration::from_secs(1);
        let told = judged(&node.step(at, 0, heard(200, 200)));
        let [DeviceVerdict::Distrusted(why)] = &told[..] else { panic!("{told:?}") };
        known.distrusted.entry("n1".into()).or_default().insert("pdu-n2".into(), why.clone());
        known.nodes.get_mut("n2").unwrap().membership = Membership::Suspect;
        known.index.0 += 1;
        node.step(at, 0, Event::Committed(Arc::new(known)));
        let asks = node.step(at + MINUTE, 0, Event::Tick);
        assert_eq!(asked(&asks).len(), 1);
        let verdict = |node: &Node| node.checks.devices["pdu-n2"].verdict(&node.state);
        node.step(at + MINUTE, 0, ended(Some(&Checked::reads_off())));
        assert_eq!(verdict(&node), Some(DeviceVerdict::Distrusted(why.clone())));
        node.step(at + MINUTE * 3, 0, Event::Tick);
        node.step(at + MINUTE * 3, 0, ended(None));
        assert_eq!(verdict(&node), Some(DeviceVerdict::Usable), "it reads on");
    }

    #[test]
    fn a_node_that_is_lost_meanwhile_may_read_off() {
        let fine = state(|w| w.state.feature_level = SECTIONS_LEVEL);
        let mut node = node(fine.clone());
        node.step(BEGAN, 0, heard(100, 100));
        node.step(BEGAN + FIRST_WITHIN, 0, Event::Tick);
        node.step(BEGAN + FIRST_WITHIN, 0, ended(Some(&Checked::reads_off())));
        let mut lost = fine;
        lost.nodes.get_mut("n2").unwrap().membership = Membership::Suspect;
        lost.index.0 += 1;
        let told = node.step(BEGAN + FIRST_WITHIN, 0, Event::Committed(Arc::new(lost)));
        assert!(judged(&told).is_empty());
        assert!(judged(&node.step(BEGAN + FIRST_WITHIN, 0, heard(300, 300))).is_empty());
    }

    #[test]
    fn each_node_behind_a_device_is_asked_about() {
        let mut w = World::new(&["n1", "n2", "n3"]);
        w.spec.nodes.values_mut().for_each(|node| node.fencing = vec![vec!["pdu-n2".into()]]);
        let mut node = node(following(&w));
        let mut at = BEGAN;
        let mut targets = Vec::new();
        for _ in 0..2 {
            at += FIRST_WITHIN;
            targets.extend(asked(&node.step(at, 0, Event::Tick)).into_iter().map(|(_, target)| target));
            node.step(at, 0, ended(None));
        }
        assert_eq!(targets, ["n2".into(), "n3".into()]);
    }

    #[test]
    fn a_stored_manifest_that_a_push_would_refuse_leaves_its_device_untrusted() {
        let refused = state(|w| {
            w.state.feature_level = SECTIONS_LEVEL;
            let device = w.spec.devices.get_mut("pdu-n2").unwrap();
            device.params.insert("missing_as_off".into(), "1".into());
        });
        let mut node = node(State::default());
        let told = judged(&node.step(BEGAN, 0, Event::Committed(Arc::new(refused))));
        assert!(matches!(&told[..], [DeviceVerdict::Distrusted(why)] if why.contains("missing_as_off")), "{told:?}");
    }
}
