//! The leader's failure detector. It marks nodes as suspect, clears suspicions, and reports boots that still send
//! heartbeats after they were proven off.

use super::peer_leases::PeerLeases;
use crate::context::Context;
use crate::fencing::early_power_check::SilentNodes;
use crate::log_progress::LogProgressTracker;
use hafen_model::compat::SuspicionCause;
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, NodeId};
use hafen_state::{Command, Membership, NodeState, RESTART_GRACE, State};
use std::collections::BTreeMap;
use std::time::Duration;

const BLOCKED_ADDRESS_REASON: &str = "it cannot hold a stateless address, because the leader does not hear it";

#[derive(Debug, Clone, Default)]
pub(super) struct FailureDetector {
    proven_off_boots: BTreeMap<NodeId, ProvenOffBoot>,
    /// For each node whose heartbeats say that it hears too few voters for a quorum: since when they say so.
    without_quorum_since: BTreeMap<NodeId, Duration>,
    /// For each node whose boot the leader misses, while most voters miss it too or report another boot: since when.
    boot_missing_since: BTreeMap<NodeId, Duration>,
}

#[derive(Debug, Clone)]
struct ProvenOffBoot {
    boot: BootId,
    /// The sequence number of a heartbeat that this node sent after the boot was proven off. If the boot echoes this
    /// number, it is still alive.
    heartbeat_nonce: u64,
}

/// What the other components of this node know about the peers.
pub(super) struct PeerObservations<'a> {
    pub log_progress: &'a LogProgressTracker,
    pub silent_nodes: &'a SilentNodes,
    pub peer_leases: &'a PeerLeases,
    pub boots_ended_by_reboot: &'a BTreeMap<NodeId, BootId>,
}

impl FailureDetector {
    /// Records for each newly fenced boot which heartbeat it must echo to show that it is still alive. This is
    /// `next_seq`, the sequence number of this node's next heartbeat.
    pub fn assign_heartbeat_nonces(&mut self, state: &State, next_seq: u64) {
        let previously_proven_off_boots = std::mem::take(&mut self.proven_off_boots);
        for (name, node) in &state.nodes {
            if node.membership != Membership::Fenced {
                continue;
            }
            let boot = node.incarnation.boot.clone();
            let heartbeat_nonce = match previously_proven_off_boots.get(name) {
                Some(known_boot) if known_boot.boot == boot => known_boot.heartbeat_nonce,
                Some(_) | None => next_seq,
            };
            self.proven_off_boots.insert(name.clone(), ProvenOffBoot { boot, heartbeat_nonce });
        }
    }

    /// Forgets for how long the reports of the peers have lasted.
    pub fn forget_reports(&mut self) {
        self.without_quorum_since.clear();
        self.boot_missing_since.clear();
    }

    /// Returns the commands that mark nodes as suspect, clear suspicions, or report that a fenced boot is alive.
    pub fn commands(&mut self, cx: &Context, observations: &PeerObservations<'_>) -> Vec<Command> {
        let mut commands = Vec::new();
        if cx.has_recently_stalled() {
            self.forget_reports();
            return commands;
        }
        self.track_quorum_loss_reports(cx);
        self.track_missing_boots(cx, observations);
        for (name, node) in &cx.state.nodes {
            // Do not suspect a boot that a reboot has already ended.
            let is_own_earlier_boot = name == cx.node() && node.incarnation.boot != cx.incarnation().boot;
            if is_own_earlier_boot || observations.boots_ended_by_reboot.contains_key(name) {
                continue;
            }
            let observed_node = ObservedNode { cx, observations, name, node };
            commands.extend(match node.membership {
                Membership::Online | Membership::Joining => self.suspect_command(&observed_node),
                Membership::Suspect => self.clear_suspicion_command(&observed_node),
                Membership::Fenced => self.fenced_boot_alive_command(&observed_node),
                Membership::Left => None,
            });
        }
        commands
    }

    fn suspect_command(&self, observed_node: &ObservedNode<'_>) -> Option<Command> {
        let ObservedNode { cx, observations, name, .. } = *observed_node;
        // Heartbeats (UDP) can arrive while the replication of the log (TCP) is broken, so a node that lags behind the
        // log is suspect too. The leader applies this rule only while its own state is up to date.
        let reason = match observations.log_progress.lag_beyond_limit(cx, name) {
            Some(lag) if observations.log_progress.follows_leader(cx, cx.node()) => lag.suspicion_reason(cx.now),
            Some(_) | None => match self.suspicion_cause(observed_node) {
                Some(cause) => cause.to_string(),
                None if observed_node.blocks_stateless_address() => BLOCKED_ADDRESS_REASON.to_owned(),
                None => return None,
            },
        };
        Some(Command::Suspect {
            leader: cx.incarnation().clone(),
            node: name.clone(),
            boot: observed_node.boot().clone(),
            reason,
        })
    }

