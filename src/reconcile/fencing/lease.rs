//! Leases: how a node that only its watchdog can fence knows that the cluster still counts on it, and how the leader
//! knows when such a node has ended.
//!
//! **The node.** A lease begins when the node *sent* a heartbeat that the leader later acknowledged, so the time that
//! the acknowledgement takes does not matter. While the lease is fresh, the node pets its watchdog. Every
//! [`Effect::Pet`] has an end time, so a core that stands still does not pet any longer. When the lease runs low, the
//! node acts as without a quorum and stops everything, in order. If a probe has not seen everything stopped when
//! `selfStopAfter` and `stopBudget` are over, the watchdog resets the machine. A node without claims keeps petting, so
//! that a broken switch does not reboot idle nodes.
//!
//! The leader counts with the watchdog times that the node has reported, as long as that report is agreed. So the node
//! withdraws its report before it closes the watchdog or arms it with another time-out. It pets for longer only after
//! the longer time is agreed.
//!
//! During maintenance no node is reset because its network fails: the node withdraws its report and closes the
//! watchdog. It arms and reports again when it knows that the maintenance is over and has a fresh lease. So a node that
//! is cut off when the maintenance ends may keep running for any time: without an agreed report, time cannot prove it
//! off.
//!
//! **The leader.** It acknowledges a heartbeat only after a round of the voters that began after the heartbeat had
//! arrived. It does not acknowledge suspect nodes. It counts from the later of two times: the first round that
//! acknowledged the last heartbeat of that boot, and the time when it applied its own `LeaderStart`. When the lease is
//! over it proposes [`Command::WatchdogElapsed`].
//!
//! This is safe: a majority confirmed every heartbeat that an older leader acknowledged, after the heartbeat had
//! arrived. Some voter of that majority voted for the new leader later. So the heartbeat was sent before the
//! `LeaderStart` of the new leader.
//!
//! Deliberately absent: what counts as evidence (`state::watchdog`), the device (`agent::watchdog`), sockets.

use crate::node::Tag;
use crate::{Effect, Node};
use hafen_model::planted::{Planted, planted};
use hafen_model::{DeviceId, Incarnation, LeaseTiming, NodeId, QuorumLoss, ResourceId, WatchdogFacts};
use hafen_state::{ClaimKey, Command, Membership, NodeState, WatchdogReport};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The pause before a watchdog that could not be armed is tried again.
const ARM_AGAIN: Duration = Duration::from_secs(30);
/// A proposal without an answer may still be committed within this time. The log gives up a proposal after 10 s, once
/// at the node that made it and once more at the leader.
const LATE: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default)]
pub(crate) struct Lease {
    arm: Arm,
    /// The lease times that this node uses.
    timing: Option<LeaseTiming>,
    /// When the newest acknowledged heartbeat was sent.
    from: Option<Duration>,
    /// The end time of the last [`Effect::Pet`].
    until: Option<Duration>,
    /// Why arming failed last. It is kept so that the daemon's log gets each reason only once.
    complaint: Option<String>,
    /// A watchdog that an earlier daemon may have left armed was closed.
    is_tidy: bool,
    /// Why the watchdog is still running although it should be closed.
    kept: Option<String>,
    /// The last report that was proposed, and when. Deleted when the report is agreed.
    proposed: Option<(WatchdogReport, Duration)>,
    /// Set when a report was proposed while an earlier one had no answer. Until this time the earlier one may still be
    /// committed.
    late_until: Duration,
    /// The watchdog must reset this machine, and nothing changes that.
    given_up: bool,
    // The fields below are for the leader.
    /// The term in which this node leads, and when it applied its `LeaderStart`. Leases are counted from then on.
    leading: Option<(u64, Duration)>,
    /// The newest acknowledged heartbeat of each node, with the first round that acknowledged it.
    acknowledged: BTreeMap<NodeId, Acknowledged>,
    /// Boots that are still heard although their lease is over, and since when.
    lingering: BTreeMap<NodeId, Duration>,
    /// Silent nodes that something else waits for, by the last plan.
    pub awaited: BTreeSet<NodeId>,
}

