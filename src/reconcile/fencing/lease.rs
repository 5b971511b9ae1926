//! Leases: how a node that only its watchdog can fence knows that the cluster still counts on it, and how the leader
//! knows when such a node has ended.
//!
//! **The node.** A lease begins when the node *sent* a heartbeat that the leader later acknowledged, so the time that
//! the acknowledgement takes does not matter. While the lease is fresh, the node pets its watchdog. Every
//! [`Effect::PetWatchdog`] has an end time, so a core that stands still does not pet any longer. When the lease runs low, the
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

use crate::node::ProposalTag;
use crate::{Effect, Node};
use hafen_model::planted::{Planted, planted};
use hafen_model::{DeviceId, Incarnation, LeaseTiming, NodeId, QuorumLoss, ResourceId, WatchdogInfo};
use hafen_state::{ClaimKey, Command, Membership, NodeState, WatchdogReport};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The pause before a watchdog that could not be armed is tried again.
const ARM_RETRY_DELAY: Duration = Duration::from_secs(30);
/// A proposal without an answer may still be committed within this time. The log gives up a proposal after 10 s, once
/// at the node that made it and once more at the leader.
const MAX_COMMIT_DELAY: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default)]
pub(crate) struct LeaseState {
    watchdog: WatchdogState,
    /// The lease times that this node uses.
    timing: Option<LeaseTiming>,
    /// When the newest acknowledged heartbeat was sent.
    renewed_at: Option<Duration>,
    /// The end time of the last [`Effect::PetWatchdog`].
    petted_until: Option<Duration>,
    /// Why arming failed last. It is kept so that the daemon's log gets each reason only once.
    last_arm_error: Option<String>,
    /// A watchdog that an earlier daemon may have left armed was closed.
    is_watchdog_closed: bool,
    /// Why the watchdog is still running although it should be closed.
    disarm_error: Option<String>,
    /// The last report that was proposed, and when. Deleted when the report is agreed.
    proposed_report: Option<(WatchdogReport, Duration)>,
    /// Set when a report was proposed while an earlier one had no answer. Until this time the earlier one may still be
    /// committed.
    late_commit_until: Duration,
    /// The watchdog must reset this machine, and nothing changes that.
    must_reset: bool,
    // The fields below are for the leader.
    /// The term in which this node leads, and when it applied its `LeaderStart`. Leases are counted from then on.
    leading_since: Option<(u64, Duration)>,
    /// The newest acknowledged heartbeat of each node, with the first round that acknowledged it.
    last_acks: BTreeMap<NodeId, AcknowledgedHeartbeat>,
    /// Boots that are still heard although their lease is over, and since when.
    lingering_since: BTreeMap<NodeId, Duration>,
    /// Silent nodes that something else waits for, by the last plan.
    pub awaited_nodes: BTreeSet<NodeId>,
}

#[derive(Debug, Clone)]
struct AcknowledgedHeartbeat {
    incarnation: Incarnation,
    seq: u64,
    /// When that round began. The heartbeat had arrived before.
    round_started_at: Duration,
}

#[derive(Debug, Clone, Default)]
enum WatchdogState {
    #[default]
    Off,
    Arming {
        path: String,
        timeout: Duration,
    },
    Armed {
        timeout: Duration,
        facts: WatchdogInfo,
    },
    Failed {
        reason: String,
        failed_at: Duration,
    },
    /// The device was asked for `timeout` but took another time-out, which does not fit the lease. To ask again would
    /// change nothing.
    TimeoutMismatch {
        path: String,
        timeout: Duration,
        facts: WatchdogInfo,
        reason: String,
    },
}

impl LeaseState {
    fn renew(&mut self, sent_at: Duration) {
        self.renewed_at = self.renewed_at.max(Some(sent_at));
    }
}

impl Node {
    /// Whether the watchdog of this node is armed, so that it resets the machine if the lease ends.
    pub fn is_leased(&self) -> bool {
        matches!(self.lease.watchdog, WatchdogState::Armed { .. })
    }

    /// The age of the newest acknowledged heartbeat, if the lease runs low. None: the lease is fresh, or there is none.
    pub(crate) fn low_lease_age(&self) -> Option<Duration> {
        let timing = self.lease.timing.filter(|_| self.is_leased())?;
        let age = self.lease.renewed_at.map_or(Duration::MAX, |renewed_at| self.now.saturating_sub(renewed_at));
        (age > timing.self_stop_after).then_some(age)
    }