    /// Why a node is suspect, judged by its heartbeats and by the power state that its fencing devices report. Returns
    /// `None` if these give no reason to suspect it.
    fn suspicion_cause(&self, observed_node: &ObservedNode<'_>) -> Option<SuspicionCause> {
        let allowed_silence = observed_node.allowed_silence();
        let lacks_quorum = self.lacks_quorum(observed_node);
        let is_off = observed_node.is_reported_powered_off() && observed_node.is_late_at_majority();
        let is_lost = observed_node.is_silent()
            && (observed_node.is_silent_to_majority(allowed_silence) || self.is_reboot_overdue(observed_node));
        if !lacks_quorum && !is_off && !is_lost {
            return None;
        }
        Some(match observed_node.silence() {
            None => SuspicionCause::NeverHeard,
            Some(_) if lacks_quorum || observed_node.is_heard_without_answers() => {
                SuspicionCause::HearsTooFewVoters { duration: allowed_silence }
            }
            Some(silence) if is_off => SuspicionCause::PowerReadsOff { silence },
            Some(silence) => SuspicionCause::NotHeard { silence },
        })
    }

    /// Whether voters have reported another boot for so long that it should have proven the reboot. A boot that receives
    /// no heartbeats never does, and the claims of the earlier one would stay for ever.
    fn is_reboot_overdue(&self, observed_node: &ObservedNode<'_>) -> bool {
        let Some(since) = self.boot_missing_since.get(observed_node.name) else { return false };
        observed_node.cx.elapsed(*since) > observed_node.cx.suspect_after()
    }

    /// Whether a node has reported for some time that it hears too few voters. That is enough to suspect it: it has
    /// lost the quorum, and stops services that other nodes could run. One report is not enough, because the first
    /// heartbeat after a network outage still lists the voters that the node missed during the outage.
    fn lacks_quorum(&self, observed_node: &ObservedNode<'_>) -> bool {
        let Some(since) = self.without_quorum_since.get(observed_node.name) else { return false };
        let allowed_silence = observed_node.allowed_silence();
        observed_node.time_since_join() > allowed_silence && observed_node.cx.elapsed(*since) >= allowed_silence / 2
    }

    /// Clears the suspicion of a node that is heard again, unless fencing of that node is requested or has begun.
    fn clear_suspicion_command(&self, observed_node: &ObservedNode<'_>) -> Option<Command> {
        let ObservedNode { cx, observations, name, node } = *observed_node;
        let suspicion = node.suspicion.as_ref()?;
        // The last heartbeats of a node that has died no longer show its lag.
        let has_recovered =
            observed_node.silence().is_some_and(|silence| silence <= observed_node.allowed_silence() / 2)
                && !observed_node.is_heard_without_answers()
                && !observed_node.is_reported_powered_off()
                && !self.without_quorum_since.contains_key(name)
                && observations.log_progress.lag_beyond_limit(cx, name).is_none();
        if !has_recovered || node.fenced_boots.contains(observed_node.boot()) {
            return None;
        }
        // With a new lease, a node that still believes in its claims would add their addresses again.
        if let Some(expiry) = cx.state.lease_expiry(name)
            && name != cx.node()
            && !observations.log_progress.has_reported_index(name, expiry.index)
            && !planted(Planted::LeaseRenewedBeforeExpiryIsKnown)
        {
            return None;
        }
        if cx.state.fence_request_reason(name).is_some() && cx.state.can_fencing_succeed(name) {
            return None;
        }
        if cx.state.open_fence_attempt(name).is_some() && !planted(Planted::SuspicionClearedDuringFencing) {
            return None;
        }
        Some(Command::ClearSuspicion {
            leader: cx.incarnation().clone(),
            node: name.clone(),
            boot: observed_node.boot().clone(),
            number: suspicion.number,
        })
    }