#[derive(Debug, Clone)]
struct Acknowledged {
    incarnation: Incarnation,
    seq: u64,
    /// When that round began. The heartbeat had arrived before.
    at: Duration,
}

#[derive(Debug, Clone, Default)]
enum Arm {
    #[default]
    Off,
    Asked {
        path: String,
        timeout: Duration,
    },
    Armed {
        timeout: Duration,
        facts: WatchdogFacts,
    },
    Failed {
        why: String,
        at: Duration,
    },
    /// The device was asked for `timeout` but took another time-out, which does not fit the lease. To ask again would
    /// change nothing.
    Unfit {
        path: String,
        timeout: Duration,
        facts: WatchdogFacts,
        why: String,
    },
}

impl Lease {
    fn renew(&mut self, sent: Duration) {
        self.from = self.from.max(Some(sent));
    }
}

impl Node {
    /// Whether the watchdog of this node is armed, so that it resets the machine if the lease ends.
    pub fn is_leased(&self) -> bool {
        matches!(self.lease.arm, Arm::Armed { .. })
    }

    /// The age of the newest acknowledged heartbeat, if the lease runs low. None: the lease is fresh, or there is none.
    pub(crate) fn lease_is_low(&self) -> Option<Duration> {
        let timing = self.lease.timing.filter(|_| self.is_leased())?;
        let age = self.lease.from.map_or(Duration::MAX, |from| self.now.saturating_sub(from));
        (age > timing.self_stop_after).then_some(age)
    }

    /// When the next lease runs low or ends, if nothing else happens: the lease of this node, or one that this leader
    /// counts.
    pub(crate) fn next_lease(&self) -> Option<Duration> {
        let low = self.lease.timing.filter(|_| self.is_leased()).zip(self.lease.from);
        let low = low.map(|(timing, from)| from + timing.self_stop_after + Duration::from_millis(1));
        let over = self.lease.awaited.iter().filter_map(|name| self.over_at(name).map(|(at, _)| at));
        over.chain(low).filter(|at| *at > self.now).min()
    }

    /// The leader acknowledged the heartbeat that this node sent at this time.
    pub(crate) fn renew_lease(&mut self, sent: Duration) {
        self.lease.renew(sent.min(self.now));
    }

    /// Takes the result of arming the watchdog. If nothing was being armed, an error says why a watchdog that should be
    /// closed must be petted on.
    pub(crate) fn watchdog_armed(&mut self, result: Result<WatchdogFacts, String>) {
        let Arm::Asked { path, timeout } = self.lease.arm.clone() else {
            if let Err(why) = result {
                self.effects.push(Effect::Note { key: None, text: why.clone() });
                self.lease.kept = Some(why);
            }
            return;
        };
        let timing = self.lease.timing.unwrap_or(LeaseTiming::DEFAULT);
        self.lease.arm = match result {
            Ok(facts) => {
                self.lease.kept = None;
                let sum = timing.sum(facts.timeout);
                if sum.holds() {
                    Arm::Armed { timeout, facts }
                } else {
                    Arm::Unfit { path, timeout, facts, why: format!("its time-out does not fit: {sum}") }
                }
            }
            Err(why) => Arm::Failed { why, at: self.now },
        };
        if let Arm::Failed { why, .. } | Arm::Unfit { why, .. } = &self.lease.arm
            && self.lease.complaint.replace(why.clone()).as_ref() != Some(why)
        {
            let text = format!("the watchdog is not armed: {why}");
            self.effects.push(Effect::Note { key: None, text });
        }
    }

    /// Arms, reports and pets the watchdog, or closes it.
    pub(crate) fn keep_lease(&mut self) {
        let device = self.wants_watchdog();
        self.arm_or_disarm(device.as_ref());
        self.report_watchdog(device.is_some());
        if !self.is_leased() {
            return self.pet_what_was_left();
        }
        self.give_up_if_told();
        let until = self.pet_until();
        if self.lease.until != Some(until) {
            self.lease.until = Some(until);
            self.effects.push(Effect::Pet { until });
        }
    }