    /// When the next lease runs low or ends, if nothing else happens: the lease of this node, or one that this leader
    /// counts.
    pub(crate) fn next_lease_deadline(&self) -> Option<Duration> {
        let own_lease = self.lease.timing.filter(|_| self.is_leased()).zip(self.lease.renewed_at);
        let runs_low_at =
            own_lease.map(|(timing, renewed_at)| renewed_at + timing.self_stop_after + Duration::from_millis(1));
        let expiry_times = self.lease.awaited_nodes.iter().filter_map(|name| self.lease_expiry(name).map(|(at, _)| at));
        expiry_times.chain(runs_low_at).filter(|at| *at > self.now).min()
    }

    /// The leader acknowledged the heartbeat that this node sent at this time.
    pub(crate) fn renew_lease(&mut self, sent_at: Duration) {
        self.lease.renew(sent_at.min(self.now));
    }

    /// Takes the result of arming the watchdog. If nothing was being armed, an error says why a watchdog that should be
    /// closed must be petted on.
    pub(crate) fn on_watchdog_armed(&mut self, result: Result<WatchdogInfo, String>) {
        let WatchdogState::Arming { path, timeout } = self.lease.watchdog.clone() else {
            if let Err(reason) = result {
                self.effects.push(Effect::Log { key: None, text: reason.clone() });
                self.lease.disarm_error = Some(reason);
            }
            return;
        };
        let timing = self.lease.timing.unwrap_or(LeaseTiming::DEFAULT);
        self.lease.watchdog = match result {
            Ok(facts) => {
                self.lease.disarm_error = None;
                let budget = timing.inequality(facts.timeout);
                if budget.holds() {
                    WatchdogState::Armed { timeout, facts }
                } else {
                    WatchdogState::TimeoutMismatch {
                        path,
                        timeout,
                        facts,
                        reason: format!("its time-out does not fit: {budget}"),
                    }
                }
            }
            Err(reason) => WatchdogState::Failed { reason, failed_at: self.now },
        };
        if let WatchdogState::Failed { reason, .. } | WatchdogState::TimeoutMismatch { reason, .. } =
            &self.lease.watchdog
            && self.lease.last_arm_error.replace(reason.clone()).as_ref() != Some(reason)
        {
            let text = format!("the watchdog is not armed: {reason}");
            self.effects.push(Effect::Log { key: None, text });
        }
    }

    /// Arms, reports and pets the watchdog, or closes it.
    pub(crate) fn reconcile_watchdog(&mut self) {
        let device = self.wanted_watchdog();
        self.arm_or_disarm(device.as_ref());
        self.report_watchdog(device.is_some());
        if !self.is_leased() {
            return self.pet_inherited_watchdog();
        }
        self.stop_petting_if_required();
        let until = self.petting_deadline();
        if self.lease.petted_until != Some(until) {
            self.lease.petted_until = Some(until);
            self.effects.push(Effect::PetWatchdog { until });
        }
    }

    fn arm_or_disarm(&mut self, device: Option<&DeviceId>) {
        self.disarm_if_unused(device.is_some());
        let Some(device) = device else { return };
        self.update_lease_timing();
        // A report from an earlier daemon of this boot counts until it is withdrawn, so use its times.
        let timing = self
            .agreed_watchdog_report()
            .map_or_else(|| self.state.lease_timing(), |agreed_report| agreed_report.timing);
        let (path, timeout) = (self.watchdog_path(device), timing.timeout_in_whole_seconds());
        let can_arm = match &self.lease.watchdog {
            WatchdogState::Off => true,
            WatchdogState::Arming { .. } => false,
            WatchdogState::Armed { .. } => self.needs_rearming() && self.is_watchdog_report_withdrawn(),
            WatchdogState::Failed { failed_at: at, .. } => self.now.saturating_sub(*at) >= ARM_RETRY_DELAY,
            WatchdogState::TimeoutMismatch { path: armed_path, timeout: requested_timeout, facts, .. } => {
                *armed_path != path || *requested_timeout != timeout || timing.inequality(facts.timeout).holds()
            }
        };
        // Wait for the first acknowledgement: a node that has just asked for a lease must not stop because it has none.
        // Do not wait for this node's `Join`: services that an earlier daemon of this boot started are already running.
        if can_arm && self.is_lease_fresh(timing) && !self.is_burnt() {
            self.lease.timing = Some(timing);
            self.lease.is_watchdog_closed = false;
            self.lease.watchdog = WatchdogState::Arming { path: path.clone(), timeout };
            self.effects.push(Effect::ArmWatchdog { path, timeout });
        }
    }