    /// Reports a boot that is alive although it was proven off.
    fn fenced_boot_alive_command(&self, observed_node: &ObservedNode<'_>) -> Option<Command> {
        let ObservedNode { cx, observations, name, node } = *observed_node;
        let ProvenOffBoot { boot, heartbeat_nonce } = self.proven_off_boots.get(name)?;
        let is_alive = boot == observed_node.boot() && cx.contacts.has_echoed_heartbeat(name, boot, *heartbeat_nonce);
        if !is_alive || observations.peer_leases.is_watchdog_reset_still_expected(cx, name, node) {
            return None;
        }
        Some(Command::FencedBootAlive { leader: cx.incarnation().clone(), node: name.clone(), boot: boot.clone() })
    }

    fn track_missing_boots(&mut self, cx: &Context, observations: &PeerObservations<'_>) {
        let previously_missing_since = std::mem::take(&mut self.boot_missing_since);
        for (name, node) in &cx.state.nodes {
            let observed_node = ObservedNode { cx, observations, name, node };
            if observed_node.is_silent() && observed_node.is_silent_or_replaced_at_majority() {
                let since = previously_missing_since.get(name).copied().unwrap_or(cx.now);
                self.boot_missing_since.insert(name.clone(), since);
            }
        }
    }

    /// Records which nodes are heard but say that they hear too few voters.
    fn track_quorum_loss_reports(&mut self, cx: &Context) {
        let max_silence = cx.suspect_after();
        let voters = &cx.leadership.voters;
        // Ignore voters whose daemon has just started. The other nodes may not have received a heartbeat from the new
        // daemon yet, and would report that voter as silent.
        let established_voters: Vec<&NodeId> =
            voters.iter().filter(|voter| daemon_uptime(cx, voter) >= max_silence).collect();
        let previously_without_quorum_since = std::mem::take(&mut self.without_quorum_since);
        for (name, node) in &cx.state.nodes {
            let unheard_voter_count =
                cx.contacts.count_voters_unheard_by(name, &node.incarnation.boot, &established_voters, max_silence);
            let is_heard = cx.contacts.hears_boot(name, &node.incarnation.boot, max_silence);
            if !is_heard || unheard_voter_count * 2 < voters.len().max(1) {
                continue;
            }
            // This node says that it hears too few voters. Record that as a reason to suspect it only if the remaining
            // voters have a quorum without it.
            let other_heard_voter_count = voters.iter().filter(|voter| *voter != name && cx.hears(voter)).count();
            if cx.is_majority(other_heard_voter_count) {
                self.without_quorum_since
                    .insert(name.clone(), previously_without_quorum_since.get(name).copied().unwrap_or(cx.now));
            }
        }
    }
}

/// How long ago the daemon of a node started, as far as this node knows.
fn daemon_uptime(cx: &Context, name: &NodeId) -> Duration {
    if name == cx.node() { cx.elapsed(cx.started_at) } else { cx.joins.time_since_join(name, cx.now) }
}

/// A node that the failure detector judges, with everything that the leader knows about it.
struct ObservedNode<'a> {
    cx: &'a Context,
    observations: &'a PeerObservations<'a>,
    name: &'a NodeId,
    node: &'a NodeState,
}