    fn arm_or_disarm(&mut self, device: Option<&DeviceId>) {
        self.let_go(device.is_some());
        let Some(device) = device else { return };
        self.follow_timing();
        // A report from an earlier daemon of this boot counts until it is withdrawn, so use its times.
        let timing = self.agreed().map_or_else(|| self.state.lease_timing(), |agreed| agreed.timing);
        let (path, timeout) = (self.watchdog_path(device), timing.whole_timeout());
        let free = match &self.lease.arm {
            Arm::Off => true,
            Arm::Asked { .. } => false,
            Arm::Armed { .. } => self.is_set_anew() && self.is_withdrawn(),
            Arm::Failed { at, .. } => self.now.saturating_sub(*at) >= ARM_AGAIN,
            Arm::Unfit { path: old, timeout: asked, facts, .. } => {
                *old != path || *asked != timeout || timing.sum(facts.timeout).holds()
            }
        };
        // Wait for the first acknowledgement: a node that has just asked for a lease must not stop because it has none.
        // Do not wait for this node's `Join`: services that an earlier daemon of this boot started are already running.
        if free && self.is_fresh(timing) && !self.is_burnt() {
            self.lease.timing = Some(timing);
            self.lease.is_tidy = false;
            self.lease.arm = Arm::Asked { path: path.clone(), timeout };
            self.effects.push(Effect::Arm { path, timeout });
        }
    }

    /// Closes a watchdog that is not armed properly or not wanted, also one that an earlier daemon left open. Waits
    /// until no agreed report depends on it.
    fn let_go(&mut self, wanted: bool) {
        let idle = match &self.lease.arm {
            // Wait for the answer. Otherwise it would be taken for the answer to a later request.
            Arm::Asked { .. } => false,
            Arm::Off | Arm::Armed { .. } => !wanted,
            Arm::Failed { .. } | Arm::Unfit { .. } => true,
        };
        if !idle || !self.has_joined() || !self.is_withdrawn() {
            return;
        }
        if !std::mem::replace(&mut self.lease.is_tidy, true) {
            self.lease.until = None;
            self.effects.push(Effect::Disarm);
        }
        if !wanted {
            self.lease.arm = Arm::Off;
        }
    }

    /// Whether no report about this node's watchdog is agreed, and no earlier proposal can still change that.
    fn is_withdrawn(&self) -> bool {
        let late = self.lease.proposed.as_ref().is_some_and(|(_, at)| self.now.saturating_sub(*at) < LATE);
        self.agreed().is_none() && !late && self.now >= self.lease.late_until
    }

    /// Pets a watchdog that this daemon has not armed or does not want any more, as long as the report about it is
    /// agreed.
    fn pet_what_was_left(&mut self) {
        let same_boot = |node: &&NodeState| node.incarnation.boot == self.config.incarnation.boot;
        let left = self.state.nodes.get(&self.config.node).filter(same_boot).and_then(|node| node.watchdog.as_ref());
        let until = left.zip(self.lease.from).map(|(left, from)| from + left.timing.pet_until());
        let asked = matches!(self.lease.arm, Arm::Asked { .. });
        if let Some(until) = until.filter(|until| !asked && !self.is_burnt() && self.lease.until < Some(*until)) {
            self.lease.until = Some(until);
            self.effects.push(Effect::Pet { until });
        }
    }

    /// Whether the armed watchdog must be armed again with another time-out.
    fn is_set_anew(&self) -> bool {
        let timing = self.state.lease_timing();
        let timeout = timing.whole_timeout();
        let other = matches!(&self.lease.arm, Arm::Armed { timeout: old, .. } if *old != timeout);
        other && timing.sum(timeout).holds() && self.is_fresh(timing)
    }

    fn is_fresh(&self, timing: LeaseTiming) -> bool {
        self.lease.from.is_some_and(|from| self.now.saturating_sub(from) <= timing.self_stop_after)
    }

    /// The agreed report about this node's watchdog. As long as there is one, a leader may prove this node off by time.
    fn agreed(&self) -> Option<&WatchdogReport> {
        let me = &self.config.node;
        if planted(Planted::MaintenanceElapses) && self.state.is_maintained(me) {
            return None;
        }
        self.state.nodes.get(me).and_then(|node| node.watchdog.as_ref())
    }