    /// Closes a watchdog that is not armed properly or not wanted, also one that an earlier daemon left open. Waits
    /// until no agreed report depends on it.
    fn disarm_if_unused(&mut self, is_wanted: bool) {
        let is_unused = match &self.lease.watchdog {
            // Wait for the answer. Otherwise it would be taken for the answer to a later request.
            WatchdogState::Arming { .. } => false,
            WatchdogState::Off | WatchdogState::Armed { .. } => !is_wanted,
            WatchdogState::Failed { .. } | WatchdogState::TimeoutMismatch { .. } => true,
        };
        if !is_unused || !self.has_joined() || !self.is_watchdog_report_withdrawn() {
            return;
        }
        if !std::mem::replace(&mut self.lease.is_watchdog_closed, true) {
            self.lease.petted_until = None;
            self.effects.push(Effect::DisarmWatchdog);
        }
        if !is_wanted {
            self.lease.watchdog = WatchdogState::Off;
        }
    }

    /// Whether no report about this node's watchdog is agreed, and no earlier proposal can still change that.
    fn is_watchdog_report_withdrawn(&self) -> bool {
        let may_commit_late =
            self.lease.proposed_report.as_ref().is_some_and(|(_, at)| self.now.saturating_sub(*at) < MAX_COMMIT_DELAY);
        self.agreed_watchdog_report().is_none() && !may_commit_late && self.now >= self.lease.late_commit_until
    }

    /// Pets a watchdog that this daemon has not armed or does not want any more, as long as the report about it is
    /// agreed.
    fn pet_inherited_watchdog(&mut self) {
        let is_same_boot = |node: &&NodeState| node.incarnation.boot == self.config.incarnation.boot;
        let inherited_report =
            self.state.nodes.get(&self.config.node).filter(is_same_boot).and_then(|node| node.watchdog.as_ref());
        let until = inherited_report
            .zip(self.lease.renewed_at)
            .map(|(inherited_report, renewed_at)| renewed_at + inherited_report.timing.max_pet_duration());
        let is_arming = matches!(self.lease.watchdog, WatchdogState::Arming { .. });
        if let Some(until) =
            until.filter(|until| !is_arming && !self.is_burnt() && self.lease.petted_until < Some(*until))
        {
            self.lease.petted_until = Some(until);
            self.effects.push(Effect::PetWatchdog { until });
        }
    }

    /// Whether the armed watchdog must be armed again with another time-out.
    fn needs_rearming(&self) -> bool {
        let timing = self.state.lease_timing();
        let timeout = timing.timeout_in_whole_seconds();
        let timeout_differs = matches!(&self.lease.watchdog, WatchdogState::Armed { timeout: armed_timeout, .. } if *armed_timeout != timeout);
        timeout_differs && timing.inequality(timeout).holds() && self.is_lease_fresh(timing)
    }

    fn is_lease_fresh(&self, timing: LeaseTiming) -> bool {
        self.lease.renewed_at.is_some_and(|renewed_at| self.now.saturating_sub(renewed_at) <= timing.self_stop_after)
    }

    /// The agreed report about this node's watchdog. As long as there is one, a leader may prove this node off by time.
    fn agreed_watchdog_report(&self) -> Option<&WatchdogReport> {
        let me = &self.config.node;
        if planted(Planted::MaintenanceElapses) && self.state.is_node_in_maintenance(me) {
            return None;
        }
        self.state.nodes.get(me).and_then(|node| node.watchdog.as_ref())
    }

    fn wanted_watchdog(&self) -> Option<DeviceId> {
        let me = &self.config.node;
        self.state.watchdog_of(me).filter(|_| !self.state.is_disarmed(me) && !self.state.is_node_in_maintenance(me))
    }

    /// Takes new lease times from git. If they do not fit the device, the old ones stay.
    ///
    /// A shorter petting time is used at once and reported afterwards. A longer one is used only after it is agreed. So
    /// a node never pets for longer than the leader waits, whatever git says in between.
    fn update_lease_timing(&mut self) {
        let (Some(current), Some(next)) = (self.lease.timing, self.next_lease_timing()) else { return };
        let is_agreed = self.agreed_watchdog_report().is_some_and(|agreed_report| agreed_report.timing == next);
        if next.max_pet_duration() <= current.max_pet_duration() || is_agreed {
            self.lease.timing = Some(next);
        }
    }