impl ObservedNode<'_> {
    fn boot(&self) -> &BootId {
        &self.node.incarnation.boot
    }

    /// The time since the last heartbeat of the node's current boot. None: this daemon has never received one.
    fn silence(&self) -> Option<Duration> {
        // The leader always counts as heard. It may have been elected while it was suspect, and only a leader can clear
        // a suspicion.
        if self.name == self.cx.node() {
            return Some(Duration::ZERO);
        }
        self.cx.contacts.age(self.name, self.boot())
    }

    fn allowed_silence(&self) -> Duration {
        let suspect_after = self.cx.suspect_after();
        if self.node.restarting { suspect_after.max(RESTART_GRACE) } else { suspect_after }
    }

    /// The grace keeps a node from being fenced while it boots. Without devices, it would only delay stateless services.
    fn join_grace(&self) -> Duration {
        if self.may_have_fencing_devices() || !self.cx.state.has_stateless_services() {
            self.cx.join_grace()
        } else {
            self.allowed_silence()
        }
    }

    fn may_have_fencing_devices(&self) -> bool {
        self.node.document.as_ref().is_none_or(|document| !document.node.fencing.is_empty())
    }

    /// Whether a node that other voters still hear must give up its stateless addresses, because no leader reaches it.
    /// A node is spared if the suspicion would fence it for another service, which still works.
    fn blocks_stateless_address(&self) -> bool {
        let Self { cx, observations, name, node } = *self;
        if !self.is_silent() || !observations.peer_leases.is_takeover_overdue(cx, name, node) {
            return false;
        }
        let mut has_address = self.is_assigned_stateless_address();
        for (key, claim) in cx.state.claims_on(name) {
            if cx.state.is_claim_leased(key, claim) {
                has_address |= cx.state.floating_address_of(claim).is_some();
            } else if self.may_have_fencing_devices() {
                return false;
            }
        }
        has_address
    }

    /// A node that gets no entries of the log never claims what it is assigned.
    fn is_assigned_stateless_address(&self) -> bool {
        let state = &self.cx.state;
        let Some(spec) = state.spec() else { return false };
        for (instance, assignment) in &state.assignment {
            if assignment.to.node == *self.name
                && spec.stateless.contains(&instance.resource)
                && spec.floating_address_of(&instance.resource).is_some()
                && !state.is_unmanaged_on(&instance.resource, self.name)
            {
                return true;
            }
        }
        false
    }

    fn time_since_join(&self) -> Duration {
        self.cx.joins.time_since_join(self.name, self.cx.now)
    }

    fn is_reported_powered_off(&self) -> bool {
        self.observations.silent_nodes.is_reported_powered_off(self.name, self.node)
    }

    /// Whether the leader has had no sign of life from this boot for too long. A heartbeat or a `Join` command counts
    /// as a sign of life.
    fn is_silent(&self) -> bool {
        let allowed_silence = self.allowed_silence();
        if self.time_since_join() <= allowed_silence {
            return false;
        }
        match self.silence() {
            Some(silence) => silence > allowed_silence || self.is_heard_without_answers(),
            // This daemon has never heard the boot, but it may not have listened for long enough yet.
            None => {
                self.cx.elapsed(self.cx.started_at) > self.join_grace() || self.have_peers_lost_contact(allowed_silence)
            }
        }
    }

    /// Whether this boot is heard, but the newest answer to this node's heartbeats is from an earlier boot, which is
    /// silent. A boot whose firewall lets no heartbeat in can still join.
    fn is_heard_without_answers(&self) -> bool {
        let (contact, allowed_silence) = (self.cx.contacts.peers.get(self.name), self.allowed_silence());
        self.silence().is_some_and(|silence| silence <= allowed_silence / 2)
            && contact.is_some_and(|contact| contact.boot != *self.boot() && contact.age > allowed_silence)
    }

    /// Whether a peer reports that it once heard this boot, but not within the last `max_silence`. Then the boot has
    /// fallen silent, and is not just slow to start.
    fn have_peers_lost_contact(&self, max_silence: Duration) -> bool {
        for contact in self.cx.contacts.peers.values() {
            if contact.age <= max_silence
                && let Some((heard_boot, age)) = contact.reports.get(self.name)
                && heard_boot.as_ref() == Some(self.boot())
                && *age > max_silence
            {
                return true;
            }
        }
        false
    }

    /// Whether more than half of the voters have not heard this boot within the given time. The leader counts as one
    /// of them.
    fn is_silent_to_majority(&self, max_silence: Duration) -> bool {
        self.does_majority_agree(|voter| {
            self.cx.contacts.voter_reports_hearing_boot(voter, self.name, self.boot(), max_silence) == Some(false)
        })
    }

    /// Like [`Self::is_silent_to_majority`], but a voter that reports another boot agrees too.
    fn is_silent_or_replaced_at_majority(&self) -> bool {
        let contacts = &self.cx.contacts;
        let max_silence = self.allowed_silence();
        self.does_majority_agree(|voter| {
            contacts.voter_reports_hearing_boot(voter, self.name, self.boot(), max_silence) == Some(false)
                || contacts.voter_reports_other_boot(voter, self.name, self.boot(), max_silence)
        })
    }

    /// Whether more than half of the voters miss at least the last heartbeat of this boot. The leader counts as one of
    /// them.
    fn is_late_at_majority(&self) -> bool {
        let interval = self.cx.failure_detection().heartbeat;
        self.does_majority_agree(|voter| {
            self.cx.contacts.voter_reports_boot_as_late(voter, self.name, self.boot(), interval)
        })
    }

    /// Whether the leader and the voters that agree with it are a majority. The judged node itself is not asked.
    fn does_majority_agree(&self, agrees: impl Fn(&NodeId) -> bool) -> bool {
        let Self { cx, name, .. } = *self;
        let mut agreeing_voter_count = 0;
        for voter in cx.leadership.voters.iter().filter(|voter| *voter != name) {
            if voter == cx.node() || agrees(voter) {
                agreeing_voter_count += 1;
            }
        }
        cx.is_majority(agreeing_voter_count) || planted(Planted::SuspectedByLeaderAlone)
    }
}