    fn wants_watchdog(&self) -> Option<DeviceId> {
        let me = &self.config.node;
        self.state.watchdog_of(me).filter(|_| !self.state.is_disarmed(me) && !self.state.is_maintained(me))
    }

    /// Takes new lease times from git. If they do not fit the device, the old ones stay.
    ///
    /// A shorter petting time is used at once and reported afterwards. A longer one is used only after it is agreed. So
    /// a node never pets for longer than the leader waits, whatever git says in between.
    fn follow_timing(&mut self) {
        let (Some(now), Some(next)) = (self.lease.timing, self.next_timing()) else { return };
        let agreed = self.agreed().is_some_and(|agreed| agreed.timing == next);
        if next.pet_until() <= now.pet_until() || agreed {
            self.lease.timing = Some(next);
        }
    }

    /// The lease times that this node should use as soon as that is safe.
    fn next_timing(&self) -> Option<LeaseTiming> {
        let wanted = self.state.lease_timing();
        match &self.lease.arm {
            Arm::Armed { facts, .. } if wanted.sum(facts.timeout).holds() => Some(wanted),
            Arm::Off | Arm::Asked { .. } | Arm::Armed { .. } | Arm::Failed { .. } | Arm::Unfit { .. } => {
                self.lease.timing
            }
        }
    }

    fn watchdog_path(&self, device: &DeviceId) -> String {
        let spec = self.state.spec();
        let document = spec.and_then(|spec| spec.devices.get(device));
        let path = document.and_then(|document| document.params.get("device")).cloned();
        path.unwrap_or_else(|| "/dev/watchdog".into())
    }

    /// Proposes a report if the agreed one differs from the watchdog that this node has.
    fn report_watchdog(&mut self, wanted: bool) {
        if !self.has_joined() {
            return;
        }
        let report = match (&self.lease.arm, self.next_timing()) {
            // Withdraw the report before the watchdog is closed or armed again. An agreed report must never depend on a
            // watchdog that is not there.
            (Arm::Armed { .. }, _) if !wanted || self.is_set_anew() => None,
            (Arm::Armed { facts, .. }, Some(timing)) => Some(WatchdogReport { facts: facts.clone(), timing }),
            // Not armed yet. A watchdog that an earlier daemon of this boot reported may still fire, so its report
            // stays.
            (Arm::Asked { .. }, _) => return,
            (Arm::Off, _) if wanted => return,
            (Arm::Off | Arm::Armed { .. } | Arm::Failed { .. } | Arm::Unfit { .. }, _) => None,
        };
        let agreed = self.agreed().cloned();
        if self.lease.proposed.as_ref().is_some_and(|(proposed, _)| agreed.as_ref() == Some(proposed)) {
            self.lease.proposed = None;
        }
        if agreed == report {
            return;
        }
        let (node, incarnation) = (self.config.node.clone(), self.config.incarnation.clone());
        let command = Command::Watchdog { node, incarnation, report: report.clone() };
        if self.propose_once(Tag::Watchdog, command)
            && let Some(report) = report
            && self.lease.proposed.replace((report, self.now)).is_some()
        {
            self.lease.late_until = self.now + LATE;
        }
    }

    /// Stops petting for good if this machine must be reset: its boot was proven off, a resource asks for that without
    /// a quorum, or the node must be fenced.
    fn give_up_if_told(&mut self) {
        if self.lease.given_up {
            return;
        }
        let lost = self.isolation.since.is_some();
        let fence = lost && self.unsettled().any(|key| self.loses_by(key) == Some(QuorumLoss::Fence));
        // No other node can do it, because this node has only its watchdog. This also holds for a leader, which always
        // hears itself.
        let me = &self.config.node;
        let suspect = self.state.nodes.get(me).is_some_and(|node| node.membership == Membership::Suspect);
        let asked = suspect && self.state.fence_asked(me).is_some();
        let why = match (self.is_burnt(), fence, asked) {
            (true, ..) => "this boot was proven off",
            (false, true, _) => "the quorum is lost, and `quorumLoss: Fence` asks for it",
            (false, false, true) => "this node is to be fenced, and has nothing but its watchdog",
            (false, false, false) => return,
        };
        self.lease.given_up = true;
        let text = format!("{why}: the watchdog is no longer petted and will reset this machine");
        self.effects.push(Effect::Note { key: None, text });
    }