    /// The lease times that this node should use as soon as that is safe.
    fn next_lease_timing(&self) -> Option<LeaseTiming> {
        let target_timing = self.state.lease_timing();
        match &self.lease.watchdog {
            WatchdogState::Armed { facts, .. } if target_timing.inequality(facts.timeout).holds() => {
                Some(target_timing)
            }
            WatchdogState::Off
            | WatchdogState::Arming { .. }
            | WatchdogState::Armed { .. }
            | WatchdogState::Failed { .. }
            | WatchdogState::TimeoutMismatch { .. } => self.lease.timing,
        }
    }

    fn watchdog_path(&self, device: &DeviceId) -> String {
        let spec = self.state.spec();
        let document = spec.and_then(|spec| spec.devices.get(device));
        let path = document.and_then(|document| document.params.get("device")).cloned();
        path.unwrap_or_else(|| "/dev/watchdog".into())
    }

    /// Proposes a report if the agreed one differs from the watchdog that this node has.
    fn report_watchdog(&mut self, is_wanted: bool) {
        if !self.has_joined() {
            return;
        }
        let report = match (&self.lease.watchdog, self.next_lease_timing()) {
            // Withdraw the report before the watchdog is closed or armed again. An agreed report must never depend on a
            // watchdog that is not there.
            (WatchdogState::Armed { .. }, _) if !is_wanted || self.needs_rearming() => None,
            (WatchdogState::Armed { facts, .. }, Some(timing)) => Some(WatchdogReport { facts: facts.clone(), timing }),
            // Not armed yet. A watchdog that an earlier daemon of this boot reported may still fire, so its report
            // stays.
            (WatchdogState::Arming { .. }, _) => return,
            (WatchdogState::Off, _) if is_wanted => return,
            (
                WatchdogState::Off
                | WatchdogState::Armed { .. }
                | WatchdogState::Failed { .. }
                | WatchdogState::TimeoutMismatch { .. },
                _,
            ) => None,
        };
        let agreed_report = self.agreed_watchdog_report().cloned();
        if self.lease.proposed_report.as_ref().is_some_and(|(proposed, _)| agreed_report.as_ref() == Some(proposed)) {
            self.lease.proposed_report = None;
        }
        if agreed_report == report {
            return;
        }
        let (node, incarnation) = (self.config.node.clone(), self.config.incarnation.clone());
        let command = Command::Watchdog { node, incarnation, report: report.clone() };
        if self.propose_once(ProposalTag::Watchdog, command)
            && let Some(report) = report
            && self.lease.proposed_report.replace((report, self.now)).is_some()
        {
            self.lease.late_commit_until = self.now + MAX_COMMIT_DELAY;
        }
    }

    /// Stops petting for good if this machine must be reset: its boot was proven off, a resource asks for that without
    /// a quorum, or the node must be fenced.
    fn stop_petting_if_required(&mut self) {
        if self.lease.must_reset {
            return;
        }
        let is_isolated = self.isolation.isolated_since.is_some();
        let must_self_fence =
            is_isolated && self.unstopped_claims().any(|key| self.quorum_loss_policy(key) == Some(QuorumLoss::Fence));
        // No other node can do it, because this node has only its watchdog. This also holds for a leader, which always
        // hears itself.
        let me = &self.config.node;
        let is_suspect = self.state.nodes.get(me).is_some_and(|node| node.membership == Membership::Suspect);
        let is_fence_requested = is_suspect && self.state.fence_request_reason(me).is_some();
        let reason = match (self.is_burnt(), must_self_fence, is_fence_requested) {
            (true, ..) => "this boot was proven off",
            (false, true, _) => "the quorum is lost, and `quorumLoss: Fence` asks for it",
            (false, false, true) => "this node is to be fenced, and has nothing but its watchdog",
            (false, false, false) => return,
        };
        self.lease.must_reset = true;
        let text = format!("{reason}: the watchdog is no longer petted and will reset this machine");
        self.effects.push(Effect::Log { key: None, text });
    }

    fn petting_deadline(&self) -> Duration {
        let Some(timing) = self.lease.timing.filter(|_| !self.lease.must_reset) else { return Duration::ZERO };
        let lease_deadline =
            self.lease.renewed_at.map(|renewed_at| renewed_at + timing.max_pet_duration()).unwrap_or_default();
        // While the lease is fresh, there is no need to look at what runs here.
        let is_low = self.low_lease_age().is_some();
        let runs_nothing = is_low
            && self.unstopped_claims().next().is_none()
            && self.ops.is_idle()
            && !self.may_run_unclaimed_services();
        // A free node may pet on, but only from the time of this decision. If the core stands still, petting ends.
        if runs_nothing { lease_deadline.max(self.now + timing.max_pet_duration()) } else { lease_deadline }
    }

    /// Whether something may run here that the log does not know: somebody started it by hand, and it was not probed
    /// yet, or the probe was not reported yet. When the lease is over, no other node waits for such a report.
    ///
    /// This is decided from the agreed probes, not from the steps that are left to do: if this node knows that it is
    /// suspect, the plan has no steps for it.
    fn may_run_unclaimed_services(&self) -> bool {
        let me = &self.config.node;
        let may_have_run = self.state.nodes.get(me).is_some_and(NodeState::may_run_resources);
        let is_claimed = |name: &ResourceId| self.state.claims_on(me).any(|(key, _)| &key.instance.resource == name);
        let is_known_to_log = |name: &ResourceId| self.state.is_probed(name, me) || is_claimed(name);
        let is_unknown = |name: &ResourceId| !is_known_to_log(name) && !self.probes.saw_stopped(name);
        may_have_run && self.has_joined() && self.state.current_definitions.keys().any(is_unknown)
    }

    /// Claims of this node whose instances it has not yet stopped by itself.
    fn unstopped_claims(&self) -> impl Iterator<Item = &ClaimKey> {
        let is_stopped =
            |key: &ClaimKey, epoch| self.isolation.has_stopped_epoch(key, epoch) || self.ops.is_releasing(key);
        self.state
            .claims_on(&self.config.node)
            .filter(move |(key, claim)| !is_stopped(key, claim.epoch))
            .map(|(key, _)| key)
    }

    fn quorum_loss_policy(&self, key: &ClaimKey) -> Option<QuorumLoss> {
        let claim = self.state.claims.get(key)?;
        Some(self.state.definitions.get(&claim.definition)?.resource.quorum_loss)
    }

    pub(crate) fn lease_problem(&self) -> Option<String> {
        let reason = match &self.lease.watchdog {
            WatchdogState::Failed { reason, .. } | WatchdogState::TimeoutMismatch { reason, .. } => Some(reason),
            // The watchdog is being tried once more.
            WatchdogState::Arming { .. } => self.lease.last_arm_error.as_ref(),
            WatchdogState::Off | WatchdogState::Armed { .. } => None,
        };
        let me = &self.config.node;
        let unarmed_message =
            reason.map(|reason| format!("the watchdog of {me} is not armed, so nothing would prove it off: {reason}"));
        match (unarmed_message, &self.lease.disarm_error) {
            (Some(unarmed_message), Some(disarm_error)) => Some(format!("{unarmed_message}; {disarm_error}")),
            (unarmed_message, disarm_error) => {
                unarmed_message.or_else(|| disarm_error.as_ref().map(|disarm_error| format!("{me}: {disarm_error}")))
            }
        }
    }

    // ---- the leader ------------------------------------------------------------------------------------------------

    /// Takes a round: a majority has confirmed that this node leads in `term`. The round began at `began`, and the
    /// heartbeats in `heard` had arrived before.
    pub(crate) fn on_leadership_confirmed(
        &mut self,
        term: u64,
        started_at: Duration,
        heartbeats: BTreeMap<NodeId, (Incarnation, u64)>,
    ) {
        if !self.leadership.is_self || self.leadership.term != term || self.is_burnt() {
            return;
        }
        self.renew_lease(started_at);
        let mut acks = BTreeMap::new();
        for (name, (incarnation, seq)) in heartbeats {
            if self.may_acknowledge(&name, &incarnation) {
                let last_ack = self.lease.last_acks.get(&name);
                let is_acknowledged =
                    last_ack.is_some_and(|last_ack| last_ack.incarnation == incarnation && last_ack.seq >= seq);
                if !is_acknowledged {
                    let acknowledged =
                        AcknowledgedHeartbeat { incarnation: incarnation.clone(), seq, round_started_at: started_at };
                    self.lease.last_acks.insert(name.clone(), acknowledged);
                }
                acks.insert(name, (incarnation, seq));
            }
        }
        self.effects.push(Effect::AcknowledgeHeartbeats { acks });
    }