    fn pet_until(&self) -> Duration {
        let Some(timing) = self.lease.timing.filter(|_| !self.lease.given_up) else { return Duration::ZERO };
        let leased = self.lease.from.map(|from| from + timing.pet_until()).unwrap_or_default();
        // While the lease is fresh, there is no need to look at what runs here.
        let low = self.lease_is_low().is_some();
        let free = low && self.unsettled().next().is_none() && self.ops.is_idle() && !self.may_run_unasked();
        // A free node may pet on, but only from the time of this decision. If the core stands still, petting ends.
        if free { leased.max(self.now + timing.pet_until()) } else { leased }
    }

    /// Whether something may run here that the log does not know: somebody started it by hand, and it was not probed
    /// yet, or the probe was not reported yet. When the lease is over, no other node waits for such a report.
    ///
    /// This is decided from the agreed probes, not from the steps that are left to do: if this node knows that it is
    /// suspect, the plan has no steps for it.
    fn may_run_unasked(&self) -> bool {
        let me = &self.config.node;
        let runs = self.state.nodes.get(me).is_some_and(NodeState::may_have_run);
        let claimed = |name: &ResourceId| self.state.claims_on(me).any(|(key, _)| &key.instance.resource == name);
        let told = |name: &ResourceId| self.state.is_probed(name, me) || claimed(name);
        let unasked = |name: &ResourceId| !told(name) && !self.probes.saw_stopped(name);
        runs && self.has_joined() && self.state.current.keys().any(unasked)
    }

    /// Claims of this node whose instances it has not yet stopped by itself.
    fn unsettled(&self) -> impl Iterator<Item = &ClaimKey> {
        let stopped =
            |key: &ClaimKey, epoch| self.isolation.has_stopped_epoch(key, epoch) || self.ops.is_releasing(key);
        self.state
            .claims_on(&self.config.node)
            .filter(move |(key, claim)| !stopped(key, claim.epoch))
            .map(|(key, _)| key)
    }

    fn loses_by(&self, key: &ClaimKey) -> Option<QuorumLoss> {
        let claim = self.state.claims.get(key)?;
        Some(self.state.definitions.get(&claim.definition)?.resource.quorum_loss)
    }

    pub(crate) fn lease_troubles(&self) -> Option<String> {
        let why = match &self.lease.arm {
            Arm::Failed { why, .. } | Arm::Unfit { why, .. } => Some(why),
            // The watchdog is being tried once more.
            Arm::Asked { .. } => self.lease.complaint.as_ref(),
            Arm::Off | Arm::Armed { .. } => None,
        };
        let me = &self.config.node;
        let unarmed = why.map(|why| format!("the watchdog of {me} is not armed, so nothing would prove it off: {why}"));
        match (unarmed, &self.lease.kept) {
            (Some(unarmed), Some(kept)) => Some(format!("{unarmed}; {kept}")),
            (unarmed, kept) => unarmed.or_else(|| kept.as_ref().map(|kept| format!("{me}: {kept}"))),
        }
    }

    // ---- the leader ------------------------------------------------------------------------------------------------

    /// Takes a round: a majority has confirmed that this node leads in `term`. The round began at `began`, and the
    /// heartbeats in `heard` had arrived before.
    pub(crate) fn take_round(&mut self, term: u64, began: Duration, heard: BTreeMap<NodeId, (Incarnation, u64)>) {
        if !self.leadership.is_self || self.leadership.term != term || self.is_burnt() {
            return;
        }
        self.renew_lease(began);
        let mut acks = BTreeMap::new();
        for (name, (incarnation, seq)) in heard {
            if self.may_acknowledge(&name, &incarnation) {
                let last = self.lease.acknowledged.get(&name);
                let known = last.is_some_and(|last| last.incarnation == incarnation && last.seq >= seq);
                if !known {
                    let acknowledged = Acknowledged { incarnation: incarnation.clone(), seq, at: began };
                    self.lease.acknowledged.insert(name.clone(), acknowledged);
                }
                acks.insert(name, (incarnation, seq));
            }
        }
        self.effects.push(Effect::Acknowledge { acks });
    }

    /// Whether the leader may acknowledge heartbeats of a node. It never does so for a suspect node, because that would
    /// prolong the lease that it is counting down.
    fn may_acknowledge(&self, name: &NodeId, incarnation: &Incarnation) -> bool {
        let Some(node) = self.state.nodes.get(name) else { return false };
        let boot = &incarnation.boot;
        let counts = matches!(node.membership, Membership::Online | Membership::Joining);
        counts && node.incarnation.boot == *boot && !node.burnt.contains(boot)
    }

    /// Notes since when this node leads, and which boots are heard although their lease is over.
    pub(crate) fn count_leases(&mut self) {
        let term = self.leadership.term;
        let leads = self.leadership.is_self;
        let started = self.state.leader.as_ref();
        let started = started.is_some_and(|l| l.incarnation == self.config.incarnation && l.term == term);
        match self.lease.leading {
            Some((known, _)) if leads && known == term => {}
            _ if leads && started => self.lease.leading = Some((term, self.now)),
            _ => self.lease.leading = None,
        }
        if self.lease.leading.is_none() {
            self.lease.acknowledged.clear();
            self.lease.awaited.clear();
        }
        let (now, within) = (self.now, self.suspect_after());
        let heard = |(name, node): (&NodeId, &NodeState)| {
            let boot = &node.incarnation.boot;
            let lingers = node.lease_over.as_ref() == Some(boot) && self.contacts.age(name, boot)? <= within;
            lingers.then(|| (name.clone(), self.lease.lingering.get(name).copied().unwrap_or(now)))
        };
        self.lease.lingering = self.state.nodes.iter().filter_map(heard).collect();
    }

    /// Whether a boot may still be heard although its lease is over. It stopped everything in time, learns that it was
    /// proven off, and resets itself. If that takes longer than this grace time, its watchdog does not work.
    pub(crate) fn may_linger(&self, name: &NodeId) -> bool {
        let Some(node) = self.state.nodes.get(name) else { return false };
        let timing = self.state.lease_timing();
        let grace = timing.pet_until() + timing.whole_timeout() * 2 + timing.reset_latency;
        let since = self.lease.lingering.get(name).copied().unwrap_or(self.now);
        node.lease_over.as_ref() == Some(&node.incarnation.boot) && self.now.saturating_sub(since) <= grace
    }

    /// When the lease of a silent node is over, and since when the leader has been counting it.
    fn over_at(&self, name: &NodeId) -> Option<(Duration, Duration)> {
        let (_, leading) = self.lease.leading?;
        let node = self.state.nodes.get(name)?;
        if node.membership != Membership::Suspect || node.burnt.contains(&node.incarnation.boot) {
            return None;
        }
        let last = self.lease.acknowledged.get(name).filter(|last| last.incarnation.boot == node.incarnation.boot);
        let since = last.map_or(leading, |last| leading.max(last.at));
        Some((since + self.state.lease_evidence(name).ok()?, since))
    }

    /// Suspect nodes whose lease and watchdog time have run out.
    pub(crate) fn elapsed(&self) -> Vec<Command> {
        let over =
            |name: &&NodeId| **name != self.config.node && self.over_at(name).is_some_and(|(at, _)| at <= self.now);
        let said = |name: &NodeId| {
            let node = self.state.nodes.get(name)?;
            let (_, since) = self.over_at(name)?;
            Some(Command::WatchdogElapsed {
                leader: self.config.incarnation.clone(),
                node: name.clone(),
                boot: node.incarnation.boot.clone(),
                suspicion: node.suspicion.as_ref()?.number,
                waited_ms: self.now.saturating_sub(since).as_millis() as u64,
            })
        };
        self.lease.awaited.iter().filter(over).filter_map(said).collect()
    }
}