    /// Whether the leader may acknowledge heartbeats of a node. It never does so for a suspect node, because that would
    /// prolong the lease that it is counting down.
    fn may_acknowledge(&self, name: &NodeId, incarnation: &Incarnation) -> bool {
        let Some(node) = self.state.nodes.get(name) else { return false };
        let boot = &incarnation.boot;
        let is_member = matches!(node.membership, Membership::Online | Membership::Joining);
        is_member && node.incarnation.boot == *boot && !node.fenced_boots.contains(boot)
    }

    /// Notes since when this node leads, and which boots are heard although their lease is over.
    pub(crate) fn track_leases(&mut self) {
        let term = self.leadership.term;
        let is_leader = self.leadership.is_self;
        let leader = self.state.leader.as_ref();
        let has_started = leader.is_some_and(|leader_record| {
            leader_record.incarnation == self.config.incarnation && leader_record.term == term
        });
        match self.lease.leading_since {
            Some((leading_term, _)) if is_leader && leading_term == term => {}
            _ if is_leader && has_started => self.lease.leading_since = Some((term, self.now)),
            _ => self.lease.leading_since = None,
        }
        if self.lease.leading_since.is_none() {
            self.lease.last_acks.clear();
            self.lease.awaited_nodes.clear();
        }
        let (now, within) = (self.now, self.suspect_after());
        let lingering_entry = |(name, node): (&NodeId, &NodeState)| {
            let boot = &node.incarnation.boot;
            let lingers = node.lease_expired_boot.as_ref() == Some(boot) && self.contacts.age(name, boot)? <= within;
            lingers.then(|| (name.clone(), self.lease.lingering_since.get(name).copied().unwrap_or(now)))
        };
        self.lease.lingering_since = self.state.nodes.iter().filter_map(lingering_entry).collect();
    }

    /// Whether a boot may still be heard although its lease is over. It stopped everything in time, learns that it was
    /// proven off, and resets itself. If that takes longer than this grace time, its watchdog does not work.
    pub(crate) fn is_in_reset_grace(&self, name: &NodeId) -> bool {
        let Some(node) = self.state.nodes.get(name) else { return false };
        let timing = self.state.lease_timing();
        let grace = timing.max_pet_duration() + timing.timeout_in_whole_seconds() * 2 + timing.reset_latency;
        let since = self.lease.lingering_since.get(name).copied().unwrap_or(self.now);
        node.lease_expired_boot.as_ref() == Some(&node.incarnation.boot) && self.now.saturating_sub(since) <= grace
    }

    /// When the lease of a silent node is over, and since when the leader has been counting it.
    fn lease_expiry(&self, name: &NodeId) -> Option<(Duration, Duration)> {
        let (_, leading_since) = self.lease.leading_since?;
        let node = self.state.nodes.get(name)?;
        if node.membership != Membership::Suspect || node.fenced_boots.contains(&node.incarnation.boot) {
            return None;
        }
        let last_ack =
            self.lease.last_acks.get(name).filter(|last_ack| last_ack.incarnation.boot == node.incarnation.boot);
        let since = last_ack.map_or(leading_since, |last_ack| leading_since.max(last_ack.round_started_at));
        Some((since + self.state.lease_expiry_wait(name).ok()?, since))
    }

    /// Suspect nodes whose lease and watchdog time have run out.
    pub(crate) fn watchdog_elapsed_commands(&self) -> Vec<Command> {
        let has_expired = |name: &&NodeId| {
            **name != self.config.node && self.lease_expiry(name).is_some_and(|(at, _)| at <= self.now)
        };
        let elapsed_command = |name: &NodeId| {
            let node = self.state.nodes.get(name)?;
            let (_, since) = self.lease_expiry(name)?;
            Some(Command::WatchdogElapsed {
                leader: self.config.incarnation.clone(),
                node: name.clone(),
                boot: node.incarnation.boot.clone(),
                suspicion: node.suspicion.as_ref()?.number,
                waited_ms: self.now.saturating_sub(since).as_millis() as u64,
            })
        };
        self.lease.awaited_nodes.iter().filter(has_expired).filter_map(elapsed_command).collect()
    }
}
